/* Applies the ties between this node's services and Patroni clusters (kv/catalog/primary.h) to
 * their checks. A member that takes a new role is checked at once, and a member that is still
 * running is not deregistered for being critical. */

#include "kv/catalog/primary.h"
#include "kv/util/hash.h"
#include "server/agent/agent_internal.h"

/* Returns true if the encoded `ties` include the service, and then sets `*flags`. */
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

/* Hurries the service's checks until `until_ms`, except those that pass already. If `inherited` is
 * set, a passing status counts only if the check has confirmed it since it was registered. */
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

/* Hurries the checks for a role that was registered recently, once the service is tied. A service
 * that is new to the catalog gets its tie only after the registration. */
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

    /* Patroni appends the role to the tags that the site has configured. */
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

    return ties_find(buffer_slice(&agent->ties), service_id, &flags) && (flags & PRIMARY_LIVE) != 0;
}

/* Returns true if the service declares its tie, and its member is a running leader. */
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
        /* The lock alone is not enough: Patroni's check passes as soon as the member holds it,
         * while PostgreSQL is still read-only. */
        if (ties_lead(ties, service) && !ties_lead(buffer_slice(&before), service)) {
            service_hurry(agent, service, uv_now(agent->loop) + AGENT_HURRY_MS_MAX, false);
        }
    }
    buffer_deinit(&before);
    return true;
}
