/* Writes and reads snapshot archives, the gzipped tar files that operators save and restore. */

#include "server/snapshot/archive.h"

#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>
#include <zlib.h>

#include <jansson.h>
#include <sys/mman.h>

#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/snapshot/sha256.h"
#include "server/snapshot/snapshot_internal.h"
#include "server/state/journal.h"
#include "server/state/validate.h"

enum {
    TAR_BLOCK_BYTES = 512,
    TAR_NAME_BYTES = 100,
    TAR_SIZE_OFFSET = 124,
    TAR_SIZE_BYTES = 12,
    TAR_CHECKSUM_OFFSET = 148,
    TAR_CHECKSUM_BYTES = 8,
    TAR_TYPE_OFFSET = 156,
    ARCHIVE_PIECE_BYTES = 64 * 1024,
    ARCHIVE_TAIL_BYTES_MAX = 1024 * 1024, /* unpacked bytes allowed after the tar end marker */
    ARCHIVE_PATH_BYTES_MAX = 4096,        /* buffer size for the path of a temporary file */
    GZIP_WINDOW_BITS = 15 + 16, /* Adding 16 selects the gzip wrapper instead of zlib's. */
};

/* --- Temporary files --- */

static int archive_code(int error)
{
    return error == ENOSPC || error == EDQUOT || error == EFBIG ? SNAPSHOT_EFULL : SNAPSHOT_EIO;
}

/* If `rc` is SNAPSHOT_EFULL, adds advice for the operator to the message in `err`. Returns `rc`. */
static int archive_say_full(int rc, const char *folder, struct errmsg *err)
{
    const struct errmsg cause = *err;

    return rc != SNAPSHOT_EFULL
               ? rc
               : errmsg_set(err, rc, "no space left for the snapshot: free disk space in %s (%s)",
                            folder, cause.text);
}

int archive_file_open(const char *folder, int *fd, struct errmsg *err)
{
    char path[ARCHIVE_PATH_BYTES_MAX];
    const int size = snprintf(path, sizeof(path), "%s/archive-XXXXXX", folder);

    errno = ENAMETOOLONG;
    *fd = size < 0 || (size_t)size >= sizeof(path) ? -1 : mkostemp(path, O_CLOEXEC);
    if (*fd < 0) {
        const int rc =
            errmsg_set_errno(err, archive_code(errno), "cannot create a file in %s", folder);

        return archive_say_full(rc, folder, err);
    }
    (void)unlink(path); /* If this fails, archive_clean removes the file at the next start. */
    return SNAPSHOT_OK;
}

int archive_file_write(const char *folder, int fd, struct slice bytes, uint64_t offset,
                       struct errmsg *err)
{
    const int error = snapshot_write_all(&snapshot_ops_default, fd, bytes.data, bytes.size, offset);

    if (error == 0) {
        return SNAPSHOT_OK;
    }
    errno = -error;
    const int rc =
        errmsg_set_errno(err, archive_code(-error), "cannot write a snapshot in %s", folder);

    return archive_say_full(rc, folder, err);
}

struct scratch {
    char path[ARCHIVE_PATH_BYTES_MAX];
    struct snapshot_dir *dir;
};

static int scratch_open(struct scratch *scratch, const char *folder, struct errmsg *err)
{
    const int size = snprintf(scratch->path, sizeof(scratch->path), "%s/archive-XXXXXX", folder);

    scratch->dir = NULL;
    if (size < 0 || (size_t)size >= sizeof(scratch->path) || mkdtemp(scratch->path) == NULL) {
        scratch->path[0] = '\0';
        return errmsg_set_errno(err, archive_code(errno), "cannot create a directory in %s",
                                folder);
    }
    return snapshot_dir_open(scratch->path, &scratch->dir, err);
}

static int scratch_remove_file(void *context, const char *name, struct errmsg *err)
{
    const bool self = strcmp(name, ".") == 0 || strcmp(name, "..") == 0;

    return self ? SNAPSHOT_OK : snapshot_dir_remove(context, name, err);
}

/* Unlinks the scratch files and removes their directory. Open files stay readable. */
static void scratch_remove_names(struct scratch *scratch)
{
    /* Errors are ignored, because a leftover file only uses disk space until archive_clean removes
     * it. */
    struct errmsg ignored;

    if (scratch->dir != NULL) {
        (void)snapshot_dir_visit(scratch->dir, scratch_remove_file, scratch->dir, &ignored);
    }
    if (scratch->path[0] != '\0') {
        (void)rmdir(scratch->path);
        scratch->path[0] = '\0';
    }
}

static void scratch_close(struct scratch *scratch)
{
    scratch_remove_names(scratch);
    snapshot_dir_close(scratch->dir);
    scratch->dir = NULL;
}

void archive_clean(const char *folder)
{
    static const char prefix[] = "archive-";
    struct scratch scratch;
    struct errmsg ignored;
    struct dirent *entry;
    DIR *dir = opendir(folder);

    while (dir != NULL && (entry = readdir(dir)) != NULL) {
        const int size =
            snprintf(scratch.path, sizeof(scratch.path), "%s/%s", folder, entry->d_name);

        /* A temporary name is the prefix plus six random characters. */
        if (strlen(entry->d_name) != sizeof(prefix) - 1 + 6 ||
            strncmp(entry->d_name, prefix, sizeof(prefix) - 1) != 0 ||
            (size_t)size >= sizeof(scratch.path)) {
            continue;
        }
        /* If unlink fails, the entry is probably a temporary directory, so remove it with its
         * files. */
        if (unlink(scratch.path) != 0 &&
            snapshot_dir_open_existing(scratch.path, &scratch.dir, &ignored) == SNAPSHOT_OK) {
            scratch_close(&scratch);
        }
    }
    if (dir != NULL) {
        (void)closedir(dir); /* Errors are ignored, because the directory was only read. */
    }
}

/* --- Saving an archive --- */

struct archive_writer {
    int fd;
    uint64_t offset;
    struct snapshot_file state;
    unsigned version;
    z_stream stream;
    struct errmsg *err;
    uint8_t out[ARCHIVE_PIECE_BYTES];
};

static int writer_deflate(struct archive_writer *writer, const void *data, size_t size, int flush)
{
    writer->stream.next_in = (Bytef *)(uintptr_t)data; /* zlib does not modify the input. */
    writer->stream.avail_in = (uInt)size;
    assert(size <= UINT32_MAX);
    do {
        writer->stream.next_out = writer->out;
        writer->stream.avail_out = sizeof(writer->out);
        if (deflate(&writer->stream, flush) == Z_STREAM_ERROR) {
            return errmsg_set(writer->err, SNAPSHOT_EIO, "cannot compress the snapshot");
        }
        const size_t made = sizeof(writer->out) - writer->stream.avail_out;
        const int error = snapshot_write_all(&snapshot_ops_default, writer->fd, writer->out, made,
                                             writer->offset);

        if (error != 0) {
            errno = -error;
            return errmsg_set_errno(writer->err, archive_code(-error), "cannot write the snapshot");
        }
        writer->offset += made;
    } while (writer->stream.avail_out == 0);
    return SNAPSHOT_OK;
}

/* Builds the tar header of a regular file with mode 0600 and owner 0. Source: POSIX.1-1988
 * ustar. */
static void tar_header(uint8_t out[TAR_BLOCK_BYTES], const char *name, uint64_t size,
                       int64_t now_ms)
{
    unsigned sum = 0;
    char *text = (char *)out;

    memset(out, 0, TAR_BLOCK_BYTES);
    (void)snprintf(text, TAR_NAME_BYTES, "%s", name);
    memcpy(text + 100, "0000600", 8);
    memcpy(text + 108, "0000000", 8);
    memcpy(text + 116, "0000000", 8);
    if (size < (uint64_t)1 << 33) {
        (void)snprintf(text + TAR_SIZE_OFFSET, TAR_SIZE_BYTES, "%011" PRIo64, size);
    } else { /* Sizes of 8 GiB and more use GNU tar's binary encoding, which Go also reads. */
        out[TAR_SIZE_OFFSET] = 0x80;
        for (size_t i = 0; i < 8; i++) {
            out[TAR_SIZE_OFFSET + 4 + i] = (uint8_t)(size >> (8 * (7 - i)));
        }
    }
    (void)snprintf(text + 136, 12, "%011" PRIo64,
                   (uint64_t)(now_ms / 1000) & UINT64_C(0x1ffffffff));
    memset(text + TAR_CHECKSUM_OFFSET, ' ', TAR_CHECKSUM_BYTES);
    text[TAR_TYPE_OFFSET] = '0';
    memcpy(text + 257, "ustar", 6); /* the ustar magic, including its terminating NUL */
    text[263] = '0';
    text[264] = '0';
    for (size_t i = 0; i < TAR_BLOCK_BYTES; i++) {
        sum += out[i];
    }
    (void)snprintf(text + TAR_CHECKSUM_OFFSET, TAR_CHECKSUM_BYTES - 1, "%06o", sum);
}

static int writer_pad(struct archive_writer *writer, uint64_t size)
{
    static const uint8_t zeros[TAR_BLOCK_BYTES];
    const size_t over = (size_t)(size % TAR_BLOCK_BYTES);

    return over == 0 ? SNAPSHOT_OK
                     : writer_deflate(writer, zeros, TAR_BLOCK_BYTES - over, Z_NO_FLUSH);
}

static int writer_file(struct archive_writer *writer, const char *name, struct slice bytes,
                       int64_t now_ms)
{
    uint8_t header[TAR_BLOCK_BYTES];

    tar_header(header, name, bytes.size, now_ms);
    int rc = writer_deflate(writer, header, sizeof(header), Z_NO_FLUSH);

    if (rc == SNAPSHOT_OK) {
        rc = writer_deflate(writer, bytes.data, bytes.size, Z_NO_FLUSH);
    }
    return rc == SNAPSHOT_OK ? writer_pad(writer, bytes.size) : rc;
}

static int writer_state(struct archive_writer *writer, int64_t now_ms,
                        char sum[SHA256_TEXT_BYTES + 1])
{
    uint8_t header[TAR_BLOCK_BYTES];
    char piece[ARCHIVE_PIECE_BYTES];
    const struct snapshot_file file = writer->state;
    struct sha256 sha256;
    uint64_t offset = 0;
    size_t got = 0;
    int rc;

    sha256_begin(&sha256);
    tar_header(header, "state.bin", file.bytes, now_ms);
    rc = writer_deflate(writer, header, sizeof(header), Z_NO_FLUSH);
    while (rc == SNAPSHOT_OK && offset < file.bytes) {
        rc = snapshot_file_read(&file, offset, piece, sizeof(piece), &got, writer->err);
        if (rc == SNAPSHOT_OK && got == 0) {
            rc = errmsg_set(writer->err, SNAPSHOT_EIO, "the snapshot file is truncated");
        }
        if (rc == SNAPSHOT_OK) {
            sha256_add(&sha256, piece, got);
            rc = writer_deflate(writer, piece, got, Z_NO_FLUSH);
            offset += got;
        }
    }
    if (sha256_end(&sha256, sum) != 0 && rc == SNAPSHOT_OK) {
        rc = errmsg_set(writer->err, SNAPSHOT_ENOMEM, "cannot compute SHA-256");
    }
    return rc == SNAPSHOT_OK ? writer_pad(writer, offset) : rc;
}

/* Writes meta.json in the form of hashicorp/raft's SnapshotMeta. "Peers" is left empty, because it
 * would only repeat the list of servers in another encoding. "Version" identifies the format of
 * state.bin (see ARCHIVE_VERSION). */
static void put_meta(struct buffer *out, unsigned version, const struct snapshot_meta *meta,
                     const struct archive_cluster *cluster, int64_t now_ms)
{
    buffer_append_char(out, '{');
    json_member_u64(out, "Version", version);
    json_member(out, "ID");
    buffer_printf(out, "\"%" PRIu64 "-%" PRIu64 "-%" PRId64 "\"", meta->term, meta->index, now_ms);
    json_member_u64(out, "Index", meta->index);
    json_member_u64(out, "Term", meta->term);
    json_member_text(out, "Peers", "");
    json_member_open(out, "Configuration", '{');
    json_member(out, "Servers");
    buffer_append_slice(out, cluster->servers);
    buffer_append_char(out, '}');
    json_member_u64(out, "ConfigurationIndex", meta->configuration.index);
    json_member_u64(out, "Size", meta->bytes);
    if (version == ARCHIVE_VERSION && cluster->acl_restrictions != 0) {
        json_member_u64(out, "ACLRestrictions", cluster->acl_restrictions);
    }
    buffer_append_text(out, "}\n");
}

/* Computes the SHA-256 checksum of meta.json. */
static int sum_meta(const struct buffer *meta, char sum[SHA256_TEXT_BYTES + 1], struct errmsg *err)
{
    struct sha256 sha256;

    sha256_begin(&sha256);
    sha256_add(&sha256, meta->data, meta->size);
    return sha256_end(&sha256, sum) == 0
               ? SNAPSHOT_OK
               : errmsg_set(err, SNAPSHOT_ENOMEM, "cannot compute SHA-256");
}

static int writer_content(struct archive_writer *writer, const struct snapshot_meta *meta,
                          const struct archive_cluster *cluster)
{
    static const uint8_t end[2 * TAR_BLOCK_BYTES];
    const int64_t now_ms = (int64_t)wall_now_ms();
    char sum[SHA256_TEXT_BYTES + 1];
    struct buffer text = {0};
    struct buffer sums = {0};
    int rc;

    put_meta(&text, writer->version, meta, cluster, now_ms);
    if (text.failed) {
        return errmsg_set(writer->err, SNAPSHOT_ENOMEM, "out of memory");
    }
    rc = sum_meta(&text, sum, writer->err);
    buffer_printf(&sums, "%s  meta.json\n", sum);
    if (rc == SNAPSHOT_OK) {
        rc = writer_file(writer, "meta.json", buffer_slice(&text), now_ms);
    }
    if (rc == SNAPSHOT_OK) {
        rc = writer_state(writer, now_ms, sum);
    }
    buffer_printf(&sums, "%s  state.bin\n", sum);
    if (rc == SNAPSHOT_OK && sums.failed) {
        rc = errmsg_set(writer->err, SNAPSHOT_ENOMEM, "out of memory");
    }
    if (rc == SNAPSHOT_OK) {
        rc = writer_file(writer, "SHA256SUMS", buffer_slice(&sums), now_ms);
    }
    if (rc == SNAPSHOT_OK) {
        rc = writer_deflate(writer, end, sizeof(end), Z_FINISH);
    }
    buffer_deinit(&text);
    buffer_deinit(&sums);
    return rc;
}

static int archive_write(struct snapshot_file state, unsigned version,
                         const struct snapshot_meta *meta, const struct archive_cluster *cluster,
                         int fd, uint64_t *bytes, struct errmsg *err)
{
    struct archive_writer *writer = calloc(1, sizeof(*writer));
    int rc = SNAPSHOT_ENOMEM;

    if (writer != NULL && deflateInit2(&writer->stream, Z_BEST_SPEED, Z_DEFLATED, GZIP_WINDOW_BITS,
                                       8, Z_DEFAULT_STRATEGY) == Z_OK) {
        writer->fd = fd;
        writer->err = err;
        writer->state = state;
        writer->version = version;
        rc = writer_content(writer, meta, cluster);
        *bytes = writer->offset;
        /* The result is ignored: deflateEnd fails only if output is still pending, after an earlier
         * error. */
        (void)deflateEnd(&writer->stream);
    } else {
        (void)errmsg_set(err, rc, "out of memory");
    }
    free(writer);
    return rc;
}

int archive_save(struct store *store, const struct raft_configuration *configuration,
                 const struct archive_cluster *cluster, archive_export exporter, const char *folder,
                 struct snapshot_meta *meta, int *fd, uint64_t *bytes, struct errmsg *err)
{
    struct scratch scratch;
    int opened = -1;
    int rc = scratch_open(&scratch, folder, err);
    struct snapshot_file state = {.dir = scratch.dir, .fd = -1};

    if (rc == SNAPSHOT_OK && exporter == NULL) {
        rc = snapshot_write(scratch.dir, store, configuration, NULL, meta, err);
        rc = rc != SNAPSHOT_OK ? rc : snapshot_file_open(scratch.dir, meta, &state, err);
    } else if (rc == SNAPSHOT_OK &&
               (rc = archive_file_open(folder, &state.fd, err)) == SNAPSHOT_OK) {
        *meta = (struct snapshot_meta){.configuration = *configuration};
        rc = exporter(store, folder, state.fd, meta, err);
        state.bytes = meta->bytes;
    }
    if (rc == SNAPSHOT_OK) {
        assert(scratch.dir != NULL);
        opened = openat(scratch.dir->fd, "archive", O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
        if (opened < 0) {
            rc = errmsg_set_errno(err, archive_code(errno), "cannot create a file in %s",
                                  scratch.path);
        }
    }
    if (rc == SNAPSHOT_OK) {
        rc = archive_write(state, exporter == NULL ? ARCHIVE_VERSION : 1, meta, cluster, opened,
                           bytes, err);
    }
    if (state.fd >= 0) {
        snapshot_file_close(&state);
    }
    scratch_close(&scratch);
    if (rc != SNAPSHOT_OK && opened >= 0) {
        (void)close(opened); /* The file has no name, so closing deletes it. */
        opened = -1;
    }
    *fd = opened;
    return archive_say_full(rc, folder, err);
}

/* --- Opening an archive --- */

enum archive_member { MEMBER_NONE, MEMBER_META, MEMBER_STATE, MEMBER_SUMS };

struct archive {
    struct scratch scratch;
    struct snapshot_reader reader;
    bool reader_open;
    struct restore_sum sum;
    /* Like `sum`, but without the records that link service instances to Patroni leader keys
     * ("ties"). It replaces `sum` if those records are omitted for the sake of older servers. */
    struct restore_sum sum_without_ties;
    bool omits_ties;
    struct buffer repaired; /* the current record without its invalid fields */
    struct buffer report;   /* one line for each of the first invalid records */
    uint64_t invalid_count;
    struct archive_acls acls;
    struct buffer agent_cas; /* the last valid record with the key AGENT_CA_KEY */
    /* If state.bin is in Consul's format, the following fields are used instead of `reader`. */
    struct archive_import *import;
    char *mapped; /* state.bin mapped into memory; NULL if it is in Proconsul's format */
    /* the part of `mapped` that has not yet been translated from Consul's format */
    struct reader rest;
    struct buffer piece;   /* the records most recently translated from Consul's format */
    struct reader records; /* the unread part of `piece` */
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
                          " bytes, the limit is %" PRIu64 " bytes",
                          name, archive->left, limit[archive->member]);
    }
    archive->seen[archive->member] = true;
    archive->padding_left =
        (size_t)((TAR_BLOCK_BYTES - archive->left % TAR_BLOCK_BYTES) % TAR_BLOCK_BYTES);
    return SNAPSHOT_OK;
}

static int archive_member_bytes(struct archive *archive, const uint8_t *data, size_t size)
{
    if (archive->member == MEMBER_STATE) {
        const int error = snapshot_write_all(&snapshot_ops_default, archive->fd, data, size,
                                             archive->state_bytes);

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
    uint8_t bytes[ARCHIVE_PIECE_BYTES];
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
                           uint8_t *piece)
{
    int status = Z_OK;

    while (status != Z_STREAM_END) {
        if (stream->avail_in == 0 && !input->ended &&
            input_fill(archive, input, stream) != SNAPSHOT_OK) {
            return SNAPSHOT_EIO;
        }
        stream->next_out = piece;
        stream->avail_out = ARCHIVE_PIECE_BYTES;
        status = inflate(stream, Z_NO_FLUSH);
        if (status != Z_OK && status != Z_STREAM_END && status != Z_BUF_ERROR) {
            return errmsg_set(archive->err, SNAPSHOT_ECORRUPT, "failed to decompress snapshot: %s",
                              stream->total_out == 0 ? "gzip: invalid header"
                              : stream->msg != NULL  ? stream->msg
                                                     : "flate: corrupt input");
        }
        const size_t made = ARCHIVE_PIECE_BYTES - stream->avail_out;
        const int rc = archive_take(archive, piece, made);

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
    uint8_t *piece = malloc(ARCHIVE_PIECE_BYTES);
    z_stream stream = {0};
    int rc = SNAPSHOT_ENOMEM;

    if (input == NULL || piece == NULL || inflateInit2(&stream, GZIP_WINDOW_BITS) != Z_OK) {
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
        rc = archive_inflate(archive, input, &stream, piece);
    }
    (void)inflateEnd(&stream); /* This fails only for an uninitialized stream. */
free_memory:
    free(input);
    free(piece);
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
    int rc;

    for (enum archive_member m = MEMBER_META; m <= MEMBER_STATE; m++) {
        if (!archive->seen[m]) {
            return errmsg_set(archive->err, SNAPSHOT_ECORRUPT,
                              "failed to read snapshot file: failed checking integrity of "
                              "snapshot: file missing for \"%s\"",
                              m == MEMBER_META ? "meta.json" : "state.bin");
        }
    }
    rc = sum_meta(&archive->meta, sum, archive->err);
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
    /* Take the snapshot's index and term from meta.json. If state.bin is in Proconsul's format, the
     * values in its own header replace them later. */
    archive->reader.meta.index = (uint64_t)json_integer_value(json_object_get(root, "Index"));
    archive->reader.meta.term = (uint64_t)json_integer_value(json_object_get(root, "Term"));
    archive->reader.meta.bytes = archive->state_bytes;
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

/* Returns whether the record is a "tie", which links a service instance to a Patroni leader key, or
 * a journal entry about a tie. */
static bool archive_is_of_ties(enum store_table table, struct slice value)
{
    struct journal_entry entry;

    return table == STORE_PRIMARY ||
           (table == STORE_JOURNAL && journal_decode(value, &entry) &&
            entry.kind >= JOURNAL_PRIMARY_OMITTED && entry.kind <= JOURNAL_PRIMARY_KEPT);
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

/* Reads every record of state.bin, checks it, and adds it to archive->sum. */
static int archive_check_state(struct archive *archive)
{
    enum store_table table = STORE_META;
    struct slice key = SLICE_EMPTY, value = SLICE_EMPTY;
    int rc = archive_open_state(archive);

    while (rc == SNAPSHOT_OK &&
           (rc = archive_record(archive, &table, &key, &value, archive->err)) == SNAPSHOT_OK) {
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
        restore_sum_add(&archive->sum, table, key, value);
        if (!archive_is_of_ties(table, value)) {
            restore_sum_add(&archive->sum_without_ties, table, key, value);
        }
    }
    if (rc == SNAPSHOT_ENOTFOUND && archive->reader_open) {
        snapshot_reader_rewind(&archive->reader);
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

int archive_open(int from, const char *folder, uint64_t state_bytes_max,
                 struct archive_import *import, struct archive **out, struct errmsg *err)
{
    struct archive *archive = calloc(1, sizeof(*archive));
    int rc;

    if (archive == NULL) {
        return errmsg_set(err, SNAPSHOT_ENOMEM, "out of memory");
    }
    archive->err = err;
    archive->fd = -1;
    archive->import = import;
    archive->state_bytes_max = state_bytes_max;
    sha256_begin(&archive->state_sha256);
    rc = scratch_open(&archive->scratch, folder, err);
    if (rc == SNAPSHOT_OK) {
        assert(archive->scratch.dir != NULL);
        archive->fd = openat(archive->scratch.dir->fd, "state.bin",
                             O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
        rc = archive->fd >= 0
                 ? archive_fill(archive, from)
                 : errmsg_set_errno(err, archive_code(errno), "cannot create a file in %s",
                                    archive->scratch.path);
    }
    scratch_remove_names(&archive->scratch);
    archive->err = NULL;
    archive->reader.err = NULL;
    if (rc != SNAPSHOT_OK) {
        archive_free(archive);
        return archive_say_full(rc, folder, err);
    }
    *out = archive;
    return SNAPSHOT_OK;
}

void archive_omit_ties(struct archive *archive)
{
    archive->omits_ties = true;
    archive->sum = archive->sum_without_ties;
}

const struct archive_acls *archive_acls(const struct archive *archive)
{
    return &archive->acls;
}

const struct restore_sum *archive_sum(const struct archive *archive)
{
    return &archive->sum;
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
        if (restore_takes(table) && !(archive->omits_ties && archive_is_of_ties(table, value))) {
            struct errmsg reported;

            (void)archive_repair(archive, table, &value, &reported);
            restore_record_put(out, table, key, value);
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
        buffer_clear(&archive->piece);
        if (!archive->import->next(archive->import, &archive->rest,
                                   archive->rest.at == archive->mapped, &archive->piece, &cause) ||
            archive->piece.failed) {
            return archive_bad(err, cause.text);
        }
        archive->records = reader_from(buffer_slice(&archive->piece));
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
    const struct snapshot_table *found;

    if (archive->mapped != NULL) {
        return archive_translate(archive, table, key, value, err);
    }
    archive->reader.err = err;
    const int rc = snapshot_reader_next(&archive->reader, &found, key, value);

    archive->reader.err = NULL;
    if (rc == SNAPSHOT_OK) {
        *table = found->table;
    }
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
    buffer_deinit(&archive->piece);
    buffer_deinit(&archive->repaired);
    buffer_deinit(&archive->report);
    buffer_deinit(&archive->agent_cas);
    scratch_close(&archive->scratch);
    sha256_free(&archive->state_sha256);
    buffer_deinit(&archive->meta);
    buffer_deinit(&archive->sums);
    free(archive);
}
