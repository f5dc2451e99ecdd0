#ifndef SERVER_NET_UNIX_SOCKET_H
#define SERVER_NET_UNIX_SOCKET_H

/* The file of a listening Unix stream socket. */

#include "kv/util/errmsg.h"

struct unix_socket_access {
    const char *user, *group; /* A name or a number. NULL or "" keeps that of this process. */
    int mode;                 /* The permission bits, or -1 to apply the umask. */
};

/* Checks that `path` is short enough, and that the user and the group exist. Changes nothing.
 * Returns 0, or -1 with `err` set. */
int unix_socket_check(const char *path, const struct unix_socket_access *access,
                      struct errmsg *err);
/* Creates a socket at `path` with the given owner and permissions. A socket file that nothing
 * listens on is replaced; any other file is an error. Nobody can connect until the caller calls
 * listen(). Returns the descriptor, or -1 with `err` set. The caller closes the descriptor and
 * removes the file. */
int unix_socket_bind(const char *path, const struct unix_socket_access *access, struct errmsg *err);

#endif
