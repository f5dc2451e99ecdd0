/* Decodes the request target into path and parameters as Go's net/url does, and looks up headers.
 * This file does no I/O. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/ascii.h"
#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "kv/util/percent.h"
#include "server/api/http/http_dispatch.h"
#include "server/api/http/http_internal.h"
#include "server/base/rune.h"

struct slice http_header(const struct http_request *request, const char *name)
{
    const struct http_conn *conn = request->conn;

    /* Search the raw request head line by line. Handlers look up two or three headers at most, so
     * that is cheaper than building a table. A waiting request has already freed its head, and
     * finds nothing. */
    if (conn->head_bytes == 0 || conn->in.size < conn->head_bytes) {
        return SLICE_EMPTY;
    }
    return http_head_value(slice_from(conn->in.data, conn->head_bytes), name);
}

/* --- the target --- */

/* Reduces a request target such as "http://host/path?query" (absolute form) to its path and query.
 * Returns any other target unchanged. */
static struct slice target_origin(struct slice target)
{
    static const char *const schemes[] = {"http://", "https://"};

    for (size_t i = 0; i < ARRAY_COUNT(schemes); i++) {
        const struct slice scheme = slice_from_text(schemes[i]);

        if (target.size >= scheme.size &&
            slice_equal_nocase((struct slice){target.data, scheme.size}, scheme)) {
            size_t at = scheme.size;

            while (at < target.size && target.data[at] != '/' && target.data[at] != '?') {
                at++;
            }
            if (at == target.size || target.data[at] == '?') {
                /* A target without a path means "/". Any query is dropped. */
                return SLICE_LITERAL("/");
            }
            return (struct slice){target.data + at, target.size - at};
        }
    }
    return target;
}

/* Decodes the parameters in `query`, and stores their names and values at `to`. */
static void target_parse_query(struct http_request *request, struct slice query, char *to)
{
    struct http_query_pair pair;

    while (http_query_next(&query, &pair)) {
        struct http_param param = {.name.data = to, .has_value = pair.has_value};

        if (request->param_count == HTTP_PARAMS_MAX ||
            !percent_decode(pair.name, PERCENT_PLUS_IS_SPACE, to, &param.name.size)) {
            request->private->bad_query = true;
            return;
        }
        to += param.name.size;
        param.value.data = pair.has_value ? to : "";
        if (!percent_decode(pair.value, PERCENT_PLUS_IS_SPACE, to, &param.value.size)) {
            request->private->bad_query = true;
            return;
        }
        to += param.value.size;
        request->params[request->param_count++] = param;
    }
}

/* Allocates one block for the parameters and the decoded text, or reuses the block of the previous
 * request. */
static bool request_reserve_text(struct http_request_private *private, size_t size)
{
    if (private->text_bytes >= size && private->text != NULL) {
        return true;
    }
    free(private->text);
    private->text = malloc(size);
    private->text_bytes = private->text == NULL ? 0 : (uint32_t)size;
    return private->text != NULL;
}

int http_request_parse_target(struct http_request *request, struct slice target)
{
    struct http_request_private *private = request->private;
    struct slice query = SLICE_EMPTY;
    size_t count = 0;

    target = target_origin(target);
    if (target.size == 0 || (target.data[0] != '/' && request->method != HTTP_METHOD_OPTIONS)) {
        return 400;
    }
    if (ascii_has_control(target)) {
        return 400;
    }
    const char *mark = memchr(target.data, '?', target.size);

    if (mark != NULL) {
        query = (struct slice){mark + 1, target.size - (size_t)(mark - target.data) - 1};
        target.size = (size_t)(mark - target.data);
        count = 1;
        for (size_t i = 0; i < query.size && count < HTTP_PARAMS_MAX; i++) {
            count += query.data[i] == '&' || query.data[i] == ';';
        }
    }
    const size_t params_bytes = count * sizeof(struct http_param);

    if (!request_reserve_text(private, params_bytes + target.size + query.size + 1)) {
        return 500;
    }
    char *path = private->text + params_bytes;

    request->params = (struct http_param *)(void *)private->text;
    request->param_count = 0;
    request->path.data = path;
    if (!percent_decode(target, PERCENT_PLUS_IS_LITERAL, path, &request->path.size)) {
        return 400;
    }
    target_parse_query(request, query, path + request->path.size);
    assert(request->param_count <= count);
    request->pretty = http_has_param(request, "pretty");
    return 0;
}

const struct http_param *http_param(const struct http_request *request, const char *name)
{
    const size_t size = strlen(name);

    for (size_t i = 0; i < request->param_count; i++) {
        const struct http_param *param = &request->params[i];

        if (param->name.size == size && memcmp(param->name.data, name, size) == 0) {
            return param;
        }
    }
    return NULL;
}

bool http_has_param(const struct http_request *request, const char *name)
{
    return http_param(request, name) != NULL;
}

struct slice http_param_value(const struct http_request *request, const char *name)
{
    const struct http_param *param = http_param(request, name);

    return param == NULL ? SLICE_EMPTY : param->value;
}

/* --- paths --- */

/* Approximates Go's unicode.IsPrint. It rejects control characters, spaces other than ' ',
 * formatting characters and private-use characters. Unassigned code points are accepted, because a
 * later Unicode version may define them. */
static bool rune_printable(uint32_t rune)
{
    static const struct {
        uint32_t first, last;
    } refused[] = {
        {0x0000, 0x001f},   {0x007f, 0x00a0},    {0x00ad, 0x00ad},   {0x0600, 0x0605},
        {0x061c, 0x061c},   {0x06dd, 0x06dd},    {0x070f, 0x070f},   {0x08e2, 0x08e2},
        {0x1680, 0x1680},   {0x180e, 0x180e},    {0x2000, 0x200f},   {0x2028, 0x202f},
        {0x205f, 0x206f},   {0x3000, 0x3000},    {0xd800, 0xf8ff},   {0xfeff, 0xfeff},
        {0xfff9, 0xfffb},   {0xfffe, 0xffff},    {0x110bd, 0x110bd}, {0x1d173, 0x1d17a},
        {0xe0001, 0xe007f}, {0xf0000, RUNE_MAX},
    };

    for (size_t i = 0; i < ARRAY_COUNT(refused); i++) {
        if (rune >= refused[i].first && rune <= refused[i].last) {
            return false;
        }
    }
    return true;
}

bool http_path_printable(struct slice path)
{
    size_t at = 0;

    while (at < path.size) {
        if (path.data[at] >= ' ' && path.data[at] < 0x7f) {
            at++;
            /* Invalid UTF-8 decodes to RUNE_BAD, which Go treats as printable. */
        } else if (!rune_printable(rune_next(path, &at))) {
            return false;
        }
    }
    return true;
}

void http_params_encode(struct buffer *out, const struct http_request *request)
{
    size_t order[HTTP_PARAMS_MAX];

    /* Sort by name. Parameters with the same name keep their order. */
    for (size_t i = 0; i < request->param_count; i++) {
        size_t at = i;

        while (at > 0 &&
               slice_compare(request->params[order[at - 1]].name, request->params[i].name) > 0) {
            order[at] = order[at - 1];
            at--;
        }
        order[at] = i;
    }
    for (size_t i = 0; i < request->param_count; i++) {
        const struct http_param *param = &request->params[order[i]];

        if (i > 0) {
            buffer_append_char(out, '&');
        }
        http_query_escape(out, param->name);
        buffer_append_char(out, '=');
        http_query_escape(out, param->value);
    }
}

bool http_parse_u64(struct slice text, uint64_t *out, struct errmsg *err)
{
    if (decimal_parse(text, UINT64_MAX, out)) {
        return true;
    }
    /* If a non-digit follows a number that is out of range, Go reports a syntax error. */
    const bool is_number = text.size > 0 && decimal_span(text) == text.size;
    struct buffer quoted = {0};

    buffer_append_quoted(&quoted, text);
    (void)errmsg_set(err, 0, "strconv.ParseUint: parsing %.*s: %s",
                     quoted.size < 300 ? (int)quoted.size : 300,
                     quoted.data == NULL ? "" : quoted.data,
                     is_number ? "value out of range" : "invalid syntax");
    buffer_deinit(&quoted);
    return false;
}

bool http_body_json_admit(struct http_request *request)
{
    const size_t bytes = json_tree_bytes(request->body);

    if (bytes + request->body.size > HTTP_JSON_LARGE_BYTES && !http_may_send_large(request)) {
        return false;
    }
    if (bytes > HTTP_JSON_BYTES_MAX) {
        http_reply_error(request, 413,
                         "Request body has too many JSON values: they need about %zu bytes of "
                         "memory, max size: %d bytes.",
                         bytes, HTTP_JSON_BYTES_MAX);
        return false;
    }
    return true;
}

json_t *http_body_json(struct http_request *request, const char *error_prefix)
{
    return http_body_json_admit(request) ? http_json_parse(request, request->body, error_prefix)
                                         : NULL;
}

json_t *http_json_parse(struct http_request *request, struct slice body, const char *error_prefix)
{
    const size_t flags = JSON_DISABLE_EOF_CHECK | JSON_DECODE_ANY | JSON_ALLOW_NUL;
    struct buffer repaired = {0};
    json_error_t error;
    json_t *root;

    if (body.size == 0) {
        http_reply_error(request, 400, "%s: EOF", error_prefix);
        return NULL;
    }
    root = json_loadb(body.data, body.size, flags, &error);
    if (root == NULL && json_repair(&repaired, body)) {
        if (repaired.failed) {
            buffer_deinit(&repaired);
            http_reply_error(request, 500, "out of memory");
            return NULL;
        }
        root = json_loadb(repaired.data, repaired.size, flags, &error);
    }
    buffer_deinit(&repaired);
    if (root == NULL) {
        http_reply_error(request, 400, "%s: invalid JSON: %s", error_prefix, error.text);
    }
    return root;
}
