/* Stands for the servers: the cluster's keys, the sessions, watches and transactions. A request
 * takes effect when it arrives, even if its sender has given up. */

#include <inttypes.h>

#include "kv/util/macros.h"
#include "tests/sim/fence/fence_sim.h"

static struct store *const store = &world.store;

uint32_t store_delay_ms(bool allowed)
{
    const bool valid = store->setting_ms != 0 && store->setting_ms < long_delay_ms();

    return valid && store->synchronous && allowed ? store->setting_ms : long_delay_ms();
}

/* Only the holder's fence asks the servers whether they allow the short delay. */
static bool knows_allowed(int member)
{
    struct process *process = &world.members[member].process;

    if (store->holder != member) {
        process->polled_ms = 0;
    } else if (process->polled_ms == 0 || world.now_ms > process->polled_ms + 10 * SECOND) {
        process->polled_ms = world.now_ms;
        process->allowed = !store->forbidden;
    }
    return process->polled_ms != 0 ? process->allowed : store->record.early;
}

void store_view(int member, fence_member self, struct fence_view *view)
{
    bool has_key = false;
    bool has_successor = false;

    *view = (struct fence_view){
        .index = store->index,
        .record_index = store->versions.record,
        .record = store->record,
        .holder = name_of(store->holder),
        .holder_leads = store->holder != NOBODY && store->leads[store->holder],
        .off = store->paused || store->no_failsafe,
        .delay_ms = store_delay_ms(knows_allowed(member)),
    };
    view->early = view->delay_ms < long_delay_ms();
    for (int i = 0; i < world.count; i++) {
        if (name_of(i) == self) {
            has_key = store->session_ms[i] != 0;
            continue;
        }
        has_successor |= store->session_ms[i] != 0;
        if (store->failsafe & 1u << i) {
            view->ended[view->members.count] = store->reports[i];
            (void)fence_set_add(&view->members, name_of(i));
        }
    }
    view->replaceable = !has_key && !store->synchronous && has_successor;
}

void store_set_holder(int member)
{
    store->holder = member;
    if (member != NOBODY) {
        world.members[member].history.taken_ms = world.now_ms;
    }
    store->index++;
    store->versions.leader = member == NOBODY ? 0 : store->index;
    for (int i = 0; i < world.count; i++) { /* Replicas watch the leader key. */
        struct member *replica = &world.members[i];

        if (replica->postgres == POSTGRES_STANDBY && connected(i, SERVERS)) {
            replica->patroni.cycle_ms = world.now_ms + between(0, 300);
        }
    }
}

void store_end_session(int member)
{
    trace(1, member, "has lost its session%s", store->holder == member ? " and the lock" : "");
    store->session_ms[member] = 0;
    store->leads[member] = false;
    store->index++;
    if (store->holder == member) {
        store_set_holder(NOBODY);
    }
}

void store_touch_config(void)
{
    store->versions.config = ++store->index;
    store->versions.sync = store->synchronous ? store->index : 0;
}

void store_restore(bool older)
{
    trace(1, NOBODY, "-- a restore %s the record", older ? "reverts" : "removes");
    store->record = older ? store->saved_record : (struct fence_record){0};
    store->versions.record = older ? store->saved_index : 0;
    store->index++;
    bypass(NOBODY, LIMIT_RESTORE);
    if (store->versions.record != 0) {
        world.shortest_ms = min_u64(world.shortest_ms, store->record.delay_ms);
    }
}

static uint64_t latency_ms(void)
{
    if (weather_is(SERVERS_SLOW)) {
        return 200;
    }
    return between(0, weather_is(REQUESTS_LATE) && chance(50) ? 100u << between(0, 6) : 30);
}

static void respond(int member, uint64_t id, enum fence_result result)
{
    event_add(EVENT_RESULT, member, id, latency_ms())->value = (int)result;
}

static void respond_with_view(int member, uint64_t id)
{
    if (suffers(member, TOKEN_DENIED)) {
        respond(member, id, FENCE_DENIED);
        return;
    }
    struct event *event = event_add(EVENT_VIEW, member, id, latency_ms());

    event->versions = store->versions;
    store_view(member, world.members[member].process.fence.self, &event->view);
}

static bool claim(const struct event *event)
{
    const struct fence_record *record = &event->actions.record;

    if (event->versions.record != store->versions.record ||
        event->versions.leader != store->versions.leader) {
        return false;
    }
    const bool routine = record->tenure == store->record.tenure &&
                         record->delay_ms == store->record.delay_ms &&
                         record->listed.count == store->record.listed.count &&
                         record->silent.count == store->record.silent.count;
    trace(routine ? 2 : 1, event->member,
          "writes the record: db%" PRIu64 ", tenure %" PRIu64 ", delay %u, %u listed, %u silent",
          record->owner, record->tenure, record->delay_ms, record->listed.count,
          record->silent.count);
    if (store->saved_index == 0 || chance(10)) {
        store->saved_record = store->record;
        store->saved_index = store->versions.record;
    }
    check_claim(event->member);
    world.shortest_ms = min_u64(world.shortest_ms, record->delay_ms);
    store->record = *record;
    store->written_ms = world.now_ms;
    store->versions.record = ++store->index;
    return true;
}

static bool report(const struct event *event)
{
    const struct fence_actions *actions = &event->actions;

    if (actions->deletes && event->versions.record != store->versions.record) {
        return false;
    }
    trace(1, event->member, "reports the end of tenure %" PRIu64 " (%s)%s", actions->report.tenure,
          patroni_fence_end_name(actions->report.reason),
          actions->deletes ? ", and deletes the record" : "");
    if (event->sender <= MEMBERS_MAX) {
        store->reports[event->sender - 1] = actions->report.tenure;
    }
    store->last_report = actions->report;
    if (actions->deletes) {
        store->record = (struct fence_record){0};
        store->versions.record = 0;
    }
    store->index++;
    return true;
}

static bool end_lock(const struct event *event)
{
    const struct versions *seen = &event->versions;

    if (seen->record != store->versions.record || seen->leader != store->versions.leader ||
        seen->config != store->versions.config || seen->sync != store->versions.sync) {
        return false;
    }
    trace(1, event->member, "ends the lock of db%d", store->holder + 1);
    check_end_of_lock(event->member);
    store_set_holder(NOBODY);
    store->versions.sync = store->synchronous ? store->index : 0;
    return true;
}

void store_on_request(const struct event *event)
{
    const int member = event->member;
    const enum fence_request request = event->actions.request;

    if (!host_runs(SERVERS) || world.cut_ms[member][SERVERS] > world.now_ms) {
        if (chance(50)) { /* The agent knows at once, or else the request times out. */
            respond(member, event->id, FENCE_FAILED);
        }
    } else if (request == FENCE_READ || suffers(member, TOKEN_DENIED)) {
        respond_with_view(member, event->id);
    } else if (request == FENCE_WATCH) {
        if (event->id > store->watches[member].id) {
            store->watches[member] = (struct watch){
                .id = event->id,
                .index = event->index,
                .until_ms = world.now_ms + between(FENCE_WATCH_MS / 2, FENCE_WATCH_MS * 17 / 16),
            };
        }
    } else {
        const bool done =
            !suffers(member, WRITES_FAIL) && (request == FENCE_CLAIM    ? claim(event)
                                              : request == FENCE_REPORT ? report(event)
                                                                        : end_lock(event));
        const bool lost = weather_is(REQUESTS_LATE) && chance(20);

        store->writes++;
        respond(member, event->id, done && !lost ? FENCE_DONE : FENCE_FAILED);
    }
}

void store_step(void)
{
    const bool down = weather_is(SERVERS_DOWN);

    if (!down &&
        (store->paused != weather_is(PAUSED) || store->no_failsafe != weather_is(NO_FAILSAFE))) {
        store->paused = weather_is(PAUSED);
        store->no_failsafe = weather_is(NO_FAILSAFE);
        store_touch_config();
        trace(1, NOBODY, "config: pause %d, failsafe_mode %d", store->paused, !store->no_failsafe);
    }
    for (int i = 0; i < world.count; i++) {
        struct watch *watch = &store->watches[i];

        if (store->session_ms[i] != 0 && down) { /* A new leader starts all timers again. */
            store->session_ms[i] = world.now_ms + world.ttl_ms;
        } else if (store->session_ms[i] != 0 && store->session_ms[i] <= world.now_ms) {
            store_end_session(i);
        }
        if (watch->until_ms != 0 &&
            (down || watch->index != store->index || watch->until_ms <= world.now_ms)) {
            if (!down && world.cut_ms[SERVERS][i] <= world.now_ms) {
                respond_with_view(i, watch->id);
            }
            watch->until_ms = 0;
        }
    }
}
