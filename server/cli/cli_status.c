/* The `status` command, which shows the site on one screen, or one cluster in full. */

#include <inttypes.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"

enum {
    STATUS_TIMEOUT_S = 5,
    CORRECTIONS_TIMEOUT_S = 2,
    CORRECTIONS_MAX = 2, /* Further ones are only counted. */
    WAIT_LIMIT_S = 300,
    WAIT_DENIALS_MAX = 10, /* Servers that have just bootstrapped may not know a token yet. */
    FRAME_LINES = 5,       /* the table's heading, two counts of omissions, two blank lines */
    ROWS_MIN = 6,          /* The problems leave space for this many clusters. */
    LABEL_COLUMNS = 20,
    NAME_COLUMNS = 18, /* A table that is too wide shortens longer names. */
    GAP_COLUMNS = 2,
};

enum column {
    COLUMN_NAME,
    COLUMN_STATUS,
    COLUMN_PRIMARY,
    COLUMN_SINCE,
    COLUMN_REPLICAS,
    COLUMN_CHANGE,
    COLUMNS
};

static const char *const headings[COLUMNS] = {"CLUSTER", "STATUS",         "PRIMARY",
                                              "SINCE",   "REPLICAS (LAG)", "LAST CHANGE"};

/* Indexed by the exit status. */
static const char *const statuses[] = {"OK", "WARNING", "CRITICAL", "UNKNOWN"};

static int status_number(const char *status)
{
    int number = 0;

    while (number < CLI_STATUS_UNKNOWN && strcasecmp(status, statuses[number]) != 0) {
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

/* Returns a cell's string, or the array of the replicas. */
static const json_t *cell_of(const json_t *cluster, enum column column)
{
    static const char *const members[COLUMNS] = {"Name",  "Status",   "Primary",
                                                 "Since", "Replicas", "LastChange"};

    if (column != COLUMN_NAME) {
        cluster = json_object_get(cluster, "Row");
    }
    return json_object_get(cluster, members[column]);
}

static size_t table_width(const size_t widths[COLUMNS])
{
    size_t total = 0;

    for (enum column column = 0; column < COLUMNS; column++) {
        if (widths[column] > 0) {
            total += widths[column] + GAP_COLUMNS;
        }
    }
    return total - GAP_COLUMNS;
}

/* Chooses the widths for the first `rows` clusters, so that the table fits the terminal. A column
 * that is omitted gets the width 0. The replicas get the space that is left. */
static void table_fit(const json_t *clusters, size_t rows, size_t widths[COLUMNS])
{
    static const struct {
        enum column column;
        size_t width;
    } savings[] = {{COLUMN_PRIMARY, NAME_COLUMNS},
                   {COLUMN_NAME, NAME_COLUMNS},
                   {COLUMN_SINCE, 0},
                   {COLUMN_REPLICAS, 0},
                   {COLUMN_CHANGE, 0},
                   {COLUMN_PRIMARY, NAME_COLUMNS / 2}};
    const size_t available = cli_screen_of(stdout).columns;

    for (enum column column = 0; column < COLUMNS; column++) {
        widths[column] = strlen(headings[column]);
        for (size_t i = 0; i < rows; i++) {
            const size_t size = json_string_length(cell_of(json_array_get(clusters, i), column));

            widths[column] = MAX(widths[column], size);
        }
    }
    for (size_t i = 0; i < ARRAY_COUNT(savings) && table_width(widths) > available; i++) {
        widths[savings[i].column] = MIN(widths[savings[i].column], savings[i].width);
    }
    if (widths[COLUMN_REPLICAS] > 0) {
        widths[COLUMN_REPLICAS] += available - table_width(widths);
    }
}

static void put_row(struct buffer *table, const json_t *cluster, const size_t widths[COLUMNS])
{
    for (enum column column = 0; column < COLUMNS; column++) {
        if (widths[column] > 0 && column == COLUMN_REPLICAS) {
            put_replicas(table, cell_of(cluster, column), widths[column]);
        } else if (widths[column] > 0) {
            put_cell(table, json_slice(cell_of(cluster, column)), widths[column]);
        }
    }
}

static void print_clusters(const struct cli_call *call, const json_t *site, size_t rows_max)
{
    const json_t *clusters = json_object_get(site, "Clusters");
    const size_t rows = MIN(json_array_size(clusters), rows_max);
    const size_t rest = MAX(json_get_u64(site, "ClusterCount"), rows) - rows;
    const size_t healthy = json_get_u64(site, "HealthyCount");
    size_t widths[COLUMNS], shown = 0;
    struct buffer table = {0};

    table_fit(clusters, rows, widths);
    for (enum column column = 0; column < COLUMNS; column++) {
        if (widths[column] > 0) {
            cli_put_cell(&table, headings[column]);
            shown++;
        }
    }
    for (size_t i = 0; i < rows; i++) {
        put_row(&table, json_array_get(clusters, i), widths);
    }
    if (rows > 0 && !table.failed) {
        (void)putchar('\n');
        cli_print_table(call, &table, shown);
    }
    if (rest > 0) {
        cli_printf("... and %zu more, of which %zu are ok.\n", rest,
                   healthy < rest ? healthy : rest);
    }
    buffer_deinit(&table);
}

static bool is_effect(const json_t *problem)
{
    return json_is_true(json_object_get(problem, "Effect"));
}

/* Appends an effect, or a blank line and a cause. Returns the number of lines. */
static size_t put_problem(struct buffer *out, const json_t *problem)
{
    struct slice text = json_get_slice(problem, "Text");
    struct buffer effect = {0};

    /* Only the problems in the site's list have a Text. */
    if (text.size == 0) {
        text = json_get_slice(problem, "Summary");
    }
    if (!is_effect(problem)) {
        buffer_append_char(out, '\n');
        return 1 + cli_put_finding(out, problem, text);
    }
    buffer_printf(&effect, "%s %s", text.data, json_get_text(problem, "Detail"));
    const size_t lines =
        cli_put_paragraph(out, "Effect: ", CLI_FINDING_INDENT, buffer_slice(&effect));

    buffer_deinit(&effect);
    return lines;
}

/* Appends the most severe problems that fit into `lines_max`, but at least one. Returns their
 * number of lines. */
static size_t put_problems(struct buffer *out, const json_t *problems, size_t lines_max)
{
    static const char *const order[] = {"critical", "warning", "info"};
    const json_t *cause = NULL;
    size_t lines = 0, omitted = 0;

    for (size_t rank = 0; rank < ARRAY_COUNT(order); rank++) {
        for (size_t i = 0; i < json_array_size(problems); i++) {
            if (!is_effect(json_array_get(problems, i))) {
                cause = json_array_get(problems, i);
            }
            if (strcmp(cli_finding_severity(cause), order[rank]) != 0) {
                continue;
            }
            const size_t before = out->size, more = put_problem(out, json_array_get(problems, i));

            if (omitted > 0 || (lines > 0 && lines + more > lines_max)) {
                out->size = before;
                omitted++;
            } else {
                lines += more;
            }
        }
    }
    if (omitted > 0) {
        (void)cli_put_paragraph(
            out, "", 0,
            SLICE_LITERAL("There are more problems. Run `proconsul doctor` to list all of them."));
    }
    return lines;
}

/* Adds the cluster's replicas that are down to `problems`, which shows them as notes. */
static void add_down_replicas(json_t *problems, const json_t *cluster)
{
    (void)json_array_extend(problems, json_object_get(cluster, "DownReplicas")); /* if it has any */
}

/* `reserved` lines of the screen are left for the caller. */
static void print_site(const struct cli_call *call, const json_t *site, int status, size_t reserved)
{
    const size_t clusters = json_get_u64(site, "ClusterCount");
    const json_t *listed = json_object_get(site, "Clusters");
    struct buffer text = {0}, head = {0}, servers = {0}, problems = {0};

    for (size_t i = 0; i < json_array_size(listed); i++) {
        add_down_replicas(json_object_get(site, "Problems"), json_array_get(listed, i));
    }
    buffer_printf(&text, "Site %s: %s. %s", json_get_text(site, "Datacenter"), statuses[status],
                  json_get_text(site, "Summary"));
    const size_t height = cli_screen_of(stdout).lines;
    const size_t rows_min = MIN(clusters, ROWS_MIN);
    size_t used =
        FRAME_LINES + reserved + rows_min + cli_put_paragraph(&head, "", 0, buffer_slice(&text));

    buffer_clear(&text);
    buffer_append_slice(&text, json_get_slice(site, "Servers"));
    if (json_get_u64(site, "FeatureLevel") > 0) {
        buffer_printf(&text, " Feature level %" PRIu64 ".", json_get_u64(site, "FeatureLevel"));
    }
    used += cli_put_paragraph(&servers, "Servers: ", 9, buffer_slice(&text));
    used += put_problems(&problems, json_object_get(site, "Problems"), height - MIN(used, height));
    cli_flush(&head);
    print_clusters(call, site, rows_min + (height - MIN(used, height)));
    (void)putchar('\n');
    cli_flush(&servers);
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
    add_down_replicas(json_object_get(cluster, "Problems"), cluster);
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

/* Requests the status of the clusters with this name, or of all for "". Unless `after` is NULL, it
 * requests the page that follows this leader key. Returns as cli_read(). */
static json_t *status_fetch(const struct cli_call *call, const char *cluster, const char *after,
                            struct cli_response *response, struct errmsg *err)
{
    struct buffer path = {0};

    buffer_append_text(&path, "/v1/operator/status?stale&cluster=");
    cli_put_escaped(&path, cluster);
    if (after != NULL) {
        buffer_append_text(&path, "&after=");
        cli_put_escaped(&path, after);
    }
    return cli_read(call, &path, STATUS_TIMEOUT_S, response, err);
}

static void status_add_cluster(json_t *site, json_t *cluster)
{
    json_t *problem;
    size_t i;

    (void)json_array_append(json_object_get(site, "Clusters"), cluster);
    if (json_is_false(json_object_get(site, "Current"))) {
        return; /* The first line says once for all clusters that the data is outdated. */
    }
    json_array_foreach(json_object_get(cluster, "Problems"), i, problem)
    {
        (void)json_array_append(json_object_get(site, "Problems"), problem);
    }
}

void cli_status_complete(const struct cli_call *call, const char *name, json_t *site)
{
    const json_t *clusters = json_object_get(site, "Clusters");
    json_t *listed = json_object(), *page = NULL, *cluster;
    const char *after = "";
    bool advanced = true;
    struct errmsg ignored;
    size_t i;

    json_array_foreach(clusters, i, cluster)
    {
        (void)json_object_set(listed, json_get_text(cluster, "LeaderKey"), json_null());
    }
    while (advanced && json_array_size(clusters) < json_get_u64(site, "ClusterCount")) {
        json_t *next = status_fetch(call, name, after, &(struct cli_response){0}, &ignored);
        const char *key = "";

        json_array_foreach(json_object_get(next, "Clusters"), i, cluster)
        {
            key = json_get_text(cluster, "LeaderKey");
            if (json_object_get(listed, key) == NULL) {
                (void)json_object_set(listed, key, json_null());
                status_add_cluster(site, cluster);
            }
        }
        advanced = strcmp(key, after) > 0;
        json_decref(page);
        page = next;
        after = key;
    }
    json_decref(page);
    json_decref(listed);
}

/* Prints the result of status_fetch, or `err` if it lacks what was requested. Takes `site`. Returns
 * the exit status. */
static int status_print(const struct cli_call *call, const char *name, json_t *site,
                        struct errmsg err)
{
    const json_t *clusters = json_object_get(site, "Clusters");
    int status = status_number(json_get_text(site, "Status"));
    struct buffer corrections = {0};
    /* This sends another request only if the first one got no response. */
    const int result = cli_locate_failure(call);
    size_t reserved = 0;

    if (!cli_wants_json(call) && result != CLI_AGENT_SILENT) {
        reserved = put_corrections(call, &corrections);
    }
    if (cli_wants_json(call) || cli_screen_of(stdout).lines == SIZE_MAX) {
        cli_status_complete(call, name, site);
    }
    if (clusters == NULL || (call->argc > 0 && json_array_size(clusters) == 0)) {
        /* A server that has restarted without a leader knows no cluster at all. */
        if (json_is_false(json_object_get(site, "Current"))) {
            (void)errmsg_set(&err, 0, "the server has no current data; run `proconsul status`");
        }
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

/* --- waiting --- */

/* The values of -until. A name that ends with "=" takes an argument. */
enum condition {
    UNTIL_OK,
    UNTIL_LEADER,
    UNTIL_SERVERS,
    UNTIL_LEVEL,
    UNTIL_FENCED, /* This one and the following ones are about a cluster. */
    UNTIL_PRIMARY,
    UNTIL_PRIMARY_IS,
    UNTIL_PRIMARY_IS_NOT,
    UNTIL_MEMBER,
    UNTIL_REPLICA,
    CONDITIONS
};

/* Reduces `*text` to the condition's argument. Returns CONDITIONS if it is invalid. */
static enum condition condition_parse(struct slice *text, uint64_t *level)
{
    static const char *const names[CONDITIONS] = {
        "ok",      "leader",   "servers",   "level=",  "fenced",
        "primary", "primary=", "primary!=", "member=", "replica="};

    for (enum condition one = 0; one < CONDITIONS; one++) {
        struct slice rest = *text;

        if (slice_take_prefix(&rest, slice_from_text(names[one])) &&
            (rest.size > 0) == (strchr(names[one], '=') != NULL)) {
            *text = rest;
            return one != UNTIL_LEVEL || decimal_parse(rest, UINT8_MAX, level) ? one : CONDITIONS;
        }
    }
    return CONDITIONS;
}

static bool cluster_meets(const json_t *cluster, enum condition condition, struct slice name)
{
    const json_t *member;
    size_t i;

    if (condition == UNTIL_FENCED) {
        return strcmp(json_get_text(json_object_get(cluster, "Fence"), "State"), "fenced") == 0;
    }
    if (condition < UNTIL_MEMBER) {
        const bool holds = slice_equal(json_get_slice(cluster, "Holder"), name);

        return json_is_true(json_object_get(cluster, "HasPrimary")) &&
               (condition == UNTIL_PRIMARY || holds == (condition == UNTIL_PRIMARY_IS));
    }
    json_array_foreach(json_object_get(cluster, "Members"), i, member)
    {
        if (slice_equal(json_get_slice(member, "Name"), name)) {
            return condition == UNTIL_MEMBER || json_is_true(json_object_get(member, "Streaming"));
        }
    }
    return false;
}

static bool site_meets(const struct cli_call *call, const json_t *site, const char *text)
{
    const json_t *clusters = json_object_get(site, "Clusters");
    struct slice argument = slice_from_text(text);
    uint64_t level = 0;
    const enum condition condition = condition_parse(&argument, &level);
    size_t count = 0;

    if (!json_is_true(json_object_get(site, "Current")) ||
        (call->argc > 0 && json_array_size(clusters) == 0)) {
        return false;
    }
    if (condition < UNTIL_FENCED) {
        return json_get_u64(site, "FeatureLevel") >= level &&
               (condition != UNTIL_OK || status_number(json_get_text(site, "Status")) == 0);
    }
    for (size_t i = 0; i < json_array_size(clusters); i++) {
        count += cluster_meets(json_array_get(clusters, i), condition, argument);
    }
    /* A scope covers all of its Citus groups, but a member belongs to only one. */
    if (condition == UNTIL_PRIMARY_IS || condition >= UNTIL_MEMBER) {
        return count > 0;
    }
    return count == json_array_size(clusters);
}

/* Only the leader knows whether each server has caught up, so the status cannot tell. */
static bool servers_are_healthy(const struct cli_call *call)
{
    json_t *health = cli_fetch_next(call, "/v1/operator/autopilot/health", STATUS_TIMEOUT_S,
                                    &(struct cli_response){0}, &(struct errmsg){""});
    const bool healthy = json_is_true(json_object_get(health, "Healthy"));

    json_decref(health);
    return healthy;
}

/* Sets `*site` and `err` as status_fetch does. Returns a condition that does not hold, or NULL. */
static const char *status_poll(const struct cli_call *call, const char *name, json_t **site,
                               struct errmsg *err)
{
    /* This comes first, because status_print explains a failure of the last request. */
    const bool servers = !cli_option_has(call, "until", "servers") || servers_are_healthy(call);
    size_t position = 0;
    const char *text = cli_option_next(call, "until", &position);

    *err = (struct errmsg){"the server knows no such cluster, or the token may not read it"};
    *site = status_fetch(call, name, NULL, &(struct cli_response){0}, err);
    text = text != NULL ? text : "ok";
    while (text != NULL && site_meets(call, *site, text)) {
        text = cli_option_next(call, "until", &position);
    }
    return servers ? text : "servers";
}

/* Returns true if the last request was refused in a way that waiting will not change. */
static bool status_is_denied(const struct cli_call *call)
{
    const int status = cli_last_status();
    json_t *obstacle = status == 403 ? cli_fetch_bootstrap_obstacle(call) : NULL;
    const bool denied =
        obstacle == NULL && status >= 0 && status != 200 && status != 429 && status < 500;

    json_decref(obstacle);
    return denied;
}

/* Prints an error and returns false if a condition or the time limit is invalid. */
static bool wait_is_valid(const struct cli_call *call)
{
    size_t position = 0;

    for (const char *text; (text = cli_option_next(call, "until", &position)) != NULL;) {
        struct slice argument = slice_from_text(text);
        const enum condition condition = condition_parse(&argument, &(uint64_t){0});

        if (condition == CONDITIONS) {
            return !cli_misuse(call, "Error: -until has the unknown condition \"%s\".", text);
        }
        if (condition >= UNTIL_FENCED && (call->argc == 0 || call->argv[0][0] == '\0')) {
            return !cli_misuse(call, "Error: -until=%s needs a CLUSTER.", text);
        }
    }
    return cli_option_duration(call, "timeout", 0) >= 0 ||
           !cli_misuse(call, "Error: -timeout must not be negative.");
}

int cli_status(const struct cli_call *call)
{
    const char *name = call->argc > 0 ? call->argv[0] : "";
    const bool waits = cli_option_on(call, "wait") || cli_option(call, "until") != NULL ||
                       cli_option(call, "timeout") != NULL;
    const int64_t limit_ns = cli_option_duration(call, "timeout", WAIT_LIMIT_S * (int64_t)NS_PER_S);
    const uint64_t end_ms = monotonic_now_ms() + (uint64_t)limit_ns / NS_PER_MS;
    unsigned denials = 0;
    struct errmsg err;
    json_t *site;

    if (!wait_is_valid(call)) {
        return CLI_STATUS_UNKNOWN;
    }
    const char *unmet = status_poll(call, name, &site, &err);

    while (waits && unmet != NULL && monotonic_now_ms() < end_ms && denials < WAIT_DENIALS_MAX) {
        denials = status_is_denied(call) ? denials + 1 : 0;
        json_decref(site);
        (void)sleep(1);
        unmet = status_poll(call, name, &site, &err);
    }
    const int status = status_print(call, name, site, err);

    if (!waits || unmet == NULL) {
        return waits ? 0 : status;
    }
    (void)fflush(stdout); /* The last line explains the exit status. */
    (void)cli_fail("Gave up waiting for the condition \"%s\".", unmet);
    return MAX(status, 1);
}
