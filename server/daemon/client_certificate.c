/* Requests and renews a client agent's certificate (auto_encrypt.tls). */

#include "server/daemon/client_certificate.h"

#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/pack.h"
#include "server/base/random.h"
#include "server/base/wall.h"

#define LOG_MODULE "agent.tls"

enum {
    /* Time allowed for an agent's first request for a certificate, including the TLS handshake. It
     * is short because Patroni waits, and the server may be dead. Each failure adds half as much.
     */
    CERTIFICATE_CALL_MS = 900,
    /* An agent's first requests for a certificate, up to this many, follow each other without a
     * pause. After them, the time allowed for a request stops growing. */
    CERTIFICATE_QUICK_TRIES = 8,
    /* An agent that has no certificate, or must renew it, asks at most this often. */
    CERTIFICATE_RETRY_MS = 500,
    /* A connected agent whose renewals keep failing asks this often, or a hundred times in the
     * certificate's lifetime if that is more often. */
    CERTIFICATE_PAUSE_MS = 60 * 1000,
    /* This many failures in a row are reported as a problem. Fewer may be due to one server. */
    CERTIFICATE_REPORT_FAILURES = 3,
    /* An agent waits this long for gossip to find a server before it asks the saved ones. */
    CERTIFICATE_GOSSIP_MS = 1000,
    /* An agent whose connections are refused pauses for up to this long before it asks for a new
     * certificate. The pause doubles with each request, up to CERTIFICATE_REFUSED_DOUBLINGS times.
     */
    CERTIFICATE_REFUSED_MS = 1000,
    CERTIFICATE_REFUSED_DOUBLINGS = 4,
    /* Maximum size of the reply to an agent's request for a certificate. */
    CERTIFICATE_REPLY_BYTES_MAX = 1024 * 1024,
    CERTIFICATE_READ_BYTES = 4096,
};

static void certificate_fail(struct client_certificate *certificate, struct slice reason)
{
    /* While a valid certificate is in use, a failure is no more than a sign of an outage. */
    const bool needed = uv_now(certificate->options.loop) >= certificate->renew_ms;

    log_write(needed && !certificate->complained ? LOG_ERROR : LOG_DEBUG, LOG_MODULE,
              "cannot get a certificate from the servers, retrying; check auto_encrypt.allow_tls "
              "there and the agent token here: error=\"%.*s\"",
              reason.size < 300 ? (int)reason.size : 300, reason.data);
    certificate->complained |= needed;
    certificate->failures += certificate->failures < CERTIFICATE_QUICK_TRIES;
    if (needed && certificate->failures >= CERTIFICATE_REPORT_FAILURES) {
        (void)errmsg_set(certificate->options.error, -1,
                         "%.*s; check auto_encrypt.allow_tls on the servers and this agent's token",
                         reason.size < 300 ? (int)reason.size : 300, reason.data);
    }
    stream_close(&certificate->stream);
}

/* Appends the strings of the list at `path`, or their member `member`, one per line. */
static void put_certificates(struct buffer *out, struct slice body, const char *path,
                             const char *member)
{
    struct reader it = reader_from(pack_find(body, path));

    for (uint64_t left = pack_read_head(&it, PACK_LIST); left > 0 && !it.failed; left--) {
        buffer_append_slice(out, pack_text(pack_read_encoded(&it), member));
        buffer_append_char(out, '\n');
    }
}

bool certificate_reply_parse(struct slice bytes, struct certificate_reply *out)
{
    struct reader it = reader_from(bytes);
    const struct slice error = pack_text(pack_read_encoded(&it), "Error");
    const struct slice body = pack_read_encoded(&it);

    *out = (struct certificate_reply){.error = error};
    if (it.failed || error.size > 0) {
        return !it.failed;
    }
    put_certificates(&out->server_cas, body, "ManualCARoots", "");
    put_certificates(&out->agent_cas, body, "ConnectCARoots.Roots", "RootCert");
    out->issued = (struct issued_certificate){.certificate = pack_text(body, "IssuedCert.CertPEM"),
                                              .server_cas = buffer_slice(&out->server_cas),
                                              .agent_cas = buffer_slice(&out->agent_cas),
                                              .verify_server_hostname =
                                                  pack_number(body, "VerifyServerHostname") != 0};
    if (out->server_cas.failed || out->agent_cas.failed ||
        !pki_describe(out->issued.certificate, &out->facts)) {
        out->error = SLICE_LITERAL("the reply holds no certificate");
        return true;
    }
    /* The lifetime comes from the certificate alone, because this host's clock may be wrong. The
     * first minute of it is the server's allowance for clock skew. */
    out->lifetime_ms =
        duration_since_ms(out->facts.not_before_ms + 60 * 1000, out->facts.not_after_ms);
    return true;
}

void certificate_reply_deinit(struct certificate_reply *reply)
{
    buffer_deinit(&reply->server_cas);
    buffer_deinit(&reply->agent_cas);
}

static void certificate_schedule(struct client_certificate *certificate,
                                 const struct certificate_reply *reply)
{
    const uint64_t wall_ms = wall_now_ms();
    /* The random part keeps agents that started together from renewing together. */
    uint64_t wait_ms =
        reply->lifetime_ms * 2 / 5 + reply->lifetime_ms / 5 * certificate->spread / UINT8_MAX;

    /* If the certificate is not valid for that long by this host's clock, the clock of its issuer
     * may be wrong, and the next server may do better. */
    if ((wall_ms < reply->facts.not_before_ms || wall_ms + wait_ms > reply->facts.not_after_ms) &&
        wait_ms > CERTIFICATE_PAUSE_MS) {
        wait_ms = CERTIFICATE_PAUSE_MS;
    }
    certificate->renew_ms = uv_now(certificate->options.loop) + wait_ms;
    certificate->renew_wall_ms = wall_ms + wait_ms;
    certificate->pause_ms = reply->lifetime_ms / 100 < CERTIFICATE_PAUSE_MS
                                ? reply->lifetime_ms / 100
                                : CERTIFICATE_PAUSE_MS;
}

static void certificate_install(struct client_certificate *certificate,
                                struct certificate_reply *reply)
{
    struct errmsg err;

    reply->issued.key = buffer_slice(&certificate->key);
    if (certificate->options.install(certificate->options.context, &reply->issued, &err) != 0) {
        certificate_fail(certificate, slice_from_text(err.text));
        return;
    }
    certificate_schedule(certificate, reply);
    certificate->options.error->text[0] = '\0';
    certificate->issued = true;
    certificate->complained = false;
    certificate->failures = 0;
    log_write(LOG_INFO, LOG_MODULE, "received a certificate from the servers: serial=%s",
              reply->facts.serial);
    stream_close(&certificate->stream);
    certificate->options.on_issued(certificate->options.context);
}

static void certificate_on_connect(struct stream *stream, int status)
{
    struct client_certificate *certificate = stream->context;

    status = status != 0 ? status : stream_send(stream, &certificate->call);
    status = status != 0 ? status : stream_read_start(stream);
    if (status != 0) {
        certificate_fail(certificate, slice_from_text(stream_strerror(stream, status)));
    }
}

static uv_buf_t certificate_on_alloc(struct stream *stream)
{
    struct buffer *reply = &((struct client_certificate *)stream->context)->reply;
    char *space = reply->size < CERTIFICATE_REPLY_BYTES_MAX
                      ? buffer_reserve(reply, CERTIFICATE_READ_BYTES)
                      : NULL;

    return uv_buf_init(space, space == NULL ? 0 : CERTIFICATE_READ_BYTES);
}

static void certificate_on_read(struct stream *stream, ssize_t count)
{
    struct client_certificate *certificate = stream->context;

    if (count < 0) {
        certificate_fail(certificate, slice_from_text(stream_strerror(stream, (int)count)));
        return;
    }
    certificate->reply.size += (size_t)count;
    struct certificate_reply reply;

    if (!certificate_reply_parse(buffer_slice(&certificate->reply), &reply)) {
        return;
    }
    if (reply.error.size > 0) {
        certificate_fail(certificate, reply.error);
    } else {
        certificate_install(certificate, &reply);
    }
    certificate_reply_deinit(&reply);
}

static void certificate_forget(struct client_certificate *certificate)
{
    certificate->requesting = false;
    buffer_deinit(&certificate->key);
    buffer_deinit(&certificate->call);
    buffer_deinit(&certificate->reply);
}

static void certificate_request(struct client_certificate *certificate);

static void certificate_on_close(struct stream *stream)
{
    struct client_certificate *certificate = stream->context;

    certificate_forget(certificate);
    if (certificate->running && !certificate->issued &&
        certificate->failures < CERTIFICATE_QUICK_TRIES) {
        certificate_request(certificate);
    }
}

/* Generates a key and encodes the call that asks for its certificate. */
static int certificate_prepare(struct client_certificate *certificate, struct errmsg *err)
{
    const struct config *config = certificate->options.config;
    const struct config_auto_encrypt *wanted = &config->auto_encrypt;
    const struct pki_names names = {config->datacenter,     config->node_name, wanted->dns_names,
                                    wanted->dns_name_count, wanted->ips,       wanted->ip_count};
    struct buffer *call = &certificate->call;
    msgpack_packer packer = pack_into(call);
    struct buffer request = {0};
    const int rc = pki_request_create(&names, &request, &certificate->key, err);

    msgpack_pack_map(&packer, 1);
    pack_put_text(call, "ServiceMethod");
    pack_put_text(call, "AutoEncrypt.Sign");
    msgpack_pack_map(&packer, 3);
    pack_put_text(call, "CSR");
    pack_raw(&packer, buffer_slice(&request));
    pack_put_text(call, "Datacenter");
    pack_put_text(call, config->datacenter);
    pack_put_text(call, "Token");
    pack_raw(&packer, acl_secret_for(&config->acl, ACL_USE_AGENT));
    buffer_deinit(&request);
    return rc == 0 && call->failed ? errmsg_set(err, -1, "out of memory") : rc;
}

/* Returns the next live server in turn, or NULL if none is known. If gossip knows no live server,
 * it may be blocked, so the servers that the agent has saved are tried. */
static const struct member *certificate_next_server(struct client_certificate *certificate)
{
    const struct membership *membership = certificate->options.membership;
    const size_t count = membership_count(membership);
    const struct member *peers;
    const size_t peer_count = membership_peers(membership, &peers);

    /* Gossip may name only false servers, so every other attempt goes to a confirmed one. */
    if (peer_count > 0 && !certificate->options.trust->lacks_ca &&
        certificate->attempts++ % 2 == 1) {
        return &peers[(certificate->spread + certificate->attempts / 2) % peer_count];
    }
    for (size_t left = count; left > 0; left--) {
        const struct member *member = membership_at(membership, certificate->next_server++ % count);

        if (member->server_port != 0 && member->status == MEMBER_ALIVE) {
            return member;
        }
    }
    const struct member *saved;
    const size_t saved_count = membership_saved_servers(membership, &saved);

    /* Without a CA, the agent could not tell whether a saved address is still a server's. */
    if (saved_count == 0 || certificate->options.trust->lacks_ca ||
        uv_now(certificate->options.loop) < certificate->started_ms + CERTIFICATE_GOSSIP_MS) {
        return NULL;
    }
    return &saved[certificate->next_saved++ % saved_count];
}

static void certificate_request(struct client_certificate *certificate)
{
    static const struct stream_handlers handlers = {.on_connect = certificate_on_connect,
                                                    .on_alloc = certificate_on_alloc,
                                                    .on_read = certificate_on_read,
                                                    .on_close = certificate_on_close};
    const struct client_certificate_options *options = &certificate->options;
    const struct member *server = certificate_next_server(certificate);
    struct sockaddr_storage address;
    struct errmsg err;

    if (server == NULL || stream_address(server->address, server->server_port, &address) != 0) {
        return;
    }
    certificate->requested_ms = uv_now(options->loop);
    int rc = certificate_prepare(certificate, &err);

    if (rc == 0) {
        rc = port_connect_to_sign(options->trust, &certificate->stream, options->loop,
                                  (const struct sockaddr *)&address, &handlers, certificate);
        (void)errmsg_set(&err, rc, "%s", rc == 0 ? "" : uv_strerror(rc));
    }
    certificate->requesting = certificate->stream.open;
    if (rc != 0) {
        certificate_fail(certificate, slice_from_text(err.text));
    }
    if (!certificate->requesting) {
        certificate_forget(certificate);
    }
}

/* Returns true if the agent should ask for a certificate, `waited_ms` after its last request.
 * Servers that do not respond at all are no reason to ask: the request would only add to their
 * load. */
static bool certificate_is_wanted(const struct client_certificate *certificate, bool connected,
                                  uint64_t now_ms, uint64_t waited_ms)
{
    if (now_ms >= certificate->renew_ms) {
        /* All agents may be failing for days, and must not keep the servers busy with handshakes.
         */
        const bool pauses = connected && certificate->failures == CERTIFICATE_QUICK_TRIES &&
                            waited_ms < certificate->pause_ms;

        return waited_ms >= CERTIFICATE_RETRY_MS && !pauses;
    }
    const uint64_t pause_ms = (uint64_t)CERTIFICATE_REFUSED_MS << certificate->refused_tries;

    return certificate->refused &&
           waited_ms >= pause_ms - pause_ms / 2 * certificate->spread / UINT8_MAX;
}

void client_certificate_note_refusal(struct client_certificate *certificate)
{
    certificate->refused = true;
}

void client_certificate_tick(struct client_certificate *certificate, bool connected)
{
    if (!certificate->running) {
        return;
    }
    if (connected) {
        certificate->refused = false;
        certificate->refused_tries = 0;
    }
    const uint64_t now_ms = uv_now(certificate->options.loop);
    const uint64_t waited_ms = duration_since_ms(certificate->requested_ms, now_ms);

    if (certificate->requesting) {
        if (waited_ms >= CERTIFICATE_CALL_MS * (2U + certificate->failures) / 2) {
            certificate_fail(certificate, SLICE_LITERAL("the server did not respond in time"));
        }
        return;
    }
    if (wall_now_ms() >= certificate->renew_wall_ms && now_ms < certificate->renew_ms) {
        certificate->renew_ms = now_ms;
    }
    if (!certificate_is_wanted(certificate, connected, now_ms, waited_ms)) {
        return;
    }
    if (certificate->refused && certificate->refused_tries < CERTIFICATE_REFUSED_DOUBLINGS) {
        certificate->refused_tries++;
    }
    certificate->refused = false;
    certificate_request(certificate);
}

void client_certificate_start(struct client_certificate *certificate,
                              const struct client_certificate_options *options)
{
    if (options->config->auto_encrypt.tls) {
        *certificate = (struct client_certificate){
            .options = *options, .running = true, .started_ms = uv_now(options->loop)};
        random_bytes(&certificate->spread, sizeof(certificate->spread));
        certificate->next_server = certificate->spread;
    }
}

void client_certificate_stop(struct client_certificate *certificate)
{
    stream_close(&certificate->stream);
    certificate->running = false;
}
