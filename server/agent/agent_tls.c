/* Loads the system's CA certificates for HTTPS checks. Loading takes tens of milliseconds, so a
 * worker thread does it once, when the first check needs TLS. */

#include <assert.h>
#include <stdlib.h>

#include "server/agent/agent_internal.h"

struct agent_tls_work {
    uv_work_t work;
    struct agent *agent; /* NULL once the agent has been freed */
    struct tls_context *context;
};

static void agent_tls_on_work(uv_work_t *work)
{
    const struct tls_options system_authorities = {0};
    struct agent_tls_work *tls = work->data;
    struct errmsg ignored;

    /* If this fails, HTTPS checks become critical and report that TLS is not available. */
    (void)tls_context_new(&system_authorities, &tls->context, &ignored);
}

static void agent_tls_on_done(uv_work_t *work, int status)
{
    struct agent_tls_work *tls = work->data;
    struct agent *agent = tls->agent;

    (void)status; /* The work is never cancelled. */
    if (agent == NULL) {
        tls_context_free(tls->context);
    } else {
        assert(agent->magic == AGENT_MAGIC);
        agent->tls = tls->context;
        agent->tls_work = NULL;
        agent->tls_ready = true;
    }
    free(tls);
}

bool agent_tls_prepare(struct agent *agent)
{
    if (agent->uses_own_tls) {
        return true; /* The daemon has loaded that context. */
    }
    if (agent->tls_ready || agent->tls_work != NULL) {
        return agent->tls_ready;
    }
    struct agent_tls_work *tls = calloc(1, sizeof(*tls));
    if (tls == NULL) {
        return false;
    }
    tls->agent = agent;
    tls->work.data = tls;
    const int rc = uv_queue_work(agent->loop, &tls->work, agent_tls_on_work, agent_tls_on_done);
    assert(rc == 0); /* uv_queue_work() fails only if the callback is NULL. */
    agent->tls_work = tls;
    return false;
}

struct tls_context *agent_tls_current(const struct agent *agent)
{
    struct tls_context *context = agent->uses_own_tls ? *agent->own_tls : agent->tls;

    if (context != NULL && agent->check_cas != NULL) {
        tls_context_trust_for_checks(context, *agent->check_cas);
    }
    return context;
}

struct tls_context *agent_check_tls(struct agent *agent)
{
    return agent_tls_prepare(agent) ? agent_tls_current(agent) : NULL;
}

void agent_tls_free(struct agent *agent)
{
    if (agent->tls_work != NULL) {
        agent->tls_work->agent = NULL; /* agent_tls_on_done() frees the worker's result. */
        agent->tls_work = NULL;
    }
}
