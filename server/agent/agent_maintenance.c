/* Maintenance mode for a service or the node. The mode is implemented as a critical check that
 * exists for as long as the maintenance lasts. */

#include "server/agent/agent.h"

#include "server/agent/agent_internal.h"

static const char *const NO_REASON_SERVICE =
    "Maintenance mode is enabled for this service, but no reason was provided. This is a default "
    "message.";
static const char *const NO_REASON_NODE =
    "Maintenance mode is enabled for this node, but no reason was provided. This is a default "
    "message.";

static int agent_maintenance_set(struct agent *agent, const struct agent_client *client,
                                 bool enable, const char *check_id, const char *name,
                                 const char *service_id, struct slice reason, const char *no_reason,
                                 struct errmsg *err)
{
    struct agent_check *check = agent_check_find(agent, slice_from_text(check_id));

    if (check != NULL && !enable) {
        agent_token_offer(agent, &check->sync, client);
        agent_check_remove(agent, check);
    }
    if (check != NULL || !enable) {
        return AGENT_OK; /* If maintenance was already enabled, its reason stays unchanged. */
    }
    const int authorization =
        agent_authorize_spellings(agent, client, true, slice_from_text(check_id), err);

    if (authorization != AGENT_OK) {
        return authorization;
    }
    const struct slice notes = reason.size > 0 ? reason : slice_from_text(no_reason);
    json_t *json = json_pack("{s:s%, s:s}", "Notes", notes.data, notes.size, "Status", "critical");
    if (json == NULL) {
        return agent_no_memory(err); /* Memory ran out, or the reason is not valid UTF-8. */
    }
    const struct agent_check_input input = {
        .json = json,
        .token = agent_token_given(client, NULL),
        .id = slice_from_text(check_id),
        .name = slice_from_text(name),
        .service_id = slice_from_text(service_id),
        .type = AGENT_CHECK_MAINTENANCE,
        .keep = true,
    };
    const int rc = agent_check_add(agent, &input, err);
    json_decref(json);
    return rc;
}

int agent_service_maintenance(struct agent *agent, const struct agent_client *client,
                              struct slice service_id, bool enable, struct slice reason,
                              struct errmsg *err)
{
    struct buffer id = {0};
    const struct agent_service *service = agent_service_find(agent, service_id);
    const int authorization = agent_authorize_service(agent, client, service_id, err);

    if (service == NULL) {
        return agent_refuse(err, AGENT_ENOTFOUND, "No service registered with ID", service_id, "");
    }
    if (authorization != AGENT_OK) {
        return authorization;
    }
    buffer_append_text(&id, AGENT_SERVICE_MAINTENANCE_PREFIX);
    buffer_append_text(&id, service->id);
    buffer_append_char(&id, '\0');
    const int rc = id.failed ? agent_no_memory(err)
                             : agent_maintenance_set(agent, client, enable, id.data,
                                                     "Service Maintenance Mode", service->id,
                                                     reason, NO_REASON_SERVICE, err);
    buffer_deinit(&id);
    return rc;
}

int agent_node_maintenance(struct agent *agent, const struct agent_client *client, bool enable,
                           struct slice reason, struct errmsg *err)
{
    return agent_maintenance_set(agent, client, enable, AGENT_NODE_MAINTENANCE_ID,
                                 "Node Maintenance Mode", "", reason, NO_REASON_NODE, err);
}
