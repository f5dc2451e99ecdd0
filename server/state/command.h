#ifndef SERVER_STATE_COMMAND_H
#define SERVER_STATE_COMMAND_H

/* The replicated state machine: the commands in the Raft log, and what applying one does to the
 * store. Applying depends on (state, term, index, bytes) alone. The leader stamps its clock into
 * the bytes when it appends them (command_stamp). */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/catalog/catalog.h"
#include "kv/store.h"
#include "kv/util/buffer.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"
#include "server/state/acl.h"
#include "server/state/autopilot.h"
#include "server/state/catalog_write.h"
#include "server/state/journal.h"
#include "server/state/restore.h"
#include "server/state/txn.h"
#include "session/session.h"

/* Layout: u8 version, u8 type, u64 the leader's clock in milliseconds (little-endian, as all
 * numbers), then what the type has. Bytes of another version, of an unknown type, or with anything
 * after their end are no command. A change of what a command means, or of what its type may have,
 * is a new type or version, never the same bytes: servers that do not know it stop at it.
 *
 * Bounds: a key has at most COMMAND_KEY_BYTES_MAX bytes, and is empty for delete-prefix alone; a
 * cause at most COMMAND_CAUSE_BYTES_MAX. Values and registrations are bounded by whoever takes them
 * in (kv_max_value_size, the HTTP body), a command as a whole by the log. */
enum {
    COMMAND_VERSION = 1,
    COMMAND_KEY_BYTES_MAX = 64 * 1024,
    COMMAND_CAUSE_BYTES_MAX = 256,
};

enum command_type {
    COMMAND_LEADER_START = 1, /* first command of each term: restarts lock-delays */
    COMMAND_KV = 2,
    COMMAND_SESSION_CREATE = 3,
    COMMAND_SESSION_DESTROY = 4,
    COMMAND_REGISTER = 5,
    COMMAND_DEREGISTER = 6,
    COMMAND_REAP = 7,         /* tombstones up to an index, and lock-delays that are over */
    COMMAND_TXN = 8,          /* operations that are applied as a whole or not at all */
    COMMAND_AUTOPILOT = 12,   /* the configuration of autopilot */
    COMMAND_RESTORE = 10,     /* a step of replacing the whole state (state/restore.h) */
    COMMAND_COORDINATES = 11, /* a batch of network coordinates (state/coordinate.h) */
    COMMAND_CLUSTER_ID = 13,  /* the cluster's id, if it has none (state/cluster_id.h) */
    COMMAND_MEMBER = 14,      /* what the leader says of a member (catalog_member_set) */
    COMMAND_ACL = 15,         /* a token, a policy or a role (state/acl.h) */
    COMMAND_ATTESTED = 16,    /* evidence for the journal, and one of the others or nothing */
};

enum command_kv_verb {
    COMMAND_KV_SET = 1,
    COMMAND_KV_CAS,
    COMMAND_KV_LOCK,
    COMMAND_KV_UNLOCK,
    COMMAND_KV_DELETE,
    COMMAND_KV_DELETE_CAS,
    COMMAND_KV_DELETE_PREFIX,
};

enum command_restore_step {
    COMMAND_RESTORE_BEGIN = 1,
    COMMAND_RESTORE_ADD,
    COMMAND_RESTORE_FINISH,
    COMMAND_RESTORE_ABORT,
};

/* Encoding: each appends one whole command, its stamp still zero. A failed allocation shows in
 * out->failed; arguments beyond a bound give bytes that command_valid refuses. */
void command_encode_leader_start(struct buffer *out);
void command_encode_kv(struct buffer *out, enum command_kv_verb verb, struct slice key,
                       struct slice value, uint64_t flags, uint64_t cas,
                       const struct uuid *session);
void command_encode_session_create(struct buffer *out, const struct session *session);
/* `cause` is logged by every server: "ttl expired", "destroyed by client", ...; cut at its bound.
 */
void command_encode_session_destroy(struct buffer *out, const struct uuid *id, struct slice cause);
void command_encode_register(struct buffer *out, const struct catalog_registration *registration);
void command_encode_deregister(struct buffer *out, struct slice node, struct slice service_id,
                               struct slice check_id);
/* `registration`: as catalog_member_set takes it. */
void command_encode_member(struct buffer *out, enum catalog_member_status status,
                           const struct catalog_registration *registration);
void command_encode_reap(struct buffer *out, uint64_t tombstone_index);
/* `cas` counts with AUTOPILOT_SET_CAS. */
void command_encode_autopilot(struct buffer *out, enum autopilot_set_mode mode, uint64_t cas,
                              const struct autopilot_config *config);
/* `id`: not zero. The result tells whether the cluster had none. */
void command_encode_cluster_id(struct buffer *out, const struct uuid *id);
void command_encode_acl(struct buffer *out, enum acl_verb verb, const struct acl_record *record);
/* `ops`: txn_op_encode's bytes. */
void command_encode_txn(struct buffer *out, struct slice ops);

/* `records`: restore_record_put's bytes, for ADD; `sum`: for FINISH. */
void command_encode_restore(struct buffer *out, enum command_restore_step step,
                            const struct uuid *id, struct slice records,
                            const struct restore_sum *sum);
/* `batch`: as coordinates_valid takes it. */
void command_encode_coordinates(struct buffer *out, struct slice batch);

/* Wraps a command, so that what it does is written into the journal. Evidence with a kind is an
 * entry by itself, and `command` may be empty then. */
void command_encode_attested(struct buffer *out, const struct journal_entry *evidence,
                             struct slice command);
/* What a COMMAND_ATTESTED wraps; any other bytes as they are. */
struct slice command_unwrap(struct slice command);
/* What a command may mean to the journal. */
enum command_news {
    COMMAND_NO_NEWS, /* nothing: it needs no evidence */
    COMMAND_ROUTINE, /* a step in the ordinary life of a lock */
    COMMAND_NOTABLE,
};
enum command_news command_news(struct slice command);
/* Writes the leader's wall clock into a valid COMMAND_ATTESTED. */
void command_stamp_wall(void *command, uint64_t wall_ms);

/* Writes the leader's clock into an encoded command. False if the bytes are too short to be one. */
bool command_stamp(void *command, size_t size, uint64_t now_ms);
/* Whether the bytes decode completely: the leader refuses others before they reach the log. */
bool command_valid(struct slice command);
/* What a valid command does. */
enum command_type command_type_of(struct slice command);
/* False: the command is no valid COMMAND_REGISTER. `out` borrows from it. */
bool command_registration(struct slice command, struct catalog_registration *out);
/* What a valid COMMAND_KV does. */
enum command_kv_verb command_kv_verb_of(struct slice command);
/* Whether a valid command can make the state larger. A store that runs full refuses these, and
 * still takes what frees space. */
bool command_grows(struct slice command);

/* Whether the caller may propose this command, as the state in `txn` is. Every write of a client
 * passes here. Returns 0, or a caller_error with Consul's text in `err`. */
int command_authorize(struct store_txn *txn, const struct caller *caller, struct slice bytes,
                      struct errmsg *err);

/* Whether applying the command takes as long as the state is large: not on the loop, then, and in a
 * transaction of its own. Afterwards everybody who waits for anything must be woken. */
bool command_replaces_state(struct slice command);
/* How many records, up to `max`, applying the command goes through beyond those that it names: the
 * keys below a prefix, the locks of sessions that it ends, what it reaps; `max` for one that
 * replaces the state. It tells how long applying would take now, and is no part of the state
 * machine: `txn`, of either kind, is only read. What does not decode, or cannot be read, counts for
 * nothing: applying says what is wrong with it. */
size_t command_records(struct store_txn *txn, struct slice bytes, size_t max);

/* Beside the store's errors. */
enum { COMMAND_EUNKNOWN = -401 };

enum command_status {
    COMMAND_DONE = 0,    /* `ok` is the answer */
    COMMAND_REFUSED = 1, /* `error` is Consul's text, for a 500 */
    COMMAND_DENIED = 2,  /* the same for a 403 */
};

struct command_result {
    enum command_status status;
    bool ok; /* cas matched, lock granted, ... ; true where there is nothing to tell */
    struct errmsg error;
    uint64_t index; /* that it was applied at */
    /* What a transaction answers (state/txn.h), in observer->answers. */
    const struct buffer *answers;
    size_t answer_offset;
    size_t answer_bytes;
};
/* Valid as long as observer->answers is: inside the callback that gets the result. Empty without
 * one. */
struct slice command_answer(const struct command_result *result);

/* What a session was, for the log. Borrowed. */
struct command_session_end {
    struct slice name, node, keys, cause;
};

/* What the process, not the state, must do after an apply: TTL timers and log lines. */
struct command_observer {
    void *context;
    void (*session_created)(void *context, const struct session *session);
    void (*session_ended)(void *context, const struct uuid *id, struct slice cause);
    void (*session_end_recorded)(const struct uuid *id,
                                 const struct command_session_end *end_record); /* may be NULL */
    /* Answers of transactions are appended here; NULL: nobody waits for them. */
    struct buffer *answers;
};

/* Applies one command. A refused one leaves the transaction as it was, so that many can share one.
 * Returns 0 (with *result filled, a refusal included), or a store error: then
 * the whole transaction must be aborted and tried again later, nothing of it counts.
 * COMMAND_EUNKNOWN, with what is unknown in result->error: the bytes are not command_valid, so a
 * leader of a newer version took them, and whoever knows them did something with them. Neither a
 * refusal nor going on without them would leave the same state: this server must stop. `observer`
 * may be NULL. Observers are called for what this transaction did, so the caller must commit it, or
 * restart them, whatever it does then. */
int command_apply(struct store_txn *txn, uint64_t term, uint64_t index, struct slice bytes,
                  const struct command_observer *observer, struct command_result *result);

#endif
