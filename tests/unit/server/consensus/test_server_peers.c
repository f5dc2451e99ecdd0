/* Tests that a server validates its peers. A peer's address must be an IP address, because servers
 * connect to it and store it in the Raft configuration. Messages from anyone who is not a server of
 * this cluster are ignored. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <netinet/in.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "server/consensus/peers.c" /* The tests call its callback for port_prefer. */
#include "server/net/link.h"
#include "tests/unit/support/unit.h"

/* ITERATIONS_MAX is the number of loop iterations after which a wait fails. */
enum { ITERATIONS_MAX = 60000, PING = LINK_TYPE_FIRST };

/* One server's listener for peer connections, and a client (the "speaker") that connects to the
 * listener. */
struct fixture {
    uv_loop_t loop;
    uv_timer_t tick;
    uint16_t port;
    struct peers *peers;
    struct link_identity speaker;
    struct link *link;
    unsigned ups, frames, failures, peer_downs;
};

static void on_up(void *context, struct link *link, const struct link_identity *peer)
{
    (void)link;
    (void)peer;
    ((struct fixture *)context)->ups++;
}

static void on_down(void *context, struct link *link, const char *reason)
{
    (void)link;
    (void)reason;
    ((struct fixture *)context)->failures++;
}

static void on_frame(void *context, struct link *link, uint8_t type, struct slice payload)
{
    (void)link;
    (void)type;
    (void)payload;
    ((struct fixture *)context)->frames++;
}

static void on_tick(uv_timer_t *timer)
{
    (void)timer;
}

static struct link_handlers handlers = {
    .on_up = on_up, .on_down = on_down, .on_frame = on_frame, .on_failed = on_down};

static uint16_t free_port(void)
{
    struct sockaddr_in address = {.sin_family = AF_INET};
    socklen_t size = sizeof(address);
    const int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    assert_int_equal(bind(fd, (struct sockaddr *)&address, size), 0);
    assert_int_equal(getsockname(fd, (struct sockaddr *)&address, &size), 0);
    (void)close(fd);
    return ntohs(address.sin_port);
}

static void peers_on_peer_frame(void *context, raft_id from, uint8_t type, struct slice payload)
{
    (void)from;
    on_frame(context, NULL, type, payload);
}

static void peers_on_peer_up(void *context, raft_id id)
{
    (void)context;
    (void)id;
}

static void peers_on_peer_down(void *context, raft_id id)
{
    (void)id;
    ((struct fixture *)context)->peer_downs++;
}

static const struct link_identity self = {.id.bytes = {1},
                                          .name = "node1",
                                          .datacenter = "dc1",
                                          .address = "127.0.0.1",
                                          .cluster_id.bytes = {7}};

static enum peers_repetition never_repeated(uint8_t type)
{
    (void)type;
    return PEERS_ONCE;
}

static void listen_for_peers(struct fixture *fixture)
{
    const struct peers_handlers peer_handlers = {.context = fixture,
                                                 .repetition = never_repeated,
                                                 .on_frame = peers_on_peer_frame,
                                                 .on_up = peers_on_peer_up,
                                                 .on_down = peers_on_peer_down};
    struct errmsg err = {""};
    int rc = -1;

    /* Retry with a new port if another process takes the free one before we can bind it. */
    for (int attempt = 0; attempt < 20 && rc != 0; attempt++) {
        fixture->port = free_port();
        rc = peers_new(&fixture->loop, "127.0.0.1", fixture->port, &self, &peer_handlers,
                       &fixture->peers, &err);
    }
    assert_int_equal(rc, 0);
}

static int setup(void **state)
{
    struct fixture *fixture = calloc(1, sizeof(*fixture));

    assert_non_null(fixture);
    assert_int_equal(uv_loop_init(&fixture->loop), 0);
    assert_int_equal(uv_timer_init(&fixture->loop, &fixture->tick), 0);
    assert_int_equal(uv_timer_start(&fixture->tick, on_tick, 1, 1), 0);
    fixture->speaker = (struct link_identity){.id.bytes = {2},
                                              .name = "node2",
                                              .datacenter = "dc1",
                                              .address = "127.0.0.1",
                                              .serf_port = 1,
                                              .server_port = 2};
    handlers.context = fixture;
    *state = fixture;
    return 0;
}

static int teardown(void **state)
{
    struct fixture *fixture = *state;

    link_free(fixture->link);
    peers_free(fixture->peers);
    uv_close((uv_handle_t *)&fixture->tick, NULL);
    (void)uv_run(&fixture->loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&fixture->loop), 0);
    free(fixture);
    return 0;
}

static void dial(struct fixture *fixture)
{
    struct errmsg err = {""};

    assert_int_equal(link_dial(&fixture->loop, "127.0.0.1", fixture->port, &fixture->speaker,
                               &handlers, &fixture->link, &err),
                     0);
}

/* Runs the loop until `*count` is nonzero. */
static void wait_for(struct fixture *fixture, const unsigned *count)
{
    for (int i = 0; i < ITERATIONS_MAX && *count == 0; i++) {
        (void)uv_run(&fixture->loop, UV_RUN_ONCE);
    }
    assert_true(*count > 0);
}

static void a_peer_without_an_ip_address_is_refused(void **state)
{
    struct fixture *fixture = *state;

    listen_for_peers(fixture);
    (void)strcpy(fixture->speaker.address, "localhost");
    dial(fixture);
    wait_for(fixture, &fixture->failures);
    assert_int_equal(fixture->ups, 0);
}

/* Raft messages are accepted only from a known peer or from a server with this cluster's ID.
 * Regression test: anyone who could reach the server port could send Raft messages and depose the
 * leader. */
static void raft_messages_are_accepted_only_from_the_cluster(void **state)
{
    static const struct {
        const char *name;
        /* the cluster ID of the connecting server, or 0 for none; the listening server's ID is 7 */
        uint8_t cluster;
        bool dialled;
        unsigned frames;
    } cases[] = {
        {"a stranger", 0, false, 0},
        {"a member, or a server of the configuration", 0, true, 1},
        {"a server of the cluster that we have yet to hear of", 7, false, 1},
    };
    struct fixture *fixture = *state;

    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct errmsg err = {""};

        fixture->ups = fixture->frames = fixture->peer_downs = 0;
        listen_for_peers(fixture);
        if (cases[i].dialled) {
            assert_int_equal(peers_set(fixture->peers, peers_id(&fixture->speaker.id),
                                       "127.0.0.1:2", "127.0.0.1:2", &err),
                             0);
        }
        fixture->speaker.cluster_id = (struct uuid){.bytes = {cases[i].cluster}};
        dial(fixture);
        wait_for(fixture, &fixture->ups);
        assert_true(link_send(fixture->link, PING, SLICE_LITERAL("vote for me")));
        link_flush(fixture->link);
        /* Close the connection. The listener sees the close only after the frame, so once it
         * reports the peer as down, it has either delivered or dropped that frame. */
        link_free(fixture->link);
        fixture->link = NULL;
        wait_for(fixture, &fixture->peer_downs);
        if (fixture->frames != cases[i].frames) {
            fail_msg("%s: heard %u times", cases[i].name, fixture->frames);
        }
        peers_free(fixture->peers);
        fixture->peers = NULL;
    }
}

static void only_the_address_of_a_peer_bypasses_the_queue_of_handshakes(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};

    listen_for_peers(fixture);
    assert_int_equal(peers_set(fixture->peers, 2, "127.0.0.2:2", "127.0.0.2:2", &err), 0);
    assert_true(peers_has_ip(fixture->peers, "127.0.0.2"));
    assert_true(peers_has_ip(fixture->peers, "::ffff:127.0.0.2"));
    assert_false(peers_has_ip(fixture->peers, "127.0.0.20"));
    assert_false(peers_has_ip(fixture->peers, "::ffff:127.0.0.3"));
    peers_forget(fixture->peers, 2);
    assert_false(peers_has_ip(fixture->peers, "127.0.0.2"));
}

static unsigned failed_dials;

static void count_failed_dial(void *context, struct link *link, const char *reason)
{
    (void)context;
    (void)link;
    (void)reason;
    failed_dials++;
}

static void a_peer_that_connects_is_dialled_without_the_backoff(void **state)
{
    struct fixture *fixture = *state;
    struct errmsg err = {""};

    listen_for_peers(fixture);
    fixture->peers->dialled.on_failed = count_failed_dial;
    assert_int_equal(peers_set(fixture->peers, peers_id(&fixture->speaker.id), "127.0.0.1:2",
                               "127.0.0.1:2", &err),
                     0);
    for (int i = 0; i < 4; i++) {
        failed_dials = 0;
        wait_for(fixture, &failed_dials);
    }
    failed_dials = 0;
    dial(fixture);
    wait_for(fixture, &fixture->ups);
    /* The backoff is now 400 ms, and an idle iteration takes one. */
    for (int i = 0; i < 100 && failed_dials == 0; i++) {
        (void)uv_run(&fixture->loop, UV_RUN_ONCE);
    }
    assert_true(failed_dials > 0);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(a_peer_without_an_ip_address_is_refused),
        TEST(raft_messages_are_accepted_only_from_the_cluster),
        TEST(a_peer_that_connects_is_dialled_without_the_backoff),
        TEST(only_the_address_of_a_peer_bypasses_the_queue_of_handshakes),
    };
#undef TEST
    (void)signal(SIGPIPE, SIG_IGN); /* Ignore SIGPIPE, as the Proconsul daemon does. */
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
