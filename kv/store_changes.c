/* Keeps a write transaction's list of changes, which is used to wake blocking queries. */

#include "kv/store_internal.h"

void store_note(struct store_txn *txn, enum store_topic topic, struct slice key)
{
    assert(txn->write);
    assert(topic < STORE_TOPIC_COUNT);
    if (!store_ok(txn)) {
        return;
    }
    if (key.size == 0) {
        if ((txn->topics_noted >> topic & 1) != 0) {
            return;
        }
        txn->topics_noted |= UINT64_C(1) << topic;
    } else if (txn->note_last_offset < txn->changes.size) {
        struct reader it = reader_from(buffer_slice(&txn->changes));
        enum store_topic last_topic;
        struct slice last_key;

        it.at += txn->note_last_offset;
        if (store_changes_next(&it, &last_topic, &last_key) && last_topic == topic &&
            slice_equal(last_key, key)) {
            return;
        }
    }
    txn->note_last_offset = txn->changes.size;
    buffer_put_u8(&txn->changes, (uint8_t)topic);
    buffer_put_string(&txn->changes, key);
    if (!store_require_memory(txn, !txn->changes.failed)) {
        /* The list may still be read, so it must not end in half an entry. */
        txn->changes.size = txn->note_last_offset;
    }
}

struct reader store_changes_begin(const struct store_txn *txn)
{
    return reader_from(buffer_slice(&txn->changes));
}

size_t store_changes_mark(struct store_txn *txn)
{
    txn->note_last_offset = txn->changes.size;
    return txn->changes.size;
}

struct reader store_changes_since(const struct store_txn *txn, size_t mark)
{
    struct reader it = store_changes_begin(txn);

    (void)reader_bytes(&it, mark);
    return it;
}

bool store_changes_next(struct reader *it, enum store_topic *topic, struct slice *key)
{
    if (it->failed || it->at == it->end) {
        return false;
    }
    const uint8_t number = reader_u8(it);
    *key = reader_string(it);
    assert(!it->failed); /* store_note wrote these bytes, so they are valid. */
    assert(number < STORE_TOPIC_COUNT);
    *topic = (enum store_topic)number;
    return true;
}

void store_changes_free(struct store_txn *txn)
{
    buffer_deinit(&txn->changes);
    txn->note_last_offset = SIZE_MAX;
}

struct store_txn store_changes_take(struct store_txn *txn)
{
    const struct store_txn noted = {.changes = txn->changes};

    txn->changes = (struct buffer){0};
    txn->note_last_offset = SIZE_MAX;
    txn->topics_noted = 0;
    return noted;
}
