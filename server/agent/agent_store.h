#ifndef SERVER_AGENT_AGENT_STORE_H
#define SERVER_AGENT_AGENT_STORE_H

/* Saves the services and checks that clients register, so that they survive a restart. Each object
 * is one JSON file in data_dir/services or data_dir/checks. The file is written under a temporary
 * name, synced and renamed. The last status of each TTL check goes to data_dir/check-states, and so
 * does the Patroni cluster that has responded to a check. */

#include <jansson.h>
#include <uv.h>

#include "kv/util/slice.h"
#include "server/base/file_queue.h"

enum agent_store_directory { AGENT_STORE_SERVICES, AGENT_STORE_CHECKS, AGENT_STORE_STATES };
enum {
    /* Maximum size of a saved service or check. A request body has at most 1 MiB, but it can grow
     * when it is encoded again, because a short number such as 1e99 becomes 23 characters. */
    AGENT_STORE_FILE_BYTES_MAX = 8 * 1024 * 1024,
    /* Maximum number of files loaded from each directory of saved services, checks or check
     * states. */
    AGENT_STORE_FILES_MAX = 32768,
};

struct agent_store;

/* Creates the three directories under `data_dir` if necessary. Returns an owned store, or NULL if
 * memory runs out. */
struct agent_store *agent_store_new(uv_loop_t *loop, const char *data_dir);
/* Frees the store once its pending writes have finished, so the event loop must keep running.
 * Accepts NULL. */
void agent_store_free(struct agent_store *store);

/* Reads the files of one directory in name order and passes each document to `visit`, which borrows
 * it. Invalid files are reported and skipped. Files that Consul wrote are translated and renamed.
 * This function blocks and is meant for startup. */
void agent_store_load(struct agent_store *store, enum agent_store_directory directory,
                      void (*visit)(void *context, const json_t *document), void *context);

/* Queues a write of `document` for the object `id`. Both are borrowed for the call. */
void agent_store_put(struct agent_store *store, enum agent_store_directory directory,
                     struct slice id, const json_t *document);
/* Like agent_store_put, for the status of a TTL check. The file is not synced, because it is
 * rewritten often and losing it is acceptable. */
void agent_store_put_status(struct agent_store *store, struct slice id, const json_t *document);
/* Queues the removal of the file for the object `id`, which is borrowed for the call. A missing
 * file is not an error. */
void agent_store_remove(struct agent_store *store, enum agent_store_directory directory,
                        struct slice id);
/* Returns whether files in the directory can be replaced. This blocks, and is meant for startup. */
bool agent_store_is_writable(const struct agent_store *store, enum agent_store_directory directory);
/* Returns the queue that writes the files. The store owns it. */
struct file_queue *agent_store_queue(const struct agent_store *store);

#endif
