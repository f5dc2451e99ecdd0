#ifndef SERVER_API_HTTP_HTTP_ADMISSION_H
#define SERVER_API_HTTP_HTTP_ADMISSION_H

/* Decides which connections and requests the server takes on, and charges each peer for its memory.
 */

#include "server/api/http/http_internal.h"

/* --- http_quota.c --- */
/* Counts a new connection against its client's limit, and starts, queues or refuses it. */
void http_quota_admit(struct http_conn *conn);
/* Starts or refuses a connection that has waited in HTTP_QUOTA_QUEUED for too long. */
void http_quota_end_wait(struct http_conn *conn);
/* Notes the status of the response to the connection's request, which may protect its slot. */
void http_quota_note_response(struct http_conn *conn, int status);
/* Moves the connection to the quota that its new request needs. If that quota is full, responds
 * with http_overload_status and returns false. */
bool http_quota_check(struct http_conn *conn);
/* Takes the connection out of its quota, which may start a queued connection. */
void http_quota_leave(struct http_conn *conn);
/* Frees a slot in the client's general quota that no http_conn holds any more. */
void http_quota_give_back(struct http_server *http, struct http_client *client);

/* --- http_anonymous.c --- */
/* The first three functions close the oldest connections that count, possibly `conn` itself, if the
 * total is exceeded. This one counts a new connection to the HTTP or HTTPS port, unless it is
 * exempt. Returns false if memory runs out. */
bool http_anonymous_admit(struct http_conn *conn);
/* Notes how much memory the connection holds now. */
void http_anonymous_update(struct http_conn *conn);
/* Returns the connection's part, or NULL. The HTTP/2 `session` that has taken over the socket then
 * owns it. */
struct http_anonymous *http_anonymous_pass_on(struct http_conn *conn, struct h2_session *session);
/* Stops counting the connection, or that of an HTTP/2 stream, because it has shown a credential. */
void http_anonymous_trust(struct http_conn *conn);
/* Frees a connection's part. Accepts NULL. */
void http_anonymous_free(struct http_server *http, struct http_anonymous *member);

/* --- http_budget.c --- */
/* Returns true for an HTTP/1 connection to the HTTP or HTTPS port. */
static inline bool http_conn_is_direct(const struct http_conn *conn)
{
    return conn->agent == NULL && !conn->is_h2;
}
/* Decides whether the request, whose token has been looked up, counts as anonymous (budget.h). */
void http_conn_classify(struct http_conn *conn);
/* Charges `bytes` to the connection's peer through `charge`, which the caller must release. Returns
 * false if that exceeds the budget. */
bool http_charge(const struct http_conn *conn, struct budget_charge *charge, size_t bytes);
/* Returns the memory for which the connection is charged, apart from its response. */
size_t http_conn_cost(const struct http_conn *conn);
/* Charges that memory to the peer, and returns false if it exceeds the budget. */
bool http_conn_fits(struct http_conn *conn);
/* Charges that memory to the peer. If it exceeds the budget, rejects the request, ends the
 * connection and returns false. */
bool http_conn_charge(struct http_conn *conn);
/* Like http_conn_charge, for a request that has reached its handler but has had no effect. If it
 * exceeds the budget, responds and returns false. */
bool http_request_charge(struct http_request *request);
/* Charges a response body to the connection's peer until the body is freed. A shared body is
 * charged only once. Returns false if it exceeds the budget. */
bool http_body_charge(struct http_body *body, const struct http_conn *conn);

/* --- http_room.c --- */
/* Returns true if a read may send a response of `bytes` now. `shared` is its body if other requests
 * send that too, or else NULL. Otherwise the caller drops the response and calls http_room_wait. */
bool http_room_admit(struct http_request *request, const struct http_body *shared, size_t bytes);
/* Returns false if the response that the request has last built would not fit now. */
bool http_room_is_free(const struct http_request *request);
/* Repeats the read once its response fits. The request must have no watches and no stream. */
void http_room_wait(struct http_request *request);
/* Responds with a `body` that equal queries share, or calls http_room_wait. `body` may be NULL. */
void http_room_reply_shared(struct http_request *request, const struct http_read_result *result,
                            const struct http_meta *meta, struct http_body *body);
/* Ends the wait, if there is one, because the request has ended. */
void http_room_leave(struct http_request *request);

/* --- http_limit.c --- */
/* Returns true if the path is agent-local, which means that every agent serves it from its own
 * state. */
bool http_is_local(struct slice path);
/* Like http_is_from_patroni, for the NUL-terminated beginning of a request that is not parsed. */
bool http_head_is_from_patroni(const char *head);
/* Returns the status with which to refuse a request because of overload. That is `usual`, 429 or
 * 503, except for the endpoints of keys and sessions. They get 500, which is the only status that
 * Patroni retries. Any other one demotes a primary at once. */
int http_overload_status(const struct http_request *request, int usual);
/* Applies the rate limits. If the request exceeds one, responds and returns false. */
bool http_limit_check(struct http_request *request);
/* Gives back the rate limit tokens that a denied request has used, so that unauthorized clients
 * cannot exhaust the limits. */
void http_limit_refund(struct http_request *request);

/* --- http_browser.c --- */

/* Rejects DNS rebinding and cross-site writes. Returns false if it has sent a response. */
bool http_browser_check(struct http_request *request);

#endif
