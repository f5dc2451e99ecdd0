/* Fuzzes the payload of a user event. The event is either ignored or stored, and a decoded event
 * must survive an encode and decode round trip. */

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "server/gossip/events.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { FUZZ_BYTES_MAX = 64 * 1024 };

static void fuzz_on_event(void *context)
{
    ++*(unsigned *)context;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    unsigned noted = 0;
    const struct events_handlers handlers = {.context = &noted, .on_event = fuzz_on_event};
    struct buffer name = {0};
    struct buffer payload = {0};
    struct event event;
    struct event again;

    if (size > FUZZ_BYTES_MAX) {
        return 0;
    }
    struct events *events = events_new(&handlers);
    assert(events != NULL);
    const struct slice bytes = slice_from((const char *)data, size);

    events_receive(events, SLICE_LITERAL("consul:event:a"), bytes, 1);
    assert(events_count(events) == noted);
    if (events_decode(SLICE_LITERAL("consul:event:a"), bytes, &event)) {
        events_encode(&name, &payload, &event);
        const bool read = events_decode(buffer_slice(&name), buffer_slice(&payload), &again);
        assert(read && slice_equal(again.name, event.name));
        assert(slice_equal(again.payload, event.payload));
        assert(slice_equal(again.node_filter, event.node_filter));
        assert(uuid_equal(&again.id, &event.id));
    } else {
        assert(noted == 0);
    }
    events_free(events);
    buffer_deinit(&name);
    buffer_deinit(&payload);
    return 0;
}
