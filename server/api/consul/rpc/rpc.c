/* Translates Consul RPC calls into HTTP requests, and HTTP responses into RPC replies.
 *
 * A call consists of two MessagePack values, a header and a body. A reply has the same form. A
 * client sends its next call only after it has received the reply. A snapshot request and its reply
 * are different: each is a single value, which may be followed by the snapshot archive.
 *
 * A large call takes two HTTP requests. The first only checks the token, so that a peer without
 * permissions cannot make the server convert megabytes. */

#include "server/api/consul/rpc/rpc.h"

#include <assert.h>
#include <stdlib.h>

#include "kv/util/units.h"
#include "server/api/consul/rpc/rpc_internal.h"
#include "server/base/pack.h"
#include "server/net/http/http_response.h"
#include "server/net/http/http_writer.h"
#include "server/state/json/record_pack.h"

enum {
    RPC_HEADER_BYTES_MAX = 1024, /* Maximum size of the header that precedes a call's body. */
    /* Maximum number of entries in a reply to the RPC method Intention.Match. */
    RPC_MATCHES_MAX = 1024,
    /* A longer HTTP response is converted to an RPC reply as it arrives. */
    RPC_WHOLE_BYTES_MAX = 16 * 1024,
};

/* A reply whose JSON is still arriving. It cannot be sent before it is complete, because a list
 * starts with the number of its items. */
struct partial_reply {
    struct record_packer packer;
    struct buffer bytes;
};

struct call {
    struct buffer in; /* the bytes of the call received so far */
    /* how many bytes of `in` have already been scanned as complete MessagePack values */
    size_t scanned;
    /* the number of MessagePack values that must still arrive to complete the call */
    uint64_t values;
    uint64_t sequence;
    char name[48];
    const struct rpc_method *method;
    struct buffer error;            /* the error to reply with; empty if there is none */
    struct http_response *response; /* the HTTP response, or NULL before its first byte */
    struct partial_reply *partial;  /* NULL unless a long response is being converted */
    uint16_t matches;
    /* The HTTP request only checks the token of a large call, which is still in `in`. */
    bool checks_token;
    /* The call has been translated into an HTTP request, and its reply has not been sent yet. */
    bool requested;
    bool uploads; /* The call restores a snapshot, so the input after it is the snapshot archive. */
    /* For a snapshot call, the reply header, which precedes any archive data, has been sent. */
    bool reported;
    /* The peer is not authenticated, so it may call only methods with the flag RPC_ANONYMOUS. */
    bool anonymous;
};

static size_t call_cost(const void *state)
{
    const struct call *call = state;

    return call->in.size + call->error.size +
           (call->partial != NULL ? sizeof(*call->partial) + call->partial->bytes.size : 0) +
           (call->response != NULL
                ? sizeof(*call->response) + http_response_body(call->response).size
                : 0);
}

static void call_drop_partial(struct call *call)
{
    if (call->partial != NULL) {
        buffer_deinit(&call->partial->bytes);
        free(call->partial);
        call->partial = NULL;
    }
}

static void call_drop_response(struct call *call)
{
    call_drop_partial(call);
    if (call->response != NULL) {
        http_response_deinit(call->response);
        free(call->response);
        call->response = NULL;
    }
    buffer_deinit(&call->error);
}

static void call_forget(void *state)
{
    struct call *call = state;

    buffer_deinit(&call->in);
    call_drop_response(call);
}

/* Appends `bytes` to a partly received call. `values` is the number of MessagePack values in a
 * complete call. call->values reaches 0 when the call is complete. Returns false if the call is
 * too large or memory runs out. */
static bool call_gather(struct call *call, struct slice bytes, uint64_t values)
{
    if (call->in.size == 0) {
        call->scanned = 0;
        call->values = values;
    }
    buffer_append_slice(&call->in, bytes);
    if (call->in.failed || call->in.size > RPC_CALL_BYTES_MAX) {
        return false;
    }
    struct reader it =
        reader_from(slice_from(call->in.data + call->scanned, call->in.size - call->scanned));

    (void)pack_skip(&it, &call->values);
    call->scanned = (size_t)(it.at - call->in.data);
    return true;
}

/* Returns whether this server can handle the call now. If not, writes the reason to call->error. */
static bool call_admit(const struct rpc *rpc, struct call *call, const struct rpc_body *body,
                       bool local)
{
    const struct slice datacenter = rpc_text(body, "Datacenter");
    /* The HTTP server forwards such a call, for which it needs no leader. */
    const bool remote =
        datacenter.size > 0 && !slice_equal(datacenter, slice_from_text(rpc->datacenter));
    const enum rpc_service needed = local || remote                       ? RPC_SERVES_STATUS
                                    : rpc_number(body, "AllowStale") != 0 ? RPC_SERVES_STALE
                                                                          : RPC_SERVES_ALL;
    const enum rpc_service service = rpc->service(rpc->context);

    if (service < needed) {
        buffer_append_text(&call->error, consensus_strerror(CONSENSUS_ENOLEADER));
        /* If this server is shutting down, add the words "session shutdown". They make a Consul
         * agent drop its connection, which it would otherwise try to reuse after this server
         * restarts. */
        buffer_append_text(&call->error,
                           service == RPC_SERVES_NO_MORE ? " (session shutdown)" : "");
    } else if (remote ? call->anonymous : !local && datacenter.size == 0) {
        buffer_append_text(&call->error, "No path to datacenter");
    } else {
        return true;
    }
    return false;
}

static const struct rpc_method token_check = {.request = "GET /v1/internal/large-call"};

/* Translates a complete call into an HTTP request, or sets call->error. */
static void call_translate(const struct rpc *rpc, struct call *call, struct slice name,
                           struct slice bytes, struct buffer *request)
{
    const bool checked = call->checks_token;
    struct rpc_body body;

    call->checks_token = false;
    call->method = NULL;
    if (!rpc_body_index(&body, bytes, rpc_method_bytes_max(name, *rpc->value_bytes_max),
                        &call->error) ||
        (call->method = rpc_method_find(name, &body, &call->error)) == NULL) {
        return;
    }
    if (call->anonymous && (call->method->flags & RPC_ANONYMOUS) == 0) {
        buffer_printf(&call->error, "rpc: can't find service %s", call->name);
    } else if (call_admit(rpc, call, &body, (call->method->flags & RPC_LOCAL) != 0)) {
        call->checks_token = bytes.size > RPC_ARGUMENTS_BYTES_MAX && !checked;
        rpc_put_request(request, call->checks_token ? &token_check : call->method, &body,
                        &call->error);
    }
    if ((call->method->flags & RPC_MATCHES) != 0) {
        struct reader entries = reader_from(rpc_find(&body, "Match.Entries"));
        const uint64_t count = pack_read_head(&entries, PACK_LIST);

        call->matches = count < RPC_MATCHES_MAX ? (uint16_t)count : RPC_MATCHES_MAX;
    }
}

/* Begins a harmless HTTP request that is issued in place of a rejected RPC call. The adapter sends
 * replies only when it gets an HTTP response, so this request triggers the error reply. */
static void put_idle_request(struct buffer *out)
{
    http_put_request_line(out, SLICE_LITERAL("GET"), SLICE_LITERAL("/"));
    http_put_header_text(out, "Host", "rpc");
}

/* Appends the HTTP request for the complete call in call->in. Returns false if the call is
 * malformed or memory runs out. */
static bool call_request(const struct rpc *rpc, struct call *call, struct buffer *request)
{
    struct reader it = reader_from(slice_from(call->in.data, call->in.size < RPC_HEADER_BYTES_MAX
                                                                 ? call->in.size
                                                                 : RPC_HEADER_BYTES_MAX));
    const struct slice header = pack_read_encoded(&it);

    if (it.failed || call->scanned != call->in.size) {
        return false;
    }
    const struct slice name = pack_text(header, "ServiceMethod");

    call->requested = true;
    call->sequence = pack_number(header, "Seq");
    call->name[0] = '\0';
    /* A name that is too long to copy cannot be that of a known method, so the failure is
     * ignored. */
    (void)slice_copy_text(name, call->name, sizeof(call->name));
    call_translate(rpc, call, name,
                   slice_from(call->in.data + header.size, call->in.size - header.size), request);
    if (call->error.size > 0) {
        call->checks_token = false;
        buffer_clear(request);
        put_idle_request(request);
        http_put_head_end(request);
    }
    if (!call->checks_token) {
        buffer_deinit(&call->in);
    }
    return !call->error.failed;
}

static bool call_hear(void *context, void *state, struct slice bytes, struct buffer *request)
{
    struct call *call = state;

    if (bytes.size == 0) {
        return true;
    }
    if (call->requested || !call_gather(call, bytes, 2)) {
        return false;
    }
    return call->values > 0 || call_request(context, call, request);
}

static bool call_resume(void *context, void *state, struct buffer *request)
{
    struct call *call = state;

    return !call->checks_token || call_request(context, call, request);
}

/* --- Replies --- */

/* Feeds bytes of the HTTP response to the parser. Returns false if the response is malformed or
 * memory runs out. */
static bool call_feed(struct call *call, struct slice bytes)
{
    const char *problem = NULL;

    if (call->response == NULL) {
        if ((call->response = calloc(1, sizeof(*call->response))) == NULL) {
            return false;
        }
        http_response_begin(call->response, false, SIZE_MAX / 2, UINT64_MAX);
    }
    (void)http_response_feed(call->response, bytes, &problem);
    return problem == NULL && !call->response->body.failed;
}

/* Uses the body or reason phrase of a failed response as the call's error, unless the call already
 * has one. */
static void call_fail(struct call *call)
{
    const struct slice text = http_response_body(call->response);

    if (call->error.size == 0) {
        buffer_append_slice(&call->error,
                            text.size > 0 ? text : http_response_reason(call->response));
    }
}

/* Starts a MessagePack map and writes Consul's query metadata into it. `more` is the number of
 * additional members that the caller must then append. */
static void put_query_meta(const struct rpc *rpc, uint64_t index, size_t more, struct buffer *out)
{
    msgpack_packer packer = pack_into(out);
    struct consensus_freshness freshness;

    rpc->freshness(rpc->context, &freshness);
    msgpack_pack_map(&packer, 3 + more);
    pack_put_text(out, "Index");
    msgpack_pack_uint64(&packer, index > 0 ? index : 1);
    pack_put_text(out, "KnownLeader");
    pack_put_bool(out, freshness.known_leader);
    pack_put_text(out, "LastContact");
    msgpack_pack_uint64(&packer, freshness.last_contact_ms < INT64_MAX / NS_PER_MS
                                     ? freshness.last_contact_ms * NS_PER_MS
                                     : INT64_MAX);
}

static void put_error(const struct call *call, struct buffer *out)
{
    msgpack_packer packer = pack_into(out);

    pack_put_text(out, "Error");
    pack_raw(&packer, call->error.size > 0 ? buffer_slice(&call->error) : SLICE_EMPTY);
    out->failed |= call->error.failed;
}

/* Returns the JSON from which the reply is built. Sets call->error if the request failed. */
static struct slice call_outcome(struct call *call)
{
    const struct rpc_method *method = call->method;
    const unsigned status = http_response_status(call->response);
    const struct slice json = http_response_body(call->response);

    if ((status == 404 && method->member != NULL) ||
        ((method->flags & RPC_OPTIONAL) != 0 &&
         slice_equal(json, SLICE_LITERAL("ACL not found")))) {
        return SLICE_LITERAL("null");
    }
    /* A 409 (a rolled-back transaction) or 429 (autopilot reports unhealthy servers) with a JSON
     * body is a normal result in RPC. Any other status except 200 is an RPC error. */
    if (status != 200 &&
        !((status == 409 || status == 429) && slice_starts_with(json, SLICE_LITERAL("{")))) {
        call_fail(call);
    } else if (method->response != NULL) {
        return slice_from_text(method->response);
    } else if ((method->flags & RPC_ID) != 0 &&
               slice_starts_with(json, SLICE_LITERAL("{\"ID\":"))) {
        return slice_from(json.data + strlen("{\"ID\":"), json.size - strlen("{\"ID\":"));
    }
    return (method->flags & RPC_LIST) == 0 && slice_equal(json, SLICE_LITERAL("[]"))
               ? SLICE_LITERAL("null")
               : json;
}

static void put_header(const struct call *call, struct buffer *out)
{
    msgpack_packer packer = pack_into(out);

    msgpack_pack_map(&packer, 3);
    put_error(call, out);
    pack_put_text(out, "Seq");
    msgpack_pack_uint64(&packer, call->sequence);
    pack_put_text(out, "ServiceMethod");
    pack_put_text(out, call->name);
}

/* Appends the part of the reply's body that precedes the value from the HTTP response. */
static void put_members(const struct rpc *rpc, const struct call *call, struct buffer *out)
{
    const bool source = (call->method->flags & RPC_SOURCE) != 0;

    if (call->method->member == NULL) {
        return;
    }
    put_query_meta(rpc, http_response_index(call->response), 1U + source + call->response->filtered,
                   out);
    if (call->response->filtered) {
        pack_put_text(out, "ResultsFilteredByACLs");
        pack_put_bool(out, true);
    }
    if (source) {
        pack_put_text(out, "SourceDatacenter");
        pack_put_text(out, rpc->datacenter);
    }
    pack_put_text(out, call->method->member);
}

static bool put_reply(const struct rpc *rpc, struct call *call, struct buffer *out)
{
    const struct slice json = call->error.size == 0 ? call_outcome(call) : SLICE_EMPTY;
    msgpack_packer packer = pack_into(out);

    put_header(call, out);
    if (call->error.size > 0) {
        return record_from_json(out, SLICE_LITERAL("{}"));
    }
    if ((call->method->flags & RPC_NO_ENTRIES) != 0) {
        struct buffer entries = {0};

        buffer_put_u8(&entries, 0);
        put_query_meta(rpc, http_response_index(call->response), 0, &entries);
        pack_raw(&packer, buffer_slice(&entries));
        out->failed |= entries.failed;
        buffer_deinit(&entries);
        return true;
    }
    put_members(rpc, call, out);
    if ((call->method->flags & RPC_MATCHES) == 0) {
        return record_from_json(out, json);
    }
    msgpack_pack_array(&packer, call->matches);
    for (unsigned i = 0; i < call->matches; i++) {
        msgpack_pack_nil(&packer);
    }
    return true;
}

/* Returns true if the response is long, and is the value with which its reply ends. */
static bool call_is_long(const struct call *call)
{
    return call->error.size == 0 && http_response_body(call->response).size > RPC_WHOLE_BYTES_MAX &&
           http_response_status(call->response) == 200 && call->method->response == NULL &&
           (call->method->flags & (RPC_ID | RPC_MATCHES | RPC_NO_ENTRIES)) == 0;
}

/* Converts the part of a long response that has arrived, and frees that part. */
static bool call_convert(const struct rpc *rpc, struct call *call)
{
    struct buffer *body = &call->response->body;
    struct slice rest = buffer_slice(body);

    if (call->partial == NULL) {
        if ((call->partial = calloc(1, sizeof(*call->partial))) == NULL) {
            return false;
        }
        put_header(call, &call->partial->bytes);
        put_members(rpc, call, &call->partial->bytes);
    }
    const bool ok = record_packer_feed(&call->partial->packer, &call->partial->bytes, &rest,
                                       call->response->complete);

    if (rest.size < body->size) {
        memmove(body->data, rest.data, rest.size);
        body->size = rest.size;
    }
    return ok;
}

/* Returns true if the response to the token check lets the call continue. A datacenter that runs
 * Consul lacks that endpoint. */
static bool call_is_permitted(const struct call *call)
{
    const unsigned status = http_response_status(call->response);

    return status == 200 || status == 404 || status == 501;
}

static bool call_say(void *context, void *state, struct slice bytes, struct buffer *reply)
{
    struct call *call = state;
    bool ok = true;

    if (!call->requested || !call_feed(call, bytes)) {
        return false;
    }
    if (call->response->received_bytes > RPC_RESPONSE_BYTES_MAX && call->error.size == 0) {
        buffer_append_text(
            &call->error, "Result too large: narrow the query, or send it to a server's HTTP port");
    }
    if (call->error.size > 0) {
        buffer_deinit(&call->response->body);
        call_drop_partial(call);
    }
    if ((call->partial != NULL || call_is_long(call)) && !call_convert(context, call)) {
        return false;
    }
    if (!call->response->complete) {
        return true;
    }
    if (call->partial != NULL) {
        assert(reply->data == NULL);
        *reply = call->partial->bytes;
        call->partial->bytes = (struct buffer){0};
    } else if (!call->checks_token || !call_is_permitted(call)) {
        call->checks_token = false;
        buffer_deinit(&call->in);
        ok = put_reply(context, call, reply);
    }
    call_drop_response(call);
    call->requested = call->checks_token;
    return ok;
}

const struct http_adapter rpc_calls = {false,       sizeof(struct call), call_hear, call_say,
                                       call_resume, call_forget,         call_cost};
const struct http_adapter rpc_yamux = {true,        sizeof(struct call), call_hear, call_say,
                                       call_resume, call_forget,         call_cost};

/* --- Requests for a certificate --- */

/* Maximum size of a call on a connection that is not authenticated. */
enum { RPC_SIGNING_BYTES_MAX = 16 * 1024 };

static bool signing_hear(void *context, void *state, struct slice bytes, struct buffer *request)
{
    struct call *call = state;
    const bool called = call->anonymous && call->values == 0;

    if (bytes.size == 0) {
        return true;
    }
    call->anonymous = true;
    return !called && call->in.size + bytes.size <= RPC_SIGNING_BYTES_MAX &&
           call_hear(context, state, bytes, request);
}

const struct http_adapter rpc_signing = {false,       sizeof(struct call), signing_hear, call_say,
                                         call_resume, call_forget,         call_cost};

/* --- Snapshots --- */

static bool snapshot_hear(void *context, void *state, struct slice bytes, struct buffer *request)
{
    struct call *call = state;

    if (call->uploads) {
        http_put_chunk(request, bytes);
    }
    if (call->requested || bytes.size == 0) {
        return true;
    }
    if (!call_gather(call, bytes, 1)) {
        return false;
    }
    if (call->values > 0) {
        return true;
    }
    struct rpc_body body;
    bool ok = true;

    call->requested = true;
    if (rpc_body_index(&body, slice_from(call->in.data, call->scanned), RPC_ARGUMENTS_BYTES_MAX,
                       &call->error) &&
        call_admit(context, call, &body, false)) {
        call->uploads = rpc_number(&body, "Op") == 1;
        ok = rpc_put_head(request, call->uploads ? "PUT /v1/snapshot" : "GET /v1/snapshot", &body);
    } else {
        put_idle_request(request);
    }
    if (call->uploads) {
        http_put_header_text(request, "Transfer-Encoding", "chunked");
    }
    http_put_header_text(request, "Connection", "close");
    http_put_head_end(request);
    if (call->uploads && call->in.size > call->scanned) {
        http_put_chunk(request,
                       slice_from(call->in.data + call->scanned, call->in.size - call->scanned));
    }
    buffer_deinit(&call->in);
    return ok;
}

static bool snapshot_say(void *context, void *state, struct slice bytes, struct buffer *reply)
{
    struct call *call = state;

    if (!call_feed(call, bytes)) {
        return false;
    }
    const bool good = http_response_has_status(call->response) &&
                      http_response_status(call->response) == 200 && call->error.size == 0;

    if (!call->reported && (good || call->response->complete)) {
        call->reported = true;
        if (!good) {
            call_fail(call);
        }
        put_query_meta(context, http_response_index(call->response), 1, reply);
        put_error(call, reply);
    }
    if (good && !call->uploads) {
        buffer_append_slice(reply, http_response_body(call->response));
        http_response_drop_body(call->response);
    }
    return true;
}

const struct http_adapter rpc_snapshots = {
    false, sizeof(struct call), snapshot_hear, snapshot_say, call_resume, call_forget, call_cost};
