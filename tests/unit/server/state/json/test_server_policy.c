/* Tests that a policy loses no rule in silence. A new one is rejected or gets a warning, and an
 * imported one keeps its meaning. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <ctype.h>
#include <stdlib.h>
#include <string.h>

#include "kv/acl/caller.h"
#include "kv/util/macros.h"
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
    {"a comment hides the lines that end with CR",
     "key 'a' {policy = 'read'}\r# b\rkey 'b' {policy = 'write'}\r", NULL, "r-"},
    {"JSON keeps an earlier deny",
     "{'key_prefix': {'a': " DENY "}, 'node': {}, 'key_prefix': {'': " WRITE "}, 'key_prefix': {}}",
     "-w", "-w"},
    {"JSON with escapes and other values",
     " {'sentinel': [1, null, 2.5e1, true, '${', '\\/'],'k\\u0065y':{'\\u0061':" READ "}}\n", "r-",
     "r-"},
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
    {"a misspelled resource", "key_prefix '' { policy = 'read' } key_prefx 'a' { policy = 'deny' }",
     NULL, "rr"},
    {"a misspelled resource in JSON", "{'key': {'a': " READ "}, 'keys': {'b': " READ "}}", NULL,
     "r-"},
    {"a name is not trimmed or converted",
     "key ' a' { policy = 'read' } key 'B' { policy = 'read' }", "--", "--"},
    {"null is not set", "{'operator': null, 'mesh': null, 'key': {'a': " READ "}}", "r-", "r-"},
    {"mesh has an invalid level", "mesh = 'list'", NULL, "--"},
    {"peering has another type", "peering = true", NULL, "--"},
    {"intentions have another type", "service 'a' { policy = 'read' intentions = true }", NULL,
     "--"},
    {"policy has another type", "key 'a' { policy = ['read'] }", NULL, NULL},
};

/* Returns a copy of `text` with double quotes for single ones. The caller frees it. */
static char *with_quotes(const char *text)
{
    char *copy = strdup(text);

    for (char *quote = copy; (quote = strchr(quote, '\'')) != NULL;) {
        *quote = '"';
    }
    return copy;
}

static void expect_access(const char *name, const char *text, enum policy_origin origin,
                          const char *expected)
{
    struct buffer bytes = {0};
    struct errmsg err = {""};
    char found[3] = "";

    permissions_put_head(&bytes, SLICE_EMPTY, 0, false);
    if (policy_compile(slice_from_text(text), origin, &bytes, NULL, &err) == 0) {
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

static void no_rule_is_lost(void **state)
{
    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        char *text = with_quotes(cases[i].text);

        expect_access(cases[i].name, text, POLICY_NEW, cases[i].created);
        expect_access(cases[i].name, text, POLICY_IMPORTED, cases[i].imported);
        free(text);
    }
}

static void a_rule_without_effect_gets_a_warning(void **state)
{
    /* Each row has a policy, and a part of its only warning or NULL. */
    static const char *const rows[][2] = {
        {"key_prefix '/service/' { policy = 'write' }", "key_prefix \"/service/\" matches no key"},
        {"node '' { policy = 'read' }", "only the empty name"},
        {"key { policy = 'deny' }", "give it a name"},
        {"operator = 'Write'", "lower case"},
        {"operator_prefix '' { policy = 'deny' }", "omit _prefix"},
        {"service 'a' { policy = 'read' intention = 'deny' }", "a field without effect"},
        {"namespace 'default' { key 'a' { policy = 'deny' } }", "top level"},
        {"mesh = 'write' peering = 'read' identity_prefix '' { policy = 'read' }", NULL},
        {"service 'a' { policy = 'read' intentions = 'deny' }", NULL},
        {"key 'a' { policy = 'write' sentinel { code = 'x' } }", NULL},
        {"query '' { policy = 'write' } key_prefix '' { policy = 'read' }", NULL},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        char *text = with_quotes(rows[i][0]);
        json_t *warnings = json_array();
        struct buffer bytes = {0};

        assert_int_equal(policy_compile(slice_from_text(text), POLICY_NEW, &bytes, warnings, NULL),
                         0);
        if (json_array_size(warnings) != (rows[i][1] != NULL) ||
            (rows[i][1] != NULL &&
             strstr(json_string_value(json_array_get(warnings, 0)), rows[i][1]) == NULL)) {
            fail_msg("%s: got %s", text, json_dumps(warnings, 0));
        }
        json_decref(warnings);
        buffer_deinit(&bytes);
        free(text);
    }
}

/* Writes the same policy in a random layout. If `misspells` is set, a resource loses a letter. */
static void put_respelled(struct buffer *out, unsigned seed, bool misspells)
{
    static const char *const rules[][3] = {
        {"key_prefix", "", "read"}, {"key", "b", "deny"}, {"key_prefix", "a", "write"}};
    static const char *const blanks[] = {" ", "\t", "\n", "\r\n", " # note\r\n", " /* */ "};
    const bool json = rand_r(&seed) % 2 == 0;
    const size_t first = (size_t)rand_r(&seed), choices = json ? 4 : ARRAY_COUNT(blanks);

    buffer_append_text(out, json ? "{" : "");
    for (size_t i = 0; i < ARRAY_COUNT(rules); i++) {
        const char *const *rule = rules[(first + i) % ARRAY_COUNT(rules)];
        const char *blank = blanks[(size_t)rand_r(&seed) % choices];
        const size_t lost =
            misspells && i == 1 ? (size_t)rand_r(&seed) % strlen(rule[0]) : SIZE_MAX;

        buffer_printf(out, "%s%s\"", i > 0 && json ? "," : "", blank);
        for (size_t k = 0; rule[0][k] != '\0'; k++) {
            const bool capital = rand_r(&seed) % 4 == 0;

            if (k != lost) {
                buffer_append_char(out, capital ? (char)toupper(rule[0][k]) : rule[0][k]);
            }
        }
        if (json) {
            buffer_printf(out, "\":%s{\"%s\": {\"Policy\": \"%s\"}}", blank, rule[1], rule[2]);
        } else {
            buffer_printf(out, "\" \"%s\" {%spolicy = \"%s\"%s}", rule[1], blank, rule[2], blank);
        }
    }
    buffer_append_text(out, json ? "}\r\n" : "");
    buffer_append_char(out, '\0');
}

static void a_respelling_is_harmless_and_a_misspelling_is_rejected(void **state)
{
    (void)state;
    for (unsigned seed = 0; seed < 400; seed++) {
        const bool misspells = seed % 2 == 1;
        struct buffer text = {0};

        put_respelled(&text, seed, misspells);
        expect_access(text.data, text.data, POLICY_NEW, misspells ? NULL : "w-");
        if (!misspells) {
            expect_access(text.data, text.data, POLICY_IMPORTED, "w-");
        }
        buffer_deinit(&text);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(no_rule_is_lost),
        cmocka_unit_test(a_rule_without_effect_gets_a_warning),
        cmocka_unit_test(a_respelling_is_harmless_and_a_misspelling_is_rejected),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
