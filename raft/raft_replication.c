/* Log replication and commitment, on both the leader and the follower (dissertation 3.5, 3.6.2,
 * 10.2). */

#include "raft/raft_internal.h"

#include <assert.h>

/* --- follower --- */

/* Returns true if the log has an entry with the request's prev_index and prev_term. A compacted
 * entry always matches, because it was committed and so every leader has it. */
static bool raft_prev_matches(const struct raft *raft, const struct raft_message *message)
{
    if (message->prev_index + 1 < raft->log.first_index) {
        return true;
    }
    return message->prev_index <= raft->log.last_index &&
           raft_log_term_at(&raft->log, message->prev_index) == message->prev_term;
}

/* Returns how many entries at the start of the append request are already in this server's log.
 * Entries that were compacted away count as present without a comparison. The exception is the last
 * compacted entry, whose term is still known and is compared. Accepting a different term there
 * could make the terms in the log decrease. */
static size_t raft_entries_known(const struct raft *raft, const struct raft_event *event)
{
    size_t known = 0;

    while (known < event->entry_count) {
        const struct raft_entry *entry = &event->entries[known];
        if (entry->index > raft->log.last_index ||
            (entry->index + 1 >= raft->log.first_index &&
             raft_log_term_at(&raft->log, entry->index) != entry->term)) {
            break;
        }
        known++;
    }
    return known;
}

static int raft_entries_check(const struct raft_event *event)
{
    const struct raft_message *message = event->message;
    raft_term term = message->prev_term;
    struct raft_configuration configuration;

    if (event->entry_count != message->entry_count ||
        event->entry_count > RAFT_APPEND_ENTRIES_MAX ||
        (event->entry_count > 0 && event->entries == NULL)) {
        return RAFT_EINVAL;
    }
    for (size_t i = 0; i < event->entry_count; i++) {
        const struct raft_entry *entry = &event->entries[i];
        if (entry->index != message->prev_index + 1 + i || entry->term == 0 || entry->term < term ||
            entry->term > message->term) {
            return RAFT_EINVAL;
        }
        term = entry->term;
        if (entry->type != RAFT_ENTRY_NOOP && entry->type != RAFT_ENTRY_COMMAND &&
            entry->type != RAFT_ENTRY_CONFIGURATION) {
            return RAFT_EINVAL;
        }
        if (entry->type == RAFT_ENTRY_CONFIGURATION &&
            raft_configuration_decode(entry->data, entry->size, &configuration) != 0) {
            return RAFT_EINVAL;
        }
    }
    return RAFT_OK;
}

int raft_append_request_check(const struct raft *raft, const struct raft_event *event)
{
    const struct raft_message *message = event->message;

    if (message->term == 0 || message->prev_term > message->term ||
        (message->prev_index == 0) != (message->prev_term == 0) || raft_entries_check(event) != 0) {
        return RAFT_EINVAL;
    }
    if (message->term < raft->term) {
        return RAFT_OK; /* The request will be rejected for its stale term. */
    }
    /* A correct leader never contradicts our log up to certain_index. It has all committed entries,
     * and it never changes entries that we have already matched against its log in this term. A
     * request that contradicts those entries is invalid. */
    raft_index certain_index = raft->commit_index;
    if (message->term == raft->term && raft->verified_index > certain_index) {
        certain_index = raft->verified_index;
    }
    if (!raft_prev_matches(raft, message)) {
        return message->prev_index <= certain_index ? RAFT_EINVAL : RAFT_OK;
    }
    const size_t known = raft_entries_known(raft, event);
    if (known == event->entry_count || event->entries[known].index > raft->log.last_index) {
        return RAFT_OK;
    }
    /* The request conflicts with our log, which would be truncated from conflict_index on. That
     * must not remove an entry up to certain_index. raft_contradicts protects the second-newest
     * configuration. */
    const raft_index conflict_index = event->entries[known].index;
    if (conflict_index <= certain_index) {
        return RAFT_EINVAL;
    }
    return RAFT_OK;
}

/* Rejects a request that is from an earlier term or does not match the log. */
static void raft_append_refuse(struct raft *raft, const struct raft_message *message)
{
    struct raft_message *response = raft_message_add(raft, RAFT_APPEND_RESPONSE, message->from);

    response->granted = false;
    if (message->term < raft->term) {
        /* The request is from an earlier term, so respond with only our term and do not echo its
         * round number. By the time the response arrives, the sender may have become the leader of
         * our term. It would then mistake the old round number for an acknowledgement of its new
         * leadership. */
        return;
    }
    response->round = message->round;
    /* Give the leader a hint where to retry: our last entry whose term is at most the request's
     * prev_term. No entry between that one and prev_index can match, so the leader can skip whole
     * terms in one round trip (dissertation 3.5). */
    response->match_index = message->prev_index;
    response->hint_index = raft_log_skip_back(&raft->log, message->prev_index, message->prev_term);
    response->hint_term = raft_log_term_at(&raft->log, response->hint_index);
}

/* Returns the highest index that is durable and known to match the leader's log. */
static raft_index raft_match_index(const struct raft *raft)
{
    return raft->verified_index < raft->durable_index ? raft->verified_index : raft->durable_index;
}

bool raft_leader_follow(struct raft *raft, const struct raft_message *message)
{
    if (message->term < raft->term) {
        raft_append_refuse(raft, message);
        return false;
    }
    raft_become_follower(raft, message->term, message->from);
    raft_leader_heard(raft);
    if (message->round > raft->leader_round) {
        raft->leader_round = message->round;
    }
    return true;
}

void raft_append_request(struct raft *raft, const struct raft_event *event)
{
    const struct raft_message *message = event->message;

    if (!raft_leader_follow(raft, message)) {
        return;
    }
    if (!raft_prev_matches(raft, message)) {
        raft_append_refuse(raft, message);
        return;
    }

    /* Truncate our log only if an entry conflicts with the request. A delayed request may end
     * before our log does, and that does not make our later entries wrong. */
    const size_t known = raft_entries_known(raft, event);
    if (known < event->entry_count && event->entries[known].index <= raft->log.last_index) {
        raft_entries_truncate(raft, event->entries[known].index);
    }
    for (size_t i = known; i < event->entry_count; i++) {
        raft_entry_append(raft, &event->entries[i]);
    }

    const raft_index end_index = message->prev_index + event->entry_count;
    if (end_index > raft->verified_index) {
        raft->verified_index = end_index;
    }
    /* Adopt the leader's commit index only as far as our log is known to match the leader's
     * (verified_index). Entries beyond that may be left over from another leader. */
    const raft_index commit_index =
        message->commit_index < raft->verified_index ? message->commit_index : raft->verified_index;
    if (commit_index > raft->commit_index) {
        assert(commit_index <= raft->log.last_index);
        raft->commit_index = commit_index;
    }
    if (raft->commit_index >= message->commit_index &&
        raft_log_term_at(&raft->log, raft->commit_index) == raft->term) {
        raft->listening = false;
    }
    /* A heartbeat is acknowledged immediately, and new entries are acknowledged once they are
     * durable. A request that only announces the commit index (round 0) gets no response. */
    if (event->entry_count == 0 && message->round == 0) {
        return;
    }
    if (event->entry_count == 0 || end_index <= raft->durable_index) {
        raft->ack_due = true;
    } else if (raft_match_index(raft) > raft->acked_index) {
        /* This request's entries are not durable yet, but earlier ones are and have not been
         * acknowledged. Save a message by treating those as acknowledged. The response that is sent
         * once the new entries are durable covers them too. */
        raft->acked_index = raft_match_index(raft);
    }
}

void raft_acknowledge_flush(struct raft *raft)
{
    if (raft->role != RAFT_FOLLOWER || raft->leader == 0) {
        raft->ack_due = false;
        return;
    }
    const raft_index match_index = raft_match_index(raft);
    if (match_index <= raft->acked_index && !raft->ack_due) {
        return;
    }
    struct raft_message *response = raft_message_add(raft, RAFT_APPEND_RESPONSE, raft->leader);
    response->granted = true;
    response->round = raft->leader_round;
    response->match_index = match_index;
    raft->acked_index = match_index;
    raft->ack_due = false;
}

/* --- leader --- */

struct raft_peer *raft_peer_find(struct raft *raft, raft_id id)
{
    for (size_t i = 0; i < raft->peer_count; i++) {
        if (raft->peers[i].id == id) {
            return &raft->peers[i];
        }
    }
    return NULL;
}

static void raft_peer_add(struct raft *raft, const struct raft_server *server)
{
    assert(raft->peer_count < RAFT_SERVERS_MAX);

    struct raft_peer *peer = &raft->peers[raft->peer_count];
    raft_index *const inflight = peer->inflight;
    *peer = (struct raft_peer){
        .id = server->id,
        .voter = server->voter,
        .state = RAFT_PEER_PROBE,
        .next_index = raft->log.last_index + 1,
        .responded_ms = RAFT_NEVER_MS,
        .inflight = inflight,
    };
    raft->peer_count++;
}

static void raft_peer_remove(struct raft *raft, size_t at)
{
    assert(at < raft->peer_count);

    raft->peer_count--;
    const struct raft_peer removed = raft->peers[at];
    raft->peers[at] = raft->peers[raft->peer_count];
    raft->peers[raft->peer_count].inflight = removed.inflight;
}

void raft_peers_update(struct raft *raft)
{
    assert(raft->role == RAFT_LEADER);

    for (size_t i = raft->peer_count; i-- > 0;) {
        if (raft_configuration_find(&raft->configuration, raft->peers[i].id) == NULL) {
            raft_peer_remove(raft, i);
        }
    }
    for (size_t i = 0; i < raft->configuration.count; i++) {
        const struct raft_server *server = &raft->configuration.servers[i];
        struct raft_peer *peer = raft_peer_find(raft, server->id);
        if (peer != NULL) {
            peer->voter = server->voter;
        } else if (server->id != raft->options.id) {
            raft_peer_add(raft, server);
        }
    }
    raft->quorum_since_ms = raft->now_ms;
}

void raft_become_leader(struct raft *raft)
{
    assert(raft->votes_requested);
    assert(raft->vote == raft->options.id);
    assert(raft_hard_state_durable(raft));
    assert(raft->waiting_count == 0);

    raft->role = RAFT_LEADER;
    raft->leader = raft->options.id;
    raft->term_leader = raft->options.id;
    raft->listening = false;
    raft->peer_count = 0;
    raft_peers_update(raft);
    raft->heartbeat_round = 0;
    raft->read_round = 0;
    raft->leader_lost = false;
    raft->hurry_until_ms = 0;
    raft->split_retried = false;
    raft->votes_requested = false;
    raft->transfer_vote = false;
    raft->lease_given_up = false;
    assert(raft->transfer_to == 0);
    /* A new leader appends a no-op entry. It can commit entries of earlier terms only by committing
     * one of its own term (dissertation 3.6.2, 6.4). */
    const struct raft_entry noop = {
        .index = raft->log.last_index + 1, .term = raft->term, .type = RAFT_ENTRY_NOOP};
    raft_entry_append(raft, &noop);
    raft->own_term_index = noop.index;
}

void raft_resume_leading(struct raft *raft)
{
    assert(raft->may_resume);
    assert(raft->term_leader == raft->options.id);

    raft->role = RAFT_LEADER;
    raft->leader = raft->options.id;
    raft->may_resume = false;
    raft->broadcast_due = true;
    raft_peers_update(raft);
    /* Only a leader takes note of lost connections and of its own compactions. */
    for (size_t i = 0; i < raft->peer_count; i++) {
        raft_peer_lost(raft, raft->peers[i].id);
    }
}

static void raft_peer_inflight_free(struct raft *raft, struct raft_peer *peer)
{
    while (peer->inflight_count > 0 && peer->inflight[peer->inflight_first] <= peer->match_index) {
        peer->inflight_first = (peer->inflight_first + 1) % raft->options.inflight_max;
        peer->inflight_count--;
    }
}

static void raft_peer_inflight_add(struct raft *raft, struct raft_peer *peer, raft_index end_index)
{
    assert(peer->inflight_count < raft->options.inflight_max);

    const size_t slot = (peer->inflight_first + peer->inflight_count) % raft->options.inflight_max;
    peer->inflight[slot] = end_index;
    peer->inflight_count++;
    peer->merge_due_ms = raft->now_ms + raft->options.heartbeat_ms;
}

/* Returns true if the peer can catch up from the leader's log, because the next entry that it is
 * known to need has not been compacted away. */
static bool raft_peer_in_reach(const struct raft *raft, const struct raft_peer *peer)
{
    return peer->match_index + 1 >= raft->log.first_index;
}

static void raft_peer_probe_at(struct raft_peer *peer, raft_index next_index)
{
    peer->state = RAFT_PEER_PROBE;
    peer->next_index = next_index;
    peer->probe_sent = false;
    peer->inflight_count = 0;
}

void raft_peer_lost(struct raft *raft, raft_id id)
{
    struct raft_peer *peer = raft_peer_find(raft, id);

    if (raft->role == RAFT_LEADER && peer != NULL) {
        peer->match_index = 0;
        raft_peer_probe_at(peer, raft->log.last_index + 1);
    }
}

void raft_peers_compacted(struct raft *raft)
{
    assert(raft->role == RAFT_LEADER);

    /* If a peer's next entry was just compacted away, test whether its log matches at the new start
     * of ours. The peer may have caught up that far. If it has not, it rejects the request and then
     * gets a snapshot. */
    for (size_t i = 0; i < raft->peer_count; i++) {
        if (raft->peers[i].next_index < raft->log.first_index &&
            raft->peers[i].state != RAFT_PEER_SNAPSHOT) {
            raft_peer_probe_at(&raft->peers[i], raft->log.first_index);
        }
    }
}

static void raft_peer_granted(struct raft *raft, struct raft_peer *peer, raft_index match_index)
{
    if (match_index > peer->match_index) {
        peer->match_index = match_index;
    }
    if (match_index > peer->acked_index) {
        peer->acked_index = match_index;
    }
    if (!raft_peer_in_reach(raft, peer)) {
        /* The entries after the acknowledged index have been compacted away, so replication cannot
         * continue from there. */
        return;
    }
    if (peer->state != RAFT_PEER_REPLICATE) {
        peer->state = RAFT_PEER_REPLICATE;
        peer->next_index = peer->match_index + 1;
        peer->inflight_count = 0;
    }
    if (peer->next_index <= peer->match_index) {
        peer->next_index = peer->match_index + 1;
    }
    raft_peer_inflight_free(raft, peer);
    assert(peer->next_index <= raft->log.last_index + 1);
}

static void raft_peer_refused(struct raft *raft, struct raft_peer *peer,
                              const struct raft_message *message)
{
    const raft_index refused_index = message->match_index;

    if (peer->state == RAFT_PEER_SNAPSHOT) {
        /* The peer is known to need a snapshot, and rejects every heartbeat until it has installed
         * one. */
        return;
    }
    /* Ignore a rejection that is out of date: the peer has since acknowledged the rejected index,
     * or the rejection belongs to an earlier attempt to find where the logs match. */
    if (refused_index <= peer->match_index || refused_index >= peer->next_index ||
        (peer->state == RAFT_PEER_PROBE && refused_index + 1 != peer->next_index)) {
        return;
    }
    /* The follower's hint names its last entry that could match. Go back further to our last entry
     * whose term is at most the hinted term, because no later one can match either. The follower
     * computes its hint in the same way (raft_append_refuse). */
    raft_index try_index = raft_log_skip_back(&raft->log, message->hint_index, message->hint_term);
    if (try_index >= refused_index) {
        try_index = refused_index - 1;
    }
    if (try_index < peer->match_index) {
        try_index = peer->match_index;
    }
    if (refused_index < raft->log.first_index) {
        /* The peer lacks the entry just before the leader's log, so it needs a snapshot. */
        peer->state = RAFT_PEER_SNAPSHOT;
        peer->inflight_count = 0;
        peer->snapshot_due_ms = raft->now_ms;
        return;
    }
    if (try_index + 1 < raft->log.first_index) {
        try_index = raft->log.first_index - 1;
    }
    raft_peer_probe_at(peer, try_index + 1);
}

int raft_append_response_check(const struct raft *raft, const struct raft_message *message)
{
    if (raft->role != RAFT_LEADER || message->term != raft->term) {
        /* The response is for another term or this server is not the leader. raft_append_response
         * then looks only at the term, so there is nothing to validate. */
        return RAFT_OK;
    }
    if (message->round > raft->round || message->match_index > raft->log.last_index) {
        /* The response refers to a round or an entry that this leader has never sent. */
        return RAFT_EINVAL;
    }
    return RAFT_OK;
}

void raft_append_response(struct raft *raft, const struct raft_message *message)
{
    if (message->term > raft->term) {
        raft_become_follower(raft, message->term, 0);
        return;
    }
    if (raft->role != RAFT_LEADER || message->term < raft->term) {
        return;
    }
    struct raft_peer *peer = raft_peer_find(raft, message->from);
    if (peer == NULL) {
        return;
    }
    peer->responded_ms = raft->now_ms;
    raft_round_acknowledged(raft, peer, message->round);
    if (message->granted) {
        raft_peer_granted(raft, peer, message->match_index);
    } else {
        raft_peer_refused(raft, peer, message);
    }
}

void raft_commit_advance(struct raft *raft)
{
    assert(raft->role == RAFT_LEADER);

    raft_index matches[RAFT_SERVERS_MAX];
    size_t count = 0;
    if (raft_configuration_is_voter(&raft->configuration, raft->options.id)) {
        /* Like a follower, the leader counts only the entries that are durable on its own disk
         * (10.2). */
        matches[count++] = raft->durable_index;
    }
    for (size_t i = 0; i < raft->peer_count; i++) {
        if (raft->peers[i].voter) {
            matches[count++] = raft->peers[i].match_index;
        }
    }
    const raft_index index = raft_quorum_value(matches, count);
    /* Commit only if the entry that a quorum has is from the current term. An entry of an earlier
     * term can still be overwritten even if a quorum has it (dissertation 3.6.2). */
    if (index > raft->commit_index && raft_log_term_at(&raft->log, index) == raft->term) {
        assert(index <= raft->log.last_index);
        raft->commit_index = index;
    }
}

/* Sends entries next_index..end_index, or a heartbeat if end_index is next_index - 1. */
static void raft_peer_send(struct raft *raft, struct raft_peer *peer, raft_index end_index)
{
    assert(peer->next_index >= raft->log.first_index);
    assert(end_index + 1 >= peer->next_index);
    assert(end_index <= raft->log.last_index);

    struct raft_message *message = raft_message_add(raft, RAFT_APPEND_REQUEST, peer->id);
    message->prev_index = peer->next_index - 1;
    message->prev_term = raft_log_term_at(&raft->log, message->prev_index);
    message->commit_index = raft->commit_index;
    message->match_index = peer->acked_index;
    message->entry_count = (size_t)(end_index + 1 - peer->next_index);
    message->round = raft_round_now(raft);
    peer->sent_commit_index = raft->commit_index;
    peer->sent = true;
}

/* Returns the last index of the next batch for the peer. */
static raft_index raft_peer_batch_end(const struct raft *raft, const struct raft_peer *peer)
{
    const raft_index first = peer->next_index;
    raft_index last = raft->log.last_index;

    assert(first <= last);
    if (last - first >= RAFT_APPEND_ENTRIES_MAX) {
        last = first + RAFT_APPEND_ENTRIES_MAX - 1;
    }
    /* Limit the request to append_bytes_max. The batch_end callback knows the sizes of the entries
     * in the caller's log. Entries from index `fresh` on were appended in this step and are not in
     * that log yet, so their sizes are added up here. */
    const raft_index fresh = raft->log.last_index + 1 - raft->entry_count;
    const size_t bytes_max = raft->options.append_bytes_max;
    raft_index end = first;

    if (first < fresh) {
        end = raft->options.batch_end(raft->options.context, first, last < fresh ? last : fresh - 1,
                                      bytes_max);
    } else {
        for (size_t bytes = raft->entries[first - fresh].size; end < last; end++) {
            bytes += raft->entries[end + 1 - fresh].size;
            if (bytes > bytes_max) {
                break;
            }
        }
    }
    assert(end >= first);
    assert(end <= last);
    return end;
}

/* Counts neighboring unacknowledged requests as one if their entries would fit in one request. A
 * follower whose disk has stalled then keeps receiving small writes, and can apply them. The amount
 * of data that may wait in its memory does not change. */
static void raft_peer_inflight_merge(const struct raft *raft, struct raft_peer *peer)
{
    const struct raft_options *options = &raft->options;
    raft_index start = peer->match_index; /* the entry before the last request that is kept */
    raft_index limit = 0;                 /* the last entry that fits in that request */
    raft_index end = start;
    size_t kept = 0;

    assert(raft_peer_in_reach(raft, peer));
    for (size_t i = 0; i < peer->inflight_count; i++) {
        const raft_index next_end =
            peer->inflight[(peer->inflight_first + i) % options->inflight_max];

        assert(next_end > end);
        if (next_end > limit || next_end - start > RAFT_APPEND_ENTRIES_MAX) {
            start = end;
            limit = options->batch_end(options->context, start + 1, peer->next_index - 1,
                                       options->append_bytes_max);
            kept++;
        }
        end = next_end;
        peer->inflight[(peer->inflight_first + kept - 1) % options->inflight_max] = end;
    }
    peer->inflight_count = kept;
}

static void raft_peer_replicate(struct raft *raft, struct raft_peer *peer)
{
    /* Merging reads the sizes of all entries in flight, so do it at most once per heartbeat_ms, and
     * only for a follower that still responds. */
    if (peer->inflight_count == raft->options.inflight_max && raft->now_ms >= peer->merge_due_ms &&
        raft->now_ms < peer->responded_ms + raft->options.election_ms &&
        raft_peer_in_reach(raft, peer)) {
        raft_peer_inflight_merge(raft, peer);
        peer->merge_due_ms = raft->now_ms + raft->options.heartbeat_ms;
    }
    while (peer->next_index <= raft->log.last_index &&
           peer->inflight_count < raft->options.inflight_max) {
        const raft_index end_index = raft_peer_batch_end(raft, peer);
        raft_peer_send(raft, peer, end_index);
        raft_peer_inflight_add(raft, peer, end_index);
        peer->next_index = end_index + 1;
    }
}

static void raft_peer_probe(struct raft *raft, struct raft_peer *peer)
{
    if (peer->probe_sent) {
        return;
    }
    /* Send one append request to test whether the peer's log matches at next_index. It carries
     * entries, because the logs usually do match. Until the peer responds, heartbeats repeat the
     * test without entries, because the peer may be down. */
    const raft_index end_index = peer->next_index <= raft->log.last_index
                                     ? raft_peer_batch_end(raft, peer)
                                     : raft->log.last_index;
    raft_peer_send(raft, peer, end_index);
    peer->probe_sent = true;
}

/* Asks the peer to fetch the leader's snapshot. Repeats the request every election_ms, because the
 * request may be lost or the fetch may fail. */
static void raft_peer_snapshot(struct raft *raft, struct raft_peer *peer)
{
    /* Make heartbeats refer to the last compacted entry. The peer accepts one as soon as it has
     * installed the snapshot, and normal replication then resumes. */
    peer->next_index = raft->log.first_index;
    if (raft->now_ms < peer->snapshot_due_ms) {
        return;
    }
    struct raft_message *message = raft_message_add(raft, RAFT_SNAPSHOT_REQUEST, peer->id);
    message->prev_index = raft->log.first_index - 1;
    message->prev_term = raft->log.prev_term;
    message->round = raft_round_now(raft);
    peer->snapshot_due_ms = raft->now_ms + raft->options.election_ms;
}

/* --- heartbeats --- */

/* After a follower has been late, its heartbeats keep their short interval for this many election
 * timeouts. A lossy link therefore gets as many chances as ever. */
enum { RAFT_UNSTEADY_ELECTIONS = 10 };

/* Returns true if the peer has responded to its last heartbeat and its log matches. */
static bool raft_peer_caught_up(const struct raft_peer *peer)
{
    return peer->acked_round >= peer->heartbeat_round && peer->state == RAFT_PEER_REPLICATE;
}

/* Returns when the peer needs a heartbeat of its own, or RAFT_NEVER_MS if those to all suffice. */
static uint64_t raft_peer_heartbeat_due_ms(const struct raft *raft, const struct raft_peer *peer)
{
    if (raft_peer_caught_up(peer) && peer->heartbeat_sent_ms >= peer->unsteady_until_ms) {
        return RAFT_NEVER_MS;
    }
    return peer->heartbeat_sent_ms + raft->options.heartbeat_ms;
}

/* Returns when all peers need a heartbeat. */
static uint64_t raft_broadcast_due_ms(const struct raft *raft)
{
    if (raft->heartbeat_round == 0) {
        return raft->now_ms;
    }
    return raft->heartbeat_sent_ms + raft->options.idle_heartbeat_ms;
}

uint64_t raft_heartbeat_due_ms(const struct raft *raft)
{
    uint64_t due_ms = raft_broadcast_due_ms(raft);

    for (size_t i = 0; i < raft->peer_count; i++) {
        const uint64_t peer_ms = raft_peer_heartbeat_due_ms(raft, &raft->peers[i]);

        if (peer_ms < due_ms) {
            due_ms = peer_ms;
        }
    }
    return due_ms;
}

uint64_t raft_peer_silent_ms(const struct raft *raft, const struct raft_peer *peer, uint64_t now_ms)
{
    const uint64_t silent_ms = now_ms - peer->responded_ms;
    const uint64_t usual_ms = raft->options.heartbeat_ms;
    const uint64_t idle_ms = raft->options.idle_heartbeat_ms;

    if (peer->acked_round < peer->heartbeat_round || silent_ms <= usual_ms) {
        return silent_ms;
    }
    return silent_ms > idle_ms ? silent_ms - idle_ms + usual_ms : usual_ms;
}

static void raft_peer_heartbeat_sent(struct raft *raft, struct raft_peer *peer)
{
    if (peer->responded_ms != RAFT_NEVER_MS) {
        peer->responded_ms = raft->now_ms - raft_peer_silent_ms(raft, peer, raft->now_ms);
    }
    peer->heartbeat_sent_ms = raft->now_ms;
    peer->heartbeat_round = raft_round_now(raft);
}

/* Sends the peer what it needs in this step. Returns true if entries have made its next heartbeat
 * unnecessary. */
static bool raft_peer_flush(struct raft *raft, struct raft_peer *peer)
{
    const bool caught_up = raft_peer_caught_up(peer);
    const bool peer_due = raft->now_ms >= raft_peer_heartbeat_due_ms(raft, peer);
    const bool heartbeat = peer_due || raft->broadcast_due;
    bool send_commit = false;

    if (peer_due && !caught_up && peer->heartbeat_round != 0) {
        peer->unsteady_until_ms =
            raft->now_ms + RAFT_UNSTEADY_ELECTIONS * (uint64_t)raft->options.election_ms;
    }
    switch (peer->state) {
    case RAFT_PEER_PROBE:
        raft_peer_probe(raft, peer);
        break;
    case RAFT_PEER_REPLICATE:
        raft_peer_replicate(raft, peer);
        /* Announce a new commit index without waiting for the next heartbeat, because the
         * follower's clients are waiting for it. */
        send_commit = peer->sent_commit_index < raft->commit_index;
        break;
    case RAFT_PEER_SNAPSHOT:
        raft_peer_snapshot(raft, peer);
        break;
    }
    /* Entries replace a heartbeat, but not twice without a response. A follower responds to entries
     * only once they are durable, and its disk may be slow. */
    const bool replaced = caught_up && peer->sent;
    /* A follower that owes a response gets a heartbeat even if it has just been sent entries. */
    const bool owes = heartbeat && peer->acked_round < peer->heartbeat_round;

    if (owes || (!peer->sent && (heartbeat || send_commit))) {
        raft_peer_send(raft, peer, peer->next_index - 1);
        if (!heartbeat) {
            /* Round 0 marks a request that only announces the commit index and needs no
             * response. */
            raft->messages[raft->message_count - 1].round = 0;
        }
    }
    if (heartbeat || replaced) {
        raft_peer_heartbeat_sent(raft, peer);
    }
    peer->sent = false;
    return replaced;
}

void raft_replication_flush(struct raft *raft)
{
    bool replaced = raft->peer_count > 0;

    assert(raft->role == RAFT_LEADER);
    if (raft->now_ms >= raft_broadcast_due_ms(raft)) {
        raft->broadcast_due = true;
    }
    for (size_t i = 0; i < raft->peer_count; i++) {
        if (!raft_peer_flush(raft, &raft->peers[i])) {
            replaced = false;
        }
    }
    if (raft->broadcast_due || replaced) {
        raft->heartbeat_sent_ms = raft->now_ms;
        raft->heartbeat_round = raft_round_now(raft);
        raft->heartbeat_reads = 0;
    }
    raft->broadcast_due = false;
}
