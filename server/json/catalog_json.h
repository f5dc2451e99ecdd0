#ifndef SERVER_JSON_CATALOG_JSON_H
#define SERVER_JSON_CATALOG_JSON_H

/* Catalog records as Consul 1.8 prints them, and the building blocks that the agent's answers share
 * with them. Each appends to `out`. */

#include <jansson.h>
#include <stdbool.h>

#include "kv/catalog/catalog.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* {"ID":..,"Node":..,"Address":..,"Datacenter":..,"TaggedAddresses":..,"Meta":..,"CreateIndex":..}
 * A node without a datacenter is in `datacenter`. */
void catalog_json_node(struct buffer *out, const struct catalog_node *node, const char *datacenter);
/* A service below a node: catalog/node, health/service. */
void catalog_json_service(struct buffer *out, const struct catalog_service *service);
/* A service and its node in one flat object: catalog/service. */
void catalog_json_instance(struct buffer *out, const struct catalog_node *node,
                           const struct catalog_service *service, const char *datacenter);
void catalog_json_check(struct buffer *out, const struct catalog_check *check);
/* As transactions show them: tags that were not given are null, not an empty list. */
void catalog_json_service_stored(struct buffer *out, const struct catalog_service *service);
void catalog_json_check_stored(struct buffer *out, const struct catalog_check *check);
/* As Consul's agents compare it: empty tagged addresses are shown, too. */
void catalog_json_service_exact(struct buffer *out, const struct catalog_service *service);

/* {"lan":{"Address":..,"Port":..},..} from triples. */
void catalog_json_tagged_addresses(struct buffer *out, struct strings triples);
/* {"Passing":..,"Warning":..} */
void catalog_json_weights(struct buffer *out, const struct catalog_service *service);
/* An empty list instead of null. */
void catalog_json_tags(struct buffer *out, struct strings tags);
/* A map, or {} instead of null. */
void catalog_json_map(struct buffer *out, struct strings pairs);

/* Packs a JSON array of strings (NULL: null). `buffer` holds the bytes. */
struct strings catalog_json_pack_list(struct buffer *buffer, const json_t *list);
/* Packs an object of strings as pairs in order of their keys (NULL: null). */
struct strings catalog_json_pack_map(struct buffer *buffer, const json_t *object);
/* The object's member names in byte order, in an array that the caller frees; NULL if there is none
 * or no memory. Valid until the object changes. */
const char **catalog_json_sorted_keys(const json_t *object, size_t *count);

#endif
