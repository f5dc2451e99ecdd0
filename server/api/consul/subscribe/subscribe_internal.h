#ifndef SERVER_API_CONSUL_SUBSCRIBE_SUBSCRIBE_INTERNAL_H
#define SERVER_API_CONSUL_SUBSCRIBE_SUBSCRIBE_INTERNAL_H

/* Declarations shared by the files of the subscription service. */

#include "kv/acl/caller.h"
#include "server/api/consul/subscribe/subscribe.h"
#include "server/net/budget.h"
#include "server/net/http/grpc.h"

/* --- subscribe_view.c --- */

/* The instances of a service as CheckServiceNode messages, with the rule for the primary's name
 * applied. */
extern const struct feed_format view_format;
/* Builds such a view from the untrusted response of another datacenter to /v1/internal/service/.
 * `previous` is the last view of that service, or NULL. Stores one reference in `*out`. Returns 0,
 * STORE_ENOMEM, or STORE_ECORRUPT if the response is malformed. */
int view_decode(struct slice records, const char *datacenter, struct feed_view *previous,
                struct feed_view **out);
/* Appends a message that registers the instance at position `at`, unless `caller` may not see it.
 */
void view_put_instance(struct buffer *out, const struct feed_view *view, size_t at,
                       const struct caller *caller);
/* Appends one message with all changes from `from` to `to` that `caller` may see, or nothing if
 * there are none. An agent applies a message atomically, so it never sees half of a failover. */
void view_put_changes(struct buffer *out, const struct feed_view *from, const struct feed_view *to,
                      const struct caller *caller);

/* --- subscribe_message.c: the writers set out->failed if memory runs out --- */

enum { TOPIC_HEALTH = 1, TOPIC_HEALTH_CONNECT = 2 };

/* A SubscribeRequest. The slices borrow from the body. */
struct message_request {
    uint64_t topic;
    uint64_t index; /* The index of the agent's data, or 0 if it has none. */
    struct slice service, token, datacenter;
    struct slice namespace, partition, peer;
};
/* Decodes the untrusted body of a call, in the form of Consul 1.10 or that of 1.13 and later.
 * Returns false if it is malformed. */
bool message_get_request(struct slice body, struct message_request *out);

/* Decodes the untrusted body of a TransferLeader call. `*id` borrows from it, and is empty if the
 * leader may choose. Returns false if the body is malformed. */
bool message_get_transfer(struct slice body, struct slice *id);

/* Each of these appends its field of a CheckServiceNode message. */
void message_put_node(struct buffer *out, const struct catalog_node *node, const char *datacenter);
void message_put_service(struct buffer *out, const struct catalog_service *service);
void message_put_check(struct buffer *out, const struct catalog_check *check);

/* The fields of an Event message. */
enum message_event {
    EVENT_INDEX = 1,
    EVENT_END_OF_SNAPSHOT = 2,
    EVENT_NEW_SNAPSHOT = 3,
    EVENT_BATCH = 4,
    EVENT_UPDATE = 10,
};
/* Appends the fields of an Event that registers or, if `gone` is set, deregisters an instance. */
void message_put_update(struct buffer *out, uint64_t index, struct slice instance, bool gone);
/* Appends a whole gRPC message with an Event that marks the start or the end of a snapshot. */
void message_put_mark(struct buffer *out, uint64_t index, enum message_event mark);
/* Appends a whole gRPC message with an Event that changes nothing. */
void message_put_empty_batch(struct buffer *out, uint64_t index);

/* --- subscribe_remote.c --- */

struct remote_watch;
/* Receives each new state of the service, which takes about `bytes` of memory, and borrows `view`.
 * After a failure, `view` is NULL, `problem` says why, and there are no further calls. The handler
 * may free the watch. */
typedef void (*remote_watch_handler)(void *context, struct feed_view *view, size_t bytes,
                                     const char *problem);
/* Starts following the service in the datacenter that `request` names. A local token is not sent.
 * Returns 0 or a store error. */
int remote_watch_new(const struct subscribe_options *options, const struct message_request *request,
                     remote_watch_handler on_change, void *context, struct remote_watch **out);
/* Accepts NULL. */
void remote_watch_free(struct remote_watch *watch);

/* --- subscribe.c --- */

enum { SUBSCRIBE_BUCKETS = 1024 };

struct subscribe {
    struct subscribe_options options;
    LIST_HEAD(, subscribe_conn) conns;
    size_t conn_count;
    struct h2_scheduler scheduler;
    LIST_HEAD(, call) calls;
    size_t call_count;
    TAILQ_HEAD(, call) due;                       /* The calls that have work to do. */
    uv_idle_t idle;                               /* Runs while `due` is not empty. */
    uv_timer_t timer;                             /* Runs while there are connections. */
    LIST_HEAD(, grant) grants[SUBSCRIBE_BUCKETS]; /* Hash table by token secret. */
    struct watch acl_watch, restore_watch;
    bool acl_watched, restore_watched;
    uint64_t expiry_ms; /* The earliest expiry of a token in use, as Unix time, or 0. */
    bool holds;         /* Some calls may be held. */
    /* The addresses that were recently sent to other servers (subscribe.c). NULL until needed. */
    struct subscribe_refusal *refusals;
    bool transfers;        /* The replica is transferring the leadership for a call. */
    struct call *transfer; /* That call, or NULL if it has ended. */
    /* Number of libuv handles and connections that have not finished closing, plus `transfers`. */
    unsigned handles;
};

/* How a server that cannot serve treats a connection. */
enum conn_state {
    CONN_OPEN,      /* It has not decided. */
    CONN_REFUSED,   /* It has ended a call, so that the agent moves to another server. */
    CONN_TOLERATED, /* It keeps the calls, because the agent has found no better server. */
};

/* A connection from an agent. It is the context of its HTTP/2 session. */
struct subscribe_conn {
    LIST_ENTRY(subscribe_conn) entry;
    struct subscribe *subscribe;
    struct h2_session *session;
    enum conn_state state;
    uint64_t since_ms;              /* When `state` began (uv_now). */
    enum subscribe_service service; /* The service at that time. A change of it ends the state. */
    bool moves; /* The agent has repeated a call, so it is one that moves by itself. */
};

/* Gives up one of subscribe->handles, and frees the service after the last one. */
void subscribe_release(struct subscribe *subscribe);
/* Returns what the server may serve on this connection now. */
enum subscribe_service conn_service(const struct subscribe_conn *conn);
/* Decides about a new subscription at a server that cannot serve. Returns true if the call may stay
 * for a few seconds. */
bool conn_tolerate(struct subscribe_conn *conn);
/* Records that a subscription is ended because the server cannot serve. */
void conn_refuse(struct subscribe_conn *conn);

/* --- subscribe_call.c --- */

/* These are the callbacks of struct h2_handlers. */
void call_on_headers(struct h2_stream *stream, struct strings headers, bool last);
void call_on_data(struct h2_stream *stream, struct slice bytes);
void call_on_end(struct h2_stream *stream);
void call_on_sent(struct h2_stream *stream);
void call_on_close(struct h2_stream *stream, uint32_t error);
/* Checks the subscribers' tokens again if one of them has expired. */
void calls_check_expiry(struct subscribe *subscribe);
/* Refuses the subscriptions on all connections that are not tolerated. */
void calls_refuse(struct subscribe *subscribe);
/* Ends the held calls, so that their agents subscribe again. */
void calls_end_held(struct subscribe *subscribe);
/* Ends all calls with `status`. */
void calls_end(struct subscribe *subscribe, enum grpc_status status, const char *message);

#endif
