/* Writes a JSON value as YAML. JSON's own syntax would not do: Patroni's parser takes the escape of
 * a character beyond U+FFFF for two characters, and people read and search the file by lines. */

#include <ctype.h>

#include "server/base/rune.h"
#include "server/cli/site/site_internal.h"

/* The result is ASCII, because Patroni reads its file in the encoding of the locale. */
static void put_string(struct buffer *out, struct slice text)
{
    buffer_append_char(out, '"');
    for (size_t at = 0; at < text.size;) {
        const uint32_t rune = rune_next(text, &at);

        if (rune == '"' || rune == '\\') {
            buffer_printf(out, "\\%c", (char)rune);
        } else if (rune >= ' ' && rune <= '~') {
            buffer_append_char(out, (char)rune);
        } else {
            buffer_printf(out, rune > UINT16_MAX ? "\\U%08x" : "\\u%04x", (unsigned)rune);
        }
    }
    buffer_append_char(out, '"');
}

static void put_key(struct buffer *out, const char *key)
{
    static const char *const not_text[] = {"true", "false", "yes", "no", "on", "off", "null", NULL};
    const bool word = islower((unsigned char)key[0]) &&
                      key[strspn(key, "abcdefghijklmnopqrstuvwxyz0123456789_")] == '\0';

    if (word && !slice_is_one_of(slice_from_text(key), not_text)) {
        buffer_append_text(out, key);
    } else {
        put_string(out, slice_from_text(key));
    }
    buffer_append_char(out, ':');
}

/* Appends a value that has no members. */
static void put_scalar(struct buffer *out, const json_t *value)
{
    if (json_is_string(value)) {
        put_string(out, json_slice(value));
    } else if (json_is_real(value)) {
        json_put_double(out, json_real_value(value));
    } else {
        site_put_json(out, value);
    }
}

/* Appends what follows a key or a dash, to the end of its last line. */
static void put_value(struct buffer *out, json_t *value, int indent)
{
    if (json_object_size(value) + json_array_size(value) == 0) {
        buffer_append_char(out, ' ');
        put_scalar(out, value);
        buffer_append_char(out, '\n');
    } else {
        buffer_append_char(out, '\n');
        site_put_yaml(out, value, indent + 2);
    }
}

/* The depth of the recursion is that of the value, which HCL_DEPTH_MAX bounds. */
void site_put_yaml(struct buffer *out, json_t *container, int indent)
{
    const char *key;
    json_t *value;

    json_object_foreach(container, key, value)
    {
        buffer_printf(out, "%*s", indent, "");
        put_key(out, key);
        put_value(out, value, indent);
    }
    for (size_t i = 0; i < json_array_size(container); i++) {
        buffer_printf(out, "%*s-", indent, "");
        put_value(out, json_array_get(container, i), indent);
    }
}
