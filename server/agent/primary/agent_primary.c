/* Adapts the checks of this node's services that are "tied", that is, linked to the leader key of a
 * Patroni cluster (kv/catalog/primary.h). When a member takes a new role, its checks run at once.
 * The service of a member that is still running is not deregistered for being critical or unknown.
 */

#include <stdlib.h>

#include "kv/catalog/instance_view.h"
#include "kv/util/hash.h"
#include "server/agent/agent_internal.h"
#include "server/state/patroni/patroni_api.h"

struct tie {
    struct slice service_id;
    unsigned flags;
};

static int tie_compare(const void *a, const void *b)
{
    return slice_compare_nocase(((const struct tie *)a)->service_id,
                                ((const struct tie *)b)->service_id);
}

/* Looks up a service in `ties`, the index of the services that are linked to a Patroni cluster.
 * Returns true if it is there, and then sets `*flags` to its enum primary_flag bits. */
static bool ties_find(struct slice ties, struct slice service_id, unsigned *flags)
{
    const struct tie wanted = {.service_id = service_id};
    const struct tie *found =
        ties.size == 0
            ? NULL
            : bsearch(&wanted, ties.data, ties.size / sizeof(wanted), sizeof(wanted), tie_compare);

    if (found != NULL) {
        *flags = found->flags;
    }
    return found != NULL;
}

/* Returns the enum primary_flag bits of a service, which are 0 if it is not tied. */
static unsigned tie_flags(const struct agent *agent, struct slice service_id)
{
    unsigned flags = 0;

    return ties_find(buffer_slice(&agent->tie_index), service_id, &flags) ? flags : 0;
}

/* Fills `index`, which borrows from the encoded `ties`. Returns false if they are malformed or
 * memory runs out. */
static bool ties_index(struct slice ties, struct buffer *index)
{
    struct reader it = reader_from(ties);

    while (!it.failed && it.at < it.end) {
        struct tie tie = {.service_id = reader_string(&it)};

        tie.flags = reader_u32(&it);
        buffer_append(index, &tie, sizeof(tie));
    }
    if (index->size > 0) {
        qsort(index->data, index->size / sizeof(struct tie), sizeof(struct tie), tie_compare);
    }
    return !it.failed && !index->failed;
}

/* Makes the service's checks run at short intervals until they pass or `until_ms` is reached.
 * Checks that already pass are left alone. `inherited` means that a passing status may be left over
 * from before the last registration. Such a status then counts only if a run since the registration
 * has succeeded. */
static void service_hurry(struct agent *agent, const struct agent_service *service,
                          uint64_t until_ms, bool inherited)
{
    const struct agent_checks checks = agent_checks_of(agent, slice_from_text(service->id));

    for (size_t i = 0; i < checks.count; i++) {
        struct agent_check *check = checks.items[i];
        const bool passes = check->status == PROBE_PASSING && (!inherited || check->successes > 0);

        if (!check->deleted && !passes) {
            agent_check_hurry(check, until_ms);
        }
    }
}

/* If the service was recently registered with a new role and is tied to a Patroni cluster, runs its
 * checks at short intervals until they pass. This is also called when the list of ties changes,
 * because the servers tie a new service only after its registration has reached them. */
static void service_follow_role(struct agent *agent, struct agent_service *service)
{
    unsigned flags = 0;

    if (uv_now(agent->loop) < service->role_until_ms &&
        ties_find(buffer_slice(&agent->tie_index), slice_from_text(service->id), &flags) &&
        (flags & PRIMARY_DECLARED) == 0) {
        service_hurry(agent, service, service->role_until_ms, true);
        service->role_until_ms = 0;
    }
}

/* Watches the member's promotion from the moment at which it takes the lock. Normally, Patroni's
 * next registration ends the watch. That never comes for a declared service, and may go to another
 * agent for a remote one, so the member key must tell the end. */
static void service_follow_lock(struct agent *agent, struct agent_service *service)
{
    const unsigned flags = tie_flags(agent, slice_from_text(service->id));
    const bool over =
        (flags & PRIMARY_LEADING) != 0 && (flags & (PRIMARY_DECLARED | PRIMARY_REMOTE)) != 0;

    if ((flags & PRIMARY_HOLDER) != 0 && !over) {
        agent_promotion_start(agent, service, (flags & PRIMARY_DECLARED) != 0);
    } else {
        agent_promotion_abandon(service);
    }
}

bool agent_primary_resembles(const struct catalog_service *service)
{
    struct reader it = strings_begin(service->tags);
    struct slice leader_key, member, tag;
    struct slice role = SLICE_EMPTY;

    if (primary_declared(service, &leader_key, &member)) {
        return true;
    }
    while (strings_next(&it, &tag)) {
        role = tag;
    }
    return primary_concerns(service) &&
           (instance_is_leader_tag(role) || slice_equal(role, SLICE_LITERAL("replica")));
}

void agent_primary_registered(struct agent *agent, struct agent_service *service, bool by_client)
{
    struct reader it = strings_begin(service->record.tags);
    struct slice tag;
    uint64_t role = HASH_INITIAL;

    /* Take the last tag as the role, because Patroni appends the role to the tags that the operator
     * has configured. */
    while (strings_next(&it, &tag)) {
        role = hash_slice(HASH_INITIAL, tag);
    }
    if (by_client && role != service->role) {
        service->role_until_ms = uv_now(agent->loop) + AGENT_HURRY_MS_MAX;
    }
    /* A restarted Patroni registers the same role, but the check has failed in its absence. */
    if (by_client && (tie_flags(agent, slice_from_text(service->id)) &
                      (PRIMARY_TAGGED | PRIMARY_REPLICA)) != 0) {
        service_hurry(agent, service, uv_now(agent->loop) + AGENT_HURRY_MS_MAX, false);
    }
    service->role = role;
    service_follow_role(agent, service);
    service_follow_lock(agent, service);
}

bool agent_primary_keeps(const struct agent *agent, struct slice service_id)
{
    return (tie_flags(agent, service_id) & (PRIMARY_LIVE | PRIMARY_OUTDATED)) == PRIMARY_LIVE;
}

bool agent_primary_vouches(const struct agent *agent, struct slice service_id)
{
    return (tie_flags(agent, service_id) & (PRIMARY_HOLDER | PRIMARY_KEPT)) != 0;
}

bool agent_primary_is_registered(const struct agent *agent, struct slice service_id)
{
    unsigned flags = 0;

    return ties_find(buffer_slice(&agent->tie_index), service_id, &flags) &&
           (flags & PRIMARY_DECLARED) == 0;
}

bool agent_primary_inherit(struct agent *agent, const struct catalog_service *theirs)
{
    struct buffer encoded = {0};

    if (!agent_primary_keeps(agent, theirs->id) ||
        (tie_flags(agent, theirs->id) & (PRIMARY_DECLARED | PRIMARY_CONTRADICTED)) != 0) {
        return false;
    }
    catalog_service_encode(&encoded, theirs);
    struct agent_service *service = encoded.failed ? NULL : agent_service_obtain(agent, theirs->id);

    /* If memory runs out, the next comparison finds the instance again. */
    if (service != NULL) {
        service->inherited = service->deleted = service->sync.seen = true;
        service->sync.state = AGENT_SYNC_DONE;
        agent_service_set_record(agent, service, &encoded);
    }
    buffer_deinit(&encoded);
    return true;
}

/* Nobody runs the check, so it must not claim to pass. As on a substitute node, the instance stays
 * out of DNS if it is in maintenance mode, if it is a replica whose check has failed, or if another
 * member has responded. */
bool agent_primary_keeps_check(const struct agent *agent, const struct catalog_check *theirs)
{
    if (slice_starts_with(theirs->id, SLICE_LITERAL(AGENT_SERVICE_MAINTENANCE_PREFIX))) {
        return true;
    }
    if (!catalog_check_is_critical(theirs)) {
        return false;
    }
    return (tie_flags(agent, theirs->service_id) & PRIMARY_LEADING) == 0 ||
           agent_sender_was_other(theirs);
}

const struct catalog_service *agent_first_inherited(const struct agent *agent)
{
    for (size_t i = 0; i < agent->service_count; i++) {
        if (agent->services[i]->inherited) {
            return &agent->services[i]->record;
        }
    }
    return NULL;
}

void agent_show_tags(const struct agent *agent, struct slice service_id, struct strings *tags,
                     struct buffer *scratch)
{
    const struct instance_view view = instance_view_of(tie_flags(agent, service_id));

    instance_view_show_tags(&view, tags, scratch);
}

bool agent_has_ties(const struct agent *agent)
{
    return agent != NULL && agent->ties.size > 0;
}

void agent_await_ties(struct agent *agent)
{
    agent->awaits_ties = true;
}

bool agent_primary_is_early(const struct agent_check *check, struct slice output)
{
    const unsigned flags = tie_flags(check->agent, check->spec.service_id);

    if ((flags & PRIMARY_DECLARED) == 0 || (flags & PRIMARY_LEADING) != 0 ||
        check->status == PROBE_PASSING) {
        return false;
    }
    const struct agent_service *service = agent_service_find(check->agent, check->spec.service_id);
    const struct slice body = probe_output_body(output);

    /* Patroni's /primary passes from the moment of the lock. A check without the body, such as a
     * script, waits for the member key, but not for long, because that key may never change. */
    if (service != NULL && uv_now(check->agent->loop) < service->promoting_until_ms) {
        return !patroni_api_is_promoted(body);
    }
    return patroni_api_is_replica(body);
}

bool agent_primary_is_unready(const struct agent_check *check, struct slice output)
{
    struct agent_service *service = agent_service_find(check->agent, check->spec.service_id);

    /* The tie is not required, because an agent that has just started does not know it yet. */
    if (service == NULL || !check->agent->config->primary_follows_lock ||
        !agent_primary_resembles(&service->record) ||
        !patroni_api_url_asks_leader(check->spec.http)) {
        return false;
    }
    service->readiness = patroni_api_readiness(probe_output_body(output), service->readiness);
    /* An orderly restart keeps the role, and the name too. A status that this agent has merely
     * taken from the catalog may be from before a power cut. */
    if (service->readiness == PATRONI_STARTING && check->successes == 0) {
        service->readiness = PATRONI_UNREADY;
    }
    return service->readiness == PATRONI_UNREADY;
}

/* Runs the service's checks of Patroni's leader now, even if they pass. */
static void service_recheck(struct agent *agent, const struct agent_service *service)
{
    const struct agent_checks checks = agent_checks_of(agent, slice_from_text(service->id));

    for (size_t i = 0; i < checks.count; i++) {
        struct agent_check *check = checks.items[i];

        if (!check->deleted && check->probe == NULL &&
            patroni_api_url_asks_leader(check->spec.http)) {
            agent_check_run_now(check);
        }
    }
}

/* Returns true if `ties` gives the service all of the `wanted` flags. */
static bool ties_have(struct slice ties, const struct agent_service *service, unsigned wanted)
{
    unsigned flags = 0;

    return ties_find(ties, slice_from_text(service->id), &flags) && (flags & wanted) == wanted;
}

bool agent_set_ties(struct agent *agent, struct slice ties)
{
    const unsigned leads = PRIMARY_DECLARED | PRIMARY_LEADING;
    struct buffer previous = agent->ties, before = agent->tie_index, after = {0}, index = {0};

    buffer_append_slice(&after, ties);
    if (after.failed || !ties_index(buffer_slice(&after), &index)) {
        buffer_deinit(&index);
        buffer_deinit(&after);
        return false;
    }
    agent->ties = after;
    agent->tie_index = index;
    agent->awaits_ties = false;
    agent_wake_soon(agent); /* A tie can hide tags from a request that waits for a service. */
    if (agent->withholds) {
        agent_sync_kick(agent); /* A new holder of the lock is released. */
    }
    if (!slice_equal(ties, buffer_slice(&previous)) && agent_first_inherited(agent) != NULL) {
        agent_catalog_changed(agent);
    }
    for (size_t i = 0; i < agent->service_count; i++) {
        struct agent_service *service = agent->services[i];

        service_follow_role(agent, service);
        service_follow_lock(agent, service);
        if (ties_have(buffer_slice(&index), service, PRIMARY_HOLDER) &&
            !ties_have(buffer_slice(&before), service, PRIMARY_HOLDER)) {
            service->promoting_until_ms = uv_now(agent->loop) + AGENT_HURRY_MS_MAX;
        }
        /* The member key is the first to show a crash of PostgreSQL alone, after which Patroni
         * keeps the lock and starts a standby. */
        if (ties_have(buffer_slice(&before), service, PRIMARY_LEADING) &&
            ties_have(buffer_slice(&index), service, PRIMARY_HOLDER | PRIMARY_LIVE) &&
            !ties_have(buffer_slice(&index), service, PRIMARY_LEADING)) {
            service_recheck(agent, service);
        }
        /* The member key is the only evidence of a promotion for a check that does not get the body
         * of Patroni's response, such as a script. */
        if (ties_have(buffer_slice(&index), service, leads) &&
            !ties_have(buffer_slice(&before), service, leads)) {
            service_hurry(agent, service, uv_now(agent->loop) + AGENT_HURRY_MS_MAX, false);
        }
    }
    buffer_deinit(&before);
    buffer_deinit(&previous);
    return true;
}
