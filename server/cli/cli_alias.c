/* `alias set`. An alias is a service on a node of its own, whose address is a primary's name. */

#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/decimal.h"
#include "kv/util/percent.h"
#include "server/base/json.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"
#include "server/state/patroni/patroni_read.h"

#define ALIAS_NODE "aliases"
#define LABEL_CHARACTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_"
enum { LABEL_BYTES_MAX = 63 };

struct alias {
    const struct cli_call *call;
    const char *name;
    json_t *owned;          /* Everything that has been read lives as long as this array. */
    struct buffer service;  /* the service to which the alias is to lead */
    struct slice namespace; /* that of the target's keys */
    struct errmsg err;
};

/* Reads a path that consists of the three texts, of which `name` is escaped. Returns NULL if that
 * fails, or if the result is incomplete, because the name could belong to something hidden. */
static json_t *alias_read(struct alias *alias, const char *start, struct slice name,
                          const char *end)
{
    struct cli_response response = {0};
    struct buffer path = {0};

    buffer_append_text(&path, start);
    percent_encode(&path, name, PERCENT_UNRESERVED);
    buffer_append_text(&path, end);
    json_t *result = cli_read(alias->call, &path, 0, &response, &alias->err);

    if (json_array_append_new(alias->owned, result) != 0) {
        return NULL;
    }
    if (response.filtered) {
        (void)errmsg_fail(&alias->err, "the token must be able to read all nodes, services and "
                                       "Patroni keys. On a generated site, use operator.token");
        return NULL;
    }
    return result;
}

/* Removes the scope from the prefix of a cluster's keys, with any Citus group, and returns it. */
static struct slice take_scope(struct slice *prefix)
{
    struct slice scope = SLICE_EMPTY;

    for (struct slice rest = *prefix; rest.size > 0;) {
        const struct slice part = slice_take_field(&rest, '/');
        uint64_t group;

        if (rest.size > 0 || scope.data == prefix->data || !decimal_parse(part, INT_MAX, &group)) {
            scope = part;
        }
    }
    prefix->size = scope.size > 0 ? (size_t)(scope.data - prefix->data) : 0;
    return scope;
}

/* Returns false with a message if `key` belongs to a cluster whose service has the alias's name. */
static bool alias_check_key(struct alias *alias, struct slice key)
{
    struct buffer service = {0};
    struct slice prefix, suffix;

    if (!patroni_key_split(key, &prefix, &suffix)) {
        return true;
    }
    const struct slice scope = take_scope(&prefix), name = slice_from_text(alias->name);

    patroni_service_name(&service, scope);
    const bool taken = service.failed || slice_equal_nocase(buffer_slice(&service), name) ||
                       slice_equal_nocase(scope, name);

    buffer_deinit(&service);
    return !taken || errmsg_fail(&alias->err, "that is the name of the Patroni cluster %.*s",
                                 (int)scope.size, scope.data);
}

/* Returns true if DNS returns a primary of the cluster for master.SERVICE. */
static bool cluster_serves(const json_t *cluster, struct slice service)
{
    const json_t *instance, *tag;
    size_t i, k;

    json_array_foreach(json_object_get(cluster, "Instances"), i, instance)
    {
        json_array_foreach(json_object_get(instance, "Tags"), k, tag)
        {
            if (slice_equal_nocase(json_slice(tag), SLICE_LITERAL("master")) &&
                slice_equal_nocase(json_get_slice(instance, "Service"), service) &&
                json_is_true(json_object_get(instance, "Primary"))) {
                return json_get_slice(cluster, "Holder").size > 0;
            }
        }
    }
    return false;
}

/* Checks that the target has one primary, and that no cluster has the alias's name. The list of
 * clusters covers all namespaces, but lacks a cluster whose key "initialize" has been deleted. */
static bool alias_check_clusters(struct alias *alias)
{
    const json_t *clusters = alias_read(alias, "/v1/operator/patroni", SLICE_EMPTY, ""), *one;
    size_t i, primaries = 0;

    json_array_foreach(clusters, i, one)
    {
        const struct slice key = json_get_slice(one, "LeaderKey");

        if (!alias_check_key(alias, key)) {
            return false;
        }
        if (cluster_serves(one, buffer_slice(&alias->service))) {
            primaries++;
            if (patroni_leader_key(key, &alias->namespace)) {
                (void)take_scope(&alias->namespace);
            }
        }
    }
    const json_t *keys = clusters ? alias_read(alias, "/v1/kv/", alias->namespace, "?keys") : NULL;

    json_array_foreach(keys, i, one)
    {
        if (!alias_check_key(alias, json_slice(one))) {
            return false;
        }
    }
    return keys != NULL &&
           (primaries == 1 || cli_option_on(alias->call, "force") ||
            errmsg_fail(&alias->err,
                        "%.100s %s. Check it with `proconsul status`. If you add -force, "
                        "applications may not reach a primary through the alias",
                        alias->call->argv[1],
                        primaries == 0 ? "is no cluster with a primary in DNS"
                                       : "leads to several primaries"));
}

/* Returns the alias's service with its ModifyIndex, which is 0 for a new one. Returns NULL if the
 * name belongs to another service. */
static json_t *alias_find(struct alias *alias)
{
    const json_t *found =
        alias_read(alias, "/v1/health/service/", slice_from_text(alias->name), "");
    const json_t *entry = json_array_get(found, 0);

    if (entry == NULL) {
        json_t *service = json_pack("{s:s,s:[s]}", "Service", alias->name, "Tags", "master");

        return json_array_append_new(alias->owned, service) == 0 && found != NULL ? service : NULL;
    }
    if (json_array_size(found) > 1 ||
        strcmp(json_get_text(json_object_get(entry, "Node"), "Node"), ALIAS_NODE) != 0) {
        (void)errmsg_fail(&alias->err, "that is the name of a service. An alias has one instance, "
                                       "on the node " ALIAS_NODE);
        return NULL;
    }
    return json_object_get(entry, "Service");
}

/* Takes `body`. */
static bool alias_put(struct alias *alias, const char *path, json_t *body)
{
    char *text = json_dumps(body, 0);
    const bool done =
        text != NULL &&
        cli_send_buffered(alias->call, "PUT", path, slice_from_text(text), NULL, &alias->err) == 0;

    free(text);
    json_decref(body);
    return done || (cli_last_status() == 409 &&
                    errmsg_fail(&alias->err, "another client has just changed it. Find out why "
                                             "before you repeat the command"));
}

static bool alias_set(struct alias *alias)
{
    json_t *service = alias_find(alias);
    const json_t *self = service != NULL && alias_check_clusters(alias)
                             ? alias_read(alias, "/v1/agent/self", SLICE_EMPTY, "")
                             : NULL;
    struct slice domain = json_get_slice(json_object_get(self, "DebugConfig"), "DNSDomain");
    char old[512], target[512];

    if (self == NULL) {
        return false;
    }
    (void)slice_take_suffix(&domain, SLICE_LITERAL("."));
    (void)snprintf(old, sizeof(old), "%s", json_get_text(service, "Address"));
    (void)snprintf(target, sizeof(target), "master.%.*s.service.%.*s", (int)alias->service.size,
                   alias->service.data, (int)domain.size, domain.data);
    if (json_object_set_new(service, "Address", json_string(target)) != 0 ||
        !alias_put(alias, "/v1/catalog/register",
                   json_pack("{s:s,s:s,s:b}", "Node", ALIAS_NODE, "Address", "127.0.0.1",
                             "SkipNodeUpdate", true)) ||
        !alias_put(alias, "/v1/txn",
                   json_pack("[{s:{s:s,s:s,s:O}}]", "Service", "Verb", "cas", "Node", ALIAS_NODE,
                             "Service", service))) {
        return false;
    }
    const bool moved = old[0] != '\0' && strcmp(old, target) != 0;

    cli_printf("master.%s.service.%.*s leads to %s%s%s.\n", alias->name, (int)domain.size,
               domain.data, target, moved ? " instead of " : "", moved ? old : "");
    return true;
}

static bool is_label(const char *text)
{
    const size_t size = strlen(text);

    return size > 0 && size <= LABEL_BYTES_MAX && strspn(text, LABEL_CHARACTERS) == size;
}

int cli_alias_set(const struct cli_call *call)
{
    if (call->argc != 2 || !is_label(call->argv[0]) || call->argv[1][0] == '\0') {
        return cli_misuse(call, "Specify the alias and the cluster. An alias has up to 63 letters, "
                                "digits, hyphens and underscores.");
    }
    struct alias alias = {.call = call,
                          .name = call->argv[0],
                          .owned = json_array(),
                          .namespace = PATRONI_DEFAULT_NAMESPACE,
                          .err = {"out of memory"}};

    patroni_service_name(&alias.service, slice_from_text(call->argv[1]));
    const bool done = slice_equal_nocase(buffer_slice(&alias.service), slice_from_text(alias.name))
                          ? errmsg_fail(&alias.err, "it cannot have the name of its cluster")
                          : !alias.service.failed && alias_set(&alias);

    buffer_deinit(&alias.service);
    json_decref(alias.owned);
    return done ? 0 : cli_fail("Error setting the alias %s: %s", alias.name, alias.err.text);
}
