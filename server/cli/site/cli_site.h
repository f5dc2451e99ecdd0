#ifndef SERVER_CLI_SITE_CLI_SITE_H
#define SERVER_CLI_SITE_CLI_SITE_H

/* The `site` commands, which generate the files of all hosts from one description. */

#include "server/cli/core/cli_call.h"

/* The subcommands of `site`. */
extern const struct cli_command cli_site_commands[];

#endif
