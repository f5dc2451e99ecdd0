#ifndef SERVER_DAEMON_SERVER_SERVER_CA_H
#define SERVER_DAEMON_SERVER_SERVER_CA_H

/* A server's background work for auto_encrypt.allow_tls. Every server makes its TLS listeners
 * accept the certificates that the cluster has issued to agents. The leader creates a CA if the
 * cluster has none that can sign for another month. That CA takes over when the present one can no
 * longer sign. */

#include "kv/watch.h"
#include "server/config/config.h"
#include "server/consensus/consensus.h"

/* All pointers are borrowed until server_ca_stop. */
struct server_ca_options {
    uv_loop_t *loop;
    const struct config *config;
    struct consensus *consensus;
    struct watch_table *watches;
    struct consul_ca *present; /* for consul_ca_read */
    void *context;
    /* Makes the TLS listeners trust the CAs in the PEM text `cas`. `change_ms` is the Unix time at
     * which another CA begins to sign, or 0 if none signs. Returns false on failure. */
    bool (*trust)(void *context, struct slice cas, uint64_t change_ms);
};

/* A zeroed struct means that the work has not started, and all functions accept that state. */
struct server_ca {
    struct watch watch;
    struct server_ca_options options;
    uint64_t due_ms; /* when to look at the stored CAs again (uv_now) */
    bool running, watched, proposing;
    bool usable; /* the cluster has a CA that can sign for a long time to come */
};

/* Starts the work, or does nothing without auto_encrypt.allow_tls. `ca` must not move until the
 * consensus module has stopped. */
void server_ca_start(struct server_ca *ca, const struct server_ca_options *options);
/* Does the work that is due, and retries what has failed. Call it about once a second. */
void server_ca_tick(struct server_ca *ca);
/* Stops the work and removes the watch. */
void server_ca_stop(struct server_ca *ca);

#endif
