/* Stands for `proconsul fence`: it reports events to the rules, and does what they return. */

#include <inttypes.h>

#include "tests/sim/fence/fence_sim.h"

enum { WITHDRAWAL_MS_MAX = 3 * SECOND };

static const char *const kind_names[] = {
    [FENCE_ASK] = "ASK",   [FENCE_PROMISE] = "PROMISE", [FENCE_LEAVE] = "LEAVE",
    [FENCE_TAKE] = "TAKE", [FENCE_STOPPED] = "STOPPED",
};
static const char *const request_names[] = {
    [FENCE_READ] = "READ",     [FENCE_WATCH] = "WATCH",       [FENCE_CLAIM] = "CLAIM",
    [FENCE_REPORT] = "REPORT", [FENCE_END_LOCK] = "END_LOCK",
};

fence_member configured_name(int member)
{
    return suffers(member, WRONG_NAME) ? world.members[member].wrong_name : name_of(member);
}

bool process_runs(int member)
{
    return world.members[member].process.running && host_runs(member) &&
           !suffers(member, FENCE_FROZEN);
}

void process_kill(int member, bool loses_state)
{
    struct process *process = &world.members[member].process;

    process->running = false;
    world.members[member].history.broken_ms = world.now_ms;
    if (loses_state) {
        process->saved = false;
        disown(member);
    }
}

static void process_start(int member)
{
    struct process *process = &world.members[member].process;
    const bool resumes = process->saved && process->file.self == configured_name(member) &&
                         process->wrong_directory == suffers(member, WRONG_DIRECTORY);

    trace(1, member, "fence starts %s its state", resumes ? "with" : "without");
    *process = (struct process){
        .running = true,
        .saved = true,
        .wrong_directory = suffers(member, WRONG_DIRECTORY),
        .wrong_key = suffers(member, WRONG_KEY),
        .wrong_address = suffers(member, WRONG_ADDRESS),
        .id = ++world.ids,
        .fence = process->file,
        .file = process->file,
    };
    if (resumes) {
        fence_resume(&process->fence, clock_of(member));
    } else {
        fence_init(&process->fence, configured_name(member), clock_of(member));
        disown(member);
    }
    process->file = process->fence;
}

static void send_message(int member, int to, const struct fence_message *message)
{
    struct process *process = &world.members[member].process;
    const bool routine = message->kind <= FENCE_PROMISE || message->kind == process->sent;

    process->sent = message->kind;
    check_message(member, message);
    trace(routine ? 2 : 1, member,
          "sends %s to db%d: tenure %" PRIu64 ", stamp %" PRIu64 ", delay %u",
          kind_names[message->kind], to + 1, message->tenure, message->stamp_ms, message->delay_ms);
    if (!process->wrong_key) {
        network_send(member, to, message);
    }
}

static void start_request(int member, const struct fence_actions *actions)
{
    struct process *process = &world.members[member].process;
    const bool late = weather_is(REQUESTS_LATE) && chance(50);

    trace(2, member, "requests %s", request_names[actions->request]);
    if (process->request != FENCE_IDLE && process->request != FENCE_WATCH) {
        fail("db%d runs two requests at once", member + 1);
    }
    if (!process->has_view && actions->request != FENCE_READ) {
        fail("db%d refers to a view that its process has not read", member + 1);
    }
    if (actions->request == FENCE_REPORT &&
        patroni_fence_end_is_confirmed(actions->report.reason)) {
        check_confirmation(member);
    } else if (actions->request == FENCE_CLAIM) {
        world.members[member].history.claimed_ms = actions->record.stamp_ms;
        if (actions->record.tenure != process->fence.view.record.tenure) {
            check_new_tenure(member);
        }
    }
    if (actions->request > FENCE_WATCH) {
        tempt(member);
    }
    process->request = actions->request;
    process->request_id = ++world.ids;
    process->timeout_ms = world.now_ms + FENCE_STORE_MS +
                          (actions->request == FENCE_WATCH ? FENCE_WATCH_MS * 17 / 16 : 0);

    if (process->wrong_address) {
        event_add(EVENT_RESULT, member, process->request_id, 0)->value = FENCE_FAILED;
        return;
    }
    struct event *event = event_add(EVENT_REQUEST, member, process->request_id,
                                    between(0, late ? 100u << between(0, 8) : 30));
    event->actions = *actions;
    event->versions = process->versions;
    event->sender = process->fence.self;
    event->index = process->fence.view.index;
}

static void start_probes(int member, const struct fence_actions *actions)
{
    const struct member *host = &world.members[member];
    const uint64_t id = host->process.id;

    if (actions->inspect) {
        event_add(EVENT_INSPECTION, member, id, between(0, chance(20) ? 200 : 30))->value =
            (int)(host->process.wrong_directory ? FENCE_POSTGRES_UNKNOWN : host->control);
    }
    if (actions->knock != 0) {
        const bool reached = actions->knock > (fence_member)world.count ||
                             connected(member, (int)actions->knock - 1);

        event_add(EVENT_KNOCK, member, id, reached || chance(20) ? 0 : FENCE_PROBE_MS)->value =
            reached;
    }
    if (actions->probe) {
        const bool alive = patroni_responds(member);

        event_add(EVENT_LIVENESS, member, id, alive || !host->patroni.running ? 0 : FENCE_PROBE_MS)
            ->value = alive;
    }
}

static void act(int member)
{
    struct process *process = &world.members[member].process;
    struct fence_actions actions;

    fence_step(&process->fence, clock_of(member), &actions);
    process->wake_ms = actions.wake_ms;
    if (actions.message.kind != FENCE_NOTHING || actions.request != FENCE_IDLE || actions.exit ||
        actions.stop != PATRONI_FENCE_END_UNKNOWN || actions.verdict != FENCE_WAIT) {
        process->file = process->fence;
    }
    if (actions.stop != PATRONI_FENCE_END_UNKNOWN && !process->stopping) {
        trace(1, member, "fence stops PostgreSQL (%s)", patroni_fence_end_name(actions.stop));
        if (!process->wrong_directory) {
            check_stop(member, actions.stop);
        }
        tempt(member);
        process->stopping = true;
        process->stops++;
        process->stopped_ms = world.now_ms + between(STEP_MS, 100);
    }
    for (uint32_t i = 0; actions.message.kind != FENCE_NOTHING && i < actions.receivers.count;
         i++) {
        actions.message.to = actions.receivers.items[i];
        if (actions.message.to <= (fence_member)world.count) {
            send_message(member, (int)actions.message.to - 1, &actions.message);
        }
    }
    if (actions.request != FENCE_IDLE) {
        start_request(member, &actions);
    }
    start_probes(member, &actions);
    if (actions.verdict != FENCE_WAIT) {
        trace(1, member, "fence %s the promotion",
              actions.verdict == FENCE_PROMOTE ? "permits" : "refuses");
        if (actions.verdict == FENCE_PROMOTE) {
            check_permission(member);
        }
        if (process->hook_id == world.members[member].hook.id && process->hook_id != 0) {
            hook_end(member, actions.verdict);
        }
        process->hook_id = 0;
    }
    if (actions.exit) {
        trace(1, member, "fence exits");
        process_kill(member, false);
    }
}

/* Returns true if there was something to report. */
static bool look_for_hook(int member)
{
    struct process *process = &world.members[member].process;
    const struct hook *hook = &world.members[member].hook;

    if (process->hook_id == hook->id) {
        return false;
    }
    if (process->hook_id != 0) {
        fence_on_hook(&process->fence, false, clock_of(member));
    }
    if (hook->id != 0) {
        fence_on_hook(&process->fence, true, clock_of(member));
    }
    process->hook_id = hook->id;
    return true;
}

static void receive(const struct event *event)
{
    const int member = event->member;

    if (event->message.kind == FENCE_ASK) {
        (void)look_for_hook(member);
    }
    const struct fence_message response =
        fence_on_message(&world.members[member].process.fence, &event->message, clock_of(member));
    if (response.kind != FENCE_NOTHING) {
        world.members[member].process.file = world.members[member].process.fence;
        send_message(member, event->source, &response);
    }
}

static bool is_wanted(const struct process *process, const struct event *event)
{
    if (event->kind == EVENT_DATAGRAM) {
        return !process->wrong_key;
    }
    if (event->kind == EVENT_VIEW || event->kind == EVENT_RESULT) {
        return process->request != FENCE_IDLE && event->id == process->request_id;
    }
    return event->id == process->id;
}

void process_on_event(const struct event *event)
{
    const int member = event->member;
    struct process *process = &world.members[member].process;
    struct fence *fence = &process->fence;

    if (!process->running || !is_wanted(process, event)) {
        return;
    }
    switch (event->kind) {
    case EVENT_DATAGRAM:
        receive(event);
        break;
    case EVENT_VIEW:
        trace(2, member, "reads index %" PRIu64, event->view.index);
        process->request = FENCE_IDLE;
        process->has_view = true;
        process->versions = event->versions;
        check_view(member, &event->view);
        fence_on_view(fence, &event->view, clock_of(member));
        break;
    case EVENT_RESULT:
        trace(2, member, "request ends with %d", event->value);
        process->request = FENCE_IDLE;
        if (event->value == FENCE_DENIED) {
            world.members[member].history.denied_ms = world.now_ms;
        }
        fence_on_store(fence, (enum fence_result)event->value, clock_of(member));
        break;
    case EVENT_INSPECTION:
        fence_on_postgres(fence, (enum fence_postgres)event->value);
        break;
    case EVENT_KNOCK:
        fence_on_knock(fence, event->value);
        break;
    case EVENT_LIVENESS:
        fence_on_liveness(fence, event->value);
        break;
    case EVENT_REQUEST:
        break;
    }
    act(member);
}

/* Returns true once the stop is complete. The signals wait for no disk, but the file does. */
static bool continue_stop(int member)
{
    struct member *host = &world.members[member];

    if (!host->process.wrong_directory) {
        postgres_kill(member);
    }
    if (world.now_ms < host->process.stopped_ms || suffers(member, DISK_STALLED)) {
        return false;
    }
    host->signal |= !host->process.wrong_directory;
    host->process.stopping = false;
    fence_on_stopped(&host->process.fence);
    return true;
}

/* Returns true if the operator wants the fence stopped, or restarted with another file. */
static bool must_withdraw(int member)
{
    const struct process *process = &world.members[member].process;

    return suffers(member, FENCE_RETIRED) || process->fence.self != configured_name(member) ||
           process->wrong_directory != suffers(member, WRONG_DIRECTORY) ||
           process->wrong_address != suffers(member, WRONG_ADDRESS) ||
           process->wrong_key != suffers(member, WRONG_KEY);
}

void process_step(int member)
{
    struct member *host = &world.members[member];
    struct process *process = &host->process;

    if (suffers(member, FENCE_KILLED)) {
        process_kill(member, false);
    } else if (!process->running && host_runs(member) && !suffers(member, FENCE_RETIRED)) {
        process_start(member);
    }
    if (!process_runs(member)) {
        process->withdrawn_ms = world.now_ms;
        return;
    }
    bool due = clock_of(member) >= process->wake_ms;
    if (!process->withdrawing && must_withdraw(member)) {
        trace(1, member, "fence withdraws");
        process->withdrawing = due = true;
        process->withdrawn_ms = world.now_ms;
        disown(member);
        fence_withdraw(&process->fence, clock_of(member));
    } else if (process->withdrawing && world.now_ms > process->withdrawn_ms + WITHDRAWAL_MS_MAX) {
        fail("the planned stop of db%d's fence takes too long", member + 1);
    }
    if (process->request != FENCE_IDLE && world.now_ms >= process->timeout_ms) {
        trace(2, member, "request times out");
        process->request = FENCE_IDLE;
        fence_on_store(&process->fence, FENCE_FAILED, clock_of(member));
        due = true;
    }
    due |= process->stopping && continue_stop(member);
    due |= world.now_ms >= host->hook.found_ms && look_for_hook(member);
    if (due) {
        act(member);
    }
}
