/* Implements /v1/catalog/register and /v1/catalog/deregister. Each parses the request, validates it
 * as Consul does and proposes a Raft command. */

#include "kv/util/macros.h"
#include "server/api/v1/v1.h"
#include "server/base/json_decode.h"
#include "server/config/config.h"
#include "server/state/commands/command.h"
#include "server/state/json/registration_json.h"
#include "server/state/json/registration_review.h"

json_t *v1_registration_body(struct http_request *request)
{
    struct errmsg err;

    /* An RPC call carries what an agent of Consul has already accepted. */
    if (http_is_call(request) || request->body.size == 0) {
        return http_body_json(request, "Request decode failed");
    }
    if (!http_body_json_admit(request)) {
        return NULL;
    }
    json_t *json = registration_parse(request->body, &err);

    if (json == NULL) {
        http_reply_error(request, 400, "Request decode failed: %s", err.text);
    }
    return json;
}

/* Validates the datacenter, node, ID and address in Consul's order. Returns true if it has
 * forwarded the request to another datacenter, or has sent an error response. */
static bool catalog_refuse_node(struct http_request *request, const struct catalog_node *node,
                                bool skip_update)
{
    const struct slice datacenter = slice_from_text(v1_of(request)->config->datacenter);
    struct uuid id;

    if (node->datacenter.size > 0 && !slice_equal(node->datacenter, datacenter)) {
        http_forward(request, node->datacenter);
    } else if (node->name.size == 0) {
        http_reply_error(request, 500, "Must provide node");
    } else if (node->id.size > 0 && node->id.size != UUID_TEXT_BYTES) {
        http_reply_error(request, 500, "Bad node ID: uuid string is wrong length");
    } else if (node->id.size > 0 && !uuid_parse(node->id, &id)) {
        http_reply_error(request, 500, "Bad node ID: uuid is improperly formatted");
    } else if (node->address.size == 0 && !skip_update) {
        http_reply_error(request, 500, "Must provide address if SkipNodeUpdate is not set");
    } else {
        return false;
    }
    return true;
}

static bool catalog_refuse_service(struct http_request *request,
                                   const struct catalog_service *service)
{
    if (service->id.size > 0 && service->name.size == 0) {
        http_reply_error(request, 500, "Must provide service name with ID");
    } else if (service->id.size == 0) {
        http_reply_error(request, 500,
                         "failed inserting service: failed inserting service: object missing "
                         "primary index");
    } else if (slice_equal(service->address, SLICE_LITERAL("0.0.0.0")) ||
               slice_equal(service->address, SLICE_LITERAL("::"))) {
        http_reply_error(request, 500, "Invalid service address");
    } else {
        return false;
    }
    return true;
}

static void catalog_register_propose(struct http_request *request,
                                     const struct registration_form *form)
{
    struct catalog_registration registration = form->registration;
    struct buffer *command = http_command(request);

    registration.node.datacenter = slice_from_text(v1_of(request)->config->datacenter);
    command_encode_register(command, &registration);
    command->failed |= form->out_of_memory;
    http_write_start(request, command, NULL);
}

void v1_catalog_register(struct http_request *request)
{
    struct registration_form form = {0};
    const struct catalog_registration *registration = &form.registration;
    struct errmsg err;
    json_t *json = v1_registration_body(request);

    if (json == NULL) {
        return;
    }
    if (!registration_form_read(&form, json, &err)) {
        http_reply_error(request, 400, "Request decode failed: %s", err.text);
    } else if (!catalog_refuse_node(request, &registration->node, registration->skip_node_update) &&
               !(registration->has_service &&
                 catalog_refuse_service(request, &registration->service))) {
        catalog_register_propose(request, &form);
    }
    registration_form_deinit(&form);
    json_decref(json);
}

struct deregister_request {
    struct slice datacenter;
    struct slice node;
    struct slice service_id;
    struct slice check_id;
};

static const struct json_field deregister_fields[] = {
    {"Datacenter", JSON_FIELD_STRING, offsetof(struct deregister_request, datacenter)},
    {"Node", JSON_FIELD_STRING, offsetof(struct deregister_request, node)},
    {"Address", JSON_FIELD_ANY, 0},
    {"ServiceID", JSON_FIELD_STRING, offsetof(struct deregister_request, service_id)},
    {"CheckID", JSON_FIELD_STRING, offsetof(struct deregister_request, check_id)},
    {"Token", JSON_FIELD_ANY, 0},
    {"PeerName", JSON_FIELD_UNSET, 0},
};

void v1_catalog_deregister(struct http_request *request)
{
    struct deregister_request input = {SLICE_EMPTY, SLICE_EMPTY, SLICE_EMPTY, SLICE_EMPTY};
    const struct slice datacenter = slice_from_text(v1_of(request)->config->datacenter);
    struct buffer *command = http_command(request);
    struct errmsg err;
    json_t *json = http_body_json(request, "Request decode failed");

    if (json == NULL) {
        return;
    }
    if (!json_decode(json, "structs.DeregisterRequest", deregister_fields,
                     ARRAY_COUNT(deregister_fields), &input, &err)) {
        http_reply_error(request, 400, "Request decode failed: %s", err.text);
    } else if (input.datacenter.size > 0 && !slice_equal(input.datacenter, datacenter)) {
        http_forward(request, input.datacenter);
    } else if (input.node.size == 0) {
        http_reply_error(request, 500, "Must provide node");
    } else {
        command_encode_deregister(command, input.node, input.service_id, input.check_id);
        http_write_start(request, command, NULL);
    }
    json_decref(json);
}
