#ifndef SERVER_CLUSTER_FEED_FEED_INTERNAL_H
#define SERVER_CLUSTER_FEED_FEED_INTERNAL_H

/* Declarations shared by the files of the change feed. */

#include "server/cluster/feed/feed.h"

/* The formats for DNS mirrors, by kind. A record is a registration command
 * (state/commands/command.h). */
extern const struct feed_format feed_dns_formats[FEED_KINDS];

/* Builds the view of a topic, like feed_reading_end. If `nodes` is not empty, it lists as strings
 * all nodes that have changed since reading->previous, and only those are read. */
int feed_view_read(struct feed_reading *reading, const struct feed_format *format,
                   struct slice name, struct slice nodes, struct feed_view **out);

#endif
