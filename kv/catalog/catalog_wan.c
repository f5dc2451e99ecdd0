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

struct catalog_wan_addresses catalog_wan_addresses(struct slice plain, struct strings tagged,
                                                   size_t width)
{
    struct catalog_wan_addresses wan = {
        .v6 = catalog_tagged_address(tagged, width, SLICE_LITERAL("wan_ipv6")),
        .v4 = catalog_tagged_address(tagged, width, SLICE_LITERAL("wan_ipv4")),
        .any = catalog_tagged_address(tagged, width, SLICE_LITERAL("wan"))};

    if (width == 3 && wan.any.size > 0) {
        wan.v6 = slice_equal(wan.v6, plain) ? SLICE_EMPTY : wan.v6;
        wan.v4 = slice_equal(wan.v4, plain) ? SLICE_EMPTY : wan.v4;
    }
    return wan;
}

static struct slice wan_address(struct slice plain, struct strings tagged, size_t width)
{
    const struct catalog_wan_addresses wan = catalog_wan_addresses(plain, tagged, width);
    const struct slice choices[] = {wan.v6, wan.v4, wan.any};

    for (size_t i = 0; i < ARRAY_COUNT(choices); i++) {
        if (choices[i].size > 0) {
            return choices[i];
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
