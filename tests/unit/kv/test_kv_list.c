/* Tests listing keys in several steps. Each step must resume exactly where the previous one
 * stopped. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "kv/list.h"
#include "tests/unit/support/kv_fixture.h"
#include "tests/unit/support/unit.h"

enum { ENTRIES = KV_LIST_COUNT_MAX + 10, KEY_BYTES = 600 };

/* Writes the keys d/00000/..., d/00001/... and so on, followed by e, each at the next index. Then
 * deletes the first key and returns the index of that deletion. The d/ keys exceed LMDB's key size
 * limit. */
static uint64_t write_entries(struct store_txn *txn)
{
    char key[KEY_BYTES + 1];
    uint64_t index = 0;

    while (index < ENTRIES) {
        (void)snprintf(key, sizeof(key), "d/%05d/%0*d", (int)index, KEY_BYTES - 8, 0);
        kv_set(txn, ++index, text(key), text("v"), 0);
    }
    kv_set(txn, ++index, text("e"), text("v"), 0);
    (void)snprintf(key, sizeof(key), "d/%05d/%0*d", 0, KEY_BYTES - 8, 0);
    kv_delete(txn, ++index, text(key));
    return index;
}

/* Lists the keys under `prefix` step by step, with "/" as the separator. Appends each name and a
 * space to `names`. Reports the number of entries, the number of steps, and the Raft index of the
 * listing. */
static void list_all(struct store_txn *txn, const char *prefix, struct buffer *names,
                     size_t *entries, size_t *steps, uint64_t *index)
{
    struct buffer last = {0};
    struct buffer name = {0};
    bool listed = false;
    bool done = false;

    *entries = *steps = 0;
    *index = 0;
    for (; !listed; ++*steps) {
        struct kv_list list;
        struct kv_entry entry;

        kv_list_begin(&list, txn, text(prefix), &last);
        while (kv_list_next(&list, &entry, index)) {
            ++*entries;
            if (kv_list_name(&name, entry.key, text(prefix), text("/"))) {
                buffer_append_slice(names, buffer_slice(&name));
                buffer_append_char(names, ' ');
            }
            if (kv_list_full(&list)) {
                break;
            }
        }
        listed = kv_list_end(&list, &last);
    }
    while (!done) {
        done = kv_list_index(txn, text(prefix), &last, index);
    }
    buffer_append_char(names, '\0');
    buffer_deinit(&last);
    buffer_deinit(&name);
}

static void a_listing_in_steps_misses_and_repeats_nothing(void **state)
{
    static const struct {
        const char *prefix;
        size_t entries, steps;
        const char *names; /* NULL if there are too many names to compare */
        /* The listing's expected index is this much lower than the index at which write_entries
         * deleted a key. */
        int before;
    } lists[] = {
        {"", ENTRIES, 2, "d/ e ", 0},
        {"d", ENTRIES - 1, 2, "d/ ", 0},
        {"d/", ENTRIES - 1, 2, NULL, 0},
        {"d/00001", 1, 1, "d/00001/ ", ENTRIES},
        {"e", 1, 1, "e ", 1},
        {"none", 0, 1, "", 0},
    };
    struct fixture fixture;
    struct store_txn txn;

    (void)state;
    fixture_init(&fixture);
    store_write_begin(fixture.store, &txn);
    const uint64_t deleted = write_entries(&txn);

    for (size_t i = 0; i < sizeof(lists) / sizeof(lists[0]); i++) {
        struct buffer names = {0};
        size_t entries;
        size_t steps;
        uint64_t index;

        list_all(&txn, lists[i].prefix, &names, &entries, &steps, &index);
        assert_int_equal(entries, lists[i].entries);
        assert_int_equal(steps, lists[i].steps);
        assert_int_equal(index, deleted - (uint64_t)lists[i].before);
        if (lists[i].names != NULL) {
            assert_string_equal(names.data, lists[i].names);
        }
        buffer_deinit(&names);
    }
    check_ok(txn.failure);
    store_write_abort(&txn);
    fixture_deinit(&fixture);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_listing_in_steps_misses_and_repeats_nothing),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
