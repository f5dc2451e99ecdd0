#ifndef SERVER_REPLICA_REPLICA_SESSION_H
#define SERVER_REPLICA_REPLICA_SESSION_H

/* Handles session renewals, TTL timers and the removal of old tombstones. */

#include <sys/queue.h>

#include "raft/raft.h"
#include "server/replica/replica.h"
#include "server/replica/replica_read.h"
#include "session/timers.h"

enum {
    /* The leader removes old tombstones (markers of deleted keys) every REPLICA_REAP_MS. A
     * tombstone is kept for REPLICA_TOMBSTONE_MS. Both values are Consul's. */
    REPLICA_REAP_MS = 30 * 1000,
    REPLICA_TOMBSTONE_MS = 15 * 60 * 1000,
    REPLICA_REAP_MARKS = REPLICA_TOMBSTONE_MS / REPLICA_REAP_MS + 1,
    /* Most session expirations that may be in progress at once. The limit exists because other
     * writes have to queue behind the expirations. */
    REPLICA_EXPIRIES_MAX = 256,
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

/* Session renewals, the leader's TTL timers, and the removal of old tombstones. */
struct replica_sessions {
    TAILQ_HEAD(, replica_renewal) renewals;
    TAILQ_HEAD(, replica_remote_renewal) remote_renewals;
    struct session_timers *timers;
    /* the term in which this leader started the TTL timers; 0 if no timers are running */
    uint64_t timers_term;
    /* commands to destroy expired sessions that were proposed and are not applied yet */
    size_t expiries;
    /* The last index at which the sessions may all have been replaced, and whether the timers have
     * yet to be restarted for that. */
    raft_index replaced_index;
    bool outdated;
    /* When the timers were stopped because this server could not apply the entry after
     * `held_index`, or 0 if they are not stopped. */
    uint64_t held_ms;
    raft_index held_index;
    raft_index reap_marks[REPLICA_REAP_MARKS]; /* the applied index at each recent reap */
    size_t reap_mark_count;
    uint64_t reap_next_ms;
};

/* Postpones all expirations by `pause_ms`, the time for which the process was paused. */
void replica_session_paused(struct replica *replica, uint64_t pause_ms);
void replica_session_deinit(struct replica *replica);
/* Returns false if memory is exhausted. The matching deinit function is safe to call either way. */
bool replica_session_init(struct replica *replica);
void replica_session_tick(struct replica *replica);
void replica_session_sweep(struct replica *replica, uint64_t now_ms);
void replica_session_leader_changed(struct replica *replica);
void replica_session_stop(struct replica *replica);
void replica_session_applied(struct replica *replica);
/* Records that a restore was applied, or that this server has loaded a state that may include one.
 * The leader restarts its timers. */
void replica_session_replaced(struct replica *replica);
/* Returns the details that the journal records about an expired session. `last` is the session's
 * last renewal, or NULL if this leader has received none. The result points into `last`. */
struct journal_entry replica_session_journal_origin(const struct replica *replica,
                                                    const struct session_renewal *last);
void replica_session_expire(struct replica *replica, uint64_t now_ms);
void replica_session_reap(struct replica *replica);
uint64_t replica_session_next_ms(const struct replica *replica);
void replica_on_renew(struct replica *replica, raft_id from, struct slice payload);
void replica_on_renewed(struct replica *replica, struct slice payload);
bool replica_session_pending(const struct replica *replica);
extern const struct command_observer replica_observer_template;

#endif
