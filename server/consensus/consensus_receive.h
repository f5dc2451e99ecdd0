#ifndef SERVER_CONSENSUS_CONSENSUS_RECEIVE_H
#define SERVER_CONSENSUS_CONSENSUS_RECEIVE_H

/* Receives what the other servers send. */

#include "server/consensus/peers.h"

struct consensus;

/* Returns the callbacks for peers_new, which borrow `consensus`. Cannot fail. */
struct peers_handlers consensus_receive_handlers(struct consensus *consensus);

#endif
