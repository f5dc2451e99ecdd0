/* Lets a server look for clusters, by requesting member lists without joining their pools.
 *
 * An empty server does that before it bootstraps (membership_bootstrap.c). A server that has a
 * cluster scans the addresses at which a second one could be, so that it can report it. A
 * starting server also finds out whether it is its site's only one. */

#include <stdio.h>
#include <string.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/gossip/membership_internal.h"
#include "server/net/address.h"

enum {
    SCAN_FOREIGN_MS = 10 * 1000, /* The pause between the scans for another cluster. */
    /* An address is scanned for this long after a join to it or from it. */
    SCAN_CONTACT_MS = 10 * 60 * 1000,
    /* Silent join addresses are asked again for this long after the start. That outlasts the wait
     * of an only voter (raft_revert.c). */
    SCAN_START_MS = 10 * 1000,
};

/* --- responses --- */

static bool has_data(const struct member *member)
{
    const struct slice cluster = member_tag(member, MEMBER_TAG_CLUSTER);

    return cluster.size > 0 && !slice_equal(cluster, SLICE_LITERAL(CLUSTER_NONE));
}

bool membership_server_precedes(const struct membership *membership, const struct member *member)
{
    return has_data(member) ||
           (member->bootstrap &&
            memcmp(member->id.bytes, membership->identity.id.bytes, UUID_BYTES) < 0);
}

/* The address counts too, because a copy of this server's disk has the same ID. */
static bool is_other_server(const struct membership *membership, const struct member *member)
{
    const struct link_identity *self = &membership->identity;

    if (member->server_port == 0 && !member_is_consul_server(member)) {
        return false;
    }
    return !uuid_equal(&member->id, &self->id) || strcmp(member->address, self->address) != 0;
}

void membership_server_observe(struct membership *membership, const struct gossip_event *event)
{
    struct scan_response *response = &membership->server.peeked;
    struct member member = {.tags = event->member->meta};
    struct uuid id;

    member_describe(&member, event->member);
    response->lists_preceding |= membership_server_precedes(membership, &member);
    response->lists_bootstrap |= member.bootstrap;
    response->lists_server |= is_other_server(membership, &member);
    response->lists_self |= uuid_equal(&member.id, &membership->identity.id);
    /* A responder may have been reached at another address than it advertises. It is then taken to
     * be the first member, because Proconsul lists itself first. */
    if (response->name != 0 && !gossip_address_equal(&event->member->address, &event->address)) {
        return;
    }
    response->name = hash_slice(HASH_INITIAL, event->member->name);
    response->has_data = has_data(&member);
    response->has_cluster = gossip_member_cluster(event->member, &id);
    response->foreign =
        response->has_data && response->has_cluster &&
        !uuid_equal(&id, &membership->identity.cluster_id) &&
        slice_equal(member_tag(&member, "dc"), slice_from_text(membership->identity.datacenter));
}

/* --- startup --- */

static bool knows_no_other_server(const struct membership *membership)
{
    return membership->saved_server_count == 0 && membership_server_count(membership) == 1;
}

static void start_scan_on_result(struct pool_scan *scan, const char *address)
{
    struct membership_server *server = CONTAINER_OF(scan, struct membership_server, at_start.scan);

    if (address == NULL || server->response.name == 0) {
        server->at_start.responded = false;
    } else if (server->response.lists_server) {
        server->at_start.found_server = true;
    }
}

/* Asks all join addresses, unless an earlier round is running or has decided the question. */
static void start_scan_advance(struct membership *membership)
{
    struct start_scan *at_start = &membership->server.at_start;

    if (at_start->scan.pending > 0 || at_start->responded || at_start->found_server ||
        !knows_no_other_server(membership) || uv_now(membership->loop) >= at_start->until_ms) {
        return;
    }
    at_start->responded = true;
    pool_scan_joins(membership->pool, &at_start->scan);
}

void membership_server_init(struct membership *membership, const struct membership_options *options)
{
    const struct link_identity *self = &membership->identity;
    char host[sizeof(self->address)];
    uint16_t port;

    membership->bootstrap.logged_ms = uv_now(membership->loop);
    membership->server.at_start.scan.on_result = start_scan_on_result;
    membership->server.at_start.until_ms = uv_now(membership->loop) + SCAN_START_MS;
    for (size_t i = 0; i < options->join_count; i++) {
        membership->server.joins_others |=
            !address_parse(options->join[i], self->serf_port, host, sizeof(host), &port) ||
            port != self->serf_port || strcmp(host, self->address) != 0;
    }
}

bool membership_is_only_server(const struct membership *membership)
{
    const struct start_scan *at_start = &membership->server.at_start;
    const bool proved =
        at_start->responded && at_start->scan.pending == 0 && !at_start->found_server;

    return knows_no_other_server(membership) && (proved || !membership->server.joins_others);
}

/* --- a second cluster --- */

static void on_result(struct pool_scan *scan, const char *address)
{
    struct membership_server *server = CONTAINER_OF(scan, struct membership_server, scan);

    if (address != NULL && server->response.foreign) {
        (void)snprintf(server->found, sizeof(server->found), "%s", address);
    }
}

static void scan_start(struct membership *membership)
{
    struct membership_server *server = &membership->server;

    server->scanning = true;
    server->scan = (struct pool_scan){.on_result = on_result, .skips_members = true};
    server->found[0] = '\0';
    pool_scan_joins(membership->pool, &server->scan);
    for (size_t i = 0; !server->joins_others && i < membership->saved_server_count; i++) {
        membership_scan_member(membership, &membership->saved_servers[i], &server->scan);
    }
    for (size_t i = 1; i < membership_server_count(membership); i++) {
        if (membership_at(membership, i)->status == MEMBER_FAILED) {
            membership_scan_member(membership, membership_at(membership, i), &server->scan);
        }
    }
    if (uv_now(membership->loop) < server->contact_until_ms) {
        pool_scan(membership->pool, server->contact, &server->scan);
    }
}

void membership_server_contact(struct membership *membership, const char *address)
{
    struct membership_server *server = &membership->server;

    if (strcmp(server->contact, address) != 0) {
        (void)snprintf(server->contact, sizeof(server->contact), "%s", address);
        server->scan_ms = 0;
    }
    server->contact_until_ms = uv_now(membership->loop) + SCAN_CONTACT_MS;
}

void membership_server_tick(struct membership *membership)
{
    struct membership_server *server = &membership->server;

    if (membership->identity.server_port == 0 || uuid_is_zero(&membership->identity.cluster_id)) {
        return;
    }
    start_scan_advance(membership);
    if (server->scanning && server->scan.pending == 0) {
        server->scanning = false;
        server->scan_ms = uv_now(membership->loop) + SCAN_FOREIGN_MS;
        memcpy(server->foreign, server->found, sizeof(server->foreign));
    }
    if (!server->scanning && uv_now(membership->loop) >= server->scan_ms) {
        scan_start(membership);
    }
}

const char *membership_foreign_server(const struct membership *membership)
{
    if (membership->identity.server_port == 0) {
        return membership->client.split.foreign;
    }
    return membership->server.foreign;
}
