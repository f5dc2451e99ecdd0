/* Validates the heads of HTTP/1.x messages, and lets llhttp remove the framing from their bodies.
 *
 * Versions 8 and 9 of llhttp disagree with each other, or with Go, about methods, targets, bare
 * LFs, folded lines and header names. This file decides those cases before llhttp sees the head. */

#include "server/net/http/http_parser.h"

#include "kv/util/decimal.h"
#include "server/base/http_field.h"

/* The state of one call into this file. llhttp's callbacks find it in llhttp_t.data. */
struct run {
    llhttp_t *llhttp;
    http_body_handler on_body;
    void *context;
    bool skip_body; /* No body follows, whatever the headers announce. */
    bool complete;
    bool malformed;
};

/* What the headers of a request say, beyond the members of struct http_request_head. */
struct request_notes {
    bool close, keep_alive; /* Options of the Connection header. */
    bool bare_lf;           /* At least one line ends in LF without CR. */
};

/* --- llhttp --- */

static int run_on_headers_complete(llhttp_t *llhttp)
{
    const struct run *run = llhttp->data;

    llhttp->upgrade = 0; /* Ignore any Upgrade header. This program never switches protocols. */
    return run->skip_body ? 1 : 0;
}

static int run_on_body(llhttp_t *llhttp, const char *at, size_t size)
{
    const struct run *run = llhttp->data;

    if (size > 0) {
        run->on_body(run->context, slice_from(at, size));
    }
    return 0;
}

static int run_on_message_complete(llhttp_t *llhttp)
{
    struct run *run = llhttp->data;

    run->complete = true;
    return HPE_PAUSED; /* The bytes that follow belong to another message. */
}

static void run_begin(struct run *run, struct http_parser *parser, llhttp_type_t type)
{
    static const llhttp_settings_t settings = {
        .on_headers_complete = run_on_headers_complete,
        .on_body = run_on_body,
        .on_message_complete = run_on_message_complete,
    };

    llhttp_init(&parser->llhttp, type, &settings);
    *run = (struct run){.llhttp = &parser->llhttp};
}

/* Passes `bytes` to llhttp, and returns those that follow the end of the message. */
static struct slice run_execute(struct run *run, struct slice bytes)
{
    if (run->complete || run->malformed || bytes.size == 0) {
        return bytes;
    }
    run->llhttp->data = run;
    const llhttp_errno_t rc = llhttp_execute(run->llhttp, bytes.data, bytes.size);

    run->llhttp->data = NULL;
    if (!run->complete) {
        run->malformed = rc != HPE_OK;
        return SLICE_EMPTY;
    }
    const char *end = llhttp_get_error_pos(run->llhttp);

    assert(end >= bytes.data);
    assert(end <= bytes.data + bytes.size);
    return slice_from(end, bytes.size - (size_t)(end - bytes.data));
}

/* Passes a part of a head to llhttp. The head is ambiguous if llhttp stops before its end. */
static void run_head(struct run *run, struct slice bytes)
{
    if (run_execute(run, bytes).size > 0) {
        run->malformed = true;
    }
}

/* Passes a line with CR LF as its ending. Go accepts a bare LF, but llhttp's lenient flags would
 * also accept other invalid input. */
static void run_line(struct run *run, struct slice text)
{
    run_head(run, text);
    run_head(run, SLICE_LITERAL("\r\n"));
}

static enum http_parse_result run_result(const struct run *run)
{
    if (run->malformed) {
        return HTTP_PARSE_MALFORMED;
    }
    return run->complete ? HTTP_PARSE_COMPLETE : HTTP_PARSE_MORE;
}

/* Returns true if the text of a line has no CR and no NUL. */
static bool line_is_clean(struct slice text)
{
    return memchr(text.data, '\r', text.size) == NULL && memchr(text.data, '\0', text.size) == NULL;
}

/* --- requests --- */

static bool is_method_byte(char c)
{
    return (c >= 'A' && c <= 'Z') || (c >= 'a' && c <= 'z') || c == '-' || c == '_';
}

/* Returns the method at the start of `head`, or an empty slice if the request line is malformed. */
static struct slice request_method(struct slice head)
{
    size_t size = 0;

    while (size < head.size && size < HTTP_METHOD_BYTES_MAX && is_method_byte(head.data[size])) {
        size++;
    }
    if (size + 1 >= head.size || head.data[size] != ' ' || head.data[size + 1] == ' ') {
        return SLICE_EMPTY;
    }
    return slice_from(head.data, size);
}

/* Removes the target from `*rest`, which follows the method and its space, and returns it. Passes
 * it to llhttp only up to its first non-ASCII byte. Go accepts such bytes, but llhttp does not. */
static struct slice run_target(struct run *run, struct slice *rest)
{
    const char *data = rest->data;
    size_t size = 0;

    while (size < rest->size && (signed char)data[size] > ' ') {
        size++;
    }
    /* llhttp would take the next word for the target if it received nothing of this one. */
    run->malformed |= size == 0;
    run_head(run, slice_from(data, size));
    while (size < rest->size && (unsigned char)data[size] > ' ' && data[size] != 0x7f) {
        size++;
    }
    /* Without its strict mode, llhttp 8 continues a target after a tab. The request would then be
     * served with only the first part, for example without its ?cas. */
    run->malformed |= size == rest->size || data[size] != ' ';
    *rest = slice_from(data + size, rest->size - size);
    return slice_from(data, size);
}

/* Records a header that determines where the message or the connection ends, and passes on any
 * other. Returns 0, or an error status with its message in `*text`. */
static int request_take_header(const struct http_header *header,
                               const struct http_request_options *options,
                               struct http_request_head *out, struct request_notes *notes,
                               const char **text)
{
    if (slice_equal_nocase(header->name, SLICE_LITERAL("content-length"))) {
        if (out->has_content_length ||
            !decimal_parse(header->value, INT64_MAX, &out->content_length)) {
            *text = "400 Bad Request: bad Content-Length";
            return 400;
        }
        out->has_content_length = true;
    } else if (slice_equal_nocase(header->name, SLICE_LITERAL("transfer-encoding"))) {
        if (out->chunked || !slice_equal_nocase(header->value, SLICE_LITERAL("chunked"))) {
            *text = "Unsupported transfer encoding";
            return 501;
        }
        out->chunked = true;
    } else if (slice_equal_nocase(header->name, SLICE_LITERAL("connection"))) {
        /* llhttp misses a "close" that is followed by a tab (nodejs/llhttp#866). A proxy that does
         * recognize it would expect no further response on the connection. */
        notes->close |= http_list_contains(header->value, SLICE_LITERAL("close"));
        notes->keep_alive |= http_list_contains(header->value, SLICE_LITERAL("keep-alive"));
    } else if (options->on_header != NULL) {
        options->on_header(options->context, header->name, header->value);
    }
    return 0;
}

/* Returns false if the line has a stray CR or a NUL. */
static bool request_check_line(struct slice line, struct request_notes *notes)
{
    const struct slice text = http_line_text(line);

    notes->bare_lf |= line.size - text.size < 2;
    return line_is_clean(text);
}

/* Checks the lines of a head. Returns 0, or an error status with its message in `*text`. */
static int request_check(struct slice head, const struct http_request_options *options,
                         struct http_request_head *out, struct request_notes *notes,
                         const char **text)
{
    const struct slice first = http_line_next(&head);
    struct http_header header;

    if (first.size > options->line_bytes_max) {
        *text = "414 URI Too Long";
        return 414;
    }
    *text = "400 Bad Request: malformed header";
    if (!request_check_line(first, notes)) {
        return 400;
    }
    for (size_t count = 0; http_header_next(&head, &header); count++) {
        if (!request_check_line(header.line, notes)) {
            return 400;
        }
        if (count == options->headers_max) {
            *text = "431 Request Header Fields Too Large";
            return 431;
        }
        /* This also rejects a folded line and a space before the colon. */
        if (!http_is_token(header.name)) {
            return 400;
        }
        const int status = request_take_header(&header, options, out, notes, text);

        if (status != 0) {
            return status;
        }
    }
    notes->bare_lf |= head.size < 2; /* Only the empty line remains. */
    if (out->chunked && out->has_content_length) {
        *text = "400 Bad Request: both Content-Length and Transfer-Encoding";
        return 400;
    }
    return 0;
}

int http_parser_begin_request(struct http_parser *parser, struct slice head,
                              const struct http_request_options *options,
                              struct http_request_head *out, const char **text)
{
    struct request_notes notes = {0};
    struct run run;

    *out = (struct http_request_head){.method = request_method(head)};
    if (out->method.size == 0) {
        *text = "400 Bad Request: malformed request line";
        return 400;
    }
    const int status = request_check(head, options, out, &notes, text);

    if (status != 0) {
        return status;
    }
    struct slice rest =
        slice_from(head.data + out->method.size + 1, head.size - out->method.size - 1);

    /* llhttp rejects unknown methods, which would cause a 400 where Consul sends a 405. It is
     * therefore always given GET. The method does not affect the rest of the parsing. */
    run_begin(&run, parser, HTTP_REQUEST);
    run_head(&run, SLICE_LITERAL("GET "));
    out->target = run_target(&run, &rest);
    while (notes.bare_lf && rest.size > 0) {
        run_line(&run, http_line_text(http_line_next(&rest)));
    }
    run_head(&run, rest);
    if (run.malformed || parser->llhttp.http_major != 1 || parser->llhttp.http_minor > 1) {
        *text = "400 Bad Request";
        return 400;
    }
    out->http_1_0 = parser->llhttp.http_minor == 0;
    out->keep_alive = !notes.close && (!out->http_1_0 || notes.keep_alive);
    out->complete = run.complete;
    return 0;
}

/* --- responses --- */

enum http_parse_result http_parser_begin_response(struct http_parser *parser, struct slice head,
                                                  bool head_only, http_header_handler on_header,
                                                  void *context)
{
    const unsigned status = http_head_status(head);
    const struct slice first = http_line_text(http_line_next(&head));
    struct http_header header;
    struct run run;

    if (status == 0 || !line_is_clean(first)) {
        return HTTP_PARSE_MALFORMED;
    }
    run_begin(&run, parser, HTTP_RESPONSE);
    /* RFC 9112, section 6.3. Only version 9 of llhttp applies this rule to a declared length. */
    run.skip_body = head_only || status < 200 || status == 204 || status == 304;
    run_line(&run, first);
    while (http_header_next(&head, &header)) {
        if (header.line.data[0] == ' ' || header.line.data[0] == '\t') {
            continue;
        }
        if (header.name.size == 0 || !line_is_clean(http_line_text(header.line))) {
            return HTTP_PARSE_MALFORMED;
        }
        /* llhttp needs only the headers that frame the body. */
        if (slice_equal_nocase(header.name, SLICE_LITERAL("content-length")) ||
            slice_equal_nocase(header.name, SLICE_LITERAL("transfer-encoding"))) {
            run_head(&run, header.name);
            run_head(&run, SLICE_LITERAL(":"));
            run_line(&run, header.value);
        }
        on_header(context, header.name, header.value);
    }
    run_line(&run, SLICE_EMPTY);
    return run_result(&run);
}

/* --- bodies --- */

enum http_parse_result http_parser_feed(struct http_parser *parser, struct slice *input,
                                        http_body_handler on_body, void *context)
{
    struct run run = {.llhttp = &parser->llhttp, .on_body = on_body, .context = context};

    *input = run_execute(&run, *input);
    return run_result(&run);
}

uint64_t http_parser_pending_bytes(const struct http_parser *parser)
{
    return parser->llhttp.content_length;
}

bool http_parser_finish(struct http_parser *parser)
{
    struct run run = {.llhttp = &parser->llhttp};

    parser->llhttp.data = &run;
    (void)llhttp_finish(&parser->llhttp); /* An error leaves the message incomplete. */
    parser->llhttp.data = NULL;
    return run.complete;
}
