#ifndef SERVER_STATE_PATRONI_PATRONI_DIFF_H
#define SERVER_STATE_PATRONI_PATRONI_DIFF_H

/* Compares two values of a cluster's key "config". It allocates memory, so the state machine must
 * not use it. */

#include <jansson.h>

#include "kv/util/slice.h"

/* Returns an object with a member for each setting that differs, or NULL unless both texts are JSON
 * objects. The caller releases it. A member has a name such as "postgresql.parameters.work_mem",
 * and the members "Old" and "New" as far as the setting exists. A list counts as one setting. */
json_t *patroni_diff(struct slice old, struct slice new);

#endif
