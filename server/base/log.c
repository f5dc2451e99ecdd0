/* Filters and formats log events, and extracts their key=value fields. log_output.c writes them
 * out. */

#include "server/base/log.h"

#include <pthread.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>
#include <time.h>

#include "kv/util/macros.h"
#include "kv/util/units.h"

/* The lowest level that is written to the outputs. Relaxed atomic ordering is enough, because it
 * does not matter exactly when a level change takes effect. */
static atomic_int log_level_now = LOG_INFO;
/* lowest level for the callback of log_tap_set(); LOG_ERROR + 1 if there is no callback */
static atomic_int log_tap_level = LOG_ERROR + 1;

/* This lock is held while the tap (the callback of log_tap_set()) is called or replaced. */
static pthread_mutex_t log_tap_lock = PTHREAD_MUTEX_INITIALIZER;
static log_tap log_tap_call;
static void *log_tap_context;

static const struct {
    const char *name;
    enum log_level level;
} log_level_names[] = {
    {"trace", LOG_TRACE},  {"debug", LOG_DEBUG}, {"info", LOG_INFO},   {"warn", LOG_WARN},
    {"warning", LOG_WARN}, {"err", LOG_ERROR},   {"error", LOG_ERROR},
};

bool log_level_parse(const char *text, enum log_level *level)
{
    for (size_t i = 0; i < ARRAY_COUNT(log_level_names); i++) {
        if (strcasecmp(text, log_level_names[i].name) == 0) {
            *level = log_level_names[i].level;
            return true;
        }
    }
    return false;
}

void log_level_set(enum log_level level)
{
    atomic_store_explicit(&log_level_now, (int)level, memory_order_relaxed);
}

bool log_enabled(enum log_level level)
{
    return (int)level >= atomic_load_explicit(&log_level_now, memory_order_relaxed) ||
           (int)level >= atomic_load_explicit(&log_tap_level, memory_order_relaxed);
}

const char *log_level_name(enum log_level level)
{
    static const char *const names[] = {[LOG_TRACE] = "trace",
                                        [LOG_DEBUG] = "debug",
                                        [LOG_INFO] = "info",
                                        [LOG_WARN] = "warn",
                                        [LOG_ERROR] = "error"};

    return names[level];
}

void log_tap_set(log_tap tap, void *context, enum log_level level)
{
    /* The lock is also held while the callback runs. The callback never logs, so no thread takes
     * the lock twice. */
    (void)pthread_mutex_lock(&log_tap_lock);
    log_tap_call = tap;
    log_tap_context = context;
    atomic_store_explicit(&log_tap_level, tap == NULL ? LOG_ERROR + 1 : (int)level,
                          memory_order_relaxed);
    (void)pthread_mutex_unlock(&log_tap_lock);
}

/* Returns the level's label, padded to a fixed width so that module names line up. */
static const char *log_level_label(enum log_level level)
{
    static const char *const labels[] = {[LOG_TRACE] = "[TRACE]",
                                         [LOG_DEBUG] = "[DEBUG]",
                                         [LOG_INFO] = "[INFO] ",
                                         [LOG_WARN] = "[WARN] ",
                                         [LOG_ERROR] = "[ERROR]"};

    return labels[level];
}

/* Formats a timestamp as Consul does, in local time with the UTC offset:
 * 2026-01-31T12:00:00.123Z. */
static size_t log_format_time(char *out, size_t out_bytes, const struct timespec *when)
{
    struct tm parts;
    char seconds[32];
    char zone[8];

    if (localtime_r(&when->tv_sec, &parts) == NULL ||
        strftime(seconds, sizeof(seconds), "%Y-%m-%dT%H:%M:%S", &parts) == 0 ||
        strftime(zone, sizeof(zone), "%z", &parts) == 0) {
        return 0;
    }
    const char *suffix = strcmp(zone, "+0000") == 0 ? "Z" : zone;
    const int size =
        snprintf(out, out_bytes, "%s.%03ld%s ", seconds, when->tv_nsec / NS_PER_MS, suffix);
    return size > 0 && (size_t)size < out_bytes ? (size_t)size : 0;
}

/* Returns whether text[at] is part of a C1 control character (U+0080 to U+009F, or C2 80 to C2 9F
 * in UTF-8). These need escaping because some terminals treat U+009B as ESC [. */
static bool log_is_high_control(const char *text, size_t at)
{
    const unsigned char *bytes = (const unsigned char *)text;
    const size_t second = bytes[at] == 0xc2 ? at + 1 : at;

    return second > 0 && bytes[second - 1] == 0xc2 && (bytes[second] & 0xe0) == 0x80;
}

/* Copies `text` with control characters escaped, and returns the number of bytes written. Escaping
 * keeps each event on one line and prevents untrusted names from sending commands to a terminal. */
static size_t log_escape(char *out, size_t out_bytes, const char *text)
{
    static const char hex[] = "0123456789abcdef";
    size_t at = 0;

    for (size_t i = 0; text[i] != '\0' && at + 4 <= out_bytes; i++) {
        const unsigned char c = (unsigned char)text[i];

        if (c >= ' ' && c != 0x7f && !log_is_high_control(text, i)) {
            out[at++] = (char)c;
        } else if (c == '\n' || c == '\t') {
            out[at++] = '\\';
            out[at++] = c == '\n' ? 'n' : 't';
        } else {
            out[at++] = '\\';
            out[at++] = 'x';
            out[at++] = hex[c >> 4];
            out[at++] = hex[c & 15];
        }
    }
    return at;
}

size_t log_format(char out[LOG_LINE_BYTES_MAX], const struct log_event *event)
{
    size_t size = log_format_time(out, LOG_LINE_BYTES_MAX, &event->when);
    const int label_size =
        snprintf(out + size, 160, "%s %.128s: ", log_level_label(event->level), event->module);

    size += label_size > 0 ? (size_t)label_size : 0;
    size += log_escape(out + size, LOG_LINE_BYTES_MAX - size - 1, event->text);
    out[size++] = '\n';
    return size;
}

/* --- Fields --- */

/* The position of a key=value field in a format string. */
struct log_mark {
    struct slice key;
    size_t begin, end; /* offsets of the value in the format string */
    bool number;
};

static bool log_is_key_byte(char c)
{
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_' ||
           c == '-' || c == '.';
}

/* Returns whether the text from `begin` to `end` is exactly one printf integer conversion, such as
 * "%d" or "%llu". */
static bool log_is_integer(const char *begin, const char *end)
{
    const char *at = begin + 1;

    while (at < end && strchr("hljzt", *at) != NULL) {
        at++;
    }
    return *begin == '%' && at + 1 == end && strchr("diu", *at) != NULL;
}

/* Parses the key=value field at `at` and the space after it. Returns the position after both, or
 * NULL if there is no field at `at`. */
static const char *log_take_mark(const char *format, const char *at, struct log_mark *out)
{
    const char *key = at;

    while (log_is_key_byte(*at)) {
        at++;
    }
    if (at == key || *at != '=') {
        return NULL;
    }
    const bool quoted = at[1] == '"';
    const char *begin = at + (quoted ? 2 : 1);
    const char *end = strchr(begin, quoted ? '"' : ' ');

    if (end == NULL && quoted) {
        return NULL;
    }
    end = end == NULL ? begin + strlen(begin) : end;
    *out = (struct log_mark){.key = slice_from(key, (size_t)(at - key)),
                             .begin = (size_t)(begin - format),
                             .end = (size_t)(end - format),
                             .number = !quoted && log_is_integer(begin, end)};
    end += quoted ? 1 : 0;
    return *end == ' ' ? end + 1 : *end == '\0' ? end : NULL;
}

/* Finds the fields in a format string and returns their number. The fields start after the first ":
 * " that is followed by nothing but key=value pairs. */
static size_t log_marks(const char *format, struct log_mark marks[LOG_FIELDS_MAX],
                        size_t *message_end)
{
    for (const char *colon = strstr(format, ": "); colon != NULL; colon = strstr(colon + 2, ": ")) {
        const char *at = colon + 2;
        size_t count = 0;

        while (at != NULL && *at != '\0' && count < LOG_FIELDS_MAX) {
            at = log_take_mark(format, at, &marks[count++]);
        }
        if (at != NULL && *at == '\0' && count > 0) {
            *message_end = (size_t)(colon - format);
            return count;
        }
    }
    return 0;
}

/* Returns how many bytes the first `size` bytes of `format` produce with these arguments. This
 * converts an offset in the format string to the matching offset in the formatted text. */
static size_t log_printed(const char *format, size_t size, va_list arguments)
{
    char head[LOG_TEXT_BYTES_MAX];
    va_list copy;

    memcpy(head, format, size);
    head[size] = '\0';
    va_copy(copy, arguments);
    const int printed = vsnprintf(NULL, 0, head, copy);
    va_end(copy);
    return printed < 0 ? SIZE_MAX : (size_t)printed;
}

/* Splits the event's text into a message and key=value fields, for JSON output and log subscribers.
 * The fields are located in the format string, not in the formatted text, so an untrusted argument
 * cannot forge a field. If the text was truncated, the whole text is used as the message. */
static void log_find_fields(struct log_event *event, struct log_field fields[LOG_FIELDS_MAX],
                            const char *format, va_list arguments)
{
    struct log_mark marks[LOG_FIELDS_MAX];
    const size_t text_size = strlen(event->text);
    size_t message_end = 0;
    const size_t count =
        strlen(format) < LOG_TEXT_BYTES_MAX ? log_marks(format, marks, &message_end) : 0;

    event->message = slice_from(event->text, text_size);
    for (size_t i = 0; i < count; i++) {
        const size_t begin = log_printed(format, marks[i].begin, arguments);
        const size_t end = log_printed(format, marks[i].end, arguments);

        if (end > text_size) {
            return;
        }
        fields[i] = (struct log_field){.key = marks[i].key,
                                       .value = slice_from(event->text + begin, end - begin),
                                       .number = marks[i].number};
    }
    if (count > 0) {
        event->message = slice_from(event->text, log_printed(format, message_end, arguments));
        event->fields = fields;
        event->field_count = count;
    }
}

static void log_tap_notify(const struct log_event *event)
{
    (void)pthread_mutex_lock(&log_tap_lock);
    if (log_tap_call != NULL && (int)event->level >= atomic_load(&log_tap_level)) {
        log_tap_call(log_tap_context, event);
    }
    (void)pthread_mutex_unlock(&log_tap_lock);
}

void log_write(enum log_level level, const char *module, const char *format, ...)
{
    char text[LOG_TEXT_BYTES_MAX];
    struct log_field fields[LOG_FIELDS_MAX];
    struct log_event event = {.level = level, .module = module, .text = text};
    va_list arguments;

    if (!log_enabled(level)) {
        return;
    }
    va_start(arguments, format);
    const int text_size = vsnprintf(text, sizeof(text), format, arguments);
    va_end(arguments);
    if (text_size < 0) {
        return; /* The format is invalid, and there is nowhere to report that. */
    }
    (void)clock_gettime(CLOCK_REALTIME, &event.when); /* This cannot fail for this clock. */
    const bool tapped = (int)level >= atomic_load_explicit(&log_tap_level, memory_order_relaxed);

    if (tapped || log_is_json()) {
        va_start(arguments, format);
        log_find_fields(&event, fields, format, arguments);
        va_end(arguments);
    }
    if (tapped) {
        log_tap_notify(&event);
    }
    if ((int)level >= atomic_load_explicit(&log_level_now, memory_order_relaxed)) {
        log_output(&event);
    }
}
