/* Chooses a server and keeps a connection to it. */

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/cluster/forward/upstream_internal.h"
#include "server/net/hello.h"
#include "server/net/port.h"

enum {
    /* If a connection attempt has not succeeded after this time, another server is dialed in
     * parallel. */
    UPSTREAM_RACE_MS = 300,
    /* An agent without a server looks for a fit one for this long before it accepts any. */
    UPSTREAM_SEARCH_MS = 500,
    /* Servers become fit at about the same time after an election. An agent gives its own server
     * this long to follow another, so that not all agents move to the first one. */
    UPSTREAM_RECOVERY_MS = 300,
    UPSTREAM_REFUSED_MS = 30000, /* Retry delay for a server that has rejected this agent. */
    /* The same for a removed host. One that returns is refused until gossip has spread its token.
     */
    UPSTREAM_REMOVED_MS = 5000,
    /* After this time plus up to 50% jitter, the agent picks a server at random again, to spread
     * the load. */
    UPSTREAM_REBALANCE_MS = 120 * 1000,
    /* Interval of the upstream's timer while requests are waiting for a server, or while the agent
     * is looking for a fit server. */
    UPSTREAM_STEP_MS = 50,
    /* Interval of the upstream's timer while no request is waiting, but the agent has no server or
     * still has a replaced connection to close. */
    UPSTREAM_IDLE_MS = 1000,
    /* A server of another datacenter that leaves a ping unanswered for this long counts as silent,
     * and the other servers there are dialed. */
    UPSTREAM_SILENT_MS = 1000,
};

static const char *upstream_log_module(const struct upstream *upstream)
{
    return upstream_is_remote(upstream) ? "agent.router" : "agent.client.manager";
}

/* A server connects to the others at each start and election, which is no news to an operator. */
static enum log_level upstream_log_level(const struct upstream *upstream, enum log_level level)
{
    return upstream->options.for_server ? LOG_DEBUG : level;
}

/* --- servers --- */

static struct upstream_peer *upstream_find(struct upstream *upstream, const struct uuid *id)
{
    for (size_t i = 0; i < upstream->server_count; i++) {
        if (uuid_equal(&upstream->servers[i].id, id)) {
            return &upstream->servers[i];
        }
    }
    return NULL;
}

const char *upstream_name(const struct upstream *upstream, const struct uuid *id)
{
    for (size_t i = 0; i < upstream->server_count; i++) {
        if (uuid_equal(&upstream->servers[i].id, id)) {
            return upstream->servers[i].name;
        }
    }
    return NULL;
}

/* Returns the number of servers that gossip reports as alive. */
static size_t upstream_alive_count(const struct upstream *upstream)
{
    size_t count = 0;

    for (size_t i = 0; i < upstream->server_count; i++) {
        count += upstream->servers[i].doubtful ? 0 : 1;
    }
    return count;
}

/* Picks a random server to connect to. Skips servers that are in use, are being dialed, or are
 * waiting for their retry delay to pass. Returns NULL if no server is left.
 *
 * Doubtful servers are candidates only if gossip reports none as alive. The address of a failed
 * server may since have been given to a server of another cluster, which would look fit. */
static struct upstream_peer *upstream_choose(struct upstream *upstream, uint64_t now_ms)
{
    const bool doubtful = upstream_alive_count(upstream) == 0;
    const bool urgent = upstream_has_waiting_client(upstream, now_ms);
    struct upstream_peer *chosen = NULL;
    uint32_t count = 0;

    for (size_t i = 0; i < upstream->server_count; i++) {
        struct upstream_peer *server = &upstream->servers[i];
        const struct line *line;
        bool dialled = false;

        LIST_FOREACH(line, &upstream->lines, entry)
        {
            /* NOLINTNEXTLINE(clang-analyzer-unix.Malloc): line_free has unlinked what it freed. */
            dialled = dialled || (!line->retired && uuid_equal(&line->server, &server->id));
        }
        if (!dialled && server->doubtful == doubtful && server->retry_ms <= now_ms &&
            (urgent || server->idle_retry_ms <= now_ms) && upstream_random(++count) == 0) {
            chosen = server;
        }
    }
    return chosen;
}

/* --- connections --- */

static void upstream_note_loss(struct upstream *upstream)
{
    if (upstream->lost_ms == UINT64_MAX) {
        upstream->lost_ms = uv_now(upstream->options.loop);
    }
}

static void line_free(struct upstream *upstream, struct line *line)
{
    if (upstream->line == line) {
        upstream_retire(upstream);
    }
    if (upstream->stale_line == line) {
        upstream->stale_line = NULL;
    }
    LIST_REMOVE(line, entry);
    assert(LIST_FIRST(&upstream->lines) != line);
    free(line);
}

/* Returns true if the connection is established, and no response to a ping is overdue. An overdue
 * response means that the server is gone, or that the connection has lost packets. TCP doubles its
 * retransmission delay with each loss, so such a connection would stay blocked for seconds, and a
 * new one is faster. */
static bool line_responds(const struct line *line)
{
    return line->up && mux_conn_ping_age_ms(line->mux_conn) < UPSTREAM_RACE_MS;
}

/* Closes the connection. Its requests fail or are retried on another server. */
static void line_end(struct upstream *upstream, struct line *line)
{
    mux_conn_end(line->mux_conn);
    line_free(upstream, line);
}

void upstream_retire(struct upstream *upstream)
{
    if (upstream->line != NULL) {
        upstream->line->retired = true;
        upstream->line = NULL;
        upstream_note_loss(upstream);
    }
}

void upstream_avoid(struct upstream *upstream, const struct uuid *id)
{
    if (upstream->server_count > 1 && upstream->line != NULL &&
        uuid_equal(&upstream->line->server, id)) {
        upstream_peer_failed(upstream, upstream_find(upstream, id), false,
                             uv_now(upstream->options.loop));
        upstream_retire(upstream);
        upstream->dialled_ms = 0;
        upstream_look(upstream, 0);
    }
}

bool upstream_has_fit_server(const struct upstream *upstream)
{
    return upstream->line != NULL && !upstream->line->unfit && !upstream->line->silent;
}

struct line *upstream_stale_line(const struct upstream *upstream)
{
    if (upstream->stale_line == NULL || upstream->stale_line->retired ||
        upstream_has_fit_server(upstream)) {
        return upstream->line;
    }
    return upstream->stale_line;
}

void upstream_move_stale_reads(struct upstream *upstream)
{
    struct line *const former = upstream_stale_line(upstream);
    struct line *line = former;
    struct upstream_exchange *exchange;

    if (former == NULL || upstream_has_fit_server(upstream)) {
        return;
    }
    do {
        line = LIST_NEXT(line, entry);
        if (line == NULL) {
            line = LIST_FIRST(&upstream->lines);
        }
    } while (line != former && (!line->up || line->retired || line->silent));
    upstream->stale_line = line;
    LIST_FOREACH(exchange, &upstream->exchanges, member)
    {
        if (exchange->stale && exchange->state == EXCHANGE_SENT && exchange->stream.open &&
            exchange->mux_conn != line->mux_conn) {
            stream_close(&exchange->stream); /* exchange_on_close resends the request. */
        }
    }
}

/* Returns true if the fit server of `line` may replace the current one, which is unfit or silent.
 */
static bool line_may_take_over(const struct line *line, uint64_t now_ms)
{
    const struct upstream *upstream = line->upstream;

    return now_ms >= line->usable_ms && (!upstream->line->silent || upstream_is_remote(upstream) ||
                                         line_is_faster(line, now_ms));
}

/* Returns the connection that should replace the current one, or NULL. A fit server replaces an
 * unfit one. An unfit server is better only than none, because it still serves stale reads. */
static struct line *upstream_better_line(const struct upstream *upstream, uint64_t now_ms)
{
    struct line *fallback = NULL;
    struct line *line;
    size_t unfit_count = 0;
    bool searched = false;

    LIST_FOREACH(line, &upstream->lines, entry)
    {
        if (!line->up || line->retired || line->silent || line == upstream->line) {
            continue;
        }
        /* An empty server may found another cluster, and would then serve the waiting requests. */
        if (upstream->cluster != 0 && line->cluster == 0 && !upstream->options.for_server) {
            continue;
        }
        if (line->unfit) {
            fallback = line;
            unfit_count++;
            searched = searched || now_ms >= line->usable_ms;
        } else if (upstream->line == NULL || line->preferred ||
                   (!upstream_has_fit_server(upstream) && line_may_take_over(line, now_ms))) {
            return line;
        }
    }
    searched = searched || unfit_count >= upstream_alive_count(upstream);
    return upstream->line == NULL && searched ? fallback : NULL;
}

/* Moves the requests that wait on unfit or silent servers to the current server, if that is fit. A
 * request that is not safe to repeat stays, because its server may still execute it. */
static void upstream_recall(struct upstream *upstream)
{
    struct upstream_exchange *exchange;
    const struct line *line;

    LIST_FOREACH(line, &upstream->lines, entry)
    {
        if ((!line->unfit && !line->silent) || !upstream_has_fit_server(upstream)) {
            continue;
        }
        LIST_FOREACH(exchange, &upstream->exchanges, member)
        {
            if (exchange->state == EXCHANGE_SENT && exchange->repeatable && !exchange->open_ended &&
                exchange->stream.open && exchange->mux_conn == line->mux_conn) {
                stream_close(&exchange->stream); /* exchange_on_close resends the request. */
            }
        }
    }
}

static void upstream_report_connected(const struct upstream *upstream)
{
    if (upstream->on_connected != NULL) {
        upstream->on_connected(upstream->on_connected_context);
    }
}

/* Notices when a server of another datacenter falls silent. The search for another one then starts
 * seconds before the connection times out. If it finds none, the requests fail with the connection
 * and need not wait for a second timeout. */
static void upstream_check_remote_silence(struct upstream *upstream)
{
    struct line *line;

    LIST_FOREACH(line, &upstream->lines, entry)
    {
        const bool was_silent = line->silent;

        line->silent = line->up && mux_conn_ping_age_ms(line->mux_conn) >= UPSTREAM_SILENT_MS;
        if (line == upstream->line && line->silent) {
            upstream_note_loss(upstream);
        } else if (line == upstream->line && was_silent) {
            upstream->lost_ms = UINT64_MAX;
            upstream_report_connected(upstream);
            upstream_send_waiting(upstream);
        }
    }
}

/* Switches to a better connection if there is one. */
static void upstream_select(struct upstream *upstream)
{
    const uint64_t now_ms = uv_now(upstream->options.loop);

    if (upstream_is_remote(upstream)) {
        upstream_check_remote_silence(upstream);
    } else if (upstream_find_silent(upstream, now_ms)) {
        upstream_recall(upstream);
    }
    struct line *line = upstream_better_line(upstream, now_ms);
    const bool reconnected = !upstream_has_fit_server(upstream);

    if (line == NULL) {
        return;
    }
    const struct upstream_peer *server = upstream_find(upstream, &line->server);

    /* The server must still be in the list, because upstream_set_servers closes the connection to
     * any server that it removes. */
    assert(server != NULL);
    log_write(upstream_log_level(upstream, LOG_INFO), upstream_log_module(upstream),
              "using server: name=%s address=%s:%u", server->name, server->address, server->port);
    upstream_retire(upstream);
    upstream->line = line;
    upstream->displaced = false;
    upstream->lost_ms = UINT64_MAX;
    upstream->rebalance_ms =
        now_ms + UPSTREAM_REBALANCE_MS + upstream_random(UPSTREAM_REBALANCE_MS / 2);
    if (reconnected) {
        upstream_report_connected(upstream);
    }
    upstream_recall(upstream);
    upstream_send_waiting(upstream);
}

static void line_on_up(struct mux_conn *mux_conn)
{
    struct line *line = mux_conn_context(mux_conn);
    struct upstream *upstream = line->upstream;
    const uint64_t half_hold_ms = upstream->options.hold_ms / 2;

    line->up = true;
    line->slowest_ms = duration_since_ms(line->dialled_ms, uv_now(upstream->options.loop));
    upstream_find(upstream, &line->server)->pause_ms = UPSTREAM_RETRY_MS_MIN;
    if (line->unfit) {
        line->usable_ms = uv_now(upstream->options.loop) +
                          (half_hold_ms < UPSTREAM_SEARCH_MS ? half_hold_ms : UPSTREAM_SEARCH_MS);
        upstream->dialled_ms = 0; /* Dial another server immediately. */
    }
    upstream_select(upstream);
    line->preferred = false;
    upstream_look(upstream, 0);
}

/* Closes a connection if its server has reported another cluster than this agent's. Returns whether
 * it has done so. */
static bool line_end_if_foreign(struct upstream *upstream, struct line *line)
{
    struct upstream_peer *server = upstream_find(upstream, &line->server);

    if (upstream->cluster == 0 || line->cluster == 0 || line->cluster == upstream->cluster) {
        return false;
    }
    log_write(LOG_ERROR, upstream_log_module(upstream),
              "refused a server, because it belongs to another cluster: name=%s address=%s:%u",
              server->name, server->address, server->port);
    server->retry_ms = uv_now(upstream->options.loop) + UPSTREAM_REFUSED_MS;
    upstream->displaced = true;
    upstream->refused = true;
    upstream->dialled_ms = 0;
    line_end(upstream, line);
    upstream_look(upstream, 0);
    return true;
}

void upstream_set_cluster(struct upstream *upstream, const struct uuid *id)
{
    struct line *next;

    if (upstream->cluster == hello_cluster_bits(id)) {
        return;
    }
    upstream->cluster = hello_cluster_bits(id);
    for (size_t i = 0; i < upstream->server_count; i++) {
        upstream->servers[i].retry_ms = 0;
    }
    for (struct line *line = LIST_FIRST(&upstream->lines); line != NULL; line = next) {
        next = LIST_NEXT(line, entry);
        (void)line_end_if_foreign(upstream, line);
    }
}

bool upstream_is_displaced(const struct upstream *upstream)
{
    return upstream->displaced;
}

bool upstream_take_refusal(struct upstream *upstream)
{
    const bool refused = upstream->refused;

    upstream->refused = false;
    return refused;
}

bool upstream_has_failed(const struct upstream *upstream)
{
    return upstream->problem[0] != '\0' || upstream->refused;
}

static void line_on_status(struct mux_conn *mux_conn, uint32_t status)
{
    struct line *line = mux_conn_context(mux_conn);
    struct upstream *upstream = line->upstream;
    const bool unfit = (status & HELLO_SERVER_UNFIT) != 0;

    line->cluster = status & HELLO_SERVER_CLUSTER_MASK;
    if (line_end_if_foreign(upstream, line)) {
        return;
    }
    if (unfit == line->unfit) {
        upstream_look(upstream, 0); /* The server may have learned its cluster. */
        return;
    }
    line->unfit = unfit;
    if (line == upstream->line) {
        log_write(upstream_log_level(upstream, unfit ? LOG_WARN : LOG_INFO),
                  upstream_log_module(upstream), "%s: name=%s",
                  unfit ? "the server cannot serve requests, looking for another one"
                        : "the server can serve requests again",
                  upstream_name(upstream, &line->server));
    }
    if (!unfit) {
        line->usable_ms = uv_now(upstream->options.loop) + UPSTREAM_RECOVERY_MS;
    }
    if (!unfit && line == upstream->line) {
        upstream_report_connected(upstream);
    }
    upstream_recall(upstream);
    upstream_look(upstream, 0);
}

static const char *refusal_text(uint32_t reason)
{
    if (reason == MUX_OTHER_DATACENTER) {
        return "the server is in another datacenter";
    }
    if (reason == HELLO_HOST_REMOVED) {
        return "this host was removed from the site; stop its agent, or give it new files with "
               "`proconsul site add`";
    }
    return "the server did not accept the handshake";
}

static uint64_t go_away_pause_ms(uint32_t reason)
{
    if (reason == MUX_STOPPING) {
        return UPSTREAM_RETRY_MS_MAX;
    }
    if (reason == HELLO_HOST_REMOVED) {
        return UPSTREAM_REMOVED_MS;
    }
    return UPSTREAM_REFUSED_MS;
}

static void line_on_go_away(struct mux_conn *mux_conn, uint32_t reason)
{
    struct line *line = mux_conn_context(mux_conn);
    struct upstream *upstream = line->upstream;
    struct upstream_peer *server = upstream_find(upstream, &line->server);
    const uint64_t now_ms = uv_now(upstream->options.loop);

    /* A stopping server still completes the requests that it already has. */
    line->retired = true;
    if (upstream->line == line) {
        upstream_retire(upstream);
    }
    if (server != NULL && reason != MUX_STOPPING) {
        log_write(LOG_ERROR, upstream_log_module(upstream),
                  "server rejected this agent: name=%s address=%s:%u reason=\"%s\"", server->name,
                  server->address, server->port, refusal_text(reason));
    }
    if (server != NULL) {
        server->retry_ms = now_ms + go_away_pause_ms(reason);
    }
    if (reason != MUX_STOPPING) {
        upstream->refused = true;
        line_end(upstream, line);
    }
    upstream->dialled_ms = 0; /* Dial another server immediately. */
    upstream_look(upstream, 0);
}

static void line_on_down(struct mux_conn *mux_conn, const char *reason)
{
    struct line *line = mux_conn_context(mux_conn);
    struct upstream *upstream = line->upstream;
    struct upstream_peer *server = upstream_find(upstream, &line->server);

    if (server != NULL) {
        /* A Consul server that cannot be reached often needs a setting, so the first attempt warns.
         */
        const bool warns = line->up || (line->consul && server->pause_ms == UPSTREAM_RETRY_MS_MIN);

        upstream_peer_failed(upstream, server, mux_conn_was_refused(mux_conn),
                             uv_now(upstream->options.loop));
        (void)snprintf(upstream->problem, sizeof(upstream->problem), "dial tcp %s:%u: connect: %s",
                       server->address, server->port, reason);
        log_write(upstream_log_level(upstream, warns ? LOG_WARN : LOG_DEBUG),
                  upstream_log_module(upstream), "%s: name=%s address=%s:%u error=\"%s\"",
                  line->up ? "lost the connection to a server" : "cannot reach a server",
                  server->name, server->address, server->port, reason);
    }
    upstream->refused |= mux_conn_was_refused(mux_conn);
    line_free(upstream, line);
    upstream->dialled_ms = 0;
    upstream_look(upstream, 0);
}

static const struct mux_conn_handlers line_handlers = {
    .on_up = line_on_up,
    .on_status = line_on_status,
    .on_go_away = line_on_go_away,
    .waits = line_waits,
    .on_down = line_on_down,
};

static const struct mux_conn_handlers consul_line_handlers = {
    .on_up = line_on_up,
    .on_go_away = line_on_go_away,
    .on_down = line_on_down,
};

static void upstream_dial(struct upstream *upstream, const struct upstream_peer *server,
                          bool preferred)
{
    struct line *line = calloc(1, sizeof(*line));

    /* A doubtful server is probably dead, so the next attempt does not wait for this one. */
    if (!server->doubtful && !upstream->options.for_server) {
        upstream->dialled_ms = uv_now(upstream->options.loop);
    }
    if (line == NULL) {
        return; /* The next timer run tries again. */
    }
    line->upstream = upstream;
    line->server = server->id;
    line->preferred = preferred;
    line->dialled_ms = uv_now(upstream->options.loop);
    line->backoff_ms = upstream_jitter_ms(UPSTREAM_BACKOFF_MS);
    line->consul = server->consul;
    line->doubtful = server->doubtful;
    line->endpoint = server->endpoint;
    line->mux_conn =
        server->consul
            ? mux_conn_connect_to_consul(&upstream->mux_conns, &server->endpoint,
                                         &consul_line_handlers, line)
            : mux_conn_connect(&upstream->mux_conns, (const struct sockaddr *)&server->endpoint,
                               buffer_slice(&upstream->hello), &line_handlers, line);
    if (line->mux_conn == NULL) {
        free(line);
        return;
    }
    LIST_INSERT_HEAD(&upstream->lines, line, entry);
}

/* --- timer --- */

static void upstream_on_timer(uv_timer_t *timer);

void upstream_look(struct upstream *upstream, uint64_t after_ms)
{
    if (!upstream->freed && (!uv_is_active((uv_handle_t *)&upstream->timer) ||
                             uv_timer_get_due_in(&upstream->timer) > after_ms)) {
        (void)uv_timer_start(&upstream->timer, upstream_on_timer, after_ms, 0);
    }
}

/* Closes the connections that are not needed and have no requests left. Connections to unfit
 * servers stay open while the agent has no fit server, so that it learns at once when one recovers.
 * An attempt that is no longer needed ends at once, which saves its server the handshake.
 * Returns true if any connection other than the current one remains. */
static bool upstream_end_old(struct upstream *upstream, uint64_t now_ms)
{
    const bool searches = !upstream_has_fit_server(upstream);
    const bool keeps = searches || now_ms < upstream->spare_until_ms;
    struct line *next;
    bool remain = false;

    for (struct line *line = LIST_FIRST(&upstream->lines); line != NULL; line = next) {
        next = LIST_NEXT(line, entry);
        const bool unused = line->up && line != upstream->line && (line->retired || !keeps) &&
                            mux_conn_channel_count(line->mux_conn) == 0;

        if (unused || (!line->up && !line->preferred && !searches)) {
            line_end(upstream, line);
        } else {
            remain = remain || line != upstream->line;
        }
    }
    return remain;
}

static void upstream_on_timer(uv_timer_t *timer)
{
    struct upstream *upstream = timer->data;
    const uint64_t now_ms = uv_now(upstream->options.loop);

    upstream_select(upstream);
    upstream_give_up(upstream, now_ms);
    upstream_check_consul(upstream, now_ms);
    const bool others = upstream_end_old(upstream, now_ms);
    const bool searches = !upstream_has_fit_server(upstream);
    const bool rebalances = !searches && now_ms >= upstream->rebalance_ms;
    struct upstream_peer *server = NULL;

    if (rebalances) {
        const uint32_t count = (uint32_t)upstream_alive_count(upstream);

        upstream->rebalance_ms = now_ms + UPSTREAM_REBALANCE_MS;
        /* To spread the load, pick a server at random. The current server gets the same chance as
         * any other, 1/count, and in that case nothing is dialed. */
        if (count >= 2 && upstream_random(count) != 0) {
            server = upstream_choose(upstream, now_ms);
        }
    } else if (searches && duration_since_ms(upstream->dialled_ms, now_ms) >= UPSTREAM_RACE_MS &&
               !upstream_backs_off(upstream, now_ms)) {
        server = upstream_choose(upstream, now_ms);
    }
    if (server != NULL) {
        upstream_dial(upstream, server, rebalances);
    }
    if (!TAILQ_EMPTY(&upstream->waiting) || (searches && (others || server != NULL))) {
        /* A WAN outage can last for days, so it gets the short interval only for requests. */
        upstream_look(upstream, upstream_is_remote(upstream) && TAILQ_EMPTY(&upstream->waiting)
                                    ? UPSTREAM_RACE_MS
                                    : UPSTREAM_STEP_MS);
    } else if (others ||
               ((searches || upstream_is_remote(upstream)) && upstream->server_count > 0)) {
        upstream_look(upstream, UPSTREAM_IDLE_MS);
    } else if (upstream->line != NULL) {
        upstream_look(upstream, upstream->rebalance_ms - now_ms);
    }
}

/* --- lifecycle --- */

int upstream_new(const struct upstream_options *options, struct upstream **out, struct errmsg *err)
{
    struct upstream *upstream = calloc(1, sizeof(*upstream));

    if (upstream == NULL) {
        return errmsg_set(err, UV_ENOMEM, "out of memory");
    }
    upstream->options = *options;
    upstream->spread = upstream_random(UPSTREAM_SPREAD_MS_MAX);
    TAILQ_INIT(&upstream->waiting);
    LIST_INIT(&upstream->lines);
    if (upstream_is_remote(upstream)) {
        buffer_put_u8(&upstream->hello, PORT_BYTE_REMOTE);
        hello_remote_put(&upstream->hello, options->datacenter, options->node_name,
                         options->origin);
    } else {
        buffer_put_u8(&upstream->hello, PORT_BYTE_AGENT);
        hello_agent_put(&upstream->hello, options->datacenter, options->node_name);
    }
    mux_conns_init(&upstream->mux_conns, options->loop);
    upstream->mux_conns.trust = options->trust;
    upstream->mux_conns.datacenter = upstream_is_remote(upstream) ? options->datacenter : NULL;
    (void)uv_timer_init(options->loop, &upstream->timer); /* Cannot fail. */
    upstream->timer.data = upstream;
    uv_unref((uv_handle_t *)&upstream->timer);
    *out = upstream;
    return 0;
}

static void upstream_release(struct upstream *upstream)
{
    if (--upstream->closing_count == 0) {
        buffer_deinit(&upstream->hello);
        free(upstream);
    }
}

static void upstream_on_mux_conns_closed(struct mux_conns *mux_conns)
{
    upstream_release(CONTAINER_OF(mux_conns, struct upstream, mux_conns));
}

static void upstream_on_timer_closed(uv_handle_t *handle)
{
    upstream_release(handle->data);
}

void upstream_free(struct upstream *upstream)
{
    if (upstream == NULL) {
        return;
    }
    upstream->freed = true;
    while (!LIST_EMPTY(&upstream->calls)) {
        upstream_cancel(LIST_FIRST(&upstream->calls));
    }
    assert(TAILQ_EMPTY(&upstream->waiting)); /* Callers must have closed their exchanges. */
    while (!LIST_EMPTY(&upstream->lines)) {
        line_end(upstream, LIST_FIRST(&upstream->lines));
    }
    upstream->closing_count = 2;
    mux_conns_close(&upstream->mux_conns, upstream_on_mux_conns_closed);
    uv_close((uv_handle_t *)&upstream->timer, upstream_on_timer_closed);
}

void upstream_set_servers(struct upstream *upstream, const struct upstream_server *servers,
                          size_t count)
{
    struct upstream_peer old[UPSTREAM_SERVERS_MAX];
    const size_t old_count = upstream->server_count;
    struct line *next;

    memcpy(old, upstream->servers, sizeof(old));
    upstream->server_count = 0;
    for (size_t i = 0; i < count && upstream->server_count < UPSTREAM_SERVERS_MAX; i++) {
        struct upstream_peer *server = &upstream->servers[upstream->server_count];

        memset(server, 0, sizeof(*server));
        server->id = servers[i].id;
        server->port = servers[i].port;
        server->consul = servers[i].consul;
        server->doubtful = servers[i].doubtful;
        server->pause_ms = UPSTREAM_RETRY_MS_MIN;
        (void)snprintf(server->name, sizeof(server->name), "%s", servers[i].name);
        (void)snprintf(server->address, sizeof(server->address), "%s", servers[i].address);
        if (stream_address(servers[i].address, servers[i].port, &server->endpoint) == 0) {
            upstream->server_count++;
        }
        for (size_t j = 0; j < old_count; j++) {
            if (uuid_equal(&old[j].id, &server->id) && old[j].port == server->port &&
                strcmp(old[j].address, server->address) == 0 &&
                old[j].doubtful == server->doubtful) {
                server->retry_ms = old[j].retry_ms;
                server->pause_ms = old[j].pause_ms;
                server->idle_retry_ms = old[j].idle_retry_ms;
            }
        }
    }
    for (struct line *line = LIST_FIRST(&upstream->lines); line != NULL; line = next) {
        next = LIST_NEXT(line, entry);
        const struct upstream_peer *server = upstream_find(upstream, &line->server);

        if (server == NULL || server->consul != line->consul ||
            (server->doubtful != line->doubtful && !line_responds(line))) {
            line_end(upstream, line);
        } else {
            line->doubtful = server->doubtful;
        }
    }
    if (old_count == 0 && upstream->server_count > 0) {
        upstream->lost_ms = uv_now(upstream->options.loop); /* The new servers get their chance. */
        upstream->only_consul = false;
    }
    upstream_look(upstream, 0);
}

void upstream_set_only_consul(struct upstream *upstream, bool only_consul)
{
    const bool was_so = upstream->only_consul;

    upstream->only_consul = only_consul && upstream->server_count == 0;
    if (upstream->only_consul && !was_so) {
        log_write(LOG_ERROR, upstream_log_module(upstream),
                  "the site's servers run Consul, which this agent cannot use; run Consul's agent "
                  "on this host until they are migrated: see=docs/how-to/migration.md");
    }
}

void upstream_set_awaits_site(struct upstream *upstream, bool awaits)
{
    upstream->awaits_site = awaits;
}

void upstream_reconnect(struct upstream *upstream)
{
    if (upstream->line != NULL && line_responds(upstream->line)) {
        return;
    }
    while (!LIST_EMPTY(&upstream->lines)) {
        line_end(upstream, LIST_FIRST(&upstream->lines));
    }
    for (size_t i = 0; i < upstream->server_count; i++) {
        upstream->servers[i].retry_ms = 0;
        upstream->servers[i].idle_retry_ms = 0;
        upstream->servers[i].pause_ms = UPSTREAM_RETRY_MS_MIN;
    }
    upstream->dialled_ms = 0;
    upstream_look(upstream, 0);
}

void upstream_watch(struct upstream *upstream, void (*on_connected)(void *context), void *context)
{
    upstream->on_connected = on_connected;
    upstream->on_connected_context = context;
}

const char *upstream_server_name(const struct upstream *upstream)
{
    return upstream->line == NULL ? NULL : upstream_name(upstream, &upstream->line->server);
}

uint64_t upstream_lost_ms(const struct upstream *upstream)
{
    return duration_since_ms(upstream->lost_ms, uv_now(upstream->options.loop));
}

bool upstream_is_reachable(const struct upstream *upstream)
{
    return upstream->server_count > 0 && upstream_lost_ms(upstream) < upstream->options.hold_ms;
}

size_t upstream_exchange_count(const struct upstream *upstream)
{
    return upstream->exchange_count;
}
