/* Deals with a key that one file sets twice. HCL joins lists, as in Consul. Otherwise the last
 * value counts, with a warning, unless that would lose a part of ACLs, TLS or encryption. Sections
 * are never merged, because that would turn settings on that a running site has never used. */

#include <stdio.h>
#include <string.h>

#include "server/base/json.h"
#include "server/base/json_decode.h"
#include "server/base/log.h"
#include "server/config/config_internal.h"

/* The keys of ACLs, TLS and encryption. */
static const char *const protecting_keys[] = {
    "acl.enabled", "acl_datacenter", "acl*_policy", "acl.tokens.*",
    "acl*_token",  "revoked_tokens", "tls.*",       "tls_*",
    "verify_*",    "ca_*",           "cert_file",   "key_file",
    "ports.https", "auto_encrypt.*", "encrypt",     "encrypt_verify_*",
    NULL};

/* Returns whether `value`, which may be NULL, turns on the protection that `key` stands for. */
static bool protects(const struct config_key *key, json_t *value)
{
    value = config_unwrap(value);
    return value != NULL && !config_is_off(key, value) &&
           !slice_equal(json_slice(value), SLICE_LITERAL("allow"));
}

/* Returns a protecting key at or below `path` that `earlier` turns on and `later` does not, or
 * NULL. The recursion is bounded by the depth of the sections in config_keys. */
static const struct config_key *find_loss(const char *path, json_t *earlier, json_t *later)
{
    const struct config_key *key = config_key_find(config_keys, config_key_count, path);
    const char *name;
    json_t *value;

    if (key != NULL) {
        /* The default of acl.down_policy applies also without the key. */
        const bool stays = later == NULL && slice_equal(json_slice(config_unwrap(earlier)),
                                                        SLICE_LITERAL("extend-cache"));
        const bool lost = key->use == CONFIG_HONOURED && !stays &&
                          config_path_matches(key->path, protecting_keys) &&
                          protects(key, earlier) && !protects(key, later);

        return lost ? key : NULL;
    }
    if (!config_key_is_section(config_keys, config_key_count, path)) {
        return NULL;
    }
    /* Repeated blocks have become a list. */
    for (size_t i = 0; key == NULL && i < json_array_size(earlier); i++) {
        key = find_loss(path, config_unwrap(json_array_get(earlier, i)), later);
    }
    json_object_foreach(earlier, name, value)
    {
        char below[CONFIG_PATH_BYTES_MAX];

        (void)snprintf(below, sizeof(below), "%.120s.%.128s", path, name);
        if (key == NULL) {
            key = find_loss(below, value, json_find(config_unwrap(later), name));
        }
    }
    return key;
}

void config_repeat_report(struct config_settings *settings, const char *source, const char *path,
                          json_t *earlier, json_t *later)
{
    const struct config_key *lost = find_loss(path, earlier, later);

    if (lost == NULL) {
        config_settings_warn(settings, source,
                             "%.200s is set twice, and only the last value counts. Set it once",
                             path);
    } else {
        struct errmsg err;

        (void)errmsg_set(&err, -1,
                         "%s is set twice, which loses the first value of %s. Set it once", path,
                         lost->path);
        config_settings_refuse(settings, source, &err);
    }
}

static int append_items(json_t *list, json_t *value)
{
    if (json_is_array(value)) {
        return json_array_extend(list, value);
    }
    return json_sets_a_member(value) ? json_array_append(list, value) : 0;
}

json_t *config_join(json_t *first, json_t *second)
{
    json_t *list = json_array();

    if (list == NULL || append_items(list, first) != 0 || append_items(list, second) != 0) {
        json_decref(list);
        return NULL;
    }
    return list;
}

/* Returns whether two values of `path` in HCL are parts of one list. */
static bool are_joined(const char *path, const json_t *earlier, const json_t *later)
{
    static const char *const definitions[] = {"services",       "checks",          "watches",
                                              "service.checks", "services.checks", NULL};
    const struct config_key *key = config_key_find(config_keys, config_key_count, path);

    if (slice_is_one_of_nocase(slice_from_text(path), definitions)) {
        return (json_is_array(earlier) || json_is_object(earlier)) &&
               (json_is_array(later) || json_is_object(later));
    }
    /* A list of one value or section stands for that value. */
    return json_is_array(earlier) && json_is_array(later) &&
           !json_is_object(json_array_get(later, 0)) &&
           (key == NULL || key->kind == CONFIG_STRINGS);
}

void config_repeats_settle(struct config_settings *settings, const char *source, json_t *replaced)
{
    /* Go backwards, so that each list is put before those that follow it. */
    for (size_t i = json_array_size(replaced); i-- > 0;) {
        json_t *note = json_array_get(replaced, i);
        json_t *object = json_object_get(note, "object");
        json_t *earlier = json_object_get(note, "earlier");
        const char *name = json_get_text(note, "name"), *path = json_get_text(note, "path");
        json_t *kept = json_object_get(object, name);

        config_settings_enter(settings, object, name);
        if (!settings->hcl || !are_joined(path, earlier, kept)) {
            config_repeat_report(settings, source, path, earlier, kept);
        } else if (json_object_set_new(object, name, config_join(earlier, kept)) != 0) {
            settings->problems.failed = true;
        } else {
            config_settings_warn(settings, source,
                                 "%.200s is set twice, and both values count. Write one list",
                                 path);
        }
    }
}

/* Returns the ID that a service or check has been given, or else the member `otherwise`. */
static const char *id_of(const json_t *definition, const char *otherwise)
{
    const char *id = json_get_text(definition, "id");

    id = id[0] != '\0' ? id : json_get_text(definition, "check_id");
    return id[0] != '\0' ? id : json_get_text(definition, otherwise);
}

/* Adds `id` to `seen`, and warns if it is there already. `list` and `position` name the definition
 * that has it. */
static void note_id(const struct config_settings *settings, json_t *seen, const char *id,
                    const char *list, size_t position)
{
    char path[32];

    (void)snprintf(path, sizeof(path), "%s.%zu", list, position);
    const char *origin = json_get_text(settings->origins, path);

    if (id[0] != '\0' && json_object_get(seen, id) != NULL) {
        log_write(LOG_WARN, "agent",
                  "%s: the ID \"%.200s\" is also defined at %s, and only one definition counts. "
                  "Give each its own id",
                  origin, id, json_get_text(seen, id));
    }
    (void)json_object_set_new(seen, id, json_string_nocheck(origin));
}

void config_warn_repeated_ids(const struct config_settings *settings)
{
    json_t *services = json_object(), *checks = json_object();
    json_t *definition, *check;
    size_t i, j;

    json_array_foreach(settings->services, i, definition)
    {
        note_id(settings, services, id_of(definition, "name"), "services", i);
        note_id(settings, checks, id_of(json_object_get(definition, "check"), "id"), "services", i);
        json_array_foreach(json_object_get(definition, "checks"), j, check)
        {
            note_id(settings, checks, id_of(check, "id"), "services", i);
        }
    }
    json_array_foreach(settings->checks, i, definition)
    {
        note_id(settings, checks, id_of(definition, "name"), "checks", i);
    }
    json_decref(services);
    json_decref(checks);
}
