/* Tests the write-ahead log without its writer thread. The caller triggers all disk I/O with
 * wal_step, and supplies the clock and the random numbers. The same calls therefore always produce
 * the same bytes. */

#include "tests/unit/support/unit.h"
#include "tests/unit/support/wal_fixture.h"

/* The fake clock, random number source and disk that these tests use. */
static struct {
    uint64_t now_us;
    uint8_t random;
    bool full;
    int sync_error;
    unsigned syncs;
    size_t written;   /* size of the last write in bytes */
    uint64_t sync_us; /* how long a sync takes */
    bool dirty[1024]; /* per file descriptor: written but not yet synced */
    unsigned dir_syncs;
    bool named_early;     /* a segment was renamed while some file had unsynced writes */
    uint64_t reported_us; /* last duration reported to on_synced */
    size_t reported_entries;
    uint64_t offset; /* file offset of the last write */
    /* A file offset, and the size of the last write to it. */
    uint64_t watched_offset;
    size_t watched_bytes;
    unsigned good_syncs; /* number of syncs that still succeed despite sync_error */
} world;

static uint64_t world_now_us(void *context)
{
    (void)context;
    return world.now_us;
}

static int world_random(void *context, void *out, size_t bytes)
{
    (void)context;
    memset(out, ++world.random, bytes);
    return 0;
}

static int world_allocate(void *context, int file, uint64_t bytes)
{
    return world.full ? -ENOSPC : wal_files_default.allocate(context, file, bytes);
}

static ssize_t world_pwritev(void *context, int file, const struct iovec *iov, int count,
                             uint64_t offset)
{
    world.offset = offset;
    world.written = 0;
    for (int i = 0; i < count; i++) {
        world.written += iov[i].iov_len;
    }
    if (offset == world.watched_offset) {
        world.watched_bytes = world.written;
    }
    assert_in_range(file, 0, 1023);
    world.dirty[file] = true;
    return wal_files_default.pwritev(context, file, iov, count, offset);
}

static int world_rename(void *context, int directory, const char *from, const char *to)
{
    for (size_t i = 0; i < sizeof(world.dirty) / sizeof(world.dirty[0]); i++) {
        world.named_early = world.named_early || world.dirty[i];
    }
    return wal_files_default.rename(context, directory, from, to);
}

static int world_dir_sync(void *context, int directory)
{
    (void)context;
    (void)directory;
    world.dir_syncs++;
    return 0;
}

static int world_fdatasync(void *context, int file)
{
    (void)context;
    world.dirty[file] = false; /* As on Linux, a failed sync is not repeated. */
    world.syncs++;
    world.now_us += world.sync_us;
    if (world.good_syncs > 0) {
        world.good_syncs--;
        return 0;
    }
    return -world.sync_error;
}

static int setup(void **state)
{
    (void)test_setup(state);
    memset(&world, 0, sizeof(world));
    world.now_us = 1000000;
    test_files.now_us = world_now_us;
    test_files.random = world_random;
    test_files.allocate = world_allocate;
    test_files.pwritev = world_pwritev;
    test_files.rename = world_rename;
    test_files.dir_sync = world_dir_sync;
    test_files.fdatasync = world_fdatasync;
    return 0;
}

static void init(struct test_log *log)
{
    test_log_init(log);
    log->options.stepped = true;
    log->options.idle_ms = WAL_IDLE_MS; /* These tests have their own clock. */
    log->options.segment_bytes = WAL_SEGMENT_BYTES_MIN;
}

/* Calls wal_step until the log has nothing to do, and returns the number of steps. */
static unsigned run(struct test_log *log)
{
    unsigned steps = 0;
    while (wal_step(log->wal)) {
        steps++;
        assert_true(steps < 1000);
    }
    return steps;
}

static void test_nothing_is_durable_before_its_step(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    /* The only step creates the spare, a file prepared in advance as the next segment. */
    assert_int_equal(run(&log), 1);
    assert_int_equal(test_log_write(&log, 0, 1, 2, 1), WAL_OK);
    assert_int_equal(test_log_write(&log, 0, 3, 2, 1), WAL_OK);
    assert_int_equal(log.durable, 0);
    test_log_check_range(&log, 1, 4, 1); /* Entries are readable before they are durable. */
    unsigned syncs = world.syncs;
    assert_true(wal_step(log.wal));
    assert_int_equal(log.durable, 2); /* Both writes went into one batch. */
    assert_int_equal(world.syncs, syncs + 1);
    assert_false(wal_step(log.wal));
    test_log_close(&log);
}

/* From time to time, a batch is written together with a long run of zeros after its end. Many later
 * batches then only overwrite those blocks, so their syncs do not have to update the file system's
 * metadata. */
static void test_a_batch_writes_zeros_ahead_for_those_that_follow(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    log.options.segment_bytes = 16 * WAL_AHEAD_BYTES;
    test_log_open_ok(&log);
    (void)run(&log);
    raft_index next = 1;
    size_t ahead = 0;
    for (size_t i = 0; i < 600; i++) { /* About 2 MiB in total. */
        assert_int_equal(test_log_write(&log, 0, next, 20, 1), WAL_OK);
        next += 20;
        assert_true(wal_step(log.wal));
        /* Each write must be either a plain small batch or a batch with the full WAL_AHEAD_BYTES of
         * zeros. The first one is exempt, because it writes a random, smaller amount of zeros. */
        assert_true(i == 0 || world.written < 8 * 1024 ||
                    world.written > WAL_AHEAD_BYTES - 8 * 1024);
        ahead += world.written > 8 * 1024 ? 1 : 0;
    }
    assert_in_range(ahead, 5, 11);
    /* A large batch gains nothing from zeros written ahead, so it writes none. */
    assert_int_equal(test_log_write(&log, 0, next, 750, 1), WAL_OK);
    next += 750;
    assert_true(wal_step(log.wal));
    assert_true(world.written > WAL_AHEAD_BYTES / 8);
    assert_true(world.written < WAL_AHEAD_BYTES);
    wal_abandon(log.wal);
    log.wal = NULL;
    test_log_open_ok(&log);
    assert_int_equal(log.state.last_index, next - 1);
    test_log_check_range(&log, 1, next - 1, 1);
    test_log_close(&log);
}

static void test_the_idle_mark_is_due_after_a_quiet_period(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    log.options.idle_ms = 70;
    test_log_open_ok(&log);
    assert_int_equal(test_log_write(&log, 0, 1, 1, 1), WAL_OK);
    (void)run(&log);
    assert_int_equal(wal_step_due_us(log.wal), world.now_us + 70000);
    world.now_us += 69999;
    assert_false(wal_step(log.wal));
    world.now_us += 1;
    assert_true(wal_step(log.wal));
    assert_int_equal(wal_step_due_us(log.wal), UINT64_MAX);
    assert_false(wal_step(log.wal));
    test_log_close(&log);
}

/* Kills the process, and zeroes the segment from its second page of records on. */
static int open_with_zeroed_tail(struct test_log *log)
{
    const size_t from = WAL_FIRST_OFFSET + 4096;

    wal_abandon(log->wal);
    log->wal = NULL;
    struct test_bytes file = test_file_read(1);
    memset(file.data + from, 0, file.size - from);
    test_file_write(1, file.data, file.size);
    free(file.data);
    return test_log_open(log);
}

/* Regression test: a log that was zeroed from some page on looked as if it ended there. */
static void test_an_idle_log_with_a_zeroed_tail_is_refused(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    log.options.segment_bytes = WAL_AHEAD_BYTES;
    test_log_open_ok(&log);
    assert_int_equal(test_log_write(&log, 0, 1, 100, 1), WAL_OK);
    (void)run(&log);
    const unsigned syncs = world.syncs;
    world.now_us = wal_step_due_us(log.wal);
    (void)run(&log);
    assert_int_equal(world.syncs, syncs);
    assert_int_equal(open_with_zeroed_tail(&log), WAL_ECORRUPT);
    assert_non_null(strstr(log.message, "synced are missing"));
}

static void test_a_busy_log_with_a_zeroed_tail_is_refused(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    log.options.segment_bytes = WAL_AHEAD_BYTES;
    test_log_open_ok(&log);
    (void)run(&log);
    const unsigned syncs = world.syncs;
    world.sync_us = 10 * 1000;
    for (raft_index i = 0; i < 20; i++) {
        assert_int_equal(test_log_write(&log, 0, 1 + 10 * i, 10, 1), WAL_OK);
        assert_true(wal_step(log.wal));
    }
    assert_int_equal(world.syncs, syncs + 20);
    assert_int_equal(open_with_zeroed_tail(&log), WAL_ECORRUPT);
    assert_non_null(strstr(log.message, "synced are missing"));
}

/* After a period without writes, the log appends an idle mark (an empty batch). That mark must be
 * synced before the next segment is put in place, because the new segment's header records where
 * the previous segment ends, including the mark. If a power failure lost the mark but kept the
 * header, the log would fail to open. */
static void test_the_mark_is_synced_before_a_segment_follows_it(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    assert_int_equal(test_log_write(&log, 0, 1, 1, 1), WAL_OK);
    (void)run(&log);
    world.now_us = wal_step_due_us(log.wal);
    assert_true(wal_step(log.wal));
    assert_false(wal_step(log.wal));
    /* This write is too large for the current segment. */
    assert_int_equal(test_log_write(&log, 0, 2, 200, 1), WAL_OK);
    (void)run(&log);
    assert_int_equal(log.durable, 2);
    assert_false(world.named_early);
    test_log_close(&log);
}

static void test_a_split_lets_a_trim_drop_the_entries_of_an_unfinished_segment(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    assert_int_equal(test_log_write(&log, 0, 1, 3, 1), WAL_OK);
    /* A segment that began now would still receive the entry. */
    assert_int_equal(wal_split(log.wal, 2), 0);
    (void)run(&log);
    assert_int_equal(test_segment_count(), 1);

    assert_int_equal(wal_split(log.wal, 2), 0);
    (void)run(&log);
    assert_int_equal(wal_split(log.wal, 2), 4);
    (void)run(&log);
    assert_int_equal(test_segment_count(), 2);

    assert_int_equal(test_log_trim(&log, 4), WAL_OK);
    (void)run(&log);
    test_log_close(&log);
    init(&log);
    test_log_open_ok(&log);
    assert_int_equal(log.state.first_index, 4);
    assert_int_equal(log.state.last_index, 3);
    test_log_close(&log);
}

/* A process may be killed between renaming a segment and syncing the directory. A later power
 * failure could then undo the rename, which would lose everything written to that segment. Opening
 * the log must therefore sync the directory. */
static void test_file_names_are_synced_before_the_log_continues(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    assert_int_equal(test_log_write(&log, 0, 1, 1, 1), WAL_OK);
    (void)run(&log);
    wal_abandon(log.wal);
    log.wal = NULL;
    world.dir_syncs = 0;
    test_log_open_ok(&log);
    assert_int_equal(world.dir_syncs, 1);
    test_log_close(&log);
}

static void test_a_full_disk_is_tried_again_when_due(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    log.options.full_retry_ms = 200;
    test_log_open_ok(&log);
    (void)run(&log);
    world.full = true;
    raft_index next = 1;
    /* Write until the log has moved on to the spare segment, which it created in advance. Creating
     * the next spare then fails, which triggers on_full. */
    while (test_last_id() == 1) {
        assert_int_equal(test_log_write(&log, 0, next, 5, 1), WAL_OK);
        next += 5;
        (void)run(&log);
    }
    assert_true(log.full);
    for (int i = 0; i < 3; i++) { /* Write more than the segment has space for. */
        assert_int_equal(test_log_write(&log, 0, next, 20, 1), WAL_OK);
        next += 20;
    }
    (void)run(&log);
    assert_true(log.durable < log.sequence);
    assert_int_equal(wal_step_due_us(log.wal), world.now_us + 200000);
    world.full = false;
    assert_false(wal_step(log.wal)); /* The retry is not due yet. */
    world.now_us += 200000;
    assert_true(run(&log) > 0);
    assert_int_equal(log.durable, log.sequence);
    assert_false(log.full);
    assert_int_equal(log.full_count, 2);
    test_log_close(&log);
    test_log_open_ok(&log);
    assert_int_equal(log.state.last_index, next - 1);
    test_log_close(&log);
}

/* A write that exceeds a segment needs a larger spare. If the sync of its size fails, a second sync
 * reports success although nothing was stored. A power failure could then leave a short segment,
 * which recovery refuses. The file must therefore never be used. */
static void test_a_spare_whose_size_was_not_synced_is_discarded(void **state)
{
    (void)state;
    struct test_log log;
    char spare[TEST_PATH_BYTES_MAX + sizeof("/spare")];
    (void)snprintf(spare, sizeof(spare), "%s/spare", test_dir);
    init(&log);
    test_log_open_ok(&log);
    (void)run(&log);
    assert_int_equal(access(spare, F_OK), 0);
    assert_int_equal(test_log_write(&log, 0, 1, 200, 1), WAL_OK);
    world.sync_error = ENOSPC;
    (void)run(&log);
    assert_int_equal(access(spare, F_OK), -1);
    assert_int_equal(wal_disk_bytes(log.wal), WAL_SEGMENT_BYTES_MIN);
    world.sync_error = 0;
    world.now_us = wal_step_due_us(log.wal);
    (void)run(&log);
    assert_int_equal(log.durable, 1);
    test_log_close(&log);
    test_log_open_ok(&log);
    test_log_check_range(&log, 1, 200, 1);
    test_log_close(&log);
}

/* When a sync fails, wal_step reports the failure through on_failed, and the log rejects all
 * further writes. */
static void test_a_failed_sync_ends_the_steps(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    (void)run(&log);
    assert_int_equal(test_log_write(&log, 0, 1, 1, 1), WAL_OK);
    world.sync_error = EIO;
    assert_false(wal_step(log.wal));
    assert_true(log.failed);
    assert_non_null(strstr(log.failure, "must stop"));
    assert_int_equal(log.durable, 0);
    assert_int_equal(test_log_write(&log, 0, 2, 1, 1), WAL_EIO);
    world.sync_error = 0;
    assert_false(wal_step(log.wal));
    test_log_check(&log, 1, 1); /* Entries can still be read after the failure. */
    wal_abandon(log.wal);
}

/* Lets the sync after `good_syncs` others fail, while the log stores `count` entries. Then restarts
 * the process, and checks that it repeats and syncs the write whose sync has failed. */
static void check_failed_sync_is_written_again(size_t count, unsigned good_syncs, raft_index last)
{
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    assert_int_equal(test_log_write(&log, 0, 1, 20, 1), WAL_OK);
    (void)run(&log);
    assert_int_equal(test_log_write(&log, 0, 21, count, 1), WAL_OK);
    world.sync_error = EIO;
    world.good_syncs = good_syncs;
    (void)run(&log);
    assert_true(log.failed);
    const uint64_t offset = world.offset;
    const size_t written = world.written;
    wal_abandon(log.wal);

    world.sync_error = 0;
    world.watched_offset = offset;
    init(&log);
    test_log_open_ok(&log);
    assert_int_equal(log.state.last_index, last);
    assert_true(world.watched_bytes >= written);
    for (size_t i = 0; i < sizeof(world.dirty) / sizeof(world.dirty[0]); i++) {
        assert_false(world.dirty[i]);
    }
    test_log_close(&log);
}

/* Data whose sync has failed can still be read from the page cache, but is not on the disk. */
static void test_a_batch_whose_sync_failed_is_written_again(void **state)
{
    (void)state;
    check_failed_sync_is_written_again(1, 0, 21);
}

/* Otherwise a power failure could lose the seal after the log has continued in the next segment. */
static void test_a_seal_whose_sync_failed_is_written_again(void **state)
{
    (void)state;
    /* The write needs a new segment, whose header is synced before the seal. */
    check_failed_sync_is_written_again(15, 1, 20);
}

/* When the process is killed, durable entries survive and entries that were only queued are
 * lost. */
static void test_an_abandoned_log_keeps_what_was_durable(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    assert_int_equal(test_log_write(&log, 0, 1, 3, 1), WAL_OK);
    (void)run(&log);
    assert_int_equal(test_log_write(&log, 0, 4, 3, 1), WAL_OK);
    wal_abandon(log.wal);
    log.wal = NULL;
    test_log_open_ok(&log);
    assert_int_equal(log.state.last_index, 3);
    test_log_close(&log);
}

static void on_synced(void *context, uint64_t sync_us, size_t entries, size_t bytes)
{
    (void)context;
    assert_true(bytes > entries * WAL_RECORD_BYTES);
    world.reported_us = sync_us;
    world.reported_entries = entries;
}

static void test_syncs_and_batches_are_counted(void **state)
{
    (void)state;
    struct test_log log;
    struct wal_stats stats;
    init(&log);
    log.options.on_synced = on_synced;
    test_log_open_ok(&log);
    (void)run(&log);
    world.sync_us = 700;
    assert_int_equal(test_log_write(&log, 0, 1, 5, 1), WAL_OK);
    (void)run(&log);
    world.sync_us = 100000;
    assert_int_equal(test_log_write(&log, 0, 6, 1, 1), WAL_OK);
    assert_int_equal(test_log_write(&log, 0, 7, 1, 1), WAL_OK);
    assert_true(wal_step(log.wal));
    wal_stats(log.wal, &stats);
    assert_int_equal(stats.batches, 2);
    assert_int_equal(stats.entries, 7);
    assert_int_equal(stats.sync_us, 100700);
    assert_int_equal(stats.sync_us_max, 100000);
    assert_int_equal(stats.sync_us_histogram[10], 1); /* the bucket for 512..1023 us */
    assert_int_equal(stats.sync_us_histogram[17], 1); /* the bucket for 65536..131071 us */
    assert_int_equal(stats.batch_entries_histogram[3], 1);
    assert_int_equal(stats.batch_entries_histogram[2], 1);
    assert_int_equal(world.reported_us, 100000);
    assert_int_equal(world.reported_entries, 2);
    test_log_close(&log);
}

/* The server uses the age of the oldest pending write to detect a stalled disk. */
static void test_the_oldest_write_ages_until_it_is_durable(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    (void)run(&log);
    world.now_us += 1000;
    assert_int_equal(wal_oldest_us(log.wal), 0);
    assert_int_equal(test_log_write(&log, 0, 1, 1, 1), WAL_OK);
    world.now_us += 300;
    assert_int_equal(test_log_write(&log, 0, 2, 1, 1), WAL_OK);
    world.now_us += 30;
    assert_int_equal(wal_oldest_us(log.wal), 330);
    (void)run(&log);
    assert_int_equal(wal_oldest_us(log.wal), 0);
    test_log_close(&log);
}

static struct test_image life(void)
{
    struct test_log log;
    test_dir_remove(test_dir);
    assert_int_equal(mkdir(test_dir, 0700), 0);
    memset(&world, 0, sizeof(world));
    init(&log);
    test_log_open_ok(&log);
    raft_index next = 1;
    for (int i = 0; i < 30; i++) {
        world.now_us += (uint64_t)i * 10000;
        assert_int_equal(
            test_log_write(&log, i % 7 == 6 ? next - 1 : 0, i % 7 == 6 ? next - 1 : next, 3, 1),
            WAL_OK);
        next = wal_last_index(log.wal) + 1;
        if (i % 3 == 0) {
            (void)run(&log);
        }
    }
    test_log_close(&log);
    return test_image_take();
}

static void test_the_same_calls_write_the_same_bytes(void **state)
{
    (void)state;
    struct test_image one = life();
    struct test_image two = life();
    assert_int_equal(one.first_id, two.first_id);
    assert_int_equal(one.last_id, two.last_id);
    assert_true(one.last_id > 1);
    for (uint64_t i = 0; i <= one.last_id - one.first_id; i++) {
        assert_int_equal(one.files[i].size, two.files[i].size);
        assert_memory_equal(one.files[i].data, two.files[i].data, one.files[i].size);
    }
    test_image_free(&one);
    test_image_free(&two);
}

static void test_a_log_in_memory_can_be_stepped_too(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    log.options.dir = NULL;
    test_log_open_ok(&log);
    assert_false(wal_step(log.wal));
    assert_int_equal(test_log_write(&log, 0, 1, 3, 1), WAL_OK);
    assert_int_equal(log.durable, 0);
    assert_true(wal_step(log.wal));
    assert_int_equal(log.durable, 1);
    test_log_close(&log);
}

static struct wal_allowance allowance;

static struct wal_allowance allow(void *context, uint64_t log_bytes)
{
    (void)context;
    (void)log_bytes;
    return allowance;
}

/* Opens a log that may not grow, and writes `count` batches of 100 entries. Each batch fills a
 * segment. */
static void write_segments_without_allowance(struct test_log *log, unsigned count)
{
    init(log);
    log->options.segment_bytes = 0;
    log->options.on_allocate = allow;
    allowance = (struct wal_allowance){.segment_bytes = WAL_SEGMENT_BYTES_MIN};
    test_log_open_ok(log);
    for (unsigned i = 0; i < count; i++) {
        assert_int_equal(test_log_write(log, 0, 1 + 100 * i, 100, 1), WAL_OK);
        (void)run(log);
    }
}

static void test_a_log_that_may_not_grow_waits_for_a_trim(void **state)
{
    (void)state;
    struct test_log log;
    /* The first segment stays empty, because the first batch is too large for it. */
    write_segments_without_allowance(&log, 3);
    assert_int_equal(log.durable, 2);
    assert_false(log.full);
    world.now_us += (uint64_t)WAL_TRIM_QUIET_MS * 1000;
    (void)run(&log);
    assert_true(log.full);

    assert_int_equal(wal_first_within(log.wal, 200, wal_disk_bytes(log.wal) - 1), 0);
    assert_int_equal(wal_first_within(log.wal, 99, 0), 1);
    assert_int_equal(wal_first_within(log.wal, 100, 0), 101);
    wal_snapshot_synced(log.wal, 200, 1);
    assert_int_equal(wal_trim(log.wal, 101, log.message), WAL_OK);
    (void)run(&log);
    assert_int_equal(log.durable, 3);
    assert_false(log.full);
    test_log_check_range(&log, 101, 300, 1);
    test_log_close(&log);
}

static void test_writes_alternate_with_the_deletions_of_a_trim(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    for (unsigned i = 0; i < 6; i++) {
        assert_int_equal(test_log_write(&log, 0, 1 + 100 * i, 100, 1), WAL_OK);
        (void)run(&log);
    }
    assert_int_equal(test_log_write(&log, 0, 601, 1, 1), WAL_OK);
    (void)run(&log);
    wal_snapshot_synced(log.wal, 600, 1);
    assert_int_equal(wal_trim(log.wal, 601, log.message), WAL_OK);
    const unsigned dir_syncs = world.dir_syncs;
    for (unsigned i = 1; i <= 3; i++) {
        assert_int_equal(test_log_write(&log, 0, 601 + i, 1, 1), WAL_OK);
        assert_true(wal_step(log.wal) && wal_step(log.wal));
        assert_int_equal(log.durable, 7 + i);
        assert_int_equal(world.dir_syncs, dir_syncs + i);
    }
    assert_true(run(&log) > 0); /* The remaining segments are deleted without further writes. */
    test_log_close(&log);
}

/* The waiting entries might be the ones that must be committed before the log can be trimmed. */
static void test_the_wait_for_a_trim_ends(void **state)
{
    (void)state;
    struct test_log log;
    write_segments_without_allowance(&log, 3);
    const uint64_t start_us = world.now_us;
    while (log.durable < 3) {
        world.now_us = wal_step_due_us(log.wal);
        assert_in_range(world.now_us - start_us, 1, (uint64_t)WAL_TRIM_WAIT_MS * 1000);
        (void)run(&log);
    }
    assert_int_equal(world.now_us - start_us, (uint64_t)WAL_TRIM_WAIT_MS * 1000);
    test_log_close(&log);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
#define TEST(name) wal_unit_test(name, setup)
        TEST(test_nothing_is_durable_before_its_step),
        TEST(test_a_batch_writes_zeros_ahead_for_those_that_follow),
        TEST(test_the_idle_mark_is_due_after_a_quiet_period),
        TEST(test_an_idle_log_with_a_zeroed_tail_is_refused),
        TEST(test_a_busy_log_with_a_zeroed_tail_is_refused),
        TEST(test_the_mark_is_synced_before_a_segment_follows_it),
        TEST(test_a_split_lets_a_trim_drop_the_entries_of_an_unfinished_segment),
        TEST(test_file_names_are_synced_before_the_log_continues),
        TEST(test_a_full_disk_is_tried_again_when_due),
        TEST(test_a_log_that_may_not_grow_waits_for_a_trim),
        TEST(test_writes_alternate_with_the_deletions_of_a_trim),
        TEST(test_the_wait_for_a_trim_ends),
        TEST(test_a_spare_whose_size_was_not_synced_is_discarded),
        TEST(test_a_failed_sync_ends_the_steps),
        TEST(test_a_batch_whose_sync_failed_is_written_again),
        TEST(test_a_seal_whose_sync_failed_is_written_again),
        TEST(test_an_abandoned_log_keeps_what_was_durable),
        TEST(test_syncs_and_batches_are_counted),
        TEST(test_the_oldest_write_ages_until_it_is_durable),
        TEST(test_the_same_calls_write_the_same_bytes),
        TEST(test_a_log_in_memory_can_be_stepped_too),
#undef TEST
    };
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
