#ifndef SERVER_BASE_FILE_QUEUE_H
#define SERVER_BASE_FILE_QUEUE_H

/* Runs file operations on a worker thread, so that the event loop never waits for a file system.
 * Jobs run one at a time and in order, so a stalled disk occupies only one thread of libuv's pool.
 * All functions must be called on the event loop. */

#include <stdbool.h>
#include <sys/queue.h>
#include <uv.h>

#include "kv/util/slice.h"
#include "server/base/log.h"

struct file_queue;

/* A job, which its owner embeds as the first member of a larger struct. */
struct file_job {
    void (*run)(struct file_job *job);  /* called on a worker thread */
    void (*done)(struct file_job *job); /* called on the event loop afterwards; may free the job */
    STAILQ_ENTRY(file_job) entry;
};

/* Returns an owned queue, or NULL if memory runs out. Failed changes are logged at `level` under
 * `module`, which must be a static string. */
struct file_queue *file_queue_new(uv_loop_t *loop, enum log_level level, const char *module);
/* Frees the queue once its remaining jobs have run. Accepts NULL. */
void file_queue_free(struct file_queue *queue);
/* Returns whether any job is waiting or running. */
bool file_queue_busy(const struct file_queue *queue);

/* Queues `job`, which must stay valid until its `done` callback. The caller limits their number. */
void file_queue_submit(struct file_queue *queue, struct file_job *job);

/* Queues a durable file_replace. It supersedes a waiting change of the same file, which limits the
 * queue's length. `directory`, `name` and `content` are copied. If `failed` is not NULL, it is set
 * to the outcome, and must stay valid while the queue is busy. */
void file_queue_replace(struct file_queue *queue, const char *directory, const char *name,
                        struct slice content, bool *failed);
/* Queues the removal of a file, which need not exist. The removal is not synced. */
void file_queue_remove(struct file_queue *queue, const char *directory, const char *name);

#endif
