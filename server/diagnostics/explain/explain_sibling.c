/* Tells the checks of a primary's instance from those of the service's other instances. A host can
 * define the service once for each role, and the check for replicas then fails at a promotion. The
 * journal names only the check and the service, so the catalog decides while it has the check. */

#include "kv/catalog/instance_view.h"
#include "kv/catalog/primary.h"
#include "server/diagnostics/explain/explain_internal.h"
#include "server/state/patroni/patroni_api.h"

enum role { ROLE_UNKNOWN, ROLE_PRIMARY, ROLE_REPLICA };

static enum role role_of(const struct catalog_service *service, struct slice scope)
{
    struct slice id = service->id, tag, leader_key, member;
    enum role role = ROLE_UNKNOWN;

    /* Patroni's own instance has had other tags before. */
    if (slice_take_prefix(&id, scope) && slice_starts_with(id, SLICE_LITERAL("/"))) {
        return ROLE_PRIMARY;
    }
    for (struct reader it = strings_begin(service->tags); strings_next(&it, &tag);) {
        if (instance_is_leader_tag(tag)) {
            return ROLE_PRIMARY;
        }
        if (slice_equal_nocase(tag, SLICE_LITERAL("replica"))) {
            role = ROLE_REPLICA;
        }
    }
    if (role == ROLE_UNKNOWN && primary_declared(service, &leader_key, &member)) {
        return ROLE_PRIMARY;
    }
    return role;
}

/* Returns true if the node of `service` has an instance of it that stands for the primary. */
static bool node_has_primary(struct store_txn *txn, const struct catalog_service *service,
                             struct slice scope)
{
    struct catalog_service other;
    struct catalog_scan scan;
    bool has = false;

    catalog_instances_begin(&scan, txn, service->name);
    catalog_instances_seek(&scan, service->node);
    while (!has && catalog_instances_next(&scan, &other, NULL) &&
           slice_equal_nocase(other.node, service->node)) {
        has = role_of(&other, scope) == ROLE_PRIMARY;
    }
    catalog_scan_end(&scan);
    return has;
}

/* Returns true if the output is a running primary's response to a request that does not ask for the
 * leader, such as one for /replica. The journal may have cut off the end of that response. */
static bool output_is_of_other_role(struct slice output)
{
    if (!slice_take_prefix(&output, SLICE_LITERAL("HTTP GET "))) {
        return false;
    }
    struct slice url = slice_take_field(&output, ' ');
    const char *brace = memchr(output.data, '{', output.size);

    if (brace == NULL || !slice_take_suffix(&url, SLICE_LITERAL(":"))) {
        return false;
    }
    const struct patroni_report body =
        patroni_report_parse(slice_from(brace, output.size - (size_t)(brace - output.data)));

    return !patroni_api_url_asks_leader(url) && patroni_report_leads(&body);
}

bool explain_is_of_sibling(struct store_txn *txn, const struct clue *clue, struct slice scope)
{
    struct catalog_service service;
    struct catalog_check check;

    if (clue->kind != JOURNAL_CHECK_CHANGED) {
        return false;
    }
    if (catalog_check_find(txn, clue->node, clue->check, &check) &&
        catalog_service_find(txn, clue->node, check.service_id, &service)) {
        const enum role role = role_of(&service, scope);

        if (role != ROLE_UNKNOWN || node_has_primary(txn, &service, scope)) {
            return role != ROLE_PRIMARY;
        }
    }
    /* The host may have been removed since, or the instance may have no tag. */
    return clue->critical && output_is_of_other_role(clue->detail);
}
