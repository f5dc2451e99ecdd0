/* Tests the rules by which a client agent keeps or changes its cluster. A cluster is written as one
 * letter, and the agent belongs to cluster 'p' unless a test says otherwise. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <ctype.h>

#include "kv/util/macros.h"
#include "server/base/log.h"
#include "server/gossip/binding.h"
#include "tests/unit/support/unit.h"

static const char *const JOIN[] = {"10.0.0.1", "10.0.0.2", "10.0.0.3"};

static struct uuid cluster(int letter)
{
    return (struct uuid){.bytes = {(uint8_t)letter}};
}

static struct binding bound(void)
{
    struct binding binding;

    log_level_set(LOG_ERROR);
    binding_init(&binding, JOIN, 3);
    binding.id = cluster('p');
    return binding;
}

/* Describes a responder. A capital letter is a server of that cluster, a small letter is a client
 * agent that knows such a server, and any other character is a member without an ID. */
static struct binding_view view_of(char responder)
{
    const struct uuid id = cluster(isalpha(responder) ? tolower(responder) : 0);

    return (struct binding_view){.responder = id, .servers = id, .from_server = isupper(responder)};
}

/* Runs a scan. `responders` has one character for each join address, and then, after a '|', one
 * for each known server. A '-' does not respond. */
static bool scan(struct binding *binding, const char *responders, uint64_t now_ms)
{
    struct binding_tally tally;
    bool joins = true;

    for (; *responders != '\0'; responders++) {
        joins = joins && *responders != '|';
        binding->view = view_of(*responders);
        binding_count(binding, *responders == '-' ? NULL : "10.0.0.9:8301", joins);
    }
    return binding_conclude(binding, now_ms, &tally);
}

static void an_agent_moves_only_if_its_servers_are_gone(void **state)
{
    enum { AT_ONCE = 1000, LATER = BINDING_PATIENCE_MS, NEVER = 0 };
    static const struct {
        const char *name, *responders;
        char neighbor;
        uint64_t moves_ms;
    } cases[] = {
        {"rebuilt at the same addresses", "SSS|SSS", 0, AT_ONCE},
        {"half of the addresses", "S-|--", 0, AT_ONCE},
        {"an agent that has moved first", "s|---", 0, AT_ONCE},
        {"an agent that still lists the former servers", "SSp|---", 0, AT_ONCE},
        {"rebuilt with one server", "S--|S--", 0, LATER},
        {"a neighbor at one address", "S--|S--", 's', NEVER},
        {"a neighbor at most addresses", "SS-|SS-", 's', AT_ONCE},
        {"an own server at a join address", "SSP|", 0, NEVER},
        {"an own server elsewhere", "SSS|P", 0, NEVER},
        {"another cluster only at former addresses", "---|SSS", 0, NEVER},
        {"two other clusters", "SST|", 0, NEVER},
        {"members without an ID", "???|???", 0, NEVER},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct binding binding = bound();
        uint64_t now_ms = 0;

        binding.neighbor = cluster(cases[i].neighbor);
        while (now_ms < 3 * LATER && !scan(&binding, cases[i].responders, now_ms)) {
            now_ms += 1000;
        }
        if (now_ms != (cases[i].moves_ms == NEVER ? 3 * LATER : cases[i].moves_ms)) {
            fail_msg("%s: the scans ended after %u ms", cases[i].name, (unsigned)now_ms);
        }
    }
}

static void a_response_of_an_own_server_restarts_the_wait(void **state)
{
    struct binding binding = bound();

    (void)state;
    assert_false(scan(&binding, "S--|", 0));
    assert_false(scan(&binding, "S-P|", 1000));
    assert_false(scan(&binding, "S--|", BINDING_PATIENCE_MS));
    assert_false(scan(&binding, "S--|", BINDING_PATIENCE_MS + 1000));
}

static void only_an_operator_can_join_an_agent_to_another_cluster(void **state)
{
    struct binding binding = bound();
    struct uuid id;

    (void)state;
    binding.view = view_of('S');
    assert_non_null(binding_check_join(&binding, false, BINDING_LOST, 0, &id));
    assert_non_null(binding_check_join(&binding, true, BINDING_DOUBTFUL, 0, &id));
    assert_true(uuid_is_zero(&binding.neighbor));
    assert_non_null(binding_check_join(&binding, true, BINDING_CONNECTED, 0, &id));
    assert_int_equal(binding.neighbor.bytes[0], 's');
    assert_null(binding_check_join(&binding, true, BINDING_LOST, 0, &id));
    assert_int_equal(id.bytes[0], 's');

    binding.view = view_of('?');
    assert_null(binding_check_join(&binding, false, BINDING_LOST, 0, &id));
    assert_int_equal(id.bytes[0], 'p');
}

static void a_member_that_knows_two_clusters_decides_nothing(void **state)
{
    struct binding binding = bound();
    struct uuid id;

    (void)state;
    binding.view = (struct binding_view){.servers = cluster('p'), .mixed = true};
    assert_null(binding_check_join(&binding, false, BINDING_LOST, 0, &id));
    assert_int_equal(id.bytes[0], 'p');
    binding.id = cluster(0);
    assert_non_null(binding_check_join(&binding, false, BINDING_LOST, 0, &id));
}

static struct binding reloaded(struct binding binding, const char *const *join, size_t count)
{
    struct buffer text = {0};
    struct serf_record record;

    binding.neighbor = cluster('s');
    binding_save(&binding, &text);
    binding_init(&binding, join, count);
    for (struct slice rest = buffer_slice(&text); serf_snapshot_next(&rest, &record);) {
        binding_load(&binding, &record);
    }
    buffer_deinit(&text);
    assert_int_equal(binding.neighbor.bytes[0], 's');
    return binding;
}

static struct binding restarted(const char *const *join, size_t count)
{
    return reloaded(bound(), join, count);
}

static void the_id_is_kept_unless_the_join_addresses_change(void **state)
{
    static const char *const reordered[] = {"10.0.0.3", "10.0.0.1", "10.0.0.2"};
    static const char *const similar[] = {"10.0.0.0", "10.0.0.2", "10.0.0.4"};
    struct binding binding = restarted(similar, 3);
    struct uuid id;

    (void)state;
    assert_int_equal(restarted(reordered, 3).id.bytes[0], 'p');
    assert_int_equal(restarted(NULL, 0).id.bytes[0], 'p');
    assert_true(uuid_is_zero(&binding.id));
    binding.view = view_of('?');
    assert_non_null(binding_check_join(&binding, false, BINDING_LOST, 0, &id));
    binding.view = view_of('S');
    assert_non_null(binding_check_join(&binding, false, BINDING_LOST, 0, &id));
    assert_null(binding_check_join(&binding, false, BINDING_LOST, BINDING_ROUND_MS, &id));
    assert_int_equal(id.bytes[0], 's');
}

static void a_reused_address_does_not_win_after_the_join_addresses_change(void **state)
{
    static const char *const extended[] = {"10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"};
    struct binding binding = restarted(extended, 4);
    struct uuid id;

    (void)state;
    binding.view = view_of('S');
    assert_non_null(binding_check_join(&binding, false, BINDING_LOST, 0, &id));
    assert_non_null(binding_check_join(&binding, false, BINDING_LOST, 1, &id));
    binding.view = view_of('P');
    assert_null(binding_check_join(&binding, false, BINDING_LOST, 2, &id));
    assert_int_equal(id.bytes[0], 'p');
}

static void a_change_of_the_join_addresses_is_remembered_until_they_respond(void **state)
{
    struct binding binding = restarted(JOIN, 2);

    (void)state;
    binding = reloaded(binding, JOIN, 2);
    assert_int_equal(binding.former.bytes[0], 'p');
    assert_int_equal(reloaded(binding, JOIN, 3).id.bytes[0], 'p');
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_agent_moves_only_if_its_servers_are_gone),
        cmocka_unit_test(a_response_of_an_own_server_restarts_the_wait),
        cmocka_unit_test(only_an_operator_can_join_an_agent_to_another_cluster),
        cmocka_unit_test(a_member_that_knows_two_clusters_decides_nothing),
        cmocka_unit_test(the_id_is_kept_unless_the_join_addresses_change),
        cmocka_unit_test(a_reused_address_does_not_win_after_the_join_addresses_change),
        cmocka_unit_test(a_change_of_the_join_addresses_is_remembered_until_they_respond),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
