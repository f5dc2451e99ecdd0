#ifndef SERVER_REPLICA_REPLICA_INTERNAL_H
#define SERVER_REPLICA_REPLICA_INTERNAL_H

/* What the replica's files share. The replica works in turns: whatever arrives in one pass of the
 * loop (messages, proposals, reads, durable writes) is recorded or stepped through the core, and
 * one gathering point at the end of the pass (replica_turn) proposes, applies, answers and writes
 * to the peers. */

#include <assert.h>
#include <stdatomic.h>
#include <sys/queue.h>
#include <uv.h>

#include "kv/watch.h"
#include "raft/raft.h"
#include "raft/wal.h"
#include "server/base/metrics.h"
#include "server/gossip/membership.h"
#include "server/replica/message.h"
#include "server/replica/peers.h"
#include "server/replica/replica.h"
#include "server/snapshot/snapshot.h"
#include "session/timers.h"

#define REPLICA_LOG "agent.server.raft"

enum {
    REPLICA_ELECTION_MS = 1000, /* times raft_multiplier, as in Consul */
    /* Short, because a voter that has lost its leader must wait for the lease to run out before it
     * helps to elect another one (raft_options.lease_guard_ms). */
    REPLICA_HEARTBEAT_MS = 50,
    REPLICA_LEASE_MS = 100,
    REPLICA_LOST_SPREAD_MS = 25, /* followers that lose the leader do not all stand at once */
    REPLICA_LINGER_MS = 200,     /* a leader that handed over goes on telling whom to ask */
    REPLICA_HAND_OVER_MS = 1000, /* a leader that stops waits for the next one */
    REPLICA_LOG_CACHE_BYTES = 2 * 1024 * 1024, /* recent entries kept in memory for followers */
    REPLICA_APPEND_BYTES_MAX = 128 * 1024,
    REPLICA_INFLIGHT_MAX = 64, /* append requests on their way to one follower */
    REPLICA_UNCOMMITTED_MAX = 64 * 1024,
    REPLICA_COMMAND_BYTES_MAX = 32 * 1024 * 1024,
    REPLICA_TURN_COMMANDS_MAX = 2048, /* proposed in one turn */
    REPLICA_TURN_COMMAND_BYTES_MAX = 4 * 1024 * 1024,
    REPLICA_TURN_APPLY_MAX = 2048, /* entries applied in one turn */
    REPLICA_TURN_APPLY_BYTES_MAX = 8 * 1024 * 1024,
    REPLICA_TURN_RECORDS_MAX = 4096, /* touched in one turn; a command with more: a worker's */
    REPLICA_QUEUE_BYTES_MAX = 64 * 1024 * 1024,    /* writes waiting for a leader, in total */
    REPLICA_REMOTE_BYTES_MAX = 48 * 1024 * 1024,   /* forwarded commands waiting for the turn */
    REPLICA_PENDING_BYTES_MAX = 128 * 1024 * 1024, /* in the log, waiting for a slow disk */
    REPLICA_BATCH_MAX = 3 + MESSAGE_COMMANDS_MAX,  /* a leader's start, and a forwarded batch */
    REPLICA_COMMIT_MS = 30 * 1000,          /* a write in a leader's log, waiting to be committed */
    REPLICA_RESEND_MS = 1000,               /* an unanswered read is sent to the leader again */
    REPLICA_SWEEP_MS = 100,                 /* granularity of these limits */
    REPLICA_STALL_RETRY_MS = 1000,          /* between tries to apply while that fails */
    REPLICA_PEER_STATUS_ANNOUNCE_MS = 1000, /* replica_peer_status.c: between two announcements */
    REPLICA_PEER_STATUS_MS = 5 * 1000,      /* how long an announcement counts */
    REPLICA_FAILURE_REPORT_MS = 10 * 1000, /* replica_failure_report.c: between two announcements */
    REPLICA_CHOICE_MS = 10 * 1000,         /* between giving up a choice and the next one */
    REPLICA_SPACE_ANNOUNCE_MS = 1000,      /* between two announcements of the space here */
    REPLICA_WAKE_MS = 500,                 /* longest time between two looks at the clock */
    REPLICA_PAUSE_MS = 1000,               /* after such a gap the process had been stopped */
    REPLICA_REAP_MS = 30 * 1000,           /* tombstones: granularity and life, as in Consul */
    REPLICA_TOMBSTONE_MS = 15 * 60 * 1000,
    REPLICA_REAP_MARKS = REPLICA_TOMBSTONE_MS / REPLICA_REAP_MS + 1,
    REPLICA_STATE_RESERVE_BYTES =
        32 * 1024 * 1024, /* kept free in the store's file, for writes that free space */
    REPLICA_DISK_RESERVE_BYTES = 64 * 1024 * 1024, /* and on its disk */
    REPLICA_UNCHECKED_BYTES = 4 * 1024 * 1024, /* written before the free space is measured again */
    REPLICA_BUCKETS = 1024,
    REPLICA_SNAPSHOT_CHUNK_BYTES = 256 * 1024, /* of a snapshot on its way, one at a time */
    REPLICA_SNAPSHOT_ASK_MS = 2000,      /* an unanswered question for a chunk is asked again */
    REPLICA_SNAPSHOT_RETRY_MS = 5000,    /* after one could not be received */
    REPLICA_SNAPSHOT_LOG_MS = 60 * 1000, /* between two log lines about that */
    REPLICA_SNAPSHOT_PER_LOG = 4, /* a snapshot is at most so many times the log that it ends */
    REPLICA_EXPIRIES_MAX = 256,   /* session ends under way: other writes queue behind them */
    REPLICA_TOKENS_MAX = 4096,
    REPLICA_OPERATE_BYTES_MAX = 1024,    /* of what an operator names */
    REPLICA_REQUESTS_MAX = 256,          /* of operators, at one time */
    REPLICA_AUTOPILOT_MS = 500,          /* between looks at the servers' health */
    REPLICA_DEAD_MS = 5 * 1000,          /* without a word over any link: a server may be dead */
    REPLICA_WIPED_MS = 10 * 1000,        /* a voter that is fresh for so long has lost its log */
    REPLICA_SLOW_SYNCS = 64,             /* syncs of the log, whose mean is judged */
    REPLICA_SLOW_SYNC_MS = 50,           /* a mean that is worth a warning */
    FRESH_CHOSEN_MAX = 8,                /* servers that this one has chosen, one after the other */
    REPLICA_BAN_MS = 60 * 1000,          /* a server that an operator took out is not added again */
    REPLICA_OUTAGE_MS = 3000,            /* without a leader: more than an election */
    REPLICA_NOTES_BYTES_MAX = 32 * 1024, /* of entries for the journal that wait for a leader */
    REPLICA_SENDER_LOCKS_MAX = 300,      /* lock writes in 10 s: then the journal mutes a sender */
    REPLICA_SENDER_WINDOW_MS = 10 * 1000,
    REPLICA_SENDERS = 127,
};

static_assert(REPLICA_LEASE_MS < REPLICA_ELECTION_MS,
              "a deposed leader must stop serving before another one can be elected");
static_assert(REPLICA_APPEND_BYTES_MAX * REPLICA_INFLIGHT_MAX <= (int)LINK_QUEUE_BYTES_MAX / 2,
              "what is in flight to a follower fits its link");
static_assert((int)REPLICA_TURN_COMMANDS_MAX <= (int)MESSAGE_COMMANDS_MAX,
              "a follower's turn is one message");
static_assert(REPLICA_REMOTE_BYTES_MAX + 64 * REPLICA_BATCH_MAX < (int)WAL_WRITE_BYTES_MAX,
              "whatever is forwarded fits one write of the log");
static_assert(REPLICA_TURN_COMMAND_BYTES_MAX + REPLICA_COMMAND_BYTES_MAX + 64 * REPLICA_BATCH_MAX <
                  REPLICA_REMOTE_BYTES_MAX,
              "a follower's turn is never too large for the leader");

enum replica_proposal_state { PROPOSAL_QUEUED, PROPOSAL_SENT, PROPOSAL_LOGGED };

/* A write of a local client, from replica_propose to its answer. */
struct replica_proposal {
    TAILQ_ENTRY(replica_proposal) entry;
    enum replica_proposal_state state;
    replica_propose_done done;
    void *context;
    uint64_t start_ms;
    uint64_t start_ns; /* by uv_hrtime, for the metrics */
    bool malformed;    /* not command_valid */
    bool batched;      /* SENT: in one message with others */
    bool alone;        /* the leader refused it together with others: send it by itself */
    raft_id sent_to;   /* SENT: whom, */
    uint64_t request;  /* in which message, */
    uint32_t position; /* and where in it */
    uint64_t term;     /* LOGGED: where it stands */
    uint64_t index;
    struct command_result result;
    size_t command_size;
    char command[];
};

/* Where a read or renewal stands. `replica_read.state` holds one of these. */
enum replica_read_state {
    READ_DONE = 0,
    READ_QUEUED,  /* nobody was asked yet */
    READ_SENT,    /* index: the request that asks the leader */
    READ_WAITING, /* index: to be applied */
};

struct replica_renewal {
    TAILQ_ENTRY(replica_renewal) entry;
    enum replica_read_state state;
    uint64_t start_ms;
    uint64_t start_ns; /* by uv_hrtime, for the metrics */
    uint64_t request;
    uint64_t sent_ms;
    uint64_t index;
    bool found;
    struct uuid id;
    struct buffer sender; /* an encoded journal_entry, or empty */
    replica_renew_done done;
    void *context;
};

/* A renewal or read that another server asked of this one. */
struct replica_remote_renewal {
    TAILQ_ENTRY(replica_remote_renewal) entry;
    struct replica *replica;
    struct replica_read read;
    raft_id from;
    uint64_t request;
    struct uuid id;
    size_t sender_size;
    char sender[]; /* as a replica_renewal's */
};

/* A question to the core, whose answer belongs to another server or to a batch of local reads. */
struct replica_token {
    uint64_t token;
    raft_id from; /* 0: local; then `request` is the token that the reads carry */
    uint64_t request;
};

enum replica_request_state {
    REQUEST_QUEUED,
    REQUEST_SENT,         /* to the leader */
    REQUEST_CHANGING,     /* here: the configuration at `index` of `term` is not committed yet */
    REQUEST_TRANSFERRING, /* here: leadership of `term` is being handed over */
};

/* Something that an operator asked for, here or through another server. */
struct replica_request {
    TAILQ_ENTRY(replica_request) entry;
    enum replica_request_state state;
    enum replica_operation operation;
    raft_id from; /* 0: local, then `done` */
    uint64_t request;
    replica_operate_done done;
    void *context;
    uint64_t start_ms;
    raft_id sent_to;
    uint64_t term;
    uint64_t index;
    size_t argument_size;
    char argument[];
};

/* What the leader has seen of a server of the configuration over time. */
struct replica_watched {
    raft_id id;
    bool healthy;
    bool settled;       /* it was once not fresh, see message_peer_status */
    uint64_t stable_ms; /* since when `healthy` is as it is; stable_s: in Unix time */
    int64_t stable_s;
    uint64_t dead_ms;  /* since when nothing is heard of it; 0: it is alive */
    uint64_t fresh_ms; /* since when it is fresh; 0: it is not */
};

struct replica;
/* What a leader measures of one follower: how long it takes to answer, one request at a time. */
struct replica_follower {
    raft_id id;                      /* 0: a free slot */
    uint64_t round;                  /* of the request whose answer is awaited; 0: none is */
    uint64_t sent_ns;                /* when, by uv_hrtime */
    bool entries;                    /* it carries some */
    int answers, heartbeats, logged; /* numbers of its metrics */
};
/* An append request goes to a follower. */
void replica_metrics_sent(struct replica *replica, const struct raft_message *message);
/* Counts the transition into `role`. */
void replica_metrics_role(struct replica *replica, enum raft_role role);
/* The core has taken the message in, since `start_ns` (uv_hrtime). */
void replica_metrics_message(struct replica *replica, const struct raft_message *message,
                             uint64_t start_ns);
/* Commands of one kind in a row are timed together, with one look at the clock. */
struct replica_run {
    int metric;
    uint64_t since_ns, count;
};
/* Before each command of a batch, and with an empty one after the last. `run` begins as zeros. */
void replica_metrics_applying(struct replica *replica, struct replica_run *run,
                              struct slice command);
void replica_metrics_write(struct replica *replica, const struct replica_proposal *proposal);

/* Syncs since the mean was last taken. */
struct replica_slow_disk {
    uint64_t count;
    uint64_t sum_us;
    bool logged; /* that the disk is slow */
};

/* A disk that has stopped answering. */
struct replica_disk {
    atomic_uint_least64_t sync_us; /* average sync time; the log writer thread updates it */
    struct replica_slow_disk slow; /* used only by the log writer thread */
    bool suspected;                /* one sweep found the oldest log write too old */
    bool stalled;                  /* so did the next one */
    /* No server takes over, and nothing was committed for a while: writes are refused. */
    bool helpless;
    raft_index commit_index; /* when the stall was suspected */
    uint64_t retry_ms;       /* when to ask others to take over again */
};

/* replica_peer_status.c: what another server has said of itself. */
struct replica_peer_status {
    raft_id id;
    uint64_t heard_ms; /* when it last did */
    struct message_peer_status said;
    uint64_t led_changed_ms; /* when said.led last changed; 0: never */
    bool has_vitals;         /* it has told `condition` since it last connected */
    struct replica_condition condition;
};

/* replica_failure_report.c: whom another server holds for failed. */
struct replica_reporter {
    raft_id id;               /* 0: a free slot */
    struct buffer failed_ids; /* node ids, ascending */
};

struct replica_space {
    uint64_t checked_ms;
    size_t unchecked_bytes;   /* of writes since then */
    struct store_usage usage; /* as it was found then */
    bool store_full;
    bool low;                            /* less than twice the reserve is left */
    bool announced;                      /* to the others: that it is low or full here */
    uint64_t announced_ms;               /* when that was last done */
    raft_id short_ids[RAFT_SERVERS_MAX]; /* connected servers that are short of space */
    size_t short_count;
    uint64_t retry_ms; /* when to ask others to take over again */
    unsigned tries;
    bool alone_logged; /* that no server can take over */
};

struct replica_sender {
    uint64_t hash;   /* of its address and agent */
    uint64_t window; /* in which it has sent `count` commands */
    uint32_t count;
    bool muted;
};
struct replica_journal {
    bool on;
    struct buffer notes; /* commands, as strings */
    bool noting;         /* the first of them is proposed */
    struct replica_sender senders[REPLICA_SENDERS];
    /* The last leader that this server has lost. */
    raft_id former;
    enum journal_cause cause;
    uint64_t lost_ms;    /* when it was last heard; 0: there was none */
    struct buffer heard; /* once that is an outage: how many voters were left */
    uint64_t refused;    /* requests that found no leader since */
};

/* replica_pace.c. Only the speed depends on these. */
struct replica_paced {
    raft_index match_index; /* of a follower's last answer, */
    uint64_t round;
    uint64_t order;           /* and its number among the answers of all */
    raft_index told_index;    /* the commit index that it was sent */
    raft_index awaited_index; /* the last entry that its own clients wait for */
    uint64_t sent_ns;         /* of its last message */
};
struct replica_pace {
    int fd;              /* a timerfd */
    uv_poll_t *poll;     /* NULL: there is none */
    uint64_t armed_ns;   /* 0: it is not */
    size_t flying;       /* writes that were proposed, and not all applied yet */
    size_t waiting;      /* writes that waited in the last turn */
    size_t expected;     /* writes, if all who were answered come back */
    uint64_t since_ns;   /* the first of them waits */
    uint64_t stirred_ns; /* when one last came, or a batch was answered */
    bool busy;           /* the last batch followed hard on the one before */
    uint64_t answers;
    struct replica_paced servers[RAFT_SERVERS_MAX]; /* in the configuration's order */
};

/* replica_apply.c: the store's write transaction, which may stay open for several batches. */
struct replica_applying {
    struct store_txn txn;
    bool open;        /* between two batches */
    raft_index index; /* what was applied when it began */
    raft_term term;
    uint64_t due_ms; /* when it is committed at the latest */
    size_t bytes;    /* of its commands */
};

/* Commands that another server forwarded, waiting for the turn. */
struct replica_remote_batch {
    raft_id from;
    uint64_t request;
    uint32_t count;
    size_t offset; /* of the commands in remote_bytes */
    size_t size;
};

/* The event loop's handles, and the clock. replica.c owns this. */
struct replica_loop {
    uv_check_t *check;
    uv_idle_t *idle; /* active while replica_turn has work, so that the loop does not sleep */
    uv_timer_t *timer;
    bool in_turn; /* replica_turn is running */
    uint64_t last_sweep_ms;
    uint64_t seen_ms;          /* when the clock was last read; 0 if never */
    int64_t boottime_ahead_ns; /* CLOCK_BOOTTIME minus CLOCK_MONOTONIC at startup */
    uint64_t suspended_ms;     /* how long the machine has been suspended since startup */
};

/* What the log writer thread reports to the event loop. replica.c owns this. */
struct replica_log {
    uv_async_t *durable_async;
    atomic_uint_least64_t durable_sequence; /* the last write that is on disk */
    atomic_bool full;                       /* the log cannot grow */
    uint64_t next_read_error_ms;            /* earliest time to log another failed read */
};

/* Progress of applying committed entries to the store. */
struct replica_apply {
    raft_index index; /* the last applied entry */
    raft_term term;
    bool held;          /* a worker thread writes the store, so the loop applies nothing */
    bool stalled;       /* nothing is applied before retry_ms */
    bool failed;        /* the last attempt ran out of space */
    uint64_t failed_ms; /* when the current run of failures began */
    uint64_t retry_ms;
    struct replica_applying batch;
};

/* Writes that are in progress. */
struct replica_writes {
    /* Each write of a local client is in the list that matches its state. */
    TAILQ_HEAD(replica_proposals, replica_proposal) queued;
    TAILQ_HEAD(, replica_proposal) sent;
    TAILQ_HEAD(, replica_proposal) logged[REPLICA_BUCKETS];
    TAILQ_HEAD(, replica_proposal) completed;
    size_t queued_bytes;
    size_t queued_count;
    size_t logged_count;
    uint64_t leader_changed_ms;

    /* Commands that other servers have forwarded to this leader. */
    struct replica_remote_batch *remote;
    size_t remote_count;
    size_t remote_capacity;
    struct buffer remote_bytes;
    bool local_first; /* alternates, so that neither local nor forwarded commands starve */

    bool start_pending;       /* this new leader has not proposed its LEADER_START yet */
    struct raft_entry *batch; /* REPLICA_BATCH_MAX entries, proposed together */
};

/* Reads that wait until the local store is recent enough. */
struct replica_reads {
    TAILQ_HEAD(, replica_read) waiting;
    bool dirty;               /* a waiting read may be able to make progress */
    uint64_t gather_until_ns; /* new reads wait until then to share one request; 0 if they do not */
    struct replica_token tokens[REPLICA_TOKENS_MAX];
    size_t token_count;
};

/* Session renewals, the leader's TTL timers, and the removal of old tombstones. */
struct replica_sessions {
    TAILQ_HEAD(, replica_renewal) renewals;
    TAILQ_HEAD(, replica_remote_renewal) remote_renewals;
    struct session_timers *timers;
    uint64_t timers_term; /* the term in which the timers were started; 0 if none run */
    size_t expiries;      /* expirations that were proposed and are not applied yet */
    uint64_t held_ms;     /* since when expirations are suspended; 0 if they are not */
    struct {
        uint64_t at_ms;
        raft_index index;
    } reap_marks[REPLICA_REAP_MARKS];
    size_t reap_mark_count;
    uint64_t reap_next_ms;
};

/* Taking, receiving and installing snapshots. */
struct replica_snapshots {
    struct snapshot_dir *dir;           /* NULL with -dev */
    struct snapshot_meta newest;        /* its index is 0 if there is no snapshot */
    uint64_t next_ms;                   /* when to check whether a snapshot is due */
    struct replica_snapshot_work *work; /* the worker's current job, or NULL */
    /* This snapshot replaces the state as soon as there is space, and no entry is applied before.
     * Its index is 0 if no snapshot is waiting. */
    struct snapshot_meta load_waits;
    unsigned store_holds; /* see replica_store_hold */
    struct {
        raft_id from; /* 0 if no snapshot is being fetched */
        raft_index index;
        struct snapshot_meta meta; /* its index is 0 until the leader has offered a snapshot */
        struct snapshot_receive *receive;
        uint64_t asked_ms;
    } fetch;
    uint64_t fetch_retry_ms; /* earliest time to fetch again */
    uint64_t fetch_log_ms;   /* earliest time to log another failed fetch */
};

/* A server that started with an empty log does not vote until it has caught up. */
struct replica_fresh {
    bool active;
    raft_term term;                   /* the term of the leader that this server follows */
    raft_index index;                 /* that leader's commit index at the first contact */
    raft_id chosen[FRESH_CHOSEN_MAX]; /* the servers that this one chose to bootstrap the cluster */
    size_t chosen_count;
    bool voted; /* this server voted for one of them and has no entry yet, so the file is kept */
};

/* Recovery from peers.json. */
struct replica_recovery {
    bool done;                        /* the operator's configuration was appended to the log */
    struct raft_configuration before; /* takes effect if a leader overwrites that entry */
};

/* The leadership transfer that precedes a graceful stop. */
struct replica_hand_over {
    void (*done)(void *context); /* NULL if no transfer was requested */
    void *context;
    bool started;
    uint64_t deadline_ms;
};

/* The status that each peer has reported, and the status that this server reports. */
struct replica_peer_statuses {
    struct replica_peer_status list[PEERS_MAX];
    size_t count;
    struct message_peer_status announced; /* what this server last sent */
    uint64_t announced_ms;
    raft_id choice;          /* this server's choice to bootstrap the cluster, or 0 */
    uint64_t choose_from_ms; /* earliest time for a new choice */
};

/* The members that each server cannot reach. */
struct replica_failure_reports {
    struct buffer failed_ids; /* this server's report: node IDs in ascending order */
    uint64_t sent_ms;
    struct replica_reporter reporters[RAFT_SERVERS_MAX];
};

/* Requests from operators that are in progress. */
struct replica_operators {
    TAILQ_HEAD(, replica_request) requests;
    void (*left_done)(void *context); /* called when this server has left the cluster */
    void *left_context;
};

/* The leader's view of the servers' health. */
struct replica_autopilot {
    uint64_t term; /* the term in which this view was built; 0 if there is none */
    uint64_t since_ms;
    uint64_t next_ms;
    struct autopilot_config config;
    size_t count;
    struct replica_watched servers[RAFT_SERVERS_MAX];
};

/* The leader's bookkeeping for adding servers to the Raft configuration. */
struct replica_admission {
    /* Servers that an operator removed are not added again before until_ms. */
    struct {
        raft_id id;
        uint64_t until_ms;
    } removed[RAFT_SERVERS_MAX];
    bool too_many_logged;       /* the warning about too many servers was logged */
    uint64_t foreign_logged_ms; /* when a server of another cluster was last logged */
};

/* The cluster ID. */
struct replica_cluster {
    struct uuid id; /* all zeros while it is unknown */
    uint64_t term;  /* the last term in which this server proposed an ID */
};

/* Per-follower metrics. */
struct replica_metrics {
    atomic_bool leads; /* a copy of the role that the log writer thread may read */
    struct replica_follower followers[RAFT_SERVERS_MAX];
};

struct replica {
    /* replica.c and replica_open.c set these fields. */
    struct replica_options options;
    struct membership *membership; /* NULL before replica_start */
    struct store *store;
    struct raft *raft;
    struct wal *wal;
    struct peers *peers;
    raft_id id;
    bool stopping;
    struct replica_loop loop;
    struct replica_log log;

    /* replica.c copies these fields from the Raft core's last update. */
    raft_index apply_index;
    uint64_t raft_deadline_ms;
    enum raft_role role;
    raft_id leader;
    uint64_t term;
    bool leader_changed; /* the role, leader or term changed, or the link to the leader broke */

    /* Any file may read the following state. Only the file named beside it may change it, which
     * tests/check_includes.py verifies. */
    struct replica_writes writes;                   /* replica_write.c */
    struct replica_reads reads;                     /* replica_read.c */
    struct replica_apply apply;                     /* replica_apply.c */
    struct replica_long_work *long_work;            /* replica_long.c */
    struct replica_sessions sessions;               /* replica_session.c */
    struct replica_snapshots snapshots;             /* replica_snapshot.c */
    struct replica_pace pace;                       /* replica_pace.c */
    struct replica_disk disk;                       /* replica_disk.c */
    struct replica_space space;                     /* replica_space.c */
    struct replica_fresh fresh;                     /* replica_fresh.c */
    struct replica_recovery recovery;               /* replica_recover.c */
    struct replica_hand_over hand_over;             /* replica_handover.c */
    struct replica_peer_statuses peer_statuses;     /* replica_peer_status.c */
    struct replica_failure_reports failure_reports; /* replica_failure_report.c */
    struct replica_operators operators;             /* replica_operator.c */
    struct replica_autopilot autopilot;             /* replica_autopilot.c */
    struct replica_admission admission;             /* replica_membership.c */
    struct replica_cluster cluster;                 /* replica_cluster.c */
    struct replica_journal journal;                 /* replica_journal.c */
    struct replica_metrics metrics;                 /* replica_metrics.c */
    bool expect_logged;                             /* replica_bootstrap.c */

    /* All files share these working buffers, and the counter behind replica_next_request. */
    struct buffer scratch;      /* the message that is being encoded */
    struct buffer command;      /* the command that is being encoded */
    struct raft_entry *entries; /* MESSAGE_ENTRIES_MAX entries, for decoding */
    uint64_t last_request;
};

/* replica.c */
void replica_wake(struct replica *replica);
/* Returns a new number with which to match a request to its response. */
uint64_t replica_next_request(struct replica *replica);
/* A close callback for libuv that frees the handle. */
void replica_on_closed(uv_handle_t *handle);
void replica_take(struct replica *replica, const struct raft_update *update);
void replica_step(struct replica *replica, const struct raft_event *event, int *rc);
/* The time of this turn, or of the last event: cached. */
uint64_t replica_now_ms(const struct replica *replica);
/* The time as it is, for what must not be judged by a cached one: a lease, a vote, a pause. */
uint64_t replica_clock_ms(struct replica *replica);
/* Returns `out`, or a constant text. */
const char *replica_server_name(const struct replica *replica, raft_id id, char *out,
                                size_t out_bytes);
_Noreturn void replica_fatal(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* The log writer's callbacks. */
void replica_on_durable(void *context, uint64_t sequence);
void replica_on_log_failed(void *context, const char *message);
void replica_on_log_full(void *context, bool full);
/* Reads an entry (valid until the next call on the log). False: there is no descriptor or memory
 * for it now, which was logged. Anything else that stands in the way ends the process. */
bool replica_log_entry(struct replica *replica, raft_index index, struct raft_entry *out);
void replica_on_log_synced(void *context, uint64_t sync_us, size_t entries, size_t bytes);

/* replica_open.c */
int replica_open_parts(struct replica *replica, struct errmsg *err);

/* replica_handover.c */
/* Has the best of the other servers take over: not one whose log is lost, which could not stand for
 * election; nor one that is short of space, unless `short_too` and there is no other. RAFT_OK: it
 * is under way; RAFT_EINVAL: there is none; others as RAFT_EVENT_TRANSFER. */
int replica_transfer(struct replica *replica, bool short_too);
void replica_hand_over_check(struct replica *replica, uint64_t now_ms);

/* replica_space.c */
/* Measures the free space once a second, or earlier if the writes since then could have used up the
 * reserve. `bytes`: of the write that is about to be taken. */
void replica_space_check(struct replica *replica, size_t bytes);
/* Whether that server has said that it is short of space. */
bool replica_space_is_short(const struct replica *replica, raft_id id);
void replica_space_forget(struct replica *replica, raft_id id);
void replica_space_peer_up(struct replica *replica, raft_id id);
void replica_on_space(struct replica *replica, raft_id from, struct slice payload);
void replica_space_turn(struct replica *replica, uint64_t now_ms);

/* replica_peer_status.c */
/* NULL: it has said nothing yet. Valid until the next message. */
const struct replica_peer_status *replica_peer_status_of(const struct replica *replica, raft_id id);
/* Whether it still counts; false for NULL. */
bool replica_peer_status_is_recent(const struct replica *replica,
                                   const struct replica_peer_status *peer_status);
/* This server would have that one make the first configuration. If it has had another choice, it
 * only gives that up for now. */
void replica_choose(struct replica *replica, raft_id id);
void replica_on_peer_status(struct replica *replica, raft_id from, struct slice payload);
void replica_on_vitals(struct replica *replica, raft_id from, struct slice payload);
/* The server may come back with another version. False: it had told no vitals. */
bool replica_vitals_forget(struct replica *replica, raft_id id);
/* To one server, which has just connected. */
void replica_peer_status_announce_to(struct replica *replica, raft_id id);
void replica_peer_status_turn(struct replica *replica, uint64_t now_ms);

/* replica_failure_report.c */
void replica_on_failure_report(struct replica *replica, raft_id from, struct slice payload);
void replica_failure_report_announce_to(struct replica *replica, raft_id id);
void replica_failure_report_turn(struct replica *replica, uint64_t now_ms);
void replica_failure_report_deinit(struct replica *replica);

/* replica_journal.c */
/* Records that the leader is transferring leadership to this server. */
void replica_journal_handed_over(struct replica *replica);
/* Counts a request that failed while it waited for a leader. */
void replica_journal_refused(struct replica *replica);
void replica_journal_deinit(struct replica *replica);
bool replica_journal_is_on(struct replica *replica);
/* Appends the sender of a renewal, which may be NULL, if the journal is on. */
void replica_journal_renewal(struct replica *replica, const struct journal_entry *sender,
                             struct buffer *out);
/* A time of replica_now_ms, by the wall clock. */
uint64_t replica_wall_ms(const struct replica *replica, uint64_t at_ms);
/* Before replica->leader becomes another one, or 0. */
void replica_journal_leader(struct replica *replica, raft_id leader);
void replica_journal_peer_lost(struct replica *replica, raft_id id);
void replica_journal_servers_changed(struct replica *replica);
/* Proposes the next note. */
void replica_journal_turn(struct replica *replica);
void replica_journal_sweep(struct replica *replica, uint64_t now_ms);

/* replica_pace.c */
void replica_pace_close(struct replica *replica);
int replica_pace_open(struct replica *replica, struct errmsg *err);
/* At the end of a turn: writes to the peers what is due, and has a turn come when more is. */
void replica_pace_flush(struct replica *replica);
/* Before applying: sends what is due, or would be before all clients have their answers. */
void replica_pace_send(struct replica *replica);
/* Returns until when (uv_hrtime) new reads should be gathered after a request for `reads` reads has
 * gone to another server, or 0 if they should not wait. */
uint64_t replica_pace_gather_reads_ns(size_t reads);
/* In each turn of a leader: whether so many waiting writes wait on. If not, the caller proposes
 * them. */
bool replica_pace_gathers(struct replica *replica, size_t waiting);
void replica_pace_answered(struct replica *replica, const struct raft_message *answer);
/* Clients of that follower wait for the entries up to `last`. */
void replica_pace_forwarded(struct replica *replica, raft_id from, raft_index last);
/* For peers_send_paced; once for each message. */
uint64_t replica_pace_due_ns(struct replica *replica, const struct raft_message *message);

/* replica_disk.c */
void replica_disk_turn(struct replica *replica, uint64_t now_ms);

/* replica_snapshot.c */
void replica_snapshot_deinit(struct replica *replica);
/* Opens the snapshot directory and finds the newest snapshot. Returns 0 or a snapshot error. */
int replica_snapshot_open(struct replica *replica, struct errmsg *err);
void replica_snapshot_turn(struct replica *replica, uint64_t now_ms);
void replica_snapshot_stop(struct replica *replica);
/* There is no room for a snapshot's state, as `why` says (`rc`: of snapshot_load, which was begun
 * at `start_ms`). The old state stays, and loading is tried again until there is room. */
void replica_snapshot_wait(struct replica *replica, const struct snapshot_meta *meta, int rc,
                           const char *why, uint64_t start_ms);
void replica_snapshot_want(struct replica *replica, raft_id from, raft_index index);
void replica_on_snapshot_get(struct replica *replica, raft_id from, struct slice payload);
void replica_on_snapshot_chunk(struct replica *replica, raft_id from, struct slice payload);

/* replica_long.c */
/* Has a worker apply the next entry, by itself. If that cannot be read now, nothing is applied for
 * a while. */
void replica_long_start(struct replica *replica);

/* replica_apply.c */
/* Reads the last applied index and term from the store. Returns 0 or a store error. */
int replica_apply_open(struct replica *replica, struct errmsg *err);
/* Stops applying entries for REPLICA_STALL_RETRY_MS, because the next one cannot be read. */
void replica_apply_postpone(struct replica *replica);
/* Suspends or resumes applying entries. It is suspended while a worker thread owns the store. */
void replica_apply_hold(struct replica *replica, bool held);
/* Records that a snapshot or a worker thread has brought the store up to this entry. */
void replica_apply_advance(struct replica *replica, raft_index index, raft_term term);
/* The entry at `index` is of a newer version. A server that left it out would have another state
 * than the others: the process ends. */
_Noreturn void replica_apply_unknown(raft_index index, const struct command_result *result);
/* The store had no space for a batch, which is tried again until there is some. */
void replica_apply_failed(struct replica *replica, int rc, uint64_t now_ms);
/* The same for a try to replace the whole state, which began at `start_ms`. It takes as long as the
 * state is large, so such tries are not made in a row. */
void replica_apply_replace_failed(struct replica *replica, int rc, uint64_t start_ms);
/* After a try that found it. */
void replica_apply_succeeded(struct replica *replica);
void replica_apply(struct replica *replica);
/* Commits the store's open transaction, if there is one. On a store error applied_index falls back
 * to what the store holds, and the entries are applied again when there is space. */
int replica_apply_flush(struct replica *replica);
bool replica_apply_pending(const struct replica *replica);

/* replica_write.c */
/* This server has won an election. Its next batch begins with a LEADER_START command. */
void replica_write_elected(struct replica *replica);
void replica_write_deinit(struct replica *replica);
/* Returns false if memory is exhausted. The matching deinit function is safe to call either way. */
bool replica_write_init(struct replica *replica);
void replica_write_turn(struct replica *replica);
void replica_write_sweep(struct replica *replica, uint64_t now_ms);
void replica_write_leader_changed(struct replica *replica);
void replica_write_peer_lost(struct replica *replica, raft_id id);
void replica_write_stop(struct replica *replica);
struct replica_proposal *replica_write_at(struct replica *replica, raft_index index);
void replica_write_applied(struct replica *replica, raft_index index, uint64_t term);
void replica_write_complete(struct replica *replica);
void replica_write_skipped(struct replica *replica, raft_index last);
void replica_on_propose(struct replica *replica, raft_id from, struct slice payload);
void replica_on_proposed(struct replica *replica, struct slice payload);
bool replica_write_pending(const struct replica *replica);

/* replica_read.c */
void replica_read_init(struct replica *replica);
/* Makes the next replica_read_turn examine the waiting reads. */
void replica_read_recheck(struct replica *replica);
void replica_read_turn(struct replica *replica);
void replica_read_sweep(struct replica *replica, uint64_t now_ms);
void replica_read_leader_changed(struct replica *replica);
void replica_read_stop(struct replica *replica);
void replica_read_answered(struct replica *replica, const struct raft_read *read);
void replica_on_read(struct replica *replica, raft_id from, struct slice payload);
void replica_on_read_at(struct replica *replica, struct slice payload);
bool replica_read_pending(const struct replica *replica);

/* replica_session.c */
/* Postpones all expirations by `pause_ms`, the time for which the process was paused. */
void replica_session_paused(struct replica *replica, uint64_t pause_ms);
void replica_session_deinit(struct replica *replica);
/* Returns false if memory is exhausted. The matching deinit function is safe to call either way. */
bool replica_session_init(struct replica *replica);
void replica_session_turn(struct replica *replica);
void replica_session_sweep(struct replica *replica, uint64_t now_ms);
void replica_session_leader_changed(struct replica *replica);
void replica_session_stop(struct replica *replica);
void replica_session_applied(struct replica *replica);
void replica_session_start_timers(struct replica *replica);
void replica_session_expire(struct replica *replica, uint64_t now_ms);
void replica_session_reap(struct replica *replica);
uint64_t replica_session_next_ms(const struct replica *replica);
void replica_on_renew(struct replica *replica, raft_id from, struct slice payload);
void replica_on_renewed(struct replica *replica, struct slice payload);
bool replica_session_pending(const struct replica *replica);
extern const struct command_observer replica_observer_template;

/* replica_bootstrap.c */
void replica_bootstrap_consider(struct replica *replica);
void replica_bootstrap_dial(struct replica *replica);
void replica_bootstrap_forget(struct replica *replica);
/* What a configuration says of one server, besides its number. */
struct replica_server_info {
    struct uuid node_id;
    char name[LINK_NAME_BYTES_MAX];
    char address[REPLICA_ADDRESS_BYTES]; /* "ip:port" */
};
bool replica_server_info(const struct raft_server *server, struct replica_server_info *out);

/* Puts a server into the configuration, as a voter; there must be room. */
struct raft_server *replica_configuration_add(struct raft_configuration *configuration,
                                              const struct uuid *node_id, const char *name,
                                              const char *endpoint);
void replica_server_set_info(struct raft_server *server, const struct uuid *node_id,
                             const char *name, const char *endpoint);

/* replica_membership.c */
/* On the leader: adds servers that join, takes out those that left, gives and takes votes. */
void replica_membership_turn(struct replica *replica, uint64_t now_ms);
/* Proposes the configuration without the server. RAFT_OK, with the entry's index; RAFT_EINVAL: no
 * voter would be left; others: see RAFT_EVENT_PROPOSE. */
int replica_membership_remove(struct replica *replica, raft_id id, raft_index *index);
/* An operator took the server out: do not add it again for REPLICA_BAN_MS. */
void replica_membership_ban(struct replica *replica, raft_id id, uint64_t now_ms);
/* Its connection ended: it stops, and whoever starts it again wants it back. */
void replica_membership_unban(struct replica *replica, raft_id id);
/* The member behind a number; NULL if there is none. */
const struct member *replica_member(const struct replica *replica, raft_id id);

/* replica_cluster.c */
/* Finds replica->cluster.id, which stays zero if this server does not know it yet. Call it when the
 * state is there, and before the peers are opened. */
int replica_cluster_open(struct replica *replica, struct errmsg *err);
/* Appends to `out` the command that gives the cluster an id, if it has none and may get one now. */
void replica_cluster_start(struct replica *replica, struct buffer *out);
/* Learns the cluster's id, or gives it one. */
void replica_cluster_turn(struct replica *replica);

/* replica_autopilot.c */
/* Appends to `out` the command that stores the first autopilot settings, if the cluster has none.
 */
void replica_autopilot_start(struct replica *replica, struct buffer *out);
void replica_autopilot_turn(struct replica *replica, uint64_t now_ms);
/* Whom to give a vote, or whom to take out, if anybody; 0: nobody. */
raft_id replica_autopilot_promotion(const struct replica *replica, uint64_t now_ms);
raft_id replica_autopilot_removal(const struct replica *replica, uint64_t now_ms);
/* Appends what replica_health_decode reads. */
void replica_health_encode(struct replica *replica, struct buffer *out);

/* replica_fresh.c */
int replica_fresh_open(struct replica *replica, const struct raft_state *state, struct errmsg *err);
/* Whether a message may go to the core, or out to another server. */
bool replica_fresh_takes(struct replica *replica, const struct raft_message *message);
bool replica_fresh_sends(const struct replica *replica, const struct raft_message *message);
/* This server would have another one make the first configuration. */
void replica_fresh_chose(struct replica *replica, raft_id id);
/* The core has taken a message. */
void replica_fresh_heard(struct replica *replica, const struct raft_message *message);
/* This server's votes count from now on. */
void replica_fresh_end(struct replica *replica);
/* Before replica_fresh_open, for a server whose log is not empty: an operator has decided that its
 * votes count. */
int replica_fresh_forget(const struct replica *replica, struct errmsg *err);

/* replica_recover.c */
/* Adjusts the state that the Raft core starts from, if this start recovered from peers.json. */
void replica_recover_complete(struct replica *replica, struct raft_state *state);
/* Whether there is a raft/peers.json; its path into `out`. */
bool replica_recover_path(const struct replica *replica, char *out, size_t out_bytes);
/* If there is such a file, writes its configuration to the log, unless that ends with it already.
 * The log must then be opened again. */
int replica_recover_write(struct replica *replica, const struct raft_state *state,
                          struct errmsg *err);
/* Removes the file: its configuration is durable. */
int replica_recover_end(struct replica *replica, struct errmsg *err);

/* replica_operator.c */
void replica_operator_init(struct replica *replica);
void replica_operator_turn(struct replica *replica, uint64_t now_ms);
void replica_operator_peer_lost(struct replica *replica, raft_id id);
void replica_operator_stop(struct replica *replica);
void replica_on_operate(struct replica *replica, raft_id from, struct slice payload);
void replica_on_operated(struct replica *replica, raft_id from, struct slice payload);

/* --- replica_error.c --- */

/* The leader's refusal, from the text that it sent; REPLICA_EREFUSED for an unknown one. */
enum replica_error replica_error_from(struct slice text);

#endif
