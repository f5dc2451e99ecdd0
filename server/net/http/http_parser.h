#ifndef SERVER_NET_HTTP_HTTP_PARSER_H
#define SERVER_NET_HTTP_HTTP_PARSER_H

/* Parses HTTP/1.x requests and responses with llhttp. No other code calls that library.
 *
 * The caller first buffers a complete head (http_head.h) and passes it to one of the begin
 * functions. It then feeds the body as it arrives. The parser allocates nothing and keeps no
 * pointers, so it needs no cleanup and may be moved. All results borrow from the input. The caller
 * limits the size of the head and the body. */

#include <llhttp.h>

#include "server/net/http/http_head.h"

enum { HTTP_METHOD_BYTES_MAX = 32 }; /* Maximum length of a method name. */

struct http_parser {
    llhttp_t llhttp;
};

enum http_parse_result {
    HTTP_PARSE_MORE,     /* The message is incomplete. */
    HTTP_PARSE_COMPLETE, /* The message has ended. */
    HTTP_PARSE_MALFORMED,
};

/* Receives one header. If the head turns out to be malformed, the caller must discard it. */
typedef void (*http_header_handler)(void *context, struct slice name, struct slice value);
/* Receives the next bytes of a body, without any chunk headers. They are never empty. */
typedef void (*http_body_handler)(void *context, struct slice bytes);

struct http_request_options {
    size_t line_bytes_max; /* Maximum size of the request line. */
    size_t headers_max;    /* Maximum number of headers. */
    /* Receives the headers other than Connection, Content-Length and Transfer-Encoding. May be
     * NULL. */
    http_header_handler on_header;
    void *context;
};

struct http_request_head {
    struct slice method;
    struct slice target; /* Still percent-encoded. */
    bool http_1_0;
    bool keep_alive; /* The client lets the connection stay open after the response. */
    bool chunked;
    bool has_content_length;
    uint64_t content_length;
    bool complete; /* The request has no body. */
};

/* Begins a request with its complete `head`. Any method is accepted. The check is stricter than
 * llhttp's: it rejects bare CRs, NULs, folded lines, spaces before a colon and ambiguous lengths,
 * so that a proxy cannot parse the same bytes as a different request (RFC 9112, section 11.2).
 * Returns 0, or the status with which to reject the request and a static message in `*text`. */
int http_parser_begin_request(struct http_parser *parser, struct slice head,
                              const struct http_request_options *options,
                              struct http_request_head *out, const char **text);

/* Begins a response with its complete `head`, and passes each header to `on_header`. `head_only`
 * means that the request was HEAD. An interim (1xx) response is a complete message of its own.
 * Like Go's client, this tolerates bare LFs, folded lines and unusual bytes in headers, because a
 * health check must not fail on them. The continuation of a folded line is ignored. */
enum http_parse_result http_parser_begin_response(struct http_parser *parser, struct slice head,
                                                  bool head_only, http_header_handler on_header,
                                                  void *context);

/* Parses the next bytes of a body, and passes its data to `on_body`. Trailers are ignored. If the
 * message ends, `*input` keeps the bytes that follow it. The message must still be incomplete. */
enum http_parse_result http_parser_feed(struct http_parser *parser, struct slice *input,
                                        http_body_handler on_body, void *context);
/* Returns how many more bytes the Content-Length or the current chunk has announced. */
uint64_t http_parser_pending_bytes(const struct http_parser *parser);
/* Reports that the peer has closed the connection. Returns true if that completes a response
 * without a declared length. The message must still be incomplete. */
bool http_parser_finish(struct http_parser *parser);

#endif
