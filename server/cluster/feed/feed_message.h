#ifndef SERVER_CLUSTER_FEED_FEED_MESSAGE_H
#define SERVER_CLUSTER_FEED_FEED_MESSAGE_H

/* The messages between a DNS mirror and its subscription on a server. docs/internals/formats.md
 * describes the protocol. The writers set out->failed if memory runs out. The readers accept
 * untrusted bytes, and their results borrow from those bytes. */

#include "kv/util/buffer.h"

enum {
    /* Maximum size of the edits in one request. They fit in a URL even if each byte is escaped. */
    FEED_EDITS_BYTES_MAX = 20 * 1024,
    FEED_NAME_BYTES_MAX = 255, /* Maximum length of a name in a subscription. */
    /* The HTTP status for a subscription that the server does not have, or no longer has. */
    FEED_STATUS_GONE = 410,
    /* A reader skips an unknown section or field, unless its number has this bit. */
    FEED_REQUIRED = 0x80,
};

enum feed_kind {
    FEED_SERVICE,   /* The instances of a service, each with its node and checks. */
    FEED_NODE,      /* A node, by its name or by a prefix of its ID. */
    FEED_ADDRESSES, /* The addresses of all nodes and services. */
    FEED_KINDS
};

/* The only name of the kind FEED_ADDRESSES. */
#define FEED_ALL SLICE_LITERAL("all")

struct feed_request {
    uint64_t subscription; /* 0 creates a subscription. */
    uint64_t position;     /* That of the last response that the mirror has applied. */
    struct slice edits;
    bool waits; /* The request has no edits, and may wait for a change. */
    bool once;  /* The server keeps no subscription. */
};

/* Adds a name to a subscription, or removes it. */
struct feed_edit {
    bool removes;
    enum feed_kind kind;
    struct slice name;
    uint64_t digest; /* The digest of the records that the mirror already has, or 0. */
};

/* Appends an edit. Returns false instead if `out` would exceed FEED_EDITS_BYTES_MAX. */
bool feed_edit_put(struct buffer *out, const struct feed_edit *edit);
/* Reads the next edit. Returns false at the end, and also sets it->failed if it is malformed. */
bool feed_edit_next(struct reader *it, struct feed_edit *out);
/* Returns true if `edits` is well-formed and within its size limit. */
bool feed_edits_valid(struct slice edits);

/* A response is this head, followed by any number of sections. */
struct feed_head {
    uint64_t subscription;
    uint64_t position;
    uint64_t index; /* The catalog's Raft index. */
    bool more;      /* The response was full, and the next one has further sections. */
};

enum feed_section_type {
    FEED_COPY,    /* `added` has all records. */
    FEED_CHANGES, /* A changed record is in `removed` with its old and in `added` with its new
                     bytes. */
    FEED_REFUSED, /* The name is not in the subscription, because it would take too much memory. */
    FEED_SECTION_TYPES
};

/* The records of one name. Each is written as a string (feed_record.h). */
struct feed_section {
    enum feed_section_type type;
    enum feed_kind kind;
    struct slice name;
    uint64_t digest; /* Identifies the records that the mirror has after this section. */
    struct slice removed, added;
};

/* Each of these appends its part of a response. */
void feed_head_put(struct buffer *out, const struct feed_head *head);
void feed_section_put(struct buffer *out, const struct feed_section *section);
/* Reads the head of a response, and sets `*sections` to an iterator for feed_section_next. Returns
 * false if any part is malformed. The records are not examined. */
bool feed_response_get(struct slice response, struct feed_head *head, struct reader *sections);
/* Reads the next section of a known type. Returns false at the end. For a section that is
 * malformed, or required and unknown, it also sets it->failed. */
bool feed_section_next(struct reader *it, struct feed_section *out);

#endif
