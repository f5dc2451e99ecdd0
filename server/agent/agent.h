#ifndef SERVER_AGENT_AGENT_H
#define SERVER_AGENT_AGENT_H

/* The agent manages the services and checks that are registered on this node, by local clients or
 * in the configuration. It runs the checks and keeps the catalog in sync, including the node's own
 * record. It sends changes immediately and retries failed writes. About once a minute it does a
 * "full comparison" (anti-entropy) of all local records with the catalog.
 *
 * Registrations from clients are saved in data_dir/services and data_dir/checks, so they survive a
 * restart. */

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/config/config.h"
#include "server/state/commands/command.h"
#include "server/state/tables/catalog_write.h"

struct agent;

/* The callbacks through which agent_catalog.fetch delivers the catalog's records for one node. The
 * node record comes first, if the node exists, followed by its services and then its checks. The
 * calls for a large node may span several event loop iterations. Each record is borrowed for its
 * call. */
struct agent_catalog_reader {
    struct slice token; /* ACL token for the read; borrowed for the call to fetch */
    void *context;
    void (*on_node)(void *context, const struct catalog_node *node);
    /* For a service with EnableTagOverride, modify_index is 0 if a snapshot restore wrote the
     * record. The agent then does not adopt the record's tags, which may be old. */
    void (*on_service)(void *context, const struct catalog_service *service);
    void (*on_check)(void *context, const struct catalog_check *check);
    /* Always called, and always last. `failure` is NULL on success, or the reason why the records
     * are incomplete. */
    void (*on_done)(void *context, const char *failure);
};

/* Reports the end of a write to the catalog. If `error` is 0, `result` says whether the catalog
 * accepted the write. Otherwise the outcome is unknown, and the agent retries later. */
typedef void (*agent_catalog_done)(void *context, int error, const struct command_result *result);

enum { AGENT_PROPOSALS_MAX = 4 }; /* Maximum number of an agent's catalog writes in flight. */

/* The agent's interface to the catalog. A server implements it on its own copy of the replicated
 * state. A client agent implements it with requests to a server. All calls and callbacks happen on
 * the event loop. The implementation must run the completion callback of each call exactly once,
 * even after agent_free(). Arguments are borrowed for the call. */
struct agent_catalog {
    void *context; /* passed as the first argument to each function */
    /* Reads the records of `node`. If `stale` is set, data of any age is acceptable. The callbacks
     * in `reader` may run before fetch returns. */
    void (*fetch)(void *context, struct slice node, bool stale,
                  const struct agent_catalog_reader *reader);
    /* Sends an encoded COMMAND_REGISTER or COMMAND_DEREGISTER, and reports an error if its buffer
     * has failed. It never calls `done` before it returns. The result is COMMAND_DENIED if the
     * token lacks a permission, and COMMAND_OUTDATED if the write must be sent again. */
    void (*send)(void *owner, struct slice token, const struct buffer *command,
                 agent_catalog_done done, void *context);
    /* Describes the error of the write that has just ended, for the log. */
    const char *(*strerror)(void *context, int error);
};

/* Options for agent_new(). Everything is borrowed until agent_free() returns. The event loop must
 * run once more after agent_free(). */
struct agent_options {
    uv_loop_t *loop;
    /* Supplies the node's name, the check settings and the service definitions. If it has no
     * data_dir, nothing is saved to disk. */
    const struct config *config;
    const char *node_id;
    uint64_t open_files; /* open file limit for check scripts, or 0 to inherit this process's */
    /* Points to the agent's current TLS context, which checks use if enable_agent_tls_for_checks is
     * set. It may be NULL if that key is never set. */
    struct tls_context *const *tls;
    /* Points to the current context with the CAs of check_ca_file. Either pointer may be NULL. */
    struct tls_context *const *check_cas;
    struct agent_catalog catalog;
    /* Called on the event loop when the catalog has caught up with this node's services and check
     * results, after startup, agent_resync() or on_unsynced. May be NULL. */
    void (*on_synced)(void *context);
    /* Called on the event loop when syncing with the catalog has stalled, so that the catalog's
     * view of this node may be out of date. on_synced follows once the agent has caught up. May be
     * NULL. */
    void (*on_unsynced)(void *context);
    void *context;
};

/* Loads the definitions from the configuration and from data_dir, and starts the checks and the
 * catalog sync. Returns AGENT_OK and stores the agent in `out`; the caller frees it with
 * agent_free(). Returns an agent_error and fills `err` if a configured definition is invalid or
 * data_dir cannot be used. */
int agent_new(const struct agent_options *options, struct agent **out, struct errmsg *err);
/* Returns true and fills `out` if a registration could not be loaded, or cannot be saved. */
bool agent_file_problem(const struct agent *agent, struct errmsg *out);
/* Stops all checks, wakes all waiters and frees the agent without deregistering anything. The event
 * loop must keep running to finish pending disk writes and release the memory. Accepts NULL. */
void agent_free(struct agent *agent);

/* Sets the number of cluster members. The larger the cluster, the less often the agent compares all
 * its records with the catalog. This limits the load on the servers. */
void agent_cluster_size(struct agent *agent, size_t members);

/* Immediately runs all checks and compares all local records with the catalog. Calls
 * options.on_synced once the catalog has the results. Call this function when the node rejoins the
 * cluster after a network partition, because the catalog's view of this node may be very old.
 * agent_new() also calls this function. */
void agent_resync(struct agent *agent);

/* Tells the agent which of its services are "tied", that is, linked to the leader key of a Patroni
 * cluster (kv/catalog/primary.h). The list replaces the previous one and is copied. For each
 * service, `ties` has the service ID as written by buffer_put_string, and the enum primary_flag
 * bits as a u32. Returns false and changes nothing if the list is malformed or memory runs out.
 *
 * The agent then applies rules B and D of docs/internals/primary-name.md to these services. */
bool agent_set_ties(struct agent *agent, struct slice ties);
/* Returns true if the last list that agent_set_ties has accepted is not empty. Accepts NULL. */
bool agent_has_ties(const struct agent *agent);
/* Announces a call of agent_set_ties. Until then, the agent removes no instance that may be tied.
 */
void agent_await_ties(struct agent *agent);
/* Returns true if a service may be tied automatically. The caller must then call agent_set_members
 * every few seconds. */
bool agent_needs_members(const struct agent *agent);
/* Gives the agent the Patroni members of its node, as node_members_list encodes them. The list
 * replaces the previous one and is copied. Returns false and changes nothing if the list is
 * malformed or memory runs out. Rule: docs/internals/primary-name.md#automatic-ties. */
bool agent_set_members(struct agent *agent, struct slice members);
/* Returns a borrowed instance that the agent leaves in the catalog although it has lost the
 * registration, or NULL if there is none. */
const struct catalog_service *agent_first_inherited(const struct agent *agent);

/* Returns the TLS context of HTTPS checks, which is valid until agent_free. Returns NULL while the
 * context is being loaded, which the first call starts, and if loading has failed. */
struct tls_context *agent_check_tls(struct agent *agent);

/* Ignores all further results of script checks. Call it when the process begins to stop, because a
 * service manager may have sent its signal to the scripts too. */
void agent_ignore_scripts(struct agent *agent);

struct agent_release;
/* Waits before a shutdown until no local Patroni is about to release a leader lock. That takes a
 * second if Patroni keeps running, and at most 25 s. `done` is then called once, on the event loop.
 * Scripts that start after that second count again, despite agent_ignore_scripts.
 * Returns NULL if `agent` is NULL, if it checks no holder of a lock, or if memory runs out. */
struct agent_release *agent_release_start(struct agent *agent, void (*done)(void *context),
                                          void *context);
/* Ends and frees a wait. Call it before agent_free, for example from `done`. Accepts NULL. */
void agent_release_stop(struct agent_release *release);

/* Permanently stops all writes to the catalog. Call it when the node leaves the cluster, because
 * the leader then removes the node from the catalog. */
void agent_retire(struct agent *agent);
/* Schedules a comparison of all local records with the catalog as soon as possible. Call it when
 * someone else may have changed this node's records in the catalog. */
void agent_catalog_changed(struct agent *agent);
/* Returns how many of the agent's comparisons with the catalog, since startup, found a record of
 * this node that someone else had added or changed. The agent had to remove or overwrite those
 * records. */
uint64_t agent_repairs(const struct agent *agent);
/* Returns the number of critical checks whose status has not reached the catalog, because the
 * catalog has rejected it or syncing has stalled. Lookups may still return such an instance. */
size_t agent_unreported_checks(const struct agent *agent);
/* Returns the ID of a service or check that the catalog has denied or rejected, or NULL if there is
 * none. Sets `*service` to the name of its service, which is empty for a check of the node. Both
 * are valid until the agent next changes. */
const char *agent_first_rejected(const struct agent *agent, struct slice *service);
/* Finds a check in the configuration that does not run, because its service is not registered.
 * Returns false if there is none. Both IDs are valid until the next reload. */
bool agent_first_waiting(const struct agent *agent, struct slice *check_id,
                         struct slice *service_id);
/* These functions return the used fraction of the limit on services or on checks. It is 1 if a
 * further registration would fail. */
double agent_services_used(const struct agent *agent);
double agent_checks_used(const struct agent *agent);
/* Schedules a comparison of all local records with the catalog, because a new leader may lack
 * writes that were sent to the previous leader. A random delay keeps the agents from all comparing
 * at once. */
void agent_leader_changed(struct agent *agent);

/* Replaces the services and checks of the previous configuration with those of `config` (SIGHUP).
 * The result is that of a restart, but unchanged checks keep running.
 * Registrations from clients remain, unless `config` defines the same id. Returns AGENT_OK, or an
 * agent_error with a message in `err`. On failure the agent restores the definitions from
 * options->config. The caller must therefore leave the previous configuration in options->config
 * until this function returns. */
int agent_reload(struct agent *agent, const struct config *config, struct errmsg *err);

/* Validates the services and checks in `config` without applying them. Appends one line to
 * `problems` for each invalid definition. */
void agent_examine_config(const struct config *config, struct buffer *problems);

/* The agent's error codes. Each corresponds to an HTTP status. */
enum agent_error {
    AGENT_OK = 0,
    AGENT_EINVAL = -301,    /* 400 */
    AGENT_EINTERNAL = -302, /* 500 */
    AGENT_ENOTFOUND = -303, /* 404 */
    AGENT_EDENIED = -304,   /* 403 */
};

/* --- client requests --- */

/* The client that requests a change. Functions that take a client accept NULL to mean the agent
 * itself, which has all permissions. */
struct agent_client {
    const struct caller *caller;
    /* Token used to write the registration to the catalog, or empty for the default token. */
    struct slice token;
};

/* Adds or replaces a service and its checks. `definition` is the parsed request body and is
 * borrowed for the call. If `replace_checks` is set, existing checks of the service that are
 * missing from the definition are removed. Returns AGENT_OK, or AGENT_EINVAL, AGENT_EDENIED or
 * AGENT_EINTERNAL with Consul's message in `err`. */
int agent_service_register(struct agent *agent, const struct agent_client *client,
                           const json_t *definition, bool replace_checks, struct errmsg *err);
/* Removes a service and its checks. Returns AGENT_OK, or AGENT_EDENIED, AGENT_ENOTFOUND or
 * AGENT_EINTERNAL with Consul's message in `err`. */
int agent_service_deregister(struct agent *agent, const struct agent_client *client,
                             struct slice id, struct errmsg *err);
/* Adds or replaces a check. `definition` is the parsed request body and is borrowed for the call. A
 * replaced check retains its status and output. Returns AGENT_OK, or AGENT_EINVAL, AGENT_EDENIED,
 * AGENT_ENOTFOUND or AGENT_EINTERNAL with Consul's message in `err`. */
int agent_check_register(struct agent *agent, const struct agent_client *client,
                         const json_t *definition, struct errmsg *err);
/* Removes a check. Returns AGENT_OK, or AGENT_EDENIED, AGENT_ENOTFOUND or AGENT_EINTERNAL
 * with Consul's message in `err`. */
int agent_check_deregister(struct agent *agent, const struct agent_client *client, struct slice id,
                           struct errmsg *err);
/* Returns whether `status` is "passing", "warning" or "critical", the only values that clients may
 * send. Configuration files may contain any status, because Consul allows that and some packages
 * rely on it. The check's first run then sets a proper status. */
bool agent_status_valid(struct slice status);
/* Sets the status and output of a TTL check and restarts its TTL. `output` is copied and is
 * truncated to the check's limit. Returns AGENT_OK, AGENT_EDENIED, or AGENT_EINTERNAL if there is
 * no such TTL check. Errors put Consul's message in `err`. */
int agent_check_update_ttl(struct agent *agent, const struct agent_client *client,
                           struct slice check_id, const char *status, struct slice output,
                           struct errmsg *err);
/* Turns maintenance mode on or off for a service by adding or removing a critical check. `reason`
 * is copied and may be empty. If maintenance is already on, the old reason is kept. Returns
 * AGENT_OK, or an agent_error with Consul's message in `err`. If the service is unknown, a client
 * without ACL restrictions gets AGENT_ENOTFOUND. */
int agent_service_maintenance(struct agent *agent, const struct agent_client *client,
                              struct slice service_id, bool enable, struct slice reason,
                              struct errmsg *err);
/* Turns maintenance mode on or off for the node by adding or removing a critical check. `reason` is
 * copied and may be empty. The caller must have checked the client's permissions. Returns AGENT_OK,
 * or AGENT_EINTERNAL with a message in `err` if the check cannot be added. */
int agent_node_maintenance(struct agent *agent, const struct agent_client *client, bool enable,
                           struct slice reason, struct errmsg *err);

/* --- registered services and checks --- */

/* A registered service, owned by the agent. A pointer to it is valid only until the next change to
 * the agent's registrations. */
struct agent_service;

/* Iterates over the services in order of id. Set `*position` to 0 before the first call. Returns
 * NULL after the last service. */
const struct agent_service *agent_service_next(const struct agent *agent, size_t *position);
/* Returns the position from which agent_service_next visits `id` and the ids after it. */
size_t agent_service_seek(const struct agent *agent, struct slice id);
/* Returns the service with this id, or NULL if there is none. The agent owns the result. */
struct agent_service *agent_service_find(const struct agent *agent, struct slice id);
/* Returns the service as a catalog record, which is valid as long as `service` is. */
const struct catalog_service *agent_service_record(const struct agent_service *service);
/* Removes from `*tags` those that the service's tie hides, as instance_view_show_tags does. The tie
 * is the last one that the servers have reported. */
void agent_show_tags(const struct agent *agent, struct slice service_id, struct strings *tags,
                     struct buffer *scratch);
/* Returns an opaque hash of the service's record, which clients use to detect changes. */
uint64_t agent_service_hash(const struct agent_service *service);
/* Iterates over the checks in order of id and stores each in `out` as a catalog record. Set
 * `*position` to 0 before the first call. Returns false after the last check. `*out` points into
 * the agent and is valid until the agent next changes. */
bool agent_check_next(const struct agent *agent, size_t *position, struct catalog_check *out);
/* Like agent_service_seek, for agent_check_next. */
size_t agent_check_seek(const struct agent *agent, struct slice id);
/* Like agent_check_next, for the checks that affect `service`, which are its own and those of the
 * node. Set both positions to 0 before the first call. */
bool agent_check_next_of(const struct agent *agent, const struct agent_service *service,
                         size_t positions[2], struct catalog_check *out);
/* Returns whether a registered service or check has this id. */
bool agent_has(const struct agent *agent, struct slice id);
/* Fills `node` with the record that the catalog should have for this node. The record points into
 * the configuration and into `tagged` and `meta`. The caller frees both buffers, and must check
 * their `failed` flags to detect a lack of memory. */
void agent_sync_node(const struct agent *agent, struct catalog_node *node, struct buffer *tagged,
                     struct buffer *meta);

/* --- waiting requests --- */

/* A request that waits, either for a service to change or for the request's own change to reach the
 * catalog. Embed this struct in the request's state. */
struct agent_waiter {
    /* Called once when the wait ends. */
    void (*on_wake)(struct agent_waiter *waiter);
    uint64_t deadline_ms; /* when the wait ends at the latest, in uv_now() time */
    bool is_patronis;     /* The request claims to be Patroni's; see agent_wait_synced. */
    /* The remaining fields are private to the agent. */
    /* The agent numbers its local changes. The request waits until the catalog has all changes up
     * to this number. */
    uint64_t generation;
    /* The request waits until this many disk writes have finished (file_queue_finished()). */
    uint64_t stored;
    struct agent_waiter *next, *previous;
    bool waiting;
    bool brief; /* The deadline is never extended. */
};

/* Waits for the next change to any service, or until waiter->deadline_ms. `waiter` must stay valid
 * until it is woken or cancelled. Returns false without using the waiter if the agent is shutting
 * down. */
bool agent_wait(struct agent *agent, struct agent_waiter *waiter);
/* Waits until all earlier changes have reached both the catalog and the disk. A client that
 * registers a service can then find it in the catalog, and the registration survives a restart. The
 * wait ends after AGENT_SYNCED_MS_MAX without progress on the disk, because registration must also
 * succeed without a leader. Behind a backlog of changes, Patroni waits only for a moment, because
 * its cycle stops meanwhile. `waiter` must stay valid until it is woken or cancelled.
 *
 * Returns false, and never calls on_wake, if there is nothing to wait for. There is no wait for a
 * catalog or a disk that is already up to date or is known to be unavailable. */
bool agent_wait_synced(struct agent *agent, struct agent_waiter *waiter);
/* Call this function when agent_wait_synced has woken `waiter` or has returned false. It returns
 * NULL if the changes are on disk. Otherwise it returns the reason, which is valid until the event
 * loop continues. The changes stay in effect, and the agent keeps trying to save them. */
const char *agent_wait_unsaved(const struct agent *agent, const struct agent_waiter *waiter);
/* Ends a wait without calling on_wake. Has no effect if the waiter is not waiting. */
void agent_wait_cancel(struct agent_waiter *waiter);
/* Wakes all agent_wait() waiters in the next event loop iteration. */
void agent_wake_soon(struct agent *agent);

#endif
