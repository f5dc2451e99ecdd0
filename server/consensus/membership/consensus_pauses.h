#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_PAUSES_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_PAUSES_H

/* Measures for how long this server's process has not run lately. The servers report that to each
 * other, so that a leader can tell whether it is worse off than they are. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum {
    CONSENSUS_PAUSES_WINDOW_MS = 60 * 1000, /* A pause counts for this long after its end. */
    CONSENSUS_PAUSES_MAX = 128,             /* more than can end within that time */
    /* A server is starved once it has had this many pauses, and they have lasted this long. */
    CONSENSUS_STARVED_PAUSES = 3,
    CONSENSUS_STARVED_MS = 5 * 1000,
};

/* A ring of the latest pauses. It starts as all zeros. */
struct consensus_pauses {
    struct {
        uint64_t length_ms;
        uint64_t expires_ms;
    } list[CONSENSUS_PAUSES_MAX];
    size_t next;
};

/* Records a pause that has ended at `now_ms`. */
void consensus_pauses_note(struct consensus_pauses *pauses, uint64_t length_ms, uint64_t now_ms);
/* Returns the sum of the pauses that count, but at most CONSENSUS_PAUSES_WINDOW_MS. */
uint16_t consensus_pauses_total_ms(const struct consensus_pauses *pauses, uint64_t now_ms);
/* Returns whether the process is paused again and again. One long pause is not enough. */
bool consensus_pauses_starve(const struct consensus_pauses *pauses, uint64_t now_ms);

#endif
