/* Serves writes by proposing a command to Raft and responding with its result. */

#include <stdlib.h>
#include <string.h>

#include "server/api/http/http_admission.h"
#include "server/api/http/http_internal.h"
#include "server/api/http/http_read.h"
#include "server/state/commands/authorize.h"
#include "server/state/commands/node_limit.h"
#include "server/state/commands/validate.h"

/* Maximum number of times that a write is proposed while other writes keep changing the records on
 * which its authorization relies. The client then gets status 500. */
enum { WRITE_ATTEMPTS_MAX = 32 };

static void write_respond(struct http_request *request, const struct command_result *result)
{
    http_reply_json(request, result->ok ? SLICE_LITERAL("true") : SLICE_LITERAL("false"));
}

/* Responds to a write that found the write queue full. Consul has no such limit, so there is no
 * response to imitate. Status 503 with Retry-After is the standard way to ask a client to retry. */
static void write_busy(struct http_request *request)
{
    http_add_header(request, "Retry-After", "1");
    http_reply_text(request, http_overload_status(request, 503),
                    slice_from_text(consensus_strerror(CONSENSUS_EBUSY)));
}

static void write_on_done(void *context, enum consensus_error error,
                          const struct command_result *result)
{
    struct http_request *request = context;
    struct http_conn *conn = request->conn;

    http_conn_enter(conn);
    if (http_request_unpin(request)) {
        if (error == CONSENSUS_EBUSY) {
            write_busy(request);
        } else if (error != CONSENSUS_OK) {
            metrics_count(request->conn->http->options.metrics, METRIC_RPC_REQUEST_ERROR, 1);
            http_reply_failure(request, 0, consensus_strerror(error));
        } else if (result->status == COMMAND_REFUSED) {
            if (result->superseded) {
                http_sequence_refused(request);
                http_add_header(request, HTTP_SUPERSEDED_HEADER, "1");
            }
            /* The state machine refused the command. Send its error text unchanged, because clients
             * match on the text's prefix. */
            http_reply_failure(request, 0, result->error.text);
        } else if (result->status == COMMAND_DENIED) {
            http_reply_text(request, 403, slice_from_text(result->error.text));
        } else {
            request->private->write_done(request, result);
        }
    }
    http_conn_leave(conn);
}

struct buffer *http_command(struct http_request *request)
{
    struct buffer *command = &request->conn->http->command;

    buffer_clear(command);
    return command;
}

struct journal_entry http_journal_origin(const struct http_request *request)
{
    static const unsigned char zeros[12];
    struct http_server *http = request->conn->http;
    const struct caller *caller = &request->caller;
    const char *agent = http_agent_node(request);

    if (memcmp(http->sender, caller->address, sizeof(http->sender)) != 0) {
        memcpy(http->sender, caller->address, sizeof(http->sender));
        (void)uv_inet_ntop(memcmp(caller->address + 4, zeros, sizeof(zeros)) == 0 ? AF_INET
                                                                                  : AF_INET6,
                           caller->address, http->sender_text, sizeof(http->sender_text));
    }
    return (struct journal_entry){
        .text = {
            [JOURNAL_ADDRESS] = slice_from_text(http->sender_text),
            [JOURNAL_AGENT] = slice_from_text(agent != NULL ? agent : http->options.node_name),
            [JOURNAL_ACCESSOR] =
                caller->permissions != NULL ? caller->permissions->accessor : SLICE_EMPTY,
        }};
}

/* Authorizes a command, as command_authorize does. Responds and returns false if that fails. */
static bool write_is_permitted(struct http_request *request, struct slice command,
                               struct buffer *guarded)
{
    struct http_server *http = request->conn->http;
    struct errmsg err;

    if (request->caller.unrestricted) {
        return true;
    }
    struct store_txn *txn = http_read_txn(http);
    const int refusal = command_authorize(txn, &request->caller, command, guarded, &err);

    if (!http_check_store(request, store_read_reset(txn))) {
        return false;
    }
    /* AUTHORIZE_EMISSING means that the record which determines the required permission does not
     * exist. That is normally a 500, but the endpoints for client agents respond with 403, because
     * an agent would keep retrying after a 500. */
    if (refusal == AUTHORIZE_EMISSING && !request->private->route->agents_only) {
        http_reply_failure(request, 0, err.text);
    } else if (refusal != 0) {
        http_reply_denied(request);
    }
    return refusal == 0;
}

struct slice http_write_sequence(const struct http_request *request, struct buffer *out)
{
    return consensus_feature_level(request->conn->http->options.consensus) >= FEATURE_LEVEL_1_4
               ? http_sequence_get(request, out)
               : SLICE_EMPTY;
}

/* The result borrows from `command`, or from the empty buffer `out`. If memory runs out, it is
 * empty, and the consensus module rejects it. */
static struct slice write_add_sequence(const struct http_request *request, struct slice command,
                                       struct buffer *out)
{
    const struct slice sequence = http_write_sequence(request, out);

    if (sequence.size > 0) {
        command_encode_sequenced(out, command, sequence);
        command = buffer_slice(out);
    }
    return out->failed ? SLICE_EMPTY : command;
}

static void write_submit(struct http_request *request, struct slice command,
                         consensus_propose_done done, void *context)
{
    struct consensus *consensus = request->conn->http->options.consensus;
    const uint64_t sender = consensus_sender(&request->caller, http_has_own_quotas(request));
    struct buffer scratch = {0};
    const struct slice sequenced = write_add_sequence(request, command, &scratch);

    http_request_pin(request);
    if (command_importance(command) == COMMAND_IGNORED) {
        consensus_propose_for(consensus, sender, sequenced, NULL, done, context);
    } else {
        const struct journal_entry origin = http_journal_origin(request);

        consensus_propose_for(consensus, sender, sequenced, &origin, done, context);
    }
    buffer_deinit(&scratch);
}

/* A write whose authorization depends on the state. It is authorized and proposed again if that
 * state changes before the write is applied. */
struct guarded_write {
    struct http_request *request;
    consensus_propose_done done;
    unsigned attempts;
    size_t size;
    char command[]; /* The command as the endpoint encoded it. */
};

static void guarded_on_done(void *context, enum consensus_error error,
                            const struct command_result *result)
{
    struct guarded_write *write = context;
    struct http_request *request = write->request;
    struct http_conn *conn = request->conn;
    const struct slice command = slice_from(write->command, write->size);
    struct buffer guarded = {0};

    if (error != CONSENSUS_OK || result->status != COMMAND_OUTDATED) {
        write->done(request, error, result);
        free(write);
        return;
    }
    http_conn_enter(conn);
    const bool waits = http_request_unpin(request);

    if (waits && ++write->attempts == WRITE_ATTEMPTS_MAX) {
        http_reply_failure(request, 0, result->error.text);
    } else if (waits && write_is_permitted(request, command, &guarded)) {
        write_submit(request, guarded.size > 0 ? buffer_slice(&guarded) : command, guarded_on_done,
                     write);
        write = NULL;
    }
    free(write);
    buffer_deinit(&guarded);
    http_conn_leave(conn);
}

static bool write_is_valid(struct http_request *request, struct slice command)
{
    struct errmsg err;
    bool valid = validate_command(command, &err) == 0;

    if (valid && node_limit_concerns(command)) {
        struct store_txn *txn = http_read_txn(request->conn->http);

        valid = node_limit_fits(txn, command, &err);
        if (!http_check_store(request, store_read_reset(txn))) {
            return false;
        }
    }
    if (!valid) {
        /* A client agent takes 409 to mean that a retry would not help. */
        http_reply_error(request, request->private->route->agents_only ? 409 : 400, "%s", err.text);
    }
    return valid;
}

bool http_write_propose(struct http_request *request, struct slice command,
                        consensus_propose_done done)
{
    struct buffer guarded = {0};
    struct guarded_write *write;
    bool ok = write_is_permitted(request, command, &guarded) && write_is_valid(request, command);

    if (ok && guarded.size == 0) {
        write_submit(request, command, done, request);
    } else if (ok && (write = malloc(sizeof(*write) + command.size)) != NULL) {
        *write = (struct guarded_write){.request = request, .done = done, .size = command.size};
        memcpy(write->command, command.data, command.size);
        write_submit(request, buffer_slice(&guarded), guarded_on_done, write);
    } else if (ok) {
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
        ok = false;
    }
    buffer_deinit(&guarded);
    return ok;
}

void http_write_start(struct http_request *request, const struct buffer *command,
                      void (*done)(struct http_request *request,
                                   const struct command_result *result))
{
    struct metrics *metrics = request->conn->http->options.metrics;

    request->private->write_done = done != NULL ? done : write_respond;
    if (command->failed) {
        http_reply_failure(request, 0, store_strerror(STORE_ENOMEM));
    } else if (http_write_propose(request, buffer_slice(command), write_on_done)) {
        metrics_count(metrics, METRIC_RPC_REQUEST, 1);
    }
}
