/* Tests the memory budgets with random sequences of charges from many addresses. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "kv/util/macros.h"
#include "server/net/budget.h"
#include "tests/unit/support/unit.h"

enum { PEERS = 100, CHARGES = 20000, STEPS = 100000, VALUE_BYTES = 512 * 1024 };

static struct budget *peers[PEERS];
static struct budget_charge charges[CHARGES];

/* Odd peers are on the server port, and even ones on the HTTP ports. */
static int set_up(void **state)
{
    (void)state;
    for (size_t i = 0; i < PEERS; i++) {
        const unsigned char address[16] = {10, 0, 0, (unsigned char)i};

        peers[i] = budget_new(i % 2 == 1 ? BUDGET_SERVER : BUDGET_HTTP, address);
        assert_non_null(peers[i]);
    }
    return 0;
}

static int tear_down(void **state)
{
    (void)state;
    for (size_t i = 0; i < CHARGES; i++) {
        budget_release(&charges[i]);
    }
    for (size_t i = 0; i < PEERS; i++) {
        budget_unref(peers[i]); /* It asserts that nothing is still charged. */
    }
    assert_false(budget_is_scarce(true));
    return 0;
}

/* Replaces a random charge, as a caller does. Returns by how much the sum has changed. */
static int64_t charge_randomly(unsigned *seed, size_t bytes_max, bool anonymous)
{
    struct budget_charge *charge = &charges[(size_t)rand_r(seed) % CHARGES];
    const size_t before = charge->bytes;

    budget_release(charge);
    budget_attach(charge, peers[(size_t)rand_r(seed) % PEERS]);
    budget_set_anonymous(charge, anonymous);
    if (!budget_set(charge, (size_t)rand_r(seed) % bytes_max)) {
        budget_release(charge);
    }
    return (int64_t)charge->bytes - (int64_t)before;
}

static bool fits(struct budget *peer, size_t bytes, bool anonymous)
{
    struct budget_charge charge = {0};

    budget_attach(&charge, peer);
    budget_set_anonymous(&charge, anonymous);
    const bool admitted = budget_set(&charge, bytes);

    budget_release(&charge);
    return admitted;
}

static void all_addresses_and_ports_share_one_total(void **state)
{
    unsigned seed = 1;
    int64_t sum = 0;

    (void)state;
    for (size_t step = 0; step < STEPS; step++) {
        sum += charge_randomly(&seed, 2 * VALUE_BYTES, step % 2 == 0);
        assert_in_range(sum, 0,
                        BUDGET_TOTAL_BYTES_MAX + BUDGET_RESERVES_BYTES_MAX +
                            2 * BUDGET_TINY_EXTRA_BYTES + PEERS * BUDGET_GUARANTEED_BYTES);
    }
    assert_true(sum > BUDGET_TOTAL_BYTES_MAX);

    struct budget *link = budget_new(BUDGET_LINK, (const unsigned char[16]){0});

    assert_true(fits(link, BUDGET_PEER_BYTES_MAX, false));
    budget_unref(link);
}

static void anonymous_clients_leave_the_rest_to_the_others(void **state)
{
    static const size_t sizes[] = {2 * VALUE_BYTES, BUDGET_SMALL_BYTES, BUDGET_TINY_BYTES};
    struct budget *newcomer = budget_new(BUDGET_HTTP, (const unsigned char[16]){0});
    unsigned seed = 2;

    (void)state;
    for (size_t step = 0; step < STEPS; step++) {
        (void)charge_randomly(&seed, sizes[step % ARRAY_COUNT(sizes)], true);
        assert_true(
            fits(peers[step % PEERS], BUDGET_TOTAL_BYTES_MAX - BUDGET_ANONYMOUS_BYTES_MAX, false));
        assert_true(fits(newcomer, BUDGET_SMALL_BYTES, true));
    }
    assert_true(budget_is_scarce(true));
    assert_false(fits(newcomer, BUDGET_RESERVED_BYTES, true));
    budget_unref(newcomer);
}

static void the_pools_yield_to_requests_but_keep_a_quarter(void **state)
{
    static const size_t sizes[] = {BUDGET_CONNS_BYTES_MAX, BUDGET_SHARED_BYTES_MAX};
    size_t counted[BUDGET_POOLS] = {0};
    unsigned seed = 3;
    int64_t sum = 0;

    (void)state;
    for (size_t step = 0; step < STEPS; step++) {
        const enum budget_pool pool = step % 2 == 0 ? BUDGET_CONNS : BUDGET_SHARED;
        const size_t bytes = (size_t)rand_r(&seed) % (2 * sizes[pool]);

        sum += charge_randomly(&seed, 2 * VALUE_BYTES, step % 3 == 0);
        budget_pool_set(pool, &counted[pool], 0);
        if (budget_pool_is_full(pool, bytes)) {
            assert_true(bytes > sizes[pool] / 4);
            continue;
        }
        budget_pool_set(pool, &counted[pool], bytes);
        assert_int_equal(budget_client_bytes(), (size_t)sum + counted[0] + counted[1]);
        assert_true(bytes <= sizes[pool]);
        assert_true(bytes <= sizes[pool] / 4 || budget_client_bytes() <= BUDGET_ACCOUNT_BYTES_MAX);
    }
    budget_pool_set(BUDGET_CONNS, &counted[BUDGET_CONNS], 0);
    budget_pool_set(BUDGET_SHARED, &counted[BUDGET_SHARED], 0);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(the_pools_yield_to_requests_but_keep_a_quarter, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(all_addresses_and_ports_share_one_total, set_up, tear_down),
        cmocka_unit_test_setup_teardown(anonymous_clients_leave_the_rest_to_the_others, set_up,
                                        tear_down),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
