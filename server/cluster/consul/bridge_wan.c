/* Replaces the addresses in a response with WAN addresses (translate_wan_addrs). In Consul, the
 * agent that asks does this, so the server's reply has the LAN addresses. */

#include <stdlib.h>

#include "kv/util/macros.h"
#include "server/cluster/consul/bridge_internal.h"

/* Sets the member `address` of `record` from the tagged addresses in its member `tagged`. If these
 * are a service's, also sets the member `port`. */
static bool translate_record(json_t *record, const char *address, const char *port,
                             const char *tagged)
{
    /* A later name takes precedence. */
    static const char *const names[] = {"wan", "wan_ipv4", "wan_ipv6"};
    const json_t *addresses = json_object_get(record, tagged);
    json_t *wan_port = json_object_get(json_object_get(addresses, "wan"), "Port");
    const bool ok =
        json_integer_value(wan_port) == 0 || json_object_set(record, port, wan_port) == 0;
    json_t *chosen = NULL;

    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        json_t *entry = json_object_get(addresses, names[i]);
        json_t *wan = json_is_object(entry) ? json_object_get(entry, "Address") : entry;
        /* A copy of a service's own address is only a default (catalog_wan_addresses). */
        const bool copy =
            json_is_object(entry) && json_equal(wan, json_object_get(record, address));

        if (json_string_length(wan) > 0 && !copy) {
            chosen = wan;
        }
    }
    return ok && (chosen == NULL || json_object_set(record, address, chosen) == 0);
}

/* The depth is bounded, because record_to_api_json has written the document. */
static bool translate_all(json_t *value)
{
    bool ok = translate_record(value, "Address", "Port", "TaggedAddresses") &&
              translate_record(value, "ServiceAddress", "ServicePort", "ServiceTaggedAddresses");
    const char *key;
    json_t *item;

    for (size_t i = 0; i < json_array_size(value); i++) {
        ok = ok && translate_all(json_array_get(value, i));
    }
    json_object_foreach(value, key, item)
    {
        ok = ok && translate_all(item);
    }
    return ok;
}

bool bridge_translates(const struct bridge_call *call)
{
    return bridge_header(call, "X-Proconsul-Translate").size > 0;
}

void bridge_translate(struct buffer *json)
{
    json_t *root = json_loadb(json->data, json->size, JSON_DECODE_ANY | JSON_ALLOW_NUL, NULL);
    char *text = root != NULL && translate_all(root)
                     ? json_dumps(root, JSON_COMPACT | JSON_ENCODE_ANY)
                     : NULL;

    buffer_clear(json);
    buffer_append_text(json, text != NULL ? text : "");
    json->failed |= text == NULL;
    free(text);
    json_decref(root);
}
