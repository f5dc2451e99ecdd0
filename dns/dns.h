#ifndef DNS_DNS_H
#define DNS_DNS_H

/* The DNS server. It serves UDP and TCP in its own threads, and answers from the local store
 * according to Consul's rules (conformance NOTES-dns-cli, sections 3 to 7). Each thread has its own
 * sockets and read transaction. Answering a query does not allocate memory. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/socket.h>

#include "kv/store.h"
#include "kv/util/errmsg.h"

enum {
    /* Maximum number of entries in dns_config.service_ttl. */
    DNS_SERVICE_TTLS_MAX = 64,
    /* Maximum number of addresses on which the DNS server listens. */
    DNS_ADDRESSES_MAX = 8,
    /* Maximum number of recursors. */
    DNS_RECURSORS_MAX = 8,
    /* Maximum number of DNS threads. */
    DNS_THREADS_MAX = 64
};

struct dns_service_ttl {
    const char *name; /* A service name, or a prefix followed by '*'. */
    uint32_t ttl_s;
};

/* Consul's dns_config, plus the other settings that responses depend on. The strings are
 * borrowed. */
struct dns_config {
    /* Lower case, without a final dot, such as "consul". Empty means the root. */
    const char *domain;
    const char *alt_domain; /* NULL or empty if there is none. */
    const char *datacenter;
    uint32_t node_ttl_s;
    struct dns_service_ttl service_ttls[DNS_SERVICE_TTLS_MAX];
    size_t service_ttl_count;
    uint32_t udp_answer_limit; /* Default: 3. */
    uint32_t a_record_limit;   /* 0 means no limit. */
    bool enable_truncate;
    bool only_passing;
    bool disable_compression;
    bool node_meta_txt; /* enable_additional_node_meta_txt; default: true. */
    struct {
        uint32_t refresh_s; /* Default: 3600. */
        uint32_t retry_s;   /* Default: 600. */
        uint32_t expire_s;  /* Default: 86400. */
        uint32_t min_ttl_s; /* Default: 0. */
        /* The SOA record that answers an SOA query is owned by the queried name. */
        bool use_query_name;
    } soa;
    bool negative_ns; /* Negative responses have both an SOA record and an NS record. */
    /* Each is "ip", "ip:port" or "[ip6]:port". Entries in any other form are ignored. */
    const char *recursors[DNS_RECURSORS_MAX];
    size_t recursor_count;
    uint32_t recursor_timeout_ms; /* Per recursor; default: 2000. */
    bool recursor_random;         /* Start with a random recursor instead of the first. */
    bool advertise_ra;            /* Set the RA flag even if there are no recursors. */
    /* allow_stale is false, so update the store before every answer (dns_options.confirm). */
    bool confirm_always;
    bool stale_bounded; /* If the store is older than max_stale_ms, update it before answering. */
    uint64_t max_stale_ms;
    /* If true, responses include only what the permissions in `rights` allow the DNS token to read.
     * `rights` is in the encoding that rights_new parses. If `rights` is empty, the DNS token is
     * unknown. As in Consul, every query that needs the catalog then gets SERVFAIL. */
    bool restricted;
    struct slice rights;
};

/* --- mirrors: stores that hold only the names that were queried --- */

/* The kinds of mirror entry. */
enum dns_mirror_kind {
    DNS_MIRROR_SERVICE,
    DNS_MIRROR_NODE, /* Looked up by name or ID prefix. */
    /* Reverse lookup of an IP in inet_ntop format. All addresses are mirrored together. */
    DNS_MIRROR_ADDRESS,
    DNS_MIRROR_KINDS
};

/* The result of looking up a mirror entry. */
struct dns_mirrored {
    struct slice name; /* For NODE and ADDRESS: the matching node or service, or empty if none. */
    bool of_service;   /* For ADDRESS: `name` is a service rather than a node. */
};

/* Callbacks for a mirror. A mirror is a client agent's store, which fetches parts of the catalog on
 * demand. The callbacks run on the DNS threads and must not block. Names are in lower case. */
struct dns_mirror {
    void *context;
    /* Returns true and fills in `out` if the store has the entry. An entry that says that the name
     * does not exist also counts. `out` borrows from `txn`. */
    bool (*find)(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                 struct dns_mirrored *out);
    /* Requests an entry that a query is waiting for. Once the entry is in the store, call
     * dns_server_mirrored from any thread. `name` is borrowed. */
    void (*want)(void *context, enum dns_mirror_kind kind, struct slice name);
    uint64_t wait_ms; /* How long a query waits for an entry before it gets SERVFAIL. */
};

struct dns_options {
    struct store *store;
    const struct dns_config *config;          /* Copied, including its strings. */
    const char *addresses[DNS_ADDRESSES_MAX]; /* IP addresses to listen on. */
    size_t address_count;
    uint16_t port;    /* 0 selects a free port; see dns_server_port. */
    unsigned threads; /* At most DNS_THREADS_MAX; 0 means 1. */
    uint64_t seed;    /* Seed for shuffling the records. */
    /* Requests a confirmation, which means bringing the store up to date with the cluster. The
     * callback runs on the DNS threads and must not block. Report the outcome later with
     * dns_server_confirm. If the callback is NULL, queries that need a confirmation get
     * SERVFAIL. */
    void (*confirm)(void *context);
    void *context;
    const struct dns_mirror *mirror; /* Copied. NULL if the store has the whole catalog. */
    uint64_t tcp_idle_ms;            /* 0 means DNS_TCP_IDLE_MS. */
    bool absent;                     /* See dns_server_set_absent. */
    /* Optional. Returns an inherited socket that is already bound to `address`. The server then
     * owns that socket. Returns -1 if the server should bind a new socket. `type` is SOCK_DGRAM or
     * SOCK_STREAM. */
    int (*take_socket)(int type, const struct sockaddr *address);
};

struct dns_server;

enum dns_error {
    DNS_ENOMEM = -501,
    DNS_EIO = -502,     /* A socket or thread could not be created; see the errmsg. */
    DNS_ECONFIG = -503, /* A domain or the datacenter is not a valid DNS name, or is too long. */
};

/* Binds the sockets and starts the threads. The caller frees `*out` with dns_server_stop. The
 * store, which the threads only read, must outlive the server. Returns 0, or a dns_error with the
 * reason in `err`. */
int dns_server_start(const struct dns_options *options, struct dns_server **out,
                     struct errmsg *err);
/* Returns the port that the server listens on, which is the same for all addresses and for UDP and
 * TCP. */
uint16_t dns_server_port(const struct dns_server *dns);
/* Copies a new configuration, which applies from the next query on. Returns DNS_ECONFIG and keeps
 * the old configuration if a name is invalid or memory runs out. */
int dns_server_reload(struct dns_server *dns, const struct dns_config *config);
/* Replaces dns_config.rights with a copy of `rights`. dns_server_reload never changes that field.
 * Returns 0 or DNS_ENOMEM. */
int dns_server_set_rights(struct dns_server *dns, struct slice rights);
/* Replaces the configured recursor at `index` with a copy of `address`, until the next reload. Call
 * it from the thread that calls dns_server_reload. Returns 0, or DNS_ENOMEM with nothing
 * changed. */
int dns_server_set_recursor(struct dns_server *dns, size_t index, const char *address);
/* Stops the threads within a second, closes the sockets and frees the server. Accepts NULL. */
void dns_server_stop(struct dns_server *dns);

/* --- staleness of the store --- */

/* Records that the store was up to date with the cluster at `at_ms` (CLOCK_MONOTONIC). A time
 * before the one already recorded is ignored. May be called from any thread. */
void dns_server_set_fresh(struct dns_server *dns, uint64_t at_ms);
/* Sets whether the store is absent, meaning that it holds none of the cluster's state (a stale
 * store is not absent). While the store is absent, queries that need it get SERVFAIL. May be called
 * from any thread. */
void dns_server_set_absent(struct dns_server *dns, bool absent);
/* Returns the sequence number of the latest request to update the store (see dns_options.confirm).
 * Read this number first, then update the store, and then pass the number to dns_server_confirm. */
uint64_t dns_server_confirm_wanted(const struct dns_server *dns);
/* Completes all requests to update the store, up to sequence number `wanted`. Pass true for `good`
 * if the store was brought up to date after dns_server_confirm_wanted returned that number. If
 * `good` is false, the waiting queries get SERVFAIL. Always call this function from the same
 * thread. */
void dns_server_confirm(struct dns_server *dns, uint64_t wanted, bool good);

/* --- functions for the mirror --- */

/* Wakes the waiting queries after the mirror has stored a new entry. May be called from any
 * thread. */
void dns_server_mirrored(struct dns_server *dns);
/* Returns when a mirror entry was last queried, in seconds of CLOCK_MONOTONIC, or 0 if never.
 * Entries share hash slots, so the time may be that of another entry. May be called from any
 * thread. */
uint32_t dns_server_asked_s(const struct dns_server *dns, enum dns_mirror_kind kind,
                            struct slice name);

/* --- counters --- */

enum {
    DNS_RCODE_COUNT = 16,
    /* As in Consul, a response counts as stale if the store is older than this. */
    DNS_STALE_COUNTED_MS = 5000,
};

/* A histogram of query latency. A query's latency is taken to be the duration of the event loop
 * iteration that received the query. Time spent waiting for recursors or for an update of the store
 * is therefore not included. */
enum { DNS_TIMES = 24 };
struct dns_times {
    uint64_t sum_ns;
    /* counts[i] covers 2^(i-1) up to, but excluding, 2^i microseconds. */
    uint64_t counts[DNS_TIMES];
};

/* Totals over all threads since the server started. Each counter is exact, but the counters are not
 * all read at the same instant. */
struct dns_stats {
    uint64_t udp_queries, tcp_queries;
    uint64_t domain_queries, reverse_queries; /* Queries in our domain, and reverse lookups. */
    uint64_t rcodes[DNS_RCODE_COUNT]; /* Responses by rcode, including those from recursors. */
    uint64_t silent;                  /* Messages that were ignored without a response. */
    uint64_t truncated;               /* Responses with the TC flag. */
    uint64_t stale;                   /* Responses from a store older than DNS_STALE_COUNTED_MS. */
    uint64_t confirmed; /* Queries that waited for a store update or a mirror entry. */
    /* Queries that did not get the store update or mirror entry that they needed. */
    uint64_t unconfirmed;
    uint64_t forwarded;        /* Queries sent to recursors, counting each attempt. */
    uint64_t forward_failures; /* Attempts that failed or timed out. */
    uint64_t forward_refused;  /* Queries not forwarded because of a limit or a loop. */
    uint64_t tcp_connections;  /* Connections accepted. */
    uint64_t tcp_refused;      /* Connections closed at once, as when a client has too many. */
    uint64_t tcp_dropped;      /* Connections closed for being idle or to admit a new one. */
    uint64_t tcp_open;         /* Connections open now. */
    struct dns_times domain_times, reverse_times;
    bool age_known;  /* False if the store has not been up to date since the start. */
    uint64_t age_ms; /* Age of the store; see dns_server_set_fresh. */
};

/* Copies the current counters to `out`. May be called from any thread. */
void dns_server_stats(const struct dns_server *dns, struct dns_stats *out);

/* Answers a single query without a server, for tests and fuzzing. Writes the response to `out` and
 * returns its size, or 0 if there is no response. `now_s` is the Unix time for the SOA serial, and
 * `*random` is the state of the generator that shuffles the records. */
size_t dns_answer(struct store_txn *txn, const struct dns_config *config, const void *query,
                  size_t query_size, bool tcp, uint64_t now_s, uint64_t *random, void *out,
                  size_t out_bytes);

#endif
