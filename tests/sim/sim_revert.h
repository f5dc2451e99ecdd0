#ifndef TESTS_SIM_SIM_REVERT_H
#define TESTS_SIM_SIM_REVERT_H

/* The simulator's mode with reverted disks. The other modes rely on one committed history, which a
 * revert can break, so this mode has its own model of the servers. It runs real Raft cores, and
 * models what server/consensus does around them.
 *
 * - sim_revert_server.c models one server.
 * - sim_revert.c injects the faults and checks the results. */

#include "tests/sim/sim.h"

enum {
    REVERT_SERVERS_MAX = 5,
    REVERT_ELECTION_MS = 200,
    REVERT_LOG_MAX = 2048,  /* most entries in a log */
    REVERT_BATCH_MAX = 8,   /* most entries in a message */
    REVERT_QUEUE_MAX = 256, /* most messages on their way over one link */
};

struct revert_entry {
    raft_term term;
    enum raft_entry_type type;
    uint64_t value; /* a command's number, or a configuration's voters as a bit mask */
    uint64_t hash;  /* of this entry and all earlier ones */
};

/* Everything that a revert takes back. */
struct revert_disk {
    raft_term term;
    raft_id vote;
    raft_index snapshot_index; /* The Raft core sees only the later entries. */
    raft_index last_index;
    bool catching_up;                        /* as in consensus_catch_up.c */
    bool given_up;                           /* as in consensus_conflict.c */
    struct revert_entry log[REVERT_LOG_MAX]; /* by index; element 0 is all zeros */
};

struct revert_server {
    struct raft *raft; /* NULL while the server is down, or has given up its log */
    struct revert_disk disk;
    struct revert_disk image; /* the snapshot of the disk; its term is 0 if there is none */
    bool running;
    bool reverted;
    uint64_t started_ms;
    uint64_t start_due_ms;
    uint64_t deadline_ms;
    raft_index commit_index; /* at its last step as a leader */
    uint64_t sequence;       /* the last write, which is reported as durable at durable_ms, or 0 */
    uint64_t durable_ms;
    raft_id rival; /* the last leader that has contradicted the log, or 0 */
    raft_term rival_term;
    raft_id fetch_from;         /* the server whose snapshot the Raft core wants, or 0 */
    uint64_t campaigns_from_ms; /* since when it may campaign, or UINT64_MAX */
};

struct revert_packet {
    uint64_t due_ms;
    struct raft_message message; /* Its type is 0 if the packet carries `position`. */
    struct raft_position position;
    struct revert_entry entries[REVERT_BATCH_MAX];
};

/* One direction of a connection. */
struct revert_link {
    bool blocked;
    uint64_t up_ms;     /* since when it delivers, or UINT64_MAX */
    uint64_t report_ms; /* when the sender next reports its position */
    struct revert_packet queue[REVERT_QUEUE_MAX];
    size_t first;
    size_t count;
};

struct revert {
    struct sim *sim; /* for the time, random numbers, the trace and the counters */
    size_t count;
    struct revert_server servers[REVERT_SERVERS_MAX];
    struct revert_link links[REVERT_SERVERS_MAX][REVERT_SERVERS_MAX]; /* indexed [from][to] */
    uint64_t whole_ms; /* since when no link is blocked, or UINT64_MAX */
    /* The last entry that a leader has committed. */
    raft_index acknowledged_index;
    uint64_t acknowledged_hash;
    bool lost; /* A leader has lacked an acknowledged entry. */
};

/* --- sim_revert_server.c --- */

/* Starts a server from its disk. */
void revert_start(struct revert *revert, size_t node);
/* Stops a server. Its disk keeps all writes. */
void revert_stop(struct revert *revert, size_t node);
/* Writes the first configuration, whose voters are the bit mask `voters`, to a server's disk. */
void revert_bootstrap(struct revert *revert, size_t node, uint64_t voters);
/* Does the server's work for the current millisecond. */
void revert_tick(struct revert *revert, size_t node);
/* Proposes an entry at the leader `node`, which may refuse it. */
void revert_propose(struct revert *revert, size_t node, enum raft_entry_type type, uint64_t value);
/* Takes a snapshot of the committed entries, and compacts the log. */
void revert_compact(struct revert *revert, size_t node);
/* Returns the voters in the server's latest configuration, as a bit mask. */
uint64_t revert_voters(const struct revert_server *server);
/* Returns true if the server would call itself fit, as in consensus_fitness.c. */
bool revert_is_fit(const struct revert *revert, size_t node);

/* --- sim_revert.c --- */

/* Checks a leader after each of its steps. `elected` is true after the first one. */
void revert_check_leader(struct revert *revert, size_t node, bool elected);

#endif
