#ifndef SERVER_DIAGNOSTICS_PATRONI_PATRONI_HISTORY_H
#define SERVER_DIAGNOSTICS_PATRONI_PATRONI_HISTORY_H

/* Remembers the recent values of a Patroni cluster's keys. Their current values cannot show that a
 * replica has stalled, or that two hosts use one name. Each server keeps its own history in memory.
 * Times are on the clock of patroni_index_tick. The functions borrow their arguments. */

#include "kv/kv.h"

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
};

/* A zeroed history is empty. */
struct patroni_history {
    struct patroni_position positions[PATRONI_HISTORY_POSITIONS]; /* the latest first */
    struct patroni_member_history members[PATRONI_HISTORY_MEMBERS];
};

/* Records the key "status", unless its position is unchanged. */
void patroni_history_add_status(struct patroni_history *history, const struct kv_entry *entry,
                                uint64_t now_ms);
/* Records a write of a member key. A full history drops the member that has written least recently.
 */
void patroni_history_add_member(struct patroni_history *history, struct slice name,
                                const struct kv_entry *entry, uint64_t now_ms);
/* Returns a member's history, which is zeroed if there is none. `history` may be NULL. */
struct patroni_member_history patroni_history_of(const struct patroni_history *history,
                                                 struct slice name);

#endif
