/* Checks the text of files, and words the errors that an editor does not show. */

#include "server/base/text.h"

#include <stdio.h>
#include <string.h>

#include "server/base/rune.h"

void text_position(struct slice text, size_t at, size_t *line, size_t *column)
{
    *line = *column = 1;
    for (size_t i = 0; i < at && i < text.size; i++) {
        *line += text.data[i] == '\n' ? 1 : 0;
        *column = text.data[i] == '\n' ? 1 : *column + 1;
    }
}

/* Returns what a deceptive character is and what to do about it, or NULL for any other. */
static const char *text_explain(uint32_t rune)
{
    if (rune == 0xa0 || rune == 0x2007 || rune == 0x202f) {
        return "a no-break space. Replace it with an ordinary space";
    }
    if ((rune >= 0x2018 && rune <= 0x201f) || rune == 0xab || rune == 0xbb) {
        return "a typographic quote. Replace it with \"";
    }
    if (rune == 0xfeff) {
        return "a byte order mark that is not at the start of the file. Remove it";
    }
    if ((rune >= 0x200b && rune <= 0x200f) || rune == 0x2060 || rune == 0xad) {
        return "an invisible character. Type the line again";
    }
    return NULL;
}

const char *text_find_lookalike(struct slice text)
{
    const char *found = NULL;

    for (size_t at = 0; at < text.size && found == NULL;) {
        found = text_explain(rune_next(text, &at));
    }
    return found;
}

bool text_fail(struct slice text, size_t at, const char *what, struct errmsg *err)
{
    size_t line, column;

    text_position(text, at, &line, &column);
    if (at >= text.size || rune_size(text, at) < 2) {
        return errmsg_fail(err, "%zu:%zu: %s", line, column, what);
    }
    const uint32_t rune = rune_next(text, &at);
    const char *known = text_explain(rune);

    return errmsg_fail(err, "%zu:%zu: %s: found U+%04X, %s", line, column, what, rune,
                       known != NULL ? known : "which is not ASCII. Type the line again");
}

enum text_result text_read(struct slice *text, struct errmsg *err)
{
    (void)slice_take_prefix(text, SLICE_LITERAL("\xef\xbb\xbf"));
    if (slice_starts_with(*text, SLICE_LITERAL("\xff\xfe")) ||
        slice_starts_with(*text, SLICE_LITERAL("\xfe\xff"))) {
        (void)text_fail(*text, 0, "the text is UTF-16. Save it as UTF-8", err);
        return TEXT_DAMAGED;
    }
    const size_t nul = slice_before(*text, '\0').size;

    if (nul < text->size) {
        (void)text_fail(*text, nul,
                        "found a NUL byte, so the text is damaged or UTF-16. Restore it, or save "
                        "it as UTF-8",
                        err);
        return TEXT_DAMAGED;
    }
    for (size_t at = 0, size; at < text->size; at += size) {
        size = rune_size(*text, at);
        if (size == 0) {
            char what[80];

            (void)snprintf(what, sizeof(what),
                           "the byte 0x%02X is not UTF-8. Save the text as UTF-8",
                           (unsigned char)text->data[at]);
            (void)text_fail(*text, at, what, err);
            return TEXT_NOT_UTF8;
        }
    }
    return TEXT_OK;
}

static bool text_is_blank(char c)
{
    return c == ' ' || (c >= '\t' && c <= '\r');
}

struct slice text_trim(struct slice text)
{
    while (text.size > 0 && text_is_blank(text.data[0])) {
        text = slice_from(text.data + 1, text.size - 1);
    }
    while (text.size > 0 && text_is_blank(text.data[text.size - 1])) {
        text.size--;
    }
    return text;
}

const char *text_json_reason(json_error_t *error)
{
    char *quote = strstr(error->text, " near '");

    if (quote != NULL) {
        *quote = '\0';
    }
    return error->text;
}

json_t *text_parse_json(struct slice bytes, size_t flags, struct errmsg *err)
{
    json_error_t error;

    if (text_read(&bytes, err) != TEXT_OK) {
        return NULL;
    }
    json_t *value = json_loadb(bytes.size == 0 ? "" : bytes.data, bytes.size, flags, &error);

    if (value == NULL) {
        /* jansson's position is just after the last character that it has read. */
        size_t at = error.position > 0 ? (size_t)error.position - 1 : 0;

        while (at > 0 && at < bytes.size && rune_size(bytes, at) == 0) {
            at--;
        }
        (void)text_fail(bytes, at, text_json_reason(&error), err);
    }
    return value;
}
