#ifndef SERVER_STATE_PATRONI_PATRONI_HARM_H
#define SERVER_STATE_PATRONI_PATRONI_HARM_H

/* Decides whether an operator's change would harm a running Patroni cluster. The command line and
 * the web UI ask before they act. The HTTP API never does, because Patroni makes the same changes.
 * The functions are pure, and no replicated state depends on them. */

#include <stdbool.h>

#include "kv/util/slice.h"

/* What the servers know about a cluster. It is running if either flag is set. */
struct harm_cluster {
    bool locked;      /* A session holds the leader key. */
    bool member_runs; /* A session holds a member key that reports a running PostgreSQL. */
};
/* Stands for a cluster whose state is unknown. A change that does not harm it harms none. */
#define HARM_MAY_RUN (&(const struct harm_cluster){.locked = true})

enum harm_action {
    HARM_WRITE,      /* writes one key */
    HARM_DELETE,     /* deletes one key, or releases its lock */
    HARM_DELETE_ALL, /* deletes all keys of the cluster */
    HARM_WITHDRAW,   /* takes the last instance out of DNS that leads a name to the primary */
};

struct harm_change {
    enum harm_action action;
    struct slice suffix; /* The one key, as patroni_key_split gives it. */
    struct slice value;  /* What HARM_WRITE writes. */
};

/* A sentence for the operator, in two parts. The words "the primary NAME" go between them. */
struct harm {
    const char *before, *after;
};

/* Returns the static description of what the change would do to the cluster, or NULL if it is
 * harmless. */
const struct harm *harm_decide(const struct harm_cluster *cluster,
                               const struct harm_change *change);

#endif
