/* Reads the keys of a Patroni cluster from the store. */

#include "server/state/patroni/patroni_read.h"

#include "kv/util/macros.h"
#include "server/state/patroni/patroni_fence.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_report.h"

enum { SESSION_KEYS_MAX = 2 }; /* Patroni's session holds its member key and the leader key. */

/* The upper half of a system identifier is the Unix time of initdb. This one is from 2004. */
#define SYSTEM_ID_MIN (UINT64_C(1) << 62)

bool patroni_plain_key(struct slice key, struct slice *prefix)
{
    const struct slice suffixes[] = {SLICE_LITERAL("/optime/leader"),
                                     SLICE_LITERAL("/failsafe"),
                                     PATRONI_INITIALIZE,
                                     PATRONI_CONFIG,
                                     PATRONI_STATUS,
                                     PATRONI_SYNC,
                                     PATRONI_FAILOVER,
                                     PATRONI_HISTORY};

    for (size_t i = 0; i < ARRAY_COUNT(suffixes); i++) {
        *prefix = key;
        if (slice_take_suffix(prefix, suffixes[i])) {
            return true;
        }
    }
    return false;
}

bool patroni_fence_key(struct slice key, struct slice *prefix)
{
    const char *slash = memrchr(key.data, '/', key.size);

    *prefix = key;
    if (slash == NULL || slice_take_suffix(prefix, PATRONI_FENCE)) {
        return slash != NULL;
    }
    prefix->size = (size_t)(slash + 1 - key.data);
    return prefix->size < key.size && slice_take_suffix(prefix, PATRONI_FENCED);
}

bool patroni_own_key_split(struct slice key, struct slice *prefix, struct slice *suffix)
{
    const char *slash = memrchr(key.data, '/', key.size);

    if (slash == NULL) {
        return false;
    }
    *prefix = slice_from(key.data, (size_t)(slash + 1 - key.data));
    /* A member may be called "sync", but "service/members/sync" is of the cluster "members". */
    const bool member = slice_take_suffix(prefix, PATRONI_MEMBERS) &&
                        !slice_equal(*prefix, SLICE_LITERAL("service"));
    const bool found = member || patroni_plain_key(key, prefix) || patroni_leader_key(key, prefix);

    *suffix = slice_from(key.data + prefix->size, key.size - prefix->size);
    return found;
}

bool patroni_key_split(struct slice key, struct slice *prefix, struct slice *suffix)
{
    if (patroni_own_key_split(key, prefix, suffix)) {
        return true;
    }
    const bool found = patroni_fence_key(key, prefix);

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

bool patroni_find(struct store_txn *txn, struct slice prefix, struct slice suffix,
                  struct slice name, struct kv_entry *out)
{
    struct patroni_key bytes;
    const struct slice key = patroni_key(&bytes, prefix, suffix, name);
    const bool found = key.size > 0 && kv_find(txn, key, out);

    out->key = SLICE_EMPTY;
    return found;
}

bool patroni_locked_find(struct store_txn *txn, struct slice key, struct slice *value,
                         struct session *session)
{
    struct kv_entry entry;

    if (!kv_find(txn, key, &entry) || uuid_is_zero(&entry.session)) {
        return false;
    }
    *value = entry.value;
    return session_find(txn, &entry.session, session);
}

bool patroni_lock_find(struct store_txn *txn, struct slice leader_key, struct patroni_lock *out)
{
    struct patroni_lock lock = {.scope = SLICE_EMPTY};
    struct slice prefix, scope;

    if (!patroni_locked_find(txn, leader_key, &lock.holder, &lock.session)) {
        return false;
    }
    if (patroni_leader_key(leader_key, &prefix) &&
        patroni_session_matches(lock.session.name, prefix, lock.holder, &scope)) {
        lock.own_session = true;
        lock.scope = scope;
    }
    *out = lock;
    return true;
}

bool patroni_member_find(struct store_txn *txn, struct slice prefix, struct slice member,
                         struct patroni_member *out)
{
    struct patroni_key bytes;
    struct session session;
    struct slice value, scope;
    const struct slice key = patroni_key(&bytes, prefix, PATRONI_MEMBERS, member);

    if (key.size == 0 || !patroni_locked_find(txn, key, &value, &session) ||
        !patroni_session_matches(session.name, prefix, member, &scope)) {
        return false;
    }
    *out = (struct patroni_member){.value = value, .node = session.node};
    return true;
}

uint64_t patroni_holder_version(struct store_txn *txn, struct slice prefix)
{
    struct kv_entry leader, member;

    if (!patroni_find(txn, prefix, PATRONI_LEADER, SLICE_EMPTY, &leader) ||
        !patroni_find(txn, prefix, PATRONI_MEMBERS, leader.value, &member)) {
        return 0;
    }
    return patroni_report_parse(patroni_head(member.value)).version;
}

/* Returns true if `key` is the key of a running member, and either that key or the cluster's
 * configuration says that it is paused. The member's own view matters if the cluster has just been
 * resumed. */
static bool member_is_paused(struct store_txn *txn, struct slice key)
{
    struct slice prefix = SLICE_EMPTY, name;
    struct patroni_member member;
    struct kv_entry config;

    while (key.size <= PRIMARY_KEY_BYTES_MAX && patroni_member_key_next(key, &prefix, &name)) {
        if (patroni_member_find(txn, prefix, name, &member)) {
            const bool configured = patroni_find(txn, prefix, PATRONI_CONFIG, SLICE_EMPTY, &config);

            return patroni_is_paused(member.value) ||
                   (configured && patroni_is_paused(config.value));
        }
    }
    return false;
}

bool patroni_session_is_paused(struct store_txn *txn, const struct uuid *session)
{
    const struct slice id = slice_from((const char *)session->bytes, UUID_BYTES);
    struct store_scan scan;
    struct slice key, value;
    bool paused = false;

    store_scan_begin(&scan, txn, STORE_SESSION_KEY, id);
    for (int i = 0; i < SESSION_KEYS_MAX && store_scan_next(&scan, &key, &value); i++) {
        store_require(txn, slice_take_prefix(&key, id));
        paused |= member_is_paused(txn, key);
    }
    store_scan_end(&scan);
    return paused;
}

uint64_t patroni_namesake_index(struct store_txn *txn, const struct session *session)
{
    struct session_scan scan;
    struct session other;
    uint64_t index = 0;

    session_scan_begin_node(&scan, txn, session->node);
    while (session_scan_next(&scan, &other)) {
        if (slice_equal(other.name, session->name) && !uuid_equal(&other.id, &session->id)) {
            index = max_u64(index, other.create_index);
        }
    }
    session_scan_end(&scan);
    return index;
}
