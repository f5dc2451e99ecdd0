/* Gathers the facts about a request, and gives it its class. */

#include "server/api/http/http_class.h"

#include <string.h>

#include "server/api/http/http_admission.h"
#include "server/api/http/http_dispatch.h"

/* How the User-Agent header of Patroni begins. Its version follows. */
#define PATRONI_USER_AGENT "Patroni/"

/* One member of a Patroni cluster needs about three connections. */
#define CLAIMED .spare_conns = 64, .own_quotas = true

const struct class_limits class_limits[CLASS_COUNT] = {
    [CLASS_ANONYMOUS] = {.waits = true, .anonymous = true},
    [CLASS_AUTHENTICATED] = {.waits = true},
    [CLASS_CLAIMED_ANONYMOUS] = {CLAIMED, .anonymous = true},
    [CLASS_CLAIMED] = {CLAIMED},
    [CLASS_PLAUSIBLE_ANONYMOUS] = {CLAIMED, .reads_first = true, .anonymous = true},
    [CLASS_PLAUSIBLE] = {CLAIMED, .reads_first = true},
    [CLASS_PATRONI] = {CLAIMED, .reads_first = true, .lists_first = true},
};

enum request_class request_classify(const struct request_facts *facts)
{
    /* The server port has admitted an agent, but that says nothing about the agent's clients. */
    const bool known =
        facts->has_token || (facts->from_agent && (!facts->for_client || facts->may_write));

    if (!facts->claims_patroni) {
        return known ? CLASS_AUTHENTICATED : CLASS_ANONYMOUS;
    }
    if (facts->reads_own_keys && facts->has_token) {
        return CLASS_PATRONI;
    }
    /* One change could put thousands of blocking queries without a token ahead of Patroni. */
    if (facts->reads_own_keys && !facts->blocks) {
        return known ? CLASS_PLAUSIBLE : CLASS_PLAUSIBLE_ANONYMOUS;
    }
    return known ? CLASS_CLAIMED : CLASS_CLAIMED_ANONYMOUS;
}

void http_classify_unparsed(struct http_conn *conn, const char *head)
{
    conn->facts = (struct request_facts){
        .claims_patroni = strcasestr(head, "\nUser-Agent: " PATRONI_USER_AGENT) != NULL};
}

void http_classify_head(struct http_conn *conn)
{
    const struct slice name = http_header(&conn->request, "User-Agent");
    const bool from_agent = conn->agent != NULL;

    conn->facts = (struct request_facts){
        .from_agent = from_agent,
        .for_client = from_agent && http_header(&conn->request, HTTP_RELAYED_HEADER).size > 0,
        .claims_patroni = slice_starts_with(name, SLICE_LITERAL(PATRONI_USER_AGENT)),
        .claims_fence = slice_equal(name, SLICE_LITERAL(PATRONI_USER_AGENT "fence")),
    };
}

void http_classify_caller(struct http_conn *conn, bool reads)
{
    const struct http_request *request = &conn->request;
    struct request_facts *facts = &conn->facts;

    facts->for_client = facts->for_client && !conn->private.route->relayed;
    facts->has_token = http_has_own_token(request);
    /* Permissions take time to evaluate, so that is done only where they can matter. */
    facts->may_write =
        facts->for_client && !facts->has_token && caller_may_write_something(&request->caller);
    facts->reads_own_keys = reads && facts->claims_patroni &&
                            slice_starts_with(request->path, SLICE_LITERAL("/v1/kv/")) &&
                            caller_may(&request->caller, RESOURCE_KEY, request->rest, ACCESS_WRITE);
    facts->blocks = conn->private.min_index > 0;
    budget_set_anonymous(&conn->charge, http_limits_of(conn)->anonymous);
    if (!conn->charge.anonymous) {
        http_anonymous_trust(conn);
    }
}

bool http_has_own_quotas(const struct http_request *request)
{
    return http_limits_of(request->conn)->own_quotas;
}

bool http_is_from_patroni(const struct http_request *request)
{
    return request->conn->facts.claims_patroni && !request->conn->facts.claims_fence;
}

bool http_is_from_fence(const struct http_request *request)
{
    return request->conn->facts.claims_fence;
}
