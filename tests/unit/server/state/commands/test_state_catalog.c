/* Tests writes to the catalog: which indexes and watches each change affects, and which
 * registrations are rejected. */

#include "tests/unit/support/catalog_steps.h"

#include "kv/catalog/catalog.h"
#include "tests/unit/support/unit.h"

/* Writes to `out` the letters (see step.moved) of the catalog indexes that equal `index`. */
static void moved_by(struct store_txn *txn, uint64_t index, char out[8])
{
    static const char letters[] = "NSCwax";
    uint64_t values[6];

    values[0] = catalog_index_nodes(txn);
    values[1] = catalog_index_services(txn);
    values[2] = catalog_index_checks(txn);
    values[3] = catalog_index_service(txn, SLICE_LITERAL("WEB"));
    values[4] = catalog_index_service(txn, SLICE_LITERAL("api"));
    values[5] = catalog_index_service(txn, SLICE_LITERAL("never"));
    for (size_t i = 0; i < 6; i++) {
        if (values[i] == index) {
            *out++ = letters[i];
        }
    }
    *out = '\0';
}

static void steps_run(const struct step *steps, size_t count)
{
    struct fixture fixture;
    struct buffer ended = {0};
    char moved[8];

    fixture_open(&fixture);
    fixture_begin(&fixture);
    for (size_t i = 0; i < count; i++) {
        const struct step *step = &steps[i];
        const uint64_t index = 10 + i;
        const uint64_t before = fixture_checksum(&fixture.txn);
        struct errmsg err = {""};
        const int rc = step_do(&fixture.txn, index, step, &ended, &err);

        if (rc != (step->error == NULL ? 0 : CATALOG_EINVAL) ||
            strcmp(err.text, step->error == NULL ? "" : step->error) != 0) {
            fail_msg("%zu %s: %d '%s'", i, step->name, rc, err.text);
        }
        moved_by(&fixture.txn, index, moved);
        if (strcmp(moved, step->moved) != 0) {
            fail_msg("%zu %s: moved '%s', not '%s'", i, step->name, moved, step->moved);
        }
        if (moved[0] == '\0' && fixture_checksum(&fixture.txn) != before) {
            fail_msg("%zu %s: no index moved, but the state did", i, step->name);
        }
    }
    assert_int_equal(ended.size, 0); /* No session existed, so none may have ended. */
    buffer_deinit(&ended);
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

/* The expected results were recorded from Consul 1.8.7. A comment marks each row where Proconsul
 * differs. */
static void test_indexes_move_as_recorded(void **state)
{
    static const struct step steps[] = {
        {"node", '+', N1, .moved = "Nwax"},
        {"same node", '+', N1, .moved = ""},
        {"service", '+', N1, .service_id = "w1", .service = "web", .moved = "Swax"},
        {"same service", '+', N1, .service_id = "w1", .service = "web", .moved = ""},
        {"other service", '+', N1, .service_id = "w2", .service = "api", .moved = "Sax"},
        {"node check", '+', N1, .check = "c", .status = "passing", .moved = "Cwax"},
        /* Consul 1.8 differs in the next step: it advances the index of the check table and that of
         * nonexistent services, although nothing changes. */
        {"same check", '+', N1, .check = "c", .status = "passing", .moved = ""},
        {"output", '+', N1, .check = "c", .status = "passing", .output = "o", .moved = "Cwax"},
        {"service check", '+', N1, .check = "sc", .check_service = "w1", .moved = "Cwx"},
        {"same", '+', N1, .check = "sc", .check_service = "w1", .moved = ""},
        {"becomes the node's", '+', N1, .check = "sc", .moved = "Cwax"},
        /* Consul 1.8 differs in the next step: it does not advance the index of "web" (w), although
         * the check applied to "web" while it was a node check. */
        {"becomes api's", '+', N1, .check = "sc", .check_service = "w2", .moved = "Cwax"},
        /* Consul 1.8 differs in the next step: it does not advance the index of "api" (a), which
         * loses the check. */
        {"goes back", '+', N1, .check = "sc", .check_service = "w1", .moved = "Cwax"},
        {"tags", '+', N1, .service_id = "w1", .service = "web", .tag = "t", .moved = "Swx"},
        {"check takes the tags", '+', N1, .check = "sc", .check_service = "w1", .moved = "Cwx"},
        /* Consul 1.8 differs in the next step: when the instance is renamed from "web" to "new", it
         * neither advances the index of "web" (w) nor wakes the blocking queries on it. */
        {"another name", '+', N1, .service_id = "w1", .service = "new", .tag = "t", .moved = "Swx"},
        {"its name again", '+', N1, .service_id = "w1", .service = "web", .tag = "t",
         .moved = "Swx"},
        {"id's case", '+', N1, .service_id = "W1", .service = "web", .tag = "t", .moved = "Sw"},
        {"name's case", '+', N1, .service_id = "W1", .service = "WEB", .tag = "t", .moved = "Sw"},
        {"check id's case", '+', N1, .check = "C", .status = "passing", .output = "o",
         .moved = "Cwa"},
        {"node's case", '+', .node = "N1", .address = "10.0.0.1", .moved = "Nwa"},
        {"address", '+', .node = "N1", .address = "10.0.0.2", .moved = "Nwa"},
        {"no node update", '+', .node = "n1", .skip_node_update = true, .moved = ""},
        {"check gone", '-', .node = "n1", .check = "c", .moved = "SCwa"},
        {"again", '-', .node = "n1", .check = "c", .moved = ""},
        {"service check gone", '-', .node = "n1", .check = "sc", .moved = "Cw"},
        {"service gone", '-', .node = "n1", .service_id = "w2", .moved = "SCax"},
        {"again", '-', .node = "n1", .service_id = "w2", .moved = ""},
        {"check", '+', .node = "N1", .address = "10.0.0.2", .check = "sc", .check_service = "w1",
         .moved = "Cw"},
        {"service gone with check", '-', .node = "n1", .service_id = "w1", .moved = "SCwax"},
        {"node gone", '-', .node = "n1", .moved = "N"},
        {"again", '-', .node = "n1", .moved = ""},
        {"nothing named", '-', .node = "", .moved = ""},
        {"all at once", '+', N1, .service_id = "w1", .service = "web", .check = "x",
         .check_service = "w1", .moved = "NSCw"},
        {"all the same", '+', N1, .service_id = "w1", .service = "web", .check = "x",
         .check_service = "w1", .moved = ""},
        /* Unlike in Consul, a new port also moves the index of the checks. */
        {"port, but not the check", '+', N1, .service_id = "w1", .service = "web", .port = 3,
         .check = "x", .check_service = "w1", .moved = "SCw"},
        {"node gone with all", '-', .node = "N1", .moved = "NSCwax"},
        {"node with check", '+', N1, .check = "x", .moved = "NC"},
        {"no node update, new node", '+', .node = "n9", .skip_node_update = true, .moved = "N"},
        {"gone", '-', .node = "n9", .moved = "N"},
        {"service of its own name", '+', N1, .service = "web", .moved = "Sw"},
        {"second instance", '+', N1, .service_id = "b", .service = "web", .moved = "Sw"},
        {"one of two gone", '-', .node = "n1", .service_id = "web", .moved = "SCw"},
        {"node gone with all", '-', .node = "n1", .moved = "NSCwax"},
    };

    (void)state;
    steps_run(steps, sizeof(steps) / sizeof(steps[0]));
}

/* The results and error messages were recorded from Consul 1.8.7. */
static void test_node_ids_rename_and_conflict(void **state)
{
    static const struct step steps[] = {
        {"a", '+', .node = "a", .node_id = ID1, .address = "1.1.1.1", .service = "web",
         .check = "sc", .check_service = "web", .moved = "NSCwax"},
        {"a's case", '+', .node = "A", .node_id = ID1, .address = "1.1.1.1", .moved = "Nwax"},
        {"id's case", '+', .node = "A", .node_id = ID1_UPPER, .address = "1.1.1.1",
         .moved = "Nwax"},
        {"rename drops the old", '+', .node = "b", .node_id = ID1, .address = "1.1.1.1",
         .moved = "NSCwax"},
        {"id dropped", '+', .node = "b", .address = "1.1.1.1", .moved = "N"},
        {"id given", '+', .node = "b", .node_id = ID1, .address = "1.1.1.1", .moved = "N"},
        {"other id, nobody lives there", '+', .node = "b", .node_id = ID2, .address = "1.1.1.1",
         .moved = "N"},
        {"alive", '+', .node = "b", .node_id = ID2, .address = "1.1.1.1", .check = "serfHealth",
         .status = "passing", .moved = "C"},
        {"other id", '+', .node = "B", .node_id = ID1, .address = "1.1.1.1", .moved = "",
         .error = "failed inserting node: Error while renaming Node ID: \"" ID1
                  "\": Node name B is reserved by node " ID2 " with name b (1.1.1.1)"},
        {"c", '+', .node = "c", .node_id = ID1, .address = "1.1.1.1", .moved = "N"},
        {"c onto b", '+', .node = "b", .node_id = ID1, .address = "1.1.1.2", .moved = "",
         .error = "failed inserting node: Error while renaming Node ID: \"" ID1
                  "\" (1.1.1.2): Node name b is reserved by node " ID2 " with name b (1.1.1.1)"},
        {"same, no node update", '+', .node = "b", .node_id = ID1, .skip_node_update = true,
         .moved = ""},
        {"b dies", '+', .node = "b", .node_id = ID2, .address = "1.1.1.1", .check = "serfHealth",
         .status = "critical", .moved = "C"},
        {"c onto dead b", '+', .node = "b", .node_id = ID1, .address = "1.1.1.1", .moved = "N"},
        {"new node takes the id", '+', .node = "d", .node_id = ID1, .skip_node_update = true,
         .moved = "NSC"},
        {"e without id, alive", '+', .node = "e", .address = "1.1.1.1", .check = "serfHealth",
         .status = "passing", .moved = "NC"},
        {"d onto e", '+', .node = "e", .node_id = ID1, .address = "1.1.1.1", .moved = "",
         .error = "failed inserting node: Error while renaming Node ID: \"" ID1
                  "\" (1.1.1.1): Node name e is reserved by node  with name e (1.1.1.1)"},
        {"e gets a new id", '+', .node = "e", .node_id = ID2, .address = "1.1.1.1", .moved = "N"},
        {"service for d", '+', .node = "d", .node_id = ID1, .skip_node_update = true,
         .service = "web", .moved = "Sw"},
        {"rename loses the service that the check needs", '+', .node = "f", .node_id = ID1,
         .address = "1.1.1.1", .check = "c", .check_service = "web", .moved = "",
         .error = "failed inserting check: Missing service registration on node \"f\""},
    };

    (void)state;
    steps_run(steps, sizeof(steps) / sizeof(steps[0]));
}

static void test_refused_registrations_change_nothing(void **state)
{
    static const struct step steps[] = {
        {"nothing", '+', .moved = "", .error = "Must provide node"},
        {"no address", '+', .node = "n1", .moved = "",
         .error = "Must provide address if SkipNodeUpdate is not set"},
        {"short id", '+', N1, .node_id = "x", .moved = "",
         .error = "Bad node ID: uuid string is wrong length"},
        {"no dashes", '+', N1, .node_id = "deadbeef-0000-4000-8000x00000000abc1", .moved = "",
         .error = "Bad node ID: uuid is improperly formatted"},
        {"no hex", '+', N1, .node_id = "deadbeef-0000-4000-8000-00000000abcg", .moved = "",
         .error = "Bad node ID: encoding/hex: invalid byte: U+0067 'g'"},
        {"id without name", '+', N1, .service_id = "x", .service = "", .moved = "",
         .error = "Must provide service name with ID"},
        {"neither", '+', N1, .service = "", .moved = "",
         .error = "failed inserting service: failed inserting service: object missing primary "
                  "index"},
        {"unknown service", '+', N1, .check = "c", .check_service = "zz", .moved = "",
         .error = "failed inserting check: Missing service registration on node \"n1\""},
        {"check without id", '+', N1, .check = "", .moved = "",
         .error = "failed inserting check: failed inserting check: object missing primary index "
                  "on node \"n1\""},
        {"service, but the check is bad", '+', N1, .service = "web", .check = "c",
         .check_service = "zz", .moved = "",
         .error = "failed inserting check: Missing service registration on node \"n1\""},
        {"check finds its service in the same request", '+', N1, .service_id = "w1",
         .service = "web", .check = "c", .check_service = "W1", .moved = "NSCwax"},
    };

    (void)state;
    steps_run(steps, sizeof(steps) / sizeof(steps[0]));
}

static void test_service_metadata_is_checked(void **state)
{
    static char long_key[130], long_value[514];
    static const struct {
        const char *name, *key, *value, *fault;
    } cases[] = {
        {"fine", "a_B-9", "x", NULL},
        {"blank", "", "x", "Key cannot be blank"},
        {"characters", "a b", "x", "Key contains invalid characters"},
        {"long key", long_key, "x", "Key is too long (limit: 128 characters)"},
        {"reserved", "consul-x", "1", "Key prefix 'consul-' is reserved for internal use"},
        {"long value", "a", long_value, NULL},
    };
    struct fixture fixture;
    struct buffer ended = {0};

    (void)state;
    memset(long_key, 'k', 129);
    memset(long_value, 'v', 512);
    fixture_open(&fixture);
    fixture_begin(&fixture);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct buffer meta = {0};
        struct errmsg err = {""};
        char expected[ERRMSG_BYTES_MAX] = "";
        struct catalog_registration registration = {
            .node = {.name = SLICE_LITERAL("n1"), .address = SLICE_LITERAL("1.1.1.1")},
            .has_service = true,
            .service = {.id = SLICE_LITERAL("w1"), .name = SLICE_LITERAL("web")}};

        registration.service.meta = pack(&meta, 2, cases[i].key, cases[i].value);
        const int rc = catalog_register(&fixture.txn, i + 1, stamp, &registration, &ended, &err);
        if (cases[i].fault != NULL) {
            (void)snprintf(expected, sizeof(expected),
                           "failed inserting service: Invalid Service Meta for node n1 and "
                           "serviceID w1: Couldn't load metadata pair ('%s', '%s'): %s",
                           cases[i].key, cases[i].value, cases[i].fault);
        }
        if (rc != (cases[i].fault == NULL ? 0 : CATALOG_EINVAL) ||
            strcmp(err.text, expected) != 0) {
            fail_msg("%s: %d '%s'", cases[i].name, rc, err.text);
        }
        buffer_deinit(&meta);
    }

    struct catalog_registration registration = {
        .node = {.name = SLICE_LITERAL("n1"), .address = SLICE_LITERAL("1.1.1.1")},
        .has_service = true,
        .service = {.id = SLICE_LITERAL("w1"), .name = SLICE_LITERAL("web")}};
    struct buffer meta = {0};
    struct errmsg err = {""};
    for (unsigned i = 0; i < CATALOG_META_PAIRS_MAX + 1; i++) {
        char key[16];
        (void)snprintf(key, sizeof(key), "k%u", i);
        strings_pack_add(&meta, text(key));
        strings_pack_add(&meta, SLICE_LITERAL("1"));
    }
    registration.service.meta =
        strings_from_packed(buffer_slice(&meta), 2 * (CATALOG_META_PAIRS_MAX + 1));
    assert_int_equal(catalog_register(&fixture.txn, 99, stamp, &registration, &ended, &err),
                     CATALOG_EINVAL);
    assert_string_equal(err.text,
                        "failed inserting service: Invalid Service Meta for node n1 and serviceID "
                        "w1: Node metadata cannot contain more than 64 key/value pairs");
    buffer_deinit(&meta);
    buffer_deinit(&ended);
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

/* Names are embedded in store keys. A name that contains a NUL would run into the next part of the
 * key, and an overlong name would overflow the key. */
static void test_names_that_do_not_fit_a_key_are_refused_and_not_found(void **state)
{
    static char long_name[CATALOG_NAME_BYTES_MAX + 1];
    const struct slice bad[] = {slice_from("web\0n1", 6), slice_from(long_name, sizeof(long_name)),
                                SLICE_EMPTY};
    struct fixture fixture;
    struct buffer ended = {0};
    struct catalog_node node;
    struct catalog_service service;
    struct catalog_check check;
    struct catalog_scan scan;

    (void)state;
    memset(long_name, 'x', sizeof(long_name));
    fixture_open(&fixture);
    fixture_begin(&fixture);
    do_step(&fixture, 1,
            &(struct step){"all", '+', N1, .service = "web", .check = "c", .check_service = "web"});
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++) {
        struct catalog_registration registration = {
            .node = {.name = bad[i], .address = SLICE_LITERAL("1.1.1.1")}};

        assert_int_equal(catalog_register(&fixture.txn, 2, stamp, &registration, &ended, NULL),
                         CATALOG_EINVAL);
        catalog_deregister(&fixture.txn, 2, stamp, bad[i], bad[i], bad[i], &ended);
        assert_false(catalog_node_find(&fixture.txn, bad[i], &node));
        assert_false(catalog_node_resolve(&fixture.txn, bad[i], &node));
        assert_false(catalog_node_find_by_id(&fixture.txn, bad[i], &node));
        assert_false(catalog_service_find(&fixture.txn, text("n1"), bad[i], &service));
        assert_false(catalog_check_find(&fixture.txn, bad[i], text("c"), &check));
        catalog_instances_begin(&scan, &fixture.txn, bad[i]);
        assert_false(catalog_instances_next(&scan, &service, &node));
        catalog_scan_end(&scan);
        assert_int_equal(catalog_index_service(&fixture.txn, bad[i]), 1);
    }
    long_name[CATALOG_NAME_BYTES_MAX] = '\0'; /* The longest valid name is accepted. */
    do_step(&fixture, 3,
            &(struct step){"longest", '+', .node = long_name, .address = "1.1.1.1",
                           .service_id = long_name, .service = long_name, .check = long_name,
                           .check_service = long_name});
    catalog_instances_begin(&scan, &fixture.txn, text(long_name));
    assert_true(catalog_instances_next(&scan, &service, &node));
    assert_slice(node.address, "1.1.1.1");
    catalog_scan_end(&scan);
    do_step(&fixture, 4, &(struct step){"gone", '-', .node = long_name});
    assert_false(catalog_node_find(&fixture.txn, text(long_name), &node));
    buffer_deinit(&ended);
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

static void test_instances_join_service_and_node_in_order(void **state)
{
    struct fixture fixture;
    struct store_txn read = {0};
    struct catalog_scan scan;
    struct catalog_service service;
    struct catalog_node node;
    struct buffer seen = {0};

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    do_step(&fixture, 1,
            &(struct step){"", '+', .node = "Beta", .address = "10.0.0.2", .service_id = "w2",
                           .service = "Web"});
    do_step(&fixture, 2,
            &(struct step){"", '+', .node = "Beta", .address = "10.0.0.2", .service_id = "W1",
                           .service = "web"});
    do_step(&fixture, 3,
            &(struct step){"", '+', .node = "alpha", .address = "10.0.0.1", .service_id = "w9",
                           .service = "wEB"});
    do_step(&fixture, 4,
            &(struct step){"", '+', .node = "alpha", .address = "10.0.0.1", .service_id = "other",
                           .service = "webby"});
    fixture_commit(&fixture);

    store_read_begin(fixture.store, &read);
    /* Run the scan twice, to check that the same `scan` struct can be reused. */
    for (int round = 0; round < 2; round++) {
        buffer_clear(&seen);
        catalog_instances_begin(&scan, &read, SLICE_LITERAL("WEB"));
        while (catalog_instances_next(&scan, &service, &node)) {
            buffer_printf(&seen, "%.*s/%.*s/%.*s/%.*s ", (int)service.name.size, service.name.data,
                          (int)node.name.size, node.name.data, (int)service.id.size,
                          service.id.data, (int)node.address.size, node.address.data);
        }
        catalog_scan_end(&scan);
        assert_slice(buffer_slice(&seen), "wEB/alpha/w9/10.0.0.1 web/Beta/W1/10.0.0.2 "
                                          "Web/Beta/w2/10.0.0.2 ");
        assert_int_equal(store_read_reset(&read), 0);
        store_read_renew(&read);
    }

    size_t count = 0;
    catalog_services_begin(&scan, &read, SLICE_EMPTY);
    while (catalog_services_next(&scan, &service)) {
        count++;
    }
    catalog_scan_end(&scan);
    assert_int_equal(count, 4);
    catalog_services_begin(&scan, &read, SLICE_LITERAL("BETA"));
    assert_true(catalog_services_next(&scan, &service));
    assert_slice(service.node, "Beta");
    assert_slice(service.id, "W1");
    catalog_scan_end(&scan);
    assert_int_equal(store_read_end(&read), 0);
    buffer_deinit(&seen);
    fixture_close(&fixture);
}

static void test_checks_take_name_and_tags_when_they_are_registered(void **state)
{
    struct fixture fixture;
    struct catalog_check check;
    struct catalog_service service;

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    const struct step check_step = {"", '+', N1, .check = "c", .check_service = "w1"};
    do_step(&fixture, 1,
            &(struct step){"", '+', N1, .service_id = "w1", .service = "web", .tag = "a"});
    do_step(&fixture, 2, &check_step);
    assert_true(catalog_check_find(&fixture.txn, text("N1"), text("C"), &check));
    assert_slice(check.node, "n1");
    assert_slice(check.service_name, "web");
    assert_true(strings_contain(check.service_tags, text("a")));
    /* A check that is registered without a status is critical. */
    assert_true(catalog_check_is_critical(&check));
    assert_int_equal(check.create_index, 2);

    do_step(&fixture, 3,
            &(struct step){"", '+', N1, .service_id = "w1", .service = "new", .tag = "b"});
    assert_true(catalog_check_find(&fixture.txn, text("n1"), text("c"), &check));
    /* As in Consul, the check keeps the old service name until it is registered again. */
    assert_slice(check.service_name, "web");
    assert_int_equal(check.modify_index, 2);
    do_step(&fixture, 4, &check_step);
    assert_true(catalog_check_find(&fixture.txn, text("n1"), text("c"), &check));
    assert_slice(check.service_name, "new");
    assert_true(strings_contain(check.service_tags, text("b")));
    assert_int_equal(check.create_index, 2);
    assert_int_equal(check.modify_index, 4);
    assert_true(catalog_service_find(&fixture.txn, text("n1"), text("W1"), &service));
    assert_true(slice_equal_nocase(check.service_id, service.id));
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

static void test_a_renamed_node_keeps_its_create_index_and_loses_its_services(void **state)
{
    struct fixture fixture;
    struct catalog_node node;
    struct catalog_service service;
    static const struct {
        const char *text, *found;
    } cases[] = {
        {"a", NULL},
        {"b", "b"},
        {"deadbeef", NULL},
        {"d", "d"},
        {"dea", NULL},
        {ID2, "d"},
        {ID1_UPPER, "b"},
        {"deadbeef00004000800000000000abc1", "b"},
        {"x1", NULL},
        {"", NULL},
        {ID1 "0", "b"},
        {"cafe-", "e"},
        {"c", NULL},
        {"ca", "e"},
        {"cafe-bab", NULL},
        {"ca-fe-ba-be-0", "e"},
        {"c-a-f-e-b-a-b-e", NULL},
    };

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    do_step(&fixture, 1,
            &(struct step){"", '+', .node = "a", .node_id = ID1, .address = "1.1.1.1",
                           .service = "web"});
    do_step(&fixture, 2,
            &(struct step){"", '+', .node = "b", .node_id = ID1, .address = "1.1.1.1"});
    do_step(&fixture, 3,
            &(struct step){"", '+', .node = "d", .node_id = ID2, .address = "1.1.1.1"});
    do_step(&fixture, 4,
            &(struct step){"", '+', .node = "e", .node_id = "cafebabe-0000-4000-8000-00000000abc1",
                           .address = "1.1.1.1"});
    assert_true(catalog_node_find(&fixture.txn, text("b"), &node));
    assert_int_equal(node.create_index, 1);
    assert_int_equal(node.modify_index, 2);
    assert_false(catalog_service_find(&fixture.txn, text("b"), text("web"), &service));
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const bool found = catalog_node_resolve(&fixture.txn, text(cases[i].text), &node);
        if (found != (cases[i].found != NULL) ||
            (found && !slice_equal(node.name, text(cases[i].found)))) {
            fail_msg("'%s': %d", cases[i].text, found);
        }
    }
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

static bool noted(const struct store_txn *txn, enum store_topic topic, const char *key)
{
    struct reader it = store_changes_begin(txn);
    enum store_topic found;
    struct slice found_key;

    while (store_changes_next(&it, &found, &found_key)) {
        if (found == topic && slice_equal(found_key, text(key))) {
            return true;
        }
    }
    return false;
}

static void test_changes_notify_the_right_watches(void **state)
{
    static const struct {
        struct step step;
        /* The watch notifications that the step must cause, one letter each. The `notes` table
         * below maps each letter to a topic and key. */
        const char *expected;
    } cases[] = {
        {{"service", '+', N1, .service_id = "w1", .service = "Web"}, "NSwi"},
        {{"same", '+', N1, .service_id = "w1", .service = "Web"}, ""},
        {{"other", '+', N1, .service_id = "w2", .service = "api"}, "Sap"},
        {{"node check", '+', N1, .check = "c", .status = "passing"}, "Cwa"},
        {{"same check", '+', N1, .check = "c", .status = "passing"}, ""},
        {{"service check", '+', N1, .check = "s", .check_service = "w1"}, "Cwk"},
        {{"address", '+', .node = "n1", .address = "10.0.0.9"}, "Nwaip"},
        {{"other name", '+', .node = "n1", .skip_node_update = true, .service_id = "w1",
          .service = "new"},
         "Swnie"},
        {{"check of the renamed", '-', .node = "n1", .check = "s"}, "Cwnkc"},
        {{"service gone", '-', .node = "n1", .service_id = "w1"}, "SCne"},
        {{"node gone", '-', .node = "n1"}, "NSCap"},
    };
    static const struct {
        char letter;
        enum store_topic topic;
        const char *key;
    } notes[] = {
        {'N', STORE_TOPIC_NODE, "n1"},           {'S', STORE_TOPIC_SERVICES, "n1"},
        {'C', STORE_TOPIC_CHECK, "n1"},          {'w', STORE_TOPIC_SERVICE, "web"},
        {'a', STORE_TOPIC_SERVICE, "api"},       {'n', STORE_TOPIC_SERVICE, "new"},
        {'i', STORE_TOPIC_INSTANCE, "web"},      {'p', STORE_TOPIC_INSTANCE, "api"},
        {'e', STORE_TOPIC_INSTANCE, "new"},      {'k', STORE_TOPIC_SERVICE_CHECK, "web"},
        {'c', STORE_TOPIC_SERVICE_CHECK, "new"},
    };
    struct fixture fixture;

    (void)state;
    fixture_open(&fixture);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        char seen[16] = "";
        size_t size = 0;

        fixture_begin(&fixture);
        do_step(&fixture, i + 1, &cases[i].step);
        for (size_t n = 0; n < sizeof(notes) / sizeof(notes[0]); n++) {
            if (noted(&fixture.txn, notes[n].topic, notes[n].key)) {
                seen[size++] = notes[n].letter;
            }
        }
        if (strcmp(seen, cases[i].expected) != 0) {
            fail_msg("%s: noted '%s', not '%s'", cases[i].step.name, seen, cases[i].expected);
        }
        fixture_commit(&fixture);
    }
    fixture_close(&fixture);
}

static uint64_t check_index(struct store_txn *txn, const char *id)
{
    struct catalog_check check;

    assert_true(catalog_check_find(txn, text("n1"), text(id), &check));
    return check.modify_index;
}

/* fabio and Traefik read the instances again only when the checks change. */
static void test_checks_change_their_index_when_their_instance_moves(void **state)
{
    static const struct step steps[] = {
        {"service", '+', N1, .service = "web", .check = "own", .check_service = "web"},
        {"other", '+', N1, .service = "api", .check = "other", .check_service = "api"},
        {"node", '+', N1, .check = "node"},
        {"first port", '+', N1, .service = "web", .port = 1},
        {"port", '+', N1, .service = "web", .port = 2},
        {"tag", '+', N1, .service = "web", .port = 2, .tag = "t"},
    };
    struct fixture fixture;
    struct buffer ended = {0};
    struct errmsg err;
    char moved[8];

    (void)state;
    fixture_open(&fixture);
    fixture_begin(&fixture);
    for (size_t i = 0; i < sizeof(steps) / sizeof(steps[0]); i++) {
        assert_int_equal(step_do(&fixture.txn, 10 + i, &steps[i], &ended, &err), 0);
        moved_by(&fixture.txn, 10 + i, moved);
        assert_int_equal(strchr(moved, 'C') != NULL, i < 5);
    }
    assert_int_equal(check_index(&fixture.txn, "own"), 14);
    assert_int_equal(check_index(&fixture.txn, "other"), 11);
    assert_int_equal(check_index(&fixture.txn, "node"), 12);
    buffer_deinit(&ended);
    fixture_commit(&fixture);
    fixture_close(&fixture);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_indexes_move_as_recorded),
        cmocka_unit_test(test_checks_change_their_index_when_their_instance_moves),
        cmocka_unit_test(test_node_ids_rename_and_conflict),
        cmocka_unit_test(test_refused_registrations_change_nothing),
        cmocka_unit_test(test_service_metadata_is_checked),
        cmocka_unit_test(test_names_that_do_not_fit_a_key_are_refused_and_not_found),
        cmocka_unit_test(test_instances_join_service_and_node_in_order),
        cmocka_unit_test(test_checks_take_name_and_tags_when_they_are_registered),
        cmocka_unit_test(test_a_renamed_node_keeps_its_create_index_and_loses_its_services),
        cmocka_unit_test(test_changes_notify_the_right_watches),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
