/* A model of Patroni with `register_service: true`. It writes the sessions, keys, service and check
 * that patroni/dcs/consul.py writes, through the HTTP API of its local agent. PostgreSQL changes
 * its role instantly, and every replica is fit to be promoted. */

#include <jansson.h>
#include <stdio.h>
#include <string.h>

#include "tests/sim/site/site.h"

/* The next three values correspond to Patroni's settings ttl: 20, loop_wait: 2 and retry_timeout:
 * 5. Patroni gives its Consul session half of its ttl. */
#define SESSION_TTL_S 10
#define LOOP_WAIT (2 * SECOND)
#define RETRY_TIMEOUT (5 * SECOND)
/* After a switchover, the former primary does not compete for the leader lock for this long. */
#define YIELD_TIME (3 * LOOP_WAIT)

enum { PORT_REST = 8008, TEXT_BYTES = 512 };

/* Who holds a key, from the viewpoint of one Patroni member: nobody, its current session, one of
 * its earlier sessions, or another member. */
enum owner { OWNER_NOBODY, OWNER_SESSION, OWNER_FORMER_SESSION, OWNER_OTHER };

static int patroni_on_check(void *context, struct slice request)
{
    struct patroni *patroni = context;
    const enum role requested =
        slice_starts_with(request, SLICE_LITERAL("GET /primary")) ? ROLE_PRIMARY : ROLE_REPLICA;

    if (requested == patroni->registered) {
        patroni->reported = requested == patroni->role ? HEALTH_PASSING : HEALTH_CRITICAL;
    }
    return requested == patroni->role ? 200 : 503;
}

static void patroni_serve(void *context)
{
    http_serve(PORT_REST, patroni_on_check, context);
}

static void patroni_become(const struct node *node, enum role role)
{
    if (node->patroni->role != role) {
        trace("%s becomes %s", node->host->name,
              role == ROLE_PRIMARY ? "the primary" : "a replica");
        node->patroni->role = role;
    }
}

static int call(const char *method, const char *target, const char *body, struct buffer *response)
{
    return http_call(NULL, method, target, slice_from_text(body), RETRY_TIMEOUT, response);
}

static bool patroni_keep_session(const struct node *node, struct buffer *response)
{
    struct patroni *patroni = node->patroni;
    const uint64_t began = now;
    char text[TEXT_BYTES];

    if (patroni->session[0] != '\0') {
        (void)snprintf(text, sizeof(text), "/v1/session/renew/%s", patroni->session);
        const int status = call("PUT", text, "", NULL);

        if (status == 200) {
            patroni->session_at = began;
        }
        if (status != 404) {
            return status == 200;
        }
        check_session_ended(node, SESSION_TTL_S * SECOND);
        patroni->session[0] = '\0';
    }
    (void)snprintf(text, sizeof(text),
                   "{\"Name\":\"" SCOPE "-%s\",\"TTL\":\"%ds\",\"Checks\":[],"
                   "\"LockDelay\":\"0.001s\",\"Behavior\":\"delete\"}",
                   node->host->name, SESSION_TTL_S);
    if (call("PUT", "/v1/session/create", text, response) != 200) {
        return false;
    }
    json_t *created = json_loadb(response->data, response->size, 0, NULL);

    (void)snprintf(patroni->session, sizeof(patroni->session), "%s",
                   json_string_value(json_object_get(created, "ID")));
    json_decref(created);
    patroni->session_at = began;
    return true;
}

/* Reads who holds `key`. Returns false if the request fails. */
static bool patroni_read_owner(const struct node *node, const char *key, enum owner *owner,
                               struct buffer *response)
{
    char target[TEXT_BYTES];

    (void)snprintf(target, sizeof(target), "/v1/kv/%s", key);
    const int status = call("GET", target, "", response);

    *owner = OWNER_NOBODY;
    if (status == 200) {
        json_t *entries = json_loadb(response->data, response->size, 0, NULL);
        const json_t *entry = json_array_get(entries, 0);
        const char *session = json_string_value(json_object_get(entry, "Session"));

        /* This model stores the writer's host number in the key's Flags. That identifies a key held
         * by an earlier session of this member, without decoding the value. */
        if (session != NULL) {
            *owner = strcmp(session, node->patroni->session) == 0 ? OWNER_SESSION
                     : json_integer_value(json_object_get(entry, "Flags")) == node->host->index
                         ? OWNER_FORMER_SESSION
                         : OWNER_OTHER;
        }
        json_decref(entries);
    }
    return status == 200 || status == 404;
}

static bool patroni_delete(const char *key)
{
    char target[TEXT_BYTES];

    (void)snprintf(target, sizeof(target), "/v1/kv/%s", key);
    return call("DELETE", target, "", NULL) == 200;
}

static bool patroni_acquire(const struct node *node, const char *key, enum owner owner,
                            const char *value, struct buffer *response)
{
    char target[TEXT_BYTES];

    (void)snprintf(target, sizeof(target), "/v1/kv/%s?acquire=%s&flags=%u", key,
                   node->patroni->session, node->host->index);
    return (owner != OWNER_FORMER_SESSION || patroni_delete(key)) &&
           call("PUT", target, value, response) == 200 &&
           slice_starts_with(buffer_slice(response), SLICE_LITERAL("true"));
}

static void patroni_touch_member(const struct node *node, enum role before, struct buffer *response)
{
    char key[TEXT_BYTES / 4], value[TEXT_BYTES];
    enum owner owner;

    (void)snprintf(key, sizeof(key), "service/" SCOPE "/members/%s", node->host->name);
    (void)snprintf(value, sizeof(value),
                   "{\"conn_url\":\"postgres://%s:5432/postgres\",\"state\":\"running\","
                   "\"role\":\"%s\"}",
                   node->host->address,
                   node->patroni->role == ROLE_PRIMARY ? "primary" : "replica");
    if (patroni_read_owner(node, key, &owner, response) &&
        (owner != OWNER_SESSION || before != node->patroni->role)) {
        (void)patroni_acquire(node, key, owner, value, response);
    }
}

/* Registers the database's service with the local agent, tagged with its current role. Like
 * Patroni, does so only when the role has changed. */
static void patroni_register(const struct node *node)
{
    struct patroni *patroni = node->patroni;
    const bool primary = patroni->role == ROLE_PRIMARY;
    char body[TEXT_BYTES];

    if (patroni->registered == patroni->role) {
        return;
    }
    (void)snprintf(
        body, sizeof(body),
        "{\"Name\":\"" SCOPE "\",\"ID\":\"" SCOPE "/%s\",\"Address\":\"%s\",\"Port\":5432,"
        "\"Tags\":[%s],\"EnableTagOverride\":true,"
        "\"Check\":{\"HTTP\":\"http://%s:%d/%s\",\"Interval\":\"5s\"}}",
        node->host->name, node->host->address, primary ? "\"primary\",\"master\"" : "\"replica\"",
        node->host->address, PORT_REST, primary ? "primary" : "replica");
    patroni->registered = ROLE_UNKNOWN;
    patroni->reported = HEALTH_UNKNOWN;
    if (call("PUT", "/v1/agent/service/register", body, NULL) == 200) {
        trace("%s has registered as %s", node->host->name, primary ? "primary" : "replica");
        patroni->registered = patroni->role;
        patroni->registered_at = now;
    }
}

/* Runs one cycle of the HA loop. Returns false if the servers did not respond. */
static bool patroni_cycle(const struct node *node, struct buffer *response)
{
    struct patroni *patroni = node->patroni;
    const enum role before = patroni->role;
    enum owner owner;

    if (!patroni_keep_session(node, response) ||
        !patroni_read_owner(node, LEADER_KEY, &owner, response)) {
        return false;
    }
    bool holds = owner == OWNER_SESSION;

    if (now < site.paused_until) {
        /* In maintenance mode, PostgreSQL keeps its role. A replica gives up the leader lock, and a
         * primary tries to acquire it. */
        if (holds && before == ROLE_REPLICA) {
            (void)patroni_delete(LEADER_KEY);
        } else if (!holds && owner != OWNER_OTHER && before == ROLE_PRIMARY) {
            (void)patroni_acquire(node, LEADER_KEY, owner, node->host->name, response);
        }
        holds = before == ROLE_PRIMARY;
    } else if (holds && patroni->switchover_requested) {
        patroni_become(node, ROLE_REPLICA);
        patroni->yields_until = now + YIELD_TIME;
        (void)patroni_delete(LEADER_KEY);
        holds = false;
    } else if (!holds && owner != OWNER_OTHER && now >= patroni->yields_until) {
        holds = patroni_acquire(node, LEADER_KEY, owner, node->host->name, response);
    }
    patroni->switchover_requested = false;
    patroni_become(node, holds ? ROLE_PRIMARY : ROLE_REPLICA);
    patroni_touch_member(node, before, response);
    return true;
}

void patroni_main(void *context)
{
    const struct node *node = context;
    struct patroni *patroni = node->patroni;
    struct buffer response = {0};

    *patroni = (struct patroni){.process = process_current(), .role = ROLE_REPLICA};
    (void)thread_start(patroni_serve, patroni);
    for (;;) {
        const uint64_t began = now;
        const bool reached = patroni_cycle(node, &response);

        if (reached) {
            patroni->renewed_at = began;
        } else if (now - patroni->renewed_at > LOOP_WAIT + RETRY_TIMEOUT) {
            patroni_become(node, ROLE_REPLICA);
        }
        if (reached || site.eager) {
            patroni_register(node);
        }
        thread_sleep(LOOP_WAIT + kernel_random(0, 100 * MS));
    }
}
