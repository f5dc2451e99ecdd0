#ifndef KV_CATALOG_COORDINATE_H
#define KV_CATALOG_COORDINATE_H

/* Vivaldi network coordinates of nodes, as in Consul. The distance between two coordinates
 * estimates the round-trip time between the nodes. server/state/tables/coordinate.h stores them. */

#include <stdbool.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

enum { COORDINATE_DIMENSIONS = 8 };

struct coordinate {
    struct slice node; /* The node's name as registered; borrowed. */
    double vec[COORDINATE_DIMENSIONS];
    double error;
    double adjustment; /* In seconds, like `height` and `vec`. */
    double height;
};

/* Returns true if all components of the coordinate are finite. */
bool coordinate_valid(const struct coordinate *coordinate);
/* Returns the estimated round-trip time in seconds. Source: Coordinate.DistanceTo in
 * hashicorp/serf. */
double coordinate_distance(const struct coordinate *a, const struct coordinate *b);

/* Appends the encoded coordinate to `out`. Sets out->failed if memory runs out. */
void coordinate_encode(struct buffer *out, const struct coordinate *coordinate);
/* Decodes a coordinate. `out` borrows from `bytes`. Returns false if the record is malformed or a
 * component is not finite. */
bool coordinate_decode(struct slice bytes, struct coordinate *out);

#endif
