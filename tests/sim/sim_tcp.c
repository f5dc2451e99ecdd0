/* Simulates the links between servers as TCP connections.
 *
 * A connection loses no message and keeps their order. A lost packet instead blocks everything
 * behind it until a retransmission gets through, and plain TCP doubles its delay with each attempt.
 * A few losses in a row thus silence a link for longer than an election timeout, which independent
 * message loss (sim_network.c) almost never does. A link with stream repair (server/net/repair.h)
 * retransmits at short, constant intervals.
 *
 * The times below are those of a cluster whose election timeout is 1 s. They are scaled to the
 * run's election timeout. */

#include <stdlib.h>
#include <string.h>

#include "server/net/repair.h"
#include "tests/sim/sim.h"

enum {
    TCP_RTO_MS = 200,            /* Linux's shortest retransmission timeout */
    TCP_USER_TIMEOUT_MS = 10000, /* A connection that makes no progress for this long fails. */
};

struct sim_segment {
    struct sim_event event;
    bool lost; /* No transmission has got through yet. */
};

static uint64_t tcp_scale(const struct sim *sim, uint64_t ms)
{
    return (ms * sim->parameters.election_ms + 999) / 1000;
}

/* Decides whether a packet that is sent now is lost. */
static bool tcp_loses(struct sim *sim, size_t from, size_t to)
{
    const unsigned loss = sim->healed                                     ? sim->healed_loss
                          : sim_fault_class_left_out(sim, SIM_CLASS_DROP) ? 0
                                                                          : sim->parameters.drop;
    const bool lost = sim->blocked[from][to] || sim_chance(sim, loss);

    sim->stats.drops += lost;
    return lost;
}

static void tcp_arm(struct sim *sim, size_t from, size_t to)
{
    struct sim_connection *connection = &sim->connections[from][to];
    const bool repairs = (sim->parameters.repairing >> from & sim->parameters.repairing >> to) & 1;
    const uint64_t wait_ms = !repairs                 ? (uint64_t)TCP_RTO_MS << connection->tries
                             : connection->tries == 0 ? REPAIR_STALL_MS
                             : connection->tries <= REPAIR_QUICK_TRIES ? REPAIR_REPEAT_MS
                                                                       : REPAIR_PROBE_MS;

    sim_schedule(sim, &(struct sim_event){.at_ms = sim->now_ms + tcp_scale(sim, wait_ms),
                                          .type = SIM_RETRANSMIT,
                                          .node = from,
                                          .peer = to + 1,
                                          .life = ++connection->timer});
}

/* Lets the segments before the first lost one arrive, in order. Returns their number. */
static size_t tcp_release(struct sim *sim, struct sim_connection *connection)
{
    size_t count = 0;

    for (; count < connection->count && !connection->segments[count].lost; count++) {
        struct sim_event *event = &connection->segments[count].event;
        const uint64_t at_ms = sim->now_ms + sim_between(sim, 1, sim->parameters.latency_ms);

        connection->arrival_ms = at_ms > connection->arrival_ms ? at_ms : connection->arrival_ms;
        event->at_ms = connection->arrival_ms;
        sim_schedule(sim, event);
    }
    if (count > 0) {
        connection->count -= count;
        memmove(connection->segments, connection->segments + count,
                connection->count * sizeof(*connection->segments));
        connection->tries = 0;
        connection->progress_ms = sim->now_ms;
    }
    return count;
}

static void tcp_discard(struct sim_connection *connection)
{
    for (size_t i = 0; i < connection->count; i++) {
        sim_message_free(connection->segments[i].event.message);
    }
    free(connection->segments);
    *connection = (struct sim_connection){.arrival_ms = connection->arrival_ms,
                                          .timer = connection->timer + 1};
}

void sim_tcp_send(struct sim *sim, size_t from, const struct sim_event *event)
{
    struct sim_connection *connection = &sim->connections[from][event->node];

    connection->segments = sim_grow(connection->segments, &connection->capacity,
                                    connection->count + 1, sizeof(*connection->segments));
    connection->segments[connection->count++] =
        (struct sim_segment){.event = *event, .lost = tcp_loses(sim, from, event->node)};
    if (connection->count == 1 && tcp_release(sim, connection) == 0) {
        connection->progress_ms = sim->now_ms;
        sim->stats.stalls++;
        tcp_arm(sim, from, event->node);
    }
}

void sim_tcp_retransmit(struct sim *sim, const struct sim_event *event)
{
    const size_t from = event->node, to = (size_t)event->peer - 1;
    struct sim_connection *connection = &sim->connections[from][to];

    if (event->life != connection->timer) {
        return;
    }
    if (sim->now_ms - connection->progress_ms >= tcp_scale(sim, TCP_USER_TIMEOUT_MS)) {
        sim->stats.resets++;
        sim_tcp_reset(sim, from, to);
        sim_schedule(sim,
                     &(struct sim_event){
                         .at_ms = sim->now_ms, .type = SIM_LOST, .node = from, .peer = to + 1});
        return;
    }
    /* Later gaps are filled only after the first, whose acknowledgement reveals them. */
    bool passes = true;

    for (size_t i = 0; i < connection->count && passes; i++) {
        if (connection->segments[i].lost) {
            connection->segments[i].lost = tcp_loses(sim, from, to);
            passes = !connection->segments[0].lost;
        }
    }
    connection->tries++;
    const size_t released = tcp_release(sim, connection);

    sim_trace(sim, from, "resend", "to %zu: %zu arrive, %zu wait", to + 1, released,
              connection->count);
    if (connection->count > 0) {
        tcp_arm(sim, from, to);
    }
}

void sim_tcp_reset(struct sim *sim, size_t a, size_t b)
{
    tcp_discard(&sim->connections[a][b]);
    tcp_discard(&sim->connections[b][a]);
}

void sim_tcp_flush(struct sim *sim)
{
    for (size_t from = 0; from < SIM_NODES_MAX; from++) {
        for (size_t to = 0; to < SIM_NODES_MAX; to++) {
            struct sim_connection *connection = &sim->connections[from][to];

            for (size_t i = 0; i < connection->count; i++) {
                connection->segments[i].lost = false;
            }
            (void)tcp_release(sim, connection);
            tcp_discard(connection);
        }
    }
}
