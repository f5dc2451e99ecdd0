#ifndef SERVER_NET_RELOAD_SOCKET_H
#define SERVER_NET_RELOAD_SOCKET_H

/* A Unix datagram socket on which the service manager requests a reload and receives the result.
 * The two alternatives are unsuitable: SIGHUP cannot report a result, and the HTTP API may need a
 * token and a certificate. The permissions of the socket file are the only access control. */

#include <stdbool.h>
#include <uv.h>

#include "kv/util/errmsg.h"

struct reload_socket {
    /* The caller sets this callback, which performs the reload. It returns 0, or nonzero with
     * `err`. */
    int (*reload)(void *context, struct errmsg *err);
    void *context;
    uv_poll_t poll;
    int fd;
    bool open;
};

/* Serves requests at `path`, replacing the socket file of an earlier process. The socket does not
 * keep the loop alive. Returns 0, or -1 with `err`. */
int reload_socket_open(struct reload_socket *server, uv_loop_t *loop, const char *path,
                       struct errmsg *err);

/* Closes the socket, or does nothing if `server` is not open. The memory of `server` must stay
 * valid until the loop has run again. */
void reload_socket_close(struct reload_socket *server);

/* Requests a reload through the socket at `path`, and blocks until the reload is done, for a minute
 * at most. Returns 0 on success. On failure, returns -1 and fills `err`. If the agent rejected its
 * configuration, `err` holds the agent's reason. */
int reload_socket_request(const char *path, struct errmsg *err);

#endif
