/* Authorizes changes to the agent's registrations. Also chooses the ACL token with which each
 * registration is written to the catalog. */

#include <stdlib.h>
#include <string.h>

#include "server/agent/agent_internal.h"
#include "server/base/json.h"
#include "server/state/commands/authorize.h"

static bool client_may_all(const struct agent_client *client)
{
    return client == NULL || client->caller->unrestricted;
}

/* Returns true if the client has the site token of another host. */
static bool client_is_foreign(const struct agent *agent, const struct agent_client *client)
{
    return !client_may_all(client) &&
           !caller_reaches(client->caller, slice_from_text(agent->config->node_name));
}

int agent_authorize_name(const struct agent *agent, const struct agent_client *client,
                         struct slice service, struct errmsg *err)
{
    const enum caller_resource resource = service.size > 0 ? RESOURCE_SERVICE : RESOURCE_NODE;
    const struct slice node = slice_from_text(agent->config->node_name);
    const struct slice name = service.size > 0 ? service : node;

    if (client_is_foreign(agent, client)) {
        return errmsg_set(err, AGENT_EDENIED, "Permission denied: " AUTHORIZE_LIMITED);
    }
    if (client_may_all(client) || caller_may(client->caller, resource, name, ACCESS_WRITE)) {
        return AGENT_OK;
    }
    return errmsg_set(err, AGENT_EDENIED, "Permission denied: Missing %s:write on %.*s",
                      caller_resource_names[resource], (int)name.size, name.data);
}

int agent_authorize_stored(const struct agent *agent, const struct agent_client *client,
                           struct slice service, struct slice id, struct errmsg *err)
{
    const int rc = agent_authorize_name(agent, client, service, err);

    if (rc == AGENT_OK || client_is_foreign(agent, client) ||
        (service.size > 0 && slice_equal(service, id))) {
        return rc;
    }
    return errmsg_set(err, rc, "Permission denied: Missing %s:write",
                      service.size > 0 ? "service" : "node");
}

int agent_authorize_service(const struct agent *agent, const struct agent_client *client,
                            struct slice id, struct errmsg *err)
{
    const struct agent_service *service = agent_service_find(agent, id);

    if (service != NULL) {
        return agent_authorize_stored(agent, client, service->record.name, id, err);
    }
    return client == NULL
               ? AGENT_OK
               : agent_refuse(err, AGENT_ENOTFOUND, "Unknown service ID", id,
                              ". Ensure that the service ID is passed, not the service name.");
}

int agent_authorize_check(const struct agent *agent, const struct agent_client *client,
                          struct slice id, struct errmsg *err)
{
    const struct agent_check *check = agent_check_find(agent, id);

    if (check == NULL) {
        return client == NULL
                   ? AGENT_OK
                   : agent_refuse(err, AGENT_ENOTFOUND, "Unknown check ID", id,
                                  ". Ensure that the check ID is passed, not the check name.");
    }
    const struct agent_service *service = agent_service_find(agent, check->spec.service_id);

    if (check->spec.service_id.size > 0 && service == NULL) {
        return agent_authorize_service(agent, client, check->spec.service_id, err);
    }
    return agent_authorize_stored(agent, client,
                                  service != NULL ? service->record.name : SLICE_EMPTY, id, err);
}

int agent_authorize_spellings(const struct agent *agent, const struct agent_client *client,
                              bool of_check, struct slice id, struct errmsg *err)
{
    if (of_check) {
        const struct agent_check *check = agent_check_find_any(agent, id);

        if (check == NULL || check->deleted || client_may_all(client)) {
            return AGENT_OK;
        }
        return agent_authorize_check(agent, client, slice_from_text(check->id), err);
    }
    const struct agent_service *service = agent_service_find_any(agent, id);

    if (service == NULL || (service->deleted && !service->inherited)) {
        return AGENT_OK;
    }
    return agent_authorize_stored(agent, client, service->record.name, id, err);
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

/* --- other tokens, for when the registration's token no longer works --- */

void agent_token_reset(struct agent_sync *sync)
{
    free(sync->client_token);
    sync->client_token = NULL;
    sync->token_source = AGENT_TOKEN_OWN;
}

void agent_token_offer(struct agent *agent, struct agent_sync *sync,
                       const struct agent_client *client)
{
    if (client == NULL || !agent->config->acl.enabled || !acl_secret_valid(client->token) ||
        (sync->client_token != NULL &&
         slice_equal(client->token, slice_from_text(sync->client_token)))) {
        return;
    }
    agent_token_reset(sync);
    /* If memory runs out, the other tokens are still tried. */
    sync->client_token =
        strndup(client->token.size == 0 ? "" : client->token.data, client->token.size);
    if (sync->rejected || sync->in_flight) {
        agent_sync_note(agent, sync, AGENT_SYNC_DIRTY);
        agent_sync_kick(agent);
    }
}

static bool token_of_client(const struct agent *agent, const struct agent_sync *sync,
                            struct slice *token)
{
    if (sync->client_token == NULL) {
        return false;
    }
    *token = sync->client_token[0] != '\0' ? slice_from_text(sync->client_token)
                                           : acl_secret_for(&agent->config->acl, ACL_USE_DEFAULT);
    return true;
}

bool agent_service_token(const struct agent *agent, const struct agent_service *service,
                         enum agent_token_source source, struct slice *token)
{
    if (source == AGENT_TOKEN_CLIENT) {
        return token_of_client(agent, &service->sync, token);
    }
    *token = agent_token(agent, source == AGENT_TOKEN_OWN ? service->definition : NULL,
                         service->from_config);
    /* The agent's token may remove a service, but never registers one for someone else. */
    return source == AGENT_TOKEN_OWN || (source == AGENT_TOKEN_AGENT && service->deleted);
}

bool agent_check_token(const struct agent_check *check, enum agent_token_source source,
                       struct slice *token)
{
    const struct agent *agent = check->agent;
    const struct agent_service *service = agent_service_find(agent, check->spec.service_id);

    switch (source) {
    case AGENT_TOKEN_OWN:
        *token = agent_token(agent, check->definition, check->from_config);
        return true;
    case AGENT_TOKEN_CLIENT:
        return token_of_client(agent, &check->sync, token);
    /* A check enters the catalog only with a token that was given for it. The remaining tokens only
     * update a check that is already there. */
    case AGENT_TOKEN_SERVICE:
        return check->sync.listed && service != NULL &&
               agent_service_token(agent, service, AGENT_TOKEN_OWN, token);
    case AGENT_TOKEN_AGENT:
        *token = agent_token(agent, NULL, false);
        /* After a restart, the agent does not know what the catalog lists if its token cannot read
         * the service. It then relies on having authorized the client that registered the check. */
        return check->sync.listed || check->deleted || (service != NULL && !check->from_config);
    case AGENT_TOKEN_SOURCES:
        break;
    }
    return false;
}

bool agent_token_advance(struct agent *agent, struct agent_service *service,
                         struct agent_check *check)
{
    struct agent_sync *sync = service != NULL ? &service->sync : &check->sync;
    struct slice tokens[AGENT_TOKEN_SOURCES];
    size_t count = 0;

    for (enum agent_token_source source = 0; source < AGENT_TOKEN_SOURCES; source++) {
        bool untried = source > sync->token_source;

        if (service != NULL ? !agent_service_token(agent, service, source, &tokens[count])
                            : !agent_check_token(check, source, &tokens[count])) {
            continue;
        }
        for (size_t i = 0; i < count; i++) {
            untried = untried && !slice_equal(tokens[i], tokens[count]);
        }
        if (untried) {
            sync->token_source = source;
            return true;
        }
        count++;
    }
    return false;
}
