#ifndef SERVER_JSON_SERVICE_JSON_H
#define SERVER_JSON_SERVICE_JSON_H

/* Reads the JSON fields of a service that catalog registrations, transactions and agent
 * registrations have in common. */

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/base/json_decode.h"

enum {
    /* Maximum service weight, which is the most that an SRV record can hold. */
    SERVICE_WEIGHT_MAX = 65535,
    /* Highest valid port of a service. */
    SERVICE_PORT_MAX = 65535,
};

/* A decoded service. All slices and pointers point into the JSON document. Missing fields are
 * empty, NULL or 0. */
struct service_json {
    struct slice kind;
    struct slice id;
    struct slice name;
    struct slice address;
    struct slice socket_path; /* This field, `ports` and `locality` were added after Consul 1.8. */
    const json_t *tags;
    const json_t *meta;
    const json_t *tagged_addresses;
    const json_t *weights;
    const json_t *proxy;
    const json_t *connect;
    const json_t *ports;
    const json_t *locality;
    int64_t port;
    bool enable_tag_override;
};

#define SERVICE_JSON_EMPTY                                                                         \
    {.kind = SLICE_EMPTY,                                                                          \
     .id = SLICE_EMPTY,                                                                            \
     .name = SLICE_EMPTY,                                                                          \
     .address = SLICE_EMPTY,                                                                       \
     .socket_path = SLICE_EMPTY}

/* Expands to the json_decode() table entries for a struct `type` whose field `member` is a struct
 * service_json. `name_text` is the JSON key of the service's name. */
#define SERVICE_JSON_FIELDS(type, member, name_text)                                               \
    {"Kind", JSON_FIELD_STRING, offsetof(type, member.kind)},                                      \
        {"ID", JSON_FIELD_STRING, offsetof(type, member.id)},                                      \
        {(name_text), JSON_FIELD_STRING, offsetof(type, member.name)},                             \
        {"Address", JSON_FIELD_STRING, offsetof(type, member.address)},                            \
        {"SocketPath", JSON_FIELD_STRING, offsetof(type, member.socket_path)},                     \
        {"Tags", JSON_FIELD_STRINGS, offsetof(type, member.tags)},                                 \
        {"Meta", JSON_FIELD_STRING_MAP, offsetof(type, member.meta)},                              \
        {"TaggedAddresses", JSON_FIELD_OBJECT, offsetof(type, member.tagged_addresses)},           \
        {"Weights", JSON_FIELD_OBJECT, offsetof(type, member.weights)},                            \
        {"Proxy", JSON_FIELD_OBJECT, offsetof(type, member.proxy)},                                \
        {"Connect", JSON_FIELD_OBJECT, offsetof(type, member.connect)},                            \
        {"Ports", JSON_FIELD_ARRAY, offsetof(type, member.ports)},                                 \
        {"Locality", JSON_FIELD_OBJECT, offsetof(type, member.locality)},                          \
        {"Port", JSON_FIELD_INT, offsetof(type, member.port)},                                     \
    {                                                                                              \
        "EnableTagOverride", JSON_FIELD_BOOL, offsetof(type, member.enable_tag_override)           \
    }

/* Checks the types of the nested values: weights, tagged addresses, ports and locality. Call it
 * right after json_decode(), because the functions below rely on it. Returns false with Go's error
 * message in `err` if a type is wrong. */
bool service_json_check(const struct service_json *service, struct errmsg *err);

/* Decodes the Locality of a service or node. `json` may be NULL, and `out` borrows from it. Reports
 * errors like service_json_check(). */
bool service_json_read_locality(const json_t *json, struct catalog_locality *out,
                                struct errmsg *err);

struct service_json_weights {
    int64_t passing;
    int64_t warning;
};
/* Returns the weights without checking their range. If Weights is missing, both are 1. If only one
 * of the two is missing, that one is 0. */
struct service_json_weights service_json_weights(const struct service_json *service);

/* Returns the service's "Port" if it is nonzero. Otherwise returns the port of the default entry in
 * "Ports", or 0 if there is no such entry. The range is not checked. */
int64_t service_json_port(const struct service_json *service);
/* Returns whether Port and all entries of Ports are between 0 and SERVICE_PORT_MAX. */
bool service_json_ports_in_range(const struct service_json *service);

/* Packs the tagged addresses in the catalog's form: triples of name, address and port, sorted by
 * name. The result points into `buffer`, whose content is replaced. Sets `buffer->failed` if memory
 * runs out.
 *
 * If `own` is set and the service's address is an IP address, that address is added as lan_ipv4 and
 * wan_ipv4 (or _ipv6), as Consul's agent does. Tagged addresses in the definition take precedence
 * over these. */
struct strings service_json_pack_addresses(struct buffer *buffer,
                                           const struct service_json *service, bool own);

/* Returns the text of a JSON object with the fields that Proconsul stores but does not interpret:
 * Proxy, Connect, SocketPath, Ports and Locality. The caller frees the text with free(). Returns
 * NULL if none of these fields is set or memory runs out. */
char *service_json_extra(const struct service_json *service);

#endif
