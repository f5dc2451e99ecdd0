/* Log compaction and snapshot installation (dissertation 5.1 to 5.3). The caller writes and
 * transfers the snapshot file.
 *
 * While a follower is in state SNAPSHOT, the leader repeatedly asks it to fetch the snapshot, and
 * keeps sending it heartbeats. The state ends with the first heartbeat that matches the follower's
 * log. It does not matter whether the follower installed a snapshot or received delayed entries. A
 * lost message or an abandoned fetch therefore cannot leave the follower stuck. */

#include "raft/raft_internal.h"

#include <assert.h>
#include <string.h>

int raft_compact(struct raft *raft, raft_index index)
{
    if (index > raft->commit_index || index > raft->durable_index) {
        return RAFT_EINVAL;
    }
    if (index < raft->log.first_index) {
        return RAFT_OK;
    }
    raft_log_compact(&raft->log, index);
    if (raft->role == RAFT_LEADER) {
        raft_peers_compacted(raft);
    }
    return RAFT_OK;
}

bool raft_snapshot_wanted(const struct raft *raft, raft_index index, raft_term term)
{
    if (index <= raft->commit_index || raft->role == RAFT_LEADER ||
        raft_entry_contradicts(raft, index, term)) {
        return false;
    }
    /* Accept the snapshot unless it conflicts with entries that are known to match the current
     * leader's log. A snapshot from a later term is always accepted. If we refuse a snapshot
     * because we still follow a deposed leader, the new leader will ask us to fetch it again. */
    return term > raft->term || index > raft->verified_index ||
           raft_log_term_at(&raft->log, index) == term;
}

/* --- snapshot requests --- */

/* Returns true if this server already has every entry that the snapshot covers. */
static bool raft_snapshot_known(const struct raft *raft, raft_index index, raft_term term)
{
    return index <= raft->commit_index ||
           (index <= raft->log.last_index && raft_log_term_at(&raft->log, index) == term);
}

int raft_snapshot_request_check(const struct raft_message *message)
{
    if (message->entry_count != 0 || message->prev_index == 0 || message->prev_term == 0 ||
        message->prev_term > message->term) {
        return RAFT_EINVAL;
    }
    return RAFT_OK;
}

void raft_snapshot_request(struct raft *raft, const struct raft_message *message)
{
    if (!raft_leader_follow(raft, message)) {
        return;
    }
    if (raft_snapshot_known(raft, message->prev_index, message->prev_term)) {
        /* We already have every entry that the snapshot covers: the request was delayed, or the
         * entries arrived after all. Acknowledge them instead of fetching the snapshot. */
        if (message->prev_index > raft->verified_index) {
            raft->verified_index = message->prev_index;
        }
        raft->ack_due = true;
        return;
    }
    if (!raft_hard_state_durable(raft)) {
        /* Do not fetch the snapshot until our term is on disk. After a crash, a snapshot without a
         * stored term would look as if the log had been lost. The leader will repeat its
         * request. */
        return;
    }
    raft->snapshot_from = message->from;
    raft->snapshot_index = message->prev_index;
}

/* --- snapshot installation --- */

int raft_snapshot_installed_check(const struct raft *raft, const struct raft_snapshot *snapshot)
{
    if (snapshot->index == 0 || snapshot->index > RAFT_INDEX_MAX || snapshot->term == 0 ||
        snapshot->term > RAFT_TERM_MAX || snapshot->configuration == NULL ||
        !raft_configuration_valid(snapshot->configuration) ||
        snapshot->configuration->index > snapshot->index) {
        return RAFT_EINVAL;
    }
    return raft_snapshot_wanted(raft, snapshot->index, snapshot->term) ? RAFT_OK : RAFT_ESTALE;
}

/* Installs a snapshot that matches the log. Only the entries that the snapshot covers are dropped.
 * Nothing is written, because the caller trims its own log later.
 *
 * A configuration that is newer than the snapshot stays in effect. The snapshot's configuration
 * then becomes configuration_before, unless that one is newer than the snapshot too. */
static void raft_snapshot_keep_suffix(struct raft *raft, const struct raft_snapshot *snapshot)
{
    raft_log_compact(&raft->log, snapshot->index);
    if (raft->configuration.index <= snapshot->index) {
        raft->configuration = *snapshot->configuration;
        memset(&raft->configuration_before, 0, sizeof(raft->configuration_before));
    } else if (raft->configuration_before.index <= snapshot->index) {
        raft->configuration_before = *snapshot->configuration;
    }
    if (raft->durable_index < snapshot->index) {
        raft->durable_index = snapshot->index;
    }
}

/* Discards the whole log, because the log ends before the snapshot or conflicts with it. An
 * uncommitted configuration is discarded too, even if its index is above the snapshot's. Its
 * quorums might not overlap with the quorums of the cluster's real configuration. */
static void raft_snapshot_reset(struct raft *raft, const struct raft_snapshot *snapshot)
{
    raft_log_reset(&raft->log, snapshot->index, snapshot->term);
    raft->reset_index = snapshot->index;
    raft->configuration = *snapshot->configuration;
    memset(&raft->configuration_before, 0, sizeof(raft->configuration_before));
    raft->durable_index = snapshot->index;
    /* Writes that are still on their way to disk contain entries of the discarded log. Their
     * completion must not advance durable_index. */
    for (size_t i = 0; i < raft->write_count; i++) {
        raft->writes[(raft->write_first + i) % RAFT_WRITES_MAX].end_index = 0;
    }
}

void raft_snapshot_installed(struct raft *raft, const struct raft_snapshot *snapshot)
{
    assert(raft->role != RAFT_LEADER);
    assert(snapshot->index > raft->commit_index);

    /* Restart the election timer in two cases. First, this server is a candidate, and its vote
     * requests described the old log. Second, it is a non-voter whose timer is stopped, and the
     * snapshot may make it a voter. */
    if (raft->role != RAFT_FOLLOWER || raft->election_due_ms == RAFT_NEVER_MS) {
        raft_become_follower(raft, raft->term, 0);
        raft_election_timer_start(raft);
    }
    if (snapshot->term > raft->term) {
        raft_become_follower(raft, snapshot->term, 0);
    }
    if (raft_snapshot_known(raft, snapshot->index, snapshot->term)) {
        raft_snapshot_keep_suffix(raft, snapshot);
    } else {
        raft_snapshot_reset(raft, snapshot);
    }
    raft->configuration_changed = true;
    raft->commit_index = snapshot->index;
    if (raft->verified_index < snapshot->index) {
        /* The snapshot holds only committed entries, so it matches every leader's log. */
        raft->verified_index = snapshot->index;
    }
    raft->ack_due = true;
    assert(raft->configuration_before.count == 0 ||
           raft->configuration_before.index < raft->configuration.index);
}
