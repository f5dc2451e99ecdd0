/* Edits the staged records of a restore, so that no Patroni cluster goes back in time.
 *
 * A backup does not contain the databases that Patroni's keys describe. An old "leader" or "sync"
 * key makes Patroni promote a member that lacks committed rows, and an old instance makes DNS name
 * a former primary. Such records are "spared": the backup's are dropped, and the current ones are
 * staged in their place. See docs/how-to/backup.md#what-happens-to-patroni. */

#include "kv/catalog/catalog_key.h"
#include "kv/util/macros.h"
#include "server/state/commands/restore_internal.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/claim.h"
#include "server/state/tables/feature_level.h"
#include "server/state/tables/key_history.h"

/* These sets are kept in STORE_STAGED, under the numbers of tables that no backup transfers. */
#define KNOWN_CLUSTERS STORE_INDEX
#define LOST_CLUSTERS STORE_TOMBSTONE /* Only the backup has their configuration. */
#define SPARED_SESSIONS STORE_SESSION_KEY
#define SPARED_NODES STORE_SESSION_NODE

/* With this "status" key, every member exceeds maximum_lag_on_failover, so Patroni promotes none
 * even if the cluster is resumed too early. A manual failover ignores the lag, and the new leader
 * overwrites the key. */
#define STATUS_UNKNOWN SLICE_LITERAL("{\"optime\":9223372036854775807}")

/* The visit of one table. */
struct pass {
    struct store_txn *txn;
    uint64_t index;
    enum store_table table;
    bool keeps_sessions;
    bool staged; /* The visited record is the backup's. */
    struct restore_edits edits;
    struct buffer created; /* The keys that the plan may lack, as strings. */
};

typedef void (*pass_visit)(struct pass *pass, struct slice key, struct slice value);

/* The fences' keys must not go back in time either. Without the record, a member is promoted as if
 * the primary had stopped. An old one names another owner, or a shorter delay. */
static bool key_split(struct store_txn *txn, struct slice key, struct slice *prefix,
                      struct slice *suffix)
{
    return patroni_own_key_split(key, prefix, suffix) ||
           (patroni_key_split(key, prefix, suffix) && feature_level_get(txn) >= FEATURE_LEVEL_1_4);
}

static bool is_known(struct pass *pass, struct slice prefix)
{
    return restore_is_staged(pass->txn, KNOWN_CLUSTERS, prefix);
}

static bool is_cluster(struct pass *pass, struct slice prefix)
{
    return is_known(pass, prefix) || restore_is_staged(pass->txn, LOST_CLUSTERS, prefix);
}

/* Returns true if the locks below `prefix` stay as they are. What follows from them must too. */
static bool keeps_locks(struct pass *pass, struct slice prefix)
{
    return pass->keeps_sessions || is_cluster(pass, prefix);
}

static void spare(struct pass *pass, struct slice key, struct slice value)
{
    restore_record_put(pass->staged ? &pass->edits.drops : &pass->edits.puts, pass->table, key,
                       value);
}

static void spare_node(struct pass *pass, struct slice name)
{
    /* A stored name is valid. */
    (void)restore_record_put_named(&pass->edits.puts, SPARED_NODES, name, SLICE_EMPTY, SLICE_EMPTY);
}

/* --- keys and sessions --- */

/* A leader writes a missing configuration from its own copy. */
static bool cluster_is_known(struct store_txn *txn, struct slice prefix)
{
    struct kv_entry entry;

    return patroni_find(txn, prefix, PATRONI_CONFIG, SLICE_EMPTY, &entry) ||
           patroni_find(txn, prefix, PATRONI_LEADER, SLICE_EMPTY, &entry);
}

static void find_cluster(struct pass *pass, struct slice key, struct slice value)
{
    struct kv_entry entry;
    struct slice prefix;

    if (!kv_entry_decode(key, value, &entry) || !patroni_initializes(&entry, &prefix)) {
        return;
    }
    const bool known = cluster_is_known(pass->txn, prefix);

    restore_record_put(&pass->edits.puts, known ? KNOWN_CLUSTERS : LOST_CLUSTERS, prefix,
                       SLICE_EMPTY);
}

static void put_entry(struct pass *pass, struct slice key, struct slice value)
{
    const struct kv_entry entry = {
        .value = value, .create_index = pass->index, .modify_index = pass->index};
    struct buffer record = {0};

    kv_entry_encode(&record, &entry);
    restore_record_put(&pass->edits.puts, STORE_KV, key, store_bytes(pass->txn, &record));
    buffer_put_string(&pass->created, key);
    buffer_deinit(&record);
}

static void visit_entry(struct pass *pass, struct slice key, struct slice value)
{
    struct kv_entry entry;
    struct slice prefix, suffix;
    struct patroni_key status;

    if (!key_split(pass->txn, key, &prefix, &suffix) || !is_cluster(pass, prefix) ||
        !kv_entry_decode(key, value, &entry)) {
        return;
    }
    const bool lost = pass->staged && restore_is_staged(pass->txn, LOST_CLUSTERS, prefix);

    if (lost && slice_equal(suffix, PATRONI_CONFIG)) {
        struct buffer config = {0};

        patroni_config_pause(&config, entry.value);
        put_entry(pass, key, store_bytes(pass->txn, &config));
        buffer_deinit(&config);
    } else if (lost && slice_equal(suffix, PATRONI_INITIALIZE)) {
        put_entry(pass, patroni_key(&status, prefix, PATRONI_STATUS, SLICE_EMPTY), STATUS_UNKNOWN);
    } else if (!lost || !slice_equal(suffix, PATRONI_HISTORY)) {
        spare(pass, key, value);
        restore_record_put(&pass->edits.puts, SPARED_SESSIONS,
                           slice_from((const char *)entry.session.bytes, UUID_BYTES), SLICE_EMPTY);
    }
}

/* A cluster that keeps its keys gets no history from the backup, which may have erased values. */
static void visit_history(struct pass *pass, struct slice key, struct slice value)
{
    struct slice prefix;

    if (key_history_concerns(key, &prefix) &&
        (pass->staged ? is_known(pass, prefix) : is_cluster(pass, prefix))) {
        spare(pass, key, value);
    }
}

/* A session needs its node and its checks, and ends if one of those turns critical. The backup's
 * sessions are not dropped here, because other records may refer to them. */
static void visit_session(struct pass *pass, struct slice key, struct slice value)
{
    struct session session;
    const bool spared = (pass->keeps_sessions && !pass->staged) ||
                        restore_is_staged(pass->txn, SPARED_SESSIONS, key);

    if (spared && session_decode(value, &session)) {
        spare_node(pass, session.node);
        restore_record_put(&pass->edits.puts, STORE_SESSION, key, value);
    }
}

/* --- ties and claims --- */

static void visit_primary(struct pass *pass, struct slice key, struct slice value)
{
    const char kind = key.data[0];
    struct primary_tie tie;
    struct slice prefix, suffix;

    /* A remembered tie keeps a former primary out of DNS when its removed node returns. */
    if (kind == PRIMARY_RECORD_REMEMBERED && !pass->staged) {
        spare(pass, key, value);
    }
    if (kind == PRIMARY_RECORD_TIE && primary_tie_decode(value, &tie) &&
        patroni_leader_key(tie.leader_key, &prefix) && keeps_locks(pass, prefix)) {
        spare_node(pass, tie.node);
        spare(pass, key, value);
    } else if ((kind == PRIMARY_RECORD_UNTRUSTED || kind == PRIMARY_RECORD_LOCAL) &&
               patroni_own_key_split(slice_from(key.data + 1, key.size - 1), &prefix, &suffix) &&
               keeps_locks(pass, prefix)) {
        spare(pass, key, value);
    }
}

static void visit_claim(struct pass *pass, struct slice key, struct slice value)
{
    struct claim claim;

    if (claim_decode(key, value, &claim) &&
        restore_is_staged(pass->txn, KNOWN_CLUSTERS, claim.prefix)) {
        spare(pass, key, value);
    }
}

/* --- the members' hosts --- */

/* The backup's nodes are not dropped either. If a spared node had another name in the backup, that
 * record loses its ID, which must be unique. */
static void visit_node(struct pass *pass, struct slice key, struct slice value)
{
    struct catalog_node node;
    struct catalog_key id;
    struct slice owner;

    if (!pass->staged && restore_is_staged(pass->txn, SPARED_NODES, key)) {
        spare(pass, key, value);
    } else if (pass->staged && catalog_node_decode(value, &node) &&
               catalog_key_begin(&id, node.id) &&
               store_find(pass->txn, STORE_NODE_ID, catalog_key_slice(&id), &owner) &&
               restore_is_staged(pass->txn, SPARED_NODES, owner)) {
        struct buffer record = {0};

        node.id = SLICE_EMPTY;
        catalog_node_encode(&record, &node);
        restore_record_put(&pass->edits.puts, STORE_NODE, key, store_bytes(pass->txn, &record));
        buffer_deinit(&record);
    }
}

/* Makes a check critical if it follows a session. Only the spared nodes have any. */
static void fail_session_check(struct pass *pass, struct slice key, struct slice value)
{
    struct catalog_check check;
    struct buffer record = {0};

    if (catalog_check_decode(value, &check) && session_check_is(&check)) {
        check.status = SLICE_LITERAL("critical");
        catalog_check_encode(&record, &check);
        restore_record_put(&pass->edits.puts, STORE_CHECK, key, store_bytes(pass->txn, &record));
        buffer_deinit(&record);
    }
}

/* Visits a service or a check, whose key is the node, a NUL and the ID. */
static void visit_registration(struct pass *pass, struct slice key, struct slice value)
{
    const struct slice node = slice_from(key.data, strnlen(key.data, key.size));
    struct slice rest = key;

    /* The leader removes a node that has not returned only if it has a serfHealth check. */
    if (pass->staged && pass->table == STORE_CHECK &&
        slice_take_suffix(&rest, SLICE_LITERAL("\0serfhealth"))) {
        return;
    }
    if (restore_is_staged(pass->txn, SPARED_NODES, node)) {
        spare(pass, key, value);
    } else if (pass->keeps_sessions && pass->staged && pass->table == STORE_CHECK) {
        fail_session_check(pass, key, value);
    }
}

/* --- passes --- */

bool restore_is_patroni_key(struct store_txn *txn, struct slice key)
{
    return key_split(txn, key, &(struct slice){0}, &(struct slice){0});
}

bool restore_keeps_patroni_key(struct store_txn *txn, struct slice key)
{
    struct patroni_key name;
    struct kv_entry entry;
    struct slice prefix, suffix;

    return key_split(txn, key, &prefix, &suffix) &&
           kv_find(txn, patroni_key(&name, prefix, PATRONI_INITIALIZE, SLICE_EMPTY), &entry) &&
           patroni_initializes(&entry, &(struct slice){0}) && cluster_is_known(txn, prefix);
}

static void pass_collect(struct pass *pass, pass_visit visit, struct slice keys, bool staged)
{
    struct reader it = reader_from(keys);
    struct slice key, value;

    pass->staged = staged;
    while (store_ok(pass->txn) && strings_next(&it, &key)) {
        if (pass->table == STORE_KV && !restore_is_patroni_key(pass->txn, key)) {
            continue;
        }
        const bool found = staged ? restore_staged_find(pass->txn, pass->table, key, &value)
                                  : store_find(pass->txn, pass->table, key, &value);

        if (found) {
            visit(pass, key, value);
        }
    }
}

/* The current records are visited last, so that they replace the backup's. */
static void pass_run(struct pass *pass, pass_visit visit, struct buffer *keys)
{
    struct store_txn *txn = pass->txn;

    pass_collect(pass, visit, buffer_slice(keys), true);
    pass_collect(pass, visit, buffer_slice(keys), false);
    buffer_append_slice(keys, store_bytes(txn, &pass->created));
    store_require_memory(txn, !keys->failed);
    restore_edits_apply(txn, &pass->edits);
    buffer_deinit(&pass->created);
}

void restore_spare_patroni(struct store_txn *txn, uint64_t index, bool keeps_sessions,
                           struct buffer keys[STORE_TABLE_COUNT])
{
    /* Each pass fills the sets that the later ones read. */
    static const struct {
        enum store_table table;
        pass_visit visit;
    } passes[] = {
        {STORE_KV, find_cluster},           {STORE_KV, visit_entry},
        {STORE_KEY_HISTORY, visit_history}, {STORE_SESSION, visit_session},
        {STORE_PRIMARY, visit_primary},     {STORE_CLAIM, visit_claim},
        {STORE_NODE, visit_node},           {STORE_SERVICE, visit_registration},
        {STORE_CHECK, visit_registration},
    };

    for (size_t i = 0; i < ARRAY_COUNT(passes); i++) {
        struct pass pass = {
            .txn = txn, .index = index, .table = passes[i].table, .keeps_sessions = keeps_sessions};

        pass_run(&pass, passes[i].visit, &keys[pass.table]);
    }
}
