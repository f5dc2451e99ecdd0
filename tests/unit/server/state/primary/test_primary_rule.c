/* Tests the rule for the primary's name on every combination of its facts, including those that no
 * state can produce. */

#include <string.h>

#include "server/state/primary/primary_rule.h"
#include "tests/unit/support/unit.h"

enum { FACTS = sizeof(struct primary_facts) / sizeof(bool) }; /* Every fact is a bool. */

/* Returns the facts whose values are the bits of `number`, in the order of the struct's members. */
static struct primary_facts facts_of(unsigned number)
{
    struct primary_facts facts;
    bool values[FACTS];

    for (unsigned i = 0; i < FACTS; i++) {
        values[i] = (number >> i & 1) != 0;
    }
    memcpy(&facts, values, sizeof(facts));
    return facts;
}

static bool has(struct primary_decision decision, enum primary_flag flag)
{
    return (decision.flags & flag) != 0;
}

#define REQUIRE(condition)                                                                         \
    do {                                                                                           \
        if (!(condition)) {                                                                        \
            fail_msg("facts_of(%#x) breaks %s", number, #condition);                               \
        }                                                                                          \
    } while (0)

/* A second version of the rule, as formulas. The results are stored, so they must stay the same in
 * every release that shares a feature level. */
static void every_decision_matches_the_formulas(void **state)
{
    (void)state;
    for (unsigned number = 0; number < 1U << FACTS; number++) {
        const struct primary_facts f = facts_of(number);
        const struct primary_decision decision = primary_decide(&f);
        const bool described = f.live && !f.declared;
        const bool leader_tag = f.tagged && !f.replica;
        const bool remote = described ? f.moved || f.elsewhere : f.was_remote;
        const bool agrees = leader_tag ? f.leads : f.replicates;
        const bool contradicted = described ? remote && !agrees : f.was_outdated;
        const bool outdated = contradicted || (f.moved && f.has_working_copy);
        const bool named = f.locked && f.has_holder_name;
        const bool proven = named && (f.declared ? f.on_lock_node : f.live);
        const bool follows = f.locked && (!f.declared || proven || f.service_has_proof);
        const bool holder =
            proven || (named && !f.declared && (!f.service_has_proof || f.address_has_proof));
        const bool omitted = (follows && !holder && (f.declared || f.tagged)) ||
                             (f.confirmed && f.locked && !named && !f.on_lock_node) ||
                             (!f.locked && f.was_superseded && (f.declared || f.tagged));
        const bool by_lock = !outdated && holder && (f.on_lock_node || (f.live && remote));
        const bool by_member = !outdated && !holder && f.live && remote && !leader_tag;
        const bool kept = f.node_failed &&
                          ((by_lock && f.was_kept_by_lock) || (by_member && f.was_kept_by_member));

        REQUIRE(primary_proves_holder(&f) == proven);
        REQUIRE(primary_is_current_copy(&f) == (described && !f.moved && !contradicted));
        REQUIRE(decision.follows_lock == follows);
        REQUIRE((decision.keeper == PRIMARY_KEEPER_LOCK) == by_lock);
        REQUIRE((decision.keeper == PRIMARY_KEEPER_MEMBER) == by_member);
        REQUIRE(decision.flags ==
                (unsigned)(f.declared * PRIMARY_DECLARED + f.tagged * PRIMARY_TAGGED +
                           f.replica * PRIMARY_REPLICA + f.moved * PRIMARY_MOVED +
                           f.live * PRIMARY_LIVE + remote * PRIMARY_REMOTE +
                           outdated * PRIMARY_OUTDATED + holder * PRIMARY_HOLDER +
                           (holder && f.live && f.leads) * PRIMARY_LEADING +
                           omitted * PRIMARY_OMITTED + f.confirmed * PRIMARY_CONFIRMED +
                           kept * PRIMARY_KEPT));
    }
}

/* These are the promises of docs/internals/primary-name.md. */
static void every_decision_keeps_the_promises(void **state)
{
    (void)state;
    for (unsigned number = 0; number < 1U << FACTS; number++) {
        const struct primary_facts f = facts_of(number);
        const struct primary_decision decision = primary_decide(&f);
        const bool omitted = has(decision, PRIMARY_OMITTED);
        const bool kept = has(decision, PRIMARY_KEPT);

        /* The holder keeps its name, and without a holder nobody loses it. */
        if (has(decision, PRIMARY_HOLDER) || primary_proves_holder(&f) ||
            (!f.locked && !f.was_superseded)) {
            REQUIRE(!omitted);
        }
        /* No other member has the name while the lock is held. */
        if (f.locked && !f.has_holder_name && (f.declared ? f.service_has_proof : f.tagged)) {
            REQUIRE(omitted);
        }
        /* A superseded primary does not get it back when the lock becomes free. */
        if (!f.locked && f.was_superseded && (f.declared || f.tagged)) {
            REQUIRE(omitted);
        }
        /* Wrong metadata hides no instance, and an instance without a leader tag is left alone. */
        if (f.locked && !f.confirmed && (f.declared ? !f.service_has_proof : !f.tagged)) {
            REQUIRE(!omitted);
        }
        /* A renamed holder keeps its name, although its file has the former one. */
        if (f.locked && f.declared && f.on_lock_node && !f.service_has_proof) {
            REQUIRE(!omitted);
        }
        /* The rule never starts to ignore a failed node, and stops when the node recovers. */
        if (!f.node_failed || (!f.was_kept_by_lock && !f.was_kept_by_member)) {
            REQUIRE(!kept);
        }
        /* A former primary is not kept in DNS under a leader's tag. */
        if (!has(decision, PRIMARY_HOLDER) && f.tagged && !f.replica) {
            REQUIRE(decision.keeper == PRIMARY_KEEPER_NONE && !kept);
        }
    }
}

/* A tie is decided again after many commands. A change without a cause would wake its readers. */
static void a_repeated_decision_changes_nothing(void **state)
{
    (void)state;
    for (unsigned number = 0; number < 1U << FACTS; number++) {
        struct primary_facts f = facts_of(number);
        const struct primary_decision first = primary_decide(&f);

        f.was_superseded = has(first, PRIMARY_OMITTED);
        f.was_remote = has(first, PRIMARY_REMOTE);
        f.was_outdated = has(first, PRIMARY_OUTDATED);
        f.was_kept_by_lock = has(first, PRIMARY_KEPT) && first.keeper == PRIMARY_KEEPER_LOCK;
        f.was_kept_by_member = has(first, PRIMARY_KEPT) && first.keeper == PRIMARY_KEEPER_MEMBER;
        const struct primary_decision second = primary_decide(&f);

        REQUIRE(second.flags == first.flags && second.keeper == first.keeper);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_decision_matches_the_formulas),
        cmocka_unit_test(every_decision_keeps_the_promises),
        cmocka_unit_test(a_repeated_decision_changes_nothing),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
