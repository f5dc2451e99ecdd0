/* What all parts of the consensus module use: the clock, waking the event loop, fatal errors and
 * getters. */

#include <assert.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_journal.h"
#include "server/consensus/consensus_session.h"
#include "server/consensus/membership/consensus_bootstrap.h"
#include "server/consensus/membership/consensus_membership.h"
#include "server/consensus/membership/consensus_pauses.h"
#include "server/consensus/storage/consensus_disk.h"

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

static int64_t consensus_clock_ns(clockid_t clock)
{
    struct timespec now;

    (void)clock_gettime(clock, &now); /* Cannot fail for the clocks used here. */
    return (int64_t)now.tv_sec * NS_PER_S + now.tv_nsec;
}

void consensus_clock_init(struct consensus *consensus)
{
    consensus->loop.boottime_ahead_ns = -consensus_clock_ns(CLOCK_MONOTONIC);
    consensus->loop.boottime_ahead_ns += consensus_clock_ns(CLOCK_BOOTTIME);
}

/* Updates loop.suspended_ms, the time that the machine has spent suspended. libuv's clock
 * (CLOCK_MONOTONIC) does not advance during a suspend, so a resumed leader would otherwise assume
 * that its lease is still valid. CLOCK_BOOTTIME does advance, so the suspended time is the
 * difference between the two clocks. They cannot be read atomically, so we read them in an order
 * that can only underestimate the difference. An overestimate could make a voter wrongly assume
 * that the leader's lease has expired. */
static void consensus_note_suspend(struct consensus *consensus)
{
    const int64_t boottime_ns = consensus_clock_ns(CLOCK_BOOTTIME);
    const int64_t ahead_ns = boottime_ns - consensus_clock_ns(CLOCK_MONOTONIC);
    const int64_t suspended_ms = (ahead_ns - consensus->loop.boottime_ahead_ns) / NS_PER_MS;

    if (suspended_ms > 0 && (uint64_t)suspended_ms > consensus->loop.suspended_ms) {
        consensus->loop.suspended_ms = (uint64_t)suspended_ms;
    }
}

/* A long gap between two readings of the clock means that the process was paused. That time must
 * not count against the disk, the other servers or the sessions. */
static void consensus_note_gap(struct consensus *consensus, uint64_t since_ms, uint64_t now_ms)
{
    const uint64_t gap_ms = duration_since_ms(since_ms, now_ms);

    if (gap_ms <= CONSENSUS_RUNNING_GAP_MS_MAX) {
        consensus->loop.running_ms += gap_ms;
    } else {
        consensus_pauses_note(&consensus->loop.pauses, gap_ms, now_ms);
    }
    if (consensus->raft != NULL && raft_is_writing(consensus->raft)) {
        consensus_sync_note_gap(&consensus->disk.window, gap_ms * 1000);
    }
    if (gap_ms <= CONSENSUS_PAUSE_MS) {
        return;
    }
    consensus->loop.resumed_ms = now_ms;
    consensus_session_paused(consensus, gap_ms);
    log_write(LOG_WARN, CONSENSUS_LOG, "this server was paused, extending sessions: pause=%llums",
              (unsigned long long)gap_ms);
    consensus_note(consensus,
                   &(struct journal_entry){.kind = JOURNAL_NODE_PAUSED,
                                           .since_ms = consensus_wall_ms(consensus, since_ms),
                                           .text[JOURNAL_NODE] =
                                               slice_from_text(consensus->options.self.name)});
}

/* Reads the clock again instead of using libuv's cached time. libuv reads the clock only once per
 * event loop iteration. If the process is paused in the middle of an iteration, the cached time
 * would make an expired lease look valid. */
uint64_t consensus_clock_ms(struct consensus *consensus)
{
    uv_update_time(consensus->options.loop);
    consensus_note_suspend(consensus);
    const uint64_t now_ms = consensus_now_ms(consensus);
    if (consensus->loop.seen_ms != 0) {
        consensus_note_gap(consensus, consensus->loop.seen_ms, now_ms);
    }
    consensus->loop.seen_ms = now_ms;
    return now_ms;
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
