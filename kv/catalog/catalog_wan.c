/* Chooses the addresses of catalog records for clients in other datacenters. */

#include "kv/catalog/catalog_wan.h"

#include "kv/util/decimal.h"
#include "kv/util/macros.h"

/* Returns the string at `position` in the entry that starts with `tag`, or an empty slice. */
static struct slice tagged_field(struct strings tagged, size_t width, struct slice tag,
                                 size_t position)
{
    struct reader it = strings_begin(tagged);
    struct slice text;
    bool wanted = false;

    for (size_t i = 0; strings_next(&it, &text); i = (i + 1) % width) {
        if (i == 0) {
            wanted = slice_equal(text, tag);
        } else if (wanted && i == position) {
            return text;
        }
    }
    return SLICE_EMPTY;
}

struct slice catalog_tagged_address(struct strings tagged, size_t width, struct slice tag)
{
    return tagged_field(tagged, width, tag, 1);
}

static struct slice wan_address(struct slice plain, struct strings tagged, size_t width)
{
    static const char *const tags[] = {"wan_ipv6", "wan_ipv4", "wan"};

    for (size_t i = 0; i < ARRAY_COUNT(tags); i++) {
        const struct slice address =
            catalog_tagged_address(tagged, width, slice_from_text(tags[i]));

        if (address.size > 0) {
            return address;
        }
    }
    return plain;
}

struct catalog_node catalog_translate_node(const struct catalog_node *node)
{
    struct catalog_node out = *node;

    out.address = wan_address(node->address, node->tagged_addresses, 2);
    return out;
}

struct catalog_service catalog_translate_service(const struct catalog_service *service)
{
    const struct slice digits = tagged_field(service->tagged_addresses, 3, SLICE_LITERAL("wan"), 2);
    struct catalog_service out = *service;
    uint64_t port;

    out.address = wan_address(service->address, service->tagged_addresses, 3);
    if (decimal_parse(digits, UINT16_MAX, &port) && port > 0) {
        out.port = (uint32_t)port;
    }
    return out;
}
