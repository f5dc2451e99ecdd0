/* Encodes, decodes and checks the hello messages of servers and client agents. */

#include "server/net/hello.h"

#include <stdio.h>
#include <string.h>

#include "kv/util/ascii.h"
#include "kv/util/feature_level.h"
#include "server/base/version.h"
#include "server/net/stream.h"

void hello_put(struct buffer *out, const struct link_identity *self)
{
    buffer_put_u16(out, LINK_VERSION);
    buffer_append(out, self->id.bytes, UUID_BYTES);
    buffer_put_string(out, slice_from_text(self->name));
    buffer_put_string(out, slice_from_text(self->datacenter));
    buffer_put_string(out, slice_from_text(self->address));
    buffer_put_u16(out, self->serf_port);
    buffer_put_u16(out, self->server_port);
    buffer_append(out, self->cluster_id.bytes, UUID_BYTES);
    buffer_put_u8(out, FEATURE_LEVEL_MAX);
}

bool hello_get(struct slice payload, struct link_identity *out)
{
    struct reader reader = reader_from(payload);
    const uint16_t version = reader_u16(&reader);
    const struct uuid id = reader_uuid(&reader);
    const struct slice name = reader_string(&reader);
    const struct slice datacenter = reader_string(&reader);
    const struct slice address = reader_string(&reader);

    memset(out, 0, sizeof(*out));
    out->serf_port = reader_u16(&reader);
    out->server_port = reader_u16(&reader);
    out->cluster_id = reader_uuid(&reader);
    out->supported_level = reader_u8(&reader);
    if (reader.failed || version == 0 || out->supported_level == 0) {
        return false;
    }
    out->id = id;
    return !uuid_is_zero(&out->id) && slice_copy_text(name, out->name, sizeof(out->name)) &&
           slice_copy_text(datacenter, out->datacenter, sizeof(out->datacenter)) &&
           slice_copy_text(address, out->address, sizeof(out->address)) &&
           stream_address(out->address, 0, &(struct sockaddr_storage){0}) == 0;
}

bool hello_fits(const struct link_identity *self, const struct link_identity *peer, char *reason,
                size_t reason_bytes)
{
    if (strcmp(peer->datacenter, self->datacenter) != 0) {
        (void)snprintf(reason, reason_bytes,
                       "server %s is in datacenter '%s', but server %s is in datacenter '%s'",
                       peer->name, peer->datacenter, self->name, self->datacenter);
        return false;
    }
    /* A peer that is known only from gossip has no level. */
    if (peer->supported_level != 0 && peer->supported_level < FEATURE_LEVEL_MIN) {
        (void)snprintf(reason, reason_bytes,
                       "server %s is too old for server %s, which runs %s; upgrade all servers to "
                       "1.3.0 first, see docs/how-to/upgrade.md#sites-older-than-130",
                       peer->name, self->name, PROCONSUL_VERSION);
        return false;
    }
    if (peer->supported_level < self->required_level) {
        (void)snprintf(reason, reason_bytes,
                       "server %s is too old for the cluster of server %s, which has reached "
                       "feature level %d; upgrade it to %s",
                       peer->name, self->name, self->required_level, PROCONSUL_VERSION);
        return false;
    }
    if (uuid_is_zero(&self->cluster_id) || uuid_is_zero(&peer->cluster_id) ||
        uuid_equal(&self->cluster_id, &peer->cluster_id)) {
        return true;
    }
    (void)snprintf(reason, reason_bytes,
                   "server %s belongs to cluster %s, but server %s belongs to cluster %s; see "
                   "docs/how-to/recovery.md#two-sets-of-servers",
                   peer->name, uuid_text(&peer->cluster_id).text, self->name,
                   uuid_text(&self->cluster_id).text);
    return false;
}

uint32_t hello_cluster_bits(const struct uuid *id)
{
    struct reader reader = reader_from(slice_from((const char *)id->bytes, UUID_BYTES));

    return reader_u32(&reader) & HELLO_SERVER_CLUSTER_MASK;
}

static void hello_put_text(struct buffer *out, const char *text)
{
    const size_t size = strnlen(text, UINT8_MAX);

    buffer_put_u8(out, (uint8_t)size);
    buffer_append(out, text, size);
}

void hello_agent_put(struct buffer *out, const char *datacenter, const char *node)
{
    buffer_put_u8(out, FEATURE_LEVEL_MAX);
    hello_put_text(out, datacenter);
    hello_put_text(out, node);
}

/* Returns true if `text` is empty or has control characters, which would be unsafe to log. */
static bool hello_is_bad_text(struct slice text)
{
    return text.size == 0 || ascii_has_control(text);
}

int hello_agent_get(struct slice bytes, struct hello_agent *out)
{
    struct reader reader = reader_from(bytes);

    out->level = reader_u8(&reader);
    if (out->level == 0 && !reader.failed) {
        return -1;
    }
    out->datacenter = reader_bytes(&reader, reader_u8(&reader));
    out->node = reader_bytes(&reader, reader_u8(&reader));
    if (reader.failed) {
        return 0;
    }
    return hello_is_bad_text(out->datacenter) || hello_is_bad_text(out->node)
               ? -1
               : (int)(reader.at - bytes.data);
}

void hello_remote_put(struct buffer *out, const char *datacenter, const char *node,
                      const char *origin)
{
    hello_agent_put(out, datacenter, node);
    hello_put_text(out, origin);
}

int hello_remote_get(struct slice bytes, struct hello_agent *out, struct slice *origin)
{
    const int size = hello_agent_get(bytes, out);

    if (size <= 0) {
        return size;
    }
    struct reader reader = reader_from(slice_from(bytes.data + size, bytes.size - (size_t)size));

    *origin = reader_bytes(&reader, reader_u8(&reader));
    if (reader.failed) {
        return 0;
    }
    return hello_is_bad_text(*origin) ? -1 : (int)(reader.at - bytes.data);
}
