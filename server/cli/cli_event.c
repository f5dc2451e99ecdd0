/* The `event`, `exec` and `rtt` commands. */

#include <math.h>
#include <stdio.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/base/regex/regex.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"

/* --- event --- */

/* Appends -node, -service and -tag as query parameters. Prints an error and returns false if a
 * filter is invalid. */
static bool event_put_filters(struct buffer *path, const struct cli_call *call)
{
    static const char *const names[] = {"node", "service", "tag"};
    bool service = false;
    char mark = '?';

    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        const char *pattern = cli_option(call, names[i]);
        struct errmsg err = {""};

        if (pattern == NULL || pattern[0] == 0) {
            continue;
        }
        struct regex *regex = regex_new(slice_from_text(pattern), &err);
        if (regex == NULL) {
            cli_fprintf(stderr, "Failed to compile %s filter regexp: %s\n", names[i], err.text);
            return false;
        }
        regex_free(regex);
        if (i == 2 && !service) {
            cli_fprintf(stderr, "Cannot provide tag filter without service filter.\n");
            return false;
        }
        service = i == 1;
        buffer_printf(path, "%c%s=", mark, names[i]);
        cli_put_escaped(path, pattern);
        mark = '&';
    }
    return true;
}

static int event_send(const struct cli_call *call, const char *path, const char *payload)
{
    struct cli_response response = {0};
    struct errmsg err = {""};
    const int rc = cli_send_buffered(call, "PUT", path, slice_from_text(payload), &response, &err);

    if (rc == 0) {
        json_t *event = json_loadb(response.body.data, response.body.size, 0, NULL);

        cli_printf("Event ID: %s\n", json_get_text(event, "ID"));
        json_decref(event);
    } else {
        cli_fprintf(stderr, "Error firing event: %s\n", err.text);
    }
    buffer_deinit(&response.body);
    return rc == 0 ? 0 : 1;
}

int cli_event(const struct cli_call *call)
{
    struct buffer path = {0};
    struct errmsg err = {""};
    int rc = 1;
    const char *name = cli_option(call, "name");
    if (name == NULL || name[0] == 0) {
        return cli_misuse(call, "Event name must be specified");
    }
    /* Consul's CLI checks that the agent is reachable before it fires the event. Do the same, so
     * that an unreachable agent produces the same error message. */
    json_t *self = cli_fetch(call, "/v1/agent/self", &err);
    if (self == NULL) {
        return cli_fail("Error querying Consul agent: %s", err.text);
    }
    json_decref(self);
    buffer_append_text(&path, "/v1/event/fire/");
    cli_put_escaped(&path, name);
    if (event_put_filters(&path, call)) {
        buffer_append_char(&path, 0);
        rc = path.failed      ? cli_fail("out of memory")
             : call->argc > 1 ? cli_misuse(call, "Too many command line arguments.")
                              : event_send(call, path.data, call->argc > 0 ? call->argv[0] : "");
    }
    buffer_deinit(&path);
    return rc;
}

/* --- exec --- */

int cli_exec(const struct cli_call *call)
{
    (void)call;
    return cli_fail("Remote execution is not supported. Proconsul always behaves like Consul with "
                    "disable_remote_exec = true. Use ssh instead.");
}

/* --- rtt --- */

static double rtt_number(const json_t *coordinate, const char *name)
{
    return json_number_value(json_object_get(coordinate, name));
}

/* Returns the Vivaldi distance between two coordinates in seconds: the Euclidean distance plus both
 * heights and both adjustments. The adjustments are ignored if the result would not be positive. */
static double rtt_seconds(const json_t *a, const json_t *b)
{
    const json_t *left = json_object_get(a, "Vec");
    const json_t *right = json_object_get(b, "Vec");
    double squares = 0;

    for (size_t i = 0; i < json_array_size(left); i++) {
        const double difference = json_number_value(json_array_get(left, i)) -
                                  json_number_value(json_array_get(right, i));

        squares += difference * difference;
    }
    const double raw = sqrt(squares) + rtt_number(a, "Height") + rtt_number(b, "Height");
    const double adjusted = raw + rtt_number(a, "Adjustment") + rtt_number(b, "Adjustment");

    return adjusted > 0 ? adjusted : raw;
}

/* Returns the node's coordinate, borrowed from `entries`, or NULL if it has none. */
static const json_t *rtt_find(const json_t *entries, const char *node, size_t node_size)
{
    for (size_t i = 0; i < json_array_size(entries); i++) {
        const json_t *entry = json_array_get(entries, i);

        if (slice_equal_nocase(json_get_slice(entry, "Node"), slice_from(node, node_size))) {
            return json_object_get(entry, "Coord");
        }
    }
    return NULL;
}

/* Returns the WAN coordinate of the server `name` ("NODE.DATACENTER"), or NULL if it has none. */
static const json_t *rtt_find_wan(const json_t *datacenters, const char *name)
{
    const size_t node_size = strcspn(name, ".");

    for (size_t i = 0; i < json_array_size(datacenters); i++) {
        const json_t *datacenter = json_array_get(datacenters, i);

        if (strcmp(json_get_text(datacenter, "Datacenter"), name + node_size + 1) == 0) {
            return rtt_find(json_object_get(datacenter, "Coordinates"), name, node_size);
        }
    }
    return NULL;
}

static int rtt_print(const json_t *response, const char *const nodes[2], bool wan)
{
    const json_t *found[2];

    for (size_t i = 0; i < 2; i++) {
        found[i] =
            wan ? rtt_find_wan(response, nodes[i]) : rtt_find(response, nodes[i], strlen(nodes[i]));
        if (found[i] == NULL) {
            return cli_fail("Could not find a coordinate for node \"%s\"", nodes[i]);
        }
    }
    cli_printf("Estimated %s <-> %s rtt: %.3f ms (using %s coordinates)\n", nodes[0], nodes[1],
               rtt_seconds(found[0], found[1]) * 1000, wan ? "WAN" : "LAN");
    return 0;
}

static bool rtt_is_wan_name(const char *name)
{
    const char *dot = strchr(name, '.');

    return dot != NULL && strchr(dot + 1, '.') == NULL;
}

int cli_rtt(const struct cli_call *call)
{
    const char *nodes[2] = {NULL, NULL};
    json_t *self = NULL;
    struct buffer own = {0};
    struct errmsg err = {""};
    int rc = 1;
    const bool wan = cli_option_on(call, "wan");
    if (call->argc < 1 || call->argc > 2) {
        return cli_misuse(call, "One or two node names must be specified");
    }
    nodes[0] = call->argv[0];
    if (call->argc == 2) {
        nodes[1] = call->argv[1];
    } else {
        self = cli_fetch(call, "/v1/agent/self", &err);
        if (self == NULL) {
            return cli_fail("Unable to look up agent info: %s", err.text);
        }
        const json_t *config = json_object_get(self, "Config");

        buffer_printf(&own, "%s%s%s%c", json_get_text(config, "NodeName"), wan ? "." : "",
                      wan ? json_get_text(config, "Datacenter") : "", 0);
        nodes[1] = own.failed ? "" : own.data;
    }
    if (wan && (!rtt_is_wan_name(nodes[0]) || !rtt_is_wan_name(nodes[1]))) {
        cli_fprintf(stderr, "Node names must be specified as <node name>.<datacenter> with -wan\n");
    } else {
        json_t *response =
            cli_fetch(call, wan ? "/v1/coordinate/datacenters" : "/v1/coordinate/nodes", &err);

        if (response == NULL) {
            cli_fprintf(stderr, "Error getting coordinates: %s\n", err.text);
        } else {
            rc = rtt_print(response, nodes, wan);
        }
        json_decref(response);
    }
    json_decref(self);
    buffer_deinit(&own);
    return rc;
}
