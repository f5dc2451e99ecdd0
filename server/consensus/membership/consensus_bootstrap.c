/* Bootstraps a new cluster.
 *
 * With bootstrap_expect set to N, servers without Raft state wait until gossip shows N such
 * servers. Each of them then chooses the server with the lowest node ID and announces that choice.
 * A server that N servers have chosen writes the first configuration and starts an election. The
 * other servers receive the configuration as followers.
 *
 * This guarantees a single first configuration, even if more than N servers start or some discover
 * each other late. A server that has Raft state never bootstraps again.
 *
 * For every N, a server takes part only while membership_may_bootstrap finds no sign of an existing
 * cluster. */

#include "server/consensus/membership/consensus_bootstrap.h"

#include <assert.h>
#include <string.h>

#include "server/base/log.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_announce.h"
#include "server/consensus/membership/consensus_catch_up.h"
#include "server/consensus/membership/consensus_dial.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/membership/consensus_servers.h"

static void bootstrap_write(struct consensus *consensus,
                            const struct raft_configuration *configuration)
{
    struct raft_update update = {0};

    /* A server that has Raft state never bootstraps again. */
    assert(raft_last_index(consensus->raft) == 0);
    assert(raft_term_now(consensus->raft) == 0);
    const int rc =
        raft_bootstrap(consensus->raft, configuration, consensus_now_ms(consensus), &update);
    if (rc != RAFT_OK) {
        log_write(LOG_ERROR, CONSENSUS_LOG, "cannot bootstrap: %s", raft_strerror(rc));
        return;
    }
    log_write(LOG_INFO, CONSENSUS_LOG, "bootstrapping the cluster: servers=%zu",
              configuration->count);
    /* A server that started with an empty log normally may not vote, in case it has forgotten
     * earlier votes. In a new cluster there are no earlier votes, so lift that restriction. */
    consensus_catch_up_end(consensus);
    consensus_take(consensus, &update);
    assert(raft_last_index(consensus->raft) == 1);
    membership_bootstrapped(consensus->membership);
}

static void bootstrap_alone(struct consensus *consensus)
{
    const struct link_identity *self = &consensus->options.self;
    struct raft_configuration configuration = {0};
    char endpoint[96];

    link_endpoint(endpoint, sizeof(endpoint), self->address, self->server_port);
    (void)consensus_configuration_add(&configuration, &self->id, self->name, endpoint);
    bootstrap_write(consensus, &configuration);
}

/* Collects the servers that may form the cluster: the live servers with the lowest node IDs, at
 * most RAFT_SERVERS_MAX. Returns false if a server has a different bootstrap_expect. Also returns
 * false if a server already has Raft state. In that case a cluster exists, and its leader must add
 * this server. */
static bool bootstrap_candidates(struct consensus *consensus, uint32_t expect,
                                 const struct member *out[RAFT_SERVERS_MAX], size_t *count)
{
    const struct membership *membership = consensus->membership;

    *count = 0;
    for (size_t i = 0; i < membership_server_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        if (member->status != MEMBER_ALIVE || member->server_port == 0) {
            continue;
        }
        if (member->bootstrap || member->bootstrap_expect == 0) {
            return false;
        }
        if (member->bootstrap_expect != expect) {
            if (!consensus->expect_logged) {
                log_write(LOG_ERROR, "agent.server",
                          "not bootstrapping: a member has a different bootstrap_expect; set the "
                          "same value on all servers: name=%s expects=%u here=%u",
                          member->name, member->bootstrap_expect, expect);
            }
            consensus->expect_logged = true;
            return false;
        }
        size_t at = *count;
        while (at > 0 && memcmp(out[at - 1]->id.bytes, member->id.bytes, UUID_BYTES) > 0) {
            at--;
        }
        if (at < RAFT_SERVERS_MAX) {
            *count += *count < RAFT_SERVERS_MAX;
            assert(at < *count);
            memmove(&out[at + 1], &out[at], (*count - at - 1) * sizeof(struct member *));
            out[at] = member;
        }
    }
    return true;
}

static bool bootstrap_is_chosen_by(const struct consensus *consensus, const struct member *member)
{
    const struct consensus_peer_status *peer_status =
        consensus_peer_status_of(consensus, peers_id(&member->id));

    return member->self ? consensus->peer_statuses.choice == consensus->id
                        : consensus_peer_status_is_recent(consensus, peer_status) &&
                              peer_status->status.choice == consensus->id;
}

static void bootstrap_expected(struct consensus *consensus, uint32_t expect)
{
    const struct member *candidates[RAFT_SERVERS_MAX];
    struct raft_configuration configuration = {0};
    size_t count;

    /* Refresh the cached time, which is used to check whether the other servers' announcements are
     * recent. */
    (void)consensus_clock_ms(consensus);
    if (!bootstrap_candidates(consensus, expect, candidates, &count) || count < expect) {
        return;
    }
    const raft_id first = peers_id(&candidates[0]->id);

    /* Choose the server with the lowest node ID to bootstrap the cluster. Save the choice to disk
     * before announcing it, because that server will count on our vote even if we restart. */
    consensus_catch_up_chose(consensus, first);
    consensus_choose(consensus, first);
    if (!candidates[0]->self || expect > RAFT_SERVERS_MAX) {
        return;
    }
    for (uint32_t i = 0; i < expect; i++) {
        const struct member *member = candidates[i];
        char endpoint[96];

        if (!bootstrap_is_chosen_by(consensus, member)) {
            /* This member has not chosen us to bootstrap the cluster. It has not seen all servers
             * yet, or has chosen another server. */
            return;
        }
        link_endpoint(endpoint, sizeof(endpoint), member->address, member->server_port);
        (void)consensus_configuration_add(&configuration, &member->id, member->name, endpoint);
    }
    assert(configuration.count == expect);
    assert(consensus->peer_statuses.choice == consensus->id);
    bootstrap_write(consensus, &configuration);
}

void consensus_bootstrap_consider(struct consensus *consensus)
{
    const uint32_t expect = consensus->options.bootstrap_expect;

    if (raft_term_now(consensus->raft) > 0 || consensus->rejoin.active ||
        !uuid_is_zero(&consensus->cluster.id)) {
        membership_bootstrapped(consensus->membership);
        return;
    }
    if (expect == 0) {
        return;
    }
    /* A server without a data_dir always forms its own cluster. */
    if (consensus->options.data_dir != NULL && !membership_may_bootstrap(consensus->membership)) {
        consensus_choose(consensus, 0);
    } else if (expect == 1) {
        bootstrap_alone(consensus);
    } else {
        bootstrap_expected(consensus, expect);
    }
}

/* Closes the links to servers that are neither in the configuration nor live members. */
void consensus_bootstrap_forget(struct consensus *consensus)
{
    raft_id dialled[PEERS_MAX];
    const size_t count = peers_list(consensus->peers, dialled);

    for (size_t i = 0; i < count; i++) {
        const struct member *member = consensus_member(consensus, dialled[i]);

        if (dialled[i] != consensus->leader && consensus_server(consensus, dialled[i]) == NULL &&
            (member == NULL || member->status != MEMBER_ALIVE)) {
            peers_forget(consensus->peers, dialled[i]);
        }
    }
}

void consensus_members_changed(struct consensus *consensus)
{
    if (!consensus->stopping) {
        consensus_dial(consensus);
        consensus_bootstrap_consider(consensus);
    }
}
