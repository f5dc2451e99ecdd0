/* Runs the rounds of an audit, and decides which findings have lasted long enough. */

#include <stdlib.h>

#include "server/base/duration.h"
#include "server/base/handle.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/config/config.h"
#include "server/diagnostics/audit/audit_internal.h"
#include "server/replica/replica.h"

enum {
    STEP_MS = 1, /* The event loop serves other work between two steps. */
    HOSTS_STEP_MS = 20,
    ROUND_PAUSE_MS = 1000,
    /* After a round, the next one waits for a time that grows with the work done. That limits the
     * load that a client can cause by asking again and again. */
    PAUSE_MS_PER_HOST = 40,
    PAUSE_MS_PER_CLUSTER = 2,
    PAUSE_MS_MAX = 5000,
    /* A finding of the previous audit need not last again if that audit is younger than this. */
    MEMORY_MS = 10 * 60 * 1000,
};

enum phase { PHASE_IDLE, PHASE_PAUSE, PHASE_PATRONI, PHASE_NAMES, PHASE_CHECKS, PHASE_HOSTS };

struct result {
    struct audit_findings findings;
    uint64_t settle_ms;
    size_t host_count, cluster_count;
    char *tokens;     /* audit_round.tokens as JSON text, or NULL */
    uint64_t time_ms; /* Unix time */
};

struct audit {
    struct audit_options options;
    uv_timer_t timer;
    TAILQ_HEAD(, audit_waiter) waiters;
    size_t waiter_count;
    uint64_t next_ms; /* the earliest start of the next round */

    /* The running audit. */
    enum phase phase;
    struct audit_round round;
    uint64_t round_ms; /* when the round began */
    /* A full round asks all hosts, and only its findings may wait to be confirmed. The first round
     * is full. So is the first one in which this server is current. */
    bool full, was_current;
    uint64_t full_ms;              /* when the last full round began */
    struct audit_findings pending; /* findings that have not lasted long enough yet */
    struct result running;

    struct result last;
    uint64_t last_ms; /* when the last audit finished; 0 if there was none */
};

static void audit_on_timer(uv_timer_t *timer);

static void audit_schedule(struct audit *audit, uint64_t after_ms)
{
    (void)uv_timer_start(&audit->timer, audit_on_timer, after_ms, 0); /* The handle is open. */
}

bool audit_store_failed(struct audit_round *round, int rc)
{
    audit_add(&round->findings, AUDIT_INCOMPLETE, (struct audit_subject){0}, "%s",
              store_strerror(rc));
    return true;
}

/* --- one round --- */

static void round_deinit(struct audit_round *round)
{
    audit_hosts_deinit(round);
    audit_findings_deinit(&round->findings);
    patroni_scan_deinit(&round->scan);
    buffer_deinit(&round->clusters);
    buffer_deinit(&round->next_check);
    json_decref(round->roles);
    json_decref(round->switching);
    json_decref(round->names);
    json_decref(round->tokens);
    *round = (struct audit_round){0};
}

static void round_begin(struct audit *audit)
{
    struct audit_round *round = &audit->round;
    struct replica *replica = audit->options.replica;

    *round = (struct audit_round){.options = &audit->options,
                                  .current = replica_fitness(replica) == REPLICA_FIT,
                                  .roles = json_object(),
                                  .tokens = json_object(),
                                  .names = json_object()};
    audit->round_ms = uv_now(audit->options.loop);
    audit->full = audit->phase == PHASE_IDLE || (round->current && !audit->was_current);
    audit->was_current = audit->was_current || round->current;
    audit_check_servers(&audit->options, &round->findings);
    if (!round->current) {
        audit_add(&round->findings, AUDIT_INCOMPLETE, (struct audit_subject){0},
                  "%s has no current data, so Patroni, tokens and DNS were not checked",
                  audit->options.config->node_name);
    }
    audit->phase = PHASE_PATRONI;
}

static void round_ask_hosts(struct audit *audit)
{
    json_t *only = audit->full ? NULL : json_object();
    const char *id;
    json_t *finding;

    json_object_foreach(audit->pending.map, id, finding)
    {
        if (audit_reporter(finding) != NULL) {
            (void)json_object_set_nocheck(only, audit_reporter(finding), json_null());
        }
    }
    audit_hosts_begin(&audit->round, only);
    json_decref(only);
}

/* Returns for how long a finding must last in this audit. */
static uint64_t finding_settle_ms(const struct audit *audit, const char *id, const json_t *finding)
{
    const uint64_t usual_ms = audit_settle_ms(finding, audit->round.switching);
    const uint64_t settle_ms =
        usual_ms < audit->running.settle_ms ? usual_ms : audit->running.settle_ms;
    const bool known = audit_age_ms(audit, settle_ms) < MEMORY_MS &&
                       json_object_get(audit->last.findings.map, id) != NULL;

    return known ? 0 : settle_ms;
}

/* Confirms the findings of the round that have lasted, and drops the pending ones that it lacks. */
static void round_conclude(struct audit *audit)
{
    struct audit_round *round = &audit->round;
    struct audit_findings pending = {0};
    const uint64_t now_ms = uv_now(audit->options.loop);
    const char *id;
    json_t *finding;

    if (audit->full) {
        audit_hosts_compare(round);
        audit->full_ms = audit->round_ms;
        free(audit->running.tokens);
        audit->running.tokens = json_dumps(round->tokens, JSON_COMPACT);
        audit->running.host_count = round->report_count;
        audit->running.cluster_count = round->cluster_count;
    }
    json_object_foreach(round->findings.map, id, finding)
    {
        const uint64_t settle_ms = finding_settle_ms(audit, id, finding);
        const bool continues = audit->full || json_object_get(audit->pending.map, id) != NULL;

        if (settle_ms == 0 ||
            (continues && duration_since_ms(audit->full_ms, audit->round_ms) >= settle_ms)) {
            audit_keep(&audit->running.findings, id, finding);
        } else if (continues) {
            audit_keep(&pending, id, finding);
        }
    }
    audit->running.findings.overflowed |= round->findings.overflowed || pending.overflowed;
    audit_findings_deinit(&audit->pending);
    audit->pending = pending;
    const uint64_t pause_ms =
        PAUSE_MS_PER_HOST * (round->host_count + 1) + PAUSE_MS_PER_CLUSTER * round->cluster_count;

    audit->next_ms = now_ms + (pause_ms < PAUSE_MS_MAX ? pause_ms : PAUSE_MS_MAX);
    round_deinit(round);
}

/* --- the audit --- */

static void audit_begin(struct audit *audit)
{
    struct audit_waiter *waiter;

    audit->running.settle_ms = TAILQ_FIRST(&audit->waiters)->settle_ms;
    TAILQ_FOREACH(waiter, &audit->waiters, entry)
    {
        waiter->served = waiter->settle_ms == audit->running.settle_ms;
    }
    audit->was_current = false;
    round_begin(audit);
}

static struct audit_waiter *audit_first_served(const struct audit *audit)
{
    struct audit_waiter *waiter = TAILQ_FIRST(&audit->waiters);

    while (waiter != NULL && !waiter->served) {
        waiter = TAILQ_NEXT(waiter, entry);
    }
    return waiter;
}

static void audit_abandon(struct audit *audit)
{
    round_deinit(&audit->round);
    audit_findings_deinit(&audit->pending);
    audit_findings_deinit(&audit->running.findings);
    audit->phase = PHASE_IDLE;
}

static void audit_finish(struct audit *audit)
{
    struct audit_waiter *waiter;

    audit_findings_deinit(&audit->last.findings);
    free(audit->last.tokens);
    audit->last = audit->running;
    audit->last.time_ms = wall_now_ms();
    audit->last_ms = uv_now(audit->options.loop);
    audit->running = (struct result){0};
    audit_abandon(audit);
    /* A callback may add or cancel requests. */
    while ((waiter = audit_first_served(audit)) != NULL) {
        audit_cancel(audit, waiter);
        waiter->done(waiter, true);
    }
}

/* Does the next step, and returns the milliseconds until the following one. */
static uint64_t audit_step(struct audit *audit)
{
    struct audit_round *round = &audit->round;
    const uint64_t now_ms = uv_now(audit->options.loop);

    switch (audit->phase) {
    case PHASE_IDLE:
    case PHASE_PAUSE:
        if (now_ms < audit->next_ms) {
            return duration_until_ms(audit->next_ms, now_ms);
        }
        if (audit->phase == PHASE_IDLE) {
            audit_begin(audit);
        } else {
            round_begin(audit);
        }
        break;
    case PHASE_PATRONI:
        if (!round->current || audit_patroni_step(round)) {
            audit->phase = PHASE_NAMES;
        }
        break;
    case PHASE_NAMES:
        if (audit_names_step(round)) {
            audit->phase = PHASE_CHECKS;
        }
        break;
    case PHASE_CHECKS:
        if (!round->current || audit_checks_step(round)) {
            round_ask_hosts(audit);
            audit->phase = PHASE_HOSTS;
        }
        break;
    case PHASE_HOSTS:
        if (!audit_hosts_step(round)) {
            return HOSTS_STEP_MS;
        }
        round_conclude(audit);
        if (json_object_size(audit->pending.map) > 0) {
            audit->phase = PHASE_PAUSE;
            if (!audit->full || audit->running.settle_ms < AUDIT_BRIEF_MS) {
                return ROUND_PAUSE_MS;
            }
            /* An earlier round could confirm nothing, and a slow host would delay the next one. */
            return duration_until_ms(audit->full_ms + AUDIT_BRIEF_MS, now_ms);
        }
        audit_finish(audit);
        break;
    }
    return STEP_MS;
}

static void audit_on_timer(uv_timer_t *timer)
{
    struct audit *audit = timer->data;

    /* A round is completed even if nobody waits for it, so that its pause applies. */
    if (audit->phase == PHASE_PAUSE && audit_first_served(audit) == NULL) {
        audit_abandon(audit);
    }
    if (audit->phase != PHASE_IDLE || !TAILQ_EMPTY(&audit->waiters)) {
        audit_schedule(audit, audit_step(audit));
    }
}

/* --- requests --- */

bool audit_wait(struct audit *audit, struct audit_waiter *waiter)
{
    struct audit_waiter *first_host = TAILQ_FIRST(&audit->waiters);

    if (audit->waiter_count == AUDIT_WAITERS_MAX ||
        (waiter->from_host && audit->waiter_count >= AUDIT_HOST_WAITERS_MAX)) {
        return false;
    }
    while (first_host != NULL && !first_host->from_host) {
        first_host = TAILQ_NEXT(first_host, entry);
    }
    waiter->served = false;
    /* Each value of settle_ms needs its own audit, so a host could delay an operator by minutes. */
    if (!waiter->from_host && first_host != NULL) {
        TAILQ_INSERT_BEFORE(first_host, waiter, entry);
    } else {
        TAILQ_INSERT_TAIL(&audit->waiters, waiter, entry);
    }
    audit->waiter_count++;
    if (audit->phase == PHASE_IDLE) {
        audit_schedule(audit, 0);
    }
    return true;
}

void audit_cancel(struct audit *audit, struct audit_waiter *waiter)
{
    TAILQ_REMOVE(&audit->waiters, waiter, entry);
    audit->waiter_count--;
}

uint64_t audit_age_ms(const struct audit *audit, uint64_t settle_ms)
{
    return audit->last_ms == 0 || audit->last.settle_ms < settle_ms
               ? UINT64_MAX
               : duration_since_ms(audit->last_ms, uv_now(audit->options.loop));
}

static void put_result(const struct audit *audit, const struct result *result,
                       const struct caller *caller, struct buffer *out)
{
    char time[WALL_TEXT_BYTES];

    json_open(out, '{');
    json_member_text(out, "Server", audit->options.config->node_name);
    json_member_text(out, "Time", wall_format(result->time_ms, time));
    json_member_u64(out, "Hosts", result->host_count);
    json_member_u64(out, "Clusters", result->cluster_count);
    if (result->tokens != NULL && !caller->unrestricted &&
        caller_may(caller, RESOURCE_ACL, SLICE_EMPTY, ACCESS_READ)) {
        json_member_json(out, "Tokens", result->tokens);
    }
    audit_put_findings(&result->findings, caller, out);
    buffer_append_char(out, '}');
}

void audit_put_result(const struct audit *audit, const struct caller *caller, struct buffer *out)
{
    put_result(audit, &audit->last, caller, out);
}

void audit_put_quick(const struct audit *audit, const struct caller *caller, struct buffer *out)
{
    struct result result = {.time_ms = wall_now_ms()};

    audit_check_servers(&audit->options, &result.findings);
    put_result(audit, &result, caller, out);
    audit_findings_deinit(&result.findings);
}

bool audit_check_token(struct audit *audit, const struct uuid *ticket, enum acl_use use,
                       const struct caller *caller, struct buffer *out)
{
    return audit_hosts_check_token(&audit->round, ticket, use, caller, out);
}

bool audit_take_report(struct audit *audit, const struct uuid *ticket, struct slice report)
{
    return audit_hosts_take_report(&audit->round, ticket, report);
}

/* --- life cycle --- */

struct audit *audit_new(const struct audit_options *options)
{
    struct audit *audit = calloc(1, sizeof(*audit));

    if (audit != NULL) {
        audit->options = *options;
        TAILQ_INIT(&audit->waiters);
        (void)uv_timer_init(options->loop, &audit->timer); /* Cannot fail. */
        audit->timer.data = audit;
    }
    return audit;
}

void audit_free(struct audit *audit)
{
    struct audit_waiter *waiter;

    if (audit == NULL) {
        return;
    }
    audit_abandon(audit);
    audit_findings_deinit(&audit->last.findings);
    free(audit->last.tokens);
    free(audit->running.tokens);
    while ((waiter = TAILQ_FIRST(&audit->waiters)) != NULL) {
        audit_cancel(audit, waiter);
        waiter->done(waiter, false);
    }
    uv_close((uv_handle_t *)&audit->timer, handle_free_data);
}
