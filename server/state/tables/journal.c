/* Storage of the journal. An entry's key is its ID in big-endian order. IDs are derived from the
 * time, so a reader can seek to a time without scanning, and entries restored from a backup sort
 * correctly among the existing ones. */

#include "server/state/tables/journal.h"

#include <assert.h>
#include <endian.h>

#define JOURNAL_LAST_ID SLICE_LITERAL("journal-id")
#define JOURNAL_WEIGHT SLICE_LITERAL("journal-bytes")
/* The highest time that is used to derive an entry ID. It keeps IDs below 2^53, the limit for exact
 * integers in many JSON parsers. */
#define JOURNAL_LAST_MS (UINT64_C(1) << 43)

enum {
    JOURNAL_IDS_PER_MS = 1000,
    /* Bytes that a record takes besides its value: the key and LMDB's overhead. */
    JOURNAL_RECORD_BYTES = 24,
    JOURNAL_SMALL_BYTES = 512,
    /* Each new entry deletes at most this many expired ones, so that a clock that jumps ahead
     * cannot wipe the journal. */
    JOURNAL_AGED_PER_ENTRY = 2,
};

const char *const journal_kind_names[JOURNAL_KINDS] = {
    "",
    "session-created",
    "session-ended",
    "lock-acquired",
    "lock-released",
    "lock-lost",
    "lock-refused",
    "check-changed",
    "service-registered",
    "service-removed",
    "member-alive",
    "member-failed",
    "member-left",
    "node-paused",
    "agent-stopped",
    "leader-elected",
    "leader-missed",
    "server-unreachable",
    "servers-changed",
    "state-restored",
    "sender-muted",
    "primary-omitted",
    "primary-admitted",
    "primary-kept",
    "primary-removed",
    "former-primary-silent",
    "former-primary-demoted",
    "former-primary-returned",
    "former-primary-dismissed",
};
const char *const journal_cause_names[JOURNAL_CAUSES] = {
    "",
    "ttl-expired",
    "destroyed",
    "check-critical",
    "check-removed",
    "node-failed",
    "node-removed",
    "deleted",
    "stepped-down",
    "switchover",
    "held",
    "lock-delay",
    "handed-over",
    "connection-lost",
    "silence",
    "not-demoted",
    "early-failover",
    "port-open",
};
const char *const journal_field_names[JOURNAL_FIELDS] = {
    "Key",    "Session", "SessionName", "TTL",    "Node",      "Service",  "Check", "Status",
    "Detail", "Address", "Agent",       "Server", "Witnesses", "Accessor", "Token",
};

/* --- records ---
 * A record consists of the kind, the cause, the index and the two times. Each nonempty text follows
 * as its field number, size and bytes. */

/* JOURNAL_NOT_DUE has no number in the format. It is encoded as this since_ms, in the evidence and
 * in all entries of its command. */
enum { NOT_DUE_SINCE_MS = 1 };

static uint64_t encoded_since_ms(const struct journal_entry *entry)
{
    if (entry->cause == JOURNAL_NOT_DUE) {
        return NOT_DUE_SINCE_MS;
    }
    return entry->since_ms;
}

struct slice journal_cut(struct slice text)
{
    return text.size > JOURNAL_TEXT_BYTES_MAX ? slice_from(text.data, JOURNAL_TEXT_BYTES_MAX)
                                              : text;
}

void journal_encode(struct buffer *out, const struct journal_entry *entry)
{
    const enum journal_cause cause =
        entry->cause == JOURNAL_NOT_DUE ? JOURNAL_NO_CAUSE : entry->cause;

    buffer_put_u8(out, (uint8_t)entry->kind);
    buffer_put_u8(out, (uint8_t)cause);
    buffer_put_u64(out, entry->index);
    buffer_put_u64(out, entry->time_ms);
    buffer_put_u64(out, encoded_since_ms(entry));
    for (int field = 0; field < JOURNAL_FIELDS; field++) {
        const struct slice text = journal_cut(entry->text[field]);

        if (text.size > 0) {
            buffer_put_u8(out, (uint8_t)field);
            buffer_put_u8(out, (uint8_t)text.size);
            buffer_append_slice(out, text);
        }
    }
}

void journal_encode_effect(struct buffer *out, const struct journal_entry *entry,
                           const struct journal_entry *evidence)
{
    struct journal_entry effect = *entry;

    effect.time_ms = evidence->time_ms;
    effect.since_ms = encoded_since_ms(evidence);
    journal_encode(out, &effect);
}

bool journal_decode(struct slice bytes, struct journal_entry *out)
{
    struct reader it = reader_from(bytes);

    out->id = 0;
    out->kind = (enum journal_kind)reader_u8(&it);
    out->cause = (enum journal_cause)reader_u8(&it);
    out->index = reader_u64(&it);
    out->time_ms = reader_u64(&it);
    out->since_ms = reader_u64(&it);
    for (int field = 0; field < JOURNAL_FIELDS; field++) {
        out->text[field] = SLICE_EMPTY;
        if (it.at < it.end && *it.at == field) {
            it.at++;
            out->text[field] = reader_bytes(&it, reader_u8(&it));
        }
    }
    if (!reader_done(&it) || out->kind >= JOURNAL_KINDS || out->cause >= JOURNAL_CAUSES) {
        return false;
    }
    if (out->kind == JOURNAL_EVIDENCE && out->since_ms == NOT_DUE_SINCE_MS) {
        out->cause = JOURNAL_NOT_DUE;
        out->since_ms = 0;
    }
    return true;
}

bool journal_record_decode(struct slice key, struct slice value, struct journal_entry *out)
{
    if (!journal_decode(value, out) || key.size != sizeof(out->id)) {
        return false;
    }
    memcpy(&out->id, key.data, key.size);
    out->id = be64toh(out->id);
    if (out->since_ms == NOT_DUE_SINCE_MS) {
        out->since_ms = 0;
        if (out->cause == JOURNAL_SWITCHOVER) {
            out->cause = JOURNAL_STEPPED_DOWN;
        }
    }
    return out->kind != JOURNAL_EVIDENCE;
}

bool journal_record_valid(struct slice key, struct slice value)
{
    struct journal_entry entry;

    return journal_record_decode(key, value, &entry) &&
           entry.id <= 2 * JOURNAL_LAST_MS * JOURNAL_IDS_PER_MS;
}

/* Returns the key for an entry ID. The result points into `*bytes`. */
static struct slice record_key(uint64_t id, uint64_t *bytes)
{
    *bytes = htobe64(id);
    return slice_from((const char *)bytes, sizeof(*bytes));
}

/* Returns the lowest ID above `after` that an entry with this time can have. */
static uint64_t record_id(uint64_t after, uint64_t time_ms)
{
    const uint64_t id =
        (time_ms < JOURNAL_LAST_MS ? time_ms : JOURNAL_LAST_MS) * JOURNAL_IDS_PER_MS;

    return id > after ? id : after + (after < UINT64_MAX);
}

/* Estimates the space that a record takes. The estimate allows for half-empty LMDB pages, and for
 * large records that get their own page. The actual page count cannot be used, because it differs
 * between servers. */
static uint64_t record_weight(size_t bytes)
{
    return (bytes + JOURNAL_RECORD_BYTES) * (bytes <= JOURNAL_SMALL_BYTES ? 2 : 4);
}

/* --- reading --- */

struct slice journal_key_behind(uint64_t after, uint64_t from_ms, uint64_t *bytes)
{
    return record_key(record_id(after, from_ms), bytes);
}

int journal_scan_begin(struct journal_scan *scan, struct store_txn *txn, uint64_t after,
                       uint64_t from_ms)
{
    uint64_t key;

    scan->from_ms = from_ms;
    return store_scan_from(&scan->scan, txn, STORE_JOURNAL, SLICE_EMPTY,
                           journal_key_behind(after, from_ms, &key));
}

int journal_scan_next(struct journal_scan *scan, struct journal_entry *out)
{
    struct slice key, value;
    int rc;

    while ((rc = store_scan_next(&scan->scan, &key, &value)) == STORE_OK) {
        if (!journal_record_decode(key, value, out)) {
            return STORE_ECORRUPT;
        }
        if (out->time_ms >= scan->from_ms) {
            break;
        }
    }
    return rc;
}

int journal_get(struct store_txn *txn, uint64_t id, struct journal_entry *out)
{
    uint64_t bytes;
    const struct slice key = record_key(id, &bytes);
    struct slice value;
    const int rc = store_get(txn, STORE_JOURNAL, key, &value);

    return rc != STORE_OK || journal_record_decode(key, value, out) ? rc : STORE_ECORRUPT;
}

/* Returns true if the caller may read `name`. If the name was truncated, the full name might match
 * a deny rule that the truncated name does not. A truncated name is therefore shown only to callers
 * who may save a snapshot, since those callers can read everything anyway. */
static bool redact_may(const struct caller *caller, enum caller_resource resource,
                       struct slice name)
{
    return caller_may(caller, resource, name, ACCESS_READ) &&
           (name.size < JOURNAL_TEXT_BYTES_MAX ||
            caller_may(caller, RESOURCE_ACL, SLICE_EMPTY, ACCESS_WRITE));
}

bool journal_redact(const struct caller *caller, struct journal_entry *entry)
{
    struct slice *text = entry->text;

    if (!redact_may(caller, RESOURCE_ACL, SLICE_EMPTY)) {
        text[JOURNAL_ACCESSOR] = text[JOURNAL_TOKEN] = SLICE_EMPTY;
    }
    if (journal_is_of_cluster(entry->kind)) {
        return redact_may(caller, RESOURCE_OPERATOR, SLICE_EMPTY);
    }
    const bool catalog = redact_may(caller, RESOURCE_NODE, text[JOURNAL_NODE]) &&
                         (text[JOURNAL_SERVICE].size == 0 ||
                          redact_may(caller, RESOURCE_SERVICE, text[JOURNAL_SERVICE]));

    /* An entry about a former primary is made from a key and a session, like one about a lock. */
    if (text[JOURNAL_SESSION].size == 0 && !journal_is_of_former(entry->kind)) {
        if (text[JOURNAL_KEY].size > 0 && !redact_may(caller, RESOURCE_KEY, text[JOURNAL_KEY])) {
            /* In an entry without a session, the key is a Patroni leader key and the detail is that
             * key's value, so hide both. */
            text[JOURNAL_KEY] = text[JOURNAL_DETAIL] = SLICE_EMPTY;
        }
        return catalog;
    }
    for (int field = JOURNAL_SERVICE; field <= JOURNAL_REPORTERS && !catalog; field++) {
        text[field] = SLICE_EMPTY;
    }
    return redact_may(caller, RESOURCE_SESSION, text[JOURNAL_NODE]) &&
           (text[JOURNAL_KEY].size == 0 || redact_may(caller, RESOURCE_KEY, text[JOURNAL_KEY]));
}

/* --- writing --- */

/* Drops the oldest entries until the journal is within its size limit. Also drops the oldest
 * entries if they have expired at `now_ms`. */
static int journal_trim(struct store_txn *txn, uint64_t now_ms, uint64_t *weight)
{
    int rc = STORE_OK;

    for (int dropped = 0; rc == STORE_OK; dropped++) {
        struct journal_entry oldest;
        struct store_scan scan;
        struct slice key, value;
        uint64_t bytes;

        rc = store_scan_begin(&scan, txn, STORE_JOURNAL, SLICE_EMPTY);
        if (rc == STORE_OK) {
            rc = store_scan_next(&scan, &key, &value);
            rc = rc != STORE_OK || journal_record_decode(key, value, &oldest) ? rc : STORE_ECORRUPT;
            store_scan_end(&scan);
        }
        if (rc != STORE_OK ||
            (*weight <= JOURNAL_BYTES_MAX &&
             (dropped >= JOURNAL_AGED_PER_ENTRY || oldest.time_ms >= journal_horizon_ms(now_ms)))) {
            break;
        }
        *weight -= record_weight(value.size);
        rc = store_delete(txn, STORE_JOURNAL, record_key(oldest.id, &bytes));
    }
    return rc == STORE_ENOTFOUND ? STORE_OK : rc;
}

/* Stores an entry under `id`, or under the next ID if `id` is 0. */
static int journal_put(struct store_txn *txn, uint64_t id, const struct journal_entry *entry)
{
    struct buffer record = {0};
    uint64_t last = 0, weight = 0, key;

    assert(entry->kind != JOURNAL_EVIDENCE);
    journal_encode(&record, entry);
    int rc = record.failed ? STORE_ENOMEM : store_index_get(txn, JOURNAL_LAST_ID, &last);

    rc = rc != 0 ? rc : store_index_get(txn, JOURNAL_WEIGHT, &weight);
    id = id != 0 ? id : record_id(last, entry->time_ms);
    weight += record_weight(record.size);
    rc = rc != 0 ? rc : store_put(txn, STORE_JOURNAL, record_key(id, &key), buffer_slice(&record));
    rc = rc != 0 ? rc : journal_trim(txn, entry->time_ms, &weight);
    rc = rc != 0 ? rc : store_index_set(txn, JOURNAL_LAST_ID, id > last ? id : last);
    rc = rc != 0 ? rc : store_index_set(txn, JOURNAL_WEIGHT, weight);
    store_note(txn, STORE_TOPIC_JOURNAL, SLICE_EMPTY);
    buffer_deinit(&record);
    return rc;
}

int journal_append(struct store_txn *txn, const struct journal_entry *entry)
{
    return journal_put(txn, 0, entry);
}

int journal_merge(struct store_txn *txn, uint64_t index, struct slice key, struct slice value)
{
    struct journal_entry shown, entry; /* Only `entry` is the same in every version. */
    const int rc = journal_record_decode(key, value, &shown) && journal_decode(value, &entry)
                       ? store_get(txn, STORE_JOURNAL, key, &value)
                       : STORE_ECORRUPT;

    /* Use the index of the restore, because the entry's own index may come from another cluster and
     * would be meaningless to blocking queries here. */
    entry.index = index;
    return rc == STORE_ENOTFOUND ? journal_put(txn, shown.id, &entry) : rc;
}
