#ifndef SERVER_API_HTTP_HTTP_QUEUE_H
#define SERVER_API_HTTP_HTTP_QUEUE_H

/* Bounds the time that one peer, or one class of work, can take from the others.
 *
 * Each class has its own time in every event loop iteration, so that Raft's heartbeats are sent in
 * time under any load, and short requests never queue behind listings. Further work waits in one
 * queue per peer and class. The queues of a class are served in rotation, so a peer with thousands
 * of requests delays another peer by only one of them. Several tokens share the peer of
 * a host. Where the token is known, its first request therefore passes those of the others. */

#include <sys/queue.h>

#include "server/api/http/http.h"

TAILQ_HEAD(http_conn_list, http_conn);

/* The classes of work, in the order in which an iteration serves them. */
enum http_work {
    HTTP_WORK_PATRONI, /* The reads of a class with class_limits.reads_first. */
    HTTP_WORK_REQUEST, /* Parsing requests, and everything that has no other class. */
    HTTP_WORK_HANDLER, /* Handlers of requests with a resolved token, and reads of one record. */
    HTTP_WORK_WATCH,   /* Blocking queries for one record, and those of agents for DNS. */
    HTTP_WORK_FIRST_CHUNK, /* Steps of the long listings of a class with class_limits.lists_first.
                            */
    HTTP_WORK_CHUNK,   /* Steps of other long listings. This class and the later ones can rest. */
    HTTP_WORK_LISTING, /* Listings without ?index. */
    HTTP_WORK_WATCH_LISTING, /* Blocking queries for listings. */
    HTTP_WORK_CLASSES,
};

/* The deferred work of one peer. */
struct http_queues {
    struct {
        TAILQ_ENTRY(http_queues) entry; /* In http_server.queues while `conns` is not empty. */
        struct http_conn_list conns;
    } of[HTTP_WORK_CLASSES];
};

/* Returns true if the connection's peer has queued work of this class. */
bool http_has_backlog(struct http_conn *conn, enum http_work work);
/* Returns true if the caller may do `work` for the connection now, instead of queuing it. */
bool http_may_work(struct http_conn *conn, enum http_work work);
/* Queues `resume`, which the scheduler calls later unless the connection closes first. Cannot
 * fail. */
void http_enqueue_as(struct http_conn *conn, enum http_work work,
                     void (*resume)(struct http_conn *conn));
/* Queues `resume` as HTTP_WORK_REQUEST. Returns false instead if the connection has no peer. */
bool http_enqueue(struct http_conn *conn, void (*resume)(struct http_conn *conn));
/* Like http_enqueue, but also returns false if the caller may work on the connection now. */
bool http_defer(struct http_conn *conn, void (*resume)(struct http_conn *conn));
/* Removes the connection from its queue, if it is in one. */
void http_defer_cancel(struct http_conn *conn);
/* Continues a request in HTTP_PHASE_HANDLER by calling `run`, now or as HTTP_WORK_HANDLER. */
void http_request_run(struct http_request *request, void (*run)(struct http_conn *conn));

void http_scheduler_init(struct http_server *http);
void http_scheduler_close(struct http_server *http, uv_close_cb closed);
/* Schedules work for the next event loop iteration: responding to blocking queries that a change
 * has woken, and continuing long listings. */
void http_scheduler_start(struct http_server *http);
/* Reports a step of listings that began at `began_ns` (uv_hrtime). One record cannot be split, so a
 * step can be long. A write needs many iterations, and would wait for such a step in each of them.
 * Listings therefore rest for as long as it took. */
void http_rest_after(struct http_server *http, uint64_t began_ns);
/* Starts http->stream_timer, unless it is already running. */
void http_scheduler_start_timer(struct http_server *http);

#endif
