/* Storage of the cluster's feature level in STORE_SETTING. */

#include "server/state/feature_level.h"

#include "server/state/command_internal.h"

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

bool feature_level_4_differs(struct slice bytes, bool plain_state)
{
    struct command command;

    /* command_apply reports a command that it does not know. */
    if (!command_decode(bytes, &command) || command.type == COMMAND_FEATURE_LEVEL) {
        return false;
    }
    if (!plain_state) {
        return true;
    }
    if (command.type == COMMAND_REGISTER) {
        return command.registration.check_count > 0 ||
               (command.registration.has_service &&
                primary_concerns(&command.registration.service));
    }
    if (command.type == COMMAND_KV) {
        return command.kv.verb == COMMAND_KV_DELETE_PREFIX;
    }
    if (command.type == COMMAND_REAP) {
        return command.tombstone_index > 0;
    }
    return command.type == COMMAND_SESSION_CREATE || command.type == COMMAND_TXN ||
           command.type == COMMAND_RESTORE;
}
