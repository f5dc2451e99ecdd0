/* Forwards operator requests to the leader and executes them there. */

#include "server/replica/membership/replica_operator.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/replica/membership/replica_autopilot.h"
#include "server/replica/membership/replica_bootstrap.h"
#include "server/replica/membership/replica_handover.h"
#include "server/replica/membership/replica_membership.h"
#include "server/replica/replica_internal.h"

#define OPERATOR_LOG "agent.server.operator"
#define OPERATOR_MANY "too many requests at once, try again"

/* --- requests --- */

static struct replica_request *operator_new(struct replica *replica,
                                            enum replica_operation operation, struct slice argument)
{
    struct replica_request *request = calloc(1, sizeof(*request) + argument.size);

    assert(argument.size <= REPLICA_OPERATE_BYTES_MAX);
    if (request == NULL) {
        replica_fatal("out of memory");
    }
    request->operation = operation;
    request->state = REQUEST_QUEUED;
    request->start_ms = replica_now_ms(replica);
    request->argument_size = argument.size;
    if (argument.size > 0) {
        memcpy(request->argument, argument.data, argument.size);
    }
    TAILQ_INSERT_TAIL(&replica->operators.requests, request, entry);
    replica_wake(replica);
    return request;
}

void replica_operate(struct replica *replica, enum replica_operation operation,
                     struct slice argument, replica_operate_done done, void *context)
{
    struct replica_request *request;

    if (argument.size > REPLICA_OPERATE_BYTES_MAX) {
        /* Truncating is harmless: no server's ID or address is this long, so the request fails
         * either way. */
        argument.size = REPLICA_OPERATE_BYTES_MAX;
    }
    request = operator_new(replica, operation, argument);
    request->done = done;
    request->context = context;
}

static void operator_respond_remote(struct replica *replica, raft_id from, uint64_t request,
                                    enum message_status status, struct slice text)
{
    buffer_clear(&replica->scratch);
    message_put_operated(&replica->scratch, request, status, text);
    (void)peers_send(replica->peers, from, MESSAGE_OPERATED,
                     /* If the response is lost, the requester times out. */
                     buffer_slice(&replica->scratch));
}

static bool operator_removes(const struct replica_request *request)
{
    return request->operation == REPLICA_REMOVE_ID || request->operation == REPLICA_REMOVE_ADDRESS;
}

static struct slice operator_argument(const struct replica_request *request)
{
    return slice_from(request->argument, request->argument_size);
}

/* Reports the outcome of a request and frees it. `failure` is NULL on success. */
static void operator_finish(struct replica *replica, struct replica_request *request,
                            const char *failure, struct slice response)
{
    assert(REPLICA_IS_LISTED(request));
    assert(request->from == 0 || request->state != REQUEST_SENT); /* It is forwarded only once. */
    /* The leader and the server that forwarded the request both do this, in case one of them fails
     * before it has announced the removal. */
    if (failure == NULL && operator_removes(request)) {
        replica_forget_server(replica, operator_argument(request));
    }
    TAILQ_REMOVE(&replica->operators.requests, request, entry);
    if (request->from == 0) {
        request->done(request->context, failure, response);
    } else {
        operator_respond_remote(replica, request->from, request->request,
                                failure == NULL ? MESSAGE_OK : MESSAGE_FAILED,
                                failure == NULL ? response : slice_from_text(failure));
    }
    free(request);
}

/* --- on the leader --- */

static const struct raft_server *operator_find(const struct replica *replica,
                                               const struct replica_request *request)
{
    const struct raft_configuration *configuration = raft_configuration(replica->raft);
    const struct slice argument = operator_argument(request);

    for (size_t i = 0; i < configuration->count; i++) {
        struct replica_server_info info;
        char id[UUID_TEXT_BYTES + 1];

        if (!replica_server_info(&configuration->servers[i], &info)) {
            continue;
        }
        uuid_format(&info.node_id, id);
        if (slice_equal(argument,
                        slice_from_text(request->operation == REPLICA_REMOVE_ADDRESS ? info.address
                                                                                     : id))) {
            return &configuration->servers[i];
        }
    }
    return NULL;
}

static void operator_not_found(struct replica *replica, struct replica_request *request)
{
    char text[REPLICA_OPERATE_BYTES_MAX + 64];

    (void)snprintf(text, sizeof(text), "%s \"%.*s\" was not found in the Raft configuration",
                   request->operation == REPLICA_REMOVE_ADDRESS ? "address" : "id",
                   (int)request->argument_size, request->argument);
    operator_finish(replica, request, text, SLICE_EMPTY);
}

static void operator_remove(struct replica *replica, struct replica_request *request,
                            uint64_t now_ms)
{
    const struct raft_server *server = operator_find(replica, request);

    if (server == NULL) {
        operator_not_found(replica, request);
        return;
    }
    const raft_id id = server->id;
    const int rc = replica_membership_remove(replica, id);
    if (rc == RAFT_EINVAL) {
        operator_finish(replica, request, "need at least one voter in configuration", SLICE_EMPTY);
    } else if (rc == RAFT_OK) {
        log_write(LOG_WARN, OPERATOR_LOG, "removed Raft peer: peer=%.*s",
                  (int)request->argument_size, request->argument);
        replica_membership_ban(replica, id, now_ms);
        request->state = REQUEST_CHANGING;
        request->term = replica->term;
        request->index = raft_configuration(replica->raft)->index;
        /* Any other error means that another configuration change or a transfer is in progress. The
         * request stays queued and is retried in the next event loop iteration. */
    }
}

static void operator_transfer(struct replica *replica, struct replica_request *request)
{
    const struct raft_server *server = NULL;
    int rc;

    if (request->argument_size > 0) {
        server = operator_find(replica, request);
        if (server == NULL) {
            operator_not_found(replica, request);
            return;
        }
        if (server->id == replica->id) {
            operator_finish(replica, request, "cannot transfer leadership to itself", SLICE_EMPTY);
            return;
        }
        const struct raft_event event = {
            .type = RAFT_EVENT_TRANSFER, .now_ms = replica_clock_ms(replica), .peer = server->id};

        rc = replica_step(replica, &event);
    } else {
        rc = replica_transfer(replica);
    }
    if (rc == RAFT_OK) {
        request->state = REQUEST_TRANSFERRING;
        request->term = replica->term;
    } else if (rc == RAFT_EINVAL) {
        operator_finish(replica, request, "cannot find peer", SLICE_EMPTY);
    } else if (rc != RAFT_ENOTLEADER) {
        operator_finish(replica, request, raft_strerror(rc), SLICE_EMPTY);
    }
}

static void operator_health(struct replica *replica, struct replica_request *request)
{
    struct buffer response = {0};

    if (replica->role == RAFT_LEADER && replica->autopilot.term != replica->term) {
        /* Autopilot has no health data for this term yet. The request stays queued and is
         * retried. */
        return;
    }
    replica_health_encode(replica, &response);
    operator_finish(replica, request, response.failed ? "out of memory" : NULL,
                    buffer_slice(&response));
    buffer_deinit(&response);
}

static void operator_lead(struct replica *replica, struct replica_request *request, uint64_t now_ms)
{
    assert(replica->role == RAFT_LEADER);
    assert(request->state == REQUEST_QUEUED);
    switch (request->operation) {
    case REPLICA_HEALTH:
        operator_health(replica, request);
        break;
    case REPLICA_REMOVE_ID:
    case REPLICA_REMOVE_ADDRESS:
        operator_remove(replica, request, now_ms);
        break;
    case REPLICA_TRANSFER:
        operator_transfer(replica, request);
        break;
    }
}

void replica_on_operate(struct replica *replica, raft_id from, struct slice payload)
{
    struct replica_request *request;
    uint64_t number;
    uint8_t operation;
    struct slice argument;
    size_t count = 0;

    if (!message_get_operate(payload, &number, &operation, &argument) ||
        argument.size > REPLICA_OPERATE_BYTES_MAX || operation < REPLICA_HEALTH ||
        operation > REPLICA_OPERATION_LAST) {
        log_write(LOG_WARN, OPERATOR_LOG, "dropped a malformed operator request");
        return;
    }
    TAILQ_FOREACH(request, &replica->operators.requests, entry)
    {
        count++;
    }
    if (replica->role != RAFT_LEADER) {
        operator_respond_remote(replica, from, number, MESSAGE_NOT_LEADER, SLICE_EMPTY);
    } else if (count >= REPLICA_REQUESTS_MAX) {
        operator_respond_remote(replica, from, number, MESSAGE_FAILED,
                                SLICE_LITERAL(OPERATOR_MANY));
    } else {
        request = operator_new(replica, (enum replica_operation)operation, argument);
        request->from = from;
        request->request = number;
    }
}

/* --- on followers --- */

static void operator_forward(struct replica *replica, struct replica_request *request)
{
    assert(replica->leader != replica->id);
    assert(request->state == REQUEST_QUEUED);
    assert(request->from == 0);
    if (replica->leader == 0 || !peers_is_up(replica->peers, replica->leader)) {
        return;
    }
    request->request = replica_next_request(replica);
    buffer_clear(&replica->scratch);
    message_put_operate(&replica->scratch, request->request, (uint8_t)request->operation,
                        operator_argument(request));
    if (peers_send(replica->peers, replica->leader, MESSAGE_OPERATE,
                   buffer_slice(&replica->scratch))) {
        request->state = REQUEST_SENT;
        request->sent_to = replica->leader;
    }
}

void replica_on_operated(struct replica *replica, raft_id from, struct slice payload)
{
    struct replica_request *request = TAILQ_FIRST(&replica->operators.requests);
    enum message_status status;
    uint64_t number;
    struct slice text;
    char failure[REPLICA_OPERATE_BYTES_MAX + 64];

    if (!message_get_operated(payload, &number, &status, &text)) {
        log_write(LOG_WARN, OPERATOR_LOG, "dropped a malformed response to an operator request");
        return;
    }
    while (request != NULL && (request->state != REQUEST_SENT || request->request != number ||
                               request->sent_to != from)) {
        request = TAILQ_NEXT(request, entry);
    }
    if (request == NULL) {
        return; /* The request has already timed out or failed. */
    }
    switch (status) {
    case MESSAGE_OK:
        operator_finish(replica, request, NULL, text);
        break;
    case MESSAGE_NOT_LEADER:
        request->state = REQUEST_QUEUED;
        break;
    case MESSAGE_FAILED:
        (void)snprintf(failure, sizeof(failure), "%.*s", (int)text.size, text.data);
        operator_finish(replica, request, failure, SLICE_EMPTY);
        break;
    }
}

void replica_operator_peer_lost(struct replica *replica, raft_id id)
{
    struct replica_request *next;

    for (struct replica_request *request = TAILQ_FIRST(&replica->operators.requests);
         request != NULL; request = next) {
        next = TAILQ_NEXT(request, entry);
        if (request->state != REQUEST_SENT || request->sent_to != id) {
            continue;
        }
        if (request->operation == REPLICA_HEALTH) {
            request->state = REQUEST_QUEUED; /* A health request is safe to repeat. */
        } else {
            operator_finish(replica, request, replica_strerror(REPLICA_ELOST), SLICE_EMPTY);
        }
    }
}

/* --- work in each event loop iteration --- */

/* Finishes a request when its configuration change has committed or this server has lost
 * leadership. */
static void operator_changing(struct replica *replica, struct replica_request *request)
{
    assert(request->index > 0);
    assert(request->term <= replica->term);
    if (raft_commit_index(replica->raft) >= request->index) {
        const bool kept = raft_term_at(replica->raft, request->index) == request->term;

        operator_finish(replica, request, kept ? NULL : replica_strerror(REPLICA_ELOST),
                        SLICE_EMPTY);
    } else if (replica->role != RAFT_LEADER || replica->term != request->term) {
        operator_finish(replica, request, replica_strerror(REPLICA_ELOST), SLICE_EMPTY);
    }
}

static void operator_transferring(struct replica *replica, struct replica_request *request)
{
    assert(request->operation == REPLICA_TRANSFER);
    assert(request->term <= replica->term);
    if (replica->role != RAFT_LEADER || replica->term != request->term) {
        if (replica->leader != 0) {
            operator_finish(replica, request, NULL, SLICE_EMPTY);
        } /* This server has stepped down. If no new leader is known yet, keep waiting. */
    } else if (raft_transfer_target(replica->raft) == 0) {
        operator_finish(replica, request, "leadership transfer timeout", SLICE_EMPTY);
    }
}

static void operator_tick(struct replica *replica, struct replica_request *request, uint64_t now_ms)
{
    switch (request->state) {
    case REQUEST_QUEUED:
        if (operator_removes(request) &&
            replica_forget_removed_server(replica, operator_argument(request))) {
            operator_finish(replica, request, NULL, SLICE_EMPTY);
        } else if (replica->role == RAFT_LEADER) {
            operator_lead(replica, request, now_ms);
        } else if (request->from != 0) {
            operator_respond_remote(replica, request->from, request->request, MESSAGE_NOT_LEADER,
                                    SLICE_EMPTY);
            TAILQ_REMOVE(&replica->operators.requests, request, entry);
            free(request);
        } else if (request->operation == REPLICA_HEALTH && request->argument_size > 0 &&
                   replica->leader == 0) {
            operator_health(replica, request);
        } else {
            operator_forward(replica, request);
        }
        break;
    case REQUEST_SENT:
        break;
    case REQUEST_CHANGING:
        operator_changing(replica, request);
        break;
    case REQUEST_TRANSFERRING:
        operator_transferring(replica, request);
        break;
    }
}

/* Returns whether a leaving server must delay its removal, after which it would not learn the
 * results of its clients' writes. The removal keeps half of its timeout. */
static bool operator_awaits_writes(const struct replica *replica, uint64_t waited_ms)
{
    return replica->operators.leave_ms != 0 &&
           waited_ms < replica->options.rpc_hold_timeout_ms / 2 &&
           (replica_now_ms(replica) < replica->operators.leave_ms ||
            !TAILQ_EMPTY(&replica->writes.sent) || replica->writes.logged_count > 0);
}

void replica_operator_tick(struct replica *replica, uint64_t now_ms)
{
    const uint64_t hold_ms = replica->options.rpc_hold_timeout_ms;
    struct replica_request *next;

    for (struct replica_request *request = TAILQ_FIRST(&replica->operators.requests);
         request != NULL; request = next) {
        next = TAILQ_NEXT(request, entry);
        if (duration_since_ms(request->start_ms, now_ms) >= hold_ms) {
            operator_finish(replica, request,
                            request->state == REQUEST_QUEUED ? replica_strerror(REPLICA_ENOLEADER)
                                                             : replica_strerror(REPLICA_ELOST),
                            SLICE_EMPTY);
        } else if (!operator_awaits_writes(replica, duration_since_ms(request->start_ms, now_ms))) {
            operator_tick(replica, request, now_ms);
        }
    }
}

void replica_operator_drop_queued(struct replica *replica)
{
    struct replica_request *next;

    for (struct replica_request *request = TAILQ_FIRST(&replica->operators.requests);
         request != NULL; request = next) {
        next = TAILQ_NEXT(request, entry);
        if (request->state == REQUEST_QUEUED) {
            operator_finish(replica, request, replica_strerror(REPLICA_ENOLEADER), SLICE_EMPTY);
        }
    }
}

void replica_operator_stop(struct replica *replica)
{
    assert(replica->stopping);
    while (!TAILQ_EMPTY(&replica->operators.requests)) {
        struct replica_request *request = TAILQ_FIRST(&replica->operators.requests);

        TAILQ_REMOVE(&replica->operators.requests, request, entry);
        if (request->from == 0) {
            request->done(request->context, replica_strerror(REPLICA_ESTOPPED), SLICE_EMPTY);
        }
        free(request);
    }
}

/* --- leaving --- */

static void operator_on_left(void *context)
{
    struct replica *replica = context;
    void (*done)(void *context) = replica->operators.left_done;

    replica->operators.left_done = NULL;
    if (done != NULL) {
        done(replica->operators.left_context);
    }
}

static void operator_on_taken_out(void *context, const char *failure, struct slice response)
{
    struct replica *replica = context;

    (void)response;
    if (failure != NULL) {
        log_write(LOG_WARN, OPERATOR_LOG,
                  "failed to remove this server from the Raft configuration, leaving anyway: %s",
                  failure);
    }
    membership_leave(replica->membership, operator_on_left, replica);
}

void replica_leave(struct replica *replica, void (*done)(void *context), void *context)
{
    char id[UUID_TEXT_BYTES + 1];

    assert(replica->operators.left_done == NULL);
    replica->operators.left_done = done;
    replica->operators.left_context = context;
    replica->operators.leave_ms = replica_now_ms(replica) + REPLICA_LEAVE_NOTICE_MS;
    uuid_format(&replica->options.self.id, id);
    replica_operate(replica, REPLICA_REMOVE_ID, slice_from_text(id), operator_on_taken_out,
                    replica);
}
