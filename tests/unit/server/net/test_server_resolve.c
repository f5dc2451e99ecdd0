/* Tests the lookup of host names. The program moves to a network namespace and a root directory of
 * its own, where it writes /etc/hosts and /etc/resolv.conf and runs two name servers. The same
 * expectations hold for every version of c-ares: tests/platforms/other_debian.sh runs them with a
 * second one. */

#include <fcntl.h>
#include <limits.h>
#include <net/if.h>
#include <sched.h>
#include <sys/ioctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>

#include "kv/util/macros.h"
#include "server/net/address.h"
#include "server/net/resolve.h"
#include "tests/unit/support/name_server.h"
#include "tests/unit/support/unit.h"

#define NOT_FOUND "no such host"
#define FAILED "the name servers failed or did not respond"
#define FIRST "nameserver 127.0.0.1\n"
#define SECOND "nameserver 127.0.0.2\n"

enum { PORT = 5432 };

static char root[] = "/tmp/test_server_resolve.XXXXXX";
static int old_root;
static uv_loop_t loop;
static struct name_server first, second;

/* --- the private machine --- */

static int enter_private_machine(void **state)
{
    struct ifreq loopback = {.ifr_name = "lo", .ifr_flags = IFF_UP | IFF_LOOPBACK};

    (void)state;
    /* A user namespace gives the necessary privileges to a user other than root. */
    assert_int_equal(unshare(CLONE_NEWNET | CLONE_NEWUTS | (geteuid() == 0 ? 0 : CLONE_NEWUSER)),
                     0);
    const int fd = socket(AF_INET, SOCK_DGRAM, 0);

    assert_int_equal(ioctl(fd, SIOCSIFFLAGS, &loopback), 0);
    assert_int_equal(close(fd), 0);
    assert_int_equal(unsetenv("RES_OPTIONS") | unsetenv("LOCALDOMAIN"), 0);
    old_root = open("/", O_RDONLY | O_DIRECTORY);
    assert_non_null(mkdtemp(root));
    assert_int_equal(chroot(root), 0);
    assert_int_equal(mkdir("/etc", 0700), 0);
    return 0;
}

/* The sanitizers need /proc when the program exits. */
static int leave_private_machine(void **state)
{
    (void)state;
    assert_int_equal(rmdir("/etc"), 0);
    assert_int_equal(fchdir(old_root), 0);
    assert_int_equal(chroot("."), 0);
    return rmdir(root);
}

static void write_file(const char *path, const char *text)
{
    FILE *file = fopen(path, "w");

    assert_non_null(file);
    assert_true(fputs(text, file) >= 0);
    assert_int_equal(fclose(file), 0);
}

static int setup(void **state)
{
    (void)state;
    assert_int_equal(sethostname("test", 4), 0);
    assert_int_equal(uv_loop_init(&loop), 0);
    name_server_start(&first, &loop, "127.0.0.1");
    name_server_start(&second, &loop, "127.0.0.2");
    write_file("/etc/resolv.conf", FIRST);
    return 0;
}

/* Fails if a lookup has left a handle open. */
static int teardown(void **state)
{
    (void)state;
    (void)unlink("/etc/hosts"); /* Not every case has each file. */
    (void)unlink("/etc/resolv.conf");
    (void)unlink("/etc/nsswitch.conf");
    name_server_stop(&first);
    name_server_stop(&second);
    (void)uv_run(&loop, UV_RUN_NOWAIT);
    return uv_loop_close(&loop);
}

static int open_descriptors(void)
{
    int count = 0;

    for (int fd = 0; fd < 256; fd++) {
        count += fcntl(fd, F_GETFD) >= 0;
    }
    return count;
}

/* --- lookups --- */

struct outcome {
    unsigned calls;
    struct resolve_result result;
    char text[2048]; /* The addresses, separated by spaces, or the error. */
};

static void on_resolved(void *context, int status, const struct resolve_result *result)
{
    struct outcome *outcome = context;
    size_t size = 0;

    outcome->calls++;
    outcome->result = *result;
    assert_int_equal(status == 0, result->count > 0);
    if (status != 0) {
        (void)snprintf(outcome->text, sizeof(outcome->text), "%s", resolve_strerror(status));
    }
    for (size_t i = 0; i < result->count; i++) {
        char ip[INET6_ADDRSTRLEN];

        assert_int_equal(ntohs(result->addresses[i].v4.sin_port), PORT);
        assert_int_equal(address_format_ip(&result->addresses[i].any, ip, sizeof(ip)), 0);
        size += (size_t)snprintf(outcome->text + size, sizeof(outcome->text) - size, "%s%s",
                                 i > 0 ? " " : "", ip);
    }
}

static struct resolve *start(const char *host, struct outcome *outcome)
{
    *outcome = (struct outcome){0};
    struct resolve *lookup = resolve_start(&loop, host, PORT, on_resolved, outcome);

    assert_non_null(lookup);
    assert_int_equal(outcome->calls, 0);
    return lookup;
}

static void on_tick(uv_timer_t *timer)
{
    (void)timer;
}

/* Runs the loop until `*count` has reached `minimum`. Without the ticks, an iteration would block
 * after a timer has made the condition true. */
static void run_until(const unsigned *count, unsigned minimum)
{
    uv_timer_t tick;

    assert_int_equal(uv_timer_init(&loop, &tick), 0);
    assert_int_equal(uv_timer_start(&tick, on_tick, 50, 50), 0);
    while (*count < minimum) {
        (void)uv_run(&loop, UV_RUN_ONCE);
    }
    uv_close((uv_handle_t *)&tick, NULL);
    (void)uv_run(&loop, UV_RUN_NOWAIT);
}

/* The result is valid until the next call. */
static const struct outcome *look_up(const char *host)
{
    static struct outcome outcome;

    (void)start(host, &outcome);
    run_until(&outcome.calls, 1);
    assert_int_equal(outcome.calls, 1);
    return &outcome;
}

/* Checks the result for `host`, and the names that the first name server was asked for. */
static void expect(const char *host, const char *addresses, const char *queried)
{
    buffer_clear(&first.names);
    const char *text = look_up(host)->text;

    buffer_append_char(&first.names, '\0');
    if (strcmp(text, addresses) != 0 || strcmp(first.names.data, queried) != 0) {
        fail_msg("\"%s\" gave \"%s\" after queries for \"%s\", not \"%s\" after \"%s\"", host, text,
                 first.names.data, addresses, queried);
    }
}

/* --- without DNS --- */

static void numeric_addresses_need_no_lookup(void **state)
{
    (void)state;
    write_file("/etc/hosts", "192.0.2.9 192.0.2.1\n");
    expect("192.0.2.1", "192.0.2.1", "");
    expect("127.1", "127.0.0.1", "");
    expect("2001:db8::1", "2001:db8::1", "");
    expect("::ffff:192.0.2.1", "::ffff:192.0.2.1", "");
    assert_int_equal(look_up("fe80::1%lo")->result.addresses[0].v6.sin6_scope_id,
                     if_nametoindex("lo"));
    assert_int_equal(look_up("fe80::1%7")->result.addresses[0].v6.sin6_scope_id, 7);
}

static void invalid_names_are_not_sent(void **state)
{
    static const char *const names[] = {
        "",    ".",     "a..example",  ".example",    "a b",          "a\\.b",   "a/b",
        "*.a", "[::1]", "192.0.2.256", "192.0.2.089", "fe80::1%none", "\xc3\xa4"};
    char name[400] = "";

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        expect(names[i], NOT_FOUND, "");
    }
    memset(name, 'a', 64);
    expect(name, NOT_FOUND, ""); /* The label is too long. */
    for (size_t i = 0; i < sizeof(name) - 1; i++) {
        name[i] = i % 2 == 0 ? 'a' : '.';
    }
    expect(name, NOT_FOUND, ""); /* The name is too long. */
}

static void the_hosts_file_precedes_dns(void **state)
{
    (void)state;
    first.zone = "db1 192.0.2.99  old 192.0.2.98  bad 192.0.2.97";
    write_file("/etc/nsswitch.conf", "hosts: dns\n");
    write_file("/etc/hosts", "# 192.0.2.7 old\n"
                             "2001:db8::1 db1\r\n"
                             " 192.0.2.1\tdb1.example  DB1#old\n"
                             "nonsense bad\n"
                             "\n"
                             "192.0.2.1 db1 last");
    expect("db1", "192.0.2.1 2001:db8::1", "");
    expect("Db1.Example", "192.0.2.1", "");
    expect("last", "192.0.2.1", "");
    expect("old", "192.0.2.98", "old ");
    expect("bad", "192.0.2.97", "bad ");
    write_file("/etc/nsswitch.conf", "hosts: files\n");
    expect("old", "192.0.2.98", "old ");
}

/* c-ares 1.34 would give each of these hosts both addresses. A check of db1 would then pass as long
 * as db2 is up. */
static void hosts_that_share_an_alias_keep_their_own_addresses(void **state)
{
    (void)state;
    write_file("/etc/hosts", "192.0.2.1 db1 db\n192.0.2.2 db2 db\n");
    expect("db1", "192.0.2.1", "");
    expect("db2", "192.0.2.2", "");
    expect("db", "192.0.2.1 192.0.2.2", "");
    expect("db3", NOT_FOUND, "db3 ");
}

static void localhost_is_never_sent_to_a_name_server(void **state)
{
    (void)state;
    expect("localhost", "127.0.0.1 ::1", "");
    expect("LocalHost.", "127.0.0.1 ::1", "");
    expect("db.localhost", "127.0.0.1 ::1", "");
    expect("notlocalhost", NOT_FOUND, "notlocalhost ");
    expect("localhost.example", NOT_FOUND, "localhost.example ");
    write_file("/etc/hosts", "127.0.0.1 localhost\n");
    expect("localhost", "127.0.0.1", "");
}

/* --- DNS --- */

static void ipv4_comes_first_and_each_family_keeps_its_order(void **state)
{
    (void)state;
    /* The rules of RFC 6724 would move the loopback addresses to the front. */
    first.zone = "db.example 2001:db8::2  db.example ::1  db.example 192.0.2.2 "
                 "db.example 127.0.0.9  db.example 192.0.2.1  db.example 192.0.2.2 "
                 "six.example 2001:db8::6  empty.example -";
    expect("db.example", "192.0.2.2 127.0.0.9 192.0.2.1 2001:db8::2 ::1", "db.example ");
    expect("six.example", "2001:db8::6", "six.example ");
    expect("empty.example", NOT_FOUND, "empty.example ");
    assert_false(first.saw_edns);
}

static void names_may_contain_underscores(void **state)
{
    (void)state;
    first.zone = "pg_1._site.example 192.0.2.1";
    expect("pg_1._site.example", "192.0.2.1", "pg_1._site.example ");
}

static void the_search_list_follows_ndots(void **state)
{
    (void)state;
    first.zone = "db.a.example -  db.b.example 192.0.2.1  db 192.0.2.2 "
                 "db.dc 192.0.2.3  db.dc.a.example 192.0.2.4  web.dc.b.example 192.0.2.5";
    write_file("/etc/resolv.conf", FIRST "search a.example b.example\n");
    expect("db", "192.0.2.1", "db.a.example db.b.example ");
    expect("db.", "192.0.2.2", "db ");
    expect("db.dc", "192.0.2.3", "db.dc ");
    expect("web.dc", "192.0.2.5", "web.dc web.dc.a.example web.dc.b.example ");
    expect("web.dc.", NOT_FOUND, "web.dc ");
    expect("none", NOT_FOUND, "none.a.example none.b.example none ");
    write_file("/etc/resolv.conf", FIRST "search a.example b.example\noptions ndots:2\n");
    expect("db.dc", "192.0.2.4", "db.dc.a.example ");
    write_file("/etc/resolv.conf", FIRST "search a.example b.example\noptions ndots:0\n");
    expect("db", "192.0.2.2", "db ");
    write_file("/etc/resolv.conf", FIRST "domain b.example\n");
    expect("db", "192.0.2.1", "db.b.example ");
}

static void the_last_search_list_counts(void **state)
{
    (void)state;
    write_file("/etc/resolv.conf", FIRST "domain a\nsearch\tb. . c ; d\n#search e\n;search f");
    expect("db", NOT_FOUND, "db.b db.c db ");
    assert_int_equal(setenv("LOCALDOMAIN", "g h", 1) | setenv("RES_OPTIONS", "ndots:0", 1), 0);
    expect("db", NOT_FOUND, "db db.g db.h ");
    assert_int_equal(unsetenv("RES_OPTIONS") | unsetenv("LOCALDOMAIN"), 0);
}

static void the_search_list_may_be_the_root(void **state)
{
    (void)state;
    first.zone = "db 192.0.2.1";
    write_file("/etc/resolv.conf", FIRST "options edns0 trust-ad\nsearch .\n");
    expect("db", "192.0.2.1", "db ");
    assert_string_equal(look_up("none.example")->text, NOT_FOUND);
}

static void without_resolv_conf_the_local_server_and_domain_are_used(void **state)
{
    (void)state;
    first.zone = "db.site.example 192.0.2.1";
    assert_int_equal(unlink("/etc/resolv.conf"), 0);
    assert_int_equal(sethostname("test.site.example", 17), 0);
    expect("db", "192.0.2.1", "db.site.example ");
}

static void responses_are_not_cached(void **state)
{
    (void)state;
    expect("db.example", NOT_FOUND, "db.example ");
    first.zone = "db.example 192.0.2.1";
    expect("db.example", "192.0.2.1", "db.example ");
    first.zone = "db.example 192.0.2.2";
    expect("db.example", "192.0.2.2", "db.example ");
    first.zone = "";
    expect("db.example", NOT_FOUND, "db.example ");
}

static void changed_files_apply_to_the_next_lookup(void **state)
{
    (void)state;
    first.zone = "db.example 192.0.2.1";
    second.zone = "db.example 192.0.2.2";
    expect("db.example", "192.0.2.1", "db.example ");
    write_file("/etc/resolv.conf", SECOND);
    expect("db.example", "192.0.2.2", "");
    write_file("/etc/hosts", "192.0.2.3 db.example\n");
    expect("db.example", "192.0.2.3", "");
    write_file("/etc/hosts", "192.0.2.4 db.example\n");
    expect("db.example", "192.0.2.4", "");
    assert_int_equal(unlink("/etc/hosts"), 0);
    expect("db.example", "192.0.2.2", "");
}

static void a_truncated_response_is_fetched_over_tcp_and_limited(void **state)
{
    struct buffer zone = {0};

    (void)state;
    buffer_append_text(&zone, "db.example 2001:db8::1 ");
    for (int i = 1; i <= 100; i++) {
        buffer_printf(&zone, "db.example 192.0.2.%d ", i);
    }
    buffer_append_char(&zone, '\0');
    first.zone = zone.data;
    const struct outcome *outcome = look_up("db.example");

    assert_int_equal(outcome->result.count, RESOLVE_ADDRESSES_MAX);
    assert_string_equal(strrchr(outcome->text, ' '), " 192.0.2.64");
    buffer_deinit(&zone);
}

/* --- failures --- */

static void the_next_server_replaces_one_that_fails(void **state)
{
    (void)state;
    second.zone = "db.example 192.0.2.2";
    write_file("/etc/resolv.conf", "nameserver 127.0.0.3\n" SECOND); /* Its port is closed. */
    assert_string_equal(look_up("db.example")->text, "192.0.2.2");
    write_file("/etc/resolv.conf", FIRST SECOND);
    first.rcode = NAME_SERVER_SERVFAIL;
    assert_string_equal(look_up("db.example")->text, "192.0.2.2");
    first.drops = UINT_MAX;
    assert_string_equal(look_up("db.example")->text, "192.0.2.2");
}

static void servers_are_queried_in_order(void **state)
{
    (void)state;
    write_file("/etc/resolv.conf", FIRST SECOND "options rotate\n");
    for (int i = 0; i < 10; i++) {
        expect("db.example", NOT_FOUND, "db.example ");
    }
    assert_int_equal(second.query_count, 0);
}

static void a_server_failure_continues_the_search_and_is_not_a_missing_name(void **state)
{
    (void)state;
    first.zone = "db.a.example !  db.b.example 192.0.2.1  none.a.example ! "
                 "web.a.example !  web.b.example !  web 192.0.2.2 "
                 "db.dc !  db.dc.b.example 192.0.2.3";
    write_file("/etc/resolv.conf", FIRST "search a.example b.example\n");
    assert_string_equal(look_up("db")->text, "192.0.2.1");
    assert_string_equal(look_up("web")->text, "192.0.2.2");
    assert_string_equal(look_up("db.dc")->text, "192.0.2.3");
    assert_string_equal(look_up("none")->text, FAILED);
    write_file("/etc/resolv.conf", "nameserver 127.0.0.3\n");
    expect("db.example", FAILED, "");
}

static void a_lost_query_is_repeated_whatever_resolv_conf_says(void **state)
{
    (void)state;
    first.zone = "db.example 192.0.2.1";
    first.drops = 4;
    write_file("/etc/resolv.conf", FIRST "options timeout:30 attempts:1 retrans:30000 retry:1\n");
    expect("db.example", "192.0.2.1", "db.example db.example db.example ");
}

/* The fast responses for the search list make c-ares 1.34 shorten its timeout. */
static void a_slow_server_is_given_enough_time(void **state)
{
    (void)state;
    first.zone = "db 192.0.2.1";
    first.delay_ms = 1500;
    write_file("/etc/resolv.conf", FIRST "search a.example b.example c.example\n");
    assert_string_equal(look_up("db")->text, "192.0.2.1");
}

static void ipv4_addresses_survive_a_server_that_ignores_aaaa(void **state)
{
    (void)state;
    first.zone = "db.example 192.0.2.1";
    first.drops_aaaa = true;
    const uint64_t start_ms = uv_now(&loop);

    expect("db.example", "192.0.2.1", "db.example ");
    assert_true(uv_now(&loop) - start_ms < RESOLVE_TIMEOUT_MS);
}

static void the_first_family_is_reported_before_the_lookup_ends(void **state)
{
    struct outcome outcome;

    (void)state;
    first.zone = "db.example 192.0.2.1";
    first.drops_aaaa = true;
    resolve_observe(start("db.example", &outcome), on_resolved);
    run_until(&outcome.calls, 2);
    assert_string_equal(outcome.text, "192.0.2.1");
}

static void both_families_come_from_the_same_name_of_the_search_list(void **state)
{
    (void)state;
    first.zone = "db.a.example 192.0.2.1  db.b.example 2001:db8::2 "
                 "six.a.example 2001:db8::1  six.b.example 192.0.2.2";
    write_file("/etc/resolv.conf", FIRST "search a.example b.example\n");
    expect("db", "192.0.2.1", "db.a.example ");
    expect("six", "2001:db8::1", "six.a.example ");
}

static void a_lookup_times_out_and_delays_no_other(void **state)
{
    enum { SILENT = 20 };
    static struct outcome silent[SILENT];
    const int descriptors = open_descriptors();

    (void)state;
    first.drops = UINT_MAX;
    for (size_t i = 0; i < SILENT; i++) {
        (void)start("far.example", &silent[i]);
    }
    run_until(&first.query_count, 2 * SILENT);
    second.zone = "near.example 192.0.2.2";
    write_file("/etc/resolv.conf", SECOND);
    assert_string_equal(look_up("near.example")->text, "192.0.2.2");
    assert_int_equal(silent[0].calls, 0);
    for (size_t i = 0; i < SILENT; i++) {
        run_until(&silent[i].calls, 1);
        assert_string_equal(silent[i].text, FAILED);
    }
    assert_int_equal(open_descriptors(), descriptors);
}

static void a_cancelled_lookup_closes_its_socket_and_calls_nothing(void **state)
{
    struct outcome early, late;
    const int descriptors = open_descriptors();

    (void)state;
    first.drops = 2;
    resolve_cancel(start("early.example", &early));
    struct resolve *lookup = start("late.example", &late);

    run_until(&first.query_count, 2);
    assert_int_equal(open_descriptors(), descriptors + 1);
    resolve_cancel(lookup);
    assert_int_equal(open_descriptors(), descriptors);
    expect("next.example", NOT_FOUND, "next.example ");
    assert_int_equal(first.query_count, 4);
    assert_int_equal(early.calls + late.calls, 0);
}

static void a_lack_of_descriptors_is_a_temporary_failure(void **state)
{
    struct rlimit before;

    (void)state;
    first.zone = "db.example 192.0.2.1";
    expect("db.example", "192.0.2.1", "db.example ");
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &before), 0);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &(struct rlimit){0, before.rlim_max}), 0);
    const struct outcome *outcome = look_up("db.example");

    assert_int_equal(setrlimit(RLIMIT_NOFILE, &before), 0);
    assert_string_equal(outcome->text, FAILED);
    expect("db.example", "192.0.2.1", "db.example ");
}

static void the_blocking_form_returns_the_result(void **state)
{
    struct resolve_result result;

    (void)state;
    write_file("/etc/hosts", "192.0.2.1 db1\n");
    write_file("/etc/resolv.conf", "nameserver 127.0.0.3\n");
    assert_int_equal(resolve_blocking("db1", PORT, &result), 0);
    assert_int_equal(result.count, 1);
    assert_int_equal(ntohl(result.addresses[0].v4.sin_addr.s_addr), 0xc0000201);
    assert_int_equal(resolve_blocking("db2", PORT, &result), UV_EAI_AGAIN);
    assert_int_equal(result.count, 0);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        TEST(numeric_addresses_need_no_lookup),
        TEST(invalid_names_are_not_sent),
        TEST(the_hosts_file_precedes_dns),
        TEST(hosts_that_share_an_alias_keep_their_own_addresses),
        TEST(localhost_is_never_sent_to_a_name_server),
        TEST(ipv4_comes_first_and_each_family_keeps_its_order),
        TEST(names_may_contain_underscores),
        TEST(the_search_list_follows_ndots),
        TEST(the_search_list_may_be_the_root),
        TEST(without_resolv_conf_the_local_server_and_domain_are_used),
        TEST(responses_are_not_cached),
        TEST(changed_files_apply_to_the_next_lookup),
        TEST(a_truncated_response_is_fetched_over_tcp_and_limited),
        TEST(the_next_server_replaces_one_that_fails),
        TEST(servers_are_queried_in_order),
        TEST(the_last_search_list_counts),
        TEST(a_server_failure_continues_the_search_and_is_not_a_missing_name),
        TEST(a_lost_query_is_repeated_whatever_resolv_conf_says),
        TEST(a_slow_server_is_given_enough_time),
        TEST(ipv4_addresses_survive_a_server_that_ignores_aaaa),
        TEST(the_first_family_is_reported_before_the_lookup_ends),
        TEST(both_families_come_from_the_same_name_of_the_search_list),
        TEST(a_lookup_times_out_and_delays_no_other),
        TEST(a_cancelled_lookup_closes_its_socket_and_calls_nothing),
        TEST(a_lack_of_descriptors_is_a_temporary_failure),
        TEST(the_blocking_form_returns_the_result),
    };

    return RUN_TESTS(argc, argv, tests, enter_private_machine, leave_private_machine);
}
