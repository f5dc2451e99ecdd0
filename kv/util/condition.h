#ifndef KV_UTIL_CONDITION_H
#define KV_UTIL_CONDITION_H

/* Condition variables whose timeouts are not affected by changes of the wall clock. */

#include <pthread.h>
#include <time.h>

/* Initializes `condition` for use with condition_deadline. This cannot fail on Linux. */
static inline void condition_init(pthread_cond_t *condition)
{
    pthread_condattr_t attributes;

    (void)pthread_condattr_init(&attributes);
    (void)pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC);
    (void)pthread_cond_init(condition, &attributes);
    (void)pthread_condattr_destroy(&attributes);
}

/* Returns the argument for pthread_cond_timedwait that is `timeout_ms` in the future. */
static inline struct timespec condition_deadline(long timeout_ms)
{
    struct timespec until;

    (void)clock_gettime(CLOCK_MONOTONIC, &until); /* This cannot fail for this clock. */
    until.tv_nsec += timeout_ms % 1000 * 1000000;
    until.tv_sec += timeout_ms / 1000 + until.tv_nsec / 1000000000;
    until.tv_nsec %= 1000000000;
    return until;
}

#endif
