#ifndef KV_CATALOG_QUERY_RESULT_H
#define KV_CATALOG_QUERY_RESULT_H

/* The result of a prepared query, in the form from which DNS responses are built. A server computes
 * it for its own DNS threads and for the mirrors of client agents. It holds only instances that
 * passed the query's filters and ACLs, and never the query's token. The instances are not ordered,
 * because each DNS response shuffles and sorts them again.
 *
 * A result is a head, followed by any number of instances. An empty result means that there is no
 * such query. The encoders set out->failed if memory runs out, and the decoders borrow from their
 * input. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/catalog/coordinate.h"

struct query_result {
    /* The query cannot be executed, for example because its token has been deleted. */
    bool failed;
    bool templated; /* A template matched, so the name can be any string. */
    /* The query asks for a primary. This only selects the TTL, so a reader may skip it. */
    bool primary;
    bool has_ttl;
    uint32_t ttl_s;
    uint64_t version; /* The query's ModifyIndex. */
    struct slice service;
    struct slice datacenter; /* Where the instances are. */
    /* The known datacenters to which the query fails over, in order. */
    struct strings failover;
    /* The node whose instances come first, QUERY_NEAR_IP, or empty. */
    struct slice near;
    /* The nodes that `near` can stand for, as triples of name, address and encoded coordinate. The
     * coordinate is empty if the node has none. */
    struct strings origins;
    struct slice instances; /* Set by query_result_decode; read it with query_result_next. */
};

/* The value of Near that stands for the node with the client's address. */
#define QUERY_NEAR_IP SLICE_LITERAL("_ip")

struct query_instance {
    struct catalog_node node;
    struct catalog_service service;
    uint32_t weight;
    bool located; /* `coordinate` is set. */
    struct coordinate coordinate;
};

/* Appends the head of a result. */
void query_result_put_head(struct buffer *out, const struct query_result *result);
/* Appends an instance, without the fields that DNS does not use. */
void query_result_put_instance(struct buffer *out, const struct query_instance *instance);
/* Decodes the head. Returns false if it is malformed. */
bool query_result_decode(struct slice bytes, struct query_result *out);
/* Reads the next instance from a reader over query_result.instances. Returns false at the end, and
 * also sets it->failed if the instance is malformed. */
bool query_result_next(struct reader *it, struct query_instance *out);
/* Returns true if `bytes` is empty or a well-formed result. */
bool query_result_valid(struct slice bytes);

/* Identifies the instances that a query finds in one of its failover datacenters. A DNS mirror
 * stores them under the text DATACENTER/VERSION/NAME, so a changed query gets a new entry. */
struct query_failover_key {
    struct slice datacenter;
    uint64_t version; /* query_result.version */
    struct slice name;
};
/* Writes the key's text to `out` and returns it. Returns an empty slice if it does not fit. */
struct slice query_failover_key_format(const struct query_failover_key *key, char *out,
                                       size_t out_bytes);
/* Parses the text of a key. `out` borrows from it. Returns false if it is malformed. */
bool query_failover_key_parse(struct slice text, struct query_failover_key *out);

/* An instance's position in a response. Instances are ordered by distance and then at random. */
struct query_rank {
    double distance;
    uint32_t random;
    uint32_t index; /* For the caller, to identify the instance. */
};
/* Returns the distance of an instance from the node `near`, whose coordinate `origin` may be NULL.
 * The instances on that node come first, and those without a coordinate last. */
double query_distance(const struct query_instance *instance, struct slice near,
                      const struct coordinate *origin);
/* Sorts the ranks. */
void query_ranks_sort(struct query_rank *ranks, size_t count);

#endif
