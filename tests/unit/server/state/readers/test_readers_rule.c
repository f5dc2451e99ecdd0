/* Tests the rule for readers on every combination of its facts, for up to eight replicas of each
 * level. */

#include "server/state/readers/readers_rule.h"
#include "tests/unit/support/unit.h"

enum { COUNTS = 9, LEVELS = 3, MODES = 3 };
enum { NAMES = COUNTS * COUNTS * COUNTS * MODES * 2 };

/* The members that have a passing instance under one name. */
struct name {
    enum readers_mode mode;
    size_t counts[LEVELS];
    bool holder_passes;
};

static struct name name_of(unsigned number)
{
    struct name name = {.holder_passes = number % 2 == 1};

    number /= 2;
    name.mode = (enum readers_mode)(READERS_MODE_STALE + number % MODES);
    number /= MODES;
    for (size_t level = 0; level < LEVELS; level++) {
        name.counts[level] = number % COUNTS;
        number /= COUNTS;
    }
    return name;
}

static struct readers_facts facts_of(const struct name *name, enum readers_level level)
{
    return (struct readers_facts){.mode = name->mode,
                                  .level = level,
                                  .passes = true,
                                  .current = name->counts[READERS_CURRENT],
                                  .behind = name->counts[READERS_BEHIND],
                                  .broken = name->counts[READERS_BROKEN],
                                  .holder_serves =
                                      name->holder_passes && name->mode == READERS_MODE_PRIMARY};
}

/* Returns how many replicas of a level the name leads to. */
static size_t named(const struct name *name, enum readers_level level)
{
    const struct readers_facts facts = facts_of(name, level);

    if (readers_omits(&facts)) {
        return 0;
    }
    return name->counts[level];
}

static bool names_holder(const struct name *name)
{
    struct readers_facts facts = facts_of(name, READERS_CURRENT);

    facts.holder = true;
    return name->holder_passes && !readers_omits(&facts);
}

/* Returns the worst level that the manual's steps name, or -1 if they name no replica. */
static int worst_level_named(const struct name *name)
{
    const size_t current = name->counts[READERS_CURRENT];
    const size_t following = current + name->counts[READERS_BEHIND];

    if (current == 0 && name->mode == READERS_MODE_PRIMARY && name->holder_passes) {
        return -1;
    }
    if (name->mode == READERS_MODE_NONE || (current > 0 && 2 * current >= following)) {
        return READERS_CURRENT;
    }
    if (following > 0) {
        return READERS_BEHIND;
    }
    return READERS_BROKEN;
}

static void every_name_follows_the_steps_of_the_manual(void **state)
{
    (void)state;
    for (unsigned number = 0; number < NAMES; number++) {
        const struct name name = name_of(number);

        for (int level = 0; level < LEVELS; level++) {
            const bool wanted = level <= worst_level_named(&name);

            assert_int_equal(named(&name, (enum readers_level)level), wanted * name.counts[level]);
        }
    }
}

static void every_name_keeps_the_promises(void **state)
{
    (void)state;
    for (unsigned number = 0; number < NAMES; number++) {
        const struct name name = name_of(number);
        const size_t current = name.counts[READERS_CURRENT];
        const size_t following = current + name.counts[READERS_BEHIND];
        const size_t all = following + name.counts[READERS_BROKEN];
        const size_t kept = named(&name, READERS_CURRENT) + named(&name, READERS_BEHIND);
        const size_t responses = kept + named(&name, READERS_BROKEN) + names_holder(&name);

        assert_int_equal(named(&name, READERS_CURRENT), current);
        if (name.mode == READERS_MODE_NONE) {
            assert_int_equal(responses, current);
            continue;
        }
        assert_int_equal(responses > 0, all > 0 || name.holder_passes);
        if (name.mode == READERS_MODE_STALE) {
            assert_true(2 * kept >= following);
            assert_int_equal(names_holder(&name), name.holder_passes && all == 0);
        } else {
            assert_int_equal(names_holder(&name), name.holder_passes && current == 0);
        }
    }
}

/* A replica's flag must be right when its check starts to pass, and a promoted replica must lose
 * its level at once. */
static void the_check_matters_only_for_the_holder_and_the_level_only_for_replicas(void **state)
{
    (void)state;
    for (unsigned number = 0; number < NAMES * LEVELS; number++) {
        const struct name name = name_of(number / LEVELS);
        struct readers_facts facts = facts_of(&name, (enum readers_level)(number % LEVELS));
        const bool omitted = readers_omits(&facts);

        facts.passes = false;
        assert_int_equal(readers_omits(&facts), omitted);
        facts.holder = true;
        assert_false(readers_omits(&facts));
        facts.passes = true;
        assert_int_equal(name.holder_passes && !readers_omits(&facts), names_holder(&name));
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_name_follows_the_steps_of_the_manual),
        cmocka_unit_test(every_name_keeps_the_promises),
        cmocka_unit_test(the_check_matters_only_for_the_holder_and_the_level_only_for_replicas),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
