#ifndef SERVER_EXPLAIN_EXPLAIN_INTERNAL_H
#define SERVER_EXPLAIN_EXPLAIN_INTERNAL_H

/* Interface between explain.c, which finds related journal entries, explain_timing.c, which decides
 * which of them can be a cause, and explain_words.c, which writes the sentences. */

#include "server/explain/explain.h"

enum {
    EXPLAIN_EVIDENCE_MAX = 10, /* entries about the node that are shown as evidence for one event */
    SLACK_MS = 3000,           /* tolerated difference between the clocks of two machines */
};

/* The part of a journal entry that is needed to decide whether it is related to an event. */
struct clue {
    uint64_t id, index, time_ms, since_ms;
    struct slice node, check;
    enum journal_kind kind;
    bool critical;   /* The entry's status is critical. */
    bool from_agent; /* The node's own agent sent the write, so it could reach a server. */
    bool of_server;  /* The member that failed is a server. */
};

/* The reason why a node or a session's client fell silent. */
enum explain_blame {
    BLAME_UNKNOWN,
    BLAME_CLIENT,
    BLAME_STOP,
    BLAME_PAUSE,
    BLAME_HOST,
    BLAME_SERVER,
};

struct explain_findings {
    enum explain_blame blame;
    unsigned flaps;   /* status changes of the entry's check in the preceding ten minutes */
    bool node_failed; /* The node failed or left around the time of the entry. */
    bool node_left;   /* The command that wrote the entry also recorded that the node left. */
    uint64_t evidence[EXPLAIN_EVIDENCE_MAX]; /* IDs of journal entries, ordered by time */
    size_t evidence_count;
};

/* Compares the entry with the clues about its node, which must be ordered by time. Cannot fail. */
void explain_weigh(const struct journal_entry *entry, const struct clue *const *clues, size_t count,
                   struct explain_findings *out);

/* A journal entry to explain, with the related entries around it. A related entry that was not
 * found is zeroed. */
struct explain_case {
    struct journal_entry entry;
    struct explain_findings findings;
    struct journal_entry evidence[EXPLAIN_EVIDENCE_MAX]; /* the entries that `findings` names */
    struct journal_entry election; /* A leader was elected shortly before the entry. */
    /* A server's report about a period without a leader. That period ended at the time of
     * `entry`. */
    struct journal_entry missed;
    bool sees_node; /* The caller may read the node, so no related entry was hidden by ACLs. */
};

/* Appends the JSON members Cause, Summary, Evidence and Advice to an open object. */
void explain_put_words(struct buffer *out, const struct explain_case *found);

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
