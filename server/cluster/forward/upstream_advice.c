/* The advice for a request that the servers have not answered. */

#include "server/cluster/forward/upstream_advice.h"

#include <string.h>

#include "server/cluster/forward/upstream.h"

struct upstream_advice upstream_advise(const char *error)
{
    if (error == NULL) {
        return (struct upstream_advice){
            NULL,
            "The agent is running, but gets no response from the servers. Check them and the\n"
            "network. See `proconsul runbook no-server`."};
    }
    if (strstr(error, UPSTREAM_ONLY_CONSUL) != NULL) {
        return (struct upstream_advice){
            "the site's servers run Consul; see docs/how-to/migration.md",
            "Proconsul's client agent cannot use them. Run Consul's agent on this host until "
            "they are migrated."};
    }
    if (strstr(error, UPSTREAM_AWAITS_SITE) != NULL) {
        return (struct upstream_advice){
            "this agent has no servers, because the new site in their place lacks a Patroni "
            "cluster that this host uses",
            "That site could grant a leader lock that is held. Start the former servers, or\n"
            "restore a backup on the new ones. If there is no backup, stop Patroni on all\n"
            "hosts, and run `proconsul join ADDRESS` here. The agent's log names the address\n"
            "and the clusters. See docs/how-to/recovery.md#agents-that-wait."};
    }
    return (struct upstream_advice){
        NULL, "The agent is running, but the request has failed. If it cannot reach the\n"
              "servers, see `proconsul runbook no-server`."};
}
