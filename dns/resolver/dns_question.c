/* Parses a queried name to find out what it refers to. The name may be in the domain or be a
 * reverse name (NOTES-dns-cli, section 3). */

#include <arpa/inet.h>
#include <assert.h>
#include <string.h>

#include "dns/resolver/dns_resolver.h"
#include "kv/util/decimal.h"
#include "kv/util/macros.h"

enum {
    IP_TEXT_BYTES_MAX = 64, /* Buffer size for an IP address as text. */
    ARPA_V4_LABELS = 6,
    ARPA_V6_LABELS = 34
};

static struct slice label_at(const uint8_t *wire, const struct dns_name_text *name, size_t index)
{
    const uint8_t *label = wire + name->labels[index];

    return slice_from((const char *)label + 1, label[0]);
}

/* Returns the index of the label at which `suffix` begins, or -1 if the name does not end in it. */
static int suffix_begins_at(const uint8_t *lower, const struct dns_name_text *name,
                            const struct dns_suffix *suffix)
{
    if (suffix->size == 0 || suffix->size > name->size) {
        return -1;
    }
    const size_t offset = name->size - suffix->size;

    if (memcmp(lower + offset, suffix->wire, suffix->size) != 0) {
        return -1;
    }
    if (suffix->size == 1) {
        return name->label_count;
    }
    for (int i = name->label_count - 1; i >= 0 && name->labels[i] >= offset; i--) {
        if (name->labels[i] == offset) {
            return i;
        }
    }
    return -1; /* The bytes match, but not at a label boundary. */
}

/* Returns how many extra bytes Consul's DNS library needs to escape `byte` in a queried name, or 0
 * if the byte is not escaped. Consul compares the escaped name with the catalog, so a name that
 * needs escapes never matches. */
static size_t escape_bytes(uint8_t byte)
{
    static const bool special['~' + 1] = {['.'] = true, ['\''] = true, ['('] = true, [')'] = true,
                                          [';'] = true, ['@'] = true,  ['"'] = true, ['\\'] = true};

    if (byte < '!' || byte > '~') {
        return sizeof("\\000") - 2;
    }
    return special[byte];
}

/* Joins the labels [begin, end) with dots, stores the text in target->text and returns it. */
static struct slice join_labels(struct dns_target *target, size_t *used, const uint8_t *lower,
                                const struct dns_name_text *name, size_t begin, size_t end)
{
    char *out = target->text + *used;
    size_t size = 0;

    for (size_t i = begin; i < end; i++) {
        const struct slice label = label_at(lower, name, i);

        assert(*used + size + label.size + 1 <= sizeof(target->text));
        if (i > begin) {
            out[size++] = '.';
        }
        memcpy(out + size, label.data, label.size);
        size += label.size;
        for (size_t j = 0; j < label.size; j++) {
            const size_t more = escape_bytes((uint8_t)label.data[j]);

            target->matchless = target->matchless || more > 0;
            target->shown_size += more;
        }
        target->shown_size += label.size;
    }
    *used += size;
    return slice_from(out, size);
}

static enum dns_target_kind keyword_kind(struct slice label)
{
    static const struct {
        struct slice word;
        enum dns_target_kind kind;
    } keywords[] = {
        {SLICE_LITERAL("service"), DNS_TARGET_SERVICE},
        {SLICE_LITERAL("node"), DNS_TARGET_NODE},
        {SLICE_LITERAL("addr"), DNS_TARGET_ADDRESS},
        {SLICE_LITERAL("query"), DNS_TARGET_PREPARED},
        /* Connect is not implemented, so its names do not exist. */
        {SLICE_LITERAL("connect"), DNS_TARGET_INVALID},
        {SLICE_LITERAL("ingress"), DNS_TARGET_INVALID},
    };

    for (size_t i = 0; i < ARRAY_COUNT(keywords); i++) {
        if (slice_equal(label, keywords[i].word)) {
            return keywords[i].kind;
        }
    }
    return DNS_TARGET_FOREIGN; /* Not a keyword. */
}

static void parse_service(struct dns_target *target, const uint8_t *lower,
                          const struct dns_name_text *name, size_t count)
{
    const struct slice first = label_at(lower, name, 0);
    const struct slice last = label_at(lower, name, count - 1);
    size_t used = 0;

    /* The RFC 2782 form: _<service>._<tag> */
    if (count == 2 && first.data[0] == '_' && last.data[0] == '_') {
        target->service = join_labels(target, &used, lower, name, 0, 1);
        target->tag = join_labels(target, &used, lower, name, 1, 2);
        target->service = slice_from(target->service.data + 1, target->service.size - 1);
        target->tag = slice_from(target->tag.data + 1, target->tag.size - 1);
        if (slice_equal(target->tag, SLICE_LITERAL("tcp"))) {
            target->tag.size = 0; /* "_tcp" is the protocol of RFC 2782, not a tag. */
        }
        return;
    }
    target->service = join_labels(target, &used, lower, name, count - 1, count);
    target->tag = join_labels(target, &used, lower, name, 0, count - 1);
}

static void parse_prepared(struct dns_target *target, const uint8_t *lower,
                           const struct dns_name_text *name, size_t count)
{
    const struct slice first = label_at(lower, name, 0);
    const struct slice last = label_at(lower, name, count - 1);
    size_t used = 0;

    /* The RFC 2782 form, which Consul has since 1.15: _<query>._<protocol> */
    if (count >= 2 && first.size > 1 && first.data[0] == '_' && last.data[0] == '_') {
        const struct slice text = join_labels(target, &used, lower, name, 0, count - 1);

        target->service = slice_from(text.data + 1, text.size - 1);
        return;
    }
    target->service = join_labels(target, &used, lower, name, 0, count);
}

/* Parses the labels before the domain, which starts at label `domain_index`. */
static void parse_below_domain(const struct dns_zone *zone, struct dns_target *target,
                               const uint8_t *lower, const struct dns_name_text *name,
                               size_t domain_index, uint16_t type)
{
    size_t count = 0; /* Number of labels before the keyword ("service", "node" or "addr"). */
    size_t suffix = 0;
    enum dns_target_kind kind = DNS_TARGET_FOREIGN;

    for (size_t i = domain_index; i > 0 && kind == DNS_TARGET_FOREIGN; i--) {
        const struct slice label = label_at(lower, name, i - 1);

        kind = keyword_kind(label);
        if (kind != DNS_TARGET_FOREIGN) {
            count = i - 1;
            suffix = i;
            /* In an SRV query, a label that starts with '_' implies the keyword "service". */
        } else if (type == DNS_SRV && label.data[0] == '_') {
            kind = DNS_TARGET_SERVICE;
            count = i;
            suffix = i;
        }
    }
    if (kind == DNS_TARGET_FOREIGN || kind == DNS_TARGET_INVALID || count == 0) {
        return;
    }
    /* Number of labels between the keyword and the domain. They name the datacenter. */
    size_t suffix_count = domain_index - suffix;
    size_t used = 0;

    if (kind == DNS_TARGET_ADDRESS) { /* The labels after "addr" are ignored. */
        if (count == 1) {
            target->address = join_labels(target, &used, lower, name, 0, 1);
            target->kind = kind;
        }
        return;
    }
    if (suffix_count == 2 && slice_equal(label_at(lower, name, suffix + 1), SLICE_LITERAL("dc"))) {
        suffix_count = 1; /* Since 1.13, Consul also accepts "<datacenter>.dc". */
    }
    if (suffix_count > 1) {
        return;
    }
    if (suffix_count == 1 &&
        !slice_equal(label_at(lower, name, suffix), slice_from_text(zone->datacenter))) {
        const struct slice label = label_at(lower, name, suffix);
        /* The other labels are stored from the start of `text`, and the whole name fits. */
        char *end = target->text + sizeof(target->text) - label.size;

        target->datacenter = slice_from(memcpy(end, label.data, label.size), label.size);
    }
    target->kind = kind;
    if (kind == DNS_TARGET_NODE) {
        target->node = join_labels(target, &used, lower, name, 0, count);
    } else if (kind == DNS_TARGET_PREPARED) {
        parse_prepared(target, lower, name, count);
    } else {
        parse_service(target, lower, name, count);
    }
}

void dns_target_parse(const struct dns_zone *zone, const struct dns_name_text *name, uint16_t type,
                      struct dns_target *out)
{
    static const struct dns_suffix arpa = {.wire = "\4arpa", .size = sizeof("\4arpa")};
    uint8_t lower[DNS_NAME_BYTES_MAX];

    assert(name->size > 0);
    /* Lower-case the whole wire-format name. Its length bytes are below 'A', so they stay
     * unchanged. */
    for (size_t i = 0; i < name->size; i++) {
        lower[i] = (uint8_t)slice_lower((char)name->wire[i]);
    }
    out->kind = DNS_TARGET_FOREIGN;
    out->in_domain = false;
    out->in_alt_domain = false;
    out->datacenter = SLICE_EMPTY;
    out->matchless = false;
    out->shown_size = 0;
    out->service = out->tag = out->node = out->address = SLICE_EMPTY;

    const int in_domain = suffix_begins_at(lower, name, &zone->domain);
    const int in_alt = suffix_begins_at(lower, name, &zone->alt_domain);
    int begin = in_domain;

    /* If both domain and alt_domain match, use the longer one. */
    if (begin < 0 || (in_alt >= 0 && in_alt < begin)) {
        begin = in_alt;
    }
    /* The name is outside our domains, or matched only because the domain is the root. In both
     * cases a name under "arpa" is a reverse lookup. */
    if (begin < 0 || begin == name->label_count) {
        if (suffix_begins_at(lower, name, &arpa) >= 0) {
            out->kind = DNS_TARGET_REVERSE;
            return;
        }
    }
    if (begin < 0) {
        return;
    }
    out->in_domain = in_domain >= 0;
    out->in_alt_domain = begin != in_domain;
    out->kind = DNS_TARGET_INVALID;
    parse_below_domain(zone, out, lower, name, (size_t)begin, type);
}

static bool ip_parse_v4(struct slice text, uint8_t out[4])
{
    for (size_t i = 0; i < 4; i++) {
        uint64_t value;

        if (i > 0 && !slice_take_prefix(&text, SLICE_LITERAL("."))) {
            return false;
        }
        if (!decimal_take(&text, UINT8_MAX, &value)) {
            return false;
        }
        out[i] = (uint8_t)value;
    }
    return text.size == 0;
}

bool dns_ip_parse(struct slice text, struct dns_ip *out)
{
    static const uint8_t mapped[12] = {0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff};
    char copy[IP_TEXT_BYTES_MAX];

    if (text.size == 0 || text.size >= sizeof(copy)) {
        return false;
    }
    if (ip_parse_v4(text, out->bytes)) {
        out->size = 4;
        return true;
    }
    if (memchr(text.data, ':', text.size) == NULL || !slice_copy_text(text, copy, sizeof(copy)) ||
        inet_pton(AF_INET6, copy, out->bytes) != 1) {
        return false;
    }
    out->size = 16;
    if (memcmp(out->bytes, mapped, sizeof(mapped)) == 0) {
        memmove(out->bytes, out->bytes + sizeof(mapped), 4);
        out->size = 4;
    }
    return true;
}

static bool reverse_is(const struct dns_name_text *name, size_t labels, struct slice zone)
{
    return name->label_count == labels &&
           slice_equal_nocase(label_at(name->wire, name, labels - 2), zone) &&
           slice_equal_nocase(label_at(name->wire, name, labels - 1), SLICE_LITERAL("arpa"));
}

bool dns_ip_from_reverse(const struct dns_name_text *name, struct dns_ip *out)
{
    if (reverse_is(name, ARPA_V4_LABELS, SLICE_LITERAL("in-addr"))) {
        out->size = 4;
        for (size_t i = 0; i < 4; i++) {
            const struct slice label = label_at(name->wire, name, 3 - i);
            uint64_t value;

            if (!decimal_parse(label, UINT8_MAX, &value) ||
                (label.size > 1 && label.data[0] == '0')) {
                return false;
            }
            out->bytes[i] = (uint8_t)value;
        }
        return true;
    }
    if (!reverse_is(name, ARPA_V6_LABELS, SLICE_LITERAL("ip6"))) {
        return false;
    }
    out->size = 16;
    for (size_t i = 0; i < 32; i++) {
        const struct slice label = label_at(name->wire, name, 31 - i);
        const int digit = label.size == 1 ? slice_hex(label.data[0]) : -1;

        if (digit < 0) {
            return false;
        }
        out->bytes[i / 2] = (uint8_t)(i % 2 == 0 ? digit << 4 : out->bytes[i / 2] | digit);
    }
    return true;
}
