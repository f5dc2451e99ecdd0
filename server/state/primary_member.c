/* Reads Patroni's member keys, and records which of them may tie an instance. */

#include "server/state/primary_internal.h"

#include "kv/kv.h"
#include "server/state/patroni.h"

bool primary_is_member_key(struct slice key)
{
    struct slice prefix = SLICE_EMPTY, name;

    return key.size <= PRIMARY_KEY_BYTES_MAX && patroni_member_key_next(key, &prefix, &name);
}

/* Returns true if `key` is a Patroni member key and the name of `session` shows that the same
 * member created the session. It then fills in `*out`, except for the value. */
static bool member_of_session(struct slice key, const struct session *session,
                              struct primary_member *out)
{
    *out = (struct primary_member){.prefix = SLICE_EMPTY, .node = session->node};
    while (key.size <= PRIMARY_KEY_BYTES_MAX &&
           patroni_member_key_next(key, &out->prefix, &out->name)) {
        if (patroni_session_matches(session->name, out->prefix, out->name, &out->scope)) {
            return out->scope.size + 1 + out->name.size <= PRIMARY_ID_BYTES_MAX;
        }
    }
    return false;
}

struct slice primary_member_service_id(const struct primary_member *member,
                                       char out[PRIMARY_ID_BYTES_MAX])
{
    memcpy(out, member->scope.data, member->scope.size);
    out[member->scope.size] = '/';
    memcpy(out + member->scope.size + 1, member->name.data, member->name.size);
    return slice_from(out, member->scope.size + 1 + member->name.size);
}

int primary_lock_get(struct store_txn *txn, struct slice key, struct slice *value,
                     struct session *session)
{
    struct kv_entry entry;
    const int rc = kv_get(txn, key, &entry);

    if (rc != STORE_OK) {
        return rc;
    }
    *value = entry.value;
    return uuid_is_zero(&entry.session) ? STORE_ENOTFOUND
                                        : session_get(txn, &entry.session, session);
}

int primary_member_get(struct store_txn *txn, struct slice key, struct primary_member *out)
{
    struct session session;
    struct slice value;
    const int rc = primary_lock_get(txn, key, &value, &session);

    if (rc != STORE_OK) {
        return rc;
    }
    if (!member_of_session(key, &session, out)) {
        return STORE_ENOTFOUND;
    }
    out->value = value;
    return STORE_OK;
}

int primary_member_match(struct store_txn *txn, struct slice key, const struct primary_tie *tie,
                         struct primary_member *out)
{
    char id[PRIMARY_ID_BYTES_MAX];
    struct primary_key mark;
    struct slice value;
    int rc = primary_member_get(txn, key, out);

    if (rc != STORE_OK) {
        return rc;
    }
    if (!slice_equal_nocase(out->node, tie->node) ||
        !slice_equal(primary_member_service_id(out, id), tie->service_id) ||
        !patroni_member_is_at(out->value, tie->address, tie->port)) {
        return STORE_ENOTFOUND;
    }
    rc = store_get(txn, STORE_PRIMARY, primary_key_untrusted(&mark, key), &value);
    return rc == STORE_OK ? STORE_ENOTFOUND : unless_missing(rc);
}

bool primary_trusts(struct store_txn *txn, const struct caller *caller, struct slice key,
                    const struct uuid *session)
{
    char id[PRIMARY_ID_BYTES_MAX];
    struct catalog_service service;
    struct session found;
    struct primary_member member;
    struct buffer name = {0};

    if (caller->unrestricted || !primary_is_member_key(key)) {
        return true;
    }
    if (session_get(txn, session, &found) != STORE_OK) {
        return false;
    }
    if (!member_of_session(key, &found, &member)) {
        return true;
    }
    const int rc =
        catalog_service_get(txn, member.node, primary_member_service_id(&member, id), &service);

    if (rc != STORE_ENOTFOUND) {
        return rc == STORE_OK && caller_may(caller, RESOURCE_SERVICE, service.name, ACCESS_WRITE);
    }
    /* The service is not in the catalog, but the agent may be about to send Patroni's registration.
     * Check the permission for the service name that Patroni would use. */
    patroni_service_name(&name, member.scope);
    const bool may =
        !name.failed && caller_may(caller, RESOURCE_SERVICE, buffer_slice(&name), ACCESS_WRITE);

    buffer_deinit(&name);
    return may;
}

int primary_lock_granted(struct store_txn *txn, struct slice key, uint64_t cas)
{
    struct primary_key bytes;
    struct slice value;
    bool on = false;
    int rc = primary_is_member_key(key) ? primary_is_on(txn, &on) : STORE_OK;

    if (rc != STORE_OK || !on) {
        return rc;
    }
    const struct slice mark = primary_key_untrusted(&bytes, key);

    rc = store_get(txn, STORE_PRIMARY, mark, &value);
    if (rc != (cas == PRIMARY_LOCK_UNTRUSTED ? STORE_ENOTFOUND : STORE_OK)) {
        return unless_missing(rc);
    }
    /* Report the key as changed, so that primary_follow sees the change of trust even if the KV
     * entry itself is unchanged. */
    store_note(txn, STORE_TOPIC_KV, key);
    return rc == STORE_OK ? store_delete(txn, STORE_PRIMARY, mark)
                          : store_put(txn, STORE_PRIMARY, mark, SLICE_EMPTY);
}

int primary_forget_untrusted(struct store_txn *txn, struct slice key)
{
    struct primary_key bytes;
    struct session session;
    struct slice value;
    const struct slice mark = primary_key_untrusted(&bytes, key);
    int rc = store_get(txn, STORE_PRIMARY, mark, &value);

    if (rc != STORE_OK) {
        return unless_missing(rc);
    }
    rc = primary_lock_get(txn, key, &value, &session);
    return rc == STORE_ENOTFOUND ? store_delete(txn, STORE_PRIMARY, mark) : rc;
}
