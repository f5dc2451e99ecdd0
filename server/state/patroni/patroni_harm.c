/* The rule for changes that harm a running cluster (docs/reference/commands.md). */

#include "server/state/patroni/patroni_harm.h"

#include "server/state/patroni/patroni_fence.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_read.h"

static const struct harm name_lost = {
    "This takes", " out of DNS. Nothing fails over, so applications have no primary. Switch over "
                  "first."};
static const struct harm cluster_lost = {
    "This deletes the cluster's members and configuration, and the lock of",
    ". It may demote itself, or a second member may be promoted."};
static const struct harm lock_lost = {"This takes the leader lock from",
                                      ". It may demote itself, and the cluster may fail over."};
static const struct harm lock_changed = {
    "This changes the name of",
    " in the leader lock. It may demote itself and leave DNS, or a second member may be promoted."};
static const struct harm config_lost = {"The members may ignore synchronous_mode and pause until",
                                        " has written the configuration again from its own copy."};
static const struct harm config_unreadable = {
    "Patroni ignores a configuration that is not a JSON object. The members may ignore "
    "synchronous_mode and pause until",
    " has written it again from its own copy."};
static const struct harm failover_requested = {"Patroni reads this key as a request to replace",
                                               "."};
static const struct harm failover_canceled = {"This cancels any request to replace", "."};
static const struct harm identifier_changed = {
    "This changes the system identifier that Patroni expects of",
    " and its replicas. Patroni exits on a member whose data has another one."};
static const struct harm sync_changed = {"This changes which standbys may replace",
                                         ". A failover may then lose commits."};
static const struct harm report_changed = {
    "This changes what a member reports. Replication, the checks before a failover and the name of",
    " depend on that."};
static const struct harm fence_changed = {
    "This changes a key by which the fences tell whether",
    " has stopped. A second member may be promoted while it accepts writes."};
static const struct harm evidence_changed = {
    "This changes a key by which the members decide whether to keep or replace", "."};

/* A key without a rule of its own counts as harmful, so that a new key of Patroni is protected. */
static const struct harm *key_harm(const struct harm_change *change)
{
    const bool deletes = change->action == HARM_DELETE;

    if (slice_equal(change->suffix, PATRONI_CONFIG)) {
        /* Operators edit this key, as `patronictl edit-config` does. */
        if (deletes) {
            return &config_lost;
        }
        return patroni_json_is_object(change->value) ? NULL : &config_unreadable;
    }
    if (slice_equal(change->suffix, PATRONI_LEADER)) {
        return deletes ? &lock_lost : &lock_changed;
    }
    if (slice_equal(change->suffix, PATRONI_FAILOVER)) {
        return deletes || change->value.size == 0 ? &failover_canceled : &failover_requested;
    }
    if (slice_equal(change->suffix, PATRONI_INITIALIZE)) {
        return &identifier_changed;
    }
    if (slice_equal(change->suffix, PATRONI_SYNC)) {
        return &sync_changed;
    }
    if (slice_equal(change->suffix, PATRONI_FENCE) ||
        slice_starts_with(change->suffix, PATRONI_FENCED)) {
        return &fence_changed;
    }
    return slice_starts_with(change->suffix, PATRONI_MEMBERS) ? &report_changed : &evidence_changed;
}

const struct harm *harm_decide(const struct harm_cluster *cluster, const struct harm_change *change)
{
    if (!cluster->locked && !cluster->member_runs) {
        return NULL;
    }
    if (change->action == HARM_WITHDRAW) {
        return &name_lost;
    }
    return change->action == HARM_DELETE_ALL ? &cluster_lost : key_harm(change);
}
