#ifndef SERVER_AGENT_MIRROR_MIRROR_PARSE_H
#define SERVER_AGENT_MIRROR_MIRROR_PARSE_H

/* Validates and reads a server's response for a mirror entry, without using the store. */

#include "server/agent/mirror/mirror_store.h"
#include "server/cluster/feed/feed_record.h"

/* Identifies a service or check in the catalog. The names borrow from the response. */
struct mirror_id {
    struct slice node;
    struct slice id;
};

struct mirror_ids {
    struct mirror_id *list; /* Owned; sorted once it is complete. */
    size_t count;
};

/* The service instances and the checks that a response contains. */
struct mirror_contents {
    struct mirror_ids instances;
    struct mirror_ids checks;
};

/* Validates an untrusted response, and lists its contents in the zeroed `out`. Unless `service` is
 * empty, all records must be instances of that service. Returns 0, STORE_ENOMEM, or MIRROR_EINVAL
 * with `err` set. Free `out` with mirror_contents_deinit in every case. */
int mirror_parse(const struct mirror_update *update, struct slice service,
                 struct mirror_contents *out, struct errmsg *err);
/* Frees the lists, and leaves `contents` zeroed. */
void mirror_contents_deinit(struct mirror_contents *contents);
/* Returns true if the list has this service or check. Names are compared without case. */
bool mirror_ids_contain(const struct mirror_ids *ids, struct slice node, struct slice id);

#endif
