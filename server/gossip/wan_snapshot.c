/* Parses WAN member names and serf/remote.snapshot. */

#include "server/gossip/wan.h"

#include <string.h>

#include "server/gossip/serf_snapshot.h"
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

static bool snapshot_parse_server(const struct serf_record *record, struct wan_remembered *out)
{
    char endpoint[96];

    return slice_copy_text(record->name, out->name, sizeof(out->name)) &&
           slice_copy_text(record->address, endpoint, sizeof(endpoint)) &&
           address_parse(endpoint, 0, out->address, sizeof(out->address), &out->port) &&
           out->port != 0;
}

size_t wan_parse_snapshot(struct slice text, struct slice datacenter, bool after_leave,
                          struct wan_remembered out[static WAN_REMEMBERED_MAX])
{
    struct serf_record record;
    struct wan_remembered server;
    size_t count = 0;

    while (serf_snapshot_next(&text, &record)) {
        if (record.kind == SERF_RECORD_LEAVE && !after_leave) {
            count = 0;
        } else if (record.kind == SERF_RECORD_NOT_ALIVE) {
            count = snapshot_remove(out, count, record.name);
        } else if (record.kind == SERF_RECORD_ALIVE && snapshot_parse_server(&record, &server)) {
            count = snapshot_remove(out, count, record.name);
            if (wan_name_is_valid(record.name) &&
                !slice_equal(wan_datacenter(record.name), datacenter) &&
                count < WAN_REMEMBERED_MAX) {
                out[count++] = server;
            }
        }
    }
    return count;
}
