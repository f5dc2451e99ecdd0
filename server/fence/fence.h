#ifndef SERVER_FENCE_FENCE_H
#define SERVER_FENCE_FENCE_H

/* The two processes of a fence (docs/internals/fence.md). Each function runs once in a process,
 * logs to stderr, and borrows `path`, which names the fence's file. */

#include <stdint.h>

#include "kv/util/errmsg.h"

/* Checks the file, and the certificates that it names. */
bool fence_check(const char *path, struct errmsg *err);
/* Runs the fence until SIGTERM or SIGINT. Returns false if it cannot start. */
bool fence_run(const char *path, struct errmsg *err);
/* Runs Patroni's hook pre_promote, and returns true once this member may be promoted. Returns false
 * only if it has lost the lock. `delay_ms` applies if the cluster's delay cannot be learned. */
bool fence_hook_run(const char *path, uint32_t delay_ms);

#endif
