/* Tests the DNS mirror, which is a client agent's partial copy of the catalog, with servers that
 * have no change feed. Most tests are scripts (see mirror_script.h). A script lists client queries
 * and server responses, together with the mirror's expected actions and contents. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>

#include "kv/catalog/catalog.h"
#include "kv/catalog/catalog_health.h"
#include "server/agent/mirror/mirror.h"
#include "server/state/commands/command.h"
#include "server/state/tables/catalog_write.h"
#include "tests/unit/support/mirror_fixture.h"
#include "tests/unit/support/mirror_script.h"
#include "tests/unit/support/unit.h"

/* --- scripted tests --- */

static void a_requested_entry_is_fetched_and_followed(void **state)
{
    (void)state;
    run_script("show service web\n"
               "> service web: unknown\n"
               "want service web\n"
               "> ask service web for a second\n"
               "want service web\n"
               "answer service web 10 n1@1.1.1.1/web!passing n2@2.2.2.2/web!critical\n"
               "> news\n"
               "> ask service web index=10\n"
               "show service web\n"
               "> service web: n1@1.1.1.1 n2@2.2.2.2(critical)\n"
               "answer service web 12 n2@2.2.2.2/web\n"
               "> ask service web index=12\n"
               "show service web\n"
               "> service web: n2@2.2.2.2\n"
               "nodes\n"
               "> 1 nodes\n"
               "answer service web 15\n"
               "> ask service web index=15\n"
               "show service web\n"
               "> service web:\n"
               "nodes\n"
               "> 0 nodes\n"
               "want node n1\n"
               "> ask node n1 for a second\n"
               "answer node n1 16 n1@1.1.1.1 n1/other\n"
               "> news\n"
               "> ask node n1 index=16\n"
               "show node n1\n"
               "> node n1: n1@1.1.1.1\n"
               "show service other\n"
               "> service other: unknown\n");
}

/* Two services run on the same node, and the mirror fetches each in a separate query. It must take
 * the node's own data (its address and node checks) from the response with the highest index, in
 * whatever order the responses arrive. That includes removing a node check that the newest response
 * no longer lists. */
static void a_shared_node_follows_the_newest_response(void **state)
{
    (void)state;
    run_script("want service web\n"
               "> ask service web for a second\n"
               "want service db\n"
               "> ask service db for a second\n"
               "answer service web 20 n1@1.1.1.1/web~critical\n"
               "> news\n"
               "> ask service web index=20\n"
               /* This response is older than the failure of the node's check at index 20. */
               "answer service db 10 n1@9.9.9.9/db\n"
               "> news\n"
               "> ask service db index=10\n"
               "show service db\n"
               "> service db: n1@1.1.1.1(critical)\n"
               "answer service db 20 n1@1.1.1.1/db~critical\n"
               "> ask service db index=20\n"
               "answer service db 30 n1@1.1.1.2/db\n"
               "> ask service db index=30\n"
               "show service web\n"
               "> service web: n1@1.1.1.2\n"
               "answer service db 40\n"
               "> ask service db index=40\n"
               "show service web\n"
               "> service web: n1@1.1.1.2\n"
               "answer service web 50\n"
               "> ask service web index=50\n"
               "nodes\n"
               "> 0 nodes\n");
}

/* The instance ID "pg" moves from the service "old" to the service "new". Responses for "old" that
 * arrive afterwards must neither take the instance back nor remove it. */
static void an_instance_may_change_its_service(void **state)
{
    (void)state;
    run_script("want service old\n"
               "> ask service old for a second\n"
               "want service new\n"
               "> ask service new for a second\n"
               "answer service new 20 n1@1.1.1.1/new#pg\n"
               "> news\n"
               "> ask service new index=20\n"
               "answer service old 10 n1@1.1.1.1/old#pg\n"
               "> news\n"
               "> ask service old index=10\n"
               "answer service old 20\n"
               "> ask service old index=20\n"
               "show service new\n"
               "> service new: n1@1.1.1.1\n"
               "show service old\n"
               "> service old:\n");
}

/* When a query that needs the leader fails, the mirror falls back to a stale read from any server.
 * It accepts such a response only if it lists some instances, because a server that has just begun
 * to replay its log would wrongly report none. Only the leader is trusted with an empty result. */
static void an_empty_result_is_accepted_only_from_the_leader(void **state)
{
    (void)state;
    run_script("want service web\n"
               "> ask service web for a second\n"
               "fail service web\n"
               "> ask service web of any server\n"
               "answer service web 10\n"
               "show service web\n"
               "> service web: unknown\n"
               "elapse 1\n"
               "> ask service web for a second\n"
               "fail service web\n"
               "> ask service web of any server\n"
               "answer service web 10 n1@1.1.1.1/web\n"
               "> news\n"
               /* The mirror queries the leader again, to replace the result of the stale read. */
               "> ask service web\n"
               "show service web\n"
               "> service web: n1@1.1.1.1\n"
               "age\n"
               "> age not known\n"
               "answer service web 12\n"
               "> ask service web index=12\n"
               "show service web\n"
               "> service web:\n"
               "age\n"
               "> age 0 s\n");
}

/* While no server is reachable, the mirror retains the last response, for hours if necessary, and
 * reports its age. */
static void entries_are_retained_without_servers(void **state)
{
    (void)state;
    run_script("want service web\n"
               "> ask service web for a second\n"
               "answer service web 10 n1@1.1.1.1/web\n"
               "> news\n"
               "> ask service web index=10\n"
               "elapse 5\n"
               "age\n"
               "> age 0 s\n"
               "offline\n"
               "fail service web\n"
               "elapse 7200\n"
               "show service web\n"
               "> service web: n1@1.1.1.1\n"
               "age\n"
               "> age 7205 s\n"
               "restart\n"
               "elapse 2\n"
               "> news\n"
               "show service web\n"
               "> service web: n1@1.1.1.1\n"
               "age\n"
               "> age not known\n"
               "online\n"
               "elapse 1\n"
               /* After a restart, the first query has no index and so does not block, because the
                * data may have changed. */
               "> ask service web\n"
               "answer service web 10 n1@1.1.1.1/web\n"
               "> ask service web index=10\n"
               "age\n"
               "> age 0 s\n");
}

static void unused_entries_are_dropped(void **state)
{
    (void)state;
    run_script("want service web\n"
               "> ask service web for a second\n"
               "answer service web 10 n1@1.1.1.1/web\n"
               "> news\n"
               "> ask service web index=10\n"
               "elapse 500\n"
               "dns service web\n"
               "elapse 500\n"
               "show service web\n"
               "> service web: n1@1.1.1.1\n"
               "elapse 200\n"
               "> cancel service web\n"
               "show service web\n"
               "> service web: unknown\n"
               "nodes\n"
               "> 0 nodes\n");
}

/* The mirror delays its next query for an entry that changes too often. A blocking query for a node
 * also returns when any other node changes, so its responses often contain the same data as before.
 * Such responses must not count as changes for that rate limit. */
static void an_unchanged_response_does_not_increase_the_backoff(void **state)
{
    char line[64];

    (void)state;
    run_script("want node n1\n"
               "> ask node n1 for a second\n"
               "answer node n1 10 n1@1.1.1.1\n"
               "> news\n"
               "> ask node n1 index=10\n");
    for (int i = 0; i < 100; i++) {
        (void)snprintf(line, sizeof(line), "answer node n1 %d n1@1.1.1.1\n", 11 + i);
        run_script(line);
        elapse(10); /* Give the mirror time to send its next query. */
    }
    /* The 100 unchanged responses have not used up the rate limit, so after a real change the
     * mirror sends its next query without delay. */
    run_script("answer node n1 200 n1@1.1.1.2\n"
               "> ask node n1 index=200\n");
}

/* A cluster that was rebuilt starts its indexes from the beginning. The mirror must accept its
 * responses despite the lower index. */
static void a_rebuilt_cluster_is_accepted_despite_lower_indexes(void **state)
{
    (void)state;
    run_script("want service web\n"
               "> ask service web for a second\n"
               "answer service web 1000 n1@1.1.1.1/web~critical\n"
               "> news\n"
               "> ask service web index=1000\n"
               "answer service web 7 n1@2.2.2.2/web\n"
               "> ask service web index=7\n"
               "show service web\n"
               "> service web: n1@2.2.2.2\n");
}

/* After the agent reconnects to a server ("refresh"), the mirror must forget the indexes of all
 * earlier responses, because the cluster may have been rebuilt. Here "db" and "web" share a node
 * and were last seen at indexes 5 and 1000. The new response for "db" has index 7, so it does not
 * reveal that the indexes went back. It must still override the node data and the instance "id"
 * that came from "web" at index 1000. */
static void a_refresh_forgets_all_indexes(void **state)
{
    (void)state;
    run_script("want service db\n"
               "> ask service db for a second\n"
               "answer service db 5 n1@1.1.1.1/db\n"
               "> news\n"
               "> ask service db index=5\n"
               "want service web\n"
               "> ask service web for a second\n"
               "answer service web 1000 n1@1.1.1.2/web#id~critical\n"
               "> news\n"
               "> ask service web index=1000\n"
               "refresh\n"
               "> cancel service db\n"
               "> cancel service web\n"
               "> ask service db\n"
               "> ask service web\n"
               "answer service db 7 n1@1.1.1.1/db n1@1.1.1.1/db#id\n"
               "> ask service db index=7\n"
               "answer service web 8\n"
               "> ask service web index=8\n"
               "show service db\n"
               "> service db: n1@1.1.1.1 n1@1.1.1.1\n");
}

/* Another datacenter may be rebuilt during an outage, and its new indexes need not be lower. The
 * age of the data counts from the outage, not from the last response to a blocking query. */
static void another_datacenter_is_fetched_again_after_a_failure(void **state)
{
    (void)state;
    world.silence_ms = 10 * 1000;
    run_script("restart\n"
               "want service db\n"
               "> ask service db for a second\n"
               "answer service db 5 n1@1.1.1.1/db\n"
               "> news\n"
               "> ask service db index=5\n"
               "elapse 50\n"
               "fail service db\n"
               "age\n"
               "> age 10 s\n"
               "elapse 1\n"
               "> ask service db\n"
               "answer service db 5 n2@1.1.1.2/db\n"
               "> ask service db index=5\n"
               "show service db\n"
               "> service db: n2@1.1.1.2\n");
}

/* However long the servers have been failing, the mirror retries within a second. The retry is not
 * a blocking query. */
static void retries_stay_frequent(void **state)
{
    (void)state;
    run_script("want service web\n"
               "> ask service web for a second\n"
               "answer service web 10 n1@1.1.1.1/web\n"
               "> news\n"
               "> ask service web index=10\n");
    for (int i = 0; i < 10; i++) {
        run_script("fail service web\n"
                   "elapse 1\n"
                   "> ask service web\n");
    }
}

/* A mirror entry that was saved before the agent restarted may name a former primary. After the
 * restart, the mirror therefore hides such an entry until the servers have responded or have had
 * enough time to do so. */
static void saved_entries_wait_for_a_server(void **state)
{
    (void)state;
    run_script("want service web\n"
               "> ask service web for a second\n"
               "answer service web 10 n1@1.1.1.1/web\n"
               "> news\n"
               "> ask service web index=10\n"
               "want service db\n"
               "> ask service db for a second\n"
               "answer service db 10 n1@1.1.1.1/db\n"
               "> news\n"
               "> ask service db index=10\n"
               "restart\n"
               "> cancel service web\n"
               "> cancel service db\n"
               "> ask service db for a second\n"
               "> ask service web for a second\n"
               "show service db\n"
               "> service db: unknown\n"
               "answer service db 20 n2@2.2.2.2/db\n"
               "> news\n"
               "> ask service db index=20\n"
               "show service db\n"
               "> service db: n2@2.2.2.2\n"
               "fail service web\n"
               "> ask service web of any server\n"
               /* This response is ignored, because it is older than the saved entry (index 10). */
               "answer service web 9 n9@9.9.9.9/web\n"
               "elapse 1\n"
               "> ask service web\n"
               "show service web\n"
               "> service web: unknown\n"
               "elapse 1\n"
               "> news\n"
               "show service web\n"
               "> service web: n1@1.1.1.1\n"
               "fail service web\n"
               "> ask service web of any server\n"
               "answer service web 11 n2@2.2.2.2/web\n"
               "> ask service web\n"
               "show service web\n"
               "> service web: n2@2.2.2.2\n");
}

/* Restarts the mirror with an empty store that holds only 1 MiB. */
static void start_small(void)
{

    mirror_free(world.mirror);
    store_close(world.store);
    assert_int_equal(store_open(&(struct store_options){.bytes_max = 1 << 20}, &world.store, NULL),
                     0);
    start();
}

static bool is_mirrored(unsigned number)
{
    struct store_txn txn;
    struct dns_mirrored found;
    char name[16];

    (void)snprintf(name, sizeof(name), "s%u", number);
    store_read_begin(world.store, &txn);
    const bool mirrored = mirror_find(&txn, DNS_MIRROR_SERVICE, slice_from_text(name), &found);

    assert_int_equal(store_read_end(&txn), 0);
    return mirrored;
}

/* Adds the service "s<number>" with 100 instances to the mirror, one second after the previous
 * service. */
static void mirror_large_service(unsigned number)
{
    char texts[100][64], *records[100], entry[32];

    for (unsigned i = 0; i < 100; i++) {
        (void)snprintf(texts[i], sizeof(texts[i]), "n%u@1.1.1.1/s%u!passing", i, number);
        records[i] = texts[i];
    }
    (void)snprintf(entry, sizeof(entry), "service s%u", number);
    mirror_want(world.mirror, world.now_ms, DNS_MIRROR_SERVICE,
                slice_from_text(entry + strlen("service ")));
    elapse(1000);
    respond(entry, 10, records, 100);
    assert_true(is_mirrored(number));
}

static void a_full_store_evicts_the_least_recently_queried(void **state)
{
    (void)state;
    start_small();
    for (unsigned number = 0; number < 60; number++) {
        record_query("service s0");
        mirror_large_service(number);
    }
    assert_true(is_mirrored(0));
    assert_false(is_mirrored(1));
    assert_true(is_mirrored(58));
}

static void check_output_takes_no_space(void **state)
{
    static char output[4096];

    (void)state;
    start_small();
    memset(output, 'x', sizeof(output));
    check_output = slice_from(output, sizeof(output));
    for (unsigned number = 0; number < 5; number++) {
        mirror_large_service(number);
    }
    assert_true(is_mirrored(0));
}

static void a_malformed_response_drops_the_entry(void **state)
{
    (void)state;
    run_script("want service web\n"
               "> ask service web for a second\n"
               "answer service web 10 n1@1.1.1.1/web\n"
               "> news\n"
               "> ask service web index=10\n"
               "answer service web 11 n2@2.2.2.2/web garbage\n"
               "show service web\n"
               "> service web: unknown\n"
               "elapse 8\n"
               "> ask service web of any server\n"
               "answer service web 11 n2@2.2.2.2/other\n"
               "show service web\n"
               "> service web: unknown\n");
}

/* When DNS may not serve stale data (allow_stale is false or max_stale is exceeded), it asks the
 * mirror to "confirm" its contents. The mirror then fetches its recently queried entries from the
 * leader again, and reports whether that succeeded. */
static void the_leader_confirms_entries_on_request(void **state)
{
    (void)state;
    run_script("confirm\n"
               "> confirmed\n"
               "want service idle\n"
               "> ask service idle for a second\n"
               "answer service idle 10 n1@1.1.1.1/idle\n"
               "> news\n"
               "> ask service idle index=10\n"
               "elapse 10\n"
               "want service web\n"
               "> ask service web for a second\n"
               "answer service web 10 n1@1.1.1.1/web\n"
               "> news\n"
               "> ask service web index=10\n"
               "confirm\n"
               "> cancel service web\n"
               "> ask service web\n"
               "answer service web 10 n1@1.1.1.1/web\n"
               "> confirmed\n"
               "> ask service web index=10\n"
               "confirm\n"
               "> cancel service web\n"
               "> ask service web\n"
               "fail service web\n"
               "> not confirmed\n");
}

/* For reverse lookups, the mirror fetches the names of all addresses in one request. A lookup of an
 * unknown address therefore costs nothing extra. If a node and a service share an address, the
 * node's name is used. */
static void reverse_lookups_are_fetched_in_one_request(void **state)
{
    (void)state;
    run_script(
        "want address 1.1.1.1\n"
        "> ask address all for a second\n"
        "want address 9.9.9.9\n"
        "answer address all 10 a@1.1.1.2 n1@1.1.1.1 n1/web%1.1.1.1 n1/db%::ffff:1.1.1.3 z@1.1.1.1\n"
        "> news\n"
        "> ask address all index=10\n"
        "show address 1.1.1.1\n"
        "> address 1.1.1.1: n1\n"
        "show address 1.1.1.3\n"
        "> address 1.1.1.3: service db\n"
        "show address 9.9.9.9\n"
        "> address 9.9.9.9: \n"
        "answer address all 11 n2@1.1.1.1\n"
        "> ask address all index=11\n"
        "show address 1.1.1.1\n"
        "> address 1.1.1.1: n2\n"
        "show address 1.1.1.3\n"
        "> address 1.1.1.3: \n"
        "nodes\n"
        "> 0 nodes\n");
}

/* A node can be looked up by a prefix of its ID, here "1111". The mirror's entry for that prefix
 * must follow the node when it is renamed. */
static void an_id_prefix_follows_its_node(void **state)
{
    (void)state;
    run_script("want node 1111\n"
               "> ask node 1111 for a second\n"
               "answer node 1111 10 n1@1.1.1.1\n"
               "> news\n"
               "> ask node 1111 index=10\n"
               "show node 1111\n"
               "> node 1111: n1@1.1.1.1\n"
               "answer node 1111 11 renamed@1.1.1.1\n"
               "> ask node 1111 index=11\n"
               "show node 1111\n"
               "> node 1111: renamed@1.1.1.1\n"
               "nodes\n"
               "> 1 nodes\n");
}

/* Clients query random names that do not exist. The mirror entries for those names evict only each
 * other, and never the entry for a name that exists. */
static void missing_names_evict_only_each_other(void **state)
{
    char name[32], entry[64];
    unsigned known = 0;

    (void)state;
    run_script("want service web\n"
               "> ask service web for a second\n"
               "answer service web 10 n1@1.1.1.1/web\n"
               "> news\n"
               "> ask service web index=10\n");
    for (unsigned i = 0; i < 1000; i++) {
        (void)snprintf(name, sizeof(name), "random%u", i);
        (void)snprintf(entry, sizeof(entry), "service random%u", i);
        mirror_want(world.mirror, world.now_ms, DNS_MIRROR_SERVICE, slice_from_text(name));
        elapse(200);
        respond(entry, 10, NULL, 0);
        elapse(1);
    }
    for (unsigned i = 0; i < MIRROR_QUERIES_MAX; i++) {
        known += world.fetches[i].used;
    }
    assert_in_range(known, 2, 1 + MIRROR_ABSENT_MAX);
    run_script("show service web\n"
               "> service web: n1@1.1.1.1\n"
               "show service random1\n"
               "> service random1: unknown\n"
               "show service random999\n"
               "> service random999:\n");
    /* The number of pending queries to the servers must also stay bounded when none of them gets a
     * response. */
    for (unsigned i = 0; i < 1000; i++) {
        (void)snprintf(name, sizeof(name), "silent%u", i);
        mirror_want(world.mirror, world.now_ms, DNS_MIRROR_SERVICE, slice_from_text(name));
        (void)tick();
    }
    known = 0;
    for (unsigned i = 0; i < MIRROR_QUERIES_MAX; i++) {
        known += world.fetches[i].used;
    }
    assert_in_range(known, 2, 1 + MIRROR_ABSENT_MAX);
}

/* --- random comparison with a real catalog --- */

enum {
    RANDOM_STORIES = 40,
    RANDOM_STORY_OLD = 137 /* an additional random seed, with which the test once failed */,
    RANDOM_STEPS = 300
};

static void put_registration(struct buffer *out, struct store_txn *txn,
                             const struct catalog_node *node, const struct catalog_service *service)
{
    struct catalog_registration registration = {.node = *node, .has_service = service != NULL};
    struct buffer checks = {0}, record = {0}, command = {0};
    struct catalog_scan scan;
    struct catalog_check check;

    if (service != NULL) {
        registration.service = *service;
    }
    catalog_checks_begin(&scan, txn, node->name);
    while (catalog_checks_next(&scan, &check)) {
        if (service == NULL ? check.service_id.size == 0 : check_concerns(&check, service)) {
            buffer_clear(&record);
            catalog_check_encode(&record, &check);
            buffer_put_string(&checks, buffer_slice(&record));
            registration.check_count++;
        }
    }
    catalog_scan_end(&scan);
    registration.checks = buffer_slice(&checks);
    command_encode_register(&command, &registration);
    buffer_put_string(out, buffer_slice(&command));
    buffer_deinit(&command);
    buffer_deinit(&checks);
    buffer_deinit(&record);
}

/* Writes to `out` the response that a server with the catalog `store` would send for the name
 * random_names[entry], and returns the response's index. */
static uint64_t read_response(struct store *store, unsigned entry, struct buffer *out)
{
    const struct slice name = slice_from_text(random_names[entry]);
    struct store_txn txn;
    struct catalog_scan scan;
    struct catalog_service service;
    struct catalog_node node;
    uint64_t index, other;

    buffer_clear(out);
    store_read_begin(store, &txn);
    if (random_kind(entry) == DNS_MIRROR_SERVICE) {
        index = catalog_index_service(&txn, name);
        catalog_instances_begin(&scan, &txn, name);
        while (catalog_instances_next(&scan, &service, &node)) {
            put_registration(out, &txn, &node, &service);
        }
        catalog_scan_end(&scan);
    } else {
        index = catalog_index_nodes(&txn);
        other = catalog_index_services(&txn);
        index = other > index ? other : index;
        other = catalog_index_checks(&txn);
        index = other > index ? other : index;
        if (catalog_node_find(&txn, name, &node)) {
            put_registration(out, &txn, &node, NULL);
        }
    }
    assert_int_equal(store_read_end(&txn), 0);
    return index;
}

/* The catalog changes while responses are in flight, and the responses arrive out of order. Once
 * all have arrived, the mirror must match the catalog. */
static void the_mirror_converges_to_the_catalog(void **state)
{
    (void)state;
    for (uint64_t story = 0; story <= RANDOM_STORIES; story++) {
        struct buffer bodies[RANDOM_ENTRIES] = {{0}}, expected = {0}, found = {0};
        /* for each entry, the index of the response in flight, or 0 if there is none */
        uint64_t indexes[RANDOM_ENTRIES] = {0};
        uint64_t seen[RANDOM_ENTRIES] = {0};
        uint64_t seed = story == 0 ? RANDOM_STORY_OLD : story;
        bool moved = true;
        struct store *store;

        (void)teardown(NULL);
        (void)setup(NULL);
        assert_int_equal(store_open(&(struct store_options){.bytes_max = 64 << 20}, &store, NULL),
                         0);
        for (unsigned i = 0; i < RANDOM_ENTRIES; i++) {
            mirror_want(world.mirror, world.now_ms, random_kind(i),
                        slice_from_text(random_names[i]));
        }
        for (unsigned step = 1; step <= RANDOM_STEPS || moved; step++) {
            moved = step <= RANDOM_STEPS;
            if (step <= RANDOM_STEPS && random_below(&seed, 2) == 0) {
                change_catalog(store, NULL, 10 + step, &seed);
            }
            const unsigned first = random_below(&seed, RANDOM_ENTRIES);

            for (unsigned k = 0; k < (step <= RANDOM_STEPS ? 1 : RANDOM_ENTRIES); k++) {
                const unsigned i = (first + k) % RANDOM_ENTRIES;

                if (indexes[i] == 0) {
                    const uint64_t index = read_response(store, i, &bodies[i]);

                    indexes[i] = index > seen[i] ? index : 0;
                    moved = moved || indexes[i] != 0;
                    continue;
                }
                elapse(1000); /* Wait out any delay before the mirror's next query. */
                for (unsigned slot = 0; slot < RANDOM_ENTRIES; slot++) {
                    char entry[300];

                    entry_text(entry, random_kind(i), slice_from_text(random_names[i]));
                    if (world.fetches[slot].used && strcmp(world.fetches[slot].entry, entry) == 0) {
                        world.fetches[slot].used = false;
                        mirror_on_response(world.mirror, world.now_ms, slot, indexes[i],
                                           buffer_slice(&bodies[i]));
                        record_query(entry);
                        seen[i] = indexes[i];
                        indexes[i] = 0;
                    }
                }
                moved = true;
            }
        }
        print_catalog(store, false, &expected);
        print_catalog(world.store, true, &found);
        if (strcmp(expected.data, found.data) != 0) {
            fail_msg("story %u: catalog %s\nmirror %s", (unsigned)story, expected.data, found.data);
        }
        for (unsigned i = 0; i < RANDOM_ENTRIES; i++) {
            buffer_deinit(&bodies[i]);
        }
        buffer_deinit(&expected);
        buffer_deinit(&found);
        store_close(store);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        TEST(a_requested_entry_is_fetched_and_followed),
        TEST(a_shared_node_follows_the_newest_response),
        TEST(an_instance_may_change_its_service),
        TEST(an_empty_result_is_accepted_only_from_the_leader),
        TEST(entries_are_retained_without_servers),
        TEST(unused_entries_are_dropped),
        TEST(an_unchanged_response_does_not_increase_the_backoff),
        TEST(a_rebuilt_cluster_is_accepted_despite_lower_indexes),
        TEST(a_refresh_forgets_all_indexes),
        TEST(another_datacenter_is_fetched_again_after_a_failure),
        TEST(retries_stay_frequent),
        TEST(saved_entries_wait_for_a_server),
        TEST(a_full_store_evicts_the_least_recently_queried),
        TEST(check_output_takes_no_space),
        TEST(a_malformed_response_drops_the_entry),
        TEST(the_leader_confirms_entries_on_request),
        TEST(reverse_lookups_are_fetched_in_one_request),
        TEST(an_id_prefix_follows_its_node),
        TEST(missing_names_evict_only_each_other),
        TEST(the_mirror_converges_to_the_catalog),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
