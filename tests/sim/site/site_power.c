/* Makes a power failure lose the data that has not been synced. Each write first saves what it
 * replaces, and a sync forgets that. Changes of directories count as durable at once;
 * tests/sim/sim_disk.c covers their loss, and torn writes. */

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "tests/sim/site/site.h"

/* What a file held before one write. */
struct undo {
    struct undo *earlier;
    off_t file_bytes, offset;
    ssize_t size;
    char data[];
};

/* A file with writes that are not synced. Direct system calls bypass the simulated disk. */
struct dirty_file {
    struct dirty_file *next;
    ino_t inode;
    int fd;
    struct undo *last;
};

static struct dirty_file *dirty_files[ALL_HOSTS];

/* Returns the link that points to the file, or the end of the host's list. */
static struct dirty_file **power_find(const struct host *host, ino_t inode)
{
    struct dirty_file **link = &dirty_files[host->index];

    while (*link != NULL && (*link)->inode != inode) {
        link = &(*link)->next;
    }
    return link;
}

static void power_forget(struct dirty_file **link, bool reverts)
{
    struct dirty_file *file = *link;

    while (file->last != NULL) {
        struct undo *undo = file->last;

        if (reverts &&
            (syscall(SYS_pwrite64, file->fd, undo->data, undo->size, undo->offset) != undo->size ||
             ftruncate(file->fd, undo->file_bytes) != 0)) {
            fail("power: a write cannot be reverted");
        }
        file->last = undo->earlier;
        free(undo);
    }
    (void)syscall(SYS_close, file->fd);
    *link = file->next;
    free(file);
}

void power_before_write(const struct host *host, int fd, off_t offset, size_t bytes)
{
    char path[sizeof("/proc/self/fd/-2147483648")];
    struct stat status;

    if (fstat(fd, &status) != 0 || !S_ISREG(status.st_mode) || status.st_nlink == 0) {
        return;
    }
    struct dirty_file **link = power_find(host, status.st_ino);
    struct undo *undo = malloc(sizeof(*undo) + bytes);

    if (*link == NULL) {
        (void)snprintf(path, sizeof(path), "/proc/self/fd/%d", fd);
        *link = malloc(sizeof(**link));
        **link =
            (struct dirty_file){.inode = status.st_ino,
                                .fd = (int)syscall(SYS_openat, AT_FDCWD, path, O_RDWR | O_CLOEXEC)};
    }
    *undo = (struct undo){.earlier = (*link)->last, .file_bytes = status.st_size, .offset = offset};
    undo->size = pread((*link)->fd, undo->data, bytes, offset);
    (*link)->last = undo;
}

void power_synced(int fd)
{
    struct stat status;

    if (fstat(fd, &status) != 0) {
        return;
    }
    /* A data directory can move, so another host may have written to the file. */
    for (size_t i = 0; i < ALL_HOSTS; i++) {
        struct dirty_file **link = power_find(&hosts[i], status.st_ino);

        if (*link != NULL) {
            power_forget(link, false);
        }
    }
}

void power_fail(const struct host *host)
{
    while (dirty_files[host->index] != NULL) {
        trace("%s loses the latest writes to a file", host->name);
        power_forget(&dirty_files[host->index], true);
    }
}
