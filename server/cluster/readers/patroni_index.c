/* Keeps the results about each Patroni cluster until one of its records changes.
 *
 * A change only discards the affected entries and extends their history. The next scan or sweep
 * evaluates them again, so a burst of changes costs one evaluation. */

#include "server/cluster/readers/patroni_index.h"

#include <stdlib.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/state/early/early.h"
#include "server/state/patroni/patroni_fence.h"
#include "server/state/patroni/patroni_read.h"

enum {
    ENTRIES_MAX = 4 * PATRONI_CLUSTERS_MAX, /* including those that are not confirmed yet */
    SWEEP_MS = 1000,                        /* the minimum time between the starts of two sweeps */
    SWEEP_RECORDS = 4 * PATRONI_STEP_RECORDS, /* the work of a sweep in one tick */
};

/* --- entries --- */

size_t patroni_index_after(const struct patroni_index *index, struct slice key)
{
    size_t low = 0, high = index->count;

    while (low < high) {
        const size_t middle = low + (high - low) / 2;

        if (slice_compare(patroni_entry_key(index->entries[middle]), key) <= 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

struct patroni_entry *patroni_index_find(const struct patroni_index *index, struct slice key)
{
    const size_t after = patroni_index_after(index, key);
    struct patroni_entry *entry = after > 0 ? index->entries[after - 1] : NULL;

    return entry != NULL && slice_equal(patroni_entry_key(entry), key) ? entry : NULL;
}

/* Adds a member's key to the entry's history, or the key "status" if `member` is empty. */
static void entry_record(const struct patroni_index *index, struct store_txn *txn,
                         struct patroni_entry *entry, struct slice member)
{
    const struct slice suffix = member.size > 0 ? PATRONI_MEMBERS : PATRONI_STATUS;
    struct slice prefix;
    struct kv_entry key;

    if (!patroni_leader_key(patroni_entry_key(entry), &prefix) ||
        !patroni_find(txn, prefix, suffix, member, &key) ||
        key.value.size > PATRONI_VALUE_BYTES_MAX) {
        return;
    }
    if (member.size == 0) {
        patroni_history_add_status(&entry->history, &key, index->now_ms);
    } else if (!uuid_is_zero(&key.session)) {
        patroni_history_add_member(&entry->history, member, &key, index->now_ms);
    }
}

bool patroni_index_insert(struct patroni_index *index, struct slice leader_key)
{
    if (leader_key.size == 0 || leader_key.size > PRIMARY_KEY_BYTES_MAX ||
        memchr(leader_key.data, '\0', leader_key.size) != NULL ||
        patroni_index_find(index, leader_key) != NULL) {
        return true;
    }
    if (index->count == index->capacity) {
        const size_t capacity = 2 * index->capacity + 16;
        void *entries = realloc((void *)index->entries, capacity * sizeof(struct patroni_entry *));

        if (entries == NULL) {
            return false;
        }
        index->entries = (struct patroni_entry **)entries;
        index->capacity = capacity;
    }
    struct patroni_entry *entry = calloc(1, sizeof(*entry) + leader_key.size);
    const size_t at = patroni_index_after(index, leader_key);

    if (entry == NULL) {
        return false;
    }
    entry->key_size = leader_key.size;
    memcpy(entry->key, leader_key.data, leader_key.size);
    memmove((void *)&index->entries[at + 1], (void *)&index->entries[at],
            (index->count++ - at) * sizeof(struct patroni_entry *));
    index->entries[at] = entry;
    return true;
}

static void entry_forget(struct patroni_index *index, struct patroni_entry *entry)
{
    index->current_count -= entry->current;
    buffer_deinit(&entry->proposal);
    free(entry->result);
    entry->result = NULL;
    entry->expires_ms = 0;
    entry->current = false;
}

static void entry_unlink(struct patroni_index *index, struct patroni_entry *entry)
{
    while (entry->service_count > 0) {
        hash_table_remove(&index->services, &entry->services[--entry->service_count].link);
    }
}

static void index_remove(struct patroni_index *index, size_t position)
{
    struct patroni_entry *entry = index->entries[position];

    entry_forget(index, entry);
    entry_unlink(index, entry);
    free(entry);
    memmove((void *)&index->entries[position], (void *)&index->entries[position + 1],
            (--index->count - position) * sizeof(struct patroni_entry *));
}

/* Empties the index, so that the next scan searches for the clusters again. */
static void patroni_index_reset(struct patroni_index *index)
{
    while (index->count > 0) {
        index_remove(index, index->count - 1);
    }
    index->search_phase = SEARCH_UNUSED;
    index->changed = true;
}

/* --- evaluating --- */

/* Two names with the same hash merely cause needless evaluations. The seed differs between runs. */
static uint32_t index_hash(const struct patroni_index *index, struct slice service)
{
    const uint64_t hash = hash_slice_nocase(HASH_INITIAL ^ (uintptr_t)index, service);

    return (uint32_t)(hash ^ hash >> 32);
}

void patroni_index_depend(struct patroni_index *index, struct store_txn *txn,
                          struct patroni_entry *entry, struct slice service)
{
    const uint32_t hash = index_hash(index, service);

    for (size_t i = 0; i < entry->service_count; i++) {
        if (entry->services[i].link.hash == hash) {
            return;
        }
    }
    /* The services of one state always fit. There are more only if a worker has committed other
     * ties since the evaluation. The report of that change will make the entry outdated anyway. */
    if (entry->service_count == ARRAY_COUNT(entry->services)) {
        return;
    }
    if (!store_require_memory(txn, hash_table_reserve(&index->services))) {
        return;
    }
    struct patroni_dependency *dependency = &entry->services[entry->service_count++];

    dependency->entry = entry;
    hash_table_insert(&index->services, &dependency->link, hash);
}

void patroni_index_expire_at(struct patroni_index *index, struct patroni_entry *entry,
                             uint64_t end_ms)
{
    patroni_expire_at(end_ms, &entry->expires_ms);
    index->expiring |= end_ms != 0;
}

static void entry_evaluate(struct patroni_index *index, struct store_txn *txn,
                           struct patroni_entry *entry, size_t *records)
{
    entry_record(index, txn, entry, SLICE_EMPTY); /* The key may be older than the entry. */
    entry_forget(index, entry);
    entry_unlink(index, entry);
    patroni_levels_evaluate(index, txn, entry, records);
    if (!store_ok(txn)) {
        entry_forget(index, entry);
        return;
    }
    entry->current = true;
    index->current_count++;
    index->proposing |= entry->proposal.size > 0;
}

bool patroni_index_make_current(struct patroni_index *index, struct store_txn *txn, size_t position,
                                size_t *records)
{
    struct patroni_entry *entry = index->entries[position];
    const struct slice key = patroni_entry_key(entry);

    if (entry->current) {
        return store_ok(txn);
    }
    const bool exists = patroni_search_is_cluster(txn, key, records);

    /* An error looks like a removed cluster, whose history would be lost. */
    if (!store_ok(txn)) {
        return false;
    }
    if (!exists) {
        index_remove(index, position);
        return false;
    }
    entry_evaluate(index, txn, entry, records);
    return entry->current;
}

/* --- following changes --- */

/* Discards the results of the cluster with this leader key. With `creates`, the change may have
 * created the cluster. Only an evaluation confirms that, so the index is emptied if it
 * grows too much before then. Returns true if a cluster may have changed. */
static bool index_touch(struct patroni_index *index, struct slice leader_key, bool creates)
{
    struct patroni_entry *entry = patroni_index_find(index, leader_key);

    if (entry != NULL) {
        entry_forget(index, entry);
    } else if (creates && index->search_phase != SEARCH_UNUSED &&
               (index->count >= ENTRIES_MAX || !patroni_index_insert(index, leader_key))) {
        patroni_index_reset(index);
    }
    return entry != NULL || creates;
}

static bool index_touch_prefix(struct patroni_index *index, struct slice prefix, bool creates)
{
    struct patroni_key key;

    return index_touch(index, patroni_key(&key, prefix, PATRONI_LEADER, SLICE_EMPTY), creates);
}

/* Like entry_record, for the cluster with this prefix, if there is one. */
static void index_record(const struct patroni_index *index, struct slice prefix,
                         struct slice member)
{
    struct patroni_key key;
    struct store_txn txn;
    struct patroni_entry *entry =
        patroni_index_find(index, patroni_key(&key, prefix, PATRONI_LEADER, SLICE_EMPTY));

    if (entry != NULL) {
        store_read_begin(index->store, &txn);
        entry_record(index, &txn, entry, member);
        store_read_abort(&txn); /* After an error, the history merely lacks this value. */
    }
}

/* Touches the cluster in whose `directory` the key is. The same name can occur in a prefix. */
static bool index_touch_directory(struct patroni_index *index, struct slice key,
                                  struct slice directory)
{
    const char *end = key.data + key.size;
    bool touched = false;

    for (const char *at = key.data;
         (at = memmem(at, (size_t)(end - at), directory.data, directory.size)) != NULL; at++) {
        touched |= index_touch_prefix(index, slice_from(key.data, (size_t)(at - key.data)), false);
    }
    return touched;
}

static bool index_touch_key(struct patroni_index *index, struct slice key)
{
    struct slice prefix = key, member;

    if (key.size > PRIMARY_KEY_BYTES_MAX) {
        return false;
    }
    /* Service metadata can name any key as the leader key. */
    bool touched = index_touch(index, key, false);

    if (slice_take_suffix(&prefix, PATRONI_INITIALIZE)) {
        touched |= index_touch_prefix(index, prefix, true);
    } else if (slice_take_suffix(&prefix, PATRONI_CONFIG)) {
        touched |= index_touch_prefix(index, prefix, patroni_in_default_namespace(prefix));
    } else if (slice_take_suffix(&prefix, PATRONI_STATUS) ||
               slice_take_suffix(&prefix, PATRONI_SYNC) ||
               slice_take_suffix(&prefix, PATRONI_HISTORY) ||
               slice_take_suffix(&prefix, PATRONI_FENCE) ||
               slice_take_suffix(&prefix, PATRONI_NO_SERVICE) ||
               slice_take_suffix(&prefix, PATRONI_CLONE) ||
               slice_take_suffix(&prefix, PATRONI_FAILOVER)) {
        touched |= index_touch_prefix(index, prefix, false);
        index_record(index, prefix, SLICE_EMPTY);
    }
    touched |= index_touch_directory(index, key, PATRONI_LOST_MEMBER);
    touched |= index_touch_directory(index, key, PATRONI_FENCED);
    for (prefix = SLICE_EMPTY; patroni_member_key_next(key, &prefix, &member);) {
        touched |= index_touch_prefix(index, prefix, true);
        index_record(index, prefix, member);
    }
    return touched;
}

static bool index_touch_service(struct patroni_index *index, struct slice service)
{
    struct hash_link *link = hash_table_find(&index->services, index_hash(index, service));
    /* An entry that awaits its evaluation may turn out to depend on any service. */
    const bool touched = link != NULL || index->current_count < index->count;

    for (; link != NULL; link = hash_table_find_next(link)) {
        entry_forget(index, CONTAINER_OF(link, struct patroni_dependency, link)->entry);
    }
    return touched;
}

static bool index_touch_topic(struct patroni_index *index, enum store_topic topic, struct slice key)
{
    if (topic == STORE_TOPIC_PATRONI) {
        return index_touch(index, key, true);
    }
    return topic == STORE_TOPIC_KV ? index_touch_key(index, key) : index_touch_service(index, key);
}

static void index_on_change(struct watch_observer *observer, enum store_topic topic,
                            struct slice key)
{
    struct patroni_index *index = CONTAINER_OF(observer, struct patroni_index, observer);
    /* An incomplete index cannot tell whether a change matters. */
    bool touched = index->search_phase != SEARCH_DONE;

    if (topic != STORE_TOPIC_KV && topic != STORE_TOPIC_SERVICE &&
        topic != STORE_TOPIC_SERVICE_TIE && topic != STORE_TOPIC_PATRONI) {
        return;
    }
    if (topic == STORE_TOPIC_PATRONI && key.size == 0) {
        patroni_index_reset(index);
        touched = true;
    } else if (topic == STORE_TOPIC_PATRONI && slice_equal(key, EARLY_SITE)) {
        /* A reset would hide the clusters for a moment, and forget how long their states last. */
        patroni_index_discard_results(index);
        touched = true;
    } else if (index->search_phase != SEARCH_UNUSED) {
        touched |= index_touch_topic(index, topic, key);
    }
    if (touched) {
        index->changed = true;
        watch_table_signal(index->watches, STORE_TOPIC_PATRONI, SLICE_EMPTY);
    }
}

static void index_on_replaced(struct watch_observer *observer)
{
    patroni_index_reset(CONTAINER_OF(observer, struct patroni_index, observer));
}

/* --- the whole index --- */

struct patroni_index *patroni_index_new(struct store *store, struct watch_table *watches)
{
    struct patroni_index *index = malloc(sizeof(*index));

    if (index != NULL) {
        *index = (struct patroni_index){
            .observer = {.on_change = index_on_change, .on_replaced = index_on_replaced},
            .store = store,
            .watches = watches,
            .now_ms = 1,
            .changed = true};
        watch_table_observe(watches, &index->observer);
    }
    return index;
}

void patroni_index_free(struct patroni_index *index)
{
    if (index != NULL) {
        watch_table_ignore(index->watches, &index->observer);
        patroni_index_reset(index);
        hash_table_deinit(&index->services);
        free((void *)index->entries);
        free(index);
    }
}

void patroni_index_observe(struct patroni_index *index, patroni_observer *observe, void *context)
{
    index->observe = observe;
    index->observe_context = context;
}

void patroni_index_discard_results(struct patroni_index *index)
{
    for (size_t i = 0; i < index->count; i++) {
        free(index->entries[i]->result);
        index->entries[i]->result = NULL;
    }
    index->changed = true;
    index->discarded = index->count > 0;
}

void patroni_index_set_age(struct patroni_index *index, uint64_t age_ms)
{
    if (index->outdated != (age_ms >= PATRONI_OUTDATED_MS)) {
        index->outdated = !index->outdated;
        for (size_t i = 0; i < index->count; i++) {
            entry_forget(index, index->entries[i]);
        }
        index->changed = true;
        watch_table_wake_key(index->watches, STORE_TOPIC_PATRONI, SLICE_EMPTY);
    }
}

/* Evaluates the next clusters that have changed. Every server does so, because any of them may
 * become the leader, or be asked how long a state has lasted. The next sweep repeats an evaluation
 * that fails. */
static void index_sweep(struct patroni_index *index, struct store_txn *txn)
{
    size_t records = 0;

    if (index->sweep_at >= index->count && index->now_ms >= index->sweep_due_ms) {
        index->sweep_at = 0;
        index->sweep_due_ms = index->now_ms + SWEEP_MS;
    }
    while (index->sweep_at < index->count && records < SWEEP_RECORDS && store_ok(txn)) {
        records++;
        const bool current = patroni_index_make_current(index, txn, index->sweep_at, &records);

        if (current && index->observe != NULL) {
            index->observe(index->observe_context, txn, index->entries[index->sweep_at], &records);
        }
        /* A cluster that always fails must not hold up the others. */
        if (current || !store_ok(txn)) {
            index->sweep_at++;
        }
    }
}

/* Discards the results that have expired. */
static void index_expire(struct patroni_index *index)
{
    const size_t current_count = index->current_count;
    bool expiring = false;

    for (size_t i = 0; index->expiring && i < index->count; i++) {
        struct patroni_entry *entry = index->entries[i];

        if (entry->expires_ms > index->now_ms) {
            expiring = true;
        } else if (entry->expires_ms != 0) {
            entry_forget(index, entry);
        }
    }
    index->expiring = expiring;
    if (index->current_count < current_count || index->discarded) {
        index->discarded = false;
        index->changed = true;
        watch_table_wake_key(index->watches, STORE_TOPIC_PATRONI, SLICE_EMPTY);
    }
}

void patroni_index_tick(struct patroni_index *index, uint64_t elapsed_ms)
{
    struct store_txn txn;

    index->now_ms += elapsed_ms;
    index_expire(index);
    if (index->search_phase == SEARCH_DONE && index->current_count == index->count) {
        return;
    }
    store_read_begin(index->store, &txn);
    if (index->search_phase == SEARCH_DONE) {
        index_sweep(index, &txn);
    } else {
        patroni_search_step(index, &txn, &(size_t){0});
    }
    /* Both have asked store_ok, and a later tick repeats what has failed. */
    store_read_abort(&txn);
}

void patroni_index_disturb(struct patroni_index *index, uint64_t elapsed_ms)
{
    index->disturbed_ms = index->now_ms + elapsed_ms;
    for (size_t i = 0; index->proposing && i < index->count; i++) {
        if (index->entries[i]->proposal.size > 0) {
            entry_forget(index, index->entries[i]);
        }
    }
    index->proposing = false;
}

void patroni_index_proposals(struct patroni_index *index, struct buffer *commands)
{
    bool proposing = false;

    for (size_t i = 0; index->proposing && i < index->count; i++) {
        const struct patroni_entry *entry = index->entries[i];

        if (entry->current && entry->proposal.size > 0) {
            buffer_put_string(commands, buffer_slice(&entry->proposal));
            proposing = true;
        }
    }
    index->proposing = proposing;
}

int patroni_index_version(struct patroni_index *index, uint64_t *version)
{
    struct store_txn txn;
    uint64_t term, applied;

    if (index->changed) {
        store_read_begin(index->store, &txn);
        store_applied_get(&txn, &term, &applied);
        const int rc = store_read_end(&txn);

        if (rc != STORE_OK) {
            return rc;
        }
        /* The applied index alone may not have grown: a worker commits its command before the event
         * loop reports the command's changes. */
        index->version = applied > index->version ? applied : index->version + 1;
        index->changed = false;
    }
    *version = index->version;
    return STORE_OK;
}
