/* Lets a Patroni that stops together with its agent release the leader lock. Without the agent, the
 * lock would last for its TTL. The agent only keeps serving, and never ends a session itself.
 *
 * Patroni stops its REST API first, but leaves the port open until it exits. A request that hangs
 * therefore shows a shutdown. A response or a refusal means that no release is coming. */

#include <stdlib.h>

#include "server/agent/agent_internal.h"
#include "server/base/handle.h"
#include "server/base/log.h"
#include "server/state/patroni/patroni_api.h"

enum {
    RELEASE_NOTICE_MS = 1000, /* Patroni's signal may come later, and it needs 0.5 s to react. */
    RELEASE_REQUEST_MS = 1000,
    /* Debian's unit kills Patroni after 30 s, and so does Kubernetes with both programs. */
    RELEASE_MS_MAX = 25 * 1000,
};

struct agent_release {
    struct agent *agent;
    void (*done)(void *context);
    void *context;
    uint64_t end_ms;
    uv_timer_t timer;
    struct probe *probe; /* the request in progress, or NULL */
    size_t next;         /* The holders of the checks before this position are not stopping. */
};

/* Returns the first check from `*position` on that asks a lock holder's REST API, or NULL. Moves
 * `*position` past it. */
static const struct agent_check *next_holder_check(const struct agent *agent, size_t *position)
{
    while (*position < agent->check_count) {
        const struct agent_check *check = agent->checks[(*position)++];

        if (!check->deleted && patroni_api_url_asks_leader(check->spec.http) &&
            agent_primary_vouches(agent, check->spec.service_id)) {
            return check;
        }
    }
    return NULL;
}

static void release_on_timer(uv_timer_t *timer);

static void release_on_response(void *context, enum probe_status status, struct slice output)
{
    struct agent_release *release = context;
    uint64_t pause_ms = 0;

    release->probe = NULL;
    if (status == PROBE_CRITICAL && patroni_check_hangs(output)) {
        release->next = 0;
        pause_ms = RELEASE_REQUEST_MS / 2; /* An error of the network can come at once. */
    }
    (void)uv_timer_start(&release->timer, release_on_timer, pause_ms, 0); /* Cannot fail. */
}

static void release_on_timer(uv_timer_t *timer)
{
    struct agent_release *release = timer->data;
    const struct agent_check *check = next_holder_check(release->agent, &release->next);

    if (check != NULL && uv_now(timer->loop) + RELEASE_REQUEST_MS > release->end_ms) {
        log_write(LOG_WARN, "agent",
                  "Patroni neither responds nor releases its leader lock, which will therefore "
                  "last until its session expires: service=%.*s",
                  (int)check->spec.service_id.size, check->spec.service_id.data);
    } else if (check != NULL) {
        struct probe_spec spec = agent_check_probe_spec(check);

        /* The wait may be long, and the signal has not reached scripts that start from now on. */
        release->agent->ignores_scripts = false;
        spec.timeout_ms = RELEASE_REQUEST_MS;
        release->probe = probe_start(timer->loop, &spec, release_on_response, release);
    }
    if (release->probe == NULL) {
        release->done(release->context);
    }
}

struct agent_release *agent_release_start(struct agent *agent, void (*done)(void *context),
                                          void *context)
{
    size_t position = 0;

    if (agent == NULL || next_holder_check(agent, &position) == NULL) {
        return NULL;
    }
    struct agent_release *release = malloc(sizeof(*release));

    if (release == NULL) {
        return NULL;
    }
    *release = (struct agent_release){.agent = agent,
                                      .done = done,
                                      .context = context,
                                      .end_ms = uv_now(agent->loop) + RELEASE_MS_MAX};
    log_write(LOG_INFO, "agent",
              "Waiting to see whether Patroni stops too, so that it can release its leader lock");
    /* Neither call can fail for a new timer. */
    (void)uv_timer_init(agent->loop, &release->timer);
    release->timer.data = release;
    (void)uv_timer_start(&release->timer, release_on_timer, RELEASE_NOTICE_MS, 0);
    return release;
}

void agent_release_stop(struct agent_release *release)
{
    if (release == NULL) {
        return;
    }
    if (release->probe != NULL) {
        probe_cancel(release->probe);
    }
    uv_close((uv_handle_t *)&release->timer, handle_free_data);
}
