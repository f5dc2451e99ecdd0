#ifndef SERVER_REPLICA_REPLICA_INTERNAL_H
#define SERVER_REPLICA_REPLICA_INTERNAL_H

/* struct replica, and the functions of replica_base.c, replica_step.c and replica_loop.c. Every
 * other source file has a private header of its own. This header includes only those whose state
 * struct replica embeds.
 *
 * During an event loop iteration, the replica records incoming messages, proposals, reads and
 * completed disk writes, or passes them to the Raft core. At the end of the iteration,
 * replica_end_iteration handles them as a batch: it proposes commands, applies entries, responds to
 * clients and writes to the peers. The "sweep" is the part of replica_end_iteration that runs only
 * every REPLICA_SWEEP_MS, for timeouts and periodic work. A function whose name ends in _tick runs
 * in every iteration, and one that ends in _announce or _sweep runs with the sweep.
 *
 * Three things limit what the replica's code may assume, and therefore what it may assert:
 * - Any event that is passed to the Raft core can end this server's leadership.
 * - A callback to another module may submit new requests, cancel reads and read the store.
 * - Reading the store commits its open transaction. If that fails, apply.index moves back. */

#include <assert.h>
#include <limits.h>
#include <stdatomic.h>
#include <uv.h>

#include "raft/raft.h"
#include "raft/wal.h"
#include "server/gossip/membership.h"
#include "server/replica/membership/replica_autopilot.h"
#include "server/replica/membership/replica_catch_up.h"
#include "server/replica/membership/replica_cluster.h"
#include "server/replica/membership/replica_failure_report.h"
#include "server/replica/membership/replica_feature_level.h"
#include "server/replica/membership/replica_fitness.h"
#include "server/replica/membership/replica_handover.h"
#include "server/replica/membership/replica_membership.h"
#include "server/replica/membership/replica_operator.h"
#include "server/replica/membership/replica_peer_status.h"
#include "server/replica/peers.h"
#include "server/replica/primary/replica_early.h"
#include "server/replica/primary/replica_primary.h"
#include "server/replica/primary/replica_probe.h"
#include "server/replica/replica.h"
#include "server/replica/replica_acl.h"
#include "server/replica/replica_agents.h"
#include "server/replica/replica_apply.h"
#include "server/replica/replica_deadlines.h"
#include "server/replica/replica_journal.h"
#include "server/replica/replica_metrics.h"
#include "server/replica/replica_pace.h"
#include "server/replica/replica_read.h"
#include "server/replica/replica_session.h"
#include "server/replica/replica_succession.h"
#include "server/replica/replica_write.h"
#include "server/replica/storage/replica_compare.h"
#include "server/replica/storage/replica_disk.h"
#include "server/replica/storage/replica_rebuild.h"
#include "server/replica/storage/replica_recover.h"
#include "server/replica/storage/replica_rejoin.h"
#include "server/replica/storage/replica_snapshot.h"
#include "server/replica/storage/replica_snapshot_send.h"
#include "server/replica/storage/replica_space.h"
#include "server/replica/storage/replica_volume.h"

#define REPLICA_LOG "agent.server.raft"

/* For assertions: whether `item`, which has been inserted into a TAILQ through its field `entry`,
 * is still in that list. */
#define REPLICA_IS_LISTED(item) (*(item)->entry.tqe_prev == (item))

/* raft_multiplier lengthens the time for which a server waits for others. It never changes what the
 * others depend on, namely the heartbeats, the lease and the validity of a peer status. The servers
 * may therefore have different values. */
enum {
    REPLICA_ELECTION_MS = 1000, /* election timeout; multiplied by raft_multiplier, as in Consul */
    /* The leader waits at least this long for a majority before it steps down. Consul's default
     * is 2.5 s. The followers need not wait for this, so it does not delay an election. */
    REPLICA_QUORUM_MS = 3000,
    /* The interval between the leader's heartbeats, and the duration of the lease during which the
     * leader serves reads without contacting a quorum. Both are short to make failover fast: a
     * voter that has lost its leader must wait for the lease to expire before it votes for a new
     * one (raft_options.lease_guard_ms). */
    REPLICA_HEARTBEAT_MS = 50,
    REPLICA_LEASE_MS = 100,
    /* The interval between heartbeats while nothing is read or written and all followers respond
     * promptly. */
    REPLICA_IDLE_HEARTBEAT_MS = 250,
    /* how long to wait for the leader before resending a read or renewal */
    REPLICA_RESEND_MS = 1000,
    REPLICA_SWEEP_MS = 100, /* how often timeouts are checked and periodic work runs */
    /* delay before retrying when a committed entry cannot be read or applied */
    REPLICA_STALL_RETRY_MS = 1000,
    /* If two successive readings of the clock are further apart than this, the process is assumed
     * to have been paused, and session TTLs are extended by the gap. */
    REPLICA_PAUSE_MS = 1000,
    /* Being without a leader for this long counts as an outage rather than an ordinary election
     * (see replica_extended_ms). */
    REPLICA_OUTAGE_MS = 3000,
};

static_assert(REPLICA_LEASE_MS < REPLICA_ELECTION_MS,
              "a deposed leader must stop serving before another one can be elected");

/* The libuv handles that drive the replica, and the state for detecting pauses and suspends. Only
 * replica_loop.c and replica_base.c change these fields. */
struct replica_loop {
    uv_check_t *check;
    uv_idle_t
        *idle; /* active while replica_end_iteration has work, so that the loop does not sleep */
    uv_timer_t *timer;
    bool in_iteration; /* replica_end_iteration is running */
    uint64_t last_sweep_ms;
    uint64_t seen_ms;          /* when the clock was last read; 0 if never */
    int64_t boottime_ahead_ns; /* CLOCK_BOOTTIME minus CLOCK_MONOTONIC at startup */
    uint64_t suspended_ms;     /* how long the machine has been suspended since startup */
};

/* State that the thread writing the Raft log reports to the event loop. Only replica_loop.c and
 * replica_base.c change these fields. */
struct replica_log {
    uv_async_t *durable_async;
    /* sequence number of the last log write that is on disk */
    atomic_uint_least64_t durable_sequence;
    atomic_bool full; /* the log cannot be written, for lack of disk space or file descriptors */
    uint64_t next_read_error_ms; /* earliest time to report another failure to read a log entry */
};

struct replica {
    /* replica.c and replica_open.c set these fields. */
    struct replica_options options;
    struct membership *membership; /* NULL before replica_start */
    struct store *store;
    struct raft *raft;
    struct wal *wal;
    struct peers *peers;
    struct file_queue *files; /* writes the small files in data_dir and reads snapshot chunks */
    raft_id id;
    uint64_t memory_bytes; /* usage_memory_bytes at startup */
    bool stopping;
    struct replica_loop loop;
    struct replica_log log;

    /* replica_step.c copies these fields from the Raft core's last update. */
    raft_index apply_index; /* can be ahead of the update's; see replica_apply_limit */
    uint64_t raft_deadline_ms;
    enum raft_role role;
    raft_id leader;
    uint64_t term;
    bool leader_changed; /* the role, leader or term changed, or the link to the leader broke */

    /* Any file may read the following fields. Only the file named beside a field may change it.
     * tests/check_includes.py verifies this. */
    struct replica_writes writes;          /* replica_write.c */
    struct replica_reads reads;            /* replica_read.c */
    struct replica_apply apply;            /* replica_apply.c */
    struct replica_rebuild rebuild;        /* replica_rebuild.c */
    struct replica_compare compare;        /* replica_compare.c */
    struct replica_worker_job *worker_job; /* replica_worker.c */
    struct replica_sessions sessions;      /* replica_session.c */
    struct replica_deadlines deadlines;
    struct replica_succession succession;           /* replica_succession.c */
    struct replica_snapshots snapshots;             /* replica_snapshot.c */
    struct replica_sends sends;                     /* replica_snapshot_send.c */
    struct replica_pace pace;                       /* replica_pace.c */
    struct replica_disk disk;                       /* replica_disk.c */
    struct replica_fitness_state fitness;           /* replica_fitness.c */
    struct replica_space space;                     /* replica_space.c */
    struct replica_volume volume;                   /* replica_volume.c */
    struct replica_catch_up catch_up;               /* replica_catch_up.c */
    struct replica_recovery recovery;               /* replica_recover.c */
    struct replica_rejoin rejoin;                   /* replica_rejoin.c */
    struct replica_hand_over hand_over;             /* replica_handover.c */
    struct replica_peer_statuses peer_statuses;     /* replica_peer_status.c */
    struct replica_agents agents;                   /* replica_agents.c */
    struct replica_failure_reports failure_reports; /* replica_failure_report.c */
    struct replica_operators operators;             /* replica_operator.c */
    struct replica_autopilot autopilot;             /* replica_autopilot.c */
    struct replica_admission admission;             /* replica_membership.c */
    struct replica_cluster cluster;                 /* replica_cluster.c */
    struct replica_feature_levels feature_level;    /* replica_feature_level.c */
    struct replica_acl acl;                         /* replica_acl.c */
    struct replica_journal journal;                 /* replica_journal.c */
    struct replica_primary primary;                 /* replica_primary.c */
    struct replica_probes probes;                   /* replica_probe.c */
    struct replica_early early;                     /* replica_early.c */
    struct replica_metrics metrics;                 /* replica_metrics.c */
    bool expect_logged;                             /* replica_bootstrap.c */

    /* Any of the replica's source files may change the remaining fields: reusable working buffers,
     * and the last number that replica_next_request returned. */
    struct buffer scratch;      /* the message that is being encoded */
    struct buffer command;      /* the command that is being encoded */
    struct raft_entry *entries; /* MESSAGE_ENTRIES_MAX entries, for decoding */
    uint64_t last_request;
};

/* Returns `base_ms` plus REPLICA_ELECTION_MS for each step of raft_multiplier above 1. Use it for a
 * wait that must outlast an election timeout, but that would become too long if multiplied. */
static inline uint64_t replica_extended_ms(const struct replica *replica, uint64_t base_ms)
{
    return base_ms + (uint64_t)REPLICA_ELECTION_MS * (replica->options.raft_multiplier - 1);
}

/* --- replica_base.c --- */

/* Makes replica_end_iteration run in this event loop iteration or the next. */
void replica_wake(struct replica *replica);
/* Records a change of leader. The waiting writes, reads and renewals are notified later, in
 * replica_end_iteration, because this function may be called in the middle of processing one of
 * them. */
void replica_note_leader_changed(struct replica *replica);
/* Returns a new number with which to match a request to its response. */
uint64_t replica_next_request(struct replica *replica);
/* A close callback for libuv that frees the handle. */
void replica_on_closed(uv_handle_t *handle);
/* Starts to measure the time that the machine spends suspended. */
void replica_clock_init(struct replica *replica);
/* Returns the event loop's cached time, plus the time that the machine has spent suspended. */
uint64_t replica_now_ms(const struct replica *replica);
/* Refreshes the cached time and returns it. Use this function where an outdated time would be
 * unsafe, as for leases, votes and the detection of pauses. */
uint64_t replica_clock_ms(struct replica *replica);
/* Writes the name of server `id` to `out` and returns `out`, or returns "unknown". */
const char *replica_server_name(const struct replica *replica, raft_id id, char *out,
                                size_t out_bytes);
/* Returns the server `id` of the latest Raft configuration, or NULL. */
const struct raft_server *replica_server(const struct replica *replica, raft_id id);
/* Writes the path of `name` within data_dir, which must be set, to `out`. Returns `out`. */
const char *replica_path(const struct replica *replica, const char *name, char out[PATH_MAX]);
/* Logs an error and exits the process immediately with status 1. */
_Noreturn void replica_fatal(const char *format, ...) __attribute__((format(printf, 1, 2)));
/* Reads a log entry, which stays valid until the next call on the log. Logs an error and returns
 * false if file descriptors or memory are temporarily exhausted. Any other failure ends the
 * process. */
bool replica_log_entry(struct replica *replica, raft_index index, struct raft_entry *out);

/* --- replica_step.c --- */

/* Passes one event to the Raft core and acts on the update. Returns the core's result. An
 * event that fails changes nothing. */
int replica_step(struct replica *replica, const struct raft_event *event);
/* Acts on an update from the Raft core. New entries go to the log first, because the outgoing
 * messages read their entries from there. */
void replica_take(struct replica *replica, const struct raft_update *update);

/* --- replica_loop.c --- */

/* Creates the libuv handles. Returns 0, or STORE_ENOMEM with a message in `err`. */
int replica_loop_open(struct replica *replica, struct errmsg *err);
/* Makes the event loop call replica_end_iteration from now on. */
void replica_loop_start(struct replica *replica);
/* Closes the handles, if they are open. The event loop frees them. */
void replica_loop_close(struct replica *replica);
/* Callbacks that run on the log writer thread. */
void replica_on_durable(void *context, uint64_t sequence);
void replica_on_log_failed(void *context, const char *message);
void replica_on_log_full(void *context, bool full);

#endif
