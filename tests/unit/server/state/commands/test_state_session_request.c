/* Tests how a client's request for a new session is validated and turned into a command. */

#include "tests/unit/support/state_fixture.h"

#include "server/state/commands/command.h"
#include "server/state/commands/session_request.h"
#include "tests/unit/support/unit.h"

#define TTL_NS_MIN 10000000000LL

static const struct {
    const char *node, *behavior, *ttl;
    int rc;
    uint64_t ttl_ms; /* expected TTL if the request is accepted */
    const char *fault;
} requests[] = {
    {"n", "", "", 0, 0, ""},
    {"n", "release", "10s", 0, 10000, ""},
    {"n", "delete", "24h", 0, 86400000, ""},
    {"n", "delete", "0s", 0, 0, ""},
    {"n", "", "10000000001ns", 0, 10001, ""},
    {"", "", "", SESSION_REQUEST_EINVAL, 0, "Must provide Node"},
    {"n", "Delete", "", SESSION_REQUEST_EINVAL, 0, "Invalid Behavior setting 'Delete'"},
    {"n", "", "10", SESSION_REQUEST_EINVAL, 0,
     "Session TTL '10' invalid: time: missing unit in duration \"10\""},
    {"n", "", "9s", SESSION_REQUEST_ETTL, 0,
     "Invalid Session TTL '9000000000', must be between [10s=24h0m0s]"},
    {"n", "", "25h", SESSION_REQUEST_ETTL, 0,
     "Invalid Session TTL '90000000000000', must be between [10s=24h0m0s]"},
};

static void a_request_becomes_a_command_or_an_error(void **state)
{
    (void)state;
    for (size_t i = 0; i < sizeof(requests) / sizeof(requests[0]); i++) {
        struct session session = {.id = {{1}},
                                  .name = SLICE_EMPTY,
                                  .node = text(requests[i].node),
                                  .ttl = text(requests[i].ttl)};
        struct buffer command = {0};
        struct buffer fault = {0};

        assert_int_equal(session_request_encode(&command, &session, text(requests[i].behavior),
                                                TTL_NS_MIN, &fault),
                         requests[i].rc);
        buffer_append_char(&fault, '\0');
        assert_string_equal(fault.data, requests[i].fault);
        assert_int_equal(session.ttl_ms, requests[i].ttl_ms);
        if (requests[i].rc == 0) {
            assert_true(command_valid(buffer_slice(&command)));
            assert_int_equal(session.behavior == SESSION_DELETE,
                             strcmp(requests[i].behavior, "delete") == 0);
        } else {
            assert_int_equal(command.size, 0);
        }
        buffer_deinit(&command);
        buffer_deinit(&fault);
    }
}

/* Builds a list of checks from a word. "-" is the null list, "" is the empty list, and any other
 * word is a list of that one check. */
static struct strings list_from(struct buffer *packed, const char *word)
{
    if (strcmp(word, "-") == 0) {
        return STRINGS_NULL;
    }
    if (word[0] != '\0') {
        strings_pack_add(packed, text(word));
    }
    return strings_from_packed(buffer_slice(packed), word[0] != '\0');
}

static void assert_list(struct strings list, const char *word)
{
    struct reader it = strings_begin(list);
    struct slice item = SLICE_EMPTY;

    assert_int_equal(list.null, strcmp(word, "-") == 0);
    if (!list.null) {
        assert_int_equal(strings_next(&it, &item), word[0] != '\0');
        assert_true(slice_equal(item, text(word)));
    }
}

static void only_one_list_of_checks_is_used(void **state)
{
    static const struct {
        const char *old, *new, *old_after, *new_after;
    } lists[] = {
        /* Both Checks (`old`) and NodeChecks (`new`) have their default value. */
        {"serfHealth", "serfHealth", "-", "serfHealth"},
        {"", "serfHealth", "-", ""}, /* "Checks": [], as Patroni sends it */
        {"-", "web", "-", ""},
        {"web", "serfHealth", "web", "serfHealth"},
        {"serfHealth", "web", "-", "web"},
        {"serfHealth", "", "-", ""},
        {"web", "-", "-", "-"},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(lists) / sizeof(lists[0]); i++) {
        struct buffer old = {0};
        struct buffer new = {0};
        struct session session = {.checks = list_from(&old, lists[i].old),
                                  .node_checks = list_from(&new, lists[i].new)};

        session_request_resolve_checks(&session);
        assert_list(session.checks, lists[i].old_after);
        assert_list(session.node_checks, lists[i].new_after);
        buffer_deinit(&old);
        buffer_deinit(&new);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_request_becomes_a_command_or_an_error),
        cmocka_unit_test(only_one_list_of_checks_is_used),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
