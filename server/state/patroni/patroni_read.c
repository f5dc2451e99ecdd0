/* Reads the keys of a Patroni cluster from the store. */

#include "server/state/patroni/patroni_read.h"

#include "kv/util/macros.h"
#include "server/state/patroni/patroni_json.h"

enum { SESSION_KEYS_MAX = 2 }; /* Patroni's session holds its member key and the leader key. */

/* The upper half of a system identifier is the Unix time of initdb. This one is from 2004. */
#define SYSTEM_ID_MIN (UINT64_C(1) << 62)

bool patroni_key_split(struct slice key, struct slice *prefix, struct slice *suffix)
{
    const struct slice suffixes[] = {SLICE_LITERAL("/optime/leader"),
                                     SLICE_LITERAL("/failsafe"),
                                     PATRONI_LEADER,
                                     PATRONI_INITIALIZE,
                                     PATRONI_CONFIG,
                                     PATRONI_STATUS,
                                     PATRONI_SYNC,
                                     PATRONI_FAILOVER,
                                     PATRONI_HISTORY};
    const char *slash = memrchr(key.data, '/', key.size);

    if (slash == NULL) {
        return false;
    }
    *prefix = slice_from(key.data, (size_t)(slash + 1 - key.data));
    /* A member may be called "sync", but "service/members/sync" is of the cluster "members". */
    bool found = slice_take_suffix(prefix, PATRONI_MEMBERS) &&
                 !slice_equal(*prefix, SLICE_LITERAL("service"));

    for (size_t i = 0; !found && i < ARRAY_COUNT(suffixes); i++) {
        *prefix = key;
        found = slice_take_suffix(prefix, suffixes[i]);
    }
    *suffix = slice_from(key.data + prefix->size, key.size - prefix->size);
    return found;
}

bool patroni_initializes(const struct kv_entry *entry, struct slice *prefix)
{
    *prefix = entry->key;
    return prefix->size <= PRIMARY_KEY_BYTES_MAX && slice_take_suffix(prefix, PATRONI_INITIALIZE) &&
           patroni_json_number(entry->value) >= SYSTEM_ID_MIN;
}

struct slice patroni_key(struct patroni_key *key, struct slice prefix, struct slice suffix,
                         struct slice name)
{
    const size_t size = prefix.size + suffix.size + name.size;

    if (size > sizeof(key->text)) {
        return SLICE_EMPTY;
    }
    memcpy(key->text, prefix.data, prefix.size);
    memcpy(key->text + prefix.size, suffix.data, suffix.size);
    memcpy(key->text + prefix.size + suffix.size, name.data, name.size);
    return slice_from(key->text, size);
}

int patroni_get(struct store_txn *txn, struct slice prefix, struct slice suffix, struct slice name,
                struct kv_entry *out)
{
    struct patroni_key bytes;
    const struct slice key = patroni_key(&bytes, prefix, suffix, name);
    const int rc = key.size > 0 ? kv_get(txn, key, out) : STORE_ENOTFOUND;

    out->key = SLICE_EMPTY;
    return rc;
}

int patroni_locked_get(struct store_txn *txn, struct slice key, struct slice *value,
                       struct session *session)
{
    struct kv_entry entry;
    const int rc = kv_get(txn, key, &entry);

    if (rc != STORE_OK) {
        return rc;
    }
    if (uuid_is_zero(&entry.session)) {
        return STORE_ENOTFOUND;
    }
    *value = entry.value;
    return session_get(txn, &entry.session, session);
}

int patroni_lock_get(struct store_txn *txn, struct slice leader_key, struct patroni_lock *out)
{
    struct patroni_lock lock = {.scope = SLICE_EMPTY};
    struct slice prefix, scope;
    const int rc = patroni_locked_get(txn, leader_key, &lock.holder, &lock.session);

    if (rc != STORE_OK) {
        return rc;
    }
    if (patroni_leader_key(leader_key, &prefix) &&
        patroni_session_matches(lock.session.name, prefix, lock.holder, &scope)) {
        lock.own_session = true;
        lock.scope = scope;
    }
    *out = lock;
    return STORE_OK;
}

int patroni_member_get(struct store_txn *txn, struct slice prefix, struct slice member,
                       struct patroni_member *out)
{
    struct patroni_key bytes;
    struct session session;
    struct slice value, scope;
    const struct slice key = patroni_key(&bytes, prefix, PATRONI_MEMBERS, member);

    if (key.size == 0) {
        return STORE_ENOTFOUND;
    }
    const int rc = patroni_locked_get(txn, key, &value, &session);

    if (rc != STORE_OK) {
        return rc;
    }
    if (!patroni_session_matches(session.name, prefix, member, &scope)) {
        return STORE_ENOTFOUND;
    }
    *out = (struct patroni_member){.value = value, .node = session.node};
    return STORE_OK;
}

/* Sets `*paused` if `key` is the key of a running member, and either that key or the cluster's
 * configuration says so. The member's own view matters if the cluster has just been resumed. */
static int member_is_paused(struct store_txn *txn, struct slice key, bool *paused)
{
    struct slice prefix = SLICE_EMPTY, name;
    struct patroni_member member;
    struct kv_entry config;
    int rc = STORE_ENOTFOUND;

    while (rc == STORE_ENOTFOUND && key.size <= PRIMARY_KEY_BYTES_MAX &&
           patroni_member_key_next(key, &prefix, &name)) {
        rc = patroni_member_get(txn, prefix, name, &member);
    }
    if (rc == STORE_OK) {
        rc = patroni_get(txn, prefix, PATRONI_CONFIG, SLICE_EMPTY, &config);
        *paused |=
            patroni_is_paused(member.value) || (rc == STORE_OK && patroni_is_paused(config.value));
    }
    return store_ignore_missing(rc);
}

int patroni_session_is_paused(struct store_txn *txn, const struct uuid *session, bool *paused)
{
    struct store_scan scan;
    struct slice key, value;
    const struct slice id = slice_from((const char *)session->bytes, UUID_BYTES);
    int rc = store_scan_begin(&scan, txn, STORE_SESSION_KEY, id);

    *paused = false;
    if (rc != STORE_OK) {
        return rc;
    }
    for (int i = 0; i < SESSION_KEYS_MAX && rc == STORE_OK &&
                    (rc = store_scan_next(&scan, &key, &value)) == STORE_OK;
         i++) {
        rc = slice_take_prefix(&key, id) ? member_is_paused(txn, key, paused) : STORE_ECORRUPT;
    }
    store_scan_end(&scan);
    return store_ignore_missing(rc);
}
