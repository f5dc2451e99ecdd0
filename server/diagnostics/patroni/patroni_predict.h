#ifndef SERVER_DIAGNOSTICS_PATRONI_PATRONI_PREDICT_H
#define SERVER_DIAGNOSTICS_PATRONI_PATRONI_PREDICT_H

/* Predicts whether a Patroni cluster commits, whether it would fail over, and whether that would
 * lose commits (docs/reference/patroni-status.md#the-prediction). The prediction only informs. */

#include "server/diagnostics/patroni/patroni_history.h"
#include "server/state/patroni/patroni_api.h"

enum { PREDICT_MEMBERS_MAX = 64 }; /* A larger cluster gets no prediction. */

/* What the servers know about a member. */
struct predict_report {
    struct slice name;
    struct slice node;  /* the node of its session */
    struct slice value; /* The JSON in its key. Empty if only its service instance is left. */
    struct slice body;  /* the last response of its REST API to a health check, or empty */
    uint64_t value_index, body_index; /* the Raft indexes at which they were written */
    uint64_t session_index;           /* the Raft index at which its session was created */
    enum patroni_contact contact;     /* what its checks have shown since it wrote its key */
    /* Its session was renewed at this time or later, on the history's clock. 0 proves nothing. */
    uint64_t renewed_ms;
    uint64_t silent_ms;   /* Its session has not been renewed for at least this long. */
    bool token_expires;   /* The token of its session has reached its acl_warning_ms. */
    bool api_on_loopback; /* Its api_url has a loopback address, and its node has another kind. */
};

/* What the servers know about a cluster. A missing key has an empty value. */
struct predict_facts {
    struct slice config, sync, status, failover;
    struct slice holder; /* Empty if the lock is free. */
    struct slice lost;   /* the names of the members whose registration is lost */
    bool replicated;     /* The cluster has had a replica, and its loss has not been dismissed. */
    bool excused;        /* DNS ignores a check of the holder that gets no response. */
    bool hidden;         /* The caller may not read some of the facts. */
    bool outdated;       /* The server has had no current data for PATRONI_OUTDATED_MS. */
    bool too_large;      /* Some of the facts were omitted. */
    struct patroni_history *history; /* or NULL */
    uint64_t now_ms;                 /* on the history's clock */
    size_t count;
    struct predict_report reports[PREDICT_MEMBERS_MAX];
};

enum predict_reason {
#define REASON(id, ...) PREDICT_##id,
#include "server/diagnostics/patroni/patroni_reasons.h"
#undef REASON
    PREDICT_REASONS
};

/* What the prediction has found out about a member's replication. */
struct predict_replication {
    uint64_t timeline, position; /* as in its key, or 0 */
    bool cascading, nostream;    /* whether it has the tags replicatefrom and nostream */
    bool disconnected;           /* Its key or the leader's check says that it does not stream. */
    bool unlisted;               /* The leader's check does not list it. */
};

/* The answer to a question is that of the first reason that applies and concerns the question. */
struct prediction {
    bool applies[PREDICT_REASONS];
    struct slice member[PREDICT_REASONS]; /* the member that each reason is about, if any */
    uint64_t expires_ms; /* when the same facts may give another result, or 0 for never */

    /* The evidence for patroni_lag.c. It is zero if the facts allow no prediction. */
    uint64_t cycle_ms; /* A member reports a change within this time. */
    uint64_t leader_timeline;
    uint64_t senders_position; /* the leader's position in its check, or 0 */
    struct predict_replication replication[PREDICT_MEMBERS_MAX]; /* in the order of the reports */
};

/* Returns the replay positions in the member's key, or in its check if that is more recent. */
struct patroni_observation patroni_replay_of(const struct predict_report *report);
/* Computes `*out`, which borrows from `facts` and depends on nothing else. Adds what it observes to
 * facts->history. Accepts any bytes, and cannot fail. The rules are those of patroni/ha.py in
 * versions 3.0.2 and 4.0.7. */
void patroni_predict(const struct predict_facts *facts, struct prediction *out);

#endif
