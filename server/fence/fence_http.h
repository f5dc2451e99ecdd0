#ifndef SERVER_FENCE_FENCE_HTTP_H
#define SERVER_FENCE_FENCE_HTTP_H

/* An HTTP client that runs one request at a time, and keeps its connection. */

#include "server/fence/fence_keys.h"
#include "server/net/http/http_response.h"
#include "server/net/resolve.h"
#include "server/net/stream.h"

struct fence_http {
    /* The owner sets these, and may change them between two requests. */
    const struct fence_endpoint *endpoint;
    struct tls_context *tls;
    bool skip_verify;
    const char *token; /* NULL or "" for none */
    /* `status` is that of the complete `response`, or a libuv error that `problem` describes. The
     * response is valid until the callback returns or starts a request. */
    void (*done)(struct fence_http *http, int status);

    struct http_response response;
    struct errmsg problem;

    uv_timer_t timer;
    struct resolve *lookup;
    struct stream *stream;
    struct buffer request;
    bool running;
    int error;         /* what the timer reports */
    unsigned failures; /* chooses among a host's addresses */
};

void fence_http_init(struct fence_http *http, uv_loop_t *loop);
/* Sends a GET, or a PUT if there is a `body`, and abandons any running request. Both buffers are
 * borrowed for the call, and may have failed. `done` is called later, from the event loop. */
void fence_http_start(struct fence_http *http, const struct buffer *path, const struct buffer *body,
                      uint64_t timeout_ms);

/* Reads the certificates for the file's agent, if that needs any. An existing context is updated in
 * place, unless this fails. */
bool fence_http_load_tls(const struct fence_file *file, struct fence_http *http,
                         struct errmsg *err);
/* Starts a consistent read of the cluster's keys. It waits for a change unless `index` is 0. */
void fence_http_list(struct fence_http *http, const struct fence_file *file, uint64_t index);
/* Returns what `status` means for a write. If that has failed, http->problem says why. */
enum fence_result fence_http_result(struct fence_http *http, int status);
/* The same for fence_http_list. On success, it also replaces `*keys`. */
enum fence_result fence_http_keys(struct fence_http *http, int status,
                                  const struct fence_file *file, struct fence_keys *keys);

#endif
