/* The duties of process 1, for running in a container without an init program.
 *
 * Process 1 inherits every orphan, and the kernel discards the signals for which it has no handler.
 * The agent cannot reap orphans itself, because waiting for any child would take the exit status of
 * a script check or a watch away from the code that waits for it. */

#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "server/cli/cli.h"

enum { INIT_STATUS_SIGNALED = 128 }; /* plus the signal's number, as in a shell */

static _Noreturn void init_supervise(pid_t child, const sigset_t *signals)
{
    (void)prctl(PR_SET_DUMPABLE, 0); /* This process has a copy of the secret arguments. */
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
            /* A terminal sends Ctrl-C to the child too, and a second one would abort its stop. */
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
    for (size_t i = 0; i < sizeof(numbers) / sizeof(numbers[0]); i++) {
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

    /* Sockets that were passed to process 1 are meant for the child. */
    const char *listen_pid = getenv("LISTEN_PID");

    if (listen_pid != NULL && strcmp(listen_pid, "1") == 0) {
        char text[32];

        (void)snprintf(text, sizeof(text), "%ld", (long)getpid());
        (void)setenv("LISTEN_PID", text, 1); /* Without memory, the start fails anyway. */
    }
}
