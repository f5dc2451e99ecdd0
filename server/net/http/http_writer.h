#ifndef SERVER_NET_HTTP_HTTP_WRITER_H
#define SERVER_NET_HTTP_HTTP_WRITER_H

/* Writes the parts of HTTP/1.x messages (RFC 9112). http_parser.h reads them.
 *
 * The http_put functions append to `out`, and set `out->failed` if memory runs out. They do not
 * validate their arguments, so the caller must keep line breaks out of targets and headers. */

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* The interim response that asks a client to send its request body. */
#define HTTP_CONTINUE SLICE_LITERAL("HTTP/1.1 100 Continue\r\n\r\n")
/* The bytes that follow the data of a chunk. */
#define HTTP_CHUNK_END SLICE_LITERAL("\r\n")
/* The empty chunk that ends a chunked body. */
#define HTTP_LAST_CHUNK SLICE_LITERAL("0\r\n\r\n")

enum {
    /* Space for any chunk header: 16 hexadecimal digits, a line ending and a NUL. */
    HTTP_CHUNK_HEADER_BYTES_MAX = 19,
    /* The space that http_chunk_frame needs before and after the data. */
    HTTP_CHUNK_BEFORE_BYTES = 10,
    HTTP_CHUNK_AFTER_BYTES = 2,
};

/* --- the first line --- */

/* Appends an HTTP/1.1 request line. `target` must already be escaped. */
void http_put_request_line(struct buffer *out, struct slice method, struct slice target);
/* Ends a request line whose method and target the caller has appended. */
void http_put_request_line_end(struct buffer *out, bool http_1_0);
/* Appends a status line with Go's reason phrase, or with "Unknown" for a status that this program
 * does not use. */
void http_put_status_line(struct buffer *out, bool http_1_0, int status);

/* Appends `path`, escaped as by Go's URL.EscapedPath. */
void http_path_escape(struct buffer *out, struct slice path);
/* Appends `text`, escaped as by Go's url.QueryEscape. */
void http_query_escape(struct buffer *out, struct slice text);

/* --- headers --- */

/* Appends a header line. */
void http_put_header(struct buffer *out, struct slice name, struct slice value);
/* Appends a header line with a decimal value. */
void http_put_header_number(struct buffer *out, const char *name, uint64_t value);

/* Like http_put_header, for C strings. It is inline so that the compiler measures literals. */
static inline void http_put_header_text(struct buffer *out, const char *name, const char *value)
{
    http_put_header(out, slice_from_text(name), slice_from_text(value));
}

/* Appends an Authorization header for `credentials`, which are a user name, a colon and a password
 * (RFC 7617). */
void http_put_basic_authorization(struct buffer *out, struct slice credentials);

/* Returns true if the header can be written without injecting another header or message. */
bool http_header_is_safe(const char *name, const char *value);

/* Appends the empty line that ends a head. */
void http_put_head_end(struct buffer *out);
/* Appends a Content-Length header and ends the head. */
void http_put_head_end_sized(struct buffer *out, uint64_t body_bytes);
/* Ends the head of a message whose length is unknown. With `chunked`, it announces chunks first.
 * Otherwise, a response lasts until the connection closes, and a request has no further framing. */
void http_put_head_end_streamed(struct buffer *out, bool chunked);

/* --- chunks --- */

/* Appends `data` as one chunk. Empty data ends the body. */
void http_put_chunk(struct buffer *out, struct slice data);
/* Returns the line that precedes `size` bytes of data in a chunk, for a caller that must not copy
 * the data. The result points into `text`. HTTP_CHUNK_END must follow the data. */
struct slice http_chunk_header(char text[HTTP_CHUNK_HEADER_BYTES_MAX], size_t size);
/* Makes a chunk in place and returns it. `frame` holds HTTP_CHUNK_BEFORE_BYTES of free space,
 * `size` bytes of data, and HTTP_CHUNK_AFTER_BYTES of free space. A size of 0 ends the body. */
struct slice http_chunk_frame(char *frame, uint32_t size);

#endif
