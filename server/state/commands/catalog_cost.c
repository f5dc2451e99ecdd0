/* Refuses registrations that would cause far more work than their size suggests. The rules depend
 * on the stored records, so they run while the log is applied. They must not change without a new
 * feature level. */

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

static int cost_add_check(struct cost *cost, const struct catalog_check *check)
{
    struct catalog_service service = {0};
    struct catalog_check stored = {0};
    int rc = 0;

    if (cost->service != NULL && slice_equal_nocase(cost->service->id, check->service_id)) {
        service = *cost->service;
    } else if (check->service_id.size > 0) {
        rc = catalog_service_get(cost->txn, cost->node, check->service_id, &service);
    }
    const size_t tags_bytes = service.tags.packed.size;

    if (rc == 0 && (tags_bytes > 0 || session_check_is(check))) {
        rc = catalog_check_get(cost->txn, cost->node, check->id.size > 0 ? check->id : check->name,
                               &stored);
    }
    cost->copied_bytes += tags_bytes;
    if (tags_bytes > stored.service_tags.packed.size) {
        cost->new_bytes += tags_bytes - stored.service_tags.packed.size;
    }
    cost->new_session_checks += session_check_is(check) && !session_check_is(&stored);
    return store_ignore_missing(rc);
}

/* Adds the number of the node's checks that follow a session to `*count`. */
static int cost_count_session_checks(const struct cost *cost, size_t *count)
{
    struct catalog_scan scan;
    struct catalog_check check;
    int rc = catalog_checks_begin(&scan, cost->txn, cost->node);

    if (rc != 0) {
        return rc;
    }
    while ((rc = catalog_checks_next(&scan, &check)) == 0) {
        *count += session_check_is(&check);
    }
    catalog_scan_end(&scan);
    return store_ignore_missing(rc);
}

int catalog_cost_check(struct store_txn *txn, const struct catalog_registration *registration,
                       const struct catalog_service *service, struct errmsg *err)
{
    struct cost cost = {.txn = txn, .node = registration->node.name, .service = service};
    struct reader it = reader_from(registration->checks);
    struct catalog_check check;
    int rc = 0;

    for (uint32_t i = 0; rc == 0 && i < registration->check_count; i++) {
        rc = catalog_check_decode(reader_string(&it), &check) ? cost_add_check(&cost, &check)
                                                              : STORE_ECORRUPT;
    }
    size_t session_checks = cost.new_session_checks;

    if (rc == 0 && session_checks > 0) {
        rc = cost_count_session_checks(&cost, &session_checks);
    }
    const size_t own_bytes =
        registration->checks.size + (service != NULL ? service->tags.packed.size : 0);
    const bool tags_fit =
        cost.new_bytes <= CATALOG_NEW_TAGS_BYTES + CATALOG_NEW_TAGS_FACTOR * own_bytes &&
        cost.copied_bytes <= CATALOG_COPIED_TAGS_BYTES_MAX;

    if (rc != 0 || (tags_fit && session_checks <= SESSION_CHECKS_PER_NODE_MAX)) {
        return rc;
    }
    if (!tags_fit) {
        return errmsg_set(err, CATALOG_EINVAL,
                          "the checks would hold %zu bytes of copies of their service's tags: use "
                          "shorter tags or fewer checks",
                          cost.copied_bytes);
    }
    return errmsg_set(err, CATALOG_EINVAL,
                      "too many checks of the type session on one node (limit: %d)",
                      SESSION_CHECKS_PER_NODE_MAX);
}
