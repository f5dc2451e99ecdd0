/* Finds out what the checks of a tied instance ask, and why they fail.
 *
 * A check asks the member's REST API if Patroni has registered it, or if its URL has the port
 * and the host of the member's api_url. For localhost, 127.0.0.1, ::1, 0.0.0.0 and ::, the port
 * is enough. Rule C accepts the last two from level 9 on. If api_url has a host name, the
 * addresses of the instance and of its node count as that host, for rule C from level 10 on. No
 * name is resolved. */

#include "server/state/primary/primary_check.h"

#include <arpa/inet.h>
#include <assert.h>

#include "server/state/patroni/patroni_api.h"
#include "server/state/patroni/patroni_json.h"
#include "server/state/patroni/patroni_read.h"
#include "server/state/primary/primary_internal.h"
#include "server/state/tables/feature_level.h"

enum { HTTP_PORT = 80, HTTPS_PORT = 443 };

#define OWN_CHECK_PREFIX SLICE_LITERAL("service:")

/* --- checks with known IDs --- */

/* Looks up the check whose ID is `prefix` followed by the tie's service ID. */
static bool check_find(struct store_txn *txn, const struct primary_tie *tie, struct slice prefix,
                       struct catalog_check *out)
{
    char id[CATALOG_NAME_BYTES_MAX];
    const size_t size = prefix.size + tie->service_id.size;

    assert(size <= sizeof(id)); /* primary_tie_decode limits the service ID. */
    memcpy(id, prefix.data, prefix.size);
    memcpy(id + prefix.size, tie->service_id.data, tie->service_id.size);
    return catalog_check_find(txn, tie->node, slice_from(id, size), out);
}

bool primary_check_is_own(const struct catalog_check *check, const struct primary_tie *tie)
{
    struct slice id = check->id;

    return slice_take_prefix(&id, OWN_CHECK_PREFIX) && slice_equal(id, tie->service_id);
}

bool primary_own_check_is_critical(struct store_txn *txn, const struct primary_tie *tie)
{
    struct catalog_check check;

    return check_find(txn, tie, OWN_CHECK_PREFIX, &check) && catalog_check_is_critical(&check);
}

bool primary_is_in_maintenance(struct store_txn *txn, const struct primary_tie *tie)
{
    struct catalog_check check;

    return check_find(txn, tie, PRIMARY_MAINTENANCE_PREFIX, &check);
}

/* --- the REST API --- */

struct primary_endpoint primary_endpoint_of(struct slice url)
{
    struct primary_endpoint endpoint = {.tls = slice_starts_with(url, SLICE_LITERAL("https://"))};
    uint32_t port;

    if ((!endpoint.tls && !slice_starts_with(url, SLICE_LITERAL("http://"))) ||
        !patroni_url_endpoint(url, &endpoint.host, &port)) {
        return endpoint;
    }
    if (port == PATRONI_NO_PORT) {
        port = endpoint.tls ? HTTPS_PORT : HTTP_PORT;
    }
    if (port <= UINT16_MAX) {
        endpoint.port = (uint16_t)port;
    }
    return endpoint;
}

struct slice primary_member_value(struct store_txn *txn, const struct primary_tie *tie)
{
    struct patroni_member member;
    struct slice prefix;

    if ((tie->flags & PRIMARY_LIVE) != 0 && patroni_leader_key(tie->leader_key, &prefix) &&
        patroni_member_find(txn, prefix, tie->member, &member)) {
        return member.value;
    }
    return SLICE_EMPTY;
}

static bool host_is_address(struct slice host)
{
    char text[INET6_ADDRSTRLEN];
    struct in6_addr parsed;

    return slice_copy_text(host, text, sizeof(text)) &&
           (inet_pton(AF_INET, text, &parsed) == 1 || inet_pton(AF_INET6, text, &parsed) == 1);
}

void primary_endpoint_alias(struct primary_endpoint *api, struct slice node_address,
                            struct slice instance_address)
{
    if (!host_is_address(api->host)) {
        api->node_address = node_address;
        api->instance_address = instance_address;
    }
}

struct primary_endpoint primary_api_endpoint(struct store_txn *txn, const struct primary_tie *tie,
                                             struct slice value)
{
    const bool current = feature_level_get(txn) >= FEATURE_LEVEL_1_3;
    /* Many ties can share one member key, so a long value is not parsed for each of them. */
    const struct slice url =
        current && value.size > PRIMARY_MEMBER_BYTES_MAX
            ? patroni_json_get_first(slice_from(value.data, PRIMARY_MEMBER_BYTES_MAX), "api_url")
            : patroni_json_get(value, "api_url");
    struct primary_endpoint api = primary_endpoint_of(patroni_json_text(url));
    struct catalog_node node;

    if (api.port != 0 && current && catalog_node_find(txn, tie->node, &node)) {
        primary_endpoint_alias(&api, node.address, tie->address);
    }
    return api;
}

/* Returns the URL in the output of an HTTP check, which begins with `HTTP GET URL: ` or with
 * `Get "URL": `. The catalog does not have the definitions of an agent's checks. */
static struct slice output_url(struct slice output)
{
    while (output.size > 0 && !slice_starts_with(output, SLICE_LITERAL("http"))) {
        output = slice_from(output.data + 1, output.size - 1);
    }
    return output;
}

static bool host_is_this_machine(struct slice host, enum feature_level level)
{
    /* A connection to the unspecified address also stays on this machine. */
    if (slice_equal(host, SLICE_LITERAL("0.0.0.0")) || slice_equal(host, SLICE_LITERAL("::"))) {
        return level >= FEATURE_LEVEL_1_0;
    }
    return slice_equal(host, SLICE_LITERAL("127.0.0.1")) ||
           slice_equal(host, SLICE_LITERAL("::1")) ||
           slice_equal_nocase(host, SLICE_LITERAL("localhost"));
}

bool primary_endpoint_has_host(const struct primary_endpoint *api, struct slice host)
{
    return slice_equal_nocase(host, api->host) ||
           (host.size > 0 && (slice_equal_nocase(host, api->node_address) ||
                              slice_equal_nocase(host, api->instance_address)));
}

bool primary_url_asks_api(struct slice url, const struct primary_endpoint *api,
                          enum feature_level level)
{
    const struct primary_endpoint asked = primary_endpoint_of(url);

    return api->port != 0 && asked.port == api->port &&
           (primary_endpoint_has_host(api, asked.host) || host_is_this_machine(asked.host, level));
}

bool primary_check_is_of_api(const struct catalog_check *check, const struct primary_tie *tie,
                             const struct primary_endpoint *api, enum feature_level level)
{
    const bool http = slice_equal(check->type, SLICE_LITERAL("http"));

    /* Patroni registers exactly one check, which gets this ID. So does the only check of an
     * operator's registration, which can have any type. The catalog need not know the type. */
    if ((tie->flags & PRIMARY_DECLARED) == 0 && primary_check_is_own(check, tie)) {
        return http || check->type.size == 0;
    }
    if (!http) {
        return false;
    }
    if (api->port == 0) {
        return check->service_id.size > 0 && patroni_check_body(check->output).size > 0;
    }
    return primary_url_asks_api(output_url(check->output), api, level);
}

/* --- failures --- */

bool primary_output_is_unanswered(struct slice output)
{
    /* Go's HTTP client starts its errors in this way, so Consul's agents do too. The output for a
     * response starts with "HTTP". */
    if (!slice_take_prefix(&output, SLICE_LITERAL("Get ")) &&
        !slice_take_prefix(&output, SLICE_LITERAL("Head ")) &&
        !slice_take_prefix(&output, SLICE_LITERAL("Options "))) {
        return false;
    }
    (void)slice_take_prefix(&output, SLICE_LITERAL("\"")); /* Go quotes the URL since 1.14. */
    return slice_starts_with(output, SLICE_LITERAL("http"));
}

/* Adds a critical check of the tie's instance to `failures`. */
static void failures_add(struct primary_failures *failures, const struct catalog_check *check,
                         const struct primary_tie *tie, const struct primary_endpoint *api,
                         enum feature_level level)
{
    const bool unanswered = primary_output_is_unanswered(check->output);

    if (check->modify_index > failures->index) {
        failures->index = check->modify_index;
    }
    if (unanswered && primary_check_is_of_api(check, tie, api, level)) {
        failures->unanswered = true;
        return;
    }
    failures->other = true;
    failures->replica |= patroni_api_is_replica(patroni_check_body(check->output));
    /* A check has no output until it has run. */
    if (!unanswered && check->output.size > 0 &&
        !slice_starts_with(check->id, PRIMARY_MAINTENANCE_PREFIX)) {
        failures->refused = true;
    }
}

struct primary_failures primary_failures_get(struct store_txn *txn, const struct primary_tie *tie)
{
    const struct primary_endpoint api =
        primary_api_endpoint(txn, tie, primary_member_value(txn, tie));
    const enum feature_level level = feature_level_get(txn);
    struct primary_failures failures = {.index = 0};
    struct catalog_subset checks;
    struct catalog_check check;

    catalog_subset_of_service(&checks, txn, tie->node, tie->service_id);
    while (catalog_subset_next(&checks, &check)) {
        if (catalog_check_is_critical(&check)) {
            failures_add(&failures, &check, tie, &api, level);
        }
    }
    catalog_subset_end(&checks);
    return failures;
}
