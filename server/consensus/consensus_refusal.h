#ifndef SERVER_CONSENSUS_CONSENSUS_REFUSAL_H
#define SERVER_CONSENSUS_CONSENSUS_REFUSAL_H

/* Decides whether this server accepts a write now. */

#include "server/consensus/consensus.h"

/* Returns the reason why this server must refuse the command, or CONSENSUS_OK. */
enum consensus_error consensus_write_refusal(struct consensus *consensus, struct slice command);

#endif
