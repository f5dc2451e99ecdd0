/* The index keys that the store derives from nodes, services and checks. */

#include <arpa/inet.h>

#include "kv/catalog/catalog_subset.h"
#include "kv/catalog/instance_view.h"
#include "kv/util/hash.h"

enum {
    MEMBER_BYTES_MAX = 2 * CATALOG_NAME_BYTES_MAX + 1,
    /* Each key repeats the node's name, so more would cost too much memory and time. */
    META_KEYS_MAX = 8,
};

bool catalog_is_host_name(struct slice address)
{
    char text[INET_ADDRSTRLEN];
    struct in_addr parsed;

    if (address.size == 0 || memchr(address.data, '.', address.size) == NULL) {
        return false;
    }
    return !slice_copy_text(address, text, sizeof(text)) || inet_pton(AF_INET, text, &parsed) != 1;
}

static struct slice group_key(struct catalog_key *key, enum catalog_group_kind kind,
                              uint64_t name_hash, struct slice member)
{
    const uint32_t hash = (uint32_t)name_hash;

    if (member.size > MEMBER_BYTES_MAX) {
        member.size = MEMBER_BYTES_MAX; /* Only a damaged snapshot has such a key. */
    }
    key->size = CATALOG_GROUP_BYTES + member.size;
    key->data[0] = (char)kind;
    memcpy(key->data + 1, &hash, sizeof(hash));
    memcpy(key->data + CATALOG_GROUP_BYTES, member.data, member.size);
    return catalog_key_slice(key);
}

struct slice catalog_group_key(struct catalog_key *key, struct catalog_group group,
                               struct slice member)
{
    return group_key(key, group.kind, hash_slice_nocase(HASH_INITIAL, group.name), member);
}

void catalog_group_derive(struct buffer *keys, struct catalog_group group, struct slice member)
{
    struct catalog_key key;

    buffer_put_string(keys, catalog_group_key(&key, group, member));
}

static void derive_host(struct buffer *keys, struct slice address, struct slice member)
{
    if (catalog_is_host_name(address)) {
        catalog_group_derive(keys, (struct catalog_group){.kind = CATALOG_GROUP_HOST}, member);
    }
}

/* Empty values get no key, because every agent's node has one. */
static void derive_meta(struct buffer *keys, struct strings meta, struct slice node)
{
    const size_t start = keys->size;
    struct reader it = strings_begin(meta);
    struct catalog_key key;
    struct slice name, value;
    size_t count = 0;

    while (count <= META_KEYS_MAX && strings_next(&it, &name) && strings_next(&it, &value)) {
        const uint64_t head = hash_step(hash_slice_nocase(HASH_INITIAL, name), ':');

        if (value.size > 0) {
            buffer_put_string(
                keys, group_key(&key, CATALOG_GROUP_META, hash_slice_nocase(head, value), node));
            count++;
        }
    }
    if (count > META_KEYS_MAX) {
        keys->size = start;
        catalog_group_derive(keys, (struct catalog_group){.kind = CATALOG_GROUP_MUCH_META}, node);
    }
}

void catalog_node_derive(struct buffer *keys, struct slice key, struct slice value)
{
    struct catalog_node node;

    if (catalog_node_decode(value, &node)) {
        derive_meta(keys, node.meta, key);
        derive_host(keys, node.address, key);
    }
}

void catalog_service_derive(struct buffer *keys, struct slice key, struct slice value)
{
    struct catalog_service service;

    if (!catalog_service_decode(value, &service)) {
        return;
    }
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
    derive_host(keys, service.address, key);
}

void catalog_check_derive(struct buffer *keys, struct slice key, struct slice value)
{
    struct catalog_check check;

    if (!catalog_check_decode(value, &check)) {
        return;
    }
    if (check.service_name.size > 0) {
        catalog_group_derive(
            keys, (struct catalog_group){CATALOG_GROUP_SERVICE, check.service_name}, key);
    }
    catalog_subset_derive(keys, key, &check);
    if (!catalog_check_is_passing(&check)) {
        catalog_group_derive(keys, (struct catalog_group){CATALOG_GROUP_STATUS, check.status}, key);
    }
}
