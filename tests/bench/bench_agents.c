/* Runs thousands of client agents in one process, for tests/bench/overload:
 *
 *   bench_agents RELAYS CA_FILE GOSSIP_KEY SERVER_IP... < AGENTS
 *
 * Each input line is "NAME IP TOKEN RELAYS". The process runs the agents whose RELAYS equals its
 * argument. If that is 1, they serve HTTP on port 8500.
 *
 * The choice of servers, TLS, the certificate requests and the relay are the program's own modules.
 * This file replaces daemon/client/client.c. It sends heartbeats and the two blocking queries that
 * every agent has. The agents have no gossip, stream repair, health checks or DNS.
 *
 * Whenever the number of agents with a fit server changes, the program prints that number and the
 * seconds of CLOCK_MONOTONIC. It runs until it is killed. */

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "server/api/http/http.h"
#include "server/base/json.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/cluster/forward/blocking_query.h"
#include "server/consensus/consensus.h"
#include "server/gossip/membership.h"

/* The certificate requests take their servers from this file instead of from gossip. */
static size_t bench_count(const struct membership *membership);
static const struct member *bench_at(const struct membership *membership, size_t position);
static size_t bench_servers(const struct membership *membership, const struct member **out);
#define membership_count bench_count
#define membership_at bench_at
#define membership_peers bench_servers
#define membership_saved_servers bench_servers
#include "server/daemon/client_certificate.c"

enum {
    BENCH_AGENTS_MAX = 20000,
    BENCH_SERVERS_MAX = 9,
    BENCH_STARTING_MAX = 10, /* No agent starts while this many lack a fit server. */
    BENCH_REPORT_MS = 20,
    BENCH_EVENTS_MAX = 4,
    /* The remaining values are those of a client agent with the default configuration. */
    BENCH_TICK_MS = 1000,
    BENCH_HEARTBEAT_MS = 1500,
    BENCH_HOLD_MS = 7000,
    BENCH_WAIT_MS = 5 * 60 * 1000,
    BENCH_SERVER_PORT = 8300,
    BENCH_HTTP_PORT = 8500,
};

struct bench_agent {
    char name[64];
    char address[64];
    char id[UUID_TEXT_BYTES + 1];
    int relays;
    struct config config;
    struct trust trust;
    struct errmsg certificate_error;
    struct client_certificate certificate;
    struct upstream *upstream;
    struct http_server *http;
    struct blocking_query node, ties;
    struct upstream_call *heartbeat;
    uint64_t heartbeat_due_ms;
    uv_timer_t timer;
};

static struct {
    const char *ca_file;
    struct buffer gossip_key;
    struct member servers[BENCH_SERVERS_MAX];
    size_t server_count;
    struct bench_agent *agents[BENCH_AGENTS_MAX];
    size_t site_size; /* includes the agents of the other process */
    size_t agent_count, started_count, fit_count;
} bench;

static void require(bool condition, const char *problem)
{
    if (!condition) {
        (void)fprintf(stderr, "bench_agents: %s\n", problem);
        exit(2);
    }
}

/* --- the replacements for libuv's wait ---
 *
 * A real agent does not wait for the handshakes of the others before it runs its timers. Each event
 * loop iteration therefore gets only a few events. */

int epoll_pwait(int fd, struct epoll_event *events, int count, int timeout_ms, const sigset_t *mask)
{
    if (count > BENCH_EVENTS_MAX) {
        count = BENCH_EVENTS_MAX;
    }
    return (int)syscall(SYS_epoll_pwait, fd, events, count, timeout_ms, mask, _NSIG / 8);
}

int epoll_wait(int fd, struct epoll_event *events, int count, int timeout_ms)
{
    return epoll_pwait(fd, events, count, timeout_ms, NULL);
}

/* --- the replacements for membership.h, in which all servers are alive --- */

static size_t bench_count(const struct membership *membership)
{
    (void)membership;
    return bench.server_count;
}

static const struct member *bench_at(const struct membership *membership, size_t position)
{
    (void)membership;
    return &bench.servers[position];
}

static size_t bench_servers(const struct membership *membership, const struct member **out)
{
    *out = bench.servers;
    return bench_count(membership);
}

/* --- one agent --- */

static struct slice gossip_key_at(void *context, size_t position)
{
    (void)context;
    if (position > 0) {
        return SLICE_EMPTY;
    }
    return buffer_slice(&bench.gossip_key);
}

static struct slice agent_token(const struct bench_agent *agent)
{
    return acl_secret_for(&agent->config.acl, ACL_USE_AGENT);
}

/* A request that the servers reject is cheap, and would falsify the figures. */
static void agent_on_response(void *context, const struct upstream_response *response)
{
    (void)context;
    require(response->status / 100 != 4, "a server has rejected an agent's request");
}

static void agent_on_heartbeat(void *context, const struct upstream_response *response)
{
    struct bench_agent *agent = context;

    agent->heartbeat = NULL;
    agent_on_response(agent, response);
}

static void agent_send_heartbeat(struct bench_agent *agent)
{
    char target[96];

    if (upstream_server_name(agent->upstream) == NULL) {
        return;
    }
    (void)snprintf(target, sizeof(target), "/v1/internal/heartbeat?id=%s&state=%d", agent->id,
                   CONSENSUS_AGENT_SYNCED);
    const struct upstream_request request = {
        .method = "GET", .target = slice_from_text(target), .token = agent_token(agent)};

    upstream_cancel(agent->heartbeat);
    agent->heartbeat = upstream_call(agent->upstream, &request, agent_on_heartbeat, agent);
    agent->heartbeat_due_ms = uv_now(uv_default_loop()) + BENCH_HEARTBEAT_MS;
}

static struct slice agent_prepare_node(void *context, struct buffer *target)
{
    const struct bench_agent *agent = context;

    buffer_printf(target, "/v1/internal/node/%s?page=", agent->name);
    return agent_token(agent);
}

static struct slice agent_prepare_ties(void *context, struct buffer *target)
{
    const struct bench_agent *agent = context;

    buffer_printf(target, "/v1/internal/ties/%s", agent->name);
    return agent_token(agent);
}

static void agent_on_connected(void *context)
{
    struct bench_agent *agent = context;

    blocking_query_restart(&agent->ties, 0);
    agent_send_heartbeat(agent);
}

static int agent_install(void *context, const struct issued_certificate *issued, struct errmsg *err)
{
    const struct bench_agent *agent = context;

    return tls_context_use(agent->trust.certified, issued->certificate, issued->key, err);
}

static void agent_on_issued(void *context)
{
    struct bench_agent *agent = context;
    struct upstream_server servers[BENCH_SERVERS_MAX];

    for (size_t i = 0; i < bench.server_count; i++) {
        const struct member *server = &bench.servers[i];

        servers[i] = (struct upstream_server){.id = server->id,
                                              .name = server->address,
                                              .address = server->address,
                                              .port = server->server_port};
    }
    upstream_set_servers(agent->upstream, servers, bench.server_count);
    if (upstream_server_name(agent->upstream) == NULL) {
        upstream_reconnect(agent->upstream);
    }
    if (agent->node.running) {
        return;
    }
    struct blocking_query_options query = {.loop = uv_default_loop(),
                                           .upstream = agent->upstream,
                                           .wait_ms = BENCH_WAIT_MS,
                                           .context = agent,
                                           .prepare = agent_prepare_node,
                                           .on_response = agent_on_response};

    blocking_query_start(&agent->node, &query);
    query.prepare = agent_prepare_ties;
    blocking_query_start(&agent->ties, &query);
}

/* Follows client_tick. */
static void agent_on_tick(uv_timer_t *timer)
{
    struct bench_agent *agent = timer->data;

    if (agent->heartbeat == NULL && uv_now(timer->loop) >= agent->heartbeat_due_ms) {
        agent_send_heartbeat(agent);
    }
    upstream_tick(agent->upstream);
    blocking_query_tick(&agent->node);
    blocking_query_tick(&agent->ties);
    upstream_set_crowd(agent->upstream, bench.site_size, agent->relays);
    if (upstream_take_refusal(agent->upstream)) {
        client_certificate_note_refusal(&agent->certificate);
    }
    client_certificate_tick(&agent->certificate, upstream_server_name(agent->upstream) != NULL);
}

static void agent_start_http(struct bench_agent *agent)
{
    static const struct http_route *const routes[] = {http_relay_routes, NULL};
    const struct http_options options = {.loop = uv_default_loop(),
                                         .node_name = agent->name,
                                         .addresses = agent->address,
                                         .port = BENCH_HTTP_PORT,
                                         .routes = routes,
                                         .datacenter = agent->config.datacenter,
                                         .spool_dir = ".",
                                         .acl = &agent->config.acl,
                                         .limits = {.client_conns_max = 200},
                                         .upstream = agent->upstream};
    struct errmsg err;

    require(http_server_new(&options, &agent->http, &err) == 0, err.text);
}

static void agent_start(struct bench_agent *agent)
{
    static char datacenter[] = "dc1";
    uv_loop_t *loop = uv_default_loop();
    const struct uuid id = random_uuid();
    const struct tls_options tls = {.ca_file = bench.ca_file, .own_authorities = true};
    const struct upstream_options upstream = {.loop = loop,
                                              .datacenter = datacenter,
                                              .node_name = agent->name,
                                              .trust = &agent->trust,
                                              .hold_ms = BENCH_HOLD_MS};
    const struct client_certificate_options certificate = {.loop = loop,
                                                           .config = &agent->config,
                                                           .trust = &agent->trust,
                                                           .error = &agent->certificate_error,
                                                           .context = agent,
                                                           .install = agent_install,
                                                           .on_issued = agent_on_issued};
    struct errmsg err;
    uint16_t phase;

    uv_update_time(loop); /* The earlier starts must not count against this agent's timeouts. */
    uuid_format(&id, agent->id);
    agent->config.datacenter = datacenter;
    agent->config.node_name = agent->name;
    agent->config.auto_encrypt.tls = true;
    agent->trust = (struct trust){.verify_outgoing = true,
                                  .verify_server_hostname = true,
                                  .server_name = "server.dc1.consul",
                                  .keys = {.at = gossip_key_at},
                                  .key_outgoing = true};
    require(stream_address(agent->address, 0, &agent->trust.source) == 0, "an invalid address");
    require(tls_context_new(&tls, &agent->trust.certified, &err) == 0, err.text);
    require(upstream_new(&upstream, &agent->upstream, &err) == 0, err.text);
    upstream_watch(agent->upstream, agent_on_connected, agent);
    client_certificate_start(&agent->certificate, &certificate);
    client_certificate_tick(&agent->certificate, false);
    if (agent->relays) {
        agent_start_http(agent);
    }
    random_bytes(&phase, sizeof(phase));
    (void)uv_timer_init(loop, &agent->timer);
    agent->timer.data = agent;
    (void)uv_timer_start(&agent->timer, agent_on_tick, phase % BENCH_TICK_MS, BENCH_TICK_MS);
}

/* --- all agents --- */

static void bench_on_timer(uv_timer_t *timer)
{
    size_t fit_count = 0;

    (void)timer;
    for (size_t i = 0; i < bench.started_count; i++) {
        fit_count += upstream_has_fit_server(bench.agents[i]->upstream);
    }
    if (fit_count != bench.fit_count) {
        bench.fit_count = fit_count;
        (void)printf("fit %zu %.3f\n", fit_count, (double)uv_hrtime() / 1e9);
        (void)fflush(stdout);
    }
    while (bench.started_count < bench.agent_count &&
           bench.started_count < fit_count + BENCH_STARTING_MAX) {
        agent_start(bench.agents[bench.started_count++]);
    }
}

static void bench_read_agents(const char *wanted)
{
    char line[1024];
    char token[256];
    char relays[2];

    while (fgets(line, sizeof(line), stdin) != NULL) {
        struct bench_agent *agent = calloc(1, sizeof(*agent));

        require(agent != NULL && bench.agent_count < BENCH_AGENTS_MAX, "too many agents");
        require(sscanf(line, "%63s %63s %255s %1s", agent->name, agent->address, token, relays) ==
                        4 &&
                    slice_copy_text(slice_from_text(token), agent->config.acl.tokens[ACL_USE_AGENT],
                                    ACL_SECRET_BYTES_MAX + 1),
                "a malformed line");
        agent->relays = relays[0] == '1';
        bench.site_size++;
        if (strcmp(relays, wanted) == 0) {
            bench.agents[bench.agent_count++] = agent;
        } else {
            free(agent);
        }
    }
}

int main(int argc, char **argv)
{
    struct errmsg err;
    uv_timer_t timer;

    require(argc > 4 && argc - 4 <= BENCH_SERVERS_MAX,
            "usage: bench_agents RELAYS CA_FILE GOSSIP_KEY SERVER_IP... < AGENTS");
    bench.ca_file = argv[2];
    require(json_base64_decode(&bench.gossip_key, slice_from_text(argv[3]), &err), err.text);
    for (int i = 4; i < argc; i++) {
        struct member *server = &bench.servers[bench.server_count++];

        server->id = random_uuid();
        server->status = MEMBER_ALIVE;
        server->server_port = BENCH_SERVER_PORT;
        (void)snprintf(server->address, sizeof(server->address), "%s", argv[i]);
    }
    bench_read_agents(argv[1]);
    (void)signal(SIGPIPE, SIG_IGN);
    log_level_set(LOG_ERROR);
    (void)uv_timer_init(uv_default_loop(), &timer);
    (void)uv_timer_start(&timer, bench_on_timer, 0, BENCH_REPORT_MS);
    return uv_run(uv_default_loop(), UV_RUN_DEFAULT);
}
