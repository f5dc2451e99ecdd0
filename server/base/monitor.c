/* Queues log events from any thread and delivers them to monitor clients on the event loop. */

#include "server/base/monitor.h"

#include <assert.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/buffer.h"

struct monitor {
    uv_async_t async;
    TAILQ_HEAD(, monitor_client) clients;
    size_t count;
    /* Any thread may use the next fields while it holds `lock`. */
    pthread_mutex_t lock;
    struct buffer pending; /* queued events, encoded by monitor_put_event */
    uint64_t dropped;
};

/* Encodes a log event for the queue of undelivered events. The module name and the text are stored
 * with their terminating NULs, so that monitor_take_event can use them without copying. */
static void monitor_put_event(struct buffer *out, const struct log_event *event)
{
    buffer_put_u8(out, (uint8_t)event->level);
    buffer_put_u64(out, (uint64_t)event->when.tv_sec);
    buffer_put_u32(out, (uint32_t)event->when.tv_nsec);
    buffer_put_string(out, slice_from(event->module, strlen(event->module) + 1));
    buffer_put_string(out, slice_from(event->text, strlen(event->text) + 1));
    buffer_put_u32(out, (uint32_t)event->message.size);
    buffer_put_u8(out, (uint8_t)event->field_count);
    for (size_t i = 0; i < event->field_count; i++) {
        const struct log_field *field = &event->fields[i];

        buffer_put_string(out, field->key);
        buffer_put_u32(out, (uint32_t)(field->value.data - event->text));
        buffer_put_u32(out, (uint32_t)field->value.size);
        buffer_put_u8(out, field->number ? 1 : 0);
    }
}

/* Decodes an event. The event points into the reader's bytes and into `fields`. */
static void monitor_take_event(struct reader *reader, struct log_event *event,
                               struct log_field fields[LOG_FIELDS_MAX])
{
    event->level = (enum log_level)reader_u8(reader);
    event->when.tv_sec = (time_t)reader_u64(reader);
    event->when.tv_nsec = (long)reader_u32(reader);
    event->module = reader_string(reader).data;
    event->text = reader_string(reader).data;
    event->message = slice_from(event->text, reader_u32(reader));
    event->fields = fields;
    event->field_count = reader_u8(reader);
    assert(event->field_count <= LOG_FIELDS_MAX);
    for (size_t i = 0; i < event->field_count; i++) {
        fields[i].key = reader_string(reader);
        fields[i].value.data = event->text + reader_u32(reader);
        fields[i].value.size = reader_u32(reader);
        fields[i].number = reader_u8(reader) != 0;
    }
    assert(!reader->failed); /* monitor_put_event wrote these bytes. */
}

/* Queues an event and wakes the event loop. Any thread may call this. */
static void monitor_tap(void *context, const struct log_event *event)
{
    struct monitor *monitor = context;
    struct buffer *pending = &monitor->pending;

    /* This could fail only if this thread already held the lock, and it never does. */
    (void)pthread_mutex_lock(&monitor->lock);
    const size_t before = pending->size;

    monitor_put_event(pending, event);
    if (pending->failed || pending->size > MONITOR_PENDING_BYTES_MAX) {
        pending->size = before;
        pending->failed = false;
        monitor->dropped++;
    }
    (void)pthread_mutex_unlock(&monitor->lock);
    (void)uv_async_send(&monitor->async); /* This fails only for a closing handle. */
}

/* Subscribes to log events at the lowest level that any client wants, or unsubscribes if there are
 * no clients. */
static void monitor_set_tap(struct monitor *monitor)
{
    enum log_level level = LOG_ERROR;

    for (const struct monitor_client *it = TAILQ_FIRST(&monitor->clients); it != NULL;
         it = TAILQ_NEXT(it, link)) {
        level = it->level < level ? it->level : level;
    }
    log_tap_set(monitor->count == 0 ? NULL : monitor_tap, monitor, level);
}

static void monitor_notify(struct monitor *monitor, const struct log_event *event)
{
    struct monitor_client *next;

    for (struct monitor_client *it = TAILQ_FIRST(&monitor->clients); it != NULL; it = next) {
        next = TAILQ_NEXT(it, link);
        if (event->level >= it->level) {
            it->on_event(it, event);
        }
    }
}

static void monitor_notify_dropped(struct monitor *monitor, uint64_t count)
{
    struct monitor_client *next;

    for (struct monitor_client *it = TAILQ_FIRST(&monitor->clients); it != NULL; it = next) {
        next = TAILQ_NEXT(it, link);
        it->on_dropped(it, count);
    }
}

static void monitor_on_async(uv_async_t *async)
{
    struct monitor *monitor = async->data;

    (void)pthread_mutex_lock(&monitor->lock);
    struct buffer events = monitor->pending;
    const uint64_t dropped = monitor->dropped;
    monitor->pending = (struct buffer){0};
    monitor->dropped = 0;
    (void)pthread_mutex_unlock(&monitor->lock);

    struct reader reader = reader_from(buffer_slice(&events));
    while (reader.at < reader.end) {
        struct log_field fields[LOG_FIELDS_MAX];
        struct log_event event;

        monitor_take_event(&reader, &event, fields);
        monitor_notify(monitor, &event);
    }
    buffer_deinit(&events);
    if (dropped > 0) {
        monitor_notify_dropped(monitor, dropped);
    }
}

int monitor_new(uv_loop_t *loop, struct monitor **out)
{
    struct monitor *monitor = calloc(1, sizeof(*monitor));

    if (monitor == NULL) {
        return UV_ENOMEM;
    }
    TAILQ_INIT(&monitor->clients);
    const int rc = uv_async_init(loop, &monitor->async, monitor_on_async);
    if (rc != 0) {
        free(monitor);
        return rc;
    }
    (void)pthread_mutex_init(&monitor->lock, NULL); /* This cannot fail on Linux. */
    monitor->async.data = monitor;
    uv_unref((uv_handle_t *)&monitor->async);
    *out = monitor;
    return 0;
}

static void monitor_on_closed(uv_handle_t *handle)
{
    struct monitor *monitor = handle->data;

    (void)pthread_mutex_destroy(&monitor->lock);
    buffer_deinit(&monitor->pending);
    free(monitor);
}

void monitor_free(struct monitor *monitor)
{
    if (monitor == NULL) {
        return;
    }
    monitor_on_async(&monitor->async); /* Deliver the events that are still queued. */
    while (!TAILQ_EMPTY(&monitor->clients)) {
        struct monitor_client *client = TAILQ_FIRST(&monitor->clients);

        monitor_remove(monitor, client);
        client->on_close(client);
    }
    assert(monitor->count == 0);
    uv_close((uv_handle_t *)&monitor->async, monitor_on_closed);
}

bool monitor_add(struct monitor *monitor, struct monitor_client *client)
{
    if (monitor->count == MONITOR_CLIENTS_MAX) {
        return false;
    }
    assert(!client->added);
    client->added = true;
    TAILQ_INSERT_TAIL(&monitor->clients, client, link);
    monitor->count++;
    monitor_set_tap(monitor);
    return true;
}

void monitor_remove(struct monitor *monitor, struct monitor_client *client)
{
    if (client->added) {
        client->added = false;
        TAILQ_REMOVE(&monitor->clients, client, link);
        monitor->count--;
        monitor_set_tap(monitor);
    }
}

size_t monitor_count(const struct monitor *monitor)
{
    return monitor == NULL ? 0 : monitor->count;
}
