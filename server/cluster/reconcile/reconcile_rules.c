/* Decides the status of each gossip member and compares it with the catalog.
 *
 * A new leader may find a node in the catalog that it has never seen in gossip. If that node
 * does not respond, it becomes critical after 30 s, or 5 s if a majority cannot reach it, and is
 * removed after an hour.
 *
 * With ACLs, a heartbeat protects its node from gossip for 4.5 s, unless the agent is leaving or
 * has lost its address. If a heartbeat has refuted a reported failure, that time is 30 s. On a
 * generated site, only a write with a token creates a new client agent's node. */

#include "server/cluster/reconcile/reconcile_rules.h"

#include <stdlib.h>

#include "kv/catalog/primary.h"
#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/base/version.h"
#include "server/state/commands/catalog_register.h"
#include "server/state/commands/command.h"

static const char ALIVE_OUTPUT[] = "Agent alive and reachable";
static const char FAILED_OUTPUT[] = "Agent not live or unreachable";

/* --- one member --- */

static struct reconcile_decision
reconcile_evaluate_failed(const struct reconcile_evidence *evidence, uint64_t since_ms)
{
    const uint64_t grace_ms = evidence->session_check_grace_ms;

    return since_ms < grace_ms ? (struct reconcile_decision){.status = CATALOG_MEMBER_SILENT,
                                                             .until_ms = grace_ms - since_ms}
                               : (struct reconcile_decision){.status = CATALOG_MEMBER_FAILED,
                                                             .until_ms = UINT64_MAX};
}

static enum catalog_member_status reconcile_status_after_leave(bool leave_ends_sessions)
{
    return leave_ends_sessions ? CATALOG_MEMBER_REMOVED : CATALOG_MEMBER_GONE;
}

struct reconcile_decision reconcile_evaluate(const struct reconcile_evidence *evidence)
{
    struct reconcile_decision decision = {.until_ms = UINT64_MAX};

    if (evidence->gossip_status == RECONCILE_LEFT) {
        decision.status = reconcile_status_after_leave(evidence->leave_ends_sessions);
    } else if (evidence->reporters > evidence->voters / 2) {
        /* A majority of the voters reports the member as failed. session_check_grace runs from the
         * moment that this server's own gossip detects the failure. If that has not happened yet,
         * none of the grace period has elapsed. */
        decision = reconcile_evaluate_failed(
            evidence, evidence->gossip_status == RECONCILE_FAILED ? evidence->since_ms : 0);
    } else if (evidence->gossip_status == RECONCILE_ALIVE) {
        decision.status = CATALOG_MEMBER_ALIVE;
        decision.unsynced = evidence->unsynced;
    }
    return decision;
}

/* --- lookup of members by id or name --- */

/* A hash table with open addressing that finds a member by its id or its name. Each slot holds the
 * member's index in view->members plus 1, or 0 if the slot is free. */
struct reconcile_index {
    uint32_t *slots;
    size_t mask;
};

static uint64_t reconcile_hash(struct slice text)
{
    const uint64_t hash = hash_slice_nocase(HASH_INITIAL, text);

    return hash ^ hash >> 32;
}

static bool reconcile_index_init(struct reconcile_index *index, size_t count)
{
    size_t slots = 16;

    while (slots < 2 * count) {
        slots *= 2;
    }
    index->mask = slots - 1;
    index->slots = calloc(slots, sizeof(*index->slots));
    return index->slots != NULL;
}

struct reconcile_comparison {
    struct store_txn *txn;
    const struct reconcile_view *view;
    const struct reconcile_findings *findings;
    struct reconcile_index by_id;
    struct reconcile_index living; /* live members by name */
    size_t proposals;
};

static struct slice reconcile_key(const struct reconcile_comparison *comparison,
                                  const struct reconcile_index *index, uint32_t position)
{
    const struct reconcile_member *member = &comparison->view->members[position - 1];

    return index == &comparison->living ? member->name : member->id;
}

/* Returns the slot of the member whose key is `text`, or the free slot where that member
 * belongs. */
static uint32_t *reconcile_slot(const struct reconcile_comparison *comparison,
                                const struct reconcile_index *index, struct slice text)
{
    size_t at = reconcile_hash(text) & index->mask;

    while (index->slots[at] != 0 &&
           !slice_equal_nocase(reconcile_key(comparison, index, index->slots[at]), text)) {
        at = (at + 1) & index->mask;
    }
    return &index->slots[at];
}

/* Builds both hash tables. Returns false if memory runs out. */
static bool reconcile_index_members(struct reconcile_comparison *comparison)
{
    const struct reconcile_view *view = comparison->view;

    if (!reconcile_index_init(&comparison->by_id, view->member_count) ||
        !reconcile_index_init(&comparison->living, view->member_count)) {
        return false;
    }
    for (size_t i = 0; i < view->member_count; i++) {
        const struct reconcile_member *member = &view->members[i];

        *reconcile_slot(comparison, &comparison->by_id, member->id) = (uint32_t)i + 1;
        if (member->status == CATALOG_MEMBER_ALIVE) {
            *reconcile_slot(comparison, &comparison->living, member->name) = (uint32_t)i + 1;
        }
    }
    return true;
}

/* --- expected catalog records --- */

/* Builds the "consul" service as Consul 1.8 registers it (conformance scenario
 * catalog-services-local). */
static struct catalog_service reconcile_service(const struct reconcile_member *member,
                                                struct buffer *meta)
{
    static const char *const pairs[] = {
        "non_voter",
        "false",
        "raft_version",
        "3",
        "serf_protocol_current",
        "2",
        "serf_protocol_max",
        "5",
        "serf_protocol_min",
        "1",
        "version",
        PROCONSUL_CONSUL_VERSION,
    };
    const uint32_t count = ARRAY_COUNT(pairs);

    buffer_clear(meta);
    for (uint32_t i = 0; i < count; i++) {
        strings_pack_add(meta, slice_from_text(pairs[i]));
    }
    return (struct catalog_service){
        .node = member->name,
        .kind = SLICE_EMPTY,
        .id = SLICE_LITERAL(CATALOG_CONSUL_SERVICE_ID),
        .name = SLICE_LITERAL(CATALOG_CONSUL_SERVICE_ID),
        .tags = strings_from_packed(SLICE_EMPTY, 0),
        .meta = strings_from_packed(buffer_slice(meta), count),
        .address = SLICE_EMPTY,
        .tagged_addresses = STRINGS_NULL,
        .port = member->server_port,
        .weight_passing = 1,
        .weight_warning = 1,
        .extra = SLICE_EMPTY,
    };
}

/* Returns whether gossip is reason enough to give `member` this status. Anyone with the gossip key
 * can say anything about any member, so with ACLs it cannot overrule what a token has authorized.
 */
static bool reconcile_admits(const struct reconcile_comparison *comparison,
                             const struct reconcile_member *member,
                             enum catalog_member_status status)
{
    const struct reconcile_view *view = comparison->view;
    struct catalog_node node, other;

    if (!view->acls) {
        return true;
    }
    const bool found = catalog_node_find(comparison->txn, member->name, &node);

    if (status != CATALOG_MEMBER_ALIVE) {
        return found && !view->is_live(view->context, &node);
    }
    if (member->peer || (found && slice_equal_nocase(node.id, member->id))) {
        return true;
    }
    if (view->site || catalog_node_find_by_id(comparison->txn, member->id, &other)) {
        return false;
    }
    /* As in Consul, an agent without a token gets a node, also when it returns after a leave. */
    return !found || (node.id.size == 0 && slice_equal(node.address, member->address));
}

/* Returns the ID with which a live member is registered. A node loses its services when its ID is
 * replaced, but a Patroni that has outlived its agent does not register again. Such a node
 * therefore first loses its ID, and the new agent removes the other services. */
static struct slice reconcile_next_id(struct store_txn *txn, const struct reconcile_member *member)
{
    struct slice id = member->id;
    struct catalog_node node;
    struct primary_scan scan;
    struct primary_tie tie;

    if (!catalog_node_find(txn, member->name, &node) || node.id.size == 0 ||
        slice_equal_nocase(node.id, id)) {
        return id;
    }
    primary_scan_node(&scan, txn, node.name);
    while (primary_scan_next(&scan, &tie)) {
        /* A remote instance moves to a substitute node instead. */
        if ((tie.flags & (PRIMARY_LIVE | PRIMARY_DECLARED | PRIMARY_REMOTE)) == PRIMARY_LIVE) {
            id = SLICE_EMPTY;
        }
    }
    primary_scan_end(&scan);
    return id;
}

/* Checks whether the catalog already shows `status` for the member. If not, builds the Raft command
 * that sets it and passes that command to the `say` callback. */
static void reconcile_member_is(struct reconcile_comparison *comparison,
                                const struct reconcile_member *member,
                                enum catalog_member_status status)
{
    const bool alive = status == CATALOG_MEMBER_ALIVE;
    const struct catalog_check check = {
        .node = member->name,
        .id = SLICE_LITERAL(CATALOG_SERF_CHECK_ID),
        .name = SLICE_LITERAL("Serf Health Status"),
        .status = alive ? SLICE_LITERAL("passing") : SLICE_LITERAL("critical"),
        .output = alive ? SLICE_LITERAL(ALIVE_OUTPUT) : SLICE_LITERAL(FAILED_OUTPUT),
        .service_tags = STRINGS_NULL,
    };
    struct buffer meta = {0};
    struct buffer check_bytes = {0};
    struct buffer checks = {0};
    struct buffer command = {0};

    catalog_check_encode(&check_bytes, &check);
    buffer_put_string(&checks, buffer_slice(&check_bytes));
    struct catalog_registration registration = {
        .node = {.id = member->id,
                 .name = member->name,
                 .address = member->address,
                 .datacenter = slice_from_text(comparison->view->datacenter),
                 .tagged_addresses = STRINGS_NULL,
                 .meta = STRINGS_NULL},
        .has_service =
            alive && member->server_port != 0 && (member->peer || !comparison->view->acls),
        .service = reconcile_service(member, &meta),
        .check_count = 1,
        .checks = buffer_slice(&checks),
    };
    if (store_require_memory(comparison->txn,
                             !check_bytes.failed && !checks.failed && !meta.failed) &&
        comparison->proposals < RECONCILE_PROPOSALS_MAX &&
        !catalog_member_is_current(comparison->txn, status, &registration) &&
        reconcile_admits(comparison, member, status)) {
        if (alive) {
            registration.node.id = reconcile_next_id(comparison->txn, member);
        }
        command_encode_member(&command, status, &registration);
        if (store_require_memory(comparison->txn, !command.failed)) {
            comparison->proposals++;
            comparison->findings->say(comparison->findings->context, status, member->name,
                                      &command);
        }
    }
    buffer_deinit(&command);
    buffer_deinit(&checks);
    buffer_deinit(&check_bytes);
    buffer_deinit(&meta);
}

/* Returns whether the member's catalog node, matched by name and id, has a critical serfHealth
 * check. The caller keeps that check critical until the member's agent has synced its services,
 * because outdated service records may still advertise the node as the Patroni primary. */
static bool reconcile_is_critical(const struct reconcile_comparison *comparison,
                                  const struct reconcile_member *member)
{
    struct catalog_node node;
    struct catalog_check check;

    return catalog_node_find(comparison->txn, member->name, &node) &&
           slice_equal_nocase(node.id, member->id) &&
           catalog_check_find(comparison->txn, node.name, SLICE_LITERAL(CATALOG_SERF_CHECK_ID),
                              &check) &&
           catalog_check_is_critical(&check);
}

/* --- orphans: catalog nodes without a gossip member --- */

struct reconcile_orphan {
    uint64_t hash; /* hash of the node id */
    uint64_t since_ms;
};

static int reconcile_compare_orphans(const void *left, const void *right)
{
    const struct reconcile_orphan *a = left;
    const struct reconcile_orphan *b = right;

    return (a->hash > b->hash) - (a->hash < b->hash);
}

/* Records that the node has no gossip member, and returns for how long that has been the case. The
 * time counts from the first comparison that noticed it. */
static uint64_t reconcile_missed_ms(struct reconcile_orphans *orphans, struct slice id,
                                    uint64_t now_ms)
{
    struct reconcile_orphan orphan = {reconcile_hash(id), now_ms};
    const struct reconcile_orphan *known =
        orphans->known.size == 0
            ? NULL
            : bsearch(&orphan, orphans->known.data, orphans->known.size / sizeof(orphan),
                      sizeof(orphan), reconcile_compare_orphans);

    if (known != NULL) {
        orphan.since_ms = known->since_ms;
    }
    buffer_append(&orphans->next, &orphan, sizeof(orphan));
    return now_ms - orphan.since_ms;
}

/* Ends a scan of the catalog. The nodes without a gossip member that this scan recorded in `next`
 * become the `known` list, so nodes that have regained a member are forgotten. */
static void reconcile_orphans_rotate(struct reconcile_orphans *orphans, const struct store_txn *txn)
{
    const struct buffer known = orphans->known;

    if (!store_ok(txn) || orphans->next.failed) {
        buffer_clear(&orphans->next); /* The new list is incomplete, so keep the previous one. */
        return;
    }
    if (orphans->next.size > 0) {
        qsort(orphans->next.data, orphans->next.size / sizeof(struct reconcile_orphan),
              sizeof(struct reconcile_orphan), reconcile_compare_orphans);
    }
    orphans->known = orphans->next;
    orphans->next = known;
    buffer_clear(&orphans->next);
}

void reconcile_orphans_deinit(struct reconcile_orphans *orphans)
{
    buffer_deinit(&orphans->known);
    buffer_deinit(&orphans->next);
}

static bool reconcile_is_server(const struct reconcile_view *view, struct slice id)
{
    for (size_t i = 0; i < view->server_count; i++) {
        if (slice_equal_nocase(view->server_ids[i], id)) {
            return true;
        }
    }
    return false;
}

static bool reconcile_is_pruned(const struct reconcile_view *view, struct slice node_id)
{
    struct uuid id;

    if (!uuid_parse(node_id, &id)) {
        return false;
    }
    for (size_t i = 0; i < view->pruned_count; i++) {
        if (uuid_equal(&view->pruned[i], &id)) {
            return true;
        }
    }
    return false;
}

/* Returns the status for a node that gossip does not know, or 0 if it is too early to decide. The
 * leader waits before deciding, because its member list may be incomplete. For example, all servers
 * may be new, and the client agents may not have found them yet. */
static enum catalog_member_status reconcile_missed(const struct reconcile_comparison *comparison,
                                                   const struct catalog_node *node)
{
    const struct reconcile_view *view = comparison->view;
    const uint64_t missed_ms = reconcile_missed_ms(view->orphans, node->id, view->now_ms);

    if (reconcile_is_pruned(view, node->id)) {
        return reconcile_status_after_leave(view->leave_ends_sessions);
    }
    if (missed_ms < RECONCILE_UNSEEN_MS) {
        if (comparison->findings->seek != NULL) {
            comparison->findings->seek(comparison->findings->context, comparison->txn, node);
        }
        if (missed_ms >= RECONCILE_SEEK_AFTER_MS && view->is_reported != NULL &&
            view->is_reported(view->context, node)) {
            return CATALOG_MEMBER_SILENT;
        }
        return 0;
    }
    if (missed_ms >= RECONCILE_FORGET_MS && !reconcile_is_server(view, node->id)) {
        return CATALOG_MEMBER_GONE;
    }
    return missed_ms - RECONCILE_UNSEEN_MS < view->session_check_grace_ms ? CATALOG_MEMBER_SILENT
                                                                          : CATALOG_MEMBER_FAILED;
}

/* Handles a catalog node that matches no member. A node without a serfHealth check is left alone.
 * Such a node was registered through the API and never had a member. */
static void reconcile_orphan(struct reconcile_comparison *comparison,
                             const struct catalog_node *node)
{
    const struct reconcile_member orphan = {
        .id = node->id, .name = node->name, .address = node->address};
    const uint32_t heir = *reconcile_slot(comparison, &comparison->living, node->name);
    struct catalog_check check;
    enum catalog_member_status status;

    if (!catalog_check_find(comparison->txn, node->name, SLICE_LITERAL(CATALOG_SERF_CHECK_ID),
                            &check) ||
        (heir != 0 && reconcile_admits(comparison, &comparison->view->members[heir - 1],
                                       CATALOG_MEMBER_ALIVE))) {
        return;
    }
    if (node->id.size == 0) {
        /* A retired node stays only while a session or a running Patroni member needs it. */
        if (!catalog_node_is_retired(comparison->txn, node)) {
            return;
        }
        status = CATALOG_MEMBER_GONE;
    } else if (heir != 0) {
        /* The host has been replaced. Its new agent can register once the old node is critical. */
        status = CATALOG_MEMBER_FAILED;
    } else {
        status = *reconcile_slot(comparison, &comparison->by_id, node->id) != 0
                     /* A member has this node's id but another name, so the node was renamed and
                      * this record is obsolete. */
                     ? CATALOG_MEMBER_GONE
                     : reconcile_missed(comparison, node);
    }
    if (status != 0) {
        reconcile_member_is(comparison, &orphan, status);
    }
}

/* --- the full comparison --- */

static void reconcile_compare_members(struct reconcile_comparison *comparison)
{
    const struct reconcile_view *view = comparison->view;

    for (size_t i = 0; i < view->member_count; i++) {
        const struct reconcile_member *member = &view->members[i];
        const uint32_t heir = *reconcile_slot(comparison, &comparison->living, member->name);

        /* Skip a member whose status is undecided. Skip a failed or departed member if a live
         * member (`heir`) has the same name, because the node now belongs to that one. Also leave
         * serfHealth critical while the member's agent has not synced its services. */
        if (member->status != 0 && (member->status == CATALOG_MEMBER_ALIVE || heir == 0) &&
            !(member->unsynced && reconcile_is_critical(comparison, member))) {
            reconcile_member_is(comparison, member, member->status);
        }
    }
}

/* Looks for orphans, which are catalog nodes without a gossip member, and for nodes that only
 * their heartbeats show to be alive. The scan continues even after
 * the limit on proposed changes (RECONCILE_PROPOSALS_MAX) is reached. Each scan rebuilds the list
 * of orphans, so stopping early would reset the timers of the remaining ones. */
static void reconcile_compare_nodes(struct reconcile_comparison *comparison)
{
    const struct reconcile_view *view = comparison->view;
    struct catalog_scan scan;
    struct catalog_node node;

    catalog_nodes_begin(&scan, comparison->txn);
    while (catalog_nodes_next(&scan, &node)) {
        const uint32_t position = *reconcile_slot(comparison, &comparison->by_id, node.id);
        const struct reconcile_member own = {
            .id = node.id, .name = node.name, .address = node.address};
        const struct reconcile_member *member = &own;

        if (position != 0 && slice_equal_nocase(view->members[position - 1].name, node.name)) {
            member = &view->members[position - 1];
        } else {
            reconcile_orphan(comparison, &node);
        }
        if (view->acls && (member->status != CATALOG_MEMBER_ALIVE || member->unsynced) &&
            view->is_synced(view->context, &node)) {
            reconcile_member_is(comparison, &own, CATALOG_MEMBER_ALIVE);
        }
    }
    catalog_scan_end(&scan);
    reconcile_orphans_rotate(view->orphans, comparison->txn);
}

bool reconcile_compare(struct store_txn *txn, const struct reconcile_view *view,
                       const struct reconcile_findings *findings)
{
    struct reconcile_comparison comparison = {.txn = txn, .view = view, .findings = findings};

    if (store_require_memory(txn, reconcile_index_members(&comparison))) {
        reconcile_compare_members(&comparison);
        reconcile_compare_nodes(&comparison);
    }
    free(comparison.by_id.slots);
    free(comparison.living.slots);
    return comparison.proposals < RECONCILE_PROPOSALS_MAX;
}

/* --- failure reports about orphan nodes --- */

uint64_t reconcile_scan(struct store_txn *txn, const struct reconcile_scan *input,
                        struct buffer *ids)
{
    struct catalog_scan scan;
    struct catalog_node node;
    uint64_t due_ms = UINT64_MAX;
    size_t reported = 0;

    catalog_nodes_begin(&scan, txn);
    while (catalog_nodes_next(&scan, &node)) {
        struct catalog_check check;
        struct uuid id;

        if (!uuid_parse(node.id, &id) || input->knows(input->context, &id) ||
            !catalog_check_find(txn, node.name, SLICE_LITERAL(CATALOG_SERF_CHECK_ID), &check)) {
            continue;
        }
        const uint64_t missed_ms = reconcile_missed_ms(input->orphans, node.id, input->now_ms);

        if (missed_ms >= RECONCILE_UNSEEN_MS) {
            if (reported++ < RECONCILE_REPORTED_MAX) {
                buffer_append(ids, id.bytes, UUID_BYTES);
            }
            continue;
        }
        const bool seeks = missed_ms >= RECONCILE_SEEK_AFTER_MS;
        const uint64_t next_ms =
            input->now_ms - missed_ms + (seeks ? RECONCILE_UNSEEN_MS : RECONCILE_SEEK_AFTER_MS);

        due_ms = next_ms < due_ms ? next_ms : due_ms;
        if (seeks && input->seek != NULL) {
            input->seek(input->context, txn, &node);
        }
    }
    catalog_scan_end(&scan);
    reconcile_orphans_rotate(input->orphans, txn);
    return due_ms;
}
