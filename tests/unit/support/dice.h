#ifndef TESTS_UNIT_SUPPORT_DICE_H
#define TESTS_UNIT_SUPPORT_DICE_H

/* Gives a test reproducible random numbers. */

#include <stdint.h>
#include <stdlib.h>

static uint64_t seed;

/* Begins the sequence that the environment variable SEED selects, or else the first one. */
static inline void seed_from_environment(void)
{
    const char *chosen = getenv("SEED");

    seed = chosen == NULL ? 1 : strtoull(chosen, NULL, 10);
}

static inline size_t below(size_t end)
{
    seed = seed * UINT64_C(6364136223846793005) + 1;
    return (size_t)(seed >> 33) % end;
}

#endif
