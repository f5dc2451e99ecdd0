/* Serves the polls of DNS mirrors.
 *
 * The entries of a mirror share the records of their nodes, so differences apply correctly only if
 * all entries are at the same state. Each response therefore has the changes of every name. A name
 * whose changes do not fit gets a fresh copy later, which does not depend on any earlier state. */

#include "server/cluster/feed/subscription.h"

#include <stdlib.h>

#include "kv/util/hash.h"
#include "kv/util/hash_table.h"
#include "kv/util/macros.h"
#include "server/base/duration.h"
#include "server/base/random.h"
#include "server/cluster/feed/feed_internal.h"

enum {
    /* A response takes no further copies once it has examined this many records for them. */
    RESPONSE_RECORDS = 10 * 1000,
    /* Maximum size of a response that is kept in case the mirror has cancelled its request. */
    REPEAT_BYTES_MAX = 32 * 1024,
    /* What a name without records is charged for its topic, which no stored data accounts for. */
    EMPTY_TOPIC_BYTES = 512,
    /* The digest of a name without records. It is not 0, which means that there is no digest. */
    DIGEST_EMPTY = 1,
};

enum member_state {
    MEMBER_CURRENT,
    MEMBER_CHANGED, /* The topic may differ from `sent`. */
    MEMBER_UNSENT,  /* The mirror needs a copy, unless `digest` shows that it has one. */
    MEMBER_STATES
};

/* One name of one subscription. */
struct member {
    struct feed_follower follower;
    struct hash_link link;
    TAILQ_ENTRY(member) entry;
    struct subscription *subscription;
    struct feed_view *sent; /* NULL in MEMBER_UNSENT. */
    uint64_t digest;        /* DIGEST_EMPTY plus the hashes of the records that the mirror has. */
    uint32_t bytes;         /* What the subscription is charged for this member. */
    uint8_t kind;           /* An enum feed_kind. */
    uint8_t state;          /* An enum member_state. */
};

struct subscription {
    struct hash_link link;
    TAILQ_ENTRY(subscription) entry;
    struct subscriptions *all;
    uint64_t id;
    uint64_t position; /* That of the last response. */
    /* A request with this position has missed the last response, whose sections are in `repeat`. */
    uint64_t repeat_position;
    struct buffer repeat;
    /* The permissions with which the records were filtered. */
    bool unrestricted;
    struct buffer permissions;
    TAILQ_HEAD(, member) members[MEMBER_STATES];
    struct subscription_poll *poll; /* The request in progress, or NULL. */
    uint64_t idle_ms;               /* When the last request ended. */
    struct budget_charge charge;
};

struct subscriptions {
    struct feed *feed;
    struct hash_table by_id, members;
    TAILQ_HEAD(, subscription) idle; /* Those without a request, oldest first. */
};

/* --- members --- */

static void member_move(struct member *member, enum member_state state)
{
    struct subscription *subscription = member->subscription;

    TAILQ_REMOVE(&subscription->members[member->state], member, entry);
    member->state = (uint8_t)state;
    TAILQ_INSERT_TAIL(&subscription->members[state], member, entry);
}

static void member_on_change(struct feed_follower *follower)
{
    struct member *member = CONTAINER_OF(follower, struct member, follower);
    struct subscription_poll *poll = member->subscription->poll;

    if (member->state == MEMBER_CURRENT) {
        member_move(member, MEMBER_CHANGED);
        if (poll != NULL) {
            poll->on_wake(poll);
        }
    }
}

/* Changes what the member is charged. Returns false if that exceeds the peer's budget. */
static bool member_charge(struct member *member, size_t bytes)
{
    struct budget_charge *charge = &member->subscription->charge;
    const size_t total = charge->bytes - member->bytes + bytes;

    member->bytes = (uint32_t)bytes;
    return budget_set(charge, total);
}

static void member_free(struct member *member)
{
    struct subscription *subscription = member->subscription;

    (void)member_charge(member, 0); /* A smaller charge is never refused. */
    TAILQ_REMOVE(&subscription->members[member->state], member, entry);
    hash_table_remove(&subscription->all->members, &member->link);
    feed_unfollow(&member->follower);
    feed_view_unref(member->sent);
    free(member);
}

static uint32_t member_hash(const struct subscription *subscription, struct slice name)
{
    const uint64_t hash = hash_slice_nocase(subscription->id ^ (uintptr_t)subscription, name);

    return (uint32_t)(hash ^ hash >> 32);
}

static struct member *member_find(const struct subscription *subscription,
                                  const struct feed_edit *edit)
{
    for (struct hash_link *link =
             hash_table_find(&subscription->all->members, member_hash(subscription, edit->name));
         link != NULL; link = hash_table_find_next(link)) {
        struct member *member = CONTAINER_OF(link, struct member, link);

        if (member->subscription == subscription && member->kind == edit->kind &&
            slice_equal_nocase(feed_name(&member->follower), edit->name)) {
            return member;
        }
    }
    return NULL;
}

/* Returns false if memory or the peer's budget runs out. */
static bool member_add(struct subscription *subscription, const struct feed_edit *edit)
{
    struct subscriptions *all = subscription->all;
    struct member *member = hash_table_reserve(&all->members) ? malloc(sizeof(*member)) : NULL;

    if (member == NULL) {
        return false;
    }
    *member = (struct member){.follower.on_change = member_on_change,
                              .subscription = subscription,
                              .digest = edit->digest,
                              .kind = (uint8_t)edit->kind,
                              .state = MEMBER_UNSENT};
    TAILQ_INSERT_TAIL(&subscription->members[MEMBER_UNSENT], member, entry);
    hash_table_insert(&all->members, &member->link, member_hash(subscription, edit->name));
    if (!member_charge(member, sizeof(*member) + EMPTY_TOPIC_BYTES + 2 * edit->name.size) ||
        !feed_follow(all->feed, &member->follower, feed_dns_format(edit->kind), edit->name)) {
        member_free(member);
        return false;
    }
    return true;
}

/* --- responses --- */

struct response {
    struct subscription_poll *poll;
    struct store_txn *txn;
    const struct caller *caller;
    struct buffer *sections;
    size_t records; /* The number that was examined for copies. */
    size_t bytes;   /* The size of all views that were read. */
    /* These describe the current section. */
    struct buffer removed, added;
    uint64_t digest;
    bool filtered;
};

static void response_on_difference(void *context, const struct feed_item *before,
                                   const struct feed_item *after)
{
    struct response *response = context;

    if (feed_item_is_visible(before, response->caller)) {
        buffer_put_string(&response->removed, before->encoded);
        response->digest -= before->hash;
    }
    if (feed_item_is_visible(after, response->caller)) {
        buffer_put_string(&response->added, after->encoded);
        response->digest += after->hash;
    } else if (after != NULL) {
        response->filtered = true;
    }
}

/* Appends the section that takes the mirror to `view`, if it needs one. */
static void response_put_view(struct response *response, struct member *member,
                              const struct feed_view *view)
{
    const bool unsent = member->sent == NULL;
    struct feed_section section = {.type = unsent ? FEED_COPY : FEED_CHANGES,
                                   .kind = (enum feed_kind)member->kind,
                                   .name = feed_name(&member->follower)};

    buffer_clear(&response->removed);
    buffer_clear(&response->added);
    response->digest = unsent ? DIGEST_EMPTY : member->digest;
    response->filtered = false;
    feed_view_compare(member->sent, view, response_on_difference, response);
    if (unsent && response->digest == member->digest) {
        section.type = FEED_CHANGES; /* An empty section confirms what the mirror has. */
    } else {
        section.removed = buffer_slice(&response->removed);
        section.added = buffer_slice(&response->added);
    }
    section.digest = member->digest = response->digest;
    if (unsent || section.removed.size + section.added.size > 0) {
        feed_section_put(response->sections, &section);
        /* A reverse lookup asks for no particular node, so hidden addresses are expected. */
        response->poll->filtered |= response->filtered && section.kind != FEED_ADDRESSES;
        response->poll->denied |=
            section.kind == FEED_SERVICE &&
            !caller_may(response->caller, RESOURCE_SERVICE, section.name, ACCESS_READ);
    }
    response->sections->failed |= response->removed.failed || response->added.failed;
}

static void put_refusal(struct buffer *out, enum feed_kind kind, struct slice name)
{
    feed_section_put(out, &(struct feed_section){.type = FEED_REFUSED, .kind = kind, .name = name});
}

static void response_put_member(struct response *response, struct member *member)
{
    const struct slice name = feed_name(&member->follower);
    struct feed_view *view = feed_read(&member->follower, response->txn);

    if (view == NULL) {
        return;
    }
    response->bytes += view->bytes;
    if (view->bytes > SUBSCRIPTION_RECORDS_BYTES_MAX) {
        put_refusal(response->sections, (enum feed_kind)member->kind, name);
        member_free(member);
        return;
    }
    if (member->sent == NULL) {
        response->records += view->count;
    }
    if (view != member->sent) {
        response_put_view(response, member, view);
        feed_view_unref(member->sent);
        member->sent = feed_view_ref(view);
    }
    if (view->count > 0) {
        (void)member_charge(member, sizeof(*member)); /* A smaller charge is never refused. */
    }
    member_move(member, MEMBER_CURRENT);
}

/* A view costs work even if nothing of it is sent, because it is hidden or has not changed. */
static bool response_has_room(const struct response *response)
{
    return response->sections->size < SUBSCRIPTION_RESPONSE_BYTES &&
           response->bytes <= SUBSCRIPTION_RECORDS_BYTES_MAX;
}

/* Appends the changes, and then as many copies as fit. */
static void response_put_members(struct response *response, struct subscription *subscription)
{
    struct member *member, *next;

    for (member = TAILQ_FIRST(&subscription->members[MEMBER_CHANGED]); member != NULL;
         member = next) {
        next = TAILQ_NEXT(member, entry);
        if (response_has_room(response)) {
            response_put_member(response, member);
        } else {
            feed_view_unref(member->sent);
            member->sent = NULL;
            member_move(member, MEMBER_UNSENT);
        }
    }
    for (member = TAILQ_FIRST(&subscription->members[MEMBER_UNSENT]); member != NULL;
         member = next) {
        next = TAILQ_NEXT(member, entry);
        if (response_has_room(response) && response->records < RESPONSE_RECORDS) {
            response_put_member(response, member);
        } else {
            member->digest = 0; /* The mirror's other entries move on without this one. */
        }
    }
    buffer_deinit(&response->removed);
    buffer_deinit(&response->added);
}

/* --- subscriptions --- */

static struct slice caller_permissions(const struct caller *caller)
{
    return caller->permissions == NULL ? SLICE_EMPTY : caller->permissions->bytes;
}

static void subscription_free(struct subscription *subscription)
{
    for (size_t state = 0; state < MEMBER_STATES; state++) {
        struct member *next;

        for (struct member *member = TAILQ_FIRST(&subscription->members[state]); member != NULL;
             member = next) {
            next = TAILQ_NEXT(member, entry);
            member_free(member);
        }
    }
    if (subscription->poll != NULL) {
        subscription->poll->subscription = NULL;
    } else {
        TAILQ_REMOVE(&subscription->all->idle, subscription, entry);
    }
    hash_table_remove(&subscription->all->by_id, &subscription->link);
    budget_release(&subscription->charge);
    buffer_deinit(&subscription->repeat);
    buffer_deinit(&subscription->permissions);
    free(subscription);
}

/* Creates the subscription of a poll. Returns false if memory or the peer's budget runs out. */
static bool subscription_create(struct subscriptions *all, struct subscription_poll *poll,
                                const struct caller *caller)
{
    struct subscription *subscription =
        hash_table_reserve(&all->by_id) ? calloc(1, sizeof(*subscription)) : NULL;

    if (subscription == NULL) {
        return false;
    }
    /* The ID is random, so that no other server and no later run of this one knows it. */
    while (subscription->id == 0) {
        random_bytes(&subscription->id, sizeof(subscription->id));
    }
    subscription->all = all;
    subscription->poll = poll;
    poll->subscription = subscription;
    for (size_t state = 0; state < MEMBER_STATES; state++) {
        TAILQ_INIT(&subscription->members[state]);
    }
    hash_table_insert(&all->by_id, &subscription->link, (uint32_t)subscription->id);
    subscription->unrestricted = caller->unrestricted;
    buffer_append_slice(&subscription->permissions, caller_permissions(caller));
    budget_attach(&subscription->charge, poll->budget);
    return !subscription->permissions.failed &&
           budget_set(&subscription->charge,
                      sizeof(*subscription) + subscription->permissions.capacity);
}

/* Gives the poll the subscription that it names, if the position is valid. */
static void subscription_attach(struct subscriptions *all, struct subscription_poll *poll)
{
    const struct feed_request *request = &poll->request;
    struct hash_link *link = hash_table_find(&all->by_id, (uint32_t)request->subscription);

    while (link != NULL &&
           CONTAINER_OF(link, struct subscription, link)->id != request->subscription) {
        link = hash_table_find_next(link);
    }
    if (link == NULL) {
        return;
    }
    struct subscription *subscription = CONTAINER_OF(link, struct subscription, link);

    if (request->position == subscription->position) {
        subscription->repeat_position = subscription->position;
        buffer_clear(&subscription->repeat);
    } else if (request->position != subscription->repeat_position) {
        return;
    }
    if (subscription->poll == NULL) {
        TAILQ_REMOVE(&all->idle, subscription, entry);
    } else { /* The mirror has abandoned that request. */
        subscription->poll->subscription = NULL;
        subscription->poll->on_wake(subscription->poll);
    }
    subscription->poll = poll;
    poll->subscription = subscription;
}

static void subscription_edit(struct subscription *subscription, struct slice edits,
                              struct buffer *sections)
{
    struct reader it = reader_from(edits);
    struct feed_edit edit;

    while (feed_edit_next(&it, &edit)) {
        struct member *member = member_find(subscription, &edit);

        if (member != NULL) {
            member_free(member);
        }
        if (!edit.removes && !member_add(subscription, &edit)) {
            put_refusal(sections, edit.kind, edit.name);
        }
    }
}

/* Writes the response, and takes `sections`. */
static void subscription_respond(struct subscription *subscription, struct store_txn *txn,
                                 struct buffer *sections, struct buffer *out)
{
    struct budget_charge *charge = &subscription->charge;
    struct feed_head head = {.subscription = subscription->id,
                             .position = ++subscription->position,
                             .index = catalog_index_all(txn),
                             .more = !TAILQ_EMPTY(&subscription->members[MEMBER_UNSENT])};

    head.index += head.index == 0;
    feed_head_put(out, &head);
    buffer_append_slice(out, buffer_slice(sections));
    out->failed |= sections->failed;
    /* A mirror cancels only a waiting request, which it does in order to add a name. */
    if (!subscription->poll->request.waits || sections->capacity > REPEAT_BYTES_MAX) {
        buffer_deinit(sections);
        subscription->repeat_position = subscription->position;
    }
    budget_force(charge, charge->bytes - subscription->repeat.capacity + sections->capacity);
    buffer_deinit(&subscription->repeat);
    subscription->repeat = *sections;
    store_require_memory(txn, !out->failed);
}

static enum subscription_result subscription_run(struct subscription *subscription,
                                                 struct response *response, struct slice edits,
                                                 bool may_wait, struct buffer *out)
{
    struct buffer sections = {0};

    if (subscription->unrestricted != response->caller->unrestricted ||
        !slice_equal(buffer_slice(&subscription->permissions),
                     caller_permissions(response->caller))) {
        return SUBSCRIPTION_GONE;
    }
    buffer_append_slice(&sections, buffer_slice(&subscription->repeat));
    subscription_edit(subscription, edits, &sections);
    response->sections = &sections;
    response_put_members(response, subscription);
    response->sections = NULL;
    if (may_wait && sections.size == 0 && !sections.failed &&
        TAILQ_EMPTY(&subscription->members[MEMBER_UNSENT])) {
        buffer_deinit(&sections);
        return SUBSCRIPTION_WAITS;
    }
    subscription_respond(subscription, response->txn, &sections, out);
    return SUBSCRIPTION_RESPONDS;
}

enum subscription_result subscription_poll_run(struct subscriptions *all,
                                               struct subscription_poll *poll,
                                               struct store_txn *txn, const struct caller *caller,
                                               bool may_wait, struct buffer *out)
{
    struct response response = {.poll = poll, .txn = txn, .caller = caller};
    const bool first = !poll->begun;

    poll->begun = true;
    if (first && poll->request.subscription != 0) {
        subscription_attach(all, poll);
    } else if (first) {
        store_require_memory(txn, subscription_create(all, poll, caller));
    }
    if (poll->subscription == NULL) {
        return SUBSCRIPTION_GONE;
    }
    enum subscription_result result = SUBSCRIPTION_GONE;

    if (store_ok(txn)) {
        result = subscription_run(poll->subscription, &response,
                                  first ? poll->request.edits : SLICE_EMPTY, may_wait, out);
    }
    /* The members may have moved on to views that the mirror will never get. */
    if (!store_ok(txn)) {
        result = SUBSCRIPTION_GONE;
    }
    if (result == SUBSCRIPTION_GONE || (result == SUBSCRIPTION_RESPONDS && poll->request.once)) {
        subscription_free(poll->subscription);
    }
    return result;
}

void subscription_poll_end(struct subscription_poll *poll, uint64_t now_ms)
{
    struct subscription *subscription = poll->subscription;

    if (subscription != NULL) {
        poll->subscription = NULL;
        subscription->poll = NULL;
        subscription->idle_ms = now_ms;
        TAILQ_INSERT_TAIL(&subscription->all->idle, subscription, entry);
    }
}

void subscriptions_expire(struct subscriptions *all, uint64_t now_ms)
{
    struct subscription *next;

    for (struct subscription *oldest = all == NULL ? NULL : TAILQ_FIRST(&all->idle);
         oldest != NULL && duration_since_ms(oldest->idle_ms, now_ms) >= SUBSCRIPTION_IDLE_MS;
         oldest = next) {
        next = TAILQ_NEXT(oldest, entry);
        subscription_free(oldest);
    }
}

struct subscriptions *subscriptions_new(struct feed *feed)
{
    struct subscriptions *all = calloc(1, sizeof(*all));

    if (all != NULL) {
        all->feed = feed;
        TAILQ_INIT(&all->idle);
    }
    return all;
}

void subscriptions_free(struct subscriptions *all)
{
    struct hash_link *link;
    size_t position = 0;

    if (all == NULL) {
        return;
    }
    while ((link = hash_table_first_from(&all->by_id, &position)) != NULL) {
        subscription_free(CONTAINER_OF(link, struct subscription, link));
    }
    hash_table_deinit(&all->by_id);
    hash_table_deinit(&all->members);
    free(all);
}
