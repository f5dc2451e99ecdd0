/* Tests the size limit of the state, and the limits on what one command may cost.
 *
 * A registration of 0.4 MB once needed 80 MB, because each check got a copy of its service's tags.
 * No server could apply the committed entry, and the cluster stayed down even after a restart. */

#include "tests/unit/support/limit_fixture.h"

#include "kv/catalog/primary.h"
#include "kv/kv.h"
#include "server/state/commands/session_check.h"
#include "server/state/commands/session_request.h"
#include "tests/unit/support/compacting.h"
#include "tests/unit/support/unit.h"

enum { SMALL_LIMIT = 1024 * 1024, LARGE_LIMIT = 1024 * 1024 * 1024 };

#define NODE SLICE_LITERAL("n")

static const struct catalog_check passing = {.id = SLICE_LITERAL("c"),
                                             .status = SLICE_LITERAL("passing")};
static const struct catalog_check following = {.id = SLICE_LITERAL("f"),
                                               .type = SLICE_LITERAL("session"),
                                               .definition =
                                                   SLICE_LITERAL("{\"SessionName\":\"pg-a\"}")};

static bool write_key(struct machine *machine, enum command_kv_verb verb, struct slice key,
                      struct slice value, size_t session)
{
    const struct uuid id = id_of(session);

    command_encode_kv(&machine->command, verb, key, value, 0, 0, &id);
    return machine_apply(machine);
}

static bool put(struct machine *machine, struct slice key, size_t bytes)
{
    return write_key(machine, COMMAND_KV_SET, key, filler(bytes), 0);
}

static bool add_checks(struct machine *machine, struct catalog_check check, size_t first,
                       size_t count)
{
    encode_checks(&machine->command, NODE, NULL, check, first, count);
    return machine_apply(machine);
}

/* Registers a service with one tag, together with `count` checks. */
static bool add_service(struct machine *machine, const char *id, size_t tag_bytes, size_t count)
{
    struct buffer packed = {0};
    const struct catalog_service service = {
        .id = text(id), .name = text("web"), .tags = list_of(&packed, filler(tag_bytes))};
    struct catalog_check check = passing;

    check.service_id = service.id;
    encode_checks(&machine->command, NODE, &service, check, 0, count);
    buffer_deinit(&packed);
    return machine_apply(machine);
}

static bool add_session(struct machine *machine, size_t number, const char *name, const char *check)
{
    encode_session(&machine->command, number, NODE, text(name), text(check));
    return machine_apply(machine);
}

static bool end_session(struct machine *machine, size_t number)
{
    const struct uuid id = id_of(number);

    command_encode_session_destroy(&machine->command, &id, text("test"));
    return machine_apply(machine);
}

static bool run_txn(struct machine *machine, const struct txn_op *ops, size_t count, size_t repeats)
{
    struct buffer encoded = {0};

    for (size_t i = 0; i < count * repeats; i++) {
        txn_op_encode(&encoded, &ops[i % count]);
    }
    command_encode_txn(&machine->command, buffer_slice(&encoded));
    buffer_deinit(&encoded);
    return machine_apply(machine);
}

/* Adds keys until not even an empty one fits. */
static void fill(struct machine *machine)
{
    for (size_t bytes = 65536; bytes > 0; bytes /= 2) {
        while (put(machine, numbered("fill/", machine->index), bytes - 1)) {
        }
    }
    assert_string_equal(machine->result.error.text, STATE_LIMIT_MESSAGE);
}

static void expect_error(const struct machine *machine, const char *part)
{
    assert_int_equal(machine->result.status, COMMAND_REFUSED);
    assert_non_null(strstr(machine->result.error.text, part));
    assert_int_equal(machine->growth_bytes, 0);
}

/* --- the size limit --- */

static void a_full_state_refuses_only_what_enlarges_it(void **state)
{
    const struct txn_op swap[] = {
        {.kind = TXN_KV, .verb = TXN_SET, .key = text("new"), .value = filler(500)},
        {.kind = TXN_KV, .verb = TXN_DELETE, .key = text("old")}};
    struct machine machine;

    (void)state;
    machine_open(&machine, SMALL_LIMIT);
    assert_true(add_checks(&machine, passing, 0, 1) && add_session(&machine, 1, "s", "c0"));
    assert_true(put(&machine, text("old"), 1000));
    fill(&machine);
    assert_in_range(machine_size(&machine), SMALL_LIMIT / 8 * 7 - 100, SMALL_LIMIT / 8 * 7);
    const uint64_t checksum = fixture_checksum(&machine.txn);

    assert_false(put(&machine, text("old"), 1200));
    assert_false(run_txn(&machine, swap, 1, 1));
    expect_error(&machine, STATE_LIMIT_MESSAGE);
    assert_false(add_session(&machine, 2, "s", NULL));
    assert_int_equal(machine.sessions_created, 0);
    /* This registration would end the session, but it also adds a check. */
    assert_false(
        add_checks(&machine, (struct catalog_check){.id = text("c"), .notes = filler(999)}, 0, 2));
    assert_int_equal(machine.sessions_ended, 0);
    assert_int_equal(fixture_checksum(&machine.txn), checksum);

    /* A lower limit leaves the state far above it. */
    command_encode_state_limit(&machine.command, FEATURE_LEVEL_MAX, SMALL_LIMIT / 2);
    assert_true(machine_apply(&machine));
    assert_true(put(&machine, text("old"), 999));
    assert_true(run_txn(&machine, swap, 2, 1));
    assert_true(end_session(&machine, 1));
    assert_int_equal(machine.sessions_ended, 1);
    assert_true(write_key(&machine, COMMAND_KV_DELETE_PREFIX, text("fill/"), SLICE_EMPTY, 0));
    assert_true(put(&machine, text("old"), 1200));
    machine_close(&machine);
}

static bool patroni_joins(struct machine *machine, size_t session, const char *name,
                          const char *key)
{
    return add_session(machine, session, name, NULL) &&
           write_key(machine, COMMAND_KV_LOCK, text(key), filler(300), session);
}

/* Writes a key in a transaction that also checks that `record` is missing. */
static bool fence_writes(struct machine *machine, const char *record, struct slice key)
{
    const struct txn_op ops[] = {
        {.kind = TXN_KV, .verb = TXN_CHECK_NOT_EXISTS, .key = text(record)},
        {.kind = TXN_KV, .verb = TXN_SET, .key = key, .value = filler(300)}};

    return run_txn(machine, ops, 2, 1);
}

static void patroni_fails_over_after_others_have_filled_the_state(void **state)
{
    struct catalog_check noisy = passing;
    struct machine machine;

    (void)state;
    machine_open(&machine, SMALL_LIMIT);
    assert_true(add_checks(&machine, passing, 0, 1));
    assert_true(patroni_joins(&machine, 1, "pg-a", "service/pg/members/a"));
    assert_true(write_key(&machine, COMMAND_KV_LOCK, text("service/pg/leader"), text("a"), 1));
    fill(&machine);
    /* The names of Patroni's keys are not enough to use the reserve. */
    assert_false(put(&machine, text("other/members/a"), 300));
    assert_false(put(&machine, text("other/status"), 300));
    assert_false(add_service(&machine, "other/a", 300, 0));
    /* Updates of checks may use half of the reserve. */
    do {
        noisy.output = filler(noisy.output.size + 100);
    } while (add_checks(&machine, noisy, 0, 1));
    assert_in_range(machine_size(&machine), SMALL_LIMIT / 16 * 15 - 100, SMALL_LIMIT / 16 * 15);

    assert_true(patroni_joins(&machine, 2, "pg-b", "service/pg/members/b"));
    assert_true(end_session(&machine, 1));
    assert_true(write_key(&machine, COMMAND_KV_LOCK, text("service/pg/leader"), text("b"), 2));
    assert_true(put(&machine, text("service/pg/sync"), 1000));
    assert_true(put(&machine, text("service/pg/history"), 5000));
    assert_true(add_service(&machine, "pg/b", 10, 0));
    assert_false(fence_writes(&machine, "other/fence", text("other/fence")));
    assert_false(fence_writes(&machine, "service/pg/fence", text("service/pg/other")));
    assert_false(fence_writes(&machine, "service/pg/fence", text("service/pg/1/fence")));
    assert_true(fence_writes(&machine, "service/pg/fence", text("service/pg/fenced/a")));
    assert_true(fence_writes(&machine, "service/pg/fence", text("service/pg/fence")));
    /* The reserve ends at the limit. */
    assert_false(put(&machine, text("service/pg/status"), SMALL_LIMIT / 16 - 1000));
    machine_close(&machine);
}

/* Behind a load balancer, a member's registration and its session are on different servers. */
static void patroni_registers_on_another_node_in_a_full_state(void **state)
{
    const struct catalog_service own = {.id = text("pg/a"), .name = text("pg")};
    const struct catalog_service other = {.id = text("pg/b"), .name = text("pg")};
    struct machine machine;

    (void)state;
    machine_open(&machine, SMALL_LIMIT);
    assert_true(add_checks(&machine, passing, 0, 1) && add_session(&machine, 1, "pg-a", NULL));
    assert_true(write_key(&machine, COMMAND_KV_LOCK, text("service/pg/members/a"),
                          text("{\"conn_url\":\"postgres://10.0.0.1:5432/postgres\"}"), 1));
    fill(&machine);
    encode_checks(&machine.command, text("server"), &other, passing, 0, 0);
    assert_false(machine_apply(&machine));
    encode_checks(&machine.command, text("server"), &own, passing, 0, 0);
    assert_true(machine_apply(&machine));
    machine_close(&machine);
}

/* An election is enough to lower the limit, if the new leader has a smaller setting. */
static void a_limit_below_the_size_leaves_a_reserve(void **state)
{
    enum { LOWER_LIMIT = SMALL_LIMIT / 4 };
    struct machine machine;

    (void)state;
    machine_open(&machine, SMALL_LIMIT);
    assert_true(add_checks(&machine, passing, 0, 1) && put(&machine, text("k"), 2 * LOWER_LIMIT));
    command_encode_state_limit(&machine.command, FEATURE_LEVEL_MAX, LOWER_LIMIT);
    assert_true(machine_apply(&machine));
    assert_false(put(&machine, text("other"), 1));
    assert_true(add_checks(
        &machine, (struct catalog_check){.id = text("c"), .status = text("critical")}, 0, 1));
    assert_true(patroni_joins(&machine, 1, "pg-a", "service/pg/members/a"));
    assert_true(write_key(&machine, COMMAND_KV_LOCK, text("service/pg/leader"), text("a"), 1));
    assert_false(put(&machine, text("service/pg/status"), LOWER_LIMIT / STATE_RESERVE_DIVISOR));
    machine_close(&machine);
}

static void the_first_limit_counts_the_existing_records(void **state)
{
    struct machine machine;

    (void)state;
    machine_open(&machine, 0);
    assert_true(put(&machine, text("a"), FILLER_BYTES_MAX) && put(&machine, filler(999), 400000));
    machine_commit(&machine);
    command_encode_state_limit(&machine.command, FEATURE_LEVEL_MAX, SMALL_LIMIT);
    assert_true(machine_apply(&machine));
    assert_false(put(&machine, text("b"), 1));
    machine_close(&machine);
}

static void stage(uint64_t *record_count, struct buffer *chunk, enum store_table table,
                  struct slice key, struct buffer *record)
{
    restore_record_put(chunk, table, key, buffer_slice(record));
    (*record_count)++;
    buffer_clear(record);
}

/* Imports a state from Consul in which `count` checks belong to a service with a large tag. */
static bool import_checks(struct machine *machine, size_t count)
{
    const struct uuid id = id_of(count);
    const struct restore_origin origin = {.index = 100};
    struct buffer chunk = {0}, record = {0}, packed = {0};
    uint64_t record_count = 0;

    catalog_node_encode(&record,
                        &(struct catalog_node){.name = NODE, .create_index = 1, .modify_index = 1});
    stage(&record_count, &chunk, STORE_NODE, NODE, &record);
    catalog_service_encode(&record,
                           &(struct catalog_service){.node = NODE,
                                                     .id = text("s"),
                                                     .name = text("s"),
                                                     .tags = list_of(&packed, filler(100000)),
                                                     .create_index = 1,
                                                     .modify_index = 1});
    stage(&record_count, &chunk, STORE_SERVICE, SLICE_LITERAL("n\0s"), &record);
    for (size_t i = 0; i < count; i++) {
        const char key[] = {'n', '\0', (char)('a' + i)};

        catalog_check_encode(&record, &(struct catalog_check){.node = NODE,
                                                              .id = slice_from(key + 2, 1),
                                                              .service_id = text("s"),
                                                              .create_index = 1,
                                                              .modify_index = 1});
        stage(&record_count, &chunk, STORE_CHECK, slice_from(key, sizeof(key)), &record);
    }
    command_encode_restore(&machine->command, COMMAND_RESTORE_BEGIN, &id, SLICE_EMPTY, 0);
    assert_true(machine_apply(machine));
    command_encode_restore(&machine->command, COMMAND_RESTORE_ADD, &id, buffer_slice(&chunk), 0);
    assert_true(machine_apply(machine));
    restore_origin_encode(&record, &origin);
    command_encode_restore(&machine->command, COMMAND_RESTORE_FINISH, &id, buffer_slice(&record),
                           record_count);
    buffer_deinit(&chunk);
    buffer_deinit(&record);
    buffer_deinit(&packed);
    return machine_apply(machine);
}

static void an_import_counts_the_copies_of_tags(void **state)
{
    struct machine machine;

    (void)state;
    machine_open(&machine, SMALL_LIMIT);
    assert_false(import_checks(&machine, 20));
    expect_error(&machine, STATE_LIMIT_MESSAGE);
    assert_true(import_checks(&machine, 5));
    const uint64_t size = machine_size(&machine);

    assert_in_range(size, 600000, 610000);
    /* A compaction counts the size from the records. */
    struct store *store = machine.txn.store;

    assert_int_equal(store_write_commit(&machine.txn), 0);
    store_changes_free(&machine.txn);
    compact_store(store);
    store_write_begin(store, &machine.txn);
    assert_int_equal(machine_size(&machine), size);
    machine_close(&machine);
}

static void open_full(struct machine *machine)
{
    machine_open(machine, SMALL_LIMIT);
    assert_true(add_checks(machine, passing, 0, 1));
    assert_true(put(machine, text("service/pg/history"), SMALL_LIMIT / 8));
    fill(machine);
}

static void one_cluster_cannot_use_up_the_reserve(void **state)
{
    struct machine machine;
    size_t session = 10;

    (void)state;
    open_full(&machine);
    while (add_session(&machine, session, numbered("bad-", session).data, NULL) &&
           write_key(&machine, COMMAND_KV_LOCK, numbered("service/bad/members/", session),
                     filler(300), session)) {
        session++;
    }
    assert_true(session > 20);
    assert_false(put(&machine, text("service/bad/history"), 5000));
    assert_true(write_key(&machine, COMMAND_KV_LOCK, text("service/bad/1/leader"), text("a"), 10));
    assert_false(write_key(&machine, COMMAND_KV_LOCK, text("service/bad/2/leader"), text("a"), 10));

    /* This cluster's history exceeds its allowance, which must not prevent a failover. */
    assert_true(patroni_joins(&machine, 1, "pg-a", "service/pg/members/a"));
    assert_true(write_key(&machine, COMMAND_KV_LOCK, text("service/pg/leader"), text("a"), 1));
    assert_true(put(&machine, text("service/pg/sync"), 1000));
    assert_false(put(&machine, text("service/pg/status"), 5000));
    machine_close(&machine);
}

static void the_reports_of_fences_cannot_use_up_the_reserve(void **state)
{
    struct machine machine;
    size_t count = 0;

    (void)state;
    open_full(&machine);
    assert_true(patroni_joins(&machine, 1, "pg-a", "service/pg/members/a"));
    while (fence_writes(&machine, "service/pg/fence", numbered("service/pg/fenced/", count))) {
        count++;
    }
    assert_true(count > 20);
    assert_true(patroni_joins(&machine, 2, "pg-b", "service/pg/members/b"));
    assert_true(put(&machine, text("service/pg/sync"), 1000));
    machine_close(&machine);
}

static bool flood_sessions(struct machine *machine, size_t number)
{
    const struct session session = {.id = id_of(number),
                                    .name = numbered("pg-", number),
                                    .node = NODE,
                                    .behavior = SESSION_DELETE,
                                    .ttl_ms = 15000,
                                    .accessor = text("a"),
                                    .scope = text("service/bad/")};

    command_encode_session_create(&machine->command, &session);
    return machine_apply(machine);
}

static bool flood_checks(struct machine *machine, size_t number)
{
    const struct catalog_service service = {.id = text("pg/9"), .name = text("bad")};
    const struct catalog_check check = {.id = text("c"), .service_id = service.id};

    encode_checks(&machine->command, NODE, &service, check, number, 1);
    return machine_apply(machine);
}

static bool flood_node_checks(struct machine *machine, size_t number)
{
    const struct catalog_service service = {.id = text("pg/9"), .name = text("bad")};

    encode_checks(&machine->command, NODE, &service, passing, number, 1);
    return machine_apply(machine);
}

static bool flood_tombstones(struct machine *machine, size_t number)
{
    const struct slice key = numbered("service/bad/members/", number);

    return write_key(machine, COMMAND_KV_LOCK, key, SLICE_EMPTY, 9) &&
           write_key(machine, COMMAND_KV_DELETE, key, SLICE_EMPTY, 0);
}

static bool flood_clusters(struct machine *machine, size_t number)
{
    char key[64];

    (void)snprintf(key, sizeof(key), "service/bad/%zu/leader", number);
    return write_key(machine, COMMAND_KV_LOCK, text(key), filler(100), 9) &&
           write_key(machine, COMMAND_KV_UNLOCK, text(key), filler(100), 9);
}

/* Both scopes share a node, and the bad one imitates the names of the other. */
static void no_kind_of_record_lets_a_scope_use_up_the_reserve(void **state)
{
    bool (*const floods[])(struct machine *, size_t) = {
        flood_sessions, flood_checks, flood_node_checks, flood_tombstones, flood_clusters};

    (void)state;
    for (size_t i = 0; i < sizeof(floods) / sizeof(floods[0]); i++) {
        struct machine machine;
        size_t number = 10;

        open_full(&machine);
        assert_true(flood_sessions(&machine, 9));
        while (floods[i](&machine, number)) {
            number++;
        }
        expect_error(&machine, STATE_LIMIT_MESSAGE);
        assert_true(number > 20 || floods[i] == flood_node_checks);
        assert_true(patroni_joins(&machine, 1, "pg-a", "service/pg/members/a"));
        assert_true(write_key(&machine, COMMAND_KV_LOCK, text("service/pg/leader"), text("a"), 1));
        assert_true(put(&machine, text("service/pg/sync"), 1000));
        assert_true(add_service(&machine, "pg/a", 10, 1));
        machine_close(&machine);
    }
}

static void a_token_can_be_revoked_when_no_other_fits(void **state)
{
    char id[UUID_TEXT_BYTES + 1] = "";
    struct acl_record token = {.kind = ACL_TOKEN, .id = slice_from(id, UUID_TEXT_BYTES)};
    struct machine machine;

    (void)state;
    open_full(&machine);
    do {
        const struct uuid next = id_of(machine.index);

        uuid_format(&next, id);
        token.name = numbered("secret", machine.index);
        command_encode_acl(&machine.command, ACL_CREATE, &token);
    } while (machine_apply(&machine));
    expect_error(&machine, STATE_LIMIT_MESSAGE);
    command_encode_acl(&machine.command, ACL_REVOKE, &token);
    assert_true(machine_apply(&machine) && acl_is_revoked(&machine.txn, token.id));
    machine_close(&machine);
}

static void a_restore_counts_apart_from_a_full_state(void **state)
{
    struct machine machine;

    (void)state;
    open_full(&machine);
    assert_false(import_checks(&machine, 20));
    /* The records of that attempt are still staged, and take nothing from the reserve. */
    assert_true(patroni_joins(&machine, 1, "new-a", "service/new/members/a"));
    assert_true(put(&machine, text("service/new/history"), 31000));
    assert_true(import_checks(&machine, 7));
    machine_close(&machine);
}

/* --- limits on single commands --- */

static void the_copies_of_tags_are_limited(void **state)
{
    struct catalog_check check = passing;
    struct machine machine;

    (void)state;
    check.service_id = text("web");
    machine_open(&machine, LARGE_LIMIT);
    /* The copies can become large only in small steps. */
    for (size_t bytes = 50000; bytes <= 100000; bytes += 50000) {
        assert_true(add_service(&machine, "web", bytes, 0));
        for (unsigned i = 0; i < 50; i++) {
            assert_true(add_checks(&machine, check, i, 1));
        }
    }

    assert_false(add_service(&machine, "other", 400000, 200));
    expect_error(&machine, "copies of their service's tags");
    assert_false(add_checks(&machine, check, 50, 1));
    /* A check that has its copy already can still report, but not all of them at once. */
    check.status = text("critical");
    assert_true(add_checks(&machine, check, 0, 1));
    assert_false(add_checks(&machine, check, 0, 50));
    assert_true(add_service(&machine, "usual", 2000, 30));
    machine_close(&machine);
}

static void a_session_rewrites_a_limited_number_of_checks(void **state)
{
    struct catalog_check check = following;
    struct machine machine;

    (void)state;
    check.service_id = text("web");
    machine_open(&machine, LARGE_LIMIT);
    assert_true(add_service(&machine, "web", 0, 0));
    assert_true(add_checks(&machine, check, 0, SESSION_CHECKS_PER_NODE_MAX));
    assert_false(add_checks(&machine, check, SESSION_CHECKS_PER_NODE_MAX, 1));
    expect_error(&machine, "too many checks of the type session");
    assert_true(add_checks(&machine, check, 0, 1));

    /* The checks were small when they were registered, and a session leaves them so. */
    assert_true(add_service(&machine, "web", 400000, 0));
    assert_true(add_session(&machine, 1, "pg-a", NULL));
    assert_in_range(machine.growth_bytes, 1, SESSION_CHECKS_PER_NODE_MAX * 100);
    assert_true(catalog_check_find(&machine.txn, NODE, text("f7"), &check));
    assert_true(catalog_check_is_passing(&check));
    assert_true(end_session(&machine, 1));
    assert_true(machine.growth_bytes < 100);
    assert_true(catalog_check_find(&machine.txn, NODE, text("f7"), &check));
    assert_true(catalog_check_is_critical(&check));
    machine_close(&machine);
}

static bool write_query(struct machine *machine, enum query_verb verb, size_t number,
                        size_t session)
{
    const struct query query = {
        .id = id_of(number), .session = id_of(session), .service = text("web")};

    command_encode_query(&machine->command, verb, &query);
    return machine_apply(machine);
}

static void a_session_has_a_limited_number_of_queries(void **state)
{
    struct machine machine;

    (void)state;
    machine_open(&machine, LARGE_LIMIT);
    assert_true(add_checks(&machine, passing, 0, 0));
    assert_true(add_session(&machine, 1, "a", NULL) && add_session(&machine, 2, "b", NULL));
    for (size_t i = 0; i < QUERY_PER_SESSION_MAX; i++) {
        assert_true(write_query(&machine, QUERY_CREATE, i, 1));
    }
    assert_false(write_query(&machine, QUERY_CREATE, 999, 1));
    expect_error(&machine, "too many prepared queries");
    assert_true(write_query(&machine, QUERY_UPDATE, 0, 1));
    assert_true(write_query(&machine, QUERY_CREATE, 999, 2));
    assert_false(write_query(&machine, QUERY_UPDATE, 999, 1));
    assert_true(end_session(&machine, 1));
    assert_int_equal(machine_count(&machine, STORE_QUERY), 1);
    machine_close(&machine);
}

static void a_session_depends_on_a_limited_number_of_checks(void **state)
{
    struct buffer packed = {0}, command = {0}, fault = {0};
    struct session session = {.id = id_of(1), .node = NODE};

    (void)state;
    for (uint32_t count = 1; count <= SESSION_REQUEST_CHECKS_MAX + 1; count++) {
        strings_pack_add(&packed, text("c"));
        session.node_checks = strings_from_packed(buffer_slice(&packed), count);
        assert_int_equal(session_request_encode(&command, &session, SLICE_EMPTY, 0, &fault),
                         count <= SESSION_REQUEST_CHECKS_MAX ? 0 : SESSION_REQUEST_EINVAL);
    }
    buffer_deinit(&packed);
    buffer_deinit(&command);
    buffer_deinit(&fault);
}

static void the_results_of_a_writing_transaction_are_limited(void **state)
{
    const struct txn_op get = {.kind = TXN_KV, .verb = TXN_GET, .key = text("large")};
    struct machine machine;

    (void)state;
    machine_open(&machine, LARGE_LIMIT);
    assert_true(put(&machine, text("large"), FILLER_BYTES_MAX));
    assert_true(run_txn(&machine, &get, 1, 2));
    assert_false(run_txn(&machine, &get, 1, TXN_RESPONSE_BYTES_MAX / FILLER_BYTES_MAX));
    machine_close(&machine);
}

static void a_large_tree_is_deleted_and_reaped_in_steps(void **state)
{
    const struct txn_op op = {.kind = TXN_KV, .verb = TXN_DELETE_TREE, .key = text("t/")};
    struct machine machine;

    (void)state;
    machine_open(&machine, LARGE_LIMIT);
    for (size_t i = 0; i < KV_STEP_KEYS_MAX + 10; i++) {
        kv_set(&machine.txn, 1, numbered("t/", i), SLICE_EMPTY, 0);
    }
    assert_false(run_txn(&machine, &op, 1, 1));
    for (int step = 0; step < 2; step++) {
        assert_true(write_key(&machine, COMMAND_KV_DELETE_PREFIX, op.key, SLICE_EMPTY, 0));
        assert_int_equal(machine.result.unfinished, step == 0);
        assert_int_equal(machine_count(&machine, STORE_KV), step == 0 ? 10 : 0);
    }
    /* The first round finds no tombstone that is old enough. It must still get to the end. */
    for (int step = 0; step < 4; step++) {
        command_encode_reap(&machine.command, step < 2 ? 1 : machine.index);
        assert_true(machine_apply(&machine));
        assert_int_equal(machine.result.unfinished, step % 2 == 0);
    }
    assert_int_equal(machine_count(&machine, STORE_TOMBSTONE), 0);
    machine_close(&machine);
}

/* --- work that depends on the state --- */

/* Each of these functions builds a state in proportion to `n`, and then applies a small command. */

static void end_sessions_beside_checks(struct machine *machine, size_t n)
{
    assert_true(add_checks(machine, passing, 0, n));
    assert_true(add_checks(machine, following, 0, n / 4));
    for (size_t i = 0; i < n; i++) {
        assert_true(add_session(machine, i, "pg-a", "c0"));
    }
    assert_true(add_checks(machine, (struct catalog_check){.id = text("c")}, 0, 1));
    assert_int_equal(machine->sessions_ended, n);
}

static void grow_the_tags_behind_checks(struct machine *machine, size_t n)
{
    assert_true(add_service(machine, "web", 0, n) && add_service(machine, "web", n * 1000, 0));
}

static void remove_a_large_service(struct machine *machine, size_t n)
{
    grow_the_tags_behind_checks(machine, n);
    command_encode_deregister(&machine->command, NODE, text("web"), SLICE_EMPTY);
    assert_true(machine_apply(machine));
}

static void remove_the_node_of_a_large_service(struct machine *machine, size_t n)
{
    grow_the_tags_behind_checks(machine, n);
    command_encode_deregister(&machine->command, NODE, SLICE_EMPTY, SLICE_EMPTY);
    assert_true(machine_apply(machine));
}

/* Every instance declares the same leader key, and a member of its own. */
static void move_a_lock_with_many_ties(struct machine *machine, size_t n)
{
    struct buffer packed = {0};

    for (size_t i = 0; i < n; i++) {
        const struct slice meta[] = {text(PRIMARY_META_KEY), text("service/pg/leader"),
                                     text(PRIMARY_META_MEMBER), numbered("m", i)};

        buffer_clear(&packed);
        for (size_t k = 0; k < 4; k++) {
            strings_pack_add(&packed, meta[k]);
        }
        const struct catalog_service service = {.id = numbered("i", i),
                                                .name = numbered("s", i),
                                                .meta =
                                                    strings_from_packed(buffer_slice(&packed), 4)};

        /* One node may have only half of a cluster's ties. */
        encode_checks(&machine->command, i % 2 == 0 ? NODE : text("other"), &service, passing, 0,
                      0);
        assert_true(machine_apply(machine));
        assert_true(add_session(machine, i, numbered("pg-m", i).data, NULL));
        assert_true(write_key(machine, COMMAND_KV_LOCK, numbered("service/pg/members/m", i),
                              filler(1000), i));
    }
    assert_true(machine_count(machine, STORE_PRIMARY) >= n);
    assert_true(write_key(machine, COMMAND_KV_LOCK, text("service/pg/leader"), text("m0"), 0));
    buffer_deinit(&packed);
}

static void work_grows_at_most_linearly_with_the_state(void **state)
{
    static const struct {
        const char *name;
        void (*run)(struct machine *machine, size_t n);
    } cases[] = {
        {"many sessions end beside many checks", end_sessions_beside_checks},
        {"a large service with many checks is removed", remove_a_large_service},
        {"its node is removed", remove_the_node_of_a_large_service},
        {"a lock with many ties is acquired", move_a_lock_with_many_ties},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct store_work work[2];

        for (size_t large = 0; large < 2; large++) {
            struct machine machine;

            machine_open(&machine, LARGE_LIMIT);
            cases[i].run(&machine, large ? 256 : 64);
            work[large] = machine.work;
            machine_close(&machine);
        }
        if (work[1].operations > 5 * work[0].operations || work[1].bytes > 5 * work[0].bytes) {
            fail_msg("%s: operations %zu -> %zu, bytes %zu -> %zu", cases[i].name,
                     (size_t)work[0].operations, (size_t)work[1].operations, (size_t)work[0].bytes,
                     (size_t)work[1].bytes);
        }
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_full_state_refuses_only_what_enlarges_it),
        cmocka_unit_test(patroni_fails_over_after_others_have_filled_the_state),
        cmocka_unit_test(patroni_registers_on_another_node_in_a_full_state),
        cmocka_unit_test(a_limit_below_the_size_leaves_a_reserve),
        cmocka_unit_test(the_first_limit_counts_the_existing_records),
        cmocka_unit_test(one_cluster_cannot_use_up_the_reserve),
        cmocka_unit_test(the_reports_of_fences_cannot_use_up_the_reserve),
        cmocka_unit_test(no_kind_of_record_lets_a_scope_use_up_the_reserve),
        cmocka_unit_test(a_token_can_be_revoked_when_no_other_fits),
        cmocka_unit_test(a_restore_counts_apart_from_a_full_state),
        cmocka_unit_test(an_import_counts_the_copies_of_tags),
        cmocka_unit_test(the_copies_of_tags_are_limited),
        cmocka_unit_test(a_session_rewrites_a_limited_number_of_checks),
        cmocka_unit_test(a_session_has_a_limited_number_of_queries),
        cmocka_unit_test(a_session_depends_on_a_limited_number_of_checks),
        cmocka_unit_test(the_results_of_a_writing_transaction_are_limited),
        cmocka_unit_test(a_large_tree_is_deleted_and_reaped_in_steps),
        cmocka_unit_test(work_grows_at_most_linearly_with_the_state),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
