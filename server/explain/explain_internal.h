#ifndef SERVER_EXPLAIN_EXPLAIN_INTERNAL_H
#define SERVER_EXPLAIN_EXPLAIN_INTERNAL_H

/* Interface between explain.c, which finds related journal entries, and explain_words.c, which
 * determines the cause and writes the sentences. */

#include "server/explain/explain.h"

/* A journal entry to explain, with the related entries around it. A related entry that was not
 * found is zeroed. */
struct explain_case {
    struct journal_entry entry;
    /* The node failed or left, before the entry or shortly after it. */
    struct journal_entry member;
    struct journal_entry back;     /* The node became alive again after `member`. */
    struct journal_entry pause;    /* The node was paused at the time of the entry. */
    struct journal_entry stop;     /* The node's agent was stopped shortly before the entry. */
    struct journal_entry check;    /* A check on the node became critical before the entry. */
    struct journal_entry election; /* A leader was elected shortly before the entry. */
    /* a server's report on the leaderless period that ended at the time of the entry */
    struct journal_entry missed;
    unsigned flaps; /* status changes of the entry's check in the preceding ten minutes */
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
