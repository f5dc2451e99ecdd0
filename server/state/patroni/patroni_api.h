#ifndef SERVER_STATE_PATRONI_PATRONI_API_H
#define SERVER_STATE_PATRONI_PATRONI_API_H

/* Reads the `body` with which Patroni's REST API responds to GET /patroni, /primary and /replica.
 * The status code of these requests follows the leader lock, whereas the body comes from a query to
 * PostgreSQL. The functions accept any bytes, and borrow their arguments. */

#include <stdbool.h>

#include "kv/util/slice.h"

/* Returns true if PostgreSQL has left recovery. Only then does the body have xlog.location. */
bool patroni_api_is_promoted(struct slice body);
/* Returns true if the body reports the role "replica". A standby leader has another role. */
bool patroni_api_is_replica(struct slice body);
/* Returns true if every commit waits for all of `standbys`, the list in a cluster's "sync" key.
 * PostgreSQL must report each of them as "sync", and no replica that could take its place. Patroni
 * must not be paused, because it does not maintain synchronous_standby_names then. */
bool patroni_api_is_fenced(struct slice body, struct slice standbys);

/* Takes the first name from the comma-separated `*standbys`. Returns false if the list is empty. */
bool patroni_standby_next(struct slice *standbys, struct slice *name);

#endif
