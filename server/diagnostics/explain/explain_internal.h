#ifndef SERVER_DIAGNOSTICS_EXPLAIN_EXPLAIN_INTERNAL_H
#define SERVER_DIAGNOSTICS_EXPLAIN_EXPLAIN_INTERNAL_H

/* Interface between explain.c, which finds related journal entries, explain_timing.c, which decides
 * which of them can be a cause, explain_outage.c, which bounds an outage, and explain_text.c and
 * explain_incident.c, which write the result. */

#include "server/diagnostics/explain/explain.h"

enum {
    /* maximum number of journal entries about a node that are shown as evidence for one event */
    EXPLAIN_EVIDENCE_MAX = 10,
    /* A change of primary is described from the entries this long before and after it. */
    EXPLAIN_BEFORE_MS = 10 * 60 * 1000,
    EXPLAIN_AFTER_MS = 2 * 60 * 1000,
    /* A node is normally marked failed within this time of its failure (docs/reference/cluster.md).
     * It also covers a check's default interval together with a cycle of Patroni. */
    DETECTION_MS = 15 * 1000,
    SLACK_MS = 3000, /* tolerated difference between the clocks of two machines */
};

/* What an entry shows about a member that has just taken a leader lock. */
enum clue_shows { SHOWS_NOTHING, SHOWS_HEALTH, SHOWS_PRIMARY, SHOWS_STANDBY_LEADER };

/* A summary of a journal entry that may explain an event, such as a node's failure or a change of a
 * check. It holds only the fields that are needed to decide whether the two are related. */
struct clue {
    uint64_t id, index, time_ms, since_ms;
    struct slice node, check, service, status, detail;
    enum journal_kind kind;
    enum journal_cause cause;
    bool critical; /* The entry's status is critical. */
    /* The write behind the entry came from the node's own agent, which proves that the agent could
     * reach a server at that time. */
    bool from_agent;
    bool of_server; /* The member that the entry is about is a server, not a client agent. */
    enum clue_shows shows;
    bool as_replica; /* The entry registers the service of a replica. */
    bool loss;       /* The entry reports packet loss from the node. */
    bool of_cluster; /* The entry has the leader key that is being explained. */
    bool of_name;    /* It begins or ends a period in which DNS did not name the lock's holder. */
};

enum { EXPLAIN_NODE_HASHES = 8192 };

/* An iterator over the entries of an index that can explain a change of one cluster's lock. These
 * are about the whole site, or about a node that has an entry with the cluster's leader key. */
struct explain_selection {
    const struct explain_row *rows;
    size_t next, count;
    uint64_t from_ms;
    bool nodes[EXPLAIN_NODE_HASHES];
};
/* Begins the iteration over question->index, which it borrows. */
void explain_select(struct explain_selection *selection, const struct explain_question *question);
/* Reads the next entry, or with `any` the next one of the index. Returns false at the end. */
bool explain_selection_next(struct explain_selection *selection, bool any,
                            struct journal_entry *out);

/* What a clue shows about a member of the cluster. */
enum sign_kind {
    SIGN_NONE,
    SIGN_SERVING, /* It was a writable primary, or a running standby leader. */
    SIGN_NAMED,   /* The same, and DNS could name it. */
    SIGN_SILENT,  /* It was out of contact, and may have kept serving. */
    SIGN_AGENT_START,
    /* A later renewal of its session refutes none of the remaining kinds. */
    SIGN_FAILING, /* Its Patroni or the servers said that something was wrong with it. */
    SIGN_STOPPED, /* It accepted no writes. */
    SIGN_FENCED,  /* The same, but the time is from the member's clock. */
};

/* The times of a sign and of an outage are Unix times in milliseconds, or 0 if they are unknown. */
struct sign {
    enum sign_kind kind;
    const char *text; /* the rest of a sentence whose subject is the member */
    uint64_t ms;
    uint64_t delay_ms;   /* the longest time by which the symptom follows its failure, or 0 */
    uint64_t renewed_ms; /* when Patroni renewed its session in the cycle before */
    uint64_t started_ms; /* when PostgreSQL was started */
    bool exact;          /* The member's host or the servers were heard until `ms`. */
    bool of_host;        /* The member's host did not respond. */
    bool refused;        /* Its host responded, but no Patroni was listening. */
};

/* The outage began between alive_ms and stopped_ms, and ended between unready_ms and writable.ms.
 */
struct explain_outage {
    uint64_t alive_ms, stopped_ms, unready_ms;
    struct sign symptom;   /* the first one */
    uint64_t silent_ms;    /* when the old primary's host was first found silent */
    struct sign writable;  /* the first sign of a writable primary */
    struct sign named;     /* when DNS named it */
    enum clue_shows shown; /* what its service showed then */
    bool lasts;            /* There is no writable primary yet. */
    bool superseded;       /* The holder reported another stop before any sign that it served. */
    bool without_servers;  /* All servers were down after alive_ms. */
    bool offline;          /* Patroni has demoted the old primary without giving up the lock. */
    bool fenced;           /* Its fence has stopped the old primary. */
    bool clock_jumped;     /* These times are by different clocks, and give no length. */
    bool rebooted;         /* The host went down, and returned before its lock expired. */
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
    /* The remaining fields are for explain_outage and explain_put_change. */
    struct journal_entry acquired; /* the next acquisition of a lock that `entry` ends */
    uint64_t next_end_id;          /* the ID of the entry that next ends the lock, or UINT64_MAX */
    struct slice tied_service;     /* a service that follows the lock, or empty */
    uint64_t promoted_id, promoted_ms; /* the entry with which the old holder became the primary */
    struct explain_outage outage;      /* the result of explain_outage */
    bool kept;     /* The lock has only moved to another session (explain_keeps_lock). */
    bool regained; /* The same member has it again, and nothing shows that it had stopped. */
    const struct clue *clues;
    size_t clue_count;
    struct store_txn *txn; /* for the catalog, which says to which instance a check belongs */
};

/* Appends the JSON members Cause, Summary, Evidence and Advice to an open object. */
void explain_put_words(struct buffer *out, const struct explain_case *found);
/* Appends the members Cause and Reason. */
void explain_put_reason(struct buffer *out, const struct explain_case *found);
/* Bounds the outage that found->entry shows. That is the end of a leader lock, a
 * JOURNAL_HOLDER_STOPPED, or an entry for which journal_is_restart is true. Cannot fail. */
struct explain_outage explain_outage(const struct explain_case *found);
/* These two append the member Incident, for found->outage and for an election. */
void explain_put_change(struct buffer *out, const struct explain_case *found, uint64_t now_ms);
void explain_put_outage(struct buffer *out, const struct explain_case *found);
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
/* Returns true if `next` exists, and its session belongs to the same member as that of `end`. */
bool explain_is_same_member(const struct journal_entry *end, const struct journal_entry *next);
/* Returns true if the clue comes from the node of the entry's session, and is not about another
 * member there. Members can share an agent, and Patroni calls its check service:SCOPE/MEMBER. */
bool explain_is_of_member(const struct clue *clue, const struct journal_entry *entry);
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

/* Returns true if an entry of this kind and with this Detail says that an agent has started. */
static inline bool explain_is_agent_start(enum journal_kind kind, struct slice detail)
{
    return kind == JOURNAL_MEMBER_ALIVE && slice_equal(detail, SLICE_LITERAL("restarted"));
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
