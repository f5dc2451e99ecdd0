/* Lets ThreadSanitizer see the descriptors that libuv closes.
 *
 * libuv closes them with syscall(), which the sanitizer does not intercept. When another thread
 * then opens a file with the same number, the sanitizer takes it for the old socket, and reports a
 * race. That happens with GCC 12 and libuv 1.44. */

#include <dlfcn.h>
#include <stdarg.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { SYSCALL_ARGUMENTS_MAX = 6 };

/* Replaces the C library's function. Like that one, it always passes on six arguments. */
long syscall(long number, ...)
{
    static _Thread_local long (*next)(long, ...);
    long arguments[SYSCALL_ARGUMENTS_MAX];
    va_list list;

    va_start(list, number);
    for (size_t i = 0; i < SYSCALL_ARGUMENTS_MAX; i++) {
        arguments[i] = va_arg(list, long);
    }
    va_end(list);
    if (number == SYS_close) {
        return close((int)arguments[0]);
    }
    if (next == NULL) {
        *(void **)&next = dlsym(RTLD_NEXT, "syscall");
    }
    return next(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4],
                arguments[5]);
}
