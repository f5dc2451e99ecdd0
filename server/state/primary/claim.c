/* Keeps the claims of Patroni members in line with their cluster's keys. */

#include "server/state/primary/claim.h"

#include "kv/util/macros.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/claim_record.h"
#include "server/state/tables/feature_level.h"

enum { COMPARED_MEMBERS_MAX = 64 }; /* The addresses of further member keys are not compared. */

/* --- one member --- */

/* A Patroni cluster whose claims are being updated. `prefix` does not borrow from the store. */
struct cluster {
    const struct primary_write *write;
    enum feature_level level;
    struct slice prefix;
};

/* Begins the update of a cluster, whose prefix the caller sets. */
static int cluster_begin(struct cluster *cluster, const struct primary_write *write)
{
    *cluster = (struct cluster){.write = write, .prefix = SLICE_EMPTY};
    return feature_level_get(write->txn, &cluster->level);
}

/* Begins a scan of the cluster's member keys. Returns STORE_ENOTFOUND if it cannot have any. */
static int cluster_scan_members(const struct cluster *cluster, struct patroni_key *key,
                                struct kv_scan *scan)
{
    const struct slice members = patroni_key(key, cluster->prefix, PATRONI_MEMBERS, SLICE_EMPTY);

    if (members.size == 0) {
        return STORE_ENOTFOUND;
    }
    return kv_scan_begin(scan, cluster->write->txn, members);
}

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

/* Returns true if the PostgreSQL of another member runs in the place of a silent claim, as after a
 * change of the member's name. A server that fails to start proves nothing, because the old one may
 * be occupying its port. */
static bool member_succeeds(const struct patroni_member *other, const struct claim *claim)
{
    return claim->address.size > 0 && slice_equal_nocase(other->node, claim->node) &&
           slice_equal(patroni_member_address(other->value), claim->address) &&
           patroni_member_runs(other->value);
}

/* Ends a claim that has just become silent, if the member already has a successor. */
static int member_yield(const struct cluster *cluster, struct claim *claim)
{
    struct patroni_key key;
    struct kv_scan scan;
    struct kv_entry entry;
    struct patroni_member other;
    const size_t name_at = cluster->prefix.size + PATRONI_MEMBERS.size;
    int rc = cluster_scan_members(cluster, &key, &scan);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    for (int i = 0; rc == STORE_OK && i < COMPARED_MEMBERS_MAX &&
                    (rc = kv_scan_next(&scan, &entry)) == STORE_OK;
         i++) {
        const struct slice name = slice_from(entry.key.data + name_at, entry.key.size - name_at);

        rc = patroni_member_get(cluster->write->txn, cluster->prefix, name, &other);
        if (rc == STORE_OK && member_succeeds(&other, claim)) {
            claim->state = CLAIM_NONE;
        }
        rc = store_ignore_missing(rc);
    }
    kv_scan_end(&scan);
    return store_ignore_missing(rc);
}

/* Adjusts a claim that begins or ends in a standby cluster. A replica that takes the lock there
 * does not promote, so only a real primary has a claim, and its end is the cluster's demotion. */
static int member_follow_standby(const struct cluster *cluster, const struct patroni_member *report,
                                 struct claim *claim, struct slice holder)
{
    struct kv_entry config;
    const int rc =
        patroni_get(cluster->write->txn, cluster->prefix, PATRONI_CONFIG, SLICE_EMPTY, &config);

    if (rc != STORE_OK || !patroni_is_standby_cluster(config.value)) {
        return store_ignore_missing(rc);
    }
    if (claim->state != CLAIM_ACTIVE) {
        (void)member_announce(cluster, JOURNAL_CLUSTER_DEMOTED, claim, holder);
    } else if (!patroni_member_writes(report->value, false)) {
        claim->state = CLAIM_NONE;
    }
    return STORE_OK;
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
    struct claim claim = member_evaluate(&old, report, holder);

    if (cluster->level >= FEATURE_LEVEL_0_9 && report == NULL && old.state == CLAIM_ACTIVE &&
        claim.state != CLAIM_ACTIVE) {
        rc = member_yield(cluster, &claim);
    } else if (cluster->level >= FEATURE_LEVEL_1_0 && report != NULL &&
               (old.state == CLAIM_ACTIVE) != (claim.state == CLAIM_ACTIVE)) {
        rc = member_follow_standby(cluster, report, &claim, holder);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    return member_store(cluster, &old, claim, holder);
}

/* --- one cluster --- */

/* Returns true if two member keys describe one PostgreSQL server. After a rename, the key with the
 * old name lasts until its session expires. */
static bool members_coincide(struct store_txn *txn, const struct kv_entry *first,
                             const struct kv_entry *second)
{
    const struct slice address = patroni_member_address(first->value);
    struct session one, other;

    return address.size > 0 && slice_equal(address, patroni_member_address(second->value)) &&
           session_get(txn, &first->session, &one) == STORE_OK &&
           session_get(txn, &second->session, &other) == STORE_OK &&
           slice_equal_nocase(one.node, other.node);
}

/* Counts the cluster's members, but no more than two. */
static int cluster_count_members(const struct cluster *cluster, int *count)
{
    struct patroni_key key;
    struct kv_scan scan;
    struct kv_entry first, entry;
    int rc = cluster_scan_members(cluster, &key, &scan);

    *count = 0;
    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    rc = kv_scan_next(&scan, &first);
    *count = rc == STORE_OK;
    for (int i = 1;
         *count == 1 && i < COMPARED_MEMBERS_MAX && (rc = kv_scan_next(&scan, &entry)) == STORE_OK;
         i++) {
        if (cluster->level < FEATURE_LEVEL_0_9 ||
            !members_coincide(cluster->write->txn, &first, &entry)) {
            *count = 2;
        }
    }
    kv_scan_end(&scan);
    return store_ignore_missing(rc);
}

/* Returns 0 if the cluster has one of the keys that outlast its members, and STORE_ENOTFOUND if it
 * has not. Operators delete "initialize" alone during a major upgrade of PostgreSQL. */
static int cluster_find_lasting_key(const struct cluster *cluster)
{
    struct store_txn *txn = cluster->write->txn;
    struct kv_entry entry;
    const int rc = patroni_get(txn, cluster->prefix, PATRONI_INITIALIZE, SLICE_EMPTY, &entry);

    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    return patroni_get(txn, cluster->prefix, PATRONI_CONFIG, SLICE_EMPTY, &entry);
}

/* Writes the cluster's own record. `before` is CLAIM_NONE if it has none yet. */
static int cluster_put(const struct cluster *cluster, enum claim_state before, bool single)
{
    return claim_replace(cluster->write->txn, before,
                         &(struct claim){.state = CLAIM_CLUSTER,
                                         .prefix = cluster->prefix,
                                         .member = SLICE_EMPTY,
                                         .node = SLICE_EMPTY,
                                         .address = SLICE_EMPTY,
                                         .single = single});
}

/* Records that the cluster exists, and whether it has had a second member. */
static int cluster_record(const struct cluster *cluster)
{
    const bool records_single = cluster->level >= FEATURE_LEVEL_0_9;
    struct claim record;
    int members;
    int rc = claim_cluster_get(cluster->write->txn, cluster->prefix, &record);
    const bool recorded = rc == STORE_OK;

    if (store_ignore_missing(rc) != STORE_OK || (recorded && !(record.single && records_single))) {
        return rc;
    }
    rc = cluster_count_members(cluster, &members);
    if (rc != STORE_OK) {
        return rc;
    }
    if (recorded && members > 1) {
        return cluster_put(cluster, CLAIM_CLUSTER, false);
    }
    if (!recorded && (members > 1 || records_single)) {
        return cluster_put(cluster, CLAIM_NONE, members <= 1);
    }
    return STORE_OK;
}

/* Deletes the record of a cluster that has no keys left. A cluster that was never initialized thus
 * ends with its last member key, because `patronictl remove` would find nothing to delete. */
static int cluster_forget_if_empty(const struct cluster *cluster)
{
    struct primary_key key;
    int members;

    if (cluster->level < FEATURE_LEVEL_0_9) {
        return STORE_OK;
    }
    int rc = claim_find(cluster->write->txn, CLAIM_CLUSTER, cluster->prefix, SLICE_EMPTY);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    rc = cluster_find_lasting_key(cluster);
    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    rc = cluster_count_members(cluster, &members);
    if (rc != STORE_OK || members > 0) {
        return rc;
    }
    claims_note(cluster->write->txn, cluster->prefix);
    return store_delete(cluster->write->txn, STORE_CLAIM,
                        claim_key(&key, CLAIM_CLUSTER, cluster->prefix, SLICE_EMPTY));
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

/* A member that holds its member key. `name` does not borrow from the store. */
struct successor {
    const struct cluster *cluster;
    struct slice name;
};

static int visit_predecessor(struct store_txn *txn, struct slice key, struct slice value,
                             void *context)
{
    const struct successor *successor = context;
    struct patroni_member member;
    struct claim claim;

    if (!claim_decode(key, value, &claim)) {
        return STORE_ECORRUPT;
    }
    const int rc = patroni_member_get(txn, claim.prefix, successor->name, &member);

    if (rc != STORE_OK || !member_succeeds(&member, &claim)) {
        return rc;
    }
    if (claim.state == CLAIM_FORMER) {
        (void)member_announce(successor->cluster, JOURNAL_FORMER_DISMISSED, &claim,
                              successor->name);
    }
    claims_note(txn, claim.prefix);
    return store_delete(txn, STORE_CLAIM, key);
}

/* Ends the silent claims in whose place `member` runs. */
static int cluster_end_predecessors(const struct cluster *cluster, struct slice member)
{
    static const enum claim_state states[] = {CLAIM_SILENT, CLAIM_FORMER};
    struct successor successor = {.cluster = cluster, .name = member};
    struct primary_key key;
    int rc = STORE_OK;

    for (size_t i = 0; rc == STORE_OK && i < ARRAY_COUNT(states); i++) {
        rc = store_visit(cluster->write->txn, STORE_CLAIM,
                         claim_key(&key, states[i], cluster->prefix, SLICE_EMPTY),
                         visit_predecessor, &successor);
    }
    return rc;
}

static int cluster_follow_member(const struct cluster *cluster, struct slice member)
{
    bool running;
    int rc = member_update(cluster, member, &running);

    if (rc != STORE_OK) {
        return rc;
    }
    if (!running) {
        return cluster_forget_if_empty(cluster);
    }
    rc = cluster_record(cluster);
    if (rc != STORE_OK || cluster->level < FEATURE_LEVEL_0_9) {
        return rc;
    }
    return cluster_end_predecessors(cluster, member);
}

/* Forgets the claims if `patronictl remove` has deleted the cluster's keys. The ties stay, because
 * a cluster that is still running may have a former primary. */
static int cluster_follow_removal(struct cluster *cluster)
{
    int rc = cluster_find_lasting_key(cluster);

    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    rc = STORE_OK;
    for (int state = CLAIM_SILENT; rc == STORE_OK && state <= CLAIM_FORMER; state++) {
        if (state == CLAIM_CLUSTER && cluster->level >= FEATURE_LEVEL_0_9) {
            rc = cluster_forget_if_empty(cluster);
        } else {
            rc = cluster_visit(cluster, (enum claim_state)state, visit_dismiss);
        }
    }
    return rc;
}

/* --- following a command --- */

/* Removes the name of a key that outlasts the members from the end of the cluster's prefix. Returns
 * false if there is no such name. */
static bool cluster_take_lasting_key(struct cluster *cluster)
{
    return slice_take_suffix(&cluster->prefix, PATRONI_INITIALIZE) ||
           (cluster->level >= FEATURE_LEVEL_0_9 &&
            slice_take_suffix(&cluster->prefix, PATRONI_CONFIG));
}

/* Updates the claims that depend on `key`, which must not borrow from the store. */
static int follow_key(const struct primary_write *write, struct slice key)
{
    struct cluster cluster;
    struct slice member;
    int rc = cluster_begin(&cluster, write);

    if (rc != STORE_OK) {
        return rc;
    }
    cluster.prefix = key;
    if (slice_take_suffix(&cluster.prefix, PATRONI_LEADER) && cluster.prefix.size > 0) {
        rc = cluster_follow_leader(&cluster);
    } else if (cluster_take_lasting_key(&cluster) && cluster.prefix.size > 0) {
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
            slice_take_suffix(&key, PATRONI_INITIALIZE) || slice_take_suffix(&key, PATRONI_CONFIG));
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

/* --- all clusters at once --- */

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

static int visit_cluster(struct store_txn *txn, struct slice key, struct slice value, void *context)
{
    struct cluster cluster = *(const struct cluster *)context;
    struct claim record;

    (void)txn;
    if (!claim_decode(key, value, &record)) {
        return STORE_ECORRUPT;
    }
    cluster.prefix = record.prefix;
    return cluster_forget_if_empty(&cluster);
}

/* Returns 0 if `entry` is the key "initialize" of a cluster, and then sets `*prefix`. Otherwise
 * returns STORE_ENOTFOUND. */
static int entry_shows_cluster(struct store_txn *txn, const struct kv_entry *entry,
                               struct slice *prefix)
{
    if (patroni_initializes(entry, prefix) && prefix->size > 0) {
        return STORE_OK;
    }
    *prefix = entry->key;
    if (prefix->size > PRIMARY_KEY_BYTES_MAX || !slice_take_suffix(prefix, PATRONI_INITIALIZE) ||
        !patroni_in_default_namespace(*prefix)) {
        return STORE_ENOTFOUND;
    }
    return patroni_get(txn, *prefix, PATRONI_CONFIG, SLICE_EMPTY, &(struct kv_entry){0});
}

/* Appends the prefix of each initialized cluster to `prefixes`, as a string. */
static int clusters_search(struct store_txn *txn, struct buffer *prefixes)
{
    struct kv_scan scan;
    struct kv_entry entry;
    struct slice prefix;
    size_t count = 0;
    int rc = kv_scan_begin(&scan, txn, SLICE_EMPTY);

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && count < CLAIMS_MAX && (rc = kv_scan_next(&scan, &entry)) == STORE_OK) {
        rc = entry_shows_cluster(txn, &entry, &prefix);
        if (rc == STORE_OK) {
            buffer_put_string(prefixes, prefix);
            count++;
        }
        rc = store_ignore_missing(rc);
    }
    kv_scan_end(&scan);
    if (prefixes->failed) {
        return STORE_ENOMEM;
    }
    return store_ignore_missing(rc);
}

/* Records the clusters that have no running member, and forgets those that have no keys. */
static int clusters_rebuild(struct cluster *cluster)
{
    struct store_txn *txn = cluster->write->txn;
    struct buffer prefixes = {0};
    int rc = cluster_visit(cluster, CLAIM_CLUSTER, visit_cluster);

    store_note(txn, STORE_TOPIC_PATRONI, SLICE_EMPTY);
    if (rc == STORE_OK) {
        rc = clusters_search(txn, &prefixes);
    }
    for (struct reader it = reader_from(buffer_slice(&prefixes));
         rc == STORE_OK && !reader_done(&it);) {
        cluster->prefix = reader_string(&it);
        rc = cluster_record(cluster);
    }
    buffer_deinit(&prefixes);
    return rc;
}

int claim_rebuild(const struct primary_write *write)
{
    struct primary_write context = *write;
    struct cluster cluster;
    int rc = cluster_begin(&cluster, write);

    /* The running clusters come last, so that a full table keeps their records. */
    if (rc == STORE_OK && cluster.level >= FEATURE_LEVEL_0_9) {
        rc = clusters_rebuild(&cluster);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    return store_visit(write->txn, STORE_SESSION_KEY, SLICE_EMPTY, visit_lock, &context);
}

/* --- dismissals --- */

/* Forgets that the cluster has had a second member. */
static int cluster_accept_single(const struct cluster *cluster, bool *found)
{
    struct claim record;
    const int rc = claim_cluster_get(cluster->write->txn, cluster->prefix, &record);

    if (rc != STORE_OK || record.single) {
        return store_ignore_missing(rc);
    }
    *found = true;
    return cluster_put(cluster, CLAIM_CLUSTER, true);
}

int claim_dismiss(const struct primary_write *write, const struct claim_dismissal *dismissal,
                  bool *found)
{
    struct cluster cluster;
    enum claim_state state = CLAIM_FORMER;
    struct primary_key bytes;
    struct slice value;
    int rc = cluster_begin(&cluster, write);

    *found = false;
    if (rc != STORE_OK || !patroni_leader_key(dismissal->leader_key, &cluster.prefix)) {
        return rc;
    }
    if (dismissal->member.size == 0 && cluster.level >= FEATURE_LEVEL_0_9) {
        return cluster_accept_single(&cluster, found);
    }
    if (dismissal->member.size == 0) {
        state = CLAIM_CLUSTER;
    }
    const struct slice key = claim_key(&bytes, state, cluster.prefix, dismissal->member);

    rc = store_get(write->txn, STORE_CLAIM, key, &value);
    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    *found = true;
    return visit_dismiss(write->txn, key, value, &cluster);
}
