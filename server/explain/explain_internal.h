#ifndef SERVER_EXPLAIN_EXPLAIN_INTERNAL_H
#define SERVER_EXPLAIN_EXPLAIN_INTERNAL_H

/* explain.c finds the entries that belong together, explain_words.c judges and tells them. */

#include "server/explain/explain.h"

/* An entry, and those around it that bear on it. One that was not found is zeros. */
struct explain_case {
    struct journal_entry entry;
    struct journal_entry member;   /* its node had failed or left, or did so right afterwards */
    struct journal_entry back;     /* and was alive again */
    struct journal_entry pause;    /* of its node, at that time */
    struct journal_entry stop;     /* of its agent, shortly before */
    struct journal_entry check;    /* of its node, which had turned critical */
    struct journal_entry election; /* shortly before it */
    struct journal_entry missed;   /* with an election: a server's word on the time before */
    unsigned flaps;                /* changes of its check in the last ten minutes */
    bool sees_node;                /* the caller may: so what was not found did not happen */
};

/* Appends the members Cause, Summary, Evidence and Advice. */
void explain_put_words(struct buffer *out, const struct explain_case *found);

static inline double explain_seconds(uint64_t from_ms, uint64_t to_ms)
{
    return to_ms > from_ms ? (double)(to_ms - from_ms) / 1000 : 0;
}

/* The session's name, or else its id. */
static inline struct slice explain_holder(const struct journal_entry *entry)
{
    return entry
        ->text[entry->text[JOURNAL_SESSION_NAME].size > 0 ? JOURNAL_SESSION_NAME : JOURNAL_SESSION];
}

#endif
