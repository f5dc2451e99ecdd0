/* Preserves ties and instances when their node is removed without an operator's request.
 *
 * The tie of such an instance is remembered, so that a former primary on a frozen host is still
 * omitted when its agent registers it again.
 *
 * Patroni does not notice that the node with its instance has gone, as long as its session lasts,
 * and does not register again. That node is its own agent, or behind a load balancer whichever
 * server took the registration. The instance is therefore moved to a substitute node, which has no
 * agent and a critical serfHealth check. It cannot stay under the node's name, because a new agent
 * with that name would deregister it. */

#include "server/state/primary/primary_internal.h"

#include <assert.h>
#include <stdlib.h>

#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/primary_check.h"
#include "server/state/tables/catalog_change.h"
#include "server/state/tables/feature_level.h"

#define REMEMBERED_MS (UINT64_C(24) * 3600 * 1000 * PRIMARY_REMEMBERED_DAYS)

static const char remembered_prefix = PRIMARY_RECORD_REMEMBERED;

/* --- remembered ties --- */

struct remembered {
    uint64_t index;   /* The Raft index of the node's removal. */
    uint64_t wall_ms; /* When the leader first saw the record, or 0. */
    struct primary_tie tie;
};

static bool remembered_decode(struct slice value, struct remembered *out)
{
    struct reader it = reader_from(value);

    out->index = reader_u64(&it);
    out->wall_ms = reader_u64(&it);
    return !it.failed && primary_tie_decode(slice_from(it.at, (size_t)(it.end - it.at)), &out->tie);
}

static int remembered_put(struct store_txn *txn, const struct remembered *record)
{
    struct primary_key key;
    struct buffer value = {0};
    const struct slice at = primary_key_remembered(&key, record->tie.node, record->tie.service_id);

    buffer_put_u64(&value, record->index);
    buffer_put_u64(&value, record->wall_ms);
    primary_tie_encode(&value, &record->tie);
    return store_put_buffer(txn, STORE_PRIMARY, at, &value);
}

bool primary_remembered_valid(struct slice key, struct slice value)
{
    struct remembered record;
    struct primary_key own;

    return remembered_decode(value, &record) &&
           slice_equal(key, primary_key_remembered(&own, record.tie.node, record.tie.service_id));
}

int primary_node_recall(struct store_txn *txn, struct slice node, struct slice service_id,
                        struct buffer *bytes, struct primary_tie *out)
{
    struct primary_key key;
    struct remembered record;
    struct slice value;
    const struct slice at = primary_key_remembered(&key, node, service_id);
    int rc = store_get(txn, STORE_PRIMARY, at, &value);

    if (rc != STORE_OK) {
        return rc;
    }
    if (!remembered_decode(value, &record)) {
        return STORE_ECORRUPT;
    }
    *out = record.tie;
    rc = primary_tie_detach(out, bytes);
    if (rc != STORE_OK) {
        return rc;
    }
    return store_delete(txn, STORE_PRIMARY, at);
}

int primary_removal_index(struct store_txn *txn, struct slice node, struct slice service_id,
                          uint64_t *index)
{
    struct primary_key key;
    struct slice value = SLICE_EMPTY;
    const int rc =
        store_get(txn, STORE_PRIMARY, primary_key_remembered(&key, node, service_id), &value);
    struct reader it = reader_from(value);

    *index = reader_u64(&it);
    return store_ignore_missing(rc);
}

static int remembered_visit(struct store_txn *txn, store_visit_each visit, void *context)
{
    return store_visit(txn, STORE_PRIMARY, slice_from(&remembered_prefix, 1), visit, context);
}

static int visit_collect_index(struct store_txn *txn, struct slice key, struct slice value,
                               void *context)
{
    struct reader it = reader_from(value);
    const uint64_t index = reader_u64(&it);

    (void)txn;
    (void)key;
    buffer_append(context, &index, sizeof(index));
    return STORE_OK;
}

static int visit_evict(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    const uint64_t *last_evicted = context;
    struct reader it = reader_from(value);

    if (reader_u64(&it) > *last_evicted) {
        return STORE_OK;
    }
    return store_delete(txn, STORE_PRIMARY, key);
}

static int index_compare(const void *left, const void *right)
{
    const uint64_t a = *(const uint64_t *)left, b = *(const uint64_t *)right;

    return (a > b) - (a < b);
}

/* Forgets the nodes that were removed first, until at most PRIMARY_REMEMBERED_MAX ties are left. */
static int remembered_trim(struct store_txn *txn)
{
    struct buffer bytes = {0};
    int rc = remembered_visit(txn, visit_collect_index, &bytes);
    uint64_t *indexes = (void *)bytes.data;
    const size_t count = bytes.size / sizeof(*indexes);

    if (bytes.failed) {
        rc = STORE_ENOMEM;
    }
    if (rc == STORE_OK && count > PRIMARY_REMEMBERED_MAX) {
        qsort(indexes, count, sizeof(*indexes), index_compare);
        rc = remembered_visit(txn, visit_evict, &indexes[count - PRIMARY_REMEMBERED_MAX - 1]);
    }
    buffer_deinit(&bytes);
    return rc;
}

struct expiry {
    uint64_t wall_ms;
    bool writes;
    bool due;
};

static bool remembered_is_expired(const struct remembered *record, uint64_t wall_ms)
{
    /* A time far in the future comes from a wrong clock, and would never expire. */
    if (record->wall_ms > wall_ms) {
        return record->wall_ms - wall_ms > REMEMBERED_MS;
    }
    return wall_ms - record->wall_ms > REMEMBERED_MS;
}

static int visit_expire(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct expiry *expiry = context;
    struct remembered record;

    if (!remembered_decode(value, &record)) {
        return STORE_ECORRUPT;
    }
    if (record.wall_ms != 0 && !remembered_is_expired(&record, expiry->wall_ms)) {
        return STORE_OK;
    }
    expiry->due = true;
    if (!expiry->writes) {
        return STORE_OK;
    }
    if (record.wall_ms != 0) {
        return store_delete(txn, STORE_PRIMARY, key);
    }
    record.wall_ms = expiry->wall_ms;
    return remembered_put(txn, &record);
}

int primary_expiry_is_due(struct store_txn *txn, uint64_t wall_ms, bool *due)
{
    struct expiry expiry = {.wall_ms = wall_ms};
    const int rc = remembered_visit(txn, visit_expire, &expiry);

    *due = expiry.due;
    return rc;
}

int primary_expire(struct store_txn *txn, uint64_t wall_ms)
{
    return remembered_visit(txn, visit_expire,
                            &(struct expiry){.wall_ms = wall_ms, .writes = true});
}

/* --- substitute nodes --- */

int primary_node_is_substitute(struct store_txn *txn, struct slice node, bool *is)
{
    struct slice stem = node;
    struct catalog_node found;

    *is = false;
    if (!slice_take_suffix(&stem, PRIMARY_SUBSTITUTE_SUFFIX)) {
        return STORE_OK;
    }
    const int rc = catalog_node_get(txn, node, &found);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    return store_ignore_missing(catalog_node_read_retired(txn, &found, is));
}

/* Returns true if the tie describes the current registration of a running member that does not
 * depend on the instance's node. */
static bool tie_outlives_node(unsigned flags)
{
    return (flags & (PRIMARY_LIVE | PRIMARY_REMOTE | PRIMARY_OUTDATED)) ==
           (PRIMARY_LIVE | PRIMARY_REMOTE);
}

int primary_node_review(struct store_txn *txn, struct slice node, bool *needed,
                        struct buffer *obsolete)
{
    struct primary_tie tie;
    struct catalog_scan services;
    struct catalog_service service;
    bool substitute = false;
    int rc = primary_node_is_substitute(txn, node, &substitute);

    *needed = false;
    if (rc != STORE_OK || !substitute) {
        return rc;
    }
    rc = catalog_services_begin(&services, txn, node);
    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && (rc = catalog_services_next(&services, &service)) == STORE_OK) {
        rc = primary_tie_get(txn, node, service.id, &tie);
        if (rc == STORE_OK && tie_outlives_node(tie.flags)) {
            *needed = true;
        } else {
            buffer_put_string(obsolete, service.id);
        }
        rc = store_ignore_missing(rc);
    }
    catalog_scan_end(&services);
    if (obsolete->failed) {
        return STORE_ENOMEM;
    }
    return store_ignore_missing(rc);
}

/* The removal of a node's services. */
struct departure {
    struct store_txn *txn;
    uint64_t index;
    struct slice substitute;
    bool moves_local; /* The instances of the members whose sessions are on the node move too. */
    struct buffer *moving;
};

/* Sets `*survives` if the session of the tie's member outlasts the retirement of its node. */
static int member_survives(struct store_txn *txn, const struct primary_tie *tie, bool *survives)
{
    struct patroni_key key;
    struct session session;
    struct slice prefix, value;
    int rc = STORE_ENOTFOUND;

    if (patroni_leader_key(tie->leader_key, &prefix)) {
        rc = patroni_locked_get(txn, patroni_key(&key, prefix, PATRONI_MEMBERS, tie->member),
                                &value, &session);
    }
    *survives = rc == STORE_OK && session_lives_by_ttl(&session);
    return store_ignore_missing(rc);
}

/* Sets `*blocked` if the instance or its node has a critical check other than serfHealth and the
 * check that Patroni registers. Maintenance mode is such a check. */
static int instance_is_blocked(struct store_txn *txn, const struct primary_tie *tie, bool *blocked)
{
    struct catalog_scan scan;
    struct catalog_check check;
    int rc = catalog_checks_begin(&scan, txn, tie->node);

    *blocked = false;
    if (rc != STORE_OK) {
        return rc;
    }
    while (!*blocked && (rc = catalog_checks_next(&scan, &check)) == STORE_OK) {
        struct slice id = check.id;

        if (!catalog_check_is_critical(&check)) {
            continue;
        }
        if (check.service_id.size == 0) {
            *blocked = !slice_equal_nocase(id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID));
        } else if (slice_equal_nocase(check.service_id, tie->service_id)) {
            *blocked = !slice_take_prefix(&id, SLICE_LITERAL("service:")) ||
                       !slice_equal(id, tie->service_id);
        }
    }
    catalog_scan_end(&scan);
    return store_ignore_missing(rc);
}

/* Sets `*needed` if the tie's member keeps running, and will not register the instance again. */
static int instance_is_needed(const struct departure *departure, const struct primary_tie *tie,
                              bool *needed)
{
    const unsigned local = tie->flags & (PRIMARY_LIVE | PRIMARY_REMOTE | PRIMARY_OUTDATED);
    bool blocked;

    *needed = tie_outlives_node(tie->flags);
    if (!departure->moves_local || local != PRIMARY_LIVE) {
        return STORE_OK;
    }
    const int rc = instance_is_blocked(departure->txn, tie, &blocked);

    if (rc != STORE_OK || blocked) {
        return rc;
    }
    return member_survives(departure->txn, tie, needed);
}

/* Sets `*moves` if the instance must be moved to the substitute node. It loses its checks there,
 * so an instance that they keep out of DNS is not moved. The holder's own check counts only if it
 * got a response, because the node may have failed before that check first passed. */
static int instance_moves(const struct departure *departure, const struct primary_tie *tie,
                          bool *moves)
{
    struct store_txn *txn = departure->txn;
    const struct slice substitute = departure->substitute;
    char id[CATALOG_NAME_BYTES_MAX];
    const struct slice prefix = PRIMARY_MAINTENANCE_PREFIX;
    struct catalog_check check;
    struct catalog_node node;
    bool needed, critical = false;
    int rc = instance_is_needed(departure, tie, &needed);

    *moves = false;
    if (rc != STORE_OK || !needed || !catalog_name_valid(substitute)) {
        return rc;
    }
    if ((tie->flags & PRIMARY_REFUSED) != 0) {
        return STORE_OK;
    }
    assert(prefix.size + tie->service_id.size <= sizeof(id));
    memcpy(id, prefix.data, prefix.size);
    memcpy(id + prefix.size, tie->service_id.data, tie->service_id.size);
    rc = catalog_check_get(txn, tie->node, slice_from(id, prefix.size + tie->service_id.size),
                           &check);
    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    rc = primary_own_check_is_critical(txn, tie, &critical);
    if (rc != STORE_OK || (critical && (tie->flags & PRIMARY_HOLDER) == 0)) {
        return rc;
    }
    /* Never take over a real node that happens to have this name. */
    rc = catalog_node_get(txn, substitute, &node);
    if (rc == STORE_ENOTFOUND) {
        *moves = true;
        return STORE_OK;
    }
    if (rc != STORE_OK) {
        return rc;
    }
    return catalog_node_read_retired(txn, &node, moves);
}

/* Remembers a tie, which must not borrow from the store. If its instance must be moved, appends its
 * ID to departure->moving. */
static int instance_departs(const struct departure *departure, struct primary_tie tie)
{
    struct store_txn *txn = departure->txn;
    struct remembered record = {.index = departure->index, .tie = tie};
    bool moves = false;

    record.tie.flags = 0;
    int rc = remembered_put(txn, &record);

    if (rc != STORE_OK) {
        return rc;
    }
    rc = instance_moves(departure, &tie, &moves);
    if (rc != STORE_OK || !moves) {
        return rc;
    }
    buffer_put_string(departure->moving, tie.service_id);
    /* The moved instance recalls this record, so that it does not wait for another renewal. */
    record.tie.flags = tie.flags & PRIMARY_KEPT;
    record.tie.node = departure->substitute;
    if (departure->moving->failed) {
        return STORE_ENOMEM;
    }
    return remembered_put(txn, &record);
}

/* Appends the encoded ties on `node` to `out` as packed strings. Declared ties are left out,
 * because they return with their instances. */
static int node_copy_ties(struct store_txn *txn, struct slice node, struct buffer *out)
{
    struct primary_scan scan;
    struct primary_tie tie;
    int rc = primary_scan_node(&scan, txn, node);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = primary_scan_next(&scan, &tie)) == STORE_OK) {
        if ((tie.flags & (PRIMARY_DECLARED | PRIMARY_MOVED)) == 0) {
            primary_tie_pack(out, &tie);
        }
    }
    primary_scan_end(&scan);
    if (out->failed) {
        return STORE_ENOMEM;
    }
    return store_ignore_missing(rc);
}

/* Calls instance_departs for each of `ties`, which come from node_copy_ties. */
static int instances_depart(const struct departure *departure, struct slice ties)
{
    for (struct reader it = reader_from(ties); !reader_done(&it);) {
        struct primary_tie tie;
        const bool decoded = primary_tie_decode(reader_string(&it), &tie);

        assert(decoded); /* The scan has decoded the same ties. */
        const int rc = instance_departs(departure, tie);

        if (rc != STORE_OK) {
            return rc;
        }
    }
    return remembered_trim(departure->txn);
}

int primary_node_departs(struct store_txn *txn, uint64_t index, struct slice node, bool retires,
                         struct buffer *substitute, struct buffer *moving)
{
    struct buffer ties = {0};
    enum feature_level level;
    int rc = feature_level_get(txn, &level);

    if (rc != STORE_OK) {
        return rc;
    }
    buffer_append_slice(substitute, node);
    buffer_append_slice(substitute, PRIMARY_SUBSTITUTE_SUFFIX);
    if (substitute->failed) {
        return STORE_ENOMEM;
    }
    const struct departure departure = {.txn = txn,
                                        .index = index,
                                        .substitute = buffer_slice(substitute),
                                        .moves_local = retires && level >= FEATURE_LEVEL_0_9,
                                        .moving = moving};

    rc = node_copy_ties(txn, node, &ties);
    if (rc == STORE_OK && ties.size > 0) {
        rc = instances_depart(&departure, buffer_slice(&ties));
    }
    buffer_deinit(&ties);
    return rc;
}
