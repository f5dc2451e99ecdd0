#ifndef SERVER_STATE_COMMANDS_RESTORE_SITE_H
#define SERVER_STATE_COMMANDS_RESTORE_SITE_H

/* Decides what a site keeps in a restore. The state machine decides at the restore's last command.
 * A dry run predicts that with the same rule, from a snapshot of the site. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/store.h"
#include "kv/util/slice.h"
#include "kv/util/uuid.h"

/* What the API and the command line say about the ACLs after a restore. */
#define RESTORE_ACLS_KEPT "The site keeps its present tokens, policies and roles"
#define RESTORE_ACLS_REPLACED "The snapshot's tokens, policies and roles replace the site's"

/* The facts about a site, or about the site that saved a backup. Initialize it to zero. */
struct restore_site {
    struct uuid id; /* Zero in a snapshot in Consul's format. */
    uint8_t level;  /* The feature level, or 0 if it is unknown. */
    uint64_t min_quorum;
    bool migrating;    /* Consul owns the data, and the site holds at most a copy. */
    bool secondary;    /* The site copies the global ACLs from another datacenter. */
    bool has_sessions; /* Or a lock-delay, which is what remains of a session. */
    /* The ACL records that somebody has added to those with which a site begins. */
    bool has_global_acls, has_local_tokens;
};

/* Adds what one untrusted record says about its site. */
void restore_site_add(struct restore_site *site, enum store_table table, struct slice key,
                      struct slice value);
/* Returns the facts about the current state. */
struct restore_site restore_site_read(struct store_txn *txn);
/* Returns true if both are known to be the same site. A rebuilt site is another one. */
bool restore_site_is_same(const struct restore_site *a, const struct restore_site *b);

/* What the server that received a backup adds to the restore's last command. All of it is ignored
 * below FEATURE_LEVEL_1_3. */
struct restore_options {
    bool replaces_acls;  /* The operator has asked for the backup's ACLs. */
    bool own_backup;     /* This site has saved the backup. */
    uint16_t min_quorum; /* The backup's MinQuorum, but at most the number of voters. */
};

/* The records for which the site's take the place of the backup's. */
struct restore_keeps {
    bool patroni;  /* See restore_patroni.c. */
    bool sessions; /* With their locks and the lock-delays. See restore_locks.c. */
    bool acls;
};

/* Returns what `site` keeps in a restore with these options. */
struct restore_keeps restore_keeps(const struct restore_site *site, struct restore_options options);

#endif
