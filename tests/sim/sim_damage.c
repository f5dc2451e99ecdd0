/* Makes the files of servers unusable, by lasting damage or by a passing error of the storage. It
 * models how server/consensus/storage/consensus_rejoin.c resumes with the files or replaces them.
 * Any number of servers can be affected, and each can crash between any two steps. The usual checks
 * then show that forgetting votes and entries in this way is safe, and sim_damage_demand_recovery
 * shows that no operator is needed. */

#include <inttypes.h>

#include "tests/sim/sim.h"

/* Crashes the server. Its next run needs a new permission. */
static void damage_begin(struct sim *sim, size_t node)
{
    struct sim_rejoin *rejoin = &sim->nodes[node].rejoin;

    sim_trace(sim, node, "unusable", "in phase %d", (int)rejoin->phase);
    sim_node_crash(sim, node, sim_chance(sim, 5000));
    rejoin->phase = REJOIN_TRYING;
    rejoin->read_token = UINT64_MAX;
}

void sim_damage_files(struct sim *sim, size_t node)
{
    sim->nodes[node].rejoin.damaged = true;
    damage_begin(sim, node);
}

/* Resumes with the files if they work. Returns false if they are damaged or given up. */
static bool damage_try_files(struct sim *sim, size_t node)
{
    struct sim_rejoin *rejoin = &sim->nodes[node].rejoin;

    if (rejoin->damaged || rejoin->granted) {
        return false;
    }
    sim_trace(sim, node, "resumes", "with its own files");
    rejoin->phase = REJOIN_NONE;
    sim_node_start(sim, node);
    sim->stats.resumed++;
    return true;
}

/* Sends the request to a server that takes itself for the leader, rightly or not. */
static void damage_request(struct sim *sim, size_t node)
{
    struct sim_rejoin *rejoin = &sim->nodes[node].rejoin;
    const size_t leader = sim_victim(sim);

    if (!sim_node_awake(sim, leader) || sim->nodes[leader].role != RAFT_LEADER ||
        sim->read_count == SIM_READS_MAX) {
        return;
    }
    rejoin->leader = leader;
    rejoin->read_token = sim->read_count++;
    sim->reads[rejoin->read_token] =
        (struct sim_read){.open = true, .start_ms = sim->now_ms, .committed = sim->committed_count};
    sim_node_step(sim, leader,
                  &(struct raft_event){.type = RAFT_EVENT_READ,
                                       .read_token = rejoin->read_token,
                                       .read_quorum = true});
}

void sim_damage_confirmed(struct sim *sim, uint64_t read_token)
{
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        struct sim_rejoin *rejoin = &sim->nodes[i].rejoin;

        if (rejoin->phase == REJOIN_REQUESTING && rejoin->read_token == read_token) {
            rejoin->phase = REJOIN_CONFIRMED;
        }
    }
}

/* Lets the leader demote the server, or permit the replacement if the demotion is committed. */
static void damage_respond(struct sim *sim, size_t node)
{
    struct sim_rejoin *rejoin = &sim->nodes[node].rejoin;
    const struct sim_node *leader = &sim->nodes[rejoin->leader];

    rejoin->phase = REJOIN_REQUESTING;
    if (!sim_node_awake(sim, rejoin->leader) || leader->role != RAFT_LEADER ||
        raft_term_at(leader->raft, leader->commit_index) != leader->term ||
        raft_configuration(leader->raft)->index > leader->commit_index) {
        return;
    }
    struct raft_configuration next = *raft_configuration(leader->raft);
    const struct raft_server *server = raft_configuration_find(&next, sim->nodes[node].id);

    if (server != NULL && server->voter) {
        next.servers[server - next.servers].voter = false;
        sim_change_propose(sim, rejoin->leader, &next);
    } else if (server != NULL) {
        rejoin->phase = REJOIN_PERMITTED;
        rejoin->term = leader->term;
    }
}

/* A message of an earlier run cannot arrive after a real server has connected again. */
static bool damage_has_messages_in_flight(const struct sim *sim, size_t node)
{
    for (size_t i = 0; i < sim->heap_count; i++) {
        if (sim->heap[i].type == SIM_MESSAGE &&
            sim->heap[i].message->message.from == sim->nodes[node].id) {
            return true;
        }
    }
    return false;
}

static void damage_replace(struct sim *sim, size_t node)
{
    struct sim_node *server = &sim->nodes[node];

    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        sim_lost(sim, i, server->id);
    }
    sim_trace(sim, node, "replaced", "term %" PRIu64, server->rejoin.term);
    server->disk.term = server->rejoin.term;
    server->disk.vote = 0;
    server->disk.log.count = server->log.count = 0;
    server->disk.first_index = 1;
    server->disk.snapshot_index = server->applied_index = 0;
    server->disk.catch_up = RAFT_CATCHING_UP;
    server->disk.duties = (struct sim_duties){0};
    server->rejoin = (struct sim_rejoin){.phase = REJOIN_REPLACED, .granted = true};
    sim->stats.replaced++;
}

static void damage_step(struct sim *sim, size_t node)
{
    struct sim_rejoin *rejoin = &sim->nodes[node].rejoin;

    switch (rejoin->phase) {
    case REJOIN_NONE:
        break;
    case REJOIN_TRYING:
    case REJOIN_REQUESTING:
        if (sim->now_ms >= rejoin->failing_until_ms && !damage_try_files(sim, node)) {
            rejoin->phase = REJOIN_REQUESTING;
            damage_request(sim, node);
        }
        break;
    case REJOIN_CONFIRMED:
        damage_respond(sim, node);
        break;
    case REJOIN_PERMITTED:
        if (!damage_has_messages_in_flight(sim, node)) {
            damage_replace(sim, node);
        }
        break;
    case REJOIN_REPLACED:
        rejoin->phase = REJOIN_NONE;
        rejoin->granted = false;
        sim_node_start(sim, node);
        break;
    }
}

bool sim_damage_may_promote(const struct sim *sim, raft_id id)
{
    const struct sim_node *server = &sim->nodes[id - 1];

    return server->rejoin.phase == REJOIN_NONE && server->disk.catch_up == RAFT_CAUGHT_UP;
}

/* Returns true if the server has the leader's last commit. With two histories, it may never. */
static bool damage_follows(const struct sim_node *server, const struct sim_node *leader)
{
    const raft_index index = leader->commit_index;

    return server->raft != NULL &&
           raft_term_at(server->raft, index) == raft_term_at(leader->raft, index);
}

/* Promotes a server that has caught up, as autopilot does. */
static void damage_promote(struct sim *sim)
{
    const size_t leader = sim_leader_now(sim);

    if (leader == SIM_NODES_MAX || !sim_node_awake(sim, leader)) {
        return;
    }
    struct raft_configuration next = *raft_configuration(sim->nodes[leader].raft);
    struct raft_server *server = &next.servers[sim_between(sim, 0, next.count - 1)];

    /* A reverted only voter must stay one for long enough to meet the other history. */
    if (sim->options.rivals && sim->diverged &&
        !damage_follows(&sim->nodes[server->id - 1], &sim->nodes[leader])) {
        return;
    }
    if (!server->voter && sim_damage_may_promote(sim, server->id)) {
        server->voter = true;
        sim_change_propose(sim, leader, &next);
    }
}

/* Damages files, or lets the storage fail for a while, on any number of servers. */
static void damage_strike(struct sim *sim)
{
    /* Passing errors leave little time for replacements, so half of the runs have none. */
    const bool passes = sim->options.seed % 2 == 0 && sim_chance(sim, 5000);

    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        struct sim_rejoin *rejoin = &sim->nodes[i].rejoin;

        if (passes && sim_chance(sim, 5000)) {
            rejoin->failing_until_ms =
                sim->now_ms + sim_between(sim, 1, 8 * (uint64_t)sim->parameters.election_ms);
            damage_begin(sim, i);
        } else if (!passes && sim_chance(sim, 2500)) {
            sim_damage_files(sim, i);
        }
    }
}

static void damage_inject(struct sim *sim)
{
    if (sim->committed_count > 0 && sim_chance(sim, 600)) {
        damage_strike(sim);
    }
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        struct sim_rejoin *rejoin = &sim->nodes[i].rejoin;

        if (rejoin->phase != REJOIN_NONE && sim_chance(sim, 500)) {
            damage_begin(sim, i);
        } else if (rejoin->damaged && sim_chance(sim, 300)) {
            rejoin->damaged = false; /* An operator has repaired the files. */
        }
    }
}

void sim_damage(struct sim *sim)
{
    sim_schedule(sim,
                 &(struct sim_event){.at_ms = sim->now_ms +
                                              sim_between(sim, 1, sim->parameters.election_ms / 2),
                                     .type = SIM_DAMAGE});
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        damage_step(sim, i);
    }
    if (!sim->healed && sim->options.damage) {
        damage_inject(sim);
    }
    if (!sim->healed) {
        damage_promote(sim);
    }
}

/* --- recovery without an operator --- */

/* Returns true if the server has intact files on working storage. */
static bool damage_spares(const struct sim *sim, size_t node)
{
    const struct sim_rejoin *rejoin = &sim->nodes[node].rejoin;

    return !sim->nodes[node].retired && !rejoin->damaged && sim->now_ms >= rejoin->failing_until_ms;
}

/* Returns true if that holds for a majority of the voters in `log`. While a change of the voters is
 * not committed, the servers that vote both before and after it must be a majority of both sets. A
 * server whose promotion is not committed may refuse its vote, and yet be unable to campaign. */
static bool damage_spares_voters(const struct sim *sim, const struct sim_log *log)
{
    struct raft_configuration committed = sim->configurations[0].configuration;
    struct raft_configuration latest = committed;
    size_t spared = 0;

    (void)sim_node_configuration(sim, log, sim->committed_count, &committed);
    (void)sim_node_configuration(sim, log, log->count, &latest);
    for (size_t i = 0; i < committed.count; i++) {
        const struct raft_server *before = &committed.servers[i];
        const struct raft_server *after = raft_configuration_find(&latest, before->id);

        if (before->voter && after != NULL && after->voter && damage_spares(sim, before->id - 1)) {
            spared++;
        }
    }
    return spared > sim_voters(&committed) / 2 && spared > sim_voters(&latest) / 2;
}

/* Returns true if a majority of the current voters has intact files on working storage. */
static bool damage_spares_majority(const struct sim *sim)
{
    bool found = false;

    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        if (!damage_spares(sim, i) || !sim_node_has_committed(sim, i)) {
            continue; /* This server cannot be elected. */
        }
        if (!damage_spares_voters(sim, &sim->nodes[i].log)) {
            return false;
        }
        found = true;
    }
    return found;
}

/* Repairs the files and the storage of one server, but does not restart it. Returns false if no
 * server needs that. */
static bool damage_repair_one(struct sim *sim)
{
    const size_t first = sim_between(sim, 0, sim->parameters.node_count - 1);

    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        const size_t node = (first + i) % sim->parameters.node_count;

        if (!sim->nodes[node].retired && !damage_spares(sim, node)) {
            sim_trace(sim, node, "repaired", "because no majority is left");
            sim->nodes[node].rejoin.damaged = false;
            sim->nodes[node].rejoin.failing_until_ms = 0;
            return true;
        }
    }
    return false;
}

static bool damage_commits_again(const struct sim *sim)
{
    const struct sim_entry *last = &sim->committed[sim->committed_count - 1].entry;

    return last->type == RAFT_ENTRY_COMMAND && last->value >= sim->healed_value;
}

static bool damage_is_over(const struct sim *sim)
{
    const size_t leader = sim_leader_now(sim);

    if (leader == SIM_NODES_MAX) {
        return false;
    }
    const struct raft_configuration *configuration = raft_configuration(sim->nodes[leader].raft);

    for (size_t i = 0; i < configuration->count; i++) {
        if (sim->nodes[configuration->servers[i].id - 1].rejoin.phase != REJOIN_NONE) {
            return false;
        }
    }
    return configuration->index <= sim->nodes[leader].commit_index;
}

/* Requires `goal` within `limit_ms` of the last repair. Repairs only what a majority needs. */
static void damage_demand(struct sim *sim, bool (*goal)(const struct sim *sim), uint64_t limit_ms,
                          const char *failure)
{
    uint64_t until_ms = sim->now_ms + limit_ms;

    while (!goal(sim)) {
        while (!damage_spares_majority(sim) && damage_repair_one(sim)) {
            until_ms = sim->now_ms + limit_ms;
        }
        sim_require(sim, sim->now_ms < until_ms, "%s", failure);
        sim_advance(sim, sim->now_ms + sim->parameters.election_ms / 2);
    }
}

void sim_damage_demand_recovery(struct sim *sim, uint64_t limit_ms)
{
    if (sim->committed_count == 0) {
        return; /* Nothing has been damaged. */
    }
    /* The majority must not depend on the errors of the other servers passing. */
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        if (sim->now_ms < sim->nodes[i].rejoin.failing_until_ms) {
            sim->nodes[i].rejoin.failing_until_ms = UINT64_MAX;
        }
    }
    damage_demand(sim, damage_commits_again, limit_ms,
                  "no recovery although a majority has intact files on working storage");
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        sim->nodes[i].rejoin.failing_until_ms = 0;
    }
    damage_demand(sim, damage_is_over, limit_ms,
                  "a server stays without files although its storage works");
}
