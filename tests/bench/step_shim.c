/* A library that tests/bench/longest-step preloads into a server. It records the most CPU time that
 * the main thread, which runs the event loop, has used between two polls. The result is a uint64_t
 * in nanoseconds, in the file that the environment variable STEP_SHIM_FILE names. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static uint64_t thread_ns(void)
{
    struct timespec now;

    (void)clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return (uint64_t)now.tv_sec * 1000000000 + (uint64_t)now.tv_nsec;
}

int epoll_pwait(int fd, struct epoll_event *events, int count, int timeout, const sigset_t *mask)
{
    static volatile uint64_t *longest_ns;
    static uint64_t began_ns;
    static __thread int (*real)(int, struct epoll_event *, int, int, const sigset_t *);

    real = real != NULL ? real : dlsym(RTLD_NEXT, "epoll_pwait");
    if (gettid() != getpid()) {
        return real(fd, events, count, timeout, mask);
    }
    if (longest_ns == NULL) {
        longest_ns = mmap(NULL, sizeof(*longest_ns), PROT_READ | PROT_WRITE, MAP_SHARED,
                          open(getenv("STEP_SHIM_FILE"), O_RDWR | O_CLOEXEC), 0);
    }
    const uint64_t step_ns = thread_ns() - began_ns;

    if (step_ns > *longest_ns) {
        *longest_ns = step_ns;
    }
    const int rc = real(fd, events, count, timeout, mask);

    began_ns = thread_ns();
    return rc;
}

int epoll_wait(int fd, struct epoll_event *events, int count, int timeout)
{
    return epoll_pwait(fd, events, count, timeout, NULL);
}
