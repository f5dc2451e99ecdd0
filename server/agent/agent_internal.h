#ifndef SERVER_AGENT_AGENT_INTERNAL_H
#define SERVER_AGENT_AGENT_INTERNAL_H

/* The state and functions that the agent's source files share. All of them are used only on the
 * event loop thread. */

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/queue.h>
#include <uv.h>

#include "kv/catalog/catalog.h"
#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/agent/agent.h"
#include "server/agent/agent_definition.h"
#include "server/agent/agent_store.h"
#include "server/base/deadline.h"
#include "server/net/check/probe.h"
#include "server/net/check/script.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/tables/check_schedule.h"

enum {
    /* Maximum number of services registered with one agent. The essential services and the others
     * are counted separately (agent_service.essential). */
    AGENT_SERVICES_MAX = 4096,
    /* The same for checks. */
    AGENT_CHECKS_MAX = 16384,
    /* Maximum number of checks in a client's registration of a service, which is one step of the
     * event loop. */
    AGENT_REQUEST_CHECKS_MAX = 1024,
    /* Maximum length of a service id, service name or check id. It equals the catalog's
     * CATALOG_NAME_BYTES_MAX. */
    AGENT_ID_BYTES_MAX = 1024,
    /* Maximum number of checks sent in one catalog write together with their service. */
    AGENT_PROPOSAL_OBJECTS_MAX = 64,
    /* Maximum size of those checks. The request must stay within the limit on HTTP bodies. */
    AGENT_PROPOSAL_CHECKS_BYTES_MAX = 256 * 1024,
    AGENT_CHECK_INTERVAL_MS_MIN = 1000,
    AGENT_CHECK_TIMEOUT_MS_DEFAULT = 10 * 1000,
    AGENT_SCRIPT_TIMEOUT_MS_DEFAULT = 30 * 1000,
    /* interval at which an HTTPS check retries while the CA certificates are still being loaded */
    AGENT_TLS_MS = 50,
    AGENT_ALIAS_MS = 1000, /* interval at which an alias check reads another node's checks */
    /* When a Patroni member takes a new role, its service's checks are repeated at this short
     * interval until they pass. */
    AGENT_HURRY_MS = 250,
    /* Maximum time for which a failing check is repeated every AGENT_HURRY_MS after its Patroni
     * member has taken a new role. */
    AGENT_HURRY_MS_MAX = 10 * 1000,
    /* Maximum number of checks that begin a run in one iteration of the event loop. The others wait
     * for the next, so that they cannot delay the requests that the agent relays. */
    AGENT_STARTS_MAX = 32,
    AGENT_ALIAS_STARTS = 8, /* An alias counts as this many, because it reads a whole node. */
    /* Aliases that read the catalog at once. More would starve the agent's other calls. */
    AGENT_ALIAS_READS_MAX = 16,
    /* Maximum number of blocking queries for services or events that one iteration serves. */
    AGENT_WAKES_MAX = 64,
    AGENT_DEREGISTER_MS_MIN = 60 * 1000,
    AGENT_REAP_MS = 30 * 1000,
    /* interval between comparisons of all local records with the catalog, plus or minus 25% */
    AGENT_FULL_SYNC_MS = 60 * 1000,
    /* The largest cluster size at which the agent compares its records with the catalog every
     * AGENT_FULL_SYNC_MS. As in Consul, each doubling of the cluster beyond this size adds
     * AGENT_FULL_SYNC_MS to the interval. */
    AGENT_FULL_SYNC_MEMBERS = 128,
    /* longest random delay before the agent compares its records with the catalog after a leader
     * change */
    AGENT_NEW_LEADER_MS = 3000,
    AGENT_RETRY_MS_MIN = 500,
    /* Upper limit of the backoff after the catalog has rejected a record, before jitter. */
    AGENT_RETRY_MS_MAX = 15 * 1000,
    /* Upper limit of the backoff while the servers are unavailable, before jitter. It bounds how
     * long the catalog stays out of date after an outage. */
    AGENT_OUTAGE_RETRY_MS_MAX = 1000,
    /* If syncing with the catalog makes no progress for this long, the agent treats it as overdue
     * and reports that the catalog may be out of date. Gossip needs several times as long to
     * declare a member failed, so the report comes first. */
    AGENT_OVERDUE_MS = 1000,
    /* After a slow or failed write of a service, the agent assumes for this long that a delayed
     * copy of the write may still reach the catalog and bring back old tags. */
    AGENT_STRAY_WRITE_MS = 60 * 1000,
    AGENT_RESYNC_CHECKS_MS = 5 * 1000, /* how long agent_resync() waits for the checks to run */
    /* Maximum time that the response to a registration waits for the catalog. It is longer than a
     * typical election and shorter than client timeouts (Patroni's is 3.3 s). Consul waits 7 s. */
    AGENT_SYNCED_MS_MAX = 2000,
};

#define AGENT_MAGIC 0x4147454Eu
#define AGENT_CHECK_MAGIC 0x4348454Bu

#define AGENT_NODE_MAINTENANCE_ID "_node_maintenance"
#define AGENT_SERVICE_MAINTENANCE_PREFIX "_service_maintenance:"

enum agent_sync_state {
    /* The next comparison with the catalog decides whether to send the record. */
    AGENT_SYNC_UNKNOWN,
    AGENT_SYNC_DIRTY, /* The record has changed locally and must be sent. */
    AGENT_SYNC_DONE,
};

/* The ACL tokens with which a record is written, in the order in which they are tried. The token of
 * a registration may have been deleted since, and the catalog must still learn of a failure. */
enum agent_token_source {
    AGENT_TOKEN_OWN,     /* the token with which the record was registered */
    AGENT_TOKEN_CLIENT,  /* the token of the last client that changed the record */
    AGENT_TOKEN_SERVICE, /* for a check, the token of its service */
    AGENT_TOKEN_AGENT,   /* acl.tokens.agent */
    AGENT_TOKEN_SOURCES,
};

/* Tracks whether the catalog's record of a service, a check or this node matches the local one. */
struct agent_sync {
    enum agent_sync_state state;
    bool in_flight;
    bool seen; /* The comparison with the catalog that is in progress has found the record there. */
    /* A write of this record has ended since the current comparison with the catalog began, so the
     * data that the comparison reads may be out of date. */
    bool written;
    uint64_t generation; /* sequence number of the latest local change to the record */
    /* sequence number of the record's first local change that the catalog lacks; meaningful only
     * while the record is dirty or being sent */
    uint64_t oldest;
    /* The generation of the first write that has failed since one last completed, or 0. */
    uint64_t failed;
    /* The catalog has, or has had, a record with this id since the agent started. */
    bool listed;
    /* The catalog has denied or rejected the record, and does not have its current version. */
    bool rejected;
    enum agent_token_source token_source; /* the token for the next write */
    /* The token for AGENT_TOKEN_CLIENT, owned by this struct. It is empty for the default token,
     * and NULL if no client has changed the record since it was registered. */
    char *client_token;
};

struct agent_service {
    char *id;
    /* The definition as saved to disk, with "ID" filled in and without checks. */
    json_t *definition;
    struct buffer encoded;         /* encoded catalog record, with zero Raft indexes */
    struct catalog_service record; /* points into `encoded` */
    bool from_config;
    /* The service comes from the configuration, or looks like that of a Patroni member. Other
     * services can neither take its slot in the agent nor delay its writes to the catalog. */
    bool essential;
    /* Set at the start of a reload, and cleared if the new configuration still defines the
     * service. */
    bool stale;
    bool deleted; /* The service is deregistered, but has yet to be removed from the catalog. */
    struct agent_sync sync;

    bool withheld; /* used only within agent_resync_withhold() */

    /* agent_tags.c */
    /* True until the agent knows that the catalog has received the service's last registration.
     * Meanwhile, the agent does not adopt tags from the catalog (EnableTagOverride). */
    bool unconfirmed;
    /* ModifyIndex of the last catalog record whose tags matched the local ones. With
     * EnableTagOverride, the agent adopts tags only from a record with a higher index. */
    uint64_t catalog_index;
    /* hash of the tags that the service had before a registration last changed them */
    uint64_t replaced_tags;
    uint64_t configured_tags; /* hash of the tags in the configuration at its last load */
    /* Until this time, a delayed copy of an earlier write may put the old tags (`replaced_tags`)
     * back in the catalog, so the agent does not adopt those tags. */
    uint64_t stray_until_ms;

    /* agent_primary.c */
    /* Patroni registered the service with an earlier agent of this node. It counts as `deleted`,
     * but stays in the catalog. */
    bool inherited;
    /* Hash of the service's last tag, which is where Patroni puts the member's role. It is 0 once
     * the service is deregistered. */
    uint64_t role;
    /* Set when a client registers a new role. If the service turns out to belong to a Patroni
     * cluster before this time, its checks run at short intervals until they pass or this time is
     * reached. */
    uint64_t role_until_ms;
    /* The member has recently taken the lock, and is assumed to be read-only until this time unless
     * Patroni reports otherwise. */
    uint64_t promoting_until_ms;
    /* What the member's responses have shown while it held the lock. A new registration keeps it.
     */
    enum patroni_readiness readiness;

    /* agent_promotion.c */
    struct agent_promotion *promotion; /* NULL unless the agent is watching a promotion */
    /* While `record` has the primary's tags ahead of Patroni, this is the encoded record that
     * Patroni has registered. It is empty otherwise. */
    struct buffer registered;
};

struct agent_check {
    uint32_t magic;
    struct agent *agent;
    char *id;
    json_t *definition; /* definition with "CheckID", "Name" and "ServiceID" filled in */
    struct agent_check_definition spec;  /* points into `definition` */
    char schedule[CHECK_SCHEDULE_BYTES]; /* what the catalog stores as the check's definition */
    enum agent_check_type type;
    enum probe_status status;
    struct buffer output;
    bool from_config;
    bool essential; /* The check comes from the configuration, or its service is essential. */
    /* Set at the start of a reload, and cleared if the new configuration still defines the
     * check. */
    bool stale;
    bool deleted;
    /* Only the output has changed. The agent sends it to the catalog at output_due_ms. */
    bool output_deferred;
    bool replay_blocked; /* the last result of patroni_check_is_blocked */
    bool replay_late;    /* the last result of patroni_check_is_late */
    bool ran;            /* False while agent_resync() waits for this check to run. */
    bool reported;       /* A client has updated this TTL check since it was registered. */
    /* True if the check has had no result since the agent started. The catalog may still have the
     * result from before the restart. */
    bool awaits_result;
    bool has_result; /* False while `status` is only the initial one. */
    /* The catalog has a status from before the node's failure, so the instance is withheld. */
    bool untrusted;
    bool result_is_old; /* No run that began after the last agent_resync() has set `status`. */
    bool run_is_old;    /* The run in progress began before the last agent_resync(). */
    struct patroni_replay_goal replay_goal;
    uint64_t replay_confirm_ms; /* when to send the output that confirms blocked replay, or 0 */
    struct agent_sync sync;
    uint64_t output_due_ms;
    /* Until this time, the check is repeated every AGENT_HURRY_MS while it fails, because its
     * Patroni member has a new role. */
    uint64_t hurry_until_ms;
    /* when the check became critical; 0 if it is not critical or has had no result */
    uint64_t critical_since_ms;
    uint64_t successes; /* number of consecutive successes */
    uint64_t failures;
    uv_timer_t timer; /* fires when the TTL expires or the next run is due */
    struct deadline deadline;
    struct probe *probe;
    bool needs_tls; /* This HTTP check has requested an https:// URL. */
    struct script *script;
    bool script_ignored; /* The script may have got the signal that stops the agent. */
    bool alias_runs; /* This is a running local alias, which is counted in agent->alias_count. */
    /* an alias check's pending read of another node's checks, or NULL */
    struct agent_alias_fetch *alias_fetch;
    /* The service ID or declared leader key that Patroni's response has last agreed with, or empty.
     * It is saved in data_dir (agent_sender.c). */
    struct buffer matched;
};

/* A catalog write in progress. It may outlive the agent. */
struct agent_proposal;
/* A read of this node's catalog records that is in progress. It may outlive the agent. */
struct agent_fetch;

struct agent {
    uint32_t magic;
    uv_loop_t *loop;
    const struct config *config;
    const char *node_id;
    uint64_t open_files; /* open file limit for scripts, or 0 to inherit this process's */
    struct agent_catalog catalog;
    struct agent_service **services; /* sorted by id */
    size_t service_count;
    struct agent_check **checks; /* sorted by id */
    size_t check_count;
    /* The checks that have a definition, sorted by their service's id and then as `checks`. */
    struct agent_check **by_service;
    size_t by_service_count;
    uint64_t next_generation;
    struct agent_store *store; /* NULL if nothing is saved to disk */
    /* The documents of the saved checks that are not registered yet, by id; NULL without a store.
     * After the start, it has only those whose service may be in a skipped file. */
    json_t *saved_checks;
    bool skipped_files; /* A saved registration could not be read at the start. */
    uint64_t check_update_interval_ms;
    uint64_t output_bytes_max; /* output size limit in bytes, unless a check sets a lower limit */
    bool discard_output;
    struct agent_scripts scripts;
    struct tls_context *tls; /* system CA certificates for HTTPS checks; NULL until loaded */
    struct tls_context *const *own_tls;   /* agent_options.tls */
    struct tls_context *const *check_cas; /* agent_options.check_cas */
    bool uses_own_tls; /* enable_agent_tls_for_checks: checks use `own_tls` instead of `tls` */
    struct agent_tls_work *tls_work; /* the job that is loading the CA certificates, or NULL */
    bool tls_ready;     /* Loading the CA certificates has finished. If it failed, `tls` is NULL. */
    size_t alias_count; /* number of running alias checks that read the agent's own checks */
    size_t alias_reads; /* number of checks that have an alias_fetch */
    /* How much of AGENT_STARTS_MAX the checks have used at the event loop's time `starts_ms`. */
    unsigned starts;
    uint64_t starts_ms;
    /* the local services that are linked to a Patroni cluster, encoded as for agent_set_ties() */
    struct buffer ties;
    struct buffer tie_index; /* the same as an array that is sorted by id; borrows from `ties` */
    bool awaits_ties;        /* see agent_await_ties() */
    struct buffer members;   /* see agent_set_members() */

    uv_timer_t sync_timer;
    uv_timer_t reap_timer;
    uv_timer_t wait_timer;
    bool wakes_soon; /* Wake all of `waiters` when wait_timer next fires. */
    unsigned handles_open;
    bool loaded;          /* agent_load() has read the saved states, so they may be overwritten. */
    bool ignores_scripts; /* see agent_ignore_scripts() */
    bool closing;
    bool leaving; /* The node is leaving, so nothing more is written to the catalog. */

    /* agent_sync.c and agent_proposal.c */
    LIST_HEAD(, agent_proposal) proposals;
    unsigned proposals_in_flight;
    struct agent_sync node;
    bool compared; /* A comparison of all records with the catalog has succeeded at least once. */
    /* The last comparison with the catalog found that this node's serfHealth check was not
     * passing. */
    bool node_failed;
    struct agent_fetch *fetch; /* catalog read in progress, or NULL */
    /* The catalog may have changed since `fetch` began, so another read must follow. */
    bool fetch_again;
    uint64_t full_sync_ms; /* interval between comparisons of all records with the catalog */
    uint64_t full_due_ms;
    uint64_t retry_at_ms;
    uint64_t backoff_ms;
    /* While ACLs deny the node's record: the last delay before sending it again, and otherwise 0.
     */
    uint64_t node_backoff_ms;
    uint64_t node_retry_at_ms; /* when that delay ends, or 0 if none is running */
    /* Until this time, repeated sync failures are logged at debug level instead of as warnings. */
    uint64_t warn_at_ms;
    /* Another comparison with the catalog is needed, because the last one failed or a write has
     * failed since. */
    bool compare_wanted;
    /* The last comparison with the catalog skipped a record that was being written, so another one
     * must follow. */
    bool compare_skipped;
    /* The current comparison with the catalog has already been counted in `repairs`. */
    bool compare_repaired;
    /* number of comparisons that found a catalog record of this node that someone else had added or
     * changed */
    uint64_t repairs;

    struct agent_waiter waiters; /* list head of the requests that wait for a change */
    /* list head of the requests that wait for the catalog and the disk */
    struct agent_waiter sync_waiters;
    struct agent_waiter woken; /* list head of those from `waiters` whose callback has yet to run */
    /* sync_is_late is set when a request has timed out waiting for its change to reach the catalog.
     * Later requests then skip that wait until the catalog responds again. */
    bool sync_is_late;

    /* agent_resync.c */
    void (*on_synced)(void *context);
    void (*on_unsynced)(void *context);
    void *context;
    /* True while the agent is bringing the catalog up to date after startup, a reconnection or a
     * stalled sync. Meanwhile, the catalog's view of this node may be very old. */
    bool resyncing;
    /* A comparison of all records with the catalog has completed since agent_resync(). */
    bool resync_compared;
    bool withholds; /* A check may be `untrusted`. */
    /* After this time, the agent can count as synced even if some checks that agent_resync()
     * started have not finished. */
    uint64_t resync_due_ms;
    /* when the pending sync with the catalog will count as stalled; reset to 0 after any
     * progress */
    uint64_t overdue_ms;
};

/* --- agent.c --- */

/* Copies the settings for checks from the configuration. */
void agent_set_config(struct agent *agent, const struct config *config);
/* Returns a random number below `bound`, or 0 if `bound` is 0. */
uint64_t agent_random(uint64_t bound);

/* --- agent_authorize.c --- */

/* Checks that the client has write permission for the named service, or for this node if `service`
 * is empty. This function and the next three return AGENT_OK, or an agent_error with Consul's
 * message in `err`. */
int agent_authorize_name(const struct agent *agent, const struct agent_client *client,
                         struct slice service, struct errmsg *err);
/* Like agent_authorize_name, for a request that gives only the `id` of a service or a check. The
 * message reveals no other name. */
int agent_authorize_stored(const struct agent *agent, const struct agent_client *client,
                           struct slice service, struct slice id, struct errmsg *err);
/* These functions check that the client may change the service or check with this id. An unknown id
 * gives AGENT_ENOTFOUND, as in Consul 1.11 and later, unless `client` is NULL. */
int agent_authorize_service(const struct agent *agent, const struct agent_client *client,
                            struct slice id, struct errmsg *err);
int agent_authorize_check(const struct agent *agent, const struct agent_client *client,
                          struct slice id, struct errmsg *err);
/* Returns the ACL token to store with a definition. That is the client's token or, if `client` is
 * NULL, the token in the definition. The result is borrowed from the client or the definition. */
struct slice agent_token_given(const struct agent_client *client, const json_t *definition);
/* Returns the token for writing a stored definition to the catalog, or the agent's token if
 * `definition` is NULL. The result is borrowed. */
struct slice agent_token(const struct agent *agent, const json_t *definition, bool from_config);

/* Remembers the token of a client that has been allowed to change a record (AGENT_TOKEN_CLIENT). If
 * the catalog has rejected the record, schedules it to be sent with that token. */
void agent_token_offer(struct agent *agent, struct agent_sync *sync,
                       const struct agent_client *client);
/* Forgets the client's token and starts again at AGENT_TOKEN_OWN. */
void agent_token_reset(struct agent_sync *sync);
/* These functions find the token for writing a service or check. `*token` is borrowed. They return
 * false if `source` has no token that may be used for this write. */
bool agent_service_token(const struct agent *agent, const struct agent_service *service,
                         enum agent_token_source source, struct slice *token);
bool agent_check_token(const struct agent_check *check, enum agent_token_source source,
                       struct slice *token);
/* Selects the next token after the catalog has denied a write of `service` or, if that is NULL, of
 * `check`. Returns false if no other token is left. */
bool agent_token_advance(struct agent *agent, struct agent_service *service,
                         struct agent_check *check);
/* Checks that the client may change the services or checks whose ids differ from `id` only in case.
 * The catalog treats them as the same record. Returns like agent_authorize_name(). */
int agent_authorize_spellings(const struct agent *agent, const struct agent_client *client,
                              bool of_check, struct slice id, struct errmsg *err);

/* --- agent_lists.c --- */

/* Returns the check with this id, or NULL if it does not exist or is marked as deleted. */
struct agent_check *agent_check_find(const struct agent *agent, struct slice id);
/* These functions look up a service or check by id. Unlike agent_service_find() and
 * agent_check_find(), they ignore case, and also return one that is deregistered but not yet
 * removed from the catalog. */
struct agent_service *agent_service_find_any(const struct agent *agent, struct slice id);
struct agent_check *agent_check_find_any(const struct agent *agent, struct slice id);
/* These functions return the "twin" of `id`, or NULL. That is a registered service or check whose
 * id differs from `id` only in case. */
struct agent_service *agent_service_find_twin(const struct agent *agent, struct slice id);
struct agent_check *agent_check_find_twin(const struct agent *agent, struct slice id);
/* These functions return the service or check with this id, and insert an empty one if none exists.
 * An existing entry takes the spelling of `id`, so the caller must have removed any twin. They
 * return NULL if memory runs out. */
struct agent_service *agent_service_obtain(struct agent *agent, struct slice id);
struct agent_check *agent_check_obtain(struct agent *agent, struct slice id);
/* These functions count the essential services or checks, or the others. They include those that
 * have yet to be removed from the catalog. */
size_t agent_count_services(const struct agent *agent, bool essential);
size_t agent_count_checks(const struct agent *agent, bool essential);
/* These functions remove a service or check from the agent's list and free it. A check is freed
 * only after libuv has closed its timer. */
void agent_service_drop(struct agent *agent, struct agent_service *service);
/* Replaces the check's definition. Takes `definition`, into which `spec` points. */
void agent_check_set_definition(struct agent_check *check, json_t *definition,
                                const struct agent_check_definition *spec);

struct agent_checks {
    struct agent_check *const *items;
    size_t count;
};
/* Returns the checks of a service in order of id, including deleted ones, or the node-level checks
 * for an empty `service_id`. The result is valid until a check is defined or dropped. */
struct agent_checks agent_checks_of(const struct agent *agent, struct slice service_id);

void agent_check_drop(struct agent *agent, struct agent_check *check);

/* --- agent_change.c --- */

/* Replaces the service's record and wakes the requests that wait for a change. Takes over the
 * memory of `encoded` and leaves that buffer empty. */
void agent_service_set_record(struct agent *agent, struct agent_service *service,
                              struct buffer *encoded);
/* Builds the check's catalog record, which points into the check and its service. */
void agent_check_record(const struct agent *agent, const struct agent_check *check,
                        struct catalog_check *out);
/* These functions deregister a service or check. They stop the affected checks, delete the saved
 * files and schedule the removal from the catalog. */
void agent_service_remove(struct agent *agent, struct agent_service *service);
void agent_check_remove(struct agent *agent, struct agent_check *check);
/* These functions schedule the removal of a service or check from the catalog. Use them when the
 * catalog lists it for this node but it is not registered with this agent. */
void agent_service_note_foreign(struct agent *agent, struct slice id);
void agent_check_note_foreign(struct agent *agent, struct slice id);

/* --- agent_wait.c --- */

/* Wakes the requests whose changes have reached the catalog and the disk. Call it when a catalog
 * write ends. */
void agent_wake_synced(struct agent *agent);
/* Called when a disk write ends. `context` is the agent. */
void agent_on_stored(void *context);
void agent_on_wait_timer(uv_timer_t *timer);
/* Wakes the agent_wait() waiters whose deadline is at or before `now_ms`. UINT64_MAX wakes all of
 * them. A waiter that starts a new wait from its callback is not woken twice. */
void agent_wake(struct agent *agent, uint64_t now_ms);

/* --- agent_load.c --- */

/* Registers the services and checks in the configuration and in data_dir, when the agent starts. A
 * saved file that cannot be used is logged and left in place. Returns AGENT_EINVAL for an invalid
 * configuration, or AGENT_EINTERNAL if memory runs out. */
int agent_load(struct agent *agent, struct errmsg *err);
/* Registers the checks that have waited for a client to register this service. They replace no
 * other check. Errors are logged. */
void agent_attach_checks(struct agent *agent, struct slice service_id);
/* Saves the status and output of a TTL check to disk, together with the time at which its timer
 * expires. Has no effect on other types of check. */
void agent_check_keep_state(const struct agent_check *check);

/* --- agent_register.c --- */

/* A check to register, and its origin. */
struct agent_check_input {
    struct slice token; /* ACL token to store with the check, from agent_token_given() */
    const json_t *json;
    struct slice id;
    struct slice name;
    struct slice service_id;
    enum agent_check_type type;
    bool from_config;
    bool keep; /* Save the check to disk. */
};
/* Adds or replaces a check whose input has been validated. A replaced check retains its status and
 * output (see tests/conformance/NOTES.md). A twin is removed, unless both checks come from the
 * configuration. The new one is then ignored or renamed, with a warning. */
int agent_check_add(struct agent *agent, const struct agent_check_input *input, struct errmsg *err);
/* Validates input->json, a check that is defined on its own, and fills in the token, ids, name and
 * type of `input`. They borrow from the definition. It does not look for the check's service.
 * Returns AGENT_OK, or an agent_error with Consul's message in `err`. */
int agent_check_validate(struct agent_check_input *input, const struct agent_scripts *scripts,
                         enum agent_origin origin, struct errmsg *err);

/* A service to register, and its origin. */
struct agent_service_input {
    const struct agent_client *client;
    struct slice token;
    struct agent *agent;
    struct agent_scripts scripts; /* which script checks are allowed */
    struct agent_service_definition spec;
    struct slice id;
    struct slice name;
    bool from_config;
    bool keep;
    bool replace_checks;
    bool ignored; /* Set if nothing was registered, because a twin takes precedence. */
    struct errmsg *err;
    /* State used while the service's checks are registered one by one. */
    size_t check_total;
    json_t *check_ids; /* JSON object whose keys are the check ids registered so far */
};
/* Adds or replaces a service with its checks, and fills input->spec. `origin` determines which
 * field names `json` may use. All definitions are validated before anything changes. If one of the
 * agent's limits is reached later, the service may be left without some of its checks. */
int agent_service_add(struct agent_service_input *input, const json_t *json,
                      enum agent_origin origin);
/* Does only the validation of agent_service_add. It needs no agent and no client in `input`. */
int agent_service_validate(struct agent_service_input *input, const json_t *json,
                           enum agent_origin origin);
/* Saves the service to disk, unless it comes from the configuration. Errors are logged. */
void agent_service_keep(struct agent *agent, const struct agent_service *service);
int agent_no_memory(struct errmsg *err);
/* Parses a status name. Any unknown text means critical. */
enum probe_status agent_status_from(struct slice text);
/* Sets `err` to `before`, then `name` quoted as Go quotes strings, then `after`. Returns `code`. */
int agent_refuse(struct errmsg *err, int code, const char *before, struct slice name,
                 const char *after);

/* --- agent_checks.c --- */

/* Starts running a check. Its spec, type and status must already be set. */
void agent_check_start(struct agent_check *check);
/* Lets a TTL check expire after `remaining_ms`, or now if that is 0. It never extends the TTL. */
void agent_check_resume_ttl(struct agent_check *check, uint64_t remaining_ms);
/* Schedules an immediate run of a check that has an interval. No run may be in progress. */
void agent_check_run_now(struct agent_check *check);
/* Runs a check that has an interval now, and then every AGENT_HURRY_MS until it passes or uv_now()
 * reaches `until_ms`. Meanwhile, other results leave its status unchanged. Has no effect on other
 * types of check. */
void agent_check_hurry(struct agent_check *check, uint64_t until_ms);
/* Returns the request that a check over the network makes. It borrows from the check. */
struct probe_spec agent_check_probe_spec(const struct agent_check *check);
/* Stops a check. It can be started again later. */
void agent_check_stop(struct agent_check *check);
/* Sets the check's status and output, and logs a change of status. */
void agent_check_update(struct agent_check *check, enum probe_status status, struct slice output);
/* Returns the maximum size of this check's output, in bytes. */
uint64_t agent_check_output_bytes_max(const struct agent_check *check);
/* Schedules all local alias checks for evaluation. Call it when a service or check changes. */
void agent_check_kick_aliases(struct agent *agent);
/* Deregisters the services that have a check that has been critical for too long. */
void agent_reap(struct agent *agent);

/* --- agent_primary.c --- */

/* Returns whether a service declares a leader key, or has an ID and a last tag like those that
 * Patroni registers. The servers may not have tied it yet, and any client can imitate it. */
bool agent_primary_resembles(const struct catalog_service *service);
/* Call this after a service has been registered together with its checks. It records the service's
 * last tag, which is where Patroni puts the member's role. If the service belongs to a Patroni
 * cluster, its checks run at short intervals until they pass, unless they pass already in the same
 * role. */
void agent_primary_registered(struct agent *agent, struct agent_service *service, bool by_client);
/* Returns whether the service belongs to a Patroni member that is still running, that is, whose
 * member key is locked. Such a service is not deregistered for being critical. */
bool agent_primary_keeps(const struct agent *agent, struct slice service_id);
/* Returns whether the service's Patroni member holds the leader lock, or has shown by a renewal
 * that it has outlived the failure of its node. */
bool agent_primary_vouches(const struct agent *agent, struct slice service_id);
/* Returns whether the servers have tied the service through a member key, and not through its
 * metadata. */
bool agent_primary_is_registered(const struct agent *agent, struct slice service_id);
/* Takes an instance in the catalog that is not registered with this agent. If its member key
 * confirms it, records it as `inherited` and returns true. */
bool agent_primary_inherit(struct agent *agent, const struct catalog_service *theirs);
/* Returns whether a check of an inherited service must stay in the catalog. */
bool agent_primary_keeps_check(const struct agent *agent, const struct catalog_check *theirs);
/* Returns whether a run of `check` that has passed with this output must leave its status as it is,
 * because it would name a PostgreSQL server as the primary that may still be read-only. */
bool agent_primary_is_early(const struct agent_check *check, struct slice output);
/* Returns whether such a run must fail the check instead. Patroni's endpoints for the leader pass
 * because of the lock alone, and the responses show that PostgreSQL is not ready for that role. The
 * service remembers this response, so call the function once for each run that passes. */
bool agent_primary_is_unready(const struct agent_check *check, struct slice output);

/* --- agent_sender.c --- */

/* Returns whether `output`, the result of a request with the check's settings, comes from another
 * Patroni member than the one that the check's service stands for. Remembers a response of the
 * right member (docs/internals/primary-name.md#ties). Borrows `output`. */
bool agent_sender_is_other(struct agent_check *check, struct slice output);
/* Returns whether the output of `check`, which belongs to an instance that Patroni has registered,
 * names another member. Borrows `check`. */
bool agent_sender_was_other(const struct catalog_check *check);
/* Makes the check critical at once, with an output that names the sender of `output`. */
void agent_sender_fail(struct agent_check *check, struct slice output);

/* --- agent_declare.c --- */

/* Creates, changes or removes the automatic tie of the check's service. Call it with each result of
 * a check, before the result is applied. The catalog then gets the tie before the new status. */
void agent_declare_follow(const struct agent_check *check, enum probe_status status,
                          struct slice output);
/* Copies the automatic tie of the record `previous` into `encoded`, the new record of the same
 * service from the configuration. */
void agent_declare_carry_over(const struct catalog_service *previous, struct buffer *encoded);
/* Restores the automatic tie from before the agent's restart, using the catalog's record. */
void agent_declare_recall(struct agent *agent, struct agent_service *service,
                          const struct catalog_service *theirs);
/* Removes the automatic metadata whose checks have been removed or replaced, and gives the default
 * for readers to each service that checks /replica. Call it before any service is sent. */
void agent_declare_review(struct agent *agent);

/* --- agent_promotion.c --- */

/* Starts to watch the promotion of the member that has just taken the leader lock. `declared` means
 * that the service's metadata ties it. Does nothing if a watch is running, if the service has no
 * suitable HTTP check, or if memory runs out. */
void agent_promotion_start(struct agent *agent, struct agent_service *service, bool declared);
/* Ends the watch, if there is one, and restores the tags that Patroni has registered. */
void agent_promotion_abandon(struct agent_service *service);
/* Ends the watch, if there is one, because the service is being replaced or removed. */
void agent_promotion_stop(struct agent_service *service);
/* Returns whether the watch of a promotion sets the check's status instead of its own runs. */
bool agent_promotion_replaces(const struct agent_check *check);

/* --- agent_tls.c --- */

/* Returns whether the CA certificates for HTTPS checks have been loaded. If not, starts loading
 * them on a worker thread. */
bool agent_tls_prepare(struct agent *agent);
/* Returns the context for checks, or NULL if it has not been loaded. */
struct tls_context *agent_tls_current(const struct agent *agent);
void agent_tls_free(struct agent *agent);

/* --- agent_alias.c --- */

/* Updates an alias check from the checks that it follows, which are either local or read from the
 * catalog. */
void agent_alias_evaluate(struct agent_check *check);
/* Returns whether the alias reads the agent's own checks instead of the catalog. */
bool agent_alias_is_local(const struct agent_check *check);
/* Makes a stopped alias check ignore the response to its pending catalog read. */
void agent_alias_forget(struct agent_check *check);

/* --- agent_resync.c --- */

/* Call this with each check of the first comparison. If the agent withheld an instance before its
 * restart, it continues to do so. */
void agent_resync_recall(struct agent *agent, const struct catalog_check *theirs);
/* Returns whether `check_id` is that of a check that agent_resync_withhold() adds. */
bool agent_resync_owns(struct slice check_id);
/* Adds and removes the checks that keep instances with untrusted results out of lookups. Call it
 * before changes are sent. */
void agent_resync_withhold(struct agent *agent);
/* Ends the resync and calls on_synced if the checks have run and the catalog has all local
 * records and results. Returns the time at which to call this function again, or UINT64_MAX if no
 * timer is needed. */
uint64_t agent_resync_tick(struct agent *agent);
/* Checks whether syncing with the catalog has made no progress for AGENT_OVERDUE_MS. If so, marks
 * the agent as not synced, schedules a comparison with the catalog and calls on_unsynced. Returns
 * the time at which to check again, or UINT64_MAX if no timer is needed. */
uint64_t agent_resync_watch(struct agent *agent);

/* --- agent_tags.c --- */

/* Call this before a registration replaces the service's record with `encoded`. It notes that the
 * catalog does not have the registration yet, and remembers the old tags, so that the agent does
 * not adopt them from the catalog again (EnableTagOverride). */
void agent_tags_registered(struct agent_service *service, const struct buffer *encoded);
/* Call it before `encoded`, a record from the configuration, replaces the service's. With
 * EnableTagOverride, a reload is no new registration of the tags unless they were edited. In that
 * case, puts the service's present tags into `encoded`, and returns true. */
bool agent_tags_reloaded(struct agent_service *service, struct buffer *encoded);
/* Records that the catalog has received the service's last registration. */
void agent_tags_confirmed(struct agent *agent, struct agent_service *service);
/* Applies EnableTagOverride: adopts the tags of the catalog's record `theirs` if someone set them
 * after the last registration. Returns false, and changes nothing, if memory runs out. */
bool agent_tags_compare(struct agent *agent, struct agent_service *service,
                        const struct catalog_service *theirs);

/* --- agent_sync.c --- */

/* Schedules pending changes to be sent in the next event loop iteration. */
void agent_sync_kick(struct agent *agent);
/* Records a local change to the service or check that `sync` belongs to: gives the change the next
 * sequence number, and sets the sync state to `state`. */
void agent_sync_note(struct agent *agent, struct agent_sync *sync, enum agent_sync_state state);
/* Returns the number (generation) of the first local change that the catalog lacks, or UINT64_MAX
 * if the catalog has all changes. */
uint64_t agent_sync_oldest(const struct agent *agent);
void agent_sync_on_timer(uv_timer_t *timer);
/* Logs a failure and suspends all writes until the retry delay has passed. */
void agent_sync_failed(struct agent *agent, const char *failure);
/* Logs a failure and doubles the retry delay, up to `limit_ms`. Returns the time of the next
 * attempt. */
uint64_t agent_sync_back_off(struct agent *agent, const char *failure, uint64_t limit_ms);

/* --- agent_proposal.c --- */

/* Sends the changed records, until AGENT_PROPOSALS_MAX writes are in flight. */
void agent_send_changes(struct agent *agent);
/* Ignores the results of the writes in flight. */
void agent_proposals_abandon(struct agent *agent);

/* --- agent_compare.c --- */

/* Starts to read this node's records from the catalog. No comparison may be in progress. */
void agent_compare_start(struct agent *agent);
/* Ignores the rest of the comparison in progress, if there is one. */
void agent_compare_cancel(struct agent *agent);

#endif
