/* Stores, for each agent, which of its writes have ended. A record's key is the source. Its value
 * is a u64 Raft index, and then the encoded sequence of the write that has changed it last. */

#include "server/state/tables/sequence.h"

enum { EVICTION_CANDIDATES = 16 };

void sequence_encode(struct buffer *out, const struct write_sequence *sequence)
{
    buffer_append(out, sequence->source.bytes, UUID_BYTES);
    buffer_put_u64(out, sequence->start);
    buffer_put_u64(out, sequence->number);
    buffer_put_u64(out, sequence->cut);
    buffer_append_slice(out, sequence->spared);
}

bool sequence_decode(struct slice bytes, struct write_sequence *out)
{
    struct reader reader = reader_from(bytes);

    out->source = reader_uuid(&reader);
    out->start = reader_u64(&reader);
    out->number = reader_u64(&reader);
    out->cut = reader_u64(&reader);
    out->spared = reader_bytes(&reader, (size_t)(reader.end - reader.at));
    return !reader.failed && out->spared.size % sizeof(uint32_t) == 0 &&
           out->spared.size <= SEQUENCE_SPARED_MAX * sizeof(uint32_t);
}

/* Returns true if `known` says that `write`, which has the same source, has ended. */
static bool sequence_ends(const struct write_sequence *known, const struct write_sequence *write)
{
    if (write->start != known->start) {
        return write->start < known->start;
    }
    if (write->number >= known->cut) {
        return false;
    }
    for (struct reader spared = reader_from(known->spared); !reader_done(&spared);) {
        if (reader_u32(&spared) == known->cut - write->number) {
            return false;
        }
    }
    return true;
}

/* Returns true if `write` ends more writes than `known` does. */
static bool sequence_is_newer(const struct write_sequence *write,
                              const struct write_sequence *known)
{
    if (write->start != known->start) {
        return write->start > known->start;
    }
    return write->cut != known->cut ? write->cut > known->cut
                                    : write->spared.size < known->spared.size;
}

/* `out` borrows from the transaction. */
static bool record_find(struct store_txn *txn, struct slice key, struct write_sequence *out)
{
    struct slice value;

    if (!store_find(txn, STORE_SEQUENCE, key, &value)) {
        return false;
    }
    struct reader reader = reader_from(value);

    (void)reader_u64(&reader);
    return store_require(
        txn, sequence_decode(reader_bytes(&reader, (size_t)(reader.end - reader.at)), out));
}

/* Deletes the oldest of the records that follow `key`. The keys are random, so those are a random
 * sample. An agent that is still running stores its record again with its next write. */
static void record_evict(struct store_txn *txn, struct slice key)
{
    struct buffer oldest = {0};
    uint64_t oldest_index = UINT64_MAX;
    struct store_scan scan;
    struct slice value;

    store_scan_from(&scan, txn, STORE_SEQUENCE, SLICE_EMPTY, key);
    for (size_t i = 0; i < EVICTION_CANDIDATES; i++) {
        if (!store_scan_next(&scan, &key, &value)) {
            store_scan_end(&scan);
            store_scan_begin(&scan, txn, STORE_SEQUENCE, SLICE_EMPTY);
            continue;
        }
        struct reader reader = reader_from(value);
        const uint64_t index = reader_u64(&reader);

        if (index < oldest_index) {
            oldest_index = index;
            buffer_clear(&oldest);
            buffer_append_slice(&oldest, key);
        }
    }
    store_scan_end(&scan);
    store_delete(txn, STORE_SEQUENCE, store_bytes(txn, &oldest));
    buffer_deinit(&oldest);
}

bool sequence_admit(struct store_txn *txn, uint64_t index, const struct write_sequence *sequence)
{
    const struct slice key = slice_from((const char *)sequence->source.bytes, UUID_BYTES);
    struct write_sequence known;
    const bool found = record_find(txn, key, &known);

    if (found && !sequence_is_newer(sequence, &known)) {
        return !sequence_ends(&known, sequence);
    }
    struct buffer value = {0};

    if (!found && store_table_count(txn, STORE_SEQUENCE) >= SEQUENCE_RECORDS_MAX) {
        record_evict(txn, key);
    }
    buffer_put_u64(&value, index);
    sequence_encode(&value, sequence);
    store_put_buffer(txn, STORE_SEQUENCE, key, &value);
    return !sequence_ends(sequence, sequence);
}
