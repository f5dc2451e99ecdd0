/* Serves the requests that client agents forward to the server port.
 *
 * Each agent uses one multiplexed connection for all its requests. The connection starts with a
 * hello, which has a u8 feature level, the datacenter and the agent's node name. Each name is a u8
 * length followed by the text.
 *
 * Each channel carries one request and its response. The request is preceded by the address of the
 * original client, as a u8 length and 4 or 16 bytes. The response ends when the channel ends. If
 * the server closes a channel without responding, the agent retries the request on another server
 * if that is safe.
 *
 * A server of another datacenter connects in the same way, and adds its datacenter to the hello.
 *
 * The server reports on the connection whether it is fit to serve (consensus_fitness), and the
 * agent chooses its server accordingly.
 *
 * A connection could stay open for months. The server therefore ends it if it would not accept it
 * any more, because the host or a gossip key has been removed. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"
#include "server/api/http/http_relay.h"
#include "server/base/log.h"
#include "server/net/address.h"
#include "server/net/hello.h"
#include "server/net/port.h"
#include "session/session.h"

#define LOG_MODULE "agent.server"

enum {
    /* The server checks whether it is fit to serve agents at least this often, even if
     * http_server_check_fitness is not called. */
    AGENTS_TICK_MS = 500,
    AGENTS_REVIEW_MS = 2000, /* The interval at which connections are checked for authorization. */
    /* The time that the open requests of a dismissed connection get to complete. */
    AGENTS_DISMISSED_MS = 10 * 1000,
    /* An agent repeats a denied write at each full sync. The longest interval between two is 13.75
     * minutes, with GOSSIP_MEMBERS_MAX members (agent_cluster_size). */
    AGENTS_DENIED_MS = 15 * 60 * 1000,
};

struct http_agent {
    LIST_ENTRY(http_agent) entry;
    struct http_server *http;
    struct mux_conn *mux_conn; /* NULL if the connection has ended or is not multiplexed. */
    /* Accounts for the resources of all requests that this agent forwards, as if they came from one
     * client address. */
    struct http_client client;
    /* Reference count: one for the multiplexed connection and one for each http_conn. */
    size_t references;
    char node[256];
    bool remote;           /* The peer is a server of another datacenter. */
    uint64_t key_removals; /* http_server.key_removals when the connection was accepted. */
    uint64_t end_ms;       /* When the connection is closed, or 0 unless it has been dismissed. */
    uint64_t denied_until_ms; /* See http_agent_is_denied. */

    /* Translates the agent's protocol, such as Consul's RPC, to HTTP. NULL for a Proconsul agent,
     * which sends HTTP. */
    const struct http_adapter *adapter;
    void *context;               /* The adapter's context. */
    struct budget_charge charge; /* Keeps the peer's budget alive for the channels. */
};

/* The part of an HTTP response that the adapter has yet to translate, and its output so far. */
struct http_translation {
    struct http_body *body; /* A reference, or NULL. */
    size_t at;
    struct buffer reply;
};

static void translation_end(struct http_conn *conn)
{
    if (conn->translation != NULL) {
        http_body_unref(conn->translation->body);
        buffer_deinit(&conn->translation->reply);
        free(conn->translation);
        conn->translation = NULL;
    }
}

static void agent_release(struct http_agent *agent)
{
    if (--agent->references == 0) {
        budget_release(&agent->charge);
        free(agent);
    }
}

void http_agent_forget(struct http_conn *conn)
{
    free(conn->private.remote_node); /* A channel carries only one request. */
    if (conn->call != NULL) {
        translation_end(conn);
        conn->agent->adapter->forget(conn->call);
        free(conn->call);
    }
    if (conn->agent != NULL) {
        agent_release(conn->agent);
    }
}

const char *http_agent_node(const struct http_request *request)
{
    if (request->conn->agent == NULL) {
        return NULL;
    }
    return request->private->remote_node != NULL ? request->private->remote_node
                                                 : request->conn->agent->node;
}

bool http_is_remote(const struct http_request *request)
{
    return request->conn->agent != NULL && request->conn->agent->remote;
}

void http_agent_note_denial(const struct http_request *request)
{
    if (request->conn->agent != NULL &&
        slice_equal(request->path, SLICE_LITERAL("/v1/internal/catalog"))) {
        request->conn->agent->denied_until_ms =
            uv_now(request->conn->http->loop) + AGENTS_DENIED_MS;
    }
}

bool http_agent_is_denied(const struct http_conn *conn)
{
    return conn->agent != NULL && uv_now(conn->http->loop) < conn->agent->denied_until_ms;
}

bool http_agent_take_address(struct http_conn *conn)
{
    const size_t size = conn->in.size == 0 ? 0 : (size_t)(unsigned char)conn->in.data[0];

    if (size != 4 && size != 16) {
        http_conn_close(conn);
        return false;
    }
    if (conn->in.size < 1 + size) {
        return false;
    }
    memcpy(conn->request.caller.address, conn->in.data + 1, size);
    conn->addressed = true;
    conn->on_loopback =
        !conn->agent->remote && address_is_loopback(conn->request.caller.address, size);
    conn->in.size -= 1 + size;
    memmove(conn->in.data, conn->in.data + 1 + size, conn->in.size);
    return conn->in.size > 0;
}

bool http_is_call(const struct http_request *request)
{
    return request->conn->call != NULL || request->private->of_call;
}

bool http_call_hear(struct http_conn *conn, struct buffer *input, size_t count)
{
    const struct http_agent *agent = conn->agent;
    struct buffer request = {0};

    input->size -= count;
    bool ok = agent->adapter->hear(
        agent->context, conn->call,
        count == 0 ? SLICE_EMPTY : slice_from(input->data + input->size, count), &request);

    buffer_append_slice(input, buffer_slice(&request));
    ok = ok && !request.failed && !input->failed;
    if (!ok) {
        http_conn_close(conn);
    } else if (request.size > 0) {
        ok = http_conn_charge(conn); /* The request can be several times as large as the call. */
    } else if (conn->state == HTTP_CONN_HEAD && count == 0) {
        /* The peer closed its side between two RPC calls, which is a graceful close, so close ours
         * too. */
        (void)stream_shutdown(&conn->stream);
    } else if (conn->state == HTTP_CONN_HEAD && conn->deadline_ms == UINT64_MAX) {
        http_conn_set_deadline(conn, HTTP_BODY_TIMEOUT_MS);
    }
    buffer_deinit(&request);
    return ok;
}

static void translation_run(struct http_conn *conn)
{
    const struct http_agent *agent = conn->agent;
    struct http_translation *translation = conn->translation;
    struct http_body *body = translation->body;

    while (body != NULL && translation->at < body->bytes.size) {
        const size_t size = min_u64(body->bytes.size - translation->at, HTTP_CALL_STEP_BYTES);
        const struct slice step = slice_from(body->bytes.data + translation->at, size);

        translation->at += size;
        if (!agent->adapter->say(agent->context, conn->call, step, &translation->reply)) {
            http_conn_close(conn);
            return;
        }
        if (translation->at < body->bytes.size && http_defer(conn, translation_run)) {
            /* The connection waits as it does for a client that is reading, but has no deadline. */
            http_conn_set_state(conn, HTTP_CONN_WRITE);
            conn->deadline_ms = UINT64_MAX;
            if (http_conn_charge(conn) && !http_body_charge(body, conn)) {
                http_conn_close(conn);
            }
            return;
        }
    }
    struct http_body *reply = translation->reply.failed ? NULL : http_body_new(&translation->reply);

    translation_end(conn);
    if (reply == NULL) {
        http_conn_close(conn);
    } else if (http_conn_charge(conn)) {
        http_conn_write(conn, SLICE_EMPTY, reply);
    }
    http_body_unref(reply);
}

void http_call_say(struct http_conn *conn, struct slice head, struct http_body *body)
{
    const struct http_agent *agent = conn->agent;

    assert(conn->translation == NULL);
    conn->translation = calloc(1, sizeof(*conn->translation));
    if (conn->translation == NULL ||
        (head.size > 0 &&
         !agent->adapter->say(agent->context, conn->call, head, &conn->translation->reply))) {
        http_conn_close(conn);
        return;
    }
    conn->translation->body = body == NULL ? NULL : http_body_ref(body);
    translation_run(conn);
}

size_t http_call_cost(const struct http_conn *conn)
{
    const struct http_translation *translation = conn->translation;
    /* The reply will grow by about the rest of the body. Other responses must not take that memory.
     */
    const size_t rest = translation == NULL || translation->body == NULL
                            ? 0
                            : translation->body->bytes.size - translation->at;

    return conn->agent->adapter->state_bytes + conn->agent->adapter->cost(conn->call) + rest;
}

bool http_call_responded(struct http_conn *conn)
{
    const size_t before = conn->ahead.size;

    if (!conn->agent->adapter->resume(conn->agent->context, conn->call, &conn->ahead) ||
        conn->ahead.failed) {
        http_conn_close(conn);
        return false;
    }
    return conn->ahead.size == before || http_conn_charge(conn);
}

/* Attaches a connection to the agent and starts reading. Its stream must already be open. */
static void agent_adopt(struct http_agent *agent, struct http_conn *conn)
{
    agent->references++;
    agent->client.count++;
    conn->agent = agent;
    budget_attach(&conn->charge, agent->charge.budget);
    conn->client = &agent->client;
    memcpy(conn->request.caller.address, agent->client.address, sizeof(agent->client.address));
    if ((agent->adapter != NULL && (conn->call = calloc(1, agent->adapter->state_bytes)) == NULL) ||
        stream_read_start(&conn->stream) != 0) {
        http_conn_close(conn);
    } else if (http_conn_charge(conn)) {
        http_conn_set_deadline(conn, HTTP_HEADER_TIMEOUT_MS);
    }
}

static void agent_report_fitness(struct http_agent *agent, enum consensus_fitness fitness)
{
    const uint32_t cluster =
        hello_cluster_bits(consensus_cluster_id(agent->http->options.consensus));

    /* A report without the cluster must be repeated, like that of an unfit server. */
    agent->http->unfit_reported |= fitness != CONSENSUS_FIT || cluster == 0;
    mux_conn_set_status(agent->mux_conn,
                        cluster | (fitness == CONSENSUS_FIT ? 0 : HELLO_SERVER_UNFIT));
}

static bool agent_is_removed(const struct http_agent *agent)
{
    const struct http_options *options = &agent->http->options;

    return !agent->remote && options->is_removed != NULL &&
           options->is_removed(options->gate_context, agent->node);
}

static int agent_on_hello(struct mux_conn *mux_conn, struct slice bytes)
{
    struct http_agent *agent = mux_conn_context(mux_conn);
    struct hello_agent hello;
    struct slice origin = SLICE_EMPTY;
    const int size =
        agent->remote ? hello_remote_get(bytes, &hello, &origin) : hello_agent_get(bytes, &hello);

    if (size < 0) {
        log_write(LOG_WARN, LOG_MODULE, "rejected a client agent that sent a malformed handshake");
        return -MUX_BAD_HELLO;
    }
    if (size == 0) {
        return 0;
    }
    if (!slice_equal_nocase(hello.datacenter, slice_from_text(agent->http->options.datacenter))) {
        log_write(LOG_WARN, LOG_MODULE,
                  "rejected a client agent from another datacenter; check its datacenter setting: "
                  "node=%.*s datacenter=%.*s",
                  (int)hello.node.size, hello.node.data, (int)hello.datacenter.size,
                  hello.datacenter.data);
        return -MUX_OTHER_DATACENTER;
    }
    const char *objection = agent->remote ? port_remote_objection(agent->http->mux_conns.trust,
                                                                  mux_conn_socket(mux_conn), origin)
                                          : NULL;

    if (objection != NULL) {
        log_write(
            LOG_WARN, LOG_MODULE,
            "rejected a server of another datacenter: node=%.*s datacenter=%.*s reason=\"%s\"",
            (int)hello.node.size, hello.node.data, (int)origin.size, origin.data, objection);
        return -MUX_BAD_HELLO;
    }
    /* The copy cannot fail. The hello stores the name's length in one byte, and the buffer has
     * 256. */
    (void)slice_copy_text(hello.node, agent->node, sizeof(agent->node));
    if (agent_is_removed(agent)) {
        log_write(LOG_WARN, LOG_MODULE,
                  "rejected the agent of a host that was removed from the site; stop it: node=%s",
                  agent->node);
        return -HELLO_HOST_REMOVED;
    }
    log_write(LOG_DEBUG, LOG_MODULE, "an agent has connected: node=%s feature_level=%d",
              agent->node, hello.level);
    agent_report_fitness(agent, consensus_fitness(agent->http->options.consensus));
    return size;
}

static void agent_on_channel(struct mux_conn *mux_conn)
{
    struct http_agent *agent = mux_conn_context(mux_conn);
    struct http_conn *conn = http_conn_new_channel(agent->http);

    if (conn == NULL) {
        /* Out of memory. Returning without mux_conn_accept refuses the channel, and the agent
         * retries the request. */
        return;
    }
    mux_conn_accept(mux_conn, &conn->stream, &http_stream_handlers, conn);
    agent_adopt(agent, conn);
}

static void agent_on_down(struct mux_conn *mux_conn, const char *reason)
{
    struct http_agent *agent = mux_conn_context(mux_conn);

    if (agent->node[0] != '\0') {
        log_write(LOG_DEBUG, LOG_MODULE, "client agent disconnected: node=%s reason=\"%s\"",
                  agent->node, reason);
    }
    agent->mux_conn = NULL;
    LIST_REMOVE(agent, entry);
    agent_release(agent);
}

/* Returns true if the agent's node has a session, or if the store cannot be read. */
static bool agent_may_have_session(const struct http_agent *agent)
{
    struct store_txn txn;
    struct session_scan scan;
    struct session session;

    store_read_begin(agent->http->options.store, &txn);
    session_scan_begin_node(&scan, &txn, slice_from_text(agent->node));
    const bool has_session = session_scan_next(&scan, &session);

    session_scan_end(&scan);
    return store_read_end(&txn) != STORE_OK || has_session;
}

static bool agent_is_server(const struct http_agent *agent)
{
    struct consensus_peer peers[CONSENSUS_HEALTH_MAX];
    const size_t count =
        consensus_peers(agent->http->options.consensus, peers, CONSENSUS_HEALTH_MAX);

    for (size_t i = 0; i < count; i++) {
        if (strcmp(peers[i].name, agent->node) == 0) {
            return true;
        }
    }
    return agent->remote;
}

/* After a stall, the hosts with a session go first, because Patroni may be about to give up. So do
 * the servers, which may relay its requests. */
static bool agent_yields(struct mux_conn *mux_conn)
{
    const struct http_agent *agent = mux_conn_context(mux_conn);

    return !agent_is_server(agent) && !agent_may_have_session(agent);
}

/* An agent that announces that it is going away closes the connection itself. */
static const struct mux_conn_handlers agent_mux_conn_handlers = {
    .on_hello = agent_on_hello,
    .yields = agent_yields,
    .on_channel = agent_on_channel,
    .on_down = agent_on_down,
};

static const struct mux_conn_handlers adapter_mux_conn_handlers = {
    .on_channel = agent_on_channel,
    .on_down = agent_on_down,
};

/* Counts the removal of a gossip key since the last call, if these keys authenticate agents. */
static void agents_follow_keys(struct http_server *http)
{
    const struct trust *trust = http->mux_conns.trust;
    uint64_t hashes[KEYRING_KEYS_MAX] = {0};
    size_t count = 0, kept = 0;

    if (trust == NULL || !trust->key_incoming ||
        (trust->verify_incoming && trust->verify_server_hostname)) {
        return;
    }
    for (; count < KEYRING_KEYS_MAX; count++) {
        const struct slice key = trust->keys.at(trust->keys.context, count);

        if (key.size == 0) {
            break;
        }
        hashes[count] = hash_slice(HASH_INITIAL, key);
        for (size_t i = 0; i < http->key_count; i++) {
            if (http->key_hashes[i] == hashes[count]) {
                kept++;
            }
        }
    }
    if (kept < http->key_count) {
        http->key_removals++;
    }
    memcpy(http->key_hashes, hashes, sizeof(hashes));
    http->key_count = count;
}

static void agent_new(struct http_server *http, struct stream *stream,
                      const struct http_adapter *adapter, void *context, bool remote)
{
    struct http_agent *agent = malloc(sizeof(*agent));
    struct sockaddr_storage from;
    struct http_conn *conn;

    if (agent == NULL) {
        return;
    }
    agents_follow_keys(http);
    /* http_client_put frees a client whose connection count drops to 0. This client is embedded in
     * the agent and must not be freed that way, so its count starts at 1. */
    *agent = (struct http_agent){.http = http,
                                 .references = 1,
                                 .client.count = 1,
                                 .remote = remote,
                                 .key_removals = http->key_removals,
                                 .adapter = adapter,
                                 .context = context};
    budget_attach(&agent->charge, stream_budget(stream));
    if (adapter != NULL && stream_peer(stream, &from) == 0) {
        stream_address_bytes(&from, agent->client.address);
    }
    if (adapter == NULL || adapter->multiplexed) {
        agent->mux_conn = mux_conn_take(
            &http->mux_conns, stream,
            adapter == NULL ? &agent_mux_conn_handlers : &adapter_mux_conn_handlers, agent);
    } else if ((conn = http_conn_new(http)) != NULL) {
        if (stream_take(&conn->stream, stream, &http_stream_handlers, conn) == 0) {
            agent_adopt(agent, conn);
        } else {
            http_conn_close(conn);
        }
    }
    if (agent->mux_conn != NULL) {
        LIST_INSERT_HEAD(&http->agents, agent, entry);
    } else {
        agent_release(agent);
    }
}

bool http_server_agent_address(const struct http_server *http, const char *node,
                               struct sockaddr_storage *out)
{
    const struct http_agent *agent;

    LIST_FOREACH(agent, &http->agents, entry)
    {
        if (!agent->remote && strcmp(agent->node, node) == 0) {
            return stream_peer(mux_conn_socket(agent->mux_conn), out) == 0;
        }
    }
    return false;
}

void http_server_take(struct http_server *http, struct stream *stream,
                      const struct http_adapter *adapter, void *context)
{
    agent_new(http, stream, adapter, context, false);
}

static void agents_take(void *context, struct stream *stream)
{
    agent_new(context, stream, NULL, NULL, false);
}

static void agents_take_remote(void *context, struct stream *stream)
{
    agent_new(context, stream, NULL, NULL, true);
}

/* Makes Consul's agents use another server. Such an agent changes servers only after an error
 * response, which its next call gets. Its waiting reads end now, so that it makes that call. */
static void agents_dismiss_consul(struct http_server *http)
{
    struct http_conn *next;

    for (struct http_conn *conn = http->conns; conn != NULL; conn = next) {
        next = conn->next;
        if (conn->call != NULL && conn->state == HTTP_CONN_BUSY) {
            http_read_abandon(&conn->request);
        }
    }
}

/* Closes the connection and releases its reference to `agent`. */
static void agent_end(struct http_agent *agent)
{
    LIST_REMOVE(agent, entry);
    mux_conn_end(agent->mux_conn);
    agent_release(agent);
}

/* The server does not know which gossip key a connection has used, so a removal affects all older
 * ones. A host with a session keeps its connection. It may be a healthy primary that has missed the
 * new key, and Patroni would demote it. */
static bool agent_may_lack_key(const struct http_agent *agent)
{
    if (agent->key_removals == agent->http->key_removals) {
        return false;
    }
    return agent->remote || !agent_may_have_session(agent);
}

/* Dismisses the connections that may no longer be authorized. As at a shutdown, open requests
 * continue, and an agent that is still authorized connects again. */
static void agents_review(struct http_server *http)
{
    const uint64_t now_ms = uv_now(http->loop);
    struct http_agent *next;

    if (now_ms < http->review_due_ms) {
        return;
    }
    http->review_due_ms = now_ms + AGENTS_REVIEW_MS;
    agents_follow_keys(http);
    for (struct http_agent *agent = LIST_FIRST(&http->agents); agent != NULL; agent = next) {
        next = LIST_NEXT(agent, entry);
        /* An agent cannot be warned before its hello, and would lose its open requests. */
        if (agent->adapter != NULL || agent->node[0] == '\0') {
            continue;
        }
        if (agent->end_ms == 0 && (agent_may_lack_key(agent) || agent_is_removed(agent))) {
            agent->end_ms = now_ms + AGENTS_DISMISSED_MS;
            mux_conn_go_away(agent->mux_conn);
        } else if (agent->end_ms != 0 && now_ms >= agent->end_ms) {
            agent_end(agent);
        }
    }
}

/* Reviews the agents' connections, and reports changes of this server's fitness to them. */
static void agents_on_timer(uv_timer_t *timer)
{
    struct http_server *http = timer->data;
    const enum consensus_fitness fitness = consensus_fitness(http->options.consensus);
    const bool changed = fitness != http->fitness;
    struct http_agent *agent;

    http->fitness = fitness;
    agents_review(http);
    if (fitness == CONSENSUS_FIT && !http->unfit_reported) {
        return;
    }
    http->unfit_reported = false;
    LIST_FOREACH(agent, &http->agents, entry)
    {
        /* An agent that has not sent its hello yet gets the report in reply to it. */
        /* NOLINTNEXTLINE(clang-analyzer-unix.Malloc): agent_end unlinks before it frees. */
        if (agent->adapter == NULL && agent->node[0] != '\0') {
            agent_report_fitness(agent, fitness);
        }
    }
    /* Without a leader, agents are dismissed only once. An agent that comes back has found no
     * better server, and still needs stale reads. */
    if (fitness == CONSENSUS_UNFIT_OTHERS_FIT ||
        (fitness == CONSENSUS_UNFIT_LEADERLESS && changed)) {
        agents_dismiss_consul(http);
    }
    /* During an election no server is fit. The others then hold a write, but this one would refuse
     * it, so agents must not fall back on it. */
    if (consensus_expects_removal(http->options.consensus)) {
        http_agents_drain(http);
    }
}

void http_server_check_fitness(struct http_server *http)
{
    if (http->serves_agents && uv_is_active((uv_handle_t *)&http->agents_timer)) {
        (void)uv_timer_start(&http->agents_timer, agents_on_timer, 0, AGENTS_TICK_MS);
    }
}

void http_server_serve_agents(struct http_server *http, struct port *port)
{
    assert(http->port == NULL);
    http->port = port;
    http->handles += 2;
    http->serves_agents = true;
    /* Neither initializing nor starting the timer can fail. */
    (void)uv_timer_init(http->loop, &http->agents_timer);
    http->agents_timer.data = http;
    (void)uv_timer_start(&http->agents_timer, agents_on_timer, AGENTS_TICK_MS, AGENTS_TICK_MS);
    mux_conns_init(&http->mux_conns, http->loop);
    http->mux_conns.trust = port_trust(port);
    port_serve(port, PORT_BYTE_AGENT, agents_take, http);
    port_serve(port, PORT_BYTE_REMOTE, agents_take_remote, http);
}

void http_agents_drain(struct http_server *http)
{
    struct http_agent *agent;

    if (http->serves_agents) {
        (void)uv_timer_stop(&http->agents_timer);
    }

    if (http->port != NULL) {
        port_serve(http->port, PORT_BYTE_AGENT, NULL, NULL);
        port_serve(http->port, PORT_BYTE_REMOTE, NULL, NULL);
        http->port = NULL;
    }
    /* Consul agents would just reconnect. They change servers only after an error response. */
    LIST_FOREACH(agent, &http->agents, entry)
    {
        if (agent->adapter == NULL) {
            mux_conn_go_away(agent->mux_conn);
        }
    }
}

void http_agents_hang_up(struct http_server *http)
{
    for (struct http_agent *agent = LIST_FIRST(&http->agents), *next; agent != NULL; agent = next) {
        next = LIST_NEXT(agent, entry);
        if (agent->adapter != NULL) {
            agent_end(agent);
        }
    }
}

static void agents_on_closed(struct mux_conns *mux_conns)
{
    http_server_release(CONTAINER_OF(mux_conns, struct http_server, mux_conns));
}

void http_agents_close(struct http_server *http, uv_close_cb closed)
{
    if (!http->serves_agents) {
        return;
    }
    for (struct http_agent *agent = LIST_FIRST(&http->agents), *next; agent != NULL; agent = next) {
        next = LIST_NEXT(agent, entry);
        agent_end(agent);
    }
    uv_close((uv_handle_t *)&http->agents_timer, closed);
    mux_conns_close(&http->mux_conns, agents_on_closed);
}
