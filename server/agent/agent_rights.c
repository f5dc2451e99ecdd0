/* Authorizes changes to the agent's registrations. Also chooses the ACL token with which each
 * registration is written to the catalog. */

#include "server/agent/agent_internal.h"
#include "server/base/json.h"

static bool client_may_all(const struct agent_client *client)
{
    return client == NULL || client->caller->unrestricted;
}

int agent_authorize_name(const struct agent *agent, const struct agent_client *client,
                         struct slice service, struct errmsg *err)
{
    const enum caller_resource resource = service.size > 0 ? RESOURCE_SERVICE : RESOURCE_NODE;
    const struct slice name =
        service.size > 0 ? service : slice_from_text(agent->config->node_name);

    if (client_may_all(client) || caller_may(client->caller, resource, name, ACCESS_WRITE)) {
        return AGENT_OK;
    }
    return errmsg_set(err, AGENT_EDENIED, "Permission denied: Missing %s:write on %.*s",
                      caller_resource_names[resource], (int)name.size, name.data);
}

int agent_authorize_service(const struct agent *agent, const struct agent_client *client,
                            struct slice id, struct errmsg *err)
{
    const struct agent_service *service = agent_service_find(agent, id);

    if (service != NULL) {
        return agent_authorize_name(agent, client, service->record.name, err);
    }
    return client_may_all(client)
               ? AGENT_OK
               : errmsg_set(err, AGENT_EINTERNAL, "Unknown service {\"%.*s\" {}}", (int)id.size,
                            id.data);
}

int agent_authorize_check(const struct agent *agent, const struct agent_client *client,
                          struct slice id, struct errmsg *err)
{
    const struct agent_check *check = agent_check_find(agent, id);

    if (check == NULL) {
        return client_may_all(client) ? AGENT_OK
                                      : agent_refuse(err, AGENT_EINTERNAL, "Unknown check", id, "");
    }
    return check->spec.service_id.size > 0
               ? agent_authorize_service(agent, client, check->spec.service_id, err)
               : agent_authorize_name(agent, client, SLICE_EMPTY, err);
}

struct slice agent_token_given(const struct agent_client *client, const json_t *definition)
{
    return client != NULL ? client->token : json_slice(json_find(definition, "Token"));
}

struct slice agent_token(const struct agent *agent, const json_t *definition, bool from_config)
{
    const struct slice own = agent_token_given(NULL, definition);

    if (own.size > 0) {
        return acl_secret_valid(own) ? own : SLICE_LITERAL(ACL_ANONYMOUS_SECRET);
    }
    return acl_secret_for(&agent->config->acl, definition == NULL ? ACL_USE_AGENT
                                               : from_config      ? ACL_USE_FILES
                                                                  : ACL_USE_DEFAULT);
}
