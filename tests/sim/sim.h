#ifndef TESTS_SIM_SIM_H
#define TESTS_SIM_SIM_H

/* The simulator runs a whole cluster in one process, with a simulated network, simulated disks and
 * virtual time. Every run is determined by its seed.
 *
 * A run begins with a fault phase, in which only safety is checked. Then the faults stop, and the
 * cluster must make progress within a time limit.
 *
 * In core mode, real Raft cores run on a model of a disk, and entries are just numbers. In full
 * mode (sim_full.h), each server also has a real log on simulated files, a real store and state
 * machine, session timers and clients. The disk model then serves as the reference for the real
 * log, and the clients' histories are checked at the end.
 *
 * - sim_main.c parses the arguments and prints the summary.
 * - sim_shrink.c minimizes the faults of a failing run.
 * - sim_run.c dispatches events and checks progress at the end.
 * - sim_queue.c has the random numbers, the event queue and the trace.
 * - sim_parameters.c draws the parameters of a run.
 * - sim_fault.c injects single faults.
 * - sim_duel.c injects faults that take several steps.
 * - sim_damage.c makes files unusable, and replaces them.
 * - sim_revert.c reverts disks, and checks what Raft can still promise then.
 * - sim_rivals.c checks that one of two histories prevails.
 * - sim_stall.c checks progress while disks are stalled.
 * - sim_change.c triggers configuration changes and snapshots.
 * - sim_node.c drives one server's Raft core and models its disk.
 * - sim_clock.c models a server's clock.
 * - sim_network.c delivers messages.
 * - sim_tcp.c models TCP connections, which some runs use instead.
 * - sim_check.c checks the invariants after every step.
 * - sim_linear.c checks a history for linearizability. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "raft/raft.h"

enum {
    /* Maximum number of servers in one run, including those that have been removed. */
    SIM_NODES_MAX = 12,
    SIM_CONFIGURATIONS_MAX = 1024, /* most Raft configurations that one run proposes */
    SIM_READS_MAX = 1 << 14,       /* most reads that one run starts */
    /* A run fails if it needs more Raft steps than this, which is 100 times the usual number. */
    SIM_STEPS_MAX = 1000000,
    SIM_BATCH_MAX = 4, /* most log entries in one proposal */
    SIM_BUSY_INTERVAL_MS = 60,
    SIM_WITHHOLD_ELECTIONS = 3, /* raft_options.withhold_ms, as with the largest raft_multiplier */
    SIM_ENTRY_BYTES = 128,      /* typical command size, for sizing append batches */
};

enum sim_fault {
    SIM_FAULT_HEAL,
    SIM_FAULT_PARTITION,
    SIM_FAULT_ASYMMETRIC,
    SIM_FAULT_LINKS,
    SIM_FAULT_CRASH,
    SIM_FAULT_POWER, /* all machines crash at once */
    SIM_FAULT_PAUSE,
    SIM_FAULT_SLOW_DISK,
    SIM_FAULT_RESET, /* connections are reset while the servers keep running */
    /* Cuts a server, often the leader, off from the other servers, while its clients keep using
     * it. */
    SIM_FAULT_DEPOSE,
    SIM_FAULT_TRANSFER,
    SIM_FAULT_CLOCK, /* a clock jumps or changes its rate */
    /* The next four faults occur only in full mode, which has a real log and store. */
    SIM_FAULT_MACHINE, /* the machine crashes and loses its store and unsynced data */
    SIM_FAULT_SYNC,    /* the server's next fsync fails */
    SIM_FAULT_FLIP,    /* a bit in the log flips, usually together with a crash */
    SIM_FAULT_SPACE,   /* the disk is full for a while */
    SIM_FAULT_REVERT,  /* only with sim_options.revert */
    SIM_FAULT_COUNT,
};

/* Classes of background faults, such as message loss, that apply throughout the fault phase. To
 * minimize a failing run, the simulator numbers all faults and can omit any of them by number. Each
 * class counts as one fault, whose number is its value here. Individual faults, such as crashes,
 * get the subsequent numbers in the order in which they occur. */
enum sim_fault_class {
    SIM_CLASS_DROP,
    SIM_CLASS_DUPLICATE,
    SIM_CLASS_DELAY,
    SIM_CLASS_DRIFT,
    SIM_CLASS_COUNT,
};

/* The independent sources of faults. Each has its own random sequence, so that omitting one fault
 * does not change the other faults. */
enum sim_stream {
    SIM_STREAM_FAULT,
    SIM_STREAM_CHANGE,
    SIM_STREAM_COMPACT,
    SIM_STREAM_SPLIT,
    SIM_STREAM_COUNT,
};

struct sim_entry {
    raft_term term;
    enum raft_entry_type type;
    /* For a command, the unique number that identifies it. For a configuration entry, an index into
     * sim.configurations. */
    uint64_t value;
};

/* A complete log, starting at index 1. */
struct sim_log {
    struct sim_entry *entries;
    size_t count;
    size_t capacity;
};

/* A write from the Raft core that is not durable yet. */
struct sim_write {
    uint64_t sequence;
    uint64_t due_ms;
    bool hard_state_changed;
    raft_term term;
    raft_id vote;
    raft_index reset_index;
    raft_term reset_term;
    raft_index truncate_from;
    raft_index first_index;
    struct sim_entry *entries;
    size_t entry_count;
};

/* What sim_rivals.c requires of a server. It goes back in time with the disk. */
struct sim_duties {
    /* The leader `reporter` of lost_term has said that the server has lost entries up to
     * lost_index. The server must not vote while lost_index is set. */
    raft_id reporter;
    raft_term lost_term;
    raft_index lost_index;
    bool released;         /* The server has rejected `reporter`, so a majority may count on it. */
    raft_index kept_index; /* No leader may overwrite the log up to here, even after a restart. */
};

struct sim_disk {
    raft_term term;
    raft_id vote;
    struct sim_log log; /* the entries that survive a crash */
    /* The first log index that has not been compacted away. Earlier entries remain in `log` only
     * for the simulator's checks. */
    raft_index first_index;
    raft_index snapshot_index; /* index of the newest durable snapshot, or 0 */
    raft_term snapshot_term;
    /* What the server stores beside its log (rule 11 in raft.h). */
    enum raft_catch_up catch_up;
    raft_index saved_commit_index;
    raft_term saved_commit_term;
    struct sim_duties duties;
    struct sim_write *writes;
    size_t write_first;
    size_t write_count; /* pending writes, starting at write_first */
    size_t write_capacity;
    bool slow;
    bool stalled; /* No write completes. */
};

/* A server's clock. It reads `shown_ms` at simulator time `base_ms`, and from there runs fast or
 * slow by `drift_permille`. */
struct sim_clock {
    uint64_t base_ms;
    uint64_t shown_ms;
    int drift_permille;
    int drift_max_permille; /* maximum drift in either direction */
    uint64_t jump_max_ms;
    uint64_t jumped_ms; /* simulator time of the last jump */
};

/* How far a server with unusable files has come (sim_damage.c). */
struct sim_rejoin {
    enum {
        REJOIN_NONE,
        REJOIN_TRYING,
        REJOIN_REQUESTING,
        REJOIN_CONFIRMED,
        REJOIN_PERMITTED,
        REJOIN_REPLACED
    } phase;
    bool damaged;              /* The files fail until they are repaired or replaced. */
    uint64_t failing_until_ms; /* The storage fails until then. */
    bool granted;              /* A replacement has begun, and has not finished. */
    size_t leader;             /* the server that has received the request */
    uint64_t read_token;       /* the read with which it confirms its leadership */
    raft_term term;            /* the term of its permission */
};

/* What sim_revert.c knows about a server. */
struct sim_revert {
    struct sim_disk image; /* what a revert restores; its term is 0 if there is none */
    struct sim_rejoin image_rejoin;
    bool reverted;
    uint64_t started_ms;
    uint64_t first_fit_ms;      /* when it first became fit after that start, or 0 */
    uint64_t campaigns_from_ms; /* since when it may campaign, or UINT64_MAX */
};

/* For how long a server must refuse pre-votes after its start (see raft_new). */
struct sim_refusal {
    /* The times are on the server's clock. */
    uint64_t until_ms;
    uint64_t guarded_until_ms; /* until then, a lease may depend on the server */
    unsigned leaderless;       /* the set of servers whose last position had no leader */
};

struct sim_node {
    raft_id id;
    struct raft *raft; /* NULL while the server is down */
    /* Counts the server's starts and crashes. An event records this count when it is scheduled, so
     * that events from before a crash can be ignored. */
    uint64_t life;
    bool started_once;
    uint64_t paused_until_ms; /* the process is paused until then, as if by SIGSTOP */
    /* The server's log in memory. Unlike disk.log, it includes the entries that are not durable
     * yet. */
    struct sim_log log;
    struct sim_disk disk;
    raft_index applied_index;
    raft_index commit_index;
    bool fetching; /* the server is fetching a snapshot */
    /* The server has failed and is not restarted during the fault phase. If it is removed from the
     * cluster meanwhile, it never restarts. */
    bool retired;
    uint64_t down_until_ms; /* The server does not start before this time. */
    struct sim_rejoin rejoin;
    struct sim_revert revert;
    struct sim_refusal refusal;
    enum raft_role role;
    raft_term term;
    raft_id vote;
    struct sim_clock clock;
    raft_id known_leader;
    raft_term offered_term; /* the last term in which the server has sent RAFT_TIMEOUT_NOW */
    bool damaged;           /* the server is down until its corrupt log is restored */
    /* When the server's role, term or configuration last changed, on its own clock. A leader gets
     * some time from then on before the checks require it to have heard from a quorum. */
    uint64_t quorum_since_ms;
    uint64_t deadline_ms; /* when the Raft core next needs a tick, on the server's clock */
    uint64_t wake_ms;     /* when the server gets its next tick, in simulator time */
};

struct sim_message {
    bool past_cut; /* The message has already passed the point at which its link may be cut. */
    struct raft_message message;
    struct sim_entry *entries;
};

enum sim_event_type {
    SIM_MESSAGE = 1,
    SIM_DISK,
    SIM_PROPOSE,
    SIM_READ,
    SIM_PROPOSE_ONCE,
    SIM_READ_ONCE,
    SIM_FAULT,
    SIM_START,
    SIM_CHANGE,
    SIM_COMPACT,
    SIM_DAMAGE,
    SIM_SWEEP,      /* the periodic work of sim_revert.c */
    SIM_POSITION,   /* a server reports its position to another one */
    SIM_FETCHED,    /* the snapshot at `index` and `term` has arrived */
    SIM_LOST,       /* the server learns that its connection to `peer` is lost */
    SIM_RETRANSMIT, /* the retransmission timer of the connection from `node` to `peer` fires */
    /* The next four events are the later steps of a multi-step fault (sim_duel.c). In them,
     * sim_event.op holds the state of that fault's own random generator. */
    /* Isolates `node`. The server `peer` may have lost contact with it earlier than the others. */
    SIM_DEPOSE,
    SIM_REJOIN, /* the isolated `node` is reconnected */
    /* Partitions the network around the newly elected leader `node`, which first tries to remove a
     * voter. */
    SIM_ELECTED,
    SIM_FALL, /* the machine of `node` crashes shortly after its process did */
    /* The remaining events occur only in full mode, which has clients and a real store. */
    SIM_CLIENT,       /* client number `op` starts its next operation */
    SIM_REQUEST,      /* a client's request reaches its server */
    SIM_TIMEOUT,      /* a client's request times out */
    SIM_REMOTE_WRITE, /* a write forwarded by `peer` arrives */
    SIM_REMOTE_READ,
    /* The leader's response to a forwarded read or renewal arrives. `index` is the log index that
     * `node` must apply before it responds to the client, or 0 if the request failed. */
    SIM_REMOTE_RESPONSE,
    SIM_APPLY,
    SIM_SNAPSHOT, /* the snapshot at `index` is written to disk */
};

struct sim_event {
    uint64_t at_ms;
    uint64_t order; /* orders events that have the same time */
    enum sim_event_type type;
    size_t node;
    uint64_t life;
    raft_id peer;
    raft_index index;
    raft_term term;
    bool duplicate;
    uint64_t op;
    bool found;
    struct sim_message *message;
};

/* One direction of a TCP connection between two servers. */
struct sim_connection {
    struct sim_segment *segments; /* the first lost segment and all that were sent after it */
    size_t count;
    size_t capacity;
    unsigned tries;       /* retransmissions since progress_ms */
    uint64_t progress_ms; /* when the first segment became the first */
    uint64_t arrival_ms;  /* when the last segment that got through arrives */
    uint64_t timer;       /* sim_event.life of the only SIM_RETRANSMIT event that counts */
};

/* A committed entry, and the term in which a server first committed it. */
struct sim_committed {
    struct sim_entry entry;
    raft_term committed_in;
};

/* An (index, term) pair that has appeared in some server's log. By Raft's log matching property,
 * the pair determines the entry and all earlier ones. */
struct sim_seen {
    raft_index index;
    struct sim_entry entry;
    raft_term prev_term;
};

struct sim_leader {
    raft_term term;
    raft_id id;
};

struct sim_read {
    bool open;
    uint64_t start_ms;
    raft_index committed; /* highest committed index when the read arrived */
    size_t node;
    uint64_t op; /* full mode: the client operation that caused the read */
};

struct sim_stats {
    uint64_t steps;
    uint64_t elections;
    uint64_t commits;
    uint64_t reads;
    uint64_t drops;
    uint64_t duplicates;
    uint64_t delays;
    uint64_t stalls; /* times that a lost packet blocked a TCP connection */
    uint64_t partitions_symmetric;
    uint64_t partitions_asymmetric;
    uint64_t cut_links;
    uint64_t crashes;
    uint64_t power_cuts;
    uint64_t lost_writes;
    uint64_t pauses;
    uint64_t slow_disks;
    uint64_t truncations;
    uint64_t resets;
    uint64_t transfers;
    uint64_t changes;
    uint64_t removals;
    uint64_t splits;
    uint64_t retired;
    uint64_t replaced;    /* unusable files that were replaced */
    uint64_t resumed;     /* unusable files that worked again */
    uint64_t reverts;     /* disks that were reverted to a snapshot */
    uint64_t divergences; /* runs in which a revert has lost a committed entry */
    uint64_t compactions;
    uint64_t installed;
    uint64_t stale_snapshots;
    uint64_t resets_of_logs;
    uint64_t clock_jumps;
    uint64_t clock_rates;
    uint64_t sim_ms;
    /* The remaining counters are used only in full mode. */
    uint64_t applied;
    uint64_t machine_crashes;
    uint64_t torn_tails;
    uint64_t sync_failures;
    uint64_t flips;
    uint64_t flips_refused;
    uint64_t flips_read;
    uint64_t full_disks;
    uint64_t full_leaders;
    uint64_t handed_over;
    uint64_t rebuilt;
    uint64_t txns_continued; /* batches that were applied in a transaction that was already open */
    uint64_t txns_lost;      /* open transactions that a crash discarded */
    uint64_t txns_failed;    /* commits that failed for lack of space */
    uint64_t snapshots_cut;  /* snapshot writes that a crash interrupted */
    /* Received snapshots that were rejected because a crash had corrupted the partial download. */
    uint64_t snapshots_refused;
    uint64_t operations;
    uint64_t unknown_outcomes;
    uint64_t locks;
    uint64_t lock_delays;
    uint64_t sessions;
    uint64_t expired;
    uint64_t linear_states;
    uint64_t undecided; /* histories for which the linearizability search hit its limit */
};

/* The parameters of a run, drawn from its seed. Probabilities are in parts per 10,000. */
struct sim_parameters {
    size_t voter_count;
    /* The number of servers. A run starts with the voters and at most one non-voter, and the number
     * grows as servers are added. */
    size_t node_count;
    size_t first_count; /* servers in the first configuration */
    bool bootstrap_all;
    uint32_t election_ms;
    unsigned hasty; /* bit mask of the servers whose election timeout is only a third as long */
    uint32_t heartbeat_ms;
    uint32_t idle_heartbeat_ms;
    uint32_t lease_ms;
    uint32_t lease_guard_ms;
    uint32_t lost_spread_ms;
    size_t inflight_max;
    size_t batch_max;
    size_t uncommitted_max;
    uint64_t latency_ms;
    bool tcp;           /* The links are TCP connections, and `drop` applies to their packets. */
    unsigned repairing; /* bit mask of the servers that have stream repair; a link needs both */
    unsigned drop;
    unsigned duplicate;
    unsigned delay; /* probability of a long message delay */
    uint64_t delay_ms;
    uint64_t disk_ms;
    uint64_t disk_slow_ms;
    uint64_t fault_interval_ms;
    unsigned fault_weights[SIM_FAULT_COUNT];
    uint64_t propose_interval_ms;
    uint64_t read_interval_ms;
    uint64_t fault_phase_ms;
    unsigned split; /* probability of a configuration change and partition after an election */
    uint64_t change_interval_ms;  /* 0 disables configuration changes */
    uint64_t compact_interval_ms; /* 0 disables compaction */
    uint64_t fetch_ms;
    /* The remaining parameters are used only in full mode. */
    size_t client_count;
    uint64_t think_ms;
    uint64_t timeout_ms;
    uint64_t ttl_ms;      /* shortest session TTL */
    uint64_t apply_ms;    /* maximum delay before committed entries are applied */
    uint64_t txn_open_ms; /* how long the store's write transaction may stay open */
    size_t segment_bytes;
    /* size of the log's cache; small, so that entries must often be read from disk */
    size_t cache_bytes;
};

struct sim_configuration {
    struct raft_configuration configuration;
    size_t size;
    uint8_t bytes[RAFT_CONFIGURATION_BYTES_MAX];
};

struct sim_options {
    uint64_t seed;
    bool verbose;
    bool full;
    bool split;  /* split four voters at most elections in every run (see sim_elected) */
    bool duel;   /* depose the leader repeatedly in every run (see sim_parameters_duel) */
    bool tcp;    /* model TCP in every run (see sim_tcp.c) */
    bool damage; /* make files unusable; only in core mode (see sim_damage.c) */
    bool revert; /* revert disks; only in core mode, and with `listen` (see sim_revert.c) */
    bool rivals; /* with `revert`: favor two histories (see sim_parameters_revert) */
    bool listen; /* enable the rules of raft/raft_revert.c in every run */
    /* Plants an artificial failure, to test how the simulator itself reports and minimizes
     * failures. If set, the run fails as soon as a server crashes while the network is partitioned.
     * With `duel`, it fails when a server is deposed during a partition. */
    bool planted;
    /* The faults to omit, indexed by fault number. May be NULL. */
    const bool *left_out;
    size_t left_out_count;
};

enum { SIM_MODES_BYTES = 128 };
/* Writes the command-line flags for these options to `out` (SIM_MODES_BYTES bytes), each preceded
 * by a space. Returns `out`. */
const char *sim_modes(const struct sim_options *options, char *out);

struct sim_full;

struct sim {
    struct sim_options options;
    struct sim_full *full; /* NULL in core mode */
    uint64_t random;
    /* The number that the next injected fault will get. It starts at SIM_CLASS_COUNT, because the
     * fault classes take the first numbers. */
    size_t fault_count;
    uint64_t stream_counts[SIM_STREAM_COUNT];
    uint64_t now_ms;
    uint64_t next_order;
    struct sim_parameters parameters;
    /* Every Raft configuration proposed in this run, starting with the initial one. A configuration
     * entry's sim_entry.value is an index into this array. */
    struct sim_configuration *configurations;
    size_t configuration_count;
    struct sim_node nodes[SIM_NODES_MAX];
    /* true if messages cannot pass, indexed [from][to] */
    bool blocked[SIM_NODES_MAX][SIM_NODES_MAX];
    struct sim_connection connections[SIM_NODES_MAX][SIM_NODES_MAX]; /* indexed [from][to] */

    uint64_t cut_ms;       /* with reverts: until when a link may have been blocked */
    size_t position_count; /* with reverts: the SIM_POSITION events so far */

    struct sim_event *heap;
    size_t heap_count;
    size_t heap_capacity;

    bool healed;
    unsigned
        healed_loss; /* probability of packet loss on TCP links after the faults have stopped */
    uint64_t next_value;
    /* Commands are numbered consecutively. This is the number of the first command proposed after
     * the faults stopped. */
    uint64_t healed_value;
    bool read_after_heal;

    struct sim_committed *committed; /* all committed entries, indexed by log index - 1 */
    size_t committed_count;
    size_t committed_capacity;
    /* A revert has lost a committed entry, so the servers may have several histories. `committed`
     * no longer grows. */
    bool diverged;
    /* With reverts: the last commit of a command that was proposed after the faults, when it
     * happened, and the last such commit of a history that has given way. */
    struct sim_seen prevailing;
    uint64_t prevailing_ms;
    struct sim_seen abandoned;
    struct sim_leader *leaders; /* in the order of their elections */
    size_t leader_count;
    size_t leaders_capacity;
    /* Every entry that has appeared in any server's log, in an open-addressing hash table keyed by
     * (index, term). */
    struct sim_seen *seen;
    size_t seen_count;
    size_t seen_capacity;
    struct sim_read reads[SIM_READS_MAX];
    uint64_t read_count;

    struct sim_stats stats;
};

/* --- sim_run.c --- */

/* Runs one seed and adds its counters to `stats`. Returns the number of faults in the run, counting
 * the fault classes and omitted faults too. Exits the process if a check fails. */
size_t sim_run(const struct sim_options *options, struct sim_stats *stats);
/* Adds each counter of `more` to `total`. */
void sim_stats_add(struct sim_stats *total, const struct sim_stats *more);
/* Processes all events up to simulator time `until_ms`. */
void sim_advance(struct sim *sim, uint64_t until_ms);
/* Returns the running leader with the highest term, or SIM_NODES_MAX if there is none. */
size_t sim_leader_now(const struct sim *sim);
/* Returns true if the cluster has a leader and has made progress. Progress means that a read has
 * succeeded since the faults stopped, and that every member except `but` has applied a command
 * numbered `since` or higher. If `but` is SIM_NODES_MAX, no member is exempt. */
bool sim_progressed(const struct sim *sim, uint64_t since, size_t but);
/* Proposes new commands at `node`, unless it is down or paused. */
void sim_propose_at(struct sim *sim, size_t node);
/* Starts a read at `node`, unless it is down or paused. */
void sim_read_at(struct sim *sim, size_t node);

/* --- sim_shrink.c --- */

/* Repeats a failing run with fewer and fewer faults, for as long as the run fails in the same way.
 * Prints the faults that remain. Returns the program's exit status. */
int sim_shrink(const struct sim_options *options);
/* If this process is a child of sim_shrink, reports the failed check to the parent. */
void sim_shrink_failed(const char *what);
/* If this process is a child of sim_shrink, reports the number of faults so far to the parent. */
void sim_shrink_note(size_t fault_count);

/* --- sim_queue.c --- */

/* Removes and returns the earliest event. The queue must not be empty. The caller owns the event's
 * message. */
struct sim_event sim_queue_pop(struct sim *sim);
/* Returns a random server, with a bias towards leaders, where faults do the most damage. */
size_t sim_victim(struct sim *sim);
/* Returns the next value of the run's random generator. */
uint64_t sim_random(struct sim *sim);
/* Returns a uniformly distributed value in [low, high]. */
uint64_t sim_between(struct sim *sim, uint64_t low, uint64_t high);
/* Returns true with a probability of per_10000 / 10,000. */
bool sim_chance(struct sim *sim, unsigned per_10000);
/* Adds a copy of `event` to the queue, which takes ownership of its message. */
void sim_schedule(struct sim *sim, const struct sim_event *event);
/* In verbose mode, prints a trace line with the time, the server, `word` and the text. */
void sim_trace(const struct sim *sim, size_t node, const char *word, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
/* Reallocates `array` to hold at least `needed` items and returns it. Exits if memory runs out. */
void *sim_grow(void *array, size_t *capacity, size_t needed, size_t item_bytes);

/* --- sim_parameters.c --- */

/* Draws the run's parameters from its random generator. */
void sim_parameters_draw(struct sim *sim);
/* Creates the cluster's initial configuration. */
void sim_configuration_make(struct sim *sim);
/* Stores a copy of a configuration and returns its position in sim->configurations. */
uint64_t sim_configuration_add(struct sim *sim, const struct raft_configuration *configuration);
/* Returns the position of an encoded configuration in sim->configurations. Fails the run if the
 * configuration is not there. */
uint64_t sim_configuration_find(const struct sim *sim, const void *bytes, size_t size);

/* --- sim_fault.c --- */

/* Begins the next fault from the source `stream`. Gives the fault a number, saves the run's random
 * state in `*random`, and switches to a random sequence private to this fault, so that omitting the
 * fault does not disturb the run's other random choices. Returns false if this run omits the fault.
 * The caller must call sim_fault_leave in either case. */
bool sim_fault_enter(struct sim *sim, enum sim_stream stream, uint64_t *random);
/* Restores the random state that sim_fault_enter saved. */
void sim_fault_leave(struct sim *sim, uint64_t random);
/* Returns true if this run omits the given class of faults. */
bool sim_fault_class_left_out(const struct sim *sim, enum sim_fault_class which);
/* Injects one random fault and schedules the next. */
void sim_fault(struct sim *sim);
/* Crashes the server's process, or its machine if `machine` is set, and schedules a restart. */
void sim_crash_and_restart(struct sim *sim, size_t node, bool machine);
/* Unblocks all network links. */
void sim_network_heal(struct sim *sim);
/* Notifies `node`, if it is running, that its connection to `peer` is lost. */
void sim_lost(struct sim *sim, size_t node, raft_id peer);

/* Asks `node` to transfer leadership to a random server. */
void sim_transfer(struct sim *sim, size_t node);

/* --- sim_duel.c --- */

/* Sets the parameters for a "duel" between two leaders. The cluster has three servers, and its
 * leader is deposed repeatedly. Elections are so fast that a new leader can win between two
 * heartbeats of the old one. */
void sim_parameters_duel(struct sim *sim);
/* Starts a multi-step fault that isolates `node` while clients keep reading from it. */
void sim_depose(struct sim *sim, size_t node);
/* Called when `node` wins an election. Sometimes schedules a fault in which the new leader proposes
 * a configuration change and the network is partitioned right afterwards. */
void sim_elected(struct sim *sim, size_t node);
/* Handles SIM_DEPOSE, SIM_REJOIN, SIM_ELECTED and SIM_FALL events. */
void sim_duel_dispatch(struct sim *sim, const struct sim_event *event);

/* --- sim_change.c --- */

/* Attempts a random configuration change and schedules the next attempt. The attempts end when the
 * faults stop. */
void sim_change(struct sim *sim);
/* Returns the number of voters in the configuration. */
size_t sim_voters(const struct raft_configuration *configuration);
/* Removes the server at position `at` from the configuration. */
void sim_change_remove(struct raft_configuration *configuration, size_t at);
/* Proposes `configuration` at the leader `node`. */
void sim_change_propose(struct sim *sim, size_t node,
                        const struct raft_configuration *configuration);
/* Makes a random server take a snapshot, and schedules the next snapshot. */
void sim_compact(struct sim *sim);

/* --- sim_clock.c --- */

/* Gives the server's clock a random start value and a random drift. The drift is small enough for
 * the leader's lease to stay safe. */
void sim_clock_init(struct sim *sim, size_t node);
/* Returns the clock's reading at simulator time `at_ms`. */
uint64_t sim_clock_shows(const struct sim_clock *clock, uint64_t at_ms);
/* Returns the first simulator time at which the clock reads at least `shown_ms`. */
uint64_t sim_clock_moment(const struct sim_clock *clock, uint64_t shown_ms);
/* Makes the server's clock jump forward or change its rate. */
void sim_clock_disturb(struct sim *sim, size_t node);

/* --- sim_node.c --- */

/* Replaces the contents of `to` with those of `from`. */
void sim_log_copy(struct sim_log *to, const struct sim_log *from);
/* Returns true if the server's log has all entries of sim->committed. */
bool sim_node_has_committed(const struct sim *sim, size_t node);
/* Initializes a server with an empty disk, without starting it. */
void sim_node_init(struct sim *sim, size_t node);
/* Frees the server's core, log and disk. */
void sim_node_deinit(struct sim *sim, size_t node);
/* Starts a server from its disk, unless it is running or retired. In full mode, the server stays
 * down if its log cannot be opened. */
void sim_node_start(struct sim *sim, size_t node);
/* Crashes a server. It loses its memory and all but a random prefix of its pending writes. In full
 * mode, a `machine` crash also loses the store. */
void sim_node_crash(struct sim *sim, size_t node, bool machine);
/* Sets event->now_ms and passes the event to the server's Raft core. Then checks and executes the
 * update that the core returns. Returns false if the core has rejected the event. */
bool sim_node_step(struct sim *sim, size_t node, struct raft_event *event);
/* Completes the server's disk writes that are due, and reports them to its Raft core. */
void sim_node_disk_done(struct sim *sim, size_t node);
/* Removes the oldest pending write from the disk model. If `durable` is set, the write takes
 * effect; otherwise it is lost. */
void sim_node_disk_first(struct sim *sim, size_t node, bool durable);
/* Makes all pending writes complete within the normal disk latency. */
void sim_node_disk_hurry(struct sim *sim, size_t node);
/* Takes a snapshot of the server's applied state, and usually compacts its log afterwards. */
void sim_node_compact(struct sim *sim, size_t node);
/* Completes the snapshot at `index` that sim_node_compact began. */
void sim_node_snapshot_done(struct sim *sim, size_t node, raft_index index);
/* Handles a SIM_FETCHED event: the server receives a snapshot from a peer, and installs it if its
 * Raft core still needs it. */
void sim_node_fetched(struct sim *sim, const struct sim_event *event);
/* Copies the last configuration at or before `index` to `*out`. Returns false if there is none. */
bool sim_node_configuration(const struct sim *sim, const struct sim_log *log, raft_index index,
                            struct raft_configuration *out);
/* Replaces the server's in-memory log with the log in the disk model. */
void sim_node_reload(struct sim *sim, size_t node);
/* Called at startup. If the log in the server's disk model ends before the newest snapshot or
 * conflicts with it, resets the log to begin after the snapshot (rule 9 in raft.h). */
void sim_node_recover(const struct sim *sim, struct sim_node *server);
/* Returns true if the server may start an election. It may if it is a voter in the latest
 * configuration in its log. It also may if that configuration demotes or removes it, but it does
 * not know yet that the change is committed. */
bool sim_node_may_campaign(const struct sim *sim, size_t node);
/* Returns true if the server is running and not paused. */
bool sim_node_awake(const struct sim *sim, size_t node);

/* --- sim_network.c --- */

/* Sends a copy of `message` from `node`. During the fault phase, it may be dropped, delayed or
 * duplicated. */
void sim_send(struct sim *sim, size_t node, const struct raft_message *message);
/* Passes the event's message to the destination's core, unless that server is down or the link is
 * now blocked. Frees the message. */
void sim_deliver(struct sim *sim, struct sim_event *event);
/* Handles a SIM_POSITION event, and schedules the next one. */
void sim_report_position(struct sim *sim);
/* Frees a message and its entries. Accepts NULL. */
void sim_message_free(struct sim_message *message);

/* --- sim_tcp.c --- */

/* Sends `event` from server `from` to event->node, behind everything sent earlier. Takes ownership
 * of the event's message. */
void sim_tcp_send(struct sim *sim, size_t from, const struct sim_event *event);
/* Handles a SIM_RETRANSMIT event. */
void sim_tcp_retransmit(struct sim *sim, const struct sim_event *event);
/* Replaces the connection between two servers, and discards what was blocked in it. */
void sim_tcp_reset(struct sim *sim, size_t a, size_t b);
/* Lets everything that is blocked in any connection arrive, and frees the connections' memory. */
void sim_tcp_flush(struct sim *sim);

/* --- sim_check.c --- */

/* If `holds` is false, prints the failure and the command that replays it, and exits with status 1.
 * The sim_check functions below report failures this way. */
void sim_require(const struct sim *sim, bool holds, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* Checks the term, vote and log changes that the server's Raft core requests in `update`, before
 * they are executed. */
void sim_check_update(struct sim *sim, size_t node, const struct raft_event *event,
                      const struct raft_update *update);
/* Checks the server's role, configuration, commit index and apply index after an update. */
void sim_check_step(struct sim *sim, size_t node, const struct raft_update *update);
/* Returns what is known about the entry with this index and term. Fails the run if no log has had
 * that entry. The result is valid until the next append. */
const struct sim_seen *sim_seen_find(const struct sim *sim, raft_index index, raft_term term);
/* Checks the log matching property for the newly appended entry at `index`. */
void sim_check_append(struct sim *sim, size_t node, raft_index index);
/* Checks that an outgoing message depends only on state that is already durable (Raft dissertation,
 * section 3.8), and that it supports no election too soon after the server's start. */
void sim_check_message(struct sim *sim, size_t node, const struct raft_message *message);
/* Checks that a completed read is not stale, and passes the result to the waiting client, if
 * any. */
void sim_check_read(struct sim *sim, size_t node, const struct raft_read *read);

/* --- sim_damage.c --- */

/* Handles SIM_DAMAGE: damages servers at random, and takes the next step for the damaged ones. */
void sim_damage(struct sim *sim);
/* Stops a server whose files are unusable until they are repaired or replaced. */
void sim_damage_files(struct sim *sim, size_t node);
/* Checks after the faults have stopped that the servers recover by themselves, once a majority of
 * the current voters has intact files on working storage. Each stage may take `limit_ms`. */
void sim_damage_demand_recovery(struct sim *sim, uint64_t limit_ms);
/* Reports that a read has succeeded. */
void sim_damage_confirmed(struct sim *sim, uint64_t read_token);
/* Returns false while the server has unusable files or is catching up. */
bool sim_damage_may_promote(const struct sim *sim, raft_id id);

/* --- sim_revert.c --- */

/* Sets the parameters for a run with reverted disks. */
void sim_parameters_revert(struct sim *sim);
/* Takes an image of the server's disk, or crashes the server and restores its last image. */
void sim_revert(struct sim *sim, size_t node);
/* Must be called when a server has started. */
void sim_revert_started(struct sim *sim, size_t node);
/* Must be called before sim_check_step. Sets sim->diverged if a leader lacks a committed entry, and
 * fails the run if that was avoidable. */
void sim_revert_step(struct sim *sim, size_t node, const struct raft_update *update);
/* Handles SIM_SWEEP: compares the histories, and lets outvoted servers give up their logs. */
void sim_revert_sweep(struct sim *sim);
/* Waits after the faults have stopped, and checks that all servers are fit. Returns false if the
 * run is exempt from recovery. */
bool sim_revert_demand_recovery(struct sim *sim);
/* Returns the voters in the configuration of a running server as a bit mask. */
unsigned sim_revert_voters(const struct sim_node *server);

/* --- sim_stall.c --- */

/* Stalls the disks of a majority, and cuts the leader off for a while. Requires that reads stop,
 * and that they resume within two election timeouts of the network. Then ends the faults. */
void sim_stall_demand_reads(struct sim *sim);
/* Stalls the leader's disk, and drops all messages to it. Requires that the others elect a leader.
 * Then ends the faults. */
void sim_stall_demand_election(struct sim *sim);

/* --- sim_rivals.c --- */

/* Checks an update of a server's Raft core. Must be called before sim_check_step. */
void sim_rivals_step(struct sim *sim, size_t node, const struct raft_event *event,
                     const struct raft_update *update);
/* Runs for `duration_ms` without faults, and requires commits whenever a majority can agree. */
void sim_rivals_demand_progress(struct sim *sim, uint64_t duration_ms);

#endif
