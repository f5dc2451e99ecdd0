#ifndef SERVER_STATE_SNAPSHOT_ARCHIVE_H
#define SERVER_STATE_SNAPSHOT_ARCHIVE_H

/* Snapshot archives, which operators use to save and restore the state. As in Consul, an archive is
 * a gzipped tar file that contains meta.json, state.bin and SHA256SUMS. state.bin has the format
 * described in docs/internals/formats.md, or Consul's format if the caller supplies a
 * translator.
 *
 * Saving and reading an archive take time proportional to the size of the state, so they must run
 * on a worker thread. Functions that return int return an enum snapshot_error and describe a
 * failure in `err`. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "server/state/commands/restore.h"
#include "server/state/snapshot/snapshot.h"
#include "server/state/tables/acl.h"

enum {
    /* The "Version" field of meta.json. Consul cannot read Proconsul's format. It accepts only
     * versions 0 and 1, so this value makes Consul reject the archive before it changes anything.
     * Older Proconsul archives have version 1, and Proconsul can still read them. */
    ARCHIVE_VERSION = 2,
    ARCHIVE_META_BYTES_MAX = 256 * 1024, /* maximum size of meta.json */
    ARCHIVE_SUMS_BYTES_MAX = 4 * 1024,   /* maximum size of SHA256SUMS */
    ARCHIVE_REPORT_LINES_MAX = 100, /* Maximum number of invalid records that a restore names. */
};

/* Returns how large a file with an untrusted archive or its content may become in `directory`. That
 * is a quarter of the free space, because the Raft log needs space too. May wait for the disk. */
uint64_t archive_file_bytes_max(const char *directory);
/* Creates an unlinked temporary file in the directory `directory`. The file disappears when it is
 * closed or the process exits. The caller owns `*fd`. Fails with SNAPSHOT_EFULL or SNAPSHOT_EIO. */
int archive_file_open(const char *directory, int *fd, struct errmsg *err);
/* Writes all of `bytes` to `fd` at `offset`. Fails with SNAPSHOT_EIO, or with SNAPSHOT_EFULL and a
 * message that asks the operator to free space in `directory`. */
int archive_file_write(const char *directory, int fd, struct slice bytes, uint64_t offset,
                       struct errmsg *err);

/* A callback that writes state.bin in Consul's format to `fd`, a file in the directory `directory`.
 * The callback sets `index`, `term` and `bytes` in `meta`, and reports errors like
 * archive_file_write. */
typedef int (*archive_export)(struct store *store, const char *directory, int fd,
                              struct snapshot_meta *meta, struct errmsg *err);

/* A translator for a state.bin in Consul's format. The caller embeds this struct in a larger one,
 * which must outlive the archive. */
struct archive_import {
    /* Reads the next item of Consul's state.bin from `state`, translates it to Proconsul's records,
     * and appends those to `chunk` with restore_record_put. An item may yield any number of
     * records. The file is read twice, to verify it and then to restore it, and `first` is true at
     * the start of each pass. On failure, returns false and sets `err`. */
    bool (*next)(struct archive_import *import, struct reader *state, bool first,
                 struct buffer *chunk, struct errmsg *err);
    /* Consul's last index and autopilot configuration. Initialize it to zero; its index stays 0 if
     * the archive is in Proconsul's format. */
    struct restore_origin origin;
};

/* What meta.json records about the cluster that saved the archive. */
struct archive_cluster {
    struct slice servers;     /* the Raft configuration as a JSON array */
    uint8_t acl_restrictions; /* enum acl_restriction; omitted from Consul's format */
};

/* Saves the state as an archive in an unlinked temporary file and fills `*meta`. The caller owns
 * `*fd`, whose file position is unspecified. `*bytes` receives the file size.
 * All temporary files are created in the
 * directory `directory`. If the disk is full, fails with SNAPSHOT_EFULL and a message that says
 * where to free space. */
int archive_save(struct store *store, const struct raft_configuration *configuration,
                 const struct archive_cluster *cluster,
                 archive_export exporter /* NULL: Proconsul's format */, const char *directory,
                 struct snapshot_meta *meta, int *fd, uint64_t *bytes, struct errmsg *err);

/* Removes the temporary archive files that a crash left in the directory `directory`. Errors are
 * ignored. No archive operation may be running in that directory. */
void archive_clean(const char *directory);

struct archive;
/* Unpacks the untrusted archive file `from` into the directory `directory`, and verifies its
 * checksums and every record. The descriptor is borrowed for the call. It is read from offset 0,
 * regardless of its file position. The caller frees `*out` with archive_free.
 *
 * Fails with SNAPSHOT_ECORRUPT or SNAPSHOT_EFORMAT if the archive cannot be restored. The message
 * is Consul's if Consul has the same error. Fails with SNAPSHOT_EFULL like archive_save. Fails with
 * SNAPSHOT_ELEVEL if the archive's checksums are right, but its records need a later release. */
int archive_open(int from, const char *directory, uint64_t state_bytes_max,
                 struct archive_import *import /* NULL: reject Consul's format */,
                 struct archive **out, struct errmsg *err);
/* Returns the number of records to restore. */
uint64_t archive_record_count(const struct archive *archive);
/* Appends a line to `out` for each catalog record that archive_next returns without its invalid
 * fields (validate_restored). Sets out->failed if memory runs out. */
void archive_report(const struct archive *archive, struct buffer *out);
/* How the archive's data was protected. */
struct archive_acls {
    struct acl_summary records;
    uint8_t restrictions; /* those of archive_cluster; 0 if the archive does not record them */
};
/* The result is valid until archive_free. */
const struct archive_acls *archive_acls(const struct archive *archive);
/* Returns the facts about the site that saved the archive. They are valid until archive_free. */
const struct restore_site *archive_site(const struct archive *archive);
/* Returns the archive's CAs for agents in the form of agent_cas_encode, or an empty slice. The
 * result is valid until archive_free. */
struct slice archive_agent_cas(const struct archive *archive);
/* Returns the unmodified content of meta.json. The result is valid until archive_free. */
struct slice archive_description(const struct archive *archive);
/* Returns the metadata of state.bin. For Consul's format, only index, term, size and
 * written_by are set. The result is valid until archive_free. */
const struct snapshot_meta *archive_meta(const struct archive *archive);
/* Appends the next records to `out`, about `bytes_max` bytes in total. They are encoded with
 * restore_record_put_compact. Tables that a restore does not replace are skipped. Returns
 * SNAPSHOT_ENOTFOUND when no records are left. */
int archive_next(struct archive *archive, struct buffer *out, size_t bytes_max, struct errmsg *err);
/* Returns the next record without skipping any table. Use this function to inspect an archive, and
 * archive_next to restore one. `*key` and `*value` are valid until the next call. Returns
 * SNAPSHOT_ENOTFOUND after the last record. */
int archive_record(struct archive *archive, enum store_table *table, struct slice *key,
                   struct slice *value, struct errmsg *err);
/* Frees the archive and its temporary files. Accepts NULL. */
void archive_free(struct archive *archive);

#endif
