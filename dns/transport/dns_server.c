/* Starts, reloads and stops the DNS server. This file also has its sockets, threads and event
 * loop. */

#include <arpa/inet.h>
#include <assert.h>
#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <time.h>
#include <unistd.h>

#include "dns/transport/dns_server_internal.h"
#include "kv/util/units.h"

enum {
    LISTEN_BACKLOG = 256,
    /* Requested size of each UDP socket's send and receive buffers, to absorb bursts. The kernel
     * may grant less. */
    SOCKET_BUFFER_BYTES = 4 << 20,
    /* Maximum number of attempts to find a port that is free for both UDP and TCP. */
    PORT_TRIES_MAX = 32,
};

/* --- answering --- */

void dns_worker_note_response(struct dns_worker *worker, const struct dns_sender *sender,
                              const uint8_t *message, size_t size)
{
    const unsigned rcode = message[3] & (DNS_RCODE_COUNT - 1u);

    dns_worker_count(worker, DNS_COUNT(rcodes) + rcode);
    if ((message[2] & (DNS_FLAG_TC >> 8)) != 0) {
        dns_worker_count(worker, DNS_COUNT(truncated));
    }
    if (worker->logs) {
        worker->server->log.write(&(struct dns_served){.message = message,
                                                       .size = size,
                                                       .client = dns_sender_address(sender),
                                                       .tcp = sender->conn != NULL,
                                                       .received_ns = sender->received_ns});
    }
}

/* Runs the resolver. If `store` is false, the resolver treats the store as unavailable. */
static size_t worker_resolve(struct dns_worker *worker, const struct dns_sender *sender,
                             const void *query, size_t size, bool store, void *out,
                             size_t out_bytes)
{
    worker->resolver->prepared.sender = dns_sender_address(sender);
    worker->resolver->sites.since_ms =
        sender->mirror_deadline_ms != 0 ? sender->mirror_since_ms : worker->now_ms;
    const size_t response_size = dns_resolver_respond(
        worker->resolver, worker->zone, store && worker->txn_live ? &worker->txn : NULL, query,
        size, sender->conn != NULL, (uint64_t)time(NULL), &worker->random, out, out_bytes);

    /* The rest of the batch must not inherit the error. */
    if (worker->resolver->store_failed) {
        dns_worker_renew(worker);
    }
    return response_size;
}

size_t dns_worker_respond(struct dns_worker *worker, const struct dns_sender *sender,
                          const void *query, size_t size, void *out, size_t out_bytes)
{
    const struct dns_resolver *resolver = worker->resolver;
    const uint64_t seed = worker->random;
    size_t response_size =
        worker_resolve(worker, sender, query, size, !sender->unconfirmed, out, out_bytes);

    if (resolver->omitted_meta) {
        dns_worker_count(worker, DNS_COUNT(omitted_meta));
    }
    if (!sender->again) {
        dns_worker_count(worker,
                         sender->conn == NULL ? DNS_COUNT(udp_queries) : DNS_COUNT(tcp_queries));
        if (resolver->from_store) {
            dns_worker_count(worker, resolver->target.kind == DNS_TARGET_REVERSE
                                         ? DNS_COUNT(reverse_queries)
                                         : DNS_COUNT(domain_queries));
        }
    }
    if (resolver->denied) {
        dns_worker_count(worker, DNS_COUNT(denied));
    }
    if (response_size == 0) {
        dns_worker_count(worker, DNS_COUNT(silent));
        return 0;
    }
    if (resolver->view.missing) {
        if (dns_mirror_wait(worker, sender, query, size)) {
            dns_worker_count_by(worker, DNS_COUNT(confirmed), sender->mirror_deadline_ms == 0);
            return 0;
        }
        dns_worker_count(worker, DNS_COUNT(unconfirmed));
    } else if (resolver->from_remote) {
        dns_worker_count_by(worker, DNS_COUNT(stale), resolver->sites.remembered);
    } else if (resolver->from_store) {
        const bool needed = dns_confirm_is_needed(worker);
        bool refused = sender->unconfirmed;

        dns_mirror_report_use(worker);
        if ((needed || dns_confirm_is_resuming(worker)) &&
            dns_confirm_begin(worker, sender, query, size)) {
            dns_worker_count(worker, DNS_COUNT(confirmed));
            return 0;
        }
        if (needed) {
            refused = true;
            response_size = worker_resolve(worker, sender, query, size, false, out, out_bytes);
        }
        if (refused) {
            dns_worker_count(worker, DNS_COUNT(unconfirmed));
        } else if (worker->age_known && worker->age_ms > DNS_STALE_COUNTED_MS) {
            dns_worker_count(worker, DNS_COUNT(stale));
        }
    }
    if (!dns_forward_is_needed(worker)) {
        return response_size;
    }
    if (dns_forward_begin(worker, sender, query, size, seed)) {
        return 0;
    }
    return dns_resolver_refuse(worker->resolver, response_size, out, out_bytes);
}

static void worker_reset_txn(struct dns_worker *worker)
{
    dns_sites_reset(&worker->resolver->sites);
    if (worker->txn_live) {
        dns_cache_reset_txn(worker->resolver->cache, &worker->txn);
        worker->txn_live = false;
    }
}

void dns_worker_renew(struct dns_worker *worker)
{
    worker_reset_txn(worker);
    worker->resolver->view.now_s = (uint32_t)(worker->now_ms / 1000);
    worker->resolver->sites.now_ms = worker->now_ms;
    if (worker->now_ms >=
        atomic_load_explicit(&worker->server->absent_from_ms, memory_order_relaxed)) {
        return;
    }
    if (worker->txn.store == NULL) {
        store_read_begin(worker->server->store, &worker->txn);
    } else {
        store_read_renew(&worker->txn);
    }
    worker->txn_live = true;
    dns_cache_renew(worker->resolver->cache, &worker->txn);
    const uint64_t fresh_ms = atomic_load_explicit(&worker->server->fresh_ms, memory_order_relaxed);

    worker->age_known = fresh_ms != 0;
    worker->age_ms = worker->now_ms > fresh_ms ? worker->now_ms - fresh_ms : 0;
}

/* Updates this thread's copy of the configuration after a reload. If memory runs out, the old copy
 * stays in use and the next event loop iteration tries again. */
static void worker_follow_config(struct dns_worker *worker)
{
    struct dns_server *server = worker->server;
    const unsigned generation = atomic_load(&server->generation);

    if (generation == worker->zone_generation) {
        return;
    }
    pthread_mutex_lock(&server->lock);
    struct dns_zone *zone = dns_zone_new(&server->config->config);
    pthread_mutex_unlock(&server->lock);

    if (zone != NULL) {
        dns_zone_free(worker->zone);
        worker->zone = zone;
        worker->zone_generation = generation;
        dns_cache_flush(worker->resolver->cache);
        dns_sites_close(&worker->resolver->sites);
        dns_forward_prepare(worker);
    }
}

/* --- event loop --- */

static uint64_t clock_now_ns(void)
{
    struct timespec now;

    (void)clock_gettime(CLOCK_MONOTONIC, &now); /* Cannot fail with this clock. */
    return (uint64_t)now.tv_sec * NS_PER_S + (uint64_t)now.tv_nsec;
}

static void worker_read_clock(struct dns_worker *worker)
{
    worker->now_ns = clock_now_ns();
    worker->now_ms = worker->now_ns / NS_PER_MS;
}

/* Adds the queries of the event loop iteration that just ended to a latency histogram, each with
 * the duration of the whole iteration. `queries` is the counter of such queries, and `*seen` is its
 * value at the previous call. `times` is the index of the histogram's first counter. */
static void worker_count_times(struct dns_worker *worker, size_t queries, size_t times,
                               uint64_t *seen)
{
    const uint64_t total = atomic_load_explicit(&worker->counts[queries], memory_order_relaxed);
    const uint64_t ns = worker->now_ns - worker->iteration_ns;
    const uint64_t count = total - *seen;
    unsigned bucket = 0;

    if (count == 0) {
        return;
    }
    while (bucket < DNS_TIMES - 1 && ns / 1000 >= UINT64_C(1) << bucket) {
        bucket++;
    }
    *seen = total;
    dns_worker_count_by(worker, times, ns * count);
    dns_worker_count_by(worker, times + 1 + bucket, count);
}

/* Handles epoll events, connections first and listeners last. The order matters because accepting a
 * connection or delivering a delayed response may close another connection. A pending event for the
 * closed connection would then hold a dangling pointer. */
static void worker_handle_events(struct dns_worker *worker, const struct epoll_event *events,
                                 int count)
{
    struct dns_source *sockets[DNS_EVENTS_MAX];
    size_t socket_count = 0;

    assert(count <= DNS_EVENTS_MAX);
    for (int i = 0; i < count; i++) {
        struct dns_source *source = events[i].data.ptr;

        assert(source->magic == DNS_SOURCE_MAGIC);
        if (source->kind == DNS_SOURCE_CONN) {
            dns_tcp_serve(worker, (struct dns_conn *)source, events[i].events);
        } else {
            sockets[socket_count++] = source;
        }
    }
    for (size_t i = 0; i < socket_count; i++) {
        if (sockets[i]->kind == DNS_SOURCE_NOTICE) {
            uint64_t wakes;

            /* Reset the eventfd. Its value does not matter, and it may already be zero. */
            (void)!read(worker->notice.fd, &wakes, sizeof(wakes));
            dns_confirm_serve(worker);
            dns_mirror_serve(worker);
            dns_forward_serve_hosts(worker);
        }
    }
    for (size_t i = 0; i < socket_count; i++) {
        if (sockets[i]->kind == DNS_SOURCE_FORWARD) {
            dns_forward_serve(worker, sockets[i]);
        }
    }
    for (size_t i = 0; i < socket_count; i++) {
        if (sockets[i]->kind == DNS_SOURCE_LISTENER) {
            dns_tcp_accept(worker, sockets[i]->fd);
        }
    }
}

/* Returns the shorter of two timeouts in milliseconds, where -1 means no timeout. */
static int sooner(int a, int b)
{
    return a < 0 || (b >= 0 && b < a) ? b : a;
}

/* The thread's main loop. It polls the UDP sockets directly, together with an epoll descriptor that
 * covers everything else. Putting the UDP sockets in the epoll set would cost a kernel callback for
 * every datagram received or sent. */
static void *worker_main(void *argument)
{
    struct dns_worker *worker = argument;
    struct epoll_event events[DNS_EVENTS_MAX];
    struct pollfd polled[DNS_ADDRESSES_MAX + 1];
    const size_t udp_count = worker->socket_count;

    for (size_t i = 0; i <= udp_count; i++) {
        polled[i] =
            (struct pollfd){i < udp_count ? worker->udp[i].fd : worker->epoll_fd, POLLIN, 0};
    }
    while (!atomic_load(&worker->server->stopping)) {
        worker_read_clock(worker);
        worker_count_times(worker, DNS_COUNT(domain_queries), DNS_COUNT(domain_times),
                           &worker->domain_seen);
        worker_count_times(worker, DNS_COUNT(reverse_queries), DNS_COUNT(reverse_times),
                           &worker->reverse_seen);
        dns_confirm_serve(worker); /* The wait after a pause may be over. */
        const int tcp_ms = dns_tcp_expire(worker);
        /* Call dns_mirror_expire before dns_forward_expire. The former may forward queries to
         * recursors, and the poll timeout must cover their deadlines. */
        const int mirror_ms = dns_mirror_expire(worker);
        const int forward_ms = dns_forward_expire(worker);
        const int hosts_ms = dns_forward_expire_hosts(worker);
        /* Release the read snapshot before sleeping, or LMDB could not reuse the pages that it
         * refers to. */
        worker_reset_txn(worker);
        const int wait_ms = sooner(sooner(tcp_ms, mirror_ms), sooner(forward_ms, hosts_ms));

        if (poll(polled, udp_count + 1, sooner(wait_ms, dns_confirm_wait_ms(worker))) < 0) {
            continue;
        }
        worker_read_clock(worker);
        worker->iteration_ns = worker->now_ns;
        worker->logs = worker->server->log.is_on != NULL && worker->server->log.is_on();
        worker_follow_config(worker);
        if (polled[udp_count].revents != 0) {
            worker_handle_events(worker, events,
                                 epoll_wait(worker->epoll_fd, events, DNS_EVENTS_MAX, 0));
        }
        for (size_t i = 0; i < udp_count; i++) {
            if (polled[i].revents != 0) {
                dns_udp_serve(worker, polled[i].fd);
            }
        }
    }
    /* End the transaction here, because LMDB may tie a reader slot to a thread. */
    dns_sites_close(&worker->resolver->sites);
    store_read_abort(&worker->txn); /* The resolver has asked it for each query. */
    return NULL;
}

/* --- sockets --- */

struct address {
    struct sockaddr_storage storage;
    socklen_t size;
    bool wildcard;
    /* The value for IPV6_V6ONLY. It matters only for "::", because other IPv6 addresses never
     * receive IPv4. */
    bool v6_only;
};

static bool address_parse(const char *text, uint16_t port, bool v6_only, struct address *out)
{
    struct sockaddr_in v4 = {.sin_family = AF_INET, .sin_port = htons(port)};
    struct sockaddr_in6 v6 = {.sin6_family = AF_INET6, .sin6_port = htons(port)};

    memset(out, 0, sizeof(*out));
    out->v6_only = v6_only;
    if (inet_pton(AF_INET, text, &v4.sin_addr) == 1) {
        memcpy(&out->storage, &v4, sizeof(v4));
        out->size = sizeof(v4);
        out->wildcard = v4.sin_addr.s_addr == htonl(INADDR_ANY);
        return true;
    }
    if (inet_pton(AF_INET6, text, &v6.sin6_addr) == 1) {
        memcpy(&out->storage, &v6, sizeof(v6));
        out->size = sizeof(v6);
        out->wildcard = IN6_IS_ADDR_UNSPECIFIED(&v6.sin6_addr);
        return true;
    }
    return false;
}

static bool socket_set(int fd, int level, int option, int value)
{
    return setsockopt(fd, level, option, &value, sizeof(value)) == 0;
}

/* Enlarges the socket's buffers if possible. For a wildcard address it also enables PKTINFO, which
 * is needed to send each response from the address that was queried. */
static bool socket_tune_udp(int fd, int family, bool wildcard)
{
    (void)socket_set(fd, SOL_SOCKET, SO_RCVBUF, SOCKET_BUFFER_BYTES);
    (void)socket_set(fd, SOL_SOCKET, SO_SNDBUF, SOCKET_BUFFER_BYTES);
    if (!wildcard) {
        return true;
    }
    if (family == AF_INET) {
        return socket_set(fd, IPPROTO_IP, IP_PKTINFO, true);
    }
    return socket_set(fd, IPPROTO_IPV6, IPV6_RECVPKTINFO, true);
}

static void socket_close(int fd)
{
    const int error = errno;

    if (fd >= 0) {
        (void)close(fd); /* The socket has not been used, so an error loses no data. */
    }
    errno = error;
}

/* Binds a socket that shares its port with the other workers. The `first` one allows that only
 * after it is bound. Otherwise a second server of the same user could bind the same port, and would
 * silently take half of the queries. Returns false with errno set on failure. */
static bool socket_bind(int fd, const struct address *address, bool first)
{
    if (address->storage.ss_family == AF_INET6 &&
        !socket_set(fd, IPPROTO_IPV6, IPV6_V6ONLY, address->v6_only)) {
        return false;
    }
    return socket_set(fd, SOL_SOCKET, SO_REUSEPORT, !first) &&
           bind(fd, (const struct sockaddr *)&address->storage, address->size) == 0 &&
           socket_set(fd, SOL_SOCKET, SO_REUSEPORT, true);
}

/* Returns a new socket that is ready for queries, or -1 with errno set. */
static int socket_open(const struct address *address, int type, bool first)
{
    const int family = address->storage.ss_family;
    const int fd = socket(family, type | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    bool ready;

    if (fd < 0) {
        return -1;
    }
    if (type == SOCK_STREAM) {
        ready = socket_set(fd, SOL_SOCKET, SO_REUSEADDR, true) && socket_bind(fd, address, first) &&
                listen(fd, LISTEN_BACKLOG) == 0;
    } else {
        ready = socket_tune_udp(fd, family, address->wildcard) && socket_bind(fd, address, first);
    }
    if (!ready) {
        socket_close(fd);
        return -1;
    }
    return fd;
}

/* Returns an inherited socket for this address, or else the result of socket_open. */
static int socket_obtain(const struct dns_options *options, const struct address *address, int type,
                         bool first)
{
    const struct sockaddr *name = (const struct sockaddr *)&address->storage;
    const int fd = options->take_socket == NULL ? -1 : options->take_socket(type, name);

    if (fd >= 0 && type == SOCK_DGRAM) {
        /* The inherited socket may be bound to a wildcard instead of `address`, so ask for its real
         * address family. */
        struct sockaddr_storage bound = {0};
        socklen_t size = sizeof(bound);

        (void)getsockname(fd, (struct sockaddr *)&bound, &size); /* Cannot fail for a socket. */
        /* The socket is still usable if this fails. */
        (void)socket_tune_udp(fd, bound.ss_family, true);
    }
    return fd >= 0 ? fd : socket_open(address, type, first);
}

static uint16_t socket_port(int fd)
{
    struct sockaddr_storage name = {0};
    socklen_t size = sizeof(name);
    struct sockaddr_in v4; /* The port is at the same offset in both families. */

    if (getsockname(fd, (struct sockaddr *)&name, &size) != 0) {
        return 0;
    }
    memcpy(&v4, &name, sizeof(v4));
    return ntohs(v4.sin_port);
}

static_assert(offsetof(struct sockaddr_in, sin_port) == offsetof(struct sockaddr_in6, sin6_port),
              "socket_port reads both families alike");

/* Returns true if any listen address is IPv4. If none is, a socket on "::" also accepts IPv4. */
static bool options_have_v4(const struct dns_options *options)
{
    for (size_t i = 0; i < options->address_count; i++) {
        if (strchr(options->addresses[i], ':') == NULL) {
            return true;
        }
    }
    return false;
}

/* Opens or inherits the UDP and TCP sockets for one address. If the server's port is 0, picks a
 * port that is free for both protocols and stores it as the server's port. Returns 0, or -1 with
 * errno set. */
static int worker_open_pair(struct dns_worker *worker, const struct dns_options *options,
                            size_t index)
{
    const char *text = options->addresses[index];
    struct dns_server *server = worker->server;
    const bool any_port = server->port == 0;
    const bool v6_only = options_have_v4(options);

    for (unsigned tries = 0; tries < PORT_TRIES_MAX; tries++) {
        struct address address;

        if (!address_parse(text, server->port, v6_only, &address)) {
            errno = EINVAL;
            return -1;
        }
        const int udp = socket_obtain(options, &address, SOCK_DGRAM, worker == &server->workers[0]);

        if (udp < 0) {
            return -1;
        }
        const uint16_t port = socket_port(udp);

        (void)address_parse(text, port, v6_only, &address); /* It has been parsed above. */
        const int tcp = socket_obtain(options, &address, SOCK_STREAM, false);

        if (tcp >= 0) {
            server->port = port;
            worker->udp[index] = (struct dns_source){DNS_SOURCE_MAGIC, DNS_SOURCE_UDP, udp};
            worker->listeners[index] =
                (struct dns_source){DNS_SOURCE_MAGIC, DNS_SOURCE_LISTENER, tcp};
            return 0;
        }
        socket_close(udp);
        if (!any_port || errno != EADDRINUSE) {
            return -1;
        }
    }
    return -1;
}

static int worker_watch(struct dns_worker *worker, struct dns_source *source)
{
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = source};

    return epoll_ctl(worker->epoll_fd, EPOLL_CTL_ADD, source->fd, &event);
}

void dns_source_close(const struct dns_worker *worker, struct dns_source *source)
{
    /* The removal fails only for a socket that was never added. */
    (void)epoll_ctl(worker->epoll_fd, EPOLL_CTL_DEL, source->fd, NULL);
    (void)close(source->fd);
    source->fd = -1;
}

/* --- starting and stopping --- */

static void worker_deinit(struct dns_worker *worker)
{
    if (worker->forwarder != NULL) {
        dns_forward_drop(worker, NULL);
    }
    dns_tcp_close_all(worker);
    for (size_t i = 0; i < worker->socket_count; i++) {
        (void)close(worker->udp[i].fd);
        (void)close(worker->listeners[i].fd);
    }
    socket_close(worker->notice.fd);
    socket_close(worker->spare_fd);
    socket_close(worker->epoll_fd);
    dns_zone_free(worker->zone);
    if (worker->resolver != NULL) {
        dns_cache_free(worker->resolver->cache);
    }
    dns_resolver_free(worker->resolver);
    free(worker->batch);
    free(worker->tcp_out);
    free(worker->forwarder);
    free(worker->confirmer);
    free(worker->waiters);
}

static int worker_init(struct dns_worker *worker, const struct dns_options *options,
                       struct errmsg *err)
{
    struct dns_server *server = worker->server;

    worker->resolver = dns_resolver_new();
    if (worker->resolver != NULL) {
        worker->resolver->cache = dns_cache_new();
        worker->resolver->prepared.queries = options->queries;
        worker->resolver->host_names = options->host_names;
        worker->resolver->primaries.on_lookup = options->on_primary_lookup;
        worker->resolver->primaries.context = options->context;
    }
    worker->batch = calloc(1, sizeof(*worker->batch));
    worker->tcp_out = malloc(DNS_TCP_OUT_BYTES);
    worker->forwarder = dns_forwarder_new();
    worker->confirmer = dns_confirmer_new();
    worker->zone = dns_zone_new(&server->config->config);
    const bool mirrors = server->mirror.find != NULL || options->remotes != NULL;

    if (mirrors && worker->resolver != NULL) {
        worker->waiters = dns_mirror_waiters_new();
        worker->resolver->sites.remotes = options->remotes;
        worker->resolver->view.mirror = server->mirror.find != NULL ? &server->mirror : NULL;
        worker->resolver->view.queried = server->queried;
    }
    if (worker->resolver == NULL || (mirrors && worker->waiters == NULL) ||
        worker->resolver->cache == NULL || worker->batch == NULL || worker->tcp_out == NULL ||
        worker->forwarder == NULL || worker->confirmer == NULL || worker->zone == NULL) {
        return errmsg_set(err, DNS_ENOMEM, "failed to set up a DNS thread: out of memory");
    }
    dns_udp_prepare(worker->batch);
    worker->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    worker->notice = (struct dns_source){DNS_SOURCE_MAGIC, DNS_SOURCE_NOTICE,
                                         eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)};
    worker->spare_fd = dns_spare_open(worker);
    if (worker->epoll_fd < 0 || worker->notice.fd < 0 || worker->spare_fd < 0 ||
        worker_watch(worker, &worker->notice) != 0) {
        return errmsg_set_errno(err, DNS_EIO, "failed to set up a DNS thread");
    }
    for (size_t i = 0; i < options->address_count; i++) {
        if (worker_open_pair(worker, options, i) != 0) {
            return errmsg_set_errno(err, DNS_EIO, "failed to listen for DNS on %s, port %u",
                                    options->addresses[i], (unsigned)server->port);
        }
        worker->socket_count++;
        if (worker_watch(worker, &worker->listeners[i]) != 0) {
            return errmsg_set_errno(err, DNS_EIO, "failed to poll the DNS listener on %s",
                                    options->addresses[i]);
        }
    }
    dns_forward_prepare(worker);
    return 0;
}

static int server_start_threads(struct dns_server *server, struct errmsg *err)
{
    for (unsigned i = 0; i < server->worker_count; i++) {
        struct dns_worker *worker = &server->workers[i];
        const int rc = pthread_create(&worker->thread, NULL, worker_main, worker);

        if (rc != 0) {
            errno = rc;
            return errmsg_set_errno(err, DNS_EIO, "failed to start a DNS thread");
        }
        worker->started = true;
    }
    return 0;
}

int dns_server_start(const struct dns_options *options, struct dns_server **out, struct errmsg *err)
{
    struct dns_server *server = calloc(1, sizeof(*server));
    int rc = 0;

    assert(options->store != NULL);
    assert(options->address_count <= DNS_ADDRESSES_MAX);
    assert(options->threads <= DNS_THREADS_MAX);
    if (server == NULL) {
        return errmsg_set(err, DNS_ENOMEM, "failed to set up the DNS server: out of memory");
    }
    server->store = options->store;
    server->port = options->port;
    server->confirm = options->confirm;
    server->log = options->log;
    if (options->mirror != NULL) {
        server->mirror = *options->mirror;
    }
    server->context = options->context;
    atomic_init(&server->absent_from_ms, options->absent ? 0 : UINT64_MAX);
    server->tcp_idle_ms = options->tcp_idle_ms == 0 ? DNS_TCP_IDLE_MS : options->tcp_idle_ms;
    pthread_mutex_init(&server->lock, NULL);
    atomic_init(&server->stopping, false);
    atomic_init(&server->generation, 0);
    server->config = dns_zone_new(options->config);
    if (server->config == NULL) {
        const struct dns_config *config = options->config;

        rc = errmsg_set(
            err, DNS_ECONFIG,
            "domain \"%s\", alt_domain \"%s\" or datacenter \"%s\" is not a valid DNS name",
            config->domain, config->alt_domain == NULL ? "" : config->alt_domain,
            config->datacenter);
    }
    const unsigned threads = options->threads == 0 ? 1 : options->threads;

    server->workers = rc == 0 ? calloc(threads, sizeof(*server->workers)) : NULL;
    if (rc == 0 && server->workers == NULL) {
        rc = errmsg_set(err, DNS_ENOMEM, "failed to set up the DNS threads: out of memory");
    }
    for (unsigned i = 0; i < threads && rc == 0; i++) {
        assert(server->workers != NULL);
        struct dns_worker *worker = &server->workers[i];

        worker->server = server;
        TAILQ_INIT(&worker->conns);
        worker->epoll_fd = -1;
        worker->notice.fd = -1;
        worker->spare_fd = -1;
        worker->random = options->seed + i * 0x9e3779b97f4a7c15u;
        server->worker_count = i + 1;
        rc = worker_init(worker, options, err);
    }
    if (rc == 0) {
        rc = server_start_threads(server, err);
    }
    if (rc != 0) {
        dns_server_stop(server);
        return rc;
    }
    *out = server;
    return 0;
}

uint16_t dns_server_port(const struct dns_server *dns)
{
    return dns->port;
}

static int server_configure(struct dns_server *dns, const struct dns_config *config)
{
    struct dns_zone *zone = dns_zone_new(config);

    if (zone == NULL) {
        return DNS_ECONFIG;
    }
    pthread_mutex_lock(&dns->lock);
    struct dns_zone *old = dns->config;

    dns->config = zone;
    atomic_fetch_add(&dns->generation, 1);
    pthread_mutex_unlock(&dns->lock);
    dns_zone_free(old);
    return 0;
}

int dns_server_reload(struct dns_server *dns, const struct dns_config *config)
{
    struct dns_config next = *config;

    next.restricted = dns->config->config.restricted;
    next.permissions = dns->config->config.permissions;
    next.corrections = dns->config->config.corrections;
    return server_configure(dns, &next);
}

int dns_server_set_permissions(struct dns_server *dns, bool restricted, struct slice permissions)
{
    struct dns_config next = dns->config->config;
    const bool same = next.restricted == restricted && slice_equal(permissions, next.permissions);

    next.restricted = restricted;
    next.permissions = permissions;
    return same || server_configure(dns, &next) == 0 ? 0 : DNS_ENOMEM;
}

int dns_server_set_corrections(struct dns_server *dns, struct slice corrections)
{
    struct dns_config next = dns->config->config;

    next.corrections = corrections;
    return server_configure(dns, &next) == 0 ? 0 : DNS_ENOMEM;
}

int dns_server_set_recursor(struct dns_server *dns, size_t index, const char *address)
{
    /* No lock is needed, because only this thread changes the configuration. */
    struct dns_config config = dns->config->config;

    assert(index < config.recursor_count);
    config.recursors[index] = address;
    return dns_server_reload(dns, &config) == 0 ? 0 : DNS_ENOMEM;
}

void dns_server_stats(const struct dns_server *dns, struct dns_stats *out)
{
    const uint64_t fresh_ms = atomic_load(&dns->fresh_ms);
    const uint64_t now_ms = clock_now_ns() / NS_PER_MS;
    uint64_t sums[DNS_COUNTS] = {0};

    for (unsigned i = 0; i < dns->worker_count; i++) {
        for (size_t which = 0; which < DNS_COUNTS; which++) {
            sums[which] +=
                atomic_load_explicit(&dns->workers[i].counts[which], memory_order_relaxed);
        }
    }
    memcpy(out, sums, sizeof(sums));
    out->age_known = fresh_ms != 0;
    out->age_ms = fresh_ms != 0 && now_ms > fresh_ms ? now_ms - fresh_ms : 0;
}

void dns_server_stop(struct dns_server *dns)
{
    if (dns == NULL) {
        return;
    }
    atomic_store(&dns->stopping, true);
    dns_server_wake(dns);
    for (unsigned i = 0; i < dns->worker_count; i++) {
        if (dns->workers[i].started) {
            pthread_join(dns->workers[i].thread, NULL);
        }
    }
    for (unsigned i = 0; i < dns->worker_count; i++) {
        worker_deinit(&dns->workers[i]);
    }
    free(dns->workers);
    dns_zone_free(dns->config);
    pthread_mutex_destroy(&dns->lock);
    free(dns);
}

void dns_server_set_absent(struct dns_server *dns, bool absent)
{
    enum { PRESENT_MS = 2000 };

    atomic_store(&dns->absent_from_ms, absent ? 0 : clock_now_ns() / NS_PER_MS + PRESENT_MS);
}

struct dns_peek *dns_server_peek(struct dns_server *dns)
{
    pthread_mutex_lock(&dns->lock);
    struct dns_peek *peek = dns_peek_new(&dns->config->config,
                                         atomic_load(&dns->absent_from_ms) == 0 ? NULL : dns->store,
                                         dns->mirror.find != NULL ? &dns->mirror : NULL);
    pthread_mutex_unlock(&dns->lock);

    return peek;
}
