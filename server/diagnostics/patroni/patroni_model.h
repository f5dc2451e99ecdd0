#ifndef SERVER_DIAGNOSTICS_PATRONI_PATRONI_MODEL_H
#define SERVER_DIAGNOSTICS_PATRONI_PATRONI_MODEL_H

/* A cluster as Patroni's rules see it. patroni_predict.c builds it for patroni_race.c. */

#include "server/diagnostics/patroni/patroni_predict.h"

struct member {
    const struct patroni_member_facts *report;
    const struct patroni_report *key;
    struct slice name;
    uint64_t position;            /* its WAL position in a leader race, or 0 if that is unknown */
    enum patroni_outcome follows; /* whether it receives the leader's WAL */
    struct patroni_replication replication; /* It is zero for the leader. */
    bool running;                           /* It runs as a replica, and its REST API responds. */
    bool silent;                            /* Its key says that it runs, but no check does. */
    bool synchronous;                       /* The key "sync" lists it. */
    bool blocked;                           /* It has received WAL that it does not replay. */
    bool unclear; /* Its role, its state or one of its priorities is unknown. */
    bool nofailover, watchdog_failed, old_timeline, lagging;
};

struct model {
    const struct patroni_facts *facts;
    const struct patroni_config *config;
    struct prediction *out;
    struct member leader; /* If there is none, its `report` is NULL and its `key` is zero. */
    struct member *replicas, *end;
    enum patroni_sync_mode mode;
    bool sync_active; /* The key "sync" restricts the leader race. */
    bool standby_cluster, check_timeline, paused;
    bool unclear_modes; /* A setting that decides who is waited for, or promoted, is unclear. */
    struct patroni_parameters parameters; /* those of the primary */
    bool requested, scheduled; /* whether the key "failover" has a request, and a time for it */
    struct slice standbys, standby_names, candidate;
    int64_t quorum, lag_bytes_max;
    uint64_t position; /* the leader's position in the key "status" */
    uint64_t cycle_ms; /* A member reports a change within this time. */
    struct patroni_source source;
};

static inline void note(const struct model *model, enum predict_reason reason,
                        const struct member *member)
{
    if (!model->out->applies[reason]) {
        model->out->applies[reason] = true;
        model->out->member[reason] = member != NULL ? member->name : SLICE_EMPTY;
    }
}

/* Returns true if less than `span_ms` has passed since `since_ms`, which is 0 for never. The
 * prediction then expires at the end of that span. */
static inline bool is_recent(const struct model *model, uint64_t since_ms, uint64_t span_ms)
{
    return since_ms != 0 &&
           !patroni_is_over(since_ms + span_ms, model->facts->now_ms, &model->out->expires_ms);
}

/* Returns true if a state that began at `since_ms`, which is 0 for none, is no longer brief. */
static inline bool is_lasting(const struct model *model, uint64_t since_ms)
{
    return since_ms != 0 && !is_recent(model, since_ms, PATRONI_LASTING_MS);
}

static inline const struct member *replica_find(const struct model *model, struct slice name)
{
    for (const struct member *replica = model->replicas; replica < model->end; replica++) {
        if (slice_equal_nocase(replica->name, name)) {
            return replica;
        }
    }
    return NULL;
}

/* Returns true if the other members take this one into account (failover_limitation). */
static inline bool competes(const struct member *replica)
{
    return replica != NULL && replica->running && !replica->nofailover && !replica->watchdog_failed;
}

/* Returns true if the member reports Patroni 5 or later. */
static inline bool runs_patroni_5(const struct member *member)
{
    return member->key->version >= PATRONI_VERSION(5, 0, 0);
}

/* Notes whether the cluster would fail over, and what that would lose. */
void patroni_race(const struct model *model);

#endif
