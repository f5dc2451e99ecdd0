/* Turns a value as people and templates write it into the value that they mean, and warns about the
 * flaws that remain. Paths, tokens, tags and the other data are never trimmed. */

#include <fnmatch.h>
#include <string.h>

#include "server/base/http_field.h"
#include "server/base/json.h"
#include "server/base/text.h"
#include "server/config/config_internal.h"

/* The keys that hold names and addresses. config_build_node.c trims node_name. */
static const char *const trimmed_keys[] = {
    /* The agent's keys. */
    "*_addr", "*_addr_*", "addresses.*", "serf_?an", "*_join", "*_join_wan", "*_cidrs", "recursors",
    "*datacenter", "*domain", "node_id", "server_name", "auto_encrypt.*_san", "http_config.allow*",
    "telemetry.statsd_address", "revoked_tokens", "log_level", "encrypt",
    /* Those of services and checks. */
    "id", "name", "address", "check_id", "service_id", "alias_*", "http", "tcp", "udp", "grpc",
    "h2ping", "method", "tls_server_name", NULL};

/* In these lists, an empty entry is no entry. In an allow list it stays an error, because an empty
 * list allows everything. */
static const char *const host_lists[] = {"*_join", "*_join_wan", NULL};

bool config_path_matches(const char *path, const char *const *patterns)
{
    while (*patterns != NULL && fnmatch(*patterns, path, 0) != 0) {
        patterns++;
    }
    return *patterns != NULL;
}

json_t *config_unwrap(json_t *value)
{
    while (json_array_size(value) == 1) {
        value = json_array_get(value, 0);
    }
    return value;
}

struct cleaning {
    struct config_settings *settings;
    const char *source;
    const char *path;
};

/* Like the other clean_* functions, returns an owned value, or NULL if memory runs out. A value of
 * another type is returned unchanged. As in Go, null is the empty string. */
static json_t *clean_string(const struct cleaning *cleaning, json_t *value)
{
    value = config_unwrap(value);
    if (json_is_null(value)) {
        return json_string("");
    }
    if (!json_is_string(value) || !config_path_matches(cleaning->path, trimmed_keys)) {
        return json_incref(value);
    }
    const struct slice text = text_trim(json_slice(value));
    const char *hidden = text_find_lookalike(text);

    if (hidden != NULL) {
        config_settings_warn(cleaning->settings, cleaning->source, "%s contains %s", cleaning->path,
                             hidden);
    }
    return json_stringn(text.data, text.size);
}

static json_t *clean_int(const struct cleaning *cleaning, json_t *value)
{
    value = config_unwrap(value);
    const double real = json_real_value(value);

    /* A huge number fails its range check later. */
    if (!json_is_real(value) || real > 4e18 || real < -4e18) {
        return json_incref(value);
    }
    const json_int_t whole = (json_int_t)real;

    if ((double)whole != real) {
        config_settings_warn(cleaning->settings, cleaning->source,
                             "%s must be a whole number, and is taken as %lld", cleaning->path,
                             whole);
    }
    return json_integer(whole);
}

static json_t *clean_strings(const struct cleaning *cleaning, json_t *value)
{
    if (!json_is_array(value)) {
        return json_incref(value);
    }
    const bool hosts = config_path_matches(cleaning->path, host_lists);
    json_t *list = json_array();

    for (size_t i = 0; list != NULL && i < json_array_size(value); i++) {
        json_t *item = clean_string(cleaning, json_array_get(value, i));

        if (hosts && json_is_string(item) && json_string_length(item) == 0) {
            json_decref(item);
        } else if (json_array_append_new(list, item) != 0) {
            json_decref(list);
            list = NULL;
        }
    }
    return list;
}

/* Cleans each member of a map with `clean`, which also gets the member's name. */
static json_t *clean_members(const struct cleaning *cleaning, json_t *value,
                             json_t *(*clean)(const struct cleaning *, const char *, json_t *))
{
    const char *name;
    json_t *member;

    value = config_unwrap(value);
    json_t *map = json_is_object(value) ? json_object() : json_incref(value);

    json_object_foreach(value, name, member)
    {
        if (json_object_set_new(map, name, clean(cleaning, name, member)) != 0) {
            json_decref(map);
            return NULL;
        }
    }
    return map;
}

static json_t *clean_map_entry(const struct cleaning *cleaning, const char *name, json_t *value)
{
    (void)name;
    return clean_string(cleaning, value);
}

static json_t *clean_header(const struct cleaning *cleaning, const char *name, json_t *values)
{
    (void)name;
    return clean_strings(cleaning, values);
}

/* Cleans the address or the port of one of a service's tagged addresses. */
static json_t *clean_address_part(const struct cleaning *cleaning, const char *name, json_t *value)
{
    const bool port = slice_equal_nocase(slice_from_text(name), SLICE_LITERAL("port"));
    const struct cleaning part = {cleaning->settings, cleaning->source, port ? "port" : "address"};

    return port ? clean_int(&part, value) : clean_string(&part, value);
}

static json_t *clean_address(const struct cleaning *cleaning, const char *name, json_t *value)
{
    (void)name;
    return clean_members(cleaning, value, clean_address_part);
}

json_t *config_value_clean(struct config_settings *settings, const char *source,
                           const struct config_key *key, json_t *value)
{
    const struct cleaning cleaning = {settings, source, key->path};

    switch (key->kind) {
    case CONFIG_INT:
        return clean_int(&cleaning, value);
    case CONFIG_STRING:
        return clean_string(&cleaning, value);
    case CONFIG_STRINGS:
        return clean_strings(&cleaning, value);
    case CONFIG_MAP:
        return clean_members(&cleaning, value, clean_map_entry);
    case CONFIG_BOOL:
    case CONFIG_NUMBER:
    case CONFIG_DURATION:
    case CONFIG_SERVICE:
    case CONFIG_SERVICES:
    case CONFIG_CHECK:
    case CONFIG_CHECKS:
    case CONFIG_ANY:
        break;
    }
    if (strcmp(key->path, "header") == 0) {
        return clean_members(&cleaning, value, clean_header);
    }
    if (strcmp(key->path, "tagged_addresses") == 0) {
        return clean_members(&cleaning, value, clean_address);
    }
    return json_incref(config_unwrap(value));
}

/* Returns whether a header's value, or each in a list, has no control character but the tab. */
static bool is_header_value(const json_t *value)
{
    bool valid = true;

    for (size_t i = 0; valid && (i == 0 || i < json_array_size(value)); i++) {
        valid = http_is_field_value(
            json_slice(json_is_array(value) ? json_array_get(value, i) : value));
    }
    return valid;
}

void config_warn_headers(struct config_settings *settings, const char *source, json_t *headers)
{
    const char *name;
    json_t *value;

    json_object_foreach(headers, name, value)
    {
        if (!http_is_token(slice_from_text(name)) || !is_header_value(value)) {
            config_settings_warn(
                settings, source,
                "the header \"%.*s\" cannot be sent as it is written. Remove blanks "
                "and colons from its name, and line breaks from its value",
                (int)strcspn(name, ":\r\n"), name);
        }
    }
}
