#ifndef SERVER_AGENT_PRIMARY_DECLARE_RULE_H
#define SERVER_AGENT_PRIMARY_DECLARE_RULE_H

/* The rule that decides which Patroni member a service belongs to, if its definition does not say
 * so (docs/internals/primary-name.md#automatic-ties). The functions are pure, accept any bytes,
 * borrow their arguments and cannot fail. */

#include <stdbool.h>

#include "kv/util/slice.h"

/* The values of PRIMARY_META_KEY and PRIMARY_META_MEMBER. Both are empty if there is no tie. */
struct declaration {
    struct slice leader_key;
    struct slice member;
};

/* What the agent knows after one run of a service's check. */
struct declare_facts {
    struct slice url; /* the check's URL, which declare_asks_for_primary accepts */
    bool passed;
    struct slice body;    /* the body of the response, or empty */
    struct slice members; /* the node's members, as node_members_list encodes them */
    struct slice node_address;
    struct slice instance_address; /* the service's own address, or empty */
    struct declaration current;
};

/* Returns true if the path of `url` is /primary or /master. It may have a query. */
bool declare_asks_for_primary(struct slice url);
/* Likewise for /replica. */
bool declare_asks_for_replica(struct slice url);
/* Returns the declaration that the service should have. It borrows from `facts`. */
struct declaration declare_decide(const struct declare_facts *facts);

#endif
