/* Resolves names outside the DNS threads, without any effect on counters or on a mirror. */

#include <arpa/inet.h>
#include <stdlib.h>
#include <string.h>

#include "dns/resolver/dns_resolver.h"

struct dns_peek {
    struct dns_zone *zone;
    struct dns_resolver *resolver;
    struct store *store; /* NULL if it is unavailable. `txn` is then zeroed. */
    struct store_txn txn;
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
    peek->store = store;
    if (store != NULL) {
        store_read_begin(store, &peek->txn);
    }
    if (peek->zone == NULL || peek->resolver == NULL || !store_ok(&peek->txn)) {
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
        store_read_abort(&peek->txn); /* The resolver has asked it for each name. */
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

/* Runs a query of type ANY, and leaves its answers in the resolver. Returns false if `name` is
 * invalid. */
static bool peek_query(struct dns_peek *peek, struct store_txn *txn, struct slice name)
{
    uint8_t query[DNS_HEADER_BYTES + DNS_NAME_BYTES_MAX + 4] = {[5] = 1}; /* one question */
    const size_t size =
        dns_labels_from_text(name, query + DNS_HEADER_BYTES, DNS_NAME_BYTES_MAX - 1);
    const uint8_t ending[] = {0, 0, DNS_ANY, 0, DNS_CLASS_IN};
    uint64_t random = 1;

    if (size == 0) {
        return false;
    }
    memcpy(query + DNS_HEADER_BYTES + size, ending, sizeof(ending));
    (void)dns_resolver_respond(peek->resolver, peek->zone, txn, query,
                               DNS_HEADER_BYTES + size + sizeof(ending), true, 0, &random,
                               peek->response, sizeof(peek->response));
    return true;
}

bool dns_peek(struct dns_peek *peek, const char *name, struct dns_peeked *out)
{
    struct dns_resolver *r = peek->resolver;
    struct buffer text = {0};

    if (!store_ok(&peek->txn)) { /* The previous name has got SERVFAIL for this error. */
        store_read_abort(&peek->txn);
        store_read_begin(peek->store, &peek->txn);
    }
    if (!peek_query(peek, peek->store != NULL ? &peek->txn : NULL, slice_from_text(name))) {
        return false;
    }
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

/* Returns what a client gets for an instance whose address is the host name `host`. */
static enum dns_offer peek_host(struct dns_peek *peek, struct store_txn *txn, struct slice host)
{
    const struct dns_resolver *r = peek->resolver;
    const struct dns_config *config = &peek->zone->config;

    if (!peek_query(peek, txn, host)) {
        return DNS_OFFER_NOTHING;
    }
    for (size_t i = 0; i < r->answer_count; i++) {
        if (r->answers[i].type == DNS_A || r->answers[i].type == DNS_AAAA) {
            return DNS_OFFER_ADDRESS;
        }
    }
    /* The agent follows a name into another datacenter, of which this resolver has no data. */
    if (r->from_remote) {
        return DNS_OFFER_ADDRESS;
    }
    const bool external = r->target.kind == DNS_TARGET_FOREIGN || r->wanted_count > 0;

    if (external && (config->resolve_host_names || config->recursor_count > 0)) {
        return DNS_OFFER_ADDRESS;
    }
    return DNS_OFFER_BARE_CNAME;
}

enum dns_offer dns_peek_instance(struct dns_peek *peek, struct store_txn *txn,
                                 const struct catalog_service *service)
{
    struct dns_resolver *r = peek->resolver;
    struct dns_instance instance;

    r->zone = peek->zone;
    r->txn = txn;
    if (!dns_instance_find(r, service, &instance) || !dns_instance_is_healthy(r, &instance) ||
        instance.view.hides_leader_tags) {
        return DNS_OFFER_NOTHING;
    }
    const struct dns_address address = dns_instance_address_plain(&instance, DNS_ACCEPT_ANY);

    switch (address.kind) {
    case DNS_ADDRESS_IP:
        return DNS_OFFER_ADDRESS;
    case DNS_ADDRESS_HOST:
        return peek_host(peek, txn, address.host);
    case DNS_ADDRESS_NONE:
        break;
    }
    return DNS_OFFER_NOTHING;
}

const struct dns_config *dns_peek_config(const struct dns_peek *peek)
{
    return &peek->zone->config;
}
