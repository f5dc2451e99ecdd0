/* Implements the protocol of sd_notify(3), so that the program needs no libsystemd. */

#include "server/base/notify.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "server/base/log.h"

void notify_send(const char *state)
{
    const char *path = getenv("NOTIFY_SOCKET");
    struct sockaddr_un address = {.sun_family = AF_UNIX};

    if (path == NULL || (path[0] != '/' && path[0] != '@') ||
        strlen(path) >= sizeof(address.sun_path)) {
        return;
    }
    memcpy(address.sun_path, path, strlen(path));
    if (path[0] == '@') {
        /* A leading '@' denotes a socket in Linux's abstract namespace. */
        address.sun_path[0] = '\0';
    }
    const int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        return;
    }
    const socklen_t size = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + strlen(path));
    if (sendto(fd, state, strlen(state), MSG_NOSIGNAL, (struct sockaddr *)&address, size) < 0) {
        log_write(LOG_WARN, "agent", "cannot notify %s: %s", path, strerror(errno));
    }
    (void)close(fd);
}

uint64_t notify_pulse(void)
{
    const char *period_us = getenv("WATCHDOG_USEC");

    if (period_us == NULL) {
        return UINT32_MAX;
    }
    notify_send("WATCHDOG=1");
    return strtoull(period_us, NULL, 10) / 1000 / 4;
}
