#ifndef SERVER_STATE_PATRONI_PATRONI_REPORT_H
#define SERVER_STATE_PATRONI_PATRONI_REPORT_H

/* Parses what a member reports about itself: its member key, or a response of its REST API. The two
 * have most fields in common. The parser accepts any bytes and allocates nothing, and its result
 * borrows from the text. patroni_config.h says what "unclear" means. */

#include "server/state/patroni/patroni.h"

enum patroni_role {
    PATRONI_ROLE_UNKNOWN, /* It is missing or unclear. */
    PATRONI_ROLE_REPLICA,
    PATRONI_ROLE_PRIMARY, /* "primary", or "master" before Patroni 4 */
    PATRONI_ROLE_STANDBY_LEADER,
    PATRONI_ROLE_PROMOTED, /* Its promotion has begun. */
    PATRONI_ROLE_DEMOTED,
    PATRONI_ROLE_UNINITIALIZED, /* It has no data. */
};

/* The state of the member's PostgreSQL (PostgresqlState in postgresql/misc.py). */
enum patroni_pg_state {
    PATRONI_PG_UNKNOWN, /* It is missing or unclear. */
    PATRONI_PG_RUNNING,
    PATRONI_PG_STARTING,
    PATRONI_PG_RESTARTING,
    PATRONI_PG_STOPPING,
    PATRONI_PG_STOPPED,
    PATRONI_PG_CRASHED,
    PATRONI_PG_FAILED,        /* A start, restart, stop or bootstrap has failed. */
    PATRONI_PG_BOOTSTRAPPING, /* It creates a new cluster. */
    PATRONI_PG_CLONING,       /* "creating replica" */
    PATRONI_PG_UNRESPONSIVE,  /* "unknown": the REST API's query has failed. */
};

/* A replica's WAL positions. They are 0 if they are unknown. */
struct patroni_replay {
    uint64_t received, replayed;
};

/* A number is 0, and a text is empty, if it is missing or unclear. */
struct patroni_report {
    struct slice text; /* If it is empty, there is no report and all fields are zero. */
    /* The text is not a JSON object. If only its end is missing, the earlier fields are set. */
    bool malformed;
    enum patroni_role role;
    enum patroni_pg_state state;
    struct slice role_name, state_name, replication_name; /* as written */
    bool streaming;                                       /* Patroni says so since 3.0.4. */
    enum tristate paused;
    bool pending_restart;
    uint64_t timeline;
    struct patroni_replay replay; /* A member key has it since Patroni 4.1. */

    struct slice tags_json; /* only to be shown */
    enum tristate nofailover, nosync;
    bool noloadbalance, nostream;
    bool rules_in_file;    /* Its tag pg_hba says that it ignores the dynamic list. */
    bool cascading;        /* It has the tag replicatefrom, */
    struct slice upstream; /* which names this member. */
    int64_t priority;      /* failover_priority */

    /* Only a member key has these. */
    uint64_t version; /* a PATRONI_VERSION */
    uint64_t position;
    struct slice api_url, conn_url_escaped;
    struct slice site_json; /* since Patroni 5; only to be compared */

    /* Only a response has these. */
    uint64_t write_position;  /* It is set only once PostgreSQL has left recovery. */
    struct slice senders;     /* the rows for patroni_api_next_sender */
    struct slice started_at;  /* postmaster_start_time */
    uint64_t dcs_last_seen_s; /* a Unix time */
    bool watchdog_failed, failsafe_active;
    bool synchronous; /* It is a synchronous standby, or one of a quorum. */
};
struct patroni_report patroni_report_parse(struct slice text);

/* Returns the start of a key's value, which bounds the work of parsing it. That has the addresses,
 * state, role and version in a member key, and the position in the key "status". */
struct slice patroni_head(struct slice text);

/* Returns true if the member runs as a primary or as a standby leader. */
bool patroni_report_leads(const struct patroni_report *report);
/* Returns true if the member runs as a replica. */
bool patroni_report_replicates(const struct patroni_report *report);

#endif
