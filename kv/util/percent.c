/* Percent-encoding and decoding. */

#include "kv/util/percent.h"

void percent_encode(struct buffer *out, struct slice text, const char *literal)
{
    static const char digits[] = "0123456789ABCDEF";

    for (size_t i = 0; i < text.size; i++) {
        const unsigned char byte = (unsigned char)text.data[i];

        /* strchr would find a NUL at the end of every set. */
        if (byte != '\0' && strchr(literal, byte) != NULL) {
            buffer_append_char(out, text.data[i]);
        } else {
            const char escape[] = {'%', digits[byte >> 4], digits[byte & 15]};

            buffer_append(out, escape, sizeof(escape));
        }
    }
}

bool percent_decode(struct slice text, enum percent_plus plus, char *to, size_t *size)
{
    bool valid = true;
    size_t count = 0;

    for (size_t i = 0; i < text.size; i++) {
        char c = text.data[i];

        if (c == '%') {
            const int high = i + 2 < text.size ? slice_hex(text.data[i + 1]) : -1;
            const int low = i + 2 < text.size ? slice_hex(text.data[i + 2]) : -1;

            if (high < 0 || low < 0) {
                valid = false;
            } else {
                c = (char)(high * 16 + low);
                i += 2;
            }
        } else if (c == '+' && plus == PERCENT_PLUS_IS_SPACE) {
            c = ' ';
        }
        to[count++] = c;
    }
    *size = count;
    return valid;
}

bool percent_decode_append(struct buffer *out, struct slice text, enum percent_plus plus)
{
    char *to = buffer_reserve(out, text.size);
    size_t size = 0;
    const bool valid = to == NULL || percent_decode(text, plus, to, &size);

    out->size += size;
    return valid;
}
