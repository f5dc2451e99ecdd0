/* Keeps the claims of Patroni members in line with their cluster's keys.
 *
 * A former primary's claim also ends with `patronictl remove`, and when another member runs
 * PostgreSQL with the same node, address and port, as after a rename. A restore finds stopped
 * clusters by the key "initialize".
 *
 * Any claim ends when its member's fence confirms the end of the claim's tenure. A report can be
 * very late, and one about another tenure says nothing about this claim. Whoever may write the
 * report could also end the claim with a member key.
 *
 * The table has at most 8192 records, of which a healthy cluster uses two. A cluster with 128
 * records of primaries replaces its own. A full table descends into the fullest directory of
 * keys while that has 128 records, and drops that many there. Clusters that a token nests below
 * its prefix therefore displace only each other, unless another namespace has more records. */

#include "server/state/primary/claim.h"

#include "kv/util/macros.h"
#include "server/state/patroni/patroni_fence.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/claim_record.h"
#include "server/state/primary/primary_internal.h"
#include "server/state/tables/feature_level.h"

enum { COMPARED_MEMBERS_MAX = 64 };   /* The addresses of further member keys are not compared. */
enum { FENCE_BYTES_MAX = 64 * 1024 }; /* A larger key of the fences is not read. */

/* --- reading a cluster --- */

/* A Patroni cluster whose claims are being updated. `prefix` does not borrow from the store. */
struct cluster {
    const struct primary_write *write;
    struct store_txn *txn;
    enum feature_level level;
    struct slice prefix;
    struct memo *memo; /* It stays valid, because an update of claims writes no key. */
};

/* Begins the update of a cluster, whose prefix the caller sets. */
static struct cluster cluster_begin(const struct primary_write *write, struct memo *memo)
{
    return (struct cluster){.write = write,
                            .txn = write->txn,
                            .level = feature_level_get(write->txn),
                            .prefix = SLICE_EMPTY,
                            .memo = memo};
}

/* Begins a scan of the cluster's member keys. Returns false, without a scan, if it cannot have
 * any. */
static bool cluster_scan_members(const struct cluster *cluster, struct patroni_key *key,
                                 struct kv_scan *scan)
{
    const struct slice members = patroni_key(key, cluster->prefix, PATRONI_MEMBERS, SLICE_EMPTY);

    if (members.size == 0) {
        return false;
    }
    kv_scan_begin(scan, cluster->txn, members);
    return true;
}

/* Begins a visit of the cluster's claims in one state, or of all clusters' if its prefix is empty.
 * The visit borrows `key`. */
static void cluster_visit_begin(const struct cluster *cluster, enum claim_state state,
                                struct primary_key *key, struct store_visit *visit)
{
    store_visit_begin(visit, cluster->txn, STORE_CLAIM,
                      claim_key(key, state, cluster->prefix, SLICE_EMPTY));
}

/* Reads the next claim, which does not borrow from the store. Returns false at the end. */
static bool cluster_visit_next(const struct cluster *cluster, struct store_visit *visit,
                               struct claim *out)
{
    struct slice key, value;

    return store_visit_next(visit, &key, &value) &&
           store_require(cluster->txn, claim_decode(key, value, out));
}

/* Returns the member that holds the leader lock, which borrows from the store, or an empty slice.
 * Any session counts, because Patroni's members give way to any lock. */
static struct slice cluster_holder(const struct cluster *cluster)
{
    struct patroni_key key;
    struct patroni_lock lock;
    const struct slice leader_key = patroni_key(&key, cluster->prefix, PATRONI_LEADER, SLICE_EMPTY);

    if (leader_key.size > 0 && patroni_lock_find(cluster->txn, leader_key, &lock)) {
        return lock.holder;
    }
    return SLICE_EMPTY;
}

static bool cluster_is_standby(const struct cluster *cluster)
{
    struct kv_entry config;

    return patroni_find(cluster->txn, cluster->prefix, PATRONI_CONFIG, SLICE_EMPTY, &config) &&
           patroni_is_standby_cluster_at(config.value, cluster->level);
}

/* Returns true if the cluster has one of the keys that outlast its members. Operators delete
 * "initialize" alone during a major upgrade of PostgreSQL. */
static bool cluster_has_lasting_key(const struct cluster *cluster)
{
    struct kv_entry entry;

    return patroni_find(cluster->txn, cluster->prefix, PATRONI_INITIALIZE, SLICE_EMPTY, &entry) ||
           patroni_find(cluster->txn, cluster->prefix, PATRONI_CONFIG, SLICE_EMPTY, &entry);
}

/* Returns the value of one of the fences' keys, or an empty slice. */
static struct slice cluster_fence_value(const struct cluster *cluster, struct slice suffix,
                                        struct slice member)
{
    struct kv_entry entry;

    return cluster->level >= FEATURE_LEVEL_1_4 &&
                   patroni_find(cluster->txn, cluster->prefix, suffix, member, &entry) &&
                   entry.value.size <= FENCE_BYTES_MAX
               ? entry.value
               : SLICE_EMPTY;
}

/* Returns the member whose fence owns the record, which borrows from `name`, or an empty slice. */
static struct slice cluster_fence_owner(const struct cluster *cluster, struct patroni_key *name,
                                        uint64_t *tenure)
{
    const struct patroni_fence_record record =
        patroni_fence_record_parse(cluster_fence_value(cluster, PATRONI_FENCE, SLICE_EMPTY));
    struct buffer storage = {0};
    struct slice owner = SLICE_EMPTY;

    if (record.member_escaped.size > 0) {
        owner = patroni_key(name, patroni_unescape(record.member_escaped, &storage), SLICE_EMPTY,
                            SLICE_EMPTY);
    }
    store_require_memory(cluster->txn, !storage.failed);
    buffer_deinit(&storage);
    *tenure = record.tenure;
    return owner;
}

/* --- one member --- */

/* Returns the claim of `member`, whose state is CLAIM_NONE if there is none. */
static struct claim member_claim(const struct cluster *cluster, struct slice member)
{
    static const enum claim_state states[] = {CLAIM_ACTIVE, CLAIM_FORMER, CLAIM_SILENT};
    struct claim claim;

    for (size_t i = 0; i < ARRAY_COUNT(states); i++) {
        if (claim_find(cluster->txn, states[i], cluster->prefix, member, &claim)) {
            return claim;
        }
    }
    return (struct claim){
        .prefix = cluster->prefix, .member = member, .node = SLICE_EMPTY, .address = SLICE_EMPTY};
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

    journal_see(cluster->txn, &entry);
    primary_log(cluster->write, kind,
                &(struct primary_tie){.node = claim->node,
                                      .leader_key = leader_key,
                                      .member = claim->member,
                                      .holder = journal_cut(holder)});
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
    return claim->tenure == old->tenure && slice_equal(claim->node, old->node) &&
           slice_equal(claim->address, old->address);
}

/* Stores `claim` in place of `old`, and reports what has become of a former primary. */
static void member_store(const struct cluster *cluster, const struct claim *old, struct claim claim,
                         struct slice holder)
{
    if (claim_is_unchanged(old, &claim)) {
        return;
    }
    if (claim.state == CLAIM_FORMER) {
        claim.since_ms = member_announce(cluster, JOURNAL_FORMER_SILENT, &claim, holder);
    } else if (claim.state == CLAIM_NONE && (old->state == CLAIM_FORMER || old->since_ms != 0)) {
        (void)member_announce(cluster, JOURNAL_FORMER_DEMOTED, &claim, holder);
    } else if (old->state == CLAIM_FORMER) {
        (void)member_announce(cluster, JOURNAL_FORMER_RETURNED, &claim, holder);
    }
    claim_replace(cluster->txn, old->state, &claim);
}

/* Ends a claim without its member's demotion. `successor` is the member that runs in its place, or
 * is empty. */
static void member_dismiss(const struct cluster *cluster, const struct claim *claim,
                           struct slice successor)
{
    if (claim->state == CLAIM_FORMER) {
        (void)member_announce(cluster, JOURNAL_FORMER_DISMISSED, claim, successor);
    }
    claim_delete(cluster->txn, claim);
}

/* Appends what identifies the PostgreSQL server of a claim or a member. */
static void location_put(struct buffer *out, const struct cluster *cluster, struct slice node,
                         struct slice address)
{
    buffer_put_string(out, cluster->prefix);
    buffer_put_string(out, address);
    buffer_put_u32(out, (uint32_t)node.size);
    for (size_t i = 0; i < node.size; i++) {
        buffer_append_char(out, slice_lower(node.data[i]));
    }
}

/* Appends the place of a member's PostgreSQL, if that runs. The member then succeeds a silent claim
 * in this place, as after a change of its name. A server that fails to start proves nothing,
 * because the old one may be occupying its port. */
static bool member_put_location(struct buffer *out, const struct cluster *cluster,
                                struct slice member)
{
    struct patroni_member report;

    if (!patroni_member_find(cluster->txn, cluster->prefix, member, &report)) {
        return false;
    }
    const struct slice address = patroni_member_address(report.value);

    location_put(out, cluster, report.node, address);
    return address.size > 0 && patroni_member_runs(report.value);
}

/* Adds the places of the cluster's running members to the memo. */
static void cluster_list_successors(const struct cluster *cluster)
{
    const size_t name_at = cluster->prefix.size + PATRONI_MEMBERS.size;
    struct buffer location = {0};
    struct patroni_key key;
    struct kv_scan scan;
    struct kv_entry entry;

    if (!cluster_scan_members(cluster, &key, &scan)) {
        return;
    }
    for (int i = 0; i < COMPARED_MEMBERS_MAX && kv_scan_next(&scan, &entry); i++) {
        buffer_clear(&location);
        if (member_put_location(&location, cluster,
                                slice_from(entry.key.data + name_at, entry.key.size - name_at))) {
            memo_get(cluster->memo, cluster->txn, MEMO_SUCCESSOR,
                     store_bytes(cluster->txn, &location));
        }
    }
    kv_scan_end(&scan);
    buffer_deinit(&location);
}

/* Returns true if any of the cluster's members runs in the place of the claim. */
static bool member_has_successor(const struct cluster *cluster, const struct claim *claim)
{
    struct buffer location = {0};

    if (memo_is_first(cluster->memo, cluster->txn, MEMO_SUCCESSORS_LISTED, cluster->prefix)) {
        cluster_list_successors(cluster);
    }
    location_put(&location, cluster, claim->node, claim->address);
    const bool found =
        memo_find(cluster->memo, MEMO_SUCCESSOR, store_bytes(cluster->txn, &location)) != NULL;

    buffer_deinit(&location);
    return found;
}

/* Adjusts a claim that begins or ends in a standby cluster. A replica that takes the lock there
 * does not promote, so only a real primary has a claim, and its end is the cluster's demotion. */
static void member_follow_standby(const struct cluster *cluster,
                                  const struct patroni_member *report, struct claim *claim,
                                  struct slice holder)
{
    if (claim->state != CLAIM_ACTIVE) {
        (void)member_announce(cluster, JOURNAL_CLUSTER_DEMOTED, claim, holder);
    } else if (!patroni_member_writes(report->value, false)) {
        claim->state = CLAIM_NONE;
    }
}

static void member_follow_tenure(const struct cluster *cluster, struct claim *claim)
{
    struct patroni_key name;
    uint64_t tenure;

    if (slice_equal(cluster_fence_owner(cluster, &name, &tenure), claim->member)) {
        claim->tenure = tenure;
    }
}

/* Brings the claim of `member` in line with the cluster's keys. `member` must not borrow from the
 * store. Returns true if the member holds its member key. */
static bool member_update(const struct cluster *cluster, struct slice member)
{
    struct patroni_member report;
    const bool running = patroni_member_find(cluster->txn, cluster->prefix, member, &report);
    const struct claim old = member_claim(cluster, member);
    const struct slice holder = cluster_holder(cluster);
    struct claim claim = member_evaluate(&old, running ? &report : NULL, holder);
    const bool begins = old.state != CLAIM_ACTIVE && claim.state == CLAIM_ACTIVE;
    const bool ends = old.state == CLAIM_ACTIVE && claim.state != CLAIM_ACTIVE;

    /* A claim does not become silent if its member already has a successor. */
    if (!running && ends && cluster->level >= FEATURE_LEVEL_0_9 &&
        member_has_successor(cluster, &claim)) {
        claim.state = CLAIM_NONE;
    }
    if (running && (begins || ends) && cluster->level >= FEATURE_LEVEL_1_0 &&
        cluster_is_standby(cluster)) {
        member_follow_standby(cluster, &report, &claim, holder);
    }
    /* The record may be older than the claim, or than the feature level. */
    if (claim.state == CLAIM_ACTIVE || ends) {
        member_follow_tenure(cluster, &claim);
    }
    member_store(cluster, &old, claim, holder);
    return running;
}

/* --- the cluster's own record --- */

/* Returns true if two member keys describe one PostgreSQL server. After a rename, the key with the
 * old name lasts until its session expires. */
static bool members_coincide(struct store_txn *txn, const struct kv_entry *first,
                             const struct kv_entry *second)
{
    const struct slice address = patroni_member_address(first->value);
    struct session one, other;

    return address.size > 0 && slice_equal(address, patroni_member_address(second->value)) &&
           session_find(txn, &first->session, &one) &&
           session_find(txn, &second->session, &other) && slice_equal_nocase(one.node, other.node);
}

/* Counts the cluster's members, but no more than `max`, which is 1 or 2. */
static int cluster_count_members(const struct cluster *cluster, int max)
{
    struct patroni_key key;
    struct kv_scan scan;
    struct kv_entry first, entry;
    int count = 0;

    if (!cluster_scan_members(cluster, &key, &scan)) {
        return 0;
    }
    if (kv_scan_next(&scan, &first)) {
        count = 1;
    }
    for (int i = 1;
         count == 1 && count < max && i < COMPARED_MEMBERS_MAX && kv_scan_next(&scan, &entry);
         i++) {
        if (cluster->level < FEATURE_LEVEL_0_9 || !members_coincide(cluster->txn, &first, &entry)) {
            count = 2;
        }
    }
    kv_scan_end(&scan);
    return count;
}

static bool cluster_find_record(const struct cluster *cluster, struct claim *out)
{
    return claim_find(cluster->txn, CLAIM_CLUSTER, cluster->prefix, SLICE_EMPTY, out);
}

/* Writes the cluster's own record. `before` is CLAIM_NONE if it has none yet. */
static void cluster_put(const struct cluster *cluster, enum claim_state before, bool single)
{
    claim_replace(cluster->txn, before,
                  &(struct claim){.state = CLAIM_CLUSTER,
                                  .prefix = cluster->prefix,
                                  .member = SLICE_EMPTY,
                                  .node = SLICE_EMPTY,
                                  .address = SLICE_EMPTY,
                                  .single = single});
}

/* Records that the cluster exists, and whether it has had a second member. */
static void cluster_record(const struct cluster *cluster)
{
    const bool records_single = cluster->level >= FEATURE_LEVEL_0_9;
    struct claim record;

    if (!cluster_find_record(cluster, &record)) {
        const bool single = cluster_count_members(cluster, 2) <= 1;

        if (!single || records_single) {
            cluster_put(cluster, CLAIM_NONE, single);
        }
    } else if (record.single && records_single && cluster_count_members(cluster, 2) > 1) {
        cluster_put(cluster, CLAIM_CLUSTER, false);
    }
}

/* Deletes the record of a cluster that has no keys left. A cluster that was never initialized thus
 * ends with its last member key, because `patronictl remove` would find nothing to delete. */
static void cluster_forget_if_empty(const struct cluster *cluster)
{
    struct claim record;

    if (cluster->level >= FEATURE_LEVEL_0_9 && cluster_find_record(cluster, &record) &&
        !cluster_has_lasting_key(cluster) && cluster_count_members(cluster, 1) == 0) {
        claim_delete(cluster->txn, &record);
    }
}

/* --- all claims of a cluster --- */

static void cluster_update_claims(const struct cluster *cluster, enum claim_state state)
{
    struct primary_key key;
    struct store_visit visit;
    struct claim claim;

    cluster_visit_begin(cluster, state, &key, &visit);
    while (cluster_visit_next(cluster, &visit, &claim)) {
        member_update(cluster, claim.member);
    }
    store_visit_end(&visit);
}

static void cluster_dismiss_claims(const struct cluster *cluster, enum claim_state state)
{
    struct primary_key key;
    struct store_visit visit;
    struct claim claim;

    cluster_visit_begin(cluster, state, &key, &visit);
    while (cluster_visit_next(cluster, &visit, &claim)) {
        member_dismiss(cluster, &claim, SLICE_EMPTY);
    }
    store_visit_end(&visit);
}

/* Ends the claims that have the `location` of `member`. Neither may borrow from the store. */
static void cluster_dismiss_predecessors(const struct cluster *cluster, enum claim_state state,
                                         struct slice member, struct slice location)
{
    struct reader it = reader_from(location);
    struct primary_key key;
    struct store_visit visit;
    struct claim claim;

    (void)reader_string(&it); /* The prefix. */
    const struct slice address = reader_string(&it), node = reader_string(&it);

    cluster_visit_begin(cluster, state, &key, &visit);
    while (cluster_visit_next(cluster, &visit, &claim)) {
        if (slice_equal(claim.address, address) && slice_equal_nocase(claim.node, node)) {
            member_dismiss(cluster, &claim, member);
        }
    }
    store_visit_end(&visit);
}

/* --- following a command --- */

static void cluster_follow_leader(const struct cluster *cluster)
{
    struct patroni_key copy; /* Writes would invalidate the holder's name. */
    const struct slice holder =
        patroni_key(&copy, cluster_holder(cluster), SLICE_EMPTY, SLICE_EMPTY);

    if (holder.size == 0) {
        cluster_update_claims(cluster, CLAIM_ACTIVE);
        return;
    }
    member_update(cluster, holder);
    cluster_update_claims(cluster, CLAIM_ACTIVE);
    /* A silent member becomes a former primary when another one takes the lock. */
    cluster_update_claims(cluster, CLAIM_SILENT);
}

static void cluster_follow_member(const struct cluster *cluster, struct slice member)
{
    const bool running = member_update(cluster, member);
    struct buffer location = {0};

    if (!running) {
        cluster_forget_if_empty(cluster);
        return;
    }
    if (memo_is_first(cluster->memo, cluster->txn, MEMO_CLUSTER_RECORDED, cluster->prefix) ||
        cluster->level < FEATURE_LEVEL_1_3) {
        cluster_record(cluster);
    }
    if (cluster->level >= FEATURE_LEVEL_0_9 && member_put_location(&location, cluster, member)) {
        cluster_dismiss_predecessors(cluster, CLAIM_SILENT, member,
                                     store_bytes(cluster->txn, &location));
        cluster_dismiss_predecessors(cluster, CLAIM_FORMER, member,
                                     store_bytes(cluster->txn, &location));
    }
    buffer_deinit(&location);
}

static void cluster_follow_fence(const struct cluster *cluster)
{
    struct patroni_key name;
    uint64_t tenure;
    const struct slice owner = cluster_fence_owner(cluster, &name, &tenure);
    struct claim old, claim;

    if (owner.size == 0) {
        return;
    }
    claim = old = member_claim(cluster, owner);
    claim.tenure = tenure;
    if (old.state != CLAIM_NONE && old.tenure != tenure) {
        claim_replace(cluster->txn, old.state, &claim);
    }
}

static void cluster_follow_report(const struct cluster *cluster, struct slice member)
{
    const struct patroni_fence_report report =
        patroni_fence_report_parse(cluster_fence_value(cluster, PATRONI_FENCED, member));
    struct patroni_member running;
    struct patroni_key key;

    if (report.tenure == 0 || !patroni_fence_end_is_confirmed(report.reason)) {
        return;
    }
    const struct claim old = member_claim(cluster, member);
    struct claim claim = old;

    if (patroni_fence_end_is_stop(report.reason) &&
        journal_cluster_exists(cluster->txn, cluster->prefix)) {
        const bool runs = patroni_member_find(cluster->txn, cluster->prefix, member, &running);
        struct journal_entry entry = {
            .kind = JOURNAL_FENCE_STOPPED,
            .since_ms = report.time_ms,
            .text = {[JOURNAL_KEY] =
                         patroni_key(&key, cluster->prefix, PATRONI_LEADER, SLICE_EMPTY),
                     [JOURNAL_NODE] = runs ? running.node : old.node,
                     [JOURNAL_STATUS] = member,
                     [JOURNAL_DETAIL] = slice_from_text(patroni_fence_end_name(report.reason))}};

        journal_see(cluster->txn, &entry);
    }
    if (old.tenure == report.tenure) {
        claim.state = CLAIM_NONE;
        member_store(cluster, &old, claim, cluster_holder(cluster));
    }
}

/* Forgets the claims if `patronictl remove` has deleted the cluster's keys. The ties stay, because
 * a cluster that is still running may have a former primary. */
static void cluster_follow_removal(const struct cluster *cluster)
{
    if (cluster_has_lasting_key(cluster)) {
        return;
    }
    cluster_dismiss_claims(cluster, CLAIM_SILENT);
    if (cluster->level >= FEATURE_LEVEL_0_9) {
        cluster_forget_if_empty(cluster);
    } else {
        cluster_dismiss_claims(cluster, CLAIM_CLUSTER);
    }
    cluster_dismiss_claims(cluster, CLAIM_ACTIVE);
    cluster_dismiss_claims(cluster, CLAIM_FORMER);
}

/* Removes the name of a key that outlasts the members from the end of the cluster's prefix. Returns
 * false if there is no such name. */
static bool cluster_take_lasting_key(struct cluster *cluster)
{
    return slice_take_suffix(&cluster->prefix, PATRONI_INITIALIZE) ||
           (cluster->level >= FEATURE_LEVEL_0_9 &&
            slice_take_suffix(&cluster->prefix, PATRONI_CONFIG));
}

/* Updates the claims that depend on `key`, which must not borrow from the store. */
static void follow_key(const struct primary_write *write, struct memo *memo, struct slice key)
{
    struct cluster cluster = cluster_begin(write, memo);
    struct slice member;

    cluster.prefix = key;
    if (slice_take_suffix(&cluster.prefix, PATRONI_LEADER) && cluster.prefix.size > 0) {
        cluster_follow_leader(&cluster);
    } else if (cluster_take_lasting_key(&cluster) && cluster.prefix.size > 0) {
        cluster_follow_removal(&cluster);
    } else if (patroni_fence_key(key, &cluster.prefix) && cluster.prefix.size > 0) {
        member = slice_from(key.data + cluster.prefix.size, key.size - cluster.prefix.size);
        if (slice_take_prefix(&member, PATRONI_FENCED)) {
            cluster_follow_report(&cluster, member);
        } else {
            cluster_follow_fence(&cluster);
        }
    }
    cluster.prefix = SLICE_EMPTY;
    while (patroni_member_key_next(key, &cluster.prefix, &member)) {
        if (member.size > 0) {
            cluster_follow_member(&cluster, member);
        }
    }
}

static bool key_matters(struct slice key)
{
    return key.size <= PRIMARY_KEY_BYTES_MAX &&
           (primary_is_member_key(key) || slice_take_suffix(&key, PATRONI_LEADER) ||
            slice_take_suffix(&key, PATRONI_INITIALIZE) ||
            slice_take_suffix(&key, PATRONI_CONFIG) || patroni_fence_key(key, &(struct slice){0}));
}

void claim_follow(const struct primary_write *write, size_t mark)
{
    struct memo memo = {0};
    enum store_topic topic;
    struct slice key;

    while (store_ok(write->txn)) {
        /* Following a key can add to the list of changes, which may then move in memory. */
        struct reader it = store_changes_since(write->txn, mark);
        const char *start = it.at;
        struct patroni_key copy;

        if (!store_changes_next(&it, &topic, &key)) {
            break;
        }
        mark += (size_t)(it.at - start);
        if (topic == STORE_TOPIC_KV && key_matters(key) &&
            primary_change_is_new(write->txn, &memo, topic, key)) {
            follow_key(write, &memo, patroni_key(&copy, key, SLICE_EMPTY, SLICE_EMPTY));
        }
    }
    memo_clear(&memo);
}

/* --- all clusters at once --- */

/* Forgets the clusters that have no keys. `all` has an empty prefix. */
static void clusters_forget_empty(const struct cluster *all)
{
    struct cluster cluster = *all;
    struct primary_key key;
    struct store_visit visit;
    struct claim record;

    cluster_visit_begin(all, CLAIM_CLUSTER, &key, &visit);
    while (cluster_visit_next(all, &visit, &record)) {
        cluster.prefix = record.prefix;
        cluster_forget_if_empty(&cluster);
    }
    store_visit_end(&visit);
}

/* Returns true if `entry` is the key "initialize" of a cluster, and then sets `*prefix`. */
static bool entry_shows_cluster(struct store_txn *txn, const struct kv_entry *entry,
                                struct slice *prefix)
{
    if (patroni_initializes(entry, prefix) && prefix->size > 0) {
        return true;
    }
    *prefix = entry->key;
    return prefix->size <= PRIMARY_KEY_BYTES_MAX && slice_take_suffix(prefix, PATRONI_INITIALIZE) &&
           patroni_in_default_namespace(*prefix) &&
           patroni_find(txn, *prefix, PATRONI_CONFIG, SLICE_EMPTY, &(struct kv_entry){0});
}

/* Records the initialized clusters, which need not have a running member. */
static void clusters_record_initialized(const struct cluster *all)
{
    struct cluster cluster = *all;
    struct buffer prefixes = {0};
    struct kv_scan scan;
    struct kv_entry entry;
    struct slice prefix;
    size_t count = 0;

    kv_scan_begin(&scan, all->txn, SLICE_EMPTY);
    while (count < CLAIMS_MAX && kv_scan_next(&scan, &entry)) {
        if (entry_shows_cluster(all->txn, &entry, &prefix)) {
            buffer_put_string(&prefixes, prefix);
            count++;
        }
    }
    kv_scan_end(&scan);
    for (struct reader it = reader_from(store_bytes(all->txn, &prefixes));
         strings_next(&it, &cluster.prefix);) {
        cluster_record(&cluster);
    }
    buffer_deinit(&prefixes);
}

static void follow_locked_keys(const struct primary_write *write)
{
    struct memo memo = {0};
    struct store_visit visit;
    struct slice record, value;

    store_visit_begin(&visit, write->txn, STORE_SESSION_KEY, SLICE_EMPTY);
    while (store_visit_next(&visit, &record, &value) &&
           store_require(write->txn, record.size >= UUID_BYTES)) {
        const struct slice key = slice_from(record.data + UUID_BYTES, record.size - UUID_BYTES);

        if (key_matters(key)) {
            follow_key(write, &memo, key);
        }
    }
    store_visit_end(&visit);
    memo_clear(&memo);
}

void claim_rebuild(const struct primary_write *write)
{
    const struct cluster all = cluster_begin(write, NULL);

    if (all.level >= FEATURE_LEVEL_0_9) {
        clusters_forget_empty(&all);
        store_note(write->txn, STORE_TOPIC_PATRONI, SLICE_EMPTY);
        clusters_record_initialized(&all);
    }
    /* The running clusters come last, so that a full table keeps their records. */
    follow_locked_keys(write);
}

/* --- dismissals --- */

/* Forgets that the cluster has had a second member. Returns false if that is not recorded. */
static bool cluster_accept_single(const struct cluster *cluster)
{
    struct claim record;

    if (!cluster_find_record(cluster, &record) || record.single) {
        return false;
    }
    cluster_put(cluster, CLAIM_CLUSTER, true);
    return true;
}

bool claim_dismiss(const struct primary_write *write, const struct claim_dismissal *dismissal)
{
    struct cluster cluster = cluster_begin(write, NULL);
    enum claim_state state = CLAIM_FORMER;
    struct claim claim;

    if (!patroni_leader_key(dismissal->leader_key, &cluster.prefix)) {
        return false;
    }
    if (dismissal->member.size == 0 && cluster.level >= FEATURE_LEVEL_0_9) {
        return cluster_accept_single(&cluster);
    }
    if (dismissal->member.size == 0) {
        state = CLAIM_CLUSTER;
    }
    if (!claim_find(write->txn, state, cluster.prefix, dismissal->member, &claim)) {
        return false;
    }
    member_dismiss(&cluster, &claim, SLICE_EMPTY);
    return true;
}
