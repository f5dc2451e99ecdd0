/* The `kv` commands, which read and write keys. */

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "server/base/file.h"
#include "server/base/json.h"
#include "server/base/text.h"
#include "server/cli/cli.h"
#include "server/cli/cli_guard.h"
#include "server/cli/core/cli_client.h"
#include "server/state/patroni/patroni.h"

/* maximum size of the data that a command reads from a file or stdin */
enum { KV_DATA_BYTES_MAX = 256 * 1024 * 1024 };

/* --- shared helpers --- */

bool cli_read_data(const char *argument, struct buffer *out)
{
    if (strcmp(argument, "-") == 0) {
        const int error = file_read_fd(STDIN_FILENO, KV_DATA_BYTES_MAX, out);

        if (error != 0) {
            cli_fprintf(stderr, "Error! Failed to read stdin: %s\n", strerror(error));
        }
        return error == 0;
    }
    if (argument[0] != '@') {
        buffer_append_text(out, argument);
        return true;
    }
    const int error = file_read(argument + 1, KV_DATA_BYTES_MAX, out);

    if (error != 0) {
        /* Consul's CLI prints Go's lower-case message for a missing file, so use the same text. */
        cli_fprintf(stderr, "Error! Failed to read file: open %s: %s\n", argument + 1,
                    error == ENOENT ? "no such file or directory" : strerror(error));
    }
    return error == 0;
}

const char *cli_data_name(const char *argument)
{
    if (argument[0] == '@') {
        return argument + 1;
    }
    return strcmp(argument, "-") == 0 ? "stdin" : "argument";
}

bool cli_read_text(const char *argument, struct buffer *bytes, struct slice *text)
{
    struct errmsg err;

    if (!cli_read_data(argument, bytes)) {
        return false;
    }
    *text = buffer_slice(bytes);
    return text_read(text, &err) == TEXT_OK ||
           cli_fail("Error! %s:%s", cli_data_name(argument), err.text) == 0;
}

/* --- reading --- */

/* The entries in a response. They are taken from its text one at a time, because Jansson needs
 * several times as long for a tree of them. */
struct kv_listing {
    struct buffer response;
    struct slice rest;
    struct slice entry; /* the current one, as JSON */
    json_t *decoded;    /* holds the last result of kv_member if that had an escape sequence */
    bool failed;        /* A string could not be decoded. */
};

/* Requests `path`, which it takes. Prints an error and returns false on failure. Otherwise the
 * caller ends the listing with kv_listing_end. */
static bool kv_listing_begin(struct kv_listing *listing, const struct cli_call *call,
                             struct buffer *path)
{
    struct cli_response response = {0};
    struct errmsg err = {"out of memory"};

    buffer_append_char(path, 0);
    const bool found = !path->failed && cli_send_buffered(call, "GET", path->data, SLICE_EMPTY,
                                                          &response, &err) == 0;
    const struct slice body = text_trim(buffer_slice(&response.body));

    buffer_deinit(path);
    *listing = (struct kv_listing){.response = response.body, .rest = SLICE_EMPTY};
    if (cli_found_nothing(&response)) {
        return true;
    }
    if (found && body.size > 1 && body.data[0] == '[' && body.data[body.size - 1] == ']') {
        listing->rest = body;
        return true;
    }
    buffer_deinit(&listing->response);
    return cli_fail("Error querying Consul agent: %s",
                    found ? "the response is not valid JSON" : err.text) == 0;
}

static bool kv_listing_next(struct kv_listing *listing)
{
    listing->entry = json_take_object(&listing->rest);
    return listing->entry.size > 0;
}

static void kv_listing_end(struct kv_listing *listing)
{
    buffer_deinit(&listing->response);
    json_decref(listing->decoded);
}

/* Returns the current entry's member `name`: the content of a string, the digits of
 * a number, or nothing. The result is valid until the next call. */
static struct slice kv_member(struct kv_listing *listing, const char *name)
{
    char prefix[32];

    (void)snprintf(prefix, sizeof(prefix), "\"%s\":", name);
    const struct slice value = text_trim(json_cut_member(listing->entry, slice_from_text(prefix)));

    if (value.size < 2 || value.data[0] != '"') {
        return slice_equal(value, SLICE_LITERAL("null")) ? SLICE_EMPTY : value;
    }
    if (memchr(value.data, '\\', value.size) == NULL) {
        return slice_from(value.data + 1, value.size - 2);
    }
    json_decref(listing->decoded);
    listing->decoded = json_loadb(value.data, value.size, JSON_DECODE_ANY | JSON_ALLOW_NUL, NULL);
    listing->failed |= listing->decoded == NULL;
    return json_slice(listing->decoded);
}

/* Prints the entry's value, decoded unless `base64` is true, and a newline. On a terminal, only
 * a value that is printed `alone` keeps its lines, which could otherwise pass for other entries.
 * Returns false on failure. */
static bool kv_print_value(struct kv_listing *listing, bool base64, bool alone)
{
    const struct slice value = kv_member(listing, "Value");
    struct buffer out = {0};

    if (base64 || !json_base64_decode(&out, value, NULL)) {
        buffer_append_slice(&out, value);
    }
    const struct slice bytes = buffer_slice(&out);
    const bool written = !out.failed && (alone ? cli_print_lines(bytes) : cli_print_bytes(bytes));

    buffer_deinit(&out);
    return written && putchar('\n') != EOF && !listing->failed;
}

/* Prints what -detailed shows before the value. */
static void kv_print_details(struct kv_listing *listing)
{
    static const char *const names[] = {"CreateIndex", "Flags",       "Key",
                                        "LockIndex",   "ModifyIndex", "Session"};

    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        const struct slice value = kv_member(listing, names[i]);
        const struct slice shown = value.size > 0 ? value : SLICE_LITERAL("-");

        cli_printf("%-17s", names[i]);
        listing->failed |= !cli_print_bytes(shown);
        (void)putchar('\n');
    }
    cli_printf("%-17s", "Value");
}

/* Returns the exit status of a command that has printed its result. cli_run reports a failed
 * write. */
static int kv_finish(bool written)
{
    return written || ferror(stdout) ? 0 : cli_fail("Error! Out of memory");
}

static int kv_get_names(const struct cli_call *call, const char *prefix)
{
    const char *separator = cli_option(call, "separator");
    struct buffer path = {0};

    cli_put_key(&path, prefix);
    buffer_append_text(&path, "?keys=");
    if (!cli_option_on(call, "recurse")) {
        buffer_append_text(&path, "&separator=");
        cli_put_escaped(&path, separator == NULL ? "/" : separator);
    }
    json_t *list = cli_read_or_fail(call, &path, "Error querying Consul agent");
    if (list == NULL) {
        return 1;
    }
    bool written = true;

    for (size_t i = 0; i < json_array_size(list); i++) {
        written &= cli_print_bytes(json_slice(json_array_get(list, i))) && putchar('\n') != EOF;
    }
    json_decref(list);
    return kv_finish(written);
}

int cli_kv_get(const struct cli_call *call)
{
    const bool recurse = cli_option_on(call, "recurse");
    const bool detailed = cli_option_on(call, "detailed");
    const bool base64 = cli_option_on(call, "base64");
    const char *key = call->argc > 0 ? call->argv[0] : "";
    struct buffer path = {0};
    struct kv_listing listing;
    bool written = true;
    size_t count = 0;

    key += key[0] == '/' ? 1 : 0;
    if (cli_option_on(call, "keys")) {
        return kv_get_names(call, key);
    }
    if (key[0] == 0 && !recurse) {
        return cli_fail("Error! Missing KEY argument");
    }
    cli_put_key(&path, key);
    buffer_append_text(&path, recurse ? "?recurse=" : "");
    if (!kv_listing_begin(&listing, call, &path)) {
        return 1;
    }
    for (; kv_listing_next(&listing); count++) {
        if (detailed) {
            (void)fputs(count > 0 ? "\n" : "", stdout);
            kv_print_details(&listing);
        } else if (recurse) {
            written &= cli_print_bytes(kv_member(&listing, "Key")) && putchar(':') != EOF;
        }
        written &= kv_print_value(&listing, base64, !detailed && !recurse);
    }
    kv_listing_end(&listing);
    if (count == 0 && !recurse) {
        return cli_fail("Error! No key exists at: %s", key);
    }
    return kv_finish(written);
}

int cli_kv_export(const struct cli_call *call)
{
    const char *key = call->argc > 0 ? call->argv[0] : "";
    struct buffer path = {0};
    struct buffer out = {0};
    struct kv_listing listing;
    size_t count = 0;

    cli_put_key(&path, key + (key[0] == '/' ? 1 : 0));
    buffer_append_text(&path, "?recurse=");
    if (!kv_listing_begin(&listing, call, &path)) {
        return 1;
    }
    buffer_append_char(&out, '[');
    for (; kv_listing_next(&listing); count++) {
        buffer_append_text(&out, count > 0 ? ",\n\t{\n\t\t\"key\": " : "\n\t{\n\t\t\"key\": ");
        json_put_string(&out, kv_member(&listing, "Key"));
        buffer_append_text(&out, ",\n\t\t\"flags\": ");
        buffer_append_slice(&out, kv_member(&listing, "Flags"));
        buffer_append_text(&out, ",\n\t\t\"value\": ");
        json_put_string(&out, kv_member(&listing, "Value"));
        buffer_append_text(&out, "\n\t}");
    }
    buffer_append_text(&out, count > 0 ? "\n]\n" : "]\n");
    const bool written = !out.failed && !listing.failed && cli_print_lines(buffer_slice(&out));

    kv_listing_end(&listing);
    buffer_deinit(&out);
    return kv_finish(written);
}

/* --- writing --- */

/* Describes one of the four kinds of `kv put` (-cas, -acquire, -release or a plain write), with its
 * messages for success and refusal. */
struct kv_write {
    const char *flag;     /* option that selects this kind; also the name of the query parameter */
    const char *argument; /* option that supplies the query parameter's value */
    const char *done, *refused, *refused_end;
};

static const struct kv_write kv_writes[] = {
    {"cas", "modify-index", "Success! Data written to: ", "Error! Did not write to ",
     ": CAS failed"},
    {"acquire", "session", "Success! Lock acquired on: ", "Error! Did not acquire lock", NULL},
    {"release", "session", "Success! Lock released on: ", "Error! Did not release lock", NULL},
    {NULL, NULL, "Success! Data written to: ", "Error! Did not write to ", ""},
};

/* Reads the DATA argument into `out`, decoding it if `base64` is true. Prints an error and returns
 * false on failure. */
static bool kv_put_data(const char *argument, bool base64, struct buffer *out)
{
    struct buffer bytes = {0};
    struct errmsg err = {""};
    struct slice text;
    bool good = base64 ? cli_read_text(argument, &bytes, &text) : cli_read_data(argument, out);

    if (good && base64 && !json_base64_decode(out, text, &err)) {
        /* If the data is not valid base64, Consul's CLI continues and writes an empty value. Fail
         * instead, to preserve the key's existing value. */
        cli_fprintf(stderr, "Error! Cannot base 64 decode data: %s\n", err.text);
        good = false;
    }
    buffer_deinit(&bytes);
    return good;
}

static bool kv_put_is_permitted(const struct cli_call *call, struct slice key, struct slice value)
{
    struct cli_guard guard = {.call = call};
    struct slice prefix;
    const bool frees_lock = cli_option_on(call, "release") && patroni_leader_key(key, &prefix);

    cli_guard_key(&guard, frees_lock ? HARM_DELETE : HARM_WRITE, key, value);
    return cli_guard_permits(&guard);
}

static int kv_put_report(const struct kv_write *write, int rc, const char *key,
                         const struct errmsg *err)
{
    if (rc < 0) {
        return cli_fail("Error! Failed writing data: %s", err->text);
    }
    if (rc == 1) {
        cli_printf("%s%s\n", write->done, key);
        return 0;
    }
    return cli_fail("%s%s%s", write->refused, write->refused_end == NULL ? "" : key,
                    write->refused_end == NULL ? "" : write->refused_end);
}

int cli_kv_put(const struct cli_call *call)
{
    const bool locks = cli_option_on(call, "acquire") || cli_option_on(call, "release");
    const char *session = cli_option(call, "session");
    const struct kv_write *write = kv_writes;
    struct buffer data = {0};
    struct buffer path = {0};
    struct errmsg err = {""};
    const uint64_t flags = cli_option_uint(call, "flags", 0);

    if (call->argc == 0) {
        return cli_fail("Error! Missing KEY argument");
    }
    if (call->argc > 2) {
        return cli_fail("Error! Too many arguments (expected 1 or 2, got %d)", call->argc);
    }
    if (locks && (session == NULL || session[0] == 0)) {
        return cli_fail("Error! Missing -session (required with -acquire and -release)");
    }
    if (call->argv[0][0] == '/') {
        return cli_fail(
            "Error! Failed writing data: Invalid key. Key must not begin with a '/': %s",
            call->argv[0]);
    }
    while (write->flag != NULL && !cli_option_on(call, write->flag)) {
        write++;
    }
    if (!kv_put_data(call->argc > 1 ? call->argv[1] : "", cli_option_on(call, "base64"), &data) ||
        !kv_put_is_permitted(call, slice_from_text(call->argv[0]), buffer_slice(&data))) {
        buffer_deinit(&data);
        return 1;
    }
    cli_put_key(&path, call->argv[0]);
    if (flags != 0) {
        buffer_printf(&path, "?flags=%" PRIu64, flags);
    }
    if (write->flag != NULL) {
        buffer_printf(&path, "%c%s=", flags != 0 ? '&' : '?', write->flag);
        const char *argument = cli_option(call, write->argument);

        /* Only -modify-index can be missing. The index 0 requires that the key does not exist. */
        cli_put_escaped(&path, argument != NULL ? argument : "0");
    }
    const int rc = cli_write(call, "PUT", &path, buffer_slice(&data), &err);
    buffer_deinit(&data);
    return kv_put_report(write, rc, call->argv[0], &err);
}

int cli_kv_delete(const struct cli_call *call)
{
    const bool recurse = cli_option_on(call, "recurse");
    const bool cas = cli_option_on(call, "cas");
    const char *key = call->argc > 0 ? call->argv[0] : "";
    struct buffer path = {0};
    struct errmsg err = {""};
    struct cli_guard guard = {.call = call};
    const uint64_t index = cli_option_uint(call, "modify-index", 0);

    key += key[0] == '/' ? 1 : 0;
    const char *wrong = key[0] == 0 && !recurse ? "Error! Missing KEY argument"
                        : cas && index == 0     ? "Must specify -modify-index with -cas!"
                        : !cas && index != 0    ? "Cannot specify -modify-index without -cas!"
                        : cas && recurse        ? "Cannot specify both -cas and -recurse!"
                                                : NULL;
    if (wrong != NULL) {
        return cli_fail("%s", wrong);
    }
    cli_guard_key(&guard, recurse ? HARM_DELETE_ALL : HARM_DELETE, slice_from_text(key),
                  SLICE_EMPTY);
    if (!cli_guard_permits(&guard)) {
        return 1;
    }
    cli_put_key(&path, key);
    if (recurse) {
        buffer_append_text(&path, "?recurse=");
    } else if (cas) {
        buffer_printf(&path, "?cas=%" PRIu64, index);
    }
    const int rc = cli_write(call, "DELETE", &path, SLICE_EMPTY, &err);
    if (rc < 0) {
        cli_fprintf(stderr,
                    recurse ? "Error! Did not delete prefix %s: %s\n"
                            : "Error deleting key %s: %s\n",
                    key, err.text);
    } else if (rc == 0) {
        cli_fprintf(stderr, "Error! Did not delete key %s: CAS failed\n", key);
    } else {
        cli_printf(recurse ? "Success! Deleted keys with prefix: %s\n"
                           : "Success! Deleted key: %s\n",
                   key);
    }
    return rc == 1 ? 0 : 1;
}
