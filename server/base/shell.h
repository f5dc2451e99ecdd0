#ifndef SERVER_BASE_SHELL_H
#define SERVER_BASE_SHELL_H

/* Quotes the arguments of the commands that we print. In a sentence, such a command stands between
 * backticks, and is never wrapped. */

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Appends the untrusted `word` so that a shell reads it as one argument, with the same bytes. An
 * ordinary name gets no quotes. The result has no control character and no backtick. Sets
 * `out->failed` if memory runs out. */
void shell_put_word(struct buffer *out, struct slice word);

#endif
