/* Limits the damage from a server whose disk was reverted to a snapshot. Raft assumes that a disk
 * never forgets, and a server cannot tell a revert from a restart. The rules here therefore apply
 * after every start:
 *
 * 1. The server "listens" until it has caught up with a leader. It first waits for the positions of
 *    the other servers, and then supports no candidate that is behind one which can campaign. Both
 *    steps expire, because a server may be down, and the best log may be unable to win. Requiring
 *    one more vote instead would be sound, but two of three servers could then elect no leader
 *    after a restart.
 * 2. An election skips a random number of terms, unless the server has helped to choose the current
 *    term since its start. The server may have voted in the terms after one that it has loaded or
 *    learned from others, and the entries of two leaders of one term would match although they
 *    differ.
 * 3. Two histories can still arise. The server rejects a leader of the other history, withholds its
 *    pre-vote from that leader's log, and tells the caller whether a majority follows the leader.
 *    Raft needs no persistent commit index (dissertation 3.8), but this rule does. After a restart,
 *    such a leader could otherwise overwrite committed entries without anybody noticing.
 *
 * With one history, the rules only withhold votes and raise terms, so Raft's safety does not depend
 * on them. */

#include "raft/raft_internal.h"

#include <assert.h>

enum {
    /* The limits of listening, in multiples of election_ms since the start. */
    RAFT_WAIT_ELECTIONS = 2,
    RAFT_PREFER_ELECTIONS = 3,
    /* With long election timeouts, the wait for a dead server would outlast Patroni's default
     * retry_timeout of 10 s, and every primary would be demoted. */
    RAFT_WAIT_MS_MAX = 6000,
    /* An election that listening delays is retried after this fraction of election_ms, or up to
     * twice as long. */
    RAFT_RETRY_FRACTION = 8,
};

void raft_revert_init(struct raft *raft, const struct raft_state *state)
{
    raft->started_ms = raft->now_ms;
    if (state->saved_commit_term != 0 &&
        raft_log_term_at(&raft->log, state->saved_commit_index) == state->saved_commit_term) {
        raft->saved_commit_index = state->saved_commit_index;
        raft->saved_commit_term = state->saved_commit_term;
    }
    if (raft->term == 0) {
        return; /* The caller keeps a server without any state from voting. */
    }
    raft->listening = raft->options.listens;
    if (raft->options.term_skip_max != 0) {
        raft->term_skip = 1 + raft_random(raft) % raft->options.term_skip_max;
    }
}

/* --- positions --- */

static bool raft_started_within(const struct raft *raft, uint64_t elections)
{
    return raft->now_ms < raft->started_ms + elections * raft->options.election_ms;
}

struct raft_position raft_position(const struct raft *raft)
{
    struct raft_position position = {
        .last_index = raft->log.last_index,
        .last_term = raft_log_last_term(&raft->log),
        .may_campaign = raft_may_campaign(raft),
        .listening = raft->listening && raft_started_within(raft, RAFT_PREFER_ELECTIONS),
    };

    /* A heartbeat alone does not show that this server accepts the leader's entries. */
    if (raft->leader == 0 || raft_log_term_at(&raft->log, raft->commit_index) != raft->term) {
        return position;
    }
    position.leader = raft->leader;
    position.leader_term = raft->term;
    position.configuration_index = raft->configuration.index;
    if (raft->configuration.index > raft->commit_index) {
        position.configuration_index = raft->configuration_before.index;
    }
    return position;
}

/* Returns the position in raft->reports of server `id`, or raft->report_count if it has none. */
static size_t raft_report_find(const struct raft *raft, raft_id id)
{
    size_t at = 0;

    while (at < raft->report_count && raft->reports[at].id != id) {
        at++;
    }
    return at;
}

static void raft_report_store(struct raft *raft, raft_id id, const struct raft_position *position)
{
    size_t at = raft_report_find(raft, id);

    if (at == RAFT_REPORTS_MAX) {
        /* Reuse the slot of a server outside the configuration. At least half of them are. */
        at = 0;
        while (raft_configuration_find(&raft->configuration, raft->reports[at].id) != NULL) {
            at++;
        }
    } else if (at == raft->report_count) {
        raft->report_count++;
    }
    assert(at < raft->report_count);
    raft->reports[at] = (struct raft_report){.id = id, .position = *position};
}

void raft_report_lost(struct raft *raft, raft_id id)
{
    const size_t at = raft_report_find(raft, id);

    if (at < raft->report_count) {
        raft->reports[at].position.may_campaign = false;
    }
}

/* Returns true if the log that ends at `index` and `term` is more up to date than the other. */
static bool raft_is_ahead(raft_index index, raft_term term, raft_index other_index,
                          raft_term other_term)
{
    if (term != other_term) {
        return term > other_term;
    }
    return index > other_index;
}

/* --- an only voter --- */

bool raft_is_outdated(const struct raft *raft)
{
    return raft->configuration.index < raft->later_configuration_index &&
           raft_is_only_voter(raft, &raft->configuration);
}

/* No configuration can follow that of an only voter without that voter's knowledge. If another
 * leader has committed one, this server's disk has gone back in time. The exception is a server
 * that an operator has made the only voter, which must prevail over the servers that were lost. */
static void raft_check_outdated(struct raft *raft, const struct raft_position *position)
{
    if (!raft_is_only_voter(raft, &raft->configuration) || position->leader == 0 ||
        position->leader == raft->options.id ||
        position->configuration_index <= raft->configuration.index ||
        raft_log_last_term(&raft->log) >= position->leader_term + RAFT_RECOVERY_TERMS / 2) {
        return;
    }
    raft->later_configuration_index = position->configuration_index;
    if (raft->role != RAFT_FOLLOWER) {
        raft_become_follower(raft, raft->term, 0);
    }
}

/* --- listening --- */

uint64_t raft_retry_due_ms(struct raft *raft)
{
    const uint64_t shortest_ms = raft->options.election_ms / RAFT_RETRY_FRACTION + 1;

    return raft->now_ms + shortest_ms + raft_random(raft) % shortest_ms;
}

/* Makes this server campaign often while another one prefers it. With normal timeouts, its next
 * attempt could come after the preference has ended. */
static void raft_become_preferred(struct raft *raft)
{
    const bool was_preferred = raft->now_ms < raft->preferred_until_ms;

    raft->preferred_until_ms =
        raft->now_ms + RAFT_PREFER_ELECTIONS * (uint64_t)raft->options.election_ms;
    if (was_preferred || raft->leader != 0 || !raft_may_campaign(raft)) {
        return;
    }
    uint64_t due_ms = raft_retry_due_ms(raft);

    /* A candidate votes for itself, so it must respect the former leader's lease too. */
    if (due_ms < raft->refuse_until_ms) {
        due_ms += raft->refuse_until_ms - raft->now_ms;
    }
    if (due_ms < raft->election_due_ms) {
        raft->election_due_ms = due_ms;
    }
}

int raft_position_check(const struct raft *raft, const struct raft_event *event)
{
    if (event->peer == 0 || event->peer == raft->options.id || event->position == NULL ||
        event->position->leader_term > RAFT_TERM_MAX) {
        return RAFT_EINVAL;
    }
    return RAFT_OK;
}

/* Returns true if a server that this one waits for has not reported its position. Non-voters count,
 * because they may have been promoted in the entries that this server has lost. */
static bool raft_misses_position(const struct raft *raft)
{
    if (raft->configuration.count == 1) {
        return raft->knows_others; /* It cannot know how many servers have been added. */
    }
    for (size_t i = 0; i < raft->configuration.count; i++) {
        const raft_id id = raft->configuration.servers[i].id;

        if (id != raft->options.id && raft_report_find(raft, id) == raft->report_count) {
            return true;
        }
    }
    return false;
}

/* A server that has not reported may be a healthy leader that has yet to reconnect. */
static bool raft_nobody_has_leader(const struct raft *raft)
{
    for (size_t i = 0; i < raft->report_count; i++) {
        if (raft->reports[i].position.leader != 0) {
            return false;
        }
    }
    return !raft_misses_position(raft);
}

void raft_position_heard(struct raft *raft, raft_id id, const struct raft_position *position)
{
    raft_report_store(raft, id, position);
    raft_check_outdated(raft, position);
    if (position->listening && raft_is_ahead(raft->log.last_index, raft_log_last_term(&raft->log),
                                             position->last_index, position->last_term)) {
        raft_become_preferred(raft);
    }
    if (raft->listening && raft_nobody_has_leader(raft)) {
        raft_leader_absent(raft);
    }
}

bool raft_supports(const struct raft *raft, raft_index last_index, raft_term last_term)
{
    if (!raft->listening || !raft_started_within(raft, RAFT_PREFER_ELECTIONS)) {
        return true;
    }
    const bool may_wait = raft_started_within(raft, RAFT_WAIT_ELECTIONS) &&
                          raft->now_ms < raft->started_ms + RAFT_WAIT_MS_MAX;

    if (may_wait && raft_misses_position(raft)) {
        return false;
    }
    for (size_t i = 0; i < raft->report_count; i++) {
        const struct raft_position *other = &raft->reports[i].position;

        if (other->may_campaign &&
            raft_is_ahead(other->last_index, other->last_term, last_index, last_term)) {
            return false;
        }
    }
    return true;
}

/* --- a second history --- */

raft_index raft_known_commit(const struct raft *raft)
{
    raft_index index = raft->commit_index;

    if (raft->saved_commit_index > index) {
        index = raft->saved_commit_index;
    }
    /* Only one change of the configuration can be uncommitted (dissertation 4.1). */
    if (raft->configuration_before.index > index) {
        index = raft->configuration_before.index;
    }
    return index;
}

static bool raft_rejected_recently(const struct raft *raft)
{
    return raft->rival.leader != 0 &&
           raft->now_ms < raft->rival.rejected_ms + raft->options.withhold_ms;
}

raft_index raft_commit_to_save(struct raft *raft, bool due)
{
    const raft_index index = raft_apply_index(raft);

    /* Only leaders of this term and later ones are certain to have the entry (dissertation 3.6.2),
     * so a restart must not return to an earlier term. */
    if (index <= raft->saved_commit_index || !raft_hard_state_durable(raft)) {
        return 0;
    }
    const raft_term term = raft_log_term_at(&raft->log, index);
    /* Another history begins with a new term, so one entry of each term is enough to defend it. */
    const bool new_term = term != raft->saved_commit_term;

    if (!due && !new_term && !raft_rejected_recently(raft)) {
        return 0;
    }
    raft->saved_commit_index = index;
    raft->saved_commit_term = term;
    return index;
}

/* Terms never decrease within a log, so the result can be true even for a compacted entry. */
bool raft_entry_contradicts(const struct raft *raft, raft_index index, raft_term term)
{
    const raft_index commit_index = raft_known_commit(raft);
    const raft_term commit_term = raft_log_term_at(&raft->log, commit_index);

    if (index > commit_index) {
        return term < commit_term;
    }
    if (index + 1 < raft->log.first_index) {
        return term > raft->log.prev_term;
    }
    return term != raft_log_term_at(&raft->log, index);
}

bool raft_contradicts(const struct raft *raft, const struct raft_event *event)
{
    const struct raft_message *message = event->message;

    if ((message->type != RAFT_APPEND_REQUEST && message->type != RAFT_SNAPSHOT_REQUEST) ||
        message->term < raft->term) {
        return false;
    }
    if (message->term == raft->term && raft->term_leader != 0 &&
        raft->term_leader != message->from) {
        return true;
    }
    /* Some heartbeats show no contradiction, and would keep a leader in office that can commit
     * nothing. */
    if (message->from == raft->rival.leader && message->term == raft->rival.term) {
        return true;
    }
    for (size_t i = 0; i < event->entry_count && event->entries != NULL; i++) {
        if (raft_entry_contradicts(raft, event->entries[i].index, event->entries[i].term)) {
            return true;
        }
    }
    return raft_entry_contradicts(raft, message->prev_index, message->prev_term);
}

void raft_rejected(struct raft *raft, const struct raft_message *message)
{
    raft->rival = (struct raft_rival){
        .leader = message->from, .term = message->term, .rejected_ms = raft->now_ms};
    raft_catch_up_rejected(raft);
}

struct raft_rival raft_rival(const struct raft *raft)
{
    return raft->rival;
}

bool raft_withholds_vote(const struct raft *raft, const struct raft_message *message)
{
    const struct raft_rival *rival = &raft->rival;

    if (raft->catch_up != RAFT_CAUGHT_UP) {
        return message->type == RAFT_PRE_VOTE_REQUEST || message->type == RAFT_VOTE_REQUEST;
    }
    if (message->type != RAFT_PRE_VOTE_REQUEST || !raft_rejected_recently(raft)) {
        return false;
    }
    /* If both histories have used the term, the candidate may have this server's own history. */
    if (raft_log_last_term(&raft->log) == rival->term) {
        return false;
    }
    /* A rejected leader with a short election timeout would otherwise win every election, and
     * commit nothing. Its followers have its log too, and could take turns with it. */
    return message->last_term == rival->term;
}

bool raft_majority_follows(const struct raft *raft, raft_id leader, raft_term term)
{
    size_t voters = 0;
    size_t followers = 0;

    assert(leader != 0);
    for (size_t i = 0; i < raft->configuration.count; i++) {
        const struct raft_server *server = &raft->configuration.servers[i];
        const size_t at = raft_report_find(raft, server->id);

        if (!server->voter) {
            continue;
        }
        voters++;
        if (at < raft->report_count && raft->reports[at].position.leader == leader &&
            raft->reports[at].position.leader_term == term) {
            followers++;
        }
    }
    return followers > voters / 2;
}

bool raft_read_index_contradicts(const struct raft *raft, raft_index index)
{
    return index <= raft->commit_index &&
           raft_log_term_at(&raft->log, raft->commit_index) != raft->term;
}
