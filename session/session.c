/* Stores sessions, ends them, and enforces the rules for locks and lock-delay. */

#include "session/session.h"

#include <assert.h>

#include "kv/catalog/catalog.h"
#include "kv/catalog/query.h"
#include "kv/journal_hook.h"
#include "kv/util/units.h"

#define SESSION_INDEX_NAME SLICE_LITERAL("sessions")

/* --- identifiers --- */

/* The checks and messages match those of the UUID index in Consul's state store. */
bool session_check_id(struct slice id, struct errmsg *err)
{
    static const char prefix[] = "failed session lookup: index error: ";
    unsigned dashes = 0;

    if (id.size != UUID_TEXT_BYTES) {
        (void)errmsg_set(err, 0, "%sUUID must be %d characters", prefix, UUID_TEXT_BYTES);
        return false;
    }
    for (size_t i = 0; i < id.size; i++) {
        dashes += id.data[i] == '-';
    }
    if (dashes > 4) {
        (void)errmsg_set(err, 0, "%sUUID should have maximum of 4 \"-\"; got %u", prefix, dashes);
        return false;
    }
    if ((id.size - dashes) % 2 != 0) {
        (void)errmsg_set(err, 0, "%sInput (without hyphens) must be even length", prefix);
        return false;
    }
    for (size_t i = 0; i < id.size; i++) {
        const unsigned char c = (unsigned char)id.data[i];

        if (slice_hex(id.data[i]) < 0 && c != '-') {
            (void)errmsg_set(err, 0, "%sInvalid UUID: encoding/hex: invalid byte: U+%04X '%c'",
                             prefix, c, c >= 0x20 && c < 0x7f ? c : '?');
            return false;
        }
    }
    return true;
}

/* --- records --- */

void session_encode(struct buffer *out, const struct session *session)
{
    buffer_append(out, session->id.bytes, UUID_BYTES);
    buffer_put_string(out, session->name);
    buffer_put_string(out, session->node);
    buffer_put_u64(out, session->lock_delay_ns);
    buffer_put_u8(out, (uint8_t)session->behavior);
    buffer_put_string(out, session->ttl);
    buffer_put_u64(out, session->ttl_ms);
    buffer_put_strings(out, session->node_checks);
    buffer_put_strings(out, session->service_checks);
    buffer_put_strings(out, session->checks);
    buffer_put_u64(out, session->create_index);
    buffer_put_u64(out, session->modify_index);
    if (session->accessor.size > 0) {
        buffer_put_string(out, session->accessor);
        buffer_put_string(out, session->scope);
    }
}

enum feature_level session_level(const struct session *session)
{
    return session->accessor.size > 0 ? FEATURE_LEVEL_0_6 : FEATURE_LEVEL_0_4;
}

bool session_decode(struct slice bytes, struct session *out)
{
    struct reader reader = reader_from(bytes);
    struct session session = {0};

    session.id = reader_uuid(&reader);
    session.name = reader_string(&reader);
    session.node = reader_string(&reader);
    session.lock_delay_ns = reader_u64(&reader);
    const uint8_t behavior = reader_u8(&reader);
    session.ttl = reader_string(&reader);
    session.ttl_ms = reader_u64(&reader);
    session.node_checks = reader_strings(&reader);
    session.service_checks = reader_strings(&reader);
    session.checks = reader_strings(&reader);
    session.create_index = reader_u64(&reader);
    session.modify_index = reader_u64(&reader);
    if (reader.at < reader.end) {
        session.accessor = reader_string(&reader);
        session.scope = reader_string(&reader);
        reader.failed |= session.accessor.size == 0;
    }
    if (!reader_done(&reader) || behavior > SESSION_DELETE ||
        session.service_checks.count % 2 != 0) {
        return false;
    }
    if (uuid_is_zero(&session.id)) {
        /* A session cannot have the zero id, because KV entries use it to mean "not locked". */
        return false;
    }
    session.behavior = (enum session_behavior)behavior;
    *out = session;
    return true;
}

static struct slice session_id_slice(const struct uuid *id)
{
    return slice_from((const char *)id->bytes, UUID_BYTES);
}

/* Appends the key prefix for a node's sessions: the lower-case node name and a NUL. */
static void session_node_prefix(struct buffer *out, struct slice node)
{
    for (size_t i = 0; i < node.size; i++) {
        buffer_append_char(out, slice_lower(node.data[i]));
    }
    buffer_append_char(out, '\0');
}

/* --- reading --- */

int session_get(struct store_txn *txn, const struct uuid *id, struct session *out)
{
    struct slice record;
    const int rc = store_get(txn, STORE_SESSION, session_id_slice(id), &record);

    if (rc != 0) {
        return rc;
    }
    return session_decode(record, out) ? STORE_OK : STORE_ECORRUPT;
}

int session_index(struct store_txn *txn, uint64_t *index)
{
    return store_index_get(txn, SESSION_INDEX_NAME, index);
}

int session_scan_begin(struct session_scan *scan, struct store_txn *txn)
{
    *scan = (struct session_scan){.by_node = false};
    return store_scan_begin(&scan->scan, txn, STORE_SESSION, SLICE_EMPTY);
}

int session_scan_begin_node(struct session_scan *scan, struct store_txn *txn, struct slice node)
{
    *scan = (struct session_scan){.by_node = true};
    session_node_prefix(&scan->prefix, node);
    if (scan->prefix.failed) {
        buffer_deinit(&scan->prefix);
        return STORE_ENOMEM;
    }
    const int rc =
        store_scan_begin(&scan->scan, txn, STORE_SESSION_NODE, buffer_slice(&scan->prefix));
    if (rc != 0) {
        buffer_deinit(&scan->prefix);
    }
    return rc;
}

int session_scan_seek(struct session_scan *scan, struct slice key)
{
    struct store_txn *txn = scan->scan.txn;
    const enum store_table table = scan->scan.table;

    store_scan_end(&scan->scan);
    return store_scan_from(&scan->scan, txn, table, buffer_slice(&scan->prefix), key);
}

int session_scan_next(struct session_scan *scan, struct session *out)
{
    struct slice key;
    struct slice record;
    struct uuid id;

    int rc;
    do {
        rc = store_scan_next(&scan->scan, &key, &record);
        if (rc != 0) {
            return rc;
        }
        scan->key = key;
        if (!scan->by_node) {
            return session_decode(record, out) ? STORE_OK : STORE_ECORRUPT;
        }
        /* The keys are the node name, a NUL and the session id. A longer key also matches the
         * prefix, but belongs to another node whose name itself contains a NUL, so skip it. */
    } while (key.size != scan->prefix.size + UUID_BYTES);
    memcpy(id.bytes, key.data + scan->prefix.size, UUID_BYTES);
    rc = session_get(scan->scan.txn, &id, out);
    if (rc == STORE_ENOTFOUND) {
        return STORE_ECORRUPT;
    }
    return rc;
}

void session_scan_end(struct session_scan *scan)
{
    store_scan_end(&scan->scan);
    buffer_deinit(&scan->prefix);
}

/* --- creating --- */

bool session_check_is(const struct catalog_check *check)
{
    static const struct slice member = SLICE_LITERAL("\"SessionName\":");

    return slice_equal(check->type, SLICE_LITERAL("session")) && check->definition.size > 0 &&
           memmem(check->definition.data, check->definition.size, member.data, member.size) != NULL;
}

static int session_check_verify(struct store_txn *txn, struct slice node, struct slice check_id,
                                struct errmsg *err)
{
    struct catalog_check check;
    const int rc = catalog_check_get(txn, node, check_id, &check);

    if (rc == STORE_ENOTFOUND) {
        return errmsg_set(err, SESSION_ECHECK, "Missing check '%.*s' registration",
                          (int)check_id.size, check_id.data);
    }
    /* A check that follows a session is critical until that session has been created. */
    if (rc == 0 && catalog_check_is_critical(&check) && !session_check_is(&check)) {
        return errmsg_set(err, SESSION_ECHECK, "Check '%.*s' is in critical state",
                          (int)check_id.size, check_id.data);
    }
    return rc;
}

/* Verifies that each listed check exists and is not critical. If `stride` is 2, the list contains
 * pairs, and the first string of each pair is the check id. */
static int session_checks_verify(struct store_txn *txn, struct slice node, struct strings checks,
                                 uint32_t stride, struct errmsg *err)
{
    struct reader it = strings_begin(checks);
    struct slice each;

    for (uint32_t i = 0; strings_next(&it, &each); i++) {
        if (i % stride == 0) {
            const int rc = session_check_verify(txn, node, each, err);
            if (rc != 0) {
                return rc;
            }
        }
    }
    return STORE_OK;
}

static int session_verify(struct store_txn *txn, const struct session *session, struct errmsg *err)
{
    struct session existing;
    struct catalog_node node;

    int rc = session_get(txn, &session->id, &existing);
    if (rc == 0) {
        return errmsg_set(err, SESSION_EEXIST, "Session id is taken");
    }
    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    rc = catalog_node_get(txn, session->node, &node);
    if (rc == STORE_ENOTFOUND) {
        return errmsg_set(err, SESSION_ENODE, "Missing node registration");
    }
    /* Verify the three lists of checks in Consul's order, so that the same error is reported if
     * several checks are bad. */
    if (rc == 0) {
        rc = session_checks_verify(txn, session->node, session->checks, 1, err);
    }
    if (rc == 0) {
        rc = session_checks_verify(txn, session->node, session->node_checks, 1, err);
    }
    if (rc == 0) {
        rc = session_checks_verify(txn, session->node, session->service_checks, 2, err);
    }
    return rc;
}

/* Adds or removes the STORE_SESSION_NODE record through which a node's sessions are found. */
static int session_node_change(struct store_txn *txn, struct slice node, const struct uuid *id,
                               bool present)
{
    struct buffer key = {0};
    int rc = STORE_ENOMEM;

    session_node_prefix(&key, node);
    buffer_append_slice(&key, session_id_slice(id));
    if (!key.failed) {
        rc = present ? store_put(txn, STORE_SESSION_NODE, buffer_slice(&key), SLICE_EMPTY)
                     : store_delete(txn, STORE_SESSION_NODE, buffer_slice(&key));
    }
    buffer_deinit(&key);
    return !present && rc == STORE_ENOTFOUND ? STORE_ECORRUPT : rc;
}

static int session_changed(struct store_txn *txn, uint64_t index, const struct uuid *id)
{
    const int rc = store_index_set(txn, SESSION_INDEX_NAME, index);

    if (rc == 0) {
        store_note(txn, STORE_TOPIC_SESSION, session_id_slice(id));
    }
    return rc;
}

/* `session` may borrow from the transaction. */
static int session_put(struct store_txn *txn, const struct session *session)
{
    struct buffer record = {0};

    session_encode(&record, session);
    return store_put_buffer(txn, STORE_SESSION, session_id_slice(&session->id), &record);
}

int session_set_accessor(struct store_txn *txn, const struct uuid *id, struct slice accessor)
{
    struct session session;
    const int rc = session_get(txn, id, &session);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    session.accessor = accessor;
    return session_put(txn, &session);
}

int session_create(struct store_txn *txn, uint64_t index, const struct session *session,
                   struct errmsg *err)
{
    struct session created = *session;

    assert(index > 0);
    assert(!uuid_is_zero(&session->id));
    assert(session->service_checks.count % 2 == 0);
    int rc = session_verify(txn, session, err);
    if (rc != 0) {
        return rc;
    }
    created.create_index = index;
    created.modify_index = index;
    rc = session_put(txn, &created);
    if (rc == 0) {
        journal_hook_notify(txn, JOURNAL_HOOK_SESSION_CREATED, &created.id, SLICE_EMPTY);
        rc = session_node_change(txn, created.node, &created.id, true);
    }
    if (rc != 0) {
        return rc;
    }
    return session_changed(txn, index, &created.id);
}

/* --- lock-delay --- */

/* A key's lock-delay, as stored in the STORE_LOCK_DELAY table. */
struct session_lock_delay {
    /* The Raft term in which the delay was set. until_ms is on the clock of that term's leader. */
    uint64_t term;
    uint64_t until_ms;
    uint64_t duration_ns;
};

static uint64_t session_lock_delay_until_ms(struct session_stamp stamp, uint64_t duration_ns)
{
    /* Round up, so that a delay is never shorter than requested. */
    const uint64_t duration_ms = duration_ns / NS_PER_MS + (duration_ns % NS_PER_MS != 0 ? 1 : 0);

    return stamp.now_ms > UINT64_MAX - duration_ms ? UINT64_MAX : stamp.now_ms + duration_ms;
}

static int session_lock_delay_put(struct store_txn *txn, struct session_stamp stamp,
                                  struct slice key, uint64_t duration_ns)
{
    struct buffer record = {0};

    buffer_put_u64(&record, stamp.term);
    buffer_put_u64(&record, session_lock_delay_until_ms(stamp, duration_ns));
    buffer_put_u64(&record, duration_ns);
    return store_put_buffer(txn, STORE_LOCK_DELAY, key, &record);
}

static int session_lock_delay_decode(struct slice record, struct session_lock_delay *out)
{
    struct reader reader = reader_from(record);
    struct session_lock_delay delay;

    delay.term = reader_u64(&reader);
    delay.until_ms = reader_u64(&reader);
    delay.duration_ns = reader_u64(&reader);
    if (!reader_done(&reader)) {
        return STORE_ECORRUPT;
    }
    *out = delay;
    return STORE_OK;
}

/* Returns true if the delay has not expired. The clocks of different leaders are not comparable, so
 * a delay from another term always counts as active. */
static bool session_lock_delay_runs(const struct session_lock_delay *delay,
                                    struct session_stamp stamp)
{
    return delay->term != stamp.term || stamp.now_ms < delay->until_ms;
}

int session_lock_delay_get(struct store_txn *txn, struct session_stamp stamp, struct slice key,
                           bool *delayed)
{
    struct slice record;
    struct session_lock_delay delay;

    int rc = store_get(txn, STORE_LOCK_DELAY, key, &record);
    if (rc == STORE_ENOTFOUND) {
        *delayed = false;
        return STORE_OK;
    }
    if (rc == 0) {
        rc = session_lock_delay_decode(record, &delay);
    }
    if (rc == 0) {
        *delayed = session_lock_delay_runs(&delay, stamp);
    }
    return rc;
}

static int session_lock_delay_restart_each(struct store_txn *txn, struct slice key,
                                           struct slice record, void *context)
{
    const struct session_stamp *stamp = context;
    struct session_lock_delay delay;
    const int rc = session_lock_delay_decode(record, &delay);

    if (rc != 0 || !session_lock_delay_runs(&delay, *stamp)) {
        return rc;
    }
    return session_lock_delay_put(txn, *stamp, key, delay.duration_ns);
}

int session_lock_delay_restart(struct store_txn *txn, struct session_stamp stamp)
{
    return store_visit(txn, STORE_LOCK_DELAY, SLICE_EMPTY, session_lock_delay_restart_each, &stamp);
}

static int session_lock_delay_reap_each(struct store_txn *txn, struct slice key,
                                        struct slice record, void *context)
{
    const struct session_stamp *stamp = context;
    struct session_lock_delay delay;
    const int rc = session_lock_delay_decode(record, &delay);

    if (rc != 0 || session_lock_delay_runs(&delay, *stamp)) {
        return rc;
    }
    return store_delete(txn, STORE_LOCK_DELAY, key);
}

int session_lock_delay_reap(struct store_txn *txn, struct session_stamp stamp)
{
    return store_visit(txn, STORE_LOCK_DELAY, SLICE_EMPTY, session_lock_delay_reap_each, &stamp);
}

/* --- ending --- */

/* Returns the lock-delay that applies to the session's keys. As in Consul, a negative value means
 * no delay and a large value is capped. */
static uint64_t session_lock_delay_effective_ns(const struct session *session)
{
    if (session->lock_delay_ns > INT64_MAX) {
        return 0;
    }
    return session->lock_delay_ns < SESSION_LOCK_DELAY_NS_MAX ? session->lock_delay_ns
                                                              : SESSION_LOCK_DELAY_NS_MAX;
}

/* The context for releasing or deleting the keys of a session that ends. */
struct session_ending {
    uint64_t index;
    struct session_stamp stamp;
    const struct uuid *id;
    enum session_behavior behavior;
    uint64_t lock_delay_ns;
    struct buffer keys; /* the session's keys, for the log line about its end */
};

enum { SESSION_END_RECORD_BYTES = 512 };

/* Releases or deletes one key that an ending session holds, and starts the key's lock-delay. It is
 * called for each of the session's STORE_SESSION_KEY records, whose `record_key` is the session id
 * followed by the KV key. */
static int session_key_end(struct store_txn *txn, struct slice record_key, struct slice record,
                           void *context)
{
    struct session_ending *ending = context;
    struct kv_entry entry;

    (void)record;                          /* The record has no value. */
    assert(record_key.size >= UUID_BYTES); /* The scan's prefix is the session id. */
    const struct slice key = slice_from(record_key.data + UUID_BYTES, record_key.size - UUID_BYTES);
    int rc = kv_get(txn, key, &entry);
    if (rc == STORE_ENOTFOUND || (rc == 0 && !uuid_equal(&entry.session, ending->id))) {
        /* STORE_SESSION_KEY says that this session holds the key, but the KV table disagrees. */
        return STORE_ECORRUPT;
    }
    if (rc != 0) {
        return rc;
    }
    if (ending->stamp.end_records != NULL && ending->keys.size < SESSION_END_RECORD_BYTES) {
        buffer_append_text(&ending->keys, ending->keys.size > 0 ? " " : "");
        buffer_append_slice(&ending->keys, key);
        buffer_append_text(&ending->keys,
                           ending->keys.size < SESSION_END_RECORD_BYTES ? "" : " ...");
    }
    rc = ending->behavior == SESSION_DELETE ? kv_delete(txn, ending->index, key)
                                            : kv_lock_clear(txn, ending->index, key);
    if (rc == 0 && ending->lock_delay_ns > 0) {
        rc = session_lock_delay_put(txn, ending->stamp, key, ending->lock_delay_ns);
    }
    return rc;
}

/* Ends a session. `check_id` is the check that caused the session to end, or empty. */
static int session_end(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                       const struct uuid *id, struct slice check_id)
{
    /* Copy the id, because `id` may point into a record that is deleted below. */
    const struct uuid ended = *id;
    struct buffer node = {0};
    struct session session;

    assert(index > 0);
    int rc = session_get(txn, &ended, &session);
    if (rc != 0) {
        return store_ignore_missing(rc);
    }
    /* Copy the node name, because the first write to the store invalidates session.node. */
    buffer_append_slice(&node, session.node);
    if (node.failed) {
        return STORE_ENOMEM;
    }
    struct session_ending ending = {
        .index = index,
        .stamp = stamp,
        .id = &ended,
        .behavior = session.behavior,
        .lock_delay_ns = session_lock_delay_effective_ns(&session),
    };

    if (stamp.end_records != NULL) {
        buffer_append_slice(stamp.end_records, session_id_slice(&ended));
        buffer_put_string(stamp.end_records, session.name);
        buffer_put_string(stamp.end_records, session.node);
    }
    journal_hook_notify(txn, JOURNAL_HOOK_SESSION_ENDS, &ended, check_id);
    rc = store_visit(txn, STORE_SESSION_KEY, session_id_slice(&ended), session_key_end, &ending);
    if (stamp.end_records != NULL) {
        buffer_put_string(stamp.end_records, buffer_slice(&ending.keys));
    }
    buffer_deinit(&ending.keys);
    if (rc == 0) {
        rc = store_delete(txn, STORE_SESSION, session_id_slice(&ended));
    }
    if (rc == 0) {
        rc = session_node_change(txn, buffer_slice(&node), &ended, false);
    }
    if (rc == 0) {
        rc = query_remove_of_session(txn, index, &ended);
    }
    buffer_deinit(&node);
    if (rc != 0) {
        return rc;
    }
    return session_changed(txn, index, &ended);
}

int session_invalidate(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                       const struct uuid *id)
{
    return session_end(txn, index, stamp, id, SLICE_EMPTY);
}

/* The ids of a node's checks that have turned critical or were removed, in sorted order. The
 * sessions that depend on them must end. */
struct session_losses {
    const struct slice *check_ids;
    size_t count;
};

static bool session_losses_find(const struct session_losses *lost, struct slice check_id,
                                uint32_t *position)
{
    size_t begin = 0;
    size_t end = lost->count;

    while (begin < end) {
        const size_t middle = begin + (end - begin) / 2;

        if (slice_compare_nocase(lost->check_ids[middle], check_id) < 0) {
            begin = middle + 1;
        } else {
            end = middle;
        }
    }
    *position = (uint32_t)begin;
    return begin < lost->count && slice_equal_nocase(lost->check_ids[begin], check_id);
}

/* Returns true if `checks` contains one of the checks in `lost`. Each element of `checks` consists
 * of `width` strings, and the first string is the check id. */
static bool session_losses_hit(const struct session_losses *lost, struct strings checks,
                               uint32_t width, uint32_t *position)
{
    struct reader it = strings_begin(checks);
    struct slice text;

    for (uint32_t i = 0; strings_next(&it, &text); i++) {
        if (i % width == 0 && session_losses_find(lost, text, position)) {
            return true;
        }
    }
    return false;
}

static bool session_depends_on(const struct session *session, const struct session_losses *lost,
                               uint32_t *position)
{
    /* Each service check takes two strings: its id and its namespace. */
    enum { SERVICE_CHECK_WIDTH = 2 };

    return session_losses_hit(lost, session->node_checks, 1, position) ||
           session_losses_hit(lost, session->checks, 1, position) ||
           session_losses_hit(lost, session->service_checks, SERVICE_CHECK_WIDTH, position);
}

bool session_names_check(const struct session *session, struct slice check_id)
{
    const struct session_losses lost = {.check_ids = &check_id, .count = 1};
    uint32_t position;

    return session_depends_on(session, &lost, &position);
}

bool session_lives_by_ttl(const struct session *session)
{
    return session->ttl_ms > 0 && session->node_checks.count == 0 && session->checks.count == 0 &&
           session->service_checks.count == 0;
}

/* Ends the node's sessions that depend on a check in `lost`. If `lost` is NULL, ends all sessions
 * of the node. In that case, `spare_ttl` keeps the sessions that depend only on their TTL. */
static int session_invalidate_of_node(struct store_txn *txn, uint64_t index,
                                      struct session_stamp stamp, struct slice node,
                                      const struct session_losses *lost, bool spare_ttl,
                                      struct buffer *ended)
{
    struct session_scan scan;
    struct session session;
    const size_t ended_before_bytes = ended->size;

    int rc = session_scan_begin_node(&scan, txn, node);
    if (rc != 0) {
        return rc;
    }
    while ((rc = session_scan_next(&scan, &session)) == 0) {
        uint32_t position = 0;

        if (lost != NULL ? session_depends_on(&session, lost, &position)
                         : !spare_ttl || !session_lives_by_ttl(&session)) {
            buffer_append(ended, session.id.bytes, UUID_BYTES);
            buffer_put_u32(ended, position);
        }
    }
    session_scan_end(&scan);
    if (rc != STORE_ENOTFOUND) {
        return rc;
    }
    if (ended->failed) {
        return STORE_ENOMEM;
    }
    struct reader it = reader_from(buffer_slice(ended));
    (void)reader_bytes(&it, ended_before_bytes);
    for (rc = STORE_OK; rc == STORE_OK && !reader_done(&it);) {
        const struct uuid id = reader_uuid(&it);
        const uint32_t position = reader_u32(&it);

        rc = session_end(txn, index, stamp, &id,
                         lost != NULL ? lost->check_ids[position] : SLICE_EMPTY);
    }
    return rc;
}

int session_invalidate_checks(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                              struct slice node, const struct slice *check_ids, size_t count,
                              struct buffer *ended)
{
    const struct session_losses lost = {.check_ids = check_ids, .count = count};

    return session_invalidate_of_node(txn, index, stamp, node, &lost, false, ended);
}

int session_invalidate_node(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                            struct slice node, bool spare_ttl, struct buffer *ended)
{
    return session_invalidate_of_node(txn, index, stamp, node, NULL, spare_ttl, ended);
}

/* --- locking --- */

int session_lock(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                 struct slice key, struct slice value, uint64_t flags, const struct uuid *id,
                 bool *granted, bool *delayed, struct errmsg *err)
{
    struct session session;
    char text[UUID_TEXT_BYTES + 1];
    bool delay_runs;

    /* Check the lock-delay first. During the delay, even an unknown session gets a plain refusal
     * instead of an error. */
    int rc = session_lock_delay_get(txn, stamp, key, &delay_runs);
    if (rc != 0) {
        return rc;
    }
    if (delay_runs) {
        journal_hook_notify(txn, JOURNAL_HOOK_DELAYED, id, key);
        *granted = false;
        *delayed = true;
        return STORE_OK;
    }
    rc = session_get(txn, id, &session);
    if (rc == STORE_ENOTFOUND) {
        uuid_format(id, text);
        return errmsg_set(err, SESSION_EUNKNOWN, "invalid session \"%s\"", text);
    }
    if (rc == 0) {
        rc = kv_lock(txn, index, key, value, flags, id, granted);
    }
    if (rc == 0) {
        *delayed = false;
    }
    return rc;
}
