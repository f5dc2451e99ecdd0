/* Injects multi-step faults that would rarely occur by chance. One deposes a leader without its
 * knowledge. The other partitions the network during a configuration change. The later steps of a
 * fault derive their random numbers from the first step, so omitting the fault omits all of its
 * steps. */

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "tests/sim/sim.h"

/* --- two leaders --- */

void sim_parameters_duel(struct sim *sim)
{
    struct sim_parameters *parameters = &sim->parameters;

    parameters->voter_count = 3;
    parameters->node_count = 3;
    parameters->first_count = 3;
    parameters->heartbeat_ms = parameters->election_ms / 4;
    parameters->idle_heartbeat_ms = parameters->heartbeat_ms;
    parameters->latency_ms = sim_between(sim, 1, 2);
    parameters->disk_ms = sim_between(sim, 0, 2);
    parameters->lost_spread_ms = (uint32_t)sim_between(sim, 1, 3);
    parameters->fetch_ms = sim_between(sim, 1, 5);
    if (sim_chance(sim, 5000)) {
        parameters->lease_ms = (uint32_t)sim_between(sim, 10, 20);
        parameters->lease_guard_ms = parameters->lease_ms + 4;
    }
    parameters->drop = 0;
    parameters->propose_interval_ms = 2 * (uint64_t)parameters->election_ms;
    parameters->change_interval_ms = 0;
    parameters->split = 0;
    parameters->fault_interval_ms = 5 * (uint64_t)parameters->election_ms;
    memset(parameters->fault_weights, 0, sizeof(parameters->fault_weights));
    parameters->fault_weights[SIM_FAULT_HEAL] = 2;
    parameters->fault_weights[SIM_FAULT_DEPOSE] = 5;
}

/* Delays all messages in flight to the server, so that they are stale when they arrive. */
static void sim_stretch(struct sim *sim, size_t node)
{
    const uint64_t election_ms = sim->parameters.election_ms;
    const uint64_t longest_ms = sim_chance(sim, 5000) ? 3 * election_ms : election_ms / 4;
    const size_t count = sim->parameters.tcp ? 0 : sim->heap_count; /* TCP keeps the order. */
    struct sim_event *events = calloc(count + 1, sizeof(*events));

    sim_require(sim, events != NULL, "out of memory");
    for (size_t i = 0; i < count; i++) {
        events[i] = sim_queue_pop(sim);
    }
    for (size_t i = 0; i < count; i++) {
        if (events[i].type == SIM_MESSAGE && events[i].node == node) {
            events[i].at_ms += sim_between(sim, 1, longest_ms);
            events[i].message->past_cut = true;
        }
        sim_schedule(sim, &events[i]);
    }
    free(events);
}

/* Schedules frequent reads at `node`, and writes at any other leader. The rate of writes is
 * randomly either high or low. */
static void sim_depose_clients(struct sim *sim, size_t node)
{
    const uint64_t end_ms = 3 * (uint64_t)sim->parameters.election_ms;
    const unsigned writes = sim_chance(sim, 5000) ? 10000 : 500;

    for (uint64_t ms = 1; ms < end_ms; ms += sim_between(sim, 1, 12)) {
        sim_schedule(sim, &(struct sim_event){
                              .at_ms = sim->now_ms + ms, .type = SIM_READ_ONCE, .node = node});
        if (sim_chance(sim, writes)) {
            sim_schedule(sim, &(struct sim_event){.at_ms = sim->now_ms + ms,
                                                  .type = SIM_PROPOSE_ONCE,
                                                  .node = node});
        }
    }
}

static void sim_depose_notify(struct sim *sim, size_t node)
{
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        if (i != node && sim_chance(sim, 9500) && sim_node_awake(sim, i)) {
            sim_lost(sim, i, sim->nodes[node].id);
        }
    }
}

/* Restarts most of the servers, so that they forget when they last heard from the isolated leader
 * `node`. The leader itself keeps running, and so does `deaf`, the server that lost contact with it
 * first. */
static void sim_depose_restart(struct sim *sim, size_t node, size_t deaf)
{
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        if (i != node && i != deaf && sim_chance(sim, 8000)) {
            sim_node_crash(sim, i, false);
            sim_schedule(sim, &(struct sim_event){.at_ms = sim->now_ms + sim_between(sim, 1, 5),
                                                  .type = SIM_START,
                                                  .node = i});
            if (sim->full != NULL && sim_chance(sim, 5000)) {
                /* Crash the machine soon after the restart, to expose a server that relied on
                 * unsynced data when it started. */
                sim_schedule(sim,
                             &(struct sim_event){.at_ms = sim->now_ms + sim_between(sim, 6, 60),
                                                 .type = SIM_FALL,
                                                 .node = i,
                                                 .op = sim_random(sim)});
            }
        }
    }
}

static void sim_depose_cut(struct sim *sim, size_t node)
{
    /* Cut `node` off from the other servers. If `heard` is set, the cut is one-way: the node can
     * send but not receive. If `stretched` is set, the messages already in flight to it are
     * delayed. */
    const bool heard = sim_chance(sim, 3000);
    const bool stretched = sim_chance(sim, 4000);
    const unsigned unheard = sim_chance(sim, 5000) ? 10000 : 7000;

    sim_network_heal(sim);
    if (sim_chance(sim, heard ? 6000 : 1000)) {
        sim_transfer(sim, node);
    }
    if (stretched) {
        sim_stretch(sim, node);
    }
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        if (i != node) {
            sim->blocked[node][i] = !heard;
            sim->blocked[i][node] = heard || sim_chance(sim, unheard);
        }
    }
}

/* Slows down the isolated server's disk and proposes entries there, so that it has pending log
 * writes that will never commit. Then schedules the end of its isolation. */
static void sim_rejoin_later(struct sim *sim, size_t node)
{
    const uint64_t election_ms = sim->parameters.election_ms;
    const uint64_t writes = sim_between(sim, 0, 12);

    sim->nodes[node].disk.slow = true;
    for (uint64_t i = 0; i < writes; i++) {
        sim_propose_at(sim, node);
    }
    sim_schedule(sim,
                 &(struct sim_event){.at_ms = sim->now_ms + sim_between(sim, 1, 3) * election_ms,
                                     .type = SIM_REJOIN,
                                     .node = node,
                                     .op = sim_random(sim)});
}

/* Isolates the leader `node`, which is the hardest test of the leader's lease. The leader stays
 * alive and keeps receiving reads, while the other servers elect a new leader and accept writes.
 * The server `deaf` lost contact with the old leader before the others did. */
static void sim_depose_now(struct sim *sim, size_t node, size_t deaf)
{
    const bool restarted = sim_chance(sim, 3000);

    sim_depose_cut(sim, node);
    if (restarted) {
        sim_depose_restart(sim, node, deaf);
    }
    if (sim_chance(sim, restarted ? 9000 : 5000)) {
        sim_depose_notify(sim, node);
    }
    if (sim_chance(sim, 3000)) {
        sim_rejoin_later(sim, node);
    }
    sim_depose_clients(sim, node);
}

/* Ends the isolation of `node`. The other servers first compact their logs, so that `node` is
 * likely to need a snapshot to catch up. */
static void sim_rejoin(struct sim *sim, size_t node)
{
    const size_t source = sim_between(sim, 0, sim->parameters.node_count - 1);

    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        if (i != node) {
            sim_node_compact(sim, i);
        }
    }
    sim_network_heal(sim);
    if (source != node && sim->nodes[source].disk.snapshot_index > 0 && sim_chance(sim, 5000)) {
        /* Deliver a snapshot to `node` ahead of other messages, as if it had requested one
         * earlier. */
        sim_schedule(sim, &(struct sim_event){.at_ms = sim->now_ms + sim_between(sim, 0, 3),
                                              .type = SIM_FETCHED,
                                              .node = node,
                                              .peer = sim->nodes[source].id,
                                              .index = sim->nodes[source].disk.snapshot_index,
                                              .term = sim->nodes[source].disk.snapshot_term,
                                              .duplicate = true});
    }
}

void sim_depose(struct sim *sim, size_t node)
{
    const uint64_t election_ms = sim->parameters.election_ms;
    const uint64_t guard_ms = sim->parameters.lease_guard_ms;
    size_t deaf = sim_between(sim, 0, sim->parameters.node_count - 1);
    uint64_t wait_ms = 0;

    switch (sim_between(sim, 0, 3)) {
    case 0:
        deaf = node;
        break;
    case 1: /* Isolate the leader while responses are in flight. */
        sim_propose_at(sim, node);
        deaf = node;
        wait_ms = sim_between(sim, 1, 2 * sim->parameters.latency_ms);
        break;
    /* Wait until the follower `deaf`, which is cut off first, no longer honours the leader's
     * lease. */
    case 2:
        wait_ms = sim_between(sim, guard_ms, guard_ms + election_ms);
        break;
    /* Wait until the follower `deaf`, which is cut off first, has timed out and keeps starting
     * elections. */
    default:
        wait_ms = sim_between(sim, election_ms, 4 * election_ms);
        break;
    }
    sim_network_heal(sim);
    sim->blocked[node][deaf] = deaf != node;
    sim_schedule(sim, &(struct sim_event){.at_ms = sim->now_ms + wait_ms,
                                          .type = SIM_DEPOSE,
                                          .node = node,
                                          .peer = deaf + 1,
                                          .op = sim_random(sim)});
}

/* --- two configurations --- */

void sim_elected(struct sim *sim, size_t node)
{
    uint64_t random;

    if (sim->parameters.split == 0 || sim->healed) {
        return;
    }
    const bool wanted = sim_fault_enter(sim, SIM_STREAM_SPLIT, &random);
    if (sim_chance(sim, sim->parameters.split) && wanted) {
        const uint64_t wait_ms =
            sim_chance(sim, 7000) ? 0 : sim_between(sim, 0, sim->parameters.election_ms);
        sim_trace(sim, node, "fault", "%zu: split", sim->fault_count - 1);
        sim_schedule(sim, &(struct sim_event){.at_ms = sim->now_ms + wait_ms,
                                              .type = SIM_ELECTED,
                                              .node = node,
                                              .op = sim_random(sim)});
    }
    sim_fault_leave(sim, random);
}

/* Partitions the network. At most `count` servers of the configuration, including the leader, end
 * up on the leader's side. Servers outside the configuration are put on a random side. */
static void sim_split_off(struct sim *sim, size_t node,
                          const struct raft_configuration *configuration, size_t count)
{
    const size_t node_count = sim->parameters.node_count;
    bool left[SIM_NODES_MAX];

    for (size_t i = 0; i < node_count; i++) {
        left[i] = sim_chance(sim, 5000);
    }
    count--;
    for (size_t i = 0; i < configuration->count; i++) {
        const size_t other = (size_t)configuration->servers[i].id - 1;
        left[other] = other != node && count > 0 && sim_chance(sim, 5000);
        count -= left[other] ? 1 : 0;
    }
    left[node] = true;
    for (size_t from = 0; from < node_count; from++) {
        for (size_t to = 0; to < node_count; to++) {
            sim->blocked[from][to] = left[from] != left[to];
        }
    }
}

/* Asks a newly elected leader to remove a voter. Then isolates the leader, alone or with up to half
 * of the voters. The two sides may then use different configurations. */
static void sim_split(struct sim *sim, size_t node)
{
    if (!sim_node_awake(sim, node) || sim->nodes[node].role != RAFT_LEADER) {
        return;
    }
    struct raft_configuration configuration = *raft_configuration(sim->nodes[node].raft);
    const size_t voters = sim_voters(&configuration);

    if (voters > 2) {
        size_t at = sim_between(sim, 0, configuration.count - 1);
        while (!configuration.servers[at].voter) {
            at = (at + 1) % configuration.count;
        }
        sim_change_remove(&configuration, at);
        sim_change_propose(sim, node, &configuration);
    }
    sim_split_off(sim, node, &configuration, sim_chance(sim, 5000) ? (voters + 1) / 2 : 1);
    sim_depose_notify(sim, node);
    if (sim_chance(sim, 4000)) {
        sim_rejoin_later(sim, node);
    }
    sim->stats.splits++;
}

void sim_duel_dispatch(struct sim *sim, const struct sim_event *event)
{
    const uint64_t random = sim->random;

    if (sim->healed) {
        return;
    }
    sim->random = event->op;
    switch ((int)event->type) {
    case SIM_DEPOSE:
        sim_depose_now(sim, event->node, (size_t)event->peer - 1);
        break;
    case SIM_REJOIN:
        sim_rejoin(sim, event->node);
        break;
    case SIM_ELECTED:
        sim_split(sim, event->node);
        break;
    case SIM_FALL:
        sim_crash_and_restart(sim, event->node, true);
        break;
    default:
        break;
    }
    sim_fault_leave(sim, random);
}
