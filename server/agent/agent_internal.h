#ifndef SERVER_AGENT_AGENT_INTERNAL_H
#define SERVER_AGENT_AGENT_INTERNAL_H

/* What the agent's files share. All on the loop. */

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "kv/catalog/catalog.h"
#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/agent/agent.h"
#include "server/agent/agent_definition.h"
#include "server/agent/agent_store.h"
#include "server/check/probe.h"
#include "server/check/script.h"

enum {
    AGENT_SERVICES_MAX = 4096,
    AGENT_CHECKS_MAX = 16384,
    AGENT_ID_BYTES_MAX = 1024,       /* CATALOG_NAME_BYTES_MAX: the catalog refuses longer ones */
    AGENT_PROPOSAL_OBJECTS_MAX = 64, /* checks that are written together with their service */
    AGENT_CHECK_INTERVAL_MS_MIN = 1000,
    AGENT_CHECK_TIMEOUT_MS_DEFAULT = 10 * 1000,
    AGENT_SCRIPT_TIMEOUT_MS_DEFAULT = 30 * 1000,
    AGENT_TLS_MS = 50,     /* how often a check looks whether the authorities have been read */
    AGENT_ALIAS_MS = 1000, /* how often an alias reads another node's checks */
    AGENT_DEREGISTER_MS_MIN = 60 * 1000,
    AGENT_REAP_MS = 30 * 1000,
    AGENT_FULL_SYNC_MS = 60 * 1000, /* between full comparisons, plus or minus a quarter */
    AGENT_FULL_SYNC_MEMBERS = 128,  /* Consul's: with twice as many it is longer by as much */
    AGENT_NEW_LEADER_MS = 3000,     /* within which an agent compares with a new leader */
    AGENT_RETRY_MS_MIN = 500,
    AGENT_RETRY_MS_MAX = 15 * 1000,
    AGENT_SETTLE_CHECKS_MS = 5 * 1000, /* how long agent_settle waits for checks to run */
    /* How long the answer to a registration waits for the catalog to have it: longer than a usual
     * election, shorter than the time-outs of clients (Patroni's is 3.3 s). Consul waits 7 s. */
    AGENT_SYNCED_MS_MAX = 2000,
};

#define AGENT_MAGIC 0x4147454Eu
#define AGENT_CHECK_MAGIC 0x4348454Bu

#define AGENT_NODE_MAINTENANCE_ID "_node_maintenance"
#define AGENT_SERVICE_MAINTENANCE_PREFIX "_service_maintenance:"

enum agent_sync_state {
    AGENT_SYNC_UNKNOWN, /* the next full comparison decides whether to send it */
    AGENT_SYNC_DIRTY,   /* changed here: to be sent */
    AGENT_SYNC_DONE,
};

/* How the catalog's record of a service, a check or our node compares with ours. */
struct agent_sync {
    enum agent_sync_state state;
    bool in_flight;
    bool seen;           /* in the catalog, during a comparison */
    uint64_t generation; /* of the last change here */
    uint64_t oldest;     /* of the first change that the catalog lacks, while DIRTY or in flight */
};

struct agent_service {
    char *id;
    json_t *definition;            /* normalised: "ID", no checks; what is kept on disk */
    struct buffer encoded;         /* as the catalog has it, indexes 0 */
    struct catalog_service record; /* borrows from `encoded` */
    bool from_config;
    bool stale;   /* during a reload: the new configuration has not named it yet */
    bool deleted; /* still to be removed from the catalog */
    struct agent_sync sync;
};

struct agent_check {
    uint32_t magic;
    struct agent *agent;
    char *id;
    json_t *definition;                 /* normalised: "CheckID", "Name", "ServiceID" */
    struct agent_check_definition spec; /* borrows from `definition` */
    enum agent_check_type type;
    enum probe_status status;
    struct buffer output;
    bool from_config;
    bool stale; /* during a reload: the new configuration has not named it yet */
    bool deleted;
    bool output_deferred; /* an output-only change waits until output_due_ms */
    bool ran;             /* since agent_settle was called, unless that need not wait for it */
    bool reported;        /* a client has sent an output since the check was registered */
    bool unjudged;        /* no result since the agent started: the catalog may know the last one */
    struct agent_sync sync;
    uint64_t output_due_ms;
    uint64_t critical_since_ms; /* 0: not critical, or never reported */
    uint64_t successes;         /* in a row */
    uint64_t failures;
    uv_timer_t timer; /* TTL, or the next run */
    struct probe *probe;
    struct script *script;
    bool alias_runs;                       /* the check is counted in agent->alias_count */
    struct agent_alias_fetch *alias_fetch; /* a read of the catalog under way, or NULL */
};

/* A write to the catalog under way. It may outlive the agent. */
struct agent_proposal;
/* A read of the catalog's records of our node under way. It may outlive the agent. */
struct agent_fetch;

struct agent {
    uint32_t magic;
    uv_loop_t *loop;
    const struct config *config;
    const char *node_id;
    uint64_t open_files; /* limit for scripts; 0: ours */
    struct agent_catalog catalog;
    struct agent_service **services; /* in order of id */
    size_t service_count, service_capacity;
    struct agent_check **checks; /* in order of id */
    size_t check_count, check_capacity;
    uint64_t next_generation;
    struct agent_store *store; /* NULL: nothing is kept */
    uint64_t check_update_interval_ms;
    uint64_t output_bytes_max; /* of a check, where it has no lower limit itself */
    bool discard_output;
    struct agent_scripts scripts;
    struct tls_context *tls; /* the authorities for HTTPS checks; NULL until they have been read */
    struct tls_context *const *own_tls; /* agent_options.tls: it stands in for them */
    struct agent_tls_work *tls_work;    /* the worker that reads them, or NULL */
    bool tls_ready;                     /* they were read; if that failed, `tls` is NULL */
    size_t alias_count;                 /* how many alias checks run */

    uv_timer_t sync_timer;
    uv_timer_t reap_timer;
    uv_timer_t wait_timer;
    bool wakes_soon; /* whoever waits for a change, when that timer fires */
    unsigned handles_open;
    bool closing;
    bool leaving; /* nothing is written to the catalog any more */

    /* agent_sync.c */
    struct agent_proposal *proposals;
    unsigned proposals_in_flight;
    struct agent_sync node;
    bool compared;             /* a full comparison has succeeded */
    bool node_failed;          /* so the last comparison found: others held our node for failed */
    struct agent_fetch *fetch; /* a read of the catalog under way, or NULL */
    bool fetch_again;          /* the catalog has changed since it began */
    uint64_t full_sync_ms;     /* between full comparisons */
    uint64_t full_due_ms;
    uint64_t retry_at_ms;
    uint64_t backoff_ms;

    struct agent_waiter waiters;      /* requests that wait for a change; list head */
    struct agent_waiter sync_waiters; /* requests that wait for the catalog; list head */
    /* One of them timed out, and since then the catalog has not answered, the disk has not kept
     * anything. */
    bool sync_is_late, store_is_late;

    /* agent_settle.c */
    void (*on_settled)(void *context);
    void *context;
    bool settling;          /* the catalog may have of this node what is long past */
    bool settle_compared;   /* all was compared since then */
    uint64_t settle_due_ms; /* checks that have not run till then are not waited for */
};

/* --- agent.c --- */

/* Takes the settings of checks from the configuration. */
void agent_set_config(struct agent *agent, const struct config *config);
/* A number below `bound` (0 for 0). */
uint64_t agent_random(uint64_t bound);

/* --- agent_rights.c. Each agent_vet_ returns AGENT_OK, or an agent_error with Consul's text --- */

/* Whether the client may write the service of this name; with an empty one, our node. */
int agent_authorize_name(const struct agent *agent, const struct agent_client *client,
                         struct slice service, struct errmsg *err);
/* Whether the client may change what has this id. With ACLs on, an id that nothing has is an error.
 */
int agent_authorize_service(const struct agent *agent, const struct agent_client *client,
                            struct slice id, struct errmsg *err);
int agent_authorize_check(const struct agent *agent, const struct agent_client *client,
                          struct slice id, struct errmsg *err);
/* The token to keep with a definition: the client's; without a client its own. Borrowed from
 * either. */
struct slice agent_token_given(const struct agent_client *client, const json_t *definition);
/* The token with which a kept definition goes to the catalog; for NULL the agent's own. Borrowed.
 */
struct slice agent_token(const struct agent *agent, const json_t *definition, bool from_config);

/* --- agent_lists.c --- */

/* NULL when there is none, or it is deleted. */
struct agent_check *agent_check_find(const struct agent *agent, struct slice id);
/* Deleted ones too. */
struct agent_service *agent_service_find_any(const struct agent *agent, struct slice id);
struct agent_check *agent_check_find_any(const struct agent *agent, struct slice id);
/* Finds it, or inserts an empty one; NULL when out of memory. */
struct agent_service *agent_service_obtain(struct agent *agent, struct slice id);
struct agent_check *agent_check_obtain(struct agent *agent, struct slice id);
/* Takes it out of its list; frees it, a check once libuv has closed its timer. */
void agent_service_drop(struct agent *agent, struct agent_service *service);
void agent_check_drop(struct agent *agent, struct agent_check *check);

/* --- agent_change.c --- */

/* Takes the encoded record, leaves an empty buffer, and wakes the requests that wait for a
 * change. */
void agent_service_set_record(struct agent *agent, struct agent_service *service,
                              struct buffer *encoded);
/* The check as the catalog has it; borrows from the check and its service. */
void agent_check_record(const struct agent *agent, const struct agent_check *check,
                        struct catalog_check *out);
/* Stops it, removes it from disk, and has it removed from the catalog. */
void agent_service_remove(struct agent *agent, struct agent_service *service);
void agent_check_remove(struct agent *agent, struct agent_check *check);
/* The catalog has a service or check of our node that is not registered here: has it removed
 * there. */
void agent_service_note_foreign(struct agent *agent, struct slice id);
void agent_check_note_foreign(struct agent *agent, struct slice id);

/* --- agent_wait.c --- */

/* A write to the catalog has ended: wakes the requests whose changes it has now. */
void agent_wake_synced(struct agent *agent);
/* The same for a write to disk; `host` is the agent. */
void agent_on_stored(void *context);
void agent_on_wait_timer(uv_timer_t *timer);
/* Wakes those that wait for a change and are due at `now_ms`; UINT64_MAX wakes all. One that waits
 * again from its callback is not woken twice. */
void agent_wake(struct agent *agent, uint64_t now_ms);

/* --- agent_load.c --- */

/* Registers what the configuration defines. Stops at the first bad definition, with an error. */
int agent_load_config(struct agent *agent, const struct config *config, struct errmsg *err);
/* Registers a service or check from our disk. Logs and skips a bad one. `host` is the agent. */
void agent_load_service(void *context, const json_t *document);
void agent_load_check(void *context, const json_t *document);
/* Restores the last status that a client sent for a TTL check, unless the TTL is over. */
void agent_load_state(void *context, const json_t *document);
/* Writes to disk what a client sent for a TTL check, and when the TTL ends. */
void agent_check_keep_state(const struct agent_check *check, struct slice output);

/* --- agent_register.c --- */

/* A check to be registered, and where it comes from. */
struct agent_check_input {
    struct slice token; /* agent_token_given's */
    const json_t *json;
    struct slice id;
    struct slice name;
    struct slice service_id;
    enum agent_check_type type;
    bool from_config;
    bool keep; /* write it to disk */
};
/* Adds or replaces a check whose input was validated. A check that was there keeps its last status
 * and output (conformance NOTES). */
int agent_check_add(struct agent *agent, const struct agent_check_input *input, struct errmsg *err);
/* Validates and registers a check from a client, a configuration file or our disk. */
int agent_check_add_json(struct agent *agent, const struct agent_client *client, const json_t *json,
                         enum agent_origin origin, bool from_config, bool keep, struct errmsg *err);

/* A service to be registered, and where it comes from. */
struct agent_service_input {
    const struct agent_client *client;
    struct slice token;
    struct agent *agent;
    struct agent_scripts scripts; /* which ones are allowed */
    struct agent_service_definition spec;
    struct slice id;
    bool from_config;
    bool keep;
    bool replace_checks;
    struct errmsg *err;
    /* State while its checks are registered one by one. */
    size_t check_total;
    size_t check_position;
    json_t *check_ids; /* array of strings */
};
/* Adds or replaces a service with its checks; `origin` says how `json` is spelled. Fills
 * input->spec. Validates all definitions before it changes anything. After an error from one of the
 * agent's own limits the service may exist without some of its checks. */
int agent_service_add(struct agent_service_input *input, const json_t *json,
                      enum agent_origin origin);
/* For agent_definition_visit_checks; `input` is a struct agent_service_input. */
int agent_service_validate_check(void *input, const json_t *json);
int agent_no_memory(struct errmsg *err);
/* The status of this name; critical for any other text. */
enum probe_status agent_status_from(struct slice text);
/* Returns `code`; the text is `before`, the name in quotes as Go writes them, and `after`. */
int agent_refuse(struct errmsg *err, int code, const char *before, struct slice name,
                 const char *after);

/* --- agent_checks.c --- */

/* Begins running the check; its spec, type and status are set. */
void agent_check_start(struct agent_check *check);
/* Has an HTTP, TCP or script check run at once; it must not be running. */
void agent_check_run_now(struct agent_check *check);
/* Stops running it; it may be started again. */
void agent_check_stop(struct agent_check *check);
/* Sets status and output. */
void agent_check_update(struct agent_check *check, enum probe_status status, struct slice output);
/* Largest output of this check. */
uint64_t agent_check_output_bytes_max(const struct agent_check *check);
/* Something changed that alias checks may look at. */
void agent_check_kick_aliases(struct agent *agent);
/* Takes out services whose checks were critical for too long. */
void agent_reap(struct agent *agent);

/* --- agent_tls.c --- */

/* Whether the authorities for HTTPS checks have been read; if not, has a worker read them. */
bool agent_tls_prepare(struct agent *agent);
void agent_tls_free(struct agent *agent);

/* --- agent_alias.c --- */

/* Reads the checks that the alias follows, here or in the catalog, and updates it. */
void agent_alias_evaluate(struct agent_check *check);
/* Whether the alias follows a service of this agent, or our own node. */
bool agent_alias_is_local(const struct agent_check *check);
/* The check is stopped: ignores the catalog's answer when it comes. */
void agent_alias_forget(struct agent_check *check);

/* --- agent_settle.c --- */

/* Looks whether the agent has settled. Returns when to look again if nothing happens. */
uint64_t agent_settle_turn(struct agent *agent);

/* --- agent_sync.c --- */

/* Something changed: the next turn of the loop sends it. */
void agent_sync_kick(struct agent *agent);
/* Notes that the service or check which `sync` belongs to has changed. */
void agent_sync_note(struct agent *agent, struct agent_sync *sync, enum agent_sync_state state);
/* The generation of the first change that the catalog does not have; UINT64_MAX: it has all. */
uint64_t agent_sync_oldest(const struct agent *agent);
void agent_sync_on_timer(uv_timer_t *timer);
void agent_sync_free(struct agent *agent);

#endif
