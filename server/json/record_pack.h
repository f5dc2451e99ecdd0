#ifndef SERVER_JSON_RECORD_PACK_H
#define SERVER_JSON_RECORD_PACK_H

/* Consul has each record in two forms: JSON in the HTTP API, MessagePack in RPC and snapshots. The
 * names are the same; bytes, times and durations are written otherwise. These translate one into
 * the other. Source: tests/wire. */

#include "kv/util/buffer.h"

enum { RECORD_DEPTH_MAX = 32 }; /* of lists and maps within each other */

/* Appends an encoded value, which may be anybody's, as JSON. Members of records that are zero are
 * left out, for Go sends all that its version knows; empty lists and maps stay. False: it is
 * malformed, or too deep. */
bool record_to_json(struct buffer *out, struct slice packed);
/* Appends JSON that this program has written, without blanks, as one encoded value. False: it is
 * too deep, or no such JSON. */
bool record_from_json(struct buffer *out, struct slice json);

#endif
