/* Maps problems to runbooks. tests/lint/check_docs.py reads the table. */

#include "server/diagnostics/runbook/runbook.h"

#include <stdio.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/json.h"

/* The first matching row applies. */
static const struct runbook {
    const char *code;
    const char *reason; /* NULL matches every reason. */
    const char *name;
} runbooks[] = {
    {"backup-failed", NULL, "backup-failed"},
    {"backup-overdue", NULL, "backup-failed"},
    {"certificate-expiring", NULL, "certificate"},
    {"certificate-invalid", NULL, "certificate"},
    {"check-critical", NULL, "name-missing"},
    {"disk-slow", NULL, "slow-servers"},
    {"disk-space", NULL, "disk-full"},
    {"disk-stalled", NULL, "slow-servers"},
    {"dns-denied", NULL, "agent-token"},
    {"dns-stale", NULL, "no-server"},
    {"host-cannot-connect", NULL, "no-server"},
    {"host-cloned", NULL, "host-unreachable"},
    {"host-silent", NULL, "host-unreachable"},
    {"host-starved", NULL, "slow-servers"},
    {"member-failed", NULL, "host-unreachable"},
    {"no-leader", NULL, "no-leader"},
    {"no-server", NULL, "no-server"},
    {"no-tolerance", NULL, "server-down"},
    {"packet-loss", NULL, "slow-servers"},
    {"patroni-degraded", "api-silent", "replica-down"},
    {"patroni-degraded", "invalid-replica-lag", "replica-late"},
    {"patroni-degraded", "member-down", "replica-down"},
    {"patroni-degraded", "member-lost", "replica-down"},
    {"patroni-degraded", "not-replicating", "replica-down"},
    {"patroni-degraded", "readers-not-in-dns", "name-missing"},
    {"patroni-degraded", "registration-lost", "name-missing"},
    {"patroni-degraded", "replay-blocked", "replica-late"},
    {"patroni-degraded", "replica-late", "replica-late"},
    {"patroni-degraded", "replica-omitted", "replica-late"},
    {"patroni-degraded", "standby-unreachable", "replica-down"},
    {"patroni-degraded", "successor-not-in-dns", "name-missing"},
    {"patroni-degraded", "token-expiring", "patroni-denied"},
    {"patroni-denied", NULL, "patroni-denied"},
    {"patroni-former-primary", NULL, "former-primary"},
    {"patroni-lossy-failover", "diverged", "replica-down"},
    {"patroni-lossy-failover", NULL, "no-replica"},
    {"patroni-no-commits", NULL, "no-commits"},
    {"patroni-no-primary", NULL, "no-primary"},
    {"patroni-no-replica", "no-replica", "replica-down"},
    {"patroni-no-replica", "replica-down", "replica-down"},
    {"patroni-no-replica", NULL, "no-replica"},
    {"patroni-not-in-dns", "primary-down", "no-commits"},
    {"patroni-not-in-dns", NULL, "name-missing"},
    {"patroni-paused", NULL, "paused"},
    {"patroni-serf-health", NULL, "failover"},
    {"patroni-shared-system-id", NULL, "shared-system-id"},
    {"patroni-stale-claim", NULL, "former-primary"},
    {"patroni-timing", NULL, "failover"},
    {"patroni-unfenced", NULL, "fence"},
    {"patroni-wrong-name", NULL, "wrong-name"},
    {"registration-lost", NULL, "name-missing"},
    {"registration-rejected", NULL, "agent-token"},
    {"server-down", NULL, "server-down"},
    {"server-link", NULL, "server-down"},
    {"token-denied", NULL, "agent-token"},
    {"token-unknown", NULL, "agent-token"},
};

static const char *runbook_find(const char *code, const char *reason)
{
    for (size_t i = 0; i < ARRAY_COUNT(runbooks); i++) {
        const struct runbook *row = &runbooks[i];

        if (strcmp(row->code, code) == 0 &&
            (row->reason == NULL || strcmp(row->reason, reason) == 0)) {
            return row->name;
        }
    }
    return NULL;
}

void runbook_put(struct buffer *out, const char *prefix, const char *status, const char *reason)
{
    char code[64], path[128];

    (void)snprintf(code, sizeof(code), "%s%s", prefix, status);
    const char *name = runbook_find(code, reason);

    if (name != NULL) {
        (void)snprintf(path, sizeof(path), "docs/runbooks/%s.md", name);
    } else {
        (void)snprintf(path, sizeof(path), "docs/reference/doctor.md#%s", code);
    }
    json_member_text(out, "Runbook", path);
}
