#ifndef SERVER_CLUSTER_BACKUP_BACKUP_HELPER_H
#define SERVER_CLUSTER_BACKUP_BACKUP_HELPER_H

/* The helper process that does all work in the backup directory. A server starts it as
 *
 *     proconsul --backup-helper DIRECTORY OWNER RETAIN [TIME_MS INDEX RESERVE_BYTES]
 *
 * A backup is named TIME-OWNER-INDEX.snap. OWNER identifies the server and its cluster, and the
 * helper touches no file of another owner. With the last three arguments, it stores the archive on
 * its standard input as a new backup. It leaves RESERVE_BYTES free if the directory is on the same
 * file system as that archive. In both cases it keeps only the newest RETAIN backups.
 *
 * The helper prints any error. Unless it has failed to store the archive, it then prints
 * BACKUP_HELPER_NEWEST and the Unix time of the newest backup in milliseconds, or 0. */

#define BACKUP_HELPER_OPTION "--backup-helper"
#define BACKUP_HELPER_NEWEST "newest="

/* Runs the helper with the arguments after BACKUP_HELPER_OPTION, and returns the exit status. */
int backup_helper_main(int argc, char **argv);

#endif
