/* Tests the parser of Serf's snapshot files. */

#include "tests/unit/support/unit.h"

#include "server/gossip/serf_snapshot.h"

static void expect(struct slice *text, enum serf_record_kind kind, const char *name,
                   const char *address, uint64_t time)
{
    struct serf_record record;

    assert_true(serf_snapshot_next(text, &record));
    assert_int_equal(record.kind, kind);
    assert_true(slice_equal(record.name, slice_from_text(name)));
    assert_true(slice_equal(record.address, slice_from_text(address)));
    assert_int_equal(record.time, time);
}

static void test_each_kind_of_line_is_parsed(void **state)
{
    struct slice text = SLICE_LITERAL("alive: my node [::1]:8301\n"
                                      "not-alive: my node\n"
                                      "event-clock: 42\n"
                                      "leave");
    struct serf_record record;

    (void)state;
    expect(&text, SERF_RECORD_ALIVE, "my node", "[::1]:8301", 0);
    expect(&text, SERF_RECORD_NOT_ALIVE, "my node", "", 0);
    expect(&text, SERF_RECORD_EVENT_CLOCK, "", "", 42);
    expect(&text, SERF_RECORD_LEAVE, "", "", 0);
    assert_false(serf_snapshot_next(&text, &record));
}

static void test_an_invalid_line_does_not_hide_the_next(void **state)
{
    struct slice text = SLICE_LITERAL("\n"
                                      "clock: 7\n"
                                      "event-clock: 18446744073709551615\n"
                                      "alive: \n"
                                      "leave\n");
    struct serf_record record;

    (void)state;
    expect(&text, SERF_RECORD_OTHER, "", "", 0);
    expect(&text, SERF_RECORD_OTHER, "", "", 0);
    expect(&text, SERF_RECORD_OTHER, "", "", 0);
    expect(&text, SERF_RECORD_ALIVE, "", "", 0);
    expect(&text, SERF_RECORD_LEAVE, "", "", 0);
    assert_false(serf_snapshot_next(&text, &record));
}

#define ID "01000000-0000-0000-0000-000000000000"

static void test_a_server_line_needs_all_its_parts(void **state)
{
    struct slice text = SLICE_LITERAL("# server: " ID " my node ::1 8300\n"
                                      "# server: \n"
                                      "# server: " ID " ::1 8300\n"
                                      "# server: " ID " node ::1 65536\n"
                                      "# server: x" ID " node ::1 8300\n");
    struct serf_record record;

    (void)state;
    assert_true(serf_snapshot_next(&text, &record));
    assert_int_equal(record.kind, SERF_RECORD_SERVER);
    assert_int_equal(record.id.bytes[0], 1);
    assert_true(slice_equal(record.name, SLICE_LITERAL("my node")));
    assert_true(slice_equal(record.address, SLICE_LITERAL("::1")));
    assert_int_equal(record.port, 8300);
    while (text.size > 0) {
        expect(&text, SERF_RECORD_OTHER, "", "", 0);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_each_kind_of_line_is_parsed),
        cmocka_unit_test(test_an_invalid_line_does_not_hide_the_next),
        cmocka_unit_test(test_a_server_line_needs_all_its_parts),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
