/* Leader election: timeouts, pre-votes and votes (dissertation 3.4, 3.6.1, 4.2.3, 9.6).
 *
 * An election needs two syncs in a row, which can take longer than any timeout. Three rules let it
 * finish however slow the disks are:
 * - A server that is storing a vote neither starts an election nor grants a pre-vote. The term
 *   therefore cannot rise until a majority has finished with the current one.
 * - A candidate whose timer expires keeps counting the votes of its term while it asks for
 *   pre-votes. To Raft, that is the same as a longer timeout.
 * - A server whose vote took long to store backs off (raft_election_back_off).
 *
 * A snapshot of virtual machines pauses the leader and freezes the disks. An election would then
 * depose the leader, and could not finish until the thaw. A server that loses its leader or
 * its quorum therefore tests its disk, and helps to raise the term only once that write is durable.
 *
 * A leader that has lost its quorum steps down in any case, because its heartbeats might keep the
 * others from electing. If a majority then supports its pre-vote, but a disk of that majority is
 * still being tested, the server resumes its old term. That needs no write. It is safe because the
 * term can have no other leader, and the server's log is unchanged. To Raft, the server is a leader
 * that has been silent for a while. */

#include "raft/raft_internal.h"

#include <assert.h>
#include <string.h>

/* A sync that took longer than this many election timeouts was a stall, which says nothing about
 * the next one. */
enum { RAFT_BACK_OFF_ELECTIONS_MAX = 5 };

/* The splitmix64 generator, which is small and works with any seed. */
uint64_t raft_random(struct raft *raft)
{
    raft->random += 0x9E3779B97F4A7C15U;
    uint64_t mixed = raft->random;
    mixed = (mixed ^ (mixed >> 30)) * 0xBF58476D1CE4E5B9U;
    mixed = (mixed ^ (mixed >> 27)) * 0x94D049BB133111EBU;
    return mixed ^ (mixed >> 31);
}

/* Returns true if this server has known for less than election_ms that its leader is gone. */
static bool raft_in_hurry(const struct raft *raft)
{
    return raft->now_ms < raft->hurry_until_ms;
}

void raft_election_timer_start(struct raft *raft)
{
    const uint64_t shortest_ms = raft->options.election_ms;

    raft->election_timeout_ms = shortest_ms + raft_random(raft) % shortest_ms;
    raft->election_due_ms = raft->now_ms + raft->election_timeout_ms;
    if (raft->may_resume) {
        raft->election_due_ms = raft->now_ms + raft->options.idle_heartbeat_ms;
    } else if (raft_in_hurry(raft)) {
        /* The leader was lost recently, so retry a failed election soon instead
         * of after a full timeout. The votes may have been split, or the other voters may have
         * refused because their lease_guard_ms ended slightly later than this server's. Fast
         * retries stop after election_ms, because on slow disks no election can finish this
         * quickly. */
        const uint64_t spread_ms = raft->options.lost_spread_ms;
        raft->election_due_ms = raft->now_ms + spread_ms + raft_random(raft) % spread_ms;
    } else if (raft->now_ms < raft->preferred_until_ms &&
               (raft->role == RAFT_PRE_CANDIDATE || raft->role == RAFT_CANDIDATE)) {
        raft->election_due_ms = raft_retry_due_ms(raft);
    }
}

/* Returns true if this server may start an election. Normally only voters may. A server that the
 * latest configuration removes or demotes also may, until that change is committed, but it does not
 * count its own vote. It may be the only server that has the new configuration entry. The others
 * would then still need its vote, but could never get it because their logs are shorter, so nobody
 * else could win (dissertation 4.2.2).
 *
 * The log of a server that is catching up may end at a time when it was the only voter. */
bool raft_may_campaign(const struct raft *raft)
{
    const bool voter = raft_configuration_is_voter(&raft->configuration, raft->options.id);
    const bool was_voter =
        raft_configuration_is_voter(&raft->configuration_before, raft->options.id);

    return (voter || (was_voter && raft->configuration.index > raft->commit_index)) &&
           raft->term < RAFT_TERM_MAX && raft->catch_up == RAFT_CAUGHT_UP &&
           !raft_is_outdated(raft);
}

/* Returns true if this server has voted for itself or another, and the vote is not durable yet. */
static bool raft_storing_vote(const struct raft *raft)
{
    return raft->vote_requests_due || raft->vote_response_to != 0;
}

/* Returns true if the disk must complete a write before this server may help to raise the term. */
static bool raft_awaits_disk(const struct raft *raft)
{
    return raft_storing_vote(raft) || raft->testing_disk || raft->disk_test_due_ms != RAFT_NEVER_MS;
}

static void raft_disk_test_start(struct raft *raft)
{
    raft->disk_test_due_ms = RAFT_NEVER_MS;
    raft->testing_disk = true;
    raft->hard_state_changed = true;
}

void raft_disk_test(struct raft *raft)
{
    assert(raft->role == RAFT_FOLLOWER);

    /* If the test is late, this server was paused. That time is not the leader's silence. */
    raft->election_due_ms += raft->now_ms - raft->disk_test_due_ms;
    raft_disk_test_start(raft);
}

void raft_quorum_lost(struct raft *raft)
{
    assert(raft->role == RAFT_LEADER);

    /* After TIMEOUT_NOW, the successor may rely on this server never leading in this term again. */
    if (raft->options.disk_test_ms != 0 && !raft->lease_given_up) {
        raft->may_resume = true;
        raft_disk_test_start(raft);
    }
    raft_become_follower(raft, raft->term, 0);
}

/* Returns true if `votes` has a majority of the voters. */
static bool raft_votes_won(const struct raft *raft, const bool *votes)
{
    size_t voters = 0;
    size_t granted = 0;

    for (size_t i = 0; i < raft->configuration.count; i++) {
        if (raft->configuration.servers[i].voter) {
            voters++;
            granted += votes[i] ? 1 : 0;
        }
    }
    return granted > voters / 2;
}

static void raft_vote_count(const struct raft *raft, bool *votes, raft_id from)
{
    for (size_t i = 0; i < raft->configuration.count; i++) {
        if (raft->configuration.servers[i].id == from) {
            votes[i] = true;
        }
    }
}

static void raft_votes_request(struct raft *raft, enum raft_message_type type, raft_term term)
{
    for (size_t i = 0; i < raft->configuration.count; i++) {
        const struct raft_server *server = &raft->configuration.servers[i];
        if (!server->voter || server->id == raft->options.id) {
            continue;
        }
        struct raft_message *message = raft_message_add(raft, type, server->id);
        message->term = term;
        message->last_index = raft->log.last_index;
        message->last_term = raft_log_last_term(&raft->log);
        message->transfer = raft->transfer_vote;
    }
}

static void raft_become_candidate(struct raft *raft, raft_term term)
{
    assert(raft_may_campaign(raft));
    assert(term > raft->term);

    raft_term_set(raft, term, raft->options.id);
    raft->role = RAFT_CANDIDATE;
    raft->leader = 0;
    memset(raft->votes, 0, sizeof(raft->votes));
    /* Request votes only after this server's own vote is durable. Otherwise the server could crash
     * and restart without its vote and its newest entries. It could then collect votes that were
     * granted on the basis of those lost entries. */
    raft->vote_requests_due = true;
    raft->votes_requested = false;
    raft->voted_ms = raft->campaigned_ms = raft->now_ms;
    raft_election_timer_start(raft);
}

/* Starts the election for which a majority has granted pre-votes. A server that would vote in the
 * next term would also vote in a later one. The skipped terms are a sum, so that one random share
 * makes the result random, and so that rivals with the same supporters choose the same term. */
static void raft_pre_votes_won(struct raft *raft)
{
    raft_term term = raft->term + 1;

    if (raft->may_resume && (raft->testing_disk || raft->supporter_awaits_disk)) {
        raft_resume_leading(raft);
        return;
    }
    if (raft->options.term_skip_max != 0 && raft->pre_vote_skip != 0 &&
        RAFT_TERM_MAX - term > raft->options.term_skip_max) {
        term += 1 + raft->pre_vote_skip % raft->options.term_skip_max;
    }
    raft_become_candidate(raft, term);
    raft->term_chosen = true;
}

/* Returns this server's share of the terms that the next election skips (raft_revert.c). */
static raft_term raft_term_share(const struct raft *raft)
{
    if (raft->term_chosen) {
        return 0;
    }
    return raft->term_skip;
}

static void raft_become_pre_candidate(struct raft *raft)
{
    assert(raft->role != RAFT_LEADER);
    assert(raft_may_campaign(raft));
    assert(!raft_storing_vote(raft));

    raft->role = RAFT_PRE_CANDIDATE;
    raft->leader = 0;
    raft->transfer_vote = false;
    memset(raft->pre_votes, 0, sizeof(raft->pre_votes));
    raft_election_timer_start(raft);
    raft_vote_count(raft, raft->pre_votes, raft->options.id);
    raft->pre_vote_skip = raft_term_share(raft);
    raft->supporter_awaits_disk = false;
    if (raft_votes_won(raft, raft->pre_votes)) {
        raft_pre_votes_won(raft);
    } else {
        raft_votes_request(raft, RAFT_PRE_VOTE_REQUEST, raft->term + 1);
    }
}

void raft_election_timeout(struct raft *raft)
{
    assert(raft->now_ms >= raft->election_due_ms);

    if (raft_awaits_disk(raft) && !raft->may_resume) {
        raft->leader = 0;
        raft_election_timer_start(raft);
        return;
    }
    if (raft_may_campaign(raft) &&
        !raft_supports(raft, raft->log.last_index, raft_log_last_term(&raft->log))) {
        raft->leader = 0;
        raft->election_due_ms = raft_retry_due_ms(raft);
        return;
    }
    if (raft_may_campaign(raft)) {
        raft_become_pre_candidate(raft);
        return;
    }
    /* This server may not start an election, so the timeout only makes it forget its leader. */
    raft_become_follower(raft, raft->term, 0);
    raft->election_due_ms = RAFT_NEVER_MS;
}

void raft_become_follower(struct raft *raft, raft_term term, raft_id leader)
{
    assert(term >= raft->term);
    assert(leader != raft->options.id);

    if (raft->role == RAFT_LEADER) {
        raft_reads_fail(raft);
        raft->transfer_to = 0;
        raft_election_timer_start(raft);
    }
    if (term > raft->term) {
        raft_term_set(raft, term, 0);
    }
    raft->role = RAFT_FOLLOWER;
    raft->leader = leader;
    raft->vote_requests_due = false;
    raft->votes_requested = false;
    raft->transfer_vote = false;
}

void raft_leader_heard(struct raft *raft)
{
    assert(raft->role == RAFT_FOLLOWER);
    assert(raft->leader != 0);

    raft->term_leader = raft->leader;
    raft->leader_lost = false;
    raft->hurry_until_ms = 0;
    raft->split_retried = false;
    raft->contact_ms = raft->now_ms;
    raft->refuse_until_ms = raft->now_ms + raft->options.election_ms;
    raft->election_due_ms = raft->now_ms + raft->election_timeout_ms;
    if (raft->options.disk_test_ms != 0) {
        raft->disk_test_due_ms = raft->now_ms + raft->options.disk_test_ms;
    }
}

uint32_t raft_lease_guard_ms(uint32_t lease_ms)
{
    return lease_ms + lease_ms / 10 + 2;
}

/* Returns the time by which any lease that depends on this server's acknowledgements has expired.
 *
 * A lost connection does not prove that the leader is dead. It may still be serving reads under its
 * lease. A voter that loses the connection therefore waits until lease_guard_ms after its last
 * contact before it grants a vote or pre-vote. This is safe for the following reasons:
 *
 * 1. A valid lease requires a majority of servers that have each acknowledged a round started less
 *    than lease_ms ago on the leader's clock (raft_read.c).
 * 2. A server that acknowledges a round has received a request of that round, so its contact_ms is
 *    no earlier than the start of the round. A response that was delayed for the disk never carries
 *    a round newer than the newest one received.
 * 3. A new leader also needs a majority, so at least one server is in both majorities. That server
 *    voted after contact_ms + lease_guard_ms on its own clock, which is more than lease_guard_ms
 *    after the start of the last round that it acknowledged. After voting in a later term, it
 *    acknowledges no further rounds of the old leader. Its lease_guard_ms exceeds the old leader's
 *    lease_ms by the possible clock drift, so by (1) the lease had expired when the server voted.
 *
 * If the connection is not lost, the same argument applies with election_ms in place of
 * lease_guard_ms. A lost connection cannot depose a leader that a majority still hears: those
 * servers refuse pre-votes for election_ms, and no server raises its term without a majority of
 * pre-votes.
 *
 * A restarted server does not know what it acknowledged, but that was before its start. The
 * argument therefore holds with started_ms in place of contact_ms, whatever guard the server had
 * before. */
static uint64_t raft_lease_guarded_until_ms(const struct raft *raft)
{
    assert(raft->contact_ms != RAFT_NEVER_MS);

    return raft->contact_ms + raft->options.lease_guard_ms;
}

/* Returns true if this server must refuse votes because it leads or recently heard from a leader.
 * The leader's lease depends on this rule (4.2.3). */
static bool raft_refuses_elections(const struct raft *raft)
{
    uint64_t until_ms = raft->refuse_until_ms;

    if (raft->leader_lost && raft_lease_guarded_until_ms(raft) < until_ms) {
        until_ms = raft_lease_guarded_until_ms(raft);
    }
    return raft->role == RAFT_LEADER || raft->now_ms < until_ms;
}

/* Starts an election soon after `guarded_until_ms`, instead of after a full timeout. */
static void raft_hurry(struct raft *raft, uint64_t guarded_until_ms)
{
    uint64_t due_ms = guarded_until_ms < raft->now_ms ? raft->now_ms : guarded_until_ms;

    raft->hurry_until_ms = raft->now_ms + raft->options.election_ms;
    due_ms += raft_random(raft) % raft->options.lost_spread_ms;
    if (due_ms < raft->election_due_ms) {
        raft->election_due_ms = due_ms;
    }
}

void raft_leader_absent(struct raft *raft)
{
    const uint64_t guarded_until_ms = raft->started_ms + raft->options.lease_guard_ms;

    /* Only the refusal that began with the start may be shortened, and only once. */
    if (raft->contact_ms != RAFT_NEVER_MS || raft->now_ms >= raft->refuse_until_ms ||
        guarded_until_ms >= raft->refuse_until_ms) {
        return;
    }
    raft->refuse_until_ms = guarded_until_ms;
    raft_hurry(raft, guarded_until_ms);
}

void raft_leader_lost(struct raft *raft, raft_id peer)
{
    if (raft->role != RAFT_FOLLOWER || raft->leader == 0 || raft->leader != peer ||
        raft->leader_lost) {
        return;
    }
    raft->leader_lost = true;
    if (raft->disk_test_due_ms != RAFT_NEVER_MS) {
        raft_disk_test_start(raft);
    }
    raft_hurry(raft, raft_lease_guarded_until_ms(raft));
}

/* Returns true if the candidate's log is at least as up to date as this server's log (the election
 * restriction, 3.6.1), and as those that a listening server knows of. */
static bool raft_up_to_date(const struct raft *raft, const struct raft_message *message)
{
    const raft_term last_term = raft_log_last_term(&raft->log);

    if (!raft_supports(raft, message->last_index, message->last_term)) {
        return false;
    }
    if (message->last_term != last_term) {
        return message->last_term > last_term;
    }
    return message->last_index >= raft->log.last_index;
}

void raft_pre_vote_request(struct raft *raft, const struct raft_message *message)
{
    /* A leader that asks for a pre-vote has stepped down. After an outage, its last heartbeats
     * arrive just before that request, and would otherwise block elections for election_ms. */
    if (message->term > raft->term) {
        raft_leader_lost(raft, message->from);
    }
    /* A pre-vote never changes the voter's term or vote (9.6). */
    const bool supports = message->term > raft->term && !raft_refuses_elections(raft) &&
                          raft_up_to_date(raft, message);
    const bool granted = supports && !raft_awaits_disk(raft);
    struct raft_message *response = raft_message_add(raft, RAFT_PRE_VOTE_RESPONSE, message->from);

    response->granted = granted;
    if (granted) {
        response->term_skip = raft_term_share(raft);
        raft->pre_voted_for = message->from;
    } else if (supports && message->from == raft->term_leader) {
        response->round = raft->leader_round;
    }
    /* A rejection carries this server's term, so that a candidate with a lower term catches up
     * instead of requesting the same term forever. */
    response->term = granted ? message->term : raft->term;
    if (!granted && raft->vote_requests_due) {
        /* This candidate has not announced its term yet. A sender that learned it now would start
         * the next term before this election has begun, and on slow disks that never ends. */
        response->term = raft->term - 1;
    }
    if (granted && raft->role == RAFT_FOLLOWER && raft_in_hurry(raft)) {
        /* The leader was just lost, and the sender has started an election before us. Postpone our
         * own election, so that the two do not split the vote. */
        const uint64_t due_ms = raft->now_ms + 2 * (uint64_t)raft->options.lost_spread_ms;
        if (raft->election_due_ms < due_ms) {
            raft->election_due_ms = due_ms;
        }
    }
}

void raft_pre_vote_response(struct raft *raft, const struct raft_message *message)
{
    if (!message->granted && message->term > raft->term) {
        raft_become_follower(raft, message->term, 0);
        return;
    }
    if (raft->role != RAFT_PRE_CANDIDATE) {
        return;
    }
    if (raft->may_resume && message->term == raft->term && message->round != 0) {
        raft->supporter_awaits_disk = true;
    } else if (!message->granted || message->term != raft->term + 1) {
        return;
    }
    raft_vote_count(raft, raft->pre_votes, message->from);
    raft->pre_vote_skip += message->term_skip;
    if (raft_votes_won(raft, raft->pre_votes)) {
        raft_pre_votes_won(raft);
    }
}

static void raft_vote_refuse(struct raft *raft, raft_id candidate)
{
    raft_message_add(raft, RAFT_VOTE_RESPONSE, candidate)->granted = false;
}

/* Shortens the timeout of a candidate that has met a rival in its term. The vote may be split, as
 * it often is when a network recovers and delivers all pre-votes at once. Slow disks or links could
 * make every early retry interrupt the previous election. The retry therefore happens only once,
 * and only if this election has been quick so far. */
static void raft_retry_split_vote(struct raft *raft)
{
    const uint64_t spread_ms = raft->options.lost_spread_ms;

    if (raft->split_retried || raft->now_ms - raft->campaigned_ms > raft->options.election_ms / 4) {
        return;
    }
    const uint64_t due_ms = raft->now_ms + 2 * spread_ms + raft_random(raft) % (4 * spread_ms);

    raft->split_retried = true;
    if (due_ms < raft->election_due_ms) {
        raft->election_due_ms = due_ms;
    }
}

/* Returns true if this server has helped to choose the term of a vote request. A transfer skips no
 * terms, so it only continues an earlier choice. */
static bool raft_has_chosen(const struct raft *raft, const struct raft_message *message)
{
    if (message->transfer) {
        return raft->term_chosen && message->term == raft->term + 1;
    }
    return raft->pre_voted_for == message->from;
}

void raft_vote_request(struct raft *raft, const struct raft_message *message)
{
    if (message->term < raft->term) {
        raft_vote_refuse(raft, message->from);
        return;
    }
    if (message->term > raft->term) {
        if (raft_refuses_elections(raft) && !message->transfer) {
            /* We still hear from a leader, so refuse the vote. Do not adopt the candidate's higher
             * term either, because our next response would carry that term to the leader and depose
             * it. */
            raft_vote_refuse(raft, message->from);
            return;
        }
        const bool chosen = raft_has_chosen(raft, message);

        raft_become_follower(raft, message->term, 0);
        raft->term_chosen = chosen;
    }
    if (raft->role == RAFT_CANDIDATE) {
        raft_retry_split_vote(raft);
    }
    const bool free = raft->vote == 0 || raft->vote == message->from;
    if (!free || raft->leader != 0 || !raft_up_to_date(raft, message)) {
        raft_vote_refuse(raft, message->from);
        return;
    }
    if (raft->vote == 0) {
        /* A server that has not voted in this term cannot be a candidate or the leader. */
        assert(raft->role == RAFT_FOLLOWER || raft->role == RAFT_PRE_CANDIDATE);
        raft_become_follower(raft, raft->term, 0);
        raft_term_set(raft, raft->term, message->from);
        raft->voted_ms = raft->now_ms;
        raft->election_due_ms = raft->now_ms + raft->election_timeout_ms;
    }
    raft->vote_response_to = message->from;
}

void raft_vote_response(struct raft *raft, const struct raft_message *message)
{
    if (message->term > raft->term) {
        raft_become_follower(raft, message->term, 0);
        return;
    }
    if (!raft->votes_requested || message->term < raft->term || !message->granted) {
        return;
    }
    raft_vote_count(raft, raft->votes, message->from);
    if (raft_votes_won(raft, raft->votes)) {
        raft_become_leader(raft);
    }
}

void raft_timeout_now(struct raft *raft, const struct raft_message *message)
{
    /* Accept TIMEOUT_NOW only from the current leader, and only if no newer message has arrived
     * from it. The request may have been delayed, and the transfer already abandoned. Accepting a
     * stale request would cause a needless election. It would still be safe, because a leader gives
     * up its lease when it sends TIMEOUT_NOW. */
    if (message->term != raft->term || raft->role != RAFT_FOLLOWER ||
        raft->leader != message->from || message->round < raft->leader_round ||
        !raft_may_campaign(raft)) {
        return;
    }
    /* Become a candidate directly. A pre-vote would fail, because the voters still hear from the
     * leader that is handing over. */
    const bool chosen = raft->term_chosen;

    raft->transfer_vote = true;
    raft_become_candidate(raft, raft->term + 1);
    raft->term_chosen = chosen;
}

/* Postpones the next election if the vote that has just become durable took long to store. The
 * other disks are probably as slow, so their votes need as much time. The random part grows too,
 * because servers that start within one sync of each other split the vote. */
static void raft_election_back_off(struct raft *raft)
{
    const uint64_t took_ms = raft->now_ms - raft->voted_ms;
    const uint64_t most_ms = (uint64_t)RAFT_BACK_OFF_ELECTIONS_MAX * raft->options.election_ms;
    const uint64_t sync_ms = took_ms < most_ms ? took_ms : most_ms;

    raft->voted_ms = RAFT_NEVER_MS;
    if (took_ms >= raft->options.election_ms && raft->leader == 0) {
        raft->election_due_ms =
            raft->now_ms + raft->options.election_ms + sync_ms + raft_random(raft) % sync_ms;
    }
}

void raft_election_flush(struct raft *raft)
{
    if (!raft_hard_state_durable(raft)) {
        return;
    }
    raft->testing_disk = false;
    if (raft_storing_vote(raft) && raft->voted_ms <= raft->now_ms) {
        raft_election_back_off(raft);
    }
    if (raft->vote_response_to != 0) {
        assert(raft->vote == raft->vote_response_to);
        raft_message_add(raft, RAFT_VOTE_RESPONSE, raft->vote_response_to)->granted = true;
        raft->vote_response_to = 0;
    }
    if (raft->vote_requests_due) {
        assert(raft->role == RAFT_CANDIDATE);
        assert(raft->vote == raft->options.id);
        raft->vote_requests_due = false;
        raft->votes_requested = true;
        raft_vote_count(raft, raft->votes, raft->options.id);
        if (raft_votes_won(raft, raft->votes)) {
            raft_become_leader(raft);
        } else {
            raft_votes_request(raft, RAFT_VOTE_REQUEST, raft->term);
        }
    }
}
