/* Fuzzes the commands in log entries. The input is a sequence of commands, each prefixed with a u16
 * size. The commands are applied in one transaction, which is then aborted. A failure of
 * command_apply stops a server, so command_apply must fail exactly when command_valid rejects the
 * command. A refused or unknown command must change nothing, apart from the record of its
 * sequence. */

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/catalog/catalog.h"
#include "server/state/commands/command_internal.h"
#include "server/state/tables/derived.h"
#include "tests/unit/support/founding.h"

enum { FUZZ_STORE_BYTES = 64 << 20, FUZZ_COMMANDS_MAX = 32 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Returns the highest feature level, unless the input's first command asks for another. */
static enum feature_level fuzz_level(struct reader input)
{
    const struct slice first = reader_bytes(&input, reader_u16(&input));

    if (command_valid(first) && command_type_of(first) == COMMAND_FEATURE_LEVEL) {
        return command_feature_level(first);
    }
    return FEATURE_LEVEL_MAX;
}

/* Returns the store for all inputs of a level. It stays empty because every transaction is aborted.
 */
static struct store *fuzz_store(enum feature_level level)
{
    static struct store *stores[FEATURE_LEVEL_MAX + 1];
    struct errmsg err = {""};

    if (stores[level] == NULL) {
        const struct store_options options = {.bytes_max = FUZZ_STORE_BYTES,
                                              .derive = derived_tables};
        if (store_open(&options, &stores[level], &err) != 0) {
            (void)fprintf(stderr, "%s\n", err.text);
            abort();
        }
        found_store_at(stores[level], level);
    }
    return stores[level];
}

static uint64_t fuzz_checksum(struct store_txn *txn)
{
    const uint64_t checksum = store_checksum(txn);

    assert(store_ok(txn));
    return checksum;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct store_txn txn = {0};
    struct command_result result;
    struct reader reader = reader_from(slice_from((const char *)data, size));

    store_write_begin(fuzz_store(fuzz_level(reader)), &txn);
    for (uint64_t index = 1; index <= FUZZ_COMMANDS_MAX && !reader_done(&reader); index++) {
        const struct slice bytes = reader_bytes(&reader, reader_u16(&reader));
        if (reader.failed) {
            break;
        }
        /* Use an exact-size copy, so that the sanitizer detects reads past the end. */
        char *copy = malloc(bytes.size + 1);
        assert(copy != NULL);
        memcpy(copy + 1, bytes.data, bytes.size);
        const struct slice command = slice_from(copy + 1, bytes.size);
        const bool valid = command_valid(command);
        const uint64_t before = fuzz_checksum(&txn);

        const int rc = command_apply(&txn, 1, index, command, NULL, &result);

        assert(rc == (valid ? 0 : COMMAND_EUNKNOWN));
        if (!valid || result.status != COMMAND_DONE) {
            struct command decoded;

            assert(fuzz_checksum(&txn) == before ||
                   (command_decode(command, &decoded) && decoded.sequenced));
            assert(result.error.text[0] != '\0');
        }
        free(copy);
    }
    store_write_abort(&txn);
    return 0;
}
