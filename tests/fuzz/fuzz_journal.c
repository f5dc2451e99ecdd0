/* Fuzzes `explain` with arbitrary journal entries, because a restored backup could contain any
 * bytes. Each entry is prefixed with a u8 size. The explanation must always be valid JSON. */

#include <assert.h>

#include "server/base/json.h"
#include "server/diagnostics/explain/explain.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* A server must store the kinds and fields of a later release as that release does. */
static void check_reencoding(const struct journal_entry *entry)
{
    struct buffer bytes = {0};
    struct journal_entry again;

    journal_encode(&bytes, entry);
    assert(journal_decode(buffer_slice(&bytes), &again));
    assert(again.kind == entry->kind && slice_equal(again.later_fields, entry->later_fields));
    buffer_deinit(&bytes);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const enum journal_field targets[] = {JOURNAL_KEY, JOURNAL_NODE, JOURNAL_SERVICE};
    static struct store *store; /* The store stays empty because every transaction is aborted. */
    struct reader it = reader_from(slice_from((const char *)data, size));
    const struct explain_question question = {.target = targets[reader_u8(&it) % 3],
                                              .name = SLICE_EMPTY,
                                              .of_cluster = true,
                                              .key_access = ACCESS_READ,
                                              .caller = &(struct caller){.unrestricted = true}};
    struct journal_entry entry;
    struct store_txn txn;
    struct buffer out = {0};
    const int rc = store != NULL ? 0 : store_open(&(struct store_options){0}, &store, NULL);

    assert(rc == 0);
    store_write_begin(store, &txn);
    while (journal_decode(reader_bytes(&it, reader_u8(&it)), &entry) &&
           entry.kind != JOURNAL_ORIGIN) {
        check_reencoding(&entry);
        journal_append(&txn, &entry);
    }
    struct explain *explain = explain_begin(&question);

    for (bool done = false; store_ok(&txn) && !done;) {
        done = explain_step(explain, &txn, &out, &(uint64_t){0});
    }
    explain_free(explain);
    json_t *response =
        json_loadb(out.data, out.size, JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL, NULL);

    assert(store_ok(&txn) && response != NULL);
    json_decref(response);
    buffer_deinit(&out);
    store_write_abort(&txn);
    return 0;
}
