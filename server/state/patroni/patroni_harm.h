#ifndef SERVER_STATE_PATRONI_PATRONI_HARM_H
#define SERVER_STATE_PATRONI_PATRONI_HARM_H

/* Decides whether an operator's change would harm a running Patroni cluster. The command line and
 * the web UI ask before they act. The HTTP API never does, because Patroni makes the same changes.
 * The functions are pure, and no replicated state depends on them. */

#include <stdbool.h>

#include "kv/kv.h"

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

/* --- edits and undoing --- */

enum { HARM_EFFECTS_MAX = 4 };

/* What an edit of one key would do. The struct must not be copied. */
struct harm_effects {
    size_t count;
    size_t mild_count; /* These only protect commits, so an undo needs no -force for them. */
    struct harm list[HARM_EFFECTS_MAX];
    char text[128]; /* A sentence may point here. */
};

/* Lists the result of harm_decide, and the effects that are often intended, such as a pause, or
 * that come when a stopped cluster starts. The editor asks about them, and an undo needs -force for
 * them. `old` is the key's present value, and `version` the leader's PATRONI_VERSION or 0. */
void harm_effects_list(const struct harm_cluster *cluster, const struct harm_change *change,
                       struct slice old, uint64_t version, struct harm_effects *out);

#define HARM_NO_UNDO                                                                               \
    "The keys leader, sync and fence of a Patroni cluster, and those of its members, are never "   \
    "restored. An old value can stop the primary or lose commits. The cluster writes them itself."

/* Returns true if `key` is named like one of those, and sets `*prefix` to its cluster's. */
bool harm_key_may_forbid_undo(struct slice key, struct slice *prefix);
/* Returns true if `key` has such a name, and `entry` shows that it belongs to a cluster. Ask this
 * for the entries of both the backup and the site, because either may have lost the others. */
bool harm_entry_forbids_undo(const struct kv_entry *entry, struct slice key);

#endif
