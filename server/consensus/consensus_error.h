#ifndef SERVER_CONSENSUS_CONSENSUS_ERROR_H
#define SERVER_CONSENSUS_CONSENSUS_ERROR_H

/* Converts error texts to the consensus module's error codes. */

#include "server/consensus/consensus.h"

/* Converts an error text from the leader to its error code. Returns CONSENSUS_EREFUSED for an
 * unknown text. */
enum consensus_error consensus_error_from(struct slice text);

#endif
