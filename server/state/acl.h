#ifndef SERVER_STATE_ACL_H
#define SERVER_STATE_ACL_H

/* Tokens, policies and roles in the store, and the way from a token's secret to its rights
 * (caller.h). Pure. Source of all rules and texts: Consul 1.8, tests/conformance/http-acl. */

#include "kv/acl/caller.h"
#include "kv/store.h"

#define ACL_MANAGEMENT_ID "00000000-0000-0000-0000-000000000001" /* the policy for everything */
#define ACL_ANONYMOUS_ID "00000000-0000-0000-0000-000000000002"
#define ACL_ANONYMOUS_SECRET "anonymous"

enum {
    ACL_NAME_BYTES_MAX = 128,               /* of a policy or a role */
    ACL_SECRET_BYTES_MAX = 255,             /* of a token; a longer one is unknown */
    ACL_LINKS_MAX = 256,                    /* policies, and roles, of one token or role */
    ACL_RIGHTS_BYTES_MAX = 8 * 1024 * 1024, /* all rules of one token; with more it is refused */
};

/* The letter with which the keys of such records begin. */
enum acl_kind { ACL_POLICY = 'p', ACL_ROLE = 'r', ACL_TOKEN = 't' };

/* All slices are borrowed; what a kind does not have is empty. */
struct acl_record {
    enum acl_kind kind;
    struct slice id;   /* a UUID as text: a token's accessor */
    struct slice name; /* a token's secret */
    struct slice description;
    struct slice rules;         /* of a policy, as they were written, */
    struct slice compiled;      /* and as rights_put_rule writes them */
    struct strings datacenters; /* in which a policy counts; none: in all */
    /* Pairs of id and name. The name counts only in a command, where the id is empty. */
    struct strings policies;
    struct strings roles;
    struct strings services; /* identities: pairs of name and datacenters, packed as strings are */
    struct strings nodes;    /* identities: pairs of name and datacenter */
    bool local;
    uint64_t created_ms; /* since 1970 */
    uint64_t expires_ms; /* 0: never */
    uint64_t create_index;
    uint64_t modify_index;
};

void acl_encode(struct buffer *out, const struct acl_record *record);
/* False: the bytes are no record. `out` borrows from them. */
bool acl_decode(struct slice bytes, struct acl_record *out);
/* "policy", "role" or "token". */
const char *acl_kind_name(enum acl_kind kind);

/* --- reading. Records are borrowed from `txn`; STORE_ENOTFOUND when missing --- */

int acl_get(struct store_txn *txn, enum acl_kind kind, struct slice id, struct acl_record *out);
/* By name, without case. A token by its secret: the store is searched for the secret's SHA-256, so
 * the time that this takes tells nothing of any other secret. */
int acl_find(struct store_txn *txn, enum acl_kind kind, struct slice name, struct acl_record *out);
/* Calls `visit` with all records of a kind, in order of their ids. Returns 0 or a store error. */
int acl_visit(struct store_txn *txn, enum acl_kind kind,
              void (*visit)(void *context, const struct acl_record *record), void *context);
/* The index of the last change of any of them. */
int acl_index(struct store_txn *txn, uint64_t *index);

static inline bool acl_is_expired(uint64_t expires_ms, uint64_t now_ms)
{
    return expires_ms != 0 && now_ms >= expires_ms;
}

/* The rights of a token in this datacenter; `allow`: the default policy; `now_ms`: since 1970.
 * `*out` is owned, as of rights_new. STORE_ENOTFOUND: there is no such token, or it has expired. */
int acl_resolve(struct store_txn *txn, struct slice secret, const char *datacenter, bool allow,
                uint64_t now_ms, struct rights **out);

/* --- writing --- */

enum acl_verb {
    ACL_CREATE = 1,
    ACL_CLONE, /* as ACL_CREATE, but links to what has been deleted are left out */
    ACL_UPDATE,
    ACL_DELETE,
    /* The first management token. After the first time record->modify_index must be the index of
     * the last bootstrap: the operator's proof of access to a server's disk. */
    ACL_BOOTSTRAP,
    /* Creates what is built in, and the management token of the configuration, where they are
     * missing. A record without secret: there is no such token. */
    ACL_INITIALIZE,
};

enum { ACL_EINVAL = -711, ACL_EBOOTSTRAPPED = -712 };

/* Whether ACL_BOOTSTRAP would succeed with this index. Returns what acl_apply would. */
int acl_check_bootstrap(struct store_txn *txn, uint64_t reset_index, struct errmsg *err);
/* Applies a command. Returns 0; one of the two above, with Consul's text in `err` and nothing
 * changed; or a store error. */
int acl_apply(struct store_txn *txn, uint64_t index, enum acl_verb verb,
              const struct acl_record *record, struct errmsg *err);
/* Whether a backup may bring this entry of STORE_ACL. */
bool acl_entry_valid(struct slice key, struct slice value);
/* Appends the entries that a record has, as restore_record_put does. */
void acl_put_entries(struct buffer *piece, const struct acl_record *record);
/* The entry with the index (u64) of the last bootstrap. */
#define ACL_BOOTSTRAP_KEY SLICE_LITERAL("bootstrap")

/* --- what an agent is told of all this --- */

/* The tokens that an agent uses by itself: acl.tokens.*. */
enum acl_use {
    ACL_USE_DEFAULT,  /* for requests that bring none */
    ACL_USE_AGENT,    /* for its node in the catalog */
    ACL_USE_RECOVERY, /* opens this agent's own endpoints, without any server */
    ACL_USE_DNS,
    ACL_USE_FILES,       /* for services and checks that name none */
    ACL_USE_REPLICATION, /* between datacenters: kept, and never used */
    ACL_USE_MANAGEMENT,  /* which the leader creates */
    ACL_USES
};

/* What a client agent does with a token when it reaches no server. */
enum acl_down_policy { ACL_DOWN_EXTEND_CACHE, ACL_DOWN_DENY, ACL_DOWN_ALLOW };

struct acl_settings {
    bool enabled;
    bool allow;    /* default_policy */
    bool key_list; /* listings of keys need ACCESS_LIST */
    bool persist;  /* tokens that are set through the API outlive the process */
    enum acl_down_policy down_policy;
    uint32_t ttl_ms; /* for which a client agent believes what a server said of a token */
    char tokens[ACL_USES][ACL_SECRET_BYTES_MAX + 1];
};

/* The secret for this use, else the default one, else the anonymous one. Borrowed. */
struct slice acl_secret_for(const struct acl_settings *settings, enum acl_use use);
/* Whether a text can be a secret: short enough, and fit for a header. */
bool acl_secret_valid(struct slice secret);

/* What /v1/agent/token/ and acl-tokens.json call a use; NULL: it cannot be set there. */
const char *acl_use_name(enum acl_use use);
/* Of that name, or of the one before Consul 1.4. ACL_USES: there is none. */
enum acl_use acl_use_from(struct slice name);

#endif
