/* Stops PostgreSQL. The event loop sends the signals, and workers do whatever waits for the data
 * directory's disk. */

#include <signal.h>

#include "server/fence/fence_internal.h"

enum {
    KILL_AFTER_MS = 500, /* SIGQUIT's handler can block, if it writes to a client or to the log. */
    MARK_RETRY_MS = 500,
};

static void queue(struct fence_process *process, struct fence_job *job, uv_work_cb work,
                  uv_after_work_cb done)
{
    job->running = true;
    job->work.data = process;
    (void)uv_queue_work(process->loop, &job->work, work, done); /* It has its callback. */
}

/* --- inspections --- */

static void on_inspect(uv_work_t *work)
{
    struct fence_process *process = work->data;

    fence_postgres_inspect(process->file.data_dir, process->postgres.system_id,
                           &process->postgres.inspection);
}

static void remember(struct fence_process *process)
{
    const struct fence_inspection *inspection = &process->postgres.inspection;

    process->saved.system_id = inspection->system_id;
    if (inspection->real_path[0] != '\0') {
        memcpy(process->saved.real_path, inspection->real_path, sizeof(inspection->real_path));
    }
}

static void on_inspected(uv_work_t *work, int status)
{
    struct fence_process *process = work->data;
    const struct fence_inspection *inspection = &process->postgres.inspection;

    (void)status;
    process->postgres.inspect.running = false;
    remember(process);
    fence_on_postgres(&process->saved.rules, inspection->state);
    if (inspection->state == FENCE_POSTGRES_UNKNOWN) {
        fence_log_change(&process->said.directory, LOG_WARN, "cannot fence data_dir %s: %s",
                         process->file.data_dir, inspection->problem.text);
    } else {
        process->said.directory = 0;
    }
    fence_advance(process); /* It may hand `inspection` to a worker again. */
}

bool fence_stop_prepare(struct fence_process *process, struct errmsg *err)
{
    const struct fence_inspection *inspection = &process->postgres.inspection;

    on_inspect(&(uv_work_t){.data = process});
    remember(process);
    return !inspection->wrong_user || errmsg_fail(err, "cannot fence data_dir %s: %s",
                                                  process->file.data_dir, inspection->problem.text);
}

void fence_stop_inspect(struct fence_process *process)
{
    process->postgres.system_id = process->store.keys.system_id;
    queue(process, &process->postgres.inspect, on_inspect, on_inspected);
}

/* --- the stop --- */

static void on_mark(uv_work_t *work)
{
    struct fence_process *process = work->data;

    process->postgres.mark_error = fence_postgres_mark(process->file.data_dir);
}

static void on_marked(uv_work_t *work, int status)
{
    struct fence_process *process = work->data;
    const uint64_t now_ms = fence_now_ms();

    (void)status;
    process->postgres.mark.running = false;
    if (process->postgres.mark_error != 0) {
        process->postgres.marked = false;
        process->postgres.mark_ms = now_ms + MARK_RETRY_MS;
        fence_log_change(&process->said.mark, LOG_ERROR,
                         "cannot create %s/standby.signal: %s. The fence keeps PostgreSQL down "
                         "until it can",
                         process->file.data_dir, strerror(process->postgres.mark_error));
    }
    fence_stop_collect(process, now_ms);
    fence_advance(process);
}

/* The file is created only while no process runs, because a promotion would remove it. */
void fence_stop_collect(struct fence_process *process, uint64_t now_ms)
{
    const uint64_t stop_ms = process->postgres.stop_ms;

    if (stop_ms == 0) {
        return;
    }
    if (fence_postgres_signal(process->saved.real_path,
                              now_ms >= stop_ms + KILL_AFTER_MS ? SIGKILL : SIGQUIT)) {
        process->postgres.marked = false;
    } else if (process->postgres.mark.running || now_ms < process->postgres.mark_ms) {
        return;
    } else if (!process->postgres.marked) {
        process->postgres.marked = true;
        queue(process, &process->postgres.mark, on_mark, on_marked);
    } else {
        process->postgres.stop_ms = process->said.mark = 0;
        fence_on_stopped(&process->saved.rules);
        fence_log(LOG_INFO, "PostgreSQL is down after %.2f s, and can only start as a standby",
                  (double)(now_ms - stop_ms) / 1e3);
    }
}

void fence_stop_begin(struct fence_process *process, enum patroni_fence_end reason, uint64_t now_ms)
{
    if (process->postgres.stop_ms != 0) {
        return;
    }
    process->postgres.stop_ms = now_ms;
    process->postgres.marked = false;
    fence_stop_collect(process, now_ms);
    fence_log(LOG_WARN, "stopping PostgreSQL, because %s: reason=%s",
              reason == PATRONI_FENCE_END_LEASE
                  ? "the fence has reached neither the servers nor all members"
              : reason == PATRONI_FENCE_END_SUCCEEDED
                  ? "another member has taken the lock"
                  : "the session has ended, and Patroni does not respond",
              patroni_fence_end_name(reason));
}
