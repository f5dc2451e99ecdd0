#ifndef SERVER_GOSSIP_PREVIOUS_ADDRESS_H
#define SERVER_GOSSIP_PREVIOUS_ADDRESS_H

/* Finds the address under which this node was last a member of its site. */

#include <uv.h>

#include "server/gossip/core/gossip.h"

enum {
    PREVIOUS_ADDRESS_SERVERS_MAX = 3,  /* Further servers are not asked. */
    PREVIOUS_ADDRESS_SERVER_MS = 1500, /* time that each server has to respond */
};

/* All pointers are borrowed for the call. */
struct previous_address_options {
    uv_loop_t *loop;
    const char *data_dir; /* may be NULL */
    const char *node_name;
    const struct sockaddr_storage *servers; /* with their gossip ports */
    size_t server_count;
    struct gossip_key key; /* the setting `encrypt`; its size is 0 if there is none */
    bool send_plain;       /* as in struct gossip_options */
};

enum previous_address {
    PREVIOUS_ADDRESS_FOUND,
    PREVIOUS_ADDRESS_NONE,    /* The node has never joined, or the servers have forgotten it. */
    PREVIOUS_ADDRESS_UNKNOWN, /* The node has joined before, but no server has responded. */
};

/* Reads the address from serf/local.snapshot. Consul does not record it there, so
 * after a migration the servers are asked. That blocks, so call this function only before the event
 * loop runs. Writes `out` only if the result is PREVIOUS_ADDRESS_FOUND. */
enum previous_address previous_address_find(const struct previous_address_options *options,
                                            char out[INET6_ADDRSTRLEN]);

#endif
