/* Loads services and checks from the configuration and from data_dir at startup, and applies
 * configuration reloads. */

#include "server/agent/agent.h"

#include <string.h>
#include <time.h>

#include "kv/util/units.h"
#include "server/agent/agent_internal.h"
#include "server/base/json.h"
#include "server/base/log.h"

int agent_load_config(struct agent *agent, const struct config *config, struct errmsg *err)
{
    size_t i;
    json_t *item;
    struct errmsg cause;

    json_array_foreach(config->services, i, item)
    {
        struct agent_service_input input = {
            .agent = agent, .scripts = agent->scripts, .from_config = true, .err = &cause};
        if (agent_service_add(&input, item, AGENT_ORIGIN_FILE) != AGENT_OK) {
            return errmsg_set(err, AGENT_EINVAL, "service definition %zu (%.100s): %.300s", i + 1,
                              input.name.data, cause.text);
        }
    }
    json_array_foreach(config->checks, i, item)
    {
        if (agent_check_add_json(agent, NULL, item, AGENT_ORIGIN_FILE, true, false, &cause) !=
            AGENT_OK) {
            return errmsg_set(err, AGENT_EINVAL, "check definition %zu: %s", i + 1, cause.text);
        }
    }
    return AGENT_OK;
}

void agent_load_service(void *context, const json_t *document)
{
    struct agent *agent = context;
    struct errmsg err = {""};
    const json_t *json = json_object_get(document, "Service");
    struct agent_service_input input = {.agent = agent, .scripts = agent->scripts, .err = &err};
    const char *id = json_string_value(json_object_get(json, "ID"));

    if (id == NULL) {
        log_write(LOG_ERROR, "agent", "skipping a service saved in data_dir: it has no ID");
        return;
    }
    if (agent_service_find(agent, slice_from_text(id)) != NULL) {
        agent_store_remove(agent->store, AGENT_STORE_SERVICES, slice_from_text(id));
        /* The configuration defines a service with the same id, and takes precedence over the saved
         * one. */
        return;
    }
    if (agent_service_add(&input, json, AGENT_ORIGIN_FILE) != AGENT_OK) {
        log_write(LOG_ERROR, "agent", "skipping service %s saved in data_dir: %s", id, err.text);
    }
    if (input.ignored) {
        agent_store_remove(agent->store, AGENT_STORE_SERVICES, slice_from_text(id));
    }
    struct agent_service *service = agent_service_find(agent, slice_from_text(id));

    if (service != NULL) {
        service->unconfirmed = json_is_true(json_object_get(document, "Unconfirmed"));
    }
}

/* Registers a critical check in place of a saved one that cannot run. Without it, the service would
 * count as healthy. The saved file stays, so that a later start can still load it. The substitute
 * has no DeregisterCriticalServiceAfter, because its status says nothing about the service. */
static void agent_load_substitute(struct agent *agent, const json_t *saved, const char *reason)
{
    const struct slice id = json_slice(json_object_get(saved, "CheckID"));
    const struct slice name = json_slice(json_object_get(saved, "Name"));
    json_t *json = json_object();
    const struct agent_check_input input = {
        .json = json,
        .token = agent_token_given(NULL, saved),
        .id = id,
        .name = name.size > 0 && name.size <= AGENT_ID_BYTES_MAX ? name : id,
        .service_id = json_slice(json_object_get(saved, "ServiceID")),
        .type = AGENT_CHECK_NONE,
    };
    struct errmsg output, err;

    (void)errmsg_set(&output, 0,
                     "The saved check cannot run; register it again or deregister it: %s", reason);
    /* The notes repeat the reason, because discard_check_output removes the output. */
    (void)json_object_set_new(json, "Notes", json_string(output.text));
    if ((input.service_id.size > 0 && agent_service_find(agent, input.service_id) == NULL) ||
        agent_check_add(agent, &input, &err) != AGENT_OK) {
        log_write(LOG_ERROR, "agent", "skipping check %s saved in data_dir: %s", id.data, reason);
    } else {
        log_write(LOG_ERROR, "agent",
                  "check %s saved in data_dir cannot run and stays critical; register it again or "
                  "deregister it: %s",
                  id.data, reason);
        agent_check_update(agent_check_find(agent, id), PROBE_CRITICAL,
                           slice_from_text(output.text));
    }
    json_decref(json);
}

void agent_load_check(void *context, const json_t *document)
{
    struct agent *agent = context;
    struct errmsg err = {""};
    const json_t *json = json_object_get(document, "Check");
    const char *id = json_string_value(json_object_get(json, "CheckID"));
    const char *type = json_string_value(json_object_get(document, "Type"));
    struct agent_check_definition spec;

    if (id == NULL) {
        log_write(LOG_ERROR, "agent", "skipping a check saved in data_dir: it has no CheckID");
        return;
    }
    /* The configuration or a twin has taken the place of the check, or of its service. */
    if (agent_check_find(agent, slice_from_text(id)) != NULL ||
        agent_check_find_twin(agent, slice_from_text(id)) != NULL ||
        agent_service_find_twin(agent, json_slice(json_object_get(json, "ServiceID"))) != NULL) {
        agent_store_remove(agent->store, AGENT_STORE_CHECKS, slice_from_text(id));
        return;
    }
    int rc;
    if (type != NULL && strcmp(type, agent_check_type_text(AGENT_CHECK_MAINTENANCE)) == 0) {
        rc = agent_definition_read_check(json, AGENT_ORIGIN_FILE, &spec, &err);
        const struct agent_check_input input = {
            .json = json,
            .token = agent_token_given(NULL, json),
            .id = slice_from_text(id),
            .name = spec.name,
            .service_id = spec.service_id,
            .type = AGENT_CHECK_MAINTENANCE,
        };
        rc = rc == AGENT_OK ? agent_check_add(agent, &input, &err) : rc;
    } else {
        rc = agent_check_add_json(agent, NULL, json, AGENT_ORIGIN_FILE, false, false, &err);
    }
    if (rc != AGENT_OK) {
        agent_load_substitute(agent, json, err.text);
        return;
    }
    struct agent_check *check = agent_check_find(agent, slice_from_text(id));
    /* Ignore the initial status in the saved definition, because it dates from when the check was
     * first registered. Start as critical instead. The catalog may still have the latest status,
     * which the agent adopts when it first compares its records. */
    check->status = PROBE_CRITICAL;
}

void agent_check_keep_state(const struct agent_check *check, struct slice output)
{
    struct agent_store *store = check->agent->store;
    const int64_t ttl_s = check->spec.ttl_ns / NS_PER_S;

    if (store == NULL || ttl_s <= 0) {
        /* There is no data_dir, or the TTL is under a second and would expire during any
         * restart. */
        return;
    }
    /* json_stringn() returns NULL if the output is not valid UTF-8. */
    json_t *text = json_stringn(output.data == NULL ? "" : output.data, output.size);
    json_t *document =
        json_pack("{s:s, s:s, s:o, s:I}", "CheckID", check->id, "Status",
                  probe_status_text(check->status), "Output", text == NULL ? json_string("") : text,
                  "Expires", (json_int_t)time(NULL) + (json_int_t)ttl_s);
    if (document != NULL) {
        agent_store_put_status(store, slice_from_text(check->id), document);
    }
    json_decref(document);
}

void agent_load_state(void *context, const json_t *document)
{
    struct agent *agent = context;
    const char *id = json_string_value(json_object_get(document, "CheckID"));
    const char *status = json_string_value(json_object_get(document, "Status"));
    const char *output = json_string_value(json_object_get(document, "Output"));
    const char *matched = json_string_value(json_object_get(document, "Matched"));
    const json_int_t expires = json_integer_value(json_object_get(document, "Expires"));
    struct agent_check *check = id == NULL ? NULL : agent_check_find(agent, slice_from_text(id));

    if (id == NULL || status == NULL || output == NULL) {
        log_write(
            LOG_ERROR, "agent",
            "skipping a TTL check state saved in data_dir: CheckID, Status or Output is missing");
        return;
    }
    if (check != NULL && matched != NULL) {
        buffer_append_text(&check->matched, matched);
        return;
    }
    if (check == NULL || check->type != AGENT_CHECK_TTL || time(NULL) >= expires) {
        agent_store_remove(agent->store, AGENT_STORE_STATES, slice_from_text(id));
        return;
    }
    agent_check_update(check, agent_status_from(slice_from_text(status)), slice_from_text(output));
}

/* Validates one service or check definition without applying it. */
static int agent_validate_definition(const struct config *config, bool service, json_t *item,
                                     struct errmsg *err)
{
    struct agent_check_definition check;
    enum agent_check_type type;
    struct agent_service_input input = {
        .scripts = {.remote = config->reloadable.script_checks,
                    .local = config->reloadable.local_script_checks},
        .from_config = true,
        .err = err};

    if (service) {
        int rc = agent_definition_read_service(item, AGENT_ORIGIN_FILE, &input.spec, err);
        rc = rc == AGENT_OK ? agent_definition_check_service(&input.spec, AGENT_ORIGIN_FILE, err)
                            : rc;
        return rc == AGENT_OK ? agent_definition_visit_checks(&input.spec,
                                                              agent_service_validate_check, &input)
                              : rc;
    }
    int rc = agent_definition_read_check(item, AGENT_ORIGIN_FILE, &check, err);
    rc = rc == AGENT_OK ? agent_definition_check_type(&check, &type, err) : rc;
    return rc == AGENT_OK ? agent_definition_refuse_kinds(&check, &input.scripts, true, err) : rc;
}

/* Validates all definitions in `config`. If `problems` is NULL, returns the first error. Otherwise
 * appends all errors to `problems`. */
static int agent_validate_config(const struct config *config, struct buffer *problems,
                                 struct errmsg *err)
{
    const size_t services = json_array_size(config->services);

    for (size_t i = 0; i < services + json_array_size(config->checks); i++) {
        const bool service = i < services;
        const size_t position = service ? i : i - services;
        const int rc = agent_validate_definition(
            config, service, json_array_get(service ? config->services : config->checks, position),
            err);

        if (rc != AGENT_OK && problems == NULL) {
            return rc;
        }
        if (rc != AGENT_OK) {
            buffer_printf(problems, "%s: %s\n",
                          config_origin(config, service ? "services" : "checks", position),
                          err->text);
        }
    }
    return AGENT_OK;
}

void agent_examine_config(const struct config *config, struct buffer *problems)
{
    struct errmsg err;

    (void)agent_validate_config(config, problems, &err);
}

/* Applies the definitions in `config`. Services and checks that only the previous configuration
 * defined are left marked as stale. */
static int agent_apply_config(struct agent *agent, const struct config *config, struct errmsg *err)
{
    for (size_t i = 0; i < agent->service_count; i++) {
        agent->services[i]->stale = agent->services[i]->from_config;
    }
    for (size_t i = 0; i < agent->check_count; i++) {
        agent->checks[i]->stale = agent->checks[i]->from_config;
    }
    agent_set_config(agent, config);
    /* Register the definitions of the new configuration. A check that already exists keeps its
     * status. */
    return agent_load_config(agent, config, err);
}

int agent_reload(struct agent *agent, const struct config *config, struct errmsg *err)
{
    struct errmsg cause;
    int rc = agent_validate_config(config, NULL, err);

    if (rc != AGENT_OK) {
        return rc;
    }
    rc = agent_apply_config(agent, config, err);
    if (rc != AGENT_OK && agent_apply_config(agent, agent->config, &cause) != AGENT_OK) {
        log_write(LOG_ERROR, "agent",
                  "the reload failed, and the previous service and check definitions could not be "
                  "restored; fix the configuration and reload again: %s",
                  cause.text);
        /* Both attempts to apply a configuration stopped partway, so services and checks may be
         * wrongly marked as stale. Return without removing the stale ones. */
        return rc;
    }
    for (size_t i = agent->check_count; i > 0; i--) {
        struct agent_check *check = agent->checks[i - 1];
        if (check->stale && !check->deleted) {
            agent_check_remove(agent, check);
        }
    }
    for (size_t i = 0; i < agent->service_count; i++) {
        struct agent_service *service = agent->services[i];
        if (service->stale && !service->deleted) {
            agent_service_remove(agent, service);
        }
    }
    return rc;
}
