/* A library that shims.py preloads into a server to inject disk and clock faults. The contents
 * of the file that the environment variable DISK_SHIM_FILE names select the fault:
 * - "fail": each sync of the Raft log fails with EIO.
 * - "delay N": each sync of any file or directory takes an extra N ms.
 * - "crawl": each sync of the Raft log takes an extra 1.5 s.
 * - "once": only the first such sync of the process does.
 * - "stall": each sync of the Raft log blocks until the file is removed or changed.
 * - "snapshots": each sync of a snapshot blocks in the same way.
 * - "keys": each replacement of a gossip keyring takes an extra 0.5 s.
 * - "suspend": CLOCK_BOOTTIME jumps 40 s ahead, as if the machine had been suspended.
 * All other calls pass through unchanged. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* Reads the fault name from DISK_SHIM_FILE into `out` and returns it. Returns "" if the file does
 * not exist. */
static const char *shim_mode(char out[16])
{
    const char *path = getenv("DISK_SHIM_FILE");
    int fd = path == NULL ? -1 : open(path, O_RDONLY | O_CLOEXEC);
    ssize_t size = fd < 0 ? 0 : read(fd, out, 15);

    if (fd >= 0) {
        (void)close(fd);
    }
    out[size < 0 ? 0 : size] = 0;
    return out;
}

static int shim_is_in(int fd, const char *directory)
{
    char link[64];
    char name[4096];
    ssize_t size;

    (void)snprintf(link, sizeof(link), "/proc/self/fd/%d", fd);
    size = readlink(link, name, sizeof(name) - 1);
    if (size < 0) {
        return 0;
    }
    name[size] = 0;
    return strstr(name, directory) != NULL;
}

static void shim_delay(int fd)
{
    char mode[16];

    while (strcmp(shim_mode(mode), "snapshots") == 0 && shim_is_in(fd, "/snapshots/")) {
        (void)usleep(20 * 1000);
    }
    if (strncmp(mode, "delay ", 6) == 0) {
        (void)usleep((useconds_t)strtoul(mode + 6, NULL, 10) * 1000);
    }
}

int fsync(int fd)
{
    shim_delay(fd);
    return (int)syscall(SYS_fsync, fd);
}

int fdatasync(int fd)
{
    static atomic_int done;
    char mode[16];

    shim_delay(fd);
    if (shim_is_in(fd, "/raft/")) {
        while (strncmp(shim_mode(mode), "stall", 5) == 0) {
            (void)usleep(20 * 1000);
        }
        if (strcmp(mode, "crawl") == 0 ||
            (strcmp(mode, "once") == 0 && !atomic_exchange(&done, 1))) {
            (void)usleep(1500 * 1000);
        }
        if (strncmp(mode, "fail", 4) == 0) {
            errno = EIO;
            return -1;
        }
    }
    return (int)syscall(SYS_fdatasync, fd);
}

int rename(const char *from, const char *to)
{
    char mode[16];

    if (strstr(to, ".keyring") != NULL && strcmp(shim_mode(mode), "keys") == 0) {
        (void)usleep(500 * 1000);
    }
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}

int clock_gettime(clockid_t clock, struct timespec *out)
{
    static int (*real)(clockid_t, struct timespec *);
    char mode[16];

    if (real == NULL) {
        void *found = dlsym(RTLD_NEXT, "clock_gettime");

        memcpy(&real, &found, sizeof(real));
    }
    const int rc = real(clock, out);
    if (rc == 0 && clock == CLOCK_BOOTTIME && strncmp(shim_mode(mode), "suspend", 7) == 0) {
        out->tv_sec += 40;
    }
    return rc;
}
