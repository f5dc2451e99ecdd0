#ifndef SERVER_STATE_TABLES_ACL_REPLICATION_H
#define SERVER_STATE_TABLES_ACL_REPLICATION_H

/* The replicated state of a secondary datacenter's ACLs: the copies of the primary datacenter's
 * records, the identity of the cluster that they came from, and the status of replication. The
 * copies are ordinary records (acl.h), so a request is authorized without the WAN. */

#include "kv/util/uuid.h"
#include "server/state/tables/acl.h"

/* Identifies the cluster that serves as the primary datacenter. Consul has no cluster ID, so the
 * creation time of the anonymous token is a part of the identity. That token is created together
 * with the cluster's ACL state and cannot be deleted. */
struct acl_source {
    struct uuid cluster; /* Zero if the primary datacenter runs Consul. */
    uint64_t created_ms; /* The CreateTime of the anonymous token, in Unix time. */
};

/* The key of the source's record in STORE_SETTING. */
#define ACL_SOURCE_KEY SLICE_LITERAL("acl-source")

/* Returns true if a source has been stored, which the first copy does. */
bool acl_source_is_stored(struct store_txn *txn);
/* Returns true if records of `source` may be stored, and otherwise puts the reason in `err`. They
 * may if the stored copies came from that source. Before the first copy, they may unless this
 * datacenter has an anonymous token from a different cluster. */
bool acl_source_is_accepted(struct store_txn *txn, const struct acl_source *source,
                            struct errmsg *err);

/* A batch of changes to the copies. */
struct acl_copy {
    struct acl_source source;
    /* This datacenter's acl_index from before the records were fetched. A record that was written
     * or removed later may be newer than the fetched one, and is left alone. */
    uint64_t base_index;
    bool adopt;           /* Accept `source` in place of the previous one. */
    struct slice changes; /* Encoded by acl_copy_add; borrowed. */
};

/* Appends one change to `changes`. A removal needs only the record's kind and ID. Sets
 * changes->failed if memory runs out. */
void acl_copy_add(struct buffer *changes, const struct acl_record *record, bool remove);
/* Appends the encoded batch. Sets out->failed if memory runs out. */
void acl_copy_encode(struct buffer *out, const struct acl_copy *copy);
/* Decodes a batch. `out` borrows from `bytes`. Returns false if it is malformed. */
bool acl_copy_decode(struct slice bytes, struct acl_copy *out);
/* Returns true if `record` is a token whose accessor ID or secret belongs to a local token. Such a
 * record is never copied. */
bool acl_copy_collides(struct store_txn *txn, const struct acl_record *record);

enum acl_copy_result {
    ACL_COPY_ALONE,      /* No ACL record had changed since the batch's base_index. */
    ACL_COPY_OVERLAPPED, /* Some had. The batch has been applied to the others. */
    ACL_COPY_REFUSED,    /* The source is not accepted, and nothing has changed. See `err`. */
};
/* Applies a batch at Raft index `index`. */
enum acl_copy_result acl_copy_apply(struct store_txn *txn, uint64_t index,
                                    const struct acl_copy *copy, struct errmsg *err);

/* The kinds of record, in the order in which they are stored: each may link to earlier ones. */
enum acl_table { ACL_POLICIES, ACL_ROLES, ACL_TOKENS, ACL_TABLES };

enum acl_replication_state {
    ACL_REPLICATION_STARTING,
    ACL_REPLICATION_HEALTHY,
    ACL_REPLICATION_FAILING,
    ACL_REPLICATION_STOPPED, /* The primary datacenter was replaced or restored. */
};

/* The leader's last report on replication. It is stored so that every server can serve it. */
struct acl_replication_status {
    enum acl_replication_state state;
    uint64_t indexes[ACL_TABLES];  /* The primary datacenter's indexes that have been copied. */
    uint64_t success_ms, error_ms; /* Unix time; 0 means never. */
    struct errmsg error;
};

/* Appends the encoded status. Sets out->failed if memory runs out. */
void acl_replication_status_encode(struct buffer *out, const struct acl_replication_status *status);
/* Decodes a status. Returns false if it is malformed. */
bool acl_replication_status_decode(struct slice bytes, struct acl_replication_status *out);
/* Returns the stored status, which is all zero if there is none. */
struct acl_replication_status acl_replication_status_get(struct store_txn *txn);
/* Stores an encoded status. This does not count as a change of the ACLs. */
void acl_replication_status_set(struct store_txn *txn, struct slice bytes);

#endif
