/* Implements a token bucket rate limiter. */

#include "server/base/rate.h"

#include "kv/util/units.h"

bool rate_take(struct rate_bucket *bucket, const struct rate *rate, uint64_t now_ns)
{
    const double burst = (double)rate->burst;

    if (!rate->limited) {
        bucket->at_ns = 0; /* The bucket starts full if a limit is set later. */
        return true;
    }
    if (bucket->at_ns == 0) {
        bucket->tokens = burst;
    } else {
        bucket->tokens += (double)(now_ns - bucket->at_ns) / NS_PER_S * rate->per_second;
    }
    bucket->at_ns = now_ns;
    if (bucket->tokens > burst) {
        bucket->tokens = burst;
    }
    if (bucket->tokens < 1) {
        return false;
    }
    bucket->tokens -= 1;
    return true;
}
