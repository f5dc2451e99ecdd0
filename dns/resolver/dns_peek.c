/* Resolves names outside the DNS threads, without any effect on counters or on a mirror. */

#include <arpa/inet.h>
#include <stdlib.h>
#include <string.h>

#include "dns/resolver/dns_resolver.h"

struct dns_peek {
    struct dns_zone *zone;
    struct dns_resolver *resolver;
    struct store_txn txn;
    bool txn_open;
    /* The resolver records the use of mirror entries here, where the mirror does not see it. */
    _Atomic uint32_t queried[DNS_QUERIED_SLOTS];
    uint8_t response[DNS_MESSAGE_BYTES_MAX];
};

struct dns_peek *dns_peek_new(const struct dns_config *config, struct store *store,
                              const struct dns_mirror *mirror)
{
    struct dns_peek *peek = calloc(1, sizeof(*peek));

    if (peek == NULL) {
        return NULL;
    }
    peek->zone = dns_zone_new(config);
    peek->resolver = dns_resolver_new();
    peek->txn_open = store != NULL && store_read_begin(store, &peek->txn) == STORE_OK;
    if (peek->zone == NULL || peek->resolver == NULL || (store != NULL && !peek->txn_open)) {
        dns_peek_free(peek);
        return NULL;
    }
    peek->resolver->view.mirror = mirror;
    peek->resolver->view.queried = peek->queried;
    return peek;
}

void dns_peek_free(struct dns_peek *peek)
{
    if (peek != NULL) {
        if (peek->txn_open) {
            store_read_end(&peek->txn);
        }
        dns_resolver_free(peek->resolver);
        dns_zone_free(peek->zone);
        free(peek);
    }
}

static void put_name(struct buffer *out, const struct dns_name *name)
{
    for (; name != NULL; name = name->parent) {
        for (size_t at = 0; at < name->size; at += 1 + (size_t)name->labels[at]) {
            buffer_append(out, &name->labels[at + 1], name->labels[at]);
            buffer_append_char(out, '.');
        }
    }
}

/* Appends the address or the target of an A, AAAA or CNAME record. */
static void put_record(struct buffer *out, const struct dns_record *record)
{
    char ip[INET6_ADDRSTRLEN];

    if (record->type == DNS_CNAME) {
        put_name(out, record->target);
    } else if (inet_ntop(record->type == DNS_A ? AF_INET : AF_INET6, record->address, ip,
                         sizeof(ip)) != NULL) {
        buffer_append_text(out, ip);
    }
}

static const char *failure_text(const struct dns_resolver *r)
{
    if (r->target.kind == DNS_TARGET_FOREIGN) {
        return r->forward ? "a recursor's response" : "REFUSED";
    }
    if (r->rcode == DNS_NOERROR) {
        return "no address";
    }
    return r->rcode == DNS_NXDOMAIN ? "NXDOMAIN" : "SERVFAIL";
}

bool dns_peek(struct dns_peek *peek, const char *name, struct dns_peeked *out)
{
    struct dns_resolver *r = peek->resolver;
    uint8_t query[DNS_HEADER_BYTES + DNS_NAME_BYTES_MAX + 4] = {[5] = 1}; /* one question */
    const size_t size = dns_labels_from_text(slice_from_text(name), query + DNS_HEADER_BYTES,
                                             DNS_NAME_BYTES_MAX - 1);
    const uint8_t ending[] = {0, 0, DNS_ANY, 0, DNS_CLASS_IN};
    struct buffer text = {0};
    uint64_t random = 1;

    if (size == 0) {
        return false;
    }
    memcpy(query + DNS_HEADER_BYTES + size, ending, sizeof(ending));
    (void)dns_resolver_respond(r, peek->zone, peek->txn_open ? &peek->txn : NULL, query,
                               DNS_HEADER_BYTES + size + sizeof(ending), true, 0, &random,
                               peek->response, sizeof(peek->response));
    *out = (struct dns_peeked){.found = false};
    for (const struct dns_record *record = r->answers; record < r->answers + r->answer_count;
         record++) {
        if (record->type == DNS_A || record->type == DNS_AAAA || record->type == DNS_CNAME) {
            buffer_append_text(&text, out->found ? " " : "");
            put_record(&text, record);
            out->found = true;
            out->ttl_s = record->ttl_s;
        }
    }
    if (!out->found) {
        buffer_append_text(&text, failure_text(r));
    }
    const bool known = !r->view.missing && !text.failed &&
                       slice_copy_text(buffer_slice(&text), out->text, sizeof(out->text));

    buffer_deinit(&text);
    return known;
}
