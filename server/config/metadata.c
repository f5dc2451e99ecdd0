/* Validates node and service metadata against Consul's rules. */

#include "server/config/metadata.h"

#include <string.h>

#include "kv/util/ascii.h"

/* Returns Consul's message for an invalid pair, or NULL if the pair is valid. */
static const char *metadata_pair_problem(const char *key, size_t value_size, bool reserved)
{
    if (key[0] == '\0') {
        return "Key cannot be blank";
    }
    if (!ascii_is_name(slice_from_text(key), "-_")) {
        return "Key contains invalid characters";
    }
    if (strlen(key) > METADATA_KEY_BYTES_MAX) {
        return "Key is too long (limit: 128 characters)";
    }
    if (!reserved && strncmp(key, "consul-", strlen("consul-")) == 0) {
        return "Key prefix 'consul-' is reserved for internal use";
    }
    if (value_size > METADATA_VALUE_BYTES_MAX) {
        return "Value is too long (limit: 512 characters)";
    }
    return NULL;
}

/* `reserved` allows the keys that only Consul may set. */
static bool metadata_check_keys(const json_t *object, bool reserved, struct errmsg *err)
{
    const char *first = NULL;
    const char *key;
    json_t *value;

    if (json_object_size(object) > METADATA_PAIRS_MAX) {
        /* This is Consul's message, which says "Node metadata" even for a service. */
        return errmsg_fail(err, "Node metadata cannot contain more than %d key/value pairs",
                           METADATA_PAIRS_MAX);
    }
    json_object_foreach((json_t *)(uintptr_t)object, key, value)
    {
        const char *problem = metadata_pair_problem(key, json_string_length(value), reserved);

        if (problem != NULL && (first == NULL || strcmp(key, first) < 0)) {
            first = key;
            /* Truncate the key and the value so that the reason fits in the message. */
            (void)errmsg_set(err, 0, "Couldn't load metadata pair ('%.128s', '%.256s'): %s", key,
                             json_string_value(value), problem);
        }
    }
    return first == NULL;
}

bool metadata_check(const json_t *object, struct errmsg *err)
{
    return metadata_check_keys(object, false, err);
}

bool metadata_check_filter(const json_t *object, struct errmsg *err)
{
    return metadata_check_keys(object, true, err);
}
