/* Reads Patroni's member keys, and records which of them may tie an instance.
 *
 * Only the first 2 KiB of a member key are read. One write of that key ties up to 17 instances,
 * which must be among the first 1024 of the service. */

#include "server/state/primary/primary_internal.h"

#include <assert.h>

#include "server/state/patroni/patroni_read.h"

/* Maximum number of index records that one search examines. */
enum { CANDIDATES_MAX = 4 };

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

bool primary_member_find(struct store_txn *txn, struct slice key, struct primary_member *out)
{
    struct session session;
    struct slice value;

    if (!patroni_locked_find(txn, key, &value, &session) ||
        !member_of_session(key, &session, PRIMARY_SPLITS_MAX, out)) {
        return false;
    }
    out->value = value;
    if (value.size > PRIMARY_MEMBER_BYTES_MAX) {
        out->value.size = PRIMARY_MEMBER_BYTES_MAX;
    }
    return true;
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

/* Returns true if the caller may write the service that Patroni derives from `scope`. */
static bool may_write_derived_service(struct store_txn *txn, const struct caller *caller,
                                      struct slice scope)
{
    struct buffer name = {0};

    patroni_service_name(&name, scope);
    const bool may = store_require_memory(txn, !name.failed) &&
                     caller_may(caller, RESOURCE_SERVICE, buffer_slice(&name), ACCESS_WRITE);

    buffer_deinit(&name);
    return may;
}

enum lock_trust primary_lock_trust(struct store_txn *txn, const struct caller *caller,
                                   struct slice key, const struct uuid *session)
{
    char id[PRIMARY_ID_BYTES_MAX];
    struct catalog_service service;
    struct session found;
    struct primary_member member;

    if (caller->unrestricted || !primary_is_member_key(key)) {
        return LOCK_TRUSTED;
    }
    if (!session_find(txn, session, &found)) {
        return LOCK_UNTRUSTED;
    }
    if (!member_of_session(key, &found, SIZE_MAX, &member)) {
        return LOCK_TRUSTED;
    }
    const bool anywhere = may_write_derived_service(txn, caller, member.scope);

    if (catalog_service_find(txn, member.node, primary_member_service_id(&member, id), &service)) {
        if (!caller_may(caller, RESOURCE_SERVICE, service.name, ACCESS_WRITE)) {
            return LOCK_UNTRUSTED;
        }
        if (!anywhere) {
            return LOCK_TRUSTED_LOCALLY;
        }
        return LOCK_TRUSTED;
    }
    /* If the session's node has no such instance, Patroni's registration is still to come or is on
     * another node. It then has the service name that Patroni derives from the scope. */
    if (anywhere) {
        return LOCK_TRUSTED;
    }
    return LOCK_UNTRUSTED;
}

bool primary_lock_lacks_session(struct store_txn *txn, const struct uuid *session)
{
    struct session found;

    return !session_find(txn, session, &found);
}

static bool has_mark(struct store_txn *txn, enum primary_record mark, struct slice key)
{
    struct primary_key bytes;

    return store_has(txn, STORE_PRIMARY, primary_key_of_member(&bytes, mark, key));
}

/* Sets or clears a mark on a member key. With `note`, a change is reported as a change of the key,
 * so that primary_follow sees it even if the KV entry itself is unchanged. */
static void mark_set(struct store_txn *txn, enum primary_record mark, struct slice key, bool set,
                     bool note)
{
    struct primary_key bytes;
    const struct slice at = primary_key_of_member(&bytes, mark, key);

    if (store_has(txn, STORE_PRIMARY, at) == set) {
        return;
    }
    if (note) {
        store_note(txn, STORE_TOPIC_KV, key);
    }
    if (set) {
        store_put(txn, STORE_PRIMARY, at, SLICE_EMPTY);
    } else {
        store_delete(txn, STORE_PRIMARY, at);
    }
}

void primary_lock_granted(struct store_txn *txn, struct slice key, enum lock_trust trust)
{
    if (primary_is_member_key(key) && primary_is_on(txn)) {
        mark_set(txn, PRIMARY_RECORD_UNTRUSTED, key, trust == LOCK_UNTRUSTED, true);
        mark_set(txn, PRIMARY_RECORD_LOCAL, key, trust == LOCK_TRUSTED_LOCALLY, true);
    }
}

bool primary_member_is_trusted(struct store_txn *txn, struct slice key)
{
    return !has_mark(txn, PRIMARY_RECORD_UNTRUSTED, key) &&
           !has_mark(txn, PRIMARY_RECORD_LOCAL, key);
}

/* --- the conditions for a tie --- */

/* Returns true if the instance's ID is SCOPE/NAME. */
static bool member_has_id(const struct primary_member *member, const struct primary_tie *tie)
{
    char id[PRIMARY_ID_BYTES_MAX];

    return slice_equal(primary_member_service_id(member, id), tie->service_id);
}

/* Returns true if the member's conn_url has the instance's address and port. */
static bool member_has_address(const struct primary_member *member, const struct primary_tie *tie)
{
    struct primary_tie described;

    return member_address(member, &described) && primary_same_address(&described, tie);
}

/* Returns true if the service has the name that Patroni derives from the member's scope. */
static bool member_derives_service(struct store_txn *txn, const struct primary_member *member,
                                   const struct primary_tie *tie)
{
    struct buffer name = {0};

    patroni_service_name(&name, member->scope);
    const bool derived = slice_equal(store_bytes(txn, &name), tie->service);

    buffer_deinit(&name);
    return derived;
}

/* Returns true if the client that locked the member key may tie the instance. For other nodes than
 * the session's, the permission was checked only for the service name that Patroni derives. A key
 * with a PRIMARY_RECORD_LOCAL mark has failed that check. It must not tie that service on the
 * session's node either, because the instance there may have been replaced since. */
static bool member_may_tie(struct store_txn *txn, struct slice key,
                           const struct primary_member *member, const struct primary_tie *tie)
{
    if (has_mark(txn, PRIMARY_RECORD_UNTRUSTED, key)) {
        return false;
    }
    if (member_derives_service(txn, member, tie)) {
        return !has_mark(txn, PRIMARY_RECORD_LOCAL, key);
    }
    return slice_equal_nocase(member->node, tie->node);
}

bool primary_member_matches(struct store_txn *txn, struct slice key, const struct primary_tie *tie,
                            struct primary_member *out)
{
    return primary_member_find(txn, key, out) && member_has_id(out, tie) &&
           member_has_address(out, tie) && member_may_tie(txn, key, out, tie);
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

/* Builds the key of the index record for a member key in `out`, and returns it. The result is empty
 * if the member key cannot tie any instance. */
static struct slice index_key(struct store_txn *txn, struct slice key, struct buffer *out)
{
    char id[PRIMARY_ID_BYTES_MAX];
    struct primary_member member;
    struct primary_tie described;
    struct slice node = SLICE_EMPTY;

    if (!primary_member_find(txn, key, &member) || has_mark(txn, PRIMARY_RECORD_UNTRUSTED, key) ||
        !member_address(&member, &described) ||
        described.address.size > PRIMARY_ADDRESS_BYTES_MAX) {
        return SLICE_EMPTY;
    }
    described.service_id = primary_member_service_id(&member, id);
    if (has_mark(txn, PRIMARY_RECORD_LOCAL, key)) {
        node = member.node;
    }
    index_put_prefix(out, &described, node);
    buffer_append_slice(out, key);
    return store_bytes(txn, out);
}

/* Makes `wanted` the index record of the member key `key`. If it is empty, the key gets none. */
static void index_replace(struct store_txn *txn, struct slice key, struct slice wanted)
{
    struct primary_key bytes;
    const struct slice at = primary_key_of_member(&bytes, PRIMARY_RECORD_MEMBER_KEY, key);
    struct slice stored = SLICE_EMPTY;

    store_find(txn, STORE_PRIMARY, at, &stored);
    if (slice_equal(stored, wanted)) {
        return;
    }
    if (stored.size > 0) {
        struct buffer copy = {0}; /* The deletion invalidates `stored`. */

        buffer_append_slice(&copy, stored);
        store_delete(txn, STORE_PRIMARY, store_bytes(txn, &copy));
        buffer_deinit(&copy);
    }
    if (wanted.size == 0) {
        store_delete(txn, STORE_PRIMARY, at);
        return;
    }
    store_put(txn, STORE_PRIMARY, wanted, SLICE_EMPTY);
    store_put(txn, STORE_PRIMARY, at, wanted);
}

void primary_member_update(struct store_txn *txn, struct slice key)
{
    struct buffer wanted = {0};
    struct session session;
    struct slice value;

    /* The marks describe the client that locked the key, so they end with the lock. */
    if (!patroni_locked_find(txn, key, &value, &session)) {
        mark_set(txn, PRIMARY_RECORD_UNTRUSTED, key, false, false);
        mark_set(txn, PRIMARY_RECORD_LOCAL, key, false, false);
    }
    index_replace(txn, key, index_key(txn, key, &wanted));
    buffer_deinit(&wanted);
}

/* --- finding the member keys of an instance --- */

bool primary_member_exists(struct store_txn *txn, struct slice service_id)
{
    struct buffer prefix = {0};

    buffer_append_char(&prefix, PRIMARY_RECORD_MEMBER);
    buffer_put_string(&prefix, service_id);
    const bool exists = store_has_prefix(txn, STORE_PRIMARY, store_bytes(txn, &prefix));

    buffer_deinit(&prefix);
    return exists;
}

/* Examines the first member keys in the index for the instance and `node`. */
static void search_index(struct store_txn *txn, const struct primary_tie *tie, struct slice node,
                         struct primary_matches *matches)
{
    struct buffer prefix = {0};
    struct primary_member member;
    struct store_scan scan;
    struct slice record, value;

    index_put_prefix(&prefix, tie, node);
    store_scan_begin(&scan, txn, STORE_PRIMARY, store_bytes(txn, &prefix));
    for (size_t i = 0; i < CANDIDATES_MAX && store_scan_next(&scan, &record, &value); i++) {
        const struct slice key = slice_from(record.data + prefix.size, record.size - prefix.size);

        if (primary_member_matches(txn, key, tie, &member)) {
            matches->count++;
            matches->member_bytes = member.name.size;
            buffer_clear(&matches->leader_key);
            buffer_append_slice(&matches->leader_key, member.prefix);
            buffer_append_slice(&matches->leader_key, PATRONI_LEADER);
            store_require_memory(txn, !matches->leader_key.failed);
        }
    }
    store_scan_end(&scan);
    buffer_deinit(&prefix);
}

void primary_member_search(struct store_txn *txn, const struct primary_tie *tie,
                           struct primary_matches *matches)
{
    search_index(txn, tie, SLICE_EMPTY, matches);
    search_index(txn, tie, tie->node, matches);
}
