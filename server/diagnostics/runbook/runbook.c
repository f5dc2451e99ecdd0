/* Maps problems to runbooks. tests/lint/check_docs.py reads the table. */

#include "server/diagnostics/runbook/runbook.h"

#include <stdio.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/base/json.h"

/* The reasons of a Patroni cluster's problems have their runbooks in patroni_reasons.h. */
static const struct runbook {
    const char *code;
    const char *name;
} runbooks[] = {
    {"backup-failed", "backup-failed"},
    {"backup-overdue", "backup-failed"},
    {"certificate-expiring", "certificate"},
    {"certificate-invalid", "certificate"},
    {"check-critical", "name-missing"},
    {"disk-slow", "slow-servers"},
    {"disk-space", "disk-full"},
    {"disk-stalled", "slow-servers"},
    {"dns-denied", "agent-token"},
    {"dns-stale", "no-server"},
    {"host-cannot-connect", "no-server"},
    {"host-cloned", "host-unreachable"},
    {"host-silent", "host-unreachable"},
    {"host-starved", "slow-servers"},
    {"member-failed", "host-unreachable"},
    {"no-leader", "no-leader"},
    {"no-server", "no-server"},
    {"no-tolerance", "server-down"},
    {"packet-loss", "slow-servers"},
    {"patroni-denied", "patroni-denied"},
    {"patroni-former-primary", "former-primary"},
    {"patroni-no-primary", "no-primary"},
    {"patroni-not-in-dns", "name-missing"},
    {"patroni-paused", "paused"},
    {"patroni-serf-health", "failover"},
    {"patroni-shared-system-id", "shared-system-id"},
    {"patroni-stale-claim", "former-primary"},
    {"patroni-timing", "failover"},
    {"patroni-unfenced", "fence"},
    {"patroni-wrong-name", "wrong-name"},
    {"registration-lost", "name-missing"},
    {"registration-rejected", "agent-token"},
    {"server-down", "server-down"},
    {"server-link", "server-down"},
    {"token-denied", "agent-token"},
    {"token-unknown", "agent-token"},
};

static const char *runbook_find(const char *code)
{
    for (size_t i = 0; i < ARRAY_COUNT(runbooks); i++) {
        if (strcmp(runbooks[i].code, code) == 0) {
            return runbooks[i].name;
        }
    }
    return NULL;
}

void runbook_put(struct buffer *out, const char *prefix, const char *status, const char *name)
{
    char code[64], path[128];

    (void)snprintf(code, sizeof(code), "%s%s", prefix, status);
    if (name == NULL) {
        name = runbook_find(code);
    }
    if (name != NULL) {
        (void)snprintf(path, sizeof(path), "docs/runbooks/%s.md", name);
    } else {
        (void)snprintf(path, sizeof(path), "docs/reference/doctor.md#%s", code);
    }
    json_member_text(out, "Runbook", path);
}
