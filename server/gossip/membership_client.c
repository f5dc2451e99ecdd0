/* Keeps a client agent in its cluster. It runs the peeks that binding.c needs, and carries out that
 * module's decisions. */

#include <stdio.h>

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/shell.h"
#include "server/gossip/membership_internal.h"

enum {
    /* The time between two scans is the duration of the outage, divided by this number. */
    SCAN_AGE_SHARE = 16,
    /* Maximum time between two scans of a client agent that has lost its servers. */
    SCAN_PAUSE_MS_MAX = 4000,
    SCAN_SPLIT_MS = 10 * 1000, /* the time between two scans for a second cluster */
    /* The time between two checks for Patroni clusters that were removed. It is longer than a fit
     * server needs to learn of a new one. */
    REVIEW_MS = 20 * 1000,
    /* Changed join addresses have this long to respond before the agent uses its saved servers. */
    DEPART_MS = 500,
};

const struct uuid *membership_cluster(const struct membership *membership)
{
    return &membership->identity.cluster_id;
}

/* Returns a live server with a cluster ID, and stores that ID in `*id`. Returns NULL if there is
 * none. */
static const struct member *find_live_server(const struct membership *membership, struct uuid *id)
{
    for (size_t i = 1; i < membership_server_count(membership); i++) {
        const struct member *server = membership_at(membership, i);

        if (server->status == MEMBER_ALIVE &&
            uuid_parse(member_tag(server, MEMBER_TAG_CLUSTER), id)) {
            return server;
        }
    }
    return NULL;
}

static enum binding_contact contact(const struct membership *membership)
{
    struct uuid id;

    if (membership->client.waits) {
        return BINDING_LOST; /* The scans know more than gossip does. */
    }
    if ((find_live_server(membership, &id) != NULL) != membership->client.connected) {
        return BINDING_DOUBTFUL;
    }
    return membership->client.connected ? BINDING_CONNECTED : BINDING_LOST;
}

/* Binds the agent to the cluster `id`. `address`, which may be NULL, leads to that cluster. */
static void bind_to(struct membership *membership, const struct uuid *id, const char *address,
                    const char *reason)
{
    struct binding *binding = &membership->client.binding;
    const bool moves = !uuid_is_zero(&binding->id);

    binding_set(binding, id, reason);
    membership->client.waits = false;
    membership_cluster_id(membership, id);
    if (moves) {
        membership->saved_server_count = membership->scanned_server_count = 0;
        membership->peer_count = 0;
        pool_rejoin(membership->pool, address);
        membership_report_back(membership);
    }
    membership_save_now(membership);
}

void membership_client_learn(struct membership *membership)
{
    struct uuid id;

    if (membership->identity.server_port == 0 && uuid_is_zero(&membership->client.binding.id) &&
        find_live_server(membership, &id) != NULL && !uuid_is_zero(&id)) {
        bind_to(membership, &id, NULL, "");
    }
}

const char *membership_client_check_join(void *context, bool requested)
{
    struct membership *membership = context;
    struct binding *binding = &membership->client.binding;
    const struct uuid neighbor = binding->neighbor;
    struct uuid id;
    const char *refusal = binding_check_join(binding, requested, contact(membership), &id);

    if (refusal == NULL && !uuid_equal(&id, &binding->id)) {
        bind_to(membership, &id, NULL, "a join was requested");
    } else if (uuid_is_zero(&neighbor) && !uuid_is_zero(&binding->neighbor)) {
        membership_save_now(membership);
    }
    membership->client.split.wanted |= refusal != NULL && !requested;
    return refusal;
}

/* --- Patroni clusters --- */

void membership_add_scope(struct membership *membership, struct slice scope)
{
    struct membership_client *client = &membership->client;

    if (scopes_add(&client->binding.members, scope)) {
        (void)scopes_add(&client->binding.needed, scope); /* A scan may be running. */
        client->review_ms = uv_now(membership->loop) + REVIEW_MS;
        membership_save_now(membership);
    }
}

bool membership_knows_scopes(const struct membership *membership)
{
    return !membership->client.binding.members_unknown;
}

void membership_confirm_scopes(struct membership *membership)
{
    if (membership->client.binding.members_unknown) {
        membership->client.binding.members_unknown = false;
        membership_save_now(membership);
    }
}

void membership_set_dns_scopes(struct membership *membership, struct membership_scope_source dns)
{
    membership->client.dns = dns;
}

void membership_client_observe(struct membership *membership, const struct gossip_event *event)
{
    struct membership_client *client = &membership->client;
    struct uuid id;

    binding_observe(&client->binding, &client->peeked, event);
    if (client->review.pending > 0 &&
        gossip_address_equal(&event->member->address, &event->address) &&
        gossip_member_cluster(event->member, &id) && uuid_equal(&id, &client->binding.id) &&
        binding_forget_absent(&client->binding, event->payload)) {
        membership_save_now(membership);
    }
}

static void review_on_result(struct pool_scan *scan, const char *address)
{
    (void)scan; /* membership_client_observe has read the response. */
    (void)address;
}

/* A stopped Patroni can start again, so the agent serves a member until its cluster is removed. */
static void review_tick(struct membership *membership, uint64_t now_ms)
{
    struct membership_client *client = &membership->client;
    const struct member *server;
    struct uuid id;

    if (!client->connected || client->binding.members.count == 0 || now_ms < client->review_ms ||
        (server = find_live_server(membership, &id)) == NULL) {
        return;
    }
    client->review_ms = now_ms + REVIEW_MS;
    client->review.question = scopes_text(&client->binding.members);
    membership_scan_member(membership, server, &client->review);
}

/* --- a second cluster --- */

static void split_on_result(struct pool_scan *scan, const char *address)
{
    struct membership_client *client = CONTAINER_OF(scan, struct membership_client, split.scan);
    const struct uuid id = binding_live_cluster(&client->binding);

    if (address == NULL || uuid_is_zero(&id)) {
        return;
    }
    if (uuid_equal(&id, &client->binding.id)) {
        client->split.found_own = true;
    } else {
        (void)snprintf(client->split.found, sizeof(client->split.found), "%s", address);
    }
}

/* A refusal alone proves nothing, because the address may be a saved one, or the agent may have
 * left that cluster on purpose. Only the responses to one scan of the join addresses count. */
static void split_tick(struct membership *membership, uint64_t now_ms)
{
    struct split_scan *split = &membership->client.split;

    if (split->running && split->scan.pending == 0) {
        split->running = false;
        split->next_ms = now_ms + SCAN_SPLIT_MS;
        (void)snprintf(split->foreign, sizeof(split->foreign), "%s",
                       split->found_own ? split->found : "");
        split->wanted |= split->foreign[0] != '\0';
    }
    if (!membership->client.connected) {
        split->foreign[0] = '\0'; /* The agent may be about to move. */
    } else if (split->wanted && !split->running && now_ms >= split->next_ms) {
        split->running = true;
        split->wanted = split->found_own = false;
        split->found[0] = '\0';
        pool_scan_joins(membership->pool, &split->scan);
    }
}

/* --- scans --- */

static void on_join_result(struct pool_scan *scan, const char *address)
{
    struct membership *membership = CONTAINER_OF(scan, struct membership, client.at_joins);
    struct binding *binding = &membership->client.binding;
    const bool reconfigured = binding_is_reconfigured(binding);

    binding_count(binding, address, true);
    membership->client.led_away |= 2 * binding->tally.leads >= membership->client.join_count;
    if (reconfigured && !binding_is_reconfigured(binding)) {
        membership_save_now(membership);
    }
}

static void on_server_result(struct pool_scan *scan, const char *address)
{
    struct membership_client *client = CONTAINER_OF(scan, struct membership_client, at_servers);

    /* The addresses of the servers stand in for missing join addresses. */
    binding_count(&client->binding, address, client->join_count == 0);
}

static void scan_start(struct membership *membership)
{
    struct membership_client *client = &membership->client;
    /* An agent that has left does not follow its former servers, but they can still hold it. */
    const size_t saved_count =
        client->join_count > 0 ? membership->scanned_server_count : membership->saved_server_count;

    client->scanning = true;
    client->binding.needed = client->binding.members;
    /* The first scan that finds another cluster decides nothing, so the mirror is rarely read. */
    if (client->dns.list != NULL && !uuid_is_zero(&client->binding.candidate)) {
        client->dns.list(client->dns.context, &client->binding.needed);
    }
    client->at_joins.question = client->at_servers.question = scopes_text(&client->binding.needed);
    pool_scan_joins(membership->pool, &client->at_joins);
    if (binding_is_reconfigured(&client->binding)) {
        return; /* The agent is to move even if its own servers respond. */
    }
    for (size_t i = 1; i < membership_server_count(membership); i++) {
        if (membership_at(membership, i)->status != MEMBER_LEFT) {
            membership_scan_member(membership, membership_at(membership, i), &client->at_servers);
        }
    }
    for (size_t i = 0; i < saved_count; i++) {
        membership_scan_member(membership, &membership->saved_servers[i], &client->at_servers);
    }
}

static void log_wait(const struct binding *binding, const char *address)
{
    struct buffer scopes = {0}, word = {0};
    struct slice scope;

    for (struct slice rest = scopes_text(&binding->needed); scopes_next(&rest, &scope);) {
        buffer_printf(&scopes, "%s%.*s", scopes.size > 0 ? " " : "", (int)scope.size, scope.data);
    }
    shell_put_word(&word, slice_from_text(address));
    log_write(
        LOG_ERROR, "agent.gossip",
        "this agent has no servers, and does not move to the new site at %s, which lacks a "
        "Patroni cluster that this host uses. Start the former servers, or restore a backup on "
        "the new ones. If there is no backup, stop Patroni on all hosts, and run `proconsul "
        "join %.*s` here: see=docs/how-to/recovery.md#agents-that-wait clusters=\"%.*s\"",
        address, (int)word.size, buffer_slice(&word).data, (int)scopes.size,
        buffer_slice(&scopes).data);
    buffer_deinit(&word);
    buffer_deinit(&scopes);
}

/* Ends a scan. Returns true if the agent has moved to another cluster. */
static bool scan_end(struct membership *membership, uint64_t now_ms)
{
    struct membership_client *client = &membership->client;
    const bool reconfigured = binding_is_reconfigured(&client->binding);
    const bool waited = client->waits;
    struct binding_tally tally;
    const enum binding_verdict verdict = binding_conclude(&client->binding, now_ms, &tally);

    client->scanning = client->waits = false;
    client->led_away = tally.leads > 0 && !tally.refuted && 2 * tally.leads >= tally.addresses;
    /* A program may yet list this agent's own cluster. */
    if (client->seeking_ms == 0 || (reconfigured && pool_is_discovering(membership->pool))) {
        return false;
    }
    if (verdict == BINDING_MOVE) {
        bind_to(membership, &tally.cluster, tally.address,
                reconfigured ? "retry_join has changed"
                             : "no server of the former cluster responds");
        return true;
    }
    if (verdict == BINDING_WAIT) {
        client->waits = true;
        if (!waited) {
            log_wait(&client->binding, tally.address);
        }
    } else if (client->led_away) {
        client->scan_ms = 0; /* The next scan confirms the result. */
    }
    return false;
}

bool membership_client_departs(const struct membership *membership)
{
    const struct membership_client *client = &membership->client;

    return binding_is_reconfigured(&client->binding) && !client->connected &&
           (client->led_away ||
            duration_since_ms(client->seeking_ms, uv_now(membership->loop)) < DEPART_MS);
}

bool membership_client_waits(const struct membership *membership)
{
    return membership->client.waits;
}

bool membership_client_tick(struct membership *membership, bool connected, bool displaced)
{
    struct membership_client *client = &membership->client;
    const uint64_t now_ms = uv_now(membership->loop);
    const bool reconfigured = binding_is_reconfigured(&client->binding);
    struct uuid id;
    const bool lost = !connected && !uuid_is_zero(&client->binding.id) &&
                      (displaced || find_live_server(membership, &id) == NULL);

    client->connected = connected;
    split_tick(membership, now_ms);
    review_tick(membership, now_ms);
    if (!lost && !reconfigured) {
        client->seeking_ms = client->scan_ms = 0;
        client->waits = false;
        binding_reset(&client->binding);
    } else if (client->seeking_ms == 0) {
        client->seeking_ms = now_ms;
    }
    if (client->at_joins.pending + client->at_servers.pending > 0) {
        return false;
    }
    if (client->scanning && scan_end(membership, now_ms)) {
        return reconfigured;
    }
    if (client->seeking_ms != 0 && now_ms >= client->scan_ms) {
        const uint64_t pause_ms = duration_since_ms(client->seeking_ms, now_ms) / SCAN_AGE_SHARE;

        client->scan_ms = now_ms + (pause_ms < SCAN_PAUSE_MS_MAX ? pause_ms : SCAN_PAUSE_MS_MAX);
        scan_start(membership);
    }
    return false;
}

void membership_client_init(struct membership *membership, const struct membership_options *options,
                            struct slice snapshot)
{
    struct membership_client *client = &membership->client;
    struct serf_record record;

    client->split.scan.on_result = split_on_result;
    client->at_joins.on_result = on_join_result;
    client->at_servers.on_result = on_server_result;
    client->review.on_result = review_on_result;
    client->join_count = options->join_count;
    binding_init(&client->binding, options->join, options->join_count);
    while (serf_snapshot_next(&snapshot, &record)) {
        binding_load(&client->binding, &record);
    }
    membership->identity.cluster_id = client->binding.id;
}
