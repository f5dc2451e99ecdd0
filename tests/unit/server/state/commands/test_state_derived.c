/* Tests the keys that the store derives from its records: they follow every change, stay out of the
 * state, are bounded, and let readers skip records. Set SEED to get other commands. */

#include "tests/unit/support/limit_fixture.h"

#include "kv/catalog/catalog_health.h"
#include "kv/catalog/catalog_key.h"
#include "kv/catalog/query.h"
#include "server/state/commands/validate.h"
#include "server/state/snapshot/snapshot.h"
#include "tests/unit/support/compacting.h"
#include "tests/unit/support/dice.h"
#include "tests/unit/support/unit.h"

enum { STEPS = 1500, NODES = 4, NAMES = 7, STATUSES = 5, RACKED_NODES = 150, ACL_IDS = 6 };

#define COLLIDING_A "818e9b09"
#define COLLIDING_B "ae4280f2"

static struct slice node_at(size_t number)
{
    return number == 0 ? filler(CATALOG_NAME_BYTES_MAX) : numbered("Node", number);
}

/* Returns a text that serves as a service's ID and as its name. */
static struct slice name_at(size_t number)
{
    static const char *const names[] = {"web", "WEB", "db", "critical", COLLIDING_A, COLLIDING_B};

    return number == NAMES - 1 ? filler(CATALOG_NAME_BYTES_MAX) : text(names[number]);
}

static struct slice status_at(size_t number)
{
    static const char *const statuses[STATUSES] = {"passing", "critical", "warning", "Critical",
                                                   "odd"};

    return text(statuses[number]);
}

static struct slice acl_id_at(enum acl_kind kind, size_t number)
{
    char prefix[UUID_TEXT_BYTES];

    (void)snprintf(prefix, sizeof(prefix), "%s0000%02x-0000-0000-0000-00000000000",
                   below(4) == 0 ? "AB" : "ab", (unsigned)kind);
    return numbered(prefix, number);
}

/* --- the obvious way to the same results --- */

static int compare_keys(const void *left, const void *right)
{
    return slice_compare(*(const struct slice *)left, *(const struct slice *)right);
}

/* Asserts that STORE_DERIVED holds exactly the keys of the present records, with their counts. */
static void assert_keys_are_fresh(struct store_txn *txn)
{
    struct buffer packed = {0};
    struct store_scan scan;
    struct slice key, value;
    size_t count = 0, at = 0;

    for (enum store_table table = STORE_META; table < STORE_TABLE_COUNT; table++) {
        store_scan_begin(&scan, txn, table, SLICE_EMPTY);
        while (store_derives(txn, table) && store_scan_next(&scan, &key, &value)) {
            derived_tables[table](&packed, key, value);
        }
        store_scan_end(&scan);
    }
    struct slice *keys = calloc(packed.size / sizeof(uint32_t) + 1, sizeof(*keys));

    assert_non_null(keys);
    for (struct reader it = reader_from(buffer_slice(&packed)); strings_next(&it, &key);) {
        keys[count++] = key;
    }
    qsort(keys, count, sizeof(*keys), compare_keys);
    store_scan_begin(&scan, txn, STORE_DERIVED, SLICE_EMPTY);
    while (store_scan_next(&scan, &key, &value)) {
        struct reader number = reader_from(value);
        const size_t first = at;

        while (at < count && slice_equal(keys[at], key)) {
            at++;
        }
        assert_true(at > first);
        assert_int_equal(reader_u64(&number), at - first);
    }
    store_scan_end(&scan);
    assert_int_equal(at, count);
    assert_true(store_ok(txn));
    free(keys);
    buffer_deinit(&packed);
}

static void assert_same(struct buffer *actual, struct buffer *expected)
{
    assert_true(slice_equal(buffer_slice(actual), buffer_slice(expected)));
    buffer_deinit(actual);
    buffer_deinit(expected);
}

/* Returns the keys of the checks with a status or a service name. The caller frees them. */
static struct buffer list_checks(struct store_txn *txn, struct catalog_group group, bool skips)
{
    struct buffer keys = {0};
    struct catalog_scan scan;
    struct catalog_check check;

    catalog_checks_begin(&scan, txn, SLICE_EMPTY);
    while (catalog_checks_next(&scan, &check)) {
        const bool by_status = group.kind == CATALOG_GROUP_STATUS;

        if (slice_equal_nocase(by_status ? check.status : check.service_name, group.name)) {
            buffer_put_string(&keys, scan.key);
        } else if (skips) {
            catalog_scan_miss(&scan, group);
        }
    }
    catalog_scan_end(&scan);
    return keys;
}

static void assert_skipping_misses_nothing(struct store_txn *txn, struct catalog_group group)
{
    struct buffer actual = list_checks(txn, group, true), expected = list_checks(txn, group, false);

    assert_same(&actual, &expected);
}

/* Returns the keys of the nodes with the metadata `pair`. The caller frees them. */
static struct buffer list_nodes(struct store_txn *txn, struct slice pair, bool skips)
{
    struct slice value = pair;
    const struct slice name = slice_take_field(&value, ':');
    struct buffer keys = {0};
    struct catalog_scan scan;
    struct catalog_node node;

    catalog_nodes_begin(&scan, txn);
    while (catalog_nodes_next(&scan, &node)) {
        if (query_meta_has(node.meta, name, value)) {
            buffer_put_string(&keys, scan.key);
        } else if (skips) {
            catalog_scan_miss(&scan, (struct catalog_group){CATALOG_GROUP_META, pair});
        }
    }
    catalog_scan_end(&scan);
    return keys;
}

/* Returns the IDs of the records with a link, from a scan that pauses. The caller frees them. */
static struct buffer list_linked(struct store_txn *txn, enum acl_kind kind, struct slice link)
{
    struct buffer ids = {0}, position = {0};
    struct acl_scan scan;
    struct acl_record record;

    do {
        acl_scan_from(&scan, txn, kind, link, buffer_slice(&position));
        while (acl_scan_next(&scan, &record)) {
            if (strings_contain_nocase(record.policies, link) ||
                strings_contain_nocase(record.roles, link)) {
                buffer_put_string(&ids, record.id);
            }
            if (below(2) == 0) {
                break;
            }
        }
        acl_scan_pause(&scan, &position);
    } while (position.size > 0);
    buffer_deinit(&position);
    return ids;
}

static void append_checks(struct buffer *ids, struct store_txn *txn, struct slice node,
                          struct slice service_id)
{
    struct catalog_scan scan;
    struct catalog_check check;

    catalog_checks_begin(&scan, txn, node);
    while (catalog_checks_next(&scan, &check)) {
        if (slice_equal_nocase(check.service_id, service_id)) {
            buffer_put_string(ids, check.id);
        }
    }
    catalog_scan_end(&scan);
}

static void assert_health_is_complete(struct store_txn *txn, struct slice node)
{
    struct catalog_health health = {0};
    const struct catalog_check *check;

    for (int i = 0; i < 3; i++) {
        const struct slice service_id = name_at(below(NAMES));
        struct buffer actual = {0}, expected = {0};

        catalog_health_begin(&health, txn, node, service_id);
        while ((check = catalog_health_next(&health)) != NULL) {
            buffer_put_string(&actual, check->id);
        }
        append_checks(&expected, txn, node, SLICE_EMPTY);
        append_checks(&expected, txn, node, service_id);
        assert_same(&actual, &expected);
    }
    catalog_health_deinit(&health);
}

/* --- random changes --- */

static struct slice random_address(void)
{
    static const char *const addresses[] = {"10.0.0.1", "::1", "db.service.consul"};

    return text(addresses[below(ARRAY_COUNT(addresses))]);
}

/* The tags are stored in `tags`. */
static struct catalog_service random_service(struct buffer *tags)
{
    return (struct catalog_service){.id = name_at(below(NAMES)),
                                    .name = name_at(below(NAMES)),
                                    .address = below(2) == 0 ? SLICE_EMPTY : random_address(),
                                    .port = (uint32_t)below(2),
                                    .tags = list_of(tags, name_at(below(NAMES)))};
}

/* Encodes a transaction that changes a node, a service and a check. Half of them then fail. */
static void encode_transaction(struct buffer *out, struct slice node,
                               struct catalog_service service, struct catalog_check check)
{
    struct txn_op op = {.verb = TXN_SET,
                        .node = {.name = node, .address = random_address()},
                        .service = service,
                        .check = check};
    struct buffer ops = {0};

    op.service.node = op.check.node = node;
    for (op.kind = TXN_NODE; op.kind <= TXN_CHECK; op.kind++) {
        txn_op_encode(&ops, &op);
    }
    if (below(2) == 0) {
        txn_op_encode(&ops, &(struct txn_op){.kind = TXN_KV, .verb = TXN_GET, .key = text("none")});
    }
    command_encode_txn(out, buffer_slice(&ops));
    buffer_deinit(&ops);
}

/* The last pair says "rack". Few nodes have too many pairs for a key each. */
static void encode_racked_node(struct buffer *out, size_t number)
{
    const uint32_t others = (uint32_t)below(below(20) == 0 ? 20 : 3);
    struct buffer meta = {0};

    for (size_t i = 0; i < others; i++) {
        strings_pack_add(&meta, numbered("name", i));
        strings_pack_add(&meta, below(4) == 0 ? SLICE_EMPTY : numbered("r", below(3)));
    }
    strings_pack_add(&meta, text("rack"));
    strings_pack_add(&meta, numbered(below(4) == 0 ? "R" : "r", below(20)));
    command_encode_register(
        out, &(struct catalog_registration){
                 .node = {.name = numbered("Racked", number),
                          .address = random_address(),
                          .meta = strings_from_packed(buffer_slice(&meta), 2 * others + 2)}});
    buffer_deinit(&meta);
}

/* Encodes a session that names a check in one of its three lists. */
static void encode_dependent(struct buffer *out, size_t number)
{
    struct session session = {.id = id_of(number), .node = node_at(below(NODES))};
    struct buffer packed = {0};
    const struct strings list = list_of(&packed, numbered(below(2) == 0 ? "c" : "C", below(60)));

    if (below(3) == 0) {
        strings_pack_add(&packed, text("default"));
        session.service_checks = strings_from_packed(buffer_slice(&packed), 2);
    } else if (below(2) == 0) {
        session.checks = list;
    } else {
        session.node_checks = list;
    }
    command_encode_session_create(out, &session);
    buffer_deinit(&packed);
}

static struct strings random_links(struct buffer *packed, enum acl_kind kind)
{
    const uint32_t count = (uint32_t)below(3);

    for (size_t i = 0; i < count; i++) {
        strings_pack_add(packed, acl_id_at(kind, below(ACL_IDS)));
        strings_pack_add(packed, SLICE_EMPTY);
    }
    return strings_from_packed(buffer_slice(packed), 2 * count);
}

static void encode_acl(struct buffer *out)
{
    static const enum acl_kind kinds[] = {ACL_POLICY, ACL_ROLE, ACL_TOKEN};
    static const enum acl_verb verbs[] = {ACL_CREATE, ACL_CREATE, ACL_CREATE,
                                          ACL_UPDATE, ACL_UPDATE, ACL_DELETE};
    const size_t number = below(ACL_IDS);
    struct acl_record record = {.kind = kinds[below(ARRAY_COUNT(kinds))]};
    struct buffer policies = {0}, roles = {0};

    record.id = acl_id_at(record.kind, number);
    record.name = numbered("name", number);
    if (record.kind != ACL_POLICY) {
        record.policies = random_links(&policies, ACL_POLICY);
    }
    if (record.kind == ACL_TOKEN) {
        record.roles = random_links(&roles, ACL_ROLE);
    }
    command_encode_acl(out, verbs[below(ARRAY_COUNT(verbs))], &record);
    buffer_deinit(&policies);
    buffer_deinit(&roles);
}

static void encode_catalog(struct buffer *out)
{
    struct buffer tags = {0};
    const struct slice node = node_at(below(NODES));
    const struct catalog_service service = random_service(&tags);
    const struct catalog_check check = {.id = text(below(2) == 0 ? "c" : "C"),
                                        .status = status_at(below(3) == 0 ? below(STATUSES) : 0),
                                        .service_id = below(4) == 0 ? SLICE_EMPTY : service.id,
                                        .service_name = below(4) == 0 ? service.name : SLICE_EMPTY};
    const size_t kind = below(32);

    if (kind == 0) {
        command_encode_deregister(out, node, SLICE_EMPTY, SLICE_EMPTY);
    } else if (kind < 4) {
        command_encode_deregister(out, node, service.id, SLICE_EMPTY);
    } else if (kind < 8) {
        command_encode_deregister(out, node, SLICE_EMPTY, numbered("c", below(60)));
    } else if (kind < 16) {
        encode_transaction(out, node, service, check);
    } else {
        encode_checks(out, node, &service, check, below(60), below(6));
    }
    buffer_deinit(&tags);
}

static void encode_random(struct buffer *out, size_t step)
{
    const size_t kind = below(10);

    if (kind < 4) {
        encode_catalog(out);
    } else if (kind < 7) {
        encode_dependent(out, step);
    } else if (kind < 9) {
        encode_acl(out);
    } else {
        encode_racked_node(out, below(RACKED_NODES));
    }
}

/* Two machines with the same log, of which only the first derives keys. */
struct pair {
    struct machine derived, plain;
    struct buffer backup;
    uint64_t backup_count;
};

/* Applies pair->derived.command to both machines, and returns whether it took effect. */
static bool pair_apply(struct pair *pair)
{
    buffer_append_slice(&pair->plain.command, buffer_slice(&pair->derived.command));
    const bool done = machine_apply(&pair->derived);

    assert_int_equal(machine_apply(&pair->plain), done);
    assert_int_equal(pair->derived.sessions_ended, pair->plain.sessions_ended);
    return done;
}

static void pair_save(struct pair *pair)
{
    buffer_clear(&pair->backup);
    pair->backup_count = 0;
    for (enum store_table table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
        struct store_scan scan;
        struct slice key, value;

        store_scan_begin(&scan, &pair->plain.txn, table, SLICE_EMPTY);
        while (restore_takes(table) && store_scan_next(&scan, &key, &value)) {
            restore_record_put(&pair->backup, table, key, value);
            pair->backup_count++;
        }
        store_scan_end(&scan);
    }
}

static void pair_restore(struct pair *pair)
{
    const struct uuid id = id_of(pair->plain.index);
    struct buffer *command = &pair->derived.command;

    command_encode_restore(command, COMMAND_RESTORE_BEGIN, &id, SLICE_EMPTY, 0);
    pair_apply(pair);
    command_encode_restore(command, COMMAND_RESTORE_ADD, &id, buffer_slice(&pair->backup), 0);
    pair_apply(pair);
    command_encode_restore(command, COMMAND_RESTORE_FINISH, &id, SLICE_EMPTY, pair->backup_count);
    assert_true(pair_apply(pair));
}

/* A compaction is a load of the store's own records. */
static void compact(struct machine *machine)
{
    machine_commit(machine);
    store_write_abort(&machine->txn);
    compact_store(machine->store);
    store_write_begin(machine->store, &machine->txn);
}

/* Replaces the store by one that is loaded from a snapshot, as a restart does. */
static void restart(struct machine *machine)
{
    const struct raft_configuration servers = {
        .index = 1, .count = 1, .servers = {{.id = 1, .voter = true}}};
    struct fixture next;
    struct snapshot_dir *dir;
    struct snapshot_meta meta;
    struct errmsg err;

    store_applied_set(&machine->txn, 1, machine->index);
    machine_commit(machine);
    store_write_abort(&machine->txn);
    fixture_open(&next);
    assert_int_equal(snapshot_dir_open(next.dir, &dir, &err), 0);
    assert_int_equal(snapshot_write(dir, machine->store, &servers, NULL, &meta, &err), 0);
    assert_int_equal(snapshot_load(dir, &meta, next.store, NULL, &err), 0);
    snapshot_dir_close(dir);
    struct store *loaded = next.store;

    next.store = machine->store;
    fixture_close(&next);
    machine->store = loaded;
    store_write_begin(machine->store, &machine->txn);
}

/* Compares the listings of both machines, and returns true if none is empty. */
static bool assert_listings_agree(struct pair *pair)
{
    const struct slice rack = numbered("rack:r", below(20));
    const enum acl_kind kind = below(2) == 0 ? ACL_TOKEN : ACL_ROLE;
    const struct slice link = acl_id_at(below(3) == 0 ? ACL_ROLE : ACL_POLICY, below(ACL_IDS));
    struct buffer nodes[] = {list_nodes(&pair->derived.txn, rack, true),
                             list_nodes(&pair->plain.txn, rack, false)};
    struct buffer linked[] = {list_linked(&pair->derived.txn, kind, link),
                              list_linked(&pair->plain.txn, kind, link)};
    const bool found = nodes[0].size > 0 && linked[0].size > 0;

    assert_same(&nodes[0], &nodes[1]);
    assert_same(&linked[0], &linked[1]);
    return found;
}

static void clear_and_roll_back(struct store_txn *txn)
{
    static const enum store_table tables[] = {STORE_NODE, STORE_SERVICE, STORE_CHECK, STORE_SESSION,
                                              STORE_ACL};
    struct store_savepoint savepoint;

    store_savepoint_begin(txn, &savepoint);
    store_table_clear(txn, tables[below(ARRAY_COUNT(tables))]);
    assert_keys_are_fresh(txn);
    store_savepoint_rollback(txn, &savepoint);
}

static void keys_follow_random_changes_and_leave_the_state_alone(void **state)
{
    struct pair pair = {0};
    struct store_txn *txn = &pair.derived.txn;
    size_t done = 0, large = 0, listed = 0, ended = 0;

    (void)state;
    seed_from_environment();
    machine_open(&pair.derived, 0);
    machine_open_with(&pair.plain, 0, (struct store_options){.unlimited = true});
    for (size_t number = 0; number < RACKED_NODES; number++) {
        encode_racked_node(&pair.derived.command, number);
        assert_true(pair_apply(&pair));
    }
    for (size_t step = 1; step <= STEPS; step++) {
        encode_random(&pair.derived.command, step);
        done += pair_apply(&pair);
        ended += pair.derived.sessions_ended;
        if (step % 125 == 25) {
            pair_save(&pair);
        } else if (step % 125 == 75) {
            pair_restore(&pair);
        } else if (step % 125 == 100) {
            compact(&pair.derived);
        } else if (step % 125 == 0) {
            restart(&pair.derived);
        } else if (below(20) == 0) {
            clear_and_roll_back(txn);
        } else if (below(4) == 0) {
            machine_commit(&pair.derived);
        }
        assert_keys_are_fresh(txn);
        assert_int_equal(fixture_checksum(txn), fixture_checksum(&pair.plain.txn));
        assert_int_equal(machine_size(&pair.derived), machine_size(&pair.plain));
        assert_skipping_misses_nothing(
            txn, (struct catalog_group){CATALOG_GROUP_SERVICE, name_at(below(NAMES))});
        assert_skipping_misses_nothing(
            txn, (struct catalog_group){CATALOG_GROUP_STATUS, status_at(1 + below(STATUSES - 1))});
        assert_health_is_complete(txn, node_at(below(NODES)));
        listed += assert_listings_agree(&pair);
        large += machine_count(&pair.derived, STORE_CHECK) > 50;
    }
    /* Some transactions must be rolled back, and a small catalog would let no scan skip. */
    assert_in_range(done, STEPS / 3, STEPS - 30);
    assert_true(listed > STEPS / 20);
    assert_true(ended > 10);
    assert_true(large > STEPS / 4);
    machine_close(&pair.derived);
    machine_close(&pair.plain);
    buffer_deinit(&pair.backup);
}

/* The random test depends on this. */
static void two_names_have_the_same_hash(void **state)
{
    const struct catalog_group a = {CATALOG_GROUP_SERVICE, text(COLLIDING_A)};
    const struct catalog_group b = {CATALOG_GROUP_SERVICE, text(COLLIDING_B)};
    struct catalog_key keys[2];

    (void)state;
    assert_true(slice_equal(catalog_group_key(&keys[0], a, text("key")),
                            catalog_group_key(&keys[1], b, text("key"))));
}

/* --- bounds --- */

static uint64_t used_bytes(struct machine *machine)
{
    struct store_usage usage;

    machine_commit(machine);
    store_usage(machine->store, &usage);
    return usage.used_bytes;
}

/* A key for each tag would repeat the name 70,000 times. */
static void the_longest_name_with_the_most_tags_takes_a_small_multiple(void **state)
{
    enum { TAG_BYTES = 3 };
    const uint32_t count = (VALIDATE_RECORD_BYTES_MAX - 8192) / (sizeof(uint32_t) + TAG_BYTES);
    const struct slice name = filler(CATALOG_NAME_BYTES_MAX);
    struct buffer tags = {0};
    struct pair pair = {0};

    (void)state;
    for (uint32_t i = 0; i < count; i++) {
        strings_pack_add(&tags, slice_from((const char *)&(uint32_t){htole32(i)}, TAG_BYTES));
    }
    const struct catalog_service service = {
        .id = name, .name = name, .tags = strings_from_packed(buffer_slice(&tags), count)};

    machine_open(&pair.derived, 0);
    machine_open_with(&pair.plain, 0, (struct store_options){.unlimited = true});
    encode_checks(&pair.derived.command, name, &service, (struct catalog_check){0}, 0, 0);
    assert_true(pair_apply(&pair));
    assert_keys_are_fresh(&pair.derived.txn);
    assert_in_range(used_bytes(&pair.derived), used_bytes(&pair.plain),
                    4 * used_bytes(&pair.plain));
    machine_close(&pair.derived);
    machine_close(&pair.plain);
    buffer_deinit(&tags);
}

/* The work counter of a write transaction counts every record that is read. */
static void the_work_of_a_reader_follows_its_result(void **state)
{
    const struct catalog_group critical = {CATALOG_GROUP_STATUS, text("critical")};
    const struct catalog_group small = {CATALOG_GROUP_SERVICE, text("small")};
    struct catalog_health health = {0};
    struct machine machine;

    (void)state;
    machine_open(&machine, 0);
    for (size_t i = 0; i < 20; i++) {
        const struct catalog_service service = {.id = numbered("s", i),
                                                .name = text(i == 7 ? "small" : "large")};
        const struct catalog_check check = {.id = text("c"),
                                            .status = text(i == 7 ? "critical" : "passing"),
                                            .service_id = service.id};

        encode_checks(&machine.command, text("n"), &service, check, 100 * i, i == 7 ? 1 : 100);
        assert_true(machine_apply(&machine));
    }
    machine_commit(&machine);
    struct buffer by_status = list_checks(&machine.txn, critical, true);
    struct buffer by_name = list_checks(&machine.txn, small, true);

    assert_true(by_status.size > 0);
    assert_same(&by_status, &by_name);
    catalog_health_begin(&health, &machine.txn, text("n"), text("s7"));
    assert_non_null(catalog_health_next(&health));
    assert_in_range(machine.txn.work.operations, 1, 200);
    catalog_health_deinit(&health);
    machine_close(&machine);
}

static void a_check_that_no_session_needs_fails_without_reading_any(void **state)
{
    struct catalog_check check = {.id = text("c"), .status = text("passing")};
    struct machine machine;

    (void)state;
    machine_open(&machine, 0);
    encode_checks(&machine.command, text("n"), NULL, check, 0, 2);
    assert_true(machine_apply(&machine));
    for (size_t i = 0; i < 1000; i++) {
        encode_session(&machine.command, i, text("n"), text("s"), text("c0"));
        assert_true(machine_apply(&machine));
    }
    check.status = text("critical");
    encode_checks(&machine.command, text("n"), NULL, check, 1, 1);
    assert_true(machine_apply(&machine));
    assert_in_range(machine.work.operations, 1, 200);
    encode_checks(&machine.command, text("n"), NULL, check, 0, 1);
    assert_true(machine_apply(&machine));
    assert_int_equal(machine.sessions_ended, 1000);
    machine_close(&machine);
}

/* An empty result would be a wrong one. */
static void reading_keys_fails_in_a_store_that_derives_none(void **state)
{
    struct machine machine;
    struct catalog_scan scan;

    (void)state;
    machine_open_with(&machine, 0, (struct store_options){0});
    catalog_tags_begin(&scan, &machine.txn);
    catalog_scan_end(&scan);
    assert_int_equal(store_write_commit(&machine.txn), STORE_ECORRUPT);
    store_write_begin(machine.store, &machine.txn);
    machine_close(&machine);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(keys_follow_random_changes_and_leave_the_state_alone),
        cmocka_unit_test(two_names_have_the_same_hash),
        cmocka_unit_test(the_longest_name_with_the_most_tags_takes_a_small_multiple),
        cmocka_unit_test(the_work_of_a_reader_follows_its_result),
        cmocka_unit_test(a_check_that_no_session_needs_fails_without_reading_any),
        cmocka_unit_test(reading_keys_fails_in_a_store_that_derives_none),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
