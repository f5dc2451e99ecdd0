/* Tells the links which servers to dial: those of the Raft configuration, and those that only
 * gossip knows. */

#include "server/consensus/membership/consensus_dial.h"

#include <string.h>

#include "server/base/log.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/membership/consensus_servers.h"

/* Dials the servers in the configuration and the live server members that may be added to it. */
void consensus_dial(struct consensus *consensus)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    const struct membership *membership = consensus->membership;
    struct errmsg err;

    for (size_t i = 0; i < configuration->count; i++) {
        const struct raft_server *server = &configuration->servers[i];
        const struct member *member = consensus_member(consensus, server->id);
        struct consensus_server_info info;
        char hint[sizeof(info.address)];

        if (server->id == consensus->id || !consensus_server_info(server, &info)) {
            continue;
        }
        memcpy(hint, info.address, sizeof(hint));
        if (member != NULL) {
            link_endpoint(hint, sizeof(hint), member->address, member->server_port);
        }
        if (peers_set(consensus->peers, server->id, info.address, hint, &err) != 0) {
            log_write(LOG_ERROR, CONSENSUS_LOG, "cannot dial server: name=%s error=\"%s\"",
                      info.name, err.text);
        }
    }
    for (size_t i = 0; i < membership_server_count(membership); i++) {
        const struct member *member = membership_at(membership, i);
        char address[96];

        if (member->self || member->server_port == 0 || member->status != MEMBER_ALIVE ||
            consensus_server(consensus, peers_id(&member->id)) != NULL) {
            continue;
        }
        link_endpoint(address, sizeof(address), member->address, member->server_port);
        if (peers_set(consensus->peers, peers_id(&member->id), address, address, &err) != 0) {
            log_write(LOG_ERROR, CONSENSUS_LOG, "cannot dial server: name=%s error=\"%s\"",
                      member->name, err.text);
        }
    }
}
