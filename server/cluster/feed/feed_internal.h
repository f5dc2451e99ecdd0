#ifndef SERVER_CLUSTER_FEED_FEED_INTERNAL_H
#define SERVER_CLUSTER_FEED_FEED_INTERNAL_H

/* Declarations shared by the files of the change feed. */

#include "server/cluster/feed/feed.h"

/* Returns the static format of a kind of topic for DNS mirrors. feed_record_next reads its records.
 * `legacy` is as in struct feed_request. */
const struct feed_format *feed_dns_format(enum feed_kind kind, bool legacy);

/* Builds the view of a topic, like feed_reading_end. If `nodes` is not empty, it lists as strings
 * all nodes that have changed since reading->previous, and only those are read. */
int feed_view_read(struct feed_reading *reading, const struct feed_format *format,
                   struct slice name, struct slice nodes, struct feed_view **out);

#endif
