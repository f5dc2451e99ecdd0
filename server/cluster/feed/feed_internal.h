#ifndef SERVER_CLUSTER_FEED_FEED_INTERNAL_H
#define SERVER_CLUSTER_FEED_FEED_INTERNAL_H

/* Declarations shared by the files of the change feed. */

#include "server/cluster/feed/feed.h"

/* Returns the static format of a kind of topic for DNS mirrors. feed_record_next reads its
 * records. */
const struct feed_format *feed_dns_format(enum feed_kind kind);

/* Frees the reading, and returns a reference to the view of a topic, or NULL if the transaction has
 * failed. If `nodes` is not empty, it lists as strings all nodes that have changed since
 * reading->previous, and only those are read. */
struct feed_view *feed_view_read(struct feed_reading *reading, const struct feed_format *format,
                                 struct slice name, struct slice nodes);

#endif
