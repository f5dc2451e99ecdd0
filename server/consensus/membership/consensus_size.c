/* Decides whether a site may lose voters without an operator's request. */

#include "server/consensus/membership/consensus_size.h"

enum { SIZE_TOLERANT_VOTERS = 3 }; /* the smallest site that survives the failure of a server */

const char *consensus_size_refusal(const struct consensus_removal *removal)
{
    if (!removal->dead && removal->minimum == 0) {
        return "the intended number of servers is unknown; set bootstrap_expect, or run `proconsul "
               "operator autopilot set-config -min-quorum=N`";
    }
    if (removal->remaining < removal->minimum) {
        return "the site has no surplus voter";
    }
    /* Two voters need the same majority as three, and a removed server returns without its vote. */
    if (removal->voters >= SIZE_TOLERANT_VOTERS && removal->remaining < SIZE_TOLERANT_VOTERS) {
        return "the site has no surplus voter, because it needs three to survive a failure";
    }
    if (removal->dead && removal->remaining <= removal->voters / 2) {
        return "the dead voters are not a minority";
    }
    if (removal->running <= removal->remaining / 2 || removal->staying == 0) {
        return "too few of the other voters keep running";
    }
    return NULL;
}
