#ifndef SERVER_API_V1_HARM_H
#define SERVER_API_V1_HARM_H

/* Reads the facts that harm_decide needs, for the endpoints of harm.c and ui_keys.c. */

#include "server/api/v1/v1.h"
#include "server/state/patroni/patroni_harm.h"
#include "server/state/patroni/patroni_read.h"

/* A cluster as one caller may see it. The struct must not be copied. */
struct harm_target {
    struct patroni_key bytes;
    struct slice leader_key; /* points into `bytes` */
    /* As elsewhere in the API, a cluster's state is for those who may read its leader key. The
     * other members are empty unless this flag is set. */
    bool visible;
    struct harm_cluster cluster;
    struct slice holder; /* borrows from the transaction */
};

/* Reads the cluster whose keys have this `prefix`. Returns false if the servers know none. `*out`
 * is filled in either case. */
bool harm_target_read(const struct http_request *request, struct store_txn *txn,
                      struct slice prefix, struct harm_target *out);
/* Adds an object with the members Cluster and Summary to the open array. */
void harm_put(struct buffer *out, const struct harm_target *target, const struct harm *harm);

#endif
