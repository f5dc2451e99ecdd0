/* Runs file operations in order on libuv's thread pool. */

#include "server/base/file_queue.h"

#include <assert.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "kv/util/hash.h"
#include "kv/util/hash_table.h"
#include "kv/util/macros.h"
#include "server/base/file.h"
#include "server/base/handle.h"

enum {
    FILE_QUEUE_RETRY_MS = 1000,
    FILE_QUEUE_BYTES_MAX = 32 * 1024 * 1024, /* the memory that all unsaved changes may occupy */
};

TAILQ_HEAD(file_jobs, file_job);

struct file_queue {
    uv_loop_t *loop;
    enum log_level level;
    const char *module;
    uv_work_t work;
    struct file_job *running; /* belongs to the worker thread; NULL if the queue is idle */
    uint64_t running_since_ms;
    struct file_jobs waiting;
    struct file_jobs failed;   /* changes that wait for `retry` */
    uv_timer_t retry;          /* initialized at the first failure, which sets its `data` */
    struct hash_table changes; /* the changes in those two lists, by path */
    size_t change_bytes;
    uint64_t queued, finished;
    void (*on_done)(void *context);
    void *context;
    size_t failing_count;   /* changes with a `last_error` */
    struct errmsg failure;  /* the latest of those errors */
    struct errmsg reported; /* see file_queue_report */
    bool orphaned;          /* file_queue_free has been called */
};

/* A job that replaces or removes a file. */
struct file_change {
    struct file_job job;
    struct file_queue *queue;
    struct hash_link link;
    uint32_t hash;
    bool failed;          /* it is in queue->failed */
    size_t bytes;         /* the size of this allocation */
    size_t name_offset;   /* where the file's name begins in `path` */
    struct slice content; /* stored after `path` */
    bool removes, durable;
    int error;      /* set by the worker thread */
    int last_error; /* of the previous attempt to change this file */
    char path[];
};

/* --- jobs --- */

static void queue_start_next(struct file_queue *queue);
static void change_on_start(struct file_job *job);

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
    queue->finished++;
    queue->running_since_ms = uv_now(queue->loop); /* The callback must not see a stall. */
    if (queue->on_done != NULL && !queue->orphaned) {
        queue->on_done(queue->context);
    }
    queue->running = NULL;
    queue_start_next(queue);
}

static void queue_start_next(struct file_queue *queue)
{
    if (queue->running != NULL) {
        return;
    }
    queue->running = TAILQ_FIRST(&queue->waiting);
    if (queue->running != NULL) {
        TAILQ_REMOVE(&queue->waiting, queue->running, entry);
        change_on_start(queue->running);
        queue->running_since_ms = uv_now(queue->loop);
        /* This fails only for a missing callback. */
        (void)uv_queue_work(queue->loop, &queue->work, queue_on_work, queue_on_done);
    } else if (queue->orphaned && queue->retry.data != NULL) {
        hash_table_deinit(&queue->changes);
        uv_close((uv_handle_t *)&queue->retry, handle_free_data);
    } else if (queue->orphaned) {
        hash_table_deinit(&queue->changes);
        free(queue);
    }
}

static void queue_retry(struct file_queue *queue)
{
    for (struct file_job *job; (job = TAILQ_FIRST(&queue->failed)) != NULL;) {
        TAILQ_REMOVE(&queue->failed, job, entry);
        ((struct file_change *)job)->failed = false;
        file_queue_submit(queue, job);
    }
}

static void queue_on_retry(uv_timer_t *timer)
{
    queue_retry(timer->data);
}

static void queue_retry_later(struct file_queue *queue, struct file_job *job)
{
    TAILQ_INSERT_TAIL(&queue->failed, job, entry);
    if (queue->retry.data == NULL) {
        (void)uv_timer_init(queue->loop, &queue->retry); /* Cannot fail. */
        uv_unref((uv_handle_t *)&queue->retry);
        queue->retry.data = queue;
    }
    if (!uv_is_active((uv_handle_t *)&queue->retry)) {
        (void)uv_timer_start(&queue->retry, queue_on_retry, FILE_QUEUE_RETRY_MS, 0);
    }
}

struct file_queue *file_queue_new(uv_loop_t *loop, enum log_level level, const char *module)
{
    struct file_queue *queue = malloc(sizeof(*queue));

    if (queue != NULL) {
        *queue =
            (struct file_queue){.loop = loop, .level = level, .module = module, .work.data = queue};
        TAILQ_INIT(&queue->waiting);
        TAILQ_INIT(&queue->failed);
    }
    return queue;
}

void file_queue_free(struct file_queue *queue)
{
    if (queue != NULL) {
        queue_retry(queue);
        queue->orphaned = true;
        queue_start_next(queue);
    }
}

bool file_queue_busy(const struct file_queue *queue)
{
    return queue->running != NULL;
}

bool file_queue_stalled(const struct file_queue *queue, uint64_t limit_ms)
{
    return queue->running != NULL && uv_now(queue->loop) >= queue->running_since_ms + limit_ms;
}

void file_queue_watch(struct file_queue *queue, void (*on_done)(void *context), void *context)
{
    queue->on_done = on_done;
    queue->context = context;
}

uint64_t file_queue_queued(const struct file_queue *queue)
{
    return queue->queued;
}

uint64_t file_queue_finished(const struct file_queue *queue)
{
    return queue->finished;
}

void file_queue_submit(struct file_queue *queue, struct file_job *job)
{
    assert(!queue->orphaned);
    queue->queued++;
    TAILQ_INSERT_TAIL(&queue->waiting, job, entry);
    queue_start_next(queue);
}

void file_queue_report(struct file_queue *queue, const char *path, const char *problem)
{
    (void)errmsg_set(&queue->reported, 0, "%.250s: %.250s", path, problem);
    log_write(queue->level, queue->module, "skipping %s", queue->reported.text);
}

const char *file_queue_failure(const struct file_queue *queue)
{
    return queue->failing_count > 0 ? queue->failure.text : NULL;
}

bool file_queue_problem(const struct file_queue *queue, struct errmsg *out)
{
    *out = queue->failing_count > 0 ? queue->failure : queue->reported;
    return out->text[0] != '\0';
}

/* --- replacing and removing files --- */

static void change_run(struct file_job *job)
{
    struct file_change *change = (struct file_change *)job;
    const char *name = change->path + change->name_offset;
    char directory[PATH_MAX];

    (void)snprintf(directory, sizeof(directory), "%.*s", (int)change->name_offset - 1,
                   change->path);
    if (!change->removes) {
        change->error = file_replace(directory, name, change->content, change->durable);
        /* An unsynced file may be missing, but an outdated one would mislead its reader. A full
         * disk still allows the removal. */
        if (change->error != 0 && !change->durable) {
            (void)unlink(change->path);
        }
    } else if (unlink(change->path) == 0) {
        change->error = file_sync_directory(directory);
    } else {
        change->error = errno == ENOENT ? 0 : errno;
    }
    if (change->error == ENOENT && mkdir(directory, 0700) != 0) {
        change->error = errno;
    }
}

static void change_free(struct file_change *change)
{
    change->queue->change_bytes -= change->bytes;
    change->queue->failing_count -= change->last_error != 0;
    free(change);
}

/* Returns the change of the same file that waits for its turn or for a retry, or NULL. */
static struct file_change *change_find(const struct file_change *change)
{
    for (struct hash_link *link = hash_table_find(&change->queue->changes, change->hash);
         link != NULL; link = hash_table_find_next(link)) {
        struct file_change *other = CONTAINER_OF(link, struct file_change, link);

        if (strcmp(other->path, change->path) == 0) {
            return other;
        }
    }
    return NULL;
}

static void change_on_start(struct file_job *job)
{
    if (job->run == change_run) {
        struct file_change *change = (struct file_change *)job;

        hash_table_remove(&change->queue->changes, &change->link);
    }
}

static void change_done(struct file_job *job)
{
    struct file_change *change = (struct file_change *)job;
    struct file_queue *queue = change->queue;

    if (change->error != 0) {
        (void)errmsg_set(&queue->failure, 0, "%.300s: %s", change->path, strerror(change->error));
        if (change->error != change->last_error) {
            log_write(queue->level, queue->module, "cannot %s %s",
                      change->removes ? "remove" : "write", queue->failure.text);
        }
        queue->failing_count += change->last_error == 0;
        change->last_error = change->error;
    }
    if (change->error == 0 || queue->orphaned || change_find(change) != NULL) {
        change_free(change);
    } else {
        change->failed = true;
        hash_table_insert(&queue->changes, &change->link, change->hash);
        queue_retry_later(queue, job);
    }
}

/* Puts `change` in the place of `old`, an older change of its file. */
static void change_supersede(struct file_change *old, struct file_change *change)
{
    struct file_queue *queue = change->queue;
    struct file_jobs *jobs = old->failed ? &queue->failed : &queue->waiting;

    TAILQ_INSERT_AFTER(jobs, &old->job, &change->job, entry);
    TAILQ_REMOVE(jobs, &old->job, entry);
    hash_table_remove(&queue->changes, &old->link);
    change->last_error = old->last_error;
    old->last_error = 0;
    change_free(old);
    if (jobs == &queue->failed) {
        queue_retry(queue);
    }
}

/* Queues a change. A NULL `content` removes the file. */
static void change_submit(struct file_queue *queue, const char *directory, const char *name,
                          const struct slice *content, bool durable)
{
    const size_t size = content != NULL ? content->size : 0;
    const size_t path_bytes = strlen(directory) + strlen(name) + sizeof("/");
    const size_t bytes = sizeof(struct file_change) + path_bytes + size;
    struct file_change *change =
        queue->change_bytes + bytes <= FILE_QUEUE_BYTES_MAX && hash_table_reserve(&queue->changes)
            ? malloc(bytes)
            : NULL;

    if (change == NULL) {
        file_queue_report(queue, name, "too many writes are pending, or memory ran out");
        return;
    }
    *change = (struct file_change){.job = {.run = change_run, .done = change_done},
                                   .queue = queue,
                                   .bytes = bytes,
                                   .name_offset = strlen(directory) + 1,
                                   .content = {.data = change->path + path_bytes, .size = size},
                                   .removes = content == NULL,
                                   .durable = durable};
    (void)snprintf(change->path, path_bytes, "%s/%s", directory, name);
    if (size > 0) {
        memcpy(change->path + path_bytes, content->data, size);
    }
    queue->change_bytes += bytes;
    /* The seed differs from run to run, so that a client cannot choose names that collide. */
    change->hash =
        (uint32_t)(hash_slice(HASH_INITIAL ^ (uintptr_t)queue, slice_from_text(change->path)) >>
                   16);
    struct file_change *old = change_find(change);

    hash_table_insert(&queue->changes, &change->link, change->hash);
    if (old != NULL) {
        change_supersede(old, change);
    } else {
        file_queue_submit(queue, &change->job);
    }
}

void file_queue_replace(struct file_queue *queue, const char *directory, const char *name,
                        struct slice content)
{
    change_submit(queue, directory, name, &content, true);
}

void file_queue_replace_unsynced(struct file_queue *queue, const char *directory, const char *name,
                                 struct slice content)
{
    change_submit(queue, directory, name, &content, false);
}

void file_queue_remove(struct file_queue *queue, const char *directory, const char *name)
{
    change_submit(queue, directory, name, NULL, true);
}

static void file_on_closed(uv_fs_t *request)
{
    uv_fs_req_cleanup(request);
    free(request);
}

void file_close_later(uv_loop_t *loop, int fd)
{
    if (fd < 0) {
        return;
    }
    uv_fs_t *request = malloc(sizeof(*request));
    if (request == NULL || uv_fs_close(loop, request, fd, file_on_closed) != 0) {
        free(request);
        (void)close(fd); /* The data is not needed, so errors do not matter. */
    }
}
