#ifndef SERVER_BASE_FILE_QUEUE_H
#define SERVER_BASE_FILE_QUEUE_H

/* Runs file operations on a worker thread, so that the event loop never waits for a file system.
 * Jobs run one at a time and in order, so a stalled disk occupies only one thread of libuv's pool.
 * A change of a file that fails is repeated until it succeeds or a newer one replaces it.
 * All functions must be called on the event loop. */

#include <stdbool.h>
#include <sys/queue.h>
#include <uv.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/base/log.h"

struct file_queue;

/* A job, which its owner embeds as the first member of a larger struct. */
struct file_job {
    void (*run)(struct file_job *job);  /* called on a worker thread */
    void (*done)(struct file_job *job); /* called on the event loop afterwards; may free the job */
    TAILQ_ENTRY(file_job) entry;
};

/* Returns an owned queue, or NULL if memory runs out. Failed changes are logged at `level` under
 * `module`, which must be a static string. */
struct file_queue *file_queue_new(uv_loop_t *loop, enum log_level level, const char *module);
/* Frees the queue once its remaining jobs have run. Failed changes get one more attempt. Accepts
 * NULL. */
void file_queue_free(struct file_queue *queue);
/* Returns whether any job is waiting or running. */
bool file_queue_busy(const struct file_queue *queue);
/* Returns whether one job has been running for `limit_ms` or longer. */
bool file_queue_stalled(const struct file_queue *queue, uint64_t limit_ms);
/* Sets a function that is called after each job, until file_queue_free. */
void file_queue_watch(struct file_queue *queue, void (*on_done)(void *context), void *context);
/* Return the number of jobs that have been queued, and that have run with or without success. A job
 * has run when the second number reaches the value that the first had after its submission. */
uint64_t file_queue_queued(const struct file_queue *queue);
uint64_t file_queue_finished(const struct file_queue *queue);

/* Logs and remembers a problem with a file that no repetition will solve. */
void file_queue_report(struct file_queue *queue, const char *path, const char *problem);
/* Returns the latest error if a change is failing, or else NULL. It is valid until the next job
 * ends. */
const char *file_queue_failure(const struct file_queue *queue);
/* Returns true and fills `out` if a change is failing, or if a problem has been reported. */
bool file_queue_problem(const struct file_queue *queue, struct errmsg *out);

/* Queues `job`, which must stay valid until its `done` callback. The caller limits their number. */
void file_queue_submit(struct file_queue *queue, struct file_job *job);

/* Queues a durable file_replace. A missing `directory` is created for the next attempt. It
 * supersedes a waiting change of the same file. `directory`, `name` and `content` are copied. */
void file_queue_replace(struct file_queue *queue, const char *directory, const char *name,
                        struct slice content);
/* Like file_queue_replace, but without a sync. If the write fails, it removes the old file. */
void file_queue_replace_unsynced(struct file_queue *queue, const char *directory, const char *name,
                                 struct slice content);
/* Queues the durable removal of a file, which need not exist. */
void file_queue_remove(struct file_queue *queue, const char *directory, const char *name);

/* Closes an unlinked file on a worker thread, because freeing its disk space may take a while.
 * It needs no queue. Errors are ignored. Accepts -1. */
void file_close_later(uv_loop_t *loop, int fd);

#endif
