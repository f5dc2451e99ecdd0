/* Performs the duties of process 1 when Proconsul runs in a container without an init program.
 *
 * Process 1 inherits every orphaned process and must reap it. In addition, the kernel discards any
 * signal for which process 1 has no handler. The agent cannot reap orphans itself: a wait for any
 * child could collect the exit status of a script check or a watch, which other code is waiting
 * for. */

#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "server/cli/cli.h"

/* The exit status for a child killed by a signal is this value plus the signal number, as in a
 * shell. */
enum { INIT_STATUS_SIGNALED = 128 };

static _Noreturn void init_supervise(pid_t child, const sigset_t *signals)
{
    /* Disable core dumps and ptrace for this supervising process. Like the child, it holds the
     * command-line arguments, which may contain secrets. */
    (void)prctl(PR_SET_DUMPABLE, 0);
    for (;;) {
        siginfo_t info;
        int status;
        const int number = sigwaitinfo(signals, &info);

        if (number == SIGCHLD) {
            for (pid_t pid; (pid = waitpid(-1, &status, WNOHANG)) > 0;) {
                if (pid == child) {
                    _exit(WIFEXITED(status) ? WEXITSTATUS(status)
                                            : INIT_STATUS_SIGNALED + WTERMSIG(status));
                }
            }
        } else if (number > 0 && !(number == SIGINT && info.si_code == SI_KERNEL)) {
            /* Forward the signal to the child, unless it is a Ctrl-C from the terminal. The child
             * has received that one too, and a second SIGINT would abort its graceful shutdown. */
            (void)kill(child, number);
        }
    }
}

void cli_fork_if_init(void)
{
    static const int numbers[] = {SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM};
    sigset_t signals, before;

    if (getpid() != 1) {
        return;
    }
    (void)sigemptyset(&signals); /* None of these calls can fail with these arguments. */
    for (size_t i = 0; i < ARRAY_COUNT(numbers); i++) {
        (void)sigaddset(&signals, numbers[i]);
    }
    (void)signal(SIGCHLD, SIG_DFL);
    (void)sigprocmask(SIG_BLOCK, &signals, &before);
    const pid_t child = fork();

    if (child < 0) {
        _exit(cli_fail("Cannot start as process 1: fork: %s", strerror(errno)));
    }
    if (child > 0) {
        init_supervise(child, &signals);
    }
    (void)sigprocmask(SIG_SETMASK, &before, NULL);

    /* With socket activation, LISTEN_PID names the process that may use the inherited sockets. If
     * it names process 1, change it to this child, which runs the command. */
    const char *listen_pid = getenv("LISTEN_PID");

    if (listen_pid != NULL && strcmp(listen_pid, "1") == 0) {
        char text[32];

        (void)snprintf(text, sizeof(text), "%ld", (long)getpid());
        (void)setenv("LISTEN_PID", text, 1); /* If memory runs out here, startup fails anyway. */
    }
}
