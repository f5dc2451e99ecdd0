#ifndef SERVER_API_CONSUL_MIGRATE_SNAPSHOT_RELAY_H
#define SERVER_API_CONSUL_MIGRATE_SNAPSHOT_RELAY_H

/* Downloads a snapshot from one server into an unlinked file, and uploads it to another. Only a few
 * chunks are in memory, and a worker thread reads and writes the file. */

#include <uv.h>

#include "server/cluster/forward/upstream.h"

struct snapshot_relay;

/* Returns an owned relay, or NULL if memory runs out. Its file is created in `directory`, which
 * must outlive the event loop, and is limited by archive_file_bytes_max. `done` receives the result
 * of each request, and must not free the relay. */
struct snapshot_relay *snapshot_relay_new(uv_loop_t *loop, const char *directory,
                                          upstream_done done, void *context);
/* Sends a request with the method, target and token of `request`, and without a timeout. The first
 * request must be a GET, whose response goes to the file if its status is 200. Each later one has
 * the file as its body, and may begin once the previous one is done. `upstream` is borrowed until
 * then. Returns false without calling `done` if memory runs out. */
bool snapshot_relay_send(struct snapshot_relay *relay, struct upstream *upstream,
                         const struct upstream_request *request);
/* Abandons a request in progress without calling `done`, and deletes the file. Accepts NULL. */
void snapshot_relay_free(struct snapshot_relay *relay);

#endif
