/* Forwards the requests that a client agent cannot serve itself to a server, and returns the
 * response. If the server sends only the changed part of a watched response, the agent rebuilds the
 * whole one (http_kept.h). upstream.h chooses the server and fails over to another one. A server
 * forwards requests to other datacenters in the same way (http_remote.c), and to another server
 * while it cannot serve them itself.
 *
 * A short body is buffered before the request is sent, so that the request can be retried. A body
 * that is long or of unknown length is streamed. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"
#include "server/api/http/http_relay.h"
#include "server/api/http/http_timeouts.h"
#include "server/cluster/forward/upstream.h"

/* The memory that a streamed request body is assumed to hold while it is forwarded. */
enum { RELAY_STREAMED_BYTES = 512 * 1024 };
enum {
    RELAY_CHUNK_BYTES =
        64 * 1024, /* A client's connection holds this much of a relayed response. */
    /* Maximum memory that an agent reserves for the unread parts of relayed responses. */
    RELAY_RESERVED_BYTES_MAX = 44 * 1024 * 1024,
    /* Small responses, and clients that have no other in progress, may exceed that by this much. */
    RELAY_EXTRA_BYTES = 16 * 1024 * 1024,
};
static_assert(RELAY_RESERVED_BYTES_MAX + RELAY_EXTRA_BYTES < MUX_CONN_HELD_BYTES_MAX,
              "Patroni's responses need the rest");

struct http_relay {
    struct http_conn *conn;
    /* The request's exchange with the server. NULL once the exchange has ended. */
    struct upstream_exchange *exchange;
    struct buffer head;  /* Buffers the response head until it is complete. */
    bool headed;         /* The response head has been passed to the client. */
    bool may_wait;       /* The request may be sent again if there is no memory for its response. */
    bool reserved;       /* http_server.relay_reserved_bytes includes `window_bytes`. */
    size_t window_bytes; /* What the server sends of the response before the client reads it. */
    bool partial;        /* `head` collects a whole response that lacks a part of its body. */
    struct http_kept_query kept;
};

static void relay_on_free(struct http_request *request)
{
    struct http_relay *relay = request->private->relay;

    request->private->relay = NULL;
    if (relay->reserved) {
        request->conn->client->relays--;
        request->conn->http->relay_reserved_bytes -= relay->window_bytes;
    }
    if (relay->exchange != NULL) {
        upstream_close(relay->exchange);
    }
    buffer_deinit(&relay->head);
    http_kept_query_end(request->conn->http, &relay->kept);
    free(relay);
}

/* Called when the client disconnects. The cleanup happens in relay_on_free, which runs next. */
static void relay_on_cancel(struct http_request *request)
{
    (void)request;
}

/* --- memory for the response --- */

/* Reserves the memory for what the server may send while the client does not read. Beyond
 * MUX_CONN_HELD_BYTES_MAX, the channel would be reset. Returns false if there is no such memory. */
bool http_relay_reserve(struct http_conn *conn)
{
    struct http_relay *relay = conn->private.relay;
    struct http_server *http = conn->http;
    const bool modest = relay->window_bytes <= BUDGET_SMALL_BYTES || conn->client->relays == 0;

    if (relay->partial) {
        return true; /* The whole response has arrived. */
    }
    relay->reserved = http->relay_reserved_bytes + relay->window_bytes <=
                      RELAY_RESERVED_BYTES_MAX + (modest ? RELAY_EXTRA_BYTES : 0U);
    http->relay_reserved_bytes += relay->reserved ? relay->window_bytes : 0;
    conn->client->relays += relay->reserved;
    return relay->reserved;
}

static bool relay_accepts(void *context, struct slice start)
{
    struct http_relay *relay = context;
    struct http_request *request = &relay->conn->request;
    uint64_t bytes;

    if (!relay->may_wait || relay->reserved) {
        return true;
    }
    const struct slice head = slice_from(start.data, http_head_find(start, &(size_t){0}));

    if (head.size == 0 ||
        !decimal_parse(http_head_value(head, "Content-Length"), UINT32_MAX, &bytes)) {
        bytes = HTTP_WHOLE_BYTES_MAX;
    }
    relay->window_bytes = min_u64(bytes, MUX_WINDOW_BYTES);
    if (bytes <= HTTP_COPY_BYTES_MAX ||
        (http_room_admit(request, NULL,
                         relay->conn->call != NULL ? bytes : min_u64(bytes, RELAY_CHUNK_BYTES)) &&
         http_relay_reserve(relay->conn))) {
        return true;
    }
    http_room_wait(request);
    return false;
}

/* --- the response --- */

static void relay_finish(struct http_conn *conn)
{
    http_request_finish(&conn->request);
    http_conn_responded(conn);
}

void http_relay_sent(struct http_conn *conn)
{
    const struct http_relay *relay = conn->private.relay;

    if (conn->state != HTTP_CONN_WRITE) {
        /* The write to the client completed immediately, so the server's response was never paused
         * and there is nothing to resume. */
        return;
    }
    http_conn_set_state(conn, HTTP_CONN_BUSY);
    conn->deadline_ms = UINT64_MAX;
    if (relay->exchange == NULL) {
        relay_finish(conn);
    } else {
        upstream_resume(relay->exchange);
    }
}

/* Returns true if one of the header lines in `own` replaces the server's header `name`. Vary is a
 * list, to which both contribute. */
static bool relay_replaces(struct slice own, struct slice name)
{
    struct http_header header;

    while (http_header_next(&own, &header)) {
        if (slice_equal_nocase(header.name, name)) {
            return !slice_equal_nocase(name, SLICE_LITERAL("Vary"));
        }
    }
    return false;
}

/* Moves the server's headers from `*lines` to `out`, except those in `omitted` and those that this
 * agent's http_config.response_headers replace. */
static void relay_copy_headers(const struct http_relay *relay, struct slice *lines,
                               const char *const *omitted, struct buffer *out)
{
    const struct slice own = buffer_slice(&relay->conn->http->response_headers);
    struct http_header header;

    while (http_header_next(lines, &header)) {
        if (!relay_replaces(own, header.name) && !slice_is_one_of_nocase(header.name, omitted)) {
            buffer_append_slice(out, header.line);
        }
    }
}

/* Adds this agent's http_config.response_headers to the response that starts `bytes`, and
 * "Connection: close" if `closes` is true. */
static struct slice relay_add_headers(struct http_relay *relay, struct slice bytes, bool closes)
{
    static const char *const omitted[] = {HTTP_DELTA_HEADER, NULL};
    const struct slice own = buffer_slice(&relay->conn->http->response_headers);
    struct buffer out = {0};

    if (own.size == 0 && !closes && relay->kept.delta.id == 0) {
        return bytes;
    }
    buffer_append_slice(&out, http_line_next(&bytes));
    relay_copy_headers(relay, &bytes, omitted, &out);
    buffer_append_slice(&out, own);
    if (closes) {
        http_put_header_text(&out, "Connection", "close");
    }
    buffer_append_slice(&out, bytes);
    buffer_deinit(&relay->head);
    relay->head = out;
    return buffer_slice(&relay->head);
}

/* Buffers the response until its head is complete. Returns the bytes that can be sent to the client
 * now. */
static struct slice relay_take_head(struct http_relay *relay, struct slice bytes)
{
    struct http_conn *conn = relay->conn;
    struct buffer rest = {0};
    size_t scanned = 0;
    size_t size;

    if (relay->head.size > 0) {
        buffer_append_slice(&relay->head, bytes);
        bytes = buffer_slice(&relay->head);
    }
    while ((size = http_head_find(bytes, &scanned)) > 0) {
        const struct slice head = slice_from(bytes.data, size);
        const uv_buf_t interim = stream_part(head);

        if (http_head_status(head) / 100 != 1) {
            if (conn->has_token && http_head_status(head) == 200) {
                budget_set_anonymous(&conn->charge, false); /* The server accepts the token. */
            }
            relay->partial = http_kept_query_read_head(&relay->kept, head);
            if (relay->partial) {
                break;
            }
            http_kept_query_expect(conn->http, &relay->kept, head);
            http_kept_query_add(&relay->kept, slice_from(bytes.data + size, bytes.size - size));
            relay->headed = true;
            conn->private.status = (uint16_t)http_head_status(head);
            if (conn->private.status == 500 &&
                http_head_value(head, HTTP_SUPERSEDED_HEADER).size > 0) {
                http_sequence_refused(&conn->request);
            }
            http_sequence_end(&conn->request, conn->private.status);
            http_quota_note_response(conn, conn->private.status);
            const bool server_closes = http_head_closes(head);

            /* Add "Connection: close" if this agent is shutting down, or if a body announced with
             * "Expect: 100-continue" was left unread, which makes it unclear where the next request
             * starts. */
            conn->close_after = server_closes || (conn->http->draining && conn->agent == NULL) ||
                                http_conn_body_is_uncertain(conn);
            return relay_add_headers(relay, bytes, conn->close_after && !server_closes);
        }
        /* This is an interim response, "100 Continue". Pass it on if the client is still expected
         * to send its body, because the client may be waiting for it. */
        if (conn->state == HTTP_CONN_BODY) {
            (void)stream_try_write(&conn->stream, &interim, 1);
        }
        bytes = slice_from(bytes.data + size, bytes.size - size);
    }
    buffer_append_slice(&rest, bytes);
    buffer_deinit(&relay->head);
    relay->head = rest;
    return SLICE_EMPTY;
}

static void relay_on_response(void *context, struct slice bytes)
{
    struct http_relay *relay = context;
    struct http_conn *conn = relay->conn;

    if (relay->headed) {
        http_kept_query_add(&relay->kept, bytes);
    } else {
        bytes = relay_take_head(relay, bytes);
        if (relay->head.failed || (!relay->headed && relay->head.size > HTTP_HEADERS_BYTES_MAX)) {
            http_conn_close(conn);
            return;
        }
    }
    if (bytes.size == 0) {
        return;
    }
    http_conn_enter(conn);
    /* If the client is still sending its body, the server has responded early. Stop forwarding the
     * body. */
    if (conn->state == HTTP_CONN_BODY) {
        http_conn_set_state(conn, HTTP_CONN_BUSY);
        conn->deadline_ms = UINT64_MAX;
    }
    http_conn_send(conn, bytes, NULL);
    if (conn->state == HTTP_CONN_WRITE) {
        /* The client cannot take more data yet, so pause the server's response. http_relay_sent
         * resumes it once the write to the client has completed. */
        upstream_pause(relay->exchange);
    }
    http_conn_leave(conn);
}

/* Responds with the body of which the server has sent only the changed part. */
static void relay_reply_rebuilt(struct http_request *request)
{
    static const char *const omitted[] = {HTTP_DELTA_HEADER, "Content-Length", "Connection", "Date",
                                          NULL};
    struct http_relay *relay = request->private->relay;
    struct slice lines = buffer_slice(&relay->head);
    const size_t head_bytes = http_head_find(lines, &(size_t){0});
    const struct slice payload = slice_from(lines.data + head_bytes, lines.size - head_bytes);
    struct http_body *body = http_kept_query_rebuild(request->conn->http, &relay->kept, payload);

    if (body == NULL) {
        http_reply_error(request, 500, "failed to rebuild the server's response, try again");
    } else if (http_room_admit(request, body, body->bytes.size)) {
        (void)http_line_next(&lines);
        relay_copy_headers(relay, &lines, omitted, &request->private->headers);
        http_reply_body(request, 200, NULL, NULL, body);
    } else {
        http_room_wait(request);
    }
    http_body_unref(body);
}

void http_relay_retry(struct http_conn *conn)
{
    struct http_relay *relay = conn->private.relay;

    if (relay->partial) {
        http_request_continue(&conn->request, relay->head.capacity, relay_reply_rebuilt);
    } else {
        upstream_resume(relay->exchange);
    }
}

static void relay_on_end(void *context, const char *problem)
{
    struct http_relay *relay = context;
    struct http_conn *conn = relay->conn;

    relay->exchange = NULL;
    http_conn_enter(conn);
    if (problem != NULL && relay->headed) {
        /* Part of the response has been sent, so an error status is no longer possible. The client
         * sees that the response is truncated. The log and the metrics report a failure. */
        conn->private.status = 500;
        http_conn_close(conn);
    } else if (problem == NULL && relay->partial) {
        /* One change can bring hundreds of large responses, and Patroni must not wait for them. */
        http_request_continue(&conn->request, relay->head.capacity, relay_reply_rebuilt);
    } else if (problem != NULL || !relay->headed) {
        http_conn_set_state(conn, HTTP_CONN_BUSY);
        http_reply_text(&conn->request, 500,
                        slice_from_text(problem != NULL ? problem : "rpc error making call: EOF"));
    } else if (conn->state != HTTP_CONN_WRITE) {
        relay_finish(conn);
    }
    http_conn_leave(conn);
}

/* --- the request --- */

static void relay_on_writable(void *context)
{
    const struct http_relay *relay = context;

    if (relay->conn->state == HTTP_CONN_BODY) {
        http_conn_set_deadline(relay->conn, http_body_ms(relay->conn));
        http_conn_resume(relay->conn);
    }
}

static const struct upstream_handlers relay_handlers = {
    .accepts = relay_accepts,
    .on_response = relay_on_response,
    .on_end = relay_on_end,
    .on_writable = relay_on_writable,
};

/* Appends the original request head to `out`. Marks the request as relayed, and adds this agent's
 * default token if the client sent none. The mark comes first, because a server reads the first
 * header of a name. */
static void relay_put_head(struct http_request *request, struct http_kept_query *kept,
                           struct buffer *out)
{
    const struct http_conn *conn = request->conn;
    const char *token = conn->http->options.acl->tokens[ACL_USE_DEFAULT];
    struct slice lines = slice_from(conn->in.data, conn->head_bytes);

    buffer_append_slice(out, http_line_next(&lines));
    http_put_header_text(out, HTTP_RELAYED_HEADER, "1");
    http_sequence_put_header(request, out);
    http_kept_query_begin(request, kept, out);
    if (http_translates(request)) {
        http_put_header_text(out, UPSTREAM_TRANSLATE_HEADER, "1");
    }
    if (token[0] != '\0' && http_token_sent(request).size == 0) {
        http_put_header_text(out, "X-Consul-Token", token);
    }
    buffer_append_slice(out, lines);
}

/* Returns the upstream of another datacenter. If there is none, responds and returns NULL. */
static struct upstream *relay_choose(struct http_request *request, struct slice datacenter,
                                     bool has_body)
{
    struct upstream *upstream = http_remote_upstream(request, datacenter);

    if (upstream == NULL) {
        http_reply_text(request, 500, SLICE_LITERAL(UPSTREAM_NO_PATH));
        return NULL;
    }
    return http_remote_admit(request, upstream, datacenter, has_body) ? upstream : NULL;
}

/* Sends the request with as much of its body as has arrived. It goes to a server of this datacenter
 * through `local`, or to `datacenter` if `local` is NULL. Returns false if the function has
 * responded with an error instead. */
static bool relay_open(struct http_request *request, struct upstream *local,
                       struct slice datacenter, bool open_ended)
{
    static const unsigned char nobody[16];
    struct http_conn *conn = request->conn;
    const bool remote = local == NULL;
    const bool has_body = open_ended || request->body.size > 0;
    struct upstream *upstream = remote ? relay_choose(request, datacenter, has_body) : local;

    if (upstream == NULL) {
        return false;
    }
    const unsigned char *client = conn->agent != NULL    ? request->caller.address
                                  : conn->client != NULL ? conn->client->address
                                                         : nobody;
    struct buffer bytes = {0};
    struct http_kept_query kept = {0};
    const struct upstream_terms terms = {
        .client = client,
        .client_bytes = memcmp(client + 4, nobody, 12) == 0 ? 4 : 16,
        .repeatable = http_is_repeatable(request),
        .waits = request->method == HTTP_METHOD_GET && http_has_param(request, "index"),
        .open_ended = open_ended,
    };

    (void)buffer_reserve(&bytes, conn->head_bytes + request->body.size);
    if (!remote) {
        relay_put_head(request, &kept, &bytes);
    } else if (!http_remote_put_head(request, &bytes)) {
        buffer_deinit(&bytes);
        return false;
    }
    struct http_relay *relay = calloc(1, sizeof(*relay));

    if (relay != NULL) {
        buffer_append_slice(&bytes, request->body);
        relay->conn = conn;
        relay->kept = kept;
        relay->exchange = upstream_open(upstream, &terms, &bytes, &relay_handlers, relay);
    }
    if (relay == NULL || relay->exchange == NULL) {
        buffer_deinit(&bytes);
        http_kept_query_end(conn->http, &kept);
        free(relay);
        http_reply_error(request, 500, "out of memory");
        return false;
    }
    relay->may_wait = request->method == HTTP_METHOD_GET && !open_ended && conn->client != NULL &&
                      http_limits_of(conn)->waits;
    if (remote && open_ended) {
        request->owned_bytes += RELAY_STREAMED_BYTES;
    }
    request->private->relay = relay;
    request->on_free = relay_on_free;
    request->on_cancel = relay_on_cancel;
    request->sleeps = terms.waits;
    return true;
}

static void relay_whole(struct http_request *request, struct upstream *local,
                        struct slice datacenter)
{
    assert(request->on_free == NULL);
    if (relay_open(request, local, datacenter, false)) {
        request->owned_bytes += (uint32_t)request->body.size; /* The exchange has a copy. */
        /* Free the input buffer, because a forwarded blocking query may wait for a long time. */
        http_conn_shrink(request->conn);
    }
}

void http_forward(struct http_request *request, struct slice datacenter)
{
    relay_whole(request, request->conn->http->options.upstream, datacenter);
}

/* Returns the servers of this datacenter, or NULL if a server forwards the request to another. */
static struct upstream *relay_local_upstream(const struct http_request *request)
{
    const struct http_server *http = request->conn->http;

    if (http->peers != NULL && http_may_delegate(request)) {
        return http->peers;
    }
    return http->options.upstream;
}

static void relay_handle(struct http_request *request)
{
    relay_whole(request, relay_local_upstream(request), http_other_datacenter(request));
}

bool http_relay_streams(const struct http_request *request)
{
    const struct acl_settings *acl = request->conn->http->options.acl;

    if (request->chunked || request->content_length > HTTP_BODY_BYTES_MAX) {
        return true;
    }
    /* Only the server can check the token, so a buffered body counts as anonymous here. During a
     * flood it would be refused. Pass it on instead, and let the server's budget decide. */
    return request->content_length > HTTP_SMALL_BODY_BYTES && budget_is_scarce(true) &&
           (http_token_sent(request).size > 0 || acl->tokens[ACL_USE_DEFAULT][0] != '\0');
}

bool http_relay_begin(struct http_request *request)
{
    http_timing_begin(request);
    return http_sequence_begin(request) &&
           relay_open(request, relay_local_upstream(request), http_other_datacenter(request), true);
}

void http_relay_add(struct http_conn *conn, const char *data, size_t size)
{
    struct upstream_exchange *exchange = conn->private.relay->exchange;
    char header[HTTP_CHUNK_HEADER_BYTES_MAX];

    if (conn->request.chunked) {
        (void)upstream_send(exchange, http_chunk_header(header, size));
    }
    (void)upstream_send(exchange, slice_from(data, size));
    if (conn->request.chunked) {
        (void)upstream_send(exchange, HTTP_CHUNK_END);
    }
}

void http_relay_step(struct http_conn *conn)
{
    if (!upstream_send(conn->private.relay->exchange, SLICE_EMPTY)) {
        http_conn_pause(conn);
    }
}

void http_relay_end(struct http_conn *conn)
{
    http_conn_set_state(conn, HTTP_CONN_BUSY);
    conn->deadline_ms = UINT64_MAX;
    if (conn->request.chunked) {
        (void)upstream_send(conn->private.relay->exchange, HTTP_LAST_CHUNK);
    }
}

void http_relay_hurry(struct http_conn *conn, bool overdue)
{
    struct http_relay *relay = conn->private.relay;

    if (relay->exchange == NULL || relay->headed || !conn->request.sleeps) {
        return;
    }
    if (overdue) {
        upstream_close(relay->exchange);
        relay_on_end(relay, "the agent is shutting down");
    } else {
        upstream_hurry(relay->exchange);
    }
}

/* --- a server that cannot serve --- */

bool http_may_delegate(const struct http_request *request)
{
    return request->conn->agent == NULL && http_other_datacenter(request).size == 0 &&
           slice_starts_with(request->path, SLICE_LITERAL("/v1/")) && !http_is_local(request->path);
}

/* Returns true if the connection's input still holds the whole request as the client sent it. */
static bool relay_has_input(const struct http_conn *conn)
{
    return conn->head_bytes > 0 && conn->complete && !conn->request.chunked && conn->spool == NULL;
}

void http_relay_reroute(struct http_request *request)
{
    if (request->conn->http->delegates && http_may_delegate(request) &&
        (request->private->authenticating || relay_has_input(request->conn))) {
        request->private->route = &http_relay_routes[1];
    }
}

/* Relays a request that is waiting for the leader, if it is safe to repeat. Any other write stays,
 * because it may still be applied. */
static void relay_recall(struct http_request *request)
{
    struct http_conn *conn = request->conn;
    const enum http_phase phase = request->private->phase;

    request->private->timed_out = true; /* A woken or deferred query must not wait here again. */
    if (!request->private->authenticating &&
        (!http_is_repeatable(request) || !relay_has_input(conn))) {
        http_read_abandon(request);
        return;
    }
    if (phase == HTTP_PHASE_READ) {
        http_read_cancel(request);
        http_request_set_phase(request, HTTP_PHASE_HANDLER);
    } else if (phase == HTTP_PHASE_PINNED &&
               consensus_session_cancel(conn->http->options.consensus, request)) {
        (void)http_request_unpin(request); /* The connection is open, so the request remains. */
    } else {
        return;
    }
    if (request->on_free != NULL) {
        request->on_free(request);
    }
    request->on_free = request->on_cancel = NULL;
    http_route_dispatch(request);
}

void http_server_delegate(struct http_server *http, struct upstream *peers, bool on)
{
    struct http_conn *next;

    http->peers = peers;
    http->delegates = on;
    http_acl_forget_tokens(http);
    for (struct http_conn *conn = http->conns; conn != NULL; conn = next) {
        next = conn->next;
        if (conn->state != HTTP_CONN_BUSY || !http_may_delegate(&conn->request)) {
            continue;
        }
        if (conn->private.relay != NULL) {
            http_relay_hurry(conn, false);
        } else if (on) {
            relay_recall(&conn->request);
        }
    }
}

/* --- routes --- */

/* Returns the route on which a client agent forwards the request, or NULL if it does not. */
static const struct http_route *relay_route_to_server(const struct http_request *request)
{
    const struct http_server *http = request->conn->http;

    if (slice_equal(request->path, SLICE_LITERAL("/"))) {
        return NULL;
    }
    const struct http_route *route = http_route_find(http, request->path);
    const char *home = http->options.home;
    const bool lacks_slash =
        home != NULL && slice_equal(request->path, slice_from(home, strlen(home) - 1));

    return route == NULL || !route->relayed || lacks_slash ? NULL : route;
}

/* Returns the route on which a server forwards the request to another datacenter, or NULL if it
 * does not. The endpoint reports an unknown datacenter, after its other checks, as in Consul. */
static const struct http_route *relay_route_to_datacenter(const struct http_request *request)
{
    const struct slice datacenter = http_other_datacenter(request);

    /* A malformed query may hide a local token. */
    if (datacenter.size == 0 || request->private->bad_query ||
        http_remote_upstream(request, datacenter) == NULL ||
        !slice_starts_with(request->path, SLICE_LITERAL("/v1/")) || http_is_local(request->path)) {
        return NULL;
    }
    const struct http_route *route = http_route_find(request->conn->http, request->path);

    return route == NULL || route->ignores_dc || http_route_is_hidden(request, route)
               ? NULL
               : &http_relay_routes[1];
}

bool http_relay_takes(struct http_request *request)
{
    const struct http_server *http = request->conn->http;
    const struct http_route *route;

    if (http->options.upstream != NULL) {
        route = relay_route_to_server(request);
    } else if (http->delegates && http_may_delegate(request)) {
        route = &http_relay_routes[1];
    } else {
        route = relay_route_to_datacenter(request);
    }
    if (route == NULL) {
        return false;
    }
    request->private->known = true;
    request->private->route = route;
    return true;
}

const struct http_route http_relay_routes[] = {
    {.path = "/v1/kv/", .handler = relay_handle, .relayed = true},
    {.path = "/", .handler = relay_handle, .relayed = true},
    {.path = NULL},
};
