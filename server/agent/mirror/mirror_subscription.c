/* Keeps the services, nodes and addresses of a mirror current through one subscription to the
 * servers' change feed (docs/internals/formats.md).
 *
 * The subscription has one poll at a time, which needs the leader. If the leader does not supply a
 * new entry in time, a second request asks any server for a copy. The poll continues meanwhile, so
 * that a slow leader still gets to deliver the changes.
 *
 * The copy is requested after a second, or at once after 2 s without a fit server. A copy that is
 * older than the saved data is ignored, and an empty one is accepted only for a name of which
 * the mirror knows nothing. Such an entry is provisional: it is requested again every second
 * while DNS uses it, and is removed before each save. Consul's servers serve stale reads before
 * a leader has confirmed their state, so their empty responses are ignored.
 *
 * Without a fit server, the agent tests with two empty reads whether its server still reaches a
 * leader, and whether it serves stale reads. If it serves none, the stale reads move to the next
 * connected server. The results decide whether DNS queries still wait. */

#include "server/agent/mirror/mirror_internal.h"
#include "server/base/log.h"

static_assert((int)FEED_SERVICE == (int)DNS_MIRROR_SERVICE, "the kinds are converted by casts");
static_assert((int)FEED_NODE == (int)DNS_MIRROR_NODE, "the kinds are converted by casts");
static_assert((int)FEED_ADDRESSES == (int)DNS_MIRROR_ADDRESS, "the kinds are converted by casts");
static_assert((int)MIRROR_NAME_BYTES_MAX <= (int)FEED_NAME_BYTES_MAX, "every name can be sent");

/* Limits how often the mirror polls if its entries change constantly. */
static const struct rate rate_polls = {.limited = true, .per_second = 20, .burst = 40};
enum { POLL_LATER_MS = 50 }; /* How long a poll is postponed if it would exceed that rate. */

static void entry_set_state(struct mirror *mirror, struct mirror_entry *entry,
                            enum entry_state state)
{
    struct mirror_subscription *subscription = &mirror->subscription;

    if (entry->state == ENTRY_FOLLOWED && state != ENTRY_FOLLOWED) {
        entry->good_ms = subscription->good_ms;
        TAILQ_INSERT_TAIL(&subscription->behind, entry, behind);
    } else if (entry->state != ENTRY_FOLLOWED && state == ENTRY_FOLLOWED) {
        TAILQ_REMOVE(&subscription->behind, entry, behind);
    }
    entry->state = state;
}

static bool entry_put_edit(struct buffer *edits, const struct mirror_entry *entry, bool removes,
                           uint64_t digest)
{
    return feed_edit_put(edits, &(struct feed_edit){.removes = removes,
                                                    .kind = (enum feed_kind)entry->kind,
                                                    .name = entry_name(entry),
                                                    .digest = digest});
}

void subscription_add(struct mirror *mirror, struct mirror_entry *entry, uint64_t now_ms)
{
    struct mirror_subscription *subscription = &mirror->subscription;

    entry->state = ENTRY_UNLISTED;
    entry->digest = 0;
    entry->stale_ms = now_ms;
    if (subscription->failures == 0 && !mirror->leaderless) {
        entry->stale_ms += MIRROR_FIRST_MS;
    }
    TAILQ_INSERT_TAIL(&subscription->behind, entry, behind);
    subscription->count++;
}

void subscription_remove(struct mirror *mirror, struct mirror_entry *entry)
{
    struct mirror_subscription *subscription = &mirror->subscription;

    entry_set_state(mirror, entry, ENTRY_UNLISTED);
    TAILQ_REMOVE(&subscription->behind, entry, behind);
    subscription->count--;
    /* If the list overflows, the next tick replaces the subscription. */
    subscription->removals.failed |= !entry_put_edit(&subscription->removals, entry, true, 0);
}

/* Abandons the subscription. The next poll creates another one, and offers the entries' digests. */
static void subscription_abandon(struct mirror *mirror)
{
    struct mirror_subscription *subscription = &mirror->subscription;

    if (subscription->polling) {
        mirror->options.cancel(mirror->options.context, MIRROR_SLOT_POLL);
    }
    for (struct mirror_entry *entry = NULL; (entry = entry_next(mirror, entry)) != NULL;) {
        if (entry->state != ENTRY_QUERIED) {
            entry_set_state(mirror, entry, ENTRY_UNLISTED);
            /* An incomplete response has left some entries at an earlier state than the others. */
            entry->digest = subscription->more ? 0 : entry->digest;
        }
    }
    buffer_deinit(&subscription->removals);
    subscription->id = subscription->position = 0;
    subscription->polling = subscription->more = false;
    subscription->confirm_wanted |= subscription->confirm_sent;
    subscription->confirm_sent = false;
}

bool mirror_is_subscribed(const struct mirror *mirror)
{
    const struct mirror_subscription *subscription = &mirror->subscription;

    return subscription->id != 0 && subscription->failures == 0 && !subscription->more;
}

void subscription_restart(struct mirror *mirror, uint64_t now_ms)
{
    struct mirror_subscription *subscription = &mirror->subscription;
    struct mirror_entry *entry;

    subscription_abandon(mirror);
    if (subscription->falling_back) {
        mirror->options.cancel(mirror->options.context, MIRROR_SLOT_STALE);
    }
    subscription->falling_back = false;
    subscription->failures = 0;
    subscription->due_ms = now_ms;
    TAILQ_FOREACH(entry, &subscription->behind, behind)
    {
        entry->due_ms = now_ms;
        entry->stale_ms = now_ms + MIRROR_FIRST_MS;
    }
}

/* A node has one record for all entries. Once the store has moved on without an entry, its
 * digest therefore no longer proves that the store has its records. */
static void subscription_void_digests(struct mirror *mirror)
{
    struct mirror_entry *entry;

    TAILQ_FOREACH(entry, &mirror->subscription.behind, behind)
    {
        entry->digest = 0;
    }
}

/* --- requests --- */

static void poll_failed(struct mirror *mirror, uint64_t now_ms)
{
    struct mirror_subscription *subscription = &mirror->subscription;
    struct mirror_entry *entry;

    subscription_abandon(mirror);
    if (subscription->failures == 0) {
        TAILQ_FOREACH(entry, &subscription->behind, behind)
        {
            entry->stale_ms = now_ms;
        }
    }
    /* A server without a change feed is asked again at the next housekeeping. */
    subscription->due_ms =
        subscription->unsupported ? UINT64_MAX : now_ms + mirror_retry_ms(subscription->failures);
    subscription->failures++;
    mirror->confirm_good &= !subscription->confirm_wanted;
    subscription->confirm_wanted = false;
}

/* Sends a poll with the edits that are due. A poll waits only if there is nothing else to do. */
static void poll_send(struct mirror *mirror, uint64_t now_ms)
{
    struct mirror_subscription *subscription = &mirror->subscription;
    struct buffer edits = subscription->removals;
    struct mirror_entry *entry;

    subscription->removals = (struct buffer){0};
    TAILQ_FOREACH(entry, &subscription->behind, behind)
    {
        if (entry->state == ENTRY_UNLISTED && entry->due_ms <= now_ms &&
            entry_put_edit(&edits, entry, false, entry->digest)) {
            entry->state = ENTRY_LISTED;
        }
    }
    subscription->confirm_sent = subscription->confirm_wanted;
    subscription->confirm_wanted = false;
    subscription->waits = subscription->id != 0 && edits.size == 0 && !subscription->more &&
                          !subscription->confirm_sent;
    const struct feed_request request = {.subscription = subscription->id,
                                         .position = subscription->position,
                                         .edits = buffer_slice(&edits),
                                         .waits = subscription->waits,
                                         .once = subscription->unsupported};

    subscription->polling =
        !edits.failed && mirror->options.fetch(mirror->options.context, MIRROR_SLOT_POLL,
                                               &(struct mirror_fetch){.feed = &request});
    buffer_deinit(&edits);
    if (!subscription->polling) {
        poll_failed(mirror, now_ms);
    }
}

/* `listing_ms` is when the next entry is to be added. Returns when to call this function again. */
static uint64_t poll_tick(struct mirror *mirror, uint64_t listing_ms, uint64_t now_ms)
{
    struct mirror_subscription *subscription = &mirror->subscription;
    const bool urgent =
        subscription->confirm_wanted || (listing_ms <= now_ms && subscription->failures == 0);

    if (subscription->polling && subscription->waits && urgent) {
        mirror->options.cancel(mirror->options.context, MIRROR_SLOT_POLL);
        subscription->polling = false;
    }
    if (!subscription->polling && (urgent || subscription->due_ms <= now_ms)) {
        poll_send(mirror, now_ms);
    }
    const uint64_t next_ms = listing_ms > now_ms ? listing_ms : UINT64_MAX;

    return subscription->polling ? next_ms : min_u64(next_ms, subscription->due_ms);
}

/* Asks any server for the new entries that the leader has not supplied in time. Returns when to
 * call this function again. */
static uint64_t stale_tick(struct mirror *mirror, uint64_t now_ms)
{
    struct mirror_subscription *subscription = &mirror->subscription;
    struct buffer edits = {0};
    struct mirror_entry *entry;
    uint64_t next_ms = UINT64_MAX;

    if (subscription->falling_back) {
        return UINT64_MAX;
    }
    TAILQ_FOREACH(entry, &subscription->behind, behind)
    {
        if (!entry_is_new(entry)) {
            continue;
        }
        if (entry->stale_ms <= now_ms) {
            (void)entry_put_edit(&edits, entry, false, 0); /* Otherwise it waits for its turn. */
            entry->stale_ms = now_ms + MIRROR_FIRST_MS;
        }
        next_ms = min_u64(next_ms, entry->stale_ms);
    }
    const struct feed_request request = {.edits = buffer_slice(&edits), .once = true};

    subscription->falling_back =
        edits.size > 0 && !edits.failed &&
        mirror->options.fetch(mirror->options.context, MIRROR_SLOT_STALE,
                              &(struct mirror_fetch){.feed = &request, .stale = true});
    buffer_deinit(&edits);
    return next_ms;
}

uint64_t subscription_tick(struct mirror *mirror, uint64_t now_ms)
{
    struct mirror_subscription *subscription = &mirror->subscription;
    uint64_t listing_ms = UINT64_MAX;
    struct mirror_entry *next;

    for (struct mirror_entry *entry = TAILQ_FIRST(&subscription->behind); entry != NULL;
         entry = next) {
        next = TAILQ_NEXT(entry, behind);
        (void)entry_drop_unwanted(mirror, entry, now_ms);
    }
    if (subscription->count == 0 && !subscription->unsupported) {
        subscription_restart(mirror, now_ms);
        subscription->confirm_wanted = false;
        return UINT64_MAX;
    }
    if (subscription->removals.failed) {
        subscription_abandon(mirror);
    }
    TAILQ_FOREACH(next, &subscription->behind, behind)
    {
        if (next->state == ENTRY_UNLISTED) {
            listing_ms = min_u64(listing_ms, next->due_ms);
        }
    }
    const uint64_t poll_ms = poll_tick(mirror, listing_ms, now_ms);

    return min_u64(poll_ms, stale_tick(mirror, now_ms));
}

/* --- responses --- */

static struct mirror_update update_of(const struct feed_section *section, uint64_t index,
                                      enum mirror_source source)
{
    return (struct mirror_update){.source = source,
                                  .index = index,
                                  .partial = section->type == FEED_CHANGES,
                                  .removed = section->removed,
                                  .records = section->added};
}

/* Returns false if the entry must be added to the subscription again. */
static bool entry_apply(struct mirror *mirror, struct mirror_entry *entry,
                        const struct feed_section *section, uint64_t index)
{
    if (section->type == FEED_REFUSED) {
        log_write(LOG_WARN, "agent.dns",
                  "the server cannot supply a name for DNS, because its records are too large or "
                  "the server is short of memory: name=%.*s",
                  (int)entry->name_size, entry->name);
        /* The records could name a former primary for any length of time. */
        (void)entry_empty(mirror, entry);
        return false;
    }
    const bool empty = section->removed.size == 0 && section->added.size == 0;

    if (section->type == FEED_CHANGES && entry->state == ENTRY_LISTED) {
        /* Only a confirmation of its digest applies to such an entry. Other changes are meant for
         * a dropped entry with the same name, and a copy follows. If the digest has become void
         * since it was offered, no copy follows unless the entry is added again. */
        if (empty) {
            const bool confirmed = entry->digest != 0 && section->digest == entry->digest;

            entry_set_state(mirror, entry, confirmed ? ENTRY_FOLLOWED : ENTRY_UNLISTED);
        }
        return true;
    }
    if (!entry_store(mirror, entry, update_of(section, index, MIRROR_FROM_POLL))) {
        return false;
    }
    mirror->version++;
    entry->digest = section->digest;
    entry_set_state(mirror, entry, ENTRY_FOLLOWED);
    return true;
}

/* Ends the subscription's part of mirror_confirm, unless another poll is needed for it. */
static void poll_confirm(struct mirror *mirror, uint64_t now_ms)
{
    struct mirror_subscription *subscription = &mirror->subscription;
    struct mirror_entry *entry;
    bool again = subscription->more;

    TAILQ_FOREACH(entry, &subscription->behind, behind)
    {
        if (!entry_is_in_use(mirror, entry, now_ms)) {
            continue;
        }
        if (entry->state == ENTRY_UNLISTED && entry->due_ms <= now_ms) {
            again = true;
        } else if (!subscription->more) {
            mirror->confirm_good = false;
        }
    }
    subscription->confirm_sent = false;
    subscription->confirm_wanted |= again;
}

static void poll_apply(struct mirror *mirror, const struct feed_head *head, struct reader sections,
                       uint64_t now_ms)
{
    struct mirror_subscription *subscription = &mirror->subscription;
    const bool changed = subscription->waits && sections.at < sections.end;
    struct feed_section section;

    while (feed_section_next(&sections, &section)) {
        struct mirror_entry *entry =
            entry_find(mirror, (enum dns_mirror_kind)section.kind, section.name);

        if (entry != NULL && (entry->state == ENTRY_LISTED || entry->state == ENTRY_FOLLOWED) &&
            !entry_apply(mirror, entry, &section, head->index)) {
            entry_set_state(mirror, entry, ENTRY_UNLISTED);
            /* A complete copy may succeed where a list of changes has failed. */
            entry->due_ms = now_ms + (section.type == FEED_CHANGES ? 0 : MIRROR_UNUSABLE_MS);
            entry->stale_ms = now_ms + MIRROR_UNUSABLE_MS;
        }
    }
    subscription_void_digests(mirror);
    subscription->id = head->subscription;
    subscription->position = head->position;
    subscription->more = head->more;
    subscription->failures = 0;
    subscription->good_ms = head->more ? subscription->good_ms : now_ms;
    subscription->due_ms = changed && !bucket_take(&subscription->changes, &rate_polls, now_ms)
                               ? now_ms + POLL_LATER_MS
                               : now_ms;
    if (subscription->confirm_sent) {
        poll_confirm(mirror, now_ms);
    }
}

/* Returns true if a copy from a server that may be behind is better than what the entry has. */
static bool stale_is_usable(const struct mirror_entry *entry, const struct feed_head *head,
                            const struct feed_section *section)
{
    if (!entry_is_new(entry) || section->type != FEED_COPY) {
        return false;
    }
    if (section->added.size > 0) {
        return entry->provisional || head->index >= entry->index;
    }
    /* A server serves no stale reads until it has rebuilt its state (consensus_has_state). Its
     * catalog may still be empty. It then has the index 1, and no addresses. */
    return entry->index == 0 && head->index > 1 && entry->kind != DNS_MIRROR_ADDRESS;
}

static void stale_apply(struct mirror *mirror, const struct feed_head *head, struct reader sections)
{
    struct feed_section section;
    bool stored = false;

    while (feed_section_next(&sections, &section)) {
        struct mirror_entry *entry =
            entry_find(mirror, (enum dns_mirror_kind)section.kind, section.name);

        if (entry == NULL || !stale_is_usable(entry, head, &section) ||
            !entry_store(mirror, entry, update_of(&section, head->index, MIRROR_FROM_STALE))) {
            continue;
        }
        if (section.added.size == 0) {
            entry->provisional = true;
            /* A query for an invented name must not make the other entries count as older. */
            entry->good_ms = mirror->subscription.good_ms;
        } else {
            entry->good_ms = 0;
            mirror->version++;
            stored = true;
        }
    }
    if (stored) {
        subscription_void_digests(mirror);
    }
}

static void poll_on_response(struct mirror *mirror, enum mirror_outcome outcome,
                             const struct feed_head *head, struct reader sections, uint64_t now_ms)
{
    struct mirror_subscription *subscription = &mirror->subscription;

    subscription->polling = false;
    if (outcome == MIRROR_RESPONDED && !subscription->unsupported) {
        poll_apply(mirror, head, sections, now_ms);
        return;
    }
    if (subscription->id != 0) {
        subscription->good_ms = mirror_good_until_ms(mirror, subscription->good_ms, now_ms);
    }
    if (outcome == (subscription->unsupported ? MIRROR_RESPONDED : MIRROR_UNSUPPORTED)) {
        mirror_set_unsupported(mirror, !subscription->unsupported, now_ms);
    } else if (outcome == MIRROR_GONE && subscription->id != 0) {
        subscription_abandon(mirror);
        subscription->due_ms = bucket_take(&subscription->changes, &rate_polls, now_ms)
                                   ? now_ms
                                   : now_ms + POLL_LATER_MS;
    } else {
        poll_failed(mirror, now_ms);
    }
}

void mirror_on_feed(struct mirror *mirror, uint64_t now_ms, unsigned slot,
                    enum mirror_outcome outcome, struct slice response)
{
    struct feed_head head = {0};
    struct reader sections = reader_from(SLICE_EMPTY);

    if (outcome == MIRROR_RESPONDED && !feed_response_get(response, &head, &sections)) {
        log_write(LOG_WARN, "agent.dns",
                  "failed to update the DNS mirror, because a server's response is malformed");
        outcome = MIRROR_FAILED;
    }
    if (slot == MIRROR_SLOT_POLL) {
        assert(mirror->subscription.polling);
        poll_on_response(mirror, outcome, &head, sections, now_ms);
    } else {
        assert(mirror->subscription.falling_back);
        mirror->subscription.falling_back = false;
        if (outcome == MIRROR_RESPONDED) {
            stale_apply(mirror, &head, sections);
        }
    }
    mirror_report(mirror);
}
