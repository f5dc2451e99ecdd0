/* Reads the metadata and the ties of the services for readers. */

#include "kv/catalog/readers.h"

#include "kv/catalog/catalog_key.h"
#include "kv/catalog/instance_view.h"

static enum readers_mode mode_parse(struct slice value)
{
    if (slice_equal(value, SLICE_LITERAL("stale"))) {
        return READERS_MODE_STALE;
    }
    if (slice_equal(value, SLICE_LITERAL("none"))) {
        return READERS_MODE_NONE;
    }
    if (slice_equal(value, SLICE_LITERAL("primary"))) {
        return READERS_MODE_PRIMARY;
    }
    return READERS_MODE_UNSET;
}

static bool has_leader_tag(const struct catalog_service *service)
{
    struct reader it = strings_begin(service->tags);
    struct slice tag;

    while (strings_next(&it, &tag)) {
        if (instance_is_leader_tag(tag)) {
            return true;
        }
    }
    return false;
}

bool readers_meta_find(const struct catalog_service *service, struct slice *value)
{
    struct reader it = strings_begin(service->meta);
    struct slice name;

    while (strings_next(&it, &name) && strings_next(&it, value)) {
        if (slice_equal(name, SLICE_LITERAL(READERS_META))) {
            return true;
        }
    }
    return false;
}

enum readers_mode readers_mode_of(const struct catalog_service *service)
{
    struct slice value;

    if (!readers_meta_find(service, &value) || service->id.size > PRIMARY_ID_BYTES_MAX ||
        primary_concerns(service) || has_leader_tag(service)) {
        return READERS_MODE_UNSET;
    }
    return mode_parse(value);
}

void readers_tie_encode(struct buffer *out, const struct primary_tie *tie)
{
    buffer_put_u32(out, tie->flags);
    buffer_put_string(out, tie->node);
    buffer_put_string(out, tie->service_id);
    buffer_put_string(out, tie->service);
    buffer_put_string(out, tie->leader_key);
    buffer_put_string(out, tie->member);
}

bool readers_tie_decode(struct slice bytes, struct primary_tie *out)
{
    struct reader it = reader_from(bytes);

    *out = (struct primary_tie){.holder = SLICE_EMPTY, .address = SLICE_EMPTY};
    out->flags = reader_u32(&it);
    out->node = reader_string(&it);
    out->service_id = reader_string(&it);
    out->service = reader_string(&it);
    out->leader_key = reader_string(&it);
    out->member = reader_string(&it);
    return reader_done(&it) && catalog_name_valid(out->node) && catalog_name_valid(out->service) &&
           catalog_name_valid(out->service_id) && out->service_id.size <= PRIMARY_ID_BYTES_MAX &&
           out->leader_key.size <= PRIMARY_KEY_BYTES_MAX;
}

bool readers_tie_find(struct store_txn *txn, struct slice node, struct slice service_id,
                      struct primary_tie *out)
{
    struct primary_key key;
    struct slice value;
    const struct slice at = primary_key_of_instance(&key, PRIMARY_RECORD_READER, node, service_id);

    return store_find(txn, STORE_PRIMARY, at, &value) &&
           store_require(txn, readers_tie_decode(value, out));
}
