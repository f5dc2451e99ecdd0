/* Tests which clusters the history remembers. */

#include "tests/unit/support/state_fixture.h"

#include "kv/kv.h"
#include "server/base/wall.h"
#include "server/diagnostics/explain/history.h"
#include "server/state/tables/journal.h"
#include "tests/unit/support/unit.h"

static const struct {
    const char *leader_key;
    uint64_t lost_minutes_ago;
    bool remembered;
} clusters[] = {
    {"service/shop/leader", 600, true}, /* It is down, but has its configuration. */
    {"service/sho/leader", 16, false},
    {"service/recent/leader", 5, true},
};

/* Regression test: each removed cluster kept its record, until they displaced those of others. */
static void a_removed_cluster_is_forgotten(void **state)
{
    struct history history = {0};
    struct store *store;
    struct store_txn txn;
    struct errmsg err;

    (void)state;
    assert_int_equal(store_open(&(struct store_options){0}, &store, &err), STORE_OK);
    assert_int_equal(store_write_begin(store, &txn), STORE_OK);
    assert_int_equal(kv_set(&txn, 1, SLICE_LITERAL("service/shop/config"), SLICE_EMPTY, 0), 0);
    for (size_t i = 0; i < ARRAY_COUNT(clusters); i++) {
        const struct journal_entry entry = {
            .kind = JOURNAL_LOCK_LOST,
            .time_ms = wall_now_ms() - clusters[i].lost_minutes_ago * 60 * 1000,
            .text[JOURNAL_KEY] = slice_from_text(clusters[i].leader_key)};

        assert_int_equal(journal_append(&txn, &entry), STORE_OK);
    }
    assert_int_equal(store_write_commit(&txn), STORE_OK);
    store_changes_free(&txn);

    history_update(&history, store);
    for (size_t i = 0; i < ARRAY_COUNT(clusters); i++) {
        const json_t *record = history_find(&history, slice_from_text(clusters[i].leader_key));

        if ((record != NULL) != clusters[i].remembered) {
            fail_msg("%s", clusters[i].leader_key);
        }
    }
    history_deinit(&history);
    store_close(store);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(a_removed_cluster_is_forgotten)};

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
