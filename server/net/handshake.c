/* Spreads the TLS handshakes of incoming connections over the event loop's iterations. */

#include "server/net/handshake.h"

#include <assert.h>

#include "server/base/duration.h"
#include "server/net/tcp.h"

enum {
    /* The handshakes get one more batch for each such period that other work has taken, up to a
     * maximum. They would otherwise time out on a server whose iterations are long. */
    HANDSHAKE_BATCH_MS = 16,
    HANDSHAKE_BATCHES_MAX = 16,
    /* The handshakes pause for at most this long while connections arrive. */
    HANDSHAKE_YIELD_MS = 2,
};

void handshake_cancel(struct handshake *handshake)
{
    if (handshake->list != NULL) {
        TAILQ_REMOVE(&handshake->list->items, handshake, entry);
        handshake->list->count--;
        handshake->list = NULL;
    }
}

static bool queue_may_start(const struct handshake_queue *queue, size_t port)
{
    const size_t count = queue->starts[port].count;

    return count > 0 && (port != HANDSHAKE_SERVER_PORT || count < HANDSHAKE_CROWD ||
                         !uv_is_active((const uv_handle_t *)&queue->hold));
}

/* Returns the next port in rotation whose handshakes can advance, or else HANDSHAKE_PORTS. */
static size_t queue_next_port(const struct handshake_queue *queue)
{
    for (size_t i = 0; i < HANDSHAKE_PORTS; i++) {
        const size_t port = (queue->next_port + i) % HANDSHAKE_PORTS;

        if (queue_may_start(queue, port) || queue->steps[port].count > 0) {
            return port;
        }
    }
    return HANDSHAKE_PORTS;
}

/* A whole batch goes to one port. If the steps alone were divided, a flood of them on one port
 * would make the other begin more handshakes than it can complete. */
static void queue_run_batch(struct handshake_queue *queue, size_t port)
{
    size_t steps = HANDSHAKE_BATCH_STEPS;
    size_t starts = HANDSHAKE_BATCH_STARTS;
    struct handshake *next;

    while (steps > 0 && (next = TAILQ_FIRST(&queue->steps[port].items)) != NULL) {
        handshake_cancel(next);
        next->run(next->stream);
        steps--;
    }
    while (starts > 0 && queue_may_start(queue, port)) {
        next = TAILQ_FIRST(&queue->starts[port].items);
        handshake_cancel(next);
        if (tcp_peer_has_closed(stream_descriptor(next->stream), 0)) {
            next->stream->handlers->on_secure(next->stream, UV_EOF);
        } else {
            next->run(next->stream);
            starts--;
        }
    }
}

/* Returns how many batches the handshakes get in this iteration, after `waited_ms` of other work.
 */
static size_t queue_batches(bool accepted, uint64_t waited_ms)
{
    /* Since version 1.45, libuv accepts only one connection in each iteration. */
    if (accepted && waited_ms < HANDSHAKE_YIELD_MS) {
        return 0;
    }
    return (size_t)min_u64(1 + waited_ms / HANDSHAKE_BATCH_MS, HANDSHAKE_BATCHES_MAX);
}

/* Runs once in each event loop iteration while handshakes wait. */
static void queue_on_idle(uv_idle_t *idle)
{
    struct handshake_queue *queue = idle->data;
    const uint64_t waited_ms = duration_since_ms(queue->waiting_since_ms, uv_now(idle->loop));
    size_t batches = queue_batches(queue->accepted, waited_ms);
    size_t port;

    queue->accepted = false;
    if (batches == 0) {
        return;
    }
    for (; batches > 0 && (port = queue_next_port(queue)) != HANDSHAKE_PORTS; batches--) {
        queue->next_port = (port + 1) % HANDSHAKE_PORTS;
        queue_run_batch(queue, port);
    }
    uv_update_time(idle->loop); /* The handshakes' own time must not earn them batches. */
    queue->waiting_since_ms = uv_now(idle->loop);
    if (queue_next_port(queue) == HANDSHAKE_PORTS) {
        (void)uv_idle_stop(idle); /* Cannot fail. */
    }
}

static void queue_wake(struct handshake_queue *queue)
{
    if (!uv_is_active((uv_handle_t *)&queue->idle)) {
        queue->waiting_since_ms = uv_now(queue->idle.loop);
        (void)uv_idle_start(&queue->idle, queue_on_idle); /* Cannot fail. */
    }
}

static void queue_add(struct handshake_queue *queue, struct handshake_list *list,
                      struct handshake *handshake, struct stream *stream,
                      void (*run)(struct stream *stream))
{
    assert(handshake->list == NULL);
    *handshake = (struct handshake){.list = list, .stream = stream, .run = run};
    TAILQ_INSERT_TAIL(&list->items, handshake, entry);
    list->count++;
    queue_wake(queue);
}

void handshake_queue_start(struct handshake_queue *queue, enum handshake_port port,
                           struct handshake *handshake, struct stream *stream,
                           void (*begin)(struct stream *stream))
{
    queue_add(queue, &queue->starts[port], handshake, stream, begin);
}

void handshake_queue_step(struct handshake_queue *queue, enum handshake_port port,
                          struct handshake *handshake, struct stream *stream)
{
    queue_add(queue, &queue->steps[port], handshake, stream, stream_continue_handshake);
}

void handshake_queue_yield(struct handshake_queue *queue)
{
    queue->accepted = true;
}

static void queue_on_hold_end(uv_timer_t *timer)
{
    queue_wake(timer->data);
}

void handshake_queue_note_stall(struct handshake_queue *queue)
{
    const uint64_t now_ms = uv_now(queue->hold.loop);

    /* A server that stalls again and again must still admit new agents. Starting the timer cannot
     * fail. */
    if (now_ms >= queue->next_hold_ms) {
        queue->next_hold_ms = now_ms + HANDSHAKE_HOLD_INTERVAL_MS;
        (void)uv_timer_start(&queue->hold, queue_on_hold_end, HANDSHAKE_HOLD_MS, 0);
    }
}

void handshake_queue_init(struct handshake_queue *queue, uv_loop_t *loop)
{
    *queue = (struct handshake_queue){0};
    (void)uv_idle_init(loop, &queue->idle); /* Neither of these calls can fail. */
    (void)uv_timer_init(loop, &queue->hold);
    queue->idle.data = queue->hold.data = queue;
    for (size_t port = 0; port < HANDSHAKE_PORTS; port++) {
        TAILQ_INIT(&queue->starts[port].items);
        TAILQ_INIT(&queue->steps[port].items);
    }
}

void handshake_queue_close(struct handshake_queue *queue)
{
    assert(queue_next_port(queue) == HANDSHAKE_PORTS);
    uv_close((uv_handle_t *)&queue->idle, NULL);
    uv_close((uv_handle_t *)&queue->hold, NULL);
}
