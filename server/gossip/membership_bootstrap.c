/* Decides whether an empty server may help to found a cluster.
 *
 * An empty server may have lost its data_dir, or may be meant to join servers that it cannot reach
 * yet. A second cluster would grant Patroni's leader lock a second time. The server therefore
 * requests the member list from each entry of retry_join, and more than half of the entries must
 * know no server with data. Silence is no such response.
 *
 * - A name counts if more than half of its addresses in one family do.
 * - An entry that leads only to this host and its gossip port is this server. If no entry does,
 *   the server is counted in addition.
 * - A client agent that belongs to a site does not count.
 * - After one response from a server with data, the server founds no site until it restarts. */

#include <arpa/inet.h>
#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/gossip/discovery.h"
#include "server/gossip/membership_internal.h"
#include "server/net/address.h"

enum {
    SCAN_PAUSE_MS = 500, /* the pause between two scans */
    /* A new reason to wait is logged after this time, so that an ordinary start logs none. */
    LOG_DELAY_MS = 3000,
    NAMES_BYTES_MAX = 200, /* The list of silent entries ends in "..." after this size. */
};

/* --- responses --- */

/* Records a member that knows no server with data. Several addresses may lead to the same one. */
static void add_responder(struct bootstrap_scan *scan, uint64_t name)
{
    for (size_t i = 0; i < scan->responder_count; i++) {
        if (scan->responders[i] == name) {
            return;
        }
    }
    if (scan->responder_count < ARRAY_COUNT(scan->responders)) {
        scan->responders[scan->responder_count++] = name;
    }
}

static uint64_t own_name(const struct membership *membership)
{
    return hash_slice(HASH_INITIAL, slice_from_text(membership->identity.name));
}

/* A server in bootstrap mode yields to one with a lower node ID only if it knows that server. Until
 * it does, it may bootstrap at any moment, on the strength of an earlier scan. */
static bool response_objects(const struct scan_response *response)
{
    return response->lists_preceding || (response->lists_bootstrap && !response->lists_self);
}

/* Records whether the response from `address` forbids a bootstrap. */
static void note_objection(struct membership *membership, const char *address)
{
    struct membership_bootstrap *bootstrap = &membership->bootstrap;

    bootstrap->scan.objects |= response_objects(&membership->server.response);
    if (membership->server.response.has_data) {
        (void)snprintf(bootstrap->data_address, sizeof(bootstrap->data_address), "%s", address);
    }
}

static void on_member_result(struct pool_scan *scan, const char *address)
{
    if (address != NULL) {
        note_objection(CONTAINER_OF(scan, struct membership, bootstrap.scan.at_members), address);
    }
}

static void on_entry_result(struct pool_scan *scan, const char *address)
{
    struct join_entry *entry = CONTAINER_OF(scan, struct join_entry, scan);
    struct membership *membership = entry->membership;
    const struct scan_response *response = &membership->server.response;

    if (address == NULL) {
        return;
    }
    note_objection(membership, address);
    if (response->name == own_name(membership)) {
        entry->includes_self = true;
    } else {
        entry->leads_elsewhere = true;
    }
    /* A client agent lists only live servers, but its cluster shows that it knows others. */
    if (response_objects(response) || response->has_cluster) {
        return;
    }
    add_responder(&membership->bootstrap.scan, response->name);
    if (address[0] == '[') {
        entry->ipv6.agreed++;
    } else {
        entry->ipv4.agreed++;
    }
}

/* --- entries --- */

static bool is_numeric(const char *text)
{
    char host[INET6_ADDRSTRLEN];
    struct in6_addr ip;
    uint16_t port;

    return address_parse(text, 1, host, sizeof(host), &port) &&
           (inet_pton(AF_INET, host, &ip) == 1 || inet_pton(AF_INET6, host, &ip) == 1);
}

/* Returns true if `address` of `entry` stands for this server, although the server advertises
 * another one. For example, Debian maps the host's own name to 127.0.1.1. */
static bool is_alias(const struct join_entry *entry, const struct gossip_address *address)
{
    const struct gossip_address *own = &gossip_self(pool_gossip(entry->membership->pool))->address;

    /* The servers of a site that runs on one host differ only in their loopback addresses. */
    if (address_is_loopback(own->ip, own->ip_size) &&
        (is_numeric(entry->text) || discovery_has_program(entry->text))) {
        return false;
    }
    return address->port == own->port && address_is_local(address->ip, address->ip_size);
}

static void on_entry_address(struct pool_scan *scan, const struct gossip_address *address, bool own)
{
    struct join_entry *entry = CONTAINER_OF(scan, struct join_entry, scan);
    struct join_family *family = &entry->ipv4;

    if (address->ip_size == sizeof(struct in6_addr)) {
        family = &entry->ipv6;
    }
    family->addresses++;
    if (own) {
        family->agreed++;
        entry->includes_self = true;
    } else if (!entry->leads_elsewhere) {
        entry->leads_elsewhere = !is_alias(entry, address);
    }
}

static bool entry_is_self(const struct join_entry *entry)
{
    return entry->ipv4.addresses + entry->ipv6.addresses > 0 && !entry->leads_elsewhere;
}

/* One family is enough, because a member often listens on only one of them. */
static bool entry_agrees(const struct join_entry *entry)
{
    return entry_is_self(entry) || 2 * entry->ipv4.agreed > entry->ipv4.addresses ||
           2 * entry->ipv6.agreed > entry->ipv6.addresses;
}

/* --- scans --- */

/* Scans one entry of retry_join, unless it repeats an earlier one. */
static void scan_entry(struct membership *membership, const char *text)
{
    struct bootstrap_scan *scan = &membership->bootstrap.scan;

    for (size_t i = 0; i < scan->entry_count; i++) {
        if (strcmp(scan->entries[i].text, text) == 0) {
            return;
        }
    }
    assert(scan->entry_count < ARRAY_COUNT(scan->entries));
    struct join_entry *entry = &scan->entries[scan->entry_count++];

    *entry = (struct join_entry){
        .scan = {.on_address = on_entry_address, .on_result = on_entry_result},
        .membership = membership,
        .text = text,
    };
    pool_scan(membership->pool, text, &entry->scan);
}

static void scan_start(struct membership *membership)
{
    struct bootstrap_scan *scan = &membership->bootstrap.scan;
    const char *text;

    *scan = (struct bootstrap_scan){.running = true, .at_members.on_result = on_member_result};
    scan->server_count = membership_server_count(membership);
    add_responder(scan, own_name(membership));
    for (size_t i = 0; (text = pool_join_address(membership->pool, i)) != NULL; i++) {
        scan_entry(membership, text);
    }
    /* Other known servers can object. Their silence does not count, because client agents still
     * spread the addresses of the former servers when a cluster is rebuilt. */
    for (size_t i = 0; i < membership->saved_server_count; i++) {
        membership_scan_member(membership, &membership->saved_servers[i], &scan->at_members);
    }
    for (size_t i = 1; i < membership_server_count(membership); i++) {
        if (membership_at(membership, i)->status == MEMBER_FAILED) {
            membership_scan_member(membership, membership_at(membership, i), &scan->at_members);
        }
    }
}

static bool scan_is_pending(const struct bootstrap_scan *scan)
{
    for (size_t i = 0; i < scan->entry_count; i++) {
        if (scan->entries[i].scan.pending > 0) {
            return true;
        }
    }
    return scan->at_members.pending > 0;
}

/* Returns true if more than half of the entries know no server with data. */
static bool scan_has_majority(const struct bootstrap_scan *scan)
{
    size_t agreed = 0, others = 0;
    bool listed = false;

    for (size_t i = 0; i < scan->entry_count; i++) {
        const struct join_entry *entry = &scan->entries[i];

        listed |= entry->includes_self || entry_is_self(entry);
        if (entry_agrees(entry)) {
            agreed++;
        } else {
            others++;
        }
    }
    if (!listed) {
        agreed++; /* A list of only the other servers must work like a complete one. */
    }
    /* A member that is listed under several names counts once. */
    return agreed > others && scan->responder_count > others;
}

/* Appends the entries that do not agree, separated by commas. */
static void scan_put_silent(const struct bootstrap_scan *scan, struct buffer *out)
{
    for (size_t i = 0; i < scan->entry_count; i++) {
        if (entry_agrees(&scan->entries[i])) {
            continue;
        }
        if (out->size > 0) {
            buffer_append_text(out, ", ");
        }
        buffer_append_slice(out, discovery_label(scan->entries[i].text));
        if (out->size > NAMES_BYTES_MAX) {
            out->size = NAMES_BYTES_MAX;
            buffer_append_text(out, "...");
            return;
        }
    }
}

/* Sets `agreed` and `obstacle` from a scan that has finished. */
static void scan_conclude(struct membership_bootstrap *bootstrap)
{
    struct buffer silent = {0};

    bootstrap->agreed = scan_has_majority(&bootstrap->scan) && !bootstrap->scan.objects;
    scan_put_silent(&bootstrap->scan, &silent);
    if (bootstrap->scan.objects) {
        (void)snprintf(bootstrap->obstacle, sizeof(bootstrap->obstacle),
                       "This server waits for a leader to add it, because another server has data "
                       "or is about to bootstrap.");
    } else if (!bootstrap->agreed) {
        (void)snprintf(
            bootstrap->obstacle, sizeof(bootstrap->obstacle),
            "A site may exist behind these entries of retry_join, which are silent or belong to "
            "one: %.*s. Start those hosts, or check the network. Only if no server has data, found "
            "a new site without the former keys: remove the entries on all servers, and restart "
            "them. With generated files, run `proconsul site revoke -offline NAME` for each former "
            "server, and install the files.",
            (int)silent.size, buffer_slice(&silent).data);
    } else if (silent.size > 0) {
        (void)snprintf(bootstrap->obstacle, sizeof(bootstrap->obstacle),
                       "Start the number of servers set in bootstrap_expect. These entries of "
                       "retry_join are silent or belong to a site: %.*s.",
                       (int)silent.size, buffer_slice(&silent).data);
    } else {
        bootstrap->obstacle[0] = '\0';
    }
    buffer_deinit(&silent);
}

/* Returns true if gossip shows a live server that forbids a bootstrap. It may have joined after the
 * last scan, or through a member that is no entry of retry_join. */
static bool member_objects(const struct membership *membership)
{
    for (size_t i = 1; i < membership_server_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        if (member->status == MEMBER_ALIVE && membership_server_precedes(membership, member)) {
            return true;
        }
    }
    return false;
}

/* Starts a scan if one is due, and concludes a scan that has finished. */
static void scan_advance(struct membership *membership, uint64_t now_ms)
{
    struct membership_bootstrap *bootstrap = &membership->bootstrap;
    /* A server that has just appeared may complete the majority. */
    const bool due = now_ms >= bootstrap->scan_ms ||
                     membership_server_count(membership) > bootstrap->scan.server_count;

    if (!bootstrap->scan.running && due) {
        scan_start(membership);
    }
    if (bootstrap->scan.running && !scan_is_pending(&bootstrap->scan)) {
        bootstrap->scan.running = false;
        bootstrap->scan_ms = now_ms + SCAN_PAUSE_MS;
        bootstrap->scan.objects |= member_objects(membership);
        scan_conclude(bootstrap);
    }
}

/* --- the decision --- */

static void log_obstacle(struct membership_bootstrap *bootstrap, uint64_t now_ms)
{
    const uint64_t hash = hash_slice(HASH_INITIAL, slice_from_text(bootstrap->obstacle));
    const uint64_t quiet_ms = duration_since_ms(bootstrap->logged_ms, now_ms);

    if (bootstrap->obstacle[0] == '\0' || quiet_ms < LOG_DELAY_MS) {
        return;
    }
    if (hash != bootstrap->logged_hash || quiet_ms >= POOL_REPEAT_MS) {
        bootstrap->logged_hash = hash;
        bootstrap->logged_ms = now_ms;
        log_write(LOG_WARN, MEMBERSHIP_LOG, "not bootstrapping yet. %s", bootstrap->obstacle);
    }
}

bool membership_may_bootstrap(struct membership *membership)
{
    struct membership_bootstrap *bootstrap = &membership->bootstrap;
    const uint64_t now_ms = uv_now(membership->loop);

    if (bootstrap->data_address[0] == '\0') {
        scan_advance(membership, now_ms);
    } else {
        /* That server's data still exists if it falls silent, so no later scan can undo this. */
        bootstrap->agreed = false;
        (void)snprintf(bootstrap->obstacle, sizeof(bootstrap->obstacle),
                       "This server waits for a leader to add it, because another server has data: "
                       "%s. Start the other servers of that site. If the site is permanently lost, "
                       "stop all its servers, and restart this one.",
                       bootstrap->data_address);
    }
    log_obstacle(bootstrap, now_ms);
    return bootstrap->agreed && !bootstrap->scan.objects && !member_objects(membership);
}

const char *membership_bootstrap_obstacle(const struct membership *membership)
{
    return membership->bootstrap.obstacle;
}
