#ifndef SERVER_REPLICA_REPLICA_ERROR_H
#define SERVER_REPLICA_REPLICA_ERROR_H

/* Converts error texts to the replica's error codes. */

#include "server/replica/replica.h"

/* Converts an error text from the leader to its error code. Returns REPLICA_EREFUSED for an unknown
 * text. */
enum replica_error replica_error_from(struct slice text);

#endif
