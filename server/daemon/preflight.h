#ifndef SERVER_DAEMON_PREFLIGHT_H
#define SERVER_DAEMON_PREFLIGHT_H

/* Finds the problems with a configuration's files and directories that would stop an agent from
 * starting or from finding its servers, or would cost its backups. It changes nothing, so it can
 * run beside a running agent. */

#include "kv/util/buffer.h"
#include "server/config/config.h"

/* Loads the certificates and keys of a valid `config`, and checks the places where the agent would
 * create files, with the permissions of this process. Borrows `config`. Appends one line per
 * problem to `problems`. */
void preflight_check(const struct config *config, struct buffer *problems);

#endif
