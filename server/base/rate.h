#ifndef SERVER_BASE_RATE_H
#define SERVER_BASE_RATE_H

/* A token bucket rate limiter. The bucket holds up to `burst` tokens and gains `per_second` tokens
 * each second. Each event takes one token. */

#include <stdbool.h>
#include <stdint.h>

struct rate {
    bool limited;
    double per_second; /* must not be negative */
    uint32_t burst;
};

/* The state of one bucket. A zeroed bucket is full. */
struct rate_bucket {
    double tokens;
    uint64_t at_ns; /* monotonic time when `tokens` was updated; 0 if the bucket is unused */
};

/* Takes a token at the monotonic time `now_ns`. Returns false if none is available, which means
 * that the event exceeds the rate. Always succeeds if `rate->limited` is false. */
bool rate_take(struct rate_bucket *bucket, const struct rate *rate, uint64_t now_ns);

/* Returns the fraction of the burst that is used up at the monotonic time `now_ns`, from 0 to 1. It
 * is 0 if `rate->limited` is false or the bucket is unused. */
double rate_used(const struct rate_bucket *bucket, const struct rate *rate, uint64_t now_ns);

/* Puts a token back into the bucket. Call it if the event for which the token was taken did not
 * happen. */
static inline void rate_refund(struct rate_bucket *bucket)
{
    bucket->tokens += 1; /* The next rate_take caps the tokens at `burst`. */
}

#endif
