/* Encodes the records in a chunk of restore data. */

#include "server/state/tables/restore_record.h"

#include "kv/catalog/catalog_key.h"

void restore_record_put(struct buffer *out, enum store_table table, struct slice key,
                        struct slice value)
{
    buffer_put_u32(out, (uint32_t)key.size + 1);
    buffer_put_u8(out, (uint8_t)table);
    buffer_append_slice(out, key);
    buffer_put_string(out, value);
}

bool restore_record_put_named(struct buffer *out, enum store_table table, struct slice node,
                              struct slice id, struct slice value)
{
    struct catalog_key key;
    const bool valid = catalog_key_begin(&key, node) && (id.size == 0 || catalog_key_add(&key, id));

    if (valid) {
        restore_record_put(out, table, catalog_key_slice(&key), value);
    }
    return valid;
}
