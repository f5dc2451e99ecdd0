/* Parses the HTTP request of a bridge.
 *
 * The HTTP server has checked the request, or this program has written it. The parser therefore
 * only has to be safe, and need not diagnose every violation of the protocol. */

#include <inttypes.h>

#include "server/consul/bridge/bridge_internal.h"

enum { HEAD_BYTES_MAX = 160 * 1024, CHUNK_LINE_BYTES_MAX = 32 };

static struct slice find_pair(const struct buffer *pairs, const char *name, bool any_case)
{
    struct reader it = reader_from(buffer_slice(pairs));

    while (it.at < it.end) {
        const struct slice key = reader_string(&it), value = reader_string(&it);

        if ((any_case ? slice_equal_nocase : slice_equal)(key, slice_from_text(name))) {
            return value;
        }
    }
    return (struct slice){0};
}

struct slice bridge_param(const struct bridge_call *call, const char *name)
{
    return find_pair(&call->params, name, false);
}

struct slice bridge_header(const struct bridge_call *call, const char *name)
{
    return find_pair(&call->headers, name, true);
}

/* Removes the text before the first `separator` from `*text`, and returns it. */
static struct slice cut(struct slice *text, char separator)
{
    const char *at = text->size == 0 ? NULL : memchr(text->data, separator, text->size);
    const struct slice first =
        at == NULL ? *text : slice_from(text->data, (size_t)(at - text->data));

    *text = at == NULL ? SLICE_EMPTY : slice_from(at + 1, text->size - first.size - 1);
    return first;
}

static struct slice trim(struct slice text)
{
    while (text.size > 0 && (unsigned char)text.data[0] <= ' ') {
        text = slice_from(text.data + 1, text.size - 1);
    }
    while (text.size > 0 && (unsigned char)text.data[text.size - 1] <= ' ') {
        text.size--;
    }
    return text;
}

struct slice bridge_token(const struct bridge_call *call)
{
    const struct slice param = bridge_param(call, "token");
    const struct slice header = bridge_header(call, "X-Consul-Token");
    struct slice authorization = bridge_header(call, "Authorization");

    if (param.size > 0 || header.size > 0) {
        return param.size > 0 ? param : header;
    }
    return slice_equal_nocase(cut(&authorization, ' '), SLICE_LITERAL("Bearer"))
               ? trim(authorization)
               : SLICE_EMPTY;
}

struct slice bridge_node(const struct bridge_call *call)
{
    const struct slice node = bridge_header(call, "X-Proconsul-Node");

    return node.size > 0 ? node : slice_from_text(call->node_name);
}

bool bridge_is_from_consul(const struct bridge_call *call)
{
    return bridge_header(call, "X-Proconsul-Call").size > 0;
}

static void put_decoded(struct buffer *out, struct slice text, bool query)
{
    for (size_t i = 0; i < text.size; i++) {
        char c = text.data[i];

        if (c == '%' && i + 2 < text.size && slice_hex(text.data[i + 1]) >= 0 &&
            slice_hex(text.data[i + 2]) >= 0) {
            c = (char)(slice_hex(text.data[i + 1]) * 16 + slice_hex(text.data[i + 2]));
            i += 2;
        } else if (c == '+' && query) {
            c = ' ';
        }
        buffer_append_char(out, c);
    }
}

static void parse_query(struct bridge_call *call, struct slice query)
{
    struct buffer decoded = {0};
    size_t start = 0;

    /* Like Go before 1.17, the HTTP server separates parameters at semicolons too. */
    for (size_t i = 0; query.size > 0 && i <= query.size; i++) {
        if (i < query.size && query.data[i] != '&' && query.data[i] != ';') {
            continue;
        }
        struct slice value = slice_from(query.data + start, i - start);
        const struct slice name = cut(&value, '=');
        const struct slice parts[] = {name, value};

        for (size_t part = 0; part < 2; part++) {
            buffer_clear(&decoded);
            put_decoded(&decoded, parts[part], true);
            call->params.failed |= decoded.failed;
            buffer_put_string(&call->params, buffer_slice(&decoded));
        }
        start = i + 1;
    }
    buffer_deinit(&decoded);
}

/* Parses the digits at the start of `text`. The result saturates. */
static uint64_t parse_size(struct slice text, int base)
{
    uint64_t size = 0;

    for (size_t i = 0; i < text.size && slice_hex(text.data[i]) >= 0 && size >> 56 == 0; i++) {
        size = size * (uint64_t)base + (uint64_t)slice_hex(text.data[i]);
    }
    return size;
}

/* Parses the head at the start of `*input` and removes it. Returns false if it is incomplete. */
static bool parse_head(struct bridge_call *call, struct slice *input)
{
    struct slice rest = *input;
    struct slice line = trim(cut(&rest, '\n'));
    const struct slice method = cut(&line, ' ');
    struct slice target = cut(&line, ' ');

    call->http_1_0 = slice_equal(line, SLICE_LITERAL("HTTP/1.0"));
    buffer_clear(&call->headers);
    for (;;) {
        if (rest.size == 0 || memchr(rest.data, '\n', rest.size) == NULL) {
            return false;
        }
        if ((line = trim(cut(&rest, '\n'))).size == 0) {
            break;
        }
        buffer_put_string(&call->headers, cut(&line, ':'));
        buffer_put_string(&call->headers, trim(line));
    }
    *input = rest;
    buffer_append_slice(&call->path, method);
    buffer_append_char(&call->path, ' ');
    put_decoded(&call->path, cut(&target, '?'), false);
    parse_query(call, target);
    call->closes = call->http_1_0 ||
                   slice_equal_nocase(bridge_header(call, "Connection"), SLICE_LITERAL("close"));
    /* The HTTP server does not forward the body of a read, even if the head announces one. */
    if (!slice_equal(method, SLICE_LITERAL("GET")) && !slice_equal(method, SLICE_LITERAL("HEAD"))) {
        call->chunked = bridge_header(call, "Transfer-Encoding").size > 0;
        call->body_left = call->chunked ? 0 : parse_size(bridge_header(call, "Content-Length"), 10);
    }
    return true;
}

static bool is_snapshot(const struct bridge_call *call)
{
    return (call->route->flags & BRIDGE_SNAPSHOT) != 0;
}

static bool check_body_size(struct bridge_call *call)
{
    const uint64_t size = call->body.size + call->body_left;
    const uint64_t bytes_max =
        (call->route->flags & BRIDGE_VALUE) != 0 ? BRIDGE_VALUE_BYTES_MAX : BRIDGE_BODY_BYTES_MAX;

    return is_snapshot(call) || size <= bytes_max ||
           bridge_fail(call, 413,
                       "Request body(%" PRIu64 " bytes) too large, max size: %" PRIu64 " bytes.",
                       size, bytes_max);
}

/* Consumes body bytes from `*input`. Returns true once the body is complete. */
static bool parse_body(struct bridge_call *call, struct slice *input)
{
    while (check_body_size(call)) {
        const size_t size = call->body_left < input->size ? (size_t)call->body_left : input->size;

        buffer_append(is_snapshot(call) ? &call->to_server : &call->body, input->data, size);
        *input = slice_from(input->data + size, input->size - size);
        call->body_left -= size;
        if (call->body_left > 0 || !call->chunked) {
            return call->body_left == 0;
        }
        if (input->size == 0 || memchr(input->data, '\n', input->size) == NULL) {
            return input->size > CHUNK_LINE_BYTES_MAX &&
                   bridge_fail(call, 400, "malformed chunked encoding");
        }
        const struct slice line = trim(cut(input, '\n'));

        /* An empty line ends the previous chunk, and a size of zero ends the body. */
        call->body_left = parse_size(line, 16);
        call->chunked = line.size == 0 || call->body_left > 0;
    }
    return false;
}

static void begin_body(struct bridge_call *call, struct slice input)
{
    call->phase = BRIDGE_BODY;
    if (call->path.failed || call->params.failed || call->headers.failed) {
        (void)bridge_fail(call, 500, "out of memory");
    } else if (bridge_route_find(call) && check_body_size(call) &&
               (!is_snapshot(call) || bridge_encode(call)) && input.size == 0 &&
               (call->chunked || call->body_left > 0) && !call->http_1_0 &&
               bridge_header(call, "Expect").size > 0) {
        buffer_append_text(&call->to_client, "HTTP/1.1 100 Continue\r\n\r\n");
    }
}

void bridge_call_request(struct bridge_call *call, struct slice bytes)
{
    if (call->phase > BRIDGE_BODY || bytes.size == 0) {
        return;
    }
    buffer_append_slice(&call->input, bytes);
    if (call->input.failed) {
        (void)bridge_fail(call, 500, "out of memory");
        return;
    }
    struct slice input = buffer_slice(&call->input);

    if (call->phase == BRIDGE_HEAD && parse_head(call, &input)) {
        begin_body(call, input);
    } else if (call->phase == BRIDGE_HEAD && input.size > HEAD_BYTES_MAX) {
        (void)bridge_fail(call, 431, "the request head is too large");
    }
    if (call->phase == BRIDGE_BODY && parse_body(call, &input) &&
        (is_snapshot(call) || bridge_encode(call))) {
        call->phase = BRIDGE_CALLED;
    }
    if (call->phase > BRIDGE_BODY || input.size == 0) {
        buffer_deinit(&call->input);
    } else {
        memmove(call->input.data, input.data, input.size);
        call->input.size = input.size;
    }
}

void bridge_call_deinit(struct bridge_call *call)
{
    struct buffer *const buffers[] = {&call->to_server, &call->to_client, &call->input,
                                      &call->path,      &call->params,    &call->headers,
                                      &call->body,      &call->reply};

    for (size_t i = 0; i < sizeof(buffers) / sizeof(buffers[0]); i++) {
        buffer_deinit(buffers[i]);
    }
}
