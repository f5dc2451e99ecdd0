/* The HTTP server object. It accepts connections, tracks their deadlines, counts them per client
 * address, and shuts down gracefully. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "kv/store.h"
#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "kv/util/splitmix.h"
#include "server/api/http/http_admission.h"
#include "server/api/http/http_conn.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"
#include "server/api/http/http_relay.h"
#include "server/api/http/http_timeouts.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/net/activation.h"
#include "server/net/address.h"
#include "server/net/tls.h"

enum {
    LISTEN_BACKLOG = 1024,
    DRAIN_POLL_MS = 10,
    /* At shutdown, idle connections stay open this long, because a request may already be on its
     * way. A client on a busy host can need most of this time. */
    DRAIN_IDLE_MS = 250,
    /* During a graceful shutdown, a blocking query fails if its last result has not arrived from a
     * server or been confirmed by the leader within this time. */
    DRAIN_WAITS_MS = 1000,
};

/* --- buffers --- */

void http_spare_give(struct http_server *http, struct buffer *buffer)
{
    if (buffer->capacity > 0 && buffer->capacity <= 2 * (size_t)HTTP_READ_BYTES &&
        http->spare_count < HTTP_SPARE_BUFFERS_MAX) {
        buffer_clear(buffer);
        http->spares[http->spare_count++] = *buffer;
        *buffer = (struct buffer){0};
        return;
    }
    buffer_deinit(buffer);
}

void http_spare_take(struct http_server *http, struct buffer *buffer)
{
    if (buffer->capacity == 0 && http->spare_count > 0) {
        *buffer = http->spares[--http->spare_count];
    }
}

/* --- deadlines ---
 *
 * Deadlines are kept in a min-heap ordered by heap_key_ms. When a deadline is extended, the
 * connection keeps its old key and is reinserted only when that key expires. A typical request
 * therefore does not change the heap. */

static void heap_store(struct http_server *http, size_t at, struct http_conn *conn)
{
    http->deadlines[at] = conn;
    conn->heap_at = at;
}

static void heap_up(struct http_server *http, size_t at)
{
    struct http_conn *conn = http->deadlines[at];

    while (at > 0 && http->deadlines[(at - 1) / 2]->heap_key_ms > conn->heap_key_ms) {
        heap_store(http, at, http->deadlines[(at - 1) / 2]);
        at = (at - 1) / 2;
    }
    heap_store(http, at, conn);
}

static void heap_down(struct http_server *http, size_t at)
{
    struct http_conn *conn = http->deadlines[at];

    for (;;) {
        size_t child = 2 * at + 1;

        if (child >= http->deadline_count) {
            break;
        }
        if (child + 1 < http->deadline_count &&
            http->deadlines[child + 1]->heap_key_ms < http->deadlines[child]->heap_key_ms) {
            child++;
        }
        if (http->deadlines[child]->heap_key_ms >= conn->heap_key_ms) {
            break;
        }
        heap_store(http, at, http->deadlines[child]);
        at = child;
    }
    heap_store(http, at, conn);
}

void http_deadline_remove(struct http_server *http, struct http_conn *conn)
{
    const size_t at = conn->heap_at;

    if (at == SIZE_MAX) {
        return;
    }
    assert(http->deadlines[at] == conn);
    conn->heap_at = SIZE_MAX;
    http->deadline_count--;
    if (at < http->deadline_count) {
        heap_store(http, at, http->deadlines[http->deadline_count]);
        heap_up(http, at);
        heap_down(http, http->deadlines[at]->heap_at);
    }
}

static void server_on_timer(uv_timer_t *timer);

static void server_arm_timer(struct http_server *http)
{
    if (http->deadline_count == 0 || http->freed) {
        return;
    }
    const uint64_t due = http->deadlines[0]->heap_key_ms;

    if (due < http->timer_due_ms) {
        const uint64_t now = uv_now(http->loop);

        http->timer_due_ms = due;
        (void)uv_timer_start(&http->timer, server_on_timer, due > now ? due - now : 0, 0);
    }
}

/* Adds the connection to the heap, or moves it up if its deadline is now earlier. Returns false if
 * memory runs out, and the caller then closes the connection. */
static bool heap_set(struct http_server *http, struct http_conn *conn)
{
    if (conn->heap_at == SIZE_MAX) {
        if (http->deadline_count == http->deadline_capacity) {
            const size_t capacity = http->deadline_capacity == 0 ? 64 : http->deadline_capacity * 2;
            struct http_conn **grown =
                realloc(http->deadlines, capacity * sizeof(struct http_conn *));

            if (grown == NULL) {
                return false;
            }
            http->deadlines = grown;
            http->deadline_capacity = capacity;
        }
        conn->heap_key_ms = conn->deadline_ms;
        heap_store(http, http->deadline_count++, conn);
        heap_up(http, conn->heap_at);
    } else if (conn->deadline_ms < conn->heap_key_ms) {
        conn->heap_key_ms = conn->deadline_ms;
        heap_up(http, conn->heap_at);
    }
    server_arm_timer(http);
    return true;
}

void http_conn_set_deadline(struct http_conn *conn, uint64_t after_ms)
{
    if (conn->state == HTTP_CONN_CLOSED) {
        return;
    }
    if (after_ms == UINT64_MAX) {
        conn->deadline_ms = UINT64_MAX;
        return;
    }
    conn->deadline_ms = uv_now(conn->http->loop) + after_ms;
    if (!heap_set(conn->http, conn)) {
        http_conn_close(conn);
    }
}

static void conn_on_deadline(struct http_conn *conn)
{
    if (conn->quota == HTTP_QUOTA_QUEUED) {
        http_quota_end_wait(conn);
        return;
    }
    switch (conn->state) {
    case HTTP_CONN_HEAD:
    case HTTP_CONN_BODY:
    case HTTP_CONN_DRAIN:
    case HTTP_CONN_LINGER:
        http_conn_close(conn);
        break;
    case HTTP_CONN_BUSY:
        if (conn->private.phase == HTTP_PHASE_PARKED) {
            http_read_end_wait(&conn->request, conn->http->draining);
        } else {
            /* The wait time of a blocking query has expired while its read is queued or running.
             * Mark it, so that it responds instead of waiting again. */
            conn->private.timed_out = true;
        }
        break;
    case HTTP_CONN_WRITE: {
        const size_t queued = stream_queue_bytes(&conn->stream);

        if (queued + HTTP_RATE_BYTES <= conn->write_queued) {
            conn->write_queued = queued;
            http_conn_set_deadline(conn, http_write_ms(conn));
        } else {
            /* The client has read less than HTTP_RATE_BYTES during a whole write timeout, so drop
             * it and free the response. */
            http_conn_close(conn);
        }
        break;
    }
    case HTTP_CONN_CLOSED:
        break;
    }
}

static void server_on_timer(uv_timer_t *timer)
{
    struct http_server *http = timer->data;
    const uint64_t now = uv_now(http->loop);

    http->timer_due_ms = UINT64_MAX;
    while (http->deadline_count > 0 && http->deadlines[0]->heap_key_ms <= now) {
        struct http_conn *conn = http->deadlines[0];

        http_deadline_remove(http, conn);
        if (conn->deadline_ms == UINT64_MAX) {
            continue;
        }
        if (conn->deadline_ms > now) {
            /* The deadline was extended after the connection entered the heap, so insert it again.
             * This cannot fail, because the removal above freed a slot. */
            (void)heap_set(http, conn);
            continue;
        }
        conn->deadline_ms = UINT64_MAX;
        conn_on_deadline(conn);
    }
    server_arm_timer(http);
}

/* --- clients --- */

static struct http_client *client_get(struct http_server *http, const struct sockaddr_storage *from)
{
    unsigned char key[16];

    stream_address_bytes(from, key);
    /* Any local user can choose among the loopback addresses, and must not get a quota for each. */
    if (from->ss_family == AF_INET && key[0] == IN_LOOPBACKNET && http->options.acl->enabled) {
        memcpy(key, (const unsigned char[]){IN_LOOPBACKNET, 0, 0, 1}, 4);
    }
    const uint32_t hash = (uint32_t)(hash_bytes(http->tokens_seed, key, sizeof(key)) >> 24);

    for (struct hash_link *link = hash_table_find(&http->clients, hash); link != NULL;
         link = hash_table_find_next(link)) {
        struct http_client *client = CONTAINER_OF(link, struct http_client, link);

        if (memcmp(client->address, key, sizeof(key)) == 0) {
            client->count++;
            return client;
        }
    }
    struct http_client *client = calloc(1, sizeof(*client));

    if (client == NULL || !hash_table_reserve(&http->clients) ||
        (client->budget = budget_new(BUDGET_HTTP, key)) == NULL) {
        free(client);
        return NULL;
    }
    memcpy(client->address, key, sizeof(key));
    client->local = from->ss_family == AF_UNIX ||
                    address_is_loopback(key, from->ss_family == AF_INET ? 4 : sizeof(key));
    client->count = 1;
    TAILQ_INIT(&client->waiting);
    hash_table_insert(&http->clients, &client->link, hash);
    return client;
}

void http_client_put(struct http_server *http, struct http_client *client)
{
    if (client == NULL || --client->count > 0) {
        return;
    }
    hash_table_remove(&http->clients, &client->link);
    budget_unref(client->budget);
    free(client);
}

/* --- freeing the server --- */

void http_server_maybe_free(struct http_server *http)
{
    if (!http->freed || http->conn_count > 0 || http->handles > 0) {
        return;
    }
    for (size_t i = 0; i < http->spare_count; i++) {
        buffer_deinit(&http->spares[i]);
    }
    buffer_deinit(&http->out);
    buffer_deinit(&http->packed);
    http_gzip_pool_deinit(&http->gzip);
    buffer_deinit(&http->body);
    buffer_deinit(&http->command);
    http_sequence_deinit(http);
    buffer_deinit(&http->response_headers);
    hash_table_deinit(&http->clients);
    free(http->timings);
    free(http->deadlines);
    free(http);
}

void http_server_release(struct http_server *http)
{
    http->handles--;
    http_server_maybe_free(http);
}

/* --- accepting --- */

/* Attributes a new connection to the address of its peer, if that is known. */
static void conn_identify(struct http_conn *conn)
{
    struct sockaddr_storage address;

    if (stream_peer(&conn->stream, &address) == 0) {
        conn->client = client_get(conn->http, &address);
    }
    if (conn->client != NULL) {
        memcpy(conn->request.caller.address, conn->client->address, sizeof(conn->client->address));
        budget_attach(&conn->charge, conn->client->budget);
    }
}

static uint64_t conn_handshake_ms(const struct http_conn *conn)
{
    const uint32_t configured_ms = conn->http->options.tls->handshake_ms;

    return configured_ms > 0 ? configured_ms : http_idle_ms(conn);
}

static void conn_secure(struct stream *stream)
{
    struct http_conn *conn = stream->context;
    const struct http_tls *https = conn->http->options.tls;
    struct tls *tls =
        https->context == NULL
            ? NULL
            : tls_server_new(https->context,
                             https->verify_incoming ? TLS_CALLERS_VERIFIED : TLS_CALLERS_ANY);

    if (tls != NULL) {
        tls_offer_h2(tls);
        tls_offer_tickets(tls);
    }
    conn->verifies = https->verify_incoming;
    if (tls == NULL || stream_secure(&conn->stream, tls) != 0) {
        http_conn_close(conn);
    } else {
        http_conn_set_deadline(conn, conn_handshake_ms(conn));
    }
}

void http_conn_start(struct http_conn *conn)
{
    if (conn->https) {
        handshake_queue_start(conn->http->options.tls->handshakes, HANDSHAKE_HTTPS,
                              &conn->handshake, &conn->stream, conn_secure);
        http_conn_set_deadline(conn, conn_handshake_ms(conn));
    } else if (stream_read_start(&conn->stream) != 0) {
        http_conn_close(conn);
    } else {
        http_conn_set_deadline(conn, http_idle_ms(conn));
    }
}

static void server_on_connection(struct stream_listener *listener, int status)
{
    struct http_server *http = listener->context;

    if (status < 0) {
        /* The usual cause is a lack of file descriptors. libuv has closed the pending connections,
         * and resumes accepting when descriptors are available. */
        log_write(LOG_WARN, "agent.http", "failed to accept an HTTP connection: %s",
                  uv_strerror(status));
        return;
    }
    struct http_conn *conn = http_conn_new(http);

    if (conn == NULL) {
        log_write(LOG_WARN, "agent.http", "failed to accept an HTTP connection: out of memory");
        stream_refuse(listener);
        return;
    }
    if (stream_accept(listener, &conn->stream, &http_stream_handlers, conn) != 0) {
        http_conn_close(conn);
        return;
    }
    conn->https = listener >= &http->listeners[http->plain_count];
    conn_identify(conn);
    if (http->options.acl->enabled && conn->client != NULL && !conn->client->local) {
        http_anonymous_count(conn);
    }
    if (conn->state != HTTP_CONN_CLOSED) {
        http_quota_admit(conn);
    }
}

static void server_on_listener_closed(struct stream_listener *listener)
{
    http_server_release(listener->context);
}

static int server_listen_unix(struct http_server *http, const char *path, struct errmsg *err)
{
    char *copy = strdup(path);
    const int fd = copy == NULL ? errmsg_set(err, -1, "out of memory")
                                : unix_socket_bind(path, &http->options.unix_sockets, err);

    if (fd < 0) {
        free(copy);
        return UV_EINVAL;
    }
    http->socket_paths[http->listener_count] = copy;
    http->handles++;
    const int rc = stream_listen_unix(&http->listeners[http->listener_count++], http->loop, fd,
                                      LISTEN_BACKLOG);

    return rc == 0 ? 0 : errmsg_set(err, rc, "cannot listen on %s: %s", path, uv_strerror(rc));
}

static int server_listen(struct http_server *http, const char *scheme, const char *address,
                         int port, struct errmsg *err)
{
    struct sockaddr_storage storage;
    struct stream_listener *listener = &http->listeners[http->listener_count];
    int rc;

    if (http->listener_count == HTTP_LISTENERS_MAX) {
        return errmsg_set(err, UV_EINVAL,
                          "too many HTTP and HTTPS addresses: at most %d are supported",
                          HTTP_LISTENERS_MAX);
    }
    listener->context = http;
    listener->on_connection = server_on_connection;
    listener->on_close = server_on_listener_closed;
    if (strncmp(address, "unix://", 7) == 0) {
        return server_listen_unix(http, address + 7, err);
    }
    if (stream_address(address, (uint16_t)port, &storage) != 0) {
        return errmsg_set(err, UV_EINVAL, "HTTP address \"%s\" is not an IP address", address);
    }
    http->listener_count++;
    http->handles++;
    const int fd = activation_take(scheme, SOCK_STREAM, (const struct sockaddr *)&storage);

    rc = fd >= 0 ? stream_listen_on(listener, http->loop, fd, LISTEN_BACKLOG)
                 : stream_listen(listener, http->loop, (const struct sockaddr *)&storage,
                                 LISTEN_BACKLOG);
    if (rc != 0) {
        return errmsg_set(err, rc, "cannot listen on %s port %d: %s", address, port,
                          uv_strerror(rc));
    }
    return 0;
}

static int server_listen_all(struct http_server *http, const char *scheme, const char *at, int port,
                             struct errmsg *err)
{
    if (port < 0) {
        return 0;
    }
    while (*at != '\0') {
        char address[128];
        const size_t blank = strspn(at, " \t");
        const size_t size = strcspn(at + blank, " \t");

        at += blank;
        if (size == 0) {
            break;
        }
        if (size >= sizeof(address)) {
            return errmsg_set(err, UV_EINVAL, "HTTP address \"%.80s\" is not an IP address", at);
        }
        memcpy(address, at, size);
        address[size] = '\0';
        at += size;
        const int rc = server_listen(http, scheme, address, port, err);

        if (rc != 0) {
            return rc;
        }
    }
    return 0;
}

/* --- server lifecycle --- */

/* Formats the configured response headers, skipping invalid ones. */
static void server_response_headers(struct http_server *http)
{
    const char *name;
    json_t *value;

    json_object_foreach(http->options.response_headers, name, value)
    {
        const char *text = json_string_value(value);

        if (text != NULL && http_header_is_safe(name, text)) {
            http_put_header_text(&http->response_headers, name, text);
        }
    }
}

uint64_t http_request_random(const struct http_request *request)
{
    return splitmix_next(&request->conn->http->random);
}

int http_server_new(const struct http_options *options, struct http_server **out,
                    struct errmsg *err)
{
    struct http_server *http = calloc(1, sizeof(*http));

    if (http == NULL) {
        return errmsg_set(err, UV_ENOMEM, "failed to start the HTTP server: out of memory");
    }
    http->options = *options;
    http_routes_set(http, options->routes);
    http->loop = options->loop;
    http->timer_due_ms = UINT64_MAX;
    http->date_s = -1;
    random_bytes(&http->random, sizeof(http->random));
    random_bytes(&http->tokens_seed, sizeof(http->tokens_seed));
    server_response_headers(http);
    (void)uv_timer_init(http->loop, &http->timer); /* Cannot fail. */
    (void)uv_timer_init(http->loop, &http->drain_timer);
    http->timer.data = http;
    http->drain_timer.data = http;
    http->handles = 2;
    http_scheduler_init(http);
    http_sequence_init(http);
    http_read_open(http);
    int rc = server_listen_all(http, "http", options->addresses, options->port, err);

    http->plain_count = http->listener_count;
    if (rc == 0 && options->tls != NULL) {
        rc = server_listen_all(http, "https", options->tls->addresses, options->tls->port, err);
    }
    if (rc != 0) {
        http_server_free(http);
        return rc;
    }
    *out = http;
    return 0;
}

void http_server_reload(struct http_server *http, const struct http_limits *limits,
                        const struct http_hosts *hosts)
{
    struct http_conn *next;

    http->options.limits = *limits;
    http->options.hosts = *hosts;
    if (http->options.tls == NULL || !http->options.tls->verify_incoming) {
        return;
    }
    http_h2_close(http, false);
    for (struct http_conn *conn = http->conns; conn != NULL; conn = next) {
        next = conn->next;
        if (conn->agent == NULL && conn->stream.tls != NULL && !conn->verifies) {
            http_conn_close(conn);
        }
    }
}

bool http_is_draining(const struct http_request *request)
{
    return request->conn->http->draining;
}

static void server_on_handle_closed(uv_handle_t *handle)
{
    http_server_release(handle->data);
}

static void server_close_listeners(struct http_server *http)
{
    for (size_t i = 0; i < http->listener_count; i++) {
        /* Remove the file first: once the socket is closed, a new agent may replace it. */
        if (http->socket_paths[i] != NULL) {
            (void)unlink(http->socket_paths[i]);
            free(http->socket_paths[i]);
            http->socket_paths[i] = NULL;
        }
        stream_listener_close(&http->listeners[i]);
    }
}

static bool server_is_quiet(const struct http_server *http)
{
    for (const struct http_conn *conn = http->conns; conn != NULL; conn = conn->next) {
        if (conn->state != HTTP_CONN_LINGER && conn->state != HTTP_CONN_CLOSED) {
            return false;
        }
    }
    return http_h2_is_quiet(http);
}

/* At the end of a graceful shutdown, closes the connections that have not received a complete
 * request. The components that serve requests would be shut down before the rest of such a request
 * arrived. */
static void server_close_incomplete(struct http_server *http)
{
    struct http_conn *next;

    for (struct http_conn *conn = http->conns; conn != NULL; conn = next) {
        next = conn->next;
        if (conn->state == HTTP_CONN_HEAD || conn->state == HTTP_CONN_BODY ||
            conn->state == HTTP_CONN_DRAIN) {
            http_conn_close(conn);
        }
    }
}

/* During a graceful shutdown, closes the connections on which no request has started. Connections
 * of Consul agents stay open until the shutdown ends, because only an error response makes such an
 * agent use another server. */
static void server_close_idle(struct http_server *http)
{
    struct http_conn *next;

    for (struct http_conn *conn = http->conns; conn != NULL; conn = next) {
        next = conn->next;
        if (conn->state == HTTP_CONN_HEAD && conn->in.size == 0 && conn->call == NULL) {
            http_conn_close(conn);
        }
    }
}

/* During a graceful shutdown, ends the blocking queries, including any that have arrived since it
 * began. */
static void server_end_waits(struct http_server *http)
{
    const bool overdue = uv_now(http->loop) >= http->drain_waits_ms;
    struct http_conn *next;

    for (struct http_conn *conn = http->conns; conn != NULL; conn = next) {
        next = conn->next;
        if (conn->private.relay != NULL) {
            http_relay_hurry(conn, overdue);
        } else if (conn->agent != NULL && conn->call == NULL && http_conn_sleeps(conn)) {
            /* Close a blocking query that a client agent has forwarded. The agent retries it on
             * another server, so its client keeps waiting undisturbed. */
            http_conn_close(conn);
        } else if (conn->state == HTTP_CONN_BUSY && (conn->private.phase == HTTP_PHASE_PARKED ||
                                                     (overdue && conn->private.min_index > 0))) {
            http_read_abandon(&conn->request);
        }
    }
}

static void server_on_drain_timer(uv_timer_t *timer)
{
    struct http_server *http = timer->data;

    server_end_waits(http);
    if (uv_now(http->loop) >= http->drain_idle_ms) {
        server_close_idle(http);
    }
    if (!server_is_quiet(http) && uv_now(http->loop) < http->drain_deadline_ms) {
        return;
    }
    (void)uv_timer_stop(timer);
    http_agents_hang_up(http);
    server_close_incomplete(http);
    if (http->drain_done != NULL) {
        void (*done)(void *context) = http->drain_done;

        http->drain_done = NULL;
        done(http->drain_context);
    }
}

void http_server_drain(struct http_server *http, uint64_t timeout_ms, void (*done)(void *context),
                       void *context)
{
    http->draining = true;
    http->drain_done = done;
    http->drain_context = context;
    http->drain_deadline_ms = uv_now(http->loop) + timeout_ms;
    http->drain_waits_ms = uv_now(http->loop) + DRAIN_WAITS_MS;
    http->drain_idle_ms = uv_now(http->loop) + DRAIN_IDLE_MS;
    server_close_listeners(http);
    http_agents_drain(http);
    http_h2_drain(http);
    http_follow_end_all(http);
    server_end_waits(http);
    (void)uv_timer_start(&http->drain_timer, server_on_drain_timer, 0, DRAIN_POLL_MS);
}

void http_server_refuse_requests(struct http_server *http)
{
    if (!http->draining) {
        http_server_drain(http, 0, NULL, NULL);
    }
    http_agents_hang_up(http);
    server_close_incomplete(http);
}

void http_server_free(struct http_server *http)
{
    struct http_conn *next;

    if (http == NULL) {
        return;
    }
    http->freed = true;
    http->draining = true;
    server_close_listeners(http);
    for (struct http_conn *conn = http->conns; conn != NULL; conn = next) {
        next = conn->next;
        http_conn_close(conn);
    }
    http_agents_close(http, server_on_handle_closed);
    http_h2_close(http, true);
    http_acl_close(http);
    http_read_close(http);
    store_read_abort(&http->txn);
    http_scheduler_close(http, server_on_handle_closed);
    uv_close((uv_handle_t *)&http->timer, server_on_handle_closed);
    uv_close((uv_handle_t *)&http->drain_timer, server_on_handle_closed);
}
