/* Bootstraps a new cluster and decides which servers to dial.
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
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_catch_up.h"
#include "server/consensus/membership/consensus_membership.h"
#include "server/consensus/membership/consensus_peer_status.h"

/* Decodes a server's info field, and returns false if it is malformed. The field consists of the
 * node ID (16 bytes), the length of the name (1 byte), the name and the address. */
bool consensus_server_info(const struct raft_server *server, struct consensus_server_info *out)
{
    memset(out, 0, sizeof(*out));
    if (server == NULL || server->info_size < UUID_BYTES + 1) {
        return false;
    }
    const char *info = server->info;
    const size_t name_size = (uint8_t)info[UUID_BYTES];
    if (server->info_size < UUID_BYTES + 1 + name_size || name_size >= sizeof(out->name)) {
        return false;
    }
    const size_t address_size = (size_t)server->info_size - UUID_BYTES - 1 - name_size;
    if (address_size >= sizeof(out->address)) {
        return false;
    }
    memcpy(out->node_id.bytes, info, UUID_BYTES);
    memcpy(out->name, info + UUID_BYTES + 1, name_size);
    memcpy(out->address, info + UUID_BYTES + 1 + name_size, address_size);
    return true;
}

void consensus_server_set_info(struct raft_server *server, const struct uuid *node_id,
                               const char *name, const char *endpoint)
{
    const size_t endpoint_size = strlen(endpoint);
    size_t name_size = strlen(name);

    assert(endpoint_size < sizeof(((struct consensus_server_info *)NULL)->address));
    if (name_size > RAFT_SERVER_INFO_BYTES_MAX - UUID_BYTES - 1 - endpoint_size) {
        /* The name is only displayed, so it can be truncated. */
        name_size = RAFT_SERVER_INFO_BYTES_MAX - UUID_BYTES - 1 - endpoint_size;
    }
    memcpy(server->info, node_id->bytes, UUID_BYTES);
    server->info[UUID_BYTES] = (char)name_size;
    memcpy(server->info + UUID_BYTES + 1, name, name_size);
    memcpy(server->info + UUID_BYTES + 1 + name_size, endpoint, endpoint_size);
    server->info_size = (uint8_t)(UUID_BYTES + 1 + name_size + endpoint_size);
}

struct raft_server *consensus_configuration_add(struct raft_configuration *configuration,
                                                const struct uuid *node_id, const char *name,
                                                const char *endpoint)
{
    const raft_id id = peers_id(node_id);
    size_t at = configuration->count;

    assert(configuration->count < RAFT_SERVERS_MAX);
    while (at > 0 && configuration->servers[at - 1].id > id) {
        configuration->servers[at] = configuration->servers[at - 1];
        at--;
    }
    memset(&configuration->servers[at], 0, sizeof(configuration->servers[at]));
    configuration->servers[at].id = id;
    configuration->servers[at].voter = true;
    consensus_server_set_info(&configuration->servers[at], node_id, name, endpoint);
    configuration->count++;
    return &configuration->servers[at];
}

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

/* Dials the servers in the configuration and the live server members that may be added to it. */
void consensus_bootstrap_dial(struct consensus *consensus)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    const struct membership *membership = consensus->membership;
    struct errmsg err;

    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];
        const struct member *member = consensus_member(consensus, server->id);
        struct consensus_server_info info;
        char hint[sizeof(info.address)];

        if (server->id == consensus->id || !consensus_server_info(server, &info)) {
            continue;
        }
        memcpy(hint, info.address, sizeof(hint));
        if (member != NULL) {
            link_endpoint(hint, sizeof(hint), member->address, member->server_port);
        }
        if (peers_set(consensus->peers, server->id, info.address, hint, &err) != 0) {
            log_write(LOG_ERROR, CONSENSUS_LOG, "cannot dial server: name=%s error=\"%s\"",
                      info.name, err.text);
        }
    }
    for (size_t i = 0; i < membership_server_count(membership); i++) {
        const struct member *member = membership_at(membership, i);
        char address[96];

        if (member->self || member->server_port == 0 || member->status != MEMBER_ALIVE ||
            consensus_server(consensus, peers_id(&member->id)) != NULL) {
            continue;
        }
        link_endpoint(address, sizeof(address), member->address, member->server_port);
        if (peers_set(consensus->peers, peers_id(&member->id), address, address, &err) != 0) {
            log_write(LOG_ERROR, CONSENSUS_LOG, "cannot dial server: name=%s error=\"%s\"",
                      member->name, err.text);
        }
    }
}

void consensus_members_changed(struct consensus *consensus)
{
    if (!consensus->stopping) {
        consensus_bootstrap_dial(consensus);
        consensus_bootstrap_consider(consensus);
    }
}
