/* Adapts the checks of this node's services that are "tied", that is, linked to the leader key of a
 * Patroni cluster (kv/catalog/primary.h). When a member takes a new role, its checks run at once.
 * The service of a member that is still running is not deregistered for being critical. */

#include "kv/catalog/primary.h"
#include "kv/util/hash.h"
#include "server/agent/agent_internal.h"

/* Looks up a service in `ties`, the encoded list of services that are linked to a Patroni cluster.
 * Returns true if it is there, and then sets `*flags` to its enum primary_flag bits. */
static bool ties_find(struct slice ties, struct slice service_id, unsigned *flags)
{
    struct reader it = reader_from(ties);

    while (!it.failed && it.at < it.end) {
        const struct slice id = reader_string(&it);
        const unsigned found = reader_u32(&it);

        if (!it.failed && slice_equal_nocase(id, service_id)) {
            *flags = found;
            return true;
        }
    }
    return false;
}

static bool ties_valid(struct slice ties)
{
    struct reader it = reader_from(ties);

    while (!it.failed && it.at < it.end) {
        (void)reader_string(&it);
        (void)reader_u32(&it);
    }
    return !it.failed;
}

/* Makes the service's checks run at short intervals until they pass or `until_ms` is reached.
 * Checks that already pass are left alone. `inherited` means that a passing status may be left over
 * from before the last registration. Such a status then counts only if a run since the registration
 * has succeeded. */
static void service_hurry(struct agent *agent, const struct agent_service *service,
                          uint64_t until_ms, bool inherited)
{
    for (size_t i = 0; i < agent->check_count; i++) {
        struct agent_check *check = agent->checks[i];
        const bool passes = check->status == PROBE_PASSING && (!inherited || check->successes > 0);

        if (!check->deleted && !passes &&
            slice_equal(check->spec.service_id, slice_from_text(service->id))) {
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
        ties_find(buffer_slice(&agent->ties), slice_from_text(service->id), &flags) &&
        (flags & PRIMARY_DECLARED) == 0) {
        service_hurry(agent, service, service->role_until_ms, true);
        service->role_until_ms = 0;
    }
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
    service->role = role;
    service_follow_role(agent, service);
}

bool agent_primary_keeps(const struct agent *agent, struct slice service_id)
{
    unsigned flags = 0;

    return ties_find(buffer_slice(&agent->ties), service_id, &flags) &&
           (flags & (PRIMARY_LIVE | PRIMARY_OUTDATED)) == PRIMARY_LIVE;
}

/* Returns true if the service's metadata links it to a Patroni cluster, and `ties` says that its
 * member holds the leader key and is running as the leader. */
static bool ties_lead(struct slice ties, const struct agent_service *service)
{
    const unsigned both = PRIMARY_DECLARED | PRIMARY_LEADING;
    unsigned flags = 0;

    return ties_find(ties, slice_from_text(service->id), &flags) && (flags & both) == both;
}

bool agent_set_ties(struct agent *agent, struct slice ties)
{
    struct buffer before = agent->ties, after = {0};

    buffer_append_slice(&after, ties);
    if (after.failed || !ties_valid(ties)) {
        buffer_deinit(&after);
        return false;
    }
    agent->ties = after;
    for (size_t i = 0; i < agent->service_count; i++) {
        struct agent_service *service = agent->services[i];

        service_follow_role(agent, service);
        /* Run the checks early only once the member reports that it is running as the leader.
         * Holding the leader lock is not enough: Patroni's health check passes as soon as the
         * member has the lock, while PostgreSQL is still read-only. */
        if (ties_lead(ties, service) && !ties_lead(buffer_slice(&before), service)) {
            service_hurry(agent, service, uv_now(agent->loop) + AGENT_HURRY_MS_MAX, false);
        }
    }
    buffer_deinit(&before);
    return true;
}
