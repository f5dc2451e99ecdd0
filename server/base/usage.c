/* Reads the resource usage of this process from /proc and from system calls. */

#include "server/base/usage.h"

#include <dirent.h>
#include <inttypes.h>
#include <limits.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>
#include <uv.h>

#include "kv/util/units.h"

/* A server maps its store twice during a load, and needs address space for its heap as well. */
enum { USAGE_ADDRESS_SPACE_DIVISOR = 3 };

/* Counts the entries of a directory, excluding "." and "..". */
static double usage_count(const char *directory)
{
    DIR *dir = opendir(directory);
    size_t count = 0;

    while (dir != NULL && readdir(dir) != NULL) {
        count++;
    }
    if (dir != NULL) {
        (void)closedir(dir); /* The directory was only read. */
    }
    return count > 2 ? (double)(count - 2) : 0;
}

/* Since Linux 6.2, the directory's size is the count. A listing takes time for each connection. */
static double usage_descriptors(void)
{
    struct stat status;

    if (stat("/proc/self/fd", &status) == 0 && status.st_size > 0) {
        return (double)status.st_size;
    }
    return usage_count("/proc/self/fd") - 1; /* The listing has a descriptor of its own. */
}

static double usage_limit(__rlimit_resource_t resource)
{
    struct rlimit limit;

    return getrlimit(resource, &limit) == 0 ? (double)limit.rlim_cur : 0;
}

void usage_read(struct usage *out)
{
    const double page_bytes = (double)sysconf(_SC_PAGESIZE);
    unsigned long pages = 0, resident_pages = 0;
    FILE *file = fopen("/proc/self/statm", "re");
    struct rusage used;

    if (file != NULL) {
        if (fscanf(file, "%lu %lu", &pages, &resident_pages) != 2) {
            pages = resident_pages = 0;
        }
        (void)fclose(file); /* The file was only read. */
    }
    *out = (struct usage){
        .open_fds = usage_descriptors(),
        .max_fds = usage_limit(RLIMIT_NOFILE),
        .threads = usage_count("/proc/self/task"),
        .resident_bytes = (double)resident_pages * page_bytes,
        .virtual_bytes = (double)pages * page_bytes,
        .virtual_bytes_max = usage_limit(RLIMIT_AS),
    };
    if (getrusage(RUSAGE_SELF, &used) == 0) {
        out->cpu_seconds = (double)(used.ru_utime.tv_sec + used.ru_stime.tv_sec) +
                           (double)(used.ru_utime.tv_usec + used.ru_stime.tv_usec) / US_PER_S;
    }
}

/* Lowers `*bytes` to the number in the file `name` of `cgroup` and of each of its ancestors. The
 * hierarchy is mounted at `root`. Modifies `cgroup`. */
static void usage_apply_cgroup(const char *root, char *cgroup, const char *name, uint64_t *bytes)
{
    for (char *end = cgroup + strcspn(cgroup, "\n"); end != NULL; end = strrchr(cgroup, '/')) {
        char path[2 * PATH_MAX];
        uint64_t limit;

        *end = '\0';
        (void)snprintf(path, sizeof(path), "%s%s/%s", root, cgroup, name);
        FILE *file = fopen(path, "re");

        if (file == NULL) {
            continue;
        }
        if (fscanf(file, "%" SCNu64, &limit) == 1 && limit < *bytes) {
            *bytes = limit;
        }
        (void)fclose(file); /* The file was only read. */
    }
}

uint64_t usage_memory_bytes(void)
{
    uint64_t bytes = uv_get_total_memory();
    char line[PATH_MAX];
    struct rlimit limit;

    if (getrlimit(RLIMIT_AS, &limit) == 0 && limit.rlim_cur / USAGE_ADDRESS_SPACE_DIVISOR < bytes) {
        bytes = limit.rlim_cur / USAGE_ADDRESS_SPACE_DIVISOR;
    }
    /* uv_get_constrained_memory ignores the ancestors, and before libuv 1.45 also cgroup v2. */
    FILE *file = fopen("/proc/self/cgroup", "re");

    if (file == NULL) {
        return bytes;
    }
    while (fgets(line, sizeof(line), file) != NULL) {
        if (strstr(line, "0::/") == line) {
            usage_apply_cgroup("/sys/fs/cgroup", strchr(line, '/'), "memory.max", &bytes);
        } else if (strstr(line, ":memory:/") != NULL) {
            usage_apply_cgroup("/sys/fs/cgroup/memory", strchr(line, '/'), "memory.limit_in_bytes",
                               &bytes);
        }
    }
    (void)fclose(file); /* The file was only read. */
    return bytes;
}
