/* Tests the sync time, which decides whether a disk is reported as slow, in virtual time. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/util/macros.h"
#include "server/consensus/consensus_clock.h"
#include "server/consensus/storage/consensus_disk.h"
#include "tests/unit/support/unit.h"

/* The intervals between the writes of a busy and of a quiet site. */
enum { BUSY_MS = 0, QUIET_MS = 20 * 1000, CHECK_MS = 100 };

struct disk {
    struct consensus_sync_window window;
    struct wal_stats stats;
    uint64_t now_ms;
    uint64_t sync_us; /* the result of the latest check */
    uint64_t slow_ms; /* the total time for which the disk has been reported as slow */
};

static void check(struct disk *disk, uint64_t waited_ms)
{
    disk->sync_us =
        consensus_sync_time_us(&disk->window, &disk->stats, waited_ms * 1000, disk->now_ms);
    if (disk->sync_us > CONSENSUS_SLOW_SYNC_US) {
        disk->slow_ms += CHECK_MS;
    }
}

static void elapse(struct disk *disk, uint64_t duration_ms, bool syncing)
{
    for (uint64_t ms = 1; ms <= duration_ms; ms++) {
        if (++disk->now_ms % CHECK_MS == 0) {
            check(disk, syncing ? ms : 0);
        }
    }
}

static void sync_once(struct disk *disk, uint64_t sync_ms)
{
    elapse(disk, sync_ms, true);
    disk->stats.batches++;
    disk->stats.sync_us += sync_ms * 1000;
}

static void keep_writing(struct disk *disk, uint64_t seconds, uint64_t sync_ms, uint64_t gap_ms)
{
    for (const uint64_t end_ms = disk->now_ms + seconds * 1000; disk->now_ms < end_ms;) {
        sync_once(disk, sync_ms);
        elapse(disk, gap_ms, false);
    }
}

static void one_slow_sync_is_never_reported(void **state)
{
    static const uint64_t gaps_ms[] = {BUSY_MS, 900, QUIET_MS, 3600 * 1000};

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(gaps_ms); i++) {
        for (uint64_t sync_ms = 100; sync_ms < 5000; sync_ms += 700) {
            struct disk disk = {0};

            keep_writing(&disk, 70, 1, gaps_ms[i]);
            sync_once(&disk, sync_ms);
            keep_writing(&disk, 70, 1, gaps_ms[i]);
            assert_int_equal(disk.slow_ms, 0);
        }
    }
}

static void an_idle_site_reports_the_second_slow_sync_for_under_a_minute(void **state)
{
    struct disk disk = {0};

    (void)state;
    keep_writing(&disk, 1, 60, QUIET_MS);
    assert_int_equal(disk.sync_us, 0);
    keep_writing(&disk, 1, 60, 1100);
    assert_int_equal(disk.sync_us, 60 * 1000);
    elapse(&disk, 3600 * 1000, false);
    assert_in_range(disk.slow_ms, 39 * 1000, 41 * 1000); /* until the first sync has expired */
    assert_int_equal(disk.sync_us, 0);
}

static void a_disk_is_reported_for_as_long_as_it_is_slow(void **state)
{
    static const struct {
        uint64_t gap_ms, sync_ms, reported_after_s;
    } cases[] = {
        {BUSY_MS, 60, 52},  {BUSY_MS, 500, 9},    {BUSY_MS, 1500, 6},
        {QUIET_MS, 60, 41}, {QUIET_MS, 1500, 22},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct disk disk = {0};

        keep_writing(&disk, 120, 1, cases[i].gap_ms);
        keep_writing(&disk, cases[i].reported_after_s, cases[i].sync_ms, cases[i].gap_ms);
        const uint64_t start_ms = disk.now_ms;

        disk.slow_ms = 0;
        keep_writing(&disk, 300, cases[i].sync_ms, cases[i].gap_ms);
        assert_true(disk.slow_ms + CHECK_MS > disk.now_ms - start_ms);
        assert_int_equal(disk.sync_us, cases[i].sync_ms * 1000);
        keep_writing(&disk, 61, 1, cases[i].gap_ms);
        assert_int_equal(disk.sync_us, 1000);
    }
}

static void a_hanging_sync_is_reported_until_it_ends(void **state)
{
    struct disk disk = {0};

    (void)state;
    keep_writing(&disk, 60, 1, BUSY_MS);
    sync_once(&disk, 300 * 1000);
    assert_int_equal(disk.sync_us, 300 * 1000 * 1000);
    keep_writing(&disk, 70, 1, BUSY_MS);
    assert_int_equal(disk.slow_ms, (300 - CONSENSUS_SYNC_HANG_S) * 1000 + CHECK_MS);
}

static void a_pause_of_the_process_is_not_a_hanging_sync(void **state)
{
    struct disk disk = {0};

    (void)state;
    keep_writing(&disk, 60, 1, BUSY_MS);
    disk.now_ms += 30 * 1000;
    consensus_sync_note_gap(&disk.window, 30 * 1000 * 1000);
    check(&disk, 30 * 1000);
    keep_writing(&disk, 60, 1, BUSY_MS);
    assert_int_equal(disk.slow_ms, 0);
}

static void a_starved_process_reports_only_a_disk_that_hangs(void **state)
{
    (void)state;
    for (uint64_t gap_ms = 60; gap_ms < 20 * 1000; gap_ms += gap_ms / 3) {
        struct disk disk = {0};

        for (int i = 0; i < 100; i++) {
            disk.now_ms += gap_ms;
            consensus_sync_note_gap(&disk.window, gap_ms * 1000);
            check(&disk, gap_ms);
            disk.stats.batches++;
            disk.stats.sync_us += (gap_ms + 10) * 1000;
        }
        assert_int_equal(disk.slow_ms, 0);
        for (uint64_t i = 1; i <= 100; i++) {
            disk.now_ms += gap_ms;
            consensus_sync_note_gap(&disk.window, gap_ms * 1000);
            check(&disk, i * gap_ms);
        }
        assert_true(disk.sync_us >= CONSENSUS_SYNC_HANG_S * 1000 * 1000);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(one_slow_sync_is_never_reported),
        cmocka_unit_test(an_idle_site_reports_the_second_slow_sync_for_under_a_minute),
        cmocka_unit_test(a_disk_is_reported_for_as_long_as_it_is_slow),
        cmocka_unit_test(a_hanging_sync_is_reported_until_it_ends),
        cmocka_unit_test(a_pause_of_the_process_is_not_a_hanging_sync),
        cmocka_unit_test(a_starved_process_reports_only_a_disk_that_hangs),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
