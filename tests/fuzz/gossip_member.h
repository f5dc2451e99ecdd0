#ifndef TESTS_FUZZ_GOSSIP_MEMBER_H
#define TESTS_FUZZ_GOSSIP_MEMBER_H

/* A gossip member for the fuzz targets. Its outgoing messages are checked and discarded. */

#include <assert.h>

#include "server/gossip/core/gossip.h"

static void fuzz_send(void *context, const struct gossip_address *to, struct slice packet)
{
    (void)context;
    assert(to->port != 0);
    assert(packet.size > 0);
    assert(packet.size <= GOSSIP_PACKET_BYTES_MAX);
}

static void fuzz_call(void *context, const struct gossip_address *to, struct slice request)
{
    struct gossip_scan scan = {0};

    (void)context;
    assert(to->port != 0);
    assert(gossip_scan_stream(&scan, request));
}

static void fuzz_notify(void *context, const struct gossip_event *event)
{
    (void)context;
    assert(event->type != 0);
}

/* Creates a member, which the caller frees with gossip_free. A NULL `key` disables encryption. */
static struct gossip *fuzz_member(const char *name, const char *key)
{
    const struct gossip_tag tags[] = {{SLICE_LITERAL("dc"), SLICE_LITERAL("dc1")},
                                      {SLICE_LITERAL("segment"), SLICE_EMPTY},
                                      {SLICE_LITERAL("id"), slice_from_text(name)}};
    struct gossip_options options = {
        .name = slice_from_text(name),
        .address = {.ip = {192, 0, 2, 1}, .ip_size = 4, .port = 8301},
        .tags = tags,
        .tag_count = 3,
        .timing = GOSSIP_TIMING_LAN,
        .observe = true,
        .callbacks = {.send = fuzz_send, .call = fuzz_call, .notify = fuzz_notify},
    };

    if (key != NULL) {
        const char *failure = keyring_install(&options.keyring, slice_from_text(key));
        assert(failure == NULL);
    }
    struct gossip *member = gossip_new(&options, 0);
    assert(member != NULL);
    (void)gossip_set_cluster(member, &(struct uuid){.bytes = {1}});
    return member;
}

/* Advances the time to the member's next deadline and delivers a tick, `count` times in a row.
 * Returns the resulting time. */
static uint64_t fuzz_tick(struct gossip *member, uint64_t now_us, int count)
{
    for (int i = 0; i < count; i++) {
        const uint64_t deadline_us = gossip_deadline_us(member);

        now_us = deadline_us > now_us ? deadline_us : now_us;
        gossip_tick(member, now_us);
    }
    return now_us;
}

#endif
