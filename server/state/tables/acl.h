#ifndef SERVER_STATE_TABLES_ACL_H
#define SERVER_STATE_TABLES_ACL_H

/* Storage of ACL tokens, policies and roles, and resolution of a token's secret to its permissions
 * (caller.h). The functions are deterministic. All rules and error messages are those of Consul 1.8
 * (tests/conformance/http-acl). */

#include "kv/acl/caller.h"
#include "kv/catalog/catalog_key.h"
#include "kv/store.h"
#include "server/state/tables/acl_template.h"

/* The ID of the built-in global-management policy, which allows everything. */
#define ACL_MANAGEMENT_ID "00000000-0000-0000-0000-000000000001"
/* The built-in policy that allows reading everything. As in Consul, it has the same ID as the
 * anonymous token. */
#define ACL_READ_ONLY_ID "00000000-0000-0000-0000-000000000002"
#define ACL_READ_ONLY_NAME "builtin/global-read-only"
#define ACL_ANONYMOUS_ID "00000000-0000-0000-0000-000000000002"
#define ACL_ANONYMOUS_SECRET "anonymous"
/* The description of the token from acl.tokens.initial_management. */
#define ACL_INITIAL_DESCRIPTION "Master Token"
/* The description that Consul 1.11 and later give that token. */
#define ACL_INITIAL_CONSUL_DESCRIPTION "Initial Management Token"
#define ACL_BOOTSTRAP_DESCRIPTION "Bootstrap Token (Global Management)"

enum {
    ACL_NAME_BYTES_MAX = 128, /* Maximum length of a policy or role name. */
    /* Maximum length of a token's secret. A longer secret is treated as unknown. */
    ACL_SECRET_BYTES_MAX = 255,
    /* Maximum number of policies that one token or role can link to. The same limit applies to a
     * token's roles. */
    ACL_LINKS_MAX = 256,
    /* Maximum total size of one token's encoded rules. A token with more is rejected. */
    ACL_PERMISSIONS_BYTES_MAX = 8 * 1024 * 1024,
};

/* The kinds of ACL record. Each value is also the first byte of the record's key. */
enum acl_kind { ACL_POLICY = 'p', ACL_ROLE = 'r', ACL_TOKEN = 't' };

/* A token, policy or role. All slices are borrowed. Fields that do not apply to the kind are
 * empty. */
struct acl_record {
    enum acl_kind kind;
    struct slice id;   /* A UUID as text; for a token, the accessor ID. */
    struct slice name; /* The name; for a token, the secret. */
    struct slice description;
    struct slice rules;         /* A policy's rules as the user wrote them. */
    struct slice compiled;      /* The same rules, encoded by permissions_put_rule. */
    struct strings datacenters; /* The datacenters in which a policy applies; empty means all. */
    /* The linked policies and roles, as pairs of ID and name. Stored records link by ID. A command
     * that writes the record may instead give the name and leave the ID empty. */
    struct strings policies;
    struct strings roles;
    /* Service identities, as pairs of a name and a packed list of datacenters. */
    struct strings services;
    struct strings nodes; /* Node identities, as pairs of name and datacenter. */
    /* Templated policies, as triples of the template's name, its variable and a packed list of
     * datacenters. */
    struct strings templates;
    bool local;
    union {
        uint64_t created_ms; /* When the token was created, in Unix time. */
        /* For the copy of a policy, the start of its Hash in the primary datacenter; else 0. */
        uint64_t source_hash;
    };
    uint64_t expires_ms; /* When the token expires, in Unix time; 0 means never. */
    /* The UTC offset with which the client wrote the expiration time, in minutes. */
    int16_t expires_zone_minutes;
    uint64_t create_index;
    uint64_t modify_index;
};

/* Appends the encoded record to `out`. Sets out->failed if memory runs out. */
void acl_encode(struct buffer *out, const struct acl_record *record);
/* Decodes a record. `out` borrows from `bytes`. Returns false if the record is malformed. */
bool acl_decode(struct slice bytes, struct acl_record *out);
/* The derived keys of STORE_ACL. */
store_derive_fn acl_derive;
/* Returns the static string "policy", "role" or "token". */
const char *acl_kind_name(enum acl_kind kind);
/* Returns the built-in anonymous token. Its strings are static. */
struct acl_record acl_anonymous(void);

/* --- reading --- */

/* Looks up a record by ID. `out` borrows from `txn`. Returns false if there is none. */
bool acl_find_by_id(struct store_txn *txn, enum acl_kind kind, struct slice id,
                    struct acl_record *out);
/* Like acl_find_by_id, but looks up a policy or role by its name (ignoring case), or a stored token
 * by its secret. Tokens are indexed by the SHA-256 of the secret, so the duration of a lookup
 * reveals nothing about other secrets. */
bool acl_find_by_name(struct store_txn *txn, enum acl_kind kind, struct slice name,
                      struct acl_record *out);
/* Looks up the token that has this secret. Unlike acl_find_by_name, this also finds a site token
 * (site_token.h), in which case `out` borrows from `secret`. */
bool acl_find_by_secret(struct store_txn *txn, struct slice secret, struct acl_record *out);

/* An iterator over the records of one kind, in ID order. It must not be moved during the scan. */
struct acl_scan {
    struct store_scan scan;
    char letter;              /* The prefix of the records' keys. */
    struct catalog_key links; /* The prefix of the derived keys, if the scan follows those. */
};
/* Begins a scan. The caller must call acl_scan_end or acl_scan_pause. */
void acl_scan_begin(struct acl_scan *scan, struct store_txn *txn, enum acl_kind kind);
/* Like acl_scan_begin, but starts at a position from acl_scan_pause, unless that is empty. The
 * position may come from another transaction, and is borrowed only for the call. Unless `link` is
 * empty, the scan may skip the records that do not link to it. */
void acl_scan_from(struct acl_scan *scan, struct store_txn *txn, enum acl_kind kind,
                   struct slice link, struct slice position);
/* Reads the next record, which borrows from the transaction. Returns false at the end. */
bool acl_scan_next(struct acl_scan *scan, struct acl_record *out);
/* Ends a scan and frees its resources. */
void acl_scan_end(struct acl_scan *scan);
/* Like acl_scan_end, but leaves the position of the next record in `position`. Empties that buffer
 * if no record is left. */
void acl_scan_pause(struct acl_scan *scan, struct buffer *position);

/* Calls `visit` for each templated policy, service identity and node identity of a token or role.
 * The slices are borrowed for the call. Returns false if memory ran out. */
bool acl_visit_templates(const struct acl_record *holder,
                         void (*visit)(void *context, const struct acl_template *template,
                                       struct slice variable, struct slice packed_datacenters),
                         void *context);
/* Returns the Raft index of the last change to any ACL record. */
uint64_t acl_index(struct store_txn *txn);

/* Returns the Unix time in milliseconds from which the diagnostics warn about a token, or 0 if it
 * never expires. They warn in the last tenth of its lifetime, and at most 30 days ahead. */
uint64_t acl_warning_ms(const struct acl_record *token);

/* Returns true if a token has expired. Both times are Unix times, and an `expires_ms` of 0 means
 * never. */
static inline bool acl_is_expired(uint64_t expires_ms, uint64_t now_ms)
{
    return expires_ms != 0 && now_ms >= expires_ms;
}

/* A revocation is a token without permissions that expired at this time, and is never removed. It
 * occupies the ID and the secret, so that no configuration can create the token again. */
enum { ACL_REVOKED_MS = 1 };
/* Returns true if there is a revocation with this accessor ID. */
bool acl_is_revoked(struct store_txn *txn, struct slice id);

/* Returns the permissions that a token has in `datacenter`, which the caller frees with free().
 * `allow` is the default policy, and `now_ms` is Unix time. Returns NULL if the token does not
 * exist or has expired.
 *
 * The result is also NULL if the transaction has failed, so permissions are never incomplete. Ask
 * the transaction before refusing a request or caching a NULL: Patroni demotes its primary when its
 * token is unknown. Rules above ACL_PERMISSIONS_BYTES_MAX make it fail with STORE_ERULES. */
struct permissions *acl_resolve(struct store_txn *txn, struct slice secret, const char *datacenter,
                                bool allow, uint64_t now_ms);

/* Returns true if the secret may be sent to another datacenter. That of a local token may not, nor
 * may any once the transaction has failed. In that case, do not send the request without its token,
 * because the refusal would look like an answer. */
bool acl_may_travel(struct store_txn *txn, struct slice secret);

/* --- writing --- */

enum acl_verb {
    ACL_CREATE = 1,
    ACL_CLONE, /* Like ACL_CREATE, but drops links to deleted policies and roles. */
    ACL_UPDATE,
    ACL_DELETE,
    /* Creates the first management token. To bootstrap again, record->modify_index must be the
     * index of the previous bootstrap. The operator supplies that index in a file, which proves
     * access to a server's disk. */
    ACL_BOOTSTRAP,
    /* Creates the built-in policy, the anonymous token and the configured management token if they
     * do not exist. A record without a secret means that no management token is configured. */
    ACL_INITIALIZE,
    /* Replaces the token with the record's ID by a revocation, or stores one if there is no such
     * token. The record's secret is used only in that case. */
    ACL_REVOKE,
};

enum { ACL_EINVAL = -711, ACL_EBOOTSTRAPPED = -712 };

/* Returns true if `id` is in use as an accessor ID or as a secret. Accessor IDs are public, so the
 * same text must never be both. */
bool acl_token_id_is_taken(struct store_txn *txn, struct slice id);
/* Checks whether ACL_BOOTSTRAP would succeed, without changing anything. `reset_index` is the index
 * that the operator supplied in order to bootstrap again. Returns the same codes as acl_apply. */
int acl_check_bootstrap(struct store_txn *txn, uint64_t reset_index, struct errmsg *err);
/* Applies an ACL command at Raft index `index`, and returns 0. If the command is rejected, nothing
 * changes and the result is ACL_EINVAL or ACL_EBOOTSTRAPPED, with Consul's message in `err`. */
int acl_apply(struct store_txn *txn, uint64_t index, enum acl_verb verb,
              const struct acl_record *record, struct errmsg *err);
/* Stores `record` as it is, or removes the record with its kind and ID. Unlike acl_apply, this
 * checks nothing: links may dangle, and the record takes its name from any other that has it.
 * `record` must not borrow from `txn`. Call acl_set_index afterwards. */
void acl_overwrite(struct store_txn *txn, uint64_t index, const struct acl_record *record,
                   bool remove);
/* Records a change of the ACLs at Raft index `index`, and wakes its watchers. */
void acl_set_index(struct store_txn *txn, uint64_t index);
/* Forbids ACL_BOOTSTRAP from now on, unless it is already forbidden. */
void acl_set_bootstrapped(struct store_txn *txn, uint64_t index);
/* Returns the built-in policy that grants `access`, which is ACCESS_READ or ACCESS_WRITE, to
 * everything. The result borrows from the empty buffers `rules` and `compiled`. The caller checks
 * them for a failed allocation and frees them. */
struct acl_record acl_builtin_policy(enum caller_access access, struct buffer *rules,
                                     struct buffer *compiled);
/* Appends the tokens that outlast a restore to `out`. These are revocations and site keys. */
void acl_lasting_save(struct store_txn *txn, struct buffer *out);
/* Stores the output of acl_lasting_save in the restored state, whose own revocations take
 * precedence. */
void acl_lasting_put(struct store_txn *txn, uint64_t index, struct slice saved);
/* Returns true if a STORE_ACL entry from a backup is well-formed. */
bool acl_entry_valid(struct slice key, struct slice value);
/* Appends the record's two STORE_ACL entries, by ID and by name, to `chunk`, a chunk of the data
 * that a snapshot restore sends to the servers (restore_record_put). Sets chunk->failed if memory
 * runs out. */
void acl_put_entries(struct buffer *chunk, const struct acl_record *record);
/* What a set of STORE_ACL entries contains. Initialize it to zero. */
struct acl_summary {
    bool has_tokens;   /* There is a token other than the anonymous one. */
    bool bootstrapped; /* The entry ACL_BOOTSTRAP_KEY exists. */
};
/* Adds one entry to the summary. */
void acl_summary_add(struct acl_summary *summary, struct slice key, struct slice value);
/* Key of the entry that holds the index (u64) of the last bootstrap. */
#define ACL_BOOTSTRAP_KEY SLICE_LITERAL("bootstrap")

/* --- an agent's ACL configuration --- */

/* The tokens that an agent itself uses, configured under acl.tokens. */
enum acl_use {
    ACL_USE_DEFAULT,  /* For requests that have no token. */
    ACL_USE_AGENT,    /* For reading and writing the agent's own node in the catalog. */
    ACL_USE_RECOVERY, /* Grants access to this agent's endpoints without contacting a server. */
    ACL_USE_DNS,
    ACL_USE_FILES,       /* For services and checks in configuration files that specify no token. */
    ACL_USE_REPLICATION, /* For reading the ACLs of the primary datacenter. */
    ACL_USE_MANAGEMENT,  /* The initial management token, which the leader creates. */
    ACL_USE_SITE_KEY,    /* The key that signs site tokens, which the leader stores. */
    ACL_USES
};

/* How a client agent treats a token when it cannot reach any server. */
enum acl_down_policy { ACL_DOWN_EXTEND_CACHE, ACL_DOWN_DENY, ACL_DOWN_ALLOW };

struct acl_settings {
    bool enabled;
    bool allow;    /* True if default_policy is "allow". */
    bool key_list; /* True if listing KV keys requires "list" permission (ACCESS_LIST). */
    bool persist;  /* True if the agent saves tokens that are set through its API to disk. */
    /* True if a secondary datacenter copies all global tokens, instead of only those in use. */
    bool token_replication;
    enum acl_down_policy down_policy;
    uint32_t ttl_ms; /* How long a client agent caches a token's permissions. */
    char tokens[ACL_USES][ACL_SECRET_BYTES_MAX + 1];
};

/* The settings that restrict access to the cluster's data, as bits. The servers exchange and
 * persist these values, so do not change them. */
enum acl_restriction {
    ACL_RESTRICTS_TOKENS = 1,  /* acl.enabled */
    ACL_RESTRICTS_DEFAULT = 2, /* acl.default_policy is "deny" */
    ACL_RESTRICTS_LISTING = 4, /* acl.enable_key_list_policy */
    ACL_RESTRICTS_OUTAGE = 8,  /* acl.down_policy is not "allow" */
};
/* Returns the restrictions of `settings`. There are none while ACLs are disabled. */
uint8_t acl_restrictions(const struct acl_settings *settings);
/* Changes `settings` so that they have exactly these restrictions. */
void acl_restrict(struct acl_settings *settings, uint8_t restrictions);
/* Appends the configuration keys of the restrictions, separated by commas. Sets out->failed if
 * memory runs out. */
void acl_put_restrictions(struct buffer *out, uint8_t restrictions);

/* Returns the secret configured for `use`. If there is none, returns the secret of the default
 * token or else of the anonymous token. The result borrows from `settings`. */
struct slice acl_secret_for(const struct acl_settings *settings, enum acl_use use);
/* Returns true if `secret` is short enough and has no control characters, so that it can be sent in
 * an HTTP header. */
bool acl_secret_valid(struct slice secret);

/* Returns the name by which the /v1/agent/token/ endpoint and the file acl-tokens.json refer to the
 * agent's token `use`. The string is static. Returns NULL if that token cannot be set through the
 * API. */
const char *acl_use_name(enum acl_use use);
/* Returns the enum acl_use value with the given name. The names from before Consul 1.4 are also
 * accepted. Returns ACL_USES for an unknown name. */
enum acl_use acl_use_from(struct slice name);

#endif
