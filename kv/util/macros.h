#ifndef KV_UTIL_MACROS_H
#define KV_UTIL_MACROS_H

/* Macros for arrays, embedded structs and declarations. */

#include <stddef.h>

/* The number of elements of an array. The compiler warns if `array` is a pointer. */
#define ARRAY_COUNT(array) (sizeof(array) / sizeof((array)[0]))

/* Returns the struct of `type` whose `member` is at `pointer`, which must not be NULL. */
#define CONTAINER_OF(pointer, type, member)                                                        \
    ((type *)(void *)((char *)(pointer) - offsetof(type, member)))

/* Marks a function whose result must be used. GCC does not even accept a cast to void. */
#define MUST_CHECK __attribute__((warn_unused_result))

#endif
