#ifndef SERVER_DIAGNOSTICS_PATRONI_PATRONI_SCAN_H
#define SERVER_DIAGNOSTICS_PATRONI_PATRONI_SCAN_H

/* Compares the holder of each Patroni cluster's leader lock with the instances that DNS names as
 * primary. The web UI and the patroni.* metrics show the result (docs/reference/patroni-status.md).
 * It only observes, and never influences a lookup.
 *
 * Each server caches the results in its index of the clusters, and evaluates a cluster again only
 * after the cluster's records have changed. A scan lists or counts the clusters of the index. Use
 * both only from the event loop. */

#include "dns/dns.h"
#include "kv/acl/caller.h"
#include "server/cluster/readers/patroni_index.h"

/* An outage of this length is critical. A switchover or a restart normally ends sooner. */
enum { PATRONI_OUTAGE_MS = 15000 };

/* The problems that a cluster can have, in their order of precedence. Only those up to
 * PATRONI_NO_COMMITS can be critical. */
enum patroni_problem {
    /* A member without the leader lock has not reported its demotion. */
    PATRONI_FORMER_PRIMARY,
    PATRONI_DUPLICATE_MEMBER, /* Two addresses keep taking one member key in turn. */
    PATRONI_NO_PRIMARY,       /* Nobody holds the leader lock. */
    /* DNS returns a member as the primary that does not hold the leader lock. */
    PATRONI_WRONG_NAME,
    PATRONI_SHARED_NAME, /* DNS returns another cluster's primary under the same name. */
    PATRONI_NOT_IN_DNS,  /* DNS does not return the holder of the leader lock as the primary. */
    PATRONI_NO_COMMITS,  /* The holder of the leader lock cannot commit. */
    PATRONI_SHARED_SYSTEM_ID, /* Another cluster's primary runs a copy of the same database. */
    /* A healthy member without the leader lock still claims to be the primary, and DNS omits it. */
    PATRONI_STALE_CLAIM,
    PATRONI_OTHER_CLUSTER,  /* A member of another cluster responds to an instance's check. */
    PATRONI_BARE_CNAME,     /* DNS gives the primary's host name without an address. */
    PATRONI_HIDDEN,         /* The caller may not read all of the cluster's records. */
    PATRONI_UNPROTECTED,    /* DNS would not omit a former primary. */
    PATRONI_NO_REPLICA,     /* Patroni would promote no member. */
    PATRONI_LOSSY_FAILOVER, /* A failover could lose more than the replication mode allows. */
    PATRONI_DEGRADED,       /* The prediction has another warning. */
    PATRONI_UNFENCED,       /* Its fence is incomplete, or is missing despite early failover. */
    PATRONI_LONG_PAUSE,     /* The cluster has been paused for more than a day. */
    PATRONI_UNCLEAR,        /* Patroni's keys do not allow a prediction. */
    PATRONI_PROBLEMS
};

/* The remedy for "registration-lost", which `status` and `doctor` both give. */
#define PATRONI_REGISTRATION_ADVICE                                                                \
    "Keep the agent's data_dir across restarts. To make Patroni register again, change its "       \
    "consul.service_tags and reload it."

enum patroni_severity { PATRONI_OK, PATRONI_INFO, PATRONI_WARNING, PATRONI_CRITICAL };
extern const char *const patroni_severity_names[PATRONI_CRITICAL + 1];

/* What the prediction says about a cluster. */
enum patroni_question {
    PATRONI_COMMITS,
    PATRONI_FAILS_OVER,
    PATRONI_LOSES_COMMITS,
    PATRONI_QUESTIONS
};
extern const char *const patroni_outcome_names[PATRONI_OUTCOMES];

/* Whether a cluster is fenced, and if not, why. The first state that applies counts. */
enum patroni_fencing {
    FENCING_UNKNOWN,
    FENCING_PAUSED,
    FENCING_STANDBY_CLUSTER,
    FENCING_NO_FAILSAFE,
    FENCING_NO_PRIMARY,
    FENCING_MALFORMED,
    FENCING_OTHER_OWNER,
    FENCING_WITHDRAWN,
    FENCING_NO_RECORD,
    /* In the remaining states, the holder of the lock owns the record. */
    FENCING_STALE,
    FENCING_SILENT,
    FENCING_PARTIAL,
    FENCING_FENCED,
    PATRONI_FENCINGS
};
/* Returns the static name of a state, as in the field Fence.State. */
const char *patroni_fencing_name(enum patroni_fencing state);

/* --- one cluster --- */

/* What an evaluation has depended on, apart from the cluster's own keys, ties and claims. */
struct patroni_inputs {
    struct buffer permissions; /* each permission that was checked: resource (u8), name (string) */
    struct buffer services;    /* the name of each service that was read (string) */
};

/* What a server knows apart from its store. */
struct patroni_server {
    /* Like consensus_session_remaining. If it is NULL, no timer is known. */
    bool (*remaining)(void *context, const struct uuid *session, uint64_t *remaining_ms);
    struct slice (*corrections)(void *context); /* Like doubt_corrections. It may be NULL. */
    void *context;
};

/* Whose view of the clusters is computed. */
struct patroni_view {
    const struct caller *caller;           /* Borrowed. What this caller may not read is omitted. */
    enum caller_access key_access;         /* the access that the caller needs to see a key */
    struct dns_peek *dns;                  /* Borrowed. It says what DNS answers for an instance. */
    struct patroni_inputs *inputs;         /* If not NULL, an evaluation appends to it. */
    struct patroni_history *history;       /* The cluster's, or NULL. An evaluation extends it. */
    const struct patroni_lag_history *lag; /* The cluster's, or NULL. */
    uint64_t now_ms;                       /* on the clock of patroni_index_tick */
    bool outdated;                         /* The data is at least PATRONI_OUTDATED_MS old. */
    uint64_t disturbed_ms; /* when Patroni last may have been unable to report, or 0 */
    /* Records up to this Raft index may be older than a restart of all servers. 0 means none. */
    uint64_t restart_index;
    const struct patroni_journal *journal; /* or NULL */
    struct patroni_index *index;           /* Borrowed, or NULL. It has the other clusters. */
    struct patroni_server server;
};

struct patroni_health {
    bool has[PATRONI_PROBLEMS];
    enum patroni_outcome outcomes[PATRONI_QUESTIONS];
    enum patroni_severity severities[PATRONI_PROBLEMS]; /* PATRONI_OK for an absent problem */
    enum patroni_severity severity;                     /* the highest of them */
    enum patroni_problem worst;        /* the first problem of that severity, if there is one */
    uint64_t since_ms[PATRONI_STATES]; /* when this server first saw each current state, or 0 */
    uint64_t began_ms[PATRONI_CRITICAL_PROBLEMS]; /* the same for each of these problems */
    bool commit_outage; /* PATRONI_STATE_NO_COMMITS has lasted long enough to be critical. */
    bool paused, failsafe, standby;
    enum patroni_fencing fencing;
    bool holder_down; /* The holder's key or check says that it does not run as the leader. */
    /* If the holder's key says that it runs as the primary: that key's index, and when this server
     * saw its role or state change. Otherwise 0. */
    uint64_t primary_index, primary_ms;
    char holder[64];    /* the start of the lock holder's name; empty if the lock is free */
    bool lag_known;     /* The primary and at least one other member have reported a position. */
    uint64_t lag_bytes; /* the largest LagBytes of the members */
    unsigned omitted_replicas; /* the number of replicas that a name for readers omits */
    unsigned down_replicas;    /* the number of those that are down, and cause no warning yet */
    uint64_t expires_ms;       /* when the result may change by itself, or 0 for never */
    size_t records;            /* the number of records read, as a measure of the work done */
};

/* Evaluates the cluster of `leader_key`, which the caller must be allowed to read. Appends its JSON
 * object to the open array in `out`, unless that is NULL. The result depends only on the cluster's
 * keys, sessions, ties, claims and lost members, on the instances of its services, and on whether
 * primary_follows_lock is on. The cache relies on this until health->expires_ms. Only
 * PATRONI_SHARED_SYSTEM_ID depends on another cluster, and lets the results of both expire.
 * Sets `*health`. If the transaction fails, view->history remains unchanged. */
void patroni_evaluate(const struct patroni_view *view, struct store_txn *txn,
                      struct slice leader_key, struct buffer *out, struct patroni_health *health);

/* Returns the static name of the cluster's first problem, or "ok". */
const char *patroni_status(const struct patroni_health *health);
/* Returns the static name of the cluster's severity, which is "unknown" for PATRONI_INFO. */
const char *patroni_severity_of(const struct patroni_health *health);
/* Returns the static name of a problem, as in the field Status. */
const char *patroni_problem_name(enum patroni_problem problem);
/* Returns true if the problem with this name is critical, or becomes so if it lasts. */
bool patroni_can_be_critical(const char *name);
/* Returns the state whose duration decides whether `problem` is critical. Returns PATRONI_STATES if
 * the problem is always or never critical. */
enum patroni_state patroni_state_of(enum patroni_problem problem);
/* Returns true if the worst fact about `a` should be stated before that about `b`. Among clusters
 * of equal severity, the longest outage of commits comes first. */
bool patroni_is_worse(const struct patroni_health *a, const struct patroni_health *b);
/* Appends a sentence with the worst fact about a cluster that has a problem. `now_ms` is on the
 * clock of patroni_index_tick. Sets out->failed if memory runs out. */
void patroni_put_worst_fact(struct buffer *out, struct slice leader_key,
                            const struct patroni_health *health, uint64_t now_ms);
/* Returns the name that people use for a cluster. It borrows from `leader_key`. */
struct slice patroni_name_of(struct slice leader_key);

/* --- the cache --- */

struct patroni_cache;

/* Creates a cache that keeps each cluster's status in `index`. Every tick of the index then also
 * evaluates the status of the changed clusters, so that the cache knows when each state began.
 * `index` and `dns` are borrowed until patroni_cache_free. Returns NULL if memory runs out. */
struct patroni_cache *patroni_cache_new(struct patroni_index *index, const struct dns_config *dns);
/* Accepts NULL. */
void patroni_cache_free(struct patroni_cache *cache);
/* Sets patroni_view.server, whose context is borrowed while the index is ticked or scanned. `term`
 * and `index` say where the Raft log ended when this server started. */
void patroni_cache_start(struct patroni_cache *cache, struct patroni_server server, uint64_t term,
                         uint64_t index);
/* Discards all results if the corrections of DNS, or a setting on which they depend, have changed.
 * Returns 0 or STORE_ENOMEM. */
int patroni_cache_follow_dns(struct patroni_cache *cache);
/* Gets a Raft index that grows whenever a cluster may have changed. A scan that starts afterwards
 * shows all changes up to it. Returns 0 or a store error. */
int patroni_cache_version(struct patroni_cache *cache, uint64_t *version);

/* --- scans --- */

/* Numbers of clusters, for the patroni.* gauges of the same names. */
struct patroni_counts {
    unsigned clusters, former_primary, no_primary, name_mismatch, unprotected, no_replica, paused;
    /* These are for `proconsul status`. */
    unsigned healthy, failsafe, standby, down_replicas;
    unsigned hidden; /* The caller may not read the cluster, or some of its instances. */
};

/* With patroni_scan.by_status, clusters are ordered by their severity and then by their worst
 * problem. Clusters that are paused or have a replica down follow, and then the healthy ones. */
enum { PATRONI_RANK_NOTABLE = PATRONI_CRITICAL * PATRONI_PROBLEMS, PATRONI_RANK_OK, PATRONI_RANKS };

/* A scan in progress. Set the options, and zero the rest. */
struct patroni_scan {
    struct patroni_cache *cache;
    struct patroni_view view; /* Set its caller and key_access. The scan sets the rest. */
    struct slice after;       /* Borrowed. Only greater leader keys are included. */
    size_t limit;             /* the maximum number of clusters to list, or 0 for all */
    bool by_status;           /* The most severe status comes first. Equal ones are in key order. */
    /* If set, decides whether a cluster is listed. The arguments are valid during the call. */
    bool (*matches)(void *context, struct slice leader_key, struct slice status, struct slice json);
    /* Like `matches`, but also decides whether a cluster is counted, and needs no JSON. `health` is
     * NULL if the cluster is hidden from the caller. */
    bool (*selects)(void *context, struct slice leader_key, const struct patroni_health *health);
    void *context;

    struct patroni_counts counts; /* the result */
    size_t records;               /* the work done so far, as in struct patroni_health */
    /* The remaining fields are private. */
    bool begun;
    size_t listed;      /* the clusters that have been appended to the output */
    struct buffer last; /* the last leader key that was visited */
    struct buffer json; /* a cluster that was evaluated for this caller alone */
    struct {
        struct buffer objects; /* strings */
        size_t count;
    } ranks[PATRONI_RANKS];
};

/* Does a few milliseconds of work at most. Call it until it sets `*done`. Each call reads the
 * current state, in a transaction of its own. Together, the calls append a JSON array of the
 * clusters to `out`, which the caller may empty in between. If only the counts are needed, pass
 * NULL for `out` in every call. Returns 0 or a store error, after which the output and the counts
 * are incomplete. The callbacks never get a result from a failed transaction. */
int patroni_scan_step(struct patroni_scan *scan, struct buffer *out, bool *done);
/* Appends the JSON object of one cluster to the empty buffer `out`. The scan need not have begun.
 * Appends nothing if the index lacks the cluster. Returns 0 or a store error. */
int patroni_scan_render(const struct patroni_scan *scan, struct slice leader_key,
                        struct buffer *out);
/* Frees the scan's memory and zeroes it. */
void patroni_scan_deinit(struct patroni_scan *scan);

#endif
