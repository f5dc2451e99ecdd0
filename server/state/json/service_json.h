#ifndef SERVER_STATE_JSON_SERVICE_JSON_H
#define SERVER_STATE_JSON_SERVICE_JSON_H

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
#include "server/state/json/fields_json.h"

enum {
    /* Maximum service weight, which is the most that an SRV record can hold. */
    SERVICE_WEIGHT_MAX = 65535,
    /* Highest valid port of a service. */
    SERVICE_PORT_MAX = 65535,
};

/* A decoded service. All slices and pointers point into the JSON document. Missing fields are
 * empty, NULL or 0. */
struct service_json {
    struct fields_json fields;
    /* The other members have another form in the request than in the record. */
    struct slice socket_path; /* This field, `ports` and `locality` were added after Consul 1.8. */
    const json_t *tagged_addresses;
    const json_t *weights;
    const json_t *proxy;
    const json_t *connect;
    const json_t *ports;
    const json_t *locality;
    int64_t port;
};

/* Expands to the entries of fields_json_request.members for a struct that begins with a struct
 * service_json. */
#define SERVICE_JSON_MEMBERS                                                                       \
    {"SocketPath", JSON_FIELD_STRING, offsetof(struct service_json, socket_path)},                 \
        {"TaggedAddresses", JSON_FIELD_OBJECT, offsetof(struct service_json, tagged_addresses)},   \
        {"Weights", JSON_FIELD_OBJECT, offsetof(struct service_json, weights)},                    \
        {"Proxy", JSON_FIELD_OBJECT, offsetof(struct service_json, proxy)},                        \
        {"Connect", JSON_FIELD_OBJECT, offsetof(struct service_json, connect)},                    \
        {"Ports", JSON_FIELD_ARRAY, offsetof(struct service_json, ports)},                         \
        {"Locality", JSON_FIELD_OBJECT, offsetof(struct service_json, locality)},                  \
    {                                                                                              \
        "Port", JSON_FIELD_INT, offsetof(struct service_json, port)                                \
    }

/* Checks the types of the nested values: weights, tagged addresses, ports and locality. Call it
 * right after fields_json_decode(), because the functions below rely on it. Returns false with Go's
 * error message in `err` if a type is wrong. */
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

/* The memory that a service record points into, in addition to the JSON document. Initialize it to
 * zero. */
struct catalog_service_buffers {
    struct fields_json_buffers fields; /* `fields.failed` covers `tagged` too. */
    struct buffer tagged;
    char *extra;
};
/* Returns the catalog record of a service, without checking the range of its port and weights. The
 * ID defaults to the name. `own` is as in service_json_pack_addresses. The record borrows from the
 * JSON document and from `buffers`. Sets buffers->fields.failed if memory runs out. */
struct catalog_service service_json_record(const struct service_json *service, bool own,
                                           struct catalog_service_buffers *buffers);
/* Frees the buffers, which invalidates the record. */
void catalog_service_buffers_deinit(struct catalog_service_buffers *buffers);

/* Adds a copy of the text, array or object to `object`, unless it is empty or memory runs out. */
void service_json_set_text(json_t *object, const char *name, struct slice text);
void service_json_set_copy(json_t *object, const char *name, const json_t *value);

#endif
