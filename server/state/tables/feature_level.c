/* Storage of the cluster's feature level in STORE_SETTING. */

#include "server/state/tables/feature_level.h"

#include <endian.h>

#define RISE_KEY SLICE_LITERAL("feature-level-rise")

int feature_level_get(struct store_txn *txn, enum feature_level *out)
{
    struct slice value;
    const int rc = store_get(txn, STORE_SETTING, FEATURE_LEVEL_KEY, &value);

    if (rc == STORE_ENOTFOUND) {
        *out = FEATURE_LEVEL_0_4;
        return STORE_OK;
    }
    if (rc != STORE_OK) {
        return rc;
    }
    if (value.size != 1) {
        return STORE_ECORRUPT;
    }
    *out = (enum feature_level)(uint8_t)value.data[0];
    return STORE_OK;
}

int feature_level_raise(struct store_txn *txn, enum feature_level level)
{
    const char value = (char)level;
    enum feature_level before;
    const int rc = feature_level_get(txn, &before);

    if (rc != STORE_OK || level <= before) {
        return rc;
    }
    return store_put(txn, STORE_SETTING, FEATURE_LEVEL_KEY, slice_from(&value, 1));
}

int feature_level_rise_get(struct store_txn *txn, uint64_t *log_index)
{
    struct slice value;
    const int rc = store_get(txn, STORE_SETTING, RISE_KEY, &value);

    *log_index = 0;
    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    struct reader it = reader_from(value);

    *log_index = reader_u64(&it);
    if (!reader_done(&it)) {
        return STORE_ECORRUPT;
    }
    return STORE_OK;
}

int feature_level_rise_set(struct store_txn *txn, uint64_t log_index)
{
    const uint64_t value = htole64(log_index);

    return store_put(txn, STORE_SETTING, RISE_KEY, slice_from((const char *)&value, sizeof(value)));
}
