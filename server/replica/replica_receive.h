#ifndef SERVER_REPLICA_REPLICA_RECEIVE_H
#define SERVER_REPLICA_REPLICA_RECEIVE_H

/* Receives what the other servers send. */

#include "server/replica/peers.h"

struct replica;

/* Returns the callbacks for peers_new, which borrow `replica`. Cannot fail. */
struct peers_handlers replica_receive_handlers(struct replica *replica);

#endif
