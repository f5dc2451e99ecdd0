/* Keeps a client agent in its cluster. It runs the peeks that binding.c needs, and carries out that
 * module's decisions. */

#include <stdio.h>

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/gossip/membership_internal.h"

enum {
    /* The time between two scans is the duration of the outage, divided by this number. */
    SCAN_AGE_SHARE = 16,
    /* Maximum time between two scans of a client agent that has lost its servers. */
    SCAN_PAUSE_MS_MAX = 4000,
    SCAN_SPLIT_MS = 10 * 1000, /* the time between two scans for a second cluster */
};

const struct uuid *membership_cluster(const struct membership *membership)
{
    return &membership->identity.cluster_id;
}

bool membership_is_reconfigured(const struct membership *membership)
{
    return !uuid_is_zero(&membership->client.binding.former);
}

/* Returns true if a server with a cluster ID is alive, and stores that ID in `*id`. */
static bool find_live_server(const struct membership *membership, struct uuid *id)
{
    for (size_t i = 1; i < membership_server_count(membership); i++) {
        const struct member *server = membership_at(membership, i);

        if (server->status == MEMBER_ALIVE &&
            uuid_parse(member_tag(server, MEMBER_TAG_CLUSTER), id)) {
            return true;
        }
    }
    return false;
}

static enum binding_contact contact(const struct membership *membership)
{
    struct uuid id;

    if (find_live_server(membership, &id) != membership->client.connected) {
        return BINDING_DOUBTFUL;
    }
    return membership->client.connected ? BINDING_CONNECTED : BINDING_LOST;
}

/* Binds the agent to the cluster `id`. `address`, which may be NULL, leads to that cluster. */
static void bind_to(struct membership *membership, const struct uuid *id, const char *address)
{
    struct binding *binding = &membership->client.binding;
    const bool moves = !uuid_is_zero(&binding->id);

    binding_set(binding, id);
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
        find_live_server(membership, &id) && !uuid_is_zero(&id)) {
        bind_to(membership, &id, NULL);
    }
}

const char *membership_client_check_join(void *context, bool requested)
{
    struct membership *membership = context;
    struct binding *binding = &membership->client.binding;
    const struct uuid neighbor = binding->neighbor;
    struct uuid id;

    /* A program may yet list this agent's own cluster, so the wait before a move begins again. */
    if (pool_is_discovering(membership->pool)) {
        binding->move_ms = 0;
    }
    const char *refusal =
        binding_check_join(binding, requested, contact(membership), uv_now(membership->loop), &id);

    if (refusal == NULL && !uuid_equal(&id, &binding->id)) {
        bind_to(membership, &id, NULL);
    } else if (uuid_is_zero(&neighbor) && !uuid_is_zero(&binding->neighbor)) {
        membership_save_now(membership);
    }
    membership->client.split.wanted |= refusal != NULL && !requested;
    return refusal;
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
    binding_count(&CONTAINER_OF(scan, struct membership_client, at_joins)->binding, address, true);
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
    pool_scan_joins(membership->pool, &client->at_joins);
    for (size_t i = 1; i < membership_server_count(membership); i++) {
        if (membership_at(membership, i)->status != MEMBER_LEFT) {
            membership_scan_member(membership, membership_at(membership, i), &client->at_servers);
        }
    }
    for (size_t i = 0; i < saved_count; i++) {
        membership_scan_member(membership, &membership->saved_servers[i], &client->at_servers);
    }
}

/* Ends a scan. Returns true if the agent has moved to another cluster. */
static bool scan_end(struct membership *membership, uint64_t now_ms)
{
    struct membership_client *client = &membership->client;
    struct binding_tally tally;

    client->scanning = false;
    if (binding_conclude(&client->binding, now_ms, &tally) && client->lost_ms != 0) {
        bind_to(membership, &tally.cluster, tally.address);
        return true;
    }
    if (tally.leads > 0 && !tally.refuted && 2 * tally.leads >= tally.addresses) {
        client->scan_ms = 0; /* The next scan confirms the result. */
    }
    return false;
}

void membership_client_tick(struct membership *membership, bool connected, bool displaced)
{
    struct membership_client *client = &membership->client;
    const uint64_t now_ms = uv_now(membership->loop);
    struct uuid id;

    client->connected = connected;
    split_tick(membership, now_ms);
    if (connected || uuid_is_zero(&client->binding.id) ||
        (!displaced && find_live_server(membership, &id))) {
        client->lost_ms = client->scan_ms = 0;
        binding_reset(&client->binding);
    } else if (client->lost_ms == 0) {
        client->lost_ms = now_ms;
    }
    if (client->at_joins.pending + client->at_servers.pending > 0 ||
        (client->scanning && scan_end(membership, now_ms))) {
        return;
    }
    if (client->lost_ms != 0 && now_ms >= client->scan_ms) {
        const uint64_t pause_ms = duration_since_ms(client->lost_ms, now_ms) / SCAN_AGE_SHARE;

        client->scan_ms = now_ms + (pause_ms < SCAN_PAUSE_MS_MAX ? pause_ms : SCAN_PAUSE_MS_MAX);
        scan_start(membership);
    }
}

void membership_client_init(struct membership *membership, const struct membership_options *options,
                            struct slice snapshot)
{
    struct membership_client *client = &membership->client;
    struct serf_record record;

    client->split.scan.on_result = split_on_result;
    client->at_joins.on_result = on_join_result;
    client->at_servers.on_result = on_server_result;
    client->join_count = options->join_count;
    binding_init(&client->binding, options->join, options->join_count);
    while (serf_snapshot_next(&snapshot, &record)) {
        binding_load(&client->binding, &record);
    }
    membership->identity.cluster_id = client->binding.id;
}
