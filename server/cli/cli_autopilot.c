/* The `operator autopilot` commands, which show and change the autopilot configuration. */

#include <errno.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"

enum autopilot_kind { AUTOPILOT_BOOL, AUTOPILOT_NUMBER, AUTOPILOT_DURATION, AUTOPILOT_TEXT };
/* The configuration fields in display order, with the flags that set them. */
static const struct autopilot_field {
    const char *name;
    const char *flag;
    enum autopilot_kind kind;
} autopilot_fields[] = {
    {"CleanupDeadServers", "cleanup-dead-servers", AUTOPILOT_BOOL},
    {"LastContactThreshold", "last-contact-threshold", AUTOPILOT_DURATION},
    {"MaxTrailingLogs", "max-trailing-logs", AUTOPILOT_NUMBER},
    {"MinQuorum", "min-quorum", AUTOPILOT_NUMBER},
    {"ServerStabilizationTime", "server-stabilization-time", AUTOPILOT_DURATION},
    {"RedundancyZoneTag", "redundancy-zone-tag", AUTOPILOT_TEXT},
    {"DisableUpgradeMigration", "disable-upgrade-migration", AUTOPILOT_BOOL},
    {"UpgradeVersionTag", "upgrade-version-tag", AUTOPILOT_TEXT},
};

static const char autopilot_path[] = "/v1/operator/autopilot/configuration";

int cli_autopilot_get(const struct cli_call *call)
{
    struct errmsg err = {""};
    json_t *root = cli_fetch(call, autopilot_path, &err);

    if (root == NULL) {
        return cli_fail("Error querying Autopilot configuration: %s", err.text);
    }
    for (size_t i = 0; i < ARRAY_COUNT(autopilot_fields); i++) {
        const json_t *value = json_object_get(root, autopilot_fields[i].name);

        switch (autopilot_fields[i].kind) {
        case AUTOPILOT_BOOL:
            cli_printf("%s = %s\n", autopilot_fields[i].name,
                       json_is_true(value) ? "true" : "false");
            break;
        case AUTOPILOT_NUMBER:
            cli_printf("%s = %" JSON_INTEGER_FORMAT "\n", autopilot_fields[i].name,
                       json_integer_value(value));
            break;
        case AUTOPILOT_DURATION:
            cli_printf("%s = %s\n", autopilot_fields[i].name, json_slice(value).data);
            break;
        case AUTOPILOT_TEXT:
            cli_printf("%s = \"%s\"\n", autopilot_fields[i].name, json_slice(value).data);
            break;
        }
    }
    json_decref(root);
    return 0;
}

/* Converts a flag's value to a new JSON value for the field. Returns NULL if the value is
 * invalid. */
static json_t *autopilot_value(const struct autopilot_field *field, const char *text)
{
    char *end = NULL;
    int64_t ns;

    switch (field->kind) {
    case AUTOPILOT_BOOL:
        return json_boolean(strchr("1tT", text[0]) != NULL); /* cli_parse() has validated it. */
    case AUTOPILOT_NUMBER: {
        errno = 0;
        const long long number = strtoll(text, &end, 0); /* Like Go, accept 0x10. */

        return text[0] >= '0' && text[0] <= '9' && *end == 0 && errno == 0 ? json_integer(number)
                                                                           : NULL;
    }
    case AUTOPILOT_DURATION:
        return duration_parse(slice_from_text(text), &ns, NULL) && ns >= 0 ? json_string(text)
                                                                           : NULL;
    case AUTOPILOT_TEXT:
        return json_string(text);
    }
    return NULL;
}

static int autopilot_change(json_t *root, const struct cli_call *call, struct errmsg *err)
{
    for (size_t i = 0; i < ARRAY_COUNT(autopilot_fields); i++) {
        const char *text = cli_option(call, autopilot_fields[i].flag);
        json_t *value;

        if (text == NULL) {
            continue;
        }
        value = autopilot_value(&autopilot_fields[i], text);
        if (value == NULL || json_object_set_new(root, autopilot_fields[i].name, value) != 0) {
            const bool duration = autopilot_fields[i].kind == AUTOPILOT_DURATION;

            (void)cli_reject_value(autopilot_fields[i].flag, duration ? CLI_DURATION : CLI_TEXT,
                                   text, err);
            return -1;
        }
    }
    return 0;
}

/* Writes the modified configuration with check-and-set. Returns the result of cli_write(), which is
 * 0 if another client has changed the configuration since this command read it. */
static int autopilot_store(json_t *root, const struct cli_call *call, struct errmsg *err)
{
    struct buffer path = {0};
    char *text = json_dumps(root, JSON_COMPACT);

    if (text == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    buffer_printf(&path, "%s?cas=%" JSON_INTEGER_FORMAT, autopilot_path,
                  json_integer_value(json_object_get(root, "ModifyIndex")));
    const int rc = cli_write(call, "PUT", &path, slice_from_text(text), err);

    free(text);
    return rc;
}

int cli_autopilot_set(const struct cli_call *call)
{
    struct errmsg err = {""};
    json_t *given = json_object();
    json_t *root = NULL;
    int stored = 0;
    int status = 1;

    if (given == NULL || autopilot_change(given, call, &err) != 0) {
        (void)cli_misuse(call, "%s", err.text);
    } else if ((root = cli_fetch(call, autopilot_path, &err)) == NULL) {
        cli_fprintf(stderr, "Error querying Autopilot configuration: %s\n", err.text);
    } else if (json_object_update(root, given) != 0 ||
               (stored = autopilot_store(root, call, &err)) < 0) {
        cli_fprintf(stderr, "Error setting Autopilot configuration: %s\n", err.text);
    } else if (stored == 0) {
        cli_printf("Configuration could not be atomically updated, please try again\n");
    } else {
        cli_printf("Configuration updated!\n");
        status = 0;
    }
    json_decref(given);
    json_decref(root);
    return status;
}

/* --- state --- */

/* Prints the members of `object` that `lines` names, each after its label. */
static void state_print_lines(const json_t *object, const char *const lines[][2], size_t count,
                              int indent, int width)
{
    for (size_t i = 0; i < count; i++) {
        const json_t *value = json_object_get(object, lines[i][0]);

        cli_printf("%*s%-*s", indent, "", width, lines[i][1]);
        if (json_is_string(value)) {
            cli_printf("%s", json_string_value(value));
        } else {
            (void)json_dumpf(value, stdout, JSON_ENCODE_ANY);
        }
        (void)putchar('\n');
    }
}

static void state_print(json_t *state)
{
    static const char *const cluster[][2] = {
        {"Healthy", "Healthy:"}, {"FailureTolerance", "Failure Tolerance:"}, {"Leader", "Leader:"}};
    static const char *const server[][2] = {
        {"Name", "Name:"},          {"Address", "Address:"},
        {"Version", "Version:"},    {"Status", "Status:"},
        {"NodeType", "Node Type:"}, {"NodeStatus", "Node Status:"},
        {"Healthy", "Healthy:"},    {"LastContact", "Last Contact:"},
        {"LastTerm", "Last Term:"}, {"LastIndex", "Last Index:"}};
    const json_t *voters = json_object_get(state, "Voters");
    const char *id;
    json_t *one;

    state_print_lines(state, cluster, ARRAY_COUNT(cluster), 0, 30);
    (void)puts("Voters:");
    for (size_t i = 0; i < json_array_size(voters); i++) {
        cli_printf("   %s\n", json_slice(json_array_get(voters, i)).data);
    }
    (void)puts("Servers:");
    json_object_foreach(json_object_get(state, "Servers"), id, one)
    {
        cli_printf("   %s\n", id);
        state_print_lines(one, server, ARRAY_COUNT(server), 6, 17);
    }
}

int cli_autopilot_state(const struct cli_call *call)
{
    struct errmsg err = {""};
    json_t *state = cli_fetch(call, "/v1/operator/autopilot/state", &err);

    if (state == NULL) {
        return cli_fail("Error querying Autopilot state: %s", err.text);
    }
    if (cli_wants_json(call)) {
        cli_print_json(state);
    } else {
        state_print(state);
    }
    json_decref(state);
    return 0;
}
