#ifndef SERVER_CONFIG_METADATA_H
#define SERVER_CONFIG_METADATA_H

/* Consul's rules for the metadata of nodes and services. */

#include <jansson.h>
#include <stdbool.h>

#include "kv/util/errmsg.h"

enum {
    /* The maximum number of metadata pairs on a node or service. */
    METADATA_PAIRS_MAX = 64,
    /* The maximum length of a metadata key. */
    METADATA_KEY_BYTES_MAX = 128,
    /* The maximum length of a metadata value. */
    METADATA_VALUE_BYTES_MAX = 512,
};

/* Returns whether `object`, a JSON object of strings or NULL, is valid metadata. If it is not,
 * `err` receives Consul's message for the first invalid pair in key order. */
bool metadata_check(const json_t *object, struct errmsg *err);
/* Like metadata_check, for pairs that select nodes. Their keys may start with "consul-". */
bool metadata_check_filter(const json_t *object, struct errmsg *err);

#endif
