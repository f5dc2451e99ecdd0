/* Tests that a write is permitted in the state to which it is applied, whatever other writes come
 * between its authorization and its application. */

#include "tests/unit/support/state_fixture.h"

#include "kv/util/macros.h"
#include "server/state/commands/authorize.h"
#include "server/state/commands/command.h"
#include "tests/unit/support/unit.h"

#define ID_1 "11111111-1111-4111-8111-111111111111"
#define ID_2 "22222222-2222-4222-8222-222222222222"

struct site {
    struct fixture fixture;
    uint64_t index;
    uint64_t random;
    /* `tenant` may write the service "web". `host` may also write the node "a". */
    struct permissions *tenant, *host;
};

/* A catalog write. A NULL `service_id` or `check_id` leaves out that record. */
struct write {
    enum { REGISTER, DEREGISTER, TXN } kind;
    enum txn_verb verb;
    const char *node, *node_id, *zone;
    bool skip;
    const char *service_id, *service, *extra;
    const char *check_id, *check_service, *notes;
};

static struct permissions *permissions_of(const char *node)
{
    struct buffer bytes = {0};

    permissions_put_head(&bytes, SLICE_EMPTY, 0, false);
    permissions_put_rule(&bytes, RESOURCE_SERVICE, text("web"), false, ACCESS_WRITE);
    if (node != NULL) {
        permissions_put_rule(&bytes, RESOURCE_NODE, text(node), false, ACCESS_WRITE);
        permissions_put_rule(&bytes, RESOURCE_QUERY, text("own"), false, ACCESS_WRITE);
    }
    struct permissions *permissions = permissions_new(buffer_slice(&bytes));

    buffer_deinit(&bytes);
    return permissions;
}

/* Discards the state, and begins a new one. */
static void site_reset(struct site *site)
{
    fixture_abort(&site->fixture);
    fixture_begin(&site->fixture);
}

static int site_open(void **state)
{
    struct site *site = *state = calloc(1, sizeof(*site));

    fixture_open(&site->fixture);
    fixture_begin(&site->fixture);
    site->tenant = permissions_of(NULL);
    site->host = permissions_of("a");
    site->random = 1;
    return 0;
}

static int site_close(void **state)
{
    struct site *site = *state;

    fixture_abort(&site->fixture);
    fixture_close(&site->fixture);
    free(site->tenant);
    free(site->host);
    free(site);
    return 0;
}

static void encode(struct buffer *out, const struct write *write)
{
    const struct catalog_node node = {.name = text(write->node),
                                      .id = text(write->node_id),
                                      .address = text("10.0.0.1"),
                                      .locality.zone = text(write->zone)};
    const struct catalog_service service = {.node = node.name,
                                            .id = text(write->service_id),
                                            .name = text(write->service),
                                            .extra = text(write->extra)};
    const struct catalog_check check = {.node = node.name,
                                        .id = text(write->check_id),
                                        .service_id = text(write->check_service),
                                        .service_name = text(write->service),
                                        .notes = text(write->notes),
                                        .type = text("ttl")};
    struct buffer part = {0}, checks = {0};

    if (write->kind == DEREGISTER) {
        command_encode_deregister(out, node.name, service.id, check.id);
    } else if (write->kind == TXN) {
        struct txn_op op = {.verb = write->verb, .node = node, .service = service, .check = check};

        op.kind = service.id.size > 0 ? TXN_SERVICE : TXN_NODE;
        if (service.id.size > 0 && check.id.size > 0) {
            txn_op_encode(&part, &op);
        }
        op.kind = check.id.size > 0 ? TXN_CHECK : op.kind;
        txn_op_encode(&part, &op);
        command_encode_txn(out, buffer_slice(&part));
    } else {
        if (check.id.size > 0) {
            catalog_check_encode(&part, &check);
            buffer_put_string(&checks, buffer_slice(&part));
        }
        command_encode_register(out,
                                &(struct catalog_registration){.node = node,
                                                               .skip_node_update = write->skip,
                                                               .has_service = service.id.size > 0,
                                                               .service = service,
                                                               .check_count = check.id.size > 0,
                                                               .checks = buffer_slice(&checks)});
    }
    buffer_deinit(&part);
    buffer_deinit(&checks);
}

/* Applies and frees a command. */
static enum command_status apply(struct site *site, struct buffer *command)
{
    struct command_result result;

    assert_int_equal(
        command_apply(&site->fixture.txn, 1, ++site->index, buffer_slice(command), NULL, &result),
        0);
    buffer_deinit(command);
    return result.status;
}

static void apply_write(struct site *site, struct write write)
{
    struct buffer command = {0};

    encode(&command, &write);
    (void)apply(site, &command);
}

/* Authorizes `*command`, and replaces it with the form that must be proposed. */
static int authorize(struct site *site, const struct permissions *permissions,
                     struct buffer *command)
{
    struct buffer guarded = {0};
    struct errmsg err;
    const int rc =
        command_authorize(&site->fixture.txn, &(struct caller){.permissions = permissions},
                          buffer_slice(command), &guarded, &err);

    if (guarded.size > 0) {
        buffer_deinit(command);
        *command = guarded;
    }
    return rc;
}

static bool tenant_may(struct site *site, struct write write)
{
    struct buffer command = {0};

    encode(&command, &write);
    const int rc = authorize(site, site->tenant, &command);

    buffer_deinit(&command);
    return rc == 0;
}

/* --- random writes --- */

static size_t draw(struct site *site, size_t count)
{
    site->random = site->random * 6364136223846793005U + 1442695040888963407U;
    return (size_t)(site->random >> 33) % count;
}

#define PICK(site, ...)                                                                            \
    ((const char *[]){                                                                             \
        __VA_ARGS__})[draw(site, sizeof((const char *[]){__VA_ARGS__}) / sizeof(char *))]

static struct write random_write(struct site *site)
{
    static const int kinds[] = {REGISTER, REGISTER, REGISTER, DEREGISTER, TXN};
    struct write write = {.kind = kinds[draw(site, ARRAY_COUNT(kinds))]};

    write.verb = draw(site, 2) == 0 ? TXN_SET : TXN_DELETE;
    write.node = PICK(site, "a", "a", "a", "a", "A", "b");
    write.node_id = PICK(site, NULL, NULL, ID_1, ID_2);
    write.zone = PICK(site, NULL, NULL, "z");
    write.skip = draw(site, 2) == 0;
    write.service_id = PICK(site, NULL, "s", "s", "t");
    write.service = PICK(site, "web", "web", "web", "db", "db", "WEB");
    write.check_id = PICK(site, NULL, "c");
    write.check_service = PICK(site, NULL, "s", "s", "t");
    write.notes = PICK(site, NULL, "n");
    return write;
}

/* Appends all catalog records that do not belong to the service "web". */
static void dump_others(struct store_txn *txn, struct buffer *out)
{
    static const enum store_table tables[] = {STORE_NODE, STORE_SERVICE, STORE_CHECK};
    struct catalog_service service;
    struct catalog_check check;
    struct store_scan scan;
    struct slice key, value;

    for (size_t i = 0; i < ARRAY_COUNT(tables); i++) {
        store_scan_begin(&scan, txn, tables[i], SLICE_EMPTY);
        while (store_scan_next(&scan, &key, &value)) {
            const bool of_service =
                tables[i] == STORE_CHECK
                    ? catalog_check_decode(value, &check) &&
                          catalog_service_find(txn, check.node, check.service_id, &service)
                    : tables[i] == STORE_SERVICE && catalog_service_decode(value, &service);

            if (!of_service || !slice_equal(service.name, text("web"))) {
                buffer_append_slice(out, value);
            }
        }
        store_scan_end(&scan);
    }
}

/* Applies and frees an authorized command, and checks its effect. */
static enum command_status apply_checked(struct site *site, const struct permissions *permissions,
                                         struct buffer *command, size_t round)
{
    struct store_txn *txn = &site->fixture.txn;
    struct buffer again = {0}, before = {0}, after = {0};
    const uint64_t checksum = fixture_checksum(txn);

    buffer_append_slice(&again, command_unwrap(buffer_slice(command)));
    const bool permitted = authorize(site, permissions, &again) == 0;

    dump_others(txn, &before);
    const enum command_status status = apply(site, command);

    dump_others(txn, &after);
    if (status == COMMAND_OUTDATED ? fixture_checksum(txn) != checksum : !permitted) {
        fail_msg("round %zu: status %d, permitted %d", round, status, permitted);
    }
    if (permissions == site->tenant && !slice_equal(buffer_slice(&before), buffer_slice(&after))) {
        fail_msg("round %zu: a service's token changed another record", round);
    }
    buffer_deinit(&again);
    buffer_deinit(&before);
    buffer_deinit(&after);
    return status;
}

static void no_interleaving_lets_a_token_exceed_its_permissions(void **state)
{
    struct site *site = *state;
    size_t outcomes[COMMAND_OUTDATED + 1] = {0};

    for (size_t round = 0; round < 20000; round++) {
        const struct permissions *permissions = round % 2 == 0 ? site->tenant : site->host;
        const struct write write = random_write(site);
        struct buffer command = {0};

        if (round % 16 == 0) {
            site_reset(site);
        }
        encode(&command, &write);
        const bool authorized = authorize(site, permissions, &command) == 0;

        for (size_t others = draw(site, 3); others > 0; others--) {
            apply_write(site, random_write(site));
        }
        if (authorized) {
            outcomes[apply_checked(site, permissions, &command, round)]++;
        }
        buffer_deinit(&command);
    }
    assert_true(outcomes[COMMAND_DONE] > 1000);
    assert_true(outcomes[COMMAND_OUTDATED] > 200);
}

/* --- single cases --- */

static const struct write node_a = {.node = "a", .node_id = ID_1};
static const struct write web_on_a = {.node = "a",
                                      .node_id = ID_1,
                                      .service_id = "s",
                                      .service = "web",
                                      .check_id = "c",
                                      .check_service = "s"};

static void unrelated_changes_do_not_outdate_a_write(void **state)
{
    struct site *site = *state;
    struct write other = web_on_a;
    struct buffer command = {0};
    struct catalog_node node;

    apply_write(site, web_on_a);
    encode(&command, &web_on_a);
    assert_int_equal(authorize(site, site->tenant, &command), 0);
    other.zone = other.notes = "changed";
    other.extra = "{\"SocketPath\":\"changed\"}";
    apply_write(site, other);
    apply_write(site, (struct write){.node = "b", .service_id = "s", .service = "web"});
    assert_int_equal(apply(site, &command), COMMAND_DONE);
    assert_true(catalog_node_find(&site->fixture.txn, text("a"), &node));
    assert_true(slice_equal(node.locality.zone, text("changed")));
}

static void a_service_token_is_denied_everything_else(void **state)
{
    struct site *site = *state;
    struct write denied[6];

    apply_write(site, node_a);
    apply_write(site, (struct write){.node = "b", .node_id = ID_2});
    /* The service of the check "old" is renamed after the check was written. */
    apply_write(site, (struct write){.node = "a",
                                     .skip = true,
                                     .service_id = "t",
                                     .service = "web",
                                     .check_id = "old",
                                     .check_service = "t"});
    apply_write(site,
                (struct write){.node = "a", .skip = true, .service_id = "t", .service = "db"});
    for (size_t i = 0; i < ARRAY_COUNT(denied); i++) {
        denied[i] = web_on_a;
    }
    denied[0].zone = "z";
    denied[1].skip = true;
    denied[1].node_id = ID_2;
    denied[2].extra = "{\"Proxy\":{\"DestinationServiceName\":\"db\"}}";
    denied[3].extra = "{\"Proxy\":{\"DESTINATION_service_name\":\"db\"}}";
    denied[4].check_id = "serfhealth";
    denied[5].check_id = "old";
    assert_true(tenant_may(site, web_on_a));
    for (size_t i = 0; i < ARRAY_COUNT(denied); i++) {
        if (tenant_may(site, denied[i])) {
            fail_msg("case %zu is permitted", i);
        }
    }
    assert_false(
        tenant_may(site, (struct write){.kind = DEREGISTER, .node = "a", .check_id = "old"}));
}

static void a_node_token_reports_but_does_not_redefine_a_check(void **state)
{
    struct site *site = *state;
    struct write write = web_on_a;
    struct buffer command = {0};

    write.service = "db";
    apply_write(site, write);
    write.service_id = NULL;
    encode(&command, &write);
    assert_int_equal(authorize(site, site->host, &command), 0);
    assert_int_equal(apply(site, &command), COMMAND_DONE);
    write.notes = "other";
    encode(&command, &write);
    assert_int_equal(authorize(site, site->host, &command), AUTHORIZE_EDENIED);
    buffer_deinit(&command);
}

static void a_query_that_was_renamed_meanwhile_is_not_deleted(void **state)
{
    struct site *site = *state;
    struct query query = {.id = {{1}}, .name = text("own")};
    struct buffer command = {0}, deletion = {0};

    command_encode_query(&command, QUERY_CREATE, &query);
    assert_int_equal(apply(site, &command), COMMAND_DONE);
    command_encode_query(&deletion, QUERY_DELETE, &(struct query){.id = query.id});
    assert_int_equal(authorize(site, site->host, &deletion), 0);
    query.name = text("theirs");
    command_encode_query(&command, QUERY_UPDATE, &query);
    assert_int_equal(apply(site, &command), COMMAND_DONE);
    assert_int_equal(apply(site, &deletion), COMMAND_OUTDATED);
}

static void a_command_with_facts_can_be_journaled(void **state)
{
    struct site *site = *state;

    struct buffer command = {0}, journaled = {0};

    apply_write(site, node_a);
    encode(&command, &web_on_a);
    assert_int_equal(authorize(site, site->tenant, &command), 0);
    command_encode_journaled(&journaled, &(struct journal_entry){0}, buffer_slice(&command));
    assert_int_equal(command_feature_level(buffer_slice(&journaled)), FEATURE_LEVEL_0_9);
    assert_int_equal(command_type_of(command_unwrap(buffer_slice(&journaled))), COMMAND_REGISTER);
    assert_int_equal(apply(site, &journaled), COMMAND_DONE);
    command.size--;
    assert_false(command_valid(buffer_slice(&command)));
    buffer_deinit(&command);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, site_open, site_close)
    const struct CMUnitTest tests[] = {
        TEST(no_interleaving_lets_a_token_exceed_its_permissions),
        TEST(unrelated_changes_do_not_outdate_a_write),
        TEST(a_service_token_is_denied_everything_else),
        TEST(a_node_token_reports_but_does_not_redefine_a_check),
        TEST(a_query_that_was_renamed_meanwhile_is_not_deleted),
        TEST(a_command_with_facts_can_be_journaled),
    };
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
