/* Runs each server's real state machine on a real store. The stores are opened once per process and
 * emptied for each run. Their files are unlinked, so nothing remains after an exit. */

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kv/kv.h"
#include "session/session.h"
#include "tests/sim/sim_full.h"
#include "tests/unit/support/founding.h"

/* Size limit of one server's store. */
#define SIM_STORE_BYTES_MAX ((size_t)64 << 20)

/* --- the stores --- */

static struct store *stores[SIM_NODES_MAX];

/* Opens a new store and unlinks its files, so that nothing remains after the process exits. */
static struct store *sim_store_make(struct sim *sim)
{
    const struct store_options options = {.bytes_max = SIM_STORE_BYTES_MAX};
    struct store *store;
    struct errmsg err;
    const int rc = store_open(&options, &store, &err);

    sim_require(sim, rc == STORE_OK, "no store: %s", err.text);
    return store;
}

static void state_require(struct sim *sim, size_t node, int rc, const char *what)
{
    sim_require(sim, rc == STORE_OK, "server %zu: %s: %s", node + 1, what, store_strerror(rc));
}

/* Takes the applied index from the store, and checks that the store has the state of that index. */
static void state_read_applied(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];
    struct store_txn txn;

    store_read_begin(server->store, &txn);
    store_applied_get(&txn, &server->applied_term, &server->applied);
    if (server->applied > 0) {
        sim_verify_state(sim, node, &txn);
    }
    state_require(sim, node, store_read_end(&txn), "read");
}

void sim_state_wipe(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];
    struct store_load load;

    if (stores[node] == NULL) {
        stores[node] = sim_store_make(sim);
    }
    server->store = stores[node];
    server->shown = 0;
    sim_txn_init(sim, node);
    store_load_begin(server->store, &load);
    state_require(sim, node, store_load_commit(&load, 0, 0), "wipe");
    found_store(server->store);
    server->applied = 0;
    server->applied_term = 0;
}

void sim_state_replaced(struct sim *sim, size_t node)
{
    state_read_applied(sim, node);
    sim->full->servers[node].txn.failed = false;
    sim_server_applied(sim, node);
}

/* Follows the startup sequence in server/consensus/storage/consensus_open.c. */
void sim_state_open(struct sim *sim, size_t node, const struct raft_state *state)
{
    struct sim_server *server = &sim->full->servers[node];
    const raft_index newest = sim->nodes[node].disk.snapshot_index;

    state_read_applied(sim, node);
    sim_require(sim, server->applied >= server->shown,
                "server %zu restarts at entry %" PRIu64 ", but a client has read entry %" PRIu64,
                node + 1, server->applied, server->shown);
    if (server->timers == NULL) {
        sim_require(sim, session_timers_new(&server->timers) == STORE_OK, "out of memory");
    }
    session_timers_clear(server->timers);
    server->timers_term = 0;
    server->led_term = 0;
    server->start_pending = false;
    server->seen_ms = 0;
    server->held_ms = 0;
    server->apply_scheduled = false;
    if (newest <= server->applied ||
        (server->applied > 0 && server->applied + 1 >= state->first_index)) {
        return;
    }
    sim_snapshot_load(sim, node, newest);
    sim->stats.rebuilt++;
}

/* --- applying --- */

struct observed {
    struct sim *sim;
    size_t node;
};

static void on_created(void *context, const struct session *session)
{
    const struct observed *observed = context;

    sim_session_created(observed->sim, observed->node, session);
}

static void on_ended(void *context, const struct uuid *id, struct slice cause)
{
    const struct observed *observed = context;

    (void)cause;
    sim_session_ended(observed->sim, observed->node, id);
}

static void state_apply_command(struct sim *sim, size_t node, struct store_txn *txn,
                                const struct raft_entry *entry)
{
    struct sim_full *full = sim->full;
    struct observed observed = {sim, node};
    const struct command_observer observer = {
        .context = &observed, .session_created = on_created, .session_ended = on_ended};
    struct command_result result;
    uint64_t value;

    sim_require(sim, entry->size > sizeof(value), "server %zu: a command of no bytes", node + 1);
    memcpy(&value, entry->data, sizeof(value));
    const struct slice bytes =
        slice_from((const char *)entry->data + sizeof(value), entry->size - sizeof(value));
    state_require(sim, node,
                  command_apply(txn, entry->term, entry->index, bytes, &observer, &result),
                  "apply");
    sim_verify_result(sim, node, entry->index, &result);
    if (entry->index > full->verified) {
        sim_verify_applied(sim, txn, entry->index, value, &result);
    }
    struct sim_command *command = &full->commands[value];
    struct sim_op *op = command->op == 0 ? NULL : &full->ops[command->op];
    if (op != NULL && op->node == node && op->life == sim->nodes[node].life) {
        /* The client gets its response after the batch. */
        op->wait_index = entry->index;
        op->found = result.status == COMMAND_DONE && result.ok;
    }
}

/* Applies the entries up to `last` as one batch, and compares the state with that of other
 * servers at the same index. Returns a store error code. */
static int state_apply_batch(struct sim *sim, size_t node, raft_index last)
{
    struct sim_server *server = &sim->full->servers[node];
    struct store_txn *txn = sim_txn_begin_batch(sim, node);

    for (raft_index index = server->applied + 1; index <= last; index++) {
        sim_wal_verify(sim, node, index);
        const struct raft_entry entry = sim_wal_entry(sim, node, index);
        sim_require(sim, entry.term == sim->committed[index - 1].entry.term,
                    "server %zu applies another entry %" PRIu64, node + 1, index);
        if (entry.type == RAFT_ENTRY_COMMAND) {
            state_apply_command(sim, node, txn, &entry);
        }
        server->applied_term = entry.term;
        if (index > sim->full->verified) {
            sim->full->verified = index;
        }
    }
    sim->stats.applied += last - server->applied;
    server->applied = last;
    sim_verify_state(sim, node, txn);
    return sim_txn_end_batch(sim, node);
}

void sim_state_apply(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];
    const raft_index allowed = sim->nodes[node].applied_index;

    server->apply_scheduled = false;
    if (server->applied >= allowed) {
        return;
    }
    if (sim->now_ms < server->txn.retry_ms) {
        sim_state_apply_soon(sim, node);
        return;
    }
    while (server->applied < allowed) {
        raft_index last = (server->applied / SIM_APPLY_STEP + 1) * SIM_APPLY_STEP;
        last = last < allowed ? last : allowed;
        if (state_apply_batch(sim, node, last) != STORE_OK) {
            break;
        }
    }
    sim_trace(sim, node, "applied", "up to %" PRIu64, server->applied);
    sim_server_applied(sim, node);
    sim_session_tick(sim, node);
}

void sim_state_apply_soon(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];

    if (server->applied >= sim->nodes[node].applied_index || server->apply_scheduled) {
        return;
    }
    const uint64_t lag_ms = sim_between(sim, 0, sim->parameters.apply_ms);
    const uint64_t from_ms =
        sim->now_ms < server->txn.retry_ms ? server->txn.retry_ms : sim->now_ms;
    server->apply_scheduled = true;
    sim_schedule(sim, &(struct sim_event){.at_ms = from_ms + lag_ms,
                                          .type = SIM_APPLY,
                                          .node = node,
                                          .life = sim->nodes[node].life});
}

/* --- reading --- */

/* Reads the operation's key in `txn`, which has the state of log index `index`. */
static void state_get(struct sim *sim, const struct sim_op *op, struct store_txn *txn,
                      raft_index index, struct sim_response *response)
{
    struct kv_entry entry;
    char key[16];

    sim_verify_read(sim, op, index);
    sim_key(op->key, key);
    *response =
        (struct sim_response){.ok = true, .found = kv_find(txn, slice_from_text(key), &entry)};
    if (response->found) {
        sim_require(sim, entry.value.size == sizeof(response->value), "a value that nobody wrote");
        memcpy(&response->value, entry.value.data, sizeof(response->value));
        response->index = entry.modify_index;
    }
}

bool sim_state_get(struct sim *sim, const struct sim_op *op, struct sim_response *response)
{
    struct sim_server *server = &sim->full->servers[op->node];
    struct store_txn txn;
    raft_index index;
    raft_term term;

    store_read_begin(server->store, &txn);
    if (txn.failure == STORE_EFULL) {
        store_read_abort(&txn);
        return false;
    }
    store_applied_get(&txn, &term, &index);
    state_require(sim, op->node, txn.failure, "read");
    state_get(sim, op, &txn, index, response);
    state_require(sim, op->node, store_read_end(&txn), "read");
    return true;
}

bool sim_state_session(struct sim *sim, size_t node, size_t session)
{
    struct session found;
    struct store_txn txn;

    store_read_begin(sim->full->servers[node].store, &txn);
    const bool exists = session_find(&txn, &sim->full->sessions[session].id, &found);

    state_require(sim, node, store_read_end(&txn), "read");
    return exists;
}
