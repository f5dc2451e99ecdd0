#ifndef SERVER_DAEMON_CLIENT_CONTACT_H
#define SERVER_DAEMON_CLIENT_CONTACT_H

/* What both roles need to stay in contact with the servers, whatever gossip says. */

#include "server/cluster/forward/upstream.h"
#include "server/consensus/consensus.h"
#include "server/daemon/daemon.h"

/* The sources of servers. Each includes those before it. */
enum contact_sources { CONTACT_CONFIRMED, CONTACT_GOSSIP, CONTACT_SAVED };

/* Passes the servers from `sources` to `upstream`, except this member. Cannot fail. */
void contact_set_servers(struct upstream *upstream, const struct membership *membership,
                         enum contact_sources sources);
/* Returns true if gossip shows a live Consul server, and no sign of a Proconsul site. A client
 * agent cannot use such a server. */
bool contact_finds_only_consul(const struct membership *membership);
/* Returns what this agent says about itself in a heartbeat. */
enum consensus_agent_state contact_state(const struct daemon *daemon);
/* Returns true if the agent sends heartbeats. With ACLs, they protect its node from forged gossip.
 * On a database host, their end tells the other agents to ask Patroni. */
bool contact_sends_heartbeats(const struct daemon *daemon);

#endif
