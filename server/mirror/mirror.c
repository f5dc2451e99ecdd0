/* Decides which entries the mirror keeps and when it fetches them from the servers. The mirror is a
 * client agent's partial copy of the catalog (see mirror.h). */

#include "server/mirror/mirror.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/rate.h"
#include "server/mirror/mirror_internal.h"

enum {
    RETRY_MS_MIN = 250, /* Delay after the first failed fetch; doubles with each failure. */
    /* Maximum delay before a failed fetch of a mirror entry is retried. */
    RETRY_MS_MAX = 1000,
    /* Delay before a mirror entry is fetched again if the server's last response was invalid or
     * could not be stored. */
    RETRY_UNUSABLE_MS = 8000,
    /* If no fetch of a mirror entry has ever succeeded, the entry is dropped this long after its
     * last query. */
    NEVER_FETCHED_MS = 8000,
    /* Delay before an entry's next blocking query if the last one returned unchanged data. */
    QUIET_MS = 5,
    LATER_MS = 100, /* How long a fetch is postponed if it would exceed a rate limit. */
    /* How long the next fetch of a nonexistent name is postponed if it would exceed rate_absent. */
    ABSENT_LATER_MS = 1000,
    /* mirror_confirm refetches only the entries that DNS has used within this time. */
    CONFIRM_MS = 2000,
    HOUSEKEEPING_MS = 60 * 1000,
};

/* Limits the rate at which new names are fetched, because each one costs the servers a request. */
static const struct rate rate_new = {.limited = true, .per_second = 500, .burst = 100};
/* Limits the rate of fetches for names that do not exist. The mirror keeps a blocking query open
 * for each such name, to notice when it appears. */
static const struct rate rate_absent = {.limited = true, .per_second = 16, .burst = 32};
/* Limits how often a single entry is fetched again if its data changes constantly. */
static const struct rate rate_changes = {.limited = true, .per_second = 10, .burst = 20};

struct mirror_entry {
    bool used;
    bool fetching;   /* A fetch is in progress. */
    bool stale;      /* Any server, not only the leader, may respond to the fetch. */
    bool confirming; /* mirror_confirm is waiting for the fetch. */
    /* True if the entry's last response came from the leader, and arrived after startup and the
     * last mirror_refresh. Only then is `index` used for a blocking query. */
    bool vouched;
    bool saved; /* The entry was loaded from disk and has not been fetched since. */
    bool exists;
    enum dns_mirror_kind kind;
    uint64_t index;   /* Raft index of the last response, or 0 if there has never been one. */
    uint64_t due_ms;  /* When to fetch next, unless a fetch is in progress. */
    uint64_t good_ms; /* When the entry was last known to be up to date. */
    /* When a DNS query last used the entry. Read it through entry_queried_ms, which refreshes it.
     */
    uint64_t queried_ms;
    unsigned failures; /* Failed fetches since the last response. */
    struct rate_bucket changes;
    /* Hashes of the records in the last response, so that mirror_store_put can skip unchanged
     * records. */
    struct buffer known;
    size_t name_size;
    char name[MIRROR_NAME_BYTES_MAX];
};

struct mirror {
    struct mirror_options options;
    uint64_t housekeeping_ms;
    struct rate_bucket changes, absents;
    uint64_t version;
    /* When DNS may start to use the entries loaded from disk, or 0 if it already may. */
    uint64_t release_ms;
    /* True if the Raft indexes recorded in the store can no longer be compared with those of new
     * responses. They must be reset with mirror_store_forget_indexes before the next write. */
    bool indexes_void;
    unsigned confirming; /* Number of fetches that mirror_confirm is waiting for. */
    bool confirm_good;
    size_t count; /* Number of slots ever used. The memory of the rest is untouched. */
    struct mirror_entry entries[MIRROR_ENTRIES_MAX];
};

static struct slice entry_name(const struct mirror_entry *entry)
{
    return slice_from(entry->name, entry->name_size);
}

static bool bucket_take(struct rate_bucket *bucket, const struct rate *rate, uint64_t now_ms)
{
    return rate_take(bucket, rate, now_ms * NS_PER_MS);
}

/* Returns when a DNS query last used the entry. The DNS threads record that time only in whole
 * seconds. */
static uint64_t entry_queried_ms(const struct mirror *mirror, struct mirror_entry *entry)
{
    const uint64_t noted_ms = 1000 * (uint64_t)mirror->options.queried_s(
                                         mirror->options.context, entry->kind, entry_name(entry));

    if (noted_ms > entry->queried_ms) {
        entry->queried_ms = noted_ms;
    }
    return entry->queried_ms;
}

/* Returns true if the name does not exist or has not been fetched yet. */
static bool entry_is_absent(const struct mirror_entry *entry)
{
    return entry->index == 0 || !entry->exists;
}

/* Returns true if no server has supplied the entry since this process started. */
static bool entry_is_new(const struct mirror_entry *entry)
{
    return entry->index == 0 || entry->saved;
}

static unsigned entry_slot(const struct mirror *mirror, const struct mirror_entry *entry)
{
    return (unsigned)(entry - mirror->entries);
}

/* --- updating the entries on request (mirror_confirm) --- */

static void confirm_done(struct mirror *mirror, struct mirror_entry *entry, bool good)
{
    if (!entry->confirming) {
        return;
    }
    assert(mirror->confirming > 0);
    entry->confirming = false;
    mirror->confirm_good = mirror->confirm_good && good;
    if (--mirror->confirming == 0) {
        mirror->options.on_confirmed(mirror->options.context, mirror->confirm_good);
    }
}

/* --- fetching --- */

static void entry_stop(struct mirror *mirror, struct mirror_entry *entry)
{
    if (entry->fetching) {
        mirror->options.cancel(mirror->options.context, entry_slot(mirror, entry));
        entry->fetching = false;
    }
}

static void entry_failed(struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms)
{
    const unsigned doublings = entry->failures < 5 ? entry->failures : 5;
    const uint64_t retry_ms = (uint64_t)RETRY_MS_MIN << doublings;

    if (mirror->options.silence_ms > 0 && entry->vouched && entry->failures == 0) {
        entry->good_ms += duration_since_ms(entry->good_ms + mirror->options.silence_ms, now_ms);
    }
    entry->failures++;
    entry->due_ms = now_ms + (retry_ms < RETRY_MS_MAX ? retry_ms : RETRY_MS_MAX);
    if (entry_is_new(entry) && entry->failures % 2 == 1) {
        /* The leader did not supply this new entry, so retry at once and let any server respond. */
        entry->due_ms = now_ms;
    }
    confirm_done(mirror, entry, false);
}

static void entry_fetch(struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms)
{
    const bool first = entry_is_new(entry) && !entry->confirming;
    /* While DNS queries are waiting for a new entry, give the leader only a short timeout, so that
     * another server can be tried in time. For an entry loaded from disk, DNS soon falls back to
     * the saved data, so only the first attempt gets the short timeout. */
    const bool hurried = first && (!entry->saved || entry->failures == 0);
    const bool current = entry->vouched && entry->failures == 0;

    assert(!entry->fetching);
    /* Until a server has first supplied the entry, attempts alternate between requiring the leader
     * and accepting any server (a stale read). */
    entry->stale = first && entry->failures % 2 == 1;
    const struct mirror_fetch fetch = {
        .kind = entry->kind,
        .name = entry_name(entry),
        .index = current && !entry->confirming ? entry->index : 0,
        .stale = entry->stale,
        .timeout_ms = hurried && !entry->stale ? MIRROR_FIRST_MS : 0,
    };

    entry->fetching =
        mirror->options.fetch(mirror->options.context, entry_slot(mirror, entry), &fetch);
    if (!entry->fetching) {
        entry_failed(mirror, entry, now_ms);
    }
}

/* Returns when to fetch the entry again after a response. `changed` is true if the response had
 * changes. */
static uint64_t entry_next_ms(struct mirror *mirror, struct mirror_entry *entry, bool changed,
                              uint64_t now_ms)
{
    /* The entry for reverse lookups holds every address in the catalog, so fetch it rarely. */
    if (entry->kind == DNS_MIRROR_ADDRESS) {
        return now_ms + MIRROR_ADDRESSES_MS;
    }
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
    return bucket_take(&entry->changes, &rate_changes, now_ms) ? now_ms : now_ms + LATER_MS;
}

static bool entries_evict(struct mirror *mirror, const struct mirror_entry *spared, size_t count);

/* Writes a response to the store. If the store is full, evicts other entries until the response
 * fits. */
static int entry_put(struct mirror *mirror, struct mirror_entry *entry, uint64_t index,
                     struct slice records, struct mirror_update *update, struct errmsg *err)
{
    int rc = mirror->indexes_void ? mirror_store_forget_indexes(mirror->options.store) : 0;

    if (rc != 0) {
        return rc;
    }
    mirror->indexes_void = false;
    /* If the store is full, evict other entries and retry. Each retry repeats the whole write, so
     * double the number of evictions each time to keep retries few. */
    for (size_t count = 1;; count *= 2) {
        rc = mirror_store_put(mirror->options.store, entry->kind, entry_name(entry), index, records,
                              &entry->known, update, err);
        if (rc != STORE_EFULL || !entries_evict(mirror, entry, count)) {
            return rc;
        }
    }
}

/* Stores a response. Logs a warning and returns false on failure. */
static bool entry_take(struct mirror *mirror, struct mirror_entry *entry, uint64_t index,
                       struct slice records, bool *changed)
{
    struct errmsg err = {""};
    struct mirror_update update = {.exists = entry->exists};
    const int rc = entry_put(mirror, entry, index, records, &update, &err);

    if (rc != 0) {
        log_write(
            LOG_WARN, "agent.dns",
            "failed to update the DNS mirror from a server's response: name=%.*s error=\"%s\"",
            (int)entry->name_size, entry->name,
            err.text[0] != '\0' ? err.text : store_strerror(rc));
    }
    entry->exists = update.exists;
    *changed = update.changed || !entry->vouched;
    mirror->version += rc == 0 && *changed;
    return rc == 0;
}

/* Schedules an immediate, non-blocking fetch of every entry, and discards all state that depends on
 * the Raft indexes of earlier responses. This is needed when those indexes may come from another
 * cluster, or the ACL token has changed. */
static void entries_restart(struct mirror *mirror, uint64_t now_ms)
{
    mirror->indexes_void = true;
    for (size_t i = 0; i < mirror->count; i++) {
        struct mirror_entry *entry = &mirror->entries[i];

        if (entry->used) {
            entry_stop(mirror, entry);
            buffer_deinit(&entry->known);
            entry->vouched = false;
            entry->failures = 0;
            entry->due_ms = now_ms;
        }
    }
}

void mirror_on_response(struct mirror *mirror, uint64_t now_ms, unsigned slot, uint64_t index,
                        struct slice records)
{
    struct mirror_entry *entry = &mirror->entries[slot];
    const bool first = entry->index == 0;
    bool changed = true;

    assert(slot < MIRROR_ENTRIES_MAX);
    assert(entry->used && entry->fetching);
    entry->fetching = false;
    /* Index 0 means that the fetch failed. Also treat the response to a stale read as a failure if
     * it is empty or older than the saved entry, because it may come from a server that has only
     * just begun to replay its log. */
    if (index == 0 || (entry->stale && (records.size == 0 || index < entry->index))) {
        entry_failed(mirror, entry, now_ms);
        return;
    }
    /* The Raft index went backwards, so the cluster was replaced or rebuilt. Another datacenter may
     * have been rebuilt during any failure, and no reconnection of this agent reports that. */
    if (entry->vouched &&
        (index < entry->index || (mirror->options.silence_ms > 0 && entry->failures > 0))) {
        entries_restart(mirror, now_ms);
    }
    /* Store the response, unless it has the same Raft index as the leader's previous one. That
     * happens when a blocking query times out without a change. The index of a prepared query's
     * result does not cover coordinates and datacenters, so such a response is always stored. */
    if ((!entry->vouched || index != entry->index || mirror_holds_result(entry->kind)) &&
        !entry_take(mirror, entry, index, records, &changed)) {
        entry_failed(mirror, entry, now_ms);
        entry->due_ms = now_ms + RETRY_UNUSABLE_MS;
        return;
    }
    entry->index = index;
    entry->failures = 0;
    entry->saved = false;
    entry->vouched = !entry->stale;
    entry->good_ms = entry->stale ? 0 : now_ms;
    entry->due_ms = entry_next_ms(mirror, entry, changed, now_ms);
    if (first || mirror->release_ms != 0) {
        mirror->options.on_update(mirror->options.context);
    }
    confirm_done(mirror, entry, true);
}

/* --- adding and evicting entries --- */

/* Removes an entry. Returns false if the store cannot delete the entry now. The entry then remains
 * and must still be kept up to date. */
static bool entry_drop(struct mirror *mirror, struct mirror_entry *entry)
{
    if (entry->index != 0 &&
        mirror_store_drop(mirror->options.store, entry->kind, entry_name(entry)) != 0) {
        return false;
    }
    mirror->version++;
    entry_stop(mirror, entry);
    buffer_deinit(&entry->known);
    entry->used = false;
    confirm_done(mirror, entry, true);
    return true;
}

void mirror_gone(struct mirror *mirror, uint64_t now_ms, unsigned slot)
{
    struct mirror_entry *entry = &mirror->entries[slot];

    assert(slot < MIRROR_ENTRIES_MAX);
    assert(entry->used && entry->fetching);
    entry->fetching = false;
    if (!entry_drop(mirror, entry)) {
        entry_failed(mirror, entry, now_ms);
    }
}

/* Evicts up to `count` entries that have been fetched, starting with the least recently queried.
 * Never evicts `spared`. Returns true if any entry was evicted. */
static bool entries_evict(struct mirror *mirror, const struct mirror_entry *spared, size_t count)
{
    for (size_t dropped = 0; dropped < count; dropped++) {
        struct mirror_entry *oldest = NULL;

        for (size_t i = 0; i < mirror->count; i++) {
            struct mirror_entry *entry = &mirror->entries[i];

            if (entry->used && entry->index != 0 && entry != spared &&
                (oldest == NULL ||
                 entry_queried_ms(mirror, entry) < entry_queried_ms(mirror, oldest))) {
                oldest = entry;
            }
        }
        if (oldest == NULL || !entry_drop(mirror, oldest)) {
            return dropped > 0;
        }
    }
    return true;
}

static struct mirror_entry *entry_find(struct mirror *mirror, enum dns_mirror_kind kind,
                                       struct slice name)
{
    for (size_t i = 0; i < mirror->count; i++) {
        struct mirror_entry *entry = &mirror->entries[i];

        if (entry->used && entry->kind == kind && slice_equal(entry_name(entry), name)) {
            return entry;
        }
    }
    return NULL;
}

/* Returns a slot for a new entry, and evicts another entry if necessary. Returns NULL if no slot
 * can be freed.
 *
 * Entries for nonexistent names are evicted first. Once MIRROR_ABSENT_MAX entries are nonexistent
 * or not yet fetched, a new entry can only replace a nonexistent one, so that names invented by
 * clients cannot displace real ones. An entry that is waiting for its first response is never
 * evicted. */
static struct mirror_entry *entry_evict(struct mirror *mirror)
{
    struct mirror_entry *vacant = NULL;
    struct mirror_entry *oldest = NULL, *oldest_absent = NULL;
    size_t absent = 0;

    for (size_t i = 0; i < mirror->count; i++) {
        struct mirror_entry *entry = &mirror->entries[i];

        if (!entry->used) {
            vacant = vacant == NULL ? entry : vacant;
            continue;
        }
        absent += entry_is_absent(entry);
        if (entry->index == 0) {
            continue;
        }
        struct mirror_entry **older = entry->exists ? &oldest : &oldest_absent;

        if (*older == NULL || entry_queried_ms(mirror, entry) < entry_queried_ms(mirror, *older)) {
            *older = entry;
        }
    }
    if (vacant == NULL && mirror->count < MIRROR_ENTRIES_MAX) {
        vacant = &mirror->entries[mirror->count];
    }
    if (absent < MIRROR_ABSENT_MAX && vacant != NULL) {
        return vacant;
    }
    oldest = oldest_absent != NULL || absent >= MIRROR_ABSENT_MAX ? oldest_absent : oldest;
    return oldest != NULL && entry_drop(mirror, oldest) ? oldest : NULL;
}

static struct mirror_entry *entry_add(struct mirror *mirror, enum dns_mirror_kind kind,
                                      struct slice name, uint64_t now_ms)
{
    struct mirror_entry *entry = name.size > MIRROR_NAME_BYTES_MAX ? NULL : entry_evict(mirror);

    if (entry != NULL) {
        *entry = (struct mirror_entry){.used = true,
                                       .kind = kind,
                                       .due_ms = now_ms,
                                       .queried_ms = now_ms,
                                       .name_size = name.size};
        memcpy(entry->name, name.data, name.size);
        if (entry_slot(mirror, entry) == mirror->count) {
            mirror->count++;
        }
    }
    return entry;
}

void mirror_want(struct mirror *mirror, uint64_t now_ms, enum dns_mirror_kind kind,
                 struct slice name)
{
    /* A single entry serves the reverse lookups of all addresses, so the address is ignored. */
    name = kind == DNS_MIRROR_ADDRESS ? MIRROR_ALL : name;
    struct mirror_entry *entry = entry_find(mirror, kind, name);

    if (entry != NULL) {
        entry->queried_ms = now_ms;
        return;
    }
    entry = entry_add(mirror, kind, name, now_ms);
    if (entry != NULL && !bucket_take(&mirror->changes, &rate_new, now_ms)) {
        entry->due_ms = now_ms + LATER_MS;
    }
}

/* Returns true if the entry should be dropped because it has not been queried for a long time.
 * While the servers are unreachable, an entry that holds data is kept, because it could not be
 * fetched again. */
static bool entry_is_idle(const struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms)
{
    const uint64_t queried_ms = entry_queried_ms(mirror, entry);
    const uint64_t idle_ms = entry->index == 0 ? NEVER_FETCHED_MS : MIRROR_IDLE_MS;

    return ((entry->vouched && entry->failures == 0) || entry->index == 0) && now_ms > queried_ms &&
           now_ms - queried_ms > idle_ms;
}

/* After startup, the entries loaded from disk are hidden from DNS while newer data is requested
 * from the servers. Once that wait has timed out, this function lets DNS use them. */
static void entries_release(struct mirror *mirror, uint64_t now_ms)
{
    if (mirror->release_ms == 0 || now_ms < mirror->release_ms) {
        return;
    }
    if (mirror_store_withhold(mirror->options.store, false) != 0) {
        mirror->release_ms = now_ms + LATER_MS;
        return;
    }
    mirror->release_ms = 0;
    mirror->options.on_update(mirror->options.context);
}

uint64_t mirror_tick(struct mirror *mirror, uint64_t now_ms)
{
    const bool housekeeping = now_ms >= mirror->housekeeping_ms;

    if (housekeeping) {
        mirror->housekeeping_ms = now_ms + HOUSEKEEPING_MS;
    }
    entries_release(mirror, now_ms);
    uint64_t next_ms = mirror->housekeeping_ms;

    if (mirror->release_ms != 0 && mirror->release_ms < next_ms) {
        next_ms = mirror->release_ms;
    }
    for (size_t i = 0; i < mirror->count; i++) {
        struct mirror_entry *entry = &mirror->entries[i];
        const bool due = entry->used && !entry->fetching && entry->due_ms <= now_ms;

        if (!entry->used || ((housekeeping || (due && entry->index == 0)) &&
                             entry_is_idle(mirror, entry, now_ms) && entry_drop(mirror, entry))) {
            continue;
        }
        if (due) {
            entry_fetch(mirror, entry, now_ms);
        }
        if (!entry->fetching && entry->due_ms < next_ms) {
            next_ms = entry->due_ms;
        }
    }
    return next_ms;
}

/* --- freshness --- */

void mirror_confirm(struct mirror *mirror, uint64_t now_ms)
{
    assert(mirror->confirming == 0);
    mirror->confirm_good = true;
    /* Start the count of outstanding fetches at 1, and subtract that after the loop. Otherwise a
     * fetch that fails immediately could bring the count to 0 and report completion before all
     * fetches have started. */
    mirror->confirming = 1;
    for (size_t i = 0; i < mirror->count; i++) {
        struct mirror_entry *entry = &mirror->entries[i];

        if (entry->used && entry->index != 0 &&
            entry_queried_ms(mirror, entry) + CONFIRM_MS >= now_ms) {
            entry_stop(mirror, entry);
            entry->confirming = true;
            mirror->confirming++;
            entry_fetch(mirror, entry, now_ms);
        }
    }
    if (--mirror->confirming == 0) {
        mirror->options.on_confirmed(mirror->options.context, mirror->confirm_good);
    }
}

void mirror_refresh(struct mirror *mirror, uint64_t now_ms)
{
    entries_restart(mirror, now_ms);
    /* Start the fetches now. The returned wake-up time is not needed, because the caller also calls
     * mirror_tick itself. */
    (void)mirror_tick(mirror, now_ms);
}

void mirror_clear(struct mirror *mirror)
{
    for (size_t i = 0; i < mirror->count; i++) {
        if (mirror->entries[i].used) {
            (void)entry_drop(mirror, &mirror->entries[i]); /* The entry then stays up to date. */
        }
    }
}

bool mirror_withholds(const struct mirror *mirror)
{
    return mirror->release_ms != 0;
}

uint64_t mirror_version(const struct mirror *mirror)
{
    return mirror->version;
}

uint64_t mirror_fresh_ms(const struct mirror *mirror, uint64_t now_ms)
{
    uint64_t fresh_ms = now_ms;

    for (size_t i = 0; i < mirror->count; i++) {
        const struct mirror_entry *entry = &mirror->entries[i];

        if (entry->used && entry->index != 0 && (!entry->vouched || entry->failures > 0) &&
            entry->good_ms < fresh_ms) {
            fresh_ms = entry->good_ms;
        }
    }
    return fresh_ms;
}

/* --- creating and freeing --- */

struct load {
    struct mirror *mirror;
    uint64_t now_ms;
};

static void load_entry(void *context, enum dns_mirror_kind kind, struct slice name, uint64_t index,
                       bool exists)
{
    const struct load *load = context;
    struct mirror_entry *entry = entry_add(load->mirror, kind, name, load->now_ms);

    if (entry != NULL) {
        entry->index = index;
        entry->exists = exists;
        entry->saved = true;
    }
}

/* Hides the entries that were loaded from disk from DNS, until a server updates them or withhold_ms
 * has passed. If the store cannot record this, DNS uses the entries at once. */
static void load_withhold(struct mirror *mirror, uint64_t now_ms)
{
    struct store *store = mirror->options.store;
    const bool withhold = mirror->count > 0 && mirror->options.withhold_ms > 0;

    mirror->indexes_void = mirror_store_forget_indexes(store) != 0;
    /* Store the flag that hides saved entries even if it is false, because the previous process may
     * have left it set. If the write fails, entries_release clears the flag later. */
    if (mirror_store_withhold(store, withhold) != 0 || withhold) {
        mirror->release_ms = now_ms + mirror->options.withhold_ms;
    }
}

int mirror_new(const struct mirror_options *options, uint64_t now_ms, struct mirror **out,
               struct errmsg *err)
{
    /* The struct is large, but pages that are never touched use no memory. */
    struct mirror *mirror = calloc(1, sizeof(*mirror));
    struct load load = {mirror, now_ms};

    if (mirror == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    mirror->options = *options;
    mirror->housekeeping_ms = now_ms + HOUSEKEEPING_MS;
    const int rc = mirror_store_each(options->store, load_entry, &load);

    if (rc != 0) {
        free(mirror);
        return errmsg_set(err, rc, "failed to read the saved DNS mirror: %s", store_strerror(rc));
    }
    load_withhold(mirror, now_ms);
    *out = mirror;
    return 0;
}

void mirror_free(struct mirror *mirror)
{
    for (size_t i = 0; mirror != NULL && i < mirror->count; i++) {
        entry_stop(mirror, &mirror->entries[i]);
        buffer_deinit(&mirror->entries[i].known);
    }
    free(mirror);
}
