/* Tests what the leader writes to the catalog about cluster members. The tests use a fake consensus
 * module that has a store but no Raft (http_fixture.h). */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/cluster/reconcile/reconcile.h"
#include "server/gossip/membership.h"
#include "server/gossip/wan.h"
#include "server/state/commands/catalog_register.h"
#include "tests/unit/support/http_fixture.h"
#include "tests/unit/support/unit.h"

/* --- fake membership --- */

struct membership {
    struct member members[2];
    size_t count;
    char joined[64]; /* last address passed to membership_join() */
};

size_t membership_count(const struct membership *membership)
{
    return membership->count;
}

const struct member *membership_at(const struct membership *membership, size_t position)
{
    assert(position < membership->count);
    return &membership->members[position];
}

const struct member *membership_find(const struct membership *membership, const struct uuid *id)
{
    for (size_t i = 0; i < membership->count; i++) {
        if (uuid_equal(&membership->members[i].id, id)) {
            return &membership->members[i];
        }
    }
    return NULL;
}

/* A fake that ignores `key` and returns the whole of member->tags as the value of any gossip
 * tag. */
struct slice member_tag(const struct member *member, const char *key)
{
    (void)key;
    return member->tags;
}

void membership_join(struct membership *membership, const char *address,
                     void (*done)(void *context, const char *failure), void *context)
{
    (void)snprintf(membership->joined, sizeof(membership->joined), "%s", address);
    done(context, "nobody is there");
}

/* No member here has been removed from a site. test_site_removal.py covers such members. */
bool consensus_member_is_removed(struct store_txn *txn, const struct member *member)
{
    (void)txn;
    (void)member;
    return false;
}

bool membership_force_leave(struct membership *membership, struct slice name, bool prune)
{
    (void)membership;
    (void)prune;
    fail_msg("%.*s was forced to leave, although it was not removed", (int)name.size, name.data);
    return false;
}

/* The fixture's endpoints need these symbols to link, but no test here calls an endpoint that uses
 * gossip. */
int64_t membership_expelled_age_s(const struct membership *membership)
{
    (void)membership;
    return -1;
}

const char *membership_bootstrap_obstacle(const struct membership *membership)
{
    (void)membership;
    abort();
}

struct pool *membership_pool(struct membership *membership)
{
    (void)membership;
    abort();
}

struct pool *wan_pool(const struct wan *wan)
{
    (void)wan;
    abort();
}

bool wan_is_federated(const struct wan *wan)
{
    (void)wan;
    abort();
}

bool wan_next(const struct wan *wan, size_t *position, struct wan_server *out)
{
    (void)wan;
    (void)position;
    (void)out;
    abort();
}

void wan_lan_keys_changed(struct wan *wan)
{
    (void)wan;
    abort();
}

/* --- fake failure reports from this server and two other voters that always agree --- */

static struct buffer failed_ids;
static struct uuid reported_by_others;

void consensus_report_failures(struct consensus *consensus, struct slice ids)
{
    (void)consensus;
    buffer_clear(&failed_ids);
    buffer_append_slice(&failed_ids, ids);
}

size_t consensus_failure_reporters(const struct consensus *consensus, const struct uuid *member,
                                   size_t *voters, struct buffer *names)
{
    size_t count = uuid_equal(&reported_by_others, member) ? 2 : 0;

    (void)consensus;
    (void)names;
    *voters = 3;
    for (size_t at = 0; at < failed_ids.size; at += UUID_BYTES) {
        count += memcmp(failed_ids.data + at, member->bytes, UUID_BYTES) == 0;
    }
    return count;
}

/* --- fake heartbeats, which only node2 sends --- */

static struct consensus_contact contact;

struct consensus_contact consensus_agent_contact(const struct consensus *consensus,
                                                 struct slice node, const struct uuid *id)
{
    (void)consensus;
    return slice_equal(node, SLICE_LITERAL("node2")) && id->bytes[0] == 2
               ? contact
               : (struct consensus_contact){0};
}

/* --- fixture: node1 is this server and node2 is another server --- */

struct fixture {
    struct http_fixture http;
    struct membership membership;
    struct reconcile reconcile;
    struct acl_settings acl;
};

static int setup(void **state)
{
    struct fixture *fixture = calloc(1, sizeof(*fixture));
    struct member *members = fixture->membership.members;

    assert_non_null(fixture);
    reported_by_others = (struct uuid){{0}};
    http_fixture_open(&fixture->http, 0);
    fixture->membership.count = 2;
    members[0] = (struct member){.id = {.bytes = {1}},
                                 .name = "node1",
                                 .address = "10.0.0.1",
                                 .server_port = 8300,
                                 .status = MEMBER_ALIVE,
                                 .self = true};
    members[1] = (struct member){.id = {.bytes = {2}},
                                 .name = "node2",
                                 .address = "10.0.0.2",
                                 .server_port = 8300,
                                 .status = MEMBER_ALIVE};
    const struct reconcile_options options = {.loop = &fixture->http.loop,
                                              .consensus = &fixture->http.consensus,
                                              .membership = &fixture->membership,
                                              .store = fixture->http.server.store,
                                              .acl = &fixture->acl,
                                              .datacenter = "dc1"};
    reconcile_start(&fixture->reconcile, &options);
    *state = fixture;
    return 0;
}

static int teardown(void **state)
{
    struct fixture *fixture = *state;

    reconcile_stop(&fixture->reconcile);
    http_fixture_close(&fixture->http);
    free(fixture);
    buffer_deinit(&failed_ids);
    return 0;
}

/* Runs reconciliation until it has nothing left to do. */
static void look_at_servers(struct fixture *fixture)
{
    struct reconcile *reconcile = &fixture->reconcile;

    reconcile->rest_ms = 0;
    reconcile_soon(reconcile);
    do {
        (void)uv_run(&fixture->http.loop, UV_RUN_NOWAIT);
    } while (reconcile->in_flight > 0 || reconcile->again ||
             uv_timer_get_due_in(&reconcile->timer) == 0);
}

static void apply(struct fixture *fixture, struct buffer *command)
{
    struct command_result result;

    assert_false(command->failed);
    fake_apply(&fixture->http.consensus, command, &result);
    assert_int_equal(result.status, COMMAND_DONE);
    buffer_deinit(command);
}

static const char *service_has(struct fixture *fixture, const char *node)
{
    return fake_service_has(&fixture->http.consensus, node, "consul");
}

static const char *health_has(struct fixture *fixture, const char *node)
{
    return fake_check_has(&fixture->http.consensus, node, "serfHealth");
}

static void the_leader_keeps_the_servers_health(void **state)
{
    struct fixture *fixture = *state;

    look_at_servers(fixture);
    assert_string_equal(service_has(fixture, "node2"), "consul consul  8300");
    assert_string_equal(health_has(fixture, "node2"), "passing: Agent alive and reachable");

    fixture->membership.members[1].status = MEMBER_FAILED;
    fixture->membership.members[1].silent = true;
    look_at_servers(fixture);
    assert_int_equal(failed_ids.size, UUID_BYTES);
    /* This server has reported node2 as unreachable, but one of three voters is not a majority, so
     * the node stays passing. */
    assert_string_equal(health_has(fixture, "node2"), "passing: Agent alive and reachable");

    reported_by_others = fixture->membership.members[1].id;
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "node2"), "critical: Agent not live or unreachable");
    const uint64_t index = fixture->http.consensus.index;
    look_at_servers(fixture);
    /* Nothing has changed, so the second pass has written nothing to the catalog. */
    assert_int_equal(fixture->http.consensus.index, index);

    fixture->membership.members[1].status = MEMBER_ALIVE;
    fixture->membership.members[1].silent = false;
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "node2"), "critical: Agent not live or unreachable");
    reported_by_others = (struct uuid){{0}};
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "node2"), "passing: Agent alive and reachable");
}

/* When a failed node returns, its serfHealth check stays critical for as long as its gossip tags
 * say that its agent has not yet synced its services with the catalog. Otherwise DNS could return
 * the former Patroni primary together with the new one. */
static void a_returning_node_stays_critical_until_its_agent_has_synced(void **state)
{
    struct fixture *fixture = *state;
    struct member *member = &fixture->membership.members[1];

    look_at_servers(fixture);
    member->tags = SLICE_LITERAL("1");
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "node2"), "passing: Agent alive and reachable");

    reported_by_others = member->id;
    look_at_servers(fixture);
    reported_by_others = (struct uuid){{0}};
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "node2"), "critical: Agent not live or unreachable");
    member->tags = SLICE_EMPTY;
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "node2"), "passing: Agent alive and reachable");
}

/* When a server leaves gracefully, its node must stay in the catalog while it has sessions.
 * Removing the node would end the sessions of the databases that use this server as their agent. */
static void a_server_that_left_keeps_its_node_while_its_sessions_live(void **state)
{
    struct fixture *fixture = *state;
    struct buffer command = {0};
    const struct session session = {
        .id = {.bytes = {1}},
        .name = SLICE_LITERAL("pg"),
        .node = SLICE_LITERAL("node2"),
        .ttl = SLICE_LITERAL("1h"),
        .ttl_ms = 3600000,
        .node_checks = strings_from_packed(SLICE_EMPTY, 0),
        .service_checks = STRINGS_NULL,
        .checks = STRINGS_NULL,
    };

    look_at_servers(fixture);
    command_encode_session_create(&command, &session);
    apply(fixture, &command);
    fixture->membership.members[1].status = MEMBER_LEFT;
    look_at_servers(fixture);
    /* The node stays, but its service is removed, because no agent is left to run health checks for
     * it. */
    assert_string_equal(service_has(fixture, "node2"), "");
    assert_string_equal(health_has(fixture, "node2"),
                        "critical: Agent left, the node stays for its sessions");

    command_encode_session_destroy(&command, &session.id, SLICE_LITERAL("done"));
    apply(fixture, &command);
    look_at_servers(fixture);
    assert_string_equal(service_has(fixture, "node2"), "");
    assert_string_equal(health_has(fixture, "node2"), "");
}

static void a_resumed_term_restarts_the_grace_periods(void **state)
{
    struct fixture *fixture = *state;

    look_at_servers(fixture);
    fixture->reconcile.leader_since_ms = 1;
    look_at_servers(fixture);
    assert_int_equal(fixture->reconcile.leader_since_ms, 1);
    fixture->http.consensus.resumptions++;
    look_at_servers(fixture);
    assert_true(fixture->reconcile.leader_since_ms > 1);
}

/* --- reconciliation rules with a simulated clock --- */

enum { S = 1000, MINUTE = 60 * S };

static void on_difference(void *context, enum catalog_member_status status, struct slice name,
                          const struct buffer *command)
{
    struct buffer *commands = context;

    (void)status;
    (void)name;
    buffer_put_string(commands, buffer_slice(command));
}

/* Runs one reconciliation pass at the simulated time `now_ms` and applies the resulting catalog
 * commands. In this pass, node1 is the only member known to gossip. `server` is the ID of another
 * server in the Raft configuration, or empty. */
static void compare_at(struct fixture *fixture, uint64_t now_ms, struct reconcile_orphans *orphans,
                       struct slice server)
{
    char id[UUID_TEXT_BYTES + 1];

    uuid_format(&fixture->membership.members[0].id, id);
    struct buffer commands = {0};
    const struct reconcile_member self = {.id = slice_from_text(id),
                                          .name = SLICE_LITERAL("node1"),
                                          .address = SLICE_LITERAL("10.0.0.1"),
                                          .server_port = 8300,
                                          .status = CATALOG_MEMBER_ALIVE};
    const struct reconcile_view view = {.datacenter = "dc1",
                                        .now_ms = now_ms,
                                        .members = &self,
                                        .member_count = 1,
                                        .server_ids = &server,
                                        .server_count = 1,
                                        .orphans = orphans};
    const struct reconcile_findings findings = {.context = &commands, .say = on_difference};
    struct store_txn txn;

    store_read_begin(fixture->http.server.store, &txn);
    assert_true(reconcile_compare(&txn, &view, &findings));
    assert_int_equal(store_read_end(&txn), 0);
    struct reader it = reader_from(buffer_slice(&commands));
    while (!reader_done(&it)) {
        struct buffer command = {0};

        buffer_append_slice(&command, reader_string(&it));
        apply(fixture, &command);
    }
    buffer_deinit(&commands);
}

/* A catalog node whose member is unknown to gossip turns critical only after 30 s, and is removed
 * only after an hour. When all servers are new, they know none of the client agents at first, and
 * those nodes must stay in the catalog and in DNS until gossip has had time to find them. */
static void a_node_unknown_to_gossip_gets_a_grace_period(void **state)
{
    struct fixture *fixture = *state;
    struct reconcile_orphans orphans = {0};

    look_at_servers(fixture);
    compare_at(fixture, 5 * MINUTE, &orphans, SLICE_EMPTY);
    compare_at(fixture, 5 * MINUTE + 29 * S, &orphans, SLICE_EMPTY);
    assert_string_equal(health_has(fixture, "node2"), "passing: Agent alive and reachable");
    compare_at(fixture, 5 * MINUTE + 30 * S, &orphans, SLICE_EMPTY);
    assert_string_equal(health_has(fixture, "node2"), "critical: Agent not live or unreachable");
    compare_at(fixture, 64 * MINUTE, &orphans, SLICE_EMPTY);
    assert_string_equal(service_has(fixture, "node2"), "consul consul  8300");
    compare_at(fixture, 65 * MINUTE, &orphans, SLICE_EMPTY);
    assert_string_equal(service_has(fixture, "node2"), "");
    assert_string_equal(service_has(fixture, "node1"), "consul consul  8300");
    reconcile_orphans_deinit(&orphans);
}

static void a_server_in_the_raft_configuration_is_never_removed(void **state)
{
    struct fixture *fixture = *state;
    struct reconcile_orphans orphans = {0};
    char id[UUID_TEXT_BYTES + 1];

    uuid_format(&fixture->membership.members[1].id, id);
    look_at_servers(fixture);
    compare_at(fixture, 0, &orphans, slice_from_text(id));
    compare_at(fixture, 600 * MINUTE, &orphans, slice_from_text(id));
    assert_string_equal(health_has(fixture, "node2"), "critical: Agent not live or unreachable");
    reconcile_orphans_deinit(&orphans);
}

static void unknown_members_are_looked_for_at_their_address(void **state)
{
    struct fixture *fixture = *state;

    look_at_servers(fixture);
    assert_string_equal(fixture->membership.joined, "");
    fixture->membership.count = 1;
    look_at_servers(fixture);
    assert_string_equal(fixture->membership.joined, "10.0.0.2");
}

/* Pretends that each orphan (a catalog node that is unknown to gossip) has been missing for `ms`
 * longer. `orphans->known` holds two 64-bit words per orphan: a hash, and the time since which it
 * has been missing. */
static void age_orphans(struct reconcile_orphans *orphans, uint64_t ms)
{
    uint64_t *words = (uint64_t *)(void *)orphans->known.data;

    for (size_t i = 1; i < orphans->known.size / sizeof(*words); i += 2) {
        words[i] -= ms;
    }
}

/* A follower must eventually report a catalog node as failed if its gossip does not know that
 * member. Regression test: restarted servers never learn through gossip of a member that is already
 * dead. If only the leader knew the member, a majority of the voters never reported it, so its node
 * stayed passing. */
static void a_follower_reports_a_node_that_gossip_does_not_know(void **state)
{
    struct fixture *fixture = *state;

    look_at_servers(fixture);
    /* With this error set, the fake consensus module acts as a follower. */
    fixture->http.consensus.failure = CONSENSUS_ENOLEADER;
    fixture->http.consensus.leader_id = fixture->membership.members[0].id;
    fixture->membership.count = 1;
    look_at_servers(fixture);
    assert_int_equal(failed_ids.size, 0);

    age_orphans(&fixture->reconcile.scanned, RECONCILE_SEEK_AFTER_MS);
    look_at_servers(fixture);
    assert_string_equal(fixture->membership.joined, "10.0.0.2");
    assert_int_equal(failed_ids.size, 0);

    age_orphans(&fixture->reconcile.scanned, RECONCILE_UNSEEN_MS);
    look_at_servers(fixture);
    assert_int_equal(failed_ids.size, UUID_BYTES);
    assert_memory_equal(failed_ids.data, fixture->membership.members[1].id.bytes, UUID_BYTES);

    /* The follower withdraws its failure report when gossip learns of the member. If gossip then
     * forgets the member, the waiting time before a new report starts from zero. */
    fixture->membership.count = 2;
    look_at_servers(fixture);
    assert_int_equal(failed_ids.size, 0);
    fixture->membership.count = 1;
    look_at_servers(fixture);
    assert_int_equal(failed_ids.size, 0);

    /* If the follower's gossip does not even know the leader, its member list cannot be trusted, so
     * it reports no failures. */
    fixture->http.consensus.leader_id = fixture->membership.members[1].id;
    age_orphans(&fixture->reconcile.scanned, RECONCILE_UNSEEN_MS);
    look_at_servers(fixture);
    assert_int_equal(failed_ids.size, 0);
}

static void members_are_evaluated_from_the_known_facts(void **state)
{
    static const struct {
        const char *name;
        /* The inputs to reconcile_evaluate(), in this order: the member's gossip status, the time
         * in that status, the number of voters that report it as failed, the total number of
         * voters, whether its agent has yet to sync its services, session_check_grace_ms and
         * leave_ends_sessions. */
        struct reconcile_evidence known;
        struct reconcile_decision decision;
    } rows[] = {
#define ALIVE CATALOG_MEMBER_ALIVE
#define FAILED CATALOG_MEMBER_FAILED
#define SILENT CATALOG_MEMBER_SILENT
#define NEVER UINT64_MAX
#define NOBODY_KNOWS ((enum catalog_member_status)0)
        {"it is alive", {RECONCILE_ALIVE, 0, 0, 3, false, 0, false}, {ALIVE, false, NEVER}},
        {"one of three gets no answer",
         {RECONCILE_ALIVE, 0, 1, 3, false, 0, false},
         {ALIVE, false, NEVER}},
        {"gossip calls it dead, one of three has tried",
         {RECONCILE_FAILED, 0, 1, 3, false, 0, false},
         {NOBODY_KNOWS, false, NEVER}},
        {"two of three", {RECONCILE_FAILED, 0, 2, 3, false, 0, false}, {FAILED, false, NEVER}},
        {"two of four are no majority",
         {RECONCILE_FAILED, 0, 2, 4, false, 0, false},
         {NOBODY_KNOWS, false, NEVER}},
        {"a single server", {RECONCILE_FAILED, 0, 1, 1, false, 0, false}, {FAILED, false, NEVER}},
        {"no configuration yet",
         {RECONCILE_FAILED, 0, 0, 0, false, 0, false},
         {NOBODY_KNOWS, false, NEVER}},
        {"the others know it first",
         {RECONCILE_ALIVE, MINUTE, 2, 3, false, 5 * S, false},
         {SILENT, false, 5 * S}},
        {"its sessions live on for a while",
         {RECONCILE_FAILED, 2 * S, 3, 3, false, 5 * S, false},
         {SILENT, false, 3 * S}},
        {"and then end",
         {RECONCILE_FAILED, 5 * S, 3, 3, false, 5 * S, false},
         {FAILED, false, NEVER}},
        {"it is back, and has yet to say what it runs",
         {RECONCILE_ALIVE, S, 0, 3, true, 0, false},
         {ALIVE, true, NEVER}},
        {"and never does",
         {RECONCILE_ALIVE, 600 * MINUTE, 0, 3, true, 0, false},
         {ALIVE, true, NEVER}},
        {"it left",
         {RECONCILE_LEFT, 0, 3, 3, false, 0, false},
         {CATALOG_MEMBER_GONE, false, NEVER}},
        {"it left, as in Consul",
         {RECONCILE_LEFT, 0, 0, 3, false, 0, true},
         {CATALOG_MEMBER_REMOVED, false, NEVER}},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        const struct reconcile_decision decision = reconcile_evaluate(&rows[i].known);

        if (decision.status != rows[i].decision.status ||
            decision.unsynced != rows[i].decision.unsynced ||
            decision.until_ms != rows[i].decision.until_ms) {
            fail_msg("%s: %d %d %llu", rows[i].name, (int)decision.status, decision.unsynced,
                     (unsigned long long)decision.until_ms);
        }
    }
}

static void results_may_arrive_after_the_stop(void **state)
{
    struct fixture *fixture = *state;

    fixture->http.consensus.hold = true;
    while (fixture->reconcile.in_flight < 2) {
        (void)uv_run(&fixture->http.loop, UV_RUN_NOWAIT);
    }
    reconcile_stop(&fixture->reconcile);
    fake_step(&fixture->http.consensus.step_timer);
    assert_string_equal(service_has(fixture, "node2"), "consul consul  8300");
}

/* --- with ACLs --- */

#define PASSING "passing: Agent alive and reachable"
#define CRITICAL "critical: Agent not live or unreachable"

/* Registers both nodes, and then enables ACLs. Returns node2, whose heartbeats go on arriving. */
static struct member *enable_acls(struct fixture *fixture)
{
    look_at_servers(fixture);
    fixture->acl.enabled = true;
    fixture->reconcile.started_ms -= CONSENSUS_AGENT_LIVE_MS;
    contact = (struct consensus_contact){.heard_ms = uv_now(&fixture->http.loop)};
    return &fixture->membership.members[1];
}

static void gossip_changes_nothing_about_a_live_node(void **state)
{
    static const struct member lies[] = {
        {.id = {{2}}, .name = "node2", .address = "10.0.0.2", .status = MEMBER_LEFT},
        {.id = {{2}}, .name = "NODE2", .address = "10.0.0.2", .status = MEMBER_LEFT},
        {.id = {{2}}, .name = "node2", .address = "10.0.0.2", .status = MEMBER_FAILED},
        {.id = {{2}}, .name = "node2", .address = "10.0.0.9", .status = MEMBER_ALIVE},
        {.id = {{9}}, .name = "node2", .address = "10.0.0.9", .status = MEMBER_ALIVE},
        {.id = {{2}}, .name = "other", .address = "10.0.0.9", .status = MEMBER_ALIVE},
        {.id = {{2}}, .name = "node2", .server_port = 1, .status = MEMBER_ALIVE},
    };
    struct fixture *fixture = *state;
    struct member *member = enable_acls(fixture);
    const uint64_t index = fixture->http.consensus.index;

    for (size_t i = 0; i < sizeof(lies) / sizeof(lies[0]); i++) {
        *member = lies[i];
        reported_by_others.bytes[0] = member->status == MEMBER_FAILED ? 2 : 0;
        contact.heard_ms = uv_now(&fixture->http.loop);
        look_at_servers(fixture);
        if (fixture->http.consensus.index != index) {
            fail_msg("lie %zu has changed the catalog", i);
        }
    }
}

static void a_node_fails_only_if_gossip_and_heartbeats_agree(void **state)
{
    struct fixture *fixture = *state;
    struct member *member = enable_acls(fixture);

    contact.heard_ms -= CONSENSUS_AGENT_LIVE_MS;
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "node2"), PASSING);

    /* The last heartbeat has refuted an earlier failure, but not a later one. */
    reported_by_others = member->id;
    member->status = MEMBER_FAILED;
    member->changed_ms = contact.heard_ms - 2000;
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "node2"), PASSING);
    member->changed_ms = contact.heard_ms + 2000;
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "node2"), CRITICAL);

    /* The node returns without gossip, but only when its records are current. */
    contact.heard_ms = uv_now(&fixture->http.loop);
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "node2"), CRITICAL);
    contact.steady = true;
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "node2"), PASSING);
}

static void gossip_creates_no_node_on_a_generated_site(void **state)
{
    struct fixture *fixture = *state;

    *enable_acls(fixture) =
        (struct member){.id = {{3}}, .name = "new", .address = "10.0.0.3", .status = MEMBER_ALIVE};
    fixture->acl.tokens[ACL_USE_SITE_KEY][0] = 'k';
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "new"), "");
    fixture->acl.tokens[ACL_USE_SITE_KEY][0] = '\0';
    look_at_servers(fixture);
    assert_string_equal(health_has(fixture, "new"), PASSING);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(the_leader_keeps_the_servers_health),
        TEST(a_resumed_term_restarts_the_grace_periods),
        TEST(a_returning_node_stays_critical_until_its_agent_has_synced),
        TEST(a_server_that_left_keeps_its_node_while_its_sessions_live),
        TEST(a_node_unknown_to_gossip_gets_a_grace_period),
        TEST(a_server_in_the_raft_configuration_is_never_removed),
        TEST(unknown_members_are_looked_for_at_their_address),
        TEST(a_follower_reports_a_node_that_gossip_does_not_know),
        cmocka_unit_test(members_are_evaluated_from_the_known_facts),
        TEST(results_may_arrive_after_the_stop),
        TEST(gossip_changes_nothing_about_a_live_node),
        TEST(a_node_fails_only_if_gossip_and_heartbeats_agree),
        TEST(gossip_creates_no_node_on_a_generated_site),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
