#ifndef SERVER_DIAGNOSTICS_EXPLAIN_EXPLAIN_INTERNAL_H
#define SERVER_DIAGNOSTICS_EXPLAIN_EXPLAIN_INTERNAL_H

/* Interface between explain.c, which finds related journal entries, explain_timing.c, which decides
 * which of them can be a cause, and explain_text.c, which writes the sentences. */

#include "server/diagnostics/explain/explain.h"

enum {
    /* maximum number of journal entries about a node that are shown as evidence for one event */
    EXPLAIN_EVIDENCE_MAX = 10,
    /* A change of primary is described from the entries this long before and after it. */
    EXPLAIN_BEFORE_MS = 10 * 60 * 1000,
    EXPLAIN_AFTER_MS = 2 * 60 * 1000,
    SLACK_MS = 3000, /* tolerated difference between the clocks of two machines */
};

/* What an entry shows about a member that has just taken a leader lock. */
enum clue_shows { SHOWS_NOTHING, SHOWS_HEALTH, SHOWS_PRIMARY, SHOWS_STANDBY_LEADER };

/* A summary of a journal entry that may explain an event, such as a node's failure or a change of a
 * check. It holds only the fields that are needed to decide whether the two are related. */
struct clue {
    uint64_t id, index, time_ms, since_ms;
    struct slice node, check, service, detail;
    enum journal_kind kind;
    bool critical; /* The entry's status is critical. */
    /* The write behind the entry came from the node's own agent, which proves that the agent could
     * reach a server at that time. */
    bool from_agent;
    bool of_server; /* The member that the entry is about is a server, not a client agent. */
    enum clue_shows shows;
    bool as_replica; /* The entry registers the service of a replica. */
    bool loss;       /* The entry reports packet loss from the node. */
};

/* The inferred reason why a node stopped responding, or why a client stopped renewing its
 * session. */
enum explain_blame {
    BLAME_UNKNOWN,
    BLAME_CLIENT,
    BLAME_STOP,
    BLAME_PAUSE,
    BLAME_HOST,
    BLAME_SERVER,
    BLAME_LOSS,
};

struct explain_findings {
    enum explain_blame blame;
    /* how often the check named in the explained entry changed its status in the ten minutes
     * before */
    unsigned flaps;
    /* The explained entry's node counted as failed or left at about that time. */
    bool node_failed;
    /* The command that wrote the explained entry also recorded that its node left the cluster. */
    bool node_left;
    /* IDs of the journal entries that are shown as evidence, ordered by time */
    uint64_t evidence[EXPLAIN_EVIDENCE_MAX];
    size_t evidence_count;
};

/* Infers what caused the journal entry `entry`, and stores the conclusion and its evidence in
 * `out`. `clues` summarizes the other journal entries about the same node, and must be ordered by
 * time. Cannot fail. */
void explain_weigh(const struct journal_entry *entry, const struct clue *const *clues, size_t count,
                   struct explain_findings *out);

/* A journal entry to explain, with the related entries around it. A related entry that was not
 * found is zeroed. */
struct explain_case {
    struct journal_entry entry;
    struct explain_findings findings;
    /* the journal entries whose IDs are in findings.evidence */
    struct journal_entry evidence[EXPLAIN_EVIDENCE_MAX];
    struct journal_entry election; /* the entry of a leader election shortly before `entry` */
    /* A server's report about a period without a leader that ended at about the time of `entry`. */
    struct journal_entry missed;
    bool remote;    /* The session's client is known to run on another host than its node. */
    bool restarted; /* `election` ended a period in which the servers were not running. */
    bool sees_node; /* No entry about the node's state was hidden by ACLs, or has been dropped. */
    bool demoted;   /* The lock has ended because its cluster became a standby cluster. */
    bool standby;   /* The cluster is a standby cluster now, and so may have been one then. */
    /* The remaining fields are for explain_put_change and explain_put_restart. */
    struct journal_entry acquired; /* the next acquisition of the lock */
    uint64_t next_end_id;      /* the ID of the entry that ends that acquisition, or UINT64_MAX */
    struct slice tied_service; /* a service that follows the lock, or empty */
    /* The first period in which DNS lacked the new primary: when it began, or 0 if there is none,
     * and the entry that has ended it. */
    uint64_t unnamed_ms;
    struct journal_entry unnamed_end;
    uint64_t promoted_ms; /* when the old holder last became the primary, or 0 */
    uint64_t demoted_ms;  /* when it has reported a demotion or a stop since, or 0 */
    bool kept;            /* The lock has only moved to another session (explain_keeps_lock). */
    bool regained;        /* the result of explain_only_regained */
    const struct clue *clues;
    size_t clue_count;
    struct store_txn *txn; /* for the catalog, which says to which instance a check belongs */
};

/* Appends the JSON members Cause, Summary, Evidence and Advice to an open object. */
void explain_put_words(struct buffer *out, const struct explain_case *found);
/* Appends the members Cause and Reason. With `site`, they blame an outage of the whole site. */
void explain_put_reason(struct buffer *out, const struct explain_case *found, bool site);
/* These two append the member Incident, for the end of a leader lock and for an election. */
void explain_put_change(struct buffer *out, const struct explain_case *found, uint64_t now_ms);
void explain_put_outage(struct buffer *out, const struct explain_case *found);
/* Appends the member Incident for an entry for which journal_is_restart is true. */
void explain_put_restart(struct buffer *out, const struct explain_case *found, uint64_t now_ms);
/* Appends the member Incident for a cluster's demotion in which the lock has kept its holder. */
void explain_put_demotion(struct buffer *out, const struct explain_case *found);
/* Appends the member Incident for an entry for which journal_is_of_identity is true. */
void explain_put_identity(struct buffer *out, const struct explain_case *found);
/* Appends the member Incident for a JOURNAL_FENCE_STOPPED. */
void explain_put_stop(struct buffer *out, const struct explain_case *found);
/* Returns when that stop happened. It is the time of the report if the member's is implausible. */
uint64_t explain_stop_ms(const struct journal_entry *entry);
/* Returns the Patroni member whose session has the entry's leader key, and sets `*scope`. Returns
 * an empty slice if the session is not Patroni's. The results borrow from the entry. */
struct slice explain_member(const struct journal_entry *entry, struct slice *scope);
/* Returns true if the clue is about a check of an instance that does not stand for the primary,
 * although it has the name of the cluster's service. `scope` is the cluster's. */
bool explain_is_of_sibling(struct store_txn *txn, const struct clue *clue, struct slice scope);
/* Returns true if the member whose lock `end` ends was last registered as the standby leader. */
bool explain_was_standby_leader(const struct journal_entry *end, const struct clue *clues,
                                size_t count);
/* Returns true if the end of a leader lock and its `next` acquisition only apply a new ttl. Patroni
 * then deletes the key and takes it with a new session at once (_update_leader in consul.py). */
bool explain_keeps_lock(const struct journal_entry *end, const struct journal_entry *next);
/* Returns true if the same member has taken the lock again, and nothing shows that its PostgreSQL
 * has stopped. A primary outlasts its lock in a pause, in failsafe_mode, and if Patroni hangs. */
bool explain_only_regained(const struct explain_case *found);
/* Returns the estimated Unix time in milliseconds at which a change of primary began. */
uint64_t explain_change_start_ms(const struct explain_case *found);
/* Appends the JSON object for a period in which a cluster had a problem. found->entry has begun it.
 * `end` is the entry that has ended it, or is zeroed if it lasts until `now_ms`. */
void explain_put_period(struct buffer *out, const struct explain_case *found,
                        const struct journal_entry *end, uint64_t now_ms);
/* Appends a member with the Unix time `ms`, unless that is 0. */
void explain_put_time(struct buffer *out, const char *name, uint64_t ms);
/* Returns the earliest time at which the timer of the entry's session can have been started last.
 * Returns 0 if the session has no TTL. */
uint64_t explain_renewed_ms(const struct journal_entry *entry);

static inline bool explain_moves_lock(const struct journal_entry *entry)
{
    return entry->kind >= JOURNAL_LOCK_ACQUIRED && entry->kind <= JOURNAL_LOCK_LOST;
}

/* Returns true if `time_ms` is later than `limit_ms` by more than two right clocks can differ. */
static inline bool explain_is_after(uint64_t time_ms, uint64_t limit_ms)
{
    return time_ms > limit_ms + SLACK_MS;
}

/* Returns the name of the problem whose period the entry begins or ends, as in a cluster's status.
 * It is empty if journal_redact has hidden it. */
static inline struct slice explain_problem_of(const struct journal_entry *entry)
{
    if (entry->kind == JOURNAL_COMMITS_BLOCKED || entry->kind == JOURNAL_COMMITS_UNBLOCKED) {
        return SLICE_LITERAL("no-commits");
    }
    return entry->text[JOURNAL_STATUS];
}

/* Returns true if the entry begins or ends a period in which DNS did not name the lock's holder. */
static inline bool explain_is_of_name(const struct journal_entry *entry)
{
    return journal_is_of_period(entry->kind) &&
           slice_equal(explain_problem_of(entry), SLICE_LITERAL("not-in-dns"));
}

static inline double explain_seconds(uint64_t from_ms, uint64_t to_ms)
{
    return to_ms > from_ms ? (double)(to_ms - from_ms) / 1000 : 0;
}

/* Returns the name of the entry's session, or the session ID if it has no name. */
static inline struct slice explain_holder(const struct journal_entry *entry)
{
    return entry
        ->text[entry->text[JOURNAL_SESSION_NAME].size > 0 ? JOURNAL_SESSION_NAME : JOURNAL_SESSION];
}

#endif
