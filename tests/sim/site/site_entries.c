/* Makes entries slow, so that a worker applies them, and each server takes another time for that.
 * Reads and renewals must pass those that do not concern them, and no others. */

#include <inttypes.h>
#include <jansson.h>
#include <stdio.h>

#include "kv/util/macros.h"
#include "server/base/json.h"
#include "server/state/commands/command.h"
#include "tests/sim/site/site_fault.h"

enum { CHANGES = 40, DELETES = 40 };

#define ENTRY_TIME_MAX (250 * MS)
#define PROMPT_TIME SECOND
#define PATIENT_TIME (90 * SECOND)
#define LATE_TOKEN "5173a000-0000-4000-8000-0000000000b1"

static enum { SLOW_NONE, SLOW_DELETES, SLOW_MANY } slow;
static uint64_t restore_time; /* The last step of a restore takes from this long to half more. */
static unsigned threads;      /* the running threads of this file, apart from the fault's own */
static unsigned serial;
static char session[UUID_TEXT_BYTES + 1];

static bool is_slow(uint64_t index, struct slice command)
{
    const struct slice inner = command_unwrap(command);

    if (slow == SLOW_MANY) {
        return (index + site.seed) % 3 != 0;
    }
    return slow == SLOW_DELETES && command_type_of(inner) == COMMAND_KV &&
           command_kv_verb_of(inner) == COMMAND_KV_DELETE_PREFIX;
}

/* The event loop limits the work of a command, and a worker does not. Without an observer, the
 * command has been applied before. */
WRAP(int, command_apply,
     (struct store_txn * txn, uint64_t term, uint64_t index, struct slice command,
      const struct command_observer *observer, struct command_result *result))
{
    if (observer != NULL && restore_time > 0 && command_replaces_state(command)) {
        thread_sleep(kernel_random(restore_time, restore_time * 3 / 2));
    } else if (observer != NULL && is_slow(index, command)) {
        if (txn->work_max.operations > 0) {
            store_fail(txn, STORE_EWORK);
            return txn->failure;
        }
        /* A server that is often much slower than the others would rightly fall behind. */
        thread_sleep(
            kernel_random(slow == SLOW_MANY ? MS : ENTRY_TIME_MAX * 3 / 4, ENTRY_TIME_MAX));
    }
    return REAL(command_apply)(txn, term, index, command, observer, result);
}

static const struct host *any_server(void)
{
    return site.nodes[kernel_random(0, site.server_count - 1)].host;
}

/* Sends a request through any server. It must succeed within `limit`. */
static void demand(const char *method, const char *target, struct slice body, uint64_t limit,
                   struct buffer *response)
{
    int status = http_call(any_server(), method, target, body, limit, response);

    /* If a server draws several long times in a row, it is behind, and fails a write that waits. */
    if (status == 500 && slow == SLOW_MANY) {
        thread_sleep(SECOND);
        status = http_call(any_server(), method, target, body, limit, response);
    }
    if (status != 200) {
        fail("passing: %s %s has got status %d within %" PRIu64 " ms", method, target, status,
             limit / MS);
    }
}

static void put(const char *target, const char *body)
{
    demand("PUT", target, slice_from_text(body), PATIENT_TIME, NULL);
}

static void await_threads(void)
{
    while (threads > 0) {
        thread_sleep(10 * MS);
    }
}

/* --- no read passes what concerns it --- */

static void register_program(const char *name, const char *status)
{
    char body[TEXT_BYTES];

    (void)snprintf(body, sizeof(body),
                   "{\"Node\":\"%s\",\"ID\":\"5173a000-0000-4000-8000-0000000000c1\",\"Address\":"
                   "\"10.1.1.1\",\"Check\":{\"Name\":\"alive\",\"Status\":\"%s\"}}",
                   name, status);
    put("/v1/catalog/register", body);
}

/* Gives a new session the key app/own/lock, beside app/own/value. */
static void prepare(void)
{
    struct buffer response = {0};
    char target[TEXT_BYTES];

    register_program("program", "critical"); /* This ends the last session. */
    register_program("program", "passing");
    demand("PUT", "/v1/session/create",
           SLICE_LITERAL("{\"Node\":\"program\",\"NodeChecks\":[\"alive\"],\"LockDelay\":\"0s\"}"),
           PATIENT_TIME, &response);
    json_t *created = json_loadb(response.data, response.size, 0, NULL);

    (void)snprintf(session, sizeof(session), "%s", json_get_text(created, "ID"));
    (void)snprintf(target, sizeof(target), "/v1/kv/app/own/lock?acquire=%s", session);
    put(target, "");
    (void)snprintf(target, sizeof(target), "%u", ++serial);
    put("/v1/kv/app/own/value", target);
    json_decref(created);
    buffer_deinit(&response);
}

static void change(const struct buffer *backup)
{
    static const struct {
        const char *method, *target, *body;
    } changes[] = {
        {"PUT", "/v1/kv/app/own/value", "changed"},
        {"DELETE", "/v1/kv/app/?recurse", ""},
        {"PUT", "/v1/txn", "[{\"KV\":{\"Verb\":\"delete-tree\",\"Key\":\"app/o\"}}]"},
        {"PUT", "/v1/txn", "[{\"Node\":{\"Verb\":\"delete\",\"Node\":{\"Node\":\"program\"}}}]"},
        {"PUT", "/v1/catalog/deregister", "{\"Node\":\"Program\"}"},
    };
    const uint64_t kind = pick(0, ARRAY_COUNT(changes) + 3);
    char target[TEXT_BYTES];

    if (kind < ARRAY_COUNT(changes)) {
        demand(changes[kind].method, changes[kind].target, slice_from_text(changes[kind].body),
               PATIENT_TIME, NULL);
    } else if (kind == ARRAY_COUNT(changes)) {
        (void)snprintf(target, sizeof(target), "/v1/session/destroy/%s", session);
        put(target, "");
    } else if (kind == ARRAY_COUNT(changes) + 1) {
        register_program(one_in(2) ? "renamed" : "program", "critical");
    } else {
        demand("PUT", "/v1/snapshot", buffer_slice(backup), PATIENT_TIME, NULL);
    }
}

struct repeated {
    const struct host *server;
    const char *method, *target;
};

/* Repeats a request after the server has applied all entries. Nothing changes in between. */
static void repeat_main(void *context)
{
    const struct repeated *request = context;
    struct buffer bodies[2] = {0};
    int statuses[2];

    for (size_t i = 0; i < 2; i++) {
        statuses[i] = http_call(request->server, request->method, request->target, SLICE_EMPTY,
                                PATIENT_TIME, &bodies[i]);
        (void)http_call(request->server, "GET", "/v1/catalog/nodes", SLICE_EMPTY, PATIENT_TIME,
                        NULL);
    }
    if (statuses[0] != statuses[1] ||
        !slice_equal(buffer_slice(&bodies[0]), buffer_slice(&bodies[1]))) {
        fail("stale: %s on %s has missed an acknowledged write", request->target,
             request->server->name);
    }
    buffer_deinit(&bodies[0]);
    buffer_deinit(&bodies[1]);
    threads--;
}

static void check_current(const char *method, const char *target)
{
    static struct repeated requests[8 * ALL_HOSTS];
    static size_t next;

    for (size_t i = 0; i < site.server_count; i++) {
        struct repeated *request = &requests[next++ % ARRAY_COUNT(requests)];

        *request = (struct repeated){site.nodes[i].host, method, target};
        threads++;
        (void)thread_start(repeat_main, request);
    }
}

static void change_and_read(const struct buffer *backup)
{
    char renewal[TEXT_BYTES];

    for (unsigned i = 0; i < CHANGES; i++) {
        slow = SLOW_NONE;
        prepare();
        (void)snprintf(renewal, sizeof(renewal), "/v1/session/renew/%s", session);
        slow = SLOW_MANY;
        change(backup);
        check_current("GET", "/v1/kv/app/own/?recurse");
        check_current("GET", "/v1/kv/app/own/lock?consistent");
        check_current("PUT", renewal);
        await_threads();
        /* Slow entries without a break would make a server unfit, and fail its requests. */
        thread_sleep(ENTRY_TIME_MAX);
    }
    slow = SLOW_NONE;
}

/* The restore keeps the cluster's keys, but takes away the token that reads them. */
static void restore_token_away(const struct buffer *backup)
{
    put("/v1/acl/token", "{\"SecretID\":\"" LATE_TOKEN "\",\"Policies\":[{\"Name\":\"p2\"}]}");
    demand("PUT", "/v1/snapshot?replace-acls", buffer_slice(backup), PATIENT_TIME, NULL);
    check_current("GET", "/v1/kv/service/" SCOPE "/initialize?token=" LATE_TOKEN);
    await_threads();
}

/* --- Patroni does not wait for what does not concern it --- */

static void delete_main(void *context)
{
    (void)context;
    for (unsigned i = 0; i < DELETES; i++) {
        demand("DELETE", "/v1/kv/other/?recurse", SLICE_EMPTY, PATIENT_TIME, NULL);
    }
    threads--;
}

static void restore_main(void *backup)
{
    demand("PUT", "/v1/snapshot", buffer_slice(backup), PATIENT_TIME, NULL);
    threads--;
}

/* Writes one of the cluster's keys for as long as the other thread runs. */
static void write_main(void *limit)
{
    while (threads > 1) {
        demand("PUT", "/v1/kv/service/" SCOPE "/failsafe", SLICE_LITERAL("{}"), *(uint64_t *)limit,
               NULL);
        thread_sleep(kernel_random(0, 20 * MS));
    }
    threads--;
}

static void cycle_during(void (*disturb)(void *), void *context, uint64_t write_limit)
{
    const struct patroni *primary = primary_or_first()->patroni;
    char renewal[TEXT_BYTES];

    (void)snprintf(renewal, sizeof(renewal), "/v1/session/renew/%s", primary->session);
    threads = 2;
    (void)thread_start(disturb, context);
    (void)thread_start(write_main, &write_limit);
    for (; threads > 0; thread_sleep(kernel_random(MS, 200 * MS))) {
        demand("GET", "/v1/kv/service/" SCOPE "/?recurse", SLICE_EMPTY, PROMPT_TIME, NULL);
        demand("PUT", renewal, SLICE_EMPTY, PROMPT_TIME, NULL);
        if (primary->role != ROLE_PRIMARY) {
            fail("passing: the primary has been demoted");
        }
    }
}

void fault_entries(void)
{
    struct buffer backup = {0};

    put("/v1/kv/service/" SCOPE "/initialize", "7290000000000000000");
    prepare();
    operate("GET", "/v1/snapshot", SLICE_EMPTY, &backup);
    site.restored_at = NEVER;
    restore_time = ENTRY_TIME_MAX;
    change_and_read(&backup);
    if (site.acl) {
        restore_token_away(&backup);
    }
    slow = SLOW_DELETES;
    cycle_during(delete_main, NULL, PROMPT_TIME);
    slow = SLOW_NONE;
    /* This outlasts rpc_hold_timeout and Patroni's retry_timeout, and sometimes its ttl. */
    restore_time = pick(10 * SECOND, 35 * SECOND);
    cycle_during(restore_main, &backup, PATIENT_TIME);
    restore_time = 0;
    site.restored_at = now;
    buffer_deinit(&backup);
}
