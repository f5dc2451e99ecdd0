#ifndef TESTS_SIM_SIM_FULL_H
#define TESTS_SIM_SIM_FULL_H

/* The simulator's full mode adds storage, a state machine and clients to each server, and records
 * what is needed to check them. A failed check exits the process (see sim_require).
 *
 * - sim_disk.c simulates files with lost and torn writes, failed syncs and flipped bits.
 * - sim_wal.c runs the real log (raft/wal.h) and compares it with the model in sim_node.c.
 * - sim_state.c runs the real state machine on a real store.
 * - sim_txn.c keeps the store's write transaction open across batches of entries.
 * - sim_snapshot.c runs the real snapshot code on simulated files.
 * - sim_session.c implements the leader's session timers, renewals and expiry.
 * - sim_server.c routes writes to the leader and delays reads until they are safe.
 * - sim_client.c implements clients that use keys, locks and sessions.
 * - sim_filler.c generates background writes.
 * - sim_verify.c checks locks, TTLs and the final histories. */

#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/uuid.h"
#include "raft/wal.h"
#include "server/state/commands/command.h"
#include "server/state/snapshot/snapshot_internal.h"
#include "session/timers.h"
#include "tests/sim/sim.h"
#include "tests/sim/sim_linear.h"

enum {
    /* Maximum number of simulated clients in one run. */
    SIM_CLIENTS_MAX = 8,
    SIM_KEYS = 3,
    SIM_LOCKS = 2,
    SIM_FILES_MAX = 256,  /* files in one simulated directory */
    SIM_HANDLES_MAX = 32, /* open files on one disk */
    SIM_NAMES_MAX = 256,  /* unsynced changes to one directory */
    /* Size of a file name, including the NUL. */
    SIM_FILE_NAME_MAX = 40,
    /* Every server ends a batch of entries at each log index that is a multiple of this number. The
     * servers thus all stop at the same indexes, where their states can be compared. */
    SIM_APPLY_STEP = 8,
    /* A very long TTL, for the session that acquires every lock at the end of a run. */
    SIM_TTL_LAST_MS = 1000000,
    /* The linearizability search gives up on a key after visiting this many states. */
    SIM_LINEAR_STATES_MAX = 2000000,
};

/* --- the disk --- */

struct sim_extent {
    uint64_t offset;
    uint64_t bytes;
    bool zeros; /* the extent contains only zeros */
};

struct sim_file {
    unsigned references; /* count of directory entries and handles */
    uint8_t *bytes;      /* the contents that reads return */
    uint64_t size;
    uint8_t *synced; /* the contents that survive a machine crash */
    uint64_t synced_size;
    uint64_t capacity;          /* allocated size of `bytes` and of `synced` */
    struct sim_extent *pending; /* writes and allocations since the last sync */
    size_t pending_count;
    size_t pending_capacity;
    uint64_t last_synced; /* start offset of the last synced write that was not all zeros */
    /* The previous value of last_synced. It is restored if the last write is later overwritten with
     * zeros. */
    uint64_t synced_before;
};

struct sim_name {
    char name[SIM_FILE_NAME_MAX];
    struct sim_file *file;
};

/* An unsynced directory change. If `file` is NULL, the name is removed. */
struct sim_name_change {
    char name[SIM_FILE_NAME_MAX];
    struct sim_file *file;
    /* This change and the next one form a rename, so a crash keeps both or neither. */
    bool with_next;
};

struct sim_directory {
    struct sim_name names[SIM_FILES_MAX];
    size_t count;
};

struct sim_files {
    struct sim *sim;
    struct wal_files table;
    /* State of this disk's random generator. A log's disk uses it for the log's salts, and a
     * snapshot disk uses it to choose faults. */
    uint64_t random;
    struct sim_directory directory;
    struct sim_directory durable;
    struct sim_name_change changes[SIM_NAMES_MAX];
    size_t change_count;
    /* The open regular files, indexed by handle. The directory and the lock file are not listed,
     * because they have fixed handles. */
    struct sim_file *handles[SIM_HANDLES_MAX];
    bool handle_used[SIM_HANDLES_MAX];
    bool sync_fails; /* the next sync fails */
    bool garbles;    /* a crash may corrupt unsynced data */
    /* The process is about to die: the disk accepts `steps_left` more changes, and all later ones
     * fail. */
    bool frozen;
    unsigned steps_left;
    uint64_t full_until_ms; /* the disk is full until then or until the faults stop */
    bool full_for_good;
    bool flipped;
    struct sim_file *flip_file;
    uint64_t flip_offset;
    uint8_t flip_bit;
};

/* Initializes an empty disk whose random generator starts at `random`. */
void sim_disk_init(struct sim *sim, struct sim_files *files, uint64_t random);
/* Frees all files. Does nothing for a zeroed struct. */
void sim_disk_deinit(struct sim_files *files);
/* Simulates a crash; all files must be closed. A process crash keeps all written data. A `machine`
 * crash keeps the synced data and a random part of the rest. */
void sim_disk_crash(struct sim *sim, size_t node, struct sim_files *files, bool machine);
/* Flips one bit in a randomly chosen file of the server's log, somewhere before that file's last
 * synced write. Returns false if the file has no data before that write, or if a bit on this disk
 * is already flipped. */
bool sim_disk_flip(struct sim *sim, size_t node);
/* Forgets the bit that sim_disk_flip flipped, so that another can be flipped. If `undo` is set,
 * first repairs the file by flipping the bit back. */
void sim_disk_unflip(struct sim *sim, size_t node, bool undo);

/* --- the log --- */

/* Opens the real log and fills in `state`. Compares the log with the disk model to determine which
 * of the model's pending writes survived. Returns false if the server cannot start because its log
 * is corrupt or its disk is full. */
bool sim_wal_open(struct sim *sim, size_t node, struct raft_state *state);
/* Queues the term, vote and log changes of a Raft update for writing to the server's real log. */
void sim_wal_write(struct sim *sim, size_t node, const struct raft_update *update);
/* Runs the log's pending disk I/O, which a writer thread does in a real server. Then reports the
 * writes that have become durable to the Raft core. */
void sim_wal_work(struct sim *sim, size_t node);
/* Crashes the log and the snapshot writer, possibly in the middle of a write. A `machine` crash
 * also wipes the store. */
void sim_wal_crash(struct sim *sim, size_t node, bool machine);
/* Trims the real log below `index`. */
void sim_wal_trim(struct sim *sim, size_t node, raft_index index);
/* Checks that an entry in the real log equals what was proposed. */
void sim_wal_verify(struct sim *sim, size_t node, raft_index index);
/* Reads an entry that must exist. The payload is valid until the next call to the log. */
struct raft_entry sim_wal_entry(struct sim *sim, size_t node, raft_index index);
/* Frees the server's log without writing anything. */
void sim_wal_close(struct sim *sim, size_t node);

/* --- snapshots --- */

/* Opens the snapshot directory at startup. Checks that the newest snapshot is intact, and at least
 * as new as the snapshot in the disk model. */
void sim_snapshot_open(struct sim *sim, size_t node);
/* Closes the snapshot directory and frees any unfinished snapshot writer. */
void sim_snapshot_close(struct sim *sim, size_t node);
/* Simulates a crash, which may interrupt a snapshot write at any point. */
void sim_snapshot_crash(struct sim *sim, size_t node, bool machine);
/* Begins a snapshot of the applied state. Returns false if one is already being written, or if the
 * store's open transaction cannot be committed. */
bool sim_snapshot_begin(struct sim *sim, size_t node,
                        const struct raft_configuration *configuration);
/* Writes out the snapshot that sim_snapshot_begin started. Returns false if the disk is full or a
 * sync fails. */
bool sim_snapshot_write(struct sim *sim, size_t node);
enum sim_receive {
    SIM_RECEIVE_PART = 1, /* the transfer is interrupted */
    SIM_RECEIVE_WHOLE,
    SIM_RECEIVE_CRASH, /* the process dies during the transfer; the caller simulates the crash */
};
/* Receives the snapshot at `index` from another server. Returns true if it was stored
 * completely. */
bool sim_snapshot_receive(struct sim *sim, size_t node, raft_index index, enum sim_receive how);
/* Returns the simulator's record of the snapshot that some server took at log index `index`. Fails
 * the run if there is none. The result is valid until the next sim_snapshot_begin. */
const struct sim_snapshot *sim_snapshot_find(const struct sim *sim, raft_index index);
/* Replaces the contents of the store with the snapshot at `index`. */
void sim_snapshot_load(struct sim *sim, size_t node, raft_index index);

/* --- disk space --- */

/* Returns true if the disk is currently full. */
bool sim_disk_is_full(const struct sim_files *files);
/* Starts a leadership transfer if `node` is the leader and its log reports a full disk. */
void sim_space_tick(struct sim *sim, size_t node);
/* Fills the leader's disk after the fault phase, and checks that the other servers make
 * progress. */
void sim_space_demand(struct sim *sim);

/* --- servers --- */

/* The write transaction of a server's store. */
struct sim_txn {
    struct sim *sim;
    size_t node;
    struct store_txn write;
    bool open;        /* `write` holds whole batches that are not committed yet */
    raft_index index; /* the last entry that the store contains without `write` */
    raft_term term;
    uint64_t due_ms;   /* `write` is committed at the first wake-up from this time on */
    bool failed;       /* the last commit failed */
    uint64_t retry_ms; /* after a failed commit, nothing is applied before this time */
};

struct sim_server {
    struct wal *wal;
    uint64_t wal_durable; /* sequence number of the last write reported durable */
    bool wal_failed;
    bool wal_full; /* the log has reported a full disk */
    /* earliest time at which a full disk may trigger another leadership transfer */
    uint64_t hand_over_ms;
    /* When the idle log next needs wal_step, for example to write the mark that shows that its last
     * batch was synced. */
    uint64_t wal_mark_ms;
    struct snapshot_dir *snapshots;
    struct snapshot_writer *snapshot_writer; /* NULL unless a snapshot is being written */
    /* Not freed with the run: the simulator process reuses the store in the next run. */
    struct store *store;
    struct sim_txn txn;
    raft_index applied; /* includes the entries in the open transaction */
    raft_term applied_term;
    /* The applied index of the newest state that a client has read. A machine crash resets it. */
    raft_index shown;
    /* The index of the last write that the server has acknowledged. A crash or a failed commit
     * resets it. */
    raft_index acknowledged;
    bool apply_scheduled;
    struct session_timers *timers;
    raft_term timers_term;
    bool start_pending;
    raft_term led_term;
    uint64_t seen_ms;
    uint64_t held_ms; /* since when session expiry is suspended, or 0 */
    bool in_iteration;
};

/* A state machine command. Each command is identified by a unique number, called its value. */
struct sim_command {
    char *bytes; /* the log payload: the value followed by the command */
    size_t size;
    uint64_t op;          /* the client operation that issued the command, or 0 */
    uint64_t proposed_ms; /* when the command was proposed; 0 if never */
    size_t session;       /* the session that the command refers to, or 0 */
    bool by_ttl;          /* the command ends a session because its TTL expired */
    uint64_t renewed_ms;  /* if by_ttl, when the session was last renewed successfully */
    bool applied;         /* some server has applied the command */
};

/* A snapshot that some server has taken. Equal states produce identical files. */
struct sim_snapshot {
    raft_index index;
    raft_term term;
    struct raft_configuration configuration;
    struct snapshot_meta meta; /* set once the file has been written */
    struct buffer image;       /* the file's contents */
};

/* --- clients --- */

enum sim_op_kind {
    SIM_OP_READ = 1,
    SIM_OP_WRITE,
    SIM_OP_CAS,
    SIM_OP_DELETE,
    SIM_OP_DELETE_CAS,
    SIM_OP_CREATE,
    SIM_OP_RENEW,
    SIM_OP_DESTROY,
    SIM_OP_LOCK,
    SIM_OP_UNLOCK,
    SIM_OP_CHECK, /* registers the node's check with a random status */
};

enum sim_mode { SIM_DEFAULT = 1, SIM_CONSISTENT, SIM_STALE };

struct sim_op {
    enum sim_op_kind kind;
    enum sim_mode mode; /* consistency mode of a read */
    bool open;          /* the client is waiting for the result */
    bool unknown;       /* the client gave up, so the outcome is unknown */
    size_t client;
    size_t node; /* the server that received the request */
    /* That server's sim_node.life when the request was sent. A different value later means that the
     * server has crashed or restarted. */
    uint64_t life;
    size_t key;
    uint64_t value;    /* the number of the command that the operation proposes */
    uint64_t expected; /* the index that a CAS expects */
    size_t session;
    size_t linear;
    uint64_t started_ms;
    raft_index committed; /* the cluster's commit index when the request reached its server */
    uint64_t arrived_ms;  /* when a renewal reached the leader */
    /* If not 0, the server responds to the client once it has applied this log index. */
    raft_index wait_index;
    bool found;
    bool txn;      /* send the CAS inside a transaction */
    bool critical; /* the status that SIM_OP_CHECK registers */
    size_t
        /* A leader renews ("touches") a session only after it has applied the log up to
         * touch_index. While this renewal waits for that, this field is the leader's server number
         * plus one. Otherwise it is 0. */
        touch_node;
    raft_index touch_index;
};

struct sim_client {
    uint64_t op; /* the current operation, or 0 */
    size_t node; /* the server that the client uses */
    bool locker;
    size_t session;      /* the client's session, or 0 */
    uint64_t renewed_ms; /* when the last acknowledged renewal was sent */
    uint64_t renew_next_ms;
    bool holds[SIM_LOCKS];
    /* The client's last attempt to create a session was refused, so it should register the node and
     * its check before it tries again. */
    bool refused;
    uint64_t seen_index[SIM_KEYS]; /* each key's last seen ModifyIndex, for CAS */
};

struct sim_session {
    struct uuid id;
    uint64_t ttl_ms;
    uint64_t lock_delay_ms;
    bool checked; /* the session ends if the node's health check turns critical */
    /* When the session's TTL last started to run: at its creation, or when the last acknowledged
     * renewal reached the leader. */
    uint64_t renewed_ms;
    bool created;
    bool ended;
};

/* The state of a lock according to the committed log. */
struct sim_lock {
    size_t holder;    /* the holding session, or 0 */
    uint64_t free_ms; /* end of the lock-delay; no grant is allowed earlier */
};

struct sim_full {
    struct sim_files files[SIM_NODES_MAX];          /* each server's log directory */
    struct sim_files snapshot_files[SIM_NODES_MAX]; /* each server's snapshot directory */
    struct sim_server servers[SIM_NODES_MAX];
    struct sim_command *commands;
    size_t command_count;
    size_t command_capacity;
    uint64_t *checksums; /* state checksum at each log index; 0 if unknown */
    size_t checksum_capacity;
    uint64_t *results; /* hash of the command result at each log index; 0 if unknown */
    size_t result_capacity;
    struct sim_snapshot *snapshots;
    size_t snapshot_count;
    size_t snapshot_capacity;
    struct sim_op *ops; /* all client operations by number; element 0 is unused */
    size_t op_count;
    size_t op_capacity;
    struct sim_client clients[SIM_CLIENTS_MAX];
    struct sim_session *sessions; /* all sessions by number; element 0 is unused */
    size_t session_count;
    size_t session_capacity;
    struct sim_lock locks[SIM_LOCKS];
    struct sim_linear *history;
    /* The highest log index that any server has applied. The commands up to it have been checked
     * against the lock and session rules. */
    raft_index verified;
    bool quiet; /* The run is in its final phase, in which only client 0 starts new operations. */
    size_t looked; /* number of keys that client 0 has read in the final phase */
    /* The run is in its last stage, in which client 0 checks that it can acquire every lock. */
    bool locking;
    size_t locked; /* number of locks that client 0 has acquired */
};

/* Allocates sim->full, which sim_full_free releases. */
void sim_full_new(struct sim *sim);
/* Frees sim->full and sets it to NULL. The stores stay open for the next run. */
void sim_full_free(struct sim *sim);

/* --- sim_txn.c --- */

/* Makes every read of the server's store commit the open transaction first. */
void sim_txn_init(struct sim *sim, size_t node);
/* Returns the transaction in which to apply a batch. It is valid until sim_txn_end_batch. */
struct store_txn *sim_txn_begin_batch(struct sim *sim, size_t node);
/* Leaves the transaction open if it may stay open. Otherwise acts like sim_txn_flush. */
int sim_txn_end_batch(struct sim *sim, size_t node);
/* Commits the open transaction, if there is one. Returns STORE_EFULL if the disk is full. The
 * server's applied index has then gone back, and a retry is scheduled. */
int sim_txn_flush(struct sim *sim, size_t node);
/* Commits the open transaction if it is due. Call it whenever the server wakes up. */
void sim_txn_tick(struct sim *sim, size_t node);
/* Discards the open transaction, as a crash does. */
void sim_txn_abandon(struct sim *sim, size_t node);

/* --- sim_state.c --- */

struct sim_response;

/* Empties the server's store, before its first start or after a machine crash. */
void sim_state_wipe(struct sim *sim, size_t node);
/* Prepares the store at startup, loading the newest snapshot if the log alone is not enough. */
void sim_state_open(struct sim *sim, size_t node, const struct raft_state *state);
/* Schedules sim_state_apply after a random delay if there are entries to apply. */
void sim_state_apply_soon(struct sim *sim, size_t node);
/* Applies to the store all committed entries that the server's Raft core allows it to apply, and
 * responds to waiting clients. */
void sim_state_apply(struct sim *sim, size_t node);
/* Called after a snapshot was loaded into the server's store. Checks the state against that of the
 * other servers, and responds to waiting clients. */
void sim_state_replaced(struct sim *sim, size_t node);
/* Reads a key for the client operation `op`, and checks that the state is new enough for it.
 * Returns false if the open transaction could not be committed first. */
bool sim_state_get(struct sim *sim, const struct sim_op *op, struct sim_response *response);
/* Returns true if the session exists in the server's store. While faults are injected, call
 * sim_txn_flush first. */
bool sim_state_session(struct sim *sim, size_t node, size_t session);

/* --- sim_session.c --- */

/* Runs the leader's session timers. Call it after each Raft step and after applying entries. */
void sim_session_tick(struct sim *sim, size_t node);
/* Starts the timer of a new session if this server is running the timers. */
void sim_session_created(struct sim *sim, size_t node, const struct session *session);
/* Removes the timer of a session that has ended. */
void sim_session_ended(struct sim *sim, size_t node, const struct uuid *id);
/* Returns true if the operation's session has expired, and the command that ends it has been
 * proposed but not yet applied. */
bool sim_session_is_ending(struct sim *sim, size_t node, uint64_t op_number);
/* Renews the session that the client operation `op` names. `node` must be the leader and ready to
 * serve reads. Returns false if the session does not exist. */
bool sim_session_touch(struct sim *sim, size_t node, uint64_t op);
/* Decodes a session id. Returns the session's position in sim_full.sessions. */
size_t sim_session_of(const struct uuid *id);

/* --- sim_server.c --- */

/* Stores a copy of an encoded command for operation `op` (0 if none). Returns the command's value,
 * the unique number that identifies it. */
uint64_t sim_command_add(struct sim *sim, const struct buffer *bytes, uint64_t op);
/* Proposes a command at the leader `node`. Returns false if the core rejects it. */
bool sim_server_propose(struct sim *sim, size_t node, uint64_t value);
/* Handles a client's request at `node`, forwarding it to the leader if necessary. */
void sim_server_request(struct sim *sim, size_t node, uint64_t op);
/* Handles a write that another server forwarded. */
void sim_server_remote_write(struct sim *sim, const struct sim_event *event);
/* Handles a read or renewal that another server forwarded. */
void sim_server_remote_read(struct sim *sim, const struct sim_event *event);
/* Handles the leader's response to a read or renewal. */
void sim_server_remote_response(struct sim *sim, const struct sim_event *event);
/* Continues a client's read or renewal after the core has completed its read request. */
void sim_server_read(struct sim *sim, size_t node, const struct sim_read *requested,
                     const struct raft_read *read);
/* Continues the operations that were waiting for the entries just applied. */
void sim_server_applied(struct sim *sim, size_t node);
/* Ends the open operations of the crashed server's clients. Their outcome is reported as
 * unknown. */
void sim_server_crashed(struct sim *sim, size_t node);

/* --- sim_client.c --- */

/* Assigns each client a server and schedules its first operation. */
void sim_client_init(struct sim *sim);
/* Starts the client's next operation, unless one is in progress. */
void sim_client_next(struct sim *sim, size_t client);
/* Ends the operation with an unknown outcome if it is still open. */
void sim_client_timeout(struct sim *sim, uint64_t op);
/* FAILED means that the operation had no effect. UNKNOWN means that it may have had one. */
enum sim_outcome { SIM_OUTCOME_DONE = 1, SIM_OUTCOME_FAILED, SIM_OUTCOME_UNKNOWN };
struct sim_response {
    bool ok;
    bool found;
    uint64_t value;
    uint64_t index;
};
/* Completes an open operation and schedules the client's next one. `response` may be NULL unless
 * the outcome is DONE. */
void sim_client_done(struct sim *sim, uint64_t op, enum sim_outcome outcome,
                     const struct sim_response *response);
/* Writes the name of key number `key` to `out`. */
void sim_key(size_t key, char out[16]);
/* Writes the key name of lock number `lock` to `out`. */
void sim_lock_key(size_t lock, char out[16]);

/* --- sim_filler.c --- */

/* Proposes a random background write if `node` is a leader that accepts writes. */
void sim_filler_propose(struct sim *sim, size_t node);

/* --- sim_verify.c --- */

/* Checks the lock and session rules when a command is applied for the first time on any server.
 * Runs inside the transaction that applies it. */
void sim_verify_applied(struct sim *sim, struct store_txn *txn, raft_index index, uint64_t value,
                        const struct command_result *result);
/* Checks that all servers get the same result for the command at `index`. */
void sim_verify_result(struct sim *sim, size_t node, raft_index index,
                       const struct command_result *result);
/* Checks that all servers have the same state at this server's applied index. `txn` is a
 * transaction of this server's store. */
void sim_verify_state(struct sim *sim, size_t node, struct store_txn *txn);
/* Checks that the read `op` may see the state at log index `index`. */
void sim_verify_read(struct sim *sim, const struct sim_op *op, raft_index index);
/* Checks mutual exclusion when `client` learns that it has acquired `lock`. */
void sim_verify_granted(struct sim *sim, size_t client, size_t lock);
/* Runs the final checks, after the clients have been idle for longer than any TTL. All sessions
 * must have ended, all members must be up to date, and the history must be linearizable. */
void sim_verify_end(struct sim *sim);

#endif
