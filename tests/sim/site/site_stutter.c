/* Tests servers that run only briefly between pauses. One such leader must hand over, so that
 * sessions still expire. A handover that cannot help must not happen, or must not go on. */

#include <jansson.h>

#include "tests/sim/site/site_fault.h"

#define LOCK_KEY "/v1/kv/stutter"
#define LIFETIME (20 * SECOND) /* of a session with a TTL of 10 s */
#define DELAY_MAX (25 * SECOND)
#define MEMORY (60 * SECOND) /* for how long a server remembers a pause */

/* The servers that stutter. */
static unsigned stuttering;
static uint64_t pause_time_max, run_time_max;

/* Pauses the server `context` again and again, whenever it is in `stuttering`. */
static void stutter_main(void *context)
{
    const struct node *server = context;

    for (thread_sleep(pick(MS, SECOND));; thread_sleep(pick(MS, run_time_max))) {
        if ((stuttering & node_bit(server)) != 0) {
            server->agent->stopped_until = now + pick(1050 * MS, pause_time_max);
            thread_sleep(server->agent->stopped_until - now);
        } else {
            thread_sleep(SECOND);
        }
    }
}

static void stutter(unsigned servers)
{
    if (servers != stuttering) {
        trace("the servers that stutter: %#x", servers);
    }
    stuttering = servers;
}

static void require_handovers_at_most(unsigned before, unsigned count)
{
    if (promise_handovers() - before > count && check_exceeds(CHECK_LEADER, 1)) {
        fail("leader: %u handovers have begun, but only %u can help", promise_handovers() - before,
             count);
    }
}

/* Takes a lock that is deleted with its session, which nobody renews. */
static void abandon_a_lock(void)
{
    struct buffer created = {0}, target = {0};

    operate("PUT", "/v1/session/create",
            SLICE_LITERAL("{\"TTL\":\"10s\",\"Checks\":[],\"Behavior\":\"delete\"}"), &created);
    json_t *session = json_loadb(created.data, created.size, 0, NULL);

    buffer_printf(&target, LOCK_KEY "?acquire=%s",
                  json_string_value(json_object_get(session, "ID")));
    buffer_append_char(&target, '\0');
    operate("PUT", target.data, SLICE_EMPTY, NULL);
    json_decref(session);
    buffer_deinit(&created);
    buffer_deinit(&target);
}

/* The abandoned lock expires late by a bounded time, the leadership moves once, and the primary
 * stays. */
static void stutter_alone(const struct node *leader)
{
    const struct host *other = &hosts[(leader->host->index + 1) % site.server_count];
    const struct node *primary = primary_or_first();
    const unsigned before = promise_handovers();

    stutter(node_bit(leader));
    thread_sleep(LIFETIME + DELAY_MAX);
    if (http_call(other, "GET", LOCK_KEY "?stale", SLICE_EMPTY, SECOND, NULL) != 404 &&
        check_exceeds(CHECK_TIMELY, 1)) {
        fail("timely: an abandoned lock is still held while %s stutters", leader->host->name);
    }
    /* An operator's transfer must not lead back to that server. */
    (void)http_call(other, "POST", "/v1/operator/raft/transfer-leader", SLICE_EMPTY,
                    OPERATOR_TIMEOUT, NULL);
    thread_sleep(10 * SECOND);
    require_handovers_at_most(before, 2);
    if (primary != leader && primary_or_first() != primary && check_exceeds(CHECK_DEMOTION, 1)) {
        fail("demotion: %s is no longer the primary", primary->host->name);
    }
}

/* All servers are starved alike, or so many that the rest is no majority. */
static void stutter_together(const struct node *leader)
{
    const size_t count = one_in(3) ? site.server_count / 2 + 1 : site.server_count;
    const unsigned before = promise_handovers();
    unsigned servers = 0;

    for (size_t i = 0; i < count; i++) {
        servers |= 1U << (leader->host->index + i) % site.server_count;
    }
    stutter(servers);
    thread_sleep(MEMORY + 20 * SECOND);
    require_handovers_at_most(before, 0);
}

/* The pauses follow the leadership, as if the leader's own work caused them. No server gets a
 * second turn. */
static void stutter_while_leading(void)
{
    const unsigned before = promise_handovers();

    for (const uint64_t end = now + 4 * MEMORY; now < end; thread_sleep(10 * MS)) {
        if (running_leader() != NULL) {
            stutter(node_bit(running_leader()));
        }
    }
    require_handovers_at_most(before, (unsigned)site.server_count - 1);
}

/* A sync may take longer than a server runs between two pauses. */
static void set_sync_times(uint64_t limit)
{
    for (size_t i = 0; i < site.server_count; i++) {
        hosts[i].sync_time = pick(0, limit);
    }
}

void fault_stutter(void)
{
    static unsigned episode;

    if (episode++ == 0) {
        for (struct node *server = site.nodes; server < site.clients; server++) {
            (void)thread_start(stutter_main, server);
        }
        abandon_a_lock();
    } else {
        thread_sleep(MEMORY);
    }
    /* The pauses are mostly too short for an election. */
    pause_time_max = site.starved ? pick(1100 * MS, 3 * SECOND) : 1100 * MS;
    run_time_max = one_in(2) ? pick(2 * MS, 20 * MS) : pick(20 * MS, SECOND);
    set_sync_times(one_in(2) ? 20 * MS : 0);
    if (episode == 1) {
        stutter_alone(running_leader());
    } else if (site.seed % 3 == 0 && site.starved) { /* An election can give a second turn. */
        stutter_while_leading();
    } else {
        stutter_together(running_leader());
    }
    stutter(0);
    thread_sleep(pause_time_max);
    set_sync_times(0);
}
