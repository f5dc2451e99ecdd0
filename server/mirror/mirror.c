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

struct subject {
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
    struct subject subjects[MIRROR_SUBJECTS_MAX];
};

static struct slice subject_name(const struct subject *subject)
{
    return slice_from(subject->name, subject->name_size);
}

static bool bucket_take(struct rate_bucket *bucket, const struct rate *rate, uint64_t now_ms)
{
    return rate_take(bucket, rate, now_ms * 1000000);
}

/* When somebody asked for it last; DNS threads note that by the second. */
static uint64_t subject_asked_ms(const struct mirror *mirror, struct subject *subject)
{
    const uint64_t noted_ms =
        1000 * (uint64_t)mirror->options.asked_s(mirror->options.context, subject->kind,
                                                 subject_name(subject));

    if (noted_ms > subject->asked_ms) {
        subject->asked_ms = noted_ms;
    }
    return subject->asked_ms;
}

/* A name that nobody is known to have. */
static bool subject_is_absent(const struct subject *subject)
{
    return subject->index == 0 || !subject->exists;
}

static unsigned subject_place(const struct mirror *mirror, const struct subject *subject)
{
    return (unsigned)(subject - mirror->subjects);
}

/* --- confirmations --- */

static void confirm_done(struct mirror *mirror, struct subject *subject, bool good)
{
    if (!subject->confirming) {
        return;
    }
    assert(mirror->confirming > 0);
    subject->confirming = false;
    mirror->confirm_good = mirror->confirm_good && good;
    if (--mirror->confirming == 0) {
        mirror->options.on_confirmed(mirror->options.context, mirror->confirm_good);
    }
}

/* --- asking --- */

static void subject_stop(struct mirror *mirror, struct subject *subject)
{
    if (subject->asking) {
        mirror->options.cancel(mirror->options.context, subject_place(mirror, subject));
        subject->asking = false;
    }
}

static void subject_failed(struct mirror *mirror, struct subject *subject, uint64_t now_ms)
{
    const unsigned doublings = subject->failures < 5 ? subject->failures : 5;
    const uint64_t most_ms = subject->index == 0 ? RETRY_WANTED_MS_MAX : RETRY_MS_MAX;
    const uint64_t retry_ms = (uint64_t)RETRY_MS_MIN << doublings;

    subject->failures++;
    subject->due_ms = now_ms + (retry_ms < most_ms ? retry_ms : most_ms);
    if (subject->index == 0 && !subject->stale) {
        subject->due_ms = now_ms; /* The next try is for any server. */
    }
    confirm_done(mirror, subject, false);
}

static void subject_ask(struct mirror *mirror, struct subject *subject, uint64_t now_ms)
{
    const bool first = subject->index == 0;

    assert(!subject->asking);
    /* What nobody told of so far is asked of the leader and of any server in turns. */
    subject->stale = first && subject->failures % 2 == 1;
    const struct mirror_fetch fetch = {
        .kind = subject->kind,
        .name = subject_name(subject),
        .index = subject->vouched && !subject->confirming ? subject->index : 0,
        .stale = subject->stale,
        .answer_ms = first && !subject->stale ? MIRROR_FIRST_MS : 0,
    };

    subject->asking =
        mirror->options.fetch(mirror->options.context, subject_place(mirror, subject), &fetch);
    if (!subject->asking) {
        subject_failed(mirror, subject, now_ms);
    }
}

/* When to ask again after an answer; `news`: there was something new in it. */
static uint64_t subject_next_ms(struct mirror *mirror, struct subject *subject, bool news,
                                uint64_t now_ms)
{
    if (subject->kind == DNS_MIRROR_ADDRESS) { /* It is the whole catalog's. */
        return now_ms + MIRROR_ADDRESSES_MS;
    }
    if (!subject->exists && !bucket_take(&mirror->absents, &rate_absent, now_ms)) {
        return now_ms + ABSENT_LATER_MS;
    }
    /* The index of a node moves with every node's, so that a query which comes late is answered at
     * once, for nothing: the next one must not be late for that. */
    if (!news) {
        return now_ms + QUIET_MS;
    }
    return bucket_take(&subject->changes, &rate_changes, now_ms) ? now_ms : now_ms + LATER_MS;
}

/* Brings the answer into the store. */
static bool subject_take(struct mirror *mirror, struct subject *subject, uint64_t index,
                         struct slice records, bool *news)
{
    struct errmsg err = {""};
    struct mirror_told told = {.exists = subject->exists};
    const int rc = mirror_store_put(mirror->options.store, subject->kind, subject_name(subject),
                                    index, records, &subject->known, &told, &err);

    if (rc != 0) {
        log_write(LOG_WARN, "agent.dns",
                  "cannot take over what a server told: name=%.*s error=\"%s\"",
                  (int)subject->name_size, subject->name,
                  err.text[0] != '\0' ? err.text : store_strerror(rc));
    }
    subject->exists = told.exists;
    *news = told.news || subject->index == 0;
    mirror->version += rc == 0 && *news;
    return rc == 0;
}

void mirror_answered(struct mirror *mirror, uint64_t now_ms, unsigned place, uint64_t index,
                     struct slice records)
{
    struct subject *subject = &mirror->subjects[place];
    const bool first = subject->index == 0;
    bool news = true;

    assert(place < MIRROR_SUBJECTS_MAX);
    assert(subject->used && subject->asking);
    subject->asking = false;
    /* Without a leader nobody knows that something is not there: the server may have just begun to
     * read its log. */
    if (index == 0 || (subject->stale && records.size == 0)) {
        subject_failed(mirror, subject, now_ms);
        return;
    }
    /* The waiting time of a blocking query ends with the index that it had. */
    if ((!subject->vouched || index != subject->index) &&
        !subject_take(mirror, subject, index, records, &news)) {
        subject_failed(mirror, subject, now_ms);
        return;
    }
    subject->index = index;
    subject->failures = 0;
    subject->vouched = !subject->stale;
    subject->good_ms = subject->stale ? 0 : now_ms;
    subject->due_ms = subject_next_ms(mirror, subject, news, now_ms);
    if (first) {
        mirror->options.on_news(mirror->options.context);
    }
    confirm_done(mirror, subject, true);
}

/* --- what is kept --- */

/* False: the store cannot forget it now, so it must be kept up to date. */
static bool subject_drop(struct mirror *mirror, struct subject *subject)
{
    if (subject->index != 0 &&
        mirror_store_drop(mirror->options.store, subject->kind, subject_name(subject)) != 0) {
        return false;
    }
    mirror->version++;
    subject_stop(mirror, subject);
    buffer_deinit(&subject->known);
    subject->used = false;
    confirm_done(mirror, subject, true);
    return true;
}

static struct subject *subject_find(struct mirror *mirror, enum dns_mirror_kind kind,
                                    struct slice name)
{
    for (size_t i = 0; i < mirror->count; i++) {
        struct subject *subject = &mirror->subjects[i];

        if (subject->used && subject->kind == kind && slice_equal(subject_name(subject), name)) {
            return subject;
        }
    }
    return NULL;
}

/* A place for another name; NULL: there is none. Names that anybody may invent take it from their
 * like alone, and never from one whose first answer is still to come. */
static struct subject *subject_make_room(struct mirror *mirror)
{
    struct subject *vacant = NULL;
    struct subject *oldest = NULL, *oldest_absent = NULL;
    size_t absent = 0;

    for (size_t i = 0; i < mirror->count; i++) {
        struct subject *subject = &mirror->subjects[i];

        if (!subject->used) {
            vacant = vacant == NULL ? subject : vacant;
            continue;
        }
        absent += subject_is_absent(subject);
        if (subject->index == 0) {
            continue;
        }
        struct subject **older = subject->exists ? &oldest : &oldest_absent;

        if (*older == NULL ||
            subject_asked_ms(mirror, subject) < subject_asked_ms(mirror, *older)) {
            *older = subject;
        }
    }
    if (vacant == NULL && mirror->count < MIRROR_SUBJECTS_MAX) {
        vacant = &mirror->subjects[mirror->count];
    }
    if (absent < MIRROR_ABSENT_MAX && vacant != NULL) {
        return vacant;
    }
    oldest = oldest_absent != NULL || absent >= MIRROR_ABSENT_MAX ? oldest_absent : oldest;
    return oldest != NULL && subject_drop(mirror, oldest) ? oldest : NULL;
}

static struct subject *subject_add(struct mirror *mirror, enum dns_mirror_kind kind,
                                   struct slice name, uint64_t now_ms)
{
    struct subject *subject = name.size > MIRROR_NAME_BYTES_MAX ? NULL : subject_make_room(mirror);

    if (subject != NULL) {
        *subject = (struct subject){.used = true,
                                    .kind = kind,
                                    .due_ms = now_ms,
                                    .asked_ms = now_ms,
                                    .name_size = name.size};
        memcpy(subject->name, name.data, name.size);
        if (subject_place(mirror, subject) == mirror->count) {
            mirror->count++;
        }
    }
    return subject;
}

void mirror_want(struct mirror *mirror, uint64_t now_ms, enum dns_mirror_kind kind,
                 struct slice name)
{
    /* Addresses are fetched all together. */
    name = kind == DNS_MIRROR_ADDRESS ? MIRROR_ALL : name;
    struct subject *subject = subject_find(mirror, kind, name);

    if (subject != NULL) {
        subject->asked_ms = now_ms;
        return;
    }
    subject = subject_add(mirror, kind, name, now_ms);
    if (subject != NULL && !bucket_take(&mirror->news, &rate_new, now_ms)) {
        subject->due_ms = now_ms + LATER_MS;
    }
}

/* While the servers are silent nothing is dropped: nobody could bring it back. */
static bool subject_is_idle(const struct mirror *mirror, struct subject *subject, uint64_t now_ms)
{
    const uint64_t asked_ms = subject_asked_ms(mirror, subject);
    const uint64_t idle_ms = subject->index == 0 ? RETRY_MS_MAX : MIRROR_IDLE_MS;

    return (subject->failures == 0 || subject->index == 0) && now_ms > asked_ms &&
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
        struct subject *subject = &mirror->subjects[i];
        const bool due = subject->used && !subject->asking && subject->due_ms <= now_ms;

        if (!subject->used ||
            ((housekeeping || (due && subject->index == 0)) &&
             subject_is_idle(mirror, subject, now_ms) && subject_drop(mirror, subject))) {
            continue;
        }
        if (due) {
            subject_ask(mirror, subject, now_ms);
        }
        if (!subject->asking && subject->due_ms < next_ms) {
            next_ms = subject->due_ms;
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
        struct subject *subject = &mirror->subjects[i];

        if (subject->used && subject->index != 0 &&
            subject_asked_ms(mirror, subject) + CONFIRM_MS >= now_ms) {
            subject_stop(mirror, subject);
            subject->confirming = true;
            mirror->confirming++;
            subject_ask(mirror, subject, now_ms);
        }
    }
    if (--mirror->confirming == 0) {
        mirror->options.on_confirmed(mirror->options.context, mirror->confirm_good);
    }
}

void mirror_refresh(struct mirror *mirror, uint64_t now_ms)
{
    for (size_t i = 0; i < mirror->count; i++) {
        struct subject *subject = &mirror->subjects[i];

        if (subject->used) {
            subject_stop(mirror, subject);
            subject->vouched = false;
            subject_ask(mirror, subject, now_ms);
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
        const struct subject *subject = &mirror->subjects[i];

        if (subject->used && subject->index != 0 && (!subject->vouched || subject->failures > 0) &&
            subject->good_ms < fresh_ms) {
            fresh_ms = subject->good_ms;
        }
    }
    return fresh_ms;
}

/* --- life --- */

struct load {
    struct mirror *mirror;
    uint64_t now_ms;
};

static void load_subject(void *context, enum dns_mirror_kind kind, struct slice name,
                         uint64_t index, bool exists)
{
    const struct load *load = context;
    struct subject *subject = subject_add(load->mirror, kind, name, load->now_ms);

    if (subject != NULL) {
        subject->index = index;
        subject->exists = exists;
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
    const int rc = mirror_store_each(options->store, load_subject, &load);

    if (rc != 0) {
        free(mirror);
        return errmsg_set(err, rc, "read what DNS remembers: %s", store_strerror(rc));
    }
    *out = mirror;
    return 0;
}

void mirror_free(struct mirror *mirror)
{
    for (size_t i = 0; mirror != NULL && i < mirror->count; i++) {
        subject_stop(mirror, &mirror->subjects[i]);
        buffer_deinit(&mirror->subjects[i].known);
    }
    free(mirror);
}
