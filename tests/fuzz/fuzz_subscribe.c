/* Fuzzes the states of a subscription. The input is a script that interleaves an agent's calls with
 * changes to the catalog, to its token, to the leader and to another datacenter. In the end, no
 * call, watch or charge may remain. */

/* This file plays the other datacenter. */
#define router_upstream fuzz_router_upstream
#define upstream_exchange_count fuzz_exchange_count
#define remote_watch_new fuzz_remote_watch_new
#define remote_watch_free fuzz_remote_watch_free

#include "server/api/consul/subscribe/subscribe_call.c" /* so that the names above apply to it */
#include "server/net/http/protobuf.h"
#include "tests/unit/support/h2_peer.h"
#include "tests/unit/support/http_fixture.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { FUZZ_STEPS_MAX = 100 };

static struct http_fixture fixture;
static enum subscribe_service offered;
static const char *const services[] = {"web", "WEB", "db", ""};

/* --- the other datacenter --- */

struct remote_watch {
    remote_watch_handler on_change; /* NULL if the slot is free or the watch has failed. */
    void *context;
};

static struct remote_watch remotes[PEER_STREAMS_MAX];
static size_t remotes_begun, remotes_open;

struct upstream *router_upstream(const struct router *router, struct slice datacenter)
{
    (void)router;
    return slice_equal(datacenter, SLICE_LITERAL("dc2")) ? (void *)remotes : NULL; /* never used */
}

size_t upstream_exchange_count(const struct upstream *upstream)
{
    (void)upstream;
    return remotes_open < 4 ? remotes_open : ROUTER_CLIENT_REQUESTS_MAX;
}

int remote_watch_new(const struct subscribe_options *options, const struct message_request *request,
                     remote_watch_handler on_change, void *context, struct remote_watch **out)
{
    (void)options;
    (void)request;
    remotes_open++;
    remotes[remotes_begun] = (struct remote_watch){on_change, context};
    *out = &remotes[remotes_begun++];
    return STORE_OK;
}

void remote_watch_free(struct remote_watch *watch)
{
    if (watch != NULL) {
        watch->on_change = NULL;
        remotes_open--;
    }
}

/* Sends a watch the local instances with an arbitrary index, or makes it fail. */
static void fuzz_remote(uint8_t choice)
{
    const struct remote_watch *watch = &remotes[choice % 4];
    struct store_txn txn;
    struct feed_view *view = NULL;

    if (watch->on_change == NULL) {
        return;
    }
    if (choice < 224) {
        struct feed *feed = feed_new(fixture.server.watches, "dc2");
        struct feed_follower follower = {0};

        store_read_begin(fixture.server.store, &txn);
        if (feed_follow(feed, &follower, &view_format, SLICE_LITERAL("web"))) {
            view = feed_read(&follower, &txn);
        }
        if (view != NULL) {
            feed_view_ref(view)->index = choice / 4;
        }
        feed_unfollow(&follower);
        feed_free(feed);
        fake_read_end(&txn);
    }
    watch->on_change(watch->context, view, 100, "failed");
    feed_view_unref(view);
}

/* --- this datacenter --- */

static void fuzz_apply(struct buffer *command)
{
    struct command_result result;

    fake_apply(&fixture.consensus, command, &result);
    buffer_deinit(command);
}

/* Registers an instance that is large enough for a step of its own, or removes it. */
static void fuzz_catalog(uint8_t choice)
{
    static const char address[SUBSCRIBE_STEP_BYTES];
    const char id = (char)('a' + choice % 4);
    const struct catalog_registration registration = {
        .node = {.name = SLICE_LITERAL("far"), .address = SLICE_LITERAL("192.0.2.1")},
        .has_service = true,
        .service = {.node = SLICE_LITERAL("far"),
                    .id = slice_from(&id, 1),
                    .name = slice_from_text(services[choice / 4 % 3]),
                    .address = slice_from(address, choice < 64 ? sizeof(address) : 0),
                    .port = choice}};
    struct buffer command = {0};

    if (choice < 192) {
        command_encode_register(&command, &registration);
    } else {
        command_encode_deregister(&command, SLICE_LITERAL("far"), slice_from(&id, 1), SLICE_EMPTY);
    }
    fuzz_apply(&command);
}

static void fuzz_token(enum acl_verb verb)
{
    const struct acl_record token = {.kind = ACL_TOKEN,
                                     .id = SLICE_LITERAL("11111111-1111-4111-8111-111111111111"),
                                     .name = SLICE_LITERAL("secret")};
    struct buffer command = {0};

    command_encode_acl(&command, verb, &token);
    fuzz_apply(&command);
}

static void fuzz_server(struct subscribe *subscribe, uint8_t choice)
{
    struct consensus *consensus = &fixture.consensus;
    struct consensus_read *read = TAILQ_FIRST(&consensus->reads);

    switch (choice % 8) {
    case 0:
        consensus->hold = !consensus->hold;
        break;
    case 1:
        consensus->failure =
            consensus->failure == CONSENSUS_OK ? CONSENSUS_ENOLEADER : CONSENSUS_OK;
        break;
    case 2:
        fixture.config.acl.enabled = !fixture.config.acl.enabled;
        subscribe_acl_changed(subscribe);
        break;
    case 3:
    case 4:
        fuzz_token(choice % 8 == 3 ? ACL_INITIALIZE : ACL_DELETE);
        break;
    case 5:
        watch_table_wake_all(fixture.server.watches); /* A snapshot has been restored. */
        break;
    case 6:
        offered = choice / 8 % (SUBSCRIBE_SERVES_ALL + 1);
        /* Waiting for the timer and for the agent's returns would take too long. */
        if (!LIST_EMPTY(&subscribe->conns)) {
            LIST_FIRST(&subscribe->conns)->state = choice < 128 ? CONN_TOLERATED : CONN_OPEN;
        }
        if (offered == SUBSCRIBE_SERVES_ALL) {
            calls_end_held(subscribe);
        } else {
            calls_refuse(subscribe);
        }
        break;
    default:
        if (read != NULL) {
            TAILQ_REMOVE(&consensus->reads, read, entry);
            read->done(read->context, consensus->failure, &(struct consensus_freshness){0});
        }
    }
}

/* --- the agent --- */

static void fuzz_subscribe(struct h2_peer *peer, struct reader *script)
{
    static const char *const tokens[] = {"", "secret", "secret", "unknown"};
    static const char *const datacenters[] = {"", "dc1", "dc2", "dc3"};
    const uint8_t names = reader_u8(script);
    const uint8_t shape = reader_u8(script);
    const bool transfers = shape >= 192;
    const struct h2_header headers[] = {
        {SLICE_LITERAL(":method"), SLICE_LITERAL("POST")},
        {SLICE_LITERAL(":scheme"), SLICE_LITERAL("http")},
        {SLICE_LITERAL(":authority"), SLICE_LITERAL("x")},
        {SLICE_LITERAL(":path"), slice_from_text(transfers ? CALL_PATH_TRANSFER : CALL_PATH)},
        {SLICE_LITERAL("x-consul-token"), slice_from_text(tokens[names / 4 % 4])},
        {SLICE_LITERAL("grpc-previous-rpc-attempts"), slice_from_text(shape & 64 ? "1" : "")}};
    const size_t number = peer->count;
    struct buffer body = {0};
    const size_t start = grpc_message_begin(&body);

    if (!transfers) {
        protobuf_put_number(&body, 1, names < 192 ? TOPIC_HEALTH : 2U + shape % 2);
    }
    protobuf_put_text(&body, 2, slice_from_text(services[names % 4]));
    protobuf_put_text(&body, 3, slice_from_text(tokens[names / 4 % 4]));
    protobuf_put_number(&body, 4, (shape & 4) != 0 ? UINT64_MAX : shape & 8U);
    protobuf_put_text(&body, 5, slice_from_text(datacenters[names / 16 % 4]));
    buffer_append_slice(&body, (shape & 16) != 0 ? peer_script_text(script) : SLICE_EMPTY);
    grpc_message_end(&body, start);
    peer_request(peer, headers, ARRAY_COUNT(headers), false);
    if (peer->count > number) {
        peer_send(peer, &peer->streams[number], buffer_slice(&body), (shape & 32) == 0);
    }
    buffer_deinit(&body);
}

static void fuzz_run(struct subscribe *subscribe, struct h2_peer *peer, struct reader *script)
{
    for (unsigned i = 0; i < FUZZ_STEPS_MAX && script->at < script->end; i++) {
        switch (reader_u8(script) % 8) {
        case 0:
            fuzz_subscribe(peer, script);
            break;
        case 1:
            peer_script_stream(peer, script);
            break;
        case 2:
            fuzz_catalog(reader_u8(script));
            break;
        case 3:
            fuzz_server(subscribe, reader_u8(script));
            break;
        case 4:
            fuzz_remote(reader_u8(script));
            break;
        default:
            peer_step(peer);
        }
    }
}

/* --- the connection --- */

static bool connected;

static enum subscribe_service fuzz_service(void *context)
{
    (void)context;
    return offered;
}

static void fuzz_on_lease_end(struct stream_lease *lease)
{
    (void)lease;
    connected = false;
}

static bool fuzz_lease_holds(const struct stream_lease *lease, const struct stream *stream)
{
    (void)lease;
    (void)stream;
    return true;
}

static void fuzz_on_close(struct stream *stream)
{
    (void)stream;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct stream_handlers handlers = {.on_close = fuzz_on_close};
    static const unsigned char address[16];
    struct reader script = reader_from(slice_from((const char *)data, size));
    struct stream accepted;
    struct h2_peer peer;

    if (fixture.server.http == NULL) {
        http_fixture_open(&fixture, -1); /* Only the store and the consensus module are used. */
    }
    struct stream_lease lease = {.on_end = fuzz_on_lease_end,
                                 .holds = fuzz_lease_holds,
                                 .budget = budget_new(BUDGET_SERVER, address)};
    struct feed *feed = feed_new(fixture.server.watches, "dc1");
    struct subscribe *subscribe =
        subscribe_new(&(struct subscribe_options){.loop = &fixture.loop,
                                                  .store = fixture.server.store,
                                                  .consensus = &fixture.consensus,
                                                  .router = (void *)&fixture, /* never used */
                                                  .watches = fixture.server.watches,
                                                  .feed = feed,
                                                  .acl = &fixture.config.acl,
                                                  .datacenter = "dc1",
                                                  .service = fuzz_service});

    fixture.config.acl.enabled = fixture.consensus.hold = false;
    fixture.consensus.failure = CONSENSUS_OK;
    offered = SUBSCRIBE_SERVES_ALL;
    remotes_begun = 0;
    connected = true;
    peer_open(&peer, &fixture.loop, reader_u8(&script) * 256U, &accepted, &handlers, NULL);
    accepted.lease = &lease;
    accepted.admitted = true;
    subscribe_take(subscribe, &accepted);
    stream_close(&accepted);
    fuzz_run(subscribe, &peer, &script);
    peer_close(&peer);
    while (size % 2 == 0 && connected) { /* Otherwise the server shuts down first. */
        (void)uv_run(&fixture.loop, UV_RUN_NOWAIT);
    }
    assert(connected || subscribe->call_count == 0);
    subscribe_free(subscribe);
    fake_step(&fixture.consensus.step_timer); /* A transfer of the leadership may be waiting. */
    do {
        (void)uv_run(&fixture.loop, UV_RUN_NOWAIT);
    } while (connected);
    assert(remotes_open == 0 && TAILQ_EMPTY(&fixture.consensus.reads));
    feed_free(feed);
    assert(watch_table_count(fixture.server.watches) == 0);
    budget_unref(lease.budget); /* It asserts that nothing is still charged. */
    /* This reference avoids an unused-function warning. All inputs share the fixture, so it is
     * never closed. */
    (void)http_fixture_close;
    return 0;
}
