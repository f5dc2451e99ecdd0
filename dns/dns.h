#ifndef DNS_DNS_H
#define DNS_DNS_H

/* The DNS responder: UDP and TCP in threads of its own, answering from the local store with
 * Consul's rules (conformance NOTES-dns-cli, sections 3 to 7). Each thread owns its sockets and its
 * read transaction; answering a query allocates nothing. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/socket.h>

#include "kv/store.h"
#include "kv/util/errmsg.h"

enum {
    DNS_SERVICE_TTLS_MAX = 64,
    DNS_ADDRESSES_MAX = 8,
    DNS_RECURSORS_MAX = 8,
    DNS_THREADS_MAX = 64
};

struct dns_service_ttl {
    const char *name; /* exact, or a prefix when it ends in '*' */
    uint32_t ttl_s;
};

/* Consul's dns_config and what else names depend on. Strings are borrowed and must outlive the
 * copy's use. */
struct dns_config {
    const char *domain;     /* "consul", lower case, no final dot; "": the root */
    const char *alt_domain; /* NULL or "": none */
    const char *datacenter;
    uint32_t node_ttl_s;
    struct dns_service_ttl service_ttls[DNS_SERVICE_TTLS_MAX];
    size_t service_ttl_count;
    uint32_t udp_answer_limit; /* 3 */
    uint32_t a_record_limit;   /* 0: none */
    bool enable_truncate;
    bool only_passing;
    bool disable_compression;
    bool node_meta_txt; /* enable_additional_node_meta_txt, true */
    struct {
        uint32_t refresh_s; /* 3600 */
        uint32_t retry_s;   /* 600 */
        uint32_t expire_s;  /* 86400 */
        uint32_t min_ttl_s; /* 0 */
    } soa;
    /* "ip", "ip:port", "[ip6]:port"; others are as if not there. */
    const char *recursors[DNS_RECURSORS_MAX];
    size_t recursor_count;
    uint32_t recursor_timeout_ms; /* 2000; for each recursor */
    bool recursor_random;         /* begin with any of them, not always with the first */
    bool advertise_ra;            /* RA in answers of ours also without recursors */
    bool confirm_always;          /* allow_stale false: see dns_options.confirm */
    bool stale_bounded;           /* by max_stale_ms: older, the store is confirmed first */
    uint64_t max_stale_ms;
    /* Only what `rights` let be read is there. They are bytes for rights_new; without any, nobody
     * knows the token of DNS, and all that needs the catalog is a SERVFAIL, as in Consul. */
    bool restricted;
    struct slice rights;
};

/* --- a store that holds only what was asked for --- */

/* What the catalog is asked for by name. */
enum dns_mirror_kind {
    DNS_MIRROR_SERVICE,
    DNS_MIRROR_NODE,    /* by its name, or by what its id begins with */
    DNS_MIRROR_ADDRESS, /* an IP, as inet_ntop writes it: what is called so. All are kept, or none
                         */
    DNS_MIRROR_KINDS
};

/* What a mirror knows of a subject beyond its records. */
struct dns_mirrored {
    struct slice name; /* NODE, ADDRESS: of the node or service; empty: there is none */
    bool of_service;   /* ADDRESS: the name is a service's */
};

/* Makes the store a mirror: of the catalog it has what was asked for, and gets what is. Both are
 * called from the server's threads and must not wait. Names are in lower case. */
struct dns_mirror {
    void *context;
    /* Whether the store, as `txn` sees it, has all that there is of the subject, be it nothing.
     * `out` is filled on success, borrowed from the transaction. */
    bool (*find)(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                 struct dns_mirrored *out);
    /* Somebody waits for the subject. Once the store has it, from any thread, dns_server_mirrored.
     * `name` is borrowed. */
    void (*want)(void *context, enum dns_mirror_kind kind, struct slice name);
    uint64_t wait_ms; /* after that the answer is SERVFAIL */
};

struct dns_options {
    struct store *store;
    const struct dns_config *config;          /* copied, strings too */
    const char *addresses[DNS_ADDRESSES_MAX]; /* IP texts to listen on */
    size_t address_count;
    uint16_t port;    /* 0: any free one, see dns_server_port */
    unsigned threads; /* 0: 1; at most DNS_THREADS_MAX */
    uint64_t seed;    /* of the shuffle's generator */
    /* Asks that the store be brought up to date with the cluster; called from the server's threads,
     * must not wait. Later, from any thread, dns_server_confirm. NULL: nobody can, so what needs it
     * is SERVFAIL. */
    void (*confirm)(void *context);
    void *context;
    const struct dns_mirror *mirror; /* copied; NULL: the store has the whole catalog */
    uint64_t tcp_idle_ms;            /* 0: DNS_TCP_IDLE_MS */
    bool absent;                     /* see dns_server_set_absent */
    /* A socket for this address that somebody else has bound, the server's to close; -1: there is
     * none, and the server binds its own. NULL: there never is. `type`: SOCK_DGRAM or SOCK_STREAM.
     */
    int (*take_socket)(int type, const struct sockaddr *address);
};

struct dns_server;

enum dns_error {
    DNS_ENOMEM = -501,
    DNS_EIO = -502,     /* a socket or thread cannot be had; the errmsg tells which */
    DNS_ECONFIG = -503, /* a domain or the datacenter is no name, or the domain is too long */
};

/* Binds and starts its threads. On failure `err` names the address. The store must outlive the
 * server; it is only read, from the server's own threads. */
int dns_server_start(const struct dns_options *options, struct dns_server **out,
                     struct errmsg *err);
/* The port that it listens on, the same for all addresses, UDP and TCP. */
uint16_t dns_server_port(const struct dns_server *dns);
/* Takes effect with the next query; the configuration is copied. On failure (no memory, no domain)
 * the old one stays. */
int dns_server_reload(struct dns_server *dns, const struct dns_config *config);
/* Replaces dns_config.rights, which dns_server_reload leaves as they are. Copied. 0 or DNS_ENOMEM.
 */
int dns_server_set_rights(struct dns_server *dns, struct slice rights);
/* Puts an address, of which a copy is kept, in the place of a recursor of the configuration, until
 * the next reload. From the thread that reloads. Errors: DNS_ENOMEM, and nothing has changed. */
int dns_server_set_recursor(struct dns_server *dns, size_t index, const char *address);
/* Stops the threads within a second, closes. Accepts NULL. */
void dns_server_stop(struct dns_server *dns);

/* --- how old the store is --- */

/* The store is as the cluster's was at `at_ms` (CLOCK_MONOTONIC, milliseconds); an earlier time
 * than one told before changes nothing. From any thread. */
void dns_server_set_fresh(struct dns_server *dns, uint64_t at_ms);
/* The store does not hold the cluster's state, not even an old one: questions that need it fail
 * (SERVFAIL) until it is told to be there again. From any thread. */
void dns_server_set_absent(struct dns_server *dns, bool absent);
/* What must be confirmed now: all up to the number returned. */
uint64_t dns_server_confirm_wanted(const struct dns_server *dns);
/* The store was brought up to date after dns_server_confirm_wanted had returned `wanted`, or, with
 * `good` false, could not be. From one thread only, any one. */
void dns_server_confirm(struct dns_server *dns, uint64_t wanted, bool good);

/* --- a mirror's side --- */

/* The store has something new that was wanted. From any thread. */
void dns_server_mirrored(struct dns_server *dns);
/* When the subject was asked for last, in seconds of CLOCK_MONOTONIC; 0: never. Another subject's
 * question may count for it. From any thread. */
uint32_t dns_server_asked_s(const struct dns_server *dns, enum dns_mirror_kind kind,
                            struct slice name);

/* --- counters --- */

enum {
    DNS_RCODE_COUNT = 16,
    DNS_STALE_COUNTED_MS = 5000, /* Consul's: answers from an older store are counted as stale */
};

/* How long queries took, from the turn of their thread that received them to its end. What
 * recursors were asked for, or the store confirmed, takes longer than that. */
enum { DNS_TIMES = 24 };
struct dns_times {
    uint64_t sum_ns;
    uint64_t counts[DNS_TIMES]; /* [i]: below 2^i microseconds, and not below 2^(i-1) */
};

/* Since the start, over all threads; each number is right, together they may be of slightly
 * different moments. */
struct dns_stats {
    uint64_t udp_queries, tcp_queries;
    uint64_t domain_queries, reverse_queries; /* for names of ours, for addresses */
    uint64_t rcodes[DNS_RCODE_COUNT];         /* answers, those of recursors included */
    uint64_t silent;                          /* queries that deserve no answer */
    uint64_t truncated;                       /* answers with TC */
    uint64_t stale;            /* answers from a store older than DNS_STALE_COUNTED_MS */
    uint64_t confirmed;        /* queries that had the store confirmed, or filled, first */
    uint64_t unconfirmed;      /* queries that failed because it could not be */
    uint64_t forwarded;        /* questions to recursors, attempts counted */
    uint64_t forward_failures; /* attempts that failed or took too long */
    uint64_t forward_refused;  /* queries refused for want of room, or as loops */
    uint64_t tcp_connections;  /* accepted */
    uint64_t tcp_refused;      /* closed at once: too many of one client */
    uint64_t tcp_dropped;      /* closed for being idle, or to make room */
    uint64_t tcp_open;         /* now */
    struct dns_times domain_times, reverse_times;
    bool age_known;  /* false: never heard of the cluster since the start */
    uint64_t age_ms; /* of the store, see dns_server_set_fresh */
};

void dns_server_stats(const struct dns_server *dns, struct dns_stats *out);

/* One question to one answer, for tests and fuzzing: parses `query` (as from UDP or TCP), writes
 * the answer to `out`; returns its size, 0 for silence. `random` drives the shuffle. */
size_t dns_answer(struct store_txn *txn, const struct dns_config *config, const void *query,
                  size_t query_size, bool tcp, uint64_t now_s, uint64_t *random, void *out,
                  size_t out_bytes);

#endif
