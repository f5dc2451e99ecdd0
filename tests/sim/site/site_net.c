/* The network of the site simulator, and the system calls for sockets and event descriptors.
 *
 * TCP has Linux's timing: lost segments are sent again with exponential back-off, and
 * TCP_USER_TIMEOUT and keep-alive probes end a connection. Buffers have no size limit. */

#include <arpa/inet.h>
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/timerfd.h>

#include "kv/util/buffer.h"
#include "server/net/address.h"
#include "server/net/resolve.h"
#include "server/net/tcp.h"
#include "tests/sim/site/site_os.h"

enum {
    FIRST_FD = 1 << 24, /* The first simulated descriptor. Lower numbers are real files. */
    DESCRIPTORS_MAX = 4096,
    WATCHED_MAX = 8,
    FIRST_EPHEMERAL_PORT = 32768,
    NETWORK = 0x0a000001, /* 10.0.0.1 is the address of the first host. */
};

#define RETRANSMIT_FIRST (200 * MS)
#define RETRANSMIT_SYN_FIRST SECOND
#define GIVE_UP_DEFAULT (900 * SECOND)

enum kind { KIND_STREAM, KIND_LISTENER, KIND_DATAGRAM, KIND_EVENT, KIND_TIMER, KIND_EPOLL };

struct datagram {
    struct datagram *next;
    struct host *source;
    struct sockaddr_in from, to;
    size_t size;
    char data[];
};

/* The object that a simulated descriptor refers to: a socket, an eventfd, a timerfd or an epoll
 * instance. It is never freed, because scheduled events and connected peers may still point to
 * it. */
struct file {
    enum kind kind;
    struct host *host;
    unsigned references;
    bool closed;
    struct thread *waiter;
    struct sockaddr_in local, remote;
    /* The following fields are for TCP connections. */
    struct file *peer; /* NULL until the connection is established */
    /* Links a listener to the list of connections that it has not accepted yet. */
    struct file *next;
    struct buffer received, unsent;
    size_t consumed; /* bytes of `received` that were read */
    bool shut, at_end, sending;
    int error;
    uint64_t back_off; /* current retransmission delay; 0 if none is pending */
    uint64_t failing_since, give_up_after, keep_alive;
    /* The following fields are for the other kinds of descriptor. */
    struct datagram *datagrams;
    uint64_t value; /* an eventfd's counter, or a timerfd's expiry time */
    size_t watched_count;
    struct {
        int fd;
        struct epoll_event event;
    } watched[WATCHED_MAX];
};

static struct {
    struct file *file;
    const struct process *process;
} descriptors[DESCRIPTORS_MAX];
static int descriptor_count;

/* --- descriptors --- */

static struct file *file_of(int fd)
{
    assert(fd >= FIRST_FD && descriptors[fd - FIRST_FD].file != NULL);
    return descriptors[fd - FIRST_FD].file;
}

static struct file *file_new(struct host *host, enum kind kind)
{
    struct file *file = allocate(sizeof(*file));

    file->kind = kind;
    file->host = host;
    file->local = net_address(host, 0);
    file->give_up_after = GIVE_UP_DEFAULT;
    return file;
}

static int descriptor_new(const struct process *process, struct file *file)
{
    int slot = 0;

    while (descriptors[slot].file != NULL) {
        slot++;
        assert(slot < DESCRIPTORS_MAX);
    }
    descriptor_count = slot < descriptor_count ? descriptor_count : slot + 1;
    descriptors[slot].file = file;
    descriptors[slot].process = process;
    file->references++;
    return FIRST_FD + slot;
}

static int descriptor_open(enum kind kind)
{
    return descriptor_new(process_current(), file_new(process_current()->host, kind));
}

int net_open(struct process *process, int type)
{
    return descriptor_new(
        process, file_new(process->host, type == SOCK_DGRAM ? KIND_DATAGRAM : KIND_STREAM));
}

bool net_readable(int fd, uint64_t *deadline)
{
    struct file *file = file_of(fd);
    bool any = false;

    file->waiter = thread_current();
    switch (file->kind) {
    case KIND_STREAM:
        return file->received.size > 0 || file->at_end || file->error != 0;
    case KIND_LISTENER:
        return file->next != NULL;
    case KIND_DATAGRAM:
        return file->datagrams != NULL;
    case KIND_EVENT:
        return file->value > 0;
    case KIND_TIMER:
        if (file->value != 0 && file->value < *deadline) {
            *deadline = file->value;
        }
        return file->value != 0 && file->value <= now;
    case KIND_EPOLL:
        for (size_t i = 0; i < file->watched_count; i++) {
            any |= net_readable(file->watched[i].fd, deadline);
        }
        break;
    }
    return any;
}

/* --- addresses --- */

void net_set_address(struct host *host, unsigned number)
{
    host->address_number = number;
    (void)snprintf(host->address, sizeof(host->address), "10.0.0.%u", number + 1);
    for (int i = 0; i < descriptor_count; i++) {
        struct file *file = descriptors[i].file;

        if (file != NULL && file->host == host) {
            file->local.sin_addr = net_address(host, 0).sin_addr;
        }
    }
}

struct host *net_host(uint32_t ip)
{
    for (struct host *host = hosts; host < hosts + ALL_HOSTS; host++) {
        if (NETWORK + host->address_number == ip) {
            return host;
        }
    }
    return NULL;
}

struct sockaddr_in net_address(const struct host *host, uint16_t port)
{
    return (struct sockaddr_in){
        .sin_family = AF_INET,
        .sin_port = htons(port),
        .sin_addr = {htonl(host == NULL ? INADDR_LOOPBACK : NETWORK + host->address_number)}};
}

static struct host *host_at(struct host *source, const struct sockaddr_in *address)
{
    const uint32_t ip = ntohl(address->sin_addr.s_addr);

    assert(ip == INADDR_LOOPBACK || ip - NETWORK < ALL_HOSTS);
    return ip == INADDR_LOOPBACK ? source : net_host(ip);
}

bool net_passes(const struct host *a, const struct host *b, enum traffic traffic)
{
    return !a->off && !b->off && (a->blocked[b->index] & traffic) == 0;
}

static bool packet_passes(struct host *source, const struct sockaddr_in *from,
                          const struct sockaddr_in *to)
{
    const bool gossip = ntohs(from->sin_port) == PORT_GOSSIP || ntohs(to->sin_port) == PORT_GOSSIP;

    return net_passes(source, host_at(source, to), gossip ? TRAFFIC_GOSSIP : TRAFFIC_SERVER);
}

static uint64_t packet_arrival(struct host *source, const struct sockaddr_in *to)
{
    return now + (host_at(source, to) == source ? 0 : kernel_random(100 * US, 1500 * US));
}

static struct file *file_bound(const struct host *host, enum kind kind, in_port_t port)
{
    for (int i = 0; i < descriptor_count; i++) {
        struct file *file = descriptors[i].file;

        if (file != NULL && file->host == host && file->kind == kind &&
            file->local.sin_port == port) {
            return file;
        }
    }
    return NULL;
}

static void file_choose_port(struct file *file)
{
    if (file->local.sin_port == 0) {
        file->local.sin_port = htons(FIRST_EPHEMERAL_PORT | ++file->host->last_port);
    }
}

int net_bind(int fd, const struct sockaddr_in *address)
{
    assert(address->sin_family == AF_INET);
    file_of(fd)->local = *address;
    file_choose_port(file_of(fd));
    return 0;
}

struct sockaddr_in net_name(int fd, bool peer)
{
    return peer ? file_of(fd)->remote : file_of(fd)->local;
}

/* The simulated network has no host names. A name is replaced by an invalid one that no line of
 * /etc/hosts can match, so that its lookup fails without a query to this machine's name servers. */
WRAP(struct resolve *, resolve_start,
     (uv_loop_t * loop, const char *host, uint16_t port, resolve_callback *done, void *context))
{
    struct in_addr ip;

    return REAL(resolve_start)(loop, inet_pton(AF_INET, host, &ip) == 1 ? host : "", port, done,
                               context);
}

/* The interfaces of this machine must not influence a run. */
WRAP(bool, address_is_local, (const uint8_t *ip, size_t ip_size))
{
    return address_is_loopback(ip, ip_size);
}

/* --- TCP --- */

static void stream_fail(struct file *file, int error)
{
    file->error = file->error != 0 ? file->error : error;
    thread_wake(file->waiter);
}

void net_reset_peers(const struct host *host)
{
    for (int i = 0; i < descriptor_count; i++) {
        struct file *file = descriptors[i].file;

        if (file != NULL && file->peer != NULL && file->peer->host == host && file->host != host) {
            stream_fail(file, ECONNRESET);
        }
    }
}

static void stream_establish(struct file *file, struct host *target)
{
    struct file *last = file_bound(target, KIND_LISTENER, file->remote.sin_port);

    if (last == NULL) {
        stream_fail(file, ECONNREFUSED);
        return;
    }
    file->peer = file_new(target, KIND_STREAM);
    file->peer->peer = file;
    file->peer->local = file->remote;
    file->peer->remote = file->local;
    thread_wake(last->waiter);
    thread_wake(file->waiter);
    while (last->next != NULL) {
        last = last->next;
    }
    last->next = file->peer;
}

/* Delivers everything that a connection has to send, or schedules a retransmission. */
static void stream_transmit(void *context)
{
    struct file *file = context, *peer = file->peer;

    if (file->error != 0 || (file->closed && peer == NULL)) {
        return;
    }
    if (!packet_passes(file->host, &file->local, &file->remote)) {
        const uint64_t first = peer == NULL ? RETRANSMIT_SYN_FIRST : RETRANSMIT_FIRST;

        file->failing_since = file->back_off == 0 ? now : file->failing_since;
        file->back_off = file->back_off == 0 ? first : 2 * file->back_off;
        const uint64_t end = file->failing_since + file->give_up_after;

        if (now >= end) {
            stream_fail(file, ETIMEDOUT);
        } else {
            kernel_at(now + file->back_off < end ? now + file->back_off : end, stream_transmit,
                      file);
        }
        return;
    }
    file->sending = false;
    file->back_off = 0;
    if (peer == NULL) {
        stream_establish(file, host_at(file->host, &file->remote));
    } else if (peer->error != 0 || (peer->closed && !peer->sending)) {
        stream_fail(file, ECONNRESET);
    } else {
        buffer_append_slice(&peer->received, buffer_slice(&file->unsent));
        buffer_clear(&file->unsent);
        peer->at_end = file->shut;
        thread_wake(peer->waiter);
    }
}

static void stream_send_soon(struct file *file)
{
    if (!file->sending) {
        file->sending = true;
        kernel_at(packet_arrival(file->host, &file->remote), stream_transmit, file);
    }
}

/* Sends a TCP keep-alive probe and schedules the next one. A probe is modelled as an empty segment,
 * so it detects a dead peer in the same way as data does. */
static void stream_probe(void *context)
{
    struct file *file = context;

    if (!file->closed && file->error == 0) {
        if (file->peer != NULL && !file->sending) {
            if (packet_passes(file->host, &file->local, &file->remote)) {
                file->failing_since = now;
                stream_send_soon(file);
            } else if (now - file->failing_since >= file->give_up_after) {
                stream_fail(file, ETIMEDOUT);
            }
        }
        kernel_at(now + file->keep_alive, stream_probe, file);
    }
}

void net_keep_alive(int fd, uint64_t interval)
{
    struct file *file = file_of(fd);

    if (file->keep_alive == 0) {
        file->failing_since = now;
        kernel_at(now + interval, stream_probe, file);
    }
    file->keep_alive = interval;
}

void net_listen(int fd)
{
    file_of(fd)->kind = KIND_LISTENER;
}

int net_accept(int fd)
{
    struct file *listener = file_of(fd), *file = listener->next;

    if (file == NULL) {
        return -EAGAIN;
    }
    listener->next = file->next;
    file->next = NULL;
    return descriptor_new(descriptors[fd - FIRST_FD].process, file);
}

void net_connect(int fd, const struct sockaddr_in *address)
{
    struct file *file = file_of(fd);

    file_choose_port(file);
    file->remote = *address;
    if (address->sin_addr.s_addr == htonl(INADDR_LOOPBACK)) {
        file->local.sin_addr = address->sin_addr;
    }
    stream_send_soon(file);
}

int net_connected(int fd)
{
    struct file *file = file_of(fd);

    file->waiter = thread_current();
    return file->peer != NULL ? 0 : file->error != 0 ? -file->error : -EAGAIN;
}

ssize_t net_read(int fd, void *out, size_t bytes)
{
    struct file *file = file_of(fd);
    const size_t left = file->received.size - file->consumed;
    const size_t size = left < bytes ? left : bytes;

    if (left == 0) {
        return file->at_end ? 0 : file->error != 0 ? -file->error : -EAGAIN;
    }
    memcpy(out, file->received.data + file->consumed, size);
    file->consumed += size;
    if (size == left) {
        buffer_clear(&file->received);
        file->consumed = 0;
    }
    return (ssize_t)size;
}

ssize_t net_write(int fd, struct slice data)
{
    struct file *file = file_of(fd);

    if (file->error != 0 || file->shut || file->peer == NULL) {
        return file->error != 0 ? -file->error : -EPIPE;
    }
    buffer_append_slice(&file->unsent, data);
    stream_send_soon(file);
    return (ssize_t)data.size;
}

static void stream_shut(struct file *file)
{
    if (!file->shut && file->peer != NULL) {
        file->shut = true;
        stream_send_soon(file);
    }
}

void net_close(int fd)
{
    struct file *file = file_of(fd);

    descriptors[fd - FIRST_FD].file = NULL;
    if (--file->references > 0) {
        return;
    }
    /* Close the file. If it is a listener, also close the connections that it has not accepted
     * yet. */
    for (; file != NULL; file = file->next) {
        file->closed = true;
        file->waiter = NULL;
        if (file->host->off) {
            stream_fail(file, ECONNRESET);
        }
        stream_shut(file);
    }
}

void net_close_all(const struct process *process)
{
    for (int i = 0; i < descriptor_count; i++) {
        if (descriptors[i].file != NULL && descriptors[i].process == process) {
            net_close(FIRST_FD + i);
        }
    }
}

unsigned net_servers_of(const struct process *process, bool *stalled)
{
    unsigned servers = 0;

    for (int i = 0; i < descriptor_count; i++) {
        const struct file *file = descriptors[i].file;

        if (file != NULL && descriptors[i].process == process && file->peer != NULL &&
            ntohs(file->remote.sin_port) == PORT_SERVER) {
            servers |= 1U << file->peer->host->index;
            *stalled |= file->back_off != 0 || file->peer->back_off != 0 || file->peer->closed ||
                        file->peer->error != 0;
        }
    }
    return servers;
}

bool net_server_port_backs_off(void)
{
    for (int i = 0; i < descriptor_count; i++) {
        const struct file *file = descriptors[i].file;

        if (file != NULL && file->peer != NULL && file->error == 0 && file->back_off != 0 &&
            (ntohs(file->local.sin_port) == PORT_SERVER ||
             ntohs(file->remote.sin_port) == PORT_SERVER)) {
            return true;
        }
    }
    return false;
}

unsigned net_repaired_servers_of(const struct process *process)
{
    unsigned servers = 0;

    for (int i = 0; i < descriptor_count; i++) {
        const struct file *file = descriptors[i].file;

        if (file != NULL && descriptors[i].process == process && file->peer != NULL &&
            ntohs(file->remote.sin_port) == PORT_SERVER && !file->peer->closed &&
            !net_passes(file->host, file->peer->host, TRAFFIC_SERVER) &&
            net_passes(file->host, file->peer->host, TRAFFIC_GOSSIP)) {
            servers |= 1U << file->peer->host->index;
        }
    }
    return servers;
}

/* --- UDP --- */

static void datagram_arrive(void *context)
{
    struct datagram *datagram = context;
    struct file *file =
        file_bound(host_at(datagram->source, &datagram->to), KIND_DATAGRAM, datagram->to.sin_port);

    if (file == NULL || !packet_passes(datagram->source, &datagram->from, &datagram->to)) {
        free(datagram);
        return;
    }
    struct datagram **link = &file->datagrams;

    while (*link != NULL) {
        link = &(*link)->next;
    }
    *link = datagram;
    thread_wake(file->waiter);
}

void net_send_to(int fd, const struct sockaddr_in *address, struct slice data)
{
    struct file *file = file_of(fd);
    struct datagram *datagram = allocate(sizeof(*datagram) + data.size);

    file_choose_port(file);
    datagram->source = file->host;
    datagram->from = file->local;
    datagram->to = *address;
    datagram->size = data.size;
    memcpy(datagram->data, data.data, data.size);
    if (host_at(file->host, address) == file->host) {
        datagram_arrive(datagram);
    } else {
        kernel_at(packet_arrival(file->host, address), datagram_arrive, datagram);
    }
}

ssize_t net_receive_from(int fd, void *out, size_t bytes, struct sockaddr_in *from)
{
    struct file *file = file_of(fd);
    struct datagram *datagram = file->datagrams;

    if (datagram == NULL) {
        return -EAGAIN;
    }
    const size_t size = datagram->size < bytes ? datagram->size : bytes;

    file->datagrams = datagram->next;
    memcpy(out, datagram->data, size);
    *from = datagram->from;
    free(datagram);
    return (ssize_t)size;
}

/* --- system calls, as far as the agent uses them outside libuv --- */

static int fail_with(int error)
{
    errno = error;
    return -1;
}

WRAP(int, socket, (int family, int type, int protocol))
{
    (void)protocol;
    return family != AF_INET ? fail_with(EAFNOSUPPORT)
                             : net_open(process_current(), type & ~(SOCK_NONBLOCK | SOCK_CLOEXEC));
}

WRAP(int, bind, (int fd, const struct sockaddr_in *address, socklen_t size))
{
    (void)size;
    return net_bind(fd, address);
}

WRAP(int, listen, (int fd, int backlog))
{
    (void)backlog;
    net_listen(fd);
    return 0;
}

WRAP(int, getsockname, (int fd, struct sockaddr_in *out, socklen_t *size))
{
    *out = file_of(fd)->local;
    *size = sizeof(*out);
    return 0;
}

WRAP(struct tcp_progress, tcp_progress, (int fd))
{
    return (struct tcp_progress){.queued_bytes = file_of(fd)->unsent.size};
}

WRAP(int, setsockopt, (int fd, int level, int name, const void *value, socklen_t size))
{
    (void)size;
    if (fd >= FIRST_FD && level == IPPROTO_TCP && name == TCP_USER_TIMEOUT) {
        file_of(fd)->give_up_after = *(const unsigned *)value * MS;
    }
    return 0;
}

WRAP(int, shutdown, (int fd, int how))
{
    assert(how == SHUT_WR);
    stream_shut(file_of(fd));
    return 0;
}

WRAP(int, close, (int fd))
{
    if (fd < FIRST_FD) {
        return REAL(close)(fd);
    }
    net_close(fd);
    return 0;
}

WRAP(int, fcntl, (int fd, int command, ...))
{
    va_list arguments;

    va_start(arguments, command);
    void *argument = va_arg(arguments, void *);

    va_end(arguments);
    if (fd < FIRST_FD) {
        return REAL(fcntl)(fd, command, argument);
    }
    assert(command == F_DUPFD_CLOEXEC);
    return descriptor_new(process_current(), file_of(fd));
}

WRAP(ssize_t, sendmsg, (int fd, const struct msghdr *message, int flags))
{
    (void)flags;
    assert(message->msg_iovlen == 1);
    net_send_to(fd, message->msg_name,
                slice_from(message->msg_iov->iov_base, message->msg_iov->iov_len));
    return (ssize_t)message->msg_iov->iov_len;
}

WRAP(int, sendmmsg, (int fd, struct mmsghdr *messages, unsigned count, int flags))
{
    for (unsigned i = 0; i < count; i++) {
        messages[i].msg_len = (unsigned)sendmsg(fd, &messages[i].msg_hdr, flags);
    }
    return (int)count;
}

WRAP(int, recvmmsg,
     (int fd, struct mmsghdr *messages, unsigned count, int flags, struct timespec *timeout))
{
    unsigned done = 0;

    (void)flags;
    (void)timeout;
    for (; done < count && file_of(fd)->datagrams != NULL; done++) {
        struct msghdr *header = &messages[done].msg_hdr;

        messages[done].msg_len = (unsigned)net_receive_from(
            fd, header->msg_iov->iov_base, header->msg_iov->iov_len, header->msg_name);
        header->msg_namelen = sizeof(struct sockaddr_in);
        header->msg_controllen = 0;
    }
    return done > 0 ? (int)done : fail_with(EAGAIN);
}

WRAP(int, eventfd, (unsigned value, int flags))
{
    (void)flags;
    assert(value == 0);
    return descriptor_open(KIND_EVENT);
}

WRAP(int, timerfd_create, (int clock, int flags))
{
    (void)clock;
    (void)flags;
    return descriptor_open(KIND_TIMER);
}

WRAP(int, timerfd_settime,
     (int fd, int flags, const struct itimerspec *when, struct itimerspec *old))
{
    assert(flags == TFD_TIMER_ABSTIME && old == NULL);
    file_of(fd)->value =
        (uint64_t)when->it_value.tv_sec * SECOND + (uint64_t)when->it_value.tv_nsec;
    return 0;
}

WRAP(ssize_t, read, (int fd, void *out, size_t bytes))
{
    const uint64_t one = 1;
    uint64_t deadline = NEVER;

    if (fd < FIRST_FD) {
        return REAL(read)(fd, out, bytes);
    }
    assert(file_of(fd)->kind == KIND_EVENT || file_of(fd)->kind == KIND_TIMER);
    if (!net_readable(fd, &deadline)) {
        return fail_with(EAGAIN);
    }
    file_of(fd)->value = 0;
    memcpy(out, &one, sizeof(one));
    return sizeof(one);
}

WRAP(ssize_t, write, (int fd, const void *data, size_t bytes))
{
    if (fd < FIRST_FD) {
        return disk_refuses(fd, lseek(fd, 0, SEEK_CUR), bytes) ? -1 : REAL(write)(fd, data, bytes);
    }
    assert(file_of(fd)->kind == KIND_EVENT);
    file_of(fd)->value++;
    thread_wake(file_of(fd)->waiter);
    return (ssize_t)bytes;
}

WRAP(int, epoll_create1, (int flags))
{
    (void)flags;
    return descriptor_open(KIND_EPOLL);
}

WRAP(int, epoll_ctl, (int epoll, int operation, int fd, struct epoll_event *event))
{
    struct file *file = file_of(epoll);

    assert(operation == EPOLL_CTL_ADD && file->watched_count < WATCHED_MAX);
    file->watched[file->watched_count].fd = fd;
    file->watched[file->watched_count++].event = *event;
    return 0;
}

WRAP(int, epoll_wait, (int epoll, struct epoll_event *out, int capacity, int timeout_ms))
{
    const struct file *file = file_of(epoll);
    uint64_t deadline = NEVER;
    int count = 0;

    assert(timeout_ms == 0);
    for (size_t i = 0; i < file->watched_count && count < capacity; i++) {
        if (net_readable(file->watched[i].fd, &deadline)) {
            out[count++] = file->watched[i].event;
        }
    }
    return count;
}

WRAP(int, poll, (struct pollfd * polled, nfds_t count, int timeout_ms))
{
    uint64_t deadline = timeout_ms < 0 ? NEVER : now + (uint64_t)timeout_ms * MS;

    for (bool waited = false;; waited = true) {
        int ready = 0;

        for (nfds_t i = 0; i < count; i++) {
            polled[i].revents = net_readable(polled[i].fd, &deadline) ? POLLIN : 0;
            ready += polled[i].revents != 0;
        }
        if (ready > 0 || (waited && now >= deadline)) {
            return ready;
        }
        thread_wait(deadline);
    }
}

/* Code that is compiled with _FORTIFY_SOURCE calls these functions instead of poll and read if the
 * compiler cannot prove that the buffer is large enough. */
WRAP(int, __poll_chk, (struct pollfd * polled, nfds_t count, int timeout_ms, size_t capacity))
{
    assert(count <= capacity / sizeof(*polled));
    return __wrap_poll(polled, count, timeout_ms);
}

WRAP(ssize_t, __read_chk, (int fd, void *out, size_t bytes, size_t capacity))
{
    assert(bytes <= capacity);
    return __wrap_read(fd, out, bytes);
}
