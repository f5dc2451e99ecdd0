/* Runs health checks. It schedules them, applies their results, expires TTLs, and deregisters
 * services that stay critical for too long. */

#include <assert.h>

#include "kv/util/units.h"
#include "server/agent/agent_internal.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/primary/primary_check.h"

static uint64_t agent_ms_from_ns(int64_t ns)
{
    return ns <= 0 ? 0 : ((uint64_t)ns + NS_PER_MS - 1) / NS_PER_MS;
}

static void agent_check_on_due(uv_timer_t *timer);

static void agent_check_schedule(struct agent_check *check, uint64_t delay_ms)
{
    deadline_start(&check->deadline, &check->timer, agent_check_on_due, delay_ms);
}

/* Converts a threshold from a check definition, such as failures_before_critical, to an unsigned
 * count. A negative value becomes 0, which means no threshold. */
static uint64_t agent_count(int64_t number)
{
    return number < 0 ? 0 : (uint64_t)number;
}

static uint64_t agent_check_interval_ms(const struct agent_check *check)
{
    return max_u64(agent_ms_from_ns(check->spec.interval_ns), AGENT_CHECK_INTERVAL_MS_MIN);
}

uint64_t agent_check_output_bytes_max(const struct agent_check *check)
{
    const uint64_t own = (uint64_t)check->spec.output_bytes_max;
    const uint64_t common = check->agent->output_bytes_max;

    return own > 0 && own < common ? own : common;
}

/* --- results --- */

void agent_check_kick_aliases(struct agent *agent)
{
    for (size_t i = 0; agent->alias_count > 0 && i < agent->check_count; i++) {
        struct agent_check *check = agent->checks[i];

        if (check->alias_runs) {
            agent_check_schedule(check, 0);
        }
    }
}

/* Follows a replica's replay, and returns true if the servers need `output` at once. They predict
 * what Patroni will do from a few fields of its response. They recognize blocked or late replay by
 * several responses, and also need to see its end. */
static bool agent_check_follow_patroni(struct agent_check *check, enum probe_status status,
                                       struct slice output)
{
    /* Patroni's check runs every 5 s, and its next run must count even if it is a little early. */
    enum { CONFIRM_MS = 4500 };
    const uint64_t now_ms = uv_now(check->agent->loop);
    const struct slice previous = buffer_slice(&check->output);
    const bool replay_matters = status != PROBE_CRITICAL || !patroni_check_delays_nobody(output);
    const bool was_blocked = check->replay_blocked;
    const bool was_late = check->replay_late;
    bool confirms = false;

    check->replay_blocked =
        replay_matters && patroni_check_is_blocked(previous, output, was_blocked);
    check->replay_late = patroni_check_is_late(output, now_ms, &check->replay_goal);
    if (!was_blocked) {
        check->replay_confirm_ms = now_ms + CONFIRM_MS;
    } else if (check->replay_confirm_ms != 0 && now_ms >= check->replay_confirm_ms) {
        check->replay_confirm_ms = 0;
        confirms = true;
    }
    if (confirms || was_blocked != check->replay_blocked ||
        patroni_check_digest(output, replay_matters) !=
            patroni_check_digest(previous, replay_matters)) {
        return true;
    }
    /* Only the names for readers need every position, and a critical instance gets no readers.
     * Each output that is sent also runs the handlers of all watches of the service. */
    return status != PROBE_CRITICAL && (was_blocked || was_late || check->replay_late);
}

static void agent_check_set(struct agent_check *check, enum probe_status status,
                            struct slice output)
{
    struct agent *agent = check->agent;
    const uint64_t now_ms = uv_now(agent->loop);
    const bool same_status = check->status == status;
    /* A check is critical and has no output until it has run. If it then fails, operators and
     * doctor need the reason at once. */
    const bool first_reason = check->failures > 0 && check->output.size == 0;

    check->awaits_result = false;
    check->has_result = true;
    if (!check->run_is_old) {
        check->result_is_old = false;
    }
    if (check->untrusted) {
        agent_sync_kick(agent); /* An unchanged result also releases the instance. */
    }
    if (agent->discard_output) {
        output = SLICE_EMPTY;
    }
    if (status != PROBE_CRITICAL) {
        check->critical_since_ms = 0;
    } else if (check->critical_since_ms == 0) {
        check->critical_since_ms = now_ms == 0 ? 1 : now_ms;
    }
    if (same_status && slice_equal(buffer_slice(&check->output), output)) {
        return;
    }
    const struct slice previous = buffer_slice(&check->output);
    /* The servers may be ignoring a check that has got no response, and must stop at once. */
    const bool contact_changed = check->essential && primary_output_is_unanswered(output) !=
                                                         primary_output_is_unanswered(previous);
    const bool urgent =
        agent_check_follow_patroni(check, status, output) || first_reason || contact_changed;

    buffer_clear(&check->output);
    buffer_append_slice(&check->output, output);
    check->status = status;
    agent_check_kick_aliases(agent);
    if (same_status && !urgent && agent->check_update_interval_ms > 0) {
        /* Many checks produce different output on every run, for example a response time. To avoid
         * a catalog write per run, the agent sends output-only changes once per
         * check_update_interval_ms, plus or minus 50%, as Consul does. */
        if (!check->output_deferred && check->sync.state == AGENT_SYNC_DONE) {
            check->output_deferred = true;
            check->output_due_ms = now_ms + agent->check_update_interval_ms / 2 +
                                   agent_random(agent->check_update_interval_ms);
            agent_sync_kick(agent);
        }
        return;
    }
    check->output_deferred = false;
    agent_sync_note(agent, &check->sync, AGENT_SYNC_DIRTY);
    agent_sync_kick(agent);
}

void agent_check_update(struct agent_check *check, enum probe_status status, struct slice output)
{
    /* Checks start as critical, so also log the first failure. Otherwise a check that never passes
     * would never be logged. */
    if (status != check->status || (status == PROBE_CRITICAL && check->failures == 1)) {
        log_write(status == PROBE_CRITICAL ? LOG_WARN : LOG_INFO, "agent",
                  "Check is now %s: check=%s", probe_status_text(status), check->id);
    }
    agent_check_set(check, status, output);
}

static bool agent_check_hurries(const struct agent_check *check)
{
    return uv_now(check->agent->loop) < check->hurry_until_ms;
}

/* Returns true if the check takes `status` after `count` consecutive results of that kind. A
 * threshold only delays a change from an earlier result. */
static bool agent_check_takes(const struct agent_check *check, enum probe_status status,
                              uint64_t count, int64_t threshold)
{
    if (count >= agent_count(threshold)) {
        return true;
    }
    if (check->awaits_result) {
        return false; /* The catalog may have a result from before the restart. */
    }
    return !check->has_result || check->status == status;
}

/* Fails the check of a lock holder whose PostgreSQL is not ready. No threshold applies, because the
 * response is certain. The wait is often short, so the first repetitions are quick. */
static void agent_check_fail_unready(struct agent_check *check, struct slice output)
{
    struct buffer text = {0};

    if (check->status != PROBE_CRITICAL) {
        check->hurry_until_ms = uv_now(check->agent->loop) + AGENT_HURRY_MS_MAX;
    }
    check->successes = 0;
    check->failures++;
    buffer_append_text(&text, "The holder of the lock is not running as the leader yet. ");
    buffer_append_slice(&text, output);
    agent_check_update(check, PROBE_CRITICAL, text.failed ? output : buffer_slice(&text));
    buffer_deinit(&text);
}

/* Applies the result of one run. The status changes only after enough consecutive results of the
 * same kind (success_before_passing, failures_before_critical). */
static void agent_check_apply_result(struct agent_check *check, enum probe_status status,
                                     struct slice output)
{
    agent_declare_follow(check, status, output);
    /* No threshold applies, because such a response is no passing fault. */
    if (agent_sender_is_other(check, output)) {
        agent_sender_fail(check, output);
        return;
    }
    if (status == PROBE_PASSING && agent_primary_is_unready(check, output)) {
        agent_check_fail_unready(check, output);
        return;
    }
    if (agent_promotion_replaces(check) ||
        (status == PROBE_PASSING && agent_primary_is_early(check, output))) {
        return;
    }
    if (status != PROBE_PASSING && agent_check_hurries(check)) {
        /* The check is being repeated quickly because its Patroni member has a new role. Ignore the
         * failure, since the member may still be changing roles. */
        return;
    }
    check->hurry_until_ms = 0;
    if (status == PROBE_CRITICAL) {
        check->successes = 0;
        check->failures++;
        if (!agent_check_takes(check, status, check->failures,
                               check->spec.failures_before_critical)) {
            /* A failure must not improve the status, which may be critical in the catalog. */
            if (!check->awaits_result && check->spec.failures_before_warning > 0 &&
                check->failures >= agent_count(check->spec.failures_before_warning)) {
                agent_check_update(check, PROBE_WARNING, output);
                return;
            }
            log_write(LOG_WARN, "agent",
                      "Check failed but has not reached failure threshold: check=%s", check->id);
            return;
        }
    } else {
        check->failures = 0;
        check->successes++;
        if (!agent_check_takes(check, status, check->successes,
                               check->spec.success_before_passing)) {
            log_write(LOG_WARN, "agent",
                      "Check passed but has not reached success threshold: check=%s", check->id);
            return;
        }
    }
    agent_check_update(check, status, output);
}

/* Returns the delay until a regular run. On an agent with many checks, waking up for each one costs
 * more than a TCP check itself, so runs begin slightly early, at common times. */
static uint64_t agent_check_regular_ms(const struct agent_check *check)
{
    /* A thousand runs in a second then still stay below AGENT_STARTS_MAX. */
    enum { CROWDED_CHECKS = 100, GRID_MS = 25 };
    static_assert((int)GRID_MS < AGENT_CHECK_INTERVAL_MS_MIN, "the result is positive");
    const uint64_t interval_ms = agent_check_interval_ms(check);

    if (check->agent->check_count < CROWDED_CHECKS) {
        return interval_ms;
    }
    return interval_ms - (uv_now(check->agent->loop) + interval_ms) % GRID_MS;
}

/* Schedules the check's next run after a run has ended, normally one interval from now.
 * agent_resync() runs all checks at once, so after such a run the delay is random, which spreads
 * the checks out again. */
static void agent_check_ran(struct agent_check *check)
{
    const uint64_t interval_ms = agent_check_interval_ms(check);

    agent_check_schedule(check, agent_check_hurries(check) ? AGENT_HURRY_MS
                                : check->ran               ? agent_check_regular_ms(check)
                                                           : agent_random(interval_ms));
    /* The run may have ended long ago, while the agent was paused. */
    if (check->run_is_old) {
        check->run_is_old = false;
        agent_check_run_now(check);
    }
    if (!check->ran) {
        check->ran = true;
        agent_sync_kick(check->agent);
    }
}

/* --- probes --- */

static void agent_check_on_probed(void *context, enum probe_status status, struct slice output)
{
    struct agent_check *check = context;

    assert(check->magic == AGENT_CHECK_MAGIC);
    check->probe = NULL;
    agent_check_apply_result(check, status, output);
    agent_check_ran(check);
}

/* An HTTP check has reached an https:// URL, and the CA certificates are not loaded yet. They take
 * several MiB together with OpenSSL, so an agent with plain HTTP checks never loads them. */
static void agent_check_on_tls_needed(void *context)
{
    struct agent_check *check = context;

    assert(check->magic == AGENT_CHECK_MAGIC);
    check->probe = NULL;
    check->needs_tls = true;
    agent_check_schedule(check, 0);
}

static void agent_check_set_target(const struct agent_check *check, struct probe_spec *out)
{
    const struct agent_check_definition *spec = &check->spec;

    if (check->type == AGENT_CHECK_HTTP) {
        out->http = spec->http;
    } else if (check->type == AGENT_CHECK_TCP) {
        out->protocol = PROBE_TCP;
        out->address = spec->tcp;
        out->use_tls = spec->tcp_use_tls;
    } else if (check->type == AGENT_CHECK_UDP) {
        out->protocol = PROBE_UDP;
        out->address = spec->udp;
    } else if (check->type == AGENT_CHECK_GRPC) {
        out->protocol = PROBE_GRPC;
        out->address = spec->grpc;
        out->use_tls = spec->grpc_use_tls;
    } else {
        assert(check->type == AGENT_CHECK_H2PING);
        out->protocol = PROBE_H2PING;
        out->address = spec->h2ping;
        out->use_tls = spec->h2ping_use_tls;
    }
}

static struct slice agent_check_server_name(const struct agent_check *check)
{
    const char *own = check->agent->uses_own_tls ? check->agent->config->tls_server_name : NULL;

    return check->spec.tls_server_name.size > 0 || own == NULL ? check->spec.tls_server_name
                                                               : slice_from_text(own);
}

/* Sets check->schedule from the check's definition and the agent's settings. */
static void agent_check_describe(struct agent_check *check)
{
    const struct agent_check_definition *spec = &check->spec;
    /* Without verification, the certificate need not have the name. */
    const bool verifies =
        slice_starts_with(spec->http, SLICE_LITERAL("https:")) && !spec->tls_skip_verify;

    (void)check_schedule_format_named(spec->interval_ns, spec->timeout_ns,
                                      verifies ? agent_check_server_name(check) : SLICE_EMPTY,
                                      check->schedule);
}

struct probe_spec agent_check_probe_spec(const struct agent_check *check)
{
    const uint64_t timeout_ms = agent_ms_from_ns(check->spec.timeout_ns);
    struct probe_spec spec = {
        .method = check->spec.method,
        .body = check->spec.body,
        .header = check->spec.header,
        .timeout_ms = timeout_ms == 0 ? AGENT_CHECK_TIMEOUT_MS_DEFAULT : timeout_ms,
        .output_bytes_max = agent_check_output_bytes_max(check),
        .disable_redirects = check->spec.disable_redirects,
        .tls = agent_tls_current(check->agent),
        .tls_skip_verify = check->spec.tls_skip_verify,
        .tls_server_name = agent_check_server_name(check),
    };

    agent_check_set_target(check, &spec);
    return spec;
}

static void agent_check_probe(struct agent_check *check)
{
    struct probe_spec spec = agent_check_probe_spec(check);

    assert(check->probe == NULL);
    agent_check_describe(check); /* A reload can change the agent's server_name. */
    spec.on_tls_needed = check->needs_tls ? NULL : agent_check_on_tls_needed;
    if ((spec.use_tls || check->needs_tls) && !agent_tls_prepare(check->agent)) {
        agent_check_schedule(check, AGENT_TLS_MS);
        return;
    }
    check->probe = probe_start(check->agent->loop, &spec, agent_check_on_probed, check);
    if (check->probe == NULL) {
        agent_check_schedule(check, agent_check_interval_ms(check));
        agent_check_apply_result(check, PROBE_CRITICAL, SLICE_LITERAL("out of memory"));
    }
}

static void agent_check_on_report(void *context, enum probe_status status, struct slice output)
{
    struct agent_check *check = context;

    assert(check->magic == AGENT_CHECK_MAGIC);
    if (!check->script_ignored) {
        agent_check_apply_result(check, status, output);
    }
}

void agent_ignore_scripts(struct agent *agent)
{
    agent->ignores_scripts = true;
    for (size_t i = 0; i < agent->check_count; i++) {
        agent->checks[i]->script_ignored = true;
    }
}

static void agent_check_on_ended(void *context)
{
    struct agent_check *check = context;

    assert(check->magic == AGENT_CHECK_MAGIC);
    check->script = NULL;
    agent_check_ran(check);
}

static void agent_check_run(struct agent_check *check)
{
    const uint64_t timeout_ms = agent_ms_from_ns(check->spec.timeout_ns);
    const struct script_spec spec = {
        .args = check->spec.args,
        .timeout_ms = timeout_ms == 0 ? AGENT_SCRIPT_TIMEOUT_MS_DEFAULT : timeout_ms,
        .output_bytes_max = agent_check_output_bytes_max(check),
        .open_files = check->agent->open_files,
    };
    const struct script_handlers handlers = {
        .context = check, .report = agent_check_on_report, .ended = agent_check_on_ended};

    assert(check->script == NULL);
    /* A reload may have disabled scripts since the check was registered. The check is not removed,
     * because its service would then count as healthy. */
    if (!check->from_config && !check->agent->scripts.remote) {
        agent_check_schedule(check, agent_check_interval_ms(check));
        agent_check_apply_result(
            check, PROBE_CRITICAL,
            SLICE_LITERAL("The script was not run, because enable_script_checks is false"));
        return;
    }
    check->script_ignored = check->agent->ignores_scripts;
    check->script = script_start(check->agent->loop, &spec, &handlers);
    if (check->script == NULL) {
        agent_check_schedule(check, agent_check_interval_ms(check));
        agent_check_apply_result(check, PROBE_CRITICAL, SLICE_LITERAL("out of memory"));
    }
}

static void agent_check_follow(struct agent_check *check)
{
    agent_alias_evaluate(check);
    if (!agent_alias_is_local(check)) {
        agent_check_schedule(check, AGENT_ALIAS_MS);
    }
}

static void agent_check_expire(struct agent_check *check)
{
    struct buffer output = {0};

    buffer_append_text(&output, "TTL expired");
    if (check->reported && check->output.size > 0) {
        buffer_append_text(&output, " (last output before timeout follows): ");
        buffer_append_slice(&output, buffer_slice(&check->output));
    }
    log_write(LOG_WARN, "agent", "Check missed TTL, is now critical: check=%s", check->id);
    agent_check_set(check, PROBE_CRITICAL,
                    output.failed ? SLICE_LITERAL("TTL expired") : buffer_slice(&output));
    buffer_deinit(&output);
}

void agent_check_resume_ttl(struct agent_check *check, uint64_t remaining_ms)
{
    const uint64_t ttl_ms = agent_ms_from_ns(check->spec.ttl_ns);

    if (remaining_ms == 0) {
        agent_check_stop(check);
        agent_check_expire(check);
    } else if (remaining_ms <= ttl_ms) {
        agent_check_schedule(check, remaining_ms);
    } else {
        /* The TTL has been shortened, or the clock has been set back. */
        agent_check_schedule(check, ttl_ms);
    }
}

/* Returns true if the check may begin a run in this iteration of the event loop. Patroni's
 * have a second allowance. */
static bool agent_check_may_start(const struct agent_check *check)
{
    struct agent *agent = check->agent;
    const unsigned allowances = check->essential && !check->from_config ? 2 : 1;
    const bool reads_node = check->type == AGENT_CHECK_ALIAS && !check->alias_runs;

    if (reads_node && agent->alias_reads >= AGENT_ALIAS_READS_MAX) {
        return false;
    }
    if (agent->starts_ms != uv_now(agent->loop)) {
        agent->starts_ms = uv_now(agent->loop);
        agent->starts = 0;
    }
    if (agent->starts >= allowances * AGENT_STARTS_MAX) {
        return false;
    }
    agent->starts += reads_node ? AGENT_ALIAS_STARTS : 1;
    return true;
}

static void agent_check_on_due(uv_timer_t *timer)
{
    enum { STARTS_PER_MS = 8 }; /* about as many as an agent manages */
    struct agent_check *check = timer->data;

    assert(check->magic == AGENT_CHECK_MAGIC);
    if (check->type != AGENT_CHECK_TTL && !agent_check_may_start(check)) {
        /* If all waiting checks tried again at once, each iteration would visit all of them. */
        agent_check_schedule(check, 1 + agent_random(check->agent->check_count / STARTS_PER_MS));
        return;
    }
    switch (check->type) {
    case AGENT_CHECK_TTL:
        if (!deadline_extend(&check->deadline, timer, agent_check_on_due)) {
            agent_check_expire(check);
        }
        break;
    case AGENT_CHECK_HTTP:
    case AGENT_CHECK_TCP:
    case AGENT_CHECK_UDP:
    case AGENT_CHECK_GRPC:
    case AGENT_CHECK_H2PING:
        agent_check_probe(check);
        break;
    case AGENT_CHECK_SCRIPT:
        agent_check_run(check);
        break;
    case AGENT_CHECK_ALIAS:
        agent_check_follow(check);
        break;
    case AGENT_CHECK_NONE:
    case AGENT_CHECK_MAINTENANCE:
        break;
    }
}

void agent_check_start(struct agent_check *check)
{
    check->ran = true;
    agent_check_describe(check);
    if (check->type == AGENT_CHECK_TTL) {
        agent_check_schedule(check, agent_ms_from_ns(check->spec.ttl_ns));
    } else if (check->type == AGENT_CHECK_ALIAS) {
        assert(!check->alias_runs);
        check->alias_runs = agent_alias_is_local(check);
        check->agent->alias_count += check->alias_runs;
        agent_check_schedule(check, 0);
    } else if (agent_check_type_repeats(check->type)) {
        /* Start at a random point in the interval, so that checks registered together do not always
         * run at the same moment. */
        agent_check_schedule(check, agent_random(agent_check_interval_ms(check)));
    }
}

void agent_check_run_now(struct agent_check *check)
{
    agent_check_schedule(check, 0);
}

void agent_check_hurry(struct agent_check *check, uint64_t until_ms)
{
    if (!agent_check_type_repeats(check->type)) {
        return;
    }
    check->hurry_until_ms = until_ms;
    if (check->probe == NULL && check->script == NULL) {
        agent_check_run_now(check);
    }
}

void agent_check_stop(struct agent_check *check)
{
    check->hurry_until_ms = 0;
    check->run_is_old = false;
    (void)uv_timer_stop(&check->timer);
    if (check->probe != NULL) {
        probe_cancel(check->probe);
        check->probe = NULL;
    }
    if (check->script != NULL) {
        script_cancel(check->script);
        check->script = NULL;
    }
    agent_alias_forget(check);
    if (check->alias_runs) {
        check->alias_runs = false;
        check->agent->alias_count--;
    }
    check->successes = 0;
    check->failures = 0;
}

/* --- deregistering services that stay critical --- */

static bool agent_check_overdue(const struct agent_check *check, uint64_t now_ms)
{
    uint64_t limit_ms = agent_ms_from_ns(check->spec.deregister_ns);

    if (limit_ms == 0 || check->deleted || check->critical_since_ms == 0) {
        return false;
    }
    limit_ms = limit_ms < AGENT_DEREGISTER_MS_MIN ? AGENT_DEREGISTER_MS_MIN : limit_ms;
    return duration_since_ms(check->critical_since_ms, now_ms) > limit_ms;
}

static const struct agent_check *
agent_find_overdue(const struct agent *agent, const struct agent_service *service, uint64_t now_ms)
{
    const struct agent_checks checks = agent_checks_of(agent, service->record.id);

    for (size_t i = 0; i < checks.count; i++) {
        if (agent_check_overdue(checks.items[i], now_ms)) {
            return checks.items[i];
        }
    }
    return NULL;
}

void agent_reap(struct agent *agent)
{
    const uint64_t now_ms = uv_now(agent->loop);

    /* Do not deregister the service of a Patroni member that is still running, that is, whose
     * member key is locked. Patroni would not register the service again, although the member may
     * later become the leader. Restart the time for which the check counts as critical, so that the
     * service also survives a short gap in which the member key is missing. */
    for (size_t k = 0; k < agent->check_count; k++) {
        struct agent_check *check = agent->checks[k];

        if (check->critical_since_ms != 0 && agent_primary_keeps(agent, check->spec.service_id)) {
            check->critical_since_ms = now_ms;
        }
    }
    for (size_t i = 0; i < agent->service_count; i++) {
        struct agent_service *service = agent->services[i];
        const struct agent_check *check =
            service->deleted ? NULL : agent_find_overdue(agent, service, now_ms);

        if (check != NULL) {
            log_write(LOG_INFO, "agent",
                      "Deregistered service because its check was critical for longer than "
                      "deregister_critical_service_after: service=%s check=%s",
                      service->id, check->id);
            agent_service_remove(agent, service);
        }
    }
}
