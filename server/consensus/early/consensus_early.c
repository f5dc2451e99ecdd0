/* Turns the probers' reports into commands: one that updates a cluster's record, and one that ends
 * its primary's session. early_decision.c has the rules. */

#include "server/consensus/early/consensus_early.h"

#include <stdio.h>

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/consensus_internal.h"
#include "server/consensus/consensus_session.h"
#include "server/consensus/early/consensus_probe.h"
#include "server/state/patroni/patroni_timing.h"

#define EARLY_LOG "agent.server.early_failover"

enum { EARLY_RETRY_MS = 1000, NAME_BYTES = EARLY_NAME_BYTES_MAX + 1 };

/* The evidence about one cluster, with the names of its probers. */
struct named_evidence {
    struct early_evidence evidence;
    char names[EARLY_PROBERS_MAX][NAME_BYTES];
};

static bool early_may_be_logged(const struct consensus *consensus)
{
    const struct consensus_early *early = &consensus->early;

    return early->term == consensus->term &&
           (early->proposals > 0 || early->ending_index > consensus->apply.index);
}

bool consensus_early_is_ending(const struct consensus *consensus, const struct uuid *session)
{
    for (size_t i = 0; i < consensus->early.ending_count; i++) {
        if (uuid_equal(&consensus->early.ending[i], session)) {
            return early_may_be_logged(consensus);
        }
    }
    return false;
}

static void early_on_proposed(void *context, enum consensus_error error,
                              const struct command_result *result)
{
    struct consensus *consensus = context;
    struct consensus_early *early = &consensus->early;

    assert(early->proposals > 0);
    early->proposals--;
    if (error != CONSENSUS_OK || !result->ok) {
        early->next_ms = consensus_now_ms(consensus) + EARLY_RETRY_MS;
    }
    /* A command that has timed out may still be committed. One that was refused during a disk stall
     * is not in the log. */
    if (error != CONSENSUS_OK && error != CONSENSUS_EDISK && error != CONSENSUS_EQUORUMDISK &&
        !consensus->stopping) {
        early->ending_index = raft_last_index(consensus->raft);
    }
}

/* --- gathering the evidence --- */

static void early_server_name(const struct consensus *consensus, raft_id id, char name[NAME_BYTES])
{
    name[0] = '\0';
    (void)consensus_server_name(consensus, id, name, NAME_BYTES);
}

/* Returns the phase that the servers' settings permit: EARLY_PHASE_IDLE if they allow the rule.
 * Otherwise writes the name of the server that is responsible to `name`. A server that is silent
 * leaves the cluster's `record` as it is. */
static enum early_phase early_permitted_phase(const struct consensus *consensus,
                                              const struct early_record *record,
                                              char name[NAME_BYTES])
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    raft_id silent = 0;

    for (size_t i = 0; i < configuration->count; i++) {
        const raft_id id = configuration->servers[i].id;
        const struct consensus_probe_setting own = {.allows =
                                                        consensus->options.allow_early_failover};
        const struct consensus_probe_setting *setting =
            id == consensus->id ? &own : consensus_probe_setting_of(consensus, id);

        if (setting != NULL && !setting->allows) {
            early_server_name(consensus, id, name);
            return EARLY_PHASE_FORBIDDEN;
        }
        silent = setting == NULL ? id : silent;
    }
    if (silent == 0 || early_is_allowed(record->phase)) {
        return EARLY_PHASE_IDLE;
    }
    if (record->phase == EARLY_PHASE_FORBIDDEN) {
        (void)slice_copy_text(record->detail, name, NAME_BYTES);
        return EARLY_PHASE_FORBIDDEN;
    }
    early_server_name(consensus, silent, name);
    return EARLY_PHASE_ASKING;
}

static void early_gather(struct consensus *consensus, struct store_txn *txn,
                         const struct consensus_probed *cluster, const struct early_record *record,
                         struct named_evidence *out)
{
    const struct raft_configuration *configuration = raft_configuration(consensus->raft);
    const struct early_plan *plan = &cluster->plan;
    const struct session_renewal *last =
        session_timers_last_renewal(consensus->sessions.timers, &plan->session);
    const uint64_t now_ms = consensus_now_ms(consensus);
    struct early_evidence *evidence = &out->evidence;

    *evidence = (struct early_evidence){
        .armed = record->phase == EARLY_PHASE_ARMED && record->target_id == plan->target.id,
        .delay_ms = plan->delay_ms,
        .leading_ms = duration_since_ms(consensus->early.since_ms, now_ms),
        .alive_ago_ms = consensus_probe_view(consensus, cluster, consensus->id).alive_ago_ms};
    if (last != NULL && duration_since_ms(last->at_ms, now_ms) < evidence->alive_ago_ms) {
        evidence->alive_ago_ms = (uint32_t)duration_since_ms(last->at_ms, now_ms);
    }
    if (consensus_probe_awaits_primary(consensus, txn, plan, record)) {
        evidence->awaited = true;
        evidence->absent = consensus_agent_is_silent(consensus, slice_from_text(plan->holder_node));
        evidence->standbys_restarted = plan->restart_index > consensus->rebuild.last_index;
        evidence->demotion_ms = patroni_timing_find(txn, cluster->leader_key).demotion_ms;
    }
    for (size_t i = 0; i < configuration->count; i++, evidence->count++) {
        const struct raft_server *server = &configuration->servers[i];

        evidence->probers[i].report = consensus_probe_view(consensus, cluster, server->id);
        evidence->probers[i].role = server->voter ? EARLY_ROLE_VOTER : EARLY_ROLE_NONVOTER;
        early_server_name(consensus, server->id, out->names[i]);
    }
    for (size_t i = 0; i < plan->standby_count; i++, evidence->count++) {
        struct early_prober *prober = &evidence->probers[evidence->count];

        prober->report = consensus_probe_view(consensus, cluster,
                                              early_prober_of(slice_from_text(plan->standbys[i])));
        prober->role = EARLY_ROLE_STANDBY;
        memcpy(out->names[evidence->count], plan->standbys[i], sizeof(plan->standbys[i]));
    }
}

/* --- proposing --- */

static void early_propose(struct consensus *consensus, const struct journal_entry *origin)
{
    if (!consensus->command.failed) {
        consensus->early.proposals++;
        consensus_propose_journaled(consensus, buffer_slice(&consensus->command), origin,
                                    early_on_proposed, consensus);
    }
}

static void early_propose_record(struct consensus *consensus, const struct early_record *before,
                                 const struct early_record *after)
{
    if (before->phase == after->phase && before->target_id == after->target_id &&
        slice_equal(before->detail, after->detail)) {
        return;
    }
    if ((before->phase == EARLY_PHASE_ARMED) != (after->phase == EARLY_PHASE_ARMED)) {
        log_write(LOG_INFO, EARLY_LOG, "early failover is %s: key=\"%.*s\"",
                  after->phase == EARLY_PHASE_ARMED ? "armed" : "no longer armed",
                  (int)after->leader_key.size, after->leader_key.data);
    }
    buffer_clear(&consensus->command);
    command_encode_early_record(&consensus->command, after);
    early_propose(consensus, &(struct journal_entry){0});
}

/* Appends the comma-separated names of the probers that have confirmed the failure. */
static void early_put_reporters(struct buffer *out, const struct named_evidence *gathered)
{
    const struct early_evidence *evidence = &gathered->evidence;

    for (size_t i = 0; i < evidence->count; i++) {
        bool skip = !early_prober_confirms(evidence, &evidence->probers[i]);

        for (size_t earlier = 0; earlier < i; earlier++) {
            skip |= strcmp(gathered->names[earlier], gathered->names[i]) == 0;
        }
        if (!skip) {
            buffer_printf(out, "%s%s", out->size > 0 ? ", " : "", gathered->names[i]);
        }
    }
}

/* Returns the end of the journal's sentence about the probes. */
static const char *early_occasion(const struct early_evidence *evidence)
{
    if (early_follows_power_cut(evidence)) {
        return " after all servers and the standby had restarted";
    }
    return evidence->awaited ? " after all servers had restarted" : "";
}

static void early_propose_end(struct consensus *consensus, const struct consensus_probed *cluster,
                              const struct named_evidence *gathered, const char *standby)
{
    const struct early_plan *plan = &cluster->plan;
    struct journal_entry origin = consensus_session_journal_origin(
        consensus, session_timers_last_renewal(consensus->sessions.timers, &plan->session));
    struct buffer reporters = {0};
    char detail[PRIMARY_ADDRESS_BYTES_MAX + 128];

    early_put_reporters(&reporters, gathered);
    (void)snprintf(
        detail, sizeof(detail), "ports %u and %u of %s accepted no connection for %g s%s",
        plan->target.ports[0], plan->target.ports[1], plan->target.host,
        early_delay_ms(&gathered->evidence) / 1000.0, early_occasion(&gathered->evidence));
    origin.cause = JOURNAL_EARLY_FAILOVER;
    origin.text[JOURNAL_DETAIL] = slice_from_text(detail);
    origin.text[JOURNAL_REPORTERS] = buffer_slice(&reporters);
    log_write(LOG_WARN, EARLY_LOG,
              "ending the primary's session early, because %s: key=\"%.*s\" probers=\"%.*s\"",
              detail, (int)cluster->leader_key.size, cluster->leader_key.data,
              (int)origin.text[JOURNAL_REPORTERS].size, origin.text[JOURNAL_REPORTERS].data);
    buffer_clear(&consensus->command);
    command_encode_early_end(&consensus->command,
                             &(struct early_end){.leader_key = cluster->leader_key,
                                                 .term = consensus->term,
                                                 .target_id = plan->target.id,
                                                 .written_index = plan->written_index,
                                                 .delay_ms = plan->delay_ms,
                                                 .standby = slice_from_text(standby)});
    assert(consensus->early.ending_count < EARLY_CLUSTERS_MAX);
    consensus->early.ending[consensus->early.ending_count++] = plan->session;
    early_propose(consensus, &origin);
    buffer_deinit(&reporters);
}

/* Returns true if the state still permits the end. The command tests this again, but a command that
 * is bound to fail would delay renewals and log a false alarm. */
static bool early_end_is_possible(struct store_txn *txn, const struct consensus_probed *cluster)
{
    struct early_plan plan;

    early_inspect(txn, cluster->leader_key, &plan);
    return store_ok(txn) && plan.reason == EARLY_READY &&
           plan.target.id == cluster->plan.target.id &&
           plan.written_index == cluster->plan.written_index;
}

static void early_evaluate(struct consensus *consensus, struct store_txn *txn,
                           const struct consensus_probed *cluster)
{
    const struct early_record before = early_record_get(txn, cluster->leader_key);
    struct early_record after = {.leader_key = cluster->leader_key, .detail = SLICE_EMPTY};
    char name[NAME_BYTES] = "";
    struct named_evidence gathered;

    if (!store_ok(txn) || cluster->unread) {
        return;
    }
    if (cluster->plan.delay_ms > 0) {
        after.phase = early_permitted_phase(consensus, &before, name);
        after.detail = slice_from_text(name);
    }
    if (after.phase == EARLY_PHASE_IDLE && cluster->retaken_until_ms != 0) {
        after.phase = EARLY_PHASE_RETAKEN;
    } else if (after.phase == EARLY_PHASE_IDLE && cluster->probe != NULL) {
        early_gather(consensus, txn, cluster, &before, &gathered);
        const struct early_decision decision = early_decide(&gathered.evidence);
        const char *prober = gathered.names[decision.prober];

        if (decision.ends && early_end_is_possible(txn, cluster)) {
            early_propose_end(consensus, cluster, &gathered, prober);
        }
        after.phase = decision.phase;
        after.target_id = cluster->plan.target.id;
        after.detail = decision.phase == EARLY_PHASE_ARMED ? SLICE_EMPTY : slice_from_text(prober);
    }
    if (store_ok(txn)) {
        early_propose_record(consensus, &before, &after);
    }
}

void consensus_early_sweep(struct consensus *consensus)
{
    struct consensus_early *early = &consensus->early;
    const struct consensus_probed *cluster;
    struct store_txn txn;

    if (consensus->probes.count == 0 || !consensus_leader_is_ready(consensus)) {
        return;
    }
    const uint64_t now_ms = consensus_clock_ms(consensus);

    if (early->term != consensus->term) {
        early->ending_index = early->ending_count = 0; /* The command is valid in one term only. */
        early->term = consensus->term;
    }
    /* Renewals may have been waiting while this server was paused or could not apply entries. */
    if (early->leadership != consensus->leadership || consensus->sessions.outdated ||
        consensus->apply.stalled ||
        duration_since_ms(early->tick_ms, now_ms) > CONSENSUS_PAUSE_MS) {
        early->leadership = consensus->leadership;
        early->since_ms = now_ms;
    }
    early->tick_ms = now_ms;
    if (early_may_be_logged(consensus) || now_ms < early->next_ms) {
        return;
    }
    early->ending_count = 0;
    store_read_begin(consensus->store, &txn);
    TAILQ_FOREACH(cluster, &consensus->probes.clusters, entry)
    {
        early_evaluate(consensus, &txn, cluster);
    }
    store_read_abort(&txn); /* early_evaluate has asked it. The next sweep tries again. */
}
