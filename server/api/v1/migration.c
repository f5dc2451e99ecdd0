/* Implements /v1/operator/takeover, through which `proconsul migrate` reads and changes the phase
 * of a migration from Consul (server_migration.c). */

#include <stdlib.h>

#include "server/api/consul/migrate/migration_settings.h"
#include "server/api/v1/v1.h"
#include "server/gossip/membership.h"
#include "server/state/commands/migration.h"

static void migration_read(struct http_request *request, struct store_txn *txn,
                           struct http_read_result *result)
{
    const struct v1 *v1 = v1_of(request);
    const struct migration_record record = migration_get(txn);
    json_t *json =
        json_pack("{s:s, s:I, s:b, s:o, s:o, s:I}", "Phase", migration_phase_name(record.phase),
                  "Serial", (json_int_t)record.serial, "Standby", v1->standby, "Settings",
                  migration_settings(v1->config, v1->trust), "Digest",
                  json_sprintf("%016llx", (unsigned long long)migration_settings_digest(v1->config,
                                                                                        v1->trust)),
                  "SecondsSinceExpulsion", (json_int_t)membership_expelled_age_s(v1->membership));
    char *text = json_dumps(json, JSON_COMPACT);

    json_decref(json);
    if (store_require_memory(txn, text != NULL)) {
        buffer_append_text(&result->body, text);
        result->status = 200;
    }
    free(text);
}

static void migration_handle(struct http_request *request)
{
    struct migration_record change = {
        .phase = migration_phase_parse(http_param_value(request, "phase"))};
    struct errmsg err;

    if (request->method == HTTP_METHOD_GET) {
        http_read_start(request, &(struct http_read_spec){.run = migration_read});
        return;
    }
    if (!http_check_datacenter(request, 0)) {
        return;
    }
    if (change.phase == MIGRATION_NONE || change.phase == MIGRATION_PHASES ||
        !http_parse_u64(http_param_value(request, "cas"), &change.serial, &err)) {
        http_reply_error(request, 400,
                         "phase must be the name of a phase, and cas must be "
                         "the current Serial");
    } else {
        struct buffer *command = http_command(request);

        command_encode_migration(command, &change);
        http_write_start(request, command, NULL);
    }
}

const struct http_route v1_routes_migration[] = {
    {"/v1/operator/takeover", HTTP_METHOD_GET | HTTP_METHOD_PUT, "OPTIONS,GET,PUT",
     RESOURCE_OPERATOR, .handler = migration_handle},
    {.path = NULL},
};
