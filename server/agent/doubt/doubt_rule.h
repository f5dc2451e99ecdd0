#ifndef SERVER_AGENT_DOUBT_DOUBT_RULE_H
#define SERVER_AGENT_DOUBT_DOUBT_RULE_H

/* The decisions of rule E in docs/internals/primary-name.md: an agent in doubt asks Patroni. The
 * functions are pure, borrow their arguments, and cannot fail. */

#include "server/cluster/feed/tie_facts.h"
#include "server/state/patroni/patroni_api.h"

enum {
    /* The shortest time between two requests of one agent to a member. */
    DOUBT_INTERVAL_MS_MIN = 1000,
    /* Each agent of the site lengthens the interval by this much. A member thus gets fewer than 20
     * requests a second, even if some are late. */
    DOUBT_SLOT_MS = 55,
    /* A possible leader must be silent for this long before the replicas are asked. Its lock
     * outlasts that time, unless early failover is on. A Patroni that stops releases it sooner, but
     * gives no other sign than one that restarts. */
    DOUBT_SILENCE_MS = 15 * 1000,
};

/* What a member was when the agent last saw the lock held. */
enum doubt_membership {
    DOUBT_UNSEEN, /* The agent has not seen the instance together with a held lock. */
    DOUBT_ABSENT, /* Its member key was not held. Its address may now belong to a copy. */
    DOUBT_MEMBER,
    DOUBT_HOLDER,
};

/* What an agent remembers about an instance. It is zero for a new one. */
struct doubt_memory {
    enum doubt_membership last_seen;
    bool superseded;     /* Another member has become the leader after this one. */
    bool maybe_mistyped; /* It is declared, and its check has failed while it had no member key. */
    bool leads;          /* Its last response had the role of a primary or a standby leader. */
    bool denies;         /* Its last response did not claim the lock, or was a replica's. */
    uint64_t timeline;   /* doubt_cluster.timeline */
};

/* An instance that is tied to the cluster. */
struct doubt_instance {
    unsigned facts;        /* enum tie_fact bits */
    size_t member;         /* The copies of one member's instance have the same number. */
    uint64_t key_timeline; /* tie_facts.timeline */
    bool listed;           /* Without a correction, DNS names it as a leader. */
    bool responded;        /* A response counts. */
    bool silent;           /* It has been asked in vain for DOUBT_SILENCE_MS. */
    struct patroni_leadership report; /* that response, or zero */
    bool demotion_is_due;             /* patroni_demotion_is_due for that response */
    struct doubt_memory memory;
};

/* The instances of one service that are tied to one leader key. */
struct doubt_cluster {
    bool in_contact;
    bool long_out_of_contact; /* That has lasted for DOUBT_SILENCE_MS. */
    /* The contact has only just returned. After an outage, the servers may not know yet that the
     * holder has demoted itself. */
    bool returning;
    struct doubt_instance *instances;
    size_t count;
    /* doubt_remember sets the rest. */
    bool saw_holder; /* The agent has seen the lock held. */
    /* The highest timeline of the last holder and of the responses since the servers reported it.
     */
    uint64_t timeline;
};

enum doubt_decision { DOUBT_UNCHANGED, DOUBT_OMITTED, DOUBT_NAMED };

/* Whether a member is asked, and why. */
enum doubt_asking {
    DOUBT_LEFT_ALONE,
    DOUBT_SEARCHED, /* The agent is looking for a new leader. */
    DOUBT_WATCHED,  /* It is or may be named, so its demotion must be noticed in time. */
};

/* Returns true if the lock cannot tell who the primary is. Ignores the reports. */
bool doubt_exists(const struct doubt_cluster *cluster);
/* Updates each instance's memory from its facts and its report. The caller keeps the memory for the
 * next call. If this clears `responded`, the caller must not pass that response again. */
void doubt_remember(struct doubt_cluster *cluster);
/* Decides about each instance, for a lookup of the member with `role`. Call doubt_remember first.
 * `out` must hold cluster->count decisions. */
void doubt_decide(const struct doubt_cluster *cluster, enum patroni_role role,
                  enum doubt_decision *out);
/* Decides which instances' members are asked. Patroni's REST API also carries its own decisions, so
 * replicas are left alone while anything else can tell who leads. Call doubt_remember first. `out`
 * must hold cluster->count values. */
void doubt_choose_asked(const struct doubt_cluster *cluster, enum doubt_asking *out);
/* Returns true if an instance's facts have changed in a way that may be newer than its member's
 * last response. The expiry of a session and the failure of a node say nothing about a role. */
bool doubt_outdates(unsigned facts_before, unsigned facts_after);

/* Returns the time between two requests of one agent to a member, in a site of this many agents. */
uint64_t doubt_interval_ms(size_t agent_count);
/* Returns the time from `wall_ms` until the next slot of the agent with this `rank`, which is below
 * `agent_count`. The slots of all agents are evenly spaced. The result is above 0. */
uint64_t doubt_slot_wait_ms(size_t rank, size_t agent_count, uint64_t wall_ms);

#endif
