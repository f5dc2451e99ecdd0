/* Applies random commands, whose names, values and counts are often at their limits. Checks the
 * growth and the work of each against the bounds in docs/reference/limits.md.
 *
 * A second machine applies the same log under other local conditions. It commits at other times,
 * is interrupted by work limits, and reloads its state. It must come to the same results.
 * Set the environment variable SEED to get other commands. */

#include "tests/unit/support/limit_fixture.h"

#include "kv/catalog/primary.h"
#include "server/state/commands/validate.h"
#include "server/state/tables/coordinate.h"
#include "tests/unit/support/unit.h"

enum {
    COMMANDS = 1500,
    NODES = 3,
    SESSIONS = 12,
    MEMBERS = 4,
    SERVICES = 400,
    /* A command may use this many operations, plus one for each of its bytes. */
    WORK_OPERATIONS_EXTRA = 1024,
    /* A command that affects other records may also use this many for each record in the state. The
     * same factor applies to the bytes. Each operation of a transaction counts as a command. */
    WORK_STATE_FACTOR = 8,
};

struct generator {
    uint64_t seed;
    struct buffer *out;
    struct buffer key, tags, meta;
    size_t parts; /* The number of operations if the command is a transaction, and otherwise 1. */
    size_t names; /* The number of checks or coordinates in the command. */
    bool local;   /* The command affects no records but those that it names. */
};

static size_t below(struct generator *generator, size_t end)
{
    generator->seed = generator->seed * UINT64_C(6364136223846793005) + 1;
    return (size_t)(generator->seed >> 33) % end;
}

/* Returns a number up to `max`. Most are small, and some are `max` itself. */
static size_t amount(struct generator *generator, size_t max)
{
    const size_t kind = below(generator, 16);

    if (kind == 0) {
        return max;
    }
    return below(generator, (kind < 3 ? max : max / 64 + 1) + 1);
}

static struct slice random_node(struct generator *generator)
{
    const size_t number = below(generator, NODES);

    return number == 0 ? filler(CATALOG_NAME_BYTES_MAX) : numbered("n", number);
}

/* Returns the node, and through `name` the name, of a session. It is a Patroni member's. */
static struct slice session_node(size_t session, struct slice *name)
{
    const size_t member = session % MEMBERS;

    *name = numbered("pg-m", member);
    return member % NODES == 0 ? filler(CATALOG_NAME_BYTES_MAX) : numbered("n", member % NODES);
}

static struct catalog_service random_service(struct generator *generator)
{
    const size_t member = below(generator, MEMBERS);
    const size_t kind = below(generator, 4);
    struct catalog_service service = {
        .id = numbered(kind == 0 ? "pg/m" : "s", member),
        .name = kind == 1 ? filler(CATALOG_NAME_BYTES_MAX) : text("pg"),
        .port = 5432,
        .tags = list_of(&generator->tags, filler(amount(generator, 400000)))};

    if (kind == 2) { /* An instance that its metadata ties to the leader key. */
        const struct slice meta[] = {text(PRIMARY_META_KEY), text("service/pg/leader"),
                                     text(PRIMARY_META_MEMBER), numbered("m", member)};

        buffer_clear(&generator->meta);
        for (size_t i = 0; i < 4; i++) {
            strings_pack_add(&generator->meta, meta[i]);
        }
        service.id = numbered("tied", below(generator, SERVICES));
        service.meta = strings_from_packed(buffer_slice(&generator->meta), 4);
        service.tags = list_of(&generator->tags, text("primary"));
    }
    return service;
}

static struct catalog_check random_check(struct generator *generator, size_t count)
{
    struct catalog_check check = {
        .id = text("c"),
        .status = text(below(generator, 4) == 0 ? "critical" : "passing"),
        .output = filler(amount(generator, FILLER_BYTES_MAX / (count + 1))),
        .service_id = below(generator, 2) == 0 ? SLICE_EMPTY : numbered("s", below(generator, 4))};

    if (below(generator, 4) == 0) {
        check.type = text("session");
        check.definition = text("{\"SessionName\":\"pg-m1\"}");
    }
    return check;
}

static void make_registration(struct generator *generator)
{
    const struct slice node = random_node(generator);
    const struct catalog_service service = random_service(generator);
    const bool has_service = below(generator, 3) != 0;
    const size_t count = amount(generator, VALIDATE_CHECKS_MAX);
    struct catalog_check check = random_check(generator, count);

    generator->names = count;
    if (has_service && check.service_id.size > 0) {
        check.service_id = service.id;
    }
    encode_checks(generator->out, node, has_service ? &service : NULL, check,
                  amount(generator, 300), count);
}

static void make_deregistration(struct generator *generator)
{
    const struct slice node = random_node(generator);
    const size_t kind = below(generator, 8);
    const struct slice service = kind > 3 ? random_service(generator).id : SLICE_EMPTY;

    command_encode_deregister(generator->out, node, service,
                              kind == 0 ? SLICE_EMPTY : numbered("c", kind));
}

static void make_member(struct generator *generator)
{
    const struct catalog_registration registration = {
        .node = {.name = random_node(generator), .address = text("10.0.0.1")}};
    const size_t status = below(generator, 4) == 0 ? below(generator, 5) : 0;

    command_encode_member(
        generator->out, (enum catalog_member_status)(CATALOG_MEMBER_ALIVE + status), &registration);
}

static struct slice random_key(struct generator *generator)
{
    buffer_clear(&generator->key);
    buffer_printf(&generator->key, "k/%03zu", below(generator, 200));
    buffer_append_slice(&generator->key, filler(amount(generator, COMMAND_KEY_BYTES_MAX - 5)));
    return buffer_slice(&generator->key);
}

static void make_key_write(struct generator *generator)
{
    const enum command_kv_verb verb =
        below(generator, 2) == 0 ? COMMAND_KV_SET : (enum command_kv_verb)(1 + below(generator, 7));
    const struct uuid session = id_of(below(generator, SESSIONS));
    struct slice key = random_key(generator);

    generator->local = verb != COMMAND_KV_DELETE_PREFIX;
    key.size = generator->local ? key.size : 4;
    command_encode_kv(generator->out, verb, key, filler(amount(generator, FILLER_BYTES_MAX)), 0, 0,
                      &session);
}

static void make_patroni_write(struct generator *generator)
{
    const size_t number = below(generator, SESSIONS);
    const struct uuid session = id_of(number);
    const bool leader = below(generator, 2) == 0;
    const struct slice value =
        leader ? numbered("m", number % MEMBERS)
               : text("{\"conn_url\":\"postgres://10.0.0.1:5432/postgres\",\"role\":\"primary\"}");

    command_encode_kv(
        generator->out, below(generator, 4) == 0 ? COMMAND_KV_DELETE : COMMAND_KV_LOCK,
        leader ? text("service/pg/leader") : numbered("service/pg/members/m", number % MEMBERS),
        value, 0, 0, &session);
}

static void make_session_write(struct generator *generator)
{
    const size_t number = below(generator, SESSIONS);
    const struct uuid id = id_of(number);
    struct slice name;
    const struct slice node = session_node(number, &name);

    if (below(generator, 4) == 0) {
        command_encode_session_destroy(generator->out, &id, text("test"));
        return;
    }
    name = below(generator, 8) == 0 ? filler(amount(generator, FILLER_BYTES_MAX)) : name;
    encode_session(generator->out, number, node, name,
                   below(generator, 2) == 0 ? SLICE_EMPTY : numbered("c", below(generator, 4)));
}

static void make_transaction(struct generator *generator)
{
    static const enum txn_verb verbs[] = {TXN_SET, TXN_SET, TXN_SET, TXN_DELETE};
    struct buffer ops = {0};

    generator->parts = 1 + amount(generator, TXN_OPS_MAX - 1);
    for (size_t i = 0; i < generator->parts; i++) {
        struct txn_op op = {.kind = (enum txn_kind)(TXN_KV + below(generator, 4))};

        op.verb = op.kind == TXN_NODE ? TXN_SET : verbs[below(generator, 4)];
        op.key = numbered("k/", below(generator, 200));
        op.value = filler(amount(generator, FILLER_BYTES_MAX / generator->parts));
        op.node.name = random_node(generator);
        op.node.address = numbered("10.0.0.", below(generator, 2));
        op.service = random_service(generator);
        op.service.tags = list_of(&generator->tags, op.value);
        op.check = random_check(generator, generator->parts);
        op.check.node = op.service.node = op.node.name;
        txn_op_encode(&ops, &op);
    }
    command_encode_txn(generator->out, buffer_slice(&ops));
    buffer_deinit(&ops);
}

static void make_query_write(struct generator *generator)
{
    struct query query = {.id = id_of(below(generator, 50))};

    query.session = id_of(below(generator, SESSIONS));
    query.service = filler(amount(generator, QUERY_BYTES_MAX - 2 * QUERY_NAME_BYTES_MAX));
    query.name = filler(amount(generator, QUERY_NAME_BYTES_MAX));
    generator->local = true;
    command_encode_query(generator->out, (enum query_verb)(QUERY_CREATE + below(generator, 3)),
                         &query);
}

static void make_acl_write(struct generator *generator)
{
    const struct uuid id = id_of(below(generator, 10));
    char id_text[UUID_TEXT_BYTES + 1];

    uuid_format(&id, id_text);
    const struct acl_record policy = {.kind = ACL_POLICY,
                                      .id = text(id_text),
                                      .name = numbered("p", id.bytes[1]),
                                      .description = filler(amount(generator, FILLER_BYTES_MAX))};

    generator->local = true;
    command_encode_acl(generator->out, (enum acl_verb)(ACL_CREATE + below(generator, 4)), &policy);
}

static void make_housekeeping(struct generator *generator)
{
    struct buffer batch = {0}, record = {0};
    const size_t kind = below(generator, 4);

    if (kind == 0) {
        command_encode_leader_start(generator->out);
    } else if (kind == 1) {
        command_encode_reap(generator->out, below(generator, COMMANDS));
    } else {
        for (size_t i = amount(generator, COORDINATE_BATCH_MAX); i > 0; i--) {
            generator->names++;
            buffer_clear(&record);
            coordinate_encode(&record, &(struct coordinate){.node = random_node(generator)});
            buffer_put_string(&batch, buffer_slice(&record));
        }
        generator->local = true;
        command_encode_coordinates(generator->out, buffer_slice(&batch));
    }
    buffer_deinit(&batch);
    buffer_deinit(&record);
}

/* Replaces `command` by a random one. Half of them are recorded in the journal. */
static void generate(struct generator *generator, struct buffer *command)
{
    static void (*const makers[])(struct generator *) = {
        make_registration,  make_registration,  make_registration,  make_registration,
        make_key_write,     make_key_write,     make_key_write,     make_deregistration,
        make_member,        make_patroni_write, make_patroni_write, make_session_write,
        make_session_write, make_transaction,   make_query_write,   make_acl_write,
        make_housekeeping};
    const struct journal_entry origin = {.time_ms = 1000000000};
    struct buffer plain = {0};

    generator->out = &plain;
    generator->parts = 1;
    generator->names = 0;
    generator->local = false;
    makers[below(generator, sizeof(makers) / sizeof(makers[0]))](generator);
    generator->out = NULL;
    buffer_clear(command);
    if (below(generator, 2) == 0) {
        command_encode_journaled(command, &origin, buffer_slice(&plain));
    } else {
        buffer_append_slice(command, buffer_slice(&plain));
    }
    buffer_deinit(&plain);
}

/* --- the second machine --- */

/* Applies the command. It is sometimes interrupted first, as on the event loop. Returns whether
 * that has happened. */
static bool follow(struct machine *follower, struct generator *chance, struct slice command)
{
    const bool limited = below(chance, 4) == 0;

    if (limited) {
        machine_commit(follower);
        follower->txn.work_max =
            (struct store_work){.operations = 1 + below(chance, 60), .bytes = UINT64_MAX};
    }
    const int rc = machine_try(follower, command);

    follower->txn.work_max = (struct store_work){0};
    if (rc == 0) {
        return false;
    }
    assert_true(limited);
    assert_int_equal(rc, STORE_EWORK);
    assert_int_equal(follower->sessions_created + follower->sessions_ended, 0);
    store_write_abort(&follower->txn);
    store_write_begin(follower->store, &follower->txn);
    assert_int_equal(machine_try(follower, command), 0);
    return true;
}

/* Replaces the follower's state by the leader's, as a snapshot does. */
static void reload(struct machine *follower, struct machine *leader)
{
    struct store_load load;

    assert_true(store_ok(&follower->txn));
    store_write_abort(&follower->txn);
    store_load_begin(follower->store, &load);
    for (enum store_table table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
        struct store_scan scan;
        struct slice key, value;

        store_scan_begin(&scan, &leader->txn, table, SLICE_EMPTY);
        while (store_scan_next(&scan, &key, &value)) {
            store_load_put(&load, table, key, value);
        }
        store_scan_end(&scan);
    }
    assert_int_equal(store_load_commit(&load, 1, leader->index), 0);
    store_write_begin(follower->store, &follower->txn);
}

/* --- the bounds --- */

struct before {
    uint64_t bytes, records;
};

static struct before measure(struct machine *machine)
{
    struct before before = {.bytes = machine_size(machine)};

    for (enum store_table table = STORE_META + 1; table < STORE_TABLE_COUNT; table++) {
        before.records += table == STORE_JOURNAL ? 0 : machine_count(machine, table);
    }
    return before;
}

static void require(bool holds, const char *what, const struct machine *machine,
                    struct slice command)
{
    if (!holds) {
        fail_msg("%s: entry=%zu type=%d size=%zu growth=%lld operations=%zu bytes=%zu", what,
                 (size_t)machine->index, command_type_of(command_unwrap(command)), command.size,
                 (long long)machine->growth_bytes, (size_t)machine->work.operations,
                 (size_t)machine->work.bytes);
    }
}

static void check_bounds(const struct machine *machine, const struct generator *generator,
                         struct slice command, struct before before, uint64_t limit_bytes)
{
    const uint64_t parts = generator->parts;
    const uint64_t own_bytes =
        STATE_GROWTH_FACTOR * command.size + parts * STATE_GROWTH_EXTRA_BYTES;
    const uint64_t factor = generator->local ? 0 : WORK_STATE_FACTOR * parts;
    /* A command reads each record that it names a few times. */
    const uint64_t named_bytes =
        WORK_STATE_FACTOR * (parts + generator->names) * VALIDATE_RECORD_BYTES_MAX;
    const bool full = strcmp(machine->result.error.text, STATE_LIMIT_MESSAGE) == 0;

    require(machine->growth_bytes <= (int64_t)own_bytes, "growth", machine, command);
    require(machine->work.operations <=
                WORK_OPERATIONS_EXTRA + command.size + factor * before.records,
            "operations", machine, command);
    require(machine->work.bytes <= own_bytes + named_bytes + factor * before.bytes, "bytes",
            machine, command);
    require(machine->result.status == COMMAND_DONE || machine->growth_bytes == 0,
            "a refused command has changed the state", machine, command);
    require(!full || command_grows(command), "a removal was refused", machine, command);
    require(machine->growth_bytes <= 0 || !command_grows(command) ||
                before.bytes + (uint64_t)machine->growth_bytes <= limit_bytes,
            "the limit is exceeded", machine, command);
}

/* Returns how many commands were refused for lack of space. */
static size_t run(uint64_t seed, uint64_t limit_bytes)
{
    struct generator generator = {.seed = seed}, chance = {.seed = ~seed};
    struct machine leader, follower;
    struct buffer command = {0};
    size_t done = 0, full = 0, interrupted = 0, tied = 0, ended = 0;

    machine_open(&leader, limit_bytes);
    machine_open(&follower, limit_bytes);
    for (int i = 1; i <= COMMANDS; i++) {
        const struct before before = measure(&leader);

        generate(&generator, &command);
        assert_int_equal(machine_try(&leader, buffer_slice(&command)), 0);
        check_bounds(&leader, &generator, buffer_slice(&command), before, limit_bytes);
        interrupted += follow(&follower, &chance, buffer_slice(&command));
        assert_int_equal(follower.result.status, leader.result.status);
        assert_int_equal(follower.result.ok, leader.result.ok);
        assert_int_equal(machine_size(&follower), machine_size(&leader));
        done += leader.result.ok;
        full += strcmp(leader.result.error.text, STATE_LIMIT_MESSAGE) == 0;
        tied += machine_count(&leader, STORE_PRIMARY) > 0;
        ended += leader.sessions_ended;
        if (i % (COMMANDS / 3) == 0) {
            assert_int_equal(fixture_checksum(&follower.txn), fixture_checksum(&leader.txn));
            machine_commit(&leader);
            reload(&follower, &leader); /* A load counts the size from the records. */
            assert_int_equal(machine_size(&follower), machine_size(&leader));
        }
    }
    /* The generator must reach the cases that it is meant for. */
    assert_true(done > COMMANDS / 3 && interrupted > 50 && tied > COMMANDS / 4 && ended > 10);
    machine_close(&leader);
    machine_close(&follower);
    buffer_deinit(&command);
    buffer_deinit(&generator.key);
    buffer_deinit(&generator.tags);
    buffer_deinit(&generator.meta);
    return full;
}

static uint64_t first_seed(void)
{
    const char *chosen = getenv("SEED");

    return chosen == NULL ? 1 : strtoull(chosen, NULL, 10);
}

static void random_commands_stay_within_their_bounds(void **state)
{
    (void)state;
    assert_int_equal(run(first_seed(), UINT64_C(1) << 30), 0);
}

static void random_commands_stay_within_a_small_limit(void **state)
{
    (void)state;
    assert_true(run(first_seed() + 1, 2 << 20) > 100);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(random_commands_stay_within_their_bounds),
        cmocka_unit_test(random_commands_stay_within_a_small_limit),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
