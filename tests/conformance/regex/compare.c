/* Compares the regular expression engine with Go's, on the cases that cases.go prints:
 *
 *     go run tests/conformance/regex/cases.go SEED COUNT | build/dev/tests/regex_compare
 */

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/buffer.h"
#include "server/base/regex/regex.h"

enum { GROUPS = 6 }; /* groupCount in cases.go */

/* Appends the result in the form of cases.go. Returns false if the engine rejects the pattern for
 * a reason that docs/reference/compatibility.md lists. */
static bool put_result(struct buffer *out, struct slice pattern, struct slice text)
{
    struct errmsg err;
    struct slice groups[GROUPS];
    struct regex *capturing = regex_new_capturing(pattern, &err);

    if (capturing == NULL) {
        buffer_append_text(out, "invalid");
        return strstr(err.text, "not supported") == NULL && strstr(err.text, "too large") == NULL;
    }
    struct regex *plain = regex_new(pattern, &err);

    assert(plain != NULL);
    if (!regex_matches(plain, text)) {
        buffer_append_text(out, "no match");
    } else if (regex_capture(capturing, text, groups, GROUPS)) {
        for (size_t i = 0; i < GROUPS; i++) {
            buffer_append_slice(out, groups[i]);
            buffer_append_char(out, '|');
        }
    }
    regex_free(plain);
    regex_free(capturing);
    return true;
}

static bool read_field(char **field)
{
    size_t capacity = 0;

    free(*field);
    *field = NULL;
    return getdelim(field, &capacity, '\0', stdin) > 0;
}

int main(void)
{
    char *pattern = NULL, *text = NULL, *expected = NULL;
    struct buffer result = {0};
    size_t equal = 0, different = 0, unsupported = 0;

    while (read_field(&pattern) && read_field(&text) && read_field(&expected)) {
        buffer_clear(&result);
        if (!put_result(&result, slice_from_text(pattern), slice_from_text(text))) {
            unsupported++;
        } else if (slice_equal(buffer_slice(&result), slice_from_text(expected))) {
            equal++;
        } else {
            different++;
            printf("FAILED `%s` on \"%s\": \"%.*s\", but Go gives \"%s\"\n", pattern, text,
                   (int)result.size, result.data, expected);
        }
    }
    printf("%zu equal, %zu different, %zu unsupported\n", equal, different, unsupported);
    free(pattern);
    free(text);
    free(expected);
    buffer_deinit(&result);
    /* The comparison must not pass because it has no input, or because it skips too much. */
    return different == 0 && equal > 10 * unsupported ? EXIT_SUCCESS : EXIT_FAILURE;
}
