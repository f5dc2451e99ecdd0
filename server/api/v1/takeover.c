/* Implements /v1/operator/takeover, through which `proconsul migrate` reads and changes the phase
 * of a migration from Consul (docs/internals/migration.md). */

#include <stdlib.h>

#include "server/api/consul/migrate/takeover_settings.h"
#include "server/api/v1/v1.h"
#include "server/gossip/membership.h"
#include "server/state/commands/takeover.h"

static int takeover_read(struct http_request *request, struct store_txn *txn,
                         struct http_read_result *result)
{
    const struct v1 *v1 = v1_of(request);
    struct takeover record;
    const int rc = takeover_get(txn, &record);

    if (rc != STORE_OK) {
        return rc;
    }
    json_t *json =
        json_pack("{s:s, s:I, s:b, s:o, s:o, s:I}", "Phase", takeover_phase_name(record.phase),
                  "Serial", (json_int_t)record.serial, "Standby", v1->standby, "Settings",
                  takeover_settings(v1->config, v1->trust), "Digest",
                  json_sprintf("%016llx",
                               (unsigned long long)takeover_settings_digest(v1->config, v1->trust)),
                  "SecondsSinceExpulsion", (json_int_t)membership_expelled_age_s(v1->membership));
    char *text = json_dumps(json, JSON_COMPACT);

    json_decref(json);
    if (text == NULL) {
        return STORE_ENOMEM;
    }
    buffer_append_text(&result->body, text);
    free(text);
    result->status = 200;
    return STORE_OK;
}

static void takeover_handle(struct http_request *request)
{
    struct takeover change = {.phase = takeover_phase_parse(http_param_value(request, "phase"))};
    struct errmsg err;

    if (request->method == HTTP_METHOD_GET) {
        http_read_start(request, &(struct http_read_spec){.run = takeover_read});
        return;
    }
    if (!http_check_datacenter(request, 0)) {
        return;
    }
    if (change.phase == TAKEOVER_NONE || change.phase == TAKEOVER_PHASES ||
        !http_parse_u64(http_param_value(request, "cas"), &change.serial, &err)) {
        http_reply_error(request, 400,
                         "phase must be the name of a phase, and cas must be "
                         "the current Serial");
    } else {
        struct buffer *command = http_command(request);

        command_encode_takeover(command, &change);
        http_write_start(request, command, NULL);
    }
}

const struct http_route v1_routes_takeover[] = {
    {"/v1/operator/takeover", HTTP_METHOD_GET | HTTP_METHOD_PUT, "OPTIONS,GET,PUT",
     RESOURCE_OPERATOR, .handler = takeover_handle},
    {.path = NULL},
};
