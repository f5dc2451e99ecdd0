/* Tests the rules for the automatic removal of voters with every site of up to nine voters. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <string.h>

#include "server/consensus/membership/consensus_size.h"
#include "tests/unit/support/unit.h"

enum { VOTERS_MAX = 9 };

static const char *refusal_of_stopping(size_t voters, size_t running, size_t staying,
                                       uint64_t minimum)
{
    return consensus_size_refusal(&(struct consensus_removal){
        .remaining = voters - 1, .running = running, .staying = staying, .minimum = minimum});
}

/* Returns the number of voters after autopilot has removed as many as it may. */
static size_t voters_after_cleanup(size_t voters, size_t living, uint64_t minimum)
{
    while (consensus_size_may_shrink(voters, living, minimum)) {
        voters--;
    }
    return voters;
}

static void dead_voters_are_removed_down_to_an_odd_number(void **state)
{
    static const struct {
        size_t voters, living, minimum, remaining;
    } rows[] = {
        {2, 1, 0, 2}, /* The living are no majority. */
        {6, 3, 0, 6}, /* The same. */
        {3, 2, 0, 3}, /* a reboot */
        {5, 4, 0, 5}, /* a reboot */
        {5, 4, 3, 5}, /* a reboot in a site that has grown */
        {5, 3, 0, 3}, /* two deaths, after which a third is survived */
        {5, 3, 5, 5}, /* two deaths with min_quorum */
        {4, 3, 3, 3}, /* a replacement */
        {6, 5, 5, 5}, /* a replacement */
        {6, 4, 5, 5}, /* a replacement while another server is down */
        {6, 4, 0, 5}, /* The same without min_quorum. */
    };

    (void)state;
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        assert_int_equal(voters_after_cleanup(rows[i].voters, rows[i].living, rows[i].minimum),
                         rows[i].remaining);
    }
}

static void the_cleanup_gains_as_much_as_the_removal_of_all_dead_voters(void **state)
{
    (void)state;
    for (size_t voters = 1; voters <= VOTERS_MAX; voters++) {
        for (size_t living = voters / 2 + 1; living <= voters; living++) {
            const size_t remaining = voters_after_cleanup(voters, living, 0);

            assert_true(remaining >= living);
            assert_int_equal(remaining / 2 + 1, living / 2 + 1);
            assert_true(remaining == voters || remaining % 2 == 1);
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
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(dead_voters_are_removed_down_to_an_odd_number),
        cmocka_unit_test(the_cleanup_gains_as_much_as_the_removal_of_all_dead_voters),
        cmocka_unit_test(a_stopping_voter_is_removed_if_it_is_surplus_and_the_others_work),
        cmocka_unit_test(a_refusal_gives_its_reason),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
