#ifndef SERVER_BASE_PLACEHOLDER_H
#define SERVER_BASE_PLACEHOLDER_H

/* Fills in the messages of `doctor`, `status`, `explain` and the journal. Their tables share one
 * syntax:
 *
 * - {Name} stands for the value of the placeholder with that name.
 * - A command stands between `backticks`. There, a value is one argument (shell_put_word).
 *   The options come first, and one with a value is written as -option={Name}.
 * - Text in [brackets] is omitted if a placeholder in it is empty. Brackets do not nest, and are
 *   ordinary text if they enclose no placeholder. */

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

struct placeholder {
    const char *name; /* without the braces */
    struct slice value;
};

/* Appends `message` to `out`, with the values of the `count` placeholders. Borrows all arguments.
 * Values are not expanded again, so they may be untrusted. An unknown name stays in its braces. If
 * memory runs out, out->failed is set. */
void placeholder_expand(struct buffer *out, const char *message,
                        const struct placeholder *placeholders, size_t count);

#endif
