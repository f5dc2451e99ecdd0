/* Runs the program of a "provider=" or "exec=" entry, and caches its addresses. A cloud limits the
 * requests of a whole account, so all attempts of an agent share one run in each interval. */

#include "server/gossip/discovery.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/select.h>
#include <unistd.h>

#include "kv/util/buffer.h"
#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/net/address.h"
#include "server/net/check/script.h"
#include "server/net/stream.h"

#define EXEC_PREFIX "exec="
#define PROVIDER_PREFIX "provider="

/* A word of an entry that has this size is also hidden inside a longer word of a message. URL
 * encoding, for example, turns "/secret" into "%2Fsecret". */
enum { DISTINCTIVE_WORD_BYTES = 6 };

struct discovery {
    struct discovery_options options;
    struct script *script; /* NULL unless the process exists */
    int input_fd;          /* is open while `script` is set */
    bool running;          /* The process has no result yet. */
    uint64_t started_ms;
    uint64_t due_ms; /* when the next run may start, or 0 if there is no recent result */
    struct discovery_result result;
};

/* --- words --- */

static bool is_in_line(unsigned char c)
{
    return c != '\n';
}

static bool is_in_argument(unsigned char c)
{
    return !isspace(c);
}

/* Programs such as jq print addresses in quotes. */
static bool is_in_address(unsigned char c)
{
    return !isspace(c) && c != '"';
}

static bool is_in_word(unsigned char c)
{
    return isalnum(c) || !isascii(c);
}

/* Stores the next run of bytes for which `belongs` is true, and advances `rest` beyond it. If there
 * is none, stores the empty end of the text and returns false. */
static bool next_token(struct slice *rest, bool (*belongs)(unsigned char), struct slice *token)
{
    size_t start = 0;

    while (start < rest->size && !belongs((unsigned char)rest->data[start])) {
        start++;
    }
    size_t end = start;

    while (end < rest->size && belongs((unsigned char)rest->data[end])) {
        end++;
    }
    *token = (struct slice){rest->data + start, end - start};
    *rest = (struct slice){rest->data + end, rest->size - end};
    return token->size > 0;
}

/* --- entries --- */

/* Returns what follows "exec=", or nothing for another kind of entry. */
static struct slice exec_command(const char *entry)
{
    if (!slice_starts_with(slice_from_text(entry), SLICE_LITERAL(EXEC_PREFIX))) {
        return SLICE_EMPTY;
    }
    return slice_from_text(entry + strlen(EXEC_PREFIX));
}

enum discovery_kind discovery_kind_of(const char *entry)
{
    struct slice command = exec_command(entry), program;
    char host[256];
    uint16_t port;

    if (next_token(&command, is_in_argument, &program)) {
        return DISCOVERY_EXEC;
    }
    if (strstr(entry, PROVIDER_PREFIX) != NULL) {
        return DISCOVERY_PROVIDER;
    }
    if (address_parse(entry, 1, host, sizeof(host), &port) &&
        strpbrk(host, "=,;/\" \t\n") == NULL) {
        return DISCOVERY_HOST;
    }
    return DISCOVERY_MALFORMED;
}

bool discovery_has_program(const char *entry)
{
    const enum discovery_kind kind = discovery_kind_of(entry);

    return kind == DISCOVERY_PROVIDER || kind == DISCOVERY_EXEC;
}

struct slice discovery_label(const char *entry)
{
    const enum discovery_kind kind = discovery_kind_of(entry);
    const char *provider = strstr(entry, PROVIDER_PREFIX);
    size_t size = strcspn(entry, "=");

    if (kind == DISCOVERY_EXEC) {
        size = strlen(EXEC_PREFIX);
        size += strspn(entry + size, " ");
        size += strcspn(entry + size, "= \t\n\v\f\r");
    } else if (provider != NULL) {
        entry = provider;
        size = strlen(PROVIDER_PREFIX);
        while (isalnum((unsigned char)entry[size])) {
            size++;
        }
    } else if (entry[size] == '=') {
        size++; /* The rest may belong to a misspelled "provider=" entry. */
    }
    return slice_from(entry, size);
}

/* Returns whether the key of the argument "KEY=VALUE" is one that providers use for credentials. */
static bool is_credential(struct slice argument)
{
    static const char *const parts[] = {"secret", "token", "password", "access_key", "api_key"};
    const char *end = memchr(argument.data, '=', argument.size);

    for (size_t i = 0; end != NULL && i < ARRAY_COUNT(parts); i++) {
        if (memmem(argument.data, (size_t)(end - argument.data), parts[i], strlen(parts[i])) !=
            NULL) {
            return true;
        }
    }
    return false;
}

uint64_t discovery_hash(const char *entry)
{
    struct slice rest = slice_from_text(entry), argument;
    uint64_t hash = HASH_INITIAL;

    if (discovery_kind_of(entry) != DISCOVERY_PROVIDER) {
        return hash_slice(hash, rest);
    }
    while (next_token(&rest, is_in_argument, &argument)) {
        if (!is_credential(argument)) {
            hash = hash_slice(hash, argument);
        }
    }
    return hash;
}

/* --- output --- */

/* Returns whether a word of a message repeats a word of the entry outside its label. */
static bool reveals_entry(struct slice word, const char *entry)
{
    const struct slice label = discovery_label(entry);
    struct slice rest = slice_from_text(entry), own;

    while (next_token(&rest, is_in_word, &own)) {
        if (own.data >= label.data && own.data < label.data + label.size) {
            continue;
        }
        if (slice_equal(word, own) || (own.size >= DISTINCTIVE_WORD_BYTES &&
                                       memmem(word.data, word.size, own.data, own.size) != NULL)) {
            return true;
        }
    }
    return false;
}

/* Copies a program's message without the entry's words, because programs quote their arguments. */
static void redact(struct slice message, const char *entry, struct errmsg *out)
{
    struct buffer text = {0};
    struct slice word;

    while (message.size > 0 && text.size < sizeof(out->text)) {
        const char *gap = message.data;

        (void)next_token(&message, is_in_word, &word); /* The last word may be empty. */
        buffer_append(&text, gap, (size_t)(word.data - gap));
        if (reveals_entry(word, entry)) {
            word = SLICE_LITERAL("***");
        }
        buffer_append_slice(&text, word);
    }
    (void)errmsg_set(out, 0, "%.*s", (int)text.size, buffer_slice(&text).data);
    buffer_deinit(&text);
}

/* Adds an address unless it is known or the list is full. Returns false if `word` is no address. */
static bool add_address(struct resolve_result *found, struct slice word, uint16_t port)
{
    char text[INET6_ADDRSTRLEN + sizeof("[]:65535")], ip[INET6_ADDRSTRLEN];
    struct sockaddr_storage address;

    if (!slice_copy_text(word, text, sizeof(text)) ||
        !address_parse(text, port, ip, sizeof(ip), &port) ||
        stream_address(ip, port, &address) != 0) {
        return false;
    }
    for (size_t i = 0; i < found->count; i++) {
        if (memcmp(&found->addresses[i], &address, resolve_address_size(&found->addresses[i])) ==
            0) {
            return true;
        }
    }
    if (found->count < RESOLVE_ADDRESSES_MAX) {
        memcpy(&found->addresses[found->count++], &address, sizeof(found->addresses[0]));
    }
    return true;
}

/* Adds the addresses of a line. Returns false, and adds none, if the line has any other word. */
static bool add_line(struct resolve_result *found, struct slice line, uint16_t port)
{
    const size_t count_before = found->count;
    struct slice word;

    while (next_token(&line, is_in_address, &word)) {
        if (!add_address(found, word, port)) {
            found->count = count_before;
            return false;
        }
    }
    return true;
}

static void set_failure(struct discovery_result *result, const char *failure)
{
    result->found.count = 0;
    (void)errmsg_set(&result->failure, 0, "%s", failure);
}

void discovery_parse(const char *entry, struct slice output, bool succeeded, uint16_t port,
                     struct discovery_result *out)
{
    struct slice message = SLICE_EMPTY, line;

    set_failure(out, "the program has listed no address");
    while (next_token(&output, is_in_line, &line)) {
        if (!add_line(&out->found, line, port)) {
            message = line;
        }
    }
    if (!succeeded) {
        set_failure(out, "the program has failed without a message");
    }
    if (message.size > 0) {
        redact(message, entry, &out->failure);
    }
}

/* --- runs --- */

struct discovery *discovery_new(const struct discovery_options *options)
{
    struct discovery *discovery = calloc(1, sizeof(*discovery));

    if (discovery != NULL) {
        discovery->options = *options;
    }
    return discovery;
}

static void discovery_on_report(void *context, enum probe_status status, struct slice output)
{
    struct discovery *discovery = context;
    const struct discovery_options *options = &discovery->options;
    const uint64_t now_ms = uv_now(options->loop);

    if (now_ms >= discovery->started_ms + DISCOVERY_TIMEOUT_MS) {
        set_failure(&discovery->result, "the program has timed out");
    } else if (output.size > SCRIPT_OUTPUT_BYTES_MAX) {
        set_failure(&discovery->result, "the program has printed too much");
    } else {
        discovery_parse(options->entry, output, status == PROBE_PASSING, options->port,
                        &discovery->result);
    }
    discovery->running = false;
    discovery->due_ms = now_ms + options->interval_ms;
    options->on_result(options->context, options->entry);
}

static void discovery_on_ended(void *context)
{
    struct discovery *discovery = context;

    (void)close(discovery->input_fd); /* A file in memory has no data to lose. */
    discovery->script = NULL;
}

/* Starts the program. Returns false if resources run out, or if it has too many arguments. */
static bool discovery_start(struct discovery *discovery)
{
    const char *entry = discovery->options.entry;
    struct slice command = exec_command(entry), input = SLICE_EMPTY, argument;

    /* Other users can see a program's arguments, but not its standard input. */
    if (discovery_kind_of(entry) == DISCOVERY_PROVIDER) {
        command = SLICE_LITERAL(DISCOVERY_PROGRAM);
        input = slice_from_text(entry);
    }
    discovery->input_fd = memfd_create("join", MFD_CLOEXEC);
    if (discovery->input_fd < 0) {
        return false;
    }
    json_t *args = json_array();
    bool ok = pwrite(discovery->input_fd, input.data, input.size, 0) == (ssize_t)input.size;

    while (ok && next_token(&command, is_in_argument, &argument)) {
        ok = json_array_append_new(args, json_stringn(argument.data, argument.size)) == 0;
    }
    if (ok) {
        const struct script_spec spec = {.args = args,
                                         .input_fd = discovery->input_fd,
                                         .timeout_ms = DISCOVERY_TIMEOUT_MS,
                                         .output_bytes_max = SCRIPT_OUTPUT_BYTES_MAX,
                                         .open_files = FD_SETSIZE, /* the usual default limit */
                                         .kills_on_overflow = true};
        const struct script_handlers handlers = {discovery, discovery_on_report,
                                                 discovery_on_ended};

        discovery->script = script_start(discovery->options.loop, &spec, &handlers);
    }
    json_decref(args);
    if (discovery->script == NULL) {
        discovery_on_ended(discovery);
    }
    return discovery->script != NULL;
}

bool discovery_refresh(struct discovery *discovery)
{
    const uint64_t now_ms = uv_now(discovery->options.loop);

    if (discovery->script != NULL || now_ms < discovery->due_ms) {
        return discovery->running;
    }
    /* A recent result stays in use during the run, so that a slow program delays no attempt. The
     * addresses of an older one may belong to other hosts by now. */
    if (discovery->due_ms == 0 || now_ms > discovery->due_ms + DISCOVERY_TIMEOUT_MS) {
        discovery->due_ms = 0;
        set_failure(&discovery->result, "the program is still running");
    }
    discovery->started_ms = now_ms;
    discovery->running = discovery_start(discovery);
    if (!discovery->running) {
        discovery->due_ms = now_ms + discovery->options.interval_ms;
        set_failure(&discovery->result, "cannot start the program: too many arguments, too many "
                                        "open files, or out of memory");
    }
    return discovery->running;
}

const struct discovery_result *discovery_result(const struct discovery *discovery)
{
    if (discovery->due_ms == 0 &&
        uv_now(discovery->options.loop) < discovery->started_ms + DISCOVERY_PATIENCE_MS) {
        return NULL;
    }
    return &discovery->result;
}

bool discovery_is_pending(const struct discovery *discovery)
{
    return discovery->running && discovery->due_ms == 0;
}

void discovery_free(struct discovery *discovery)
{
    if (discovery != NULL && discovery->script != NULL) {
        script_abandon(discovery->script);
        discovery_on_ended(discovery);
    }
    free(discovery);
}
