#ifndef SERVER_CLI_CORE_CLI_EXCHANGE_H
#define SERVER_CLI_CORE_CLI_EXCHANGE_H

/* Performs the HTTP requests of the command line on a TCP or Unix socket connection, with or
 * without TLS. Large bodies are streamed from and to files. */

#include <limits.h>
#include <stdbool.h>

#include "server/cli/core/cli_client.h"
#include "server/cli/core/cli_grant.h"

/* Endpoints are compared byte by byte, so zero one before filling it. */
struct cli_endpoint {
    char text[300];    /* the address as given: "host:port" or a socket path */
    char prefix[1024]; /* the path that precedes /v1, or "" */
    char host[256];
    char port[32];
    bool local;            /* true for a Unix socket */
    bool secure;           /* It uses TLS, with the following settings. */
    char server_name[256]; /* name that the server's certificate must match */
    bool skip_verify;
    /* As in struct tls_options, with "" in place of NULL. */
    bool own_authorities;
    char ca_file[PATH_MAX + 1], ca_directory[PATH_MAX + 1];
    char certificate_file[PATH_MAX + 1], key_file[PATH_MAX + 1];
    const struct cli_grant *grant; /* the grant that has this address and the CAs, or NULL */
    size_t address_count;          /* how many addresses the command has, including this one */
};

/* Prepares the next request, which goes to `endpoint`. It gets the connection of the last request
 * if that had an equal endpoint and is still fresh. Otherwise this function reads the files for
 * TLS. Returns 0, or -1 with a message in `err`. */
int cli_exchange_prepare(const struct cli_endpoint *endpoint, struct errmsg *err);

/* Follows a successful cli_exchange_prepare. Connects if necessary, sends `head` and the request's
 * body exactly once, and blocks until the response is complete. `head` holds the request line and
 * all headers, including the final blank line. `response` must be zeroed, and the caller must free
 * its body.
 *
 * Returns 0 for a response with any status. Otherwise returns -1 with a message in Go's wording in
 * `err`, such as "dial tcp 127.0.0.1:8500: connect: connection refused". */
int cli_exchange(struct slice head, const struct cli_request *request,
                 struct cli_response *response, struct errmsg *err);

#endif
