/* Keeps entries of a mirror current with one blocking query each. That applies to the results of
 * prepared queries. It applies to all entries if the servers have no change feed, because they run
 * Consul. */

#include "kv/catalog/query_result.h"
#include "kv/util/hash.h"
#include "server/agent/mirror/mirror_internal.h"

enum {
    /* Delay before an entry's next blocking query if the last one returned unchanged data. */
    QUIET_MS = 5,
    /* How long the next fetch of a nonexistent name is postponed if it would exceed rate_absent. */
    ABSENT_LATER_MS = 1000,
};

/* Limits the rate of fetches for names that do not exist. The mirror keeps a blocking query open
 * for each such name, to notice when it appears. */
static const struct rate rate_absent = {.limited = true, .per_second = 16, .burst = 32};
/* Limits how often a single entry is fetched again if its data changes constantly. */
static const struct rate rate_changes = {.limited = true, .per_second = 10, .burst = 20};

bool query_is_current(const struct mirror_entry *entry)
{
    return entry->query.vouched && entry->query.failures == 0;
}

static void query_stop(struct mirror *mirror, struct entry_query *query)
{
    if (query->fetching) {
        mirror->options.cancel(mirror->options.context, query->slot);
        query->fetching = false;
    }
}

void queries_add(struct mirror *mirror, struct mirror_entry *entry)
{
    unsigned slot = 0;

    assert(mirror->query_count < MIRROR_QUERIES_MAX);
    while (mirror->slots[slot] != NULL) {
        slot++;
    }
    mirror->slots[slot] = entry;
    mirror->slot_count += slot == mirror->slot_count;
    mirror->query_count++;
    entry->state = ENTRY_QUERIED;
    entry->query = (struct entry_query){.slot = slot};
    if (mirror->leaderless) {
        entry->query.failures = 1; /* This skips the first attempt, which needs the leader. */
    }
}

void queries_remove(struct mirror *mirror, struct mirror_entry *entry)
{
    query_stop(mirror, &entry->query);
    mirror->slots[entry->query.slot] = NULL;
    mirror->query_count--;
}

static void query_failed(struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms)
{
    struct entry_query *query = &entry->query;

    if (query_is_current(entry)) {
        entry->good_ms = mirror_good_until_ms(mirror, entry->good_ms, now_ms);
    }
    entry->due_ms = now_ms + mirror_retry_ms(query->failures++);
    if (entry_is_new(entry) && query->failures % 2 == 1) {
        /* The leader did not supply this new entry, so retry at once and let any server respond. */
        entry->due_ms = now_ms;
    }
    mirror->confirm_good &= !query->confirming;
    query->confirming = false;
}

static void query_fetch(struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms)
{
    struct entry_query *query = &entry->query;
    const bool first = entry_is_new(entry) && !query->confirming;
    /* While DNS queries are waiting for a new entry, give the leader only a short timeout, so that
     * another server can be tried in time. For an entry loaded from disk, DNS soon falls back to
     * the saved data, so only the first attempt gets the short timeout. */
    const bool hurried = first && (!entry->saved || query->failures == 0);

    assert(!query->fetching);
    /* Until a server has first supplied the entry, attempts alternate between requiring the leader
     * and accepting any server (a stale read). */
    query->stale = first && query->failures % 2 == 1;
    const struct mirror_fetch fetch = {
        .kind = entry->kind,
        .name = entry_name(entry),
        .index = query_is_current(entry) && !query->confirming ? entry->index : 0,
        .stale = query->stale,
        .timeout_ms = hurried && !query->stale ? MIRROR_FIRST_MS : 0,
    };

    query->fetching = mirror->options.fetch(mirror->options.context, query->slot, &fetch);
    if (!query->fetching) {
        query_failed(mirror, entry, now_ms);
    }
}

uint64_t queries_tick(struct mirror *mirror, uint64_t now_ms)
{
    uint64_t next_ms = UINT64_MAX;

    for (unsigned slot = 0; slot < mirror->slot_count; slot++) {
        struct mirror_entry *entry = mirror->slots[slot];

        if (entry == NULL || entry->query.fetching) {
            continue;
        }
        if (entry->due_ms <= now_ms) {
            if (entry_drop_unwanted(mirror, entry, now_ms)) {
                continue;
            }
            query_fetch(mirror, entry, now_ms);
        }
        next_ms = entry->query.fetching ? next_ms : min_u64(next_ms, entry->due_ms);
    }
    return next_ms;
}

void queries_restart(struct mirror *mirror, uint64_t now_ms)
{
    mirror->indexes_void = true;
    for (unsigned slot = 0; slot < mirror->slot_count; slot++) {
        struct mirror_entry *entry = mirror->slots[slot];

        if (entry != NULL) {
            query_stop(mirror, &entry->query);
            entry->query.vouched = false;
            entry->query.failures = 0;
            entry->due_ms = now_ms;
        }
    }
}

void queries_confirm(struct mirror *mirror, uint64_t now_ms)
{
    for (unsigned slot = 0; slot < mirror->slot_count; slot++) {
        struct mirror_entry *entry = mirror->slots[slot];

        if (entry != NULL && !entry->query.confirming && entry_is_in_use(mirror, entry, now_ms)) {
            query_stop(mirror, &entry->query);
            entry->query.confirming = true;
            query_fetch(mirror, entry, now_ms);
        }
    }
}

/* Returns when to fetch the entry again after a response. `changed` is false if only the index of
 * the response has changed. */
static uint64_t query_next_ms(struct mirror *mirror, struct mirror_entry *entry, bool changed,
                              uint64_t now_ms)
{
    /* A failover entry that does not exist reports an unreachable datacenter, and never blocks. */
    if (!entry->exists && (entry->kind == DNS_MIRROR_FAILOVER ||
                           !bucket_take(&mirror->absents, &rate_absent, now_ms))) {
        return now_ms + ABSENT_LATER_MS;
    }
    /* A response without changes does not count against the entry's rate limit. Such responses are
     * common for a node entry, whose Raft index advances whenever any node changes: a delayed
     * blocking query then returns at once with the same data. If that response counted, it would
     * delay the next fetch too. */
    if (!changed) {
        return now_ms + QUIET_MS;
    }
    return bucket_take(&entry->query.changes, &rate_changes, now_ms) ? now_ms
                                                                     : now_ms + MIRROR_LATER_MS;
}

static bool result_is_empty(const struct mirror_entry *entry, struct slice records)
{
    struct query_result result;

    return records.size == 0 ||
           (mirror_kind_is_result(entry->kind) && query_result_decode(records, &result) &&
            result.instances.size == 0);
}

/* Returns true if the response of a server that may be behind is better than what the entry has. */
static bool stale_is_usable(const struct mirror *mirror, const struct mirror_entry *entry,
                            uint64_t index, struct slice records)
{
    if (!result_is_empty(entry, records)) {
        return entry->provisional || index >= entry->index;
    }
    /* Another datacenter may run Consul, whose servers respond while they replay their log. */
    const bool is_own_query = entry->kind == DNS_MIRROR_QUERY && mirror->options.silence_ms == 0;

    return entry_is_unknown(entry) && (records.size > 0 || is_own_query);
}

static void query_take(struct mirror *mirror, struct mirror_entry *entry, uint64_t index,
                       struct slice records, uint64_t now_ms)
{
    struct entry_query *query = &entry->query;
    const struct mirror_update update = {
        .source = MIRROR_FROM_QUERY, .index = index, .records = records};

    /* The Raft index went backwards, so the cluster was replaced or rebuilt. Another datacenter may
     * have been rebuilt during any failure, and no reconnection of this agent reports that. */
    if (query->vouched &&
        (index < entry->index || (mirror->options.silence_ms > 0 && query->failures > 0))) {
        queries_restart(mirror, now_ms);
    }
    const uint64_t hash = hash_slice(HASH_INITIAL, records);
    const bool changed = !query->vouched || hash != query->hash;

    /* An unchanged response is needed too if its index is new. The response for another entry may
     * have changed a node that both have, for example by adding a check that is gone again. */
    const bool stores = changed || index != entry->index;

    if (stores && !entry_store(mirror, entry, update)) {
        query_failed(mirror, entry, now_ms);
        entry->due_ms = now_ms + MIRROR_UNUSABLE_MS;
        return;
    }
    entry->provisional = query->stale && result_is_empty(entry, records);
    mirror->version += changed && !entry->provisional;
    query->hash = hash;
    query->failures = 0;
    query->vouched = !query->stale;
    query->confirming = false;
    entry->good_ms = query->stale ? 0 : now_ms;
    entry->due_ms = query_next_ms(mirror, entry, changed || !stores, now_ms);
}

/* Returns the entry whose fetch has ended. */
static struct mirror_entry *query_end(struct mirror *mirror, unsigned slot)
{
    assert(slot < mirror->slot_count);
    struct mirror_entry *entry = mirror->slots[slot];

    assert(entry->query.fetching);
    entry->query.fetching = false;
    return entry;
}

void mirror_on_response(struct mirror *mirror, uint64_t now_ms, unsigned slot, uint64_t index,
                        struct slice records)
{
    struct mirror_entry *entry = query_end(mirror, slot);

    /* Index 0 means that the fetch failed. */
    if (index == 0 || (entry->query.stale && !stale_is_usable(mirror, entry, index, records))) {
        query_failed(mirror, entry, now_ms);
    } else {
        query_take(mirror, entry, index, records, now_ms);
    }
    mirror_report(mirror);
}

void mirror_gone(struct mirror *mirror, uint64_t now_ms, unsigned slot)
{
    struct mirror_entry *entry = query_end(mirror, slot);

    if (!entry_drop(mirror, entry)) {
        query_failed(mirror, entry, now_ms);
    }
    mirror_report(mirror);
}
