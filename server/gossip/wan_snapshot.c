/* Parses WAN member names and serf/remote.snapshot. */

#include "server/gossip/wan.h"

#include <string.h>

#include "server/net/address.h"

struct slice wan_datacenter(struct slice name)
{
    const char *dot = name.size == 0 ? NULL : memrchr(name.data, '.', name.size);

    return dot == NULL ? SLICE_EMPTY
                       : slice_from(dot + 1, (size_t)(name.data + name.size - dot - 1));
}

bool wan_name_is_valid(struct slice name)
{
    const size_t first = name.size - wan_datacenter(name).size;

    for (size_t i = 0; i < name.size; i++) {
        const char c = name.data[i];

        if (i < first
                ? (unsigned char)c < ' '
                : !((c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') || c == '_' || c == '-')) {
            return false;
        }
    }
    return first > 1 && first < name.size;
}

/* Removes the server `name` from `servers`, and returns their new number. */
static size_t snapshot_remove(struct wan_remembered *servers, size_t count, struct slice name)
{
    for (size_t i = 0; i < count; i++) {
        if (slice_equal(slice_from_text(servers[i].name), name)) {
            servers[i] = servers[count - 1];
            return count - 1;
        }
    }
    return count;
}

/* Parses "NAME IP:PORT". The name may contain spaces. */
static bool snapshot_parse_server(struct slice text, struct wan_remembered *out)
{
    const char *blank = text.size == 0 ? NULL : memrchr(text.data, ' ', text.size);
    char endpoint[96];

    if (blank == NULL) {
        return false;
    }
    const size_t name_size = (size_t)(blank - text.data);

    return slice_copy_text(slice_from(text.data, name_size), out->name, sizeof(out->name)) &&
           slice_copy_text(slice_from(blank + 1, text.size - name_size - 1), endpoint,
                           sizeof(endpoint)) &&
           address_parse(endpoint, 0, out->address, sizeof(out->address), &out->port) &&
           out->port != 0;
}

static bool snapshot_take_prefix(struct slice *line, struct slice prefix)
{
    if (!slice_starts_with(*line, prefix)) {
        return false;
    }
    *line = slice_from(line->data + prefix.size, line->size - prefix.size);
    return true;
}

size_t wan_parse_snapshot(struct slice text, struct slice datacenter, bool after_leave,
                          struct wan_remembered out[static WAN_REMEMBERED_MAX])
{
    struct reader reader = reader_from(text);
    struct wan_remembered server;
    size_t count = 0;

    while (reader.at < reader.end) {
        const char *end = memchr(reader.at, '\n', (size_t)(reader.end - reader.at));
        struct slice line =
            reader_bytes(&reader, (size_t)((end == NULL ? reader.end : end) - reader.at));

        (void)reader_u8(&reader);
        if (slice_equal(line, SLICE_LITERAL("leave")) && !after_leave) {
            count = 0;
        } else if (snapshot_take_prefix(&line, SLICE_LITERAL("not-alive: "))) {
            count = snapshot_remove(out, count, line);
        } else if (snapshot_take_prefix(&line, SLICE_LITERAL("alive: ")) &&
                   snapshot_parse_server(line, &server)) {
            const struct slice name = slice_from_text(server.name);
            const struct slice other = wan_datacenter(name);

            count = snapshot_remove(out, count, name);
            if (wan_name_is_valid(name) && !slice_equal(other, datacenter) &&
                count < WAN_REMEMBERED_MAX) {
                out[count++] = server;
            }
        }
    }
    return count;
}
