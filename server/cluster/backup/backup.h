#ifndef SERVER_CLUSTER_BACKUP_BACKUP_H
#define SERVER_CLUSTER_BACKUP_BACKUP_H

/* A server's scheduled backups (the `backup` settings). Every server saves its own store, so a
 * backup survives the loss of any server and needs no coordination.
 *
 * A worker thread writes and verifies the archive in data_dir. A helper process then copies it to
 * the backup directory (backup_helper.h). The server itself never touches that directory. A thread
 * that waited for it would hold a read transaction or a place in the pool, and would keep the
 * process from exiting and from releasing its ports. */

#include <uv.h>

#include "server/base/metrics.h"
#include "server/cluster/backup/backup_status.h"
#include "server/config/config.h"
#include "server/consensus/consensus.h"

/* All pointers are borrowed until backup_free. */
struct backup_options {
    uv_loop_t *loop;
    const struct config *config; /* A reload may change its backup settings at any time. */
    struct consensus *consensus;
    struct metrics *metrics;
    const char *spool_dir; /* the directory for temporary files */
};

struct backup;

/* Returns an owned schedule, or NULL if memory runs out. */
struct backup *backup_new(const struct backup_options *options);
/* Returns the status as of the last tick. The pointer is valid until backup_free. */
const struct backup_status *backup_status(const struct backup *backup);
/* Starts the work that is due, and updates the status and the metrics. Call it about once a
 * second. */
void backup_tick(struct backup *backup);
/* Abandons a backup in progress and frees the schedule. Call it before consensus_stop, which waits
 * for the worker thread. Accepts NULL. */
void backup_free(struct backup *backup);

/* --- the backup before a restore. These backups have their own names and retention, so that they
 * neither displace scheduled backups nor are displaced by them. --- */

enum backup_outcome { BACKUP_PENDING, BACKUP_SAVED, BACKUP_FAILED };

/* Returns an owned backup of the store, or NULL if memory runs out. The configuration must have a
 * backup directory. Free it with backup_free, and call no other function above. */
struct backup *backup_once_new(const struct backup_options *options);
/* Advances such a backup. Call it repeatedly while it is BACKUP_PENDING, which ends even if the
 * directory is frozen. `text` then receives the file's path, or the reason for the failure. */
enum backup_outcome backup_once_poll(struct backup *backup, struct errmsg *text);

/* Appends the Raft servers in hashicorp/raft's JSON format, for archive_cluster.servers. */
void backup_put_servers(struct buffer *out, const struct consensus *consensus);

#endif
