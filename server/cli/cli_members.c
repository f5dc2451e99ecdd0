/* The `members`, `join`, `leave` and `force-leave` commands. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/base/regex/regex.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"

/* --- members --- */

static const char *members_tag(const json_t *member, const char *name)
{
    return json_get_text(json_object_get(member, "Tags"), name);
}

/* Returns the text of the Segment column. A server belongs to all segments. */
static const char *members_segment(const json_t *member)
{
    const char *segment = members_tag(member, "segment");

    return strcmp(members_tag(member, "role"), "consul") == 0 ? "<all>"
           : segment[0] == 0                                  ? "<default>"
                                                              : segment;
}

static const char *members_status(const json_t *member)
{
    static const char *const names[] = {"none", "alive", "leaving", "left", "failed"};
    const json_int_t status = json_integer_value(json_object_get(member, "Status"));

    return status >= 0 && status < (json_int_t)(ARRAY_COUNT(names)) ? names[status] : "unknown";
}

/* Orders members by segment and then by name, as Consul does. Servers come first because "<all>"
 * sorts before "<default>". */
static int members_compare(const void *left, const void *right)
{
    const json_t *a = *(const json_t *const *)left;
    const json_t *b = *(const json_t *const *)right;
    const int segments = strcmp(members_segment(a), members_segment(b));

    return segments != 0 ? segments : strcmp(json_get_text(a, "Name"), json_get_text(b, "Name"));
}

static void members_put_address(struct buffer *table, const json_t *member)
{
    const char *address = json_get_text(member, "Addr");
    const bool v6 = strchr(address, ':') != NULL;

    buffer_printf(table, "%s%s%s:%d", v6 ? "[" : "", address, v6 ? "]" : "",
                  (int)json_integer_value(json_object_get(member, "Port")));
    buffer_append_char(table, 0);
}

/* Appends all of a member's tags as one table cell. The agent's response already has them in
 * alphabetical order. */
static void members_put_tags(struct buffer *table, const json_t *member)
{
    json_t *tags = json_object_get(member, "Tags");
    const char *between = "";
    const char *name;
    json_t *value;

    json_object_foreach(tags, name, value)
    {
        buffer_printf(table, "%s%s=%s", between, name,
                      strcmp(name, "segment") == 0 ? members_segment(member)
                                                   : members_tag(member, name));
        between = ",";
    }
    buffer_append_char(table, 0);
}

static void members_put_rest(struct buffer *table, const json_t *member)
{
    const char *role = members_tag(member, "role");
    const char *build = members_tag(member, "build");
    const bool server = strcmp(role, "consul") == 0;

    if (!server && strcmp(role, "node") != 0) {
        cli_put_cell(table, "unknown");
        for (int i = 0; i < 4; i++) {
            cli_put_cell(table, "");
        }
        return;
    }
    cli_put_cell(table, server ? "server" : "client");
    /* The build tag is "version:revision". Show only the version. */
    buffer_append(table, build, strcspn(build, ":"));
    buffer_append_char(table, 0);
    cli_put_cell(table, members_tag(member, "vsn"));
    cli_put_cell(table, members_tag(member, "dc"));
    cli_put_cell(table, members_segment(member));
}

static void members_print(const struct cli_call *call, const json_t **members, size_t count,
                          bool detailed)
{
    static const char *const heads[] = {"Node",  "Address",  "Status", "Type",
                                        "Build", "Protocol", "DC",     "Segment"};
    const size_t columns = detailed ? 4 : ARRAY_COUNT(heads);
    struct buffer table = {0};

    for (size_t i = 0; i < columns; i++) {
        cli_put_cell(&table, detailed && i + 1 == columns ? "Tags" : heads[i]);
    }
    for (size_t i = 0; i < count; i++) {
        cli_put_cell(&table, json_get_text(members[i], "Name"));
        members_put_address(&table, members[i]);
        cli_put_cell(&table, members_status(members[i]));
        if (detailed) {
            members_put_tags(&table, members[i]);
        } else {
            members_put_rest(&table, members[i]);
        }
    }
    cli_print_table(call, &table, columns);
    buffer_deinit(&table);
}

/* Prints the members whose status matches `status`, or all members if it is NULL. Returns the exit
 * status, which is 2 if no member matches. */
static int members_show(const struct cli_call *call, const json_t *list, struct regex *status)
{
    const json_t **members = calloc(json_array_size(list) + 1, sizeof(const json_t *));
    size_t count = 0;

    if (members == NULL) {
        return cli_fail("out of memory");
    }
    for (size_t i = 0; i < json_array_size(list); i++) {
        const json_t *member = json_array_get(list, i);

        if (status == NULL || regex_matches(status, slice_from_text(members_status(member)))) {
            members[count++] = member;
        }
    }
    if (count > 0) {
        qsort(members, count, sizeof(const json_t *), members_compare);
        members_print(call, members, count, cli_option_on(call, "detailed"));
    }
    /* Consul prints nothing here, and a script that calls `consul` may rely on that. */
    if (json_array_size(list) == 0 && cli_option_text(call, "filter") == NULL &&
        (strcmp(cli_program(), "consul") != 0 || isatty(STDERR_FILENO))) {
        cli_fprintf(
            stderr,
            "No members are visible. With ACLs, the list contains only the nodes that the token "
            "may read.\nSet CONSUL_HTTP_TOKEN or -token-file to a token that has node:read.\n");
    }
    free(members);
    return count > 0 ? 0 : 2;
}

int cli_members(const struct cli_call *call)
{
    struct errmsg err = {""};
    const char *pattern = cli_option(call, "status");
    struct regex *status = pattern == NULL ? NULL : regex_new(slice_from_text(pattern), &err);
    if (pattern != NULL && status == NULL) {
        return cli_fail("Failed to compile status regexp: %s", err.text);
    }
    const char *filter = cli_option_text(call, "filter");
    struct buffer path = {0};

    buffer_printf(&path, "/v1/agent/members?%s%s",
                  cli_option_on(call, "wan") ? "wan=1" : "segment=_all",
                  filter != NULL ? "&filter=" : "");
    cli_put_escaped(&path, filter != NULL ? filter : "");
    json_t *list = cli_read_or_fail(call, &path, "Error retrieving members");
    const int rc = list == NULL ? 1 : members_show(call, list, status);

    json_decref(list);
    regex_free(status);
    return rc;
}

/* --- join, leave, force-leave --- */

static int members_put(const struct cli_call *call, const char *path, const char *argument,
                       const char *query, struct errmsg *err)
{
    struct buffer target = {0};

    buffer_append_text(&target, path);
    cli_put_escaped(&target, argument);
    buffer_append_text(&target, query);
    return cli_write(call, "PUT", &target, SLICE_EMPTY, err) < 0 ? -1 : 0;
}

int cli_join(const struct cli_call *call)
{
    struct errmsg err = {""};
    int joined = 0;

    if (call->argc == 0) {
        return cli_misuse(call, "At least one address to join must be specified.");
    }
    for (int i = 0; i < call->argc; i++) {
        if (call->argv[i][0] == '-') {
            return cli_fail("Error! The option %s must precede the addresses", call->argv[i]);
        }
    }
    for (int i = 0; i < call->argc; i++) {
        if (members_put(call, "/v1/agent/join/", call->argv[i],
                        cli_option_on(call, "wan") ? "?wan=1" : "", &err) == 0) {
            joined++;
        } else {
            (void)cli_fail("Error joining address '%s': %s", call->argv[i], err.text);
        }
    }
    if (joined == 0) {
        return cli_fail("Failed to join any nodes.");
    }
    cli_printf("Successfully joined cluster by contacting %d nodes.\n", joined);
    return 0;
}

int cli_leave(const struct cli_call *call)
{
    struct errmsg err = {""};

    if (call->argc > 0) {
        cli_fprintf(stderr, "Error found unexpected args: [");
        for (int i = 0; i < call->argc; i++) {
            cli_fprintf(stderr, "%s%s", i > 0 ? " " : "", call->argv[i]);
        }
        (void)cli_fail("]");
        cli_help(call, stdout);
        return 1;
    }
    if (members_put(call, "/v1/agent/leave", "", "", &err) != 0) {
        return cli_fail("Error leaving: %s", err.text);
    }
    cli_printf("Graceful leave complete\n");
    return 0;
}

int cli_force_leave(const struct cli_call *call)
{
    struct errmsg err = {""};

    if (call->argc != 1) {
        return cli_misuse(call, "A single node name must be specified to force leave.");
    }
    const bool prune = cli_option_on(call, "prune");
    const char *query = cli_option_on(call, "wan") ? (prune ? "?wan=1&prune=1" : "?wan=1")
                                                   : (prune ? "?prune=1" : "");

    if (members_put(call, "/v1/agent/force-leave/", call->argv[0], query, &err) != 0) {
        return cli_fail("Error force leaving: %s", err.text);
    }
    return 0;
}
