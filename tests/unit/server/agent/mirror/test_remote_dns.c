/* Tests when a server that is behind prefetches the names of Patroni clusters.
 * tests/e2e/servers/test_behind.py tests the names themselves. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

/* The test replaces the clock and the DNS responder, and counts the searches for clusters. */
#define uv_hrtime fake_hrtime
#define dns_server_wake fake_wake
#define primary_scan_cluster fake_scan_cluster
#include "server/agent/mirror/remote_dns.c"
#undef primary_scan_cluster
#include "tests/unit/support/kv_fixture.h"
#include "tests/unit/support/unit.h"

__typeof__(fake_scan_cluster) primary_scan_cluster;

static uint64_t clock_ms = 1;
static unsigned searches;

uint64_t fake_hrtime(void)
{
    return clock_ms * NS_PER_MS;
}

void fake_wake(struct dns_server *dns)
{
    (void)dns;
}

void fake_scan_cluster(struct primary_scan *scan, struct store_txn *txn, struct slice leader_key)
{
    searches++;
    primary_scan_cluster(scan, txn, leader_key);
}

static struct dns_server *no_responder(void *context)
{
    (void)context;
    return NULL;
}

/* A server that has just started relays with an empty store, so it has nothing to prefetch. It may
 * catch up and fall behind again before the next periodic prefetch. */
static void each_period_of_relaying_begins_with_a_prefetch(void **state)
{
    static const struct config config;
    struct fixture fixture;
    uv_loop_t loop;

    (void)state;
    fixture_init(&fixture);
    assert_int_equal(uv_loop_init(&loop), 0);
    const struct dns_feed_agent agent = {
        .loop = &loop, .config = &config, .store = fixture.store, .responder = no_responder};
    struct remote_dns *remotes = remote_dns_new(&agent);

    assert_non_null(remotes);
    assert_true(remote_dns_add_own(remotes, NULL));
    remote_dns_prefetch_own(remotes);
    remote_dns_set_own(remotes, REMOTE_DNS_OWN_MIRROR);
    remote_dns_prefetch_own(remotes);
    assert_int_equal(searches, 1);

    clock_ms += REMOTE_PREFETCH_MS;
    remote_dns_prefetch_own(remotes);
    assert_int_equal(searches, 2);

    remote_dns_set_own(remotes, REMOTE_DNS_OWN_STORE);
    remote_dns_set_own(remotes, REMOTE_DNS_OWN_MIRROR);
    remote_dns_prefetch_own(remotes);
    assert_int_equal(searches, 3);

    remote_dns_free(remotes);
    assert_int_equal(uv_run(&loop, UV_RUN_DEFAULT), 0);
    assert_int_equal(uv_loop_close(&loop), 0);
    fixture_deinit(&fixture);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_period_of_relaying_begins_with_a_prefetch),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
