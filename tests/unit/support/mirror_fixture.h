#ifndef TESTS_UNIT_SUPPORT_MIRROR_FIXTURE_H
#define TESTS_UNIT_SUPPORT_MIRROR_FIXTURE_H

/* Changes a catalog at random, and compares it with a DNS mirror. Include it after cmocka.h. */

#include <stdio.h>

#include "kv/watch.h"
#include "server/agent/mirror/mirror.h"
#include "server/state/commands/catalog_register.h"

enum { RANDOM_ENTRIES = 6 };

static struct slice check_output; /* The output that add_check gives to each check. */

static void add_check(struct buffer *checks, struct catalog_registration *registration,
                      const char *status, bool of_node)
{
    struct buffer record = {0};
    char id[64];

    (void)snprintf(id, sizeof(id), "%.*s", (int)registration->service.id.size,
                   registration->service.id.data);
    catalog_check_encode(&record, &(struct catalog_check){
                                      .node = registration->node.name,
                                      .id = of_node ? SLICE_LITERAL("alive") : slice_from_text(id),
                                      .status = slice_from_text(status),
                                      .output = check_output,
                                      .service_id = of_node ? SLICE_EMPTY : slice_from_text(id),
                                  });
    buffer_put_string(checks, buffer_slice(&record));
    registration->check_count++;
    buffer_deinit(&record);
}

/* A service's health depends on its own checks and on those of its node. */
static bool check_concerns(const struct catalog_check *check, const struct catalog_service *service)
{
    return check->service_id.size == 0 || slice_equal_nocase(check->service_id, service->id);
}

static const char *worst_of(struct store_txn *txn, const struct catalog_service *service)
{
    const char *worst = "";
    struct catalog_scan scan;
    struct catalog_check check;

    catalog_checks_begin(&scan, txn, service->node);
    while (catalog_checks_next(&scan, &check)) {
        if (check_concerns(&check, service) && !catalog_check_is_passing(&check)) {
            worst = catalog_check_is_critical(&check) ? "(critical)" : "(warning)";
        }
    }
    catalog_scan_end(&scan);
    return worst;
}

static const char *const random_names[RANDOM_ENTRIES] = {"s0", "s1", "s2", "n0", "n1", "n2"};

static enum dns_mirror_kind random_kind(unsigned entry)
{
    return entry < 3 ? DNS_MIRROR_SERVICE : DNS_MIRROR_NODE;
}

static unsigned random_below(uint64_t *seed, unsigned bound)
{
    *seed = *seed * 6364136223846793005 + 1442695040888963407;
    return (unsigned)(*seed >> 33) % bound;
}

/* Makes a random change to a catalog of three nodes, which use the same service and check IDs.
 * `watches` may be NULL. */
static void change_catalog(struct store *store, struct watch_table *watches, uint64_t index,
                           uint64_t *seed)
{
    static const char *const ids[] = {"a", "b", "c"};
    static const char *const status[] = {"passing", "warning", "critical"};
    const struct slice node = slice_from_text(random_names[3 + random_below(seed, 3)]);
    const struct slice id = slice_from_text(ids[random_below(seed, 3)]);
    const struct session_stamp stamp = {.term = 1, .now_ms = 1};
    struct buffer checks = {0}, ended = {0};
    struct errmsg err;
    struct store_txn txn;
    char address[16];

    store_write_begin(store, &txn);
    if (random_below(seed, 4) == 0) {
        const unsigned what = random_below(seed, 4);

        catalog_deregister(&txn, index, stamp, node, what < 2 ? id : SLICE_EMPTY,
                           what == 2 ? SLICE_LITERAL("alive") : SLICE_EMPTY, &ended);
    } else {
        (void)snprintf(address, sizeof(address), "10.0.0.%u", random_below(seed, 4));
        struct catalog_registration registration = {
            .node = {.name = node, .address = slice_from_text(address)},
            .has_service = true,
            .service = {.id = id, .name = slice_from_text(random_names[random_below(seed, 3)])}};

        if (random_below(seed, 2) == 0) {
            add_check(&checks, &registration, status[random_below(seed, 3)], false);
        }
        if (random_below(seed, 3) == 0) {
            add_check(&checks, &registration, status[random_below(seed, 3)], true);
        }
        registration.checks = buffer_slice(&checks);
        assert_int_equal(catalog_register(&txn, index, stamp, &registration, &ended, &err), 0);
    }
    assert_int_equal(store_write_commit(&txn), 0);
    if (watches != NULL) {
        watch_table_wake(watches, &txn);
    }
    store_changes_free(&txn);
    buffer_deinit(&checks);
    buffer_deinit(&ended);
}

/* Prints the parts of a catalog or mirror that DNS uses. */
static void print_catalog(struct store *store, bool mirror, struct buffer *out)
{
    struct store_txn txn;
    struct catalog_scan scan;
    struct catalog_service service;
    struct catalog_node node;
    struct dns_mirrored found;

    buffer_clear(out);
    store_read_begin(store, &txn);
    for (unsigned i = 0; i < RANDOM_ENTRIES; i++) {
        const struct slice name = slice_from_text(random_names[i]);

        buffer_printf(out, "\n%s:", random_names[i]);
        assert_true(!mirror || mirror_find(&txn, random_kind(i), name, &found));
        if (random_kind(i) == DNS_MIRROR_NODE) {
            if (mirror ? found.name.size > 0 : catalog_node_find(&txn, name, &node)) {
                assert_true(catalog_node_find(&txn, name, &node));
                buffer_printf(out, " %.*s", (int)node.address.size, node.address.data);
            }
            continue;
        }
        catalog_instances_begin(&scan, &txn, name);
        while (catalog_instances_next(&scan, &service, &node)) {
            buffer_printf(out, " %.*s/%.*s@%.*s%s", (int)node.name.size, node.name.data,
                          (int)service.id.size, service.id.data, (int)node.address.size,
                          node.address.data, worst_of(&txn, &service));
        }
        catalog_scan_end(&scan);
    }
    buffer_append_char(out, '\0');
    assert_int_equal(store_read_end(&txn), 0);
}

#endif
