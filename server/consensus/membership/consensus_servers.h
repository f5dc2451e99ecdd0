#ifndef SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_SERVERS_H
#define SERVER_CONSENSUS_MEMBERSHIP_CONSENSUS_SERVERS_H

/* Encodes and decodes the data that the Raft configuration keeps about each server. */

#include "raft/raft.h"
#include "server/consensus/consensus.h"
#include "server/net/link.h"

/* The data that the Raft configuration stores for a server in addition to its Raft ID. */
struct consensus_server_info {
    struct uuid node_id;
    char name[LINK_NAME_BYTES_MAX];
    char address[CONSENSUS_ADDRESS_BYTES]; /* "ip:port" */
};

/* Stores a server's node ID, name and "ip:port" in its element of a configuration. */
void consensus_server_set_info(struct raft_server *server, const struct uuid *node_id,
                               const char *name, const char *endpoint);
/* Decodes the info of `server`. Returns false and zeroes `out` if it is NULL or malformed. */
bool consensus_server_info(const struct raft_server *server, struct consensus_server_info *out);
/* Adds a server to the configuration as a voter and returns its element. The configuration must not
 * be full. */
struct raft_server *consensus_configuration_add(struct raft_configuration *configuration,
                                                const struct uuid *node_id, const char *name,
                                                const char *endpoint);
/* Returns the number of voters. */
size_t consensus_configuration_voters(const struct raft_configuration *configuration);

#endif
