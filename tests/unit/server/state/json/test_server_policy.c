/* Tests policies that repeat a name. A repeated rule type must lose no rule, and two different
 * rules for one name must be rejected, because the author can have meant only one of them. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <stdlib.h>
#include <string.h>

#include "kv/acl/caller.h"
#include "server/state/json/policy.h"
#include "tests/unit/support/unit.h"

#define READ "{'policy': 'read'}"
#define WRITE "{'policy': 'write'}"
#define DENY "{'policy': 'deny'}"

static const struct {
    const char *name;
    const char *text; /* Single quotes stand for double quotes. */
    /* The access to the keys "a" and "b" as 'r', 'w' or '-', or NULL if the policy is rejected. */
    const char *created, *imported;
} cases[] = {
    {"JSON repeats a type", "{'key_prefix': {'a': " READ "}, 'key_prefix': {'b': " WRITE "}}", "rw",
     "rw"},
    {"JSON repeats a type with lists", "{'key': [{'a': [" READ "]}], 'key': [{'b': [" WRITE "]}]}",
     "rw", "rw"},
    {"JSON keeps an earlier deny",
     "{'key_prefix': {'a': " DENY "}, 'node': {}, 'key_prefix': {'': " WRITE "}, 'key_prefix': {}}",
     "-w", "-w"},
    {"JSON with escapes and other values",
     " {'x': [1, null, 2.5e1, true, '${', '\\/'],'k\\u0065y':{'\\u0061':" READ "}}\n", "r-", "r-"},
    {"JSON repeats an equal rule", "{'key': {'a': " READ ", 'a': " READ "}}", "r-", "r-"},
    {"JSON repeats a name", "{'key': {'a': " DENY ", 'a': " WRITE "}}", NULL, "--"},
    {"JSON repeats a name in two sections", "{'key': {'a': " DENY "}, 'key': {'a': " WRITE "}}",
     NULL, "--"},
    {"JSON repeats policy", "{'key': {'a': {'policy': 'deny', 'policy': 'write'}}}", NULL, "w-"},
    {"JSON repeats operator", "{'operator': 'deny', 'operator': 'write'}", NULL, "--"},
    {"malformed JSON", "{'key': {'a' " READ "}}", NULL, NULL},
    {"HCL has a name as key and as prefix",
     "key 'a' { policy = 'read' } key_prefix 'a' { policy = 'write' }", "r-", "r-"},
    {"HCL assigns a type twice",
     "key = { a = { policy = 'read' } } key = { b = { policy = 'write' } }", "rw", "rw"},
    {"HCL repeats an equal rule", "key 'a' { policy = 'read' } key 'a' { policy = 'Read' }", "r-",
     "r-"},
    {"HCL repeats a name", "key 'a' { policy = 'write' } key 'a' { policy = 'read' }", NULL, "w-"},
    {"HCL repeats policy", "key 'a' { policy = 'deny' policy = 'write' }", NULL, "w-"},
    {"HCL repeats policy in another case", "key 'a' { policy = 'read' Policy = 'deny' }", NULL,
     "--"},
    {"HCL repeats operator in another case", "operator = 'deny' Operator = 'write'", NULL, "--"},
};

static void expect_access(const char *name, const char *text, enum policy_origin origin,
                          const char *expected)
{
    struct buffer bytes = {0};
    struct errmsg err = {""};
    char found[3] = "";

    permissions_put_head(&bytes, SLICE_EMPTY, 0, false);
    if (policy_compile(slice_from_text(text), origin, &bytes, &err) == 0) {
        struct permissions *permissions = permissions_new(buffer_slice(&bytes));
        const struct caller caller = {.permissions = permissions};

        for (size_t i = 0; i < 2; i++) {
            const struct slice key = slice_from(&"ab"[i], 1);

            found[i] = caller_may(&caller, RESOURCE_KEY, key, ACCESS_WRITE)  ? 'w'
                       : caller_may(&caller, RESOURCE_KEY, key, ACCESS_READ) ? 'r'
                                                                             : '-';
        }
        free(permissions);
    }
    buffer_deinit(&bytes);
    if (strcmp(found, expected == NULL ? "" : expected) != 0) {
        fail_msg("%s (origin %d): got \"%s\" %s", name, origin, found, err.text);
    }
}

static void repeated_names_are_merged_or_rejected(void **state)
{
    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        char *text = strdup(cases[i].text);

        for (char *quote = text; (quote = strchr(quote, '\'')) != NULL;) {
            *quote = '"';
        }
        expect_access(cases[i].name, text, POLICY_NEW, cases[i].created);
        expect_access(cases[i].name, text, POLICY_IMPORTED, cases[i].imported);
        free(text);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(repeated_names_are_merged_or_rejected)};

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
