/* Storage of the cluster ID in STORE_SETTING. */

#include "server/state/tables/cluster_id.h"

#include <assert.h>
#include <string.h>

bool cluster_id_find(struct store_txn *txn, struct uuid *out)
{
    struct slice value;

    if (!store_find(txn, STORE_SETTING, CLUSTER_ID_KEY, &value) ||
        !store_require(txn, value.size == UUID_BYTES)) {
        return false;
    }
    memcpy(out->bytes, value.data, UUID_BYTES);
    return true;
}

bool cluster_id_set(struct store_txn *txn, const struct uuid *id)
{
    struct uuid before;

    assert(!uuid_is_zero(id));
    if (cluster_id_find(txn, &before)) {
        return false;
    }
    store_put(txn, STORE_SETTING, CLUSTER_ID_KEY, slice_from((const char *)id->bytes, UUID_BYTES));
    return true;
}
