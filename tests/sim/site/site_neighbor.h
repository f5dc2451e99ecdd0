#ifndef TESTS_SIM_SITE_SITE_NEIGHBOR_H
#define TESTS_SIM_SITE_SITE_NEIGHBOR_H

/* What happens to the client agents when their servers are replaced by empty ones. */

/* Stops all servers, and runs an empty cluster at the address of one. No agent that serves Patroni
 * or knows the primary may use it. */
void fault_empty(void);
/* Sends all client agents to the rebuilt servers, as an operator does. Blocks the calling thread.
 */
void send_agents_to_rebuilt_site(void);

#endif
