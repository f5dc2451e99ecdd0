/* Tests the member list: lookup by ID and by name, one entry per node even after a rename, and
 * persistence across restarts. The tests use real sockets and very short timeouts, so that failures
 * are detected quickly. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "server/base/log.h"
#include "server/gossip/membership.h"
#include "server/gossip/pool.h"
#include "tests/unit/support/unit.h"

/* WAIT_MS_MAX is the longest that a test waits for a condition. */
enum { MEMBERS = 4, PORT = 8301, WAIT_MS_MAX = 60 * 1000 };

static const struct keyring_setting KEY = {.key = {16, "0123456789abcdef"}};
static const struct keyring_setting OTHER_KEY = {.key = {16, "fedcba9876543210"}};

/* One member of the test cluster. Members 0 and 1 are servers, and the others are client agents. */
struct one {
    struct membership_options options;
    struct membership *membership; /* NULL while the member is stopped */
    char join[80];                 /* the address to join, which is always that of member 0 */
    const char *joins[1];
    char dir[96];
    unsigned changes;
    bool left, alone;
};

struct pond {
    uv_loop_t loop;
    uv_timer_t tick;
    char dir[64];
    struct one ones[MEMBERS];
};

static void on_tick(uv_timer_t *timer)
{
    (void)timer;
}

static void on_change(void *context, const struct member *member)
{
    assert_true(member->name[0] != '\0');
    ((struct one *)context)->changes++;
}

static void on_left(void *context)
{
    ((struct one *)context)->left = true;
}

static void on_alone(void *context)
{
    ((struct one *)context)->alone = true;
}

static int setup(void **state)
{
    struct pond *pond = calloc(1, sizeof(*pond));
    const unsigned pid = (unsigned)getpid();

    assert_non_null(pond);
    log_level_set(LOG_ERROR);
    assert_int_equal(uv_loop_init(&pond->loop), 0);
    assert_int_equal(uv_timer_init(&pond->loop, &pond->tick), 0);
    assert_int_equal(uv_timer_start(&pond->tick, on_tick, 5, 5), 0);
    (void)snprintf(pond->dir, sizeof(pond->dir), "/tmp/proconsul-test-XXXXXX");
    assert_non_null(mkdtemp(pond->dir));
    for (int i = 0; i < MEMBERS; i++) {
        struct one *one = &pond->ones[i];
        struct link_identity self = {
            .id.bytes = {(uint8_t)(i + 1)}, .datacenter = "dc1", .serf_port = PORT};

        (void)snprintf(self.name, sizeof(self.name), "m%d", i);
        (void)snprintf(self.address, sizeof(self.address), "127.%u.%u.%d", 1 + pid / 256 % 250,
                       pid % 256, i + 1);
        link_endpoint(one->join, sizeof(one->join),
                      i == 0 ? self.address : pond->ones[0].options.self.address, PORT);
        (void)snprintf(one->dir, sizeof(one->dir), "%s/%d", pond->dir, i);
        assert_int_equal(mkdir(one->dir, 0700), 0);
        one->joins[0] = one->join;
        self.server_port = i < 2 ? 8300 : 0;
        one->options = (struct membership_options){
            .loop = &pond->loop,
            .self = self,
            .join = one->joins,
            .join_count = 1,
            .data_dir = one->dir,
            .bootstrap_expect = i < 2 ? 2 : 0,
            .timing = {100, 50, 10, 3, 4, 4},
            .handlers.on_change = on_change,
            .handlers.on_alone = on_alone,
            .handlers.context = one,
        };
        one->options.bind_addr = one->options.self.address;
    }
    *state = pond;
    return 0;
}

static void stop_one(struct one *one)
{
    membership_free(one->membership);
    one->membership = NULL;
}

static int teardown(void **state)
{
    struct pond *pond = *state;
    char command[96];

    for (int i = 0; i < MEMBERS; i++) {
        stop_one(&pond->ones[i]);
    }
    uv_close((uv_handle_t *)&pond->tick, NULL);
    (void)uv_run(&pond->loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&pond->loop), 0);
    (void)snprintf(command, sizeof(command), "rm -rf %s", pond->dir);
    assert_int_equal(system(command), 0);
    free(pond);
    return 0;
}

static void start(struct one *one)
{
    struct errmsg err = {""};

    one->left = false;
    if (membership_new(&one->options, &one->membership, &err) != 0) {
        fail_msg("%s: %s", one->options.self.name, err.text);
    }
}

/* Runs the loop until `condition` holds. Fails the test after WAIT_MS_MAX. */
#define WAIT(pond, condition)                                                                      \
    do {                                                                                           \
        const uint64_t until_ms = uv_now(&(pond)->loop) + WAIT_MS_MAX;                             \
        while (!(condition)) {                                                                     \
            (void)uv_run(&(pond)->loop, UV_RUN_ONCE);                                              \
            if (uv_now(&(pond)->loop) > until_ms) {                                                \
                fail_msg("not in time: %s", #condition);                                           \
            }                                                                                      \
        }                                                                                          \
    } while (0)

static void run(struct pond *pond, uint64_t ms)
{
    const uint64_t until_ms = uv_now(&pond->loop) + ms;

    while (uv_now(&pond->loop) < until_ms) {
        (void)uv_run(&pond->loop, UV_RUN_ONCE);
    }
}

/* Returns the status of member number `id` as `one` sees it, or 0 if the member is unknown. */
static int status(const struct one *one, int id)
{
    const struct uuid uuid = {.bytes = {(uint8_t)(id + 1)}};
    const struct member *member = membership_find(one->membership, &uuid);

    return member == NULL ? 0 : (int)member->status;
}

/* Reads a file from the member's serf/ directory. Returns the file's mode, or 0 if it cannot be
 * opened. */
static int file_read(const struct one *one, const char *name, char text[1024])
{
    struct stat file;
    char path[128];

    text[0] = '\0';
    (void)snprintf(path, sizeof(path), "%s/serf/%s", one->dir, name);
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return 0;
    }
    assert_int_equal(fstat(fd, &file), 0);
    const ssize_t size = read(fd, text, 1023);
    assert_true(size >= 0);
    text[size] = '\0';
    (void)close(fd);
    return (int)(file.st_mode & 0777);
}

static bool remembers(const struct one *one, const char *what)
{
    char text[1024];

    return file_read(one, "local.snapshot", text) != 0 && strstr(text, what) != NULL;
}

/* --- membership --- */

static void clients_are_members_and_servers_come_first(void **state)
{
    struct pond *pond = *state;

    for (int i = MEMBERS - 1; i >= 0; i--) {
        start(&pond->ones[i]);
    }
    for (int i = 0; i < MEMBERS; i++) {
        const struct membership *membership = pond->ones[i].membership;

        WAIT(pond, membership_count(membership) == MEMBERS);
        assert_int_equal(membership_server_count(membership), i < 2 ? 2 : 3);
        assert_true(membership_at(membership, 0)->self);
        for (size_t k = 0; k < MEMBERS; k++) {
            const struct member *member = membership_at(membership, k);
            const bool server = member->id.bytes[0] <= 2;

            assert_ptr_equal(membership_find(membership, &member->id), member);
            assert_ptr_equal(membership_find_name(membership, slice_from_text(member->name)),
                             member);
            assert_int_equal(member->server_port, server ? 8300 : 0);
            assert_int_equal(member->bootstrap_expect, server ? 2 : 0);
            assert_true(slice_equal(member_tag(member, "role"),
                                    server ? SLICE_LITERAL("consul") : SLICE_LITERAL("node")));
            assert_true(k == 0 || server == (k < membership_server_count(membership)));
        }
    }
    /* A change of a member's tags reaches the others and triggers their callbacks. */
    const unsigned changes = pond->ones[3].changes;
    membership_bootstrapped(pond->ones[0].membership);
    WAIT(pond, membership_find(pond->ones[3].membership, &pond->ones[0].options.self.id)
                       ->bootstrap_expect == 0);
    WAIT(pond, pond->ones[3].changes > changes);
    assert_null(membership_find(pond->ones[3].membership, &(struct uuid){.bytes = {99}}));
}

static void a_node_is_identified_by_its_id_not_its_name(void **state)
{
    struct pond *pond = *state;
    const struct one *watcher = &pond->ones[0];
    struct one *moving = &pond->ones[2];

    start(&pond->ones[0]);
    start(moving);
    WAIT(pond, status(watcher, 2) == MEMBER_ALIVE);
    stop_one(moving);
    (void)strcpy(moving->options.self.name, "renamed");
    start(moving);
    WAIT(pond, membership_find_name(watcher->membership, SLICE_LITERAL("renamed")) != NULL);
    assert_int_equal(membership_count(watcher->membership), 2);
    /* Wait until gossip has marked the old name as failed, which must not affect the renamed
     * node. */
    run(pond, 2000);
    assert_int_equal(membership_count(watcher->membership), 2);
    assert_int_equal(status(watcher, 2), MEMBER_ALIVE);

    /* The node returns on another port with its original name. */
    stop_one(moving);
    (void)strcpy(moving->options.self.name, "m2");
    moving->options.self.serf_port++;
    start(moving);
    WAIT(pond, membership_find_name(watcher->membership, SLICE_LITERAL("m2")) != NULL);
    WAIT(pond, status(watcher, 2) == MEMBER_ALIVE && membership_count(watcher->membership) == 2);
    assert_int_equal(membership_at(watcher->membership, 1)->serf_port, PORT + 1);
}

/* If two live nodes have the same ID, the member list shows the one that joined first. Otherwise a
 * node started from a copy of a server's data directory could replace that server. */
static void the_first_of_two_live_nodes_with_one_id_wins(void **state)
{
    struct pond *pond = *state;
    const struct one *watcher = &pond->ones[0];

    start(&pond->ones[0]);
    start(&pond->ones[2]);
    WAIT(pond, status(watcher, 2) == MEMBER_ALIVE);
    pond->ones[3].options.self.id = pond->ones[2].options.self.id;
    start(&pond->ones[3]);
    for (int i = 0; i < 100; i++) {
        run(pond, 10);
        assert_int_equal(membership_count(watcher->membership), 2);
        assert_string_equal(membership_at(watcher->membership, 1)->name, "m2");
    }
    stop_one(&pond->ones[2]);
    WAIT(pond, strcmp(membership_at(watcher->membership, 1)->name, "m3") == 0);
    assert_int_equal(membership_count(watcher->membership), 2);
}

static void members_are_persisted_until_the_agent_leaves(void **state)
{
    struct pond *pond = *state;
    struct one *one = &pond->ones[2];

    start(&pond->ones[0]);
    start(one);
    WAIT(pond, status(one, 0) == MEMBER_ALIVE);
    WAIT(pond, remembers(one, "alive: m0 "));
    stop_one(one);
    one->options.join_count = 0;
    start(one);
    /* The saved server is known only until gossip has found one. */
    const struct member *saved;

    assert_int_equal(membership_saved_servers(one->membership, &saved), 1);
    assert_true(uuid_equal(&saved->id, &pond->ones[0].options.self.id));
    assert_string_equal(saved->address, pond->ones[0].options.self.address);
    assert_int_equal(saved->server_port, 8300);
    WAIT(pond, status(one, 0) == MEMBER_ALIVE);
    WAIT(pond, membership_saved_servers(one->membership, &saved) == 0);
    /* Give the initial push/pull time to finish: member 0 may be seen as alive from a single
     * packet, before its full state has arrived. */
    run(pond, 200);

    membership_leave(one->membership, on_left, one);
    WAIT(pond, one->left);
    WAIT(pond, status(&pond->ones[0], 2) == MEMBER_LEFT);
    stop_one(one);
    WAIT(pond, remembers(one, "leave\n"));
    start(one);
    run(pond, 2500);
    assert_int_equal(membership_count(one->membership), 1);
    assert_int_equal(membership_saved_servers(one->membership, &saved), 0);
    stop_one(one);
    one->options.rejoin_after_leave = true;
    start(one);
    WAIT(pond, status(one, 0) == MEMBER_ALIVE);
}

static void a_failed_member_is_reaped(void **state)
{
    struct pond *pond = *state;
    const struct one *watcher = &pond->ones[1];

    for (int i = 0; i < 3; i++) {
        start(&pond->ones[i]);
    }
    WAIT(pond, status(watcher, 2) == MEMBER_ALIVE && status(&pond->ones[0], 2) == MEMBER_ALIVE);
    stop_one(&pond->ones[2]);
    WAIT(pond, status(watcher, 2) == MEMBER_FAILED);
    assert_false(membership_force_leave(pond->ones[0].membership, SLICE_LITERAL("nobody"), false));
    assert_true(membership_force_leave(pond->ones[0].membership, SLICE_LITERAL("m2"), false));
    WAIT(pond, status(watcher, 2) == MEMBER_LEFT);
    assert_true(membership_force_leave(pond->ones[0].membership, SLICE_LITERAL("m2"), true));
    WAIT(pond, status(watcher, 2) == 0 && status(&pond->ones[0], 2) == 0);
    start(&pond->ones[2]);
    WAIT(pond, status(watcher, 2) == MEMBER_ALIVE);
}

static void a_member_outside_the_allowed_networks_is_refused(void **state)
{
    struct pond *pond = *state;
    struct cidr_list *allowed = &pond->ones[0].options.allowed;
    char first[80];

    (void)snprintf(first, sizeof(first), "%s/31", pond->ones[0].options.self.address);
    /* The members' addresses end in 1 to 4. This /31 network covers .0 and .1, so it allows only
     * member 0. */
    assert_true(cidr_parse("10.0.0.0/8", &allowed->cidrs[allowed->count++]));
    assert_true(cidr_parse(first, &allowed->cidrs[allowed->count++]));
    start(&pond->ones[0]);
    start(&pond->ones[1]);
    run(pond, 1500);
    assert_int_equal(membership_count(pond->ones[0].membership), 1);
    assert_int_equal(membership_count(pond->ones[1].membership), 1);
}

static void a_join_gives_up_after_the_configured_attempts(void **state)
{
    struct pond *pond = *state;

    pond->ones[2].options.join_interval_ms = 100;
    pond->ones[2].options.join_attempts_max = 3;
    start(&pond->ones[2]);
    WAIT(pond, pond->ones[2].alone);
}

/* --- clusters --- */

/* Starts members 0 and 1 as the servers of the clusters 1 and 2. */
static void start_two_clusters(struct pond *pond)
{
    for (int i = 0; i < 2; i++) {
        pond->ones[i].options.self.cluster_id.bytes[0] = (uint8_t)(i + 1);
        pond->ones[i].options.join_count = 0;
        start(&pond->ones[i]);
    }
}

static int cluster_of(const struct one *one)
{
    return membership_cluster(one->membership)->bytes[0];
}

static void on_joined(void *context, const char *failure)
{
    *(int *)context = failure == NULL ? 1 : -1;
}

static bool joins(struct pond *pond, const struct one *one, const struct one *target)
{
    int result = 0;

    membership_join(one->membership, target->options.self.address, on_joined, &result);
    WAIT(pond, result != 0);
    return result > 0;
}

/* Runs the agent's periodic work, and returns its cluster. */
static int cluster_after_tick(const struct one *one)
{
    (void)membership_client_tick(one->membership, false, false);
    return cluster_of(one);
}

static void an_agent_keeps_its_cluster_until_its_join_address_changes(void **state)
{
    struct pond *pond = *state;
    struct one *agent = &pond->ones[2];

    start_two_clusters(pond);
    start(agent);
    WAIT(pond, status(agent, 0) == MEMBER_ALIVE && remembers(agent, "# cluster: 01"));
    assert_false(joins(pond, agent, &pond->ones[1]));
    assert_false(joins(pond, &pond->ones[1], agent));
    stop_one(agent);
    start(agent);
    assert_int_equal(cluster_of(agent), 1);
    stop_one(agent);

    /* The agent stays with its saved members until the new cluster is up. */
    stop_one(&pond->ones[1]);
    (void)strcpy(agent->join, pond->ones[1].options.self.address);
    start(agent);
    WAIT(pond, cluster_after_tick(agent) == 1 && status(agent, 0) == MEMBER_ALIVE);
    start(&pond->ones[1]);
    WAIT(pond, cluster_after_tick(agent) == 2);
    WAIT(pond, status(agent, 1) == MEMBER_ALIVE && remembers(agent, "# cluster: 02"));
    WAIT(pond, status(&pond->ones[0], 2) == MEMBER_FAILED);
    assert_false(remembers(agent, "m0"));
    assert_int_equal(status(agent, 0) + status(&pond->ones[0], 1) + status(&pond->ones[1], 0), 0);
}

static void an_agent_without_join_addresses_follows_a_rebuild(void **state)
{
    struct pond *pond = *state;
    struct one *agent = &pond->ones[2];

    start_two_clusters(pond);
    agent->options.join_count = 0;
    start(agent);
    assert_true(joins(pond, &pond->ones[0], agent));
    WAIT(pond, cluster_of(agent) == 1);
    stop_one(&pond->ones[0]);
    pond->ones[0].options.self.cluster_id.bytes[0] = 3;
    start(&pond->ones[0]);
    WAIT(pond, cluster_after_tick(agent) == 3);
    WAIT(pond, status(agent, 0) == MEMBER_ALIVE && status(&pond->ones[0], 2) == MEMBER_ALIVE);

    /* Only a request leads it to new addresses. */
    stop_one(&pond->ones[0]);
    WAIT(pond, status(agent, 0) == MEMBER_FAILED);
    assert_false(joins(pond, &pond->ones[1], agent));
    assert_true(joins(pond, agent, &pond->ones[1]));
    assert_int_equal(cluster_of(agent), 2);
    assert_int_equal(status(agent, 0), 0);
}

/* --- encryption keys --- */

static void persisted_keys_override_the_configured_key(void **state)
{
    struct pond *pond = *state;
    struct one *one = &pond->ones[1];
    struct errmsg err = {""};
    char text[1024];
    char path[128];

    pond->ones[0].options.encrypt = one->options.encrypt = KEY;
    start(&pond->ones[0]);
    start(one);
    WAIT(pond, status(one, 0) == MEMBER_ALIVE);
    WAIT(pond, file_read(one, "local.keyring", text) == 0600);
    assert_string_equal(text, "[\"MDEyMzQ1Njc4OWFiY2RlZg==\"]");

    /* A member with a different key sees no other members. */
    pond->ones[2].options.encrypt = OTHER_KEY;
    start(&pond->ones[2]);
    run(pond, 1500);
    assert_int_equal(membership_count(pond->ones[2].membership), 1);

    /* It has never joined, so a corrected key takes effect. */
    WAIT(pond, file_read(&pond->ones[2], "untried.keyring", text) == 0600);
    stop_one(&pond->ones[2]);
    pond->ones[2].options.encrypt = KEY;
    start(&pond->ones[2]);
    WAIT(pond, status(&pond->ones[2], 0) == MEMBER_ALIVE);

    (void)snprintf(path, sizeof(path), "%s/serf/untried.keyring", one->dir);
    WAIT(pond, access(path, F_OK) != 0);
    stop_one(one);
    one->options.encrypt = OTHER_KEY;
    start(one);
    WAIT(pond, status(one, 0) == MEMBER_ALIVE);
    stop_one(one);
    (void)snprintf(path, sizeof(path), "%s/serf/local.keyring", one->dir);
    assert_int_equal(truncate(path, 5), 0);
    one->options.encrypt.key.size = 0; /* Damage must not turn encryption off. */
    assert_int_not_equal(membership_new(&one->options, &one->membership, &err), 0);
    assert_non_null(strstr(err.text, "local.keyring: the file is not a JSON array"));
    one->options.forget_keys = true;
    one->options.encrypt = KEY;
    start(one);
    WAIT(pond, status(one, 0) == MEMBER_ALIVE);
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(clients_are_members_and_servers_come_first),
        TEST(a_node_is_identified_by_its_id_not_its_name),
        TEST(the_first_of_two_live_nodes_with_one_id_wins),
        TEST(members_are_persisted_until_the_agent_leaves),
        TEST(a_failed_member_is_reaped),
        TEST(a_member_outside_the_allowed_networks_is_refused),
        TEST(a_join_gives_up_after_the_configured_attempts),
        TEST(an_agent_keeps_its_cluster_until_its_join_address_changes),
        TEST(an_agent_without_join_addresses_follows_a_rebuild),
        TEST(persisted_keys_override_the_configured_key),
    };
#undef TEST
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
