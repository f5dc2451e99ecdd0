/* Refuses registrations that would cause far more work than their size suggests. The rules depend
 * on the stored records, so they run while the log is applied. They must not change without a new
 * feature level. */

#include "kv/catalog/catalog_subset.h"
#include "server/state/commands/catalog_internal.h"
#include "server/state/commands/session_check.h"

struct cost {
    struct store_txn *txn;
    struct slice node;
    const struct catalog_service *service; /* The service in the registration, or NULL. */
    size_t copied_bytes;                   /* The size of the tags that are copied into checks. */
    size_t new_bytes;                      /* The part of that which enlarges the state. */
    size_t new_session_checks;
};

static void cost_add_check(struct cost *cost, const struct catalog_check *check)
{
    struct store_txn *txn = cost->txn;
    struct catalog_service service = {0};
    struct catalog_check stored = {0};

    if (cost->service != NULL && slice_equal_nocase(cost->service->id, check->service_id)) {
        service = *cost->service;
    } else if (check->service_id.size > 0) {
        /* Validation has found this service. */
        store_require(txn, catalog_service_find(txn, cost->node, check->service_id, &service));
    }
    const size_t tags_bytes = service.tags.packed.size;

    if (tags_bytes > 0 || session_check_is(check)) {
        /* A new check leaves `stored` empty. */
        catalog_check_find(txn, cost->node, check->id.size > 0 ? check->id : check->name, &stored);
    }
    cost->copied_bytes += tags_bytes;
    if (tags_bytes > stored.service_tags.packed.size) {
        cost->new_bytes += tags_bytes - stored.service_tags.packed.size;
    }
    cost->new_session_checks += session_check_is(check) && !session_check_is(&stored);
}

/* Returns the number of the node's checks that follow a session. */
static size_t cost_count_session_checks(const struct cost *cost)
{
    struct catalog_subset checks;
    struct catalog_check check;
    size_t count = 0;

    catalog_subset_of_sessions(&checks, cost->txn, cost->node);
    while (catalog_subset_next(&checks, &check)) {
        count++;
    }
    catalog_subset_end(&checks);
    return count;
}

bool catalog_cost_fits(struct store_txn *txn, const struct catalog_registration *registration,
                       const struct catalog_service *service, struct errmsg *err)
{
    struct cost cost = {.txn = txn, .node = registration->node.name, .service = service};
    struct reader it = reader_from(registration->checks);
    struct catalog_check check;

    for (uint32_t i = 0; i < registration->check_count; i++) {
        if (store_require(txn, catalog_check_decode(reader_string(&it), &check))) {
            cost_add_check(&cost, &check);
        }
    }
    const size_t own_bytes =
        registration->checks.size + (service != NULL ? service->tags.packed.size : 0);

    if (cost.new_bytes > CATALOG_NEW_TAGS_BYTES + CATALOG_NEW_TAGS_FACTOR * own_bytes ||
        cost.copied_bytes > CATALOG_COPIED_TAGS_BYTES_MAX) {
        return errmsg_fail(err,
                           "the checks would hold %zu bytes of copies of their service's tags: use "
                           "shorter tags or fewer checks",
                           cost.copied_bytes);
    }
    if (cost.new_session_checks > 0 &&
        cost.new_session_checks + cost_count_session_checks(&cost) > SESSION_CHECKS_PER_NODE_MAX) {
        return errmsg_fail(err, "too many checks of the type session on one node (limit: %d)",
                           SESSION_CHECKS_PER_NODE_MAX);
    }
    return true;
}
