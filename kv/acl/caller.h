#ifndef KV_ACL_CALLER_H
#define KV_ACL_CALLER_H

/* Describes the caller of a request and decides what it may read or write. All decisions are made
 * by caller_may; the other functions only choose which permissions to check. The rules are those of
 * Consul 1.8, as recorded in tests/conformance/NOTES-security.md. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"

/* Stored ACL policies contain the numeric values of caller_resource and caller_access, so add new
 * values only at the end. */
enum caller_resource {
    RESOURCE_ACL, /* Guards ACL tokens, and also snapshots because they contain all data. */
    RESOURCE_AGENT,
    RESOURCE_EVENT,
    RESOURCE_KEY,
    RESOURCE_KEYRING,
    RESOURCE_NODE,
    RESOURCE_OPERATOR,
    RESOURCE_QUERY,
    RESOURCE_SERVICE,
    RESOURCE_SESSION,
    RESOURCE_PUBLIC, /* Data that anyone may read, as in Consul, such as the leader's address. */
};

/* Access levels. If two rules apply to the same name, the higher value wins. Each level up to
 * ACCESS_WRITE includes the lower ones. */
enum caller_access {
    ACCESS_READ = 1,
    ACCESS_LIST,
    ACCESS_WRITE,
    ACCESS_DENY, /* Appears only in policy rules and is never requested. */
    /* Never appears in rules. A request uses it to ask for write access to every name with a given
     * prefix. */
    ACCESS_WRITE_TREE,
};

/* Consul's name for each resource except RESOURCE_PUBLIC. */
extern const char *const caller_resource_names[RESOURCE_PUBLIC];
/* Returns true if the resource's ACL rules are given per name, such as per key or per service. The
 * acl, keyring and operator resources instead have one access level for everything. */
bool caller_resource_is_named(enum caller_resource resource);
/* Parses "read", "list", "write" or "deny", ignoring case. Returns 0 for any other word. */
enum caller_access caller_access_from(struct slice word);

/* --- permissions: all rules of one token --- */

/* Begins the encoding of a token's permissions by appending its header. The rules follow in any
 * order (permissions_put_rule). The same encoding is used in storage and on the network.
 * `expires_ms` is the token's expiry as Unix time in milliseconds, or 0 for none. `allow` is true
 * if the default policy is "allow". Sets out->failed if memory runs out. */
void permissions_put_head(struct buffer *out, struct slice accessor, uint64_t expires_ms,
                          bool allow);
/* Appends a rule to encoded permissions. If `prefix` is true, the rule applies to all names that
 * start with `name`. Sets out->failed if memory runs out. */
void permissions_put_rule(struct buffer *out, enum caller_resource resource, struct slice name,
                          bool prefix, enum caller_access access);
/* Limits a site token to `node` and, unless it is empty, to `scope`. Sets out->failed if memory
 * runs out. */
void permissions_put_limits(struct buffer *out, struct slice node, struct slice scope);

struct permissions {
    struct slice bytes;    /* A copy of the encoded permissions. */
    struct slice accessor; /* The token's accessor ID, which is not secret. */
    uint64_t expires_ms;
    struct slice node;  /* The only node whose records the token may write, or empty for any. */
    struct slice scope; /* For Patroni's site token, the prefix of its cluster's keys. */
    /* The remaining fields are private. */
    bool allow;
    struct permissions_rule *rules;      /* Sorted by resource and then by name. */
    uint32_t first[RESOURCE_PUBLIC + 1]; /* Index of each resource's first rule. */
};

/* Decodes permissions from a copy of the untrusted `bytes`. The caller frees the result with
 * free(). The result is immutable, so any thread may read it. Returns NULL if the bytes are
 * malformed or memory runs out. */
struct permissions *permissions_new(struct slice bytes);

/* --- callers --- */

enum { CALLER_DENIAL_NAME_BYTES = 128 }; /* A longer name is truncated in the log. */

/* The last permission that caller_may denied, for the response and the log. */
struct caller_denial {
    const struct caller *caller; /* Whom it was denied to; NULL if nothing has been denied. */
    enum caller_resource resource;
    enum caller_access access;
    size_t name_size;
    char name[CALLER_DENIAL_NAME_BYTES];
};

/* The identity behind a request. A zeroed caller has no permissions. */
struct caller {
    /* The permissions of the request's token; borrowed. NULL if the token is unknown. */
    const struct permissions *permissions;
    bool unrestricted;         /* True if ACLs are disabled. */
    bool key_list;             /* Listing keys needs ACCESS_LIST (acl.enable_key_list_policy). */
    unsigned char address[16]; /* The client's IP address; IPv4 uses the first four bytes. */
    /* If not NULL, receives each denial. Such a caller must be used by only one thread. */
    struct caller_denial *denial;
};

/* Returns true if the caller has the given access to a resource. `name` is the name of the key,
 * node, service, agent or event; for a session it is the name of its node. A rule for the exact
 * name takes precedence, then the rule with the longest matching prefix, then the default policy.
 * The default policy never grants access to RESOURCE_ACL. Write access to a service is also
 * denied by a more specific rule that differs from `name` only in case. */
bool caller_may(const struct caller *caller, enum caller_resource resource, struct slice name,
                enum caller_access access);

/* Returns false if the caller's token is limited to a node other than `node`. */
bool caller_reaches(const struct caller *caller, struct slice node);
/* Returns true for the site token of a host. Such a token may resolve every name. It may also see
 * the status and the history of the servers and the clusters, but not the underlying keys. */
bool caller_is_host(const struct caller *caller);
/* Returns the key prefix of the Patroni cluster to which the caller's token is limited, or an empty
 * slice. The result borrows from the caller's permissions. */
struct slice caller_scope(const struct caller *caller);

/* Returns true if the caller may read both the node and the service. A listing may include a record
 * only in that case. Pass an empty `service` for a node-level record. */
bool caller_sees(const struct caller *caller, struct slice node, struct slice service);

/* Returns true if the caller may see a health check in a list of checks. A service check requires
 * read access to the service, and a node-level check requires read access to the node. */
bool caller_sees_check(const struct caller *caller, const struct catalog_check *check);

/* Appends bytes that are equal for two callers only if they may read and list the same names of
 * `resource`, among the names that start with `prefix` in any case. Rules that make no difference
 * to that are left out. Sets out->failed if memory runs out. */
void caller_put_readable(struct buffer *out, const struct caller *caller,
                         enum caller_resource resource, struct slice prefix);

/* Returns the static error message for a request that caller_may denied: "ACL not found" if the
 * token is unknown, and otherwise "Permission denied". */
const char *caller_refusal(const struct caller *caller);
/* Returns the last permission that caller_may has denied to this caller's token, or NULL if none is
 * known. The next denial of any caller may overwrite it. */
const struct caller_denial *caller_last_denial(const struct caller *caller);
/* Forgets the caller's last denial, so that it is not given as the reason for a later refusal. */
void caller_forget_denial(const struct caller *caller);
/* Appends the permission of a denial, such as "key:write". */
void caller_put_permission(struct buffer *out, const struct caller_denial *denial);

/* Returns true if a rule or the default policy grants the caller write access to anything. */
bool caller_may_write_something(const struct caller *caller);
/* Returns true if a rule or the default policy grants the caller any access to anything. */
bool caller_may_read_something(const struct caller *caller);

#endif
