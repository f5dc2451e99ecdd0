/* Recovers the log by reading all segments, oldest first, and rebuilding the index and the state.
 *
 * Damage in the last batch of the last segment is treated as a torn write, provided that no record
 * of a later batch follows, and that the segment's synced length does not include it. The damaged
 * batch is then discarded. Any other damage affects acknowledged entries, so recovery fails with
 * WAL_ECORRUPT and reports the file and offset. */

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "raft/wal_internal.h"

enum {
    /* When recovery finds a damaged record, it searches the rest of the segment for a valid record
     * of a later batch. Such a record would prove that the damaged data had been synced, and is not
     * just a torn write. The search skips candidates whose payload is larger than this, to bound
     * the cost of computing checksums. */
    WAL_PROOF_BYTES_MAX = 4096,
};

/* Larger indexes and terms are invalid. The limits prevent arithmetic overflow. */
static const raft_index wal_index_max = UINT64_MAX / 4;
static const raft_term wal_term_max = UINT64_MAX / 4;

/* The state of the scan of one segment. */
struct wal_scan {
    struct wal *wal;
    char *message;
    char name[WAL_NAME_BYTES_MAX];
    int fd;
    uint8_t *bytes;
    uint64_t size;    /* file size */
    uint64_t written; /* all bytes after this offset are zero */
    struct wal_header header;
    struct wal_segment *segment;

    uint64_t end;     /* offset after the last complete batch */
    uint32_t batch;   /* number of the next batch */
    uint64_t batches; /* count of complete batches */
    /* A later batch proves that the segment was synced up to this offset. The sync of the rest may
     * have failed. */
    uint64_t proven;
    bool sealed;
    /* The offset at which the scan stopped, because it found no valid record of the batch that it
     * was reading. */
    uint64_t damage;
};

static int wal_scan_corrupt(const struct wal_scan *scan, uint64_t offset, const char *what)
{
    return wal_error(scan->message, WAL_ECORRUPT, "%s/%s: offset %" PRIu64 ": %s",
                     scan->wal->options.dir, scan->name, offset, what);
}

static int wal_scan_errno(const struct wal_scan *scan, int error, const char *what)
{
    return wal_error(scan->message, wal_open_error(error), "%s/%s: failed to %s: %s",
                     scan->wal->options.dir, scan->name, what, strerror(error));
}

/* --- the directory --- */

static int wal_ids_compare(const void *a, const void *b)
{
    uint64_t left = *(const uint64_t *)a;
    uint64_t right = *(const uint64_t *)b;

    return left < right ? -1 : left > right;
}

struct wal_ids {
    uint64_t *items;
    size_t count;
    size_t capacity;
    bool out_of_memory;
};

static bool wal_ids_on_name(void *context, const char *name)
{
    struct wal_ids *ids = context;
    uint64_t id;

    if (!wal_segment_name_parse(name, &id)) {
        return true;
    }
    if (ids->count == ids->capacity) {
        size_t capacity = ids->capacity == 0 ? 64 : 2 * ids->capacity;
        uint64_t *grown = realloc(ids->items, capacity * sizeof(*grown));
        if (grown == NULL) {
            ids->out_of_memory = true;
            return false;
        }
        ids->items = grown;
        ids->capacity = capacity;
    }
    ids->items[ids->count++] = id;
    return true;
}

/* Lists the ids of the segments in the directory, sorted. The caller frees `out->items`. */
static int wal_ids_list(struct wal *wal, struct wal_ids *out, char *message)
{
    struct wal_ids ids = {0};
    int rc = WAL_OK;
    int error = wal->files->dir_list(wal->files->context, wal->dir_fd, wal_ids_on_name, &ids);

    if (error != 0) {
        rc = wal_error(message, wal_open_error(-error), "%s: failed to list the directory: %s",
                       wal->options.dir, strerror(-error));
    } else if (ids.out_of_memory) {
        rc = wal_error(message, WAL_ENOMEM, "out of memory");
    }
    if (rc != WAL_OK) {
        free(ids.items);
        return rc;
    }
    if (ids.count > 0) {
        qsort(ids.items, ids.count, sizeof(*ids.items), wal_ids_compare);
    }
    *out = ids;
    return WAL_OK;
}

/* --- loading a segment --- */

static const uint8_t wal_zeros[WAL_ZERO_BYTES];

/* Reads the file into scan->bytes through a small buffer. Most of the last segment is usually
 * zeros, and blocks of zeros are not copied. scan->bytes comes from calloc, so the pages for those
 * blocks take no memory. */
static int wal_scan_read(struct wal_scan *scan)
{
    const struct wal_files *files = scan->wal->files;
    uint8_t part[WAL_ZERO_BYTES];
    uint64_t done = 0;

    scan->written = 0;
    while (done < scan->size) {
        const uint64_t left = scan->size - done;
        ssize_t got = files->pread(files->context, scan->fd, part,
                                   left < sizeof(part) ? (size_t)left : sizeof(part), done);
        if (got == -EINTR) {
            continue;
        }
        if (got < 0) {
            return wal_scan_errno(scan, (int)-got, "read");
        }
        if (got == 0) {
            return wal_scan_errno(scan, EIO, "read (unexpected end of file)");
        }
        if (memcmp(part, wal_zeros, (size_t)got) != 0) {
            memcpy(scan->bytes + done, part, (size_t)got);
            scan->written = done + (uint64_t)got;
        }
        done += (uint64_t)got;
    }
    return WAL_OK;
}

/* Opens the segment and reads all of it. The data may come from the page cache, and need not be on
 * the disk; see wal_scan_rewrite. */
static int wal_scan_load(struct wal_scan *scan, uint64_t id)
{
    const struct wal_files *files = scan->wal->files;

    wal_segment_name(id, scan->name);
    scan->fd = files->open(files->context, scan->wal->dir_fd, scan->name,
                           scan->wal->read_only ? WAL_FILE_READ : WAL_FILE_WRITE);
    if (scan->fd < 0) {
        return wal_scan_errno(scan, -scan->fd, "open");
    }
    int error = files->size(files->context, scan->fd, &scan->size);
    if (error != 0) {
        return wal_scan_errno(scan, -error, "stat");
    }
    if (scan->size > (uint64_t)WAL_SEGMENT_BYTES_MAX + WAL_WRITE_BYTES_MAX) {
        return wal_scan_corrupt(scan, 0, "the file exceeds the maximum segment size");
    }
    scan->bytes = calloc(1, scan->size == 0 ? 1 : scan->size);
    if (scan->bytes == NULL) {
        return wal_error(scan->message, WAL_ENOMEM,
                         "out of memory while reading a segment of %" PRIu64 " bytes", scan->size);
    }
    return wal_scan_read(scan);
}

static void wal_scan_unload(struct wal_scan *scan)
{
    free(scan->bytes);
    scan->bytes = NULL;
    if (scan->fd >= 0) {
        scan->wal->files->close(scan->wal->files->context, scan->fd);
        scan->fd = -1;
    }
}

/* --- applying records --- */

static int wal_indexes_push(struct wal_indexes *list, raft_index index)
{
    if (list->count == list->capacity) {
        size_t capacity = list->capacity == 0 ? 16 : 2 * list->capacity;
        raft_index *grown = realloc(list->items, capacity * sizeof(*grown));
        if (grown == NULL) {
            return WAL_ENOMEM;
        }
        list->items = grown;
        list->capacity = capacity;
    }
    list->items[list->count++] = index;
    return WAL_OK;
}

static int wal_scan_entry(struct wal_scan *scan, const struct wal_record *record, uint64_t at)
{
    struct wal *wal = scan->wal;
    struct wal_writer *writer = &wal->writer;
    struct wal_segment *segment = scan->segment;
    struct wal_position *grown;
    size_t capacity = 0;

    if (record->index != writer->next || record->index > wal_index_max) {
        return wal_scan_corrupt(scan, at, "an entry is out of order");
    }
    if (record->term < writer->last_term || record->term == 0 || record->term > wal_term_max ||
        record->entry_type == 0) {
        return wal_scan_corrupt(scan, at, "an entry has an invalid term or type");
    }
    if (wal_positions_grow(segment, 1, &grown, &capacity) != WAL_OK) {
        return wal_error(scan->message, WAL_ENOMEM, "out of memory for the log's index");
    }
    if (grown != NULL) {
        free(segment->positions);
        segment->positions = grown;
        segment->capacity = capacity;
    }
    if (wal_runs_reserve(wal, 1) != WAL_OK ||
        (record->entry_type == RAFT_ENTRY_CONFIGURATION &&
         wal_indexes_push(&wal->recovered_configurations, record->index) != WAL_OK)) {
        return wal_error(scan->message, WAL_ENOMEM, "out of memory for the log's index");
    }
    assert(segment->first + segment->count == record->index);
    segment->positions[segment->count++] = (struct wal_position){
        .offset_units = (uint32_t)(at / WAL_ALIGN_BYTES),
        .size = record->size,
    };
    wal_runs_push(wal, record->index, record->term);
    writer->next++;
    writer->last_term = record->term;
    return WAL_OK;
}

static int wal_scan_truncate(struct wal_scan *scan, const struct wal_record *record, uint64_t at)
{
    struct wal *wal = scan->wal;
    raft_index from = record->index;

    if (from == 0 || from > wal->writer.next || record->term > wal_term_max) {
        return wal_scan_corrupt(scan, at, "a truncation record points beyond the end of the log");
    }
    if (from > wal->first && wal_runs_term_at(wal, from - 1) != record->term) {
        return wal_scan_corrupt(scan, at, "a truncation record has the wrong term");
    }
    wal_segments_truncate(&wal->shared.segments, from);
    wal_runs_truncate(wal, from);
    /* A truncation record can refer to an index before the log's first entry, if older segments
     * were deleted after the record was written. */
    if (from <= wal->first) {
        wal->first = from;
        wal->prev_term = record->term;
    }
    struct wal_indexes *configurations = &wal->recovered_configurations;
    while (configurations->count > 0 && configurations->items[configurations->count - 1] >= from) {
        configurations->count--;
    }
    wal->writer.next = from;
    wal->writer.last_term = record->term;
    return WAL_OK;
}

/* Applies a reset record, which restarts the log after a snapshot. */
static int wal_scan_reset(struct wal_scan *scan, const struct wal_record *record, uint64_t at)
{
    struct wal *wal = scan->wal;

    if (record->index == 0 || record->index > wal_index_max || record->term == 0 ||
        record->term > wal_term_max) {
        return wal_scan_corrupt(scan, at, "a reset record has an invalid index or term");
    }
    wal_segments_reset(&wal->shared.segments, record->index + 1);
    wal->run_count = 0;
    wal->first = record->index + 1;
    wal->prev_term = record->term;
    wal->recovered_configurations.count = 0;
    wal->writer.next = record->index + 1;
    wal->writer.last_term = record->term;
    return WAL_OK;
}

/* Applies the records of a complete batch whose checksums have been verified. */
static int wal_scan_apply(struct wal_scan *scan, uint64_t from, uint64_t to)
{
    struct wal_writer *writer = &scan->wal->writer;
    int rc = WAL_OK;

    for (uint64_t at = from; at < to && rc == WAL_OK;) {
        struct wal_record record = wal_record_head(scan->bytes + at);
        record.batch = scan->batch;
        if (scan->wal->observer != NULL) {
            scan->wal->observer->on_record(scan->wal->observer->context, scan->header.id, at,
                                           &record, scan->bytes + at);
        }
        switch ((enum wal_record_type)record.type) {
        case WAL_RECORD_ENTRY:
            rc = wal_scan_entry(scan, &record, at);
            break;
        case WAL_RECORD_HARD_STATE:
            if (record.term < writer->term || record.term > wal_term_max) {
                rc = wal_scan_corrupt(scan, at, "the stored term decreases or is invalid");
            }
            writer->term = record.term;
            writer->vote = record.index;
            break;
        case WAL_RECORD_TRUNCATE:
            rc = wal_scan_truncate(scan, &record, at);
            break;
        case WAL_RECORD_RESET:
            rc = wal_scan_reset(scan, &record, at);
            break;
        case WAL_RECORD_COMMIT:
            if (record.index != writer->next - 1 || record.term != at - from) {
                rc = wal_scan_corrupt(scan, at, "a commit mark does not match its batch");
            }
            break;
        case WAL_RECORD_SEAL:
            assert(record.type != WAL_RECORD_SEAL); /* wal_scan_batch stops before a seal record. */
            break;
        }
        at += wal_record_span(record.size);
    }
    return rc;
}

/* Finds the end of the batch that starts at scan->end. The end is the offset after the batch's
 * commit record. Returns false if there is no complete batch, and sets scan->damage to the offset
 * where reading stopped. If the reason is the seal record that ends the segment, also sets
 * scan->sealed. */
static bool wal_scan_batch(struct wal_scan *scan, uint64_t *end)
{
    uint64_t at = scan->end;
    struct wal_record record;

    while (wal_record_decode(&scan->wal->crc32c, scan->header.salt, scan->bytes, scan->size, at,
                             &record) &&
           record.batch == scan->batch) {
        if (record.type == WAL_RECORD_SEAL) {
            scan->sealed = at == scan->end && record.index == scan->header.id + 1;
            break;
        }
        at += wal_record_span(record.size);
        if (record.type == WAL_RECORD_COMMIT) {
            *end = at;
            return true;
        }
    }
    scan->damage = at;
    return false;
}

/* Returns true if a valid record of a later batch follows the damage. Such a record proves that the
 * damaged batch was synced, because the writer starts a batch only after syncing the previous
 * one. */
static bool wal_scan_proof(const struct wal_scan *scan)
{
    struct wal_record record;

    for (uint64_t at = scan->end; at < scan->written && at + WAL_RECORD_BYTES <= scan->size;
         at += WAL_ALIGN_BYTES) {
        const uint8_t *bytes = scan->bytes + at;
        if (bytes[12] == 0 || wal_record_batch(bytes) <= scan->batch ||
            wal_record_head(bytes).size > WAL_PROOF_BYTES_MAX) {
            continue;
        }
        if (wal_record_decode(&scan->wal->crc32c, scan->header.salt, scan->bytes, scan->size, at,
                              &record)) {
            return true;
        }
    }
    return false;
}

/* --- segments --- */

static int wal_scan_header(struct wal_scan *scan, uint64_t id)
{
    struct wal *wal = scan->wal;
    struct wal_header header = {0};
    int rc = wal_header_decode(&wal->crc32c, scan->bytes, scan->size, &header);

    scan->header = header;
    if (rc == WAL_EFORMAT) {
        return wal_error(scan->message, rc,
                         "%s/%s: written in a newer format than version %d; run the newer version "
                         "of Proconsul that wrote it",
                         wal->options.dir, scan->name, WAL_FORMAT_VERSION);
    }
    if (rc != WAL_OK) {
        return wal_scan_corrupt(scan, 0, "the segment header is corrupt");
    }
    if (scan->header.id != id) {
        return wal_scan_corrupt(scan, 16,
                                "the id in the segment header does not match the file name");
    }
    if (scan->size > scan->header.bytes) {
        return wal_scan_corrupt(scan, scan->header.bytes,
                                "the file is longer than the segment header specifies");
    }
    /* A segment gets its name only after its size has been synced, so no crash leaves a short
     * file. The missing part may have held acknowledged entries. */
    if (scan->size < scan->header.bytes) {
        return wal_scan_corrupt(scan, scan->size,
                                "the file is shorter than the segment header specifies");
    }
    if (scan->header.next > wal_index_max || scan->header.prev_term > wal_term_max ||
        scan->header.term > wal_term_max) {
        return wal_scan_corrupt(scan, 32, "the segment header has an invalid index or term");
    }
    return WAL_OK;
}

/* Initializes the state from the first segment's header. For later segments, checks that the header
 * matches the state at the end of the previous segment. */
static int wal_scan_join(struct wal_scan *scan, bool first, const struct wal_scan *before)
{
    struct wal *wal = scan->wal;
    struct wal_writer *writer = &wal->writer;
    const struct wal_header *header = &scan->header;

    if (first) {
        wal->first = header->next;
        wal->prev_term = header->prev_term;
        writer->next = header->next;
        writer->last_term = header->prev_term;
        writer->term = header->term;
        writer->vote = header->vote;
        return WAL_OK;
    }
    if (header->prev_end != before->end || header->next != writer->next ||
        header->prev_term != writer->last_term || header->term != writer->term ||
        header->vote != writer->vote) {
        return wal_scan_corrupt(before, before->damage,
                                "the end of the segment does not match the next segment's header");
    }
    return WAL_OK;
}

/* Applies all complete batches of the segment. */
static int wal_scan_batches(struct wal_scan *scan)
{
    uint64_t end;
    uint64_t last_sync = WAL_FIRST_OFFSET;

    scan->end = WAL_FIRST_OFFSET;
    scan->proven = WAL_FIRST_OFFSET;
    scan->batch = 1;
    scan->batches = 0;
    scan->sealed = false;
    while (wal_scan_batch(scan, &end)) {
        int rc = wal_scan_apply(scan, scan->end, end);
        if (rc != WAL_OK) {
            return rc;
        }
        scan->proven = last_sync;
        /* Advance the expected batch number, unless this batch consists of only a commit record.
         * The writer appends such an empty batch when it is idle, and gives the next batch the same
         * number (wal_writer_mark). */
        if (end - scan->end > WAL_RECORD_BYTES) {
            scan->batch++;
            last_sync = end;
        }
        scan->end = end;
        scan->batches++;
    }
    return WAL_OK;
}

/* Zeroes the segment after its last complete batch, so that remnants of a torn batch can never be
 * mistaken for part of a later one. */
static int wal_scan_cut(struct wal_scan *scan)
{
    const struct wal_files *files = scan->wal->files;
    bool changed = false;
    int error = 0;

    for (uint64_t at = scan->end; at < scan->written && error == 0; at += WAL_ZERO_BYTES) {
        uint64_t left = scan->size - at;
        size_t size = left < WAL_ZERO_BYTES ? (size_t)left : WAL_ZERO_BYTES;
        if (memcmp(scan->bytes + at, wal_zeros, size) == 0) {
            continue;
        }
        for (size_t i = size; i-- > 0;) {
            if (scan->bytes[at + i] != 0) {
                scan->wal->cut_bytes = at + i + 1 - scan->end;
                break;
            }
        }
        memset(scan->bytes + at, 0, size);
        struct iovec iov = {.iov_base = scan->bytes + at, .iov_len = size};
        error = wal_write_all(files, scan->fd, &iov, 1, at);
        changed = true;
    }
    if (error == 0 && changed) {
        error = files->fdatasync(files->context, scan->fd);
    }
    return error == 0 ? WAL_OK : wal_scan_errno(scan, -error, "discard an incomplete write");
}

/* Writes the last batch and the zeros after it again, and syncs them. The previous process may have
 * been killed before its sync, or that sync may have failed. Linux then keeps the data readable but
 * never writes it, and later syncs succeed.
 *
 * Dropping the cached pages is no remedy. That call is only advisory, and ext4 may be unable to
 * read preallocated blocks whose first write has failed, until they are written again. */
static int wal_scan_rewrite(struct wal_scan *scan)
{
    const struct wal_files *files = scan->wal->files;
    uint64_t end = scan->end + WAL_AHEAD_BYTES;

    if (end > scan->size) {
        end = scan->size;
    }
    assert(scan->proven < end);
    struct iovec iov = {.iov_base = scan->bytes + scan->proven,
                        .iov_len = (size_t)(end - scan->proven)};
    int error = wal_write_all(files, scan->fd, &iov, 1, scan->proven);
    if (error == 0) {
        error = files->fdatasync(files->context, scan->fd);
    }
    if (error != 0) {
        return wal_scan_errno(scan, -error, "write the last batch again");
    }
    return WAL_OK;
}

/* Prepares the last segment for appending and passes its file descriptor to the writer. */
static int wal_scan_resume(struct wal_scan *scan)
{
    struct wal_writer *writer = &scan->wal->writer;

    if (scan->sealed) {
        return wal_error(scan->message, WAL_ECORRUPT,
                         "%s/%s: offset %" PRIu64
                         ": the segment is sealed, but the next segment %016" PRIx64
                         ".wal is missing",
                         scan->wal->options.dir, scan->name, scan->end, scan->header.id + 1);
    }
    if (wal_scan_proof(scan)) {
        return wal_scan_corrupt(scan, scan->damage, "corrupt record before the end of the log");
    }
    if (scan->end <
        wal_synced_decode(&scan->wal->crc32c, scan->header.salt, scan->bytes + WAL_SYNCED_OFFSET)) {
        return wal_scan_corrupt(scan, scan->damage, "records that were synced are missing");
    }
    int rc = wal_scan_cut(scan);
    if (rc == WAL_OK) {
        rc = wal_scan_rewrite(scan);
    }
    if (rc != WAL_OK) {
        return rc;
    }
    writer->segment = scan->segment;
    writer->fd = scan->fd;
    writer->end = scan->end;
    writer->batch = scan->batch;
    writer->mark_due = scan->batches > 0;
    scan->fd = -1;
    return WAL_OK;
}

/* Handles a segment, `before`, that lacks the seal record which should end it, although the next
 * segment, `scan`, exists. If `scan` is still empty, the process stopped while switching segments,
 * and this function writes the missing seal. Otherwise the log is corrupt. */
static int wal_scan_seal_before(struct wal_scan *scan, struct wal_scan *before)
{
    if (scan->batches > 0 || scan->sealed || wal_scan_proof(scan)) {
        return wal_scan_corrupt(
            before, before->damage,
            "corrupt record before the end of the log (the seal record is missing)");
    }
    int rc = wal_scan_cut(before);
    if (rc == WAL_OK) {
        rc = wal_writer_seal(scan->wal, before->fd, before->segment, before->end, before->batch,
                             scan->message);
    }
    /* wal_scan_cut may have discarded a partly written seal record. That record holds no entries,
     * so do not report the bytes as a discarded write. */
    before->wal->cut_bytes = 0;
    return rc;
}

/* Reads one segment. `position` is its place in the list of `count` segments. `before` is the
 * previous segment, which is still loaded. */
static int wal_scan_segment(struct wal_scan *scan, struct wal_scan *before, uint64_t id,
                            size_t position, size_t count)
{
    bool last = position + 1 == count;
    int rc = wal_scan_load(scan, id);

    if (rc == WAL_OK) {
        rc = wal_scan_header(scan, id);
    }
    if (rc == WAL_OK) {
        rc = wal_scan_join(scan, position == 0, before);
    }
    if (rc != WAL_OK) {
        return rc;
    }
    scan->segment = wal_segment_new(&scan->header);
    if (scan->segment == NULL ||
        wal_segments_add(&scan->wal->shared.segments, scan->segment) != WAL_OK) {
        wal_segment_free(scan->segment);
        return wal_error(scan->message, WAL_ENOMEM, "out of memory for the list of segments");
    }
    if (scan->wal->observer != NULL) {
        scan->wal->observer->on_segment(scan->wal->observer->context, scan->name, &scan->header);
    }
    rc = wal_scan_batches(scan);
    if (rc != WAL_OK) {
        return rc;
    }
    if (scan->end + WAL_RECORD_BYTES > scan->header.bytes) {
        return wal_scan_corrupt(scan, scan->end,
                                "the segment has no space left for its seal record");
    }
    atomic_fetch_add(&scan->wal->shared.disk_bytes, scan->header.bytes);
    if (position > 0 && !before->sealed) {
        rc = wal_scan_seal_before(scan, before);
    } else if (position > 0 && last && scan->batches == 0) {
        /* No batch proves that the seal has been synced; see wal_scan_rewrite. */
        rc = wal_writer_seal(scan->wal, before->fd, before->segment, before->end, before->batch,
                             scan->message);
    }
    if (rc == WAL_OK && !last && !scan->sealed && position + 2 < count) {
        rc = wal_scan_corrupt(scan, scan->damage, "corrupt record before the end of the log");
    }
    if (rc == WAL_OK && last) {
        rc = wal_scan_resume(scan);
    }
    return rc;
}

static int wal_recover_segments(struct wal *wal, const uint64_t *ids, size_t count, char *message)
{
    struct wal_scan scans[2];
    int rc = WAL_OK;

    for (size_t i = 0; i < 2; i++) {
        scans[i] = (struct wal_scan){.wal = wal, .message = message, .fd = -1};
    }
    for (size_t i = 0; i < count && rc == WAL_OK; i++) {
        struct wal_scan *scan = &scans[i % 2];
        struct wal_scan *before = &scans[(i + 1) % 2];
        wal_scan_unload(scan);
        if (i > 0 && ids[i] != ids[i - 1] + 1) {
            rc = wal_error(message, WAL_ECORRUPT,
                           "%s/%s: offset %" PRIu64 ": the next segment %016" PRIx64
                           ".wal is missing, although %016" PRIx64 ".wal exists",
                           wal->options.dir, before->name, before->end, ids[i - 1] + 1, ids[i]);
        } else {
            rc = wal_scan_segment(scan, before, ids[i], i, count);
        }
    }
    for (size_t i = 0; i < 2; i++) {
        wal_scan_unload(&scans[i]);
    }
    return rc;
}

/* Syncs the log's directory, because a killed process may have given a new segment its name without
 * syncing. The name must be durable before recovery writes the seal record that ends the previous
 * segment and points to the new one. It must also be durable before the new segment's entries count
 * as durable. */
static int wal_recover_names(struct wal *wal, char *message)
{
    const int error = wal->read_only ? 0 : wal->files->dir_sync(wal->files->context, wal->dir_fd);

    return error == 0 ? WAL_OK
                      : wal_error(message, WAL_EIO, "%s: failed to sync the directory: %s",
                                  wal->options.dir, strerror(-error));
}

int wal_recover(struct wal *wal, char *message)
{
    struct wal_ids ids = {0};
    int error = 0;

    int rc = wal_ids_list(wal, &ids, message);
    if (rc != WAL_OK) {
        return rc;
    }
    if (ids.count == 0 && wal->read_only) {
        rc = wal_error(message, WAL_ENOTFOUND, "%s: no log segments found", wal->options.dir);
    } else if (ids.count == 0) {
        rc = wal_writer_roll(wal, 0, message, &error);
    } else {
        rc = wal_recover_names(wal, message);
        if (rc == WAL_OK) {
            rc = wal_recover_segments(wal, ids.items, ids.count, message);
        }
    }
    free(ids.items);
    if (rc != WAL_OK) {
        return rc;
    }
    wal->last = wal->writer.next - 1;
    assert(wal->first <= wal->last + 1);
    assert(wal->shared.segments.items[0]->first == wal->first);
    return WAL_OK;
}
