#ifndef SERVER_RPC_RPC_INTERNAL_H
#define SERVER_RPC_RPC_INTERNAL_H

/* Describes how each RPC method maps to an HTTP request. */

#include "kv/util/buffer.h"

enum rpc_flags {
    RPC_LOCAL = 1 << 0,    /* The method needs no leader, and the datacenter is optional. */
    RPC_RAW = 1 << 1,      /* The request body is the raw bytes of the `body` member. */
    RPC_TXN = 1 << 2,      /* The request body is a list of transaction operations. */
    RPC_ID = 1 << 3,       /* The reply is the "ID" member of the response. */
    RPC_OPTIONAL = 1 << 4, /* "ACL not found" gives a nil result instead of an error. */
    RPC_LIST = 1 << 5,     /* An empty list stays a list instead of becoming nil. */
    RPC_MATCHES = 1 << 6,  /* The result is one nil for each item of Match.Entries. */
    RPC_SOURCE = 1 << 7,   /* The reply includes SourceDatacenter. */
};

/* One row of the method table. `request` and `error` are templates: {A.B} expands to the string at
 * that path in the call, {#A} to a number, and {,A} to a comma-separated list of strings. */
struct rpc_method {
    const char *name; /* "Service.Method", or "Service." to match all of a service's methods */
    /* An optional condition. "A" requires the call's member A to be nonzero or nonempty, and
     * "A=text" requires it to equal the text. */
    const char *when;
    const char *request; /* the HTTP method and target; query options are appended */
    /* The name of the member of the RPC reply that receives the HTTP response body. The reply's
     * other members are the query metadata. If NULL, the response body is the whole reply. */
    const char *member;
    /* The path of the call's member that is sent as the JSON request body. "" sends the whole
     * call. */
    const char *body;
    /* If set, this JSON is used instead of the body of a successful HTTP response. */
    const char *answer;
    const char *error; /* If set, the call fails with this error and no request is made. */
    unsigned flags;
};

/* Returns the first row that matches the method `name` and the call body `call`. If none matches,
 * appends Go's error message to `error` and returns NULL. */
const struct rpc_method *rpc_method_find(struct slice name, struct slice call,
                                         struct buffer *error);
/* Appends the HTTP request line and a Host header. Returns false if a member of the call has the
 * wrong type. */
bool rpc_put_head(struct buffer *out, const char *request, struct slice call);
/* Appends the complete HTTP request to `out`. On failure, appends the reason to `error`. */
void rpc_put_request(struct buffer *out, const struct rpc_method *method, struct slice call,
                     struct buffer *error);

#endif
