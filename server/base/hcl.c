/* Parses HCL version 1 into jansson values, and records the positions of keys for error
 * messages. */

#include "server/base/hcl.h"

#include <errno.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/buffer.h"
#include "server/base/json.h"
#include "server/base/rune.h"
#include "server/base/text.h"

enum {
    /* maximum names before an HCL block's brace: its type and its labels, as in `key "a" {` */
    HCL_KEYS_MAX = 4,
    /* The buffer size for a numeric literal. */
    HCL_NUMBER_BYTES_MAX = 64,
    HCL_POSITION_BYTES = 160,
};

/* A list or object that is being parsed. `value` is owned by its parent. */
struct hcl_frame {
    json_t *value;
    const char *name; /* owned by the parent; NULL unless that is an object */
    char end;         /* the closing character, or 0 for the top level */
};

struct hcl {
    const char *start, *at, *end;
    struct errmsg *err;
    struct hcl_options options;
    const char *name_at;   /* where the most recent member's name begins */
    struct hcl_item *item; /* If not NULL, only one item is read, and its place is stored here. */
    bool failed;
    size_t depth;
    struct hcl_frame frames[HCL_DEPTH_MAX];
    struct buffer text; /* the most recently parsed string or key */
};

/* --- Source positions --- */

/* Builds the key under which the source position of an object's member is stored in `positions`.
 * The key consists of the address of the enclosing object and the member's name. The address of the
 * member's value would not be unique, because jansson has only one instance each of true and
 * false. */
static const char *position_key(char out[HCL_POSITION_BYTES], const json_t *object,
                                const char *name)
{
    (void)snprintf(out, HCL_POSITION_BYTES, "%p %.128s", (const void *)object, name);
    return out;
}

/* Records a member's position. If memory runs out, error messages simply omit the position. */
static void position_record(struct hcl *hcl, const json_t *object, const char *name, const char *at)
{
    char key[HCL_POSITION_BYTES];

    hcl->name_at = at;
    if (hcl->options.positions != NULL) {
        (void)json_object_set_new_nocheck(hcl->options.positions, position_key(key, object, name),
                                          json_integer(at - hcl->start));
    }
}

void hcl_position(struct buffer *out, struct slice text, const json_t *positions,
                  const json_t *object, const char *name)
{
    char key[HCL_POSITION_BYTES];
    const json_t *offset = json_object_get(positions, position_key(key, object, name));
    size_t line, column;

    if (offset != NULL) {
        text_position(text, (size_t)json_integer_value(offset), &line, &column);
        buffer_printf(out, ":%zu:%zu", line, column);
    }
}

/* --- Scanning --- */

/* Records an error with its line and column. Only the first error is kept. */
static void hcl_fail(struct hcl *hcl, const char *at, const char *what)
{
    if (!hcl->failed) {
        hcl->failed = true;
        (void)text_fail(slice_from(hcl->start, (size_t)(hcl->end - hcl->start)),
                        (size_t)(at - hcl->start), what, hcl->err);
    }
}

/* Returns the next character, or 0 at the end. A NUL byte is never valid input. */
static char hcl_peek(const struct hcl *hcl)
{
    return hcl->at < hcl->end ? *hcl->at : 0;
}

static bool hcl_take(struct hcl *hcl, const char *word)
{
    const size_t size = strlen(word);

    if ((size_t)(hcl->end - hcl->at) < size || memcmp(hcl->at, word, size) != 0) {
        return false;
    }
    hcl->at += size;
    return true;
}

static void hcl_skip_line(struct hcl *hcl)
{
    while (hcl->at < hcl->end && *hcl->at != '\n') {
        hcl->at++;
    }
}

/* Skips the comment at `begin`. Only LF ends it, so in a text whose lines end with CR alone, it
 * would hide all later settings. An imported policy must keep that meaning. */
static void hcl_skip_comment(struct hcl *hcl, const char *begin)
{
    hcl_skip_line(hcl);
    if (hcl->at < hcl->end || hcl->item != NULL || hcl->options.repeats == HCL_REPEATS_COLLECT ||
        memchr(hcl->start, '\n', (size_t)(hcl->end - hcl->start)) != NULL) {
        return;
    }
    for (struct slice rest = slice_from(begin, (size_t)(hcl->end - begin)); rest.size > 0;) {
        const struct slice line = text_trim(slice_take_field(&rest, '\r'));

        if (line.size > 0 && line.data[0] != '#' && !slice_starts_with(line, SLICE_LITERAL("//"))) {
            hcl_fail(hcl, begin,
                     "the lines end with CR alone, so this comment hides the rest. Save the text "
                     "with LF or CRLF");
        }
    }
}

/* Skips whitespace and comments, and also commas if `commas` is set. */
static void hcl_skip(struct hcl *hcl, bool commas)
{
    while (hcl->at < hcl->end) {
        const char *begin = hcl->at;

        if (strchr(" \t\r\n", *hcl->at) != NULL || (commas && *hcl->at == ',')) {
            hcl->at++;
        } else if (*hcl->at == '#' || hcl_take(hcl, "//")) {
            hcl_skip_comment(hcl, begin);
        } else if (hcl_take(hcl, "/*")) {
            while (hcl->at < hcl->end && !hcl_take(hcl, "*/")) {
                hcl->at++;
            }
            if (hcl->at == hcl->end &&
                (hcl->end - begin < 4 || memcmp(hcl->end - 2, "*/", 2) != 0)) {
                hcl_fail(hcl, begin, "comment not terminated");
            }
        } else {
            return;
        }
    }
}

/* --- Strings --- */

static void hcl_put_rune(struct hcl *hcl, const char *at, unsigned digits, int base)
{
    char number[12] = "";
    char bytes[4];
    char *end = NULL;

    for (unsigned i = 0; i < digits && hcl->at < hcl->end; i++) {
        number[i] = *hcl->at++;
    }
    const unsigned long rune = strtoul(number, &end, base);

    if (strlen(number) != digits || *end != 0 || number[0] == '-' || number[0] == '+' ||
        number[0] == ' ' || rune == 0 || rune > RUNE_MAX || (rune >= 0xd800 && rune < 0xe000)) {
        hcl_fail(hcl, at, "illegal char escape");
        return;
    }
    buffer_append(&hcl->text, bytes, rune_encode((uint32_t)rune, bytes));
}

/* Parses an escape sequence whose backslash has been consumed. */
static void hcl_escape(struct hcl *hcl)
{
    static const char names[] = "abfnrtv\\\"'";
    static const char values[] = "\a\b\f\n\r\t\v\\\"'";
    const char *at = hcl->at - 1;
    const char c = hcl_peek(hcl);
    const char *found = c == 0 ? NULL : strchr(names, c);

    if (found != NULL) {
        hcl->at++;
        buffer_append_char(&hcl->text, values[found - names]);
    } else if (c >= '0' && c <= '7') {
        hcl_put_rune(hcl, at, 3, 8);
    } else if (c == 'x' || c == 'u' || c == 'U') {
        hcl->at++;
        hcl_put_rune(hcl, at, c == 'x' ? 2 : c == 'u' ? 4 : 8, 16);
    } else {
        hcl_fail(hcl, at, "illegal char escape");
    }
}

/* Parses a string whose opening quote has been consumed. As in Consul, "${...}" is kept literally
 * and is not interpolated. */
static void hcl_read_string(struct hcl *hcl)
{
    const char *begin = hcl->at - 1;
    unsigned braces = 0; /* nesting depth inside "${" */

    while (!hcl->failed) {
        const char c = hcl_peek(hcl);

        if (c == 0 || (c == '\n' && braces == 0)) {
            hcl_fail(hcl, begin, "literal not terminated");
            return;
        }
        hcl->at++;
        if (c == '"' && braces == 0) {
            return;
        }
        if (c == '\\' && braces == 0) {
            hcl_escape(hcl);
            continue;
        }
        braces += c == '{' && (braces > 0 || (hcl->at - begin > 2 && hcl->at[-2] == '$')) ? 1 : 0;
        braces -= c == '}' && braces > 0 ? 1 : 0;
        buffer_append_char(&hcl->text, c);
    }
}

/* Removes the first line from `*lines`, and returns it without its LF or CRLF. */
static struct slice hcl_take_line(struct slice *lines)
{
    struct slice line = slice_take_field(lines, '\n');

    (void)slice_take_suffix(&line, SLICE_LITERAL("\r"));
    return line;
}

/* Returns the smallest indentation among the non-blank lines. */
static size_t hcl_indent(struct slice lines)
{
    size_t least = SIZE_MAX;

    while (lines.size > 0) {
        const struct slice line = hcl_take_line(&lines);
        size_t indent = 0;

        while (indent < line.size && (line.data[indent] == ' ' || line.data[indent] == '\t')) {
            indent++;
        }
        least = indent < line.size && indent < least ? indent : least;
    }
    return least == SIZE_MAX ? 0 : least;
}

/* Parses a heredoc after "<<", up to the line that contains only the delimiter word. The "<<-" form
 * removes the common indentation. */
static void hcl_read_heredoc(struct hcl *hcl)
{
    const char *begin = hcl->at - 2;
    const bool indented = hcl_take(hcl, "-");
    const char *word = hcl->at;

    hcl_skip_line(hcl);
    size_t size = (size_t)(hcl->at - word);
    size -= size > 0 && word[size - 1] == '\r' ? 1 : 0;
    if (size == 0 || hcl->at == hcl->end) {
        hcl_fail(hcl, begin, "heredoc not terminated");
        return;
    }
    const char *const body = ++hcl->at;
    for (;;) {
        const char *line = hcl->at;

        hcl_skip_line(hcl);
        const char *last = hcl->at;
        last -= last > line && last[-1] == '\r' ? 1 : 0;
        const char *first = line;
        while (first < last && (*first == ' ' || *first == '\t')) {
            first++;
        }
        if ((size_t)(last - first) == size && memcmp(first, word, size) == 0) {
            struct slice lines = slice_from(body, (size_t)(line - body));
            const size_t cut = indented ? hcl_indent(lines) : 0;

            while (lines.size > 0) {
                const struct slice text = hcl_take_line(&lines);

                if (text.size > cut) {
                    buffer_append(&hcl->text, text.data + cut, text.size - cut);
                }
                buffer_append_char(&hcl->text, '\n');
            }
            return;
        }
        if (hcl->at == hcl->end) {
            hcl_fail(hcl, begin, "heredoc not terminated");
            return;
        }
        hcl->at++;
    }
}

/* --- Keys and values --- */

static bool hcl_is_name(char c, bool first)
{
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || c == '_' ||
           (!first && ((c >= '0' && c <= '9') || c == '-' || c == '.'));
}

/* Reads an identifier or a quoted string into hcl->text. Returns false if neither comes next. */
static bool hcl_read_key(struct hcl *hcl)
{
    buffer_clear(&hcl->text);
    if (hcl_take(hcl, "\"")) {
        hcl_read_string(hcl);
    } else if (hcl_is_name(hcl_peek(hcl), true)) {
        while (hcl_is_name(hcl_peek(hcl), false)) {
            buffer_append_char(&hcl->text, *hcl->at++);
        }
    } else {
        return false;
    }
    buffer_append_char(&hcl->text, 0);
    return true;
}

static json_t *hcl_read_number(struct hcl *hcl)
{
    char number[HCL_NUMBER_BYTES_MAX] = "";
    const char *begin = hcl->at;
    char *end = NULL;
    size_t size = 0;

    while (hcl->at < hcl->end && strchr(" \t\r\n,]}#/", *hcl->at) == NULL &&
           size + 1 < sizeof(number)) {
        number[size++] = *hcl->at++;
    }
    errno = 0;
    const long long whole = strtoll(number, &end, 0);
    if (size > 0 && *end == 0 && errno == 0) {
        return json_integer(whole);
    }
    const double real = strtod(number, &end);
    /* json_real returns NULL for infinity. */
    json_t *value = size > 0 && *end == 0 ? json_real(real) : NULL;
    if (value == NULL) {
        hcl_fail(hcl, begin, "expected a value");
    }
    return value;
}

/* Returns whether Consul reads this block as a list even when it appears only once. */
static bool hcl_is_list(const struct hcl *hcl, const char *key)
{
    static const char *const names[] = {"checks",    "segments",  "services", "watches",
                                        "upstreams", "bootstrap", NULL};

    return slice_is_one_of(slice_from_text(key),
                           hcl->options.lists != NULL ? hcl->options.lists : names);
}

static bool hcl_is_container(const json_t *value)
{
    return json_is_object(value) || json_is_array(value);
}

/* Records that `later` replaces the member `name` of the innermost object. Returns 0, or -1 if
 * memory runs out. */
static int hcl_note_replaced(const struct hcl *hcl, const char *name, json_t *later)
{
    json_t *object = hcl->frames[hcl->depth - 1].value;
    struct buffer path = {0};

    for (size_t i = 0; i < hcl->depth; i++) {
        if (hcl->frames[i].name != NULL) {
            buffer_printf(&path, "%.64s.", hcl->frames[i].name);
        }
    }
    buffer_append_text(&path, name);
    json_t *note = json_pack("{s:O, s:s, s:o, s:O, s:O, s:I}", "object", object, "name", name,
                             "path", json_stringn_nocheck(path.data, path.size), "earlier",
                             json_object_get(object, name), "later", later, "offset",
                             (json_int_t)(hcl->name_at - hcl->start));

    buffer_deinit(&path);
    return json_array_append_new(hcl->options.replaced, note);
}

/* Takes ownership of `value` and adds it to the innermost open container. If the container is an
 * object, `key` is the member's name. If `block` is set, values with the same key are collected
 * into a list. */
static void hcl_put(struct hcl *hcl, const char *key, json_t *value, bool block)
{
    json_t *parent = hcl->frames[hcl->depth - 1].value;
    json_t *before = json_is_object(parent) ? json_object_get(parent, key) : NULL;
    int rc;

    if (hcl->options.repeats == HCL_REPEATS_MERGE) {
        block = block && hcl_is_list(hcl, key);
        /* A container is still empty here. These calls fail unless both values have their type. */
        if (!block &&
            (json_object_update(value, before) == 0 || json_array_extend(value, before) == 0)) {
            before = NULL;
        }
    } else if (before != NULL && hcl->options.repeats != HCL_REPEATS_REPLACE) {
        if (hcl_is_container(before) && hcl_is_container(value)) {
            block = true;
        } else if (hcl->options.repeats == HCL_REPEATS_AGREE && !json_equal(before, value)) {
            char what[128];

            (void)snprintf(what, sizeof(what), "\"%.64s\" is given two different values", key);
            hcl_fail(hcl, hcl->at, what);
        }
    }
    if (json_is_array(parent)) {
        rc = json_array_append_new(parent, value);
    } else if (block && json_is_array(before)) {
        rc = json_array_append_new(before, value);
    } else if (block && (before != NULL || hcl_is_list(hcl, key))) {
        json_t *list = json_array();

        rc = before == NULL ? 0 : json_array_append(list, before);
        rc = json_array_append_new(list, value) != 0 || rc != 0 ? -1 : 0;
        rc = json_object_set_new(parent, key, list) != 0 ? -1 : rc;
    } else {
        rc = before != NULL && hcl->options.replaced != NULL ? hcl_note_replaced(hcl, key, value)
                                                             : 0;
        rc = json_object_set_new(parent, key, value) != 0 ? -1 : rc;
    }
    if (rc != 0) {
        hcl_fail(hcl, hcl->at, "out of memory");
    }
}

/* Makes `value`, which was put under `key`, the innermost container until the character `end`
 * closes it. */
static void hcl_enter(struct hcl *hcl, const char *key, json_t *value, char end)
{
    if (hcl->depth == HCL_DEPTH_MAX) {
        hcl_fail(hcl, hcl->at, "blocks are nested too deeply");
        return;
    }
    json_t *parent = hcl->depth > 0 ? hcl->frames[hcl->depth - 1].value : NULL;
    const char *name = json_object_iter_key(json_object_iter_at(parent, key));

    hcl->frames[hcl->depth++] = (struct hcl_frame){value, name, end};
}

/* Reads a scalar value, or enters a list or object. */
static void hcl_read_value(struct hcl *hcl, const char *key)
{
    json_t *value = NULL;
    char end = 0;

    buffer_clear(&hcl->text);
    if (hcl_take(hcl, "[")) {
        value = json_array();
        end = ']';
    } else if (hcl_take(hcl, "{")) {
        value = json_object();
        end = '}';
    } else if (hcl_take(hcl, "\"") || hcl_take(hcl, "<<")) {
        const char *begin = hcl->at - 1;

        *begin == '"' ? hcl_read_string(hcl) : hcl_read_heredoc(hcl);
        value = json_stringn(hcl->text.data == NULL ? "" : hcl->text.data, hcl->text.size);
        if (value == NULL && !hcl->failed) {
            hcl_fail(hcl, begin, "the string is not valid UTF-8");
        }
    } else if (hcl_is_name(hcl_peek(hcl), true)) {
        const char *begin = hcl->at;

        while (hcl_is_name(hcl_peek(hcl), false)) {
            hcl->at++;
        }
        const struct slice word = slice_from(begin, (size_t)(hcl->at - begin));

        if (slice_equal(word, SLICE_LITERAL("true")) || slice_equal(word, SLICE_LITERAL("false"))) {
            value = json_boolean(word.size == 4);
        } else {
            hcl_fail(hcl, begin, "unknown value: strings must be quoted");
        }
    } else {
        value = hcl_read_number(hcl);
    }
    if (value != NULL && !hcl->failed) {
        hcl_put(hcl, key, value, false);
        if (end != 0 && !hcl->failed) {
            hcl_enter(hcl, key, value, end);
        }
    } else {
        json_decref(value);
    }
}

/* Reads `key = value`, or the start of a block such as `key "label" {`. Each label adds a nested
 * object. */
static void hcl_read_item(struct hcl *hcl)
{
    const char *begin = hcl->at;
    char *keys[HCL_KEYS_MAX];
    size_t count = 0;

    while (!hcl->failed && hcl_read_key(hcl)) {
        if (count == HCL_KEYS_MAX || hcl->text.failed ||
            (keys[count] = strdup(hcl->text.data)) == NULL) {
            hcl_fail(hcl, begin, "too many labels");
            break;
        }
        if (strlen(keys[count++]) + 1 != hcl->text.size) {
            hcl_fail(hcl, begin, "a name must not contain a NUL");
        }
        hcl_skip(hcl, false);
    }
    if (count > 0) {
        position_record(hcl, hcl->frames[hcl->depth - 1].value, keys[0], begin);
    }
    if (hcl->failed) {
        /* The error has already been recorded. */
    } else if (count == 1 && hcl_take(hcl, "=")) {
        hcl_skip(hcl, false);
        hcl_read_value(hcl, keys[0]);
    } else if (count > 0 && hcl_take(hcl, "{")) {
        for (size_t i = 0; i < count && !hcl->failed; i++) {
            json_t *object = json_object();

            /* `key "label" {` opens one nested object for each name, but a single '}' closes them
             * all. The outer objects therefore get ' ' as their closing character, which tells
             * hcl_leave to close them together with the innermost one. */
            hcl_put(hcl, keys[i], object, true);
            if (!hcl->failed) {
                hcl_enter(hcl, keys[i], object, i + 1 < count ? ' ' : '}');
            }
        }
    } else {
        hcl_fail(hcl, hcl->at, count == 0 ? "a name is expected here" : "expected '=' or '{'");
    }
    while (count > 0) {
        free(keys[--count]);
    }
}

/* Closes the innermost list or object. If it is a block with labels, as in `key "label" {`, also
 * closes the enclosing objects that were opened along with it. */
static void hcl_leave(struct hcl *hcl)
{
    do {
        hcl->depth--;
    } while (hcl->frames[hcl->depth - 1].end == ' ');
}

/* Reads the items of the open containers up to the end of the text, or of hcl->item. */
static void hcl_read_items(struct hcl *hcl)
{
    while (!hcl->failed && (hcl->item == NULL || hcl->depth > 1)) {
        const struct hcl_frame *frame = &hcl->frames[hcl->depth - 1];

        hcl_skip(hcl, true);
        if (hcl->failed) {
            break;
        }
        if (hcl->at == hcl->end) {
            if (frame->end != 0) {
                hcl_fail(hcl, hcl->at,
                         frame->end == ']' ? "a list is not closed: ']' is missing"
                                           : "a block is not closed: '}' is missing");
            }
            break;
        }
        if (frame->end != 0 && *hcl->at == frame->end) {
            hcl->at++;
            hcl_leave(hcl);
        } else if (json_is_array(frame->value)) {
            hcl_read_value(hcl, "");
        } else {
            hcl_read_item(hcl);
        }
    }
}

static void hcl_read_first_item(struct hcl *hcl)
{
    struct hcl_item *item = hcl->item;

    hcl_skip(hcl, true);
    const char *begin = hcl->at;

    if (begin < hcl->end) {
        hcl_read_item(hcl);
    }
    const char *body = hcl->at;
    const bool labeled = hcl->depth == 3; /* The document, the key and the label are open. */

    hcl_read_items(hcl);
    *item = (struct hcl_item){.text = slice_from(begin, (size_t)(hcl->at - begin))};
    if (labeled && !hcl->failed) {
        item->label = json_object_iter_key(json_object_iter(hcl->frames[1].value));
        item->body = slice_from(body, (size_t)(hcl->at - 1 - body));
    }
}

/* --- JSON --- */

/* Lets jansson read the next string, number or literal. Returns an owned value, or NULL. */
static json_t *hcl_json_scalar(struct hcl *hcl)
{
    json_error_t reason;
    json_t *value = json_loadb(hcl->at, (size_t)(hcl->end - hcl->at),
                               JSON_DECODE_ANY | JSON_DISABLE_EOF_CHECK, &reason);

    if (value == NULL) {
        hcl_fail(hcl, hcl->at, text_json_reason(&reason));
    } else {
        hcl->at += reason.position;
    }
    return value;
}

/* Reads a member's name and its colon. Returns an owned string, or NULL. */
static json_t *hcl_json_name(struct hcl *hcl)
{
    const char *begin = hcl->at;
    json_t *name = hcl_peek(hcl) == '"' ? hcl_json_scalar(hcl) : NULL;

    hcl_skip(hcl, false);
    if (name == NULL || !hcl_take(hcl, ":")) {
        hcl_fail(hcl, hcl->at, name == NULL ? "string or '}' expected" : "':' expected");
    }
    hcl_skip(hcl, false);
    position_record(hcl, hcl->frames[hcl->depth - 1].value, json_slice(name).data, begin);
    return name;
}

/* Reads a scalar, or enters a list or object. Returns the value, which is owned by the enclosing
 * container, or by the caller if there is none. */
static json_t *hcl_json_value(struct hcl *hcl, const char *key)
{
    json_t *value = hcl_take(hcl, "{")   ? json_object()
                    : hcl_take(hcl, "[") ? json_array()
                                         : hcl_json_scalar(hcl);

    if (value == NULL) {
        hcl_fail(hcl, hcl->at, "out of memory");
    } else if (hcl->depth > 0) {
        hcl_put(hcl, key, value, false);
    }
    if (!hcl->failed && hcl_is_container(value)) {
        hcl_enter(hcl, key, value, json_is_object(value) ? '}' : ']');
    }
    return value;
}

/* Reads a JSON document, and returns an owned value. jansson cannot do this, because it keeps only
 * the last member of each name, and no positions. */
static json_t *hcl_read_json(struct hcl *hcl)
{
    hcl_skip(hcl, false);
    json_t *root = hcl_json_value(hcl, "");

    while (!hcl->failed && hcl->depth > 0) {
        const struct hcl_frame *frame = &hcl->frames[hcl->depth - 1];

        hcl_skip(hcl, true);
        if (hcl_peek(hcl) == frame->end) {
            hcl->at++;
            hcl->depth--;
            continue;
        }
        json_t *name = json_is_object(frame->value) ? hcl_json_name(hcl) : NULL;

        if (!hcl->failed) {
            (void)hcl_json_value(hcl, json_slice(name).data);
        }
        json_decref(name);
    }
    hcl_skip(hcl, false);
    if (hcl->at < hcl->end) {
        hcl_fail(hcl, hcl->at, "end of file expected");
    }
    return root;
}

/* --- Documents --- */

static json_t *hcl_read(struct hcl hcl, struct slice text)
{
    const bool json = hcl.options.syntax != HCL_SYNTAX_HCL;

    hcl.start = hcl.at = text.data;
    hcl.end = text.data + text.size;
    json_t *root = json ? hcl_read_json(&hcl) : json_object();

    if (root == NULL) {
        hcl_fail(&hcl, hcl.at, "out of memory");
    } else if (!json) {
        hcl_enter(&hcl, "", root, 0);
        hcl.item != NULL ? hcl_read_first_item(&hcl) : hcl_read_items(&hcl);
    }
    buffer_deinit(&hcl.text);
    if (hcl.failed) {
        json_decref(root);
        root = NULL;
    }
    return root;
}

json_t *hcl_parse(struct slice text, struct errmsg *err)
{
    return hcl_parse_with(text, (struct hcl_options){0}, err);
}

json_t *hcl_parse_json(struct slice bytes, size_t flags, struct errmsg *err)
{
    json_t *value = text_parse_json(bytes, flags, err);

    if (value != NULL || err == NULL || text_read(&bytes, NULL) != TEXT_OK) {
        return value;
    }
    /* Text that only `flags` rule out has a correct syntax. */
    json_t *strict = text_parse_json(bytes, JSON_DECODE_ANY | JSON_ALLOW_NUL, NULL);
    json_t *loose = hcl_read((struct hcl){.options.syntax = HCL_SYNTAX_LOOSE_JSON}, bytes);

    if (strict == NULL && loose != NULL) {
        const struct errmsg cause = *err;

        (void)errmsg_set(err, -1, "%s. JSON has no comments, and commas only between items",
                         cause.text);
    }
    json_decref(strict);
    json_decref(loose);
    return NULL;
}

json_t *hcl_parse_with(struct slice text, struct hcl_options options, struct errmsg *err)
{
    if (options.syntax == HCL_SYNTAX_JSON) {
        json_t *checked = hcl_parse_json(text, JSON_DECODE_ANY, err);

        if (checked == NULL) {
            return NULL;
        }
        json_decref(checked);
    }
    return hcl_read((struct hcl){.err = err, .options = options}, text);
}

json_t *hcl_next_item(struct slice *rest, struct hcl_item *item)
{
    json_t *root = hcl_read((struct hcl){.item = item}, *rest);

    if (root == NULL) {
        return NULL;
    }
    const char *end = item->text.data + item->text.size;

    *rest = slice_from(end, rest->size - (size_t)(end - rest->data));
    item->key = json_object_iter_key(json_object_iter(root));
    item->value = json_object_iter_value(json_object_iter(root));
    if (item->key == NULL) {
        json_decref(root);
        return NULL;
    }
    return root;
}

json_t *hcl_parse_either(struct slice text, enum hcl_repeats repeats, struct errmsg *err)
{
    const enum hcl_syntax syntax = hcl_is_json(text) ? HCL_SYNTAX_JSON : HCL_SYNTAX_HCL;

    return hcl_parse_with(text, (struct hcl_options){.syntax = syntax, .repeats = repeats}, err);
}

bool hcl_is_json(struct slice text)
{
    size_t at = 0;

    while (at < text.size && strchr(" \t\r\n", text.data[at]) != NULL) {
        at++;
    }
    return at < text.size && text.data[at] == '{';
}
