/* The `status` command, which shows the site on one screen, or one cluster in full. */

#include <string.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"

enum {
    STATUS_UNKNOWN = 3,
    STATUS_TIMEOUT_S = 5,
    CORRECTIONS_TIMEOUT_S = 2,
    CORRECTIONS_MAX = 2, /* Further ones are only counted. */
    SCREEN_LINES = 24,
    FRAME_LINES =
        6,        /* the table's heading, the servers, two counts of omissions, two blank lines */
    ROWS_MIN = 6, /* The problems leave space for this many clusters. */
    LABEL_COLUMNS = 20,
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

/* Appends a cell with as many whole replicas as fit into `width` bytes, and counts the rest. */
static void put_replicas(struct buffer *table, const json_t *replicas, size_t width)
{
    const size_t count = json_array_size(replicas), start = table->size;
    size_t shown = 0;

    for (; shown < count; shown++) {
        const char *separator = shown > 0 ? ", " : "";
        const char *replica = json_slice(json_array_get(replicas, shown)).data;
        size_t needed = table->size - start + strlen(separator) + strlen(replica);

        if (shown + 1 < count) {
            needed += (size_t)snprintf(NULL, 0, ", +%zu", count - shown - 1);
        }
        if (needed > width) {
            break;
        }
        buffer_printf(table, "%s%s", separator, replica);
    }
    if (shown == 0 && count > 0) {
        buffer_printf(table, "%zu %s", count, count == 1 ? "replica" : "replicas");
    } else if (shown < count) {
        buffer_printf(table, ", +%zu", count - shown);
    }
    buffer_append_char(table, '\0');
}

static void put_row(struct buffer *table, const json_t *cluster, size_t replica_columns)
{
    const json_t *row = json_object_get(cluster, "Row");

    put_cell(table, json_get_slice(cluster, "Name"), NAME_COLUMNS);
    cli_put_cell(table, json_get_text(row, "Status"));
    put_cell(table, json_get_slice(row, "Primary"), NAME_COLUMNS);
    cli_put_cell(table, json_get_text(row, "Since"));
    put_replicas(table, json_object_get(row, "Replicas"), replica_columns);
    cli_put_cell(table, json_get_text(row, "LastChange"));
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
    struct slice text = json_get_slice(problem, "Text");

    /* Only the problems in the site's list have a Text. */
    if (text.size == 0) {
        text = json_get_slice(problem, "Summary");
    }
    buffer_append_char(out, '\n');
    return 1 + cli_put_finding(out, problem, text);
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

/* `reserved` lines of the screen are left for the caller. */
static void print_site(const struct cli_call *call, const json_t *site, int status, size_t reserved)
{
    const size_t clusters = json_get_u64(site, "ClusterCount");
    struct buffer text = {0}, head = {0}, problems = {0};

    buffer_printf(&text, "Site %s: %s. %s", json_get_text(site, "Datacenter"), statuses[status],
                  json_get_text(site, "Summary"));
    size_t lines = SCREEN_LINES - FRAME_LINES - reserved -
                   cli_put_paragraph(&head, "", 0, buffer_slice(&text));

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
    const json_t *details = json_object_get(cluster, "Details");
    const json_t *item;
    struct buffer text = {0};
    size_t i;

    buffer_printf(&text, "%s (%s)", json_get_text(cluster, "Name"),
                  json_get_text(cluster, "Status"));
    print_field("Cluster: ", &text);
    json_array_foreach(details, i, item)
    {
        char label[LABEL_COLUMNS + 1];

        (void)snprintf(label, sizeof(label), "%s: ", json_get_text(item, "Label"));
        cli_print_paragraph(label, LABEL_COLUMNS, json_get_slice(item, "Text"));
    }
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

/* Appends a paragraph if the local agent's DNS differs from the catalog because it has asked
 * Patroni. Returns the number of lines. */
static size_t put_corrections(const struct cli_call *call, struct buffer *out)
{
    struct errmsg ignored;
    json_t *list = cli_fetch_next(call, "/v1/agent/corrections", CORRECTIONS_TIMEOUT_S,
                                  &(struct cli_response){0}, &ignored);
    const size_t count = json_array_size(list);
    struct buffer text = {0};
    size_t lines = 0;

    for (size_t i = 0; i < count && i < CORRECTIONS_MAX; i++) {
        const json_t *item = json_array_get(list, i);

        buffer_printf(&text, "It %s %.*s on %.*s. ",
                      json_is_true(json_object_get(item, "Named")) ? "names" : "omits",
                      2 * NAME_COLUMNS, json_get_text(item, "ServiceID"), NAME_COLUMNS,
                      json_get_text(item, "Node"));
    }
    if (count > CORRECTIONS_MAX) {
        buffer_printf(&text, "(And %zu more.) ", count - CORRECTIONS_MAX);
    }
    if (count > 0) {
        buffer_append_text(
            &text, "The lock cannot tell who the primary is, so this agent has asked Patroni.");
        lines = cli_put_paragraph(out, "DNS is corrected: ", 18, buffer_slice(&text));
    }
    buffer_deinit(&text);
    json_decref(list);
    return lines;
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
    struct buffer corrections = {0};
    /* This sends another request only if the first one got no response. */
    const int result = cli_locate_failure(call);
    size_t reserved = 0;

    if (!cli_wants_json(call) && result != CLI_AGENT_SILENT) {
        reserved = put_corrections(call, &corrections);
    }
    if (clusters == NULL || (call->argc > 0 && json_array_size(clusters) == 0)) {
        status = cli_fail_diagnosis(call, "reading the status", result, err.text);
        if ((result == CLI_SERVERS_SILENT || result >= 500) && !cli_wants_json(call)) {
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
        print_site(call, site, status, reserved);
    }
    cli_flush(&corrections);
    json_decref(site);
    return status;
}
