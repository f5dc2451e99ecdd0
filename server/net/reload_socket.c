/* Implements both ends of the Unix socket that requests a configuration reload. */

#include "server/net/reload_socket.h"

#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

/* The protocol on the reload socket: any datagram requests a reload. The response is one of these
 * two status bytes, followed by the error text if there is one. */
enum { RELOAD_DONE = '+', RELOAD_FAILED = '-' };
enum { RELOAD_TIMEOUT_S = 60 };

/* Returns a new socket and stores the socket address for `path` in `*address`. On failure, returns
 * -1 and fills `err`. */
static int reload_socket_new(const char *path, struct sockaddr_un *address, struct errmsg *err)
{
    *address = (struct sockaddr_un){.sun_family = AF_UNIX};
    if (path[0] == '\0' || strlen(path) >= sizeof(address->sun_path)) {
        return errmsg_set(err, -1, "the path of the reload socket must have 1 to %zu bytes",
                          sizeof(address->sun_path) - 1);
    }
    memcpy(address->sun_path, path, strlen(path));
    const int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);

    return fd >= 0 ? fd : errmsg_set_errno(err, -1, "cannot create the reload socket");
}

static void reload_socket_on_request(uv_poll_t *poll, int status, int events)
{
    const struct reload_socket *server = poll->data;
    struct sockaddr_un client;
    socklen_t size = sizeof(client);
    struct errmsg err = {""};
    char text[1 + sizeof(err.text)];

    (void)status;
    (void)events;
    if (recvfrom(server->fd, text, 1, MSG_DONTWAIT, (struct sockaddr *)&client, &size) < 0) {
        return;
    }
    const bool done = server->reload(server->context, &err) == 0;

    (void)snprintf(text, sizeof(text), "%c%s", done ? RELOAD_DONE : RELOAD_FAILED, err.text);
    /* Errors are ignored, because the client may have timed out and the result is also logged. */
    (void)sendto(server->fd, text, strlen(text), MSG_DONTWAIT, (struct sockaddr *)&client, size);
}

int reload_socket_open(struct reload_socket *server, uv_loop_t *loop, const char *path,
                       struct errmsg *err)
{
    struct sockaddr_un address;
    struct stat file;
    const int fd = reload_socket_new(path, &address, err);

    if (fd < 0) {
        return -1;
    }
    if (lstat(path, &file) == 0 && S_ISSOCK(file.st_mode)) {
        /* Remove the socket file of an earlier process. If this fails, bind fails and reports the
         * error. */
        (void)unlink(path);
    }
    /* Restrict the socket to its owner before bind, because Linux creates the socket file with the
     * socket's mode. */
    if (fchmod(fd, S_IRUSR | S_IWUSR) != 0 ||
        bind(fd, (struct sockaddr *)&address, sizeof(address)) != 0 ||
        uv_poll_init(loop, &server->poll, fd) != 0) {
        (void)errmsg_set_errno(err, -1, "cannot open the reload socket %s", path);
        (void)close(fd);
        return -1;
    }
    server->fd = fd;
    server->open = true;
    server->poll.data = server;
    /* Cannot fail for a new handle. */
    (void)uv_poll_start(&server->poll, UV_READABLE, reload_socket_on_request);
    uv_unref((uv_handle_t *)&server->poll);
    return 0;
}

void reload_socket_close(struct reload_socket *server)
{
    if (server->open) {
        server->open = false;
        uv_close((uv_handle_t *)&server->poll, NULL);
        (void)close(server->fd);
    }
}

int reload_socket_request(const char *path, struct errmsg *err)
{
    const struct timeval timeout = {.tv_sec = RELOAD_TIMEOUT_S};
    struct sockaddr_un address;
    char text[1 + sizeof(err->text)] = "";
    const int fd = reload_socket_new(path, &address, err);
    int rc = 0;

    if (fd < 0) {
        return -1;
    }
    /* Bind with only the address family, so that Linux assigns an address to which the response can
     * be sent. See "autobind" in unix(7). */
    if (bind(fd, (struct sockaddr *)&address, sizeof(address.sun_family)) != 0 ||
        setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof(timeout)) != 0 ||
        connect(fd, (struct sockaddr *)&address, sizeof(address)) != 0 ||
        send(fd, "", 1, MSG_DONTWAIT) < 0) {
        rc = errmsg_set_errno(err, -1, "cannot reach the agent at %s", path);
    } else if (recv(fd, text, sizeof(text) - 1, 0) <= 0) {
        rc = errmsg_set(err, -1, "the agent did not respond within %d s; see its log",
                        RELOAD_TIMEOUT_S);
    } else if (text[0] != RELOAD_DONE) {
        rc = errmsg_set(err, -1, "%s", text + 1);
    }
    (void)close(fd);
    return rc;
}
