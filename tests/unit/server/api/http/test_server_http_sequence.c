/* Tests that a write whose client has given up never takes effect after a later one, and that no
 * other write fails for that reason. The servers apply the writes in any order. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/state/tables/sequence.h"
#include "tests/unit/support/relay_fixture.h"
#include "tests/unit/support/unit.h"

enum { WRITES = 24, SEEDS = 40 };

struct write {
    struct client client;
    struct fake_proposal *proposal; /* NULL once it has been applied */
    char key[32];
    unsigned begun_at, failed_at; /* in steps; 0 if that has not happened */
};

/* Sends the write, and takes its command out of the servers' queue. */
static void write_begin(struct http_fixture *fixture, struct write *write)
{
    struct consensus *consensus = &fixture->consensus;
    char request[128];

    (void)snprintf(request, sizeof(request),
                   "PUT /v1/kv/%s HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nv", write->key);
    consensus->hold = true;
    client_open(fixture, &write->client);
    client_send(fixture, &write->client, request);
    step_until(fixture, consensus->first != NULL);
    write->proposal = consensus->first;
    consensus->first = NULL;
    consensus->last = &consensus->first;
}

/* Returns true if the write has taken effect. */
static bool write_apply(struct http_fixture *fixture, struct write *write)
{
    struct store_txn txn;
    struct kv_entry entry;

    fake_queue(&fixture->consensus, write->proposal);
    write->proposal = NULL;
    fake_step(&fixture->consensus.step_timer);
    store_read_begin(fixture->server.store, &txn);
    const bool found = kv_find(&txn, slice_from_text(write->key), &entry);

    fake_read_end(&txn);
    return found;
}

/* Makes the open writes so old that the end of their input counts. */
static void age_writes(struct http_server *http)
{
    struct http_numbered *write;

    TAILQ_FOREACH(write, &http->sequencer.open, entry)
    {
        write->begun_ms = 0;
    }
}

static void write_half_close(struct http_fixture *fixture, struct http_server *agent,
                             struct write *write)
{
    const size_t before = agent->sequencer.ended_count;

    assert_int_equal(shutdown(write->client.fd, SHUT_WR), 0);
    step_until(fixture, agent->sequencer.ended_count > before);
}

static void run_seed(struct http_fixture *fixture, struct http_server *agent, unsigned seed)
{
    struct write writes[WRITES] = {0};
    unsigned state = seed, begun = 0, applied = 0, latest = 0;

    for (unsigned step = 1; applied < WRITES; step++) {
        const unsigned choice = (unsigned)rand_r(&state) % 4;
        struct write *write = &writes[begun == 0 ? 0 : (unsigned)rand_r(&state) % begun];

        if (begun == 0 || (choice == 0 && begun < WRITES)) {
            write = &writes[begun++];
            (void)snprintf(write->key, sizeof(write->key), "%u/%u/%u", fixture->port, seed, step);
            write->begun_at = step;
            write_begin(fixture, write);
        } else if (write->proposal != NULL && choice == 1 && write->failed_at == 0) {
            write->failed_at = step;
            write_half_close(fixture, agent, write);
            age_writes(agent);
        } else if (write->proposal != NULL && choice == 2) {
            const bool superseded = write->failed_at != 0 && write->failed_at < latest;

            if (write_apply(fixture, write) == superseded) {
                fail_msg("seed %u: %s %s", seed, write->key,
                         superseded ? "took effect after a later write" : "was refused");
            }
            client_expect(fixture, &write->client, superseded ? "was cancelled" : "true", 1);
            client_close(&write->client);
            latest = write->begun_at > latest ? write->begun_at : latest;
            applied++;
        }
    }
}

static void test_only_abandoned_writes_are_superseded(void **state)
{
    struct relay *relay = *state;

    for (unsigned seed = 1; seed <= unit_rounds(SEEDS); seed++) {
        run_seed(&relay->fixture, relay->agent, seed);
    }
    relay->fixture.port = relay->direct_port;
    for (unsigned seed = 1; seed <= unit_rounds(SEEDS); seed++) {
        run_seed(&relay->fixture, relay->servers[0].http, seed);
    }
}

static void test_a_write_may_overtake_one_that_was_half_closed_at_once(void **state)
{
    struct relay *relay = *state;
    struct write first = {.key = "first"}, second = {.key = "second"};

    write_begin(&relay->fixture, &first);
    write_half_close(&relay->fixture, relay->agent, &first);
    /* The next write must seem to follow at once, also on a busy machine. */
    const uint64_t begun_ms = uv_now(&relay->fixture.loop);

    TAILQ_FIRST(&relay->agent->sequencer.open)->begun_ms = begun_ms;
    write_begin(&relay->fixture, &second);
    const bool at_once = uv_now(&relay->fixture.loop) - begun_ms < 100;

    assert_true(write_apply(&relay->fixture, &second));
    assert_true(write_apply(&relay->fixture, &first) || !at_once);
    client_close(&first.client);
    client_close(&second.client);
}

/* The event loop may report the next request before the end of the first connection. */
static void test_the_order_of_the_sockets_does_not_matter(void **state)
{
    static const char request[] =
        "PUT /v1/kv/later HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n";
    struct relay *relay = *state;
    struct write first = {.key = "first"};
    struct client later;

    client_open(&relay->fixture, &later);
    write_begin(&relay->fixture, &first);
    age_writes(relay->agent);
    relay->fixture.consensus.hold = false;
    assert_int_equal(send(later.fd, request, sizeof(request) - 1, 0), sizeof(request) - 1);
    client_close(&first.client);
    client_expect(&relay->fixture, &later, "true", 1);
    assert_false(write_apply(&relay->fixture, &first));
    client_close(&later);
}

static void test_a_restart_supersedes_the_writes_of_the_former_process(void **state)
{
    struct relay *relay = *state;
    struct write former = {.key = "former"}, later = {.key = "later"};

    write_begin(&relay->fixture, &former);
    relay->agent->options.sequence_start++;
    write_begin(&relay->fixture, &later);
    assert_true(write_apply(&relay->fixture, &later));
    assert_false(write_apply(&relay->fixture, &former));
    client_close(&former.client);
    client_close(&later.client);
}

static void test_a_reverted_agent_loses_only_one_write(void **state)
{
    struct relay *relay = *state;
    struct http_server *const agents[] = {relay->agent, relay->servers[0].http};

    for (size_t i = 0; i < ARRAY_COUNT(agents); i++) {
        relay->fixture.port = stream_listener_port(&agents[i]->listeners[0]);
        for (unsigned n = 0; n < 4; n++) {
            struct write write = {0};

            (void)snprintf(write.key, sizeof(write.key), "%zu/%u", i, n);
            agents[i]->options.sequence_start = n == 0 ? 2000 : 1000;
            write_begin(&relay->fixture, &write);
            assert_int_equal(write_apply(&relay->fixture, &write), n != 1);
            client_expect(&relay->fixture, &write.client, n != 1 ? "true" : "try again", 1);
            client_close(&write.client);
        }
    }
}

static void test_too_many_open_writes_cost_only_the_oldest(void **state)
{
    enum { COUNT = SEQUENCE_SPARED_MAX + 3 };
    struct relay *relay = *state;
    struct write *writes = calloc(COUNT, sizeof(*writes));

    assert_non_null(writes);
    relay->agent->options.limits.client_conns_max = 2 * COUNT;
    for (size_t i = 0; i < COUNT; i++) {
        (void)snprintf(writes[i].key, sizeof(writes[i].key), "%zu", i);
        write_begin(&relay->fixture, &writes[i]);
        if (i == COUNT - 2) {
            write_half_close(&relay->fixture, relay->agent, &writes[i]);
            age_writes(relay->agent);
        }
    }
    for (size_t i = COUNT; i-- > 0;) {
        assert_int_equal(write_apply(&relay->fixture, &writes[i]), i != 0 && i != COUNT - 2);
        client_close(&writes[i].client);
    }
    free(writes);
}

static void test_a_level_that_is_held_gets_no_sequence(void **state)
{
    struct relay *relay = *state;
    struct write write = {.key = "key"};

    relay->fixture.consensus.level = FEATURE_LEVEL_1_3;
    write_begin(&relay->fixture, &write);
    assert_true(command_feature_level(buffer_slice(&write.proposal->command)) <= FEATURE_LEVEL_1_3);
    assert_true(write_apply(&relay->fixture, &write));
    client_close(&write.client);
}

static void test_the_records_are_limited_and_the_recent_ones_stay(void **state)
{
    enum { RECENT = 500, COUNT = SEQUENCE_RECORDS_MAX + RECENT };
    struct relay *relay = *state;
    struct uuid recent[RECENT];
    struct store_txn txn;
    unsigned seed = 1;

    store_write_begin(relay->fixture.server.store, &txn);
    const uint64_t size = store_size_get(&txn);

    for (uint64_t index = 0; index < COUNT; index++) {
        struct write_sequence sequence = {.start = 2, .number = 1};

        for (size_t i = 0; i < UUID_BYTES; i++) {
            sequence.source.bytes[i] = (uint8_t)(rand_r(&seed) >> 8);
        }
        recent[index % RECENT] = sequence.source;
        assert_true(sequence_admit(&txn, index, &sequence));
    }
    assert_int_equal(store_table_count(&txn, STORE_SEQUENCE), SEQUENCE_RECORDS_MAX);
    assert_int_equal(store_size_get(&txn), size);
    for (size_t i = 0; i < RECENT; i++) {
        assert_false(sequence_admit(&txn, COUNT, &(struct write_sequence){recent[i], .start = 1}));
    }
    assert_true(store_ok(&txn));
    store_write_abort(&txn);
}

#define RELAY_TEST(name) cmocka_unit_test_setup_teardown(name, relay_setup, relay_teardown)

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        RELAY_TEST(test_only_abandoned_writes_are_superseded),
        RELAY_TEST(test_a_write_may_overtake_one_that_was_half_closed_at_once),
        RELAY_TEST(test_the_order_of_the_sockets_does_not_matter),
        RELAY_TEST(test_a_restart_supersedes_the_writes_of_the_former_process),
        RELAY_TEST(test_a_reverted_agent_loses_only_one_write),
        RELAY_TEST(test_too_many_open_writes_cost_only_the_oldest),
        RELAY_TEST(test_a_level_that_is_held_gets_no_sequence),
        RELAY_TEST(test_the_records_are_limited_and_the_recent_ones_stay),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
