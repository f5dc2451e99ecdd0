/* Computes the edit distance between two names. */

#include "server/base/spelling.h"

#include <string.h>

#include "kv/util/slice.h"

size_t spelling_distance(const char *a, const char *b)
{
    enum { SPELLING_COMPARED_BYTES = 64 };
    const size_t a_size = strnlen(a, SPELLING_COMPARED_BYTES);
    const size_t b_size = strnlen(b, SPELLING_COMPARED_BYTES);
    size_t row[SPELLING_COMPARED_BYTES + 1];

    for (size_t j = 0; j <= b_size; j++) {
        row[j] = j;
    }
    for (size_t i = 1; i <= a_size; i++) {
        size_t diagonal = row[0];

        row[0] = i;
        for (size_t j = 1; j <= b_size; j++) {
            const size_t above = row[j];
            size_t best = diagonal + (slice_lower(a[i - 1]) != slice_lower(b[j - 1]));

            best = above + 1 < best ? above + 1 : best;
            best = row[j - 1] + 1 < best ? row[j - 1] + 1 : best;
            diagonal = above;
            row[j] = best;
        }
    }
    return row[b_size];
}
