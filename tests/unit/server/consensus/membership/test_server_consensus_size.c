/* Tests the rule for the automatic removal of voters with every site of up to nine voters. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <string.h>

#include "server/consensus/membership/consensus_size.h"
#include "tests/unit/support/unit.h"

enum { VOTERS_MAX = 9 };

static const char *refusal_of_dead(size_t voters, size_t dead, uint64_t minimum)
{
    const size_t alive = voters - dead;

    return consensus_size_refusal(&(struct consensus_removal){.dead = true,
                                                              .voters = voters,
                                                              .remaining = alive,
                                                              .running = alive,
                                                              .staying = alive,
                                                              .minimum = minimum});
}

static const char *refusal_of_stopping(size_t voters, size_t running, size_t staying,
                                       uint64_t minimum)
{
    return consensus_size_refusal(&(struct consensus_removal){.voters = voters,
                                                              .remaining = voters - 1,
                                                              .running = running,
                                                              .staying = staying,
                                                              .minimum = minimum});
}

static void dead_voters_are_removed_as_in_consul_unless_there_are_three_voters(void **state)
{
    (void)state;
    for (size_t voters = 1; voters <= VOTERS_MAX; voters++) {
        for (size_t dead = 1; dead <= voters; dead++) {
            for (uint64_t minimum = 0; minimum <= VOTERS_MAX; minimum++) {
                const bool consul = dead <= (voters - 1) / 2 && voters - dead >= minimum;

                assert_int_equal(refusal_of_dead(voters, dead, minimum) == NULL,
                                 consul && voters != 3);
            }
        }
    }
}

static void check_stopping(size_t voters, size_t running, size_t staying)
{
    const bool works = 2 * running > voters - 1 && staying > 0;

    for (uint64_t minimum = 0; minimum <= VOTERS_MAX; minimum++) {
        const bool surplus = minimum > 0 && voters > minimum && voters != 3;

        assert_int_equal(refusal_of_stopping(voters, running, staying, minimum) == NULL,
                         surplus && works);
    }
}

static void a_stopping_voter_is_removed_if_it_is_surplus_and_the_others_work(void **state)
{
    (void)state;
    for (size_t voters = 1; voters <= VOTERS_MAX; voters++) {
        for (size_t running = 0; running < voters; running++) {
            for (size_t staying = 0; staying <= running; staying++) {
                check_stopping(voters, running, staying);
            }
        }
    }
}

static void a_refusal_gives_its_reason(void **state)
{
    (void)state;
    assert_non_null(strstr(refusal_of_stopping(4, 3, 3, 0), "-min-quorum=N"));
    assert_string_equal(refusal_of_stopping(4, 3, 3, 4), "the site has no surplus voter");
    assert_non_null(strstr(refusal_of_stopping(3, 2, 2, 1), "needs three"));
    assert_non_null(strstr(refusal_of_stopping(4, 1, 1, 3), "keep running"));
    assert_non_null(strstr(refusal_of_dead(3, 1, 0), "needs three"));
    assert_non_null(strstr(refusal_of_dead(6, 3, 0), "not a minority"));
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(dead_voters_are_removed_as_in_consul_unless_there_are_three_voters),
        cmocka_unit_test(a_stopping_voter_is_removed_if_it_is_surplus_and_the_others_work),
        cmocka_unit_test(a_refusal_gives_its_reason),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
