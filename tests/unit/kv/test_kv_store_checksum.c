/* Tests that the store's checksum depends on its state, and on nothing else. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "tests/unit/support/kv_fixture.h"
#include "tests/unit/support/unit.h"

static void equal_states_have_equal_checksums(void **state)
{
    struct fixture a;
    struct fixture b;
    struct store_txn txn;
    char key[700];

    (void)state;
    fixture_init(&a);
    fixture_init(&b);
    assert_true(fixture_read_checksum(&a) == fixture_read_checksum(&b));

    /* Give both stores the same records by different routes. The second store gets them in reverse
     * order, along with temporary long keys and different applied indexes. */
    for (int i = 0; i < 40; i++) {
        struct fixture *fixture = i < 20 ? &a : &b;
        memset(key, 'x', sizeof(key));
        key[100] = (char)('a' + (i < 20 ? i : 39 - i));
        store_write_begin(fixture->store, &txn);
        store_put(&txn, STORE_KV, slice_from(key, sizeof(key)), text("v"));
        if (i >= 20) {
            key[200] = 'q';
            store_put(&txn, STORE_KV, slice_from(key, sizeof(key)), text("v"));
            assert_true(store_delete(&txn, STORE_KV, slice_from(key, sizeof(key))));
        }
        store_applied_set(&txn, 1, (uint64_t)i);
        check_ok(store_write_commit(&txn));
        store_changes_free(&txn);
    }
    assert_true(fixture_read_checksum(&a) == fixture_read_checksum(&b));

    const uint64_t before = fixture_read_checksum(&a);
    put_text(&a, "k", "v");
    assert_true(fixture_read_checksum(&a) != before);
    fixture_deinit(&a);
    fixture_deinit(&b);
}

/* The checksum must change if a byte moves between key and value, or a record moves to another
 * table. */
static void different_states_have_different_checksums(void **state)
{
    static const struct {
        enum store_table table;
        const char *key, *value;
    } cases[] = {{STORE_KV, "a", "b"},     {STORE_KV, "ab", ""}, {STORE_KV, "", "ab"},
                 {STORE_INDEX, "a", "b"},  {STORE_KV, "b", "a"}, {STORE_KV, "a", "b\x01"},
                 {STORE_SESSION, "a", "b"}};
    uint64_t sums[sizeof(cases) / sizeof(cases[0])];

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct fixture fixture;
        struct store_txn txn;
        fixture_init(&fixture);
        store_write_begin(fixture.store, &txn);
        store_put(&txn, cases[i].table, text(cases[i].key), text(cases[i].value));
        check_ok(store_write_commit(&txn));
        store_changes_free(&txn);
        sums[i] = fixture_read_checksum(&fixture);
        fixture_deinit(&fixture);
        for (size_t j = 0; j < i; j++) {
            if (sums[i] == sums[j]) {
                fail_msg("cases %zu and %zu have one checksum", i, j);
            }
        }
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(equal_states_have_equal_checksums),
        cmocka_unit_test(different_states_have_different_checksums),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
