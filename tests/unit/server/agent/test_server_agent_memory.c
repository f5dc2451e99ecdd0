/* Tests that a failed allocation is reported when the JSON of a service definition is copied or
 * converted to the catalog's binary encoding. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "server/agent/agent_definition.h"
#include "tests/unit/support/unit.h"

static bool malloc_fails;

/* Include the source under test with malloc() redefined, so that `malloc_fails` affects only the
 * allocations in that source. */
#define malloc(size) (malloc_fails ? NULL : malloc(size))
#include "server/state/json/catalog_json.c" /* NOLINT(bugprone-suspicious-include) */
#undef malloc

/* Regression test: these functions allocate an array to sort the keys of a JSON object. When that
 * allocation failed, they treated the object as empty instead of reporting the failure. */
static void an_object_is_never_silently_emptied(void **state)
{
    static const char *const none[] = {NULL};
    json_t *meta = json_pack("{s:s}", "k", "v");
    json_t *addresses = json_pack("{s:{s:s}}", "lan", "Address", "10.0.0.1");
    const struct service_json service = {.tagged_addresses = addresses};

    (void)state;
    for (int fails = 0; fails < 2; fails++) {
        struct buffer packed = {0};

        malloc_fails = fails == 1;
        json_t *copy = agent_definition_copy_without(meta, none);

        assert_true(malloc_fails ? copy == NULL : json_equal(copy, meta));
        json_decref(copy);
        (void)catalog_json_pack_map(&packed, meta);
        assert_int_equal(packed.failed, malloc_fails);
        (void)service_json_pack_addresses(&packed, &service, false);
        assert_int_equal(packed.failed, malloc_fails);
        buffer_deinit(&packed);
    }
    json_decref(addresses);
    json_decref(meta);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(an_object_is_never_silently_emptied)};

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
