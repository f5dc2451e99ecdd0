#ifndef DNS_TRANSPORT_DNS_SERVER_INTERNAL_H
#define DNS_TRANSPORT_DNS_SERVER_INTERNAL_H

/* Declarations shared by the DNS server's source files. Each worker thread has its own sockets,
 * read transaction, copy of the configuration and buffers. Threads share only struct dns_server. */

#include <netinet/in.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/queue.h>
#include <sys/socket.h>
#include <sys/uio.h>

#include "dns/resolver/dns_resolver.h"

enum {
    /* Maximum number of datagrams read from a socket per event loop iteration. */
    DNS_BATCH_MAX = 64,
    /* Maximum size of a UDP query. A longer one is truncated and then rejected as malformed. */
    DNS_UDP_QUERY_BYTES_MAX = 4096,
    DNS_CONTROL_BYTES = 64, /* Space for a datagram's local address (IP_PKTINFO). */
    /* Maximum size of a TCP query. A longer one closes the connection. */
    DNS_TCP_QUERY_BYTES_MAX = 4096,
    /* Maximum number of TCP connections per thread. At the limit, a new connection replaces the one
     * that has been idle longest. */
    DNS_TCP_CONNS_MAX = 512,
    /* Maximum number of TCP connections per thread from one client address. */
    DNS_TCP_CONNS_PER_CLIENT = 128,
    /* Size of the per-thread buffer in which TCP responses are collected before they are
     * written. */
    DNS_TCP_OUT_BYTES = 2 * (2 + DNS_MESSAGE_BYTES_MAX),
    /* Timeout for idle connections. A connection is idle while the client neither sends a complete
     * query nor reads a response. */
    DNS_TCP_IDLE_MS = 10000,
    DNS_TCP_ACCEPTS_PER_ITERATION = 64,
    /* Maximum number of epoll events handled per event loop iteration. */
    DNS_EVENTS_MAX = 64,
    DNS_JOBS_MAX = 512, /* Maximum number of queries per thread that wait for recursors. */
    /* Maximum number of queries per thread from one client address that wait for recursors. */
    DNS_JOBS_PER_CLIENT_MAX = 256,
    /* Maximum number of identical queries per thread that are forwarded to recursors. If a recursor
     * forwards queries back to this server, the limit ends the loop. */
    DNS_JOBS_SAME_MAX = 64,
    /* Maximum number of outstanding queries to recursors per thread. Each uses a socket. */
    DNS_FORWARDS_MAX = 1024,
    /* Maximum number of queries per thread that wait for the store to be brought up to date. */
    DNS_PARKED_MAX = 512,
    /* Maximum number of queries per thread from one client address that wait for the store to be
     * brought up to date. */
    DNS_PARKED_PER_CLIENT_MAX = 256,
    /* Maximum number of queries per thread that wait for a client agent to fetch the queried name
     * from a server. */
    DNS_WAITERS_MAX = 2048,
    /* Maximum number of queries per thread from one client address that wait for a client agent to
     * fetch the queried name from a server. The limit is high because a proxy that is starting may
     * send an A and an AAAA query for each of several hundred names. */
    DNS_WAITERS_PER_CLIENT_MAX = 1024,
    DNS_FRAME_BYTES = 2, /* Size of the length prefix of a message over TCP. */
};

enum dns_source_kind {
    DNS_SOURCE_NOTICE,
    DNS_SOURCE_UDP,
    DNS_SOURCE_LISTENER,
    DNS_SOURCE_CONN,
    DNS_SOURCE_FORWARD
};

/* The object that an epoll event points to. Every struct that is polled has this as its first
 * member. */
struct dns_source {
    uint32_t magic;
    enum dns_source_kind kind;
    int fd;
};

enum { DNS_SOURCE_MAGIC = 0x444e5353 };

struct dns_conn {
    struct dns_source source;
    /* Links in the thread's list of connections, which is ordered by last activity. */
    TAILQ_ENTRY(dns_conn) link;
    struct in6_addr client; /* The client's IP address, with IPv4 mapped to IPv6. */
    uint64_t progress_ms;
    size_t waiting_count; /* Number of its queries that wait for recursors or the store. */
    /* True once the client has shut down its sending side. The connection is closed after the last
     * response. */
    bool in_over;
    size_t in_size;
    uint8_t *out; /* Output that has not been sent yet, or NULL; owned. */
    size_t out_size, out_at;
    uint8_t in[2 + DNS_TCP_QUERY_BYTES_MAX];
};

struct dns_udp_batch {
    struct mmsghdr messages[DNS_BATCH_MAX];
    struct mmsghdr responses[DNS_BATCH_MAX];
    struct iovec in_vectors[DNS_BATCH_MAX];
    struct iovec out_vectors[DNS_BATCH_MAX];
    struct sockaddr_storage peers[DNS_BATCH_MAX];
    _Alignas(struct cmsghdr) uint8_t controls[DNS_BATCH_MAX][DNS_CONTROL_BYTES];
    uint8_t in[DNS_BATCH_MAX][DNS_UDP_QUERY_BYTES_MAX];
    uint8_t out[DNS_BATCH_MAX][DNS_UDP_BYTES_MAX];
};

/* The sender of the query that is being processed. */
struct dns_sender {
    struct dns_conn *conn; /* The client's TCP connection, or NULL for UDP. */
    int udp_fd;            /* The UDP socket that received the query. */
    /* For UDP: the received datagram's header, with the client's address and the local address. */
    const struct msghdr *header;
    /* True if the query waited for the stale local store to catch up with the cluster (a
     * "confirmation") and that failed. The query is then resolved without the store, which normally
     * gives SERVFAIL. */
    bool unconfirmed;
    /* True if the query is being resolved again after a wait, so the statistics must not count it
     * twice. */
    bool again;
    /* When the query stops waiting for a client agent to fetch the names that it needs, or 0 if it
     * has not waited for that yet. */
    uint64_t mirror_deadline_ms;
    uint64_t mirror_since_ms; /* When that wait began. */
    uint64_t received_ns;     /* When the query was read. */
};

/* The connection or UDP address of a client whose query has to wait, saved so that the response can
 * be sent later. */
struct dns_client {
    struct dns_conn *conn; /* The client's TCP connection, or NULL for UDP. */
    int udp_fd;
    struct sockaddr_storage peer;
    uint64_t received_ns;
    socklen_t peer_size;
    size_t control_size;
    _Alignas(struct cmsghdr) uint8_t control[DNS_CONTROL_BYTES];
};

/* dns_worker.counts has the layout of the counters in struct dns_stats, which describes them. This
 * macro gives the index of a counter, or of the first one in an array. */
#define DNS_COUNT(field) (offsetof(struct dns_stats, field) / sizeof(uint64_t))
enum { DNS_COUNTS = DNS_COUNT(age_known) };

struct dns_forwarder;
struct dns_confirmer;
struct dns_mirror_waiters;

struct dns_worker {
    struct dns_server *server;
    pthread_t thread;
    bool started;
    int epoll_fd;
    /* This thread's eventfd. dns_server_wake signals it when waiting queries may have become
     * answerable, and at shutdown. */
    struct dns_source notice;
    struct dns_source udp[DNS_ADDRESSES_MAX];
    struct dns_source listeners[DNS_ADDRESSES_MAX];
    size_t socket_count;
    /* A descriptor held in reserve, or -1. It is closed to make accept possible when the process
     * has run out of descriptors. */
    int spare_fd;
    struct dns_zone *zone;
    unsigned zone_generation;
    struct dns_resolver *resolver;
    struct dns_udp_batch *batch;
    /* A buffer of DNS_TCP_OUT_BYTES for TCP responses, delayed responses and responses from
     * recursors. */
    uint8_t *tcp_out;
    struct store_txn txn; /* Zeroed until its first use. */
    bool txn_live;        /* It has been renewed and not reset. It may have failed. */
    bool logs;            /* The result of dns_log.is_on in this event loop iteration. */
    uint64_t random;
    uint64_t now_ms;
    uint64_t now_ns;
    uint64_t iteration_ns; /* Start of the current or most recent event loop iteration. */
    /* Number of domain queries and reverse queries already added to the latency histograms. */
    uint64_t domain_seen, reverse_seen;
    /* Time since the store was last known to be up to date, as of the last dns_worker_renew. */
    uint64_t age_ms;
    bool age_known;
    /* True while resolving a query that has already waited for the store to catch up with the
     * cluster. */
    bool confirming;
    TAILQ_HEAD(, dns_conn) conns; /* The one that has been idle longest comes first. */
    size_t conn_count;
    struct dns_forwarder *forwarder;
    struct dns_confirmer *confirmer;
    /* Queries that wait for the agent to fetch a name. NULL if there are no mirrors. */
    struct dns_mirror_waiters *waiters;
    /* Statistics, indexed by DNS_COUNT. Any thread may read them. Only this worker writes
     * them, so an increment needs no atomic read-modify-write. */
    _Atomic uint64_t counts[DNS_COUNTS];
};

struct dns_server {
    struct store *store;
    uint16_t port;
    atomic_bool stopping;
    /* The lock protects `config`. A worker reads `generation` without the lock to find out whether
     * its copy of the configuration is outdated. */
    pthread_mutex_t lock;
    struct dns_zone *config;
    atomic_uint generation;
    /* This and the next four fields are copied from dns_options at startup and never change. */
    void (*confirm)(void *context);
    struct dns_mirror mirror; /* mirror.find is NULL if the store has the whole catalog. */
    void *context;
    uint64_t tcp_idle_ms;
    struct dns_log log;
    /* Each query that waits for the store to catch up with the cluster takes a sequence number.
     * These fields hold the last number taken, the last one whose store update has finished, and
     * the last one whose update succeeded. */
    _Atomic uint64_t confirm_wanted, confirm_done, confirm_good;
    /* When the store was last known to be up to date (CLOCK_MONOTONIC), or 0 if never. */
    _Atomic uint64_t fresh_ms;
    /* Since when there has been no leader, or 0. See dns_server_set_contact for both. */
    _Atomic uint64_t leaderless_ms;
    atomic_bool stale_reads;
    /* The arguments of dns_server_set_running. running_ms is 0 once a pause has been noticed. */
    _Atomic uint64_t running_ms, resume_wait_ms;
    /* After a pause, queries wait until confirm_good exceeds this ticket, or until this time. */
    _Atomic uint64_t resume_ticket, resume_until_ms;
    _Atomic uint64_t absent_from_ms; /* See dns_server_set_absent. */
    /* When each mirror entry was last queried, in seconds, indexed by dns_mirror_slot. */
    _Atomic uint32_t queried[DNS_QUERIED_SLOTS];
    unsigned worker_count;
    struct dns_worker *workers;
};

/* Answers one query from the current store, and returns the size of the response in `out`. Returns
 * 0 if the query is ignored, or if it has to wait and will be answered later. */
size_t dns_worker_respond(struct dns_worker *worker, const struct dns_sender *sender,
                          const void *query, size_t size, void *out, size_t out_bytes);
/* Renews the worker's read transaction, so that the next queries see the latest state. */
void dns_worker_renew(struct dns_worker *worker);
/* Removes a socket from the worker's epoll set, closes it, and sets its `fd` to -1. close() alone
 * would leave it in the set while a starting child process has a copy of it; see epoll(7). */
void dns_source_close(const struct dns_worker *worker, struct dns_source *source);
static inline void dns_worker_count_by(struct dns_worker *worker, size_t which, uint64_t by)
{
    _Atomic uint64_t *count = &worker->counts[which];

    atomic_store_explicit(count, atomic_load_explicit(count, memory_order_relaxed) + by,
                          memory_order_relaxed);
}
static inline void dns_worker_count(struct dns_worker *worker, size_t which)
{
    dns_worker_count_by(worker, which, 1);
}
/* Counts a response by its rcode and TC flag, and logs it if the log is on. */
void dns_worker_note_response(struct dns_worker *worker, const struct dns_sender *sender,
                              const uint8_t *message, size_t size);

/* --- dns_client.c --- */

/* Returns the peer's address, with IPv4 mapped to IPv6. */
struct in6_addr dns_client_address(const struct sockaddr_storage *peer);
/* Returns the address of a query's sender, in the same form. */
struct in6_addr dns_sender_address(const struct dns_sender *sender);
/* Returns a hash of the sender's address, for per-client limits. */
uint32_t dns_client_hash(const struct dns_sender *sender);
/* Saves the sender of a query, so that the response can be sent later. Over TCP, the query counts
 * in the connection's waiting_count until dns_client_drop. */
void dns_client_keep(struct dns_client *client, const struct dns_sender *sender);
void dns_client_drop(struct dns_client *client);
/* Sends the `size` bytes at worker->tcp_out + DNS_FRAME_BYTES and then calls dns_client_drop. This
 * may close the client's connection. */
void dns_client_send(struct dns_worker *worker, struct dns_client *client, size_t size);
/* Resolves a query again after it has waited, and either sends the response or lets the query wait
 * once more. `client` is the query's sender, and `how` supplies the dns_sender fields `unconfirmed`
 * and `mirror_deadline_ms`. `confirmed` is true if the query has already waited for the store to
 * catch up and must not do so again. */
void dns_client_respond(struct dns_worker *worker, struct dns_client *client,
                        const struct dns_sender *how, bool confirmed, const void *query,
                        size_t size);

/* --- dns_confirm.c: queries that wait for the store to be brought up to date --- */

struct dns_confirmer *dns_confirmer_new(void); /* Freed with free(); may be NULL. */
bool dns_confirm_is_needed(const struct dns_worker *worker);
/* Returns true if there has been no leader for DNS_OUTAGE_MS. */
bool dns_worker_in_outage(const struct dns_worker *worker);
/* Asks the agent to bring the store up to date with the cluster, and holds the query back until
 * that has finished. Returns false if too many queries are waiting, the query is too large, or
 * there is no `confirm` callback. */
bool dns_confirm_begin(struct dns_worker *worker, const struct dns_sender *sender,
                       const void *query, size_t size);
/* Answers the waiting queries whose store update has succeeded or failed. */
void dns_confirm_serve(struct dns_worker *worker);
/* Returns true if the process has just been paused, and a query should wait for a confirmation. */
bool dns_confirm_is_resuming(struct dns_worker *worker);
/* Returns the milliseconds until dns_confirm_serve must end such a wait, or -1. */
int dns_confirm_wait_ms(const struct dns_worker *worker);
/* Discards a connection's queries that wait for a store update. */
void dns_confirm_drop(struct dns_worker *worker, const struct dns_conn *conn);

/* --- dns_mirror.c: queries that wait for a mirror entry --- */

struct dns_mirror_waiters *dns_mirror_waiters_new(void); /* Freed with free(); may be NULL. */
/* Makes a query wait until its missing mirror entry arrives. The resolver must have just processed
 * this query. Returns false if the query cannot wait or its deadline has passed. */
bool dns_mirror_wait(struct dns_worker *worker, const struct dns_sender *sender, const void *query,
                     size_t size);
/* Answers the waiting queries whose mirror entries are now in the store. */
void dns_mirror_serve(struct dns_worker *worker);
/* Answers the queries whose deadline has passed. For the remaining queries, requests their mirror
 * entries again. Returns the milliseconds until the next call is due, or -1 if no query waits. */
int dns_mirror_expire(struct dns_worker *worker);
/* Discards a TCP connection's queries that wait for a mirror entry. */
void dns_mirror_drop(struct dns_worker *worker, const struct dns_conn *conn);
/* Calls dns_mirror.on_use, unless this thread has just done so. */
void dns_mirror_report_use(struct dns_worker *worker);

void dns_udp_prepare(struct dns_udp_batch *batch);
void dns_udp_serve(struct dns_worker *worker, int fd);
/* Sets up `response` so that it is sent from the local address on which `query` arrived. */
void dns_udp_reuse_control(struct msghdr *response, struct msghdr *query);

void dns_tcp_accept(struct dns_worker *worker, int listener);
/* Opens the spare descriptor (dns_worker.spare_fd), whose only purpose is to be closed when the
 * process runs out of descriptors. Returns -1 on failure. */
int dns_spare_open(const struct dns_worker *worker);
void dns_tcp_serve(struct dns_worker *worker, struct dns_conn *conn, uint32_t events);
/* Closes connections that have been idle for too long. Returns the milliseconds until the next
 * connection may expire, or -1 if no connection is open. */
int dns_tcp_expire(struct dns_worker *worker);
void dns_tcp_close_all(struct dns_worker *worker);
/* Sends a delayed response. `framed` and `size` include the length prefix. This may close the
 * connection. */
void dns_tcp_deliver(struct dns_worker *worker, struct dns_conn *conn, const uint8_t *framed,
                     size_t size);

/* --- dns_upstream.c: one query to one recursor --- */

enum dns_upstream_kind {
    DNS_UPSTREAM_UDP, /* A client's UDP query. A truncated response is passed on as it is. */
    DNS_UPSTREAM_TCP,
    /* This server's own query for an external host name. It uses UDP, and retries over TCP if the
     * response is truncated. */
    DNS_UPSTREAM_LOOKUP
};

enum dns_upstream_state {
    DNS_UPSTREAM_IDLE,
    DNS_UPSTREAM_WAITING,
    DNS_UPSTREAM_RESPONDED,
    DNS_UPSTREAM_FAILED /* Connection refused, error rcode, timeout, or out of resources. */
};

struct dns_upstream {
    struct dns_source source; /* The socket. source.fd is -1 if none is open. */
    enum dns_upstream_state state;
    enum dns_upstream_kind kind;
    struct dns_worker *worker;
    struct dns_recursor recursor; /* A copy, because a reload may replace the original. */
    const uint8_t *question;      /* The query; borrowed while waiting. */
    size_t question_size;
    uint16_t id;  /* The random DNS message ID with which the query is sent. */
    bool tcp;     /* The socket is a TCP socket. */
    bool written; /* The whole query has been sent. */
    uint64_t deadline_ms;
    size_t sent;        /* Bytes of the query sent so far, including TCP's length prefix. */
    size_t frame_bytes; /* Bytes received over TCP, first into `length` and then into `body`. */
    uint8_t length[DNS_FRAME_BYTES];
    uint8_t *body;       /* Buffer for a response that arrives over TCP; owned. */
    size_t received;     /* Size of the response, which is at worker->tcp_out + DNS_FRAME_BYTES. */
    size_t question_end; /* Offset at which the response's records begin. */
    /* A truncated UDP response, saved as a fallback in case the retry over TCP fails; owned. */
    uint8_t *cut;
    size_t cut_size;
};

void dns_upstream_init(struct dns_upstream *upstream);
/* Sends the DNS message `question` to `recursor`, with a new random ID. The message must stay valid
 * until the recursor has responded or the attempt has ended otherwise. Returns false if it cannot
 * be sent. */
bool dns_upstream_query(struct dns_worker *worker, struct dns_upstream *upstream,
                        enum dns_upstream_kind kind, const struct dns_recursor *recursor,
                        const uint8_t *question, size_t size);
/* Handles an event on the socket to the recursor, and returns the new state. The state must be
 * DNS_UPSTREAM_WAITING. In state DNS_UPSTREAM_RESPONDED, the response is the `received` bytes at
 * worker->tcp_out + DNS_FRAME_BYTES. */
enum dns_upstream_state dns_upstream_serve(struct dns_upstream *upstream);
/* Ends a query to a recursor whose deadline has passed. Returns DNS_UPSTREAM_FAILED, or
 * DNS_UPSTREAM_RESPONDED if an earlier truncated UDP response can be used instead. */
enum dns_upstream_state dns_upstream_expire(struct dns_upstream *upstream);
/* Returns the time at which dns_upstream_expire must be called for a waiting upstream. */
uint64_t dns_upstream_deadline_ms(const struct dns_upstream *upstream);
/* Abandons any query in progress, closes the socket and sets the state to DNS_UPSTREAM_IDLE. */
void dns_upstream_stop(struct dns_upstream *upstream);

/* --- dns_forward.c: queries that wait for recursors --- */

struct dns_forwarder *dns_forwarder_new(void); /* Freed with free(); may be NULL. */
/* Marks the recursors that are this server itself. Call it after each change of the worker's
 * zone. */
void dns_forward_prepare(struct dns_worker *worker);
/* Returns true if the resolver's last response lacks something that a recursor or the host's
 * resolver could give. */
bool dns_forward_is_needed(const struct dns_worker *worker);
/* Asks the recursors for what the response to `query` still lacks, and answers the client once they
 * have responded. The resolver must have just processed `query`, and `seed` is the state that the
 * random generator had before that. Returns false if the query cannot wait; the caller must then
 * respond itself. */
bool dns_forward_begin(struct dns_worker *worker, const struct dns_sender *sender,
                       const void *query, size_t size, uint64_t seed);
void dns_forward_serve(struct dns_worker *worker, struct dns_source *source);
/* Ends the queries to recursors that have timed out, trying the next recursor where there is one.
 * Returns the milliseconds until the next deadline, or -1 if there is none. */
int dns_forward_expire(struct dns_worker *worker);
/* Answers the queries whose host names the host's resolver has now looked up. */
void dns_forward_serve_hosts(struct dns_worker *worker);
/* Answers the queries that have waited too long for the host's resolver, without the missing
 * addresses, or with SERVFAIL if a limit has delayed their lookup. Returns the milliseconds until
 * the next deadline, or -1 if there is none. */
int dns_forward_expire_hosts(struct dns_worker *worker);
/* Discards a connection's forwarded queries, or those of UDP clients if `conn` is NULL. */
void dns_forward_drop(struct dns_worker *worker, const struct dns_conn *conn);

#endif
