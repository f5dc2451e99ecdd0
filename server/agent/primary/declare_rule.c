/* Decides a service's automatic tie. Two sources must agree: the member key, which alone has the
 * leader key, and the response of the Patroni that the check really reaches.
 *
 * All of these must be true:
 * 1. The service is in a file, and has exactly one HTTP check of /primary or /master. It has
 *    neither key in its meta, no "/" in its ID, and no enable_tag_override.
 * 2. Exactly one member key with a session on this node has an api_url that the check asks.
 * 3. The check's response has that member's scope and name. Patroni before 3.2 reports no name,
 *    so api_url must then have the check's host or the node's address, or a host name for which
 *    the check's address stands.
 * 4. The cluster is not a standby cluster.
 * 5. With ACLs, Patroni's token may write the service name that Patroni derives from the scope. */

#include "server/agent/primary/declare_rule.h"

#include "server/state/patroni/patroni.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/primary/node_members.h"
#include "server/state/primary/primary_check.h"

/* --- addresses --- */

/* Returns the path of an HTTP or HTTPS URL without its query, or an empty slice. */
static struct slice url_path(struct slice url)
{
    if (!slice_take_prefix(&url, SLICE_LITERAL("http://")) &&
        !slice_take_prefix(&url, SLICE_LITERAL("https://"))) {
        return SLICE_EMPTY;
    }
    url = slice_before(url, '?');
    const struct slice host = slice_before(url, '/');

    return host.size > 0 ? slice_from(url.data + host.size, url.size - host.size) : SLICE_EMPTY;
}

bool declare_asks_for_primary(struct slice url)
{
    const struct slice path = url_path(url);

    return slice_equal(path, SLICE_LITERAL("/primary")) ||
           slice_equal(path, SLICE_LITERAL("/master"));
}

bool declare_asks_for_replica(struct slice url)
{
    return slice_equal(url_path(url), SLICE_LITERAL("/replica"));
}

static struct primary_endpoint member_api(const struct declare_facts *facts,
                                          const struct node_member *member)
{
    struct primary_endpoint api = primary_endpoint_of(member->api_url);

    primary_endpoint_alias(&api, facts->node_address, facts->instance_address);
    return api;
}

/* --- the decision --- */

static bool identity_fits(const struct patroni_identity *identity,
                          const struct declaration *declaration)
{
    struct slice prefix;

    return patroni_leader_key(declaration->leader_key, &prefix) &&
           patroni_identity_compare(identity, prefix, declaration->member) == PATRONI_MATCH_SAME;
}

/* Returns true if the response has come from `member`, which is the only one that the check may
 * reach. */
static bool member_has_responded(const struct declare_facts *facts,
                                 const struct patroni_identity *identity,
                                 const struct node_member *member)
{
    const struct primary_endpoint api = member_api(facts, member);

    /* A part of the scope is not enough, because the permission of the member's token was checked
     * for exactly this scope. */
    if (identity->scope.size != member->scope.size ||
        patroni_identity_compare(identity, member->scope, member->name) != PATRONI_MATCH_SAME) {
        return false;
    }
    if (identity->states_name) {
        return true;
    }
    /* A member on another host can use this agent, and have the same port as the local one. */
    return primary_endpoint_has_host(&api, primary_endpoint_of(facts->url).host) ||
           slice_equal_nocase(api.host, facts->node_address);
}

/* Counts the members that the check may reach, and sets `*last` if there is one. */
static size_t members_reached(const struct declare_facts *facts, struct node_member *last)
{
    struct reader it = reader_from(facts->members);
    struct node_member member;
    size_t count = 0;

    while (node_members_next(&it, &member)) {
        const struct primary_endpoint api = member_api(facts, &member);

        if (primary_url_asks_api(facts->url, &api, FEATURE_LEVEL_MAX)) {
            *last = member;
            count++;
        }
    }
    return count;
}

struct declaration declare_decide(const struct declare_facts *facts)
{
    const struct declaration none = {.leader_key = SLICE_EMPTY, .member = SLICE_EMPTY};
    const struct patroni_identity identity = patroni_api_identity(facts->body);
    struct node_member member = {.eligible = false};

    /* A Patroni that is stopped or frozen keeps its tie. The tie removes a former primary. */
    if (!facts->passed && identity.scope.size == 0) {
        return facts->current;
    }
    const size_t count = members_reached(facts, &member);

    /* A former primary's member key expires together with its lock. */
    if (count == 0 && identity_fits(&identity, &facts->current)) {
        return facts->current;
    }
    if (count == 1 && member.eligible && member_has_responded(facts, &identity, &member)) {
        return (struct declaration){.leader_key = member.leader_key, .member = member.name};
    }
    return none;
}
