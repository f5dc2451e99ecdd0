#ifndef SERVER_BASE_TEXT_H
#define SERVER_BASE_TEXT_H

/* Turns the bytes of a file that a person has saved into text, and explains the characters that an
 * editor does not show. Text is UTF-8, and nothing is converted. Each message starts with
 * "line:column: ", so the caller only puts the file's name and a colon before it. */

#include <jansson.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

/* Follows the message for a JSON file that holds one string instead of an object or a list. */
#define TEXT_ENCODED_TWICE ". A template may have encoded it twice"

enum text_result {
    TEXT_OK,
    /* A byte is not UTF-8. A reader that can pass over it, as in a comment, may continue. */
    TEXT_NOT_UTF8,
    TEXT_DAMAGED, /* The bytes contain a NUL, or are UTF-16. */
};

/* Removes a byte order mark from the start of `*text`, and checks the rest. Unless the result is
 * TEXT_OK, `err` says what was found and what to do. `err` may be NULL. */
enum text_result text_read(struct slice *text, struct errmsg *err);

/* Returns the part of `text` without the ASCII blanks and line ends around it. */
struct slice text_trim(struct slice text);

/* Finds the line and the column of the byte at offset `at`. Both count from 1. */
void text_position(struct slice text, size_t at, size_t *line, size_t *column);

/* Reports the syntax error `what` at offset `at`. If the character there is not ASCII, such as a
 * no-break space or a typographic quote, the message also names it. Always returns false. */
bool text_fail(struct slice text, size_t at, const char *what, struct errmsg *err);

/* Returns a description of the first character in `text` that looks like an ASCII character or like
 * nothing, and of what to do about it. The result is static, or NULL if there is none. */
const char *text_find_lookalike(struct slice text);

/* Returns jansson's message without the text that it quotes, which may be a secret. Changes
 * `error`, and borrows from it. */
const char *text_json_reason(json_error_t *error);

/* Reads `bytes` with text_read, and parses them with jansson's `flags`. The caller releases the
 * result with json_decref. On an error, returns NULL with a message in `err`. */
json_t *text_parse_json(struct slice bytes, size_t flags, struct errmsg *err);

#endif
