#ifndef SERVER_CLI_CORE_CLI_ROUTE_H
#define SERVER_CLI_CORE_CLI_ROUTE_H

/* Decides where a command's requests go, and with which token. */

#include "server/cli/core/cli_exchange.h"

/* Fills `out` for the command's address at `position`, which is below out->address_count. The first
 * position is always valid. Returns 0, or -1 with a message in `err`. */
int cli_route_address(const struct cli_call *call, size_t position, struct cli_endpoint *out,
                      struct errmsg *err);
/* Like cli_route_address, but follows request->server, and copies the request's token to `token`,
 * which has room for CLI_TOKEN_BYTES_MAX. */
int cli_route(const struct cli_call *call, const struct cli_request *request, size_t position,
              struct cli_endpoint *endpoint, char *token, struct errmsg *err);

#endif
