#ifndef KV_CATALOG_CATALOG_WAN_H
#define KV_CATALOG_CATALOG_WAN_H

/* Replaces the addresses of catalog records with those that another datacenter must use
 * (translate_wan_addrs). The replacement is the first of the tagged addresses "wan_ipv6",
 * "wan_ipv4" and "wan" that catalog_wan_addresses returns. The results borrow from the
 * arguments. */

#include "kv/catalog/catalog.h"

/* Returns the node with its WAN address, or unchanged if it has none. */
struct catalog_node catalog_translate_node(const struct catalog_node *node);
/* Returns the service with its WAN address and with the port of its tagged address "wan". A service
 * without those keeps its own, whatever addresses its node has. */
struct catalog_service catalog_translate_service(const struct catalog_service *service);

/* Returns the address that has `tag`, or an empty slice. `width` is the number of strings for each
 * entry of `tagged`, which is 2 for a node and 3 for a service. */
struct slice catalog_tagged_address(struct strings tagged, size_t width, struct slice tag);

/* The tagged addresses "wan_ipv6", "wan_ipv4" and "wan". A missing one is empty. */
struct catalog_wan_addresses {
    struct slice v6, v4, any;
};
/* Returns the WAN addresses of a record whose own address is `plain`. An agent copies a service's
 * own address to "wan_ipv4" or "wan_ipv6" by default. Unlike in Consul, such a copy is omitted if
 * the service has "wan", so that the default does not override what the user wrote. */
struct catalog_wan_addresses catalog_wan_addresses(struct slice plain, struct strings tagged,
                                                   size_t width);

#endif
