/* Creates, configures and frees the agent. */

#include "server/agent/agent.h"
#include "server/base/random.h"

#include <assert.h>
#include <stdlib.h>

#include "server/agent/agent_internal.h"

uint64_t agent_random(uint64_t bound)
{
    uint64_t value;

    if (bound == 0) {
        return 0;
    }
    random_bytes(&value, sizeof(value));
    return value % bound;
}

static void agent_on_reap_timer(uv_timer_t *timer)
{
    agent_reap(timer->data);
}

static void agent_start_timer(struct agent *agent, uv_timer_t *timer, uv_timer_cb callback,
                              uint64_t first_ms, uint64_t repeat_ms)
{
    int rc = uv_timer_init(agent->loop, timer);
    assert(rc == 0); /* uv_timer_init() cannot fail. */
    timer->data = agent;
    agent->handles_open++;
    rc = uv_timer_start(timer, callback, first_ms, repeat_ms);
    assert(rc == 0); /* uv_timer_start() fails only for a closing handle. */
}

void agent_set_config(struct agent *agent, const struct config *config)
{
    agent->check_update_interval_ms = config->reloadable.check_update_interval_ms;
    agent->output_bytes_max = config->reloadable.check_output_bytes_max > 0
                                  ? config->reloadable.check_output_bytes_max
                                  : PROBE_OUTPUT_BYTES_DEFAULT;
    agent->uses_own_tls = config->reloadable.tls_for_checks;
    agent->discard_output = config->reloadable.discard_check_output;
    agent->scripts = (struct agent_scripts){.remote = config->reloadable.script_checks,
                                            .local = config->reloadable.local_script_checks};
}

int agent_new(const struct agent_options *options, struct agent **out, struct errmsg *err)
{
    struct agent *agent = calloc(1, sizeof(*agent));

    if (agent == NULL) {
        return errmsg_set(err, AGENT_EINTERNAL, "out of memory");
    }
    agent->magic = AGENT_MAGIC;
    agent->loop = options->loop;
    agent->config = options->config;
    agent->node_id = options->node_id;
    agent->open_files = options->open_files;
    agent->catalog = options->catalog;
    agent->own_tls = options->tls;
    agent->check_cas = options->check_cas;
    agent->on_synced = options->on_synced;
    agent->on_unsynced = options->on_unsynced;
    agent->context = options->context;
    agent_set_config(agent, agent->config);
    agent->waiters.next = agent->waiters.previous = &agent->waiters;
    agent->sync_waiters.next = agent->sync_waiters.previous = &agent->sync_waiters;
    agent->woken.next = agent->woken.previous = &agent->woken;
    agent->full_sync_ms = AGENT_FULL_SYNC_MS;
    agent->full_due_ms = uv_now(agent->loop);
    agent_start_timer(agent, &agent->sync_timer, agent_sync_on_timer, 0, 0);
    agent_start_timer(agent, &agent->reap_timer, agent_on_reap_timer, AGENT_REAP_MS, AGENT_REAP_MS);
    agent_start_timer(agent, &agent->wait_timer, agent_on_wait_timer, 0, 0);
    (void)uv_timer_stop(&agent->wait_timer);

    const int rc = agent_load(agent, err);
    if (rc != AGENT_OK) {
        agent_free(agent);
        return rc;
    }
    agent_resync(agent);
    *out = agent;
    return AGENT_OK;
}

static void agent_on_closed(uv_handle_t *handle)
{
    struct agent *agent = handle->data;

    assert(agent->magic == AGENT_MAGIC);
    assert(agent->handles_open > 0);
    agent->handles_open--;
    if (agent->handles_open == 0) {
        agent->magic = 0;
        tls_context_free(agent->tls);
        free(agent);
    }
}

void agent_free(struct agent *agent)
{
    if (agent == NULL) {
        return;
    }
    assert(agent->magic == AGENT_MAGIC);
    agent->closing = true;
    agent_wake(agent, UINT64_MAX);
    agent_wake_synced(agent);
    agent_tls_free(agent);
    agent_compare_cancel(agent);
    agent_proposals_abandon(agent);
    while (agent->check_count > 0) {
        agent_check_drop(agent, agent->checks[agent->check_count - 1]);
    }
    while (agent->service_count > 0) {
        agent_service_drop(agent, agent->services[agent->service_count - 1]);
    }
    json_decref(agent->saved_checks);
    free(agent->checks);
    free(agent->by_service);
    free(agent->services);
    buffer_deinit(&agent->ties);
    buffer_deinit(&agent->tie_index);
    buffer_deinit(&agent->members);
    agent_store_free(agent->store);
    uv_close((uv_handle_t *)&agent->sync_timer, agent_on_closed);
    uv_close((uv_handle_t *)&agent->reap_timer, agent_on_closed);
    uv_close((uv_handle_t *)&agent->wait_timer, agent_on_closed);
}

bool agent_file_problem(const struct agent *agent, struct errmsg *out)
{
    return agent->store != NULL && file_queue_problem(agent_store_queue(agent->store), out);
}
