#ifndef KV_CATALOG_PRIMARY_H
#define KV_CATALOG_PRIMARY_H

/* Read access to "ties". A tie links a service instance to the leader key of its Patroni cluster.
 * While one Patroni member holds the lock on that key, lookups such as
 * master.<service>.service.consul omit all other tied instances (docs/reference/primary-name.md).
 * The state machine updates the ties with every command (server/state/primary/primary_write.h), so
 * a tie's flags always agree with the keys and the catalog of the same transaction. Lookups
 * therefore need neither the keys nor the permission to read them. They use instance_view.h. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/util/uuid.h"

enum {
    /* An instance with a longer service ID is never tied to a Patroni leader key. */
    PRIMARY_ID_BYTES_MAX = 512,
    /* Maximum length of a KV key that is recognized as a Patroni leader key or member key. */
    PRIMARY_KEY_BYTES_MAX = 1024,
    /* An instance with a longer address is never tied. */
    PRIMARY_ADDRESS_BYTES_MAX = 255,
    /* Maximum number of declared ties to one leader key. As many ties through member keys are
     * allowed in addition. This bounds the work that a write of one key causes. */
    PRIMARY_CLUSTER_TIES_MAX = 128,
    /* Maximum number of either kind for one service, so that one service cannot use up all. */
    PRIMARY_SERVICE_TIES_MAX = 64,
    /* Limits on the ties that are remembered after the automatic removal of their nodes. */
    PRIMARY_REMEMBERED_MAX = 4096,
    PRIMARY_REMEMBERED_DAYS = 30,
};

/* Service metadata keys with which a service definition explicitly names its Patroni leader key and
 * its Patroni member name. */
#define PRIMARY_META_KEY "patroni-leader-key"
#define PRIMARY_META_MEMBER "patroni-member"

/* The state of a service instance that is tied to a Patroni leader key. The values are stored and
 * appear in /v1/internal/ties/, so they must not change. Old backups may have the value 2048,
 * which a restore clears, so it must not be reused. */
enum primary_flag {
    /* These flags repeat the instance's registration. A declared tie has none of the others. */
    PRIMARY_DECLARED = 1,  /* The service's metadata names the leader key explicitly. */
    PRIMARY_TAGGED = 64,   /* The instance has a leader tag. */
    PRIMARY_REPLICA = 128, /* Its last tag, which is the role that Patroni gave it, is "replica". */
    PRIMARY_MOVED = 1024,  /* Its node was removed, and it was moved to a substitute node. */

    /* These flags follow from the member key. A declared tie is never remote or outdated. */
    PRIMARY_LIVE = 2, /* A session currently locks the instance's Patroni member key. */
    /* The member may not depend on the agent of the instance's node, because that node is a server
     * or is not the node of the member's session. This is the case behind a load balancer. */
    PRIMARY_REMOTE = 256,
    /* The instance is remote, and Patroni has replaced or withdrawn it through another node. */
    PRIMARY_OUTDATED = 512,
    /* The tie is declared, and is or has been live, so its metadata has no typing error. This flag
     * needs FEATURE_LEVEL_1_0. */
    PRIMARY_CONFIRMED = 1 << 22,

    /* These flags follow from the leader lock (server/state/primary/primary_rule.h). */
    PRIMARY_HOLDER = 4, /* The instance belongs to the member that holds the leader lock. */
    /* The instance holds the leader lock, and its member key reports that it is running in a
     * leader's role. */
    PRIMARY_LEADING = 32,
    /* The instance is declared or has a leader tag, but another member holds the leader lock, or
     * has held it last. Lookups of the primary leave it out. */
    PRIMARY_OMITTED = 8,

    /* The Raft leader sets this flag. The instance's node has failed in gossip, but its member
     * still renews the tie's session. Lookups therefore ignore the critical serfHealth check. */
    PRIMARY_KEPT = 16,
    /* The Raft leader sets this flag. The holder has not renewed its session for so long that it
     * demotes itself. Lookups of the primary leave it out, also once its lock has expired. This
     * flag needs FEATURE_LEVEL_1_3. */
    PRIMARY_OVERDUE = 1 << 26,

    /* These flags follow from the checks of a leading instance. They need FEATURE_LEVEL_0_9. */
    /* A check has failed with a response, and the checks have not all recovered since. */
    PRIMARY_REFUSED = 1 << 16,
    /* All critical checks of the instance ask Patroni's REST API, and have got no response. */
    PRIMARY_UNANSWERED = 1 << 17,
    /* The Raft leader sets this flag. The member has renewed the tie's session since then. */
    PRIMARY_RENEWED = 1 << 18,
    /* The checks are unanswered, and the member has renewed or its cluster is paused. Lookups
     * therefore ignore the instance's own critical checks. */
    PRIMARY_EXCUSED = 1 << 19,

    /* The rule for readers sets these flags (server/state/readers/readers.h). */
    PRIMARY_LAGGING = 1 << 20,    /* Lookups by the tag "replica" leave the instance out. */
    PRIMARY_NO_READERS = 1 << 21, /* The instance counts as critical, so no name leads to it. */
};

/* What /v1/internal/ties/ tells a node's agent in addition to a tie's flags, in the same number.
 * These values are never stored. Agents of version 1.3 give the bit 8192 a meaning. */
enum primary_hint {
    /* The member key does not report a running member in the instance's role. A change of this
     * hint wakes no blocking query. */
    PRIMARY_CONTRADICTED = 16384,
};

/* A tie: the link between a service instance and the leader key of its Patroni cluster. Its slices
 * borrow from the transaction or the bytes that it was read from. */
struct primary_tie {
    struct slice node;
    struct slice service_id;
    struct slice service; /* The service's name. */
    struct slice leader_key;
    struct slice member;  /* The instance's name in Patroni. */
    struct slice holder;  /* The holder of the leader lock if it is recognized, or empty. */
    struct slice address; /* The instance's address and port when it was tied. */
    uint32_t port;
    unsigned flags;
    /* The session whose renewals keep the instance in DNS if its node fails, or zero. Only the
     * holder's instance and a remote replica have one. */
    struct uuid session;
};

/* --- Instances --- */

/* Returns true if the instance could belong to a Patroni member, judging by the service record
 * alone. That is the case if its ID contains a '/', as in Patroni's SCOPE/NAME, or if its metadata
 * names a leader key and a member. The ID must also fit PRIMARY_ID_BYTES_MAX. */
bool primary_concerns(const struct catalog_service *service);
/* Returns true if the instance could have a tie of either kind (see readers.h). */
bool primary_may_tie(const struct catalog_service *service);

/* Returns true if an instance with these flags is omitted and still claims to be the primary, as a
 * former primary does until it reports its demotion. */
static inline bool primary_is_stale_claim(unsigned flags)
{
    return (flags & (PRIMARY_OMITTED | PRIMARY_REPLICA | PRIMARY_OUTDATED)) == PRIMARY_OMITTED;
}

/* --- Ties --- */

/* Returns true if the cluster checks lookups of the primary against Patroni's leader lock (the
 * setting "primary-follows-lock"). While that is off, no instance is tied to a leader key. */
bool primary_is_on(struct store_txn *txn);
/* Returns the Raft index of the last change to any tie, or 0. Blocking queries can wait for such
 * changes with STORE_TOPIC_PRIMARY. */
uint64_t primary_index(struct store_txn *txn);
/* Looks up the tie between an instance and its Patroni leader key. Returns false if the instance
 * has none. */
bool primary_tie_find(struct store_txn *txn, struct slice node, struct slice service_id,
                      struct primary_tie *out);

/* Returns only the flags of that tie, or 0 if there is none. Large listings use this. */
unsigned primary_tie_flags(struct store_txn *txn, struct slice node, struct slice service_id);

/* The kinds of record in the STORE_PRIMARY table. The value is the first byte of the record's key,
 * and the comments describe the rest as key -> value. */
enum primary_record {
    /* Lists the ties of a Patroni cluster: leader key's size and text, node, NUL, service ID -> key
     * of the tie's record */
    PRIMARY_RECORD_CLUSTER = 'c',
    PRIMARY_RECORD_TIE = 't', /* lower-case node name, NUL, lower-case service ID -> tie */
    /* A Patroni member key that was locked by a token without write access to the service, and so
     * must not create a tie -> empty */
    PRIMARY_RECORD_UNTRUSTED = 'u',
    /* A member key that may tie only the instance on the node of its session -> empty */
    PRIMARY_RECORD_LOCAL = 'l',
    /* Finds the member keys for an instance: service ID, address, port, node, member key -> empty
     */
    PRIMARY_RECORD_MEMBER = 'm',
    PRIMARY_RECORD_MEMBER_KEY = 'k', /* member key -> key of its PRIMARY_RECORD_MEMBER */
    /* The tie of an instance whose node was removed: as for PRIMARY_RECORD_TIE -> the removal's
     * Raft index (u64), its Unix time in milliseconds or 0 (u64), and the tie */
    PRIMARY_RECORD_REMEMBERED = 'd',
    PRIMARY_RECORD_READER = 'r',  /* as for PRIMARY_RECORD_TIE -> reader's tie (readers.h) */
    PRIMARY_RECORD_READERS = 'q', /* like PRIMARY_RECORD_CLUSTER, for readers' ties */
    /* leader key's size and text -> the lagging replicas (server/state/readers/readers.h) */
    PRIMARY_RECORD_LAGGING = 'b',
    /* Only in a DNS mirror: as for PRIMARY_RECORD_TIE -> the instance's view (instance_view.h), and
     * its facts if it has any (server/cluster/feed/tie_facts.h) */
    PRIMARY_RECORD_VIEW = 'v',
    PRIMARY_RECORD_EARLY = 'e', /* its key -> struct early_record (server/state/early/early.h) */
};

/* A buffer for building the key of a record in the STORE_PRIMARY table. */
struct primary_key {
    size_t size;
    char data[PRIMARY_KEY_BYTES_MAX + CATALOG_NAME_BYTES_MAX + PRIMARY_ID_BYTES_MAX + 8];
};

/* An iterator over ties. It must not be moved during the scan. */
struct primary_scan {
    struct store_scan scan;
    struct primary_key prefix;
};
/* Begins a scan of the ties on `node`. The caller must call primary_scan_end. */
void primary_scan_node(struct primary_scan *scan, struct store_txn *txn, struct slice node);
/* Begins a scan of all ties whose keys are not below `from`, which may be empty. The caller must
 * call primary_scan_end. */
void primary_scan_from(struct primary_scan *scan, struct store_txn *txn, struct slice from);
/* Reads only the key and the flags of that scan's next tie. The key is valid until the scan
 * advances, and ends with a NUL and the lower-case service ID. Returns false at the end. */
bool primary_scan_next_flags(struct primary_scan *scan, struct slice *key, unsigned *flags);
/* Begins a scan of the ties to `leader_key`. If that is empty, the scan covers all ties, and those
 * to the same key are adjacent. The caller must call primary_scan_end. */
void primary_scan_cluster(struct primary_scan *scan, struct store_txn *txn,
                          struct slice leader_key);
/* Reads the next tie. Returns false at the end. */
bool primary_scan_next(struct primary_scan *scan, struct primary_tie *out);
/* Ends a scan and frees its resources. */
void primary_scan_end(struct primary_scan *scan);

/* --- The stored form, for the state machine --- */

/* Key of a record in STORE_SETTING that exists while lookups of the primary are checked against
 * Patroni's leader lock. */
#define PRIMARY_SETTING SLICE_LITERAL("primary-follows-lock")
/* Key of the record in STORE_INDEX that holds the Raft index of the last change to any tie. */
#define PRIMARY_INDEX SLICE_LITERAL("primary")

/* Builds the STORE_PRIMARY key of an instance's tie in `key`, and returns it. If a name is too
 * long, the result matches no record. */
struct slice primary_key_of_tie(struct primary_key *key, struct slice node,
                                struct slice service_id);
/* Like primary_key_of_tie, for any kind of record about an instance. */
struct slice primary_key_of_instance(struct primary_key *key, enum primary_record record,
                                     struct slice node, struct slice service_id);
/* Builds the key of a record about a whole cluster in `key`, and returns it. It is also the prefix
 * of the results of primary_key_listed. */
struct slice primary_key_of_cluster(struct primary_key *key, enum primary_record record,
                                    struct slice leader_key);
/* Like primary_key_in_cluster, for any kind of list. */
struct slice primary_key_listed(struct primary_key *key, enum primary_record record,
                                const struct primary_tie *tie);
/* Like primary_key_of_tie, for the record that remembers the tie after its node's removal. */
struct slice primary_key_remembered(struct primary_key *key, struct slice node,
                                    struct slice service_id);
/* Builds the STORE_PRIMARY key of the given kind of record about a KV key. The result points
 * into `key`. */
struct slice primary_key_of_member(struct primary_key *key, enum primary_record record,
                                   struct slice member_key);
/* Builds the STORE_PRIMARY key that lists `tie` under its Patroni leader key, so that all ties of
 * one cluster can be scanned. The result points into `key`. */
struct slice primary_key_in_cluster(struct primary_key *key, const struct primary_tie *tie);
/* Builds the STORE_PRIMARY key of the record that marks a Patroni member key as untrusted, meaning
 * that it must not tie an instance to a leader key. The result points into `key`. */
struct slice primary_key_untrusted(struct primary_key *key, struct slice member_key);
/* Appends the encoded tie to `out`, and sets out->failed if memory runs out. */
void primary_tie_encode(struct buffer *out, const struct primary_tie *tie);
/* Decodes and fully validates a tie. Returns false if the record is malformed. */
bool primary_tie_decode(struct slice bytes, struct primary_tie *out);
/* Reads the Patroni leader key and member name from a service's metadata. A leading slash is
 * removed from the key. The results borrow from `service`. Returns false unless both values are
 * present. */
bool primary_declared(const struct catalog_service *service, struct slice *leader_key,
                      struct slice *member);

/* Records in `txn` that a service instance is about to be written or removed, so that
 * primary_follow updates its tie to a Patroni leader key. Does nothing if the instance cannot have
 * a tie. */
void primary_note_instance(struct store_txn *txn, const struct catalog_service *service);
/* Like primary_note_instance, for a check of `node` that is about to be added, removed or given
 * another status. */
void primary_note_check(struct store_txn *txn, struct slice node,
                        const struct catalog_check *check);
/* Like primary_note_check, for any change of a critical check of any instance. */
void primary_note_failure(struct store_txn *txn, struct slice node,
                          const struct catalog_check *check);

#endif
