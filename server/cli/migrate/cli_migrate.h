#ifndef SERVER_CLI_MIGRATE_CLI_MIGRATE_H
#define SERVER_CLI_MIGRATE_CLI_MIGRATE_H

/* The `migrate` command. */

#include "server/cli/core/cli_call.h"

/* Copies the state from Consul and, with -switch, takes over Consul's agents. -back reverses that.
 * Returns 1 if a check, the copy or the switch fails. A trial run that only lists the remaining
 * steps returns 0. */
int cli_migrate(const struct cli_call *call);

#endif
