/* Holds the events that are under way, and loses, delays and repeats datagrams. */

#include <assert.h>
#include <string.h>

#include "kv/util/macros.h"
#include "tests/sim/fence/fence_sim.h"

static struct event events[EVENTS_MAX];

bool host_runs(int member)
{
    if (member == SERVERS) {
        return !weather_is(SERVERS_DOWN);
    }
    return !suffers(member, HOST_DOWN) && !suffers(member, HOST_PAUSED);
}

bool connected(int from, int to)
{
    return host_runs(from) && host_runs(to) && world.cut_ms[from][to] <= world.now_ms &&
           world.cut_ms[to][from] <= world.now_ms;
}

struct event *event_add(enum event_kind kind, int member, uint64_t id, uint64_t delay_ms)
{
    assert(world.event_count < EVENTS_MAX);
    struct event *event = &events[world.event_count++];

    memset(event, 0, offsetof(struct event, view));
    event->at_ms = world.now_ms + 1 + delay_ms;
    event->kind = kind;
    event->member = member;
    event->id = id;
    return event;
}

void network_send(int from, int to, const struct fence_message *message)
{
    /* The last condition stands for the full buffer of a frozen receiver. */
    if (world.cut_ms[from][to] > world.now_ms || (weather_is(PACKETS_LOST) && chance(40)) ||
        world.event_count > EVENTS_MAX / 2) {
        return;
    }
    const bool late = weather_is(PACKETS_LATE);
    for (uint64_t copies = late ? between(1, 2) : 1; copies > 0; copies--) {
        const uint64_t delay_ms = late && chance(60) ? between(0, 200u << between(0, 9)) : 0;
        struct event *event = event_add(EVENT_DATAGRAM, to, 0, delay_ms + between(0, 30));

        event->source = from;
        event->message = *message;
    }
}

void network_hurry(void)
{
    for (size_t i = 0; i < world.event_count; i++) {
        events[i].at_ms = min_u64(events[i].at_ms, world.now_ms + 10 * SECOND);
    }
}

static bool is_due(const struct event *event)
{
    const int member = event->member;

    if (event->at_ms > world.now_ms) {
        return false;
    }
    return event->kind == EVENT_REQUEST || !world.members[member].process.running ||
           (process_runs(member) &&
            !(event->kind == EVENT_INSPECTION && suffers(member, DISK_STALLED)));
}

void network_step(void)
{
    for (size_t i = 0; i < world.event_count;) {
        if (!is_due(&events[i])) {
            i++;
            continue;
        }
        if (events[i].kind == EVENT_REQUEST) {
            store_on_request(&events[i]);
        } else {
            process_on_event(&events[i]);
        }
        const struct event *last = &events[--world.event_count];
        const bool large = last->kind == EVENT_REQUEST || last->kind == EVENT_VIEW;
        memmove(&events[i], last, large ? sizeof(*last) : offsetof(struct event, view));
    }
}
