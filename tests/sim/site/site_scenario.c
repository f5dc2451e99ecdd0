/* The scenario of a run of the site simulator: it starts the site, and then injects a few faults.
 * After each one, it repairs everything and waits until the site has settled. */

#include <stdio.h>

#include "tests/sim/site/site.h"

enum { EPISODES = 2, TEXT_BYTES = 256 };

#define SETTLE_TIME_MAX (90 * SECOND)

void operate(const char *method, const char *target, struct slice body, struct buffer *response)
{
    for (const uint64_t end = now + 2 * SETTLE_TIME_MAX; now < end; thread_sleep(200 * MS)) {
        const struct node *leader = check_leader();

        if (leader != NULL &&
            http_call(leader->host, method, target, body, OPERATOR_TIMEOUT, response) == 200) {
            return;
        }
    }
    fail("settle: %s %s keeps failing", method, target);
}

void create_tokens(void)
{
    static const struct {
        const char *secret, *rules;
    } tokens[] = {
        {TOKEN_DNS, "node_prefix '' { policy = 'read' } service_prefix '' { policy = 'read' }"},
        {TOKEN_AGENT, "node_prefix '' { policy = 'write' } service_prefix '' { policy = 'read' }"},
        {TOKEN_PATRONI, "key_prefix 'service/" SCOPE "/' { policy = 'write' } service '" SCOPE
                        "' { policy = 'write' } session_prefix '' { policy = 'write' }"},
    };
    struct buffer body = {0};

    for (size_t i = 0; site.acl && i < sizeof(tokens) / sizeof(tokens[0]); i++) {
        buffer_clear(&body);
        buffer_printf(&body, "{\"Name\":\"p%zu\",\"Rules\":\"", i);
        for (const char *at = tokens[i].rules; *at != '\0'; at++) {
            buffer_append_slice(&body, *at == '\'' ? SLICE_LITERAL("\\\"") : slice_from(at, 1));
        }
        buffer_append_text(&body, "\"}");
        operate("PUT", "/v1/acl/policy", buffer_slice(&body), NULL);
        buffer_clear(&body);
        buffer_printf(&body, "{\"SecretID\":\"%s\",\"Policies\":[{\"Name\":\"p%zu\"}]}",
                      tokens[i].secret, i);
        operate("PUT", "/v1/acl/token", buffer_slice(&body), NULL);
    }
    buffer_deinit(&body);
}

/* Waits until the site has been fully healthy for one to three seconds in a row. Reports a
 * violation if it is still unhealthy after SETTLE_TIME_MAX. */
static void settle(void)
{
    const uint64_t end = now + SETTLE_TIME_MAX,
                   calm = random_from(&site.random, SECOND, 3 * SECOND);

    for (uint64_t since = now; now - since < calm; thread_sleep(100 * MS)) {
        const char *missing = check_unsettled();

        if (missing != NULL && now > end) {
            fail("settle: %s, although all faults have ended", missing);
            return;
        }
        since = missing != NULL ? now : since;
    }
    trace("the site has settled");
    check_states();
    site.rewound = false;
    if (site.sessions_safe_since == NEVER) {
        site.sessions_safe_since = now;
    }
}

/* Changes an unrelated node through the local agent, so that the catalog's indexes keep moving. */
static void writer_main(void *context)
{
    char body[TEXT_BYTES];

    (void)context;
    for (unsigned count = 0;; count++) {
        (void)snprintf(body, sizeof(body),
                       "{\"Node\":\"batch\",\"Address\":\"10.1.0.2\",\"Service\":"
                       "{\"Service\":\"batch\",\"Tags\":[\"run%u\"]}}",
                       count);
        const uint64_t began_at = now;

        check_write(began_at, http_call(site.applications->host, "PUT", "/v1/catalog/register",
                                        slice_from_text(body), 2 * SECOND, NULL) != 200);
        thread_sleep(500 * MS);
    }
}

void scenario_main(void *context)
{
    (void)context;
    for (size_t i = 0; i < site.node_count; i++) {
        node_start(&site.nodes[i]);
        thread_sleep(random_from(&site.random, 0, 100 * MS));
    }
    create_tokens();
    if (site.busy) {
        (void)thread_start(writer_main, NULL);
    }
    settle();
    if (site.probes) {
        probes_start();
    }
    for (unsigned i = 0; i < EPISODES; i++) {
        if (site.probes) {
            thread_sleep(CONTACT_TIME_MAX); /* The probes excuse agents that have just started. */
        }
        fault_episode();
        settle();
    }
    site.finished = true;
}
