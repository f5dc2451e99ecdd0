/* Implements rounds and the features built on them: ReadIndex, the leader lease and check-quorum.
 *
 * Every append request carries a round number, and the response echoes it whether or not the logs
 * match. A server that acknowledges round r followed this leader at some time after r started.
 * Acknowledgements from a majority therefore prove that no other leader had been elected when r
 * started.
 *
 * - ReadIndex (dissertation 6.4): a read may be served once a quorum has acknowledged a round that
 *   started after the read arrived.
 * - Lease (6.4.1): voters refuse to elect another leader for election_ms after their last contact,
 *   or for lease_guard_ms if they lost the connection (see the proof in raft_election.c). The lease
 *   lasts for lease_ms from the start of the round, not from the response, and is shorter than the
 *   guard to allow for clock drift. Only a leadership transfer bypasses the voters' refusal, so a
 *   leader that starts one gives up its lease (raft_transfer.c).
 * - Check-quorum (6.2): the leader steps down if a quorum has acknowledged no round that started
 *   within quorum_ms, because another server may be leading. */

#include "raft/raft_internal.h"

#include <assert.h>

/* Reads count as frequent if this many have arrived since the last heartbeat. Patroni makes up to
 * four in a row. */
enum { RAFT_FREQUENT_READS = 8 };

static void raft_round_start(struct raft *raft)
{
    raft->round++;
    raft->round_started_ms[raft->round % RAFT_ROUNDS_MAX] = raft->now_ms;
}

uint64_t raft_round_now(struct raft *raft)
{
    assert(raft->role == RAFT_LEADER);

    if (raft->round == 0 || raft->round_started_ms[raft->round % RAFT_ROUNDS_MAX] < raft->now_ms) {
        raft_round_start(raft);
    }
    return raft->round;
}

void raft_round_acknowledged(struct raft *raft, struct raft_peer *peer, uint64_t round)
{
    assert(raft->role == RAFT_LEADER);
    assert(round <= raft->round);

    /* Ignore a round that is not newer than one already acknowledged. Responses can arrive out of
     * order. */
    if (round <= peer->acked_round) {
        return;
    }
    peer->acked_round = round;
    /* Record when the acknowledged round started, because the lease counts from then. Only the last
     * RAFT_ROUNDS_MAX start times are kept. An older round still confirms leadership for a waiting
     * read, but does not extend the lease. */
    if (raft->round - round < RAFT_ROUNDS_MAX) {
        const uint64_t started_ms = raft->round_started_ms[round % RAFT_ROUNDS_MAX];
        assert(started_ms >= peer->acked_sent_ms);
        assert(started_ms <= raft->now_ms);
        peer->acked_sent_ms = started_ms;
    }
}

/* Returns the newest round that a quorum has acknowledged, or 0. */
static uint64_t raft_round_quorum(const struct raft *raft)
{
    uint64_t rounds[RAFT_SERVERS_MAX];
    size_t count = 0;

    if (raft_configuration_is_voter(&raft->configuration, raft->options.id)) {
        rounds[count++] = raft->round;
    }
    for (size_t i = 0; i < raft->peer_count; i++) {
        if (raft->peers[i].voter) {
            rounds[count++] = raft->peers[i].acked_round;
        }
    }
    return raft_quorum_value(rounds, count);
}

/* Returns 1 plus the start time of the newest round of requests that a quorum has acknowledged. The
 * 1 is added so that callers can use 0 for "none". The leader counts as having acknowledged a round
 * that started at `now_ms`. A voter that has acknowledged nothing in this term counts with the
 * value `none_ms`. */
static uint64_t raft_round_quorum_sent(const struct raft *raft, uint64_t now_ms, uint64_t none_ms)
{
    uint64_t sent[RAFT_SERVERS_MAX];
    size_t count = 0;

    if (raft_configuration_is_voter(&raft->configuration, raft->options.id)) {
        sent[count++] = now_ms + 1;
    }
    for (size_t i = 0; i < raft->peer_count; i++) {
        const struct raft_peer *peer = &raft->peers[i];
        if (peer->voter) {
            sent[count++] = peer->acked_round == 0 ? none_ms : peer->acked_sent_ms + 1;
        }
    }
    return raft_quorum_value(sent, count);
}

bool raft_lease_valid(const struct raft *raft, uint64_t now_ms)
{
    if (raft->role != RAFT_LEADER || raft->lease_given_up ||
        raft->commit_index < raft->own_term_index) {
        return false;
    }
    const uint64_t sent = raft_round_quorum_sent(raft, now_ms, 0);
    return sent != 0 && now_ms < sent - 1 + raft->options.lease_ms;
}

uint64_t raft_check_quorum_due_ms(const struct raft *raft)
{
    assert(raft->role == RAFT_LEADER);

    /* The leader steps down quorum_ms after the start of the newest round that a quorum has
     * acknowledged. The time never counts from before quorum_since_ms, so that voters get a full
     * quorum_ms to respond after an election or a configuration change. */
    const uint64_t sent =
        raft_round_quorum_sent(raft, RAFT_NEVER_MS - 1, raft->quorum_since_ms + 1);
    if (sent == RAFT_NEVER_MS) {
        return RAFT_NEVER_MS;
    }
    assert(sent > 0);
    const uint64_t newest_ms = sent - 1 > raft->quorum_since_ms ? sent - 1 : raft->quorum_since_ms;
    return newest_ms + raft->options.quorum_ms;
}

void raft_check_quorum_postpone(struct raft *raft, uint64_t pause_ms)
{
    const uint64_t due_ms = raft_check_quorum_due_ms(raft);

    if (due_ms != RAFT_NEVER_MS) {
        raft->quorum_since_ms = due_ms - raft->options.quorum_ms + pause_ms;
    }
}

static void raft_read_complete(struct raft *raft, uint64_t token, int status)
{
    assert(raft->read_count < RAFT_READS_MAX);

    raft->reads[raft->read_count++] = (struct raft_read){
        .token = token,
        .status = status,
        .index = status == RAFT_OK ? raft->commit_index : 0,
    };
}

void raft_read(struct raft *raft, uint64_t token, bool quorum)
{
    if (raft->role != RAFT_LEADER) {
        raft_read_complete(raft, token, RAFT_ENOTLEADER);
        return;
    }
    assert(raft->waiting_count < RAFT_READS_MAX);
    /* Frequent reads renew the lease before it expires, even between idle heartbeats. After a rare
     * read, the new lease would probably expire unused. */
    raft->heartbeat_reads++;
    if (raft->heartbeat_reads >= RAFT_FREQUENT_READS &&
        raft->now_ms >= raft->heartbeat_sent_ms + raft->options.heartbeat_ms) {
        raft->broadcast_due = true;
    }
    /* The read is confirmed by a quorum's acknowledgement of the next round of requests, never of
     * the current one. The current round's requests may have been sent before the read arrived,
     * even within the same millisecond, so their responses do not prove that this server is still
     * the leader. */
    raft->waiting[raft->waiting_count++] =
        (struct raft_waiting_read){.token = token, .quorum = quorum, .round = raft->round + 1};
}

void raft_reads_release(struct raft *raft)
{
    assert(raft->role == RAFT_LEADER);

    /* A new leader serves no reads until it has committed an entry of its own term. Before that,
     * its commit index may be behind writes that an earlier leader acknowledged (dissertation
     * 6.4). */
    if (raft->waiting_count == 0 || raft->commit_index < raft->own_term_index) {
        return;
    }
    const uint64_t round = raft_round_quorum(raft);
    const bool lease = raft_lease_valid(raft, raft->now_ms);
    size_t kept = 0;
    for (size_t i = 0; i < raft->waiting_count; i++) {
        const struct raft_waiting_read *read = &raft->waiting[i];
        if (read->round <= round || (lease && !read->quorum)) {
            raft_read_complete(raft, read->token, RAFT_OK);
        } else {
            raft->waiting[kept++] = *read;
        }
    }
    raft->waiting_count = kept;
}

void raft_reads_start_round(struct raft *raft)
{
    assert(raft->role == RAFT_LEADER);

    if (raft->waiting_count == 0 || raft->waiting[raft->waiting_count - 1].round <= raft->round) {
        return;
    }
    /* Start a round of heartbeats for the waiting reads, unless a round started for them is still
     * unconfirmed. Reads that arrive during such a round share the next one. If a round's messages
     * are lost, the next regular heartbeat confirms all waiting reads. */
    if (raft->read_round <= raft_round_quorum(raft) || raft->read_round < raft->waiting[0].round) {
        raft_round_start(raft);
        raft->read_round = raft->round;
        raft->broadcast_due = true;
    }
}

void raft_reads_fail(struct raft *raft)
{
    for (size_t i = 0; i < raft->waiting_count; i++) {
        raft_read_complete(raft, raft->waiting[i].token, RAFT_ENOTLEADER);
    }
    raft->waiting_count = 0;
}
