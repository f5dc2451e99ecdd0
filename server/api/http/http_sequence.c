/* Numbers the writes of this agent's clients, notes which of them have failed, and drops those that
 * were abandoned during a pause.
 *
 * A client that has closed its connection looks like one that has only closed its sending side, and
 * still waits. So the end of a client's input never cancels a write. It only allows a later write
 * to supersede it. */

#include "server/api/http/http_sequence.h"

#include <stdlib.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/state/tables/sequence.h"

enum {
    /* A write is not superseded within this time merely because its input has ended. A large write
     * of a half-closing client would otherwise fail whenever a small one overtakes it. */
    SEQUENCE_HALF_CLOSE_MS = 100,
    PAUSE_MS_MIN = 500, /* A tick that is this late shows a pause. */
    /* The requests that have waited during a pause are read within this time. */
    PAUSE_BACKLOG_MS = 2000,
};

void http_sequence_init(struct http_server *http)
{
    const struct uuid *source = &http->options.sequence_source;

    http->sequencer.source = uuid_is_zero(source) ? random_uuid() : *source;
    TAILQ_INIT(&http->sequencer.open);
}

void http_sequence_deinit(struct http_server *http)
{
    buffer_deinit(&http->sequencer.spared);
    buffer_deinit(&http->sequencer.encoded);
}

/* --- pauses --- */

/* Returns the current time. After a pause, the event loop may read its sockets before it runs its
 * timers, so requests look for the late tick too. */
static uint64_t pause_detect(struct http_sequencer *sequencer)
{
    const uint64_t now_ms = uv_hrtime() / NS_PER_MS;

    if (sequencer->tick_due_ms != 0 && now_ms >= sequencer->tick_due_ms + PAUSE_MS_MIN) {
        sequencer->resumed_ms = sequencer->backlog_ms = sequencer->tick_due_ms = now_ms;
    }
    return now_ms;
}

void http_server_tick(struct http_server *http, uint64_t interval_ms)
{
    const uint64_t now_ms = pause_detect(&http->sequencer);

    http->sequencer.tick_due_ms = now_ms + interval_ms;
    if (!http->serves_agents) {
        return;
    }
    mux_conns_tick(&http->mux_conns, interval_ms);
    if (mux_conns_have_paused(&http->mux_conns)) {
        http->sequencer.backlog_ms = now_ms;
    }
}

static bool pause_has_outlasted(struct http_conn *conn)
{
    struct http_sequencer *sequencer = &conn->http->sequencer;
    const uint64_t now_ms = pause_detect(sequencer);
    const uint64_t running_ms = duration_since_ms(sequencer->resumed_ms, now_ms);

    if (sequencer->resumed_ms == 0 ||
        duration_since_ms(sequencer->backlog_ms, now_ms) > PAUSE_BACKLOG_MS) {
        return false;
    }
    /* A request that has arrived since the pause is an ordinary one. However, the end of a large
     * one may have waited in its sender's socket. */
    const bool is_large = max_u64(conn->body_bytes, conn->request.content_length) > HTTP_READ_BYTES;

    return stream_is_abandoned(&conn->stream, is_large ? 0 : running_ms);
}

/* --- numbers --- */

/* Returns NULL unless the request is a write of this agent's own client. */
static struct http_numbered *numbered_of(const struct http_request *request)
{
    return request->conn->agent == NULL ? request->private->numbered : NULL;
}

static struct http_numbered *numbered_if_open(const struct http_request *request)
{
    struct http_numbered *write = numbered_of(request);

    return write != NULL && write->is_open ? write : NULL;
}

static void numbered_close(struct http_sequencer *sequencer, struct http_numbered *write,
                           bool failed)
{
    TAILQ_REMOVE(&sequencer->open, write, entry);
    write->is_open = false;
    sequencer->ended_count -= write->has_ended;
    if (failed) {
        sequencer->cut = max_u64(sequencer->cut, write->number + 1);
    }
}

/* `write` may be NULL. */
static bool numbered_is_slow(const struct http_numbered *write, uint64_t now_ms)
{
    return write != NULL && duration_since_ms(write->begun_ms, now_ms) >= SEQUENCE_HALF_CLOSE_MS;
}

bool http_sequence_has_slow_write(const struct http_server *http)
{
    return numbered_is_slow(TAILQ_FIRST(&http->sequencer.open), uv_now(http->loop));
}

/* Gives up the slow writes whose input has ended. A busy server has thousands of slow writes, so
 * they are searched only while there is such a connection. */
static void sequencer_sweep(struct http_sequencer *sequencer, uint64_t now_ms)
{
    struct http_numbered *next;

    for (struct http_numbered *write = TAILQ_FIRST(&sequencer->open);
         sequencer->ended_count > 0 && numbered_is_slow(write, now_ms); write = next) {
        next = TAILQ_NEXT(write, entry);
        if (write->has_ended) {
            numbered_close(sequencer, write, true);
        }
    }
}

bool http_sequence_begin(struct http_request *request)
{
    struct http_conn *conn = request->conn;
    struct http_sequencer *sequencer = &conn->http->sequencer;

    if (http_is_repeatable(request)) {
        return true;
    }
    if (pause_has_outlasted(conn)) {
        http_reply_error(request, 500,
                         "the write was cancelled, because its connection was closed while "
                         "this agent was paused");
        return false;
    }
    if (conn->agent != NULL || conn->private.numbered != NULL) {
        return true;
    }
    struct http_numbered *write = malloc(sizeof(*write));

    if (write == NULL) {
        http_reply_error(request, 500, "out of memory");
        return false;
    }
    *write = (struct http_numbered){
        .number = ++sequencer->number, .begun_ms = uv_now(conn->http->loop), .is_open = true};
    sequencer_sweep(sequencer, write->begun_ms);
    TAILQ_INSERT_TAIL(&sequencer->open, write, entry);
    conn->private.numbered = write;
    return true;
}

void http_sequence_end_input(struct http_request *request)
{
    struct http_numbered *write = numbered_if_open(request);

    if (write != NULL && !write->has_ended) {
        write->has_ended = true;
        request->conn->http->sequencer.ended_count++;
    }
}

void http_sequence_end(struct http_request *request, unsigned status)
{
    struct http_numbered *write = numbered_if_open(request);

    if (write != NULL) {
        numbered_close(&request->conn->http->sequencer, write, status == 0 || status >= 500);
    }
}

void http_sequence_finish(struct http_request *request)
{
    if (numbered_of(request) != NULL) {
        http_sequence_end(request, request->private->status);
        free(request->private->numbered);
        request->private->numbered = NULL;
    }
}

void http_sequence_refused(struct http_request *request)
{
    struct http_sequencer *sequencer = &request->conn->http->sequencer;

    if (numbered_if_open(request) == NULL) {
        return;
    }
    /* This process has not given the write up, so the servers know its source from another one.
     * All further writes could be refused. */
    log_write(LOG_WARN, "agent.http",
              "a write has failed once, because the servers know a later start of this agent; "
              "this host was copied, or reverted to an earlier state");
    sequencer->source = random_uuid();
    while (!TAILQ_EMPTY(&sequencer->open)) {
        numbered_close(sequencer, TAILQ_FIRST(&sequencer->open), false);
    }
}

/* --- what the servers are told --- */

/* Lists the open writes below the cut. If they are too many, the oldest are given up. */
static struct slice sequencer_spare(struct http_sequencer *sequencer)
{
    const size_t bytes_max = SEQUENCE_SPARED_MAX * sizeof(uint32_t);

    buffer_clear(&sequencer->spared);
    for (const struct http_numbered *write = TAILQ_FIRST(&sequencer->open);
         write != NULL && write->number < sequencer->cut; write = TAILQ_NEXT(write, entry)) {
        buffer_put_u32(&sequencer->spared, (uint32_t)(sequencer->cut - write->number));
    }
    struct slice spared = buffer_slice(&sequencer->spared);

    while (spared.size > bytes_max) {
        numbered_close(sequencer, TAILQ_FIRST(&sequencer->open), true);
        spared = slice_from(spared.data + sizeof(uint32_t), spared.size - sizeof(uint32_t));
    }
    return spared;
}

/* Puts the sequence that the request's agent has sent into the empty `out`, if it is valid. */
static void sequence_from_header(const struct http_request *request, struct buffer *out)
{
    struct slice text = http_header(request, HTTP_SEQUENCE_HEADER);
    struct write_sequence sequence;
    struct errmsg err;

    if (!slice_take_prefix(&text, SLICE_LITERAL("\"")) ||
        !slice_take_suffix(&text, SLICE_LITERAL("\"")) || !json_base64_decode(out, text, &err) ||
        !sequence_decode(buffer_slice(out), &sequence)) {
        out->size = 0;
    }
}

struct slice http_sequence_get(const struct http_request *request, struct buffer *out)
{
    struct http_server *http = request->conn->http;
    struct http_sequencer *sequencer = &http->sequencer;

    buffer_clear(&sequencer->encoded);
    if (request->conn->agent != NULL) {
        sequence_from_header(request, &sequencer->encoded);
    } else if (request->private->numbered != NULL) {
        const struct write_sequence sequence = {.source = sequencer->source,
                                                .start = http->options.sequence_start,
                                                .number = request->private->numbered->number,
                                                .cut = sequencer->cut,
                                                .spared = sequencer_spare(sequencer)};

        sequence_encode(&sequencer->encoded, &sequence);
        out->failed |= sequencer->spared.failed;
    }
    out->failed |= sequencer->encoded.failed;
    return buffer_slice(&sequencer->encoded);
}

void http_sequence_put_header(const struct http_request *request, struct buffer *out)
{
    const struct slice sequence = http_sequence_get(request, out);

    if (sequence.size > 0) {
        buffer_append_text(out, HTTP_SEQUENCE_HEADER ": ");
        json_put_base64(out, sequence);
        buffer_append_text(out, "\r\n");
    }
}
