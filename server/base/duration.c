/* Parses and formats durations in Go's syntax. */

#include "server/base/duration.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>

#include "kv/util/ascii.h"
#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"

/* The buffer size for input that is quoted in an error message. */
enum { DURATION_QUOTE_BYTES_MAX = 200 };

#define MISSING_UNIT "time: missing unit in duration"

static const struct duration_unit {
    struct slice name;
    int64_t ns;
} duration_units[] = {
    {{"ns", 2}, 1},
    {{"us", 2}, 1000},
    {{"\xc2\xb5s", 3}, 1000}, /* U+00B5, the micro sign */
    {{"\xce\xbcs", 3}, 1000}, /* U+03BC, the Greek letter mu */
    {{"ms", 2}, NS_PER_MS},
    {{"s", 1}, NS_PER_S},
    {{"m", 1}, 60 * NS_PER_S},
    {{"h", 1}, 3600 * NS_PER_S},
};

/* Quotes `text` as Go's time package does. Control and non-ASCII bytes become \xNN, which keeps an
 * error message on one line. Text that does not fit is truncated. */
static const char *duration_quote(struct slice text, char out[DURATION_QUOTE_BYTES_MAX])
{
    static const char hex[] = "0123456789abcdef";
    size_t at = 0;

    out[at++] = '"';
    for (size_t i = 0; i < text.size && at + 6 < DURATION_QUOTE_BYTES_MAX; i++) {
        const unsigned char c = (unsigned char)text.data[i];

        if (c < ' ' || c >= 0x80) {
            out[at++] = '\\';
            out[at++] = 'x';
            out[at++] = hex[c >> 4];
            out[at++] = hex[c & 15];
            continue;
        }
        if (c == '"' || c == '\\') {
            out[at++] = '\\';
        }
        out[at++] = (char)c;
    }
    out[at++] = '"';
    out[at] = '\0';
    assert(at < DURATION_QUOTE_BYTES_MAX);
    return out;
}

static bool duration_invalid(struct slice text, struct errmsg *err)
{
    char quoted[DURATION_QUOTE_BYTES_MAX];

    return errmsg_fail(err, "time: invalid duration %s", duration_quote(text, quoted));
}

/* Consumes the digits after a decimal point. The fraction is `*value / *scale`. Digits that would
 * overflow `*value` are ignored. */
static void duration_fraction(struct slice *rest, int64_t *value, double *scale)
{
    bool full = false;

    *value = 0;
    *scale = 1;
    while (rest->size > 0 && ascii_is_digit(rest->data[0])) {
        const int64_t digit = rest->data[0] - '0';

        full = full || *value > (INT64_MAX - digit) / 10;
        if (!full) {
            *value = *value * 10 + digit;
            *scale *= 10;
        }
        rest->data++;
        rest->size--;
    }
}

/* Consumes a unit name, which extends to the next digit or decimal point. */
static bool duration_unit(struct slice text, struct slice *rest, int64_t *ns, struct errmsg *err)
{
    struct slice name = {rest->data, 0};
    char quoted[DURATION_QUOTE_BYTES_MAX];
    char quoted_unit[DURATION_QUOTE_BYTES_MAX];

    while (name.size < rest->size && rest->data[name.size] != '.' &&
           !ascii_is_digit(rest->data[name.size])) {
        name.size++;
    }
    if (name.size == 0) {
        return errmsg_fail(err, MISSING_UNIT " %s", duration_quote(text, quoted));
    }
    rest->data += name.size;
    rest->size -= name.size;
    for (size_t i = 0; i < ARRAY_COUNT(duration_units); i++) {
        if (slice_equal(name, duration_units[i].name)) {
            *ns = duration_units[i].ns;
            return true;
        }
    }
    return errmsg_fail(err, "time: unknown unit %s in duration %s",
                       duration_quote(name, quoted_unit), duration_quote(text, quoted));
}

/* Consumes one number with its unit. */
static bool duration_part(struct slice text, struct slice *rest, int64_t *ns, struct errmsg *err)
{
    uint64_t digits = 0;
    int64_t fraction = 0, unit_ns = 1;
    double scale = 1;

    size_t size_before = rest->size;
    if (decimal_span(*rest) > 0 && !decimal_take(rest, INT64_MAX, &digits)) {
        return duration_invalid(text, err);
    }
    const int64_t whole = (int64_t)digits;
    bool has_digits = rest->size != size_before;
    if (slice_take_prefix(rest, SLICE_LITERAL("."))) {
        size_before = rest->size;
        duration_fraction(rest, &fraction, &scale);
        has_digits = has_digits || rest->size != size_before;
    }
    if (!has_digits) {
        return duration_invalid(text, err);
    }
    if (!duration_unit(text, rest, &unit_ns, err)) {
        return false;
    }
    if (whole > INT64_MAX / unit_ns) {
        return duration_invalid(text, err);
    }
    *ns = whole * unit_ns;
    /* Use floating point as Go does, so that "0.3333333333333333333h" gives the same result as in
     * Go. */
    const int64_t fraction_ns = (int64_t)((double)fraction * ((double)unit_ns / scale));
    if (*ns > INT64_MAX - fraction_ns) {
        return duration_invalid(text, err);
    }
    *ns += fraction_ns;
    return true;
}

bool duration_parse(struct slice text, int64_t *ns, struct errmsg *err)
{
    struct slice rest = text;
    int64_t total_ns = 0;
    bool negative = false;

    if (rest.size > 0 && (rest.data[0] == '-' || rest.data[0] == '+')) {
        negative = rest.data[0] == '-';
        rest.data++;
        rest.size--;
    }
    if (rest.size == 0) {
        return duration_invalid(text, err);
    }
    if (rest.size == 1 && rest.data[0] == '0') { /* Zero is the only number that needs no unit. */
        *ns = 0;
        return true;
    }
    while (rest.size > 0) {
        int64_t part_ns = 0;

        if (!duration_part(text, &rest, &part_ns, err)) {
            return false;
        }
        assert(part_ns >= 0);
        if (total_ns > INT64_MAX - part_ns) {
            return duration_invalid(text, err);
        }
        total_ns += part_ns;
    }
    *ns = negative ? -total_ns : total_ns;
    return true;
}

bool duration_lacks_unit(struct slice text)
{
    struct errmsg err;

    return !duration_parse(text, &(int64_t){0}, &err) &&
           slice_starts_with(slice_from_text(err.text), SLICE_LITERAL(MISSING_UNIT));
}

/* Formats `value` / 10^`digits` as a decimal without trailing zeros, followed by `unit`. */
static void duration_format_fraction(char *out, size_t out_bytes, uint64_t value, unsigned digits,
                                     const char *unit)
{
    char fraction[24];
    uint64_t scale = 1;

    for (unsigned i = 0; i < digits; i++) {
        scale *= 10;
    }
    int size = snprintf(fraction, sizeof(fraction), ".%0*" PRIu64, (int)digits, value % scale);
    while (size > 0 && (fraction[size - 1] == '0' || fraction[size - 1] == '.')) {
        size--;
    }
    (void)snprintf(out, out_bytes, "%" PRIu64 "%.*s%s", value / scale, size, fraction, unit);
}

void duration_format(int64_t ns, char *out, size_t out_bytes)
{
    const uint64_t total_ns = ns < 0 ? 0 - (uint64_t)ns : (uint64_t)ns;
    const uint64_t second_ns = NS_PER_S;
    char text[64];

    if (total_ns == 0) {
        (void)snprintf(text, sizeof(text), "0s");
    } else if (total_ns < 1000) {
        (void)snprintf(text, sizeof(text), "%" PRIu64 "ns", total_ns);
    } else if (total_ns < NS_PER_MS) {
        duration_format_fraction(text, sizeof(text), total_ns, 3, "\xc2\xb5s");
    } else if (total_ns < second_ns) {
        duration_format_fraction(text, sizeof(text), total_ns, 6, "ms");
    } else {
        char seconds[32];
        const uint64_t minutes = total_ns / second_ns / 60;

        duration_format_fraction(seconds, sizeof(seconds), total_ns % (60 * second_ns), 9, "s");
        if (minutes == 0) {
            (void)snprintf(text, sizeof(text), "%s", seconds);
        } else if (minutes < 60) {
            (void)snprintf(text, sizeof(text), "%" PRIu64 "m%s", minutes, seconds);
        } else {
            (void)snprintf(text, sizeof(text), "%" PRIu64 "h%" PRIu64 "m%s", minutes / 60,
                           minutes % 60, seconds);
        }
    }
    (void)snprintf(out, out_bytes, "%s%s", ns < 0 ? "-" : "", text);
}

struct duration_text duration_round(uint64_t ms)
{
    static const char *const names[] = {"d", "h", "min", "s"};
    static const double lengths_ms[] = {86400e3, 3600e3, 60e3, 1e3};
    struct duration_text out;
    size_t unit = 0;

    while (unit + 1 < ARRAY_COUNT(names) && (double)ms < 3 * lengths_ms[unit]) {
        unit++;
    }
    (void)snprintf(out.text, sizeof(out.text), "%.*f %s", ms < 950, (double)ms / lengths_ms[unit],
                   names[unit]);
    return out;
}
