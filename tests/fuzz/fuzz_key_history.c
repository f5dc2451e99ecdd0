/* Fuzzes the record of a key's history, because a restored backup could contain any bytes, and the
 * comparison of two configurations. A NUL separates these. */

#include <assert.h>

#include "kv/kv.h"
#include "server/state/patroni/patroni_diff.h"
#include "server/state/tables/feature_level.h"
#include "server/state/tables/key_history.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Any record that a restore accepts must take a further version. */
static void check_record(struct slice record)
{
    static struct store *store; /* The store stays empty because every transaction is aborted. */
    const struct slice key = SLICE_LITERAL("pg/config");
    const int rc = store != NULL ? 0 : store_open(&(struct store_options){0}, &store, NULL);
    struct key_history_recorder recorder;
    struct key_history history;
    struct store_txn txn;

    assert(rc == 0);
    store_write_begin(store, &txn);
    feature_level_raise(&txn, FEATURE_LEVEL_MAX);
    store_put(&txn, STORE_KEY_HISTORY, key, record);
    key_history_count(&txn, key, record.size);
    key_history_record(&recorder, &txn, &(struct journal_entry){.time_ms = 1});
    kv_set(&txn, 1, key, SLICE_LITERAL("{}"), 0);
    assert(key_history_read(&txn, key, &history) && store_ok(&txn));
    assert(slice_equal(history.versions[0].value, SLICE_LITERAL("{}")));
    store_write_abort(&txn);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct slice rest = slice_from((const char *)data, size);

    if (key_history_decode(rest, &(struct key_history){0})) {
        check_record(rest);
    }
    const struct slice first = slice_take_field(&rest, '\0');
    json_t *forward = patroni_diff(first, rest), *back = patroni_diff(rest, first);

    assert(json_object_size(forward) == json_object_size(back));
    json_decref(forward);
    json_decref(back);
    return 0;
}
