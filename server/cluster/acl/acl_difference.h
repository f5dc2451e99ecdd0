#ifndef SERVER_CLUSTER_ACL_ACL_DIFFERENCE_H
#define SERVER_CLUSTER_ACL_ACL_DIFFERENCE_H

/* Parses the ACL records that the primary datacenter sends, and compares them with the stored
 * copies. The functions do no I/O, and treat the JSON as untrusted. */

#include <jansson.h>

#include "server/state/tables/acl_replication.h"

enum {
    /* Copied ACL records are written in commands of about this size. */
    ACL_COPY_BYTES = 256 * 1024,
};

/* What is known about the global records of the primary datacenter. */
struct acl_fetched {
    /* For each table, an object that maps an ID to the record, or to null if it was deleted. */
    json_t *records[ACL_TABLES];
    bool whole[ACL_TABLES]; /* A stored copy that is missing from `records` has been deleted. */
};

/* Returns false if memory runs out. Call acl_fetched_deinit in either case. */
bool acl_fetched_init(struct acl_fetched *fetched);
void acl_fetched_deinit(struct acl_fetched *fetched);

/* Parses a response. The caller releases the result with json_decref. Returns NULL on failure. */
json_t *acl_fetched_parse(struct slice body);
/* Reads the identity of a cluster from its anonymous token. Returns false if that is malformed. */
bool acl_source_parse(const json_t *anonymous, struct acl_source *out);
/* Returns true if `secret` can be a token's secret, as opposed to a placeholder for a hidden one.
 */
bool acl_secret_usable(struct slice secret);

/* Adds a record or a list of records, and keeps references to them. `detailed` is false for a list
 * that omits secrets and rules. Local tokens and Consul's legacy tokens are ignored. Returns false
 * if the JSON is malformed or memory runs out. */
bool acl_fetched_add(struct acl_fetched *fetched, enum acl_table table, json_t *json,
                     bool detailed);
/* Notes that a record was deleted. Returns false if `id` is not a UUID or memory runs out. */
bool acl_fetched_remove(struct acl_fetched *fetched, enum acl_table table, struct slice id);
/* Completes a listed token or policy from its stored copy. Returns false if the secret or the rules
 * have to be fetched. */
bool acl_fetched_complete(struct store_txn *txn, enum acl_table table, json_t *record);

struct acl_difference {
    /* Receives the changes as strings (buffer_put_string), one for each acl_copy. Records are
     * written before anything links to them, and removed last. */
    struct buffer *out;
    size_t written, removed;
    bool outdated;         /* The primary datacenter changed while it was read, so read it again. */
    struct errmsg skipped; /* Why a record could not be copied; empty if all could. */
};
/* Finds the changes that make the stored copies equal to `fetched`. `now_ms` is Unix time. Zero
 * `*difference` and set its `out` first. `txn` fails if memory runs out. */
void acl_difference(const struct acl_fetched *fetched, struct store_txn *txn, uint64_t now_ms,
                    struct acl_difference *difference);

#endif
