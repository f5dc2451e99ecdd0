/* Makes a program append each command that it applies to the file $PROCONSUL_RECORD_DIR/PID, in the
 * format that replay.h describes. Unlike tests/allocations/record.c, it keeps the commands whose
 * index has occurred before, because a unit test uses many stores. */

#include <assert.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "server/state/commands/command.h"

__typeof__(command_apply) __real_command_apply, __wrap_command_apply;

static void capture(uint64_t term, uint64_t index, struct slice command)
{
    const char *directory = getenv("PROCONSUL_RECORD_DIR");
    struct buffer entry = {0};
    char path[PATH_MAX];

    assert(directory != NULL);
    buffer_put_u64(&entry, term);
    buffer_put_u64(&entry, index);
    buffer_put_string(&entry, command);
    (void)snprintf(path, sizeof(path), "%s/%d", directory, (int)getpid());
    FILE *file = fopen(path, "ae");

    if (file == NULL || entry.failed || fwrite(entry.data, entry.size, 1, file) != 1 ||
        fclose(file) != 0) {
        perror(path);
        abort();
    }
    buffer_deinit(&entry);
}

int __wrap_command_apply(struct store_txn *txn, uint64_t term, uint64_t index, struct slice bytes,
                         const struct command_observer *observer, struct command_result *result)
{
    const int rc = __real_command_apply(txn, term, index, bytes, observer, result);

    if (rc == 0) {
        capture(term, index, bytes);
    }
    return rc;
}
