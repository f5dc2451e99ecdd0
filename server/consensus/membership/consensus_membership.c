/* The leader's changes to the Raft configuration, made one at a time. The leader adds new servers
 * as non-voters, removes servers that left, and carries out autopilot's promotions and removals.
 * Removals that operators request also go through this file. */

#include "server/consensus/membership/consensus_membership.h"

#include <assert.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_autopilot.h"
#include "server/consensus/membership/consensus_bootstrap.h"
#include "server/consensus/membership/consensus_majority.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/consensus/membership/consensus_servers.h"
#include "server/state/tables/site_token.h"

#define MEMBERSHIP_LOG "agent.leader"

enum {
    MEMBERSHIP_ELECTIONS = 3,
    /* shortest interval between log lines about servers of another cluster */
    MEMBERSHIP_REPEAT_MS = 60 * 1000,
};

/* --- proposing --- */

static int membership_propose(struct consensus *consensus, const struct raft_configuration *next)
{
    uint8_t bytes[RAFT_CONFIGURATION_BYTES_MAX];
    const struct raft_entry entry = {.type = RAFT_ENTRY_CONFIGURATION,
                                     .data = bytes,
                                     .size = raft_configuration_encode(next, bytes)};
    const struct raft_event event = {.type = RAFT_EVENT_PROPOSE,
                                     .now_ms = consensus_clock_ms(consensus),
                                     .entries = &entry,
                                     .entry_count = 1};
    const raft_index expected = raft_last_index(consensus->raft) + 1;

    assert(consensus->role == RAFT_LEADER);
    const int rc = consensus_step(consensus, &event);
    if (rc == RAFT_OK) {
        assert(raft_configuration(consensus->raft)->index == expected);
        assert(raft_configuration(consensus->raft)->count == next->count);
    }
    return rc;
}

static struct raft_server *membership_find_server(struct raft_configuration *configuration,
                                                  raft_id id)
{
    for (size_t i = 0; i < configuration->count; i++) {
        if (configuration->servers[i].id == id) {
            return &configuration->servers[i];
        }
    }
    return NULL;
}

int consensus_membership_remove(struct consensus *consensus, raft_id id)
{
    struct raft_configuration next = *raft_configuration(consensus->raft);
    struct raft_server *server = membership_find_server(&next, id);

    if (server == NULL || (server->voter && consensus_configuration_voters(&next) == 1)) {
        return RAFT_EINVAL;
    }
    const size_t behind = next.count - (size_t)(server - next.servers) - 1;
    memmove(server, server + 1, behind * sizeof(*server));
    next.count--;
    memset(&next.servers[next.count], 0, sizeof(next.servers[next.count]));
    assert(membership_find_server(&next, id) == NULL);
    assert(consensus_configuration_voters(&next) > 0);
    return membership_propose(consensus, &next);
}

/* --- bans --- */

void consensus_membership_ban(struct consensus *consensus, raft_id id, uint64_t now_ms)
{
    size_t slot = 0;

    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (consensus->admission.removed[i].id == id) {
            slot = i;
            break;
        }
        if (consensus->admission.removed[i].until_ms <
            consensus->admission.removed[slot].until_ms) {
            slot = i;
        }
    }
    consensus->admission.removed[slot].id = id;
    consensus->admission.removed[slot].until_ms = now_ms + CONSENSUS_BAN_MS;
}

void consensus_membership_unban(struct consensus *consensus, raft_id id)
{
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (consensus->admission.removed[i].id == id) {
            consensus->admission.removed[i].until_ms = 0;
        }
    }
}

static bool membership_is_banned(const struct consensus *consensus, raft_id id, uint64_t now_ms)
{
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (consensus->admission.removed[i].id == id &&
            now_ms < consensus->admission.removed[i].until_ms) {
            return true;
        }
    }
    return false;
}

bool consensus_member_is_removed(struct store_txn *txn, const struct member *member)
{
    return site_token_host_is_removed(txn, slice_from_text(member->name),
                                      member_tag(member, MEMBER_TAG_TOKEN));
}

/* --- changes that follow from gossip --- */

static void membership_log(const struct raft_server *server, const char *what)
{
    struct consensus_server_info info;

    (void)consensus_server_info(server, &info); /* A failure leaves `info` empty. */
    log_write(LOG_INFO, MEMBERSHIP_LOG, "%s: name=%s id=%s address=%s", what, info.name,
              uuid_text(&info.node_id).text, info.address);
}

/* Removes a server and logs `why`. Returns true if the removal was proposed or has to wait for
 * another change to commit. */
static bool membership_take_out(struct consensus *consensus, const struct raft_server *server,
                                const char *why)
{
    /* Copy the server for the log line, because the removal invalidates `server`. */
    const struct raft_server copy = *server;
    const int rc = consensus_membership_remove(consensus, server->id);

    if (rc == RAFT_OK) {
        membership_log(&copy, why);
    }
    return rc != RAFT_EINVAL;
}

static bool membership_is_pruned(const struct consensus *consensus, raft_id id)
{
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (consensus->admission.pruned[i] == id) {
            return true;
        }
    }
    return false;
}

void consensus_member_changed(struct consensus *consensus, const struct member *member)
{
    struct consensus_admission *admission = &consensus->admission;
    const raft_id id = peers_id(&member->id);
    size_t count = 0;

    if (consensus->stopping || consensus->membership == NULL || member->server_port == 0) {
        return;
    }
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    const bool pruned = member->status == MEMBER_LEFT && consensus_member(consensus, id) == NULL;
    raft_id ids[RAFT_SERVERS_MAX] = {0};

    /* Rebuilding the list also drops the servers that have been removed since. */
    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id server = configuration->servers[i].id;

        if (server == id ? pruned : membership_is_pruned(consensus, server)) {
            ids[count++] = server;
        }
    }
    memcpy(admission->pruned, ids, sizeof(ids));
}

static bool membership_responds(const struct consensus *consensus, raft_id id)
{
    return peers_is_up(consensus->peers, id) &&
           consensus_peer_status_is_recent(consensus, consensus_peer_status_of(consensus, id));
}

/* Returns a server that has left the cluster and should be removed, or 0. The leader does not
 * remove itself here; consensus_resign does that. A server that still responds stays, because
 * blocked gossip may have missed its return. With ACLs, a forged leave must not remove one that
 * merely restarts. */
static raft_id membership_find_left(struct consensus *consensus)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);

    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];
        const struct member *member = consensus_member(consensus, server->id);
        const bool left = member != NULL ? member->status == MEMBER_LEFT
                                         : membership_is_pruned(consensus, server->id);

        if (left && server->id != consensus->id && !membership_responds(consensus, server->id) &&
            (consensus_acl_restrictions(consensus) == 0 ||
             consensus_autopilot_is_dead(consensus, server->id))) {
            return server->id;
        }
    }
    return 0;
}

/* Removes one server that has left the cluster. It may be only restarting or paused, and the site
 * then needs its vote to recover. Returns true if no other change may be proposed now. */
static bool membership_remove_left(struct consensus *consensus)
{
    struct consensus_admission *admission = &consensus->admission;
    const raft_id id = membership_find_left(consensus);

    if (id != admission->left_id) {
        admission->left_id = id;
        admission->left_probe = (struct consensus_majority_probe){0};
    }
    if (id == 0) {
        return false;
    }
    const enum consensus_majority majority =
        consensus_majority_without(consensus, id, &admission->left_probe);

    return majority == MAJORITY_UNKNOWN ||
           (majority == MAJORITY_REMAINS &&
            membership_take_out(consensus, consensus_server(consensus, id),
                                "removing a server that left"));
}

/* Proposes a server's new name or address. Returns false if the configuration is already up to
 * date. */
static bool membership_update(struct consensus *consensus, const struct member *member,
                              const char *endpoint)
{
    struct raft_configuration next = *raft_configuration(consensus->raft);
    struct raft_server *server = membership_find_server(&next, peers_id(&member->id));
    const struct raft_server before = *server;

    consensus_server_set_info(server, &member->id, member->name, endpoint);
    if (server->info_size == before.info_size &&
        memcmp(server->info, before.info, before.info_size) == 0) {
        return false;
    }
    if (membership_propose(consensus, &next) == RAFT_OK) {
        membership_log(server, "updating the name or address of a server");
    }
    return true;
}

/* Removes an old server at whose address the new server `id` has responded. */
static bool membership_remove_namesake(struct consensus *consensus, raft_id id,
                                       const char *endpoint)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);

    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];
        struct consensus_server_info info;

        if (server->id == id || server->id == consensus->id ||
            !consensus_server_info(server, &info) || strcmp(info.address, endpoint) != 0) {
            continue;
        }
        if (membership_take_out(consensus, server, "removing a server with duplicate address")) {
            return true;
        }
    }
    return false;
}

/* Returns whether a server outside the configuration might belong to another cluster. The server
 * may have bootstrapped its own cluster, or its data_dir may come from an old cluster. Its log
 * would then have the same indexes and terms as ours, but different entries. If we added the
 * server, it would keep those entries, and its state would differ from ours permanently.
 *
 * A server that was removed from this cluster reports that it has no leader. A server of another
 * cluster reports the same during an election. To tell them apart, a server with Raft state must
 * have no leader for MEMBERSHIP_ELECTIONS election timeouts before we add it. Consul refuses only a
 * second server in bootstrap mode, and does not wait.
 *
 * A server with our cluster ID can have another leader only after a recovery with peers.json. Its
 * wait ignores raft_multiplier, because it cannot serve its own clients until it has been added. */
static bool membership_is_foreign(struct consensus *consensus, const struct member *member,
                                  uint64_t now_ms)
{
    const raft_id id = peers_id(&member->id);
    const uint64_t multiplier =
        peers_is_same_cluster(consensus->peers, id) ? 1 : consensus->options.raft_multiplier;
    const uint64_t elections_ms = MEMBERSHIP_ELECTIONS * CONSENSUS_ELECTION_MS * multiplier;
    const struct consensus_peer_status *peer_status = consensus_peer_status_of(consensus, id);

    if (!consensus_peer_status_is_recent(consensus, peer_status) ||
        peer_status->status.terminating) {
        /* The server has sent no recent status, or only that of a process that was stopping. Assume
         * for now that it may belong to another cluster. */
        return true;
    }
    if (!peer_status->status.led) {
        const uint64_t gossip_now_ms = uv_now(consensus->options.loop);

        return !peer_status->status.catching_up &&
               (duration_since_ms(member->changed_ms, gossip_now_ms) < elections_ms ||
                duration_since_ms(peer_status->led_changed_ms, now_ms) < elections_ms);
    }
    if (now_ms == consensus->admission.foreign_logged_ms ||
        duration_since_ms(consensus->admission.foreign_logged_ms, now_ms) >= MEMBERSHIP_REPEAT_MS) {
        log_write(LOG_ERROR, MEMBERSHIP_LOG,
                  "refusing to add a server that has a leader of its own: it belongs to another "
                  "cluster; see docs/how-to/recovery.md#two-sets-of-servers: name=%s address=%s",
                  member->name, member->address);
        /* This rate-limits the log line. The condition above also accepts foreign_logged_ms ==
         * now_ms, so that one pass over the members logs every server of another cluster, not only
         * the first. */
        consensus->admission.foreign_logged_ms = now_ms;
    }
    return true;
}

static bool membership_refuses_removed(struct consensus *consensus, const struct member *member,
                                       uint64_t now_ms)
{
    struct store_txn txn;

    store_read_begin(consensus->store, &txn);
    const bool removed = consensus_member_is_removed(&txn, member);

    if (store_read_end(&txn) != STORE_OK) {
        return true; /* The next pass over the members tries again. */
    }
    if (removed && now_ms >= consensus->admission.removed_log_ms) {
        log_write(LOG_WARN, MEMBERSHIP_LOG,
                  "refusing to add a server that was removed from the site; stop it, or give it "
                  "new files with `proconsul site add`: name=%s address=%s",
                  member->name, member->address);
        consensus->admission.removed_log_ms = now_ms + MEMBERSHIP_REPEAT_MS;
    }
    return removed;
}

static bool membership_add(struct consensus *consensus, const struct member *member,
                           const char *endpoint)
{
    struct raft_configuration next = *raft_configuration(consensus->raft);

    assert(!member->self);
    assert(membership_find_server(&next, peers_id(&member->id)) == NULL);
    if (next.count == RAFT_SERVERS_MAX) {
        if (!consensus->admission.too_many_logged) {
            log_write(LOG_ERROR, MEMBERSHIP_LOG, "too many servers (limit %d), not adding: name=%s",
                      RAFT_SERVERS_MAX, member->name);
        }
        consensus->admission.too_many_logged = true;
        return false;
    }
    struct raft_server *server =
        consensus_configuration_add(&next, &member->id, member->name, endpoint);
    server->voter = false;
    if (membership_propose(consensus, &next) == RAFT_OK) {
        membership_log(server, "adding a server as a non-voter");
        consensus->admission.too_many_logged = false;
    }
    return true;
}

static bool membership_alive(struct consensus *consensus, const struct member *member,
                             uint64_t now_ms)
{
    const raft_id id = peers_id(&member->id);
    char endpoint[96];

    link_endpoint(endpoint, sizeof(endpoint), member->address, member->server_port);
    /* Any member can gossip about a server. Only our outgoing link verifies its certificate. */
    if (!member->self && !peers_confirms(consensus->peers, id, member->name, endpoint)) {
        return false;
    }
    if (consensus_server(consensus, id) != NULL) {
        return membership_update(consensus, member, endpoint);
    }
    if (member->self || membership_is_banned(consensus, id, now_ms) ||
        membership_refuses_removed(consensus, member, now_ms) ||
        membership_is_foreign(consensus, member, now_ms)) {
        return false;
    }
    return membership_remove_namesake(consensus, id, endpoint) ||
           membership_add(consensus, member, endpoint);
}

static bool membership_members(struct consensus *consensus, uint64_t now_ms)
{
    const struct membership *membership = consensus->membership;

    for (size_t i = 0; i < membership_server_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        if (member->status == MEMBER_ALIVE && member->server_port != 0 &&
            membership_alive(consensus, member, now_ms)) {
            return true;
        }
    }
    return false;
}

/* --- changes that autopilot decides --- */

static bool membership_promote(struct consensus *consensus, uint64_t now_ms)
{
    struct raft_configuration next = *raft_configuration(consensus->raft);
    const raft_id id = consensus_autopilot_promotion(consensus, now_ms);
    struct raft_server *server = membership_find_server(&next, id);
    const struct consensus_peer_status *peer_status = consensus_peer_status_of(consensus, id);

    /* The server may have restarted without its log since autopilot's last health check. */
    if (server == NULL || (peer_status != NULL && peer_status->status.catching_up)) {
        return false;
    }
    assert(!server->voter);
    server->voter = true;
    if (membership_propose(consensus, &next) == RAFT_OK) {
        membership_log(server, "promoting a server to voter");
    }
    return true;
}

static bool membership_prune(struct consensus *consensus, uint64_t now_ms)
{
    const raft_id id = consensus_autopilot_removal(consensus, now_ms);
    const struct raft_server *server = consensus_server(consensus, id);
    const struct member *member = consensus_member(consensus, id);

    if (server == NULL) {
        return false;
    }
    assert(id != consensus->id); /* Autopilot never removes the leader. */
    if (member != NULL && member->status == MEMBER_FAILED) {
        /* As in Consul, the server leaves the gossip pool. Its removal must not wait for
         * membership_remove_left, because the site could lose another voter meanwhile. */
        membership_log(server, "attempting removal of a failed server");
        (void)membership_force_leave(consensus->membership, slice_from_text(member->name), false);
    }
    return membership_take_out(consensus, server,
                               "removing a server that is dead or has lost its Raft log");
}

static void membership_prune_terminated(struct consensus *consensus)
{
    const struct member *member = consensus_autopilot_terminated(consensus);

    if (member != NULL) {
        log_write(LOG_INFO, MEMBERSHIP_LOG,
                  "marking a removed server as left, because it has not returned: name=%s",
                  member->name);
        (void)membership_force_leave(consensus->membership, slice_from_text(member->name), false);
    }
}

/* --- periodic work --- */

/* Returns whether the Raft core can accept a configuration change now. */
static bool membership_is_ready(const struct consensus *consensus)
{
    return consensus_leader_is_ready(consensus) && raft_transfer_target(consensus->raft) == 0 &&
           raft_configuration(consensus->raft)->index <= raft_commit_index(consensus->raft);
}

bool consensus_membership_demote(struct consensus *consensus, raft_id id)
{
    struct raft_configuration next = *raft_configuration(consensus->raft);
    struct raft_server *server = membership_find_server(&next, id);

    if (!membership_is_ready(consensus) || server == NULL || id == consensus->id) {
        return false;
    }
    if (!server->voter) {
        return true;
    }
    server->voter = false;
    if (membership_propose(consensus, &next) == RAFT_OK) {
        membership_log(server, "demoting a server with unusable files to non-voter");
    }
    return false;
}

void consensus_membership_sweep(struct consensus *consensus, uint64_t now_ms)
{
    consensus_bootstrap_forget(consensus);
    if (!membership_is_ready(consensus)) {
        return;
    }
    /* Propose at most one configuration change per call. In order of priority: remove a server that
     * left, add or update a server, promote a non-voter, remove a dead server. */
    if (membership_remove_left(consensus) || membership_members(consensus, now_ms) ||
        membership_promote(consensus, now_ms)) {
        return;
    }
    (void)membership_prune(consensus, now_ms);
    membership_prune_terminated(consensus);
}
