#ifndef SERVER_NET_HTTP_GRPC_H
#define SERVER_NET_HTTP_GRPC_H

/* gRPC's message framing and status reporting on top of h2.h. Compression is not supported. Source:
 * PROTOCOL-HTTP2.md in the gRPC repository. */

#include "server/net/http/h2.h"

#define GRPC_CONTENT_TYPE "application/grpc"

/* The status codes that Proconsul sends. */
enum grpc_status {
    GRPC_OK = 0,
    GRPC_UNKNOWN = 2,
    GRPC_INVALID_ARGUMENT = 3,
    GRPC_RESOURCE_EXHAUSTED = 8,
    GRPC_ABORTED = 10,
    GRPC_UNIMPLEMENTED = 12,
    GRPC_UNAVAILABLE = 14,
};

/* Begins a message. Append its fields, and then pass the result to grpc_message_end. Sets
 * out->failed if memory runs out. */
size_t grpc_message_begin(struct buffer *out);
/* Ends the message that grpc_message_begin has begun at `start`. */
void grpc_message_end(struct buffer *out, size_t start);
/* Extracts the message from an untrusted body. `*message` borrows from `body`. Returns false unless
 * the body is exactly one uncompressed message. */
bool grpc_message_only(struct slice body, struct slice *message);

/* Sends a server's response headers, after which messages may be sent with h2_send. */
void grpc_respond(struct h2_stream *stream);
/* Ends a call with `status`, and releases the stream. `responded` says whether grpc_respond has
 * been called. `message` is borrowed, and may hold any bytes. A long one is truncated. */
void grpc_finish(struct h2_stream *stream, bool responded, enum grpc_status status,
                 const char *message);
/* Like grpc_finish before grpc_respond. A client whose policy repeats calls after `status` does so
 * after `retry_ms` milliseconds, instead of its own backoff (gRFC A6, "pushback"). */
void grpc_refuse(struct h2_stream *stream, enum grpc_status status, const char *message,
                 unsigned retry_ms);

#endif
