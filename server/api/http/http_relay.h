#ifndef SERVER_API_HTTP_HTTP_RELAY_H
#define SERVER_API_HTTP_HTTP_RELAY_H

/* Requests that pass between agents: to a server or another datacenter, and from a client agent or
 * a Consul agent. */

#include "server/api/http/http_internal.h"

/* --- http_relay.c --- */
/* Returns true, and sets the request's route, if this client agent forwards the request to a
 * server, or this server to another datacenter. */
bool http_relay_takes(struct http_request *request);
/* Gives a request the relay's route if the server has begun to delegate since its head arrived. */
void http_relay_reroute(struct http_request *request);
/* Starts forwarding a request whose body is too large to buffer, before that body is read. Returns
 * false if it has responded with an error. */
bool http_relay_begin(struct http_request *request);
/* Returns true if the body of a request on a relayed route is streamed instead of buffered. */
bool http_relay_streams(const struct http_request *request);
/* Forwards the next part of a body for which http_relay_begin was called. */
void http_relay_add(struct http_conn *conn, const char *data, size_t size);
/* Pauses reading from the client if the server to which the request is forwarded cannot accept more
 * of the body yet. */
void http_relay_step(struct http_conn *conn);
/* Marks the end of the forwarded body. */
void http_relay_end(struct http_conn *conn);
/* Called when the forwarded response bytes have been written to the client. */
void http_relay_sent(struct http_conn *conn);
/* Reserves the memory for a response that waits for it. Returns false if it is still lacking. */
bool http_relay_reserve(struct http_conn *conn);
/* After that, sends the request again, or rebuilds the response if the agent can. */
void http_relay_retry(struct http_conn *conn);
/* Makes a forwarded blocking query return its current result. If `overdue` is true, fails it
 * instead. Does nothing to any other request, or once the response has begun. */
void http_relay_hurry(struct http_conn *conn, bool overdue);

/* --- http_remote.c --- */
/* Reads what a forwarding agent has reported about the request. Returns false if it has responded
 * because memory ran out. */
bool http_remote_identify(struct http_request *request);
/* Returns the upstream over which the request can be forwarded to `datacenter`, or NULL. */
struct upstream *http_remote_upstream(const struct http_request *request, struct slice datacenter);
/* Checks the limits on the requests that wait for other datacenters. If one is reached, responds
 * with http_overload_status and returns false. */
bool http_remote_admit(struct http_request *request, const struct upstream *upstream,
                       struct slice datacenter, bool has_body);
/* Appends the head with which the request goes to another datacenter. If a store error leaves it
 * unknown whether the token may travel, responds with 500 and returns false. */
MUST_CHECK bool http_remote_put_head(struct http_request *request, struct buffer *out);

/* --- http_agents.c --- */
/* Removes the original client's address from the start of a channel's input. Returns false if more
 * input is needed or the connection was closed. */
bool http_agent_take_address(struct http_conn *conn);
/* Notes a denial for http_agent_is_denied, if the request is an agent's write to the catalog. */
void http_agent_note_denial(const struct http_request *request);
/* Returns true if ACLs have denied a write of the connection's agent to the catalog within
 * AGENTS_DENIED_MS. The agent may then be waiting for a change of the ACLs (client_catalog.c). */
bool http_agent_is_denied(const struct http_conn *conn);
/* Releases the connection's agent and adapter state before the connection is freed. */
void http_agent_forget(struct http_conn *conn);
/* Stops accepting client agents, and tells the connected ones not to send new requests. */
void http_agents_drain(struct http_server *http);
void http_agents_close(struct http_server *http, uv_close_cb closed);

/* --- protocol adapters (http_agents.c): these functions close the connection on failure --- */

/* Passes the last `count` bytes of `input`, which are RPC data from a Consul agent, to the
 * connection's protocol adapter, and replaces them with their HTTP translation. A `count` of 0
 * signals the end of the input. Returns false on failure. */
bool http_call_hear(struct http_conn *conn, struct buffer *input, size_t count);
/* Translates part of an HTTP response into the agent's RPC protocol, and passes the result to
 * http_conn_write. A large `body` is translated over several event loop iterations. */
void http_call_say(struct http_conn *conn, struct slice head, struct http_body *body);
/* Closes the multiplexed connections of Consul agents at the end of a graceful shutdown. If their
 * channels were reset one by one instead, each channel would cause one failed call on the agent. */
void http_agents_hang_up(struct http_server *http);
/* Returns the memory that the adapter holds for the connection. */
size_t http_call_cost(const struct http_conn *conn);
/* Tells the adapter that the response has been sent. Returns false on failure. */
bool http_call_responded(struct http_conn *conn);

#endif
