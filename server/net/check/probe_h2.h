#ifndef SERVER_NET_CHECK_PROBE_H2_H
#define SERVER_NET_CHECK_PROBE_H2_H

/* The HTTP/2 exchange of a gRPC or H2PING check, on an established connection. The caller is
 * responsible for the timeout. The gRPC exchange is specified in doc/health-checking.md of the gRPC
 * repository. */

#include "kv/util/slice.h"
#include "server/net/stream.h"

enum {
    /* Maximum size of the response to a gRPC check. A valid one has at most 7 bytes. */
    PROBE_GRPC_BYTES_MAX = 4096,
};

struct probe_h2_spec {
    bool grpc;           /* Call grpc.health.v1.Health/Check instead of sending a ping. */
    bool secure;         /* The connection uses TLS. */
    struct slice target; /* "host:port" or, for gRPC, "host:port/service" */
    /* Receives the result and Consul's output for it, which is borrowed for the call. It is called
     * at most once, and may close the exchange. */
    void (*done)(void *context, bool passing, struct slice output);
    void *context;
};

struct probe_h2;

/* Starts the exchange. Takes the connection as h2_take() does, and copies `spec`. The caller
 * releases the result with probe_h2_close(). Returns NULL if memory runs out. */
struct probe_h2 *probe_h2_start(struct stream *connection, const struct probe_h2_spec *spec);
/* Ends the exchange. `done` is not called afterwards. The memory is freed when the connection has
 * closed, so the event loop must keep running. Accepts NULL. */
void probe_h2_close(struct probe_h2 *exchange);

/* Returns the "host:port" part of a gRPC check's target. The result borrows from `target`. */
struct slice probe_grpc_address(struct slice target);
/* Returns the name of the serving status in the untrusted body of a health check response, such as
 * "SERVING", or NULL if the body is malformed. The name is static. */
const char *probe_grpc_serving_status(struct slice body);

#endif
