/* Simulates a gossip pool in one process, deterministically and in virtual time. It runs the real
 * gossip core on a network with loss, delay and partitions, while machines die, pause, change their
 * address and return.
 *
 * gossip_sim stories FIRST COUNT
 *     Runs COUNT seeds with random faults. After the faults stop, all members must soon agree on
 *     the membership. Prints the seed of each failure.
 * gossip_sim story SEED
 *     Runs one such seed with a trace.
 * gossip_sim pool MEMBERS LOSS BAD
 *     Kills and restarts members one at a time and prints the detection time, false alarms and
 *     traffic as a table row. The network loses LOSS percent of all datagrams, and one member
 *     loses BAD percent of those that it sends.
 * gossip_sim table
 *     Prints the whole table.
 * gossip_sim cut MEMBERS CUT SECONDS SEED
 *     Isolates CUT members for SECONDS and measures how long the pool takes to recover. */

#include <assert.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tests/sim/gossip/gossip_pool.h"

enum {
    PARTS = 4,
    STEADY_S = 30,
    /* A run fails if one member regards another, reachable member as failed for longer than
     * this. */
    HELD_S = 10,
    QUIET_S = 60,
    PACKETS_QUIET = 3,
    DEATHS = 20,
    /* To save time, a measurement in a pool larger than this kills only DEATHS_OF_MANY members
     * instead of DEATHS. */
    MANY = 300,
    DEATHS_OF_MANY = 5,
    /* A measurement runs for at least this many member-hours, to count how often healthy members
     * are wrongly marked failed. */
    MEMBER_HOURS = 100,
    CUT_AFTER_S = 20,
    CUT_AGREE_S = 10,
};

/* --- random fault scenarios ("stories") --- */

static struct node *sim_any(struct sim *sim)
{
    return &sim->nodes[sim_random(sim, sim->node_count)];
}

static void story_fault(struct sim *sim)
{
    struct node *node = sim_any(sim);
    const uint64_t kind = sim_random(sim, 8);

    node->steady_us = sim->now_us;
    if (node->core == NULL) {
        sim_say(sim, "-- %s starts%s", node->name, kind < 2 ? " under a new address" : "");
        if (kind < 2) {
            node->address = sim_new_address(sim, (uint32_t)(node - sim->nodes));
        }
        node_start(node);
    } else if (kind < 3) {
        sim_say(sim, "-- %s is killed", node->name);
        node_kill(node);
    } else if (kind == 3 && !node->left && node >= &sim->nodes[SEEDS]) {
        sim_say(sim, "-- %s leaves", node->name);
        gossip_leave(node->core, sim->now_us);
        node_schedule(node);
        node->left = true;
    } else if (kind == 4) {
        node->stopped_until_us = sim->now_us + sim_random(sim, 60) * SECOND_US;
        sim_say(sim, "-- %s is paused", node->name);
    } else if (kind == 5) {
        node->deaf = (double)sim_random(sim, 11) / 10;
        node->mute = (double)sim_random(sim, 11) / 10;
        sim_say(sim, "-- %s has a bad cable: %.0f %% lost on the way in, %.0f %% out", node->name,
                100 * node->deaf, 100 * node->mute);
    } else {
        sim_say(sim, "-- %s is in another part of the network", node->name);
        node->part = (uint32_t)sim_random(sim, PARTS);
    }
}

/* Returns true if the member has been running without faults for STEADY_S seconds. */
static bool node_is_steady(const struct node *node)
{
    const uint64_t since_us =
        node->steady_us > node->stopped_until_us ? node->steady_us : node->stopped_until_us;

    return node->core != NULL && !node->left && node->deaf + node->mute == 0 &&
           since_us + STEADY_S * SECOND_US < node->sim->now_us;
}

/* Returns true if side `part` of the network contains a seed member (one that the others join
 * through) without recent faults. A member that restarts with a new address needs such a seed to
 * find the others. */
static bool part_has_seed(const struct sim *sim, uint32_t part)
{
    bool has = false;

    for (uint32_t i = 0; i < SEEDS; i++) {
        has |= node_is_steady(&sim->nodes[i]) && sim->nodes[i].part == part;
    }
    return has;
}

/* Runs for `seconds`. Returns false if one member regards another, reachable member as failed for
 * more than HELD_S seconds. `held_s` tracks that duration for each pair of members. */
static bool story_elapse(struct sim *sim, uint64_t seconds, uint8_t *held_s)
{
    for (uint64_t second = 0; second < seconds; second++) {
        sim_run(sim, SECOND_US);
        for (uint32_t i = 0; i < sim->node_count * sim->node_count; i++) {
            const struct node *observer = &sim->nodes[i / sim->node_count];
            const struct node *target = &sim->nodes[i % sim->node_count];
            const bool reaches = node_is_steady(observer) && node_is_steady(target) &&
                                 observer->part == target->part && part_has_seed(sim, target->part);
            const struct gossip_member *seen =
                reaches ? gossip_find(observer->core, slice_from_text(target->name)) : NULL;

            held_s[i] = seen != NULL && seen->status == GOSSIP_FAILED ? held_s[i] + 1 : 0;
            if (held_s[i] > HELD_S) {
                sim_say(sim, "%s has considered %s failed for %d s", observer->name, target->name,
                        HELD_S);
                return false;
            }
        }
    }
    return true;
}

/* Repairs the network, restarts the killed members and waits for all pauses to end. */
static void story_heal(struct sim *sim)
{
    uint64_t moving_us = sim->now_us;

    sim->loss = 0;
    for (uint32_t i = 0; i < sim->node_count; i++) {
        struct node *node = &sim->nodes[i];

        node->part = 0;
        node->deaf = node->mute = 0;
        if (node->core == NULL && !node->left) {
            node_start(node);
        }
        moving_us = node->stopped_until_us > moving_us ? node->stopped_until_us : moving_us;
    }
    sim_run(sim, moving_us - sim->now_us);
    sim_say(sim, "-- all faults have stopped");
}

static bool story_run(uint64_t seed, bool verbose)
{
    struct sim sim;

    sim_init(&sim, seed, 3 + (uint32_t)(seed * 7919 % 23));
    sim.verbose = verbose;
    sim.delay_us = sim_random(&sim, 20000);
    sim_start_all(&sim, SECOND_US / 10);
    sim.loss = (double)sim_random(&sim, 20) / 100;
    uint8_t *held_s = calloc(sim.node_count, sim.node_count);
    bool good = held_s != NULL;
    for (uint64_t i = 5 + sim_random(&sim, 20); i > 0 && good; i--) {
        story_fault(&sim);
        good = story_elapse(&sim, sim_random(&sim, 20), held_s);
    }
    free(held_s);
    if (good) {
        story_heal(&sim);
        const double settled_s = sim_settle(&sim, NULL);

        sim_say(&sim, "-- all agree after %.1f s", settled_s);
        good = settled_s < SETTLE_S;
        for (uint32_t i = 0; i < sim.node_count && !good; i++) {
            (void)node_count_wrong(&sim.nodes[i], true);
        }
    }
    if (!good) {
        printf("FAIL story %llu\n", (unsigned long long)seed);
    }
    sim_deinit(&sim);
    return good;
}

static int stories_run(uint64_t first, uint64_t count)
{
    uint64_t failed = 0;

    for (uint64_t seed = first; seed < first + count; seed++) {
        failed += !story_run(seed, false);
    }
    printf("%llu stories, %llu failed\n", (unsigned long long)count, (unsigned long long)failed);
    return failed == 0 ? 0 : 1;
}

/* --- measuring failure detection --- */

/* Computes the average number of datagrams and bytes that a member has sent. */
static void sim_traffic(const struct sim *sim, double *packets, double *bytes)
{
    *packets = *bytes = 0;
    for (uint32_t i = 0; i < sim->node_count; i++) {
        if (sim->nodes[i].core != NULL) {
            *packets += (double)gossip_counters(sim->nodes[i].core)->sent / sim->node_count;
            *bytes += (double)gossip_counters(sim->nodes[i].core)->sent_bytes / sim->node_count;
        }
    }
}

static int compare_doubles(const void *a, const void *b)
{
    const double difference = *(const double *)a - *(const double *)b;

    return difference < 0 ? -1 : difference > 0;
}

/* Kills a member and restarts it. Stores in `*failed_s` how long the leader took to mark the member
 * failed, and in `*detection_s` how long a majority of the servers took to confirm the failure. */
static void measure_death(struct sim *sim, double *failed_s, double *detection_s)
{
    const uint32_t first = sim->node_count > SERVERS ? SERVERS : SEEDS;
    struct node *victim = &sim->nodes[first + sim_random(sim, sim->node_count - first)];
    const uint64_t killed_us = sim->now_us;

    node_kill(victim);
    for (int i = 0; i < SETTLE_S && (victim->failed_us == 0 || victim->detection_us == 0); i++) {
        sim_run(sim, SECOND_US);
    }
    *failed_s = victim->failed_us == 0 ? SETTLE_S
                                       : ((double)victim->failed_us - (double)killed_us) / SECOND;
    *detection_s = victim->detection_us == 0
                       ? SETTLE_S
                       : ((double)victim->detection_us - (double)killed_us) / SECOND;
    node_start(victim);
    sim_run(sim, (WELL_S + 5) * SECOND_US);
}

/* Measures failure detection time, false alarms and traffic in a pool of `members`, and prints them
 * as a table row. The network loses `loss_percent` of all
 * datagrams, and one member loses `bad_percent` of those that it sends. */
static bool measure(uint32_t members, double loss_percent, double bad_percent)
{
    struct sim sim;
    double packets[2];
    double bytes[2];
    double failed_s[DEATHS];
    double detection_s[DEATHS];

    const int deaths = members > MANY ? DEATHS_OF_MANY : DEATHS;

    sim_init(&sim, 1, members);
    sim.delay_us = 500;
    sim_start_known(&sim);
    sim.loss = loss_percent / 100;
    sim.nodes[SEEDS - 1].mute = bad_percent / 100;
    sim_run(&sim, WELL_S * SECOND_US);
    sim_traffic(&sim, &packets[0], &bytes[0]);
    sim_run(&sim, QUIET_S * SECOND_US);
    sim_traffic(&sim, &packets[1], &bytes[1]);
    for (int i = 0; i < deaths; i++) {
        measure_death(&sim, &failed_s[i], &detection_s[i]);
    }
    const uint64_t end_us = MEMBER_HOURS * 3600 * SECOND_US / members;
    sim_run(&sim, end_us > sim.now_us ? end_us - sim.now_us : 0);

    const double hours = (double)sim.now_us / SECOND / 3600 * members;
    const double packet_rate = (packets[1] - packets[0]) / QUIET_S;
    qsort(failed_s, (size_t)deaths, sizeof(double), compare_doubles);
    qsort(detection_s, (size_t)deaths, sizeof(double), compare_doubles);
    printf(
        "| %u | %.0f %%%s | %.1f s, %.1f s | %.1f s, %.1f s | %.2f | %.2f | %.1f datagrams, %.0f "
        "bytes |\n",
        members, loss_percent, bad_percent > 0 ? ", one bad cable" : "", failed_s[deaths / 2],
        failed_s[deaths - 1], detection_s[deaths / 2], detection_s[deaths - 1],
        (double)sim.alarms / hours, (double)sim.false_failures / hours, packet_rate,
        (bytes[1] - bytes[0]) / QUIET_S);
    (void)fflush(stdout);
    /* Every death must be detected. Without packet loss, there must also be no false alarms, and
     * each member's traffic must stay below a limit that is independent of the pool size. */
    const bool good =
        detection_s[deaths - 1] < SETTLE_S &&
        (loss_percent + bad_percent > 0 || (packet_rate < PACKETS_QUIET && sim.alarms == 0));
    sim_deinit(&sim);
    return good;
}

static bool measure_all(void)
{
    static const uint32_t members[] = {5, 50, 300, 1000};
    static const double losses[] = {0, 1, 5, 10, 30, 0};
    bool good = true;

    for (size_t i = 0; i < 4 * 6; i++) {
        good &= measure(members[i / 6], losses[i % 6], i % 6 == 5 ? 90 : 0);
    }
    return good;
}

/* --- recovery from a partition --- */

/* Isolates `cut` members for `seconds` and measures the recovery. Returns the exit status. */
static int cut_run(uint32_t members, uint32_t cut, uint32_t seconds, uint64_t seed)
{
    struct sim sim;
    double packets[2];
    double bytes[2];

    sim_init(&sim, seed, members);
    sim.delay_us = 500;
    sim_start_known(&sim);
    sim_run(&sim, 5 * SECOND_US);
    for (uint32_t i = 0; i < cut; i++) {
        sim.nodes[members - 1 - i].part = 1;
    }
    sim_run(&sim, seconds * SECOND_US);
    for (uint32_t i = 0; i < cut; i++) {
        sim.nodes[members - 1 - i].part = 0;
    }
    sim_traffic(&sim, &packets[0], &bytes[0]);
    const uint64_t whole_us = sim.now_us;
    const double seen_s = sim_settle(&sim, &sim.nodes[members - 1]);
    const double agree_s = seen_s + sim_settle(&sim, NULL);
    const uint64_t end_us = whole_us + CUT_AFTER_S * SECOND_US;
    sim_run(&sim, end_us > sim.now_us ? end_us - sim.now_us : 0);
    sim_traffic(&sim, &packets[1], &bytes[1]);
    printf("%5u members, %u cut off for %u s: one of them alive for all after %.1f s, all agree "
           "after %.1f s; each sends %.0f datagrams, %.0f bytes in %u s\n",
           members, cut, seconds, seen_s, agree_s, packets[1] - packets[0], bytes[1] - bytes[0],
           CUT_AFTER_S);
    sim_deinit(&sim);
    return agree_s <= (cut == 1 ? 1.0 : CUT_AGREE_S) ? 0 : 1;
}

int main(int argc, char **argv)
{
    if (argc == 4 && strcmp(argv[1], "stories") == 0) {
        return stories_run(strtoull(argv[2], NULL, 10), strtoull(argv[3], NULL, 10));
    }
    if (argc == 3 && strcmp(argv[1], "story") == 0) {
        return story_run(strtoull(argv[2], NULL, 10), true) ? 0 : 1;
    }
    if (argc == 5 && strcmp(argv[1], "pool") == 0) {
        return measure((uint32_t)strtoul(argv[2], NULL, 10), strtod(argv[3], NULL),
                       strtod(argv[4], NULL))
                   ? 0
                   : 1;
    }
    if (argc == 2 && strcmp(argv[1], "table") == 0) {
        return measure_all() ? 0 : 1;
    }
    if (argc == 6 && strcmp(argv[1], "cut") == 0) {
        return cut_run((uint32_t)strtoul(argv[2], NULL, 10), (uint32_t)strtoul(argv[3], NULL, 10),
                       (uint32_t)strtoul(argv[4], NULL, 10), strtoull(argv[5], NULL, 10));
    }
    fprintf(stderr,
            "usage: gossip_sim stories FIRST COUNT | story SEED | pool MEMBERS LOSS BAD | table | "
            "cut MEMBERS CUT SECONDS SEED\n");
    return 2;
}
