/* Probes a primary's ports, and observes whether synchronous replication fences it. */

#include "server/consensus/early/early_probe.h"

#include <stdlib.h>

#include "server/base/handle.h"
#include "server/net/check/probe.h"
#include "server/net/check/probe_url.h"
#include "server/net/port_watch.h"
#include "server/state/patroni/patroni_api.h"

enum {
    OBSERVE_INTERVAL_MS = 1000,
    OBSERVE_TIMEOUT_MS = 3000,
    /* The interval until the first response. Patroni logs each TLS handshake that fails. */
    OBSERVE_FIRST_INTERVAL_MS = 5000,
};

struct early_probe {
    struct early_probe_options options;
    struct early_target target;
    struct port_watch *watch;
    bool observes;
    uv_timer_t timer;
    struct probe *request; /* the request to the REST API that is in progress, or NULL */
    /* Each of these times is 0 if there is none. */
    uint64_t requested_ms;
    uint64_t responded_ms;
    uint64_t fenced_ms; /* the start of the last answered request, if it has shown the fence */
};

static void probe_on_response(void *context, enum probe_status status, struct slice output)
{
    struct early_probe *probe = context;
    const struct slice body = probe_output_body(output);

    probe->request = NULL;
    if (status != PROBE_PASSING && body.size == 0) {
        return; /* Silence preserves the last observation. */
    }
    probe->responded_ms = uv_now(probe->options.loop);
    probe->fenced_ms = 0;
    if (patroni_api_is_fenced(body, slice_from_text(probe->target.standbys))) {
        probe->fenced_ms = probe->requested_ms;
    }
}

static void probe_on_timer(uv_timer_t *timer)
{
    struct early_probe *probe = timer->data;
    const struct early_target *target = &probe->target;
    const uint64_t now_ms = uv_now(probe->options.loop);
    char url[PROBE_HOST_URL_BYTES];

    if (probe->request != NULL ||
        (probe->responded_ms == 0 &&
         early_ago_ms(probe->requested_ms, now_ms) < OBSERVE_FIRST_INTERVAL_MS)) {
        return;
    }
    probe_url_of_host(url, target->https, target->host, target->ports[1], "/patroni");
    /* The keys do not say which CA and which name the certificate has. The request carries no
     * secret, and its response is trusted no more than the probes of the ports. */
    struct probe_spec spec = {.http = slice_from_text(url),
                              .timeout_ms = OBSERVE_TIMEOUT_MS,
                              .output_bytes_max = PROBE_OUTPUT_BYTES_MAX,
                              .disable_redirects = true,
                              .tls_skip_verify = true};

    if (target->https) {
        spec.tls = probe->options.tls(probe->options.context);
    }
    if (!target->https || spec.tls != NULL) {
        probe->requested_ms = now_ms;
        probe->request = probe_start(probe->options.loop, &spec, probe_on_response, probe);
    }
}

struct early_probe *early_probe_start(const struct early_probe_options *options,
                                      const struct early_target *target)
{
    struct early_probe *probe = malloc(sizeof(*probe));

    if (probe == NULL) {
        return NULL;
    }
    *probe = (struct early_probe){.options = *options, .target = *target};
    probe->watch = port_watch_start(options->loop, target->host, target->ports, EARLY_PORTS);
    if (probe->watch == NULL) {
        free(probe);
        return NULL;
    }
    (void)uv_timer_init(options->loop, &probe->timer); /* Cannot fail. */
    probe->timer.data = probe;
    return probe;
}

void early_probe_assign(struct early_probe *probe, unsigned duties)
{
    const bool observes = (duties & EARLY_DUTY_OBSERVE) != 0;

    port_watch_rest(probe->watch, (duties & EARLY_DUTY_CONNECT) == 0);
    /* Neither call can fail for an open timer. */
    if (!observes) {
        (void)uv_timer_stop(&probe->timer);
    } else if (!probe->observes) {
        (void)uv_timer_start(&probe->timer, probe_on_timer, 0, OBSERVE_INTERVAL_MS);
    }
    probe->observes = observes;
}

struct early_report early_probe_report(const struct early_probe *probe, uint64_t prober)
{
    const struct port_watch_state state = port_watch_state(probe->watch);
    const uint64_t now_ms = uv_now(probe->options.loop);
    struct early_report report = {.target_id = probe->target.id,
                                  .prober = prober,
                                  .reached = state.reached,
                                  .silent_ms = state.silent_ms,
                                  .alive_ago_ms = early_ago_ms(probe->responded_ms, now_ms),
                                  .fenced_ago_ms = early_ago_ms(probe->fenced_ms, now_ms)};

    if (state.accepted_ago_ms < report.alive_ago_ms) {
        report.alive_ago_ms = (uint32_t)state.accepted_ago_ms;
    }
    return report;
}

void early_probe_stop(struct early_probe *probe)
{
    if (probe == NULL) {
        return;
    }
    if (probe->request != NULL) {
        probe_cancel(probe->request);
    }
    port_watch_stop(probe->watch);
    uv_close((uv_handle_t *)&probe->timer, handle_free_data);
}
