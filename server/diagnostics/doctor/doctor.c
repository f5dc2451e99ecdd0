/* Repeats the checks in rounds, and decides which findings have lasted long enough. */

#include <stdlib.h>

#include "server/base/duration.h"
#include "server/base/handle.h"
#include "server/base/json.h"
#include "server/base/wall.h"
#include "server/config/config.h"
#include "server/consensus/consensus.h"
#include "server/diagnostics/doctor/doctor_internal.h"
#include "server/state/primary/claim.h"

enum {
    STEP_MS = 1, /* The event loop serves other work between two steps. */
    HOSTS_STEP_MS = 20,
    ROUND_PAUSE_MS = 1000,
    /* After a round, the next one waits for a time that grows with the work done. That limits the
     * load that a client can cause by asking again and again. */
    PAUSE_MS_PER_HOST = 40,
    PAUSE_MS_PER_CLUSTER = 2,
    PAUSE_MS_MAX = 5000,
    /* A finding of the previous run need not last again if that run is younger than this. */
    MEMORY_MS = 10 * 60 * 1000,
};

enum phase {
    PHASE_IDLE,
    PHASE_PAUSE,
    PHASE_PATRONI,
    PHASE_NAMES,
    PHASE_ALIASES,
    PHASE_CHECKS,
    PHASE_HOSTS
};

struct result {
    struct doctor_findings findings;
    uint64_t settle_ms;
    size_t host_count, cluster_count;
    char *tokens;     /* doctor_round.tokens as JSON text, or NULL */
    char *files;      /* from doctor_files_dump, or NULL */
    uint64_t time_ms; /* Unix time */
};

struct doctor {
    struct doctor_options options;
    uv_timer_t timer;
    TAILQ_HEAD(, doctor_waiter) waiters;
    size_t waiter_count;
    uint64_t next_ms; /* the earliest start of the next round */

    /* The current run. */
    enum phase phase;
    struct doctor_round round;
    uint64_t round_ms; /* when the round began */
    /* A full round asks all hosts, and only its findings may wait to be confirmed. The first round
     * is full. So is the first one in which this server is current. */
    bool full, was_current;
    uint64_t full_ms;               /* when the last full round began */
    struct doctor_findings pending; /* findings that have not lasted long enough yet */
    struct result running;

    struct result last;
    uint64_t last_ms; /* when the last run finished; 0 if there was none */
};

static void doctor_on_timer(uv_timer_t *timer);

static void doctor_schedule(struct doctor *doctor, uint64_t after_ms)
{
    (void)uv_timer_start(&doctor->timer, doctor_on_timer, after_ms, 0); /* The handle is open. */
}

void doctor_store_failed(struct doctor_round *round, int rc)
{
    /* Even one error counts, because a later round cannot confirm a finding that this one lacks. */
    doctor_add(&round->findings, DOCTOR_INCOMPLETE, (struct doctor_subject){.confirmed = true},
               "%s", store_strerror(rc));
}

void doctor_read_begin(const struct doctor_round *round, struct store_txn *txn)
{
    store_read_begin(consensus_store(round->options->consensus), txn);
}

bool doctor_read_end(struct doctor_round *round, struct store_txn *txn)
{
    const int rc = store_read_end(txn);

    if (rc != STORE_OK) {
        doctor_store_failed(round, rc);
    }
    return rc == STORE_OK;
}

/* --- one round --- */

static void round_deinit(struct doctor_round *round)
{
    doctor_hosts_deinit(round);
    doctor_rest_api_deinit(round);
    doctor_findings_deinit(&round->findings);
    patroni_scan_deinit(&round->scan);
    buffer_deinit(&round->clusters);
    buffer_deinit(&round->aliases.next);
    buffer_deinit(&round->next_check);
    json_decref(round->switching);
    json_decref(round->names);
    json_decref(round->tokens);
    *round = (struct doctor_round){0};
}

static void round_begin(struct doctor *doctor)
{
    struct doctor_round *round = &doctor->round;
    struct consensus *consensus = doctor->options.consensus;
    struct store_txn txn;

    *round = (struct doctor_round){.options = &doctor->options,
                                   .current = consensus_fitness(consensus) == CONSENSUS_FIT,
                                   .tokens = json_object(),
                                   .names = json_object()};
    TAILQ_INIT(&round->apis);
    doctor->round_ms = uv_now(doctor->options.loop);
    doctor->full = doctor->phase == PHASE_IDLE || (round->current && !doctor->was_current);
    doctor->was_current = doctor->was_current || round->current;
    doctor_read_begin(round, &txn);
    doctor_check_servers(&doctor->options, &txn, &round->findings);
    if (claim_table_is_full(&txn)) {
        doctor_add(&round->findings, DOCTOR_INCOMPLETE, (struct doctor_subject){.confirmed = true},
                   "the servers cannot keep track of so many clusters, and may have missed some");
    }
    doctor_read_end(round, &txn);
    if (!round->current) {
        doctor_add(&round->findings, DOCTOR_INCOMPLETE, (struct doctor_subject){0},
                   "%s has no current data, so Patroni, tokens and DNS were not checked",
                   doctor->options.config->node_name);
    }
    doctor->phase = PHASE_PATRONI;
}

/* Does one step, and returns true when all aliases are checked. */
static bool round_check_aliases(struct doctor_round *round)
{
    struct store_txn txn;

    doctor_read_begin(round, &txn);
    doctor_aliases_step(&round->aliases, round->options->config, &txn, &round->findings);
    doctor_read_end(round, &txn);
    return round->aliases.done;
}

static void round_ask_hosts(struct doctor *doctor)
{
    json_t *only = doctor->full ? NULL : json_object();
    const char *id;
    json_t *finding;

    json_object_foreach(doctor->pending.map, id, finding)
    {
        if (doctor_reporter(finding) != NULL) {
            (void)json_object_set_nocheck(only, doctor_reporter(finding), json_null());
        }
    }
    doctor_hosts_begin(&doctor->round, only);
    json_decref(only);
}

/* Does one step, and returns true when nobody remains to be asked or waited for. An open REST API
 * need not last to be reported, so only a full round looks for one. */
static bool round_await_responses(struct doctor *doctor)
{
    const bool apis_done = !doctor->full || doctor_rest_api_step(&doctor->round);

    return doctor_hosts_step(&doctor->round) && apis_done;
}

/* Returns for how long a finding must last in this run. */
static uint64_t finding_settle_ms(const struct doctor *doctor, const char *id,
                                  const json_t *finding)
{
    const uint64_t usual_ms = doctor_settle_ms(finding, doctor->round.switching);
    const uint64_t settle_ms =
        usual_ms < doctor->running.settle_ms ? usual_ms : doctor->running.settle_ms;
    const bool known = doctor_age_ms(doctor, settle_ms) < MEMORY_MS &&
                       json_object_get(doctor->last.findings.map, id) != NULL;

    return known ? 0 : settle_ms;
}

/* Confirms the findings of the round that have lasted, and drops the pending ones that it lacks. */
static void round_conclude(struct doctor *doctor)
{
    struct doctor_round *round = &doctor->round;
    struct doctor_findings pending = {0};
    const uint64_t now_ms = uv_now(doctor->options.loop);
    const char *id;
    json_t *finding;

    if (doctor->full) {
        doctor_hosts_compare(round);
        doctor->full_ms = doctor->round_ms;
        free(doctor->running.tokens);
        doctor->running.tokens = json_dumps(round->tokens, JSON_COMPACT);
        free(doctor->running.files);
        doctor->running.files = doctor_files_dump(round);
        doctor->running.host_count = round->report_count;
        doctor->running.cluster_count = round->cluster_count;
    }
    json_object_foreach(round->findings.map, id, finding)
    {
        const uint64_t settle_ms = finding_settle_ms(doctor, id, finding);
        const bool continues = doctor->full || json_object_get(doctor->pending.map, id) != NULL;

        if (settle_ms == 0 ||
            (continues && duration_since_ms(doctor->full_ms, doctor->round_ms) >= settle_ms)) {
            doctor_keep(&doctor->running.findings, id, finding);
        } else if (continues) {
            doctor_keep(&pending, id, finding);
        }
    }
    doctor->running.findings.overflowed |= round->findings.overflowed || pending.overflowed;
    doctor->running.findings.no_quorum = round->findings.no_quorum;
    doctor_findings_deinit(&doctor->pending);
    doctor->pending = pending;
    const uint64_t pause_ms =
        PAUSE_MS_PER_HOST * (round->host_count + 1) + PAUSE_MS_PER_CLUSTER * round->cluster_count;

    doctor->next_ms = now_ms + (pause_ms < PAUSE_MS_MAX ? pause_ms : PAUSE_MS_MAX);
    round_deinit(round);
}

/* --- a run of doctor --- */

static void doctor_begin(struct doctor *doctor)
{
    struct doctor_waiter *waiter;

    doctor->running.settle_ms = TAILQ_FIRST(&doctor->waiters)->settle_ms;
    TAILQ_FOREACH(waiter, &doctor->waiters, entry)
    {
        waiter->served = waiter->settle_ms == doctor->running.settle_ms;
    }
    doctor->was_current = false;
    round_begin(doctor);
}

static struct doctor_waiter *doctor_first_served(const struct doctor *doctor)
{
    struct doctor_waiter *waiter = TAILQ_FIRST(&doctor->waiters);

    while (waiter != NULL && !waiter->served) {
        waiter = TAILQ_NEXT(waiter, entry);
    }
    return waiter;
}

static void doctor_abandon(struct doctor *doctor)
{
    round_deinit(&doctor->round);
    doctor_findings_deinit(&doctor->pending);
    doctor_findings_deinit(&doctor->running.findings);
    doctor->phase = PHASE_IDLE;
}

static void doctor_finish(struct doctor *doctor)
{
    struct doctor_waiter *waiter;

    doctor_findings_deinit(&doctor->last.findings);
    free(doctor->last.tokens);
    free(doctor->last.files);
    doctor->last = doctor->running;
    doctor->last.time_ms = wall_now_ms();
    doctor->last_ms = uv_now(doctor->options.loop);
    doctor->running = (struct result){0};
    doctor_abandon(doctor);
    /* A callback may add or cancel requests. */
    while ((waiter = doctor_first_served(doctor)) != NULL) {
        doctor_cancel(doctor, waiter);
        waiter->done(waiter, true);
    }
}

/* Does the next step, and returns the milliseconds until the following one. */
static uint64_t doctor_step(struct doctor *doctor)
{
    struct doctor_round *round = &doctor->round;
    const uint64_t now_ms = uv_now(doctor->options.loop);

    switch (doctor->phase) {
    case PHASE_IDLE:
    case PHASE_PAUSE:
        if (now_ms < doctor->next_ms) {
            return duration_until_ms(doctor->next_ms, now_ms);
        }
        if (doctor->phase == PHASE_IDLE) {
            doctor_begin(doctor);
        } else {
            round_begin(doctor);
        }
        break;
    case PHASE_PATRONI:
        if (!round->current || doctor_patroni_step(round)) {
            doctor->phase = PHASE_NAMES;
        }
        break;
    case PHASE_NAMES:
        if (doctor_names_step(round)) {
            doctor->phase = PHASE_ALIASES;
        }
        break;
    case PHASE_ALIASES:
        if (!round->current || round_check_aliases(round)) {
            doctor->phase = PHASE_CHECKS;
        }
        break;
    case PHASE_CHECKS:
        if (!round->current || doctor_checks_step(round)) {
            round_ask_hosts(doctor);
            doctor->phase = PHASE_HOSTS;
        }
        break;
    case PHASE_HOSTS:
        if (!round_await_responses(doctor)) {
            return HOSTS_STEP_MS;
        }
        round_conclude(doctor);
        if (json_object_size(doctor->pending.map) > 0) {
            doctor->phase = PHASE_PAUSE;
            if (!doctor->full || doctor->running.settle_ms < DOCTOR_BRIEF_MS) {
                return ROUND_PAUSE_MS;
            }
            /* An earlier round could confirm nothing, and a slow host would delay the next one. */
            return duration_until_ms(doctor->full_ms + DOCTOR_BRIEF_MS, now_ms);
        }
        doctor_finish(doctor);
        break;
    }
    return STEP_MS;
}

static void doctor_on_timer(uv_timer_t *timer)
{
    struct doctor *doctor = timer->data;

    /* A round is completed even if nobody waits for it, so that its pause applies. */
    if (doctor->phase == PHASE_PAUSE && doctor_first_served(doctor) == NULL) {
        doctor_abandon(doctor);
    }
    if (doctor->phase != PHASE_IDLE || !TAILQ_EMPTY(&doctor->waiters)) {
        doctor_schedule(doctor, doctor_step(doctor));
    }
}

/* --- requests --- */

bool doctor_wait(struct doctor *doctor, struct doctor_waiter *waiter)
{
    struct doctor_waiter *first_host = TAILQ_FIRST(&doctor->waiters);

    if (doctor->waiter_count == DOCTOR_WAITERS_MAX ||
        (waiter->from_host && doctor->waiter_count >= DOCTOR_HOST_WAITERS_MAX)) {
        return false;
    }
    while (first_host != NULL && !first_host->from_host) {
        first_host = TAILQ_NEXT(first_host, entry);
    }
    waiter->served = false;
    /* Each value of settle_ms needs its own run, so a host could delay an operator by minutes. */
    if (!waiter->from_host && first_host != NULL) {
        TAILQ_INSERT_BEFORE(first_host, waiter, entry);
    } else {
        TAILQ_INSERT_TAIL(&doctor->waiters, waiter, entry);
    }
    doctor->waiter_count++;
    if (doctor->phase == PHASE_IDLE) {
        doctor_schedule(doctor, 0);
    }
    return true;
}

void doctor_cancel(struct doctor *doctor, struct doctor_waiter *waiter)
{
    TAILQ_REMOVE(&doctor->waiters, waiter, entry);
    doctor->waiter_count--;
}

uint64_t doctor_age_ms(const struct doctor *doctor, uint64_t settle_ms)
{
    return doctor->last_ms == 0 || doctor->last.settle_ms < settle_ms
               ? UINT64_MAX
               : duration_since_ms(doctor->last_ms, uv_now(doctor->options.loop));
}

static void put_result(const struct doctor *doctor, const struct result *result,
                       const struct caller *caller, struct buffer *out)
{
    char time[WALL_TEXT_BYTES];

    json_open(out, '{');
    json_member_text(out, "Server", doctor->options.config->node_name);
    json_member_text(out, "Time", wall_format(result->time_ms, time));
    json_member_u64(out, "Hosts", result->host_count);
    json_member_u64(out, "Clusters", result->cluster_count);
    if (result->tokens != NULL && !caller->unrestricted &&
        caller_may(caller, RESOURCE_ACL, SLICE_EMPTY, ACCESS_READ)) {
        json_member_json(out, "Tokens", result->tokens);
    }
    /* Whoever also has the gossip key could test guesses of a password against these digests. */
    if (result->files != NULL && !caller->unrestricted &&
        caller_may(caller, RESOURCE_ACL, SLICE_EMPTY, ACCESS_WRITE)) {
        json_member_json(out, "Files", result->files);
    }
    doctor_put_findings(&result->findings, caller, out);
    buffer_append_char(out, '}');
}

void doctor_put_result(const struct doctor *doctor, const struct caller *caller, struct buffer *out)
{
    put_result(doctor, &doctor->last, caller, out);
}

void doctor_put_quick(const struct doctor *doctor, struct store_txn *txn,
                      const struct caller *caller, struct buffer *out)
{
    struct result result = {.time_ms = wall_now_ms()};

    doctor_check_servers(&doctor->options, txn, &result.findings);
    doctor_check_certificates(&doctor->options, &result.findings);
    put_result(doctor, &result, caller, out);
    doctor_findings_deinit(&result.findings);
}

bool doctor_check_token(struct doctor *doctor, const struct uuid *ticket, enum acl_use use,
                        const struct caller *caller, struct buffer *out)
{
    return doctor_hosts_check_token(&doctor->round, ticket, use, caller, out);
}

bool doctor_take_report(struct doctor *doctor, const struct uuid *ticket, struct slice report)
{
    return doctor_hosts_take_report(&doctor->round, ticket, report);
}

/* --- life cycle --- */

struct doctor *doctor_new(const struct doctor_options *options)
{
    struct doctor *doctor = calloc(1, sizeof(*doctor));

    if (doctor != NULL) {
        doctor->options = *options;
        TAILQ_INIT(&doctor->waiters);
        (void)uv_timer_init(options->loop, &doctor->timer); /* Cannot fail. */
        doctor->timer.data = doctor;
    }
    return doctor;
}

void doctor_free(struct doctor *doctor)
{
    struct doctor_waiter *waiter;

    if (doctor == NULL) {
        return;
    }
    doctor_abandon(doctor);
    doctor_findings_deinit(&doctor->last.findings);
    free(doctor->last.tokens);
    free(doctor->running.tokens);
    free(doctor->last.files);
    free(doctor->running.files);
    while ((waiter = TAILQ_FIRST(&doctor->waiters)) != NULL) {
        doctor_cancel(doctor, waiter);
        waiter->done(waiter, false);
    }
    uv_close((uv_handle_t *)&doctor->timer, handle_free_data);
}
