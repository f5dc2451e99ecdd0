#ifndef SERVER_STATE_SNAPSHOT_INSPECT_H
#define SERVER_STATE_SNAPSHOT_INSPECT_H

/* Lets operators inspect snapshot files. Inspection is read-only and is safe while the server is
 * running. */

#include <stdbool.h>
#include <stdio.h>

#include "kv/util/errmsg.h"

struct snapshot_inspect_options {
    const char *dir; /* the snapshot directory */
    /* The name of the file in `dir` to inspect. NULL selects every complete snapshot, or only the
     * newest if `records` is set. */
    const char *name;
    bool records; /* whether to print every record in addition to the table summaries */
};

/* Verifies every byte of the selected snapshots. For each snapshot, prints to `out` its metadata,
 * its servers, one line per table, and the result. A damaged snapshot does not stop the inspection
 * of the others. The first error is returned at the end. Fails like snapshot_verify, or with
 * SNAPSHOT_ENOTFOUND if there is no snapshot. */
int snapshot_inspect(const struct snapshot_inspect_options *options, FILE *out, struct errmsg *err);

#endif
