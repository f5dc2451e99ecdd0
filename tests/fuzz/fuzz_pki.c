/* Fuzzes the parsers of auto_encrypt: a signing request, which is issued if it is accepted, and the
 * stored list of CAs. */

#include <assert.h>

#include "server/net/pki/pki.h"
#include "server/state/tables/agent_ca.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct buffer ca, key;
    static struct pki_ca signer;
    struct pki_ca other = {0};
    const struct slice bytes = slice_from((const char *)data, size);
    struct buffer out = {0}, uri = {0};
    struct pki_request request;
    struct pki_facts facts;
    struct agent_cas cas;
    struct errmsg err;

    assert(ca.size > 0 || pki_ca_create("fuzz", &ca, &key, &err) == 0);
    pki_ca_load(&signer, buffer_slice(&ca), buffer_slice(&key));
    const struct pki_issuer issuer = {&signer, SLICE_LITERAL("fuzz"), "server.dc1.consul", 60};

    if (pki_request_parse(bytes, &request, &err) == 0 &&
        pki_issue(&issuer, &request, &out, &uri, &err) == 0) {
        assert(pki_describe(buffer_slice(&out), &facts));
    }
    pki_request_deinit(&request);
    pki_ca_load(&other, bytes, bytes);
    pki_ca_deinit(&other);
    buffer_clear(&out);
    if (agent_cas_decode(bytes, &cas)) {
        agent_cas_encode(&out, &cas);
        assert(slice_equal(buffer_slice(&out), bytes));
    }
    buffer_deinit(&out);
    buffer_deinit(&uri);
    return 0;
}
