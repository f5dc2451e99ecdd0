#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_SIZE_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_SIZE_H

/* The rules by which autopilot and leave_on_terminate shrink a site. Operators are exempt. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Returns whether one dead voter may be removed, if `living` of the `voters` are not dead.
 * `minimum` is the number of voters that must remain, or 0. */
bool consensus_size_may_shrink(size_t voters, size_t living, uint64_t minimum);

/* The removal of one voter that is stopping. */
struct consensus_removal {
    size_t remaining; /* the voters after the removal */
    size_t running;   /* the remaining voters that run, even if they are stopping too */
    size_t staying;   /* the running voters that are not stopping */
    uint64_t minimum; /* the number of voters that must remain; 0 if none is set */
};

/* Returns NULL if the removal is allowed, and otherwise a static text that says why it is not. */
const char *consensus_size_refusal(const struct consensus_removal *removal);

#endif
