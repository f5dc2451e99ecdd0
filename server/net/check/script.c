/* Runs the program of a script check and collects its output and exit status. */

#include "server/net/check/script.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <spawn.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "kv/util/buffer.h"
#include "kv/util/units.h"
#include "server/base/deadline.h"
#include "server/base/duration.h"
#include "server/base/handle.h"

#define SCRIPT_MAGIC 0x53435250u

enum { SCRIPT_READ_BYTES = 4096 };

struct script {
    uint32_t magic;
    LIST_ENTRY(script) link; /* in script_children.list, until `gone` is set */
    uv_loop_t *loop;
    uv_work_t work;
    uv_timer_t timer;
    struct deadline deadline;
    uv_poll_t output; /* polls the read end of the output pipe */
    unsigned handles; /* how many of the two handles above are open */
    bool working;     /* A worker thread is starting the process. */
    bool reported;
    bool cancelled;
    bool gone;  /* The process has exited and been reaped, or it never started. */
    int status; /* from waitpid, once the process has been reaped */

    char **args; /* owned, NULL-terminated argv */
    int input_fd;
    uint64_t timeout_ms;
    uint64_t output_bytes_max;
    uint64_t open_files;
    bool kills_on_overflow;
    struct script_handlers handlers;

    /* The worker thread sets the next three fields. */
    /* the script's process id, which is also its process group id; 0 until it has started */
    pid_t pid;
    int pipe_fd;
    int error; /* errno value if the process could not be started */

    /* The script's output so far. When it exceeds twice output_bytes_max, all but the last
     * output_bytes_max bytes are dropped. */
    struct buffer text;
    uint64_t written; /* total number of output bytes received */
};

/* The scripts that are starting or running. Only the thread of their event loop uses this.
 *
 * They share one handle for SIGCHLD. libuv writes a message to a pipe for each signal and handle,
 * and drops what does not fit. With a handle for each script, a hundred scripts that end together
 * could therefore displace a SIGTERM. */
static struct {
    LIST_HEAD(, script) list;
    uv_signal_t *signal; /* NULL while the list is empty, so that the event loop can end */
} script_children;

/* --- cleanup and cancellation --- */

/* Stops waiting for the process. Its pid may belong to another process afterwards. */
static void script_forget(struct script *script)
{
    if (script->gone) {
        return;
    }
    script->gone = true;
    LIST_REMOVE(script, link);
    if (LIST_EMPTY(&script_children.list)) {
        uv_close((uv_handle_t *)script_children.signal, handle_free_data);
        script_children.signal = NULL;
    }
}

static void script_free(struct script *script)
{
    for (char **arg = script->args; arg != NULL && *arg != NULL; arg++) {
        free(*arg);
    }
    free(script->args);
    buffer_deinit(&script->text);
    script->magic = 0;
    free(script);
}

static void script_report_status(struct script *script, int status);

static void script_free_when_idle(struct script *script)
{
    if (!script->gone || script->working || script->handles > 0) {
        return;
    }
    /* A service manager may signal the agent and its scripts together, and SIGCHLD can overtake
     * SIGTERM. The result is reported only here, after the event loop has handled both. */
    if (!script->reported) {
        script_report_status(script, script->status);
    }
    if (script->pipe_fd >= 0) {
        /* Errors are ignored, because a read-only descriptor has no data to lose. */
        (void)close(script->pipe_fd);
    }
    const struct script_handlers handlers = script->handlers;
    const bool cancelled = script->cancelled;

    script_free(script);
    if (!cancelled) {
        handlers.ended(handlers.context);
    }
}

static void script_on_closed(uv_handle_t *handle)
{
    struct script *script = handle->data;

    assert(script->magic == SCRIPT_MAGIC);
    assert(script->handles > 0);
    script->handles--;
    script_free_when_idle(script);
}

static void script_close(uv_handle_t *handle)
{
    if (handle->loop != NULL && !uv_is_closing(handle)) {
        uv_close(handle, script_on_closed);
    }
}

/* Closes the handles once the process has exited and its output has been read. */
static void script_end(struct script *script)
{
    script_forget(script);
    script_close((uv_handle_t *)&script->timer);
    script_close((uv_handle_t *)&script->output);
    script_free_when_idle(script);
}

/* Kills the process and its group. Does nothing while the worker thread is still starting the
 * process, because the pid is not available yet. In that case script_on_spawned() kills the process
 * later. */
static void script_kill(const struct script *script)
{
    if (!script->working && script->pid > 0 && !script->gone) {
        /* An error only means that the process group is already empty. */
        (void)kill(-script->pid, SIGKILL);
        /* Also kill the process directly, in case it does not have its own group yet. */
        (void)kill(script->pid, SIGKILL);
    }
}

void script_cancel(struct script *script)
{
    assert(script->magic == SCRIPT_MAGIC);
    script->cancelled = true;
    script->reported = true;
    script_kill(script);
}

void script_abandon(struct script *script)
{
    script_cancel(script);
    if (!script->working) {
        script_end(script);
    }
}

static void script_report(struct script *script, enum probe_status status, struct slice output)
{
    if (!script->reported) {
        script->reported = true;
        script->handlers.report(script->handlers.context, status, output);
    }
}

/* --- output --- */

static void script_cut(struct script *script)
{
    const size_t limit = (size_t)script->output_bytes_max;

    if (script->text.size > limit) {
        memmove(script->text.data, script->text.data + script->text.size - limit, limit);
        script->text.size = limit;
    }
}

/* Reads the available output. Returns false at end of file or on an error. */
static bool script_read(struct script *script)
{
    char bytes[SCRIPT_READ_BYTES];

    /* Limit the number of reads, so that a program that never stops writing cannot block the event
     * loop. */
    for (size_t i = 0; i < SCRIPT_OUTPUT_BYTES_MAX / SCRIPT_READ_BYTES; i++) {
        const ssize_t count = read(script->pipe_fd, bytes, sizeof(bytes));

        if (count < 0) {
            return errno == EAGAIN || errno == EINTR;
        }
        if (count == 0) {
            return false;
        }
        script->written += (uint64_t)count;
        buffer_append(&script->text, bytes, (size_t)count);
        if (script->text.size > 2 * script->output_bytes_max) {
            script_cut(script);
        }
    }
    return true;
}

static void script_on_output(uv_poll_t *poll, int status, int events)
{
    struct script *script = poll->data;

    (void)events;
    assert(script->magic == SCRIPT_MAGIC);
    if (status < 0 || !script_read(script)) {
        (void)uv_poll_stop(poll);
    }
    if (script->kills_on_overflow && script->written > script->output_bytes_max) {
        script_kill(script);
    }
}

/* --- process exit --- */

static void script_report_status(struct script *script, int status)
{
    const enum probe_status result = WIFEXITED(status) && WEXITSTATUS(status) == 0 ? PROBE_PASSING
                                     : WIFEXITED(status) && WEXITSTATUS(status) == 1
                                         ? PROBE_WARNING
                                         : PROBE_CRITICAL;
    struct buffer output = {0};

    (void)script_read(script);
    script_cut(script);
    if (script->written > script->output_bytes_max) {
        buffer_printf(&output, "Captured %llu of %llu bytes\n...\n",
                      (unsigned long long)script->output_bytes_max,
                      (unsigned long long)script->written);
    }
    buffer_append_slice(&output, buffer_slice(&script->text));
    script_report(script, result, buffer_slice(&output));
    buffer_deinit(&output);
}

/* Ends the script if its process has exited. It waits only for that pid,
 * because libuv collects the processes of the watches in the same way. */
static void script_reap(struct script *script)
{
    int status = 0;

    if (script->working || script->gone) {
        return;
    }
    const pid_t pid = waitpid(script->pid, &status, WNOHANG);
    if (pid == 0) {
        return;
    }
    if (pid < 0) {
        status = -1; /* The status is lost, so the check is critical. */
    }
    script->status = status;
    script_end(script);
}

/* The kernel merges pending signals, so one SIGCHLD can stand for any number of processes. */
static void script_on_signal(uv_signal_t *handle, int number)
{
    (void)handle;
    (void)number;
    /* A script that ends here stays allocated until its handles have closed. */
    for (struct script *script = LIST_FIRST(&script_children.list), *next; script != NULL;
         script = next) {
        next = LIST_NEXT(script, link);
        script_reap(script);
    }
}

static void *script_receive_signals(void *context)
{
    sigset_t others;

    (void)sigfillset(&others); /* These calls cannot fail with these arguments. */
    (void)sigdelset(&others, SIGCHLD);
    (void)pthread_setname_np(pthread_self(), "proconsul-child");
    for (;;) {
        (void)sigsuspend(&others); /* libuv's handler runs here, and wakes the event loop. */
    }
    return context;
}

void script_dedicate_thread(void)
{
    sigset_t child;
    pthread_t thread;

    (void)sigemptyset(&child); /* These calls cannot fail with these arguments. */
    (void)sigaddset(&child, SIGCHLD);
    (void)pthread_sigmask(SIG_BLOCK, &child, NULL);
    if (pthread_create(&thread, NULL, script_receive_signals, NULL) != 0) {
        (void)pthread_sigmask(SIG_UNBLOCK, &child, NULL);
    }
}

/* Adds a script to script_children. Returns false if memory runs out. */
static bool script_remember(uv_loop_t *loop, struct script *script)
{
    if (script_children.signal == NULL) {
        uv_signal_t *handle = malloc(sizeof(*handle));

        if (handle == NULL) {
            return false;
        }
        /* These calls cannot fail for SIGCHLD and an initialized event loop. */
        (void)uv_signal_init(loop, handle);
        (void)uv_signal_start(handle, script_on_signal, SIGCHLD);
        handle->data = handle;
        script_children.signal = handle;
    }
    assert(script_children.signal->loop == loop);
    LIST_INSERT_HEAD(&script_children.list, script, link);
    return true;
}

static void script_on_timer(uv_timer_t *timer)
{
    struct script *script = timer->data;
    char duration[64];
    char text[128];

    assert(script->magic == SCRIPT_MAGIC);
    if (deadline_extend(&script->deadline, timer, script_on_timer)) {
        return;
    }
    script_kill(script);
    duration_format((int64_t)script->timeout_ms * NS_PER_MS, duration, sizeof(duration));
    (void)snprintf(text, sizeof(text), "Timed out (%s) running check", duration);
    script_report(script, PROBE_CRITICAL, slice_from_text(text));
}

/* --- starting the process --- */

/* Lowers the script's open file limit to the value that the agent was started with. The agent
 * raises its own limit, on some systems to a billion. A script that inherited this limit and closed
 * every possible descriptor at startup would take minutes to do so. posix_spawn() cannot set
 * limits, so the script briefly runs with the high limit. */
static void script_limit_files(const struct script *script)
{
    struct rlimit limit;

    if (script->open_files > 0 && prlimit(script->pid, RLIMIT_NOFILE, NULL, &limit) == 0 &&
        script->open_files < limit.rlim_cur) {
        limit.rlim_cur = script->open_files;
        /* On failure the program keeps the high limit. */
        (void)prlimit(script->pid, RLIMIT_NOFILE, &limit, NULL);
    }
}

/* Starts the process. This runs on a worker thread, because posix_spawn() blocks until the program
 * has been loaded from disk. */
static void script_spawn(uv_work_t *work)
{
    struct script *script = work->data;
    posix_spawn_file_actions_t actions;
    posix_spawnattr_t attributes;
    sigset_t none, all;
    int fds[2];

    if (pipe2(fds, O_CLOEXEC) != 0) {
        script->error = errno;
        return;
    }
    (void)sigemptyset(&none);
    (void)sigfillset(&all);
    /* The calls below fail only if memory runs out. In that case the spawn fails too, or the
     * program starts without one of these settings. */
    (void)posix_spawn_file_actions_init(&actions);
    if (script->input_fd > 0) {
        (void)posix_spawn_file_actions_adddup2(&actions, script->input_fd, STDIN_FILENO);
    } else {
        (void)posix_spawn_file_actions_addopen(&actions, STDIN_FILENO, "/dev/null", O_RDONLY, 0);
    }
    (void)posix_spawn_file_actions_adddup2(&actions, fds[1], STDOUT_FILENO);
    (void)posix_spawn_file_actions_adddup2(&actions, fds[1], STDERR_FILENO);
    (void)posix_spawn_file_actions_addclosefrom_np(&actions, STDERR_FILENO + 1);
    (void)posix_spawnattr_init(&attributes);
    (void)posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSID | POSIX_SPAWN_SETSIGMASK |
                                                    POSIX_SPAWN_SETSIGDEF);
    (void)posix_spawnattr_setsigmask(&attributes, &none);
    (void)posix_spawnattr_setsigdefault(&attributes, &all);
    script->error =
        posix_spawnp(&script->pid, script->args[0], &actions, &attributes, script->args, environ);
    (void)posix_spawnattr_destroy(&attributes);
    (void)posix_spawn_file_actions_destroy(&actions);
    (void)close(fds[1]);
    if (script->error != 0) {
        script->pid = 0;
        (void)close(fds[0]);
        return;
    }
    script_limit_files(script);
    script->pipe_fd = fds[0];
    (void)fcntl(script->pipe_fd, F_SETFL, O_NONBLOCK);
}

/* Reports that the program could not be started, using Go's error messages. */
static void script_report_error(struct script *script)
{
    const char *name = script->args[0];
    struct buffer text = {0};

    if (script->error == ENOENT && strchr(name, '/') == NULL && name[0] != '\0') {
        buffer_printf(&text, "exec: \"%s\": executable file not found in $PATH", name);
    } else {
        char reason[128];

        (void)snprintf(reason, sizeof(reason), "%s", strerror(script->error));
        reason[0] = slice_lower(reason[0]);
        buffer_printf(&text, "fork/exec %s: %s", name, reason);
    }
    script_report(script, PROBE_CRITICAL, buffer_slice(&text));
    buffer_deinit(&text);
}

static void script_on_spawned(uv_work_t *work, int status)
{
    struct script *script = work->data;

    assert(script->magic == SCRIPT_MAGIC);
    script->working = false;
    if (status != 0 && script->error == 0) {
        script->error = ECANCELED;
    }
    if (script->error != 0) {
        script_report_error(script);
        script_end(script);
        return;
    }
    if (script->cancelled || script->reported) {
        script_kill(script); /* The script was cancelled or timed out while it was being started. */
    }
    /* Poll the output pipe, and ignore a failure to do so. The pipe is still read once when the
     * process exits, which yields as much output as the pipe can hold. */
    if (uv_poll_init(script->loop, &script->output, script->pipe_fd) == 0) {
        script->output.data = script;
        script->handles++;
        (void)uv_poll_start(&script->output, UV_READABLE, script_on_output);
    }
    script_reap(script); /* Its SIGCHLD may have arrived while the worker thread had the pid. */
}

static bool script_copy_args(struct script *script, const json_t *args)
{
    const size_t count = json_array_size(args);

    if (count == 0 || count > SCRIPT_ARGS_MAX) {
        return false;
    }
    script->args = calloc(count + 1, sizeof(*script->args));
    for (size_t i = 0; script->args != NULL && i < count; i++) {
        script->args[i] = strdup(json_string_value(json_array_get(args, i)));
        if (script->args[i] == NULL) {
            return false;
        }
    }
    return script->args != NULL;
}

struct script *script_start(uv_loop_t *loop, const struct script_spec *spec,
                            const struct script_handlers *handlers)
{
    struct script *script = calloc(1, sizeof(*script));

    assert(spec->output_bytes_max > 0);
    assert(spec->output_bytes_max <= SCRIPT_OUTPUT_BYTES_MAX);
    if (script == NULL || !script_copy_args(script, spec->args) || !script_remember(loop, script)) {
        if (script != NULL) {
            script_free(script);
        }
        return NULL;
    }
    script->magic = SCRIPT_MAGIC;
    script->loop = loop;
    script->handlers = *handlers;
    script->input_fd = spec->input_fd;
    script->timeout_ms = spec->timeout_ms;
    script->output_bytes_max = spec->output_bytes_max;
    script->open_files = spec->open_files;
    script->kills_on_overflow = spec->kills_on_overflow;
    script->pipe_fd = -1;
    script->work.data = script;
    (void)uv_timer_init(loop, &script->timer); /* uv_timer_init() cannot fail. */
    script->timer.data = script;
    script->handles++;
    deadline_start(&script->deadline, &script->timer, script_on_timer, spec->timeout_ms);
    script->working = true;
    const int rc = uv_queue_work(loop, &script->work, script_spawn, script_on_spawned);
    assert(rc == 0); /* uv_queue_work() fails only if the callback is NULL. */
    return script;
}
