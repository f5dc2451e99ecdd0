/* Notices when the blocking queries on a Consul server of another datacenter are stuck.
 *
 * A Consul server forwards a blocking query to its leader once, and reports nothing if it later
 * loses that leader. It still answers pings. The query would miss all changes until its wait ends,
 * so the server is asked for its leader while it has requests. */

#include "kv/util/hash.h"
#include "server/base/duration.h"
#include "server/cluster/forward/upstream_internal.h"

enum {
    CONSUL_ASK_MS = 900, /* The upstream's timer fires once a second. */
    CONSUL_REPLY_MS = 3000,
};

static void consul_on_leader(void *context, const struct upstream_response *response)
{
    struct upstream *upstream = context;
    struct line *line = upstream->line;

    upstream->leader_call = NULL;
    if (line == NULL || line->mux_conn != upstream->leader_conn || response->status != 200) {
        return; /* The pings decide about a server that does not respond. */
    }
    const uint64_t before = line->leader;

    line->leader = hash_slice(HASH_INITIAL, response->body);
    if (slice_starts_with(response->body, SLICE_LITERAL("\"\""))) {
        upstream_avoid(upstream, &line->server);
    }
    /* The first response counts too, because the queries may have gone to an earlier leader. */
    if (before != line->leader && upstream->line == line) {
        upstream_interrupt_waits(upstream, line->mux_conn);
    }
}

void upstream_check_consul(struct upstream *upstream, uint64_t now_ms)
{
    const struct upstream_request request = {.method = "GET",
                                             .target = SLICE_LITERAL("/v1/status/leader"),
                                             .timeout_ms = CONSUL_REPLY_MS,
                                             .once = true};
    const struct line *current = upstream->line, *line;

    if (!upstream_is_remote(upstream) || current == NULL || current->silent) {
        return;
    }
    /* Only the current server is asked, so the queries must not stay on any other. */
    LIST_FOREACH(line, &upstream->lines, entry)
    {
        if (line->consul && line != current) {
            upstream_interrupt_waits(upstream, line->mux_conn);
        }
    }
    if (current->consul && upstream->leader_call == NULL && upstream->exchange_count > 0 &&
        duration_since_ms(upstream->leader_asked_ms, now_ms) >= CONSUL_ASK_MS) {
        upstream->leader_asked_ms = now_ms;
        upstream->leader_conn = current->mux_conn;
        upstream->leader_call = upstream_call(upstream, &request, consul_on_leader, upstream);
    }
}
