/* Storage of the cluster's feature level in STORE_SETTING. */

#include "server/state/tables/feature_level.h"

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
