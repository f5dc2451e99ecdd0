/* The first step of an update: decides to which leader key a service instance is tied. */

#include "kv/catalog/instance_view.h"
#include "server/state/primary/primary_internal.h"

#include <assert.h>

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
    unsigned flags = 0;

    /* Patroni appends the role to the operator's own tags. */
    while (strings_next(&it, &tag)) {
        leader = leader || instance_is_leader_tag(tag);
        replica = slice_equal_nocase(tag, SLICE_LITERAL("replica"));
    }
    if (leader) {
        flags |= PRIMARY_TAGGED;
    }
    if (replica) {
        flags |= PRIMARY_REPLICA;
    }
    return flags;
}

int primary_instance_copies(struct store_txn *txn, struct slice service, struct slice service_id,
                            struct buffer *nodes)
{
    struct catalog_scan scan;
    struct slice key, value;
    size_t found = 0;
    int rc = catalog_scan_begin(&scan, txn, STORE_SERVICE_NAME, service);

    if (rc != STORE_OK) {
        return rc;
    }
    for (size_t seen = 0; seen < COPIES_REACH && found < COPIES_MAX; seen++) {
        rc = catalog_scan_next(&scan, &key, &value);
        if (rc != STORE_OK) {
            break;
        }
        /* The key consists of the service's name, the node and the ID, separated by NULs. */
        if (key.size <= service.size + service_id.size + 2) {
            continue;
        }
        const size_t node_at = service.size + 1;
        const size_t id_at = key.size - service_id.size;

        if (key.data[id_at - 1] == '\0' &&
            slice_equal_nocase(slice_from(key.data + id_at, service_id.size), service_id)) {
            buffer_put_string(nodes, slice_from(key.data + node_at, id_at - 1 - node_at));
            found++;
        }
    }
    catalog_scan_end(&scan);
    if (nodes->failed) {
        return STORE_ENOMEM;
    }
    return store_ignore_missing(rc);
}

/* Fills in what the catalog says about an instance. The leader key and the member are set only for
 * a declared tie. `out` borrows from the store. Returns STORE_ENOTFOUND if the instance does not
 * exist or cannot have a tie. */
static int instance_read(const struct primary_update *update, struct slice node,
                         struct slice service_id, struct primary_tie *out)
{
    struct catalog_service service;
    struct catalog_node host;
    bool moved;
    int rc = catalog_service_get(update->txn, node, service_id, &service);

    if (rc != STORE_OK) {
        return rc;
    }
    rc = catalog_node_get(update->txn, node, &host);
    if (rc != STORE_OK) {
        return rc;
    }
    *out = (struct primary_tie){.node = host.name,
                                .service_id = service.id,
                                .service = service.name,
                                .address = service.address,
                                .port = service.port};
    if (out->address.size == 0) {
        out->address = host.address;
    }
    if (!primary_concerns(&service) || out->address.size > PRIMARY_ADDRESS_BYTES_MAX) {
        return STORE_ENOTFOUND;
    }
    if (primary_declared(&service, &out->leader_key, &out->member)) {
        out->flags = PRIMARY_DECLARED;
        return STORE_OK;
    }
    rc = primary_node_is_substitute(update->txn, node, &moved);
    if (rc != STORE_OK) {
        return rc;
    }
    out->flags = primary_tag_flags(service.tags);
    if (moved) {
        out->flags |= PRIMARY_MOVED;
    }
    return STORE_OK;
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

/* Calls instance_inherit for the copies on `nodes`, which are packed strings, until it succeeds.
 * Returns STORE_ENOTFOUND if it never does. */
static int instance_inherit_first(struct store_txn *txn, struct slice nodes,
                                  struct primary_tie *tie)
{
    for (struct reader it = reader_from(nodes); !reader_done(&it);) {
        struct primary_tie other;
        const int rc = primary_tie_get(txn, reader_string(&it), tie->service_id, &other);

        if (rc == STORE_ENOTFOUND) {
            continue;
        }
        if (rc != STORE_OK || instance_inherit(tie, &other)) {
            return rc;
        }
    }
    return STORE_ENOTFOUND;
}

/* Ties an instance on a server in the same way as its copy on another node. A server that was cut
 * off may report a registration only after the member key has expired. Returns STORE_ENOTFOUND if
 * there is no tied copy. */
static int instance_inherit_copy(struct store_txn *txn, struct primary_tie *tie)
{
    struct buffer nodes = {0};
    bool server;
    int rc = primary_node_is_server(txn, tie->node, &server);

    if (rc != STORE_OK) {
        return rc;
    }
    if (!server) {
        return STORE_ENOTFOUND;
    }
    rc = primary_instance_copies(txn, tie->service, tie->service_id, &nodes);
    if (rc == STORE_OK) {
        rc = instance_inherit_first(txn, buffer_slice(&nodes), tie);
    }
    buffer_deinit(&nodes);
    return rc;
}

/* Sets the leader key and the member of a tie that is not declared. `old` is the instance's stored
 * or remembered tie, or NULL. `tie` then borrows from the store, `old` and `matches`. Returns
 * STORE_ENOTFOUND if the instance should have no tie. */
static int instance_infer(const struct primary_update *update, const struct primary_tie *old,
                          struct primary_matches *matches, struct primary_tie *tie)
{
    const struct slice id = tie->service_id;
    const int rc = primary_member_find(update, tie, matches);

    if (rc != STORE_OK) {
        return rc;
    }
    /* Two clusters describe this instance, and either could be the wrong one. */
    if (matches->count > 1) {
        return STORE_ENOTFOUND;
    }
    if (matches->count == 1) {
        assert(matches->member_bytes < id.size); /* The ID is SCOPE/NAME. */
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

/* Returns true if both ties are declared, or neither is. */
static bool same_kind(const struct primary_tie *a, const struct primary_tie *b)
{
    return (a->flags & PRIMARY_DECLARED) == (b->flags & PRIMARY_DECLARED);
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
        if (same_kind(&other, tie)) {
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
    return old != NULL && same_kind(old, wanted) &&
           slice_equal(old->leader_key, wanted->leader_key) &&
           slice_equal(old->member, wanted->member) &&
           slice_equal_nocase(old->service, wanted->service);
}

/* Gives `wanted` the previous decision about the instance, on which the next one builds. */
static void instance_carry_over(const struct primary_tie *old, struct primary_tie *wanted)
{
    unsigned decided = old->flags & ~(unsigned)PRIMARY_INSTANCE_FLAGS;

    assert((wanted->flags & ~(unsigned)PRIMARY_INSTANCE_FLAGS) == 0);
    /* Patroni has registered the instance in a new role, so it is current again. */
    if (wanted->flags != (old->flags & PRIMARY_INSTANCE_FLAGS)) {
        decided &= ~(unsigned)PRIMARY_OUTDATED;
    }
    wanted->flags |= decided;
    wanted->holder = old->holder;
    wanted->session = old->session;
}

/* The update of one instance's tie. primary_instance_update frees the buffers. */
struct retie {
    const struct primary_tie *old; /* Points to `before`, or is NULL if there was no tie. */
    bool stored;                   /* `old` is in the store, and not only remembered. */
    struct primary_tie before, wanted;
    struct buffer before_bytes, wanted_bytes; /* The ties borrow from these. */
    struct primary_matches matches;
};

static int retie_read_stored(struct store_txn *txn, struct slice node, struct slice service_id,
                             struct retie *retie)
{
    const int rc = primary_tie_get(txn, node, service_id, &retie->before);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    retie->old = &retie->before;
    retie->stored = true;
    return primary_tie_detach(&retie->before, &retie->before_bytes);
}

/* Takes the tie that was remembered when the instance's node was removed, if there is one. */
static int retie_recall(const struct primary_update *update, struct slice node,
                        struct slice service_id, struct retie *retie)
{
    const int rc =
        primary_node_recall(update->txn, node, service_id, &retie->before_bytes, &retie->before);

    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    retie->old = &retie->before;
    /* Deleting the remembered tie has invalidated the slices that point into the store. */
    return instance_read(update, node, service_id, &retie->wanted);
}

/* Fills in retie->wanted. Returns STORE_ENOTFOUND if the instance should have no tie. */
static int retie_choose(const struct primary_update *update, struct slice node,
                        struct slice service_id, struct retie *retie)
{
    int rc = instance_read(update, node, service_id, &retie->wanted);

    if (rc != STORE_OK) {
        return rc;
    }
    if (!retie->stored) {
        rc = retie_recall(update, node, service_id, retie);
        if (rc != STORE_OK) {
            return rc;
        }
    }
    if ((retie->wanted.flags & PRIMARY_DECLARED) == 0) {
        rc = instance_infer(update, retie->old, &retie->matches, &retie->wanted);
        if (rc != STORE_OK) {
            return rc;
        }
    }
    return primary_tie_detach(&retie->wanted, &retie->wanted_bytes);
}

/* Replaces the old tie with the wanted one, unless that would exceed a limit. */
static int retie_store(struct primary_update *update, struct retie *retie)
{
    const bool continues = instance_continues(retie->old, &retie->wanted);

    if (retie->stored && !continues) {
        const int rc = primary_tie_remove(update, retie->before);

        if (rc != STORE_OK) {
            return rc;
        }
    }
    /* A stored tie that continues is already counted. */
    if (!retie->stored || !continues) {
        bool fits;
        const int rc = primary_instance_fits(update->txn, &retie->wanted, &fits);

        if (rc != STORE_OK || !fits) {
            return rc;
        }
    }
    if (continues) {
        instance_carry_over(&retie->before, &retie->wanted);
    }
    primary_update_cluster_later(update, retie->wanted.leader_key, SLICE_EMPTY);
    return primary_tie_put(update, retie->wanted);
}

static int retie_run(struct primary_update *update, struct slice node, struct slice service_id,
                     struct retie *retie)
{
    int rc = retie_read_stored(update->txn, node, service_id, retie);

    if (rc != STORE_OK) {
        return rc;
    }
    rc = retie_choose(update, node, service_id, retie);
    if (rc == STORE_ENOTFOUND && retie->stored) {
        return primary_tie_remove(update, retie->before);
    }
    if (rc != STORE_OK) {
        return store_ignore_missing(rc);
    }
    return retie_store(update, retie);
}

int primary_instance_update(struct primary_update *update, struct slice node,
                            struct slice service_id)
{
    struct retie retie = {.old = NULL};
    const int rc = retie_run(update, node, service_id, &retie);

    buffer_deinit(&retie.matches.leader_key);
    buffer_deinit(&retie.wanted_bytes);
    buffer_deinit(&retie.before_bytes);
    return rc;
}

int primary_instance_update_key(struct primary_update *update, struct slice key)
{
    if (key.size == 0) {
        return STORE_ECORRUPT;
    }
    const char *nul = memchr(key.data, '\0', key.size);

    if (nul == NULL) {
        return STORE_ECORRUPT;
    }
    const size_t size = (size_t)(nul - key.data);

    return primary_instance_update(update, slice_from(key.data, size),
                                   slice_from(nul + 1, key.size - size - 1));
}
