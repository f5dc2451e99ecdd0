/* Tests the rules by which a client agent keeps or changes its cluster. A cluster is written as one
 * letter, and the agent belongs to cluster 'p' unless a test says otherwise. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <ctype.h>
#include <string.h>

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
    binding.proven_hash = binding.join_hash;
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
    return binding_conclude(binding, now_ms, &tally) == BINDING_MOVE;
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
    assert_non_null(binding_check_join(&binding, false, BINDING_LOST, &id));
    assert_non_null(binding_check_join(&binding, true, BINDING_DOUBTFUL, &id));
    assert_true(uuid_is_zero(&binding.neighbor));
    assert_non_null(binding_check_join(&binding, true, BINDING_CONNECTED, &id));
    assert_int_equal(binding.neighbor.bytes[0], 's');
    assert_null(binding_check_join(&binding, true, BINDING_LOST, &id));
    assert_int_equal(id.bytes[0], 's');

    binding.view = view_of('?');
    assert_null(binding_check_join(&binding, false, BINDING_LOST, &id));
    assert_int_equal(id.bytes[0], 'p');
}

static void a_member_that_knows_two_clusters_decides_nothing(void **state)
{
    struct binding binding = bound();
    struct uuid id;

    (void)state;
    binding.view = (struct binding_view){.servers = cluster('p'), .mixed = true};
    assert_null(binding_check_join(&binding, false, BINDING_LOST, &id));
    assert_int_equal(id.bytes[0], 'p');
    binding.id = cluster(0);
    assert_non_null(binding_check_join(&binding, false, BINDING_LOST, &id));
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

static void a_change_of_the_join_addresses_counts_until_they_respond(void **state)
{
    static const char *const reordered[] = {"10.0.0.3", "10.0.0.1", "10.0.0.2"};
    static const char *const similar[] = {"10.0.0.0", "10.0.0.2", "10.0.0.4"};
    struct binding binding = restarted(reordered, 3);
    struct uuid id;

    (void)state;
    assert_false(binding_is_reconfigured(&binding));
    binding = restarted(NULL, 0);
    assert_false(binding_is_reconfigured(&binding));
    binding = restarted(similar, 3);
    assert_false(scan(&binding, "--?", 0));
    binding = reloaded(binding, similar, 3);
    assert_true(binding_is_reconfigured(&binding));
    assert_int_equal(binding.id.bytes[0], 'p');

    /* The saved members may be joined, but not servers that may yet found another cluster. */
    binding.view = view_of('P');
    assert_null(binding_check_join(&binding, false, BINDING_LOST, &id));
    binding.view = view_of('?');
    assert_non_null(binding_check_join(&binding, false, BINDING_LOST, &id));
    assert_true(binding_is_reconfigured(&binding));

    assert_false(scan(&binding, "SSP", 1000));
    binding = reloaded(binding, similar, 3);
    assert_false(binding_is_reconfigured(&binding));
}

/* Makes binding.view the response of a server of cluster 's' with this report. */
static void observe_report(struct binding *binding, const char *report)
{
    struct buffer meta = {0};
    const struct uuid id = cluster('s');

    buffer_printf(&meta, "\xff\x81%c%s\xda%c%c%s", 0xa0 + (int)strlen(GOSSIP_TAG_CLUSTER),
                  GOSSIP_TAG_CLUSTER, 0, UUID_TEXT_BYTES, uuid_text(&id).text);
    const struct gossip_member server = {.meta = buffer_slice(&meta)};
    struct binding_view view = {.mixed = false};

    binding_observe(binding, &view,
                    &(struct gossip_event){.member = &server, .payload = slice_from_text(report)});
    assert_true(view.from_server);
    binding->view = view;
    buffer_deinit(&meta);
}

static void add_letters(struct scopes *scopes, const char *letters)
{
    for (; *letters != '\0'; letters++) {
        (void)scopes_add(scopes, slice_from(letters, 1));
    }
}

static void an_agent_follows_only_a_site_that_has_its_patroni_clusters(void **state)
{
    static const struct {
        const char *name, *members, *dns, *report;
        bool unknown, reconfigured;
        enum binding_verdict verdict;
    } cases[] = {
        {"no Patroni", "", "", "", false, false, BINDING_MOVE},
        {"an empty site", "a", "", "-a\n", false, false, BINDING_WAIT},
        {"a server of an earlier version", "a", "", "", false, false, BINDING_WAIT},
        {"initialized by another Patroni", "a", "", "la\n", false, false, BINDING_WAIT},
        {"restored", "a", "", "ra\n", false, false, BINDING_MOVE},
        {"a longer name is restored", "a", "", "rba\nrab\n", false, false, BINDING_WAIT},
        {"one of two is restored", "ab", "", "ra\nlb\n", false, false, BINDING_WAIT},
        {"sent to an empty site", "a", "", "-a\n", false, true, BINDING_MOVE},
        {"a name without a primary", "", "a", "ka\n", false, false, BINDING_WAIT},
        {"names with a primary or a restore", "", "ab", "la\nrb\n", false, false, BINDING_MOVE},
        {"a member that resolves another name", "a", "b", "ra\n-b\n", false, false, BINDING_WAIT},
        {"upgraded without any evidence", "", "", "", true, false, BINDING_WAIT},
        {"upgraded, and a name has a primary", "", "a", "la\n", true, false, BINDING_WAIT},
        {"upgraded, and restored", "", "a", "ra\n", true, false, BINDING_MOVE},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct binding binding = bound();
        struct binding_tally tally;
        enum binding_verdict verdict = BINDING_STAY;

        add_letters(&binding.members, cases[i].members);
        binding.members_unknown = cases[i].unknown;
        binding = reloaded(binding, JOIN, cases[i].reconfigured ? 1 : 3);
        binding.needed = binding.members;
        add_letters(&binding.needed, cases[i].dns);
        for (int scans = 0; scans < 2; scans++) {
            observe_report(&binding, cases[i].report);
            binding_count(&binding, "10.0.0.9:8301", true);
            verdict = binding_conclude(&binding, 0, &tally);
        }
        if (verdict != cases[i].verdict) {
            fail_msg("%s: the verdict is %d", cases[i].name, (int)verdict);
        }
    }
}

static void only_a_cluster_that_is_reported_absent_is_forgotten(void **state)
{
    struct binding binding = bound();

    (void)state;
    add_letters(&binding.members, "abc\n");
    assert_false(binding_forget_absent(&binding, SLICE_EMPTY));
    assert_true(binding_forget_absent(&binding, SLICE_LITERAL("ka\n-b\n")));
    assert_true(slice_equal(scopes_text(&binding.members), SLICE_LITERAL("a\nc\n")));
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_agent_moves_only_if_its_servers_are_gone),
        cmocka_unit_test(a_response_of_an_own_server_restarts_the_wait),
        cmocka_unit_test(only_an_operator_can_join_an_agent_to_another_cluster),
        cmocka_unit_test(a_member_that_knows_two_clusters_decides_nothing),
        cmocka_unit_test(a_change_of_the_join_addresses_counts_until_they_respond),
        cmocka_unit_test(an_agent_follows_only_a_site_that_has_its_patroni_clusters),
        cmocka_unit_test(only_a_cluster_that_is_reported_absent_is_forgotten),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
