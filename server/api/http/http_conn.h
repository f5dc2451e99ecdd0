#ifndef SERVER_API_HTTP_HTTP_CONN_H
#define SERVER_API_HTTP_HTTP_CONN_H

/* The life of a connection: accepting it, parsing its input, writing its output and closing it. */

#include "server/api/http/http_internal.h"

/* --- http_state.c: only these functions change a connection's state or a request's phase --- */
void http_conn_init_state(struct http_conn *conn);
void http_conn_set_state(struct http_conn *conn, enum http_conn_state state);
void http_request_set_phase(struct http_request *request, enum http_phase phase);

/* --- http_conn.c --- */
/* Moves on to the next request after a response has been sent or discarded. */
void http_conn_responded(struct http_conn *conn);
/* Sends `head` and `body`, which may be NULL. If the socket does not accept everything, queues a
 * copy of the head and a reference to the body. Once both are sent, continues with the next chunk
 * of the response or with the next request. */
void http_conn_send(struct http_conn *conn, struct slice head, struct http_body *body);
/* Like http_conn_send, for bytes that need no translation. The connection must be open. */
void http_conn_write(struct http_conn *conn, struct slice head, struct http_body *body);
/* Moves `bytes` into a new body with one reference. If memory runs out, returns NULL and leaves
 * `bytes` unchanged. */
struct http_body *http_body_new(struct buffer *bytes);
struct http_body *http_body_ref(struct http_body *body);
void http_body_unref(struct http_body *body); /* Accepts NULL. */
void http_conn_set_deadline(struct http_conn *conn, uint64_t after_ms);
/* Frees the state of the request and of its handler, once the response has been composed. */
void http_request_finish(struct http_request *request);
/* Frees the request's head and body, which a waiting request does not need. */
void http_conn_shrink(struct http_conn *conn);
/* Processes `bytes` as if they had been read from the socket. Used for fuzzing. */
void http_conn_feed(struct http_conn *conn, struct slice bytes);
/* Creates a connection that has no socket yet, or returns NULL if memory runs out. Without a
 * socket, responses are discarded, which the fuzzers rely on. */
struct http_conn *http_conn_new(struct http_server *http);
/* Creates a connection for a channel from a client agent. Returns NULL if memory runs out. */
struct http_conn *http_conn_new_channel(struct http_server *http);

/* Returns true if the request is in a long wait, such as a blocking query. A half-close by the
 * client then counts as a disconnect. */
bool http_conn_sleeps(const struct http_conn *conn);
/* Returns true if the client has closed its write side and sent no further request. */
bool http_conn_ends(const struct http_conn *conn);
/* Returns whether the request has "Expect: 100-continue" and its body has not been read. The
 * connection must then close after the final response. The client may or may not send the body, so
 * the server cannot tell where the next request starts (RFC 9110 10.1.1). */
bool http_conn_body_is_uncertain(const struct http_conn *conn);
/* Closes the connection immediately and cancels any pending request. */
void http_conn_close(struct http_conn *conn);
/* Closes the connection gracefully after its last response. It closes the write side, and reads and
 * discards any further input for a short time. A full close with unread input would reset the
 * connection, and the client could lose the response. */
void http_conn_linger(struct http_conn *conn);
/* Frees the connection if nothing refers to it any more. */
void http_conn_maybe_free(struct http_conn *conn);
/* Prepares for the next request after a response. Closes the connection if the server is
 * draining. */
void http_conn_next(struct http_conn *conn);
/* Stops reading and clears the deadline until http_conn_resume is called. */
void http_conn_pause(struct http_conn *conn);
void http_conn_resume(struct http_conn *conn);
/* Discards the first `cut` bytes of the input. */
void http_conn_shift(struct http_conn *conn, size_t cut);
/* Stream handlers for stream_accept. Their context is the http_conn. */
extern const struct stream_handlers http_stream_handlers;

/* --- http_parse.c --- */
/* Parses and handles requests until one has to wait or more input is needed. */
void http_conn_advance(struct http_conn *conn);
/* Responds to malformed input with `status` and `text`, and then closes the connection. */
void http_conn_refuse(struct http_conn *conn, int status, const char *text);

/* --- http_h2.c --- */
/* Serves HTTP/2 on a connection that has just completed its TLS handshake, and closes `conn`. */
void http_h2_take(struct http_conn *conn);
/* Tells all HTTP/2 clients to start no more requests. */
void http_h2_drain(struct http_server *http);
/* Returns true if no HTTP/2 connection has a request in progress or a response left to send. */
bool http_h2_is_quiet(const struct http_server *http);
/* Closes the HTTP/2 connections: `all`, or those accepted without a client certificate. */
void http_h2_close(struct http_server *http, bool all);

/* --- http_server.c --- */
/* Starts reading from a new connection, after a TLS handshake if it is HTTPS. */
void http_conn_start(struct http_conn *conn);
/* Decrements the client's connection count, and frees the client at zero. Accepts NULL. */
void http_client_put(struct http_server *http, struct http_client *client);
/* Removes the connection from the deadline heap. */
void http_deadline_remove(struct http_server *http, struct http_conn *conn);
/* Frees the server if nothing refers to it any more. */
void http_server_maybe_free(struct http_server *http);
/* Reports that one of http_server.handles has closed, which may free the server. */
void http_server_release(struct http_server *http);
/* Returns a buffer's memory to the pool of spare buffers, or frees the memory if the pool cannot
 * use it. */
void http_spare_give(struct http_server *http, struct buffer *buffer);
/* Takes memory from the pool of spare buffers, if there is any, and gives it to an unallocated
 * buffer. */
void http_spare_take(struct http_server *http, struct buffer *buffer);

/* --- http_file.c --- */
/* Prepares to send the first `bytes` bytes of `fd` as the connection's response body. Takes
 * ownership of `fd` on success. Returns NULL if memory runs out. */
struct http_file *http_file_new(struct http_conn *conn, int fd, uint64_t bytes);
/* Called when the previous chunk of the file has been written to the client. */
void http_file_sent(struct http_conn *conn);
/* Returns the number of bytes read from the file so far. */
uint64_t http_file_read_bytes(const struct http_file *file);
/* Closes and frees the file, after any read in progress has finished. Accepts NULL. */
void http_file_free(struct http_file *file);

/* --- http_spool.c --- */
/* Creates a spool, which writes the body of the current request to a temporary file. Returns NULL
 * if memory runs out. */
struct http_spool *http_spool_new(struct http_conn *conn);
/* Buffers part of the body. Call http_spool_step after adding everything from one socket read. */
void http_spool_add(struct http_spool *spool, const char *data, size_t size);
void http_spool_step(struct http_conn *conn);
/* Marks the end of the body. The handler is called once all of it is in the file. */
void http_spool_end(struct http_conn *conn);
/* Returns true while a worker thread is writing to the file. */
bool http_spool_busy(const struct http_spool *spool);

#endif
