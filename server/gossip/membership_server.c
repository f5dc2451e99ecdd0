/* Lets a server look for clusters, by requesting member lists without joining their pools.
 *
 * A server in bootstrap mode may have lost its data_dir. If it founded a second cluster, it would
 * grant Patroni's leader lock a second time, so it scans its join addresses first. A server that
 * has a cluster scans the addresses at which a second one could be, so that it can report it. */

#include <stdio.h>
#include <string.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/base/log.h"
#include "server/gossip/membership_internal.h"
#include "server/net/address.h"

enum {
    SCAN_BOOTSTRAP_MS = 500,     /* The pause between the scans of a server in bootstrap mode. */
    SCAN_FOREIGN_MS = 10 * 1000, /* The pause between the scans for another cluster. */
    /* An address is scanned for this long after a join to it or from it. */
    SCAN_CONTACT_MS = 10 * 60 * 1000,
};

/* --- responses --- */

static bool has_data(const struct member *member)
{
    const struct slice cluster = member_tag(member, MEMBER_TAG_CLUSTER);

    return cluster.size > 0 && !slice_equal(cluster, SLICE_LITERAL(CLUSTER_NONE));
}

/* Returns true if this server must leave the cluster to `member`. Of several empty servers in
 * bootstrap mode, the one with the lowest node ID founds it. */
static bool takes_precedence(const struct membership *membership, const struct member *member)
{
    return has_data(member) ||
           (member->bootstrap &&
            memcmp(member->id.bytes, membership->identity.id.bytes, UUID_BYTES) < 0);
}

void membership_server_observe(struct membership *membership, const struct gossip_event *event)
{
    struct scan_response *response = &membership->server.peeked;
    struct member member = {.tags = event->member->meta};
    struct uuid id;

    member_describe(&member, event->member);
    response->objects |= takes_precedence(membership, &member);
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

/* Counts a member that knows no server with data. Several addresses may lead to the same one. */
static void count_empty(struct scan_tally *tally, uint64_t name)
{
    for (size_t i = 0; i < tally->empty_count; i++) {
        if (tally->empty[i] == name) {
            return;
        }
    }
    if (tally->empty_count < ARRAY_COUNT(tally->empty)) {
        tally->empty[tally->empty_count++] = name;
    }
}

static void on_result(struct pool_scan *scan, const char *address)
{
    struct membership_server *server = CONTAINER_OF(scan, struct membership_server, scan);
    const struct scan_response *response = &server->response;

    if (address == NULL) {
        server->tally.other_count++;
        return;
    }
    server->found_data |= response->has_data;
    server->tally.objects |= response->objects;
    /* A client agent lists only live servers, but its cluster shows that it knows others. */
    if (response->objects || response->has_cluster) {
        server->tally.other_count++;
    } else {
        count_empty(&server->tally, response->name);
    }
    if (response->foreign && scan->skips_members) {
        (void)snprintf(server->tally.foreign, sizeof(server->tally.foreign), "%s", address);
    }
}

/* --- scans --- */

static void scan_start(struct membership *membership, bool skips_members)
{
    struct membership_server *server = &membership->server;

    server->scanning = true;
    server->scan = (struct pool_scan){.on_result = on_result, .skips_members = skips_members};
    server->tally = (struct scan_tally){0};
    count_empty(&server->tally,
                hash_slice(HASH_INITIAL, slice_from_text(membership->identity.name)));
    pool_scan_joins(membership->pool, &server->scan);
    for (size_t i = 0; !server->joins_others && i < membership->saved_server_count; i++) {
        membership_scan_member(membership, &membership->saved_servers[i], &server->scan);
    }
    for (size_t i = 1; i < membership_server_count(membership); i++) {
        if (membership_at(membership, i)->status == MEMBER_FAILED) {
            membership_scan_member(membership, membership_at(membership, i), &server->scan);
        }
    }
}

/* Returns true once for each scan that has finished. The next one is due after `pause_ms`. */
static bool scan_end(struct membership *membership, uint64_t pause_ms)
{
    struct membership_server *server = &membership->server;

    if (!server->scanning || server->scan.pending > 0) {
        return false;
    }
    server->scanning = false;
    server->scan_ms = uv_now(membership->loop) + pause_ms;
    return true;
}

static bool scan_is_due(const struct membership *membership)
{
    return !membership->server.scanning && uv_now(membership->loop) >= membership->server.scan_ms;
}

/* --- bootstrap mode --- */

void membership_server_init(struct membership *membership, const struct membership_options *options)
{
    const struct link_identity *self = &membership->identity;
    char host[sizeof(self->address)];
    uint16_t port;

    for (size_t i = 0; i < options->join_count; i++) {
        membership->server.joins_others |=
            !address_parse(options->join[i], self->serf_port, host, sizeof(host), &port) ||
            port != self->serf_port || strcmp(host, self->address) != 0;
    }
}

bool membership_is_only_server(const struct membership *membership)
{
    return !membership->server.joins_others && membership->saved_server_count == 0 &&
           membership_server_count(membership) == 1;
}

static void bootstrap_log_wait(struct membership *membership, const char *reason)
{
    struct membership_server *server = &membership->server;

    if (uv_now(membership->loop) < server->log_ms && reason == server->logged_reason) {
        return;
    }
    server->log_ms = uv_now(membership->loop) + POOL_REPEAT_MS;
    server->logged_reason = reason;
    log_write(LOG_WARN, MEMBERSHIP_LOG,
              "not bootstrapping yet: waiting for %s. To create a new site on purpose, start "
              "this server once without retry_join and with an empty data_dir: agreed=%zu of=%zu",
              reason, server->tally.empty_count,
              server->tally.empty_count + server->tally.other_count);
}

bool membership_may_bootstrap(struct membership *membership)
{
    struct membership_server *server = &membership->server;

    if (membership_is_only_server(membership) && !server->found_data) {
        return true;
    }
    if (scan_is_due(membership)) {
        scan_start(membership, false);
    }
    if (!scan_end(membership, SCAN_BOOTSTRAP_MS)) {
        return false;
    }
    /* A server may have joined after the responses were sent. */
    for (size_t i = 1; i < membership_server_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        server->tally.objects |=
            member->status == MEMBER_ALIVE && takes_precedence(membership, member);
    }
    if (server->found_data || server->tally.objects) {
        bootstrap_log_wait(membership, "a leader to add this server, because another server has "
                                       "data or is about to bootstrap");
        return false;
    }
    if (server->tally.empty_count <= server->tally.other_count) {
        bootstrap_log_wait(membership, "more than half of the join addresses to respond that they "
                                       "know no server with data");
        return false;
    }
    return true;
}

/* --- a second cluster --- */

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
    if (scan_end(membership, SCAN_FOREIGN_MS)) {
        memcpy(server->foreign, server->tally.foreign, sizeof(server->foreign));
    }
    if (scan_is_due(membership)) {
        scan_start(membership, true);
        if (uv_now(membership->loop) < server->contact_until_ms) {
            pool_scan(membership->pool, server->contact, &server->scan);
        }
    }
}

const char *membership_foreign_server(const struct membership *membership)
{
    return membership->server.foreign;
}
