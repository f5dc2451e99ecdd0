#ifndef KV_CATALOG_CATALOG_H
#define KV_CATALOG_CATALOG_H

/* The catalog of nodes, services and checks, with the rules and indexes of Consul 1.8 (conformance
 * NOTES, section "Catalog, health, agent"). This header covers the records and read access;
 * server/state/commands/catalog_register.h covers writes.
 *
 * Reads work in any transaction, including those of the DNS threads. They do not allocate: keys are
 * built on the stack or in the scan, and records are decoded in place.
 *
 * As in Consul, node names, service names, service IDs and check IDs are compared without regard to
 * ASCII case, but are shown as they were stored. They are in lower case in the store's keys.
 *
 * The catalog deliberately differs from Consul 1.8 in these cases, mostly to avoid needless or
 * missed wake-ups of blocking queries:
 * - Registering an identical check does not advance the checks index (as in later releases).
 * - Renaming a service advances the index of the old name, or counts as the disappearance of that
 *   name. Consul 1.8 does not wake the old name's waiters and may move the index backwards.
 * - Moving a check to another service also advances the index of the old service.
 * - A node with an ID keeps its services when only the case of its name changes (as in later
 *   releases). Consul 1.8 drops them. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Maximum length of a node name, service name, service ID or check ID. */
enum { CATALOG_NAME_BYTES_MAX = 1024 };
/* The Raft leader registers a health check with the first ID for each gossip member, and a service
 * with the second ID for each server. */
#define CATALOG_SERF_CHECK_ID "serfHealth"
#define CATALOG_CONSUL_SERVICE_ID "consul"

/* Limits on service metadata, as in Consul. */
enum {
    /* Maximum number of metadata pairs. */
    CATALOG_META_PAIRS_MAX = 64,
    /* Maximum length of a metadata key. */
    CATALOG_META_KEY_BYTES_MAX = 128,
    /* Maximum length of a metadata value. */
    CATALOG_META_VALUE_BYTES_MAX = 512,
};

/* All slices in the following records borrow from the transaction or the command that they were
 * decoded from. Each member has a row in a table of fields (catalog_fields.h). */
struct catalog_locality {
    struct slice region;
    struct slice zone;
};

struct catalog_node {
    struct slice id; /* The node's ID as UUID text, or empty if it has none. */
    struct slice name;
    struct slice address;
    struct slice datacenter;
    struct strings tagged_addresses; /* Alternating keys and values. */
    struct strings meta;             /* Alternating keys and values. */
    /* Encoded only if it is set. */
    struct catalog_locality locality;
    uint64_t create_index;
    uint64_t modify_index;
};

struct catalog_service {
    struct slice node; /* The node's name as registered; set by catalog_register. */
    struct slice kind;
    struct slice id;
    struct slice name;
    struct strings tags;
    struct strings meta;
    struct slice address;
    struct strings tagged_addresses; /* Triples of name, address and decimal port. */
    uint32_t port;
    uint32_t weight_passing;
    uint32_t weight_warning;
    bool enable_tag_override;
    /* JSON text of the fields that are stored but not interpreted (Proxy, Connect), or empty. */
    struct slice extra;
    uint64_t create_index;
    uint64_t modify_index;
};

struct catalog_check {
    /* The node's name. In a registration, empty means the node being registered. */
    struct slice node;
    struct slice id; /* In a registration, an empty ID defaults to the name. */
    struct slice name;
    struct slice status; /* In a registration, an empty status defaults to critical. */
    struct slice notes;
    struct slice output;
    struct slice service_id;   /* Empty for a node-level check. */
    struct slice service_name; /* The name of the check's service; filled in by catalog_register. */
    /* The tags of the check's service; filled in by catalog_register. */
    struct strings service_tags;
    struct slice type;
    struct slice definition; /* The Definition field as JSON text, or empty. */
    uint64_t create_index;
    uint64_t modify_index;
};

/* Appends the encoded node to `out`, and sets out->failed if memory runs out. Maps (metadata,
 * tagged addresses) are sorted by key and the last duplicate wins, so equal maps give equal
 * bytes. */
void catalog_node_encode(struct buffer *out, const struct catalog_node *node);
/* Decodes and fully validates a node record. `out` borrows from `bytes`. Returns false if the
 * record is malformed. */
bool catalog_node_decode(struct slice bytes, struct catalog_node *out);
/* Appends the encoded service to `out`, in the same way as catalog_node_encode. */
void catalog_service_encode(struct buffer *out, const struct catalog_service *service);
/* Decodes and fully validates a service record. `out` borrows from `bytes`. Returns false if the
 * record is malformed. */
bool catalog_service_decode(struct slice bytes, struct catalog_service *out);
/* Reads only the service's name. Unlike a full decoding, that takes no time for the tags. */
bool catalog_service_decode_name(struct slice bytes, struct slice *name);
/* Appends the encoded check to `out`, and sets out->failed if memory runs out. */
void catalog_check_encode(struct buffer *out, const struct catalog_check *check);
/* Decodes and fully validates a check record. `out` borrows from `bytes`. Returns false if the
 * record is malformed. */
bool catalog_check_decode(struct slice bytes, struct catalog_check *out);

/* A registration consists of a node, an optional service and any number of checks. It is applied
 * atomically. */
struct catalog_registration {
    struct catalog_node node;
    bool skip_node_update;
    /* If true, the node may lack an address, as /v1/txn allows. This field is not part of the
     * encoding. */
    bool address_optional;
    /* True if the Raft leader is registering a gossip member. Unlike an API registration, this may
     * take over a name that belongs to a node with another ID. This field is not part of the
     * encoding. */
    bool of_member;
    /* If true, checks that turn critical do not invalidate the sessions that depend on them. This
     * is used during session_check_grace. This field is not part of the encoding. */
    bool spare_sessions;
    bool has_service;
    struct catalog_service service;
    uint32_t check_count;
    /* The encoded checks: `check_count` records, each a u32 size followed by the output of
     * catalog_check_encode. */
    struct slice checks;
};
/* Appends the encoded registration to `out`, and sets out->failed if memory runs out. */
void catalog_registration_encode(struct buffer *out,
                                 const struct catalog_registration *registration);
/* Decodes and fully validates a registration, including its checks. `out` borrows from `bytes`.
 * Returns false if it is malformed. */
bool catalog_registration_decode(struct slice bytes, struct catalog_registration *out);
/* Appends a check to `checks`, which holds the registration's checks so far, and from which the
 * registration then borrows. Sets checks->failed if memory runs out. */
void catalog_registration_add_check(struct catalog_registration *registration,
                                    struct buffer *checks, const struct catalog_check *check);
/* Takes the next check from a reader over a registration's checks. Returns false at the end. */
bool catalog_registration_next_check(struct reader *checks, struct catalog_check *out);

/* Returns true if the status is exactly "passing". The catalog accepts any text as a status, so a
 * check may be neither passing, warning nor critical. */
bool catalog_check_is_passing(const struct catalog_check *check);
/* Returns true if the status is exactly "warning". */
bool catalog_check_is_warning(const struct catalog_check *check);
/* Returns true if the status is exactly "critical". An unknown status is not critical. */
bool catalog_check_is_critical(const struct catalog_check *check);

/* Looks up a node by name. `out` borrows from the transaction. Returns false if there is no such
 * node or the name is invalid. */
bool catalog_node_find(struct store_txn *txn, struct slice node, struct catalog_node *out);
/* Like catalog_node_find, but looks up the node by its full ID in text form. */
bool catalog_node_find_by_id(struct store_txn *txn, struct slice id, struct catalog_node *out);
/* Looks up a node by name or, if no name matches, by a unique ID prefix. catalog/node/:node,
 * catalog/node-services/:node and DNS node lookups work this way. If the prefix has an odd length,
 * its last character is ignored. The rest must have an even number of hex digits, and may contain
 * dashes anywhere. `out` borrows from the transaction. Returns true if exactly one node matches. */
bool catalog_node_resolve(struct store_txn *txn, struct slice name_or_id, struct catalog_node *out);
/* Looks up a service instance by node name and service ID. `out` borrows from the transaction.
 * Returns false if there is none. */
bool catalog_service_find(struct store_txn *txn, struct slice node, struct slice service_id,
                          struct catalog_service *out);
/* Looks up a check by node name and check ID. `out` borrows from the transaction. Returns false if
 * there is none. */
bool catalog_check_find(struct store_txn *txn, struct slice node, struct slice check_id,
                        struct catalog_check *out);

/* The derived keys of STORE_NODE, STORE_SERVICE and STORE_CHECK. */
store_derive_fn catalog_node_derive, catalog_service_derive, catalog_check_derive;
/* Returns true if `address` has a dot and is not an IPv4 address. */
bool catalog_is_host_name(struct slice address);

/* A set of records that the derived keys lead to. Names are hashed, so the keys may also lead to
 * other records, and a reader must test each one. */
struct catalog_group {
    enum catalog_group_kind {
        CATALOG_GROUP_SERVICE = 's', /* The checks whose service name is `name`. */
        CATALOG_GROUP_STATUS = 'f', /* The checks whose status is `name`, unless it is "passing". */
        CATALOG_GROUP_HOST = 'h',   /* The nodes and services with a host name as their address. */
        /* The nodes whose metadata has the pair `name`, written as KEY:VALUE with a value. */
        CATALOG_GROUP_META = 'm',
        /* The nodes with too many pairs for a key each. They count as members of all such groups.
         */
        CATALOG_GROUP_MUCH_META = 'M',
        CATALOG_GROUP_LINK = 'l',   /* The tokens and roles that link to the ID `name`. */
        CATALOG_GROUP_NEEDED = 'n', /* The nodes with sessions that depend on the check `name`. */
    } kind;
    struct slice name; /* Its case does not matter. */
};

/* An iterator over catalog records, ordered by node name and then by ID. The struct needs no
 * initialization. It must not be moved during the scan, because the scan points to the key prefix
 * inside the struct. Each _begin call must be paired with catalog_scan_end. A _next function
 * returns false at the end. The records borrow from the transaction. One transaction may run
 * several scans at once. */
struct catalog_scan {
    struct store_scan scan;
    /* True if no store scan is open, because the name was invalid or the scan has ended. */
    bool empty;
    struct slice key; /* The key of the last record read; valid until the scan advances. */
    struct catalog_group wanted; /* The group from catalog_scan_miss. */
    size_t misses;               /* The calls of catalog_scan_miss since the last seek. */
    size_t prefix_size;
    char prefix[CATALOG_NAME_BYTES_MAX + 1];
};
/* Begins a scan of all nodes. */
void catalog_nodes_begin(struct catalog_scan *scan, struct store_txn *txn);
/* Reads the next node. */
bool catalog_nodes_next(struct catalog_scan *scan, struct catalog_node *out);
/* Begins a scan of the services on `node`, or on all nodes if `node` is empty. */
void catalog_services_begin(struct catalog_scan *scan, struct store_txn *txn, struct slice node);
/* Reads the next service. */
bool catalog_services_next(struct catalog_scan *scan, struct catalog_service *out);
/* Begins a scan of the instances of the service named `service`. An empty or invalid name matches
 * nothing. */
void catalog_instances_begin(struct catalog_scan *scan, struct store_txn *txn,
                             struct slice service);
/* Moves an open instance scan to the first instance on `node`, or on the next node that has one.
 * Fails with STORE_ECORRUPT if `node` is not a valid name. */
void catalog_instances_seek(struct catalog_scan *scan, struct slice node);
/* Reads the next instance, and also its node unless `node` is NULL. */
bool catalog_instances_next(struct catalog_scan *scan, struct catalog_service *service,
                            struct catalog_node *node);
/* Begins a scan that returns the service name of every instance. Equal names are adjacent. */
void catalog_names_begin(struct catalog_scan *scan, struct store_txn *txn);
/* Reads the next service name, which is in lower case and valid until the scan advances. */
bool catalog_names_next(struct catalog_scan *scan, struct slice *name);
/* Begins a scan of the checks on `node`, including those of its services, or of all checks if
 * `node` is empty. */
void catalog_checks_begin(struct catalog_scan *scan, struct store_txn *txn, struct slice node);
/* Reads the next check. */
bool catalog_checks_next(struct catalog_scan *scan, struct catalog_check *out);
/* Begins a scan of the distinct pairs of a service name and a list of tags. */
void catalog_tags_begin(struct catalog_scan *scan, struct store_txn *txn);
/* Reads the next pair into the name and tags of `out`. They are valid until the scan advances.
 * A pair is repeated for each instance whose tie could hide one of the tags, with that instance's
 * node and ID. Those are empty otherwise. */
bool catalog_tags_next(struct catalog_scan *scan, struct catalog_service *out);
/* Tells a scan of all nodes, services or checks that the caller has no use for the records from the
 * current one up to the next member of `wanted`. The scan may then skip them. Borrows the group's
 * name until the scan ends. */
void catalog_scan_miss(struct catalog_scan *scan, struct catalog_group wanted);
/* Moves the scan to the first record whose key is >= `key`. `key` must start with the scan's
 * prefix. To resume after a record, use store_key_after. */
void catalog_scan_seek(struct catalog_scan *scan, struct slice key);
/* Ends a scan and frees its resources. Safe to call twice. */
void catalog_scan_end(struct catalog_scan *scan);

/* Returns the X-Consul-Index of the nodes table, or 0 if it has never changed. */
uint64_t catalog_index_nodes(struct store_txn *txn);
/* Like catalog_index_nodes, for the services table. */
uint64_t catalog_index_services(struct store_txn *txn);
/* Like catalog_index_nodes, for the checks table. */
uint64_t catalog_index_checks(struct store_txn *txn);
/* Like catalog_index_nodes, for the highest index of those three tables. */
uint64_t catalog_index_all(struct store_txn *txn);
/* Returns the X-Consul-Index of a service name. The index covers the service's instances and their
 * nodes and checks. For a name without instances, the result is the last index at which any service
 * lost its last instance. If that has never happened, the result is the highest index of the nodes,
 * services and checks tables. */
uint64_t catalog_index_service(struct store_txn *txn, struct slice service);
/* Calls `each` for every node that changed, or whose services or checks changed, since
 * catalog_index_all was `since`, so that a cache can reread only those nodes. A node may be
 * reported more than once. The node name borrows from the transaction. Only the last few dozen
 * changes are recorded. Returns false if the recorded changes do not reach back to `since`, or if
 * `each` returns false. */
bool catalog_nodes_changed(struct store_txn *txn, uint64_t since,
                           bool (*each)(void *context, struct slice node), void *context);

#endif
