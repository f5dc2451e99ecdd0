/* Decides a service's automatic tie. Two sources must agree: the member key, which alone has the
 * leader key, and the response of the Patroni that the check really reaches. */

#include "server/agent/primary/declare_rule.h"

#include "server/state/patroni/patroni.h"
#include "server/state/patroni/patroni_api.h"
#include "server/state/primary/node_members.h"

enum { HTTP_PORT = 80, HTTPS_PORT = 443 };

struct endpoint {
    struct slice host;
    uint32_t port;
};

/* --- addresses --- */

bool declare_asks_for_primary(struct slice url)
{
    if (!slice_take_prefix(&url, SLICE_LITERAL("http://")) &&
        !slice_take_prefix(&url, SLICE_LITERAL("https://"))) {
        return false;
    }
    const char *query = memchr(url.data, '?', url.size);

    if (query != NULL) {
        url.size = (size_t)(query - url.data);
    }
    if (!slice_take_suffix(&url, SLICE_LITERAL("/primary")) &&
        !slice_take_suffix(&url, SLICE_LITERAL("/master"))) {
        return false;
    }
    return url.size > 0 && memchr(url.data, '/', url.size) == NULL;
}

static bool endpoint_parse(struct slice url, struct endpoint *out)
{
    if (!patroni_url_endpoint(url, &out->host, &out->port)) {
        return false;
    }
    if (out->port == PATRONI_NO_PORT && slice_starts_with(url, SLICE_LITERAL("https://"))) {
        out->port = HTTPS_PORT;
    } else if (out->port == PATRONI_NO_PORT) {
        out->port = HTTP_PORT;
    }
    return true;
}

static bool host_is_this_machine(struct slice host)
{
    return slice_equal(host, SLICE_LITERAL("127.0.0.1")) ||
           slice_equal(host, SLICE_LITERAL("::1")) || slice_equal(host, SLICE_LITERAL("0.0.0.0")) ||
           slice_equal_nocase(host, SLICE_LITERAL("localhost"));
}

/* Returns true if a request to `asked` may reach `api`. Patroni often listens on all addresses. */
static bool endpoint_may_reach(const struct endpoint *asked, const struct endpoint *api)
{
    return asked->port == api->port &&
           (slice_equal_nocase(asked->host, api->host) || host_is_this_machine(asked->host));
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
    struct endpoint asked, api;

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
    return endpoint_parse(facts->url, &asked) && endpoint_parse(member->api_url, &api) &&
           (slice_equal_nocase(api.host, asked.host) ||
            slice_equal_nocase(api.host, facts->node_address));
}

/* Counts the members that the check may reach, and sets `*last` if there is one. */
static size_t members_reached(const struct declare_facts *facts, struct node_member *last)
{
    struct reader it = reader_from(facts->members);
    struct node_member member;
    struct endpoint asked, api;
    size_t count = 0;

    if (!endpoint_parse(facts->url, &asked)) {
        return 0;
    }
    while (node_members_next(&it, &member)) {
        if (endpoint_parse(member.api_url, &api) && endpoint_may_reach(&asked, &api)) {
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
