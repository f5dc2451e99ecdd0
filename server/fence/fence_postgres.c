/* Inspects the data directory, and finds its processes. They are recognized by their working
 * directory, because backends can outlive the postmaster and its postmaster.pid. */

#include "server/fence/fence_postgres.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "kv/util/decimal.h"
#include "server/base/text.h"

#define CONTROL_FILE "global/pg_control"
#define SIGNAL_FILE "standby.signal"

/* DBState and the start of ControlFileData in PostgreSQL's catalog/pg_control.h. */
enum { DB_SHUTDOWNED = 1, DB_SHUTDOWNED_IN_RECOVERY, DB_IN_ARCHIVE_RECOVERY = 5, DB_IN_PRODUCTION };
struct control {
    uint64_t system_id;
    uint32_t control_version, catalog_version, state;
};

enum { PID_FILE_STATUS_LINE = 8 }; /* LOCK_FILE_LINE_PM_STATUS in utils/pidfile.h */

/* Returns the start of a file, which is empty with errno set if it cannot be read. */
static struct slice read_start(int directory, const char *name, char *out, size_t out_bytes)
{
    const int fd = openat(directory, name, O_RDONLY | O_CLOEXEC);
    const ssize_t size = fd >= 0 ? read(fd, out, out_bytes) : -1;
    const int error = size < 0 ? errno : 0;

    if (fd >= 0) {
        (void)close(fd);
    }
    errno = error;
    return slice_from(out, size > 0 ? (size_t)size : 0);
}

/* --- processes --- */

enum process_kind {
    PROCESS_OTHER,
    PROCESS_OURS,
    PROCESS_OURS_IN_KERNEL, /* It sleeps uninterruptibly. */
    PROCESS_HIDDEN,         /* It is a PostgreSQL that this user may not inspect. */
    PROCESS_UNKNOWN,        /* This process lacks descriptors or memory. */
};

static bool is_shortage(int error)
{
    return error == EMFILE || error == ENFILE || error == ENOMEM;
}

/* A container can have another data directory at the same path. */
static bool shares_pid_namespace(int process)
{
    char own[64] = "", other[64] = "";

    return readlink("/proc/self/ns/pid", own, sizeof(own) - 1) < 0 ||
           readlinkat(process, "ns/pid", other, sizeof(other) - 1) < 0 || strcmp(own, other) == 0;
}

/* `process` is the open directory in /proc, or -1 with errno set. */
static enum process_kind process_kind(int process, const char *real_path)
{
    char text[PATH_MAX];
    struct slice stat = process >= 0 ? read_start(process, "stat", text, 64) : SLICE_EMPTY;

    if (stat.size == 0) {
        return is_shortage(errno) ? PROCESS_UNKNOWN : PROCESS_OTHER;
    }
    (void)slice_take_field(&stat, ' ');
    if ((!slice_take_prefix(&stat, SLICE_LITERAL("(postgres) ")) &&
         !slice_take_prefix(&stat, SLICE_LITERAL("(postmaster) "))) ||
        memchr(stat.data, ')', stat.size) != NULL) {
        return PROCESS_OTHER;
    }
    const bool in_kernel = slice_starts_with(stat, SLICE_LITERAL("D"));
    const bool zombie = slice_starts_with(stat, SLICE_LITERAL("Z"));
    const ssize_t size = readlinkat(process, "cwd", text, sizeof(text));

    if (size < 0) {
        return errno == EACCES && !zombie ? PROCESS_HIDDEN : PROCESS_OTHER;
    }
    if (!slice_equal(slice_from(text, (size_t)size), slice_from_text(real_path)) ||
        !shares_pid_namespace(process)) {
        return PROCESS_OTHER;
    }
    return in_kernel ? PROCESS_OURS_IN_KERNEL : PROCESS_OURS;
}

static int process_open(uint64_t pid)
{
    char path[32];

    (void)snprintf(path, sizeof(path), "/proc/%" PRIu64, pid);
    return open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
}

/* The descriptor cannot refer to a later process with the same number. Linux before 5.1 and some
 * filters of system calls lack that call. */
static void process_signal(int process, uint64_t pid, int number)
{
    if (syscall(SYS_pidfd_send_signal, process, number, NULL, 0) != 0 && errno != ESRCH) {
        (void)kill((pid_t)pid, number); /* The next scan shows whether it has worked. */
    }
}

/* This comes first, because reading the state of an unrelated process can wait for a disk. */
static bool works_in(int processes, uint64_t pid, const char *real_path)
{
    char link[32], path[PATH_MAX];

    (void)snprintf(link, sizeof(link), "%" PRIu64 "/cwd", pid);
    const ssize_t size = readlinkat(processes, link, path, sizeof(path));

    return size < 0 ? is_shortage(errno)
                    : slice_equal(slice_from(path, (size_t)size), slice_from_text(real_path));
}

bool fence_postgres_signal(const char *real_path, int number)
{
    DIR *processes = opendir("/proc");
    bool left = processes == NULL;

    for (const struct dirent *entry; processes != NULL && (entry = readdir(processes)) != NULL;) {
        uint64_t pid;

        if (!decimal_parse(slice_from_text(entry->d_name), INT_MAX, &pid) ||
            !works_in(dirfd(processes), pid, real_path)) {
            continue;
        }
        const int process = process_open(pid);
        const enum process_kind kind = process_kind(process, real_path);

        if (kind == PROCESS_OURS || kind == PROCESS_OURS_IN_KERNEL) {
            process_signal(process, pid, number);
            process_signal(process, pid, number != 0 ? SIGCONT : 0);
        }
        /* A killed process that waits for a disk never returns to its program. */
        left |= kind == PROCESS_OURS || kind == PROCESS_UNKNOWN ||
                (kind == PROCESS_OURS_IN_KERNEL && number != SIGKILL);
        if (process >= 0) {
            (void)close(process);
        }
    }
    if (processes != NULL) {
        (void)closedir(processes);
    }
    return left;
}

/* --- the data directory --- */

enum fence_postgres fence_postgres_classify(struct slice bytes, uint64_t system_id,
                                            enum fence_postmaster postmaster, bool standby_signal,
                                            struct errmsg *problem)
{
    struct control control;

    if (bytes.size < sizeof(control)) {
        return errmsg_set(problem, FENCE_POSTGRES_UNKNOWN, CONTROL_FILE " is incomplete");
    }
    memcpy(&control, bytes.data, sizeof(control));
    if (system_id != 0 && control.system_id != system_id) {
        return errmsg_set(problem, FENCE_POSTGRES_UNKNOWN,
                          "its system identifier is %" PRIu64 ", but the cluster's is %" PRIu64,
                          control.system_id, system_id);
    }
    switch (control.state) {
    case DB_SHUTDOWNED:
        /* A postmaster that is starting has not changed the file yet. */
        return postmaster == FENCE_POSTMASTER_RUNS ? FENCE_POSTGRES_BETWEEN : FENCE_POSTGRES_DOWN;
    case DB_SHUTDOWNED_IN_RECOVERY:
        return FENCE_POSTGRES_STANDBY;
    case DB_IN_ARCHIVE_RECOVERY:
        /* A fence that cannot find a standby must not own the record after its promotion. */
        return postmaster != FENCE_POSTMASTER_GONE
                   ? FENCE_POSTGRES_STANDBY
                   : errmsg_set(problem, FENCE_POSTGRES_UNKNOWN,
                                "no process named postgres works there. PostgreSQL has crashed, "
                                "or runs in another PID namespace");
    case DB_IN_PRODUCTION:
        return postmaster != FENCE_POSTMASTER_GONE && !standby_signal ? FENCE_POSTGRES_PRIMARY
                                                                      : FENCE_POSTGRES_BETWEEN;
    default:
        return FENCE_POSTGRES_BETWEEN;
    }
}

static enum fence_postmaster find_postmaster(int directory, struct fence_inspection *out)
{
    char bytes[2 * PATH_MAX];
    struct slice lines = read_start(directory, "postmaster.pid", bytes, sizeof(bytes));
    struct slice line = slice_take_field(&lines, '\n');
    uint64_t pid;

    (void)slice_take_prefix(&line, SLICE_LITERAL("-")); /* marks single-user mode */
    if (!decimal_parse(line, INT_MAX, &pid)) {
        return FENCE_POSTMASTER_GONE;
    }
    const int process = process_open(pid);
    const enum process_kind kind = process_kind(process, out->real_path);

    if (process >= 0) {
        (void)close(process);
    }
    if (kind == PROCESS_HIDDEN) {
        (void)errmsg_fail(&out->problem,
                          "the fence may not inspect process %" PRIu64
                          ". Run it with PostgreSQL's user and group",
                          pid);
    }
    for (int i = 1; i < PID_FILE_STATUS_LINE; i++) {
        line = slice_take_field(&lines, '\n');
    }
    return kind == PROCESS_OTHER                                     ? FENCE_POSTMASTER_GONE
           : slice_equal(text_trim(line), SLICE_LITERAL("stopping")) ? FENCE_POSTMASTER_STOPS
                                                                     : FENCE_POSTMASTER_RUNS;
}

static void inspect_open(int directory, uint64_t system_id, struct fence_inspection *out)
{
    char bytes[sizeof(struct control)];
    struct stat status;

    if (fstat(directory, &status) == 0 && status.st_uid != geteuid()) {
        out->wrong_user = true;
        (void)errmsg_fail(&out->problem, "it belongs to user %u. Run the fence as that user",
                          (unsigned)status.st_uid);
        return;
    }
    const enum fence_postmaster postmaster = find_postmaster(directory, out);
    const bool standby_signal = faccessat(directory, SIGNAL_FILE, F_OK, 0) == 0;
    const struct slice control = read_start(directory, CONTROL_FILE, bytes, sizeof(bytes));

    if (control.size == sizeof(bytes)) {
        memcpy(&out->system_id, bytes, sizeof(out->system_id));
    }
    if (errno != 0) {
        (void)errmsg_set_errno(&out->problem, 0, "cannot read " CONTROL_FILE);
    } else if (out->problem.text[0] == '\0') {
        out->state =
            fence_postgres_classify(control, system_id, postmaster, standby_signal, &out->problem);
    }
}

void fence_postgres_inspect(const char *data_dir, uint64_t system_id, struct fence_inspection *out)
{
    const int directory = open(data_dir, O_PATH | O_DIRECTORY | O_CLOEXEC);
    char link[32];

    *out = (struct fence_inspection){.state = FENCE_POSTGRES_UNKNOWN};
    if (directory < 0) {
        out->wrong_user = errno == EACCES;
        (void)errmsg_fail(&out->problem, "%s%s", strerror(errno),
                          out->wrong_user ? ". Run the fence as PostgreSQL's user" : "");
        return;
    }
    /* This is the path as the kernel also shows it for a working directory. */
    (void)snprintf(link, sizeof(link), "/proc/self/fd/%d", directory);
    if (readlink(link, out->real_path, sizeof(out->real_path) - 1) < 0) {
        (void)errmsg_set_errno(&out->problem, 0, "cannot read /proc");
    } else {
        inspect_open(directory, system_id, out);
    }
    (void)close(directory);
}

int fence_postgres_mark(const char *data_dir)
{
    const int directory = open(data_dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int error = 0, fd = -1;

    /* Any file in an empty directory would keep Patroni from creating a replica there. */
    if (directory < 0 || faccessat(directory, CONTROL_FILE, F_OK, 0) != 0) {
        error = errno == ENOENT ? 0 : errno;
    } else if ((fd = openat(directory, SIGNAL_FILE, O_WRONLY | O_CREAT | O_CLOEXEC, 0600)) < 0 ||
               fsync(fd) != 0 || fsync(directory) != 0) {
        error = errno;
    }
    if (fd >= 0) {
        (void)close(fd);
    }
    if (directory >= 0) {
        (void)close(directory);
    }
    return error;
}
