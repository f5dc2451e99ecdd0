/* Implements /v1/agent/monitor, an endless response with one line per log event. */

#include <stdlib.h>

#include "server/api/v1/agent.h"
#include "server/api/v1/v1.h"
#include "server/base/monitor.h"

struct monitor_stream {
    struct monitor_client client;
    struct http_follow follow;
    bool json;
};

/* --- Sending log lines --- */

static void monitor_on_event(struct monitor_client *client, const struct log_event *event)
{
    struct monitor_stream *stream = CONTAINER_OF(client, struct monitor_stream, client);
    char line[LOG_LINE_BYTES_MAX];

    if (stream->json) {
        struct buffer json = {0};

        log_format_json(&json, event);
        (void)http_follow_send(&stream->follow, buffer_slice(&json));
        buffer_deinit(&json);
    } else {
        (void)http_follow_send(&stream->follow, slice_from(line, log_format(line, event)));
    }
}

static void monitor_on_dropped(struct monitor_client *client, uint64_t count)
{
    static const char message[] = "Dropped logs during monitor request";
    char text[96];
    const int size = snprintf(text, sizeof(text), "%s: dropped_count=", message);
    const int digits =
        snprintf(text + size, sizeof(text) - (size_t)size, "%llu", (unsigned long long)count);
    const struct log_field field = {.key = SLICE_LITERAL("dropped_count"),
                                    .value = slice_from(text + size, (size_t)digits),
                                    .number = true};
    struct log_event event = {.level = LOG_WARN,
                              .module = "agent.http",
                              .text = text,
                              .message = slice_from(text, sizeof(message) - 1),
                              .fields = &field,
                              .field_count = 1};

    (void)clock_gettime(CLOCK_REALTIME, &event.when);
    monitor_on_event(client, &event);
}

/* --- Starting and ending a stream --- */

static void monitor_forget(struct http_request *request)
{
    struct monitor_stream *stream = request->state;

    if (stream->client.added) {
        monitor_remove(v1_of(request)->monitor, &stream->client);
    }
    http_follow_forget(&stream->follow);
}

static void monitor_on_free(struct http_request *request)
{
    monitor_forget(request);
    free(request->state);
}

static void monitor_on_close(struct monitor_client *client)
{
    http_follow_end(&CONTAINER_OF(client, struct monitor_stream, client)->follow);
}

/* Parses ?loglevel. On failure, sends an error response and returns false. */
static bool monitor_parse_level(struct http_request *request, enum log_level *level)
{
    const struct slice text = http_param_value(request, "loglevel");
    char name[16];

    *level = LOG_INFO;
    if (text.size == 0) {
        return true;
    }
    (void)snprintf(name, sizeof(name), "%.*s", (int)text.size, text.data);
    if (text.size < sizeof(name) && log_level_parse(name, level)) {
        return true;
    }
    http_reply_error(request, 400, "Bad request: Unknown log level: %.*s", (int)text.size,
                     text.data);
    return false;
}

void v1_agent_monitor(struct http_request *request)
{
    struct monitor *monitor = v1_of(request)->monitor;
    enum log_level level;

    if (!monitor_parse_level(request, &level)) {
        return;
    }
    struct monitor_stream *stream = calloc(1, sizeof(*stream));
    if (stream == NULL) {
        http_reply_error(request, 500, "out of memory");
        return;
    }
    stream->json = http_has_param(request, "logjson");
    stream->client.level = level;
    stream->client.on_event = monitor_on_event;
    stream->client.on_dropped = monitor_on_dropped;
    stream->client.on_close = monitor_on_close;
    /* `monitor`, which distributes log lines to streaming clients, is NULL during shutdown. */
    if (monitor == NULL || !monitor_add(monitor, &stream->client)) {
        free(stream);
        http_reply_error(request, 503, "too many clients are streaming the log (limit: %d)",
                         MONITOR_CLIENTS_MAX);
        return;
    }
    request->state = stream;
    request->on_free = monitor_on_free;
    request->on_cancel = monitor_forget;
    (void)http_follow_begin(&stream->follow, request, NULL);
}
