/* Encoding and storage of the CAs for agents' certificates. */

#include "server/state/tables/agent_ca.h"

void agent_cas_encode(struct buffer *out, const struct agent_cas *cas)
{
    buffer_put_u64(out, cas->index);
    buffer_put_string(out, cas->domain);
    for (size_t i = 0; i < cas->count; i++) {
        buffer_put_string(out, cas->items[i].certificate);
        buffer_put_string(out, cas->items[i].key);
    }
}

bool agent_cas_decode(struct slice bytes, struct agent_cas *out)
{
    struct reader it = reader_from(bytes);

    out->index = reader_u64(&it);
    out->domain = reader_string(&it);
    for (out->count = 0; !it.failed && !reader_done(&it) && out->count < AGENT_CAS_MAX;) {
        struct agent_ca *ca = &out->items[out->count++];

        ca->certificate = reader_string(&it);
        ca->key = reader_string(&it);
        it.failed |=
            ca->certificate.size > AGENT_CA_PEM_BYTES_MAX || ca->key.size > AGENT_CA_PEM_BYTES_MAX;
    }
    return reader_done(&it) && out->domain.size <= AGENT_CA_DOMAIN_BYTES_MAX;
}

void agent_cas_merge(struct agent_cas *cas, const struct agent_cas *older)
{
    if (cas->domain.size == 0) {
        cas->domain = older->domain;
    }
    for (const struct agent_ca *ca = older->items; ca < older->items + older->count; ca++) {
        size_t at = 0;

        while (at < cas->count && !slice_equal(cas->items[at].certificate, ca->certificate)) {
            at++;
        }
        if (at < cas->count && cas->items[at].key.size == 0) {
            cas->items[at].key = ca->key;
        } else if (at == cas->count && at < AGENT_CAS_MAX) {
            cas->items[cas->count++] = *ca;
        }
    }
}

struct agent_cas agent_cas_get(struct store_txn *txn)
{
    struct agent_cas cas;
    struct slice value;

    if (store_find(txn, STORE_SETTING, AGENT_CA_KEY, &value) &&
        store_require(txn, agent_cas_decode(value, &cas))) {
        return cas;
    }
    return (struct agent_cas){.domain = SLICE_EMPTY};
}

void agent_cas_add(struct store_txn *txn, uint64_t index, const struct agent_cas *added)
{
    const struct agent_cas stored = agent_cas_get(txn);
    struct agent_cas all = *added;
    struct buffer record = {0};

    all.index = index;
    agent_cas_merge(&all, &stored);
    agent_cas_encode(&record, &all);
    store_put_buffer(txn, STORE_SETTING, AGENT_CA_KEY, &record);
    store_note(txn, STORE_TOPIC_AGENT_CA, SLICE_EMPTY);
}
