/* Connects the gossip core to UDP and TCP sockets and a timer. */

#include "server/gossip/pool.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "server/base/log.h"
#include "server/base/random.h"
#include "server/gossip/pool_internal.h"
#include "server/net/link.h"
#include "server/net/stream.h"

enum { READ_BYTES = 16 * 1024, BACKLOG = 511 };

uint64_t pool_now_us(void)
{
    return uv_hrtime() / 1000;
}

struct gossip *pool_gossip(struct pool *pool)
{
    return pool->gossip;
}

static void pool_destroy(struct pool *pool)
{
    pool_discoveries_free(pool);
    pool_addresses_free(&pool->join);
    pool_addresses_free(&pool->known);
    gossip_free(pool->gossip);
    free(pool);
}

/* Drops one reference to the pool, and frees the pool if it was the last. */
static void pool_release(struct pool *pool)
{
    assert(pool->handles > 0);
    if (--pool->handles == 0) {
        pool_destroy(pool);
    }
}

/* --- addresses --- */

static void address_to_socket(const struct gossip_address *address, struct sockaddr_storage *out)
{
    *out = (struct sockaddr_storage){0};
    if (address->ip_size == 4) {
        struct sockaddr_in *v4 = (struct sockaddr_in *)out;

        v4->sin_family = AF_INET;
        v4->sin_port = htons(address->port);
        memcpy(&v4->sin_addr, address->ip, 4);
    } else {
        struct sockaddr_in6 *v6 = (struct sockaddr_in6 *)out;

        v6->sin6_family = AF_INET6;
        v6->sin6_port = htons(address->port);
        memcpy(&v6->sin6_addr, address->ip, 16);
    }
}

struct gossip_address pool_address_from(const struct sockaddr *from)
{
    struct gossip_address address = {0};

    if (from->sa_family == AF_INET) {
        const struct sockaddr_in *v4 = (const struct sockaddr_in *)(const void *)from;

        address = (struct gossip_address){.ip_size = 4, .port = ntohs(v4->sin_port)};
        memcpy(address.ip, &v4->sin_addr, 4);
    } else if (from->sa_family == AF_INET6) {
        const struct sockaddr_in6 *v6 = (const struct sockaddr_in6 *)(const void *)from;

        address = (struct gossip_address){.ip_size = 16, .port = ntohs(v6->sin6_port)};
        memcpy(address.ip, &v6->sin6_addr, 16);
    }
    return address;
}

void pool_format_ip(const struct gossip_address *address, char out[INET6_ADDRSTRLEN])
{
    (void)uv_inet_ntop(address->ip_size == 4 ? AF_INET : AF_INET6, address->ip, out,
                       INET6_ADDRSTRLEN); /* The buffer is large enough. */
}

static void address_format(const struct gossip_address *address, char *out, size_t out_bytes)
{
    char ip[INET6_ADDRSTRLEN] = "unknown";

    if (address->ip_size > 0) {
        pool_format_ip(address, ip);
    }
    link_endpoint(out, out_bytes, ip, address->port);
}

/* --- exchanges --- */

static void exchange_on_close(struct stream *stream)
{
    struct exchange *exchange = stream->context;
    struct pool *pool = exchange->pool;

    buffer_deinit(&exchange->sent);
    buffer_deinit(&exchange->received);
    free(exchange);
    pool_release(pool);
}

/* Ends an exchange and closes its connection. `failure` is NULL if the exchange succeeded. */
static void exchange_end(struct exchange *exchange, const char *failure)
{
    struct pool *pool = exchange->pool;
    struct join *join = exchange->join;

    LIST_REMOVE(exchange, entry);
    pool->exchange_count--;
    pool->exchange_bytes -= exchange->received.size;
    if (join != NULL && join->scan != NULL) {
        char address[96];

        address_format(&exchange->peer, address, sizeof(address));
        join->scan->on_result(join->scan, failure == NULL ? address : NULL);
    }
    if (join != NULL) {
        join->joined |= failure == NULL && (!exchange->peeks || join->only_peeks);
        join->waiting--;
        if (failure != NULL) {
            (void)errmsg_set(&join->failure, 0, "%s", failure);
        }
        if (failure != NULL && !pool->closing && pool->handlers.on_join_failed != NULL) {
            pool->handlers.on_join_failed(pool->handlers.context, &exchange->peer,
                                          buffer_slice(&exchange->received));
        }
        pool_join_finish(join);
    }
    stream_close(&exchange->stream);
}

static void exchange_on_written(struct stream_write *write, int status)
{
    struct exchange *exchange = write->context;

    if (exchange->stream.open && (status < 0 || !exchange->outgoing)) {
        exchange_end(exchange, status < 0 ? uv_strerror(status) : NULL);
    }
}

static void exchange_send(struct exchange *exchange)
{
    const uv_buf_t part = uv_buf_init(exchange->sent.data, (unsigned)exchange->sent.size);

    exchange->write = (struct stream_write){.on_written = exchange_on_written, .context = exchange};
    const int rc = stream_write(&exchange->stream, &exchange->write, &part, 1);
    if (rc < 0) {
        exchange_end(exchange, uv_strerror(rc));
    }
}

static void exchange_on_connect(struct stream *stream, int status)
{
    struct exchange *exchange = stream->context;

    if (status == 0) {
        status = stream_read_start(stream);
    }
    if (status < 0) {
        exchange_end(exchange, uv_strerror(status));
        return;
    }
    exchange_send(exchange);
}

static uv_buf_t exchange_on_alloc(struct stream *stream)
{
    struct exchange *exchange = stream->context;

    return uv_buf_init(buffer_reserve(&exchange->received, READ_BYTES),
                       exchange->received.failed ? 0 : READ_BYTES);
}

/* Records that a gossip message has arrived. If none had arrived for POOL_SILENCE_MS, this node was
 * probably cut off from the network or stalled, and the on_back callback reports that it has
 * contact again. */
static void pool_note_heard(struct pool *pool)
{
    const uint64_t now_us = pool_now_us();
    const bool back = now_us - pool->heard_us > (uint64_t)POOL_SILENCE_MS * MS_US;

    pool->heard_us = now_us;
    if (back && pool->handlers.on_back != NULL) {
        pool->handlers.on_back(pool->handlers.context);
    }
}

/* Processes the peer's message once it has been received completely. */
static void exchange_process(struct exchange *exchange)
{
    struct pool *pool = exchange->pool;
    struct errmsg err;

    stream_read_stop(&exchange->stream);
    pool_note_heard(pool);
    if (exchange->peeks) {
        exchange_end(exchange, pool_join_on_peeked(exchange, &err) ? NULL : err.text);
    } else if (exchange->outgoing) {
        const bool taken = gossip_receive_response(pool->gossip, pool_now_us(),
                                                   buffer_slice(&exchange->received), &err);
        pool->joined |= taken && exchange->join != NULL;
        exchange_end(exchange, taken ? NULL : err.text);
    } else {
        gossip_serve(pool->gossip, pool_now_us(), &exchange->peer,
                     buffer_slice(&exchange->received), &exchange->sent);
        if (exchange->sent.size > 0) {
            exchange_send(exchange);
        } else {
            exchange_end(exchange, NULL);
        }
    }
    pool_wake(pool);
}

static void exchange_on_read(struct stream *stream, ssize_t count)
{
    struct exchange *exchange = stream->context;
    struct pool *pool = exchange->pool;

    if (count < 0) {
        exchange_end(exchange, uv_strerror((int)count));
        return;
    }
    exchange->received.size += (size_t)count;
    pool->exchange_bytes += (size_t)count;
    if (gossip_scan_stream(&exchange->scan, buffer_slice(&exchange->received))) {
        exchange_process(exchange);
    } else if (exchange->received.size > GOSSIP_STREAM_BYTES_MAX ||
               pool->exchange_bytes > POOL_EXCHANGE_BYTES_MAX) {
        exchange_end(exchange, "the gossip message is too large");
    }
}

static const struct stream_handlers exchange_handlers = {.on_connect = exchange_on_connect,
                                                         .on_alloc = exchange_on_alloc,
                                                         .on_read = exchange_on_read,
                                                         .on_close = exchange_on_close};

/* Creates an exchange that has no connection yet. Returns NULL if there are too many exchanges, the
 * pool is closing, or memory runs out. */
static struct exchange *exchange_new(struct pool *pool)
{
    struct exchange *exchange = pool->exchange_count >= POOL_EXCHANGES_MAX || pool->closing
                                    ? NULL
                                    : calloc(1, sizeof(*exchange));

    if (exchange != NULL) {
        exchange->pool = pool;
        exchange->deadline_us = pool_now_us() + (uint64_t)GOSSIP_STREAM_MS * MS_US;
        LIST_INSERT_HEAD(&pool->exchanges, exchange, entry);
        pool->exchange_count++;
        pool->handles++;
        if (pool->sleeps_alone) {
            pool_wake(pool); /* The timer enforces the deadline. */
        }
    }
    return exchange;
}

bool pool_request(struct pool *pool, const struct gossip_address *to, struct slice request,
                  struct join *join, bool peeks)
{
    struct exchange *exchange = exchange_new(pool);
    struct sockaddr_storage address;

    if (exchange == NULL) {
        return false;
    }
    exchange->outgoing = true;
    exchange->peeks = peeks;
    exchange->peer = *to;
    exchange->join = join;
    if (join != NULL) {
        join->waiting++;
    }
    if (join != NULL && join->scan != NULL) {
        exchange->deadline_us = pool_now_us() + (uint64_t)POOL_SCAN_MS * MS_US;
    }
    buffer_append_slice(&exchange->sent, request);
    address_to_socket(to, &address);
    const int rc = stream_connect_from(&exchange->stream, pool->loop, &pool->source,
                                       (struct sockaddr *)&address, &exchange_handlers, exchange);
    if (rc < 0) {
        exchange_end(exchange, uv_strerror(rc));
    }
    return true;
}

static void pool_on_connection(struct stream_listener *listener, int status)
{
    struct pool *pool = listener->context;
    struct sockaddr_storage peer;

    if (status < 0) {
        return;
    }
    struct exchange *exchange = exchange_new(pool);
    if (exchange == NULL) {
        stream_refuse(listener);
        return;
    }
    int rc = stream_accept(listener, &exchange->stream, &exchange_handlers, exchange);
    if (rc == 0) {
        rc = stream_peer(&exchange->stream, &peer);
    }
    if (rc == 0) {
        exchange->peer = pool_address_from((struct sockaddr *)&peer);
        rc = stream_read_start(&exchange->stream);
    }
    if (rc < 0) {
        exchange_end(exchange, uv_strerror(rc));
    }
}

/* --- datagrams and the timer --- */

static void pool_on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *out)
{
    struct pool *pool = handle->data;

    (void)suggested;
    *out = uv_buf_init(pool->datagram, sizeof(pool->datagram));
}

static void pool_on_datagram(uv_udp_t *udp, ssize_t count, const uv_buf_t *bytes,
                             const struct sockaddr *from, unsigned flags)
{
    struct pool *pool = udp->data;

    if (count > 0 && from != NULL && (flags & UV_UDP_PARTIAL) == 0) {
        const struct gossip_address address = pool_address_from(from);
        const struct slice datagram = slice_from(bytes->base, (size_t)count);

        if (pool->take != NULL && pool->take(pool->take_context, datagram)) {
            return;
        }
        pool_note_heard(pool);
        gossip_receive(pool->gossip, pool_now_us(), &address, datagram);
        pool_wake(pool);
    }
}

void pool_share(struct pool *pool, bool (*take)(void *context, struct slice datagram),
                void *context)
{
    pool->take = take;
    pool->take_context = context;
}

void pool_send(struct pool *pool, const struct sockaddr *to, struct slice datagram)
{
    const uv_buf_t part = stream_part(datagram);

    (void)uv_udp_try_send(&pool->udp, &part, 1, to);
}

static void pool_on_timer(uv_timer_t *timer)
{
    struct pool *pool = timer->data;
    const uint64_t now_us = pool_now_us();
    struct exchange *exchange = LIST_FIRST(&pool->exchanges);

    /* After a pause of the process, this timer fires before any message is read. A queued `alive`
     * message would then bring a failed node back, with tags that say that it is still synced. */
    if (gossip_count(pool->gossip) > 1 &&
        now_us > pool->ticked_us + (uint64_t)POOL_SILENCE_MS * MS_US) {
        pool_note_heard(pool);
    }
    pool->ticked_us = pool_now_us();
    gossip_tick(pool->gossip, pool->ticked_us);
    while (exchange != NULL) {
        struct exchange *next = LIST_NEXT(exchange, entry);

        if (exchange->deadline_us <= now_us) {
            exchange_end(exchange, "i/o timeout");
        }
        exchange = next;
    }
    pool_join_all(pool, now_us);
    pool_wake(pool);
    if (pool->handlers.on_tick != NULL) {
        pool->handlers.on_tick(pool->handlers.context);
    }
}

void pool_wake_now(struct pool *pool)
{
    if (!pool->closing) {
        (void)uv_timer_start(&pool->timer, pool_on_timer, 0, 0);
    }
}

void pool_wake(struct pool *pool)
{
    const uint64_t now_us = pool_now_us();
    const uint64_t deadline_us = gossip_deadline_us(pool->gossip);
    const uint64_t wait_ms = deadline_us > now_us ? (deadline_us - now_us + MS_US - 1) / MS_US : 0;

    if (pool->sleeps_alone && gossip_count(pool->gossip) == 1 && pool->join.count == 0 &&
        pool->exchange_count == 0) {
        (void)uv_timer_stop(&pool->timer);
    } else if (!pool->closing) {
        uv_update_time(pool->loop);
        (void)uv_timer_start(&pool->timer, pool_on_timer,
                             wait_ms < POOL_JOIN_ALONE_MS ? wait_ms : POOL_JOIN_ALONE_MS, 0);
    }
}

/* --- callbacks of the gossip core --- */

static void pool_on_send(void *context, const struct gossip_address *to, struct slice packet)
{
    struct sockaddr_storage address;

    address_to_socket(to, &address);
    pool_send(context, (struct sockaddr *)&address, packet);
}

static void pool_on_call(void *context, const struct gossip_address *to, struct slice request)
{
    (void)pool_request(context, to, request, NULL, false);
}

static void pool_on_notify(void *context, const struct gossip_event *event)
{
    struct pool *pool = context;
    char address[96];

    if (event->type == GOSSIP_EVENT_REFUSED) {
        address_format(&event->address, address, sizeof(address));
        log_write(LOG_ERROR, LOG_MODULE, "refused a member: name=%.*s address=%s reason=\"%s\"",
                  (int)event->name.size, event->name.data, address, event->reason);
    }
    struct gossip_event reported = *event;

    if (event->type == GOSSIP_EVENT_PEEKED) {
        reported.address = pool->peeked;
    }
    pool->handlers.on_event(pool->handlers.context, &reported);
}

static const char *pool_on_newcomer(void *context, const struct gossip_member *newcomer)
{
    struct pool *pool = context;

    return pool->handlers.refuse(pool->handlers.context, newcomer);
}

static bool pool_is_outcast(void *context, const struct gossip_member *node, bool joining)
{
    struct pool *pool = context;

    return pool->handlers.is_outcast(pool->handlers.context, node, joining);
}

static void pool_reply(void *context, struct slice question, struct buffer *out)
{
    struct pool *pool = context;

    pool->handlers.reply(pool->handlers.context, question, out);
}

/* --- creation and destruction --- */

static void pool_on_closed(uv_handle_t *handle)
{
    pool_release(handle->data);
}

static void pool_on_listener_closed(struct stream_listener *listener)
{
    pool_release(listener->context);
}

static int pool_listen(struct pool *pool, const char *bind_addr, uint16_t port, struct errmsg *err)
{
    struct sockaddr_storage address;

    /* The result can be ignored, because the next call parses the same address and reports any
     * error. */
    (void)stream_address(bind_addr, 0, &pool->source);
    int rc = stream_address(bind_addr, port, &address);
    if (rc == 0) {
        rc = uv_udp_bind(&pool->udp, (struct sockaddr *)&address, 0);
    }
    if (rc == 0) {
        rc = uv_udp_recv_start(&pool->udp, pool_on_alloc, pool_on_datagram);
    }
    if (rc == 0) {
        pool->handles++;
        pool->listener = (struct stream_listener){.on_connection = pool_on_connection,
                                                  .on_close = pool_on_listener_closed,
                                                  .context = pool};
        rc = stream_listen_for_members(&pool->listener, pool->loop, (struct sockaddr *)&address,
                                       BACKLOG);
    }
    return rc == 0 ? 0
                   : errmsg_set(err, rc, "failed to listen for gossip on %s:%u: %s", bind_addr,
                                port, uv_strerror(rc));
}

int pool_new(const struct pool_options *options, struct pool **out, struct errmsg *err)
{
    struct gossip_options core = options->gossip;
    struct pool *pool = calloc(1, sizeof(*pool));

    if (pool == NULL) {
        return errmsg_set(err, UV_ENOMEM, "out of memory");
    }
    pool->loop = options->loop;
    pool->handlers = options->handlers;
    pool->sleeps_alone = options->sleeps_alone;
    pool->heard_us = pool_now_us();
    pool->ticked_us = pool->heard_us;
    core.callbacks = (struct gossip_callbacks){
        .context = pool,
        .send = pool_on_send,
        .call = pool_on_call,
        .notify = pool_on_notify,
        .refuse = options->handlers.refuse == NULL ? NULL : pool_on_newcomer,
        .is_outcast = options->handlers.is_outcast == NULL ? NULL : pool_is_outcast,
        .reply = options->handlers.reply == NULL ? NULL : pool_reply,
    };
    random_bytes(&core.seed, sizeof(core.seed));
    random_bytes(core.nonce, sizeof(core.nonce));
    pool->join_interval_ms =
        options->join_interval_ms > 0 ? options->join_interval_ms : POOL_JOIN_MS;
    pool->join_alone_ms = POOL_JOIN_ALONE_MS;
    pool->alone_us =
        options->join_attempts_max == 0
            ? GOSSIP_NEVER
            : pool_now_us() + options->join_attempts_max * (uint64_t)pool->join_interval_ms * MS_US;
    pool->gossip = gossip_new(&core, pool_now_us());
    if (pool->gossip == NULL ||
        !pool_addresses_copy(&pool->join, options->join, options->join_count) ||
        !pool_discoveries_new(pool) ||
        !pool_addresses_copy(&pool->known, options->known, options->known_count)) {
        pool_destroy(pool);
        return errmsg_set(err, UV_EINVAL,
                          "failed to start gossip: the node name or the member tags are too long");
    }
    if (options->closed && options->join_count > 0) {
        gossip_set_closed(pool->gossip, true);
        pool->defers_known = true; /* The join addresses decide first which pool this is. */
    }
    (void)uv_timer_init(pool->loop, &pool->timer);
    (void)uv_udp_init(pool->loop, &pool->udp);
    pool->timer.data = pool->udp.data = pool;
    pool->handles = 2;
    const int rc = pool_listen(pool, options->bind_addr, core.address.port, err);
    if (rc != 0) {
        pool_free(pool);
        return rc;
    }
    pool_wake(pool);
    *out = pool;
    return 0;
}

void pool_free(struct pool *pool)
{
    if (pool == NULL) {
        return;
    }
    pool->closing = true;
    while (!LIST_EMPTY(&pool->exchanges)) {
        exchange_end(LIST_FIRST(&pool->exchanges), SHUTTING_DOWN);
    }
    pool_join_cancel(pool);
    pool_discoveries_free(pool);
    if (pool->listener.context != NULL) { /* NULL if the listener was never opened. */
        stream_listener_close(&pool->listener);
    }
    uv_close((uv_handle_t *)&pool->udp, pool_on_closed);
    uv_close((uv_handle_t *)&pool->timer, pool_on_closed);
}
