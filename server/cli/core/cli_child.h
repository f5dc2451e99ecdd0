#ifndef SERVER_CLI_CORE_CLI_CHILD_H
#define SERVER_CLI_CORE_CLI_CHILD_H

/* Child processes of commands, such as a watch handler or the program that `lock` runs. */

#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

struct cli_child {
    int argc; /* number of words in `argv` */
    char **argv;
    /* If true, the words are joined and run by $SHELL or /bin/sh. Otherwise argv[0] is executed. */
    bool shell;
    /* Always use /bin/sh. The shell of an agent's account is usually nologin. */
    bool ignores_user_shell;
    /* The child leads a new process group, and a failure to execute it fails cli_child_start. */
    bool supervised;
    int input;            /* descriptor for the child's standard input, or -1 for /dev/null */
    const char *name;     /* name of an environment variable to set, or NULL */
    const char *variable; /* value of that environment variable */
};

/* Starts the child. The child receives SIGTERM if this process dies first. Returns the child's
 * process ID, or -1 with errno set. The caller must wait for the child. If the program cannot be
 * executed, a child that is not supervised exits with status 127. */
pid_t cli_child_start(const struct cli_child *child);
/* Forks a child that calls `run(context)` and exits. The child blocks SIGINT and SIGTERM, and
 * receives SIGKILL if this process dies first. Returns the child's process ID, or -1 with errno
 * set. The caller must wait for the child. */
pid_t cli_child_fork(void (*run)(void *context), void *context);
/* Returns false if the child `*pid` is still running. Otherwise collects it, and sets `*pid` to 0.
 * `status` receives the status of waitpid(), and may be NULL. `*pid` may be 0 or -1. */
bool cli_child_reap(pid_t *pid, int *status);
/* Like cli_child_reap(), but ends the child with SIGKILL and waits for it. */
void cli_child_kill(pid_t *pid, int *status);

/* A job is a child with all of its descendants, except those that have left the session, as daemons
 * do. It gets no process group of its own, which would cut it off from the terminal, and would miss
 * the programs that start their own group, such as `timeout`. */

/* Makes this process, which cli_child_fork has started, the parent of all orphans of the job that
 * it starts next. It blocks all signals, and receives SIGTERM instead of SIGKILL if its parent
 * dies. */
void cli_job_adopt(void);
/* Makes the job pass to this process if the child that has adopted it is killed. The other child
 * `spared` does not count as a part of it then. */
void cli_job_inherit(pid_t spared);
/* Sends signal `number` to the child `first`, unless that is 0, and then to the rest of the job.
 * Returns the number of those other processes, which is 0 if /proc cannot be read. */
size_t cli_job_signal(pid_t first, int number);
/* Like cli_child_reap() for the job's child `*pid`, but returns false while any of the job runs. */
bool cli_job_reap(pid_t *pid, int *status);

/* Writes a description of a waitpid() status to `out` in Go's wording, such as "exit status 3" or
 * "signal: terminated". Writes an empty string if the child succeeded. */
void cli_child_describe(int status, char *out, size_t size);

#endif
