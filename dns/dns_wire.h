#ifndef DNS_DNS_WIRE_H
#define DNS_DNS_WIRE_H

/* The DNS wire format: a bounds-checked reader, a bounds-checked writer, and name compression.
 * Nothing here allocates. Sources: RFC 1035 (4.1), RFC 6891 (OPT), RFC 7871 (client subnet). */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

enum {
    DNS_HEADER_BYTES = 12,
    /* Maximum size of a DNS name, including all length bytes and the root. */
    DNS_NAME_BYTES_MAX = 255,
    /* Maximum length of one label of a DNS name. */
    DNS_LABEL_BYTES_MAX = 63,
    /* Maximum number of labels in a DNS name, not counting the root. */
    DNS_LABELS_MAX = 127,
    /* Maximum size of a DNS message. */
    DNS_MESSAGE_BYTES_MAX = 65535,
    DNS_UDP_BYTES_DEFAULT = 512, /* The UDP message size that every client accepts. */
    /* Maximum size of a UDP response, whatever the client advertises, as in Consul. */
    DNS_UDP_BYTES_MAX = 65535 - 68,
    /* Highest message offset that a compression pointer can refer to. */
    DNS_POINTER_OFFSET_MAX = 0x3fff,
    DNS_OPT_BYTES = 11,
    /* Maximum size of the address in an EDNS client subnet option. */
    DNS_SUBNET_BYTES_MAX = 16,
};

enum dns_type {
    DNS_A = 1,
    DNS_NS = 2,
    DNS_CNAME = 5,
    DNS_SOA = 6,
    DNS_PTR = 12,
    DNS_TXT = 16,
    DNS_SIG = 24,
    DNS_AAAA = 28,
    DNS_SRV = 33,
    DNS_OPT = 41,
    DNS_TSIG = 250,
    DNS_AXFR = 252,
    DNS_ANY = 255,
};

enum { DNS_CLASS_IN = 1 };

enum dns_rcode {
    DNS_NOERROR = 0,
    DNS_FORMERR = 1,
    DNS_SERVFAIL = 2,
    DNS_NXDOMAIN = 3,
    DNS_NOTIMP = 4,
    DNS_REFUSED = 5,
};

enum { DNS_OPCODE_QUERY = 0, DNS_OPCODE_NOTIFY = 4 };

/* Bits in the flags field of the header. */
enum {
    DNS_FLAG_QR = 0x8000,
    DNS_FLAG_AA = 0x0400,
    DNS_FLAG_TC = 0x0200,
    DNS_FLAG_RD = 0x0100,
    DNS_FLAG_RA = 0x0080,
    DNS_FLAG_CD = 0x0010,
    DNS_OPCODE_SHIFT = 11,
};

/* --- reading --- */

/* A bounds-checked reader for untrusted messages. On truncated or invalid input it sets `failed`,
 * and all later reads return zero. A parser can therefore check for failure once at the end. */
struct dns_reader {
    const uint8_t *start; /* Start of the message; compression pointers are relative to it. */
    const uint8_t *at;
    const uint8_t *end;
    bool failed;
};

/* Returns a reader at the start of `message`, which it borrows. */
struct dns_reader dns_reader_from(const void *message, size_t size);
/* Returns the number of unread bytes. */
size_t dns_reader_left(const struct dns_reader *reader);
/* Reads a big-endian 16-bit integer. Returns 0 on failure. */
uint16_t dns_reader_u16(struct dns_reader *reader);
/* Reads a big-endian 32-bit integer. Returns 0 on failure. */
uint32_t dns_reader_u32(struct dns_reader *reader);
/* Consumes `size` bytes and returns a pointer to them in the message, or NULL on failure. */
const uint8_t *dns_reader_bytes(struct dns_reader *reader, size_t size);

/* An uncompressed name in wire format, including the root's zero byte. `labels` holds the offset of
 * each label's length byte. */
struct dns_name_text {
    uint8_t wire[DNS_NAME_BYTES_MAX];
    uint8_t size;
    uint8_t label_count; /* Not counting the root. */
    uint8_t labels[DNS_LABELS_MAX];
};

/* Reads and decompresses a name. To rule out loops, each compression pointer must point past the
 * header but before every part of the name that has been read so far. On failure, sets `failed` and
 * returns the root name. */
void dns_reader_name(struct dns_reader *reader, struct dns_name_text *out);
/* Skips a name without following compression pointers. Sets `failed` if the name is malformed. */
void dns_reader_skip_name(struct dns_reader *reader);

/* A parsed query. */
struct dns_query {
    uint16_t id;
    uint16_t flags; /* The header's flags field, as received. */
    uint8_t opcode;
    bool has_question; /* False if no question could be read. */
    struct dns_name_text name;
    uint16_t type;
    uint16_t class;
    bool edns;
    uint16_t edns_size; /* The UDP payload size that the client advertised. */
    bool has_subnet;
    uint16_t subnet_family; /* 1 for IPv4, 2 for IPv6, 0 if unspecified. */
    uint8_t subnet_bits;
    bool subnet_scoped; /* Set by the resolver if the response depends on the subnet. */
    uint8_t subnet[DNS_SUBNET_BYTES_MAX]; /* Bits after the prefix are zero. */
};

enum dns_parse_result {
    DNS_QUERY_GOOD,
    DNS_QUERY_IGNORE,  /* The message is too short or is a response; send nothing. */
    DNS_QUERY_BAD,     /* The query is malformed; respond with FORMERR. */
    DNS_QUERY_NOTIMP,  /* Unsupported opcode; respond with NOTIMP. */
    DNS_QUERY_NO_NAME, /* The header announces a question that is missing; respond with REFUSED. */
};

/* Parses a query with the rules of Consul's DNS library. The query must have one question. It may
 * have at most one answer, one authority record and two additional records. Missing records and
 * trailing bytes are ignored, but a truncated record is an error. If there are several OPT records,
 * the last one counts. Unless the result is DNS_QUERY_IGNORE, at least the ID and flags in `out`
 * are set. */
enum dns_parse_result dns_query_parse(const void *message, size_t size, struct dns_query *out);

/* --- names for writing --- */

/* A DNS name, stored as its first labels plus a pointer to the parent name (NULL for the root). The
 * struct also records where the name appears in the message being written. Later uses of the name
 * can then be compressed without a search. */
struct dns_name {
    const uint8_t *labels; /* Length-prefixed labels without the root; borrowed. */
    uint16_t size;
    struct dns_name *parent;
    /* An optional contiguous copy of the complete name in wire format, which is faster to write
     * than the chain of parents. May be NULL. */
    const uint8_t *flat;
    uint16_t flat_size;
    /* The dns_writer.pass of the message in which this name was last written. `offset`, the name's
     * position, is valid only for that message. */
    uint64_t pass;
    uint16_t offset;
    /* Number of the last scan of SRV records that met this name as a target. target_is_first uses
     * it to detect repeated targets. */
    uint64_t mark;
};

/* Returns the uncompressed size of the name in bytes, including the root. */
size_t dns_name_size(const struct dns_name *name);

/* Converts a name such as "a.b.c" to length-prefixed labels, without the root label. A final dot is
 * allowed. Returns the number of bytes written to `out`. Returns 0 if the name or one of its labels
 * is empty or too long. */
size_t dns_labels_from_text(struct slice text, uint8_t *out, size_t out_bytes);

/* --- writing --- */

/* Writes a message of at most `limit` bytes. A write that does not fit sets `failed`, and all later
 * writes do nothing. If `data` is NULL, the writer only measures the size. */
struct dns_writer {
    uint8_t *data;
    size_t size;
    size_t limit;
    /* A unique, nonzero number for this attempt to write a message. Names store it with their
     * offset, so that offsets from earlier attempts are ignored. */
    uint64_t pass;
    bool compress;
    bool failed;
};

/* Appends one byte. */
void dns_writer_u8(struct dns_writer *writer, uint8_t value);
/* Appends a big-endian 16-bit integer. */
void dns_writer_u16(struct dns_writer *writer, uint16_t value);
/* Appends a copy of `size` bytes. */
void dns_writer_bytes(struct dns_writer *writer, const void *data, size_t size);
/* Overwrites the 16-bit integer at `offset`, which must have been written already. Cannot fail. */
void dns_writer_set_u16(struct dns_writer *writer, size_t offset, uint16_t value);

/* --- records --- */

struct dns_record {
    struct dns_name *owner;
    uint32_t ttl_s;
    uint16_t type;
    /* True if the record came from a recursor and is of a type that is not parsed. Its `data` is
     * then written verbatim. */
    bool foreign;
    union {
        struct {
            /* The record's raw data; borrowed. It must not contain compressed names. */
            const uint8_t *bytes;
            uint16_t size;
        } data;
        uint8_t address[16];     /* For AAAA, or the first four bytes for A. */
        struct dns_name *target; /* For CNAME, NS and PTR. */
        struct {
            struct dns_name *target;
            uint16_t weight;
            uint16_t port;
            /* Index in dns_resolver.glue of the first address record for `target`. */
            uint32_t glue_index;
            uint32_t glue_count;
            /* The DNS name for the TXT records with the node's metadata, or NULL to omit those
             * records. */
            struct dns_name *meta_owner;
            struct strings meta; /* The node's metadata, written as TXT records. */
        } srv;
        struct {
            struct slice key; /* Written before the value only if `key_shown` is true. */
            struct slice value;
            bool key_shown;
        } txt;
        struct {
            struct dns_name *server, *mailbox;
            uint32_t serial, refresh_s, retry_s, expire_s, minimum_s;
        } soa;
    };
};

/* Appends one record of class IN. If it does not fit, sets `failed` and resets the writer's size to
 * the start of the record. */
void dns_writer_record(struct dns_writer *writer, const struct dns_record *record);

/* Returns a TXT record for a metadata pair. The record borrows the arguments. Its text is
 * "key=value" with RFC 1464 quoting. If the key starts with "rfc1035-" (ignoring case), the text is
 * only the value. */
struct dns_record dns_record_meta(struct dns_name *owner, uint32_t ttl_s, struct slice key,
                                  struct slice value);

/* Returns the size in bytes of the OPT record for the response to `query`, or 0 without EDNS. */
size_t dns_opt_size(const struct dns_query *query);
/* Appends the OPT record for the response to an EDNS query. The record has version 0, the payload
 * size that the client advertised, and no DO flag. The only option that is echoed is the client
 * subnet. Its scope is 0, which covers all clients, unless query->subnet_scoped is set. */
void dns_writer_opt(struct dns_writer *writer, const struct dns_query *query);

/* --- cookies --- */

/* Removes the EDNS cookies from an untrusted query or response, in place, and returns its new size
 * in bytes. Cannot fail: malformed parts stay as they are. A signed message is not changed, because
 * its signature covers the cookie.
 *
 * A client that has received a cookie from an address discards that address's responses without
 * one (RFC 7873, 5.3). Our own responses have none, so a relayed one must not have one either. */
size_t dns_remove_cookies(uint8_t *message, size_t size);

#endif
