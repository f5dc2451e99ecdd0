#ifndef SERVER_CONSUL_RECORDS_RECORD_PACK_H
#define SERVER_CONSUL_RECORDS_RECORD_PACK_H

/* Converts records between Consul's two encodings: JSON in the HTTP API, and MessagePack in RPC and
 * snapshots. Both use the same field names, but they encode bytes, times and durations differently.
 * The formats are taken from the recordings in tests/wire. */

#include "kv/util/buffer.h"

enum { RECORD_DEPTH_MAX = 32 }; /* Maximum nesting of a record's lists and maps. */

/* Converts an untrusted MessagePack value to JSON and appends it to `out`. Record fields with a
 * zero value are omitted, because Consul sends every field that its version knows, whether or not
 * it is set. Empty lists and empty user-defined maps are retained. Returns false if the value is
 * malformed or nested too deeply, or if memory runs out; `out` may then hold partial output. */
bool record_to_json(struct buffer *out, struct slice packed);
/* Like record_to_json, but writes the JSON that Consul's HTTP API gives for the record: fields with
 * a zero value stay unless Consul omits them, and durations are text. `name` is the member of the
 * RPC reply that holds the value, such as "Nodes". */
bool record_to_api_json(struct buffer *out, struct slice packed, const char *name);
/* Converts JSON to one MessagePack value and appends it to `out`. The JSON must have been written
 * by Proconsul and must not contain whitespace between tokens. Returns false if it is malformed or
 * nested too deeply, or if memory runs out; `out` may then hold partial output. */
bool record_from_json(struct buffer *out, struct slice json);

#endif
