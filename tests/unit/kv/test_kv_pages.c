/* Tests the store's size and limit with the page sizes of other kernels. Some arm64 and POWER
 * systems have pages of 64 KiB, but those of LMDB have at most 32 KiB. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "tests/unit/support/kv_fixture.h"
#include "tests/unit/support/unit.h"

enum { LIMIT_BYTES = 8 << 20, VALUE_BYTES = 200 };

static long pretended_page_bytes; /* 0 for the real size */

/* Replaces the C library's function, also for LMDB. The sanitizers call it before they are ready.
 */
__attribute__((no_sanitize("address", "thread"))) long sysconf(int name)
{
    if (name == _SC_PAGESIZE && pretended_page_bytes > 0) {
        return pretended_page_bytes;
    }
    return __sysconf(name);
}

/* Writes records until the store is full, and returns the size of their values. */
static uint64_t fill(struct store *store)
{
    static const char value[VALUE_BYTES];

    for (uint64_t count = 0;; count += 500) {
        struct store_txn txn;

        store_write_begin(store, &txn);
        for (uint64_t i = count; i < count + 500; i++) {
            char key[32];

            (void)snprintf(key, sizeof(key), "%08llu", (unsigned long long)i);
            store_put(&txn, STORE_KV, text(key), slice_from(value, sizeof(value)));
        }
        if (!store_ok(&txn)) {
            check_rc(store_write_commit(&txn), STORE_EFULL);
            return count * VALUE_BYTES;
        }
        check_ok(store_write_commit(&txn));
        store_changes_free(&txn);
    }
}

static void the_size_and_the_limit_do_not_depend_on_the_kernels_pages(void **state)
{
    (void)state;
    for (long page_bytes = getpagesize(); page_bytes <= 65536; page_bytes *= 2) {
        struct fixture fixture;
        struct store_usage usage;

        print_message("  %ld bytes\n", page_bytes);
        pretended_page_bytes = page_bytes;
        fixture_open(&fixture, LIMIT_BYTES);
        const uint64_t value_bytes = fill(fixture.store);

        store_usage(fixture.store, &usage);
        fixture_deinit(&fixture);
        pretended_page_bytes = 0;
        assert_in_range(usage.used_bytes, value_bytes, value_bytes + value_bytes / 4);
        assert_in_range(usage.memory_bytes, usage.used_bytes, usage.used_bytes + LIMIT_BYTES / 4);
        assert_in_range(value_bytes, LIMIT_BYTES - LIMIT_BYTES / 4, LIMIT_BYTES);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_size_and_the_limit_do_not_depend_on_the_kernels_pages),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
