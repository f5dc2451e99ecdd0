/* Builds the character classes of regular expressions as lists of ranges. */

#include <assert.h>
#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/base/regex/regex_internal.h"

static void class_put(struct regex_class *class, uint32_t low, uint32_t high)
{
    if (class->count == REGEX_RANGES_MAX) {
        class->full = true;
        return;
    }
    class->ranges[class->count++] = (struct regex_range){low, high};
}

/* Adds the other-case counterparts of the characters in low..high. It takes the part of that range
 * that lies within from..to, and shifts it so that `from` maps to `other`. For example, 'a', 'z'
 * and 'A' map lowercase letters to uppercase. */
static void class_put_moved(struct regex_class *class, uint32_t low, uint32_t high, uint32_t from,
                            uint32_t to, uint32_t other)
{
    const uint32_t first = low > from ? low : from;
    const uint32_t last = high < to ? high : to;

    if (first <= last) {
        class_put(class, first - from + other, last - from + other);
    }
}

void regex_class_add(struct regex_class *class, uint32_t low, uint32_t high)
{
    class_put(class, low, high);
    if (class->folded) {
        class_put_moved(class, low, high, 'a', 'z', 'A');
        class_put_moved(class, low, high, 'A', 'Z', 'a');
        class_put_moved(class, low, high, 'k', 'k', RUNE_KELVIN);
        class_put_moved(class, low, high, 'K', 'K', RUNE_KELVIN);
        class_put_moved(class, low, high, 's', 's', RUNE_LONG_S);
        class_put_moved(class, low, high, 'S', 'S', RUNE_LONG_S);
    }
}

bool regex_class_add_named(struct regex_class *class, struct slice name, bool negated)
{
    static const struct {
        const char *name;
        const char *ranges; /* pairs of the first and last character of each range */
        size_t count;
    } sets[] = {
        {"d", "09", 1},           {"w", "09AZaz__", 4},
        {"s", "\t\n\f\r  ", 3},   {"alnum", "09AZaz", 3},
        {"alpha", "AZaz", 2},     {"ascii", "\0\x7f", 1},
        {"blank", "\t\t  ", 2},   {"cntrl", "\0\x1f\x7f\x7f", 2},
        {"digit", "09", 1},       {"graph", "!~", 1},
        {"lower", "az", 1},       {"print", " ~", 1},
        {"punct", "!/:@[`{~", 4}, {"space", "\t\r  ", 2},
        {"upper", "AZ", 1},       {"word", "09AZaz__", 4},
        {"xdigit", "09AFaf", 3},
    };
    const size_t from = class->count;

    for (size_t i = 0; i < ARRAY_COUNT(sets); i++) {
        if (!slice_equal(name, slice_from_text(sets[i].name))) {
            continue;
        }
        for (size_t j = 0; j < sets[i].count; j++) {
            regex_class_add(class, (unsigned char)sets[i].ranges[2 * j],
                            (unsigned char)sets[i].ranges[2 * j + 1]);
        }
        if (negated) {
            regex_class_normalize(class, from, true);
        }
        return true;
    }
    return false;
}

static int range_compare(const void *a, const void *b)
{
    const struct regex_range *first = a, *second = b;

    return (first->low > second->low) - (first->low < second->low);
}

/* Joins those of the sorted ranges from index `from` onwards that overlap or touch. */
static void class_merge(struct regex_class *class, size_t from)
{
    struct regex_range *ranges = class->ranges;
    const size_t end = class->count;

    class->count = from;
    for (size_t i = from; i < end; i++) {
        if (class->count == from || ranges[i].low > ranges[class->count - 1].high + 1) {
            ranges[class->count++] = ranges[i];
        } else if (ranges[i].high > ranges[class->count - 1].high) {
            ranges[class->count - 1].high = ranges[i].high;
        }
    }
}

/* Replaces the merged ranges from index `from` onwards with the gaps between them. Writing in place
 * is safe, because each range that is read yields at most one gap. */
static void class_complement(struct regex_class *class, size_t from)
{
    const size_t end = class->count;
    uint32_t next = 0; /* the first character after all ranges seen so far */

    class->count = from;
    for (size_t i = from; i < end; i++) {
        const struct regex_range range = class->ranges[i];

        if (range.low > next) {
            class_put(class, next, range.low - 1);
        }
        next = range.high + 1;
    }
    if (next <= RUNE_MAX) {
        class_put(class, next, RUNE_MAX);
    }
}

void regex_class_normalize(struct regex_class *class, size_t from, bool negated)
{
    assert(from <= class->count);
    qsort(class->ranges + from, class->count - from, sizeof(class->ranges[0]), range_compare);
    class_merge(class, from);
    if (negated) {
        class_complement(class, from);
    }
}
