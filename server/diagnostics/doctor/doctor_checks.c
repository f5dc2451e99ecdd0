/* Reports the critical health checks in the catalog, and the checks of replicas that ignore lag. */

#include <string.h>

#include "kv/catalog/readers.h"
#include "server/diagnostics/doctor/doctor_internal.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/primary/primary_check.h"

/* A critical check counts as several, because it can need a search for its node's members. */
enum { STEP_CHECKS = 1024, CRITICAL_CHECK_COST = 32 };

static void check_evaluate(struct doctor_round *round, struct store_txn *txn,
                           const struct catalog_check *check)
{
    char node[DOCTOR_DETAIL_BYTES_MAX];

    /* Failed members have their own findings, and maintenance mode is intended. */
    if (!catalog_check_is_critical(check) || slice_equal(check->id, SLICE_LITERAL("serfHealth")) ||
        primary_check_is_maintenance(check->id) || doctor_check_is_expected(txn, NULL, check) ||
        !store_ok(txn) || !slice_copy_text(check->node, node, sizeof(node))) {
        return;
    }
    /* The leftovers of one application must not displace the hosts' findings, which come later. */
    if (json_object_size(round->findings.map) >= DOCTOR_FINDINGS_MAX / 2) {
        round->findings.overflowed = true;
        return;
    }
    doctor_add(&round->findings, DOCTOR_CHECK_CRITICAL,
               (struct doctor_subject){.node = node, .about_service = check->service_name}, "%.*s",
               (int)check->id.size, check->id.data);
}

/* Returns true if the rule for readers applies to the service, or its operator has declined that.
 */
static bool readers_are_decided(const struct catalog_service *service)
{
    struct slice value;

    return primary_concerns(service) || readers_mode_of(service) != READERS_MODE_UNSET ||
           (readers_meta_find(service, &value) && slice_equal(value, READERS_META_OFF));
}

/* Mentions a service that checks Patroni's /replica without the rule for readers. Its metadata has
 * a typing error, or its agent does not add the default. */
static void check_evaluate_readers(struct doctor_round *round, struct store_txn *txn,
                                   const struct catalog_check *check)
{
    char node[DOCTOR_DETAIL_BYTES_MAX];
    struct catalog_service service;

    if (!slice_equal(doctor_path_in(check->output), SLICE_LITERAL("replica")) ||
        patroni_check_body(check->output).size == 0 ||
        !catalog_service_find(txn, check->node, check->service_id, &service) ||
        readers_are_decided(&service) || !slice_copy_text(check->node, node, sizeof(node)) ||
        json_object_size(round->findings.map) >= DOCTOR_FINDINGS_MAX / 2) {
        return;
    }
    doctor_add(&round->findings, DOCTOR_READERS_UNFILTERED,
               (struct doctor_subject){.node = node, .about_service = service.name}, "%.*s",
               (int)service.name.size, service.name.data);
}

bool doctor_checks_step(struct doctor_round *round)
{
    struct store_txn txn;
    struct catalog_scan scan;
    struct catalog_check check;
    int count = 0;

    doctor_read_begin(round, &txn);
    catalog_checks_begin(&scan, &txn, SLICE_EMPTY);
    if (round->next_check.size > 0) {
        catalog_scan_seek(&scan, buffer_slice(&round->next_check));
    }
    while (count < STEP_CHECKS && catalog_checks_next(&scan, &check)) {
        count += catalog_check_is_critical(&check) ? CRITICAL_CHECK_COST : 1;
        check_evaluate(round, &txn, &check);
        check_evaluate_readers(round, &txn, &check);
    }
    if (count >= STEP_CHECKS) {
        store_key_after(&round->next_check, scan.key);
        store_require_memory(&txn, !round->next_check.failed);
    }
    catalog_scan_end(&scan);
    return !doctor_read_end(round, &txn) || count < STEP_CHECKS;
}
