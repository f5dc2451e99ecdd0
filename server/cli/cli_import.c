/* The command `kv import`. It checks the whole file before it writes the first key. */

#include <inttypes.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "server/base/hcl.h"
#include "server/base/json.h"
#include "server/base/json_decode.h"
#include "server/base/json_flags.h"
#include "server/base/text.h"
#include "server/cli/cli.h"
#include "server/cli/cli_guard.h"
#include "server/cli/core/cli_client.h"
#include "server/net/http/http_writer.h"

struct import_entry {
    struct slice key;
    struct slice value; /* in base64 */
    uint64_t flags;
    struct slice namespace, partition;
};

/* The members of an export. Those of a response of GET /v1/kv are accepted too. */
static const struct json_field import_fields[] = {
    {"key", JSON_FIELD_STRING, offsetof(struct import_entry, key)},
    {"value", JSON_FIELD_STRING, offsetof(struct import_entry, value)},
    {"flags", JSON_FIELD_FLAGS, offsetof(struct import_entry, flags)},
    {"namespace", JSON_FIELD_STRING, offsetof(struct import_entry, namespace)},
    {"partition", JSON_FIELD_STRING, offsetof(struct import_entry, partition)},
    {"CreateIndex", JSON_FIELD_ANY, 0},
    {"ModifyIndex", JSON_FIELD_ANY, 0},
    {"LockIndex", JSON_FIELD_ANY, 0},
    {"Session", JSON_FIELD_ANY, 0},
    JSON_FIELD_OTHERS,
};

struct import {
    const struct cli_call *call;
    const char *source; /* names the data in messages */
    json_t *writes;     /* Maps each key to its flags and its value, in the order of the file. */
};

/* Refuses a member that has two spellings. Consul ignores an unknown member, so that gets only a
 * warning, unless it may be the misspelled value. */
static bool import_check_members(const struct import *import, json_t *object, size_t number,
                                 struct errmsg *err)
{
    bool seen[ARRAY_COUNT(import_fields)] = {false};
    const char *name;
    json_t *member;

    json_object_foreach(object, name, member)
    {
        size_t i = 0;

        while (import_fields[i].name != NULL && strcasecmp(import_fields[i].name, name) != 0) {
            i++;
        }
        if (import_fields[i].name != NULL && seen[i]) {
            return errmsg_fail(err, "\"%s\" is set twice", import_fields[i].name);
        }
        if (import_fields[i].name == NULL && json_find(object, "value") == NULL) {
            return errmsg_fail(err, "it has no \"value\", but the unknown member \"%s\"", name);
        }
        if (import_fields[i].name == NULL) {
            (void)cli_fail("Warning: %s: entry %zu: the unknown member \"%s\" is ignored",
                           import->source, number, name);
        }
        seen[i] = true;
    }
    return true;
}

static bool import_decode(const struct import *import, const json_t *object,
                          struct import_entry *entry, struct errmsg *err)
{
    static const char *const defaults[] = {"", "default", NULL};

    *entry = (struct import_entry){SLICE_EMPTY, SLICE_EMPTY, 0, SLICE_EMPTY, SLICE_EMPTY};
    if (!json_decode(object, "impexp.Entry", import_fields, ARRAY_COUNT(import_fields), entry,
                     err)) {
        return false;
    }
    if (entry->key.size == 0) {
        return errmsg_fail(err, "it has no \"key\"");
    }
    if (entry->key.data[0] == '/' && cli_option_text(import->call, "prefix") == NULL) {
        return errmsg_fail(err, "Key must not begin with a '/': %s", entry->key.data);
    }
    if (!slice_is_one_of(entry->namespace, defaults) ||
        !slice_is_one_of(entry->partition, defaults)) {
        return errmsg_fail(err, "namespaces and partitions are features of Consul Enterprise");
    }
    return true;
}

/* Appends the key below the option -prefix. Exactly one slash separates the two. */
static void import_put_key(struct buffer *out, const char *option, struct slice key)
{
    if (option != NULL) {
        struct slice prefix = slice_from_text(option + (option[0] == '/' ? 1 : 0));

        (void)slice_take_suffix(&prefix, SLICE_LITERAL("/"));
        buffer_append_slice(out, prefix);
        buffer_append_text(out, prefix.size > 0 ? "/" : "");
        while (slice_take_prefix(&key, SLICE_LITERAL("/"))) {
        }
    }
    buffer_append_slice(out, key);
}

/* Adds the entry to import->writes. Takes `write`, which is NULL if memory has run out. */
static bool import_add(struct import *import, const struct buffer *key, json_t *write,
                       struct errmsg *err)
{
    const struct slice name = buffer_slice(key);
    const json_t *earlier = json_object_getn(import->writes, name.data, name.size);
    const bool differs = write != NULL && earlier != NULL && !json_equal(earlier, write);

    if (json_object_setn_new_nocheck(import->writes, name.data, name.size, write) != 0 ||
        key->failed) {
        return errmsg_fail(err, "out of memory");
    }
    return !differs || errmsg_fail(err, "an earlier entry gives the key %.*s other contents",
                                   (int)name.size, name.data);
}

/* Checks the entry with this `number`, which counts from 1, and adds it to import->writes. Prints
 * an error and returns false if it is invalid. */
static bool import_plan_entry(struct import *import, json_t *object, size_t number)
{
    struct buffer key = {0}, value = {0};
    struct import_entry entry;
    struct errmsg err;
    bool good = import_check_members(import, object, number, &err) &&
                import_decode(import, object, &entry, &err);

    if (good && !json_base64_decode(&value, entry.value, &err)) {
        (void)cli_fail("Error base 64 decoding value for key %s: %s", entry.key.data, err.text);
        buffer_deinit(&value);
        return false;
    }
    if (good) {
        json_t *bytes =
            value.failed ? NULL : json_stringn_nocheck(buffer_slice(&value).data, value.size);

        import_put_key(&key, cli_option_text(import->call, "prefix"), entry.key);
        good = import_add(import, &key, json_pack("[Io]", (json_int_t)entry.flags, bytes), &err);
    }
    if (!good) {
        (void)cli_fail("Cannot unmarshal data: %s: entry %zu: %s", import->source, number,
                       err.text);
    }
    buffer_deinit(&key);
    buffer_deinit(&value);
    return good;
}

/* Fills import->writes from the text of an export. Prints an error and returns false on failure. */
static bool import_plan(struct import *import, struct slice text)
{
    enum { FLAGS_DEPTH = 2 }; /* the list and an entry */
    struct errmsg err = {" out of memory"};
    struct buffer quoted = {0};
    json_t *list = NULL;
    bool good = true;

    json_quote_flags(&quoted, text, FLAGS_DEPTH);
    if (!quoted.failed) {
        list = hcl_parse_json(buffer_slice(&quoted),
                              JSON_REJECT_DUPLICATES | JSON_DECODE_ANY | JSON_ALLOW_NUL, &err);
    }
    buffer_deinit(&quoted);
    if (list == NULL) {
        good = cli_fail("Cannot unmarshal data: %s:%s", import->source, err.text) == 0;
    } else if (!json_is_array(list) && !json_is_null(list)) {
        good = cli_fail("Cannot unmarshal data: %s: expected a JSON array of entries, found a "
                        "JSON %s%s",
                        import->source, json_go_type(list),
                        json_is_string(list) ? TEXT_ENCODED_TWICE : "") == 0;
    }
    for (size_t i = 0; good && i < json_array_size(list); i++) {
        good = import_plan_entry(import, json_array_get(list, i), i + 1);
    }
    json_decref(list);
    return good;
}

static bool import_is_permitted(const struct import *import)
{
    struct cli_guard guard = {.call = import->call};
    size_t key_size;
    const char *key;
    json_t *write;

    json_object_keylen_foreach(import->writes, key, key_size, write)
    {
        cli_guard_key(&guard, HARM_WRITE, slice_from(key, key_size),
                      json_slice(json_array_get(write, 1)));
    }
    return cli_guard_permits(&guard);
}

/* Writes the keys in order, up to the first failure. Returns the exit status. */
static int import_write(const struct import *import)
{
    size_t count = 0, key_size;
    const char *key;
    json_t *write;

    json_object_keylen_foreach(import->writes, key, key_size, write)
    {
        struct errmsg err = {"the server did not confirm the write"};
        struct buffer path = {0};

        buffer_append_text(&path, "/v1/kv/");
        http_path_escape(&path, slice_from(key, key_size));
        buffer_printf(&path, "?flags=%" PRIu64,
                      (uint64_t)json_integer_value(json_array_get(write, 0)));
        if (cli_write(import->call, "PUT", &path, json_slice(json_array_get(write, 1)), &err) !=
            1) {
            cli_progress(0, NULL);
            /* Without a response, it is unknown whether this key was written. */
            return cli_fail("Error! Failed writing data for key %s: %s\nImported before that key: "
                            "%zu of %zu keys. No later key was written. You can repeat the import.",
                            key, err.text, count, json_object_size(import->writes));
        }
        cli_printf("Imported: %s\n", key);
        /* If stdout is a terminal, the "Imported" lines already show the progress. */
        cli_progress(++count, isatty(STDOUT_FILENO) ? NULL : "keys imported");
    }
    cli_progress(0, NULL);
    return 0;
}

int cli_kv_import(const struct cli_call *call)
{
    struct buffer data = {0};

    if (call->argc == 0) {
        return cli_fail("Error! Missing DATA argument");
    }
    struct import import = {call, cli_data_name(call->argv[0]), json_object()};
    const bool good =
        cli_read_data(call->argv[0], &data) && import_plan(&import, buffer_slice(&data));

    buffer_deinit(&data);
    const int status = good && import_is_permitted(&import) ? import_write(&import) : 1;

    json_decref(import.writes);
    return status;
}
