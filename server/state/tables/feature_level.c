/* Storage of the cluster's feature level in STORE_SETTING. */

#include "server/state/tables/feature_level.h"

#include "kv/catalog/primary.h"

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

/* --- entries from before the first level --- */

static int visit_service(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct catalog_service service;
    bool *plain = context;

    (void)txn;
    (void)key;
    *plain &= catalog_service_decode(value, &service) && !primary_concerns(&service);
    return STORE_OK;
}

static int visit_check(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct catalog_check check;
    bool *plain = context;

    (void)txn;
    (void)key;
    *plain &= catalog_check_decode(value, &check) && check.service_id.size == 0;
    return STORE_OK;
}

int feature_level_inspect(struct store_txn *txn, enum feature_level *level, bool *plain)
{
    uint64_t sessions = 0;
    int rc = feature_level_get(txn, level);

    *plain = false;
    if (rc != STORE_OK || *level >= FEATURE_LEVEL_MIN) {
        return rc;
    }
    rc = store_table_count(txn, STORE_SESSION, &sessions);
    *plain = sessions == 0;
    if (rc == STORE_OK) {
        rc = store_visit(txn, STORE_SERVICE, SLICE_EMPTY, visit_service, plain);
    }
    if (rc == STORE_OK) {
        rc = store_visit(txn, STORE_CHECK, SLICE_EMPTY, visit_check, plain);
    }
    return rc;
}
