#ifndef KV_UTIL_ERRMSG_H
#define KV_UTIL_ERRMSG_H

/* A fixed-size buffer for an error message. The function that knows the context fills it in with
 * what failed, on what, and what to do. */

#include <stdarg.h>
#include <stdbool.h>

/* Maximum size of an error message, including its NUL. */
enum { ERRMSG_BYTES_MAX = 512 };

struct errmsg {
    char text[ERRMSG_BYTES_MAX];
};

/* Formats a message into `err`, truncating it if necessary. `err` may be NULL. Returns `code`, so
 * that callers can write `return errmsg_set(err, STORE_EIO, ...)`. */
int errmsg_set(struct errmsg *err, int code, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* Like errmsg_set, but appends ": " and strerror(errno) to the message. */
int errmsg_set_errno(struct errmsg *err, int code, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* Like errmsg_set, for a function that returns false on failure. Always returns false. */
bool errmsg_fail(struct errmsg *err, const char *format, ...) __attribute__((format(printf, 2, 3)));

#endif
