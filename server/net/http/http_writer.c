/* Writes the first lines, headers and chunks of HTTP/1.x messages. */

#include "server/net/http/http_writer.h"

#include <inttypes.h>
#include <stdio.h>

#include "kv/util/macros.h"
#include "kv/util/percent.h"
#include "server/base/json.h"

/* --- the first line --- */

void http_put_request_line(struct buffer *out, struct slice method, struct slice target)
{
    buffer_append_slice(out, method);
    buffer_append_char(out, ' ');
    buffer_append_slice(out, target);
    http_put_request_line_end(out, false);
}

void http_put_request_line_end(struct buffer *out, bool http_1_0)
{
    buffer_append_text(out, http_1_0 ? " HTTP/1.0\r\n" : " HTTP/1.1\r\n");
}

static const char *status_text(int status)
{
    static const struct {
        int status;
        const char *text;
    } texts[] = {
        {200, "OK"},
        {301, "Moved Permanently"},
        {400, "Bad Request"},
        {401, "Unauthorized"},
        {403, "Forbidden"},
        {404, "Not Found"},
        {405, "Method Not Allowed"},
        {409, "Conflict"},
        {413, "Request Entity Too Large"},
        {414, "Request URI Too Long"},
        {415, "Unsupported Media Type"},
        {417, "Expectation Failed"},
        {429, "Too Many Requests"},
        {431, "Request Header Fields Too Large"},
        {500, "Internal Server Error"},
        {501, "Not Implemented"},
        {503, "Service Unavailable"},
    };

    for (size_t i = 0; i < ARRAY_COUNT(texts); i++) {
        if (texts[i].status == status) {
            return texts[i].text;
        }
    }
    return "Unknown";
}

void http_put_status_line(struct buffer *out, bool http_1_0, int status)
{
    buffer_append_text(out, http_1_0 ? "HTTP/1.0 " : "HTTP/1.1 ");
    json_put_u64(out, (uint64_t)status);
    buffer_append_char(out, ' ');
    buffer_append_text(out, status_text(status));
    buffer_append(out, "\r\n", 2);
}

void http_path_escape(struct buffer *out, struct slice path)
{
    percent_encode(out, path, PERCENT_UNRESERVED "$&+,/:;=@");
}

void http_query_escape(struct buffer *out, struct slice text)
{
    const size_t start = out->size;

    percent_encode(out, text, PERCENT_UNRESERVED " ");
    for (size_t i = start; i < out->size; i++) {
        if (out->data[i] == ' ') {
            out->data[i] = '+';
        }
    }
}

/* --- headers --- */

void http_put_header(struct buffer *out, struct slice name, struct slice value)
{
    /* Every response has several headers, so the line is reserved at once. */
    const size_t size = name.size + value.size + 4;
    char *at = buffer_reserve(out, size);

    if (at == NULL) {
        return;
    }
    at = mempcpy(at, name.data, name.size);
    *at++ = ':';
    *at++ = ' ';
    if (value.size > 0) {
        at = mempcpy(at, value.data, value.size);
    }
    *at++ = '\r';
    *at = '\n';
    out->size += size;
}

void http_put_header_number(struct buffer *out, const char *name, uint64_t value)
{
    buffer_append_text(out, name);
    buffer_append(out, ": ", 2);
    json_put_u64(out, value);
    buffer_append(out, "\r\n", 2);
}

void http_put_basic_authorization(struct buffer *out, struct slice credentials)
{
    struct buffer quoted = {0};

    json_put_base64(&quoted, credentials);
    out->failed |= quoted.failed;
    if (!quoted.failed) {
        buffer_append_text(out, "Authorization: Basic ");
        buffer_append(out, quoted.data + 1, quoted.size - 2);
        buffer_append(out, "\r\n", 2);
    }
    buffer_deinit(&quoted);
}

bool http_header_is_safe(const char *name, const char *value)
{
    return name[0] != '\0' && strpbrk(name, "\r\n: ") == NULL && strpbrk(value, "\r\n") == NULL;
}

void http_put_head_end(struct buffer *out)
{
    buffer_append(out, "\r\n", 2);
}

void http_put_head_end_sized(struct buffer *out, uint64_t body_bytes)
{
    http_put_header_number(out, "Content-Length", body_bytes);
    http_put_head_end(out);
}

void http_put_head_end_streamed(struct buffer *out, bool chunked)
{
    if (chunked) {
        http_put_header_text(out, "Transfer-Encoding", "chunked");
    }
    http_put_head_end(out);
}

/* --- chunks --- */

void http_put_chunk(struct buffer *out, struct slice data)
{
    char header[HTTP_CHUNK_HEADER_BYTES_MAX];

    buffer_append_slice(out, http_chunk_header(header, data.size));
    buffer_append_slice(out, data);
    buffer_append_slice(out, HTTP_CHUNK_END);
}

struct slice http_chunk_header(char text[HTTP_CHUNK_HEADER_BYTES_MAX], size_t size)
{
    return slice_from(text, (size_t)snprintf(text, HTTP_CHUNK_HEADER_BYTES_MAX, "%zx\r\n", size));
}

struct slice http_chunk_frame(char *frame, uint32_t size)
{
    char header[HTTP_CHUNK_BEFORE_BYTES + 1];

    /* Leading zeros give the header a fixed width, so that the data need not move. */
    (void)snprintf(header, sizeof(header), "%08" PRIx32 "\r\n", size);
    memcpy(frame, header, HTTP_CHUNK_BEFORE_BYTES);
    memcpy(frame + HTTP_CHUNK_BEFORE_BYTES + size, HTTP_CHUNK_END.data, HTTP_CHUNK_AFTER_BYTES);
    return slice_from(frame, HTTP_CHUNK_BEFORE_BYTES + (size_t)size + HTTP_CHUNK_AFTER_BYTES);
}
