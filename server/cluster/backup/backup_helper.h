#ifndef SERVER_CLUSTER_BACKUP_BACKUP_HELPER_H
#define SERVER_CLUSTER_BACKUP_BACKUP_HELPER_H

/* The helper process that does all work in the backup directory. A server starts it as
 *
 *     proconsul --backup-helper DIRECTORY OWNER
 *     proconsul --backup-helper DIRECTORY OWNER RETAIN TIME_MS INDEX RESERVE_BYTES [AWAITED_BYTES]
 *
 * A backup is named TIME-OWNER-INDEX.snap. OWNER identifies the server and its cluster, and the
 * helper touches no file of another owner.
 *
 * The first form only lists the backups. It removes none, because only the server's current INDEX
 * shows whether the site has been reverted, and thus which backups are the oldest.
 *
 * The second form keeps only the newest RETAIN backups, and stores the archive on its standard
 * input as a new one. It leaves RESERVE_BYTES free if the directory is on the same file system as
 * that archive. A server that lacks the space to write an archive passes data_dir as the standard
 * input instead. The helper then frees RESERVE_BYTES there, and expects the new backup to be as
 * large as the newest one. In both cases it removes as few of the oldest backups as necessary, and
 * none unless the new backup then fits.
 *
 * BACKUP_HELPER_MARGIN may precede DIRECTORY. The helper then also leaves a margin free on another
 * file system. A directory that the operator has not chosen may share one with a database.
 *
 * A removal frees nothing while a file system snapshot or an open descriptor holds the file. If the
 * space has not appeared and no backup was stored, the helper prints BACKUP_HELPER_AWAITED and a
 * number after its message. The server passes that to the next helper as AWAITED_BYTES, which
 * removes no backup for space until so much is free.
 *
 * The helper prints any error, and then exits with status 1. Otherwise it prints a warning if fewer
 * than RETAIN backups fit. Unless it has failed to store the archive or to free the space, it then
 * prints BACKUP_HELPER_NEWEST and the Unix time of the newest backup in milliseconds, or 0. */

#include <stddef.h>
#include <stdint.h>

#define BACKUP_HELPER_OPTION "--backup-helper"
#define BACKUP_HELPER_MARGIN "--margin"
#define BACKUP_HELPER_NEWEST "newest="
#define BACKUP_HELPER_AWAITED "awaited="
#define BACKUP_HELPER_DATA_DIR_FULL                                                                \
    "the server needs the remaining space in data_dir; free some space there"

enum { BACKUP_HELPER_MARGIN_UNITS = 8 }; /* the margin, in units of the volume (volume.h) */

/* Writes the name of the backup with these arguments of the helper, truncated if necessary. */
void backup_helper_name(char *out, size_t out_bytes, uint64_t time_ms, const char *owner,
                        uint64_t index);
/* Runs the helper with the arguments after BACKUP_HELPER_OPTION, and returns the exit status. */
int backup_helper_main(int argc, char **argv);

#endif
