/* Decides which entries the mirror keeps, and how old they are. The mirror is a client agent's
 * partial copy of the catalog (see mirror.h). */

#include "server/agent/mirror/mirror.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/agent/mirror/mirror_internal.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/metrics.h"
#include "server/base/wall.h"

enum {
    RETRY_MS_MIN = 250, /* Delay after the first failed fetch; doubles with each failure. */
    /* Maximum delay before a failed fetch of a mirror entry is retried. */
    RETRY_MS_MAX = 1000,
    /* If no fetch of a mirror entry has ever succeeded, the entry is dropped this long after its
     * last query. */
    NEVER_FETCHED_MS = 8000,
    /* mirror_confirm concerns only the entries that DNS has used within this time. */
    CONFIRM_MS = 2000,
    HOUSEKEEPING_MS = 60 * 1000,
};

/* Limits the rate at which new names are fetched, because each one may cost a request. */
static const struct rate rate_new = {.limited = true, .per_second = 500, .burst = 100};

uint64_t mirror_retry_ms(unsigned failures)
{
    return min_u64((uint64_t)RETRY_MS_MIN << (failures < 5 ? failures : 5), RETRY_MS_MAX);
}

/* --- the set of entries --- */

static uint32_t entry_hash(const struct mirror *mirror, struct slice name)
{
    /* The seed differs from run to run, so that a client cannot choose names that collide. */
    const uint64_t hash = hash_slice(HASH_INITIAL ^ (uintptr_t)mirror, name);

    return (uint32_t)(hash ^ hash >> 32);
}

struct mirror_entry *entry_find(const struct mirror *mirror, enum dns_mirror_kind kind,
                                struct slice name)
{
    for (struct hash_link *link = hash_table_find(&mirror->entries, entry_hash(mirror, name));
         link != NULL; link = hash_table_find_next(link)) {
        struct mirror_entry *entry = CONTAINER_OF(link, struct mirror_entry, link);

        if (entry->kind == kind && slice_equal(entry_name(entry), name)) {
            return entry;
        }
    }
    return NULL;
}

struct mirror_entry *entry_next(const struct mirror *mirror, const struct mirror_entry *entry)
{
    struct mirror_entry *next =
        entry == NULL ? TAILQ_FIRST(&mirror->present) : TAILQ_NEXT(entry, by_use);

    return next == NULL && (entry == NULL || entry->exists) ? TAILQ_FIRST(&mirror->absent) : next;
}

static void entry_unlink(struct mirror *mirror, struct mirror_entry *entry)
{
    TAILQ_REMOVE(entry->exists ? &mirror->present : &mirror->absent, entry, by_use);
    mirror->absent_count -= !entry->exists;
}

static void entry_link(struct mirror *mirror, struct mirror_entry *entry, bool exists)
{
    entry->exists = exists;
    entry->linked_ms = entry->queried_ms;
    TAILQ_INSERT_TAIL(exists ? &mirror->present : &mirror->absent, entry, by_use);
    mirror->absent_count += !exists;
}

static void entry_set_exists(struct mirror *mirror, struct mirror_entry *entry, bool exists)
{
    if (entry->exists != exists) {
        entry_unlink(mirror, entry);
        entry_link(mirror, entry, exists);
    }
}

/* Returns when a DNS query last used the entry. The DNS threads record that time only in whole
 * seconds. */
static uint64_t entry_queried_ms(const struct mirror *mirror, struct mirror_entry *entry)
{
    const uint64_t noted_ms = 1000 * (uint64_t)mirror->options.queried_s(
                                         mirror->options.context, entry->kind, entry_name(entry));

    entry->queried_ms = max_u64(entry->queried_ms, noted_ms);
    return entry->queried_ms;
}

static bool entry_is_current(const struct mirror_entry *entry)
{
    return entry->state == ENTRY_QUERIED ? query_is_current(entry) : entry->state == ENTRY_FOLLOWED;
}

/* Returns true if the entry is a Patroni cluster's. An application can keep its connections for
 * hours, and still needs the name when it reconnects during an outage of the servers. */
static bool entry_is_kept(const struct mirror_entry *entry)
{
    return entry->has_patroni || entry->patroni_ms != 0;
}

static bool kind_needs_query(const struct mirror *mirror, enum dns_mirror_kind kind)
{
    return mirror->subscription.unsupported || mirror_kind_is_result(kind);
}

/* Starts to keep the entry current. */
static void entry_attach(struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms)
{
    entry->due_ms = now_ms;
    if (kind_needs_query(mirror, entry->kind)) {
        queries_add(mirror, entry);
    } else {
        subscription_add(mirror, entry, now_ms);
    }
}

static void entry_detach(struct mirror *mirror, struct mirror_entry *entry)
{
    if (entry->state == ENTRY_QUERIED) {
        queries_remove(mirror, entry);
    } else {
        subscription_remove(mirror, entry);
    }
}

static void entry_free(struct mirror *mirror, struct mirror_entry *entry)
{
    entry_detach(mirror, entry);
    entry_unlink(mirror, entry);
    hash_table_remove(&mirror->entries, &entry->link);
    mirror->entry_bytes -= sizeof(*entry) + entry->name_size;
    free(entry);
}

bool entry_empty(struct mirror *mirror, struct mirror_entry *entry)
{
    if (entry->index == 0) {
        return true;
    }
    if (mirror_store_drop(mirror->options.store, entry->kind, entry_name(entry)) != 0) {
        return false;
    }
    mirror->version += !entry->provisional;
    entry->provisional = false;
    entry->index = 0;
    entry_set_exists(mirror, entry, false);
    return true;
}

bool entry_drop(struct mirror *mirror, struct mirror_entry *entry)
{
    if (!entry_empty(mirror, entry)) {
        return false;
    }
    entry_free(mirror, entry);
    return true;
}

bool entry_drop_unwanted(struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms)
{
    return entry_is_unknown(entry) &&
           duration_since_ms(entry_queried_ms(mirror, entry), now_ms) > NEVER_FETCHED_MS &&
           entry_drop(mirror, entry);
}

/* --- evicting: never `spared`, nor an entry that is waiting for its first response --- */

/* Returns `entry` if it can be evicted and should go before `oldest`, and otherwise `oldest`. */
static struct mirror_entry *entry_older(const struct mirror *mirror, struct mirror_entry *entry,
                                        struct mirror_entry *oldest)
{
    if (entry == NULL || entry->index == 0) {
        return oldest;
    }
    if (oldest != NULL && entry_is_kept(entry) != entry_is_kept(oldest)) {
        return entry_is_kept(entry) ? oldest : entry;
    }
    return oldest == NULL || entry_queried_ms(mirror, entry) < entry_queried_ms(mirror, oldest)
               ? entry
               : oldest;
}

/* Evicts the least recently queried name that does not exist. Returns false if there is none. */
static bool evict_absent(struct mirror *mirror, const struct mirror_entry *spared)
{
    struct mirror_entry *entry, *oldest = NULL;

    TAILQ_FOREACH(entry, &mirror->absent, by_use)
    {
        oldest = entry == spared ? oldest : entry_older(mirror, entry, oldest);
    }
    return oldest != NULL && entry_drop(mirror, oldest);
}

/* Evicts an entry with a blocking query, preferably for a name that does not exist. */
static bool evict_query(struct mirror *mirror)
{
    struct mirror_entry *oldest[2] = {NULL, NULL};

    for (unsigned slot = 0; slot < mirror->slot_count; slot++) {
        struct mirror_entry *entry = mirror->slots[slot];

        if (entry != NULL) {
            oldest[entry->exists] = entry_older(mirror, entry, oldest[entry->exists]);
        }
    }
    struct mirror_entry *chosen = oldest[false] != NULL ? oldest[false] : oldest[true];

    return chosen != NULL && entry_drop(mirror, chosen);
}

/* Evicts an entry that has not been queried for long. The DNS threads cannot reorder the list, so
 * an entry that was queried since it was linked gets a second chance at the end. A Patroni
 * cluster's entry is passed over until all others have had both chances. */
static bool evict_any(struct mirror *mirror, const struct mirror_entry *spared)
{
    for (size_t passed = 0;; passed++) {
        struct mirror_entry *entry = TAILQ_FIRST(&mirror->present);

        entry = entry != NULL && entry == spared ? TAILQ_NEXT(entry, by_use) : entry;
        if (entry == NULL) {
            return evict_absent(mirror, spared);
        }
        if (entry_queried_ms(mirror, entry) == entry->linked_ms &&
            (!entry_is_kept(entry) || passed >= 2 * mirror->entries.count)) {
            return entry_drop(mirror, entry);
        }
        entry_unlink(mirror, entry);
        entry_link(mirror, entry, true);
    }
}

/* --- adding entries and records --- */

/* Returns NULL if no other entry can be evicted to make space, or if memory runs out. Once
 * MIRROR_ABSENT_MAX entries are nonexistent or not yet fetched, a new entry can only replace a
 * nonexistent one, so that names invented by clients cannot displace real ones. */
static struct mirror_entry *entry_add(struct mirror *mirror, enum dns_mirror_kind kind,
                                      struct slice name, uint64_t now_ms)
{
    const size_t bytes = sizeof(struct mirror_entry) + name.size;

    if (name.size > MIRROR_NAME_BYTES_MAX ||
        (mirror->absent_count >= MIRROR_ABSENT_MAX && !evict_absent(mirror, NULL)) ||
        (kind_needs_query(mirror, kind) && mirror->query_count == MIRROR_QUERIES_MAX &&
         !evict_query(mirror))) {
        return NULL;
    }
    while (mirror->entry_bytes + bytes > MIRROR_ENTRY_BYTES_MAX) {
        if (!evict_absent(mirror, NULL) && !evict_any(mirror, NULL)) {
            return NULL;
        }
    }
    struct mirror_entry *entry = hash_table_reserve(&mirror->entries) ? calloc(1, bytes) : NULL;

    if (entry != NULL) {
        entry->kind = kind;
        entry->queried_ms = now_ms;
        entry->name_size = name.size;
        memcpy(entry->name, name.data, name.size);
        mirror->entry_bytes += bytes;
        hash_table_insert(&mirror->entries, &entry->link, entry_hash(mirror, name));
        entry_link(mirror, entry, false);
        entry_attach(mirror, entry, now_ms);
    }
    return entry;
}

void mirror_want(struct mirror *mirror, uint64_t now_ms, enum dns_mirror_kind kind,
                 struct slice name)
{
    /* A single entry serves the reverse lookups of all addresses, so the address is ignored. */
    name = kind == DNS_MIRROR_ADDRESS ? FEED_ALL : name;
    struct mirror_entry *entry = entry_find(mirror, kind, name);

    if (entry != NULL) {
        entry->queried_ms = now_ms;
        return;
    }
    entry = entry_add(mirror, kind, name, now_ms);
    if (entry != NULL && !bucket_take(&mirror->additions, &rate_new, now_ms)) {
        entry->due_ms = now_ms + MIRROR_LATER_MS;
        entry->stale_ms += MIRROR_LATER_MS;
    }
}

/* Writes a response to the store. If the store is full, evicts other entries until it fits. */
static int entry_put(struct mirror *mirror, const struct mirror_entry *entry,
                     const struct mirror_update *update, bool *exists, struct errmsg *err)
{
    if (mirror->indexes_void && update->source != MIRROR_FROM_POLL &&
        !mirror_kind_is_result(entry->kind)) {
        const int rc = mirror_store_forget_indexes(mirror->options.store);

        if (rc != 0) {
            return rc;
        }
        mirror->indexes_void = false;
    }
    /* Each retry repeats the whole write, so double the number of evictions to keep retries few. */
    for (size_t count = 1;; count *= 2) {
        const int rc = mirror_store_put(mirror->options.store, update, exists, err);
        size_t evicted = 0;

        while (rc == STORE_EFULL && evicted < count && evict_any(mirror, entry)) {
            evicted++;
        }
        if (evicted == 0) {
            return rc;
        }
    }
}

bool entry_store(struct mirror *mirror, struct mirror_entry *entry, struct mirror_update update)
{
    struct errmsg err = {""};
    bool exists = false;

    update.kind = entry->kind;
    update.name = entry_name(entry);
    const int rc = entry_put(mirror, entry, &update, &exists, &err);

    if (rc != 0) {
        log_write(
            LOG_WARN, "agent.dns",
            "failed to update the DNS mirror from a server's response: name=%.*s error=\"%s\"",
            (int)entry->name_size, entry->name,
            err.text[0] != '\0' ? err.text : store_strerror(rc));
        metrics_gauge(mirror->options.metrics, METRIC_DNS_MIRROR_FAILURE_TIME,
                      (double)wall_now_ms() / 1000);
        /* The old records could name a former primary for any length of time. */
        (void)entry_empty(mirror, entry);
        return false;
    }
    mirror->updated |= entry->index == 0 || mirror->release_ms != 0;
    entry->index = update.index;
    entry->saved = false;
    entry->provisional = false;
    entry->has_patroni = entry->kind == DNS_MIRROR_SERVICE &&
                         mirror_service_is_of_patroni(mirror->options.store, entry_name(entry));
    entry_set_exists(mirror, entry, exists);
    return true;
}

/* --- freshness --- */

bool entry_is_in_use(const struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms)
{
    return entry->index != 0 && entry_queried_ms(mirror, entry) + CONFIRM_MS >= now_ms;
}

static bool confirm_is_done(const struct mirror *mirror)
{
    if (!mirror->confirming || mirror->subscription.confirm_wanted ||
        mirror->subscription.confirm_sent) {
        return false;
    }
    for (unsigned slot = 0; slot < mirror->slot_count; slot++) {
        if (mirror->slots[slot] != NULL && mirror->slots[slot]->query.confirming) {
            return false;
        }
    }
    return true;
}

void mirror_report(struct mirror *mirror)
{
    if (mirror->updated) {
        mirror->updated = false;
        mirror->options.on_update(mirror->options.context);
    }
    if (confirm_is_done(mirror)) {
        mirror->confirming = false;
        mirror->options.on_confirmed(mirror->options.context, mirror->confirm_good);
    }
}

static void confirm_start(struct mirror *mirror, uint64_t now_ms)
{
    mirror->subscription.confirm_wanted = mirror->subscription.count > 0;
    queries_confirm(mirror, now_ms);
}

void mirror_confirm(struct mirror *mirror, uint64_t now_ms)
{
    assert(!mirror->confirming);
    mirror->confirming = mirror->confirm_good = true;
    confirm_start(mirror, now_ms);
    mirror_report(mirror);
}

uint64_t mirror_good_until_ms(const struct mirror *mirror, uint64_t good_ms, uint64_t now_ms)
{
    const uint64_t silence_ms = mirror->options.silence_ms;

    return silence_ms == 0 ? good_ms : good_ms + duration_since_ms(good_ms + silence_ms, now_ms);
}

static uint64_t entry_fresh_ms(const struct mirror_entry *entry)
{
    return entry == NULL || entry->index == 0 || entry_is_current(entry) ? UINT64_MAX
                                                                         : entry->good_ms;
}

uint64_t mirror_fresh_ms(const struct mirror *mirror, uint64_t now_ms)
{
    const struct mirror_entry *entry;
    uint64_t fresh_ms = now_ms;

    for (unsigned slot = 0; slot < mirror->slot_count; slot++) {
        fresh_ms = min_u64(fresh_ms, entry_fresh_ms(mirror->slots[slot]));
    }
    TAILQ_FOREACH(entry, &mirror->subscription.behind, behind)
    {
        fresh_ms = min_u64(fresh_ms, entry_fresh_ms(entry));
    }
    return fresh_ms;
}

/* --- work on all entries --- */

void mirror_set_unsupported(struct mirror *mirror, bool unsupported, uint64_t now_ms)
{
    subscription_restart(mirror, now_ms);
    while (unsupported && mirror->entries.count > MIRROR_QUERIES_MAX) {
        if (!evict_absent(mirror, NULL) && !evict_any(mirror, NULL)) {
            /* The store has failed, so try again later. */
            mirror->subscription.failures = 1;
            mirror->subscription.due_ms = now_ms + RETRY_MS_MAX;
            return;
        }
    }
    mirror->subscription.unsupported = unsupported;
    mirror->subscription.due_ms = unsupported ? UINT64_MAX : now_ms;
    mirror->indexes_void = true;
    for (struct mirror_entry *entry = NULL; (entry = entry_next(mirror, entry)) != NULL;) {
        if (!mirror_kind_is_result(entry->kind)) {
            entry->good_ms = entry_is_current(entry) ? now_ms : entry->good_ms;
            entry_detach(mirror, entry);
            entry_attach(mirror, entry, now_ms);
        }
    }
    buffer_deinit(&mirror->subscription.removals);
    if (mirror->confirming) {
        confirm_start(mirror, now_ms);
    }
}

/* Drops the entries that have not been queried for a long time. While the servers are unreachable,
 * an entry that has data is kept, because it could not be fetched again. */
static void entries_drop_idle(struct mirror *mirror, uint64_t now_ms)
{
    for (struct mirror_entry *entry = entry_next(mirror, NULL), *next; entry != NULL;
         entry = next) {
        /* NOLINTNEXTLINE(clang-analyzer-unix.Malloc): an entry is in only one list. */
        next = entry_next(mirror, entry);
        if (entry->has_patroni) {
            entry->patroni_ms = now_ms;
        } else if (duration_since_ms(entry->patroni_ms, now_ms) > MIRROR_PATRONI_GONE_MS) {
            entry->patroni_ms = 0;
        }
        if (entry_is_current(entry) && !entry_is_kept(entry) &&
            duration_since_ms(entry_queried_ms(mirror, entry), now_ms) > MIRROR_IDLE_MS) {
            (void)entry_drop(mirror, entry); /* The entry then stays up to date. */
        }
    }
}

/* After startup, the entries loaded from disk are hidden from DNS while newer data is requested
 * from the servers. Once that wait has timed out, this function lets DNS use them. */
static void entries_release(struct mirror *mirror, uint64_t now_ms)
{
    if (mirror->release_ms == 0 || now_ms < mirror->release_ms) {
        return;
    }
    if (mirror_store_withhold(mirror->options.store, false) != 0) {
        mirror->release_ms = now_ms + MIRROR_LATER_MS;
        return;
    }
    mirror->release_ms = 0;
    mirror->updated = true;
}

uint64_t mirror_tick(struct mirror *mirror, uint64_t now_ms)
{
    entries_release(mirror, now_ms);
    mirror_report(mirror);
    if (now_ms >= mirror->housekeeping_ms) {
        mirror->housekeeping_ms = now_ms + HOUSEKEEPING_MS;
        entries_drop_idle(mirror, now_ms);
        if (mirror->subscription.unsupported && mirror->entries.count > 0) {
            mirror->subscription.due_ms = now_ms; /* The servers may have been upgraded. */
        }
    }
    uint64_t next_ms = min_u64(mirror->housekeeping_ms, queries_tick(mirror, now_ms));

    next_ms = min_u64(next_ms, subscription_tick(mirror, now_ms));
    if (mirror->release_ms != 0) {
        next_ms = min_u64(next_ms, mirror->release_ms);
    }
    return confirm_is_done(mirror) ? now_ms : next_ms;
}

void mirror_refresh(struct mirror *mirror, uint64_t now_ms)
{
    queries_restart(mirror, now_ms);
    subscription_restart(mirror, now_ms);
}

void mirror_set_leaderless(struct mirror *mirror, bool leaderless)
{
    mirror->leaderless = leaderless;
}

bool mirror_remove_provisional(struct mirror *mirror, uint64_t now_ms)
{
    for (struct mirror_entry *entry = entry_next(mirror, NULL), *next; entry != NULL;
         entry = next) {
        next = entry_next(mirror, entry);
        if (entry->provisional) {
            entry->stale_ms = now_ms;
            if (!entry_empty(mirror, entry)) {
                return false;
            }
        }
    }
    return true;
}

void mirror_clear(struct mirror *mirror)
{
    for (struct mirror_entry *entry = entry_next(mirror, NULL), *next; entry != NULL;
         entry = next) {
        /* NOLINTNEXTLINE(clang-analyzer-unix.Malloc): an entry is in only one list. */
        next = entry_next(mirror, entry);
        (void)entry_drop(mirror, entry); /* The entry then stays up to date. */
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
        entry->saved = true;
        entry_set_exists(load->mirror, entry, exists);
    }
}

/* Finds the saved entries of Patroni clusters. Returns 0 or a store error. */
static int load_patroni(struct mirror *mirror)
{
    struct buffer names = {0};
    struct slice name;
    const int rc = mirror_list_patroni(mirror->options.store, &names);

    for (struct reader it = reader_from(buffer_slice(&names));
         rc == 0 && strings_next(&it, &name);) {
        struct mirror_entry *entry = entry_find(mirror, DNS_MIRROR_SERVICE, name);

        if (entry != NULL) {
            entry->has_patroni = true;
        }
    }
    buffer_deinit(&names);
    return rc;
}

/* Hides the entries that were loaded from disk from DNS, until a server updates them or withhold_ms
 * has passed. If the store cannot record this, DNS uses the entries at once. */
static void load_withhold(struct mirror *mirror, uint64_t now_ms)
{
    struct store *store = mirror->options.store;
    const bool withhold = mirror->entries.count > 0 && mirror->options.withhold_ms > 0;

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
    struct mirror *mirror = calloc(1, sizeof(*mirror));
    struct load load = {mirror, now_ms};

    if (mirror == NULL) {
        return errmsg_set(err, STORE_ENOMEM, "out of memory");
    }
    mirror->options = *options;
    TAILQ_INIT(&mirror->present);
    TAILQ_INIT(&mirror->absent);
    TAILQ_INIT(&mirror->subscription.behind);
    mirror->housekeeping_ms = now_ms + HOUSEKEEPING_MS;
    int rc = mirror_store_each(options->store, load_entry, &load);

    if (rc == 0) {
        rc = load_patroni(mirror);
    }
    if (rc != 0) {
        mirror_free(mirror);
        return errmsg_set(err, rc, "failed to read the saved DNS mirror: %s", store_strerror(rc));
    }
    load_withhold(mirror, now_ms);
    *out = mirror;
    return 0;
}

void mirror_free(struct mirror *mirror)
{
    if (mirror == NULL) {
        return;
    }
    for (struct mirror_entry *entry = entry_next(mirror, NULL), *next; entry != NULL;
         entry = next) {
        /* NOLINTNEXTLINE(clang-analyzer-unix.Malloc): an entry is in only one list. */
        next = entry_next(mirror, entry);
        entry_free(mirror, entry);
    }
    subscription_restart(mirror, 0);
    hash_table_deinit(&mirror->entries);
    free(mirror);
}
