/* Models the leader's session handling in server/consensus/consensus_session.c. The leader proposes
 * the first command of its term. It starts all TTL timers once it has applied the entries of
 * earlier terms. From then on, it ends expired sessions and handles renewals. */

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "session/session.h"
#include "tests/sim/sim_full.h"

size_t sim_session_of(const struct uuid *id)
{
    uint64_t session;

    memcpy(&session, id->bytes, sizeof(session));
    return (size_t)session;
}

static uint64_t session_now(const struct sim *sim, size_t node)
{
    return sim_clock_shows(&sim->nodes[node].clock, sim->now_ms);
}

static bool session_timers_run(const struct sim *sim, size_t node)
{
    return sim->nodes[node].role == RAFT_LEADER &&
           sim->full->servers[node].timers_term == sim->nodes[node].term;
}

static void session_reset(struct sim *sim, size_t node, const struct uuid *id, uint64_t ttl_ms)
{
    sim_require(sim,
                session_timers_reset(sim->full->servers[node].timers, id, ttl_ms,
                                     session_now(sim, node)) == STORE_OK,
                "out of memory");
}

void sim_session_created(struct sim *sim, size_t node, const struct session *session)
{
    if (sim->full->servers[node].timers_term == sim->nodes[node].term && session->ttl_ms > 0) {
        session_reset(sim, node, &session->id, session->ttl_ms);
    }
}

void sim_session_ended(struct sim *sim, size_t node, const struct uuid *id)
{
    session_timers_remove(sim->full->servers[node].timers, id);
}

static void session_start_timers(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];
    struct session_scan scan;
    struct session session;
    struct store_txn txn;

    store_read_begin(server->store, &txn);
    if (!store_ok(&txn)) {
        store_read_abort(&txn);
        return; /* The commit before the read failed. The next tick tries again. */
    }
    session_timers_clear(server->timers);
    session_scan_begin(&scan, &txn);
    while (session_scan_next(&scan, &session)) {
        if (session.ttl_ms > 0) {
            session_reset(sim, node, &session.id, session.ttl_ms);
        }
    }
    session_scan_end(&scan);
    sim_require(sim, store_read_end(&txn) == STORE_OK, "no scan");
    server->timers_term = sim->nodes[node].term;
    server->held_ms = 0;
}

static bool session_propose_start(struct sim *sim, size_t node)
{
    struct buffer bytes = {0};

    command_encode_leader_start(&bytes);
    const uint64_t value = sim_command_add(sim, &bytes, 0);
    buffer_deinit(&bytes);
    return sim_server_propose(sim, node, value);
}

/* Returns true if expiry is suspended, because renewals fail while the store cannot be written.
 * Afterwards, extends the timers by the length of the suspension. */
static bool session_hold(struct sim_server *server, uint64_t now_ms)
{
    if (server->txn.failed) {
        server->held_ms = server->held_ms == 0 ? now_ms : server->held_ms;
        return true;
    }
    if (server->held_ms != 0) {
        session_timers_extend(server->timers, now_ms - server->held_ms);
        server->held_ms = 0;
    }
    return false;
}

static void session_expire(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];
    const uint64_t now_ms = session_now(sim, node);
    struct uuid id;

    while (session_timers_run(sim, node) && !session_hold(server, now_ms) &&
           session_timers_expire(server->timers, now_ms, &id)) {
        const size_t session = sim_session_of(&id);
        struct buffer bytes = {0};
        command_encode_session_destroy(&bytes, &id, SLICE_LITERAL("ttl expired"));
        const uint64_t value = sim_command_add(sim, &bytes, 0);
        buffer_deinit(&bytes);
        sim->full->commands[value].session = session;
        sim->full->commands[value].by_ttl = true;
        sim->full->commands[value].renewed_ms = sim->full->sessions[session].renewed_ms;
        if (!sim_server_propose(sim, node, value) &&
            session_timers_retry(server->timers, &id, now_ms + sim->parameters.election_ms) !=
                STORE_OK) {
            sim_require(sim, false, "out of memory");
        }
    }
}

static void session_lead(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];
    const uint64_t now_ms = session_now(sim, node);

    if (server->led_term != sim->nodes[node].term) {
        server->led_term = sim->nodes[node].term;
        server->start_pending = true;
    }
    /* This function normally runs more often than once per election timeout, so a longer gap means
     * that the process was paused. Extend the session timers by the gap, because renewals may be
     * waiting unread in the process's sockets. */
    if (server->seen_ms != 0 && now_ms - server->seen_ms > sim->parameters.election_ms) {
        session_timers_extend(server->timers, now_ms - server->seen_ms);
    }
    server->seen_ms = now_ms;
    if (server->start_pending) {
        server->start_pending = !session_propose_start(sim, node);
    }
    if (sim->nodes[node].role == RAFT_LEADER && server->timers_term != sim->nodes[node].term &&
        raft_term_at(sim->nodes[node].raft, server->applied) == sim->nodes[node].term) {
        session_start_timers(sim, node);
    }
    session_expire(sim, node);
}

void sim_session_tick(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];

    if (server->in_iteration || sim->nodes[node].raft == NULL) {
        return;
    }
    server->in_iteration = true;
    if (sim->nodes[node].role == RAFT_LEADER) {
        session_lead(sim, node);
    }
    /* A leader that resumes its term must still know which sessions are ending. */
    if (sim->nodes[node].role != RAFT_LEADER && server->timers_term != sim->nodes[node].term) {
        session_timers_clear(server->timers);
        server->timers_term = 0;
        server->led_term = 0;
        server->start_pending = false;
        server->seen_ms = 0;
    }
    server->in_iteration = false;
    /* Recompute the wake-up time, because the timers may have changed. Wake up at least every
     * election_ms / 2. The leader of a single-server cluster sends no heartbeats, and would
     * otherwise mistake idle time for a process pause. */
    uint64_t due_ms = UINT64_MAX;
    if (session_timers_run(sim, node)) {
        const uint64_t look_ms = session_now(sim, node) + sim->parameters.election_ms / 2;
        due_ms = server->txn.failed ? UINT64_MAX : session_timers_next_ms(server->timers);
        due_ms = due_ms < look_ms ? due_ms : look_ms;
    }
    struct sim_node *simulated = &sim->nodes[node];
    simulated->wake_ms = sim_clock_moment(
        &simulated->clock, simulated->deadline_ms < due_ms ? simulated->deadline_ms : due_ms);
}

bool sim_session_is_ending(struct sim *sim, size_t node, uint64_t op_number)
{
    const struct sim_session *session = &sim->full->sessions[sim->full->ops[op_number].session];

    return session_timers_run(sim, node) &&
           sim_state_session(sim, node, sim->full->ops[op_number].session) && session->ttl_ms > 0 &&
           session_timers_find(sim->full->servers[node].timers, &session->id) == NULL;
}

bool sim_session_touch(struct sim *sim, size_t node, uint64_t op_number)
{
    struct sim_op *op = &sim->full->ops[op_number];
    struct sim_session *session = &sim->full->sessions[op->session];

    if (!sim_state_session(sim, node, op->session)) {
        return false;
    }
    if (session_timers_run(sim, node)) {
        session_reset(sim, node, &session->id, session->ttl_ms);
    }
    if (op->arrived_ms > session->renewed_ms) {
        session->renewed_ms = op->arrived_ms;
    }
    return true;
}
