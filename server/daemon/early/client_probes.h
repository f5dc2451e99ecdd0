#ifndef SERVER_DAEMON_EARLY_CLIENT_PROBES_H
#define SERVER_DAEMON_EARLY_CLIENT_PROBES_H

/* A client agent's part of early failover (docs/reference/early-failover.md). The agents of a
 * primary and of its synchronous standbys probe that primary, and report the result to their
 * server. Each response lists the primaries to probe. An agent sends nothing unless one of its ties
 * has PRIMARY_PROBES. */

#include <uv.h>

#include "server/agent/agent.h"
#include "server/cluster/forward/upstream.h"
#include "server/config/config.h"
#include "server/consensus/early/early_probe.h"

struct client_probe {
    uint64_t target_id;
    unsigned duties; /* enum early_duty bits */
    struct early_probe *probe;
};

/* A zeroed struct means that client_probes_start has not been called. */
struct client_probes {
    struct early_probe_options options;
    struct upstream *upstream;
    const struct config *config;
    uv_timer_t timer;
    bool wanted;
    struct upstream_call *call; /* the report in progress, or NULL */
    uint64_t stamp;             /* from the server's last response; see consensus_exchange_probes */
    struct client_probe probes[EARLY_CLUSTERS_MAX];
    size_t count;
};

/* Prepares `probes`, which must not move. All arguments are borrowed until client_probes_stop. */
void client_probes_start(struct client_probes *probes, uv_loop_t *loop, struct agent *agent,
                         struct upstream *upstream, const struct config *config);
/* Starts or ends the reports, according to the node's `ties` in the encoding of agent_set_ties. */
void client_probes_follow(struct client_probes *probes, struct slice ties);
/* Ends all probes. Call it before the upstream is freed. `probes` must stay valid until the event
 * loop has run once more. Does nothing for a zeroed struct. */
void client_probes_stop(struct client_probes *probes);

#endif
