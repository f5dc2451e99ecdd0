/* Finds the REST APIs of Patroni that accept changes without a password.
 *
 * The request is a PATCH of /config without a body. Patroni checks the credentials first, and then
 * refuses the request for its missing length, so even an open API changes nothing. */

#include <stdlib.h>
#include <string.h>

#include "server/base/json.h"
#include "server/config/config.h"
#include "server/diagnostics/doctor/doctor_internal.h"
#include "server/net/check/probe.h"
#include "server/net/check/probe_url.h"
#include "server/state/patroni/patroni.h"

enum {
    MEMBERS_MAX = 4096, /* Further members are not asked. */
    STEP_REQUESTS = 2,
    TIMEOUT_MS = 2000,
};

/* Python's HTTP server writes this. A proxy before Patroni could send the same status without
 * having asked Patroni, but has another text. */
#define LENGTH_REQUIRED "Error code: 411"

struct doctor_rest_api {
    TAILQ_ENTRY(doctor_rest_api) entry;
    struct doctor_round *round;
    struct probe *probe; /* NULL until the request has begun */
    char url[PROBE_HOST_URL_BYTES];
    bool tls;
    char node[GOSSIP_NAME_BYTES_MAX + 1];
    json_t *needs;
    char leader_key[];
};

static void api_free(struct doctor_rest_api *api)
{
    TAILQ_REMOVE(&api->round->apis, api, entry);
    json_decref(api->needs);
    free(api);
}

void doctor_rest_api_add(struct doctor_round *round, struct doctor_subject cluster,
                         struct slice node, struct slice api_url)
{
    /* Whoever may write a member key chooses its URL, and must not be able to direct a server's
     * requests to other hosts. */
    const struct member *member = membership_find_name(round->options->membership, node);
    struct slice host;
    uint32_t port;

    if (member == NULL || member->status != MEMBER_ALIVE || round->api_count == MEMBERS_MAX ||
        !patroni_url_endpoint(api_url, &host, &port) || port > UINT16_MAX) {
        return;
    }
    const size_t key_size = strlen(cluster.leader_key) + 1;
    struct doctor_rest_api *api = calloc(1, sizeof(*api) + key_size);

    if (api == NULL) {
        round->findings.overflowed = true;
        return;
    }
    api->round = round;
    api->tls = slice_starts_with(api_url, SLICE_LITERAL("https:"));
    probe_url_of_host(api->url, api->tls, member->address, (uint16_t)port, "/config");
    memcpy(api->node, member->name, sizeof(api->node));
    memcpy(api->leader_key, cluster.leader_key, key_size);
    api->needs = json_incref(cluster.needs);
    TAILQ_INSERT_TAIL(&round->apis, api, entry);
    round->api_count++;
}

static void api_on_response(void *context, enum probe_status status, struct slice output)
{
    struct doctor_rest_api *api = context;
    const struct slice body = probe_output_body(output);
    const struct doctor_subject subject = {
        .node = api->node, .leader_key = api->leader_key, .needs = api->needs};

    (void)status;
    if (body.size > 0 &&
        memmem(body.data, body.size, LENGTH_REQUIRED, strlen(LENGTH_REQUIRED)) != NULL) {
        doctor_add(&api->round->findings, DOCTOR_PATRONI_OPEN_API, subject, "%s",
                   api->round->options->config->node_name);
    }
    api_free(api);
}

/* The request has no secret, so the API's certificate does not matter. This server must not present
 * its own, which Patroni could accept in place of a password. */
static void api_ask(struct doctor_rest_api *api)
{
    struct doctor_round *round = api->round;
    struct errmsg unused;

    if (api->tls && round->api_tls == NULL) {
        round->findings.overflowed |=
            tls_context_new(&(struct tls_options){.own_authorities = true}, &round->api_tls,
                            &unused) != 0;
    }
    const struct probe_spec spec = {.http = slice_from_text(api->url),
                                    .method = SLICE_LITERAL("PATCH"),
                                    .timeout_ms = TIMEOUT_MS,
                                    .disable_redirects = true,
                                    .tls = round->api_tls,
                                    .tls_skip_verify = true};

    api->probe = probe_start(round->options->loop, &spec, api_on_response, api);
    if (api->probe == NULL) {
        round->findings.overflowed = true;
        api_free(api);
    }
}

bool doctor_rest_api_step(struct doctor_round *round)
{
    struct doctor_rest_api *api = TAILQ_FIRST(&round->apis), *next;

    for (int begun = 0; api != NULL && begun < STEP_REQUESTS; api = next) {
        next = TAILQ_NEXT(api, entry);
        if (api->probe == NULL) {
            api_ask(api);
            begun++;
        }
    }
    return TAILQ_EMPTY(&round->apis);
}

void doctor_rest_api_deinit(struct doctor_round *round)
{
    for (struct doctor_rest_api *api = TAILQ_FIRST(&round->apis), *next; api != NULL; api = next) {
        next = TAILQ_NEXT(api, entry);
        if (api->probe != NULL) {
            probe_cancel(api->probe);
        }
        api_free(api);
    }
    tls_context_free(round->api_tls);
}
