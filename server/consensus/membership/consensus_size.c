/* Decides whether a site may lose voters without an operator's request. */

#include "server/consensus/membership/consensus_size.h"

/* The site shrinks only towards an odd number. The even number below it needs the same majority, so
 * that step would gain nothing, and a removed server returns without its vote. */
bool consensus_size_may_shrink(size_t voters, size_t living, uint64_t minimum)
{
    return living > voters / 2 && voters > (living | 1) && voters > minimum;
}

const char *consensus_size_refusal(const struct consensus_removal *removal)
{
    if (removal->minimum == 0) {
        return "the intended number of servers is unknown; set bootstrap_expect, or run `proconsul "
               "operator autopilot set-config -min-quorum=N`";
    }
    if (removal->remaining < removal->minimum) {
        return "the site has no surplus voter";
    }
    if (removal->remaining == 2) {
        return "the site has no surplus voter, because it needs three to survive a failure";
    }
    if (removal->running <= removal->remaining / 2 || removal->staying == 0) {
        return "too few of the other voters keep running";
    }
    return NULL;
}
