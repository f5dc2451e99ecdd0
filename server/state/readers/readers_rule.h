#ifndef SERVER_STATE_READERS_READERS_RULE_H
#define SERVER_STATE_READERS_READERS_RULE_H

/* The rule that decides which members of a Patroni cluster get its readers
 * (docs/reference/readers.md). The functions are pure, borrow their arguments and cannot fail. They
 * are part of the state machine, so a change of their results needs a new feature level. */

#include <stdbool.h>
#include <stddef.h>

#include "kv/catalog/readers.h"

/* How well a replica follows its primary. A higher level is worse. */
enum readers_level { READERS_CURRENT, READERS_BEHIND, READERS_BROKEN };

/* What the state says about one instance, and about the other instances under the same name. */
struct readers_facts {
    enum readers_mode mode;   /* It is READERS_MODE_STALE for Patroni's own instances. */
    enum readers_level level; /* of the instance's member */
    bool holder;              /* The member holds the leader lock. */
    bool passes;              /* All checks of the instance pass. */

    /* The numbers of replicas that have a passing instance under the name, by level. */
    size_t current, behind, broken;
    bool holder_serves; /* The holder has a passing instance with READERS_MODE_PRIMARY. */
};

/* Returns true if the name omits the instance. It accepts every combination of facts. */
bool readers_omits(const struct readers_facts *facts);

#endif
