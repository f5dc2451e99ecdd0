/* Runs file operations in order on libuv's thread pool. */

#include "server/base/file_queue.h"

#include <assert.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "server/base/file.h"

struct file_queue {
    uv_loop_t *loop;
    enum log_level level;
    const char *module;
    uv_work_t work;
    struct file_job *running; /* belongs to the worker thread; NULL if the queue is idle */
    STAILQ_HEAD(, file_job) waiting;
    bool orphaned; /* file_queue_free has been called */
};

/* A job that replaces or removes a file. */
struct file_change {
    struct file_job job;
    const struct file_queue *queue;
    char path[PATH_MAX];
    size_t name_offset; /* where the file's name begins in `path` */
    bool removes;
    bool *failed;
    int error;
    size_t size;
    char content[];
};

/* --- jobs --- */

static void queue_start_next(struct file_queue *queue);

static void queue_on_work(uv_work_t *work)
{
    const struct file_queue *queue = work->data;

    queue->running->run(queue->running);
}

static void queue_on_done(uv_work_t *work, int status)
{
    struct file_queue *queue = work->data;

    (void)status; /* The work is never cancelled. */
    queue->running->done(queue->running);
    queue->running = NULL;
    queue_start_next(queue);
}

static void queue_start_next(struct file_queue *queue)
{
    if (queue->running != NULL) {
        return;
    }
    queue->running = STAILQ_FIRST(&queue->waiting);
    if (queue->running != NULL) {
        STAILQ_REMOVE_HEAD(&queue->waiting, entry);
        /* This fails only for a missing callback. */
        (void)uv_queue_work(queue->loop, &queue->work, queue_on_work, queue_on_done);
    } else if (queue->orphaned) {
        free(queue);
    }
}

struct file_queue *file_queue_new(uv_loop_t *loop, enum log_level level, const char *module)
{
    struct file_queue *queue = malloc(sizeof(*queue));

    if (queue != NULL) {
        *queue =
            (struct file_queue){.loop = loop, .level = level, .module = module, .work.data = queue};
        STAILQ_INIT(&queue->waiting);
    }
    return queue;
}

void file_queue_free(struct file_queue *queue)
{
    if (queue != NULL) {
        queue->orphaned = true;
        queue_start_next(queue);
    }
}

bool file_queue_busy(const struct file_queue *queue)
{
    return queue->running != NULL;
}

void file_queue_submit(struct file_queue *queue, struct file_job *job)
{
    assert(!queue->orphaned);
    STAILQ_INSERT_TAIL(&queue->waiting, job, entry);
    queue_start_next(queue);
}

/* --- replacing and removing files --- */

static void change_run(struct file_job *job)
{
    struct file_change *change = (struct file_change *)job;
    char directory[PATH_MAX];

    if (change->removes) {
        change->error = unlink(change->path) == 0 || errno == ENOENT ? 0 : errno;
        return;
    }
    (void)snprintf(directory, sizeof(directory), "%.*s", (int)change->name_offset - 1,
                   change->path);
    change->error = file_replace(directory, change->path + change->name_offset,
                                 slice_from(change->content, change->size), true);
}

static void change_done(struct file_job *job)
{
    struct file_change *change = (struct file_change *)job;

    if (change->error != 0) {
        log_write(change->queue->level, change->queue->module, "cannot %s %s: %s",
                  change->removes ? "remove" : "write", change->path, strerror(change->error));
    }
    if (change->failed != NULL) {
        *change->failed = change->error != 0;
    }
    free(change);
}

/* Drops the waiting change of the file at `path`, if there is one. */
static void change_supersede(struct file_queue *queue, const char *path)
{
    for (struct file_job *job = STAILQ_FIRST(&queue->waiting); job != NULL;
         job = STAILQ_NEXT(job, entry)) {
        if (job->run == change_run && strcmp(((struct file_change *)job)->path, path) == 0) {
            STAILQ_REMOVE(&queue->waiting, job, file_job, entry);
            free(job);
            return;
        }
    }
}

/* Queues a change. A NULL `content` removes the file. */
static void change_submit(struct file_queue *queue, const char *directory, const char *name,
                          const struct slice *content, bool *failed)
{
    const size_t size = content != NULL ? content->size : 0;
    struct file_change *change = calloc(1, sizeof(*change) + size);

    if (change == NULL || snprintf(change->path, PATH_MAX, "%s/%s", directory, name) >= PATH_MAX) {
        log_write(queue->level, queue->module, "cannot change %s/%s: %s", directory, name,
                  strerror(change == NULL ? ENOMEM : ENAMETOOLONG));
        if (failed != NULL) {
            *failed = true;
        }
        free(change);
        return;
    }
    change->job = (struct file_job){.run = change_run, .done = change_done};
    change->queue = queue;
    change->name_offset = strlen(directory) + 1;
    change->removes = content == NULL;
    change->failed = failed;
    change->size = size;
    if (size > 0) {
        memcpy(change->content, content->data, size);
    }
    change_supersede(queue, change->path);
    file_queue_submit(queue, &change->job);
}

void file_queue_replace(struct file_queue *queue, const char *directory, const char *name,
                        struct slice content, bool *failed)
{
    change_submit(queue, directory, name, &content, failed);
}

void file_queue_remove(struct file_queue *queue, const char *directory, const char *name)
{
    change_submit(queue, directory, name, NULL, NULL);
}
