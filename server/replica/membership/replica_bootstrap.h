#ifndef SERVER_REPLICA_MEMBERSHIP_REPLICA_BOOTSTRAP_H
#define SERVER_REPLICA_MEMBERSHIP_REPLICA_BOOTSTRAP_H

/* Bootstraps a new cluster and decides which servers to dial. */

#include "raft/raft.h"
#include "server/net/link.h"
#include "server/replica/replica.h"

/* The data that the Raft configuration stores for a server in addition to its Raft ID. */
struct replica_server_info {
    struct uuid node_id;
    char name[LINK_NAME_BYTES_MAX];
    char address[REPLICA_ADDRESS_BYTES]; /* "ip:port" */
};

void replica_bootstrap_consider(struct replica *replica);
void replica_bootstrap_dial(struct replica *replica);
void replica_bootstrap_forget(struct replica *replica);

/* Decodes the info of `server`. Returns false and zeroes `out` if it is NULL or malformed. */
bool replica_server_info(const struct raft_server *server, struct replica_server_info *out);

/* Adds a server to the configuration as a voter and returns its element. The configuration must not
 * be full. */
struct raft_server *replica_configuration_add(struct raft_configuration *configuration,
                                              const struct uuid *node_id, const char *name,
                                              const char *endpoint);
void replica_server_set_info(struct raft_server *server, const struct uuid *node_id,
                             const char *name, const char *endpoint);

#endif
