#ifndef SERVER_GOSSIP_SCOPES_H
#define SERVER_GOSSIP_SCOPES_H

/* Lists of Patroni clusters, and what a server knows about them. A "scope" is the prefix of a
 * cluster's keys, such as "service/shop". It has this name here because "cluster" means the site in
 * the rest of this module.
 *
 * A client agent sends a list with a peek, one scope on each line. A server's report repeats the
 * lines, and begins each with an enum scope_state. The functions accept any bytes. */

#include <stdbool.h>

#include "kv/util/buffer.h"
#include "kv/util/slice.h"

enum {
    SCOPES_MAX = 256,        /* Maximum number of scopes in a list or a report. */
    SCOPES_BYTES_MAX = 8192, /* Maximum size of a list. */
};

/* The values are sent, so they must not change. */
enum scope_state {
    SCOPE_UNREPORTED = 0, /* The responder is no fit server, or is of an earlier version. */
    SCOPE_ABSENT = '-',   /* The site has neither its "initialize" key nor a member. */
    SCOPE_PRESENT = 'k',  /* It has one, but neither of the next two states applies. */
    SCOPE_LED = 'l',      /* The holder of the leader lock has an instance in the catalog. */
    SCOPE_RESTORED = 'r', /* A restore has brought the cluster to the site. */
};

/* A zeroed list is empty. */
struct scopes {
    size_t count, size;
    char text[SCOPES_BYTES_MAX];
};

static inline struct slice scopes_text(const struct scopes *scopes)
{
    return slice_from(scopes->text, scopes->size);
}

/* Adds a copy of `scope`. Returns false if the list has it already or is full, or if `scope` is
 * empty or has a line break. */
bool scopes_add(struct scopes *scopes, struct slice scope);
/* Takes the first scope from `*list`. Returns false at the end. `*scope` borrows from the list. */
bool scopes_next(struct slice *list, struct slice *scope);

/* Appends the report about `list` to `out`, and sets out->failed if memory runs out. */
void scopes_report(struct slice list, enum scope_state (*state_of)(void *, struct slice scope),
                   void *context, struct buffer *out);
/* Returns what `report` says about `scope`. */
enum scope_state scopes_find(struct slice report, struct slice scope);

#endif
