/* Applies the status of gossip members to the catalog. Members are identified by ID, even if
 * several share a name. */

#include <assert.h>

#include "server/state/commands/catalog_internal.h"
#include "server/state/primary/primary_write.h"
#include "server/state/tables/feature_level.h"

#define MEMBER_CHECK SLICE_LITERAL(CATALOG_SERF_CHECK_ID)
#define MEMBER_CHECK_NAME SLICE_LITERAL("Serf Health Status")

/* Returns true if the node has any sessions. If `check` is not empty, only sessions that depend on
 * that check count. */
static bool member_has_sessions(struct store_txn *txn, struct slice node, struct slice check)
{
    struct session_scan scan;
    struct session session;
    bool found = false;

    session_scan_begin_node(&scan, txn, node);
    while (!found && session_scan_next(&scan, &session)) {
        found = check.size == 0 || session_names_check(&session, check);
    }
    session_scan_end(&scan);
    return found;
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
static void member_mark_retired(struct catalog_change *change, struct slice name)
{
    struct store_txn *txn = change->txn;
    struct catalog_check check = member_retired_check(name);
    struct catalog_node node;
    struct buffer copy = {0};

    if (!store_require(txn, catalog_node_find(txn, name, &node))) {
        return;
    }
    /* Copy the node, because the first write invalidates slices read from the store. */
    catalog_node_encode(&copy, &node);
    if (store_require(txn, catalog_node_decode(store_bytes(txn, &copy), &node))) {
        node.id = SLICE_EMPTY;
        catalog_write_node(change, &node);
    }
    buffer_deinit(&copy);
    catalog_write_check(change, &check);
}

/* Copies a service without its checks to the node `target`, which becomes a retired copy of `node`.
 * Does nothing if the service does not exist. This is a write of its own, and uses only the context
 * in `change`. No name may borrow from the store. */
static void member_copy_service(const struct catalog_change *change, struct slice node,
                                struct slice service_id, struct slice target)
{
    struct store_txn *txn = change->txn;
    const struct catalog_check check = member_retired_check(target);
    struct catalog_registration copy = {.has_service = true, .check_count = 1};
    struct buffer node_bytes = {0}, service_bytes = {0}, check_bytes = {0}, checks = {0};
    struct errmsg err;

    /* An earlier operation of the same transaction may have removed the service. */
    if (!catalog_node_find(txn, node, &copy.node) ||
        !catalog_service_find(txn, node, service_id, &copy.service)) {
        return;
    }
    /* Let the original give up its tie first, so that the copy stays within the limits on ties. */
    primary_note_instance(txn, &copy.service);
    /* Copy the records, because the first write invalidates slices read from the store. */
    catalog_node_encode(&node_bytes, &copy.node);
    catalog_service_encode(&service_bytes, &copy.service);
    catalog_check_encode(&check_bytes, &check);
    buffer_put_string(&checks, store_bytes(txn, &check_bytes));
    copy.checks = store_bytes(txn, &checks);
    const bool decoded = catalog_node_decode(store_bytes(txn, &node_bytes), &copy.node) &&
                         catalog_service_decode(store_bytes(txn, &service_bytes), &copy.service);

    if (store_require(txn, decoded)) {
        copy.node.name = target;
        copy.node.id = SLICE_EMPTY;
        /* A record that was imported from Consul may be invalid here. It is then not copied. */
        (void)catalog_register(txn, change->index, change->stamp, &copy, change->ended, &err);
    }
    buffer_deinit(&node_bytes);
    buffer_deinit(&service_bytes);
    buffer_deinit(&check_bytes);
    buffer_deinit(&checks);
}

bool catalog_node_departs(const struct catalog_change *change, struct slice node, bool retires)
{
    struct store_txn *txn = change->txn;
    struct buffer substitute = {0}, moving = {0};
    struct slice id;

    /* A transaction can give a node one ID after another. */
    if (feature_level_get(txn) >= FEATURE_LEVEL_1_3 &&
        !memo_is_first(change->stamp.memo, txn, retires ? MEMO_NODE_RETIRED : MEMO_NODE_REPLACED,
                       node)) {
        return false;
    }
    primary_node_departs(txn, change->index, node, retires, &substitute, &moving);
    const bool moved = moving.size > 0;

    for (struct reader it = reader_from(store_bytes(txn, &moving)); strings_next(&it, &id);) {
        member_copy_service(change, node, id, store_bytes(txn, &substitute));
    }
    buffer_deinit(&substitute);
    buffer_deinit(&moving);
    return moved;
}

/* Removes the instances on a substitute node that their members no longer need. Returns true if
 * others remain. Does nothing for any other node. */
static bool member_prune(const struct catalog_change *change, struct slice node)
{
    struct buffer obsolete = {0};
    struct slice id;
    const bool needed = primary_node_review(change->txn, node, &obsolete);

    for (struct reader it = reader_from(buffer_slice(&obsolete)); strings_next(&it, &id);) {
        catalog_deregister(change->txn, change->index, change->stamp, node, id, SLICE_EMPTY,
                           change->ended);
    }
    buffer_deinit(&obsolete);
    return needed;
}

void catalog_retire_node(struct catalog_change *change, struct slice node)
{
    const bool needed = member_prune(change, node);

    if (needed) {
        return;
    }
    catalog_node_departs(change, node, true);
    catalog_change_end_sessions(change, node, true);
    if (member_has_sessions(change->txn, node, SLICE_EMPTY)) {
        catalog_strip_node(change, node, MEMBER_CHECK);
        member_mark_retired(change, node);
    } else {
        catalog_remove_node(change, node);
    }
}

/* Returns true if the node with the member's name has the member's ID. */
static bool member_has_node(struct store_txn *txn, const struct catalog_node *member)
{
    struct catalog_node holder;

    return catalog_node_find(txn, member->name, &holder) &&
           slice_equal_nocase(holder.id, member->id);
}

/* Retires a node, or with `remove` removes it even if it has sessions. */
static void member_retire(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                          struct slice name, bool remove, struct buffer *ended)
{
    struct catalog_change change;

    catalog_change_init(&change, txn, index, stamp, ended);
    if (remove) {
        catalog_node_departs(&change, name, false);
        catalog_remove_node(&change, name);
    } else {
        catalog_retire_node(&change, name);
    }
    catalog_change_finish(&change, name);
    catalog_change_deinit(&change);
}

int catalog_member_set(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                       enum catalog_member_status status,
                       const struct catalog_registration *registration, struct buffer *ended,
                       struct errmsg *err)
{
    struct catalog_registration own = *registration;
    const bool has_node = member_has_node(txn, &own.node);

    if (status != CATALOG_MEMBER_ALIVE && !has_node) {
        return 0;
    }
    own.of_member = true;
    /* If the member already has its node, leave the node record alone, because the member's own
     * agent keeps it up to date. */
    own.skip_node_update = has_node;
    own.spare_sessions = status == CATALOG_MEMBER_SILENT;
    switch (status) {
    case CATALOG_MEMBER_ALIVE:
    case CATALOG_MEMBER_FAILED:
    case CATALOG_MEMBER_SILENT:
        return catalog_register(txn, index, stamp, &own, ended, err);
    case CATALOG_MEMBER_GONE:
    case CATALOG_MEMBER_REMOVED:
        member_retire(txn, index, stamp, own.node.name, status == CATALOG_MEMBER_REMOVED, ended);
        return 0;
    }
    assert(false); /* Decoding rejects any other status. */
    return 0;
}

/* Returns true if the stored serfHealth check already has the status given in the registration. */
static bool member_check_is_written(struct store_txn *txn,
                                    const struct catalog_registration *registration)
{
    struct reader it = reader_from(registration->checks);
    struct catalog_check proposed, stored;

    return catalog_check_decode(reader_string(&it), &proposed) &&
           catalog_check_find(txn, registration->node.name, proposed.id, &stored) &&
           slice_equal(stored.status, proposed.status);
}

/* Returns true if the node has already been retired (its gossip member has left, and its services
 * are removed) and must stay in the catalog as it is, for its sessions or as a substitute node. */
static bool member_is_bare(struct store_txn *txn, struct slice name)
{
    struct catalog_node node;
    struct buffer obsolete = {0};

    if (!catalog_node_find(txn, name, &node) || !catalog_node_is_retired(txn, &node)) {
        return false;
    }
    const bool needed = primary_node_review(txn, name, &obsolete);
    const bool bare = obsolete.size == 0 && (needed || member_has_sessions(txn, name, SLICE_EMPTY));

    buffer_deinit(&obsolete);
    return bare;
}

bool catalog_member_is_current(struct store_txn *txn, enum catalog_member_status status,
                               const struct catalog_registration *registration)
{
    struct catalog_service service;

    if (!member_has_node(txn, &registration->node)) {
        return status != CATALOG_MEMBER_ALIVE;
    }
    switch (status) {
    case CATALOG_MEMBER_ALIVE:
        return member_check_is_written(txn, registration) &&
               (!registration->has_service ||
                (catalog_service_find(txn, registration->node.name, registration->service.id,
                                      &service) &&
                 service.port == registration->service.port));
    case CATALOG_MEMBER_SILENT:
        return member_check_is_written(txn, registration);
    /* For FAILED, a critical check is not enough to show that nothing is left to do. An earlier
     * CATALOG_MEMBER_SILENT makes the check critical but spares the sessions that depend on it, and
     * FAILED must still end those. */
    case CATALOG_MEMBER_FAILED:
        return member_check_is_written(txn, registration) &&
               !member_has_sessions(txn, registration->node.name, MEMBER_CHECK);
    case CATALOG_MEMBER_REMOVED:
        return false;
    case CATALOG_MEMBER_GONE:
        break;
    }
    return member_is_bare(txn, registration->node.name);
}
