/* The first step of an update: decides to which leader key a service instance is tied. */

#include "server/state/primary/primary_internal.h"

enum {
    /* A search for the copies of an instance examines this many instances of the service, and
     * returns this many copies. Patroni leaves at most one copy on each server. */
    COPIES_REACH = 1024,
    COPIES_MAX = 16,
};

/* Returns the flags PRIMARY_TAGGED and PRIMARY_REPLICA for an instance with these tags. */
static unsigned primary_tag_flags(struct strings tags)
{
    struct reader it = strings_begin(tags);
    struct slice tag;
    bool leader = false, replica = false;

    /* Patroni appends the role to the operator's own tags. */
    while (strings_next(&it, &tag)) {
        leader = leader || primary_is_leader_tag(tag);
        replica = slice_equal_nocase(tag, SLICE_LITERAL("replica"));
    }
    return (leader ? PRIMARY_TAGGED : 0) | (replica ? PRIMARY_REPLICA : 0);
}

int primary_instance_copies(struct store_txn *txn, struct slice service, struct slice service_id,
                            struct buffer *nodes)
{
    struct catalog_scan scan;
    struct slice key, value;
    int rc = catalog_scan_begin(&scan, txn, STORE_SERVICE_NAME, service);

    if (rc != STORE_OK) {
        return rc;
    }
    for (size_t seen = 0, found = 0; seen < COPIES_REACH && found < COPIES_MAX &&
                                     (rc = catalog_scan_next(&scan, &key, &value)) == STORE_OK;
         seen++) {
        /* The key consists of the service's name, the node and the ID, separated by NULs. */
        const size_t end = key.size - service_id.size - 1;

        if (key.size > service.size + service_id.size + 2 && key.data[end] == '\0' &&
            slice_equal_nocase(slice_from(key.data + end + 1, service_id.size), service_id)) {
            buffer_put_string(nodes,
                              slice_from(key.data + service.size + 1, end - service.size - 1));
            found++;
        }
    }
    catalog_scan_end(&scan);
    return nodes->failed ? STORE_ENOMEM : store_ignore_missing(rc);
}

/* Fills in what the catalog says about an instance. The leader key and the member are set only for
 * a declared tie. `out` borrows from the store. Returns STORE_ENOTFOUND if the instance does not
 * exist or cannot have a tie. */
static int instance_read(const struct primary_update *update, struct slice node,
                         struct slice service_id, struct primary_tie *out)
{
    struct catalog_service service;
    struct catalog_node host;
    bool moved = false;
    int rc = catalog_service_get(update->txn, node, service_id, &service);

    rc = rc != STORE_OK ? rc : catalog_node_get(update->txn, node, &host);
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
    } else {
        rc = primary_node_is_substitute(update->txn, node, &moved);
        out->flags = primary_tag_flags(service.tags) | (moved ? PRIMARY_MOVED : 0);
    }
    const bool fits = out->address.size <= PRIMARY_ADDRESS_BYTES_MAX;

    return rc == STORE_OK && !fits ? STORE_ENOTFOUND : rc;
}

/* Gives `tie` the leader key and member of `other`, if that was tied through a member key to the
 * same address and port. Returns false if it was not. */
static bool instance_inherit(struct primary_tie *tie, const struct primary_tie *other)
{
    if ((other->flags & PRIMARY_DECLARED) != 0 || !primary_same_address(tie, other)) {
        return false;
    }
    tie->leader_key = other->leader_key;
    tie->member = other->member;
    return true;
}

/* Ties an instance on a server in the same way as its copy on another node. A server that was cut
 * off may report a registration only after the member key has expired. Returns STORE_ENOTFOUND if
 * there is no tied copy. */
static int instance_inherit_copy(struct store_txn *txn, struct primary_tie *tie)
{
    struct buffer nodes = {0};
    struct primary_tie other;
    bool server, found = false;
    int rc = primary_node_is_server(txn, tie->node, &server);

    if (rc == STORE_OK && server) {
        rc = primary_instance_copies(txn, tie->service, tie->service_id, &nodes);
    }
    for (struct reader it = reader_from(buffer_slice(&nodes));
         rc == STORE_OK && !found && !reader_done(&it);) {
        rc = primary_tie_get(txn, reader_string(&it), tie->service_id, &other);
        found = rc == STORE_OK && instance_inherit(tie, &other);
        rc = store_ignore_missing(rc);
    }
    buffer_deinit(&nodes);
    return rc == STORE_OK && !found ? STORE_ENOTFOUND : rc;
}

/* Sets the leader key and the member of a tie that is not declared. `old` is the instance's stored
 * or remembered tie, or NULL. `tie` then borrows from the store, `old` and `matches`. Returns
 * STORE_ENOTFOUND if the instance should have no tie. */
static int instance_infer(const struct primary_update *update, const struct primary_tie *old,
                          struct primary_matches *matches, struct primary_tie *tie)
{
    const struct slice id = tie->service_id;
    const int rc = primary_member_find(update, tie, matches);

    if (rc != STORE_OK || matches->count > 1) {
        return rc != STORE_OK ? rc : STORE_ENOTFOUND;
    }
    if (matches->count == 1) {
        tie->leader_key = buffer_slice(&matches->leader_key);
        tie->member = slice_from(id.data + id.size - matches->member_bytes, matches->member_bytes);
        return STORE_OK;
    }
    /* A former primary's member key expires together with its leader lock, and the tie is needed to
     * stop listing that instance as the primary. */
    if (old != NULL && instance_inherit(tie, old)) {
        return STORE_OK;
    }
    return instance_inherit_copy(update->txn, tie);
}

int primary_instance_fits(struct store_txn *txn, const struct primary_tie *tie, bool *fits)
{
    struct primary_scan scan;
    struct primary_tie other;
    size_t of_kind = 0, of_service = 0, of_node = 0;
    int rc = primary_scan_cluster(&scan, txn, tie->leader_key);

    if (rc != STORE_OK) {
        return rc;
    }
    while ((rc = primary_scan_next(&scan, &other)) == STORE_OK) {
        if (((other.flags ^ tie->flags) & PRIMARY_DECLARED) == 0) {
            of_kind++;
            of_service += slice_equal_nocase(other.service, tie->service);
            of_node += slice_equal_nocase(other.node, tie->node);
        }
    }
    primary_scan_end(&scan);
    *fits = of_kind < PRIMARY_CLUSTER_TIES_MAX && of_service < PRIMARY_SERVICE_TIES_MAX;
    /* One host must not take all ties of a cluster that it does not belong to. */
    if (of_node >= PRIMARY_SERVICE_TIES_MAX) {
        *fits = false;
    }
    return store_ignore_missing(rc);
}

static bool instance_continues(const struct primary_tie *old, const struct primary_tie *wanted)
{
    return old != NULL && ((old->flags ^ wanted->flags) & PRIMARY_DECLARED) == 0 &&
           slice_equal(old->leader_key, wanted->leader_key) &&
           slice_equal(old->member, wanted->member) &&
           slice_equal_nocase(old->service, wanted->service);
}

/* Replaces the tie `old` with `wanted`. `old` may be NULL, and `stored` is false if it is only
 * remembered. Neither tie borrows from the store. */
static int instance_retie(struct primary_update *update, const struct primary_tie *old, bool stored,
                          struct primary_tie wanted)
{
    const bool continues = instance_continues(old, &wanted);
    bool fits = true;
    int rc = stored && !continues ? primary_tie_remove(update, *old) : STORE_OK;

    if (rc == STORE_OK && !(stored && continues)) {
        rc = primary_instance_fits(update->txn, &wanted, &fits);
    }
    if (rc != STORE_OK || !fits) {
        return rc;
    }
    if (continues) {
        const bool retagged = wanted.flags != (old->flags & PRIMARY_INSTANCE_FLAGS);

        wanted.flags |=
            old->flags & ~(unsigned)(PRIMARY_INSTANCE_FLAGS | (retagged ? PRIMARY_OUTDATED : 0));
        wanted.holder = old->holder;
        wanted.session = old->session;
    }
    primary_update_cluster_later(update, wanted.leader_key, SLICE_EMPTY);
    return primary_tie_put(update, wanted);
}

int primary_instance_update(struct primary_update *update, struct slice node,
                            struct slice service_id)
{
    struct buffer old_bytes = {0}, wanted_bytes = {0};
    struct primary_matches matches = {0};
    struct primary_tie before, wanted;
    int rc = primary_tie_get(update->txn, node, service_id, &before);
    const bool stored = rc == STORE_OK;
    const struct primary_tie *old = stored ? &before : NULL;

    rc = stored ? primary_tie_detach(&before, &old_bytes) : store_ignore_missing(rc);
    rc = rc != STORE_OK ? rc : instance_read(update, node, service_id, &wanted);
    if (rc == STORE_OK && !stored) {
        rc = primary_node_recall(update->txn, node, service_id, &old_bytes, &before);
        old = rc == STORE_OK ? &before : NULL;
        /* Deleting the remembered tie has invalidated the slices that point into the store. */
        rc = rc == STORE_OK ? instance_read(update, node, service_id, &wanted)
                            : store_ignore_missing(rc);
    }
    if (rc == STORE_OK && (wanted.flags & PRIMARY_DECLARED) == 0) {
        rc = instance_infer(update, old, &matches, &wanted);
    }
    if (rc == STORE_OK) {
        rc = primary_tie_detach(&wanted, &wanted_bytes);
        rc = rc != STORE_OK ? rc : instance_retie(update, old, stored, wanted);
    } else if (rc == STORE_ENOTFOUND) {
        rc = stored ? primary_tie_remove(update, before) : STORE_OK;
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
