/* A library that shims.py preloads into an agent to move its wall clock. The file that the
 * environment variable CLOCK_SHIM_FILE names holds the offset in seconds, as a native 64-bit
 * integer. The test overwrites it in place. */

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *shim_offset_s;

__attribute__((constructor)) static void shim_start(void)
{
    const char *path = getenv("CLOCK_SHIM_FILE");
    const int fd = path == NULL ? -1 : open(path, O_RDONLY | O_CLOEXEC);
    const void *mapped = mmap(NULL, sizeof(*shim_offset_s), PROT_READ, MAP_SHARED, fd, 0);

    if (mapped == MAP_FAILED) {
        abort();
    }
    shim_offset_s = mapped;
    (void)close(fd);
}

int clock_gettime(clockid_t clock, struct timespec *out)
{
    const int rc = (int)syscall(SYS_clock_gettime, clock, out);

    if (rc == 0 && clock == CLOCK_REALTIME && shim_offset_s != NULL) {
        out->tv_sec += *shim_offset_s;
    }
    return rc;
}

time_t time(time_t *out)
{
    struct timespec now = {0};

    (void)clock_gettime(CLOCK_REALTIME, &now);
    if (out != NULL) {
        *out = now.tv_sec;
    }
    return now.tv_sec;
}

/* From version 3.2 on, OpenSSL reads the age of a session with this function. */
int gettimeofday(struct timeval *out, void *zone)
{
    struct timespec now = {0};

    (void)zone;
    (void)clock_gettime(CLOCK_REALTIME, &now);
    TIMESPEC_TO_TIMEVAL(out, &now);
    return 0;
}
