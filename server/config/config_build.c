/* Turns the merged settings into a struct config, applying defaults and validating values. Where
 * Consul has an error message for a problem, the same message is used. Each string in the struct
 * config is either owned by that struct or points into config->sources.
 *
 * config_fields.c reads the plain keys. The config_build*.c files handle the keys that need code,
 * and the rules that involve several keys. This file has those that fit into none of the others. */

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/ascii.h"
#include "kv/util/feature_level.h"
#include "kv/util/units.h"
#include "server/base/metrics.h"
#include "server/config/config_builder.h"

enum {
    /* limits.request_limits allows a burst of this many seconds' worth of requests */
    CONFIG_REQUEST_BURST_S = 10,
    CONFIG_HEAD_BYTES_LIMIT = 16 * 1024 * 1024, /* largest allowed http_config.max_header_bytes */
    /* largest allowed bootstrap_expect, which is the maximum number of servers in Raft */
    CONFIG_BOOTSTRAP_EXPECT_MAX = 16,
};

/* --- Server or client role --- */

static void build_role(struct config_builder *builder)
{
    struct config *config = builder->config;

    config->server = builder_bool(builder, "server", builder->dev);
    config->bootstrap = builder_bool(builder, "bootstrap", builder->dev);
    const int64_t expect = builder_int(builder, "bootstrap_expect", 0, INT64_MIN, INT64_MAX);

    if (builder->dev) {
        config->bootstrap = true;
        return; /* -dev runs a single server and ignores bootstrap_expect. */
    }
    if (expect < 0) {
        builder_fail(builder,
                     "bootstrap_expect cannot be %" PRId64
                     ". Must be greater than or equal to zero",
                     expect);
    } else if (expect > 0 && !config->server) {
        builder_fail(builder, "'bootstrap_expect > 0' requires 'server = true'");
    } else if (config->bootstrap && !config->server) {
        builder_fail(builder, "'bootstrap = true' requires 'server = true'");
    } else if (expect > 1 && config->bootstrap) {
        builder_fail(builder,
                     "'bootstrap_expect > 0' and 'bootstrap = true' are mutually exclusive");
    } else if (expect > CONFIG_BOOTSTRAP_EXPECT_MAX) {
        builder_fail(builder, "bootstrap_expect cannot be %" PRId64 ". Must be at most %d", expect,
                     CONFIG_BOOTSTRAP_EXPECT_MAX);
    }
    config->bootstrap_expect =
        expect > 1 && expect <= CONFIG_BOOTSTRAP_EXPECT_MAX ? (uint32_t)expect : 0;
    config->bootstrap = config->bootstrap || expect == 1;
    config->intended_voters = (uint8_t)expect;
}

/* Warns if script checks are enabled without restrictive ACLs, because anyone who can reach the
 * HTTP port can then run programs on this host. */
static void build_script_warnings(const struct config_builder *builder)
{
    /* Consul would refuse the scripts in files, but such a configuration has started Proconsul. */
    if (builder->config->reloadable.script_checks &&
        !builder_bool(builder, "enable_local_script_checks", true)) {
        log_write(LOG_WARN, "agent",
                  "enable_local_script_checks = false has no effect, because enable_script_checks "
                  "is true");
    }
    if (builder->config->reloadable.script_checks &&
        (!builder->config->acl.enabled || builder->config->acl.allow)) {
        log_write(
            LOG_WARN, "agent",
            "using enable-script-checks without ACLs is DANGEROUS: anyone who can reach the HTTP "
            "port can run programs on this host; use enable-local-script-checks instead");
    }
}

/* Logs the same bootstrap warnings as Consul. */
static void build_role_warnings(const struct config_builder *builder)
{
    const struct config *config = builder->config;

    if (builder->dev) {
        return;
    }
    if (config->bootstrap) {
        log_write(LOG_WARN, "agent", "bootstrap = true: do not enable unless necessary");
    }
    if (config->bootstrap_expect == 2) {
        log_write(LOG_WARN, "agent",
                  "bootstrap_expect = 2: A cluster with 2 servers will provide no failure "
                  "tolerance.");
    } else if (config->bootstrap_expect != 0 && config->bootstrap_expect % 2 == 0) {
        log_write(LOG_WARN, "agent",
                  "bootstrap_expect is even number: A cluster with an even number of servers does "
                  "not achieve optimum fault tolerance.");
    }
}

static void build_level_warning(const struct config *config)
{
    if (config->feature_level_max < FEATURE_LEVEL_MIN) {
        log_write(LOG_WARN, "agent",
                  "feature_level_max = %u counts as %d: once this version leads, it raises the "
                  "site to that level, and no release before 1.3.0 can run in it again; see "
                  "docs/how-to/upgrade.md#a-site-at-level-8-or-9",
                  config->feature_level_max, FEATURE_LEVEL_MIN);
    }
}

/* --- Other settings --- */

static void build_log_level(struct config_builder *builder)
{
    const char *text = builder_text(builder, "log_level", builder->dev ? "debug" : "info");

    if (!log_level_parse(text, &builder->config->reloadable.log_level)) {
        builder_fail(builder,
                     "Invalid log level: %.100s. Valid log levels are: [TRACE DEBUG INFO WARN ERR "
                     "ERROR]",
                     text);
    }
}

static void build_ui(struct config_builder *builder)
{
    const char *given = builder_text(builder, "ui_config.content_path",
                                     builder_text(builder, "ui_content_path", ""));
    const char *name = given[0] == '\0' ? "ui" : given + strspn(given, "/");
    const size_t size = strlen(name);
    char path[128];

    (void)snprintf(path, sizeof(path), "/%.100s%s", name,
                   size > 0 && name[size - 1] == '/' ? "" : "/");
    if (size > 100 || !ascii_is_name(slice_from(name, size), "/_-") || strstr(path, "//") != NULL ||
        strncmp(path, "/v1/", 4) == 0) {
        builder_fail(builder,
                     "ui-content-path can only contain up to 100 alphanumeric, -, _, or / "
                     "characters, and cannot be / or start with /v1/. received: %.100s",
                     given);
    } else if (builder_bool(builder, "ui_config.enabled",
                            builder_bool(builder, "ui", builder->dev))) {
        builder->config->ui_path = builder_copy(builder, path);
    }
}

/* Reads a rate limit. As in Consul, a negative rate means no limit. */
static struct rate build_rate(const struct config_builder *builder, const char *path)
{
    const json_t *value = builder_get(builder, path);
    const double per_second = value == NULL ? -1 : json_number_value(value);

    /* A rate of a billion per second or more also means no limit. */
    return (struct rate){.limited = per_second >= 0 && per_second < 1e9, .per_second = per_second};
}

/* Completes the read or write limit of limits.request_limits. As in Consul, the burst size is
 * CONFIG_REQUEST_BURST_S seconds' worth of requests. If `used` is false, the limit is turned
 * off. */
static void build_request_burst(struct rate *rate, bool used)
{
    const double burst = (double)CONFIG_REQUEST_BURST_S * rate->per_second;

    rate->limited = rate->limited && used;
    rate->burst = !rate->limited || burst < 1 ? 1
                  : burst > UINT32_MAX        ? UINT32_MAX
                                              : (uint32_t)burst;
}

static void build_rates(struct config_builder *builder)
{
    struct config *config = builder->config;
    const char *mode = builder_text(builder, "limits.request_limits.mode", "disabled");
    const bool disabled = strcmp(mode, "disabled") == 0 || mode[0] == '\0';

    config->reloadable.rpc_rate = build_rate(builder, "limits.rpc_rate");
    const int64_t burst = builder_int(builder, "limits.rpc_max_burst", 1000, INT32_MIN, UINT32_MAX);
    config->reloadable.rpc_rate.burst = burst < 0 ? 0 : (uint32_t)burst;
    config->reloadable.request_limits_enforced = strcmp(mode, "enforcing") == 0;
    if (!disabled && !config->reloadable.request_limits_enforced &&
        strcmp(mode, "permissive") != 0) {
        builder_fail(
            builder,
            "limits.request_limits.mode: \"%s\" is invalid; use disabled, permissive or enforcing",
            mode);
    }
    config->reloadable.read_rate = build_rate(builder, "limits.request_limits.read_rate");
    config->reloadable.write_rate = build_rate(builder, "limits.request_limits.write_rate");
    build_request_burst(&config->reloadable.read_rate, !disabled);
    build_request_burst(&config->reloadable.write_rate, !disabled);
}

static void build_limits(struct config_builder *builder)
{
    struct config *config = builder->config;

    /* A leader whose disk stalls for this long transfers leadership. The default equals the
     * election timeout, which is how long followers wait for a silent leader. */
    config->disk_stall_timeout_ms = builder_ms(builder, "performance.disk_stall_timeout",
                                               (int64_t)config->raft_multiplier * NS_PER_S);
    if (config->reloadable.txn_request_bytes_max < config->reloadable.kv_value_bytes_max) {
        /* As in Consul, the limit for a transaction is never below the limit for one value. */
        config->reloadable.txn_request_bytes_max = config->reloadable.kv_value_bytes_max;
    }
    const int64_t connections =
        builder_int(builder, "limits.http_max_conns_per_client", 200, INT32_MIN, UINT32_MAX);
    config->reloadable.http_conns_per_client_max =
        connections <= 0 ? UINT32_MAX : (uint32_t)connections;
    const int64_t agents =
        builder_int(builder, "limits.rpc_max_conns_per_client", 100, INT32_MIN, UINT32_MAX);
    config->reloadable.rpc_conns_per_client_max = agents <= 0 ? 0 : (uint32_t)agents;
    build_rates(builder);
    build_ui(builder);
    config->reloadable.local_script_checks =
        config->reloadable.local_script_checks || config->reloadable.script_checks;
}

/* Reads telemetry.prefix_filter. As in Consul, invalid rules are logged and dropped. */
static void build_metrics_filters(struct config_builder *builder)
{
    struct config *config = builder->config;
    size_t kept = 0;

    builder_strings(builder, "telemetry.prefix_filter", &config->metrics_filters,
                    &config->metrics_filter_count, METRICS_FILTERS_MAX);
    for (size_t i = 0; i < config->metrics_filter_count; i++) {
        char *rule = config->metrics_filters[i];

        if (rule[0] == '+' || rule[0] == '-') {
            config->metrics_filters[kept++] = rule;
            continue;
        }
        if (rule[0] == '\0') {
            log_write(LOG_WARN, "agent", "Cannot have empty filter rule in prefix_filter");
        } else {
            log_write(LOG_WARN, "agent", "Filter rule must begin with either '+' or '-': \"%s\"",
                      rule);
        }
        free(rule);
    }
    config->metrics_filter_count = kept;
}

static void build_telemetry(struct config_builder *builder)
{
    struct config *config = builder->config;

    if (strlen(config->metrics_prefix) > METRICS_NAME_BYTES_MAX) {
        builder_fail(builder, "telemetry.metrics_prefix cannot be longer than %d bytes",
                     METRICS_NAME_BYTES_MAX);
    }
    config->metrics_disable_hostname =
        builder_bool(builder, "telemetry.disable_hostname", builder->dev);
    build_metrics_filters(builder);
    config->statsd_tags = builder_get(builder, "telemetry.dogstatsd_tags");
}

/* Reads http_config.response_headers, and rejects any header that the HTTP server sets itself. A
 * second, conflicting value would make a response ambiguous or break its framing. */
static void build_response_headers(struct config_builder *builder)
{
    static const char *const own[] = {
        "Connection", "Content-Encoding", "Content-Length",    "Content-Type", "Date",
        "Keep-Alive", "Trailer",          "Transfer-Encoding", "Upgrade",      NULL};
    json_t *headers = builder_get(builder, "http_config.response_headers");
    const char *name;
    json_t *value;

    json_object_foreach(headers, name, value)
    {
        const struct slice text = slice_from_text(name);
        const bool reserved =
            text.size >= 9 && slice_equal_nocase(slice_from(name, 9), SLICE_LITERAL("X-Consul-"));

        if (reserved || slice_is_one_of_nocase(text, own)) {
            builder_fail(
                builder,
                "http_config.response_headers: the server sets the %s header itself; remove it",
                name);
        }
    }
    builder->config->http_response_headers = json_incref(headers);
}

static void build_process(struct config_builder *builder)
{
    struct config *config = builder->config;

    config->data_dir = builder_nonempty(builder_get(builder, "data_dir"));
    config->pid_file = builder_nonempty(builder_get(builder, "pid_file"));
    config->log_file = builder_nonempty(builder_get(builder, "log_file"));
    if (builder->dev && config->data_dir != NULL) {
        log_write(LOG_WARN, "agent", "data_dir has no effect with -dev: no data is persisted");
        config->data_dir = NULL;
    }
    builder_strings(builder, "http_config.block_endpoints", &config->http_blocked_prefixes,
                    &config->http_blocked_count, CONFIG_ADDRESSES_MAX);
    build_response_headers(builder);
}

/* Decides whether SIGINT makes the agent leave the site. Unlike in Consul, it never does so on a
 * server. */
static void build_leaving(struct config_builder *builder)
{
    struct config *config = builder->config;

    config->skip_leave_on_interrupt =
        builder_bool(builder, "skip_leave_on_interrupt", config->server);
    if (!config->server) {
        return;
    }
    if (!config->skip_leave_on_interrupt) {
        log_write(LOG_WARN, "agent",
                  "skip_leave_on_interrupt = false has no effect on a server, which stays a member "
                  "after SIGINT; if the other voters are healthy, `proconsul leave` removes it and "
                  "its vote");
    }
    config->skip_leave_on_interrupt = true;
}

static void build_header_limit(struct config_builder *builder)
{
    struct config_reloadable *out = &builder->config->reloadable;
    const int64_t bytes =
        builder_int(builder, "http_config.max_header_bytes", 0, INT64_MIN, CONFIG_HEAD_BYTES_LIMIT);

    /* Go's HTTP server allows 4096 bytes more than the setting. */
    out->http_head_bytes_max = bytes <= 0 ? 0 : (uint32_t)bytes + 4096;
}

static void build_check_rejoin(struct config_builder *builder)
{
    const struct config *config = builder->config;

    if (config->rejoin_age_max_s != 0 && config->rejoin_age_max_s < 6 * 3600) {
        builder_fail(builder, "server_rejoin_age_max must be at least 6h");
    }
    if (config->advertised_reconnect_s != 0 && config->server) {
        builder_fail(builder, "advertise_reconnect_timeout can only be used on a client");
    }
}

void config_build_log(struct config_settings *settings, bool opens)
{
    struct config_builder builder = {.settings = settings};
    const bool syslog = builder_bool(&builder, "enable_syslog", false);
    const struct log_options options = {
        .json = builder_bool(&builder, "log_json", false),
        .file = builder_text(&builder, "log_file", ""),
        .rotate_bytes = (uint64_t)builder_int(&builder, "log_rotate_bytes", 0, 0, INT64_MAX),
        .rotate_ms = builder_ms(&builder, "log_rotate_duration", 0),
        .old_files = builder_int(&builder, "log_rotate_max_files", 0, -1, INT32_MAX),
        .syslog_facility =
            syslog ? log_facility(builder_text(&builder, "syslog_facility", "local0")) : -1};
    struct errmsg err;

    if (syslog && options.syslog_facility < 0) {
        builder_fail(&builder, "syslog_facility must be a facility name such as LOCAL0 or DAEMON");
    }
    if (opens && log_open(&options, &err) != 0) {
        builder_fail(&builder, "%s", err.text);
    }
}

/* The systemd unit names a default directory, because only it knows one that is writable and lasts.
 * The package's configuration cannot, because client agents read that file too. */
static void build_backup(struct config_builder *builder)
{
    struct config_backup *backup = &builder->config->reloadable.backup;
    const bool chosen = builder_get(builder, "backup.directory") != NULL;
    const char *offered = getenv("PROCONSUL_BACKUP_DIRECTORY");
    const bool applies = offered != NULL && builder->config->server && !builder->dev;
    const struct slice directory =
        slice_from_text(builder_text(builder, "backup.directory", applies ? offered : ""));

    /* A generated site names the same directory, and its operator has not chosen it either. */
    backup->by_default = applies && slice_equal(directory, slice_from_text(offered));
    if (!slice_copy_text(directory, backup->directory, CONFIG_BACKUP_PATH_BYTES)) {
        builder_fail(builder, "backup.directory must be shorter than %d bytes",
                     CONFIG_BACKUP_PATH_BYTES);
    } else if (directory.size > 0 && !builder->config->server) {
        builder_fail(builder, "backup.directory can only be used on a server");
    } else if (!chosen && directory.size == 0 &&
               (builder_get(builder, "backup.interval") != NULL ||
                builder_get(builder, "backup.retain") != NULL)) {
        log_write(
            LOG_WARN, "agent",
            "without backup.directory, only a server that proconsul.service runs takes backups");
    }
}

void config_build(struct config_settings *settings, bool dev, struct config *config)
{
    struct config_builder builder = {.settings = settings, .config = config, .dev = dev};

    config->dev = dev;
    /* Like Consul, check data_dir first, so that an empty configuration reports this error. */
    if (!dev && builder_text(&builder, "data_dir", "")[0] == '\0') {
        builder_fail(&builder, "data_dir cannot be empty");
    }
    build_role(&builder);
    config_build_node(&builder);
    config_build_fields(settings, config);
    build_process(&builder);
    build_leaving(&builder);
    build_log_level(&builder);
    build_limits(&builder);
    build_header_limit(&builder);
    build_check_rejoin(&builder);
    build_backup(&builder);
    build_telemetry(&builder);
    config_build_network(&builder);
    config_build_dns(&builder);
    config_build_security(&builder);
    config_build_watches(&builder);
    if (settings->problems.size == 0) {
        build_role_warnings(&builder);
        build_level_warning(builder.config);
        build_script_warnings(&builder);
    }
    config->services = json_incref(settings->services);
    config->checks = json_incref(settings->checks);
}
