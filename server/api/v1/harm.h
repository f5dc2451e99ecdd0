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
/* Adds an object with the members Cluster and Summary to the open array, for each effect that the
 * request's body has on the cluster's `key`, or that key's deletion with ?delete. Without `mild`,
 * it adds none if all are mild. */
void harm_put_effects(struct buffer *out, const struct http_request *request, struct store_txn *txn,
                      const struct harm_target *target, struct slice key, bool mild);
/* Returns true if the site's keys show that `key` must never get an earlier value. */
bool harm_forbids_undo(struct store_txn *txn, struct slice key);

#endif
