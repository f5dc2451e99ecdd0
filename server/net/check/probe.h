#ifndef SERVER_NET_CHECK_PROBE_H
#define SERVER_NET_CHECK_PROBE_H

/* One run of a health check that uses the network. A probe connects, sends the request, reads the
 * response and reports a status with the same output text as Consul. The response is untrusted, and
 * its size is limited. */

#include <jansson.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/net/tls.h"

enum {
    /* Maximum size of the response body in an HTTP check's output. As in Consul, only the end of a
     * longer body is retained. */
    PROBE_OUTPUT_BYTES_MAX = 64 * 1024,
    PROBE_OUTPUT_BYTES_DEFAULT = 4096,
    /* Maximum number of redirects that an HTTP check follows. */
    PROBE_REDIRECTS_MAX = 10,
};

enum probe_status { PROBE_PASSING, PROBE_WARNING, PROBE_CRITICAL };
/* Returns the static name of a status: "passing", "warning" or "critical". */
const char *probe_status_text(enum probe_status status);

/* What a probe does with an address that is not a URL. */
enum probe_protocol {
    PROBE_TCP,    /* Connects. */
    PROBE_UDP,    /* Sends an empty datagram, and fails only if the host rejects it. */
    PROBE_GRPC,   /* Calls the standard gRPC health service. */
    PROBE_H2PING, /* Sends an HTTP/2 ping. */
};

/* Describes a probe. Everything is borrowed only for the call to probe_start(), except `tls`, which
 * must outlive the probe. */
struct probe_spec {
    struct slice http; /* URL of an HTTP check, or empty */
    /* If `http` is empty: "host:port", which for gRPC may be followed by "/service". */
    struct slice address;
    enum probe_protocol protocol;
    bool use_tls; /* Connect to `address` with TLS. */
    struct slice method;
    struct slice body;
    const json_t *header; /* JSON object of string arrays, or NULL */
    uint64_t timeout_ms;
    /* If not 0, an HTTP check fails after this shorter time unless it has a TCP connection. */
    uint64_t connect_timeout_ms;
    /* size limit of the body in the output; 0 for PROBE_OUTPUT_BYTES_DEFAULT */
    uint64_t output_bytes_max;
    bool disable_redirects;
    /* Unless this is NULL, it is set to true once the peer may have received an HTTP request. It
     * must outlive the probe. */
    bool *request_sent;
    /* TLS context for https:// URLs and `use_tls`. If it is NULL, such a check is critical. */
    struct tls_context *tls;
    /* If this is set and an HTTP check needs `tls` but it is NULL, the probe ends with a call of
     * this function instead of `done`. */
    void (*on_tls_needed)(void *context);
    bool tls_skip_verify;
    /* name that the server's certificate must have; if empty, the host */
    struct slice tls_server_name;
};

/* Returns false with the cause in `err` if an HTTP probe would omit or replace the method or a
 * header. The arguments are as in struct probe_spec. */
bool probe_can_send(struct slice method, const json_t *header, struct slice body,
                    struct errmsg *err);

struct probe;

/* Receives the result of a probe. `output` is borrowed for the call. The probe frees itself
 * afterwards and must not be cancelled any more. */
typedef void (*probe_done)(void *context, enum probe_status status, struct slice output);
/* Starts a probe. spec->timeout_ms must be positive. `done` is called once on the event loop, never
 * before this function returns. An invalid URL, a network error or a timeout is reported as
 * critical, except that a UDP check passes without a response. Returns NULL if memory runs out. */
struct probe *probe_start(uv_loop_t *loop, const struct probe_spec *spec, probe_done done,
                          void *context);
/* Returns the response body in the output of an HTTP check, or an empty slice if there was no
 * response. The result borrows from `output`. */
struct slice probe_output_body(struct slice output);
/* Returns a header of an HTTP check's response, or an empty slice. It may also be called from
 * `done`, and the result is then valid until that returns. */
struct slice probe_response_header(const struct probe *probe, const char *name);
/* Stops a probe without calling `done`. The probe is freed when libuv has closed its handles, so
 * the event loop must keep running. */
void probe_cancel(struct probe *probe);

#endif
