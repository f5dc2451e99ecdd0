#ifndef SERVER_RPC_RPC_H
#define SERVER_RPC_RPC_H

/* Serves the RPC protocol of Consul's client agents through protocol adapters for the HTTP server.
 * Each call is translated into the equivalent HTTP request, and the response is translated into the
 * reply, so this module contains no endpoint logic. It runs on the event loop. Source: tests/wire,
 * recorded from Consul 1.8.7. */

#include "server/http/http.h"

enum {
    /* maximum size of one call; endpoints have lower limits */
    RPC_CALL_BYTES_MAX = 16 * 1024 * 1024,
    /* maximum size of one response as JSON, which is buffered in full */
    RPC_ANSWER_BYTES_MAX = 64 * 1024 * 1024,
    /* Maximum memory for all calls and replies in progress. Above this limit, only small calls and
     * replies are accepted. */
    RPC_HELD_BYTES_MAX = 256 * 1024 * 1024,
};

/* Says which calls this server can currently serve. Other calls fail with "No cluster leader". That
 * is the only error after which a Consul agent retries on another server instead of passing the
 * error to its own client. */
enum rpc_service {
    RPC_SERVES_NO_MORE, /* no calls, because the server is shutting down */
    RPC_SERVES_NONE,
    RPC_SERVES_STATUS, /* only calls that do not read the state */
    RPC_SERVES_STALE,  /* status calls and stale reads */
    RPC_SERVES_ALL,
};

/* The context for the protocol adapters below. The caller owns its memory. */
struct rpc {
    const char *datacenter;
    void *context;
    enum rpc_service (*service)(void *context);
    void (*freshness)(void *context, struct replica_freshness *out);
    size_t held_bytes; /* private to rpc.c; must start at 0 */
};

/* The protocol adapters for PORT_BYTE_CALLS, PORT_BYTE_YAMUX and PORT_BYTE_SNAPSHOT,
 * respectively. */
extern const struct http_adapter rpc_calls, rpc_yamux, rpc_snapshots;

#endif
