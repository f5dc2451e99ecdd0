/* Implements /v1/agent/metrics/stream (Consul 1.11 and later), an endless response with one line of
 * JSON per metrics interval. */

#include <stdlib.h>

#include "server/api/v1/agent.h"
#include "server/api/v1/v1.h"

/* The maximum number of clients that can stream the metrics at once. */
enum { METRICS_STREAMS_MAX = 64 };

struct metrics_stream {
    struct http_follow follow;
    LIST_ENTRY(metrics_stream) entry; /* link in v1->metrics_streams */
    bool listed;
};

static void stream_forget(struct http_request *request)
{
    struct metrics_stream *stream = request->state;

    if (stream->listed) {
        stream->listed = false;
        LIST_REMOVE(stream, entry);
    }
    http_follow_forget(&stream->follow);
}

static void stream_on_free(struct http_request *request)
{
    stream_forget(request);
    free(request->state);
}

static size_t stream_count(const struct v1 *v1)
{
    const struct metrics_stream *stream;
    size_t count = 0;

    LIST_FOREACH(stream, &v1->metrics_streams, entry)
    {
        count++;
    }
    return count;
}

void v1_agent_metrics_stream(struct http_request *request)
{
    struct v1 *v1 = v1_of(request);
    struct metrics_stream *stream;

    if (http_is_draining(request) || stream_count(v1) >= METRICS_STREAMS_MAX) {
        http_reply_error(request, 503, "too many clients are streaming the metrics (limit: %d)",
                         METRICS_STREAMS_MAX);
        return;
    }
    stream = calloc(1, sizeof(*stream));
    if (stream == NULL) {
        http_reply_error(request, 500, "out of memory");
        return;
    }
    LIST_INSERT_HEAD(&v1->metrics_streams, stream, entry);
    stream->listed = true;
    request->state = stream;
    request->on_free = stream_on_free;
    request->on_cancel = stream_forget;
    (void)http_follow_begin(&stream->follow, request, "application/json");
}

void v1_metrics_rotated(struct v1 *v1)
{
    struct metrics_stream *next;
    struct buffer line = {0};

    if (LIST_EMPTY(&v1->metrics_streams)) {
        return;
    }
    metrics_put_json(v1->metrics, &line);
    buffer_append_char(&line, '\n');
    for (struct metrics_stream *stream = LIST_FIRST(&v1->metrics_streams);
         stream != NULL && !line.failed; stream = next) {
        /* Sending may close the connection and free the stream, so get the next one first. */
        next = LIST_NEXT(stream, entry);
        (void)http_follow_send(&stream->follow, buffer_slice(&line));
    }
    buffer_deinit(&line);
}
