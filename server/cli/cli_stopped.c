/* `operator patroni stopped`, which guards the runbooks' steps that copy or replace a data
 * directory. PostgreSQL's processes are recognized by their working directory, because backends can
 * outlive the postmaster and its postmaster.pid. Whatever cannot be inspected is an error. */

#include <dirent.h>
#include <errno.h>
#include <limits.h>
#include <string.h>
#include <sys/stat.h>

#include "kv/util/ascii.h"
#include "server/base/file.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"

enum { STATUS_RUNNING = 2, NAME_BYTES_MAX = 256 };

/* Appends `pid` to `users` if it is a PostgreSQL that works in `directory`. The comparison of
 * inodes also finds one that has another path for it, as in a container. Returns 0 or errno. */
static int process_inspect(const char *pid, const struct stat *directory, struct buffer *users)
{
    char path[PATH_MAX];
    struct buffer name = {0};
    struct stat found;

    (void)snprintf(path, sizeof(path), "/proc/%s/comm", pid);
    const int error = file_read(path, NAME_BYTES_MAX, &name);
    const bool postgres = slice_equal(buffer_slice(&name), SLICE_LITERAL("postgres\n")) ||
                          slice_equal(buffer_slice(&name), SLICE_LITERAL("postmaster\n"));

    buffer_deinit(&name);
    if (error != 0 || !postgres) {
        return error;
    }
    (void)snprintf(path, sizeof(path), "/proc/%s/cwd", pid);
    if (stat(path, &found) != 0) {
        return errno;
    }
    if (found.st_dev == directory->st_dev && found.st_ino == directory->st_ino) {
        buffer_printf(users, " %s", pid);
    }
    return users->failed ? ENOMEM : 0;
}

/* Returns 0 or errno. A /proc that lacks process 1 is not mounted, or hides other users. */
static int processes_inspect(const struct stat *directory, struct buffer *users)
{
    DIR *all = opendir("/proc");
    int error = all == NULL ? errno : 0;
    bool complete = false;

    while (error == 0) {
        errno = 0;
        const struct dirent *entry = readdir(all);

        if (entry == NULL) {
            error = errno;
            break;
        }
        if (ascii_is_digit(entry->d_name[0])) {
            complete |= strcmp(entry->d_name, "1") == 0;
            error = process_inspect(entry->d_name, directory, users);
            error = error == ENOENT || error == ESRCH ? 0 : error; /* It has ended. */
        }
    }
    if (all != NULL) {
        (void)closedir(all);
    }
    return error == 0 && !complete ? EACCES : error;
}

int cli_patroni_stopped(const struct cli_call *call)
{
    struct buffer users = {0};
    struct stat directory;

    if (call->argc == 0) {
        return cli_misuse(call, "Name PostgreSQL's data directory.");
    }
    const char *path = call->argv[0];
    const int missing = stat(path, &directory) != 0 ? errno : 0;

    if (missing != 0 || !S_ISDIR(directory.st_mode)) {
        return cli_fail("Error: cannot inspect %s: %s", path,
                        strerror(missing ? missing : ENOTDIR));
    }
    const int error = processes_inspect(&directory, &users);
    int status = 0;

    if (users.size > 0) {
        cli_printf("PostgreSQL is running in %s, with the processes%.*s.\n", path, (int)users.size,
                   users.data);
        status = STATUS_RUNNING;
    } else if (error != 0) {
        status = cli_fail("Error: cannot inspect all processes in /proc: %s. Run the command as "
                          "root on the host of %s.",
                          strerror(error), path);
    } else {
        cli_printf("No PostgreSQL process uses %s.\n", path);
    }
    buffer_deinit(&users);
    return status;
}
