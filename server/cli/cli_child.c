/* Starts child processes that terminate when their parent does. */

#include "server/cli/cli_child.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "kv/util/buffer.h"
#include "server/cli/core/cli_client.h"

/* Runs in the child process and arranges for the child to receive signal `number` when the parent
 * dies. Exits if the parent has already died. */
static void child_follow(pid_t parent, int number)
{
    (void)prctl(PR_SET_PDEATHSIG, number); /* fails only for an invalid signal */
    if (getppid() != parent) {
        _exit(1);
    }
}

static void child_input(int input)
{
    const int fd = input >= 0 ? input : open("/dev/null", O_RDONLY | O_CLOEXEC);

    if (fd != STDIN_FILENO && (fd < 0 || dup2(fd, STDIN_FILENO) < 0)) {
        _exit(127);
    }
}

/* Replaces the process with the child command. On failure, returns with errno set. */
static void child_exec(const struct cli_child *child)
{
    char standard[] = "/bin/sh";
    char *shell = getenv("SHELL");
    char option[] = "-c";
    struct buffer line = {0};

    if (!child->shell) {
        (void)execvp(child->argv[0], child->argv);
        return;
    }
    for (int i = 0; i < child->argc; i++) {
        buffer_append_text(&line, i > 0 ? " " : "");
        buffer_append_text(&line, child->argv[i]);
    }
    buffer_append_char(&line, 0);
    shell = shell == NULL || shell[0] == '\0' || child->ignores_user_shell ? standard : shell;
    if (!line.failed) {
        (void)execvp(shell, (char *[]){shell, option, line.data, NULL});
    }
}

/* Runs in the child process, and does not return. If the command cannot be executed, writes errno
 * to `report` unless that is -1, and exits with status 127, as a shell does. */
static void child_run(const struct cli_child *child, pid_t parent, int report)
{
    child_follow(parent, SIGTERM);
    (void)signal(SIGINT, SIG_DFL);
    (void)signal(SIGTERM, SIG_DFL);
    if (child->supervised) {
        (void)setpgid(0, 0); /* fails only for the leader of a session */
    }
    child_input(child->input);
    if (child->name != NULL) {
        (void)setenv(child->name, child->variable, 1); /* fails only if out of memory */
    }
    child_exec(child);
    const int error = errno;

    if (report >= 0) {
        (void)!write(report, &error, sizeof(error));
    } else if (!child->shell) {
        (void)fprintf(stderr, "%s: %s\n", child->argv[0], strerror(error));
    }
    _exit(127);
}

pid_t cli_child_start(const struct cli_child *child)
{
    const pid_t parent = getpid();
    int report[2] = {-1, -1};

    cli_disconnect();
    if (child->supervised && pipe2(report, O_CLOEXEC) != 0) {
        return -1;
    }
    pid_t pid = fork();
    int error = errno;

    if (pid == 0) {
        child_run(child, parent, report[1]);
    }
    if (child->supervised) {
        (void)close(report[1]);
        /* A successful exec closes the pipe without a report. */
        if (read(report[0], &error, sizeof(error)) > 0) {
            cli_child_kill(&pid, NULL);
            pid = -1;
        }
        (void)close(report[0]);
    }
    errno = error;
    return pid;
}

pid_t cli_child_fork(void (*run)(void *context), void *context)
{
    const pid_t parent = getpid();

    cli_disconnect();
    const pid_t pid = fork();

    if (pid == 0) {
        child_follow(parent, SIGKILL);
        /* Ctrl-C signals the whole process group, and systemd all processes of a unit. The child
         * ignores both, so that the parent decides when the child stops. */
        (void)signal(SIGINT, SIG_IGN);
        (void)signal(SIGTERM, SIG_IGN);
        run(context);
        _exit(0);
    }
    return pid;
}

bool cli_child_reap(pid_t *pid, int *status)
{
    if (*pid > 0 && waitpid(*pid, status, WNOHANG) == 0) {
        return false;
    }
    *pid = 0;
    return true;
}

void cli_child_kill(pid_t *pid, int *status)
{
    if (*pid > 0) {
        (void)kill(*pid, SIGKILL);
        (void)waitpid(*pid, status, 0);
    }
    *pid = 0;
}

void cli_child_describe(int status, char *out, size_t size)
{
    out[0] = 0;
    if (WIFSIGNALED(status)) {
        (void)snprintf(out, size, "signal: %s", strsignal(WTERMSIG(status)));
        out[8] = slice_lower(out[8]);
    } else if (WEXITSTATUS(status) != 0) {
        (void)snprintf(out, size, "exit status %d", WEXITSTATUS(status));
    }
}
