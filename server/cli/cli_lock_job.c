/* Runs the job of the `lock` command, and stops it if the lock is lost.
 *
 * A helper process, the keeper, starts the job and ends when all of the job has ended. It stops the
 * job on SIGTERM, which it also receives if the command is killed. */

#include <errno.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "kv/util/units.h"
#include "server/base/wall.h"
#include "server/cli/cli_lock_internal.h"
#include "server/cli/core/cli_child.h"
#include "server/cli/core/cli_client.h"

enum {
    /* The release after a job that is shorter than this needs no new connection. */
    LOCK_KEEP_CONNECTION_MS = 1000,
    LOCK_CHILD_GRACE_MS = 5000, /* time between sending SIGTERM and SIGKILL to the job */
    LOCK_JOB_POLL_MS = 200,     /* No signal says that a process of the job has become a daemon. */
};

/* Returns the signals for which lock_wait() waits. They must be blocked. */
static sigset_t lock_signals(void)
{
    sigset_t signals;

    (void)sigemptyset(&signals);
    (void)sigaddset(&signals, SIGINT);
    (void)sigaddset(&signals, SIGTERM);
    (void)sigaddset(&signals, SIGCHLD);
    return signals;
}

/* Waits until a process ends or a signal arrives, for at most `timeout_ms`. Returns false if the
 * time has run out. */
static bool lock_wait(uint64_t timeout_ms)
{
    const sigset_t signals = lock_signals();
    const struct timespec timeout = {.tv_sec = (time_t)(timeout_ms / MS_PER_S),
                                     .tv_nsec = (long)(timeout_ms % MS_PER_S * NS_PER_MS)};
    const int number = sigtimedwait(&signals, NULL, &timeout);

    if (number == SIGINT || number == SIGTERM) {
        lock_signalled = number;
    }
    return number > 0;
}

/* Sends SIGTERM to the job, and SIGKILL if it does not end in time. Waits for its end. */
static void lock_terminate(const struct lock *lock, pid_t child, int *status)
{
    const uint64_t end_ms = monotonic_now_ms() + LOCK_CHILD_GRACE_MS;
    const int first = (int)child;

    if (lock_signalled != SIGTERM) {
        (void)cli_job_signal(child, lock_signalled);
    }
    (void)cli_job_signal(child, SIGTERM);
    lock_say(lock, "Terminating child pid %d", first);
    while (monotonic_now_ms() < end_ms) {
        if (cli_job_reap(&child, status)) {
            lock_say(lock, "Child terminated");
            return;
        }
        (void)lock_wait(LOCK_JOB_POLL_MS);
    }
    lock_say(lock, "Child did not exit after grace period of %ds",
             (int)(LOCK_CHILD_GRACE_MS / MS_PER_S));
    lock_say(lock, "Killing child pid %d", first);
    while (!cli_job_reap(&child, status)) {
        (void)cli_job_signal(child, SIGKILL);
        (void)lock_wait(LOCK_JOB_POLL_MS);
    }
}

/* The keeper's exit status, if it is not 0. */
enum { LOCK_JOB_NOT_STARTED = 1, LOCK_JOB_FAILED = 2 };

/* The body of the keeper. */
static void lock_keep(void *context)
{
    const struct lock *lock = context;
    const struct cli_call *call = lock->call;
    const struct cli_child job = {.argc = call->argc - 1,
                                  .argv = call->argv + 1,
                                  .shell = cli_option(call, "shell") == NULL ||
                                           cli_option_on(call, "shell"),
                                  .input = cli_option_on(call, "pass-stdin") ? STDIN_FILENO : -1,
                                  .name = "CONSUL_LOCK_HELD",
                                  .variable = "true"};
    char ended[64];
    int status = 0;

    cli_job_adopt();
    if (job.input >= 0) {
        lock_say(lock, "Stdin passed to handler process");
    }
    pid_t child = cli_child_start(&job);

    if (child < 0) {
        (void)cli_fail("Error starting handler: %s", strerror(errno));
        _exit(LOCK_JOB_NOT_STARTED);
    }
    while (!cli_job_reap(&child, &status)) {
        if (lock_signalled != 0) {
            lock_terminate(lock, child, &status);
            break;
        }
        (void)lock_wait(child != 0 ? LOCK_WAIT_MS : LOCK_JOB_POLL_MS);
    }
    cli_child_describe(status, ended, sizeof(ended));
    if (ended[0] != 0) {
        (void)cli_fail("Error running handler: %s", ended);
        _exit(LOCK_JOB_FAILED);
    }
}

/* Makes the keeper stop the job with signal `number`, and waits for the end of both. */
static void lock_stop(struct lock *lock, int number, int *status)
{
    (void)kill(lock->keeper, number);
    while (!cli_child_reap(&lock->keeper, status)) {
        (void)lock_wait(LOCK_WAIT_MS);
    }
}

enum lock_ending {
    LOCK_CHILD_ENDED, /* by itself, while the lock was held */
    LOCK_SIGNALLED,
    LOCK_LOST,
};

/* Waits until the job ends, and stops it after a signal or the loss of the lock. `*status`
 * receives the status of waitpid() for the keeper. */
static enum lock_ending lock_supervise(struct lock *lock, int *status)
{
    for (uint64_t wait_ms = LOCK_KEEP_CONNECTION_MS;; wait_ms = LOCK_WAIT_MS) {
        if (lock_signalled != 0) {
            lock_say(lock, "Shutdown triggered, killing child");
            lock_stop(lock, lock_signalled, status);
            return LOCK_SIGNALLED;
        }
        if (cli_child_reap(&lock->keeper, status)) {
            lock_say(lock, "Child terminated, releasing lock");
            return LOCK_CHILD_ENDED;
        }
        if (cli_child_reap(&lock->renewer, NULL) || cli_child_reap(&lock->watcher, NULL)) {
            (void)cli_fail("Lock lost, killing child");
            lock_stop(lock, SIGTERM, status);
            return LOCK_LOST;
        }
        if (!lock_wait(wait_ms)) {
            cli_disconnect();
        }
    }
}

int lock_run(struct lock *lock)
{
    const sigset_t signals = lock_signals();
    int status = 0;

    if (lock_signalled != 0) {
        return cli_fail("Shutdown triggered during lock acquisition");
    }
    /* Slow responses may have delayed the acquisition beyond the life of the session. */
    if (cli_child_reap(&lock->renewer, NULL)) {
        return cli_fail("Lock lost before the child was started");
    }
    lock_say(lock, "Starting handler");
    /* The keeper inherits the mask, so that it loses no early signal. The call cannot fail. */
    (void)sigprocmask(SIG_BLOCK, &signals, NULL);
    cli_job_inherit(lock->renewer);
    lock->keeper = cli_child_fork(lock_keep, lock);
    if (lock->keeper < 0) {
        return cli_fail("Error starting handler: %s", strerror(errno));
    }
    lock->watcher = cli_child_fork(lock_watch, lock);
    const enum lock_ending ending = lock_supervise(lock, &status);

    cli_child_kill(&lock->watcher, NULL);
    if (!WIFEXITED(status)) {
        lock_terminate(lock, 0, &status); /* The rest of the job must not outlive the lock. */
        return cli_fail("Error running handler: the process that supervises it was killed");
    }
    /* Consul exits with 0 if it can still release the lock. That would report a job that was cut
     * short as a success. */
    if (ending == LOCK_LOST || WEXITSTATUS(status) == LOCK_JOB_NOT_STARTED) {
        return 1;
    }
    if (ending == LOCK_CHILD_ENDED && status != 0 && cli_option_on(lock->call, "child-exit-code")) {
        return 2;
    }
    return 0;
}
