#ifndef SERVER_BASE_REDACT_H
#define SERVER_BASE_REDACT_H

/* Prepares the names in a client's request for the log. */

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

#define REDACTED "<hidden>" /* as in Consul's log */

enum { REDACT_BYTES_MAX = 512 /* maximum size of a request's URL in the log */ };

/* Appends the borrowed `text` with each UUID replaced, because tokens, sessions and prepared
 * queries have such IDs. It also replaces everything from the start of a site token or of a query
 * string. Blanks, quotes, control characters and bytes beyond ASCII are percent-encoded. It stops
 * once `out` has REDACT_BYTES_MAX bytes. Sets `out->failed` if memory runs out. */
void redact_append(struct buffer *out, struct slice text);
/* Appends all of the borrowed `text`, and replaces only its UUIDs. Sets `out->failed` if memory
 * runs out. */
void redact_uuids(struct buffer *out, struct slice text);

#endif
