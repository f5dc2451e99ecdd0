/* Keeps the agents from adding to the load of stalled servers. Each new connection costs a server a
 * TLS handshake, and all agents notice a stall at the same time. */

#include "server/base/duration.h"
#include "server/base/random.h"
#include "server/cluster/forward/upstream_internal.h"

uint32_t upstream_random(uint32_t below)
{
    uint32_t random;

    random_bytes(&random, sizeof(random));
    return random % below;
}

uint64_t upstream_jitter_ms(uint64_t pause_ms)
{
    return pause_ms - upstream_random((uint32_t)(pause_ms / 2) + 1);
}

void upstream_set_crowd(struct upstream *upstream, size_t agent_count, bool has_member)
{
    upstream->agent_count = agent_count;
    upstream->has_member = has_member;
}

/* Returns this agent's part of the time over which the idle agents spread their return. It is the
 * same for all servers, because the agent returns as soon as its shortest pause ends. */
static uint64_t upstream_spread_ms(const struct upstream *upstream)
{
    const uint64_t total_ms =
        min_u64((uint64_t)upstream->agent_count * UPSTREAM_SPREAD_MS,
                upstream->has_member ? UPSTREAM_MEMBER_SPREAD_MS_MAX : UPSTREAM_SPREAD_MS_MAX);

    return total_ms * upstream->spread / UPSTREAM_SPREAD_MS_MAX;
}

void upstream_peer_failed(const struct upstream *upstream, struct upstream_peer *server,
                          bool refused, uint64_t now_ms)
{
    server->retry_ms = now_ms + upstream_jitter_ms(server->pause_ms);
    server->idle_retry_ms = now_ms + upstream_spread_ms(upstream);
    /* Every refused attempt has cost the server a handshake. */
    if (refused && server->pause_ms == UPSTREAM_RETRY_MS_MAX) {
        server->idle_retry_ms = now_ms + upstream_jitter_ms(UPSTREAM_BACKOFF_MS);
    }
    server->pause_ms *= 2;
    server->pause_ms = min_u64(server->pause_ms, UPSTREAM_RETRY_MS_MAX);
}

bool upstream_has_waiting_client(const struct upstream *upstream, uint64_t now_ms)
{
    const struct upstream_exchange *exchange;

    /* A server must not be slow to reach the others, and has too few peers to overload them. */
    if (upstream->options.for_server || upstream_is_remote(upstream) ||
        now_ms < upstream->queried_until_ms) {
        return true;
    }
    LIST_FOREACH(exchange, &upstream->exchanges, member)
    {
        if (!exchange->own && !exchange->closed &&
            (!exchange->waits || exchange->state == EXCHANGE_WAITING)) {
            return true;
        }
    }
    return false;
}

/* Any two majorities have a server in common. An agent whose connections have reached a majority of
 * the servers therefore has one to a fit server as soon as there is a quorum. A further connection
 * can help only in rare cases, such as with servers that do not vote. */
bool upstream_backs_off(const struct upstream *upstream, uint64_t now_ms)
{
    const struct line *newest = LIST_FIRST(&upstream->lines);
    const struct line *line;
    size_t reached_count = 0;

    if (newest == NULL || upstream->options.for_server || upstream_is_remote(upstream)) {
        return false;
    }
    uint64_t pause_ms = newest->backoff_ms;

    if (upstream_has_waiting_client(upstream, now_ms)) {
        pause_ms = pause_ms * UPSTREAM_RETRY_MS_MAX / UPSTREAM_BACKOFF_MS;
    }
    if (duration_since_ms(newest->dialled_ms, now_ms) >= pause_ms) {
        return false;
    }
    /* A connection that TCP has not established says nothing about its server. */
    LIST_FOREACH(line, &upstream->lines, entry)
    {
        struct sockaddr_storage peer;

        if (!line->retired &&
            (line->up || stream_peer(mux_conn_socket(line->mux_conn), &peer) == 0)) {
            reached_count++;
        }
    }
    return reached_count > upstream->server_count / 2;
}

/* A stalled connection stays only while no server responds. Otherwise it must end, so that its
 * remaining requests fail or move to the other server. */
bool line_waits(struct mux_conn *mux_conn)
{
    const struct line *stalled = mux_conn_context(mux_conn);
    const struct line *line;

    if (stalled->retired || upstream_is_remote(stalled->upstream)) {
        return false;
    }
    LIST_FOREACH(line, &stalled->upstream->lines, entry)
    {
        if (line != stalled && line->up && !line->silent) {
            return false;
        }
    }
    return true;
}
