#ifndef SERVER_CONSENSUS_CONSENSUS_INTERNAL_H
#define SERVER_CONSENSUS_CONSENSUS_INTERNAL_H

/* struct consensus, and the functions of consensus_base.c, consensus_step.c and consensus_loop.c.
 * Every other source file has a private header of its own. This header includes only those whose
 * state struct consensus embeds.
 *
 * During an event loop iteration, the consensus module records incoming messages, proposals, reads
 * and completed disk writes, or passes them to the Raft core. At the end of the iteration,
 * consensus_end_iteration handles them as a batch: it proposes commands, applies entries, responds
 * to clients and writes to the peers. The "sweep" is the part of consensus_end_iteration that runs
 * only every CONSENSUS_SWEEP_MS, for timeouts and periodic work. A function whose name ends in
 * _tick runs in every iteration, and one that ends in _announce or _sweep runs with the sweep.
 *
 * Four things limit what the consensus module's code may assume, and therefore what it may assert:
 * - Any event that is passed to the Raft core can end this server's leadership.
 * - A callback to another module may submit new requests, cancel reads and read the store.
 * - Reading the store commits its open transaction. If that fails, apply.index moves back.
 * - All indexes and the term start again at 0 if the server gives up its log. */

#include <assert.h>
#include <limits.h>
#include <stdatomic.h>
#include <uv.h>

#include "raft/raft.h"
#include "raft/wal.h"
#include "server/consensus/consensus.h"
#include "server/consensus/consensus_acl.h"
#include "server/consensus/consensus_agents.h"
#include "server/consensus/consensus_append.h"
#include "server/consensus/consensus_apply.h"
#include "server/consensus/consensus_deadlines.h"
#include "server/consensus/consensus_early.h"
#include "server/consensus/consensus_journal.h"
#include "server/consensus/consensus_metrics.h"
#include "server/consensus/consensus_pace.h"
#include "server/consensus/consensus_pass.h"
#include "server/consensus/consensus_quota.h"
#include "server/consensus/consensus_read.h"
#include "server/consensus/consensus_session.h"
#include "server/consensus/consensus_succession.h"
#include "server/consensus/consensus_write.h"
#include "server/consensus/membership/consensus_autopilot.h"
#include "server/consensus/membership/consensus_catch_up.h"
#include "server/consensus/membership/consensus_cluster.h"
#include "server/consensus/membership/consensus_failure_report.h"
#include "server/consensus/membership/consensus_feature_level.h"
#include "server/consensus/membership/consensus_fitness.h"
#include "server/consensus/membership/consensus_handover.h"
#include "server/consensus/membership/consensus_membership.h"
#include "server/consensus/membership/consensus_operator.h"
#include "server/consensus/membership/consensus_pauses.h"
#include "server/consensus/membership/consensus_peer_status.h"
#include "server/consensus/peers.h"
#include "server/consensus/primary/consensus_hold.h"
#include "server/consensus/primary/consensus_primary.h"
#include "server/consensus/storage/consensus_compare.h"
#include "server/consensus/storage/consensus_conflict.h"
#include "server/consensus/storage/consensus_disk.h"
#include "server/consensus/storage/consensus_rebuild.h"
#include "server/consensus/storage/consensus_recover.h"
#include "server/consensus/storage/consensus_rejoin.h"
#include "server/consensus/storage/consensus_snapshot.h"
#include "server/consensus/storage/consensus_snapshot_fetch.h"
#include "server/consensus/storage/consensus_snapshot_send.h"
#include "server/consensus/storage/consensus_space.h"
#include "server/consensus/storage/consensus_volume.h"
#include "server/gossip/membership.h"

#define CONSENSUS_LOG "agent.server.raft"

/* For assertions: whether `item`, which has been inserted into a TAILQ through its field `entry`,
 * is still in that list. */
#define CONSENSUS_IS_LISTED(item) (*(item)->entry.tqe_prev == (item))

/* raft_multiplier lengthens the time for which a server waits for others. It never changes what the
 * others depend on, namely the heartbeats, the lease and the validity of a peer status. The servers
 * may therefore have different values. */
enum {
    CONSENSUS_ELECTION_MS =
        1000, /* election timeout; multiplied by raft_multiplier, as in Consul */
    /* The leader waits at least this long for a majority before it steps down. Consul's default
     * is 2.5 s. The followers need not wait for this, so it does not delay an election. */
    CONSENSUS_QUORUM_MS = 3000,
    /* The interval between the leader's heartbeats, and the duration of the lease during which the
     * leader serves reads without contacting a quorum. Both are short to make failover fast: a
     * voter that has lost its leader must wait for the lease to expire before it votes for a new
     * one (raft_options.lease_guard_ms). */
    CONSENSUS_HEARTBEAT_MS = 50,
    CONSENSUS_LEASE_MS = 100,
    /* The interval between heartbeats while nothing is read or written and all followers respond
     * promptly. */
    CONSENSUS_IDLE_HEARTBEAT_MS = 250,
    /* how long to wait for the leader before resending a read, a renewal or a declined write */
    CONSENSUS_RESEND_MS = 1000,
    CONSENSUS_SWEEP_MS = 100, /* how often timeouts are checked and periodic work runs */
    /* delay before retrying when a committed entry cannot be read or applied */
    CONSENSUS_STALL_RETRY_MS = 1000,
    /* If two successive readings of the clock are further apart than this, the process is assumed
     * to have been paused (consensus_session_paused). */
    CONSENSUS_PAUSE_MS = 1000,
    /* An idle event loop reads the clock more often than this, so a longer gap is a stall. */
    CONSENSUS_RUNNING_GAP_MS_MAX = 2 * CONSENSUS_IDLE_HEARTBEAT_MS,
    /* Being without a leader for this long counts as an outage rather than an ordinary election
     * (see consensus_extended_ms). */
    CONSENSUS_OUTAGE_MS = 3000,
};

static_assert(CONSENSUS_LEASE_MS < CONSENSUS_ELECTION_MS,
              "a deposed leader must stop serving before another one can be elected");

/* The libuv handles that drive the consensus module, and the state for detecting pauses and
 * suspends. Only consensus_loop.c and consensus_clock.c change these fields. */
struct consensus_loop {
    uv_check_t *check;
    uv_idle_t
        *idle; /* active while consensus_end_iteration has work, so that the loop does not sleep */
    uv_timer_t *timer;
    bool in_iteration; /* consensus_end_iteration is running */
    uint64_t last_sweep_ms;
    uint64_t seen_ms;          /* when the clock was last read; 0 if never */
    uint64_t running_ms;       /* the time from startup to seen_ms, without this process's stalls */
    uint64_t resumed_ms;       /* when the last pause ended; 0 if there was none */
    int64_t boottime_ahead_ns; /* CLOCK_BOOTTIME minus CLOCK_MONOTONIC at startup */
    uint64_t suspended_ms;     /* how long the machine has been suspended since startup */
    struct consensus_pauses pauses; /* the gaps that running_ms leaves out */
    /* By how much the leader's wall clock, which dates the journal, is ahead of this machine's
     * uptime: as far as that is confirmed, and by the last MESSAGE_CLOCK. Each is 0 if unknown. */
    int64_t wall_ahead_ms, wall_heard_ms;
    uint64_t wall_heard_at_ms; /* when that message arrived */
};

/* State that the thread writing the Raft log reports to the event loop. Only consensus_loop.c,
 * consensus_base.c and the files that open the log change these fields. */
struct consensus_log {
    uv_async_t *durable_async;
    /* sequence number of the last log write that is on disk */
    atomic_uint_least64_t durable_sequence;
    atomic_bool full; /* the log cannot be written, for lack of disk space or file descriptors */
    uint64_t next_read_error_ms; /* earliest time to report another failure to read a log entry */
};

struct consensus {
    /* consensus.c and consensus_open.c set these fields. */
    struct consensus_options options;
    struct membership *membership; /* NULL before consensus_start */
    struct store *store;
    struct raft *raft;
    struct wal *wal;
    struct peers *peers;
    struct file_queue *files; /* writes the small files in data_dir and reads snapshot chunks */
    raft_id id;
    uint64_t memory_bytes; /* usage_memory_bytes at startup */
    bool stopping;
    struct consensus_loop loop;
    struct consensus_log log;

    unsigned store_holds; /* the worker jobs that consensus_stop must wait for */

    /* consensus_step.c copies these fields from the Raft core's last update. */
    raft_index apply_index; /* can be ahead of the update's; see consensus_apply_limit */
    uint64_t raft_deadline_ms;
    enum raft_role role;
    raft_id leader;
    uint64_t term;
    uint64_t leadership; /* see consensus_leadership */
    uint64_t led_term;   /* the last term in which this server has led, or 0 */
    bool leader_changed; /* the role, leader or term changed, or the link to the leader broke */

    /* Any file may read the following fields. Only the files named beside a field may change it.
     * tests/lint/check_includes.py verifies this. */
    struct consensus_writes writes;          /* consensus_{queue,write}.c */
    struct consensus_appends appends;        /* consensus_append.c */
    struct consensus_quotas quotas;          /* consensus_quota.c */
    struct consensus_reads reads;            /* consensus_read.c */
    struct consensus_apply apply;            /* consensus_apply.c */
    struct consensus_pass pass;              /* consensus_pass.c */
    struct consensus_rebuild rebuild;        /* consensus_rebuild.c */
    struct consensus_compare compare;        /* consensus_compare.c */
    struct consensus_worker_job *worker_job; /* consensus_worker.c */
    struct consensus_sessions sessions;      /* consensus_session.c */
    struct consensus_deadlines deadlines;
    struct consensus_succession succession;           /* consensus_succession.c */
    struct consensus_snapshots snapshots;             /* consensus_snapshot.c */
    struct consensus_fetches fetches;                 /* consensus_snapshot_fetch.c */
    struct consensus_sends sends;                     /* consensus_snapshot_send.c */
    struct consensus_pace pace;                       /* consensus_pace.c */
    struct consensus_disk disk;                       /* consensus_disk.c */
    struct consensus_fitness_state fitness;           /* consensus_fitness.c */
    struct consensus_space space;                     /* consensus_space.c */
    struct consensus_volume volume;                   /* consensus_volume.c */
    struct consensus_catch_up catch_up;               /* consensus_catch_up.c */
    struct consensus_recovery recovery;               /* consensus_recover.c */
    struct consensus_rejoin rejoin;                   /* consensus_rejoin.c */
    struct consensus_conflict conflict;               /* consensus_conflict.c */
    struct consensus_hand_over hand_over;             /* consensus_handover.c */
    struct consensus_peer_statuses peer_statuses;     /* consensus_{announce,peer_status}.c */
    struct consensus_agents agents;                   /* consensus_agents.c */
    struct consensus_failure_reports failure_reports; /* consensus_failure_report.c */
    struct consensus_operators operators;             /* consensus_operator.c */
    struct consensus_autopilot autopilot;             /* consensus_autopilot.c */
    struct consensus_admission admission;             /* consensus_membership.c */
    struct consensus_cluster cluster;                 /* consensus_cluster.c */
    struct consensus_feature_levels feature_level;    /* consensus_feature_level.c */
    struct consensus_acl acl;                         /* consensus_acl.c */
    struct consensus_journal journal;                 /* consensus_journal.c */
    struct consensus_primary primary;                 /* consensus_primary.c */
    struct consensus_early early;                     /* consensus_early.c */
    struct consensus_hold hold;                       /* consensus_hold.c */
    struct consensus_metrics metrics;                 /* consensus_metrics.c */
    bool expect_logged;                               /* consensus_bootstrap.c */

    /* Any of the consensus module's source files may change the remaining fields: reusable working
     * buffers, and the last number that consensus_next_request returned. */
    struct buffer scratch;      /* the message that is being encoded */
    struct buffer command;      /* the command that is being encoded */
    struct raft_entry *entries; /* MESSAGE_ENTRIES_MAX entries, for decoding */
    uint64_t last_request;
};

/* Returns `base_ms` plus CONSENSUS_ELECTION_MS for each step of raft_multiplier above 1. Use it for
 * a wait that must outlast an election timeout, but that would become too long if multiplied. */
static inline uint64_t consensus_extended_ms(const struct consensus *consensus, uint64_t base_ms)
{
    return base_ms + (uint64_t)CONSENSUS_ELECTION_MS * (consensus->options.raft_multiplier - 1);
}

/* --- consensus_base.c --- */

/* Makes consensus_end_iteration run in this event loop iteration or the next. */
void consensus_wake(struct consensus *consensus);
/* Records a change of leader. The waiting writes, reads and renewals are notified later, in
 * consensus_end_iteration, because this function may be called in the middle of processing one of
 * them. */
void consensus_note_leader_changed(struct consensus *consensus);
/* Returns a new number with which to match a request to its response. */
uint64_t consensus_next_request(struct consensus *consensus);
/* A close callback for libuv that frees the handle. */
void consensus_on_closed(uv_handle_t *handle);
/* Returns the event loop's cached time, plus the time that the machine has spent suspended. */
uint64_t consensus_now_ms(const struct consensus *consensus);
/* Writes the name of server `id` to `out` and returns `out`, or returns "unknown". */
const char *consensus_server_name(const struct consensus *consensus, raft_id id, char *out,
                                  size_t out_bytes);
/* Returns the server `id` of the latest Raft configuration, or NULL. */
const struct raft_server *consensus_server(const struct consensus *consensus, raft_id id);
/* Writes the path of `name` within data_dir, which must be set, to `out`. Returns `out`. */
const char *consensus_path(const struct consensus *consensus, const char *name, char out[PATH_MAX]);
/* Logs an error and exits the process immediately with status 1. */
_Noreturn void consensus_fatal(const char *format, ...) __attribute__((format(printf, 1, 2)));
/* Reads a log entry, which stays valid until the next call on the log. Logs an error and returns
 * false if file descriptors or memory are temporarily exhausted. Any other failure ends the
 * process. */
bool consensus_log_entry(struct consensus *consensus, raft_index index, struct raft_entry *out);
/* Converts a time from consensus_now_ms to Unix time in milliseconds. */
uint64_t consensus_wall_ms(const struct consensus *consensus, uint64_t at_ms);
/* Returns the gossip member with this Raft ID, or NULL if there is none. */
const struct member *consensus_member(const struct consensus *consensus, raft_id id);
/* Returns whether this server leads, has applied an entry of its own term, and has started the
 * session timers. Its store then holds every write of the earlier leaders. */
bool consensus_leader_is_ready(const struct consensus *consensus);
/* Returns whether there are committed entries that can be applied now. */
bool consensus_apply_pending(const struct consensus *consensus);
/* Returns false if the newest snapshot is damaged, or may have been taken from a wrong state. */
bool consensus_snapshot_is_usable(const struct consensus *consensus);
/* Returns the number of commands that wait for the leader's next batches, without held ones. */
size_t consensus_write_unproposed(const struct consensus *consensus);
/* Sends consensus->scratch to server `to`, or to all servers if `to` is 0. */
void consensus_send_scratch(struct consensus *consensus, raft_id to, uint8_t type);

/* --- consensus_step.c --- */

/* Passes one event to the Raft core and acts on the update. Returns the core's result. An
 * event that fails changes nothing. */
int consensus_step(struct consensus *consensus, const struct raft_event *event);
/* Acts on an update from the Raft core. New entries go to the log first, because the outgoing
 * messages read their entries from there. */
void consensus_take(struct consensus *consensus, const struct raft_update *update);

/* --- consensus_loop.c --- */

/* Creates the libuv handles. Returns 0, or STORE_ENOMEM with a message in `err`. */
int consensus_loop_open(struct consensus *consensus, struct errmsg *err);
/* Makes the event loop call consensus_end_iteration from now on. */
void consensus_loop_start(struct consensus *consensus);
/* Closes the handles, if they are open. The event loop frees them. */
void consensus_loop_close(struct consensus *consensus);

#endif
