#ifndef SERVER_AGENT_AGENT_H
#define SERVER_AGENT_AGENT_H

/* The agent: services and checks that local clients and the configuration registered here. It runs
 * the checks, and keeps the cluster's catalog in line: it sends changes at once, tries again when
 * that fails, and compares everything about every minute. What clients registered survives a
 * restart in data_dir/services and data_dir/checks. The agent registers its own node, too. */

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/config/config.h"
#include "server/state/catalog_write.h"
#include "server/state/command.h"

struct agent;

/* Where agent_catalog's fetch puts what the catalog has under one node: its record, if the node is
 * there, then its services, then its checks, all in one turn of the loop. Records are borrowed for
 * the call. */
struct agent_catalog_reader {
    struct slice token; /* whose rights say what is told; borrowed for the call of fetch */
    void *context;
    void (*on_node)(void *context, const struct catalog_node *node);
    void (*on_service)(void *context, const struct catalog_service *service);
    void (*on_check)(void *context, const struct catalog_check *check);
    /* The last call, and the only one that always comes. `failure`: NULL, or why the answer is not
     * whole. */
    void (*on_done)(void *context, const char *failure);
};

/* `error` is 0 and `result` tells whether the catalog took it, or `error` says why nobody knows;
 * then the agent sends it again later. */
typedef void (*agent_catalog_done)(void *context, int error, const struct command_result *result);

enum { AGENT_PROPOSALS_MAX = 4 }; /* writes to the catalog in flight */

/* The way to the cluster's catalog: a server's own replica, or a server that a client agent asks.
 * All on the loop. Each call is answered exactly once, even after agent_free; what it is given is
 * borrowed for the call. */
struct agent_catalog {
    void *context; /* first argument of all */
    /* `stale`: an answer of any age will do. It may come before the call returns. */
    void (*fetch)(void *context, struct slice node, bool stale,
                  const struct agent_catalog_reader *reader);
    /* The two writes are answered later, never from inside the call; with COMMAND_DENIED if the
     * token lacks a right. */
    void (*send_register)(void *owner, struct slice token,
                          const struct catalog_registration *registration, agent_catalog_done done,
                          void *context);
    /* Takes out a service with its checks, or a check; the other id is empty. */
    void (*send_deregister)(void *owner, struct slice token, struct slice node,
                            struct slice service_id, struct slice check_id, agent_catalog_done done,
                            void *context);
    /* Of the write that has just ended, for the log. */
    const char *(*strerror)(void *context, int error);
};

/* All borrowed until agent_free has returned; the loop must run once more after that. */
struct agent_options {
    uv_loop_t *loop;
    /* Names the node, limits checks, defines services; without data_dir nothing is kept on disk. */
    const struct config *config;
    const char *node_id;
    uint64_t open_files; /* limit for scripts of checks; 0: ours */
    /* enable_agent_tls_for_checks: where the context of HTTPS checks is; else NULL. */
    struct tls_context *const *tls;
    struct agent_catalog catalog;
    /* On the loop: the catalog has what is true of this node now, see agent_settle. May be NULL. */
    void (*on_settled)(void *context);
    void *context;
};

/* Loads what was kept on disk and the configuration's definitions; starts checks and
 * synchronisation. */
int agent_new(const struct agent_options *options, struct agent **out, struct errmsg *err);
void agent_free(struct agent *agent);

/* How many members the cluster has: the more, the rarer are full comparisons, so that the servers'
 * work for them does not grow with it. */
void agent_cluster_size(struct agent *agent, size_t members);

/* The agent was cut off from the catalog, and is not any more: what that has of this node may be
 * long past. Runs all checks and compares everything at once; options.on_settled comes when the
 * catalog has the results. So it is after agent_new. */
void agent_settle(struct agent *agent);
/* Whether on_settled has come since then. */
bool agent_is_settled(const struct agent *agent);

/* The node leaves the cluster, and others take it out of the catalog: the agent writes nothing
 * there any more. */
void agent_retire(struct agent *agent);
/* Somebody else may have changed what the catalog has of this node: the agent compares it soon. */
void agent_catalog_changed(struct agent *agent);
/* There is a new leader, which may not have what was sent to the last one: the same, but not at the
 * same moment as all other agents. */
void agent_leader_changed(struct agent *agent);

/* Replaces the definitions of the last configuration by those of `config` (SIGHUP). Clients'
 * registrations stay, except where the configuration defines the same id. On failure the
 * definitions of options->config hold again: they must be those that were applied last. */
int agent_reload(struct agent *agent, const struct config *config, struct errmsg *err);

/* Appends a line for each service and check of the configuration that an agent would refuse. */
void agent_examine_config(const struct config *config, struct buffer *problems);

/* Errors with a status for HTTP. */
enum agent_error {
    AGENT_OK = 0,
    AGENT_EINVAL = -301,    /* 400 */
    AGENT_EINTERNAL = -302, /* 500 */
    AGENT_ENOTFOUND = -303, /* 404 */
    AGENT_EDENIED = -304,   /* 403 */
};

/* --- what clients ask for --- */

/* Who asks for a change. Where one is taken, NULL stands for the agent itself, which may do all. */
struct agent_client {
    const struct caller *caller;
    struct slice token; /* goes to the catalog with what is registered; empty: the default one */
};

/* `definition` is the parsed body of the request, borrowed. Each returns AGENT_OK or an agent_error
 * with Consul's text in `err`. `replace_checks`: the service's checks that are not in the
 * definition go. */
int agent_service_register(struct agent *agent, const struct agent_client *client,
                           const json_t *definition, bool replace_checks, struct errmsg *err);
int agent_service_deregister(struct agent *agent, const struct agent_client *client,
                             struct slice id, struct errmsg *err);
int agent_check_register(struct agent *agent, const struct agent_client *client,
                         const json_t *definition, struct errmsg *err);
int agent_check_deregister(struct agent *agent, const struct agent_client *client, struct slice id,
                           struct errmsg *err);
/* Whether it is one of the three that clients may name. In configuration files Consul takes any,
 * and some packages write others: the first run of the check sets it right. */
bool agent_status_valid(struct slice status);
int agent_check_update_ttl(struct agent *agent, const struct agent_client *client,
                           struct slice check_id, const char *status, struct slice output,
                           struct errmsg *err);
int agent_service_maintenance(struct agent *agent, const struct agent_client *client,
                              struct slice service_id, bool enable, struct slice reason,
                              struct errmsg *err);
int agent_node_maintenance(struct agent *agent, const struct agent_client *client, bool enable,
                           struct slice reason, struct errmsg *err);

/* --- what is registered --- */

/* Valid until the next change. */
struct agent_service;

/* The next service in order of id; `*position` starts at 0. NULL: there is no other. */
const struct agent_service *agent_service_next(const struct agent *agent, size_t *position);
/* NULL: there is none. */
struct agent_service *agent_service_find(const struct agent *agent, struct slice id);
/* As the catalog has it. */
const struct catalog_service *agent_service_record(const struct agent_service *service);
/* An opaque digest of what clients see of the service. */
uint64_t agent_service_hash(const struct agent_service *service);
/* The same for checks, each as the catalog has it; `*out` borrows from the agent. */
bool agent_check_next(const struct agent *agent, size_t *position, struct catalog_check *out);
/* Whether a service or a check has this id. */
bool agent_has(const struct agent *agent, struct slice id);
/* Our own node, as it should be in the catalog. The buffers hold what the record borrows. */
void agent_sync_node(const struct agent *agent, struct catalog_node *node, struct buffer *tagged,
                     struct buffer *meta);

/* --- requests that wait --- */

/* For a change, or for the catalog to have one. Embedded in the request's state. */
struct agent_waiter {
    /* Called once, when it does not wait any more. */
    void (*on_wake)(struct agent_waiter *waiter);
    uint64_t deadline_ms; /* by uv_now */
    /* The agent's. */
    uint64_t generation; /* the catalog is to have all changes up to this one */
    uint64_t stored;     /* and the disk as many files */
    struct agent_waiter *next, *previous;
    bool waiting;
};

/* Waits for the next change of any service, at most until waiter->deadline_ms. False: the agent
 * stops, and the waiter is not used. */
bool agent_wait(struct agent *agent, struct agent_waiter *waiter);
/* Waits until the catalog has all that was changed here before this call, so that a client which
 * registers a service and then reads the catalog finds it; and until the disk has it, so that it
 * outlives the process. For AGENT_SYNCED_MS_MAX at most, since a registration succeeds without a
 * leader, too. False: there is nothing to wait for, because both have it all, or are known to be
 * out of reach; the waiter is not used. */
bool agent_wait_synced(struct agent *agent, struct agent_waiter *waiter);
/* No effect on one that does not wait. */
void agent_wait_cancel(struct agent_waiter *waiter);
/* Wakes all that wait for a change, on the next turn of the loop. */
void agent_wake_soon(struct agent *agent);

#endif
