/* Fuzzes the server port's protocol: the protocol byte, the hello and the frames. The input is fed
 * to an incoming link without a socket. The link may come up only after a valid hello. */

#include <stdlib.h>

#include "server/net/link.c" /* for its static parser */

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static struct link_identity self = {
    .id = {{1}}, .name = "self", .datacenter = "dc1", .cluster_id = {{9}}};

static void on_up(void *context, struct link *link, const struct link_identity *peer)
{
    (void)context;
    (void)link;
    assert(uuid_is_zero(&peer->cluster_id) || uuid_equal(&peer->cluster_id, &self.cluster_id));
    assert(!uuid_is_zero(&peer->id));
    assert(strcmp(peer->datacenter, "dc1") == 0);
}

static void on_down(void *context, struct link *link, const char *reason)
{
    (void)context;
    (void)link;
    (void)reason;
}

static void on_frame(void *context, struct link *link, uint8_t type, struct slice payload)
{
    (void)context;
    const struct uuid *cluster_id = &link_peer(link)->cluster_id;

    assert(link_is_up(link));
    assert(uuid_is_zero(cluster_id) || uuid_equal(cluster_id, &self.cluster_id));
    assert(type >= LINK_TYPE_FIRST);
    assert(payload.size <= LINK_FRAME_BYTES_MAX);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct link_handlers handlers = {
        .on_up = on_up, .on_down = on_down, .on_frame = on_frame};
    struct link_listener listener = {.self = &self, .handlers = &handlers};
    uv_loop_t loop;
    struct link *link;
    char *space;

    if (uv_loop_init(&loop) != 0) {
        abort();
    }
    link = link_new(&loop, &self, &handlers);
    link->listener = &listener;
    LIST_INSERT_HEAD(&listener.links, link, entry);
    listener.link_count = 1;
    link->state = LINK_GREETING;
    repair_start(&link->repair, &link->stream, 1, &link_repair_handlers, link);
    /* In a real server, the port's listener consumes this first byte before the link sees any
     * input. */
    if (size > 0 && data[0] == LINK_PROTOCOL_BYTE) {
        data++;
        size--;
    }
    space = buffer_reserve(&link->in, size + 1);
    memcpy(space, data, size);
    link->in.size = size;
    link_parse(link);
    link_free(link); /* This does nothing if the input already closed the link. */
    (void)uv_run(&loop, UV_RUN_DEFAULT);
    (void)uv_loop_close(&loop);
    return 0;
}
