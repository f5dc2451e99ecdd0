#ifndef SERVER_STATE_PATRONI_PATRONI_CONFIG_H
#define SERVER_STATE_PATRONI_PATRONI_CONFIG_H

/* Parses a cluster's "config" key. The functions accept any bytes and allocate nothing, and their
 * results borrow from the text.
 *
 * A value that Patroni rejects or that we do not know is "unclear". It must neither show that all
 * is well nor justify a prediction, and each rule says what it does instead.
 *
 * Patroni reads its modes from the key in every cycle (global_config.py). The timeouts and the
 * parameters of PostgreSQL take another way (set_dynamic_configuration in config.py): if one value
 * is invalid, Patroni rejects all of them and keeps the earlier ones, which no key shows. */

#include "server/state/patroni/patroni_report.h"

struct patroni_config {
    struct slice text; /* If it is empty, the key is missing and the fields have the defaults. */
    bool malformed;    /* The text is not a JSON object, so everything is unclear. */
    /* The name of a setting for which every release may reject the edit, or NULL. */
    const char *rejected;
    const char *rejected_by_3; /* the same for a setting that only Patroni 3 may reject */
    const char *unclear_mode;  /* the name of a mode below whose value is unclear, or NULL */

    enum tristate paused, failsafe, strict, check_timeline;
    enum tristate standby; /* It is a standby cluster. */
    enum patroni_sync_mode sync_mode;
    int64_t lag_bytes_max; /* maximum_lag_on_failover */
    int64_t sync_count;    /* synchronous_node_count */
    bool has_source_host;  /* A standby cluster without one reads only the WAL archive. */
    bool has_slots;
    /* What synchronous_cross_site demands of a synchronous standby, since Patroni 5. */
    bool sync_local_only, sync_remote_only, sync_needs_site;

    /* These are as written. patroni_config_timeouts returns those that are in effect. */
    int64_t ttl_s, loop_wait_s, retry_s;
    struct slice postgresql; /* for patroni_config_parameters */

    /* proconsul.max_replica_lag, or 0 if it is off. The default replaces an invalid value. */
    uint64_t replica_lag_ms;
    bool replica_lag_invalid;
};
struct patroni_config patroni_config_parse(struct slice text);

/* Returns true if synchronous_mode is known to be on or quorum. */
bool patroni_config_is_synchronous(const struct patroni_config *config);

/* In the following functions, `version` is the PATRONI_VERSION of the member concerned. 0 stands
 * for the latest release. */

/* Returns the static name of a setting for which the member is sure to reject the configuration, or
 * NULL. A value that is merely unclear does not count, and neither does a malformed text, which
 * Patroni ignores. */
const char *patroni_config_rejected(const struct patroni_config *config, uint64_t version);
/* Returns the name of a setting that is unclear, or NULL if there is none. */
const char *patroni_config_unclear(const struct patroni_config *config, uint64_t version);
/* Returns true if that concerns more than the timeouts and the parameters. */
bool patroni_config_modes_are_unclear(const struct patroni_config *config, uint64_t version);

struct patroni_timeouts {
    /* Patroni runs with other values, which are unknown. The fields are then the greater of the
     * default and what is written, and may only serve as a time to wait for evidence. */
    bool unclear;
    uint32_t ttl_ms, loop_wait_ms, retry_ms;
};
/* Returns the timeouts after Patroni's correction of those that are too short or too long. */
struct patroni_timeouts patroni_config_timeouts(const struct patroni_config *config,
                                                uint64_t version);

/* The parameters of PostgreSQL that the key sets. A member's local file can override them. */
struct patroni_parameters {
    bool unclear;       /* A value is unknown, or not in effect. The other fields are then zero. */
    bool local_commit;  /* With this synchronous_commit, commits wait for no standby. */
    bool remote_apply;  /* They wait for a standby's replay. */
    bool read_only;     /* default_transaction_read_only */
    bool fsync_off;     /* A crash of the host can corrupt the data. */
    bool endless_delay; /* max_standby_streaming_delay is -1. */
    bool apply_delay;   /* recovery_min_apply_delay is set. */
    double sender_timeout_ms;           /* wal_sender_timeout, or 0 if it is off or unknown */
    struct slice standby_names_escaped; /* synchronous_standby_names */
};
/* Returns the parameters of a member with this role. Since Patroni 5, a section such as
 * parameters_primary overrides the section parameters. */
struct patroni_parameters patroni_config_parameters(const struct patroni_config *config,
                                                    enum patroni_role role, uint64_t version);

/* What the key says about the access to PostgreSQL. A member's local file can override it. */
struct patroni_access {
    /* The list pg_hba, for patroni_next_rule. It is empty if it has no rule, or if a list for a
     * role replaces it, as since Patroni 5. */
    struct slice rules;
    bool socket, replication_socket; /* use_unix_socket and use_unix_socket_repl */
};
struct patroni_access patroni_config_access(const struct patroni_config *config);
/* Takes the next rule from `*rules`, with its escape sequences. Returns false if there is none. */
bool patroni_next_rule(struct slice *rules, struct slice *escaped);

#endif
