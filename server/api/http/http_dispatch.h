#ifndef SERVER_API_HTTP_HTTP_DISPATCH_H
#define SERVER_API_HTTP_HTTP_DISPATCH_H

/* The way of a parsed request to its handler, and of the response back to the connection. */

#include "server/api/http/http_internal.h"
#include "server/cluster/forward/upstream.h"

/* --- http_request.c --- */
/* Decodes the request target into path and parameters. Returns 0, 400 if the path is missing or
 * malformed, or 500 if memory runs out. A malformed query only sets private->bad_query. */
int http_request_parse_target(struct http_request *request, struct slice target);
bool http_path_printable(struct slice path);

/* --- http_routes.c --- */
const struct http_route *http_route_find(const struct http_server *http, struct slice path);
/* Sets the route tables, which are borrowed (see http_options.routes). If two routes have the same
 * path, the first one wins. */
void http_routes_set(struct http_server *http, const struct http_route *const *tables);
/* Finds the route and runs all checks that do not need the body. Returns false if it has
 * responded, or has held the request back to authenticate it. */
bool http_route_check(struct http_request *request);
/* Makes the last checks of http_route_check, which parse parameters. Returns false if it has
 * responded. */
bool http_route_check_params(struct http_request *request);
/* Continues a request that http_route_check has held back to authenticate it. Call it between
 * http_conn_enter and http_conn_leave. */
void http_conn_authenticated(struct http_conn *conn);
/* Returns true if the endpoint does not exist for this request. `route` may be NULL. */
bool http_route_is_hidden(const struct http_request *request, const struct http_route *route);
/* Returns true if the request is safe to execute twice, as a read or a renewal is. */
bool http_is_repeatable(const struct http_request *request);
/* Returns the maximum body size that the request's endpoint accepts, in bytes. */
uint64_t http_route_body_max(const struct http_request *request);
/* If the endpoint writes request bodies to a file, creates the spool for that file before the body
 * is read. If too many uploads are in progress or memory runs out, responds and returns false. */
bool http_archive_admit(struct http_request *request);
/* Frees the connection's spool, if it has one. */
void http_archive_release(struct http_conn *conn);
void http_reply_too_large(struct http_request *request, uint64_t bytes);

/* --- http_token.c --- */
/* Fills request->caller from the token cache or the local store, without asking another server. */
void http_acl_identify(struct http_request *request);
/* Releases the request's reference to its token. */
void http_acl_release(struct http_request *request);
/* Empties the token cache. */
void http_acl_forget_tokens(struct http_server *http);
void http_acl_close(struct http_server *http);
/* Like http_acl_identify, for the borrowed `secret`. http_check_token reports a failure. */
void http_token_resolve(struct http_request *request, struct slice secret);
/* Brings the permissions of the request's token up to date, without asking another server. */
void http_token_refresh(struct http_request *request);
/* Returns true if the token cache has permissions for `secret`, even expired ones. */
bool http_token_is_cached(struct http_server *http, struct slice secret);
/* Returns true if a client agent must ask a server for the permissions of the request's token. */
bool http_token_needs_server(const struct http_request *request);
/* Requests the permissions of the request's token. Returns NULL if memory runs out. */
struct upstream_call *http_token_fetch(const struct http_request *request, upstream_done done,
                                       void *context);
/* Gives the request the permissions that a server returned. If the server did not respond, applies
 * acl.down_policy. */
void http_token_take_response(struct http_request *request,
                              const struct upstream_response *response);
/* Gives this agent's own site token a host's permissions, if it has none yet. */
void http_token_presume_host(struct http_request *request);

/* --- http_acl.c --- */
/* Responds with 500 and returns false if the token's permissions could not be read. Such a token
 * must not pass for an unknown one. Patroni demotes its primary on a denial, but repeats a request
 * that has failed. */
bool http_check_token(struct http_request *request);
/* Runs the access checks that do not need the body. Returns false if it has responded. */
bool http_acl_check(struct http_request *request);
/* Returns true if http_limits.authenticate_first applies to the routed request, and its token is
 * not known to grant anything. */
bool http_acl_must_authenticate(const struct http_request *request);
/* Calls the route's handler if the caller is authorized. It may first have to wait for the leader
 * or, on a client agent, for a server to resolve the token. */
void http_acl_dispatch(struct http_request *request);
/* Returns true if the request has a valid token other than the anonymous one. That may be an
 * agent's default token. Without ACLs, no request has one. */
bool http_has_own_token(const struct http_request *request);
/* Returns true if the response says when ACLs have hidden a part of it. */
bool http_reports_hidden(const struct http_request *request);

/* --- http_reply.c --- */
/* Returns the value of the Date header, which is formatted at most once per second. */
const char *http_reply_date(struct http_server *http);
/* Returns true if the client gets a body of this size with gzip, provided that it is compressed for
 * several requests anyway. */
bool http_reply_takes_gzip(const struct http_request *request, size_t body_bytes);
/* Returns true if it is worth compressing a body of this size for this request alone. */
bool http_reply_compresses(const struct http_request *request, size_t body_bytes);
/* Like http_reply_buffer, with a body that several responses may share. `body` may be NULL. The
 * caller keeps its reference. */
void http_reply_body(struct http_request *request, int status, const char *content_type,
                     const struct http_meta *meta, struct http_body *body);
/* Writes the head of a response of unknown length to http->out. The body will be chunked or, for an
 * HTTP/1.0 client, will end when the connection closes. */
void http_reply_open(struct http_request *request, int status, const char *content_type,
                     const struct http_meta *meta);
void http_reply_redirect(struct http_request *request, struct slice location);
/* Sends an error response for malformed input. The connection closes afterwards. */
void http_reply_refuse(struct http_conn *conn, int status, const char *text);

/* --- http_timing.c --- */
/* Starts timing the request, unless timing has already started. */
void http_timing_begin(struct http_request *request);
/* Records the request's duration in the metric for its endpoint. */
void http_timing_end(struct http_request *request);

/* --- http_log.c --- */

/* Appends a request's decoded path without the tokens and session IDs that it may contain. */
void http_log_put_path(struct buffer *out, struct slice path);
/* Logs a request that has ended, if the level debug is on. Call it before http_timing_end. */
void http_log_request(const struct http_request *request);

#endif
