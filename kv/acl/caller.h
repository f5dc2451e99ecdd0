#ifndef KV_ACL_CALLER_H
#define KV_ACL_CALLER_H

/* Who asks for something, and what they may read or write. caller_may is the one function that
 * judges; the others here say which questions a record or a write puts to it. Pure.
 *
 * Source: Consul 1.8's rules, as tests/conformance/NOTES-security.md has them. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Policies in the store carry the numbers of both enums: new ones go to the end. */
enum caller_resource {
    RESOURCE_ACL, /* tokens; and snapshots, which hold everything */
    RESOURCE_AGENT,
    RESOURCE_EVENT,
    RESOURCE_KEY,
    RESOURCE_KEYRING,
    RESOURCE_NODE,
    RESOURCE_OPERATOR,
    RESOURCE_QUERY,
    RESOURCE_SERVICE,
    RESOURCE_SESSION,
    RESOURCE_PUBLIC, /* what everybody may read: who leads is no secret in Consul, either */
};

/* Of two rules for one name the higher one counts. Each level up to WRITE includes those below. */
enum caller_access {
    ACCESS_READ = 1,
    ACCESS_LIST,
    ACCESS_WRITE,
    ACCESS_DENY,       /* in rules only */
    ACCESS_WRITE_TREE, /* in questions only: write on every name that begins so */
};

/* Consul's word for each resource below RESOURCE_PUBLIC. */
extern const char *const caller_resource_names[RESOURCE_PUBLIC];
/* False for acl, keyring and operator, which have one level and no names. */
bool caller_resource_is_named(enum caller_resource resource);
/* Of "read", "list", "write" or "deny" in any case; 0 for other words. */
enum caller_access caller_access_from(struct slice word);

/* --- rights: all rules of one token --- */

/* Rights are stored and sent as bytes: one head, then any number of rules in any order.
 * `expires_ms`: since 1970; 0: never. `allow`: the default policy. */
void rights_put_head(struct buffer *out, struct slice accessor, uint64_t expires_ms, bool allow);
void rights_put_rule(struct buffer *out, enum caller_resource resource, struct slice name,
                     bool prefix, enum caller_access access);

struct rights {
    struct slice bytes;    /* a copy of what they were made from */
    struct slice accessor; /* the token's public id */
    uint64_t expires_ms;
    /* Private. */
    bool allow;
    struct rights_rule *rules;           /* by resource, then by name */
    uint32_t first[RESOURCE_PUBLIC + 1]; /* where the rules of each resource begin */
};

/* Borrows the bytes, which may be anybody's. Returns owned, for free(); it never changes, so any
 * thread may read it. NULL: the bytes are malformed, or there is no memory. */
struct rights *rights_new(struct slice bytes);

/* --- callers --- */

/* A caller of zeros may do nothing. */
struct caller {
    const struct rights *rights; /* borrowed; NULL: nobody knows the token */
    bool unrestricted;           /* access control is off */
    unsigned char address[16];   /* an IPv4 address has the first four bytes */
};

/* `name`: of the key, node, service, agent or event; for a session its node's. The rule for exactly
 * this name counts, else the one with its longest prefix, else the default policy, which never
 * opens RESOURCE_ACL. */
bool caller_may(const struct caller *caller, enum caller_resource resource, struct slice name,
                enum caller_access access);

/* Whether a listing shows a record of this node and service. `service` empty: the node's own. */
bool caller_sees(const struct caller *caller, struct slice node, struct slice service);

/* For a check that is shown by itself: its service must be readable, or else its node. */
bool caller_sees_check(const struct caller *caller, const struct catalog_check *check);

/* "Permission denied" or "ACL not found": why caller_may said no. */
const char *caller_refusal(const struct caller *caller);

#endif
