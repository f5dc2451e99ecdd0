/* Makes a copy of the program write each command that it applies to the file
 * $PROCONSUL_RECORD_DIR/PID. The linker sends the program's calls of command_apply here. */
#include "tests/sim/allocations/record.h"

#include <assert.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/uio.h>
#include <unistd.h>

#include "server/state/commands/command.h"

__typeof__(command_apply) __real_command_apply, __wrap_command_apply;

static void record(uint64_t term, uint64_t index, struct slice command)
{
    const char *directory = getenv("PROCONSUL_RECORD_DIR");
    struct record_header header = {.term = term, .index = index, .command_bytes = command.size};
    const struct iovec parts[] = {{&header, sizeof(header)},
                                  {(void *)(uintptr_t)command.data, command.size}};
    char path[PATH_MAX];

    assert(directory != NULL);
    (void)snprintf(path, sizeof(path), "%s/%d", directory, (int)getpid());
    const int fd = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    const ssize_t written = writev(fd, parts, 2);

    assert(written == (ssize_t)(sizeof(header) + command.size));
    (void)close(fd);
}

int __wrap_command_apply(struct store_txn *txn, uint64_t term, uint64_t index, struct slice bytes,
                         const struct command_observer *observer, struct command_result *result)
{
    static uint64_t last_index; /* The store has one writer at a time. */
    const int rc = __real_command_apply(txn, term, index, bytes, observer, result);

    /* A server applies entries again after it has aborted a transaction. */
    if (rc == 0 && index > last_index) {
        record(term, index, bytes);
        last_index = index;
    }
    return rc;
}
