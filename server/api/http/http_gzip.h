#ifndef SERVER_API_HTTP_HTTP_GZIP_H
#define SERVER_API_HTTP_HTTP_GZIP_H

/* Support for "Content-Encoding: gzip". This module parses Accept-Encoding and manages the
 * compressors. One compressor is shared by all responses that are compressed in a single call, and
 * a limited number serve responses that are compressed incrementally. It does no I/O. */

#include <stdbool.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Limits on compression. They are needed because each compressor uses 264 KiB of memory and runs on
 * the event loop. */
enum {
    /* Maximum number of responses that are compressed incrementally at the same time. Further
     * responses are sent uncompressed. */
    HTTP_GZIP_MAX = 32,
    /* Number of bytes of a large response that are compressed in one step. A step takes about a
     * millisecond. */
    HTTP_GZIP_CHUNK_BYTES = 64 * 1024,
    /* Maximum size of a response that is compressed in a single call. Larger ones are compressed
     * incrementally. */
    HTTP_GZIP_WHOLE_BYTES_MAX = 128 * 1024,
    /* Maximum size of a response that is compressed for a client on this machine. No network
     * carries it, so gzip only costs both sides time. Up to this size that is too little to differ
     * from Consul for. */
    HTTP_GZIP_LOCAL_BYTES_MAX = 4096,
};

struct http_gzip;

/* The compressors of one server. A zeroed struct is ready to use. */
struct http_gzip_pool {
    /* The shared compressor for http_gzip_whole. Owned, and NULL until first used. */
    struct http_gzip *whole;
    unsigned count; /* Number of incremental compressors in use. */
};

/* Frees the shared compressor. All incremental compressors must have been freed already. */
void http_gzip_pool_deinit(struct http_gzip_pool *pool);

/* Returns true if this Accept-Encoding value accepts gzip. Pass only the first Accept-Encoding
 * header, because Consul ignores the others. As in Consul, the last "gzip" entry decides, and "*"
 * and "x-gzip" do not count.
 *
 * Unlike Consul, this function returns false for every spelling of a zero weight ("Q=0", "q=0;x=1")
 * and for weights that RFC 9110 does not allow ("1e-3"). Returning false is always safe, because
 * every client can read an uncompressed response. */
bool http_gzip_accepted(struct slice value);

/* Compresses `in` and appends it to `out` as one complete gzip stream. Returns false if memory runs
 * out, in which case the caller must discard `out`. */
bool http_gzip_whole(struct http_gzip_pool *pool, struct slice in, struct buffer *out);

/* Returns an incremental compressor, to be freed with http_gzip_free. Returns NULL if memory runs
 * out or HTTP_GZIP_MAX compressors are in use. */
struct http_gzip *http_gzip_new(struct http_gzip_pool *pool);
/* Compresses `in` and appends any output that is ready to `out`. If `end` is true, also finishes
 * the gzip stream. Returns false if memory runs out, after which the stream cannot be continued. */
bool http_gzip_put(struct http_gzip *gzip, struct slice in, bool end, struct buffer *out);
/* Frees a compressor from http_gzip_new. Accepts NULL. */
void http_gzip_free(struct http_gzip_pool *pool, struct http_gzip *gzip);

#endif
