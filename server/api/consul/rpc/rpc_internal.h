#ifndef SERVER_API_CONSUL_RPC_RPC_INTERNAL_H
#define SERVER_API_CONSUL_RPC_RPC_INTERNAL_H

/* Describes how each RPC method maps to an HTTP request. */

#include "kv/util/buffer.h"

enum {
    /* Maximum number of members in the body of an RPC call. Consul's largest has about 30. */
    RPC_MEMBERS_MAX = 128,
    /* Maximum size of the record in an RPC call, which equals the limit on an HTTP body. */
    RPC_RECORD_BYTES_MAX = 1024 * 1024,
};

/* The body of a call with an index of its members, so that a lookup does not scan the body. All
 * slices borrow from the call. */
struct rpc_body {
    struct slice all;
    size_t count;
    struct {
        struct slice name, value;
    } members[RPC_MEMBERS_MAX];
};

/* Indexes the MessagePack value `bytes`. A value that is not a map has no members. If it is larger
 * than `bytes_max` or has too many members, appends the reason to `error` and returns false. */
bool rpc_body_index(struct rpc_body *body, struct slice bytes, uint64_t bytes_max,
                    struct buffer *error);
/* These functions are pack_find, pack_text and pack_number for an indexed body. */
struct slice rpc_find(const struct rpc_body *body, const char *path);
struct slice rpc_text(const struct rpc_body *body, const char *path);
uint64_t rpc_number(const struct rpc_body *body, const char *path);

enum rpc_flags {
    /* Any server can serve the method without a leader, and the call need not name a datacenter. */
    RPC_LOCAL = 1 << 0,
    /* The call's member that rpc_method.body names is sent as the HTTP request body unchanged,
     * instead of being converted to JSON. */
    RPC_RAW = 1 << 1,
    /* The call's member that rpc_method.body names is a list of transaction operations, whose
     * layout must be converted for HTTP. */
    RPC_TXN = 1 << 2,
    RPC_ID = 1 << 3, /* The RPC reply is only the "ID" member of the HTTP response's JSON. */
    /* If the HTTP response is the error "ACL not found", the RPC reply is a nil result instead of
     * an error. */
    RPC_OPTIONAL = 1 << 4,
    /* An empty JSON list in the HTTP response stays an empty list in the RPC reply. Without this
     * flag it becomes nil. */
    RPC_LIST = 1 << 5,
    /* For Intention.Match: the result has one nil, meaning no intentions, for each item in the
     * call's Match.Entries. */
    RPC_MATCHES = 1 << 6,
    /* The RPC reply gets an extra member, SourceDatacenter, with this server's datacenter. */
    RPC_SOURCE = 1 << 7,
    /* The method may be called on a connection that has no certificate (rpc_signing). */
    RPC_ANONYMOUS = 1 << 8,
    /* The reply is an empty list of configuration entries. It is a string that holds their number
     * and the query metadata. */
    RPC_NO_ENTRIES = 1 << 12,
};

/* One row of the table that maps Consul's RPC methods to HTTP requests. `request` and `error` are
 * templates that are filled from the RPC call's body. {A.B} expands to the string in member B of
 * member A, {#A} to the number in member A, {!A} to the boolean A as 0 or 1, and {,A} to the
 * strings in the list A, separated by commas. */
struct rpc_method {
    const char *name; /* "Service.Method", or "Service." to match all of a service's methods */
    /* An optional condition on the RPC call, without which this row does not match. "A" requires
     * the call's member A to be nonzero or nonempty, and "A=text" requires it to equal the text.
     * "#A=5" compares a number. */
    const char *when;
    /* The HTTP method and target. The call's query options, such as its token and consistency mode,
     * are appended as parameters. */
    const char *request;
    /* The name of the member of the RPC reply that receives the HTTP response body. The reply's
     * other members are the query metadata. If NULL, the response body is the whole reply. */
    const char *member;
    /* Names the member of the RPC call that is sent as the JSON body of the HTTP request. "" sends
     * the whole call, and NULL sends no body. */
    const char *body;
    /* If set, a successful call's reply is built from this fixed JSON instead of the HTTP response
     * body. */
    const char *response;
    const char *error; /* If set, the call fails with this error and no request is made. */
    unsigned flags;
};

/* Returns the size of the largest call body that the method `name` can use. `value_bytes_max` is
 * the limit on KV values and transactions. */
uint64_t rpc_method_bytes_max(struct slice name, uint64_t value_bytes_max);
/* Returns the first row that matches the method `name` and the call body `call`. If none matches,
 * appends Go's error message to `error` and returns NULL. */
const struct rpc_method *rpc_method_find(struct slice name, const struct rpc_body *call,
                                         struct buffer *error);
/* Appends the HTTP request line and a Host header. Returns false if a member of the call has the
 * wrong type. */
bool rpc_put_head(struct buffer *out, const char *request, const struct rpc_body *call);
/* Appends the complete HTTP request to `out`. On failure, appends the reason to `error`. */
void rpc_put_request(struct buffer *out, const struct rpc_method *method,
                     const struct rpc_body *call, struct buffer *error);

#endif
