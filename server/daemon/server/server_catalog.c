/* Implements the catalog reads and writes of a server's own agent, including their ACL checks. */

#include "server/daemon/server/server_catalog.h"

#include <stdlib.h>

#include "server/cluster/acl/acl_lookup.h"
#include "server/consensus/consensus.h"
#include "server/state/commands/authorize.h"
#include "server/state/commands/validate.h"

/* A read of one node's catalog records that waits for the store to be recent enough. */
struct server_catalog_fetch {
    LIST_ENTRY(server_catalog_fetch) entry;
    struct server_catalog *catalog;
    char token[ACL_SECRET_BYTES_MAX + 1];
    struct caller caller;
    struct consensus_read read;
    struct agent_catalog_reader reader;
    struct buffer node;
};

static void server_catalog_report_services(const struct server_catalog_fetch *fetch,
                                           struct store_txn *txn)
{
    const struct agent_catalog_reader *reader = &fetch->reader;
    struct catalog_scan scan;
    struct catalog_service service;

    catalog_services_begin(&scan, txn, buffer_slice(&fetch->node));
    while (catalog_services_next(&scan, &service)) {
        restore_history_mark(&fetch->catalog->restores, txn, &service);
        if (store_ok(txn) && caller_sees(&fetch->caller, service.node, service.name)) {
            reader->on_service(reader->context, &service);
        }
    }
    catalog_scan_end(&scan);
}

static void server_catalog_report_checks(const struct server_catalog_fetch *fetch,
                                         struct store_txn *txn)
{
    const struct agent_catalog_reader *reader = &fetch->reader;
    struct catalog_scan scan;
    struct catalog_check check;

    catalog_checks_begin(&scan, txn, buffer_slice(&fetch->node));
    while (catalog_checks_next(&scan, &check)) {
        if (caller_sees_check(&fetch->caller, &check)) {
            reader->on_check(reader->context, &check);
        }
    }
    catalog_scan_end(&scan);
}

/* Passes the node's records to the reader. Returns false if they are incomplete. */
static bool server_catalog_report_node(struct server_catalog_fetch *fetch)
{
    const struct agent_catalog_reader *reader = &fetch->reader;
    struct catalog_node node;
    struct store_txn txn;

    store_read_begin(consensus_store(fetch->catalog->consensus), &txn);
    struct permissions *permissions = acl_lookups_resolve(
        fetch->catalog->lookups, &txn, slice_from_text(fetch->token), &fetch->caller);

    if (catalog_node_find(&txn, buffer_slice(&fetch->node), &node) &&
        caller_sees(&fetch->caller, node.name, SLICE_EMPTY)) {
        reader->on_node(reader->context, &node);
        server_catalog_report_services(fetch, &txn);
        server_catalog_report_checks(fetch, &txn);
    }
    free(permissions);
    return store_read_end(&txn) == STORE_OK;
}

static void server_catalog_end(struct server_catalog_fetch *fetch, const char *failure)
{
    LIST_REMOVE(fetch, entry);
    fetch->reader.on_done(fetch->reader.context, failure);
    buffer_deinit(&fetch->node);
    free(fetch);
}

static void server_catalog_on_read(void *context, enum consensus_error error,
                                   const struct consensus_freshness *freshness)
{
    struct server_catalog_fetch *fetch = context;
    const char *failure = error == CONSENSUS_OK ? NULL : consensus_strerror(error);

    (void)freshness;
    if (failure == NULL && !server_catalog_report_node(fetch)) {
        failure = "the local store cannot be read";
    }
    server_catalog_end(fetch, failure);
}

static void server_catalog_fetch(void *context, struct slice node, bool stale,
                                 const struct agent_catalog_reader *reader)
{
    struct server_catalog *catalog = context;

    if (catalog->relay.upstream != NULL) {
        client_catalog_of(&catalog->relay).fetch(&catalog->relay, node, stale, reader);
        return;
    }
    struct server_catalog_fetch *fetch = calloc(1, sizeof(*fetch));

    if (fetch == NULL) {
        reader->on_done(reader->context, "out of memory");
        return;
    }
    LIST_INSERT_HEAD(&catalog->fetches, fetch, entry);
    fetch->catalog = catalog;
    /* The buffer is large enough for every valid secret. */
    (void)slice_copy_text(reader->token, fetch->token, sizeof(fetch->token));
    fetch->reader = *reader;
    buffer_append_slice(&fetch->node, node);
    if (fetch->node.failed) {
        server_catalog_end(fetch, "out of memory");
        return;
    }
    consensus_read(catalog->consensus, &fetch->read, stale ? CONSENSUS_STALE : CONSENSUS_DEFAULT,
                   server_catalog_on_read, fetch);
}

/* A catalog write whose result has not been reported yet. */
struct server_catalog_write {
    LIST_ENTRY(server_catalog_write) entry;
    agent_catalog_done done; /* NULL if the agent has stopped waiting */
    void *context;
    struct command_result refusal; /* the result if the write was denied or is invalid */
    /* `done` must not run before the function that started the write has returned. To report a
     * refusal, this handle is closed, and its close callback calls `done`. */
    uv_idle_t handle;
};

static void server_catalog_report_write(struct server_catalog_write *write,
                                        enum consensus_error error,
                                        const struct command_result *result)
{
    const agent_catalog_done done = write->done;

    if (done != NULL) {
        write->done = NULL;
        LIST_REMOVE(write, entry);
        done(write->context, error, result);
    }
}

static void server_catalog_on_written(void *context, enum consensus_error error,
                                      const struct command_result *result)
{
    server_catalog_report_write(context, error, result);
    free(context);
}

static void server_catalog_on_refused(uv_handle_t *handle)
{
    struct server_catalog_write *write = handle->data;

    server_catalog_on_written(write, CONSENSUS_OK, &write->refusal);
}

/* Takes a command to the consensus module, or to the other server. If memory ran out, the command
 * is truncated, and the consensus module rejects it as malformed. */
static void server_catalog_send(void *owner, struct slice token, const struct buffer *encoded,
                                agent_catalog_done done, void *context)
{
    struct server_catalog *catalog = owner;

    if (catalog->relay.upstream != NULL) {
        client_catalog_of(&catalog->relay).send(&catalog->relay, token, encoded, done, context);
        return;
    }
    struct server_catalog_write *write = malloc(sizeof(*write));

    if (write == NULL) {
        /* The consensus module rejects an empty command, and the agent retries the write later. */
        consensus_propose(catalog->consensus, SLICE_EMPTY, done, context);
        return;
    }
    struct slice command = buffer_slice(encoded);
    struct command_result result = {.status = COMMAND_DENIED};
    struct buffer guarded = {0};
    struct store_txn txn;
    struct caller caller;

    store_read_begin(consensus_store(catalog->consensus), &txn);
    struct permissions *permissions = acl_lookups_resolve(catalog->lookups, &txn, token, &caller);
    int rc = command_authorize(&txn, &caller, command, &guarded, &result.error);
    const int failure = store_read_end(&txn);
    const uint64_t sender = consensus_sender(&caller, false);

    free(permissions);
    if (failure != STORE_OK) {
        rc = failure;
    }
    if (rc == 0) {
        rc = validate_command(command, &result.error);
    }
    if (rc == 0) {
        rc = validate_feature_level(command, consensus_feature_level(catalog->consensus),
                                    &result.error);
    }
    if (rc == VALIDATE_EINVAL) {
        result.status = COMMAND_REFUSED;
    }
    *write = (struct server_catalog_write){.done = done, .context = context, .refusal = result};
    LIST_INSERT_HEAD(&catalog->writes, write, entry);
    /* The write was not denied, so propose it. If the permission check could not be completed,
     * propose an empty command instead. The consensus module rejects that as malformed, which
     * reports a failure to the agent, and the agent retries the write later. */
    if (rc != AUTHORIZE_EDENIED && rc != AUTHORIZE_EMISSING && rc != VALIDATE_EINVAL) {
        const struct journal_entry origin = {.text[JOURNAL_AGENT] =
                                                 slice_from_text(catalog->config->node_name)};

        command = guarded.size > 0 ? buffer_slice(&guarded) : command;
        consensus_propose_for(catalog->consensus, sender, rc == 0 ? command : SLICE_EMPTY, &origin,
                              server_catalog_on_written, write);
    } else {
        (void)uv_idle_init(catalog->loop, &write->handle); /* Cannot fail. */
        write->handle.data = write;
        uv_close((uv_handle_t *)&write->handle, server_catalog_on_refused);
    }
    buffer_deinit(&guarded);
}

static const char *server_catalog_strerror(void *context, int error)
{
    const struct server_catalog *catalog = context;

    if (error == CLIENT_EFAILED) {
        return catalog->relay.failure;
    }
    return consensus_strerror((enum consensus_error)error);
}

void server_catalog_relay(struct server_catalog *catalog, struct upstream *upstream,
                          struct agent *agent)
{
    client_catalog_init(&catalog->relay, catalog->loop, upstream, &catalog->config->acl);
    client_catalog_watch(&catalog->relay, agent, catalog->config->node_name);
    for (struct server_catalog_fetch *fetch = LIST_FIRST(&catalog->fetches), *next; fetch != NULL;
         fetch = next) {
        next = LIST_NEXT(fetch, entry);
        consensus_read_cancel(catalog->consensus, &fetch->read);
        server_catalog_end(fetch, consensus_strerror(CONSENSUS_ENOLEADER));
    }
    /* A queued write must not overwrite a newer one when this server has a leader again. */
    consensus_write_withdraw(catalog->consensus, server_catalog_on_written);
    while (!LIST_EMPTY(&catalog->writes)) {
        server_catalog_report_write(LIST_FIRST(&catalog->writes), CONSENSUS_ELOST, NULL);
    }
}

struct agent_catalog server_catalog_of(struct server_catalog *catalog)
{
    return (struct agent_catalog){.context = catalog,
                                  .fetch = server_catalog_fetch,
                                  .send = server_catalog_send,
                                  .strerror = server_catalog_strerror};
}
