/* Rewrites the requests that a server forwards to another datacenter, and reads what the server on
 * the other side has added. http_relay.c carries the request and the response.
 *
 * The connection identifies only the forwarding server, so headers describe the agent that the
 * client is connected to. The datacenter that serves a request authorizes it. */

#include <stdlib.h>
#include <string.h>

#include "server/api/http/http_admission.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_relay.h"
#include "server/cluster/forward/router.h"

#define OWN_HEADER_PREFIX "X-Proconsul-"
#define NODE_HEADER OWN_HEADER_PREFIX "Node" /* The name of the client's agent. */
#define CALL_HEADER OWN_HEADER_PREFIX "Call" /* The request was a Consul agent's RPC call. */

enum { HTTP_NODE_BYTES_MAX = 255 };

struct slice http_other_datacenter(const struct http_request *request)
{
    struct slice datacenter = http_param_value(request, "dc");

    if (datacenter.size == 0) {
        /* Later Consul releases also accept ?datacenter in place of ?dc. */
        datacenter = http_param_value(request, "datacenter");
    }
    return datacenter.size > 0 &&
                   slice_equal(datacenter, slice_from_text(request->conn->http->options.datacenter))
               ? SLICE_EMPTY
               : datacenter;
}

/* --- the serving side --- */

bool http_remote_identify(struct http_request *request)
{
    const struct http_conn *conn = request->conn;
    struct http_request_private *private = request->private;

    private->translates = conn->agent == NULL
                              ? conn->http->options.translates
                              : http_header(request, UPSTREAM_TRANSLATE_HEADER).size > 0;
    private->of_call = false;
    if (!http_is_remote(request)) {
        return true;
    }
    const struct slice node = http_header(request, NODE_HEADER);

    private->of_call = http_header(request, CALL_HEADER).size > 0;
    if (node.size == 0 || node.size > HTTP_NODE_BYTES_MAX) {
        return true;
    }
    free(private->remote_node);
    private->remote_node = strndup(node.data, node.size);
    if (private->remote_node == NULL) {
        http_reply_error(request, 500, "out of memory");
    }
    return private->remote_node != NULL;
}

bool http_translates(const struct http_request *request)
{
    return request->private->translates;
}

bool http_shows_wan_addresses(const struct http_request *request)
{
    return request->private->translates && http_is_remote(request);
}

/* --- the forwarding side --- */

struct upstream *http_remote_upstream(const struct http_request *request, struct slice datacenter)
{
    const struct router *router = request->conn->http->options.router;

    /* There is no second hop, so requests cannot circle between datacenters that disagree. */
    return router == NULL || http_is_remote(request) ? NULL : router_upstream(router, datacenter);
}

bool http_remote_admit(struct http_request *request, const struct upstream *upstream,
                       struct slice datacenter, bool has_body)
{
    const struct budget_charge *charge = &request->conn->charge;
    char name[ROUTER_NAME_BYTES_MAX + 1] = "";

    /* Other programs on Patroni's host must not get its writes refused. It streams no body. */
    if (upstream_exchange_count(upstream) < ROUTER_CLIENT_REQUESTS_MAX &&
        (!has_body || !budget_is_crowded(charge) ||
         (http_has_own_quotas(request) && request->body.size > 0 &&
          budget_fits(charge, request->body.size)))) {
        return true;
    }
    (void)slice_copy_text(datacenter, name, sizeof(name)); /* The name of a known one fits. */
    http_reply_error(request, http_overload_status(request, 429), UPSTREAM_SURPLUS_FORMAT, name);
    return false;
}

/* Returns the token that the client sent, or else the default token. A client agent has already
 * added its own default token. */
static struct slice remote_token(const struct http_request *request)
{
    const struct http_conn *conn = request->conn;
    const struct slice sent = http_token_sent(request);

    return sent.size > 0 || conn->agent != NULL
               ? sent
               : slice_from_text(conn->http->options.acl->tokens[ACL_USE_DEFAULT]);
}

/* Finds out whether the secret may go to another datacenter. Returns 0 or a store error. */
static int token_check_travel(const struct http_request *request, struct slice secret,
                              bool *travels)
{
    const struct http_options *options = &request->conn->http->options;
    struct store_txn txn;

    if (secret.size == 0 || !options->acl->enabled) {
        *travels = true;
        return STORE_OK;
    }
    /* The caller may be inside a read that uses http->txn. */
    store_read_begin(options->store, &txn);
    *travels = acl_may_travel(&txn, secret);
    return store_read_end(&txn);
}

int http_token_abroad(const struct http_request *request, struct slice *secret)
{
    const struct slice resolved = http_token_secret(request);
    const struct slice own = resolved.size > 0 ? resolved : remote_token(request);
    bool travels = false;
    const int rc = acl_secret_valid(own) ? token_check_travel(request, own, &travels) : STORE_OK;

    *secret = travels ? own : SLICE_EMPTY;
    return rc;
}

/* Appends the request line without any ?token. */
static void put_line_without_token(const struct http_request *request, struct buffer *out)
{
    char separator = '?';

    buffer_printf(out, "%s ", request->conn->method);
    http_path_escape(out, request->path);
    for (size_t i = 0; i < request->param_count; i++) {
        const struct http_param *param = &request->params[i];

        if (slice_equal(param->name, SLICE_LITERAL("token"))) {
            continue;
        }
        buffer_append_char(out, separator);
        separator = '&';
        http_query_escape(out, param->name);
        if (param->has_value) {
            buffer_append_char(out, '=');
            http_query_escape(out, param->value);
        }
    }
    http_put_request_line_end(out, request->conn->http_1_0);
}

/* Returns true if a header of the client's request is passed on. */
static bool header_travels(struct slice name, bool with_token, bool with_encoding)
{
    static const struct slice own = SLICE_LITERAL(OWN_HEADER_PREFIX);

    if (slice_equal_nocase(name, SLICE_LITERAL("X-Consul-Token")) ||
        slice_equal_nocase(name, SLICE_LITERAL("Authorization"))) {
        return with_token;
    }
    if (slice_equal_nocase(name, SLICE_LITERAL("Transfer-Encoding"))) {
        return with_encoding;
    }
    return name.size < own.size || !slice_equal_nocase(slice_from(name.data, own.size), own);
}

static void put_origin(const struct http_request *request, struct buffer *out)
{
    const struct http_conn *conn = request->conn;
    const char *node =
        conn->agent != NULL ? http_agent_node(request) : conn->http->options.node_name;

    if (conn->agent == NULL || http_header(request, HTTP_RELAYED_HEADER).size > 0) {
        http_put_header_text(out, HTTP_RELAYED_HEADER, "1");
    }
    if (node[0] != '\0' && http_header_is_safe(NODE_HEADER, node)) {
        http_put_header_text(out, NODE_HEADER, node);
    }
    http_sequence_put_header(request, out);
    if (http_is_call(request)) {
        http_put_header_text(out, CALL_HEADER, "1");
    }
    if (http_translates(request)) {
        http_put_header_text(out, UPSTREAM_TRANSLATE_HEADER, "1");
    }
}

bool http_remote_put_head(struct http_request *request, struct buffer *out)
{
    const struct http_conn *conn = request->conn;
    const struct slice secret = remote_token(request);
    /* A handler that forwards its request has the body without the chunked encoding. */
    const bool decoded = request->chunked && conn->complete;
    struct slice lines = slice_from(conn->in.data, conn->head_bytes);
    const struct slice first = http_line_next(&lines);
    struct http_header header;
    bool travels;

    if (!http_check_store(request, token_check_travel(request, secret, &travels))) {
        return false;
    }
    if (travels) {
        buffer_append_slice(out, first);
    } else {
        put_line_without_token(request, out);
    }
    put_origin(request, out);
    if (travels && secret.size > 0 && http_token_sent(request).size == 0) {
        http_put_header(out, SLICE_LITERAL("X-Consul-Token"), secret);
    }
    if (decoded) {
        http_put_header_number(out, "Content-Length", request->body.size);
    }
    while (http_header_next(&lines, &header)) {
        if (header_travels(header.name, travels, !decoded)) {
            buffer_append_slice(out, header.line);
        }
    }
    buffer_append_slice(out, lines); /* Only the empty line remains. */
    return true;
}
