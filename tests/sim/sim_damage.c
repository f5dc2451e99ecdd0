/* Makes the files of servers unusable, and models how server/replica/storage/replica_rejoin.c
 * replaces them. Any number of servers can be affected, and each can crash between any two steps.
 * The usual checks then show that forgetting votes and entries in this way is safe. */

#include <inttypes.h>

#include "tests/sim/sim.h"

/* Crashes the server. Its next run needs a new permission. */
static void damage_begin(struct sim *sim, size_t node)
{
    struct sim_rejoin *rejoin = &sim->nodes[node].rejoin;

    sim_trace(sim, node, "unusable", "in phase %d", (int)rejoin->phase);
    sim_node_crash(sim, node, sim_chance(sim, 5000));
    rejoin->phase = REJOIN_REQUESTING;
    rejoin->read_token = UINT64_MAX;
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
    server->rejoin = (struct sim_rejoin){.phase = REJOIN_REPLACED, .catching_up = true};
    sim->stats.replaced++;
}

static void damage_step(struct sim *sim, size_t node)
{
    struct sim_rejoin *rejoin = &sim->nodes[node].rejoin;

    switch (rejoin->phase) {
    case REJOIN_NONE:
        break;
    case REJOIN_REQUESTING:
        damage_request(sim, node);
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
        sim_node_start(sim, node);
        break;
    }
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

    if (!server->voter && sim_damage_may_promote(sim, server->id)) {
        server->voter = true;
        sim_change_propose(sim, leader, &next);
    }
}

void sim_damage(struct sim *sim)
{
    if (sim->healed) {
        return;
    }
    sim_schedule(sim,
                 &(struct sim_event){.at_ms = sim->now_ms +
                                              sim_between(sim, 1, sim->parameters.election_ms / 2),
                                     .type = SIM_DAMAGE});
    const bool strikes = sim->committed_count > 0 && sim_chance(sim, 400);

    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        struct sim_rejoin *rejoin = &sim->nodes[i].rejoin;
        const bool crashes = rejoin->phase != REJOIN_NONE && sim_chance(sim, 500);

        if (crashes || (strikes && sim_chance(sim, 2500))) {
            damage_begin(sim, i);
        } else if (rejoin->phase == REJOIN_REQUESTING && sim_chance(sim, 300)) {
            rejoin->phase = REJOIN_REPLACED; /* An operator has repaired the disk. */
        } else {
            damage_step(sim, i);
        }
    }
    damage_promote(sim);
}

/* --- catching up, as in server/replica/membership/replica_catch_up.c --- */

bool sim_damage_may_promote(const struct sim *sim, raft_id id)
{
    const struct sim_rejoin *rejoin = &sim->nodes[id - 1].rejoin;

    return rejoin->phase == REJOIN_NONE && !rejoin->catching_up;
}

bool sim_damage_accepts(const struct sim_node *server, const struct raft_message *message)
{
    return !server->rejoin.catching_up ||
           (message->type != RAFT_PRE_VOTE_REQUEST && message->type != RAFT_VOTE_REQUEST);
}

void sim_damage_heard(struct sim_node *server, const struct raft_message *message)
{
    struct sim_rejoin *rejoin = &server->rejoin;

    if (!rejoin->catching_up || server->raft == NULL || message->type != RAFT_APPEND_REQUEST ||
        message->term != server->term) {
        return;
    }
    if (rejoin->goal_term != message->term) {
        rejoin->goal_term = message->term;
        rejoin->goal_index = message->commit_index;
    }
    if (server->applied_index >= rejoin->goal_index &&
        raft_term_at(server->raft, server->applied_index) == rejoin->goal_term) {
        rejoin->catching_up = false;
    }
}
