/* The `troubleshoot ports` command, which tests whether a host accepts TCP connections. */

#include <sys/socket.h>
#include <unistd.h>

#include "kv/util/decimal.h"
#include "server/cli/cli.h"
#include "server/cli/core/cli_client.h"
#include "server/net/resolve.h"

#define TROUBLESHOOT_PORTS "8600,8500,8501,8502,8503,8301,8302,8300" /* Consul's default ports */

enum { TROUBLESHOOT_CONNECT_S = 5 }; /* timeout of one connection attempt */

static bool port_is_open(const struct resolve_result *host)
{
    const struct timeval timeout = {.tv_sec = TROUBLESHOOT_CONNECT_S};
    bool open = false;

    for (size_t i = 0; i < host->count && !open; i++) {
        const union resolve_address *address = &host->addresses[i];
        const int fd = socket(address->any.sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0);

        if (fd >= 0) {
            /* On Linux, the send timeout also limits connect(). */
            open = setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof(timeout)) == 0 &&
                   connect(fd, &address->any, resolve_address_size(address)) == 0;
            (void)close(fd); /* Nothing was sent. */
        }
    }
    return open;
}

/* Removes the first port from the comma-separated `*list`, which becomes NULL after the last one.
 * Returns the port, or 0 if it is invalid. */
static unsigned port_take(const char **list)
{
    const struct slice text = slice_from(*list, strcspn(*list, ","));
    uint64_t port;

    *list = text.data[text.size] == ',' ? text.data + text.size + 1 : NULL;
    return decimal_parse(text, UINT16_MAX, &port) ? (unsigned)port : 0;
}

int cli_troubleshoot_ports(const struct cli_call *call)
{
    const char *host = cli_option_text(call, "host");
    const char *given = cli_option_text(call, "ports");
    const char *ports = given != NULL ? given : TROUBLESHOOT_PORTS;

    if (host == NULL) {
        return cli_fail("-host is required.");
    }
    for (const char *rest = ports; rest != NULL;) {
        if (port_take(&rest) == 0) {
            return cli_fail("-ports must be a comma-separated list of numbers from 1 to 65535");
        }
    }
    while (ports != NULL) {
        const uint16_t port = (uint16_t)port_take(&ports);
        struct resolve_result found;
        const int rc = resolve_blocking(host, port, &found);

        if (rc != 0) {
            return cli_fail("Failed to resolve %s: %s", host, resolve_strerror(rc));
        }
        cli_printf("TCP: Port %u on %s is %s.\n", port, host,
                   port_is_open(&found) ? "open"
                                        : "closed, unreachable, or the connection timed out");
    }
    return 0;
}
