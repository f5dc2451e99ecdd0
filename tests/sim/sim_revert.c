/* Reverts the disks of any servers at any time, between crashes and partitions. It checks these
 * rules:
 *
 * - Two servers that call themselves fit have one history, once the network has been whole for a
 *   few election timeouts.
 * - No write is lost if a voter that has it could campaign, and was reachable throughout the wait
 *   of the reverted servers and the election.
 * - No server rejects a leader or gives up its log unless a write was lost.
 * - After a single revert, all servers end with one history and no operator has to act. */

#include <inttypes.h>
#include <stdlib.h>

#include "tests/sim/sim_revert.h"

enum {
    /* The durations of a run's phases, in election timeouts. */
    REVERT_FAULT_ELECTIONS = 60,
    REVERT_RECOVERY_ELECTIONS = 30,
    /* The time to connect, to report a position, and for a deposed leader's followers to notice. */
    REVERT_CONTACT_MS = 4 * REVERT_ELECTION_MS,
    REVERT_WRITE_MS = 50, /* the average interval between writes */
};

/* --- checks --- */

static bool revert_has_acknowledged(const struct revert *revert, size_t node)
{
    const struct revert_disk *disk = &revert->servers[node].disk;

    return disk->last_index >= revert->acknowledged_index &&
           disk->log[revert->acknowledged_index].hash == revert->acknowledged_hash;
}

/* Returns true if a majority of the server's voters has been able to vote since `since_ms`. */
static bool revert_has_quorum(const struct revert *revert, size_t node, uint64_t since_ms)
{
    const uint64_t voters = revert_voters(&revert->servers[node]);
    int able = 0;

    for (size_t i = 0; i < revert->count; i++) {
        const struct revert_server *server = &revert->servers[i];

        able += (voters >> i & 1) != 0 && server->raft != NULL && !server->disk.catching_up &&
                server->started_ms <= since_ms;
    }
    return able > __builtin_popcountll(voters) / 2;
}

/* Fails if the election of `leader`, which lacks an acknowledged write, was avoidable. */
static void revert_check_loss(const struct revert *revert, size_t leader)
{
    uint64_t wait_ms = revert->sim->now_ms; /* when the first of the reverted servers started */
    bool reverted = false;

    for (size_t i = 0; i < revert->count; i++) {
        const struct revert_server *server = &revert->servers[i];

        reverted = reverted || server->reverted;
        if (server->reverted && !revert_has_acknowledged(revert, i) &&
            server->started_ms < wait_ms) {
            wait_ms = server->started_ms;
        }
    }
    sim_require(revert->sim, reverted, "a write is lost without a revert");
    for (size_t i = 0; i < revert->count && revert->whole_ms <= wait_ms; i++) {
        const struct revert_server *server = &revert->servers[i];

        if (server->campaigns_from_ms > wait_ms || !revert_has_acknowledged(revert, i)) {
            continue;
        }
        /* An older configuration can have a quorum while the current one has none. */
        sim_require(revert->sim,
                    revert_voters(server) != revert_voters(&revert->servers[leader]) &&
                        !revert_has_quorum(revert, i, wait_ms),
                    "leader %zu lacks a write, although server %zu has it and was reachable",
                    leader + 1, i + 1);
    }
}

void revert_check_leader(struct revert *revert, size_t node, bool elected)
{
    const struct revert_server *server = &revert->servers[node];
    const raft_index index = raft_commit_index(server->raft);
    const bool commits = raft_term_at(server->raft, index) == raft_term_now(server->raft) &&
                         index > server->commit_index;

    revert->sim->stats.elections += elected;
    revert->servers[node].commit_index = index;
    if (!elected && !commits) {
        return;
    }
    if (!revert->lost && !revert_has_acknowledged(revert, node)) {
        sim_trace(revert->sim, node, "loses", "entry %" PRIu64, revert->acknowledged_index);
        if (elected) {
            revert_check_loss(revert, node);
        }
        revert->lost = true;
        revert->sim->stats.lost_writes++;
    }
    if (commits && (index > revert->acknowledged_index || !revert_has_acknowledged(revert, node))) {
        revert->acknowledged_index = index;
        revert->acknowledged_hash = server->disk.log[index].hash;
        revert->sim->stats.commits++;
    }
}

static void revert_check_pair(const struct revert *revert, size_t a, size_t b)
{
    const struct revert_server *one = &revert->servers[a];
    const struct revert_server *other = &revert->servers[b];
    raft_index index = raft_commit_index(one->raft);

    if (index > raft_commit_index(other->raft)) {
        index = raft_commit_index(other->raft);
    }
    sim_require(revert->sim, one->disk.log[index].hash == other->disk.log[index].hash,
                "servers %zu and %zu are fit, and differ at entry %" PRIu64, a + 1, b + 1, index);
}

static void revert_check_histories(const struct revert *revert)
{
    const uint64_t now_ms = revert->sim->now_ms;
    size_t fit[REVERT_SERVERS_MAX];
    size_t count = 0;

    if (revert->whole_ms == UINT64_MAX || now_ms < revert->whole_ms + REVERT_CONTACT_MS) {
        return;
    }
    for (size_t i = 0; i < revert->count; i++) {
        if (revert_is_fit(revert, i) &&
            now_ms >= revert->servers[i].started_ms + REVERT_CONTACT_MS) {
            fit[count++] = i;
        }
    }
    for (size_t a = 0; a < count; a++) {
        for (size_t b = a + 1; b < count; b++) {
            revert_check_pair(revert, fit[a], fit[b]);
        }
    }
}

/* --- faults --- */

/* Blocks the links between the servers in the bit mask `side` and the others. */
static void revert_partition(struct revert *revert, uint64_t side)
{
    bool whole = true;

    sim_trace(revert->sim, 0, "partition", "%" PRIx64, side);
    for (size_t from = 0; from < revert->count; from++) {
        for (size_t to = 0; to < revert->count; to++) {
            struct revert_link *link = &revert->links[from][to];

            link->blocked = (side >> from & 1) != (side >> to & 1);
            if (link->blocked) {
                link->up_ms = UINT64_MAX;
                link->count = 0;
                whole = false;
            }
        }
    }
    if (!whole) {
        revert->whole_ms = UINT64_MAX;
        revert->sim->stats.partitions_symmetric++;
    } else if (revert->whole_ms == UINT64_MAX) {
        revert->whole_ms = revert->sim->now_ms;
    }
}

static void revert_crash(struct revert *revert, size_t node)
{
    struct sim *sim = revert->sim;

    sim_trace(sim, node, "crash", "of the machine");
    revert_stop(revert, node);
    revert->servers[node].start_due_ms = sim->now_ms + sim_between(sim, 1, 12 * REVERT_ELECTION_MS);
    sim->stats.crashes++;
}

static void revert_disk(struct revert *revert, size_t node)
{
    struct revert_server *server = &revert->servers[node];

    revert_crash(revert, node);
    sim_trace(revert->sim, node, "reverted", "to entry %" PRIu64, server->image.last_index);
    server->disk = server->image;
    server->reverted = true;
    revert->sim->stats.reverts++;
    /* The worst case is that the servers which lack the latest writes all start together. */
    if (sim_chance(revert->sim, 5000)) {
        for (size_t i = 0; i < revert->count; i++) {
            revert->servers[i].start_due_ms = server->start_due_ms;
        }
    }
}

static void revert_fault(struct revert *revert)
{
    struct sim *sim = revert->sim;
    const size_t node = sim_between(sim, 0, revert->count - 1);
    struct revert_server *server = &revert->servers[node];
    const uint64_t choice = sim_between(sim, 0, 9);
    /* Every second run has one revert at most, and is required to recover. */
    const bool may_revert = sim->options.seed % 2 == 0 || sim->stats.reverts == 0;

    if (choice == 0) {
        revert_partition(revert, sim_random(sim));
    } else if (choice <= 2) {
        revert_partition(revert, 0);
    } else if (choice <= 5 && server->running) {
        revert_crash(revert, node);
    } else if (choice == 6 && server->raft != NULL) {
        revert_compact(revert, node);
    } else if (choice == 7) {
        server->image = server->disk;
    } else if (choice >= 8 && server->image.term != 0 && may_revert) {
        revert_disk(revert, node);
    }
}

/* --- the run --- */

/* Lets a leader append a write, or promote a server that has caught up, as autopilot does. */
static void revert_lead(struct revert *revert, size_t node)
{
    struct sim *sim = revert->sim;
    const struct revert_server *server = &revert->servers[node];
    const size_t other = sim_between(sim, 0, revert->count - 1);
    const struct revert_server *candidate = &revert->servers[other];
    const uint64_t voters = revert_voters(server);
    struct raft_progress progress;

    if ((voters >> other & 1) == 0 && candidate->raft != NULL && !candidate->disk.catching_up &&
        raft_progress(server->raft, other + 1, sim->now_ms, &progress) &&
        progress.match_index == server->disk.last_index &&
        progress.last_contact_ms < REVERT_ELECTION_MS) {
        revert_propose(revert, node, RAFT_ENTRY_CONFIGURATION, voters | (uint64_t)1 << other);
    } else {
        revert_propose(revert, node, RAFT_ENTRY_COMMAND, ++sim->next_value);
    }
}

static void revert_advance(struct revert *revert)
{
    struct sim *sim = revert->sim;

    sim->now_ms++;
    for (size_t i = 0; i < revert->count; i++) {
        const struct revert_server *server = &revert->servers[i];

        if (!server->running && sim->now_ms >= server->start_due_ms) {
            revert_start(revert, i);
        }
        if (server->running) {
            revert_tick(revert, i);
        }
        if (server->raft != NULL && raft_role(server->raft) == RAFT_LEADER &&
            sim_between(sim, 1, REVERT_WRITE_MS) == 1) {
            revert_lead(revert, i);
        }
    }
    if (sim->now_ms % 10 == 0) {
        revert_check_histories(revert);
    }
}

/* Returns true if all servers are fit, and have committed the entry at `index`. */
static bool revert_all_fit(const struct revert *revert, raft_index index)
{
    for (size_t i = 0; i < revert->count; i++) {
        if (!revert_is_fit(revert, i) || raft_commit_index(revert->servers[i].raft) < index) {
            return false;
        }
    }
    return true;
}

/* Stops the faults. A site that began with one voter is exempt from recovery after a loss, because
 * no majority of its voters can outvote that one. */
static void revert_demand_recovery(struct revert *revert, bool grew)
{
    struct sim *sim = revert->sim;
    const uint64_t until_ms = sim->now_ms + REVERT_RECOVERY_ELECTIONS * REVERT_ELECTION_MS;

    revert_partition(revert, 0);
    while (sim->now_ms < until_ms) {
        revert_advance(revert);
    }
    const raft_index index = revert->acknowledged_index;

    while (sim->now_ms < until_ms + REVERT_ELECTION_MS) {
        revert_advance(revert);
    }
    sim_require(sim,
                revert_all_fit(revert, index) || sim->stats.reverts > 1 || (grew && revert->lost),
                "a server stays unfit although all faults have stopped");
}

void sim_revert(const struct sim_options *options, struct sim_stats *stats)
{
    struct sim *sim = calloc(1, sizeof(*sim));
    struct revert *revert = calloc(1, sizeof(*revert));

    if (sim == NULL || revert == NULL) {
        fputs("out of memory\n", stderr);
        exit(3);
    }
    sim->options = *options;
    sim->random = options->seed * 0xD1342543DE82EF95U;
    revert->sim = sim;
    revert->count = 3 + 2 * sim_between(sim, 0, 1);
    const bool grows = sim_chance(sim, 2500); /* The site begins with one voter. */
    const uint64_t fault_ms = sim_between(sim, REVERT_ELECTION_MS / 2, 2 * REVERT_ELECTION_MS);
    uint64_t voters = ((uint64_t)1 << revert->count) - 1;

    if (grows) {
        voters = 1;
    }
    for (size_t i = 0; i < revert->count; i++) {
        revert_bootstrap(revert, i, voters);
        revert->servers[i].image = revert->servers[i].disk;
        revert_stop(revert, i);
    }
    while (sim->now_ms < REVERT_FAULT_ELECTIONS * REVERT_ELECTION_MS) {
        if (sim_between(sim, 1, fault_ms) == 1) {
            revert_fault(revert);
        }
        revert_advance(revert);
    }
    revert_demand_recovery(revert, grows);
    for (size_t i = 0; i < revert->count; i++) {
        raft_free(revert->servers[i].raft);
    }
    sim->stats.sim_ms = sim->now_ms;
    sim_stats_add(stats, &sim->stats);
    free(revert);
    free(sim);
}
