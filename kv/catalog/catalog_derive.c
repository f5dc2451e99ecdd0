/* The index keys that the store derives from nodes, services, checks and locks. */

#include <arpa/inet.h>

#include "kv/catalog/catalog_subset.h"
#include "kv/catalog/instance_view.h"
#include "kv/util/hash.h"

enum { MEMBER_BYTES_MAX = 2 * CATALOG_NAME_BYTES_MAX + 1 };

bool catalog_is_host_name(struct slice address)
{
    char text[INET_ADDRSTRLEN];
    struct in_addr parsed;

    if (address.size == 0 || memchr(address.data, '.', address.size) == NULL) {
        return false;
    }
    return !slice_copy_text(address, text, sizeof(text)) || inet_pton(AF_INET, text, &parsed) != 1;
}

struct slice catalog_group_key(struct catalog_key *key, struct catalog_group group,
                               struct slice member)
{
    const uint32_t hash = (uint32_t)hash_slice_nocase(HASH_INITIAL, group.name);

    if (member.size > MEMBER_BYTES_MAX) {
        member.size = MEMBER_BYTES_MAX; /* Only a damaged snapshot has such a key. */
    }
    key->size = CATALOG_GROUP_BYTES + member.size;
    key->data[0] = (char)group.kind;
    memcpy(key->data + 1, &hash, sizeof(hash));
    memcpy(key->data + CATALOG_GROUP_BYTES, member.data, member.size);
    return catalog_key_slice(key);
}

static void derive_member(struct buffer *keys, enum catalog_group_kind kind, struct slice name,
                          struct slice member)
{
    struct catalog_key key;

    buffer_put_string(keys, catalog_group_key(&key, (struct catalog_group){kind, name}, member));
}

void catalog_derive(struct buffer *keys, enum store_table table, struct slice key,
                    struct slice value)
{
    struct catalog_node node;
    struct catalog_service service;
    struct catalog_check check;
    struct slice address = SLICE_EMPTY;

    if (table == STORE_SESSION_KEY) {
        catalog_locks_derive(keys, key);
    } else if (table == STORE_NODE && catalog_node_decode(value, &node)) {
        address = node.address;
    } else if (table == STORE_SERVICE && catalog_service_decode(value, &service)) {
        const size_t start = buffer_string_begin(keys);

        buffer_append_slice(keys, CATALOG_TAGS);
        buffer_append_char(keys, '\0');
        buffer_put_string(keys, service.name);
        buffer_put_strings(keys, service.tags);
        if (instance_may_hide_tags(service.tags) && primary_concerns(&service)) {
            buffer_put_string(keys, service.node);
            buffer_put_string(keys, service.id);
        }
        buffer_string_end(keys, start);
        catalog_subset_derive(keys, key, NULL);
        address = service.address;
    } else if (table == STORE_CHECK && catalog_check_decode(value, &check)) {
        if (check.service_name.size > 0) {
            derive_member(keys, CATALOG_GROUP_SERVICE, check.service_name, key);
        }
        catalog_subset_derive(keys, key, &check);
        if (!catalog_check_is_passing(&check)) {
            derive_member(keys, CATALOG_GROUP_STATUS, check.status, key);
        }
    }
    if (catalog_is_host_name(address)) {
        derive_member(keys, CATALOG_GROUP_HOST, SLICE_EMPTY, key);
    }
}
