/* Builds the agent's services and checks from the configuration and from the registrations of
 * clients. A start reads those registrations from data_dir, and a reload has them in memory. Both
 * then call agent_build. */

#include "server/agent/agent.h"

#include <string.h>

#include "kv/util/units.h"
#include "server/agent/agent_internal.h"
#include "server/base/duration.h"
#include "server/base/json.h"
#include "server/base/log.h"
#include "server/base/wall.h"

/* Warns of a check whose request cannot be sent as it is written. A client could not register it,
 * but it must not prevent a start. `source` says where it is defined. */
static void agent_warn_of_check(const json_t *json, const char *source)
{
    struct agent_check_definition check;
    struct errmsg err;

    if (agent_definition_read_check(json, AGENT_ORIGIN_FILE, &check, &err) == AGENT_OK &&
        agent_definition_check_request(&check, &err) != AGENT_OK) {
        log_write(LOG_WARN, "agent", "%s: %s. The check runs without it; correct the definition",
                  source, err.text);
    }
}

static void agent_warn_of_config(const struct config *config)
{
    struct agent_service_definition service;
    const json_t *json, *check;
    struct errmsg err;
    size_t position;

    json_array_foreach(config->services, position, json)
    {
        const int rc = agent_definition_read_service(json, AGENT_ORIGIN_FILE, &service, &err);

        for (size_t i = 0;
             rc == AGENT_OK && (check = agent_definition_check_at(&service, i)) != NULL; i++) {
            agent_warn_of_check(check, config_origin(config, "services", position));
        }
    }
    json_array_foreach(config->checks, position, json)
    {
        agent_warn_of_check(json, config_origin(config, "checks", position));
    }
}

/* --- the files in data_dir --- */

static void agent_load_service(void *context, const json_t *document)
{
    struct agent *agent = context;
    struct errmsg err = {""};
    const json_t *json = json_object_get(document, "Service");
    struct agent_service_input input = {.agent = agent, .scripts = agent->scripts, .err = &err};
    const char *id = json_string_value(json_object_get(json, "ID"));

    if (id == NULL) {
        log_write(LOG_ERROR, "agent", "skipping a service saved in data_dir: it has no ID");
        agent->skipped_files = true;
    } else if (agent_service_add(&input, json, AGENT_ORIGIN_FILE) != AGENT_OK) {
        log_write(LOG_ERROR, "agent", "skipping service %s saved in data_dir: %s", id, err.text);
        agent->skipped_files = true;
    } else if (input.ignored) {
        agent_store_remove(agent->store, AGENT_STORE_SERVICES, input.id);
    } else {
        struct agent_service *service = agent_service_find(agent, input.id);

        service->unconfirmed = json_is_true(json_object_get(document, "Unconfirmed"));
    }
}

static void agent_load_check(void *context, const json_t *document)
{
    struct agent *agent = context;
    const json_t *json = json_object_get(document, "Check");
    const char *id = json_string_value(json_object_get(json, "CheckID"));

    if (id == NULL) {
        log_write(LOG_ERROR, "agent", "skipping a check saved in data_dir: it has no CheckID");
    } else if (json_object_set(agent->saved_checks, id, json_unconst(document)) != 0) {
        log_write(LOG_ERROR, "agent", "skipping check %s saved in data_dir: out of memory", id);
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
    if (agent_check_add(agent, &input, &err) != AGENT_OK) {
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

/* Registers a saved check. Its service must exist, and its id must be free. */
static void agent_restore_check(struct agent *agent, struct slice id, const json_t *document)
{
    const json_t *json = json_object_get(document, "Check");
    const char *type = json_string_value(json_object_get(document, "Type"));
    struct agent_check_input input = {.json = json, .id = id};
    struct errmsg err = {""};
    int rc;

    if (type != NULL && strcmp(type, agent_check_type_text(AGENT_CHECK_MAINTENANCE)) == 0) {
        struct agent_check_definition spec;

        rc = agent_definition_read_check(json, AGENT_ORIGIN_FILE, &spec, &err);
        input.token = agent_token_given(NULL, json);
        input.name = spec.name;
        input.service_id = spec.service_id;
        input.type = AGENT_CHECK_MAINTENANCE;
    } else {
        rc = agent_check_validate(&input, &agent->scripts, AGENT_ORIGIN_FILE, &err);
    }
    if (rc == AGENT_OK) {
        rc = agent_check_add(agent, &input, &err);
    }
    if (rc != AGENT_OK) {
        agent_load_substitute(agent, json, err.text);
    }
}

void agent_check_keep_state(const struct agent_check *check)
{
    struct agent_store *store = check->agent->store;

    if (store == NULL || !check->agent->loaded || check->type != AGENT_CHECK_TTL) {
        return;
    }
    const struct slice output = buffer_slice(&check->output);
    const uint64_t expires_ms = wall_now_ms() + uv_timer_get_due_in(&check->timer);
    /* json_stringn() returns NULL if the output is not valid UTF-8. */
    json_t *text = json_stringn(output.data == NULL ? "" : output.data, output.size);
    json_t *document = json_pack(
        "{s:s, s:s, s:o, s:I, s:I}", "CheckID", check->id, "Status",
        probe_status_text(check->status), "Output", text == NULL ? json_string("") : text,
        "Expires", (json_int_t)(expires_ms / MS_PER_S), "ExpiresMs", (json_int_t)expires_ms);
    if (document != NULL) {
        agent_store_put_status(store, slice_from_text(check->id), document);
    }
    json_decref(document);
}

/* Returns the rest of a saved TTL. Consul and version 1.0.0 have saved only whole seconds. */
static uint64_t agent_state_remaining_ms(const json_t *document)
{
    const json_int_t expires_s = json_integer_value(json_object_get(document, "Expires"));
    const json_int_t expires_ms = json_integer_value(json_object_get(document, "ExpiresMs"));

    if (expires_ms > 0) {
        return duration_until_ms((uint64_t)expires_ms, wall_now_ms());
    }
    if (expires_s > 0) {
        return duration_until_ms((uint64_t)expires_s * MS_PER_S, wall_now_ms());
    }
    return 0;
}

/* Restores the status of a TTL check and the rest of its TTL, or another check's `matched`. An
 * expired state stays on disk, because the catalog may not learn of it before the next start. */
static void agent_load_state(void *context, const json_t *document)
{
    struct agent *agent = context;
    const char *id = json_string_value(json_object_get(document, "CheckID"));
    const char *status = json_string_value(json_object_get(document, "Status"));
    const char *output = json_string_value(json_object_get(document, "Output"));
    const char *matched = json_string_value(json_object_get(document, "Matched"));
    struct agent_check *check = id == NULL ? NULL : agent_check_find(agent, slice_from_text(id));

    if (id == NULL || status == NULL || output == NULL) {
        log_write(
            LOG_ERROR, "agent",
            "skipping a TTL check state saved in data_dir: CheckID, Status or Output is missing");
        return;
    }
    if (check == NULL && agent->skipped_files) {
        return;
    }
    if (check != NULL && matched != NULL) {
        buffer_append_text(&check->matched, matched);
        return;
    }
    if (check == NULL || check->type != AGENT_CHECK_TTL) {
        agent_store_remove(agent->store, AGENT_STORE_STATES, slice_from_text(id));
        return;
    }
    /* Later reports could not be saved, so this state may be outdated. Its expiry would end the
     * sessions of a client that has reported on time. */
    if (!agent_store_is_writable(agent->store, AGENT_STORE_STATES)) {
        return;
    }
    uv_update_time(agent->loop); /* The time that the start has taken must not count twice. */
    const uint64_t remaining_ms = agent_state_remaining_ms(document);

    if (remaining_ms > 0) {
        agent_check_update(check, agent_status_from(slice_from_text(status)),
                           slice_from_text(output));
    }
    /* Version 1.0.0 did not save the new deadline after a reload or a repeated registration. Its
     * deadline may therefore be too early, and must not end a session during an upgrade. */
    if (json_object_get(document, "ExpiresMs") != NULL) {
        agent_check_resume_ttl(check, remaining_ms);
    }
}

/* --- validating the configuration --- */

/* Validates one service or check definition without applying it. Adds the number of its checks to
 * `*check_count`. */
static int agent_validate_definition(const struct config *config, bool service, size_t position,
                                     size_t *check_count, struct errmsg *err)
{
    const struct agent_scripts scripts = {.remote = config->reloadable.script_checks,
                                          .local = config->reloadable.local_script_checks};
    int rc;

    if (service) {
        struct agent_service_input input = {.scripts = scripts, .from_config = true, .err = err};

        rc = agent_service_validate(&input, json_array_get(config->services, position),
                                    AGENT_ORIGIN_FILE);
        *check_count += input.check_total;
    } else {
        struct agent_check_input input = {.json = json_array_get(config->checks, position),
                                          .from_config = true};

        rc = agent_check_validate(&input, &scripts, AGENT_ORIGIN_FILE, err);
        *check_count += 1;
    }
    if ((service && position >= AGENT_SERVICES_MAX) || *check_count > AGENT_CHECKS_MAX) {
        return errmsg_set(err, AGENT_EINVAL,
                          "too many services or checks on this agent (limits: %d and %d)",
                          AGENT_SERVICES_MAX, AGENT_CHECKS_MAX);
    }
    return rc;
}

/* Validates all definitions in `config`. If `problems` is NULL, returns the first error. Otherwise
 * appends all errors to `problems`. The result does not depend on what clients have registered, so
 * a start accepts whatever a reload has accepted. */
static int agent_validate_config(const struct config *config, struct buffer *problems,
                                 struct errmsg *err)
{
    const size_t services = json_array_size(config->services);
    size_t check_count = 0;

    for (size_t i = 0; i < services + json_array_size(config->checks); i++) {
        const bool service = i < services;
        const size_t position = service ? i : i - services;
        struct errmsg cause;

        if (agent_validate_definition(config, service, position, &check_count, &cause) ==
            AGENT_OK) {
            continue;
        }
        if (problems != NULL) {
            buffer_printf(problems, "%s: %s\n",
                          config_origin(config, service ? "services" : "checks", position),
                          cause.text);
        } else if (service) {
            const json_t *name = json_find(json_array_get(config->services, position), "Name");

            return errmsg_set(err, AGENT_EINVAL, "service definition %zu (%.100s): %.300s",
                              position + 1, json_slice(name).data, cause.text);
        } else {
            return errmsg_set(err, AGENT_EINVAL, "check definition %zu: %s", position + 1,
                              cause.text);
        }
    }
    return AGENT_OK;
}

void agent_examine_config(const struct config *config, struct buffer *problems)
{
    struct errmsg err;

    (void)agent_validate_config(config, problems, &err);
    agent_warn_of_config(config);
}

/* --- building the registrations --- */

/* Returns whether a check with this ServiceID has the node or a lasting service to belong to. */
static bool agent_has_owner(const struct agent *agent, struct slice service_id)
{
    const struct agent_service *service = agent_service_find(agent, service_id);

    return service_id.size == 0 || (service != NULL && !service->stale);
}

bool agent_first_waiting(const struct agent *agent, struct slice *check_id,
                         struct slice *service_id)
{
    for (size_t i = 0; i < json_array_size(agent->config->checks); i++) {
        struct agent_check_input input = {.json = json_array_get(agent->config->checks, i),
                                          .from_config = true};
        struct errmsg err;

        if (agent_check_validate(&input, &agent->scripts, AGENT_ORIGIN_FILE, &err) == AGENT_OK &&
            !agent_has_owner(agent, input.service_id)) {
            *check_id = input.id;
            *service_id = input.service_id;
            return true;
        }
    }
    return false;
}

static bool agent_check_id_is_taken(const struct agent *agent, struct slice id)
{
    const struct agent_check *check = agent_check_find_any(agent, id);

    return check != NULL && !check->deleted;
}

/* Registers the saved checks whose services exist, and deletes those that are obsolete. */
static void agent_add_saved_checks(struct agent *agent)
{
    const char *key;
    json_t *document;
    void *next;

    json_object_foreach_safe(agent->saved_checks, next, key, document)
    {
        const struct slice id = slice_from_text(key);
        const json_t *json = json_object_get(document, "Check");

        if (agent_check_id_is_taken(agent, id)) {
            agent_store_remove(agent->store, AGENT_STORE_CHECKS, id);
        } else if (agent_has_owner(agent, json_slice(json_object_get(json, "ServiceID")))) {
            agent_warn_of_check(json, key);
            agent_restore_check(agent, id, document);
        } else if (agent->skipped_files) {
            continue; /* Its service may be in a file that could not be read. */
        } else {
            log_write(LOG_INFO, "agent",
                      "Deleted a saved check, because its service no longer exists: check=%s", key);
            agent_store_remove(agent->store, AGENT_STORE_CHECKS, id);
        }
        (void)json_object_del(agent->saved_checks, key);
    }
}

void agent_attach_checks(struct agent *agent, struct slice service_id)
{
    for (size_t i = 0; i < json_array_size(agent->config->checks); i++) {
        struct agent_check_input input = {.json = json_array_get(agent->config->checks, i),
                                          .from_config = true};
        struct errmsg err;
        int rc = agent_check_validate(&input, &agent->scripts, AGENT_ORIGIN_FILE, &err);

        if (rc == AGENT_OK && slice_equal(input.service_id, service_id) &&
            !agent_check_id_is_taken(agent, input.id)) {
            rc = agent_check_add(agent, &input, &err);
        }
        if (rc != AGENT_OK) {
            log_write(LOG_ERROR, "agent",
                      "failed to add check definition %zu to its service; reload the agent: %s",
                      i + 1, err.text);
        }
    }
    agent_add_saved_checks(agent);
}

static int agent_add_configured_check(struct agent *agent, const json_t *json, struct errmsg *err)
{
    struct agent_check_input input = {.json = json, .from_config = true};
    const int rc = agent_check_validate(&input, &agent->scripts, AGENT_ORIGIN_FILE, err);

    if (rc != AGENT_OK) {
        return rc;
    }
    if (agent_has_owner(agent, input.service_id)) {
        return agent_check_add(agent, &input, err);
    }
    log_write(LOG_WARN, "agent",
              "A check in the configuration does not run until its service is registered; correct "
              "its service_id if that is unexpected: check=%.*s service=%.*s",
              (int)input.id.size, input.id.data, (int)input.service_id.size, input.service_id.data);
    return AGENT_OK;
}

/* Marks or unmarks the services and checks of the configuration as stale. */
static void agent_mark_stale(struct agent *agent, bool stale)
{
    for (size_t i = 0; i < agent->service_count; i++) {
        struct agent_service *service = agent->services[i];

        service->stale = stale && service->from_config && !service->deleted;
    }
    for (size_t i = 0; i < agent->check_count; i++) {
        struct agent_check *check = agent->checks[i];

        check->stale = stale && check->from_config && !check->deleted;
    }
}

static void agent_remove_stale(struct agent *agent)
{
    for (size_t i = 0; i < agent->check_count; i++) {
        if (agent->checks[i]->stale) {
            agent_check_remove(agent, agent->checks[i]);
        }
    }
    for (size_t i = 0; i < agent->service_count; i++) {
        if (agent->services[i]->stale) {
            agent_service_remove(agent, agent->services[i]);
        }
    }
}

/* Combines the registrations of clients with the definitions in `config`, which replace those of
 * any earlier configuration. `config` has been validated, so only a lack of memory causes an error.
 */
static int agent_build(struct agent *agent, const struct config *config, struct errmsg *err)
{
    int rc = AGENT_OK;

    agent_set_config(agent, config);
    agent_mark_stale(agent, true);
    for (size_t i = 0; rc == AGENT_OK && i < json_array_size(config->services); i++) {
        struct agent_service_input input = {
            .agent = agent, .scripts = agent->scripts, .from_config = true, .err = err};

        rc = agent_service_add(&input, json_array_get(config->services, i), AGENT_ORIGIN_FILE);
    }
    for (size_t i = 0; rc == AGENT_OK && i < json_array_size(config->checks); i++) {
        rc = agent_add_configured_check(agent, json_array_get(config->checks, i), err);
    }
    if (rc == AGENT_OK) {
        agent_remove_stale(agent);
        agent_add_saved_checks(agent);
    }
    agent_mark_stale(agent, false);
    return rc;
}

/* Marks the checks as having had no result since startup (`awaits_result`). Until such a check
 * runs, it takes the status that the catalog recorded before the restart. */
static void agent_await_results(struct agent *agent)
{
    for (size_t i = 0; i < agent->check_count; i++) {
        struct agent_check *check = agent->checks[i];

        check->awaits_result =
            check->type != AGENT_CHECK_NONE && check->type != AGENT_CHECK_MAINTENANCE;
    }
}

/* Reads the saved services and checks. The checks wait in agent->saved_checks. */
static int agent_load_registrations(struct agent *agent, struct errmsg *err)
{
    struct errmsg problem;

    agent->store = agent_store_new(agent->loop, agent->config->data_dir);
    agent->saved_checks = json_object();
    if (agent->store == NULL || agent->saved_checks == NULL) {
        return agent_no_memory(err);
    }
    file_queue_watch(agent_store_queue(agent->store), agent_on_stored, agent);
    agent_store_load(agent->store, AGENT_STORE_SERVICES, agent_load_service, agent);
    agent_store_load(agent->store, AGENT_STORE_CHECKS, agent_load_check, agent);
    if (agent_file_problem(agent, &problem)) {
        agent->skipped_files = true;
    }
    return AGENT_OK;
}

int agent_load(struct agent *agent, struct errmsg *err)
{
    int rc = agent_validate_config(agent->config, NULL, err);

    if (rc == AGENT_OK && agent->config->data_dir != NULL) {
        rc = agent_load_registrations(agent, err);
    }
    if (rc == AGENT_OK) {
        rc = agent_build(agent, agent->config, err);
    }
    if (rc != AGENT_OK) {
        return rc;
    }
    agent_await_results(agent);
    if (agent->store != NULL) {
        agent_store_load(agent->store, AGENT_STORE_STATES, agent_load_state, agent);
    }
    agent->loaded = true;
    return AGENT_OK;
}

int agent_reload(struct agent *agent, const struct config *config, struct errmsg *err)
{
    struct errmsg cause;
    int rc = agent_validate_config(config, NULL, err);

    if (rc != AGENT_OK) {
        return rc;
    }
    agent_warn_of_config(config);
    rc = agent_build(agent, config, err);
    if (rc != AGENT_OK && agent_build(agent, agent->config, &cause) != AGENT_OK) {
        log_write(LOG_ERROR, "agent",
                  "the reload failed, and the previous service and check definitions could not be "
                  "restored; reload again: %s",
                  cause.text);
    }
    return rc;
}
