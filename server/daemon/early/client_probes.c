/* Probes the primaries that the servers name, and reports the results. */

#include "server/daemon/early/client_probes.h"

#include <stdio.h>

#include "kv/util/feature_level.h"

enum {
    /* The pause between two reports: while nothing is probed, normally, and while a primary does
     * not accept connections. */
    REPORT_IDLE_MS = 1000,
    REPORT_NORMAL_MS = 400,
    REPORT_URGENT_MS = 100,
    REPORT_TIMEOUT_MS = 2000,
};

static void probes_on_timer(uv_timer_t *timer);

/* Makes the list of probes equal to the encoded `targets`. A probe that stays keeps its history. */
static void probes_replace(struct client_probes *probes, struct reader *targets)
{
    struct client_probe kept[EARLY_CLUSTERS_MAX];
    struct early_target target;
    size_t count = 0;

    while (count < EARLY_CLUSTERS_MAX && early_target_next(targets, &target)) {
        struct client_probe next = {.target_id = target.id, .duties = reader_u8(targets)};

        for (size_t i = 0; i < probes->count && next.probe == NULL; i++) {
            if (probes->probes[i].target_id == target.id) {
                next.probe = probes->probes[i].probe;
                probes->probes[i].probe = NULL;
            }
        }
        if (next.probe == NULL) {
            next.probe = early_probe_start(&probes->options, &target);
        }
        if (next.probe != NULL) {
            early_probe_assign(next.probe, next.duties);
            kept[count++] = next;
        }
    }
    for (size_t i = 0; i < probes->count; i++) {
        early_probe_stop(probes->probes[i].probe);
    }
    memcpy(probes->probes, kept, count * sizeof(kept[0]));
    probes->count = count;
}

static void probes_schedule(struct client_probes *probes)
{
    uint64_t pause_ms = probes->count == 0 ? REPORT_IDLE_MS : REPORT_NORMAL_MS;

    for (size_t i = 0; i < probes->count; i++) {
        const struct early_report report = early_probe_report(probes->probes[i].probe, 0);

        if (report.reached && report.silent_ms > REPORT_NORMAL_MS) {
            pause_ms = REPORT_URGENT_MS;
        }
    }
    (void)uv_timer_start(&probes->timer, probes_on_timer, pause_ms, 0); /* Cannot fail. */
}

static void probes_on_response(void *context, const struct upstream_response *response)
{
    struct client_probes *probes = context;

    probes->call = NULL;
    if (response->status == 200) {
        struct reader it = reader_from(response->body);

        probes->stamp = reader_u64(&it);
        probes_replace(probes, &it);
    } else {
        /* The primary may have failed together with the server. The probes are kept, because a new
         * one could not reach a dead primary. */
        for (size_t i = 0; i < probes->count; i++) {
            early_probe_assign(probes->probes[i].probe,
                               probes->probes[i].duties | EARLY_DUTY_CONNECT);
        }
    }
    probes_schedule(probes);
}

static void probes_on_timer(uv_timer_t *timer)
{
    struct client_probes *probes = timer->data;
    const uint64_t prober = early_prober_of(slice_from_text(probes->config->node_name));
    struct buffer body = {0};
    char target[64];

    (void)snprintf(target, sizeof(target), "/v1/internal/probes?level=%d", FEATURE_LEVEL_MAX);
    buffer_put_u64(&body, probes->stamp);
    for (size_t i = 0; i < probes->count; i++) {
        const struct early_report report = early_probe_report(probes->probes[i].probe, prober);

        early_report_put(&body, &report);
    }
    const struct upstream_request request = {
        .method = "PUT",
        .target = slice_from_text(target),
        .token = acl_secret_for(&probes->config->acl, ACL_USE_AGENT),
        .body = buffer_slice(&body),
        .timeout_ms = REPORT_TIMEOUT_MS,
        .repeatable = true};

    probes->call =
        body.failed ? NULL : upstream_call(probes->upstream, &request, probes_on_response, probes);
    if (probes->call == NULL) {
        probes_schedule(probes);
    }
    buffer_deinit(&body);
}

static struct tls_context *probes_tls(void *agent)
{
    return agent_check_tls(agent);
}

void client_probes_start(struct client_probes *probes, uv_loop_t *loop, struct agent *agent,
                         struct upstream *upstream, const struct config *config)
{
    *probes = (struct client_probes){.options = {.loop = loop, .tls = probes_tls, .context = agent},
                                     .upstream = upstream,
                                     .config = config};
    (void)uv_timer_init(loop, &probes->timer); /* Cannot fail. */
    probes->timer.data = probes;
}

void client_probes_follow(struct client_probes *probes, struct slice ties)
{
    struct reader it = reader_from(ties), none = reader_from(SLICE_EMPTY);
    bool wanted = false;

    while (!it.failed && !reader_done(&it)) {
        (void)reader_string(&it);
        wanted |= (reader_u32(&it) & PRIMARY_PROBES) != 0;
    }
    if (wanted && !probes->wanted) {
        (void)uv_timer_start(&probes->timer, probes_on_timer, 0, 0); /* Cannot fail. */
    } else if (!wanted) {
        (void)uv_timer_stop(&probes->timer);
        upstream_cancel(probes->call);
        probes->call = NULL;
        probes_replace(probes, &none);
    }
    probes->wanted = wanted;
}

void client_probes_stop(struct client_probes *probes)
{
    if (probes->options.loop != NULL) {
        client_probes_follow(probes, SLICE_EMPTY);
        uv_close((uv_handle_t *)&probes->timer, NULL);
        probes->options.loop = NULL;
    }
}
