/* Models the store's write transaction in server/consensus/consensus_apply.c. The transaction stays
 * open across batches of entries, and clients get their responses before it is committed. A read of
 * the store commits it first. After a crash or a failed commit, its entries are applied again from
 * the log. */

#include <inttypes.h>

#include "tests/sim/sim_full.h"

enum {
    /* The tables that only the event loop reads. A change to any other is committed at once. */
    SIM_LOOP_TABLES = 1 << STORE_INDEX | 1 << STORE_KV | 1 << STORE_TOMBSTONE |
                      1 << STORE_LOCK_DELAY | 1 << STORE_SESSION | 1 << STORE_SESSION_NODE |
                      1 << STORE_SESSION_KEY | 1 << STORE_JOURNAL | 1 << STORE_SEQUENCE |
                      1 << STORE_KEY_HISTORY | 1 << STORE_KEY_HISTORY_SIZE,
};

/* Returns true if a commit must fail. LMDB reuses free pages, so some commits succeed on a full
 * disk. The disk that sim_space_demand fills rejects only the log's writes. */
static bool txn_lacks_space(struct sim *sim, size_t node)
{
    return !sim->healed && sim_disk_is_full(&sim->full->files[node]) && sim_chance(sim, 5000);
}

static void txn_roll_back(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];
    struct sim_txn *txn = &server->txn;

    sim_trace(sim, node, "commit", "fails: back from entry %" PRIu64 " to %" PRIu64,
              server->applied, txn->index);
    store_write_abort(&txn->write);
    server->applied = txn->index;
    server->applied_term = txn->term;
    server->acknowledged = 0;
    txn->failed = true;
    txn->retry_ms = sim->now_ms + sim->parameters.election_ms / 4;
    sim->stats.txns_failed++;
    sim_state_apply_soon(sim, node);
}

static int txn_commit(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];
    struct sim_txn *txn = &server->txn;

    txn->open = false;
    if (txn_lacks_space(sim, node)) {
        txn_roll_back(sim, node);
        return STORE_EFULL;
    }
    store_applied_set(&txn->write, server->applied_term, server->applied);
    const int rc = store_write_commit(&txn->write);

    sim_require(sim, rc == STORE_OK, "server %zu: commit: %s", node + 1, store_strerror(rc));
    store_changes_free(&txn->write);
    txn->failed = false;
    return STORE_OK;
}

int sim_txn_flush(struct sim *sim, size_t node)
{
    return sim->full->servers[node].txn.open ? txn_commit(sim, node) : STORE_OK;
}

static int txn_on_read(void *context)
{
    const struct sim_txn *txn = context;

    return sim_txn_flush(txn->sim, txn->node);
}

void sim_txn_init(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];

    server->txn = (struct sim_txn){.sim = sim, .node = node};
    store_before_read(server->store, txn_on_read, &server->txn);
}

struct store_txn *sim_txn_begin_batch(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];
    struct sim_txn *txn = &server->txn;

    if (txn->open) {
        txn->open = false; /* Nothing may commit a partly applied batch. */
        sim->stats.txns_continued++;
        return &txn->write;
    }
    txn->index = server->applied;
    txn->term = server->applied_term;
    txn->due_ms = sim->now_ms + sim->parameters.txn_open_ms;
    store_write_begin(server->store, &txn->write);
    return &txn->write;
}

int sim_txn_end_batch(struct sim *sim, size_t node)
{
    struct sim_txn *txn = &sim->full->servers[node].txn;
    struct store_txn noted = store_changes_take(&txn->write);

    store_changes_free(&noted);
    txn->open = !txn->failed && sim->now_ms < txn->due_ms &&
                (txn->write.tables_written & ~(uint64_t)SIM_LOOP_TABLES) == 0;
    return txn->open ? STORE_OK : txn_commit(sim, node);
}

void sim_txn_tick(struct sim *sim, size_t node)
{
    if (sim->now_ms >= sim->full->servers[node].txn.due_ms) {
        (void)sim_txn_flush(sim, node); /* A failure schedules a retry. */
    }
}

void sim_txn_abandon(struct sim *sim, size_t node)
{
    struct sim_server *server = &sim->full->servers[node];

    if (server->txn.open) {
        store_write_abort(&server->txn.write);
    }
    server->acknowledged = 0;
    sim_txn_init(sim, node);
}
