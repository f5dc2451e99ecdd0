/* Parses configuration files, checks each key against the key tables and merges the values into one
 * set of settings. */

#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "server/base/hcl.h"
#include "server/base/text.h"
#include "server/config/config_internal.h"

/* The configuration file and the section that are being read. `keys` is the table of keys that are
 * valid there, and the other fields are used in error messages. */
struct config_location {
    const char *source; /* file name */
    const char *prefix; /* prefix for key paths in messages, such as "" or "service." */
    const struct config_key *keys;
    size_t key_count;
};

enum { CONFIG_SECTIONS_MAX = 8 }; /* maximum nesting depth of sections */

static struct config_location config_top_level(const char *source)
{
    return (struct config_location){source, "", config_keys, config_key_count};
}

int config_settings_init(struct config_settings *settings)
{
    memset(settings, 0, sizeof(*settings));
    settings->values = json_object();
    settings->services = json_array();
    settings->checks = json_array();
    settings->watches = json_array();
    settings->origins = json_object();
    if (settings->watches == NULL || settings->origins == NULL || settings->values == NULL ||
        settings->services == NULL || settings->checks == NULL) {
        config_settings_deinit(settings);
        return -1;
    }
    return 0;
}

void config_settings_deinit(struct config_settings *settings)
{
    json_decref(settings->values);
    json_decref(settings->services);
    json_decref(settings->checks);
    json_decref(settings->watches);
    json_decref(settings->origins);
    json_decref(settings->generated);
    buffer_deinit(&settings->problems);
    buffer_deinit(&settings->ignored);
    buffer_deinit(&settings->skipped);
    buffer_deinit(&settings->warnings);
    memset(settings, 0, sizeof(*settings));
}

/* Records the file position of the member `name` of `object`, for use in later error messages. */
static void config_note_origin(struct config_settings *settings,
                               const struct config_location *location, const char *path,
                               const json_t *object, const char *name)
{
    struct buffer origin = {0};

    buffer_append_text(&origin, location->source);
    hcl_position(&origin, settings->text, settings->positions, object, name);
    (void)json_object_set_new(settings->origins, path,
                              json_stringn_nocheck(origin.data, origin.size));
    buffer_deinit(&origin);
}

/* Records, for later error messages, the file position of a service, check or watch definition
 * `item` that is about to be appended to `list`. The position of the item's first member stands for
 * that of the item. */
static void config_note_item(struct config_settings *settings,
                             const struct config_location *location, const char *name,
                             const json_t *list, json_t *item)
{
    const char *first = json_object_iter_key(json_object_iter(item));
    char path[32];

    (void)snprintf(path, sizeof(path), "%s.%zu", name, json_array_size(list));
    config_note_origin(settings, location, path, item, first != NULL ? first : "");
}

void config_settings_enter(struct config_settings *settings, const json_t *object, const char *name)
{
    settings->object = object;
    settings->member = name;
}

/* Starts a line of `out` with `source` and the position of the member that is being read. */
static void config_put_position(const struct config_settings *settings, const char *source,
                                struct buffer *out)
{
    buffer_append_text(out, source);
    if (settings->object != NULL) {
        hcl_position(out, settings->text, settings->positions, settings->object, settings->member);
    }
}

void config_settings_refuse(struct config_settings *settings, const char *source,
                            const struct errmsg *err)
{
    const char *hidden = text_find_lookalike(slice_from_text(err->text));

    if (settings->problems.size < CONFIG_PROBLEMS_BYTES_MAX) {
        buffer_append_text(&settings->problems, "failed to parse ");
        config_put_position(settings, source, &settings->problems);
        buffer_printf(&settings->problems, ": %s%s%s\n", err->text,
                      hidden != NULL ? ": found " : "", hidden != NULL ? hidden : "");
    }
}

void config_settings_warn(struct config_settings *settings, const char *source, const char *format,
                          ...)
{
    char text[ERRMSG_BYTES_MAX];
    va_list arguments;

    if (settings->warnings.size >= CONFIG_PROBLEMS_BYTES_MAX) {
        return;
    }
    va_start(arguments, format);
    (void)vsnprintf(text, sizeof(text), format, arguments);
    va_end(arguments);
    config_put_position(settings, source, &settings->warnings);
    buffer_printf(&settings->warnings, ": %s\n", text);
}

/* Returns whether `value` counts as a missing member, as null does in Go. `key` may be NULL. */
static bool config_is_null(const struct config_key *key, json_t *value)
{
    return json_is_null(key == NULL || key->kind == CONFIG_STRINGS ? value : config_unwrap(value));
}

/* Returns the name that Consul's error messages use for the value's type. */
static const char *config_type_name(const json_t *value)
{
    switch (json_typeof(value)) {
    case JSON_OBJECT:
        return "map";
    case JSON_ARRAY:
        return "slice";
    case JSON_STRING:
        return "string";
    case JSON_INTEGER:
    case JSON_REAL:
        return "float64";
    case JSON_TRUE:
    case JSON_FALSE:
        return "bool";
    case JSON_NULL:
        return "nil";
    }
    return "nil";
}

static int config_wrong_type(const struct config_location *location, const char *path,
                             const char *expected, const json_t *value, struct errmsg *err)
{
    return errmsg_set(err, -1, "'%s%s' expected type '%s', got unconvertible type '%s'",
                      location->prefix, path, expected, config_type_name(value));
}

static int config_check_list(const struct config_location *location, const char *path,
                             const json_t *value, struct errmsg *err)
{
    if (!json_is_array(value)) {
        return errmsg_set(err, -1,
                          "'%s%s': source data must be an array or slice, "
                          "got %s",
                          location->prefix, path, config_type_name(value));
    }
    return 0;
}

static int config_check_strings(const struct config_location *location, const char *path,
                                json_t *value, struct errmsg *err)
{
    char element[CONFIG_PATH_BYTES_MAX + 32];
    int rc = config_check_list(location, path, value, err);

    for (size_t i = 0; rc == 0 && i < json_array_size(value); i++) {
        const json_t *item = json_array_get(value, i);

        if (!json_is_string(item)) {
            (void)snprintf(element, sizeof(element), "%s[%zu]", path, i);
            rc = config_wrong_type(location, element, "string", item, err);
        }
    }
    return rc;
}

static int config_check_map(const struct config_location *location, const char *path, json_t *value,
                            struct errmsg *err)
{
    char element[CONFIG_PATH_BYTES_MAX + 160];
    const char *name;
    json_t *item;

    if (!json_is_object(value)) {
        return errmsg_set(err, -1, "'%s%s' expected a map, got '%s'", location->prefix, path,
                          config_type_name(value));
    }
    json_object_foreach(value, name, item)
    {
        if (!json_is_string(item)) {
            (void)snprintf(element, sizeof(element), "%s[%.128s]", path, name);
            return config_wrong_type(location, element, "string", item, err);
        }
    }
    return 0;
}

static int config_check_duration(const struct config_location *location, const char *path,
                                 const json_t *value, struct errmsg *err)
{
    struct errmsg reason;
    int64_t ns;

    if (json_is_number(value)) {
        (void)config_wrong_type(location, path, "string", value, &reason);
        return errmsg_set(err, -1, "%.300s: " DURATION_LACKS_UNIT, reason.text);
    }
    if (!json_is_string(value)) {
        return config_wrong_type(location, path, "string", value, err);
    }
    const struct slice text = {json_string_value(value), json_string_length(value)};
    if (text.size > 0 && !duration_parse(text, &ns, &reason)) {
        return errmsg_set(err, -1, "%s%s: invalid duration: \"%.100s\": %.200s", location->prefix,
                          path, text.data, reason.text);
    }
    return 0;
}

/* Checks that a value has the type that its key requires. */
static int config_check_kind(const struct config_location *location, const struct config_key *key,
                             json_t *value, struct errmsg *err)
{
    const char *expected = NULL;

    switch (key->kind) {
    case CONFIG_BOOL:
        expected = json_is_boolean(value) ? NULL : "bool";
        break;
    case CONFIG_INT:
        expected = json_is_number(value) ? NULL : "int";
        break;
    case CONFIG_NUMBER:
        expected = json_is_number(value) ? NULL : "float64";
        break;
    case CONFIG_STRING:
        expected = json_is_string(value) ? NULL : "string";
        break;
    case CONFIG_DURATION:
        return config_check_duration(location, key->path, value, err);
    case CONFIG_STRINGS:
        return config_check_strings(location, key->path, value, err);
    case CONFIG_MAP:
        return config_check_map(location, key->path, value, err);
    case CONFIG_SERVICE:
    case CONFIG_SERVICES:
    case CONFIG_CHECK:
    case CONFIG_CHECKS:
    case CONFIG_ANY:
        break; /* Values of these kinds are validated later, by the code that reads them. */
    }
    return expected == NULL ? 0 : config_wrong_type(location, key->path, expected, value, err);
}

bool config_is_off(const struct config_key *key, const json_t *value)
{
    int64_t ns = 1;

    switch (json_typeof(value)) {
    case JSON_OBJECT:
        return json_object_size(value) == 0;
    case JSON_ARRAY:
        return json_array_size(value) == 0;
    case JSON_STRING:
        return json_string_length(value) == 0 ||
               (key->kind == CONFIG_DURATION &&
                duration_parse(slice_from_text(json_string_value(value)), &ns, NULL) && ns == 0);
    case JSON_INTEGER:
        return json_integer_value(value) <= 0;
    case JSON_REAL:
        return json_real_value(value) <= 0;
    case JSON_TRUE:
        return false;
    case JSON_FALSE:
    case JSON_NULL:
        return true;
    }
    return false;
}

/* Returns an error if Proconsul rejects this key. If the key is accepted but has no effect, adds it
 * to `settings->ignored`. */
static int config_check_use(struct config_settings *settings,
                            const struct config_location *location, const struct config_key *key,
                            const json_t *value, struct errmsg *err)
{
    const bool off = config_is_off(key, value);

    if (key->use == CONFIG_REFUSED && !off) {
        return errmsg_set(err, -1, "config key %s%s is refused: %s", location->prefix, key->path,
                          key->note);
    }
    if ((key->use == CONFIG_IGNORED && !off) || (key->use == CONFIG_ALWAYS && off)) {
        buffer_printf(&settings->ignored, " %s%s", location->prefix, key->path);
    }
    return 0;
}

static int config_unknown(const struct config_location *location, const char *path,
                          struct errmsg *err)
{
    const struct config_key *nearest =
        config_key_nearest(location->keys, location->key_count, path);

    return errmsg_set(err, -1, "invalid config key %s%.150s (did you mean %s%s?)", location->prefix,
                      path, location->prefix, nearest->path);
}

/* --- Service and check definitions --- */

/* Finds a key of a service or check definition, ignoring case and underscores. Consul also accepts
 * the HTTP API's spelling here, so EnableTagOverride matches enable_tag_override. Returns NULL for
 * an unknown key. */
static const struct config_key *config_definition_key(const struct config_location *location,
                                                      const char *path)
{
    for (size_t i = 0; i < location->key_count; i++) {
        const char *a = location->keys[i].path;
        const char *b = path;

        for (;;) {
            a += *a == '_';
            b += *b == '_';
            if (*a == '\0' || slice_lower(*a) != slice_lower(*b)) {
                break;
            }
            a++;
            b++;
        }
        if (*a == '\0' && *b == '\0') {
            return &location->keys[i];
        }
    }
    return NULL;
}

static int config_read_definition(struct config_settings *settings,
                                  const struct config_location *location, json_t *definition,
                                  json_t **out, struct errmsg *err);

/* Reads a check, or a list of checks, inside a service definition. */
static int config_read_inner_checks(struct config_settings *settings,
                                    const struct config_location *location,
                                    const struct config_key *key, json_t *value, json_t **out,
                                    struct errmsg *err)
{
    char prefix[CONFIG_PATH_BYTES_MAX];
    struct config_location inner = {
        .source = location->source,
        .prefix = prefix,
        .keys = config_check_keys,
        .key_count = config_check_key_count,
    };

    (void)snprintf(prefix, sizeof(prefix), "%s%s.", location->prefix, key->path);
    if (json_is_object(value)) {
        if (key->kind == CONFIG_CHECKS && !settings->hcl) {
            config_settings_warn(settings, location->source, "%schecks should be a list",
                                 location->prefix);
        }
        return config_read_definition(settings, &inner, value, out, err);
    }
    int rc = config_check_list(location, key->path, value, err);
    if (rc != 0) {
        return rc;
    }
    json_t *list = json_array();
    for (size_t i = 0; rc == 0 && i < json_array_size(value); i++) {
        json_t *item = NULL;

        rc = config_read_definition(settings, &inner, json_array_get(value, i), &item, err);
        if (rc == 0 && json_array_append_new(list, item) != 0) {
            rc = errmsg_set(err, -1, "out of memory");
        }
    }
    if (rc != 0) {
        json_decref(list);
        return rc;
    }
    *out = list;
    return 0;
}

/* Reads "weights", the only nested section in a definition. */
static int config_read_weights(struct config_settings *settings,
                               const struct config_location *location, const char *name,
                               json_t *value, json_t **out, struct errmsg *err)
{
    char path[CONFIG_PATH_BYTES_MAX];
    const char *member;
    json_t *number;

    value = config_unwrap(value);
    if (!json_is_object(value)) {
        return errmsg_set(err, -1, "'%s%s' expected a map, got '%s'", location->prefix, name,
                          config_type_name(value));
    }
    /* As in Consul, a weight that a file omits is 1, whereas the API takes it for 0. */
    json_t *weights = json_pack("{s:i, s:i}", "passing", 1, "warning", 1);
    json_object_foreach(value, member, number)
    {
        (void)snprintf(path, sizeof(path), "weights.%.128s", member);
        const struct config_key *key = config_definition_key(location, path);
        json_t *clean =
            key == NULL ? NULL : config_value_clean(settings, location->source, key, number);
        int rc = 0;

        if (key == NULL) {
            rc = config_unknown(location, path, err);
        } else if (clean == NULL ||
                   (json_is_number(clean) &&
                    json_object_set(weights, strchr(key->path, '.') + 1, clean) != 0)) {
            rc = errmsg_set(err, -1, "out of memory");
        } else if (!json_is_number(clean) && !json_is_null(clean)) {
            rc = config_wrong_type(location, path, "int", clean, err);
        }
        json_decref(clean);
        if (rc != 0) {
            json_decref(weights);
            return rc;
        }
    }
    *out = weights;
    return 0;
}

/* Validates one member of a service or check definition and adds it to `copy`, the normalized
 * definition. In `copy`, the member's name is spelled as in the key table, such as
 * "enable_tag_override". */
static int config_read_member(struct config_settings *settings,
                              const struct config_location *location, const char *name,
                              json_t *value, json_t *copy, struct errmsg *err)
{
    const struct config_key *key = config_definition_key(location, name);
    json_t *taken = NULL;
    int rc;

    if (config_is_null(key, value)) {
        return 0;
    }
    if (key == NULL && strcasecmp(name, "weights") == 0 && location->keys == config_service_keys) {
        rc = config_read_weights(settings, location, "weights", value, &taken, err);
        name = "weights";
    } else if (key == NULL) {
        return config_unknown(location, name, err);
    } else if (key->kind == CONFIG_CHECK || key->kind == CONFIG_CHECKS) {
        rc = config_read_inner_checks(settings, location, key, value, &taken, err);
        name = key->path;
    } else if ((taken = config_value_clean(settings, location->source, key, value)) == NULL) {
        return errmsg_set(err, -1, "out of memory");
    } else {
        rc = config_check_kind(location, key, taken, err);
        if (rc == 0) {
            rc = config_check_use(settings, location, key, taken, err);
        }
        name = key->path;
    }
    if (rc == 0 && json_object_get(copy, name) != NULL) {
        config_settings_warn(settings, location->source,
                             "%s%s is set twice, in two spellings, and only the last value counts. "
                             "Remove one",
                             location->prefix, name);
    }
    if (rc == 0 && json_object_set(copy, name, taken) != 0) {
        rc = errmsg_set(err, -1, "out of memory");
    }
    json_decref(taken);
    return rc;
}

/* Moves a service's `check` to the end of its `checks`. The order decides the checks' default IDs,
 * and this is Consul's for files. Returns 0, or -1 if memory runs out. */
static int config_gather_checks(json_t *service)
{
    json_t *check = json_object_get(service, "check");
    json_t *checks = json_object_get(service, "checks");

    if (checks == NULL && !json_is_array(check)) {
        return 0;
    }
    const int rc = json_object_set_new(service, "checks", config_join(checks, check));

    (void)json_object_del(service, "check");
    return rc;
}

/* Warns if a check has both `name` and `other`, which are two names of one key. */
static void config_check_synonyms(struct config_settings *settings,
                                  const struct config_location *location, const json_t *check,
                                  const char *name, const char *other)
{
    if (json_object_get(check, name) != NULL && json_object_get(check, other) != NULL) {
        config_settings_warn(settings, location->source,
                             "%s%s and %s are the same key, and only one counts. Remove one",
                             location->prefix, name, other);
    }
}

/* Validates a service or check definition, and stores in `*out` a copy whose keys are spelled as in
 * the key table. The caller owns `*out`. */
static int config_read_definition(struct config_settings *settings,
                                  const struct config_location *location, json_t *definition,
                                  json_t **out, struct errmsg *err)
{
    const char *name;
    json_t *value;

    definition = config_unwrap(definition);
    if (!json_is_object(definition)) {
        return errmsg_set(err, -1, "'%.*s' expected a map, got '%s'",
                          (int)strlen(location->prefix) - 1, location->prefix,
                          config_type_name(definition));
    }
    json_t *copy = json_object();
    if (copy == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    json_object_foreach(definition, name, value)
    {
        config_settings_enter(settings, definition, name);
        if (config_read_member(settings, location, name, value, copy, err) != 0) {
            config_settings_enter(settings, definition, name);
            config_settings_refuse(settings, location->source, err);
        }
    }
    config_check_synonyms(settings, location, copy, "id", "check_id");
    config_check_synonyms(settings, location, copy, "args", "script_args");
    if (config_gather_checks(copy) != 0) {
        json_decref(copy);
        return errmsg_set(err, -1, "out of memory");
    }
    *out = copy;
    return 0;
}

/* Reads a top-level service, services, check or checks key and appends its definitions to the
 * matching list. */
static int config_read_definitions(struct config_settings *settings,
                                   const struct config_location *location,
                                   const struct config_key *key, json_t *value, struct errmsg *err)
{
    const bool service = key->kind == CONFIG_SERVICE || key->kind == CONFIG_SERVICES;
    const bool single = key->kind == CONFIG_SERVICE || key->kind == CONFIG_CHECK;
    json_t *list = service ? settings->services : settings->checks;
    char prefix[32];
    struct config_location inner = {
        .source = location->source,
        .prefix = prefix,
        .keys = service ? config_service_keys : config_check_keys,
        .key_count = service ? config_service_key_count : config_check_key_count,
    };
    int rc = 0;

    (void)snprintf(prefix, sizeof(prefix), "%s.", key->path);
    /* In HCL, an object is a list of one item, whether it is a block or is assigned. */
    const bool one = (single && !json_is_array(value)) || (settings->hcl && json_is_object(value));
    if (!one) {
        rc = config_check_list(location, key->path, value, err);
    }
    const size_t count = one ? 1 : json_array_size(value);
    for (size_t i = 0; rc == 0 && i < count; i++) {
        json_t *definition = NULL;

        if (json_array_size(list) >= CONFIG_DEFINITIONS_MAX) {
            return errmsg_set(err, -1, "more than %d definitions of %s", CONFIG_DEFINITIONS_MAX,
                              key->path);
        }
        json_t *item = one ? value : json_array_get(value, i);

        config_note_item(settings, location, service ? "services" : "checks", list, item);
        rc = config_read_definition(settings, &inner, item, &definition, err);
        if (rc == 0 && json_array_append_new(list, definition) != 0) {
            rc = errmsg_set(err, -1, "out of memory");
        }
    }
    return rc;
}

/* --- Merging --- */

static int config_merge(json_t *values, const struct config_key *key, json_t *value)
{
    json_t *present = json_object_get(values, key->path);

    if (present != NULL && key->kind == CONFIG_STRINGS) {
        return json_array_extend(present, value);
    }
    if (present != NULL && key->kind == CONFIG_MAP) {
        return json_object_update(present, value);
    }
    return json_object_set(values, key->path, value);
}

static int config_read_watches(struct config_settings *settings,
                               const struct config_location *location, json_t *value,
                               struct errmsg *err)
{
    const bool one = settings->hcl && json_is_object(value);
    int rc = one ? 0 : config_check_list(location, "watches", value, err);

    for (size_t i = 0; rc == 0 && i < (one ? 1 : json_array_size(value)); i++) {
        json_t *plan = one ? value : json_array_get(value, i);

        config_warn_headers(
            settings, location->source,
            json_object_get(json_object_get(plan, "http_handler_config"), "header"));
        config_note_item(settings, location, "watches", settings->watches, plan);
        if (json_array_append(settings->watches, plan) != 0) {
            rc = errmsg_set(err, -1, "out of memory");
        }
    }
    return rc;
}

/* Reads any key but those of services, checks and watches. */
static int config_read_value(struct config_settings *settings,
                             const struct config_location *location, const struct config_key *key,
                             json_t *given, struct errmsg *err)
{
    json_t *value = config_value_clean(settings, location->source, key, given);
    json_t *earlier = json_object_get(settings->assigned, key->path);
    int rc = value == NULL ? errmsg_set(err, -1, "out of memory")
                           : config_check_kind(location, key, value, err);

    if (rc == 0) {
        rc = config_check_use(settings, location, key, value, err);
    }
    if (strcmp(key->path, "http_config.response_headers") == 0) {
        config_warn_headers(settings, location->source, value);
    }
    /* The parser does not see that "Server" repeats "server". */
    if (rc == 0 && earlier != NULL && key->kind != CONFIG_STRINGS && key->kind != CONFIG_MAP) {
        config_repeat_report(settings, location->source, key->path, earlier, value);
    }
    if (rc == 0 && config_merge(settings->values, key, value) != 0) {
        rc = errmsg_set(err, -1, "out of memory");
    }
    (void)json_object_set_new(settings->assigned, key->path, value);
    return rc;
}

int config_settings_set(struct config_settings *settings, const char *name,
                        const struct config_key *key, json_t *value, struct errmsg *err)
{
    const struct config_location location = config_top_level(name);
    int rc;

    if (value == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    if (config_is_null(key, value)) {
        rc = 0;
    } else if (key->kind == CONFIG_SERVICE || key->kind == CONFIG_SERVICES ||
               key->kind == CONFIG_CHECK || key->kind == CONFIG_CHECKS) {
        rc = config_read_definitions(settings, &location, key, value, err);
    } else if (strcmp(key->path, "watches") == 0) {
        rc = config_read_watches(settings, &location, value, err);
    } else {
        rc = config_read_value(settings, &location, key, value, err);
    }
    json_decref(value);
    return rc;
}

/* Reads one section of a file and its subsections. The recursion is limited by
 * CONFIG_SECTIONS_MAX. */
static void config_read_section(struct config_settings *settings,
                                const struct config_location *location, const char *parent,
                                json_t *section, unsigned depth, struct errmsg *err)
{
    char path[CONFIG_PATH_BYTES_MAX];
    const char *name;
    json_t *value;

    json_object_foreach(section, name, value)
    {
        json_t *below = config_unwrap(value);
        int rc;

        (void)snprintf(path, sizeof(path), "%s%s%.128s", parent, parent[0] != '\0' ? "." : "",
                       name);
        const struct config_key *key = config_key_find(config_keys, config_key_count, path);

        config_settings_enter(settings, section, name);
        if (key != NULL) {
            rc = config_settings_set(settings, location->source, key, json_incref(value), err);
            config_note_origin(settings, location, key->path, section, name);
        } else if (!config_key_is_section(config_keys, config_key_count, path) ||
                   depth >= CONFIG_SECTIONS_MAX) {
            rc = config_unknown(location, path, err);
        } else if (json_is_null(below)) {
            rc = 0;
        } else if (!json_is_object(below)) {
            rc = errmsg_set(
                err, -1, "'%s' expected a map, got '%s'%s", path, config_type_name(below),
                json_array_size(below) > 1 ? ". A file may have this section only once" : "");
        } else {
            config_read_section(settings, location, path, below, depth + 1, err);
            rc = 0;
        }
        if (rc != 0) {
            config_settings_enter(settings, section, name);
            config_settings_refuse(settings, location->source, err);
        }
    }
}

/* Returns whether the file's name or -config-format selects HCL. */
static bool config_is_hcl(const struct config_settings *settings, const char *name)
{
    const size_t size = strlen(name);

    return settings->format == CONFIG_HCL ||
           (settings->format == CONFIG_BY_NAME && size > 4 && strcmp(name + size - 4, ".hcl") == 0);
}

/* Parses `settings->text`, and returns an owned value. On failure, returns NULL with the position
 * and cause in `err`. */
static json_t *config_parse(struct config_settings *settings, const char *name, struct errmsg *err)
{
    struct errmsg encoding, syntax = {"1:1: out of memory"};
    const enum text_result found = text_read(&settings->text, &encoding);
    const struct hcl_options options = {
        .syntax = !settings->hcl                ? HCL_SYNTAX_JSON
                  : hcl_is_json(settings->text) ? HCL_SYNTAX_LOOSE_JSON
                                                : HCL_SYNTAX_HCL,
        .positions = settings->positions,
        .replaced = json_array(),
    };
    json_t *root = NULL;

    if (settings->text.size == 0) {
        root = json_null(); /* Consul also accepts an empty file. */
    } else if (found != TEXT_DAMAGED && options.replaced != NULL && settings->assigned != NULL) {
        root = hcl_parse_with(settings->text, options, &syntax);
    }
    if (root == NULL) {
        (void)errmsg_set(err, -1, "failed to parse %s:%s", name,
                         found != TEXT_OK ? encoding.text : syntax.text);
    } else {
        /* The parser passes over such a byte only in a comment. */
        if (found == TEXT_NOT_UTF8) {
            buffer_printf(&settings->warnings, "%s:%s\n", name, encoding.text);
        }
        config_repeats_settle(settings, name, options.replaced);
    }
    json_decref(options.replaced);
    return root;
}

int config_settings_read(struct config_settings *settings, const char *name, struct slice text,
                         struct errmsg *err)
{
    const struct config_location location = config_top_level(name);

    settings->text = text;
    settings->hcl = config_is_hcl(settings, name);
    settings->positions = json_object();
    settings->assigned = json_object();
    json_t *root = config_parse(settings, name, err);
    int rc = root == NULL ? -1 : 0;

    if (json_is_object(root)) {
        config_read_section(settings, &location, "", root, 0, err);
    } else if (root != NULL && !json_is_null(root)) {
        rc = errmsg_set(err, -1, "failed to parse %s: expected an object, got '%s'%s", name,
                        config_type_name(root), json_is_string(root) ? TEXT_ENCODED_TWICE : "");
    }
    json_decref(settings->positions);
    json_decref(settings->assigned);
    settings->positions = settings->assigned = NULL;
    config_settings_enter(settings, NULL, NULL);
    json_decref(root);
    return rc;
}
