/* Encodes the snapshot file format (docs/internals/formats.md). All numbers in the file are
 * little-endian. */

#include "server/state/snapshot/snapshot_internal.h"

static const char snapshot_magic[8] = {'P', 'C', 'S', 'N', 'A', 'P', 'S', 'H'};

static void snapshot_set_u32(char *at, uint32_t value)
{
    for (size_t i = 0; i < sizeof(value); i++) {
        at[i] = (char)(value >> (8 * i));
    }
}

void snapshot_header_encode(const struct crc32c *crc32c, const struct snapshot_meta *meta,
                            struct buffer *out)
{
    char configuration[RAFT_CONFIGURATION_BYTES_MAX];
    const size_t size = raft_configuration_encode(&meta->configuration, configuration);

    assert(out->size == 0);
    buffer_append(out, snapshot_magic, sizeof(snapshot_magic));
    buffer_put_u32(out, SNAPSHOT_FORMAT_VERSION);
    buffer_put_u32(out, (uint32_t)size);
    buffer_put_u64(out, meta->index);
    buffer_put_u64(out, meta->term);
    buffer_put_u64(out, meta->configuration.index);
    buffer_put_u8(out, meta->written_by.level);
    buffer_append(out, meta->written_by.version, WRITTEN_BY_VERSION_BYTES);
    assert(out->failed || out->size == SNAPSHOT_HEAD_BYTES);
    buffer_append(out, configuration, size);
    if (!out->failed) {
        buffer_put_u32(out, crc32c_update(crc32c, 0, out->data, out->size));
    }
}

void snapshot_block_seal(const struct crc32c *crc32c, uint16_t number, uint32_t count, char *bytes,
                         size_t size)
{
    assert(size > SNAPSHOT_BLOCK_HEAD_BYTES);
    assert(size - SNAPSHOT_BLOCK_HEAD_BYTES <= SNAPSHOT_BLOCK_BYTES_MAX);
    snapshot_set_u32(bytes + 4, (uint32_t)(size - SNAPSHOT_BLOCK_HEAD_BYTES));
    snapshot_set_u32(bytes + 8, count);
    snapshot_set_u32(bytes + 12, number);
    snapshot_set_u32(bytes, crc32c_update(crc32c, 0, bytes + 4, size - 4));
}

void snapshot_trailer_encode(const struct crc32c *crc32c, uint64_t records,
                             const struct snapshot_meta *meta, struct buffer *out)
{
    const size_t start = out->size;

    buffer_put_u32(out, 0);
    buffer_put_u32(out, SNAPSHOT_TRAILER_BYTES - SNAPSHOT_BLOCK_HEAD_BYTES);
    buffer_put_u32(out, 0);
    buffer_put_u32(out, SNAPSHOT_TRAILER_TABLE);
    buffer_put_u64(out, records);
    buffer_put_u64(out, meta->bytes);
    buffer_put_u32(out, meta->checksum);
    buffer_put_u32(out, 0);
    if (!out->failed) {
        assert(out->size - start == SNAPSHOT_TRAILER_BYTES);
        snapshot_set_u32(out->data + start, crc32c_update(crc32c, 0, out->data + start + 4,
                                                          SNAPSHOT_TRAILER_BYTES - 4));
    }
}

int snapshot_trailer_decode(const struct crc32c *crc32c, struct slice bytes, uint64_t *records,
                            uint64_t *file_bytes, uint32_t *checksum)
{
    struct reader reader = reader_from(bytes);

    if (bytes.size != SNAPSHOT_TRAILER_BYTES) {
        return SNAPSHOT_ECORRUPT;
    }
    const uint32_t crc = reader_u32(&reader);
    const uint32_t size = reader_u32(&reader);
    const uint32_t count = reader_u32(&reader);
    const uint32_t table = reader_u32(&reader);
    const uint64_t found_records = reader_u64(&reader);
    const uint64_t found_bytes = reader_u64(&reader);
    const uint32_t found_checksum = reader_u32(&reader);
    const uint32_t zero = reader_u32(&reader);
    if (!reader_done(&reader) || crc != crc32c_update(crc32c, 0, bytes.data + 4, bytes.size - 4) ||
        size != SNAPSHOT_TRAILER_BYTES - SNAPSHOT_BLOCK_HEAD_BYTES || count != 0 ||
        table != SNAPSHOT_TRAILER_TABLE || zero != 0) {
        return SNAPSHOT_ECORRUPT;
    }
    *records = found_records;
    *file_bytes = found_bytes;
    *checksum = found_checksum;
    return SNAPSHOT_OK;
}

int snapshot_write_all(const struct wal_files *ops, int fd, const void *data, size_t size,
                       uint64_t offset)
{
    struct iovec iov = {.iov_base = (void *)(uintptr_t)data, .iov_len = size};

    return wal_write_all(ops, fd, &iov, size > 0 ? 1 : 0, offset);
}
