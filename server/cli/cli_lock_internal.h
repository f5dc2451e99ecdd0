#ifndef SERVER_CLI_CLI_LOCK_INTERNAL_H
#define SERVER_CLI_CLI_LOCK_INTERNAL_H

/* Connects the two parts of the `lock` command: the lock itself, and the job that runs under it. */

#include <signal.h>
#include <sys/types.h>

#include "kv/util/uuid.h"
#include "server/cli/core/cli_call.h"

enum { LOCK_WAIT_MS = 15000 }; /* wait time of a blocking query while the lock is held */

struct lock {
    const struct cli_call *call;
    const char *given_prefix; /* as on the command line, for messages */
    const char *prefix;       /* normalized; empty, or ends with a slash */
    uint64_t limit;
    char session[UUID_TEXT_BYTES + 1];
    uint64_t deadline_ms; /* time by which the lock must be acquired; UINT64_MAX for no limit */
    uint64_t created_ms;  /* when the request that created the session was sent */
    bool verbose;
    bool acquired;
    pid_t renewer, watcher, keeper; /* 0 for a process that is not running */
};

/* --- cli_lock.c --- */

/* The last SIGINT or SIGTERM that this process has received, or 0. */
extern volatile sig_atomic_t lock_signalled;

/* Prints a line if the command has -verbose. Write errors are ignored. */
__attribute__((format(printf, 2, 3))) void lock_say(const struct lock *lock, const char *format,
                                                    ...);
/* Returns when the lock is lost. `context` is the struct lock. It is meant for cli_child_fork. */
void lock_watch(void *context);

/* --- cli_lock_job.c --- */

/* Runs the job under the acquired lock, and prints any error. Returns the command's exit status. */
int lock_run(struct lock *lock);

#endif
