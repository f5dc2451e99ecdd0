/* Stores sessions, ends them, and enforces the rules for locks and lock-delay.
 *
 * A session that does not use a new field must keep its bytes. To add a field:
 * 1. In session_encode, write it last, and only if it is set. Then also write the optional
 *    fields before it, even if they are empty.
 * 2. In session_decode, read it only if bytes are left, and reject an empty value. Accept an
 *    empty accessor only if the new field follows. Each session then has exactly one encoding.
 * 3. Encode a command that has the field with encode_header_at and the next feature level, and
 *    add a level_of to the table's descriptor in restore_table.c.
 * 4. Read it in session_form_read, and show it in session_json_put if it is set. */

#include "session/session.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/catalog/catalog_subset.h"
#include "kv/catalog/query.h"
#include "kv/journal_hook.h"
#include "kv/util/hash.h"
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

bool session_find(struct store_txn *txn, const struct uuid *id, struct session *out)
{
    struct slice record;

    return store_find(txn, STORE_SESSION, session_id_slice(id), &record) &&
           store_require(txn, session_decode(record, out));
}

uint64_t session_index(struct store_txn *txn)
{
    return store_index_get(txn, SESSION_INDEX_NAME);
}

void session_scan_begin(struct session_scan *scan, struct store_txn *txn)
{
    *scan = (struct session_scan){.by_node = false};
    store_scan_begin(&scan->scan, txn, STORE_SESSION, SLICE_EMPTY);
}

void session_scan_begin_node(struct session_scan *scan, struct store_txn *txn, struct slice node)
{
    *scan = (struct session_scan){.by_node = true};
    session_node_prefix(&scan->prefix, node);
    store_scan_begin(&scan->scan, txn, STORE_SESSION_NODE, store_bytes(txn, &scan->prefix));
}

void session_scan_seek(struct session_scan *scan, struct slice key)
{
    struct store_txn *txn = scan->scan.txn;
    const enum store_table table = scan->scan.table;

    store_scan_end(&scan->scan);
    store_scan_from(&scan->scan, txn, table, buffer_slice(&scan->prefix), key);
}

bool session_scan_next(struct session_scan *scan, struct session *out)
{
    struct store_txn *txn = scan->scan.txn;
    struct slice record;
    struct uuid id;

    while (store_scan_next(&scan->scan, &scan->key, &record)) {
        if (!scan->by_node) {
            return store_require(txn, session_decode(record, out));
        }
        /* The keys are the node name, a NUL and the session id. A longer key also matches the
         * prefix, but belongs to another node whose name itself contains a NUL. */
        if (scan->key.size == scan->prefix.size + UUID_BYTES) {
            memcpy(id.bytes, scan->key.data + scan->prefix.size, UUID_BYTES);
            return store_require(txn, session_find(txn, &id, out));
        }
    }
    return false;
}

void session_scan_end(struct session_scan *scan)
{
    store_scan_end(&scan->scan);
    buffer_deinit(&scan->prefix);
}

/* --- creating --- */

bool session_check_is(const struct catalog_check *check)
{
    return catalog_check_follows_session(check);
}

/* Returns true if each listed check exists and is not critical. If `stride` is 2, the list contains
 * pairs, and the first string of each pair is the check id. */
static bool session_checks_allow(struct store_txn *txn, struct slice node, struct strings checks,
                                 uint32_t stride, struct errmsg *err)
{
    struct reader it = strings_begin(checks);
    struct catalog_check check;
    struct slice id;

    for (uint32_t i = 0; strings_next(&it, &id); i++) {
        if (i % stride != 0) {
            continue;
        }
        if (!catalog_check_find(txn, node, id, &check)) {
            (void)errmsg_set(err, 0, "Missing check '%.*s' registration", (int)id.size, id.data);
            return false;
        }
        /* A check that follows a session is critical until that session has been created. */
        if (catalog_check_is_critical(&check) && !session_check_is(&check)) {
            (void)errmsg_set(err, 0, "Check '%.*s' is in critical state", (int)id.size, id.data);
            return false;
        }
    }
    return true;
}

/* Adds or removes the STORE_SESSION_NODE record through which a node's sessions are found. */
static void session_node_change(struct store_txn *txn, struct slice node, const struct uuid *id,
                                bool present)
{
    struct buffer key = {0};

    session_node_prefix(&key, node);
    buffer_append_slice(&key, session_id_slice(id));
    if (present) {
        store_put(txn, STORE_SESSION_NODE, store_bytes(txn, &key), SLICE_EMPTY);
    } else {
        store_require(txn, store_delete(txn, STORE_SESSION_NODE, store_bytes(txn, &key)));
    }
    buffer_deinit(&key);
}

static void session_changed(struct store_txn *txn, uint64_t index, const struct uuid *id)
{
    store_index_set(txn, SESSION_INDEX_NAME, index);
    store_note(txn, STORE_TOPIC_SESSION, session_id_slice(id));
}

/* `session` may borrow from the transaction. */
static void session_put(struct store_txn *txn, const struct session *session)
{
    struct buffer record = {0};

    session_encode(&record, session);
    store_put_buffer(txn, STORE_SESSION, session_id_slice(&session->id), &record);
}

void session_set_accessor(struct store_txn *txn, const struct uuid *id, struct slice accessor)
{
    struct session session;

    if (session_find(txn, id, &session)) {
        session.accessor = accessor;
        session_put(txn, &session);
    }
}

int session_create(struct store_txn *txn, uint64_t index, const struct session *session,
                   struct errmsg *err)
{
    struct session created = *session;
    struct session existing;
    struct catalog_node node;

    assert(index > 0);
    assert(!uuid_is_zero(&session->id));
    assert(session->service_checks.count % 2 == 0);
    if (session_find(txn, &session->id, &existing)) {
        return errmsg_set(err, SESSION_EEXIST, "Session id is taken");
    }
    if (!catalog_node_find(txn, session->node, &node)) {
        return errmsg_set(err, SESSION_ENODE, "Missing node registration");
    }
    /* Verify the three lists of checks in Consul's order, so that the same error is reported if
     * several checks are bad. */
    if (!session_checks_allow(txn, session->node, session->checks, 1, err) ||
        !session_checks_allow(txn, session->node, session->node_checks, 1, err) ||
        !session_checks_allow(txn, session->node, session->service_checks, 2, err)) {
        return SESSION_ECHECK;
    }
    created.create_index = index;
    created.modify_index = index;
    session_put(txn, &created);
    journal_hook_notify(txn, JOURNAL_HOOK_SESSION_CREATED, &created.id, SLICE_EMPTY);
    session_node_change(txn, created.node, &created.id, true);
    session_changed(txn, index, &created.id);
    return 0;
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

static void session_lock_delay_put(struct store_txn *txn, struct session_stamp stamp,
                                   struct slice key, uint64_t duration_ns)
{
    struct buffer record = {0};

    buffer_put_u64(&record, stamp.term);
    buffer_put_u64(&record, session_lock_delay_until_ms(stamp, duration_ns));
    buffer_put_u64(&record, duration_ns);
    store_put_buffer(txn, STORE_LOCK_DELAY, key, &record);
}

static struct session_lock_delay session_lock_delay_decode(struct store_txn *txn,
                                                           struct slice record)
{
    struct reader reader = reader_from(record);
    struct session_lock_delay delay;

    delay.term = reader_u64(&reader);
    delay.until_ms = reader_u64(&reader);
    delay.duration_ns = reader_u64(&reader);
    store_require(txn, reader_done(&reader));
    return delay;
}

/* Returns true if the delay has not expired. The clocks of different leaders are not comparable, so
 * a delay from another term always counts as active. */
static bool session_lock_delay_runs(struct session_lock_delay delay, struct session_stamp stamp)
{
    return delay.term != stamp.term || stamp.now_ms < delay.until_ms;
}

bool session_key_is_delayed(struct store_txn *txn, struct session_stamp stamp, struct slice key)
{
    struct slice record;

    return store_find(txn, STORE_LOCK_DELAY, key, &record) &&
           session_lock_delay_runs(session_lock_delay_decode(txn, record), stamp);
}

void session_lock_delay_restart(struct store_txn *txn, struct session_stamp stamp)
{
    struct store_visit visit;
    struct slice key, record;

    store_visit_begin(&visit, txn, STORE_LOCK_DELAY, SLICE_EMPTY);
    while (store_visit_next(&visit, &key, &record)) {
        const struct session_lock_delay delay = session_lock_delay_decode(txn, record);

        if (session_lock_delay_runs(delay, stamp)) {
            session_lock_delay_put(txn, stamp, key, delay.duration_ns);
        }
    }
    store_visit_end(&visit);
}

void session_lock_delay_reap(struct store_txn *txn, struct session_stamp stamp)
{
    struct store_visit visit;
    struct slice key, record;

    store_visit_begin(&visit, txn, STORE_LOCK_DELAY, SLICE_EMPTY);
    while (store_visit_next(&visit, &key, &record)) {
        if (!session_lock_delay_runs(session_lock_delay_decode(txn, record), stamp)) {
            store_delete(txn, STORE_LOCK_DELAY, key);
        }
    }
    store_visit_end(&visit);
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

enum { SESSION_END_RECORD_BYTES = 512 };

/* Adds a key to the list for the log line about a session's end. */
static void session_list_key(struct buffer *keys, struct slice key)
{
    if (keys->size >= SESSION_END_RECORD_BYTES) {
        return;
    }
    if (keys->size > 0) {
        buffer_append_char(keys, ' ');
    }
    buffer_append_slice(keys, key);
    if (keys->size >= SESSION_END_RECORD_BYTES) {
        buffer_append_text(keys, " ...");
    }
}

/* Releases or deletes the keys that an ending session holds, starts their lock-delays, and lists
 * them in `keys`. It uses none of the session's slices, which the first write invalidates. */
static void session_end_locks(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                              const struct session *session, struct buffer *keys)
{
    const uint64_t delay_ns = session_lock_delay_effective_ns(session);
    struct store_visit visit;
    struct slice id_and_key, empty;

    store_visit_begin(&visit, txn, STORE_SESSION_KEY, session_id_slice(&session->id));
    while (store_visit_next(&visit, &id_and_key, &empty)) {
        const struct slice key =
            slice_from(id_and_key.data + UUID_BYTES, id_and_key.size - UUID_BYTES);
        struct kv_entry entry;

        store_require(txn, kv_find(txn, key, &entry) && uuid_equal(&entry.session, &session->id));
        session_list_key(keys, key);
        if (session->behavior == SESSION_DELETE) {
            kv_delete(txn, index, key);
        } else {
            kv_lock_clear(txn, index, key);
        }
        if (delay_ns > 0) {
            session_lock_delay_put(txn, stamp, key, delay_ns);
        }
    }
    store_visit_end(&visit);
}

/* Ends a session. `check_id` is the check that caused the session to end, or empty. */
static void session_end(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                        const struct uuid *id, struct slice check_id)
{
    struct buffer node = {0};
    struct buffer keys = {0};
    struct session session;

    assert(index > 0);
    if (!session_find(txn, id, &session)) {
        return;
    }
    /* The first write invalidates session.node, and `id` too if it points into the store. */
    buffer_append_slice(&node, session.node);
    if (stamp.end_records != NULL) {
        buffer_append_slice(stamp.end_records, session_id_slice(&session.id));
        buffer_put_string(stamp.end_records, session.name);
        buffer_put_string(stamp.end_records, session.node);
    }
    journal_hook_notify(txn, JOURNAL_HOOK_SESSION_ENDS, &session.id, check_id);
    session_end_locks(txn, index, stamp, &session, &keys);
    if (stamp.end_records != NULL) {
        buffer_put_string(stamp.end_records, buffer_slice(&keys));
    }
    store_delete(txn, STORE_SESSION, session_id_slice(&session.id));
    session_node_change(txn, store_bytes(txn, &node), &session.id, false);
    query_remove_of_session(txn, index, &session.id);
    session_changed(txn, index, &session.id);
    buffer_deinit(&keys);
    buffer_deinit(&node);
}

void session_invalidate(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                        const struct uuid *id)
{
    session_end(txn, index, stamp, id, SLICE_EMPTY);
}

/* Each service check takes two strings: its id and its namespace. */
enum { SERVICE_CHECK_WIDTH = 2 };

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

/* Ends the sessions that are listed in `ended` from the offset `first` on. Each is an id and the
 * position of its cause in `check_ids`. That is NULL if no check is the cause. */
static void session_end_listed(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                               const struct buffer *ended, size_t first,
                               const struct slice *check_ids)
{
    struct reader it = reader_from(store_bytes(txn, ended));

    (void)reader_bytes(&it, first);
    while (store_ok(txn) && !reader_done(&it)) {
        const struct uuid id = reader_uuid(&it);
        const uint32_t position = reader_u32(&it);

        session_end(txn, index, stamp, &id, check_ids != NULL ? check_ids[position] : SLICE_EMPTY);
    }
}

/* Appends the session to `ended` if it depends on a lost check. */
static void session_list_if_lost(const struct session *session, const struct session_losses *lost,
                                 struct buffer *ended)
{
    uint32_t position;

    if (session_depends_on(session, lost, &position)) {
        buffer_append(ended, session->id.bytes, UUID_BYTES);
        buffer_put_u32(ended, position);
    }
}

/* Adds the session to the dependents of `checks`. `width` is as for session_losses_hit. */
static void session_index_checks(struct store_txn *txn, struct memo *memo,
                                 const struct session *session, struct strings checks,
                                 uint32_t width)
{
    struct reader it = strings_begin(checks);
    struct catalog_key key;
    struct slice id;

    for (uint32_t i = 0; strings_next(&it, &id); i++) {
        if (i % width != 0 || !catalog_key_begin(&key, session->node) ||
            !catalog_key_add(&key, id)) {
            continue;
        }
        struct buffer *ids = memo_get(memo, txn, MEMO_DEPENDENTS, catalog_key_slice(&key));

        if (ids != NULL) {
            buffer_append(ids, session->id.bytes, UUID_BYTES);
        }
    }
}

static void session_index_node(struct store_txn *txn, struct memo *memo, struct slice node)
{
    struct session_scan scan;
    struct session session;

    session_scan_begin_node(&scan, txn, node);
    while (session_scan_next(&scan, &session)) {
        session_index_checks(txn, memo, &session, session.node_checks, 1);
        session_index_checks(txn, memo, &session, session.checks, 1);
        session_index_checks(txn, memo, &session, session.service_checks, SERVICE_CHECK_WIDTH);
    }
    session_scan_end(&scan);
}

static int session_id_compare(const void *left, const void *right)
{
    return memcmp(left, right, UUID_BYTES);
}

/* Lists the sessions that a scan of the node would find, in the same order. */
static void session_list_indexed(struct store_txn *txn, struct memo *memo, struct slice node,
                                 const struct session_losses *lost, struct buffer *ended)
{
    struct buffer found = {0};
    struct catalog_key key;
    struct session session;

    for (size_t i = 0; i < lost->count; i++) {
        const bool valid =
            catalog_key_begin(&key, node) && catalog_key_add(&key, lost->check_ids[i]);
        struct buffer *ids =
            valid ? memo_find(memo, MEMO_DEPENDENTS, catalog_key_slice(&key)) : NULL;

        if (ids != NULL) {
            buffer_append_slice(&found, store_bytes(txn, ids));
            buffer_clear(ids); /* All of them end now. */
        }
    }
    struct uuid *ids = (void *)found.data;
    const size_t count = store_bytes(txn, &found).size / sizeof(*ids);

    if (count > 1) {
        /* NOLINTNEXTLINE(clang-analyzer-core.NonNullParamChecker): the buffer is not empty. */
        qsort(ids, count, sizeof(*ids), session_id_compare);
    }
    for (size_t i = 0; i < count; i++) {
        if ((i == 0 || !uuid_equal(&ids[i], &ids[i - 1])) && session_find(txn, &ids[i], &session)) {
            session_list_if_lost(&session, lost, ended);
        }
    }
    buffer_deinit(&found);
}

/* Returns the derived key that counts the sessions of `node` that depend on a check. */
static struct slice session_need_key(struct catalog_key *key, struct slice node,
                                     struct slice check_id)
{
    const uint64_t hash = hash_slice_nocase(HASH_INITIAL, node);

    return catalog_group_key(key, (struct catalog_group){CATALOG_GROUP_NEEDED, check_id},
                             slice_from((const char *)&hash, sizeof(hash)));
}

/* `width` is as for session_losses_hit. */
static void session_derive_checks(struct buffer *keys, struct slice node, struct strings checks,
                                  uint32_t width)
{
    struct reader it = strings_begin(checks);
    struct catalog_key key;
    struct slice id;

    for (uint32_t i = 0; strings_next(&it, &id); i++) {
        if (i % width == 0) {
            buffer_put_string(keys, session_need_key(&key, node, id));
        }
    }
}

void session_derive_needs(struct buffer *keys, struct slice key, struct slice value)
{
    struct session session;

    (void)key;
    if (session_decode(value, &session)) {
        session_derive_checks(keys, session.node, session.node_checks, 1);
        session_derive_checks(keys, session.node, session.checks, 1);
        session_derive_checks(keys, session.node, session.service_checks, SERVICE_CHECK_WIDTH);
    }
}

bool session_may_need(struct store_txn *txn, struct slice node, const struct slice *check_ids,
                      size_t count)
{
    struct catalog_key key;
    bool needed = !store_derives(txn, STORE_SESSION);

    for (size_t i = 0; i < count && !needed; i++) {
        needed = store_has(txn, STORE_DERIVED, session_need_key(&key, node, check_ids[i]));
    }
    return needed;
}

/* A stored index of the dependents could take ten times the memory of the sessions, so the store
 * only counts them. If there are any, a command scans the node once, and builds an index of its own
 * if it loses further checks. */
void session_invalidate_checks(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                               struct slice node, const struct slice *check_ids, size_t count,
                               struct buffer *ended)
{
    const struct session_losses lost = {.check_ids = check_ids, .count = count};
    const size_t first = ended->size;
    struct session_scan scan;
    struct session session;

    if (!session_may_need(txn, node, check_ids, count)) {
        return;
    }
    if (memo_is_first(stamp.memo, txn, MEMO_SESSIONS_SCANNED, node)) {
        session_scan_begin_node(&scan, txn, node);
        while (session_scan_next(&scan, &session)) {
            session_list_if_lost(&session, &lost, ended);
        }
        session_scan_end(&scan);
    } else {
        if (memo_is_first(stamp.memo, txn, MEMO_SESSIONS_INDEXED, node)) {
            session_index_node(txn, stamp.memo, node);
        }
        session_list_indexed(txn, stamp.memo, node, &lost, ended);
    }
    session_end_listed(txn, index, stamp, ended, first, check_ids);
}

void session_invalidate_node(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                             struct slice node, bool spare_ttl, struct buffer *ended)
{
    const size_t first = ended->size;
    struct session_scan scan;
    struct session session;

    if (spare_ttl && !memo_is_first(stamp.memo, txn, MEMO_SESSIONS_RETIRED, node)) {
        return;
    }
    session_scan_begin_node(&scan, txn, node);
    while (session_scan_next(&scan, &session)) {
        if (!spare_ttl || !session_lives_by_ttl(&session)) {
            buffer_append(ended, session.id.bytes, UUID_BYTES);
            buffer_put_u32(ended, 0);
        }
    }
    session_scan_end(&scan);
    session_end_listed(txn, index, stamp, ended, first, NULL);
}

/* --- locking --- */

enum session_lock_result session_lock(struct store_txn *txn, uint64_t index,
                                      struct session_stamp stamp, struct slice key,
                                      struct slice value, uint64_t flags, const struct uuid *id,
                                      struct errmsg *err)
{
    struct session session;
    char text[UUID_TEXT_BYTES + 1];

    /* Check the lock-delay first. During the delay, even an unknown session gets a plain refusal
     * instead of an error. */
    if (session_key_is_delayed(txn, stamp, key)) {
        journal_hook_notify(txn, JOURNAL_HOOK_DELAYED, id, key);
        return SESSION_LOCK_DELAYED;
    }
    if (!session_find(txn, id, &session)) {
        uuid_format(id, text);
        (void)errmsg_set(err, 0, "invalid session \"%s\"", text);
        return SESSION_LOCK_INVALID;
    }
    if (!kv_lock(txn, index, key, value, flags, id)) {
        return SESSION_LOCK_HELD;
    }
    return SESSION_LOCK_GRANTED;
}
