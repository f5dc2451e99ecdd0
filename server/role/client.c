#include "server/role/role.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "server/base/duration.h"
#include "server/daemon/daemon.h"
#include "server/forward/upstream.h"
#include "server/role/client_catalog.h"
#include "server/role/client_dns.h"

enum { CLIENT_PAUSE_MS = 3000 }; /* between two ticks, which are due each second */

struct client {
    struct host host;
    struct upstream *upstream;
    struct client_catalog catalog;
    struct client_dns *dns;        /* NULL: off */
    struct upstream_call *telling; /* a coordinate or a note; NULL: none */
    uint64_t paused_ms, woken_ms;  /* a pause that the servers have yet to hear of; 0: none */
};

/* All that may be alive: who of them serves is upstream's to find out. */
static void client_on_member(void *owner)
{
    struct client *client = owner;
    const struct membership *membership = client->host.membership;
    struct upstream_server servers[UPSTREAM_SERVERS_MAX];
    size_t count = 0;

    if (membership == NULL) {
        return; /* It starts: client_start looks itself. */
    }
    for (size_t i = 0; i < membership_count(membership) && count < UPSTREAM_SERVERS_MAX; i++) {
        const struct member *member = membership_at(membership, i);

        if (member->server_port != 0 &&
            (member->status == MEMBER_ALIVE || member->status == MEMBER_LEAVING)) {
            servers[count++] = (struct upstream_server){.id = member->id,
                                                        .name = member->name,
                                                        .address = member->address,
                                                        .port = member->server_port};
        }
    }
    upstream_set_servers(client->upstream, servers, count);
}

/* Servers that could not be reached are tried again at once. */
static void client_on_back(void *owner)
{
    struct client *client = owner;

    if (upstream_server_name(client->upstream) == NULL) {
        upstream_set_servers(client->upstream, NULL, 0); /* With it go their pauses. */
        client_on_member(client);
    }
}

static const char *client_server_name(void *context)
{
    const struct host *host = context;
    const struct client *client = host->owner;

    return upstream_server_name(client->upstream);
}

static int client_start(void *owner, struct errmsg *err)
{
    struct client *client = owner;
    struct host *host = &client->host;
    const struct config *config = host->config;
    const struct upstream_options options = {.loop = host->loop,
                                             .datacenter = config->datacenter,
                                             .node_name = config->node_name,
                                             .trust = &host->trust,
                                             .hold_ms = config->rpc_hold_timeout_ms};

    if (upstream_new(&options, &client->upstream, err) != 0 || host_start_events(host, err) != 0 ||
        host_start_membership(host, NULL, err) != 0) {
        return -1;
    }
    client_on_member(client);
    host->v1.server_name = client_server_name;
    client_catalog_init(&client->catalog, host->loop, client->upstream, &config->acl);
    const struct agent_catalog catalog = client_catalog_of(&client->catalog);
    struct http_options http = {.upstream = client->upstream};

    if (host_start_agent(host, &catalog, err) != 0) {
        return -1;
    }
    client_catalog_watch(&client->catalog, host->agent, config->node_name);
    return host_start_http(host, &http, err) != 0
               ? -1
               : client_dns_start(host, client->upstream, &client->dns, err);
}

static void client_stop(void *owner)
{
    struct client *client = owner;
    struct host *host = &client->host;

    host_stop_monitor(host);
    host_stop_agent(host);
    client_catalog_deinit(&client->catalog);
    client_dns_stop(client->dns);
    client->dns = NULL;
    host_stop_membership(host);
    host_stop_http(host);
    if (client->telling != NULL) {
        upstream_cancel(client->telling);
        client->telling = NULL;
    }
    upstream_free(client->upstream);
    client->upstream = NULL;
}

static void client_on_left(void *context)
{
    struct client *client = context;

    host_drain(&client->host);
}

static void client_on_noted(void *context, const struct upstream_answer *answer)
{
    struct client *client = context;

    client->telling = NULL;
    if (answer->status != 0) {
        client->paused_ms = 0;
    }
}

/* Tells the journal, if a server is there. */
static void client_note(struct client *client, const char *target)
{
    const struct upstream_request request = {
        .method = "PUT",
        .target = slice_from_text(target),
        .token = acl_secret_for(&client->host.config->acl, ACL_USE_AGENT),
        .body = SLICE_EMPTY};

    if (client->telling == NULL && upstream_server_name(client->upstream) != NULL) {
        client->telling = upstream_call(client->upstream, &request, client_on_noted, client);
    }
}

static void client_end(void *owner)
{
    struct client *client = owner;

    if (client->host.leaving) {
        agent_retire(client->host.agent);
        membership_leave(client->host.membership, client_on_left, client);
    } else {
        client_note(client, "/v1/internal/note"); /* The stop does not wait for the answer. */
        host_drain(&client->host);
    }
}

static void client_reload(void *owner, const struct config *config)
{
    const struct client *client = owner;

    client_dns_reload(client->dns, config);
}

static void client_on_credentials(void *owner, bool redial)
{
    struct client *client = owner;

    if (redial) {
        upstream_set_servers(client->upstream, NULL, 0);
        client_on_member(client);
    }
    client_dns_refresh(client->dns);
}

static void client_read_metrics(void *owner)
{
    (void)owner;
}

static void client_on_told(void *context, const struct upstream_answer *answer)
{
    struct client *client = context;

    (void)answer; /* A lost coordinate does little harm. */
    client->telling = NULL;
}

static void client_tell_coordinate(void *owner)
{
    struct client *client = owner;
    const struct coordinate own = v1_own_coordinate(&client->host.v1);
    struct buffer body = {0};

    v1_put_coordinate(&body, &own);
    if (client->telling == NULL && !body.failed) {
        const struct upstream_request request = {
            .method = "PUT",
            .target = SLICE_LITERAL("/v1/coordinate/update"),
            .token = acl_secret_for(&client->host.config->acl, ACL_USE_AGENT),
            .body = buffer_slice(&body),
            .repeatable = true};

        client->telling = upstream_call(client->upstream, &request, client_on_told, client);
    }
    buffer_deinit(&body);
}

/* From outside, a machine that stands still looks like one that is cut off. Only the agent can tell
 * the journal which it was. */
static void client_tick(void *owner, uint64_t elapsed_ms)
{
    struct client *client = owner;
    const uint64_t now_ms = uv_hrtime() / 1000000;
    char target[96];

    if (elapsed_ms >= CLIENT_PAUSE_MS && elapsed_ms > client->paused_ms) {
        client->paused_ms = elapsed_ms;
        client->woken_ms = now_ms;
    }
    if (client->paused_ms > 0) {
        (void)snprintf(target, sizeof(target), "/v1/internal/note?paused=%" PRIu64 "&ago=%" PRIu64,
                       client->paused_ms, duration_since_ms(client->woken_ms, now_ms));
        client_note(client, target);
    }
}

int client_run(struct config *config)
{
    static const struct host_role role = {.name = "agent",
                                          .start = client_start,
                                          .stop = client_stop,
                                          .end = client_end,
                                          .on_member = client_on_member,
                                          .on_back = client_on_back,
                                          .reload = client_reload,
                                          .on_credentials = client_on_credentials,
                                          .read_metrics = client_read_metrics,
                                          .tick = client_tick,
                                          .tell_coordinate = client_tell_coordinate};
    struct client *client = calloc(1, sizeof(*client));

    if (client == NULL) {
        (void)fprintf(stderr, "==> out of memory\n");
        config_free(config);
        return 1;
    }
    const int status = host_run(&client->host, &role, client, config);

    free(client);
    return status;
}
