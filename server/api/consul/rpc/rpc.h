#ifndef SERVER_API_CONSUL_RPC_RPC_H
#define SERVER_API_CONSUL_RPC_RPC_H

/* Serves the RPC protocol of Consul's client agents through protocol adapters for the HTTP server.
 * Each call is translated into the equivalent HTTP request, and the response is translated into the
 * reply, so this module contains no endpoint logic. It runs on the event loop. Source:
 * tests/conformance/wire, recorded from Consul 1.8.7. */

#include "server/api/http/http.h"

enum {
    /* Maximum size of one RPC call from a Consul agent. A larger one closes the channel. Each
       method has a lower limit of its own. */
    RPC_CALL_BYTES_MAX = 16 * 1024 * 1024,
    /* Maximum size of an RPC call apart from the record, value or operations that it writes. */
    RPC_ARGUMENTS_BYTES_MAX = 128 * 1024,
    /* Maximum size of the JSON response from which one RPC reply is built. The reply is buffered in
       full. */
    RPC_RESPONSE_BYTES_MAX = 64 * 1024 * 1024,
};

/* Says which calls this server can currently serve. Other calls fail with "No cluster leader". That
 * is the only error after which a Consul agent retries on another server instead of passing the
 * error to its own client. */
enum rpc_service {
    RPC_SERVES_NO_MORE, /* no calls, because the server is shutting down */
    RPC_SERVES_NONE,
    RPC_SERVES_STATUS, /* only calls that do not read the replicated state, such as Status.Leader */
    RPC_SERVES_STALE,  /* the calls of RPC_SERVES_STATUS, and reads that allow stale results */
    RPC_SERVES_ALL,
};

/* The context for the protocol adapters below. The caller owns its memory. */
struct rpc {
    const char *datacenter;
    void *context;
    enum rpc_service (*service)(void *context);
    void (*freshness)(void *context, struct consensus_freshness *out);
    /* Points to the largest body of a KV write or transaction (limits.txn_max_req_len), which a
     * reload can change. */
    const uint64_t *value_bytes_max;
};

/* The protocol adapters for Consul's plain RPC, RPC over yamux, and snapshot protocol,
 * respectively. A connection's first byte (PORT_BYTE_CALLS, PORT_BYTE_YAMUX or PORT_BYTE_SNAPSHOT)
 * selects among them. */
extern const struct http_adapter rpc_calls, rpc_yamux, rpc_snapshots;
/* The adapter for PORT_BYTE_SIGN, whose peers are not authenticated. It accepts one small call of
 * AutoEncrypt.Sign and nothing else. */
extern const struct http_adapter rpc_signing;

#endif
