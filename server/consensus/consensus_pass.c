/* Keeps reads and renewals going while a worker applies a slow entry (consensus_worker.c).
 *
 * A read needs the state at its read index. If the entries up to there cannot change what it reads,
 * the present state has the same result, so the read is linearizable without them.
 *
 * A Patroni cluster's own writes do change what it reads. The leader therefore appends nothing
 * behind a slow entry. Such a write could not be applied yet anyway. The hold affects only how long
 * requests wait, and never their results. */

#include "server/consensus/consensus_pass.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/consensus/consensus_internal.h"

/* Once one server has applied a slow entry, the others get as much time again. Any client can
 * cause a slow entry other than a restore, so the writes wait at most this long for them. */
enum { PASS_GRACE_MS_MAX = 100 };

/* --- holding writes --- */

static void pass_hold(struct consensus *consensus, raft_index index, bool restores)
{
    struct consensus_pass *pass = &consensus->pass;

    if (consensus->role == RAFT_LEADER && index >= pass->index) {
        pass->index = index;
        pass->leadership = consensus->leadership;
        pass->restores = restores;
        pass->began_ms = consensus_now_ms(consensus);
        pass->until_ms = 0;
    }
}

void consensus_pass_restore_appended(struct consensus *consensus, raft_index index)
{
    pass_hold(consensus, index, true);
}

void consensus_pass_worker_starts(struct consensus *consensus, struct slice command)
{
    struct consensus_pass *pass = &consensus->pass;
    struct store_txn txn;

    pass->worker_began_ms = consensus_now_ms(consensus);
    pass->worker_due_ms = 0;
    pass->worker_restores = command_replaces_state(command);
    store_read_begin(consensus->store, &txn);
    pass->worker_changes_acls = command_may_change_acls(&txn, command);
    pass->worker_changes_acls |= store_read_end(&txn) != STORE_OK;
    pass_hold(consensus, consensus->apply.index + 1, pass->worker_restores);
}

/* Counts the servers in contact that have applied entry `index`, and those that have not. */
static void pass_count(const struct consensus *consensus, raft_index index, size_t *applied,
                       size_t *behind)
{
    *applied = consensus->apply.index >= index;
    *behind = consensus->apply.index < index;
    for (size_t i = 0; i < consensus->peer_statuses.count; i++) {
        const struct consensus_peer_status *peer = &consensus->peer_statuses.list[i];

        if (peer->has_vitals && consensus_server(consensus, peer->id) != NULL &&
            peers_is_up(consensus->peers, peer->id)) {
            *applied += peer->condition.applied_index >= index;
            *behind += peer->condition.applied_index < index;
        }
    }
}

/* The first server to finish starts the grace period, so that no single server stops the writes,
 * not even the leader. */
static bool pass_hold_continues(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_pass *pass = &consensus->pass;
    size_t applied, behind;

    if (consensus->role != RAFT_LEADER || pass->leadership != consensus->leadership ||
        consensus->apply.stalled) {
        return false;
    }
    pass_count(consensus, pass->index, &applied, &behind);
    if (applied > 0 && pass->until_ms == 0) {
        const uint64_t took_ms = duration_since_ms(pass->began_ms, now_ms);

        pass->until_ms = now_ms + (pass->restores ? took_ms : min_u64(took_ms, PASS_GRACE_MS_MAX));
    }
    return behind > 0 && (pass->until_ms == 0 || now_ms < pass->until_ms);
}

/* Gives this server's worker as much time again, once another server has applied its entry. */
static void pass_watch_worker(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_pass *pass = &consensus->pass;
    size_t applied, behind;

    pass_count(consensus, consensus->apply.index + 1, &applied, &behind);
    if (applied > 0 && pass->worker_due_ms == 0) {
        pass->worker_due_ms = now_ms + duration_since_ms(pass->worker_began_ms, now_ms);
    }
}

void consensus_pass_tick(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_pass *pass = &consensus->pass;
    const bool applies = consensus->worker_job != NULL && pass->worker_restores;
    const bool awaits_others = pass->index != 0 && pass->restores && pass->until_ms != 0;

    if (consensus->leader != 0 && (applies || awaits_others)) {
        pass->restoring_ms = now_ms;
    }
    if (consensus->worker_job != NULL) {
        pass_watch_worker(consensus, now_ms);
    }
    if (pass->index != 0 && !pass_hold_continues(consensus, now_ms)) {
        pass->index = 0;
    }
}

bool consensus_pass_holds_writes(const struct consensus *consensus)
{
    return consensus->pass.index != 0;
}

bool consensus_pass_keeps_up(const struct consensus *consensus, uint64_t now_ms)
{
    const uint64_t due_ms = consensus->pass.worker_due_ms;

    return consensus->worker_job != NULL && (due_ms == 0 || now_ms < due_ms);
}

uint64_t consensus_pass_waited_ms(const struct consensus *consensus, uint64_t start_ms,
                                  uint64_t now_ms)
{
    return duration_since_ms(max_u64(start_ms, consensus->pass.restoring_ms), now_ms);
}

/* --- passing --- */

static bool pass_entries_spare(struct consensus *consensus, struct read_proof *proof,
                               raft_index last)
{
    for (raft_index index = consensus->apply.index + 1; index <= last; index++) {
        struct raft_entry entry;

        /* Raft's own entries do not change the state. */
        if (!consensus_log_entry(consensus, index, &entry) ||
            (entry.type == RAFT_ENTRY_COMMAND &&
             !read_proof_add(proof, slice_from(entry.data, entry.size)))) {
            return false;
        }
    }
    return true;
}

bool consensus_pass_allows(struct consensus *consensus, struct read_set set, raft_index index)
{
    const bool has_tokens = (consensus_acl_restrictions(consensus) & ACL_RESTRICTS_TOKENS) != 0;
    struct read_proof proof;
    struct store_txn txn;
    uint64_t stored_term, stored_index;

    assert(consensus->worker_job != NULL);
    assert(index <= raft_commit_index(consensus->raft));
    if (!consensus_has_state(consensus) || (has_tokens && consensus->pass.worker_changes_acls)) {
        return false;
    }
    store_read_begin(consensus->store, &txn);
    /* The worker may have committed its entry just now. The read is then served in a moment. */
    store_applied_get(&txn, &stored_term, &stored_index);
    const bool allows = read_proof_begin(&proof, &txn, set) &&
                        stored_index == consensus->apply.index &&
                        pass_entries_spare(consensus, &proof, index);

    read_proof_end(&proof);
    return store_read_end(&txn) == STORE_OK && allows;
}
