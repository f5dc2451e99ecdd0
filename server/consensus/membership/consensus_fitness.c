/* Decides whether this server is fit to serve client agents.
 *
 * The server is "current as of" the last time at which it was in contact with the leader, provided
 * that it has applied everything that the leader had committed by then. A lost leader, a partition
 * and a long catch-up all show in the same way: that time stops advancing. A server is fit if it is
 * current and its state is usable. A slow or full disk matters only if it keeps the server from
 * being current, because a follower passes its writes to the leader. */

#include "server/consensus/membership/consensus_fitness.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_pass.h"

enum {
    /* A server that has not been current for this long is unfit for client agents. Each step of
     * raft_multiplier above 1 adds two heartbeat intervals. */
    FITNESS_BEHIND_MS = 1000,
    /* Interval at which an unfit server asks the others whether they are fit. The first request
     * waits as long, so that servers that become unfit together do not send agents to each other.
     */
    FITNESS_REQUEST_MS = 250,
    FITNESS_REPLY_MS = 1000, /* How long another server counts as fit after it has said so. */
};

/* The payload of MESSAGE_FITNESS. An unfit server does not reply. */
#define FITNESS_REQUEST SLICE_LITERAL("?")
#define FITNESS_REPLY SLICE_LITERAL("!")

void consensus_fitness_heard(struct consensus *consensus, const struct raft_message *message)
{
    /* A follower's own commit index ends with its log, so it does not show how much is missing. */
    if (message->term == consensus->term && message->type == RAFT_APPEND_REQUEST) {
        consensus->fitness.leader_index = message->commit_index;
    } else if (message->term == consensus->term && message->type == RAFT_SNAPSHOT_REQUEST) {
        consensus->fitness.leader_index = message->prev_index;
    }
}

void consensus_fitness_forget(struct consensus *consensus)
{
    consensus->fitness.leader_index = 0;
    consensus->fitness.goal_index = 0;
    consensus->fitness.goal_ms = 0;
    consensus->fitness.current_ms = 0;
}

/* Returns the time since this leader last heard from a majority of the voters, or UINT64_MAX. */
static uint64_t fitness_majority_silent_ms(const struct consensus *consensus, uint64_t now_ms)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    uint64_t silent_ms[RAFT_SERVERS_MAX];
    size_t voters = 0;

    assert(consensus->role == RAFT_LEADER);
    for (size_t i = 0; i < configuration->count; i++) {
        struct raft_progress progress;

        if (configuration->servers[i].voter &&
            raft_progress(consensus->raft, configuration->servers[i].id, now_ms, &progress)) {
            size_t at = voters++;

            for (; at > 0 && silent_ms[at - 1] > progress.last_contact_ms; at--) {
                silent_ms[at] = silent_ms[at - 1];
            }
            silent_ms[at] = progress.last_contact_ms;
        }
    }
    return voters == 0 ? UINT64_MAX : silent_ms[voters / 2];
}

/* Returns true if this server leads, or can forward requests to the leader. Each direction has its
 * own link, so a follower may hear from a leader that it cannot reach. */
static bool fitness_reaches_leader(const struct consensus *consensus)
{
    return consensus->leader != 0 &&
           (consensus->role == RAFT_LEADER || peers_reaches(consensus->peers, consensus->leader));
}

/* Returns the time since the last contact with a leader or a majority, or UINT64_MAX. */
static uint64_t fitness_silent_ms(const struct consensus *consensus, uint64_t now_ms)
{
    if (!fitness_reaches_leader(consensus)) {
        return UINT64_MAX;
    }
    return consensus->role == RAFT_LEADER ? fitness_majority_silent_ms(consensus, now_ms)
                                          : raft_last_contact_ms(consensus->raft, now_ms);
}

/* Returns the state with current_ms advanced to the present. A busy server never reaches the latest
 * commit index, so it is measured against a goal that stays fixed until it is reached. */
static struct consensus_fitness_state fitness_advanced(const struct consensus *consensus)
{
    struct consensus_fitness_state state = consensus->fitness;
    const uint64_t now_ms = consensus_now_ms(consensus);
    const uint64_t silent_ms = fitness_silent_ms(consensus, now_ms);
    /* All servers apply a slow entry at the same time, and Patroni's reads pass it. It counts only
     * if this server is much slower than another, or stuck. */
    const raft_index reached = consensus->apply.index + consensus_pass_keeps_up(consensus, now_ms);

    if (reached < state.goal_index) {
        return state;
    }
    state.current_ms = state.goal_ms;
    /* A leader's commit index is complete only once it covers an entry of the leader's term. */
    if (silent_ms > now_ms || consensus->apply.term != consensus->term) {
        return state;
    }
    state.goal_ms = now_ms - silent_ms;
    state.goal_index =
        consensus->role == RAFT_LEADER ? raft_commit_index(consensus->raft) : state.leader_index;
    if (reached >= state.goal_index) {
        state.current_ms = state.goal_ms;
    }
    return state;
}

uint64_t consensus_lag_ms(const struct consensus *consensus)
{
    const uint64_t current_ms = fitness_advanced(consensus).current_ms;

    if (current_ms == 0 || consensus->apply.failed || !consensus_has_state(consensus)) {
        return UINT64_MAX;
    }
    return duration_since_ms(current_ms, consensus_now_ms(consensus));
}

/* Returns why this server is unfit, or NULL if it is fit. */
static const char *fitness_problem(const struct consensus *consensus)
{
    const struct consensus_fitness_state *state = &consensus->fitness;
    uint64_t limit_ms = FITNESS_BEHIND_MS + 2 * (uint64_t)CONSENSUS_HEARTBEAT_MS *
                                                (consensus->options.raft_multiplier - 1);

    /* Recovery takes a wider margin, so that a server at the limit does not keep changing. */
    if (!state->fit) {
        limit_ms /= 2;
    }
    if (consensus->apply.failed) {
        return "it cannot write its state";
    }
    if (consensus->compare.differs) {
        return "its state differs from that of the majority";
    }
    if (!state->outpaced && consensus_lag_ms(consensus) < limit_ms) {
        return NULL;
    }
    if (fitness_silent_ms(consensus, consensus_now_ms(consensus)) >= limit_ms) {
        return "it has no contact with a leader and a majority";
    }
    return "it has not applied the latest writes";
}

static bool fitness_is_leaving(const struct consensus *consensus)
{
    return consensus->stopping || consensus->operators.leave_ms != 0;
}

enum consensus_fitness consensus_fitness(const struct consensus *consensus)
{
    const uint64_t replied_ms = consensus->fitness.replied_ms;

    if (fitness_is_leaving(consensus)) {
        return CONSENSUS_UNFIT;
    }
    if (fitness_problem(consensus) == NULL) {
        return CONSENSUS_FIT;
    }
    /* If the sweep has not seen the problem yet, the reply belongs to an earlier one. */
    if (!consensus->fitness.fit && replied_ms != 0 &&
        duration_since_ms(replied_ms, consensus_now_ms(consensus)) < FITNESS_REPLY_MS) {
        return CONSENSUS_UNFIT_OTHERS_FIT;
    }
    return fitness_reaches_leader(consensus) ? CONSENSUS_UNFIT : CONSENSUS_UNFIT_LEADERLESS;
}

void consensus_fitness_sweep(struct consensus *consensus, uint64_t now_ms)
{
    struct consensus_fitness_state *state = &consensus->fitness;

    *state = fitness_advanced(consensus);
    if (fitness_is_leaving(consensus)) {
        return;
    }
    const char *problem = fitness_problem(consensus);

    if (problem != NULL && state->fit) {
        log_write(LOG_WARN, CONSENSUS_LOG,
                  "this server cannot serve requests, so client agents will prefer other servers: "
                  "reason=\"%s\"",
                  problem);
        state->warned = true;
        state->requested_ms = now_ms;
        state->replied_ms = 0;
    } else if (problem == NULL && !state->fit && state->warned) {
        log_write(LOG_INFO, CONSENSUS_LOG, "this server can serve requests again");
    }
    state->fit = problem == NULL;
    if (!state->fit && duration_since_ms(state->requested_ms, now_ms) >= FITNESS_REQUEST_MS) {
        state->requested_ms = now_ms;
        peers_send_all(consensus->peers, MESSAGE_FITNESS, FITNESS_REQUEST);
    }
}

void consensus_set_outpaced(struct consensus *consensus, bool outpaced)
{
    consensus->fitness.outpaced = outpaced;
}

void consensus_on_fitness(struct consensus *consensus, raft_id from, struct slice payload)
{
    if (slice_equal(payload, FITNESS_REPLY)) {
        consensus->fitness.replied_ms = consensus_now_ms(consensus);
    } else if (slice_equal(payload, FITNESS_REQUEST) && consensus->fitness.fit) {
        /* If the reply is lost, the other server asks again. */
        (void)peers_send(consensus->peers, from, MESSAGE_FITNESS, FITNESS_REPLY);
    }
}
