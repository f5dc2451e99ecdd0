/* Applies the status of gossip members to the catalog. Members are identified by ID, even if
 * several share a name. */

#include <assert.h>

#include "server/state/commands/catalog_internal.h"
#include "server/state/primary/primary_write.h"

#define MEMBER_CHECK SLICE_LITERAL(CATALOG_SERF_CHECK_ID)
#define MEMBER_CHECK_NAME SLICE_LITERAL("Serf Health Status")

/* Sets `*has` to whether the node has any sessions. If `check` is not empty, only sessions that
 * depend on that check count. */
static int member_has_sessions(struct store_txn *txn, struct slice node, struct slice check,
                               bool *has)
{
    struct session_scan scan;
    struct session session;
    int rc = session_scan_begin_node(&scan, txn, node);

    if (rc != 0) {
        return rc;
    }
    do {
        rc = session_scan_next(&scan, &session);
    } while (rc == 0 && check.size > 0 && !session_names_check(&session, check));
    session_scan_end(&scan);
    *has = rc == 0;
    return store_ignore_missing(rc);
}

static struct catalog_check member_retired_check(struct slice name)
{
    return (struct catalog_check){
        .node = name,
        .id = MEMBER_CHECK,
        .name = MEMBER_CHECK_NAME,
        .status = SLICE_LITERAL("critical"),
        .output = CATALOG_RETIRED_OUTPUT,
        .service_tags = STRINGS_NULL,
    };
}

/* Marks a node as retired: its gossip member has left, and it stays in the catalog only because it
 * still has sessions. Clears the node's ID and writes a critical serfHealth check with
 * CATALOG_RETIRED_OUTPUT. */
static int member_mark_retired(struct catalog_change *change, struct slice name)
{
    struct catalog_check check = member_retired_check(name);
    struct catalog_node node;
    struct buffer copy = {0};
    int rc = catalog_node_get(change->txn, name, &node);

    /* Copy the node, because the first write invalidates slices read from the store. */
    if (rc == 0) {
        catalog_node_encode(&copy, &node);
        rc = copy.failed ? STORE_ENOMEM : 0;
    }
    if (rc == 0) {
        const bool decoded = catalog_node_decode(buffer_slice(&copy), &node);

        assert(decoded); /* The bytes were encoded just above. */
        node.id = SLICE_EMPTY;
        rc = catalog_write_node(change, &node);
    }
    buffer_deinit(&copy);
    if (rc != 0) {
        return rc;
    }
    return catalog_write_check(change, &check);
}

/* Copies a service without its checks to the node `target`, which becomes a retired copy of `node`.
 * Does nothing if the service does not exist. This is a write of its own, and uses only the context
 * in `change`. No name may borrow from the store. */
static int member_copy_service(const struct catalog_change *change, struct slice node,
                               struct slice service_id, struct slice target)
{
    const struct catalog_check check = member_retired_check(target);
    struct catalog_registration copy = {.has_service = true, .check_count = 1};
    struct buffer node_bytes = {0}, service_bytes = {0}, check_bytes = {0}, checks = {0};
    struct errmsg err;
    int rc = catalog_node_get(change->txn, node, &copy.node);

    if (rc == 0) {
        rc = catalog_service_get(change->txn, node, service_id, &copy.service);
    }
    if (rc != 0) {
        /* An earlier operation of the same transaction may have removed the service. */
        return store_ignore_missing(rc);
    }
    /* Let the original give up its tie first, so that the copy stays within the limits on ties. */
    primary_note_instance(change->txn, &copy.service);
    /* Copy the records, because the first write invalidates slices read from the store. */
    catalog_node_encode(&node_bytes, &copy.node);
    catalog_service_encode(&service_bytes, &copy.service);
    catalog_check_encode(&check_bytes, &check);
    buffer_put_string(&checks, buffer_slice(&check_bytes));
    if (node_bytes.failed || service_bytes.failed || check_bytes.failed || checks.failed) {
        rc = STORE_ENOMEM;
    } else {
        const bool decoded = catalog_node_decode(buffer_slice(&node_bytes), &copy.node) &&
                             catalog_service_decode(buffer_slice(&service_bytes), &copy.service);

        assert(decoded); /* The bytes were encoded just above. */
        copy.node.name = target;
        copy.node.id = SLICE_EMPTY;
        copy.checks = buffer_slice(&checks);
        rc =
            catalog_register(change->txn, change->index, change->stamp, &copy, change->ended, &err);
    }
    buffer_deinit(&node_bytes);
    buffer_deinit(&service_bytes);
    buffer_deinit(&check_bytes);
    buffer_deinit(&checks);
    /* A record that was imported from Consul may be invalid here. It is then not copied. */
    return rc == CATALOG_EINVAL ? 0 : rc;
}

int catalog_node_departs(const struct catalog_change *change, struct slice node, bool retires,
                         bool *moved)
{
    struct buffer substitute = {0}, moving = {0};
    int rc = primary_node_departs(change->txn, change->index, node, retires, &substitute, &moving);

    *moved = moving.size > 0;
    for (struct reader it = reader_from(buffer_slice(&moving)); rc == 0 && !reader_done(&it);) {
        rc = member_copy_service(change, node, reader_string(&it), buffer_slice(&substitute));
    }
    buffer_deinit(&substitute);
    buffer_deinit(&moving);
    return rc;
}

/* Removes the instances on a substitute node that their members no longer need. Sets `*needed` if
 * others remain. Does nothing for any other node. */
static int member_prune(const struct catalog_change *change, struct slice node, bool *needed)
{
    struct buffer obsolete = {0};
    int rc = primary_node_review(change->txn, node, needed, &obsolete);

    for (struct reader it = reader_from(buffer_slice(&obsolete)); rc == 0 && !reader_done(&it);) {
        rc = catalog_deregister(change->txn, change->index, change->stamp, node, reader_string(&it),
                                SLICE_EMPTY, change->ended);
    }
    buffer_deinit(&obsolete);
    return rc;
}

int catalog_retire_node(struct catalog_change *change, struct slice node)
{
    bool stays, moved;
    int rc = member_prune(change, node, &stays);

    if (rc != 0 || stays) {
        return rc;
    }
    rc = catalog_node_departs(change, node, true, &moved);
    if (rc == 0) {
        rc = catalog_change_end_sessions(change, node, true);
    }
    if (rc == 0) {
        rc = member_has_sessions(change->txn, node, SLICE_EMPTY, &stays);
    }
    if (rc != 0) {
        return rc;
    }
    if (!stays) {
        return catalog_remove_node(change, node);
    }
    rc = catalog_strip_node(change, node, MEMBER_CHECK);
    if (rc != 0) {
        return rc;
    }
    return member_mark_retired(change, node);
}

/* Says who has a gossip member's name in the catalog: no node (FREE), the node with the member's
 * own ID (OWN), or a node with another ID (TAKEN). */
enum member_name_owner { MEMBER_NAME_FREE, MEMBER_NAME_OWN, MEMBER_NAME_TAKEN };

static int member_name_owner(struct store_txn *txn, const struct catalog_node *member,
                             enum member_name_owner *owner)
{
    struct catalog_node holder;
    const int rc = catalog_node_get(txn, member->name, &holder);

    if (rc != 0) {
        *owner = MEMBER_NAME_FREE;
        return store_ignore_missing(rc);
    }
    *owner = slice_equal_nocase(holder.id, member->id) ? MEMBER_NAME_OWN : MEMBER_NAME_TAKEN;
    return 0;
}

/* Retires a node, or with `remove` removes it even if it has sessions. */
static int member_retire(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                         struct slice name, bool remove, struct buffer *ended)
{
    struct catalog_change change;
    bool moved;

    catalog_change_init(&change, txn, index, stamp, ended);
    int rc = remove ? catalog_node_departs(&change, name, false, &moved)
                    : catalog_retire_node(&change, name);
    if (rc == 0 && remove) {
        rc = catalog_remove_node(&change, name);
    }
    if (rc == 0) {
        rc = catalog_change_finish(&change, name);
    }
    catalog_change_deinit(&change);
    return rc;
}

int catalog_member_set(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                       enum catalog_member_status status,
                       const struct catalog_registration *registration, struct buffer *ended,
                       struct errmsg *err)
{
    struct catalog_registration own = *registration;
    enum member_name_owner owner;
    int rc = member_name_owner(txn, &own.node, &owner);

    own.of_member = true;
    /* If the member already has its node, leave the node record alone, because the member's own
     * agent keeps it up to date. */
    own.skip_node_update = owner == MEMBER_NAME_OWN;
    own.spare_sessions = status == CATALOG_MEMBER_SILENT;
    if (rc != 0) {
        return rc;
    }
    switch (status) {
    case CATALOG_MEMBER_ALIVE:
        return catalog_register(txn, index, stamp, &own, ended, err);
    case CATALOG_MEMBER_FAILED:
    case CATALOG_MEMBER_SILENT:
        return owner == MEMBER_NAME_OWN ? catalog_register(txn, index, stamp, &own, ended, err) : 0;
    case CATALOG_MEMBER_GONE:
    case CATALOG_MEMBER_REMOVED:
        return owner == MEMBER_NAME_OWN ? member_retire(txn, index, stamp, own.node.name,
                                                        status == CATALOG_MEMBER_REMOVED, ended)
                                        : 0;
    }
    assert(false); /* Decoding rejects any other status. */
    return STORE_ECORRUPT;
}

/* Returns true if the stored serfHealth check already has the status given in the registration. */
static bool member_check_is_written(struct store_txn *txn,
                                    const struct catalog_registration *registration)
{
    struct reader it = reader_from(registration->checks);
    struct catalog_check proposed, stored;

    return catalog_check_decode(reader_string(&it), &proposed) &&
           catalog_check_get(txn, registration->node.name, proposed.id, &stored) == 0 &&
           slice_equal(stored.status, proposed.status);
}

/* Returns true if the node has already been retired (its gossip member has left, and its services
 * are removed) and must stay in the catalog as it is, for its sessions or as a substitute node. */
static bool member_is_bare(struct store_txn *txn, struct slice name)
{
    struct catalog_node node;
    struct buffer obsolete = {0};
    bool needed = false;
    const bool bare =
        catalog_node_get(txn, name, &node) == 0 && catalog_node_is_retired(txn, &node) &&
        primary_node_review(txn, name, &needed, &obsolete) == 0 && obsolete.size == 0 &&
        (needed || (member_has_sessions(txn, name, SLICE_EMPTY, &needed) == 0 && needed));

    buffer_deinit(&obsolete);
    return bare;
}

bool catalog_member_is_current(struct store_txn *txn, enum catalog_member_status status,
                               const struct catalog_registration *registration)
{
    struct catalog_service service;
    enum member_name_owner owner;
    bool has_sessions = false;

    if (member_name_owner(txn, &registration->node, &owner) != 0) {
        /* After a read error, report that there is nothing to do. The leader examines the member
         * again when it next reconciles gossip with the catalog. */
        return true;
    }
    if (status != CATALOG_MEMBER_ALIVE && owner != MEMBER_NAME_OWN) {
        return true;
    }
    switch (status) {
    case CATALOG_MEMBER_ALIVE:
        return owner == MEMBER_NAME_OWN && member_check_is_written(txn, registration) &&
               (!registration->has_service ||
                (catalog_service_get(txn, registration->node.name, registration->service.id,
                                     &service) == 0 &&
                 service.port == registration->service.port));
    case CATALOG_MEMBER_SILENT:
        return member_check_is_written(txn, registration);
    /* For FAILED, a critical check is not enough to show that nothing is left to do. An earlier
     * CATALOG_MEMBER_SILENT makes the check critical but spares the sessions that depend on it, and
     * FAILED must still end those. */
    case CATALOG_MEMBER_FAILED:
        return member_check_is_written(txn, registration) &&
               member_has_sessions(txn, registration->node.name, MEMBER_CHECK, &has_sessions) ==
                   0 &&
               !has_sessions;
    case CATALOG_MEMBER_REMOVED:
        return false;
    case CATALOG_MEMBER_GONE:
        break;
    }
    return member_is_bare(txn, registration->node.name);
}
