#ifndef SESSION_TIMERS_H
#define SESSION_TIMERS_H

/* The leader's session TTL timers. The module reads no clock; callers pass the time in
 * milliseconds. As in Consul, a session expires 2 x TTL after its creation or last renewal, and
 * never before its TTL. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/hash_table.h"
#include "kv/util/uuid.h"

struct session_timers;

/* One session's timer. The caller may change `ending_index` and `provisional`. Both are cleared
 * whenever the timer is set. */
struct session_timer {
    struct uuid id;
    uint64_t due_ms;
    /* If not 0, the end of the session has been proposed, and the Raft log may hold that command at
     * an index up to this one. */
    uint64_t ending_index;
    /* A new leader started the timer with the full TTL, without knowing the last renewal. */
    bool provisional;
    size_t position; /* in the heap */
    struct hash_link link;
    /* Details of the session's last renewal; owned, and may be NULL. */
    struct session_renewal *renewal;
};

/* Creates an empty set of timers, which the caller frees with session_timers_free. Returns 0 or
 * STORE_ENOMEM. */
int session_timers_new(struct session_timers **out);
/* Frees the timers and their renewal records. Accepts NULL. */
void session_timers_free(struct session_timers *timers);
/* Removes all timers and frees their renewal records. Cannot fail. */
void session_timers_clear(struct session_timers *timers);
/* Exchanges the contents of two sets. Cannot fail. */
void session_timers_swap(struct session_timers *a, struct session_timers *b);

/* Starts or restarts a session's timer, to expire at now_ms + 2 * ttl_ms. A ttl_ms of 0 removes the
 * timer. Returns 0, or STORE_ENOMEM without changing anything. */
int session_timers_reset(struct session_timers *timers, const struct uuid *id, uint64_t ttl_ms,
                         uint64_t now_ms);
/* Removes a session's timer and frees its renewal record. Does nothing if the session has no
 * timer. */
void session_timers_remove(struct session_timers *timers, const struct uuid *id);
/* Returns the session's timer, or NULL if it has none. The result is valid until any timer is set
 * or removed. */
struct session_timer *session_timers_find(struct session_timers *timers, const struct uuid *id);
/* Like session_timers_find, but returns the timer that expires next. */
struct session_timer *session_timers_first(struct session_timers *timers);
/* Like session_timers_first, for a `position` below session_timers_count. The order is that of a
 * binary heap, so the timers that expire soon tend to come first. */
const struct session_timer *session_timers_at(const struct session_timers *timers, size_t position);

/* The details of a session's last renewal. They are reported if the session expires, to help
 * explain why. */
struct session_renewal {
    uint64_t at_ms;
    uint64_t previous_ms; /* the time of the renewal before it, or 0 */
    uint64_t index;       /* The last applied Raft index at the time of the renewal. */
    size_t size;
    char sender[]; /* `size` opaque bytes that identify who sent the renewal. */
};
/* Records a renewal with a copy of `sender`, replacing the previous record. The session must have a
 * timer. If memory runs out, the timer is left without a renewal record. */
void session_timers_renewed(struct session_timers *timers, const struct uuid *id, uint64_t now_ms,
                            uint64_t index, struct slice sender);

/* Returns when the next timer expires, or UINT64_MAX if there are no timers. */
uint64_t session_timers_next_ms(const struct session_timers *timers);
/* Removes one timer that has expired at `now_ms` and stores its session's id in `*id`. Returns
 * false if none has expired. */
bool session_timers_expire(struct session_timers *timers, uint64_t now_ms, struct uuid *id);
/* Sets a session's timer to expire at `due_ms`, and creates the timer if necessary. Returns 0, or
 * STORE_ENOMEM without changing anything. */
int session_timers_retry(struct session_timers *timers, const struct uuid *id, uint64_t due_ms);
/* Postpones all timers by `gap_ms`. The leader uses this to make up for time in which clients could
 * not renew their sessions, for example because its process was paused. Cannot fail. */
void session_timers_extend(struct session_timers *timers, uint64_t gap_ms);
/* Returns the number of timers. */
size_t session_timers_count(const struct session_timers *timers);

#endif
