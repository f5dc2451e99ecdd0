/* Runs Patroni's leader race as if the leader had died. Functions that comments name are in
 * Patroni's ha.py. */

#include "server/diagnostics/patroni/patroni_model.h"

/* Returns true if `replica` ignores the position of `other`, which has left the cluster's history.
 * Patroni 5 does so if `other` has replayed beyond the end of its timeline. That end is no later
 * than the position of `replica`. */
static bool has_diverged(const struct model *model, const struct member *replica,
                         const struct member *other)
{
    const uint64_t replayed = other->key->replay.replayed;

    return runs_patroni_5(replica) && model->check_timeline && other->old_timeline &&
           (replayed == 0 || replayed >= replica->position);
}

/* Among equal positions, Patroni 5 prefers the requested site, and then any but the last leader's.
 * Without a request, it prefers the last leader's. A higher result is better. */
static int site_rank(const struct model *model, const struct member *replica, bool requested)
{
    const struct slice site = replica->key->site_json, home = model->facts->status.site_json;
    const struct slice wanted = model->facts->failover.site_json;

    if (!requested || wanted.size == 0) {
        return home.size > 0 && slice_equal(site, home);
    }
    if (slice_equal(site, wanted)) {
        return 2;
    }
    return home.size > 0 && !slice_equal(site, home);
}

/* Compares a replica with the others (_is_healthiest_node). */
static enum predict_reason race_compare(const struct model *model, const struct member *replica,
                                        bool requested)
{
    const bool is_5 = runs_patroni_5(replica);
    /* After a change from the quorum mode, Patroni 5 follows the quorum in the key "sync". */
    const bool by_quorum =
        model->sync_active && (model->mode == PATRONI_SYNC_QUORUM || (is_5 && model->quorum > 0));
    const bool any_priority = is_5 ? !by_quorum : !model->sync_active;
    int64_t votes = replica->synchronous ? 0 : -1;

    if (!requested && replica->lagging) {
        return PREDICT_LAGGING;
    }
    if (model->check_timeline && replica->old_timeline) {
        return PREDICT_OLD_TIMELINE;
    }
    for (const struct member *other = model->replicas; other < model->end; other++) {
        const bool voter = by_quorum && other->synchronous;

        if (other == replica || !competes(other) ||
            ((!requested || is_5) && model->sync_active && !other->synchronous)) {
            continue;
        }
        votes += voter;
        if (other->position < replica->position || has_diverged(model, replica, other)) {
            continue;
        }
        const int nearer =
            is_5 ? site_rank(model, other, requested) - site_rank(model, replica, requested) : 0;

        if (other->position > replica->position || nearer > 0 ||
            (nearer == 0 && other->key->priority > replica->key->priority &&
             (any_priority || voter))) {
            return PREDICT_OUTRANKED;
        }
    }
    if (by_quorum && votes < model->quorum) {
        return PREDICT_NO_QUORUM;
    }
    if (!requested && model->lag_bytes_max < 0 && replica->position <= model->position) {
        return PREDICT_NEGATIVE_LAG_LIMIT;
    }
    return PREDICT_CANDIDATE;
}

/* Returns PREDICT_CANDIDATE if the replica would try to take the free lock, and otherwise why it
 * would not (is_healthiest_node and manual_failover_process_no_leader). */
static enum predict_reason race_enter(const struct model *model, const struct member *replica,
                                      bool requested)
{
    const struct member *candidate = requested ? replica_find(model, model->candidate) : NULL;
    const bool switchover = requested && model->facts->failover.switchover;

    if (replica->key->text.size == 0) {
        return PREDICT_NO_REPLICA;
    }
    if (replica->unclear) {
        return PREDICT_UNCLEAR_MEMBER;
    }
    if (replica->nofailover) {
        return PREDICT_NOFAILOVER;
    }
    if (!replica->running && !replica->silent) {
        return PREDICT_REPLICA_DOWN;
    }
    if (model->unclear_modes) {
        return PREDICT_UNCLEAR_SETTING;
    }
    /* The result also depends on every rival. */
    for (const struct member *other = model->replicas; other < model->end; other++) {
        if (other->unclear) {
            return PREDICT_UNCLEAR_MEMBER;
        }
    }
    if (model->sync_active && !replica->synchronous &&
        (switchover || (model->mode == PATRONI_SYNC_ON && replica != candidate))) {
        return PREDICT_NOT_SYNCHRONOUS;
    }
    if (replica->silent) {
        return PREDICT_REPLICA_SILENT;
    }
    if (replica == candidate) {
        return PREDICT_CANDIDATE;
    }
    if (competes(candidate)) {
        return PREDICT_SWITCHOVER_BLOCKS;
    }
    if (!requested && replica->watchdog_failed) {
        return PREDICT_WATCHDOG;
    }
    return race_compare(model, replica, requested);
}

/* Notes what the promotion of `winner` would lose. */
static void predict_loss(const struct model *model, const struct member *winner)
{
    const bool unchecked = model->scheduled && slice_equal(winner->name, model->candidate) &&
                           (model->quorum > 0 || !winner->synchronous);

    if (model->sync_active && unchecked) {
        note(model, PREDICT_SWITCHOVER_IGNORES_SYNC, winner);
    }
    if (winner->old_timeline && winner->key->timeline > 0) {
        note(model, PREDICT_DIVERGED, winner);
    } else if (model->sync_active && !model->parameters.local_commit && !unchecked) {
        note(model, PREDICT_SYNCHRONOUS, winner);
    } else if (winner->lagging) {
        note(model, PREDICT_SWITCHOVER_IGNORES_LAG, winner);
    } else if (winner->follows == PATRONI_NO && winner->position < model->position) {
        note(model, PREDICT_CANDIDATE_BEHIND, winner);
    } else {
        note(model, PREDICT_ASYNCHRONOUS, winner);
    }
}

/* Returns true if the request in the key "failover" decides the race. It lets a member without its
 * watchdog take the lock. That member deletes the request and steps down, and a normal race
 * follows.
 */
static bool race_follows_request(const struct model *model)
{
    bool deleted = false;

    for (const struct member *one = model->replicas; model->requested && one < model->end; one++) {
        if (race_enter(model, one, true) == PREDICT_CANDIDATE) {
            if (!one->watchdog_failed) {
                return true;
            }
            deleted = true;
        }
    }
    return model->requested && !deleted;
}

/* Notes that the promotion of `winner` would wait for its replay. A delay on purpose looks the
 * same, but a promotion ends it. Only a conflict that may never end is therefore a problem. */
static void predict_delay(const struct model *model, const struct member *winner)
{
    const struct patroni_member_history past =
        patroni_history_of(model->facts->history, winner->name);
    const struct patroni_parameters parameters =
        patroni_config_parameters(model->config, PATRONI_ROLE_REPLICA, winner->key->version);

    note(model, PREDICT_CANDIDATE_REPLAYING, winner);
    if (parameters.endless_delay && !parameters.apply_delay &&
        is_lasting(model, past.waiting.seen_ms)) {
        note(model, PREDICT_REPLAY_BLOCKED, winner);
    }
}

/* Returns true if a replica with this result of race_enter may or may not win. */
static bool may_win(enum predict_reason reason)
{
    return reason == PREDICT_REPLICA_SILENT || reason == PREDICT_NEGATIVE_LAG_LIMIT;
}

void patroni_race(const struct model *model)
{
    const bool requested = race_follows_request(model);
    enum predict_reason obstacle = PREDICT_NO_REPLICA;
    const struct member *closest = NULL; /* the replica that comes closest to winning */
    const struct member *gone = NULL;    /* a member of which only the instance is left */

    for (const struct member *replica = model->replicas; replica < model->end; replica++) {
        const enum predict_reason reason = race_enter(model, replica, requested);

        if (replica->follows == PATRONI_MAYBE) {
            note(model, PREDICT_CONNECTING, replica);
        }
        if (reason == PREDICT_UNCLEAR_SETTING || reason == PREDICT_UNCLEAR_MEMBER) {
            return; /* That reason has been noted, and no replica is a candidate. */
        }
        if (reason < obstacle) {
            obstacle = reason;
            closest = replica;
        }
        if (reason == PREDICT_NO_REPLICA) {
            gone = replica;
        } else if (may_win(reason)) {
            predict_loss(model, replica);
        } else if (reason == PREDICT_CANDIDATE && !replica->watchdog_failed) {
            note(model, PREDICT_CANDIDATE, replica);
            model->out->could_win[replica->report - model->facts->reports] = !model->paused;
            predict_loss(model, replica);
            if (replica->blocked) {
                predict_delay(model, replica);
            }
            if (replica->follows == PATRONI_UNKNOWN || model->position == 0 ||
                model->config->text.size == 0) {
                note(model, PREDICT_UNREPORTED, replica);
            }
        }
    }
    const bool blocked = !model->out->applies[PREDICT_CANDIDATE];

    if (blocked && closest == NULL && !model->facts->replicated) {
        const bool reported = model->leader.key->text.size > 0;

        note(model, reported ? PREDICT_SINGLE_MEMBER : PREDICT_UNREPORTED, NULL);
    } else if (blocked && obstacle == PREDICT_NOFAILOVER && gone != NULL) {
        note(model, PREDICT_REPLICA_DOWN, gone);
    } else if (blocked) {
        note(model, obstacle, closest);
    }
    if (model->paused) {
        note(model, PREDICT_PAUSED, NULL);
    }
    if (model->paused || (blocked && !may_win(obstacle))) {
        note(model, PREDICT_NO_FAILOVER, NULL);
    }
}
