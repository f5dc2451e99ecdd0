#ifndef SERVER_CONSENSUS_CONSENSUS_CLOCK_H
#define SERVER_CONSENSUS_CONSENSUS_CLOCK_H

/* The current time, for decisions that an outdated time would make unsafe. */

#include "server/consensus/consensus.h"
#include "server/consensus/storage/consensus_disk.h"

/* Starts to measure the time that the machine spends suspended. */
void consensus_clock_init(struct consensus *consensus);
/* Refreshes the cached time and returns it. Use this function where an outdated time would be
 * unsafe, as for leases, votes and the detection of pauses. */
uint64_t consensus_clock_ms(struct consensus *consensus);
/* Reports the time between two readings of the clock, during which a write was unfinished. A long
 * gap says nothing about the disk, and is left out of the sync time. Cannot fail. */
void consensus_sync_note_gap(struct consensus_sync_window *window, uint64_t gap_us);
/* Sends the leader's wall clock to server `to`, or to all if that is 0. A follower does nothing. */
void consensus_clock_announce(struct consensus *consensus, raft_id to);
/* Handles a MESSAGE_CLOCK from server `from`. */
void consensus_on_clock(struct consensus *consensus, raft_id from, struct slice payload);
/* Makes a leader note in the journal that its wall clock has been set, or differs from the previous
 * leader's. A difference between two entries' times is then no duration. */
void consensus_clock_sweep(struct consensus *consensus);

#endif
