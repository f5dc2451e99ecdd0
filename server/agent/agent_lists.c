/* The agent's lists of services and checks. Both lists are sorted by id. Like the catalog, they
 * ignore its case, so that each record in the catalog has one entry, and one write in flight. */

#include "server/agent/agent.h"

#include <assert.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "server/agent/agent_internal.h"

static char *agent_copy_text(struct slice text)
{
    return strndup(text.size == 0 ? "" : text.data, text.size);
}

/* Returns the position at which the sorted list of checks or of services has `id`, or would have
 * it. */
static size_t agent_position(const struct agent *agent, bool of_check, struct slice id, bool *found)
{
    size_t low = 0;
    size_t high = of_check ? agent->check_count : agent->service_count;

    *found = false;
    while (low < high) {
        const size_t middle = low + (high - low) / 2;
        const char *other = of_check ? agent->checks[middle]->id : agent->services[middle]->id;
        const int order = slice_compare_nocase(slice_from_text(other), id);
        if (order == 0) {
            *found = true;
            return middle;
        }
        if (order < 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

size_t agent_service_seek(const struct agent *agent, struct slice id)
{
    return agent_position(agent, false, id, &(bool){false});
}

size_t agent_check_seek(const struct agent *agent, struct slice id)
{
    return agent_position(agent, true, id, &(bool){false});
}

struct agent_service *agent_service_find_any(const struct agent *agent, struct slice id)
{
    bool found;
    const size_t position = agent_position(agent, false, id, &found);

    return found ? agent->services[position] : NULL;
}

struct agent_check *agent_check_find_any(const struct agent *agent, struct slice id)
{
    bool found;
    const size_t position = agent_position(agent, true, id, &found);

    return found ? agent->checks[position] : NULL;
}

struct agent_service *agent_service_find(const struct agent *agent, struct slice id)
{
    struct agent_service *service = agent_service_find_any(agent, id);

    if (service == NULL || service->deleted || !slice_equal(slice_from_text(service->id), id)) {
        return NULL;
    }
    return service;
}

struct agent_check *agent_check_find(const struct agent *agent, struct slice id)
{
    struct agent_check *check = agent_check_find_any(agent, id);

    if (check == NULL || check->deleted || !slice_equal(slice_from_text(check->id), id)) {
        return NULL;
    }
    return check;
}

struct agent_service *agent_service_find_twin(const struct agent *agent, struct slice id)
{
    struct agent_service *service = agent_service_find_any(agent, id);

    if (service == NULL || service->deleted || slice_equal(slice_from_text(service->id), id)) {
        return NULL;
    }
    return service;
}

struct agent_check *agent_check_find_twin(const struct agent *agent, struct slice id)
{
    struct agent_check *check = agent_check_find_any(agent, id);

    if (check == NULL || check->deleted || slice_equal(slice_from_text(check->id), id)) {
        return NULL;
    }
    return check;
}

bool agent_has(const struct agent *agent, struct slice id)
{
    return agent_service_find(agent, id) != NULL || agent_check_find(agent, id) != NULL;
}

struct agent_service *agent_service_obtain(struct agent *agent, struct slice id)
{
    bool found;
    const size_t position = agent_position(agent, false, id, &found);

    if (found) {
        memmove(agent->services[position]->id, id.data, id.size);
        return agent->services[position];
    }
    void *list =
        reallocarray(agent->services, agent->service_count + 1, sizeof(struct agent_service *));
    if (list == NULL) {
        return NULL;
    }
    agent->services = list;
    struct agent_service *service = calloc(1, sizeof(*service));
    if (service == NULL || (service->id = agent_copy_text(id)) == NULL) {
        free(service);
        return NULL;
    }
    memmove(&agent->services[position + 1], &agent->services[position],
            (agent->service_count - position) * sizeof(agent->services[0]));
    agent->services[position] = service;
    agent->service_count++;
    return service;
}

void agent_service_drop(struct agent *agent, struct agent_service *service)
{
    bool found;
    const size_t position = agent_position(agent, false, slice_from_text(service->id), &found);

    assert(found);
    assert(agent->services[position] == service);
    agent->service_count--;
    memmove(&agent->services[position], &agent->services[position + 1],
            (agent->service_count - position) * sizeof(agent->services[0]));
    agent_promotion_stop(service);
    buffer_deinit(&service->encoded);
    agent_token_reset(&service->sync);
    json_decref(service->definition);
    free(service->id);
    free(service);
}

/* Returns the position in agent->by_service of the first check that does not sort before the given
 * ids. An `id` of NULL sorts after all checks of the service. */
static size_t agent_position_by_service(const struct agent *agent, struct slice service_id,
                                        const char *id)
{
    size_t low = 0;

    for (size_t high = agent->by_service_count; low < high;) {
        const size_t middle = low + (high - low) / 2;
        const struct agent_check *other = agent->by_service[middle];
        int order = slice_compare(other->spec.service_id, service_id);

        if (order == 0) {
            order = id == NULL
                        ? -1
                        : slice_compare_nocase(slice_from_text(other->id), slice_from_text(id));
        }
        if (order < 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

struct agent_checks agent_checks_of(const struct agent *agent, struct slice service_id)
{
    const size_t first = agent_position_by_service(agent, service_id, "");
    const size_t count = agent_position_by_service(agent, service_id, NULL) - first;

    return (struct agent_checks){count == 0 ? NULL : &agent->by_service[first], count};
}

static void agent_check_unlink(struct agent *agent, const struct agent_check *check)
{
    if (check->definition == NULL) {
        return;
    }
    const size_t position = agent_position_by_service(agent, check->spec.service_id, check->id);

    assert(agent->by_service[position] == check);
    agent->by_service_count--;
    memmove(&agent->by_service[position], &agent->by_service[position + 1],
            (agent->by_service_count - position) * sizeof(agent->by_service[0]));
}

void agent_check_set_definition(struct agent_check *check, json_t *definition,
                                const struct agent_check_definition *spec)
{
    struct agent *agent = check->agent;

    agent_check_unlink(agent, check);
    json_decref(check->definition);
    check->definition = definition;
    check->spec = *spec;
    const size_t position = agent_position_by_service(agent, spec->service_id, check->id);

    assert(agent->by_service_count < agent->check_count); /* agent_check_obtain has made room. */
    memmove(&agent->by_service[position + 1], &agent->by_service[position],
            (agent->by_service_count - position) * sizeof(agent->by_service[0]));
    agent->by_service[position] = check;
    agent->by_service_count++;
}

struct agent_check *agent_check_obtain(struct agent *agent, struct slice id)
{
    bool found;
    const size_t position = agent_position(agent, true, id, &found);

    if (found) {
        memmove(agent->checks[position]->id, id.data, id.size);
        return agent->checks[position];
    }
    void *list = reallocarray(agent->checks, agent->check_count + 1, sizeof(struct agent_check *));
    if (list == NULL) {
        return NULL;
    }
    agent->checks = list;
    list = reallocarray(agent->by_service, agent->check_count + 1, sizeof(struct agent_check *));
    if (list == NULL) {
        return NULL;
    }
    agent->by_service = list;
    struct agent_check *check = calloc(1, sizeof(*check));
    if (check == NULL || (check->id = agent_copy_text(id)) == NULL) {
        free(check);
        return NULL;
    }
    check->magic = AGENT_CHECK_MAGIC;
    check->agent = agent;
    check->status = PROBE_CRITICAL;
    const int rc = uv_timer_init(agent->loop, &check->timer);
    assert(rc == 0); /* uv_timer_init() cannot fail. */
    check->timer.data = check;
    memmove(&agent->checks[position + 1], &agent->checks[position],
            (agent->check_count - position) * sizeof(agent->checks[0]));
    agent->checks[position] = check;
    agent->check_count++;
    return check;
}

static void agent_check_on_closed(uv_handle_t *handle)
{
    struct agent_check *check = handle->data;

    assert(check->magic == AGENT_CHECK_MAGIC);
    check->magic = 0;
    buffer_deinit(&check->output);
    buffer_deinit(&check->matched);
    agent_token_reset(&check->sync);
    json_decref(check->definition);
    free(check->id);
    free(check);
}

void agent_check_drop(struct agent *agent, struct agent_check *check)
{
    bool found;
    const size_t position = agent_position(agent, true, slice_from_text(check->id), &found);

    assert(found);
    assert(agent->checks[position] == check);
    agent_check_unlink(agent, check);
    agent->check_count--;
    memmove(&agent->checks[position], &agent->checks[position + 1],
            (agent->check_count - position) * sizeof(agent->checks[0]));
    agent_check_stop(check);
    uv_close((uv_handle_t *)&check->timer, agent_check_on_closed);
}

size_t agent_count_services(const struct agent *agent, bool essential)
{
    size_t count = 0;

    for (size_t i = 0; i < agent->service_count; i++) {
        if (agent->services[i]->essential == essential) {
            count++;
        }
    }
    return count;
}

size_t agent_count_checks(const struct agent *agent, bool essential)
{
    size_t count = 0;

    for (size_t i = 0; i < agent->check_count; i++) {
        if (agent->checks[i]->essential == essential) {
            count++;
        }
    }
    return count;
}

double agent_services_used(const struct agent *agent)
{
    const double essential = (double)agent_count_services(agent, true);

    return fmax(essential, (double)agent->service_count - essential) / AGENT_SERVICES_MAX;
}

double agent_checks_used(const struct agent *agent)
{
    const double essential = (double)agent_count_checks(agent, true);

    return fmax(essential, (double)agent->check_count - essential) / AGENT_CHECKS_MAX;
}

const char *agent_first_rejected(const struct agent *agent, struct slice *service)
{
    struct catalog_check record;

    for (size_t i = 0; i < agent->service_count; i++) {
        if (agent->services[i]->sync.rejected) {
            *service = agent->services[i]->record.name;
            return agent->services[i]->id;
        }
    }
    /* agent_check_next leaves the position behind the check that it has returned. */
    for (size_t position = 0; agent_check_next(agent, &position, &record);) {
        if (agent->checks[position - 1]->sync.rejected) {
            *service = record.service_name;
            return agent->checks[position - 1]->id;
        }
    }
    return NULL;
}
