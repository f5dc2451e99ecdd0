/* Prints untrusted text for a person to read. */

#include <string.h>

#include "server/cli/core/cli_client.h"

enum { PARAGRAPH_COLUMNS = 100 };

void cli_print_harmless(struct slice text)
{
    const unsigned char *bytes = (const unsigned char *)text.data;

    for (size_t i = 0; i < text.size; i++) {
        const bool c1 = bytes[i] == 0xc2 && i + 1 < text.size && bytes[i + 1] < 0xa0;

        (void)putchar(c1 || bytes[i] < ' ' || bytes[i] == 0x7f ? ' ' : bytes[i]);
        i += c1;
    }
}

void cli_print_paragraph(const char *label, int indent, struct slice text)
{
    const size_t width = (size_t)(PARAGRAPH_COLUMNS - indent);

    for (; text.size > 0; label = "") {
        const char *blank = text.size <= width ? NULL : memrchr(text.data, ' ', width);
        const size_t size = blank == NULL ? text.size : (size_t)(blank - text.data);
        const size_t taken = size + (blank != NULL);

        (void)printf("%*s", indent, label);
        cli_print_harmless(slice_from(text.data, size));
        (void)putchar('\n');
        text = slice_from(text.data + taken, text.size - taken);
    }
}
