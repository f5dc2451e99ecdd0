#ifndef SERVER_CONSENSUS_EARLY_EARLY_DECISION_H
#define SERVER_CONSENSUS_EARLY_EARLY_DECISION_H

/* Decides from the probers' reports whether early failover is armed for a cluster, and whether its
 * primary is out of service. The function is pure: it reads no clock and no store. */

#include "raft/raft.h"
#include "server/state/early/early.h"

enum {
    /* A report confirms that the primary is out of service only while it is this recent. */
    EARLY_CURRENT_MS = 1500,
    /* A prober without a report for this long is absent. It may have died with the primary. */
    EARLY_ABSENT_MS = 3000,
    /* The observation of the fence may be this much older than the last sign of life. */
    EARLY_FENCE_AGE_MS = 4000,
    EARLY_WAKE_MS = 1000, /* how long a prober that rests may take to learn of a silence */
    EARLY_PROBERS_MAX = RAFT_SERVERS_MAX + EARLY_STANDBYS_MAX,
};

enum early_role { EARLY_ROLE_VOTER, EARLY_ROLE_NONVOTER, EARLY_ROLE_STANDBY };

/* A server in the Raft configuration, or the agent of a standby that may be promoted. */
struct early_prober {
    enum early_role role;
    struct early_report report; /* its last one; age_ms is EARLY_NEVER if there is none */
};

struct early_evidence {
    struct early_prober probers[EARLY_PROBERS_MAX];
    size_t count;
    bool armed; /* The cluster's record says that the rule is armed for the current primary. */
    uint32_t delay_ms;
    /* For how long this server has been the leader, and has collected reports without a pause. */
    uint64_t leading_ms;
    uint32_t alive_ago_ms; /* the age of the primary's last sign of life, from any source */
    /* The rule was armed before all servers restarted, and none has heard the primary's agent
     * since. The remaining fields count only then. */
    bool awaited;
    bool absent;             /* That agent has had enough time to report. */
    bool standbys_restarted; /* The Patroni of each standby has restarted since. */
    uint32_t demotion_ms;    /* A primary that is cut off demotes itself within this time. */
};

struct early_decision {
    /* EARLY_PHASE_ARMED, EARLY_PHASE_SILENT, EARLY_PHASE_UNREACHED or EARLY_PHASE_UNFENCED */
    enum early_phase phase;
    bool ends; /* The primary's session is to be ended. */
    /* The position of the prober that keeps the rule from being armed. With `ends`, it is that of
     * a standby which could not reach the primary. */
    size_t prober;
};

/* Applies the rules of docs/reference/early-failover.md to `evidence`. Cannot fail. */
struct early_decision early_decide(const struct early_evidence *evidence);

/* Returns true if the evidence is that of a power cut from which the primary has not returned. */
bool early_follows_power_cut(const struct early_evidence *evidence);
/* Returns for how many milliseconds the primary must be out of service. */
uint32_t early_delay_ms(const struct early_evidence *evidence);

/* Returns true if the prober has reached the primary before, and its attempts have failed
 * throughout the delay. Any other prober abstains. */
bool early_prober_confirms(const struct early_evidence *evidence,
                           const struct early_prober *prober);

#endif
