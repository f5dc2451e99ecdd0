#ifndef SERVER_STATE_PRIMARY_PRIMARY_CHECK_H
#define SERVER_STATE_PRIMARY_PRIMARY_CHECK_H

/* Classifies the checks of a tied instance. The functions accept any bytes, and their results
 * borrow from their arguments. They are part of the state machine, so a change of their results
 * needs a new feature level. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/primary.h"
#include "kv/util/feature_level.h"

/* The ID of the check that puts an instance in maintenance mode starts with this text. */
#define PRIMARY_MAINTENANCE_PREFIX SLICE_LITERAL("_service_maintenance:")

/* Returns true if a check with this ID stands for the maintenance mode of a node or a service. */
static inline bool primary_check_is_maintenance(struct slice id)
{
    return slice_equal(id, SLICE_LITERAL("_node_maintenance")) ||
           slice_starts_with(id, PRIMARY_MAINTENANCE_PREFIX);
}

/* Returns true if the check has the ID of the one that Patroni registers with the instance. */
bool primary_check_is_own(const struct catalog_check *check, const struct primary_tie *tie);
/* Returns true if the catalog has that check, and it is critical. */
bool primary_own_check_is_critical(struct store_txn *txn, const struct primary_tie *tie);
/* Returns true if the tie's instance is in maintenance mode. That of its node does not count. */
bool primary_is_in_maintenance(struct store_txn *txn, const struct primary_tie *tie);

/* The address of a REST API. */
struct primary_endpoint {
    struct slice host;
    uint16_t port; /* 0 if the endpoint is unknown */
    bool tls;
    /* The addresses that stand for `host`, if that is a name (primary_endpoint_alias), or empty. */
    struct slice node_address;
    struct slice instance_address;
};

/* Returns the JSON in the tie's member key. It is empty unless the tie has PRIMARY_LIVE. */
struct slice primary_member_value(struct store_txn *txn, const struct primary_tie *tie);
/* Returns the endpoint of an HTTP or HTTPS URL. */
struct primary_endpoint primary_endpoint_of(struct slice url);
/* Lets two addresses stand for the API's host, unless that is an IP address itself. Nothing here
 * can resolve a name, and a member's name normally leads to its node or its instance. */
void primary_endpoint_alias(struct primary_endpoint *api, struct slice node_address,
                            struct slice instance_address);
/* Returns true if `host` is the API's host or one of its aliases. */
bool primary_endpoint_has_host(const struct primary_endpoint *api, struct slice host);
/* Returns the endpoint of the api_url in `value`, the JSON in the member key of the tie's instance.
 * From FEATURE_LEVEL_1_3 on, it has the aliases of that instance. */
struct primary_endpoint primary_api_endpoint(struct store_txn *txn, const struct primary_tie *tie,
                                             struct slice value);
/* Returns true if a request for `url` from a member's agent goes to that member's REST API at
 * `api`. The port must agree. The host must be the API's, be one of its aliases, or stand for the
 * agent's own machine, because Patroni often listens on all addresses. The state machine passes the
 * cluster's `level`, and any other caller passes FEATURE_LEVEL_MAX. */
bool primary_url_asks_api(struct slice url, const struct primary_endpoint *api,
                          enum feature_level level);
/* Like primary_url_asks_api, for a check of the tie's instance as the catalog has it. */
bool primary_check_is_of_api(const struct catalog_check *check, const struct primary_tie *tie,
                             const struct primary_endpoint *api, enum feature_level level);
/* Returns true if `output` is that of an HTTP check that has got no response, for example because
 * of a refused connection, a timeout or an invalid certificate. */
bool primary_output_is_unanswered(struct slice output);

/* The critical checks of an instance, without those of its node. */
struct primary_failures {
    bool unanswered; /* A check of the member's REST API has got no response. */
    bool other;      /* Any other check is critical, */
    bool refused;    /* and has a result that is neither a lack of response nor maintenance mode. */
    bool replica;    /* Patroni's response to one of these checks reports a replica. */
    uint64_t index;  /* The highest ModifyIndex of these checks, or 0 if there are none. */
};
/* Returns what the critical checks of the tie's instance show. */
struct primary_failures primary_failures_get(struct store_txn *txn, const struct primary_tie *tie);

#endif
