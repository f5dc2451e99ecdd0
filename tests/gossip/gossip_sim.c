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
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/gossip/core/gossip_internal.h"

#define SECOND_US ((uint64_t)SECOND)
#define NOT_YET UINT64_MAX

enum {
    PARTS = 4,
    /* The number of datagrams that fit into the socket buffer of a paused member. */
    BUFFERED_MAX = 256,
    CONNECT_TRIES = 3,
    SEEDS = 3,
    /* The number of servers. A member counts as failed when a majority of them agree. The first
     * server is the leader. */
    SERVERS = 5,
    RETRY_JOIN_S = 5,
    SETTLE_S = 60,
    STEADY_S = 30,
    /* A run fails if one member regards another, reachable member as failed for longer than
     * this. */
    HELD_S = 10,
    WELL_S = 15,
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

enum event_type { EVENT_TICK, EVENT_JOIN, EVENT_PACKET, EVENT_REQUEST, EVENT_RESPONSE };

struct event {
    uint64_t at_us;
    uint64_t order;
    enum event_type type;
    uint32_t to; /* address number of the destination */
    uint32_t from;
    struct slice bytes; /* owned by the event */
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

/* --- random numbers --- */

static uint64_t sim_random(struct sim *sim, uint64_t below)
{
    sim->random = sim->random * 6364136223846793005U + 1442695040888963407U;
    return (sim->random >> 33) % below;
}

static bool sim_chance(struct sim *sim, double probability)
{
    return (double)sim_random(sim, 1000000) < probability * 1000000;
}

static void sim_say(const struct sim *sim, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
static void sim_say(const struct sim *sim, const char *format, ...)
{
    va_list arguments;

    if (!sim->verbose) {
        return;
    }
    printf("%9.3f  ", (double)sim->now_us / SECOND_US);
    va_start(arguments, format);
    (void)vprintf(format, arguments);
    va_end(arguments);
    printf("\n");
}

/* --- the event queue, a binary heap --- */

static bool event_before(const struct event *a, const struct event *b)
{
    return a->at_us != b->at_us ? a->at_us < b->at_us : a->order < b->order;
}

static void sim_push(struct sim *sim, struct event event)
{
    if (sim->event_count == sim->event_capacity) {
        sim->event_capacity = 2 * sim->event_capacity + 1024;
        sim->heap = realloc(sim->heap, sim->event_capacity * sizeof(event));
        assert(sim->heap != NULL);
    }
    event.order = sim->order++;
    size_t at = sim->event_count++;
    for (; at > 0 && event_before(&event, &sim->heap[(at - 1) / 2]); at = (at - 1) / 2) {
        sim->heap[at] = sim->heap[(at - 1) / 2];
    }
    sim->heap[at] = event;
}

static struct event sim_pop(struct sim *sim)
{
    const struct event first = sim->heap[0];
    const struct event last = sim->heap[--sim->event_count];
    size_t at = 0;

    for (size_t child = 1; child < sim->event_count; child = 2 * at + 1) {
        if (child + 1 < sim->event_count &&
            event_before(&sim->heap[child + 1], &sim->heap[child])) {
            child++;
        }
        if (!event_before(&sim->heap[child], &last)) {
            break;
        }
        sim->heap[at] = sim->heap[child];
        at = child;
    }
    sim->heap[at] = last;
    return first;
}

/* --- the network --- */

static struct gossip_address address_of(uint32_t number)
{
    return (struct gossip_address){
        .ip = {10, (uint8_t)(number >> 16), (uint8_t)(number >> 8), (uint8_t)number},
        .ip_size = 4,
        .port = 8301,
    };
}

static uint32_t number_of(const struct gossip_address *address)
{
    return (uint32_t)(address->ip[1] << 16 | address->ip[2] << 8 | address->ip[3]);
}

/* Returns the running node at address `to`, or NULL if there is none or `from` cannot reach it. */
static struct node *sim_reach(const struct sim *sim, uint32_t from, uint32_t to)
{
    struct node *target = to < sim->route_count ? &sim->nodes[sim->routes[to]] : NULL;

    return target != NULL && target->core != NULL && target->address == to &&
                   target->part == sim->nodes[sim->routes[from]].part
               ? target
               : NULL;
}

static void sim_carry(struct sim *sim, enum event_type type, uint32_t from, uint32_t to,
                      uint64_t after_us, struct slice bytes)
{
    char *copy = malloc(bytes.size + 1);

    assert(copy != NULL);
    memcpy(copy, bytes.data, bytes.size);
    sim_push(sim, (struct event){.at_us = sim->now_us + after_us + 50 +
                                          sim_random(sim, sim->delay_us + 1),
                                 .type = type,
                                 .from = from,
                                 .to = to,
                                 .bytes = slice_from(copy, bytes.size)});
}

static void on_send(void *context, const struct gossip_address *to, struct slice packet)
{
    struct node *node = context;

    assert(packet.size <= 1400);
    if (!sim_chance(node->sim, node->sim->loss) && !sim_chance(node->sim, node->mute)) {
        sim_carry(node->sim, EVENT_PACKET, node->address, number_of(to), 0, packet);
    }
}

static double cable_passes(const struct node *node)
{
    return (1 - node->deaf) * (1 - node->mute);
}

/* Models a TCP connection attempt, which is retried after one second and again after two more. An
 * attempt succeeds only if both members can send and receive. */
static void sim_connect(struct sim *sim, enum event_type type, uint32_t from, uint32_t to,
                        struct slice bytes)
{
    const double passes = (1 - sim->loss) * cable_passes(&sim->nodes[sim->routes[from]]) *
                          cable_passes(&sim->nodes[sim->routes[to]]);
    uint64_t after_us = 0;

    for (uint64_t i = 0; i < CONNECT_TRIES; i++) {
        if (sim_chance(sim, passes)) {
            sim_carry(sim, type, from, to, after_us, bytes);
            return;
        }
        after_us += SECOND_US << i;
    }
}

static void on_call(void *context, const struct gossip_address *to, struct slice request)
{
    struct node *node = context;

    sim_connect(node->sim, EVENT_REQUEST, node->address, number_of(to), request);
}

static struct node *sim_find(const struct sim *sim, struct slice name)
{
    char text[16] = {0};

    assert(slice_copy_text(name, text, sizeof(text)));
    return &sim->nodes[strtoul(text + 1, NULL, 10)];
}

/* Returns true if the member has a good link and has run for long enough that no server should
 * consider it failed. */
static bool node_is_well(const struct node *node)
{
    return node->core != NULL && node->deaf + node->mute == 0 &&
           node->well_us + WELL_S * SECOND_US < node->sim->now_us;
}

/* Records in `*since_us` when the condition `is` became true. Returns true if it has just become
 * true. */
static bool note_since(uint64_t *since_us, bool is, uint64_t now_us)
{
    const bool begins = is && *since_us == 0;

    *since_us = !is ? 0 : begins ? now_us : *since_us;
    return begins;
}

/* Updates the failure times and false alarm counts after a server's view of `target` has
 * changed. */
static void sim_evaluate(struct sim *sim, struct node *target)
{
    const bool is_well = node_is_well(target);
    bool failed = false;
    size_t votes = 0;

    for (uint32_t i = 0; i < SERVERS && i < sim->node_count; i++) {
        const struct gossip_member *seen =
            sim->nodes[i].core == NULL
                ? NULL
                : gossip_find(sim->nodes[i].core, slice_from_text(target->name));

        if (seen != NULL && seen->status == GOSSIP_FAILED) {
            failed |= i == 0;
            votes += seen->silent;
        }
    }
    sim->alarms += note_since(&target->failed_us, failed, sim->now_us) && is_well;
    sim->false_failures +=
        note_since(&target->detection_us, votes > SERVERS / 2, sim->now_us) && is_well;
}

static void on_notify(void *context, const struct gossip_event *event)
{
    static const char *const words[] = {
        [GOSSIP_EVENT_JOINED] = "joined",    [GOSSIP_EVENT_UPDATED] = "updated",
        [GOSSIP_EVENT_FAILED] = "failed",    [GOSSIP_EVENT_LEFT] = "left",
        [GOSSIP_EVENT_REAPED] = "reaped",    [GOSSIP_EVENT_REFUSED] = "refused",
        [GOSSIP_EVENT_USER] = "user event",  [GOSSIP_EVENT_RESPONSE] = "response",
        [GOSSIP_EVENT_KEYRING] = "keyring",  [GOSSIP_EVENT_GONE] = "gone",
        [GOSSIP_EVENT_OBSERVED] = "observed"};
    struct node *node = context;
    struct sim *sim = node->sim;
    const struct slice name = event->member != NULL ? event->member->name : event->name;

    sim_say(sim, "%s: %.*s %s%s%s", node->name, (int)name.size, name.data, words[event->type],
            event->reason != NULL ? ": " : "", event->reason != NULL ? event->reason : "");
    node->gone |= event->type == GOSSIP_EVENT_GONE;
    if (node < &sim->nodes[SERVERS] && event->member != NULL) {
        sim_evaluate(sim, sim_find(sim, name));
    }
}

/* --- the machines --- */

/* Schedules the node's next tick. Call this after every call into the node's gossip core. */
static void node_schedule(struct node *node)
{
    const uint64_t deadline_us = gossip_deadline_us(node->core);

    if (deadline_us < node->tick_us) {
        node->tick_us = deadline_us > node->sim->now_us ? deadline_us : node->sim->now_us;
        sim_push(node->sim, (struct event){.at_us = node->tick_us,
                                           .type = EVENT_TICK,
                                           .from = node->address,
                                           .to = node->address});
    }
}

static uint32_t sim_new_address(struct sim *sim, uint32_t position)
{
    sim->routes = realloc(sim->routes, (sim->route_count + 1) * sizeof(uint32_t));
    assert(sim->routes != NULL);
    sim->routes[sim->route_count] = position;
    return sim->route_count++;
}

/* Models retry_join. The first SEEDS members serve as the join addresses, and the node periodically
 * contacts each of them that it does not know to be alive. Two parts of a pool therefore cannot
 * stay unaware of each other. */
static void node_join(struct node *node)
{
    struct sim *sim = node->sim;
    struct buffer request = {0};

    for (uint32_t i = 0; i < SEEDS && i < sim->node_count; i++) {
        const struct node *seed = &sim->nodes[i];
        const struct gossip_member *known = gossip_find(node->core, slice_from_text(seed->name));

        if (seed != node && seed->core != NULL &&
            (known == NULL || known->status != GOSSIP_ALIVE)) {
            buffer_clear(&request);
            gossip_join(node->core, &request);
            sim_connect(sim, EVENT_REQUEST, node->address, seed->address, buffer_slice(&request));
        }
    }
    buffer_deinit(&request);
    sim_push(sim, (struct event){.at_us = sim->now_us + RETRY_JOIN_S * SECOND_US,
                                 .type = EVENT_JOIN,
                                 .from = node->address,
                                 .to = node->address});
}

static void node_start(struct node *node)
{
    struct sim *sim = node->sim;
    char id[64];

    (void)snprintf(id, sizeof(id), "00000000-0000-4000-8000-%012u", (uint32_t)(node - sim->nodes));
    const struct gossip_tag tags[] = {
        {SLICE_LITERAL("role"), SLICE_LITERAL("node")},
        {SLICE_LITERAL("dc"), SLICE_LITERAL("dc1")},
        {SLICE_LITERAL("segment"), SLICE_EMPTY},
        {SLICE_LITERAL("id"), slice_from_text(id)},
        {SLICE_LITERAL("vsn"), SLICE_LITERAL("2")},
        {SLICE_LITERAL("vsn_min"), SLICE_LITERAL("2")},
        {SLICE_LITERAL("vsn_max"), SLICE_LITERAL("3")},
        {SLICE_LITERAL("build"), SLICE_LITERAL("1.8.7:")},
    };
    struct gossip_options options = {
        .name = slice_from_text(node->name),
        .address = address_of(node->address),
        .tags = tags,
        .tag_count = sizeof(tags) / sizeof(tags[0]),
        .timing = GOSSIP_TIMING_LAN,
        .observe = node < &sim->nodes[SERVERS],
        .seed = sim_random(sim, UINT32_MAX),
        .callbacks = {.context = node, .send = on_send, .call = on_call, .notify = on_notify},
    };
    node->core = gossip_new(&options, sim->now_us);
    assert(node->core != NULL);
    node->stopped_until_us = 0;
    node->tick_us = NOT_YET;
    node->well_us = sim->now_us;
    node->left = node->gone = false;
    node->deaf = node->mute = 0;
    node_join(node);
    node_schedule(node);
}

static void node_kill(struct node *node)
{
    gossip_free(node->core);
    node->core = NULL;
}

/* Delivers an event to a running node. */
static void node_step(struct node *node, const struct event *event)
{
    struct sim *sim = node->sim;
    const struct gossip_address from = address_of(event->from);
    struct buffer response = {0};
    struct errmsg err;

    switch (event->type) {
    case EVENT_TICK:
        node->tick_us = NOT_YET;
        gossip_tick(node->core, sim->now_us);
        break;
    case EVENT_JOIN:
        node_join(node);
        break;
    case EVENT_PACKET:
        gossip_receive(node->core, sim->now_us, &from, event->bytes);
        break;
    case EVENT_REQUEST:
        gossip_serve(node->core, sim->now_us, &from, event->bytes, &response);
        sim_connect(sim, EVENT_RESPONSE, event->to, event->from, buffer_slice(&response));
        break;
    case EVENT_RESPONSE:
        if (!gossip_receive_response(node->core, sim->now_us, event->bytes, &err)) {
            sim_say(sim, "%s: refused: %s", node->name, err.text);
        }
        break;
    }
    buffer_deinit(&response);
    if (node->gone) {
        node_kill(node);
    } else {
        node_schedule(node);
    }
}

static void sim_step(struct sim *sim, struct event event)
{
    struct node *node = sim_reach(sim, event.from, event.to);

    if (node != NULL && node->stopped_until_us > sim->now_us) {
        /* The process is paused, and its socket buffer holds a limited number of datagrams. */
        if (event.type != EVENT_PACKET || ++node->buffered <= BUFFERED_MAX) {
            event.at_us = node->stopped_until_us;
            node->tick_us = event.type == EVENT_TICK ? event.at_us : node->tick_us;
            sim_push(sim, event);
            return;
        }
    } else if (node != NULL && (event.type != EVENT_TICK || event.at_us == node->tick_us) &&
               (event.type != EVENT_PACKET || !sim_chance(sim, node->deaf))) {
        node->buffered = 0;
        node_step(node, &event);
    }
    free((char *)(uintptr_t)event.bytes.data);
}

static void sim_run(struct sim *sim, uint64_t us)
{
    const uint64_t end_us = sim->now_us + us;

    while (sim->event_count > 0 && sim->heap[0].at_us <= end_us) {
        const struct event event = sim_pop(sim);

        sim->now_us = event.at_us;
        sim_step(sim, event);
    }
    sim->now_us = end_us;
}

static void sim_init(struct sim *sim, uint64_t seed, uint32_t node_count)
{
    *sim = (struct sim){.seed = seed, .random = seed * 2 + 1, .node_count = node_count};
    sim->nodes = calloc(node_count, sizeof(struct node));
    assert(sim->nodes != NULL);
    for (uint32_t i = 0; i < node_count; i++) {
        sim->nodes[i].sim = sim;
        (void)snprintf(sim->nodes[i].name, sizeof(sim->nodes[i].name), "m%u", i);
        sim->nodes[i].address = sim_new_address(sim, i);
    }
}

static void sim_deinit(struct sim *sim)
{
    for (uint32_t i = 0; i < sim->node_count; i++) {
        gossip_free(sim->nodes[i].core);
    }
    for (size_t i = 0; i < sim->event_count; i++) {
        free((char *)(uintptr_t)sim->heap[i].bytes.data);
    }
    free(sim->heap);
    free(sim->nodes);
    free(sim->routes);
}

/* Starts the nodes one after another. Each joins through those of the first SEEDS members that are
 * already running. */
static void sim_start_all(struct sim *sim, uint64_t between_us)
{
    for (uint32_t i = 0; i < sim->node_count; i++) {
        node_start(&sim->nodes[i]);
        sim_run(sim, between_us);
    }
}

/* Starts all nodes in a steady state, in which each knows all others and has nothing to
 * broadcast. */
static void sim_start_known(struct sim *sim)
{
    const struct gossip_address nobody = {0};
    struct buffer request = {0};
    struct buffer response = {0};
    struct errmsg err;

    for (uint32_t i = 0; i < sim->node_count; i++) {
        node_start(&sim->nodes[i]);
        buffer_clear(&request);
        gossip_join(sim->nodes[i].core, &request);
        buffer_clear(&response);
        gossip_serve(sim->nodes[0].core, sim->now_us, &nobody, buffer_slice(&request), &response);
    }
    buffer_clear(&response);
    gossip_serve(sim->nodes[0].core, sim->now_us, &nobody, buffer_slice(&request), &response);
    for (uint32_t i = 0; i < sim->node_count; i++) {
        if (i > 0 && !gossip_receive_response(sim->nodes[i].core, sim->now_us,
                                              buffer_slice(&response), &err)) {
            sim_say(sim, "%s: refused: %s", sim->nodes[i].name, err.text);
        }
        gossip_queue_clear(sim->nodes[i].core);
    }
    buffer_deinit(&request);
    buffer_deinit(&response);
}

/* --- invariants --- */

static const char *const status_names[] = {
    [GOSSIP_ALIVE] = "alive",
    [GOSSIP_LEAVING] = "leaving",
    [GOSSIP_LEFT] = "left",
    [GOSSIP_FAILED] = "failed",
};

static bool is_right(const struct node *target, const struct gossip_member *seen)
{
    if (target->core != NULL && !target->left) {
        return seen != NULL && seen->status == GOSSIP_ALIVE &&
               number_of(&seen->address) == target->address;
    }
    /* The target is down or has left. "Failed" is correct in both cases, because a member that left
     * during a partition looks the same as one that failed. */
    return seen == NULL || seen->status == GOSSIP_FAILED ||
           (target->left && seen->status == GOSSIP_LEFT);
}

/* Returns how many members have a wrong view of `target`. If `say` is set, traces each of those
 * members. */
static size_t node_count_wrong(const struct node *target, bool say)
{
    const struct sim *sim = target->sim;
    size_t wrong = 0;

    for (uint32_t i = 0; i < sim->node_count; i++) {
        const struct node *observer = &sim->nodes[i];

        if (observer->core == NULL || observer->left) {
            continue;
        }
        const struct gossip_member *seen =
            gossip_find(observer->core, slice_from_text(target->name));
        if (!is_right(target, seen)) {
            wrong++;
            if (say) {
                sim_say(sim, "%s considers %s %s", observer->name, target->name,
                        seen != NULL ? status_names[seen->status] : "unknown");
            }
        }
    }
    return wrong;
}

/* Runs until all members have a correct view of `target`. If `target` is NULL, their view of every
 * member must be correct. Returns the seconds taken, or at least SETTLE_S on a timeout. */
static double sim_settle(struct sim *sim, const struct node *target)
{
    const uint64_t begin_us = sim->now_us;
    uint32_t right = 0;

    while (right < sim->node_count && sim->now_us - begin_us < SETTLE_S * SECOND_US) {
        const struct node *node = target != NULL ? target : &sim->nodes[right];

        if (node_count_wrong(node, false) > 0) {
            sim_run(sim, target != NULL || sim->node_count < 100 ? SECOND_US / 10 : SECOND_US);
            right = 0;
        } else {
            right = target != NULL ? sim->node_count : right + 1;
        }
    }
    return (double)(sim->now_us - begin_us) / SECOND_US;
}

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
