/* What all parts of the consensus module use: the cached time, waking the event loop, fatal errors
 * and getters.
 *
 * Start reading here, with struct consensus in consensus_internal.h. server/layers.txt lists the
 * files of the module in an order in which each needs only earlier ones. To read from the top down
 * instead, start at consensus_end_iteration in consensus_loop.c. */

#include <assert.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "server/base/log.h"
#include "server/base/wall.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_servers.h"
#include "server/state/tables/acl.h"

void consensus_fatal(const char *format, ...)
{
    char text[1024];
    va_list args;

    va_start(args, format);
    (void)vsnprintf(text, sizeof(text), format, args);
    va_end(args);
    log_write(LOG_ERROR, CONSENSUS_LOG,
              "%s; this server is exiting, the other servers keep running", text);
    log_flush();
    _exit(1);
}

uint64_t consensus_next_request(struct consensus *consensus)
{
    return ++consensus->last_request;
}

/* --- time --- */

uint64_t consensus_now_ms(const struct consensus *consensus)
{
    return uv_now(consensus->options.loop) + consensus->loop.suspended_ms;
}

uint64_t consensus_wall_ms(const struct consensus *consensus, uint64_t at_ms)
{
    return wall_now_ms() - (consensus_now_ms(consensus) - at_ms);
}

/* --- waking the event loop --- */

static void consensus_on_idle(uv_idle_t *idle)
{
    /* There is nothing to do here. The idle handle exists only because, while it is active, the
     * event loop polls without blocking. */
    (void)idle;
}

void consensus_wake(struct consensus *consensus)
{
    if (!consensus->stopping && !uv_is_active((uv_handle_t *)consensus->loop.idle)) {
        (void)uv_idle_start(consensus->loop.idle, consensus_on_idle);
    }
}

void consensus_note_leader_changed(struct consensus *consensus)
{
    consensus->leader_changed = true;
    consensus_wake(consensus);
}

void consensus_on_closed(uv_handle_t *handle)
{
    free(handle);
}

/* --- getters --- */

bool consensus_log_entry(struct consensus *consensus, raft_index index, struct raft_entry *out)
{
    const int rc = wal_entry(consensus->wal, index, out);
    const uint64_t now_ms = consensus_now_ms(consensus);

    if (rc == WAL_OK) {
        return true;
    }
    if (rc != WAL_EAGAIN) {
        consensus_fatal("entry %llu cannot be read from the Raft log: %s",
                        (unsigned long long)index, wal_strerror(rc));
    }
    if (now_ms >= consensus->log.next_read_error_ms) {
        consensus->log.next_read_error_ms = now_ms + CONSENSUS_STALL_RETRY_MS;
        log_write(LOG_ERROR, CONSENSUS_LOG,
                  "entry %llu cannot be read from the Raft log, will retry: %s",
                  (unsigned long long)index, wal_strerror(rc));
    }
    return false;
}

const struct raft_server *consensus_server(const struct consensus *consensus, raft_id id)
{
    return raft_configuration_find(raft_configuration(consensus->raft), id);
}

const char *consensus_server_name(const struct consensus *consensus, raft_id id, char *out,
                                  size_t out_bytes)
{
    struct consensus_server_info info;

    if (consensus_server_info(consensus_server(consensus, id), &info)) {
        (void)snprintf(out, out_bytes, "%s", info.name);
        return out;
    }
    /* The server is not in our Raft configuration, which is still empty if we have just joined.
     * Look up its name in gossip instead. */
    const struct member *member = consensus_member(consensus, id);

    if (member == NULL) {
        return "unknown";
    }
    (void)snprintf(out, out_bytes, "%s", member->name);
    return out;
}

const char *consensus_path(const struct consensus *consensus, const char *name, char out[PATH_MAX])
{
    (void)snprintf(out, PATH_MAX, "%s/%s", consensus->options.data_dir, name);
    return out;
}

struct port *consensus_port(const struct consensus *consensus)
{
    return peers_port(consensus->peers);
}

struct store *consensus_store(const struct consensus *consensus)
{
    return consensus->store;
}

const struct uuid *consensus_cluster_id(const struct consensus *consensus)
{
    return &consensus->cluster.id;
}

bool consensus_is_leader(const struct consensus *consensus)
{
    return consensus->role == RAFT_LEADER;
}

void consensus_leader_address(const struct consensus *consensus, char *out, size_t out_bytes)
{
    struct consensus_server_info info;

    assert(out_bytes > 0);
    /* The address stays empty if no leader is known. */
    (void)consensus_server_info(consensus_server(consensus, consensus->leader), &info);
    (void)snprintf(out, out_bytes, "%s", info.address);
}

size_t consensus_peers(const struct consensus *consensus, struct consensus_peer *out,
                       size_t out_max)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    size_t count = 0;

    for (size_t i = 0; i < configuration->count && count < out_max; i++) {
        struct consensus_peer *peer = &out[count];
        struct consensus_server_info info;

        if (!consensus_server_info(&configuration->servers[i], &info)) {
            continue;
        }
        uuid_format(&info.node_id, peer->id);
        (void)snprintf(peer->name, sizeof(peer->name), "%s", info.name);
        (void)snprintf(peer->address, sizeof(peer->address), "%s", info.address);
        peer->voter = configuration->servers[i].voter;
        peer->connected = configuration->servers[i].id == consensus->id ||
                          peers_is_up(consensus->peers, configuration->servers[i].id);
        peer->leader = configuration->servers[i].id == consensus->leader;
        count++;
    }
    return count;
}

uint64_t consensus_leadership(const struct consensus *consensus)
{
    return consensus->leadership;
}

void consensus_stats(const struct consensus *consensus, struct consensus_stats *out)
{
    out->term = raft_term_now(consensus->raft);
    out->commit_index = raft_commit_index(consensus->raft);
    out->applied_index = consensus->apply.index;
    out->last_index = raft_last_index(consensus->raft);
    out->state = consensus->role == RAFT_LEADER     ? "Leader"
                 : consensus->role == RAFT_FOLLOWER ? "Follower"
                                                    : "Candidate";
}

uint64_t consensus_peers_index(const struct consensus *consensus)
{
    return raft_configuration(consensus->raft)->index;
}

const struct member *consensus_member(const struct consensus *consensus, raft_id id)
{
    const struct membership *membership = consensus->membership;

    for (size_t i = 0; i < membership_server_count(membership); i++) {
        const struct member *member = membership_at(membership, i);

        if (peers_id(&member->id) == id) {
            return member;
        }
    }
    return NULL;
}

bool consensus_has_state(const struct consensus *consensus)
{
    return consensus->rebuild.phase == REBUILD_DONE && !consensus->compare.differs &&
           !consensus->conflict.outvoted;
}

bool consensus_leader_is_ready(const struct consensus *consensus)
{
    return consensus->role == RAFT_LEADER && consensus->sessions.timers_term == consensus->term;
}

bool consensus_apply_pending(const struct consensus *consensus)
{
    return consensus->apply_index > consensus->apply.index && !consensus->apply.stalled &&
           !consensus->apply.held && !consensus->compare.differs;
}

bool consensus_snapshot_is_usable(const struct consensus *consensus)
{
    return !consensus->snapshots.damaged && !consensus->compare.differs;
}

size_t consensus_write_unproposed(const struct consensus *consensus)
{
    return consensus->writes.queued_count + consensus->appends.remote_commands +
           consensus->appends.start_pending;
}

uint8_t consensus_acl_restrictions(const struct consensus *consensus)
{
    if (consensus->acl.unknown) {
        return ACL_RESTRICTS_TOKENS | ACL_RESTRICTS_DEFAULT | ACL_RESTRICTS_LISTING |
               ACL_RESTRICTS_OUTAGE;
    }
    return consensus->options.acl_restrictions | consensus->acl.cluster;
}

void consensus_send_scratch(struct consensus *consensus, raft_id to, uint8_t type)
{
    if (consensus->scratch.failed) {
        return; /* Out of memory. The status is sent again soon. */
    }
    if (to == 0) {
        peers_send_all(consensus->peers, type, buffer_slice(&consensus->scratch));
    } else {
        (void)peers_send(consensus->peers, to, type, buffer_slice(&consensus->scratch));
    }
}

void consensus_store_hold(struct consensus *consensus)
{
    consensus->store_holds++;
}

void consensus_store_release(struct consensus *consensus)
{
    assert(consensus->store_holds > 0);
    consensus->store_holds--;
}

bool consensus_is_rebuilding(const struct consensus *consensus)
{
    return consensus->rebuild.phase != REBUILD_DONE &&
           (consensus->rebuild.last_index > 0 || consensus->rejoin.active);
}
