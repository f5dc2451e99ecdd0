/* Reports whether early failover is armed for a Patroni cluster, and if not, what is missing. */

#include "server/base/json.h"
#include "server/diagnostics/patroni/patroni_internal.h"
#include "server/state/early/early.h"

/* In a description, {Subject} stands for a server or a node. */
static const struct {
    const char *name, *description;
} reasons[EARLY_REASONS] = {
    [EARLY_READY] = {"armed", "The lock ends early if the primary is out of service."},
    [EARLY_OFF] = {"off", "The cluster's configuration does not set proconsul.early_failover."},
    [EARLY_BAD_CONFIG] = {"invalid-config",
                          "The cluster's configuration is not valid JSON, or Patroni rejects it."},
    [EARLY_BAD_DELAY] = {"invalid-delay",
                         "proconsul.early_failover must be a number of seconds from 3 to 600."},
    [EARLY_ASYNCHRONOUS] = {"asynchronous", "synchronous_mode is not true."},
    [EARLY_QUORUM] = {"quorum", "synchronous_mode is quorum, which does not fence the primary."},
    [EARLY_LOCAL_COMMIT] = {"local-commit",
                            "synchronous_commit is set so that commits do not wait for a standby."},
    [EARLY_PAUSED] = {"paused", "The cluster is paused."},
    [EARLY_STANDBY_CLUSTER] = {"standby-cluster",
                               "A standby cluster has no synchronous replication."},
    [EARLY_RACE_BACKOFF] = {"race-backoff", "primary_race_backoff is set."},
    [EARLY_FAILOVER_KEY] = {"switchover", "A switchover or failover is requested or scheduled."},
    [EARLY_NO_PRIMARY] = {"no-primary", "No running primary holds the lock."},
    [EARLY_CITUS] = {"citus", "Citus groups are not supported."},
    [EARLY_UNTIED] = {"not-tied", "The primary has no service instance that is tied to the lock."},
    [EARLY_ADDRESS] = {"address-mismatch",
                       "The primary's postgresql.connect_address and restapi.connect_address must "
                       "both have the address of its service instance."},
    [EARLY_NO_SYNC] = {"no-sync-standby", "The primary has no synchronous standby."},
    [EARLY_NO_SUCCESSOR] = {"no-successor",
                            "No synchronous standby is running, tied to the lock and allowed to be "
                            "promoted."},
    [EARLY_NO_AGENT] = {"no-agent",
                        "The synchronous standby does not use an agent on its own host."},
    [EARLY_OLD_PATRONI] = {"old-patroni", "The primary must run Patroni 4.0.6 or later."},
    [EARLY_FORBIDDEN] = {"forbidden", "allow_early_failover is false on {Subject}."},
    [EARLY_PENDING] = {"pending", "The probes have not started. If this lasts, the limit of 128 "
                                  "clusters with early failover has been reached."},
    [EARLY_NO_RESPONSE] = {"no-report", "There is no report from {Subject}. Check that it runs "
                                        "Proconsul, and that its agent token may write its node."},
    [EARLY_UNREACHED] = {"unreached", "The probes from {Subject} have not reached both PostgreSQL "
                                      "and Patroni's REST API on the primary. Check the firewall."},
    [EARLY_UNFENCED] =
        {"not-fenced",
         "The agent on {Subject} does not see that PostgreSQL waits for the synchronous standbys. "
         "Check sync_state in the response of the primary's REST API to GET /patroni."},
    [EARLY_RETAKEN] = {"lock-retaken", "The primary has lost its lock and taken it again. The rule "
                                       "is armed once Patroni's ttl has passed."},
};

/* Returns true if the caller may see the keys from which the status is derived. */
static bool early_is_visible(const struct patroni_cluster *cluster)
{
    const struct slice suffixes[] = {PATRONI_SYNC, PATRONI_FAILOVER, PATRONI_MEMBERS};
    struct patroni_key key;
    bool visible = true;

    for (size_t i = 0; visible && i < sizeof(suffixes) / sizeof(suffixes[0]); i++) {
        visible =
            patroni_sees(cluster, patroni_key(&key, cluster->prefix, suffixes[i], SLICE_EMPTY));
    }
    return visible;
}

void patroni_put_early(const struct patroni_cluster *cluster)
{
    struct buffer *out = cluster->out;
    const struct early_status status = early_status(cluster->txn, cluster->leader_key);

    if (status.reason != EARLY_OFF && !early_is_visible(cluster)) {
        return;
    }
    const char *description = reasons[status.reason].description;
    const bool named = strstr(description, "{Subject}") != NULL && status.detail.size > 0 &&
                       patroni_may(cluster->view, RESOURCE_NODE, status.detail);

    json_member_open(out, "EarlyFailover", '{');
    json_member_text(out, "State", reasons[status.reason].name);
    if (status.delay_ms > 0) {
        json_member_u64(out, "DelayMillis", status.delay_ms);
    }
    patroni_put_text(cluster, "Description", description,
                     named ? status.detail : SLICE_LITERAL("one of the nodes"));
    buffer_append_char(out, '}');
}
