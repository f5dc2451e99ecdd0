/* Tests what a follower reports to its clients when a forwarded request goes wrong. It may repeat a
 * request only if that is harmless, and must not claim to know an outcome that it does not know. */

#include "tests/unit/support/unit.h"

#include <signal.h>

#include "server/consensus/consensus_receive.h"
#include "server/consensus/message.h"
#include "server/state/tables/acl.h"
#include "tests/unit/support/virtual_consensus_fixture.h"

#define KEY SLICE_LITERAL("key")

enum kind { WRITE, READ, RENEWAL, HEALTH, REMOVAL, KINDS };

struct request {
    struct cluster *cluster;
    struct consensus_read read;
    char failure[128]; /* empty after a success */
};

static struct request requests[KINDS];

static void on_operated(void *context, const char *failure, struct slice response)
{
    struct request *request = context;

    (void)response;
    (void)snprintf(request->failure, sizeof(request->failure), "%s", failure ? failure : "");
    request->cluster->open--;
}

static void finish(void *context, enum consensus_error error)
{
    on_operated(context, error == CONSENSUS_OK ? NULL : consensus_strerror(error), SLICE_EMPTY);
}

static void on_written(void *context, enum consensus_error error,
                       const struct command_result *result)
{
    assert_true(error != CONSENSUS_OK || result->ok);
    finish(context, error);
}

static void on_read(void *context, enum consensus_error error,
                    const struct consensus_freshness *freshness)
{
    (void)freshness;
    finish(context, error);
}

static void on_renewed(void *context, enum consensus_error error, bool found)
{
    assert_false(found);
    finish(context, error);
}

/* Submits a request. The write fails if it is applied twice, and the removal names no server. */
static void submit(struct cluster *cluster, struct consensus *consensus, enum kind kind)
{
    struct request *request = &requests[kind];
    struct buffer command = {0};

    *request = (struct request){.cluster = cluster, .failure = "pending"};
    cluster->open++;
    if (kind == WRITE) {
        command_encode_kv(&command, COMMAND_KV_CAS, KEY, SLICE_LITERAL("1"), 0, 0, NULL);
        consensus_propose(consensus, buffer_slice(&command), on_written, request);
        buffer_deinit(&command);
    } else if (kind == READ) {
        consensus_read(consensus, &request->read, CONSENSUS_CONSISTENT, on_read, request);
    } else if (kind == RENEWAL) {
        consensus_session_renew(consensus, &(struct uuid){{1}}, NULL, on_renewed, request);
    } else {
        consensus_operate(consensus, kind == HEALTH ? CONSENSUS_HEALTH : CONSENSUS_REMOVE_ID,
                          SLICE_LITERAL("x"), on_operated, request);
    }
}

static void expect(enum kind kind, enum consensus_error error)
{
    assert_string_equal(requests[kind].failure,
                        error == CONSENSUS_OK ? "" : consensus_strerror(error));
}

static bool has_key(struct consensus *consensus)
{
    struct store_txn txn;
    struct kv_entry entry;

    store_read_begin(consensus_store(consensus), &txn);
    const bool found = kv_find(&txn, KEY, &entry);

    assert_int_equal(store_read_end(&txn), 0);
    return found;
}

static bool target_has_forwarded(struct cluster *cluster)
{
    return !TAILQ_EMPTY(&cluster->servers[cluster->target].consensus->writes.sent);
}

/* Returns a cluster whose server cluster->target has just forwarded one request of each kind. The
 * leader has not read them yet. */
static struct cluster *cluster_with_forwarded_requests(void)
{
    struct cluster *cluster = virtual_cluster_new(NULL);

    cluster->target = (cluster_leader(cluster) + 1) % VIRTUAL_SERVERS;
    for (enum kind kind = 0; kind < KINDS; kind++) {
        submit(cluster, virtual_follower(cluster), kind);
    }
    cluster_wait(cluster, target_has_forwarded);
    return cluster;
}

static void only_harmless_requests_are_repeated_after_the_leader_has_died(void **state)
{
    struct cluster *cluster = cluster_with_forwarded_requests();

    (void)state;
    cluster_stop(cluster, leader_of(cluster));
    cluster_wait(cluster, all_have_responses);
    expect(WRITE, CONSENSUS_ELOST);
    expect(REMOVAL, CONSENSUS_ELOST);
    expect(READ, CONSENSUS_OK);
    expect(RENEWAL, CONSENSUS_OK);
    expect(HEALTH, CONSENSUS_OK);
    assert_false(has_key(virtual_leader(cluster)));
    virtual_cluster_free(cluster);
}

static void all_requests_that_a_deposed_leader_has_refused_reach_the_next_one(void **state)
{
    struct cluster *cluster = cluster_with_forwarded_requests();
    struct consensus *former = virtual_leader(cluster);
    const struct raft_message newer_term = {.type = RAFT_APPEND_RESPONSE,
                                            .from = raft_id_of(cluster, cluster->target),
                                            .to = former->id,
                                            .term = former->term + 1};
    const struct raft_event event = {
        .type = RAFT_EVENT_MESSAGE, .now_ms = consensus_now_ms(former), .message = &newer_term};

    (void)state;
    assert_int_equal(consensus_step(former, &event), RAFT_OK);
    assert_false(consensus_is_leader(former));
    cluster_wait(cluster, all_have_responses);
    for (enum kind kind = 0; kind < REMOVAL; kind++) {
        expect(kind, CONSENSUS_OK);
    }
    assert_string_equal(requests[REMOVAL].failure,
                        "id \"x\" was not found in the Raft configuration");
    assert_true(has_key(cluster->servers[cluster->target].consensus));
    virtual_cluster_free(cluster);
}

/* CONSENSUS_ENOLEADER would tell the client that its request had no effect. */
static void a_timeout_after_forwarding_leaves_the_outcome_unknown(void **state)
{
    struct cluster *cluster = cluster_with_forwarded_requests();
    struct consensus *follower = virtual_follower(cluster);

    (void)state;
    consensus_write_sweep(follower, consensus_now_ms(follower) + CONSENSUS_COMMIT_MS);
    consensus_operator_tick(follower,
                            consensus_now_ms(follower) + CLUSTER_HOLD_MS + CONSENSUS_PROBED_MS);
    expect(WRITE, CONSENSUS_EUNANSWERED);
    expect(REMOVAL, CONSENSUS_ELOST);
    cluster_run(cluster, 1000);
    assert_true(has_key(follower));
    assert_int_equal(cluster->open, 0); /* The late responses have called no callback again. */
    virtual_cluster_free(cluster);
}

static void a_stop_fails_every_request_once(void **state)
{
    struct cluster *cluster = cluster_with_forwarded_requests();

    (void)state;
    cluster_stop(cluster, cluster->target);
    for (enum kind kind = 0; kind < KINDS; kind++) {
        expect(kind, CONSENSUS_ESTOPPED);
    }
    assert_int_equal(cluster->open, 0);
    virtual_cluster_free(cluster);
}

static void enable_acls(struct consensus_options *options)
{
    options->acl_restrictions = ACL_RESTRICTS_TOKENS;
}

/* The new server has ACLs turned off, so it has not checked the tokens of these requests. */
static void requests_are_dropped_if_only_the_cluster_needs_tokens(void **state)
{
    struct cluster *cluster = virtual_cluster_new(enable_acls);

    (void)state;
    cluster_prepare(cluster, VIRTUAL_SERVERS);
    cluster->servers[VIRTUAL_SERVERS].options.data_dir = NULL;
    cluster_start(cluster, VIRTUAL_SERVERS);
    struct consensus *joining = cluster->servers[VIRTUAL_SERVERS].consensus;

    assert_false(consensus_acl_is_known(joining));
    submit(cluster, joining, WRITE);
    submit(cluster, joining, READ);
    submit(cluster, joining, REMOVAL);
    cluster_wait(cluster, all_have_responses);
    expect(WRITE, CONSENSUS_ENOLEADER);
    expect(READ, CONSENSUS_ENOLEADER);
    expect(REMOVAL, CONSENSUS_ENOLEADER);
    assert_int_equal(consensus_acl_restrictions(joining), ACL_RESTRICTS_TOKENS);
    assert_false(has_key(virtual_leader(cluster)));
    virtual_cluster_free(cluster);
}

/* The server has relayed newer responses, so its own store would take a client back in time. */
static void an_outdated_store_serves_no_stale_read_without_a_leader(void **state)
{
    struct cluster *cluster = virtual_cluster_new(NULL);
    const int leader = cluster_leader(cluster);
    struct consensus *follower = virtual_follower(cluster);
    struct request *request = &requests[READ];

    (void)state;
    cluster_stop(cluster, leader);
    cluster_stop(cluster, (leader + 2) % VIRTUAL_SERVERS);
    *request = (struct request){.cluster = cluster, .failure = "pending"};
    cluster->open = 2;
    consensus_read(follower, &request->read, CONSENSUS_STALE, on_read, request);
    expect(READ, CONSENSUS_OK);
    consensus_outdate_state(follower);
    consensus_read(follower, &request->read, CONSENSUS_STALE, on_read, request);
    cluster_wait(cluster, all_have_responses);
    expect(READ, CONSENSUS_ENOLEADER);
    virtual_cluster_free(cluster);
}

/* An assertion that a peer's bytes can reach would let one server stop the others. */
static void truncated_and_unknown_frames_disturb_no_request(void **state)
{
    struct cluster *cluster = cluster_with_forwarded_requests();
    struct consensus *pair[] = {virtual_leader(cluster), virtual_follower(cluster)};
    const raft_term term = pair[0]->term;

    (void)state;
    for (int to = 0; to < 2; to++) {
        const struct peers_handlers handlers = consensus_receive_handlers(pair[to]);

        for (int type = MESSAGE_RAFT; type <= UINT8_MAX; type++) {
            handlers.on_frame(pair[to], pair[1 - to]->id, (uint8_t)type, SLICE_EMPTY);
            handlers.on_frame(pair[to], pair[1 - to]->id, (uint8_t)type, SLICE_LITERAL("\0\0\0"));
        }
    }
    cluster_wait(cluster, all_have_responses);
    for (enum kind kind = 0; kind < REMOVAL; kind++) {
        expect(kind, CONSENSUS_OK);
    }
    assert_int_equal(virtual_leader(cluster)->term, term);
    virtual_cluster_free(cluster);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(only_harmless_requests_are_repeated_after_the_leader_has_died),
        cmocka_unit_test(all_requests_that_a_deposed_leader_has_refused_reach_the_next_one),
        cmocka_unit_test(a_timeout_after_forwarding_leaves_the_outcome_unknown),
        cmocka_unit_test(a_stop_fails_every_request_once),
        cmocka_unit_test(requests_are_dropped_if_only_the_cluster_needs_tokens),
        cmocka_unit_test(an_outdated_store_serves_no_stale_read_without_a_leader),
        cmocka_unit_test(truncated_and_unknown_frames_disturb_no_request),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
