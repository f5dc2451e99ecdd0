#ifndef SERVER_BASE_LOG_H
#define SERVER_BASE_LOG_H

/* The process-wide log. Each event is written as one line in Consul's format, to stderr and to the
 * outputs set by log_open:
 *
 * 2026-01-31T12:00:00.123Z [INFO]  agent.server.raft: entering leader state: term=7
 *
 * The log's settings are global. Any thread may log. */

#include <stdbool.h>
#include <stddef.h>
#include <time.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

enum log_level { LOG_TRACE, LOG_DEBUG, LOG_INFO, LOG_WARN, LOG_ERROR };

/* Parses "trace", "debug", "info", "warn", "warning", "err" or "error", ignoring case. Returns
 * false for any other text. */
bool log_level_parse(const char *text, enum log_level *level);
/* Sets the lowest level that is written to the outputs. The default is LOG_INFO. */
void log_level_set(enum log_level level);
/* Returns whether an event of this level would reach the outputs or the callback of
 * log_tap_set(). */
bool log_enabled(enum log_level level);

/* Logs an event. `module` is a dotted name such as "agent.http". Control characters are escaped so
 * that the event stays on one line. Put details after the message as fields, as in "entering leader
 * state: term=%llu name=%s", and quote any value that may contain spaces. Output errors are
 * ignored. */
void log_write(enum log_level level, const char *module, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

enum {
    /* maximum size of an event's text before escaping; the rest is truncated */
    LOG_TEXT_BYTES_MAX = 4096,
    /* The maximum size of a formatted and escaped log line. */
    LOG_LINE_BYTES_MAX = 2 * LOG_TEXT_BYTES_MAX + 256,
    /* maximum key=value fields per log event; an event with more is treated as plain text */
    LOG_FIELDS_MAX = 16,
};

struct log_field {
    struct slice key;
    struct slice value; /* points into the event's text and excludes any quotes */
    bool number;        /* whether the value is an integer */
};

struct log_event {
    enum log_level level;
    struct timespec when; /* wall-clock time */
    const char *module;
    const char *text; /* the message and all fields, not yet escaped */
    struct slice message;
    const struct log_field *fields;
    size_t field_count;
};

/* Formats the event as a line that ends with a newline and is not NUL-terminated. Returns its size
 * in bytes. */
size_t log_format(char out[LOG_LINE_BYTES_MAX], const struct log_event *event);
/* Appends the event to `out` as one line of JSON with Consul's member names. A failed allocation
 * sets `out->failed`. */
void log_format_json(struct buffer *out, const struct log_event *event);
/* Returns the static string "trace", "debug", "info", "warn" or "error". */
const char *log_level_name(enum log_level level);

/* A callback that receives log events. It may be called from any thread, but calls never overlap.
 * It must not log or block. The event is valid only during the call. */
typedef void (*log_tap)(void *context, const struct log_event *event);
/* Installs `tap` as the only callback that receives log events, or removes the callback if `tap` is
 * NULL. The callback receives every event at `level` or above, regardless of log_level_set. When
 * this function returns, no call to the previous callback is in progress. */
void log_tap_set(log_tap tap, void *context, enum log_level level);

/* --- Outputs (log_output.c) --- */

struct log_options {
    bool json;
    /* The log file, or "" for none. As in Consul 1.8, "dir/name.log" produces files named
     * dir/name-NANOSECONDS.log, and "dir/" uses the name "consul". */
    const char *file;
    uint64_t rotate_bytes; /* file size at which a new file is started; 0 means no limit */
    uint64_t rotate_ms;    /* file age at which a new file is started; 0 means one day */
    int64_t old_files;   /* number of old files to keep; 0 keeps all, a negative value keeps none */
    int syslog_facility; /* a result of log_facility; a negative value disables syslog */
};

/* Returns the number of a syslog facility such as "LOCAL0" or "daemon" (RFC 5424, 6.2.1), or -1 if
 * the name is unknown. Case is ignored. */
int log_facility(const char *name);
/* Sets up the log outputs. Call it once, before any thread starts. `options` is borrowed for the
 * call. Afterwards, identical warnings and errors are limited to ten per minute. Returns 0, or -1
 * with a message in `err` if the log file cannot be created. */
int log_open(const struct log_options *options, struct errmsg *err);
/* Returns whether the log also goes to a file or to syslog. */
bool log_is_persisted(void);
/* Returns whether the log is written as JSON, in which case log_write must extract the fields. */
bool log_is_json(void);
/* Writes the event to stderr, the log file and syslog, as configured. A warning or error is dropped
 * if the same text has been logged too often within a minute. Only log_write should call this.
 * Write errors are ignored. After log_open, a slow or blocked output delays callers by at most
 * 100 ms per second. Lines then wait in memory, and are dropped and counted if there are too many.
 */
void log_output(const struct log_event *event);
/* Waits up to half a second for lines that have not been written yet. Call it before exiting. */
void log_flush(void);

#endif
