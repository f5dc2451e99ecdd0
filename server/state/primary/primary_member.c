/* Reads Patroni's member keys, and records which of them may tie an instance. */

#include "server/state/primary/primary_internal.h"

#include <assert.h>

#include "kv/kv.h"
#include "server/state/patroni/patroni_read.h"

enum {
    /* Only this much of a member key's value is read. Patroni writes conn_url, state and role
     * before the fields that can be long. */
    MEMBER_VALUE_BYTES_MAX = 2048,
    /* Maximum number of index records that one search examines. */
    CANDIDATES_MAX = 4,
};

bool primary_is_member_key(struct slice key)
{
    struct slice prefix = SLICE_EMPTY, name;

    return key.size <= PRIMARY_KEY_BYTES_MAX && patroni_member_key_next(key, &prefix, &name);
}

/* Returns true if `key` is a Patroni member key and the name of `session` shows that the same
 * member created the session. It then fills in `*out`, except for the value. */
static bool member_of_session(struct slice key, const struct session *session, size_t splits_max,
                              struct primary_member *out)
{
    *out = (struct primary_member){
        .prefix = SLICE_EMPTY, .node = session->node, .session = session->id};
    for (size_t i = 0; i < splits_max && key.size <= PRIMARY_KEY_BYTES_MAX &&
                       patroni_member_key_next(key, &out->prefix, &out->name);
         i++) {
        if (patroni_session_matches(session->name, out->prefix, out->name, &out->scope)) {
            return out->scope.size + 1 + out->name.size <= PRIMARY_ID_BYTES_MAX;
        }
    }
    return false;
}

struct slice primary_member_service_id(const struct primary_member *member,
                                       char out[PRIMARY_ID_BYTES_MAX])
{
    assert(member->scope.size + 1 + member->name.size <= PRIMARY_ID_BYTES_MAX);
    memcpy(out, member->scope.data, member->scope.size);
    out[member->scope.size] = '/';
    memcpy(out + member->scope.size + 1, member->name.data, member->name.size);
    return slice_from(out, member->scope.size + 1 + member->name.size);
}

int primary_member_get(const struct primary_update *update, struct slice key,
                       struct primary_member *out)
{
    struct session session;
    struct slice value;
    const int rc = patroni_locked_get(update->txn, key, &value, &session);

    if (rc != STORE_OK) {
        return rc;
    }
    if (!member_of_session(key, &session, PRIMARY_SPLITS_MAX, out)) {
        return STORE_ENOTFOUND;
    }
    out->value = value;
    if (value.size > MEMBER_VALUE_BYTES_MAX) {
        out->value.size = MEMBER_VALUE_BYTES_MAX;
    }
    return STORE_OK;
}

/* Reads the address and port with which Patroni registers the member. If connect_address has no
 * port, the registered port is 0. */
static bool member_address(const struct primary_member *member, struct primary_tie *out)
{
    if (!patroni_member_endpoint(member->value, &out->address, &out->port)) {
        return false;
    }
    if (out->port == PATRONI_NO_PORT) {
        out->port = 0;
    }
    return true;
}

/* --- trust --- */

enum lock_trust primary_lock_trust(struct store_txn *txn, const struct caller *caller,
                                   struct slice key, const struct uuid *session)
{
    char id[PRIMARY_ID_BYTES_MAX];
    struct catalog_service service;
    struct session found;
    struct primary_member member;
    struct buffer name = {0};

    if (caller->unrestricted || !primary_is_member_key(key)) {
        return LOCK_TRUSTED;
    }
    if (session_get(txn, session, &found) != STORE_OK) {
        return LOCK_UNTRUSTED;
    }
    if (!member_of_session(key, &found, SIZE_MAX, &member)) {
        return LOCK_TRUSTED;
    }
    patroni_service_name(&name, member.scope);
    const bool anywhere =
        !name.failed && caller_may(caller, RESOURCE_SERVICE, buffer_slice(&name), ACCESS_WRITE);
    const int rc =
        catalog_service_get(txn, member.node, primary_member_service_id(&member, id), &service);

    buffer_deinit(&name);
    if (rc == STORE_OK && caller_may(caller, RESOURCE_SERVICE, service.name, ACCESS_WRITE)) {
        if (anywhere) {
            return LOCK_TRUSTED;
        }
        return LOCK_TRUSTED_LOCALLY;
    }
    /* If the session's node has no such instance, Patroni's registration is still to come or is on
     * another node. It then has the service name that Patroni derives from the scope. */
    if (rc == STORE_ENOTFOUND && anywhere) {
        return LOCK_TRUSTED;
    }
    return LOCK_UNTRUSTED;
}

bool primary_lock_lacks_session(struct store_txn *txn, const struct uuid *session)
{
    struct session found;

    return session_get(txn, session, &found) == STORE_ENOTFOUND;
}

static int mark_get(struct store_txn *txn, enum primary_record mark, struct slice key, bool *set)
{
    struct primary_key bytes;
    struct slice value;
    const int rc = store_get(txn, STORE_PRIMARY, primary_key_of_member(&bytes, mark, key), &value);

    *set = rc == STORE_OK;
    return store_ignore_missing(rc);
}

/* Sets or clears a mark on a member key. With `note`, a change is reported as a change of the key,
 * so that primary_follow sees it even if the KV entry itself is unchanged. */
static int mark_set(struct store_txn *txn, enum primary_record mark, struct slice key, bool set,
                    bool note)
{
    struct primary_key bytes;
    const struct slice at = primary_key_of_member(&bytes, mark, key);
    bool was_set;
    const int rc = mark_get(txn, mark, key, &was_set);

    if (rc != STORE_OK || set == was_set) {
        return rc;
    }
    if (note) {
        store_note(txn, STORE_TOPIC_KV, key);
    }
    if (set) {
        return store_put(txn, STORE_PRIMARY, at, SLICE_EMPTY);
    }
    return store_delete(txn, STORE_PRIMARY, at);
}

int primary_lock_granted(struct store_txn *txn, struct slice key, enum lock_trust trust)
{
    bool on;

    if (!primary_is_member_key(key)) {
        return STORE_OK;
    }
    int rc = primary_is_on(txn, &on);

    if (rc != STORE_OK || !on) {
        return rc;
    }
    rc = mark_set(txn, PRIMARY_RECORD_UNTRUSTED, key, trust == LOCK_UNTRUSTED, true);
    if (rc != STORE_OK) {
        return rc;
    }
    return mark_set(txn, PRIMARY_RECORD_LOCAL, key, trust == LOCK_TRUSTED_LOCALLY, true);
}

int primary_member_is_trusted(struct store_txn *txn, struct slice key, bool *trusted)
{
    bool untrusted, local;
    int rc = mark_get(txn, PRIMARY_RECORD_UNTRUSTED, key, &untrusted);

    if (rc != STORE_OK) {
        return rc;
    }
    rc = mark_get(txn, PRIMARY_RECORD_LOCAL, key, &local);
    if (rc != STORE_OK) {
        return rc;
    }
    *trusted = !untrusted && !local;
    return STORE_OK;
}

/* Returns STORE_ENOTFOUND unless the member key may tie the instance in `tie`. For other nodes than
 * the session's, the permission was checked only for the service name that Patroni derives. A key
 * with a PRIMARY_RECORD_LOCAL mark has failed that check. It must not tie that service on the
 * session's node either, because the instance there may have been replaced since. */
static int member_reaches(const struct primary_update *update, struct slice key,
                          const struct primary_member *member, const struct primary_tie *tie)
{
    struct buffer name = {0};
    bool local;
    const int rc = mark_get(update->txn, PRIMARY_RECORD_LOCAL, key, &local);

    if (rc != STORE_OK) {
        return rc;
    }
    patroni_service_name(&name, member->scope);
    const bool failed = name.failed;
    const bool derived = slice_equal(buffer_slice(&name), tie->service);

    buffer_deinit(&name);
    if (failed) {
        return STORE_ENOMEM;
    }
    if (derived && local) {
        return STORE_ENOTFOUND;
    }
    if (!derived && !slice_equal_nocase(member->node, tie->node)) {
        return STORE_ENOTFOUND;
    }
    return STORE_OK;
}

int primary_member_match(const struct primary_update *update, struct slice key,
                         const struct primary_tie *tie, struct primary_member *out)
{
    char id[PRIMARY_ID_BYTES_MAX];
    struct primary_tie described;
    bool untrusted;
    int rc = primary_member_get(update, key, out);

    if (rc != STORE_OK) {
        return rc;
    }
    if (!slice_equal(primary_member_service_id(out, id), tie->service_id) ||
        !member_address(out, &described) || !primary_same_address(&described, tie)) {
        return STORE_ENOTFOUND;
    }
    rc = mark_get(update->txn, PRIMARY_RECORD_UNTRUSTED, key, &untrusted);
    if (rc != STORE_OK) {
        return rc;
    }
    if (untrusted) {
        return STORE_ENOTFOUND;
    }
    return member_reaches(update, key, out, tie);
}

/* --- the index of member keys --- */

static void index_put_lower(struct buffer *out, struct slice text)
{
    buffer_put_u32(out, (uint32_t)text.size);
    for (size_t i = 0; i < text.size; i++) {
        buffer_append_char(out, slice_lower(text.data[i]));
    }
}

/* Appends the common prefix of the index records for an instance. `node` is empty for the member
 * keys that may tie an instance on any node. */
static void index_put_prefix(struct buffer *out, const struct primary_tie *tie, struct slice node)
{
    buffer_append_char(out, PRIMARY_RECORD_MEMBER);
    buffer_put_string(out, tie->service_id);
    index_put_lower(out, tie->address);
    buffer_put_u32(out, tie->port);
    index_put_lower(out, node);
}

/* Builds the key of the index record for a member key. Returns STORE_ENOTFOUND, and leaves `out`
 * empty, if the member key cannot tie any instance. */
static int index_key(const struct primary_update *update, struct slice key, struct buffer *out)
{
    char id[PRIMARY_ID_BYTES_MAX];
    struct primary_member member;
    struct primary_tie described;
    struct slice node = SLICE_EMPTY;
    bool untrusted, local;
    int rc = primary_member_get(update, key, &member);

    if (rc != STORE_OK) {
        return rc;
    }
    rc = mark_get(update->txn, PRIMARY_RECORD_UNTRUSTED, key, &untrusted);
    if (rc != STORE_OK) {
        return rc;
    }
    rc = mark_get(update->txn, PRIMARY_RECORD_LOCAL, key, &local);
    if (rc != STORE_OK) {
        return rc;
    }
    if (untrusted || !member_address(&member, &described) ||
        described.address.size > PRIMARY_ADDRESS_BYTES_MAX) {
        return STORE_ENOTFOUND;
    }
    described.service_id = primary_member_service_id(&member, id);
    if (local) {
        node = member.node;
    }
    index_put_prefix(out, &described, node);
    buffer_append_slice(out, key);
    if (out->failed) {
        return STORE_ENOMEM;
    }
    return STORE_OK;
}

/* Deletes the index record `stored`, whose key borrows from the store. */
static int index_delete(struct store_txn *txn, struct slice stored)
{
    struct buffer copy = {0};
    int rc = STORE_ENOMEM;

    buffer_append_slice(&copy, stored);
    if (!copy.failed) {
        rc = store_ignore_missing(store_delete(txn, STORE_PRIMARY, buffer_slice(&copy)));
    }
    buffer_deinit(&copy);
    return rc;
}

/* Makes `wanted` the index record of the member key `key`. If it is empty, the key gets none. */
static int index_replace(struct store_txn *txn, struct slice key, struct slice wanted)
{
    struct primary_key bytes;
    const struct slice at = primary_key_of_member(&bytes, PRIMARY_RECORD_MEMBER_KEY, key);
    struct slice stored = SLICE_EMPTY;
    int rc = store_ignore_missing(store_get(txn, STORE_PRIMARY, at, &stored));

    if (rc != STORE_OK || slice_equal(stored, wanted)) {
        return rc;
    }
    if (stored.size > 0) {
        rc = index_delete(txn, stored);
        if (rc != STORE_OK) {
            return rc;
        }
    }
    if (wanted.size == 0) {
        return store_delete(txn, STORE_PRIMARY, at);
    }
    rc = store_put(txn, STORE_PRIMARY, wanted, SLICE_EMPTY);
    if (rc != STORE_OK) {
        return rc;
    }
    return store_put(txn, STORE_PRIMARY, at, wanted);
}

static int index_update(const struct primary_update *update, struct slice key)
{
    struct buffer wanted = {0};
    int rc = store_ignore_missing(index_key(update, key, &wanted));

    if (rc == STORE_OK) {
        rc = index_replace(update->txn, key, buffer_slice(&wanted));
    }
    buffer_deinit(&wanted);
    return rc;
}

static int marks_clear(struct store_txn *txn, struct slice key)
{
    const int rc = mark_set(txn, PRIMARY_RECORD_UNTRUSTED, key, false, false);

    if (rc != STORE_OK) {
        return rc;
    }
    return mark_set(txn, PRIMARY_RECORD_LOCAL, key, false, false);
}

int primary_member_update(const struct primary_update *update, struct slice key)
{
    struct session session;
    struct slice value;
    int rc = patroni_locked_get(update->txn, key, &value, &session);

    /* The marks describe the client that locked the key, so they end with the lock. */
    if (rc == STORE_ENOTFOUND) {
        rc = marks_clear(update->txn, key);
    }
    if (rc != STORE_OK) {
        return rc;
    }
    return index_update(update, key);
}

/* --- finding the member keys of an instance --- */

int primary_member_exists(struct store_txn *txn, struct slice service_id, bool *exists)
{
    struct buffer prefix = {0};
    struct store_scan scan;
    struct slice key, value;

    buffer_append_char(&prefix, PRIMARY_RECORD_MEMBER);
    buffer_put_string(&prefix, service_id);
    int rc = STORE_ENOMEM;

    if (!prefix.failed) {
        rc = store_scan_begin(&scan, txn, STORE_PRIMARY, buffer_slice(&prefix));
    }
    if (rc == STORE_OK) {
        rc = store_scan_next(&scan, &key, &value);
        store_scan_end(&scan);
    }
    buffer_deinit(&prefix);
    *exists = rc == STORE_OK;
    return store_ignore_missing(rc);
}

/* Adds the member key `key` to `matches` if it describes the instance in `tie`. */
static int find_try(const struct primary_update *update, struct slice key,
                    const struct primary_tie *tie, struct primary_matches *matches)
{
    struct primary_member member;
    const int rc = primary_member_match(update, key, tie, &member);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    matches->count++;
    matches->member_bytes = member.name.size;
    buffer_clear(&matches->leader_key);
    buffer_append_slice(&matches->leader_key, member.prefix);
    buffer_append_slice(&matches->leader_key, PATRONI_LEADER);
    if (matches->leader_key.failed) {
        return STORE_ENOMEM;
    }
    return STORE_OK;
}

/* Examines the first index records whose keys consist of `prefix` and a member key. */
static int find_below(const struct primary_update *update, struct slice prefix,
                      const struct primary_tie *tie, struct primary_matches *matches)
{
    struct store_scan scan;
    struct slice key, value;
    int rc = store_scan_begin(&scan, update->txn, STORE_PRIMARY, prefix);

    if (rc != STORE_OK) {
        return rc;
    }
    for (size_t i = 0; rc == STORE_OK && i < CANDIDATES_MAX; i++) {
        rc = store_scan_next(&scan, &key, &value);
        if (rc == STORE_OK) {
            rc = find_try(update, slice_from(key.data + prefix.size, key.size - prefix.size), tie,
                          matches);
        }
    }
    store_scan_end(&scan);
    return store_ignore_missing(rc);
}

static int find_in_index(const struct primary_update *update, const struct primary_tie *tie,
                         struct slice node, struct primary_matches *matches)
{
    struct buffer prefix = {0};

    index_put_prefix(&prefix, tie, node);
    int rc = STORE_ENOMEM;

    if (!prefix.failed) {
        rc = find_below(update, buffer_slice(&prefix), tie, matches);
    }
    buffer_deinit(&prefix);
    return rc;
}

int primary_member_find(const struct primary_update *update, const struct primary_tie *tie,
                        struct primary_matches *matches)
{
    const int rc = find_in_index(update, tie, SLICE_EMPTY, matches);

    if (rc != STORE_OK) {
        return rc;
    }
    return find_in_index(update, tie, tie->node, matches);
}
