/* Turns what one command does into entries of the journal. The witness looks up each cause at the
 * moment when the state still shows it, and stores the entries when the command is over. */

#include <assert.h>

#include "kv/kv.h"
#include "server/state/acl.h"
#include "server/state/journal.h"
#include "session/session.h"

enum {
    /* A session that polls for a lock is written down once in this time, unless so many other
     * entries lie between. */
    REPEAT_MS = 5 * 60 * 1000,
    REPEAT_ENTRIES = 256,
};

static struct journal_witness *witness_of(const struct store_txn *txn)
{
    static_assert(offsetof(struct journal_witness, witness) == 0, "the cast below");
    return (struct journal_witness *)(void *)txn->witness;
}

/* A look-up that fails here alone must fail the command: else the servers' journals would differ.
 */
static bool witness_found(struct store_txn *txn, int rc)
{
    if (rc != STORE_OK && rc != STORE_ENOTFOUND) {
        witness_of(txn)->error = rc;
    }
    return rc == STORE_OK;
}

static void witness_add(struct store_txn *txn, struct journal_entry *entry)
{
    struct journal_witness *witness = witness_of(txn);
    const struct journal_entry *evidence = &witness->evidence;
    struct buffer record = {0};
    struct acl_record token;

    if (witness->count++ >= JOURNAL_COMMAND_ENTRIES_MAX) {
        return;
    }
    entry->time_ms = evidence->time_ms;
    entry->since_ms = evidence->since_ms;
    for (int field = JOURNAL_ADDRESS; field < JOURNAL_FIELDS; field++) {
        entry->text[field] = evidence->text[field];
    }
    if (evidence->text[JOURNAL_ACCESSOR].size > 0 &&
        witness_found(txn, acl_get(txn, ACL_TOKEN, evidence->text[JOURNAL_ACCESSOR], &token))) {
        entry->text[JOURNAL_TOKEN] = token.description;
    }
    journal_encode(&record, entry);
    buffer_put_string(&witness->entries, buffer_slice(&record));
    witness->entries.failed |= record.failed;
    buffer_deinit(&record);
}

static void describe_check(struct journal_entry *entry, const struct catalog_check *check)
{
    entry->text[JOURNAL_CHECK] = check->id;
    entry->text[JOURNAL_SERVICE] = check->service_name;
    entry->text[JOURNAL_STATUS] = check->status;
    entry->text[JOURNAL_DETAIL] = check->output;
}

/* Why the session ends. */
static void describe_end(struct store_txn *txn, struct journal_entry *entry)
{
    const struct journal_witness *witness = witness_of(txn);
    struct catalog_check check;

    if (witness->check.size == 0) {
        entry->cause = witness->evidence.cause != JOURNAL_NO_CAUSE ? witness->evidence.cause
                                                                   : JOURNAL_NODE_REMOVED;
    } else if (witness_found(txn, catalog_check_get(txn, entry->text[JOURNAL_NODE], witness->check,
                                                    &check))) {
        entry->cause = witness->evidence.kind == JOURNAL_MEMBER_FAILED ? JOURNAL_NODE_FAILED
                                                                       : JOURNAL_CHECK_CRITICAL;
        describe_check(entry, &check);
    } else {
        entry->cause = JOURNAL_CHECK_REMOVED;
        entry->text[JOURNAL_CHECK] = witness->check;
    }
}

/* Consul's own agents do not tell their names: they are known by their addresses. */
static bool sent_by_node(struct store_txn *txn, struct slice name)
{
    const struct slice *sender = witness_of(txn)->evidence.text;
    struct catalog_node node;

    if (sender[JOURNAL_AGENT].size > 0) {
        return slice_equal_nocase(sender[JOURNAL_AGENT], journal_cut(name));
    }
    return witness_found(txn, catalog_node_get(txn, name, &node)) &&
           slice_equal(node.address, sender[JOURNAL_ADDRESS]);
}

/* Patroni gives up its key "leader" by a deletion with ?cas. If it was asked to, the request stands
 * beside that under "failover", where a request that is done is "{}". */
static enum journal_cause deletion_cause(struct store_txn *txn, struct slice key, struct slice node)
{
    const char *slash = memrchr(key.data, '/', key.size);
    struct buffer beside = {0};
    struct kv_entry request;

    if (!witness_of(txn)->compared || !sent_by_node(txn, node)) {
        return JOURNAL_DELETED;
    }
    buffer_append(&beside, key.data, slash == NULL ? 0 : (size_t)(slash + 1 - key.data));
    buffer_append_text(&beside, "failover");
    const int rc = beside.failed ? STORE_ENOMEM : kv_get(txn, buffer_slice(&beside), &request);

    buffer_deinit(&beside);
    return witness_found(txn, rc) && request.value.size > strlen("{}") ? JOURNAL_SWITCHOVER
                                                                       : JOURNAL_STEPPED_DOWN;
}

/* Whether the journal's last word on the key and the session is this very refusal. */
static bool refusal_repeats(struct store_txn *txn, const struct journal_entry *refusal)
{
    const uint64_t now_ms = witness_of(txn)->evidence.time_ms;
    struct journal_scan scan;
    struct journal_entry entry;
    bool repeats = false;

    if (!witness_found(txn, journal_scan_begin(&scan, txn, 0, now_ms - REPEAT_MS))) {
        return false;
    }
    for (int i = 0; i < REPEAT_ENTRIES && witness_found(txn, journal_scan_next(&scan, &entry));
         i++) {
        if (slice_equal(entry.text[JOURNAL_SESSION], refusal->text[JOURNAL_SESSION]) &&
            slice_equal(entry.text[JOURNAL_KEY], journal_cut(refusal->text[JOURNAL_KEY]))) {
            repeats = entry.cause == refusal->cause;
        }
    }
    store_scan_end(&scan.scan);
    return repeats;
}

static void witness_see(struct store_txn *txn, enum witness_event event, const struct uuid *id,
                        struct slice name)
{
    struct journal_witness *witness = witness_of(txn);
    char id_text[UUID_TEXT_BYTES + 1];
    struct session session;

    if (witness->count >= JOURNAL_COMMAND_ENTRIES_MAX ||
        !witness_found(txn, session_get(txn, id, &session))) {
        return;
    }
    uuid_format(id, id_text);
    struct journal_entry entry = {.text = {[JOURNAL_KEY] = name,
                                           [JOURNAL_SESSION] = {id_text, UUID_TEXT_BYTES},
                                           [JOURNAL_SESSION_NAME] = session.name,
                                           [JOURNAL_TTL] = session.ttl,
                                           [JOURNAL_NODE] = session.node}};

    switch (event) {
    case WITNESS_SESSION_CREATED:
        entry.kind = JOURNAL_SESSION_CREATED;
        break;
    case WITNESS_SESSION_ENDS:
        witness->ending = *id;
        witness->check = name;
        entry.kind = JOURNAL_SESSION_ENDED;
        entry.text[JOURNAL_KEY] = SLICE_EMPTY;
        describe_end(txn, &entry);
        break;
    case WITNESS_ACQUIRED:
        entry.kind = JOURNAL_LOCK_ACQUIRED;
        break;
    case WITNESS_RELEASED:
    case WITNESS_DELETED:
        if (uuid_equal(id, &witness->ending)) {
            entry.kind = JOURNAL_LOCK_LOST;
            describe_end(txn, &entry);
            break;
        }
        entry.cause =
            event == WITNESS_DELETED ? deletion_cause(txn, name, session.node) : JOURNAL_NO_CAUSE;
        entry.kind = entry.cause == JOURNAL_DELETED ? JOURNAL_LOCK_LOST : JOURNAL_LOCK_RELEASED;
        break;
    case WITNESS_REFUSED:
    case WITNESS_DELAYED:
        entry.kind = JOURNAL_LOCK_REFUSED;
        entry.cause = event == WITNESS_REFUSED ? JOURNAL_HELD : JOURNAL_LOCK_DELAY;
        if (refusal_repeats(txn, &entry)) {
            return;
        }
    }
    witness_add(txn, &entry);
}

void journal_see_check(struct store_txn *txn, const struct catalog_check *check)
{
    /* The entry of a member says all that its serfHealth would. */
    if (txn->witness != NULL && witness_of(txn)->evidence.kind == JOURNAL_EVIDENCE) {
        struct journal_entry entry = {.kind = JOURNAL_CHECK_CHANGED,
                                      .text[JOURNAL_NODE] = check->node};

        describe_check(&entry, check);
        witness_add(txn, &entry);
    }
}

void journal_see_service(struct store_txn *txn, enum journal_kind kind,
                         const struct catalog_service *service)
{
    struct reader it = strings_begin(service->tags);
    struct buffer tags = {0};
    struct slice tag;

    if (txn->witness == NULL) {
        return;
    }
    while (strings_next(&it, &tag)) {
        buffer_append_text(&tags, tags.size > 0 ? ", " : "");
        buffer_append_slice(&tags, tag);
    }
    witness_add(txn, &(struct journal_entry){.kind = kind,
                                             .text = {[JOURNAL_NODE] = service->node,
                                                      [JOURNAL_SERVICE] = service->name,
                                                      [JOURNAL_DETAIL] = buffer_slice(&tags)}});
    witness_of(txn)->entries.failed |= tags.failed;
    buffer_deinit(&tags);
}

void journal_witness_begin(struct journal_witness *witness, struct store_txn *txn)
{
    struct journal_entry own = witness->evidence;

    assert(txn->witness == NULL);
    witness->witness.see = witness_see;
    txn->witness = &witness->witness;
    if (own.kind != JOURNAL_EVIDENCE) {
        witness_add(txn, &own);
    }
}

int journal_witness_end(struct journal_witness *witness, struct store_txn *txn, bool happened)
{
    struct reader it = reader_from(buffer_slice(&witness->entries));
    struct journal_entry entry;
    int rc = witness->entries.failed ? STORE_ENOMEM : witness->error;

    txn->witness = NULL;
    while (rc == STORE_OK && !reader_done(&it)) {
        const bool decoded = journal_decode(reader_string(&it), &entry);

        assert(decoded); /* Our own bytes. */
        entry.index = witness->evidence.index;
        if (happened || entry.kind == JOURNAL_LOCK_REFUSED) {
            rc = journal_append(txn, &entry);
        }
    }
    buffer_deinit(&witness->entries);
    return rc;
}
