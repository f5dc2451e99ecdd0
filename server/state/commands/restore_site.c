/* Gathers the facts about a site from its records, and decides what it keeps in a restore. */

#include "server/state/commands/restore_site.h"

#include <string.h>

#include "server/state/commands/migration.h"
#include "server/state/tables/acl_replication.h"
#include "server/state/tables/autopilot.h"
#include "server/state/tables/cluster_id.h"
#include "server/state/tables/feature_level.h"
#include "server/state/tables/site_token.h"

static void setting_add(struct restore_site *site, struct slice key, struct slice value)
{
    struct autopilot_config autopilot;
    struct migration_record migration;

    if (slice_equal(key, CLUSTER_ID_KEY) && value.size == UUID_BYTES) {
        memcpy(site->id.bytes, value.data, UUID_BYTES);
    } else if (slice_equal(key, FEATURE_LEVEL_KEY) && value.size == 1) {
        site->level = (uint8_t)value.data[0];
    } else if (slice_equal(key, AUTOPILOT_KEY) && autopilot_record_decode(value, &autopilot)) {
        site->min_quorum = autopilot.min_quorum;
    } else if (slice_equal(key, MIGRATION_KEY) && migration_decode(value, &migration)) {
        site->migrating = migration.phase == MIGRATION_STANDBY ||
                          migration.phase == MIGRATION_SWITCHING ||
                          migration.phase == MIGRATION_RETURNED;
    } else if (slice_equal(key, ACL_SOURCE_KEY)) {
        site->secondary = true;
    }
}

/* Returns true for the records that new servers get from their configuration or by a bootstrap. */
static bool acl_is_initial(const struct acl_record *record)
{
    if (record->kind != ACL_TOKEN) {
        return slice_equal(record->id, SLICE_LITERAL(ACL_MANAGEMENT_ID)) ||
               slice_equal(record->id, SLICE_LITERAL(ACL_READ_ONLY_ID));
    }
    return slice_equal(record->id, SLICE_LITERAL(ACL_ANONYMOUS_ID)) ||
           site_token_id_is_reserved(record->id) || record->expires_ms == ACL_REVOKED_MS ||
           slice_equal(record->description, SLICE_LITERAL(ACL_INITIAL_DESCRIPTION)) ||
           slice_equal(record->description, SLICE_LITERAL(ACL_BOOTSTRAP_DESCRIPTION));
}

void restore_site_add(struct restore_site *site, enum store_table table, struct slice key,
                      struct slice value)
{
    struct acl_record record;

    if (table == STORE_SETTING) {
        setting_add(site, key, value);
    } else if (table == STORE_SESSION || table == STORE_LOCK_DELAY) {
        site->has_sessions = true;
    } else if (table == STORE_ACL && acl_decode(value, &record) && !acl_is_initial(&record)) {
        site->has_local_tokens |= record.local;
        site->has_global_acls |= !record.local;
    }
}

/* A rebuilt secondary datacenter gets its copies before anybody can restore its local tokens, so
 * the copies alone do not show that it is in use. */
static bool acls_are_in_use(const struct restore_site *site)
{
    return site->has_local_tokens ||
           (site->has_global_acls && (!site->secondary || site->has_sessions));
}

struct restore_site restore_site_read(struct store_txn *txn)
{
    struct restore_site site = {.has_sessions = store_table_count(txn, STORE_SESSION) > 0 ||
                                                store_table_count(txn, STORE_LOCK_DELAY) > 0};
    struct store_scan scan;
    struct slice key, value;

    store_scan_begin(&scan, txn, STORE_SETTING, SLICE_EMPTY);
    while (store_scan_next(&scan, &key, &value)) {
        restore_site_add(&site, STORE_SETTING, key, value);
    }
    store_scan_end(&scan);
    store_scan_begin(&scan, txn, STORE_ACL, SLICE_EMPTY);
    while (!acls_are_in_use(&site) && store_scan_next(&scan, &key, &value)) {
        restore_site_add(&site, STORE_ACL, key, value);
    }
    store_scan_end(&scan);
    return site;
}

bool restore_site_is_same(const struct restore_site *a, const struct restore_site *b)
{
    return !uuid_is_zero(&a->id) && uuid_equal(&a->id, &b->id);
}

struct restore_keeps restore_keeps(const struct restore_site *site, struct restore_options options)
{
    /* During a migration, the copy from Consul is newer than the state that it replaces. */
    if (site->migrating) {
        return (struct restore_keeps){0};
    }
    if (site->level < FEATURE_LEVEL_1_3) {
        return (struct restore_keeps){.patroni = true};
    }
    /* A site that has saved the backup is not new, however empty it looks. Whatever it lacks has
     * ended or been deleted since. */
    return (struct restore_keeps){.patroni = true,
                                  .sessions = options.own_backup || site->has_sessions,
                                  .acls = !options.replaces_acls &&
                                          (options.own_backup || acls_are_in_use(site))};
}
