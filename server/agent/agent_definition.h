#ifndef SERVER_AGENT_AGENT_DEFINITION_H
#define SERVER_AGENT_AGENT_DEFINITION_H

/* Decodes, validates and normalizes the definitions of services and checks. Definitions come from
 * clients, configuration files and data_dir. The error messages match Consul's. These functions do
 * no I/O and have no state. */

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/state/json/service_json.h"

/* The source of a definition. It determines which field holds a check's id, and the prefix of error
 * messages. */
enum agent_origin {
    AGENT_ORIGIN_API_CHECK,         /* /v1/agent/check/register; the id is in "ID" */
    AGENT_ORIGIN_API_SERVICE_CHECK, /* Check or Checks in a service; the id is in "CheckID" */
    AGENT_ORIGIN_API_SERVICE,
    AGENT_ORIGIN_FILE, /* a configuration file or data_dir; the id is in "ID" or "CheckID" */
};

enum agent_check_type {
    AGENT_CHECK_NONE, /* a saved check that the agent cannot run, and that stays critical */
    AGENT_CHECK_TTL,
    AGENT_CHECK_HTTP,
    AGENT_CHECK_TCP,
    AGENT_CHECK_UDP,
    AGENT_CHECK_GRPC,
    AGENT_CHECK_H2PING,
    AGENT_CHECK_SCRIPT,
    AGENT_CHECK_ALIAS,
    AGENT_CHECK_MAINTENANCE,
};

/* Says which script checks are allowed (enable_script_checks, enable_local_script_checks). */
struct agent_scripts {
    bool remote; /* checks registered by clients */
    bool local;  /* checks in configuration files */
};

/* A decoded check definition. All slices and pointers point into the JSON document. */
struct agent_check_definition {
    struct slice id;
    struct slice name;
    struct slice notes;
    struct slice service_id;
    struct slice status;
    struct slice http;
    struct slice method;
    struct slice body;
    struct slice tcp;
    struct slice udp;
    struct slice grpc;
    struct slice h2ping;
    bool tcp_use_tls;
    bool grpc_use_tls;
    bool h2ping_use_tls;
    const json_t *header; /* JSON object of string arrays, or NULL */
    int64_t interval_ns;
    int64_t timeout_ns;
    int64_t ttl_ns;
    int64_t deregister_ns;
    int64_t success_before_passing;
    int64_t failures_before_critical;
    /* consecutive failures after which the status becomes warning; 0 to go straight to critical */
    int64_t failures_before_warning;
    int64_t output_bytes_max;
    bool tls_skip_verify;
    /* name that the server's certificate must have; if empty, the URL's host */
    struct slice tls_server_name;
    bool disable_redirects;
    /* The command line of a script check: an array of strings from ScriptArgs, or from Args if
     * ScriptArgs is empty. May be NULL. */
    const json_t *args;
    const json_t *script_args;
    struct slice alias_node; /* node that an alias check follows; empty for this node */
    struct slice alias_service;
    /* These fields select kinds of check that Consul supports and Proconsul rejects. */
    struct slice docker;
    struct slice os_service;
};

struct agent_service_definition {
    struct service_json common; /* Must be first, for fields_json_decode. */
    const json_t *check;
    const json_t *checks;
};

/* Decodes a check definition into `out`, which points into `json`. Returns AGENT_OK, or
 * AGENT_EINVAL with a message in `err`. The message starts with "Request decode failed: " unless
 * `origin` is AGENT_ORIGIN_FILE. */
int agent_definition_read_check(const json_t *json, enum agent_origin origin,
                                struct agent_check_definition *out, struct errmsg *err);
/* Decodes a service definition into `out`, which points into `json`, and verifies that its checks
 * can be decoded. Reports errors as agent_definition_read_check() does. */
int agent_definition_read_service(const json_t *json, enum agent_origin origin,
                                  struct agent_service_definition *out, struct errmsg *err);

/* Determines the type of a check and stores it in `out`. Returns AGENT_OK, or AGENT_EINVAL with
 * Consul's "Invalid check: ..." message in `err` if the fields are inconsistent. */
int agent_definition_check_type(const struct agent_check_definition *check,
                                enum agent_check_type *out, struct errmsg *err);
/* Rejects the kinds of check that Proconsul does not run (Docker and
 * operating system services), and script checks that are not enabled. `local` means that the
 * definition comes from a configuration file. Returns AGENT_OK, or AGENT_EINTERNAL with a message
 * in `err`. */
int agent_definition_refuse_kinds(const struct agent_check_definition *check,
                                  const struct agent_scripts *scripts, bool local,
                                  struct errmsg *err);
/* Returns AGENT_OK, or AGENT_EINVAL with a message in `err` if the request of an HTTP check cannot
 * be sent as it is written. Such a check can still run, without that part. */
int agent_definition_check_request(const struct agent_check_definition *check, struct errmsg *err);
/* Returns the static name of a check type as the catalog's Type field shows it, such as "ttl". The
 * name of AGENT_CHECK_NONE is "". */
const char *agent_check_type_text(enum agent_check_type type);
/* Returns whether the agent runs checks of this type at an interval. */
bool agent_check_type_repeats(enum agent_check_type type);

/* Validates a service's name, address, weights, ports and metadata, in the same order as Consul,
 * and rejects service mesh definitions. As in Consul, addresses such as 0.0.0.0 are accepted from
 * files but not from clients. Returns AGENT_OK, or AGENT_EINVAL with a message in `err`. */
int agent_definition_check_service(const struct agent_service_definition *service,
                                   enum agent_origin origin, struct errmsg *err);

/* Returns one of a service's checks, or NULL after the last. "Check" comes first, and then each
 * element of "Checks". An empty "Check" is skipped, as in Consul. */
const json_t *agent_definition_check_at(const struct agent_service_definition *service,
                                        size_t position);

/* Returns a deep copy of a JSON object without the members in `names`, a NULL-terminated list.
 * Names are compared as in json_decode(). The caller releases the copy with json_decref(). Returns
 * NULL if memory runs out. */
json_t *agent_definition_copy_without(const json_t *json, const char *const *names);

/* Appends the encoded catalog record of a validated service, with defaults and tagged addresses
 * filled in and with zero Raft indexes. Sets `out->failed` if memory runs out. */
void agent_definition_encode_service(struct buffer *out,
                                     const struct agent_service_definition *service);

#define AGENT_SERF_CHECK_RESERVED "the ID " CATALOG_SERF_CHECK_ID " is reserved for the servers"

#endif
