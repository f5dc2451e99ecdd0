/* A model of Patroni with `register_service: true`. It writes the sessions, keys, service and check
 * that patroni/dcs/consul.py writes, through the HTTP API of its local agent. PostgreSQL changes
 * its role instantly, and every replica is fit to be promoted. */

#include <jansson.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "tests/sim/site/site.h"

/* After a switchover, the former primary does not compete for the leader lock for this long. */
#define YIELD_TIME (3 * site.patroni.loop_wait)
#define RETRY_DELAY_MAX SECOND

enum { TEXT_BYTES = 512 };

/* Who holds a key, from the viewpoint of one Patroni member: nobody, its current session, one of
 * its earlier sessions, or another member. */
enum owner { OWNER_NOBODY, OWNER_SESSION, OWNER_FORMER_SESSION, OWNER_OTHER };

void patroni_describe(const struct node *node, struct buffer *body)
{
    const struct patroni *patroni = node->patroni;
    const bool paused = now < site.paused_until && node->identity == IDENTITY_OWN;

    if (site.unqueried && (patroni->role == ROLE_PRIMARY || now < site.recovers_until)) {
        buffer_append_text(body, "{\"state\":\"unknown\",\"role\":\"primary\",");
    } else {
        buffer_printf(body, "{\"state\":\"running\",\"role\":\"%s\",\"timeline\":%u,\"pause\":%s,",
                      patroni->role == ROLE_PRIMARY ? "primary" : "replica", patroni->timeline,
                      paused ? "true" : "false");
    }
    if (site.timed) {
        buffer_printf(body, "\"dcs_last_seen\":%lld,",
                      (long long)time(NULL) -
                          (long long)(now / SECOND - patroni->cycle_at / SECOND));
    }
    buffer_printf(body, "\"patroni\":{\"scope\":\"%s\",\"name\":\"%s\"}}",
                  node->identity == IDENTITY_STAGING ? "staging" : SCOPE, node->host->name);
}

static int patroni_on_check(void *context, struct slice request, struct buffer *body)
{
    if (slice_starts_with(request, SLICE_LITERAL("GET /leader"))) {
        return doubt_respond(&site.nodes[process_current()->host->index], body);
    }
    struct patroni *patroni = context;
    const enum role requested =
        slice_starts_with(request, SLICE_LITERAL("GET /primary")) ? ROLE_PRIMARY : ROLE_REPLICA;

    /* The status follows the lock alone, but the agent must go by the body. */
    if (requested == ROLE_PRIMARY && patroni->role == ROLE_REPLICA && site.recovers_until != 0) {
        patroni_describe(&site.nodes[process_current()->host->index], body);
        patroni->reported = HEALTH_UNKNOWN;
        return 200;
    }
    /* The other runs cover checks whose response has no body, and keep their pinned seeds. */
    if (site.changes || site.unqueried) {
        patroni_describe(&site.nodes[process_current()->host->index], body);
    }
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
    static unsigned last_timeline;

    if (node->patroni->role != role) {
        trace("%s becomes %s", node->host->name,
              role == ROLE_PRIMARY ? "the primary" : "a replica");
        node->patroni->role = role;
        if (role == ROLE_PRIMARY) {
            node->patroni->timeline = ++last_timeline;
        }
    }
}

static struct patroni *patroni_current(void)
{
    return site.nodes[process_current()->host->index].patroni;
}

/* Sends a request to the local agent, or through the load balancer. The load balancer knows at once
 * which servers it can reach, and picks any of them for each new connection. */
static int send_request(const char *method, const char *target, const char *body, uint64_t timeout,
                        struct buffer *response)
{
    struct patroni *patroni = patroni_current();

    if (site.setup == SETUP_BALANCER && (patroni->route == NULL || kernel_random(0, 3) == 0)) {
        const size_t first = kernel_random(0, site.server_count - 1);

        for (size_t i = 0; i < site.server_count; i++) {
            const struct node *server = &site.nodes[(first + i) % site.server_count];

            patroni->route = server->host;
            if (node_runs(server) &&
                net_passes(process_current()->host, server->host, TRAFFIC_SERVER)) {
                break;
            }
        }
    }
    const int status =
        http_call(patroni->route, method, target, slice_from_text(body), timeout, response);

    if (status == 0) {
        patroni->route = NULL;
    }
    return status;
}

/* Sends a request once. */
static int call(const char *method, const char *target, const char *body, struct buffer *response)
{
    return send_request(method, target, body, site.patroni.retry_timeout / PATRONI_TRIES, response);
}

/* Repeats a request after a timeout, a connection error or status 500, until retry_timeout has
 * passed. Any other status is final, including 429 and 503. */
static int call_with_retries(const char *method, const char *target, const char *body,
                             struct buffer *response)
{
    const uint64_t deadline = now + site.patroni.retry_timeout;

    for (uint64_t delay = 100 * MS;;
         delay = 2 * delay < RETRY_DELAY_MAX ? 2 * delay : RETRY_DELAY_MAX) {
        const int status = call(method, target, body, response);

        if ((status != 0 && status != 500) || now + delay >= deadline) {
            return status;
        }
        thread_sleep(delay);
    }
}

/* Sends a request for `key`. Patroni retries only those for the leader key. */
static int call_for_key(const char *key, const char *method, const char *target, const char *body,
                        struct buffer *response)
{
    return strcmp(key, LEADER_KEY) == 0 ? call_with_retries(method, target, body, response)
                                        : call(method, target, body, response);
}

static bool patroni_keep_session(const struct node *node, struct buffer *response)
{
    struct patroni *patroni = node->patroni;
    const uint64_t began = now;
    const uint64_t ttl = site.patroni.ttl / 2; /* Patroni expects the leader to double it. */
    char text[TEXT_BYTES];

    if (patroni->session[0] != '\0') {
        (void)snprintf(text, sizeof(text), "/v1/session/renew/%s", patroni->session);
        const int status = call_with_retries("PUT", text, "", NULL);

        if (status == 200) {
            patroni->session_at = began;
        }
        if (status != 404) {
            return status == 200;
        }
        check_session_ended(node, ttl);
        patroni->session[0] = '\0';
    }
    (void)snprintf(text, sizeof(text),
                   "{\"Name\":\"" SCOPE "-%s\",\"TTL\":\"%ds\",\"Checks\":[],"
                   "\"LockDelay\":\"0.001s\",\"Behavior\":\"delete\"}",
                   node->host->name, (int)(ttl / SECOND));
    if (call_with_retries("PUT", "/v1/session/create", text, response) != 200) {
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
    const int status = call_for_key(key, "GET", target, "", response);

    *owner = OWNER_NOBODY;
    if (status == 200) {
        json_t *entries = json_loadb(response->data, response->size, 0, NULL);
        const json_t *entry = json_array_get(entries, 0);
        const char *session = json_string_value(json_object_get(entry, "Session"));

        node->patroni->read_index = json_integer_value(json_object_get(entry, "ModifyIndex"));
        node->patroni->read_writer = json_integer_value(json_object_get(entry, "Flags"));

        /* This model stores the writer's host number in the key's Flags. That identifies a key held
         * by an earlier session of this member, without decoding the value. */
        if (session != NULL) {
            *owner = strcmp(session, node->patroni->session) == 0      ? OWNER_SESSION
                     : node->patroni->read_writer == node->host->index ? OWNER_FORMER_SESSION
                                                                       : OWNER_OTHER;
        }
        json_decref(entries);
    }
    return status == 200 || status == 404;
}

/* Deletes the key that was read last, unless it has changed since. */
static bool patroni_delete(const struct node *node, const char *key)
{
    char target[TEXT_BYTES];

    (void)snprintf(target, sizeof(target), "/v1/kv/%s?cas=%lld", key, node->patroni->read_index);
    node->patroni->gave_up_lock |= strcmp(key, LEADER_KEY) == 0;
    return call("DELETE", target, "", NULL) == 200;
}

static bool patroni_acquire(const struct node *node, const char *key, enum owner owner,
                            const char *value, struct buffer *response)
{
    char target[TEXT_BYTES];

    (void)snprintf(target, sizeof(target), "/v1/kv/%s?acquire=%s&flags=%u", key,
                   node->patroni->session, node->host->index);
    return (owner != OWNER_FORMER_SESSION || patroni_delete(node, key)) &&
           call_for_key(key, "PUT", target, value, response) == 200 &&
           slice_starts_with(buffer_slice(response), SLICE_LITERAL("true"));
}

static void patroni_touch_member(const struct node *node, struct buffer *response)
{
    struct patroni *patroni = node->patroni;
    char key[TEXT_BYTES / 4], value[TEXT_BYTES], more[TEXT_BYTES / 4] = "";
    enum owner owner;
    /* A replica follows every promotion, which its key would not show. It states no timeline. */
    unsigned timeline = 0;

    if (patroni->role == ROLE_PRIMARY) {
        timeline = patroni->timeline;
    }
    if (site.replicating) {
        readers_describe(node, more, sizeof(more));
    }
    (void)snprintf(key, sizeof(key), "service/" SCOPE "/members/%s", node->host->name);
    (void)snprintf(value, sizeof(value),
                   "{\"conn_url\":\"postgres://%s:5432/postgres\",\"state\":\"running\","
                   "\"api_url\":\"http://%s:%d/patroni\",\"role\":\"%s\",\"timeline\":%u,"
                   "\"version\":\"4.0.6\"%s}",
                   node->host->address, node->host->address, PORT_REST,
                   node->patroni->role == ROLE_PRIMARY ? "primary" : "replica", timeline, more);
    if (!patroni_read_owner(node, key, &owner, response)) {
        return;
    }
    /* Patroni registers again whenever it has to create its member key. That changes nothing on a
     * local agent. */
    if (owner != OWNER_SESSION && site.setup == SETUP_BALANCER) {
        patroni->registered = ROLE_UNKNOWN;
    }
    if ((owner != OWNER_SESSION || patroni->published != patroni->role || site.replicating) &&
        patroni_acquire(node, key, owner, value, response)) {
        patroni->published = patroni->role;
    }
}

/* Registers the database's service with the local agent, tagged with its current role. Like
 * Patroni, does so only when the role has changed. */
static void patroni_register(const struct node *node)
{
    struct patroni *patroni = node->patroni;
    const bool primary = patroni->role == ROLE_PRIMARY;
    char body[TEXT_BYTES];

    if (patroni->registered == patroni->role || site.setup == SETUP_FILES ||
        now < site.recovers_until) {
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
    if (send_request("PUT", "/v1/agent/service/register", body, site.patroni.retry_timeout, NULL) ==
        200) {
        trace("%s has registered as %s", node->host->name, primary ? "primary" : "replica");
        patroni->registered = patroni->role;
        patroni->registered_at = now;
        patroni->registration_lost = false;
        patroni->registrar = patroni->route;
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
            (void)patroni_delete(node, LEADER_KEY);
        } else if (!holds && owner != OWNER_OTHER && before == ROLE_PRIMARY) {
            (void)patroni_acquire(node, LEADER_KEY, owner, node->host->name, response);
        }
        holds = before == ROLE_PRIMARY;
    } else if (holds && patroni->switchover_requested) {
        patroni_become(node, ROLE_REPLICA);
        patroni->yields_until = now + YIELD_TIME;
        (void)patroni_delete(node, LEADER_KEY);
        holds = false;
    } else if (!holds && owner != OWNER_OTHER && now >= patroni->yields_until) {
        holds = patroni_acquire(node, LEADER_KEY, owner, node->host->name, response);
        patroni->gave_up_lock &= !holds;
    }
    if (before == ROLE_PRIMARY && !holds && !patroni->switchover_requested &&
        !patroni->gave_up_lock) {
        promise_demoted(node, "it has lost the lock");
    }
    patroni->switchover_requested = false;
    patroni_become(node, holds && now >= site.recovers_until ? ROLE_PRIMARY : ROLE_REPLICA);
    patroni_touch_member(node, response);
    if (holds && site.replicating) {
        char status[TEXT_BYTES];

        readers_status(status, sizeof(status));
        (void)call("PUT", "/v1/kv/service/" SCOPE "/status", status, NULL);
    } else if (holds && site.probes && site.busy) {
        /* The primary publishes its WAL position. A write that hangs delays its next renewal. */
        (void)call("PUT", "/v1/kv/service/" SCOPE "/status", "{}", NULL);
    }
    return true;
}

void patroni_main(void *context)
{
    const struct node *node = context;
    struct patroni *patroni = node->patroni;
    struct buffer response = {0};
    const struct patroni before = *patroni;

    *patroni = (struct patroni){.process = process_current(), .role = ROLE_REPLICA};
    if (before.keeps_database) {
        patroni->role = before.role;
        patroni->timeline = before.timeline;
    }
    (void)thread_start(patroni_serve, patroni);
    for (;;) {
        const uint64_t began = now, trouble = promise_trouble(node);
        const bool reached = patroni_cycle(node, &response);

        if (reached) {
            patroni->cycle_at = began;
            patroni->cycle_trouble = trouble;
        } else if (patroni->role == ROLE_PRIMARY && !site.failsafe) {
            promise_demoted(node, "a read or a renewal has failed");
            patroni_become(node, ROLE_REPLICA);
        }
        if (reached || site.eager) {
            patroni_register(node);
        }
        /* Patroni repeats a write of the key "sync", whose failure demotes nobody. */
        if (site.retries_write && patroni->role == ROLE_PRIMARY) {
            (void)call_with_retries("PUT", "/v1/kv/service/" SCOPE "/sync", "{}", NULL);
        }
        /* A cycle that has taken longer than loop_wait is followed by the next one at once. */
        const uint64_t next = began + site.patroni.loop_wait;

        thread_sleep((next > now ? next - now : 0) + kernel_random(MS, 100 * MS));
    }
}
