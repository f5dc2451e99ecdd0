#ifndef DNS_DNS_H
#define DNS_DNS_H

/* The DNS server. It serves UDP and TCP in its own threads, and answers from the local store
 * according to Consul's rules (conformance NOTES-dns-cli, sections 3 to 7). Each thread has its own
 * sockets and read transaction. Answering a query does not allocate memory, unless it executes a
 * prepared query. A query whose transaction fails gets SERVFAIL, so the callbacks that take a
 * transaction report no error. */

#include <netinet/in.h>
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
    uint32_t udp_answer_limit; /* Answer limit for UDP queries without EDNS; default: 3. */
    /* Maximum number of A or AAAA records in a service response; 0 means no limit. */
    uint32_t a_record_limit;
    bool enable_truncate;
    bool only_passing;
    bool disable_compression;
    /* Consul's enable_additional_node_meta_txt: add node metadata to the additional section as TXT
     * records. Default: true. */
    bool node_meta_txt;
    struct {
        uint32_t refresh_s; /* Default: 3600. */
        uint32_t retry_s;   /* Default: 600. */
        uint32_t expire_s;  /* Default: 86400. */
        uint32_t min_ttl_s; /* Default: 0. */
        /* If true, the SOA record that answers an SOA query carries the queried name instead of the
         * domain's name. */
        bool use_query_name;
    } soa;
    /* If true, negative responses (NXDOMAIN or no records) carry an NS record as well as the SOA
     * record. */
    bool negative_ns;
    /* The upstream DNS servers that resolve names outside the domain. Each is "ip", "ip:port" or
     * "[ip6]:port". Entries in any other form are ignored. */
    const char *recursors[DNS_RECURSORS_MAX];
    size_t recursor_count;
    uint32_t recursor_timeout_ms; /* How long to wait for each recursor; default: 2000. */
    bool recursor_random;         /* Start with a random recursor instead of the first. */
    /* If there are no recursors, dns_options.host_names completes the responses that point to a
     * host name outside the domain. */
    bool resolve_host_names;
    /* Set the "recursion available" flag in responses even if there are no recursors. */
    bool advertise_ra;
    /* True if Consul's allow_stale option is false. Every query that needs the catalog then waits
     * until the local store has caught up with the cluster, which dns_options.confirm requests. */
    bool confirm_always;
    /* If true, queries wait for the local store to catch up with the cluster whenever it was last
     * known to be up to date more than max_stale_ms ago. */
    bool stale_bounded;
    uint64_t max_stale_ms;
    /* True if ACLs apply. Responses then include only what the ACL token used for DNS may read.
     * `permissions` holds that token's permissions, in the encoding that permissions_new parses. If
     * `permissions` is empty, the token is unknown, and as in Consul every query that needs the
     * catalog gets SERVFAIL. */
    bool restricted;
    struct slice permissions;
    struct slice corrections; /* A list that dns_correction_put has written. */
};

/* --- host names: addresses in the catalog that are not IP addresses --- */

struct dns_ip {
    uint8_t size; /* 4 or 16, or 0 for no address. */
    uint8_t bytes[16];
};

/* Parses an IP address. As in Go, an IPv4-mapped IPv6 address becomes IPv4. Returns false for
 * anything else, such as a host name. */
bool dns_ip_parse(struct slice text, struct dns_ip *out);

/* Maximum number of addresses of each family that the host's resolver gives for one host name. */
enum { DNS_HOST_ADDRESSES_MAX = 8 };

struct dns_host_addresses {
    size_t count;
    struct dns_ip list[2 * DNS_HOST_ADDRESSES_MAX];
};

enum dns_host_state {
    DNS_HOST_DONE,    /* The name has been looked up recently. A failure gives no addresses. */
    DNS_HOST_PENDING, /* The lookup is running. It may have the addresses of one family. */
    DNS_HOST_REFUSED, /* There are too many lookups to start another. */
};

/* The host's own resolver. It gets only names from the catalog that are outside the domain, and
 * never the name in a client's query. */
struct dns_host_names {
    void *context;
    /* Fills in `out` with the known addresses of `host`, which is borrowed, and requests a lookup
     * if necessary. The agent must call dns_server_wake when a lookup has a result. `owner` stands
     * for the service or node that the client has queried, and no owner may use up the lookups. It
     * runs on the DNS threads, and must not block. */
    enum dns_host_state (*find)(void *context, uint64_t owner, struct slice host,
                                struct dns_host_addresses *out);
};

/* --- corrections: what Patroni has said about a primary, where the catalog says otherwise --- */

/* The lookups to which a correction applies. */
enum dns_leader {
    DNS_LEADER_PRIMARY, /* Those by the tag primary or master, whatever tags the instance has. */
    DNS_LEADER_STANDBY, /* Those by the tag standby-leader, likewise. */
    /* All that match the instance's tags. Its definition declares a leader key. */
    DNS_LEADER_DECLARED,
};

/* Adds an instance in the own datacenter to its primary's name, or omits it. ACLs still apply. */
struct dns_correction {
    struct slice service; /* In lower case. */
    struct slice node, id;
    enum dns_leader leader;
    bool named;
    bool warning; /* If `named` is set, the instance's health is "warning" instead of "passing". */
};

/* Appends `correction` to a list. Sets list->failed if memory runs out. */
void dns_correction_put(struct buffer *list, const struct dns_correction *correction);
/* Reads the next item of a list, from which `out` borrows. Returns false at the end. */
bool dns_correction_next(struct reader *list, struct dns_correction *out);
/* Looks up the correction of an instance. `out` borrows from `list`. Returns false if there is
 * none. */
bool dns_correction_find(struct slice list, struct slice node, struct slice id,
                         enum dns_leader leader, struct dns_correction *out);

/* --- mirrors: stores that hold only the names that were queried --- */

/* The kinds of entry in a mirror. A mirror is a client agent's local store, which holds only the
 * parts of the catalog that DNS clients have queried. */
enum dns_mirror_kind {
    DNS_MIRROR_SERVICE,
    DNS_MIRROR_NODE, /* A node, looked up by its name or by a prefix of its ID. */
    /* A reverse lookup, whose name is an IP address as inet_ntop writes it. The mirror fetches one
     * table with all addresses instead of one entry per address. */
    DNS_MIRROR_ADDRESS,
    DNS_MIRROR_QUERY, /* The result of a prepared query. */
    /* The instances that a prepared query finds in another datacenter. The name is the text of a
     * query_failover_key. */
    DNS_MIRROR_FAILOVER,
    DNS_MIRROR_KINDS
};

/* The result of looking up a mirror entry. */
struct dns_mirrored {
    /* For DNS_MIRROR_NODE and DNS_MIRROR_ADDRESS: the name of the matching node or service, or
     * empty if nothing matches. For prepared queries: the result (kv/catalog/query_result.h). */
    struct slice name;
    /* For DNS_MIRROR_ADDRESS: true if `name` is a service, false if it is a node. */
    bool of_service;
};

/* Callbacks for a mirror. A mirror is a client agent's store, which fetches parts of the catalog on
 * demand. The callbacks run on the DNS threads and must not block. Names are in lower case. */
struct dns_mirror {
    void *context;
    /* Returns true and fills in `out` if the store has the entry. An entry that says that the name
     * does not exist also counts. `out` borrows from `txn`. */
    bool (*find)(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                 struct dns_mirrored *out);
    /* Asks the agent to fetch a missing entry from the servers, because a query is waiting for it.
     * Once the entry is in the store, the agent must call dns_server_wake, from any thread.
     * `name` is borrowed. */
    void (*want)(void *context, enum dns_mirror_kind kind, struct slice name);
    /* Reports that queries are being answered from the mirror. Each thread calls it at most ten
     * times a second. May be NULL. */
    void (*on_use)(void *context);
    uint64_t wait_ms; /* How long a query waits for an entry before it gets SERVFAIL. */
};

struct caller;

/* Executes prepared queries on a store that has the whole catalog. */
struct dns_queries {
    void *context;
    /* Appends the result of the query `name` (kv/catalog/query_result.h) for the client at
     * `address`, or nothing if there is no such query. Runs on the DNS threads. If this callback
     * is NULL, there are no queries. */
    void (*execute)(void *context, struct store_txn *txn, const struct caller *caller,
                    struct slice name, struct slice address, struct buffer *out);
};

/* --- other datacenters: a mirror of each, which the agent shares with the DNS threads --- */

enum {
    /* Maximum number of datacenters that DNS learns of while the agent runs: 64 others, and a
     * server's own. */
    DNS_REMOTES_MAX = 65,
    /* Maximum length of a datacenter's name in DNS. */
    DNS_DATACENTER_BYTES_MAX = 63,
    /* Size of the table that records when each mirror entry was last queried; a power of two. */
    DNS_QUERIED_SLOTS = 4096,
};

/* The name of dns_remotes.own. No query can name it, because it is not a valid label. */
#define DNS_OWN_DATACENTER SLICE_LITERAL(".")

/* Values of dns_remote.fresh_ms: the mirror is being kept up to date, or its age is not known. */
#define DNS_FRESH_NOW INT64_MAX
#define DNS_FRESH_NEVER INT64_MIN

/* Another datacenter. Only the agent writes the members, except `queried`. It calls
 * dns_server_wake after a change that waiting queries must see. Times are in milliseconds of
 * CLOCK_MONOTONIC. */
struct dns_remote {
    char datacenter[DNS_DATACENTER_BYTES_MAX + 1]; /* It never changes. */
    _Atomic bool known;          /* False after the datacenter has left the federation. */
    struct store *_Atomic store; /* NULL until the first `want`. It never changes afterwards. */
    /* When the mirror was last known to be up to date. It is negative if that was before the
     * machine started. */
    _Atomic int64_t fresh_ms;
    _Atomic uint64_t confirmed_ms; /* When the last successful confirmation began, or 0. */
    _Atomic uint64_t
        unreachable_ms; /* When a fetch last found it unreachable; 0 after a success. */
    _Atomic uint32_t queried[DNS_QUERIED_SLOTS]; /* Read it with dns_remote_queried_s. */
};

struct dns_remotes {
    void *context;
    /* As in struct dns_mirror. */
    bool (*find)(struct store_txn *txn, enum dns_mirror_kind kind, struct slice name,
                 struct dns_mirrored *out);
    /* Like dns_mirror.want. If `datacenter` is not known, the agent must list the datacenters. If
     * `confirms` is set, it must also fetch the entries in use again and set confirmed_ms. */
    void (*want)(void *context, struct slice datacenter, enum dns_mirror_kind kind,
                 struct slice name, bool confirms);
    uint64_t wait_ms;
    bool translates;              /* Responses have WAN addresses (translate_wan_addrs). */
    _Atomic uint64_t listed_ms;   /* When the agent last added all datacenters to `list`, or 0. */
    _Atomic uint64_t unlisted_ms; /* When the agent last had no server to ask for them, or 0. */
    _Atomic size_t count;         /* The list only grows, and an item is stored before it counts. */
    struct dns_remote *list[DNS_REMOTES_MAX];
    /* On a server, list[0], which mirrors the own datacenter. Otherwise NULL. While it is `known`,
     * it replaces the store, which is then out of date. */
    struct dns_remote *own;
};

/* Returns true if `name` can be the label of a datacenter. Such a name is safe in a path or URL. */
bool dns_datacenter_valid(struct slice name);
/* Returns the position of `datacenter` in remotes->list, or DNS_REMOTES_MAX. */
size_t dns_remotes_find(const struct dns_remotes *remotes, struct slice datacenter);
/* Like dns_server_queried_s, for the mirror of another datacenter. */
uint32_t dns_remote_queried_s(const struct dns_remote *remote, enum dns_mirror_kind kind,
                              struct slice name);

/* A response that is about to be sent. */
struct dns_served {
    const uint8_t *message; /* Borrowed. It has at least a header. */
    size_t size;
    struct in6_addr client; /* IPv4 is mapped to IPv6. */
    bool tcp;
    uint64_t received_ns; /* When the query was read (CLOCK_MONOTONIC). */
};

/* Callbacks that log the responses. They run on the DNS threads. Both may be NULL. */
struct dns_log {
    bool (*is_on)(void); /* Is called once for each event loop iteration. */
    void (*write)(const struct dns_served *served);
};

struct dns_options {
    struct store *store;
    const struct dns_config *config;          /* Copied, including its strings. */
    const char *addresses[DNS_ADDRESSES_MAX]; /* IP addresses to listen on. */
    size_t address_count;
    uint16_t port;    /* 0 selects a free port, which dns_server_port then returns. */
    unsigned threads; /* At most DNS_THREADS_MAX; 0 means 1. */
    uint64_t seed;    /* Seed for shuffling the records. */
    /* Asks the agent to bring the local store up to date with the cluster (a "confirmation"),
     * because a query must not be answered from stale data. The callback runs on the DNS threads
     * and must not block. The agent reports the outcome later with dns_server_confirm. If the
     * callback is NULL, such queries get SERVFAIL. */
    void (*confirm)(void *context);
    /* Reports a lookup of the primary of `service`, which is in lower case and is borrowed. Each
     * thread repeats the call only every few seconds. The callback runs on the DNS threads and must
     * not block. May be NULL. */
    void (*on_primary_lookup)(void *context, struct slice service);
    void *context;
    /* Callbacks that fetch catalog entries on demand; copied. NULL if the store has the whole
     * catalog. */
    const struct dns_mirror *mirror;
    /* Borrowed until dns_server_stop. If NULL, no other datacenter exists. */
    const struct dns_remotes *remotes;
    struct dns_queries queries; /* Used if there is no mirror. */
    struct dns_log log;
    struct dns_host_names host_names; /* Its callback may be NULL. */
    uint64_t tcp_idle_ms; /* Timeout for idle TCP connections; 0 means DNS_TCP_IDLE_MS. */
    /* True if the store holds none of the cluster's state yet. Queries that need the store then get
     * SERVFAIL until dns_server_set_absent clears the flag. */
    bool absent;
    /* Optional. Returns an inherited socket that is already bound to `address`. The server then
     * owns that socket. Returns -1 if the server should bind a new socket. `type` is SOCK_DGRAM or
     * SOCK_STREAM. */
    int (*take_socket)(int type, const struct sockaddr *address);
};

struct dns_server;

enum dns_error {
    DNS_ENOMEM = -501,
    DNS_EIO = -502,     /* A socket or thread could not be created. */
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
/* Replaces the ACL permissions that apply to DNS queries (dns_config.restricted and
 * dns_config.permissions) with `restricted` and a copy of `permissions`. dns_server_reload never
 * changes them. Returns 0 or DNS_ENOMEM. */
int dns_server_set_permissions(struct dns_server *dns, bool restricted, struct slice permissions);
/* Replaces dns_config.corrections with a copy of `corrections`. dns_server_reload never changes
 * them. Call it from the thread that calls dns_server_reload. Returns 0, or DNS_ENOMEM with nothing
 * changed. */
int dns_server_set_corrections(struct dns_server *dns, struct slice corrections);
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
/* Sets whether the local store is "absent", meaning that it must not be used. While the store is
 * absent, queries that need it get SERVFAIL. After the first call, the store also becomes absent if
 * there is no call for two seconds, because nothing updates it once the caller's event loop has
 * stopped. May be called from any thread. */
void dns_server_set_absent(struct dns_server *dns, bool absent);
/* After this long without a leader, queries stop waiting for one. A shorter time may be an
 * election.
 */
enum { DNS_OUTAGE_MS = 10 * 1000 };

/* Reports whether the agent reaches a leader at `now_ms` (CLOCK_MONOTONIC), and whether any server
 * responds to stale reads. After DNS_OUTAGE_MS without a leader or a successful confirmation,
 * queries no longer wait for a confirmation. Without `stale_reads`, they then do not wait for a
 * mirror entry either. Returns the milliseconds without a leader. Call it from the thread of
 * dns_server_confirm. */
uint64_t dns_server_set_contact(struct dns_server *dns, bool leader, bool stale_reads,
                                uint64_t now_ms);
/* A longer time between two calls of dns_server_set_running means that the process was paused. */
enum { DNS_PAUSE_MS = 2500 };

/* Reports that the thread that updates the store runs at `now_ms` (CLOCK_MONOTONIC). After a pause,
 * the store may have missed changes. Queries then wait for a confirmation, but are answered without
 * one from `wait_ms` after the pause on. Cannot fail. */
void dns_server_set_running(struct dns_server *dns, uint64_t wait_ms, uint64_t now_ms);
/* Returns the sequence number of the latest request that the DNS threads made, through
 * dns_options.confirm, to bring the local store up to date. Read this number first, then update the
 * store, and then pass the number to dns_server_confirm. */
uint64_t dns_server_confirm_wanted(const struct dns_server *dns);
/* Reports the outcome of bringing the local store up to date, and so releases the waiting queries
 * with sequence numbers up to `wanted`. Pass true for `good` if the store caught up with the
 * cluster after dns_server_confirm_wanted returned that number. If `good` is false, those queries
 * get SERVFAIL. Always call this function from the same thread. */
void dns_server_confirm(struct dns_server *dns, uint64_t wanted, bool good);

/* --- functions for the mirror --- */

/* Tells the DNS threads that a mirror has a new entry, or that a host name has been looked up, so
 * that they answer the queries that were waiting for it. May be called from any thread. */
void dns_server_wake(struct dns_server *dns);
/* Returns when a DNS query last used the given mirror entry, in seconds of CLOCK_MONOTONIC, or 0 if
 * never. The times are stored in a hash table that ignores collisions, so the result may belong to
 * another entry. May be called from any thread. */
uint32_t dns_server_queried_s(const struct dns_server *dns, enum dns_mirror_kind kind,
                              struct slice name);

/* --- counters --- */

enum {
    DNS_RCODE_COUNT = 16,
    /* As in Consul, a response is counted in dns_stats.stale if the local store was last known to
     * be up to date longer ago than this. */
    DNS_STALE_COUNTED_MS = 5000,
};

/* A histogram of query latency. A query's latency is taken to be the duration of the event loop
 * iteration that received the query. Time spent waiting for recursors or for an update of the store
 * is therefore not included. */
enum { DNS_TIMES = 24 };
struct dns_times {
    uint64_t sum_ns;
    /* counts[i] is the number of queries that took at least 2^(i-1) but less than 2^i
     * microseconds. */
    uint64_t counts[DNS_TIMES];
};

/* Totals over all threads since the server started. Each counter is exact, but the counters are not
 * all read at the same instant. Everything before age_known must consist of uint64_t counters,
 * because the threads keep them as arrays. */
struct dns_stats {
    uint64_t udp_queries, tcp_queries;
    uint64_t domain_queries, reverse_queries; /* Queries in our domain, and reverse lookups. */
    uint64_t rcodes[DNS_RCODE_COUNT]; /* Responses by rcode, including those from recursors. */
    uint64_t denied;                  /* Responses from which ACLs removed something. */
    uint64_t silent;                  /* Messages that were ignored without a response. */
    uint64_t omitted_meta; /* Responses that lack node metadata because it is too large. */
    uint64_t truncated;    /* Responses with the TC flag. */
    /* Responses built from a store that was last known to be up to date more than
     * DNS_STALE_COUNTED_MS ago. */
    uint64_t stale;
    /* Queries that waited for the local store to catch up with the cluster, or for a client agent
     * to fetch the queried name. */
    uint64_t confirmed;
    /* Queries that needed the local store to catch up, or the queried name to be fetched, but for
     * which that failed or could not be awaited. */
    uint64_t unconfirmed;
    uint64_t forwarded;        /* Queries sent to recursors, counting each attempt. */
    uint64_t forward_failures; /* Queries to recursors that failed or timed out. */
    /* Queries that were not sent to a recursor because too many were waiting or a forwarding loop
     * was detected. */
    uint64_t forward_refused;
    uint64_t tcp_connections; /* Connections accepted. */
    /* Connections closed right after accept, for example because the client has too many. */
    uint64_t tcp_refused;
    uint64_t tcp_dropped; /* Connections closed for being idle or to admit a new one. */
    uint64_t tcp_open;    /* Connections open now. */
    struct dns_times domain_times, reverse_times;
    /* False if the store has never been reported up to date, so that age_ms is meaningless. */
    bool age_known;
    uint64_t age_ms; /* Time since the store was last known to be up to date. */
};

/* Copies the current counters to `out`. May be called from any thread. */
void dns_server_stats(const struct dns_server *dns, struct dns_stats *out);

/* --- looking at answers without affecting anything --- */

enum { DNS_PEEK_TEXT_BYTES = 512 };

struct dns_peeked {
    bool found;
    uint32_t ttl_s;
    /* The addresses or CNAME targets, separated by spaces. If none was found, what a client gets
     * instead, such as "NXDOMAIN". */
    char text[DNS_PEEK_TEXT_BYTES];
};

struct dns_peek;

/* Returns a resolver for the calling thread, or NULL on failure. It holds a read transaction, so
 * the caller must free it soon with dns_peek_free. `config` is copied. `store` is NULL if it is
 * unavailable, and `mirror` is NULL if the store has the whole catalog. Both are borrowed. */
struct dns_peek *dns_peek_new(const struct dns_config *config, struct store *store,
                              const struct dns_mirror *mirror);
/* Like dns_peek_new, with the server's current configuration, permissions and store. */
struct dns_peek *dns_server_peek(struct dns_server *dns);
/* Resolves `name` in the own datacenter, and fills `out`. The lookup is not counted, and neither
 * fetches nor refreshes a mirror entry. Returns false if the mirror lacks the entry, if the name is
 * invalid, or if the answer is too long. A store error gives "SERVFAIL", for this name only. */
bool dns_peek(struct dns_peek *peek, const char *name, struct dns_peeked *out);

/* What a lookup of a primary's name gives for one service instance. */
enum dns_offer {
    DNS_OFFER_NOTHING,    /* The instance is unhealthy or omitted, or has no valid address. */
    DNS_OFFER_ADDRESS,    /* This includes a host name that the agent would look up elsewhere. */
    DNS_OFFER_BARE_CNAME, /* Few clients follow a CNAME that comes without an address. */
};

struct catalog_service;

/* Returns what DNS offers for an instance whose tags match the name. It reads the whole catalog in
 * `txn`, and ignores ACLs, so `peek` must be unrestricted and have no mirror. Borrows the
 * arguments. */
enum dns_offer dns_peek_instance(struct dns_peek *peek, struct store_txn *txn,
                                 const struct catalog_service *service);
/* Returns the copy of the configuration, which is valid until dns_peek_free. */
const struct dns_config *dns_peek_config(const struct dns_peek *peek);
/* Accepts NULL. */
void dns_peek_free(struct dns_peek *peek);

#endif
