/* Quotes a word for the shell (POSIX.1-2024, Shell Command Language, 2.2). */

#include "server/base/shell.h"

#include <ctype.h>
#include <string.h>

#include "server/base/rune.h"

/* Appends the word in the form $'...', which can escape any byte. */
static void shell_put_escaped(struct buffer *out, struct slice word)
{
    buffer_append_text(out, "$'");
    for (size_t i = 0; i < word.size; i++) {
        const unsigned char c = (unsigned char)word.data[i];

        buffer_printf(out, c >= ' ' && c <= '~' && strchr("\\'`!", c) == NULL ? "%c" : "\\%03o", c);
    }
    buffer_append_char(out, '\'');
}

void shell_put_word(struct buffer *out, struct slice word)
{
    bool plain = word.size > 0;

    for (size_t at = 0; at < word.size;) {
        const uint32_t rune = rune_next(word, &at);

        if (rune < ' ' || (rune >= 0x7f && rune < 0xa0) || rune == RUNE_BAD || rune == '`') {
            shell_put_escaped(out, word);
            return;
        }
        plain &= rune < 0x80 && (isalnum((int)rune) || strchr("+,-./:@_", (int)rune) != NULL);
    }
    if (plain) {
        buffer_append_slice(out, word);
        return;
    }
    buffer_append_char(out, '\'');
    for (size_t i = 0; i < word.size; i++) {
        buffer_printf(out, word.data[i] == '\'' ? "'\\%c'" : "%c", word.data[i]);
    }
    buffer_append_char(out, '\'');
}
