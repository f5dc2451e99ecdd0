/* Reads random bytes from the kernel with getrandom(2). */

#include "server/base/random.h"

#include <assert.h>
#include <errno.h>
#include <sys/random.h>

void random_bytes(void *out, size_t size)
{
    char *at = out;

    while (size > 0) {
        const ssize_t count = getrandom(at, size, 0);

        if (count < 0 && errno == EINTR) {
            continue;
        }
        assert(count > 0); /* getrandom cannot fail on a kernel that supports it. */
        at += count;
        size -= (size_t)count;
    }
}

struct uuid random_uuid(void)
{
    struct uuid uuid;

    random_bytes(uuid.bytes, sizeof(uuid.bytes));
    return uuid;
}
