/* Implements a client agent's catalog reads, writes and change notifications as requests to a
 * server. */

#include "server/daemon/client/client_catalog.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/hash.h"
#include "server/base/duration.h"
#include "server/net/http/http_writer.h"
#include "server/state/commands/command.h"

enum {
    CLIENT_HTTP_REFUSED = 409,
    /* ?wait= of the blocking query (the "watch") for this node's catalog records */
    CLIENT_WATCH_MS = 5 * 60 * 1000,
    /* delay before the watch's next query after this node's records changed */
    CLIENT_WATCH_CHANGED_MS = 500,
    /* A "repair" is the agent undoing someone else's change to this node's records. After this many
     * repairs in quick succession, each further one doubles the delay before the watch's next
     * query. */
    CLIENT_WATCH_REPAIRS = 3,
    /* longest delay before the watch's next query after repeated repairs */
    CLIENT_WATCH_REST_MS = 60 * 1000,
    /* A repair follows the previous one quickly if it comes within this time plus twice the current
     * delay. */
    CLIENT_WATCH_SOON_MS = 3000,
    /* After a catalog write, the agent compares its records with the catalog again even if the
     * watch shows no change, in case someone undid the write at once. This is the most such
     * comparisons in a row. */
    CLIENT_WATCH_RECHECKS = 2,
};

/* A read of one node's catalog records. */
struct client_read {
    LIST_ENTRY(client_read) entry;
    struct upstream_call *call;
    struct agent_catalog_reader reader;
    struct buffer node;
    struct upstream *upstream;
    struct buffer token;
    bool stale;
};

/* --- reads --- */

/* Passes part of one registration to the reader. If `checks` is true, passes the registration's
 * checks. Otherwise passes its service or node. Returns false if a check is malformed. */
static bool client_pass_registration(const struct agent_catalog_reader *reader,
                                     const struct catalog_registration *registration, bool checks)
{
    struct reader it = reader_from(registration->checks);

    if (!checks && registration->has_service) {
        reader->on_service(reader->context, &registration->service);
    } else if (!checks && !registration->skip_node_update) {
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
 * Sets `*cursor` if another page follows (server/api/v1/internal_node.c). Returns NULL, or an error
 * text.
 */
static const char *client_pass_registrations(const struct client_read *read, struct slice body,
                                             struct slice *cursor)
{
    for (int checks = 0; checks < 2; checks++) {
        struct reader it = reader_from(body);

        while (it.at < it.end) {
            const struct slice command = reader_string(&it);
            struct catalog_registration registration;

            if (command.size == 0 && (*cursor = reader_string(&it)).size > 0) {
                break;
            }
            if (!command_registration(command, &registration)) {
                return "the server's response is malformed";
            }
            if (!slice_equal_nocase(registration.node.name, buffer_slice(&read->node))) {
                /* The server matched our node name as a prefix of another node's ID. Our node is
                 * not in the catalog. */
                return NULL;
            }
            if (!client_pass_registration(&read->reader, &registration, checks == 1)) {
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
    buffer_deinit(&read->token);
    free(read);
    reader.on_done(reader.context, failure);
}

static void client_put_target(struct buffer *out, struct slice node, struct slice cursor)
{
    buffer_append_text(out, "/v1/internal/node/");
    http_path_escape(out, node);
    /* The level lets a later server omit the fields that this version cannot decode. */
    buffer_printf(out, "?level=%d&page=", FEATURE_LEVEL_MAX);
    http_query_escape(out, cursor);
}

static void client_on_read(void *context, const struct upstream_response *response);

/* Requests the page at `cursor`. Ends the read if that is not possible. */
static void client_read_page(struct client_read *read, struct slice cursor)
{
    struct buffer target = {0};

    client_put_target(&target, buffer_slice(&read->node), cursor);
    buffer_append_text(&target, read->stale ? "&stale" : "&restored");
    read->call = NULL;
    if (!target.failed && !read->node.failed && !read->token.failed) {
        const struct upstream_request request = {.method = "GET",
                                                 .target = buffer_slice(&target),
                                                 .token = buffer_slice(&read->token),
                                                 .patient = !read->stale};

        read->call = upstream_call(read->upstream, &request, client_on_read, read);
    }
    buffer_deinit(&target);
    if (read->call == NULL) {
        client_read_end(read, "out of memory");
    }
}

static void client_on_read(void *context, const struct upstream_response *response)
{
    struct client_read *read = context;
    struct slice cursor = SLICE_EMPTY;
    char text[256];

    if (response->status != 200) {
        (void)snprintf(text, sizeof(text), "%.*s", (int)response->body.size, response->body.data);
        client_read_end(read, text);
        return;
    }
    const char *failure = client_pass_registrations(read, response->body, &cursor);

    if (failure == NULL && cursor.size > 0) {
        client_read_page(read, cursor);
    } else {
        client_read_end(read, failure);
    }
}

static void client_fetch(void *context, struct slice node, bool stale,
                         const struct agent_catalog_reader *reader)
{
    struct client_catalog *catalog = context;
    struct client_read *read = calloc(1, sizeof(*read));

    if (read == NULL) {
        reader->on_done(reader->context, "out of memory");
        return;
    }
    catalog->denied = false; /* The comparison repeats the denied writes. */
    LIST_INSERT_HEAD(&catalog->reads, read, entry);
    read->reader = *reader;
    read->upstream = catalog->upstream;
    read->stale = stale;
    buffer_append_slice(&read->node, node);
    buffer_append_slice(&read->token, reader->token);
    client_read_page(read, SLICE_EMPTY);
}

/* --- watching for changes --- */

static uint64_t client_streak_rest_ms(unsigned streak)
{
    uint64_t rest_ms = CLIENT_WATCH_CHANGED_MS;

    for (unsigned i = CLIENT_WATCH_REPAIRS; i < streak && rest_ms < CLIENT_WATCH_REST_MS; i++) {
        rest_ms *= 2;
    }
    return rest_ms < CLIENT_WATCH_REST_MS ? rest_ms : CLIENT_WATCH_REST_MS;
}

/* Returns how long to wait before querying this node's catalog records again after they have
 * changed. The delay grows only while the agent keeps undoing someone else's writes to them.
 * Without it, two agents with the same node name would overwrite each other's records as fast as
 * they can. */
static uint64_t client_rest_ms(struct client_catalog *catalog, uint64_t now_ms)
{
    const uint64_t repairs = agent_repairs(catalog->watcher);

    if (repairs == catalog->repairs) {
        return CLIENT_WATCH_CHANGED_MS;
    }
    const bool soon = duration_since_ms(catalog->repaired_ms, now_ms) <
                      2 * client_streak_rest_ms(catalog->repair_streak) + CLIENT_WATCH_SOON_MS;

    catalog->repairs = repairs;
    catalog->repaired_ms = now_ms;
    catalog->repair_streak = soon ? catalog->repair_streak + 1 : 1;
    return client_streak_rest_ms(catalog->repair_streak);
}

/* Called when the blocking query for this node's catalog records may have missed a change. Makes
 * the agent compare its local records with the catalog now, and again after the query's next
 * response. If no server can be reached, the comparison becomes overdue, and the agent then marks
 * itself as unsynced in gossip. */
static void client_watch_lost(void *context)
{
    struct client_catalog *catalog = context;

    catalog->watched_hash = 0;
    agent_catalog_changed(catalog->watcher);
}

static void client_on_watched(void *context, const struct upstream_response *response)
{
    struct client_catalog *catalog = context;
    const uint64_t sent_index = catalog->watch.sent_index;

    if (response->status != 200) {
        client_watch_lost(catalog);
        return;
    }
    /* The response's index advances when any node changes, so compare a hash of the body to see
     * whether this node's records changed. If ACLs denied a write, treat a new index as a
     * change too, because the ACLs may now allow the write. The same holds for a new server, which
     * reports the repair of a service's token only after it has denied the write itself. */
    const bool advanced = sent_index != 0 && response->index != sent_index;
    const bool moved = !uuid_equal(&catalog->watch.sent_to, &catalog->last_server);
    const uint64_t hash = hash_slice(HASH_INITIAL, response->body);
    const bool changed = hash != catalog->watched_hash || (catalog->denied && (advanced || moved));

    catalog->rechecks = changed && hash == catalog->last_hash ? catalog->rechecks + 1 : 0;
    catalog->last_hash = hash;
    catalog->last_server = catalog->watch.sent_to;
    catalog->watched_hash = hash;
    if (changed) {
        agent_catalog_changed(catalog->watcher);
        blocking_query_restart(&catalog->watch, client_rest_ms(catalog, uv_now(catalog->loop)));
    } else {
        blocking_query_throttle(&catalog->watch);
    }
}

static struct slice client_watch_prepare(void *context, struct buffer *target)
{
    const struct client_catalog *catalog = context;

    /* Only the first page is watched. The periodic comparison covers the rest of a large node. */
    client_put_target(target, slice_from_text(catalog->watched), SLICE_EMPTY);
    return acl_secret_for(catalog->acl, ACL_USE_AGENT);
}

void client_catalog_watch(struct client_catalog *catalog, struct agent *agent, const char *node)
{
    const struct blocking_query_options options = {.loop = catalog->loop,
                                                   .upstream = catalog->upstream,
                                                   .wait_ms = CLIENT_WATCH_MS,
                                                   .context = catalog,
                                                   .prepare = client_watch_prepare,
                                                   .on_response = client_on_watched,
                                                   .on_interrupted = client_watch_lost};

    catalog->watcher = agent;
    catalog->watched = node;
    blocking_query_start(&catalog->watch, &options);
}

void client_catalog_tick(struct client_catalog *catalog)
{
    blocking_query_tick(&catalog->watch);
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

static void client_on_written(void *context, const struct upstream_response *response)
{
    struct client_write *write = context;
    struct client_catalog *catalog = write->catalog;
    struct command_result result = {.status = COMMAND_DONE, .ok = true};

    catalog->denied |= response->status == 403;
    if (response->status == 200) {
        /* The write succeeded. If someone undoes it before our blocking query sees it, the query's
         * response looks unchanged. So reset watched_hash, which makes the next response trigger a
         * comparison with the catalog anyway. Do this only a few times in a row: if the agent's
         * token cannot read the records, each comparison would write them again, without end. */
        if (catalog->rechecks < CLIENT_WATCH_RECHECKS) {
            catalog->watched_hash = 0;
        }
        /* A server without a leader may hold an earlier copy, and commit it after a later write.
         * The agent expects that of every write that it has to repeat. */
        result.status = response->resent ? COMMAND_OUTDATED : COMMAND_DONE;
        client_write_end(write, 0, &result);
    } else if (response->status == CLIENT_HTTP_REFUSED || response->status == 413 ||
               response->status == 403) {
        result.status = response->status == 403 ? COMMAND_DENIED : COMMAND_REFUSED;
        (void)errmsg_set(&result.error, 0, "%.*s", (int)response->body.size, response->body.data);
        client_write_end(write, 0, &result);
    } else {
        (void)snprintf(catalog->failure, sizeof(catalog->failure), "%.*s", (int)response->body.size,
                       response->body.data);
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
        upstream_cancel(write->call);
        (void)snprintf(catalog->failure, sizeof(catalog->failure), "%s", failure);
        client_write_end(write, CLIENT_EFAILED, NULL);
    }
}

static void client_on_unsent(uv_timer_t *timer)
{
    client_fail_writes(timer->data, false, "out of memory");
}

/* The request is marked repeatable, so that it may be resent
 * after a connection failure, because writing the same record twice is harmless. */
static void client_send(void *owner, struct slice token, const struct buffer *command,
                        agent_catalog_done done, void *context)
{
    struct client_catalog *catalog = owner;
    const struct upstream_request request = {.method = "PUT",
                                             .target = SLICE_LITERAL("/v1/internal/catalog"),
                                             .token = token,
                                             .body = buffer_slice(command),
                                             .repeatable = true,
                                             .patient = true};
    struct client_write *write = catalog->writes;

    while (write->done != NULL) {
        write++;
        /* The agent never has more than AGENT_PROPOSALS_MAX writes in progress. */
        assert(write < catalog->writes + AGENT_PROPOSALS_MAX);
    }
    *write = (struct client_write){.catalog = catalog, .done = done, .context = context};
    if (!command->failed) {
        write->call = upstream_call(catalog->upstream, &request, client_on_written, write);
    }
    if (write->call == NULL) {
        (void)uv_timer_start(&catalog->unsent, client_on_unsent, 0, 0);
    }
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
    catalog->loop = loop;
    catalog->upstream = upstream;
    catalog->acl = acl;
    LIST_INIT(&catalog->reads);
    (void)uv_timer_init(loop, &catalog->unsent); /* cannot fail */
    catalog->unsent.data = catalog;
}

struct agent_catalog client_catalog_of(struct client_catalog *catalog)
{
    return (struct agent_catalog){.context = catalog,
                                  .fetch = client_fetch,
                                  .send = client_send,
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
        client_read_end(read, "the request was cancelled");
    }
    client_fail_writes(catalog, true, "the request was cancelled");
    blocking_query_stop(&catalog->watch);
    uv_close((uv_handle_t *)&catalog->unsent, NULL);
    catalog->upstream = NULL;
}
