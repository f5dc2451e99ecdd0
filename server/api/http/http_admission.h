#ifndef SERVER_API_HTTP_HTTP_ADMISSION_H
#define SERVER_API_HTTP_HTTP_ADMISSION_H

/* Decides which connections and requests the server takes on, and charges each peer for its memory.
 */

#include "server/api/http/http_internal.h"

/* Returns the limits of the connection's current request. */
static inline const struct class_limits *http_limits_of(const struct http_conn *conn)
{
    return &class_limits[request_classify(&conn->facts)];
}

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
/* Returns true if the path is agent-local, which means that every agent serves it from its own
 * state. */
bool http_is_local(struct slice path);
/* Returns the status with which to refuse a request because of overload. That is `usual`, 429 or
 * 503, except for the endpoints of keys and sessions. They get 500, which is the only status that
 * Patroni retries. Any other one demotes a primary at once. */
int http_overload_status(const struct http_request *request, int usual);
/* Applies the rate limits. If the request exceeds one, responds and returns false. */
bool http_limit_check(struct http_request *request);
/* Gives back the rate limit tokens that a denied request has used, so that unauthorized clients
 * cannot exhaust the limits. */
void http_limit_refund(struct http_request *request);

/* --- http_budget.c --- */
/* Returns true for an HTTP/1 connection to the HTTP or HTTPS port. */
static inline bool http_conn_is_direct(const struct http_conn *conn)
{
    return conn->agent == NULL && !conn->is_h2;
}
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
/* Closes `h2`, or else `conn`, for its memory, and logs that. Both may be NULL. */
void http_evict(struct http_conn *conn, struct http_h2 *h2, enum budget_action action);
/* Enters the connection's present memory into the pool. This function and the next close the oldest
 * connections if the pool is full, possibly `conn` itself. */
void http_anonymous_count(struct http_conn *conn);
/* Counts `h2`, which has taken over the connection's socket, if the connection counts. */
void http_anonymous_pass_on(struct http_conn *conn, struct http_h2 *h2);
/* Stops counting the connection, or that of an HTTP/2 stream, because it has shown a credential. */
void http_anonymous_trust(struct http_conn *conn);
/* Stops counting a connection that ends. */
void http_anonymous_leave(struct http_server *http, struct http_anonymous *member);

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
/* Starts the request's wait for memory or a store snapshot, unless it has begun. Returns true if it
 * has lasted for too long. The caller must then call http_room_fail. */
bool http_room_is_overdue(struct http_request *request);
/* Responds with an error to such a request. It must have no watches and no stream. */
void http_room_fail(struct http_request *request);
/* Reports that memory is short, which may close any connection that does not read. */
void http_room_evict(struct http_server *http);
/* Ends the wait, if there is one, because the request has its response or has ended. */
void http_room_leave(struct http_request *request);

/* --- http_browser.c --- */

/* Rejects DNS rebinding and cross-site writes. Returns false if it has sent a response. */
bool http_browser_check(struct http_request *request);

#endif
