/* The `status` command, which shows the site on one screen, or one cluster in full. */

#include <string.h>

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"

enum {
    STATUS_UNKNOWN = 3,
    STATUS_TIMEOUT_S = 5,
    SCREEN_LINES = 24,
    FRAME_LINES =
        6,        /* the table's heading, the servers, two counts of omissions, two blank lines */
    ROWS_MIN = 6, /* The problems leave space for this many clusters. */
    LABEL_COLUMNS = 20,
    RELATED_MAX = 3,    /* A host's problem quotes this many related ones, and counts the rest. */
    NAME_COLUMNS = 18,  /* The table shortens longer names. */
    FIXED_COLUMNS = 50, /* the columns STATUS, SINCE and LAST CHANGE, and the gaps */
};

/* Indexed by the exit status. */
static const char *const statuses[] = {"OK", "WARNING", "CRITICAL", "UNKNOWN"};

static int status_number(const char *status)
{
    int number = 0;

    while (number < STATUS_UNKNOWN && strcasecmp(status, statuses[number]) != 0) {
        number++;
    }
    return number;
}

static struct duration_text age_of(const json_t *object, const char *name)
{
    uint64_t ms;

    if (!wall_parse(json_get_slice(object, name), &ms)) {
        return (struct duration_text){"-"};
    }
    return duration_round(duration_since_ms(ms, wall_now_ms()));
}

/* Appends `label` and the lag of a running member, or else its state. */
static void put_lag(struct buffer *out, const json_t *member, const char *label)
{
    static const char *const units[] = {"B", "kB", "MB", "GB", "TB", "PB", "EB"};
    uint64_t lag = json_get_u64(member, "LagBytes");
    size_t unit = 0;

    if (strcmp(json_get_text(member, "State"), "running") != 0) {
        buffer_printf(out, " %s", json_get_text(member, "State"));
    } else if (json_object_get(member, "LagBytes") != NULL) {
        for (; lag >= 1024; lag /= 1024) {
            unit++;
        }
        buffer_printf(out, "%s %u %s", label, (unsigned)lag, units[unit]);
    }
}

static void put_change(struct buffer *out, const json_t *cluster)
{
    const json_t *change = json_object_get(cluster, "LastChange");
    const json_t *seconds = json_object_get(change, "OutageSeconds");

    if (!json_is_object(change)) {
        buffer_append_text(out, change != NULL ? "none" : "-");
    } else if (seconds == NULL) {
        buffer_printf(out, "no primary for %s", age_of(change, "Time").text);
    } else {
        buffer_printf(out, "%s, %c%s down", json_get_text(change, "Kind"),
                      json_is_true(json_object_get(change, "AtLeast")) ? '>' : '~',
                      duration_round((uint64_t)(1000 * json_number_value(seconds))).text);
    }
}

/* --- the site --- */

/* Appends a cell of at most `width` bytes. */
static void put_cell(struct buffer *table, struct slice text, size_t width)
{
    if (text.size <= width) {
        buffer_printf(table, "%.*s%c", (int)text.size, text.data, 0);
    } else {
        /* Similar names usually differ at their end. */
        const size_t tail = width / 2 - 1;

        buffer_printf(table, "%.*s..%.*s%c", (int)(width - tail - 2), text.data, (int)tail,
                      text.data + text.size - tail, 0);
    }
}

static void put_row(struct buffer *table, const json_t *cluster, size_t replica_columns)
{
    const json_t *members = json_object_get(cluster, "Members");
    const struct slice holder = json_get_slice(cluster, "Holder");
    const char *severity = json_get_text(cluster, "Severity");
    const bool paused = json_is_true(json_object_get(cluster, "Paused"));
    struct buffer text = {0};

    put_cell(table, json_get_slice(cluster, "Name"), NAME_COLUMNS);
    cli_put_cell(table, paused && status_number(severity) == 0 ? "paused" : severity);
    put_cell(table, holder.size > 0 ? holder : SLICE_LITERAL("none"), NAME_COLUMNS);
    cli_put_cell(table, age_of(cluster, "Since").text);
    for (size_t i = 0; i < json_array_size(members); i++) {
        const json_t *member = json_array_get(members, i);

        if (!slice_equal(json_get_slice(member, "Name"), holder)) {
            buffer_printf(&text, "%s%s", text.size > 0 ? ", " : "", json_get_text(member, "Name"));
            put_lag(&text, member, "");
        }
    }
    put_cell(table, text.size > 0 ? buffer_slice(&text) : SLICE_LITERAL("none"), replica_columns);
    put_change(table, cluster);
    buffer_append_char(table, '\0');
    buffer_deinit(&text);
}

static size_t column_width(const json_t *clusters, const char *name)
{
    size_t width = strlen("CLUSTER");

    for (size_t i = 0; i < json_array_size(clusters); i++) {
        const size_t size = json_get_slice(json_array_get(clusters, i), name).size;

        width = size > width ? size : width;
    }
    return width < NAME_COLUMNS ? width : NAME_COLUMNS;
}

static void print_clusters(const struct cli_call *call, const json_t *site, size_t rows_max)
{
    static const char heads[] = "CLUSTER\0STATUS\0PRIMARY\0SINCE\0REPLICAS (LAG)\0LAST CHANGE";
    const json_t *clusters = json_object_get(site, "Clusters");
    const size_t used =
        FIXED_COLUMNS + column_width(clusters, "Name") + column_width(clusters, "Holder");
    size_t rest = json_get_u64(site, "ClusterCount"), healthy = json_get_u64(site, "HealthyCount");
    struct buffer table = {0};

    buffer_append(&table, heads, sizeof(heads));
    for (size_t i = 0; i < json_array_size(clusters) && i < rows_max; i++, rest--) {
        put_row(&table, json_array_get(clusters, i), CLI_SCREEN_COLUMNS - used);
    }
    if (json_array_size(clusters) > 0 && !table.failed) {
        (void)putchar('\n');
        cli_print_table(call, &table, 6);
    }
    if (rest > 0) {
        (void)printf("... and %zu more, of which %zu are ok.\n", rest,
                     healthy < rest ? healthy : rest);
    }
    buffer_deinit(&table);
}

/* Appends a blank line and the problem. Returns the number of lines. */
static size_t put_problem(struct buffer *out, const json_t *problem)
{
    const json_t *related = json_object_get(problem, "Related");
    struct buffer text = {0};

    buffer_append_slice(&text, json_get_slice(problem, "Summary"));
    for (size_t i = 0; i < json_array_size(related) && i < RELATED_MAX; i++) {
        buffer_printf(&text, " %s", json_get_text(json_array_get(related, i), "Summary"));
    }
    if (json_array_size(related) > RELATED_MAX) {
        buffer_printf(&text, " (And %zu more.)", json_array_size(related) - RELATED_MAX);
    }
    buffer_append_char(out, '\n');
    const size_t lines = 1 + cli_put_finding(out, problem, buffer_slice(&text));

    buffer_deinit(&text);
    return lines;
}

/* Appends the most severe problems that fit into `lines_max`. Returns their number of lines. */
static size_t put_problems(struct buffer *out, const json_t *problems, size_t lines_max)
{
    static const char *const order[] = {"critical", "warning", "info"};
    size_t lines = 0, omitted = 0;

    for (size_t rank = 0; rank < ARRAY_COUNT(order); rank++) {
        for (size_t i = 0; i < json_array_size(problems); i++) {
            if (strcmp(json_get_text(json_array_get(problems, i), "Severity"), order[rank]) != 0) {
                continue;
            }
            const size_t before = out->size, more = put_problem(out, json_array_get(problems, i));

            if (omitted > 0 || lines + more > lines_max) {
                out->size = before;
                omitted++;
            } else {
                lines += more;
            }
        }
    }
    if (omitted > 0) {
        buffer_printf(out, "There are more problems. Run `%s doctor` to list all of them.\n",
                      cli_program());
    }
    return lines;
}

static void print_site(const struct cli_call *call, const json_t *site, int status)
{
    const size_t clusters = json_get_u64(site, "ClusterCount");
    struct buffer text = {0}, head = {0}, problems = {0};

    buffer_printf(&text, "Site %s: %s. %s", json_get_text(site, "Datacenter"), statuses[status],
                  json_get_text(site, "Summary"));
    size_t lines =
        SCREEN_LINES - FRAME_LINES - cli_put_paragraph(&head, "", 0, buffer_slice(&text));

    lines -= put_problems(&problems, json_object_get(site, "Problems"),
                          lines - (clusters < ROWS_MIN ? clusters : ROWS_MIN));
    cli_flush(&head);
    print_clusters(call, site, lines);
    (void)putchar('\n');
    cli_print_paragraph("Servers: ", 9, json_get_slice(site, "Servers"));
    cli_flush(&problems);
    buffer_deinit(&text);
}

/* --- one cluster --- */

/* Prints the text in a line with this label, and empties it. */
static void print_field(const char *label, struct buffer *text)
{
    cli_print_paragraph(label, LABEL_COLUMNS, buffer_slice(text));
    buffer_deinit(text);
}

static void print_cluster(const json_t *cluster)
{
    static const char *const questions[][2] = {{"Commits", "Commits: "},
                                               {"FailsOver", "Would fail over: "},
                                               {"LosesCommits", "Would lose commits: "}};
    const json_t *change = json_object_get(cluster, "LastChange");
    const json_t *item;
    struct buffer text = {0};
    size_t i;

    buffer_printf(&text, "%s (%s)", json_get_text(cluster, "Name"),
                  json_get_text(cluster, "Status"));
    print_field("Cluster: ", &text);
    json_array_foreach(json_object_get(cluster, "Members"), i, item)
    {
        const bool leads =
            slice_equal(json_get_slice(item, "Name"), json_get_slice(cluster, "Holder"));

        buffer_printf(&text, "%s on %s: %s", json_get_text(item, "Name"),
                      json_get_text(item, "Node"), json_get_text(item, "Role"));
        put_lag(&text, item, ", lag");
        buffer_append_text(&text,
                           json_object_get(item, "Synchronous") != NULL ? ", synchronous" : "");
        print_field(leads ? "Primary: " : "Member: ", &text);
    }
    json_array_foreach(json_object_get(cluster, "FormerPrimaries"), i, item)
    {
        cli_print_paragraph("Former primary: ", LABEL_COLUMNS, json_get_slice(item, "Name"));
    }
    put_change(&text, cluster);
    if (json_is_object(change)) {
        buffer_printf(&text, ", %s ago: %s", age_of(change, "Time").text,
                      json_get_text(change, "Reason"));
    }
    print_field("Last change: ", &text);
    for (i = 0; i < ARRAY_COUNT(questions); i++) {
        item = json_object_get(json_object_get(cluster, "Prediction"), questions[i][0]);
        buffer_printf(&text, "%s. %s %s", json_get_text(item, "Answer"),
                      json_get_text(item, "Summary"), json_get_text(item, "Advice"));
        print_field(questions[i][1], &text);
    }
    cli_print_paragraph("Early failover: ", LABEL_COLUMNS,
                        json_get_slice(json_object_get(cluster, "EarlyFailover"), "State"));
    (void)put_problems(&text, json_object_get(cluster, "Problems"), SIZE_MAX);
    cli_flush(&text);
}

/* --- the command --- */

/* Prints what the local agent knows without the servers. */
static void print_members(const struct cli_call *call)
{
    struct errmsg ignored;
    json_t *members = cli_fetch_next(call, "/v1/agent/members", STATUS_TIMEOUT_S,
                                     &(struct cli_response){0}, &ignored);
    json_t *member;
    struct buffer text = {0};
    size_t i;

    json_array_foreach(members, i, member)
    {
        if (strcmp(json_get_text(json_object_get(member, "Tags"), "role"), "consul") == 0) {
            buffer_printf(&text, "%s is %s. ", json_get_text(member, "Name"),
                          json_get_u64(member, "Status") == 1 ? "alive" : "unreachable");
        }
    }
    print_field("Servers in gossip: ", &text);
    json_decref(members);
}

/* Requests the status of the clusters with this name, or of all for "". Returns as cli_read(). */
static json_t *status_fetch(const struct cli_call *call, const char *cluster,
                            struct cli_response *response, struct errmsg *err)
{
    struct buffer path = {0};

    buffer_append_text(&path, "/v1/operator/status?stale&cluster=");
    cli_put_escaped(&path, cluster);
    return cli_read(call, &path, STATUS_TIMEOUT_S, response, err);
}

int cli_status(const struct cli_call *call)
{
    struct cli_response response = {0};
    struct errmsg err = {"the server knows no such cluster, or the token may not read it"};
    json_t *site = status_fetch(call, call->argc > 0 ? call->argv[0] : "", &response, &err);
    const json_t *clusters = json_object_get(site, "Clusters");
    int status = status_number(json_get_text(site, "Status"));

    if (clusters == NULL || (call->argc > 0 && json_array_size(clusters) == 0)) {
        status = cli_fail_diagnosis(call, "reading the status", response.status, err.text);
        if ((response.status == 0 || response.status >= 500) && !cli_wants_json(call)) {
            print_members(call);
        }
    } else if (cli_wants_json(call)) {
        cli_print_json(site);
    } else if (call->argc > 0 && json_array_size(clusters) == 1) {
        if (json_is_false(json_object_get(site, "Current"))) {
            cli_print_paragraph("Out of date: ", LABEL_COLUMNS, json_get_slice(site, "Summary"));
        }
        print_cluster(json_array_get(clusters, 0));
    } else {
        print_site(call, site, status);
    }
    json_decref(site);
    return status;
}
