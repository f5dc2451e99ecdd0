/* Starts child processes that terminate when their parent does. */

#include "server/cli/core/cli_child.h"

#include <dirent.h>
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

/* Runs in a child that shares the parent's memory, so it only makes system calls. If the command
 * cannot be executed, writes errno to `report`, and exits with status 127, as a shell does. */
static _Noreturn void child_run(const struct cli_child *child, char *const *argv, pid_t parent,
                                int report)
{
    sigset_t none;

    child_follow(parent, SIGTERM);
    (void)signal(SIGINT, SIG_DFL);
    (void)signal(SIGTERM, SIG_DFL);
    (void)sigemptyset(&none);
    (void)sigprocmask(SIG_SETMASK, &none, NULL);
    if (child->supervised) {
        (void)setpgid(0, 0); /* fails only for the leader of a session */
    }
    child_input(child->input);
    (void)execvp(argv[0], argv);
    const int error = errno;

    (void)!write(report, &error, sizeof(error));
    _exit(127);
}

/* Copying this process would take longer than a short handler runs. posix_spawn() copies nothing
 * either, but cannot make the child follow its parent. */
__attribute__((noinline)) static pid_t child_vfork(const struct cli_child *child, char *const *argv,
                                                   int report)
{
    const pid_t parent = getpid();
    const pid_t pid = vfork(); /* NOLINT(clang-analyzer-security.insecureAPI.vfork) */

    if (pid == 0) {
        child_run(child, argv, parent, report); /* NOLINT(clang-analyzer-unix.Vfork) */
    }
    return pid;
}

/* Like cli_child_start, with the final arguments and environment. */
static pid_t child_spawn(const struct cli_child *child, char *const *argv)
{
    int report[2];

    if (pipe2(report, O_CLOEXEC) != 0) {
        return -1;
    }
    pid_t pid = child_vfork(child, argv, report[1]);
    int error = errno;

    (void)close(report[1]);
    /* A successful exec closes the pipe without a report. */
    const bool failed = read(report[0], &error, sizeof(error)) > 0;

    (void)close(report[0]);
    if (failed && child->supervised) {
        cli_child_kill(&pid, NULL);
        pid = -1;
    } else if (failed && !child->shell) {
        (void)fprintf(stderr, "%s: %s\n", argv[0], strerror(error));
    }
    errno = error;
    return pid;
}

pid_t cli_child_start(const struct cli_child *child)
{
    char standard[] = "/bin/sh";
    char *shell = getenv("SHELL");
    char option[] = "-c";
    struct buffer line = {0}, variable = {0};
    pid_t pid = -1;

    for (int i = 0; i < child->argc; i++) {
        buffer_printf(&line, "%s%s", i > 0 ? " " : "", child->argv[i]);
    }
    buffer_append_char(&line, 0);
    shell = shell == NULL || shell[0] == '\0' || child->ignores_user_shell ? standard : shell;
    if (child->name != NULL) {
        /* setenv() would keep each value for ever. */
        buffer_printf(&variable, "%s=%s%c", child->name, child->variable, 0);
        variable.failed = variable.failed || putenv(variable.data) != 0;
    }
    errno = ENOMEM;
    if (!line.failed && !variable.failed) {
        pid = child_spawn(child,
                          child->shell ? (char *[]){shell, option, line.data, NULL} : child->argv);
    }
    const int error = errno;

    if (child->name != NULL) {
        (void)unsetenv(child->name); /* fails only for an invalid name */
    }
    buffer_deinit(&line);
    buffer_deinit(&variable);
    errno = error;
    return pid;
}

pid_t cli_child_fork(void (*run)(void *context), void *context)
{
    const pid_t parent = getpid();
    const pid_t pid = fork();

    if (pid == 0) {
        sigset_t signals;

        child_follow(parent, SIGKILL);
        cli_leave_connection();
        /* Ctrl-C signals the whole process group, and systemd all processes of a unit. The child
         * blocks both, so that the parent decides when the child stops. */
        (void)sigemptyset(&signals);
        (void)sigaddset(&signals, SIGINT);
        (void)sigaddset(&signals, SIGTERM);
        (void)sigprocmask(SIG_BLOCK, &signals, NULL);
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

/* --- all processes of a job --- */

static pid_t job_spared; /* The argument of cli_job_inherit, or 0. */

void cli_job_inherit(pid_t spared)
{
    job_spared = spared;
    (void)prctl(PR_SET_CHILD_SUBREAPER, 1); /* It cannot fail with these arguments. */
}

void cli_job_adopt(void)
{
    sigset_t all;

    (void)sigfillset(&all);
    (void)sigprocmask(SIG_BLOCK, &all, NULL);
    (void)prctl(PR_SET_CHILD_SUBREAPER, 1); /* Neither call fails with these arguments. */
    (void)prctl(PR_SET_PDEATHSIG, SIGTERM);
}

/* Returns the parent of process `pid`, 0 if it has none, or -1 if the process is gone or hidden. */
static pid_t job_parent(pid_t pid)
{
    char text[256];

    (void)snprintf(text, sizeof(text), "/proc/%d/stat", (int)pid);
    const int fd = open(text, O_RDONLY | O_CLOEXEC);

    if (fd < 0) {
        return -1;
    }
    const ssize_t size = read(fd, text, sizeof(text) - 1);

    (void)close(fd);
    text[size > 0 ? size : 0] = '\0';
    /* The line is "PID (NAME) STATE PARENT ...", and the name can contain any character. */
    const char *end = strrchr(text, ')');

    return end != NULL && strlen(end) > 4 ? (pid_t)strtol(end + 4, NULL, 10) : -1;
}

static bool job_contains(pid_t pid)
{
    pid_t at = pid, missing = 0;

    while (at > 0 && at != getpid()) {
        const pid_t parent = job_parent(at);

        /* An ancestor that has just ended has passed its children on, so begin again. */
        if (parent < 0 && at != pid && at != missing) {
            missing = at;
            at = pid;
        } else {
            at = parent;
        }
    }
    return at > 0;
}

size_t cli_job_signal(pid_t first, int number)
{
    DIR *processes = opendir("/proc");
    size_t count = 0;

    /* A shell must not see the end of its command first, or it would start the next one. */
    if (first > 0) {
        (void)kill(first, number);
    }
    if (processes == NULL) {
        return 0;
    }
    for (const struct dirent *entry; (entry = readdir(processes)) != NULL;) {
        const pid_t pid = (pid_t)strtol(entry->d_name, NULL, 10);

        if (pid > 0 && pid != first && pid != getpid() && pid != job_spared &&
            getsid(pid) == getsid(0) && job_contains(pid)) {
            (void)kill(pid, number); /* A process of another user still counts. */
            count++;
        }
    }
    (void)closedir(processes);
    return count;
}

bool cli_job_reap(pid_t *pid, int *status)
{
    pid_t ended;
    int result;

    while ((ended = waitpid(-1, &result, WNOHANG)) > 0) {
        if (ended == *pid) {
            *pid = 0;
            *status = result;
        }
    }
    /* The wait fails if no child is left. */
    return *pid == 0 && (ended < 0 || cli_job_signal(0, 0) == 0);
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
