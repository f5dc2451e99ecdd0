/* The sockets between a fence and its hook. After an upgrade, the two are of different versions
 * until the fence restarts, so the names and the notes must stay as they are. */

#include "server/fence/fence_link.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "kv/util/hash.h"
#include "kv/util/units.h"

#define LINK_TYPE (SOCK_SEQPACKET | SOCK_NONBLOCK | SOCK_CLOEXEC)

static struct fence_link link_of(const char *side, uint64_t hash)
{
    struct fence_link link = {.address.sun_family = AF_UNIX};
    const int size = snprintf(link.address.sun_path + 1, sizeof(link.address.sun_path) - 1,
                              "proconsul/%s/%016" PRIx64, side, hash);

    link.size = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + 1 + (size_t)size);
    return link;
}

struct fence_links fence_links_of(const char *path)
{
    char *real = realpath(path, NULL);
    const uint64_t hash = hash_slice(HASH_INITIAL, slice_from_text(real != NULL ? real : path));

    free(real);
    return (struct fence_links){link_of("fence", hash), link_of("fence-hook", hash)};
}

/* Returns `fd` if `usable` is set, and otherwise closes it and keeps errno. */
static int keep_if(int fd, bool usable)
{
    const int error = errno;

    if (!usable && fd >= 0) {
        (void)close(fd);
    }
    errno = error;
    return usable ? fd : -1;
}

static bool is_own_user(int fd)
{
    struct ucred peer;
    socklen_t size = sizeof(peer);
    const bool own =
        getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &size) == 0 && peer.uid == geteuid();

    errno = ECONNREFUSED;
    return own;
}

int fence_link_listen(const struct fence_link *link)
{
    const int fd = socket(AF_UNIX, LINK_TYPE, 0);

    return keep_if(fd, fd >= 0 &&
                           bind(fd, (const struct sockaddr *)&link->address, link->size) == 0 &&
                           listen(fd, SOMAXCONN) == 0);
}

int fence_link_connect(const struct fence_link *link)
{
    const int fd = socket(AF_UNIX, LINK_TYPE, 0);

    return keep_if(fd, fd >= 0 &&
                           connect(fd, (const struct sockaddr *)&link->address, link->size) == 0 &&
                           is_own_user(fd));
}

int fence_link_accept(int listener)
{
    const int fd = accept4(listener, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);

    return keep_if(fd, fd >= 0 && is_own_user(fd));
}

void fence_link_send(int fd, struct fence_note note)
{
    const uint32_t words[] = {note.verdict, note.delay_ms};

    (void)send(fd, words, sizeof(words), MSG_NOSIGNAL);
}

int fence_link_receive(int fd, struct fence_note *note)
{
    uint32_t words[2];
    const ssize_t size = recv(fd, words, sizeof(words), 0);

    if (size != sizeof(words) || words[0] > FENCE_REFUSE) {
        return size < 0 && errno == EAGAIN ? 0 : -1;
    }
    *note = (struct fence_note){(enum fence_verdict)words[0], words[1]};
    return 1;
}

uint64_t fence_now_ms(void)
{
    struct timespec now;

    (void)clock_gettime(CLOCK_BOOTTIME, &now); /* It cannot fail for this clock. */
    return (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / NS_PER_MS + 1;
}
