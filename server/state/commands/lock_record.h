#ifndef SERVER_STATE_COMMANDS_LOCK_RECORD_H
#define SERVER_STATE_COMMANDS_LOCK_RECORD_H

/* The encoding of a lock's trust, for the encoders of commands and of transactions. A lock has no
 * compare-and-set index, so its trust takes the place of that field. */

#include "server/state/primary/primary_write.h"

#define LOCK_RECORD_UNTRUSTED UINT64_MAX
#define LOCK_RECORD_TRUSTED_LOCALLY (UINT64_MAX - 1)

/* Returns the number that stands for `trust` in the log. */
static inline uint64_t lock_trust_encode(enum lock_trust trust)
{
    if (trust == LOCK_UNTRUSTED) {
        return LOCK_RECORD_UNTRUSTED;
    }
    if (trust == LOCK_TRUSTED_LOCALLY) {
        return LOCK_RECORD_TRUSTED_LOCALLY;
    }
    return 0;
}

/* Reverses lock_trust_encode. Every other number stands for LOCK_TRUSTED. */
static inline enum lock_trust lock_trust_decode(uint64_t number)
{
    if (number == LOCK_RECORD_UNTRUSTED) {
        return LOCK_UNTRUSTED;
    }
    if (number == LOCK_RECORD_TRUSTED_LOCALLY) {
        return LOCK_TRUSTED_LOCALLY;
    }
    return LOCK_TRUSTED;
}

#endif
