#ifndef SERVER_API_CONSUL_MIGRATE_SERVER_MIGRATION_H
#define SERVER_API_CONSUL_MIGRATE_SERVER_MIGRATION_H

/* A server's part in a migration from Consul. While Consul owns the
 * site's data, the server is in standby and does not serve its own data. None of these functions
 * can fail. */

#include <stdbool.h>
#include <sys/queue.h>

#include "kv/watch.h"
#include "server/api/consul/migrate/admission.h"
#include "server/api/http/http.h"
#include "server/state/commands/migration.h"

enum {
    /* If the switch is not complete this long after the last Consul server has left, it has failed.
     * Requests then no longer wait for it, and stale reads are refused. */
    MIGRATION_HANDOVER_MS = 30 * 1000,
};

/* All pointers are borrowed until server_migration_stop. */
struct server_migration_options {
    uv_loop_t *loop;
    const struct config *config;
    const struct trust *trust;
    const char *spool_dir; /* the directory for temporary files */
    struct store *store;
    struct watch_table *watches;
    struct consensus *consensus;
    struct membership *membership;
    struct admission *admission;
    const struct wan *wan;
    struct http_server *http;
    const bool *stopping; /* Becomes true when the shutdown begins. */
    void *context;
    /* Reports whether the server is in standby. It is called even if that has not changed. */
    void (*set_standby)(void *context, bool standby);
};

/* A zeroed struct has not started. Other modules only read `standby` and `handover`. */
struct server_migration {
    struct server_migration_options options;
    struct migration_record record; /* a copy of the replicated record */
    struct watch watch;             /* keeps `record` current */
    bool outdated;                  /* A store error has prevented an update of `record`. */
    struct {
        bool counted; /* the other fields reflect the current gossip member list */
        bool any, alive;
        uint64_t left_ms; /* when the last of them left, or UINT64_MAX if one has not left */
        char last[GOSSIP_NAME_BYTES_MAX + 1]; /* the name of one that is, or last was, alive */
    } consul;                                 /* the members that are Consul servers */
    bool standby;
    /* The last Consul server has just left as part of a switch. The store holds a copy that is a
     * few seconds old, and the final copy is on its way. */
    bool handover;
    uint64_t handover_end_ms;      /* when the handover expires; 0 while Consul has not left */
    struct final_copy *final_copy; /* owned; NULL unless Consul has just left in a switch */
    uint64_t served_ms; /* the last time at which Consul or Proconsul may have served the site */
    bool stranded; /* The switch has failed, and neither Consul nor Proconsul serves the site. */
    uint64_t switch_end_ms; /* when a handover is no longer possible; 0 outside a switch */
    /* The cluster is in use, although no phase may have been recorded yet. This becomes true once
     * `probation_ms` has passed since `used_ms`. */
    bool established;
    uint64_t used_ms, probation_ms;
    /* The cluster is not established yet, but has sessions with a TTL. They are being renewed or
     * will soon expire. */
    bool in_use;
    bool warned; /* The log says that server_migration_contested is true. */
    uint64_t started_ms;
    /* Until then, a Consul server that a postponed join has found counts like a member. */
    uint64_t postponed_end_ms;
    uint64_t propose_ms; /* earliest time of the next proposal; UINT64_MAX while one is in flight */
    LIST_HEAD(, migration_waiter) waiters; /* requests that wait for the handover to end */
};

/* Starts to watch the replicated migration record. The consensus module, the membership and the
 * HTTP server must be running. */
void server_migration_start(struct server_migration *migration,
                            const struct server_migration_options *options);
/* Brings the state up to date. Call it periodically. */
void server_migration_tick(struct server_migration *migration);
/* Notes that the members of the LAN or WAN pool have changed. */
void server_migration_members_changed(struct server_migration *migration);
/* Returns whether the server is in standby, taking the latest changes of members into account. */
bool server_migration_standby(struct server_migration *migration);
/* Returns whether the server serves its own clients although Consul's agents belong to a Consul
 * server. Call server_migration_standby first. */
bool server_migration_contested(const struct server_migration *migration);
/* Fails the waiting requests and stops watching the record. Safe to call if never started. */
void server_migration_stop(struct server_migration *migration);
/* The callback for http_options.gate, with the struct server_migration as its context. */
bool server_migration_gate(void *context, struct http_request *request);

#endif
