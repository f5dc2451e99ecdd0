#ifndef SERVER_NET_HTTP_HTTP_HEAD_H
#define SERVER_NET_HTTP_HTTP_HEAD_H

/* Finds the head of an HTTP/1.x message, which is its first line and its headers, and looks up the
 * parts of a head in place. As in Go, a line may end in a bare LF.
 *
 * These functions are safe on any input, but validate nothing. That is the job of http_parser.h.
 * The slices that they return borrow from their input. */

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

struct http_header {
    struct slice name;  /* Empty if the line has no colon. */
    struct slice value; /* Without surrounding spaces and tabs. */
    struct slice line;  /* The whole line, including its line ending. */
};

/* One parameter of a query. It is still percent-encoded. */
struct http_query_pair {
    struct slice name, value;
    bool has_value; /* The name is followed by '='. */
};

/* Returns the size of the empty line at the start of `input`, or 0 if there is none. */
size_t http_empty_line_bytes(struct slice input);

/* Returns the size of the head at the start of `input`, including the empty line that ends it, or 0
 * if the head is incomplete. `*scanned` is 0 at first, and lets a later call with more input resume
 * the search. */
size_t http_head_find(struct slice input, size_t *scanned);

/* Moves bytes from `*input` to the incomplete head in `head`. Returns true if they complete it, in
 * which case `*input` keeps the bytes that follow. The caller must limit head->size and check
 * head->failed. */
bool http_head_collect(struct buffer *head, struct slice *input);

/* Removes the first line from `*lines` and returns it with its line ending. Removing the first line
 * of a head leaves the input for http_header_next. */
struct slice http_line_next(struct slice *lines);
/* Returns `line` without its line ending. */
struct slice http_line_text(struct slice line);

/* Removes the next header from `*lines`. Returns false, and removes nothing, at the empty line that
 * ends the head. */
bool http_header_next(struct slice *lines, struct http_header *out);

/* Returns the value of the first header `name`, in any case, or an empty slice if there is none. */
struct slice http_head_value(struct slice head, const char *name);
/* Returns true if a Connection header of `head` has the option "close". */
bool http_head_closes(struct slice head);
/* Returns the status code of a response head, or 0 if it does not start with a status line. */
unsigned http_head_status(struct slice head);
/* Returns the reason phrase of a response head for which http_head_status is not 0. */
struct slice http_head_reason(struct slice head);
/* Returns the query of a request head without the '?'. Its `data` is NULL if there is no '?'. */
struct slice http_head_query(struct slice head);

/* Returns true if the comma-separated `list` contains `token`, in any case. */
bool http_list_contains(struct slice list, struct slice token);
/* Returns `text` without leading and trailing spaces and tabs. */
struct slice http_trim(struct slice text);

/* Removes the next parameter from `*query`. Returns false if there is none. As in Go 1.14, both '&'
 * and ';' are separators, and empty parameters are skipped. */
bool http_query_next(struct slice *query, struct http_query_pair *out);

#endif
