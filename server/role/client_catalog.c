/* Implements a client agent's catalog reads, writes and change notifications as requests to a
 * server. */

#include "server/role/client_catalog.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/http/http.h"
#include "server/state/command.h"

enum {
    CLIENT_EFAILED = -1, /* the reason is in client_catalog.failure */
    CLIENT_HTTP_REFUSED = 409,
    CLIENT_WATCH_MS = 5 * 60 * 1000, /* wait time of the blocking query */
    /* shortest delay before the next query, after a failure or change */
    CLIENT_WATCH_AGAIN_MS = 1000,
    CLIENT_WATCH_REST_MS = 60 * 1000, /* longest such delay, reached when changes keep coming */
};

/* A read of one node's catalog records. */
struct client_read {
    LIST_ENTRY(client_read) entry;
    struct upstream_call *call;
    struct agent_catalog_reader reader;
    struct buffer node;
};

/* --- reads --- */

/* Passes one registration to the reader: its checks if `checks` is true, and otherwise its service
 * or node. Returns false if a check is malformed. */
static bool client_tell(const struct agent_catalog_reader *reader,
                        const struct catalog_registration *registration, bool checks)
{
    struct reader it = reader_from(registration->checks);

    if (!checks && registration->has_service) {
        reader->on_service(reader->context, &registration->service);
    } else if (!checks) {
        reader->on_node(reader->context, &registration->node);
    }
    for (uint32_t i = 0; checks && i < registration->check_count; i++) {
        struct catalog_check check;

        if (!catalog_check_decode(reader_string(&it), &check)) {
            return false;
        }
        reader->on_check(reader->context, &check);
    }
    return true;
}

/* Passes a server's response to the reader, first the node and services and then the checks.
 * Returns NULL, or an error text. */
static const char *client_tell_all(const struct client_read *read, struct slice body)
{
    for (int checks = 0; checks < 2; checks++) {
        struct reader it = reader_from(body);

        while (it.at < it.end) {
            struct catalog_registration registration;

            if (!command_registration(reader_string(&it), &registration)) {
                return "the server's response is malformed";
            }
            if (!slice_equal_nocase(registration.node.name, buffer_slice(&read->node))) {
                return NULL; /* This is a different node, whose ID has our node name as a prefix. */
            }
            if (!client_tell(&read->reader, &registration, checks == 1)) {
                return "the server's response is malformed";
            }
        }
    }
    return NULL;
}

static void client_read_end(struct client_read *read, const char *failure)
{
    const struct agent_catalog_reader reader = read->reader;

    LIST_REMOVE(read, entry);
    buffer_deinit(&read->node);
    free(read);
    reader.on_done(reader.context, failure);
}

static void client_on_read(void *context, const struct upstream_answer *answer)
{
    struct client_read *read = context;
    char text[256];

    if (answer->status == 200) {
        client_read_end(read, client_tell_all(read, answer->body));
    } else {
        (void)snprintf(text, sizeof(text), "%.*s", (int)answer->body.size, answer->body.data);
        client_read_end(read, text);
    }
}

static void client_put_target(struct buffer *out, struct slice node)
{
    buffer_append_text(out, "/v1/internal/node/");
    http_path_escape(out, node);
}

static void client_fetch(void *context, struct slice node, bool stale,
                         const struct agent_catalog_reader *reader)
{
    struct client_catalog *catalog = context;
    struct client_read *read = calloc(1, sizeof(*read));
    struct buffer target = {0};

    if (read == NULL) {
        reader->on_done(reader->context, "out of memory");
        return;
    }
    LIST_INSERT_HEAD(&catalog->reads, read, entry);
    read->reader = *reader;
    buffer_append_slice(&read->node, node);
    client_put_target(&target, node);
    buffer_append_text(&target, stale ? "?stale" : "");
    if (!target.failed && !read->node.failed) {
        const struct upstream_request request = {
            .method = "GET", .target = buffer_slice(&target), .token = reader->token};

        read->call = upstream_call(catalog->upstream, &request, client_on_read, read);
    }
    buffer_deinit(&target);
    if (read->call == NULL) {
        client_read_end(read, "out of memory");
    }
}

/* --- watching for changes --- */

static void client_watch(struct client_catalog *catalog);

static void client_on_again(uv_timer_t *timer)
{
    client_watch(timer->data);
}

static void client_on_watched(void *context, const struct upstream_answer *answer)
{
    struct client_catalog *catalog = context;

    catalog->watch = NULL;
    if (answer->status != 200) {
        (void)uv_timer_start(&catalog->again, client_on_again, CLIENT_WATCH_AGAIN_MS, 0);
        return;
    }
    /* Treat any different index as a change, because a restore can make the index go down. */
    if (answer->index == catalog->watched_index) {
        client_watch(catalog);
        return;
    }
    catalog->watched_index = answer->index;
    agent_catalog_changed(catalog->watcher);
    /* Back off while changes keep coming. Otherwise two agents with the same name would overwrite
     * each other's node as fast as they can. */
    const uint64_t waited_ms = uv_now(catalog->again.loop) - catalog->begun_ms;

    catalog->rest_ms = waited_ms < 2 * catalog->rest_ms ? 2 * catalog->rest_ms : 0;
    if (catalog->rest_ms < CLIENT_WATCH_AGAIN_MS) {
        catalog->rest_ms = CLIENT_WATCH_AGAIN_MS;
    } else if (catalog->rest_ms > CLIENT_WATCH_REST_MS) {
        catalog->rest_ms = CLIENT_WATCH_REST_MS;
    }
    (void)uv_timer_start(&catalog->again, client_on_again, catalog->rest_ms, 0);
}

static void client_watch(struct client_catalog *catalog)
{
    struct buffer target = {0};

    catalog->begun_ms = uv_now(catalog->again.loop);
    client_put_target(&target, slice_from_text(catalog->watched));
    buffer_printf(&target, "?index=%" PRIu64 "&wait=%dms", catalog->watched_index, CLIENT_WATCH_MS);
    if (!target.failed) {
        const struct upstream_request request = {
            .method = "GET",
            .target = buffer_slice(&target),
            .token = acl_secret_for(catalog->acl, ACL_USE_AGENT),
            .answer_ms = CLIENT_WATCH_MS + CLIENT_WATCH_MS / 8 + UPSTREAM_ANSWER_MS};

        catalog->watch = upstream_call(catalog->upstream, &request, client_on_watched, catalog);
    }
    buffer_deinit(&target);
    if (catalog->watch == NULL) { /* out of memory */
        (void)uv_timer_start(&catalog->again, client_on_again, CLIENT_WATCH_AGAIN_MS, 0);
    }
}

void client_catalog_watch(struct client_catalog *catalog, struct agent *agent, const char *node)
{
    catalog->watcher = agent;
    catalog->watched = node;
    client_watch(catalog);
}

/* --- writes --- */

static void client_write_end(struct client_write *write, int error,
                             const struct command_result *result)
{
    const agent_catalog_done done = write->done;

    write->done = NULL;
    write->call = NULL;
    done(write->context, error, result);
}

static void client_on_written(void *context, const struct upstream_answer *answer)
{
    struct client_write *write = context;
    struct client_catalog *catalog = write->catalog;
    struct command_result result = {.status = COMMAND_DONE, .ok = true};

    if (answer->status == 200) {
        client_write_end(write, 0, &result);
    } else if (answer->status == CLIENT_HTTP_REFUSED || answer->status == 403) {
        result.status = answer->status == 403 ? COMMAND_DENIED : COMMAND_REFUSED;
        (void)errmsg_set(&result.error, 0, "%.*s", (int)answer->body.size, answer->body.data);
        client_write_end(write, 0, &result);
    } else {
        (void)snprintf(catalog->failure, sizeof(catalog->failure), "%.*s", (int)answer->body.size,
                       answer->body.data);
        client_write_end(write, CLIENT_EFAILED, NULL);
    }
}

/* Fails the writes that could not be sent, or all writes if `all` is true. */
static void client_fail_writes(struct client_catalog *catalog, bool all, const char *failure)
{
    for (size_t i = 0; i < AGENT_PROPOSALS_MAX; i++) {
        struct client_write *write = &catalog->writes[i];

        if (write->done == NULL || (write->call != NULL && !all)) {
            continue;
        }
        if (write->call != NULL) {
            upstream_cancel(write->call);
        }
        (void)snprintf(catalog->failure, sizeof(catalog->failure), "%s", failure);
        client_write_end(write, CLIENT_EFAILED, NULL);
    }
}

static void client_on_unsent(uv_timer_t *timer)
{
    client_fail_writes(timer->data, false, "out of memory");
}

/* Sends a catalog write. The request is repeatable, because writing the same record twice is
 * harmless. */
static void client_send(struct client_catalog *catalog, struct slice token,
                        const struct buffer *command, agent_catalog_done done, void *context)
{
    const struct upstream_request request = {.method = "PUT",
                                             .target = SLICE_LITERAL("/v1/internal/catalog"),
                                             .token = token,
                                             .body = buffer_slice(command),
                                             .repeatable = true};
    struct client_write *write = catalog->writes;

    while (write->done != NULL) {
        write++;
        assert(write < catalog->writes + AGENT_PROPOSALS_MAX); /* The agent keeps to this limit. */
    }
    *write = (struct client_write){.catalog = catalog, .done = done, .context = context};
    if (!command->failed) {
        write->call = upstream_call(catalog->upstream, &request, client_on_written, write);
    }
    if (write->call == NULL) {
        (void)uv_timer_start(&catalog->unsent, client_on_unsent, 0, 0);
    }
}

static void client_register(void *owner, struct slice token,
                            const struct catalog_registration *registration,
                            agent_catalog_done done, void *context)
{
    struct buffer command = {0};

    command_encode_register(&command, registration);
    client_send(owner, token, &command, done, context);
    buffer_deinit(&command);
}

static void client_deregister(void *owner, struct slice token, struct slice node,
                              struct slice service_id, struct slice check_id,
                              agent_catalog_done done, void *context)
{
    struct buffer command = {0};

    command_encode_deregister(&command, node, service_id, check_id);
    client_send(owner, token, &command, done, context);
    buffer_deinit(&command);
}

static const char *client_strerror(void *context, int error)
{
    const struct client_catalog *catalog = context;

    (void)error;
    return catalog->failure;
}

/* --- life cycle --- */

void client_catalog_init(struct client_catalog *catalog, uv_loop_t *loop, struct upstream *upstream,
                         const struct acl_settings *acl)
{
    memset(catalog, 0, sizeof(*catalog));
    catalog->upstream = upstream;
    catalog->acl = acl;
    LIST_INIT(&catalog->reads);
    (void)uv_timer_init(loop, &catalog->unsent); /* cannot fail */
    (void)uv_timer_init(loop, &catalog->again);
    catalog->unsent.data = catalog;
    catalog->again.data = catalog;
}

struct agent_catalog client_catalog_of(struct client_catalog *catalog)
{
    return (struct agent_catalog){.context = catalog,
                                  .fetch = client_fetch,
                                  .send_register = client_register,
                                  .send_deregister = client_deregister,
                                  .strerror = client_strerror};
}

void client_catalog_deinit(struct client_catalog *catalog)
{
    if (catalog->upstream == NULL) {
        return;
    }
    for (struct client_read *read = LIST_FIRST(&catalog->reads), *next; read != NULL; read = next) {
        next = LIST_NEXT(read, entry);
        upstream_cancel(read->call);
        client_read_end(read, "the agent is shutting down");
    }
    client_fail_writes(catalog, true, "the agent is shutting down");
    if (catalog->watch != NULL) {
        upstream_cancel(catalog->watch);
    }
    uv_close((uv_handle_t *)&catalog->unsent, NULL);
    uv_close((uv_handle_t *)&catalog->again, NULL);
    catalog->upstream = NULL;
}
