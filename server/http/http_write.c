/* Serves writes by proposing a command to Raft and responding with its result. */

#include <string.h>

#include "server/http/http_internal.h"
#include "server/state/authorize.h"
#include "server/state/validate.h"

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
                    slice_from_text(replica_strerror(REPLICA_EBUSY)));
}

static void write_on_done(void *context, enum replica_error error,
                          const struct command_result *result)
{
    struct http_request *request = context;
    struct http_conn *conn = request->conn;

    http_conn_enter(conn);
    if (http_request_release(request)) {
        if (error == REPLICA_EBUSY) {
            write_busy(request);
        } else if (error != REPLICA_OK) {
            metrics_count(request->conn->http->options.metrics, METRIC_RPC_REQUEST_ERROR, 1);
            metrics_count(request->conn->http->options.metrics, METRIC_CLIENT_RPC_FAILED, 1);
            http_reply_failure(request, 0, replica_strerror(error));
        } else if (result->status == COMMAND_REFUSED) {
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

struct journal_entry http_evidence(const struct http_request *request)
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

static bool write_is_permitted(struct http_request *request, struct slice command)
{
    struct http_server *http = request->conn->http;
    struct errmsg err;

    if (request->caller.unrestricted) {
        return true;
    }
    int rc = http_read_txn(http);

    if (rc == STORE_OK) {
        rc = command_authorize(&http->txn, &request->caller, command, &err);
        store_read_reset(&http->txn);
    }
    /* CALLER_EMISSING means that the record which determines the required permission does not
     * exist. That is normally a 500, but the endpoints for client agents respond with 403, because
     * an agent would keep retrying after a 500. */
    if (rc == CALLER_EDENIED || (rc == CALLER_EMISSING && request->private->route->agents_only)) {
        http_reply_denied(request);
    } else if (rc != 0) {
        http_reply_failure(request, 0, rc == CALLER_EMISSING ? err.text : store_strerror(rc));
    }
    return rc == 0;
}

bool http_write_authorize(struct http_request *request, struct slice command)
{
    struct errmsg err;

    if (!write_is_permitted(request, command)) {
        return false;
    }
    if (validate_command(command, &err) != 0) {
        /* A client agent takes 409 to mean that a retry would not help. */
        http_reply_error(request, request->private->route->agents_only ? 409 : 400, "%s", err.text);
        return false;
    }
    return true;
}

void http_write_start(struct http_request *request, struct slice command,
                      void (*done)(struct http_request *request,
                                   const struct command_result *result))
{
    if (!http_write_authorize(request, command)) {
        return;
    }
    metrics_count(request->conn->http->options.metrics, METRIC_RPC_REQUEST, 1);
    metrics_count(request->conn->http->options.metrics, METRIC_CLIENT_RPC, 1);
    request->private->write_done = done != NULL ? done : write_respond;
    http_request_hold(request);
    if (command_importance(command) == COMMAND_IGNORED) {
        replica_propose(request->conn->http->options.replica, command, write_on_done, request);
    } else {
        const struct journal_entry evidence = http_evidence(request);

        replica_attest(request->conn->http->options.replica, command, &evidence, write_on_done,
                       request);
    }
}
