#ifndef SERVER_CLI_CLI_REHEARSE_H
#define SERVER_CLI_CLI_REHEARSE_H

/* Shows what `snapshot restore -dry-run` would do to the keys and the ACLs. It runs the state
 * machine's restore on a copy of the site in this process, so it repeats none of its rules. */

#include <stdbool.h>

#include "kv/util/errmsg.h"
#include "server/state/snapshot/archive.h"

/* Restores `backup` with `origin` and `options` on the records of `site`, and prints how many keys,
 * tokens, policies and roles are deleted, changed or brought back. It prints no value and no
 * secret. Borrows both archives, which must be unread, and reads them to their ends. Returns false
 * with a message in `err` if the restore is refused or memory runs out. */
bool cli_rehearse(struct archive *site, struct archive *backup, const struct restore_origin *origin,
                  struct restore_options options, struct errmsg *err);

#endif
