#ifndef SERVER_FORWARD_UPSTREAM_H
#define SERVER_FORWARD_UPSTREAM_H

/* The way from a client agent to its servers. It keeps one connection to the server that it uses,
 * with a channel on it for each request under way, and moves on to another server when that one
 * dies, leaves or does not answer. Which servers there are its owner says, as gossip tells it.
 *
 * Requests that find no server wait for one, up to a hold time. Those that a server may not have
 * seen, or that may be executed twice, are sent again to the next server as long as nothing of the
 * answer has come. All others fail with Consul's texts.
 *
 * Everything runs on the loop. No callback comes from inside a function of this header. */

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"

enum {
    UPSTREAM_SERVERS_MAX = 64,
    UPSTREAM_ANSWER_MS = 15 * 1000,               /* for an answer, if the caller does not say it */
    UPSTREAM_ANSWER_BYTES_MAX = 16 * 1024 * 1024, /* the same of its size */
    UPSTREAM_HOLD_MS_MIN = 1000, /* that a blocking query waits for a server at least, so that its
                                    client does not ask again and again */
};

struct trust;
struct upstream;

/* Borrowed for the life of the upstream. */
struct upstream_options {
    uv_loop_t *loop;
    const char *datacenter;
    const char *node_name;     /* this agent's */
    const struct trust *trust; /* NULL: connections are plain */
    uint64_t hold_ms;          /* rpc_hold_timeout: how long a request waits for a server */
};

/* Borrowed for the call. */
struct upstream_server {
    struct uuid id;
    const char *name;    /* its node's, for the log */
    const char *address; /* IP */
    uint16_t port;       /* 8300 */
};

int upstream_new(const struct upstream_options *options, struct upstream **out, struct errmsg *err);
/* Ends all connections; calls that are under way are forgotten without a word. NULL is accepted. */
void upstream_free(struct upstream *upstream);

/* The servers that there are now: all that gossip does not call failed or left. A connection to one
 * that is not among them any more ends at once, and its requests move on. */
void upstream_set_servers(struct upstream *upstream, const struct upstream_server *servers,
                          size_t count);
/* Call this when the network is back after an outage. Unless the current connection is healthy,
 * it closes all connections and dials again without delay. Repeatable requests move to the new
 * connection; others that were already sent fail. */
void upstream_reconnect(struct upstream *upstream);
/* The name of the server that is connected and used; NULL: none. Valid until the next turn of the
 * loop. */
const char *upstream_server_name(const struct upstream *upstream);

/* --- requests as they are: for http_relay.c, and for the calls below --- */

struct upstream_exchange;

struct upstream_handlers {
    /* The next bytes of the answer. */
    void (*on_answer)(void *context, struct slice bytes);
    /* It is over, and the exchange must not be used any more. `problem`: NULL if the answer is
     * complete; else why it breaks off, or why there is none. */
    void (*on_end)(void *context, const char *problem);
    /* Of an open-ended request: its body may go on. NULL: there is none. */
    void (*on_room)(void *context);
};

struct upstream_terms {
    const unsigned char *client; /* the address of who asks: */
    size_t client_bytes;         /* 4 or 16 */
    bool repeatable;             /* may be executed twice */
    bool waits;                  /* a blocking query */
    bool open_ended;             /* more of the body follows: upstream_send */
};

/* Sends the bytes of one HTTP request (taken, in any case) to a server, and hands back those of the
 * answer. NULL: no memory. */
struct upstream_exchange *upstream_open(struct upstream *upstream,
                                        const struct upstream_terms *terms, struct buffer *request,
                                        const struct upstream_handlers *handlers, void *context);
/* Sends more of an open-ended request. False: wait for on_room before the next. */
bool upstream_send(struct upstream_exchange *exchange, struct slice bytes);
/* A blocking query is to end soon, with what there is. */
void upstream_hurry(struct upstream_exchange *exchange);
/* Nothing is lost meanwhile: the server waits. */
void upstream_pause(struct upstream_exchange *exchange);
void upstream_resume(struct upstream_exchange *exchange);
/* The server of the last try; NULL: there was none. Valid until the next turn of the loop. */
const char *upstream_exchange_server(const struct upstream_exchange *exchange);
/* Gives it up: on_end is not called. */
void upstream_close(struct upstream_exchange *exchange);

/* --- the agent's own requests --- */

/* What is asked. Borrowed for the call of upstream_call. */
struct upstream_request {
    const char *method;
    struct slice target; /* path and query as they go over the wire, escapes and all */
    struct slice token;  /* a secret that is fit for a header; empty: none */
    struct slice body;
    uint64_t answer_ms;      /* how long the server may take: for a blocking query its ?wait, and a
                                sixteenth and some seconds more; 0: UPSTREAM_ANSWER_MS */
    size_t answer_bytes_max; /* 0: UPSTREAM_ANSWER_BYTES_MAX; a longer answer is a failure */
    bool repeatable; /* may be executed twice, as GET always may: it is sent again when a server
                        dies with it */
};

/* Valid during upstream_done. */
struct upstream_answer {
    unsigned status;    /* HTTP's; 0: there is no answer, and `body` says why */
    uint64_t index;     /* X-Consul-Index; 0: there is none */
    struct slice body;  /* whole */
    const char *server; /* the name of who answered; NULL: nobody */
};

struct upstream_call;
/* The call is over, and must not be cancelled any more. */
typedef void (*upstream_done)(void *context, const struct upstream_answer *answer);

/* Makes one request to whatever server is there. `done` is called once, in a later turn of the
 * loop, unless the call is cancelled. NULL: no memory, and `done` is not called. */
struct upstream_call *upstream_call(struct upstream *upstream,
                                    const struct upstream_request *request, upstream_done done,
                                    void *context);
void upstream_cancel(struct upstream_call *call);

#endif
