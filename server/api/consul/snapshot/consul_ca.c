/* Presents the stored CAs of auto_encrypt as Consul's roots. */

#include "server/api/consul/snapshot/consul_ca.h"

#include <string.h>

#include "server/base/json.h"
#include "server/base/wall.h"

/* Returns the position of the other CA that has issued the one at `at`, or else `at`. */
static size_t issuer_of(const struct consul_ca *ca, size_t at)
{
    const char *wanted = ca->facts[at].issuer_key_id;

    if (wanted[0] == '\0' || strcmp(wanted, ca->facts[at].key_id) == 0) {
        return at;
    }
    for (size_t i = 0; i < ca->cas->count; i++) {
        if (strcmp(wanted, ca->facts[i].key_id) == 0) {
            return i;
        }
    }
    return at;
}

bool consul_ca_read(const struct agent_cas *cas, uint64_t lifetime_s, struct consul_ca *out)
{
    *out = (struct consul_ca){.cas = cas};
    for (size_t i = 0; i < cas->count; i++) {
        out->is_root[i] = pki_describe(cas->items[i].certificate, &out->facts[i]);
    }
    for (size_t i = 0; i < cas->count; i++) {
        out->is_root[i] = out->is_root[i] && issuer_of(out, i) == i;
    }
    for (size_t i = 0; i < cas->count; i++) {
        if (pki_ca_can_sign(cas->items[i].certificate, cas->items[i].key, lifetime_s)) {
            const size_t root = issuer_of(out, i);

            out->signer = &cas->items[i];
            out->signer_facts = &out->facts[i];
            out->active = &cas->items[root];
            out->active_facts = &out->facts[root];
            out->is_root[root] = true;
            return true;
        }
    }
    return false;
}

void consul_ca_put_root(struct buffer *out, const struct consul_ca *ca, size_t at)
{
    const struct agent_ca *root = &ca->cas->items[at];
    const struct pki_facts *facts = &ca->facts[at];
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
        json_member_text(out, "SigningKeyID", ca->signer_facts->key_id);
        json_member_open(out, "IntermediateCerts", '[');
        json_put_string(out, ca->signer->certificate);
        buffer_append_char(out, ']');
    } else {
        json_member_text(out, "SigningKeyID", facts->key_id);
    }
}
