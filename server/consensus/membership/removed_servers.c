/* Keeps, encodes and merges the list of removed servers. */

#include "server/consensus/membership/removed_servers.h"

#include <assert.h>

/* Returns the record of the server, or NULL if there is none. */
static struct removed_server *removed_find(struct removed_servers *list, const struct uuid *node_id)
{
    for (size_t i = 0; i < list->count; i++) {
        if (uuid_equal(&list->servers[i].node_id, node_id)) {
            return &list->servers[i];
        }
    }
    return NULL;
}

static struct removed_server *removed_earliest(struct removed_servers *list)
{
    struct removed_server *earliest = &list->servers[0];

    assert(list->count > 0);
    for (size_t i = 1; i < list->count; i++) {
        if (list->servers[i].index < earliest->index) {
            earliest = &list->servers[i];
        }
    }
    return earliest;
}

bool removed_servers_add(struct removed_servers *list, const struct removed_server *server)
{
    struct removed_server *known = removed_find(list, &server->node_id);
    bool replaces;

    assert(list->count <= REMOVED_SERVERS_MAX);
    if (known != NULL) {
        replaces = server->index > known->index ||
                   (server->index == known->index && server->until_ms < known->until_ms);
    } else if (list->count == REMOVED_SERVERS_MAX) {
        known = removed_earliest(list);
        replaces = server->index > known->index;
    } else {
        known = &list->servers[list->count++];
        replaces = true;
    }
    if (replaces) {
        *known = *server;
    }
    return replaces;
}

void removed_servers_encode(struct buffer *out, const struct removed_servers *list)
{
    for (size_t i = 0; i < list->count; i++) {
        const struct removed_server *server = &list->servers[i];

        buffer_append(out, server->node_id.bytes, UUID_BYTES);
        buffer_put_string(out, slice_from_text(server->name));
        buffer_put_string(out, slice_from_text(server->address));
        buffer_put_u64(out, server->index);
        buffer_put_u64(out, server->until_ms);
    }
}

static bool removed_read(struct reader *reader, struct removed_server *out)
{
    out->node_id = reader_uuid(reader);
    const struct slice name = reader_string(reader);
    const struct slice address = reader_string(reader);

    out->index = reader_u64(reader);
    out->until_ms = reader_u64(reader);
    return !reader->failed && slice_copy_text(name, out->name, sizeof(out->name)) &&
           slice_copy_text(address, out->address, sizeof(out->address));
}

bool removed_servers_merge(struct removed_servers *list, struct slice bytes, uint64_t now_ms,
                           bool *changed)
{
    struct removed_servers received = {.count = 0};

    for (struct reader it = reader_from(bytes); !reader_done(&it); received.count++) {
        if (received.count == REMOVED_SERVERS_MAX ||
            !removed_read(&it, &received.servers[received.count])) {
            return false;
        }
    }
    *changed = false;
    for (size_t i = 0; i < received.count; i++) {
        struct removed_server *server = &received.servers[i];

        if (server->until_ms > now_ms + REMOVED_SERVER_COUNTS_MS) {
            server->until_ms = now_ms + REMOVED_SERVER_COUNTS_MS;
        }
        *changed |= removed_servers_add(list, server);
    }
    return true;
}
