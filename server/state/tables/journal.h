#ifndef SERVER_STATE_TABLES_JOURNAL_H
#define SERVER_STATE_TABLES_JOURNAL_H

/* The journal records what happened to sessions, locks, members and checks, and why
 * (docs/reference/diagnostic-api.md#journal). It is a table in the replicated state, so all
 * functions here are deterministic.
 *
 * The state machine cannot know the time of a command, its sender, or a session's last renewal. The
 * proposing server attaches these facts to the command as its "origin" (command_encode_journaled).
 * Only journaled commands write to the journal. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/acl/caller.h"
#include "kv/catalog/catalog.h"
#include "kv/journal_hook.h"
#include "kv/util/feature_level.h"

enum {
    /* Maximum size of the journal's recent entries in the store. */
    JOURNAL_BYTES_MAX = 16 * 1024 * 1024,
    /* Maximum size of each of the two tiers for older entries about Patroni clusters. */
    JOURNAL_TIER_BYTES_MAX = 4 * 1024 * 1024,
    JOURNAL_DAYS_MAX = 30, /* Maximum age of a journal entry, in days. */
    /* Maximum length of a name or check output in the journal. Longer texts are truncated. */
    JOURNAL_TEXT_BYTES_MAX = 255,
    /* Maximum number of entries that one write adds to the journal. */
    JOURNAL_COMMAND_ENTRIES_MAX = 512,
};

/* The numeric values of the next three enums appear in Raft commands and in stored records. Add new
 * values only at the end, so that the existing ones do not change. */
enum journal_kind {
    /* Marks a struct journal_entry that only carries details about a command, such as its sender.
     * It is never stored. */
    JOURNAL_ORIGIN,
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
    /* The next six kinds concern the cluster as a whole. */
    JOURNAL_LEADER_ELECTED,
    JOURNAL_LEADER_MISSED,
    JOURNAL_SERVER_UNREACHABLE,
    JOURNAL_SERVERS_CHANGED,
    JOURNAL_STATE_RESTORED,
    JOURNAL_SENDER_MUTED,
    /* The next four kinds concern a service instance that is linked to a Patroni leader key, and
     * whether it is listed as the primary (primary_write.h). */
    JOURNAL_PRIMARY_OMITTED,
    JOURNAL_PRIMARY_ADMITTED,
    JOURNAL_PRIMARY_KEPT,
    JOURNAL_PRIMARY_REMOVED,
    /* The next four kinds concern a former primary that has not reported its demotion (claim.h). */
    JOURNAL_FORMER_SILENT,
    JOURNAL_FORMER_DEMOTED,
    JOURNAL_FORMER_RETURNED,
    JOURNAL_FORMER_DISMISSED,
    /* The next two kinds need FEATURE_LEVEL_0_8. They begin and end a period in which the holder of
     * a Patroni leader lock could not commit. */
    JOURNAL_COMMITS_BLOCKED,
    JOURNAL_COMMITS_UNBLOCKED,
    /* A holder stays in DNS although its check gets no response. This needs FEATURE_LEVEL_0_9. */
    JOURNAL_PRIMARY_EXCUSED,
    /* The next two kinds need FEATURE_LEVEL_0_9. They concern an instance under a name for readers
     * (readers.h). */
    JOURNAL_READER_OMITTED,
    JOURNAL_READER_ADMITTED,
    /* The next two kinds need FEATURE_LEVEL_0_9. They begin and end a period in which a Patroni
     * cluster had another problem that is critical if it lasts. Their Status names the problem. */
    JOURNAL_PROBLEM_BEGAN,
    JOURNAL_PROBLEM_ENDED,
    /* A primary has stepped down while its cluster was configured as a standby cluster (claim.h).
     * This needs FEATURE_LEVEL_1_0. */
    JOURNAL_CLUSTER_DEMOTED,
    /* The next four kinds have no level, so a server may store them without knowing them. They must
     * therefore have the lowest rank, and come from the proposing server (command_events.h). */
    JOURNAL_HOLDER_DEMOTED,
    JOURNAL_CONFIG_CHANGED,
    JOURNAL_CONFIG_DELETED,
    JOURNAL_POSTGRES_STOPPED, /* A member's key has changed from running to stopped. */
    /* A fence has reported that it stopped the member in Status, for the reason in Detail. This
     * needs FEATURE_LEVEL_1_4. since_ms is the time of the stop, by the member's clock. */
    JOURNAL_FENCE_STOPPED,
    /* The next three kinds come from the proposing server too. In the first two, the holder of a
     * leader lock reports another state (Status) or role (Detail). The first says that it was a
     * running leader before. */
    JOURNAL_HOLDER_STOPPED,
    JOURNAL_HOLDER_REPORTED,
    JOURNAL_SWITCHOVER_REQUESTED,
    /* The next two kinds need FEATURE_LEVEL_1_4, and have the cluster's leader key. It has got a
     * new system identifier, or has ceased to be a standby cluster (key_history.h). */
    JOURNAL_DATABASE_REPLACED,
    JOURNAL_CLUSTER_PROMOTED,
    /* The leader's clock, which dates the entries, has been set, or differs from the last leader's.
     * This needs FEATURE_LEVEL_1_4. since_ms is the same moment by the former clock. */
    JOURNAL_CLOCK_JUMPED,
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
    JOURNAL_NOT_DEMOTED,
    JOURNAL_EARLY_FAILOVER,
    JOURNAL_PORT_OPEN, /* It is no longer written, but a journal or a backup may still have it. */
    JOURNAL_CAUSES,
    /* Only a command's origin has this cause: a switchover is scheduled, but is not yet due. A
     * leader key that the command deletes is then read as JOURNAL_STEPPED_DOWN. */
    JOURNAL_NOT_DUE,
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
    /* The remaining fields describe where a command came from. They are copied from the details
     * that the proposing server attached to the command (command_encode_journaled). */
    JOURNAL_ADDRESS,
    JOURNAL_AGENT,
    JOURNAL_SERVER,
    JOURNAL_REPORTERS,
    JOURNAL_ACCESSOR,
    JOURNAL_TOKEN,
    JOURNAL_FIELDS
};

/* The names that the HTTP API uses for the kinds, causes and fields. */
extern const char *const journal_kind_names[JOURNAL_KINDS];
extern const char *const journal_cause_names[JOURNAL_CAUSES];
extern const char *const journal_field_names[JOURNAL_FIELDS];

/* A journal entry. Texts are borrowed, and times are Unix times in milliseconds. Fields that do not
 * apply are zero. */
struct journal_entry {
    uint64_t id; /* Increases with each entry. Stored in the record's key, not in its value. */
    enum journal_kind kind;
    enum journal_cause cause;
    uint64_t index;
    uint64_t time_ms;
    /* Depending on the kind: the last sign of life of a session's client, or when the reported
     * silence, pause or outage began. */
    uint64_t since_ms;
    struct slice text[JOURNAL_FIELDS];
    struct slice later_fields; /* The fields that only later releases know, still encoded. */
};

/* Returns true for a kind of a later release. Such an entry is stored, restored and dropped like
 * any other, so that the states of all servers stay equal. Only readers skip it. */
static inline bool journal_is_unknown(enum journal_kind kind)
{
    return kind >= JOURNAL_KINDS;
}

/* Returns `text` truncated to JOURNAL_TEXT_BYTES_MAX, as the journal stores it. */
struct slice journal_cut(struct slice text);
/* Appends the entry, without its ID, to `out`, and truncates long texts. Sets out->failed if memory
 * runs out. */
void journal_encode(struct buffer *out, const struct journal_entry *entry);
/* Like journal_encode, for an effect of the command that has this origin. The entry gets the
 * origin's times instead of its own, except for the time of a fence's stop. */
void journal_encode_effect(struct buffer *out, const struct journal_entry *entry,
                           const struct journal_entry *origin);
/* Decodes the output of journal_encode, and sets the ID to 0. `out` borrows from `bytes`. Returns
 * false if the entry is malformed or has an unknown cause. The kind may be unknown. */
bool journal_decode(struct slice bytes, struct journal_entry *out);

/* Returns true if entries of this kind concern the whole cluster rather than a node or session. */
static inline bool journal_is_of_cluster(enum journal_kind kind)
{
    return (kind >= JOURNAL_LEADER_ELECTED && kind <= JOURNAL_SENDER_MUTED) ||
           kind == JOURNAL_CLOCK_JUMPED;
}

/* Returns true if entries of this kind concern a former primary rather than a service instance. */
static inline bool journal_is_of_former(enum journal_kind kind)
{
    return (kind >= JOURNAL_FORMER_SILENT && kind <= JOURNAL_FORMER_DISMISSED) ||
           kind == JOURNAL_CLUSTER_DEMOTED;
}

/* Returns true if entries of this kind begin a period in which a Patroni cluster had a problem. */
static inline bool journal_begins_period(enum journal_kind kind)
{
    return kind == JOURNAL_COMMITS_BLOCKED || kind == JOURNAL_PROBLEM_BEGAN;
}

/* Returns true if entries of this kind begin or end such a period. */
static inline bool journal_is_of_period(enum journal_kind kind)
{
    return journal_begins_period(kind) || kind == JOURNAL_COMMITS_UNBLOCKED ||
           kind == JOURNAL_PROBLEM_ENDED;
}

/* Returns true if entries of this kind concern the key "config" of a Patroni cluster. */
static inline bool journal_is_of_config(enum journal_kind kind)
{
    return kind == JOURNAL_CONFIG_CHANGED || kind == JOURNAL_CONFIG_DELETED;
}

/* Returns true if entries of this kind are reports of a member that holds a leader lock. */
static inline bool journal_is_of_holder(enum journal_kind kind)
{
    return kind == JOURNAL_HOLDER_DEMOTED || kind == JOURNAL_HOLDER_STOPPED ||
           kind == JOURNAL_HOLDER_REPORTED;
}

/* Returns true if entries of this kind say that a Patroni cluster is no longer what it was. */
static inline bool journal_is_of_identity(enum journal_kind kind)
{
    return kind == JOURNAL_DATABASE_REPLACED || kind == JOURNAL_CLUSTER_PROMOTED;
}

/* The Status of an origin that only the history of keys may use, because the proposing server has
 * no journal. This needs FEATURE_LEVEL_1_4. */
#define JOURNAL_OFF SLICE_LITERAL("journal-off")

/* Returns true for such an origin. */
static inline bool journal_is_off(const struct journal_entry *origin)
{
    return origin->kind == JOURNAL_ORIGIN && slice_equal(origin->text[JOURNAL_STATUS], JOURNAL_OFF);
}

/* When a demoted holder is the primary again, the leader writes a JOURNAL_PROBLEM_ENDED with this
 * Status, and with the time of the JOURNAL_HOLDER_DEMOTED as since_ms. Unlike a new kind, that
 * entry has the rank of an incident in every release. */
#define JOURNAL_RESTART SLICE_LITERAL("restart")

/* Returns true for such an entry. */
static inline bool journal_is_restart(const struct journal_entry *entry)
{
    return entry->kind == JOURNAL_PROBLEM_ENDED &&
           slice_equal(entry->text[JOURNAL_STATUS], JOURNAL_RESTART);
}

/* The Status of an entry about an expired session whose Patroni cluster was paused, and of the
 * change of "config" that pauses it. */
#define JOURNAL_PAUSED SLICE_LITERAL("paused")

/* A server's report of packet loss from a node is an entry of the kind JOURNAL_SERVER_UNREACHABLE
 * whose Status is the lost share, such as "23%". While the loss lasts, the report is repeated at
 * this interval. */
enum { JOURNAL_LOSS_REPEAT_MS = 60 * 1000 };

/* Returns true if the entry is a server's report of packet loss. */
static inline bool journal_is_loss(const struct journal_entry *entry)
{
    return entry->kind == JOURNAL_SERVER_UNREACHABLE && entry->text[JOURNAL_STATUS].size > 0;
}

/* --- retention ---
 * The journal consists of three consecutive ranges of IDs, called tiers, one for each rank. New
 * entries go to the lowest tier. When a tier is full, its oldest entry passes to the next one if
 * the entry's rank is high enough, and is otherwise dropped. No entry can therefore displace one of
 * a higher rank. Below FEATURE_LEVEL_0_8, every entry has the lowest rank. */

enum journal_rank {
    JOURNAL_RANK_ROUTINE,
    JOURNAL_RANK_CLUE,     /* It may explain an incident, as a host's failure does. */
    JOURNAL_RANK_INCIDENT, /* A Patroni cluster or the servers had an outage. */
    JOURNAL_RANKS
};

/* Returns true if the keys below `prefix` are a Patroni cluster's. Other programs also have keys
 * called "leader" or "config", but lack the others. */
bool journal_cluster_exists(struct store_txn *txn, struct slice prefix);
/* Ranks an entry by the clusters that exist in `txn`. */
enum journal_rank journal_rank_of(struct store_txn *txn, const struct journal_entry *entry);
/* Returns the Unix time in milliseconds up to which entries of this rank may have been dropped
 * while those of a higher rank were kept, or 0. */
uint64_t journal_thinned_ms(struct store_txn *txn, enum journal_rank rank);

/* --- reading --- */

/* Returns the cutoff time: entries older than this have expired. Readers skip expired entries.
 * Expired entries are deleted when new entries are added. */
static inline uint64_t journal_horizon_ms(uint64_t now_ms)
{
    const uint64_t age_ms = UINT64_C(24) * 3600 * 1000 * JOURNAL_DAYS_MAX;

    return now_ms > age_ms ? now_ms - age_ms : 0;
}

/* Decodes a STORE_JOURNAL record, including its ID. `out` borrows from `value`. Returns false if
 * the record is malformed. */
bool journal_record_decode(struct slice key, struct slice value, struct journal_entry *out);
/* Returns the key at which to start scanning for entries with an ID above `after` and a time of
 * `from_ms` or later. The result points into `*bytes`. */
struct slice journal_key_behind(uint64_t after, uint64_t from_ms, uint64_t *bytes);

/* An iterator over journal entries, oldest first. */
struct journal_scan {
    struct store_scan scan;
    uint64_t from_ms;
    uint64_t to_ms; /* The caller may lower this to skip the entries with a later time. */
    bool all_kinds; /* The state machine sets this to get the unknown kinds too. */
};
/* Begins a scan of the entries with an ID above `after` and a time of `from_ms` or later. The
 * caller must call journal_scan_end. */
void journal_scan_begin(struct journal_scan *scan, struct store_txn *txn, uint64_t after,
                        uint64_t from_ms);
/* Reads the next entry, which borrows from the transaction. Returns false at the end. */
bool journal_scan_next(struct journal_scan *scan, struct journal_entry *out);
/* Ends a scan and frees its resources. */
void journal_scan_end(struct journal_scan *scan);
/* Looks up an entry by ID. `out` borrows from `txn`. Returns false if there is none, or if its kind
 * is unknown. */
bool journal_find(struct store_txn *txn, uint64_t id, struct journal_entry *out);

/* Clears the fields of `entry` that the caller may not read. Returns false if the caller may not
 * see the entry at all. */
bool journal_redact(const struct caller *caller, struct journal_entry *entry);

/* --- writing --- */

/* Collects the journal entries of one command. */
struct journal_recorder {
    struct journal_hook journal_hook;
    /* The details, such as the time and the sender, that the proposing server attached to the
     * command. `index` and `time_ms` must be set. Unless the kind is JOURNAL_ORIGIN, the details
     * describe an event of their own and are also stored as the command's first entry. */
    struct journal_entry origin;
    bool compared; /* True if the command is a compare-and-set delete (?cas). */
    bool by_fence; /* True if it is a transaction of a fence. */
    /* The remaining fields are private. */
    struct buffer entries;
    size_t count;
    struct uuid ending; /* The session that is being invalidated. */
    struct slice check; /* The check that invalidates that session, if any. */
    bool paused;        /* That session has expired while its Patroni cluster was paused. */
};

/* Starts collecting journal entries for the changes made in `txn`, until journal_recorder_end. To
 * do so, it installs the recorder as the transaction's journal hook. The caller must have set
 * `origin`, `compared` and `by_fence`, and zeroed the other fields. */
void journal_recorder_begin(struct journal_recorder *recorder, struct store_txn *txn);
/* Stores the collected entries, removes the hook and frees the recorder's memory. Pass false for
 * `happened` if the command had no effect. Only the entries about refused lock attempts are then
 * stored. Call it even if the transaction has failed. */
void journal_recorder_end(struct journal_recorder *recorder, struct store_txn *txn, bool happened);
/* Adds a journal entry for a change of a check's status. Does nothing unless journal_recorder_begin
 * has been called for the transaction. */
void journal_see_check(struct store_txn *txn, const struct catalog_check *check);
/* Like journal_see_check, but records that a service instance was added, changed or removed. */
void journal_see_service(struct store_txn *txn, enum journal_kind kind,
                         const struct catalog_service *service);

/* Like journal_see_check, but records an arbitrary `entry`. First fills in its times and the
 * details that were attached to the current command, such as the sender. */
void journal_see(struct store_txn *txn, struct journal_entry *entry);

/* Stores an entry under the next ID, and drops entries that exceed the age or size limit. */
void journal_append(struct store_txn *txn, const struct journal_entry *entry);
/* Returns true if a STORE_JOURNAL record from a backup is well-formed. */
bool journal_record_valid(struct slice key, struct slice value);
/* Returns the feature level that a valid STORE_JOURNAL record needs. */
enum feature_level journal_record_level(struct slice value);
/* Adds a record from a backup unless its ID is already in use, so that a restore keeps the existing
 * journal. `index` is the Raft index of the restore. */
void journal_merge(struct store_txn *txn, uint64_t index, struct slice key, struct slice value);

#endif
