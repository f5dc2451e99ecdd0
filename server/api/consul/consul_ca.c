/* Presents the stored CAs of auto_encrypt as Consul's roots. */

#include "server/api/consul/consul_ca.h"

#include <string.h>

#include "server/base/json.h"
#include "server/base/wall.h"

/* Returns the position of the other CA that has issued the one at `at`, or else `at`. */
static size_t issuer_of(const struct consul_ca *ca, size_t at)
{
    const char *wanted = ca->parsed[at].facts.issuer_key_id;

    if (wanted[0] == '\0' || strcmp(wanted, ca->parsed[at].facts.key_id) == 0) {
        return at;
    }
    for (size_t i = 0; i < ca->cas->count; i++) {
        if (strcmp(wanted, ca->parsed[i].facts.key_id) == 0) {
            return i;
        }
    }
    return at;
}

bool consul_ca_read(const struct agent_cas *cas, uint64_t lifetime_s, struct consul_ca *ca)
{
    ca->cas = cas;
    for (size_t i = 0; i < cas->count; i++) {
        pki_ca_load(&ca->parsed[i], cas->items[i].certificate, cas->items[i].key);
    }
    for (size_t i = 0; i < cas->count; i++) {
        ca->is_root[i] = ca->parsed[i].described && issuer_of(ca, i) == i;
    }
    for (size_t i = 0; i < cas->count; i++) {
        if (pki_ca_can_sign(&ca->parsed[i], lifetime_s)) {
            const size_t root = issuer_of(ca, i);

            ca->signer = &cas->items[i];
            ca->parsed_signer = &ca->parsed[i];
            ca->active = &cas->items[root];
            ca->parsed_active = &ca->parsed[root];
            ca->is_root[root] = true;
            return true;
        }
    }
    return false;
}

void consul_ca_deinit(struct consul_ca *ca)
{
    for (size_t i = 0; i < AGENT_CAS_MAX; i++) {
        pki_ca_deinit(&ca->parsed[i]);
    }
}

void consul_ca_put_root(struct buffer *out, const struct consul_ca *ca, size_t at)
{
    const struct agent_ca *root = &ca->cas->items[at];
    const struct pki_facts *facts = &ca->parsed[at].facts;
    char time[WALL_TEXT_BYTES];

    json_open(out, '{');
    json_member_text(out, "ID", facts->id);
    json_member_text(out, "Name", "Consul CA Root Cert");
    json_member_string(out, "ExternalTrustDomain", ca->cas->domain);
    json_member_text(out, "NotBefore", wall_format(facts->not_before_ms, time));
    json_member_text(out, "NotAfter", wall_format(facts->not_after_ms, time));
    json_member_string(out, "RootCert", root->certificate);
    json_member_bool(out, "Active", root == ca->active);
    /* A Consul agent renews its certificate early if SigningKeyID of the active root differs from
     * the certificate's authority key identifier. */
    if (root == ca->active && root != ca->signer) {
        json_member_text(out, "SigningKeyID", ca->parsed_signer->facts.key_id);
        json_member_open(out, "IntermediateCerts", '[');
        json_put_string(out, ca->signer->certificate);
        buffer_append_char(out, ']');
    } else {
        json_member_text(out, "SigningKeyID", facts->key_id);
    }
}
