/* The leader's changes to the Raft configuration, made one at a time. The leader adds new servers
 * as non-voters, removes servers that left, and carries out autopilot's promotions and removals.
 * Removals that operators request also go through this file. */

#include "server/replica/membership/replica_membership.h"

#include <assert.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/replica/membership/replica_autopilot.h"
#include "server/replica/membership/replica_bootstrap.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/replica_internal.h"
#include "server/state/tables/site_token.h"

#define MEMBERSHIP_LOG "agent.leader"

enum {
    MEMBERSHIP_ELECTIONS = 3,
    /* shortest interval between log lines about servers of another cluster */
    MEMBERSHIP_REPEAT_MS = 60 * 1000,
};

const struct member *replica_member(const struct replica *replica, raft_id id)
{
    const struct membership *membership = replica->membership;

    for (size_t i = 0; i < membership_server_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        if (peers_id(&member->id) == id) {
            return member;
        }
    }
    return NULL;
}

/* --- proposing --- */

static int membership_propose(struct replica *replica, const struct raft_configuration *next)
{
    uint8_t bytes[RAFT_CONFIGURATION_BYTES_MAX];
    const struct raft_entry entry = {.type = RAFT_ENTRY_CONFIGURATION,
                                     .data = bytes,
                                     .size = raft_configuration_encode(next, bytes)};
    const struct raft_event event = {.type = RAFT_EVENT_PROPOSE,
                                     .now_ms = replica_clock_ms(replica),
                                     .entries = &entry,
                                     .entry_count = 1};
    const raft_index expected = raft_last_index(replica->raft) + 1;

    assert(replica->role == RAFT_LEADER);
    const int rc = replica_step(replica, &event);
    if (rc == RAFT_OK) {
        assert(raft_configuration(replica->raft)->index == expected);
        assert(raft_configuration(replica->raft)->count == next->count);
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

static size_t membership_voters(const struct raft_configuration *configuration)
{
    size_t voters = 0;

    for (size_t i = 0; i < configuration->count; i++) {
        voters += configuration->servers[i].voter ? 1 : 0;
    }
    return voters;
}

int replica_membership_remove(struct replica *replica, raft_id id)
{
    struct raft_configuration next = *raft_configuration(replica->raft);
    struct raft_server *server = membership_find_server(&next, id);

    if (server == NULL || (server->voter && membership_voters(&next) == 1)) {
        return RAFT_EINVAL;
    }
    const size_t behind = next.count - (size_t)(server - next.servers) - 1;
    memmove(server, server + 1, behind * sizeof(*server));
    next.count--;
    memset(&next.servers[next.count], 0, sizeof(next.servers[next.count]));
    assert(membership_find_server(&next, id) == NULL);
    assert(membership_voters(&next) > 0);
    return membership_propose(replica, &next);
}

/* --- bans --- */

void replica_membership_ban(struct replica *replica, raft_id id, uint64_t now_ms)
{
    size_t slot = 0;

    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (replica->admission.removed[i].id == id) {
            slot = i;
            break;
        }
        if (replica->admission.removed[i].until_ms < replica->admission.removed[slot].until_ms) {
            slot = i;
        }
    }
    replica->admission.removed[slot].id = id;
    replica->admission.removed[slot].until_ms = now_ms + REPLICA_BAN_MS;
}

void replica_membership_unban(struct replica *replica, raft_id id)
{
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (replica->admission.removed[i].id == id) {
            replica->admission.removed[i].until_ms = 0;
        }
    }
}

static bool membership_is_banned(const struct replica *replica, raft_id id, uint64_t now_ms)
{
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (replica->admission.removed[i].id == id &&
            now_ms < replica->admission.removed[i].until_ms) {
            return true;
        }
    }
    return false;
}

bool replica_member_is_removed(const struct replica *replica, const struct member *member)
{
    struct store_txn txn;

    if (store_read_begin(replica->store, &txn) != STORE_OK) {
        return false;
    }
    const bool removed = site_token_host_is_removed(&txn, slice_from_text(member->name),
                                                    member_tag(member, MEMBER_TAG_TOKEN));

    store_read_end(&txn);
    return removed;
}

/* --- changes that follow from gossip --- */

static void membership_log(const struct raft_server *server, const char *what)
{
    struct replica_server_info info;
    char id[UUID_TEXT_BYTES + 1];

    (void)replica_server_info(server, &info); /* A failure leaves `info` empty. */
    uuid_format(&info.node_id, id);
    log_write(LOG_INFO, MEMBERSHIP_LOG, "%s: name=%s id=%s address=%s", what, info.name, id,
              info.address);
}

/* Removes a server and logs `why`. Returns true if the removal was proposed or has to wait for
 * another change to commit. */
static bool membership_take_out(struct replica *replica, const struct raft_server *server,
                                const char *why)
{
    /* Copy the server for the log line, because the removal invalidates `server`. */
    const struct raft_server copy = *server;
    const int rc = replica_membership_remove(replica, server->id);

    if (rc == RAFT_OK) {
        membership_log(&copy, why);
    }
    return rc != RAFT_EINVAL;
}

static bool membership_is_pruned(const struct replica *replica, raft_id id)
{
    for (size_t i = 0; i < RAFT_SERVERS_MAX; i++) {
        if (replica->admission.pruned[i] == id) {
            return true;
        }
    }
    return false;
}

void replica_member_changed(struct replica *replica, const struct member *member)
{
    struct replica_admission *admission = &replica->admission;
    const raft_id id = peers_id(&member->id);
    size_t count = 0;

    if (replica->stopping || replica->membership == NULL || member->server_port == 0) {
        return;
    }
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    const bool pruned = member->status == MEMBER_LEFT && replica_member(replica, id) == NULL;
    raft_id ids[RAFT_SERVERS_MAX] = {0};

    /* Rebuilding the list also drops the servers that have been removed since. */
    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id server = configuration->servers[i].id;

        if (server == id ? pruned : membership_is_pruned(replica, server)) {
            ids[count++] = server;
        }
    }
    memcpy(admission->pruned, ids, sizeof(ids));
}

static bool membership_responds(const struct replica *replica, raft_id id)
{
    return peers_is_up(replica->peers, id) &&
           replica_peer_status_is_recent(replica, replica_peer_status_of(replica, id));
}

/* Removes one server that has left the cluster. The leader does not remove itself here;
 * replica_leave does that. A server that still responds stays, because blocked gossip may have
 * missed its return. With ACLs, a forged leave must not remove one that merely restarts. */
static bool membership_remove_left(struct replica *replica)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);

    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];
        const struct member *member = replica_member(replica, server->id);
        const bool left = member != NULL ? member->status == MEMBER_LEFT
                                         : membership_is_pruned(replica, server->id);

        if (left && server->id != replica->id && !membership_responds(replica, server->id) &&
            (replica_acl_restrictions(replica) == 0 ||
             replica_autopilot_is_dead(replica, server->id)) &&
            membership_take_out(replica, server, "removing a server that left")) {
            return true;
        }
    }
    return false;
}

/* Proposes a server's new name or address. Returns false if the configuration is already up to
 * date. */
static bool membership_update(struct replica *replica, const struct member *member,
                              const char *endpoint)
{
    struct raft_configuration next = *raft_configuration(replica->raft);
    struct raft_server *server = membership_find_server(&next, peers_id(&member->id));
    const struct raft_server before = *server;

    replica_server_set_info(server, &member->id, member->name, endpoint);
    if (server->info_size == before.info_size &&
        memcmp(server->info, before.info, before.info_size) == 0) {
        return false;
    }
    if (membership_propose(replica, &next) == RAFT_OK) {
        membership_log(server, "updating the name or address of a server");
    }
    return true;
}

/* Removes an old server at whose address the new server `id` has responded. */
static bool membership_remove_namesake(struct replica *replica, raft_id id, const char *endpoint)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);

    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];
        struct replica_server_info info;

        if (server->id == id || server->id == replica->id || !replica_server_info(server, &info) ||
            strcmp(info.address, endpoint) != 0) {
            continue;
        }
        if (membership_take_out(replica, server, "removing a server with duplicate address")) {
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
static bool membership_is_foreign(struct replica *replica, const struct member *member,
                                  uint64_t now_ms)
{
    const raft_id id = peers_id(&member->id);
    const uint64_t multiplier =
        peers_is_same_cluster(replica->peers, id) ? 1 : replica->options.raft_multiplier;
    const uint64_t elections_ms = MEMBERSHIP_ELECTIONS * REPLICA_ELECTION_MS * multiplier;
    const struct replica_peer_status *peer_status = replica_peer_status_of(replica, id);

    if (!replica_peer_status_is_recent(replica, peer_status)) {
        /* The server has sent no recent status, so assume for now that it may belong to another
         * cluster. */
        return true;
    }
    if (!peer_status->status.led) {
        return !peer_status->status.catching_up &&
               (duration_since_ms(member->changed_ms, now_ms) < elections_ms ||
                duration_since_ms(peer_status->led_changed_ms, now_ms) < elections_ms);
    }
    if (now_ms == replica->admission.foreign_logged_ms ||
        duration_since_ms(replica->admission.foreign_logged_ms, now_ms) >= MEMBERSHIP_REPEAT_MS) {
        log_write(LOG_ERROR, MEMBERSHIP_LOG,
                  "refusing to add a server that has a leader of its own: it belongs to another "
                  "cluster; see docs/how-to/recovery.md#two-sets-of-servers: name=%s address=%s",
                  member->name, member->address);
        /* This rate-limits the log line. The condition above also accepts foreign_logged_ms ==
         * now_ms, so that one pass over the members logs every server of another cluster, not only
         * the first. */
        replica->admission.foreign_logged_ms = now_ms;
    }
    return true;
}

static bool membership_refuses_removed(struct replica *replica, const struct member *member,
                                       uint64_t now_ms)
{
    const bool removed = replica_member_is_removed(replica, member);

    if (removed && now_ms >= replica->admission.removed_log_ms) {
        log_write(LOG_WARN, MEMBERSHIP_LOG,
                  "refusing to add a server that was removed from the site; stop it, or give it "
                  "new files with `proconsul site add`: name=%s address=%s",
                  member->name, member->address);
        replica->admission.removed_log_ms = now_ms + MEMBERSHIP_REPEAT_MS;
    }
    return removed;
}

static bool membership_add(struct replica *replica, const struct member *member,
                           const char *endpoint)
{
    struct raft_configuration next = *raft_configuration(replica->raft);

    assert(!member->self);
    assert(membership_find_server(&next, peers_id(&member->id)) == NULL);
    if (next.count == RAFT_SERVERS_MAX) {
        if (!replica->admission.too_many_logged) {
            log_write(LOG_ERROR, MEMBERSHIP_LOG, "too many servers (limit %d), not adding: name=%s",
                      RAFT_SERVERS_MAX, member->name);
        }
        replica->admission.too_many_logged = true;
        return false;
    }
    struct raft_server *server =
        replica_configuration_add(&next, &member->id, member->name, endpoint);
    server->voter = false;
    if (membership_propose(replica, &next) == RAFT_OK) {
        membership_log(server, "adding a server as a non-voter");
        replica->admission.too_many_logged = false;
    }
    return true;
}

static bool membership_alive(struct replica *replica, const struct member *member, uint64_t now_ms)
{
    const raft_id id = peers_id(&member->id);
    char endpoint[96];

    link_endpoint(endpoint, sizeof(endpoint), member->address, member->server_port);
    /* Any member can gossip about a server. Only our outgoing link verifies its certificate. */
    if (!member->self && !peers_confirms(replica->peers, id, member->name, endpoint)) {
        return false;
    }
    if (replica_server(replica, id) != NULL) {
        return membership_update(replica, member, endpoint);
    }
    if (member->self || membership_is_banned(replica, id, now_ms) ||
        membership_refuses_removed(replica, member, now_ms) ||
        membership_is_foreign(replica, member, now_ms)) {
        return false;
    }
    return membership_remove_namesake(replica, id, endpoint) ||
           membership_add(replica, member, endpoint);
}

static bool membership_members(struct replica *replica, uint64_t now_ms)
{
    const struct membership *membership = replica->membership;

    for (size_t i = 0; i < membership_server_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        if (member->status == MEMBER_ALIVE && member->server_port != 0 &&
            membership_alive(replica, member, now_ms)) {
            return true;
        }
    }
    return false;
}

/* --- changes that autopilot decides --- */

static bool membership_promote(struct replica *replica, uint64_t now_ms)
{
    struct raft_configuration next = *raft_configuration(replica->raft);
    const raft_id id = replica_autopilot_promotion(replica, now_ms);
    struct raft_server *server = membership_find_server(&next, id);
    const struct replica_peer_status *peer_status = replica_peer_status_of(replica, id);

    /* The server may have restarted without its log since autopilot's last health check. */
    if (server == NULL || (peer_status != NULL && peer_status->status.catching_up)) {
        return false;
    }
    assert(!server->voter);
    server->voter = true;
    if (membership_propose(replica, &next) == RAFT_OK) {
        membership_log(server, "promoting a server to voter");
    }
    return true;
}

static bool membership_prune(struct replica *replica, uint64_t now_ms)
{
    const raft_id id = replica_autopilot_removal(replica, now_ms);
    const struct raft_server *server = replica_server(replica, id);
    const struct member *member = replica_member(replica, id);

    if (server == NULL) {
        return false;
    }
    assert(id != replica->id); /* Autopilot never removes the leader. */
    if (member != NULL && member->status == MEMBER_FAILED) {
        /* As in Consul, do not remove the failed server directly, but force it to leave the gossip
         * pool. membership_remove_left later sees that it has left, and removes it from the Raft
         * configuration. */
        membership_log(server, "attempting removal of a failed server");
        (void)membership_force_leave(replica->membership, slice_from_text(member->name), false);
        return true;
    }
    return membership_take_out(replica, server,
                               "removing a server that is dead or has lost its Raft log");
}

/* --- periodic work --- */

/* Returns whether the Raft core can accept a configuration change now. */
static bool membership_is_ready(const struct replica *replica)
{
    return replica->role == RAFT_LEADER && replica->sessions.timers_term == replica->term &&
           raft_transfer_target(replica->raft) == 0 &&
           raft_configuration(replica->raft)->index <= raft_commit_index(replica->raft);
}

bool replica_membership_demote(struct replica *replica, raft_id id)
{
    struct raft_configuration next = *raft_configuration(replica->raft);
    struct raft_server *server = membership_find_server(&next, id);

    if (!membership_is_ready(replica) || server == NULL || id == replica->id) {
        return false;
    }
    if (!server->voter) {
        return true;
    }
    server->voter = false;
    if (membership_propose(replica, &next) == RAFT_OK) {
        membership_log(server, "demoting a server with unusable files to non-voter");
    }
    return false;
}

void replica_membership_sweep(struct replica *replica, uint64_t now_ms)
{
    replica_bootstrap_forget(replica);
    if (!membership_is_ready(replica)) {
        return;
    }
    /* Propose at most one configuration change per call. In order of priority: remove a server that
     * left, add or update a server, promote a non-voter, remove a dead server. */
    if (membership_remove_left(replica) || membership_members(replica, now_ms) ||
        membership_promote(replica, now_ms)) {
        return;
    }
    (void)membership_prune(replica, now_ms);
}
