#ifndef SERVER_CLI_CLI_UNDO_H
#define SERVER_CLI_CLI_UNDO_H

/* Gives a key an earlier value, for `kv history` and `snapshot restore -key`. */

#include "server/cli/core/cli_call.h"

#include "kv/util/slice.h"

struct archive;

/* Prints how `new` differs from `old`, which is NULL if there was no value. */
void cli_undo_print_changes(const struct slice *old, struct slice new);
/* Prints the changes, checks them with cli_guard_undo, and writes `value` with a check-and-set.
 * `flags` is NULL to keep the key's flags. It obeys -force, -dry-run and -modify-index. Returns the
 * exit status. */
int cli_undo(const struct cli_call *call, const char *key, struct slice value,
             const uint64_t *flags);
/* Calls cli_undo with the value that `key` has in the remaining records of the archive. Returns the
 * exit status. */
int cli_undo_from_backup(const struct cli_call *call, struct archive *archive, const char *key);

#endif
