#ifndef SERVER_DAEMON_DAEMON_INSTALLED_H
#define SERVER_DAEMON_DAEMON_INSTALLED_H

/* Tells doctor and `site status` which generated files this host has. The agent reads its own
 * files. It may not read those of Patroni or PgBouncer, so whoever installs them records their
 * checksums in the subdirectory `installed`, and the agent looks for later changes. */

#include <jansson.h>

#include "kv/util/slice.h"

struct config;
struct daemon;

/* Notes the files from which `config` was read as those in effect. Borrows `config`. */
void daemon_installed_load(struct daemon *daemon, const struct config *config);
/* Starts to examine the files on a worker thread. */
void daemon_installed_measure(struct daemon *daemon);
/* Returns true while a report should wait for that, which is for at most a few seconds. */
bool daemon_installed_is_measuring(const struct daemon *daemon);
/* Returns an owned object as docs/reference/diagnostic-api.md describes it under Files, or NULL if
 * the host does not belong to a generated site. */
json_t *daemon_installed_report(const struct daemon *daemon);
/* Frees the state. The event loop must run again to finish work in progress. */
void daemon_installed_stop(struct daemon *daemon);

/* Appends to `out` a [checksum, path] for each line of an untrusted record, which has the format of
 * sha256sum. It skips malformed lines, so that their files count as unchecked. */
void daemon_installed_parse(struct slice text, json_t *out);

#endif
