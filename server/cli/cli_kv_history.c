/* The command `kv history`, which shows, restores and erases the earlier values of a key. */

#include <inttypes.h>

#include "server/base/json.h"
#include "server/cli/cli.h"
#include "server/cli/cli_undo.h"
#include "server/cli/core/cli_client.h"
#include "server/net/http/http_writer.h"

/* Appends the version's value to `out`. Returns false if it has none. */
static bool version_value(const json_t *version, struct buffer *out)
{
    return json_object_get(version, "Value") != NULL &&
           json_base64_decode(out, json_get_slice(version, "Value"), NULL) && !out->failed;
}

static void print_heading(const json_t *version, bool present)
{
    static const struct {
        const char *name, *before, *after;
    } parts[] = {{"Time", ", ", ""},
                 {"Agent", ", through agent ", ""},
                 {"Address", ", from ", ""},
                 {"Token", ", with the token \"", "\""}};

    cli_printf("Version %" PRIu64 "%s", json_get_u64(version, "Version"),
               present ? " (present)" : "");
    for (size_t i = 0; i < ARRAY_COUNT(parts); i++) {
        if (json_object_get(version, parts[i].name) != NULL) {
            cli_printf("%s%s%s", parts[i].before, json_get_text(version, parts[i].name),
                       parts[i].after);
        }
    }
    (void)puts(json_object_get(version, "Time") == NULL ? ", written at an unknown time" : "");
}

/* Prints the versions, the oldest first, each with its changes since the last value. */
static void print_versions(const json_t *versions)
{
    struct buffer last = {0};
    bool has_last = false;

    for (size_t i = json_array_size(versions); i-- > 0;) {
        const json_t *version = json_array_get(versions, i);
        const struct slice old = buffer_slice(&last);
        struct buffer value = {0};

        print_heading(version, i == 0);
        if (version_value(version, &value)) {
            cli_undo_print_changes(has_last ? &old : NULL, buffer_slice(&value));
            buffer_deinit(&last);
            last = value;
            has_last = true;
        } else {
            (void)puts(json_object_get(version, "Deleted") != NULL
                           ? "  The key was deleted."
                           : "  The value was too large for the history.");
            buffer_deinit(&value);
        }
    }
    buffer_deinit(&last);
}

static int history_restore(const struct cli_call *call, const char *key, const json_t *versions)
{
    const uint64_t number = cli_option_uint(call, "restore", 0);
    const json_t *version = NULL;
    struct buffer value = {0};
    int status;

    for (size_t i = 0; i < json_array_size(versions); i++) {
        if (json_get_u64(json_array_get(versions, i), "Version") == number) {
            version = json_array_get(versions, i);
        }
    }
    if (version_value(version, &value)) {
        status = cli_undo(call, key, buffer_slice(&value), NULL);
    } else {
        status = cli_fail("Error! The history of %s has no value with the version %" PRIu64
                          ". Run the command without -restore to see the versions.",
                          key, number);
    }
    buffer_deinit(&value);
    return status;
}

/* Takes `path`. */
static int history_erase(const struct cli_call *call, const char *key, struct buffer *path)
{
    struct errmsg err = {"out of memory"};

    if (cli_write(call, "DELETE", path, SLICE_EMPTY, &err) < 0) {
        return cli_fail("Error erasing the history: %s", err.text);
    }
    cli_say("The history of %s was erased. Its values remain in earlier backups, and for a while "
            "in the servers' data directories.\n",
            key);
    return 0;
}

int cli_kv_history(const struct cli_call *call)
{
    const bool restores = cli_option(call, "restore") != NULL;
    const bool erases = cli_option_on(call, "erase");
    const char *key = call->argc > 0 ? call->argv[0] + (call->argv[0][0] == '/') : "";
    struct buffer path = {0};
    int status = 0;

    if (key[0] == 0) {
        return cli_fail("Error! Missing KEY argument");
    }
    if (restores ? erases
                 : cli_option_on(call, "dry-run") || cli_option(call, "modify-index") != NULL) {
        return cli_fail("Error! -dry-run and -modify-index need -restore, which excludes -erase");
    }
    buffer_append_text(&path, "/v1/operator/key-history/");
    http_path_escape(&path, slice_from_text(key));
    if (erases) {
        return history_erase(call, key, &path);
    }
    json_t *history = cli_read_or_fail(call, &path, "Error reading the history");
    const json_t *versions = json_object_get(history, "Versions");

    if (history == NULL) {
        return 1;
    }
    if (json_array_size(versions) == 0) {
        status = cli_fail("Error! No history exists for: %s\nThe servers keep one for the keys "
                          "config and initialize of each Patroni cluster, from feature level 11 "
                          "on. For other keys, use `snapshot restore -key`.",
                          key);
    } else if (restores) {
        status = history_restore(call, key, versions);
    } else if (cli_wants_json(call)) {
        cli_print_json(history);
    } else {
        print_versions(versions);
        cli_printf("The key's ModifyIndex is %" PRIu64 ". To go back, add -restore=VERSION.\n",
                   json_get_u64(history, "ModifyIndex"));
    }
    json_decref(history);
    return status;
}
