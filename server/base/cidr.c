/* Parses networks in CIDR notation and matches addresses against them. */

#include "server/base/cidr.h"

#include <arpa/inet.h>
#include <string.h>

#include "kv/util/decimal.h"

bool cidr_parse(const char *text, struct cidr *out)
{
    char ip[INET6_ADDRSTRLEN];
    const char *slash = strchr(text, '/');
    uint64_t bits;

    if (slash == NULL ||
        !slice_copy_text(slice_from(text, (size_t)(slash - text)), ip, sizeof(ip))) {
        return false;
    }
    *out = (struct cidr){.ip_size = strchr(ip, ':') == NULL ? 4 : 16};
    if (!decimal_parse(slice_from_text(slash + 1), 8UL * out->ip_size, &bits)) {
        return false;
    }
    out->bits = (uint8_t)bits;
    return inet_pton(out->ip_size == 4 ? AF_INET : AF_INET6, ip, out->ip) == 1;
}

struct cidr cidr_of_address(struct slice text)
{
    char copy[INET6_ADDRSTRLEN] = "";
    struct cidr network = {0};

    (void)slice_copy_text(text, copy, sizeof(copy)); /* A longer text is no address. */
    if (inet_pton(AF_INET, copy, network.ip) == 1) {
        network.ip_size = sizeof(struct in_addr);
    } else if (inet_pton(AF_INET6, copy, network.ip) == 1) {
        network.ip_size = sizeof(struct in6_addr);
    }
    network.bits = (uint8_t)(network.ip_size * 8);
    return network;
}

bool cidr_has(const struct cidr *cidr, const uint8_t *ip, uint8_t ip_size)
{
    const size_t bytes = cidr->bits / 8;
    const unsigned rest = cidr->bits % 8;

    return cidr->ip_size == ip_size && memcmp(cidr->ip, ip, bytes) == 0 &&
           (rest == 0 || (cidr->ip[bytes] ^ ip[bytes]) >> (8 - rest) == 0);
}

bool cidr_list_has(const struct cidr_list *list, const uint8_t *ip, uint8_t ip_size)
{
    bool found = list->count == 0;

    for (size_t i = 0; i < list->count && !found; i++) {
        found = cidr_has(&list->cidrs[i], ip, ip_size);
    }
    return found;
}

bool cidr_list_admits(const struct cidr_list *list, const struct sockaddr_storage *address)
{
    const struct in6_addr *v6 = &((const struct sockaddr_in6 *)address)->sin6_addr;
    const uint8_t *ip = (const uint8_t *)&((const struct sockaddr_in *)address)->sin_addr;
    uint8_t size = 4;

    if (address->ss_family == AF_INET6) {
        size = IN6_IS_ADDR_V4MAPPED(v6) ? 4 : 16;
        ip = v6->s6_addr + 16 - size;
    }
    return cidr_list_has(list, ip, size);
}
