/* Storage of the cluster's feature level in STORE_SETTING. */

#include "server/state/tables/feature_level.h"

#include <endian.h>

#define RISE_KEY SLICE_LITERAL("feature-level-rise")

enum feature_level feature_level_get(struct store_txn *txn)
{
    struct slice value;

    if (store_find(txn, STORE_SETTING, FEATURE_LEVEL_KEY, &value) &&
        store_require(txn, value.size == 1)) {
        return (enum feature_level)(uint8_t)value.data[0];
    }
    return FEATURE_LEVEL_0_4;
}

void feature_level_raise(struct store_txn *txn, enum feature_level level)
{
    const char value = (char)level;

    if (level > feature_level_get(txn)) {
        store_put(txn, STORE_SETTING, FEATURE_LEVEL_KEY, slice_from(&value, 1));
    }
}

uint64_t feature_level_rise_get(struct store_txn *txn)
{
    struct slice value;

    if (store_find(txn, STORE_SETTING, RISE_KEY, &value) &&
        store_require(txn, value.size == sizeof(uint64_t))) {
        struct reader it = reader_from(value);

        return reader_u64(&it);
    }
    return 0;
}

void feature_level_rise_set(struct store_txn *txn, uint64_t log_index)
{
    const uint64_t value = htole64(log_index);

    store_put(txn, STORE_SETTING, RISE_KEY, slice_from((const char *)&value, sizeof(value)));
}
