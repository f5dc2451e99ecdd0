#ifndef SERVER_CLUSTER_READERS_PATRONI_FACTS_H
#define SERVER_CLUSTER_READERS_PATRONI_FACTS_H

/* What the members of a Patroni cluster report in their keys and to their checks, and what that
 * shows about replication. The replicas' levels and the cluster's status both build on it.
 * Results borrow from the arguments. */

#include "server/cluster/readers/patroni_history.h"
#include "server/state/patroni/patroni_config.h"
#include "server/state/patroni/patroni_keys.h"
#include "server/state/patroni/patroni_read.h"

enum {
    PATRONI_MEMBERS_MAX = 64, /* A larger cluster gets no prediction. */
    /* At most this many member keys of a cluster, and instances of a service, are examined. */
    PATRONI_RECORDS_MAX = 2048,
    PATRONI_VALUE_BYTES_MAX = 64 * 1024, /* A larger value of a key is not parsed. */
    /* One evaluation of a cluster parses no more than this, so that it delays no other. */
    PATRONI_PARSED_BYTES_MAX = 512 * 1024,
    PATRONI_NAMES_BYTES_MAX = 64 * 1024, /* No member is examined after this much of names. */
};

enum patroni_outcome { PATRONI_UNKNOWN, PATRONI_YES, PATRONI_NO, PATRONI_MAYBE, PATRONI_OUTCOMES };

/* What the servers know about a member. */
struct patroni_member_facts {
    struct slice name;
    struct slice node;          /* the node of its session */
    struct patroni_report key;  /* It is missing if only its service instance is left. */
    struct patroni_report body; /* the last response of its REST API to a health check, if any */
    uint64_t value_index, body_index; /* the Raft indexes at which they were written */
    bool serves; /* An instance of it for readers passes its checks. Only the levels use this. */

    /* Only the status of the cluster sets and reads the remaining fields. */
    uint64_t session_index;       /* the Raft index at which its session was created */
    enum patroni_contact contact; /* what its checks have shown since it wrote its key */
    /* Its session was renewed at this time or later, on the history's clock. 0 proves nothing. */
    uint64_t renewed_ms;
    uint64_t silent_ms;   /* Its session has not been renewed for at least this long. */
    bool unconfirmed;     /* No renewal is known since the servers last elected a leader. */
    bool token_expires;   /* The token of its session has reached its acl_warning_ms. */
    bool api_on_loopback; /* Its api_url has a loopback address, and its node has another kind. */
};

/* What the servers know about a cluster. */
struct patroni_facts {
    struct patroni_config config;
    struct patroni_sync sync;
    struct patroni_status status;
    struct patroni_failover failover;
    struct slice holder;      /* Empty if the lock is free. */
    struct slice lost;        /* the names of the members whose registration is lost */
    struct slice vanished;    /* a member whose key has been missing for too long */
    struct slice unconfirmed; /* a member that has not reported since all servers restarted */
    bool contradicted; /* This server's DNS does not follow the lock, after asking Patroni. */
    bool replicated;   /* The cluster has had a replica, and its loss has not been dismissed. */
    bool excused;      /* DNS ignores a check of the holder that gets no response. */
    bool hidden;       /* The caller may not read some of the facts. */
    bool outdated;     /* The server has had no current data for PATRONI_OUTDATED_MS. */
    bool too_large;    /* Some of the facts were omitted. */
    size_t parsed_bytes;
    struct patroni_history *history; /* or NULL */
    uint64_t now_ms;                 /* on the history's clock */
    uint64_t wall_ms;                /* the same moment as a Unix time; only the status sets it */
    size_t count;
    struct patroni_member_facts reports[PATRONI_MEMBERS_MAX];
    char names[PATRONI_MEMBERS_MAX * 64]; /* the storage of the members' names */
    size_t names_size;
};

/* --- reading --- */

/* A member key that a session holds. */
struct patroni_member_key {
    struct slice name;
    struct kv_entry entry;
    struct session session;
};
/* Visits the held member keys of the cluster with this prefix. Adds its work to `*records`, as the
 * next functions do. */
void patroni_members_visit(struct store_txn *txn, struct slice prefix,
                           void (*visit)(void *context, const struct patroni_member_key *key),
                           void *context, size_t *records);
/* Returns the value of a key. If it is too large, alone or together with the earlier ones, sets
 * facts->too_large and returns nothing. */
struct slice patroni_facts_admit(struct patroni_facts *facts, struct slice value, size_t *records);
/* Adds what the checks of a tied instance show about its member. */
void patroni_facts_add_checks(struct patroni_facts *facts, struct store_txn *txn,
                              const struct primary_tie *tie, size_t *records);
/* Returns the member's element of facts->reports, and adds it if necessary. If there are too many
 * members, sets facts->too_large and returns NULL. */
struct patroni_member_facts *patroni_facts_member(struct patroni_facts *facts, struct slice name);

/* --- conclusions --- */

/* Returns true if one of the keys is malformed, or if some facts were omitted. */
bool patroni_facts_are_malformed(const struct patroni_facts *facts);
/* Returns true if two addresses keep taking the member's key in turn. Brings `*expires_ms` forward
 * to when that ends. */
bool patroni_is_duplicate(const struct patroni_facts *facts, struct slice member,
                          uint64_t *expires_ms);
/* Returns the version of the holder's Patroni, or else that of another member's, or 0. */
uint64_t patroni_facts_version(const struct patroni_facts *facts);
/* Returns the time within which a member reports a change. It follows from loop_wait. If that is
 * unclear, it is at least the default, and the cluster's status says so. */
uint64_t patroni_cycle_ms(const struct patroni_facts *facts);
/* Returns the replay positions in the member's key, or in its check if that is more recent. */
struct patroni_observation patroni_replay_of(const struct patroni_member_facts *report);

/* What the holder of the lock reports about replication. */
struct patroni_source {
    const struct patroni_member_facts *report; /* If it is NULL, the other fields are zero. */
    uint64_t timeline;
    /* The rows of pg_stat_replication in its check, and its position at that time. The position is
     * 0 if the rows are unknown. */
    struct slice senders;
    uint64_t senders_position;
};
/* Finds the holder among the members. */
struct patroni_source patroni_source_of(const struct patroni_facts *facts);

/* What a member and the holder report about that member's replication. */
struct patroni_replication {
    enum patroni_outcome listed;        /* whether the holder's check shows that it streams */
    enum patroni_sync_state sync_state; /* as in that check, if it is listed */
    bool confirmed;                     /* That check has listed it since it wrote its key. */
    bool disconnected; /* Its key or the holder's check says that it does not stream. */
};
/* Compares the member's key with the holder's check. If they disagree, the later one counts. */
struct patroni_replication patroni_replication_of(const struct patroni_member_facts *report,
                                                  const struct patroni_source *source);

#endif
