/* Tests which checks apply to a service instance, and the order in which they are listed. */

#include "tests/unit/support/state_fixture.h"

#include "kv/catalog/catalog_health.h"
#include "server/state/commands/catalog_register.h"
#include "tests/unit/support/unit.h"

static void register_check(struct store_txn *txn, const char *node, const char *service_id,
                           const char *check_id)
{
    const struct catalog_check check = {.id = text(check_id), .service_id = text(service_id)};
    struct catalog_registration registration = {
        .node = {.name = text(node), .address = text("127.0.0.1")},
        .has_service = service_id[0] != '\0',
        .service = {.id = text(service_id), .name = text("web")},
        .check_count = 1};
    struct buffer record = {0};
    struct buffer checks = {0};
    struct buffer ended = {0};
    struct errmsg err = {""};

    catalog_check_encode(&record, &check);
    buffer_put_string(&checks, buffer_slice(&record));
    registration.checks = buffer_slice(&checks);
    if (catalog_register(txn, 1, (struct session_stamp){.term = 1}, &registration, &ended, &err) !=
        STORE_OK) {
        fail_msg("%s", err.text);
    }
    buffer_deinit(&record);
    buffer_deinit(&checks);
    buffer_deinit(&ended);
}

static void node_checks_come_before_service_checks(void **state)
{
    static const struct {
        const char *node, *service_id, *checks;
    } instances[] = {
        {"n1", "w1", "M z a B "}, {"n1", "w2", "M z c "}, {"n1", "none", "M z "},
        {"n2", "w1", "d "},       {"n3", "w1", ""},       {"n1", "W1", "M z a B "},
    };
    struct catalog_health health = {0};
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    register_check(&fixture.txn, "n1", "w1", "B");
    register_check(&fixture.txn, "n1", "", "z");
    register_check(&fixture.txn, "n1", "w2", "c");
    register_check(&fixture.txn, "n1", "w1", "a");
    register_check(&fixture.txn, "n1", "", "M");
    register_check(&fixture.txn, "n2", "w1", "d");
    for (size_t i = 0; i < sizeof(instances) / sizeof(instances[0]); i++) {
        const struct catalog_check *check;
        struct buffer seen = {0};

        catalog_health_begin(&health, &fixture.txn, text(instances[i].node),
                             text(instances[i].service_id));
        while ((check = catalog_health_next(&health)) != NULL) {
            buffer_append_slice(&seen, check->id);
            buffer_append_char(&seen, ' ');
        }
        buffer_append_char(&seen, '\0');
        assert_string_equal(seen.data, instances[i].checks);
        buffer_deinit(&seen);
    }
    catalog_health_deinit(&health);
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(node_checks_come_before_service_checks),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
