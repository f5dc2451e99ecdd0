/* Decides whether the site can do without a voter that stops with leave_on_terminate.
 *
 * A server cannot know whether it will return. If each one left, as in Consul, a shutdown of the
 * whole site would end with one voter. If none left, three new servers would lose the majority when
 * the three old ones are destroyed. Only the voters beyond the site's intended size therefore
 * leave. */

#include "server/consensus/membership/consensus_surplus.h"

#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_autopilot.h"
#include "server/consensus/membership/consensus_handover.h"
#include "server/consensus/membership/consensus_peer_status.h"

enum { SURPLUS_TOLERANT_VOTERS = 3 }; /* the smallest site that survives the failure of a server */

/* Returns the number of voters that the site is meant to have, or 0 if that is unknown. The
 * bootstrap_expect of every server counts, so that the result does not depend on who leads. */
static uint64_t surplus_intended_voters(struct consensus *consensus)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    uint64_t intended = consensus_autopilot_min_quorum(consensus);

    for (size_t i = 0; i < configuration->count; i++) {
        const struct message_peer_status status =
            consensus_last_status(consensus, configuration->servers[i].id);

        if (status.intended_voters > intended) {
            intended = status.intended_voters;
        }
    }
    return intended;
}

static bool surplus_is_running(const struct consensus *consensus, raft_id id)
{
    return id == consensus->id || peers_is_up(consensus->peers, id);
}

const char *consensus_surplus_refusal(struct consensus *consensus, raft_id id)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    const struct raft_server *server = consensus_server(consensus, id);
    const uint64_t intended = surplus_intended_voters(consensus);
    size_t others = 0, running = 0, staying = 0;

    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *other = &configuration->servers[i];

        if (!other->voter || other->id == id) {
            continue;
        }
        others++;
        if (surplus_is_running(consensus, other->id)) {
            running++;
            staying += !consensus_last_status(consensus, other->id).terminating;
        }
    }
    if (server == NULL || !server->voter) {
        return "this server is not a voter";
    }
    if (intended == 0) {
        return "the intended number of servers is unknown; set bootstrap_expect, or run `proconsul "
               "operator autopilot set-config -min-quorum=N`";
    }
    if (others < intended || others + 1 == SURPLUS_TOLERANT_VOTERS) {
        return "the site has no surplus voter";
    }
    /* A terminating server counts as running, because it votes until it has its own response. */
    if (running <= others / 2 || staying == 0) {
        return "too few of the other voters keep running";
    }
    return NULL;
}

bool consensus_surplus_is_covered(const struct consensus *consensus, raft_id id, raft_index index,
                                  uint64_t now_ms)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    size_t others = 0, votes = 0;

    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *other = &configuration->servers[i];

        if (other->voter && other->id != id) {
            others++;
            votes += surplus_is_running(consensus, other->id) &&
                     consensus_server_can_vote(consensus, other, index, now_ms);
        }
    }
    return votes > others / 2;
}
