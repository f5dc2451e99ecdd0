/* Lets many clusters share one pass over the journal. The pass notes the hashes of each entry's key
 * and node. A cluster's explanation then decodes only the entries that can concern its lock. Hashes
 * may collide, so it still tests each of those. */

#include <endian.h>

#include "kv/util/hash.h"
#include "server/diagnostics/explain/explain_internal.h"

struct explain_row {
    uint64_t id, time_ms;
    struct slice record;
    uint32_t key;
    uint16_t node; /* below EXPLAIN_NODE_HASHES */
    bool of_site;
};

static uint32_t hash_name(struct slice name)
{
    const uint64_t hash = hash_slice_nocase(HASH_INITIAL, name);

    return (uint32_t)(hash ^ hash >> 32);
}

void explain_index_read(struct buffer *index, struct store_txn *txn, uint64_t from_ms)
{
    struct store_scan scan;
    struct journal_entry entry;
    struct slice key, record;
    uint64_t first;

    store_scan_from(&scan, txn, STORE_JOURNAL, SLICE_EMPTY, journal_key_behind(0, from_ms, &first));
    while (store_scan_next(&scan, &key, &record) &&
           store_require(txn, journal_record_decode(key, record, &entry))) {
        const struct explain_row row = {
            .id = entry.id,
            .time_ms = entry.time_ms,
            .record = record,
            .key = hash_name(entry.text[JOURNAL_KEY]),
            .node = (uint16_t)(hash_name(entry.text[JOURNAL_NODE]) % EXPLAIN_NODE_HASHES),
            .of_site = journal_is_of_cluster(entry.kind)};

        if (!journal_is_unknown(entry.kind)) {
            buffer_append(index, &row, sizeof(row));
        }
    }
    store_scan_end(&scan);
    store_require_memory(txn, !index->failed);
}

void explain_select(struct explain_selection *selection, const struct explain_question *question)
{
    const struct explain_row *rows = (const void *)question->index->data;
    const uint32_t key = hash_name(journal_cut(question->name));

    *selection = (struct explain_selection){.rows = rows,
                                            .count = question->index->size / sizeof(*rows),
                                            .from_ms = question->since_ms};
    for (size_t i = 0; i < selection->count; i++) {
        if (rows[i].key == key && rows[i].time_ms >= selection->from_ms) {
            selection->nodes[rows[i].node] = true;
        }
    }
}

bool explain_selection_next(struct explain_selection *selection, bool any,
                            struct journal_entry *out)
{
    for (size_t i = selection->next; i < selection->count; i++) {
        const struct explain_row *row = &selection->rows[i];

        if ((any || row->of_site || selection->nodes[row->node]) &&
            row->time_ms >= selection->from_ms) {
            const uint64_t key = htobe64(row->id);

            selection->next = i + 1;
            return journal_record_decode(slice_from((const char *)&key, sizeof(key)), row->record,
                                         out);
        }
    }
    selection->next = selection->count;
    return false;
}
