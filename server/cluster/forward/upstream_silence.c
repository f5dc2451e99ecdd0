/* Notices within a second that a server of this datacenter has frozen, lost power or been cut off.
 * None of these closes the connection, and its own timeout takes about six seconds.
 *
 * A probe is a short series of pings. It begins only when the agent depends on a server that has
 * been quiet, so an idle agent sends nothing extra. A server whose disk or leader is slow still
 * replies to pings, so it keeps its agents. */

#include "server/base/duration.h"
#include "server/cluster/forward/upstream_internal.h"

enum {
    /* A server that leaves a probe unanswered for this long counts as silent. */
    UPSTREAM_PROBE_MS = 500,
    /* A silent server is kept at most this much longer because the others have been slow too. */
    UPSTREAM_PATIENCE_MS = 1000,
    /* A probe repeats its ping at this interval, because stream repair notices a lost ping or reply
     * only at the next write. */
    UPSTREAM_PING_MS = 100,
    /* The connections that were dialed because of a silent server stay open for this long. If all
     * servers are overloaded, the agents therefore do not dial them again for each request. */
    UPSTREAM_SPARE_MS = 30 * 1000,
    /* After upstream_probe, a client counts as waiting for this long. */
    UPSTREAM_QUERIED_MS = 1000,
};

static bool line_is_heard(const struct line *line, uint64_t now_ms)
{
    return duration_since_ms(mux_conn_heard_ms(line->mux_conn), now_ms) < UPSTREAM_QUIET_MS;
}

bool line_is_faster(const struct line *line, uint64_t now_ms)
{
    const uint64_t silent_ms =
        duration_since_ms(line->upstream->line->probed_ms + UPSTREAM_PROBE_MS, now_ms);

    return line_is_heard(line, now_ms) &&
           (silent_ms >= line->slowest_ms || silent_ms >= UPSTREAM_PATIENCE_MS);
}

/* Begins a probe, unless one is in progress or the server has just been heard. */
static void line_probe(struct line *line, uint64_t now_ms)
{
    if (line->up && line->probed_ms == 0 && !line_is_heard(line, now_ms)) {
        line->probed_ms = line->pinged_ms = now_ms;
        mux_conn_ping(line->mux_conn);
        upstream_look(line->upstream, UPSTREAM_PING_MS);
    }
}

/* Ends the probe if the server has replied. Otherwise continues it. */
static void line_follow_probe(struct line *line, uint64_t now_ms)
{
    const uint64_t heard_ms = mux_conn_heard_ms(line->mux_conn);

    if (line->probed_ms == 0) {
        return;
    }
    if (heard_ms >= line->probed_ms) {
        line->slowest_ms = max_u64(line->slowest_ms, heard_ms - line->probed_ms);
        line->probed_ms = 0;
        line->silent = false;
        return;
    }
    line->silent = duration_since_ms(line->probed_ms, now_ms) >= UPSTREAM_PROBE_MS;
    if (!line->silent && duration_since_ms(line->pinged_ms, now_ms) >= UPSTREAM_PING_MS) {
        line->pinged_ms = now_ms;
        mux_conn_ping(line->mux_conn);
    }
    upstream_look(line->upstream, UPSTREAM_PING_MS);
}

/* Begins a probe if UPSTREAM_QUIET_MS has passed since `since_ms`. Otherwise sets the timer. */
static void line_probe_after(struct line *line, uint64_t since_ms, uint64_t now_ms)
{
    if (since_ms + UPSTREAM_QUIET_MS <= now_ms) {
        line_probe(line, now_ms);
    } else {
        upstream_look(line->upstream, since_ms + UPSTREAM_QUIET_MS - now_ms);
    }
}

/* Probes a quiet server if upstream_probe has asked for that, or if a request other than a blocking
 * query is waiting. */
static void line_watch_requests(struct line *line, uint64_t now_ms)
{
    const struct upstream_exchange *exchange;
    const uint64_t heard_ms = mux_conn_heard_ms(line->mux_conn);
    uint64_t sent_ms = UINT64_MAX;

    LIST_FOREACH(exchange, &line->upstream->exchanges, member)
    {
        if (exchange->state == EXCHANGE_SENT && !exchange->waits && exchange->stream.open &&
            exchange->mux_conn == line->mux_conn && exchange->try_ms < sent_ms) {
            sent_ms = exchange->try_ms;
        }
    }
    if (line->needed_ms > heard_ms) {
        line_probe_after(line, heard_ms, now_ms);
    } else if (sent_ms != UINT64_MAX) {
        line_probe_after(line, heard_ms > sent_ms ? heard_ms : sent_ms, now_ms);
    }
}

bool upstream_find_silent(struct upstream *upstream, uint64_t now_ms)
{
    struct line *line;
    bool found = false;

    LIST_FOREACH(line, &upstream->lines, entry)
    {
        const bool was_silent = line->silent;

        line_follow_probe(line, now_ms);
        line_watch_requests(line, now_ms);
        found = found || (line->silent && !was_silent);
    }
    if (upstream->line != NULL && upstream->line->silent) {
        upstream->spare_until_ms = now_ms + UPSTREAM_SPARE_MS;
        /* A spare connection must show that its server does better. */
        LIST_FOREACH(line, &upstream->lines, entry)
        {
            line_probe(line, now_ms);
        }
    }
    return found;
}

void upstream_probe(struct upstream *upstream)
{
    struct line *line;

    upstream->queried_until_ms = uv_now(upstream->options.loop) + UPSTREAM_QUERIED_MS;
    /* Blocking queries stay on their connection when the agent changes servers. */
    LIST_FOREACH(line, &upstream->lines, entry)
    {
        if (line == upstream->line || mux_conn_channel_count(line->mux_conn) > 0) {
            line->needed_ms = uv_now(upstream->options.loop);
            line_probe_after(line, mux_conn_heard_ms(line->mux_conn), line->needed_ms);
        }
    }
}

void upstream_tick(struct upstream *upstream)
{
    struct line *line;

    mux_conns_tick(&upstream->mux_conns, MUX_CONN_TICK_MS);
    LIST_FOREACH(line, &upstream->lines, entry)
    {
        /* The routine ping of an earlier tick has had no reply. It may merely have been lost. */
        if (mux_conn_ping_age_ms(line->mux_conn) >= UPSTREAM_PROBE_MS) {
            line_probe(line, uv_now(upstream->options.loop));
        }
    }
}
