#ifndef SERVER_REPLICA_REPLICA_INTERNAL_H
#define SERVER_REPLICA_REPLICA_INTERNAL_H

/* State and functions that the replica's source files share.
 *
 * During an event loop iteration, the replica records incoming messages, proposals, reads and
 * completed disk writes, or passes them to the Raft core. At the end of the iteration, replica_turn
 * handles them as a batch: it proposes commands, applies entries, responds to clients and writes to
 * the peers. The "sweep" is the part of replica_turn that runs only every REPLICA_SWEEP_MS, for
 * timeouts and periodic work. */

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
    REPLICA_ELECTION_MS = 1000, /* election timeout; multiplied by raft_multiplier, as in Consul */
    /* The heartbeat interval and the lease are short, because a voter that has lost its leader must
     * wait for the lease to expire before it votes for a new one (raft_options.lease_guard_ms). */
    REPLICA_HEARTBEAT_MS = 50,
    REPLICA_LEASE_MS = 100,
    /* Followers that lose the leader start their elections at random within this time. */
    REPLICA_LOST_SPREAD_MS = 25,
    /* After a leadership transfer, the old leader keeps redirecting requests for this long. */
    REPLICA_LINGER_MS = 200,
    REPLICA_HAND_OVER_MS = 1000, /* how long a stopping leader waits for its successor */
    REPLICA_LOG_CACHE_BYTES = 2 * 1024 * 1024, /* recent entries kept in memory for followers */
    /* Target size of the entries in one append request. */
    REPLICA_APPEND_BYTES_MAX = 128 * 1024,
    REPLICA_INFLIGHT_MAX = 64, /* most unacknowledged append requests to one follower */
    /* Most uncommitted entries in the leader's log before new writes must wait. */
    REPLICA_UNCOMMITTED_MAX = 64 * 1024,
    /* Largest encoded write command. */
    REPLICA_COMMAND_BYTES_MAX = 32 * 1024 * 1024,
    REPLICA_TURN_COMMANDS_MAX = 2048, /* most commands proposed in one event loop iteration */
    /* One event loop iteration stops proposing commands after this many bytes. */
    REPLICA_TURN_COMMAND_BYTES_MAX = 4 * 1024 * 1024,
    REPLICA_TURN_APPLY_MAX = 2048, /* most entries applied in one event loop iteration */
    /* One event loop iteration stops applying entries after this many bytes of entries and
     * results. */
    REPLICA_TURN_APPLY_BYTES_MAX = 8 * 1024 * 1024,
    /* Most records changed in one event loop iteration. A worker thread applies larger commands. */
    REPLICA_TURN_RECORDS_MAX = 4096,
    /* Total size of the writes that may wait to be proposed or forwarded to the leader. */
    REPLICA_QUEUE_BYTES_MAX = 64 * 1024 * 1024,
    /* Total size of the forwarded commands that may wait on the leader. */
    REPLICA_REMOTE_BYTES_MAX = 48 * 1024 * 1024,
    /* The leader stops proposing while more than this many bytes wait to be written to disk. */
    REPLICA_PENDING_BYTES_MAX = 128 * 1024 * 1024,
    /* Most entries in one proposal: the three commands that a leader appends at the start of its
     * term, plus one forwarded batch. */
    REPLICA_BATCH_MAX = 3 + MESSAGE_COMMANDS_MAX,
    REPLICA_COMMIT_MS = 30 * 1000, /* how long a write may wait to be committed */
    /* how long to wait for the leader before resending a read or renewal */
    REPLICA_RESEND_MS = 1000,
    REPLICA_SWEEP_MS = 100,        /* how often timeouts are checked and periodic work runs */
    REPLICA_STALL_RETRY_MS = 1000, /* delay before retrying when applying fails */
    REPLICA_PEER_STATUS_ANNOUNCE_MS = 1000, /* interval between peer status broadcasts */
    REPLICA_PEER_STATUS_MS = 5 * 1000,      /* how long a received peer status stays valid */
    REPLICA_FAILURE_REPORT_MS = 10 * 1000,  /* interval between failure report broadcasts */
    /* After withdrawing its choice of the server that bootstraps the cluster, a server waits this
     * long before it chooses again. */
    REPLICA_CHOICE_MS = 10 * 1000,
    REPLICA_SPACE_ANNOUNCE_MS = 1000, /* interval between disk space broadcasts */
    REPLICA_WAKE_MS = 500,            /* longest time between two readings of the clock */
    REPLICA_PAUSE_MS = 1000, /* a longer gap between clock readings means the process was paused */
    /* Tombstones are reaped at this interval and live for REPLICA_TOMBSTONE_MS, as in Consul. */
    REPLICA_REAP_MS = 30 * 1000,
    REPLICA_TOMBSTONE_MS = 15 * 60 * 1000,
    REPLICA_REAP_MARKS = REPLICA_TOMBSTONE_MS / REPLICA_REAP_MS + 1,
    /* Space reserved in the store for writes that free space, such as deletes. */
    REPLICA_STATE_RESERVE_BYTES = 32 * 1024 * 1024,
    /* Space reserved on the store's disk for writes that free space. */
    REPLICA_DISK_RESERVE_BYTES = 64 * 1024 * 1024,
    /* The free space is measured again after this many bytes have been written. */
    REPLICA_UNCHECKED_BYTES = 4 * 1024 * 1024,
    REPLICA_BUCKETS = 1024,
    /* A snapshot is transferred in chunks of this size, one at a time. */
    REPLICA_SNAPSHOT_CHUNK_BYTES = 256 * 1024,
    REPLICA_SNAPSHOT_ASK_MS = 2000,   /* how long to wait for a chunk before requesting it again */
    REPLICA_SNAPSHOT_RETRY_MS = 5000, /* delay before retrying a failed snapshot fetch */
    REPLICA_SNAPSHOT_LOG_MS = 60 * 1000, /* shortest interval between logged fetch failures */
    /* A new snapshot is taken only if the previous snapshot's size is at most this many times the
     * size of the log. */
    REPLICA_SNAPSHOT_PER_LOG = 4,
    /* Most session expirations that may be in progress at once. The limit exists because other
     * writes have to queue behind the expirations. */
    REPLICA_EXPIRIES_MAX = 256,
    /* Most read requests that may wait for the Raft core at once. */
    REPLICA_TOKENS_MAX = 4096,
    REPLICA_OPERATE_BYTES_MAX = 1024, /* longest argument of an operator request */
    /* The leader refuses forwarded operator requests while this many are in progress. */
    REPLICA_REQUESTS_MAX = 256,
    REPLICA_AUTOPILOT_MS = 500, /* interval between autopilot's health checks */
    /* A server may be considered dead after it has been silent for this long. */
    REPLICA_DEAD_MS = 5 * 1000,
    /* A voter that is still catching up after this long is assumed to have lost its log. */
    REPLICA_WIPED_MS = 10 * 1000,
    REPLICA_SLOW_SYNCS = 64,   /* number of log syncs averaged to detect a slow disk */
    REPLICA_SLOW_SYNC_MS = 50, /* average sync time at which a warning is logged */
    FRESH_CHOSEN_MAX = 8,      /* most chosen bootstrap servers that a server remembers */
    /* A server that an operator removed is not added again for this long. */
    REPLICA_BAN_MS = 60 * 1000,
    /* Being without a leader for this long counts as an outage rather than an ordinary election. */
    REPLICA_OUTAGE_MS = 3000,
    /* Maximum total size of this server's own journal entries that wait for a leader. */
    REPLICA_NOTES_BYTES_MAX = 32 * 1024,
    /* Most lock writes that one client may make in 10 seconds. Above this rate, the journal stops
     * recording that client's lock writes. */
    REPLICA_SENDER_LOCKS_MAX = 300,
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

/* A write from a local client. It exists from replica_propose until its callback is called. */
struct replica_proposal {
    TAILQ_ENTRY(replica_proposal) entry;
    enum replica_proposal_state state;
    replica_propose_done done;
    void *context;
    uint64_t start_ms;
    uint64_t start_ns; /* uv_hrtime at the start, for metrics */
    bool malformed;    /* command_valid rejected the command */
    bool batched;      /* the command was forwarded in one message with others */
    bool alone;        /* the leader refused the batch, so resend this command separately */
    raft_id sent_to;   /* PROPOSAL_SENT: the server that received the command */
    uint64_t request;  /* PROPOSAL_SENT: the request number of the message */
    uint32_t position; /* PROPOSAL_SENT: the command's position in the message */
    uint64_t term;     /* PROPOSAL_LOGGED: the term and index of the command's log entry */
    uint64_t index;
    struct command_result result;
    size_t command_size;
    char command[];
};

/* The progress of a read or renewal. replica_read.state holds one of these values. */
enum replica_read_state {
    READ_DONE = 0,
    READ_QUEUED,  /* no request has been sent yet */
    READ_SENT,    /* waiting for the leader; replica_read.index is the request number */
    READ_WAITING, /* waiting until the entry at `index` is applied */
};

struct replica_renewal {
    TAILQ_ENTRY(replica_renewal) entry;
    enum replica_read_state state;
    uint64_t start_ms;
    uint64_t start_ns; /* uv_hrtime at the start, for metrics */
    uint64_t request;
    uint64_t sent_ms;
    uint64_t index;
    bool found;
    struct uuid id;
    struct buffer sender; /* an encoded journal_entry, or empty */
    replica_renew_done done;
    void *context;
};

/* A session renewal on the leader that waits until the store is up to date, as a read does. The
 * renewal comes from another server, or from a local client if `from` is 0. */
struct replica_remote_renewal {
    TAILQ_ENTRY(replica_remote_renewal) entry;
    struct replica *replica;
    struct replica_read read;
    raft_id from;
    uint64_t request;
    struct uuid id;
    size_t sender_size;
    char sender[]; /* an encoded journal_entry, or empty */
};

/* A read request that waits for the Raft core, on behalf of another server or a batch of local
 * reads. */
struct replica_token {
    uint64_t token;
    /* The server that requested the read, or 0 for local reads. For local reads, `request` equals
     * `token`. */
    raft_id from;
    uint64_t request;
};

enum replica_request_state {
    REQUEST_QUEUED,
    REQUEST_SENT,         /* forwarded to the leader */
    REQUEST_CHANGING,     /* waiting for the configuration at `index` and `term` to commit */
    REQUEST_TRANSFERRING, /* waiting for this server to give up the leadership of `term` */
};

/* An operator request, received from a local client or forwarded by another server. */
struct replica_request {
    TAILQ_ENTRY(replica_request) entry;
    enum replica_request_state state;
    enum replica_operation operation;
    /* The server that forwarded the request, or 0 for a local request. Only local requests call
     * `done`. */
    raft_id from;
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

/* The health history that the leader keeps for one server in the configuration. */
struct replica_watched {
    raft_id id;
    bool healthy;
    bool settled;       /* the server has reported at least once that it is caught up */
    uint64_t stable_ms; /* when `healthy` last changed; stable_s is the same in Unix time */
    int64_t stable_s;
    uint64_t dead_ms;  /* when the server was first found dead; 0 if it is alive */
    uint64_t fresh_ms; /* when the server was first seen catching up; 0 if it is caught up */
};

struct replica;
/* The leader's measurement of a follower's response time. Only one request is timed at a time. */
struct replica_follower {
    raft_id id;       /* 0 if the slot is free */
    uint64_t round;   /* Raft round number of the request being timed; 0 if there is none */
    uint64_t sent_ns; /* when that request was sent (uv_hrtime) */
    bool entries;     /* that request carries entries */
    int answers, heartbeats, logged; /* IDs of the follower's metrics */
};
/* Updates a follower's metrics if `message` is an append request that is being sent to it. */
void replica_metrics_sent(struct replica *replica, const struct raft_message *message);
/* Counts the transition into `role`. */
void replica_metrics_role(struct replica *replica, enum raft_role role);
/* Records how long the Raft core took to handle `message`, starting at `start_ns` (uv_hrtime). */
void replica_metrics_message(struct replica *replica, const struct raft_message *message,
                             uint64_t start_ns);
/* A sequence of consecutive commands of the same kind. The commands are timed together, so that the
 * clock is read less often. */
struct replica_run {
    int metric;
    uint64_t since_ns, count;
};
/* Measures how long commands take to apply. Call it before each command of a batch. After the last
 * command, call it once more with an empty `command`. `run` must be zeroed before the first
 * call. */
void replica_metrics_applying(struct replica *replica, struct replica_run *run,
                              struct slice command);
void replica_metrics_write(struct replica *replica, const struct replica_proposal *proposal);

/* The log syncs since the average was last computed. */
struct replica_slow_disk {
    uint64_t count;
    uint64_t sum_us;
    bool logged; /* the warning about a slow disk was logged */
};

/* State for detecting a slow or unresponsive disk. */
struct replica_disk {
    atomic_uint_least64_t sync_us; /* average sync time; the log writer thread updates it */
    struct replica_slow_disk slow; /* used only by the log writer thread */
    bool suspected;                /* the last check found that the oldest log write is overdue */
    bool stalled; /* two consecutive checks found that the oldest log write is overdue */
    /* No other server has taken over and nothing is being committed, so this leader refuses
     * writes. */
    bool helpless;
    raft_index commit_index; /* the commit index when the stall was first suspected */
    uint64_t retry_ms;       /* when to try another leadership transfer */
};

/* The status that another server has reported (see replica_peer_status.c). */
struct replica_peer_status {
    raft_id id;
    uint64_t heard_ms; /* when its last report arrived */
    struct message_peer_status said;
    uint64_t led_changed_ms; /* when the server last gained or lost its leader; 0 if never */
    bool has_vitals;         /* the server has sent `condition` since it last connected */
    struct replica_condition condition;
    bool knows_primary; /* the server has sent `wants_primary` since it last connected */
    bool wants_primary;
};

/* Maximum number of omitted instances that get a gauge of their own. */
enum { REPLICA_OMITTED_SERIES_MAX = 64 };

struct replica_primary {
    uint64_t next_ms; /* when the leader next looks for work */
    size_t proposals; /* commands that are not complete yet */
    struct {
        char label[METRICS_NAME_BYTES_MAX];
        int metric;
    } series[REPLICA_OMITTED_SERIES_MAX];
    size_t series_count;
};

/* The members that another server cannot reach (see replica_failure_report.c). */
struct replica_reporter {
    raft_id id;               /* 0 if the slot is free */
    struct buffer failed_ids; /* node IDs in ascending order */
};

struct replica_space {
    uint64_t checked_ms;
    size_t unchecked_bytes;   /* bytes written since the last measurement, at checked_ms */
    struct store_usage usage; /* the store's usage at checked_ms */
    bool store_full;
    bool low;              /* free space is below twice the space reserved for deletions */
    bool announced;        /* this server has told the others that it is short of space */
    uint64_t announced_ms; /* when the space status was last sent */
    raft_id short_ids[RAFT_SERVERS_MAX]; /* connected servers that are short of space */
    size_t short_count;
    uint64_t retry_ms; /* when to try another leadership transfer */
    unsigned tries;
    bool alone_logged; /* the warning that no server can take over was logged */
};

/* Counts the commands of one client, so that the journal can stop recording a client that sends too
 * many. */
struct replica_sender {
    uint64_t hash;   /* hash of the client's address and agent */
    uint64_t window; /* the time window to which `count` refers */
    uint32_t count;
    bool muted;
};
struct replica_journal {
    bool on;
    struct buffer notes; /* queued commands that add journal entries; see buffer_put_string */
    bool noting;         /* the first command in `notes` has been proposed */
    struct replica_sender senders[REPLICA_SENDERS];
    /* The following fields describe the most recent leader with which this server lost contact. */
    raft_id former;
    enum journal_cause cause;
    uint64_t lost_ms;    /* time of the last contact with that leader; 0 if none was lost */
    struct buffer heard; /* reachable voters during an outage, such as "1 of 3"; otherwise empty */
    uint64_t refused;    /* requests that have failed for lack of a leader since lost_ms */
};

/* The per-follower data that replica_pace.c uses to decide when to send messages. These values
 * affect speed but not correctness. */
struct replica_paced {
    raft_index match_index; /* match index in the follower's last response */
    uint64_t round;
    uint64_t order;           /* position of that response among the responses of all followers */
    raft_index told_index;    /* the last commit index sent to the follower */
    raft_index awaited_index; /* the last entry that the follower's own clients wait for */
    uint64_t sent_ns;         /* when the last append request for the follower was queued */
};
struct replica_pace {
    int fd;              /* a timerfd */
    uv_poll_t *poll;     /* NULL if the timer is not open */
    uint64_t armed_ns;   /* when the timer fires; 0 if it is not armed */
    size_t flying;       /* number of proposed writes; reset to 0 once all are applied */
    size_t waiting;      /* writes that were held back in the last iteration */
    size_t expected;     /* size of the next batch if all clients that got a response write again */
    uint64_t since_ns;   /* when the oldest waiting write arrived */
    uint64_t stirred_ns; /* when a write last arrived or a batch last completed */
    bool busy;           /* the last batch followed closely on the previous batch */
    uint64_t answers;
    struct replica_paced servers[RAFT_SERVERS_MAX]; /* in the order of the Raft configuration */
};

/* The store's write transaction, which replica_apply.c may keep open for several batches. */
struct replica_applying {
    struct store_txn txn;
    bool open;        /* the transaction is open between two batches */
    raft_index index; /* the last applied entry when the transaction began */
    raft_term term;
    uint64_t due_ms; /* deadline for committing the transaction */
    size_t bytes;    /* total size of the commands in the transaction */
};

/* A batch of commands that another server forwarded and that has not been proposed yet. */
struct replica_remote_batch {
    raft_id from;
    uint64_t request;
    uint32_t count;
    size_t offset; /* position of the commands in remote_bytes */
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
    uint64_t failed_ms; /* when the current series of failures began */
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
    /* A snapshot that is waiting for disk space. It replaces the state as soon as there is space,
     * and no entry is applied until then. Its index is 0 if no snapshot is waiting. */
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
    /* This server has voted in a new cluster's first election but has no log entry yet, so the
     * catching-up file is kept. */
    bool voted;
};

/* Recovery from peers.json. */
struct replica_recovery {
    bool done; /* the operator's configuration was appended to the log */
    /* the configuration to use if a leader overwrites the appended one */
    struct raft_configuration before;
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
    raft_id choice;          /* the server that this one chose to bootstrap the cluster, or 0 */
    uint64_t choose_from_ms; /* earliest time to choose another server */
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

    /* Any file may read the following fields. Only the file named beside a field may change it.
     * tests/check_includes.py verifies this. */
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
    struct replica_primary primary;                 /* replica_primary.c */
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
/* Returns the event loop's cached time, plus the time that the machine has spent suspended. */
uint64_t replica_now_ms(const struct replica *replica);
/* Refreshes the cached time and returns it. Use this function where an outdated time would be
 * unsafe, as for leases, votes and the detection of pauses. */
uint64_t replica_clock_ms(struct replica *replica);
/* Writes the name of server `id` to `out` and returns `out`, or returns "unknown". */
const char *replica_server_name(const struct replica *replica, raft_id id, char *out,
                                size_t out_bytes);
/* Logs an error and exits the process immediately with status 1. */
_Noreturn void replica_fatal(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* Callbacks that run on the log writer thread. */
void replica_on_durable(void *context, uint64_t sequence);
void replica_on_log_failed(void *context, const char *message);
void replica_on_log_full(void *context, bool full);
/* Reads a log entry, which stays valid until the next call on the log. Logs an error and returns
 * false if file descriptors or memory are temporarily exhausted. Any other failure ends the
 * process. */
bool replica_log_entry(struct replica *replica, raft_index index, struct raft_entry *out);
void replica_on_log_synced(void *context, uint64_t sync_us, size_t entries, size_t bytes);

/* replica_open.c */
int replica_open_parts(struct replica *replica, struct errmsg *err);

/* replica_handover.c */
/* Starts a leadership transfer to the best follower. Followers that are catching up are skipped,
 * because they cannot stand for election. Followers that are short of disk space are skipped too,
 * unless `short_too` is true and no other follower qualifies. Returns RAFT_OK if the transfer has
 * started, RAFT_EINVAL if no follower qualifies, or another error of RAFT_EVENT_TRANSFER. */
int replica_transfer(struct replica *replica, bool short_too);
void replica_hand_over_check(struct replica *replica, uint64_t now_ms);

/* replica_space.c */
/* Measures the free space if a second has passed since the last measurement, or if recent writes
 * could have used up the reserved space. `bytes` is the size of the write that is about to be
 * accepted. */
void replica_space_check(struct replica *replica, size_t bytes);
/* Returns whether server `id` has reported that it is short of space. */
bool replica_space_is_short(const struct replica *replica, raft_id id);
void replica_space_forget(struct replica *replica, raft_id id);
void replica_space_peer_up(struct replica *replica, raft_id id);
void replica_on_space(struct replica *replica, raft_id from, struct slice payload);
void replica_space_turn(struct replica *replica, uint64_t now_ms);

/* replica_peer_status.c */
/* Returns the last status that server `id` reported, or NULL if it has reported none. The pointer
 * is valid until the next message is received. */
const struct replica_peer_status *replica_peer_status_of(const struct replica *replica, raft_id id);
/* Returns whether the status arrived within the last REPLICA_PEER_STATUS_MS. Returns false for
 * NULL. */
bool replica_peer_status_is_recent(const struct replica *replica,
                                   const struct replica_peer_status *peer_status);
/* Chooses server `id` to bootstrap the cluster. If a different server was chosen before, the call
 * only withdraws the earlier choice. A new choice is then possible after REPLICA_CHOICE_MS. */
void replica_choose(struct replica *replica, raft_id id);
void replica_on_peer_status(struct replica *replica, raft_id from, struct slice payload);
void replica_on_vitals(struct replica *replica, raft_id from, struct slice payload);
/* Marks the health data of a disconnected server as outdated, because the server may restart with a
 * different version. Returns false if the data was missing or already outdated. */
bool replica_vitals_forget(struct replica *replica, raft_id id);
/* Handles a MESSAGE_PRIMARY. */
void replica_on_primary(struct replica *replica, raft_id from, struct slice payload);
/* Sends this server's status to a server that has just connected. */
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
/* Appends the encoded `sender`, the client that renews a session, to `out`. Does nothing if the
 * journal is off or `sender` is NULL. */
void replica_journal_renewal(struct replica *replica, const struct journal_entry *sender,
                             struct buffer *out);
/* Converts a time from replica_now_ms to Unix time in milliseconds. */
uint64_t replica_wall_ms(const struct replica *replica, uint64_t at_ms);
/* Records a change of leader. Call it before setting replica->leader to `leader`, which may be
 * 0. */
void replica_journal_leader(struct replica *replica, raft_id leader);
void replica_journal_peer_lost(struct replica *replica, raft_id id);
void replica_journal_servers_changed(struct replica *replica);
/* Proposes the next journal entry that replica_note queued, if there is a leader. */
void replica_journal_turn(struct replica *replica);
void replica_journal_sweep(struct replica *replica, uint64_t now_ms);

/* replica_pace.c */
void replica_pace_close(struct replica *replica);
int replica_pace_open(struct replica *replica, struct errmsg *err);
/* Writes the frames that are due to the peers, and arms the timer for the next deadline. Called at
 * the end of replica_turn. */
void replica_pace_flush(struct replica *replica);
/* Writes the queued frames that are due now, and those that would become due while the committed
 * entries are being applied. Called before the entries are applied. */
void replica_pace_send(struct replica *replica);
/* Called after one request for `reads` reads was sent to another server. Returns the time
 * (uv_hrtime) until which new reads should wait, so that they can share the next request. Returns 0
 * if new reads should not wait. */
uint64_t replica_pace_gather_reads_ns(size_t reads);
/* Returns true if the leader should hold back its queued writes to build a larger batch. `waiting`
 * is the number of those writes. If the result is false, the caller proposes the writes. A leader
 * calls this function in every replica_turn. */
bool replica_pace_gathers(struct replica *replica, size_t waiting);
void replica_pace_answered(struct replica *replica, const struct raft_message *answer);
/* Records that clients of follower `from` are waiting for the entries up to `last`. */
void replica_pace_forwarded(struct replica *replica, raft_id from, raft_index last);
/* Returns the time until which `message` may be delayed, for passing to peers_send_paced. Call it
 * only once per message, because it updates the follower's struct replica_paced. */
uint64_t replica_pace_due_ns(struct replica *replica, const struct raft_message *message);

/* replica_disk.c */
void replica_disk_turn(struct replica *replica, uint64_t now_ms);

/* replica_snapshot.c */
void replica_snapshot_deinit(struct replica *replica);
/* Opens the snapshot directory and finds the newest snapshot. Returns 0 or a snapshot error. */
int replica_snapshot_open(struct replica *replica, struct errmsg *err);
void replica_snapshot_turn(struct replica *replica, uint64_t now_ms);
void replica_snapshot_stop(struct replica *replica);
/* Handles a snapshot_load that failed for lack of space. `start_ms` is when the load began, and
 * `rc` and `why` are its error code and message. The old state stays in place, and the load is
 * retried until it succeeds. */
void replica_snapshot_wait(struct replica *replica, const struct snapshot_meta *meta, int rc,
                           const char *why, uint64_t start_ms);
void replica_snapshot_want(struct replica *replica, raft_id from, raft_index index);
void replica_on_snapshot_get(struct replica *replica, raft_id from, struct slice payload);
void replica_on_snapshot_chunk(struct replica *replica, raft_id from, struct slice payload);

/* replica_long.c */
/* Starts a worker thread that applies the next log entry, and only that entry. If the entry cannot
 * be read now, applying is postponed. */
void replica_long_start(struct replica *replica);

/* replica_apply.c */
/* Reads the last applied index and term from the store. Returns 0 or a store error. */
int replica_apply_open(struct replica *replica, struct errmsg *err);
/* Stops applying entries for REPLICA_STALL_RETRY_MS, because the next one cannot be read. */
void replica_apply_postpone(struct replica *replica);
/* Suspends or resumes the applying of entries. Applying is suspended while a worker thread writes
 * to the store. */
void replica_apply_hold(struct replica *replica, bool held);
/* Records that a snapshot or a worker thread has brought the store up to this entry. */
void replica_apply_advance(struct replica *replica, raft_index index, raft_term term);
/* Ends the process because the entry at `index` was written by a newer version. Skipping the entry
 * would make this server's state differ from that of the others. */
_Noreturn void replica_apply_unknown(raft_index index, const struct command_result *result);
/* Handles store error `rc`, which occurred while entries were being applied. If the store is out of
 * space or memory, the entries are retried after a delay. Any other error ends the process. */
void replica_apply_failed(struct replica *replica, int rc, uint64_t now_ms);
/* Like replica_apply_failed, for an attempt to replace the whole state that began at `start_ms`.
 * Such an attempt can be slow, so the retry delay grows with its duration. */
void replica_apply_replace_failed(struct replica *replica, int rc, uint64_t start_ms);
/* Clears the out-of-space condition after a successful write to the store. */
void replica_apply_succeeded(struct replica *replica);
void replica_apply(struct replica *replica);
/* Commits the store's open transaction, if there is one, and returns the result of the commit.
 * After an error, apply.index is reset to the last entry that the store contains. The later entries
 * are applied again when there is space. */
int replica_apply_flush(struct replica *replica);
bool replica_apply_pending(const struct replica *replica);

/* replica_write.c */
/* Records that this server has won an election, so that its next batch begins with a LEADER_START
 * command. */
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
/* The data that the Raft configuration stores for a server in addition to its Raft ID. */
struct replica_server_info {
    struct uuid node_id;
    char name[LINK_NAME_BYTES_MAX];
    char address[REPLICA_ADDRESS_BYTES]; /* "ip:port" */
};
bool replica_server_info(const struct raft_server *server, struct replica_server_info *out);

/* Adds a server to the configuration as a voter and returns its element. The configuration must not
 * be full. */
struct raft_server *replica_configuration_add(struct raft_configuration *configuration,
                                              const struct uuid *node_id, const char *name,
                                              const char *endpoint);
void replica_server_set_info(struct raft_server *server, const struct uuid *node_id,
                             const char *name, const char *endpoint);

/* replica_membership.c */
/* Closes links that are no longer needed. On the leader, also proposes at most one configuration
 * change that adds, promotes, updates or removes a server. */
void replica_membership_turn(struct replica *replica, uint64_t now_ms);
/* Proposes a configuration without server `id`. Returns RAFT_OK and sets `*index` to the new
 * entry's index. Returns RAFT_EINVAL if the server is unknown or is the last voter, or another
 * error of RAFT_EVENT_PROPOSE. */
int replica_membership_remove(struct replica *replica, raft_id id, raft_index *index);
/* Prevents a server that an operator removed from being added again for REPLICA_BAN_MS. */
void replica_membership_ban(struct replica *replica, raft_id id, uint64_t now_ms);
/* Lets a removed server be added again, once its connection closes. The server has presumably
 * stopped, and an operator who restarts it wants it to rejoin. */
void replica_membership_unban(struct replica *replica, raft_id id);
/* Returns the gossip member with this Raft ID, or NULL if there is none. */
const struct member *replica_member(const struct replica *replica, raft_id id);

/* replica_cluster.c */
/* Loads replica->cluster.id, which stays zero if this server does not know the ID yet. Call it
 * after opening the store and before opening the peers. */
int replica_cluster_open(struct replica *replica, struct errmsg *err);
/* Appends to `out` the command that assigns a cluster ID, if the cluster has none and all servers
 * support it. */
void replica_cluster_start(struct replica *replica, struct buffer *out);
/* Reads the cluster ID from the store if it is not known yet. A leader proposes an ID if there is
 * none. */
void replica_cluster_turn(struct replica *replica);

/* replica_primary.c */
/* Tells the leader whether this server has primary_follows_lock set. */
void replica_primary_announce(struct replica *replica);
/* On the leader, proposes the commands that turn the rule on or off and that keep a holder. */
void replica_primary_turn(struct replica *replica, uint64_t now_ms);
/* Logs a change to a tie. May be called from any thread. */
void replica_primary_report(enum journal_kind kind, const struct primary_tie *tie);
/* Updates the gauges of omitted and kept instances. */
void replica_primary_metrics(struct replica *replica);

/* replica_autopilot.c */
/* Appends to `out` the command that stores the first autopilot settings, if the cluster has none.
 */
void replica_autopilot_start(struct replica *replica, struct buffer *out);
void replica_autopilot_turn(struct replica *replica, uint64_t now_ms);
/* The first function returns the next server to promote to voter, and the second returns the next
 * server to remove. Both return 0 if there is none. */
raft_id replica_autopilot_promotion(const struct replica *replica, uint64_t now_ms);
raft_id replica_autopilot_removal(const struct replica *replica, uint64_t now_ms);
/* Appends the autopilot health report in the format that replica_health_decode reads. */
void replica_health_encode(struct replica *replica, struct buffer *out);

/* replica_fresh.c */
int replica_fresh_open(struct replica *replica, const struct raft_state *state, struct errmsg *err);
/* The first function returns whether a received message may be passed to the Raft core. The second
 * returns whether a message may be sent to another server. Both block election messages while this
 * server is catching up. */
bool replica_fresh_takes(struct replica *replica, const struct raft_message *message);
bool replica_fresh_sends(const struct replica *replica, const struct raft_message *message);
/* Records on disk that this server chose server `id` to bootstrap the cluster. */
void replica_fresh_chose(struct replica *replica, raft_id id);
/* Checks whether this server has caught up. Call it after the Raft core has accepted `message`. */
void replica_fresh_heard(struct replica *replica, const struct raft_message *message);
/* Ends the catch-up phase, so that this server may vote. */
void replica_fresh_end(struct replica *replica);
/* Removes the catching-up file because an operator has decided that this server may vote. Call it
 * before replica_fresh_open, and only if the log is not empty. */
int replica_fresh_forget(const struct replica *replica, struct errmsg *err);

/* replica_recover.c */
/* Adjusts the state that the Raft core starts from, if this start recovered from peers.json. */
void replica_recover_complete(struct replica *replica, struct raft_state *state);
/* Writes the path of raft/peers.json to `out` and returns whether the file exists. */
bool replica_recover_path(const struct replica *replica, char *out, size_t out_bytes);
/* If peers.json exists, appends its configuration to the log, unless the log already ends with that
 * configuration. The caller must then reopen the log. */
int replica_recover_write(struct replica *replica, const struct raft_state *state,
                          struct errmsg *err);
/* Removes peers.json. Call it once the recovered configuration is durable. */
int replica_recover_end(struct replica *replica, struct errmsg *err);

/* replica_operator.c */
void replica_operator_init(struct replica *replica);
void replica_operator_turn(struct replica *replica, uint64_t now_ms);
void replica_operator_peer_lost(struct replica *replica, raft_id id);
void replica_operator_stop(struct replica *replica);
void replica_on_operate(struct replica *replica, raft_id from, struct slice payload);
void replica_on_operated(struct replica *replica, raft_id from, struct slice payload);

/* --- replica_error.c --- */

/* Converts an error text from the leader to its error code. Returns REPLICA_EREFUSED for an unknown
 * text. */
enum replica_error replica_error_from(struct slice text);

#endif
