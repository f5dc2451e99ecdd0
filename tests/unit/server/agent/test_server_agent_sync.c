/* Tests what the agent writes to the catalog, how it retries, and which version of a service or
 * check wins when the agent's and the catalog's differ. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/state/commands/restore.h"
#include "tests/unit/support/agent_steps.h"
#include "tests/unit/support/unit.h"

/* Writes a service directly into the catalog under the agent's node, bypassing the agent. */
static void catalog_write_service(struct fixture *fixture, const char *id, const char *name,
                                  const char *tag, bool override)
{
    struct buffer command = {0};
    struct buffer tags = {0};

    strings_pack_add(&tags, slice_from_text(tag));
    const struct catalog_registration registration = {
        .node = {.id = SLICE_EMPTY,
                 .name = SLICE_LITERAL("node1"),
                 .address = SLICE_LITERAL("10.0.0.1"),
                 .datacenter = SLICE_LITERAL("dc1"),
                 .tagged_addresses = STRINGS_NULL,
                 .meta = STRINGS_NULL},
        .skip_node_update = true,
        .has_service = true,
        .service = {.node = SLICE_LITERAL("node1"),
                    .kind = SLICE_EMPTY,
                    .id = slice_from_text(id),
                    .name = slice_from_text(name),
                    .tags = strings_from_packed(buffer_slice(&tags), 1),
                    .meta = STRINGS_NULL,
                    .address = SLICE_EMPTY,
                    .tagged_addresses = STRINGS_NULL,
                    .weight_passing = 1,
                    .weight_warning = 1,
                    .enable_tag_override = override,
                    .extra = SLICE_EMPTY},
        .checks = SLICE_EMPTY,
    };
    command_encode_register(&command, &registration);
    apply(fixture, &command);
    buffer_deinit(&tags);
}

static void patroni_does_not_wait_for_the_writes_of_other_services(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err;

    wait_idle(fixture);
    for (unsigned i = 0; i < 3 * AGENT_PROPOSALS_MAX; i++) {
        assert_int_equal(register_leftover(fixture, i, &err), AGENT_OK);
    }
    must_register_service(fixture, PATRONI);
    agent_send_changes(fixture->agent);
    assert_true(
        agent_service_find(fixture->agent, SLICE_LITERAL("batman/postgres-0"))->sync.in_flight);
}

static void a_write_that_failed_without_a_leader_is_retried(void **state)
{
    struct fixture *fixture = *state;

    wait_idle(fixture);
    fixture->http.consensus.failure = CONSENSUS_ENOLEADER;
    must_register_service(fixture, PATRONI);
    while (fixture->agent->backoff_ms == 0) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"), "");

    fixture->http.consensus.failure = CONSENSUS_OK;
    fixture->agent->retry_at_ms = 0;
    compare_now(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"),
                        "batman/postgres-0 batman replica 5361");
}

/* Regression test: catalog writes that keep being rejected must not block other changes. The agent
 * has at most four writes in flight and used to retry rejected ones first, so four of those blocked
 * all other changes forever. */
static void refused_writes_do_not_block_other_changes(void **state)
{
    static const char *const services[] = {"s1", "s2", "s3", "s4", "s5"};
    struct fixture *fixture = *state;
    struct errmsg err = {""};
    char text[96];

    for (size_t i = 0; i < 5; i++) {
        (void)snprintf(text, sizeof(text), "{\"Name\":\"%s\",\"Check\":{\"TTL\":\"1h\"}}",
                       services[i]);
        must_register_service(fixture, text);
    }
    wait_idle(fixture);
    /* Remove the services from the catalog without the agent's knowledge, and then update their
     * checks. The catalog rejects each update, because the check's service is missing. */
    for (size_t i = 0; i < 5; i++) {
        struct buffer command = {0};

        command_encode_deregister(&command, SLICE_LITERAL("node1"), slice_from_text(services[i]),
                                  SLICE_EMPTY);
        apply(fixture, &command);
        (void)snprintf(text, sizeof(text), "service:%s", services[i]);
        (void)agent_check_update_ttl(fixture->agent, NULL, slice_from_text(text), "passing",
                                     SLICE_EMPTY, &err);
    }
    assert_int_equal(register_check(fixture, "{\"Name\":\"zzz\",\"TTL\":\"1h\"}", &err), AGENT_OK);
    wait_idle(fixture);
    assert_string_equal(catalog_check_has(fixture, "node1", "service:s1"), "");
    assert_string_equal(catalog_check_has(fixture, "node1", "zzz"), "critical: ");
    compare_now(fixture);
    assert_string_equal(catalog_check_has(fixture, "node1", "service:s5"), "passing: ");
}

/* The service's ID is taken between the authorization of the agent's write and its application. */
static void an_outdated_write_is_sent_again_without_a_delay(void **state)
{
    struct fixture *fixture = *state;
    struct consensus *consensus = &fixture->http.consensus;
    struct buffer command = {0};

    wait_idle(fixture);
    command_encode_feature_level(&command, FEATURE_LEVEL_MAX);
    apply(fixture, &command);
    http_fixture_deny(&fixture->http, "root");
    strcpy(fixture->http.config.acl.tokens[ACL_USE_DEFAULT], "root");
    consensus->hold = true;
    must_register_service(fixture, "{\"Name\":\"web\"}");
    while (consensus->first == NULL) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    catalog_write_service(fixture, "web", "db", "t", false);
    consensus->hold = false;
    fake_step(&consensus->step_timer);
    assert_string_equal(catalog_has(fixture, "node1", "web"), "web db t 0");
    assert_int_equal(fixture->agent->backoff_ms, 0);
    wait_idle(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "web"), "web web  0");
}

static void extra_catalog_records_are_removed(void **state)
{
    struct fixture *fixture = *state;

    wait_idle(fixture);
    catalog_write_service(fixture, "foreign", "foreign", "t", false);
    /* The Raft leader manages the service "consul", so the agent must leave it in the catalog
     * although it never registered it. */
    catalog_write_service(fixture, "consul", "consul", "t", false);
    assert_string_equal(catalog_has(fixture, "node1", "foreign"), "foreign foreign t 0");
    compare_now(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "foreign"), "");
    assert_string_equal(catalog_has(fixture, "node1", "consul"), "consul consul t 0");
    assert_string_equal(catalog_check_has(fixture, "node1", "serfHealth"), "passing: ");
    assert_int_equal(fixture->agent->service_count, 0);
}

static void missing_catalog_records_are_registered_again(void **state)
{
    struct fixture *fixture = *state;
    struct buffer command = {0};

    must_register_service(fixture, PATRONI);
    wait_idle(fixture);
    command_encode_deregister(&command, SLICE_LITERAL("node1"), SLICE_EMPTY, SLICE_EMPTY);
    apply(fixture, &command);
    compare_now(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"),
                        "batman/postgres-0 batman replica 5361");
    assert_patroni_is_critical(fixture);
}

/* Regression test: the leader removed a leaving node from the catalog, and the node's agent kept
 * registering it again. */
static void a_node_that_leaves_does_not_come_back(void **state)
{
    struct fixture *fixture = *state;
    struct buffer command = {0};

    must_register_service(fixture, PATRONI);
    wait_idle(fixture);
    agent_retire(fixture->agent);
    command_encode_deregister(&command, SLICE_LITERAL("node1"), SLICE_EMPTY, SLICE_EMPTY);
    apply(fixture, &command);
    agent_catalog_changed(fixture->agent);
    while (uv_is_active((uv_handle_t *)&fixture->agent->sync_timer)) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"), "");
}

static void tags_changed_in_the_catalog_win_with_tag_override_only(void **state)
{
    struct fixture *fixture = *state;

    must_register_service(fixture, "{\"Name\":\"o\",\"Tags\":[\"ours\"],"
                                   "\"EnableTagOverride\":true}");
    must_register_service(fixture, "{\"Name\":\"n\",\"Tags\":[\"ours\"]}");
    wait_idle(fixture);
    catalog_write_service(fixture, "o", "o", "theirs", true);
    catalog_write_service(fixture, "n", "n", "theirs", false);
    compare_now(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "o"), "o o theirs 0");
    assert_string_equal(catalog_has(fixture, "node1", "n"), "n n ours 0");
}

static void reload_service(struct fixture *fixture, const char *tag, int port, bool override)
{
    struct config config = fixture->http.config;
    struct errmsg err;

    config.services = json_pack("[{s:s, s:[s], s:i, s:b}]", "name", "o", "tags", tag, "port", port,
                                "enable_tag_override", override);
    assert_int_equal(agent_reload(fixture->agent, &config, &err), AGENT_OK);
    json_decref(fixture->http.config.services);
    fixture->http.config.services = config.services;
    wait_idle(fixture);
}

static void a_reload_keeps_overridden_tags_unless_they_were_edited(void **state)
{
    static const struct {
        const char *written; /* the tag that another program sets before the reload, or NULL */
        bool adopted;        /* The agent has seen that tag by then. */
        const char *tag;
        int port;
        bool override;
        const char *expected;
    } steps[] = {
        {NULL, false, "file", 0, true, "o o file 0"},
        {"a", false, "file", 0, true, "o o a 0"},
        {"b", true, "file", 0, true, "o o b 0"},
        {"c", false, "file", 1, true, "o o c 1"},
        {NULL, false, "edited", 0, true, "o o edited 0"},
        {"d", true, "edited", 0, false, "o o edited 0"},
    };
    struct fixture *fixture = *state;

    for (size_t i = 0; i < ARRAY_COUNT(steps); i++) {
        if (steps[i].written != NULL) {
            catalog_write_service(fixture, "o", "o", steps[i].written, true);
        }
        if (steps[i].adopted) {
            compare_now(fixture);
        }
        reload_service(fixture, steps[i].tag, steps[i].port, steps[i].override);
        assert_string_equal(catalog_has(fixture, "node1", "o"), steps[i].expected);
    }
}

/* Patroni registers a new role, and the agent compares its services with the catalog before it has
 * written the new tags. Despite EnableTagOverride, the old tags in the catalog must not overwrite
 * the new ones. */
static void unsent_tags_are_not_overridden(void **state)
{
    struct fixture *fixture = *state;

    must_register_service(fixture, PATRONI);
    wait_idle(fixture);
    must_register_service(fixture, "{\"Name\":\"batman\",\"ID\":\"batman/postgres-0\","
                                   "\"Tags\":[\"primary\",\"master\"],\"EnableTagOverride\":true}");
    compare_now(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "batman/postgres-0"),
                        "batman/postgres-0 batman primary,master 0");
}

static void register_role(struct fixture *fixture, const char *tag)
{
    char text[128];

    (void)snprintf(text, sizeof(text),
                   "{\"Name\":\"pg\",\"tags\":[\"%s\"],\"EnableTagOverride\":true}", tag);
    must_register_service(fixture, text);
}

static void assert_role(struct fixture *fixture, const char *tag)
{
    char text[64];

    (void)snprintf(text, sizeof(text), "pg pg %s 0", tag);
    assert_string_equal(catalog_has(fixture, "node1", "pg"), text);
}

struct backup {
    struct buffer records;
    uint64_t record_count;
};

/* Returns a copy of the catalog's nodes, services and checks for backup_restore(). The caller frees
 * its `records` buffer. */
static struct backup backup_save(struct fixture *fixture)
{
    static const enum store_table tables[] = {STORE_NODE, STORE_SERVICE, STORE_CHECK};
    struct backup backup = {0};
    struct store_txn txn;

    store_read_begin(fixture->http.server.store, &txn);
    for (size_t i = 0; i < sizeof(tables) / sizeof(tables[0]); i++) {
        struct store_scan scan;
        struct slice key, value;

        store_scan_begin(&scan, &txn, tables[i], SLICE_EMPTY);
        while (store_scan_next(&scan, &key, &value)) {
            restore_record_put(&backup.records, tables[i], key, value);
            backup.record_count++;
        }
        store_scan_end(&scan);
    }
    assert_int_equal(store_read_end(&txn), 0);
    return backup;
}

static void backup_restore(struct fixture *fixture, const struct backup *backup, bool journal)
{
    const struct uuid id = {{(uint8_t)fixture->http.consensus.index, 1}};
    const struct journal_entry origin = {.kind = JOURNAL_STATE_RESTORED, .time_ms = 1};
    struct buffer command = {0};
    struct buffer journaled = {0};

    command_encode_restore(&command, COMMAND_RESTORE_BEGIN, &id, SLICE_EMPTY, 0);
    apply(fixture, &command);
    command_encode_restore(&command, COMMAND_RESTORE_ADD, &id, buffer_slice(&backup->records), 0);
    apply(fixture, &command);
    command_encode_restore(&command, COMMAND_RESTORE_FINISH, &id, SLICE_EMPTY,
                           backup->record_count);
    if (journal) {
        command_encode_journaled(&journaled, &origin, buffer_slice(&command));
    }
    apply(fixture, journal ? &journaled : &command);
    buffer_deinit(&command);
}

/* Regression test: restoring a snapshot from before a Patroni switchover puts the old role tags
 * back into the catalog, and agents adopted them because of EnableTagOverride. The agent must
 * overwrite restored tags, but still adopt tags that are written after the restore. */
static void restored_tags_are_overwritten_and_later_changes_are_adopted(void **state)
{
    struct fixture *fixture = *state;

    register_role(fixture, "primary");
    wait_idle(fixture);
    struct backup backup = backup_save(fixture);

    register_role(fixture, "replica");
    wait_idle(fixture);
    backup_restore(fixture, &backup, false);
    assert_role(fixture, "primary");
    compare_now(fixture);
    assert_role(fixture, "replica");

    /* When another program writes the same tag that the restore brought back, that is a deliberate
     * change, so the agent adopts it. */
    catalog_write_service(fixture, "pg", "pg", "primary", true);
    compare_now(fixture);
    assert_role(fixture, "primary");
    catalog_write_service(fixture, "pg", "pg", "theirs", true);
    compare_now(fixture);

    /* Two restores happen while the agent is down, and the first brings back the old tag. The
     * cluster's event journal holds the only record of that first restore. After its restart, the
     * agent must still recognize the tag as restored and overwrite it. */
    agent_shut(fixture);
    backup_restore(fixture, &backup, true);
    buffer_deinit(&backup.records);
    backup = backup_save(fixture);
    backup_restore(fixture, &backup, true);
    agent_open(fixture);
    wait_idle(fixture);
    assert_role(fixture, "theirs");

    agent_shut(fixture);
    backup_restore(fixture, &backup, true);
    catalog_write_service(fixture, "pg", "pg", "later", true);
    agent_open(fixture);
    wait_idle(fixture);
    assert_role(fixture, "later");
    buffer_deinit(&backup.records);
}

/* Regression test: the agent stops before it has written a service's new tags to the catalog. After
 * the restart it must write them. It used to adopt the old tags from the catalog instead, because
 * of EnableTagOverride. */
static void an_unsent_registration_wins_after_a_restart(void **state)
{
    struct fixture *fixture = *state;

    register_role(fixture, "primary");
    wait_idle(fixture);
    register_role(fixture, "replica");
    agent_shut(fixture);
    assert_role(fixture, "primary");
    agent_open(fixture);
    wait_idle(fixture);
    assert_role(fixture, "replica");

    agent_shut(fixture);
    catalog_write_service(fixture, "pg", "pg", "theirs", true);
    agent_open(fixture);
    wait_idle(fixture);
    assert_role(fixture, "theirs");
}

static void a_delayed_write_does_not_bring_old_tags_back(void **state)
{
    struct fixture *fixture = *state;

    wait_idle(fixture);
    fixture->http.consensus.failure = CONSENSUS_ENOLEADER;
    register_role(fixture, "primary");
    wait_idle(fixture);
    register_role(fixture, "replica");
    fixture->http.consensus.failure = CONSENSUS_OK;
    fixture->agent->retry_at_ms = 0;
    compare_now(fixture);
    /* Simulate that the failed write of "primary" reaches the catalog after all, later than the
     * write of "replica". */
    catalog_write_service(fixture, "pg", "pg", "primary", true);
    compare_now(fixture);
    assert_role(fixture, "replica");
}

static void count_call(void *context)
{
    ++*(int *)context;
}

/* When a catalog write is overdue, the agent must report through on_unsynced that the catalog's
 * view of this node may be out of date. Regression test: an agent whose whole rack was cut off from
 * the servers still heard gossip from its neighbors, and so never reported this. */
static void an_overdue_write_marks_the_agent_out_of_sync(void **state)
{
    struct fixture *fixture = *state;
    struct agent *agent = fixture->agent;
    int calls = 0;

    wait_idle(fixture);
    assert_false(agent->resyncing);
    agent->on_unsynced = count_call;
    agent->context = &calls;
    fixture->http.consensus.failure = CONSENSUS_ENOLEADER;
    register_role(fixture, "replica");
    for (int i = 0; i < 30000 && calls == 0; i++) {
        (void)uv_run(&fixture->http.loop, UV_RUN_NOWAIT);
        (void)usleep(1000);
    }
    assert_int_equal(calls, 1);
    assert_true(agent->resyncing);

    /* Let eight more attempts fail. However long the outage lasts, the delay before the next retry
     * must not exceed 1.5 s. */
    for (int i = 0; i < 8; i++) {
        agent->retry_at_ms = 0;
        compare_now(fixture);
    }
    assert_true(agent->retry_at_ms <= uv_now(&fixture->http.loop) + 1500);
    assert_true(agent->resyncing);

    fixture->http.consensus.failure = CONSENSUS_OK;
    while (agent->resyncing) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_role(fixture, "replica");
    assert_int_equal(calls, 1);
}

/* With EnableTagOverride, tags that were changed in the catalog while the agent was down win over
 * the persisted tags. */
static void catalog_tags_win_over_persisted_ones(void **state)
{
    struct fixture *fixture = *state;

    must_register_service(fixture, "{\"Name\":\"o\",\"Tags\":[\"old\"],"
                                   "\"EnableTagOverride\":true}");
    wait_idle(fixture);
    agent_shut(fixture);
    catalog_write_service(fixture, "o", "o", "new", true);
    agent_open(fixture);
    wait_idle(fixture);
    assert_string_equal(catalog_has(fixture, "node1", "o"), "o o new 0");
}

static bool is_stored(const struct fixture *fixture)
{
    const struct agent_store *store = fixture->agent->store;

    return store == NULL || file_queue_finished(agent_store_queue(store)) ==
                                file_queue_queued(agent_store_queue(store));
}

/* Registers a service and waits until the agent has saved it to disk. The fake consensus module
 * holds back the service's catalog write until the test calls fake_step(). */
static void hold_service(struct fixture *fixture, const char *text)
{
    fixture->http.consensus.hold = true;
    must_register_service(fixture, text);
    while (fixture->agent->proposals_in_flight == 0 || !is_stored(fixture)) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
}

/* agent_wait_synced() must wake a waiter only when the changes made before the call are in the
 * catalog. Regression test: the HTTP response to a registration was sent before the service was in
 * the catalog. */
static void a_change_can_be_waited_for_until_the_catalog_has_it(void **state)
{
    struct fixture *fixture = *state;
    struct waiting first = {.waiter = {.on_wake = on_wake}};
    struct waiting second = {.waiter = {.on_wake = on_wake}};

    wait_idle(fixture);
    /* No change is pending, so there is nothing to wait for. */
    assert_false(agent_wait_synced(fixture->agent, &first.waiter));
    hold_service(fixture, "{\"Name\":\"s\",\"Port\":1}");
    assert_true(agent_wait_synced(fixture->agent, &first.waiter));
    /* The next two changes are made after the first waiter has started, so it does not wait for
     * them. */
    must_register_service(fixture, "{\"Name\":\"s\",\"Port\":2}");
    must_register_service(fixture, "{\"Name\":\"t\"}");
    assert_true(agent_wait_synced(fixture->agent, &second.waiter));
    assert_int_equal(first.wakes, 0);
    fake_step(&fixture->http.consensus.step_timer);
    assert_string_equal(catalog_has(fixture, "node1", "s"), "s s  1");
    assert_int_equal(first.wakes, 1);
    assert_int_equal(second.wakes, 0);
    fixture->http.consensus.hold = false;
    wait_idle(fixture);
    while (!is_stored(fixture)) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_int_equal(second.wakes, 1);
    assert_string_equal(catalog_has(fixture, "node1", "s"), "s s  2");
}

/* Regression test: the agent lost a service if it was killed right after it had acknowledged the
 * registration. */
static void a_change_can_be_waited_for_until_it_is_on_disk(void **state)
{
    struct fixture *fixture = *state;
    struct waiting waiting = {.waiter = {.on_wake = on_wake}};

    wait_idle(fixture);
    assert_non_null(fixture->agent->store);
    /* Pretend that the catalog is unreachable, so that the waiter waits only for the disk. */
    fixture->agent->sync_is_late = true;
    must_register_service(fixture, "{\"Name\":\"s\"}");
    assert_false(is_stored(fixture));
    assert_true(agent_wait_synced(fixture->agent, &waiting.waiter));
    while (waiting.wakes == 0) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
        assert_true(waiting.wakes == 0 || is_stored(fixture));
    }
}

/* A registration must succeed even if the cluster has no leader. Its wait for the catalog therefore
 * ends when it times out or the write fails, and later registrations do not wait for the catalog
 * until it responds again. */
static void a_wait_for_an_unreachable_catalog_ends(void **state)
{
    struct fixture *fixture = *state;
    struct waiting failed = {.waiter = {.on_wake = on_wake}};
    struct waiting late = {.waiter = {.on_wake = on_wake}};
    struct waiting next = {.waiter = {.on_wake = on_wake}};

    wait_idle(fixture);
    hold_service(fixture, "{\"Name\":\"s\"}");
    assert_true(agent_wait_synced(fixture->agent, &late.waiter));
    late.waiter.deadline_ms = 0;
    agent_on_wait_timer(&fixture->agent->wait_timer);
    assert_int_equal(late.wakes, 1);
    assert_false(agent_wait_synced(fixture->agent, &next.waiter));
    fixture->http.consensus.hold = false;
    fake_step(&fixture->http.consensus.step_timer);

    hold_service(fixture, "{\"Name\":\"t\"}");
    /* The previous write has completed, so registrations wait for the catalog again. */
    assert_true(agent_wait_synced(fixture->agent, &failed.waiter));
    fixture->http.consensus.failure = CONSENSUS_ENOLEADER;
    fixture->http.consensus.hold = false;
    fake_step(&fixture->http.consensus.step_timer);
    assert_int_equal(failed.wakes, 1);
    assert_false(agent_wait_synced(fixture->agent, &next.waiter));
}

static void only_patroni_waits_briefly_behind_a_backlog(void **state)
{
    struct fixture *fixture = *state;
    struct waiting patroni = {.waiter = {.on_wake = on_wake, .is_patronis = true}};
    struct waiting other = {.waiter = {.on_wake = on_wake}};

    wait_idle(fixture);
    hold_service(fixture, "{\"Name\":\"s\"}");
    for (int backlog = 0; backlog < 2; backlog++) {
        assert_true(agent_wait_synced(fixture->agent, &patroni.waiter));
        assert_true(agent_wait_synced(fixture->agent, &other.waiter));
        assert_int_equal(patroni.waiter.deadline_ms < other.waiter.deadline_ms, backlog);
        agent_wait_cancel(&patroni.waiter);
        agent_wait_cancel(&other.waiter);
        for (int i = 0; i < 100; i++) {
            must_register_service(fixture, "{\"Name\":\"t\"}");
        }
    }
    fixture->http.consensus.hold = false;
    fake_step(&fixture->http.consensus.step_timer);
}

/* The agent is freed while two catalog writes and a read are pending. Their results may arrive
 * afterwards and must not touch the freed agent. */
static void the_agent_can_be_freed_with_commands_in_flight(void **state)
{
    struct fixture *fixture = *state;

    wait_idle(fixture);
    fixture->http.consensus.hold = true;
    must_register_service(fixture, PATRONI);
    must_register_service(fixture, "{\"Name\":\"s\"}");
    fixture->agent->full_due_ms = 0; /* Leave a catalog read pending as well. */
    for (int i = 0;
         i < 60000 && (fixture->agent->proposals_in_flight < 2 || fixture->agent->fetch == NULL);
         i++) {
        (void)uv_run(&fixture->http.loop, UV_RUN_NOWAIT);
        (void)usleep(1000);
    }
    assert_int_equal(fixture->agent->proposals_in_flight, 2);
    assert_non_null(fixture->agent->fetch);
    agent_shut(fixture);
    fixture->http.consensus.hold = false;
}

/* A full sync with the catalog that becomes due while the previous one is still reading the catalog
 * must wait for that read. This happens without a leader, because a failed write makes a full sync
 * due. Regression test: the sync timer rearmed itself endlessly with a time in the past, and the
 * process hung. */
static void a_full_sync_waits_for_the_previous_one(void **state)
{
    struct fixture *fixture = *state;
    struct agent *agent = fixture->agent;

    wait_idle(fixture);
    fixture->http.consensus.hold = true;
    for (int i = 0; i < 2; i++) {
        agent->full_due_ms = 0;
        (void)uv_timer_stop(&agent->sync_timer);
        agent_sync_on_timer(&agent->sync_timer);
    }
    const bool spins = uv_is_active((uv_handle_t *)&agent->sync_timer) &&
                       uv_timer_get_due_in(&agent->sync_timer) == 0;

    /* If the timer does spin, stop it, so that the test fails instead of hanging. */
    agent->full_due_ms = UINT64_MAX;
    fixture->http.consensus.hold = false;
    assert_false(spins);
    assert_true(agent->fetch_again);
}

static void on_synced(void *context)
{
    ++*(int *)context;
}

/* While this node was cut off from the servers, a failover may have made another database the
 * primary. After the node reconnects (agent_resync), it must not be advertised until its checks
 * have run again and the catalog has their results. The on_synced callback reports that moment. */
static void a_reconnected_agent_is_in_sync_once_the_catalog_is_current(void **state)
{
    struct fixture *fixture = *state;
    int synced = 0;

    fixture->agent->on_synced = on_synced;
    fixture->agent->context = &synced;
    wait_idle(fixture);
    /* A new agent syncs like one that has reconnected, so on_synced has already been called
     * once. */
    assert_int_equal(synced, 1);
    must_register_service(fixture, "{\"name\":\"db\",\"check\":{\"tcp\":\"127.0.0.1:1\","
                                   "\"interval\":\"1h\",\"status\":\"passing\"}}");
    wait_idle(fixture);
    assert_string_equal(catalog_check_has(fixture, "node1", "service:db"), "passing: ");

    agent_resync(fixture->agent);
    assert_true(fixture->agent->resyncing);
    while (synced < 2) {
        (void)uv_run(&fixture->http.loop, UV_RUN_ONCE);
    }
    assert_false(fixture->agent->resyncing);
    assert_memory_equal(catalog_check_has(fixture, "node1", "service:db"), "critical", 8);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(patroni_does_not_wait_for_the_writes_of_other_services),
        TEST(a_write_that_failed_without_a_leader_is_retried),
        TEST(refused_writes_do_not_block_other_changes),
        TEST(an_outdated_write_is_sent_again_without_a_delay),
        TEST(extra_catalog_records_are_removed),
        TEST(missing_catalog_records_are_registered_again),
        TEST(a_node_that_leaves_does_not_come_back),
        TEST(tags_changed_in_the_catalog_win_with_tag_override_only),
        TEST(a_reload_keeps_overridden_tags_unless_they_were_edited),
        TEST(restored_tags_are_overwritten_and_later_changes_are_adopted),
        TEST(an_unsent_registration_wins_after_a_restart),
        TEST(a_delayed_write_does_not_bring_old_tags_back),
        TEST(an_overdue_write_marks_the_agent_out_of_sync),
        TEST(unsent_tags_are_not_overridden),
        TEST(catalog_tags_win_over_persisted_ones),
        TEST(a_change_can_be_waited_for_until_the_catalog_has_it),
        TEST(a_change_can_be_waited_for_until_it_is_on_disk),
        TEST(a_wait_for_an_unreachable_catalog_ends),
        TEST(the_agent_can_be_freed_with_commands_in_flight),
        TEST(a_full_sync_waits_for_the_previous_one),
        TEST(only_patroni_waits_briefly_behind_a_backlog),
        TEST(a_reconnected_agent_is_in_sync_once_the_catalog_is_current),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
