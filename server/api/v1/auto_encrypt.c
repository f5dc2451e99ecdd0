/* Implements the server's side of auto_encrypt: the internal endpoints behind the RPC methods
 * AutoEncrypt.Sign, ConnectCA.Sign and ConnectCA.Roots. Source: tests/conformance/wire/rpc-vectors.
 *
 * Signing reads only the local store and needs no leader, so an agent can restart during an
 * election or while the cluster has lost its quorum. */

#include "server/api/consul/consul_ca.h"
#include "server/api/v1/v1.h"
#include "server/base/wall.h"
#include "server/net/port.h"

static void put_time(struct buffer *out, const char *name, uint64_t ms)
{
    char text[WALL_TEXT_BYTES];

    json_member_text(out, name, wall_format(ms, text));
}

/* Appends Consul's IndexedCARoots. `ca` is NULL if none of `cas` can sign. */
static void put_roots(struct buffer *out, const struct agent_cas *cas, const struct consul_ca *ca)
{
    char domain[AGENT_CA_DOMAIN_BYTES_MAX + sizeof(".consul")];

    json_open(out, '{');
    json_member_u64(out, "Index", cas->index > 0 ? cas->index : 1);
    json_member_bool(out, "KnownLeader", true);
    if (ca == NULL) {
        json_member_json(out, "Roots", "null}");
        return;
    }
    (void)snprintf(domain, sizeof(domain), "%.*s.consul", (int)cas->domain.size, cas->domain.data);
    json_member_text(out, "ActiveRootID", ca->parsed_active->facts.id);
    json_member_text(out, "TrustDomain", domain);
    json_member_open(out, "Roots", '[');
    for (size_t i = 0; i < cas->count; i++) {
        if (ca->is_root[i]) {
            consul_ca_put_root(out, ca, i);
            buffer_append_char(out, '}');
        }
    }
    buffer_append_text(out, "]}");
}

static void roots_run(struct http_request *request, struct store_txn *txn,
                      struct http_read_result *result)
{
    struct v1 *v1 = v1_of(request);
    const struct agent_cas cas = agent_cas_get(txn);

    if (!store_ok(txn)) {
        return; /* v1->agent_ca outlives the transaction. */
    }
    const bool signs = consul_ca_read(&cas, v1->config->auto_encrypt.lifetime_s, &v1->agent_ca);

    result->status = 200;
    result->index = cas.index;
    put_roots(&result->body, &cas, signs ? &v1->agent_ca : NULL);
}

static void auto_encrypt_roots(struct http_request *request)
{
    http_read_start(request, &(struct http_read_spec){.flags = HTTP_READ_INDEX_HEADERS,
                                                      .watches = {{.topic = STORE_TOPIC_AGENT_CA}},
                                                      .watch_count = 1,
                                                      .run = roots_run});
}

/* Issues the certificate and appends Consul's IssuedCert. Returns 0, or -1 with `err` set. */
static int put_issued(struct buffer *out, const struct v1 *v1, const struct consul_ca *ca,
                      const struct pki_request *csr, struct errmsg *err)
{
    const struct pki_issuer issuer = {.ca = ca->parsed_signer,
                                      .domain = ca->cas->domain,
                                      .server_name = v1->trust->server_name,
                                      .seconds = v1->config->auto_encrypt.lifetime_s};
    struct buffer certificate = {0}, uri = {0};
    struct pki_facts facts;
    int rc = pki_issue(&issuer, csr, &certificate, &uri, err);

    /* The agent's clients trust only the root, so it must present the intermediate CA too. */
    if (ca->signer != ca->active) {
        buffer_append_slice(&certificate, ca->signer->certificate);
    }
    if (rc == 0 &&
        (uri.failed || certificate.failed || !pki_describe(buffer_slice(&certificate), &facts))) {
        rc = errmsg_set(err, -1, "out of memory");
    } else if (rc == 0) {
        buffer_append_char(out, '{');
        json_member_text(out, "SerialNumber", facts.serial);
        json_member_string(out, "CertPEM", buffer_slice(&certificate));
        json_member_text(out, "Agent", csr->node);
        json_member_string(out, "AgentURI", buffer_slice(&uri));
        put_time(out, "ValidAfter", facts.not_before_ms);
        put_time(out, "ValidBefore", facts.not_after_ms);
        /* Nothing is written, so there is no Raft index. A Consul agent takes a renewed certificate
         * only if its index differs from that of the previous one, so the time serves as one. */
        json_member_u64(out, "CreateIndex", wall_now_ms());
        json_member_u64(out, "ModifyIndex", wall_now_ms());
        buffer_append_char(out, '}');
        log_write(LOG_INFO, "agent.server", "issued an agent certificate: node=%s serial=%s",
                  csr->node, facts.serial);
    }
    buffer_deinit(&certificate);
    buffer_deinit(&uri);
    return rc;
}

/* Appends Consul's SignedResponse, or only its IssuedCert if `bare` is set. */
static int put_signed(struct buffer *out, struct v1 *v1, const struct agent_cas *cas,
                      const struct pki_request *csr, bool bare, struct errmsg *err)
{
    struct buffer manual = {0};
    struct consul_ca *ca = &v1->agent_ca;

    if (!consul_ca_read(cas, v1->config->auto_encrypt.lifetime_s, ca)) {
        return errmsg_set(err, -1,
                          "the servers have no CA for agents yet; the leader creates one when it "
                          "has auto_encrypt.allow_tls and all servers support it");
    }
    if (bare) {
        return put_issued(out, v1, ca, csr, err);
    }
    buffer_append_char(out, '{');
    json_member(out, "ConnectCARoots");
    put_roots(out, cas, ca);
    tls_context_write_authorities(v1->trust->certified, &manual);
    json_member_open(out, "ManualCARoots", '[');
    json_put_string(out, buffer_slice(&manual));
    buffer_append_char(out, ']');
    out->failed |= manual.failed;
    buffer_deinit(&manual);
    json_member_bool(out, "VerifyServerHostname", v1->trust->verify_server_hostname);
    json_member(out, "IssuedCert");
    const int rc = put_issued(out, v1, ca, csr, err);

    buffer_append_char(out, '}');
    return rc;
}

static void sign_reply(struct http_request *request, const struct pki_request *csr)
{
    struct v1 *v1 = v1_of(request);
    const bool bare = slice_equal(request->rest, SLICE_LITERAL("leaf"));
    struct buffer out = {0};
    struct store_txn txn;
    struct errmsg err;

    store_read_begin(v1->store, &txn);
    const struct agent_cas cas = agent_cas_get(&txn);
    const bool issued = store_ok(&txn) && put_signed(&out, v1, &cas, csr, bare, &err) == 0;
    const int rc = store_read_end(&txn);

    if (rc != STORE_OK) {
        http_reply_error(request, 500, "cannot read the CA from the store: %s", store_strerror(rc));
    } else if (!issued || out.failed) {
        http_reply_error(request, 500, "%s", out.failed ? "out of memory" : err.text);
    } else {
        http_reply_json(request, buffer_slice(&out));
    }
    buffer_deinit(&out);
}

/* Signs the request in the body. As in Consul, the token needs write access to the agent's node. */
static void auto_encrypt_sign(struct http_request *request)
{
    const struct config *config = v1_of(request)->config;
    struct pki_request csr = {.parsed = NULL};
    struct errmsg err;

    if (!config->auto_encrypt.allow_tls) {
        http_reply_error(request, 500, "%s",
                         slice_equal(request->rest, SLICE_LITERAL("leaf"))
                             ? "Connect must be enabled in order to use this endpoint"
                             : "AutoEncrypt must be enabled in order to use this endpoint");
    } else if (pki_request_parse(request->body, &csr, &err) != 0) {
        http_reply_error(request, 400, "%s", err.text);
    } else if (strcmp(csr.datacenter, config->datacenter) != 0) {
        http_reply_error(request, 400,
                         "SPIFFE ID in CSR from a different datacenter: %s, we are %s",
                         csr.datacenter, config->datacenter);
    } else if (http_may(request, RESOURCE_NODE, slice_from_text(csr.node), ACCESS_WRITE)) {
        sign_reply(request, &csr);
    }
    pki_request_deinit(&csr);
}

/* Consul enables Connect implicitly for auto_encrypt, and serves the CAs without a token. */
static void connect_roots(struct http_request *request)
{
    if (v1_of(request)->config->auto_encrypt.allow_tls) {
        auto_encrypt_roots(request);
    } else {
        http_reply_error(request, 500, "Connect must be enabled in order to use this endpoint");
    }
}

const struct http_route v1_routes_auto_encrypt[] = {
    {"/v1/connect/ca/roots", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_ALL, .handler = connect_roots,
     .public = true},
    {"/v1/agent/connect/ca/roots", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_ALL, .handler = connect_roots,
     .public = true},
    {"/v1/internal/ca/roots", V1_GET, RESOURCE_NODE, HTTP_AUTHZ_ALL, .handler = auto_encrypt_roots,
     .agents_only = true},
    {"/v1/internal/ca/sign/", V1_PUT, RESOURCE_NODE, HTTP_AUTHZ_NAMES, .handler = auto_encrypt_sign,
     .agents_only = true, .ignores_dc = true},
    {.path = NULL},
};
