#ifndef SESSION_SESSION_H
#define SESSION_SESSION_H

/* Sessions, the locks that they hold on keys, and lock-delay. Like the functions in kv.h, these are
 * deterministic and access only the store. All times come from `stamp`, the term and clock reading
 * that the leader recorded in the command. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/kv.h"
#include "kv/memo.h"
#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "kv/util/units.h"
#include "kv/util/uuid.h"

/* Why session_create refuses a session. */
enum session_error {
    SESSION_ENODE = -101, /* The session's node is not registered ("Missing node registration"). */
    /* One of the session's checks is missing or critical ("Missing check 'x' registration", "Check
     * 'x' is in critical state"). */
    SESSION_ECHECK = -102,
    /* The new session's id is already in use. The server that proposed it generates another id. */
    SESSION_EEXIST = -104,
};

#define SESSION_LOCK_DELAY_NS_DEFAULT (15ULL * NS_PER_S)
/* The longest effective lock-delay. A session may request and report a longer one, but its keys are
 * blocked only for this long (measured on Consul 1.8). */
#define SESSION_LOCK_DELAY_NS_MAX (60ULL * NS_PER_S)

enum session_behavior { SESSION_RELEASE = 0, SESSION_DELETE = 1 };

/* A session. Its slices are borrowed from the transaction or command that it was read from. */
struct session {
    struct uuid id;
    struct slice name;
    struct slice node; /* The node's name, in the letter case that the session's creator used. */
    /* The requested lock-delay. It is really a signed number, and the API reports it as such:
     * Consul accepts negative values such as "-5s", which mean no delay. */
    uint64_t lock_delay_ns;
    enum session_behavior behavior;
    struct slice ttl; /* as the client wrote it, e.g. "15.0s"; empty if there is no TTL */
    uint64_t ttl_ms;  /* the TTL in milliseconds, or 0 */
    /* Ids of the node-level checks that the session depends on. The JSON response distinguishes a
     * null list from an empty one. */
    struct strings node_checks;
    /* The service checks that the session depends on, as pairs of check id and namespace; may be
     * null. */
    struct strings service_checks;
    /* Check ids from the API's older "Checks" field. If the list is null, the JSON response omits
     * it. */
    struct strings checks;
    uint64_t create_index;
    uint64_t modify_index;
    /* The accessor ID of the token that created or last renewed the session. It is empty without
     * ACLs. The API shows neither this field nor the next. */
    struct slice accessor;
    /* If Patroni's site token created the session, the prefix of its cluster's keys. */
    struct slice scope;
};

/* Validates a session id from a client as Consul does. If the id is not a UUID, returns false with
 * Consul's error text in `err`. The test is lenient about dashes, so an id can pass without being
 * in 8-4-4-4-12 form. Such an id matches no session. */
bool session_check_id(struct slice id, struct errmsg *err);

/* Appends the encoding of `session` to `out`. Sets out->failed if memory runs out. */
void session_encode(struct buffer *out, const struct session *session);
/* Decodes a session. The slices in `out` borrow from `bytes`. Returns false if the bytes are
 * invalid. All fields are validated, because commands use this encoding too. */
bool session_decode(struct slice bytes, struct session *out);

/* The leader's Raft term and clock reading at the time it proposed a command. They are part of the
 * command, so that every server computes the same lock-delays. */
struct session_stamp {
    uint64_t term;
    uint64_t now_ms; /* the leader's monotonic clock; comparable only within one term */
    /* Optional output buffer, for logging and for the checks that follow a session. For each
     * session that ends, a record is appended: the session's id and three strings, which are its
     * name, its node, and a space-separated list of the first few keys that it held. */
    struct buffer *end_records;
    /* Optional. It spares a command from reading a node's records again for each operation. It is
     * outdated once a session is created, or a write is rolled back. */
    struct memo *memo;
};

/* Returns true if the check follows a session (see server/state/commands/session_check.h). */
bool session_check_is(const struct catalog_check *check);

/* Creates a session, with `index` as its create and modify index. `session` is borrowed, and its
 * slices must not point into this transaction. Returns 0, or an enum session_error with its text in
 * `err`. A refusal changes nothing. */
int session_create(struct store_txn *txn, uint64_t index, const struct session *session,
                   struct errmsg *err);
/* Replaces a session's `accessor`. No index changes, and a missing session is not an error. */
void session_set_accessor(struct store_txn *txn, const struct uuid *id, struct slice accessor);
/* Looks up a session. `*out` borrows from the transaction until its next write. Returns false if
 * there is no such session. */
bool session_find(struct store_txn *txn, const struct uuid *id, struct session *out);
/* Returns the index of the last change to any session, or 0 if there was none. */
uint64_t session_index(struct store_txn *txn);

/* An iterator over sessions, in id order. */
struct session_scan {
    struct store_scan scan;
    struct buffer prefix; /* key prefix of the node's sessions, if by_node is set */
    bool by_node;
    struct slice key; /* the key of the last session read; valid until the scan advances */
};
/* Starts a scan of all sessions. The caller must call session_scan_end. */
void session_scan_begin(struct session_scan *scan, struct store_txn *txn);
/* Starts a scan of the sessions of `node`, ignoring case. Copies `node`. The caller must call
 * session_scan_end. */
void session_scan_begin_node(struct session_scan *scan, struct store_txn *txn, struct slice node);
/* Moves the scan to the first key >= `key`, which must start like scan->key. */
void session_scan_seek(struct session_scan *scan, struct slice key);
/* Reads the next session, which borrows from the transaction. Returns false at the end. */
bool session_scan_next(struct session_scan *scan, struct session *out);
/* Releases the scan's resources. Cannot fail. */
void session_scan_end(struct session_scan *scan);

/* Ends a session: removes it, releases or deletes the keys that it holds, starts their
 * lock-delay, and deletes its prepared queries. All changes happen at `index`. A missing session is
 * not an error. */
void session_invalidate(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                        const struct uuid *id);

/* Returns true if the session depends on the check `check_id` of its node, so that the session ends
 * when the check turns critical. Ignores case. */
bool session_names_check(const struct session *session, struct slice check_id);

/* The derived keys of STORE_SESSION. */
store_derive_fn session_derive_needs;
/* Returns false if those keys show that no session of `node` depends on one of the checks. */
bool session_may_need(struct store_txn *txn, struct slice node, const struct slice *check_ids,
                      size_t count);
/* Ends every session of `node` that depends on one of `check_ids`. These are checks that have
 * turned critical or were removed. `check_ids` must be sorted by slice_compare_nocase. Names are
 * compared ignoring case, and must not point into this transaction. For each ended session, appends
 * to `ended` the session's id (16 bytes) and the position of its check in `check_ids` (u32). */
void session_invalidate_checks(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                               struct slice node, const struct slice *check_ids, size_t count,
                               struct buffer *ended);
/* Returns true if the session has a TTL and no health checks, like the sessions of Patroni. Such a
 * session depends only on being renewed, so it outlives the server through which it was created. */
bool session_lives_by_ttl(const struct session *session);
/* Ends all sessions of `node`. If `spare_ttl` is set, keeps those for which session_lives_by_ttl is
 * true. `node` is compared ignoring case and must not point into this transaction. For each ended
 * session, appends its id (16 bytes) and a zero (u32) to `ended`. */
void session_invalidate_node(struct store_txn *txn, uint64_t index, struct session_stamp stamp,
                             struct slice node, bool spare_ttl, struct buffer *ended);

/* Returns true if a lock-delay is active on `key` at the time of `stamp`. A delay that was
 * recorded in another Raft term always counts as active, because its end time is on another
 * leader's clock and the current leader has not restarted it yet. */
bool session_key_is_delayed(struct store_txn *txn, struct session_stamp stamp, struct slice key);

enum session_lock_result {
    SESSION_LOCK_GRANTED,
    SESSION_LOCK_HELD,    /* Another session holds the lock. */
    SESSION_LOCK_DELAYED, /* The key's lock-delay is active. */
    SESSION_LOCK_INVALID, /* The session does not exist. `err` has Consul's text. */
};
/* Tries to acquire the lock on `key` for session `id`, with kv_lock. Only a grant changes
 * anything. */
enum session_lock_result session_lock(struct store_txn *txn, uint64_t index,
                                      struct session_stamp stamp, struct slice key,
                                      struct slice value, uint64_t flags, const struct uuid *id,
                                      struct errmsg *err);

/* Restarts every active lock-delay with its full duration, counted from the time in `stamp`. A new
 * leader's first command does this, because the clocks of different leaders are not comparable. */
void session_lock_delay_restart(struct store_txn *txn, struct session_stamp stamp);
/* Deletes the lock-delays that have expired at the time of `stamp`. */
void session_lock_delay_reap(struct store_txn *txn, struct session_stamp stamp);

#endif
