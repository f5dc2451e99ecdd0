/* A server's own final copy from Consul. It is a sequence of requests, first to the server port of
 * the Consul server and then to this server's own, with the management token of the configuration.
 *
 * A Consul leader refuses requests with "No cluster leader" only once it has left, and it then does
 * so until it exits. A refusal between two reports of leadership in the same term therefore proves
 * that the server accepts no more writes. A refusal alone would not, because a server that has
 * restarted refuses requests until it is elected.
 *
 * The last Consul server begins to refuse requests about three seconds after it leaves, but
 * serves snapshots for another leave_drain_time. The Proconsul leader takes these steps:
 * 1. It checks that the Consul server is the leader, and reads its term.
 * 2. It waits for a refusal, and downloads a snapshot into a file in data_dir.
 * 3. It checks that the server still leads in that term, and that its log is not ahead of the
 *    snapshot.
 * 4. Unless `migrate` records the switch within a second, it restores the snapshot and records
 *    the switch itself.
 *
 * No server completes the switch with the rehearsal's copy, because a lock may have changed its
 * holder since then. */

#include "server/api/consul/migrate/final_copy.h"

#include <inttypes.h>
#include <stdlib.h>

#include "server/api/consul/migrate/snapshot_relay.h"
#include "server/base/handle.h"
#include "server/base/json.h"
#include "server/base/log.h"
#include "server/cluster/forward/upstream.h"

enum {
    FINAL_COPY_POLL_MS = 100,
    FINAL_COPY_REPLY_MS = 1000, /* timeout for Consul's responses, except the snapshot */
    /* The snapshot is downloaded again while Consul's log is ahead of it, but at most this many
     * times in total. Log entries that appear even later are the leader's own internal writes. */
    FINAL_COPY_DOWNLOADS = 3,
};

enum final_copy_step {
    STEP_LEADS,    /* Check that the Consul server is the leader. */
    STEP_REFUSES,  /* Wait until it refuses a request. */
    STEP_DOWNLOAD, /* Download its snapshot. */
    STEP_VERIFY,   /* Check that it is still the leader, and has no later log entry. */
    STEP_CLAIM,    /* Change the migration record, so that no older copy can follow this one. */
    STEP_RESTORE,
    STEP_SWITCH,
};

struct final_copy {
    struct final_copy_options options;
    struct upstream *consul, *self;
    uv_timer_t timer;
    enum final_copy_step step;
    uint64_t term; /* the Raft term in which the Consul server leads */
    struct snapshot_relay *snapshot;
    uint64_t index; /* the Raft index of `snapshot` */
    unsigned downloads;
    uint64_t serial; /* the serial number that the next change of the record expects */
    /* The wait before the next STEP_CLAIM. It doubles, so that two servers or a server and the
     * command do not keep aborting each other's restores. */
    uint64_t delay_ms;
    unsigned logged; /* has a bit for each step whose failure has been logged */
};

static void final_copy_send(uv_timer_t *timer);

static void final_copy_schedule(struct final_copy *copy, enum final_copy_step step, uint64_t ms)
{
    copy->step = step;
    (void)uv_timer_start(&copy->timer, final_copy_send, ms, 0); /* Cannot fail. */
}

/* Starts again. A verified snapshot is kept, because the Consul server soon exits. */
static void final_copy_fail(struct final_copy *copy, struct slice reason)
{
    const bool verified = copy->step > STEP_VERIFY;

    if ((copy->logged & (1U << copy->step)) == 0) {
        copy->logged |= 1U << copy->step;
        log_write(LOG_WARN, "agent.server", "failed to %s, will try again: error=\"%.*s\"",
                  verified ? "complete the switch with the final copy from Consul"
                           : "get a final copy from the Consul server that has left",
                  (int)(reason.size < ERRMSG_BYTES_MAX ? reason.size : ERRMSG_BYTES_MAX),
                  reason.data);
    }
    if (verified) {
        copy->delay_ms *= 2;
        final_copy_schedule(copy, STEP_CLAIM, copy->delay_ms);
    } else {
        final_copy_schedule(copy, STEP_LEADS, FINAL_COPY_POLL_MS);
    }
}

/* Handles the reply of Status.RaftStats, in which only a leader has "0" as its last contact. */
static void final_copy_on_stats(struct final_copy *copy, struct slice body)
{
    json_t *stats = json_loadb(body.data, body.size, 0, NULL);
    const uint64_t term = json_get_u64(stats, "LastTerm");
    const uint64_t index = json_get_u64(stats, "LastIndex");
    const bool leads = slice_equal(json_get_slice(stats, "LastContact"), SLICE_LITERAL("0"));

    json_decref(stats);
    if (!leads || (copy->step == STEP_VERIFY && term != copy->term)) {
        final_copy_fail(copy, SLICE_LITERAL("the server is not the leader, or was elected again"));
    } else if (copy->step == STEP_LEADS) {
        copy->term = term;
        copy->downloads = 0;
        final_copy_schedule(copy, STEP_REFUSES, 0);
    } else if (index > copy->index && copy->downloads < FINAL_COPY_DOWNLOADS) {
        final_copy_schedule(copy, STEP_DOWNLOAD, FINAL_COPY_POLL_MS);
    } else {
        final_copy_schedule(copy, STEP_CLAIM, copy->delay_ms);
    }
}

static void final_copy_on_response(void *context, const struct upstream_response *response)
{
    struct final_copy *copy = context;

    if (copy->step == STEP_REFUSES && response->status == 500 &&
        slice_starts_with(response->body, SLICE_LITERAL("No cluster leader"))) {
        /* The writes that Consul has already admitted need a moment to reach its log. */
        final_copy_schedule(copy, STEP_DOWNLOAD, FINAL_COPY_POLL_MS);
        return;
    }
    if (response->status != 200) {
        final_copy_fail(copy, response->body);
        return;
    }
    switch (copy->step) {
    case STEP_LEADS:
    case STEP_VERIFY:
        final_copy_on_stats(copy, response->body);
        break;
    case STEP_REFUSES:
        final_copy_schedule(copy, STEP_REFUSES, FINAL_COPY_POLL_MS);
        break;
    case STEP_DOWNLOAD:
        copy->index = response->index;
        copy->downloads++;
        final_copy_schedule(copy, STEP_VERIFY, 0);
        break;
    case STEP_RESTORE:
        final_copy_schedule(copy, STEP_SWITCH, 0);
        break;
    case STEP_CLAIM:
    case STEP_SWITCH:
        if (!slice_starts_with(response->body, SLICE_LITERAL("true"))) {
            final_copy_fail(copy, SLICE_LITERAL("`proconsul migrate` is running"));
        } else if (copy->step == STEP_CLAIM) {
            copy->serial++;
            final_copy_schedule(copy, STEP_RESTORE, 0);
        }
        break;
    }
}

static void final_copy_send(uv_timer_t *timer)
{
    /* The serial number is appended to the targets of this server. */
    static const char *const targets[] = {
        [STEP_LEADS] = "/v1/internal/raft-stats",
        [STEP_REFUSES] = "/v1/session/node/-",
        [STEP_DOWNLOAD] = "/v1/snapshot?stale",
        [STEP_VERIFY] = "/v1/internal/raft-stats",
        [STEP_CLAIM] = "/v1/operator/takeover?phase=switching&cas=",
        [STEP_RESTORE] = "/v1/snapshot?takeover=",
        [STEP_SWITCH] = "/v1/operator/takeover?phase=switched&cas=",
    };
    struct final_copy *copy = timer->data;
    const bool own = copy->step >= STEP_CLAIM;
    char target[96];

    if (copy->step == STEP_CLAIM) {
        copy->serial = copy->options.record->serial;
        log_write(LOG_WARN, "agent.server",
                  "`proconsul migrate` has not completed the switch, completing it with a copy "
                  "taken after Consul stopped accepting writes: index=%" PRIu64,
                  copy->index);
    }
    (void)snprintf(target, sizeof(target), "%s%" PRIu64, targets[copy->step], copy->serial);
    const struct upstream_request request = {
        .method = own ? "PUT" : "GET",
        .target = slice_from_text(own ? target : targets[copy->step]),
        .token = slice_from_text(copy->options.config->acl.tokens[ACL_USE_MANAGEMENT]),
        .timeout_ms = own ? 0 : FINAL_COPY_REPLY_MS};
    struct upstream *upstream = own ? copy->self : copy->consul;
    bool sent;

    if (copy->step == STEP_DOWNLOAD) {
        snapshot_relay_free(copy->snapshot);
        copy->snapshot = snapshot_relay_new(copy->options.loop, copy->options.spool_dir,
                                            final_copy_on_response, copy);
        sent = copy->snapshot != NULL && snapshot_relay_send(copy->snapshot, upstream, &request);
    } else if (copy->step == STEP_RESTORE) {
        sent = snapshot_relay_send(copy->snapshot, upstream, &request);
    } else {
        sent = upstream_call(upstream, &request, final_copy_on_response, copy) != NULL;
    }
    if (!sent) {
        final_copy_fail(copy, SLICE_LITERAL("out of memory"));
    }
}

/* Returns an upstream to the server port of `member` alone, or NULL if memory runs out. */
static struct upstream *final_copy_connect(const struct final_copy_options *options,
                                           const struct member *member)
{
    const struct upstream_options settings = {.loop = options->loop,
                                              .datacenter = options->config->datacenter,
                                              .node_name = options->config->node_name,
                                              .trust = options->trust,
                                              .hold_ms = FINAL_COPY_REPLY_MS,
                                              .for_server = true};
    const struct upstream_server server = {
        .id = member->id,
        .name = member->name,
        .address = member->address,
        .port = (uint16_t)member_tag_number(member, "port", UINT16_MAX),
        .consul = member_is_consul_server(member)};
    struct upstream *upstream;

    if (upstream_new(&settings, &upstream, NULL) != 0) {
        return NULL;
    }
    upstream_set_servers(upstream, &server, 1);
    return upstream;
}

struct final_copy *final_copy_new(const struct final_copy_options *options,
                                  const struct member *source, const struct member *self)
{
    struct final_copy *copy = calloc(1, sizeof(*copy));

    if (copy == NULL) {
        return NULL;
    }
    copy->options = *options;
    copy->delay_ms = FINAL_COPY_DELAY_MS;
    (void)uv_timer_init(options->loop, &copy->timer); /* Cannot fail. */
    copy->timer.data = copy;
    copy->consul = final_copy_connect(options, source);
    copy->self = final_copy_connect(options, self);
    if (copy->consul == NULL || copy->self == NULL) {
        final_copy_free(copy);
        return NULL;
    }
    final_copy_schedule(copy, STEP_LEADS, 0);
    return copy;
}

bool final_copy_is_restoring(const struct final_copy *copy)
{
    return copy != NULL && copy->step > STEP_CLAIM;
}

void final_copy_free(struct final_copy *copy)
{
    if (copy != NULL) {
        snapshot_relay_free(copy->snapshot);
        upstream_free(copy->consul);
        upstream_free(copy->self);
        uv_close((uv_handle_t *)&copy->timer, handle_free_data);
    }
}
