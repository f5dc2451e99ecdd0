#ifndef SERVER_STATE_JOURNAL_H
#define SERVER_STATE_JOURNAL_H

/* The journal: what became of sessions, locks, members and checks, and why
 * (docs/reference/journal.md). It is a table of the replicated state. Pure, as catalog.h.
 *
 * Only a command that comes with evidence (command_encode_attested) writes to it. The evidence
 * says what the state machine cannot know: the time, the sender, a session's last renewal. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/acl/caller.h"
#include "kv/catalog/catalog.h"
#include "kv/journal_hook.h"

enum {
    JOURNAL_BYTES_MAX = 16 * 1024 * 1024, /* of the journal in the store: the oldest entries go */
    JOURNAL_DAYS_MAX = 30,                /* for which an entry of the journal is kept */
    JOURNAL_TEXT_BYTES_MAX = 255,         /* of a name or an output in the journal: then cut */
    JOURNAL_COMMAND_ENTRIES_MAX = 512,    /* that one write adds to the journal */
};

/* Commands and the store carry the numbers of these three enums: new ones go to the end. */
enum journal_kind {
    JOURNAL_EVIDENCE, /* no entry by itself */
    JOURNAL_SESSION_CREATED,
    JOURNAL_SESSION_ENDED,
    JOURNAL_LOCK_ACQUIRED,
    JOURNAL_LOCK_RELEASED,
    JOURNAL_LOCK_LOST,
    JOURNAL_LOCK_REFUSED,
    JOURNAL_CHECK_CHANGED,
    JOURNAL_SERVICE_REGISTERED,
    JOURNAL_SERVICE_REMOVED,
    JOURNAL_MEMBER_ALIVE,
    JOURNAL_MEMBER_FAILED,
    JOURNAL_MEMBER_LEFT,
    JOURNAL_NODE_PAUSED,
    JOURNAL_AGENT_STOPPED,
    /* These concern the cluster as a whole. */
    JOURNAL_LEADER_ELECTED,
    JOURNAL_LEADER_MISSED,
    JOURNAL_SERVER_UNREACHABLE,
    JOURNAL_SERVERS_CHANGED,
    JOURNAL_STATE_RESTORED,
    JOURNAL_SENDER_MUTED,
    JOURNAL_KINDS
};

enum journal_cause {
    JOURNAL_NO_CAUSE,
    JOURNAL_TTL_EXPIRED,
    JOURNAL_DESTROYED,
    JOURNAL_CHECK_CRITICAL,
    JOURNAL_CHECK_REMOVED,
    JOURNAL_NODE_FAILED,
    JOURNAL_NODE_REMOVED,
    JOURNAL_DELETED,
    JOURNAL_STEPPED_DOWN,
    JOURNAL_SWITCHOVER,
    JOURNAL_HELD,
    JOURNAL_LOCK_DELAY,
    JOURNAL_HANDED_OVER,
    JOURNAL_CONNECTION_LOST,
    JOURNAL_SILENCE,
    JOURNAL_CAUSES
};

enum journal_field {
    JOURNAL_KEY,
    JOURNAL_SESSION,
    JOURNAL_SESSION_NAME,
    JOURNAL_TTL,
    JOURNAL_NODE,
    JOURNAL_SERVICE,
    JOURNAL_CHECK,
    JOURNAL_STATUS,
    JOURNAL_DETAIL,
    /* From here on an entry takes its fields from its command's evidence. */
    JOURNAL_ADDRESS,
    JOURNAL_AGENT,
    JOURNAL_SERVER,
    JOURNAL_REPORTERS,
    JOURNAL_ACCESSOR,
    JOURNAL_TOKEN,
    JOURNAL_FIELDS
};

/* What the API calls them. */
extern const char *const journal_kind_names[JOURNAL_KINDS];
extern const char *const journal_cause_names[JOURNAL_CAUSES];
extern const char *const journal_field_names[JOURNAL_FIELDS];

/* Texts are borrowed, times are milliseconds since 1970. What does not apply is zero. */
struct journal_entry {
    uint64_t id; /* rises from entry to entry; the record's key, and not encoded with it */
    enum journal_kind kind;
    enum journal_cause cause;
    uint64_t index;
    uint64_t time_ms;
    uint64_t since_ms; /* the last renewal; the beginning of a silence, a pause or an outage */
    struct slice text[JOURNAL_FIELDS];
};

/* The part of a text that the journal keeps. */
struct slice journal_cut(struct slice text);
void journal_encode(struct buffer *out, const struct journal_entry *entry);
/* False: the bytes are no entry. `out` borrows from them. */
bool journal_decode(struct slice bytes, struct journal_entry *out);

static inline bool journal_is_of_cluster(enum journal_kind kind)
{
    return kind >= JOURNAL_LEADER_ELECTED;
}

/* --- reading --- */

/* Entries before this time are too old. They go when new ones come, and readers skip them. */
static inline uint64_t journal_horizon_ms(uint64_t now_ms)
{
    const uint64_t age_ms = UINT64_C(24) * 3600 * 1000 * JOURNAL_DAYS_MAX;

    return now_ms > age_ms ? now_ms - age_ms : 0;
}

/* A record of STORE_JOURNAL. False: it is none. */
bool journal_record_decode(struct slice key, struct slice value, struct journal_entry *out);
/* Where those begin that lie behind the id `after` and may be of `from_ms` or later. Valid as long
 * as `bytes`. */
struct slice journal_key_behind(uint64_t after, uint64_t from_ms, uint64_t *bytes);

/* Goes through the entries behind `after` that are of `from_ms` or later, oldest first. */
struct journal_scan {
    struct store_scan scan; /* for store_scan_end */
    uint64_t from_ms;
};
int journal_scan_begin(struct journal_scan *scan, struct store_txn *txn, uint64_t after,
                       uint64_t from_ms);
/* STORE_ENOTFOUND at the end. */
int journal_scan_next(struct journal_scan *scan, struct journal_entry *out);
/* STORE_ENOTFOUND when no entry has the id. */
int journal_get(struct store_txn *txn, uint64_t id, struct journal_entry *out);

/* False: the caller may not read what the entry is about. Else it empties the fields that need
 * rights which the caller lacks. */
bool journal_redact(const struct caller *caller, struct journal_entry *entry);

/* --- writing --- */

/* Collects the entries of one command. */
struct journal_recorder {
    struct journal_hook journal_hook;
    struct journal_entry evidence; /* with index and time_ms; if it has a kind, the first entry */
    bool compared;                 /* the command is a deletion with ?cas */
    /* Private. */
    struct buffer entries;
    size_t count;
    struct uuid ending; /* the session that ends just now, */
    struct slice check; /* by this check */
    int error;          /* of the store */
};

/* Makes it the transaction's witness. The caller has set the public members, and zeroed the rest.
 */
void journal_recorder_begin(struct journal_recorder *recorder, struct store_txn *txn);
/* Stores the entries; unless the command `happened`, only the locks that were refused. Returns 0
 * or a store error. */
int journal_recorder_end(struct journal_recorder *recorder, struct store_txn *txn, bool happened);
/* The catalog tells of a check with a new status, and of an instance that is new, changed or gone.
 * No effect on a transaction without a witness. */
void journal_see_check(struct store_txn *txn, const struct catalog_check *check);
void journal_see_service(struct store_txn *txn, enum journal_kind kind,
                         const struct catalog_service *service);

/* Stores an entry under the next id, and drops old ones. Returns 0 or a store error. */
int journal_append(struct store_txn *txn, const struct journal_entry *entry);
/* Whether a backup may bring this record of STORE_JOURNAL. */
bool journal_record_valid(struct slice key, struct slice value);
/* Adds such a record unless its id is taken: a restore forgets nothing. `index`: the restore's. */
int journal_merge(struct store_txn *txn, uint64_t index, struct slice key, struct slice value);

#endif
