/* Implements /v1/catalog/datacenters and /v1/coordinate/datacenters. */

#include <string.h>

#include "server/api/v1/v1.h"
#include "server/base/json.h"
#include "server/cluster/forward/router.h"
#include "server/cluster/reconcile/coordinate_batch.h"
#include "server/gossip/wan.h"
#include "server/state/json/record_json.h"

/* Stores the names of the known datacenters, nearest first, and returns their number. */
static size_t datacenters_list(const struct v1 *v1, const char *names[ROUTER_DATACENTERS_MAX + 1])
{
    names[0] = v1->config->datacenter;
    return v1->router == NULL ? 1 : router_datacenters(v1->router, names);
}

void v1_catalog_datacenters(struct http_request *request)
{
    const char *names[ROUTER_DATACENTERS_MAX + 1];
    struct buffer body = {0};

    if (!http_parse_freshness(request)) {
        return;
    }
    if (http_has_param(request, "cached")) {
        http_read_cache_header(request);
    }
    const size_t count = datacenters_list(v1_of(request), names);

    buffer_append_char(&body, '[');
    for (size_t i = 0; i < count; i++) {
        json_next(&body);
        json_put_string(&body, slice_from_text(names[i]));
    }
    buffer_append_char(&body, ']');
    http_reply_json_take(request, &body);
}

/* Appends the WAN coordinates of one datacenter's servers. A server that has not answered a probe
 * is omitted. This server is always listed, at the origin if it has no WAN pool. */
static void datacenters_put_coordinates(struct buffer *out, const struct v1 *v1, const char *name)
{
    if (v1->wan == NULL || wan_pool(v1->wan) == NULL) {
        if (strcmp(name, v1->config->datacenter) == 0) {
            record_json_coordinate(
                out, &(struct coordinate){.node = slice_from_text(v1->config->node_name),
                                          .error = 1.5,
                                          .height = 0.00001});
        }
        return;
    }
    struct wan_server server;

    for (size_t position = 0; wan_next(v1->wan, &position, &server);) {
        const struct slice full = slice_from_text(server.member.name);
        const struct slice datacenter = wan_datacenter(full);

        if (server.coordinate != NULL && server.member.status != MEMBER_LEFT &&
            slice_equal(datacenter, slice_from_text(name))) {
            const struct coordinate coordinate = coordinate_from_gossip(
                slice_from(full.data, full.size - datacenter.size - 1), server.coordinate);

            record_json_coordinate(out, &coordinate);
        }
    }
}

void v1_coordinate_datacenters(struct http_request *request)
{
    const struct v1 *v1 = v1_of(request);
    const char *names[ROUTER_DATACENTERS_MAX + 1];
    const size_t count = datacenters_list(v1, names);
    struct buffer body = {0};

    buffer_append_char(&body, '[');
    for (size_t i = 0; i < count; i++) {
        json_open(&body, '{');
        json_member_text(&body, "Datacenter", names[i]);
        json_member_text(&body, "AreaID", "wan");
        json_member_open(&body, "Coordinates", '[');
        datacenters_put_coordinates(&body, v1, names[i]);
        buffer_append_text(&body, "]}");
    }
    buffer_append_char(&body, ']');
    http_reply_json_take(request, &body);
}
