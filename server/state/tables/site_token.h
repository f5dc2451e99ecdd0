#ifndef SERVER_STATE_TABLES_SITE_TOKEN_H
#define SERVER_STATE_TABLES_SITE_TOKEN_H

/* Site tokens are the ACL tokens that `proconsul site` issues without contacting a server. The
 * secret states the token's permissions and is signed with the site key:
 *
 *     site:ROLE:NODE:NAMES:ACCESSOR:SIGNATURE
 *
 * NAMES begins with "NAMESPACE/" if Patroni does not use its default namespace.
 *
 * The servers store only the key, so a site token also works after the restore of a snapshot that
 * is older than the token. The key is the secret of an ordinary token without permissions. It is
 * part of the replicated state, so that all servers accept the same tokens whatever their
 * configuration is. A site token is revoked by storing an ordinary token with its accessor ID.
 * docs/reference/site.md lists the permissions of each role. */

#include "kv/util/uuid.h"
#include "server/state/tables/acl.h"

enum { SITE_TOKEN_NONCE_BYTES = 6 }; /* Number of random bytes in an accessor ID. */

#define SITE_DEFAULT_NAMESPACE "service"
#define SITE_HOST_PREFIX SLICE_LITERAL("site:host:") /* The start of a host's secret. */

enum site_role { SITE_HOST, SITE_PATRONI, SITE_OPERATOR, SITE_MONITORING, SITE_ROLES };

/* What a site token permits. The slices are borrowed and must not contain a colon. */
struct site_grant {
    enum site_role role;
    struct slice node; /* The node of SITE_HOST and SITE_PATRONI. */
    /* For SITE_HOST, the services that it may register, separated by commas. For SITE_PATRONI, the
     * scope of its cluster. */
    struct slice names;
    /* Patroni's namespace with a final slash, or empty for the default namespace. */
    struct slice key_prefix;
};

/* A site token's secret and accessor ID, as C strings. */
struct site_token {
    char secret[ACL_SECRET_BYTES_MAX + 1];
    char accessor[UUID_TEXT_BYTES + 1];
};

/* Signs a token with `key`. `nonce` must be random. Returns false if the secret would be longer
 * than ACL_SECRET_BYTES_MAX, or if memory runs out. */
bool site_token_sign(struct slice key, const struct site_grant *grant,
                     const uint8_t nonce[SITE_TOKEN_NONCE_BYTES], struct site_token *out);
/* Writes the accessor ID of the token that stores `key`. Returns false if memory runs out. */
bool site_token_key_id(struct slice key, char out[UUID_TEXT_BYTES + 1]);

/* Verifies the untrusted `secret`. On success, describes it as a local token without policies, and
 * sets `*grant`. Both borrow from `secret`. Returns false if the secret is not a site token, its
 * key is not stored, its signature is wrong, or it has been revoked. */
bool site_token_authenticate(struct store_txn *txn, struct slice secret, struct acl_record *token,
                             struct site_grant *grant);
/* Appends the rules of a grant, encoded by permissions_put_rule. The role SITE_ROLES has none. Sets
 * out->failed if memory runs out. */
void site_token_put_rules(struct buffer *out, const struct site_grant *grant);

/* Returns the accessor ID within the unverified `secret`, or an empty slice if it has none. */
struct slice site_token_accessor(struct slice secret);
/* Returns true if `accessor` has the form of the accessor ID of a site token or a site key. */
bool site_token_id_is_reserved(struct slice accessor);
/* Returns true if a stored key has issued a token with this accessor ID. The ID contains a
 * checksum, so that a mistyped one is not mistaken for a token that can be revoked. */
bool site_token_id_is_issued(struct store_txn *txn, struct slice accessor);

/* Returns the record for ACL_REVOKE, to which the caller adds a random secret.
 * `now_ms` is Unix time. */
struct acl_record site_token_revocation(struct slice accessor, uint64_t now_ms);
/* Lists the Patroni clusters whose lock holders may depend on the token or site key `accessor`.
 * Appends their key prefixes to the empty `out`, separated by commas. With `members`, also appends
 * the other keys that are locked with that token. */
void site_token_put_dependents(struct buffer *out, struct store_txn *txn, struct slice accessor,
                               bool members);
/* Returns true if `revoked` is the accessor ID `used`, or that of the key that has signed it. */
bool site_token_id_covers(struct slice revoked, struct slice used);

/* `site remove` records the removal of a host by revoking an ID that is derived from its name. Like
 * any revocation, that record outlasts a restore and a rebuild. */

/* Writes the ID that records the removal of `node`. Returns false if memory runs out. */
bool site_token_removal_id(struct slice node, char out[UUID_TEXT_BYTES + 1]);
/* Returns true if `accessor` has the form of such an ID. */
bool site_token_id_is_removal(struct slice accessor);
/* Returns true if `node` has been removed, and has not returned with a new site token. `accessor`
 * is the ID of its agent's token, or is empty if that is unknown. */
bool site_token_host_is_removed(struct store_txn *txn, struct slice node, struct slice accessor);

#endif
