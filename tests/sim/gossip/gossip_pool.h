/* A simulated gossip pool for gossip_sim. It runs the real gossip core in virtual time, on a
 * network with loss, delay and partitions. */

#ifndef TESTS_GOSSIP_GOSSIP_POOL_H
#define TESTS_GOSSIP_GOSSIP_POOL_H

#include "server/gossip/core/gossip_internal.h"

#define SECOND_US ((uint64_t)SECOND)
#define NOT_YET UINT64_MAX

enum {
    SEEDS = 3,
    /* The number of servers. A member counts as failed when a majority of them agree. The first
     * server is the leader. */
    SERVERS = 5,
    SETTLE_S = 60,
    WELL_S = 15,
};

struct node {
    struct sim *sim;
    struct gossip *core; /* NULL while the process is not running */
    char name[16];
    uint32_t address; /* the number that encodes its IP address; changes when the machine moves */
    /* The side of the network partition that the member is on. Only members on the same side can
     * communicate. */
    uint32_t part;
    uint64_t stopped_until_us;
    uint64_t tick_us;   /* when the member's next tick is due */
    uint64_t well_us;   /* when the member's process started */
    double deaf;        /* fraction of incoming datagrams lost */
    double mute;        /* fraction of outgoing datagrams lost */
    uint64_t steady_us; /* time of the last fault on this member */
    uint32_t buffered;  /* datagrams queued while the member is paused */
    bool left;          /* the member has left or is leaving */
    bool gone;
    uint64_t failed_us; /* when the leader marked the member failed, or 0 */
    uint64_t
        detection_us; /* when a majority of the servers confirmed the failure by probing, or 0 */
};

struct sim {
    uint64_t seed;
    uint64_t random;
    uint64_t now_us;
    struct event *heap;
    size_t event_count;
    size_t event_capacity;
    uint64_t order;
    struct node *nodes;
    uint32_t node_count;
    uint32_t *routes; /* maps an address number to a node */
    uint32_t route_count;
    double loss;
    uint64_t delay_us; /* maximum network delay */
    uint64_t alarms;   /* false alarms: times that the leader marked a healthy member failed */
    /* Times that a majority of the servers wrongly confirmed a healthy member as failed. */
    uint64_t false_failures;
    bool verbose;
};

/* Prepares `node_count` machines, none of which runs yet. sim_deinit frees them. */
void sim_init(struct sim *sim, uint64_t seed, uint32_t node_count);
void sim_deinit(struct sim *sim);
/* Returns a number from 0 to `below` - 1, which depends only on the seed. */
uint64_t sim_random(struct sim *sim, uint64_t below);
/* Prints a line with the virtual time, if the simulation is verbose. */
void sim_say(const struct sim *sim, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* Advances the virtual time by `us` microseconds, and delivers the events that become due. */
void sim_run(struct sim *sim, uint64_t us);
/* Starts the nodes one after another. Each joins through those of the first SEEDS members that are
 * already running. */
void sim_start_all(struct sim *sim, uint64_t between_us);
/* Starts all nodes in a steady state, in which each knows all others and has nothing to
 * broadcast. */
void sim_start_known(struct sim *sim);
/* Runs until all members have a correct view of `target`. If `target` is NULL, their view of every
 * member must be correct. Returns the seconds taken, or at least SETTLE_S on a timeout. */
double sim_settle(struct sim *sim, const struct node *target);
/* Returns an unused address number, which leads to the node at `position`. */
uint32_t sim_new_address(struct sim *sim, uint32_t position);
/* Starts the node's process, which then joins the pool. */
void node_start(struct node *node);
/* Ends the node's process without notice to the others. */
void node_kill(struct node *node);
/* Schedules the node's next tick. Call this after every call into the node's gossip core. */
void node_schedule(struct node *node);
/* Returns how many members have a wrong view of `target`. If `say` is set, traces each of those
 * members. */
size_t node_count_wrong(const struct node *target, bool say);

#endif
