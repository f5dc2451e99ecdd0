/* Reverts the disks of any servers at any time, between crashes and partitions. A revert can lose
 * committed entries. Two histories then exist, and sim_check.c no longer compares the servers with
 * sim.committed. Election safety and log matching must still hold, and so must these rules:
 *
 * - Two servers that call themselves fit have one history, once the network has been whole for a
 *   few election timeouts.
 * - No write is lost if a voter that has it could campaign, and was reachable throughout the wait
 *   of the reverted servers and the election.
 * - No server rejects a leader or gives up its log unless a write was lost.
 * - After a single revert, all servers end with one history and no operator has to act.
 *
 * sim_rivals.c has the rules for the time while two histories exist.
 *
 * An only voter gets four election timeouts to hear that another server has become fit. A site
 * that began with one voter need not recover by itself if it has lost a write, or if one of only
 * two voters is catching up. The network and the disks are quick, because the rules for a start
 * expire. */

#include <inttypes.h>
#include <string.h>

#include "tests/sim/sim.h"

enum {
    /* These times are in election timeouts. The first is the time to report a position, and for a
     * deposed leader's followers to notice. */
    REVERT_CONTACT_ELECTIONS = 4,
    REVERT_RECOVERY_ELECTIONS = 30,
    REVERT_DOWN_ELECTIONS = 6,
    REVERT_PAUSE_ELECTIONS = 14,
    REVERT_SWEEP_MS = 10,
};

/* --- the fault --- */

void sim_parameters_revert(struct sim *sim)
{
    struct sim_parameters *parameters = &sim->parameters;
    const uint32_t election_ms = parameters->election_ms;

    parameters->node_count = 3 + 2 * sim_between(sim, 0, 1);
    parameters->first_count = parameters->node_count;
    parameters->voter_count = parameters->node_count;
    if (sim_chance(sim, 2500)) {
        parameters->voter_count = 1; /* The others are promoted later, as with `bootstrap`. */
    }
    parameters->bootstrap_all = true;
    /* The protection of writes expires after a few election timeouts. It can therefore be required
     * only with a quick network, quick disks and good clocks. */
    parameters->latency_ms = parameters->disk_ms = election_ms / 50;
    parameters->fetch_ms = parameters->delay_ms = parameters->latency_ms;
    parameters->drop = parameters->duplicate = parameters->delay = 0;
    parameters->lease_ms = election_ms / 5;
    parameters->lease_guard_ms = parameters->lease_ms + 4;
    parameters->heartbeat_ms = parameters->idle_heartbeat_ms = election_ms / 10;
    parameters->propose_interval_ms = parameters->read_interval_ms = election_ms;
    parameters->change_interval_ms = 0;
    parameters->split = 0;
    parameters->fault_phase_ms = 60 * (uint64_t)election_ms;
    parameters->fault_interval_ms = sim_between(sim, 1, 4) * election_ms;
    memset(parameters->fault_weights, 0, sizeof(parameters->fault_weights));
    parameters->fault_weights[SIM_FAULT_PARTITION] = 1;
    parameters->fault_weights[SIM_FAULT_HEAL] = 2;
    parameters->fault_weights[SIM_FAULT_CRASH] = 3;
    parameters->fault_weights[SIM_FAULT_REVERT] = 3;
    if (!sim->options.rivals) {
        return;
    }
    /* Later faults often resolve a conflict by chance, so the faults must be able to end soon. */
    parameters->fault_phase_ms = sim_between(sim, 15, 45) * election_ms;
    parameters->fault_weights[SIM_FAULT_POWER] = 1;
    if (sim_chance(sim, 5000)) {
        parameters->hasty = (unsigned)sim_between(sim, 1, (1U << parameters->node_count) - 1);
    }
}

/* Copies what is durable on a disk. */
static void revert_copy(struct sim_disk *to, const struct sim_disk *from)
{
    to->term = from->term;
    to->vote = from->vote;
    to->first_index = from->first_index;
    to->snapshot_index = from->snapshot_index;
    to->snapshot_term = from->snapshot_term;
    to->catch_up = from->catch_up;
    to->saved_commit_index = from->saved_commit_index;
    to->saved_commit_term = from->saved_commit_term;
    to->duties = from->duties;
    sim_log_copy(&to->log, &from->log);
}

static void revert_take_image(struct sim *sim, size_t node)
{
    struct sim_node *server = &sim->nodes[node];

    sim_trace(sim, node, "image", "up to entry %zu", server->disk.log.count);
    revert_copy(&server->revert.image, &server->disk);
    server->revert.image_rejoin = server->rejoin;
}

/* Pauses the leader and any other server that has all commits, so that the rest can start another
 * history. The leader returns without knowing of that. */
static void revert_pause_intact(struct sim *sim)
{
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        if (sim_node_awake(sim, i) && sim_node_has_committed(sim, i)) {
            sim->nodes[i].paused_until_ms =
                sim->now_ms + sim_between(sim, REVERT_DOWN_ELECTIONS, REVERT_PAUSE_ELECTIONS) *
                                  sim->parameters.election_ms;
            sim->stats.pauses++;
        }
    }
}

/* Returns a follower whose revert can lose a commit, because a whole minority is down without it.
 * Otherwise stops such a minority for a while, and returns SIM_NODES_MAX. */
static size_t revert_prepare_loss(struct sim *sim)
{
    const size_t count = sim->parameters.node_count;
    const uint64_t start_ms =
        sim->now_ms + 2 * REVERT_DOWN_ELECTIONS * (uint64_t)sim->parameters.election_ms;
    size_t follower = SIM_NODES_MAX;
    size_t down = 0;
    size_t behind = 0;

    for (size_t i = 0; i < count; i++) {
        if (sim->nodes[i].raft == NULL) {
            down++;
            behind += !sim_node_has_committed(sim, i);
        } else if (sim->nodes[i].role != RAFT_LEADER) {
            follower = i;
        }
    }
    if (behind == count / 2) {
        return follower;
    }
    for (size_t i = 0; i < count && down < count / 2; i++) {
        if (sim->nodes[i].raft != NULL) {
            down++;
            sim_node_crash(sim, i, true);
            sim->nodes[i].down_until_ms = start_ms;
            sim_schedule(sim, &(struct sim_event){.at_ms = start_ms, .type = SIM_START, .node = i});
        }
    }
    return SIM_NODES_MAX;
}

/* Returns true if a revert would make the first server the only voter again, while the others can
 * go on without it. */
static bool revert_restores_only_voter(const struct sim *sim)
{
    const struct sim_node *first = &sim->nodes[0];
    const struct sim_log *image = &first->revert.image.log;
    struct raft_configuration configuration = sim->configurations[0].configuration;

    (void)sim_node_configuration(sim, image, image->count, &configuration);
    return sim_voters(&configuration) == 1 && first->raft != NULL &&
           sim_voters(raft_configuration(first->raft)) >= 3;
}

void sim_revert(struct sim *sim, size_t node)
{
    const bool may_aim = sim->options.rivals && !sim->diverged;
    const bool isolates = may_aim && revert_restores_only_voter(sim) && sim_chance(sim, 5000);
    const bool aims = may_aim && !isolates;

    if (isolates) {
        node = 0;
    } else if (aims) {
        node = revert_prepare_loss(sim);
    }
    if (node == SIM_NODES_MAX) {
        return;
    }
    struct sim_node *server = &sim->nodes[node];
    /* Every second run has one revert at most, and is required to recover. */
    const bool may_revert = sim->options.seed % 2 == 0 || sim->stats.reverts == 0;

    if (server->revert.image.term == 0 || !may_revert || (!may_aim && sim_chance(sim, 3333))) {
        revert_take_image(sim, node);
        return;
    }
    sim_node_crash(sim, node, true);
    sim_trace(sim, node, "reverted", "to entry %zu", server->revert.image.log.count);
    revert_copy(&server->disk, &server->revert.image);
    sim_node_reload(sim, node);
    server->applied_index = server->disk.snapshot_index;
    server->rejoin = server->revert.image_rejoin;
    if (server->rejoin.phase != REJOIN_NONE) {
        server->rejoin.phase = REJOIN_TRYING; /* Its next run needs a new permission. */
    }
    server->revert.reverted = true;
    sim->stats.reverts++;
    if (aims) {
        revert_pause_intact(sim);
    }
    /* An only voter elects itself if it hears of no other server. */
    for (size_t i = 0; isolates && i < sim->parameters.node_count; i++) {
        for (size_t k = 0; k < sim->parameters.node_count; k++) {
            sim->blocked[i][k] = (i == node) != (k == node);
        }
    }
    /* The worst case is that the servers which lack the latest writes all start together. */
    const bool together = aims || sim_chance(sim, 5000);
    const uint64_t start_ms =
        sim->now_ms + sim_between(sim, 2 * sim->parameters.latency_ms + 1,
                                  REVERT_DOWN_ELECTIONS * (uint64_t)sim->parameters.election_ms);

    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        if (i == node || (together && sim->nodes[i].raft == NULL)) {
            sim->nodes[i].down_until_ms = start_ms;
            sim_schedule(sim, &(struct sim_event){.at_ms = start_ms, .type = SIM_START, .node = i});
        }
    }
}

void sim_revert_started(struct sim *sim, size_t node)
{
    struct sim_revert *revert = &sim->nodes[node].revert;

    revert->started_ms = sim->now_ms;
    revert->first_fit_ms = 0;
    revert->campaigns_from_ms = UINT64_MAX;
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        if (i != node && sim_node_awake(sim, i)) {
            sim_lost(sim, i, sim->nodes[node].id); /* The old connections are reset by now. */
        } else if (i != node && sim->nodes[i].raft != NULL) {
            sim_schedule(sim, &(struct sim_event){.at_ms = sim->now_ms,
                                                  .type = SIM_LOST,
                                                  .node = i,
                                                  .peer = sim->nodes[node].id});
        }
    }
}

/* --- lost writes --- */

unsigned sim_revert_voters(const struct sim_node *server)
{
    const struct raft_configuration *configuration = raft_configuration(server->raft);
    unsigned voters = 0;

    for (size_t i = 0; i < configuration->count; i++) {
        voters |= (unsigned)configuration->servers[i].voter << (configuration->servers[i].id - 1);
    }
    return voters;
}

/* Returns true if a majority of the bit mask `voters` has been able to vote since `since_ms`. */
static bool revert_has_quorum(const struct sim *sim, unsigned voters, uint64_t since_ms)
{
    int able = 0;

    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        const struct sim_node *server = &sim->nodes[i];

        able += (voters >> i & 1) != 0 && server->raft != NULL &&
                server->disk.catch_up == RAFT_CAUGHT_UP && server->revert.started_ms <= since_ms;
    }
    return able > __builtin_popcount(voters) / 2;
}

/* Fails if the election of `leader`, which lacks a committed entry, was avoidable. */
static void revert_check_loss(const struct sim *sim, size_t leader)
{
    uint64_t wait_ms = sim->now_ms; /* when the first of the reverted servers started */

    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        const struct sim_revert *revert = &sim->nodes[i].revert;

        if (revert->reverted && !sim_node_has_committed(sim, i) && revert->started_ms < wait_ms) {
            wait_ms = revert->started_ms;
        }
    }
    for (size_t i = 0; i < sim->parameters.node_count && sim->cut_ms < wait_ms; i++) {
        const struct sim_node *server = &sim->nodes[i];

        if (server->raft == NULL || server->revert.campaigns_from_ms > wait_ms ||
            !sim_node_has_committed(sim, i)) {
            continue;
        }
        const unsigned voters = sim_revert_voters(server);

        /* An older configuration can have a quorum while the current one has none. */
        sim_require(sim,
                    voters != sim_revert_voters(&sim->nodes[leader]) &&
                        !revert_has_quorum(sim, voters, wait_ms),
                    "leader %zu lacks a write, although server %zu has it and was reachable",
                    leader + 1, i + 1);
    }
}

void sim_revert_step(struct sim *sim, size_t node, const struct raft_update *update)
{
    struct sim_node *server = &sim->nodes[node];
    const bool elected = server->role != RAFT_LEADER || server->term != update->term;
    /* A server that grants its vote waits a whole election timeout for that candidate, which may
     * fail meanwhile. */
    const bool grants_vote =
        update->hard_state_changed && update->vote != 0 && update->vote != server->id;

    if (!raft_position(server->raft).may_campaign) {
        server->revert.campaigns_from_ms = UINT64_MAX;
    } else if (server->revert.campaigns_from_ms == UINT64_MAX || grants_vote) {
        server->revert.campaigns_from_ms = sim->now_ms;
    }
    if (sim->stats.reverts == 0 || sim->diverged || update->role != RAFT_LEADER ||
        sim_node_has_committed(sim, node)) {
        return;
    }
    /* Servers with a shorter timeout do not wait long enough for the others. */
    if (elected && sim->parameters.hasty == 0) {
        revert_check_loss(sim, node);
    }
    if (elected || update->commit_index > server->commit_index) {
        sim_trace(sim, node, "loses", "entry %zu", sim->committed_count);
        sim->diverged = true;
        sim->stats.divergences++;
    }
}

/* --- a second history --- */

/* Returns true if the server would call itself fit, as in consensus_fitness.c. */
static bool revert_is_fit(const struct sim *sim, const struct sim_node *server)
{
    const uint64_t now_ms = sim_clock_shows(&server->clock, sim->now_ms);

    if (server->raft == NULL || raft_position(server->raft).leader == 0) {
        return false;
    }
    if (server->role == RAFT_LEADER) {
        return raft_lease_valid(server->raft, now_ms);
    }
    return raft_last_contact_ms(server->raft, now_ms) < sim->parameters.election_ms;
}

/* Returns true if the server is fit, and has had the time to hear of another history. The
 * followers of a deposed leader stay fit until they miss its heartbeats. */
static bool revert_is_informed(const struct sim *sim, const struct sim_node *server)
{
    const uint64_t contact_ms = REVERT_CONTACT_ELECTIONS * (uint64_t)sim->parameters.election_ms;

    return sim->now_ms >= sim->cut_ms + contact_ms &&
           sim->now_ms >= server->revert.started_ms + contact_ms && revert_is_fit(sim, server) &&
           sim->nodes[server->known_leader - 1].role == RAFT_LEADER;
}

/* Returns true if `server` is an only voter that may not have heard of the history of `other` yet.
 * It needs no votes, so only a position can stop it. A position shows the other history only after
 * that history's leader has committed an entry. */
static bool revert_awaits_position(const struct sim *sim, const struct sim_node *server,
                                   const struct sim_node *other)
{
    const uint64_t contact_ms = REVERT_CONTACT_ELECTIONS * (uint64_t)sim->parameters.election_ms;

    return sim_revert_voters(server) == 1U << (server->id - 1) &&
           sim->now_ms < other->revert.first_fit_ms + contact_ms;
}

/* By log matching, two logs are equal up to an index at which they have the same term. */
static void revert_check_history(const struct sim *sim, const struct sim_node *server)
{
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        const struct sim_node *other = &sim->nodes[i];
        const raft_index index = server->commit_index;

        if (other->commit_index >= index && revert_is_informed(sim, other) &&
            !revert_awaits_position(sim, server, other) &&
            !revert_awaits_position(sim, other, server)) {
            sim_require(sim,
                        server->log.entries[index - 1].term == other->log.entries[index - 1].term,
                        "servers %" PRIu64 " and %" PRIu64 " are fit, and differ at entry %" PRIu64,
                        server->id, other->id, index);
        }
    }
}

void sim_revert_sweep(struct sim *sim)
{
    sim_schedule(sim,
                 &(struct sim_event){.at_ms = sim->now_ms + REVERT_SWEEP_MS, .type = SIM_SWEEP});
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        struct sim_node *server = &sim->nodes[i];

        if (server->revert.first_fit_ms == 0 && revert_is_fit(sim, server)) {
            server->revert.first_fit_ms = sim->now_ms;
        }
    }
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        struct sim_node *server = &sim->nodes[i];
        const struct sim_revert *revert = &server->revert;

        if (memchr(sim->blocked[i], true, sim->parameters.node_count) != NULL ||
            server->paused_until_ms > sim->now_ms) {
            sim->cut_ms = sim->now_ms + REVERT_SWEEP_MS;
        }
        if (revert->image.term == 0 && server->disk.term != 0) {
            revert_take_image(sim, i);
        }
        if (sim->diverged && revert_is_informed(sim, server)) {
            revert_check_history(sim, server);
        }
        if (server->raft == NULL) {
            continue;
        }
        const struct raft_rival rival = raft_rival(server->raft);

        /* This is the moment at which consensus_conflict.c reports lost writes. */
        if (rival.leader != 0 && raft_majority_follows(server->raft, rival.leader, rival.term)) {
            sim_trace(sim, i, "gives-up", "its log for leader %" PRIu64, rival.leader);
            sim_damage_files(sim, i);
        }
    }
}

/* Requires progress while a minority is down. It stops at any point of a conflict. */
static void revert_demand_progress_without_minority(struct sim *sim, uint64_t duration_ms)
{
    const size_t count = sim->parameters.node_count;

    sim_advance(sim, sim->now_ms + sim_between(sim, 0, 3 * (uint64_t)sim->parameters.election_ms));
    for (size_t i = 0; i < count / 2; i++) {
        const size_t node = sim_victim(sim);

        sim_node_crash(sim, node, true);
        sim->nodes[node].down_until_ms = sim->now_ms + duration_ms;
    }
    sim_rivals_demand_progress(sim, duration_ms);
    for (size_t i = 0; i < count; i++) {
        sim_node_start(sim, i);
    }
}

/* Returns true if a site has only two voters, and one of them is catching up. */
static bool revert_affects_half(const struct sim *sim)
{
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        const struct sim_node *server = &sim->nodes[i];

        if (server->raft != NULL && __builtin_popcount(sim_revert_voters(server)) == 2 &&
            !revert_has_quorum(sim, sim_revert_voters(server), sim->now_ms)) {
            return true;
        }
    }
    return false;
}

bool sim_revert_demand_recovery(struct sim *sim)
{
    const uint64_t duration_ms = REVERT_RECOVERY_ELECTIONS * (uint64_t)sim->parameters.election_ms;

    if (sim->options.rivals && sim_chance(sim, 5000)) {
        revert_demand_progress_without_minority(sim, duration_ms);
    }
    sim_rivals_demand_progress(sim, duration_ms);
    /* A site that began with one voter is exempt after a loss, because no majority of its voters
     * can outvote that one. */
    if (sim->stats.reverts > 1 || (sim->parameters.voter_count == 1 && sim->diverged) ||
        revert_affects_half(sim)) {
        return false;
    }
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        sim_require(sim, revert_is_fit(sim, &sim->nodes[i]),
                    "server %zu stays unfit although all faults have stopped", i + 1);
    }
    sim->healed_value = sim->next_value + 1;
    return true;
}
