/* Fuzzes the ACL records that a primary datacenter sends. The input is a JSON array with the lists
 * of policies, roles and tokens, and then a second such triple. Any difference must give valid
 * commands that can be applied. */

#include <assert.h>
#include <stdlib.h>

#include "server/cluster/acl/acl_difference.h"
#include "server/state/commands/command.h"
#include "tests/unit/support/founding.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Returns the store shared by all inputs. It stays empty because every transaction is aborted. */
static struct store *fuzz_store(void)
{
    static struct store *store;
    const struct store_options options = {.bytes_max = 64 << 20};
    struct errmsg err;

    if (store == NULL) {
        if (store_open(&options, &store, &err) != 0) {
            abort();
        }
        found_store(store);
    }
    return store;
}

static void fuzz_apply(struct store_txn *txn, uint64_t index, const struct acl_fetched *fetched)
{
    struct buffer changes = {0}, command = {0};
    struct acl_difference difference = {.out = &changes};
    struct command_result result;
    int rc = 0;

    acl_difference(fetched, txn, 1, &difference);
    for (struct reader it = reader_from(buffer_slice(&changes)); rc == 0 && it.at < it.end;) {
        buffer_clear(&command);
        command_encode_acl_copy(
            &command, &(struct acl_copy){.base_index = index, .changes = reader_string(&it)});
        rc = command_apply(txn, 1, index, buffer_slice(&command), NULL, &result);
        assert(result.status == COMMAND_DONE);
    }
    assert(rc == 0);
    buffer_deinit(&changes);
    buffer_deinit(&command);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    json_t *lists = acl_fetched_parse(slice_from((const char *)data, size));
    struct acl_source source;
    struct store_txn txn;

    (void)acl_source_parse(lists, &source);
    store_write_begin(fuzz_store(), &txn);
    for (size_t round = 0; round < 2; round++) {
        struct acl_fetched fetched = {.whole = {true, true, true}};
        bool ok = acl_fetched_init(&fetched);

        for (enum acl_table table = 0; ok && table < ACL_TABLES; table++) {
            const bool detailed = round == 0 || size % 2 == 0;
            const char *id;
            json_t *record;

            ok = acl_fetched_add(&fetched, table, json_array_get(lists, round * ACL_TABLES + table),
                                 detailed);
            json_object_foreach(detailed || table == ACL_ROLES ? NULL : fetched.records[table], id,
                                record)
            {
                (void)acl_fetched_complete(&txn, table, record);
            }
        }
        if (ok) {
            fuzz_apply(&txn, 1 + round, &fetched);
        }
        acl_fetched_deinit(&fetched);
    }
    assert(store_ok(&txn));
    store_write_abort(&txn);
    json_decref(lists);
    return 0;
}
