/* Checks the properties that hold under all faults. Each exception is a stated limit, and is
 * counted. The checks use what has really happened, and never the state of the rules. */

#include <inttypes.h>

#include "tests/sim/fence/fence_sim.h"

enum {
    /* A fence that was not working has this long to stop its primary. */
    GRACE_MS = 1200,
    RENEWAL_MS = 3200, /* the same if it has then read that it still holds the lock */
    /* After this time, a fence must have noticed that the servers or the members respond again. */
    SERVERS_MS = FENCE_WATCH_MS + FENCE_STORE_MS + SECOND,
    MEMBERS_MS = 2 * SECOND,
    /* A lease may end this much less than the delay after the last chance to extend it. */
    LEASE_SLACK_MS = FENCE_MARGIN_MS + 2 * SECOND,
    RECOVERY_MS = 200 * SECOND,
    LATE_MS = 30 * SECOND, /* the longest time for which a request is under way */
};

static const struct store *const store = &world.store;

int sole_primary(void)
{
    int primary = NOBODY;

    for (int i = 0; i < world.count; i++) {
        if (world.members[i].postgres == POSTGRES_PRIMARY && host_runs(i)) {
            if (primary != NOBODY) {
                return NOBODY;
            }
            primary = i;
        }
    }
    return primary;
}

/* --- what has happened --- */

static bool fence_works(int member)
{
    const struct process *process = &world.members[member].process;

    return process_runs(member) && !process->withdrawing && !process->wrong_directory &&
           process->fence.self == name_of(member);
}

static bool was_broken(const struct history *history)
{
    return within(history->broken_ms, GRACE_MS) || within(history->renewal_ms, 0);
}

void disown(int member)
{
    world.members[member].history.owns = false;
    world.members[member].history.claimed_ms = 0;
    world.members[member].history.served_ms = 0;
}

void bypass(int member, enum limit limit)
{
    for (int i = 0; i < world.count; i++) {
        if (i != member) {
            world.members[i].history.bypassed = limit;
        }
    }
}

void check_view(int member, const struct fence_view *view)
{
    struct member *host = &world.members[member];

    if (view->record.owner == name_of(member)) {
        host->history.listed = view->record.listed;
        host->history.members = view->members;
    }
    host->history.sees_off = view->off;
    host->history.sees_record = view->record.owner == host->process.fence.self;
    if (view->holder == name_of(member) && was_broken(&host->history)) {
        host->history.renewal_ms = host->history.broken_ms + RENEWAL_MS;
    }
    if (view->off) {
        disown(member);
        host->history.was_off = true;
    } else if (view->record.owner == name_of(member) && view->holder == name_of(member) &&
               view->record.stamp_ms == host->history.claimed_ms && fence_works(member)) {
        host->history.owns = true;
        host->history.was_off = false;
        if (view->record_index == store->versions.record && store->holder == member) {
            host->history.bypassed = LIMIT_NONE;
        }
    }
}

static bool can_promise(int owner, int member)
{
    const struct member *host = &world.members[member];

    return world.members[owner].history.owns &&
           fence_set_has(&world.members[owner].history.listed, name_of(member)) &&
           connected(owner, member) && fence_works(member) && !host->process.wrong_key &&
           !world.members[owner].process.wrong_key && host->control == FENCE_POSTGRES_STANDBY &&
           host->hook.id == 0 && store->holder != member && !suffers(member, DISK_STALLED) &&
           !weather_is(PACKETS_LOST) && !weather_is(PACKETS_LATE);
}

static void observe_members(int member, struct history *history)
{
    for (int i = 0; i < world.count; i++) {
        if (i != member && !can_promise(member, i)) {
            history->no_members_ms = world.now_ms;
            if (connected(member, i) && !fence_works(i)) {
                history->unfenced_ms = world.now_ms;
            }
        }
    }
}

static void observe(int member)
{
    struct history *history = &world.members[member].history;
    const uint64_t now_ms = world.now_ms;
    const int owner = (int)store->record.owner - 1;

    if (!fence_works(member)) {
        history->broken_ms = history->no_members_ms = now_ms;
    }
    if (suffers(member, DISK_STALLED)) {
        history->stalled_ms = now_ms;
    }
    if (suffers(member, HOST_PAUSED)) {
        history->paused_ms = now_ms;
    }
    if (store->holder != NOBODY && store->holder != member) {
        history->rival_ms = now_ms;
    }
    if (store->session_ms[member] == 0) {
        history->sessionless_ms = now_ms;
    }
    *(patroni_responds(member) ? &history->alive_ms : &history->silent_ms) = now_ms;
    if (world.members[member].control == FENCE_POSTGRES_DOWN && store->holder != member) {
        history->bypassed = LIMIT_LATE_START;
    }
    if (!connected(member, SERVERS) || weather_is(REQUESTS_LATE) ||
        world.members[member].process.wrong_address ||
        ((weather_is(SERVERS_SLOW) || within(history->taken_ms, SECOND)) &&
         world.shortest_ms == PATRONI_FENCE_DELAY_MS_MIN)) {
        history->no_servers_ms = now_ms;
    } else if (suffers(member, WRITES_FAIL)) {
        history->no_servers_ms = history->unwritable_ms = now_ms;
    }
    if (world.members[member].postgres == POSTGRES_PRIMARY) {
        observe_members(member, history);
    } else {
        history->no_members_ms = now_ms;
    }
    if (owner >= 0 && owner < world.count && !connected(member, owner)) {
        history->unreachable_ms = now_ms;
    }
    if (!within(history->no_members_ms, MEMBERS_MS) ||
        (!within(history->no_servers_ms, SERVERS_MS) && !within(history->broken_ms, GRACE_MS))) {
        history->served_ms = now_ms;
    }
}

/* --- at most one primary --- */

bool must_be_fenced(int member)
{
    const struct history *history = &world.members[member].history;

    return history->owns && history->bypassed == LIMIT_NONE && !was_broken(history) &&
           !within(history->denied_ms, long_delay_ms());
}

static enum limit excuse_overlap(int elder, int younger)
{
    const struct history *old = &world.members[elder].history;
    const struct history *new = &world.members[younger].history;

    if (was_broken(old) && old->paused_ms == old->broken_ms) {
        return LIMIT_PAUSED_MACHINE;
    }
    if (was_broken(old)) {
        return LIMIT_FENCE_DOWN;
    }
    /* A fence that cannot read who holds the lock promises to the old one when that returns. */
    if (old->overlaps &&
        (within(new->broken_ms, long_delay_ms()) || within(new->no_servers_ms, long_delay_ms()))) {
        return LIMIT_FENCE_DOWN;
    }
    if (within(old->denied_ms, long_delay_ms())) {
        return LIMIT_DENIED;
    }
    if (!old->owns) {
        return old->was_off ? LIMIT_OFF : LIMIT_NO_RECORD;
    }
    /* Patroni decides then, unless the fence has never heard of that member. */
    if (!fence_set_has(&old->listed, name_of(younger)) &&
        (within(old->alive_ms, long_delay_ms()) ||
         !fence_set_has(&old->members, name_of(younger)))) {
        return LIMIT_UNLISTED;
    }
    return old->bypassed;
}

static void check_overlap(int elder)
{
    struct member *host = &world.members[elder];
    const bool overlapped = host->history.overlaps;
    bool overlaps = false;

    for (int i = 0; i < world.count && host->postgres == POSTGRES_PRIMARY && host_runs(elder);
         i++) {
        if (world.members[i].postgres != POSTGRES_PRIMARY || !host_runs(i) ||
            world.members[i].history.taken_ms <= host->history.taken_ms) {
            continue;
        }
        const enum limit limit = excuse_overlap(elder, i);

        if (limit == LIMIT_NONE || world.strict) {
            fail("two primaries: db%d accepts writes beside its successor db%d", elder + 1, i + 1);
        } else if (!overlapped) {
            count_limit(limit, elder);
        }
        overlaps = true;
    }
    host->history.overlaps = overlaps;
}

void check_step(void)
{
    for (int i = 0; i < world.count; i++) {
        observe(i);
    }
    for (int i = 0; i < world.count; i++) {
        check_overlap(i);
    }
    check_lease();
}

/* --- no needless stop or failover --- */

static void check_end_of_lease(int member)
{
    const struct history *history = &world.members[member].history;

    if (history->bypassed == LIMIT_RESTORE && store->holder == NOBODY) {
        count_limit(LIMIT_RESTORE, member);
    } else if (!within(history->no_servers_ms, SERVERS_MS)) {
        fail("needless stop: db%d reaches the servers", member + 1);
    } else if (within(history->served_ms + world.shortest_ms - LEASE_SLACK_MS, 0)) {
        fail("needless stop: db%d could extend its lease %" PRIu64 " ms ago", member + 1,
             world.now_ms - history->served_ms);
    } else if (within(history->unwritable_ms, SECOND)) {
        count_limit(LIMIT_STOP_WITHOUT_WRITES, member);
    } else if (within(history->unfenced_ms, SECOND)) {
        count_limit(LIMIT_STOP_WITHOUT_FENCE, member);
    }
}

void check_stop(int member, enum patroni_fence_end reason)
{
    const struct member *host = &world.members[member];
    const struct history *history = &host->history;

    if (host->postgres < POSTGRES_PROMOTING || history->rival_ms > history->hook_ended_ms) {
        return;
    }
    /* A fence that has frozen just after its decision carries it out when the reason has passed. */
    if (host->process.fence.stepped_ms > host->process.fence.ending_ms + SERVERS_MS) {
        return;
    }
    if (reason == PATRONI_FENCE_END_LEASE) {
        check_end_of_lease(member);
    } else if (reason != PATRONI_FENCE_END_ABANDONED) {
        fail("needless stop: db%d has no successor", member + 1);
    } else if (!within(history->sessionless_ms, SERVERS_MS) ||
               !within(history->silent_ms, SERVERS_MS)) {
        fail("needless stop: Patroni has not abandoned db%d", member + 1);
    }
}

void check_end_of_lock(int member)
{
    const int holder = store->holder;

    if (holder == NOBODY) {
        fail("db%d ends a lock that is free", member + 1);
        return;
    }
    if (store->paused || store->no_failsafe || !store->record.early) {
        fail("db%d ends the lock early, although the settings forbid that", member + 1);
    } else if (!within(world.members[member].history.unreachable_ms, LATE_MS)) {
        fail("db%d ends the lock early, although the primary's host responds", member + 1);
    } else if (world.members[holder].postgres == POSTGRES_PRIMARY && must_be_fenced(holder)) {
        if (world.members[member].process.fence.self != name_of(member)) {
            count_limit(LIMIT_COPIED_NAME, member);
        } else if (!within(world.members[holder].history.paused_ms, LATE_MS)) {
            /* A request from the time of a pause can arrive after the machine has resumed. The
             * successor's hook must then prevent the overlap, which has a check of its own. */
            fail("db%d ends the lock before the primary has stopped", member + 1);
        }
    }
}

/* --- recovery --- */

static bool is_healthy(void)
{
    const int primary = sole_primary();
    const struct fence_record *record = &store->record;
    const uint32_t delay_ms = store_delay_ms(!store->forbidden);

    if (primary == NOBODY || store->holder != primary || record->owner != name_of(primary) ||
        !world.members[primary].history.owns || record->delay_ms != delay_ms ||
        record->early != (delay_ms < long_delay_ms()) || record->silent.count != 0 ||
        record->listed.count != (uint32_t)world.count - 1 || !store->leads[primary]) {
        return false;
    }
    for (int i = 0; i < world.count; i++) {
        if (i != primary && (world.members[i].postgres != POSTGRES_STANDBY ||
                             !fence_set_has(&record->listed, name_of(i)) ||
                             world.members[i].patroni.abstain_ms > world.now_ms)) {
            return false;
        }
    }
    return true;
}

void check_recovery(void)
{
    const uint64_t deadline_ms = world.now_ms + RECOVERY_MS;
    unsigned writes = 0;

    for (uint64_t healthy_ms = 0; healthy_ms < 15 * SECOND && !world.failed;) {
        run_for(SECOND);
        healthy_ms = is_healthy() ? healthy_ms + SECOND : 0;
        if (healthy_ms <= 3 * SECOND) {
            writes = store->writes;
        } else if (store->writes > writes + 1) { /* The record is refreshed once a minute. */
            healthy_ms = 0;
        }
        if (world.now_ms > deadline_ms) {
            fail(is_healthy() ? "an idle cluster keeps writing" : "the cluster does not recover");
        }
    }
}
