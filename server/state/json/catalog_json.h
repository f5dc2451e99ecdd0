#ifndef SERVER_STATE_JSON_CATALOG_JSON_H
#define SERVER_STATE_JSON_CATALOG_JSON_H

/* Writes catalog records as JSON in the format of Consul 1.8. The helper functions are also used
 * for the agent's responses. Each function that takes `out` appends to it, borrows its other
 * arguments, and sets `out->failed` if memory runs out. */

#include <jansson.h>
#include <stdbool.h>

#include "kv/catalog/catalog_fields.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Appends a node object with its ID, Node, Address, Datacenter, TaggedAddresses, Meta and Raft
 * indexes. `datacenter` is used if the node has none. */
void catalog_json_node(struct buffer *out, const struct catalog_node *node, const char *datacenter);
/* Appends a service object without node fields, as in catalog/node and health/service. */
void catalog_json_service(struct buffer *out, const struct catalog_service *service);
/* Appends a service and its node as one flat object, as in catalog/service. `datacenter` is used if
 * the node has none. */
void catalog_json_instance(struct buffer *out, const struct catalog_node *node,
                           const struct catalog_service *service, const char *datacenter);
/* Appends a check object, as in the health endpoints. Missing service tags appear as []. */
void catalog_json_check(struct buffer *out, const struct catalog_check *check);
/* Appends a service as transactions show it: tags that were never set appear as null instead of
 * []. */
void catalog_json_service_stored(struct buffer *out, const struct catalog_service *service);
/* Appends a check as transactions show it: ServiceTags is null for a node check or if the service's
 * tags were never set. */
void catalog_json_check_stored(struct buffer *out, const struct catalog_check *check);
/* Appends a check with its tags as they are, and the JSON text `definition` in place of its own. */
void catalog_json_check_defined(struct buffer *out, const struct catalog_check *check,
                                const char *definition);
/* Like catalog_json_service_stored(), but also writes TaggedAddresses if it is set but empty.
 * Consul agents distinguish that case when they compare services. */
void catalog_json_service_exact(struct buffer *out, const struct catalog_service *service);

/* Appends the record's optional fields that are set, as members of an open object. The required
 * fields are written by hand, because their order and their empty values differ by endpoint. */
void catalog_json_optional(struct buffer *out, const struct catalog_schema *schema,
                           const void *record);
/* Appends a service's tagged addresses, such as {"lan":{"Address":..,"Port":..}}. An address
 * with an invalid port is omitted with a warning. */
void catalog_json_tagged_addresses(struct buffer *out, const struct catalog_service *service);
/* Appends a service's weights as {"Passing":..,"Warning":..}. */
void catalog_json_weights(struct buffer *out, const struct catalog_service *service);
/* Appends a list of tags, writing [] instead of null. */
void catalog_json_tags(struct buffer *out, struct strings tags);
/* Appends key/value pairs as an object, writing {} instead of null. */
void catalog_json_map(struct buffer *out, struct strings pairs);

/* Packs a JSON array of strings into `buffer`, replacing its content. The result points into
 * `buffer`. Returns STRINGS_NULL if `list` is NULL. Sets `buffer->failed` if memory runs out. */
struct strings catalog_json_pack_list(struct buffer *buffer, const json_t *list);
/* Packs a JSON object of strings into `buffer` as key/value pairs sorted by key, replacing its
 * content. The result points into `buffer`. Returns STRINGS_NULL if `object` is NULL. Sets
 * `buffer->failed` if memory runs out. */
struct strings catalog_json_pack_map(struct buffer *buffer, const json_t *object);
/* Returns the object's keys in byte order and stores their number in `count`. The caller frees the
 * array. The keys belong to the object and are valid until it changes. Returns NULL with a count of
 * 0 if the object is empty or memory runs out. */
const char **catalog_json_sorted_keys(const json_t *object, size_t *count);

#endif
