/* Compares all local records with the catalog, and marks those that agent_sync.c must send. */

#include <assert.h>
#include <stdlib.h>

#include "kv/catalog/catalog_fields.h"
#include "kv/catalog/primary.h"
#include "server/agent/agent_internal.h"

/* The next three functions compare a local record with the catalog's record of the same key. Each
 * first copies the fields that it ignores, so that any new field is compared. */

static bool agent_node_equal(const struct catalog_node *local, const struct catalog_node *theirs)
{
    struct catalog_node other = *theirs;

    other.locality = local->locality; /* Only the catalog API sets it. */
    return catalog_record_equal(&catalog_node_schema, local, &other);
}

static bool agent_service_equal(const struct catalog_service *local,
                                const struct catalog_service *theirs)
{
    struct catalog_service other = *theirs;

    other.node = local->node;
    return catalog_record_equal(&catalog_service_schema, local, &other);
}

static bool agent_check_equal(const struct catalog_check *local, const struct catalog_check *theirs,
                              bool with_output)
{
    struct catalog_check other = *theirs;

    other.node = local->node;
    /* Of the schedule, only the server name matters, because other agents use it. */
    if (slice_equal(check_schedule_server_name(theirs->definition),
                    check_schedule_server_name(local->definition))) {
        other.definition = local->definition;
    }
    /* The catalog fills in the service's name and tags. */
    other.service_name = local->service_name;
    other.service_tags = local->service_tags;
    if (!with_output) {
        other.output = local->output;
    }
    return catalog_record_equal(&catalog_check_schema, local, &other);
}

/* --- the full comparison --- */

struct agent_fetch {
    struct agent *agent; /* NULL once the agent has been freed */
    const char *failure; /* why the comparison must be repeated, or NULL */
};

/* Returns true if the comparison with the catalog must skip a record, because a write of that
 * record overlapped with the catalog read, which may therefore show an old version. Another
 * comparison follows when the writes have ended. */
static bool agent_compare_skips(struct agent *agent, const struct agent_sync *sync)
{
    const bool skips = sync->in_flight || sync->written;

    agent->compare_skipped = agent->compare_skipped || skips;
    return skips;
}

static void agent_compare_count_repair(struct agent *agent)
{
    agent->repairs += !agent->compare_repaired;
    agent->compare_repaired = true;
}

uint64_t agent_repairs(const struct agent *agent)
{
    return agent->repairs;
}

static void agent_compare_result(struct agent *agent, struct agent_sync *sync, bool equal)
{
    /* A failed write of an older version may still commit, so a newer write must follow it. */
    if (sync->failed != 0 && sync->failed != sync->generation) {
        equal = false;
    }
    if (!equal && sync->state == AGENT_SYNC_DONE) {
        agent_compare_count_repair(agent);
    }
    sync->state = equal ? AGENT_SYNC_DONE : AGENT_SYNC_DIRTY;
    sync->rejected = sync->rejected && !equal;
}

static void agent_compare_service(struct agent *agent, const struct catalog_service *theirs)
{
    struct agent_service *service = agent_service_find_any(agent, theirs->id);

    if (service == NULL || service->inherited) {
        if (agent->awaits_ties && primary_concerns(theirs)) {
            agent->fetch->failure =
                "the servers have not yet reported which services are Patroni's";
        } else if (!slice_equal(theirs->id, SLICE_LITERAL(CATALOG_CONSUL_SERVICE_ID)) &&
                   !agent_primary_inherit(agent, theirs)) {
            agent_service_note_foreign(agent, theirs->id);
            agent_compare_count_repair(agent);
        }
        return;
    }
    service->sync.seen = true;
    if (agent_compare_skips(agent, &service->sync)) {
        return;
    }
    if (service->deleted) {
        service->sync.state = AGENT_SYNC_DIRTY;
        return;
    }
    /* The catalog still has a twin, whose tags and tie must not be adopted. */
    if (!slice_equal(theirs->id, service->record.id)) {
        agent_compare_result(agent, &service->sync, false);
        return;
    }
    if (!agent->compared) {
        agent_declare_recall(agent, service, theirs);
    }
    if (agent_tags_compare(agent, service, theirs)) {
        agent_compare_result(agent, &service->sync, agent_service_equal(&service->record, theirs));
    }
}

/* Restores the check's result from before the restart, using the catalog's record. */
static void agent_check_recall(struct agent_check *check, const struct catalog_check *theirs)
{
    check->status = agent_status_from(theirs->status);
    buffer_clear(&check->output);
    if (!check->agent->discard_output) {
        buffer_append_slice(&check->output, theirs->output);
    }
}

static void agent_compare_check(struct agent *agent, const struct catalog_check *theirs)
{
    struct agent_check *check = agent_check_find_any(agent, theirs->id);
    struct catalog_check local;

    if (slice_equal(theirs->id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID))) {
        agent->node_failed = !slice_equal(theirs->status, SLICE_LITERAL("passing"));
    }
    if (!agent->compared) {
        agent_resync_recall(agent, theirs);
    }
    if (check == NULL) {
        /* Skip the checks of a service that is being removed, because the catalog removes them with
         * the service. */
        const struct agent_service *service = agent_service_find_any(agent, theirs->service_id);
        if (!slice_equal(theirs->id, SLICE_LITERAL(CATALOG_SERF_CHECK_ID)) &&
            (theirs->service_id.size == 0 || (service != NULL && !service->deleted) ||
             (service != NULL && service->inherited &&
              !agent_primary_keeps_check(agent, theirs)))) {
            agent_check_note_foreign(agent, theirs->id);
            agent_compare_count_repair(agent);
        }
        return;
    }
    check->sync.seen = true;
    check->sync.listed = true;
    if (agent_compare_skips(agent, &check->sync)) {
        return;
    }
    if (check->deleted) {
        check->sync.state = AGENT_SYNC_DIRTY;
        return;
    }
    if (check->awaits_result && slice_equal(theirs->id, slice_from_text(check->id))) {
        agent_check_recall(check, theirs);
    }
    agent_check_record(agent, check, &local);
    agent_compare_result(agent, &check->sync,
                         agent_check_equal(&local, theirs, !check->output_deferred));
}

/* Finishes the first comparison with the catalog after startup. A check that has not run yet keeps
 * the status that the catalog has for it. However, if the catalog shows this node as failed, that
 * status is too old to trust. The check is then critical until it runs. */
static void agent_compare_awaiting_checks(struct agent *agent)
{
    for (size_t i = 0; i < agent->check_count; i++) {
        struct agent_check *check = agent->checks[i];

        if (!check->awaits_result) {
            continue;
        }
        if (agent->node_failed) {
            agent_check_update(check, PROBE_CRITICAL, SLICE_EMPTY);
        }
        check->awaits_result = false;
        check->has_result = check->sync.seen && !agent->node_failed;
        agent_check_keep_state(check); /* The next restart must not begin a TTL again. */
        /* A threshold has held back the first result, although there is no earlier one. */
        if (!check->has_result && check->successes + check->failures > 0 && check->probe == NULL &&
            check->script == NULL) {
            agent_check_run_now(check);
        }
    }
    agent_check_kick_aliases(agent);
}

/* Handles the local records that the comparison did not find in the catalog. A registered record
 * must be sent. A record that awaits removal is already gone and can be forgotten. With ACLs
 * enabled, the removal is sent anyway, because the agent's token may not be allowed to see the
 * record. */
static void agent_compare_rest(struct agent *agent)
{
    if (!agent->compared) {
        agent_compare_awaiting_checks(agent);
    }
    if (!agent->node.seen) {
        agent->node.state = AGENT_SYNC_DIRTY;
    }
    for (size_t i = agent->service_count; i > 0; i--) {
        struct agent_service *service = agent->services[i - 1];
        if (!service->sync.seen && !agent_compare_skips(agent, &service->sync)) {
            /* Forget the remembered ModifyIndex. The catalog lacks the service, so this may be a
             * new cluster whose indexes have started again from the beginning. */
            service->catalog_index = 0;
            if (service->inherited || (service->deleted && !agent->config->acl.enabled)) {
                agent_service_drop(agent, service);
            } else {
                service->sync.state = AGENT_SYNC_DIRTY;
            }
        }
    }
    for (size_t i = agent->check_count; i > 0; i--) {
        struct agent_check *check = agent->checks[i - 1];
        if (!check->sync.seen && !agent_compare_skips(agent, &check->sync)) {
            if (check->deleted && !agent->config->acl.enabled) {
                agent_check_drop(agent, check);
            } else {
                check->sync.state = AGENT_SYNC_DIRTY;
            }
        }
    }
}

static void agent_compare_node(struct agent *agent, const struct catalog_node *theirs)
{
    struct buffer tagged = {0};
    struct buffer meta = {0};
    struct catalog_node local;

    agent->node.seen = true;
    agent_sync_node(agent, &local, &tagged, &meta);
    if (!agent_compare_skips(agent, &agent->node)) {
        agent_compare_result(agent, &agent->node, agent_node_equal(&local, theirs));
    }
    buffer_deinit(&tagged);
    buffer_deinit(&meta);
}

/* --- reading the catalog --- */

static void agent_fetch_on_node(void *context, const struct catalog_node *node)
{
    const struct agent_fetch *fetch = context;

    if (fetch->agent != NULL) {
        agent_compare_node(fetch->agent, node);
    }
}

static void agent_fetch_on_service(void *context, const struct catalog_service *service)
{
    const struct agent_fetch *fetch = context;

    if (fetch->agent != NULL) {
        agent_compare_service(fetch->agent, service);
    }
}

static void agent_fetch_on_check(void *context, const struct catalog_check *check)
{
    const struct agent_fetch *fetch = context;

    if (fetch->agent != NULL) {
        agent_compare_check(fetch->agent, check);
    }
}

static void agent_fetch_on_done(void *context, const char *failure)
{
    struct agent_fetch *fetch = context;
    struct agent *agent = fetch->agent;

    if (failure == NULL) {
        failure = fetch->failure;
    }
    free(fetch);
    if (agent == NULL) {
        return;
    }
    assert(agent->magic == AGENT_MAGIC);
    agent->fetch = NULL;
    agent->compare_wanted = failure != NULL;
    if (failure != NULL) {
        agent_sync_failed(agent, failure);
        agent->full_due_ms = agent->retry_at_ms;
    } else {
        agent_compare_rest(agent);
        agent->compared = true;
        if (agent_sync_oldest(agent) == UINT64_MAX) {
            agent->overdue_ms = 0;
        }
        agent->resync_compared = !agent->fetch_again;
        agent->sync_is_late = false;
        agent->full_due_ms = uv_now(agent->loop);
        if (!agent->fetch_again) {
            agent->full_due_ms += agent->full_sync_ms - agent->full_sync_ms / 4 +
                                  agent_random(agent->full_sync_ms / 2);
        }
    }
    agent_wake_synced(agent);
    agent_sync_kick(agent);
}

void agent_compare_start(struct agent *agent)
{
    struct agent_fetch *fetch = calloc(1, sizeof(*fetch));
    const struct agent_catalog_reader reader = {
        .token = agent_token(agent, NULL, false),
        .context = fetch,
        .on_node = agent_fetch_on_node,
        .on_service = agent_fetch_on_service,
        .on_check = agent_fetch_on_check,
        .on_done = agent_fetch_on_done,
    };

    if (fetch == NULL) {
        agent_sync_failed(agent, "out of memory");
        agent->full_due_ms = agent->retry_at_ms;
        return;
    }
    fetch->agent = agent;
    agent->fetch = fetch;
    agent->fetch_again = false;
    agent->full_due_ms = UINT64_MAX; /* agent_fetch_on_done() schedules the next comparison. */
    agent->compare_skipped = false;
    agent->compare_repaired = false;
    agent->node.seen = false;
    agent->node.written = false;
    agent->node_failed = false;
    for (size_t i = 0; i < agent->service_count; i++) {
        agent->services[i]->sync.seen = false;
        agent->services[i]->sync.written = false;
    }
    for (size_t i = 0; i < agent->check_count; i++) {
        agent->checks[i]->sync.seen = false;
        agent->checks[i]->sync.written = false;
    }
    agent->catalog.fetch(agent->catalog.context, slice_from_text(agent->config->node_name), false,
                         &reader);
}

void agent_compare_cancel(struct agent *agent)
{
    if (agent->fetch != NULL) {
        /* The catalog read still completes, and agent_fetch_on_done() then frees its state. */
        agent->fetch->agent = NULL;
        agent->fetch = NULL;
    }
}
