/* Alias checks. An alias check mirrors the health of another service or node, which is either local
 * or read from the catalog. */

#include <assert.h>
#include <stdlib.h>

#include "server/agent/agent_internal.h"
#include "server/base/log.h"

/* Accumulates the result of an alias check while the agent examines the checks that the alias
 * follows. The first critical check determines the result. If none is critical, the last check with
 * a warning does. */
struct alias_status {
    enum probe_status status;
    struct buffer output;
};

/* Merges the state of one check that the alias follows into `summary`. Returns true if that check
 * is critical, in which case the result is final. If that check is itself an alias, its output is
 * not quoted. Otherwise two aliases that follow each other would grow their outputs without
 * limit. */
static bool alias_add(struct alias_status *summary, struct slice name, struct slice type,
                      struct slice status, struct slice output)
{
    const bool alias = slice_equal(type, SLICE_LITERAL("alias"));
    const bool critical = slice_equal(status, SLICE_LITERAL("critical"));

    if (!critical && !slice_equal(status, SLICE_LITERAL("warning"))) {
        if (summary->status == PROBE_PASSING) {
            buffer_clear(&summary->output);
            buffer_append_text(&summary->output, "All checks passing.");
        }
        return false;
    }
    summary->status = critical ? PROBE_CRITICAL : PROBE_WARNING;
    buffer_clear(&summary->output);
    buffer_append_text(&summary->output, "Aliased check \"");
    buffer_append_slice(&summary->output, name);
    buffer_append_text(&summary->output, "\" failing: ");
    buffer_append_slice(&summary->output, alias ? SLICE_EMPTY : output);
    return critical;
}

static void alias_add_missing(const struct agent_check *check, struct alias_status *summary)
{
    summary->status = PROBE_CRITICAL;
    buffer_append_text(&summary->output, "Service ");
    buffer_append_slice(&summary->output, check->spec.alias_service);
    buffer_append_text(&summary->output, " could not be found on node ");
    buffer_append_slice(&summary->output, check->spec.alias_node);
}

/* Returns whether an alias follows the given check. An alias follows the checks of its service and
 * the node-level checks. Unlike Consul, we skip node-level checks that are themselves aliases,
 * because two such checks would keep each other critical forever. */
static bool alias_concerns(struct slice alias_service, struct slice service_id, struct slice type)
{
    return service_id.size == 0 ? !slice_equal(type, SLICE_LITERAL("alias"))
                                : slice_equal(service_id, alias_service);
}

/* A withheld instance has not failed. It must not take the name from a primary that has an alias of
 * it, or fail a whole node and its sessions. */
static bool alias_ignores(const struct agent_check *check, struct slice other_id)
{
    const struct slice own = check->spec.service_id;

    return agent_resync_owns(other_id) &&
           (own.size == 0 || agent_primary_vouches(check->agent, own));
}

/* Evaluates an alias check against this agent's own checks, and puts the result in `summary`.
 * Returns false if there is no result yet, because a check that the alias follows has had no result
 * since startup. */
static bool alias_look_here(const struct agent_check *check, struct alias_status *summary)
{
    const struct agent *agent = check->agent;
    const struct slice service_id = check->spec.alias_service;

    if (service_id.size > 0 && agent_service_find(agent, service_id) == NULL) {
        alias_add_missing(check, summary);
        return true;
    }
    for (size_t i = 0; i < agent->check_count; i++) {
        const struct agent_check *other = agent->checks[i];
        const struct slice type = slice_from_text(agent_check_type_text(other->type));
        const struct slice status = slice_from_text(probe_status_text(other->status));

        if (other == check || other->deleted || alias_ignores(check, slice_from_text(other->id)) ||
            !alias_concerns(service_id, other->spec.service_id, type)) {
            continue;
        }
        if (other->awaits_result) {
            return false;
        }
        if (alias_add(summary, other->spec.name, type, status, buffer_slice(&other->output))) {
            return true;
        }
    }
    return true;
}

static struct slice alias_node(const struct agent_check *check)
{
    return check->spec.alias_node.size > 0 ? check->spec.alias_node
                                           : slice_from_text(check->agent->config->node_name);
}

static bool alias_is_of_this_node(const struct agent_check *check)
{
    return slice_equal_nocase(alias_node(check), slice_from_text(check->agent->config->node_name));
}

bool agent_alias_is_local(const struct agent_check *check)
{
    /* With ACLs, an alias may show only what its token may read, and the servers decide that. The
     * exception is an alias that the operator has configured without a token. */
    const bool restricted =
        check->agent->config->acl.enabled &&
        (!check->from_config || agent_token_given(NULL, check->definition).size > 0);

    return !restricted && alias_is_of_this_node(check);
}

static void alias_conclude(struct agent_check *check, struct alias_status *summary)
{
    if (summary->output.size == 0) {
        buffer_append_text(&summary->output, "No checks found.");
    }
    if (summary->output.failed) {
        log_write(LOG_ERROR, "agent", "failed to evaluate an alias check: check=%s error=\"%s\"",
                  check->id, "out of memory");
        return;
    }
    agent_check_update(check, summary->status, buffer_slice(&summary->output));
}

/* --- aliases that read the catalog --- */

struct agent_alias_fetch {
    /* the alias check; NULL if it was stopped during this catalog read */
    struct agent_check *check;
    struct alias_status summary;
    bool found; /* The catalog has the aliased service. */
};

static void alias_on_node(void *context, const struct catalog_node *node)
{
    (void)context;
    (void)node;
}

static void alias_on_service(void *context, const struct catalog_service *service)
{
    struct agent_alias_fetch *fetch = context;

    fetch->found = fetch->found || (fetch->check != NULL &&
                                    slice_equal(service->id, fetch->check->spec.alias_service));
}

static void alias_on_check(void *context, const struct catalog_check *other)
{
    struct agent_alias_fetch *fetch = context;

    if (fetch->check == NULL ||
        (alias_is_of_this_node(fetch->check) &&
         slice_equal_nocase(other->id, slice_from_text(fetch->check->id)))) {
        return; /* An alias that followed itself would stay critical forever. */
    }
    if (fetch->summary.status != PROBE_CRITICAL && !alias_ignores(fetch->check, other->id) &&
        alias_concerns(fetch->check->spec.alias_service, other->service_id, other->type)) {
        (void)alias_add(&fetch->summary, other->name, other->type, other->status, other->output);
    }
}

static void alias_on_done(void *context, const char *failure)
{
    struct agent_alias_fetch *fetch = context;
    struct agent_check *check = fetch->check;

    if (check != NULL) {
        assert(check->magic == AGENT_CHECK_MAGIC);
        agent_alias_forget(check);
        if (failure != NULL) {
            log_write(LOG_ERROR, "agent",
                      "failed to evaluate an alias check: check=%s error=\"%s\"", check->id,
                      failure);
        } else {
            if (check->spec.alias_service.size > 0 && !fetch->found) {
                alias_add_missing(check, &fetch->summary);
            }
            alias_conclude(check, &fetch->summary);
        }
    }
    buffer_deinit(&fetch->summary.output);
    free(fetch);
}

void agent_alias_forget(struct agent_check *check)
{
    if (check->alias_fetch != NULL) {
        /* The catalog read still completes, and alias_on_done() then frees its state. */
        check->alias_fetch->check = NULL;
        check->alias_fetch = NULL;
        check->agent->alias_reads--;
    }
}

void agent_alias_evaluate(struct agent_check *check)
{
    const struct agent_catalog *catalog = &check->agent->catalog;

    if (agent_alias_is_local(check)) {
        struct alias_status summary = {.status = PROBE_PASSING};

        if (alias_look_here(check, &summary)) {
            alias_conclude(check, &summary);
        }
        buffer_deinit(&summary.output);
        return;
    }
    if (check->alias_fetch != NULL) {
        return; /* The previous read is still in progress. */
    }
    struct agent_alias_fetch *fetch = calloc(1, sizeof(*fetch));
    const struct agent_catalog_reader reader = {
        .token = agent_token(check->agent, check->definition, check->from_config),
        .context = fetch,
        .on_node = alias_on_node,
        .on_service = alias_on_service,
        .on_check = alias_on_check,
        .on_done = alias_on_done,
    };
    if (fetch == NULL) {
        return; /* Out of memory. The check's timer will start another attempt. */
    }
    fetch->check = check;
    fetch->summary.status = PROBE_PASSING;
    check->alias_fetch = fetch;
    check->agent->alias_reads++;
    /* Allow a stale read, which works without a Raft leader. An alias check lags anyway, and the
     * lack of a leader says nothing about the health of the aliased service. */
    catalog->fetch(catalog->context, alias_node(check), true, &reader);
}
