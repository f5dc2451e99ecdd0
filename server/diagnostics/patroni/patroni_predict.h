#ifndef SERVER_DIAGNOSTICS_PATRONI_PATRONI_PREDICT_H
#define SERVER_DIAGNOSTICS_PATRONI_PATRONI_PREDICT_H

/* Predicts whether a Patroni cluster commits, whether it would fail over, and whether that would
 * lose commits (docs/reference/patroni-status.md#the-prediction). The prediction only informs. */

#include "server/cluster/readers/patroni_facts.h"

/* A restart ends sooner, and so does a conflict with the default max_standby_streaming_delay. */
enum { PATRONI_LASTING_MS = 45000 };

enum predict_reason {
#define REASON(id, ...) PREDICT_##id,
#include "server/diagnostics/patroni/patroni_reasons.h"
#undef REASON
    PREDICT_REASONS
};

/* The answer to a question is that of the first reason that applies and concerns the question. */
struct prediction {
    bool applies[PREDICT_REASONS];
    struct slice member[PREDICT_REASONS]; /* the member that each reason is about, if any */
    /* For each of the facts' reports, the member whose fault keeps WAL from it in a cascade. */
    struct slice upstream[PATRONI_MEMBERS_MAX];
    bool could_win[PATRONI_MEMBERS_MAX]; /* whether each of them could win the leader race */
    bool detached[PATRONI_MEMBERS_MAX];  /* whether it runs without the leader's current WAL */
    enum patroni_outcome streams[PATRONI_MEMBERS_MAX]; /* yes, no or unknown */
    uint64_t expires_ms; /* when the same facts may give another result, or 0 for never */
};

/* Computes `*out`, which borrows from `facts` and depends on nothing else. Adds what it observes to
 * facts->history. Accepts any bytes, and cannot fail. The rules are those of patroni/ha.py in
 * versions 3.0.2, 4.0.7 and 5.0.0. An unclear value (patroni_config.h) leaves only the reasons that
 * do not depend on it, and no answer that all is well. */
void patroni_predict(const struct patroni_facts *facts, struct prediction *out);

#endif
