/* Prepares the names in a client's request for the log. */

#include "server/base/redact.h"

#include "kv/util/percent.h"
#include "kv/util/uuid.h"

static bool starts_with_uuid(struct slice text)
{
    struct uuid id;

    return text.size >= UUID_TEXT_BYTES && uuid_parse(slice_from(text.data, UUID_TEXT_BYTES), &id);
}

void redact_uuids(struct buffer *out, struct slice text)
{
    for (size_t at = 0; at < text.size;) {
        if (starts_with_uuid(slice_from(text.data + at, text.size - at))) {
            buffer_append_text(out, REDACTED);
            at += UUID_TEXT_BYTES;
        } else {
            buffer_append_char(out, text.data[at++]);
        }
    }
}

void redact_append(struct buffer *out, struct slice text)
{
    while (text.size > 0 && out->size < REDACT_BYTES_MAX) {
        size_t taken = 1;

        if (text.data[0] == '?' || text.data[0] == '&' ||
            slice_starts_with(text, SLICE_LITERAL("site:"))) {
            buffer_append_text(out, REDACTED);
            return;
        }
        if (starts_with_uuid(text)) {
            buffer_append_text(out, REDACTED);
            taken = UUID_TEXT_BYTES;
        } else {
            percent_encode(out, slice_from(text.data, 1), PERCENT_UNRESERVED "/:");
        }
        text = slice_from(text.data + taken, text.size - taken);
    }
}
