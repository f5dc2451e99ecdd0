/* Builds the HTTP request of a health check from an untrusted definition. */

#include "server/net/check/probe_request.h"

#include <stdio.h>

#include "server/base/http_field.h"
#include "server/base/json.h"
#include "server/net/check/probe.h"
#include "server/net/http/http_head.h"
#include "server/net/http/http_writer.h"

/* Returns whether a header must be dropped when a redirect leads to another host. These are the
 * headers that Go drops, plus those for proxy credentials and Consul tokens. */
static bool probe_header_is_secret(struct slice name)
{
    static const char *const secrets[] = {
        "Authorization",    "Cookie",         "Cookie2", "Proxy-Authorization",
        "WWW-Authenticate", "X-Consul-Token", NULL};

    return slice_is_one_of_nocase(name, secrets);
}

/* Notes that a header cannot be sent as it is written. Its value may be a secret. */
static void probe_request_omit(struct probe_request *request, struct slice name, const char *reason)
{
    if (request->flaw.size == 0) {
        buffer_append_text(&request->flaw, "the header ");
        buffer_append_quoted(&request->flaw,
                             slice_from(name.data, name.size < 64 ? name.size : 64));
        buffer_printf(&request->flaw, " cannot be sent as it is written, because %s", reason);
    }
}

static void probe_request_add(struct probe_request *request, const char *name, struct slice value)
{
    const struct slice key = slice_from_text(name);
    char size[24];

    if (!http_is_token(key)) {
        /* A whole header line in place of the name would reveal its value. */
        probe_request_omit(request, slice_before(key, ':'),
                           "its name has a blank, a colon or another invalid character");
        return;
    }
    if (!http_is_field_value(value)) {
        probe_request_omit(request, key, "its value has a line end or another control character");
        return;
    }
    if (slice_equal_nocase(key, SLICE_LITERAL("content-length")) ||
        slice_equal_nocase(key, SLICE_LITERAL("transfer-encoding"))) {
        (void)snprintf(size, sizeof(size), "%zu", request->body.size);
        if (!slice_equal(value, slice_from_text(size))) {
            probe_request_omit(request, key, "the agent gives the length of the body itself");
        }
        return;
    }
    if (slice_equal_nocase(key, SLICE_LITERAL("connection"))) {
        if (!slice_equal_nocase(value, SLICE_LITERAL("close"))) {
            http_put_header(&request->connection, key, value);
        }
        return;
    }
    if (slice_equal_nocase(key, SLICE_LITERAL("host"))) {
        if (request->host.size > 0 && !slice_equal(buffer_slice(&request->host), value)) {
            probe_request_omit(request, key, "it has several values");
        }
        buffer_clear(&request->host);
        buffer_append_slice(&request->host, value);
        return;
    }
    request->authorized =
        request->authorized || slice_equal_nocase(key, SLICE_LITERAL("authorization"));
    http_put_header(probe_header_is_secret(key) ? &request->secret : &request->header, key, value);
}

static void probe_request_add_all(struct probe_request *request, const json_t *header)
{
    bool agent_given = false;
    bool accept_given = false;
    const char *name;
    json_t *values;

    json_object_foreach(json_unconst(header), name, values)
    {
        const struct slice key = slice_from_text(name);
        size_t i;
        json_t *value;

        agent_given = agent_given || slice_equal_nocase(key, SLICE_LITERAL("user-agent"));
        accept_given = accept_given || slice_equal_nocase(key, SLICE_LITERAL("accept"));
        json_array_foreach(values, i, value)
        {
            probe_request_add(request, name, json_slice(value));
        }
    }
    if (!agent_given) {
        probe_request_add(request, "User-Agent", SLICE_LITERAL("Consul Health Check"));
    }
    if (!accept_given) {
        probe_request_add(request, "Accept", SLICE_LITERAL("text/plain, text/*, */*"));
    }
}

void probe_request_init(struct probe_request *request, struct slice method, const json_t *header,
                        struct slice body)
{
    *request = (struct probe_request){0};
    buffer_append_slice(&request->method, http_is_token(method) ? method : SLICE_LITERAL("GET"));
    if (method.size > 0 && !http_is_token(method)) {
        buffer_append_text(&request->flaw, "the method cannot be sent as it is written, because it "
                                           "has a blank or another invalid character");
    }
    buffer_append_slice(&request->body, body);
    probe_request_add_all(request, header);
}

void probe_request_deinit(struct probe_request *request)
{
    buffer_deinit(&request->method);
    buffer_deinit(&request->header);
    buffer_deinit(&request->secret);
    buffer_deinit(&request->host);
    buffer_deinit(&request->body);
    buffer_deinit(&request->connection);
    buffer_deinit(&request->flaw);
}

bool probe_can_send(struct slice method, const json_t *header, struct slice body,
                    struct errmsg *err)
{
    struct probe_request request;

    probe_request_init(&request, method, header, body);
    const bool good = request.flaw.size == 0 ||
                      errmsg_fail(err, "%.*s", (int)request.flaw.size, request.flaw.data);

    probe_request_deinit(&request);
    return good;
}

void probe_request_redirect(struct probe_request *request, const struct probe_url *first,
                            const struct probe_url *to, bool named, bool with_body)
{
    request->without_body = !with_body;
    if (named) {
        /* The redirect names a host, so drop the check definition's Host header, which was meant
         * for the previous URL. */
        buffer_clear(&request->host);
    }
    if (!probe_url_is_below(to, first)) {
        buffer_clear(&request->secret);
        request->authorized = false;
    }
}

/* Adds Basic authentication from the URL's user name and password, unless the definition has its
 * own Authorization header. */
static void probe_request_authorize(const struct probe_request *request,
                                    const struct probe_url *url, struct buffer *out)
{
    struct buffer user = {0};

    if (url->user.size == 0 || request->authorized) {
        return;
    }
    probe_url_put_user(&user, url);
    out->failed = out->failed || user.failed;
    http_put_basic_authorization(out, buffer_slice(&user));
    buffer_deinit(&user);
}

void probe_request_write(const struct probe_request *request, const struct probe_url *url,
                         struct buffer *out)
{
    const struct slice body = request->without_body ? SLICE_EMPTY : buffer_slice(&request->body);

    buffer_append_slice(out, buffer_slice(&request->method));
    buffer_append_char(out, ' ');
    if (url->path.size == 0 || url->path.data[0] != '/') {
        buffer_append_char(out, '/');
    }
    for (size_t i = 0; i < url->path.size; i++) {
        if (url->path.data[i] == ' ') {
            buffer_append_text(out, "%20");
        } else {
            buffer_append_char(out, url->path.data[i]);
        }
    }
    http_put_request_line_end(out, false);
    http_put_header(out, SLICE_LITERAL("Host"),
                    request->host.size > 0 ? buffer_slice(&request->host) : url->authority);
    buffer_append_slice(out, buffer_slice(&request->header));
    buffer_append_slice(out, buffer_slice(&request->secret));
    probe_request_authorize(request, url, out);
    if (body.size > 0) {
        http_put_header_number(out, "Content-Length", body.size);
    }
    http_put_header_text(out, "Connection", "close");
    buffer_append_slice(out, buffer_slice(&request->connection));
    http_put_head_end(out);
    buffer_append_slice(out, body);
    out->failed = out->failed || request->method.failed || request->header.failed ||
                  request->secret.failed || request->host.failed || request->body.failed ||
                  request->connection.failed;
}
