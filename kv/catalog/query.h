#ifndef KV_CATALOG_QUERY_H
#define KV_CATALOG_QUERY_H

/* Prepared queries: the record, its lookup, and the rules by which a query selects instances.
 * server/state/commands/query_write.h creates and changes queries. Any thread may call the
 * functions that read. Source: Consul 1.8, as recorded in tests/conformance/http-query. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/instance_view.h"
#include "kv/util/uuid.h"

enum {
    /* Maximum length of a prepared query's name, and of a name that is looked up. */
    QUERY_NAME_BYTES_MAX = 1024,
    /* Maximum size of an encoded prepared query, also after its template has been filled in. */
    QUERY_BYTES_MAX = 64 * 1024,
    /* Maximum number of tags, of ignored checks and of failover datacenters in a prepared query. */
    QUERY_LIST_MAX = 256,
    /* Maximum number of prepared queries that are bound to one session. They
     * are all deleted by the command that ends the session. */
    QUERY_PER_SESSION_MAX = 256,
};

/* Key of the record in STORE_INDEX that holds the Raft index of the last change to any query. */
#define QUERY_INDEX SLICE_LITERAL("prepared-queries")

/* A prepared query. Its slices borrow from the bytes that it was decoded from. */
struct query {
    struct uuid id;
    struct uuid session; /* The query is deleted with this session; zero if there is none. */
    struct slice name;
    struct slice token;         /* The secret that replaces the caller's token, or empty. */
    struct slice template_type; /* Empty unless the query is a template. */
    struct slice regexp;
    bool remove_empty_tags;
    struct slice ttl; /* A duration, as the client wrote it, or empty. */
    struct slice service;
    struct strings tags; /* A tag that starts with '!' excludes the instances that have it. */
    struct strings ignored_checks;
    struct strings node_meta;    /* Alternating keys and values. */
    struct strings service_meta; /* Alternating keys and values. */
    struct slice near;
    bool only_passing;
    bool connect;
    uint64_t nearest_count;     /* Fail over to this many of the nearest datacenters, */
    struct strings datacenters; /* and then to these. */
    bool as_targets;            /* The client gave `datacenters` as Failover.Targets. */
    uint64_t create_index;
    uint64_t modify_index;
};

/* Appends the encoded query to `out`, and sets out->failed if memory runs out. */
void query_encode(struct buffer *out, const struct query *query);
/* Decodes a query. Returns false if the record is malformed or exceeds a limit. */
bool query_decode(struct slice bytes, struct query *out);

static inline bool query_is_template(const struct query *query)
{
    return query->template_type.size > 0;
}

/* Returns true if the query is found by its name, and ACL rules for that name apply. A template may
 * have the empty name. Any other query without a name is protected only by its random ID. */
static inline bool query_is_named(const struct query *query)
{
    return query->name.size > 0 || query_is_template(query);
}

/* --- Lookups. `out` borrows from the transaction, and a missing query gives false. --- */

/* Looks up a query by its ID. */
bool query_find(struct store_txn *txn, const struct uuid *id, struct query *out);
/* Looks up the query or template that has exactly this name, ignoring case. */
bool query_find_named(struct store_txn *txn, struct slice name, struct query *out);
/* Looks up a query by ID, then by name, and then finds the template whose name is the longest
 * prefix of `name`. Sets `*by_id` if `name` is the query's ID. */
bool query_resolve(struct store_txn *txn, struct slice name, struct query *out, bool *by_id);

/* --- Selecting instances --- */

/* Returns true if the instance has the tags and metadata that the query requires. A query
 * follows the instance's view like any other lookup. */
bool query_matches(const struct query *query, const struct catalog_node *node,
                   const struct catalog_service *service, const struct instance_view *view);

/* The combined status of an instance's checks. Initialize it to zero. */
struct query_health {
    bool excluded; /* A check that the query does not ignore excludes the instance. */
    bool critical, warning, unknown; /* Some check has this status, even if it is ignored. */
};
/* Adds one of the instance's checks to `health`. */
void query_health_add(struct query_health *health, const struct query *query,
                      const struct instance_view *view, const struct catalog_check *check);
/* Returns the instance's SRV weight, which is 0 if a critical check was ignored. */
uint32_t query_health_weight(const struct query_health *health,
                             const struct catalog_service *service);

/* --- Writes, for the state machine --- */

/* Writes the entries of STORE_QUERY_NAME for a query. `query` must not point into `txn`. */
void query_link(struct store_txn *txn, const struct query *query);
/* Advances the index of the queries and wakes their blocking queries. */
void query_changed(struct store_txn *txn, uint64_t index);
/* Deletes a query. Returns false if it does not exist. */
bool query_remove(struct store_txn *txn, uint64_t index, const struct uuid *id);
/* Returns true if QUERY_PER_SESSION_MAX queries are bound to the session. */
bool query_session_is_full(struct store_txn *txn, const struct uuid *session);
/* Deletes all queries that are bound to a session. */
void query_remove_of_session(struct store_txn *txn, uint64_t index, const struct uuid *session);
/* Returns whether the map `meta` has this value for this key. */
bool query_meta_has(struct strings meta, struct slice wanted_key, struct slice wanted_value);

#endif
