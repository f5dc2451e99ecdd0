/* Shows how two values of a key differ, and writes an earlier one back. */

#include "server/cli/cli_undo.h"

#include <inttypes.h>
#include <stdlib.h>

#include "server/base/json.h"
#include "server/cli/cli_guard.h"
#include "server/cli/core/cli_client.h"
#include "server/state/patroni/patroni_diff.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/snapshot/archive.h"

enum { SHOWN_BYTES_MAX = 4096 }; /* of a value that is not compared by its settings */

/* --- differences --- */

static void print_whole(char sign, struct slice value)
{
    cli_printf("  %c ", sign);
    (void)cli_print_bytes(slice_from(value.data, min_u64(value.size, SHOWN_BYTES_MAX)));
    if (value.size > SHOWN_BYTES_MAX) {
        cli_printf("... (%zu bytes)", value.size);
    }
    (void)putchar('\n');
}

/* Prints nothing if `value` is NULL. */
static void print_setting(char sign, const char *name, const json_t *value)
{
    char *text = json_dumps(value, JSON_ENCODE_ANY | JSON_REAL_PRECISION(15));

    if (text != NULL) {
        cli_printf("  %c %s: %s\n", sign, name, text);
    }
    free(text);
}

/* Leaves out the elements with which both lists begin or end. */
static void print_lists(const char *name, const json_t *old, const json_t *new)
{
    size_t first = 0, old_end = json_array_size(old), new_end = json_array_size(new);

    while (json_equal(json_array_get(old, first), json_array_get(new, first))) {
        first++;
    }
    while (old_end > first && new_end > first &&
           json_equal(json_array_get(old, old_end - 1), json_array_get(new, new_end - 1))) {
        old_end--;
        new_end--;
    }
    for (size_t i = first; i < old_end; i++) {
        print_setting('-', name, json_array_get(old, i));
    }
    for (size_t i = first; i < new_end; i++) {
        print_setting('+', name, json_array_get(new, i));
    }
}

void cli_undo_print_changes(const struct slice *old, struct slice new)
{
    json_t *changes = patroni_diff(old != NULL ? *old : SLICE_LITERAL("{}"), new), *change;
    const char *name;

    if (changes == NULL) {
        if (old != NULL) {
            print_whole('-', *old);
        }
        print_whole('+', new);
    } else if (json_object_size(changes) == 0) {
        (void)puts("  No setting differs.");
    }
    json_object_foreach(changes, name, change)
    {
        const json_t *before = json_object_get(change, "Old");
        const json_t *after = json_object_get(change, "New");

        if (json_is_array(before) && json_is_array(after)) {
            print_lists(name, before, after);
        } else {
            print_setting('-', name, before);
            print_setting('+', name, after);
        }
    }
    json_decref(changes);
}

/* --- writing --- */

/* The state of the key that is replaced. A missing key has the index 0. */
struct present {
    struct buffer value;
    uint64_t index, flags;
};

/* Prints an error and returns false on failure. The caller frees out->value in any case. */
static bool present_read(const struct cli_call *call, const char *key, struct present *out)
{
    struct buffer path = {0};

    cli_put_key(&path, key);
    json_t *list = cli_read_or_fail(call, &path, "Error reading the key's present value");
    const json_t *entry = json_array_get(list, 0);
    const bool read = list != NULL;

    (void)json_base64_decode(&out->value, json_get_slice(entry, "Value"), NULL);
    out->index = json_get_u64(entry, "ModifyIndex");
    out->flags = strtoull(json_get_text(entry, "Flags"), NULL, 10);
    json_decref(list);
    return read && (!out->value.failed || cli_fail("Error! Out of memory") == 0);
}

static int fail_changed(const char *key)
{
    return cli_fail("Error! Another client has changed %s, so it was not restored. Look at its "
                    "value again.",
                    key);
}

/* The check has looked at the present value, so it holds only while the key keeps its index. */
static int undo_write(const struct cli_call *call, const char *key, struct slice value,
                      uint64_t flags, const struct present *present)
{
    const struct slice old = buffer_slice(&present->value);
    struct errmsg err = {""};
    struct buffer path = {0};

    if (cli_option_uint(call, "modify-index", present->index) != present->index) {
        return fail_changed(key);
    }
    if (present->index > 0 && slice_equal(old, value) && flags == present->flags) {
        cli_printf("%s already has this value.\n", key);
        return 0;
    }
    cli_printf("Changes to %s:\n", key);
    cli_undo_print_changes(present->index > 0 ? &old : NULL, value);
    (void)fflush(stdout); /* A refusal must follow the changes. */
    if (!cli_guard_undo(call, slice_from_text(key), value)) {
        return 1;
    }
    if (cli_option_on(call, "dry-run")) {
        (void)puts("This was a dry run. Nothing was restored.");
        return 0;
    }
    cli_put_key(&path, key);
    buffer_printf(&path, "?cas=%" PRIu64 "&flags=%" PRIu64, present->index, flags);
    const int rc = cli_write(call, "PUT", &path, value, &err);

    if (rc != 1) {
        return rc == 0 ? fail_changed(key) : cli_fail("Error! Failed writing data: %s", err.text);
    }
    cli_printf("Restored: %s\n", key);
    return 0;
}

int cli_undo(const struct cli_call *call, const char *key, struct slice value,
             const uint64_t *flags)
{
    struct present present = {0};
    int status = 1;

    if (present_read(call, key, &present)) {
        status = undo_write(call, key, value, flags != NULL ? *flags : present.flags, &present);
    }
    buffer_deinit(&present.value);
    return status;
}

/* --- backups --- */

int cli_undo_from_backup(const struct cli_call *call, struct archive *archive, const char *key)
{
    const struct slice wanted = slice_from_text(key);
    struct errmsg err = {"out of memory"};
    struct buffer value = {0};
    enum store_table table;
    struct slice name, record;
    struct kv_entry entry;
    bool found = false, forbidden = false;
    uint64_t flags = 0;
    int rc;

    while ((rc = archive_record(archive, &table, &name, &record, &err)) == SNAPSHOT_OK) {
        if (table != STORE_KV || !kv_entry_decode(name, record, &entry)) {
            continue;
        }
        forbidden = forbidden || harm_entry_forbids_undo(&entry, wanted);
        if (slice_equal(name, wanted)) {
            found = true;
            flags = entry.flags;
            buffer_append_slice(&value, entry.value);
        }
    }
    if (rc != SNAPSHOT_ENOTFOUND || value.failed) {
        rc = cli_fail("Error extracting snapshot data: %s", err.text);
    } else if (forbidden) {
        rc = cli_fail("Error! %s: %s", key, HARM_NO_UNDO);
    } else if (!found) {
        rc = cli_fail("Error! The snapshot has no key \"%s\". Give a key's full name, or try an "
                      "earlier snapshot.",
                      key);
    } else {
        rc = cli_undo(call, key, buffer_slice(&value), &flags);
    }
    buffer_deinit(&value);
    return rc;
}
