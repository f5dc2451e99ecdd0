/* Unpacks and verifies a snapshot archive, and reads its records. */

#include "server/state/snapshot/archive_internal.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <zlib.h>

#include <jansson.h>
#include <sys/mman.h>

#include "server/base/json.h"
#include "server/state/commands/validate.h"
#include "server/state/snapshot/sha256.h"

enum archive_member { MEMBER_NONE, MEMBER_META, MEMBER_STATE, MEMBER_SUMS };

struct archive {
    struct archive_scratch scratch;
    struct snapshot_reader reader;
    bool reader_open;
    uint64_t record_count;

    struct buffer repaired; /* the current record without its invalid fields */
    struct buffer report;   /* one line for each of the first invalid records */
    uint64_t invalid_count;
    struct archive_acls acls;
    struct restore_site site;
    struct buffer agent_cas; /* the last valid record with the key AGENT_CA_KEY */
    /* If state.bin is in Consul's format, the following fields are used instead of `reader`. */
    struct archive_import *import;
    char *mapped; /* state.bin mapped into memory; NULL if it is in Proconsul's format */
    /* the part of `mapped` that has not yet been translated from Consul's format */
    struct reader rest;
    struct buffer chunk;   /* the records most recently translated from Consul's format */
    struct reader records; /* the unread part of `chunk` */
    /* The remaining fields are used while the archive is being unpacked. */
    int fd;
    uint64_t state_bytes_max;
    uint64_t state_bytes;
    struct sha256 state_sha256;
    struct buffer meta;
    struct buffer sums;
    bool seen[MEMBER_SUMS + 1];
    enum archive_member member;
    uint64_t left;       /* unread bytes of the current tar member */
    size_t padding_left; /* unread padding bytes after the current member */
    bool ended;
    uint64_t tail_bytes; /* bytes seen after the tar end marker */
    size_t header_bytes; /* bytes collected in `header` so far */
    uint8_t header[TAR_BLOCK_BYTES];
    struct errmsg *err;
};

static int archive_bad(struct errmsg *err, const char *what)
{
    return errmsg_set(err, SNAPSHOT_ECORRUPT, "failed to read snapshot file: %s", what);
}

static bool tar_number(const uint8_t *at, size_t size, uint64_t *out)
{
    uint64_t value = 0;
    size_t i = 0;

    if (at[0] == 0x80) {
        for (i = 1; i < size; i++) {
            if (value >> 56 != 0) {
                return false;
            }
            value = value << 8 | at[i];
        }
        *out = value;
        return true;
    }
    while (i < size && at[i] == ' ') {
        i++;
    }
    for (; i < size && at[i] >= '0' && at[i] <= '7'; i++) {
        value = value << 3 | (uint64_t)(at[i] - '0');
    }
    *out = value;
    return i == size || at[i] == ' ' || at[i] == '\0';
}

static bool tar_checksum_right(const uint8_t *header)
{
    uint64_t expected;
    unsigned sum = 0;

    for (size_t i = 0; i < TAR_BLOCK_BYTES; i++) {
        const bool in_sum =
            i >= TAR_CHECKSUM_OFFSET && i < TAR_CHECKSUM_OFFSET + TAR_CHECKSUM_BYTES;
        sum += in_sum ? ' ' : header[i];
    }
    return tar_number(header + TAR_CHECKSUM_OFFSET, TAR_CHECKSUM_BYTES, &expected) &&
           expected == sum;
}

/* Parses the collected tar header and prepares to receive the member's content. */
static int archive_member_begin(struct archive *archive)
{
    static const char *const names[] = {
        [MEMBER_META] = "meta.json", [MEMBER_STATE] = "state.bin", [MEMBER_SUMS] = "SHA256SUMS"};
    static const uint8_t zeros[TAR_BLOCK_BYTES];
    const uint8_t *header = archive->header;
    char name[TAR_NAME_BYTES + 1] = "";
    uint64_t limit[] = {0, ARCHIVE_META_BYTES_MAX, archive->state_bytes_max,
                        ARCHIVE_SUMS_BYTES_MAX};

    archive->header_bytes = 0;
    if (memcmp(header, zeros, sizeof(zeros)) == 0) {
        archive->ended = true;
        return SNAPSHOT_OK;
    }
    if (!tar_checksum_right(header) ||
        !tar_number(header + TAR_SIZE_OFFSET, TAR_SIZE_BYTES, &archive->left)) {
        return archive_bad(archive->err, "archive/tar: invalid tar header");
    }
    memcpy(name, header, TAR_NAME_BYTES);
    for (char *at = name; *at != '\0';
         at++) { /* The name is untrusted and may appear in an error message, so sanitize it. */
        *at = *at < ' ' || *at == '"' || *at > '~' ? '?' : *at;
    }
    archive->member = MEMBER_NONE;
    for (enum archive_member m = MEMBER_META; m <= MEMBER_SUMS; m++) {
        if (strcmp(name, names[m]) == 0) {
            archive->member = m;
        }
    }
    if (archive->member == MEMBER_NONE ||
        (header[TAR_TYPE_OFFSET] != '0' && header[TAR_TYPE_OFFSET] != '\0') ||
        archive->seen[archive->member]) {
        return errmsg_set(archive->err, SNAPSHOT_ECORRUPT,
                          "failed to read snapshot file: unexpected file \"%s\" in snapshot", name);
    }
    if (archive->left > limit[archive->member]) {
        return errmsg_set(archive->err, SNAPSHOT_ECORRUPT,
                          "failed to read snapshot file: %s is too large: %" PRIu64
                          " bytes, the limit is %" PRIu64 " bytes%s",
                          name, archive->left, limit[archive->member],
                          archive->member == MEMBER_STATE
                              ? "; free disk space or raise limits.state_max_size, or for a "
                                "command's own check, set TMPDIR"
                              : "");
    }
    archive->seen[archive->member] = true;
    archive->padding_left =
        (size_t)((TAR_BLOCK_BYTES - archive->left % TAR_BLOCK_BYTES) % TAR_BLOCK_BYTES);
    return SNAPSHOT_OK;
}

static int archive_member_bytes(struct archive *archive, const uint8_t *data, size_t size)
{
    if (archive->member == MEMBER_STATE) {
        const int error =
            snapshot_write_all(&wal_files_default, archive->fd, data, size, archive->state_bytes);

        if (error != 0) {
            errno = -error;
            return errmsg_set_errno(archive->err, archive_code(-error),
                                    "cannot unpack the snapshot");
        }
        sha256_add(&archive->state_sha256, data, size);
        archive->state_bytes += size;
        return SNAPSHOT_OK;
    }
    struct buffer *to = archive->member == MEMBER_META ? &archive->meta : &archive->sums;

    buffer_append(to, data, size);
    return to->failed ? errmsg_set(archive->err, SNAPSHOT_ENOMEM, "out of memory") : SNAPSHOT_OK;
}

/* Feeds decompressed bytes to the tar parser. Like Go, the parser ignores data after the end
 * marker. The amount of such data is limited, because a small archive could otherwise expand to
 * hundreds of gigabytes. */
static int archive_take(struct archive *archive, const uint8_t *data, size_t size)
{
    int rc = SNAPSHOT_OK;

    while (rc == SNAPSHOT_OK && size > 0 && !archive->ended) {
        size_t part;

        if (archive->left > 0) {
            part = archive->left < size ? (size_t)archive->left : size;
            rc = archive_member_bytes(archive, data, part);
            archive->left -= part;
        } else if (archive->padding_left > 0) {
            part = archive->padding_left < size ? archive->padding_left : size;
            archive->padding_left -= part;
        } else {
            part = TAR_BLOCK_BYTES - archive->header_bytes;
            part = part < size ? part : size;
            memcpy(archive->header + archive->header_bytes, data, part);
            archive->header_bytes += part;
            if (archive->header_bytes == TAR_BLOCK_BYTES) {
                rc = archive_member_begin(archive);
            }
        }
        data += part;
        size -= part;
    }
    if (archive->ended) {
        archive->tail_bytes += size;
        if (rc == SNAPSHOT_OK && archive->tail_bytes > ARCHIVE_TAIL_BYTES_MAX) {
            return archive_bad(archive->err, "too much data after the end of the archive");
        }
    }
    return rc;
}

/* The compressed file, which is read in chunks. */
struct archive_input {
    int fd;
    uint64_t offset;
    bool ended;
    uint8_t bytes[ARCHIVE_CHUNK_BYTES];
};

static int input_fill(struct archive *archive, struct archive_input *input, z_stream *stream)
{
    const ssize_t got = pread(input->fd, input->bytes, sizeof(input->bytes), (off_t)input->offset);

    if (got < 0) {
        return errmsg_set_errno(archive->err, SNAPSHOT_EIO, "cannot read the snapshot");
    }
    input->offset += (uint64_t)got;
    input->ended = got == 0;
    stream->next_in = input->bytes;
    stream->avail_in = (uInt)got;
    return SNAPSHOT_OK;
}

static int archive_inflate(struct archive *archive, struct archive_input *input, z_stream *stream,
                           uint8_t *chunk)
{
    int status = Z_OK;

    while (status != Z_STREAM_END) {
        if (stream->avail_in == 0 && !input->ended &&
            input_fill(archive, input, stream) != SNAPSHOT_OK) {
            return SNAPSHOT_EIO;
        }
        stream->next_out = chunk;
        stream->avail_out = ARCHIVE_CHUNK_BYTES;
        status = inflate(stream, Z_NO_FLUSH);
        if (status != Z_OK && status != Z_STREAM_END && status != Z_BUF_ERROR) {
            return errmsg_set(archive->err, SNAPSHOT_ECORRUPT, "failed to decompress snapshot: %s",
                              stream->total_out == 0 ? "gzip: invalid header"
                              : stream->msg != NULL  ? stream->msg
                                                     : "flate: corrupt input");
        }
        const size_t made = ARCHIVE_CHUNK_BYTES - stream->avail_out;
        const int rc = archive_take(archive, chunk, made);

        if (rc != SNAPSHOT_OK) {
            return rc;
        }
        if (made == 0 && status != Z_STREAM_END && input->ended) {
            return stream->total_out == 0
                       ? errmsg_set(archive->err, SNAPSHOT_ECORRUPT,
                                    "failed to decompress snapshot: unexpected EOF")
                       : archive_bad(archive->err, "failed to read snapshot: unexpected EOF");
        }
    }
    if (!archive->ended && (archive->left > 0 || archive->header_bytes > 0)) {
        return archive_bad(archive->err, "failed to read snapshot: unexpected EOF");
    }
    return SNAPSHOT_OK;
}

static int archive_unpack(struct archive *archive, int from)
{
    struct archive_input *input = malloc(sizeof(*input));
    uint8_t *chunk = malloc(ARCHIVE_CHUNK_BYTES);
    z_stream stream = {0};
    int rc = SNAPSHOT_ENOMEM;

    if (input == NULL || chunk == NULL || inflateInit2(&stream, GZIP_WINDOW_BITS) != Z_OK) {
        (void)errmsg_set(archive->err, rc, "out of memory");
        goto free_memory;
    }
    input->fd = from;
    input->offset = 0;
    rc = input_fill(archive, input, &stream);
    if (rc == SNAPSHOT_OK && input->ended) {
        rc = errmsg_set(archive->err, SNAPSHOT_ECORRUPT, "failed to decompress snapshot: EOF");
    }
    if (rc == SNAPSHOT_OK) {
        rc = archive_inflate(archive, input, &stream, chunk);
    }
    (void)inflateEnd(&stream); /* This fails only for an uninitialized stream. */
free_memory:
    free(input);
    free(chunk);
    return rc;
}

/* Checks that SHA256SUMS lists the file `name` with the checksum `sum`. */
static int archive_check_sum(struct archive *archive, const char *name, const char *sum)
{
    char line[2 * SHA256_TEXT_BYTES];

    (void)snprintf(line, sizeof(line), "%s  %s\n", sum, name);
    const struct slice sums = buffer_slice(&archive->sums);

    if (sums.size > 0 && memmem(sums.data, sums.size, line, strlen(line)) != NULL) {
        return SNAPSHOT_OK;
    }
    const bool listed = sums.size > 0 && memmem(sums.data, sums.size, name, strlen(name)) != NULL;

    return errmsg_set(archive->err, SNAPSHOT_ECORRUPT,
                      "failed to read snapshot file: failed checking integrity of snapshot: %s "
                      "\"%s\"",
                      listed ? "hash check failed for" : "list missing hash for", name);
}

static int archive_check_sums(struct archive *archive)
{
    char sum[SHA256_TEXT_BYTES + 1];

    for (enum archive_member m = MEMBER_META; m <= MEMBER_STATE; m++) {
        if (!archive->seen[m]) {
            return errmsg_set(archive->err, SNAPSHOT_ECORRUPT,
                              "failed to read snapshot file: failed checking integrity of "
                              "snapshot: file missing for \"%s\"",
                              m == MEMBER_META ? "meta.json" : "state.bin");
        }
    }
    int rc = archive_sum_meta(&archive->meta, sum, archive->err);
    if (rc == SNAPSHOT_OK) {
        rc = archive_check_sum(archive, "meta.json", sum);
    }
    if (rc == SNAPSHOT_OK && sha256_end(&archive->state_sha256, sum) != 0) {
        rc = errmsg_set(archive->err, SNAPSHOT_ENOMEM, "cannot compute SHA-256");
    }
    return rc == SNAPSHOT_OK ? archive_check_sum(archive, "state.bin", sum) : rc;
}

static int archive_check_meta(struct archive *archive)
{
    json_error_t error;
    json_t *root = json_loadb(archive->meta.data, archive->meta.size, 0, &error);

    if (root == NULL || !json_is_object(root)) {
        json_decref(root);
        return archive_bad(archive->err,
                           "failed to decode snapshot metadata: meta.json is not a JSON object");
    }
    /* If state.bin is in Proconsul's format, the values in its own header replace these later.
     * Consul's format can be read whatever the level is. */
    archive->reader.meta.index = (uint64_t)json_integer_value(json_object_get(root, "Index"));
    archive->reader.meta.term = (uint64_t)json_integer_value(json_object_get(root, "Term"));
    archive->reader.meta.bytes = archive->state_bytes;
    archive->reader.meta.written_by =
        written_by_other(json_get_slice(root, "ProconsulVersion"),
                         (uint8_t)json_integer_value(json_object_get(root, "FeatureLevel")));
    archive->acls.restrictions =
        (uint8_t)json_integer_value(json_object_get(root, "ACLRestrictions"));
    json_decref(root);
    return SNAPSHOT_OK;
}

static int archive_open_state(struct archive *archive)
{
    char magic[8];

    if (pread(archive->fd, magic, sizeof(magic), 0) == (ssize_t)sizeof(magic) &&
        memcmp(magic, "PCSNAPSH", sizeof(magic)) == 0) {
        const int rc = snapshot_reader_open(&archive->reader, archive->scratch.dir, "state.bin",
                                            NULL, archive->err);

        archive->reader_open = rc == SNAPSHOT_OK;
        if (rc == SNAPSHOT_ELEVEL) { /* The reader's message names a temporary file. */
            return written_by_check(&archive->reader.meta.written_by, "the snapshot", rc,
                                    archive->err);
        }
        return rc;
    }
    if (archive->import == NULL || archive->state_bytes == 0) {
        return archive_bad(archive->err, "state.bin is not in Proconsul's format");
    }
    void *mapped = mmap(NULL, archive->state_bytes, PROT_READ, MAP_PRIVATE, archive->fd, 0);

    if (mapped == MAP_FAILED) {
        return errmsg_set_errno(archive->err, SNAPSHOT_ENOMEM, "cannot map state.bin");
    }
    archive->mapped = mapped;
    archive->rest = reader_from(slice_from(mapped, archive->state_bytes));
    archive->import->origin.index = archive->reader.meta.index;
    return SNAPSHOT_OK;
}

/* Points `*value` to a copy of the record without its invalid fields, if it has any, and returns
 * true with the reason in `fault`. The caller must check archive->repaired.failed. */
static bool archive_repair(struct archive *archive, enum store_table table, struct slice *value,
                           struct errmsg *fault)
{
    if (validate_restored(table, *value, &archive->repaired, fault) == 0) {
        return false;
    }
    *value = buffer_slice(&archive->repaired);
    return true;
}

/* Reads every record of state.bin, checks it, and counts it. */
static int archive_check_state(struct archive *archive)
{
    enum store_table table = STORE_META;
    struct slice key = SLICE_EMPTY, value = SLICE_EMPTY;
    int rc = archive_open_state(archive);

    while (rc == SNAPSHOT_OK &&
           (rc = archive_record(archive, &table, &key, &value, archive->err)) == SNAPSHOT_OK) {
        restore_site_add(&archive->site, table, key, value);
        if (table == STORE_SETTING && slice_equal(key, AGENT_CA_KEY) &&
            agent_cas_decode(value, &(struct agent_cas){0})) {
            buffer_clear(&archive->agent_cas);
            buffer_append_slice(&archive->agent_cas, value);
        }
        if (archive->agent_cas.failed) {
            return errmsg_set(archive->err, SNAPSHOT_ENOMEM, "out of memory");
        }
        if (!restore_takes(table)) {
            continue;
        }
        if (!restore_record_valid(table, key, value)) {
            return errmsg_set(archive->err, SNAPSHOT_ECORRUPT,
                              "failed to read snapshot file: a record of table %d is malformed",
                              (int)table);
        }
        struct errmsg fault;

        if (archive_repair(archive, table, &value, &fault) &&
            archive->invalid_count++ < ARCHIVE_REPORT_LINES_MAX) {
            buffer_printf(&archive->report, "Restored without its invalid fields: %s\n",
                          fault.text);
        }
        if (archive->repaired.failed) {
            return errmsg_set(archive->err, SNAPSHOT_ENOMEM, "out of memory");
        }
        if (table == STORE_ACL) {
            acl_summary_add(&archive->acls.records, key, value);
        }
        archive->record_count++;
    }
    if (rc == SNAPSHOT_ENOTFOUND && archive->reader_open) {
        snapshot_reader_rewind(&archive->reader);
    }
    if (archive->mapped != NULL && archive->import->origin.has_autopilot) {
        archive->site.min_quorum = archive->import->origin.autopilot.min_quorum;
    }
    archive->rest.at = archive->mapped;
    return rc == SNAPSHOT_ENOTFOUND ? SNAPSHOT_OK : rc;
}

static int archive_fill(struct archive *archive, int from)
{
    int rc = archive_unpack(archive, from);

    if (rc == SNAPSHOT_OK) {
        rc = archive_check_sums(archive);
    }
    if (rc == SNAPSHOT_OK) {
        rc = archive_check_meta(archive);
    }
    return rc == SNAPSHOT_OK ? archive_check_state(archive) : rc;
}

int archive_open(int from, const char *directory, uint64_t state_bytes_max,
                 struct archive_import *import, struct archive **out, struct errmsg *err)
{
    struct archive *archive = calloc(1, sizeof(*archive));

    if (archive == NULL) {
        return errmsg_set(err, SNAPSHOT_ENOMEM, "out of memory");
    }
    archive->err = err;
    archive->fd = -1;
    archive->import = import;
    archive->state_bytes_max = state_bytes_max;
    sha256_begin(&archive->state_sha256);
    int rc = archive_scratch_open(&archive->scratch, directory, err);
    if (rc == SNAPSHOT_OK) {
        assert(archive->scratch.dir != NULL);
        archive->fd = openat(archive->scratch.dir->fd, "state.bin",
                             O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
        rc = archive->fd >= 0
                 ? archive_fill(archive, from)
                 : errmsg_set_errno(err, archive_code(errno), "cannot create a file in %s",
                                    archive->scratch.path);
    }
    archive_scratch_remove_names(&archive->scratch);
    archive->err = NULL;
    archive->reader.err = NULL;
    if (rc != SNAPSHOT_OK) {
        archive_free(archive);
        return archive_say_full(rc, directory, err);
    }
    *out = archive;
    return SNAPSHOT_OK;
}

const struct archive_acls *archive_acls(const struct archive *archive)
{
    return &archive->acls;
}

const struct restore_site *archive_site(const struct archive *archive)
{
    return &archive->site;
}

uint64_t archive_record_count(const struct archive *archive)
{
    return archive->record_count;
}

void archive_report(const struct archive *archive, struct buffer *out)
{
    buffer_append_slice(out, buffer_slice(&archive->report));
    if (archive->invalid_count > ARCHIVE_REPORT_LINES_MAX) {
        buffer_printf(out, "Restored without their invalid fields: %llu more records\n",
                      (unsigned long long)archive->invalid_count - ARCHIVE_REPORT_LINES_MAX);
    }
}

struct slice archive_agent_cas(const struct archive *archive)
{
    return buffer_slice(&archive->agent_cas);
}

struct slice archive_description(const struct archive *archive)
{
    return buffer_slice(&archive->meta);
}

const struct snapshot_meta *archive_meta(const struct archive *archive)
{
    return &archive->reader.meta;
}

int archive_next(struct archive *archive, struct buffer *out, size_t bytes_max, struct errmsg *err)
{
    const size_t before = out->size;
    enum store_table table = STORE_META;
    struct slice key = SLICE_EMPTY, value = SLICE_EMPTY;
    int rc = SNAPSHOT_OK;

    while (out->size - before < bytes_max &&
           (rc = archive_record(archive, &table, &key, &value, err)) == SNAPSHOT_OK) {
        if (restore_takes(table)) {
            struct errmsg reported;

            (void)archive_repair(archive, table, &value, &reported);
            restore_record_put_compact(out, table, key, value);
            out->failed |= archive->repaired.failed;
        }
    }
    if (out->failed) {
        return errmsg_set(err, SNAPSHOT_ENOMEM, "out of memory");
    }
    return rc == SNAPSHOT_ENOTFOUND && out->size > before ? SNAPSHOT_OK : rc;
}

static int archive_translate(struct archive *archive, enum store_table *table, struct slice *key,
                             struct slice *value, struct errmsg *err)
{
    struct errmsg cause = {"out of memory"};

    while (reader_done(&archive->records)) {
        if (reader_done(&archive->rest)) {
            return SNAPSHOT_ENOTFOUND;
        }
        buffer_clear(&archive->chunk);
        if (!archive->import->next(archive->import, &archive->rest,
                                   archive->rest.at == archive->mapped, &archive->chunk, &cause) ||
            archive->chunk.failed) {
            return archive_bad(err, cause.text);
        }
        archive->records = reader_from(buffer_slice(&archive->chunk));
    }
    const struct slice staged = reader_string(&archive->records);

    *table = (enum store_table)staged.data[0];
    *key = slice_from(staged.data + 1, staged.size - 1);
    *value = reader_string(&archive->records);
    return SNAPSHOT_OK;
}

int archive_record(struct archive *archive, enum store_table *table, struct slice *key,
                   struct slice *value, struct errmsg *err)
{
    if (archive->mapped != NULL) {
        return archive_translate(archive, table, key, value, err);
    }
    archive->reader.err = err;
    const int rc = snapshot_reader_next(&archive->reader, table, key, value);

    archive->reader.err = NULL;
    return rc;
}

void archive_free(struct archive *archive)
{
    if (archive == NULL) {
        return;
    }
    if (archive->reader_open) {
        snapshot_reader_close(&archive->reader);
    }
    if (archive->fd >= 0) {
        (void)close(archive->fd); /* The file is temporary, so an error loses nothing. */
    }
    if (archive->mapped != NULL) {
        (void)munmap(archive->mapped, archive->state_bytes); /* This cannot fail. */
    }
    buffer_deinit(&archive->chunk);
    buffer_deinit(&archive->repaired);
    buffer_deinit(&archive->report);
    buffer_deinit(&archive->agent_cas);
    archive_scratch_close(&archive->scratch);
    sha256_free(&archive->state_sha256);
    buffer_deinit(&archive->meta);
    buffer_deinit(&archive->sums);
    free(archive);
}
