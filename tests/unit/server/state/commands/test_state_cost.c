/* Fills a node with many records of random kinds, and applies random commands to it. The work of
 * each must be a sum of its operations and the stored records, and never their product.
 * Set SEED to get other states and commands. */

#include "tests/unit/support/limit_fixture.h"

#include "kv/catalog/primary.h"
#include "kv/catalog/readers.h"
#include "kv/util/hash.h"
#include "server/state/commands/command_cost.h"
#include "server/state/commands/node_limit.h"
#include "tests/unit/support/dice.h"
#include "tests/unit/support/unit.h"

enum {
    ROUNDS = 18,
    CROWD = 600, /* The number of items of one kind. */
    CHAIN = 60,  /* The number of checks that follow a session. */
    /* The store operations that a command may use for each stored record, and for each of its own
     * operations. */
    WORK_PER_RECORD = 20,
    WORK_PER_OPERATION = 100,
};

#define NODE text("n")
#define NODE_ID "00000000-0000-0000-0000-00000000000"

static size_t sessions; /* The number of the last session. */

/* Like numbered, with a suffix. */
static struct slice between(const char *prefix, size_t number, const char *suffix)
{
    static char texts[16][64];
    static size_t next;
    char *out = texts[next++ % ARRAY_COUNT(texts)];

    (void)snprintf(out, sizeof(texts[0]), "%s%zu%s", prefix, number, suffix);
    return text(out);
}

static struct slice random_status(void)
{
    static const char *const statuses[] = {"passing", "warning", "critical"};

    return text(statuses[below(ARRAY_COUNT(statuses))]);
}

/* --- crowds --- */

static void must_apply(struct machine *machine)
{
    assert_true(machine_apply(machine));
}

/* Registers `service`, if that is not NULL, and a check whose ID is `prefix` and `number`. */
static void add(struct machine *machine, const struct catalog_service *service, const char *prefix,
                size_t number, struct catalog_check check)
{
    check.id = text(prefix);
    check.service_id = service != NULL ? service->id : SLICE_EMPTY;
    check.status = check.status.size > 0 ? check.status : text("passing");
    encode_checks(&machine->command, NODE, service, check, number, 1);
    must_apply(machine);
}

static struct uuid add_session(struct machine *machine, struct slice name, struct slice check)
{
    encode_session(&machine->command, ++sessions, NODE, name, check);
    must_apply(machine);
    return id_of(sessions);
}

static void lock(struct machine *machine, struct slice key, struct slice value, struct uuid session)
{
    command_encode_lock(&machine->command, key, value, 0, &session, LOCK_TRUSTED);
    must_apply(machine);
}

static struct slice member_value(size_t port, bool primary)
{
    static char value[128];

    (void)snprintf(
        value, sizeof(value),
        "{\"conn_url\":\"postgres://10.0.0.1:%zu/p\",\"state\":\"running\",\"role\":\"%s\"}", port,
        primary ? "primary" : "replica");
    return text(value);
}

static void add_service(struct machine *machine, size_t i)
{
    add(machine, &(struct catalog_service){.id = numbered("s", i), .name = numbered("web", i)},
        "own", i, (struct catalog_check){0});
}

static void add_node_check(struct machine *machine, size_t i)
{
    add(machine, NULL, "c", i, (struct catalog_check){0});
}

static void add_check_of_one_service(struct machine *machine, size_t i)
{
    add(machine, &(struct catalog_service){.id = text("many"), .name = text("many")}, "k", i,
        (struct catalog_check){0});
}

/* A few sessions depend on the checks that the commands name. The others outlast those. */
static void add_sessions(struct machine *machine, size_t i)
{
    if (i < TXN_OPS_MAX) {
        add_node_check(machine, i);
        add_session(machine, text("dependent"), numbered("c", i));
    }
    add_session(machine, text("lasting"), SLICE_EMPTY);
    add_session(machine, text("lasting"), SLICE_EMPTY);
}

static void add_declared_tie(struct machine *machine, size_t i)
{
    struct buffer meta = {0};

    if (i % 2 == 0) {
        lock(machine, between("service/d", i, "/leader"), text("m"),
             add_session(machine, between("d", i, "-m"), SLICE_EMPTY));
    }
    strings_pack_add(&meta, text(PRIMARY_META_KEY));
    strings_pack_add(&meta, between("service/d", i - i % 2, "/leader"));
    strings_pack_add(&meta, text(PRIMARY_META_MEMBER));
    strings_pack_add(&meta, text(i % 2 == 0 ? "m" : "other"));
    const struct catalog_service service = {.id = numbered("t", i),
                                            .name = text("tied"),
                                            .meta = strings_from_packed(buffer_slice(&meta), 4)};

    add(machine, &service, "tie", i,
        (struct catalog_check){
            .status = random_status(), .type = text("http"), .output = text("Get \"http://a\": ")});
    buffer_deinit(&meta);
}

/* Adds the only member of the cluster `i`, with its instance. */
static void add_member(struct machine *machine, size_t i)
{
    const bool primary = i % 2 == 1;
    const struct uuid session = add_session(machine, between("p", i, "-m"), SLICE_EMPTY);
    struct buffer tags = {0};

    lock(machine, between("service/p", i, "/members/m"), member_value(i + 1, primary), session);
    if (primary) {
        lock(machine, between("service/p", i, "/leader"), text("m"), session);
    }
    const struct catalog_service service = {
        .id = between("p", i, "/m"),
        .name = numbered("p", i),
        .port = (uint32_t)i + 1,
        .tags = list_of(&tags, text(primary ? "primary" : "replica"))};

    add(machine, &service, "member", i, (struct catalog_check){.status = random_status()});
    buffer_deinit(&tags);
}

/* Adds a check to an instance for readers. Only the first few checks show a member. */
static void add_reader(struct machine *machine, size_t i)
{
    struct buffer meta = {0};
    const bool responds = i < 8;

    if (responds) {
        lock(machine, between("service/r", i, "/members/m"), member_value(1, false),
             add_session(machine, between("r", i, "-m"), SLICE_EMPTY));
    }
    strings_pack_add(&meta, text(READERS_META));
    strings_pack_add(&meta, READERS_META_DEFAULT);
    const struct catalog_service service = {.id = numbered("r", i % READERS_NODE_TIES_MAX),
                                            .name = text("readers"),
                                            .meta = strings_from_packed(buffer_slice(&meta), 2)};

    add(machine, &service, "reader", i,
        (struct catalog_check){
            .output = responds ? between("{\"patroni\":{\"name\":\"m\",\"scope\":\"r", i, "\"}}")
                               : SLICE_EMPTY});
    buffer_deinit(&meta);
}

/* The end of each session in the chain ends the next one. The first depends on the check c0. */
static void add_chain_link(struct machine *machine, size_t i)
{
    if (i == 0) {
        add_node_check(machine, 0);
    }
    if (i < CHAIN) {
        add(machine, NULL, "follower", i,
            (struct catalog_check){.type = text("session"),
                                   .definition = between("{\"SessionName\":\"link", i, "\"}")});
        add_session(machine, numbered("link", i),
                    i == 0 ? text("c0") : numbered("follower", i - 1));
    }
}

/* Adds a member of one large cluster that claims to be its primary. Some then fall silent. */
static void add_claim(struct machine *machine, size_t i)
{
    const struct uuid session = add_session(machine, numbered("big-m", i), SLICE_EMPTY);

    lock(machine, numbered("service/big/members/m", i), member_value(i % 500, true), session);
    if (i % 3 == 2) {
        command_encode_session_destroy(&machine->command, &session, text("test"));
        must_apply(machine);
    }
}

static void (*const crowds[])(struct machine *, size_t) = {
    add_service, add_node_check, add_check_of_one_service, add_sessions, add_declared_tie,
    add_member,  add_reader,     add_chain_link,           add_claim};

/* --- commands --- */

enum { OPERATION_KINDS = 10, MEMBER_KINDS = 4 };

/* Returns the operation at position `i` of a transaction that repeats one kind. */
static struct txn_op operation(size_t kind, size_t i)
{
    struct txn_op op = {.kind = TXN_CHECK,
                        .verb = TXN_SET,
                        .node = {.name = NODE, .address = text("10.0.0.1")},
                        .service = {.node = NODE, .id = numbered("s", i), .name = text("web")},
                        .check = {.node = NODE, .id = numbered("c", i), .status = random_status()}};

    switch (kind) {
    case 0:
        op.check.id = text("c0");
        op.check.output = numbered("", i);
        break;
    case 1:
        op.check.status = text("critical");
        break;
    case 2:
        op.verb = TXN_DELETE;
        break;
    case 3:
        op.kind = TXN_SERVICE;
        op.verb = TXN_DELETE;
        break;
    case 4:
        op.kind = TXN_SERVICE;
        op.service.id = text("many");
        op.service.port = (uint32_t)i;
        break;
    case 5:
        op.kind = TXN_NODE;
        op.node.datacenter = numbered("dc", i);
        break;
    case 6: /* Another agent takes the node, */
        op.kind = TXN_NODE;
        op.node.id = numbered(NODE_ID, i % 2);
        break;
    case 7: /* or the node changes its name. */
        op.kind = TXN_NODE;
        op.node.id = text(NODE_ID "0");
        op.node.name = i % 2 == 0 ? NODE : text("renamed");
        break;
    case 8:
        op.kind = TXN_KV;
        op.key = i % 2 == 0 ? text("service/big/leader") : text("service/big/config");
        op.value = numbered("m", i);
        break;
    default:
        op.kind = TXN_KV;
        op.key = between("service/p", i, "/members/m");
        op.value = member_value(i + 1, below(2) == 0);
    }
    return op;
}

/* Encodes a transaction of one or two kinds of operation. Most are rolled back at their end. */
static void encode_transaction(struct buffer *out, size_t kind)
{
    const size_t kinds[] = {kind, below(2) == 0 ? kind : below(OPERATION_KINDS)};
    struct buffer ops = {0};

    for (size_t i = 0; i < TXN_OPS_MAX - 1; i++) {
        const struct txn_op op = operation(kinds[below(2)], i);

        txn_op_encode(&ops, &op);
    }
    /* These kinds could remove the crowd before the other kinds have met it. */
    if (kinds[0] == 6 || kinds[0] == 7 || kinds[1] == 6 || kinds[1] == 7 || below(4) == 0) {
        txn_op_encode(&ops, &(struct txn_op){.kind = TXN_KV, .verb = TXN_GET, .key = text("none")});
    }
    command_encode_txn(out, buffer_slice(&ops));
    buffer_deinit(&ops);
}

/* Encodes the node's failure, return, departure or removal. */
static void encode_member(struct buffer *out, size_t kind)
{
    static const enum catalog_member_status statuses[MEMBER_KINDS] = {
        CATALOG_MEMBER_FAILED, CATALOG_MEMBER_ALIVE, CATALOG_MEMBER_GONE, CATALOG_MEMBER_REMOVED};
    const struct catalog_check serf = {.id = text(CATALOG_SERF_CHECK_ID),
                                       .status = text(kind == 1 ? "passing" : "critical")};
    struct buffer check = {0}, checks = {0};

    catalog_check_encode(&check, &serf);
    buffer_put_string(&checks, buffer_slice(&check));
    const struct catalog_registration registration = {
        .node = {.name = NODE, .address = text("10.0.0.1")},
        .check_count = 1,
        .checks = buffer_slice(&checks)};

    command_encode_member(out, statuses[kind], &registration);
    buffer_deinit(&check);
    buffer_deinit(&checks);
}

/* --- the property --- */

static uint64_t count_records(struct machine *machine)
{
    uint64_t count = 0;

    for (enum store_table table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
        count += table == STORE_JOURNAL ? 0 : machine_count(machine, table);
    }
    return count;
}

/* Applies the commands of all kinds to a few crowds. Returns a hash of all results and states. */
static uint64_t run_round(enum feature_level level, size_t round, size_t size)
{
    const struct journal_entry origin = {.time_ms = 1000000000};
    const size_t first = below(OPERATION_KINDS);
    struct machine machine;
    struct buffer command = {0};
    uint64_t hash = HASH_INITIAL;
    unsigned present = 0;

    sessions = 0;
    machine_open_at(&machine, level, 0,
                    (struct store_options){.unlimited = true, .derive = derived_tables});
    encode_checks(&machine.command, NODE, NULL, (struct catalog_check){0}, 0, 0);
    must_apply(&machine);
    for (size_t n = 0; n < 3; n++) {
        const size_t crowd = n == 0 ? round % ARRAY_COUNT(crowds) : below(ARRAY_COUNT(crowds));

        for (size_t i = 0; i < size && (present >> crowd & 1) == 0; i++) {
            crowds[crowd](&machine, i);
        }
        present |= 1U << crowd;
    }
    for (size_t step = 0; step < OPERATION_KINDS + MEMBER_KINDS; step++) {
        const size_t kind = step < OPERATION_KINDS ? (first + step) % OPERATION_KINDS : step;
        const uint64_t records = count_records(&machine);

        buffer_clear(&command);
        if (kind < OPERATION_KINDS) {
            encode_transaction(&command, kind);
        } else {
            encode_member(&command, kind - OPERATION_KINDS);
        }
        command_encode_journaled(&machine.command, &origin, buffer_slice(&command));
        hash = hash_step(hash, machine_apply(&machine));
        if (level < FEATURE_LEVEL_1_3) {
            hash =
                hash_step(hash_step(hash, machine.sessions_ended), fixture_checksum(&machine.txn));
        } else if (machine.work.operations >
                   WORK_PER_RECORD * records + WORK_PER_OPERATION * TXN_OPS_MAX) {
            fail_msg("round=%zu crowds=%#x kind=%zu records=%zu operations=%zu", round, present,
                     kind, (size_t)records, (size_t)machine.work.operations);
        }
    }
    machine_close(&machine);
    buffer_deinit(&command);
    return hash;
}

static void no_command_costs_a_product_of_two_sizes(void **state)
{

    (void)state;
    seed_from_environment();
    for (size_t round = 0; round < ROUNDS; round++) {
        run_round(FEATURE_LEVEL_MAX, round, CROWD);
    }
}

/* The hash is from a program that scanned the node for each operation. */
static void entries_of_an_earlier_level_keep_their_results(void **state)
{
    uint64_t hash = HASH_INITIAL;

    (void)state;
    seed = 1;
    for (size_t round = 0; round < ROUNDS; round++) {
        hash = hash_step(hash, run_round(FEATURE_LEVEL_1_3 - 1, round, TXN_OPS_MAX));
    }
    assert_int_equal(hash, UINT64_C(0x42ad343bf3b2c896));
}

/* --- before a proposal --- */

/* Ties and claims are left to the measured cost, so only the first crowds take part. */
static void the_estimate_is_near_the_cost_or_above(void **state)
{
    enum { PLAIN_CROWDS = 4, FACTOR = 3 };

    (void)state;
    seed = 1;
    for (size_t crowd = 0; crowd < PLAIN_CROWDS; crowd++) {
        struct machine machine;

        sessions = 0;
        machine_open(&machine, 0);
        for (size_t i = 0; i < CROWD; i++) {
            crowds[crowd](&machine, i);
        }
        command_encode_kv(&machine.command, COMMAND_KV_SET, text("k"), text("v"), 0, 0, NULL);
        assert_in_range(command_cost(NULL, buffer_slice(&machine.command)), 1, 10);
        must_apply(&machine);
        for (size_t kind = 0; kind <= OPERATION_KINDS; kind++) {
            if (kind == 6 || kind == 7) {
                continue; /* The node's ID would have to be followed through the transaction. */
            }
            struct buffer ops = {0};

            for (size_t i = 0; kind < OPERATION_KINDS && i < 4; i++) {
                const struct txn_op op = operation(kind, i);

                txn_op_encode(&ops, &op);
            }
            if (kind < OPERATION_KINDS) {
                command_encode_txn(&machine.command, buffer_slice(&ops));
            } else {
                command_encode_deregister(&machine.command, NODE, SLICE_EMPTY, SLICE_EMPTY);
            }
            const uint64_t estimate = command_cost(&machine.txn, buffer_slice(&machine.command));

            must_apply(&machine);
            assert_in_range(machine.result.cost, machine.work.operations,
                            FACTOR * estimate + WORK_PER_OPERATION);
            buffer_deinit(&ops);
        }
        machine_close(&machine);
    }
}

/* Returns the reason why the node's limits refuse machine->command, or "". Empties the command. */
static const char *refusal(struct machine *machine)
{
    static struct errmsg err;
    const bool fits = node_limit_fits(&machine->txn, buffer_slice(&machine->command), &err);

    buffer_clear(&machine->command);
    return fits ? "" : err.text;
}

static void a_full_node_takes_only_updates_removals_and_patroni(void **state)
{
    const struct catalog_service patroni = {.id = text("p1/m1"), .name = text("p1")};
    const struct catalog_service many = {.id = text("many"), .name = text("many")};
    const struct catalog_check check = {.id = text("k"), .service_id = many.id};
    const struct catalog_check own = {.id = text("service:p1/m"), .service_id = patroni.id};
    const char *const checks_full = "too many checks on the node \"n\" (limit: 33000)";
    struct buffer ops = {0};
    struct machine machine;

    (void)state;
    machine_open(&machine, 0);
    encode_checks(&machine.command, NODE, &many, check, 0, NODE_CHECKS_MAX - 1);
    must_apply(&machine);
    encode_checks(&machine.command, NODE, &many, check, NODE_CHECKS_MAX - 10, 10);
    assert_string_equal(refusal(&machine), "");
    encode_checks(&machine.command, NODE, &many, check, NODE_CHECKS_MAX - 10, 11);
    assert_string_equal(refusal(&machine), checks_full);
    /* A committed entry is applied in any case. */
    encode_checks(&machine.command, NODE, &many, check, NODE_CHECKS_MAX - 10, 20);
    must_apply(&machine);
    encode_checks(&machine.command, NODE, &many, check, 0, 10);
    assert_string_equal(refusal(&machine), "");
    encode_checks(&machine.command, text("other"), &many, check, 0, 10);
    assert_string_equal(refusal(&machine), "");
    for (size_t kind = 1; kind <= 2; kind++) {
        const struct txn_op op = operation(kind, 0);

        buffer_clear(&ops);
        txn_op_encode(&ops, &op);
        command_encode_txn(&machine.command, buffer_slice(&ops));
        assert_string_equal(refusal(&machine), op.verb == TXN_SET ? checks_full : "");
    }
    encode_checks(&machine.command, NODE, &patroni, own, 1, 1);
    assert_string_equal(refusal(&machine), checks_full);
    add_session(&machine, text("p1-m1"), SLICE_EMPTY);
    encode_checks(&machine.command, NODE, &patroni, own, 1, 1);
    assert_string_equal(refusal(&machine), "");
    encode_checks(&machine.command, NODE, &patroni, own, 2, 1);
    assert_string_equal(refusal(&machine), checks_full);
    machine_close(&machine);
    buffer_deinit(&ops);
}

static void encode_tags(struct machine *machine, uint32_t count)
{
    struct catalog_service service = {.id = text("tagged"), .name = text("tagged")};
    struct buffer tags = {0};

    for (uint32_t i = 0; i < count; i++) {
        strings_pack_add(&tags, SLICE_EMPTY);
    }
    service.tags = strings_from_packed(buffer_slice(&tags), count);
    encode_checks(&machine->command, NODE, &service, (struct catalog_check){0}, 0, 0);
    buffer_deinit(&tags);
}

static void stored_tags_above_the_limit_stay_but_cannot_grow(void **state)
{
    const char *const full = "too many tags in one service or check (limit: 8192)";
    struct machine machine;

    (void)state;
    machine_open(&machine, 0);
    encode_tags(&machine, NODE_SERVICE_TAGS_MAX);
    assert_string_equal(refusal(&machine), "");
    encode_tags(&machine, NODE_SERVICE_TAGS_MAX + 1);
    assert_string_equal(refusal(&machine), full);
    encode_tags(&machine, NODE_SERVICE_TAGS_MAX + 1);
    must_apply(&machine);
    encode_tags(&machine, NODE_SERVICE_TAGS_MAX + 1);
    assert_string_equal(refusal(&machine), "");
    encode_tags(&machine, NODE_SERVICE_TAGS_MAX + 2);
    assert_string_equal(refusal(&machine), full);
    machine_close(&machine);
}

static const char *lock_refusal(struct machine *machine, const char *key, struct uuid session)
{
    command_encode_lock(&machine->command, text(key), text("v"), 0, &session, LOCK_TRUSTED);
    return refusal(machine);
}

static void the_locks_of_a_node_are_limited_beyond_two_for_each_session(void **state)
{
    const char *const full = "too many locks on the node \"n\" (limit: 65536)";
    const struct uuid distant = id_of(999);
    struct machine machine;

    (void)state;
    sessions = 0;
    machine_open(&machine, 0);
    add_node_check(&machine, 0);
    encode_checks(&machine.command, text("other"), NULL, (struct catalog_check){0}, 0, 0);
    must_apply(&machine);
    encode_session(&machine.command, 999, text("other"), text("distant"), SLICE_EMPTY);
    must_apply(&machine);
    const struct uuid holders[] = {add_session(&machine, text("a"), SLICE_EMPTY),
                                   add_session(&machine, text("b"), SLICE_EMPTY)};
    const struct uuid patroni = add_session(&machine, text("p-m"), SLICE_EMPTY);

    for (size_t i = 0; i < 3; i++) {
        lock(&machine, numbered("distant", i), text("v"), distant);
    }
    for (size_t i = 1; i < NODE_LOCKS_MAX; i++) {
        lock(&machine, numbered("k", i), text("v"), holders[i % 2]);
    }
    assert_string_equal(lock_refusal(&machine, "new", holders[0]), "");
    lock(&machine, text("service/p/members/m"), text("{}"), patroni);
    assert_string_equal(lock_refusal(&machine, "new", holders[0]), full);
    assert_string_equal(lock_refusal(&machine, "k2", holders[0]), "");
    assert_string_equal(lock_refusal(&machine, "new", distant), "");
    assert_string_equal(lock_refusal(&machine, "service/p/leader", patroni), "");
    command_encode_kv(&machine.command, COMMAND_KV_DELETE, text("k1"), SLICE_EMPTY, 0, 0, NULL);
    must_apply(&machine);
    assert_string_equal(lock_refusal(&machine, "new", holders[0]), "");
    machine_close(&machine);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(no_command_costs_a_product_of_two_sizes),
        cmocka_unit_test(entries_of_an_earlier_level_keep_their_results),
        cmocka_unit_test(the_estimate_is_near_the_cost_or_above),
        cmocka_unit_test(a_full_node_takes_only_updates_removals_and_patroni),
        cmocka_unit_test(stored_tags_above_the_limit_stay_but_cannot_grow),
        cmocka_unit_test(the_locks_of_a_node_are_limited_beyond_two_for_each_session),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
