#ifndef DNS_RESOLVER_DNS_RESOLVER_H
#define DNS_RESOLVER_DNS_RESOLVER_H

/* The resolver, which turns a query into a response. This header is shared within dns/. It declares
 * the prepared configuration (the zone), the parsed query target, and the per-thread resolver,
 * which holds all the memory that a response may need. */

#include <netinet/in.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/socket.h>

#include "dns/dns.h"
#include "dns/dns_wire.h"
#include "kv/acl/caller.h"
#include "kv/catalog/catalog.h"
#include "kv/catalog/instance_view.h"
#include "kv/catalog/query_result.h"
#include "kv/store.h"
#include "kv/util/slice.h"

/* --- zone: the configuration, with its names in wire format --- */

enum {
    DNS_UDP_ANSWERS_MAX = 8, /* Upper bound on udp_answer_limit, as in Consul. */
    /* Maximum size of the domain or alt_domain in wire format. */
    DNS_SUFFIX_BYTES_MAX = 255,
};

/* A domain that queried names may end in, in lower-case wire format, including the root's zero
 * byte. */
struct dns_suffix {
    uint8_t wire[DNS_SUFFIX_BYTES_MAX];
    size_t size; /* 0 if the domain is not set; 1 for the root. */
};

/* The names in the SOA record of the domain or of alt_domain. */
struct dns_apex {
    struct dns_name name;
    struct dns_name server;  /* ns.domain */
    struct dns_name mailbox; /* hostmaster.domain */
};

/* A server to which queries for names outside the domain are forwarded. */
struct dns_recursor {
    struct sockaddr_storage address;
    socklen_t address_size;
    /* True if this DNS server itself listens on the address. Such a recursor is skipped, to avoid a
     * forwarding loop. */
    bool own;
};

struct dns_zone {
    struct dns_config config; /* Its strings point into `strings`. */
    /* The ACL permissions for DNS queries, or NULL; owned. config.permissions and `caller` borrow
     * from it. */
    struct permissions *permissions;
    struct caller caller;
    struct dns_recursor recursors[DNS_RECURSORS_MAX];
    /* Number of entries in `recursors`. Configured recursors that are not valid addresses are left
     * out. */
    size_t recursor_count;
    char *strings; /* Owned storage for the strings in `config`. */
    struct dns_suffix domain;
    struct dns_suffix alt_domain;
    char datacenter[DNS_LABEL_BYTES_MAX + 1]; /* In lower case. */
    uint8_t datacenter_label[DNS_LABEL_BYTES_MAX + 1];
    /* The suffixes of names in responses, linked through their `parent` pointers. */
    struct dns_apex apex;
    struct dns_apex alt_apex;
    struct dns_name datacenter_name; /* dc.domain */
    struct dns_name node_name;       /* node.dc.domain */
    struct dns_name service_name;
    struct dns_name addr_name;
    /* Contiguous copies of node_name and addr_name. They are used to write SRV targets, which are
     * never compressed. */
    uint8_t node_flat[DNS_NAME_BYTES_MAX];
    uint8_t addr_flat[DNS_NAME_BYTES_MAX];
};

/* Creates a zone from a deep copy of `config`. The caller frees it with dns_zone_free. Returns NULL
 * if memory runs out, or if a domain, the datacenter or the permissions are invalid. */
struct dns_zone *dns_zone_new(const struct dns_config *config);
/* Returns the name that consists of the static wire-format `labels` and `parent`. */
struct dns_name dns_zone_name(const char *labels, struct dns_name *parent);
/* Frees a zone. Accepts NULL, so that it can be used on error paths. */
void dns_zone_free(struct dns_zone *zone);
/* The TTL of a service's records. */
struct dns_ttl {
    uint32_t seconds;
    bool catch_all; /* It comes from the entry "*" of dns_config.service_ttl. */
};
/* Returns the TTL for a primary's name, to which "*" does not apply. A resolver would otherwise
 * name a former primary because of a setting that was chosen for other services. */
static inline struct dns_ttl dns_ttl_for_primary(struct dns_ttl ttl)
{
    return ttl.catch_all ? (struct dns_ttl){0} : ttl;
}
/* Returns the TTL for a service's records, according to dns_config.service_ttl. An entry with the
 * exact name takes precedence over the entry with the longest matching prefix. The TTL is 0 if no
 * entry matches. `service` must be in lower case. As in Consul, an entry with upper-case letters
 * never matches. */
struct dns_ttl dns_zone_service_ttl(const struct dns_zone *zone, struct slice service);
/* Returns the maximum number of answers to a service query over UDP without EDNS. */
size_t dns_zone_udp_answers_max(const struct dns_zone *zone);

/* --- query targets (NOTES-dns-cli, section 3) --- */

enum dns_target_kind {
    DNS_TARGET_FOREIGN, /* Outside our domains. */
    DNS_TARGET_REVERSE, /* Under "arpa". */
    DNS_TARGET_INVALID, /* In our domain, but not a recognized form of name. */
    DNS_TARGET_SERVICE,
    DNS_TARGET_NODE,
    DNS_TARGET_ADDRESS,
    DNS_TARGET_PREPARED, /* A prepared query, whose name is in `service`. */
};

struct dns_target {
    enum dns_target_kind kind;
    bool in_domain;     /* The name ends in the primary domain rather than only in alt_domain. */
    bool in_alt_domain; /* The name was parsed as one in alt_domain. */
    /* True if the name contains special bytes, such as a space or '@'. Consul escapes these before
     * comparing the name with the catalog, so no node or service can match. */
    bool matchless;
    char text[DNS_NAME_BYTES_MAX + 1]; /* Lower-case storage for the slices below. */
    struct slice datacenter;           /* Empty unless the name specifies another datacenter. */
    struct slice service;
    struct slice tag; /* Empty if no tag was given. */
    struct slice node;
    struct slice address; /* The hex digits of a <hex>.addr name. */
    /* Total length of the labels in `service`, `tag`, `node` and `address`, without dots. A special
     * byte counts as long as Consul's escape sequence for it. This reproduces Consul's length check
     * for <hex>.addr names. */
    size_t shown_size;
};

/* Works out what a queried name refers to. The query's `type` matters because SRV queries may omit
 * the "service" label. The slices in `out` point into out->text. Cannot fail. */
void dns_target_parse(const struct dns_zone *zone, const struct dns_name_text *name, uint16_t type,
                      struct dns_target *out);

/* Extracts the address from a name under in-addr.arpa or ip6.arpa. Returns false if the name is not
 * a complete reverse name. */
bool dns_ip_from_reverse(const struct dns_name_text *name, struct dns_ip *out);

/* --- the resolver --- */

enum {
    /* Maximum number of a service's instances that one query considers. If the service has more,
     * the query uses a random sample. */
    DNS_INSTANCES_MAX = 16384,
    /* Maximum number of answer records built for a response; 4096 A records fill a message. */
    DNS_ANSWERS_MAX = 4608,
    /* Maximum number of address records built for the SRV targets of a response. */
    DNS_GLUE_MAX = 8192,
    DNS_AUTHORITY_MAX = 4, /* Maximum number of authority records: an SOA or three name servers. */
    /* Maximum number of additional records with node metadata or addresses of name servers. Records
     * for SRV targets are not counted. */
    DNS_ADDITIONAL_MAX = 1024,
    DNS_ARENA_BYTES = 1 << 20, /* Memory for the names of one response. */
    DNS_NAME_SLOTS = 1 << 14,  /* Size of the `names` and `seen` hash tables; a power of two. */
    DNS_CHAIN_STEPS_MAX = 3,   /* Maximum number of host names followed in one CNAME chain. */
    /* Maximum number of records in one CNAME chain. The rest are omitted. */
    DNS_CHAIN_RECORDS_MAX = 64,
    /* Maximum number of instances examined for the CNAME chains of one response. */
    DNS_CHAIN_LOOKS_MAX = 1 << 18,
    /* The cost, towards DNS_CHAIN_LOOKS_MAX, of an instance that is read from the store. An
     * instance from the cache costs 1. */
    DNS_CHAIN_READ_LOOKS = 16,
    /* If a service's address is a host name and the query has no EDNS, at most this many records
     * for that host name follow the CNAME. */
    DNS_CHAIN_SERVICE_RECORDS = 5,
    /* Maximum number of external names resolved through recursors for one response. */
    DNS_EXTERNAL_MAX = 16,
    /* Maximum number of NS records in a response. */
    DNS_NAME_SERVERS_MAX = 3,
    /* Maximum number of address records in a service response over TCP. */
    DNS_TCP_ANSWERS_MAX = 4096,
    /* Maximum number of SRV records in a response over TCP. */
    DNS_TCP_SRV_ANSWERS_MAX = 1024,
    /* Maximum size of a service response over TCP, as in Consul: 64 KiB less some overhead. */
    DNS_TCP_BYTES_MAX = 65523,
    DNS_SLACK_BYTES = 7, /* Consul leaves this many bytes of a UDP client's limit unused. */
};

/* The address families that a query accepts. */
enum dns_accept { DNS_ACCEPT_V4, DNS_ACCEPT_V6, DNS_ACCEPT_ANY, DNS_ACCEPT_COUNT };

/* The address of an instance or node: an IP address, a host name or nothing. */
struct dns_address {
    enum { DNS_ADDRESS_NONE, DNS_ADDRESS_IP, DNS_ADDRESS_HOST } kind;
    /* True if the address is not the node's main address. The node's DNS name would then resolve to
     * the wrong IP, so an SRV record uses a <hex>.addr name as its target. */
    bool own;
    struct dns_ip ip;
    struct slice host;
};

enum dns_check_state {
    DNS_CHECK_PASSING,
    DNS_CHECK_WARNING,
    DNS_CHECK_ODD, /* The check's status is none of "passing", "warning" and "critical". */
    DNS_CHECK_CRITICAL,
};

/* Values that are precomputed for a cached instance. */
struct dns_cached {
    struct dns_address addresses[DNS_ACCEPT_COUNT];
    /* For each address family: true if no other instance of the service has this address and none
     * has a host name. Queries then skip the duplicate check. */
    bool alone[DNS_ACCEPT_COUNT];
    bool alone_srv;             /* No other instance has the same node, port and address. */
    struct dns_name *node_name; /* NULL if the node's name is not valid in DNS. */
    /* The <hex>.addr name that is the instance's SRV target, or NULL if it needs none. */
    struct dns_name *ip_name;
};

/* A service instance. Its slices borrow from the cache if `cached` is set, and otherwise from the
 * transaction. */
struct dns_instance {
    /* A number that identifies the instance's node among the nodes of this service. */
    uint32_t node_index;
    uint32_t port;
    uint32_t weight;
    enum dns_check_state state;
    struct instance_view view;
    bool declared; /* Its definition names a leader key, so every lookup asks for the primary. */
    bool wan;      /* The response has its WAN address (translate_wan_addrs). */
    struct strings tags;
    struct slice node;
    struct slice node_address;
    struct strings node_tagged;
    struct strings node_meta;
    struct slice address;
    struct strings tagged;
    /* The values precomputed by the cache, or NULL if the instance was read from the store for this
     * query. */
    struct dns_cached *cached;
};

/* Each thread has a cache of decoded service instances. The catalog's Raft indexes show whether a
 * cached service is still up to date. After a change, only the affected nodes are read again. */
enum {
    /* Maximum number of services in a DNS thread's cache. */
    DNS_CACHE_SERVICES_MAX = 512,
    /* Size of the hash table of cached services; a power of two. */
    DNS_CACHE_SLOTS = 2 * DNS_CACHE_SERVICES_MAX,
    DNS_CACHE_BYTES = 16 << 20,
    /* Size of the hash table for finding duplicate instances. It must be a power of two, and at
     * least twice the number of instances that fit in the cache. */
    DNS_CACHE_KEYS = 1 << 17,
    /* Number of hash buckets for cached reverse lookups; a power of two. */
    DNS_REVERSE_SLOTS = 1 << 14,
};

/* The Raft index of the last change to each catalog table. */
struct dns_versions {
    uint64_t nodes, services, checks;
};

struct dns_cache_slot {
    uint64_t generation; /* The slot is in use if this equals the cache's generation. */
    uint32_t hash;
    struct slice service;
    /* True if caching the instances failed, usually for lack of space. It is not retried until
     * nodes or services change. */
    bool refused;
    struct dns_instance *instances; /* NULL if the instances are not cached yet. */
    /* 0 if the catalog has changed and the next query must count the instances again. */
    size_t instance_count;
    size_t capacity;          /* The number of instances that `instances` and `healthy` can hold. */
    uint32_t last_node_index; /* The highest node_index that has been assigned. */
    struct dns_versions versions;  /* The catalog indexes for which this slot is valid. */
    struct dns_instance **healthy; /* The instances that are healthy enough to be returned. */
    size_t healthy_count;
    bool declared; /* One of the instances is declared. */
    /* The Raft index of the service's last change, as of when the instances were read. */
    uint64_t index;
    size_t bytes; /* Arena space used by the instances. */
};

/* A cached reverse lookup. It holds the name of the first node with this address or, if there is no
 * such node, the name of the first service with this address. */
struct dns_reverse {
    struct dns_reverse *next; /* The next entry in the same bucket. */
    struct dns_ip ip;
    struct dns_name *name;
};

struct dns_cache {
    uint64_t generation;
    struct dns_versions versions;
    uint64_t txn_id; /* The store_read_id of the transaction in which `versions` was read. */
    size_t slot_count;
    size_t arena_used;
    size_t arena_dropped; /* The part of arena_used that holds outdated instances. */
    struct dns_cache_slot slots[DNS_CACHE_SLOTS];
    /* Hash table for finding duplicate instances. A used slot holds the instance's index plus 1. */
    uint32_t keys[DNS_CACHE_KEYS];
    enum {
        DNS_REVERSE_UNQUERIED,
        DNS_REVERSE_QUERIED,
        DNS_REVERSE_CACHED,
        DNS_REVERSE_REFUSED
    } reverse;
    /* Hash table of cached reverse lookups; valid only if `reverse` is DNS_REVERSE_CACHED. */
    struct dns_reverse *reverse_slots[DNS_REVERSE_SLOTS];
    _Alignas(16) uint8_t arena[DNS_CACHE_BYTES];
};

struct dns_bad_check {
    struct slice service_id;
    enum dns_check_state state;
};

/* A recursor's response for a name outside the domain. All pointers are borrowed. */
struct dns_external {
    const uint8_t *name; /* In wire format, including the root. */
    size_t name_size;
    bool v6;                 /* The query was for AAAA records, instead of A records. */
    const uint8_t *response; /* The complete response, or NULL if none arrived. */
    size_t response_size;
};

/* A name outside the domain that must be resolved to complete a response. */
struct dns_wanted {
    bool v6; /* A recursor must be asked for AAAA records, instead of A records. */
    uint8_t size;
    uint8_t wire[DNS_NAME_BYTES_MAX];
};

/* The state that a resolver needs to answer from a client agent's partial store (the mirror). */
struct dns_mirror_view {
    const struct dns_mirror *mirror; /* NULL if the store has the whole catalog. */
    _Atomic uint32_t *queried; /* Time of each entry's last query, indexed by dns_mirror_slot. */
    uint32_t now_s;            /* The current time, from CLOCK_MONOTONIC. */
    /* True if the last query needed a name that the mirror has not fetched yet. `kind` and `name`
     * then identify the first such entry. */
    bool missing;
    enum dns_mirror_kind kind;
    size_t name_size;
    char name[DNS_NAME_BYTES_MAX + 1];
    char datacenter[DNS_DATACENTER_BYTES_MAX + 1]; /* Empty for the agent's own. */
};

/* The members of a resolver that depend on which datacenter it reads. */
struct dns_source_state {
    struct store_txn *txn;
    struct dns_cache *cache;
    const struct dns_mirror *mirror;
    _Atomic uint32_t *queried;
};

/* The state that a resolver needs for other datacenters. The caller sets the first three members.
 */
struct dns_sites {
    const struct dns_remotes *remotes; /* NULL if no other datacenter exists. */
    uint64_t now_ms;                   /* From CLOCK_MONOTONIC. */
    uint64_t since_ms;                 /* When the query arrived. */
    /* The response uses data of a datacenter that the agent cannot follow at the moment. */
    bool remembered;
    struct dns_site *current;     /* NULL while the resolver reads the agent's main store. */
    struct dns_source_state home; /* Valid while `current` is set. */
    struct dns_mirror mirror;
    size_t count; /* The rest of `list` is NULL. */
    /* The thread's views of remotes->list. Each is allocated when it is first needed. */
    struct dns_site *list[DNS_REMOTES_MAX];
};

/* The state that a resolver needs for prepared queries. The caller sets the first two members. */
struct dns_prepared {
    struct dns_queries queries;
    struct in6_addr sender; /* The client's address, with IPv4 mapped to IPv6. */
    struct buffer result;
    struct query_rank ranks[DNS_INSTANCES_MAX];
};

/* A thread reports the lookups of one service's primary at most this often. */
enum { DNS_PRIMARY_NOTE_S = 10 };

/* The state that a resolver needs to report lookups of a primary. The caller sets the first two
 * members from dns_options. */
struct dns_primaries {
    void (*on_lookup)(void *context, struct slice service);
    void *context;
    uint64_t noted[DNS_QUERIED_SLOTS]; /* The hash of a service, and the time of its report. */
};

struct dns_slot {
    /* The slot is in use only if this equals dns_resolver.message, the number of the current
     * response. */
    uint64_t message;
    uint32_t hash;
    struct dns_name *name; /* The stored name, if the slot belongs to dns_resolver.names. */
    const uint8_t *key;    /* The stored key, if the slot belongs to dns_resolver.seen. */
    size_t key_size;
};

struct dns_resolver {
    /* The first fields hold the arguments of the current dns_resolver_respond call. */
    struct dns_zone *zone;
    /* NULL if the store is unavailable; queries that need it get SERVFAIL. */
    struct store_txn *txn;
    uint64_t now_s;
    uint64_t *random;
    bool tcp;
    bool failed; /* The lookup failed, so the response is SERVFAIL. */
    /* The response is SERVFAIL because a transaction has failed. The caller must then renew its own
     * and call dns_sites_reset. */
    bool store_failed;
    struct dns_query query;
    struct dns_target target;
    struct dns_name question_name;
    struct dns_apex *apex; /* That of the question's domain. */
    /* The suffixes of SRV and NS targets after dns_targets_set, and otherwise NULL. */
    struct dns_name *node_suffix, *addr_suffix;
    enum dns_rcode rcode;
    uint16_t flags; /* The response's AA, RA and TC flags. */
    bool edns_echo;
    /* True if the response depends on the catalog, so that stale data could affect it. */
    bool from_store;
    /* The local store is not needed, usually because the catalog is another datacenter's. */
    bool from_remote;
    bool omitted_meta; /* True if node metadata was too large for a TXT record and was omitted. */
    bool denied; /* The DNS token is unknown, or may not read a record that the query asked for. */

    /* The next three fields are outputs that say what the caller should send to the recursors. The
     * response that was written serves as a fallback if no recursor replies. */
    bool forward; /* True if the client's query itself should be forwarded. */
    size_t wanted_count;
    struct dns_wanted wanted[DNS_EXTERNAL_MAX];
    bool host_refused; /* The host's resolver had too many lookups for one of these names. */
    /* The recursors' responses for the external names in `wanted`. The caller sets these two fields
     * and then resolves the same query again. */
    const struct dns_external *external;
    size_t external_count;
    struct dns_host_names host_names; /* The caller sets it. Its callback may be NULL. */
    /* Optional cache of service instances. The caller owns it and must call dns_cache_renew for
     * each new transaction. */
    struct dns_cache *cache;
    /* Access to a client agent's partial store (the mirror). The caller initializes it, and the
     * resolver records in it which entry a query needed but did not find. */
    struct dns_mirror_view view;
    struct dns_sites sites;

    /* `message` is incremented for each response, and `pass` for each attempt to write or measure
     * one. Hash table slots and name offsets are tagged with these numbers and ignored once the tag
     * is outdated, so they never have to be cleared. */
    uint64_t message;
    uint64_t pass;

    size_t answer_count;
    size_t glue_count;
    size_t authority_count;
    size_t additional_count;
    size_t instance_count;
    size_t ordered_count; /* This many instances at the start of `list` must not be shuffled. */
    /* Instances examined so far for this response's CNAME chains; limited by
     * DNS_CHAIN_LOOKS_MAX. */
    size_t look_count;
    /* Number of services that this response's CNAME chains have expanded into address lists. Each
     * list is numbered, so that duplicates are removed only within a list. */
    uint32_t list_count;
    size_t arena_used;
    /* The service checks of the current node that are not passing. The array is owned, and grows
     * to fit the node that has the most. */
    struct dns_bad_check *bad_checks;
    size_t bad_check_count, bad_check_capacity;
    bool bad_checks_sorted;
    /* True if the response lists a service's instances, so that Consul's rules for shortening it
     * apply. */
    bool service_response;
    bool clipped; /* Some answers were omitted for lack of space. */

    /* sums[n] is the size in bytes of the response if it is shortened to n answers. sums_make fills
     * it in. */
    uint32_t sums[DNS_ANSWERS_MAX + 1];
    struct dns_record answers[DNS_ANSWERS_MAX];
    struct dns_record glue[DNS_GLUE_MAX];
    struct dns_record authority[DNS_AUTHORITY_MAX];
    struct dns_record additional[DNS_ADDITIONAL_MAX];
    /* The healthy instances that match the query. dns_instances_draw picks from them in random
     * order. */
    struct dns_instance *list[DNS_INSTANCES_MAX];
    struct dns_instance instances[DNS_INSTANCES_MAX];
    struct dns_slot names[DNS_NAME_SLOTS];
    struct dns_slot seen[DNS_NAME_SLOTS];
    struct dns_prepared prepared;
    struct dns_primaries primaries;
    _Alignas(16) uint8_t arena[DNS_ARENA_BYTES];
};

/* Allocates a resolver, which the caller frees with dns_resolver_free. It is only working memory;
 * the zone and transaction are passed to each call. Returns NULL if memory runs out. */
struct dns_resolver *dns_resolver_new(void);
/* Frees a resolver, but not its cache. Accepts NULL. */
void dns_resolver_free(struct dns_resolver *resolver);

/* Answers one query, and allocates only if a buffer in `resolver` must grow. Writes the response to
 * `out` and returns its size, or 0 if there is no response. `now_s` is the Unix time for the SOA
 * serial, and `*random` is the state of the generator that shuffles the records. The response may
 * be provisional. Afterwards, `forward` in the resolver says whether the query should go to a
 * recursor, `wanted` lists external names to resolve, and `view.missing` says whether a mirror
 * entry must be fetched. None of them is set if `store_failed` is. */
size_t dns_resolver_respond(struct dns_resolver *resolver, struct dns_zone *zone,
                            struct store_txn *txn, const void *query, size_t query_size, bool tcp,
                            uint64_t now_s, uint64_t *random, void *out, size_t out_bytes);
/* Replaces the last response, of `size` bytes at `out`, with SERVFAIL if it is a CNAME whose
 * address is still wanted. Call it if a limit prevents that lookup, because a client takes a CNAME
 * alone as final (RFC 2308, section 2.2). Returns the size of the response. */
size_t dns_resolver_refuse(struct dns_resolver *resolver, size_t size, void *out, size_t out_bytes);

/* --- dns_cache.c --- */

/* Allocates an empty cache, which the caller frees with dns_cache_free. Returns NULL if memory runs
 * out. */
struct dns_cache *dns_cache_new(void);
/* Frees a cache. Accepts NULL. */
void dns_cache_free(struct dns_cache *cache);
/* Checks the cache against the catalog's current indexes. Call it before the first query in each
 * transaction. */
void dns_cache_renew(struct dns_cache *cache, struct store_txn *txn);
/* Resets the read transaction that `cache` belongs to. If that has failed, empties the cache. */
void dns_cache_reset_txn(struct dns_cache *cache, struct store_txn *txn);
/* Empties the cache. Call it when the zone changes, because cached names point into the zone. */
void dns_cache_flush(struct dns_cache *cache);
/* Returns the cached instances of a service, loading them first if the service was queried before.
 * The result is valid until the next dns_cache_renew or dns_cache_flush. Returns NULL if the caller
 * must read the store instead. */
const struct dns_cache_slot *dns_cache_get(struct dns_cache *cache, struct dns_resolver *r,
                                           struct slice service);
/* Records that a service with `count` instances was queried, so that the next query caches the
 * service. A name without instances is not recorded, because clients can invent any number of such
 * names. */
void dns_cache_note(struct dns_cache *cache, struct slice service, size_t count);

/* Allocates `size` bytes that are valid until the cache is flushed. Returns NULL if the cache is
 * full. */
void *dns_cache_take(struct dns_cache *cache, size_t size);
/* Creates the DNS name `text`.`parent` in the cache's memory. Sets *out to NULL if the result is
 * not a valid DNS name. Returns false if the cache is full. */
bool dns_cache_name(struct dns_cache *cache, struct slice text, struct dns_name *parent,
                    struct dns_name **out);

/* --- dns_mirror_view.c --- */

/* Returns the position in dns_mirror_view.queried that holds the time of the last query for a
 * mirror entry. */
size_t dns_mirror_slot(enum dns_mirror_kind kind, struct slice name);

/* Records that a query has just used an entry of a client agent's partial store (the mirror), so
 * that the agent does not evict the entry as unused. Does nothing if the store has the whole
 * catalog. */
void dns_mirror_note(struct dns_resolver *r, enum dns_mirror_kind kind, struct slice name);
/* Returns true if the store has the data to answer for this name. A store with the whole catalog
 * always has. A client agent's partial store (the mirror) has it only once the entry was fetched;
 * the entry is then copied to `out`, which may be NULL. A missing entry is recorded in r->view and
 * sets r->failed. For a reverse lookup r->failed is not set, because a recursor may know the
 * address. */
bool dns_mirror_has(struct dns_resolver *r, enum dns_mirror_kind kind, struct slice name,
                    struct dns_mirrored *out);

/* Implements dns_mirror_note for the table `queried`. */
void dns_queried_record(_Atomic uint32_t *queried, uint32_t now_s, enum dns_mirror_kind kind,
                        struct slice name);
/* Records in r->view that the query must wait for this entry, unless it already lacks another. */
void dns_mirror_miss(struct dns_resolver *r, struct slice datacenter, enum dns_mirror_kind kind,
                     struct slice name);

/* --- dns_remote.c --- */

/* What an agent has for a name in another datacenter. */
enum dns_remote_state {
    DNS_REMOTE_UNKNOWN,     /* The datacenter does not exist. */
    DNS_REMOTE_WAITING,     /* There is no usable entry, but it is worth waiting for one. */
    DNS_REMOTE_UNREACHABLE, /* There is no usable entry, and waiting does not help. */
    DNS_REMOTE_REMEMBERED,  /* The entry may be out of date, but is within max_stale. */
    DNS_REMOTE_CURRENT,
};

/* Looks up an entry in the mirror of another datacenter, without affecting the response. `out` is
 * set if there is a usable entry, and is valid until dns_sites_reset. */
enum dns_remote_state dns_remote_find(struct dns_resolver *r, struct slice datacenter,
                                      enum dns_mirror_kind kind, struct slice name,
                                      struct dns_mirrored *out);
/* Makes the following lookups read `datacenter`, or the agent's own if it is empty. Returns false
 * if another datacenter has no usable entry for the name. Unless the datacenter is unknown, it then
 * sets r->failed, and r->view.missing if the query should wait. */
bool dns_site_enter(struct dns_resolver *r, struct slice datacenter, enum dns_mirror_kind kind,
                    struct slice name);
/* Returns true while the resolver reads the mirror of another datacenter. */
bool dns_site_is_abroad(const struct dns_resolver *r);
/* Returns true while a server prefers the mirror dns_remotes.own to its store. */
bool dns_own_is_mirrored(const struct dns_resolver *r);
/* Returns to `site`, which is an earlier value of r->sites.current. */
void dns_site_use(struct dns_resolver *r, struct dns_site *site);
/* Return node.<dc>.<domain> and addr.<dc>.<domain> for the datacenter that is being read. */
struct dns_name *dns_node_suffix(const struct dns_resolver *r);
struct dns_name *dns_addr_suffix(const struct dns_resolver *r);
/* Returns true if the records that are being read are to be shown with their WAN addresses. */
bool dns_site_translates(const struct dns_resolver *r);
/* Returns true if no mirror's transaction has failed since dns_sites_reset. */
bool dns_sites_ok(const struct dns_sites *sites);
/* Releases the read transactions, so that the next lookups see the latest state. */
void dns_sites_reset(struct dns_sites *sites);
/* Frees the views and their caches. Call it when the zone changes, and before the thread ends. */
void dns_sites_close(struct dns_sites *sites);

/* --- dns_correction.c --- */

/* Returns true if the lookups of `service` in the datacenter that is being read have a correction.
 */
bool dns_service_is_corrected(const struct dns_resolver *r, struct slice service);
/* Reports a lookup of the service's primary to the agent, unless it has just been reported. */
void dns_primary_note(struct dns_resolver *r, struct slice service);

/* --- dns_instance.c --- */

/* An iterator over the instances of a service and their health. */
struct dns_reading {
    struct catalog_scan scan;
    struct catalog_service service; /* The record of the last instance. */
    struct slice node_name;         /* The node of the previous instance. */
    uint32_t node_count;
    enum dns_check_state node_state;
};

/* Begins reading the instances of a service. The caller must call catalog_scan_end on
 * reading->scan. */
void dns_reading_begin(struct dns_reading *reading, struct dns_resolver *r, struct slice service);
/* Reads the next instance that the DNS token may see, or returns false at the end. `out` borrows
 * from the transaction. */
bool dns_reading_next(struct dns_reading *reading, struct dns_resolver *r,
                      struct dns_instance *out);
/* Like dns_reading_next, for one given instance, whatever the DNS token may see. Returns false if
 * its node does not exist. */
bool dns_instance_find(struct dns_resolver *r, const struct catalog_service *service,
                       struct dns_instance *out);
/* Returns true if ACLs are disabled or the DNS token is known. Otherwise sets r->failed, so that
 * the response is SERVFAIL. */
bool dns_token_ok(struct dns_resolver *r);
/* Like caller_sees for the DNS token, but also sets r->denied if the result is false. */
bool dns_token_sees(struct dns_resolver *r, struct slice node, struct slice service);
/* Returns true if the instance is healthy enough to appear in a response. It must not be critical.
 * With only_passing, it must be passing. */
bool dns_instance_is_healthy(const struct dns_resolver *r, const struct dns_instance *instance);
/* Returns the address families that a query of this type accepts. */
enum dns_accept dns_accept_of(uint16_t type);
/* Chooses and parses a node's address. A host name in the result borrows from the arguments. */
struct dns_address dns_node_address(struct slice address, struct strings tagged,
                                    enum dns_accept accept, bool wan);
/* Chooses and parses an instance's address. An instance without its own address uses that of its
 * node. A host name in the result borrows from the instance. */
struct dns_address dns_instance_address_plain(const struct dns_instance *instance,
                                              enum dns_accept accept);
/* Returns an instance's address for a query with the given `type` and the wire-format name `wire`.
 * This is the result of dns_instance_address_plain, unless that address is the queried name itself.
 * A CNAME would then loop, so the node's IP address is used instead. The result points to `scratch`
 * or into the cache. */
const struct dns_address *dns_instance_address(const struct dns_instance *instance, uint16_t type,
                                               const uint8_t *wire, size_t wire_size,
                                               struct dns_address *scratch);
/* Maximum size of the key that identifies an SRV record. */
enum { DNS_SRV_KEY_BYTES_MAX = 288 };
/* Writes the key by which duplicate SRV records are detected (node, port and address), and returns
 * its size. */
size_t dns_instance_srv_key(const struct dns_instance *instance,
                            uint8_t key[DNS_SRV_KEY_BYTES_MAX]);
/* Returns the DNS name of the instance's node, which is valid for the current response. Returns
 * NULL if the name is invalid or memory runs out. */
struct dns_name *dns_instance_node_name(struct dns_resolver *r,
                                        const struct dns_instance *instance);
/* Returns the <hex>.addr name for `ip`, which is the instance's address. Uses the cached name if
 * there is one, and otherwise calls dns_name_from_ip. */
struct dns_name *dns_instance_ip_name(struct dns_resolver *r, const struct dns_instance *instance,
                                      const struct dns_ip *ip);
/* Appends the healthy instances of a service to r->list, and returns their number. A nonempty `tag`
 * selects only instances with that tag. An unknown token or a missing mirror entry sets
 * r->failed. */
size_t dns_instances_collect(struct dns_resolver *r, struct slice service, struct slice tag);
/* Returns `ttl` as it applies to a lookup by `tag` that has found `count` instances at
 * r->list[first]. The tag or a declared instance can make it a lookup of a primary. */
struct dns_ttl dns_lookup_ttl(const struct dns_resolver *r, struct dns_ttl ttl, struct slice tag,
                              size_t first, size_t count);
/* Returns the next instance in a random order, drawn from the `count` instances that start at
 * r->list[first]. Call it with `index` 0, 1, 2 and so on. Each call performs one step of a
 * Fisher-Yates shuffle, so no time is spent on instances that do not fit in the response. */
const struct dns_instance *dns_instances_draw(struct dns_resolver *r, size_t first, size_t index,
                                              size_t count);

/* --- dns_chain.c --- */

/* Resolves the host name `text`, first within the domain and then through the recursors' responses.
 * Writes the resulting records to `records`, which must hold DNS_CHAIN_RECORDS_MAX, and returns
 * their number. If `in_service` is true, the name is a service's address and all records get the
 * service's `ttl`. */
size_t dns_chain_follow(struct dns_resolver *r, struct slice text, bool in_service,
                        struct dns_ttl ttl, struct dns_record *records);

/* --- dns_lookup.c --- */

/* Fills in the response to a service query. Sets NXDOMAIN if the service has no healthy
 * instance. */
void dns_lookup_service(struct dns_resolver *r, const struct dns_target *target);
/* Fills in the response from the first `count` instances of r->list. Sets NXDOMAIN if there are
 * none. */
void dns_respond_instances(struct dns_resolver *r, size_t count, struct dns_ttl ttl);
/* Fills in the response to a node query. Sets NXDOMAIN if the node does not exist. */
void dns_lookup_node(struct dns_resolver *r, const struct dns_target *target);
/* Fills in the response to a query for a hex .addr name. */
void dns_lookup_address(struct dns_resolver *r, const struct dns_target *target);
/* Looks up the queried node. `out` borrows from the transaction. Returns false if the node does not
 * exist, the DNS token may not see it, or the lookup fails. */
bool dns_node_find(struct dns_resolver *r, const struct dns_target *target,
                   struct catalog_node *out);
/* Writes up to DNS_NAME_SERVERS_MAX NS records for healthy servers to `records`, and returns their
 * number. Adds the servers' addresses to the additional section. */
size_t dns_lookup_name_servers(struct dns_resolver *r, struct dns_record *records);

/* --- dns_prepared.c --- */

/* Fills in the response for a prepared query. */
void dns_lookup_prepared(struct dns_resolver *r, const struct dns_target *target);

/* --- dns_reverse.c --- */

/* Fills in the response to a reverse lookup. Returns false if no node or service has the
 * address, unless that is certain and there are no recursors. The response is then NXDOMAIN. */
bool dns_lookup_reverse(struct dns_resolver *r);

/* --- dns_record.c --- */

/* Returns the name that consists of `labels` followed by `parent`. The labels are copied, and the
 * name lives as long as the current response. Equal arguments yield the same object, as name
 * compression requires. Returns NULL if the arena is full or the name is too long. */
struct dns_name *dns_name_make(struct dns_resolver *r, const uint8_t *labels, size_t size,
                               struct dns_name *parent);
/* Like dns_name_make, but takes dotted text such as "a.b", and also returns NULL if that is not a
 * valid name. If `parent` is NULL, the text is a complete name. If it ends in one of the zone's
 * predefined names, such as node.<dc>.<domain>, that name becomes its parent. */
struct dns_name *dns_name_from_text(struct dns_resolver *r, struct slice text,
                                    struct dns_name *parent);
/* Maximum size of an address label: the length byte and two digits per address byte. */
enum { DNS_IP_LABEL_BYTES_MAX = 33 };
/* Writes an address as a length-prefixed label of hex digits, such as 0a000001, and returns its
 * size. */
size_t dns_ip_label(const struct dns_ip *ip, uint8_t label[DNS_IP_LABEL_BYTES_MAX]);
/* Puts the SRV and NS targets of this response into `datacenter` and the question's domain. Without
 * it, they end in dns_node_suffix or dns_addr_suffix. Sets r->failed if a name is too long. */
void dns_targets_set(struct dns_resolver *r, struct slice datacenter);
/* Returns the name <hex>.addr.<dc>.<domain> for an address, or NULL as dns_name_make does. */
struct dns_name *dns_name_from_ip(struct dns_resolver *r, const struct dns_ip *ip);
/* Returns a non-cryptographic hash for in-memory tables. */
uint32_t dns_hash(const void *bytes, size_t size);
/* Returns true the first time that `key` is passed for the current response. Returns false for a
 * repeated key, or if memory runs out. */
bool dns_seen_first(struct dns_resolver *r, const void *key, size_t size);
/* Returns true the first time that `ip` is added to the address list numbered `list` in the current
 * response. List 0 holds the queried service's addresses. Each service in a CNAME chain has a list
 * of its own, numbered from r->list_count. */
bool dns_seen_address_first(struct dns_resolver *r, uint32_t list, const struct dns_ip *ip);
/* Returns an A or AAAA record, depending on the family of `ip`. */
struct dns_record dns_record_address(struct dns_name *owner, uint32_t ttl_s,
                                     const struct dns_ip *ip);
/* Builds the address record for the hex digits of an .addr name. Returns false unless they are 8 or
 * 32 hex digits. */
bool dns_record_from_digits(struct dns_resolver *r, struct slice digits, struct dns_name *owner,
                            struct dns_record *out);
/* Returns the zone's SOA record, with the current time as its serial. */
struct dns_record dns_record_soa(struct dns_resolver *r);
/* Reads the next pair of node metadata from `it`. Skips pairs that no TXT record can hold, which
 * older versions could store, and then sets r->omitted_meta. Returns false at the end. */
bool dns_meta_next(struct dns_resolver *r, struct reader *it, struct slice *key,
                   struct slice *value);
/* Like dns_record_address, but writes only the needed fields of `out`, which is faster. */
void dns_record_set_address(struct dns_record *out, struct dns_name *owner, uint32_t ttl_s,
                            const struct dns_ip *ip);
/* Copies a record to the answer section, or sets r->clipped if that is full. */
void dns_add_answer(struct dns_resolver *r, const struct dns_record *record);
/* Copies a record to the authority section, which must not be full. */
void dns_add_authority(struct dns_resolver *r, const struct dns_record *record);
/* Copies a record to the additional section, or drops it if that is full. */
void dns_add_additional(struct dns_resolver *r, const struct dns_record *record);
/* Returns a pseudo-random number below `bound`, which must be between 1 and UINT32_MAX. */
size_t dns_random_below(struct dns_resolver *r, size_t bound);

/* --- dns_external.c --- */

/* Copies the records for a name outside the domain to `records`, from a recursor's response or from
 * the host's resolver. `text` is the name as the catalog has it. Returns the number of records, at
 * most `records_max`. If the name has not been resolved, also adds it to r->wanted. With
 * `addresses_only`, only CNAME, A and AAAA records are used. */
size_t dns_external_add(struct dns_resolver *r, struct slice text, const struct dns_name_text *name,
                        bool addresses_only, struct dns_record *records, size_t records_max);
/* Returns true if the host's resolver, instead of a recursor, looks up the names in r->wanted. */
bool dns_external_uses_host(const struct dns_resolver *r);
/* Returns a hash of the service or node that the current query is for, whatever its tag and type.
 * The lookups of external names count against the share of this owner. */
uint64_t dns_external_owner(const struct dns_resolver *r);

/* --- dns_message.c --- */

/* Writes the response to `out`, shortened to the client's size limit. Returns its size, or 0 if
 * `out_bytes` is too small. */
size_t dns_message_write(struct dns_resolver *r, void *out, size_t out_bytes);

#endif
