#ifndef SERVER_FENCE_FENCE_LINK_H
#define SERVER_FENCE_FENCE_LINK_H

/* How a fence and its hook find each other: by two abstract Unix sockets, which are named after the
 * fence's file. Any user can take such a name, so both sides check the peer's user.
 *
 * The fence connects to the hook, because only that shows it at once whether a hook is running. It
 * then sends notes. The fence's own socket carries no data. It keeps a second fence from starting,
 * and a connection to it makes the fence look for the hook. */

#include <sys/socket.h>
#include <sys/un.h>

#include "server/fence/fence_rule.h"

struct fence_link {
    struct sockaddr_un address;
    socklen_t size;
};
struct fence_links {
    struct fence_link fence, hook;
};
struct fence_links fence_links_of(const char *path);

/* These return a socket that does not block, or -1 with errno set. That is ECONNREFUSED unless a
 * process of this user is at the other end. */
int fence_link_listen(const struct fence_link *link);
int fence_link_connect(const struct fence_link *link);
int fence_link_accept(int listener);

struct fence_note {
    enum fence_verdict verdict;
    uint32_t delay_ms; /* 0 if the fence does not know it */
};
/* Ignores errors, because the hook has its own deadline. */
void fence_link_send(int fd, struct fence_note note);
/* Returns 1 for a note, 0 if none is waiting, or -1 if the connection has ended. */
int fence_link_receive(int fd, struct fence_note *note);

/* Returns the clock of the rules, which both processes share. */
uint64_t fence_now_ms(void);

#endif
