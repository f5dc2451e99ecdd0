#ifndef KV_CATALOG_PRIMARY_H
#define KV_CATALOG_PRIMARY_H

/* Read access to the ties between service instances and Patroni's leader keys, by which the
 * primary's name follows the lock (docs/reference/primary-name.md).
 *
 * The state machine updates the ties with every command (server/state/primary_write.h), so a tie's
 * flags always agree with the keys and the catalog of the same transaction. Readers therefore need
 * neither the keys nor the permission to read them. Functions that return int return an enum
 * store_error. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/util/uuid.h"

enum {
    /* An instance with a longer service ID is never tied to a Patroni leader key. */
    PRIMARY_ID_BYTES_MAX = 512,
    /* A longer key is never taken for a Patroni leader key or member key. */
    PRIMARY_KEY_BYTES_MAX = 1024,
};

/* The metadata with which a service definition declares its tie. */
#define PRIMARY_META_KEY "patroni-leader-key"
#define PRIMARY_META_MEMBER "patroni-member"

/* The store and /v1/internal/ties/ contain these numbers. */
enum primary_flag {
    PRIMARY_DECLARED = 1, /* The tie comes from the service's metadata. */
    PRIMARY_LIVE = 2,     /* The member key is held now. */
    PRIMARY_HOLDER = 4,   /* This is the instance of the lock's holder. */
    PRIMARY_OMITTED = 8,  /* The instance claims a leader's role, but another one has the lock. */
    PRIMARY_KEPT = 16,    /* The holder still renews its session, so serfHealth is ignored. */
    PRIMARY_LEADING = 32, /* The holder's member key says that it runs in a leader's role. */
};

/* A tie. Its slices borrow from the transaction or the bytes that it was read from. */
struct primary_tie {
    struct slice node;
    struct slice service_id;
    struct slice service; /* The service's name. */
    struct slice leader_key;
    struct slice member;  /* The instance's name in Patroni. */
    struct slice holder;  /* The name of the member that holds the lock, or empty. */
    struct slice address; /* The instance's address and port when it was tied. */
    uint32_t port;
    unsigned flags;
    /* The lock's session if this is the holder and the session is on this node, otherwise zero. */
    struct uuid session;
};

/* --- Lookups --- */

/* Returns true if the instance could be tied, judging by its ID and metadata alone. */
bool primary_concerns(const struct catalog_service *service);
/* Gets an instance's flags, which are 0 if it is not tied. It reads the store only if
 * primary_concerns is true. In a mirror, the only flag is PRIMARY_KEPT. */
int primary_flags(struct store_txn *txn, const struct catalog_service *service, unsigned *flags);
/* Returns true for the tags primary, master and standby-leader, ignoring case. */
bool primary_is_leader_tag(struct slice tag);

/* Returns true if an instance with these flags has the critical check of primary_check_make. */
static inline bool primary_adds_check(unsigned flags)
{
    return (flags & PRIMARY_OMITTED) != 0 && (flags & PRIMARY_DECLARED) != 0;
}

/* A check that is shown but not stored. It must not be copied, because `check` points into `id`. */
struct primary_check {
    struct catalog_check check;
    char id[PRIMARY_ID_BYTES_MAX + 32];
};
/* Builds the critical check of a declared instance that does not hold the lock. `out` borrows from
 * `service`, for which primary_concerns must be true. */
void primary_check_make(struct primary_check *out, const struct catalog_service *service);
/* Returns true if an instance with these flags is healthy regardless of the check. */
bool primary_ignores_check(unsigned flags, const struct catalog_check *check);

/* Rewrites an instance for a client agent's mirror, which has no ties. An omitted instance loses
 * its leader tags or gains a check, which agents of every version understand. A kept one gets a
 * mark that primary_flags reads.
 *
 * `checks` holds the registration's encoded checks and may be appended to; the caller sets
 * registration->checks afterwards. `tags` is scratch space from which the registration borrows. */
int primary_mirror_adapt(struct store_txn *txn, struct catalog_registration *registration,
                         struct buffer *checks, struct buffer *tags);

/* --- Ties --- */

/* Reports whether the rule is in force. While it is not, there are no ties. */
int primary_is_on(struct store_txn *txn, bool *on);
/* Gets the index of the last change to any tie, or 0. STORE_TOPIC_PRIMARY reports such changes. */
int primary_index(struct store_txn *txn, uint64_t *index);
/* Looks up the tie of an instance. Returns STORE_ENOTFOUND if the instance is not tied. */
int primary_tie_get(struct store_txn *txn, struct slice node, struct slice service_id,
                    struct primary_tie *out);

/* The first byte of a key in STORE_PRIMARY. */
enum primary_record {
    PRIMARY_RECORD_CLUSTER =
        'c',                  /* size and text of a leader key, key of a tie -> key of the tie */
    PRIMARY_RECORD_TIE = 't', /* lower-case node name, NUL, lower-case service ID -> tie */
    PRIMARY_RECORD_UNTRUSTED = 'u', /* a member key that must not tie an instance -> empty */
};

/* A key in STORE_PRIMARY. */
struct primary_key {
    size_t size;
    char data[PRIMARY_KEY_BYTES_MAX + CATALOG_NAME_BYTES_MAX + PRIMARY_ID_BYTES_MAX + 8];
};

/* An iterator over ties. It must not be moved during the scan. */
struct primary_scan {
    struct store_scan scan;
    struct primary_key prefix;
};
/* Begins a scan of the ties on `node`. On success, the caller must call primary_scan_end. */
int primary_scan_node(struct primary_scan *scan, struct store_txn *txn, struct slice node);
/* Begins a scan of the ties to `leader_key`. If that is empty, the scan covers all ties, and those
 * to the same key are adjacent. On success, the caller must call primary_scan_end. */
int primary_scan_cluster(struct primary_scan *scan, struct store_txn *txn, struct slice leader_key);
/* Reads the next tie. Returns STORE_ENOTFOUND at the end. */
int primary_scan_next(struct primary_scan *scan, struct primary_tie *out);
/* Ends a scan and frees its resources. */
void primary_scan_end(struct primary_scan *scan);

/* --- The stored form, for the state machine --- */

/* The record in STORE_SETTING that exists while the rule is in force. */
#define PRIMARY_SETTING SLICE_LITERAL("primary-follows-lock")
/* The record in STORE_INDEX that primary_index reads. */
#define PRIMARY_INDEX SLICE_LITERAL("primary")

/* Builds the key of an instance's tie in `key`, and returns it. If a name is too long, the result
 * matches no record. */
struct slice primary_key_of_tie(struct primary_key *key, struct slice node,
                                struct slice service_id);
/* Builds the key under which a tie is listed in its cluster, and returns it. */
struct slice primary_key_in_cluster(struct primary_key *key, const struct primary_tie *tie);
/* Builds the key that marks a member key as untrusted, and returns it. */
struct slice primary_key_untrusted(struct primary_key *key, struct slice member_key);
/* Appends the encoded tie to `out`, and sets out->failed if memory runs out. */
void primary_tie_encode(struct buffer *out, const struct primary_tie *tie);
/* Decodes and fully validates a tie. Returns false if the record is malformed. */
bool primary_tie_decode(struct slice bytes, struct primary_tie *out);
/* Reads the tie that a service's metadata declares, without a leading slash in the key. The results
 * borrow from `service`. Returns false unless both values are present. */
bool primary_declared(const struct catalog_service *service, struct slice *leader_key,
                      struct slice *member);

#endif
