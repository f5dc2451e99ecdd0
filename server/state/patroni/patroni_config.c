/* Parses the dynamic configuration as Patroni's config.py and global_config.py do. */

#include "server/state/patroni/patroni_config.h"

#include "kv/util/ascii.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/duration.h"
#include "server/state/patroni/patroni_json.h"

enum {
    TTL_S_DEFAULT = 30,
    TTL_S_MIN = 20,
    LOOP_WAIT_S_DEFAULT = 10,
    LOOP_WAIT_S_MIN = 1,
    RETRY_S_DEFAULT = 10,
    RETRY_S_MIN = 3,
    DAY_S = 24 * 60 * 60,
    LAG_BYTES_DEFAULT = 1024 * 1024,
    REPLICA_LAG_MS_DEFAULT = 30 * MS_PER_S,
};

/* --- settings --- */

/* The first ones are those that Patroni 3.0 converts with int(), besides the timeouts. */
enum setting {
    MAXIMUM_LAG,
    SYNC_COUNT,
    CHECK_TIMELINE,
    SYNC_LAG,
    START_TIMEOUT,
    STOP_TIMEOUT,
    MASTER_START_TIMEOUT,
    MASTER_STOP_TIMEOUT,
    TTL,
    LOOP_WAIT,
    RETRY_TIMEOUT,
    PAUSE,
    FAILSAFE,
    SYNC_MODE,
    STRICT,
    CROSS_SITE,
    STANDBY_CLUSTER,
    SLOTS,
    POSTGRESQL,
    PROCONSUL,
    SETTINGS
};

static const char *const names[SETTINGS] = {
    [MAXIMUM_LAG] = "maximum_lag_on_failover",
    [SYNC_COUNT] = "synchronous_node_count",
    [CHECK_TIMELINE] = "check_timeline",
    [SYNC_LAG] = "maximum_lag_on_syncnode",
    [START_TIMEOUT] = "primary_start_timeout",
    [STOP_TIMEOUT] = "primary_stop_timeout",
    [MASTER_START_TIMEOUT] = "master_start_timeout",
    [MASTER_STOP_TIMEOUT] = "master_stop_timeout",
    [TTL] = "ttl",
    [LOOP_WAIT] = "loop_wait",
    [RETRY_TIMEOUT] = "retry_timeout",
    [PAUSE] = "pause",
    [FAILSAFE] = "failsafe_mode",
    [CROSS_SITE] = "synchronous_cross_site",
    [SYNC_MODE] = "synchronous_mode",
    [STRICT] = "synchronous_mode_strict",
    [STANDBY_CLUSTER] = "standby_cluster",
    [SLOTS] = "slots",
    [POSTGRESQL] = "postgresql",
    [PROCONSUL] = "proconsul",
};

static enum tristate read_mode(struct patroni_config *config, const struct slice *values,
                               enum setting setting)
{
    const enum tristate mode =
        config->malformed ? TRISTATE_UNCLEAR : patroni_json_switch(values[setting]);

    if (mode == TRISTATE_UNCLEAR) {
        config->unclear_mode = names[setting];
    }
    return mode;
}

/* Returns `otherwise` if the setting is missing or invalid. The latter also sets `*invalid`. */
static int64_t read_number(const struct slice *values, enum setting setting, int64_t otherwise,
                           const char **invalid)
{
    if (values[setting].size > 0 && !patroni_json_whole(values[setting], &otherwise)) {
        *invalid = names[setting];
    }
    return otherwise;
}

/* Patroni takes any value that is false in Python for an empty section. */
static bool is_section(struct slice value)
{
    return !patroni_json_is_true(value) || value.data[0] == '{';
}

static void read_modes(struct patroni_config *config, const struct slice *values)
{
    config->paused = read_mode(config, values, PAUSE);
    config->failsafe = read_mode(config, values, FAILSAFE);
    config->strict = read_mode(config, values, STRICT);
    config->check_timeline = read_mode(config, values, CHECK_TIMELINE);
    if (patroni_json_is(values[SYNC_MODE], "quorum")) {
        config->sync_mode = PATRONI_SYNC_QUORUM;
    } else if (read_mode(config, values, SYNC_MODE) == TRISTATE_YES) {
        config->sync_mode = PATRONI_SYNC_ON;
    } else if (config->unclear_mode == names[SYNC_MODE]) {
        config->sync_mode = PATRONI_SYNC_UNCLEAR;
    }
    config->lag_bytes_max =
        read_number(values, MAXIMUM_LAG, LAG_BYTES_DEFAULT, &config->unclear_mode);
    config->sync_count = read_number(values, SYNC_COUNT, 1, &config->unclear_mode);
    config->sync_local_only = patroni_json_is(values[CROSS_SITE], "local_only");
    config->sync_remote_only = patroni_json_is(values[CROSS_SITE], "remote_only");
    config->sync_needs_site =
        patroni_json_is(values[CROSS_SITE], "local_only remote_only prefer_local prefer_remote");
    config->has_slots = patroni_json_is_true(values[SLOTS]);
}

static void read_standby(struct patroni_config *config, struct slice section)
{
    if (config->malformed || !is_section(section)) {
        config->standby = TRISTATE_UNCLEAR;
        config->rejected = names[STANDBY_CLUSTER];
    } else if (patroni_standby_has_source(section, FEATURE_LEVEL_MAX)) {
        config->standby = TRISTATE_YES;
        config->has_source_host = patroni_json_is_true(patroni_json_get_last(section, "host"));
    }
}

/* Accepts seconds, as in Patroni's own settings, and the units of PostgreSQL and of Consul. Returns
 * 0 for anything else. */
static double replica_lag_parse_ms(struct slice value)
{
    const struct slice text = patroni_json_text(value);
    struct errmsg ignored;
    int64_t ns;

    if (duration_parse(text, &ns, &ignored)) {
        return (double)ns / NS_PER_MS;
    }
    if (text.size > 0 && slice_lower(text.data[text.size - 1]) >= 'a') {
        return patroni_json_milliseconds(value);
    }
    return (double)patroni_json_number(value) * MS_PER_S;
}

static void read_replica_lag(struct patroni_config *config, struct slice value)
{
    /* YAML turns `off` into false. */
    if (patroni_json_is(value, "off false")) {
        return;
    }
    const double ms = value.size > 0 ? replica_lag_parse_ms(value) : REPLICA_LAG_MS_DEFAULT;

    config->replica_lag_invalid = ms < MS_PER_S || ms > DAY_S * MS_PER_S;
    config->replica_lag_ms = config->replica_lag_invalid ? REPLICA_LAG_MS_DEFAULT : (uint64_t)ms;
}

struct patroni_config patroni_config_parse(struct slice text)
{
    struct slice values[SETTINGS];
    struct patroni_config config = {.text = text,
                                    .malformed = !patroni_json_read(text, names, values, SETTINGS)};

    read_modes(&config, values);
    read_standby(&config, values[STANDBY_CLUSTER]);
    read_replica_lag(&config, patroni_json_find(values[PROCONSUL], "max_replica_lag"));
    config.ttl_s = read_number(values, TTL, TTL_S_DEFAULT, &config.rejected);
    config.loop_wait_s = read_number(values, LOOP_WAIT, LOOP_WAIT_S_DEFAULT, &config.rejected);
    config.retry_s = read_number(values, RETRY_TIMEOUT, RETRY_S_DEFAULT, &config.rejected);
    config.postgresql = values[POSTGRESQL];
    if (!is_section(config.postgresql) ||
        !is_section(patroni_json_get_last(config.postgresql, "parameters"))) {
        config.rejected = names[POSTGRESQL];
    }
    for (enum setting setting = 0; setting < TTL; setting++) {
        /* Python converts true and false to numbers, but not a string such as "on". */
        if (!patroni_json_is(values[setting], "true false") || values[setting].data[0] == '"') {
            (void)read_number(values, setting, 0, &config.rejected_by_3);
        }
    }
    return config;
}

bool patroni_config_is_synchronous(const struct patroni_config *config)
{
    return config->sync_mode == PATRONI_SYNC_ON || config->sync_mode == PATRONI_SYNC_QUORUM;
}

static const char *config_rejected(const struct patroni_config *config, uint64_t version)
{
    if (config->rejected == NULL && patroni_predates(version, PATRONI_VERSION(4, 0, 0))) {
        return config->rejected_by_3;
    }
    return config->rejected;
}

bool patroni_config_modes_are_unclear(const struct patroni_config *config, uint64_t version)
{
    /* Patroni 3.0 also keeps its earlier maximum_lag_on_failover. */
    return config->unclear_mode != NULL || config->standby == TRISTATE_UNCLEAR ||
           (patroni_predates(version, PATRONI_VERSION(4, 0, 0)) &&
            config_rejected(config, version) != NULL);
}

/* Returns true if Python's int() is sure to fail. It takes any number or boolean. A string may have
 * blanks, a sign, underscores and digits of other scripts, which are escaped. */
static bool is_no_integer(struct slice value)
{
    if (!slice_starts_with(value, SLICE_LITERAL("\""))) {
        return value.size > 0 && strchr("n[{", value.data[0]) != NULL;
    }
    bool has_digit = false, has_other = false;

    for (size_t i = 1; i + 1 < value.size; i++) {
        const char c = value.data[i];

        if (c == '\\' || (unsigned char)c > 127) {
            return false;
        }
        has_digit |= ascii_is_digit(c);
        has_other |= !ascii_is_digit(c) && strchr(" +-_", c) == NULL;
    }
    return has_other || !has_digit;
}

/* Patroni 3.0.2 converts these settings with int() too. */
static const char *rejected_by_3_0(const struct slice *values, struct slice parameters)
{
    static const char *const counts[] = {"max_connections",           "max_wal_senders",
                                         "max_prepared_transactions", "max_locks_per_transaction",
                                         "max_replication_slots",     "max_worker_processes"};

    for (enum setting setting = 0; setting < TTL; setting++) {
        const bool replaced = (setting == MASTER_START_TIMEOUT && values[START_TIMEOUT].size > 0) ||
                              (setting == MASTER_STOP_TIMEOUT && values[STOP_TIMEOUT].size > 0);

        if (!replaced && is_no_integer(values[setting])) {
            return names[setting];
        }
    }
    for (size_t i = 0; i < ARRAY_COUNT(counts); i++) {
        if (is_no_integer(patroni_json_get_last(parameters, counts[i]))) {
            return counts[i];
        }
    }
    return NULL;
}

const char *patroni_config_rejected(const struct patroni_config *config, uint64_t version)
{
    const struct slice parameters = patroni_json_get_last(config->postgresql, "parameters");
    struct slice values[SETTINGS];

    if (!patroni_json_read(config->text, names, values, SETTINGS)) {
        return NULL;
    }
    for (enum setting setting = TTL; setting <= RETRY_TIMEOUT; setting++) {
        if (is_no_integer(values[setting])) {
            return names[setting];
        }
    }
    if (!is_section(values[STANDBY_CLUSTER])) {
        return names[STANDBY_CLUSTER];
    }
    if (!is_section(config->postgresql) || !is_section(parameters)) {
        return names[POSTGRESQL];
    }
    return patroni_predates(version, PATRONI_VERSION(3, 0, 3)) ? rejected_by_3_0(values, parameters)
                                                               : NULL;
}

/* --- timeouts --- */

static int64_t at_least(int64_t value, int64_t least)
{
    return value > least ? value : least;
}

static uint32_t timeout_ms(int64_t seconds)
{
    return (uint32_t)(min_u64((uint64_t)seconds, DAY_S) * MS_PER_S);
}

struct patroni_timeouts patroni_config_timeouts(const struct patroni_config *config,
                                                uint64_t version)
{
    int64_t ttl = config->ttl_s, loop_wait = config->loop_wait_s, retry = config->retry_s;

    /* This is _validate_and_adjust_timeouts in config.py. */
    if (!patroni_predates(version, PATRONI_VERSION(3, 2, 0))) {
        ttl = at_least(ttl, TTL_S_MIN);
        loop_wait = at_least(loop_wait, LOOP_WAIT_S_MIN);
        retry = at_least(retry, RETRY_S_MIN);
        if (LOOP_WAIT_S_MIN + 2 * retry > ttl) {
            loop_wait = LOOP_WAIT_S_MIN;
            retry = (ttl - LOOP_WAIT_S_MIN) / 2;
        } else if (loop_wait > ttl - 2 * retry) {
            loop_wait = ttl - 2 * retry;
        }
    }
    const bool unclear = config_rejected(config, version) != NULL || ttl < 1 || loop_wait < 1 ||
                         retry < 1 || loop_wait > DAY_S || retry > DAY_S;

    if (unclear) {
        ttl = at_least(config->ttl_s, TTL_S_DEFAULT);
        loop_wait = at_least(config->loop_wait_s, LOOP_WAIT_S_DEFAULT);
        retry = at_least(config->retry_s, RETRY_S_DEFAULT);
    }
    return (struct patroni_timeouts){.unclear = unclear,
                                     .ttl_ms = timeout_ms(ttl),
                                     .loop_wait_ms = timeout_ms(loop_wait),
                                     .retry_ms = timeout_ms(retry)};
}

/* --- the parameters of PostgreSQL --- */

/* Returns the section that overrides "parameters" (ROLE_CONFIG_SUFFIX_MAP in config.py). */
static struct slice role_section(struct slice postgresql, enum patroni_role role)
{
    switch (role) {
    case PATRONI_ROLE_PRIMARY:
    case PATRONI_ROLE_PROMOTED:
        return patroni_json_get_last(postgresql, "parameters_primary");
    case PATRONI_ROLE_REPLICA:
    case PATRONI_ROLE_DEMOTED:
        return patroni_json_get_last(postgresql, "parameters_replica");
    case PATRONI_ROLE_STANDBY_LEADER:
        return patroni_json_get_last(postgresql, "parameters_standby_leader");
    case PATRONI_ROLE_UNKNOWN:
    case PATRONI_ROLE_UNINITIALIZED:
        break;
    }
    return SLICE_EMPTY;
}

/* Returns the value in the last of the two sections that has one. */
static struct slice parameter(const struct slice sections[2], const char *name)
{
    struct slice found = SLICE_EMPTY;

    for (size_t i = 0; i < 2; i++) {
        if (slice_starts_with(sections[i], SLICE_LITERAL("{"))) {
            const struct slice value = patroni_json_get_nocase(sections[i], name);

            found = value.size > 0 ? value : found;
        }
    }
    return found;
}

struct patroni_parameters patroni_config_parameters(const struct patroni_config *config,
                                                    enum patroni_role role, uint64_t version)
{
    const struct slice sections[2] = {patroni_json_get_last(config->postgresql, "parameters"),
                                      patroni_predates(version, PATRONI_VERSION(5, 0, 0))
                                          ? SLICE_EMPTY
                                          : role_section(config->postgresql, role)};
    const struct slice commit = parameter(sections, "synchronous_commit");
    const enum tristate read_only =
        patroni_json_switch(parameter(sections, "default_transaction_read_only"));
    const struct slice recovery = patroni_json_get_last(config->postgresql, "recovery_conf");

    if (config_rejected(config, version) != NULL || read_only == TRISTATE_UNCLEAR ||
        (patroni_json_switch(commit) == TRISTATE_UNCLEAR &&
         !patroni_json_is(commit, "local remote_write remote_apply"))) {
        return (struct patroni_parameters){.unclear = true};
    }
    return (struct patroni_parameters){
        .local_commit = patroni_json_is(commit, PATRONI_JSON_NO " local"),
        .remote_apply = patroni_json_is(commit, "remote_apply"),
        .read_only = read_only == TRISTATE_YES,
        .fsync_off =
            patroni_json_is(parameter(sections, "fsync"), PATRONI_JSON_NO " of n f fa fal fals"),
        .endless_delay = patroni_json_is(parameter(sections, "max_standby_streaming_delay"), "-1"),
        .apply_delay = patroni_json_find(recovery, "recovery_min_apply_delay").size > 0,
        .sender_timeout_ms = patroni_json_milliseconds(parameter(sections, "wal_sender_timeout")),
        .standby_names_escaped =
            patroni_json_escaped(parameter(sections, "synchronous_standby_names"))};
}

const char *patroni_config_unclear(const struct patroni_config *config, uint64_t version)
{
    if (config_rejected(config, version) != NULL) {
        return config_rejected(config, version);
    }
    if (config->unclear_mode != NULL) {
        return config->unclear_mode;
    }
    if (patroni_config_timeouts(config, version).unclear) {
        return "ttl, loop_wait or retry_timeout";
    }
    if (patroni_config_parameters(config, PATRONI_ROLE_PRIMARY, version).unclear) {
        return "synchronous_commit or default_transaction_read_only";
    }
    return NULL;
}

struct patroni_access patroni_config_access(const struct patroni_config *config)
{
    const struct slice section = config->postgresql, rules = patroni_json_get(section, "pg_hba");
    struct slice rest = rules, first;
    const bool applies = patroni_json_next(&rest, &first) &&
                         patroni_json_get(section, "pg_hba_primary").size == 0 &&
                         patroni_json_get(section, "pg_hba_replica").size == 0;

    return (struct patroni_access){
        .rules = applies ? rules : SLICE_EMPTY,
        .socket = patroni_json_is_true(patroni_json_get(section, "use_unix_socket")),
        .replication_socket =
            patroni_json_is_true(patroni_json_get(section, "use_unix_socket_repl")),
    };
}

bool patroni_next_rule(struct slice *rules, struct slice *escaped)
{
    struct slice rule = SLICE_EMPTY;
    const bool found = patroni_json_next(rules, &rule);

    *escaped = patroni_json_escaped(rule);
    return found;
}
