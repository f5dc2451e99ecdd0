/* Sends and receives the datagrams. libuv's own UDP sockets cannot respond from the address to
 * which a request was sent, which a host with several addresses needs behind a firewall. */

#include <errno.h>
#include <unistd.h>

#include "server/fence/fence_datagram.h"
#include "server/fence/fence_internal.h"
#include "server/net/address.h"

enum {
    BIND_RETRY_MS = 1000,
    COMPLAINT_MS = 60 * 1000,
    BATCH_MAX = 64, /* A flood must not starve the timer. */
};

/* Turns the destination of a received datagram into the source of its response. The routing table
 * still chooses the interface. */
static void keep_local_address(struct msghdr *header)
{
    for (struct cmsghdr *control = CMSG_FIRSTHDR(header); control != NULL;
         control = CMSG_NXTHDR(header, control)) {
        memset(CMSG_DATA(control) + (control->cmsg_level == IPPROTO_IP
                                         ? offsetof(struct in_pktinfo, ipi_ifindex)
                                         : offsetof(struct in6_pktinfo, ipi6_ifindex)),
               0, sizeof(int));
    }
}

static void complain(struct fence_process *process, const struct sockaddr *source)
{
    char ip[INET6_ADDRSTRLEN] = "";
    const uint64_t now_ms = fence_now_ms();

    if (now_ms >= process->network.complaint_ms) {
        process->network.complaint_ms = now_ms + COMPLAINT_MS;
        (void)address_format_ip(source, ip, sizeof(ip));
        fence_log(LOG_WARN,
                  "ignoring datagrams with a wrong key. All members need the same key and prefix: "
                  "from=%s",
                  ip);
    }
}

static void receive(struct fence_process *process, int fd, struct msghdr *header, size_t size)
{
    struct buffer *out = &process->network.datagram;
    struct fence_message message;
    const enum fence_datagram_result result = fence_datagram_decode(
        &process->file, slice_from(header->msg_iov->iov_base, size), &message);

    if (result == FENCE_DATAGRAM_WRONG_KEY) {
        complain(process, header->msg_name);
    }
    if (result != FENCE_DATAGRAM_OK ||
        (message.kind == FENCE_ASK && !fence_verdict_look(process))) {
        return;
    }
    const struct fence_message response =
        fence_on_message(&process->saved.rules, &message, fence_now_ms());

    fence_advance(process);
    if (response.kind == FENCE_NOTHING) {
        return;
    }
    fence_state_save(process);
    fence_datagram_encode(&process->file, &response, out);
    *header->msg_iov = (struct iovec){out->data, out->size};
    keep_local_address(header);
    if (!out->failed) {
        (void)sendmsg(fd, header, 0); /* The rules cope with a lost datagram. */
    }
}

static void on_readable(uv_poll_t *poll, int status, int events)
{
    const int fd = CONTAINER_OF(poll, struct fence_socket, poll)->fd;

    (void)events;
    for (int i = 0; i < BATCH_MAX; i++) {
        char bytes[FENCE_DATAGRAM_BYTES + 1];
        _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(struct in6_pktinfo))];
        union resolve_address source;
        struct msghdr header = {.msg_name = &source,
                                .msg_namelen = sizeof(source),
                                .msg_iov = &(struct iovec){bytes, sizeof(bytes)},
                                .msg_iovlen = 1,
                                .msg_control = control,
                                .msg_controllen = sizeof(control)};
        const ssize_t size = recvmsg(fd, &header, 0);

        if (size < 0) {
            break;
        }
        receive(poll->data, fd, &header, (size_t)size);
    }
    if (status != 0) { /* libuv stops after an error, which recvmsg has cleared. */
        (void)uv_poll_start(poll, UV_READABLE, on_readable);
    }
}

/* An IPv6 socket also serves IPv4, as Patroni's does. */
static int open_socket(int family)
{
    const int fd = socket(family, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    const int on = 1, off = 0;

    if (fd >= 0 && family == AF_INET6) {
        (void)setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &off, sizeof(off));
        (void)setsockopt(fd, IPPROTO_IPV6, IPV6_RECVPKTINFO, &on, sizeof(on));
    } else if (fd >= 0) {
        (void)setsockopt(fd, IPPROTO_IP, IP_PKTINFO, &on, sizeof(on));
    }
    return fd;
}

/* Returns NULL, or why it has failed. */
static const char *bind_to(struct fence_process *process, const union resolve_address *address)
{
    const union resolve_address any = {
        .v4 = {.sin_family = AF_INET, .sin_port = address->v4.sin_port}};
    int fd = open_socket(address->any.sa_family);

    if (fd < 0 && errno == EAFNOSUPPORT && strcmp(process->file.listen.host, "::") == 0) {
        address = &any; /* The kernel has no IPv6. */
        fd = open_socket(AF_INET);
    }
    if (fd >= 0 && bind(fd, &address->any, resolve_address_size(address)) != 0) {
        const int error = errno;

        (void)close(fd);
        return strerror(error);
    }
    return fence_socket_open(process, &process->network.bound, fd, on_readable) ? NULL
                                                                                : strerror(errno);
}

static void on_resolved(void *context, int status, const struct resolve_result *result)
{
    struct fence_process *process = context;
    const struct fence_endpoint *listen = &process->file.listen;
    const char *problem =
        status == 0 ? bind_to(process, &result->addresses[0]) : resolve_strerror(status);

    process->network.bind_lookup = NULL;
    if (problem != NULL && !process->network.bind_failed) {
        fence_log(LOG_ERROR,
                  "cannot listen on UDP: %s. This member gives no promises until that works. Check "
                  "listen: host=%s port=%u",
                  problem, listen->host, listen->port);
    } else if (problem == NULL && process->network.bind_failed) {
        fence_log(LOG_INFO, "listening on UDP: host=%s port=%u", listen->host, listen->port);
    }
    process->network.bind_failed = problem != NULL;
}

void fence_network_tick(struct fence_process *process, uint64_t now_ms)
{
    if (process->network.bound.fd < 0 && process->network.bind_lookup == NULL &&
        now_ms >= process->network.bind_ms) {
        process->network.bind_ms = now_ms + BIND_RETRY_MS;
        process->network.bind_lookup =
            resolve_start(process->loop, process->file.listen.host, process->file.listen.port,
                          on_resolved, process);
    }
}

static void send_to(struct fence_process *process, const union resolve_address *address)
{
    const struct buffer *bytes = &process->network.datagram;
    struct fence_socket *spare = &process->network.spare;
    const socklen_t size = resolve_address_size(address);

    if (sendto(process->network.bound.fd, bytes->data, bytes->size, 0, &address->any, size) >= 0) {
        return;
    }
    /* The port is not bound yet, or its address has another family or cannot reach the member. */
    if (spare->fd >= 0 || fence_socket_open(process, spare, open_socket(AF_INET6), on_readable) ||
        fence_socket_open(process, spare, open_socket(AF_INET), on_readable)) {
        (void)sendto(spare->fd, bytes->data, bytes->size, 0, &address->any, size);
    }
}

void fence_network_send(struct fence_process *process, const struct fence_actions *actions)
{
    struct fence_message message = actions->message;

    for (uint32_t i = 0; message.kind != FENCE_NOTHING && i < actions->receivers.count; i++) {
        const struct fence_host *host = fence_host_find(process, actions->receivers.items[i]);

        message.to = actions->receivers.items[i];
        fence_datagram_encode(&process->file, &message, &process->network.datagram);
        for (uint32_t k = 0;
             host != NULL && !process->network.datagram.failed && k < host->address_count; k++) {
            send_to(process, &host->addresses[k]);
        }
    }
}
