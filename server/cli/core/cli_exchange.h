#ifndef SERVER_CLI_CORE_CLI_EXCHANGE_H
#define SERVER_CLI_CORE_CLI_EXCHANGE_H

/* Performs one HTTP request for the command line on a new TCP or Unix socket connection, with or
 * without TLS. Large bodies are streamed from and to files. */

#include <stdbool.h>

#include "server/cli/core/cli_client.h"
#include "server/net/tls.h"

struct cli_endpoint {
    char text[300];    /* the address as given: "host:port" or a socket path */
    char prefix[1024]; /* the path that precedes /v1, or "" */
    char host[256];
    char port[32];
    bool local;              /* true for a Unix socket */
    struct tls_context *tls; /* NULL for plain HTTP */
    char server_name[256];   /* name that the server's certificate must match */
    bool skip_verify;
};

/* Connects to `endpoint`, sends `head` and the request's body, and blocks until the response is
 * complete. `head` holds the request line and all headers, including the final blank line.
 * `response` must be zeroed, and the caller must free its body.
 *
 * Returns 0 for a response with any status. Otherwise returns -1 with a message in Go's wording in
 * `err`, such as "dial tcp 127.0.0.1:8500: connect: connection refused". */
int cli_exchange(const struct cli_endpoint *endpoint, struct slice head,
                 const struct cli_request *request, struct cli_response *response,
                 struct errmsg *err);

#endif
