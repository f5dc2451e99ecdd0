/* Decides whether the site can do without a voter that stops with leave_on_terminate.
 *
 * A server cannot know whether it will return. If each one left, as in Consul, a shutdown of the
 * whole site would end with one voter. If none left, three new servers would lose the majority when
 * the three old ones are destroyed. Only the voters beyond the site's intended size therefore
 * leave. */

#include "server/consensus/membership/consensus_surplus.h"

#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_autopilot.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/membership/consensus_size.h"

/* Returns the number of voters that the site is meant to have, or 0 if that is unknown. The
 * bootstrap_expect of every server counts, so that the result does not depend on who leads.
 * Returns UINT64_MAX if the store cannot be read. */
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
    struct consensus_removal removal = {.minimum = surplus_intended_voters(consensus)};

    if (server == NULL || !server->voter) {
        return "this server is not a voter";
    }
    if (removal.minimum == UINT64_MAX) {
        return "the state store cannot be read";
    }
    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *other = &configuration->servers[i];

        if (!other->voter || other->id == id) {
            continue;
        }
        removal.remaining++;
        /* A terminating server counts as running, because it votes until it has its response. */
        if (surplus_is_running(consensus, other->id)) {
            removal.running++;
            removal.staying += !consensus_last_status(consensus, other->id).terminating;
        }
    }
    return consensus_size_refusal(&removal);
}

bool consensus_surplus_size(struct consensus *consensus, uint64_t *intended, size_t *voters)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    size_t count = 0;

    if (!consensus_has_state(consensus) || !consensus_is_caught_up(consensus)) {
        return false;
    }
    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];

        if (server->id != consensus->id &&
            consensus_peer_status_of(consensus, server->id) == NULL) {
            return false;
        }
        count += server->voter;
    }
    const uint64_t wanted = surplus_intended_voters(consensus);

    if (wanted == UINT64_MAX) {
        return false;
    }
    *intended = wanted;
    *voters = count;
    return true;
}
