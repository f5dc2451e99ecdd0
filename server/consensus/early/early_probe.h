#ifndef SERVER_CONSENSUS_EARLY_EARLY_PROBE_H
#define SERVER_CONSENSUS_EARLY_EARLY_PROBE_H

/* One prober's evidence about one primary (docs/reference/early-failover.md). Servers and client
 * agents use it alike. It connects to the primary's ports. On the host of a synchronous standby, it
 * also asks Patroni's REST API whether PostgreSQL waits for the standbys. */

#include <uv.h>

#include "server/state/early/early.h"

struct early_probe;
struct tls_context;

struct early_probe_options {
    uv_loop_t *loop;
    /* Returns the TLS context for a REST API that uses HTTPS, or NULL if there is none yet. The
     * context must outlive the probe. */
    struct tls_context *(*tls)(void *context);
    void *context;
};

/* Starts to probe `target`. The arguments are copied. Returns the probe, which the caller ends with
 * early_probe_stop, or NULL if memory runs out. */
struct early_probe *early_probe_start(const struct early_probe_options *options,
                                      const struct early_target *target);
/* Sets what the probe is to do from now on, as enum early_duty bits. */
void early_probe_assign(struct early_probe *probe, unsigned duties);
/* Returns what the probe has found so far, as a report of `prober`. */
struct early_report early_probe_report(const struct early_probe *probe, uint64_t prober);
/* Ends a probe. The event loop frees its memory in the next iteration. Accepts NULL. */
void early_probe_stop(struct early_probe *probe);

#endif
