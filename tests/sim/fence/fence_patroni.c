/* Stands for a host with Patroni and PostgreSQL. The cycle follows _run_cycle in Patroni's ha.py,
 * and takes no time. Every standby is fit for a promotion. */

#include "tests/sim/fence/fence_sim.h"

enum { FAILSAFE_TIMEOUT_MS = 2 * SECOND };

static struct store *const store = &world.store;

/* --- PostgreSQL --- */

void postgres_kill(int member)
{
    struct member *host = &world.members[member];

    if (host->control == FENCE_POSTGRES_PRIMARY) {
        trace(1, member, "PostgreSQL ends");
        host->control = FENCE_POSTGRES_BETWEEN;
    }
    host->postgres = POSTGRES_OFF;
}

static void postgres_shut_down(int member)
{
    struct member *host = &world.members[member];

    if (host->control == FENCE_POSTGRES_PRIMARY) {
        trace(1, member, "PostgreSQL shuts down");
        host->control = FENCE_POSTGRES_DOWN;
    }
    host->postgres = POSTGRES_OFF;
}

void postgres_start(int member, uint64_t delay_ms)
{
    world.members[member].postgres = POSTGRES_STARTING;
    world.members[member].ready_ms = world.now_ms + delay_ms;
}

void postgres_restart(int member)
{
    if (patroni_responds(member) && world.members[member].postgres == POSTGRES_PRIMARY) {
        postgres_shut_down(member);
        postgres_start(member, between(200, 500u << between(0, 6)));
    }
}

static void postgres_step(int member)
{
    struct member *host = &world.members[member];
    const bool promoting = host->postgres == POSTGRES_PROMOTING;

    if ((!promoting && host->postgres != POSTGRES_STARTING) || world.now_ms < host->ready_ms ||
        suffers(member, DISK_STALLED)) {
        return;
    }
    if (promoting) {
        host->signal = false;
        host->timeline = ++store->timeline;
    }
    host->history.primary_ms = world.now_ms;
    host->postgres = host->signal ? POSTGRES_STANDBY : POSTGRES_PRIMARY;
    host->control = host->signal ? FENCE_POSTGRES_STANDBY : FENCE_POSTGRES_PRIMARY;
    trace(1, member, "PostgreSQL is a %s", host->signal ? "standby" : "primary");
}

/* --- Patroni --- */

bool patroni_responds(int member)
{
    return world.members[member].patroni.running && host_runs(member) &&
           !suffers(member, PATRONI_FROZEN);
}

static bool is_or_becomes_primary(const struct member *host)
{
    return host->postgres >= POSTGRES_PROMOTING ||
           (host->postgres == POSTGRES_STARTING && !host->signal);
}

static void start_as_standby(int member)
{
    postgres_shut_down(member);
    world.members[member].signal = true;
    world.members[member].patroni.was_primary = false;
    postgres_start(member, between(500, 3 * SECOND));
}

static void cancel_promotion(int member)
{
    if (world.members[member].hook.id != 0) {
        trace(1, member, "Patroni cancels the hook");
    }
    world.members[member].hook.id = 0;
    world.members[member].patroni.verdict = FENCE_WAIT;
}

/* The members that respond stay out of the leader race. */
static bool reaches_all_members(int member)
{
    const unsigned failsafe = world.members[member].patroni.failsafe;
    bool all = failsafe & 1u << member;

    for (int i = 0; i < world.count; i++) {
        if (i == member || !(failsafe & 1u << i)) {
            continue;
        }
        if (connected(member, i) && patroni_responds(i) &&
            world.members[i].postgres != POSTGRES_PRIMARY) {
            world.members[i].patroni.abstain_ms = world.now_ms + world.ttl_ms;
        } else {
            all = false;
        }
    }
    return all;
}

static void cycle_without_servers(int member)
{
    struct member *host = &world.members[member];
    struct patroni *patroni = &host->patroni;

    if (patroni->failing_ms == 0) {
        patroni->failing_ms = world.now_ms;
    }
    patroni->cycle_ms = world.now_ms + SECOND;
    if (world.now_ms < patroni->failing_ms + world.retry_ms) {
        return;
    }
    patroni->failing_ms = 0;
    if (patroni->paused) {
        return;
    }
    if (patroni->no_failsafe) {
        cancel_promotion(member);
    }
    if (is_or_becomes_primary(host) &&
        (patroni->no_failsafe || host->postgres != POSTGRES_PRIMARY ||
         !reaches_all_members(member))) {
        patroni->demote_ms = world.now_ms + (patroni->no_failsafe ? 0 : FAILSAFE_TIMEOUT_MS);
    }
}

static bool is_healthiest(int member)
{
    const struct member *host = &world.members[member];

    if (host->postgres == POSTGRES_PRIMARY) {
        return store->paused || host->timeline == store->timeline;
    }
    if (store->paused || world.now_ms < host->patroni.abstain_ms ||
        (!store->no_failsafe && store->failsafe != 0 && !(store->failsafe & 1u << member))) {
        return false;
    }
    for (int i = 0; i < world.count; i++) {
        if (i != member && connected(member, i) && patroni_responds(i) &&
            (world.members[i].postgres == POSTGRES_PRIMARY ||
             (i == store->candidate && world.members[i].postgres == POSTGRES_STANDBY))) {
            return false;
        }
    }
    return true;
}

static void write_failsafe(void)
{
    unsigned failsafe = 0;

    for (int i = 0; i < world.count; i++) {
        failsafe |= (unsigned)(store->session_ms[i] != 0) << i;
    }
    if (failsafe != store->failsafe && !store->no_failsafe) {
        trace(1, store->holder, "Patroni writes \"failsafe\": %#x", failsafe);
        store->failsafe = failsafe;
        store->index++;
    }
}

static void release_lock(int member)
{
    trace(1, member, "Patroni releases the lock");
    store_set_holder(NOBODY);
}

static void lead(int member)
{
    struct member *host = &world.members[member];

    if (host->postgres == POSTGRES_PRIMARY) {
        host->patroni.was_primary = true;
        if (store->candidate != NOBODY && store->candidate != member && !store->paused) {
            start_as_standby(member);
            release_lock(member);
        }
    } else if (store->paused) {
        release_lock(member);
    } else if (suffers(member, HOOK_GONE)) {
        bypass(member, LIMIT_NO_HOOK);
        disown(member);
        host->patroni.verdict = FENCE_PROMOTE;
    } else {
        hook_start(member);
    }
}

static void recover(int member)
{
    struct member *host = &world.members[member];

    if (store->paused) {
        if (store->holder == member) {
            release_lock(member);
        }
    } else if (store->holder == member && host->patroni.was_primary && !host->signal) {
        postgres_start(member, between(200, 5 * SECOND));
    } else {
        start_as_standby(member);
    }
}

static void cycle(int member)
{
    struct member *host = &world.members[member];
    const bool leads = host->postgres == POSTGRES_PRIMARY;
    const bool busy = host->hook.id != 0 || host->postgres == POSTGRES_STARTING ||
                      host->postgres == POSTGRES_PROMOTING;

    host->patroni.cycle_ms = world.now_ms + world.loop_ms;
    host->patroni.failing_ms = 0;
    store->index += host->patroni.rejoins || store->session_ms[member] == 0 ||
                    store->leads[member] != leads || chance(20);
    store->session_ms[member] = world.now_ms + world.ttl_ms;
    store->leads[member] = leads;
    host->patroni.rejoins = false;
    if (store->holder == member) {
        write_failsafe();
    }
    host->patroni.paused = store->paused;
    host->patroni.no_failsafe = store->no_failsafe;
    host->patroni.failsafe = store->failsafe;

    if (host->postgres == POSTGRES_OFF && !busy) {
        recover(member);
        return;
    }
    if (store->holder == NOBODY && !busy && is_healthiest(member)) {
        trace(1, member, "Patroni takes the lock");
        store_set_holder(member);
        store->candidate = NOBODY;
    }
    if (store->holder == member && !busy) {
        lead(member);
    } else if (store->holder != member && !store->paused) {
        cancel_promotion(member);
        if (is_or_becomes_primary(host)) {
            start_as_standby(member);
        }
    }
}

static void follow_verdict(int member)
{
    struct member *host = &world.members[member];

    if (host->patroni.verdict == FENCE_PROMOTE && host->postgres == POSTGRES_STANDBY) {
        host->postgres = POSTGRES_PROMOTING;
        host->ready_ms = world.now_ms + between(0, chance(90) ? 300 : 5 * SECOND);
    } else if (host->patroni.verdict == FENCE_REFUSE) {
        host->patroni.abstain_ms = world.now_ms + world.ttl_ms;
        if (store->holder == member && connected(member, SERVERS)) {
            release_lock(member);
        }
    }
    host->patroni.verdict = FENCE_WAIT;
}

static void patroni_end(int member)
{
    cancel_promotion(member);
    world.members[member].patroni = (struct patroni){0};
}

static void host_step(int member)
{
    struct member *host = &world.members[member];

    if (suffers(member, HOST_DOWN)) {
        postgres_kill(member);
        patroni_end(member);
        process_kill(member, true);
        host->up = false;
    } else if (!host->up) {
        trace(1, member, "host starts");
        host->up = true;
        host->booted_ms = world.now_ms;
    }
}

void patroni_step(int member)
{
    struct patroni *patroni = &world.members[member].patroni;

    host_step(member);
    if (!host_runs(member)) {
        return;
    }
    postgres_step(member);
    if (suffers(member, RETIRED) && patroni_responds(member)) {
        postgres_shut_down(member);
        patroni_end(member);
        if (connected(member, SERVERS)) {
            store_end_session(member);
        }
    } else if (suffers(member, PATRONI_KILLED)) {
        patroni_end(member);
    } else if (!patroni->running && !suffers(member, RETIRED)) {
        trace(1, member, "Patroni starts");
        *patroni =
            (struct patroni){.running = true, .rejoins = true, .cycle_ms = world.now_ms + SECOND};
    }
    if (!patroni_responds(member)) {
        return;
    }
    follow_verdict(member);
    if (patroni->demote_ms != 0) {
        if (world.now_ms >= patroni->demote_ms) {
            trace(1, member, "Patroni demotes itself");
            patroni->demote_ms = 0;
            start_as_standby(member);
        }
    } else if (world.now_ms >= patroni->cycle_ms) {
        (connected(member, SERVERS) ? cycle : cycle_without_servers)(member);
    }
}
