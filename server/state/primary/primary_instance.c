/* The first step of an update: decides to which leader key a service instance is tied.
 *
 * From level 9 on, a declared tie is confirmed once a session on its node has held its member
 * key, until the declaration changes or the instance is removed. It is then omitted whenever
 * another member holds the lock, even one without an instance. A tie on the node of the lock's
 * session is exempt, because the holder may have been renamed. To survive a typing error in a
 * declaration, the agent compares only the scope in Patroni's response, and only after a match,
 * which it saves in data_dir. */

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

bool primary_instance_split(struct slice key, struct slice *node, struct slice *service_id)
{
    const size_t size = strnlen(key.data, key.size);

    if (size == key.size) {
        return false;
    }
    *node = slice_from(key.data, size);
    *service_id = slice_from(key.data + size + 1, key.size - size - 1);
    return true;
}

void primary_instance_copies(struct store_txn *txn, struct slice service, struct slice service_id,
                             struct buffer *nodes)
{
    struct catalog_scan scan;
    struct slice key, value;
    size_t seen = 0, found = 0;

    catalog_scan_begin(&scan, txn, STORE_SERVICE_NAME, service);
    while (seen < COPIES_REACH && found < COPIES_MAX && catalog_scan_next(&scan, &key, &value)) {
        seen++;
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
    store_require_memory(txn, !nodes->failed);
}

/* Fills in what the catalog says about an instance. The leader key and the member are set only for
 * a declared tie. `out` borrows from the store. Returns false if the instance does not exist or
 * cannot have a tie. */
static bool instance_read(struct store_txn *txn, struct slice node, struct slice service_id,
                          struct primary_tie *out)
{
    struct catalog_service service;
    struct catalog_node host;

    if (!catalog_service_find(txn, node, service_id, &service) ||
        !catalog_node_find(txn, node, &host)) {
        return false;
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
        return false;
    }
    if (primary_declared(&service, &out->leader_key, &out->member)) {
        out->flags = PRIMARY_DECLARED;
        return true;
    }
    out->flags = primary_tag_flags(service.tags);
    if (primary_node_is_substitute(txn, node)) {
        out->flags |= PRIMARY_MOVED;
    }
    return true;
}

/* Gives `tie` the leader key and member of `other`, if that was tied through a member key to the
 * same address and port. Returns false if it was not. */
static bool instance_inherit(struct primary_tie *tie, const struct primary_tie *other)
{
    if (tie_is(other, PRIMARY_DECLARED) || !primary_same_address(tie, other)) {
        return false;
    }
    tie->leader_key = other->leader_key;
    tie->member = other->member;
    return true;
}

/* Ties an instance on a server in the same way as its copy on another node. A server that was cut
 * off may report a registration only after the member key has expired. Returns false if there is no
 * tied copy. */
static bool instance_inherit_copy(struct store_txn *txn, struct primary_tie *tie)
{
    struct buffer nodes = {0};
    struct primary_tie copy;
    struct slice node;
    bool tied = false;

    if (!primary_node_is_server(txn, tie->node)) {
        return false;
    }
    primary_instance_copies(txn, tie->service, tie->service_id, &nodes);
    for (struct reader it = reader_from(buffer_slice(&nodes)); !tied && strings_next(&it, &node);) {
        tied = primary_tie_find(txn, node, tie->service_id, &copy) && instance_inherit(tie, &copy);
    }
    buffer_deinit(&nodes);
    return tied;
}

/* Sets the leader key and the member of a tie that is not declared. `old` is the instance's stored
 * or remembered tie, or NULL. `tie` then borrows from the store, `old` and `matches`. Returns false
 * if the instance should have no tie. */
static bool instance_infer(struct store_txn *txn, const struct primary_tie *old,
                           struct primary_matches *matches, struct primary_tie *tie)
{
    const struct slice id = tie->service_id;

    primary_member_search(txn, tie, matches);
    /* Two clusters describe this instance, and either could be the wrong one. */
    if (matches->count > 1) {
        return false;
    }
    if (matches->count == 1) {
        assert(matches->member_bytes < id.size); /* The ID is SCOPE/NAME. */
        tie->leader_key = buffer_slice(&matches->leader_key);
        tie->member = slice_from(id.data + id.size - matches->member_bytes, matches->member_bytes);
        return true;
    }
    /* A former primary's member key expires together with its leader lock, and the tie is needed to
     * stop listing that instance as the primary. */
    if (old != NULL && instance_inherit(tie, old)) {
        return true;
    }
    return instance_inherit_copy(txn, tie);
}

/* Returns true if both ties are declared, or neither is. */
static bool same_kind(const struct primary_tie *a, const struct primary_tie *b)
{
    return tie_is(a, PRIMARY_DECLARED) == tie_is(b, PRIMARY_DECLARED);
}

bool primary_instance_fits(struct store_txn *txn, const struct primary_tie *tie)
{
    struct primary_scan scan;
    struct primary_tie other;
    size_t of_kind = 0, of_service = 0, of_node = 0;

    primary_scan_cluster(&scan, txn, tie->leader_key);
    while (primary_scan_next(&scan, &other)) {
        if (same_kind(&other, tie)) {
            of_kind++;
            of_service += slice_equal_nocase(other.service, tie->service);
            of_node += slice_equal_nocase(other.node, tie->node);
        }
    }
    primary_scan_end(&scan);
    /* One host must not take all ties of a cluster that it does not belong to. */
    return of_kind < PRIMARY_CLUSTER_TIES_MAX && of_service < PRIMARY_SERVICE_TIES_MAX &&
           of_node < PRIMARY_SERVICE_TIES_MAX;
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

/* Fills in retie->wanted. Returns false if the instance should have no tie. */
static bool retie_choose(struct store_txn *txn, struct slice node, struct slice service_id,
                         struct retie *retie)
{
    if (!instance_read(txn, node, service_id, &retie->wanted)) {
        return false;
    }
    /* Take the tie that was remembered when the instance's node was removed, if there is one. */
    if (!retie->stored &&
        primary_node_recall(txn, node, service_id, &retie->before_bytes, &retie->before)) {
        retie->old = &retie->before;
        /* Deleting the remembered tie has invalidated the slices that point into the store. */
        if (!instance_read(txn, node, service_id, &retie->wanted)) {
            return false;
        }
    }
    if (!tie_is(&retie->wanted, PRIMARY_DECLARED) &&
        !instance_infer(txn, retie->old, &retie->matches, &retie->wanted)) {
        return false;
    }
    return primary_tie_detach(txn, &retie->wanted, &retie->wanted_bytes);
}

/* Replaces the old tie with the wanted one, unless that would exceed a limit. */
static void retie_store(struct primary_update *update, struct retie *retie)
{
    const bool continues = instance_continues(retie->old, &retie->wanted);
    const bool already_counted = retie->stored && continues;

    if (retie->stored && !continues) {
        primary_tie_remove(update, retie->before);
    }
    if (!already_counted && !primary_instance_fits(update->txn, &retie->wanted)) {
        return;
    }
    if (continues) {
        instance_carry_over(&retie->before, &retie->wanted);
    }
    primary_update_cluster_later(update, retie->wanted.leader_key, SLICE_EMPTY);
    primary_tie_put(update, retie->wanted);
}

void primary_instance_update(struct primary_update *update, struct slice node,
                             struct slice service_id)
{
    struct store_txn *txn = update->txn;
    struct retie retie = {.old = NULL};

    if (primary_tie_find(txn, node, service_id, &retie.before) &&
        primary_tie_detach(txn, &retie.before, &retie.before_bytes)) {
        retie.old = &retie.before;
        retie.stored = true;
    }
    if (retie_choose(txn, node, service_id, &retie)) {
        retie_store(update, &retie);
    } else if (retie.stored) {
        primary_tie_remove(update, retie.before);
    }
    buffer_deinit(&retie.matches.leader_key);
    buffer_deinit(&retie.wanted_bytes);
    buffer_deinit(&retie.before_bytes);
}

void primary_instance_update_key(struct primary_update *update, struct slice key)
{
    struct slice node, service_id;

    if (store_require(update->txn, primary_instance_split(key, &node, &service_id))) {
        primary_instance_update(update, node, service_id);
    }
}
