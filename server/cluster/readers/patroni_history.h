#ifndef SERVER_CLUSTER_READERS_PATRONI_HISTORY_H
#define SERVER_CLUSTER_READERS_PATRONI_HISTORY_H

/* Remembers the recent values of a Patroni cluster's keys. Their current values cannot show that a
 * replica has stalled, or that two hosts use one name. Each server keeps its own history in memory.
 * Times are on the clock of patroni_index_tick. The functions borrow their arguments. */

#include "kv/kv.h"
#include "server/state/patroni/patroni_api.h"

enum { PATRONI_HISTORY_POSITIONS = 12, PATRONI_HISTORY_MEMBERS = 16 };

/* A WAL position that the leader has written to the key "status". */
struct patroni_position {
    uint64_t bytes, index, seen_ms;
};

struct patroni_member_history {
    uint32_t name, phase;  /* hashes of its name, and of its session, role and state */
    uint32_t addresses[3]; /* hashes of its last addresses, the current one first */
    uint64_t seen_ms;
    uint64_t changed_ms;     /* when `phase` last changed, or 0 */
    uint64_t returned_ms[2]; /* when an earlier address took the key again, the latest first */
    uint64_t down_ms;        /* since when it has been down without interruption, or 0 */
    uint64_t down_wall_ms;   /* the same moment as a Unix time */
    uint64_t stopped_ms;     /* when its key changed from running to stopped, or 0 */
    uint64_t unchecked_ms;   /* since when it has run without a checked instance, or 0 */
    /* The position at which its replay stood with work to do, or 0, and the first such report. */
    struct patroni_position waiting;
    bool blocked; /* A later report has confirmed that position. */
    bool halted;  /* Its last known state was neither running nor stopping. */
};

/* What a replica has last reported, in its member key or to its check. */
struct patroni_observation {
    bool down;
    bool halted;      /* Its key shows that it neither runs nor is being shut down. */
    uint64_t wall_ms; /* the Unix time of this observation */
    struct patroni_replay replay;
    uint64_t replay_index; /* the Raft index at which `replay` was written */
};

/* The states of a cluster whose duration matters. */
enum patroni_state {
    PATRONI_STATE_NO_COMMITS, /* The answer for commits is "no", and it is no standby cluster. */
    /* That applies, or the lock is free, or DNS does not name exactly its holder. */
    PATRONI_STATE_OUTAGE,
    PATRONI_STATE_PAUSED,
    PATRONI_STATE_HIDDEN_SUCCESSOR, /* DNS would not name the next primary. */
    PATRONI_STATE_NO_READERS,       /* Checks leave a name for readers empty. */
    PATRONI_STATE_UNFENCED,         /* The fence is missing or incomplete. */
    PATRONI_STATE_TWIN,             /* Another cluster's primary has the same system identifier. */
    PATRONI_STATES
};

enum { PATRONI_CRITICAL_PROBLEMS = 7 }; /* So many of enum patroni_problem can be critical. */

/* A zeroed history is empty. */
struct patroni_history {
    uint64_t since_ms[PATRONI_STATES];            /* when each current state was first seen, or 0 */
    uint64_t began_ms[PATRONI_CRITICAL_PROBLEMS]; /* the same for each of these problems */
    struct patroni_position positions[PATRONI_HISTORY_POSITIONS]; /* the latest first */
    struct patroni_member_history members[PATRONI_HISTORY_MEMBERS];
    uint64_t fence_index,
        fence_ms;       /* the index of the fence's record, and when it was first seen */
    uint64_t timeline;  /* the last one that a holder has reported, or 0 */
    uint64_t system_id; /* that of its primary, or 0 if it has none or is a known clone */
    bool confirmed;     /* All members have shown that they run, since this server started. */
};

/* Brings `*expires_ms` forward to `end_ms`, if that is sooner. In both, 0 stands for never. */
void patroni_expire_at(uint64_t end_ms, uint64_t *expires_ms);
/* Returns true if `end_ms` has been reached, and otherwise calls patroni_expire_at. */
bool patroni_is_over(uint64_t end_ms, uint64_t now_ms, uint64_t *expires_ms);
/* Records the key "status", unless its position is unchanged. */
void patroni_history_add_status(struct patroni_history *history, const struct kv_entry *entry,
                                uint64_t now_ms);
/* Records a write of a member key. A full history drops the member that has written least recently.
 */
void patroni_history_add_member(struct patroni_history *history, struct slice name,
                                const struct kv_entry *entry, uint64_t now_ms);
/* Records how a member is doing. Repeating an observation changes nothing. */
void patroni_history_observe(struct patroni_history *history, struct slice name,
                             const struct patroni_observation *seen, uint64_t now_ms);
/* Records whether a member runs without a checked instance. Returns since when it has, or 0. */
uint64_t patroni_history_unchecked(struct patroni_history *history, struct slice name,
                                   bool unchecked, uint64_t now_ms);
/* Returns a member's history, which is zeroed if there is none. `history` may be NULL. */
struct patroni_member_history patroni_history_of(const struct patroni_history *history,
                                                 struct slice name);

#endif
