/* Programs other than Patroni take locks and slots of a semaphore, and an operator changes tokens,
 * before and after a backup. Restoring it must bring back their data, and nothing else. An agent
 * must replace the tags that the restore has brought back. */

#include <inttypes.h>
#include <jansson.h>
#include <stdio.h>
#include <string.h>

#include "kv/util/macros.h"
#include "kv/util/uuid.h"
#include "server/base/json.h"
#include "tests/sim/site/site_check.h"
#include "tests/sim/site/site_fault.h"

enum { PROGRAMS = 4, PROGRAM_HOSTS = 2, KEYS = 5, TOKENS = 3, STEPS = 30, ROUNDS = 6 };

#define AUTOPILOT "/v1/operator/autopilot/configuration"

/* An ID is empty while there is no such session or token. */
static char sessions[PROGRAMS][UUID_TEXT_BYTES + 1];
static char tokens[TOKENS][UUID_TEXT_BYTES + 1];
static unsigned serial; /* Makes each value and name unique. */

static const char *const keys[KEYS + 1] = {"a", "b", "c", "d", "e", "slots/.lock"};

/* Sends a request until it succeeds. The caller frees the result. */
static json_t *request(const char *method, const char *target, const char *body)
{
    struct buffer response = {0};

    operate(method, target, slice_from_text(body), &response);
    json_t *result = json_loadb(response.data, response.size, JSON_DECODE_ANY, NULL);

    buffer_deinit(&response);
    return result;
}

/* --- what the programs and the operator do --- */

static void toggle_session(size_t program)
{
    const size_t host = program % PROGRAM_HOSTS;
    char text[TEXT_BYTES];

    if (sessions[program][0] != '\0') {
        (void)snprintf(text, sizeof(text), "/v1/session/destroy/%s", sessions[program]);
        json_decref(request("PUT", text, ""));
        sessions[program][0] = '\0';
        return;
    }
    /* The session depends on a check that no earlier backup has. */
    (void)snprintf(text, sizeof(text),
                   "{\"Node\":\"program%zu\",\"Address\":\"10.1.1.1\","
                   "\"Check\":{\"Name\":\"c%u\",\"Status\":\"passing\"}}",
                   host, ++serial);
    json_decref(request("PUT", "/v1/catalog/register", text));
    (void)snprintf(text, sizeof(text),
                   "{\"Node\":\"program%zu\",\"NodeChecks\":[\"c%u\"],\"LockDelay\":\"0s\","
                   "\"Behavior\":\"%s\"}",
                   host, serial, one_in(2) ? "release" : "delete");
    json_t *created = request("PUT", "/v1/session/create", text);

    (void)snprintf(sessions[program], sizeof(sessions[program]), "%s",
                   json_get_text(created, "ID"));
    json_decref(created);
}

static void write_key(const char *session)
{
    char target[TEXT_BYTES], value[TEXT_BYTES];
    const char *key = keys[pick(0, KEYS - 1)];

    (void)snprintf(value, sizeof(value), "%u", ++serial);
    if (session[0] == '\0') {
        (void)snprintf(target, sizeof(target), "/v1/kv/app/%s", key);
        json_decref(request(one_in(3) ? "DELETE" : "PUT", target, value));
        return;
    }
    (void)snprintf(target, sizeof(target), "/v1/kv/app/%s?%s=%s", key,
                   one_in(3) ? "release" : "acquire", session);
    json_decref(request("PUT", target, value));
}

static void write_semaphore(const char *holder)
{
    char value[TEXT_BYTES];

    (void)snprintf(value, sizeof(value), "{\"Limit\":1,\"Holders\":{\"%s\":true}}", holder);
    json_decref(request("PUT", "/v1/kv/app/slots/.lock", value));
}

static void toggle_token(char *accessor)
{
    char text[TEXT_BYTES];

    if (accessor[0] != '\0') {
        (void)snprintf(text, sizeof(text), "/v1/acl/token/%s", accessor);
        json_decref(request("DELETE", text, ""));
        accessor[0] = '\0';
        return;
    }
    (void)snprintf(text, sizeof(text), "{\"Name\":\"n%u\"}", ++serial);
    json_decref(request("PUT", one_in(2) ? "/v1/acl/policy" : "/v1/acl/role", text));
    json_t *created = request("PUT", "/v1/acl/token", "{}");

    (void)snprintf(accessor, sizeof(tokens[0]), "%s", json_get_text(created, "AccessorID"));
    json_decref(created);
}

static void work(void)
{
    char body[TEXT_BYTES];

    for (uint64_t steps = pick(1, STEPS); steps > 0; steps--) {
        const size_t program = pick(0, PROGRAMS - 1);

        if (one_in(4)) {
            toggle_session(program);
        } else if (one_in(6)) {
            write_semaphore(sessions[program]);
        } else if (one_in(6) && site.acl) {
            toggle_token(tokens[pick(0, TOKENS - 1)]);
        } else {
            write_key(sessions[program]);
        }
    }
    (void)snprintf(body, sizeof(body), "{\"MinQuorum\":%" PRIu64 "}", one_in(2) ? 0 : pick(1, 7));
    json_decref(request("PUT", AUTOPILOT, body));
}

/* --- the property --- */

/* Returns an object with the responses to some reads, by their paths, and with the entries of the
 * keys. The caller frees it. */
static json_t *observe(void)
{
    static const char *const paths[] = {"/v1/session/node/program0",
                                        "/v1/session/node/program1",
                                        "/v1/health/node/program0",
                                        "/v1/health/node/program1",
                                        AUTOPILOT,
                                        "/v1/acl/tokens",
                                        "/v1/acl/policies",
                                        "/v1/acl/roles"};
    json_t *state = json_object(), *entries = request("GET", "/v1/kv/?recurse", ""), *entry;
    size_t at;

    for (size_t i = 0; i < ARRAY_COUNT(paths); i++) {
        if (site.acl || strstr(paths[i], "/acl/") == NULL) {
            (void)json_object_set_new(state, paths[i], request("GET", paths[i], ""));
        }
    }
    json_array_foreach(entries, at, entry)
    {
        struct slice key = json_get_slice(entry, "Key");

        if (slice_take_prefix(&key, SLICE_LITERAL("app/"))) {
            (void)json_object_set(state, key.data, entry);
        }
    }
    json_decref(entries);
    return state;
}

static void expect_same(const json_t *expected, const json_t *found, const char *name)
{
    const json_t *a = json_object_get(expected, name), *b = json_object_get(found, name);

    if (a != b && !json_equal(a, b)) {
        fail("backup: after the restore, %s is %s instead of %s", name,
             b != NULL ? json_dumps(b, JSON_ENCODE_ANY) : "missing",
             a != NULL ? json_dumps(a, JSON_ENCODE_ANY) : "missing");
    }
}

/* Returns true if the key is locked, or lists a live holder of the semaphore. */
static bool is_held(const json_t *state, const char *key)
{
    const json_t *entry = json_object_get(state, key);
    struct buffer value = {0};
    bool held = json_object_get(entry, "Session") != NULL;

    (void)json_base64_decode(&value, json_get_slice(entry, "Value"), NULL);
    buffer_append_char(&value, '\0');
    for (size_t i = 0; i < PROGRAMS; i++) {
        held |= sessions[i][0] != '\0' && strstr(value.data, sessions[i]) != NULL;
    }
    buffer_deinit(&value);
    return held;
}

static uint64_t min_quorum_of(const json_t *state)
{
    return json_get_u64(json_object_get(state, AUTOPILOT), "MinQuorum");
}

static void check_restored(const json_t *saved, const json_t *before, const json_t *after)
{
    const uint64_t offered = min_u64(min_quorum_of(saved), site.server_count);
    char path[TEXT_BYTES];

    for (size_t host = 0; host < PROGRAM_HOSTS; host++) {
        (void)snprintf(path, sizeof(path), "/v1/session/node/program%zu", host);
        expect_same(before, after, path);
        if (json_array_size(json_object_get(before, path)) > 0) {
            (void)snprintf(path, sizeof(path), "/v1/health/node/program%zu", host);
            expect_same(before, after, path);
        }
    }
    expect_same(before, after, "/v1/acl/tokens");
    expect_same(before, after, "/v1/acl/policies");
    expect_same(before, after, "/v1/acl/roles");
    for (size_t i = 0; i < ARRAY_COUNT(keys); i++) {
        if (is_held(before, keys[i]) || is_held(after, keys[i])) {
            expect_same(before, after, keys[i]);
        } else if (!is_held(saved, keys[i])) {
            expect_same(json_object_get(saved, keys[i]), json_object_get(after, keys[i]), "Value");
        }
    }
    if (min_quorum_of(after) != (min_quorum_of(before) > 0 ? min_quorum_of(before) : offered)) {
        fail("backup: the restore has changed MinQuorum from %" PRIu64 " to %" PRIu64,
             min_quorum_of(before), min_quorum_of(after));
    }
}

static void transfer_soon(void *context)
{
    bool *running = context;

    thread_sleep(pick(0, 20 * MS));
    operate("POST", "/v1/operator/raft/transfer-leader", SLICE_EMPTY, NULL);
    *running = false;
}

/* --- an agent's tags --- */

/* Requires that the catalog soon shows the tag that was registered last. */
static void await_tag(const char *tag)
{
    struct buffer response = {0};
    char target[TEXT_BYTES];

    (void)snprintf(target, sizeof(target), "/v1/catalog/service/worker?tag=%.32s", tag);
    for (const uint64_t began = now;; thread_sleep(100 * MS)) {
        operate("GET", target, SLICE_EMPTY, &response);
        if (slice_starts_with(buffer_slice(&response), SLICE_LITERAL("[{"))) {
            break;
        }
        if (now - began > CONVERGENCE) {
            if (check_exceeds(CHECK_CATALOG, now - began)) {
                fail("catalog: the worker lacks the tag %s, which its agent was given", tag);
            }
            break;
        }
    }
    buffer_deinit(&response);
}

static void register_tag(const char *tag)
{
    char body[TEXT_BYTES];

    (void)snprintf(body, sizeof(body),
                   "{\"Name\":\"worker\",\"Tags\":[\"%s\"],\"EnableTagOverride\":true}", tag);
    (void)http_call(site.applications->host, "PUT", "/v1/agent/service/register",
                    slice_from_text(body), OPERATOR_TIMEOUT, NULL);
    await_tag(tag);
}

/* Patroni's hosts cannot show this, because a restore leaves a node with a session as it is. */
static void restore_old_tag(struct buffer *backup)
{
    register_tag("old");
    operate("GET", "/v1/snapshot", SLICE_EMPTY, backup);
    register_tag("new");
    thread_sleep(pick(5 * SECOND, 15 * SECOND)); /* Other nodes may keep changing meanwhile. */
    restore(backup);
    await_tag("new");
}

void fault_backup(void)
{
    struct buffer backup = {0};

    restore_old_tag(&backup);
    for (unsigned round = 0; round < ROUNDS; round++) {
        work();
        json_t *saved = observe();

        operate("GET", "/v1/snapshot", SLICE_EMPTY, &backup);
        work();
        json_t *before = observe();
        bool transferring = one_in(2);

        if (transferring) {
            (void)thread_start(transfer_soon, &transferring);
        }
        restore(&backup);
        while (transferring) {
            thread_sleep(100 * MS);
        }
        json_t *after = observe();

        check_restored(saved, before, after);
        json_decref(saved);
        json_decref(before);
        json_decref(after);
    }
    buffer_deinit(&backup);
}
