#ifndef SERVER_DIAGNOSTICS_PATRONI_PATRONI_INTERNAL_H
#define SERVER_DIAGNOSTICS_PATRONI_PATRONI_INTERNAL_H

/* The evaluation of one Patroni cluster. patroni_cluster.c reads what Patroni reports,
 * patroni_name.c finds out what DNS returns, patroni_severity.c rates the problems,
 * patroni_causes.c relates them, patroni_text.c describes them, and patroni_cache.c keeps the
 * result. */

#include <jansson.h>

#include "kv/catalog/catalog_health.h"
#include "server/diagnostics/patroni/patroni_predict.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/state/patroni/patroni_fence.h"
#include "server/state/patroni/patroni_read.h"

/* Why the rule for the primary's name does not protect a cluster. */
enum patroni_reason {
    REASON_NONE,
    REASON_RULE_OFF,
    REASON_NO_SERVICE,
    REASON_NOT_DECLARED,
    REASON_UNTRUSTED,
    REASON_ADDRESS,
    REASON_NOT_TIED,
    REASON_HOLDER,
    PATRONI_REASONS
};

/* What the catalog has of the service that a member's Patroni registers. */
struct patroni_registration {
    bool listed;    /* The member has an instance, */
    bool unchecked; /* and one of its instances has no check. */
    bool lost;      /* The member runs, and its instance has long been missing or unchecked. */
};

enum { PATRONI_STOPPED_MS = 15 * 60 * 1000 }; /* A planned reboot ends sooner. */

/* A member without a key whose loss does not count yet. */
struct patroni_absence {
    struct slice name;
    uint64_t due_ms; /* the Unix time from which it counts */
};

/* The details of patroni_health.fencing. The arrays are in the order of the facts' reports. */
struct patroni_fence_status {
    uint32_t delay_ms; /* that of the holder's current record, or 0 */
    uint32_t wait_ms;  /* that of a record for which a promotion may be waiting, or 0 */
    bool early;        /* A member would end the lock after delay_ms. */
    bool unlisted[PATRONI_MEMBERS_MAX], silent[PATRONI_MEMBERS_MAX];
    bool excused;      /* The members concerned are all down. */
    bool needed;       /* The state calls for a repair, */
    bool lasting;      /* and has outlasted a restart of a fence. */
    bool misses_early; /* It leaves proconsul.early_failover without effect. */
    char subject[256]; /* the members that its description names */
};

/* The slices borrow from the transaction or from the leader key. */
struct patroni_cluster {
    const struct patroni_view *view;
    struct store_txn *txn;
    struct buffer *out; /* NULL if only `health` is wanted. */
    struct patroni_health *health;
    struct slice leader_key;
    struct slice prefix; /* Empty if the leader key does not end with "/leader". */
    struct slice scope;  /* Patroni's name for the cluster. */
    bool held;
    struct slice holder;         /* The value of the leader key, if it is held. */
    struct slice holder_node;    /* The node of the lock's session. */
    struct slice holder_value;   /* The JSON in the holder's member key, or empty. */
    struct slice holder_failure; /* The output of a check that the holder's instance fails. */
    uint64_t timeline;           /* The last holder's, or 0 if that is unknown. */
    size_t members;              /* The number of members that hold their member key. */
    size_t empty_members;        /* Those among them that have no data directory. */
    bool initialized;            /* The key "initialize" has a system identifier. */
    enum patroni_reason reason;
    struct slice undeclared_node;         /* For REASON_NOT_DECLARED, the node of the instance. */
    struct slice other_node, other_scope; /* For PATRONI_OTHER_CLUSTER: where, and who responds. */
    /* For each problem, the member, instance or cluster that its description names. */
    struct slice subject[PATRONI_PROBLEMS];
    struct patroni_key former; /* The storage of subject[PATRONI_FORMER_PRIMARY]. */
    struct patroni_facts facts;
    struct patroni_registration registrations[PATRONI_MEMBERS_MAX]; /* in the order of `facts` */
    bool registers;       /* A running Patroni has registered an instance. */
    char lost_names[256]; /* the storage of facts.lost */
    struct prediction prediction;
    struct patroni_fence_status fence;
    struct slice successor_check, reader_check; /* the checks that patroni_lookups.c reports */
    struct slice successor_service;             /* the service that it reports as missing */
    bool has_readers;   /* It has an instance that the rule for readers concerns. */
    char late[2][1024]; /* the storage of the subjects of the two warnings about late replicas */
    struct slice late_member[2]; /* a replica that each is about, if possible one that streams */
    struct slice vanished_node;  /* the last node of facts.vanished, if it is known */
    struct patroni_absence absences[PATRONI_HISTORY_MEMBERS];
    size_t absence_count;
};

/* One element of a cluster's Problems. */
struct patroni_item {
    enum patroni_problem problem;
    enum predict_reason reason; /* PREDICT_REASONS unless the problem comes from the prediction */
    const struct patroni_item *cause; /* Another item if this one is its effect, itself, or NULL. */
    struct slice node;                /* the node whose failure would explain it, if any */
};

/* What the journal has shown so far. */
struct patroni_journal {
    json_t *losses; /* maps a cluster's prefix and a member's name to the end of its key */
    json_t *stops;  /* maps a member key to the Unix time in milliseconds of its last shutdown */
    uint64_t after; /* the ID of the last entry that was read */
    uint64_t start_term, start_index; /* where the Raft log ended when this server started */
    bool elected;                     /* There has been an election since. */
    uint64_t restart_index; /* the last of those that followed a restart of all servers, or 0 */
};

struct patroni_cache {
    struct patroni_index *index;
    const struct dns_config *dns_config;
    struct dns_peek *dns; /* It has the settings with which the clusters were evaluated. */
    struct patroni_server server;
    struct patroni_journal journal;
    uint64_t restart_index; /* as in struct patroni_view */
};

/* The status of a cluster for a caller who may read everything. It is also that of any caller who
 * has all of `permissions`. */
struct patroni_result {
    struct patroni_health health;
    bool rendered;            /* The evaluation included the JSON. */
    bool has_permissions;     /* They were small enough to keep. */
    struct slice permissions; /* as in struct patroni_inputs */
    struct slice json;        /* Empty if it was not requested, or is too large to keep. */
    char bytes[];             /* the storage of both slices */
};

/* Catches up with the journal in `txn`, and returns the value for patroni_view.restart_index. */
uint64_t patroni_journal_follow(struct patroni_journal *journal, struct store_txn *txn);
/* Sets the fields of `*view` that depend neither on the caller nor on the cluster, for evaluations
 * in `txn`. It may discard the cached results. */
void patroni_cache_complete_view(struct patroni_cache *cache, struct store_txn *txn,
                                 struct patroni_view *view);
/* Like patroni_index_make_current, but also makes entry->result a current struct patroni_result.
 * With `render`, it tries to provide the JSON. */
bool patroni_cache_make_current(struct patroni_cache *cache, struct store_txn *txn, size_t position,
                                bool render, size_t *records);

/* Records a problem, unless the cluster already has it. */
static inline void patroni_flag(struct patroni_cluster *cluster, enum patroni_problem problem,
                                struct slice subject)
{
    if (!cluster->health->has[problem]) {
        cluster->health->has[problem] = true;
        cluster->subject[problem] = subject;
    }
}

/* Returns true if the caller may read a resource. An evaluation must check every permission with
 * this function, because its result is reused for the callers who pass the same checks. */
static inline bool patroni_may(const struct patroni_view *view, enum caller_resource resource,
                               struct slice name)
{
    if (view->inputs != NULL) {
        buffer_put_u8(&view->inputs->permissions, (uint8_t)resource);
        buffer_put_string(&view->inputs->permissions, name);
    }
    return caller_is_host(view->caller) ||
           caller_may(view->caller, resource, name,
                      resource == RESOURCE_KEY ? view->key_access : ACCESS_READ);
}

/* Records that the result depends on the service called `name`. */
static inline void patroni_depend(const struct patroni_view *view, struct slice name)
{
    if (view->inputs != NULL) {
        buffer_put_string(&view->inputs->services, name);
    }
}

/* Returns true if the caller may see `key`. */
static inline bool patroni_sees(const struct patroni_cluster *cluster, struct slice key)
{
    return patroni_may(cluster->view, RESOURCE_KEY, key);
}

/* Records the answers and the problems of cluster->prediction in cluster->health. */
void patroni_flag_prediction(struct patroni_cluster *cluster);
/* Notes whether the cluster is in a state. Returns true once it has been so for `span_ms`. */
bool patroni_state_lasts(const struct patroni_cluster *cluster, enum patroni_state state,
                         bool applies, uint64_t span_ms);
/* Adds the warnings about replicas that a check keeps out of DNS to cluster->prediction. */
void patroni_lookups_evaluate(struct patroni_cluster *cluster);
/* Records the problem PATRONI_SHARED_SYSTEM_ID. Requires cluster->health->holder_down. */
void patroni_find_twin(struct patroni_cluster *cluster);
/* Returns a time at or after which `session` was renewed, on the view's clock, or 0 if none is
 * known. Sets `*silent_ms` if its timer is known. */
uint64_t patroni_renewed_ms(const struct patroni_view *view, const struct session *session,
                            uint64_t *silent_ms);
/* Completes cluster->health with the durations and severities, and records when each state began.
 */
void patroni_rate(struct patroni_cluster *cluster);
/* Records the problems of the primary's name, and appends the instances to the open JSON array. */
void patroni_check_name(struct patroni_cluster *cluster);
/* Notes an instance of the cluster. If it is not tied, `tie` has only the name of its member.
 * `checked` means that it has a check of its own. */
void patroni_registration_add(struct patroni_cluster *cluster, const struct primary_tie *tie,
                              bool checked);
/* Finds the members whose registration is lost, after all instances have been noted. */
void patroni_registration_check(struct patroni_cluster *cluster);
/* Sets facts.vanished and `absences`, and appends the lost members to the open JSON array. */
void patroni_find_lost_members(struct patroni_cluster *cluster);
/* Returns the Unix time in milliseconds at which the member has last reported a shutdown under its
 * latest key, or 0. */
uint64_t patroni_stopped_ms(const struct patroni_cluster *cluster, struct slice member);
/* Returns true if the journal shows that the member's key has ended before this Raft index, and
 * that its session was not renewed after this Unix time. */
bool patroni_was_lost_before(const struct patroni_cluster *cluster, struct slice member,
                             uint64_t index, uint64_t time_ms);
/* Sets cluster->fence and health->fencing, and records the problem PATRONI_UNFENCED. */
void patroni_fence_evaluate(struct patroni_cluster *cluster);
/* Appends the JSON member Fence to the cluster's open object. */
void patroni_fence_put(const struct patroni_cluster *cluster);
/* Appends the JSON members Detail and Advice to the open object of PATRONI_UNFENCED. */
void patroni_fence_put_problem(const struct patroni_cluster *cluster);
/* Returns true if the fence of a former primary has reported that it accepts no writes. This
 * serves reports from before feature level 11, which leave the member's claim alone. */
bool patroni_stop_is_confirmed(const struct patroni_cluster *cluster, struct slice member);
/* Returns true if the member has a key, but does not run or does not respond to its checks. */
bool patroni_is_down(const struct patroni_member_facts *member);
/* Counts the replicas that are down and cause no warning yet, and appends the JSON member
 * DownReplicas to the cluster's open object. Call it after the prediction. */
void patroni_report_down(struct patroni_cluster *cluster);
/* Sets `cause` and `node` in the zero-filled rest of each item, where they apply. */
void patroni_find_causes(const struct patroni_cluster *cluster, struct patroni_item *items,
                         size_t count);
/* Adds what the checks of the services for readers show to cluster->facts. */
void patroni_readers_read(struct patroni_cluster *cluster);
/* Adds the warnings about readers to cluster->prediction, and appends the JSON member
 * LaggingReplicas to the cluster's open object. */
void patroni_readers_evaluate(struct patroni_cluster *cluster);
/* Whether the cluster's fences use the short delay. The first state that applies counts. */
enum patroni_early {
    PATRONI_EARLY_OFF,
    PATRONI_EARLY_BAD_CONFIG,
    PATRONI_EARLY_BAD_DELAY,
    PATRONI_EARLY_ASYNCHRONOUS,
    PATRONI_EARLY_FORBIDDEN,
    PATRONI_EARLY_PENDING,
    PATRONI_EARLY_PAUSED,
    PATRONI_EARLY_STANDBY_CLUSTER,
    PATRONI_EARLY_NO_PRIMARY,
    PATRONI_EARLY_NOT_FENCED,
    PATRONI_EARLY_ARMED,
};
/* Requires facts.config and the holder. It does not test the caller's permissions. */
enum patroni_early patroni_early_state(const struct patroni_cluster *cluster);
/* Appends the JSON member EarlyFailover to the cluster's open object, if the caller may see it. The
 * caller must be allowed to see the key "config". */
void patroni_put_early(const struct patroni_cluster *cluster);
/* Returns the member whose fault keeps WAL from `member` in a cascade, or an empty slice. Call it
 * after the prediction. */
struct slice patroni_upstream_of(const struct patroni_cluster *cluster, struct slice member);
/* Returns true if `member` runs as a replica, but does not receive the holder's current WAL. */
bool patroni_is_detached(const struct patroni_cluster *cluster, struct slice member);
/* Appends the JSON member `name` with the expansion of a template (patroni_text.c). */
void patroni_put_text(const struct patroni_cluster *cluster, const char *name, const char *template,
                      struct slice subject);
/* Appends the JSON member Runbook for a reason that is a problem. */
void patroni_put_runbook(struct buffer *out, enum predict_reason reason);
/* Appends the JSON members Prediction, Problems, Status and Severity to the cluster's open object.
 */
void patroni_put_problems(const struct patroni_cluster *cluster);

/* Like catalog_health_begin, but initializes `health`, and orders all checks by ID. The caller must
 * call catalog_health_deinit. */
void patroni_checks_begin(struct catalog_health *health, struct store_txn *txn, struct slice node,
                          struct slice service_id);

#endif
