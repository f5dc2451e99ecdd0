/* Keeps one ACL policy for the whole cluster, although each server has its own configuration.
 *
 * The leader decides the cluster's restrictions (enum acl_restriction). It adds those of its own
 * configuration, and it drops one only when every server has reported a configuration without it.
 * A misconfigured server therefore cannot open the cluster, not even by winning an election. A
 * follower with stricter settings enforces them only itself, so that it cannot lock every client
 * out.
 *
 * Each server enforces the cluster's restrictions in addition to its own. It also saves them in a
 * file, because after a restart it serves stale reads before it hears from a leader. The Raft log
 * is not used for this, because a server that replays the log would serve the data that precedes
 * the command. */

#include "server/replica/replica_acl.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>

#include "server/base/file.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/replica/membership/replica_operator.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_read.h"
#include "server/replica/replica_write.h"
#include "server/state/tables/acl.h"

#define ACL_FILE "acl-policy"
#define ACL_LOG "agent.server.acl"

enum { ACL_WARN_MS = 60 * 1000 }; /* how often a warning about weaker settings is repeated */

/* --- the file --- */

int replica_acl_open(struct replica *replica, struct errmsg *err)
{
    struct buffer content = {0};
    char path[PATH_MAX];

    if (replica->options.data_dir == NULL) {
        return 0;
    }
    (void)snprintf(path, sizeof(path), "%s/raft/" ACL_FILE, replica->options.data_dir);
    const int error = file_read(path, 1, &content);

    if (error == 0 && content.size == 1) {
        replica->acl.cluster = (uint8_t)content.data[0];
    }
    buffer_deinit(&content);
    errno = error;
    return error == 0 || error == ENOENT
               ? 0
               : errmsg_set_errno(err, STORE_EIO, "cannot read %.300s", path);
}

static void acl_save(struct replica *replica)
{
    char directory[PATH_MAX];

    if (replica->options.data_dir == NULL) {
        return;
    }
    (void)snprintf(directory, sizeof(directory), "%s/raft", replica->options.data_dir);
    file_queue_replace(replica->files, directory, ACL_FILE,
                       slice_from((const char *)&replica->acl.cluster, 1));
}

/* --- agreeing on the restrictions --- */

uint8_t replica_acl_restrictions(const struct replica *replica)
{
    return replica->options.acl_restrictions | replica->acl.cluster;
}

bool replica_acl_is_known(const struct replica *replica)
{
    return replica->acl.confirmed || replica->apply.index > 0 || replica->rebuild.last_index > 0;
}

static void acl_set(struct replica *replica, uint8_t cluster)
{
    const uint8_t before = replica_acl_restrictions(replica);

    if (cluster == replica->acl.cluster) {
        return;
    }
    replica->acl.cluster = cluster;
    replica->acl.warn_ms = 0;
    acl_save(replica);
    replica_acl_announce(replica, 0);
    if (replica_acl_restrictions(replica) != before && replica->options.on_acl_changed != NULL) {
        replica->options.on_acl_changed(replica->options.context);
    }
    /* The requests that wait for this server's first leader were admitted under settings that were
     * weaker than the cluster's, and the leader does not authorize them again. */
    if (!replica->acl.confirmed && (replica_acl_restrictions(replica) & ~before) != 0) {
        replica_write_drop_queued(replica);
        replica_read_drop_waiting(replica);
        replica_operator_drop_queued(replica);
    }
}

void replica_acl_announce(struct replica *replica, raft_id to)
{
    const uint8_t message[] = {replica->options.acl_restrictions, replica->acl.cluster};

    const struct slice payload = slice_from((const char *)message, sizeof(message));

    /* A lost frame is sent again with the next peer status. */
    if (to == 0) {
        peers_send_all(replica->peers, MESSAGE_ACL, payload);
    } else {
        (void)peers_send(replica->peers, to, MESSAGE_ACL, payload);
    }
}

void replica_acl_hear(struct replica *replica, struct replica_peer_status *peer,
                      struct slice payload)
{
    if (payload.size < 2) {
        return;
    }
    const uint8_t configured = (uint8_t)payload.data[0], cluster = (uint8_t)payload.data[1];

    if (!peer->knows_acl || peer->acl_restrictions != configured) {
        replica->acl.warn_ms = 0;
    }
    peer->knows_acl = true;
    peer->acl_restrictions = configured;
    if (peer->id == replica->leader) {
        acl_set(replica, cluster);
        replica->acl.confirmed = true;
    } else if (replica->leader == 0 || replica->role == RAFT_LEADER) {
        /* This server may have missed the last leader's decision. A leader accepts only what the
         * peer is also configured with, so that it does not take back what it has just dropped. */
        acl_set(replica,
                replica->acl.cluster | (replica->leader == 0 ? cluster : cluster & configured));
    }
}

/* Returns the restrictions that any server in the Raft configuration may be configured with. */
static uint8_t acl_configured_anywhere(const struct replica *replica)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    uint8_t any = replica->options.acl_restrictions;

    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id id = configuration->servers[i].id;
        const struct replica_peer_status *peer = replica_peer_status_of(replica, id);

        if (id != replica->id) {
            any |= peer != NULL && peer->knows_acl ? peer->acl_restrictions : UINT8_MAX;
        }
    }
    return any;
}

/* --- warnings --- */

static void acl_warn(const struct replica *replica, const char *server, uint8_t configured)
{
    struct buffer keys = {0};

    acl_put_restrictions(&keys, replica->acl.cluster & (uint8_t)~configured);
    if (keys.size > 0) {
        log_write(LOG_WARN, ACL_LOG,
                  "a server's ACL settings are weaker than the cluster's, so it enforces the "
                  "cluster's; configure all servers alike: server=%s keys=%.*s",
                  server, (int)keys.size, keys.data);
    }
    buffer_deinit(&keys);
}

static void acl_warn_of_followers(const struct replica *replica)
{
    struct replica_peer peers[RAFT_SERVERS_MAX];
    const size_t count = replica_peers(replica, peers, RAFT_SERVERS_MAX);
    struct uuid id;

    for (size_t i = 0; i < count; i++) {
        const struct replica_peer_status *peer =
            uuid_parse(slice_from_text(peers[i].id), &id)
                ? replica_peer_status_of(replica, peers_id(&id))
                : NULL;

        if (peer != NULL && peer->knows_acl) {
            acl_warn(replica, peers[i].name, peer->acl_restrictions);
        }
    }
}

void replica_acl_sweep(struct replica *replica, uint64_t now_ms)
{
    const bool leads = replica->role == RAFT_LEADER;
    const uint64_t configuration = raft_configuration(replica->raft)->index;

    if (leads) {
        acl_set(replica, replica->options.acl_restrictions |
                             (replica->acl.cluster & acl_configured_anywhere(replica)));
        replica->acl.confirmed = true;
    }
    if (replica->leader == 0 ||
        (now_ms < replica->acl.warn_ms && configuration == replica->acl.warned_configuration)) {
        return;
    }
    replica->acl.warn_ms = now_ms + ACL_WARN_MS;
    replica->acl.warned_configuration = configuration;
    acl_warn(replica, replica->options.self.name, replica->options.acl_restrictions);
    if (leads) {
        acl_warn_of_followers(replica);
    }
}
