/* Presents services and checks as catalog records, and applies changes to them. A change is passed
 * on to the catalog, the disk, alias checks and waiting requests. */

#include <assert.h>

#include "kv/util/hash.h"
#include "server/agent/agent_internal.h"
#include "server/base/log.h"
#include "server/config/config.h"
#include "server/state/commands/validate.h"

/* --- records --- */

void agent_service_set_record(struct agent *agent, struct agent_service *service,
                              struct buffer *encoded)
{
    buffer_deinit(&service->encoded);
    service->encoded = *encoded;
    *encoded = (struct buffer){0};
    const bool decoded = catalog_service_decode(buffer_slice(&service->encoded), &service->record);
    assert(decoded); /* The agent encoded this record itself. */
    agent_wake_soon(agent);
}

uint64_t agent_service_hash(const struct agent_service *service)
{
    return hash_bytes(HASH_INITIAL, service->encoded.data, service->encoded.size);
}

void agent_check_record(const struct agent *agent, const struct agent_check *check,
                        struct catalog_check *out)
{
    const struct agent_service *service = agent_service_find(agent, check->spec.service_id);

    *out = (struct catalog_check){
        .node = slice_from_text(agent->config->node_name),
        .id = slice_from_text(check->id),
        .name = check->spec.name,
        .status = slice_from_text(probe_status_text(check->status)),
        .notes = check->spec.notes,
        .output = buffer_slice(&check->output),
        .service_id = check->spec.service_id,
        .service_name = service == NULL ? SLICE_EMPTY : service->record.name,
        .service_tags = service == NULL ? STRINGS_NULL : service->record.tags,
        .type = slice_from_text(agent_check_type_text(check->type)),
        .definition = slice_from_text(check->schedule),
    };
    /* An alias check can take a large output from the catalog. Its status must still be accepted.
     */
    const size_t bytes = validate_check_bytes(out);

    if (bytes > VALIDATE_RECORD_BYTES_MAX) {
        const size_t excess = bytes - VALIDATE_RECORD_BYTES_MAX;

        out->output.size -= excess < out->output.size ? excess : out->output.size;
    }
}

const struct agent_service *agent_service_next(const struct agent *agent, size_t *position)
{
    while (*position < agent->service_count) {
        const struct agent_service *service = agent->services[(*position)++];

        if (!service->deleted) {
            return service;
        }
    }
    return NULL;
}

const struct catalog_service *agent_service_record(const struct agent_service *service)
{
    return &service->record;
}

bool agent_check_next(const struct agent *agent, size_t *position, struct catalog_check *out)
{
    while (*position < agent->check_count) {
        const struct agent_check *check = agent->checks[(*position)++];

        if (!check->deleted) {
            agent_check_record(agent, check, out);
            return true;
        }
    }
    return false;
}

bool agent_check_next_of(const struct agent *agent, const struct agent_service *service,
                         size_t positions[2], struct catalog_check *out)
{
    const struct agent_checks own = agent_checks_of(agent, service->record.id);
    const struct agent_checks node = agent_checks_of(agent, SLICE_EMPTY);

    while (positions[0] < own.count || positions[1] < node.count) {
        const bool takes_own =
            positions[1] == node.count ||
            (positions[0] < own.count &&
             slice_compare_nocase(slice_from_text(own.items[positions[0]]->id),
                                  slice_from_text(node.items[positions[1]]->id)) < 0);
        const struct agent_check *check =
            takes_own ? own.items[positions[0]++] : node.items[positions[1]++];

        if (!check->deleted) {
            agent_check_record(agent, check, out);
            return true;
        }
    }
    return false;
}

/* --- changes --- */

/* Removes the files in data_dir that hold the check's definition and its state. */
static void agent_check_forget(struct agent *agent, struct agent_check *check)
{
    const struct slice id = slice_from_text(check->id);
    const bool has_state = check->type == AGENT_CHECK_TTL || check->matched.size > 0;

    buffer_clear(&check->matched);
    if (agent->store == NULL) {
        return;
    }
    if (!check->from_config) {
        agent_store_remove(agent->store, AGENT_STORE_CHECKS, id);
    }
    if (has_state) {
        agent_store_remove(agent->store, AGENT_STORE_STATES, id);
    }
}

void agent_check_remove(struct agent *agent, struct agent_check *check)
{
    agent_check_stop(check);
    agent_check_kick_aliases(agent);
    agent_check_forget(agent, check);
    check->deleted = true;
    check->stale = false;
    agent_sync_note(agent, &check->sync, AGENT_SYNC_DIRTY);
    agent_sync_kick(agent);
}

void agent_service_remove(struct agent *agent, struct agent_service *service)
{
    const struct slice id = slice_from_text(service->id);

    /* The service's file goes first. After a crash, a service without its checks would count as
     * healthy. */
    if (agent->store != NULL && !service->from_config) {
        agent_store_remove(agent->store, AGENT_STORE_SERVICES, id);
    }
    /* The catalog removes a service's checks with the service, so they need no separate
     * deregistration. */
    for (struct agent_checks checks; (checks = agent_checks_of(agent, id)).count > 0;) {
        struct agent_check *check = checks.items[checks.count - 1];

        if (!check->deleted) {
            agent_check_forget(agent, check);
        }
        agent_check_drop(agent, check);
    }
    agent_promotion_stop(service);
    service->deleted = true;
    service->inherited = false;
    service->role = 0;
    agent_sync_note(agent, &service->sync, AGENT_SYNC_DIRTY);
    agent_sync_kick(agent);
    agent_check_kick_aliases(agent);
    agent_wake_soon(agent);
}

void agent_service_note_foreign(struct agent *agent, struct slice id)
{
    struct agent_service *service = agent_service_obtain(agent, id);

    if (service == NULL) {
        return; /* Out of memory. The next comparison with the catalog finds the service again. */
    }
    log_write(LOG_INFO, "agent",
              "Removing a service from the catalog because it is not registered with this agent: "
              "service=%s",
              service->id);
    service->deleted = true;
    service->inherited = false;
    service->sync.seen = true;
    agent_sync_note(agent, &service->sync, AGENT_SYNC_DIRTY);
}

void agent_check_note_foreign(struct agent *agent, struct slice id)
{
    struct agent_check *check = agent_check_obtain(agent, id);

    if (check == NULL) {
        return; /* Out of memory. The next comparison with the catalog finds the check again. */
    }
    log_write(
        LOG_INFO, "agent",
        "Removing a check from the catalog because it is not registered with this agent: check=%s",
        check->id);
    check->deleted = true;
    check->sync.seen = true;
    agent_sync_note(agent, &check->sync, AGENT_SYNC_DIRTY);
}
