#ifndef SERVER_BASE_WRITTEN_BY_H
#define SERVER_BASE_WRITTEN_BY_H

/* Snapshots, backups and a server's data_dir name the release that wrote them. An earlier release
 * can therefore tell a later format from damage (docs/internals/feature-level.md). All functions
 * borrow their arguments. */

#include <stdint.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"

/* The space for the version in a snapshot's header. */
enum { WRITTEN_BY_VERSION_BYTES = 19 };

/* Version 0.9.0 and Consul name neither field, which gives an empty version and level 0. */
struct written_by {
    char version[WRITTEN_BY_VERSION_BYTES + 1];
    uint8_t level; /* the enum feature_level that a reader must support */
};

/* Describes data that this program writes at `level`. */
struct written_by written_by_self(uint8_t level);
/* Describes data that names an untrusted `version`. The version ends before the first byte that no
 * version number has, so it is safe to print. */
struct written_by written_by_other(struct slice version, uint8_t level);
/* Returns 0 if this program supports the data's level. Otherwise returns `code`, and says in `err`
 * which release is needed to read `subject`. */
int written_by_check(const struct written_by *written_by, const char *subject, int code,
                     struct errmsg *err);

#endif
