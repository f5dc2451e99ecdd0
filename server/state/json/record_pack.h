#ifndef SERVER_STATE_JSON_RECORD_PACK_H
#define SERVER_STATE_JSON_RECORD_PACK_H

/* Converts records between Consul's two encodings: JSON in the HTTP API, and MessagePack in RPC and
 * snapshots. Both use the same field names, but they encode bytes, times and durations differently.
 * The formats are taken from the recordings in tests/conformance/wire. */

#include "kv/util/buffer.h"

enum { RECORD_DEPTH_MAX = 32 }; /* Maximum nesting of a record's lists and maps. */

/* Converts an untrusted MessagePack value to JSON and appends it to `out`. Record fields with a
 * zero value are omitted, because Consul sends every field that its version knows, whether or not
 * it is set. Known lists and user-defined maps are retained even if they are empty. Returns false
 * if the value is malformed or nested too deeply, or if memory runs out; `out` may then hold
 * partial output. */
bool record_to_json(struct buffer *out, struct slice packed);
/* Like record_to_json, but writes the JSON that Consul's HTTP API gives for the record: fields with
 * a zero value stay unless Consul omits them, and durations are text. `name` is the member of the
 * RPC reply that holds the value, such as "Nodes". */
bool record_to_api_json(struct buffer *out, struct slice packed, const char *name);
/* Converts JSON to one MessagePack value and appends it to `out`. The JSON must have been written
 * by Proconsul and must not contain whitespace between tokens. Returns false if it is malformed or
 * nested too deeply, or if memory runs out; `out` may then hold partial output. */
bool record_from_json(struct buffer *out, struct slice json);

/* The state of a conversion like record_from_json whose input arrives in parts. It starts zeroed
 * and owns no memory. All members are private. */
struct record_packer {
    struct record_container {
        size_t start; /* The result of pack_open. */
        uint32_t count;
        uint8_t form;
        bool map;
    } open[RECORD_DEPTH_MAX + 1];
    size_t scanned; /* How much of an incomplete string is known not to contain its end. */
    uint8_t depth;
    uint8_t expects;
    uint8_t form; /* Of the next value. */
};
/* Converts the complete tokens at the start of `*json`, and removes them from that slice. The next
 * call must pass what remains, followed by the next part, and the same `out`. `last` means that no
 * part follows. Returns false in the same cases as record_from_json. */
bool record_packer_feed(struct record_packer *packer, struct buffer *out, struct slice *json,
                        bool last);

#endif
