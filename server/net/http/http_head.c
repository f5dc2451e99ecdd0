/* Splits the head of an HTTP/1.x message into lines, headers and query parameters. */

#include "server/net/http/http_head.h"

#include "kv/util/decimal.h"

enum {
    /* A status line starts like "HTTP/1.1 200". These are the offset and the end of its code. */
    STATUS_CODE_AT = 9,
    STATUS_CODE_END = 12,
};

/* Returns what follows the separator at `offset`, which may be text.size. */
static struct slice text_after(struct slice text, size_t offset)
{
    const size_t skipped = offset < text.size ? offset + 1 : text.size;

    return slice_from(text.data + skipped, text.size - skipped);
}

/* --- the end of the head --- */

size_t http_empty_line_bytes(struct slice input)
{
    if (slice_starts_with(input, SLICE_LITERAL("\r\n"))) {
        return 2;
    }
    return slice_starts_with(input, SLICE_LITERAL("\n")) ? 1 : 0;
}

size_t http_head_find(struct slice input, size_t *scanned)
{
    const char *data = input.data;
    size_t at = *scanned;

    while (at < input.size) {
        const char *lf = memchr(data + at, '\n', input.size - at);

        if (lf == NULL) {
            *scanned = input.size;
            return 0;
        }
        at = (size_t)(lf - data) + 1;
        if (at < input.size && data[at] == '\n') {
            return at + 1;
        }
        if (at + 1 < input.size && data[at] == '\r' && data[at + 1] == '\n') {
            return at + 2;
        }
        if (at == input.size || (at + 1 == input.size && data[at] == '\r')) {
            /* The empty line may follow this LF, so the search must resume at the LF. */
            *scanned = at - 1;
            return 0;
        }
    }
    return 0;
}

bool http_head_collect(struct buffer *head, struct slice *input)
{
    const size_t before = head->size;
    /* The LF and CR that begin the end of the head may have arrived earlier. */
    size_t scanned = before < 2 ? 0 : before - 2;
    /* A head usually arrives in one piece. The body that follows it is then not copied. */
    size_t size = before == 0 ? http_head_find(*input, &scanned) : 0;

    buffer_append(head, input->data, size > 0 ? size : input->size);
    if (size == 0) {
        size = http_head_find(buffer_slice(head), &scanned);
    }
    if (size == 0 || head->failed) {
        *input = SLICE_EMPTY;
        return false;
    }
    head->size = size;
    *input = slice_from(input->data + (size - before), input->size - (size - before));
    return true;
}

/* --- lines and headers --- */

/* The loops in this file inline this function, because it runs for every line of every request. */
static inline struct slice line_next(struct slice *lines)
{
    const char *lf = lines->size == 0 ? NULL : memchr(lines->data, '\n', lines->size);
    const struct slice line = {lines->data,
                               lf == NULL ? lines->size : (size_t)(lf - lines->data) + 1};

    *lines = slice_from(line.data + line.size, lines->size - line.size);
    return line;
}

struct slice http_line_next(struct slice *lines)
{
    return line_next(lines);
}

struct slice http_line_text(struct slice line)
{
    (void)slice_take_suffix(&line, SLICE_LITERAL("\n"));
    (void)slice_take_suffix(&line, SLICE_LITERAL("\r"));
    return line;
}

bool http_header_next(struct slice *lines, struct http_header *out)
{
    struct slice rest = *lines;
    const struct slice line = line_next(&rest);
    const struct slice text = http_line_text(line);

    if (text.size == 0) {
        return false;
    }
    const size_t colon = slice_before(text, ':').size;

    out->name = slice_from(text.data, colon < text.size ? colon : 0);
    out->value = http_trim(text_after(text, colon));
    out->line = line;
    *lines = rest;
    return true;
}

/* Removes the lines up to and including the next header `name`, and returns its value in `*value`.
 * This runs several times for each request, so it does not split the lines that it skips. */
static bool header_find(struct slice *lines, struct slice name, struct slice *value)
{
    for (;;) {
        const struct slice text = http_line_text(line_next(lines));

        if (text.size == 0) {
            return false;
        }
        if (text.size > name.size && text.data[name.size] == ':' &&
            slice_equal_nocase(slice_from(text.data, name.size), name)) {
            *value = http_trim(text_after(text, name.size));
            return true;
        }
    }
}

struct slice http_head_value(struct slice head, const char *name)
{
    struct slice value;

    (void)http_line_next(&head);
    return header_find(&head, slice_from_text(name), &value) ? value : SLICE_EMPTY;
}

bool http_head_closes(struct slice head)
{
    struct slice value;

    (void)http_line_next(&head);
    while (header_find(&head, SLICE_LITERAL("Connection"), &value)) {
        if (http_list_contains(value, SLICE_LITERAL("close"))) {
            return true;
        }
    }
    return false;
}

bool http_list_contains(struct slice list, struct slice token)
{
    while (list.size > 0) {
        if (slice_equal_nocase(http_trim(slice_take_field(&list, ',')), token)) {
            return true;
        }
    }
    return false;
}

struct slice http_trim(struct slice text)
{
    while (text.size > 0 && (text.data[0] == ' ' || text.data[0] == '\t')) {
        text.data++;
        text.size--;
    }
    while (text.size > 0 && (text.data[text.size - 1] == ' ' || text.data[text.size - 1] == '\t')) {
        text.size--;
    }
    return text;
}

/* --- the first line --- */

unsigned http_head_status(struct slice head)
{
    const struct slice line = http_line_text(http_line_next(&head));
    uint64_t status;

    if (line.size < STATUS_CODE_END || !slice_starts_with(line, SLICE_LITERAL("HTTP/")) ||
        line.data[STATUS_CODE_AT - 1] != ' ' ||
        (line.size > STATUS_CODE_END && line.data[STATUS_CODE_END] != ' ')) {
        return 0;
    }
    const struct slice code =
        slice_from(line.data + STATUS_CODE_AT, STATUS_CODE_END - STATUS_CODE_AT);

    return decimal_parse(code, UINT64_MAX, &status) ? (unsigned)status : 0;
}

struct slice http_head_reason(struct slice head)
{
    return text_after(http_line_text(http_line_next(&head)), STATUS_CODE_END);
}

struct slice http_head_query(struct slice head)
{
    const struct slice line = http_line_text(http_line_next(&head));
    const size_t mark = slice_before(line, '?').size;
    const struct slice rest = text_after(line, mark);

    return mark == line.size ? (struct slice){0} : slice_before(rest, ' ');
}

bool http_query_next(struct slice *query, struct http_query_pair *out)
{
    while (query->size > 0) {
        struct slice pair = slice_from(query->data, 0);

        while (pair.size < query->size && pair.data[pair.size] != '&' &&
               pair.data[pair.size] != ';') {
            pair.size++;
        }
        *query = text_after(*query, pair.size);
        if (pair.size > 0) {
            const size_t equals = slice_before(pair, '=').size;

            out->name = slice_from(pair.data, equals);
            out->value = text_after(pair, equals);
            out->has_value = equals < pair.size;
            return true;
        }
    }
    return false;
}
