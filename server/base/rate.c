/* Implements a token bucket rate limiter. */

#include "server/base/rate.h"

#include "kv/util/units.h"

static double rate_tokens(const struct rate_bucket *bucket, const struct rate *rate,
                          uint64_t now_ns)
{
    const double burst = (double)rate->burst;
    const double gained = (double)(now_ns - bucket->at_ns) / NS_PER_S * rate->per_second;

    if (bucket->at_ns == 0 || bucket->tokens + gained > burst) {
        return burst;
    }
    return bucket->tokens + gained;
}

double rate_used(const struct rate_bucket *bucket, const struct rate *rate, uint64_t now_ns)
{
    if (!rate->limited || rate->burst == 0) {
        return 0;
    }
    return 1 - rate_tokens(bucket, rate, now_ns) / rate->burst;
}

bool rate_take(struct rate_bucket *bucket, const struct rate *rate, uint64_t now_ns)
{
    if (!rate->limited) {
        bucket->at_ns = 0; /* The bucket starts full if a limit is set later. */
        return true;
    }
    bucket->tokens = rate_tokens(bucket, rate, now_ns);
    bucket->at_ns = now_ns;
    if (bucket->tokens < 1) {
        return false;
    }
    bucket->tokens -= 1;
    return true;
}
