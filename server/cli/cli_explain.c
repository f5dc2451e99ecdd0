/* The commands `explain`, which prints the history of a cluster, key, node or service, and
 * `operator patroni dismiss`. */

#include <stdio.h>
#include <string.h>
#include <time.h>

#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"
#include "server/cluster/forward/upstream.h"
#include "server/net/http/http_writer.h"
#include "server/state/patroni/patroni.h"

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
    char from[WALL_TEXT_BYTES], to[WALL_TEXT_BYTES], lasted[32] = "?", times[80];
    struct buffer holder = {0};

    if (seconds != NULL) {
        const bool hours = held && length >= 3600;

        (void)snprintf(lasted, sizeof(lasted), hours ? "%.1f h" : "%.2f s",
                       hours ? length / 3600 : length);
    }
    (void)snprintf(
        times, sizeof(times), "%-19.19s  %-19.19s  %9s  ", local_time(span, "From", "%F %T", from),
        json_is_true(json_object_get(span, "Current")) ? "now"
                                                       : local_time(span, "To", "%F %T", to),
        lasted);
    buffer_append_slice(&holder,
                        held ? json_get_slice(span, "Holder") : SLICE_LITERAL("NO HOLDER"));
    if (json_get_slice(span, "Node").size > 0) {
        buffer_printf(&holder, " on %s", json_get_text(span, "Node"));
    }
    (void)fputs(times, stdout);
    if (strlen(times) + holder.size > cli_screen_of(stdout).columns) {
        (void)fputs("\n    ", stdout);
    }
    cli_print_harmless(buffer_slice(&holder));
    (void)putchar('\n');
    buffer_deinit(&holder);
}

static void print_events(const json_t *events)
{
    char day[WALL_TEXT_BYTES] = "", text[WALL_TEXT_BYTES];

    for (size_t i = 0; i < json_array_size(events); i++) {
        const json_t *event = json_array_get(events, i);
        const json_t *evidence = json_object_get(event, "Evidence");

        if (strcmp(day, local_time(event, "Time", "%F (%Z)", text)) != 0) {
            cli_printf("%s\n", local_time(event, "Time", "%F (%Z)", day));
        }
        cli_print_paragraph(local_time(event, "Time", "%T  ", text), EXPLAIN_INDENT,
                            json_get_slice(event, "Summary"));
        for (size_t k = 0; k < json_array_size(evidence); k++) {
            cli_print_paragraph("- ", EXPLAIN_INDENT + 2, json_slice(json_array_get(evidence, k)));
        }
        cli_print_paragraph("To do: ", EXPLAIN_INDENT + 7, json_get_slice(event, "Advice"));
    }
}

/* Prints a demotion of the lock's holder that has no outcome yet. Returns true if there is one. */
static bool print_open_demotion(const json_t *events)
{
    char text[WALL_TEXT_BYTES];

    for (size_t i = json_array_size(events); i-- > 0;) {
        const json_t *event = json_array_get(events, i);
        const char *kind = json_get_text(json_object_get(event, "Entry"), "Kind");

        if (json_object_get(json_object_get(event, "Incident"), "From") != NULL) {
            break;
        }
        if (strcmp(kind, "primary-demoted") == 0) {
            cli_print_paragraph(local_time(event, "Time", "%F %T  ", text), 21,
                                json_get_slice(event, "Summary"));
            (void)putchar('\n');
            return true;
        }
    }
    return false;
}

/* Prints the changes of a cluster's primary and its other outages, the newest first. */
static void print_incidents(const json_t *events)
{
    char text[WALL_TEXT_BYTES];
    bool printed = print_open_demotion(events);

    for (size_t i = json_array_size(events); i-- > 0;) {
        const json_t *event = json_array_get(events, i);
        const json_t *step;
        const json_t *incident = json_object_get(event, "Incident");
        size_t k;

        if (incident == NULL) {
            continue;
        }
        printed = true;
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
    if (!printed) {
        cli_say("The journal has no change of the primary in this time range. It does not show "
                "every outage: a quick `patronictl restart` appears only in Patroni's log.\n");
    }
}

/* The key "config" has events although nobody locks it. */
static bool has_key_event(const json_t *events)
{
    for (size_t i = 0; i < json_array_size(events); i++) {
        if (json_object_get(json_object_get(json_array_get(events, i), "Entry"), "Key") != NULL) {
            return true;
        }
    }
    return false;
}

/* Prints the explanation. Events are listed oldest first. */
static void print_response(const json_t *response, const char *target, const char *name,
                           bool verbose)
{
    const json_t *spans = json_object_get(response, "Spans");
    const json_t *events = json_object_get(response, "Events");
    char text[WALL_TEXT_BYTES];
    const char *begins = local_time(response, "JournalBegins", "%F %T", text);

    if (json_is_true(json_object_get(response, "Truncated"))) {
        cli_say("Only the latest events are shown. See /v1/operator/journal for earlier events.\n");
    }
    if (json_object_get(response, "JournalBegins") == NULL) {
        cli_say("The journal is empty. It keeps no entry for more than 30 days, and none if "
                "disable_journal is set.\n");
    } else if (json_array_size(strcmp(target, "key") == 0 ? spans : events) == 0 &&
               !has_key_event(events)) {
        cli_say(
            "The journal (kept since %s) has no history of %s %s in this time range.\nCheck the "
            "name, and check that the token can read sessions and nodes.\n",
            begins, target, name);
    } else if (json_is_true(json_object_get(response, "Filtered"))) {
        cli_say("This token may not see the whole history. Use monitoring.token, or run the "
                "command as root.\n");
    } else if (json_is_true(json_object_get(response, "Summarized"))) {
        const json_t *last = json_array_get(spans, json_array_size(spans) - 1);

        print_incidents(events);
        cli_say("The history of this cluster reaches back to %s.\n", begins);
        if (!verbose) {
            cli_print_paragraph("Lock holder: ", 13, json_get_slice(last, "Holder"));
            cli_say("Use -verbose to see all events and their evidence.\n");
            return;
        }
    } else {
        cli_say("This history is complete only since %s.\n", begins);
    }
    print_events(events);
    for (size_t i = 0; i < json_array_size(spans); i++) {
        if (i == 0) {
            cli_printf("\n%-19s  %-19s  %9s  %s\n", "From", "To", "Duration", "Holder");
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

/* Returns true if the leader key is `name`, or belongs to a cluster with that scope or
 * NAMESPACE/SCOPE. A scope covers all of its Citus groups. */
static bool leader_key_matches(struct slice key, struct slice name)
{
    struct slice prefix = key;

    (void)slice_take_suffix(&prefix, PATRONI_LEADER);
    return slice_equal(key, name) || patroni_prefix_has_scope(prefix, name);
}

/* Requests the clusters whose leader key contains `name`. The server omits what the token may not
 * read, instead of refusing the request. Returns as cli_read(). */
static json_t *explain_fetch_clusters(const struct cli_call *call, const char *name,
                                      struct cli_response *response, struct errmsg *err)
{
    struct buffer filter = {0}, path = {0};

    buffer_append_text(&filter, "LeaderKey contains ");
    json_put_string(&filter, slice_from_text(name));
    buffer_append_char(&filter, '\0');
    buffer_append_text(&path, "/v1/operator/patroni?stale&filter=");
    cli_put_escaped(&path, filter.failed ? "" : filter.data);
    buffer_deinit(&filter);
    return cli_read(call, &path, 0, response, err);
}

/* Returns the history of a key if it has one, and otherwise NULL. */
static json_t *explain_try_key(const struct cli_call *call, const char *key)
{
    struct errmsg ignored;
    json_t *history = explain_fetch(call, "key", key, &(struct cli_response){0}, &ignored);

    if (!has_spans(history)) {
        json_decref(history);
        return NULL;
    }
    return history;
}

/* Requests the history of a key, or of a cluster that has been removed. The likelier one comes
 * first, because the agent logs an error for each key that the token may not read. */
static json_t *explain_fetch_unlisted(const struct cli_call *call, const char *name,
                                      struct errmsg *err)
{
    const bool is_scope = strchr(name, '/') == NULL;
    struct buffer leader_key = {0};
    json_t *history = NULL;

    buffer_printf(&leader_key, "%s%s/leader%c", is_scope ? "service/" : "", name, 0);
    if (!is_scope) {
        history = explain_try_key(call, name);
    }
    if (history == NULL && !leader_key.failed) {
        history = explain_try_key(call, leader_key.data);
    }
    if (history == NULL) {
        history = explain_fetch(call, "key", name, &(struct cli_response){0}, err);
    }
    buffer_deinit(&leader_key);
    return history;
}

/* Adds the history of each cluster that `name` stands for to `histories`, or else that of a key.
 * Without a name, adds that of the only cluster, or none. Returns false and sets `err` if a request
 * fails. */
static bool explain_fetch_name(const struct cli_call *call, const char *name, json_t *histories,
                               struct errmsg *err)
{
    struct cli_response response = {0};
    json_t *clusters = explain_fetch_clusters(call, name, &response, err);
    bool good = response.status != 0 && response.status < 500;

    if (call->argc == 0 && json_array_size(clusters) != 1) {
        good = clusters != NULL;
        json_decref(clusters);
        return good;
    }
    for (size_t i = 0; good && i < json_array_size(clusters); i++) {
        const char *key = json_get_text(json_array_get(clusters, i), "LeaderKey");

        if (call->argc == 0 || leader_key_matches(slice_from_text(key), slice_from_text(name))) {
            json_t *history = explain_fetch(call, "key", key, &(struct cli_response){0}, err);

            good = json_object_set_new_nocheck(histories, key, history) == 0;
        }
    }
    json_decref(clusters);
    if (!good || json_object_size(histories) > 0) {
        return good;
    }
    return json_object_set_new_nocheck(histories, name, explain_fetch_unlisted(call, name, err)) ==
           0;
}

/* Prints one history, or several under their leader keys. */
static void print_histories(const struct cli_call *call, json_t *histories, const char *target,
                            const char *name)
{
    const bool several = json_object_size(histories) > 1;
    const char *key, *separator = "";
    json_t *history;

    if (several && cli_wants_json(call)) {
        cli_print_json(histories);
        return;
    }
    json_object_foreach(histories, key, history)
    {
        if (several) {
            (void)fputs(separator, stdout);
            (void)fputs("==> ", stdout);
            cli_print_harmless(slice_from_text(key));
            (void)putchar('\n');
            separator = "\n";
        }
        if (cli_wants_json(call)) {
            cli_print_json(history);
        } else {
            print_response(history, target, call->argc > 0 ? name : key,
                           cli_option_on(call, "verbose"));
        }
    }
}

static int explain_fail(int status, const char *reason)
{
    const char *advice = cli_outage_advice(status);

    if (advice == NULL || strstr(reason, UPSTREAM_ONLY_CONSUL) != NULL) {
        return cli_fail("Error reading the journal: %s", reason);
    }
    (void)cli_fail("Error reading the journal: %s", reason);
    return cli_fail_lines(advice);
}

int cli_explain(const struct cli_call *call)
{
    const char *target = call->argc == 2 ? call->argv[0] : "key";
    struct errmsg err = {"out of memory"};
    const char *name = "";
    bool good;

    if (strcmp(target, "key") != 0 && strcmp(target, "node") != 0 &&
        strcmp(target, "service") != 0) {
        return cli_misuse(call, "Specify SCOPE, KEY, \"node NAME\" or \"service NAME\".");
    }
    if (cli_agent_is_silent(call, &err)) {
        return explain_fail(CLI_AGENT_SILENT, err.text);
    }
    if (call->argc > 0) {
        name = call->argv[call->argc - 1] + (call->argv[call->argc - 1][0] == '/');
    }
    json_t *histories = json_object();

    if (call->argc < 2) {
        good = explain_fetch_name(call, name, histories, &err);
    } else {
        json_t *history = explain_fetch(call, target, name, &(struct cli_response){0}, &err);

        good = json_object_set_new_nocheck(histories, name, history) == 0;
    }
    if (!good) {
        json_decref(histories);
        return explain_fail(cli_locate_failure(call), err.text);
    }
    if (json_object_size(histories) == 0) {
        json_decref(histories);
        return cli_misuse(call, "Specify a name, unless `proconsul status` lists one cluster.");
    }
    print_histories(call, histories, target, name);
    if (json_is_false(
            json_object_get(json_object_iter_value(json_object_iter(histories)), "KnownLeader"))) {
        (void)cli_fail("\nThe server that responded has NO LEADER. Events since it lost the "
                       "leader are not in the journal yet.\nRun `proconsul members` and "
                       "check that more than half of the servers are alive.");
    }
    json_decref(histories);
    return 0;
}

/* --- operator patroni --- */

/* Appends the escaped leader key of the one cluster that `name` stands for. Otherwise returns -1
 * with a message in `err`. */
static int dismiss_put_key(const struct cli_call *call, const char *name, struct buffer *out,
                           struct errmsg *err)
{
    struct slice prefix;
    size_t count = 0;

    if (patroni_leader_key(slice_from_text(name), &prefix)) {
        cli_put_escaped(out, name);
        return 0;
    }
    json_t *clusters = explain_fetch_clusters(call, name, &(struct cli_response){0}, err);

    if (clusters == NULL) {
        return -1;
    }
    (void)errmsg_set(err, -1,
                     "there is no cluster %.100s, or the token may not read it. On a generated "
                     "site, use -token-file with operator.token",
                     name);
    for (size_t i = 0; i < json_array_size(clusters); i++) {
        const char *key = json_get_text(json_array_get(clusters, i), "LeaderKey");

        if (leader_key_matches(slice_from_text(key), slice_from_text(name))) {
            cli_put_escaped(out, key);
            if (++count > 1) {
                (void)errmsg_set(err, -1,
                                 "several clusters have the scope %.100s. Give the leader key of "
                                 "one, such as %.200s",
                                 name, key);
            }
        }
    }
    json_decref(clusters);
    return count == 1 ? 0 : -1;
}

int cli_patroni_dismiss(const struct cli_call *call)
{
    const bool no_replica = cli_option_on(call, "no-replica");
    const bool no_service = cli_option_on(call, "no-service");
    const bool clone = cli_option_on(call, "clone");
    const bool lost = cli_option_on(call, "lost-member");
    struct buffer path = {0};
    struct errmsg err = {"out of memory"};

    if (call->argc == 0 || (call->argc == 2) + no_replica + no_service + clone != 1 ||
        (lost && call->argc != 2)) {
        return cli_misuse(call,
                          "Specify the cluster, and a member, -no-replica, -no-service or -clone.");
    }
    buffer_append_text(&path, "/v1/operator/patroni/dismiss?key=");
    if (dismiss_put_key(call, call->argv[0] + (call->argv[0][0] == '/'), &path, &err) != 0) {
        buffer_deinit(&path);
        return cli_fail("Error finding the cluster: %s", err.text);
    }
    if (call->argc == 2) {
        buffer_append_text(&path, lost ? "&lost-member=" : "&member=");
        cli_put_escaped(&path, call->argv[1]);
    } else {
        buffer_append_text(&path, no_replica ? "&no-replica" : clone ? "&clone" : "&no-service");
    }
    if (cli_write(call, "PUT", &path, SLICE_EMPTY, &err) < 0) {
        return cli_fail("Error dismissing the warning: %s", err.text);
    }
    cli_say("The warning was dismissed.\n");
    return 0;
}
