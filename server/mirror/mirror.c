/* Which names are kept, and when servers are asked about them. */

#include "server/mirror/mirror.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/log.h"
#include "server/base/rate.h"
#include "server/mirror/mirror_internal.h"

enum {
    RETRY_MS_MIN = 250, /* after a failure; doubled with each */
    RETRY_MS_MAX = 8000,
    RETRY_WANTED_MS_MAX = 1000, /* while somebody may be waiting */
    QUIET_MS = 5,               /* after an answer that says what is known */
    LATER_MS = 100,             /* that a query waits when there were too many */
    ABSENT_LATER_MS = 1000,     /* the same for names that do not exist */
    CONFIRM_MS = 2000,          /* questions of that time are confirmed */
    HOUSEKEEPING_MS = 60 * 1000,
};

/* Names that nobody knew so far cost the servers a question each: so many of them a second. */
static const struct rate rate_new = {.limited = true, .per_second = 500, .burst = 100};
/* Of those that turn out not to exist, so many are watched for their coming at once. */
static const struct rate rate_absent = {.limited = true, .per_second = 16, .burst = 32};
/* A subject that changes all the time is asked for so often. */
static const struct rate rate_changes = {.limited = true, .per_second = 10, .burst = 20};

struct mirror_entry {
    bool used;
    bool asking;     /* a fetch is under way, */
    bool stale;      /* to which any server may answer, */
    bool confirming; /* or for which mirror_confirm waits */
    bool vouched;    /* by the leader, since the start */
    bool exists;
    enum dns_mirror_kind kind;
    uint64_t index;    /* of the last answer; 0: there was none, ever */
    uint64_t due_ms;   /* when to ask next, unless a fetch is under way */
    uint64_t good_ms;  /* when the last answer was known to hold */
    uint64_t asked_ms; /* when somebody asked for it last, as far as was looked */
    unsigned failures; /* since the last answer */
    struct rate_bucket changes;
    struct buffer known; /* see mirror_store_put */
    size_t name_size;
    char name[MIRROR_NAME_BYTES_MAX];
};

struct mirror {
    struct mirror_options options;
    uint64_t housekeeping_ms;
    struct rate_bucket news, absents;
    uint64_t version;
    unsigned confirming; /* fetches that mirror_confirm waits for */
    bool confirm_good;
    size_t count; /* places that were ever used: the rest is memory that nobody touched */
    struct mirror_entry entries[MIRROR_ENTRIES_MAX];
};

static struct slice entry_name(const struct mirror_entry *entry)
{
    return slice_from(entry->name, entry->name_size);
}

static bool bucket_take(struct rate_bucket *bucket, const struct rate *rate, uint64_t now_ms)
{
    return rate_take(bucket, rate, now_ms * 1000000);
}

/* When somebody asked for it last; DNS threads note that by the second. */
static uint64_t entry_asked_ms(const struct mirror *mirror, struct mirror_entry *entry)
{
    const uint64_t noted_ms = 1000 * (uint64_t)mirror->options.asked_s(
                                         mirror->options.context, entry->kind, entry_name(entry));

    if (noted_ms > entry->asked_ms) {
        entry->asked_ms = noted_ms;
    }
    return entry->asked_ms;
}

/* A name that nobody is known to have. */
static bool entry_is_absent(const struct mirror_entry *entry)
{
    return entry->index == 0 || !entry->exists;
}

static unsigned entry_place(const struct mirror *mirror, const struct mirror_entry *entry)
{
    return (unsigned)(entry - mirror->entries);
}

/* --- confirmations --- */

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

/* --- asking --- */

static void entry_stop(struct mirror *mirror, struct mirror_entry *entry)
{
    if (entry->asking) {
        mirror->options.cancel(mirror->options.context, entry_place(mirror, entry));
        entry->asking = false;
    }
}

static void entry_failed(struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms)
{
    const unsigned doublings = entry->failures < 5 ? entry->failures : 5;
    const uint64_t most_ms = entry->index == 0 ? RETRY_WANTED_MS_MAX : RETRY_MS_MAX;
    const uint64_t retry_ms = (uint64_t)RETRY_MS_MIN << doublings;

    entry->failures++;
    entry->due_ms = now_ms + (retry_ms < most_ms ? retry_ms : most_ms);
    if (entry->index == 0 && !entry->stale) {
        entry->due_ms = now_ms; /* The next try is for any server. */
    }
    confirm_done(mirror, entry, false);
}

static void entry_ask(struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms)
{
    const bool first = entry->index == 0;

    assert(!entry->asking);
    /* What nobody told of so far is asked of the leader and of any server in turns. */
    entry->stale = first && entry->failures % 2 == 1;
    const struct mirror_fetch fetch = {
        .kind = entry->kind,
        .name = entry_name(entry),
        .index = entry->vouched && !entry->confirming ? entry->index : 0,
        .stale = entry->stale,
        .answer_ms = first && !entry->stale ? MIRROR_FIRST_MS : 0,
    };

    entry->asking =
        mirror->options.fetch(mirror->options.context, entry_place(mirror, entry), &fetch);
    if (!entry->asking) {
        entry_failed(mirror, entry, now_ms);
    }
}

/* When to ask again after an answer; `news`: there was something new in it. */
static uint64_t entry_next_ms(struct mirror *mirror, struct mirror_entry *entry, bool news,
                              uint64_t now_ms)
{
    if (entry->kind == DNS_MIRROR_ADDRESS) { /* It is the whole catalog's. */
        return now_ms + MIRROR_ADDRESSES_MS;
    }
    if (!entry->exists && !bucket_take(&mirror->absents, &rate_absent, now_ms)) {
        return now_ms + ABSENT_LATER_MS;
    }
    /* The index of a node moves with every node's, so that a query which comes late is answered at
     * once, for nothing: the next one must not be late for that. */
    if (!news) {
        return now_ms + QUIET_MS;
    }
    return bucket_take(&entry->changes, &rate_changes, now_ms) ? now_ms : now_ms + LATER_MS;
}

/* Brings the answer into the store. */
static bool entry_take(struct mirror *mirror, struct mirror_entry *entry, uint64_t index,
                       struct slice records, bool *news)
{
    struct errmsg err = {""};
    struct mirror_told told = {.exists = entry->exists};
    const int rc = mirror_store_put(mirror->options.store, entry->kind, entry_name(entry), index,
                                    records, &entry->known, &told, &err);

    if (rc != 0) {
        log_write(
            LOG_WARN, "agent.dns",
            "failed to update the DNS mirror from a server's response: name=%.*s error=\"%s\"",
            (int)entry->name_size, entry->name,
            err.text[0] != '\0' ? err.text : store_strerror(rc));
    }
    entry->exists = told.exists;
    *news = told.news || entry->index == 0;
    mirror->version += rc == 0 && *news;
    return rc == 0;
}

void mirror_answered(struct mirror *mirror, uint64_t now_ms, unsigned place, uint64_t index,
                     struct slice records)
{
    struct mirror_entry *entry = &mirror->entries[place];
    const bool first = entry->index == 0;
    bool news = true;

    assert(place < MIRROR_ENTRIES_MAX);
    assert(entry->used && entry->asking);
    entry->asking = false;
    /* Without a leader nobody knows that something is not there: the server may have just begun to
     * read its log. */
    if (index == 0 || (entry->stale && records.size == 0)) {
        entry_failed(mirror, entry, now_ms);
        return;
    }
    /* The waiting time of a blocking query ends with the index that it had. */
    if ((!entry->vouched || index != entry->index) &&
        !entry_take(mirror, entry, index, records, &news)) {
        entry_failed(mirror, entry, now_ms);
        return;
    }
    entry->index = index;
    entry->failures = 0;
    entry->vouched = !entry->stale;
    entry->good_ms = entry->stale ? 0 : now_ms;
    entry->due_ms = entry_next_ms(mirror, entry, news, now_ms);
    if (first) {
        mirror->options.on_news(mirror->options.context);
    }
    confirm_done(mirror, entry, true);
}

/* --- what is kept --- */

/* False: the store cannot forget it now, so it must be kept up to date. */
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

/* A place for another name; NULL: there is none. Names that anybody may invent take it from their
 * like alone, and never from one whose first answer is still to come. */
static struct mirror_entry *entry_make_room(struct mirror *mirror)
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

        if (*older == NULL || entry_asked_ms(mirror, entry) < entry_asked_ms(mirror, *older)) {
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
    struct mirror_entry *entry = name.size > MIRROR_NAME_BYTES_MAX ? NULL : entry_make_room(mirror);

    if (entry != NULL) {
        *entry = (struct mirror_entry){.used = true,
                                       .kind = kind,
                                       .due_ms = now_ms,
                                       .asked_ms = now_ms,
                                       .name_size = name.size};
        memcpy(entry->name, name.data, name.size);
        if (entry_place(mirror, entry) == mirror->count) {
            mirror->count++;
        }
    }
    return entry;
}

void mirror_want(struct mirror *mirror, uint64_t now_ms, enum dns_mirror_kind kind,
                 struct slice name)
{
    /* Addresses are fetched all together. */
    name = kind == DNS_MIRROR_ADDRESS ? MIRROR_ALL : name;
    struct mirror_entry *entry = entry_find(mirror, kind, name);

    if (entry != NULL) {
        entry->asked_ms = now_ms;
        return;
    }
    entry = entry_add(mirror, kind, name, now_ms);
    if (entry != NULL && !bucket_take(&mirror->news, &rate_new, now_ms)) {
        entry->due_ms = now_ms + LATER_MS;
    }
}

/* While the servers are silent nothing is dropped: nobody could bring it back. */
static bool entry_is_idle(const struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms)
{
    const uint64_t asked_ms = entry_asked_ms(mirror, entry);
    const uint64_t idle_ms = entry->index == 0 ? RETRY_MS_MAX : MIRROR_IDLE_MS;

    return (entry->failures == 0 || entry->index == 0) && now_ms > asked_ms &&
           now_ms - asked_ms > idle_ms;
}

uint64_t mirror_turn(struct mirror *mirror, uint64_t now_ms)
{
    const bool housekeeping = now_ms >= mirror->housekeeping_ms;

    if (housekeeping) {
        mirror->housekeeping_ms = now_ms + HOUSEKEEPING_MS;
    }
    uint64_t next_ms = mirror->housekeeping_ms;

    for (size_t i = 0; i < mirror->count; i++) {
        struct mirror_entry *entry = &mirror->entries[i];
        const bool due = entry->used && !entry->asking && entry->due_ms <= now_ms;

        if (!entry->used || ((housekeeping || (due && entry->index == 0)) &&
                             entry_is_idle(mirror, entry, now_ms) && entry_drop(mirror, entry))) {
            continue;
        }
        if (due) {
            entry_ask(mirror, entry, now_ms);
        }
        if (!entry->asking && entry->due_ms < next_ms) {
            next_ms = entry->due_ms;
        }
    }
    return next_ms;
}

/* --- how old --- */

void mirror_confirm(struct mirror *mirror, uint64_t now_ms)
{
    assert(mirror->confirming == 0);
    mirror->confirm_good = true;
    mirror->confirming = 1; /* So that none ends it while others are still to be asked. */
    for (size_t i = 0; i < mirror->count; i++) {
        struct mirror_entry *entry = &mirror->entries[i];

        if (entry->used && entry->index != 0 &&
            entry_asked_ms(mirror, entry) + CONFIRM_MS >= now_ms) {
            entry_stop(mirror, entry);
            entry->confirming = true;
            mirror->confirming++;
            entry_ask(mirror, entry, now_ms);
        }
    }
    if (--mirror->confirming == 0) {
        mirror->options.on_confirmed(mirror->options.context, mirror->confirm_good);
    }
}

void mirror_refresh(struct mirror *mirror, uint64_t now_ms)
{
    for (size_t i = 0; i < mirror->count; i++) {
        struct mirror_entry *entry = &mirror->entries[i];

        if (entry->used) {
            entry_stop(mirror, entry);
            entry->vouched = false;
            entry_ask(mirror, entry, now_ms);
        }
    }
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

/* --- life --- */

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
    }
}

int mirror_new(const struct mirror_options *options, uint64_t now_ms, struct mirror **out,
               struct errmsg *err)
{
    struct mirror *mirror = calloc(1, sizeof(*mirror)); /* untouched pages cost nothing */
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
