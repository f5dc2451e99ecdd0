/* Sends the requests of the command line, and interprets their responses. */

#include "server/cli/core/cli_client.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "kv/util/percent.h"
#include "kv/util/slice.h"
#include "server/base/json.h"
#include "server/base/json_flags.h"
#include "server/base/text.h"
#include "server/cli/core/cli_route.h"
#include "server/net/http/http_writer.h"

#define HTTPS_ONLY_RESPONSE SLICE_LITERAL("Client sent an HTTP request to an HTTPS server")

/* If the last request was denied or filtered, the token that it needs. Otherwise NULL. */
static const char *client_needed_token;
static bool client_may_be_hidden; /* The last request had no token, and its listing was empty. */
/* If the last request failed because of the TLS settings, what to change. Otherwise NULL. */
static const char *client_tls_advice;
static const struct cli_grant *client_used_grant; /* that of the last request, or NULL */
static int client_status;                         /* the result of cli_last_status */

/* Returns the weakest token of a generated site (site_token.c) that permits the whole command. The
 * request that was denied decides, unless the command sends others that need more. */
static const char *client_token_for(const struct cli_call *call, const struct cli_request *request)
{
    static const struct {
        const char *command, *token;
    } commands[] = {
        {"event", "management.token"},
        {"keyring", "operator.token"},
        {"lock", "management.token, or a token with agent:read, session:write and key:write"},
        {"migrate", "management.token"},
        {"operator autopilot set-config", "operator.token"},
        {"operator patroni dismiss", "operator.token"},
        {"site", "management.token"},
        {"snapshot", "management.token"},
    };
    const struct slice path = slice_from_text(request->path);
    /* `maint` reads before it writes. */
    const bool reads = strcmp(request->method, "GET") == 0 &&
                       !(strcmp(call->name, "maint") == 0 &&
                         (cli_option_on(call, "enable") || cli_option_on(call, "disable")));

    for (size_t i = 0; i < ARRAY_COUNT(commands); i++) {
        if (slice_starts_with(slice_from_text(call->name), slice_from_text(commands[i].command))) {
            return commands[i].token;
        }
    }
    if (request->needs_management || slice_starts_with(path, SLICE_LITERAL("/v1/acl/")) ||
        slice_starts_with(path, SLICE_LITERAL("/v1/event/"))) {
        return "management.token";
    }
    if (slice_starts_with(path, SLICE_LITERAL("/v1/kv/")) ||
        slice_starts_with(path, SLICE_LITERAL("/v1/operator/explain/key/"))) {
        return reads ? "monitoring.token for Patroni's keys, or else management.token"
                     : "operator.token for Patroni's keys, or else management.token";
    }
    return reads ? "monitoring.token" : "operator.token";
}

json_t *cli_fetch_bootstrap_obstacle(const struct cli_call *call)
{
    const char *needed_token = client_needed_token;
    struct errmsg ignored;
    json_t *obstacle = cli_fetch(call, "/v1/status/bootstrap", &ignored);

    if (json_string_length(obstacle) > 0) {
        return obstacle;
    }
    json_decref(obstacle);
    client_needed_token = needed_token; /* The earlier request has failed because of its token. */
    return NULL;
}

int cli_last_status(void)
{
    return client_status;
}

void cli_suggest_remedy(bool failed)
{
    if (client_may_be_hidden) {
        (void)cli_fail("The result may be empty because this command has no ACL token.");
    } else if (!failed) {
        return;
    }
    if (client_tls_advice != NULL) {
        (void)cli_fail("%s", client_tls_advice);
    }
    if (client_needed_token != NULL && client_used_grant != NULL) {
        (void)cli_fail(
            "The command has used the grant in %s. It may have expired, be revoked, or lack the "
            "permission.\nFor changes, a grant needs `site grant -write`. This command needs "
            "the permissions of %s.",
            client_used_grant->path, client_needed_token);
    } else if (client_needed_token != NULL) {
        (void)cli_fail("On a generated site, use -token-file with %s.\nThe tokens are in the site "
                       "directory. Root needs none for status, doctor, explain, members, catalog, "
                       "reload and leave.",
                       client_needed_token);
    }
}

/* --- requests --- */

void cli_put_escaped(struct buffer *out, const char *text)
{
    percent_encode(out, slice_from_text(text), PERCENT_UNRESERVED);
}

void cli_put_key(struct buffer *out, const char *key)
{
    buffer_append_text(out, "/v1/kv/");
    http_path_escape(out, slice_from_text(key));
}

static void client_put_target(struct buffer *out, const struct cli_call *call, const char *method,
                              const char *path)
{
    const char *given = cli_option(call, "datacenter");
    const struct slice datacenter = given == NULL ? SLICE_EMPTY : text_trim(slice_from_text(given));
    char mark = strchr(path, '?') != NULL ? '&' : '?';

    buffer_append_text(out, path);
    if (datacenter.size > 0) {
        buffer_printf(out, "%cdc=", mark);
        percent_encode(out, datacenter, PERCENT_UNRESERVED);
        mark = '&';
    }
    if (strcmp(method, "GET") == 0 && cli_option_on(call, "stale")) {
        buffer_printf(out, "%cstale=", mark);
    }
}

/* Formats an error like Go's url.Error, for example `Get "http://host/path": reason`. Returns
 * -1. */
static int client_fail(struct errmsg *err, const char *method, const struct cli_endpoint *endpoint,
                       const struct buffer *target, const char *what)
{
    struct buffer host = {0};
    char operation[16];

    /* Go writes the method with only its first letter in upper case. */
    (void)snprintf(operation, sizeof(operation), "%s", method);
    for (size_t i = 1; i < strlen(operation); i++) {
        operation[i] = slice_lower(operation[i]);
    }
    if (endpoint->local) {
        cli_put_escaped(&host, endpoint->text);
    } else {
        buffer_append_text(&host, endpoint->text);
    }
    (void)errmsg_set(err, -1, "%.9s \"%s://%.*s%.*s\": %.180s", operation,
                     endpoint->secure ? "https" : "http", host.size < 120 ? (int)host.size : 120,
                     host.data == NULL ? "" : host.data,
                     (int)(target->size < 100 ? target->size : 100), target->data, what);
    buffer_deinit(&host);
    return -1;
}

/* Appends a Basic authorization header if CONSUL_HTTP_AUTH ("user:password") is set. The header is
 * meant for a proxy in front of the agent. */
static void client_put_auth(struct buffer *out)
{
    const char *auth = getenv("CONSUL_HTTP_AUTH");
    struct buffer pair = {0};

    if (auth != NULL && auth[0] != 0) {
        /* A password can end with a blank, but not with the line end of a file from Windows. */
        buffer_printf(&pair, "%.*s%s", (int)strcspn(auth, "\r\n"), auth,
                      strchr(auth, ':') == NULL ? ":" : "");
        out->failed |= pair.failed;
        http_put_basic_authorization(out, buffer_slice(&pair));
    }
    buffer_deinit(&pair);
}

static void client_put_head(struct buffer *out, const struct cli_endpoint *endpoint,
                            const struct cli_request *request, const struct buffer *target,
                            const char *token)
{
    http_put_request_line(out, slice_from_text(request->method), buffer_slice(target));
    http_put_header_text(out, "Host", endpoint->local ? "localhost" : endpoint->text);
    if (token[0] != 0) {
        http_put_header_text(out, "X-Consul-Token", token);
    }
    client_put_auth(out);
    if (request->body_fd >= 0) {
        http_put_head_end_streamed(out, true);
    } else {
        http_put_head_end_sized(out, request->body.size);
    }
}

/* Formats Consul's error for a response whose status is not 200. Returns -1. */
static int client_fail_status(struct errmsg *err, const struct cli_response *response)
{
    const struct slice body = buffer_slice(&response->body);

    return errmsg_set(err, -1, "Unexpected response code: %d (%.*s)", response->status,
                      (int)(body.size < 400 ? body.size : 400), body.data);
}

/* Like client_fail_status, for a status 404 that a wrong address may have caused. */
static int client_fail_path(struct errmsg *err, const struct buffer *target,
                            const struct cli_response *response)
{
    const struct slice path = slice_before(buffer_slice(target), '?');
    const struct slice body = text_trim(slice_before(buffer_slice(&response->body), '\n'));

    return errmsg_set(err, -1,
                      "Unexpected response code: 404 (%.*s) for the path %.*s. " CLI_WRONG_PATH,
                      (int)(body.size < 200 ? body.size : 200), body.data,
                      (int)(path.size < 120 ? path.size : 120), path.data);
}

bool cli_found_nothing(const struct cli_response *response)
{
    return response->status == 404 && response->index != 0;
}

static int client_send(const struct cli_call *call, const struct cli_endpoint *endpoint,
                       const struct cli_request *request, const char *token,
                       struct cli_response *out, struct errmsg *err)
{
    struct errmsg reason = {""};
    struct buffer target = {0};
    struct buffer head = {0};
    int rc = 0;

    client_tls_advice = NULL;
    http_path_escape(&target, slice_from_text(endpoint->prefix));
    client_put_target(&target, call, request->method, request->path);
    client_put_head(&head, endpoint, request, &target, token);
    if (target.failed || head.failed) {
        rc = errmsg_set(err, -1, "out of memory");
    } else if (cli_exchange(buffer_slice(&head), request, out, &reason) != 0) {
        rc = client_fail(err, request->method, endpoint, &target, reason.text);
        /* With TLS 1.3, the rejection of a client certificate arrives after the handshake. */
        if (out->handshake_failed ||
            slice_starts_with(slice_from_text(reason.text), SLICE_LITERAL("tls: "))) {
            client_tls_advice = "TLS has failed. Check that this port serves HTTPS, and check "
                                "-ca-file, -tls-server-name and -client-cert.";
        }
    } else if (out->status == 400 && !endpoint->secure &&
               slice_starts_with(buffer_slice(&out->body), HTTPS_ONLY_RESPONSE)) {
        rc = client_fail_status(err, out);
        client_tls_advice = "This port serves HTTPS. Set CONSUL_HTTP_SSL=true, and set "
                            "CONSUL_CACERT to the file of the agent's CA.";
    } else if (out->status == 404 && !cli_found_nothing(out) &&
               (endpoint->prefix[0] != 0 ||
                slice_starts_with(slice_from_text(request->path), SLICE_LITERAL("/v1/kv/")))) {
        rc = client_fail_path(err, &target, out);
    } else if (out->status != 200) {
        rc = client_fail_status(err, out);
    }
    client_status = out->status;
    if (out->status == 0 && client_tls_advice == NULL) {
        client_status = CLI_NO_RESPONSE;
    }
    buffer_deinit(&target);
    buffer_deinit(&head);
    return rc;
}

bool cli_client_check(const struct cli_call *call, struct errmsg *err)
{
    struct cli_endpoint endpoint = {.address_count = 1};

    for (size_t i = 0; i < endpoint.address_count; i++) {
        if (cli_route_address(call, i, &endpoint, err) != 0) {
            return false;
        }
    }
    return cli_route_address(call, 0, &endpoint, err) == 0 &&
           cli_exchange_prepare(&endpoint, err) == 0;
}

/* Sends the request to the first address that accepts a connection, beginning with the one that did
 * so last. A request that may have arrived is never sent again. */
static int client_send_to_any(const struct cli_call *call, const struct cli_request *request,
                              struct cli_endpoint *endpoint, char *token, struct cli_response *out,
                              struct errmsg *err)
{
    static size_t preferred;

    if (cli_route(call, request, 0, endpoint, token, err) != 0) {
        return -1;
    }
    const size_t count = endpoint->address_count;

    for (size_t i = 0; i < count; i++) {
        const size_t position = (preferred + i) % count;

        memset(out, 0, sizeof(*out));
        if ((count > 1 && cli_route(call, request, position, endpoint, token, err) != 0) ||
            cli_exchange_prepare(endpoint, err) != 0) {
            return -1;
        }
        const int rc = client_send(call, endpoint, request, token, out, err);

        if (!out->unreachable || count == 1) {
            preferred = count > 1 ? position : preferred;
            return rc;
        }
    }
    const struct errmsg last = *err;

    return errmsg_set(err, -1, "all %zu addresses have failed, the last with: %.440s", count,
                      last.text);
}

static bool client_lists_nothing(const char *path, const struct cli_response *response)
{
    const struct slice body = buffer_slice(&response->body);

    if (cli_found_nothing(response)) {
        return strstr(path, "?recurse") != NULL || strstr(path, "?keys") != NULL;
    }
    return slice_starts_with(body, SLICE_LITERAL("[]")) ||
           slice_starts_with(body, SLICE_LITERAL("{}"));
}

int cli_send(const struct cli_call *call, const struct cli_request *request,
             struct cli_response *out, struct errmsg *err)
{
    struct cli_endpoint endpoint = {0};
    char token[CLI_TOKEN_BYTES_MAX] = "";
    struct cli_response unused = {0};

    assert(request->path[0] == '/');
    out = out != NULL ? out : &unused;
    memset(out, 0, sizeof(*out));
    const int rc = client_send_to_any(call, request, &endpoint, token, out, err);

    client_used_grant = endpoint.grant;
    if (request->server != NULL || endpoint.grant != NULL) {
        client_tls_advice = NULL; /* It names options that do not apply. */
    }
    /* The agent does not report to a client without a token that it has filtered a listing. */
    client_may_be_hidden = token[0] == 0 && out->denies && !call->own_agent &&
                           client_lists_nothing(request->path, out);
    client_needed_token =
        out->status == 403 || client_may_be_hidden ? client_token_for(call, request) : NULL;
    buffer_deinit(&unused.body);
    return rc;
}

int cli_send_buffered(const struct cli_call *call, const char *method, const char *path,
                      struct slice body, struct cli_response *out, struct errmsg *err)
{
    const struct cli_request request = {
        .method = method, .path = path, .body = body, .body_fd = -1, .response_fd = -1};

    return cli_send(call, &request, out, err);
}

int cli_write(const struct cli_call *call, const char *method, struct buffer *path,
              struct slice body, struct errmsg *err)
{
    struct cli_response response = {0};
    int rc = -1;

    buffer_append_char(path, 0);
    if (path->failed) {
        (void)errmsg_set(err, -1, "out of memory");
    } else if (cli_send_buffered(call, method, path->data, body, &response, err) == 0) {
        rc = slice_starts_with(buffer_slice(&response.body), SLICE_LITERAL("true")) ? 1 : 0;
    }
    buffer_deinit(&response.body);
    buffer_deinit(path);
    return rc;
}

/* Appends the name of a member, with its quotes. Jansson rejects the whole response if a name has a
 * NUL, and any host can put one into the name of a gossip tag. */
static void client_put_name(struct buffer *out, struct slice name)
{
    while (name.size > 0) {
        if (slice_take_prefix(&name, SLICE_LITERAL("\\u0000"))) {
            buffer_append_text(out, "\\ufffd");
        } else if (slice_take_prefix(&name, SLICE_LITERAL("\\\\"))) {
            buffer_append_text(out, "\\\\");
        } else {
            buffer_append_char(out, name.data[0]);
            name = slice_from(name.data + 1, name.size - 1);
        }
    }
}

/* Copies a response, with the names of its members in a form that Jansson accepts. */
static void client_adapt_names(struct buffer *out, struct slice json)
{
    for (size_t at = 0; at < json.size;) {
        if (json.data[at] != '"') {
            buffer_append_char(out, json.data[at++]);
            continue;
        }
        const struct slice string = slice_from(json.data + at, json_string_end(json, at) - at);

        at += string.size;
        if (at < json.size && json.data[at] == ':') {
            client_put_name(out, string);
        } else {
            buffer_append_slice(out, string);
        }
    }
}

json_t *cli_parse_response(const char *path, struct slice response, struct errmsg *err)
{
    const bool list = slice_starts_with(text_trim(response), SLICE_LITERAL("["));
    struct buffer json = {0};

    /* No client chooses the name of a member in a response about keys. */
    if (slice_starts_with(slice_from_text(path), SLICE_LITERAL("/v1/kv/"))) {
        json_quote_flags(&json, response, list ? 2 : 1);
    } else {
        client_adapt_names(&json, response);
    }
    json_t *root = json_loadb(json.data, json.size, JSON_DECODE_ANY | JSON_ALLOW_NUL, NULL);

    if (root == NULL) {
        (void)errmsg_set(err, -1, "the response is not valid JSON");
    }
    buffer_deinit(&json);
    return root;
}

json_t *cli_fetch_next(const struct cli_call *call, const char *path, unsigned silence_s,
                       struct cli_response *response, struct errmsg *err)
{
    const struct cli_request request = {
        .method = "GET", .path = path, .body_fd = -1, .response_fd = -1, .silence_s = silence_s};
    json_t *root = NULL;

    if (cli_send(call, &request, response, err) == 0) {
        root = cli_parse_response(path, buffer_slice(&response->body), err);
    } else if (cli_found_nothing(response)) {
        root = json_array();
        err->text[0] = 0;
    }
    buffer_deinit(&response->body);
    return root;
}

json_t *cli_read(const struct cli_call *call, struct buffer *path, unsigned silence_s,
                 struct cli_response *response, struct errmsg *err)
{
    json_t *root = NULL;

    buffer_append_char(path, 0);
    if (path->failed) {
        (void)errmsg_set(err, -1, "out of memory");
    } else {
        root = cli_fetch_next(call, path->data, silence_s, response, err);
    }
    buffer_deinit(path);
    return root;
}

json_t *cli_read_or_fail(const struct cli_call *call, struct buffer *path, const char *what)
{
    struct errmsg err = {""};
    json_t *response = cli_read(call, path, 0, &(struct cli_response){0}, &err);

    if (response == NULL) {
        (void)cli_fail("%s: %s", what, err.text);
    }
    return response;
}

json_t *cli_fetch(const struct cli_call *call, const char *path, struct errmsg *err)
{
    struct cli_response response;

    return cli_fetch_next(call, path, 0, &response, err);
}
