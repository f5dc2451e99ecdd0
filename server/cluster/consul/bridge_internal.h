#ifndef SERVER_CLUSTER_CONSUL_BRIDGE_INTERNAL_H
#define SERVER_CLUSTER_CONSUL_BRIDGE_INTERNAL_H

/* The translation between one HTTP request and one RPC call. It does no I/O. */

#include "server/base/json.h"
#include "server/base/pack.h"
#include "server/cluster/consul/bridge.h"
#include "server/net/http/http_parser.h"

struct bridge_call;

enum bridge_route_flags {
    BRIDGE_NAMED = 1 << 0,     /* The path must continue with a name. */
    BRIDGE_LIST = 1 << 1,      /* A nil result becomes an empty JSON list. */
    BRIDGE_FOUND = 1 << 2,     /* A nil or empty result becomes a 404. */
    BRIDGE_ACL_FOUND = 1 << 3, /* A nil result becomes the error "ACL not found". */
    BRIDGE_VALUE = 1 << 4,     /* The body is limited to BRIDGE_VALUE_BYTES_MAX. */
    BRIDGE_SNAPSHOT = 1 << 5,  /* The call needs a connection of its own. */
    /* The response is for the DNS mirror, which gets an empty result for an unknown token. */
    BRIDGE_MIRROR = 1 << 6,
    /* Consul never blocks in this method. A blocking query is delayed by BRIDGE_POLL_MS instead. */
    BRIDGE_POLLED = 1 << 7,
    BRIDGE_ADDRESSES = 1 << 8, /* translate_wan_addrs applies to the response. */
    BRIDGE_READ = 1 << 9,      /* The request is a read, although its method is not GET. */
};

/* Interval at which a blocking query is repeated if Consul cannot block in it. */
enum { BRIDGE_POLL_MS = 1000 };

/* One row of the table that maps HTTP requests to Consul's RPC methods. */
struct bridge_route {
    /* The HTTP method, a space, and the path after "/v1/". A '*' stands for the name in the
     * path. "?p" at the end requires the query parameter p. The first matching row counts. */
    const char *request;
    const char *method; /* The RPC method. */
    /* The members of the call, separated by spaces. "A{ ... }" is a nested record. The value of
     * "A=..." is one of these:
     *   'text  the text          *   the name in the path     ,   that name, split at commas
     *   ?p     parameter p       #p  parameter p as a number  !p  whether parameter p is present
     *   +      true              @   the body as bytes        &   the request's token
     *   1      the number 1 */
    const char *members;
    /* The member of the reply that is the result. If NULL, the whole reply is. */
    const char *result;
    /* The member of the call that receives the request's JSON object. With "", the object's members
     * become members of the call. */
    const char *body;
    const char *response; /* If set, the response to a successful call is this JSON. */
    unsigned flags;
    /* Adjusts the JSON body before it is sent, and returns false after bridge_fail. May be NULL. */
    bool (*prepare)(struct bridge_call *call, json_t **body);
    /* Writes the response body instead of the default conversion. May be NULL. */
    void (*respond)(struct bridge_call *call, struct slice result, struct buffer *out);
};

enum bridge_phase {
    BRIDGE_HEAD,     /* The request head is incomplete. */
    BRIDGE_BODY,     /* The request body is incomplete. */
    BRIDGE_CALLED,   /* `to_server` has received the whole call. */
    BRIDGE_DOWNLOAD, /* The snapshot is being passed from the server to the client. */
    BRIDGE_DONE,     /* `to_client` has received the whole response. */
};

/* Set the first two members and zero the rest. Free it with bridge_call_deinit. */
struct bridge_call {
    const char *datacenter, *node_name;
    enum bridge_phase phase;
    struct buffer to_server, to_client; /* Output, which the caller consumes. */

    struct http_parser parser;
    struct buffer head;
    struct buffer path; /* The method, a space and the decoded path. */
    struct slice name;  /* The part of `path` that the route's '*' matched. */
    /* Alternating names and values, each written with buffer_put_string. */
    struct buffer params;
    struct buffer body;
    bool complete; /* The whole request has been read. */
    bool http_1_0;
    bool closes; /* The client's connection ends after the response. */

    const struct bridge_route *route;
    const char *method; /* The RPC method, which `prepare` may change. */
    uint64_t wait_ms;   /* The longest time for which the server may block. */
    uint64_t delay_ms;  /* How long the caller must withhold the response. */

    struct buffer reply;
    size_t scanned;        /* Bytes of `reply` that are known to be complete values. */
    uint64_t values;       /* MessagePack values that are missing from `reply`. */
    struct slice response; /* The reply's body, while the response is built. */
    int status;
    bool binary; /* The response body is not JSON. */
    bool no_leader;
};

/* --- bridge_request.c --- */

/* Takes the next bytes of the HTTP request. Appends to `to_server`, or responds with an error. */
void bridge_call_request(struct bridge_call *call, struct slice bytes);
/* Frees the call's buffers. */
void bridge_call_deinit(struct bridge_call *call);
/* Returns the value of the first query parameter `name`. Its `data` is NULL if there is none. */
struct slice bridge_param(const struct bridge_call *call, const char *name);
/* Returns the value of the first header `name`, or an empty slice if there is none. */
struct slice bridge_header(const struct bridge_call *call, const char *name);
/* Returns the token of the request, or an empty slice. */
struct slice bridge_token(const struct bridge_call *call);
/* Returns the name of the node on which the request was made. */
struct slice bridge_node(const struct bridge_call *call);
/* Returns true if the request was translated from the call of a Consul agent
 * (server/api/consul/rpc).
 */
bool bridge_is_from_consul(const struct bridge_call *call);

/* --- bridge_routes.c --- */

/* Sets call->route and call->name for a parsed head. Returns false after bridge_fail. */
bool bridge_route_find(struct bridge_call *call);

/* --- bridge_encode.c --- */

/* Appends the call to `to_server`. Returns false after bridge_fail. */
bool bridge_encode(struct bridge_call *call);
/* Appends a call that has no effect. Sets out->failed if memory runs out. */
void bridge_encode_ping(struct buffer *out);

/* --- bridge_body.c: these functions return false after bridge_fail --- */

/* Parses the request body, and gives its member names Consul's spelling. An empty body gives an
 * empty object. The caller releases `*out`. */
bool bridge_body_parse(struct bridge_call *call, json_t **out);
/* Values for bridge_route.prepare. */
bool bridge_prepare_session(struct bridge_call *call, json_t **body);
bool bridge_prepare_txn(struct bridge_call *call, json_t **body);
/* Replaces the request body with the encoded user event. `body` is unused. */
bool bridge_prepare_event(struct bridge_call *call, json_t **body);
/* Sets the ID of the record to the name in the path. */
bool bridge_prepare_id(struct bridge_call *call, json_t **body);

/* --- bridge_response.c --- */

/* Takes the next bytes of the server's reply, which are untrusted. An empty slice marks its end.
 * Appends to `to_client`. Returns false if the reply is truncated or unexpected. */
bool bridge_call_reply(struct bridge_call *call, struct slice bytes);
/* Responds with an error, and returns false. */
bool bridge_fail(struct bridge_call *call, int status, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* Values for bridge_route.respond. */
void bridge_respond_raw(struct bridge_call *call, struct slice result, struct buffer *out);
void bridge_respond_id(struct bridge_call *call, struct slice result, struct buffer *out);
void bridge_respond_txn(struct bridge_call *call, struct slice result, struct buffer *out);
void bridge_respond_event(struct bridge_call *call, struct slice result, struct buffer *out);
void bridge_respond_health(struct bridge_call *call, struct slice result, struct buffer *out);
void bridge_respond_keyring(struct bridge_call *call, struct slice result, struct buffer *out);
void bridge_respond_autopilot(struct bridge_call *call, struct slice result, struct buffer *out);

/* --- bridge_wan.c --- */

/* Returns true if the request asks for WAN addresses. */
bool bridge_translates(const struct bridge_call *call);
/* Gives the nodes and services in a JSON response their WAN addresses. Sets json->failed on
 * failure. */
void bridge_translate(struct buffer *json);

/* --- bridge_mirror.c: values for bridge_route.respond in the format of /v1/internal/ --- */

void bridge_mirror_service(struct bridge_call *call, struct slice result, struct buffer *out);
void bridge_mirror_query(struct bridge_call *call, struct slice result, struct buffer *out);
void bridge_mirror_node(struct bridge_call *call, struct slice result, struct buffer *out);

#endif
