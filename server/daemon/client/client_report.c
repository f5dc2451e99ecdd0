/* Sends a client agent's reports about itself to a server. */

#include "server/daemon/client/client_report.h"

#include <inttypes.h>
#include <stdio.h>

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/state/json/record_json.h"

/* A gap this long between the one-second ticks means that the process was paused. */
enum { CLIENT_PAUSE_MS = 3000 };

static void report_on_event(void *context, const struct upstream_response *response)
{
    struct client_report *report = context;

    report->call = NULL;
    if (response->status != 0) {
        report->paused_ms = 0;
    }
}

static void report_on_restart(void *context, const struct upstream_response *response)
{
    struct client_report *report = context;

    report->call = NULL;
    /* A refusal counts as done, because repeating the request would not help. */
    report->restarted = response->status == 0;
}

/* Sends a PUT to the path `target`, which makes a server record an event of this agent in the
 * journal (the cluster's event history). Does nothing if no server is connected, or if another such
 * request or a coordinate update is in progress. */
static void report_event(struct client_report *report, const char *target,
                         void (*done)(void *context, const struct upstream_response *response))
{
    const struct upstream_request request = {.method = "PUT",
                                             .target = slice_from_text(target),
                                             .token = acl_secret_for(report->acl, ACL_USE_AGENT),
                                             .body = SLICE_EMPTY};

    if (report->call == NULL && upstream_server_name(report->upstream) != NULL) {
        report->call = upstream_call(report->upstream, &request, done, report);
    }
}

static void report_on_coordinate(void *context, const struct upstream_response *response)
{
    struct client_report *report = context;

    (void)response; /* Ignore failures: a later update replaces a lost coordinate. */
    report->call = NULL;
}

void client_report_coordinate(struct client_report *report, const struct coordinate *coordinate)
{
    struct buffer body = {0};

    record_json_coordinate(&body, coordinate);
    if (report->call == NULL && !body.failed) {
        const struct upstream_request request = {.method = "PUT",
                                                 .target = SLICE_LITERAL("/v1/coordinate/update"),
                                                 .token =
                                                     acl_secret_for(report->acl, ACL_USE_AGENT),
                                                 .body = buffer_slice(&body),
                                                 .repeatable = true};

        report->call = upstream_call(report->upstream, &request, report_on_coordinate, report);
    }
    buffer_deinit(&body);
}

void client_report_tick(struct client_report *report, uint64_t elapsed_ms)
{
    const uint64_t now_ms = uv_hrtime() / NS_PER_MS;
    char target[96];

    if (elapsed_ms >= CLIENT_PAUSE_MS && elapsed_ms > report->paused_ms) {
        report->paused_ms = elapsed_ms;
        report->woken_ms = now_ms;
    }
    if (report->paused_ms > 0) {
        (void)snprintf(target, sizeof(target), "/v1/internal/note?paused=%" PRIu64 "&ago=%" PRIu64,
                       report->paused_ms, duration_since_ms(report->woken_ms, now_ms));
        report_event(report, target, report_on_event);
    }
    if (report->restarted) {
        report_event(report, "/v1/internal/restarted", report_on_restart);
    }
}

void client_report_stopping(struct client_report *report)
{
    report_event(report, "/v1/internal/note", report_on_event);
}

void client_report_cancel(struct client_report *report)
{
    upstream_cancel(report->call);
    report->call = NULL;
}
