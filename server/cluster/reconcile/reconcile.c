/* Runs reconciliation on the event loop. It gathers the state of the members, applies the rules in
 * reconcile_rules.h, and proposes the resulting commands. */

#include "server/cluster/reconcile/reconcile.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/metrics.h"
#include "server/consensus/consensus.h"
#include "server/gossip/membership.h"
#include "server/state/commands/catalog_register.h"
#include "server/state/commands/command.h"
#include "server/state/tables/acl.h"

/* A Raft command that has been proposed and awaits its result. reconcile_stop() sets `reconcile` to
 * NULL, so that a result that arrives later is ignored. */
struct reconcile_proposal {
    struct reconcile *reconcile;
    LIST_ENTRY(reconcile_proposal) entry;
};

/* Makes the next run follow soon, because the evidence is not conclusive. */
static void reconcile_doubt(struct reconcile *reconcile)
{
    const uint64_t due_ms = uv_now(reconcile->options.loop) + RECONCILE_DOUBT_MS;

    reconcile->wake_ms = min_u64(reconcile->wake_ms, due_ms);
}

static void reconcile_on_done(void *context, enum consensus_error error,
                              const struct command_result *result)
{
    struct reconcile_proposal *proposal = context;
    struct reconcile *reconcile = proposal->reconcile;

    if (reconcile == NULL) {
        free(proposal);
        return;
    }
    if (error != CONSENSUS_OK || result->status == COMMAND_REFUSED) {
        log_write(LOG_WARN, "agent.leader",
                  "failed to reconcile a member, will retry: error=\"%s\"",
                  error != CONSENSUS_OK ? consensus_strerror(error) : result->error.text);
    }
    LIST_REMOVE(proposal, entry);
    free(proposal);
    assert(reconcile->in_flight > 0);
    reconcile->in_flight--;
    if (reconcile->in_flight == 0 && reconcile->again) {
        reconcile_soon(reconcile);
    }
}

static void reconcile_propose(struct reconcile *reconcile, const struct buffer *command,
                              const struct journal_entry *origin)
{
    struct reconcile_proposal *proposal = calloc(1, sizeof(*proposal));

    if (proposal == NULL || command->failed) {
        /* Memory ran out. The next comparison with the catalog proposes the command again. */
        free(proposal);
        return;
    }
    proposal->reconcile = reconcile;
    LIST_INSERT_HEAD(&reconcile->proposals, proposal, entry);
    reconcile->in_flight++;
    consensus_propose_journaled(reconcile->options.consensus, buffer_slice(command), origin,
                                reconcile_on_done, proposal);
}

/* Builds the journal entry that records a member's new status. For a failed member, the entry also
 * lists the voters that reported it unreachable; `reporters` is the buffer for that list. The entry
 * points into `name` and `reporters`. */
static struct journal_entry reconcile_testify(const struct reconcile *reconcile,
                                              enum catalog_member_status status, struct slice name,
                                              struct buffer *reporters)
{
    const struct membership *membership = reconcile->options.membership;
    struct journal_entry entry = {.kind = JOURNAL_MEMBER_FAILED, .text[JOURNAL_NODE] = name};
    size_t voters;

    if (status != CATALOG_MEMBER_FAILED && status != CATALOG_MEMBER_SILENT) {
        entry.kind = status == CATALOG_MEMBER_ALIVE ? JOURNAL_MEMBER_ALIVE : JOURNAL_MEMBER_LEFT;
        return entry;
    }
    for (size_t i = 0; i < membership_count(membership) && reporters->size == 0; i++) {
        const struct member *member = membership_at(membership, i);

        if (slice_equal_nocase(slice_from_text(member->name), name)) {
            (void)consensus_failure_reporters(reconcile->options.consensus, &member->id, &voters,
                                              reporters);
            entry.text[JOURNAL_REPORTERS] = buffer_slice(reporters);
            entry.text[JOURNAL_DETAIL] =
                slice_from_text(member->server_port != 0 ? "server" : "agent");
        }
    }
    return entry;
}

static void reconcile_on_difference(void *context, enum catalog_member_status status,
                                    struct slice name, const struct buffer *command)
{
    static const char *const texts[] = {
        [CATALOG_MEMBER_ALIVE] = "alive, marking health passing",
        [CATALOG_MEMBER_FAILED] = "failed, marking health critical",
        [CATALOG_MEMBER_GONE] = "gone, removing its services and checks",
        [CATALOG_MEMBER_SILENT] =
            "failed, marking health critical; its sessions last for session_check_grace",
        [CATALOG_MEMBER_REMOVED] = "gone, removing its node and invalidating its sessions",
    };

    log_write(LOG_INFO, "agent.leader", "member %.*s is %s", (int)name.size, name.data,
              texts[status]);
    struct buffer reporters = {0};
    const struct journal_entry origin = reconcile_testify(context, status, name, &reporters);

    reconcile_propose(context, command, &origin);
    buffer_deinit(&reporters);
}

/* --- looking for unknown members --- */

static void reconcile_on_sought(void *context, const char *failure)
{
    (void)context;
    /* The result of the gossip join needs no handling. If it succeeded, the node is now a known
     * member. */
    (void)failure;
}

/* Tries to join the address of a catalog node that gossip does not know. Such nodes exist when all
 * servers have been replaced, for example. Each comparison tries only a few addresses, because one
 * successful join reveals all other members. */
static void reconcile_seek(void *context, struct store_txn *txn, const struct catalog_node *node)
{
    struct reconcile *reconcile = context;
    char text[64];

    /* A restored node may belong to a running site, whose backup is only being tested here. After a
     * rebuild, the agents come by themselves, through their join addresses. */
    if (node->modify_index <= restore_history_last_index(&reconcile->restores, txn)) {
        return;
    }
    if (reconcile->seen++ >= reconcile->sought &&
        reconcile->seen <= reconcile->sought + RECONCILE_SEEK_MAX &&
        slice_copy_text(node->address, text, sizeof(text))) {
        membership_join(reconcile->options.membership, text, reconcile_on_sought, NULL);
    }
}

/* Ends a round of join attempts. The next comparison continues with the next RECONCILE_SEEK_MAX
 * unknown nodes, or starts over after the last one. */
static void reconcile_seek_end(struct reconcile *reconcile)
{
    reconcile->sought += RECONCILE_SEEK_MAX;
    if (reconcile->sought >= reconcile->seen) {
        reconcile->sought = 0;
    }
    reconcile->seen = 0;
}

/* --- this server's failure reports --- */

static int reconcile_compare_ids(const void *left, const void *right)
{
    return memcmp(left, right, UUID_BYTES);
}

/* Sorts the 16-byte member ids in `ids` and removes duplicates, as consensus_report_failures
 * requires. */
static void reconcile_sort_ids(struct buffer *ids)
{
    size_t size = UUID_BYTES;

    if (ids->size == 0) {
        return;
    }
    qsort(ids->data, ids->size / UUID_BYTES, UUID_BYTES, reconcile_compare_ids);
    for (size_t at = UUID_BYTES; at < ids->size; at += UUID_BYTES) {
        if (reconcile_compare_ids(ids->data + size - UUID_BYTES, ids->data + at) != 0) {
            memmove(ids->data + size, ids->data + at, UUID_BYTES);
            size += UUID_BYTES;
        }
    }
    ids->size = size;
}

static bool reconcile_knows(void *context, const struct uuid *id)
{
    const struct reconcile *reconcile = context;

    return membership_find(reconcile->options.membership, id) != NULL;
}

/* Returns whether this server's gossip sees the Raft leader as alive. If so, this server learns of
 * every live member that the leader knows, and a node that stays unknown is presumably dead. If
 * not, an unknown node proves nothing: this server may have been restarted with a wrong gossip key,
 * for example. */
static bool reconcile_hears_leader(const struct reconcile *reconcile)
{
    struct consensus_peer peers[CONSENSUS_HEALTH_MAX];
    const size_t count = consensus_peers(reconcile->options.consensus, peers, CONSENSUS_HEALTH_MAX);

    for (size_t i = 0; i < count; i++) {
        struct uuid id;

        if (peers[i].leader && uuid_parse(slice_from_text(peers[i].id), &id)) {
            const struct member *member = membership_find(reconcile->options.membership, &id);

            return member != NULL && member->status == MEMBER_ALIVE;
        }
    }
    return false;
}

/* Adds to `ids` the servers that have neither a gossip member nor a connection. If one of three
 * servers is dead, the majority needs this server's report, even if it has just restarted. */
static void reconcile_add_absent_servers(struct reconcile *reconcile, struct buffer *ids)
{
    struct consensus_peer peers[CONSENSUS_HEALTH_MAX];
    const size_t count = consensus_peers(reconcile->options.consensus, peers, CONSENSUS_HEALTH_MAX);
    struct uuid id;

    for (size_t i = 0; i < count; i++) {
        if (!peers[i].connected && uuid_parse(slice_from_text(peers[i].id), &id) &&
            !reconcile_knows(reconcile, &id)) {
            buffer_append(ids, id.bytes, UUID_BYTES);
        }
    }
}

/* Adds to `ids`, this server's report of failed members, the absent servers and the catalog nodes
 * that its gossip has not known for RECONCILE_UNSEEN_MS. Sets ids->failed if the store cannot be
 * read, so that the previous report stays. */
static void reconcile_add_orphans(struct reconcile *reconcile, uint64_t now_ms, struct buffer *ids)
{
    /* Only followers try to join the unknown nodes here. The leader already does that when it
     * compares the members with the catalog. */
    const bool seeks = !consensus_is_leader(reconcile->options.consensus);
    const struct reconcile_scan input = {.now_ms = now_ms,
                                         .orphans = &reconcile->scanned,
                                         .context = reconcile,
                                         .knows = reconcile_knows,
                                         .seek = seeks ? reconcile_seek : NULL};
    struct store_txn txn;

    if (!reconcile_hears_leader(reconcile)) {
        reconcile_orphans_deinit(&reconcile->scanned);
        return;
    }
    reconcile_add_absent_servers(reconcile, ids);
    store_read_begin(reconcile->options.store, &txn);
    const uint64_t due_ms = reconcile_scan(&txn, &input, ids);

    if (store_read_end(&txn) != STORE_OK) {
        ids->failed = true;
        reconcile_doubt(reconcile);
    }
    reconcile->wake_ms = due_ms < reconcile->wake_ms ? due_ms : reconcile->wake_ms;
    if (seeks) {
        reconcile_seek_end(reconcile);
    }
}

static void reconcile_report_failures(struct reconcile *reconcile, uint64_t now_ms)
{
    const struct membership *membership = reconcile->options.membership;
    struct buffer ids = {0};

    for (size_t i = 0; i < membership_count(membership); i++) {
        const struct member *member = membership_at(membership, i);
        const bool gone = member->status == MEMBER_FAILED || member->status == MEMBER_LEFT;

        if (gone && member->silent && !uuid_is_zero(&member->id)) {
            buffer_append(&ids, member->id.bytes, UUID_BYTES);
        }
    }
    reconcile_add_orphans(reconcile, now_ms, &ids);
    if (!ids.failed) {
        reconcile_sort_ids(&ids);
        consensus_report_failures(reconcile->options.consensus, buffer_slice(&ids));
    }
    buffer_deinit(&ids);
}

/* --- evidence that outranks gossip --- */

static bool reconcile_is_live(void *context, const struct catalog_node *node)
{
    struct reconcile *reconcile = context;
    const uint64_t now_ms = uv_now(reconcile->options.loop);
    uint64_t live_ms = CONSENSUS_AGENT_LIVE_MS;
    struct uuid id;

    if (!uuid_parse(node->id, &id)) {
        return false;
    }
    const struct member *member = membership_find(reconcile->options.membership, &id);
    const uint64_t heard_ms =
        consensus_agent_contact(reconcile->options.consensus, node->name, &id).heard_ms;

    /* Gossip that a later heartbeat has refuted is no evidence, and a short loss of the connection
     * alone must not fail a node. */
    if (member == NULL ||
        (member->status != MEMBER_ALIVE && member->changed_ms + RECONCILE_DOUBT_MS < heard_ms)) {
        live_ms = RECONCILE_UNSEEN_MS;
    }
    /* A server that has just started may not have heard from every agent yet. */
    const bool live = (heard_ms != 0 && duration_since_ms(heard_ms, now_ms) < live_ms) ||
                      duration_since_ms(reconcile->started_ms, now_ms) < CONSENSUS_AGENT_LIVE_MS;

    if (live) {
        reconcile_doubt(reconcile);
    }
    return live;
}

static bool reconcile_is_synced(void *context, const struct catalog_node *node)
{
    const struct reconcile *reconcile = context;
    struct consensus_contact contact = {0};
    struct uuid id;

    if (uuid_parse(node->id, &id)) {
        contact = consensus_agent_contact(reconcile->options.consensus, node->name, &id);
    }
    return contact.steady && duration_since_ms(contact.heard_ms, uv_now(reconcile->options.loop)) <
                                 CONSENSUS_AGENT_LIVE_MS;
}

static bool reconcile_is_peer(const struct reconcile *reconcile, const struct member *member,
                              const char *id)
{
    struct consensus_peer peers[CONSENSUS_HEALTH_MAX];
    const size_t count = consensus_peers(reconcile->options.consensus, peers, CONSENSUS_HEALTH_MAX);
    char address[CONSENSUS_ADDRESS_BYTES];

    link_endpoint(address, sizeof(address), member->address, member->server_port);
    for (size_t i = 0; i < count; i++) {
        if (strcmp(peers[i].id, id) == 0 && strcmp(peers[i].name, member->name) == 0 &&
            strcmp(peers[i].address, address) == 0) {
            return peers[i].connected;
        }
    }
    return false;
}

/* --- comparing --- */

static bool reconcile_is_reported(void *context, const struct catalog_node *node)
{
    const struct reconcile *reconcile = context;
    struct uuid id;
    size_t voters;

    if (!uuid_parse(node->id, &id)) {
        return false;
    }
    const size_t count =
        consensus_failure_reporters(reconcile->options.consensus, &id, &voters, NULL);

    return count > voters / 2;
}

static enum reconcile_gossip_status reconcile_gossip_status(const struct member *member)
{
    switch (member->status) {
    case MEMBER_ALIVE:
    case MEMBER_LEAVING:
        return RECONCILE_ALIVE;
    case MEMBER_FAILED:
        return RECONCILE_FAILED;
    case MEMBER_LEFT:
        break;
    }
    return RECONCILE_LEFT;
}

/* Returns when the member's current gossip status began, or when this server became the leader if
 * that is later. A new leader does not know when the previous leader started a grace period, so it
 * starts the period again. */
static uint64_t reconcile_since_ms(const struct reconcile *reconcile, const struct member *member)
{
    return max_u64(member->changed_ms, reconcile->leader_since_ms);
}

static void reconcile_evaluate_member(struct reconcile *reconcile, const struct member *member,
                                      uint64_t now_ms, struct reconcile_member *out)
{
    const struct reconcile_limits *limits = &reconcile->options.limits;
    struct reconcile_evidence evidence = {
        .gossip_status = reconcile_gossip_status(member),
        .since_ms = duration_since_ms(reconcile_since_ms(reconcile, member), now_ms),
        .unsynced = member_tag(member, MEMBER_TAG_UNSYNCED).size > 0,
        .session_check_grace_ms = limits->session_check_grace_ms,
        .leave_ends_sessions = limits->leave_ends_sessions,
    };

    evidence.reporters = consensus_failure_reporters(reconcile->options.consensus, &member->id,
                                                     &evidence.voters, NULL);
    const struct reconcile_decision decision = reconcile_evaluate(&evidence);

    out->status = decision.status;
    out->unsynced = decision.unsynced;
    if (decision.until_ms < UINT64_MAX && now_ms + decision.until_ms < reconcile->wake_ms) {
        reconcile->wake_ms = now_ms + decision.until_ms;
    }
}

static bool reconcile_compare_view(struct reconcile *reconcile, struct store_txn *txn,
                                   struct reconcile_view *view)
{
    const struct reconcile_findings findings = {
        .context = reconcile, .say = reconcile_on_difference, .seek = reconcile_seek};
    struct consensus_peer peers[CONSENSUS_HEALTH_MAX];
    struct slice server_ids[CONSENSUS_HEALTH_MAX];

    view->server_ids = server_ids;
    view->server_count = consensus_peers(reconcile->options.consensus, peers, CONSENSUS_HEALTH_MAX);
    assert(view->server_count <= CONSENSUS_HEALTH_MAX);
    for (size_t i = 0; i < view->server_count; i++) {
        server_ids[i] = slice_from_text(peers[i].id);
    }
    const bool whole = reconcile_compare(txn, view, &findings);

    reconcile_seek_end(reconcile);
    return whole;
}

/* Compares the gossip members with the catalog and proposes corrections. Returns false if it
 * stopped at the limit of RECONCILE_PROPOSALS_MAX corrections, so that another comparison is
 * needed. */
static bool reconcile_with(struct reconcile *reconcile, struct store_txn *txn, uint64_t now_ms)
{
    const struct membership *membership = reconcile->options.membership;
    const size_t count = membership_count(membership);
    struct reconcile_member *members = calloc(count, sizeof(*members));
    char(*ids)[UUID_TEXT_BYTES + 1] = calloc(count, sizeof(*ids));
    struct reconcile_view view = {
        .datacenter = reconcile->options.datacenter,
        .now_ms = now_ms,
        .members = members,
        .orphans = &reconcile->orphans,
        .pruned = reconcile->pruned,
        .pruned_count = reconcile->pruned_count,
        .leave_ends_sessions = reconcile->options.limits.leave_ends_sessions,
        .session_check_grace_ms = reconcile->options.limits.session_check_grace_ms,
        .acls = reconcile->options.acl->enabled,
        .site = reconcile->options.acl->tokens[ACL_USE_SITE_KEY][0] != '\0',
        .context = reconcile,
        .is_live = reconcile_is_live,
        .is_synced = reconcile_is_synced,
        .is_reported = reconcile_is_reported,
    };
    bool whole = true;

    for (size_t i = 0; i < count && members != NULL && ids != NULL; i++) {
        const struct member *member = membership_at(membership, i);

        if (uuid_is_zero(&member->id)) {
            continue; /* A member without an id is a monitoring tool and has no catalog node. */
        }
        uuid_format(&member->id, ids[i]);
        struct reconcile_member *out = &members[view.member_count++];
        *out = (struct reconcile_member){
            .id = slice_from_text(ids[i]),
            .name = slice_from_text(member->name),
            .address = slice_from_text(member->address),
            .server_port = member->server_port,
        };
        reconcile_evaluate_member(reconcile, member, now_ms, out);
        if (view.acls && out->status == CATALOG_MEMBER_ALIVE && out->server_port != 0) {
            out->peer = reconcile_is_peer(reconcile, member, ids[i]);
            if (!out->peer) {
                reconcile_doubt(reconcile); /* It may be about to be added. */
            }
        }
    }
    /* This server is always a member, so the count is 0 only if memory ran out. The next comparison
     * then tries again. */
    if (view.member_count > 0) {
        whole = reconcile_compare_view(reconcile, txn, &view);
    }
    free(ids);
    free(members);
    return whole;
}

/* Returns whether this server is the leader and has no commands in flight. */
static bool reconcile_may_compare(struct reconcile *reconcile, uint64_t now_ms)
{
    const bool leads = consensus_leads_with_state(reconcile->options.consensus);
    const uint64_t leadership = consensus_leadership(reconcile->options.consensus);

    /* This server may have stepped down and resumed its term between two comparisons. */
    if (reconcile->leader_since_ms != 0 && (!leads || leadership != reconcile->leadership)) {
        reconcile_orphans_deinit(&reconcile->orphans);
        reconcile->leader_since_ms = 0;
    }
    reconcile->leadership = leadership;
    if (!leads) {
        reconcile->again = false;
        return false;
    }
    if (reconcile->leader_since_ms == 0) {
        reconcile->leader_since_ms = now_ms == 0 ? 1 : now_ms;
    }
    /* Commands that were proposed but not yet applied will change the catalog, so postpone the
     * comparison until they have completed. */
    reconcile->again = reconcile->in_flight > 0;
    return !reconcile->again;
}

/* A removed host that stops has left, and must not raise an alert as a failed member. */
static void reconcile_dismiss_removed(const struct reconcile *reconcile)
{
    struct membership *membership = reconcile->options.membership;

    for (size_t i = 0; i < membership_count(membership); i++) {
        const struct member *member = membership_at(membership, i);
        struct store_txn txn;

        if (member->status != MEMBER_FAILED) {
            continue;
        }
        store_read_begin(reconcile->options.store, &txn);
        const bool removed = consensus_member_is_removed(&txn, member);

        if (store_read_end(&txn) == STORE_OK && removed) {
            (void)membership_force_leave(membership, slice_from_text(member->name), false);
        }
    }
}

static void reconcile_all(struct reconcile *reconcile)
{
    const uint64_t now_ms = uv_now(reconcile->options.loop);
    const uint64_t start_ns = uv_hrtime();
    struct store_txn txn;

    reconcile->wake_ms = now_ms + RECONCILE_MS;
    reconcile_report_failures(reconcile, now_ms);
    reconcile->rest_ms = now_ms + RECONCILE_SHARE * (uv_hrtime() - start_ns) / NS_PER_MS;
    if (!reconcile_may_compare(reconcile, now_ms)) {
        return; /* The timer or the last pending command's result triggers the next run. */
    }
    store_read_begin(reconcile->options.store, &txn);
    reconcile->again = !reconcile_with(reconcile, &txn, now_ms);
    if (store_read_end(&txn) != STORE_OK) {
        reconcile_doubt(reconcile);
    }
    reconcile_dismiss_removed(reconcile);
    const uint64_t spent_ns = uv_hrtime() - start_ns;

    reconcile->rest_ms = now_ms + RECONCILE_SHARE * spent_ns / NS_PER_MS;
    metrics_time_ns(reconcile->options.metrics, METRIC_LEADER_RECONCILE, spent_ns);
}

/* --- scheduling, starting and stopping --- */

static void reconcile_on_timer(uv_timer_t *timer);

static void reconcile_schedule(struct reconcile *reconcile, uint64_t due_ms)
{
    const uint64_t now_ms = uv_now(reconcile->options.loop);

    due_ms = max_u64(due_ms, reconcile->rest_ms);
    (void)uv_timer_start(&reconcile->timer, reconcile_on_timer, duration_until_ms(due_ms, now_ms),
                         0);
}

static void reconcile_on_timer(uv_timer_t *timer)
{
    struct reconcile *reconcile = timer->data;

    assert(reconcile->running);
    reconcile_all(reconcile);
    /* Wait at least 1 ms, so that the event loop can poll its sockets between two runs. */
    reconcile_schedule(reconcile, reconcile->wake_ms + 1);
}

void reconcile_soon(struct reconcile *reconcile)
{
    if (reconcile->running) {
        reconcile_schedule(reconcile, 0);
    }
}

static void reconcile_add_pruned(struct reconcile *reconcile, const struct member *member)
{
    reconcile->pruned[reconcile->pruned_next] = member->id;
    reconcile->pruned_next = (reconcile->pruned_next + 1) % RECONCILE_PRUNED_MAX;
    if (reconcile->pruned_count < RECONCILE_PRUNED_MAX) {
        reconcile->pruned_count++;
    }
}

void reconcile_member_changed(struct reconcile *reconcile, const struct member *member)
{
    if (!reconcile->running) {
        return;
    }
    if (member->status == MEMBER_LEFT && !uuid_is_zero(&member->id) &&
        !reconcile_knows(reconcile, &member->id)) {
        reconcile_add_pruned(reconcile, member);
    }
    reconcile_soon(reconcile);
}

void reconcile_set_limits(struct reconcile *reconcile, const struct reconcile_limits *limits)
{
    reconcile->options.limits = *limits;
    reconcile_soon(reconcile);
}

void reconcile_start(struct reconcile *reconcile, const struct reconcile_options *options)
{
    assert(!reconcile->running);
    *reconcile = (struct reconcile){
        .options = *options, .running = true, .started_ms = uv_now(options->loop)};
    (void)uv_timer_init(options->loop, &reconcile->timer); /* uv_timer_init() cannot fail. */
    reconcile->timer.data = reconcile;
    reconcile_soon(reconcile);
}

void reconcile_stop(struct reconcile *reconcile)
{
    if (!reconcile->running) {
        return;
    }
    for (struct reconcile_proposal *it = LIST_FIRST(&reconcile->proposals); it != NULL;
         it = LIST_NEXT(it, entry)) {
        /* Detach the proposal instead of freeing it. Its result may still arrive, and
         * reconcile_on_done frees it then. */
        it->reconcile = NULL;
    }
    LIST_INIT(&reconcile->proposals);
    reconcile->running = false;
    reconcile_orphans_deinit(&reconcile->orphans);
    reconcile_orphans_deinit(&reconcile->scanned);
    uv_close((uv_handle_t *)&reconcile->timer, NULL);
}
