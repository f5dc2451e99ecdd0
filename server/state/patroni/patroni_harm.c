/* The rule for changes that harm a running cluster (docs/reference/commands.md). */

#include "server/state/patroni/patroni_harm.h"

#include <stdio.h>

#include "server/state/patroni/patroni_config.h"
#include "server/state/patroni/patroni_fence.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_keys.h"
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

/* --- edits and undoing --- */

static void list_mode_effects(struct slice old, struct slice new, struct harm_effects *out)
{
    static const struct harm sync_effects[] = {
        [PATRONI_SYNC_OFF] = {"This turns synchronous replication off. Commits on",
                              " no longer wait for a standby, so a failover can lose them."},
        [PATRONI_SYNC_ON] = {"This turns synchronous replication on. Commits on",
                             " wait for a standby, and only such a standby can take over."},
        [PATRONI_SYNC_QUORUM] = {"This turns quorum replication on. Commits on",
                                 " wait for a quorum of the standbys. That needs Patroni 4: "
                                 "earlier versions replicate asynchronously instead."},
    };
    static const struct harm pauses = {"This pauses the cluster. Patroni does not fail over if",
                                       " fails."};
    static const struct harm resumes = {
        "This ends the pause. Patroni starts stopped members, and fails over if",
        " is not healthy."};
    static const struct harm demotes = {"This sets standby_cluster. Patroni demotes",
                                        ", and the cluster takes no more writes."};
    static const struct harm promotes = {
        "This removes standby_cluster. Patroni promotes the cluster, so that",
        " takes writes, even if the cluster that it has followed still does."};
    const enum patroni_sync_mode mode = patroni_sync_mode(new);

    if (patroni_is_standby_cluster(new) != patroni_is_standby_cluster(old)) {
        out->list[out->count++] = patroni_is_standby_cluster(new) ? demotes : promotes;
    }
    if (mode != patroni_sync_mode(old)) {
        out->list[out->count++] = sync_effects[mode];
        out->mild_count += mode == PATRONI_SYNC_ON;
    }
    if (patroni_is_paused(new) != patroni_is_paused(old)) {
        out->list[out->count++] = patroni_is_paused(new) ? pauses : resumes;
    }
}

void harm_effects_list(const struct harm_cluster *cluster, const struct harm_change *change,
                       struct slice old, uint64_t version, struct harm_effects *out)
{
    /* The members read these two keys when they start. */
    const bool lasts = slice_equal(change->suffix, PATRONI_INITIALIZE) ||
                       slice_equal(change->suffix, PATRONI_SYNC);
    const struct harm *harm = harm_decide(lasts ? HARM_MAY_RUN : cluster, change);

    out->count = out->mild_count = 0;
    if (harm != NULL) {
        out->list[out->count++] = *harm;
    } else if (slice_equal(change->suffix, PATRONI_CONFIG) && change->action == HARM_WRITE) {
        const struct patroni_config config = patroni_config_parse(change->value);
        const char *rejected = patroni_config_rejected(&config, version);

        list_mode_effects(old, change->value, out);
        if (rejected != NULL && !config.malformed) {
            (void)snprintf(out->text, sizeof(out->text),
                           "Patroni rejects the value of %s. Until it is corrected,", rejected);
            out->list[out->count++] = (struct harm){
                out->text, " and its replicas ignore all changes of timeouts and parameters."};
        }
    }
}

bool harm_key_may_forbid_undo(struct slice key, struct slice *prefix)
{
    struct slice suffix;

    return patroni_key_split(key, prefix, &suffix) &&
           (slice_equal(suffix, PATRONI_LEADER) || slice_equal(suffix, PATRONI_SYNC) ||
            slice_equal(suffix, PATRONI_FENCE) || slice_starts_with(suffix, PATRONI_FENCED) ||
            slice_starts_with(suffix, PATRONI_MEMBERS));
}

/* Other programs have keys such as app/sync or team/members/anna too. One such name, or a directory
 * of members, shows a cluster only with more evidence. */
bool harm_entry_forbids_undo(const struct kv_entry *entry, struct slice key)
{
    struct slice prefix, own_prefix, suffix;

    if (!harm_key_may_forbid_undo(key, &prefix) ||
        !patroni_key_split(entry->key, &own_prefix, &suffix) || !slice_equal(own_prefix, prefix)) {
        return false;
    }
    return (!slice_equal(entry->key, key) && !slice_starts_with(suffix, PATRONI_MEMBERS)) ||
           patroni_in_default_namespace(prefix) || !uuid_is_zero(&entry->session) ||
           patroni_member_address(entry->value).size > 0 || patroni_sync_parse(entry->value).active;
}
