/* Encodes and decodes the messages of a mirror's subscription. */

#include "server/cluster/feed/feed_message.h"

/* An edit starts with its kind and these flags. */
enum { EDIT_KIND_MASK = 0x3f, EDIT_HAS_DIGEST = 0x40, EDIT_REMOVES = 0x80 };

static void name_put(struct buffer *out, unsigned kind, struct slice name)
{
    assert(name.size <= FEED_NAME_BYTES_MAX);
    buffer_put_u8(out, (uint8_t)kind);
    buffer_put_u8(out, (uint8_t)name.size);
    buffer_append_slice(out, name);
}

static bool name_valid(unsigned kind, struct slice name)
{
    return kind < FEED_KINDS && (kind != FEED_ADDRESSES || slice_equal(name, FEED_ALL));
}

bool feed_edit_put(struct buffer *out, const struct feed_edit *edit)
{
    if (out->size + 2 + edit->name.size + sizeof(edit->digest) > FEED_EDITS_BYTES_MAX) {
        return false;
    }
    name_put(out,
             (unsigned)edit->kind | (edit->removes ? EDIT_REMOVES : 0U) |
                 (edit->digest != 0 ? EDIT_HAS_DIGEST : 0U),
             edit->name);
    if (edit->digest != 0) {
        buffer_put_u64(out, edit->digest);
    }
    return true;
}

bool feed_edit_next(struct reader *it, struct feed_edit *out)
{
    if (it->failed || it->at == it->end) {
        return false;
    }
    const unsigned first = reader_u8(it);

    out->removes = (first & EDIT_REMOVES) != 0;
    out->kind = (enum feed_kind)(first & EDIT_KIND_MASK);
    out->name = reader_bytes(it, reader_u8(it));
    it->failed |= !name_valid(first & EDIT_KIND_MASK, out->name);
    out->digest = (first & EDIT_HAS_DIGEST) != 0 ? reader_u64(it) : 0;
    return !it->failed;
}

bool feed_edits_valid(struct slice edits)
{
    struct reader it = reader_from(edits);
    struct feed_edit edit;

    it.failed = edits.size > FEED_EDITS_BYTES_MAX;
    while (feed_edit_next(&it, &edit)) {
    }
    return !it.failed;
}

void feed_head_put(struct buffer *out, const struct feed_head *head)
{
    buffer_put_u64(out, head->subscription);
    buffer_put_u64(out, head->position);
    buffer_put_u64(out, head->index);
    buffer_put_u8(out, head->more);
}

void feed_section_put(struct buffer *out, const struct feed_section *section)
{
    buffer_put_u8(out, (uint8_t)section->type);
    name_put(out, section->kind, section->name);
    buffer_put_u64(out, section->digest);
    buffer_put_string(out, section->removed);
    buffer_put_string(out, section->added);
}

bool feed_section_next(struct reader *it, struct feed_section *out)
{
    while (!it->failed && it->at < it->end) {
        const unsigned type = reader_u8(it);
        const unsigned kind = reader_u8(it);

        out->type = (enum feed_section_type)type;
        out->kind = (enum feed_kind)kind;
        out->name = reader_bytes(it, reader_u8(it));
        out->digest = reader_u64(it);
        out->removed = reader_string(it);
        out->added = reader_string(it);
        if (type < FEED_SECTION_TYPES) {
            it->failed |= !name_valid(kind, out->name);
            return !it->failed;
        }
        it->failed |= (type & FEED_REQUIRED) != 0;
    }
    return false;
}

bool feed_response_get(struct slice response, struct feed_head *head, struct reader *sections)
{
    struct reader it = reader_from(response);
    struct feed_section section;

    head->subscription = reader_u64(&it);
    head->position = reader_u64(&it);
    head->index = reader_u64(&it);
    head->more = reader_u8(&it) != 0;
    *sections = it;
    while (feed_section_next(&it, &section)) {
    }
    return !it.failed && head->index != 0;
}
