#ifndef SERVER_API_V1_SERVICE_NAMES_H
#define SERVER_API_V1_SERVICE_NAMES_H

/* Collects the distinct service names and tags for /v1/catalog/services, and writes them in
 * order. */

#include "server/api/v1/listing.h"

struct service_names;

/* Returns an empty collection, or NULL when out of memory. */
struct service_names *service_names_new(void);
/* Accepts NULL. */
void service_names_free(struct service_names *names);
/* Copies the name and those of the tags that it lacks. Makes `txn` fail when out of memory, or if
 * the collection exceeds LISTING_ORDER_BYTES_MAX. */
void service_names_add(struct service_names *names, struct store_txn *txn, struct slice name,
                       struct strings tags);
/* Appends the next name and its tags to the listing, as a member of its object. Returns false if
 * none is left. Nothing may be added after the first call. */
bool service_names_put_next(struct service_names *names, struct listing *listing);

#endif
