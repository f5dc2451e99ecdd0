/* The data that the Raft configuration keeps about each server. */

#include "server/consensus/membership/consensus_servers.h"

#include <assert.h>
#include <string.h>

#include "server/consensus/peers.h"

void consensus_server_set_info(struct raft_server *server, const struct uuid *node_id,
                               const char *name, const char *endpoint)
{
    const size_t endpoint_size = strlen(endpoint);
    size_t name_size = strlen(name);

    assert(endpoint_size < sizeof(((struct consensus_server_info *)NULL)->address));
    if (name_size > RAFT_SERVER_INFO_BYTES_MAX - UUID_BYTES - 1 - endpoint_size) {
        /* The name is only displayed, so it can be truncated. */
        name_size = RAFT_SERVER_INFO_BYTES_MAX - UUID_BYTES - 1 - endpoint_size;
    }
    memcpy(server->info, node_id->bytes, UUID_BYTES);
    server->info[UUID_BYTES] = (char)name_size;
    memcpy(server->info + UUID_BYTES + 1, name, name_size);
    memcpy(server->info + UUID_BYTES + 1 + name_size, endpoint, endpoint_size);
    server->info_size = (uint8_t)(UUID_BYTES + 1 + name_size + endpoint_size);
}

/* Decodes a server's info field, and returns false if it is malformed. The field consists of the
 * node ID (16 bytes), the length of the name (1 byte), the name and the address. */
bool consensus_server_info(const struct raft_server *server, struct consensus_server_info *out)
{
    memset(out, 0, sizeof(*out));
    if (server == NULL || server->info_size < UUID_BYTES + 1) {
        return false;
    }
    const char *info = server->info;
    const size_t name_size = (uint8_t)info[UUID_BYTES];
    if (server->info_size < UUID_BYTES + 1 + name_size || name_size >= sizeof(out->name)) {
        return false;
    }
    const size_t address_size = (size_t)server->info_size - UUID_BYTES - 1 - name_size;
    if (address_size >= sizeof(out->address)) {
        return false;
    }
    memcpy(out->node_id.bytes, info, UUID_BYTES);
    memcpy(out->name, info + UUID_BYTES + 1, name_size);
    memcpy(out->address, info + UUID_BYTES + 1 + name_size, address_size);
    return true;
}

struct raft_server *consensus_configuration_add(struct raft_configuration *configuration,
                                                const struct uuid *node_id, const char *name,
                                                const char *endpoint)
{
    const raft_id id = peers_id(node_id);
    size_t at = configuration->count;

    assert(configuration->count < RAFT_SERVERS_MAX);
    while (at > 0 && configuration->servers[at - 1].id > id) {
        configuration->servers[at] = configuration->servers[at - 1];
        at--;
    }
    memset(&configuration->servers[at], 0, sizeof(configuration->servers[at]));
    configuration->servers[at].id = id;
    configuration->servers[at].voter = true;
    consensus_server_set_info(&configuration->servers[at], node_id, name, endpoint);
    configuration->count++;
    return &configuration->servers[at];
}

size_t consensus_configuration_voters(const struct raft_configuration *configuration)
{
    size_t voters = 0;

    for (size_t i = 0; i < configuration->count; i++) {
        voters += configuration->servers[i].voter ? 1 : 0;
    }
    return voters;
}
