#ifndef SERVER_STATE_COMMANDS_MIGRATION_H
#define SERVER_STATE_COMMANDS_MIGRATION_H

/* The replicated record of a migration from Consul (server_migration.c). It says whether
 * Consul or Proconsul owns the site's data. A restore does not change it. */

#include <stdbool.h>
#include <stdint.h>

#include "kv/store.h"

/* The values are stored and sent in commands. */
enum migration_phase {
    MIGRATION_NONE = 0,      /* No migration has begun. */
    MIGRATION_STANDBY = 1,   /* Consul owns the data, and the store holds at most a copy. */
    MIGRATION_SWITCHING = 2, /* Like STANDBY, but the last Consul server may be leaving. */
    MIGRATION_SWITCHED = 3,  /* Proconsul owns the data. */
    MIGRATION_RETURNING = 4, /* Like SWITCHED, but the data is frozen for a copy to Consul. */
    MIGRATION_RETURNED = 5,  /* The operator has given the data back to Consul. */
    /* The cluster came into use without a migration, so Proconsul owns the data. */
    MIGRATION_ESTABLISHED = 6,
    MIGRATION_PHASES
};

struct migration_record {
    enum migration_phase phase;
    /* The standby began before Consul's agents could see the servers, which therefore pose as
     * client agents until the switch. Only the first write sets this field. */
    bool hidden;
    /* The number of writes to the record. Each run of `proconsul migrate` writes the record first,
     * which invalidates the serial number that any concurrent run holds. */
    uint64_t serial;
};

/* Returns the static name of a phase, as used in the API and in gossip. */
const char *migration_phase_name(enum migration_phase phase);
/* Returns the phase with this name, or MIGRATION_PHASES if there is none. */
enum migration_phase migration_phase_parse(struct slice name);

/* The key of the record in STORE_SETTING. */
#define MIGRATION_KEY SLICE_LITERAL("takeover")
/* Decodes that record. Returns false, and leaves `*out` alone, if it is malformed. */
bool migration_decode(struct slice value, struct migration_record *out);
/* Returns the record. A missing record reads as MIGRATION_NONE with serial number 0. */
struct migration_record migration_get(struct store_txn *txn);
/* Sets the phase to change->phase and returns true, if the serial number is still change->serial. A
 * successful write also aborts any restore in progress, so that a copy from Consul cannot replace
 * the state after the switch. The changes that a cluster makes by itself before a migration abort
 * nothing. */
bool migration_set(struct store_txn *txn, const struct migration_record *change);

#endif
