/* Takes over listening sockets from the service manager (socket activation). */

#include "server/net/activation.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/rtnetlink.h>
#include <linux/sock_diag.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#include <uv.h>

#include "server/base/log.h"
#include "server/net/address.h"
#include "server/net/stream.h"

enum {
    ACTIVATION_FIRST_FD = 3,
    ACTIVATION_NAME_BYTES = 128,
    ACTIVATION_ADDRESS_BYTES = 96,
    ACTIVATION_UNIT_BYTES = ACTIVATION_NAME_BYTES + 48,
    /* Maximum number of waiting clients that are rejected on one socket in one pass. It equals the
     * kernel's default maximum listen backlog. */
    ACTIVATION_REJECT_BATCH = 4096,
    ACTIVATION_NETLINK_BYTES = 8192, /* the buffer size that netlink(7) recommends */
};

struct activation_socket {
    int fd;
    int type;
    char name[ACTIVATION_NAME_BYTES];
    struct sockaddr_storage address;
    bool v6_only;
    ino_t inode;
    bool taken;
    struct sockaddr_storage taken_for; /* The configured address that the socket serves. */
};

static struct {
    struct activation_socket sockets[ACTIVATION_SOCKETS_MAX];
    size_t count;
    /* Error message about the first problem with the service manager's sockets, such as one that
     * occupies a configured port. Empty if there is none. */
    struct errmsg conflict;
} activation;

/* Compares the IP address and port, and ignores all other fields. */
static bool address_equal(const struct sockaddr *a, const struct sockaddr *b)
{
    if (a->sa_family != b->sa_family) {
        return false;
    }
    if (a->sa_family == AF_INET) {
        const struct sockaddr_in *one = (const struct sockaddr_in *)(const void *)a;
        const struct sockaddr_in *other = (const struct sockaddr_in *)(const void *)b;

        return one->sin_port == other->sin_port && one->sin_addr.s_addr == other->sin_addr.s_addr;
    }
    if (a->sa_family == AF_INET6) {
        const struct sockaddr_in6 *one = (const struct sockaddr_in6 *)(const void *)a;
        const struct sockaddr_in6 *other = (const struct sockaddr_in6 *)(const void *)b;

        return one->sin6_port == other->sin6_port &&
               memcmp(&one->sin6_addr, &other->sin6_addr, sizeof(one->sin6_addr)) == 0;
    }
    return false;
}

static bool address_is_ip(const struct sockaddr *address)
{
    return address->sa_family == AF_INET || address->sa_family == AF_INET6;
}

/* Returns the port of an IPv4 or IPv6 address. The cast works for both, because the port is at the
 * same offset. */
static unsigned address_port(const struct sockaddr *address)
{
    return ntohs(((const struct sockaddr_in *)(const void *)address)->sin_port);
}

static bool address_is_wildcard(const struct sockaddr *address)
{
    if (address->sa_family == AF_INET) {
        return ((const struct sockaddr_in *)(const void *)address)->sin_addr.s_addr == INADDR_ANY;
    }
    return IN6_IS_ADDR_UNSPECIFIED(
        &((const struct sockaddr_in6 *)(const void *)address)->sin6_addr);
}

/* Returns true if a socket bound to `outer` also receives the traffic for `inner`. Both must be IP
 * addresses. */
static bool address_covers(const struct sockaddr *outer, bool v6_only, const struct sockaddr *inner)
{
    return address_equal(outer, inner) ||
           (address_port(outer) == address_port(inner) && address_is_wildcard(outer) &&
            (outer->sa_family == inner->sa_family || (outer->sa_family == AF_INET6 && !v6_only)));
}

static void address_describe(const struct sockaddr *address, int type,
                             char out[ACTIVATION_ADDRESS_BYTES])
{
    char ip[64];

    if (address_format_ip(address, ip, sizeof(ip)) != 0) {
        (void)snprintf(out, ACTIVATION_ADDRESS_BYTES, "a socket without an IP address");
        return;
    }
    (void)snprintf(out, ACTIVATION_ADDRESS_BYTES, "%s port %u%s", ip, address_port(address),
                   type == SOCK_DGRAM ? " (UDP)" : "");
}

static const struct sockaddr *socket_address(const struct activation_socket *it)
{
    return (const struct sockaddr *)&it->address;
}

/* Returns true if this IP socket and one that is bound to `address` compete for some traffic. */
static bool socket_overlaps(const struct activation_socket *it, const struct sockaddr *address,
                            bool v6_only)
{
    return address_covers(socket_address(it), it->v6_only, address) ||
           address_covers(address, v6_only, socket_address(it));
}

/* Describes the systemd socket unit that passed this socket, for error messages. The socket's name
 * is the name of that unit, unless the unit sets FileDescriptorName=. */
static void socket_describe_unit(const struct activation_socket *it,
                                 char out[ACTIVATION_UNIT_BYTES])
{
    const bool named = it->name[0] != '\0';
    const bool is_unit = !named || strstr(it->name, ".socket") != NULL;

    (void)snprintf(
        out, ACTIVATION_UNIT_BYTES, "the socket unit %s%s",
        is_unit ? "" : "with FileDescriptorName=", named ? it->name : "proconsul.socket");
}

/* Resets the waiting connections, or discards the waiting datagrams. */
static void socket_reject_waiting(const struct activation_socket *it)
{
    const struct linger reset = {.l_onoff = 1};
    char byte;

    for (int i = 0; i < ACTIVATION_REJECT_BATCH; i++) {
        if (it->type == SOCK_DGRAM) {
            if (recv(it->fd, &byte, 1, MSG_DONTWAIT) < 0) {
                return;
            }
            continue;
        }
        const int fd = accept4(it->fd, NULL, NULL, SOCK_CLOEXEC);

        if (fd < 0) {
            return;
        }
        /* A linger time of zero makes close() reset the connection. If setting it fails, the client
         * sees an ordinary close. */
        (void)setsockopt(fd, SOL_SOCKET, SO_LINGER, &reset, sizeof(reset));
        (void)close(fd);
    }
}

/* Reads the properties of a descriptor, makes it non-blocking, and closes its port to other users.
 * Returns false if it is not a listening or datagram socket. */
static bool socket_inspect(struct activation_socket *out)
{
    socklen_t size = sizeof(out->type);
    int listens = 0, v6_only = 0;
    const int off = 0;
    const int flags = fcntl(out->fd, F_GETFL);
    struct stat status;

    if (getsockopt(out->fd, SOL_SOCKET, SO_TYPE, &out->type, &size) != 0 ||
        fstat(out->fd, &status) != 0) {
        return false;
    }
    out->inode = status.st_ino;
    /* For an IPv4 socket, getsockopt fails and leaves v6_only at 0. */
    (void)getsockopt(out->fd, IPPROTO_IPV6, IPV6_V6ONLY, &v6_only, &size);
    out->v6_only = v6_only != 0;
    /* systemd sets SO_REUSEADDR on every socket. With UDP, any user can then bind the same address
     * and receive its datagrams. A listening socket shares nothing, and needs the option so that
     * its old connections do not block the port after a restart. */
    if (out->type == SOCK_DGRAM &&
        setsockopt(out->fd, SOL_SOCKET, SO_REUSEADDR, &off, sizeof(off)) != 0) {
        return false;
    }
    size = sizeof(listens);
    if (out->type == SOCK_STREAM &&
        (getsockopt(out->fd, SOL_SOCKET, SO_ACCEPTCONN, &listens, &size) != 0 || !listens)) {
        return false;
    }
    size = sizeof(out->address);
    if (out->type == SOCK_DGRAM &&
        getpeername(out->fd, (struct sockaddr *)&out->address, &size) == 0) {
        /* An earlier Proconsul process did not use this UDP socket, and connected it to itself to
         * reject its clients (activation_end). Disconnect it again, which cannot fail. */
        (void)connect(out->fd, &(struct sockaddr){.sa_family = AF_UNSPEC}, sizeof(struct sockaddr));
    }
    size = sizeof(out->address);
    return getsockname(out->fd, (struct sockaddr *)&out->address, &size) == 0 && flags >= 0 &&
           fcntl(out->fd, F_SETFL, flags | O_NONBLOCK) == 0;
}

/* Copies the next name from the colon-separated list `*names`, and advances the list. */
static void name_next(const char **names, char out[ACTIVATION_NAME_BYTES])
{
    const size_t size = strcspn(*names, ":");

    (void)snprintf(out, ACTIVATION_NAME_BYTES, "%.*s", (int)size, *names);
    *names += size + ((*names)[size] == ':');
}

int activation_begin(struct errmsg *err)
{
    const char *pid = getenv("LISTEN_PID");
    const char *count_text = getenv("LISTEN_FDS");
    const char *names = getenv("LISTEN_FDNAMES");
    int rc = 0;

    /* If LISTEN_PID differs, the variables were meant for a parent process that did not clear
     * them. */
    if (pid != NULL && count_text != NULL && strtol(pid, NULL, 10) == (long)getpid()) {
        const long count = strtol(count_text, NULL, 10);

        names = names == NULL ? "" : names;
        for (int fd = ACTIVATION_FIRST_FD; fd < ACTIVATION_FIRST_FD + count; fd++) {
            struct activation_socket came = {.fd = fd};

            name_next(&names, came.name);
            if (fcntl(fd, F_SETFD, FD_CLOEXEC) != 0) {
                log_write(LOG_WARN, "agent", "LISTEN_FDS is %ld, but descriptor %d is not open: %s",
                          count, fd, strerror(errno));
                break;
            }
            if (activation.count == ACTIVATION_SOCKETS_MAX || !socket_inspect(&came)) {
                char unit[ACTIVATION_UNIT_BYTES];

                socket_describe_unit(&came, unit);
                rc = errmsg_set(err, -1,
                                "%s passes descriptor %d, which Proconsul cannot use; list only "
                                "ListenStream= and ListenDatagram=, at most %d, with Accept=no",
                                unit, fd, ACTIVATION_SOCKETS_MAX);
                continue;
            }
            activation.sockets[activation.count++] = came;
        }
    }
    (void)unsetenv("LISTEN_PID"); /* This fails only for an invalid name. */
    (void)unsetenv("LISTEN_FDS");
    (void)unsetenv("LISTEN_FDNAMES");
    if (rc != 0) {
        activation.conflict = *err;
    }
    return rc;
}

/* Records a conflict if a socket that the service manager passed to this process would make binding
 * `address` fail. */
static void activation_find_conflict(const char *name, int type, const struct sockaddr *address)
{
    for (size_t i = 0; i < activation.count && activation.conflict.text[0] == '\0'; i++) {
        const struct activation_socket *it = &activation.sockets[i];
        char unit[ACTIVATION_UNIT_BYTES];
        char held[ACTIVATION_ADDRESS_BYTES], wanted[ACTIVATION_ADDRESS_BYTES];

        if (it->type != type || !address_is_ip(socket_address(it))) {
            continue;
        }
        if (socket_overlaps(it, address, false)) {
            socket_describe_unit(it, unit);
            address_describe(socket_address(it), type, held);
            address_describe(address, type, wanted);
            (void)errmsg_set(&activation.conflict, -1,
                             "%s listens on %s, so Proconsul cannot open %s for %s; list exactly "
                             "the configured HTTP and DNS addresses in that unit, or disable it",
                             unit, held, wanted, name);
        }
    }
}

void activation_note_port(const char *name, int type, const char *ip, uint16_t port)
{
    struct sockaddr_storage address;

    if (stream_address(ip, port, &address) == 0) {
        activation_find_conflict(name, type, (const struct sockaddr *)&address);
    }
}

int activation_take(const char *name, int type, const struct sockaddr *address)
{
    struct activation_socket *found = NULL;

    for (size_t i = 0; i < activation.count; i++) {
        struct activation_socket *it = &activation.sockets[i];

        if (it->type != type || !address_is_ip(socket_address(it))) {
            continue;
        }
        if (address_equal(socket_address(it), address) ||
            (it->taken && address_equal((const struct sockaddr *)&it->taken_for, address))) {
            found = it;
            break;
        }
        if (found == NULL && !it->taken && strcmp(it->name, name) == 0) {
            found = it;
        }
    }
    if (found == NULL) {
        activation_find_conflict(name, type, address);
        return -1;
    }
    const int fd = fcntl(found->fd, F_DUPFD_CLOEXEC, 0);

    if (fd >= 0 && !found->taken) {
        char text[ACTIVATION_ADDRESS_BYTES];

        address_describe(socket_address(found), type, text);
        log_write(LOG_INFO, "agent", "Serving %s on the service manager's socket: %s", name, text);
        found->taken = true;
        memcpy(&found->taken_for, address,
               address->sa_family == AF_INET ? sizeof(struct sockaddr_in)
                                             : sizeof(struct sockaddr_in6));
    }
    return fd;
}

bool activation_explain_failure(struct errmsg *err)
{
    if (activation.conflict.text[0] == '\0') {
        return false;
    }
    *err = activation.conflict;
    /* Reject all waiting clients. A client left in the queue would hang, and would cause systemd to
     * start the service again. */
    for (size_t i = 0; i < activation.count; i++) {
        socket_reject_waiting(&activation.sockets[i]);
    }
    return true;
}

/* Returns true if `message` describes a UDP socket that competes with `it`, and that the service
 * manager has not passed. This process opens no such socket, because its bind() would fail. */
static bool socket_is_rival(const struct activation_socket *it, struct nlmsghdr *message)
{
    struct inet_diag_msg *other = NLMSG_DATA(message);
    const in_port_t port = other->id.idiag_sport;
    struct sockaddr_in v4 = {AF_INET, port, {other->id.idiag_src[0]}, {0}};
    struct sockaddr_in6 v6 = {.sin6_family = AF_INET6, .sin6_port = port};
    long left = (long)NLMSG_PAYLOAD(message, sizeof(*other));
    bool v6_only = false;

    for (size_t i = 0; i < activation.count; i++) {
        if (activation.sockets[i].inode == other->idiag_inode) {
            return false;
        }
    }
    if (other->idiag_family == AF_INET) {
        return socket_overlaps(it, (const struct sockaddr *)&v4, false);
    }
    memcpy(&v6.sin6_addr, other->id.idiag_src, sizeof(v6.sin6_addr));
    if (IN6_IS_ADDR_V4MAPPED(&v6.sin6_addr)) {
        v4.sin_addr.s_addr = other->id.idiag_src[3];
        return socket_overlaps(it, (const struct sockaddr *)&v4, false);
    }
    for (struct rtattr *at = (void *)(other + 1); RTA_OK(at, left); at = RTA_NEXT(at, left)) {
        if (at->rta_type == INET_DIAG_SKV6ONLY) {
            v6_only = *(const uint8_t *)RTA_DATA(at) != 0;
        }
    }
    return socket_overlaps(it, (const struct sockaddr *)&v6, v6_only);
}

/* Searches the UDP sockets of one address family with sock_diag(7), because /proc/net/udp6 does not
 * show IPV6_V6ONLY. Returns true and sets `user` to the owner of one that competes with `it`. */
static bool socket_find_rival(const struct activation_socket *it, uint8_t family, uid_t *user)
{
    const struct {
        struct nlmsghdr header;
        struct inet_diag_req_v2 body;
    } request = {
        {.nlmsg_len = sizeof(request),
         .nlmsg_type = SOCK_DIAG_BY_FAMILY,
         .nlmsg_flags = NLM_F_REQUEST | NLM_F_DUMP},
        {.sdiag_family = family,
         .sdiag_protocol = IPPROTO_UDP,
         .idiag_states = UINT32_MAX,
         .id.idiag_sport = htons((uint16_t)address_port(socket_address(it)))},
    };
    struct nlmsghdr response[ACTIVATION_NETLINK_BYTES / sizeof(struct nlmsghdr)];
    const int fd = socket(AF_NETLINK, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, NETLINK_SOCK_DIAG);
    bool found = false;
    ssize_t left;

    if (fd < 0) {
        return false;
    }
    /* The kernel produces the responses during these calls, so recv() fails only after the last one
     * or if send() has failed. */
    (void)send(fd, &request, sizeof(request), 0);
    while (!found && (left = recv(fd, response, sizeof(response), 0)) > 0) {
        for (struct nlmsghdr *at = response; NLMSG_OK(at, left); at = NLMSG_NEXT(at, left)) {
            if (at->nlmsg_type == SOCK_DIAG_BY_FAMILY && socket_is_rival(it, at)) {
                *user = ((const struct inet_diag_msg *)NLMSG_DATA(at))->idiag_uid;
                found = true;
            }
        }
    }
    (void)close(fd);
    return found;
}

bool activation_port_is_shared(struct errmsg *problem)
{
    for (size_t i = 0; i < activation.count; i++) {
        const struct activation_socket *it = &activation.sockets[i];
        char address[ACTIVATION_ADDRESS_BYTES];
        uid_t user;

        if (it->taken && it->type == SOCK_DGRAM &&
            (socket_find_rival(it, AF_INET, &user) || socket_find_rival(it, AF_INET6, &user))) {
            address_describe(socket_address(it), it->type, address);
            (void)errmsg_set(problem, -1, "A program of user %u has also bound %s", user, address);
            return true;
        }
    }
    return false;
}

void activation_end(void)
{
    struct errmsg problem;

    if (activation_port_is_shared(&problem)) {
        log_write(LOG_ERROR, "agent", "%s, and can forge DNS responses. Stop that program",
                  problem.text);
    }
    for (size_t i = 0; i < activation.count; i++) {
        const struct activation_socket *it = &activation.sockets[i];
        char unit[ACTIVATION_UNIT_BYTES], address[ACTIVATION_ADDRESS_BYTES];

        if (it->taken) {
            continue;
        }
        socket_describe_unit(it, unit);
        address_describe(socket_address(it), it->type, address);
        log_write(LOG_ERROR, "agent",
                  "%s listens on %s, which is not a configured address; clients are rejected "
                  "there. Change that unit or the configuration",
                  unit, address);
        if (it->type == SOCK_DGRAM && address_is_ip(socket_address(it))) {
            /* Once the socket is connected to itself, the kernel responds to all other senders with
             * "port unreachable". If connect() fails, their datagrams are discarded without a
             * response. */
            (void)connect(it->fd, socket_address(it), sizeof(it->address));
        }
    }
}

void activation_tick(void)
{
    /* Reject the clients of each unused socket one by one. Calling shutdown() on the socket is not
     * an option, because systemd shares the socket and would mark its unit as failed. */
    for (size_t i = 0; i < activation.count; i++) {
        if (!activation.sockets[i].taken) {
            socket_reject_waiting(&activation.sockets[i]);
        }
    }
}
