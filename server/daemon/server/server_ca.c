/* Creates and trusts the CAs for agents' certificates on a server. */

#include "server/daemon/server/server_ca.h"

#include "kv/util/units.h"
#include "server/api/consul/consul_ca.h"
#include "server/base/log.h"
#include "server/base/random.h"
#include "server/net/pki/certificate_report.h"

enum {
    /* How often a server checks whether the CA for agents' certificates expires soon. */
    CA_CHECK_MS = 3600 * 1000,
    /* The leader creates the next CA this long before the present one becomes unable to sign a
     * certificate for its full lifetime. The next CA thus exists when the warnings begin. */
    CA_RENEW_S = (CERTIFICATE_WARN_DAYS + 1) * 24 * 3600,
};

/* Reads the CAs and passes them to the TLS listeners. After a failure, `due_ms` stays in the past,
 * so the next tick retries. */
static void ca_refresh(struct server_ca *ca)
{
    const struct server_ca_options *options = &ca->options;
    const uint64_t lifetime_s = options->config->auto_encrypt.lifetime_s;
    struct buffer roots = {0};
    uint64_t change_ms = 0;
    bool usable = false;
    struct consul_ca *present = ca->options.present;
    struct store_txn txn;

    ca->due_ms = 0;
    ca->watched = ca->watched || watch_add_prefix(ca->options.watches, &ca->watch,
                                                  STORE_TOPIC_AGENT_CA, SLICE_EMPTY) == 0;
    store_read_begin(consensus_store(ca->options.consensus), &txn);
    const struct agent_cas cas = agent_cas_get(&txn);

    if (consul_ca_read(&cas, lifetime_s, present)) {
        change_ms = present->parsed_signer->facts.not_after_ms - lifetime_s * MS_PER_S;
    }
    for (size_t i = 0; i < cas.count; i++) {
        buffer_append_slice(&roots, cas.items[i].certificate);
        buffer_append_char(&roots, '\n');
        usable |= pki_ca_can_sign(&present->parsed[i], lifetime_s + CA_RENEW_S);
    }
    if (store_read_end(&txn) == STORE_OK && !roots.failed &&
        options->trust(options->context, buffer_slice(&roots), change_ms) && ca->watched) {
        ca->usable = usable;
        ca->due_ms = uv_now(options->loop) + CA_CHECK_MS;
    }
    buffer_deinit(&roots);
}

static void ca_on_change(struct watch *watch)
{
    struct server_ca *ca = CONTAINER_OF(watch, struct server_ca, watch);

    ca->watched = false;
    ca_refresh(ca);
}

static void ca_on_proposed(void *context, enum consensus_error error,
                           const struct command_result *result)
{
    struct server_ca *ca = context;

    (void)result;
    ca->proposing = false;
    ca->due_ms = 0;
    if (error == CONSENSUS_OK) {
        log_write(LOG_INFO, "agent.server", "created a CA for the certificates of client agents");
    }
}

/* Encodes the addition of a new CA. It goes behind the CA that signs now, because the clients of
 * the agents' HTTPS ports must first learn to trust it. Sets command->failed if the store fails. */
static void ca_encode(const struct server_ca *ca, const char *domain, struct agent_ca created,
                      struct buffer *command)
{
    struct agent_cas added = {.domain = slice_from_text(domain)};
    struct consul_ca *present = ca->options.present;
    struct store_txn txn;

    store_read_begin(consensus_store(ca->options.consensus), &txn);
    const struct agent_cas stored = agent_cas_get(&txn);

    if (consul_ca_read(&stored, ca->options.config->auto_encrypt.lifetime_s, present)) {
        added.domain = stored.domain;
        added.items[added.count++] = *present->signer;
    }
    added.items[added.count++] = created;
    command_encode_agent_cas(command, &added);
    command->failed |= store_read_end(&txn) != STORE_OK;
}

static void ca_create(struct server_ca *ca)
{
    const struct uuid id = random_uuid();
    struct buffer certificate = {0}, key = {0}, command = {0};
    char domain[UUID_TEXT_BYTES + 1];
    struct errmsg err;

    uuid_format(&id, domain);
    if (pki_ca_create(domain, &certificate, &key, &err) != 0) {
        log_write(LOG_ERROR, "agent.server", "%s", err.text);
    } else {
        ca_encode(ca, domain, (struct agent_ca){buffer_slice(&certificate), buffer_slice(&key)},
                  &command);
    }
    if (command.size > 0 && !command.failed) {
        ca->proposing = true;
        consensus_propose(ca->options.consensus, buffer_slice(&command), ca_on_proposed, ca);
    }
    buffer_deinit(&certificate);
    buffer_deinit(&key);
    buffer_deinit(&command);
}

void server_ca_tick(struct server_ca *ca)
{
    if (!ca->running) {
        return;
    }
    if (uv_now(ca->options.loop) >= ca->due_ms) {
        ca_refresh(ca);
    }
    if (ca->due_ms != 0 && !ca->usable && !ca->proposing &&
        consensus_leads_with_state(ca->options.consensus)) {
        ca_create(ca);
    }
}

void server_ca_start(struct server_ca *ca, const struct server_ca_options *options)
{
    if (options->config->auto_encrypt.allow_tls) {
        *ca =
            (struct server_ca){.watch.on_wake = ca_on_change, .options = *options, .running = true};
        ca_refresh(ca);
    }
}

void server_ca_stop(struct server_ca *ca)
{
    if (ca->watched) {
        watch_remove(ca->options.watches, &ca->watch);
    }
    ca->running = false;
}
