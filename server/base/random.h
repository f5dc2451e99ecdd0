#ifndef SERVER_BASE_RANDOM_H
#define SERVER_BASE_RANDOM_H

/* Cryptographically secure random numbers from the kernel. Any thread may call these functions. */

#include <stddef.h>

#include "kv/util/uuid.h"

/* Fills `out` with `size` random bytes. It cannot fail, but may block early in the machine's
 * boot. */
void random_bytes(void *out, size_t size);
/* Returns a new random UUID. As in Consul, all 128 bits are random, without the fixed bits of a
 * version 4 UUID. */
struct uuid random_uuid(void);

#endif
