/* Serves the calls of StateChangeSubscription.Subscribe and OperatorService.TransferLeader.
 *
 * Subscribers to the same service share a topic of the change feed. Those
 * with the same token share a "grant", which holds the token's permissions. A change only marks
 * calls as due. An idle handle then serves them, within a time budget per loop iteration.
 *
 * A subscriber to another datacenter gets its views from a remote_watch instead.
 *
 * A server that has no data for a tolerated agent (subscribe.c) "holds" its calls.
 *
 * A hold lasts for 5 s. A server sends its own state only if it has had a leader since its
 * start and is not in standby, and never sends data that is older than the agent's.
 *
 * One connection carries up to 10,000 subscriptions, within the limits of budget.h. A
 * subscription is reset if the token's permissions change, a snapshot replaces the state, one
 * change exceeds 3 MiB, or the agent reads nothing for 30 s. */

#include <stdlib.h>
#include <string.h>

#include "kv/util/hash.h"
#include "kv/util/macros.h"
#include "server/api/consul/subscribe/subscribe_internal.h"
#include "server/base/wall.h"
#include "server/cluster/acl/acl_change.h"
#include "server/cluster/acl/acl_lookup.h"
#include "server/state/commands/authorize.h"

#define CALL_PATH "/subscribe.StateChangeSubscription/Subscribe"
#define CALL_PATH_TRANSFER "/hashicorp.consul.internal.operator.OperatorService/TransferLeader"
/* Consul's text for the status Aborted, after which an agent discards its data. */
#define CALL_RESET "subscription closed by server, client must reset state and resubscribe"

enum {
    SUBSCRIBE_REQUEST_BYTES_MAX = 8 * 1024, /* Maximum size of a subscription request. */
    /* The initial instances of a subscription are sent in steps of about this size. */
    SUBSCRIBE_STEP_BYTES = 16 * 1024,
    /* A larger change restarts the subscription instead, because Consul 1.10 accepts messages of
     * only 4 MiB. */
    SUBSCRIBE_CHANGE_BYTES_MAX = 3 * 1024 * 1024,
    /* Time budget per event loop iteration for serving subscriptions, in nanoseconds. */
    SUBSCRIBE_ITERATION_NS = 2 * 1000 * 1000,
    /* The memory that is charged for an idle subscription, apart from its HTTP/2 stream. */
    SUBSCRIBE_CALL_BYTES = 1024,
    SUBSCRIBE_REMOTE_BYTES = 2048, /* What a request to another datacenter adds to that. */
    /* The time after which a Consul agent should repeat a refused call, at its next server. */
    SUBSCRIBE_RETRY_MS = 250,
};

struct grant {
    LIST_ENTRY(grant) entry; /* In use unless `revoked` is set. */
    size_t references;
    struct permissions *permissions;
    bool verified; /* No change has concerned the token since `permissions` was verified. */
    bool revoked;  /* The token is gone, or its permissions differ from `permissions`. */
    size_t size;
    char secret[];
};

enum call_state {
    CALL_RECEIVING, /* The request is incomplete. */
    CALL_WAITING,   /* The store is catching up with the leader. */
    CALL_FETCHING,  /* Another datacenter has not sent the instances yet. */
    CALL_HELD,      /* The call gets no data, and will be ended. */
    CALL_TRANSFERRING,
    CALL_STARTING,
    CALL_SNAPSHOT, /* The initial instances are being sent. */
    CALL_FOLLOWING,
};

struct call {
    struct subscribe *subscribe;
    struct h2_stream *stream;
    LIST_ENTRY(call) entry;
    TAILQ_ENTRY(call) due_entry;
    bool due;
    enum call_state state;
    bool transfers;      /* The method is TransferLeader. */
    struct buffer token; /* That method's token, which is in a header. */
    bool repeated;       /* The agent repeats a call that a server has refused. */
    bool responded;      /* The response headers have been sent. */
    struct budget_charge charge;
    struct buffer body;
    struct message_request request; /* Borrows from `body`, until CALL_SNAPSHOT. */
    struct consensus_read read;
    bool confirmed;                /* The leader has confirmed that the store was current. */
    struct feed_follower follower; /* In use for this datacenter. */
    struct remote_watch *remote;   /* NULL for this datacenter. */
    struct feed_view *view;        /* The latest known state of the service, or NULL. */
    uint64_t remote_index;         /* The index of the other datacenter's last response. */
    size_t topic_bytes;     /* The memory that the topic or the remote view is charged with. */
    struct grant *grant;    /* NULL if ACLs are disabled. */
    struct feed_view *sent; /* What the agent has, once it has read all output. */
    size_t sent_count;      /* In CALL_SNAPSHOT, the number of instances that have been handled. */
};

static void calls_on_idle(uv_idle_t *idle);

static void call_schedule(struct call *call)
{
    if (!call->due && call->state >= CALL_STARTING) {
        call->due = true;
        TAILQ_INSERT_TAIL(&call->subscribe->due, call, due_entry);
        (void)uv_idle_start(&call->subscribe->idle, calls_on_idle); /* Cannot fail. */
    }
}

static void call_unschedule(struct call *call)
{
    if (call->due) {
        call->due = false;
        TAILQ_REMOVE(&call->subscribe->due, call, due_entry);
    }
}

static size_t bucket_of(struct slice key)
{
    return hash_slice(HASH_INITIAL, key) % SUBSCRIBE_BUCKETS;
}

/* --- topics --- */

static void call_on_change(struct feed_follower *follower)
{
    call_schedule(CONTAINER_OF(follower, struct call, follower));
}

/* Sets call->view for a service of this datacenter. Returns 0 or a store error. */
static int call_read(struct call *call)
{
    struct store_txn txn;

    store_read_begin(call->subscribe->options.store, &txn);
    struct feed_view *view = feed_read(&call->follower, &txn);
    const int rc = store_read_end(&txn);

    if (rc == STORE_OK) {
        feed_view_ref(view);
        feed_view_unref(call->view);
        call->view = view;
    }
    return rc;
}

/* --- grants --- */

/* Returns the token's owned permissions, or NULL if it is unknown. Most steps of a call need no
 * read, so `txn` starts zeroed and is begun on demand. */
static struct permissions *grant_resolve(struct subscribe *subscribe, struct store_txn *txn,
                                         struct slice secret)
{
    const struct subscribe_options *options = &subscribe->options;

    if (!acl_secret_valid(secret)) {
        return NULL;
    }
    if (txn->store == NULL) {
        store_read_begin(options->store, txn);
    }
    struct permissions *permissions =
        acl_resolve(txn, secret, options->datacenter, options->acl->allow, wall_now_ms());

    if (permissions != NULL && permissions->expires_ms != 0 &&
        (subscribe->expiry_ms == 0 || permissions->expires_ms < subscribe->expiry_ms)) {
        subscribe->expiry_ms = permissions->expires_ms;
    }
    return permissions;
}

/* Revokes the grant if its token no longer has those permissions. Accepts NULL. If `txn` fails, the
 * grant must not be used until it has been verified. */
static void grant_verify(struct subscribe *subscribe, struct store_txn *txn, struct grant *grant)
{
    if (grant == NULL || grant->revoked || grant->verified) {
        return;
    }
    struct permissions *permissions =
        grant_resolve(subscribe, txn, slice_from(grant->secret, grant->size));

    grant->verified = store_ok(txn);
    if (grant->verified &&
        (permissions == NULL || !slice_equal(permissions->bytes, grant->permissions->bytes))) {
        grant->revoked = true;
        LIST_REMOVE(grant, entry);
    }
    free(permissions);
}

/* Like grant_get, for a token that has no valid grant. */
static struct grant *grant_add(struct subscribe *subscribe, struct store_txn *txn,
                               struct slice secret)
{
    struct permissions *permissions = grant_resolve(subscribe, txn, secret);

    if (permissions == NULL) {
        return NULL;
    }
    struct grant *grant = calloc(1, sizeof(*grant) + secret.size);

    if (grant == NULL) {
        free(permissions);
        store_fail(txn, STORE_ENOMEM);
        return NULL;
    }
    *grant = (struct grant){
        .references = 1, .permissions = permissions, .verified = true, .size = secret.size};
    memcpy(grant->secret, secret.data, secret.size);
    LIST_INSERT_HEAD(&subscribe->grants[bucket_of(secret)], grant, entry);
    return grant;
}

/* Returns a reference to the token's grant, or NULL if the token is unknown. */
static struct grant *grant_get(struct subscribe *subscribe, struct store_txn *txn,
                               struct slice secret)
{
    struct grant *grant;

    LIST_FOREACH(grant, &subscribe->grants[bucket_of(secret)], entry)
    {
        if (acl_secret_equal(slice_from(grant->secret, grant->size), secret)) {
            break;
        }
    }
    grant_verify(subscribe, txn, grant);
    if (grant == NULL || grant->revoked) {
        return grant_add(subscribe, txn, secret);
    }
    grant->references++;
    return grant;
}

static void grant_unref(struct grant *grant)
{
    if (grant != NULL && --grant->references == 0) {
        if (!grant->revoked) {
            LIST_REMOVE(grant, entry);
        }
        free(grant->permissions);
        free(grant);
    }
}

/* --- ending calls --- */

static void call_free(struct call *call)
{
    if (call->state == CALL_WAITING) {
        consensus_read_cancel(call->subscribe->options.consensus, &call->read);
    }
    if (call->state == CALL_TRANSFERRING) {
        call->subscribe->transfer = NULL;
    }
    feed_unfollow(&call->follower);
    remote_watch_free(call->remote);
    feed_view_unref(call->view);
    call_unschedule(call);
    LIST_REMOVE(call, entry);
    call->subscribe->call_count--;
    grant_unref(call->grant);
    feed_view_unref(call->sent);
    buffer_deinit(&call->body);
    buffer_deinit(&call->token);
    budget_release(&call->charge);
    free(call);
}

static void call_end(struct call *call, enum grpc_status status, const char *message)
{
    grpc_finish(call->stream, call->responded, status, message);
    call_free(call);
}

void calls_end(struct subscribe *subscribe, enum grpc_status status, const char *message)
{
    for (struct call *call = LIST_FIRST(&subscribe->calls), *next; call != NULL; call = next) {
        next = LIST_NEXT(call, entry);
        call_end(call, status, message);
    }
}

void call_on_close(struct h2_stream *stream, uint32_t error)
{
    (void)error;
    call_free(h2_stream_context(stream));
}

/* Charges the call's memory and `more` bytes to its agent. If that exceeds the agent's budget, ends
 * the call and returns false. */
static bool call_charge(struct call *call, size_t more)
{
    const size_t view_bytes =
        call->sent == NULL || call->sent == call->view ? 0 : call->sent->count * sizeof(void *);

    if (call->body.failed || call->token.failed ||
        !budget_set(&call->charge, SUBSCRIBE_CALL_BYTES + view_bytes + call->topic_bytes +
                                       call->body.capacity + call->token.capacity + more)) {
        call_end(call, GRPC_RESOURCE_EXHAUSTED,
                 "the server holds too much memory for this address, try again later");
        return false;
    }
    return true;
}

/* --- when the server cannot serve --- */

static struct subscribe_conn *call_conn(const struct call *call)
{
    return h2_context(h2_stream_session(call->stream));
}

static void call_respond(struct call *call)
{
    grpc_respond(call->stream);
    call->responded = true;
}

/* An agent doubles its pause after each failed subscription, up to a minute, and resets it at any
 * event. A view without data gets no event, which could pass for a service without instances. */
static void call_reset_pause(struct call *call)
{
    struct buffer out = {0};

    if (call->responded || call->request.index == 0) {
        return;
    }
    message_put_empty_batch(&out, call->request.index);
    if (!out.failed) {
        call_respond(call);
        h2_send(call->stream, buffer_slice(&out));
    }
    buffer_deinit(&out);
}

/* Ends a subscription so that the agent keeps its data, and soon subscribes again. */
static void call_send_away(struct call *call, const char *message)
{
    /* The agent's clients do not notice a refusal without a response, so try that first. */
    if (call->repeated) {
        call_reset_pause(call);
    }
    if (call->responded) {
        call_end(call, GRPC_UNAVAILABLE, message);
    } else {
        grpc_refuse(call->stream, GRPC_UNAVAILABLE, message, SUBSCRIBE_RETRY_MS);
        call_free(call);
    }
}

static void call_refuse(struct call *call)
{
    conn_refuse(call_conn(call));
    call_send_away(call, consensus_strerror(CONSENSUS_ENOLEADER));
}

static void call_hold(struct call *call)
{
    call->state = CALL_HELD;
    call->subscribe->holds = true;
    call_reset_pause(call);
}

void calls_refuse(struct subscribe *subscribe)
{
    for (struct call *call = LIST_FIRST(&subscribe->calls), *next; call != NULL; call = next) {
        next = LIST_NEXT(call, entry);
        if (!call->transfers && call->state != CALL_RECEIVING &&
            call_conn(call)->state != CONN_TOLERATED) {
            call_refuse(call);
        }
    }
}

void calls_end_held(struct subscribe *subscribe)
{
    if (!subscribe->holds) {
        return;
    }
    subscribe->holds = false;
    /* A held call cannot continue, because an agent accepts a new snapshot only at the start. */
    for (struct call *call = LIST_FIRST(&subscribe->calls), *next; call != NULL; call = next) {
        next = LIST_NEXT(call, entry);
        if (call->state == CALL_HELD) {
            call_send_away(call, "the server has no data for this call, subscribe again");
        }
    }
}

/* --- changes that concern all calls --- */

/* Makes the calls that `change` concerns (acl_change.h) verify their grants. */
static void calls_check_tokens(struct subscribe *subscribe, const struct buffer *change)
{
    struct call *call;

    LIST_FOREACH(call, &subscribe->calls, entry)
    {
        if (call->grant != NULL && acl_change_concerns(change, call->grant->permissions)) {
            call->grant->verified = false;
            call_schedule(call);
        }
    }
}

void calls_check_expiry(struct subscribe *subscribe)
{
    if (subscribe->expiry_ms != 0 && acl_is_expired(subscribe->expiry_ms, wall_now_ms())) {
        subscribe->expiry_ms = 0; /* Verifying all grants finds the next one. */
        calls_check_tokens(subscribe, &(struct buffer){0});
    }
}

static void calls_on_acl_change(struct watch *watch)
{
    struct subscribe *subscribe = CONTAINER_OF(watch, struct subscribe, acl_watch);
    struct watch_table *table = subscribe->options.watches;
    struct buffer change = {0};

    /* After a failure, every call is scheduled, and ends unless it can start the watch. */
    subscribe->acl_watched = watch_add_prefix(table, watch, STORE_TOPIC_ACL, SLICE_EMPTY) == 0;
    if (subscribe->acl_watched) {
        acl_change_read(table, &change);
    }
    calls_check_tokens(subscribe, &change);
    buffer_deinit(&change);
}

void subscribe_acl_changed(struct subscribe *subscribe)
{
    if (subscribe != NULL) {
        calls_end(subscribe, GRPC_ABORTED, CALL_RESET);
    }
}

static void calls_on_restore(struct watch *watch)
{
    struct subscribe *subscribe = CONTAINER_OF(watch, struct subscribe, restore_watch);

    subscribe->restore_watched = false;
    calls_end(subscribe, GRPC_ABORTED, CALL_RESET);
}

/* Starts the watches that are not waiting. Returns false if memory runs out. */
static bool calls_watch(struct subscribe *subscribe)
{
    struct watch_table *table = subscribe->options.watches;

    subscribe->acl_watch.on_wake = calls_on_acl_change;
    subscribe->restore_watch.on_wake = calls_on_restore;
    subscribe->acl_watched =
        subscribe->acl_watched ||
        watch_add_prefix(table, &subscribe->acl_watch, STORE_TOPIC_ACL, SLICE_EMPTY) == 0;
    /* Changes are recorded under lower-case names, so this watch wakes only when the whole state is
     * replaced. */
    subscribe->restore_watched = subscribe->restore_watched ||
                                 watch_add_key(table, &subscribe->restore_watch,
                                               STORE_TOPIC_SERVICE, SLICE_LITERAL("RESTORE")) == 0;
    return subscribe->acl_watched && subscribe->restore_watched;
}

/* --- sending --- */

/* Sets call->grant if ACLs are enabled. Returns false if it has ended the call. */
static bool call_authenticate(struct call *call, struct slice token)
{
    if (!call->subscribe->options.acl->enabled) {
        return true;
    }
    const struct slice secret = token.size > 0 ? token : SLICE_LITERAL(ACL_ANONYMOUS_SECRET);
    struct store_txn txn = {0};

    call->grant = grant_get(call->subscribe, &txn, secret);
    const int rc = store_read_end(&txn);

    if (rc != STORE_OK) {
        call_end(call, GRPC_UNAVAILABLE, store_strerror(rc));
        return false;
    }
    if (call->grant == NULL) {
        acl_lookups_add(call->subscribe->options.lookups, secret);
        call_end(call, GRPC_UNKNOWN, "ACL not found");
        return false;
    }
    return true;
}

static struct caller call_caller(const struct call *call)
{
    if (call->grant == NULL) {
        return (struct caller){.unrestricted = true};
    }
    return (struct caller){.permissions = call->grant->permissions};
}

/* Authorizes the request and subscribes to its service. Returns false if it has ended the call. */
static bool call_start(struct call *call)
{
    const struct message_request *request = &call->request;

    if (!call_authenticate(call, request->token)) {
        return false;
    }
    /* Proconsul has no service mesh. Its topic gets the empty name, which has no instances. */
    const struct slice name = request->topic == TOPIC_HEALTH ? request->service : SLICE_EMPTY;

    call->follower.on_change = call_on_change;
    /* The topic and its watch each hold a copy of the name, which the agent has chosen. */
    call->topic_bytes = 2 * name.size;
    if (!feed_follow(call->subscribe->options.feed, &call->follower, &view_format, name)) {
        call_end(call, GRPC_UNAVAILABLE, store_strerror(STORE_ENOMEM));
        return false;
    }
    return true;
}

/* Appends the call's next messages to `out`. */
static void call_put_next(struct call *call, struct buffer *out)
{
    const struct caller caller = call_caller(call);

    if (call->state == CALL_STARTING) {
        call_respond(call);
        if (call->request.index > 0) {
            message_put_mark(out, 0, EVENT_NEW_SNAPSHOT);
        }
        buffer_deinit(&call->body);
        call->sent = feed_view_ref(call->view);
        call->state = CALL_SNAPSHOT;
    }
    if (call->state == CALL_FOLLOWING) {
        if (call->sent != call->view) {
            view_put_changes(out, call->sent, call->view, &caller);
            feed_view_unref(call->sent);
            call->sent = feed_view_ref(call->view);
        }
        return;
    }
    while (call->sent_count < call->sent->count && out->size < SUBSCRIBE_STEP_BYTES) {
        view_put_instance(out, call->sent, call->sent_count++, &caller);
    }
    if (call->sent_count == call->sent->count) {
        message_put_mark(out, call->sent->index, EVENT_END_OF_SNAPSHOT);
        call->state = CALL_FOLLOWING;
    }
}

static void call_step(struct call *call)
{
    struct subscribe *subscribe = call->subscribe;
    struct store_txn txn = {0};
    struct buffer out = {0};

    if (call->state == CALL_STARTING && call->view == NULL && !call_start(call)) {
        return;
    }
    grant_verify(subscribe, &txn, call->grant);
    int rc = store_read_end(&txn);

    if (call->grant != NULL && call->grant->revoked) {
        call_end(call, GRPC_ABORTED, CALL_RESET);
        return;
    }
    if (rc == STORE_OK && !calls_watch(subscribe)) {
        rc = STORE_ENOMEM;
    }
    if (rc == STORE_OK && call->remote == NULL) {
        rc = call_read(call);
    }
    if (rc != STORE_OK) {
        call_end(call, GRPC_UNAVAILABLE, store_strerror(rc));
        return;
    }
    if (call->remote == NULL && call->view->bytes > view_format.bytes_max) {
        call_end(call, GRPC_UNAVAILABLE, "the service's instances and their checks exceed 64 MiB");
        return;
    }
    /* Older data could name a former primary to an agent that already knows the new one. */
    if (call->state == CALL_STARTING && !call->confirmed &&
        call->request.index > call->view->index) {
        call_hold(call);
        return;
    }
    const bool follows = call->state == CALL_FOLLOWING;

    /* While output is waiting, call_on_sent continues later with the state at that time. */
    if (h2_queue_bytes(call->stream) == 0) {
        call_put_next(call, &out);
    }
    if (out.failed || (follows && out.size > SUBSCRIBE_CHANGE_BYTES_MAX)) {
        call_end(call, GRPC_ABORTED, CALL_RESET);
    } else if (call_charge(call, out.size) && out.size > 0) {
        /* The stream pays for the output from here on. */
        budget_force(&call->charge, call->charge.bytes - out.size);
        h2_send(call->stream, buffer_slice(&out));
    }
    buffer_deinit(&out);
}

static void calls_on_idle(uv_idle_t *idle)
{
    struct subscribe *subscribe = idle->data;
    const uint64_t until_ns = uv_hrtime() + SUBSCRIBE_ITERATION_NS;

    for (struct call *call = TAILQ_FIRST(&subscribe->due), *next; call != NULL; call = next) {
        next = TAILQ_NEXT(call, due_entry); /* A step frees no other call than its own. */
        call_unschedule(call);
        call_step(call);
        if (uv_hrtime() >= until_ns) {
            break;
        }
    }
    if (TAILQ_EMPTY(&subscribe->due)) {
        (void)uv_idle_stop(idle); /* Cannot fail. */
    }
}

void call_on_sent(struct h2_stream *stream)
{
    call_schedule(h2_stream_context(stream));
}

/* --- transferring the leadership --- */

static void transfer_on_done(void *context, const char *failure, struct slice response)
{
    struct subscribe *subscribe = context;
    struct call *call = subscribe->transfer;

    (void)response;
    subscribe->transfers = false;
    if (call != NULL && failure != NULL) {
        call_end(call, GRPC_UNKNOWN, failure);
    } else if (call != NULL) {
        call_respond(call);
        /* This is a gRPC message of two bytes, which set the field Success. */
        h2_send(call->stream, SLICE_LITERAL("\0\0\0\0\2\x08\1"));
        call_end(call, GRPC_OK, "");
    }
    subscribe_release(subscribe);
}

/* Continues once the store is current, and so knows the latest tokens. */
static void transfer_on_fresh(void *context, enum consensus_error error,
                              const struct consensus_freshness *freshness)
{
    struct call *call = context;
    struct subscribe *subscribe = call->subscribe;
    struct slice id;

    (void)freshness;
    call->state = CALL_STARTING;
    if (error != CONSENSUS_OK) {
        call_end(call, GRPC_UNAVAILABLE, consensus_strerror(error));
        return;
    }
    if (!call_authenticate(call, buffer_slice(&call->token))) {
        return;
    }
    const struct caller caller = call_caller(call);

    if (!caller_may(&caller, RESOURCE_OPERATOR, SLICE_EMPTY, ACCESS_WRITE)) {
        call_end(call, GRPC_UNKNOWN,
                 authorize_has_own_token(&caller)
                     ? "Permission denied: the token lacks operator:write"
                     : caller_refusal(&caller));
    } else if (!message_get_transfer(buffer_slice(&call->body), &id)) {
        call_end(call, GRPC_INVALID_ARGUMENT,
                 "the body is not one uncompressed TransferLeaderRequest");
    } else if (subscribe->transfers) {
        call_end(call, GRPC_UNKNOWN, "leadership transfer in progress");
    } else {
        call->state = CALL_TRANSFERRING;
        subscribe->transfer = call;
        subscribe->transfers = true;
        subscribe->handles++;
        consensus_operate(subscribe->options.consensus, CONSENSUS_TRANSFER, id, transfer_on_done,
                          subscribe);
    }
}

static void transfer_start(struct call *call)
{
    if (conn_service(call_conn(call)) != SUBSCRIBE_SERVES_ALL) {
        /* Only after this status does an agent repeat this method, at its next server. */
        grpc_refuse(call->stream, GRPC_RESOURCE_EXHAUSTED, consensus_strerror(CONSENSUS_ENOLEADER),
                    SUBSCRIBE_RETRY_MS);
        call_free(call);
        return;
    }
    call->state = CALL_WAITING;
    consensus_read(call->subscribe->options.consensus, &call->read, CONSENSUS_DEFAULT,
                   transfer_on_fresh, call);
}

/* --- receiving --- */

void call_on_headers(struct h2_stream *stream, struct strings headers, bool last)
{
    struct subscribe_conn *conn = h2_context(h2_stream_session(stream));

    (void)last;
    if (h2_stream_context(stream) != NULL) {
        return; /* These are trailers. */
    }
    const struct slice path = h2_header_find(headers, ":path");
    const bool transfers = slice_equal(path, SLICE_LITERAL(CALL_PATH_TRANSFER));

    if (!(transfers || slice_equal(path, SLICE_LITERAL(CALL_PATH))) ||
        !slice_equal(h2_header_find(headers, ":method"), SLICE_LITERAL("POST"))) {
        grpc_finish(stream, false, GRPC_UNIMPLEMENTED,
                    "not supported by Proconsul, see docs/reference/compatibility.md");
        return;
    }
    struct call *call = calloc(1, sizeof(*call));

    if (call == NULL) {
        grpc_finish(stream, false, GRPC_UNAVAILABLE, "out of memory");
        return;
    }
    call->subscribe = conn->subscribe;
    call->stream = stream;
    call->transfers = transfers;
    if (transfers) {
        buffer_append_slice(&call->token, h2_header_find(headers, "x-consul-token"));
    }
    call->repeated = h2_header_find(headers, "grpc-previous-rpc-attempts").size > 0;
    conn->moves |= call->repeated;
    h2_stream_set_context(stream, call);
    LIST_INSERT_HEAD(&call->subscribe->calls, call, entry);
    call->subscribe->call_count++;
    budget_attach(&call->charge, h2_budget(conn->session));
    (void)call_charge(call, 0); /* On failure, it has ended the call. */
}

void call_on_data(struct h2_stream *stream, struct slice bytes)
{
    struct call *call = h2_stream_context(stream);

    if (call->body.size + bytes.size > SUBSCRIBE_REQUEST_BYTES_MAX) {
        call_end(call, GRPC_RESOURCE_EXHAUSTED, "the request is too large");
        return;
    }
    buffer_append_slice(&call->body, bytes);
    (void)call_charge(call, 0); /* On failure, it has ended the call. */
}

static void call_on_fresh(void *context, enum consensus_error error,
                          const struct consensus_freshness *freshness)
{
    struct call *call = context;

    (void)freshness;
    call->state = CALL_STARTING;
    if (error == CONSENSUS_OK) {
        call_schedule(call);
    } else if (call->confirmed) {
        call_end(call, GRPC_UNAVAILABLE, consensus_strerror(error));
    } else {
        call_hold(call);
    }
}

static void call_on_remote(void *context, struct feed_view *view, size_t bytes, const char *problem)
{
    struct call *call = context;

    if (view == NULL) {
        call_end(call, GRPC_UNKNOWN, problem);
    } else if (view->index < call->remote_index) {
        call_end(call, GRPC_ABORTED, CALL_RESET); /* The datacenter was rebuilt. */
    } else {
        feed_view_ref(view);
        feed_view_unref(call->view);
        call->view = view;
        call->remote_index = view->index;
        call->topic_bytes = bytes + SUBSCRIBE_REMOTE_BYTES;
        call->state = call->state == CALL_FETCHING ? CALL_STARTING : call->state;
        call_schedule(call);
    }
}

/* Subscribes to a service of another datacenter, which also authorizes the request. */
static void call_start_remote(struct call *call)
{
    const struct subscribe_options *options = &call->subscribe->options;
    const struct upstream *upstream =
        options->router == NULL ? NULL : router_upstream(options->router, call->request.datacenter);

    if (upstream == NULL) {
        call_end(call, GRPC_UNKNOWN, UPSTREAM_NO_PATH);
        return;
    }
    if (upstream_exchange_count(upstream) >= ROUTER_CLIENT_REQUESTS_MAX) {
        call_end(call, GRPC_RESOURCE_EXHAUSTED, "too many requests are waiting for the datacenter");
        return;
    }
    if (call->request.topic != TOPIC_HEALTH) {
        call->state = CALL_STARTING; /* No datacenter has instances for the service mesh. */
        call->confirmed = true;
        call_schedule(call);
        return;
    }
    const int rc = remote_watch_new(options, &call->request, call_on_remote, call, &call->remote);

    if (rc != STORE_OK) {
        call_end(call, GRPC_UNAVAILABLE, store_strerror(rc));
        return;
    }
    call->confirmed = true; /* The leader over there responds. */
    call->state = CALL_FETCHING;
}

static bool scope_is_default(struct slice name)
{
    return name.size == 0 || slice_equal_nocase(name, SLICE_LITERAL("default"));
}

/* Serves, holds or refuses a valid subscription. */
static void call_admit(struct call *call)
{
    const struct subscribe_options *options = &call->subscribe->options;
    const struct slice datacenter = call->request.datacenter;
    const enum subscribe_service service = conn_service(call_conn(call));
    struct consensus_freshness freshness;

    if (service != SUBSCRIBE_SERVES_ALL && !conn_tolerate(call_conn(call))) {
        call_refuse(call);
    } else if (service == SUBSCRIBE_SERVES_NONE) {
        call_hold(call);
    } else if (datacenter.size > 0 &&
               !slice_equal_nocase(datacenter, slice_from_text(options->datacenter))) {
        call_start_remote(call);
    } else {
        /* Catch up with the leader first, if there is one. The agent may have seen a later state on
         * another server, and its token may be new. */
        consensus_freshness(options->consensus, &freshness);
        call->confirmed = freshness.known_leader;
        call->state = CALL_WAITING;
        consensus_read(options->consensus, &call->read,
                       call->confirmed ? CONSENSUS_DEFAULT : CONSENSUS_STALE, call_on_fresh, call);
    }
}

void call_on_end(struct h2_stream *stream)
{
    struct call *call = h2_stream_context(stream);
    const struct message_request *request = &call->request;

    if (call->transfers) {
        transfer_start(call);
    } else if (!message_get_request(buffer_slice(&call->body), &call->request)) {
        call_end(call, GRPC_INVALID_ARGUMENT, "the body is not one uncompressed SubscribeRequest");
    } else if (request->topic != TOPIC_HEALTH && request->topic != TOPIC_HEALTH_CONNECT) {
        call_end(call, GRPC_UNIMPLEMENTED, "Proconsul streams only the health of services");
    } else if (request->service.size == 0) {
        call_end(call, GRPC_INVALID_ARGUMENT, "the request names no service");
    } else if (!scope_is_default(request->namespace) || !scope_is_default(request->partition) ||
               request->peer.size > 0) {
        call_end(call, GRPC_INVALID_ARGUMENT,
                 "Proconsul supports no namespaces, partitions or peers");
    } else {
        call_admit(call);
    }
}
