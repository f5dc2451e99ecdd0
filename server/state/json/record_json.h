#ifndef SERVER_STATE_JSON_RECORD_JSON_H
#define SERVER_STATE_JSON_RECORD_JSON_H

/* Writes KV entries, coordinates and the autopilot configuration as JSON. Each function appends to
 * `out`, and sets `out->failed` if memory runs out. */

#include "kv/kv.h"
#include "kv/util/buffer.h"
#include "server/state/tables/autopilot.h"
#include "server/state/tables/coordinate.h"

/* Appends the member `name` with a duration in Go's format, such as "1m30s". */
void json_member_duration(struct buffer *out, const char *name, int64_t ns);

/* Appends a KV entry as a JSON object in Consul's format. */
void record_json_kv_entry(struct buffer *out, const struct kv_entry *entry);

/* Appends the autopilot configuration as a JSON object in Consul's format. */
void record_json_autopilot(struct buffer *out, struct autopilot_config config);

/* Appends the member "Coord":{...}. */
void record_json_coord(struct buffer *out, const struct coordinate *coordinate);
/* Appends {"Node":...,"Segment":"","Coord":{...}}, which is also the body format of
 * /v1/coordinate/update. */
void record_json_coordinate(struct buffer *out, const struct coordinate *coordinate);

#endif
