#ifndef SERVER_CLI_CLI_FENCE_HOST_H
#define SERVER_CLI_CLI_FENCE_HOST_H

/* The processes of a member's host, for `fence install` and `fence remove`.
 *
 * Those commands normally run as root, but Patroni's user may own its interpreter, its libraries
 * and its directories. So only that user runs them, and root takes no path from their output. */

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>
#include <sys/types.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"

struct cli_patroni {
    char path[PATH_MAX]; /* its file or directory; absolute */
    uid_t uid;
    gid_t gid;
    pid_t pid; /* 0 if it is not running */
};

/* Finds the Patroni that was started with `path`. Its user is postgres if the caller is root, and
 * otherwise the caller. Returns false with a message in `err`. */
bool cli_patroni_find(struct cli_patroni *out, const char *path, struct errmsg *err);
/* Returns true if Patroni's user runs `proconsul fence` with this file. */
bool cli_patroni_has_fence(const struct cli_patroni *patroni, const char *fence_file);
/* Runs an action of cli_fence_patroni.py. Returns its result, which the caller releases with
 * json_decref, or NULL with a message in `err`. */
json_t *cli_patroni_ask(const struct cli_patroni *patroni, const char *action,
                        const char *fence_file, struct errmsg *err);
/* Sends SIGHUP to a running Patroni, and waits until it has read `file`. It then applies the file
 * before its next cycle. Returns false with a message in `err`. */
bool cli_patroni_reload(const struct cli_patroni *patroni, const char *file, struct errmsg *err);

#endif
