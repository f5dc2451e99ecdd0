/* The first step of an update: decides to which leader key a service instance is tied. */

#include "server/state/primary_internal.h"

#include "server/state/patroni.h"

/* The result of searching for the Patroni member keys that describe one service instance. */
struct matches {
    size_t count;
    struct buffer leader_key; /* The leader key of the cluster of the last match. */
    size_t member_bytes; /* Length of the member's name, which forms the end of the service ID. */
};

static int matches_of_session(struct store_txn *txn, const struct uuid *session,
                              const struct primary_tie *tie, struct matches *matches)
{
    struct store_scan scan;
    struct slice key, value;
    struct primary_member member;
    int rc = store_scan_begin(&scan, txn, STORE_SESSION_KEY,
                              slice_from((const char *)session->bytes, UUID_BYTES));

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && (rc = store_scan_next(&scan, &key, &value)) == STORE_OK) {
        rc = key.size < UUID_BYTES
                 ? STORE_ECORRUPT
                 : primary_member_match(
                       txn, slice_from(key.data + UUID_BYTES, key.size - UUID_BYTES), tie, &member);
        if (rc == STORE_OK) {
            matches->count++;
            matches->member_bytes = member.name.size;
            buffer_clear(&matches->leader_key);
            buffer_append_slice(&matches->leader_key, member.prefix);
            buffer_append_slice(&matches->leader_key, PATRONI_LEADER);
        }
        rc = unless_missing(rc);
    }
    store_scan_end(&scan);
    return matches->leader_key.failed ? STORE_ENOMEM : unless_missing(rc);
}

static int matches_find(struct store_txn *txn, const struct primary_tie *tie,
                        struct matches *matches)
{
    struct session_scan scan;
    struct session session;
    int rc = session_scan_begin_node(&scan, txn, tie->node);

    if (rc != STORE_OK) {
        return rc;
    }
    while (rc == STORE_OK && (rc = session_scan_next(&scan, &session)) == STORE_OK) {
        /* Patroni's session name SCOPE-NAME is as long as its service ID SCOPE/NAME, so skip other
         * sessions. */
        if (session.name.size == tie->service_id.size) {
            rc = matches_of_session(txn, &session.id, tie, matches);
        }
    }
    session_scan_end(&scan);
    return unless_missing(rc);
}

/* Determines which Patroni leader key a service instance should be tied to, from the instance's
 * metadata or else from a matching member key. `old` is the instance's stored tie, or NULL. `out`
 * borrows from the store, `old` and `matches`. Returns STORE_ENOTFOUND if the instance should have
 * no tie. */
static int instance_wants(struct store_txn *txn, struct slice node, struct slice service_id,
                          const struct primary_tie *old, struct matches *matches,
                          struct primary_tie *out)
{
    struct catalog_service service;
    struct catalog_node host;
    int rc = catalog_service_get(txn, node, service_id, &service);

    rc = rc != STORE_OK ? rc : catalog_node_get(txn, node, &host);
    if (rc != STORE_OK || !primary_concerns(&service)) {
        return rc != STORE_OK ? rc : STORE_ENOTFOUND;
    }
    *out =
        (struct primary_tie){.node = host.name,
                             .service_id = service.id,
                             .service = service.name,
                             .address = service.address.size > 0 ? service.address : host.address,
                             .port = service.port};
    if (primary_declared(&service, &out->leader_key, &out->member)) {
        out->flags = PRIMARY_DECLARED;
        return STORE_OK;
    }
    rc = matches_find(txn, out, matches);
    if (rc != STORE_OK) {
        return rc;
    }
    if (matches->count == 1) {
        out->leader_key = buffer_slice(&matches->leader_key);
        out->member = slice_from(service.id.data + service.id.size - matches->member_bytes,
                                 matches->member_bytes);
        return STORE_OK;
    }
    /* If no member key matches any more, keep the old tie as long as the instance's address and
     * port are the same. A former primary's member key expires together with its leader lock, and
     * the tie is needed to stop listing that instance as the primary. */
    if (matches->count == 0 && old != NULL && (old->flags & PRIMARY_DECLARED) == 0 &&
        slice_equal_nocase(old->address, out->address) && old->port == out->port) {
        out->leader_key = old->leader_key;
        out->member = old->member;
        return STORE_OK;
    }
    return STORE_ENOTFOUND;
}

/* Replaces the tie `old` with `wanted`. Either may be NULL, and neither borrows from the store. */
static int instance_retie(struct primary_update *update, const struct primary_tie *old,
                          struct primary_tie *wanted)
{
    const bool continues = old != NULL && wanted != NULL &&
                           (old->flags & PRIMARY_DECLARED) == wanted->flags &&
                           slice_equal(old->leader_key, wanted->leader_key) &&
                           slice_equal(old->member, wanted->member);
    const int rc = old != NULL && !continues ? primary_tie_remove(update, *old) : STORE_OK;

    if (rc != STORE_OK || wanted == NULL) {
        return rc;
    }
    if (continues) {
        wanted->flags = old->flags;
        wanted->holder = old->holder;
        wanted->session = old->session;
    }
    primary_update_cluster_later(update, wanted->leader_key, SLICE_EMPTY);
    return primary_tie_put(update, *wanted);
}

int primary_instance_update(struct primary_update *update, struct slice node,
                            struct slice service_id)
{
    struct buffer old_bytes = {0}, wanted_bytes = {0};
    struct matches matches = {0};
    struct primary_tie old, wanted;
    int rc = primary_tie_get(update->txn, node, service_id, &old);
    const struct primary_tie *stored = rc == STORE_OK ? &old : NULL;

    rc = rc == STORE_OK ? primary_tie_detach(&old, &old_bytes) : unless_missing(rc);
    if (rc == STORE_OK) {
        rc = instance_wants(update->txn, node, service_id, stored, &matches, &wanted);
    }
    if (rc == STORE_OK) {
        rc = primary_tie_detach(&wanted, &wanted_bytes);
        rc = rc != STORE_OK ? rc : instance_retie(update, stored, &wanted);
    } else if (rc == STORE_ENOTFOUND) {
        rc = instance_retie(update, stored, NULL);
    }
    buffer_deinit(&matches.leader_key);
    buffer_deinit(&wanted_bytes);
    buffer_deinit(&old_bytes);
    return rc;
}

int primary_instance_update_key(struct primary_update *update, struct slice key)
{
    const char *nul = key.size == 0 ? NULL : memchr(key.data, '\0', key.size);

    if (nul == NULL) {
        return STORE_ECORRUPT;
    }
    const size_t size = (size_t)(nul - key.data);

    return primary_instance_update(update, slice_from(key.data, size),
                                   slice_from(nul + 1, key.size - size - 1));
}
