#ifndef SERVER_STATE_PRIMARY_PRIMARY_RULE_H
#define SERVER_STATE_PRIMARY_PRIMARY_RULE_H

/* The rule that decides which instance of a Patroni cluster has the primary's name
 * (docs/internals/primary-name.md). primary_cluster.c reads the facts from the store, and stores
 * the decision. The functions here are pure, borrow their arguments and cannot fail. They are part
 * of the state machine, so a change of their results needs a new feature level. */

#include <stdbool.h>

#include "kv/catalog/primary.h"

/* What the state says about one tied instance. */
struct primary_facts {
    /* The instance's registration; see the flags of the same names. */
    bool declared;
    bool tagged;
    bool replica;
    bool moved;

    /* The instance's member key. */
    bool live;       /* The member's own session locks it, and it describes this instance. */
    bool leads;      /* It reports a running member in a leader's role. */
    bool replicates; /* It reports a running replica. */
    bool elsewhere;  /* The instance is on a server, or not on the node of the key's session. */
    bool confirmed;  /* See PRIMARY_CONFIRMED. */

    /* The leader key. */
    bool locked;          /* A member holds it with its own session. */
    bool has_holder_name; /* The instance's member has the holder's name. */
    bool on_lock_node;    /* The instance is on the node of the lock's session. */

    /* The other instances of the service. Only ties of the same kind count, so either both are
     * declared or neither is. */
    bool service_has_proof; /* primary_proves_holder is true for one of them, */
    bool address_has_proof; /* and that one has this instance's address and port. */
    bool has_working_copy;  /* The member has a current instance whose checks reach it. */

    /* The previous decision. */
    /* It was omitted. This is false below FEATURE_LEVEL_1_3, and for a declared instance whose
     * check shows a replica, because such an instance cannot report its demotion with its tags. */
    bool was_superseded;
    bool was_remote;
    bool was_outdated;
    bool was_kept_by_lock;   /* It was kept for the session that now holds the leader key. */
    bool was_kept_by_member; /* It was kept for the session that now holds the member key. */

    bool node_failed; /* The serfHealth check of the instance's node is critical. */
};

/* The session whose renewals may keep an instance in DNS if its node fails. */
enum primary_keeper {
    PRIMARY_KEEPER_NONE,
    PRIMARY_KEEPER_LOCK,   /* the session of the leader key */
    PRIMARY_KEEPER_MEMBER, /* the session of the member key */
};

struct primary_decision {
    unsigned flags;    /* all primary_flag bits of the tie */
    bool follows_lock; /* The lock has a holder, and that holder counts for this instance. */
    enum primary_keeper keeper;
};

/* Returns true if the instance certainly belongs to the member that holds the leader key. It uses
 * no facts about other instances. */
bool primary_proves_holder(const struct primary_facts *facts);
/* Returns true if the member key describes the instance as it is registered, and the instance is on
 * a real node. It uses no facts about other instances. */
bool primary_is_current_copy(const struct primary_facts *facts);
/* Decides the state of a tie. It accepts every combination of facts. */
struct primary_decision primary_decide(const struct primary_facts *facts);

/* What the state says about the checks of one tied instance. */
struct primary_check_facts {
    /* The instance's critical checks; see struct primary_failures. */
    bool unanswered;
    bool other;
    bool refused;

    bool paused; /* The cluster's configuration turns on "pause". */

    /* The previous decision. */
    bool was_refused;
    bool was_renewed; /* It had PRIMARY_RENEWED for the session that now holds the leader key. */
};

/* Returns true if the instance is registered as the primary, holds the lock, and is a running
 * leader according to its member key. Only such an instance can have a check excused. */
bool primary_may_be_excused(const struct primary_decision *decision);
/* Returns the flags that follow from the checks of such an instance. */
unsigned primary_decide_checks(const struct primary_check_facts *facts);

#endif
