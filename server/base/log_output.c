/* Writes log lines to stderr, log files and syslog. A log that cannot be written must not stop the
 * server, so errors are ignored after log_open. */

#include <fcntl.h>
#include <glob.h>
#include <limits.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/json.h"
#include "server/base/log.h"

enum {
    /* maximum number of times per minute that the same warning or error is logged; further repeats
     * are suppressed */
    LOG_REPEATS_MAX = 10,
    LOG_REPEAT_S = 60,
    LOG_REPEAT_SLOTS = 32,
    LOG_DAY_MS = 24 * 3600 * 1000,
};

#define LOG_FIVE_DIGITS "[0-9][0-9][0-9][0-9][0-9]"

struct log_repeat {
    uint64_t hash; /* hash of the event's text */
    time_t since_s;
    unsigned count;
};

/* This lock protects `sinks`, except for `options`, which only log_open writes. */
static pthread_mutex_t log_lock = PTHREAD_MUTEX_INITIALIZER;
static struct {
    bool open;
    struct log_options options;
    char stem[PATH_MAX - 256], ending[64]; /* the parts of a log file name around the timestamp */
    int file, syslog;                      /* file descriptors, or -1 if unused */
    uint64_t file_bytes, file_ms;          /* size and creation time of the current file */
    struct log_repeat repeats[LOG_REPEAT_SLOTS];
} sinks;

/* --- JSON --- */

/* Appends the fields sorted by key, as Consul does. */
static void log_put_fields(struct buffer *out, const struct log_event *event)
{
    const struct log_field *sorted[LOG_FIELDS_MAX];

    for (size_t i = 0; i < event->field_count; i++) {
        size_t slot = i;

        for (; slot > 0 && slice_compare(sorted[slot - 1]->key, event->fields[i].key) > 0; slot--) {
            sorted[slot] = sorted[slot - 1];
        }
        sorted[slot] = &event->fields[i];
    }
    for (size_t i = 0; i < event->field_count; i++) {
        json_member_named(out, sorted[i]->key);
        if (sorted[i]->number) {
            buffer_append_slice(out, sorted[i]->value);
        } else {
            json_put_string(out, sorted[i]->value);
        }
    }
}

void log_format_json(struct buffer *out, const struct log_event *event)
{
    struct tm parts;
    char seconds[32] = "";
    char zone[8] = "";

    if (localtime_r(&event->when.tv_sec, &parts) != NULL) {
        (void)strftime(seconds, sizeof(seconds), "%Y-%m-%dT%H:%M:%S", &parts);
        (void)strftime(zone, sizeof(zone), "%z", &parts);
    }
    buffer_append_char(out, '{');
    json_member_text(out, "@level", log_level_name(event->level));
    json_member_string(out, "@message", event->message);
    json_member_text(out, "@module", event->module);
    /* Convert the UTC offset to Go's "Z07:00" layout. */
    if (strcmp(zone, "+0000") == 0) {
        (void)snprintf(zone, sizeof(zone), "Z");
    } else if (strlen(zone) == 5) {
        memmove(zone + 4, zone + 3, 3);
        zone[3] = ':';
    }
    json_member(out, "@timestamp");
    buffer_printf(out, "\"%s.%06ld%s\"", seconds, event->when.tv_nsec / 1000, zone);
    log_put_fields(out, event);
    buffer_append_text(out, "}\n");
}

bool log_is_json(void)
{
    return sinks.options.json;
}

/* --- Log files --- */

static uint64_t log_ms(const struct timespec *when)
{
    return (uint64_t)when->tv_sec * 1000 + (uint64_t)when->tv_nsec / NS_PER_MS;
}

/* Removes the oldest log files beyond the configured number. It never removes `current`. */
static void file_prune(const char *current)
{
    const size_t kept = 1 + (sinks.options.old_files < 0 ? 0 : (size_t)sinks.options.old_files);
    char pattern[PATH_MAX];
    glob_t found;

    (void)snprintf(pattern, sizeof(pattern),
                   "%s-" LOG_FIVE_DIGITS LOG_FIVE_DIGITS LOG_FIVE_DIGITS "????%s", sinks.stem,
                   sinks.ending);
    if (sinks.options.old_files != 0 && glob(pattern, 0, NULL, &found) == 0) {
        for (size_t i = 0; i + kept < found.gl_pathc; i++) {
            if (strcmp(found.gl_pathv[i], current) != 0) {
                (void)unlink(found.gl_pathv[i]);
            }
        }
        globfree(&found);
    }
}

/* Starts a new log file. On failure, returns false with errno set, and the previous file stays in
 * use. */
static bool file_begin(const struct timespec *when)
{
    char path[PATH_MAX];

    (void)snprintf(path, sizeof(path), "%s-%lld%09ld%s", sinks.stem, (long long)when->tv_sec,
                   when->tv_nsec, sinks.ending);
    const int fd = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0640);

    if (fd < 0) {
        return false;
    }
    if (sinks.file >= 0) {
        (void)close(sinks.file);
    }
    sinks.file = fd;
    sinks.file_bytes = 0;
    sinks.file_ms = log_ms(when);
    file_prune(path);
    return true;
}

static void file_write(const struct log_event *event, struct slice line)
{
    const struct log_options *options = &sinks.options;

    if ((options->rotate_bytes > 0 && sinks.file_bytes >= options->rotate_bytes) ||
        log_ms(&event->when) >=
            sinks.file_ms + (options->rotate_ms > 0 ? options->rotate_ms : LOG_DAY_MS)) {
        (void)file_begin(&event->when);
    }
    sinks.file_bytes += write(sinks.file, line.data, line.size) > 0 ? line.size : 0;
}

/* --- Syslog --- */

int log_facility(const char *name)
{
    static const char *const names[] = {"kern",     "user",   "mail",          "daemon", "auth",
                                        "syslog",   "lpr",    "news",          "uucp",   "cron",
                                        "authpriv", "ftp",    [16] = "local0", "local1", "local2",
                                        "local3",   "local4", "local5",        "local6", "local7"};
    int facility = ARRAY_COUNT(names) - 1;

    while (facility >= 0 && (names[facility] == NULL || strcasecmp(name, names[facility]) != 0)) {
        facility--;
    }
    return facility;
}

/* Sends the line directly to /dev/log, because syslog(3) would block if the syslog daemon hangs.
 * The severities match Consul's. */
static void syslog_write(const struct log_event *event, struct slice line)
{
    static const struct sockaddr_un daemon = {AF_UNIX, "/dev/log"};
    struct buffer message = {0};

    buffer_printf(&message, "<%d>consul[%d]: %.*s",
                  sinks.options.syslog_facility * 8 + 7 - (int)event->level, (int)getpid(),
                  (int)line.size, line.data);
    (void)sendto(sinks.syslog, message.data, message.size, MSG_DONTWAIT | MSG_NOSIGNAL,
                 (const struct sockaddr *)&daemon, sizeof(daemon));
    buffer_deinit(&message);
}

/* --- All outputs --- */

int log_open(const struct log_options *options, struct errmsg *err)
{
    const char *slash = strrchr(options->file, '/');
    const char *name = slash == NULL ? options->file : slash + 1;
    const char *dot = strrchr(name, '.');
    struct timespec now;

    sinks.open = true;
    sinks.options = *options;
    /* Do not keep the caller's string, which is valid only during this call. */
    sinks.options.file = NULL;
    sinks.file = -1;
    sinks.syslog =
        options->syslog_facility < 0 ? -1 : socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (options->file[0] == '\0') {
        return 0;
    }
    (void)snprintf(sinks.stem, sizeof(sinks.stem), "%.*s%s",
                   (int)((dot != NULL ? dot : name + strlen(name)) - options->file), options->file,
                   name[0] == '\0' ? "consul" : "");
    (void)snprintf(sinks.ending, sizeof(sinks.ending), "%s", dot != NULL ? dot : ".log");
    (void)clock_gettime(CLOCK_REALTIME, &now);
    return file_begin(&now)
               ? 0
               : errmsg_set_errno(err, -1, "log_file: cannot write to %.300s", options->file);
}

bool log_is_persisted(void)
{
    return sinks.open && (sinks.file >= 0 || sinks.syslog >= 0);
}

static void log_emit(const struct log_event *event)
{
    char text[LOG_LINE_BYTES_MAX];
    struct buffer json = {0};

    if (sinks.options.json) {
        log_format_json(&json, event);
    }
    const struct slice line =
        sinks.options.json ? buffer_slice(&json) : slice_from(text, log_format(text, event));
    const ssize_t written = write(STDERR_FILENO, line.data, line.size);

    (void)written;
    if (sinks.open && sinks.file >= 0) {
        file_write(event, line);
    }
    if (sinks.open && sinks.syslog >= 0) {
        syslog_write(event, line);
    }
    buffer_deinit(&json);
}

/* Returns how often the event's text has been logged in its current one-minute window, including
 * this time. */
static unsigned log_count(const struct log_event *event)
{
    const uint64_t hash = hash_slice(HASH_INITIAL, slice_from_text(event->text));

    struct log_repeat *repeat = &sinks.repeats[(hash >> 32) % LOG_REPEAT_SLOTS];

    if (repeat->hash != hash || (uint64_t)(event->when.tv_sec - repeat->since_s) >= LOG_REPEAT_S) {
        *repeat = (struct log_repeat){hash, event->when.tv_sec, 0};
    }
    return ++repeat->count;
}

void log_output(const struct log_event *event)
{
    static const char note[] =
        "the previous message is repeating and will be suppressed for up to a minute";

    (void)pthread_mutex_lock(&log_lock);
    const unsigned count = sinks.open && event->level >= LOG_WARN ? log_count(event) : 1;

    if (count <= LOG_REPEATS_MAX) {
        log_emit(event);
    }
    if (count == LOG_REPEATS_MAX) {
        log_emit(&(struct log_event){.level = event->level,
                                     .when = event->when,
                                     .module = event->module,
                                     .text = note,
                                     .message = SLICE_LITERAL(note)});
    }
    (void)pthread_mutex_unlock(&log_lock);
}
