/* Tests the intrusive hash table. */

#include "tests/unit/support/unit.h"

#include "kv/util/hash_table.h"
#include "kv/util/macros.h"

static bool out_of_memory;

static void *failing_calloc(size_t count, size_t size)
{
    return out_of_memory ? NULL : calloc(count, size);
}

#define calloc failing_calloc
#include "kv/util/hash_table.c" /* The tests make its allocation fail. */
#undef calloc

enum { ITEMS = 600, HASHES = 150 };

struct item {
    bool present;
    struct hash_link link;
};

/* Items share hashes, and the hashes differ in both their low and their high bits. */
static uint32_t hash_of(size_t number)
{
    return (uint32_t)(number % HASHES) * UINT32_C(0x9e3779b1);
}

static void add(struct hash_table *table, struct item *items, size_t number)
{
    items[number] = (struct item){.present = true};
    assert_true(hash_table_reserve(table));
    hash_table_insert(table, &items[number].link, hash_of(number));
}

/* Compares the table with the array. The items were added in the order of their numbers. */
static void check(const struct hash_table *table, const struct item *items)
{
    size_t count = 0;

    for (size_t hash = 0; hash < HASHES; hash++) {
        struct hash_link *link = hash_table_find(table, hash_of(hash));

        for (size_t i = ITEMS / HASHES; i-- > 0;) {
            const struct item *item = &items[i * HASHES + hash];

            if (item->present) {
                assert_ptr_equal(link, &item->link);
                link = hash_table_find_next(link);
                count++;
            }
        }
        assert_null(link);
    }
    assert_int_equal(table->count, count);
}

static void test_lookups_yield_the_newest_item_first_across_growth_and_removal(void **state)
{
    struct item items[ITEMS] = {{0}};
    struct hash_table table = {0};

    (void)state;
    check(&table, items);
    for (size_t i = 0; i < ITEMS; i++) {
        add(&table, items, i);
        assert_true(table.bucket_count >= table.count);
        check(&table, items);
    }
    for (size_t i = 0; i < ITEMS; i++) {
        struct item *item = &items[i * 7 % ITEMS];

        hash_table_remove(&table, &item->link);
        item->present = false;
        check(&table, items);
    }
    hash_table_deinit(&table);
}

static void test_emptying_visits_each_item_once(void **state)
{
    struct item items[ITEMS] = {{0}};
    struct hash_table table = {0};
    struct hash_link *link;
    size_t position = 0, count = 0;

    (void)state;
    assert_null(hash_table_first_from(&table, &position));
    for (size_t i = 0; i < ITEMS; i++) {
        add(&table, items, i);
    }
    while ((link = hash_table_first_from(&table, &position)) != NULL) {
        struct item *item = CONTAINER_OF(link, struct item, link);

        assert_true(item->present);
        item->present = false;
        hash_table_remove(&table, link);
        count++;
    }
    assert_int_equal(count, ITEMS);
    hash_table_deinit(&table);
}

static void test_a_table_that_cannot_grow_still_works(void **state)
{
    struct item items[ITEMS] = {{0}};
    struct hash_table table = {0};

    (void)state;
    out_of_memory = true;
    assert_false(hash_table_reserve(&table));
    for (size_t i = 0; i < ITEMS; i++) {
        out_of_memory = i > 0 && i < ITEMS / 2;
        add(&table, items, i);
        check(&table, items);
    }
    assert_true(table.bucket_count >= ITEMS);
    hash_table_deinit(&table);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_lookups_yield_the_newest_item_first_across_growth_and_removal),
        cmocka_unit_test(test_emptying_visits_each_item_once),
        cmocka_unit_test(test_a_table_that_cannot_grow_still_works),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
