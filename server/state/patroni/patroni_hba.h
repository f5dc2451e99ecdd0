#ifndef SERVER_STATE_PATRONI_PATRONI_HBA_H
#define SERVER_STATE_PATRONI_PATRONI_HBA_H

/* Judges the pg_hba in a cluster's dynamic configuration. Use the result only for diagnostics. */

#include "server/state/patroni/patroni_config.h"

struct patroni_hba_member {
    struct slice name, value; /* `value` is that of its member key. */
};

enum patroni_hba_flaw {
    PATRONI_HBA_NO_FLAW,
    PATRONI_HBA_IGNORED,        /* The member's tag says that its file has a list. */
    PATRONI_HBA_NO_PATRONI,     /* No rule admits Patroni to its own PostgreSQL. */
    PATRONI_HBA_NO_REPLICATION, /* No rule lets the member replicate. */
};

/* Returns the first flaw, and sets `*member` to the name of the member that it is about, if any.
 * Borrows the arguments, accepts any bytes, and allocates nothing. */
enum patroni_hba_flaw patroni_hba_check(const struct patroni_config *config,
                                        const struct patroni_hba_member *members, size_t count,
                                        struct slice *member);

#endif
