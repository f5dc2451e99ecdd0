/* Tests the replicas' levels on a virtual clock. The primary "a" and the replicas "b" and "c" write
 * their keys every 10 s, as Patroni does by default. The faults concern "b". */

#include <inttypes.h>
#include <stdio.h>

#include "kv/util/macros.h"
#include "server/cluster/readers/patroni_lag.h"
#include "tests/unit/support/unit.h"

enum { LOOP_WAIT_S = 10, CYCLE_S = 15, CHECK_S = 5, TEXT_BYTES = 512, SECONDS_MAX = 4096 };
enum { PAGE_BYTES = 8192, SEGMENT_BYTES = 16 << 20 };

struct replica {
    bool disconnected, stalled, frozen, keyless, unlisted;
    bool fails_check, unchecked, blocked;
    unsigned timeline, replay_delay_s;
    unsigned phase; /* the second of each loop in which it writes its key and runs its check */
    uint64_t replayed;
    struct patroni_replay_goal goal;
    bool was_late;
    uint64_t position, false_position;
    const char *tags;
    char value[TEXT_BYTES], body[TEXT_BYTES];
    uint64_t value_index, body_index;
};

struct scene {
    unsigned second, writes;
    bool idle;
    unsigned step;      /* the bytes of WAL that the primary writes in a second */
    unsigned displaced; /* the seconds in which only one of "b" and "c" was current */
    const char *holder, *limit, *version;
    uint64_t wal[SECONDS_MAX]; /* the primary's position in each second */
    uint64_t index, disturbed_ms, senders_index;
    char primary[TEXT_BYTES], status[TEXT_BYTES], senders[TEXT_BYTES];
    unsigned listed; /* a bit for each replica in `senders` */
    struct replica b, c, d;
    bool has_d;
    struct patroni_history history;
    struct patroni_lag_history lag;
    struct buffer list;
};

static struct scene scene;

static bool predates_replication_state(void)
{
    return strcmp(scene.version, "3.0.2") == 0;
}

static void replica_write_key(struct replica *replica)
{
    const char *state = "\"replication_state\":\"streaming\",";
    char value[TEXT_BYTES], replay[80] = "";

    if (replica->disconnected || predates_replication_state()) {
        state = "";
    }
    if (strcmp(scene.version, "4.1.0") == 0) {
        (void)snprintf(replay, sizeof(replay),
                       "\"receive_lsn\":%" PRIu64 ",\"replay_lsn\":%" PRIu64 ",", replica->position,
                       replica->replayed);
    }
    (void)snprintf(value, sizeof(value),
                   "{\"role\":\"replica\",\"state\":\"running\",\"version\":\"%s\",%s%s"
                   "\"timeline\":%u,\"xlog_location\":%" PRIu64 ",\"tags\":{%s}}",
                   scene.version, state, replay, replica->timeline,
                   replica->position + replica->false_position, replica->tags);
    if (strcmp(value, replica->value) != 0) {
        memcpy(replica->value, value, sizeof(value));
        replica->value_index = ++scene.index;
    }
}

static void replica_send_output(struct replica *replica, const char *output)
{
    (void)snprintf(replica->body, sizeof(replica->body), "%s", output);
    replica->body_index = ++scene.index;
}

/* The agent sends an output while replay is late, and once after that. */
static void replica_run_check(struct replica *replica)
{
    char output[TEXT_BYTES];

    (void)snprintf(
        output, sizeof(output),
        "{\"state\":\"running\",\"role\":\"replica\",\"xlog\":{\"received_location\":%" PRIu64
        ",\"replayed_location\":%" PRIu64 "}}",
        replica->position, replica->replayed);
    const bool late = patroni_check_is_late(slice_from_text(output), UINT64_C(1000) * scene.second,
                                            &replica->goal);

    if (late || replica->was_late) {
        replica_send_output(replica, output);
    }
    replica->was_late = late;
}

static void replica_step(struct replica *replica)
{
    if (!replica->disconnected && !replica->stalled) {
        replica->position = scene.wal[scene.second];
    }
    const uint64_t due = scene.wal[scene.second - replica->replay_delay_s];

    if (!replica->blocked && due > replica->replayed) {
        replica->replayed = due < replica->position ? due : replica->position;
    }
    if (scene.second % LOOP_WAIT_S == replica->phase && !replica->frozen) {
        replica_write_key(replica);
    }
    if (scene.second % CHECK_S == replica->phase % CHECK_S && !replica->unchecked) {
        replica_run_check(replica);
    }
}

static void primary_write_key(const char *state, unsigned timeline)
{
    (void)snprintf(scene.primary, sizeof(scene.primary),
                   "{\"role\":\"primary\",\"state\":\"%s\",\"timeline\":%u}", state, timeline);
    patroni_history_add_member(&scene.history, SLICE_LITERAL("a"),
                               &(struct kv_entry){.value = slice_from_text(scene.primary)},
                               UINT64_C(1000) * scene.second);
}

static void primary_step(void)
{
    const char *names[] = {"x", "x"};
    unsigned listed = 0;

    if (scene.second % LOOP_WAIT_S == 0) {
        (void)snprintf(scene.status, sizeof(scene.status), "{\"optime\":%" PRIu64 "}",
                       scene.wal[scene.second]);
    }
    if (!scene.b.disconnected && !scene.b.unlisted) {
        names[0] = "b";
        listed |= 1;
    }
    if (!scene.c.disconnected) {
        names[1] = "c";
        listed |= 2;
    }
    if (scene.second % CHECK_S == 0 && listed != scene.listed) {
        (void)snprintf(scene.senders, sizeof(scene.senders),
                       "{\"xlog\":{\"location\":%" PRIu64 "},\"replication\":["
                       "{\"application_name\":\"%s\",\"state\":\"streaming\"},"
                       "{\"application_name\":\"%s\",\"state\":\"streaming\"}]}",
                       scene.wal[scene.second], names[0], names[1]);
        scene.senders_index = ++scene.index;
        scene.listed = listed;
    }
}

static struct patroni_member_facts report_of(const char *name, const struct replica *replica)
{
    struct patroni_member_facts report = {.name = slice_from_text(name),
                                          .body =
                                              patroni_report_parse(slice_from_text(replica->body)),
                                          .body_index = replica->body_index,
                                          .serves = !replica->fails_check};

    if (!replica->keyless) {
        report.key = patroni_report_parse(slice_from_text(replica->value));
        report.value_index = replica->value_index;
    }
    return report;
}

static void evaluate(void)
{
    char config[TEXT_BYTES];
    struct buffer list = {0};
    uint64_t expires_ms = 0;

    (void)snprintf(config, sizeof(config), "{\"proconsul\":{\"max_replica_lag\":%s}}", scene.limit);
    const struct patroni_facts facts = {
        .config = patroni_config_parse(slice_from_text(config)),
        .status = patroni_status_parse(slice_from_text(scene.status)),
        .holder = slice_from_text(scene.holder),
        .history = &scene.history,
        .now_ms = UINT64_C(1000) * scene.second,
        .count = 3U + scene.has_d,
        .reports = {{.name = SLICE_LITERAL("a"),
                     .key = patroni_report_parse(slice_from_text(scene.primary)),
                     .body = patroni_report_parse(slice_from_text(scene.senders)),
                     .body_index = scene.senders_index},
                    report_of("b", &scene.b),
                    report_of("c", &scene.c),
                    report_of("d", &scene.d)}};

    patroni_lag_evaluate(&(struct patroni_lag_input){.facts = &facts,
                                                     .history = &scene.lag,
                                                     .list = buffer_slice(&scene.list),
                                                     .disturbed_ms = scene.disturbed_ms,
                                                     .wall_ms = facts.now_ms},
                         &list, &expires_ms);
    assert_true(readers_list_valid(buffer_slice(&list)));
    scene.writes += !slice_equal(buffer_slice(&list), buffer_slice(&scene.list));
    buffer_deinit(&scene.list);
    scene.list = list;
}

static const char *reason_of(const char *name)
{
    const struct slice list = buffer_slice(&scene.list);

    return readers_reason_names[readers_lag_find(list, slice_from_text(name)).reason];
}

static void run(unsigned seconds)
{
    for (unsigned i = 0; i < seconds; i++) {
        scene.second++;
        assert_true(scene.second < SECONDS_MAX);
        scene.wal[scene.second] = scene.wal[scene.second - 1] + (uint64_t)scene.step * !scene.idle;
        replica_step(&scene.b);
        replica_step(&scene.c);
        replica_step(&scene.d);
        primary_step();
        evaluate();
        scene.displaced += (*reason_of("b") == 0) != (*reason_of("c") == 0);
    }
}

static int teardown(void **state)
{
    (void)state;
    buffer_deinit(&scene.list);
    return 0;
}

/* Starts a healthy cluster with a limit of 10 s. */
static void start(const char *version)
{
    buffer_deinit(&scene.list);
    memset(&scene, 0, sizeof(scene));
    scene.holder = "a";
    scene.limit = "\"10s\"";
    scene.version = version;
    scene.wal[0] = 1;
    scene.step = 1002; /* No position is at a page boundary. */
    scene.d = (struct replica){.timeline = 2, .tags = "\"replicatefrom\":\"c\""};
    scene.b = scene.c = (struct replica){.timeline = 2, .tags = ""};
    scene.b.phase = 9;
    scene.c.phase = 1;
    scene.d.phase = 5;
    primary_write_key("running", 2);
    run(60);
}

/* Lets the primary flush its WAL up to the next multiple of `bytes`. */
static void flush_to(uint64_t bytes)
{
    scene.wal[scene.second] += bytes - scene.wal[scene.second] % bytes;
}

/* From now on, one open transaction writes, so every position is at a page boundary. */
static void start_bulk_load(void)
{
    flush_to(PAGE_BYTES);
    scene.step = 64 * PAGE_BYTES;
}

static const char *const versions[] = {"4.0.7", "4.1.0"};

static void a_healthy_cluster_causes_no_write_with_any_limit(void **state)
{
    static const char *const limits[] = {"1", "10", "\"1h\""};

    (void)state;
    for (size_t i = 0; i < 2 * ARRAY_COUNT(limits); i++) {
        start((const char *[]){"3.0.2", "4.0.7"}[i % 2]);
        scene.limit = limits[i / 2];
        run(300);
        scene.idle = true;
        run(303);
        scene.idle = false;
        run(60);
        assert_int_equal(scene.writes, 0);
    }
}

static void a_disconnected_replica_is_broken_only_once_it_lacks_wal(void **state)
{
    (void)state;
    for (size_t i = 0; i < 2; i++) {
        start((const char *[]){"3.0.2", "4.0.7"}[i]);
        scene.idle = true;
        run(20);
        scene.b.disconnected = true;
        run(100);
        assert_string_equal(reason_of("b"), "");
        scene.idle = false;
        run(LOOP_WAIT_S);
        assert_string_equal(reason_of("b"), "disconnected");

        scene.b.disconnected = false;
        run(CYCLE_S);
        assert_string_equal(reason_of("b"), "disconnected");
        run(2 * LOOP_WAIT_S);
        assert_string_equal(reason_of("b"), "");
        assert_int_equal(scene.writes, 2);
    }
}

static void a_long_limit_is_neither_cut_short_nor_missed(void **state)
{
    (void)state;
    start("4.0.7");
    scene.limit = "\"10min\"";
    run(1300);
    scene.b.stalled = true;
    run(600);
    assert_string_equal(reason_of("b"), "");
    run(60);
    assert_string_equal(reason_of("b"), "behind");
    run(1500);
    assert_int_equal(scene.writes, 1);
}

static void late_replay_counts_only_beyond_the_limit(void **state)
{
    (void)state;
    start("4.0.7");
    scene.b.replay_delay_s = 8;
    run(100);
    assert_int_equal(scene.writes, 0);
    scene.b.replay_delay_s = 25;
    run(200);
    assert_string_equal(reason_of("b"), "replay-late");
    scene.b.replay_delay_s = 0;
    run(CHECK_S + CYCLE_S + 1);
    assert_string_equal(reason_of("b"), "");
    assert_int_equal(scene.writes, 2);
}

static void a_replica_without_a_key_is_broken_only_if_the_primary_does_not_list_it(void **state)
{
    (void)state;
    start("4.0.7");
    scene.b.keyless = true;
    run(100);
    assert_string_equal(reason_of("b"), "behind");
    scene.b.disconnected = true;
    run(CHECK_S);
    assert_string_equal(reason_of("b"), "disconnected");
}

static void a_cascading_replica_is_current_although_the_primary_does_not_list_it(void **state)
{
    (void)state;
    for (size_t i = 0; i < 2; i++) {
        start((const char *[]){"3.0.2", "4.0.7"}[i]);
        scene.b.tags = "\"replicatefrom\":\"c\"";
        run(LOOP_WAIT_S);
        scene.b.unlisted = true;
        run(100);
        scene.idle = true;
        run(100);
        scene.b.keyless = true;
        run(100);
        assert_int_equal(scene.writes, 0);
    }
}

static void a_replica_with_nostream_can_only_be_behind(void **state)
{
    (void)state;
    start("4.0.7");
    scene.b.tags = "\"nostream\":true";
    scene.b.disconnected = true;
    for (int i = 0; i < 100; i++) {
        scene.b.position = scene.wal[scene.second];
        run(1);
    }
    assert_int_equal(scene.writes, 0);
    run(100);
    assert_string_equal(reason_of("b"), "behind");
}

static void a_false_position_affects_no_other_replica(void **state)
{
    (void)state;
    start("4.0.7");
    scene.b.false_position = UINT64_C(1) << 50;
    run(100);
    assert_int_equal(scene.writes, 0);
    scene.b.timeline = 1;
    scene.b.disconnected = true;
    run(LOOP_WAIT_S);
    assert_string_equal(reason_of("b"), "old-timeline");
    assert_string_equal(reason_of("c"), "");
}

/* It was promoted by hand, has taken writes, and was demoted without pg_rewind. */
static void a_replica_on_a_timeline_of_its_own_is_broken_although_it_is_ahead(void **state)
{
    (void)state;
    for (size_t i = 0; i < 4; i++) {
        start((const char *[]){"3.0.2", "4.0.7"}[i % 2]);
        scene.b.timeline = 3;
        scene.b.false_position = UINT64_C(1) << 30;
        scene.b.disconnected = true;
        run(LOOP_WAIT_S);
        assert_int_equal(scene.writes, 0);
        scene.b.keyless = i >= 2;
        run(2 * LOOP_WAIT_S);
        assert_string_equal(reason_of("b"), "disconnected");
        assert_int_equal(scene.writes, 1);
    }
}

static void a_replica_may_report_a_new_timeline_before_the_holder(void **state)
{
    (void)state;
    for (size_t i = 0; i < 2; i++) {
        start((const char *[]){"3.0.2", "4.0.7"}[i]);
        scene.b.timeline = scene.c.timeline = 3;
        run(60);
        assert_int_equal(scene.writes, 0);
    }
}

static void a_free_lock_and_a_lost_history_change_no_level(void **state)
{
    (void)state;
    start("4.0.7");
    scene.limit = "60";
    scene.b.stalled = true;
    run(100);
    scene.holder = "";
    scene.c.frozen = true;
    run(100);
    scene.holder = "a";
    scene.c.frozen = false;
    run(100);
    scene.history = (struct patroni_history){0};
    scene.lag = (struct patroni_lag_history){0};
    run(100);
    assert_string_equal(reason_of("b"), "behind");
    assert_int_equal(scene.writes, 1);
}

static void members_get_a_cycle_to_report_after_a_disturbance(void **state)
{
    (void)state;
    start("4.0.7");
    scene.b.frozen = true;
    for (int i = 0; i < 60; i++) {
        scene.disturbed_ms = UINT64_C(1000) * scene.second;
        run(1);
    }
    scene.b.frozen = false;
    run(60);
    assert_int_equal(scene.writes, 0);
}

/* A slow promotion and a failover in a standby cluster's source have this effect. */
static void members_get_a_cycle_to_follow_a_new_timeline_of_the_same_holder(void **state)
{
    (void)state;
    start("4.0.7");
    primary_write_key("running", 3);
    scene.b.timeline = scene.c.timeline = 3;
    run(60);
    assert_int_equal(scene.writes, 0);
    primary_write_key("running", 4);
    scene.c.timeline = 4;
    run(2 * LOOP_WAIT_S);
    assert_string_equal(reason_of("b"), "old-timeline");
    assert_int_equal(scene.writes, 1);
}

static void members_get_a_cycle_to_reconnect_to_a_holder_that_was_down(void **state)
{
    (void)state;
    start("4.0.7");
    scene.idle = scene.b.disconnected = scene.c.disconnected = true;
    primary_write_key("stopped", 0);
    run(68);
    scene.idle = false;
    primary_write_key("running", 2);
    run(4);
    scene.b.disconnected = scene.c.disconnected = false;
    run(60);
    assert_int_equal(scene.writes, 0);
}

/* All three are named while only "d" is current. If "c" returned alone, "b" would be omitted. */
static void replicas_that_have_recovered_become_current_together(void **state)
{
    (void)state;
    start("4.0.7");
    scene.has_d = scene.b.stalled = scene.c.stalled = true;
    run(60);
    assert_string_equal(reason_of("b"), "behind");
    assert_string_equal(reason_of("c"), "behind");
    assert_string_equal(reason_of("d"), "");
    scene.writes = 0;
    scene.b.stalled = scene.c.stalled = false;
    run(LOOP_WAIT_S);
    assert_int_equal(scene.writes, 0);
    run(60);
    assert_int_equal(scene.list.size, 0);
    assert_int_equal(scene.writes, 1);
}

/* The output of a member's second check is minutes old, and takes the place of the first check's
 * when that times out. */
static void an_older_output_is_no_evidence_of_late_replay(void **state)
{
    (void)state;
    start("4.0.7");
    scene.b.replay_delay_s = 8;
    run(60);
    const struct replica earlier = scene.b;

    assert_true(earlier.body_index > 0);
    run(60);
    scene.b.unchecked = true;
    memcpy(scene.b.body, earlier.body, sizeof(earlier.body));
    scene.b.body_index = earlier.body_index;
    run(60);
    assert_int_equal(scene.writes, 0);
}

static void late_replay_shows_during_a_bulk_load(void **state)
{
    (void)state;
    for (size_t i = 0; i < 4; i++) {
        start(versions[i % 2]);
        start_bulk_load();
        run(100);
        assert_int_equal(scene.writes, 0);
        scene.b.blocked = i < 2;
        scene.b.replay_delay_s = 25;
        run(300);
        assert_string_equal(reason_of("b"), "replay-late");
        assert_int_equal(scene.writes, 1);
    }
}

static void a_part_of_one_record_is_not_late_replay(void **state)
{
    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(versions); i++) {
        start(versions[i]);
        scene.idle = scene.b.blocked = true;
        flush_to(32 * (uint64_t)PAGE_BYTES);
        run(200);
        assert_int_equal(scene.writes, 0);
    }
}

/* The backlog stays small after the flush of one page, and becomes large after a segment switch. */
static void no_boundary_brings_a_late_replica_back(void **state)
{
    (void)state;
    for (size_t i = 0; i < 8; i++) {
        start(versions[i % 2]);
        scene.b.blocked = i % 4 < 2;
        scene.b.replay_delay_s = 55;
        run(45);
        assert_string_equal(reason_of("b"), "replay-late");
        scene.idle = true;
        flush_to(i < 4 ? PAGE_BYTES : SEGMENT_BYTES);
        run(scene.b.blocked ? 300 : 50);
        assert_int_equal(scene.writes, 1);
    }
}

/* Patroni writes a key only when it changes, and Consul's agents send an output minutes late. */
static void a_key_shows_late_replay_for_as_long_as_it_is_unchanged(void **state)
{
    (void)state;
    start("4.1.0");
    scene.b.unchecked = scene.b.blocked = true;
    run(2);
    scene.idle = true;
    run(300);
    assert_string_equal(reason_of("b"), "replay-late");
    assert_int_equal(scene.writes, 1);
}

/* Lets both replicas become late, stay so and recover, with the default limit. */
static void run_equally_late(unsigned delay_s, bool slow_links)
{
    scene.limit = "null";
    run(100);
    for (unsigned second = 0; second < 500; second++) {
        /* The delay grows, stays, and then shrinks by a second in each second. */
        unsigned late_s = second < delay_s ? second : delay_s;

        if (second + late_s > 400) {
            late_s = second < 400 ? 400 - second : 0;
        }
        if (slow_links) {
            scene.b.stalled = scene.c.stalled = true;
            scene.b.position = scene.c.position = scene.wal[scene.second - late_s];
        } else {
            scene.b.replay_delay_s = scene.c.replay_delay_s = late_s;
        }
        run(1);
        if (second == 250 && delay_s > 45) {
            assert_string_not_equal(reason_of("b"), "");
        }
    }
}

static void equally_late_replicas_never_displace_each_other(void **state)
{
    (void)state;
    for (unsigned delay_s = 28; delay_s < 90; delay_s += delay_s < 42 ? 2 : 20) {
        for (unsigned i = 0; i < unit_rounds(8); i++) {
            start(versions[i % 2]);
            scene.c.phase = (delay_s + i) % LOOP_WAIT_S;
            scene.b.unchecked = scene.c.unchecked = i == 3;
            if (i % 4 >= 2) {
                start_bulk_load();
            }
            run_equally_late(delay_s, i >= 4);
            if (scene.displaced > 0 || scene.list.size > 0) {
                fail_msg("delay %u, variant %u: %u s displaced", delay_s, i, scene.displaced);
            }
        }
    }
}

static void a_replica_that_is_twice_as_late_as_the_best_is_behind(void **state)
{
    (void)state;
    start("4.0.7");
    scene.limit = "null";
    scene.b.blocked = true;
    scene.c.replay_delay_s = 28;
    run(80);
    assert_string_equal(reason_of("b"), "replay-late");
    run(300);
    assert_string_equal(reason_of("c"), "");
    assert_int_equal(scene.writes, 1);
}

static void a_replica_that_gets_no_readers_is_not_the_best(void **state)
{
    (void)state;
    start("4.0.7");
    scene.has_d = scene.d.fails_check = true;
    run_equally_late(60, false);
    assert_int_equal(scene.displaced, 0);
}

static void a_disconnected_replica_is_only_behind_while_it_has_the_newest_data(void **state)
{
    (void)state;
    start("4.0.7");
    run(100);
    scene.has_d = scene.c.blocked = true;
    run(60);
    scene.b.disconnected = true;
    run(60);
    assert_string_equal(reason_of("b"), "disconnected");

    scene.d.fails_check = true;
    scene.writes = 0;
    run(1);
    assert_string_equal(reason_of("b"), "behind");
    run(100);
    assert_string_equal(reason_of("c"), "replay-late");
    assert_int_equal(scene.writes, 1);

    scene.c.blocked = false;
    scene.c.replay_delay_s = 40;
    run(LOOP_WAIT_S);
    assert_string_equal(reason_of("b"), "disconnected");
}

static void a_replica_on_another_timeline_never_has_the_newest_data(void **state)
{
    (void)state;
    for (unsigned timeline = 1; timeline <= 3; timeline += 2) {
        start("4.0.7");
        scene.c.blocked = true;
        run(60);
        scene.b.disconnected = true;
        scene.b.timeline = timeline;
        run(60);
        assert_string_equal(reason_of("b"), timeline == 1 ? "old-timeline" : "disconnected");
    }
}

static void archive_segments(unsigned count, unsigned interval_s)
{
    for (unsigned i = 0; i < count; i++) {
        run(interval_s);
        flush_to(SEGMENT_BYTES);
        scene.b.position = scene.wal[scene.second];
    }
}

static void a_replica_with_nostream_returns_only_if_the_next_segment_is_in_time(void **state)
{
    (void)state;
    start("4.0.7");
    scene.limit = "null";
    scene.b.tags = "\"nostream\":true";
    scene.b.disconnected = true;
    archive_segments(10, 63);
    /* The replica reports once in the middle of a segment. */
    scene.b.position -= PAGE_BYTES;
    run(LOOP_WAIT_S);
    scene.b.position += PAGE_BYTES;
    archive_segments(3, 300);
    assert_string_equal(reason_of("b"), "behind");
    assert_int_equal(scene.writes, 1);
    archive_segments(4, 15);
    assert_string_equal(reason_of("b"), "");

    archive_segments(1, 100);
    assert_string_equal(reason_of("b"), "behind");
    scene.idle = true;
    run(10 * 30 + CYCLE_S);
    assert_string_equal(reason_of("b"), "");
}

/* Returns the number of seconds until the level of "b" has changed. */
static unsigned run_until_changed(void)
{
    const unsigned first = scene.second, writes = scene.writes;

    while (scene.writes == writes) {
        run(1);
    }
    return scene.second - first - 1;
}

static void the_delays_are_those_in_the_manual(void **state)
{
    (void)state;
    for (unsigned i = 0; i < 4 * LOOP_WAIT_S; i++) {
        start(versions[i / LOOP_WAIT_S % 2]);
        scene.limit = "null";
        run(i);
        scene.b.blocked = i < 2 * LOOP_WAIT_S;
        scene.b.disconnected = !scene.b.blocked;
        assert_in_range(run_until_changed(), 30, scene.b.blocked ? 50 : 40);
        run(i);
        scene.b.blocked = scene.b.disconnected = false;
        assert_in_range(run_until_changed(), 15, 25);
    }
}

static void the_evidence_ends_before_the_level(void **state)
{
    (void)state;
    start("4.0.7");
    scene.b.disconnected = true;
    run(60);
    assert_int_equal(patroni_lag_find(&scene.lag, SLICE_LITERAL("b")).reason,
                     READERS_REASON_DISCONNECTED);
    scene.b.disconnected = false;
    run(LOOP_WAIT_S);
    assert_string_equal(reason_of("b"), "disconnected");
    assert_int_equal(patroni_lag_find(&scene.lag, SLICE_LITERAL("b")).reason, READERS_REASON_NONE);
}

static void a_new_holder_loses_its_level_at_once(void **state)
{
    (void)state;
    start("4.0.7");
    scene.b.stalled = true;
    run(60);
    scene.holder = "b";
    run(1);
    assert_int_equal(scene.list.size, 0);
}

static void the_limit_is_read_as_an_operator_would_write_it(void **state)
{
    static const struct {
        const char *value;
        uint64_t ms;
        bool valid;
    } cases[] = {
        {"null", 30000, true},     {"10", 10000, true},       {"\"10\"", 10000, true},
        {"\"1.5s\"", 1500, true},  {"\"2m\"", 120000, true},  {"\"2 min\"", 120000, true},
        {"\"off\"", 0, true},      {"false", 0, true},        {"0", 30000, false},
        {"-5", 30000, false},      {"\"-5s\"", 30000, false}, {"\"500ms\"", 30000, false},
        {"\"25h\"", 30000, false}, {"\"1MB\"", 30000, false}, {"true", 30000, false},
        {"\"\"", 30000, false},    {"[10]", 30000, false},    {"\"nan\"", 30000, false},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        char config[TEXT_BYTES];

        (void)snprintf(config, sizeof(config), "{\"proconsul\":{\"max_replica_lag\":%s}}",
                       cases[i].value);
        const struct patroni_config parsed = patroni_config_parse(slice_from_text(config));

        if (parsed.replica_lag_invalid == cases[i].valid || parsed.replica_lag_ms != cases[i].ms) {
            fail_msg("%s gives %" PRIu64 " ms", cases[i].value, parsed.replica_lag_ms);
        }
    }
}

static bool is_late(struct patroni_replay_goal *goal, uint64_t now_s, unsigned received,
                    unsigned replayed)
{
    char output[TEXT_BYTES];

    (void)snprintf(output, sizeof(output),
                   "200 OK Output: {\"state\":\"running\",\"role\":\"replica\",\"xlog\":"
                   "{\"received_location\":%u,\"replayed_location\":%u}}",
                   received, replayed);
    return patroni_check_is_late(slice_from_text(output), 1000 * now_s, goal);
}

static void an_agent_reports_replay_that_is_five_seconds_late(void **state)
{
    struct patroni_replay_goal goal = {0};

    (void)state;
    for (unsigned second = 10; second < 100; second += 2) {
        assert_false(is_late(&goal, second, 100 * second + 1, 100 * (second - 4) + 1));
    }
    assert_false(is_late(&goal, 100, 20001, 20001));
    assert_false(is_late(&goal, 102, 30001, 20002));
    assert_false(is_late(&goal, 106, 30002, 20003));
    assert_true(is_late(&goal, 108, 30003, 20004));
    assert_false(is_late(&goal, 110, 30004, 30004));
    /* An open transaction leaves part of a record at the end of a page. */
    assert_false(is_late(&goal, 112, 4 * 8192, 30004));
    assert_false(is_late(&goal, 200, 4 * 8192, 30004));
    assert_false(is_late(&goal, 202, 40 * 8192, 30004));
    assert_true(is_late(&goal, 207, 41 * 8192, 30004));
    /* What is left of a late backlog may be late too. */
    assert_false(is_late(&goal, 212, 41 * 8192, 40 * 8192));
    assert_true(is_late(&goal, 217, 41 * 8192, 40 * 8192));
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_healthy_cluster_causes_no_write_with_any_limit),
        cmocka_unit_test(a_disconnected_replica_is_broken_only_once_it_lacks_wal),
        cmocka_unit_test(a_long_limit_is_neither_cut_short_nor_missed),
        cmocka_unit_test(late_replay_counts_only_beyond_the_limit),
        cmocka_unit_test(a_replica_without_a_key_is_broken_only_if_the_primary_does_not_list_it),
        cmocka_unit_test(a_cascading_replica_is_current_although_the_primary_does_not_list_it),
        cmocka_unit_test(a_replica_with_nostream_can_only_be_behind),
        cmocka_unit_test(a_false_position_affects_no_other_replica),
        cmocka_unit_test(a_replica_on_a_timeline_of_its_own_is_broken_although_it_is_ahead),
        cmocka_unit_test(a_replica_may_report_a_new_timeline_before_the_holder),
        cmocka_unit_test(a_free_lock_and_a_lost_history_change_no_level),
        cmocka_unit_test(members_get_a_cycle_to_report_after_a_disturbance),
        cmocka_unit_test(members_get_a_cycle_to_follow_a_new_timeline_of_the_same_holder),
        cmocka_unit_test(members_get_a_cycle_to_reconnect_to_a_holder_that_was_down),
        cmocka_unit_test(replicas_that_have_recovered_become_current_together),
        cmocka_unit_test(an_older_output_is_no_evidence_of_late_replay),
        cmocka_unit_test(late_replay_shows_during_a_bulk_load),
        cmocka_unit_test(a_part_of_one_record_is_not_late_replay),
        cmocka_unit_test(no_boundary_brings_a_late_replica_back),
        cmocka_unit_test(a_key_shows_late_replay_for_as_long_as_it_is_unchanged),
        cmocka_unit_test(equally_late_replicas_never_displace_each_other),
        cmocka_unit_test(a_replica_that_is_twice_as_late_as_the_best_is_behind),
        cmocka_unit_test(a_replica_that_gets_no_readers_is_not_the_best),
        cmocka_unit_test(a_disconnected_replica_is_only_behind_while_it_has_the_newest_data),
        cmocka_unit_test(a_replica_on_another_timeline_never_has_the_newest_data),
        cmocka_unit_test(a_replica_with_nostream_returns_only_if_the_next_segment_is_in_time),
        cmocka_unit_test(the_delays_are_those_in_the_manual),
        cmocka_unit_test(the_evidence_ends_before_the_level),
        cmocka_unit_test(a_new_holder_loses_its_level_at_once),
        cmocka_unit_test(the_limit_is_read_as_an_operator_would_write_it),
        cmocka_unit_test(an_agent_reports_replay_that_is_five_seconds_late),
    };

    return RUN_TESTS(argc, argv, tests, NULL, teardown);
}
