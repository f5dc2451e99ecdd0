#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_SIZE_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_SIZE_H

/* The rule by which autopilot and leave_on_terminate remove voters. Operators are exempt. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* The removal of all dead voters, or of one voter that is stopping. */
struct consensus_removal {
    bool dead;
    size_t voters;    /* before the removal */
    size_t remaining; /* after the removal */
    size_t running;   /* the remaining voters that run, even if they are stopping too */
    size_t staying;   /* the running voters that are not stopping */
    uint64_t minimum; /* the number of voters that must remain; 0 if none is set */
};

/* Returns NULL if the removal is allowed, and otherwise a static text that says why it is not. The
 * rule for dead voters is Consul's canRemoveServers, except that three voters never become two. */
const char *consensus_size_refusal(const struct consensus_removal *removal);

#endif
