/* What all parts of the replica use: the clock, waking the event loop, fatal errors and getters. */

#include <assert.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/replica/membership/replica_bootstrap.h"
#include "server/replica/membership/replica_membership.h"
#include "server/replica/replica_internal.h"
#include "server/replica/replica_journal.h"
#include "server/replica/replica_session.h"

void replica_fatal(const char *format, ...)
{
    char text[1024];
    va_list args;

    va_start(args, format);
    (void)vsnprintf(text, sizeof(text), format, args);
    va_end(args);
    log_write(LOG_ERROR, REPLICA_LOG, "%s; this server is exiting, the other servers keep running",
              text);
    log_flush();
    _exit(1);
}

uint64_t replica_next_request(struct replica *replica)
{
    return ++replica->last_request;
}

/* --- time --- */

uint64_t replica_now_ms(const struct replica *replica)
{
    return uv_now(replica->options.loop) + replica->loop.suspended_ms;
}

static int64_t replica_clock_ns(clockid_t clock)
{
    struct timespec now;

    (void)clock_gettime(clock, &now); /* Cannot fail for the clocks used here. */
    return (int64_t)now.tv_sec * NS_PER_S + now.tv_nsec;
}

void replica_clock_init(struct replica *replica)
{
    replica->loop.boottime_ahead_ns = -replica_clock_ns(CLOCK_MONOTONIC);
    replica->loop.boottime_ahead_ns += replica_clock_ns(CLOCK_BOOTTIME);
}

/* Updates loop.suspended_ms, the time that the machine has spent suspended. libuv's clock
 * (CLOCK_MONOTONIC) does not advance during a suspend, so a resumed leader would otherwise assume
 * that its lease is still valid. CLOCK_BOOTTIME does advance, so the suspended time is the
 * difference between the two clocks. They cannot be read atomically, so we read them in an order
 * that can only underestimate the difference. An overestimate could make a voter wrongly assume
 * that the leader's lease has expired. */
static void replica_note_suspend(struct replica *replica)
{
    const int64_t boottime_ns = replica_clock_ns(CLOCK_BOOTTIME);
    const int64_t ahead_ns = boottime_ns - replica_clock_ns(CLOCK_MONOTONIC);
    const int64_t suspended_ms = (ahead_ns - replica->loop.boottime_ahead_ns) / NS_PER_MS;

    if (suspended_ms > 0 && (uint64_t)suspended_ms > replica->loop.suspended_ms) {
        replica->loop.suspended_ms = (uint64_t)suspended_ms;
    }
}

/* Reads the clock again instead of using libuv's cached time. libuv reads the clock only once per
 * event loop iteration. If the process is paused in the middle of an iteration, the cached time
 * would make an expired lease look valid.
 *
 * A long gap since the previous reading means that the process was paused. Session renewals sent
 * during the pause are still waiting in the sockets, so all session timers are extended by the
 * length of the pause. */
uint64_t replica_clock_ms(struct replica *replica)
{
    uv_update_time(replica->options.loop);
    replica_note_suspend(replica);
    const uint64_t now_ms = replica_now_ms(replica);
    if (replica->loop.seen_ms != 0 &&
        duration_since_ms(replica->loop.seen_ms, now_ms) > REPLICA_PAUSE_MS) {
        log_write(LOG_WARN, REPLICA_LOG, "this server was paused, extending sessions: pause=%llums",
                  (unsigned long long)duration_since_ms(replica->loop.seen_ms, now_ms));
        replica_session_paused(replica, duration_since_ms(replica->loop.seen_ms, now_ms));
        replica_note(replica,
                     &(struct journal_entry){
                         .kind = JOURNAL_NODE_PAUSED,
                         .since_ms = replica_wall_ms(replica, replica->loop.seen_ms),
                         .text[JOURNAL_NODE] = slice_from_text(replica->options.self.name)});
    }
    replica->loop.seen_ms = now_ms;
    return now_ms;
}

/* --- waking the event loop --- */

static void replica_on_idle(uv_idle_t *idle)
{
    /* There is nothing to do here. The idle handle exists only because, while it is active, the
     * event loop polls without blocking. */
    (void)idle;
}

void replica_wake(struct replica *replica)
{
    if (!replica->stopping && !uv_is_active((uv_handle_t *)replica->loop.idle)) {
        (void)uv_idle_start(replica->loop.idle, replica_on_idle);
    }
}

void replica_note_leader_changed(struct replica *replica)
{
    replica->leader_changed = true;
    replica_wake(replica);
}

void replica_on_closed(uv_handle_t *handle)
{
    free(handle);
}

/* --- getters --- */

bool replica_log_entry(struct replica *replica, raft_index index, struct raft_entry *out)
{
    const int rc = wal_entry(replica->wal, index, out);
    const uint64_t now_ms = replica_now_ms(replica);

    if (rc == WAL_OK) {
        return true;
    }
    if (rc != WAL_EAGAIN) {
        replica_fatal("entry %llu cannot be read from the Raft log: %s", (unsigned long long)index,
                      wal_strerror(rc));
    }
    if (now_ms >= replica->log.next_read_error_ms) {
        replica->log.next_read_error_ms = now_ms + REPLICA_STALL_RETRY_MS;
        log_write(LOG_ERROR, REPLICA_LOG,
                  "entry %llu cannot be read from the Raft log, will retry: %s",
                  (unsigned long long)index, wal_strerror(rc));
    }
    return false;
}

const struct raft_server *replica_server(const struct replica *replica, raft_id id)
{
    return raft_configuration_find(raft_configuration(replica->raft), id);
}

const char *replica_server_name(const struct replica *replica, raft_id id, char *out,
                                size_t out_bytes)
{
    struct replica_server_info info;

    if (replica_server_info(replica_server(replica, id), &info)) {
        (void)snprintf(out, out_bytes, "%s", info.name);
        return out;
    }
    /* The server is not in our Raft configuration, which is still empty if we have just joined.
     * Look up its name in gossip instead. */
    const struct member *member = replica_member(replica, id);

    if (member == NULL) {
        return "unknown";
    }
    (void)snprintf(out, out_bytes, "%s", member->name);
    return out;
}

const char *replica_path(const struct replica *replica, const char *name, char out[PATH_MAX])
{
    (void)snprintf(out, PATH_MAX, "%s/%s", replica->options.data_dir, name);
    return out;
}

struct port *replica_port(const struct replica *replica)
{
    return peers_port(replica->peers);
}

struct store *replica_store(const struct replica *replica)
{
    return replica->store;
}

const struct uuid *replica_cluster_id(const struct replica *replica)
{
    return &replica->cluster.id;
}

bool replica_is_leader(const struct replica *replica)
{
    return replica->role == RAFT_LEADER;
}

void replica_leader_address(const struct replica *replica, char *out, size_t out_bytes)
{
    struct replica_server_info info;

    assert(out_bytes > 0);
    /* The address stays empty if no leader is known. */
    (void)replica_server_info(replica_server(replica, replica->leader), &info);
    (void)snprintf(out, out_bytes, "%s", info.address);
}

size_t replica_peers(const struct replica *replica, struct replica_peer *out, size_t out_max)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    size_t count = 0;

    for (size_t i = 0; i < configuration->count && count < out_max; i++) {
        struct replica_peer *peer = &out[count];
        struct replica_server_info info;

        if (!replica_server_info(&configuration->servers[i], &info)) {
            continue;
        }
        uuid_format(&info.node_id, peer->id);
        (void)snprintf(peer->name, sizeof(peer->name), "%s", info.name);
        (void)snprintf(peer->address, sizeof(peer->address), "%s", info.address);
        peer->voter = configuration->servers[i].voter;
        peer->connected = configuration->servers[i].id == replica->id ||
                          peers_is_up(replica->peers, configuration->servers[i].id);
        peer->leader = configuration->servers[i].id == replica->leader;
        count++;
    }
    return count;
}

void replica_stats(const struct replica *replica, struct replica_stats *out)
{
    out->term = raft_term_now(replica->raft);
    out->commit_index = raft_commit_index(replica->raft);
    out->applied_index = replica->apply.index;
    out->last_index = raft_last_index(replica->raft);
    out->state = replica->role == RAFT_LEADER     ? "Leader"
                 : replica->role == RAFT_FOLLOWER ? "Follower"
                                                  : "Candidate";
}

uint64_t replica_peers_index(const struct replica *replica)
{
    return raft_configuration(replica->raft)->index;
}
