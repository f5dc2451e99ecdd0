/* Turns the effects of one command into journal entries. While the command runs, the journal hook
 * looks up the cause of each event, before the command overwrites the records that show the cause.
 * The entries are stored when the command has finished. */

#include <assert.h>

#include "kv/kv.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/tables/acl.h"
#include "server/state/tables/feature_level.h"
#include "server/state/tables/journal.h"
#include "session/session.h"

enum {
    /* If a session keeps failing to acquire a lock, the journal records the failure only once per
     * REPEAT_MS. The search for an earlier failure covers at most REPEAT_ENTRIES entries. */
    REPEAT_MS = 5 * 60 * 1000,
    REPEAT_ENTRIES = 256,
};

static struct journal_recorder *recorder_of(const struct store_txn *txn)
{
    static_assert(offsetof(struct journal_recorder, journal_hook) == 0, "the cast below");
    return (struct journal_recorder *)(void *)txn->journal_hook;
}

static void recorder_add(struct store_txn *txn, struct journal_entry *entry)
{
    struct journal_recorder *recorder = recorder_of(txn);
    const struct journal_entry *origin = &recorder->origin;
    struct acl_record token;

    if (!store_ok(txn) || recorder->count++ >= JOURNAL_COMMAND_ENTRIES_MAX) {
        return;
    }
    entry->time_ms = origin->time_ms;
    for (int field = JOURNAL_ADDRESS; field < JOURNAL_FIELDS; field++) {
        entry->text[field] = origin->text[field];
    }
    entry->later_fields = origin->later_fields;
    if (origin->text[JOURNAL_ACCESSOR].size > 0 &&
        acl_find_by_id(txn, ACL_TOKEN, origin->text[JOURNAL_ACCESSOR], &token)) {
        entry->text[JOURNAL_TOKEN] = token.description;
    }
    const size_t start = buffer_string_begin(&recorder->entries);

    journal_encode_effect(&recorder->entries, entry, origin);
    buffer_string_end(&recorder->entries, start);
    store_require_memory(txn, !recorder->entries.failed);
}

static void describe_check(struct journal_entry *entry, const struct catalog_check *check)
{
    entry->text[JOURNAL_CHECK] = check->id;
    entry->text[JOURNAL_SERVICE] = check->service_name;
    entry->text[JOURNAL_STATUS] = check->status;
    entry->text[JOURNAL_DETAIL] = check->output;
}

/* Returns true if the session is expiring while its Patroni cluster is paused. Patroni releases
 * nothing when it is stopped during a pause, so such an expiry need not be a failure. */
static bool expires_in_pause(struct store_txn *txn, const struct uuid *session)
{
    return recorder_of(txn)->origin.cause == JOURNAL_TTL_EXPIRED &&
           patroni_session_is_paused(txn, session);
}

/* Fills in the reason why the session is ending. */
static void describe_end(struct store_txn *txn, struct journal_entry *entry)
{
    const struct journal_recorder *recorder = recorder_of(txn);
    struct catalog_check check;

    if (recorder->check.size == 0) {
        entry->cause = recorder->origin.cause != JOURNAL_NO_CAUSE ? recorder->origin.cause
                                                                  : JOURNAL_NODE_REMOVED;
        entry->text[JOURNAL_STATUS] = recorder->paused ? JOURNAL_PAUSED : SLICE_EMPTY;
        if (entry->cause == JOURNAL_EARLY_FAILOVER) {
            entry->text[JOURNAL_DETAIL] = recorder->origin.text[JOURNAL_DETAIL];
        }
    } else if (catalog_check_find(txn, entry->text[JOURNAL_NODE], recorder->check, &check)) {
        entry->cause = recorder->origin.kind == JOURNAL_MEMBER_FAILED ? JOURNAL_NODE_FAILED
                                                                      : JOURNAL_CHECK_CRITICAL;
        describe_check(entry, &check);
    } else {
        entry->cause = JOURNAL_CHECK_REMOVED;
        entry->text[JOURNAL_CHECK] = recorder->check;
    }
}

/* Returns true if the node `name` sent the command. Consul's own agents do not send their names, so
 * they are recognized by address. */
static bool sent_by_node(struct store_txn *txn, struct slice name)
{
    const struct slice *sender = recorder_of(txn)->origin.text;
    struct catalog_node node;

    if (sender[JOURNAL_AGENT].size > 0) {
        return slice_equal_nocase(sender[JOURNAL_AGENT], journal_cut(name));
    }
    return catalog_node_find(txn, name, &node) &&
           slice_equal(node.address, sender[JOURNAL_ADDRESS]);
}

/* Returns true if Patroni's "failover" key in the directory of `key` holds a request. Patroni
 * resets that key to "{}" once a request is complete. */
static bool switchover_is_requested(struct store_txn *txn, struct slice key)
{
    const char *slash = memrchr(key.data, '/', key.size);
    struct buffer beside = {0};
    struct kv_entry request;

    buffer_append(&beside, key.data, slash == NULL ? 0 : (size_t)(slash + 1 - key.data));
    buffer_append_text(&beside, "failover");
    const bool found = kv_find(txn, store_bytes(txn, &beside), &request);

    buffer_deinit(&beside);
    return found && request.value.size > strlen("{}");
}

/* Determines why a key that a session on `node` had locked was deleted. Patroni gives up its
 * "leader" key with a delete that uses ?cas, so such a delete from `node` itself counts as stepping
 * down, or as a switchover if one is requested. From FEATURE_LEVEL_0_9, a switchover that is due
 * may come through any node, because a session keeps its node when Patroni's agent is replaced. */
static enum journal_cause deletion_cause(struct store_txn *txn, struct slice key, struct slice node)
{
    const struct journal_recorder *recorder = recorder_of(txn);

    if (recorder->by_fence && patroni_leader_key(key, &(struct slice){0})) {
        return JOURNAL_EARLY_FAILOVER;
    }
    if (!recorder->compared) {
        return JOURNAL_DELETED;
    }
    if (sent_by_node(txn, node)) {
        return switchover_is_requested(txn, key) ? JOURNAL_SWITCHOVER : JOURNAL_STEPPED_DOWN;
    }
    if (feature_level_get(txn) >= FEATURE_LEVEL_0_9 && recorder->origin.cause != JOURNAL_NOT_DUE &&
        switchover_is_requested(txn, key)) {
        return JOURNAL_SWITCHOVER;
    }
    return JOURNAL_DELETED;
}

/* Returns true if the journal has recently recorded that this session failed to acquire this key
 * for the same cause, and has no later entry for the session and key. */
static bool refusal_repeats(struct store_txn *txn, const struct journal_entry *refusal)
{
    const uint64_t now_ms = recorder_of(txn)->origin.time_ms;
    struct journal_scan scan;
    struct journal_entry entry;
    bool repeats = false;

    journal_scan_begin(&scan, txn, 0, now_ms - REPEAT_MS);
    scan.all_kinds = true;
    /* Entries from the future would otherwise count as recent, and could fill the search. */
    if (feature_level_get(txn) >= FEATURE_LEVEL_1_0) {
        scan.to_ms = now_ms + REPEAT_MS;
    }
    for (int i = 0; i < REPEAT_ENTRIES && journal_scan_next(&scan, &entry); i++) {
        if (slice_equal(entry.text[JOURNAL_SESSION], refusal->text[JOURNAL_SESSION]) &&
            slice_equal(entry.text[JOURNAL_KEY], journal_cut(refusal->text[JOURNAL_KEY]))) {
            repeats = entry.cause == refusal->cause;
        }
    }
    journal_scan_end(&scan);
    return repeats;
}

static void recorder_on_event(struct store_txn *txn, enum journal_hook_event event,
                              const struct uuid *id, struct slice name)
{
    struct journal_recorder *recorder = recorder_of(txn);
    char id_text[UUID_TEXT_BYTES + 1];
    struct session session;

    /* Events also arrive after the transaction has failed. No session is found then. */
    if (recorder->count >= JOURNAL_COMMAND_ENTRIES_MAX || !session_find(txn, id, &session)) {
        return;
    }
    uuid_format(id, id_text);
    struct journal_entry entry = {.text = {[JOURNAL_KEY] = name,
                                           [JOURNAL_SESSION] = {id_text, UUID_TEXT_BYTES},
                                           [JOURNAL_SESSION_NAME] = session.name,
                                           [JOURNAL_TTL] = session.ttl,
                                           [JOURNAL_NODE] = session.node}};

    switch (event) {
    case JOURNAL_HOOK_SESSION_CREATED:
        entry.kind = JOURNAL_SESSION_CREATED;
        break;
    case JOURNAL_HOOK_SESSION_ENDS:
        recorder->ending = *id;
        recorder->check = name;
        recorder->paused = expires_in_pause(txn, id);
        entry.kind = JOURNAL_SESSION_ENDED;
        entry.text[JOURNAL_KEY] = SLICE_EMPTY;
        describe_end(txn, &entry);
        break;
    case JOURNAL_HOOK_ACQUIRED:
        entry.kind = JOURNAL_LOCK_ACQUIRED;
        break;
    case JOURNAL_HOOK_RELEASED:
    case JOURNAL_HOOK_DELETED:
        if (uuid_equal(id, &recorder->ending)) {
            entry.kind = JOURNAL_LOCK_LOST;
            describe_end(txn, &entry);
            break;
        }
        entry.cause = event == JOURNAL_HOOK_DELETED ? deletion_cause(txn, name, session.node)
                                                    : JOURNAL_NO_CAUSE;
        entry.kind = entry.cause == JOURNAL_DELETED || entry.cause == JOURNAL_EARLY_FAILOVER
                         ? JOURNAL_LOCK_LOST
                         : JOURNAL_LOCK_RELEASED;
        break;
    case JOURNAL_HOOK_REFUSED:
    case JOURNAL_HOOK_DELAYED:
        entry.kind = JOURNAL_LOCK_REFUSED;
        entry.cause = event == JOURNAL_HOOK_REFUSED ? JOURNAL_HELD : JOURNAL_LOCK_DELAY;
        if (refusal_repeats(txn, &entry)) {
            return;
        }
    }
    recorder_add(txn, &entry);
}

void journal_see(struct store_txn *txn, struct journal_entry *entry)
{
    if (txn->journal_hook != NULL) {
        recorder_add(txn, entry);
    }
}

void journal_see_check(struct store_txn *txn, const struct catalog_check *check)
{
    /* Skip the change if the command has a journal entry of its own. That is the case when a
     * COMMAND_MEMBER writes the serfHealth check, and the entry about the member already has the
     * same information. */
    if (txn->journal_hook != NULL && recorder_of(txn)->origin.kind == JOURNAL_ORIGIN) {
        struct journal_entry entry = {.kind = JOURNAL_CHECK_CHANGED,
                                      .text[JOURNAL_NODE] = check->node};

        describe_check(&entry, check);
        recorder_add(txn, &entry);
    }
}

void journal_see_service(struct store_txn *txn, enum journal_kind kind,
                         const struct catalog_service *service)
{
    struct reader it = strings_begin(service->tags);
    struct buffer tags = {0};
    struct slice tag;

    if (txn->journal_hook == NULL) {
        return;
    }
    while (strings_next(&it, &tag)) {
        buffer_append_text(&tags, tags.size > 0 ? ", " : "");
        buffer_append_slice(&tags, tag);
    }
    recorder_add(txn,
                 &(struct journal_entry){.kind = kind,
                                         .text = {[JOURNAL_NODE] = service->node,
                                                  [JOURNAL_SERVICE] = service->name,
                                                  [JOURNAL_DETAIL] = store_bytes(txn, &tags)}});
    buffer_deinit(&tags);
}

void journal_recorder_begin(struct journal_recorder *recorder, struct store_txn *txn)
{
    struct journal_entry own = recorder->origin;

    assert(txn->journal_hook == NULL);
    recorder->journal_hook.on_event = recorder_on_event;
    txn->journal_hook = &recorder->journal_hook;
    if (own.kind != JOURNAL_ORIGIN) {
        recorder_add(txn, &own);
    }
}

void journal_recorder_end(struct journal_recorder *recorder, struct store_txn *txn, bool happened)
{
    struct reader it = reader_from(buffer_slice(&recorder->entries));
    struct journal_entry entry;

    txn->journal_hook = NULL;
    while (store_ok(txn) && !reader_done(&it)) {
        const bool decoded = journal_decode(reader_string(&it), &entry);

        assert(decoded); /* recorder_add encoded these bytes. */
        entry.index = recorder->origin.index;
        if (happened || entry.kind == JOURNAL_LOCK_REFUSED) {
            journal_append(txn, &entry);
        }
    }
    buffer_deinit(&recorder->entries);
}
