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
 * the command.
 *
 * A server that cannot read that file enforces all restrictions, until it leads or hears from a
 * server that has a leader. It neither announces nor saves this assumption, which would close an
 * open cluster. */

#include "server/consensus/consensus_acl.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "server/base/file.h"
#include "server/base/file_queue.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_read.h"
#include "server/consensus/consensus_write.h"
#include "server/consensus/membership/consensus_announce.h"
#include "server/consensus/membership/consensus_operator.h"
#include "server/consensus/membership/consensus_peer_lookup.h"
#include "server/state/tables/acl.h"

#define ACL_FILE "acl-policy"
#define ACL_LOG "agent.server.acl"

enum { ACL_WARN_MS = 60 * 1000 }; /* how often a warning about weaker settings is repeated */

/* --- the file --- */

/* Sets `*saved` to the restrictions in the file, or to 0 if there is no file. Returns false if the
 * file is unreadable. */
static bool acl_read(const struct consensus *consensus, uint8_t *saved)
{
    struct buffer content = {0};
    char path[PATH_MAX];
    const int error = file_read(consensus_path(consensus, "raft/" ACL_FILE, path), 1, &content);

    *saved = 0;
    if (error == 0 && content.size == 1) {
        *saved = (uint8_t)content.data[0];
    }
    buffer_deinit(&content);
    if (error != 0 && error != ENOENT) {
        log_write(LOG_WARN, ACL_LOG,
                  "cannot read %s, so this server enforces the strictest ACL settings until it has "
                  "learned the cluster's; check the disk: %s",
                  path, strerror(error));
        return false;
    }
    return true;
}

void consensus_acl_open(struct consensus *consensus)
{
    if (consensus->options.data_dir != NULL) {
        consensus->acl.unknown = !acl_read(consensus, &consensus->acl.cluster);
    }
}

static void acl_save(struct consensus *consensus)
{
    char directory[PATH_MAX];

    if (consensus->options.data_dir == NULL || consensus->acl.unknown) {
        return;
    }
    (void)snprintf(directory, sizeof(directory), "%s/raft", consensus->options.data_dir);
    file_queue_replace(consensus->files, directory, ACL_FILE,
                       slice_from((const char *)&consensus->acl.cluster, 1));
}

/* --- agreeing on the restrictions --- */

bool consensus_acl_is_known(const struct consensus *consensus)
{
    return consensus->acl.confirmed || consensus->apply.index > 0 ||
           consensus->rebuild.last_index > 0;
}

static void acl_set(struct consensus *consensus, uint8_t cluster)
{
    const uint8_t before = consensus_acl_restrictions(consensus);

    if (cluster == consensus->acl.cluster) {
        return;
    }
    consensus->acl.cluster = cluster;
    consensus->acl.warn_ms = 0;
    acl_save(consensus);
    consensus_acl_announce(consensus, 0);
    if (consensus_acl_restrictions(consensus) != before &&
        consensus->options.on_acl_changed != NULL) {
        consensus->options.on_acl_changed(consensus->options.context);
    }
    /* The requests that wait for this server's first leader were admitted under settings that were
     * weaker than the cluster's, and the leader does not authorize them again. */
    if (!consensus->acl.confirmed && (consensus_acl_restrictions(consensus) & ~before) != 0) {
        consensus_write_drop_queued(consensus);
        consensus_read_drop_waiting(consensus);
        consensus_operator_drop_queued(consensus);
    }
}

/* Ends the assumption of all restrictions. acl.cluster must be complete. */
static void acl_end_unknown(struct consensus *consensus)
{
    if (!consensus->acl.unknown) {
        return;
    }
    consensus->acl.unknown = false;
    log_write(LOG_INFO, ACL_LOG, "learned the cluster's ACL settings, and enforcing them");
    acl_save(consensus);
    if (consensus->options.on_acl_changed != NULL) {
        consensus->options.on_acl_changed(consensus->options.context);
    }
}

void consensus_acl_resume(struct consensus *consensus)
{
    uint8_t saved;

    if (consensus->acl.unknown && acl_read(consensus, &saved)) {
        acl_set(consensus, consensus->acl.cluster | saved);
        acl_end_unknown(consensus);
    }
}

void consensus_acl_hear(struct consensus *consensus, struct consensus_peer_status *peer,
                        struct slice payload)
{
    if (payload.size < 2) {
        return;
    }
    const uint8_t configured = (uint8_t)payload.data[0], cluster = (uint8_t)payload.data[1];

    if (!peer->knows_acl || peer->acl_restrictions != configured) {
        consensus->acl.warn_ms = 0;
    }
    peer->knows_acl = true;
    peer->acl_restrictions = configured;
    if (peer->id == consensus->leader) {
        acl_set(consensus, cluster);
        consensus->acl.confirmed = true;
    } else if (consensus->leader == 0 || consensus->role == RAFT_LEADER) {
        /* This server may have missed the last leader's decision. A leader accepts only what the
         * peer is also configured with, so that it does not take back what it has just dropped. */
        acl_set(consensus,
                consensus->acl.cluster | (consensus->leader == 0 ? cluster : cluster & configured));
    }
    /* A server without files has no leader, so it relies on a peer that has one. A leader sends its
     * restrictions as soon as a link is up, so that peer knows them. */
    if (consensus->acl.confirmed || (consensus->leader == 0 && peer->status.led)) {
        acl_end_unknown(consensus);
    }
}

/* Returns the restrictions that any server in the Raft configuration may be configured with. */
static uint8_t acl_configured_anywhere(const struct consensus *consensus)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    uint8_t any = consensus->options.acl_restrictions;

    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id id = configuration->servers[i].id;
        const struct consensus_peer_status *peer = consensus_peer_status_of(consensus, id);

        if (id != consensus->id) {
            any |= peer != NULL && peer->knows_acl ? peer->acl_restrictions : UINT8_MAX;
        }
    }
    return any;
}

/* --- warnings --- */

static void acl_warn(const struct consensus *consensus, const char *server, uint8_t configured)
{
    struct buffer keys = {0};

    acl_put_restrictions(&keys, consensus->acl.cluster & (uint8_t)~configured);
    if (keys.size > 0) {
        log_write(LOG_WARN, ACL_LOG,
                  "a server's ACL settings are weaker than the cluster's, so it enforces the "
                  "cluster's; configure all servers alike: server=%s keys=%.*s",
                  server, (int)keys.size, keys.data);
    }
    buffer_deinit(&keys);
}

static void acl_warn_of_followers(const struct consensus *consensus)
{
    struct consensus_peer peers[RAFT_SERVERS_MAX];
    const size_t count = consensus_peers(consensus, peers, RAFT_SERVERS_MAX);
    struct uuid id;

    for (size_t i = 0; i < count; i++) {
        const struct consensus_peer_status *peer =
            uuid_parse(slice_from_text(peers[i].id), &id)
                ? consensus_peer_status_of(consensus, peers_id(&id))
                : NULL;

        if (peer != NULL && peer->knows_acl) {
            acl_warn(consensus, peers[i].name, peer->acl_restrictions);
        }
    }
}

void consensus_acl_sweep(struct consensus *consensus, uint64_t now_ms)
{
    const bool leads = consensus->role == RAFT_LEADER;
    const uint64_t configuration = raft_configuration(consensus->raft)->index;

    if (leads) {
        acl_set(consensus, consensus->options.acl_restrictions |
                               (consensus->acl.cluster & acl_configured_anywhere(consensus)));
        consensus->acl.confirmed = true;
        acl_end_unknown(consensus);
    }
    if (consensus->leader == 0 ||
        (now_ms < consensus->acl.warn_ms && configuration == consensus->acl.warned_configuration)) {
        return;
    }
    consensus->acl.warn_ms = now_ms + ACL_WARN_MS;
    consensus->acl.warned_configuration = configuration;
    acl_warn(consensus, consensus->options.self.name, consensus->options.acl_restrictions);
    if (leads) {
        acl_warn_of_followers(consensus);
    }
}
