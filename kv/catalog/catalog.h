#ifndef KV_CATALOG_CATALOG_H
#define KV_CATALOG_CATALOG_H

/* The catalog: nodes, the services on them, and checks, with Consul 1.8's rules and indexes
 * (conformance NOTES, section "Catalog, health, agent"). Pure, like kv.h: reads run in any
 * transaction, writes at a Raft index. The DNS threads read it too; reading allocates nothing of
 * its own: keys are composed on the stack or inside the scan, records are decoded in place.
 *
 * Names of nodes and services and ids of services and checks compare without ASCII case, as in
 * Consul, and are shown as stored. The last three parts of a key in store.h are thus lower case.
 *
 * Where we leave Consul 1.8 on purpose, always towards waking fewer waiters for nothing, or those
 * that it forgets:
 * - an identical check leaves the index of the checks (as later releases do);
 * - a service that takes another name moves the index of the name it had, or counts as that name's
 *   disappearance (1.8 leaves its waiters asleep and may let the index go backwards);
 * - a check that moves to another service moves the index of the one it left, too;
 * - a node with an id that changes its name by case alone keeps its services (as later releases
 *   do; 1.8 drops them). */

#include <stdbool.h>
#include <stdint.h>

#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Longest name of a node or service, and id of a service or check. */
enum { CATALOG_NAME_BYTES_MAX = 1024 };
/* What the leader registers for each server. */
#define CATALOG_SERF_CHECK_ID "serfHealth"
#define CATALOG_CONSUL_SERVICE_ID "consul"

/* Service metadata, as Consul bounds it. */
enum {
    CATALOG_META_PAIRS_MAX = 64,
    CATALOG_META_KEY_BYTES_MAX = 128,
    CATALOG_META_VALUE_BYTES_MAX = 512,
};

/* Borrowed slices throughout: from the transaction or from the command. */
struct catalog_node {
    struct slice id; /* uuid text, "" if none */
    struct slice name;
    struct slice address;
    struct slice datacenter;
    struct strings tagged_addresses; /* key, value, ... */
    struct strings meta;             /* key, value, ... */
    uint64_t create_index;
    uint64_t modify_index;
};

struct catalog_service {
    struct slice node; /* name as registered; catalog_register fills it */
    struct slice kind;
    struct slice id;
    struct slice name;
    struct strings tags;
    struct strings meta;
    struct slice address;
    struct strings tagged_addresses; /* triples: name, address, port in decimal */
    uint32_t port;
    uint32_t weight_passing;
    uint32_t weight_warning;
    bool enable_tag_override;
    struct slice
        extra; /* JSON text of what we keep but do not understand (Proxy, Connect), "" if none */
    uint64_t create_index;
    uint64_t modify_index;
};

struct catalog_check {
    struct slice node; /* as registered; empty in a registration: the registered node */
    struct slice id;   /* empty in a registration: the name */
    struct slice name;
    struct slice status; /* empty in a registration: critical */
    struct slice notes;
    struct slice output;
    struct slice service_id;     /* "": a node's check */
    struct slice service_name;   /* a service's check: this and the tags are copied from the */
    struct strings service_tags; /* service by catalog_register, whatever the registration has */
    struct slice type;
    struct slice definition; /* JSON text of Definition, "" if none */
    uint64_t create_index;
    uint64_t modify_index;
};

/* Maps (metadata, tagged addresses) are encoded in order of their keys, the last of equal keys
 * wins: equal maps give equal bytes. A failed allocation shows in out->failed. The decoders are
 * complete checks: iterating over what they fill cannot fail. */
void catalog_node_encode(struct buffer *out, const struct catalog_node *node);
bool catalog_node_decode(struct slice bytes, struct catalog_node *out);
void catalog_service_encode(struct buffer *out, const struct catalog_service *service);
bool catalog_service_decode(struct slice bytes, struct catalog_service *out);
void catalog_check_encode(struct buffer *out, const struct catalog_check *check);
bool catalog_check_decode(struct slice bytes, struct catalog_check *out);

/* A registration: node and, optionally, a service and any number of checks, applied as a whole or
 * not at all. */
struct catalog_registration {
    struct catalog_node node;
    bool skip_node_update;
    bool address_optional; /* a transaction's node needs none; not encoded */
    bool of_member;        /* the leader says so: its name is free for it; not encoded */
    bool spare_sessions;   /* checks that turn critical end no session yet; not encoded */
    bool has_service;
    struct catalog_service service;
    uint32_t check_count;
    struct slice checks; /* check_count records, each u32 size + catalog_check_encode bytes */
};
void catalog_registration_encode(struct buffer *out,
                                 const struct catalog_registration *registration);
bool catalog_registration_decode(struct slice bytes, struct catalog_registration *out);

/* "passing", "warning", "critical", anything else (free text in the catalog; counts as critical
 * nowhere). */
bool catalog_check_is_passing(const struct catalog_check *check);
bool catalog_check_is_warning(const struct catalog_check *check);
bool catalog_check_is_critical(const struct catalog_check *check);

/* Whether the check counts for the service: it is the service's own, or its node's. Both must be of
 * one node. */
bool catalog_check_concerns(const struct catalog_check *check,
                            const struct catalog_service *service);

/* Reading. STORE_ENOTFOUND when missing (so are names that nothing can have). */
int catalog_node_get(struct store_txn *txn, struct slice node, struct catalog_node *out);
int catalog_node_get_by_id(struct store_txn *txn, struct slice id, struct catalog_node *out);
/* By name, else by the only id that starts with `name_or_id` (hex, at least two characters, an odd
 * last one is not looked at, dashes where they please, but whole bytes): what catalog/node/:node,
 * catalog/node-services/:node and the names of nodes in DNS may be. */
int catalog_node_find(struct store_txn *txn, struct slice name_or_id, struct catalog_node *out);
int catalog_service_get(struct store_txn *txn, struct slice node, struct slice service_id,
                        struct catalog_service *out);
int catalog_check_get(struct store_txn *txn, struct slice node, struct slice check_id,
                      struct catalog_check *out);

int catalog_nodes_count(struct store_txn *txn, uint64_t *count);

/* Scans; each _next gives STORE_ENOTFOUND at the end, and each successful _begin needs
 * catalog_scan_end. Order: node name, then id. A scan may be uninitialised memory before its
 * _begin, must not be moved while it runs (the prefix lives in it), and owns no memory itself: what
 * store_scan_* may keep is all there is to a query. Several may run at once in one transaction. */
struct catalog_scan {
    struct store_scan scan;
    bool empty;       /* the name is one that nothing can have: no store scan runs */
    struct slice key; /* of the record that was read last; borrowed until the next step */
    size_t prefix_size;
    char prefix[CATALOG_NAME_BYTES_MAX + 1];
};
int catalog_nodes_begin(struct catalog_scan *scan, struct store_txn *txn);
int catalog_nodes_next(struct catalog_scan *scan, struct catalog_node *out);
/* Services of one node, or all with an empty name (in order of node). */
int catalog_services_begin(struct catalog_scan *scan, struct store_txn *txn, struct slice node);
int catalog_services_next(struct catalog_scan *scan, struct catalog_service *out);
/* Instances of one service name, by node and id, each with its node (`node` may be NULL). */
int catalog_instances_begin(struct catalog_scan *scan, struct store_txn *txn, struct slice service);
/* Goes on with the instances on `node`, which must be a valid name, and those behind them. */
int catalog_instances_seek(struct catalog_scan *scan, struct slice node);
int catalog_instances_next(struct catalog_scan *scan, struct catalog_service *service,
                           struct catalog_node *node);
/* The name of each instance of every service, in lower case; borrowed until the next step. Equal
 * names come one after the other. */
int catalog_names_begin(struct catalog_scan *scan, struct store_txn *txn);
int catalog_names_next(struct catalog_scan *scan, struct slice *name);
/* Checks of one node (its own and its services'), or all with an empty name. */
int catalog_checks_begin(struct catalog_scan *scan, struct store_txn *txn, struct slice node);
int catalog_checks_next(struct catalog_scan *scan, struct catalog_check *out);
/* Goes on at the first record of the scan whose key is `key`, or behind it. `key` begins as the
 * keys of the scan do; a scan's own key with a NUL behind it is the place behind that record. After
 * a failure the scan has ended. */
int catalog_scan_seek(struct catalog_scan *scan, struct slice key);
void catalog_scan_end(struct catalog_scan *scan);

/* X-Consul-Index of whole-table answers (0: never changed), and of one service name: its instances,
 * their nodes and checks; when it is gone: that of the last disappearance of any service name, and
 * as long as none has disappeared, the highest of the three tables. */
int catalog_index_nodes(struct store_txn *txn, uint64_t *index);
int catalog_index_services(struct store_txn *txn, uint64_t *index);
int catalog_index_checks(struct store_txn *txn, uint64_t *index);
int catalog_index_service(struct store_txn *txn, struct slice service, uint64_t *index);
/* For caches: calls `each` with the nodes whose checks have changed since catalog_index_checks was
 * `since`, some more than once, as long as it returns true. False: it did not, or there were more
 * changes than the few dozen that are remembered. The name is the transaction's. */
bool catalog_checks_changed(struct store_txn *txn, uint64_t since,
                            bool (*each)(void *context, struct slice node), void *context);

#endif
