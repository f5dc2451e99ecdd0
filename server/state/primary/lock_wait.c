/* Decides whose reads may wait for the next holder of a leader lock. Nobody waits if a setting is
 * unclear. */

#include "server/state/primary/lock_wait.h"

#include "kv/util/macros.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/patroni/patroni_config.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/primary_internal.h"

enum { RETAKE_MS = 1000 }; /* the time for one write of a member that holds the lock */

struct cluster {
    struct store_txn *txn;
    struct slice prefix;
    struct patroni_config config;
    struct slice former, standbys; /* from the key "sync" */
    struct slice candidate;        /* from the key "failover" */
};

static struct slice cluster_get(const struct cluster *cluster, struct slice suffix)
{
    struct kv_entry entry;

    return patroni_find(cluster->txn, cluster->prefix, suffix, SLICE_EMPTY, &entry) ? entry.value
                                                                                    : SLICE_EMPTY;
}

static struct slice cluster_text(const struct cluster *cluster, struct slice suffix,
                                 const char *name)
{
    return patroni_json_text(patroni_json_get(cluster_get(cluster, suffix), name));
}

/* Returns true if a synchronous standby takes a free lock at once, and then needs a replica. */
static bool standby_takes_over(const struct patroni_config *config)
{
    const struct slice backoff = patroni_json_get(config->text, "primary_race_backoff");
    const struct patroni_parameters parameters =
        patroni_config_parameters(config, PATRONI_ROLE_PRIMARY, 0);

    return config->sync_mode == PATRONI_SYNC_ON && config->paused == TRISTATE_NO &&
           config->standby == TRISTATE_NO && !parameters.unclear && !parameters.local_commit &&
           (backoff.size == 0 || patroni_json_is(backoff, "0"));
}

/* A restarted holder deletes the leader key and takes it with its new session, before it does the
 * same with its member key. */
static bool former_has_restarted(const struct cluster *cluster)
{
    struct patroni_key key;
    struct session session;
    struct slice value;

    return patroni_locked_find(cluster->txn,
                               patroni_key(&key, cluster->prefix, PATRONI_MEMBERS, cluster->former),
                               &value, &session) &&
           patroni_namesake_index(cluster->txn, &session) > session.create_index;
}

static uint32_t tie_wait_ms(const struct cluster *cluster, const struct primary_tie *tie)
{
    if (!primary_agent_is_beside(cluster->txn, tie) ||
        slice_equal_nocase(tie->member, cluster->former) ||
        slice_equal_nocase(tie->member, cluster->candidate)) {
        return 0;
    }
    if (cluster->config.strict == TRISTATE_YES &&
        !patroni_standbys_have(cluster->standbys, tie->member)) {
        return LOCK_WAIT_MS_MAX;
    }
    return former_has_restarted(cluster) ? RETAKE_MS : 0;
}

uint32_t lock_wait_ms(struct store_txn *txn, struct slice leader_key, struct slice node)
{
    struct cluster cluster = {.txn = txn};
    struct primary_scan scan;
    struct primary_tie tie;
    uint64_t wait_ms = UINT64_MAX;

    if (!patroni_leader_key(leader_key, &cluster.prefix) ||
        kv_find(txn, leader_key, &(struct kv_entry){0})) {
        return 0;
    }
    cluster.config = patroni_config_parse(cluster_get(&cluster, PATRONI_CONFIG));
    cluster.former = cluster_text(&cluster, PATRONI_SYNC, "leader");
    cluster.standbys = cluster_text(&cluster, PATRONI_SYNC, "sync_standby");
    cluster.candidate = cluster_text(&cluster, PATRONI_FAILOVER, "member");
    if (cluster.standbys.size == 0 || !standby_takes_over(&cluster.config)) {
        return 0;
    }
    /* The node must have a member, and all its members must wait. */
    primary_scan_cluster(&scan, txn, leader_key);
    while (primary_scan_next(&scan, &tie)) {
        if (slice_equal_nocase(tie.node, node)) {
            wait_ms = min_u64(wait_ms, tie_wait_ms(&cluster, &tie));
        }
    }
    primary_scan_end(&scan);
    return wait_ms == UINT64_MAX ? 0 : (uint32_t)wait_ms;
}
