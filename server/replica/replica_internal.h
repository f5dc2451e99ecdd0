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
    /* The interval between the leader's heartbeats, and the duration of the lease during which the
     * leader serves reads without contacting a quorum. Both are short to make failover fast: a
     * voter that has lost its leader must wait for the lease to expire before it votes for a new
     * one (raft_options.lease_guard_ms). */
    REPLICA_HEARTBEAT_MS = 50,
    REPLICA_LEASE_MS = 100,
    /* The interval between heartbeats while nothing is read or written and all followers respond
     * promptly. It is not multiplied by raft_multiplier, because fitness depends on it. */
    REPLICA_IDLE_HEARTBEAT_MS = 250,
    /* A follower whose connection to the leader breaks waits a random time of up to this long
     * before it starts an election, so that the followers do not split the vote. */
    REPLICA_LOST_SPREAD_MS = 25,
    /* A leader that is shutting down stays up for this long after it has transferred leadership, to
     * tell servers that still send it requests that it is no longer the leader. */
    REPLICA_LINGER_MS = 200,
    /* how long a leader that is shutting down waits for another server to take over */
    REPLICA_HAND_OVER_MS = 1000,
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
    /* The leader appends no new commands while more than this many bytes of its Raft log wait to be
     * written to disk. */
    REPLICA_PENDING_BYTES_MAX = 128 * 1024 * 1024,
    /* Most entries that the leader appends to its log at once: one message of commands forwarded by
     * a follower, plus the three commands with which a new leader starts its term. */
    REPLICA_BATCH_MAX = 3 + MESSAGE_COMMANDS_MAX,
    REPLICA_COMMIT_MS = 30 * 1000, /* how long a write may wait to be committed */
    /* how long to wait for the leader before resending a read or renewal */
    REPLICA_RESEND_MS = 1000,
    REPLICA_SWEEP_MS = 100, /* how often timeouts are checked and periodic work runs */
    /* delay before retrying when a committed entry cannot be read or applied */
    REPLICA_STALL_RETRY_MS = 1000,
    /* How often a server repeats its status to the other servers. A server that has a leader and
     * has caught up waits twice as long. */
    REPLICA_PEER_STATUS_ANNOUNCE_MS = 1000,
    /* how long a status received from another server stays valid */
    REPLICA_PEER_STATUS_MS = 5 * 1000,
    /* how often a server resends its list of unreachable members */
    REPLICA_FAILURE_REPORT_MS = 10 * 1000,
    /* In a new cluster, each server chooses one server to write the first Raft configuration. A
     * server that changes its mind withdraws its choice and waits this long before it announces
     * another, so that the old choice has expired everywhere. */
    REPLICA_CHOICE_MS = 10 * 1000,
    /* If two successive readings of the clock are further apart than this, the process is assumed
     * to have been paused, and session TTLs are extended by the gap. */
    REPLICA_PAUSE_MS = 1000,
    /* The leader removes old tombstones (markers of deleted keys) every REPLICA_REAP_MS. A
     * tombstone is kept for REPLICA_TOMBSTONE_MS. Both values are Consul's. */
    REPLICA_REAP_MS = 30 * 1000,
    REPLICA_TOMBSTONE_MS = 15 * 60 * 1000,
    REPLICA_REAP_MARKS = REPLICA_TOMBSTONE_MS / REPLICA_REAP_MS + 1,
    /* Once the store is within this many bytes of its size limit, the leader refuses writes that
     * add data. The remainder is reserved for writes that free space, such as deletes. */
    REPLICA_STATE_RESERVE_BYTES = 32 * 1024 * 1024,
    /* Once the store's disk has less free space than this, the leader refuses writes that add data.
     * The remainder is reserved for writes that free space, such as deletes. */
    REPLICA_DISK_RESERVE_BYTES = 64 * 1024 * 1024,
    /* The free space for the store is measured again as soon as this many bytes of writes have been
     * accepted since the last measurement. */
    REPLICA_UNCHECKED_BYTES = 4 * 1024 * 1024,
    REPLICA_BUCKETS = 1024,
    /* A snapshot is transferred in chunks of this size, one at a time. */
    REPLICA_SNAPSHOT_CHUNK_BYTES = 256 * 1024,
    REPLICA_SNAPSHOT_ASK_MS = 2000,   /* how long to wait for a chunk before requesting it again */
    REPLICA_SNAPSHOT_RETRY_MS = 5000, /* delay before retrying a failed snapshot fetch */
    REPLICA_SNAPSHOT_LOG_MS = 60 * 1000, /* shortest interval between logged fetch failures */
    /* A new snapshot is postponed while the previous snapshot is more than this many times as large
     * as the Raft log. This avoids rewriting a large state to trim a small log. */
    REPLICA_SNAPSHOT_PER_LOG = 4,
    /* Maximum size of the entries that stay in the Raft log although a snapshot contains them. If
     * the snapshot is larger than this, its size is the limit. */
    REPLICA_TRAILING_BYTES_MAX = 64 * 1024 * 1024,
    /* A snapshot is taken, however few entries are new, once the Raft log takes this much more disk
     * space than those entries may. It covers the segments that trimming cannot remove. */
    REPLICA_LOG_GROWTH_BYTES_MAX = 256 * 1024 * 1024,
    /* Most session expirations that may be in progress at once. The limit exists because other
     * writes have to queue behind the expirations. */
    REPLICA_EXPIRIES_MAX = 256,
    /* Most read requests that may wait at once for the Raft core to confirm this server's
     * leadership. */
    REPLICA_TOKENS_MAX = 4096,
    REPLICA_OPERATE_BYTES_MAX = 1024, /* longest argument of an operator request */
    /* The leader refuses forwarded operator requests while this many are in progress. */
    REPLICA_REQUESTS_MAX = 256,
    REPLICA_AUTOPILOT_MS = 500, /* interval between autopilot's health checks */
    /* Autopilot considers a server dead if it has not responded to the leader for this long and
     * gossip does not report it as alive. */
    REPLICA_DEAD_MS = 5 * 1000,
    /* A server in the Raft configuration that reports for this long that it is catching up from an
     * empty log is assumed to have lost its log. Autopilot then removes it, so that it rejoins as a
     * new server. A non-voter that has never caught up is exempt. */
    REPLICA_WIPED_MS = 10 * 1000,
    REPLICA_SLOW_SYNCS = 64,   /* number of log syncs averaged to detect a slow disk */
    REPLICA_SLOW_SYNC_MS = 50, /* average sync time at which a warning is logged */
    /* In a new cluster, a server chooses which server should bootstrap it, and may change that
     * choice. This is the most choices that a server remembers. */
    FRESH_CHOSEN_MAX = 8,
    /* A server that an operator removed is not added again for this long. */
    REPLICA_BAN_MS = 60 * 1000,
    /* Being without a leader for this long counts as an outage rather than an ordinary election. */
    REPLICA_OUTAGE_MS = 3000,
    /* Maximum total size of the journal entries (event history) that this server queues while it
     * waits for a leader to write them. */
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

/* A write that a client sent to this server. The struct exists from replica_propose until the
 * `done` callback has been called. */
struct replica_proposal {
    TAILQ_ENTRY(replica_proposal) entry;
    enum replica_proposal_state state;
    replica_propose_done done;
    void *context;
    uint64_t start_ms;
    uint64_t start_ns; /* uv_hrtime at the start, for metrics */
    bool malformed;    /* command_valid rejected the command */
    bool batched; /* the command was forwarded to the leader in one message with other commands */
    bool alone; /* the leader refused a message with several commands; resend this one on its own */
    raft_id sent_to;   /* PROPOSAL_SENT: the server that received the command */
    uint64_t sent_ms;  /* PROPOSAL_SENT: when the command was forwarded */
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
    struct buffer sender; /* identifies the renewing client: an encoded journal_entry, or empty */
    replica_renew_done done;
    void *context;
};

/* A session renewal that the leader is processing. Like a read, the renewal waits until the leader
 * has confirmed its leadership and applied all committed entries. `from` is the server that
 * forwarded the renewal, or 0 if it comes from one of the leader's own clients. */
struct replica_remote_renewal {
    TAILQ_ENTRY(replica_remote_renewal) entry;
    struct replica *replica;
    struct replica_read read;
    raft_id from;
    uint64_t request;
    struct uuid id;
    size_t sender_size;
    char sender[]; /* identifies the renewing client: an encoded journal_entry, or empty */
};

/* A request for a read index that the leader has passed to the Raft core, and whose result is
 * outstanding. The core returns `token` with the result. The request was made for a follower, or
 * for a batch of the leader's own reads. */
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
    REQUEST_CHANGING,     /* waiting for the configuration entry at `index` and `term` to commit */
    REQUEST_TRANSFERRING, /* a leadership transfer began in `term`; waiting for the new leader */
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
    /* the server has reported at least once that it is not catching up from an empty log */
    bool settled;
    uint64_t stable_ms; /* when `healthy` last changed; stable_s is the same in Unix time */
    int64_t stable_s;
    uint64_t dead_ms; /* when the server was first found dead; 0 if it is alive */
    /* since when the server has been catching up from an empty log; 0 if it is not */
    uint64_t fresh_ms;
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
/* Timing state for applying a run of consecutive commands of the same kind. The whole run is timed
 * at once and the average is recorded, so that the clock need not be read for each command. */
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

/* The number and total duration of recent syncs of the Raft log. Their average is checked every
 * REPLICA_SLOW_SYNCS syncs to detect a slow disk, and the counts are then reset. */
struct replica_slow_disk {
    uint64_t count;
    uint64_t sum_us;
    bool logged; /* the warning about a slow disk was logged */
};

/* State for detecting a slow or unresponsive disk. */
struct replica_disk {
    atomic_uint_least64_t sync_us; /* average sync time; the log writer thread updates it */
    struct replica_slow_disk slow; /* used only by the log writer thread */
    bool suspected; /* a log write was older than disk_stall_timeout_ms at the last check */
    bool stalled;   /* a log write was older than disk_stall_timeout_ms at two checks in a row */
    /* This server is the leader and its disk has stalled, but no other server has taken over and no
     * entry has been committed since the stall began. New writes are refused while this is set. */
    bool helpless;
    raft_index commit_index; /* the commit index when the stall was first suspected */
    uint64_t retry_ms;       /* when to try another leadership transfer */
};

/* The inputs and the last result of replica_fitness. */
struct replica_fitness_state {
    raft_index leader_index; /* the commit index that the leader last sent */
    raft_index goal_index;   /* the leader's commit index at goal_ms */
    uint64_t goal_ms;
    uint64_t current_ms; /* everything committed by this time has been applied; 0 if unknown */
    uint64_t asked_ms;   /* when the other servers were last asked whether they are fit */
    uint64_t replied_ms; /* when one of them last replied that it is, or 0 */
    bool fit;
    bool warned; /* a loss of fitness has been logged */
};

/* What another server last reported about itself: whether it is catching up, whether it has a
 * leader, and its health data. replica_peer_status.c exchanges these reports. */
struct replica_peer_status {
    raft_id id;
    uint64_t heard_ms; /* when its last report arrived */
    struct message_peer_status said;
    uint64_t led_changed_ms; /* when the server last gained or lost its leader; 0 if never */
    bool has_vitals; /* `condition` is current: the server has sent it since it last connected */
    struct replica_condition condition;
    /* `wants_primary`, the server's primary_follows_lock setting, is current: the server has sent
     * it since it last connected. */
    bool knows_primary;
    bool wants_primary;
    /* The restrictions in the server's configuration, if it has ever reported them. They are not
     * forgotten when the server disconnects. */
    bool knows_acl;
    uint8_t acl_restrictions;
};

/* With primary_follows_lock, a service instance is omitted from the primary's DNS name while
 * another member holds the leader lock. This is the most omitted instances that get a gauge of
 * their own. */
enum { REPLICA_OMITTED_SERIES_MAX = 64 };

struct replica_primary {
    uint64_t next_ms; /* when the leader next checks whether primary_follows_lock needs a command */
    size_t proposals; /* commands proposed for primary_follows_lock that have not completed yet */
    struct {
        char label[METRICS_NAME_BYTES_MAX];
        int metric;
    } series[REPLICA_OMITTED_SERIES_MAX];
    size_t series_count;
};

/* The latest failure report from another server, which lists the gossip members that this other
 * server cannot reach. */
struct replica_reporter {
    raft_id id;               /* the reporting server; 0 if the slot is free */
    struct buffer failed_ids; /* node IDs of the unreachable members, in ascending order */
};

struct replica_space {
    uint64_t checked_ms;
    /* bytes of writes accepted since the free space was measured at checked_ms */
    size_t unchecked_bytes;
    struct store_usage usage; /* the store's usage at checked_ms */
    bool store_full;
    bool low;       /* free space is below twice the space reserved for deletions */
    bool announced; /* this server has told the other servers that it is short of disk space */
    raft_id short_ids[RAFT_SERVERS_MAX]; /* connected servers that are short of space */
    size_t short_count;
    uint64_t retry_ms; /* when a leader that is out of space may try another leadership transfer */
    unsigned tries;
    /* the warning that no other server has space to take over as leader was logged */
    bool alone_logged;
};

/* Counts one client's routine lock commands per time window. If a client sends too many, the
 * journal (the event history) stops recording them, so that they do not push out all other
 * history. */
struct replica_sender {
    uint64_t hash;   /* hash of the client's address and agent */
    uint64_t window; /* number of the REPLICA_SENDER_WINDOW_MS period to which `count` refers */
    uint32_t count;
    bool muted;
};
struct replica_journal {
    bool on;
    /* Queue of encoded commands, each of which adds one entry to the journal. Each command is
     * stored with buffer_put_string. */
    struct buffer notes;
    bool noting; /* the first command in `notes` has been proposed and has not completed yet */
    struct replica_sender senders[REPLICA_SENDERS];
    /* The following fields describe the most recent leader with which this server lost contact. */
    raft_id former;
    enum journal_cause cause;
    /* time of the last contact with the `former` leader; 0 if no leader was lost */
    uint64_t lost_ms;
    /* If there has been no leader for REPLICA_OUTAGE_MS and no majority is reachable, this text
     * says how many voters were reachable, such as "1 of 3". Otherwise it is empty. */
    struct buffer heard;
    uint64_t refused; /* requests that have failed for lack of a leader since lost_ms */
};

/* What the leader remembers about one follower to decide whether messages to it can be delayed and
 * batched (replica_pace.c). These values affect speed but not correctness. */
struct replica_paced {
    raft_index match_index; /* match index in the follower's last response */
    uint64_t round;
    uint64_t order; /* arrival order of the follower's last response among those of all followers */
    raft_index told_index; /* the last commit index sent to the follower */
    /* index of the last write that the follower forwarded for its own clients */
    raft_index awaited_index;
    uint64_t sent_ns; /* when the last append request for the follower was queued */
};
struct replica_pace {
    int fd; /* a timerfd that wakes the event loop when delayed writes, reads or messages are due */
    uv_poll_t *poll;   /* NULL if the timer is not open */
    uint64_t armed_ns; /* when the timer fires; 0 if it is not armed */
    size_t flying;  /* writes in flight: proposed since the leader last had its whole log applied */
    size_t waiting; /* writes that the leader is holding back to build a larger batch */
    /* Predicted size of the next batch of writes, assuming that every client of the completed batch
     * writes again. */
    size_t expected;
    uint64_t since_ns;        /* when the oldest waiting write arrived */
    uint64_t stirred_ns;      /* when a write last arrived or a batch last completed */
    uint64_t proposed_ns;     /* when the latest batch was proposed */
    uint64_t steady_until_ns; /* Until then, another batch is expected soon; see PACE_STEADY_US. */
    uint64_t answers;
    /* one element per server, in the order of the Raft configuration */
    struct replica_paced servers[RAFT_SERVERS_MAX];
};

/* The store transaction in which committed log entries are applied. Committing it is expensive, so
 * replica_apply.c may keep it open across several batches of entries. */
struct replica_applying {
    struct store_txn txn;
    bool open;        /* the transaction is open between two batches */
    raft_index index; /* index of the last entry that was applied before the transaction began */
    raft_term term;
    uint64_t due_ms; /* deadline for committing the transaction */
    size_t bytes;    /* total size of the commands in the transaction */
};

/* A batch of commands that another server forwarded and that has not been proposed yet. */
struct replica_remote_batch {
    raft_id from;
    uint64_t request;
    uint32_t count;
    size_t offset; /* offset of the batch's commands in replica_writes.remote_bytes */
    size_t size;
};

/* The libuv handles that drive the replica, and the state for detecting pauses and suspends. Only
 * replica.c changes these fields. */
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

/* State that the thread writing the Raft log reports to the event loop. Only replica.c changes
 * these fields. */
struct replica_log {
    uv_async_t *durable_async;
    /* sequence number of the last log write that is on disk */
    atomic_uint_least64_t durable_sequence;
    atomic_bool full; /* the log cannot be written, for lack of disk space or file descriptors */
    uint64_t next_read_error_ms; /* earliest time to report another failure to read a log entry */
};

/* Progress of applying committed entries to the store. */
struct replica_apply {
    raft_index index; /* the last applied entry */
    raft_term term;
    /* Applying is suspended, because a worker thread is writing to the store or a snapshot is
     * waiting to be loaded. */
    bool held;
    bool stalled;       /* applying failed and is suspended until retry_ms */
    bool failed;        /* the last attempt to apply entries ran out of disk space or memory */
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
    /* Whether the leader's next batch takes its own clients' commands before forwarded ones. The
     * value alternates, so that neither kind starves. */
    bool local_first;

    /* this server won an election and has yet to propose its LEADER_START command */
    bool start_pending;
    /* space for the entries that the leader proposes together (REPLICA_BATCH_MAX) */
    struct raft_entry *batch;
};

/* Reads that wait until the local store is recent enough. */
struct replica_reads {
    TAILQ_HEAD(, replica_read) waiting;
    bool dirty; /* something changed, so replica_read_turn must examine the waiting reads again */
    /* Under load, new reads are held back until this time (uv_hrtime), so that they can share one
     * request for the leader's commit index. 0 if reads are not held back. */
    uint64_t gather_until_ns;
    struct replica_token tokens[REPLICA_TOKENS_MAX];
    size_t token_count;
};

/* Session renewals, the leader's TTL timers, and the removal of old tombstones. */
struct replica_sessions {
    TAILQ_HEAD(, replica_renewal) renewals;
    TAILQ_HEAD(, replica_remote_renewal) remote_renewals;
    struct session_timers *timers;
    /* the term in which this leader started the TTL timers; 0 if no timers are running */
    uint64_t timers_term;
    /* commands to destroy expired sessions that were proposed and are not applied yet */
    size_t expiries;
    /* When session expiry was suspended because this server could not apply entries, or 0 if expiry
     * is not suspended. */
    uint64_t held_ms;
    struct {
        uint64_t at_ms;
        raft_index index;
    } reap_marks[REPLICA_REAP_MARKS];
    size_t reap_mark_count;
    uint64_t reap_next_ms;
};

/* Taking, receiving and installing snapshots. */
struct replica_snapshots {
    struct snapshot_dir *dir; /* the snapshot directory; NULL with -dev, which takes no snapshots */
    struct snapshot_meta newest; /* the newest snapshot on disk; its index is 0 if there is none */
    uint64_t next_ms;            /* when to check whether a snapshot is due */
    /* the snapshot job that a worker thread is running, or NULL */
    struct replica_snapshot_work *work;
    /* A snapshot that could not be loaded into the store for lack of space. The load is retried
     * until it succeeds, and no log entry is applied until then. The index is 0 if no snapshot is
     * waiting. */
    struct snapshot_meta load_waits;
    unsigned store_holds; /* number of other modules' worker jobs that replica_stop must wait for */
    struct {
        raft_id from; /* the server from which a snapshot is being fetched, or 0 */
        raft_index index;
        /* the snapshot being fetched; its index is 0 until the first chunk arrives */
        struct snapshot_meta meta;
        struct snapshot_receive *receive;
        uint64_t asked_ms;
    } fetch;
    uint64_t fetch_retry_ms; /* earliest time to fetch a snapshot again after a failure */
    uint64_t fetch_log_ms;   /* earliest time to log another failed fetch */
};

/* State of the catch-up phase of a server that started with an empty log (a "fresh" server). While
 * `active` is set, the server does not vote, because it may have lost a log and forgotten earlier
 * votes. */
struct replica_fresh {
    bool active;
    raft_term term;   /* the term of the leader that this server follows */
    raft_index index; /* the leader's commit index at first contact, which this server must reach */
    raft_id chosen[FRESH_CHOSEN_MAX]; /* the servers that this one chose to bootstrap the cluster */
    size_t chosen_count;
    /* This server has voted in a new cluster's first election but has no log entry yet. Until it
     * has one, it keeps the file data_dir/catching-up, which lets it vote for the same candidate
     * again after a restart. */
    bool voted;
};

/* State of a recovery from lost quorum, in which an operator supplies a new Raft configuration in
 * raft/peers.json. */
struct replica_recovery {
    bool done; /* the configuration from peers.json was appended to the log */
    /* the configuration to fall back to if a leader overwrites the entry from peers.json */
    struct raft_configuration before;
};

/* The leadership transfer that precedes a graceful stop. */
struct replica_hand_over {
    /* called when the server may stop; NULL if no transfer was requested */
    void (*done)(void *context);
    void *context;
    bool started;
    uint64_t deadline_ms;
};

/* The status that each peer has reported, and the status that this server reports. */
struct replica_peer_statuses {
    struct replica_peer_status list[PEERS_MAX];
    size_t count;
    struct message_peer_status announced; /* the status that this server last sent to its peers */
    uint64_t announced_ms;
    raft_id choice; /* the server that this one chose to bootstrap the cluster, or 0 */
    /* earliest time at which `choice` may be set again after it was withdrawn */
    uint64_t choose_from_ms;
};

/* The failure reports of this server and of the other servers. A failure report lists the gossip
 * members that one server cannot reach. */
struct replica_failure_reports {
    /* node IDs of the members that this server cannot reach, in ascending order */
    struct buffer failed_ids;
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
    /* the leader's term in which the data below was collected; 0 if there is no data */
    uint64_t term;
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
    bool too_many_logged; /* the warning about too many servers was logged */
    /* when the refusal to add a server of another cluster was last logged */
    uint64_t foreign_logged_ms;
};

/* This server's knowledge of the cluster ID, a random UUID that tells this cluster apart from
 * others. */
struct replica_cluster {
    struct uuid id; /* all zeros while it is unknown */
    uint64_t term;  /* the last term in which this server, as leader, proposed a cluster ID */
};

struct replica_acl {
    uint8_t cluster;               /* the cluster's restrictions (enum acl_restriction) */
    bool confirmed;                /* a leader has confirmed `cluster` since this server started */
    bool unsaved;                  /* saving `cluster` has failed */
    uint64_t warn_ms;              /* when to warn of weaker settings next */
    uint64_t warned_configuration; /* index of the Raft configuration at the last warning */
};

/* Per-follower metrics. */
struct replica_metrics {
    /* whether this server is the leader; atomic, because the log writer thread reads it */
    atomic_bool leads;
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
    struct replica_fitness_state fitness;           /* replica_fitness.c */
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
    struct replica_acl acl;                         /* replica_acl.c */
    struct replica_journal journal;                 /* replica_journal.c */
    struct replica_primary primary;                 /* replica_primary.c */
    struct replica_metrics metrics;                 /* replica_metrics.c */
    bool expect_logged;                             /* replica_bootstrap.c */

    /* Any of the replica's source files may change the remaining fields: reusable working buffers,
     * and the last number that replica_next_request returned. */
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
/* Updates replica->space by measuring the free space for the store and the log. The measurement is
 * skipped unless a second has passed or REPLICA_UNCHECKED_BYTES of writes were accepted since the
 * last one. `bytes` is the size of the write that is about to be accepted. */
void replica_space_check(struct replica *replica, size_t bytes);
/* Returns whether server `id` has reported that it is short of space. */
bool replica_space_is_short(const struct replica *replica, raft_id id);
void replica_space_forget(struct replica *replica, raft_id id);
/* Tells all connected servers whether this one is short of space. The report is repeated with the
 * status, because a peer forgets it when its link to this server closes. */
void replica_space_announce(struct replica *replica);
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
/* Announces to the other servers that this server chooses server `id` to bootstrap a new cluster.
 * If a different server is currently chosen, the call only withdraws that choice. A later call can
 * make the new choice once REPLICA_CHOICE_MS has passed. */
void replica_choose(struct replica *replica, raft_id id);
void replica_on_peer_status(struct replica *replica, raft_id from, struct slice payload);
void replica_on_vitals(struct replica *replica, raft_id from, struct slice payload);
/* Marks the health data of a disconnected server as outdated, because the server may restart with a
 * different version. Returns false if the data was missing or already outdated. */
bool replica_vitals_forget(struct replica *replica, raft_id id);
/* Handles a MESSAGE_PRIMARY by recording whether server `from` has primary_follows_lock set. */
void replica_on_primary(struct replica *replica, raft_id from, struct slice payload);
/* Handles a MESSAGE_ACL from server `from`. */
void replica_on_acl(struct replica *replica, raft_id from, struct slice payload);
/* Sends this server's status to a server that has just connected. */
void replica_peer_status_announce_to(struct replica *replica, raft_id id);
void replica_peer_status_turn(struct replica *replica, uint64_t now_ms);

/* replica_failure_report.c */
void replica_on_failure_report(struct replica *replica, raft_id from, struct slice payload);
void replica_failure_report_announce_to(struct replica *replica, raft_id id);
void replica_failure_report_turn(struct replica *replica, uint64_t now_ms);
void replica_failure_report_deinit(struct replica *replica);

/* replica_journal.c */
/* Remembers that the leader is transferring leadership to this server, so that the journal gives
 * the transfer as the cause of the leader change. */
void replica_journal_handed_over(struct replica *replica);
/* Counts a request that timed out while it waited for a leader. The journal reports the count when
 * the outage ends. */
void replica_journal_refused(struct replica *replica);
void replica_journal_deinit(struct replica *replica);
bool replica_journal_is_on(struct replica *replica);
/* Encodes `sender`, which identifies a client that renews a session, and appends it to `out`. Does
 * nothing if the journal is off or `sender` is NULL. */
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
/* Writes queued frames to the other servers just before committed entries are applied. Applying
 * keeps the event loop busy, so this also writes the delayed frames that would become due in the
 * meantime. */
void replica_pace_send(struct replica *replica);
/* Decides whether to batch the next reads. Call it after sending a request for a read index that
 * covers `reads` reads. Returns the time (uv_hrtime) until which new reads should wait, so that
 * they can share the next request. Returns 0 if new reads should not wait. */
uint64_t replica_pace_gather_reads_ns(size_t reads);
/* Returns true if the leader should hold back its queued writes to build a larger batch. `waiting`
 * is the number of those writes. If the result is false, the caller proposes the writes. A leader
 * calls this function in every replica_turn. */
bool replica_pace_gathers(struct replica *replica, size_t waiting);
void replica_pace_answered(struct replica *replica, const struct raft_message *answer);
/* Records that follower `from` forwarded writes whose entries end at index `last`. Its clients are
 * waiting, so messages to it are not delayed until it knows that these entries are committed. */
void replica_pace_forwarded(struct replica *replica, raft_id from, raft_index last);
/* Returns the time until which `message` may be delayed, for passing to peers_send_paced. Call it
 * only once per message, because it updates the follower's struct replica_paced. */
uint64_t replica_pace_due_ns(struct replica *replica, const struct raft_message *message);

/* replica_disk.c */
void replica_disk_turn(struct replica *replica, uint64_t now_ms);

/* replica_fitness.c */
/* Notes the leader's commit index from a message that the Raft core has accepted. */
void replica_fitness_heard(struct replica *replica, const struct raft_message *message);
void replica_on_fitness(struct replica *replica, raft_id from, struct slice payload);

/* replica_snapshot.c */
void replica_snapshot_deinit(struct replica *replica);
/* Opens the snapshot directory and finds the newest snapshot. Returns 0 or a snapshot error. */
int replica_snapshot_open(struct replica *replica, struct errmsg *err);
void replica_snapshot_turn(struct replica *replica, uint64_t now_ms);
void replica_snapshot_stop(struct replica *replica);
/* Handles a snapshot that could not be loaded into the store for lack of space. `start_ms` is when
 * snapshot_load began, and `rc` and `why` are its error code and message. The old state stays in
 * place, and the load is retried until it succeeds. */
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
/* Sets the last applied entry to `index` and `term`. Call it after the store was updated outside
 * replica_apply, by loading a snapshot or by a worker thread. */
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
/* Fails the writes that have not been sent to a leader with REPLICA_ENOLEADER. */
void replica_write_drop_queued(struct replica *replica);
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
/* Fails the waiting reads as if they had timed out. */
void replica_read_drop_waiting(struct replica *replica);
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
/* Loads replica->cluster.id, which stays zero if this server does not know the cluster ID yet. Call
 * it after opening the store and before connecting to other servers. */
int replica_cluster_open(struct replica *replica, struct errmsg *err);
/* Appends to `out` the command that assigns a cluster ID, if the cluster has none and all servers
 * support it. */
void replica_cluster_start(struct replica *replica, struct buffer *out);
/* Runs periodically until the cluster ID is known. Checks whether an ID has appeared in the store,
 * and if not, the leader proposes one. */
void replica_cluster_turn(struct replica *replica);

/* replica_acl.c */
/* Reads the cluster's ACL restrictions from data_dir. Returns 0, or an error code with `err` set.
 */
int replica_acl_open(struct replica *replica, struct errmsg *err);
/* Sends a MESSAGE_ACL to server `to`, or to all servers if `to` is 0. */
void replica_acl_announce(struct replica *replica, raft_id to);
/* Takes in the payload of a MESSAGE_ACL from `peer`. */
void replica_acl_hear(struct replica *replica, struct replica_peer_status *peer,
                      struct slice payload);
/* Lets the leader decide the cluster's restrictions, and warns of servers that lack some. */
void replica_acl_turn(struct replica *replica, uint64_t now_ms);

/* replica_primary.c */
/* Tells the leader whether this server has primary_follows_lock set. */
void replica_primary_announce(struct replica *replica);
/* Does the leader's periodic work for primary_follows_lock. Turns the feature on or off according
 * to the servers' settings. Also decides whether a lock holder whose node has failed stays in DNS,
 * which it does while it still renews its session. */
void replica_primary_turn(struct replica *replica, uint64_t now_ms);
/* Logs that primary_follows_lock has omitted a service instance from the primary's DNS name,
 * readmitted it, or kept it although its node has failed. `kind` says which, and `tie` names the
 * instance and its lock. May be called from any thread. */
void replica_primary_report(enum journal_kind kind, const struct primary_tie *tie);
/* Updates the gauges of primary_follows_lock: the service instances that are omitted from the
 * primary's DNS name, and the lock holders that are kept in DNS although their node has failed. */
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
/* These functions keep a server out of elections while it is catching up from an empty log.
 * replica_fresh_takes returns whether a received message may be passed to the Raft core.
 * replica_fresh_sends returns whether a message from the core may be sent to another server. */
bool replica_fresh_takes(struct replica *replica, const struct raft_message *message);
bool replica_fresh_sends(const struct replica *replica, const struct raft_message *message);
/* Records on disk that this server chose server `id` to bootstrap the cluster. */
void replica_fresh_chose(struct replica *replica, raft_id id);
/* Checks whether this server, if it started with an empty log, has now caught up with the leader
 * and may vote. Call it after the Raft core has accepted `message`. */
void replica_fresh_heard(struct replica *replica, const struct raft_message *message);
/* Ends the catch-up phase of a server that started with an empty log, so that the server may
 * vote. */
void replica_fresh_end(struct replica *replica);
/* Removes the file data_dir/catching-up, which keeps this server from voting, because an operator
 * has decided through peers.json that it may vote. Call it before replica_fresh_open, and only if
 * the log is not empty. */
int replica_fresh_forget(const struct replica *replica, struct errmsg *err);

/* replica_recover.c */
/* If this start applied peers.json, adjusts `state` so that the Raft core keeps the configuration
 * from that file even if a leader later overwrites its log entry. */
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
/* Fails the requests that have not been sent to a leader with REPLICA_ENOLEADER. */
void replica_operator_drop_queued(struct replica *replica);
void replica_operator_stop(struct replica *replica);
void replica_on_operate(struct replica *replica, raft_id from, struct slice payload);
void replica_on_operated(struct replica *replica, raft_id from, struct slice payload);

/* --- replica_error.c --- */

/* Converts an error text from the leader to its error code. Returns REPLICA_EREFUSED for an unknown
 * text. */
enum replica_error replica_error_from(struct slice text);

#endif
