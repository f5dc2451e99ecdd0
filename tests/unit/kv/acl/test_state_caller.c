/* Tests ACL authorization by comparing caller_may with a simple model on random rules. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "kv/acl/caller.h"
#include "tests/unit/support/unit.h"

enum { RULES = 12, NAME_BYTES = 5 };

struct rule {
    char name[NAME_BYTES];
    enum caller_resource resource;
    enum caller_access access;
    bool prefix;
};

static unsigned draw(unsigned bound)
{
    static uint64_t state = 1;

    state = state * 6364136223846793005ULL + 1442695040888963407ULL;
    return (unsigned)(state >> 33) % bound;
}

static struct rule draw_rule(void)
{
    struct rule rule = {.resource = draw(2) ? RESOURCE_KEY : RESOURCE_NODE};

    rule.access = ACCESS_READ + draw(4);
    rule.prefix = draw(2);
    for (unsigned i = 0, size = draw(NAME_BYTES); i < size; i++) {
        rule.name[i] = "ab"[draw(2)];
    }
    return rule;
}

/* The reference model. It applies the ACL matching rules literally, by examining every rule in
 * turn. */
static bool model_may(const struct rule *rules, bool allow, const struct rule *requested)
{
    const bool tree = requested->access == ACCESS_WRITE_TREE;
    const struct slice name = slice_from_text(requested->name);
    enum caller_access level = allow ? ACCESS_WRITE : ACCESS_DENY;
    size_t best = 0;

    for (const struct rule *rule = rules; rule < rules + RULES; rule++) {
        const struct slice own = slice_from_text(rule->name);
        const size_t rank = rule->prefix ? own.size + 1 : SIZE_MAX;
        enum caller_access merged = rule->access;

        for (const struct rule *twin = rules; twin < rules + RULES; twin++) {
            if (twin->resource == rule->resource && twin->prefix == rule->prefix &&
                strcmp(twin->name, rule->name) == 0 && twin->access > merged) {
                merged = twin->access;
            }
        }
        if (rule->resource != requested->resource) {
            continue;
        }
        if (tree && slice_starts_with(own, name) && merged != ACCESS_WRITE) {
            return false;
        }
        if (rank > best &&
            (rule->prefix ? slice_starts_with(name, own) : !tree && slice_equal(name, own))) {
            best = rank;
            level = merged;
        }
    }
    return level != ACCESS_DENY && level >= (tree ? ACCESS_WRITE : requested->access);
}

static void sorted_rules_decide_like_a_linear_search(void **state)
{
    (void)state;
    for (int round = 0; round < 2000; round++) {
        struct rule rules[RULES];
        struct buffer bytes = {0};

        permissions_put_head(&bytes, SLICE_EMPTY, 0, round % 2);
        for (size_t i = 0; i < RULES; i++) {
            rules[i] = draw_rule();
            permissions_put_rule(&bytes, rules[i].resource, slice_from_text(rules[i].name),
                                 rules[i].prefix, rules[i].access);
        }
        struct permissions *permissions = permissions_new(buffer_slice(&bytes));
        const struct caller caller = {.permissions = permissions};

        for (int i = 0; i < 50; i++) {
            struct rule requested = draw_rule();

            requested.access =
                requested.access == ACCESS_DENY ? ACCESS_WRITE_TREE : requested.access;
            assert_int_equal(caller_may(&caller, requested.resource,
                                        slice_from_text(requested.name), requested.access),
                             model_may(rules, round % 2, &requested));
        }
        assert_false(caller_may(&caller, RESOURCE_ACL, SLICE_EMPTY, ACCESS_READ));
        assert_null(permissions_new(slice_from(bytes.data, bytes.size - 1)));
        free(permissions);
        buffer_deinit(&bytes);
    }
}

static void a_zeroed_caller_may_access_only_public_resources(void **state)
{
    (void)state;
    for (enum caller_resource resource = 0; resource <= RESOURCE_PUBLIC; resource++) {
        assert_int_equal(caller_may(&(struct caller){0}, resource, SLICE_EMPTY, ACCESS_READ),
                         resource == RESOURCE_PUBLIC);
    }
}

static const char *const key_names[] = {"", "a", "A", "ab", "b", "abc", "ac", "Ab", "c"};

/* Returns permissions with a few random rules for the first five of key_names. */
static struct permissions *draw_key_permissions(void)
{
    struct buffer bytes = {0};

    permissions_put_head(&bytes, SLICE_EMPTY, 0, draw(4) == 0);
    for (unsigned count = draw(4); count > 0; count--) {
        permissions_put_rule(&bytes, RESOURCE_KEY, slice_from_text(key_names[draw(5)]), draw(3) > 0,
                             1 + draw(ACCESS_DENY));
    }
    struct permissions *permissions = permissions_new(buffer_slice(&bytes));

    buffer_deinit(&bytes);
    return permissions;
}

static void assert_same_access(const struct caller callers[2], struct slice prefix,
                               enum caller_access access)
{
    for (size_t i = 0; i < sizeof(key_names) / sizeof(key_names[0]); i++) {
        const struct slice name = slice_from_text(key_names[i]);

        if (name.size >= prefix.size &&
            slice_equal_nocase(slice_from(name.data, prefix.size), prefix)) {
            assert_int_equal(caller_may(&callers[0], RESOURCE_KEY, name, access),
                             caller_may(&callers[1], RESOURCE_KEY, name, access));
        }
    }
}

static void callers_with_equal_descriptions_may_read_the_same(void **state)
{
    unsigned equal = 0;

    (void)state;
    for (int round = 0; round < 100000; round++) {
        const struct slice prefix = slice_from_text(key_names[draw(4)]);
        const bool key_list = draw(2) == 0;
        struct permissions *permissions[2];
        struct buffer readable[2] = {0};
        struct caller callers[2];

        for (size_t i = 0; i < 2; i++) {
            permissions[i] = draw_key_permissions();
            callers[i] = (struct caller){.permissions = permissions[i], .key_list = key_list};
            caller_put_readable(&readable[i], &callers[i], RESOURCE_KEY, prefix);
        }
        if (slice_equal(buffer_slice(&readable[0]), buffer_slice(&readable[1]))) {
            equal += !slice_equal(permissions[0]->bytes, permissions[1]->bytes);
            assert_same_access(callers, prefix, ACCESS_READ);
            if (key_list) {
                assert_same_access(callers, prefix, ACCESS_LIST);
            }
        }
        for (size_t i = 0; i < 2; i++) {
            buffer_deinit(&readable[i]);
            free(permissions[i]);
        }
    }
    assert_true(equal > 5000);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(sorted_rules_decide_like_a_linear_search),
        cmocka_unit_test(a_zeroed_caller_may_access_only_public_resources),
        cmocka_unit_test(callers_with_equal_descriptions_may_read_the_same),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
