#ifndef SERVER_EXPLAIN_EXPLAIN_H
#define SERVER_EXPLAIN_EXPLAIN_H

/* Reads the journal for somebody who was woken up: the history of one key, node or service, and for
 * each change its cause in plain words, the evidence, and what to do
 * (docs/how-to/explain-failover.md). The command line and the page both show this. Pure. */

#include "server/state/journal.h"

enum { EXPLAIN_EVENTS_MAX = 200 }; /* of one explanation: the latest */

struct explain_question {
    enum journal_field subject; /* JOURNAL_KEY, JOURNAL_NODE or JOURNAL_SERVICE */
    struct slice name;
    const struct caller *caller;   /* nothing is told, or concluded from, what it may not read */
    uint64_t since_ms, now_ms;     /* since 1970 */
    enum caller_access key_access; /* that it needs for keys which it has not named */
    bool known_leader;             /* passed on: without one the journal may be behind */
};

/* Copies the question, but borrows what that points to. Returns owned; NULL: no memory. */
struct inquiry *explain_begin(const struct explain_question *question);
/* Works for about a millisecond, with the same transaction each time. The last step appends the
 * answer as JSON, sets `*index` to the journal's, and sets `*done`. Returns 0 or a store error. */
int explain_step(struct inquiry *inquiry, struct store_txn *txn, struct buffer *out,
                 uint64_t *index, bool *done);
void explain_free(void *inquiry);

/* Appends the entry as a JSON object. */
void explain_put_entry(struct buffer *out, const struct journal_entry *entry);
/* Whether the field of the entry is this name: keys compare exactly, other names without case. */
bool explain_is_about(const struct journal_entry *entry, enum journal_field field,
                      struct slice name);

#endif
