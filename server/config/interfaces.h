#ifndef SERVER_CONFIG_INTERFACES_H
#define SERVER_CONFIG_INTERFACES_H

/* Lists of the addresses of network interfaces, and the operations of address templates on them.
 * Names and rules are those of HashiCorp's go-sockaddr, which Consul uses. Only interfaces_read
 * depends on the machine.
 *
 * Functions that return int return 0, or -1 with `err` set. The list is then unspecified, but it
 * must still be freed. All strings are borrowed for the call. */

#include <net/if.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "server/base/cidr.h"

/* One address of an interface. */
struct interface {
    char name[IF_NAMESIZE];
    struct cidr address; /* The address with its host bits, and the size of its network. */
    unsigned flags;      /* IFF_UP and the like. */
    bool is_default;     /* The interface has the default route. */
    bool is_temporary;   /* The kernel marks this IPv6 address as temporary or deprecated. */
    /* A filter has selected this address by its value, so it may be used even if it is link-local.
     */
    bool is_wanted;
};

struct interfaces {
    struct interface *items; /* Owned; released with free(). */
    size_t count;
};

/* Reads this machine's addresses into `*out`, ordered by interface and with IPv4 first. */
int interfaces_read(struct interfaces *out, struct errmsg *err);

/* Returns the item of `list` with the IP address `ip`, or NULL. */
const struct interface *interfaces_find(const struct interfaces *list, const char *ip);
/* Returns whether the interface is up, and the address is neither loopback nor link-local. */
bool interface_is_global(const struct interface *item);
/* Returns false for an address that the host may soon lose: one that is link-local, temporary
 * (RFC 8981) or deprecated, or a single IPv6 address, which is how a floating one is added. */
bool interface_is_stable(const struct interface *item);
/* Returns `item` if it is stable. Otherwise returns the most similar stable address of the same
 * interface and IP version in `list`, or `item` if there is none. */
const struct interface *interfaces_prefer_stable(const struct interfaces *list,
                                                 const struct interface *item);

/* Keeps the addresses that match, or if `include` is false, the others. `selector` is address,
 * flags, name, network, rfc, size or type. */
int interfaces_filter(struct interfaces *list, bool include, const char *selector,
                      const char *pattern, struct errmsg *err);
/* Sorts by comma-separated criteria such as "default,-size". Equal addresses keep their order. */
int interfaces_sort(struct interfaces *list, const char *criteria, struct errmsg *err);
/* Removes each address whose "name" or "address" equals that of its predecessor. */
int interfaces_unique(struct interfaces *list, const char *selector, struct errmsg *err);
/* Changes each address. The operation "address" adds `operand` to it, "network" adds `operand` to
 * the address of its network, and "mask" keeps its first `operand` bits. */
int interfaces_math(struct interfaces *list, const char *operation, const char *operand,
                    struct errmsg *err);
/* Removes the link-local addresses that no filter has selected by value. If `keeps_ipv4` is set,
 * only IPv6 addresses are removed. */
void interfaces_drop_link_local(struct interfaces *list, bool keeps_ipv4);
/* Appends an attribute such as "address" or "name" to `out`. */
int interface_put(const struct interface *interface, const char *attribute, struct buffer *out,
                  struct errmsg *err);

#endif
