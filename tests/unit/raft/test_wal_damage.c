/* Tests how recovery handles a damaged write-ahead log. Recovery must discard a torn write at the
 * end of the log and keep all earlier, acknowledged writes. Damage anywhere else must never be
 * dropped silently: opening the log must fail with the file name and offset. */

#include "tests/unit/support/unit.h"
#include "tests/unit/support/wal_fixture.h"

/* Skips the sync, because these tests open damaged logs thousands of times. */
static int no_sync(void *context, int fd)
{
    (void)context;
    (void)fd;
    return 0;
}

static int setup(void **state)
{
    (void)test_setup(state);
    test_files.fdatasync = no_sync;
    test_files.dir_sync = no_sync;
    return 0;
}

static void init(struct test_log *log)
{
    test_log_init(log);
    log->options.segment_bytes = WAL_SEGMENT_BYTES_MIN;
}

/* Describes where the batches of one segment file end. A batch is a group of records that is
 * written and synced together, and its end includes the commit mark that closes it. */
struct layout {
    size_t count;
    uint64_t ends[64];
    raft_index last[64]; /* last index of the log after each batch */
};

static struct layout layout_of(const struct test_bytes *file)
{
    struct layout layout = {0};
    uint64_t at = WAL_FIRST_OFFSET;
    while (at + WAL_RECORD_BYTES <= file->size && file->data[at + 12] != 0) {
        struct wal_record record = wal_record_head(file->data + at);
        at += wal_record_span(record.size);
        if (record.type == WAL_RECORD_COMMIT) {
            assert_true(layout.count < 64);
            layout.last[layout.count] = record.index;
            layout.ends[layout.count++] = at;
        }
    }
    return layout;
}

static raft_index last_at(const struct layout *layout, uint64_t offset)
{
    raft_index last = 0;
    for (size_t i = 0; i < layout->count && layout->ends[i] <= offset; i++) {
        last = layout->last[i];
    }
    return last;
}

/* Opens the log and checks that it contains exactly the entries 1..last of term 1. Also checks that
 * it accepts more entries, and that these survive another restart. */
static void check_recovers(const char *what, size_t where, raft_index last)
{
    struct test_log log;
    init(&log);
    int rc = test_log_open(&log);
    if (rc != WAL_OK) {
        fail_msg("%s at %zu: %s: %s", what, where, wal_strerror(rc), log.message);
    }
    if (log.state.last_index != last) {
        fail_msg("%s at %zu: last index %" PRIu64 ", expected %" PRIu64, what, where,
                 log.state.last_index, last);
    }
    test_log_check_range(&log, 1, last, 1);
    test_log_batch(&log, last + 1, 2, 1);
    test_log_close(&log);
    test_log_open_ok(&log);
    assert_int_equal(log.state.last_index, last + 2);
    assert_int_equal(wal_cut_bytes(log.wal), 0);
    test_log_check_range(&log, 1, last + 2, 1);
    test_log_close(&log);
}

static void check_refused(const char *what, size_t where, uint64_t id)
{
    struct test_log log;
    char name[WAL_NAME_BYTES_MAX];
    init(&log);
    int rc = test_log_open(&log);
    if (rc == WAL_OK) {
        fail_msg("%s at %zu was accepted: last index %" PRIu64, what, where, log.state.last_index);
    }
    wal_segment_name(id, name);
    if (rc != WAL_ECORRUPT || strstr(log.message, name) == NULL ||
        strstr(log.message, "offset ") == NULL) {
        fail_msg("%s at %zu: expected damage in %s: %s: %s", what, where, name, wal_strerror(rc),
                 log.message);
    }
}

/* Writes a log with one segment and five batches, and returns a copy of its files as a crash would
 * leave them. */
static struct test_image make_small(void)
{
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    test_log_batch(&log, 1, 2, 1);
    test_log_batch(&log, 3, 1, 1);
    test_log_batch(&log, 4, 3, 1);
    test_log_batch(&log, 7, 2, 1);
    test_log_batch(&log, 9, 3, 1);
    struct test_image image = test_image_take();
    test_log_close(&log);
    assert_int_equal(image.last_id, 1);
    assert_int_equal(layout_of(&image.files[0]).count, 5);
    return image;
}

/* Regression test: a short file was taken for a torn write, so a server voted although it had lost
 * acknowledged entries. */
static void test_a_file_cut_at_any_byte_is_refused(void **state)
{
    (void)state;
    struct test_image image = make_small();
    struct layout layout = layout_of(&image.files[0]);
    for (size_t cut = layout.ends[2]; cut <= layout.ends[4]; cut++) {
        test_image_put(&image);
        test_file_write(1, image.files[0].data, cut);
        check_refused("cut", cut, 1);
    }
    test_file_write(1, image.files[0].data, image.files[0].size - 1);
    check_refused("cut", image.files[0].size - 1, 1);
    test_image_free(&image);
}

/* After a power failure, a file can have its full size but contain zeros in place of unsynced data.
 * This test zeroes the file from each possible offset on. Recovery must keep every batch that is
 * still complete. */
static void test_a_tail_zeroed_from_any_byte_keeps_every_whole_batch(void **state)
{
    (void)state;
    struct test_image image = make_small();
    struct layout layout = layout_of(&image.files[0]);
    struct test_image torn = image;
    torn.files[0].data = malloc(image.files[0].size);
    for (size_t cut = layout.ends[2]; cut <= layout.ends[4]; cut++) {
        memcpy(torn.files[0].data, image.files[0].data, image.files[0].size);
        memset(torn.files[0].data + cut, 0, image.files[0].size - cut);
        test_image_put(&torn);
        /* A record may itself end in zeros, so zeroing its last few bytes can leave it intact. */
        size_t whole = cut;
        while (whole < layout.ends[4] && image.files[0].data[whole] == 0) {
            whole++;
        }
        check_recovers("zeroed", cut, last_at(&layout, whole));
    }
    free(torn.files[0].data);
    test_image_free(&image);
}

/* A crash interrupts the write of the last batch. Its sectors can reach the disk in any order, so
 * the batch may have a hole anywhere, even if its closing commit mark is intact. Such a batch was
 * never synced or acknowledged, and recovery must discard it. Its remains must not reappear after
 * more entries are written and the log is reopened. */
static void test_a_batch_with_any_hole_was_never_acknowledged(void **state)
{
    (void)state;
    struct test_image image = make_small();
    struct layout layout = layout_of(&image.files[0]);
    struct test_image torn = image;
    torn.files[0].data = malloc(image.files[0].size);
    for (size_t hole = layout.ends[3]; hole + 16 <= layout.ends[4]; hole += 8) {
        memcpy(torn.files[0].data, image.files[0].data, image.files[0].size);
        memset(torn.files[0].data + hole, 0, 16);
        if (memcmp(torn.files[0].data, image.files[0].data, image.files[0].size) == 0) {
            continue;
        }
        test_image_put(&torn);
        check_recovers("hole", hole, layout.last[3]);
    }
    free(torn.files[0].data);
    test_image_free(&image);
}

static void flip_all(const struct test_image *image, uint64_t id, size_t from, size_t to,
                     raft_index recovered, bool refused)
{
    struct test_bytes *file = (struct test_bytes *)(uintptr_t)&image->files[id - image->first_id];
    for (size_t at = from; at < to; at++) {
        file->data[at] ^= (uint8_t)(1u << (at % 8));
        test_image_put(image);
        if (refused) {
            check_refused("flip", at, id);
        } else {
            check_recovers("flip", at, recovered);
        }
        file->data[at] ^= (uint8_t)(1u << (at % 8));
    }
}

static void test_a_flip_in_the_last_batch_cuts_that_batch_alone(void **state)
{
    (void)state;
    struct test_image image = make_small();
    struct layout layout = layout_of(&image.files[0]);
    flip_all(&image, 1, layout.ends[3], layout.ends[4], layout.last[3], false);
    test_image_free(&image);
}

static void test_a_flip_before_the_last_batch_is_refused(void **state)
{
    (void)state;
    struct test_image image = make_small();
    struct layout layout = layout_of(&image.files[0]);
    flip_all(&image, 1, layout.ends[1], layout.ends[3], 0, true);
    test_image_free(&image);
}

/* Swaps two blocks, to simulate a disk that reads or writes at the wrong location. The contents of
 * each block stay intact. */
static void swap_blocks(uint8_t *a, uint8_t *b, size_t size)
{
    for (size_t i = 0; i < size; i++) {
        const uint8_t byte = a[i];
        a[i] = b[i];
        b[i] = byte;
    }
}

static void test_two_swapped_blocks_are_refused(void **state)
{
    (void)state;
    struct test_image image = make_small();
    struct layout layout = layout_of(&image.files[0]);
    uint8_t *data = image.files[0].data;
    const size_t size = WAL_ALIGN_BYTES;
    size_t tried = 0;
    for (size_t apart = size; apart <= 9 * size; apart += 4 * size) {
        for (size_t at = layout.ends[0]; at + apart + size <= layout.ends[3]; at += size) {
            if (memcmp(data + at, data + at + apart, size) == 0) {
                continue;
            }
            swap_blocks(data + at, data + at + apart, size);
            test_image_put(&image);
            check_refused("swapped blocks", at, 1);
            swap_blocks(data + at, data + at + apart, size);
            tried++;
        }
    }
    assert_true(tried > 10);
    test_image_free(&image);
}

static void test_a_flip_in_a_header_is_refused(void **state)
{
    (void)state;
    struct test_image image = make_small();
    struct test_log log;
    for (size_t at = 0; at < WAL_HEADER_BYTES; at++) {
        image.files[0].data[at] ^= 0x10;
        test_image_put(&image);
        init(&log);
        int rc = test_log_open(&log);
        /* A flipped bit in the version field looks like a newer format. */
        assert_true(rc == WAL_ECORRUPT || (rc == WAL_EFORMAT && at >= 8 && at < 12));
        assert_non_null(strstr(log.message, "0000000000000001.wal"));
        image.files[0].data[at] ^= 0x10;
    }
    test_image_free(&image);
}

/* After an idle period or a graceful shutdown, the log writes an idle mark (an empty batch). The
 * mark proves that the last batch with entries was synced. Damage in that batch must then be
 * reported as corruption, not discarded as a torn write. */
static void test_a_marked_last_batch_is_not_taken_for_torn(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    test_log_batch(&log, 1, 2, 1);
    test_log_batch(&log, 3, 2, 1);
    test_log_close(&log);
    struct test_image image = test_image_take();
    struct layout layout = layout_of(&image.files[0]);
    assert_int_equal(layout.count, 3);
    assert_int_equal(layout.ends[2] - layout.ends[1], WAL_RECORD_BYTES);
    flip_all(&image, 1, layout.ends[0], layout.ends[1], 0, true);
    /* The idle mark contains no entries, so damage to it loses nothing. */
    flip_all(&image, 1, layout.ends[1], layout.ends[2], 4, false);
    test_image_free(&image);
}

/* A power failure can tear the synced length on all servers at once, so that must not matter. */
static void test_a_damaged_synced_length_is_ignored(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    test_log_batch(&log, 1, 2, 1);
    test_log_close(&log);
    struct test_image image = test_image_take();
    assert_int_equal(wal_get_u64(image.files[0].data + WAL_SYNCED_OFFSET),
                     layout_of(&image.files[0]).ends[0]);
    flip_all(&image, 1, WAL_SYNCED_OFFSET, WAL_SYNCED_OFFSET + WAL_SYNCED_BYTES, 2, false);
    test_image_free(&image);
}

static void test_the_idle_mark_is_written_after_a_quiet_period(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    log.options.idle_ms = 1;
    test_log_open_ok(&log);
    test_log_batch(&log, 1, 2, 1);
    size_t count = 1;
    for (int i = 0; i < 60000 && count < 2; i++) {
        struct test_image image = test_image_take();
        count = layout_of(&image.files[0]).count;
        test_image_free(&image);
        (void)usleep(1000);
    }
    assert_int_equal(count, 2);
    test_log_batch(&log, 3, 2, 1);
    test_log_close(&log);
    test_log_open_ok(&log);
    test_log_check_range(&log, 1, 4, 1);
    test_log_close(&log);
}

/* The log writes an idle mark (an empty batch) after a period without writes, and does not sync it
 * separately. A crash can therefore lose the mark while the following, unsynced batch survives.
 * Recovery must treat that as a torn write and not as corruption. */
static void test_a_lost_mark_before_a_torn_batch_is_no_damage(void **state)
{
    (void)state;
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    test_log_batch(&log, 1, 2, 1);
    test_log_close(&log); /* Closing writes the idle mark. */
    test_log_open_ok(&log);
    test_log_batch(&log, 3, 4, 1);
    struct test_image image = test_image_take();
    test_log_close(&log);
    struct layout layout = layout_of(&image.files[0]);
    assert_int_equal(layout.count, 3);
    memset(image.files[0].data + layout.ends[0], 0, WAL_RECORD_BYTES);
    test_image_put(&image);
    check_recovers("lost mark", layout.ends[0], 2);
    test_image_free(&image);
}

/* --- several segments --- */

static struct test_image make_large(void)
{
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    for (raft_index index = 1; index <= 120; index += 4) {
        test_log_batch(&log, index, 4, 1);
    }
    struct test_image image = test_image_take();
    test_log_close(&log);
    assert_true(image.last_id >= 4);
    test_image_put(&image);
    return image;
}

static void test_an_untouched_image_recovers(void **state)
{
    (void)state;
    struct test_image image = make_large();
    check_recovers("nothing", 0, 120);
    test_image_free(&image);
}

static void test_a_flip_in_a_middle_segment_is_refused(void **state)
{
    (void)state;
    struct test_image image = make_large();
    uint64_t ids[] = {1, 2, image.last_id - 1};
    for (size_t i = 0; i < 3; i++) {
        struct layout layout = layout_of(&image.files[ids[i] - 1]);
        /* Damage the segment's first batch, and then its last batch and its seal (the record that
         * closes a segment). */
        flip_all(&image, ids[i], WAL_FIRST_OFFSET, layout.ends[0], 0, true);
        flip_all(&image, ids[i], layout.ends[layout.count - 2],
                 layout.ends[layout.count - 1] + WAL_RECORD_BYTES, 0, true);
    }
    test_image_free(&image);
}

static void test_a_missing_segment_is_refused(void **state)
{
    (void)state;
    struct test_image image = make_large();
    char path[TEST_PATH_BYTES_MAX];
    /* A missing segment is an error unless it is the first one, which may have been trimmed after a
     * snapshot. */
    for (uint64_t id = 2; id <= image.last_id; id++) {
        test_image_put(&image);
        test_file_path(id, path);
        assert_int_equal(unlink(path), 0);
        check_refused("missing segment", (size_t)id, id);
    }
    test_image_put(&image);
    test_file_path(1, path);
    assert_int_equal(unlink(path), 0);
    struct test_log log;
    init(&log);
    test_log_open_ok(&log);
    assert_true(log.state.first_index > 1);
    test_log_close(&log);
    test_image_free(&image);
}

static void test_a_truncated_middle_segment_is_refused(void **state)
{
    (void)state;
    struct test_image image = make_large();
    for (uint64_t id = 1; id < image.last_id; id++) {
        const struct test_bytes *file = &image.files[id - 1];
        struct layout layout = layout_of(file);
        size_t end = layout.ends[layout.count - 1];
        const size_t sizes[] = {0, 50, WAL_FIRST_OFFSET, layout.ends[0], end - 1, end, end + 31};
        for (size_t i = 0; i < sizeof(sizes) / sizeof(sizes[0]); i++) {
            test_image_put(&image);
            test_file_write(id, file->data, sizes[i]);
            check_refused("truncated segment", sizes[i], id);
        }
    }
    test_image_free(&image);
}

static void test_a_duplicated_segment_is_refused(void **state)
{
    (void)state;
    struct test_image image = make_large();
    for (uint64_t id = 1; id <= image.last_id; id++) {
        const struct test_bytes *file = &image.files[id - 1];
        test_image_put(&image);
        test_file_write(id + 1, file->data, file->size);
        check_refused("copy over the next segment", (size_t)id, id + 1);
    }
    test_image_free(&image);
}

/* An intact segment from another log must be rejected, even if it has the expected ID. */
static void test_a_segment_of_another_log_is_refused(void **state)
{
    (void)state;
    struct test_image image = make_large();
    struct test_log log;
    test_dir_remove(test_dir);
    init(&log);
    test_log_open_ok(&log);
    for (raft_index index = 1; index <= 110; index += 2) {
        test_log_batch(&log, index, 2, 1);
    }
    test_log_close(&log);
    struct test_bytes foreign = test_file_read(2);
    test_image_put(&image);
    test_file_write(2, foreign.data, foreign.size);
    check_refused("foreign segment", 2, 1);
    free(foreign.data);
    test_image_free(&image);
}

/* The server crashes while it moves on to a new segment. It has created the new segment, but has
 * not finished writing the seal, the record that closes the previous one. Recovery must succeed and
 * keep all entries. */
static void test_recovery_finishes_an_interrupted_roll(void **state)
{
    (void)state;
    struct test_image image = make_large();
    struct test_bytes *before = &image.files[image.last_id - 2];
    struct test_bytes *last = &image.files[image.last_id - 1];
    struct layout layout = layout_of(before);
    size_t seal = layout.ends[layout.count - 1];
    raft_index expected = layout.last[layout.count - 1];
    memset(last->data + WAL_FIRST_OFFSET, 0, last->size - WAL_FIRST_OFFSET);
    for (size_t cut = seal; cut <= seal + WAL_RECORD_BYTES; cut++) {
        struct test_bytes copy = {malloc(before->size), before->size};
        memcpy(copy.data, before->data, before->size);
        memset(copy.data + cut, 0, seal + WAL_RECORD_BYTES - cut);
        test_image_put(&image);
        test_file_write(image.last_id - 1, copy.data, copy.size);
        check_recovers("torn seal", cut, expected);
        free(copy.data);
    }
    /* If the previous segment has lost not only its seal but also an acknowledged batch, recovery
     * must fail. */
    struct test_bytes copy = {malloc(before->size), before->size};
    memcpy(copy.data, before->data, before->size);
    size_t from = layout.ends[layout.count - 2];
    memset(copy.data + from, 0, before->size - from);
    test_image_put(&image);
    test_file_write(image.last_id - 1, copy.data, copy.size);
    check_refused("lost batch before a torn seal", from, image.last_id - 1);
    free(copy.data);
    test_image_free(&image);
}

/* The bytes beyond `size` complete a valid header here, so a decoder that reads them succeeds. */
static void test_a_short_header_is_refused(void **state)
{
    (void)state;
    struct test_image image = make_small();
    struct crc32c crc32c;
    struct wal_header header;
    crc32c_init(&crc32c);
    const uint8_t *bytes = image.files[0].data;
    assert_int_equal(wal_header_decode(&crc32c, bytes, WAL_HEADER_BYTES, &header), WAL_OK);
    for (size_t size = 0; size < WAL_HEADER_BYTES; size++) {
        assert_int_equal(wal_header_decode(&crc32c, bytes, size, &header), WAL_ECORRUPT);
    }
    test_image_free(&image);
}

static void test_a_newer_format_is_refused(void **state)
{
    (void)state;
    struct test_image image = make_small();
    struct test_log log;
    struct crc32c crc32c;
    struct wal_header header;
    crc32c_init(&crc32c);
    assert_int_equal(wal_header_decode(&crc32c, image.files[0].data, image.files[0].size, &header),
                     WAL_OK);
    header.version = WAL_FORMAT_VERSION + 1;
    wal_header_encode(&crc32c, &header, image.files[0].data);
    test_image_put(&image);
    init(&log);
    assert_int_equal(test_log_open(&log), WAL_EFORMAT);
    assert_non_null(strstr(log.message, "newer"));
    test_image_free(&image);
}

/* An entry is damaged on disk while the log is open. Reading that entry must fail with
 * WAL_ECORRUPT. */
static void test_an_entry_damaged_on_disk_is_not_returned(void **state)
{
    (void)state;
    struct test_image image = make_large();
    struct test_log log;
    struct raft_entry entry;
    struct layout layout = layout_of(&image.files[1]);
    init(&log);
    test_log_open_ok(&log);
    char path[TEST_PATH_BYTES_MAX];
    test_file_path(2, path);
    int fd = open(path, O_WRONLY);
    assert_int_equal(pwrite(fd, "\xaa", 1, (off_t)layout.ends[0] + 17), 1);
    (void)close(fd);
    assert_int_equal(wal_entry(log.wal, layout.last[0] + 1, &entry), WAL_ECORRUPT);
    test_log_check(&log, layout.last[0], 1);
    test_log_close(&log);
    test_image_free(&image);
}

static void test_verification_finds_a_flip_and_names_the_first_intact_entry(void **state)
{
    (void)state;
    struct test_image image = make_large();
    const struct layout layout = layout_of(&image.files[1]);
    const uint64_t offsets[] = {16, WAL_FIRST_OFFSET + 17, layout.ends[layout.count - 1] - 17};
    for (size_t i = 0; i < 3; i++) {
        struct test_log log;
        char name[WAL_NAME_BYTES_MAX];
        test_image_put(&image);
        init(&log);
        test_log_open_ok(&log);
        assert_true(wal_verify(log.wal, log.message));
        assert_int_equal(wal_first_intact(log.wal), 0);
        image.files[1].data[offsets[i]] ^= 1;
        test_file_write(2, image.files[1].data, image.files[1].size);
        image.files[1].data[offsets[i]] ^= 1;
        assert_false(wal_verify(log.wal, log.message));
        wal_segment_name(2, name);
        assert_non_null(strstr(log.message, name));
        assert_int_equal(wal_first_intact(log.wal), layout.last[layout.count - 1] + 1);
        test_log_close(&log);
    }
    test_image_free(&image);
}

static int reads_until_error; /* The read that brings this number to 0 fails. */
static int read_error;

static ssize_t failing_pread(void *context, int file, void *out, size_t bytes, uint64_t offset)
{
    (void)context;
    return --reads_until_error == 0 ? -read_error : pread(file, out, bytes, (off_t)offset);
}

/* The server replaces its files after WAL_EIO, but a lack of memory says nothing about them. */
static void test_a_failed_read_is_not_taken_for_the_end_of_the_log(void **state)
{
    static const int errors[][2] = {{EIO, WAL_EIO}, {ENOMEM, WAL_EAGAIN}, {EINTR, WAL_OK}};
    (void)state;
    struct test_image image = make_large();
    test_files.pread = failing_pread;
    for (size_t i = 0; i < 3; i++) {
        for (int read = 1; read <= (int)image.last_id; read++) {
            struct test_log log;
            test_image_put(&image);
            init(&log);
            reads_until_error = read;
            read_error = errors[i][0];
            assert_int_equal(test_log_open(&log), errors[i][1]);
            assert_true(reads_until_error <= 0);
            if (errors[i][1] == WAL_OK) {
                test_log_close(&log);
            }
            check_recovers("a failed read", (size_t)read, 120);
        }
    }
    test_image_free(&image);
}

/* All checksums are valid, and an empty second segment suggests an interrupted roll. */
static void test_a_segment_without_space_for_its_seal_is_refused(void **state)
{
    (void)state;
    struct test_log log;
    struct crc32c crc32c;
    struct wal_header header;
    uint8_t next[WAL_SEGMENT_BYTES_MIN] = {0};
    const raft_index last = WAL_SEGMENT_BYTES_MIN / WAL_RECORD_BYTES;

    init(&log);
    log.options.segment_bytes = 1024 * 1024;
    test_log_open_ok(&log);
    test_log_batch(&log, 1, last, 1);
    struct test_image image = test_image_take();
    test_log_close(&log);
    const uint64_t end = layout_of(&image.files[0]).ends[0];

    crc32c_init(&crc32c);
    assert_int_equal(wal_header_decode(&crc32c, image.files[0].data, end, &header), WAL_OK);
    header.bytes = end;
    wal_header_encode(&crc32c, &header, image.files[0].data);
    test_file_write(1, image.files[0].data, end);
    check_refused("full last segment", end, 1);

    header.id = 2;
    header.bytes = sizeof(next);
    header.next = last + 1;
    header.prev_term = 1;
    header.prev_end = end;
    wal_header_encode(&crc32c, &header, next);
    test_file_write(2, next, sizeof(next));
    init(&log);
    assert_int_equal(test_log_open(&log), WAL_ECORRUPT);
    assert_non_null(strstr(log.message, "no space left for its seal record"));
    test_image_free(&image);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
#define TEST(name) wal_unit_test(name, setup)
        TEST(test_a_file_cut_at_any_byte_is_refused),
        TEST(test_a_tail_zeroed_from_any_byte_keeps_every_whole_batch),
        TEST(test_a_batch_with_any_hole_was_never_acknowledged),
        TEST(test_a_flip_in_the_last_batch_cuts_that_batch_alone),
        TEST(test_a_flip_before_the_last_batch_is_refused),
        TEST(test_two_swapped_blocks_are_refused),
        TEST(test_a_flip_in_a_header_is_refused),
        TEST(test_a_marked_last_batch_is_not_taken_for_torn),
        TEST(test_a_damaged_synced_length_is_ignored),
        TEST(test_the_idle_mark_is_written_after_a_quiet_period),
        TEST(test_a_lost_mark_before_a_torn_batch_is_no_damage),
        TEST(test_an_untouched_image_recovers),
        TEST(test_a_flip_in_a_middle_segment_is_refused),
        TEST(test_a_missing_segment_is_refused),
        TEST(test_a_truncated_middle_segment_is_refused),
        TEST(test_a_duplicated_segment_is_refused),
        TEST(test_a_segment_of_another_log_is_refused),
        TEST(test_recovery_finishes_an_interrupted_roll),
        TEST(test_a_short_header_is_refused),
        TEST(test_a_newer_format_is_refused),
        TEST(test_an_entry_damaged_on_disk_is_not_returned),
        TEST(test_verification_finds_a_flip_and_names_the_first_intact_entry),
        TEST(test_a_failed_read_is_not_taken_for_the_end_of_the_log),
        TEST(test_a_segment_without_space_for_its_seal_is_refused),
#undef TEST
    };
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
