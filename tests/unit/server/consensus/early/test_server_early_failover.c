/* Tests how three servers gather the evidence for early failover, and act on it. The test plays the
 * primary a, the synchronous standby b, the replica c and their agents. */

#include "tests/unit/support/unit.h"

#include <signal.h>

#include "tests/unit/support/resumed_term.h"
#include "tests/unit/support/virtual_consensus_fixture.h"

#define LEADER_KEY SLICE_LITERAL("service/pg/leader")
#define REPLICATION(state)                                                                         \
    "{\"replication\":[{\"application_name\":\"b\",\"sync_state\":\"" state "\"}]}"

enum {
    DELAY_MS = 5000,
    SLACK_MS = 2500, /* The probers try a port once a second, and the leader must poll them. */
    TTL_MS = 20 * 1000,
    STEP_MS = 100,
    CONNECTIONS_MAX = 32,
};

static const struct uuid primary_session = {{'a'}};

/* Each of these keeps the session of a primary whose ports have closed. */
enum objection {
    NO_OBJECTION,
    REST_API_ACCEPTS,
    PRIMARY_RENEWS,
    PRIMARY_WRITES,
    PRIMARY_AGENT_SEES_LIFE,
    STANDBY_STILL_CONNECTS,
    STANDBY_REPORT_IS_DELAYED,
    STANDBY_REPORT_IS_FORGED,
};

struct site {
    struct cluster *cluster;
    int listeners[EARLY_PORTS]; /* -1 while closed */
    int held[EARLY_PORTS];
    uint16_t ports[EARLY_PORTS];
    int accepted[CONNECTIONS_MAX];
    size_t accepted_count;
    const char *api_body;
    uint64_t died_ms;    /* 0 while the primary lives */
    uint64_t written_ms; /* when the primary last wrote its status key */
    enum objection objection;
    bool fence_ages; /* The fence was last observed at `died_ms`. */
    uint64_t stamp;  /* what the standby's agent has last received from its server */
};

/* --- the primary's ports --- */

static void site_listen(struct site *site, size_t which)
{
    site->held[which] = cluster_hold_port("127.0.0.1", &site->ports[which]);
    const struct sockaddr_in name = {.sin_family = AF_INET,
                                     .sin_port = htons(site->ports[which]),
                                     .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    const int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);

    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)), 0);
    assert_int_equal(bind(fd, (const struct sockaddr *)&name, sizeof(name)), 0);
    assert_int_equal(listen(fd, CONNECTIONS_MAX), 0);
    site->listeners[which] = fd;
}

static void site_close(struct site *site, size_t which)
{
    if (site->listeners[which] >= 0) {
        assert_int_equal(close(site->listeners[which]), 0);
    }
    site->listeners[which] = -1;
}

/* Responds on the connections of the previous step, and accepts the new ones. */
static void site_serve(struct site *site)
{
    while (site->accepted_count > 0) {
        const int fd = site->accepted[--site->accepted_count];
        char request[1024];

        if (recv(fd, request, sizeof(request), MSG_DONTWAIT) > 0) {
            (void)dprintf(fd, "HTTP/1.1 200 OK\r\nContent-Length: %zu\r\n\r\n%s",
                          strlen(site->api_body), site->api_body);
        }
        assert_int_equal(close(fd), 0);
    }
    for (size_t i = 0; i < EARLY_PORTS; i++) {
        for (int fd; (fd = accept(site->listeners[i], NULL, NULL)) >= 0;) {
            assert_true(site->accepted_count < CONNECTIONS_MAX);
            site->accepted[site->accepted_count++] = fd;
        }
    }
}

/* --- Patroni and the agents --- */

static void site_apply(struct site *site, struct buffer *command)
{
    cluster_propose(site->cluster, cluster_leader(site->cluster), command);
    cluster_written(site->cluster);
}

/* Writes a key. If `member` is not 0, that member's session locks it. */
static void site_put(struct site *site, const char *key, const char *value, char member)
{
    struct buffer command = {0};

    command_encode_kv(&command, member != 0 ? COMMAND_KV_LOCK : COMMAND_KV_SET,
                      slice_from_text(key), slice_from_text(value), 0, 0,
                      &(struct uuid){{(uint8_t)member}});
    site_apply(site, &command);
}

static void site_join(struct site *site, char member, const char *node, const char *role)
{
    const struct slice address = slice_from_text(member == 'a' ? "127.0.0.1" : node);
    struct buffer command = {0};
    char name[32], value[256];

    (void)snprintf(name, sizeof(name), "pg/%c", member);
    command_encode_register(
        &command,
        &(struct catalog_registration){.node = {.name = slice_from_text(node), .address = address},
                                       .has_service = true,
                                       .service = {.id = slice_from_text(name),
                                                   .name = SLICE_LITERAL("pg"),
                                                   .port = site->ports[0]}});
    site_apply(site, &command);
    (void)snprintf(name, sizeof(name), "pg-%c", member);
    command_encode_session_create(
        &command, &(struct session){.id = {{(uint8_t)member}},
                                    .name = slice_from_text(name),
                                    .node = slice_from_text(node),
                                    .ttl = slice_from_text(member == 'a' ? "20s" : ""),
                                    .ttl_ms = member == 'a' ? TTL_MS : 0,
                                    .behavior = SESSION_DELETE});
    site_apply(site, &command);
    (void)snprintf(name, sizeof(name), "service/pg/members/%c", member);
    (void)snprintf(value, sizeof(value),
                   "{\"conn_url\":\"postgres://%s:%u/p\",\"api_url\":\"http://%s:%u/patroni\","
                   "\"state\":\"running\",\"role\":\"%s\",\"version\":\"4.0.6\"}",
                   address.data, site->ports[0], address.data, site->ports[1], role);
    site_put(site, name, value, member);
}

static bool renewal_found;

static void on_renewed(void *context, enum consensus_error error, bool found)
{
    struct cluster *cluster = context;

    assert_int_equal(error, CONSENSUS_OK);
    renewal_found = found;
    cluster->open--;
}

/* Returns whether the leader has acknowledged a renewal of the primary's session. */
static bool site_renew(struct site *site)
{
    site->cluster->open++;
    consensus_session_renew(virtual_leader(site->cluster), &primary_session, NULL, on_renewed,
                            site->cluster);
    cluster_wait(site->cluster, all_have_responses);
    return renewal_found;
}

/* Sends `report` to a follower as the agent of `node`, and returns the new stamp. */
static uint64_t site_report(struct site *site, const char *node, struct early_report report)
{
    struct consensus *follower = virtual_follower(site->cluster);
    const struct consensus_probed *probed = TAILQ_FIRST(&follower->probes.clusters);
    struct buffer request = {0}, response = {0};

    report.target_id = probed == NULL ? 0 : probed->plan.target.id;
    buffer_put_u64(&request, site->stamp);
    early_report_put(&request, &report);
    consensus_exchange_probes(follower, slice_from_text(node), buffer_slice(&request), &response);
    struct reader it = reader_from(buffer_slice(&response));
    const uint64_t stamp = reader_u64(&it);
    struct early_target target;

    if (early_target_next(&it, &target)) {
        assert_string_not_equal(node, "c"); /* Only a and b have a part in the decision. */
        assert_memory_equal(target.ports, site->ports, sizeof(site->ports));
    }
    buffer_deinit(&request);
    buffer_deinit(&response);
    return stamp;
}

/* Does what the members and their agents do again and again. */
static void site_act(struct site *site)
{
    const uint32_t dead_ms = site->died_ms == 0 ? 0 : (uint32_t)(virtual_ms - site->died_ms);
    const enum objection objection = site->objection;
    const struct early_report of_standby = {.prober = early_prober_of(SLICE_LITERAL("b")),
                                            .reached = true,
                                            .silent_ms =
                                                objection == STANDBY_STILL_CONNECTS ? 0 : dead_ms,
                                            .alive_ago_ms = dead_ms,
                                            .fenced_ago_ms = site->fence_ages ? dead_ms : 0};
    const uint64_t stamp =
        site_report(site, objection == STANDBY_REPORT_IS_FORGED ? "c" : "b", of_standby);

    if (objection != STANDBY_REPORT_IS_DELAYED) {
        site->stamp = stamp;
    }
    if (objection == PRIMARY_AGENT_SEES_LIFE) {
        (void)site_report(site, "a",
                          (struct early_report){.prober = early_prober_of(SLICE_LITERAL("a"))});
    }
    if (objection == PRIMARY_WRITES && virtual_ms - site->written_ms >= DELAY_MS / 2) {
        char value[32];

        site->written_ms = virtual_ms;
        (void)snprintf(value, sizeof(value), "{\"optime\":%u}", dead_ms);
        site_put(site, "service/pg/status", value, 0);
    }
    if (objection == PRIMARY_RENEWS || site->died_ms == 0) {
        assert_true(site_renew(site));
    }
    site_serve(site);
}

/* --- running and examining the site --- */

static bool site_has_lock(struct site *site)
{
    struct store_txn txn;
    struct kv_entry entry;

    store_read_begin(consensus_store(virtual_leader(site->cluster)), &txn);
    const bool found = kv_find(&txn, LEADER_KEY, &entry);

    assert_int_equal(store_read_end(&txn), 0);
    return found;
}

/* Runs the site for `ms`, or until the primary has lost its lock. Returns whether it has kept it.
 */
static bool site_keeps_lock(struct site *site, uint64_t ms)
{
    for (const uint64_t end_ms = virtual_ms + ms; virtual_ms < end_ms && site_has_lock(site);) {
        site_act(site);
        cluster_run(site->cluster, STEP_MS);
    }
    return site_has_lock(site);
}

/* Gives the servers time to react, and checks the status that an operator would then see. */
static void site_expect_status(struct site *site, enum early_reason reason, const char *detail)
{
    struct store_txn txn;

    assert_true(site_keeps_lock(site, 2 * EARLY_ABSENT_MS));
    store_read_begin(consensus_store(virtual_follower(site->cluster)), &txn);
    const struct early_status status = early_status(&txn, LEADER_KEY);

    if (status.reason != reason || !slice_equal(status.detail, slice_from_text(detail))) {
        fail_msg("reason %d \"%.*s\", expected %d \"%s\"", status.reason, (int)status.detail.size,
                 status.detail.data, reason, detail);
    }
    assert_int_equal(store_read_end(&txn), 0);
}

static void site_kill_primary(struct site *site, enum objection objection)
{
    site->died_ms = virtual_ms;
    site->objection = objection;
    site_close(site, 0);
    if (objection != REST_API_ACCEPTS) {
        site_close(site, 1);
    }
}

static void allow_early_failover(struct consensus_options *options)
{
    options->primary_follows_lock = true;
    options->allow_early_failover = true;
}

static void site_begin(struct site *site, const char *standby_node)
{
    *site = (struct site){.cluster = virtual_cluster_new(allow_early_failover),
                          .api_body = REPLICATION("sync")};
    site_listen(site, 0);
    site_listen(site, 1);
    site_join(site, 'a', "a", "primary");
    site_join(site, 'b', standby_node, "replica");
    site_join(site, 'c', "c", "replica");
    site_put(site, "service/pg/leader", "a", 'a');
    site_put(site, "service/pg/sync", "{\"leader\":\"a\",\"sync_standby\":\"b\"}", 0);
    site_put(site, "service/pg/config",
             "{\"synchronous_mode\":true,\"synchronous_mode_strict\":true,"
             "\"proconsul\":{\"early_failover\":5}}",
             0);
    site_expect_status(site, EARLY_READY, "");
}

static void site_end(struct site *site)
{
    for (size_t i = 0; i < EARLY_PORTS; i++) {
        site_close(site, i);
        assert_int_equal(close(site->held[i]), 0);
    }
    site_serve(site);
    virtual_cluster_free(site->cluster);
}

/* --- the tests --- */

static uint64_t hold_ms(struct site *site, const char *node, const char *key, bool listing)
{
    return consensus_read_hold_ms(virtual_leader(site->cluster), slice_from_text(node),
                                  slice_from_text(key), listing);
}

static void a_dead_primary_loses_its_lock_after_the_delay(void **state)
{
    struct site site;

    (void)state;
    site_begin(&site, "b");
    site_kill_primary(&site, NO_OBJECTION);
    assert_true(site_keeps_lock(&site, DELAY_MS - STEP_MS));
    assert_int_equal(hold_ms(&site, "c", "service/pg/", true), 0);
    assert_false(site_keeps_lock(&site, SLACK_MS));

    /* For a short time, the replica that cannot take the lock waits for the next holder. */
    assert_in_range(hold_ms(&site, "c", "service/pg/", true), 1, 3000);
    assert_in_range(hold_ms(&site, "c", "service/pg/leader", false), 1, 3000);
    assert_int_equal(hold_ms(&site, "c", "service/pg/config", false), 0);
    assert_int_equal(hold_ms(&site, "b", "service/pg/", true), 0);
    cluster_run(site.cluster, 3000);
    assert_int_equal(hold_ms(&site, "c", "service/pg/", true), 0);
    site_end(&site);
}

/* Each case also ends its objection, to show that nothing else has kept the lock. */
static void any_objection_keeps_the_lock(void **state)
{
    (void)state;
    for (enum objection it = REST_API_ACCEPTS; it <= STANDBY_REPORT_IS_FORGED; it++) {
        struct site site;

        site_begin(&site, "b");
        site_kill_primary(&site, it);
        if (!site_keeps_lock(&site, 2 * DELAY_MS)) {
            fail_msg("objection %d was ignored", it);
        }
        site_close(&site, 1);
        site.objection = NO_OBJECTION;
        if (site_keeps_lock(&site, DELAY_MS + SLACK_MS)) {
            fail_msg("the lock has outlasted objection %d", it);
        }
        site_end(&site);
    }
}

/* Patroni would take an acknowledged renewal as permission to stay primary for another TTL. */
static void a_renewal_fails_once_the_end_is_proposed(void **state)
{
    struct site site;

    (void)state;
    site_begin(&site, "b");
    site_kill_primary(&site, NO_OBJECTION);
    struct consensus *leader = virtual_leader(site.cluster);

    while (!consensus_early_is_ending(leader, &primary_session)) {
        assert_true(virtual_ms < site.died_ms + DELAY_MS + SLACK_MS);
        site_act(&site);
        cluster_run(site.cluster, VIRTUAL_TICK_MS);
    }
    assert_true(site_has_lock(&site));
    assert_false(site_renew(&site));
    assert_false(site_has_lock(&site));
    site_end(&site);
}

/* The former leader may have acknowledged a renewal just before it died. */
static void a_new_leader_waits_for_the_whole_delay(void **state)
{
    struct site site;

    (void)state;
    site_begin(&site, "b");
    site_kill_primary(&site, PRIMARY_RENEWS);
    assert_true(site_keeps_lock(&site, 2 * DELAY_MS));
    assert_true(site_renew(&site));
    site.objection = NO_OBJECTION;
    cluster_stop(site.cluster, cluster_leader(site.cluster));
    (void)cluster_leader(site.cluster);
    assert_true(site_keeps_lock(&site, DELAY_MS - STEP_MS));
    assert_false(site_keeps_lock(&site, SLACK_MS));
    site_end(&site);
}

static void a_resumed_leader_waits_for_the_whole_delay(void **state)
{
    struct site site;

    (void)state;
    site_begin(&site, "b");
    site_kill_primary(&site, NO_OBJECTION);
    assert_true(site_keeps_lock(&site, DELAY_MS / 2));
    resume_term(virtual_leader(site.cluster));
    assert_true(site_keeps_lock(&site, DELAY_MS - STEP_MS));
    assert_false(site_keeps_lock(&site, SLACK_MS));
    site_end(&site);
}

/* `forget` makes the leader forget the renewals that have followed the observation. */
static void expect_fence_too_old_after(void (*forget)(struct consensus *leader))
{
    struct site site;

    site_begin(&site, "b");
    site.fence_ages = true;
    site_kill_primary(&site, PRIMARY_RENEWS);
    assert_true(site_keeps_lock(&site, EARLY_FENCE_AGE_MS));
    site_expect_status(&site, EARLY_UNFENCED, "b");
    site.objection = NO_OBJECTION;
    forget(virtual_leader(site.cluster));
    assert_true(site_keeps_lock(&site, DELAY_MS + SLACK_MS));
    site_expect_status(&site, EARLY_UNFENCED, "b");
    site_end(&site);
}

static void an_old_observation_of_the_fence_stays_too_old_in_a_resumed_term(void **state)
{
    (void)state;
    expect_fence_too_old_after(resume_term);
}

static void an_old_observation_of_the_fence_stays_too_old_after_a_restore(void **state)
{
    (void)state;
    expect_fence_too_old_after(consensus_session_replaced);
}

static void one_server_can_forbid_early_failover(void **state)
{
    struct site site;

    (void)state;
    site_begin(&site, "b");
    const int other = (cluster_leader(site.cluster) + 2) % VIRTUAL_SERVERS;
    const char *name = site.cluster->servers[other].self.name;

    site.cluster->servers[other].consensus->options.allow_early_failover = false;
    site_expect_status(&site, EARLY_FORBIDDEN, name);
    cluster_stop(site.cluster, other); /* Its silence does not lift the ban. */
    site_expect_status(&site, EARLY_FORBIDDEN, name);
    site_kill_primary(&site, NO_OBJECTION);
    assert_true(site_keeps_lock(&site, 2 * DELAY_MS));
    site_end(&site);
}

/* A standby may still be acting on the free lock (tests/sim/model/early_failover.pml). */
static void a_lock_that_the_primary_has_taken_again_lasts_for_the_ttl(void **state)
{
    struct buffer command = {0};
    struct site site;

    (void)state;
    site_begin(&site, "b");
    command_encode_kv(&command, COMMAND_KV_DELETE, LEADER_KEY, SLICE_EMPTY, 0, 0, NULL);
    site_apply(&site, &command);
    site_put(&site, "service/pg/leader", "a", 'a');
    const uint64_t retaken_ms = virtual_ms;

    while (virtual_ms + 2 * EARLY_ABSENT_MS < retaken_ms + 2 * TTL_MS) {
        site_expect_status(&site, EARLY_RETAKEN, "");
    }
    assert_true(site_keeps_lock(&site, 2 * EARLY_ABSENT_MS));
    site_expect_status(&site, EARLY_READY, "");
    site_end(&site);
}

/* The standby runs beside a server, which queries the primary's REST API itself. Without the fence,
 * the old primary could acknowledge commits after the failover. */
static void the_lock_stays_unless_the_primary_was_fenced(void **state)
{
    struct site site;

    (void)state;
    site_begin(&site, "server-0");
    site.api_body = REPLICATION("async");
    site_expect_status(&site, EARLY_UNFENCED, "server-0");
    site_kill_primary(&site, NO_OBJECTION);
    assert_true(site_keeps_lock(&site, 2 * DELAY_MS));
    site_end(&site);

    site_begin(&site, "server-0");
    site_kill_primary(&site, NO_OBJECTION);
    assert_false(site_keeps_lock(&site, DELAY_MS + SLACK_MS));
    site_end(&site);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_dead_primary_loses_its_lock_after_the_delay),
        cmocka_unit_test(any_objection_keeps_the_lock),
        cmocka_unit_test(a_renewal_fails_once_the_end_is_proposed),
        cmocka_unit_test(a_new_leader_waits_for_the_whole_delay),
        cmocka_unit_test(a_resumed_leader_waits_for_the_whole_delay),
        cmocka_unit_test(an_old_observation_of_the_fence_stays_too_old_in_a_resumed_term),
        cmocka_unit_test(an_old_observation_of_the_fence_stays_too_old_after_a_restore),
        cmocka_unit_test(one_server_can_forbid_early_failover),
        cmocka_unit_test(a_lock_that_the_primary_has_taken_again_lasts_for_the_ttl),
        cmocka_unit_test(the_lock_stays_unless_the_primary_was_fenced),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
