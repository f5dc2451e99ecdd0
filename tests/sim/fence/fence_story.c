/* Plays single incidents in a healthy cluster, and checks how long they take or that they change
 * nothing. */

#include <inttypes.h>

#include "kv/util/macros.h"
#include "tests/sim/fence/fence_sim.h"

enum {
    LONG_MS = 200 * SECOND,
    /* for the leader race, the round trips and a slow clock */
    SLACK_MS = 2 * SECOND,
    /* A fence may need this long to notice that the servers are back. */
    RECONNECT_MS = FENCE_WATCH_MS + FENCE_STORE_MS + SECOND,
};

static const enum trouble fence_troubles[] = {
    FENCE_KILLED,  FENCE_FROZEN, FENCE_RETIRED, WRONG_NAME,  WRONG_DIRECTORY,
    WRONG_ADDRESS, WRONG_KEY,    TOKEN_DENIED,  WRITES_FAIL,
};

static enum trouble any_fence_trouble(void)
{
    return fence_troubles[between(0, ARRAY_COUNT(fence_troubles) - 1)];
}

static int any_replica(int primary)
{
    return (primary + (int)between(1, (uint64_t)world.count - 1)) % world.count;
}

static uint64_t delay_ms(void)
{
    return store_delay_ms(!world.store.forbidden);
}

/* Requires that another member's hook succeeds by the deadline, and takes at most `held_ms`. */
static void expect_successor(int primary, uint64_t deadline_ms, uint64_t held_ms, const char *after)
{
    while (world.now_ms < deadline_ms && !world.failed) {
        run_for(STEP_MS);
        const int holder = world.store.holder;

        if (holder != NOBODY && holder != primary &&
            world.members[holder].postgres >= POSTGRES_PROMOTING) {
            const struct history *history = &world.members[holder].history;

            if (history->hook_ended_ms - history->hook_began_ms > held_ms) {
                fail("the hook holds the promotion for %" PRIu64 " ms after %s",
                     history->hook_ended_ms - history->hook_began_ms, after);
            }
            return;
        }
    }
    fail("no successor is promoted in time after %s", after);
}

static void expect_no_change(int primary, uint64_t duration_ms, const char *during)
{
    for (const uint64_t end_ms = world.now_ms + duration_ms;
         world.now_ms < end_ms && !world.failed;) {
        run_for(STEP_MS);
        if (sole_primary() != primary || world.store.holder != primary) {
            fail("the primary is disturbed during %s", during);
        }
    }
}

/* Delivers an authentic datagram that someone has recorded. */
static void replay(enum fence_kind kind, fence_member from, int to, uint64_t tenure,
                   uint64_t stamp_ms)
{
    struct event *event = event_add(EVENT_DATAGRAM, to, 0, 0);

    event->source = to;
    event->message =
        (struct fence_message){kind, from, name_of(to), tenure, stamp_ms, (uint32_t)delay_ms()};
}

/* Returns the time by which the lock of a host that dies now must have ended. */
static uint64_t lock_end_ms(void)
{
    return world.now_ms + (delay_ms() < long_delay_ms() ? delay_ms() : world.ttl_ms);
}

static void host_dies(int primary)
{
    afflict(primary, HOST_DOWN, LONG_MS);
    expect_successor(primary, lock_end_ms() + SLACK_MS, SECOND, "a death");
}

static void host_dies_and_servers_restart(int primary)
{
    const uint64_t end_ms = lock_end_ms();
    const bool early = delay_ms() < long_delay_ms();

    afflict(primary, HOST_DOWN, LONG_MS);
    run_for(between(0, delay_ms() - SECOND));
    weather_begin(SERVERS_DOWN, between(SECOND, 8 * SECOND));
    const uint64_t back_ms = world.weather_ms[SERVERS_DOWN];
    expect_successor(primary,
                     max_u64(end_ms, back_ms + (early ? RECONNECT_MS : world.ttl_ms)) + SLACK_MS,
                     RECONNECT_MS, "a death and a restart of the servers");
}

static void host_dies_and_fences_restart(int primary)
{
    const uint64_t end_ms = lock_end_ms();

    afflict(primary, HOST_DOWN, LONG_MS);
    run_for(between(0, delay_ms() - SECOND));
    for (int i = 0; i < world.count; i++) {
        process_kill(i, false);
    }
    expect_successor(primary, end_ms + SLACK_MS + SECOND, SECOND,
                     "a death and a restart of the fences");
}

static void host_dies_with_broken_fences(int primary)
{
    bool denied = false;

    for (int i = 0; i < world.count; i++) {
        if (i != primary || chance(30)) {
            afflict(i, i == primary ? FENCE_KILLED : any_fence_trouble(), LONG_MS);
            denied |= suffers(i, TOKEN_DENIED) || suffers(i, WRONG_ADDRESS);
        }
    }
    expect_no_change(primary, between(0, 10 * SECOND), "a failure of several fences");
    afflict(primary, HOST_DOWN, LONG_MS);
    const uint64_t held_ms = (denied ? long_delay_ms() : delay_ms()) + SLACK_MS;
    expect_successor(primary, world.now_ms + world.ttl_ms + held_ms + SECOND, held_ms,
                     "a death with broken fences");
}

static void switchover(int primary)
{
    world.store.candidate = any_replica(primary);
    trace(1, world.store.candidate, "-- is the candidate of a switchover");
    if (chance(30)) { /* The confirmation can also come through the servers. */
        cut_link(primary, world.store.candidate, LONG_MS);
    }
    expect_successor(primary, world.now_ms + world.loop_ms + 2 * SLACK_MS, 1500, "a switchover");
    run_for(SECOND);
    if (world.store.last_report.reason != PATRONI_FENCE_END_DEMOTED) {
        fail("a switchover is not reported as a demotion");
    }
}

static void patroni_is_killed(int primary)
{
    afflict(primary, chance(50) ? PATRONI_KILLED : PATRONI_FROZEN, LONG_MS);
    const bool deaf = chance(30);

    if (deaf) { /* Only the servers can tell it of its successor. */
        afflict(primary, WRONG_KEY, LONG_MS);
    } else if (chance(50)) { /* Its agent has died too. */
        cut_link(primary, SERVERS, LONG_MS);
    }
    const uint64_t session_ms = world.store.session_ms[primary];
    expect_no_change(primary, session_ms - world.now_ms - 10 * STEP_MS, "the last session");
    expect_successor(primary, session_ms + 2 * SLACK_MS, 1500, "the end of Patroni");
}

/* The replicas hesitate, as they do for a cycle in an asynchronous cluster. */
static void primary_is_abandoned(int primary)
{
    const uint64_t session_ms = world.store.session_ms[primary];

    afflict(primary, chance(50) ? PATRONI_KILLED : PATRONI_FROZEN, LONG_MS);
    for (int i = 0; i < world.count; i++) {
        world.members[i].patroni.abstain_ms = session_ms + 10 * SECOND;
    }
    run_for(session_ms - world.now_ms + FENCE_PROBE_MS + SLACK_MS);
    if ((sole_primary() == primary) != world.store.synchronous) {
        fail("an abandoned primary %s", world.store.synchronous ? "is stopped" : "keeps running");
    }
}

static void one_fence_breaks(int primary)
{
    const uint64_t duration_ms = between(0, 2 * world.ttl_ms);
    const int member = chance(50) ? primary : any_member();

    if (chance(30) && delay_ms() > PATRONI_FENCE_DELAY_MS_MIN) {
        weather_begin(SERVERS_SLOW, LONG_MS);
        afflict(any_replica(primary), HOST_DOWN, LONG_MS);
        afflict(primary, chance(50) ? FENCE_KILLED : FENCE_FROZEN, duration_ms);
    } else {
        afflict(member, any_fence_trouble(), duration_ms);
    }
    if (suffers(primary, WRONG_ADDRESS)) {
        afflict(primary, PATRONI_KILLED, world.ttl_ms - world.loop_ms - 2 * SECOND);
    }
    expect_no_change(primary, duration_ms + world.ttl_ms, "the failure of one fence");
}

static void servers_are_down(int primary)
{
    const uint64_t duration_ms = between(0, 3 * world.ttl_ms);

    if (chance(50)) {
        afflict(chance(80) ? any_replica(primary) : primary, FENCE_RETIRED, LONG_MS);
        expect_no_change(primary, 4 * SECOND, "the planned stop of a fence");
    } else if (chance(50)) {
        afflict(primary, PATRONI_KILLED, LONG_MS);
    }
    weather_begin(SERVERS_DOWN, duration_ms);
    expect_no_change(primary, duration_ms + 5 * SECOND, "an outage of the servers");
}

static void cut_in_a_pause(int primary)
{
    weather_begin(PAUSED, LONG_MS);
    run_for(SECOND);
    const unsigned writes = world.store.writes;

    run_for(world.loop_ms);
    if (world.store.versions.record != 0 || world.store.writes != writes) {
        fail("the fence writes in a pause");
    }
    cut_host(primary, LONG_MS);
    run_for(2 * world.ttl_ms);
    if (sole_primary() != primary) {
        fail("the primary is stopped in a pause");
    }
}

/* Only the promises are left to hold the successor back. */
static void record_is_lost_in_a_cut(int primary)
{
    afflict(primary, PATRONI_KILLED, LONG_MS);
    cut_host(primary, LONG_MS);
    run_for(100);
    store_restore(false);
    run_for(200);
    for (int i = 0; i < world.count; i++) { /* A report has released this tenure. */
        replay(FENCE_ASK, name_of(primary), i, max_u64(world.store.reports[primary], 1), 1);
    }
    store_end_session(primary);
    expect_successor(primary, world.now_ms + delay_ms() + SLACK_MS, LONG_MS, "a restore");
    run_for(5 * SECOND);
}

/* Returns a member whose hook has just begun to wait for a whole delay. */
static int begin_long_hook(int primary)
{
    afflict(primary, HOST_DOWN, LONG_MS);
    store_end_session(primary);
    while (world.store.holder == NOBODY && !world.failed) {
        run_for(STEP_MS);
    }
    return world.failed ? primary : world.store.holder;
}

/* The successor's hook must not outlast its lock, and then succeed. */
static void successor_is_cut_off(int primary)
{
    const int successor = begin_long_hook(primary);

    if (chance(50)) {
        afflict(successor, FENCE_KILLED, LONG_MS);
    }
    run_for(between(200, SECOND));
    cut_host(successor, LONG_MS);
    run_for(3 * world.ttl_ms);
}

static void expect_record(bool expected, const char *what)
{
    if (!expected) {
        fail("the record does not show %s", what);
    }
}

/* `proconsul status` relies on the record. */
static void record_follows_the_cluster(int primary)
{
    const struct fence_record *record = &world.store.record;
    const int replica = any_replica(primary);

    world.store.setting_ms = 9 * SECOND - world.store.setting_ms % (9 * SECOND) / 2;
    store_touch_config();
    world.shortest_ms = min_u64(world.shortest_ms, delay_ms());
    run_for(SECOND);
    expect_record(record->delay_ms == delay_ms(), "the new delay");

    afflict(replica, FENCE_KILLED, 5 * SECOND);
    run_for(5 * SECOND);
    expect_record(fence_set_has(&record->silent, name_of(replica)), "a silent member");
    run_for(2 * SECOND);
    expect_record(record->silent.count == 0, "that a member responds again");

    afflict(replica, FENCE_RETIRED, 3 * SECOND);
    run_for(SECOND);
    expect_record(!fence_set_has(&record->listed, name_of(replica)), "that a member has left");
    run_for(4 * SECOND);
    expect_record(fence_set_has(&record->listed, name_of(replica)), "that a member has returned");

    run_for(PATRONI_FENCE_REFRESH_MS + SECOND);
    expect_record(within(world.store.written_ms, PATRONI_FENCE_REFRESH_MS), "a recent time");

    afflict(primary, FENCE_RETIRED, LONG_MS);
    run_for(SECOND);
    expect_record(record->owner == 0, "that the owner has left");
}

/* Its Patroni is frozen, and so does not cancel the hook. */
static void successor_loses_the_lock(int primary)
{
    const int successor = begin_long_hook(primary);

    afflict(successor, PATRONI_FROZEN, LONG_MS);
    run_for(SECOND);
    store_set_holder(primary);
    run_for(SECOND);
    if (world.members[successor].patroni.verdict != FENCE_REFUSE) {
        fail("the hook does not fail, although another member holds the lock");
    }
}

static void starved_primary_is_cut_off(int primary)
{
    afflict(primary, PATRONI_KILLED, LONG_MS);
    cut_host(primary, LONG_MS);
    world.strict = false;
    for (uint64_t second = 0; second < delay_ms() / SECOND + 7; second++) {
        afflict(primary, FENCE_FROZEN, 800);
        run_for(SECOND + 100);
    }
    if (world.members[primary].postgres == POSTGRES_PRIMARY) {
        fail("a fence that is always late stops nothing");
    }
}

/* The hook succeeds by its deadline, and the promotion is slow. */
static void successor_cannot_write(int primary)
{
    const int successor = begin_long_hook(primary);

    afflict(successor, WRITES_FAIL, LONG_MS);
    expect_successor(primary, world.now_ms + delay_ms() + SLACK_MS, LONG_MS, "failed writes");
    world.members[successor].ready_ms = world.now_ms + 3 * SECOND;
    run_for(SECOND);
    afflict(successor, WRITES_FAIL, 0);
    run_for(SECOND);
    expect_record(world.store.record.owner == name_of(successor), "the successor");
}

/* The replicas have seen the host respond without its fence, so nobody has stopped the primary. */
static void fence_dies_before_a_cut(int primary)
{
    afflict(primary, FENCE_KILLED, LONG_MS);
    run_for(4 * SECOND);
    cut_host(primary, LONG_MS);
    expect_no_change(primary, world.retry_ms, "a cut without a fence");
    run_for(world.store.session_ms[primary] - world.now_ms - SECOND);
    if (world.store.holder != primary) {
        fail("the lock of a primary without a fence ends early");
    }
}

/* The fence does not learn that its record is gone, so only the promises protect the primary. */
static void withdrawal_is_not_acknowledged(int primary)
{
    afflict(primary, FENCE_RETIRED, 3 * SECOND);
    while (world.store.versions.record != 0 && suffers(primary, FENCE_RETIRED) && !world.failed) {
        run_for(STEP_MS);
    }
    world.members[primary].process.request_id = 0;
    cut_link(primary, SERVERS, LONG_MS);
    afflict(primary, PATRONI_KILLED, LONG_MS);
    run_for(world.ttl_ms + 5 * SECOND);
}

/* A stop happens once, and does not return to a member that is a primary again. */
static void lease_ends_with_the_lock(int primary)
{
    const struct process *process = &world.members[primary].process;
    const unsigned stops = process->stops;

    afflict(primary, WRITES_FAIL, LONG_MS);
    afflict(any_replica(primary), FENCE_KILLED, LONG_MS);
    while (process->stops == stops && suffers(primary, WRITES_FAIL) && !world.failed) {
        run_for(STEP_MS);
    }
    if (chance(50)) {
        run_for(chance(50) ? SECOND : 0);
        afflict(primary, FENCE_KILLED, 2 * world.ttl_ms);
        afflict(primary, WRITES_FAIL, 0);
        postgres_kill(primary);
        run_for(2 * world.ttl_ms + 5 * SECOND);
        return;
    }
    afflict(primary, PATRONI_KILLED, LONG_MS);
    run_for(world.ttl_ms + SECOND);
    if (process->stops != stops + 1) {
        fail("the fence stops PostgreSQL %u times", process->stops - stops);
    }
}

/* The fence has last seen the lock free, but Patroni has taken it again since. */
static void view_is_outdated(int primary)
{
    const bool frozen = chance(50);

    if (world.members[primary].timeline != world.store.timeline) {
        return; /* Another member has begun a later timeline, so Patroni would not take the lock. */
    }
    for (int i = 0; i < world.count; i++) {
        world.members[i].patroni.abstain_ms = world.now_ms + world.ttl_ms;
    }
    store_end_session(primary);
    run_for(frozen ? 0 : 200);
    afflict(primary, frozen ? FENCE_FROZEN : TOKEN_DENIED,
            world.loop_ms + RECONNECT_MS + (frozen ? SECOND : LONG_MS));
    run_for(world.loop_ms + RECONNECT_MS);
    afflict(primary, PATRONI_KILLED, 3 * SECOND);
    expect_no_change(primary, 5 * SECOND, "a restart of Patroni");
}

/* They come from before a reboot, when the primary's clock had the same readings. */
static void datagrams_are_replayed_in_a_cut(int primary)
{
    const uint64_t tenure = world.store.record.tenure;
    const uint64_t stamp_ms = clock_of(primary) - SECOND;
    const uint64_t end_ms = lock_end_ms() + SLACK_MS;

    afflict(primary, PATRONI_KILLED, LONG_MS);
    cut_host(primary, LONG_MS);
    if (chance(50)) {
        store_end_session(primary);
    }
    for (int i = 0; i < world.count; i++) {
        if (i != primary && chance(70)) { /* Only the record shows it the current tenure. */
            process_kill(i, true);
        }
    }
    while (world.now_ms < end_ms && !world.failed) {
        for (int i = 0; i < world.count; i++) {
            replay(FENCE_PROMISE, name_of(i), primary, tenure - 1, clock_of(primary));
            replay(FENCE_ASK, name_of(primary), i, tenure - 1, clock_of(primary));
            if (tenure % 2 == 0) { /* A promise for this one also rules out the earlier tenure. */
                replay(FENCE_ASK, name_of(primary), i, tenure, stamp_ms);
            }
            replay(FENCE_STOPPED, name_of(MEMBERS_MAX), i, tenure + 1, 0);
        }
        run_for(FENCE_TICK_MS);
    }
    expect_successor(primary, world.now_ms + SECOND, LONG_MS, "replayed datagrams");
}

static void promises_are_replayed_after_a_withdrawal(int primary)
{
    const int replica = any_replica(primary);
    const uint64_t stamp_ms = clock_of(primary);

    afflict(replica, FENCE_RETIRED, LONG_MS);
    run_for(2 * SECOND);
    for (uint64_t age_ms = 3 * SECOND; age_ms > SECOND; age_ms -= SECOND) {
        replay(FENCE_PROMISE, name_of(replica), primary, world.store.record.tenure,
               stamp_ms - age_ms);
        run_for(SECOND);
    }
    expect_record(!fence_set_has(&world.store.record.listed, name_of(replica)),
                  "that a member has left");
}

/* The servers have been rebuilt, and their indexes start again. */
static void tenures_start_again(int primary)
{
    const int replica = any_replica(primary);

    replay(FENCE_ASK, name_of(primary), replica, world.store.record.tenure + 1000000, 1);
    run_for(5 * SECOND);
    expect_record(world.store.record.silent.count == 0, "the promises for a lower tenure");
}

/* The record is unchanged, because the successor's fence does not see its PostgreSQL. */
static void fence_returns_after_a_failover(int primary)
{
    for (int i = 0; i < world.count; i++) {
        if (i != primary) {
            afflict(i, WRONG_DIRECTORY, LONG_MS);
        }
    }
    run_for(5 * SECOND);
    afflict(primary, FENCE_KILLED, 2 * world.ttl_ms + 10 * SECOND);
    afflict(primary, PATRONI_KILLED, LONG_MS);
    cut_link(primary, SERVERS, LONG_MS);
    world.strict = false;
    run_for(2 * world.ttl_ms + 15 * SECOND);
}

/* After a restore, a tenure can repeat one in which the primary's clock was further on. */
static void promises_come_from_the_future(int primary)
{
    afflict(primary, PATRONI_KILLED, LONG_MS);
    cut_host(primary, LONG_MS);
    for (int i = 0; i < world.count; i++) {
        replay(FENCE_PROMISE, name_of(i), primary, world.store.record.tenure,
               clock_of(primary) + LONG_MS);
    }
    run_for(delay_ms() + SECOND);
}

static void fence_leaves_at_the_end_of_a_hook(int primary)
{
    const int successor = begin_long_hook(primary);
    const uint64_t report = world.store.reports[successor];

    run_for(delay_ms() - 2 * SECOND);
    afflict(successor, FENCE_RETIRED, LONG_MS);
    run_for(3 * SECOND);
    if (world.store.reports[successor] != report && world.store.record.owner == name_of(primary)) {
        fail("a fence reports a tenure that has had no record");
    }
}

static void cut_ends_just_in_time(int primary)
{
    const struct fence *fence = &world.members[primary].process.fence;

    afflict(primary, PATRONI_KILLED, LONG_MS);
    cut_host(primary, LONG_MS);
    while (clock_of(primary) + 400 < fence->lease_ms && !world.failed &&
           world.store.holder == primary) {
        run_for(STEP_MS);
    }
    for (int i = 0; i < world.count; i++) {
        world.cut_ms[primary][i] = world.cut_ms[i][primary] = 0;
    }
    if (world.store.session_ms[primary] > world.now_ms + 2 * SECOND) {
        expect_no_change(primary, SECOND, "a cut that is shorter than the lease");
    }
}

/* The fence has stopped inspecting a primary, which takes the lock much later as a standby. */
static void former_primary_takes_the_lock(int primary)
{
    weather_begin(PAUSED, 3 * SECOND);
    afflict(primary, PATRONI_KILLED, world.loop_ms + 10 * SECOND);
    run_for(SECOND);
    store_end_session(primary);
    run_for(SECOND);
    postgres_kill(primary);
    run_for(world.loop_ms + 15 * SECOND);
    const int successor = sole_primary();

    if (successor != NOBODY && world.members[successor].history.owns) {
        afflict(successor, PATRONI_KILLED, LONG_MS);
        cut_host(successor, LONG_MS);
        store_end_session(successor);
        run_for(5 * SECOND);
    }
}

/* Random faults rarely show these rules, so they are tried on copies of the fences. */
static void try_rare_events(int primary)
{
    const struct fence *owner = &world.members[primary].process.fence;
    struct fence copy = *owner, other = world.members[(primary + 1) % world.count].process.fence;
    struct fence_view view = owner->view;
    struct fence_actions actions;

    if (owner->tenure == 0 || owner->ending != PATRONI_FENCE_END_UNKNOWN ||
        other.request_ms < other.grace_ms) {
        return;
    }
    const struct fence_message take = {FENCE_TAKE,    other.self,        owner->self,
                                       owner->tenure, owner->stepped_ms, owner->delay_ms};
    const struct fence_message ask = {FENCE_ASK,     owner->self,           other.self,
                                      owner->tenure, owner->stepped_ms + 1, owner->delay_ms};

    (void)fence_on_message(&copy, &take, owner->stepped_ms + 3 * SECOND);
    if (copy.ending != PATRONI_FENCE_END_UNKNOWN) {
        fail("a late datagram from a hook stops the primary");
    }
    view.holder = other.self;
    fence_on_view(&copy, &view, owner->stepped_ms + SECOND);
    fence_step(&copy, owner->stepped_ms + SECOND, &actions);
    if (copy.ending == PATRONI_FENCE_END_SUCCEEDED) {
        fail("a view from before a pause stops the primary");
    }
    fence_on_view(&other, &view, other.stepped_ms);
    if (fence_on_message(&other, &ask, other.stepped_ms).kind == FENCE_PROMISE) {
        fail("a member that has lost the lock gets a promise");
    }
}

void story_play(void)
{
    static void (*const stories[])(int primary) = {
        host_dies,
        host_dies_and_servers_restart,
        host_dies_and_fences_restart,
        host_dies_with_broken_fences,
        switchover,
        patroni_is_killed,
        primary_is_abandoned,
        one_fence_breaks,
        one_fence_breaks,
        servers_are_down,
        cut_in_a_pause,
        cut_ends_just_in_time,
        former_primary_takes_the_lock,
        promises_come_from_the_future,
        fence_leaves_at_the_end_of_a_hook,
        fence_returns_after_a_failover,
        tenures_start_again,
        successor_cannot_write,
        fence_dies_before_a_cut,
        withdrawal_is_not_acknowledged,
        lease_ends_with_the_lock,
        view_is_outdated,
        datagrams_are_replayed_in_a_cut,
        promises_are_replayed_after_a_withdrawal,
        starved_primary_is_cut_off,
        record_follows_the_cluster,
        successor_loses_the_lock,
        successor_is_cut_off,
        record_is_lost_in_a_cut,
    };

    run_for(between(0, world.loop_ms));
    world.strict = true;
    if (!world.failed) {
        try_rare_events(world.store.holder);
        stories[between(0, ARRAY_COUNT(stories) - 1)](world.store.holder);
    }
    world.strict = false;
}
