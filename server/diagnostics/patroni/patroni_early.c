/* Reports whether a Patroni cluster's fences use the short delay, and if not, what is missing. The
 * fences read this state too: "armed" and "not-fenced" allow them that delay, "forbidden" denies
 * it, and any other state leaves them with what they knew. */

#include "server/base/json.h"
#include "server/diagnostics/patroni/patroni_internal.h"
#include "server/state/early/early.h"
#include "server/state/patroni/patroni_fence.h"

/* In a description, {Subject} stands for a server. */
static const struct {
    const char *name, *description;
} states[] = {
    [PATRONI_EARLY_OFF] = {"off",
                           "The cluster's configuration does not set proconsul.early_failover."},
    [PATRONI_EARLY_BAD_CONFIG] =
        {"invalid-config", "The cluster's configuration is not valid JSON, or Patroni rejects it."},
    [PATRONI_EARLY_BAD_DELAY] = {"invalid-delay",
                                 "proconsul.early_failover must be a number of seconds from 3 to "
                                 "600, and less than ttl minus loop_wait."},
    [PATRONI_EARLY_ASYNCHRONOUS] = {"asynchronous", "synchronous_mode is off."},
    [PATRONI_EARLY_FORBIDDEN] = {"forbidden", "allow_early_failover is false on {Subject}."},
    [PATRONI_EARLY_PENDING] = {"pending", "Not every server has reported its allow_early_failover. "
                                          "Check that all servers are running."},
    [PATRONI_EARLY_PAUSED] = {"paused", "The cluster is paused."},
    [PATRONI_EARLY_STANDBY_CLUSTER] = {"standby-cluster", "A standby cluster has no primary."},
    [PATRONI_EARLY_NO_PRIMARY] = {"no-primary", "No member holds the lock."},
    [PATRONI_EARLY_NOT_FENCED] = {"not-fenced",
                                  "The lock lasts for its TTL. An early end needs failsafe_mode, "
                                  "and a running fence on the primary and on a replica."},
    [PATRONI_EARLY_ARMED] = {"armed", "The lock ends early if the primary's host is silent."},
};

static struct patroni_fence_settings early_settings(const struct patroni_cluster *cluster)
{
    return patroni_fence_settings(&cluster->facts.config,
                                  patroni_holder_version(cluster->txn, cluster->prefix));
}

/* Returns true if the holder's record lets a member end the lock. */
static bool early_record_is_armed(const struct patroni_cluster *cluster)
{
    struct buffer storage = {0};
    struct kv_entry entry;
    struct slice name;

    if (!patroni_find(cluster->txn, cluster->prefix, PATRONI_FENCE, SLICE_EMPTY, &entry)) {
        return false;
    }
    struct patroni_fence_record record = patroni_fence_record_parse(entry.value);
    const bool armed =
        record.early && patroni_fence_next_name(&record.listed, &name) &&
        slice_equal(patroni_unescape(record.member_escaped, &storage), cluster->holder);

    buffer_deinit(&storage);
    return armed;
}

/* The state of a cluster whose settings ask for the short delay. */
static enum patroni_early early_short_state(const struct patroni_cluster *cluster, bool off)
{
    const struct patroni_config *config = &cluster->facts.config;
    const struct early_permission permission = early_permission(cluster->txn);

    if (permission.state != EARLY_ALLOWED) {
        return permission.state == EARLY_FORBIDDEN ? PATRONI_EARLY_FORBIDDEN
                                                   : PATRONI_EARLY_PENDING;
    }
    if (config->paused != TRISTATE_NO) {
        return PATRONI_EARLY_PAUSED;
    }
    if (config->standby != TRISTATE_NO) {
        return PATRONI_EARLY_STANDBY_CLUSTER;
    }
    if (!cluster->held) {
        return PATRONI_EARLY_NO_PRIMARY;
    }
    /* The members wait for the TTL if the owner's fence has died. */
    return !off && cluster->health->fencing != FENCING_STALE && early_record_is_armed(cluster)
               ? PATRONI_EARLY_ARMED
               : PATRONI_EARLY_NOT_FENCED;
}

enum patroni_early patroni_early_state(const struct patroni_cluster *cluster)
{
    const struct patroni_fence_settings settings = early_settings(cluster);

    switch (settings.choice) {
    case PATRONI_FENCE_UNSET:
        return PATRONI_EARLY_OFF;
    case PATRONI_FENCE_BAD_CONFIG:
        return PATRONI_EARLY_BAD_CONFIG;
    case PATRONI_FENCE_BAD_DELAY:
    case PATRONI_FENCE_NOT_SHORTER:
        return PATRONI_EARLY_BAD_DELAY;
    case PATRONI_FENCE_ASYNCHRONOUS:
        return PATRONI_EARLY_ASYNCHRONOUS;
    case PATRONI_FENCE_SHORT:
        break;
    }
    return early_short_state(cluster, settings.off);
}

void patroni_put_early(const struct patroni_cluster *cluster)
{
    const enum patroni_early state = patroni_early_state(cluster);
    const uint32_t delay_ms = early_settings(cluster).setting_ms;
    const struct slice server = early_permission(cluster->txn).server;
    struct patroni_key key;

    /* Only the last two states depend on the record. */
    if (state >= PATRONI_EARLY_NOT_FENCED &&
        !patroni_sees(cluster, patroni_key(&key, cluster->prefix, PATRONI_FENCE, SLICE_EMPTY))) {
        return;
    }
    const bool named = state == PATRONI_EARLY_FORBIDDEN && server.size > 0 &&
                       patroni_may(cluster->view, RESOURCE_NODE, server);

    json_member_open(cluster->out, "EarlyFailover", '{');
    json_member_text(cluster->out, "State", states[state].name);
    if (delay_ms > 0) {
        json_member_u64(cluster->out, "DelayMillis", delay_ms);
    }
    patroni_put_text(cluster, "Description", states[state].description,
                     named ? server : SLICE_LITERAL("one of the servers"));
    buffer_append_char(cluster->out, '}');
}
