#ifndef KV_UTIL_UNITS_H
#define KV_UTIL_UNITS_H

/* Factors between units of time. They have 64 bits, so that a product with a 32-bit number cannot
 * overflow. */

#include <stdint.h>

#define NS_PER_US INT64_C(1000)
#define NS_PER_MS INT64_C(1000000)
#define NS_PER_S INT64_C(1000000000)
#define US_PER_S INT64_C(1000000)
#define MS_PER_S INT64_C(1000)

#endif
