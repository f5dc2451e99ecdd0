#ifndef SERVER_AGENT_AGENT_STORE_H
#define SERVER_AGENT_AGENT_STORE_H

/* Saves the services and checks that clients register, so that they survive a restart. Each object
 * is one JSON file in data_dir/services or data_dir/checks. The file is written under a temporary
 * name, synced and renamed. The last status of each TTL check goes to data_dir/check-states. Those
 * files are not synced, because they are rewritten often and losing one is acceptable.
 *
 * Writes run on libuv's thread pool, one at a time and in the order of the calls, so the event loop
 * never waits for the disk. */

#include <jansson.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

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

/* Creates the three directories under `data_dir` if necessary. Returns AGENT_OK and stores a handle
 * in `out`, which the caller frees with agent_store_free(). Returns AGENT_EINTERNAL and fills `err`
 * on failure. `on_written`, if not NULL, is called on the event loop after each write or removal,
 * even a failed one. */
int agent_store_new(uv_loop_t *loop, const char *data_dir, void (*on_written)(void *context),
                    void *context, struct agent_store **out, struct errmsg *err);
/* Frees the store once its pending writes have finished, so the event loop must keep running.
 * `on_written` is not called again. Accepts NULL. */
void agent_store_free(struct agent_store *store);

/* Reads the files of one directory in name order and passes each document to `visit`, which borrows
 * it. Invalid files are logged and skipped. Files that Consul wrote are translated and renamed.
 * This function blocks and is meant for startup.
 *
 * Returns AGENT_EINTERNAL and fills `err` if the directory cannot be read. Ignoring this error
 * would be harmful: an agent that starts without its saved registrations removes them all from the
 * catalog. */
int agent_store_load(struct agent_store *store, enum agent_store_directory directory,
                     void (*visit)(void *context, const json_t *document), void *context,
                     struct errmsg *err);

/* Queues a write of `document` for the object `id`. Both are borrowed for the call. The write
 * replaces any queued operation on the same object that has not started. If the write fails or the
 * queue is full, an error is logged and the change is lost at the next restart. */
void agent_store_put(struct agent_store *store, enum agent_store_directory directory,
                     struct slice id, const json_t *document);
/* Queues the removal of the file for the object `id`, which is borrowed for the call. Queueing and
 * errors work as in agent_store_put(). A missing file is not an error. */
void agent_store_remove(struct agent_store *store, enum agent_store_directory directory,
                        struct slice id);
/* Returns the number of writes and removals queued since startup. */
uint64_t agent_store_queued(const struct agent_store *store);
/* Returns the number of writes and removals that have finished, successfully or not. Operations
 * finish in the order in which they were queued. To wait for an operation, call
 * agent_store_queued() after queueing it, and wait until this count reaches that value. */
uint64_t agent_store_written(const struct agent_store *store);

#endif
