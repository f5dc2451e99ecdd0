/* The commands `explain`, which prints the history of a cluster, key, node or service, and
 * `operator patroni dismiss`. */

#include <stdio.h>
#include <string.h>
#include <time.h>

#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"
#include "server/net/http/http_writer.h"

enum { EXPLAIN_INDENT = 12, INCIDENT_INDENT = 10 };

/* Formats the timestamp in the member `name` in the local time zone, so that it can be compared
 * with local logs. Returns `out`, or "?" if the timestamp is missing. */
static const char *local_time(const json_t *object, const char *name, const char *format,
                              char out[WALL_TEXT_BYTES])
{
    struct tm parts;
    uint64_t ms;

    if (!wall_parse(json_get_slice(object, name), &ms) ||
        localtime_r(&(time_t){(time_t)(ms / 1000)}, &parts) == NULL) {
        return "?";
    }
    return strftime(out, WALL_TEXT_BYTES, format, &parts) > 0 ? out : "?";
}

static void print_span(const json_t *span)
{
    const json_t *seconds = json_object_get(span, "Seconds");
    const bool held = json_object_get(span, "Holder") != NULL;
    const double length = json_number_value(seconds);
    char from[WALL_TEXT_BYTES], to[WALL_TEXT_BYTES], lasted[32] = "?";

    if (seconds != NULL) {
        const bool hours = held && length >= 3600;

        (void)snprintf(lasted, sizeof(lasted), hours ? "%.1f h" : "%.2f s",
                       hours ? length / 3600 : length);
    }
    (void)printf("%-19s  %-19s  %9s  ", local_time(span, "From", "%F %T", from),
                 json_is_true(json_object_get(span, "Current"))
                     ? "now"
                     : local_time(span, "To", "%F %T", to),
                 lasted);
    cli_print_harmless(held ? json_get_slice(span, "Holder") : SLICE_LITERAL("NO HOLDER"));
    (void)printf("%s", json_get_slice(span, "Node").size > 0 ? " on " : "");
    cli_print_harmless(json_get_slice(span, "Node"));
    (void)putchar('\n');
}

static void print_events(const json_t *events)
{
    char day[WALL_TEXT_BYTES] = "", text[WALL_TEXT_BYTES];

    for (size_t i = 0; i < json_array_size(events); i++) {
        const json_t *event = json_array_get(events, i);
        const json_t *evidence = json_object_get(event, "Evidence");

        if (strcmp(day, local_time(event, "Time", "%F (%Z)", text)) != 0) {
            (void)printf("%s\n", local_time(event, "Time", "%F (%Z)", day));
        }
        cli_print_paragraph(local_time(event, "Time", "%T  ", text), EXPLAIN_INDENT,
                            json_get_slice(event, "Summary"));
        for (size_t k = 0; k < json_array_size(evidence); k++) {
            cli_print_paragraph("- ", EXPLAIN_INDENT + 2, json_slice(json_array_get(evidence, k)));
        }
        cli_print_paragraph("To do: ", EXPLAIN_INDENT + 7, json_get_slice(event, "Advice"));
    }
}

/* Prints the changes of a cluster's primary and the outages of the servers, the newest first. */
static void print_incidents(const json_t *events)
{
    char text[WALL_TEXT_BYTES];
    size_t count = 0;

    for (size_t i = json_array_size(events); i-- > 0;) {
        const json_t *event = json_array_get(events, i);
        const json_t *step;
        const json_t *incident = json_object_get(event, "Incident");
        size_t k;

        if (incident == NULL) {
            continue;
        }
        count++;
        cli_print_paragraph(local_time(incident, "Time", "%F %T  ", text), 21,
                            json_get_slice(incident, "Summary"));
        cli_print_paragraph("Cause: ", INCIDENT_INDENT, json_get_slice(incident, "Reason"));
        json_array_foreach(json_object_get(incident, "Steps"), k, step)
        {
            (void)snprintf(text, sizeof(text), "+%.0f s  ",
                           json_number_value(json_object_get(step, "Seconds")));
            cli_print_paragraph(text, INCIDENT_INDENT, json_get_slice(step, "Text"));
        }
        cli_print_paragraph("To do: ", INCIDENT_INDENT, json_get_slice(event, "Advice"));
        (void)putchar('\n');
    }
    if (count == 0) {
        (void)printf("The journal has no change of the primary in this time range.\n");
    }
}

/* Prints the explanation. Events are listed oldest first. */
static void print_response(const json_t *response, const char *target, const char *name,
                           bool verbose)
{
    const json_t *spans = json_object_get(response, "Spans");
    const json_t *events = json_object_get(response, "Events");
    char begins[WALL_TEXT_BYTES];

    if (json_is_true(json_object_get(response, "Truncated"))) {
        (void)printf(
            "Only the latest events are shown. See /v1/operator/journal for earlier events.\n");
    }
    if (json_object_get(response, "JournalBegins") == NULL) {
        (void)printf("The journal is empty. Either disable_journal is set, or a server runs a "
                     "version that has no journal.\n");
    } else if (json_array_size(strcmp(target, "key") == 0 ? spans : events) == 0) {
        (void)printf(
            "The journal (kept since %s) has no history of %s %s in this time range.\nCheck the "
            "name, and check that the token can read sessions and nodes.\n",
            local_time(response, "JournalBegins", "%F %T", begins), target, name);
    } else if (json_is_true(json_object_get(response, "Filtered"))) {
        (void)printf("This token may not see the whole history. Use monitoring.token, or run the "
                     "command as root.\n");
    } else if (json_is_true(json_object_get(response, "Summarized"))) {
        const json_t *last = json_array_get(spans, json_array_size(spans) - 1);

        print_incidents(events);
        if (!verbose) {
            cli_print_paragraph("Lock holder: ", 13, json_get_slice(last, "Holder"));
            (void)printf("Use -verbose to see all events and their evidence.\n");
            return;
        }
    }
    print_events(events);
    for (size_t i = 0; i < json_array_size(spans); i++) {
        if (i == 0) {
            (void)printf("\n%-19s  %-19s  %9s  %s\n", "From", "To", "Duration", "Holder");
        }
        print_span(json_array_get(spans, i));
    }
}

/* Requests the history of a key, node or service. Returns as cli_read(). */
static json_t *explain_fetch(const struct cli_call *call, const char *target, const char *name,
                             struct cli_response *response, struct errmsg *err)
{
    const char *since = cli_option_text(call, "since");
    struct buffer path = {0};

    buffer_printf(&path, "/v1/operator/explain/%s/", target);
    http_path_escape(&path, slice_from_text(name));
    /* Use a stale read, because this command is often run while the cluster has no leader. */
    buffer_append_text(&path, "?stale&since=");
    cli_put_escaped(&path, since != NULL ? since : "");
    return cli_read(call, &path, 0, response, err);
}

static bool has_spans(const json_t *history)
{
    return json_array_size(json_object_get(history, "Spans")) > 0;
}

/* Returns the owned history of the leader key of the Patroni cluster `scope`, or NULL if there is
 * none. Unless the status knows the scope, it is in Patroni's default namespace. */
static json_t *explain_fetch_scope(const struct cli_call *call, const char *scope)
{
    struct buffer key = {0};
    struct errmsg ignored;
    struct cli_response response = {0};
    json_t *site = cli_fetch_status(call, scope, &response, &ignored);
    const json_t *clusters = json_object_get(site, "Clusters");

    if (json_array_size(clusters) == 1) {
        buffer_printf(&key, "%s%c", json_get_text(json_array_get(clusters, 0), "LeaderKey"), 0);
    } else {
        buffer_printf(&key, "%s%s/leader%c", strchr(scope, '/') == NULL ? "service/" : "", scope,
                      0);
    }
    json_decref(site);
    json_t *history = key.failed ? NULL : explain_fetch(call, "key", key.data, &response, &ignored);

    buffer_deinit(&key);
    if (!has_spans(history)) {
        json_decref(history);
        return NULL;
    }
    return history;
}

int cli_explain(const struct cli_call *call)
{
    const char *target = call->argc == 2 ? call->argv[0] : "key";
    struct errmsg err = {"out of memory"};
    struct cli_response head = {0};

    if (call->argc == 0 || (strcmp(target, "key") != 0 && strcmp(target, "node") != 0 &&
                            strcmp(target, "service") != 0)) {
        return cli_misuse(call, "Specify SCOPE, KEY, \"node NAME\" or \"service NAME\".");
    }
    const char *name = call->argv[call->argc - 1] + (call->argv[call->argc - 1][0] == '/');
    json_t *response = explain_fetch(call, target, name, &head, &err);

    if (call->argc == 1 && !has_spans(response) && (head.status == 200 || head.status == 403)) {
        json_t *cluster = explain_fetch_scope(call, name);

        if (cluster != NULL) {
            json_decref(response);
            response = cluster;
        }
    }
    if (response == NULL) {
        return cli_fail("Error reading the journal: %s", err.text);
    }
    if (cli_wants_json(call)) {
        cli_print_json(response);
    } else {
        print_response(response, target, name, cli_option_on(call, "verbose"));
    }
    if (json_is_false(json_object_get(response, "KnownLeader"))) {
        (void)fprintf(stderr, "\nThe server that responded has NO LEADER. Events since it lost the "
                              "leader are not in the journal yet.\nRun `proconsul members` and "
                              "check that more than half of the servers are alive.\n");
    }
    json_decref(response);
    return 0;
}

/* --- operator patroni --- */

int cli_patroni_dismiss(const struct cli_call *call)
{
    const bool no_replica = cli_option_on(call, "no-replica");
    struct buffer path = {0};
    struct errmsg err = {"out of memory"};

    if (call->argc != (no_replica ? 1 : 2)) {
        return cli_misuse(call, "Specify the leader key, and either a member or -no-replica.");
    }
    buffer_append_text(&path, "/v1/operator/patroni/dismiss?key=");
    cli_put_escaped(&path, call->argv[0] + (call->argv[0][0] == '/'));
    buffer_append_text(&path, no_replica ? "&no-replica" : "&member=");
    cli_put_escaped(&path, no_replica ? "" : call->argv[1]);
    if (cli_write(call, "PUT", &path, SLICE_EMPTY, &err) < 0) {
        return cli_fail("Error dismissing the warning: %s", err.text);
    }
    (void)printf("The warning was dismissed.\n");
    return 0;
}
