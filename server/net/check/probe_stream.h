#ifndef SERVER_NET_CHECK_PROBE_STREAM_H
#define SERVER_NET_CHECK_PROBE_STREAM_H

/* The TCP, TLS or UDP connection of a health check. A stream resolves the host name and tries each
 * address until one accepts the connection. It then sends the request and passes on the received
 * bytes. The caller is responsible for the timeout. */

#include <stdbool.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "server/net/check/probe_url.h"
#include "server/net/stream.h"
#include "server/net/tls.h"

struct probe_stream_target {
    char host[PROBE_HOST_BYTES_MAX + 1]; /* host name or IP address, without brackets */
    char port[PROBE_PORT_BYTES_MAX + 1];
    struct tls_context *tls; /* NULL for plain TCP; borrowed until the stream is closed */
    /* name that the server's certificate must have; if empty, `host` */
    char tls_server_name[PROBE_HOST_BYTES_MAX + 1];
    bool tls_skip_verify;
    bool h2; /* Offer HTTP/2 in the TLS handshake. */
    /* Use UDP, and send one empty datagram. The request must be empty, and `tls` NULL. */
    bool datagram;
    bool *request_sent; /* as in struct probe_spec */
};

/* The callbacks of a stream. They run on the event loop and never inside probe_stream_open(). Each
 * of them may close the stream. */
struct probe_stream_events {
    /* Called when the connection is established and any TLS handshake has completed, but only if
     * the request is empty. No other callback follows. For UDP, it is called whenever the datagram
     * has been sent to an address, and the other callbacks may follow. */
    void (*on_connect)(void *context);
    /* Delivers received bytes, which are borrowed for the call. */
    void (*on_receive)(void *context, struct slice bytes);
    /* Called when the connection has ended or failed. The callback must close the stream. `problem`
     * is Go's message for the cause, or "EOF" after a normal close. It is borrowed for the call. */
    void (*on_end)(void *context, const char *problem);
};

struct probe_stream;

/* Starts connecting to `target`, which is copied. `events` and `context` are borrowed until the
 * stream is closed. If `request` is empty, the stream only connects.
 *
 * On success, returns 0, takes over the memory of `request` and stores the stream in `out`; the
 * caller releases it with probe_stream_close(). On failure, returns a libuv error code and changes
 * neither `request` nor `*out`. */
int probe_stream_open(uv_loop_t *loop, const struct probe_stream_target *target,
                      struct buffer *request, const struct probe_stream_events *events,
                      void *context, struct probe_stream **out);

/* Returns true if the peer has accepted the TCP connection. A TLS handshake may still be in
 * progress. Accepts NULL. */
bool probe_stream_is_accepted(const struct probe_stream *stream);

/* Returns the TCP connection after on_connect. The caller may move it with stream_take(), and must
 * then close the stream at once. */
struct stream *probe_stream_connection(struct probe_stream *stream);

/* Closes the stream. No callback is called afterwards. The memory is freed when libuv has finished
 * with it, so the event loop must keep running. Accepts NULL. */
void probe_stream_close(struct probe_stream *stream);

#endif
