/* Reads the leader's catalog, and checks it against the nodes and the holder of the lock. */

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "kv/catalog/primary.h"
#include "kv/kv.h"
#include "server/consensus/consensus_internal.h"
#include "tests/sim/site/site_check.h"

bool check_restoring(void)
{
    return site.restored_at > now - CONVERGENCE;
}

bool check_read_begin(const struct node *server, struct store_txn *txn)
{
    store_read_begin(consensus_store(server->consensus), txn);
    if (!store_ok(txn)) {
        store_read_abort(txn);
        return false;
    }
    return true;
}

void check_read_end(const struct node *server, struct store_txn *txn)
{
    if (store_read_end(txn) != STORE_OK) {
        fail("state: the store of %s cannot be read", server->host->name);
    }
}

static enum health read_health(struct store_txn *txn, const struct node *node, const char *id)
{
    struct catalog_check check;

    if (!catalog_check_find(txn, slice_from_text(node->host->name), slice_from_text(id), &check)) {
        return HEALTH_UNKNOWN;
    }
    return catalog_check_is_critical(&check) ? HEALTH_CRITICAL : HEALTH_PASSING;
}

static bool has_member_key(struct store_txn *txn, const struct node *node)
{
    struct kv_entry entry;
    char key[64];

    (void)snprintf(key, sizeof(key), "service/" SCOPE "/members/%s", node->host->name);
    return kv_find(txn, slice_from_text(key), &entry);
}

void check_data_lost(void)
{
    /* A service that is defined in a file declares its tie, and needs no member key. */
    for (const struct node *node = site.databases;
         site.setup != SETUP_FILES && node < site.applications; node++) {
        view_of(node)->member_key_at = NEVER;
    }
}

/* Returns a bit mask of the members that the rule cannot omit yet, because a tie needs a member
 * key. A new tie has as much time to reach all nodes as a new lock has. */
unsigned untied_members(void)
{
    unsigned set = 0;

    for (const struct node *node = site.databases; node < site.applications; node++) {
        if (view_of(node)->member_key_at > now - check_allowed(CHECK_GUARANTEE)) {
            set |= node_bit(node);
        }
    }
    return set;
}

static void read_node(struct store_txn *txn, const struct node *node)
{
    struct view *view = view_of(node);
    const enum health serf_before = view->serf;
    struct catalog_service service;
    char id[32];

    if (view->member_key_at == NEVER && has_member_key(txn, node)) {
        view->member_key_at = now;
    }
    if (site.changes && has_member_key(txn, node)) {
        change_saw_member_key(node);
    }
    view->serf = read_health(txn, node, CATALOG_SERF_CHECK_ID);
    const bool returns =
        serf_before == HEALTH_CRITICAL && view->serf == HEALTH_PASSING && !check_restoring();

    if (returns && is_cut_off(node) && view->cut_off_since != 0 &&
        now - view->cut_off_since > CONTACT_TIME_MAX && check_exceeds(CHECK_RETURN, 1)) {
        fail("return: %s is passing again, although its agent cannot have synced",
             node->host->name);
    }
    if (node->patroni == NULL || site.setup != SETUP_AGENTS) {
        return;
    }
    (void)snprintf(id, sizeof(id), "service:" SCOPE "/%s", node->host->name);
    view->health = read_health(txn, node, id);
    view->role = !catalog_service_find(txn, slice_from_text(node->host->name),
                                       slice_from_text(strchr(id, ':') + 1), &service)
                     ? ROLE_UNKNOWN
                 : strings_contain(service.tags, SLICE_LITERAL("master")) ? ROLE_PRIMARY
                                                                          : ROLE_REPLICA;
    const struct patroni *patroni = node->patroni;

    if (returns && view->role != ROLE_UNKNOWN && patroni->registered != ROLE_UNKNOWN &&
        view->role != patroni->registered && now - patroni->registered_at > CONVERGENCE &&
        check_exceeds(CHECK_RETURN, 1)) {
        fail("return: %s is passing again, but the catalog still has its former role",
             node->host->name);
    }
}

/* Reports a violation if the rule omits any instance of `member`, which holds the lock. */
static void read_holder(struct store_txn *txn, const struct node *member)
{
    struct primary_scan scan;
    struct primary_tie tie;

    primary_scan_cluster(&scan, txn, SLICE_LITERAL(LEADER_KEY));
    while (primary_scan_next(&scan, &tie)) {
        if (slice_equal(tie.member, slice_from_text(member->host->name)) &&
            (tie.flags & PRIMARY_OMITTED) != 0 && check_exceeds(CHECK_HOLDER, 1)) {
            fail("holder: the instance of %s on %.*s is omitted, although it holds the lock",
                 member->host->name, (int)tie.node.size, tie.node.data);
        }
    }
    primary_scan_end(&scan);
}

/* Returns the invariant that the tie breaks, or NULL. `member` holds the lock, or is NULL. */
static const char *tie_violation(struct store_txn *txn, const struct primary_tie *tie,
                                 const struct node *member)
{
    const bool holds = (tie->flags & PRIMARY_HOLDER) != 0;
    const bool omitted = (tie->flags & PRIMARY_OMITTED) != 0;
    const bool named =
        member != NULL && slice_equal(tie->member, slice_from_text(member->host->name));
    struct catalog_check serf;
    struct session session;

    if (holds && (omitted || !named)) {
        return "is marked as the holder, but is omitted or does not hold the lock";
    }
    if (omitted && (tie->flags & (PRIMARY_TAGGED | PRIMARY_DECLARED)) == 0) {
        return "is omitted, although it does not claim to be the primary";
    }
    if (member != NULL && !named && (tie->flags & PRIMARY_TAGGED) != 0 && !omitted) {
        return "keeps its leader tag, although another member holds the lock";
    }
    if ((tie->flags & PRIMARY_LEADING) != 0 && !holds) {
        return "is leading without the lock";
    }
    if ((tie->flags & PRIMARY_KEPT) == 0) {
        return NULL;
    }
    if ((tie->flags & PRIMARY_OUTDATED) != 0 || !session_find(txn, &tie->session, &session)) {
        return "is kept, although it is outdated or its session has ended";
    }
    if (!catalog_check_find(txn, tie->node, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &serf) ||
        !catalog_check_is_critical(&serf)) {
        return "is kept, although its node has not failed";
    }
    return NULL;
}

/* Checks that the stored ties agree with the lock, the sessions and the catalog. */
static void read_ties(struct store_txn *txn, const struct node *member)
{
    struct primary_scan scan;
    struct primary_tie tie;

    primary_scan_cluster(&scan, txn, SLICE_LITERAL(LEADER_KEY));
    while (primary_scan_next(&scan, &tie)) {
        const char *violation = tie_violation(txn, &tie, member);

        if (violation != NULL && check_exceeds(CHECK_TIES, 1)) {
            fail("ties: the instance %.*s on %.*s %s", (int)tie.service_id.size,
                 tie.service_id.data, (int)tie.node.size, tie.node.data, violation);
        }
    }
    primary_scan_end(&scan);
}

void read_catalog(void)
{
    const struct node *found = NULL;
    struct store_txn txn;
    struct kv_entry key;

    /* A leader that is still replaying its log passes through old states, which nobody can read. */
    if (observed.leader == NULL || !consensus_has_state(observed.leader->consensus) ||
        !check_read_begin(observed.leader, &txn)) {
        return;
    }
    const bool held = kv_find(&txn, SLICE_LITERAL(LEADER_KEY), &key) && !uuid_is_zero(&key.session);

    for (const struct node *node = site.nodes; node < site.nodes + site.node_count; node++) {
        read_node(&txn, node);
        if (held && slice_equal(key.value, slice_from_text(node->host->name))) {
            found = node;
            read_holder(&txn, node);
        }
    }
    read_ties(&txn, found);
    if (site.fleet) {
        fleet_check(&txn, observed.leader);
    }
    check_read_end(observed.leader, &txn);
    if (found != observed.holder) {
        trace("the lock belongs to %s", found == NULL ? "nobody" : found->host->name);
        observed.holder = found;
        observed.holder_since = now;
    }
}

/* Returns true if autopilot has removed the server, and gossip could not yet tell the leader that
 * it is back. Without ACLs, the leader keeps removing the services of such a node, as in Consul. */
static bool counts_as_left(const struct node *node)
{
    if (site.acl || !node->server || observed.leader == NULL ||
        view_of(node)->serf == HEALTH_PASSING) {
        return false;
    }
    struct consensus_peer peers[CONSENSUS_HEALTH_MAX];
    const size_t count = consensus_peers(observed.leader->consensus, peers, CONSENSUS_HEALTH_MAX);

    for (size_t i = 0; i < count; i++) {
        if (strcmp(peers[i].name, node->host->name) == 0) {
            return false;
        }
    }
    const uint64_t in_reach_since = view_of(node)->server_since[observed.leader->host->index];

    return in_reach_since == 0 || now - in_reach_since <= CONTACT_TIME_MAX;
}

void check_catalog(const struct node *node)
{
    struct view *view = view_of(node);
    const struct patroni *patroni = node->patroni;
    const bool dead = !node_runs(node) && view->serf == HEALTH_PASSING;

    if (check_exceeds(CHECK_DEAD, check_lasting(dead && observed.leader != NULL &&
                                                    !site.partitioned && !check_restoring(),
                                                &view->dead_since))) {
        fail("dead: %s is still passing", node->host->name);
    }
    if (patroni == NULL || site.setup != SETUP_AGENTS) {
        return;
    }
    const bool known = view->contact_since != 0 && patroni->registered != ROLE_UNKNOWN &&
                       !patroni->registration_lost && !counts_as_left(node);

    if (check_exceeds(CHECK_CATALOG, check_lasting(known && view->role != patroni->registered,
                                                   &view->role_wrong_since))) {
        fail("catalog: %s has other tags than its agent", node->host->name);
    }
    if (check_exceeds(CHECK_CATALOG, check_lasting(known && patroni->reported != HEALTH_UNKNOWN &&
                                                       view->health != patroni->reported,
                                                   &view->health_wrong_since))) {
        fail("catalog: the check of %s has another status than on its agent", node->host->name);
    }
}
