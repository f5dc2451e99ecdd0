/* Fuzzes the commands in log entries. The input is a sequence of commands, each prefixed with a u16
 * size. The commands are applied in one transaction, which is then aborted. A failure of
 * command_apply stops a server, so command_apply must fail exactly when command_valid rejects the
 * command. A refused or unknown command must change nothing. */

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/state/commands/command.h"

enum { FUZZ_STORE_BYTES = 64 << 20, FUZZ_COMMANDS_MAX = 32 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Returns the store shared by all inputs. It stays empty because every transaction is aborted. */
static struct store *fuzz_store(void)
{
    static struct store *store;
    struct errmsg err = {""};

    if (store == NULL) {
        const struct store_options options = {.bytes_max = FUZZ_STORE_BYTES};
        if (store_open(&options, &store, &err) != 0) {
            (void)fprintf(stderr, "%s\n", err.text);
            abort();
        }
    }
    return store;
}

static uint64_t fuzz_checksum(struct store_txn *txn)
{
    uint64_t checksum = 0;
    const int rc = store_checksum(txn, &checksum);

    assert(rc == 0);
    return checksum;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct store_txn txn = {0};
    struct command_result result;
    struct reader reader = reader_from(slice_from((const char *)data, size));
    int rc = store_write_begin(fuzz_store(), &txn);

    assert(rc == 0);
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

        rc = command_apply(&txn, 1, index, command, NULL, &result);
        assert(rc == (valid ? 0 : COMMAND_EUNKNOWN));
        if (!valid || result.status != COMMAND_DONE) {
            assert(fuzz_checksum(&txn) == before);
            assert(result.error.text[0] != '\0');
        }
        free(copy);
    }
    store_write_abort(&txn);
    return 0;
}
