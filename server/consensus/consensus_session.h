#ifndef SERVER_CONSENSUS_CONSENSUS_SESSION_H
#define SERVER_CONSENSUS_CONSENSUS_SESSION_H

/* Handles session renewals, TTL timers and the removal of old tombstones. */

#include <sys/queue.h>

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/consensus/consensus_read.h"
#include "session/timers.h"

enum {
    /* The leader removes old tombstones (markers of deleted keys) every CONSENSUS_REAP_MS. A
     * tombstone is kept for CONSENSUS_TOMBSTONE_MS. Both values are Consul's. */
    CONSENSUS_REAP_MS = 30 * 1000,
    CONSENSUS_TOMBSTONE_MS = 15 * 60 * 1000,
    CONSENSUS_REAP_MARKS = CONSENSUS_TOMBSTONE_MS / CONSENSUS_REAP_MS + 1,
    /* Most session expirations that may be in progress at once. The limit exists because other
     * writes have to queue behind the expirations. */
    CONSENSUS_EXPIRIES_MAX = 256,
};

struct consensus_renewal {
    TAILQ_ENTRY(consensus_renewal) entry;
    enum consensus_read_state state;
    uint64_t start_ms;
    uint64_t start_ns; /* uv_hrtime at the start, for metrics */
    uint64_t request;
    uint64_t sent_ms;
    uint64_t index;
    bool found;
    struct uuid id;
    struct buffer sender; /* identifies the renewing client: an encoded journal_entry, or empty */
    consensus_renew_done done;
    void *context;
};

/* A session renewal that the leader is processing. Like a read, the renewal waits until the leader
 * has confirmed its leadership and applied all committed entries. `from` is the server that
 * forwarded the renewal, or 0 if it comes from one of the leader's own clients. */
struct consensus_remote_renewal {
    TAILQ_ENTRY(consensus_remote_renewal) entry;
    struct consensus *consensus;
    struct consensus_read read;
    raft_id from;
    uint64_t request;
    struct uuid id;
    size_t sender_size;
    char sender[]; /* identifies the renewing client: an encoded journal_entry, or empty */
};

/* Session renewals, the leader's TTL timers, and the removal of old tombstones. */
struct consensus_sessions {
    TAILQ_HEAD(, consensus_renewal) renewals;
    TAILQ_HEAD(, consensus_remote_renewal) remote_renewals;
    struct session_timers *timers;
    /* the term in which this leader started the TTL timers; 0 if no timers are running */
    uint64_t timers_term;
    /* commands to destroy expired sessions that were proposed and are not applied yet */
    size_t expiries;
    /* The last index at which the sessions may all have been replaced, and whether the timers have
     * yet to be restarted for that or for a resumed term. */
    raft_index replaced_index;
    bool outdated;
    /* When the timers were stopped because this server could not apply the entry after
     * `held_index`, or 0 if they are not stopped. */
    uint64_t held_ms;
    raft_index held_index;
    raft_index reap_marks[CONSENSUS_REAP_MARKS]; /* the applied index at each recent reap */
    size_t reap_mark_count;
    uint64_t reap_next_ms;
};

/* Postpones all expirations by `pause_ms`, the time for which the process was paused. The credit
 * has no limit, because a client that was paused too looks the same as a dead one. A leader that is
 * paused again and again hands over instead (consensus_handover.c). */
void consensus_session_paused(struct consensus *consensus, uint64_t pause_ms);
/* Returns the time with which the timers must be compared. It lags behind `now_ms` while renewals
 * may be waiting for this server. */
uint64_t consensus_session_time_ms(const struct consensus *consensus, uint64_t now_ms);
void consensus_session_deinit(struct consensus *consensus);
/* Returns false if memory is exhausted. The matching deinit function is safe to call either way. */
bool consensus_session_init(struct consensus *consensus);
void consensus_session_tick(struct consensus *consensus);
void consensus_session_sweep(struct consensus *consensus, uint64_t now_ms);
void consensus_session_leader_changed(struct consensus *consensus);
void consensus_session_stop(struct consensus *consensus);
void consensus_session_applied(struct consensus *consensus);
/* Records that a restore was applied, or that this server has loaded a state that may include one.
 * The leader restarts its timers. */
void consensus_session_replaced(struct consensus *consensus);
void consensus_session_expire(struct consensus *consensus, uint64_t now_ms);
void consensus_session_reap(struct consensus *consensus);
uint64_t consensus_session_next_ms(const struct consensus *consensus);
void consensus_on_renew(struct consensus *consensus, raft_id from, struct slice payload);
void consensus_on_renewed(struct consensus *consensus, raft_id from, struct slice payload);
bool consensus_session_pending(const struct consensus *consensus);
extern const struct command_observer consensus_observer_template;

#endif
