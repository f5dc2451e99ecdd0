/* Expands the placeholders in a message. */

#include "server/base/placeholder.h"

#include <string.h>

#include "server/base/shell.h"

/* Returns the placeholder whose name in braces begins at `at`, or NULL. */
static const struct placeholder *
placeholder_at(const char *at, const struct placeholder *placeholders, size_t count)
{
    if (*at != '{') {
        return NULL;
    }
    for (size_t i = 0; i < count; i++) {
        const size_t size = strlen(placeholders[i].name);

        if (strncmp(at + 1, placeholders[i].name, size) == 0 && at[1 + size] == '}') {
            return &placeholders[i];
        }
    }
    return NULL;
}

static bool begins_optional_part(const char *at)
{
    return *at == '[' && at[strcspn(at, "{]")] == '{';
}

void placeholder_expand(struct buffer *out, const char *message,
                        const struct placeholder *placeholders, size_t count)
{
    bool optional = false; /* An optional part is open. */
    bool complete = true;  /* No placeholder in that part was empty. */
    bool command = false;  /* A backtick is open. */
    bool operands = false; /* That command has its "--". */
    size_t part_start = 0;

    for (const char *at = message; *at != '\0'; at++) {
        const struct placeholder *placeholder = placeholder_at(at, placeholders, count);

        if (placeholder != NULL) {
            if (command) {
                /* Quotes do not keep a program from taking "-name" for an option. */
                if (!operands && at[-1] == ' ' &&
                    slice_starts_with(placeholder->value, SLICE_LITERAL("-"))) {
                    buffer_append_text(out, "-- ");
                    operands = true;
                }
                shell_put_word(out, placeholder->value);
            } else {
                buffer_append_slice(out, placeholder->value);
            }
            complete &= placeholder->value.size > 0;
            at += strlen(placeholder->name) + 1;
        } else if (begins_optional_part(at)) {
            optional = true;
            complete = true;
            part_start = out->size;
        } else if (optional && *at == ']') {
            optional = false;
            if (!complete) {
                out->size = part_start;
            }
        } else {
            command ^= *at == '`';
            operands &= command;
            buffer_append_char(out, *at);
        }
    }
}
