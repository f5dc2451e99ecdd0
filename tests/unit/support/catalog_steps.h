#ifndef TESTS_UNIT_SUPPORT_CATALOG_STEPS_H
#define TESTS_UNIT_SUPPORT_CATALOG_STEPS_H

/* Describes a registration or a deregistration in one row of a table, and applies it. */

#include "tests/unit/support/state_fixture.h"

#include "kv/catalog/catalog.h"
#include "server/state/commands/catalog_register.h"

#define ID1 "deadbeef-0000-4000-8000-00000000abc1"
#define ID1_UPPER "DEADBEEF-0000-4000-8000-00000000ABC1"
#define ID2 "deadbeef-0000-4000-8000-00000000abc2"

static const struct session_stamp stamp = {.term = 1, .now_ms = 1000};

struct step {
    const char *name;
    char op; /* '+' to register, '-' to deregister */
    const char *node, *node_id, *address;
    bool skip_node_update;
    /* The service's ID and name. If both are NULL, the step has no service; "" gives it a service
     * with that field empty. */
    const char *service_id, *service;
    const char *tag;
    uint32_t port;
    const char *check, *check_service, *status, *output;
    /* The blocking-query indexes that the step must advance, one letter each. N, S and C are the
     * indexes of the node, service and check tables. w and a are those of the services "web" and
     * "api", and x is that of a service that has never existed. */
    const char *moved;
    const char *error; /* the expected error message, or NULL if the step must succeed */
};

static inline struct strings pack(struct buffer *buffer, size_t count, ...)
{
    va_list strings;

    va_start(strings, count);
    for (size_t i = 0; i < count; i++) {
        strings_pack_add(buffer, text(va_arg(strings, const char *)));
    }
    va_end(strings);
    return strings_from_packed(buffer_slice(buffer), (uint32_t)count);
}

static inline int step_register(struct store_txn *txn, uint64_t index, const struct step *step,
                                struct buffer *ended, struct errmsg *err)
{
    struct buffer tags = {0}, check_bytes = {0}, checks = {0};
    struct catalog_registration registration = {
        .node = {.name = text(step->node),
                 .id = text(step->node_id),
                 .address = text(step->address),
                 .datacenter = SLICE_LITERAL("dc1"),
                 .tagged_addresses = STRINGS_NULL,
                 .meta = STRINGS_NULL},
        .skip_node_update = step->skip_node_update,
        .has_service = step->service_id != NULL || step->service != NULL,
    };

    if (registration.has_service) {
        registration.service = (struct catalog_service){.id = text(step->service_id),
                                                        .name = text(step->service),
                                                        .port = step->port,
                                                        .weight_passing = 1,
                                                        .weight_warning = 1,
                                                        .meta = STRINGS_NULL,
                                                        .tagged_addresses = STRINGS_NULL};
        if (step->tag != NULL) {
            registration.service.tags = pack(&tags, 1, step->tag);
        }
    }
    if (step->check != NULL) {
        const struct catalog_check check = {.id = text(step->check),
                                            .service_id = text(step->check_service),
                                            .status = text(step->status),
                                            .output = text(step->output)};
        catalog_check_encode(&check_bytes, &check);
        buffer_put_string(&checks, buffer_slice(&check_bytes));
        registration.check_count = 1;
        registration.checks = buffer_slice(&checks);
    }
    const int rc = catalog_register(txn, index, stamp, &registration, ended, err);
    buffer_deinit(&tags);
    buffer_deinit(&check_bytes);
    buffer_deinit(&checks);
    return rc;
}

static inline int step_do(struct store_txn *txn, uint64_t index, const struct step *step,
                          struct buffer *ended, struct errmsg *err)
{
    if (step->op == '+') {
        return step_register(txn, index, step, ended, err);
    }
    catalog_deregister(txn, index, stamp, text(step->node), text(step->service_id),
                       text(step->check), ended);
    return 0;
}

#define N1 .node = "n1", .address = "10.0.0.1"

static inline void do_step(struct fixture *fixture, uint64_t index, const struct step *step)
{
    struct buffer ended = {0};
    struct errmsg err = {""};
    const int rc = step_do(&fixture->txn, index, step, &ended, &err);

    if (rc != 0) {
        fail_msg("%d %s", rc, err.text);
    }
    buffer_deinit(&ended);
}

static inline void assert_slice(struct slice actual, const char *expected)
{
    if (!slice_equal(actual, text(expected))) {
        fail_msg("'%.*s', not '%s'", (int)actual.size, actual.data, expected);
    }
}

#endif
