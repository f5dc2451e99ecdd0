/* Registers and deregisters services and checks, and applies clients' updates to TTL checks. */

#include "server/agent/agent.h"

#include <stdio.h>
#include <string.h>

#include "server/agent/agent_internal.h"
#include "server/base/log.h"
#include "server/state/commands/authorize.h"
#include "server/state/commands/node_limit.h"

int agent_no_memory(struct errmsg *err)
{
    return errmsg_set(err, AGENT_EINTERNAL, "out of memory");
}

/* Saves a check to disk. The type is stored next to the definition, because a definition does not
 * state it. */
static void agent_check_keep(struct agent *agent, const struct agent_check *check)
{
    if (agent->store == NULL || check->from_config) {
        return;
    }
    (void)json_object_del(agent->saved_checks, check->id); /* Its file is overwritten. */
    json_t *document = json_pack("{s:O, s:s}", "Check", check->definition, "Type",
                                 agent_check_type_text(check->type));
    if (document != NULL) {
        agent_store_put(agent->store, AGENT_STORE_CHECKS, slice_from_text(check->id), document);
    }
    json_decref(document);
}

void agent_service_keep(struct agent *agent, const struct agent_service *service)
{
    if (agent->store == NULL || service->from_config) {
        return;
    }
    json_t *document =
        json_pack("{s:O, s:O*}", "Service", service->definition, "Unconfirmed",
                  service->unconfirmed && service->record.enable_tag_override ? json_true() : NULL);
    if (document != NULL) {
        agent_store_put(agent->store, AGENT_STORE_SERVICES, slice_from_text(service->id), document);
    }
    json_decref(document);
}

enum probe_status agent_status_from(struct slice text)
{
    return slice_equal(text, SLICE_LITERAL("passing"))   ? PROBE_PASSING
           : slice_equal(text, SLICE_LITERAL("warning")) ? PROBE_WARNING
                                                         : PROBE_CRITICAL;
}

/* Adds the token, if any, to the definition. Returns false if memory runs out or the token is not
 * valid UTF-8. */
static bool agent_keep_token(json_t *definition, struct slice token)
{
    return token.size == 0 ||
           json_object_set_new(definition, "Token", json_stringn(token.data, token.size)) == 0;
}

/* Returns a copy of the definition with the id, name, service id and token filled in, or NULL on
 * failure. The caller owns the copy. */
static json_t *agent_check_normalise(const struct agent_check_input *input)
{
    static const char *const own[] = {"ID", "CheckID", "Name", "ServiceID", "Token", NULL};
    json_t *definition = agent_definition_copy_without(input->json, own);

    if (definition == NULL || !agent_keep_token(definition, input->token) ||
        json_object_set_new(definition, "CheckID", json_stringn(input->id.data, input->id.size)) !=
            0 ||
        json_object_set_new(definition, "Name", json_stringn(input->name.data, input->name.size)) !=
            0 ||
        json_object_set_new(definition, "ServiceID",
                            json_stringn(input->service_id.data, input->service_id.size)) != 0) {
        json_decref(definition);
        return NULL;
    }
    return definition;
}

/* Returns whether the agent can store this id. Ids are stored as C strings, so they must not
 * contain a NUL. */
static bool agent_id_is_storable(struct slice id)
{
    return id.size <= AGENT_ID_BYTES_MAX &&
           (id.size == 0 || memchr(id.data, '\0', id.size) == NULL);
}

static int agent_check_validate_id(struct slice id, struct errmsg *err)
{
    if (id.size == 0 || !agent_id_is_storable(id)) {
        return errmsg_set(err, AGENT_EINTERNAL,
                          "CheckID is missing, is longer than %d bytes, or contains a NUL byte",
                          AGENT_ID_BYTES_MAX);
    }
    /* agent_definition_check_type() has not seen an id that was taken from the check's name. */
    if (slice_equal_nocase(id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID))) {
        return errmsg_set(err, AGENT_EINVAL, "Invalid check: " AGENT_SERF_CHECK_RESERVED);
    }
    return AGENT_OK;
}

/* Returns whether the limit allows a client to register a check with this id. A replacement takes
 * no further slot. The files are counted when they are validated, so that no client can make a
 * start or a reload fail. */
static bool agent_check_fits(const struct agent *agent, struct slice id, bool essential)
{
    const struct agent_check *replaced = agent_check_find_any(agent, id);

    if (replaced != NULL && replaced->essential == essential) {
        return true;
    }
    return agent->check_count < AGENT_CHECKS_MAX ||
           agent_count_checks(agent, essential) < AGENT_CHECKS_MAX;
}

static void agent_log_twins(const char *kind, struct slice kept, struct slice dropped)
{
    log_write(LOG_WARN, "agent",
              "Dropped a %s, because the catalog cannot have IDs that differ only in case; rename "
              "one if you need both: dropped=%.*s kept=%.*s",
              kind, (int)dropped.size, dropped.data, (int)kept.size, kept.data);
}

/* Gives a check a new definition, and starts it again. Takes `definition`, into which `spec`
 * points. */
static void agent_check_define(struct agent_check *check, const struct agent_check_input *input,
                               json_t *definition, const struct agent_check_definition *spec)
{
    struct agent *agent = check->agent;

    agent_check_stop(check);
    if (check->definition == NULL || check->deleted) {
        /* The initial status of a saved check dates from its registration, and does not apply
         * again. */
        check->status = PROBE_CRITICAL;
        if (input->keep || input->from_config) {
            check->status = agent_status_from(spec->status);
        }
        check->has_result = false;
        check->result_is_old = false;
        check->untrusted = false;
        buffer_clear(&check->output);
        check->critical_since_ms = 0;
    } else if (agent->store != NULL) {
        /* What is replaced here must not come back at a later start. */
        if (input->from_config && !check->from_config) {
            agent_store_remove(agent->store, AGENT_STORE_CHECKS, input->id);
        }
        if (check->type == AGENT_CHECK_TTL && input->type != AGENT_CHECK_TTL) {
            agent_store_remove(agent->store, AGENT_STORE_STATES, input->id);
        }
    }
    agent_check_set_definition(check, definition, spec);
    check->type = input->type;
    check->from_config = input->from_config;
    check->deleted = false;
    check->reported = false;
    agent_check_start(check);
    if (check->status != PROBE_CRITICAL) {
        agent_check_keep_state(check); /* A registration begins a TTL, as a report does. */
    }
}

/* Handles a check in a file whose ID differs only in case from that of an earlier one. If it
 * belongs to another service, it gets another ID, because that service would count as healthy
 * without it. */
static int agent_check_add_twin(struct agent *agent, const struct agent_check_input *input,
                                const struct agent_check *twin, struct errmsg *err)
{
    struct agent_check_input renamed = *input;
    char id[AGENT_ID_BYTES_MAX + 1];
    const int size = snprintf(id, sizeof(id), "%.*s:%.*s", (int)input->id.size, input->id.data,
                              (int)input->service_id.size, input->service_id.data);

    if (slice_equal(twin->spec.service_id, input->service_id) || size > AGENT_ID_BYTES_MAX) {
        agent_log_twins("check", slice_from_text(twin->id), input->id);
        return AGENT_OK;
    }
    log_write(LOG_WARN, "agent",
              "Renamed a check, because the catalog cannot have IDs that differ only in case; give "
              "it an ID of its own: check=%s other=%s",
              id, twin->id);
    renamed.id = slice_from_text(id);
    return agent_check_add(agent, &renamed, err);
}

int agent_check_add(struct agent *agent, const struct agent_check_input *input, struct errmsg *err)
{
    struct agent_check_definition spec;
    const int rc = agent_check_validate_id(input->id, err);

    if (rc != AGENT_OK) {
        return rc;
    }
    struct agent_check *twin = agent_check_find_twin(agent, input->id);

    if (twin != NULL && input->from_config && twin->from_config && !twin->stale) {
        return agent_check_add_twin(agent, input, twin, err);
    }
    const struct agent_service *service = agent_service_find(agent, input->service_id);
    const bool essential = input->from_config || (service != NULL && service->essential);

    if (input->keep && !agent_check_fits(agent, input->id, essential)) {
        return errmsg_set(err, AGENT_EINTERNAL, "too many checks on this agent (limit: %d)",
                          AGENT_CHECKS_MAX);
    }
    json_t *definition = agent_check_normalise(input);
    if (definition == NULL ||
        agent_definition_read_check(definition, AGENT_ORIGIN_FILE, &spec, err) != AGENT_OK) {
        json_decref(definition);
        return agent_no_memory(err);
    }
    if (twin != NULL) {
        agent_log_twins("check", input->id, slice_from_text(twin->id));
        agent_check_remove(agent, twin);
    }
    struct agent_check *check = agent_check_obtain(agent, input->id);
    if (check == NULL) {
        json_decref(definition);
        return agent_no_memory(err);
    }
    /* An unchanged check keeps its TTL, its run in progress and its counts of results in a reload.
     */
    if (check->stale && json_equal(check->definition, definition)) {
        json_decref(definition);
    } else {
        agent_check_define(check, input, definition, &spec);
    }
    agent_token_reset(&check->sync);
    check->essential = essential;
    check->stale = false;
    check->output_deferred = false;
    /* An unchanged check is sent too, because the catalog copies the service's tags into it. After
     * a start, the first comparison decides what is sent. */
    agent_sync_note(agent, &check->sync, AGENT_SYNC_DIRTY);
    agent_check_kick_aliases(agent);
    if (input->keep) {
        agent_check_keep(agent, check);
    }
    agent_sync_kick(agent);
    return AGENT_OK;
}

/* --- registering a service --- */

/* One of the checks in a service's definition. */
struct service_check {
    const json_t *json;
    struct agent_check_definition spec;
    struct slice id; /* Not final until agent_service_validate has counted the checks. */
};

/* Calls `visit` for each of the service's checks, and stops at the first error. A check that has no
 * id gets "service:<id>", or "service:<id>:<n>" if the service has several. n starts at 1. */
static int agent_service_visit_checks(struct agent_service_input *input,
                                      int (*visit)(struct agent_service_input *input,
                                                   const struct service_check *check))
{
    struct service_check check;
    int rc = AGENT_OK;

    for (size_t i = 0;
         rc == AGENT_OK && (check.json = agent_definition_check_at(&input->spec, i)) != NULL; i++) {
        struct buffer id = {0};

        rc = agent_definition_read_check(check.json, AGENT_ORIGIN_FILE, &check.spec, input->err);
        buffer_append_text(&id, "service:");
        buffer_append_slice(&id, input->id);
        if (input->check_total > 1) {
            buffer_printf(&id, ":%zu", i + 1);
        }
        check.id = check.spec.id.size > 0 ? check.spec.id : buffer_slice(&id);
        if (rc == AGENT_OK) {
            rc = id.failed ? agent_no_memory(input->err) : visit(input, &check);
        }
        buffer_deinit(&id);
    }
    return rc;
}

static int agent_service_validate_check(struct agent_service_input *input,
                                        const struct service_check *check)
{
    const struct slice status = check->spec.status;
    enum agent_check_type type;
    const int rc = agent_definition_check_type(&check->spec, &type, input->err);

    input->check_total++;
    if (rc != AGENT_OK) {
        return rc;
    }
    if (input->keep && input->check_total > AGENT_REQUEST_CHECKS_MAX) {
        return errmsg_set(input->err, AGENT_EINVAL,
                          "too many checks in one registration (limit: %d); add the others with "
                          "/v1/agent/check/register",
                          AGENT_REQUEST_CHECKS_MAX);
    }
    if (!input->from_config && status.size > 0 && !agent_status_valid(status)) {
        return errmsg_set(input->err, AGENT_EINVAL,
                          "Status for checks must 'passing', 'warning', 'critical'");
    }
    if (input->keep && agent_definition_check_request(&check->spec, input->err) != AGENT_OK) {
        return AGENT_EINVAL;
    }
    return agent_definition_refuse_kinds(&check->spec, &input->scripts, input->from_config,
                                         input->err);
}

static int agent_service_validate_check_id(struct agent_service_input *input,
                                           const struct service_check *check)
{
    return agent_check_validate_id(check->id, input->err);
}

static int agent_service_authorize_check(struct agent_service_input *input,
                                         const struct service_check *check)
{
    return agent_authorize_spellings(input->agent, input->client, true, check->id, input->err);
}

/* Checks the client's permissions for a service registration. The client needs write permission for
 * the new service, for the destination of a proxy, and for every existing service and check that
 * the registration would replace. */
static int agent_service_authorize(struct agent_service_input *input)
{
    int rc = agent_authorize_name(input->agent, input->client, input->name, input->err);

    if (rc == AGENT_OK && agent_authorize_spellings(input->agent, input->client, false, input->id,
                                                    input->err) != AGENT_OK) {
        /* Like Consul, do not reveal the name of the existing service with this id. */
        rc = errmsg_set(input->err, AGENT_EDENIED,
                        "Permission denied: Missing service:write on %.*s", (int)input->name.size,
                        input->name.data);
    }
    if (rc == AGENT_OK && input->client != NULL) {
        const struct slice denied =
            authorize_denied_destination(input->client->caller, input->spec.common.proxy);

        if (denied.size > 0) {
            rc = agent_authorize_name(input->agent, input->client, denied, input->err);
        }
    }
    if (rc == AGENT_OK) {
        rc = agent_service_visit_checks(input, agent_service_authorize_check);
    }
    return rc;
}

static int agent_service_add_check(struct agent_service_input *input,
                                   const struct service_check *check)
{
    struct agent_check_input add = {
        .json = check->json,
        .token = input->token,
        .id = check->id,
        .name = check->spec.name,
        .service_id = input->id,
        .from_config = input->from_config,
        .keep = input->keep,
    };
    struct buffer name = {0};
    int rc = agent_definition_check_type(&check->spec, &add.type, input->err);

    if (add.name.size == 0) {
        buffer_append_text(&name, "Service '");
        buffer_append_slice(&name, input->name);
        buffer_append_text(&name, "' check");
        add.name = buffer_slice(&name);
    }
    if (rc == AGENT_OK) {
        rc = name.failed ? agent_no_memory(input->err)
                         : agent_check_add(input->agent, &add, input->err);
    }
    if (rc == AGENT_OK) {
        (void)json_object_setn_new(input->check_ids, add.id.data, add.id.size, json_true());
    }
    buffer_deinit(&name);
    return rc;
}

/* Removes the service's checks that the new definition does not contain. The maintenance check is
 * kept. */
static void agent_service_remove_other_checks(const struct agent_service_input *input)
{
    struct agent *agent = input->agent;
    const struct agent_checks checks = agent_checks_of(agent, input->id);

    for (size_t i = 0; i < checks.count; i++) {
        struct agent_check *check = checks.items[i];
        if (!check->deleted && !check->from_config && check->type != AGENT_CHECK_MAINTENANCE &&
            json_object_get(input->check_ids, check->id) == NULL) {
            agent_check_remove(agent, check);
        }
    }
}

/* Like agent_check_fits, for a service. */
static bool agent_service_fits(const struct agent *agent, struct slice id, bool essential)
{
    const struct agent_service *replaced = agent_service_find_any(agent, id);

    if (replaced != NULL && replaced->essential == essential) {
        return true;
    }
    return agent->service_count < AGENT_SERVICES_MAX ||
           agent_count_services(agent, essential) < AGENT_SERVICES_MAX;
}

/* Removes what a new service displaces: a twin, or the saved file of a registration that the
 * configuration overrides. Returns false if the twin has precedence instead. */
static bool agent_service_displace(const struct agent_service_input *input)
{
    struct agent *agent = input->agent;
    const struct agent_service *same = agent_service_find(agent, input->id);
    struct agent_service *twin = agent_service_find_twin(agent, input->id);

    if (same != NULL && input->from_config && !same->from_config && agent->store != NULL) {
        agent_store_remove(agent->store, AGENT_STORE_SERVICES, input->id);
    }
    if (twin == NULL) {
        return true;
    }
    /* A start or a reload keeps an earlier definition in the files. It also keeps Patroni's
     * registration, because Patroni would not repeat it. */
    if (!input->keep && twin->essential && !twin->stale) {
        agent_log_twins("service", twin->record.id, input->id);
        return false;
    }
    agent_log_twins("service", input->id, twin->record.id);
    agent_service_remove(agent, twin);
    agent_catalog_changed(agent); /* The instance is overwritten, which leaves its checks. */
    return true;
}

/* Arranges for the catalog to get the record `encoded`. A definition that is no new registration is
 * compared with the catalog first, because with EnableTagOverride the catalog may have newer tags.
 */
static void agent_service_announce(const struct agent_service_input *input,
                                   struct agent_service *service, struct buffer *encoded)
{
    struct agent *agent = input->agent;

    if (input->from_config && agent_tags_reloaded(service, encoded)) {
        const bool unsent = service->sync.state == AGENT_SYNC_DIRTY;

        agent_sync_note(agent, &service->sync, unsent ? AGENT_SYNC_DIRTY : AGENT_SYNC_UNKNOWN);
        agent_catalog_changed(agent);
    } else if (input->from_config || input->keep) {
        agent_sync_note(agent, &service->sync, AGENT_SYNC_DIRTY);
        agent_tags_registered(service, encoded);
    } else {
        agent_sync_note(agent, &service->sync, AGENT_SYNC_UNKNOWN); /* It comes from data_dir. */
    }
}

static int agent_service_store(struct agent_service_input *input, const json_t *json)
{
    static const char *const own[] = {"ID", "Check", "Checks", "Token", NULL};
    struct agent *agent = input->agent;
    struct buffer encoded = {0};
    struct catalog_service record;
    json_t *definition = agent_definition_copy_without(json, own);

    agent_definition_encode_service(&encoded, &input->spec);
    if (definition == NULL || encoded.failed ||
        !catalog_service_decode(buffer_slice(&encoded), &record) ||
        !agent_keep_token(definition, input->token) ||
        json_object_set_new(definition, "ID", json_stringn(input->id.data, input->id.size)) != 0) {
        goto fail;
    }
    const bool essential = input->from_config || agent_primary_resembles(&record);
    const struct agent_service *same = agent_service_find(agent, input->id);

    if (input->keep &&
        !node_limit_lists_fit(&record, same != NULL ? &same->record : NULL, input->err)) {
        json_decref(definition);
        buffer_deinit(&encoded);
        return AGENT_EINVAL;
    }
    if (input->keep && !agent_service_fits(agent, input->id, essential)) {
        json_decref(definition);
        buffer_deinit(&encoded);
        return errmsg_set(input->err, AGENT_EINTERNAL,
                          "too many services on this agent (limit: %d)", AGENT_SERVICES_MAX);
    }
    if (!agent_service_displace(input)) {
        input->ignored = true;
        json_decref(definition);
        buffer_deinit(&encoded);
        return AGENT_OK;
    }
    struct agent_service *service = agent_service_obtain(agent, input->id);
    if (service == NULL) {
        goto fail;
    }
    if (input->from_config && service->from_config && !service->deleted) {
        agent_declare_carry_over(&service->record, &encoded);
    }
    agent_promotion_stop(service);
    agent_token_reset(&service->sync);
    agent_service_announce(input, service, &encoded);
    json_decref(service->definition);
    service->definition = definition;
    service->from_config = input->from_config;
    service->essential = essential;
    service->stale = false;
    service->deleted = false;
    service->inherited = false;
    agent_service_set_record(agent, service, &encoded);
    if (input->keep) {
        agent_service_keep(agent, service);
    }
    agent_sync_kick(agent);
    agent_check_kick_aliases(agent);
    return AGENT_OK;

fail:
    json_decref(definition);
    buffer_deinit(&encoded);
    return agent_no_memory(input->err);
}

int agent_service_validate(struct agent_service_input *input, const json_t *json,
                           enum agent_origin origin)
{
    const struct catalog_service *given = &input->spec.common.fields.record.service;
    int rc = agent_definition_read_service(json, origin, &input->spec, input->err);

    input->name = given->name; /* Also after an error, so that the caller can name the service. */
    if (rc == AGENT_OK) {
        rc = agent_definition_check_service(&input->spec, origin, input->err);
    }
    if (rc == AGENT_OK) {
        rc = agent_service_visit_checks(input, agent_service_validate_check);
    }
    if (rc != AGENT_OK) {
        return rc;
    }
    input->id = given->id.size > 0 ? given->id : given->name;
    if (!agent_id_is_storable(input->id) || !agent_id_is_storable(input->name)) {
        return errmsg_set(input->err, AGENT_EINVAL,
                          "service ID or name is longer than %d bytes or contains a NUL byte",
                          AGENT_ID_BYTES_MAX);
    }
    /* Configuration files are exempt, because some sites add checks to this service there. */
    if (!input->from_config &&
        slice_equal_nocase(input->id, SLICE_LITERAL(CATALOG_CONSUL_SERVICE_ID))) {
        return errmsg_set(input->err, AGENT_EINVAL,
                          "Invalid service: the ID " CATALOG_CONSUL_SERVICE_ID
                          " is reserved for the servers");
    }
    return agent_service_visit_checks(input, agent_service_validate_check_id);
}

int agent_service_add(struct agent_service_input *input, const json_t *json,
                      enum agent_origin origin)
{
    int rc = agent_service_validate(input, json, origin);

    if (rc != AGENT_OK) {
        return rc;
    }
    const bool appears = agent_service_find(input->agent, input->id) == NULL;

    input->token = agent_token_given(input->client, json);
    rc = agent_service_authorize(input);
    if (rc == AGENT_OK) {
        rc = agent_service_store(input, json);
    }
    if (rc != AGENT_OK || input->ignored) {
        return rc;
    }
    input->check_ids = json_object();
    rc = agent_service_visit_checks(input, agent_service_add_check);
    if (rc == AGENT_OK && input->replace_checks) {
        agent_service_remove_other_checks(input);
    }
    json_decref(input->check_ids);
    if (input->keep && appears) {
        agent_attach_checks(input->agent, input->id);
    }
    agent_primary_registered(input->agent, agent_service_find(input->agent, input->id),
                             input->keep);
    return rc;
}

int agent_service_register(struct agent *agent, const struct agent_client *client,
                           const json_t *definition, bool replace_checks, struct errmsg *err)
{
    struct agent_service_input input = {
        .agent = agent,
        .client = client,
        .scripts = agent->scripts,
        .keep = true,
        .replace_checks = replace_checks,
        .err = err,
    };

    return agent_service_add(&input, definition, AGENT_ORIGIN_API_SERVICE);
}

int agent_service_deregister(struct agent *agent, const struct agent_client *client,
                             struct slice id, struct errmsg *err)
{
    struct agent_service *service = agent_service_find_any(agent, id);
    const bool listed = service != NULL && (!service->deleted || service->inherited) &&
                        slice_equal(service->record.id, id);
    const int authorization =
        listed ? agent_authorize_stored(agent, client, service->record.name, id, err)
               : agent_authorize_service(agent, client, id, err);

    if (authorization != AGENT_OK) {
        return authorization;
    }
    if (id.size == 0) {
        return errmsg_set(err, AGENT_EINTERNAL, "ServiceID missing");
    }
    if (!listed) {
        log_write(LOG_WARN, "agent",
                  "Failed to deregister service: error=\"Service does not exist\"");
        return AGENT_OK;
    }
    log_write(LOG_INFO, "agent", "Deregistered service: service=%s", service->id);
    agent_token_offer(agent, &service->sync, client);
    agent_service_remove(agent, service);
    return AGENT_OK;
}

/* --- checks registered on their own --- */

int agent_check_validate(struct agent_check_input *input, const struct agent_scripts *scripts,
                         enum agent_origin origin, struct errmsg *err)
{
    struct agent_check_definition check;

    int rc = agent_definition_read_check(input->json, origin, &check, err);
    if (rc != AGENT_OK) {
        return rc;
    }
    if (check.name.size == 0 && (!input->from_config || check.id.size == 0)) {
        return errmsg_set(err, AGENT_EINVAL, "Missing check name");
    }
    if (!input->from_config && check.status.size > 0 && !agent_status_valid(check.status)) {
        return errmsg_set(err, AGENT_EINVAL, "Bad check status");
    }
    input->id = check.id.size > 0 ? check.id : check.name;
    input->name = check.name;
    input->service_id = check.service_id;
    input->token = agent_token_given(NULL, input->json);
    rc = agent_definition_check_type(&check, &input->type, err);
    if (rc == AGENT_OK && input->keep) {
        rc = agent_definition_check_request(&check, err);
    }
    if (rc == AGENT_OK) {
        rc = agent_definition_refuse_kinds(&check, scripts, input->from_config, err);
    }
    if (rc == AGENT_OK) {
        rc = agent_check_validate_id(input->id, err);
    }
    return rc;
}

int agent_refuse(struct errmsg *err, int code, const char *before, struct slice name,
                 const char *after)
{
    struct buffer quoted = {0};

    buffer_append_quoted(&quoted, name);
    (void)errmsg_set(err, code, "%s %.*s%s", before, (int)quoted.size,
                     quoted.size == 0 ? "" : quoted.data, after);
    buffer_deinit(&quoted);
    return code;
}

int agent_check_register(struct agent *agent, const struct agent_client *client,
                         const json_t *definition, struct errmsg *err)
{
    struct agent_check_input input = {.json = definition, .keep = true};
    int rc = agent_check_validate(&input, &agent->scripts, AGENT_ORIGIN_API_CHECK, err);

    if (rc != AGENT_OK) {
        return rc;
    }
    if (input.service_id.size == 0) {
        rc = agent_authorize_stored(agent, client, SLICE_EMPTY, SLICE_EMPTY, err);
    } else if (agent_service_find(agent, input.service_id) == NULL) {
        rc = agent_refuse(err, AGENT_ENOTFOUND, "ServiceID", input.service_id, " does not exist");
    } else {
        rc = agent_authorize_service(agent, client, input.service_id, err);
    }
    if (rc == AGENT_OK) {
        rc = agent_authorize_spellings(agent, client, true, input.id, err);
    }
    if (rc != AGENT_OK) {
        return rc;
    }
    input.token = agent_token_given(client, definition);
    return agent_check_add(agent, &input, err);
}

int agent_check_deregister(struct agent *agent, const struct agent_client *client, struct slice id,
                           struct errmsg *err)
{
    const int authorization = agent_authorize_check(agent, client, id, err);

    if (authorization != AGENT_OK) {
        return authorization;
    }
    if (id.size == 0) {
        return errmsg_set(err, AGENT_EINTERNAL, "CheckID missing");
    }
    struct agent_check *check = agent_check_find(agent, id);
    if (check != NULL) {
        log_write(LOG_INFO, "agent", "Deregistered check: check=%s", check->id);
        agent_token_offer(agent, &check->sync, client);
        agent_check_remove(agent, check);
    }
    return AGENT_OK;
}

int agent_check_update_ttl(struct agent *agent, const struct agent_client *client,
                           struct slice check_id, const char *status, struct slice output,
                           struct errmsg *err)
{
    struct agent_check *check = agent_check_find(agent, check_id);
    const int authorization = agent_authorize_check(agent, client, check_id, err);

    if (authorization != AGENT_OK) {
        return authorization;
    }
    if (check == NULL || check->type != AGENT_CHECK_TTL) {
        return agent_refuse(err, AGENT_EINTERNAL, "CheckID", check_id,
                            " does not have associated TTL");
    }
    struct buffer text = {0};
    const size_t limit = (size_t)agent_check_output_bytes_max(check);
    buffer_append(&text, output.data, output.size > limit ? limit : output.size);
    if (output.size > limit) {
        buffer_printf(&text, " ... (captured %zu of %zu bytes)", limit, output.size);
    }
    check->reported = true;
    agent_token_offer(agent, &check->sync, client);
    agent_check_update(check, agent_status_from(slice_from_text(status)), buffer_slice(&text));
    buffer_deinit(&text);
    agent_check_start(check); /* Restart the TTL. */
    agent_check_keep_state(check);
    return AGENT_OK;
}
