/* Applies Patroni's rules to what the servers know about a cluster. The first part decides whether
 * each replica follows the leader. The second counts the standbys that commits wait for.
 * patroni_race.c then runs the leader race. Functions that comments name are in Patroni's ha.py. */

#include "server/base/cidr.h"
#include "server/diagnostics/patroni/patroni_model.h"
#include "server/diagnostics/patroni/patroni_scan.h"
#include "server/state/patroni/patroni.h"

enum {
    /* The leader's check, which runs every 5 s, lists a new replica within this time. */
    CONNECT_MS = 8000,
    /* Patroni reads its position before it renews its session, so only a renewal that comes this
     * much after an event shows that the position was read after it. */
    RENEWAL_SLACK_MS = 2000,
    RENEWAL_POLL_MS = 1000, /* Renewals do not notify the index. */
};

/* Makes the prediction expire soon, because the renewal of a session would change it. */
static void expect_renewal(const struct model *model)
{
    patroni_expire_at(model->facts->now_ms + RENEWAL_POLL_MS, &model->out->expires_ms);
}

/* --- members --- */

static bool report_is_unclear(const struct patroni_member_facts *report)
{
    const struct patroni_report *key = &report->key, *body = &report->body;

    if (body->state_name.size > 0 && body->state == PATRONI_PG_UNKNOWN) {
        return true;
    }
    return key->text.size > 0 && !key->malformed &&
           (key->role == PATRONI_ROLE_UNKNOWN || key->state == PATRONI_PG_UNKNOWN ||
            key->nofailover == TRISTATE_UNCLEAR || key->nosync == TRISTATE_UNCLEAR);
}

static struct member member_read(const struct patroni_member_facts *report)
{
    return (struct member){.report = report,
                           .key = &report->key,
                           .name = report->name,
                           .position = report->key.position,
                           .running = report->contact == PATRONI_RESPONDS &&
                                      patroni_report_replicates(&report->key),
                           .unclear = report_is_unclear(report),
                           .nofailover = report->key.nofailover == TRISTATE_YES,
                           .watchdog_failed = report->body.watchdog_failed};
}

/* Returns true if the member's key says that it runs as a replica, and its failed check does not
 * refute that. A member needs no REST API of its own to stream, or to win the leader race. A
 * refused connection counts only until the member renews its session, which shows that Patroni
 * runs. */
static bool member_is_silent(const struct model *model, const struct member *member)
{
    const struct patroni_member_facts *report = member->report;
    const uint64_t down_ms = patroni_history_of(model->facts->history, member->name).down_ms;

    if (report->contact == PATRONI_RESPONDS || !patroni_report_replicates(&report->key)) {
        return false;
    }
    if (report->contact == PATRONI_SILENT) {
        return true;
    }
    expect_renewal(model);
    return down_ms != 0 && report->renewed_ms > down_ms + RENEWAL_SLACK_MS;
}

/* Adds the member's state to the history, and completes it with what the history then shows. */
static void member_observe(const struct model *model, struct member *member)
{
    const struct patroni_facts *facts = model->facts;
    struct patroni_observation seen = {0};

    if (facts->history == NULL) {
        return;
    }
    if (member->running) {
        seen = patroni_replay_of(member->report);
        /* Patroni omits the position if it cannot query PostgreSQL, but may still say "running". */
        seen.down = member->key->version != 0 && member->position == 0;
    } else if (member->key->state != PATRONI_PG_UNKNOWN &&
               !slice_equal(member->name, facts->holder)) {
        const enum patroni_pg_state state = member->key->state;

        seen.down = state != PATRONI_PG_CLONING && state != PATRONI_PG_RESTARTING;
        seen.halted = state != PATRONI_PG_RUNNING && state != PATRONI_PG_STOPPING &&
                      state != PATRONI_PG_STOPPED;
    }
    seen.wall_ms = facts->wall_ms;
    patroni_history_observe(facts->history, member->name, &seen, facts->now_ms);
    member->blocked = patroni_history_of(facts->history, member->name).blocked;
}

/* Returns true if the replica is more than `bytes` behind a position that the leader reported a
 * whole cycle ago, or before the Raft index `index`. The members report at different times, so any
 * later position of a busy leader would make a healthy replica appear to be behind. */
static bool replica_is_behind(const struct model *model, const struct member *replica,
                              uint64_t bytes, uint64_t index)
{
    const struct patroni_history *history = model->facts->history;

    for (size_t i = 0; history != NULL && i < PATRONI_HISTORY_POSITIONS; i++) {
        const struct patroni_position *one = &history->positions[i];

        if (one->bytes > replica->position && one->bytes - replica->position > bytes &&
            (one->index < index || !is_recent(model, one->seen_ms, model->cycle_ms))) {
            return true;
        }
    }
    return false;
}

/* Returns true if the replica does not stream, or has not shown that it is on the leader's
 * timeline. */
static bool replica_is_disconnected(const struct model *model, const struct member *replica)
{
    return replica->replication.disconnected ||
           (replica->key->timeline < model->leader.key->timeline &&
            !replica->replication.confirmed);
}

static enum patroni_outcome replica_follows(const struct model *model, const struct member *replica)
{
    const struct patroni_history *history = model->facts->history;

    if (model->leader.report == NULL || replica->position == 0) {
        return PATRONI_UNKNOWN;
    }
    if (!replica_is_disconnected(model, replica) && !replica_is_behind(model, replica, 0, 0)) {
        return PATRONI_YES;
    }
    if (is_recent(model, patroni_history_of(history, replica->name).changed_ms, CONNECT_MS) ||
        is_recent(model, patroni_history_of(history, model->leader.name).changed_ms,
                  model->cycle_ms)) {
        return PATRONI_MAYBE;
    }
    /* While the servers had no leader, the replica could not report that it has recovered. */
    if (replica->report->unconfirmed &&
        !(replica->replication.disconnected && replica->replication.listed == PATRONI_NO)) {
        expect_renewal(model);
        return PATRONI_MAYBE;
    }
    return PATRONI_NO;
}

/* Returns the name of the member nearest to the leader whose fault keeps WAL from a replica in a
 * cascade, or an empty slice. A replica follows the leader if its tag replicatefrom names no member
 * that has a key (_get_node_to_follow). */
static struct slice replica_find_upstream(const struct model *model, const struct member *replica)
{
    struct slice found = SLICE_EMPTY;
    const struct member *next = replica;

    /* The tags can form a cycle. */
    for (size_t i = 0; i < model->facts->count; i++) {
        next = replica_find(model, next->key->upstream);
        if (next == NULL || next == replica || next->key->text.size == 0 ||
            ((next->running || next->silent) && replica_follows(model, next) == PATRONI_YES)) {
            break;
        }
        found = next->name;
    }
    return found;
}

/* Returns true if the leader's key or its check suggests that it is not working. */
static bool leader_is_suspect(const struct model *model)
{
    const struct patroni_member_facts *leader = model->leader.report;

    return leader->contact != PATRONI_RESPONDS ||
           (leader->key.text.size > 0 && leader->key.state != PATRONI_PG_RUNNING);
}

/* Completes a running replica with its place in the WAL. */
static void replica_evaluate(const struct model *model, struct member *replica)
{
    const uint64_t limit = model->lag_bytes_max < 0 ? 0 : (uint64_t)model->lag_bytes_max;

    replica->follows = replica_follows(model, replica);
    if (replica->follows == PATRONI_YES || replica->follows == PATRONI_MAYBE) {
        replica->lagging = replica->follows == PATRONI_YES &&
                           replica_is_behind(model, replica, limit, replica->report->value_index);
        if (!replica->lagging) {
            replica->position = model->position;
        }
        return;
    }
    replica->lagging = replica->position > 0 && replica->position < model->position &&
                       model->position - replica->position > limit;
    if (replica->follows == PATRONI_UNKNOWN) {
        return;
    }
    replica->old_timeline = replica->key->timeline < model->leader.key->timeline;
    /* On the leader's timeline, it cannot be ahead of the replicas that still follow. */
    if (!replica->old_timeline && replica->position > model->position) {
        replica->position = model->position;
    }
    model->out->upstream[replica->report - model->facts->reports] =
        replica_find_upstream(model, replica);
    /* Healthy replicas also stop streaming when the leader dies. With the tag nostream, a replica
     * is meant to read the WAL archive instead. */
    if (!leader_is_suspect(model) &&
        (replica->key->replication_name.size == 0 || !replica->key->nostream)) {
        note(model, PREDICT_NOT_REPLICATING, replica);
    }
}

static enum patroni_outcome replica_streams(const struct member *replica)
{
    if (replica->follows == PATRONI_YES &&
        (replica->replication.listed == PATRONI_YES || replica->key->streaming)) {
        return PATRONI_YES;
    }
    if (replica->follows == PATRONI_NO && replica->replication.disconnected) {
        return PATRONI_NO;
    }
    return PATRONI_UNKNOWN;
}

/* Returns true if another host streams from the leader under the replica's name, as a standby
 * leader in a second datacenter may. One connection from an unexpected address is no evidence while
 * the replica has the leader's WAL, because NAT or a second interface gives the same picture. */
static bool replica_has_namesake(const struct model *model, const struct member *replica)
{
    struct slice rows = model->source.senders, address = SLICE_EMPTY, host;
    struct patroni_sender sender;
    uint32_t port;

    while (patroni_api_next_sender(&rows, &sender)) {
        if (sender.address.size > 0 && slice_equal_nocase(sender.name, replica->name)) {
            if (address.size > 0 && !slice_equal(address, sender.address)) {
                return true;
            }
            address = sender.address;
        }
    }
    return address.size > 0 && replica->follows == PATRONI_NO &&
           replica_is_behind(model, replica, 0, 0) &&
           patroni_member_endpoint(replica->key->text, &host, &port) &&
           cidr_of_address(host).ip_size > 0 && !slice_equal_nocase(host, address);
}

/* --- commits --- */

static bool has_renewed_since(const struct member *member, const struct patroni_position *position)
{
    return member->report->renewed_ms > position->seen_ms + RENEWAL_SLACK_MS;
}

/* Returns true if a replica that does not seem to follow has really stopped receiving WAL. Patroni
 * writes a key only when its value changes. An old value is therefore current only if its writer's
 * loop still runs, which the renewals of its session show. */
static bool replica_is_stalled(const struct model *model, const struct member *replica)
{
    const struct patroni_history *history = model->facts->history;
    const bool disconnected = replica_is_disconnected(model, replica);

    if (disconnected && replica->replication.listed == PATRONI_NO) {
        return true;
    }
    expect_renewal(model);
    if (disconnected && replica->report->silent_ms <= model->cycle_ms) {
        return true;
    }
    const uint64_t slot = patroni_status_slot(&model->facts->status, replica->name);

    for (size_t i = 0; history != NULL && i < PATRONI_HISTORY_POSITIONS; i++) {
        const struct patroni_position *one = &history->positions[i];

        if (one->bytes <= replica->position || one->bytes <= slot ||
            is_recent(model, one->seen_ms, model->cycle_ms)) {
            continue;
        }
        /* Unless this is the latest position, the leader has written the slot again since. */
        if (has_renewed_since(replica, one) ||
            (slot > 0 && (i > 0 || has_renewed_since(&model->leader, one)))) {
            return true;
        }
    }
    return false;
}

/* Returns true if Patroni 5 could make the replica a synchronous standby (current_state in
 * postgresql/sync.py). */
static bool replica_is_eligible(const struct model *model, const struct member *replica)
{
    const struct slice site = replica->key->site_json, home = model->leader.key->site_json;

    if (replica->key->state != PATRONI_PG_RUNNING || replica->key->nosync == TRISTATE_YES) {
        return false;
    }
    if (home.size == 0) {
        return true;
    }
    if (site.size == 0) {
        return !model->config->sync_needs_site;
    }
    return !(slice_equal(site, home) ? model->config->sync_remote_only
                                     : model->config->sync_local_only);
}

static enum patroni_outcome replica_acknowledges(const struct model *model,
                                                 const struct member *replica)
{
    const enum patroni_outcome listed = replica->replication.listed;

    if (replica->follows == PATRONI_MAYBE || replica->unclear) {
        return PATRONI_UNKNOWN;
    }
    /* If strict mode finds no standby, Patroni 5 keeps the last ones, or names a placeholder that
     * matches none. Earlier releases name "*", which includes a nosync replica. Builds from between
     * the two report 4.1.3 or later, and only the leader's check tells them apart. */
    if (model->mode != PATRONI_SYNC_OFF && runs_patroni_5(&model->leader)) {
        if (!replica->synchronous && !replica_is_eligible(model, replica)) {
            return PATRONI_NO;
        }
    } else if (replica->key->nosync == TRISTATE_YES && replica->running &&
               model->mode != PATRONI_SYNC_OFF &&
               model->leader.key->version >= PATRONI_VERSION(4, 1, 3)) {
        if (replica->replication.sync_state == PATRONI_SENDER_ASYNC) {
            return PATRONI_NO;
        }
        if (listed == PATRONI_UNKNOWN && replica->follows == PATRONI_YES) {
            return PATRONI_UNKNOWN;
        }
    }
    /* PostgreSQL ignores a potential standby while one of higher priority is connected. */
    if (replica->replication.sync_state == PATRONI_SENDER_POTENTIAL ||
        (listed == PATRONI_NO && replica->key->cascading && !replica->synchronous)) {
        return PATRONI_NO;
    }
    if (replica->follows == PATRONI_NO && !replica_is_stalled(model, replica)) {
        return PATRONI_MAYBE;
    }
    /* Only the leader's check shows whether a replica in a cascade streams from the leader. */
    if (replica->follows == PATRONI_YES && replica->key->cascading && !replica->synchronous &&
        listed == PATRONI_UNKNOWN) {
        return PATRONI_UNKNOWN;
    }
    if (replica->running) {
        return replica->follows;
    }
    /* PostgreSQL can stream without its Patroni, but the leader also lists a dead host until
     * wal_sender_timeout has passed. */
    if (listed == PATRONI_YES && replica->report->contact != PATRONI_SILENT) {
        return PATRONI_YES;
    }
    if (listed == PATRONI_YES || (listed == PATRONI_UNKNOWN && replica->key->text.size > 0 &&
                                  replica->report->contact != PATRONI_RESPONDS)) {
        return PATRONI_MAYBE;
    }
    return PATRONI_NO;
}

/* Notes `reason` if fewer than `needed` of the standbys in `names` acknowledge commits. */
static void require_standbys(const struct model *model, struct slice names, int64_t needed,
                             enum predict_reason reason)
{
    int64_t counts[PATRONI_OUTCOMES] = {0};
    struct patroni_sender sender;
    const struct member *blocked = NULL, *missing = NULL;
    int64_t blocked_count = 0; /* These are among counts[PATRONI_YES]. */

    for (const struct member *replica = model->replicas; replica < model->end; replica++) {
        if (!patroni_standbys_match(names, replica->name)) {
            continue;
        }
        const enum patroni_outcome acknowledges = replica_acknowledges(model, replica);

        counts[acknowledges]++;
        if (missing == NULL && (acknowledges == PATRONI_NO || acknowledges == PATRONI_MAYBE)) {
            missing = replica;
        }
        if (acknowledges == PATRONI_YES && replica->blocked && model->parameters.remote_apply) {
            blocked = replica;
            blocked_count++;
        }
    }
    /* A standby such as pg_receivewal is not a member. */
    for (struct slice rows = model->source.senders; patroni_api_next_sender(&rows, &sender);) {
        counts[PATRONI_YES] += sender.sync_state == PATRONI_SENDER_SYNC &&
                               replica_find(model, sender.name) == NULL &&
                               patroni_standbys_match(names, sender.name);
    }
    /* Healthy standbys also stop streaming when the primary dies, so they must not be blamed. */
    if (model->leader.report->contact != PATRONI_RESPONDS) {
        reason = PREDICT_REPLICATION_LOST;
    }
    needed -= counts[PATRONI_YES];
    if (needed > counts[PATRONI_UNKNOWN] + counts[PATRONI_MAYBE]) {
        note(model, reason, missing);
    } else if (needed + blocked_count > counts[PATRONI_UNKNOWN] + counts[PATRONI_MAYBE]) {
        note(model, PREDICT_REMOTE_APPLY, blocked);
    } else if (needed + blocked_count > counts[PATRONI_UNKNOWN]) {
        note(model, PREDICT_STANDBY_UNREACHABLE, missing);
    } else if (needed + blocked_count > 0) {
        note(model, PREDICT_COMMITS_UNREPORTED, NULL);
    }
}

static void predict_waiting(const struct model *model)
{
    struct slice names = model->standby_names, name;
    int64_t needed = -model->quorum;

    /* Patroni 3 takes the mode "quorum" for off, but still makes PostgreSQL wait in strict mode. */
    if (model->config->strict == TRISTATE_YES && model->config->sync_mode != PATRONI_SYNC_OFF) {
        require_standbys(model, SLICE_LITERAL("*"), 1, PREDICT_STRICT_MODE);
    }
    if (model->mode == PATRONI_SYNC_OFF) {
        needed = patroni_standbys_take_count(&names);
        require_standbys(model, names, needed, PREDICT_STANDBY_NAMES);
        return;
    }
    for (names = model->standbys; patroni_standby_next(&names, &name);) {
        needed++;
    }
    if (!model->out->applies[PREDICT_STRICT_MODE]) {
        require_standbys(model, model->standbys, needed, PREDICT_STANDBY_LOST);
    }
}

static void predict_commits(const struct model *model)
{
    const struct patroni_member_facts *leader = model->leader.report;
    const struct patroni_report *key = model->leader.key;

    if (model->standby_cluster) {
        note(model, PREDICT_STANDBY_CLUSTER, NULL);
    } else if (model->facts->holder.size == 0) {
        note(model, PREDICT_UNLOCKED, NULL);
    } else if (leader == NULL || key->state == PATRONI_PG_UNKNOWN) {
        note(model, PREDICT_COMMITS_UNREPORTED, NULL);
    } else if (key->state != PATRONI_PG_RUNNING ||
               (leader->body_index > leader->value_index &&
                patroni_body_contact(&leader->body) == PATRONI_DOWN)) {
        /* The holder's check passes whatever the state of its PostgreSQL. */
        note(model, PREDICT_PRIMARY_DOWN, NULL);
    } else if ((key->role == PATRONI_ROLE_PROMOTED ||
                (key->role == PATRONI_ROLE_REPLICA && leader->body.text.size > 0)) &&
               leader->body.write_position == 0) {
        /* A holder in a crash loop alternates between these roles. */
        note(model, PREDICT_PROMOTING, NULL);
    } else {
        if (leader->contact != PATRONI_RESPONDS) {
            note(model, PREDICT_PRIMARY_UNREACHABLE, NULL);
        }
        if (key->role != PATRONI_ROLE_PRIMARY || model->config->text.size == 0) {
            note(model, PREDICT_COMMITS_UNREPORTED, NULL);
        } else if (model->parameters.read_only) {
            note(model, PREDICT_READ_ONLY, NULL);
        } else if (!model->parameters.local_commit && !model->parameters.unclear &&
                   !model->unclear_modes) {
            predict_waiting(model);
        }
        note(model, PREDICT_NO_OBSTACLE, NULL);
    }
}

/* --- the whole cluster --- */

static void predict_warnings(const struct model *model)
{
    const struct member *leader = &model->leader;

    if (model->facts->excused) {
        note(model, PREDICT_API_SILENT, leader);
    }
    for (const struct member *replica = model->replicas; replica < model->end; replica++) {
        if (model->sync_active && replica->synchronous && replica_has_namesake(model, replica)) {
            note(model, PREDICT_AMBIGUOUS_STANDBY, replica);
        }
        if (!is_lasting(model, patroni_history_of(model->facts->history, replica->name).down_ms)) {
            continue;
        }
        if (replica->silent && !model->out->applies[PREDICT_REPLICA_SILENT]) {
            note(model, PREDICT_API_SILENT, replica);
        } else if (!replica->silent && !model->out->applies[PREDICT_REPLICA_DOWN]) {
            note(model, PREDICT_MEMBER_DOWN, replica);
        }
    }
    if (model->mode != PATRONI_SYNC_OFF && !model->unclear_modes &&
        model->parameters.local_commit) {
        note(model, PREDICT_LOCAL_COMMIT, NULL);
    }
    if (model->scheduled && model->candidate.size > 0 &&
        !competes(replica_find(model, model->candidate))) {
        note(model, PREDICT_CANDIDATE_GONE, NULL);
    }
    if (model->facts->contradicted) {
        note(model, PREDICT_CONTRADICTED, NULL);
    }
    if (model->facts->unconfirmed.size > 0) {
        note(model, PREDICT_UNCONFIRMED, &(struct member){.name = model->facts->unconfirmed});
        expect_renewal(model);
    }
    if (model->facts->vanished.size > 0) {
        note(model, PREDICT_MEMBER_LOST, &(struct member){.name = model->facts->vanished});
    }
    if (model->facts->lost.size > 0) {
        note(model, PREDICT_REGISTRATION_LOST, &(struct member){.name = model->facts->lost});
    }
    if (leader->nofailover && model->config->has_slots) {
        note(model, PREDICT_SLOTS_DROPPED, NULL);
    }
    if (model->standby_cluster && leader->key->version >= PATRONI_VERSION(3, 0, 4) &&
        model->config->has_source_host && !leader->key->streaming &&
        !is_recent(model, patroni_history_of(model->facts->history, leader->name).changed_ms,
                   model->cycle_ms)) {
        note(model, PREDICT_SOURCE_LOST, leader);
    }
}

static bool has_member_elsewhere(const struct patroni_facts *facts, struct slice node)
{
    for (size_t i = 0; i < facts->count; i++) {
        if (facts->reports[i].key.text.size > 0 &&
            !slice_equal_nocase(facts->reports[i].node, node)) {
            return true;
        }
    }
    return false;
}

static void model_read_members(struct model *model)
{
    const struct patroni_facts *facts = model->facts;

    for (size_t i = 0; i < facts->count; i++) {
        struct member member = member_read(&facts->reports[i]);

        if (patroni_is_duplicate(facts, member.name, &model->out->expires_ms)) {
            note(model, PREDICT_DUPLICATE_MEMBER, &member);
        }
        if (member.unclear) {
            note(model, PREDICT_UNCLEAR_MEMBER, &member);
        }
        if (member.key->version >= PATRONI_VERSION(6, 0, 0)) {
            note(model, PREDICT_NEWER_RELEASE, &member);
        }
        if (member.report->token_expires) {
            note(model, PREDICT_TOKEN_EXPIRING, &member);
        }
        if (member.report->api_on_loopback && has_member_elsewhere(facts, member.report->node)) {
            note(model, PREDICT_API_ON_LOOPBACK, &member);
        }
        member_observe(model, &member);
        member.silent = member_is_silent(model, &member);
        member.synchronous = patroni_standbys_match(model->standbys, member.name);
        if (slice_equal(member.name, facts->holder)) {
            model->leader = member;
        } else {
            member.replication = patroni_replication_of(member.report, &model->source);
            *model->end++ = member;
        }
    }
}

/* Reads the settings as the leader's version of Patroni does (global_config.py). */
static void model_read_settings(struct model *model)
{
    const struct patroni_facts *facts = model->facts;
    const struct patroni_config *config = model->config;
    const uint64_t version = model->leader.key->version;
    const char *unclear = patroni_config_unclear(config, patroni_facts_version(facts));

    if (unclear != NULL) {
        note(model, PREDICT_UNCLEAR_SETTING, &(struct member){.name = slice_from_text(unclear)});
    }
    model->unclear_modes = patroni_config_modes_are_unclear(config, patroni_facts_version(facts));
    model->cycle_ms = patroni_cycle_ms(facts);
    model->paused = config->paused == TRISTATE_YES;
    /* Patroni does not demote the primary of a paused cluster. */
    model->standby_cluster =
        config->standby == TRISTATE_YES &&
        !(model->paused && patroni_member_writes(model->leader.key->text, false));
    model->mode = config->sync_mode;
    if ((model->standby_cluster && !patroni_predates(version, PATRONI_VERSION(3, 1, 0))) ||
        (model->mode == PATRONI_SYNC_QUORUM &&
         patroni_predates(version, PATRONI_VERSION(4, 0, 0)))) {
        model->mode = PATRONI_SYNC_OFF;
    }
    model->sync_active = model->mode != PATRONI_SYNC_OFF && facts->sync.active;
    model->quorum = facts->sync.quorum;
    model->check_timeline = config->check_timeline == TRISTATE_YES && !model->standby_cluster;
    model->lag_bytes_max = config->text.size > 0 ? config->lag_bytes_max : INT64_MAX;
    model->position = facts->status.position;
    model->requested = model->candidate.size > 0 || facts->failover.switchover ||
                       facts->failover.site_json.size > 0;
    model->scheduled = facts->failover.scheduled_at.size > 0;
}

void patroni_predict(const struct patroni_facts *facts, struct prediction *out)
{
    static const struct patroni_report no_key;
    struct member replicas[PATRONI_MEMBERS_MAX];
    struct model model = {.facts = facts,
                          .config = &facts->config,
                          .out = out,
                          .leader = {.key = &no_key},
                          .replicas = replicas,
                          .end = replicas};
    struct buffer standbys = {0}, names = {0}, candidate = {0};

    *out = (struct prediction){0};
    if (facts->outdated) {
        note(&model, PREDICT_OUTDATED, NULL);
        return;
    }
    if (facts->hidden || facts->too_large) {
        note(&model, facts->hidden ? PREDICT_HIDDEN : PREDICT_MALFORMED, NULL);
        return;
    }
    if (patroni_facts_are_malformed(facts)) {
        note(&model, PREDICT_MALFORMED, NULL);
    }
    model.source = patroni_source_of(facts);
    model.parameters =
        patroni_config_parameters(model.config, PATRONI_ROLE_PRIMARY, patroni_facts_version(facts));
    model.standbys = patroni_unescape(facts->sync.standbys_escaped, &standbys);
    model.candidate = patroni_unescape(facts->failover.candidate_escaped, &candidate);
    model.standby_names = patroni_unescape(model.parameters.standby_names_escaped, &names);
    model_read_members(&model);
    if (!out->applies[PREDICT_MALFORMED] && !out->applies[PREDICT_DUPLICATE_MEMBER]) {
        model_read_settings(&model);
        for (struct member *replica = replicas; replica < model.end; replica++) {
            if (replica->running) {
                replica_evaluate(&model, replica);
                out->detached[replica->report - facts->reports] = replica->follows == PATRONI_NO;
                out->streams[replica->report - facts->reports] = replica_streams(replica);
            }
        }
        predict_commits(&model);
        patroni_race(&model);
        predict_warnings(&model);
    }
    buffer_deinit(&standbys);
    buffer_deinit(&names);
    buffer_deinit(&candidate);
}
