/* Reads, filters, sorts and prints the addresses of network interfaces. */

#include "server/config/interfaces.h"

#include <arpa/inet.h>
#include <errno.h>
#include <ifaddrs.h>
#include <linux/if_addr.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "kv/util/macros.h"
#include "server/base/regex/regex.h"

enum { INTERFACES_WORD_BYTES = 64, INTERFACES_CRITERIA_MAX = 16 };

#define NETWORKS_LINK_LOCAL "169.254.0.0/16|fe80::/10"
#define NETWORKS_LOOPBACK "127.0.0.0/8|::1"
#define NETWORKS_MULTICAST "224.0.0.0/4|ff00::/8"
#define NETWORKS_UNSPECIFIED "0.0.0.0|::"
/* The blocks that RFC 6890 marks as not forwardable. */
#define NETWORKS_UNFORWARDABLE                                                                     \
    NETWORKS_LINK_LOCAL "|" NETWORKS_LOOPBACK "|0.0.0.0/8|192.0.0.0/24|192.0.2.0/24|"              \
                        "198.51.100.0/24|203.0.113.0/24|240.0.0.0/4|::|::ffff:0:0/96|"             \
                        "2001:db8::/32|2001:10::/28"
/* All special-purpose blocks of RFC 6890. go-sockaddr calls them private, and extends the block
 * 2001::/23 to 2001::/16. */
#define NETWORKS_SPECIAL                                                                           \
    NETWORKS_UNFORWARDABLE "|10.0.0.0/8|100.64.0.0/10|172.16.0.0/12|192.88.99.0/24|"               \
                           "192.168.0.0/16|198.18.0.0/15|64:ff9b::/96|100::/64|2001::/16|"         \
                           "2002::/16|fc00::/7"

static const struct {
    const char *number, *networks;
} rfcs[] = {
    {"1112", "224.0.0.0/4"},
    {"1122", "0.0.0.0/8|127.0.0.0/8"},
    {"1918", "10.0.0.0/8|172.16.0.0/12|192.168.0.0/16"},
    {"2544", "198.18.0.0/15"},
    {"3056", "2002::/16"},
    {"3849", "2001:db8::/32"},
    {"3927", "169.254.0.0/16"},
    {"4193", "fc00::/7"},
    {"5737", "192.0.2.0/24|198.51.100.0/24|203.0.113.0/24"},
    {"6598", "100.64.0.0/10"},
    {"6890", NETWORKS_SPECIAL},
};

/* An address has a flag if its interface has `bit`, or if it is in `networks` (or with `outside`,
 * is not in them). */
static const struct {
    const char *name, *networks;
    unsigned bit;
    bool outside;
} flags[] = {
    {"up", NULL, IFF_UP, false},
    {"broadcast", NULL, IFF_BROADCAST, false},
    {"loopback", NETWORKS_LOOPBACK, IFF_LOOPBACK, false},
    {"point-to-point", NULL, IFF_POINTOPOINT, false},
    {"multicast", NETWORKS_MULTICAST, IFF_MULTICAST, false},
    {"forwardable", NETWORKS_UNFORWARDABLE, 0, true},
    {"global unicast",
     NETWORKS_LINK_LOCAL "|" NETWORKS_LOOPBACK "|" NETWORKS_MULTICAST "|" NETWORKS_UNSPECIFIED, 0,
     true},
    {"link-local unicast", NETWORKS_LINK_LOCAL, 0, false},
    {"link-local multicast", "224.0.0.0/24|ff02::/16", 0, false},
    {"interface-local multicast", "ff01::/16", 0, false},
    {"unspecified", NETWORKS_UNSPECIFIED, 0, false},
};

/* --- this machine --- */

/* Finds the interface of the default IPv4 route. `out` is empty if there is none. */
static void default_interface(char out[IF_NAMESIZE])
{
    FILE *routes = fopen("/proc/net/route", "re");
    char line[256];
    char name[IF_NAMESIZE];
    unsigned long network, mask;

    out[0] = '\0';
    while (routes != NULL && out[0] == '\0' && fgets(line, sizeof(line), routes) != NULL) {
        if (sscanf(line, "%15s %lx %*s %*s %*s %*s %*s %lx", name, &network, &mask) == 3 &&
            network == 0 && mask == 0) {
            memcpy(out, name, sizeof(name));
        }
    }
    if (routes != NULL) {
        (void)fclose(routes); /* The file was only read. */
    }
}

static const uint8_t *address_bytes(const struct sockaddr *address, int family)
{
    return (const uint8_t *)address + (family == AF_INET
                                           ? offsetof(struct sockaddr_in, sin_addr)
                                           : offsetof(struct sockaddr_in6, sin6_addr));
}

/* Appends the addresses of the interface `name` to `items`. */
static void read_interface(const struct ifaddrs *entries, const char *name, bool is_default,
                           struct buffer *items)
{
    for (const struct ifaddrs *entry = entries; entry != NULL; entry = entry->ifa_next) {
        const int family = entry->ifa_addr != NULL ? entry->ifa_addr->sa_family : AF_UNSPEC;
        struct interface item = {.flags = entry->ifa_flags, .is_default = is_default};

        /* An address with a label such as "eth0:1" belongs to eth0. */
        (void)snprintf(item.name, sizeof(item.name), "%.*s", (int)strcspn(entry->ifa_name, ":"),
                       entry->ifa_name);
        if ((family != AF_INET && family != AF_INET6) || entry->ifa_netmask == NULL ||
            strcmp(item.name, name) != 0) {
            continue;
        }
        item.address.ip_size = family == AF_INET ? 4 : 16;
        memcpy(item.address.ip, address_bytes(entry->ifa_addr, family), item.address.ip_size);
        for (size_t i = 0; i < item.address.ip_size; i++) {
            item.address.bits +=
                (uint8_t)__builtin_popcount(address_bytes(entry->ifa_netmask, family)[i]);
        }
        buffer_append(items, &item, sizeof(item));
    }
}

/* Sets `is_temporary` for the addresses in `list`. getifaddrs does not report their flags. */
static void read_ipv6_flags(struct interfaces *list)
{
    FILE *file = fopen("/proc/self/net/if_inet6", "re");
    char line[256], digits[33];
    unsigned bits;

    if (file == NULL) {
        return; /* The kernel has no IPv6. */
    }
    while (fgets(line, sizeof(line), file) != NULL) {
        uint8_t ip[16];

        if (sscanf(line, "%32[0-9a-f] %*x %*x %*x %x", digits, &bits) != 2 ||
            strlen(digits) != 2 * sizeof(ip) ||
            (bits & (IFA_F_TEMPORARY | IFA_F_DEPRECATED)) == 0) {
            continue;
        }
        for (size_t i = 0; i < sizeof(ip); i++) {
            ip[i] = (uint8_t)(slice_hex(digits[2 * i]) * 16 + slice_hex(digits[2 * i + 1]));
        }
        for (size_t i = 0; i < list->count; i++) {
            const struct cidr *address = &list->items[i].address;

            if (address->ip_size == sizeof(ip) && memcmp(address->ip, ip, sizeof(ip)) == 0) {
                list->items[i].is_temporary = true;
            }
        }
    }
    (void)fclose(file); /* The file was only read. */
}

int interfaces_read(struct interfaces *out, struct errmsg *err)
{
    struct if_nameindex *names = if_nameindex();
    struct ifaddrs *entries;
    struct buffer items = {0};
    char route[IF_NAMESIZE];

    *out = (struct interfaces){0};
    if (names == NULL || getifaddrs(&entries) != 0) {
        const int rc = errmsg_set_errno(err, -1, "cannot list the network interfaces");

        if (names != NULL) {
            if_freenameindex(names);
        }
        return rc;
    }
    default_interface(route);
    for (const struct if_nameindex *name = names; name->if_name != NULL; name++) {
        read_interface(entries, name->if_name, strcmp(name->if_name, route) == 0, &items);
    }
    freeifaddrs(entries);
    if_freenameindex(names);
    *out = (struct interfaces){(void *)items.data, items.size / sizeof(struct interface)};
    read_ipv6_flags(out);
    return items.failed ? errmsg_set(err, -1, "out of memory") : 0;
}

/* --- addresses --- */

/* Copies the text up to the next `separator` to `word`, and moves `*rest` behind it. `*rest` is
 * NULL after the last word, and the next call returns false. */
static bool next_word(const char **rest, char separator, char word[INTERFACES_WORD_BYTES])
{
    if (*rest == NULL) {
        return false;
    }
    const char *start = *rest + strspn(*rest, " ");
    const char *end = strchrnul(start, separator);

    *rest = *end == '\0' ? NULL : end + 1;
    while (end > start && end[-1] == ' ') {
        end--;
    }
    (void)snprintf(word, INTERFACES_WORD_BYTES, "%.*s", (int)(end - start), start);
    return true;
}

/* Parses a network, or a single address. */
static bool network_parse(const char *text, struct cidr *out)
{
    char whole[INTERFACES_WORD_BYTES + 4];

    (void)snprintf(whole, sizeof(whole), "%s/%d", text, strchr(text, ':') != NULL ? 128 : 32);
    return cidr_parse(strchr(text, '/') != NULL ? text : whole, out);
}

/* As in go-sockaddr, `network` must contain the whole network of the address. */
static bool network_contains(const struct cidr *network, const struct cidr *address)
{
    return network->bits <= address->bits && cidr_has(network, address->ip, address->ip_size);
}

/* Returns whether the address is in one of `networks`, which is one of the constants above. */
static bool is_in(const char *networks, const struct interface *item)
{
    char word[INTERFACES_WORD_BYTES];
    struct cidr network;

    while (next_word(&networks, '|', word)) {
        if (network_parse(word, &network) &&
            cidr_has(&network, item->address.ip, item->address.ip_size)) {
            return true;
        }
    }
    return false;
}

/* Returns byte `index` of the network mask with `bits` ones. */
static uint8_t mask_byte(unsigned bits, size_t index)
{
    const size_t ones = bits > index * 8 ? bits - index * 8 : 0;

    return (uint8_t)(ones >= 8 ? 0xffU : 0xff00U >> ones);
}

/* Adds `amount` to the bits behind the first `kept_bits`. The sum wraps around within them. */
static void address_add(struct cidr *address, unsigned kept_bits, int64_t amount)
{
    unsigned carry = 0;

    for (size_t position = 0; position < address->ip_size; position++) {
        const size_t i = address->ip_size - 1 - position;
        const uint8_t mask = mask_byte(kept_bits, i);
        const uint8_t extension = amount < 0 ? 0xff : 0;

        carry += address->ip[i];
        carry += position < 8 ? (unsigned)((uint64_t)amount >> (8 * position) & 0xff)
                              : (unsigned)extension;
        address->ip[i] = (uint8_t)((address->ip[i] & mask) | (carry & (uint8_t)~mask));
        carry >>= 8;
    }
}

static void address_mask(struct cidr *address, unsigned bits)
{
    for (size_t i = 0; i < address->ip_size; i++) {
        address->ip[i] &= mask_byte(bits, i);
    }
}

/* Formats the address. With `sized`, the size of its network follows unless that is one host. */
static void address_format(const struct cidr *address, bool sized, char out[INTERFACES_WORD_BYTES])
{
    (void)inet_ntop(address->ip_size == 4 ? AF_INET : AF_INET6, address->ip, out,
                    INTERFACES_WORD_BYTES); /* The buffer is large enough. */
    if (sized && address->bits < address->ip_size * 8) {
        const size_t size = strlen(out);

        (void)snprintf(out + size, INTERFACES_WORD_BYTES - size, "/%u", address->bits);
    }
}

/* --- an agent's own address --- */

const struct interface *interfaces_find(const struct interfaces *list, const char *ip)
{
    struct cidr wanted;

    if (!network_parse(ip, &wanted)) {
        return NULL;
    }
    for (size_t i = 0; i < list->count; i++) {
        const struct cidr *address = &list->items[i].address;

        if (address->ip_size == wanted.ip_size &&
            memcmp(address->ip, wanted.ip, wanted.ip_size) == 0) {
            return &list->items[i];
        }
    }
    return NULL;
}

bool interface_is_global(const struct interface *item)
{
    return (item->flags & IFF_UP) != 0 && !is_in(NETWORKS_LOOPBACK "|" NETWORKS_LINK_LOCAL, item);
}

bool interface_is_stable(const struct interface *item)
{
    return !item->is_temporary && item->address.bits != 128 && !is_in(NETWORKS_LINK_LOCAL, item);
}

static size_t count_common_bytes(const struct cidr *a, const struct cidr *b)
{
    size_t count = 0;

    while (count < a->ip_size && a->ip[count] == b->ip[count]) {
        count++;
    }
    return count;
}

const struct interface *interfaces_prefer_stable(const struct interfaces *list,
                                                 const struct interface *item)
{
    const struct interface *best = item;

    if (interface_is_stable(item)) {
        return item;
    }
    for (size_t i = 0; i < list->count; i++) {
        const struct interface *other = &list->items[i];

        if (!interface_is_stable(other) || other->address.ip_size != item->address.ip_size ||
            strcmp(other->name, item->name) != 0) {
            continue;
        }
        if (best == item || count_common_bytes(&other->address, &item->address) >
                                count_common_bytes(&best->address, &item->address)) {
            best = other;
        }
    }
    return best;
}

/* --- filters --- */

/* The match functions return 1 if the address matches, 0 if not, or -1 with `err` set. */
typedef int (*interface_match)(const struct interface *item, const char *pattern,
                               struct errmsg *err);

static int match_text(const char *text, const char *pattern, struct errmsg *err)
{
    struct regex *regex = regex_new(slice_from_text(pattern), err);
    const int rc = regex == NULL ? -1 : regex_matches(regex, slice_from_text(text));

    regex_free(regex);
    return rc;
}

static int match_name(const struct interface *item, const char *pattern, struct errmsg *err)
{
    return match_text(item->name, pattern, err);
}

static int match_address(const struct interface *item, const char *pattern, struct errmsg *err)
{
    char text[INTERFACES_WORD_BYTES];

    address_format(&item->address, true, text);
    return match_text(text, pattern, err);
}

static int match_network(const struct interface *item, const char *pattern, struct errmsg *err)
{
    struct cidr network;

    return network_parse(pattern, &network)
               ? network_contains(&network, &item->address)
               : errmsg_set(err, -1, "invalid network \"%s\"", pattern);
}

static int match_rfc(const struct interface *item, const char *pattern, struct errmsg *err)
{
    for (size_t i = 0; i < ARRAY_COUNT(rfcs); i++) {
        if (strcmp(pattern, rfcs[i].number) == 0) {
            return is_in(rfcs[i].networks, item);
        }
    }
    return errmsg_set(err, -1, "unsupported RFC \"%s\"; select by \"network\" instead", pattern);
}

static int match_size(const struct interface *item, const char *pattern, struct errmsg *err)
{
    char *end;
    const unsigned long bits = strtoul(pattern, &end, 10);

    return end > pattern && *end == '\0' && bits <= 128
               ? item->address.bits == bits
               : errmsg_set(err, -1, "invalid mask size \"%.60s\"", pattern);
}

static int match_type(const struct interface *item, const char *pattern, struct errmsg *err)
{
    char word[INTERFACES_WORD_BYTES];
    bool found = false;

    while (next_word(&pattern, '|', word)) {
        if (strcasecmp(word, "ip") == 0 ||
            strcasecmp(word, item->address.ip_size == 4 ? "ipv4" : "ipv6") == 0) {
            found = true;
        } else if (strcasecmp(word, item->address.ip_size == 4 ? "ipv6" : "ipv4") != 0 &&
                   strcasecmp(word, "unix") != 0) {
            return errmsg_set(err, -1, "unsupported type \"%s\"", word);
        }
    }
    return found;
}

/* As in go-sockaddr, the interface must have all of the listed interface flags, or the address must
 * have any of the listed properties. */
static int match_flags(const struct interface *item, const char *pattern, struct errmsg *err)
{
    const size_t count = ARRAY_COUNT(flags);
    char word[INTERFACES_WORD_BYTES];
    unsigned bits = 0;
    bool found = false;

    while (next_word(&pattern, '|', word)) {
        size_t i = 0;

        while (i < count && strcasecmp(word, flags[i].name) != 0) {
            i++;
        }
        if (i < count) {
            bits |= flags[i].bit;
            found |=
                flags[i].networks != NULL && is_in(flags[i].networks, item) != flags[i].outside;
        } else if (strcasecmp(word, "down") == 0) {
            found |= (item->flags & IFF_UP) == 0;
        } else {
            return errmsg_set(err, -1, "unknown interface flag \"%s\"", word);
        }
    }
    return found || (bits != 0 && (item->flags & bits) == bits);
}

/* Moves the matching addresses among those from `*front` on to that position, and advances it. */
static int move_matches(struct interfaces *list, size_t *front, interface_match match,
                        const char *pattern, struct errmsg *err)
{
    /* Match a placeholder first, so that an invalid pattern fails on every machine. */
    int rc = match(&(struct interface){.address.ip_size = 4}, pattern, err);

    for (size_t i = *front; rc >= 0 && i < list->count; i++) {
        const struct interface item = list->items[i];

        rc = match(&item, pattern, err);
        if (rc > 0) {
            memmove(&list->items[*front + 1], &list->items[*front], (i - *front) * sizeof(item));
            list->items[(*front)++] = item;
        }
    }
    return rc < 0 ? -1 : 0;
}

int interfaces_filter(struct interfaces *list, bool include, const char *selector,
                      const char *pattern, struct errmsg *err)
{
    static const struct {
        const char *name;
        interface_match match;
    } selectors[] = {{"address", match_address}, {"flag", match_flags},      {"flags", match_flags},
                     {"name", match_name},       {"network", match_network}, {"rfc", match_rfc},
                     {"rfcs", match_rfc},        {"size", match_size},       {"type", match_type}};
    interface_match match = NULL;
    char word[INTERFACES_WORD_BYTES];
    size_t matches = 0;
    int rc = 0;

    for (size_t i = 0; i < ARRAY_COUNT(selectors); i++) {
        match = strcasecmp(selector, selectors[i].name) == 0 ? selectors[i].match : match;
    }
    if (match == NULL) {
        return errmsg_set(err, -1, "invalid selector \"%.60s\"", selector);
    }
    if (match == match_network || match == match_rfc) {
        /* The alternatives are in order of preference: the matches of the first come first. */
        for (const char *rest = pattern; rc == 0 && next_word(&rest, '|', word);) {
            rc = move_matches(list, &matches, match, word, err);
        }
    } else {
        rc = move_matches(list, &matches, match, pattern, err);
    }
    const bool by_value = match == match_address || match == match_network ||
                          (match == match_rfc && strstr(pattern, "3927") != NULL) ||
                          (match == match_flags && strcasestr(pattern, "link-local") != NULL);

    if (include) {
        list->count = matches;
        for (size_t i = 0; i < matches; i++) {
            list->items[i].is_wanted |= by_value;
        }
    } else if (matches > 0) {
        list->count -= matches;
        memmove(list->items, list->items + matches, list->count * sizeof(list->items[0]));
    }
    return rc;
}

void interfaces_drop_link_local(struct interfaces *list, bool keeps_ipv4)
{
    size_t kept = 0;

    for (size_t i = 0; i < list->count; i++) {
        const struct interface item = list->items[i];

        if (item.is_wanted || (keeps_ipv4 && item.address.ip_size == 4) ||
            !is_in(NETWORKS_LINK_LOCAL, &item)) {
            list->items[kept++] = item;
        }
    }
    list->count = kept;
}

/* --- order --- */

enum criterion { BY_ADDRESS, BY_DEFAULT, BY_NAME, BY_PORT, BY_PRIVATE, BY_SIZE, BY_TYPE, BY_COUNT };

struct order {
    enum criterion by;
    bool descending;
};

static int compare_by(enum criterion by, const struct interface *a, const struct interface *b)
{
    /* Addresses and sizes of different IP versions count as equal. */
    const bool comparable = a->address.ip_size == b->address.ip_size;

    switch (by) {
    case BY_ADDRESS:
        return comparable ? memcmp(a->address.ip, b->address.ip, a->address.ip_size) : 0;
    case BY_DEFAULT:
        return b->is_default - a->is_default;
    case BY_NAME:
        return strcmp(a->name, b->name);
    case BY_PRIVATE:
        return is_in(NETWORKS_SPECIAL, b) - is_in(NETWORKS_SPECIAL, a);
    case BY_SIZE:
        return comparable ? a->address.bits - b->address.bits : 0;
    case BY_TYPE:
        return a->address.ip_size - b->address.ip_size;
    case BY_PORT: /* The address of an interface has no port. */
    case BY_COUNT:
        break;
    }
    return 0;
}

static bool precedes(const struct order *orders, size_t count, const struct interface *a,
                     const struct interface *b)
{
    for (size_t i = 0; i < count; i++) {
        const int difference = compare_by(orders[i].by, a, b);

        if (difference != 0) {
            return (difference < 0) != orders[i].descending;
        }
    }
    return false;
}

int interfaces_sort(struct interfaces *list, const char *criteria, struct errmsg *err)
{
    static const char *const names[BY_COUNT] = {"address", "default", "name", "port",
                                                "private", "size",    "type"};
    struct order orders[INTERFACES_CRITERIA_MAX];
    char word[INTERFACES_WORD_BYTES];
    size_t count = 0;

    while (next_word(&criteria, ',', word)) {
        const char *name = word + (word[0] == '+' || word[0] == '-');
        size_t by = 0;

        while (by < BY_COUNT && strcasecmp(name, names[by]) != 0) {
            by++;
        }
        if (by == BY_COUNT || count == INTERFACES_CRITERIA_MAX) {
            return errmsg_set(err, -1, "unknown or surplus sort criterion \"%s\"", word);
        }
        orders[count++] = (struct order){(enum criterion)by, word[0] == '-'};
    }
    /* Use an insertion sort, as Go does for short lists. qsort needs a total order, which addresses
     * of two IP versions do not have. */
    for (size_t i = 1; i < list->count; i++) {
        const struct interface item = list->items[i];
        size_t at = i;

        for (; at > 0 && precedes(orders, count, &item, &list->items[at - 1]); at--) {
            list->items[at] = list->items[at - 1];
        }
        list->items[at] = item;
    }
    return 0;
}

int interfaces_unique(struct interfaces *list, const char *selector, struct errmsg *err)
{
    const bool by_name = strcasecmp(selector, "name") == 0;
    size_t kept = 0;

    if (!by_name && strcasecmp(selector, "address") != 0) {
        return errmsg_set(err, -1, "invalid selector \"%.60s\"", selector);
    }
    for (size_t i = 0; i < list->count; i++) {
        const struct interface item = list->items[i];
        const struct interface *last = &list->items[kept > 0 ? kept - 1 : 0];

        if (kept == 0 ||
            (by_name ? strcmp(last->name, item.name) != 0
                     : memcmp(&last->address, &item.address, sizeof(item.address)) != 0)) {
            list->items[kept++] = item;
        }
    }
    list->count = kept;
    return 0;
}

/* --- arithmetic and attributes --- */

int interfaces_math(struct interfaces *list, const char *operation, const char *operand,
                    struct errmsg *err)
{
    const bool masks = strcasecmp(operation, "mask") == 0;
    const bool in_network = strcasecmp(operation, "network") == 0;
    char *end;

    errno = 0;
    const int64_t number = strtoll(operand, &end, 10);

    if (!masks && !in_network && strcasecmp(operation, "address") != 0) {
        return errmsg_set(err, -1, "unsupported operation \"%.60s\"", operation);
    }
    if (end == operand || *end != '\0' || errno != 0 ||
        (masks ? number < 0 || number > 128 : operand[0] != '+' && operand[0] != '-')) {
        return errmsg_set(err, -1, "\"%.60s\" is not %s", operand,
                          masks ? "a mask size" : "a number with a sign");
    }
    for (size_t i = 0; i < list->count; i++) {
        struct cidr *address = &list->items[i].address;

        if (masks) {
            address_mask(address, (unsigned)number);
            address->bits = number < address->bits ? (uint8_t)number : address->bits;
        } else if (in_network) {
            address_mask(address, address->bits);
            address_add(address, address->bits, number);
        } else {
            address_add(address, 0, number);
        }
    }
    return 0;
}

/* Computes an attribute that is an address. Returns false if `attribute` is not one of these. */
static bool address_derive(struct cidr *address, const char *attribute)
{
    /* In IPv4, the first and last address of a network with more than two are not for hosts. */
    const int reserved = address->ip_size == 4 && address->bits < 31;
    const struct {
        const char *name;
        int offset;
    } offsets[] = {{"network", 0},
                   {"broadcast", -1},
                   {"first_usable", reserved},
                   {"last_usable", -1 - reserved}};

    for (size_t i = 0; i < ARRAY_COUNT(offsets); i++) {
        if (strcasecmp(attribute, offsets[i].name) == 0) {
            address_mask(address, address->bits);
            address_add(address, address->bits, offsets[i].offset);
            return true;
        }
    }
    if (strcasecmp(attribute, "netmask") == 0) {
        memset(address->ip, 0xff, sizeof(address->ip));
        address_mask(address, address->bits);
        return true;
    }
    return strcasecmp(attribute, "address") == 0 || strcasecmp(attribute, "host") == 0;
}

int interface_put(const struct interface *interface, const char *attribute, struct buffer *out,
                  struct errmsg *err)
{
    const bool sized = strcasecmp(attribute, "string") == 0;
    struct cidr address = interface->address;
    char text[INTERFACES_WORD_BYTES];

    if (strcasecmp(attribute, "name") == 0) {
        buffer_append_text(out, interface->name);
    } else if (strcasecmp(attribute, "type") == 0) {
        buffer_append_text(out, address.ip_size == 4 ? "IPv4" : "IPv6");
    } else if (strcasecmp(attribute, "mask_bits") == 0) {
        buffer_printf(out, "%u", address.bits);
    } else if (sized || address_derive(&address, attribute)) {
        address_format(&address, sized, text);
        buffer_append_text(out, text);
    } else {
        return errmsg_set(err, -1, "unsupported attribute \"%.60s\"", attribute);
    }
    return 0;
}
