/* Reads the resource usage of this process from /proc and from system calls. */

#include "server/base/usage.h"

#include <dirent.h>
#include <stddef.h>
#include <stdio.h>
#include <sys/resource.h>
#include <unistd.h>

#include "kv/util/units.h"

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
        /* Subtract the descriptor that usage_count opens to list the directory. */
        .open_fds = usage_count("/proc/self/fd") - 1,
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
