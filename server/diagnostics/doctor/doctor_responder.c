/* Prepares and sends a host's report. Each step runs from the session's timer, so that none runs
 * inside a callback of gossip or of the connection. */

#include "server/diagnostics/doctor/doctor_responder.h"

#include <openssl/evp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "dns/dns.h"
#include "kv/util/macros.h"
#include "server/base/handle.h"
#include "server/base/json.h"
#include "server/base/version.h"
#include "server/base/wall.h"
#include "server/cluster/forward/upstream.h"
#include "server/config/config.h"
#include "server/consensus/consensus.h"
#include "server/diagnostics/doctor/doctor.h"
#include "server/gossip/membership.h"
#include "server/gossip/pool.h"

enum {
    SESSIONS_MAX = 16,
    CONNECT_MS = 1000, /* A failed attempt to connect is repeated for up to this long. */
    CALL_MS = 8000,
    NAMES_BYTES_MAX = 2 * 1024 * 1024, /* maximum size of the list of the primaries' names */
    STEP_NAMES = 128,
    MEASURE_STEP_MS = 20,
    WRONG_NAMES_MAX = 3, /* Further wrong answers are not reported. */
    /* A longer TTL delays a failover noticeably. It is a third of Patroni's default ttl. */
    NAME_TTL_S_MAX = 10,
    STALE_MS = 10 * 1000, /* the threshold of the alert ProconsulStaleDNS */
    DIGEST_BYTES = 8,
};

/* The tokens that a server checks. That of DNS comes last, because its response has the names. */
static const enum acl_use uses[] = {ACL_USE_AGENT, ACL_USE_DEFAULT, ACL_USE_FILES, ACL_USE_DNS};

enum session_state {
    SESSION_NEW,
    SESSION_TOKENS,
    SESSION_NAMES,
    SESSION_REPORT,
    SESSION_FAILED,
    SESSION_OVER
};

struct doctor_session {
    LIST_ENTRY(doctor_session) entry;
    struct doctor_responder *responder;
    uv_timer_t timer;
    char server[GOSSIP_NAME_BYTES_MAX + 1];
    struct uuid ticket;
    enum session_state state;
    struct upstream *upstream;
    size_t next_use;
    struct buffer names; /* the JSON array from doctor_check_token */
    size_t names_at;     /* the offset of the bracket or comma before the next name */
    size_t wrong_count;
    bool ttl_reported;
    struct doctor_findings findings;
};

static void session_on_timer(uv_timer_t *timer);

static void session_continue(struct doctor_session *session, enum session_state state)
{
    session->state = state;
    (void)uv_timer_start(&session->timer, session_on_timer, 1, 0); /* The handle is open. */
}

static void session_free(struct doctor_session *session)
{
    LIST_REMOVE(session, entry);
    upstream_free(session->upstream);
    buffer_deinit(&session->names);
    doctor_findings_deinit(&session->findings);
    uv_close((uv_handle_t *)&session->timer, handle_free_data);
}

static void session_connect(struct doctor_session *session)
{
    const struct doctor_responder *responder = session->responder;
    const struct member *server =
        membership_find_name(responder->membership, slice_from_text(session->server));
    const struct upstream_options options = {.loop = responder->loop,
                                             .datacenter = responder->config->datacenter,
                                             .node_name = responder->config->node_name,
                                             .trust = responder->trust,
                                             .hold_ms = CONNECT_MS,
                                             .for_server = true};

    if (server == NULL || server->server_port == 0 || server->status != MEMBER_ALIVE ||
        upstream_new(&options, &session->upstream, NULL) != 0) {
        session_continue(session, SESSION_OVER);
        return;
    }
    upstream_set_cluster(session->upstream, membership_cluster(responder->membership));
    upstream_set_servers(session->upstream,
                         &(struct upstream_server){.id = server->id,
                                                   .name = server->name,
                                                   .address = server->address,
                                                   .port = server->server_port},
                         1);
    responder->measure(responder->context);
    session_continue(session, SESSION_TOKENS);
}

/* Sends `request` with the ticket. `path` must end so that a query parameter can follow. */
static void session_call(struct doctor_session *session, const char *path,
                         struct upstream_request request, upstream_done done)
{
    char ticket[UUID_TEXT_BYTES + 1], target[160];

    uuid_format(&session->ticket, ticket);
    (void)snprintf(target, sizeof(target), "%sticket=%s", path, ticket);
    request.target = slice_from_text(target);
    request.timeout_ms = CALL_MS;
    request.response_bytes_max = NAMES_BYTES_MAX;
    if (upstream_call(session->upstream, &request, done, session) == NULL) {
        session_continue(session, SESSION_OVER);
    }
}

/* --- tokens --- */

static void session_on_checked(void *context, const struct upstream_response *response)
{
    struct doctor_session *session = context;

    if (response->status == 200) {
        buffer_clear(&session->names);
        buffer_append_slice(&session->names, response->body);
        session->next_use++;
        session_continue(session, SESSION_TOKENS);
    } else if (response->status == 403) {
        /* A server in standby for a migration refuses the tokens, which it cannot check yet. */
        session->next_use++;
        session_continue(session, SESSION_TOKENS);
    } else if (response->status != 0 || upstream_server_name(session->upstream) != NULL) {
        session_continue(session, SESSION_OVER); /* The server calls again if it still waits. */
    } else if (!upstream_has_failed(session->upstream)) {
        /* A busy host or server can need seconds for the handshake. The attempt continues, and has
         * the same timeouts as a connection for Patroni's requests. */
        session_continue(session, SESSION_TOKENS);
    } else {
        doctor_add(&session->findings, DOCTOR_HOST_CANNOT_CONNECT, (struct doctor_subject){0},
                   "%.*s", (int)(response->body.size < 200 ? response->body.size : 200),
                   response->body.data);
        session_continue(session, SESSION_FAILED);
    }
}

static bool token_is_used(const struct doctor_responder *responder, enum acl_use use)
{
    if (use == ACL_USE_DNS) {
        return responder->dns != NULL;
    }
    return use == ACL_USE_AGENT || responder->config->acl.tokens[use][0] != '\0';
}

static void session_check_token(struct doctor_session *session)
{
    const struct doctor_responder *responder = session->responder;
    char path[96];

    while (session->next_use < ARRAY_COUNT(uses) &&
           !token_is_used(responder, uses[session->next_use])) {
        session->next_use++;
    }
    if (session->next_use == ARRAY_COUNT(uses)) {
        session_continue(session, SESSION_NAMES);
        return;
    }
    const enum acl_use use = uses[session->next_use];

    (void)snprintf(path, sizeof(path), DOCTOR_CHECK_PATH "?stale&use=%s&", acl_use_name(use));
    session_call(session, path,
                 (struct upstream_request){.method = "GET",
                                           .token = acl_secret_for(&responder->config->acl, use)},
                 session_on_checked);
}

/* --- DNS --- */

/* Such a server answers from another one, so its own store says nothing about its answers. */
static bool is_unfit_server(const struct doctor_responder *responder)
{
    return responder->consensus != NULL && consensus_fitness(responder->consensus) != CONSENSUS_FIT;
}

/* Returns true if each word of `found` is a word of `expected`. A host may limit the number of
 * records, so it need not have all. */
static bool addresses_are_within(const char *found, const char *expected)
{
    char word[DNS_PEEK_TEXT_BYTES + 2], padded[DNS_PEEK_TEXT_BYTES + 2];

    (void)snprintf(padded, sizeof(padded), " %s ", expected);
    for (size_t size; *found != '\0'; found += size + (found[size] == ' ')) {
        size = strcspn(found, " ");
        (void)snprintf(word, sizeof(word), " %.*s ", (int)size, found);
        if (strstr(padded, word) == NULL) {
            return false;
        }
    }
    return true;
}

static void session_check_name(struct doctor_session *session, struct dns_peek *peek,
                               const json_t *primary)
{
    const char *name = json_slice(json_array_get(primary, 0)).data;
    const char *expected = json_slice(json_array_get(primary, 1)).data;
    struct dns_peeked peeked;

    /* A client agent would fetch a name that it lacks from a server, with the token that the server
     * has just checked. Fetching it now could evict a name that applications need in an outage. */
    if (!dns_peek(peek, name, &peeked)) {
        return;
    }
    const bool wrong = !peeked.found || !addresses_are_within(peeked.text, expected);
    const bool cached = !wrong && peeked.ttl_s > NAME_TTL_S_MAX && !session->ttl_reported;
    const struct doctor_subject subject = {.about_node = json_slice(json_array_get(primary, 2)),
                                           .about_service = json_slice(json_array_get(primary, 3))};

    if (wrong && session->wrong_count++ < WRONG_NAMES_MAX) {
        doctor_add(&session->findings, DOCTOR_DNS_WRONG, subject, "%s with %s instead of %s", name,
                   peeked.text, expected);
    } else if (cached) {
        session->ttl_reported = true;
        doctor_add(&session->findings, DOCTOR_DNS_TTL, subject, "%s for %u seconds", name,
                   peeked.ttl_s);
    }
}

/* Checks the next names, and returns true if none is left. */
static bool session_check_names(struct doctor_session *session)
{
    const struct buffer *names = &session->names;
    const struct doctor_responder *responder = session->responder;
    struct dns_peek *peek = responder->dns == NULL || is_unfit_server(responder)
                                ? NULL
                                : dns_server_peek(responder->dns);
    bool done = peek == NULL;

    for (int i = 0; i < STEP_NAMES && !done; i++) {
        const size_t at = session->names_at + 1;
        json_error_t error;
        json_t *primary = at < names->size ? json_loadb(names->data + at, names->size - at,
                                                        JSON_DISABLE_EOF_CHECK, &error)
                                           : NULL;

        done = primary == NULL;
        if (!done) {
            session->names_at = at + (size_t)error.position;
            session_check_name(session, peek, primary);
        }
        json_decref(primary);
    }
    dns_peek_free(peek);
    return done;
}

static void session_check_staleness(struct doctor_session *session)
{
    struct dns_stats stats;

    if (is_unfit_server(session->responder)) {
        doctor_add(&session->findings, DOCTOR_SERVER_UNFIT, (struct doctor_subject){0}, "%s", "");
    } else if (session->responder->dns != NULL) {
        dns_server_stats(session->responder->dns, &stats);
        if (stats.age_known && stats.age_ms > STALE_MS) {
            doctor_add(&session->findings, DOCTOR_DNS_STALE, (struct doctor_subject){0}, "%s", "");
        }
    }
}

/* --- the report --- */

/* Appends a digest that depends on the set of gossip keys and on which of them is the primary one.
 * It does not reveal the keys, and the server does not show it either. */
static void put_keyring(struct buffer *out, const struct gossip_keyring *keyring)
{
    unsigned char sum[DIGEST_BYTES] = {0};

    for (size_t i = 0; i < keyring->count; i++) {
        char input[1 + KEYRING_KEY_BYTES_MAX] = {i == 0 ? 'p' : 's'};
        unsigned char digest[EVP_MAX_MD_SIZE] = {0};

        memcpy(input + 1, keyring->keys[i].bytes, keyring->keys[i].size);
        (void)EVP_Digest(input, sizeof(input), digest, NULL, EVP_sha256(), NULL);
        for (size_t k = 0; k < DIGEST_BYTES; k++) {
            sum[k] ^= digest[k];
        }
    }
    json_member(out, "Keyring");
    json_put_base64(out, slice_from((const char *)sum, sizeof(sum)));
}

/* Appends `value` unless it is NULL or would leave too little room for the findings. Releases it.
 */
static void put_object(struct buffer *out, const char *name, json_t *value)
{
    char *text = json_dumps(value, JSON_COMPACT);

    if (text != NULL && out->size + strlen(text) < DOCTOR_REPORT_BYTES_MAX * 3 / 4) {
        json_member_json(out, name, text);
    }
    free(text);
    json_decref(value);
}

/* Appends the report. A short one must fit into a datagram. */
static void session_put_report(struct doctor_session *session, bool is_short, struct buffer *out)
{
    const struct doctor_responder *responder = session->responder;

    responder->inspect(responder->context, &session->findings);
    session_check_staleness(session);
    buffer_append_char(out, '{');
    json_member_text(out, "Version", PROCONSUL_VERSION);
    json_member_u64(out, "Time", wall_now_ms());
    put_keyring(out, gossip_keyring(pool_gossip(membership_pool(responder->membership))));
    if (responder->config->server && !is_short) {
        put_object(out, "Settings", responder->settings(responder->context));
    }
    if (!is_short) {
        put_object(out, "Files", responder->files(responder->context));
    }
    json_member_open(out, "Findings", '[');
    doctor_put_reported(&session->findings, out,
                        (is_short ? GOSSIP_DIRECT_BYTES_MAX : DOCTOR_REPORT_BYTES_MAX) -
                            strlen("]}"));
    buffer_append_text(out, "]}");
}

static void session_on_reported(void *context, const struct upstream_response *response)
{
    (void)response; /* The server reports this host as silent if the request has failed. */
    session_continue(context, SESSION_OVER);
}

static void session_report(struct doctor_session *session)
{
    struct buffer report = {0};

    session_put_report(session, false, &report);
    session_call(session, DOCTOR_REPORT_PATH "?",
                 (struct upstream_request){.method = "PUT", .body = buffer_slice(&report)},
                 session_on_reported);
    buffer_deinit(&report);
}

/* Reports through gossip, because the reason why no connection is possible is what the operator
 * needs to know. An expired certificate is the usual one. */
static void session_report_failure(struct doctor_session *session)
{
    struct buffer message = {0};

    buffer_append_char(&message, DOCTOR_MESSAGE_REPORT);
    buffer_append(&message, &session->ticket, sizeof(session->ticket));
    session_put_report(session, true, &message);
    gossip_send_direct(pool_gossip(membership_pool(session->responder->membership)),
                       slice_from_text(session->server), buffer_slice(&message));
    buffer_deinit(&message);
}

static void session_on_timer(uv_timer_t *timer)
{
    struct doctor_session *session = timer->data;

    switch (session->state) {
    case SESSION_NEW:
        session_connect(session);
        break;
    case SESSION_TOKENS:
        session_check_token(session);
        break;
    case SESSION_NAMES:
        session_continue(session, session_check_names(session) ? SESSION_REPORT : SESSION_NAMES);
        break;
    case SESSION_REPORT:
        if (session->responder->is_measuring(session->responder->context)) {
            (void)uv_timer_start(timer, session_on_timer, MEASURE_STEP_MS, 0); /* It is open. */
        } else {
            session_report(session);
        }
        break;
    case SESSION_FAILED:
        session_report_failure(session);
        session_free(session);
        break;
    case SESSION_OVER:
        session_free(session);
        break;
    }
}

void doctor_responder_call(struct doctor_responder *responder, struct slice server,
                           const struct uuid *ticket)
{
    struct doctor_session *session;
    size_t count = 0;

    LIST_FOREACH(session, &responder->sessions, entry)
    {
        if (slice_equal(slice_from_text(session->server), server) || ++count == SESSIONS_MAX) {
            return;
        }
    }
    session = calloc(1, sizeof(*session));
    if (session == NULL || !slice_copy_text(server, session->server, sizeof(session->server))) {
        free(session);
        return;
    }
    session->responder = responder;
    session->ticket = *ticket;
    (void)uv_timer_init(responder->loop, &session->timer); /* Cannot fail. */
    session->timer.data = session;
    LIST_INSERT_HEAD(&responder->sessions, session, entry);
    session_continue(session, SESSION_NEW);
}

void doctor_responder_stop(struct doctor_responder *responder)
{
    while (!LIST_EMPTY(&responder->sessions)) {
        session_free(LIST_FIRST(&responder->sessions));
    }
}
