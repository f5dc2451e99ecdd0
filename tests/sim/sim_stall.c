/* Checks progress when the network fails while disks are stalled. The checks begin with a healthy
 * cluster, and need the disk model of core mode.
 *
 * A leader that is cut off while the disks of a majority are stalled must confirm no read, and
 * reads must resume within two election timeouts of the network. A stalled leader that can send
 * but not receive must not prevent an election. */

#include "tests/sim/sim.h"

/* Returns the number of the leader's voters whose disks work. */
static size_t stall_working_voters(const struct sim *sim, size_t leader)
{
    const unsigned voters = sim_revert_voters(&sim->nodes[leader]);
    size_t count = 0;

    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        count += (voters >> i & 1) != 0 && !sim->nodes[i].disk.stalled;
    }
    return count;
}

static void stall_end(struct sim *sim)
{
    sim_network_heal(sim);
    sim_tcp_flush(sim);
    for (size_t i = 0; i < sim->parameters.node_count; i++) {
        sim->nodes[i].disk.stalled = false;
        sim_node_disk_hurry(sim, i);
    }
}

/* Cuts the leader off, and sometimes other links too. Some of the connections are reset. */
static void stall_cut(struct sim *sim, size_t leader)
{
    const unsigned others = (unsigned)sim_between(sim, 0, 2) * 5000;
    const unsigned resets = (unsigned)sim_between(sim, 0, 2) * 5000;

    for (size_t from = 0; from < sim->parameters.node_count; from++) {
        for (size_t to = 0; to < sim->parameters.node_count; to++) {
            sim->blocked[from][to] = from == leader || to == leader || sim_chance(sim, others);
            if (from != to && sim->blocked[from][to] && sim_chance(sim, resets)) {
                sim_tcp_reset(sim, from, to);
                sim_lost(sim, to, sim->nodes[from].id);
            }
        }
    }
}

/* Returns true if a read that starts now is confirmed within `limit_ms`. */
static bool stall_reads_within(struct sim *sim, size_t node, uint64_t limit_ms)
{
    const uint64_t until_ms = sim->now_ms + limit_ms;
    const uint64_t reads = sim->stats.reads;

    while (sim->stats.reads == reads && sim->now_ms < until_ms) {
        sim_read_at(sim, node);
        sim_advance(sim, sim->now_ms + sim->parameters.election_ms / 4);
    }
    return sim->stats.reads > reads;
}

void sim_stall_demand_reads(struct sim *sim)
{
    const uint64_t election_ms = sim->parameters.election_ms;
    const size_t leader = sim_leader_now(sim);
    const size_t voters = stall_working_voters(sim, leader);

    /* A leader that has offered its leadership to another server never resumes. */
    if (voters < 2 || sim->nodes[leader].offered_term == sim->nodes[leader].term) {
        return;
    }
    sim_trace(sim, leader, "stall", "no majority can store a vote");
    while (stall_working_voters(sim, leader) > voters / 2 || sim_chance(sim, 7000)) {
        sim->nodes[sim_between(sim, 0, sim->parameters.node_count - 1)].disk.stalled = true;
    }
    for (uint64_t cuts = sim_between(sim, 1, 2); cuts > 0; cuts--) {
        stall_cut(sim, leader);
        sim_advance(sim, sim->now_ms + election_ms);
        sim_require(sim, !stall_reads_within(sim, leader, sim_between(sim, 0, 4 * election_ms)),
                    "a leader without a quorum confirms a read");
        sim_network_heal(sim);
        sim_tcp_flush(sim);
        sim_require(sim, stall_reads_within(sim, leader, 2 * election_ms),
                    "reads do not resume with the network while the disks are stalled");
    }
    stall_end(sim);
}

void sim_stall_demand_election(struct sim *sim)
{
    const uint64_t election_ms = sim->parameters.election_ms;
    const uint64_t until_ms = sim->now_ms + 25 * election_ms;
    const size_t leader = sim_leader_now(sim);

    if (stall_working_voters(sim, leader) < 3) {
        return;
    }
    sim_trace(sim, leader, "stall", "the leader can send, but neither receive nor store");
    sim->nodes[leader].disk.stalled = true;
    for (size_t from = 0; from < sim->parameters.node_count; from++) {
        sim->blocked[from][leader] = true;
    }
    while (sim_leader_now(sim) == leader || sim_leader_now(sim) == SIM_NODES_MAX) {
        sim_require(sim, sim->now_ms < until_ms,
                    "a stalled leader that receives nothing prevents an election");
        sim_advance(sim, sim->now_ms + election_ms / 2);
    }
    stall_end(sim);
}
