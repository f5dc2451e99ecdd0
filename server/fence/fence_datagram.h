#ifndef SERVER_FENCE_FENCE_DATAGRAM_H
#define SERVER_FENCE_FENCE_DATAGRAM_H

/* The datagrams between the fences of a cluster. The integers are little-endian:
 *
 *   "PCFN", u8 version, u8 kind, u64 from, u64 to, u64 tenure, u64 stamp_ms, u32 delay_ms
 *
 * A signature follows. It is the HMAC-SHA256 of the earlier bytes, followed by the cluster's
 * prefix. Only one thread may call these functions. */

#include "kv/util/buffer.h"
#include "server/fence/fence_file.h"
#include "server/fence/fence_rule.h"

enum { FENCE_DATAGRAM_BYTES = 74 };

/* Replaces the contents of `out` with the datagram. Sets out->failed if memory runs out. */
void fence_datagram_encode(const struct fence_file *file, const struct fence_message *message,
                           struct buffer *out);

enum fence_datagram_result {
    FENCE_DATAGRAM_OK,
    FENCE_DATAGRAM_FOREIGN,   /* It is not from a fence of this version. */
    FENCE_DATAGRAM_WRONG_KEY, /* or another prefix */
};
/* Accepts any bytes. Sets `*out` only if the result is FENCE_DATAGRAM_OK. */
enum fence_datagram_result fence_datagram_decode(const struct fence_file *file, struct slice bytes,
                                                 struct fence_message *out);

#endif
