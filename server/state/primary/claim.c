/* Maintains the claims of Patroni members. A record's key is the state, the size and text of the
 * cluster's prefix, and the member's name. Its value is the time, the node and the address. */

#include "server/state/primary/claim.h"

#include "kv/util/macros.h"
#include "server/state/patroni/patroni_read.h"

enum { CLAIM_KEY_HEAD_BYTES = 3 };

/* --- records --- */

/* Builds a record's key in `key`. If the names are too long, the result matches no record. */
static struct slice claim_key(struct primary_key *key, enum claim_state state, struct slice prefix,
                              struct slice member)
{
    key->data[0] = CLAIM_NONE;
    key->size = 1;
    if (prefix.size + member.size <= PRIMARY_KEY_BYTES_MAX) {
        key->data[0] = (char)state;
        key->data[1] = (char)prefix.size;
        key->data[2] = (char)(prefix.size >> 8);
        memcpy(key->data + CLAIM_KEY_HEAD_BYTES, prefix.data, prefix.size);
        memcpy(key->data + CLAIM_KEY_HEAD_BYTES + prefix.size, member.data, member.size);
        /* Without a prefix, the key is the start of all records in this state. */
        if (prefix.size > 0) {
            key->size = CLAIM_KEY_HEAD_BYTES + prefix.size + member.size;
        }
    }
    return slice_from(key->data, key->size);
}

static void claim_encode(struct buffer *out, const struct claim *claim)
{
    buffer_put_u64(out, claim->since_ms);
    buffer_put_string(out, journal_cut(claim->node));
    buffer_put_string(out, journal_cut(claim->address));
}

bool claim_decode(struct slice key, struct slice value, struct claim *out)
{
    struct reader name = reader_from(key), it = reader_from(value);

    out->state = (enum claim_state)reader_u8(&name);
    const size_t low = reader_u8(&name);

    out->prefix = reader_bytes(&name, low | (size_t)reader_u8(&name) << 8);
    out->member = reader_bytes(&name, (size_t)(name.end - name.at));
    out->since_ms = reader_u64(&it);
    out->node = reader_string(&it);
    out->address = reader_string(&it);
    return reader_done(&name) && reader_done(&it) && out->prefix.size > 0 &&
           out->prefix.size + PATRONI_MEMBERS.size + out->member.size <= PRIMARY_KEY_BYTES_MAX &&
           out->state >= CLAIM_SILENT && out->state <= CLAIM_FORMER &&
           (out->member.size == 0) == (out->state == CLAIM_REPLICATED) &&
           out->node.size <= JOURNAL_TEXT_BYTES_MAX && out->address.size <= JOURNAL_TEXT_BYTES_MAX;
}

bool claim_record_valid(struct slice key, struct slice value)
{
    return claim_decode(key, value, &(struct claim){0});
}

int claim_scan_begin(struct primary_scan *scan, struct store_txn *txn, enum claim_state state,
                     struct slice prefix)
{
    return store_scan_begin(&scan->scan, txn, STORE_CLAIM,
                            claim_key(&scan->prefix, state, prefix, SLICE_EMPTY));
}

int claim_scan_next(struct primary_scan *scan, struct claim *out)
{
    struct slice key, value;
    const int rc = store_scan_next(&scan->scan, &key, &value);

    if (rc == STORE_OK && !claim_decode(key, value, out)) {
        return STORE_ECORRUPT;
    }
    return rc;
}

int claim_find(struct store_txn *txn, enum claim_state state, struct slice prefix,
               struct slice member)
{
    struct primary_key key;
    struct slice value;

    return store_get(txn, STORE_CLAIM, claim_key(&key, state, prefix, member), &value);
}

/* Reports a change of a cluster's claims, so that its status is evaluated again. */
static void claims_note(struct store_txn *txn, struct slice prefix)
{
    struct patroni_key key;

    store_note(txn, STORE_TOPIC_PATRONI, patroni_key(&key, prefix, PATRONI_LEADER, SLICE_EMPTY));
}

/* Deletes the first record, which is the least important one. */
static int claims_drop_first(struct store_txn *txn)
{
    struct primary_scan scan;
    struct primary_key bytes;
    struct claim first;
    int rc = store_scan_begin(&scan.scan, txn, STORE_CLAIM, SLICE_EMPTY);

    if (rc != STORE_OK) {
        return rc;
    }
    rc = claim_scan_next(&scan, &first);
    if (rc != STORE_OK) {
        primary_scan_end(&scan);
        return rc;
    }
    const struct slice key = claim_key(&bytes, first.state, first.prefix, first.member);

    claims_note(txn, first.prefix);
    primary_scan_end(&scan);
    return store_delete(txn, STORE_CLAIM, key);
}

/* Drops the least important records until one more fits. */
static int claims_trim(struct store_txn *txn)
{
    uint64_t count;
    int rc = store_table_count(txn, STORE_CLAIM, &count);

    for (; rc == STORE_OK && count >= CLAIMS_MAX; count--) {
        rc = claims_drop_first(txn);
    }
    return rc;
}

/* Like claim_replace. `value` is the encoded claim. */
static int claim_replace_encoded(struct store_txn *txn, enum claim_state before,
                                 const struct claim *claim, struct slice value)
{
    struct primary_key key;
    int rc;

    claims_note(txn, claim->prefix);
    if (before == CLAIM_NONE) {
        rc = claims_trim(txn);
    } else {
        rc = store_delete(txn, STORE_CLAIM, claim_key(&key, before, claim->prefix, claim->member));
    }
    if (rc != STORE_OK || claim->state == CLAIM_NONE) {
        return rc;
    }
    return store_put(txn, STORE_CLAIM, claim_key(&key, claim->state, claim->prefix, claim->member),
                     value);
}

/* Replaces the member's record in the state `before` with `claim`. Either state may be CLAIM_NONE.
 * The claim's node and address may borrow from the store. */
static int claim_replace(struct store_txn *txn, enum claim_state before, const struct claim *claim)
{
    struct buffer value = {0};
    int rc = STORE_ENOMEM;

    claim_encode(&value, claim);
    if (!value.failed) {
        rc = claim_replace_encoded(txn, before, claim, buffer_slice(&value));
    }
    buffer_deinit(&value);
    return rc;
}

/* --- one member --- */

/* A Patroni cluster whose claims are being updated. `prefix` does not borrow from the store. */
struct cluster {
    const struct primary_write *write;
    struct slice prefix;
};

/* Reads the claim of `member`, whose state is CLAIM_NONE if there is none. */
static int member_get_claim(const struct cluster *cluster, struct slice member, struct claim *out)
{
    static const enum claim_state states[] = {CLAIM_ACTIVE, CLAIM_FORMER, CLAIM_SILENT};
    int rc = STORE_ENOTFOUND;

    *out = (struct claim){.node = SLICE_EMPTY, .address = SLICE_EMPTY};
    for (size_t i = 0; rc == STORE_ENOTFOUND && i < ARRAY_COUNT(states); i++) {
        struct primary_key bytes;
        struct slice value;
        const struct slice key = claim_key(&bytes, states[i], cluster->prefix, member);

        rc = store_get(cluster->write->txn, STORE_CLAIM, key, &value);
        if (rc == STORE_OK && !claim_decode(key, value, out)) {
            return STORE_ECORRUPT;
        }
    }
    out->prefix = cluster->prefix;
    out->member = member;
    return store_ignore_missing(rc);
}

/* Gets the member that holds the leader lock, which borrows from the store, or an empty slice. Any
 * session counts, because Patroni's members give way to any lock. */
static int cluster_get_holder(const struct cluster *cluster, struct slice *holder)
{
    struct patroni_key key;
    struct patroni_lock lock;
    const struct slice leader_key = patroni_key(&key, cluster->prefix, PATRONI_LEADER, SLICE_EMPTY);

    *holder = SLICE_EMPTY;
    if (leader_key.size == 0) {
        return STORE_OK;
    }
    const int rc = patroni_lock_get(cluster->write->txn, leader_key, &lock);

    if (rc == STORE_OK) {
        *holder = lock.holder;
    }
    return store_ignore_missing(rc);
}

/* Records an event of a former primary in the journal and the log. Returns the time of the command,
 * or 0 if it is not journaled. */
static uint64_t member_announce(const struct cluster *cluster, enum journal_kind kind,
                                const struct claim *claim, struct slice holder)
{
    struct patroni_key key;
    const struct slice leader_key = patroni_key(&key, cluster->prefix, PATRONI_LEADER, SLICE_EMPTY);
    struct journal_entry entry = {.kind = kind,
                                  .text = {[JOURNAL_KEY] = leader_key,
                                           [JOURNAL_NODE] = claim->node,
                                           [JOURNAL_STATUS] = claim->member,
                                           [JOURNAL_DETAIL] = holder}};

    journal_see(cluster->write->txn, &entry);
    if (cluster->write->report != NULL) {
        cluster->write->report(kind, &(struct primary_tie){.node = claim->node,
                                                           .leader_key = leader_key,
                                                           .member = claim->member,
                                                           .holder = journal_cut(holder)});
    }
    return entry.time_ms;
}

/* Returns the next state of a claim whose member has no member key. */
static enum claim_state member_evaluate_silent(const struct claim *claim, struct slice holder)
{
    if (claim->state == CLAIM_NONE) {
        return CLAIM_NONE;
    }
    if (slice_equal(holder, claim->member)) {
        return CLAIM_ACTIVE;
    }
    /* Once another member has taken over, the claim stays a former primary's even without a lock.
     */
    if (holder.size > 0 || claim->state == CLAIM_FORMER) {
        return CLAIM_FORMER;
    }
    return CLAIM_SILENT;
}

/* Returns the claim that follows `old`. `report` is the member's key, or NULL if the member does
 * not hold it. The result borrows from `old` and `report`. */
static struct claim member_evaluate(const struct claim *old, const struct patroni_member *report,
                                    struct slice holder)
{
    const bool holds_lock = slice_equal(holder, old->member);
    struct claim claim = *old;

    if (holds_lock) {
        claim.since_ms = 0;
    }
    if (report == NULL) {
        claim.state = member_evaluate_silent(old, holder);
        return claim;
    }
    claim.node = journal_cut(report->node);
    claim.address = journal_cut(patroni_member_address(report->value));
    claim.state = CLAIM_NONE;
    /* Patroni promotes right after it takes the lock, and may hang before it reports that. */
    if (patroni_member_writes(report->value, holds_lock)) {
        claim.state = CLAIM_ACTIVE;
    }
    return claim;
}

static bool claim_is_unchanged(const struct claim *old, const struct claim *claim)
{
    if (claim->state != old->state || claim->since_ms != old->since_ms) {
        return false;
    }
    if (claim->state == CLAIM_NONE) {
        return true;
    }
    return slice_equal(claim->node, old->node) && slice_equal(claim->address, old->address);
}

/* Stores `claim` in place of `old`, and reports what has become of a former primary. */
static int member_store(const struct cluster *cluster, const struct claim *old, struct claim claim,
                        struct slice holder)
{
    if (claim_is_unchanged(old, &claim)) {
        return STORE_OK;
    }
    if (claim.state == CLAIM_FORMER) {
        claim.since_ms = member_announce(cluster, JOURNAL_FORMER_SILENT, &claim, holder);
    } else if (claim.state == CLAIM_NONE && (old->state == CLAIM_FORMER || old->since_ms != 0)) {
        (void)member_announce(cluster, JOURNAL_FORMER_DEMOTED, &claim, holder);
    } else if (old->state == CLAIM_FORMER) {
        (void)member_announce(cluster, JOURNAL_FORMER_RETURNED, &claim, holder);
    }
    return claim_replace(cluster->write->txn, old->state, &claim);
}

/* Brings the claim of `member` in line with the cluster's keys. `member` must not borrow from the
 * store. Sets `*running` if the member holds its member key. */
static int member_update(const struct cluster *cluster, struct slice member, bool *running)
{
    const struct patroni_member *report = NULL;
    struct patroni_member found;
    struct claim old;
    struct slice holder;
    int rc = patroni_member_get(cluster->write->txn, cluster->prefix, member, &found);

    *running = rc == STORE_OK;
    if (rc == STORE_OK) {
        report = &found;
    } else if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    rc = member_get_claim(cluster, member, &old);
    if (rc != STORE_OK) {
        return rc;
    }
    rc = cluster_get_holder(cluster, &holder);
    if (rc != STORE_OK) {
        return rc;
    }
    return member_store(cluster, &old, member_evaluate(&old, report, holder), holder);
}

/* --- one cluster --- */

/* Creates the record CLAIM_REPLICATED once the cluster has two member keys. */
static int cluster_count_members(const struct cluster *cluster)
{
    struct store_txn *txn = cluster->write->txn;
    struct patroni_key key;
    struct kv_scan scan;
    struct kv_entry entry;
    int rc = claim_find(txn, CLAIM_REPLICATED, cluster->prefix, SLICE_EMPTY);

    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    rc =
        kv_scan_begin(&scan, txn, patroni_key(&key, cluster->prefix, PATRONI_MEMBERS, SLICE_EMPTY));
    if (rc != STORE_OK) {
        return rc;
    }
    for (int i = 0; rc == STORE_OK && i < 2; i++) {
        rc = kv_scan_next(&scan, &entry);
    }
    kv_scan_end(&scan);
    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    return claim_replace(txn, CLAIM_NONE,
                         &(struct claim){.state = CLAIM_REPLICATED,
                                         .prefix = cluster->prefix,
                                         .node = SLICE_EMPTY,
                                         .address = SLICE_EMPTY,
                                         .member = SLICE_EMPTY});
}

static int visit_update(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct claim claim;

    (void)txn;
    if (!claim_decode(key, value, &claim)) {
        return STORE_ECORRUPT;
    }
    return member_update(context, claim.member, &(bool){false});
}

static int visit_dismiss(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct claim claim;

    if (!claim_decode(key, value, &claim)) {
        return STORE_ECORRUPT;
    }
    if (claim.state == CLAIM_FORMER) {
        (void)member_announce(context, JOURNAL_FORMER_DISMISSED, &claim, SLICE_EMPTY);
    }
    claims_note(txn, claim.prefix);
    return store_delete(txn, STORE_CLAIM, key);
}

static int cluster_visit(struct cluster *cluster, enum claim_state state, store_visit_each visit)
{
    struct primary_key key;

    return store_visit(cluster->write->txn, STORE_CLAIM,
                       claim_key(&key, state, cluster->prefix, SLICE_EMPTY), visit, cluster);
}

static int cluster_follow_leader(struct cluster *cluster)
{
    struct patroni_key copy;
    struct slice holder;
    int rc = cluster_get_holder(cluster, &holder);

    if (rc != STORE_OK) {
        return rc;
    }
    holder = patroni_key(&copy, holder, SLICE_EMPTY, SLICE_EMPTY); /* Writes would invalidate it. */
    if (holder.size == 0) {
        return cluster_visit(cluster, CLAIM_ACTIVE, visit_update);
    }
    rc = member_update(cluster, holder, &(bool){false});
    if (rc != STORE_OK) {
        return rc;
    }
    rc = cluster_visit(cluster, CLAIM_ACTIVE, visit_update);
    if (rc != STORE_OK) {
        return rc;
    }
    /* A silent member becomes a former primary when another one takes the lock. */
    return cluster_visit(cluster, CLAIM_SILENT, visit_update);
}

static int cluster_follow_member(const struct cluster *cluster, struct slice member)
{
    bool running;
    const int rc = member_update(cluster, member, &running);

    if (rc != STORE_OK || !running) {
        return rc;
    }
    return cluster_count_members(cluster);
}

/* Forgets the cluster if `patronictl remove` has deleted its keys. The loss of "initialize" alone
 * is not enough, because operators delete that key during a major upgrade of PostgreSQL. */
static int cluster_follow_removal(struct cluster *cluster)
{
    struct store_txn *txn = cluster->write->txn;
    struct kv_entry entry;
    int rc = patroni_get(txn, cluster->prefix, PATRONI_INITIALIZE, SLICE_EMPTY, &entry);

    if (rc == STORE_ENOTFOUND) {
        rc = patroni_get(txn, cluster->prefix, PATRONI_CONFIG, SLICE_EMPTY, &entry);
    }
    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    rc = STORE_OK;
    for (int state = CLAIM_SILENT; rc == STORE_OK && state <= CLAIM_FORMER; state++) {
        rc = cluster_visit(cluster, (enum claim_state)state, visit_dismiss);
    }
    return rc;
}

/* --- following a command --- */

/* Updates the claims that depend on `key`, which must not borrow from the store. */
static int follow_key(const struct primary_write *write, struct slice key)
{
    struct cluster cluster = {.write = write, .prefix = key};
    struct slice member;
    int rc = STORE_OK;

    if (slice_take_suffix(&cluster.prefix, PATRONI_LEADER) && cluster.prefix.size > 0) {
        rc = cluster_follow_leader(&cluster);
    } else if (slice_take_suffix(&cluster.prefix, PATRONI_INITIALIZE) && cluster.prefix.size > 0) {
        rc = cluster_follow_removal(&cluster);
    }
    cluster.prefix = SLICE_EMPTY;
    while (rc == STORE_OK && patroni_member_key_next(key, &cluster.prefix, &member)) {
        if (member.size > 0) {
            rc = cluster_follow_member(&cluster, member);
        }
    }
    return rc;
}

static bool key_matters(struct slice key)
{
    return key.size <= PRIMARY_KEY_BYTES_MAX &&
           (primary_is_member_key(key) || slice_take_suffix(&key, PATRONI_LEADER) ||
            slice_take_suffix(&key, PATRONI_INITIALIZE));
}

int claim_follow(const struct primary_write *write, size_t mark)
{
    enum store_topic topic;
    struct slice key;

    while (!write->txn->changes.failed) {
        /* Following a key can add to the list of changes, which may then move in memory. */
        struct reader it = store_changes_since(write->txn, mark);
        const char *start = it.at;
        struct patroni_key copy;

        if (!store_changes_next(&it, &topic, &key)) {
            return STORE_OK;
        }
        mark += (size_t)(it.at - start);
        if (topic != STORE_TOPIC_KV || !key_matters(key)) {
            continue;
        }
        const int rc = follow_key(write, patroni_key(&copy, key, SLICE_EMPTY, SLICE_EMPTY));

        if (rc != STORE_OK) {
            return rc;
        }
    }
    return STORE_ENOMEM;
}

static int visit_lock(struct store_txn *txn, struct slice record, struct slice value, void *context)
{
    (void)txn;
    (void)value;
    if (record.size < UUID_BYTES) {
        return STORE_ECORRUPT;
    }
    const struct slice key = slice_from(record.data + UUID_BYTES, record.size - UUID_BYTES);

    if (!key_matters(key)) {
        return STORE_OK;
    }
    return follow_key(context, key);
}

int claim_rebuild(const struct primary_write *write)
{
    struct primary_write context = *write;

    return store_visit(write->txn, STORE_SESSION_KEY, SLICE_EMPTY, visit_lock, &context);
}

int claim_dismiss(const struct primary_write *write, const struct claim_dismissal *dismissal,
                  bool *found)
{
    struct cluster cluster = {.write = write};
    enum claim_state state = CLAIM_FORMER;
    struct primary_key bytes;
    struct slice value;

    *found = false;
    if (!patroni_leader_key(dismissal->leader_key, &cluster.prefix)) {
        return STORE_OK;
    }
    if (dismissal->member.size == 0) {
        state = CLAIM_REPLICATED;
    }
    const struct slice key = claim_key(&bytes, state, cluster.prefix, dismissal->member);
    const int rc = store_get(write->txn, STORE_CLAIM, key, &value);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    *found = true;
    return visit_dismiss(write->txn, key, value, &cluster);
}
