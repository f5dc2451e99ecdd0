/* Prints untrusted text for a person to read. */

#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/param.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/base/log.h"
#include "server/base/rune.h"
#include "server/cli/core/cli_client.h"

enum { COLUMNS_MIN = 40, COLUMNS_DEFAULT = 80, LINES_MIN = 24 };

struct cli_screen cli_screen_of(FILE *stream)
{
    struct winsize size;

    if (ioctl(fileno(stream), TIOCGWINSZ, &size) != 0) {
        return (struct cli_screen){SIZE_MAX, SIZE_MAX};
    }
    /* A serial console does not know its size. */
    if (size.ws_col == 0) {
        size.ws_col = COLUMNS_DEFAULT;
    }
    return (struct cli_screen){MAX(size.ws_col, COLUMNS_MIN), MAX(size.ws_row, LINES_MIN)};
}

/* Returns whether a terminal could take the character for a command. An invalid byte counts,
 * because it may be a C1 control in a terminal that does not use UTF-8. */
static bool is_control(struct slice text, size_t at)
{
    const bool invalid = rune_size(text, at) == 0;
    const uint32_t rune = rune_next(text, &at);

    return invalid || rune < ' ' || (rune >= 0x7f && rune < 0xa0);
}

/* Appends the character at `*at`, or its escape, and advances `*at`. The control characters that a
 * JSON string may contain get JSON's escape, so that JSON keeps its meaning. */
static void put_visible(struct buffer *out, struct slice text, size_t *at)
{
    const size_t start = *at;
    const uint32_t rune = rune_next(text, at);

    if (!is_control(text, start)) {
        buffer_append(out, text.data + start, *at - start);
    } else if (rune >= 0x7f && rune != RUNE_BAD) {
        buffer_printf(out, "\\u%04x", rune);
    } else {
        buffer_printf(out, "\\x%02x", (unsigned char)text.data[start]);
    }
}

/* Appends the formatted text, with the control characters of the arguments escaped. To tell those
 * from the format's own, it formats a second time with a format that has none. The two results
 * differ exactly at the format's control characters. */
static void put_formatted(struct buffer *out, const char *format, va_list arguments)
{
    char *flat = strdup(format), *text = NULL, *twin = NULL;
    va_list again;

    if (flat == NULL) {
        out->failed = true;
        return;
    }
    for (char *at = flat; (at = strpbrk(at, "\n\t")) != NULL;) {
        *at = ' ';
    }
    va_copy(again, arguments);
    const int size = vasprintf(&text, format, arguments);

    out->failed |= size < 0 || vasprintf(&twin, flat, again) != size;
    va_end(again);
    for (size_t at = 0; !out->failed && at < (size_t)size;) {
        if (text[at] != twin[at]) {
            buffer_append_char(out, text[at++]);
        } else {
            put_visible(out, slice_from(text, (size_t)size), &at);
        }
    }
    free(twin);
    free(text);
    free(flat);
}

/* Writes the text and frees it. Returns false if it is incomplete or the write fails. */
static bool flush_to(FILE *stream, struct buffer *text)
{
    const struct slice bytes = buffer_slice(text);
    const bool written = !text->failed && fwrite(bytes.data, 1, bytes.size, stream) == bytes.size;

    buffer_deinit(text);
    return written;
}

void cli_vfprintf(FILE *stream, const char *format, va_list arguments)
{
    struct buffer text = {0};

    if (!isatty(fileno(stream))) {
        (void)vfprintf(stream, format, arguments);
        return;
    }
    put_formatted(&text, format, arguments);
    (void)flush_to(stream, &text);
}

void cli_fprintf(FILE *stream, const char *format, ...)
{
    va_list arguments;

    va_start(arguments, format);
    cli_vfprintf(stream, format, arguments);
    va_end(arguments);
}

static void print_warning(void *context, const struct log_event *event)
{
    (void)context;
    cli_fprintf(stderr, "Warning: %s\n", event->text);
}

void cli_show_warnings(bool shown)
{
    log_level_set(LOG_ERROR);
    if (shown) {
        log_tap_set(print_warning, NULL, LOG_WARN);
    }
}

static bool print_visible(struct slice text, bool lines)
{
    struct buffer out = {0};

    if (!isatty(STDOUT_FILENO)) {
        return fwrite(text.data, 1, text.size, stdout) == text.size;
    }
    for (size_t at = 0; at < text.size;) {
        if (lines && (text.data[at] == '\n' || text.data[at] == '\t')) {
            buffer_append_char(&out, text.data[at++]);
        } else {
            put_visible(&out, text, &at);
        }
    }
    return cli_flush(&out);
}

bool cli_print_lines(struct slice text)
{
    return print_visible(text, true);
}

bool cli_print_bytes(struct slice text)
{
    return print_visible(text, false);
}

/* Returns the blank at which a line of `width` bytes should end, or NULL if there is none or the
 * text fits. A longer word stays whole, because it may be a path that the reader will copy. So does
 * a command, which a backtick at the start of a word opens. */
static const char *line_break(struct slice text, size_t width)
{
    const char *blank = NULL;

    if (text.size <= width) {
        return NULL;
    }
    for (size_t at = 0; at < text.size && (at < width || blank == NULL); at++) {
        if (text.data[at] == ' ') {
            blank = text.data + at;
        } else if (text.data[at] == '`' && (at == 0 || strchr(" (", text.data[at - 1]) != NULL)) {
            const char *end = memchr(text.data + at + 1, '`', text.size - at - 1);

            at = end == NULL ? at : (size_t)(end - text.data);
        }
    }
    return blank;
}

void cli_print_wrapped(FILE *stream, const char *format, va_list arguments)
{
    const size_t width = cli_screen_of(stream).columns;
    struct buffer text = {0};

    if (width == SIZE_MAX) {
        (void)vfprintf(stream, format, arguments);
        return;
    }
    put_formatted(&text, format, arguments);
    buffer_append_char(&text, '\0');
    if (text.failed) {
        buffer_deinit(&text);
        return;
    }
    for (char *line = text.data; *line != '\0'; line += strspn(line, "\n")) {
        const char *blank = line_break(slice_from(line, strcspn(line, "\n")), width);

        if (blank != NULL) {
            line[blank - line] = '\n';
        }
        line += strcspn(line, "\n");
    }
    (void)fputs(text.data, stream);
    buffer_deinit(&text);
}

void cli_say(const char *format, ...)
{
    va_list arguments;

    va_start(arguments, format);
    cli_print_wrapped(stdout, format, arguments);
    va_end(arguments);
}

static void put_harmless(struct buffer *out, struct slice text)
{
    for (size_t at = 0; at < text.size;) {
        const size_t start = at;

        (void)rune_next(text, &at);
        if (is_control(text, start)) {
            buffer_append_char(out, ' ');
        } else {
            buffer_append(out, text.data + start, at - start);
        }
    }
}

/* Appends the text. On a terminal, it is coloured if it is a status (see no-color.org). */
static void put_coloured(struct buffer *out, struct slice text)
{
    static const char *const words[] = {"critical", "ok", "warning"}; /* red, green and yellow */
    const char *no_color = getenv("NO_COLOR"), *terminal = getenv("TERM");
    struct slice word = text;

    (void)slice_take_suffix(&word, SLICE_LITERAL(": "));
    for (size_t i = 0; i < ARRAY_COUNT(words); i++) {
        if (slice_equal_nocase(word, slice_from_text(words[i])) && isatty(STDOUT_FILENO) &&
            (no_color == NULL || no_color[0] == 0) && terminal != NULL &&
            strcmp(terminal, "dumb") != 0) {
            buffer_printf(out, "\033[1;3%zum%.*s\033[0m", i + 1, (int)text.size, text.data);
            return;
        }
    }
    put_harmless(out, text);
}

bool cli_flush(struct buffer *text)
{
    return flush_to(stdout, text);
}

void cli_print_harmless(struct slice text)
{
    struct buffer out = {0};

    put_coloured(&out, text);
    cli_flush(&out);
}

size_t cli_put_paragraph(struct buffer *out, const char *label, int indent, struct slice text)
{
    const size_t columns = cli_screen_of(stdout).columns;
    const size_t width = MIN(columns, CLI_SCREEN_COLUMNS) - MIN(columns, (size_t)indent);
    size_t lines = 0;

    for (; text.size > 0; label = "", lines++) {
        const char *blank = line_break(text, width);
        const size_t size = blank == NULL ? text.size : (size_t)(blank - text.data);
        const size_t taken = size + (blank != NULL);

        buffer_printf(out, "%*s", indent - (int)strlen(label), "");
        put_coloured(out, slice_from_text(label));
        put_harmless(out, slice_from(text.data, size));
        buffer_append_char(out, '\n');
        /* The terminal continues a long command on further lines. */
        lines += size > width ? ((size_t)indent + size - 1) / columns : 0;
        text = slice_from(text.data + taken, text.size - taken);
    }
    return lines;
}

void cli_print_paragraph(const char *label, int indent, struct slice text)
{
    struct buffer out = {0};

    (void)cli_put_paragraph(&out, label, indent, text);
    cli_flush(&out);
}

struct slice cli_runbook_name(const char *path)
{
    struct slice name = slice_from_text(basename(path));

    (void)slice_take_prefix(&name, SLICE_LITERAL("doctor.md#"));
    return slice_from(name.data, strcspn(name.data, ".#"));
}

const char *cli_finding_severity(const json_t *finding)
{
    if (json_object_get(finding, "GroupSeverity") != NULL) {
        return json_get_text(finding, "GroupSeverity");
    }
    return json_get_text(finding, "Severity");
}

size_t cli_put_finding(struct buffer *out, const json_t *finding, struct slice summary)
{
    const char *severity = cli_finding_severity(finding);
    const char *label = strcmp(severity, "warning") == 0 ? "WARNING: " : "NOTE: ";
    const json_t *config = json_object_get(finding, "Lines");
    const struct slice runbook = cli_runbook_name(json_get_text(finding, "Runbook"));
    size_t lines = cli_put_paragraph(out, strcmp(severity, "critical") == 0 ? "CRITICAL: " : label,
                                     CLI_FINDING_INDENT, summary);

    lines +=
        cli_put_paragraph(out, "To do: ", CLI_FINDING_INDENT, json_get_slice(finding, "Advice"));
    /* These lines are to be copied, so they are not wrapped. */
    for (size_t i = 0; i < json_array_size(config); i++) {
        buffer_printf(out, "%*s", CLI_FINDING_INDENT + 2, "");
        put_harmless(out, json_slice(json_array_get(config, i)));
        buffer_append_char(out, '\n');
        lines++;
    }
    if (runbook.size > 0) {
        buffer_printf(out, "%*sproconsul runbook ", CLI_FINDING_INDENT, "Runbook: ");
        put_harmless(out, runbook);
        buffer_append_char(out, '\n');
        lines++;
    }
    return lines;
}

void cli_print_json(const json_t *value)
{
    char *text = json_dumps(value, JSON_INDENT(4) | JSON_REAL_PRECISION(12));

    if (text != NULL) {
        (void)cli_print_lines(slice_from_text(text));
    }
    (void)putchar('\n');
    free(text);
}
