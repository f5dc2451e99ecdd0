#ifndef SERVER_CLI_MIGRATE_CLI_MIGRATE_INTERNAL_H
#define SERVER_CLI_MIGRATE_CLI_MIGRATE_INTERNAL_H

/* The state that the files of the `migrate` command share. */

#include "server/cli/core/cli_client.h"

enum { SERF_ALIVE = 1, SERF_LEAVING = 2, SERF_LEFT = 3, SERF_FAILED = 4 };

/* The JSON values are owned, and are NULL if they could not be fetched. */
struct migration {
    const struct cli_call *proconsul;
    struct cli_call consul; /* copy of the invocation with -http-addr set to the Consul server */
    json_t *consul_self;    /* the Consul server's /v1/agent/self */
    json_t *record;         /* Proconsul's /v1/operator/takeover */
    json_t *members;        /* Proconsul's /v1/agent/members */
    json_t *consul_servers; /* maps the name of each Consul server to its Serf status */
    json_t *target_servers; /* with -back, Consul's /v1/agent/members from before the join */
    json_t *losses;         /* has a member for each kind of loss that is not accepted yet */
    json_t *left_out;       /* has a member for each "Left out:" line of the copies */
    /* These map names to the Consul server whose own node has them: the IDs of sessions and
     * services, and the keys that those sessions hold. */
    json_t *lost_records, *lost_locks;
    uint64_t began_ms;
    uint64_t save_ms, copy_ms; /* how long the latest download took, and the whole copy */
    uint64_t serial; /* serial number of the migration record after this run's last change */
    uint64_t index;  /* Raft index of the snapshot that was most recently copied */
    bool frozen;     /* Consul has stopped accepting writes. */
    int status;      /* HTTP status of the latest look at either side, or 0 without a response */
    unsigned obstacles, differences;
    struct errmsg err;
};

/* --- cli_migrate_check.c --- */

/* Returns the value at a dotted path such as "Config.Version", or NULL if it does not exist. */
const json_t *migration_at(const json_t *value, const char *path);
/* Returns the string at a dotted path, or "" if there is none. */
const char *migration_text(const json_t *value, const char *path);
/* Returns whether the string at a dotted path equals `text`. */
bool migration_is(const json_t *value, const char *path, const char *text);
/* Returns the Serf status of an element of /v1/agent/members. */
int migration_status(const json_t *member);
/* Returns whether an element of /v1/agent/members is a Proconsul server. */
bool migration_is_new_server(const json_t *member);
/* Returns N for the text of the Consul release 1.N, or 0 if the text is not a version. A release
 * after 1.x gives a number above any N. */
long migration_release(const char *version);
/* Returns whether the switch `name` is on in Proconsul's settings. */
bool migration_has_setting(const struct migration *migration, const char *name);

/* Prints a line prefixed with the elapsed seconds. */
void migration_say(const struct migration *migration, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
/* Reports a reason not to migrate, and counts it in `obstacles` unless -accept-loss names `kind`.
 * An obstacle whose `kind` is NULL cannot be accepted. */
void migration_object(struct migration *migration, const char *kind, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* Prints a line that begins with "Left out:", and adds the kind of data that it mentions to
 * `losses` unless that kind is accepted. */
void migration_lose(struct migration *migration, const char *line);
/* Returns whether -accept-loss names this kind. */
bool migration_accepts(const struct migration *migration, const char *kind);
/* Returns whether `kind` is a valid value for -accept-loss. */
bool migration_kind_exists(const char *kind);

/* Reports each setting of the Consul server that is unknown, or that differs from Proconsul's in a
 * way that could affect clients. If `back` is true, Consul is to replace Proconsul. */
void migration_check_settings(struct migration *migration, bool back);
/* Reports it if requests without a token would get another token than in Consul. Call it after the
 * copy, because Proconsul must know Consul's tokens. */
void migration_check_default_token(struct migration *migration);
/* Returns whether both sides see every Proconsul server alive. Returns false if a request fails. */
bool migration_servers_are_seen(struct migration *migration);
/* Reports each agent, server and datacenter that could not use the Proconsul servers. Returns false
 * with a message in `err` if a request fails. */
bool migration_check_members(struct migration *migration);

/* --- cli_migrate_back.c --- These functions return false with a message in `err` if a request
 * fails. */

/* Reports each record that the release of the Consul server would lose, or lose a field of. */
bool migration_check_losses(struct migration *migration);
/* Reports it if Consul could not keep the CA of auto_encrypt in this secondary datacenter.
 * `primary` is the name of the primary datacenter. */
bool migration_check_secondary_ca(struct migration *migration, const char *primary);

/* --- cli_migrate_ready.c --- */

/* Returns true if the switch can begin. Otherwise prints the steps that the operator must take
 * first, and sets `err`. Call it after migration_compare. */
bool migration_is_ready(struct migration *migration, bool switches);

/* --- cli_migrate_tls.c --- */

/* Reports each Proconsul server whose certificate Consul's agents may reject. */
void migration_check_certificates(struct migration *migration);
/* Reports each server in `target_servers` whose certificate the agents may reject. */
void migration_check_certificates_back(struct migration *migration);

/* --- cli_migrate_copy.c --- These functions return false with a message in `err` on failure. */

/* Replaces Proconsul's data with Consul's, or the reverse if `back` is true. Sets `index`,
 * `save_ms` and `copy_ms`. If `frozen` is set, the copy includes Consul's last write. */
bool migration_copy(struct migration *migration, bool back);
/* Checks that Proconsul has Consul's keys, sessions and services. Counts the records that differ in
 * `differences`, and fills `lost_locks`. */
bool migration_compare(struct migration *migration);
/* Reports the keys, sessions, services and prepared queries that a copy to Consul would erase. If
 * `resumes` is true, an interrupted run may have made the copy already, so the records that
 * Proconsul has too are not reported. */
bool migration_check_empty(struct migration *migration, bool resumes);

#endif
