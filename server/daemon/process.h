#ifndef SERVER_DAEMON_PROCESS_H
#define SERVER_DAEMON_PROCESS_H

/* What a server needs of the system around it: memory, signals, its folder and identity, the
 * service manager, and a guard that sees to it that the process ends. Once per process. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/util/errmsg.h"
#include "kv/util/uuid.h"

/* Has glibc give back what a long listing or snapshot took. Before the start, and after it. */
void process_tame_allocator(bool started);
/* Gives the free pages amid the heap back to the system: a burst leaves many. */
void process_trim(void);
/* Drops the pages of program and libraries that only the start has needed: what is used again is
 * read from the page cache. Halves what an idle agent occupies. */
void process_drop_start(void);
/* Undoes what a parent had ignored or blocked. */
void process_reset_signals(void);
/* As many open files as the system grants: each connection and long poll is one. Returns the limit
 * as it was found; 0 when it cannot be read. */
uint64_t process_raise_open_files(void);

/* Errors below: -1, with the text in `err`. */

/* Creates data_dir and its missing parents. */
int process_make_folder(const char *path, struct errmsg *err);
/* Two servers on one folder would destroy each other's log. `*lock_fd`, the caller's to close,
 * holds the lock; it goes with the process. */
int process_lock_folder(const char *path, int *lock_fd, struct errmsg *err);
/* The node's id: the configured one, else the one kept in data_dir, else a new one, which is kept
 * there. Either text may be NULL. `must_keep`: a server is its id, so one that cannot be read or
 * kept is an error; a client agent takes another one, and logs that. */
int process_choose_node_id(const char *data_dir, const char *configured, bool must_keep,
                           struct uuid *id, struct errmsg *err);

/* Tells the service manager, if there is one ("READY=1"): systemd's protocol, a datagram to the
 * socket that it named. */
void process_notify(const char *state);
int process_write_pid_file(const char *path, struct errmsg *err);

/* While the parts of a server stop, its loop does not run: a thread takes SIGTERM and SIGINT, calls
 * `on_signal` for each, and ends the process if process_guard_end does not come within ten seconds.
 * False: there is no such thread, which was logged. */
bool process_guard_start(void (*on_signal)(void *context), void *context);
void process_guard_end(void);

/* Writes dir/name, with mode 0600, so that it is whole or as before. Returns 0, or -1 with `err`.
 */
int process_write_file(const char *dir, const char *name, const char *text, struct errmsg *err);
/* The process holds secrets: it leaves no core dump, and others of its user cannot read its memory.
 */
void process_keep_secrets(void);

/* Tells systemd's watchdog, if there is one, that the process lives. Returns in how many
 * milliseconds to call again. */
uint64_t process_pulse(void);
/* Before a server writes to its data_dir: refuses one of a later PROCONSUL_FORMAT (-1, with `err`),
 * and says in the log when there will be no way back from this one. */
int process_mark_folder(const char *dir, struct errmsg *err);

#endif
