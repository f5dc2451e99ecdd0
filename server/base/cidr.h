#ifndef SERVER_BASE_CIDR_H
#define SERVER_BASE_CIDR_H

/* IP networks in CIDR notation, such as "10.0.0.0/8" and "fd00::/8". */

#include <stdbool.h>
#include <stdint.h>
#include <sys/socket.h>

#include "kv/util/slice.h"

struct cidr {
    uint8_t ip[16];
    uint8_t ip_size; /* 4 for IPv4, 16 for IPv6 */
    uint8_t bits;
};

/* Parses "address/bits" into `*out`. Returns false if `text` is not a valid network, in which case
 * `*out` is unspecified. */
bool cidr_parse(const char *text, struct cidr *out);
/* Returns the network of just the IP address in `text`. Its ip_size is 0 for any other text. */
struct cidr cidr_of_address(struct slice text);
/* Returns whether the network contains `ip`, which is 4 or 16 bytes in network byte order. */
bool cidr_has(const struct cidr *cidr, const uint8_t *ip, uint8_t ip_size);

enum { CIDR_LIST_MAX = 64 }; /* maximum number of networks in one allow list */
struct cidr_list {
    size_t count;
    struct cidr cidrs[CIDR_LIST_MAX];
};
/* Returns whether the list is empty, or cidr_has is true for one of its networks. */
bool cidr_list_has(const struct cidr_list *list, const uint8_t *ip, uint8_t ip_size);
/* Returns whether a peer's IPv4 or IPv6 address is in one of the listed networks. An IPv4-mapped
 * address counts as IPv4. An empty list allows every address. */
bool cidr_list_admits(const struct cidr_list *list, const struct sockaddr_storage *address);

#endif
