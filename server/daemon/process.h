#ifndef SERVER_DAEMON_PROCESS_H
#define SERVER_DAEMON_PROCESS_H

/* The agent's dealings with the operating system: memory, signals, the data directory, the node ID,
 * and a guard that limits how long shutdown takes. These functions affect the
 * whole process. */

#include <stdbool.h>
#include <stdint.h>

#include <uv.h>

#include "kv/util/errmsg.h"
#include "kv/util/uuid.h"

/* Configures glibc's allocator to return the memory of large listings and snapshots to the system.
 * Call it with `started` false before startup and with `started` true afterwards. Does nothing with
 * other C libraries. */
void process_tame_allocator(bool started);
/* Doubles the size of libuv's thread pool. Each of a server's file queues can occupy one thread
 * while the disk is stalled, and large commands and script checks must still find one. Call it
 * before the pool is first used. Cannot fail. */
void process_enlarge_pool(void);
/* Returns free pages in the middle of the heap to the system. A burst of requests leaves many such
 * pages behind. If there are very many, as after a restore, a worker of `loop` does this. */
void process_trim(uv_loop_t *loop);
/* Drops the read-only pages of the program and its libraries from resident memory. Many of these
 * pages are needed only at startup. A page that is used again comes back from the page cache. This
 * halves the resident memory of an idle agent. */
void process_drop_start(void);
/* Restores the default action of SIGCHLD and unblocks all other signals, in case the parent process
 * changed them. Also ignores SIGPIPE. Cannot fail. */
void process_reset_signals(void);
/* Raises the limit on open files to the hard limit, because every connection and blocking query
 * needs a descriptor. Returns the previous limit, or 0 if it cannot be read. Failures are
 * logged. */
uint64_t process_raise_open_files(void);

/* Creates the data directory (mode 0700) and any missing parents. Returns 0, or -1 with `err`
 * set. */
int process_make_directory(const char *path, struct errmsg *err);
/* Locks the data directory, because two servers that shared it would corrupt each other's log. The
 * lock is held until the caller closes `*lock_fd` or the process exits. Returns 0, or -1 with `err`
 * set. The caller must close `*lock_fd` if it is not -1, even after a failure. */
int process_lock_directory(const char *path, int *lock_fd, struct errmsg *err);
/* Sets `*id` to the node ID and saves the ID in data_dir. The ID is `configured`, or else the one
 * found in data_dir, or else a new random one. `data_dir` and `configured` may be NULL. Sets
 * `*has_run` if an earlier process has saved an ID there. Returns 0 on success.
 *
 * If the ID cannot be read or saved, the result depends on `must_keep`. If `must_keep` is true, the
 * function returns -1 with `err` set. Otherwise it logs a warning and continues. A server passes
 * true, because Raft identifies servers by their node ID. */
int process_choose_node_id(const char *data_dir, const char *configured, bool must_keep,
                           struct uuid *id, bool *has_run, struct errmsg *err);
/* Gets the `source` and the `start` of this process's writes (state/tables/sequence.h), and saves
 * them in data_dir, which may be NULL. The source is that of the last start under this node ID, or
 * else a new one. It cannot fail, because the agent must also start on a broken disk. */
void process_next_sequence(const char *data_dir, const struct uuid *node_id, struct uuid *source,
                           uint64_t *start);

/* Writes the process ID to the file at `path`. Returns 0, or -1 with `err` set. */
int process_write_pid_file(const char *path, struct errmsg *err);

/* Starts a thread that supervises shutdown while the event loop is not running. The thread calls
 * `on_signal` for each SIGTERM or SIGINT. It terminates the process unless process_guard_end is
 * called within ten seconds. Logs a warning and returns false if the thread cannot be started. */
bool process_guard_start(void (*on_signal)(void *context), void *context);
/* Stops the guard thread and waits for it. Call it only if process_guard_start returned true. */
void process_guard_end(void);

/* Replaces the file dir/name atomically and durably with `text`, using mode 0600. Returns 0, or -1
 * with `err` set. */
int process_write_file(const char *dir, const char *name, const char *text, struct errmsg *err);
/* Protects the secrets in memory by disabling core dumps and preventing other processes of the same
 * user from reading this process's memory. Cannot fail. */
void process_keep_secrets(void);

#endif
