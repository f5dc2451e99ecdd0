/* A key's record in STORE_KEY_HISTORY has all its versions, the newest first. Each consists of the
 * number, the state, the time, and four strings.
 *
 * STORE_KEY_HISTORY_SIZE has the weight of all records under the empty key. For each record, it
 * also has the inverted big-endian weight followed by the key, so that the largest comes first. */

#include "server/state/tables/key_history.h"

#include <assert.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/tables/acl.h"
#include "server/state/tables/feature_level.h"

/* --- records --- */

static void version_encode(struct buffer *out, const struct key_version *version)
{
    buffer_put_u64(out, version->number);
    buffer_put_u8(out, (uint8_t)version->state);
    buffer_put_u64(out, version->time_ms);
    buffer_put_string(out, version->address);
    buffer_put_string(out, version->agent);
    buffer_put_string(out, version->token);
    buffer_put_string(out, version->value);
}

bool key_history_decode(struct slice record, struct key_history *out)
{
    struct reader it = reader_from(record);

    for (out->count = 0; it.at < it.end && out->count < KEY_HISTORY_VERSIONS_MAX; out->count++) {
        struct key_version *version = &out->versions[out->count];

        version->number = reader_u64(&it);
        version->state = (enum key_version_state)reader_u8(&it);
        version->time_ms = reader_u64(&it);
        version->address = reader_string(&it);
        version->agent = reader_string(&it);
        version->token = reader_string(&it);
        version->value = reader_string(&it);
        it.failed |= version->state > KEY_VERSION_TOO_LARGE ||
                     version->value.size >
                         (version->state == KEY_VERSION_VALUE ? KEY_HISTORY_VALUE_BYTES_MAX : 0U);
    }
    return reader_done(&it) && out->count > 0 && record.size <= KEY_HISTORY_KEY_BYTES_MAX;
}

static bool history_find(struct store_txn *txn, struct slice key, struct key_history *out)
{
    struct slice record;

    if (store_find(txn, STORE_KEY_HISTORY, key, &record) &&
        store_require(txn, key_history_decode(record, out))) {
        return true;
    }
    out->count = 0;
    return false;
}

/* --- sizes --- */

static uint64_t total_get(struct store_txn *txn)
{
    struct slice value = SLICE_EMPTY;

    store_find(txn, STORE_KEY_HISTORY_SIZE, SLICE_EMPTY, &value);
    struct reader it = reader_from(value);

    return reader_u64(&it);
}

/* Adds a record to the sizes if it `exists`, and otherwise removes it. */
static void size_change(struct store_txn *txn, struct slice key, size_t record_bytes, bool exists)
{
    const uint32_t weight = (uint32_t)(key.size + record_bytes + KEY_HISTORY_KEY_OVERHEAD_BYTES);
    const uint32_t rank = htobe32(~weight);
    const uint64_t total = exists ? total_get(txn) + weight : total_get(txn) - weight;
    struct buffer name = {0}, value = {0};

    buffer_append(&name, &rank, sizeof(rank));
    buffer_append_slice(&name, key);
    if (exists) {
        store_put(txn, STORE_KEY_HISTORY_SIZE, store_bytes(txn, &name), SLICE_EMPTY);
    } else {
        store_require(txn, store_delete(txn, STORE_KEY_HISTORY_SIZE, store_bytes(txn, &name)));
    }
    buffer_deinit(&name);
    if (total == 0) {
        store_delete(txn, STORE_KEY_HISTORY_SIZE, SLICE_EMPTY);
        return;
    }
    buffer_put_u64(&value, total);
    store_put_buffer(txn, STORE_KEY_HISTORY_SIZE, SLICE_EMPTY, &value);
}

void key_history_count(struct store_txn *txn, struct slice key, size_t record_bytes)
{
    size_change(txn, key, record_bytes, true);
}

void key_history_erase(struct store_txn *txn, struct slice key)
{
    struct slice record;

    if (store_find(txn, STORE_KEY_HISTORY, key, &record)) {
        size_change(txn, key, record.size, false);
        store_delete(txn, STORE_KEY_HISTORY, key);
    }
}

/* Stores as many of the newest versions as fit into `bytes_max`. */
static void history_store(struct store_txn *txn, struct slice key,
                          const struct key_history *history, size_t bytes_max)
{
    struct buffer record = {0};

    for (size_t i = 0; i < history->count; i++) {
        const size_t fitting = record.size;

        version_encode(&record, &history->versions[i]);
        if (record.size > bytes_max) {
            record.size = fitting;
            break;
        }
    }
    key_history_erase(txn, key);
    if (store_bytes(txn, &record).size > 0) {
        store_put(txn, STORE_KEY_HISTORY, key, buffer_slice(&record));
        key_history_count(txn, key, record.size);
    }
    buffer_deinit(&record);
}

/* The largest history is at least as large as the one that has just grown. After a write, one step
 * therefore suffices, and a client that fills the table loses its own values first. */
void key_history_trim(struct store_txn *txn)
{
    for (uint64_t total; (total = total_get(txn)) > KEY_HISTORY_BYTES_MAX;) {
        const uint64_t excess = total - KEY_HISTORY_BYTES_MAX;
        struct slice name, key = SLICE_EMPTY, record = SLICE_EMPTY;
        struct key_history history;
        struct patroni_key copy;
        struct store_scan scan;

        store_scan_from(&scan, txn, STORE_KEY_HISTORY_SIZE, SLICE_EMPTY, SLICE_LITERAL("\0"));
        if (store_scan_next(&scan, &name, &record) && name.size > sizeof(uint32_t)) {
            name = slice_from(name.data + sizeof(uint32_t), name.size - sizeof(uint32_t));
            key = patroni_key(&copy, name, SLICE_EMPTY, SLICE_EMPTY);
        }
        store_scan_end(&scan);
        if (store_require(txn, store_find(txn, STORE_KEY_HISTORY, key, &record) &&
                                   key_history_decode(record, &history))) {
            history_store(txn, key, &history, record.size - min_u64(excess, record.size));
        }
    }
}

/* --- reading --- */

static bool is_initialize(struct slice key)
{
    return slice_take_suffix(&key, PATRONI_INITIALIZE);
}

bool key_history_concerns(struct slice key, struct slice *prefix)
{
    struct slice rest = key, suffix;

    /* Every write gets here, so the cheap tests come first. A member can have such a name too. */
    return (is_initialize(key) || slice_take_suffix(&rest, PATRONI_CONFIG)) &&
           key.size <= PRIMARY_KEY_BYTES_MAX && patroni_own_key_split(key, prefix, &suffix) &&
           !slice_starts_with(suffix, PATRONI_MEMBERS);
}

/* Reads the stored versions. Returns false if no history of the key is kept. */
static bool history_open(struct store_txn *txn, struct slice key, struct key_history *out)
{
    struct slice prefix;

    out->count = 0;
    return key_history_concerns(key, &prefix) && feature_level_get(txn) >= FEATURE_LEVEL_1_4 &&
           (history_find(txn, key, out) || journal_cluster_exists(txn, prefix));
}

/* Adds the key's present state as the first version. Returns false if it is that already. */
static bool history_add_present(struct store_txn *txn, struct slice key,
                                struct key_history *history)
{
    const struct key_version none = {.state = KEY_VERSION_DELETED};
    const struct key_version *last = history->count > 0 ? &history->versions[0] : &none;
    struct key_version present = {.number = last->number + 1};
    struct kv_entry entry;

    /* Patroni creates an empty "initialize" for each attempt to bootstrap, and deletes it if that
     * fails. The attempts must not displace the former identifier. */
    if (!kv_find(txn, key, &entry) || (entry.value.size == 0 && is_initialize(key))) {
        present.state = KEY_VERSION_DELETED;
    } else if (entry.value.size > KEY_HISTORY_VALUE_BYTES_MAX) {
        present.state = KEY_VERSION_TOO_LARGE;
    } else {
        present.value = entry.value;
    }
    if (present.state == last->state && slice_equal(present.value, last->value)) {
        return false;
    }
    history->count = min_u64(history->count + 1, KEY_HISTORY_VERSIONS_MAX);
    memmove(history->versions + 1, history->versions, (history->count - 1) * sizeof(present));
    history->versions[0] = present;
    return true;
}

bool key_history_read(struct store_txn *txn, struct slice key, struct key_history *out)
{
    if (!history_open(txn, key, out)) {
        return false;
    }
    (void)history_add_present(txn, key, out);
    return true;
}

/* --- what a change means for the cluster --- */

/* Returns true if the first version of "initialize" is a system identifier that the cluster has
 * never had, after another one. Patroni writes the key only while it is missing or empty, so an
 * overwritten identifier shows nothing about the database. */
static bool replaces_database(struct slice key, const struct key_history *history)
{
    bool had_another = false;

    for (size_t i = 0; i < history->count; i++) {
        const struct kv_entry entry = {.key = key, .value = history->versions[i].value};
        const bool identifies = patroni_initializes(&entry, &(struct slice){0});

        if (i == 0 ? !identifies : slice_equal(entry.value, history->versions[0].value)) {
            return false;
        }
        had_another |= i > 0 && identifies;
    }
    return had_another && history->versions[1].state == KEY_VERSION_DELETED;
}

/* Patroni ignores a missing or malformed "config", so such a version promotes nothing. */
static bool promotes_cluster(const struct key_history *history)
{
    const struct key_version *versions = history->versions;

    return history->count > 1 &&
           patroni_is_standby_cluster_at(versions[1].value, FEATURE_LEVEL_1_4) &&
           patroni_json_is_object(versions[0].value) &&
           !patroni_is_standby_cluster_at(versions[0].value, FEATURE_LEVEL_1_4);
}

static void journal_see_change(struct store_txn *txn, struct slice key,
                               const struct key_history *history)
{
    struct patroni_key bytes;
    struct slice prefix;

    if (key_history_concerns(key, &prefix) &&
        (is_initialize(key) ? replaces_database(key, history) : promotes_cluster(history))) {
        journal_see(
            txn,
            &(struct journal_entry){
                .kind = is_initialize(key) ? JOURNAL_DATABASE_REPLACED : JOURNAL_CLUSTER_PROMOTED,
                .text[JOURNAL_KEY] = patroni_key(&bytes, prefix, PATRONI_LEADER, SLICE_EMPTY)});
    }
}

/* --- recording --- */

static void version_sign(struct store_txn *txn, struct key_version *version,
                         const struct journal_entry *origin)
{
    const struct slice accessor = origin->text[JOURNAL_ACCESSOR];
    struct acl_record token;

    version->time_ms = origin->time_ms;
    version->address = origin->text[JOURNAL_ADDRESS];
    version->agent = origin->text[JOURNAL_AGENT];
    if (accessor.size > 0 && acl_find_by_id(txn, ACL_TOKEN, accessor, &token)) {
        version->token = journal_cut(token.description);
    }
}

static struct key_history_recorder *recorder_of(const struct store_txn *txn)
{
    return CONTAINER_OF(txn->kv_hook, struct key_history_recorder, hook);
}

/* Stores the key's present state, unless the history has it. `origin` may be NULL. */
static void history_follow(struct store_txn *txn, struct slice key,
                           const struct journal_entry *origin)
{
    struct key_history history;

    if (!history_open(txn, key, &history) || !history_add_present(txn, key, &history)) {
        return;
    }
    if (origin != NULL) {
        version_sign(txn, &history.versions[0], origin);
        journal_see_change(txn, key, &history);
    }
    history_store(txn, key, &history, KEY_HISTORY_KEY_BYTES_MAX);
    key_history_trim(txn);
    recorder_of(txn)->unrelated_size = 0;
}

/* Returns the size of the key's deepest directory below which a history exists, including its
 * slash, or 0. The keys of a tree share one search, so that history may have been erased since. */
static size_t directory_with_history(struct store_txn *txn, struct slice key)
{
    struct key_history_recorder *recorder = recorder_of(txn);
    size_t found = 0;

    if (recorder->unrelated_size > 0 &&
        slice_starts_with(key, slice_from(recorder->unrelated, recorder->unrelated_size))) {
        return recorder->parent_size;
    }
    for (size_t size = 1; size <= min_u64(key.size, PRIMARY_KEY_BYTES_MAX); size++) {
        if (key.data[size - 1] != '/') {
            continue;
        }
        if (!store_has_prefix(txn, STORE_KEY_HISTORY, slice_from(key.data, size))) {
            if (size <= sizeof(recorder->unrelated)) {
                memcpy(recorder->unrelated, key.data, size);
                recorder->unrelated_size = size;
                recorder->parent_size = found;
            }
            break;
        }
        found = size;
    }
    return found;
}

/* Erases the histories of the directories of a deleted key that have no keys left. */
static void erase_removed(struct store_txn *txn, struct slice key)
{
    struct patroni_key bytes;

    for (size_t size = directory_with_history(txn, key); size-- > 0;) {
        const struct slice prefix = slice_from(key.data, size);

        if (key.data[size] != '/') {
            continue;
        }
        if (store_has_prefix(txn, STORE_KV, slice_from(key.data, size + 1))) {
            return;
        }
        key_history_erase(txn, patroni_key(&bytes, prefix, PATRONI_CONFIG, SLICE_EMPTY));
        key_history_erase(txn, patroni_key(&bytes, prefix, PATRONI_INITIALIZE, SLICE_EMPTY));
    }
}

/* The history lacks the present value after an upgrade, an erasure or a restore. */
static void recorder_before(struct store_txn *txn, struct slice key)
{
    history_follow(txn, key, NULL);
}

static void recorder_after(struct store_txn *txn, struct slice key, bool deleted)
{
    history_follow(txn, key, recorder_of(txn)->origin);
    if (deleted) {
        erase_removed(txn, key);
    }
}

void key_history_record(struct key_history_recorder *recorder, struct store_txn *txn,
                        const struct journal_entry *origin)
{
    *recorder =
        (struct key_history_recorder){.hook = {recorder_before, recorder_after}, .origin = origin};
    txn->kv_hook = &recorder->hook;
}
