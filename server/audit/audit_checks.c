/* Reports the critical health checks in the catalog. */

#include <stdio.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/audit/audit_internal.h"
#include "server/replica/replica.h"

enum { STEP_CHECKS = 1024 };

/* The paths of Patroni's REST API that respond with 503 unless the member has a certain role. */
static const struct {
    const char *path;
    const char *failing_role; /* A healthy member with this role fails the check. */
} role_paths[] = {
    {"replica", "primary"},        {"sync", "primary"},           {"synchronous", "primary"},
    {"async", "primary"},          {"asynchronous", "primary"},   {"primary", "replica"},
    {"master", "replica"},         {"leader", "replica"},         {"read-write", "replica"},
    {"standby-leader", "replica"}, {"standby_leader", "replica"},
};

/* Returns the last segment of the URL's path in the output "HTTP GET URL: 503 ...", or an empty
 * slice for any other output. */
static struct slice path_of_503(struct slice output)
{
    if (!slice_take_prefix(&output, SLICE_LITERAL("HTTP GET "))) {
        return SLICE_EMPTY;
    }
    const char *end = memmem(output.data, output.size, ": 503 ", strlen(": 503 "));

    if (end == NULL) {
        return SLICE_EMPTY;
    }
    const char *query = memchr(output.data, '?', (size_t)(end - output.data));

    end = query != NULL ? query : end;
    const char *slash = memrchr(output.data, '/', (size_t)(end - output.data));

    return slash == NULL ? SLICE_EMPTY : slice_from(slash + 1, (size_t)(end - slash - 1));
}

/* Returns true if the check fails only because the Patroni member on its node has another role. A
 * service for replicas is defined on every database host, and fails on the primary by design. */
static bool check_reflects_role(const struct audit_round *round, const struct catalog_check *check)
{
    const struct slice path = path_of_503(check->output);
    char role[AUDIT_DETAIL_BYTES_MAX];

    for (size_t i = 0; i < ARRAY_COUNT(role_paths) && check->service_id.size > 0; i++) {
        if (slice_equal(path, slice_from_text(role_paths[i].path))) {
            (void)snprintf(role, sizeof(role), "%s %.*s", role_paths[i].failing_role,
                           (int)check->node.size, check->node.data);
            return json_object_get(round->roles, role) != NULL;
        }
    }
    return false;
}

static void check_judge(struct audit_round *round, const struct catalog_check *check)
{
    char node[AUDIT_DETAIL_BYTES_MAX];

    /* Failed members have their own findings, and maintenance mode is intended. */
    if (!catalog_check_is_critical(check) || slice_equal(check->id, SLICE_LITERAL("serfHealth")) ||
        slice_equal(check->id, SLICE_LITERAL("_node_maintenance")) ||
        slice_starts_with(check->id, SLICE_LITERAL("_service_maintenance:")) ||
        check_reflects_role(round, check) || !slice_copy_text(check->node, node, sizeof(node))) {
        return;
    }
    json_t *needs = json_array();

    if (check->service_name.size > 0) {
        audit_need(needs, RESOURCE_SERVICE, check->service_name);
    }
    audit_add(&round->findings, AUDIT_CHECK_CRITICAL,
              (struct audit_subject){.node = node, .needs = needs}, "%.*s", (int)check->id.size,
              check->id.data);
    json_decref(needs);
}

static int checks_scan(struct audit_round *round, struct catalog_scan *scan)
{
    struct catalog_check check;
    int rc = round->next_check.size == 0
                 ? STORE_OK
                 : catalog_scan_seek(scan, buffer_slice(&round->next_check));

    for (int i = 0; i < STEP_CHECKS && rc == STORE_OK; i++) {
        if ((rc = catalog_checks_next(scan, &check)) == STORE_OK) {
            check_judge(round, &check);
        }
    }
    if (rc == STORE_OK) {
        buffer_clear(&round->next_check);
        buffer_append_slice(&round->next_check, scan->key);
        buffer_append_char(&round->next_check, '\0');
    }
    return round->next_check.failed ? STORE_ENOMEM : rc;
}

bool audit_checks_step(struct audit_round *round)
{
    struct store_txn txn;
    struct catalog_scan scan;
    int rc = store_read_begin(replica_store(round->options->replica), &txn);

    if (rc != STORE_OK) {
        return audit_store_failed(round, rc);
    }
    if ((rc = catalog_checks_begin(&scan, &txn, SLICE_EMPTY)) == STORE_OK) {
        rc = checks_scan(round, &scan);
        catalog_scan_end(&scan);
    }
    store_read_end(&txn);
    return rc == STORE_ENOTFOUND || (rc != STORE_OK && audit_store_failed(round, rc));
}
