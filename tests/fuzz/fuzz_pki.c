/* Fuzzes the parsers of auto_encrypt: a signing request, which is issued if it is accepted, and the
 * stored list of CAs. */

#include <assert.h>

#include "server/net/pki/pki.h"
#include "server/state/tables/agent_ca.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct buffer ca, key;
    const struct slice bytes = slice_from((const char *)data, size);
    struct buffer out = {0}, uri = {0};
    struct pki_request request;
    struct pki_facts facts;
    struct agent_cas cas;
    struct errmsg err;

    assert(ca.size > 0 || pki_ca_create("fuzz", &ca, &key, &err) == 0);
    const struct pki_issuer issuer = {buffer_slice(&ca), buffer_slice(&key), SLICE_LITERAL("fuzz"),
                                      "server.dc1.consul", 60};

    if (pki_request_parse(bytes, &request, &err) == 0 &&
        pki_issue(&issuer, &request, &out, &uri, &err) == 0) {
        assert(pki_describe(buffer_slice(&out), &facts));
    }
    pki_request_deinit(&request);
    (void)pki_describe(bytes, &facts);
    buffer_clear(&out);
    if (agent_cas_decode(bytes, &cas)) {
        agent_cas_encode(&out, &cas);
        assert(slice_equal(buffer_slice(&out), bytes));
    }
    buffer_deinit(&out);
    buffer_deinit(&uri);
    return 0;
}
