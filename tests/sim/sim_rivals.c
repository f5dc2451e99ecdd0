/* Checks the rules by which servers withhold their votes and settle on one history after a revert.
 * The Raft core makes all decisions. This file only observes it:
 *
 * - A server that a leader has told of lost entries does not vote until it has them, has committed
 *   in a later term, or has rejected a leader.
 * - A leader does not overwrite a whole term that a server has committed, nor anything that the
 *   server had committed when it rejected a leader. Restarts make no difference. The server can
 *   only give up its log, which is reported.
 * - Once the faults have stopped, a majority that agrees on its history commits within a bound.
 * - A history that has given way does not return after that.
 *
 * That bound is 20 election timeouts. A server that is catching up counts once it has rejected
 * the leader that reported its loss. A snapshot can still replace a committed term unnoticed.
 *
 * --rivals makes two histories meet more often. It reverts a server while a minority is down,
 * and pauses the servers that have the lost writes. It also reverts a former only voter, and cuts
 * it off. It adds power failures and unequal election timeouts. Half of its runs also require
 * progress while a minority stays down. */

#include <inttypes.h>

#include "tests/sim/sim.h"

enum {
    /* In election timeouts. It covers the wait after a start, the term of a rejected leader, the
     * withholding of pre-votes and some split votes. */
    RIVALS_PROGRESS_ELECTIONS = 20,
};

/* Returns the term of an entry, or 0 if the log does not have that index. */
static raft_term rivals_term_at(const struct sim_node *server, raft_index index)
{
    if (index == 0 || index > server->log.count) {
        return 0;
    }
    return server->log.entries[index - 1].term;
}

/* --- each step --- */

static void rivals_check_vote(struct sim *sim, size_t node, const struct raft_event *event,
                              const struct raft_update *update)
{
    struct sim_node *server = &sim->nodes[node];
    struct sim_duties *duties = &server->disk.duties;
    const struct raft_message *message = event->message;
    const raft_term applied_term = rivals_term_at(server, update->apply_index);

    if (raft_catch_up(server->raft) == RAFT_CAUGHT_UP || applied_term > duties->lost_term) {
        duties->released = false;
    }
    if (event->type == RAFT_EVENT_REJECTED) {
        sim_trace(sim, node, "rejects", "leader %" PRIu64, message->from);
        duties->released |= message->from == duties->reporter && duties->lost_index != 0;
        duties->lost_index = 0;
    } else if (message != NULL && message->type == RAFT_APPEND_REQUEST &&
               message->term == update->term && message->match_index > server->log.count) {
        duties->reporter = message->from;
        duties->lost_term = message->term;
        duties->lost_index = message->match_index;
        duties->released = false;
    } else if (applied_term > duties->lost_term ||
               (applied_term == duties->lost_term && server->log.count >= duties->lost_index)) {
        duties->lost_index = 0;
    }
    const bool votes =
        update->vote != 0 && (update->vote != server->vote || update->term != server->term);

    sim_require(sim, !votes || duties->lost_index == 0,
                "server %zu votes although it has lost entry %" PRIu64, node + 1,
                duties->lost_index);
}

static void rivals_check_overwrite(struct sim *sim, size_t node, const struct raft_event *event,
                                   const struct raft_update *update)
{
    struct sim_node *server = &sim->nodes[node];
    struct sim_duties *duties = &server->disk.duties;

    sim_require(sim, update->truncate_from == 0 || update->truncate_from > duties->kept_index,
                "server %zu loses committed entry %" PRIu64 " without a report", node + 1,
                duties->kept_index);
    /* A server cannot store anything while its term is not durable. */
    if (server->disk.term != update->term || server->disk.write_count > 0) {
        return;
    }
    if (event->type == RAFT_EVENT_REJECTED && update->apply_index > duties->kept_index) {
        duties->kept_index = update->apply_index;
    }
    while (duties->kept_index < update->apply_index &&
           rivals_term_at(server, duties->kept_index) !=
               rivals_term_at(server, update->apply_index)) {
        duties->kept_index++;
    }
}

static bool rivals_has(const struct sim_node *server, const struct sim_seen *seen)
{
    return seen->index != 0 && rivals_term_at(server, seen->index) == seen->entry.term;
}

/* Notes that the leader `node` has committed up to `index`. */
static void rivals_check_commit(struct sim *sim, size_t node, raft_index index)
{
    const struct sim_node *leader = &sim->nodes[node];
    const struct sim_entry *entry = &leader->log.entries[index - 1];

    /* A leader that was paused can still find acknowledgements from before the end of the faults.
     * An only voter commits whatever the others do, until it hears of them. */
    if (!sim->healed || entry->type != RAFT_ENTRY_COMMAND || entry->value < sim->healed_value ||
        __builtin_popcount(sim_revert_voters(leader)) == 1) {
        return;
    }
    if (!rivals_has(leader, &sim->prevailing)) {
        sim_require(sim, !rivals_has(leader, &sim->abandoned),
                    "two histories take turns: leader %zu continues one that has given way",
                    node + 1);
        sim->abandoned = sim->prevailing;
    }
    sim->prevailing = (struct sim_seen){.index = index, .entry = *entry};
    sim->prevailing_ms = sim->now_ms;
}

void sim_rivals_step(struct sim *sim, size_t node, const struct raft_event *event,
                     const struct raft_update *update)
{
    rivals_check_vote(sim, node, event, update);
    rivals_check_overwrite(sim, node, event, update);
    if (update->role == RAFT_LEADER && update->commit_index > sim->nodes[node].commit_index) {
        rivals_check_commit(sim, node, update->commit_index);
    }
}

/* --- progress --- */

/* Returns true if nothing entitles the server to refuse `leader` its vote or to reject it. */
static bool rivals_must_follow(const struct sim_node *server, const struct sim_node *leader)
{
    if (server->raft == NULL ||
        (server->disk.catch_up != RAFT_CAUGHT_UP && !server->disk.duties.released)) {
        return false;
    }
    const raft_index committed = raft_known_commit(server->raft);
    const raft_term own_term = raft_last_term(server->raft);
    const raft_term leader_term = raft_last_term(leader->raft);

    if (own_term > leader_term ||
        (own_term == leader_term && server->log.count > leader->log.count)) {
        return false;
    }
    return rivals_term_at(server, committed) == rivals_term_at(leader, committed);
}

/* Returns true if some voter has a majority of its voters behind it. */
static bool rivals_have_majority(const struct sim *sim)
{
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        const struct sim_node *leader = &sim->nodes[i];
        int followers = 0;

        if (leader->raft == NULL || !rivals_must_follow(leader, leader)) {
            continue;
        }
        const unsigned voters = sim_revert_voters(leader);

        for (size_t k = 0; k < sim->parameters.node_count; k++) {
            followers += (voters >> k & 1) != 0 && rivals_must_follow(&sim->nodes[k], leader);
        }
        if ((voters >> i & 1) != 0 && followers > 1 && followers > __builtin_popcount(voters) / 2) {
            return true;
        }
    }
    return false;
}

void sim_rivals_demand_progress(struct sim *sim, uint64_t duration_ms)
{
    const uint64_t election_ms = sim->parameters.election_ms;
    const uint64_t end_ms = sim->now_ms + duration_ms;
    uint64_t since_ms = sim->now_ms;

    while (sim->now_ms < end_ms) {
        sim_advance(sim, sim->now_ms + election_ms / 2);
        if (sim->prevailing_ms > since_ms || !rivals_have_majority(sim)) {
            since_ms = sim->now_ms;
        }
        sim_require(sim, sim->now_ms < since_ms + RIVALS_PROGRESS_ELECTIONS * election_ms,
                    "a running majority commits nothing although all faults have stopped");
    }
}
