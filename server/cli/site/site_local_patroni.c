/* Reads the operator's settings for Patroni, and applies them. Each one either reaches a place
 * where Patroni reads it, or is named in a warning or an error. */

#include <fnmatch.h>
#include <limits.h>

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "server/base/hcl.h"
#include "server/base/text.h"
#include "server/cli/site/site_internal.h"

/* clang-format off */
/* What Patroni reads at the top level of its file. */
static const char *const sections[] = {
    "bootstrap", "citus", "consul", "ctl", "log", "postgresql", "restapi", "tags", "watchdog", NULL};
static const char *const attributes[] = {
    "name", "namespace", "scope", "site", "thread_pool_size", "thread_stack_size", NULL};

/* What Patroni takes only from its dynamic configuration. The sources are its global_config.py, and
 * CMDLINE_OPTIONS in its postgresql/config.py. */
static const struct dynamic_group {
    const char *section; /* with a final dot, or empty at the top level */
    const char *const *patterns;
} dynamic_groups[] = {
    {"", (const char *const[]){
        "check_timeline", "failsafe_mode", "ignore_slots", "loop_wait",
        "manage_synchronized_standby_slots", "master_st*_timeout", "max_timelines_history",
        "maximum_lag_on_failover", "maximum_lag_on_syncnode", "member_slots_ttl",
        "primary_race_backoff", "primary_st*_timeout", "proconsul", "retry_timeout", "slots",
        "standby_cluster", "synchronous_cross_site", "synchronous_mode", "synchronous_mode_strict",
        "synchronous_node_count", "ttl", NULL}},
    {"postgresql.", (const char *const[]){"use_slots", NULL}},
    {"postgresql.parameters.", (const char *const[]){
        "max_connections", "max_locks_per_transaction", "max_prepared_transactions",
        "max_replication_slots", "max_wal_senders", "max_worker_processes",
        "track_commit_timestamp", "wal_keep_segments", "wal_keep_size", "wal_level",
        "wal_log_hints", NULL}},
};

/* Settings that do not do what they seem to, in the file and in the dynamic configuration. */
static const struct {
    const char *path, *remark;
} misleading[] = {
    {"postgresql.parameters.port", "has no effect. Set the cluster's port in the description"},
    {"postgresql.parameters.listen_addresses", "has no effect. Set postgresql.listen"},
    {"postgresql.parameters.cluster_name", "has no effect, because Patroni sets it to the scope"},
    {"postgresql.parameters.hot_standby", "has no effect, because Patroni always turns it on"},
    {"postgresql.parameters.synchronous_standby_names", "has no effect with synchronous_mode"},
    {"bootstrap.pg_hba", "has no effect. Move its rules to postgresql.pg_hba"},
    {"postgresql.pg_hba_primary", "replaces the generated rules since Patroni 5"},
    {"postgresql.pg_hba_replica", "replaces the generated rules since Patroni 5"},
    {"postgresql.parameters.hba_file", "replaces all rules of pg_hba. Patroni needs the generated `local` ones in that file"},
};
/* clang-format on */

const char *site_local_patroni(struct site *site, const char *scope, const char *host)
{
    return host == NULL ? site_format(site, "local/patroni/%s.hcl", scope)
                        : site_format(site, "local/patroni/%s/%s.hcl", scope, host);
}

static void warn(struct site *site, const char *file, const char *setting, const char *remark)
{
    cli_fprintf(stderr, "Warning: %s: %s %s.\n", site_path(site, file), setting, remark);
}

/* --- reading --- */

static json_t *parse(struct site *site, const char *file, struct slice text)
{
    static const char *const lists[] = {"ignore_slots", "initdb", NULL};
    const struct hcl_options options = {
        .syntax = hcl_is_json(text) ? HCL_SYNTAX_JSON : HCL_SYNTAX_HCL,
        .repeats = HCL_REPEATS_MERGE,
        .lists = lists,
        .replaced = site_keep(site, json_array()),
    };
    struct errmsg err;
    json_t *settings = site_keep(site, hcl_parse_with(text, options, &err));

    if (settings == NULL) {
        (void)site_error(site, "%s:%s", site_path(site, file), err.text);
        return NULL;
    }
    for (size_t i = 0; i < json_array_size(options.replaced); i++) {
        const json_t *repeat = json_array_get(options.replaced, i);

        if (!json_equal(json_object_get(repeat, "earlier"), json_object_get(repeat, "later"))) {
            warn(site, file, json_get_text(repeat, "path"),
                 "is set twice, and only the last value counts");
        }
    }
    return settings;
}

/* PostgreSQL's parameters are the same in any case of letters. */
static bool is_dynamic(const struct dynamic_group *group, const char *key)
{
    const int flags = strstr(group->section, "parameters") != NULL ? FNM_CASEFOLD : 0;

    for (const char *const *pattern = group->patterns; *pattern != NULL; pattern++) {
        if (fnmatch(*pattern, key, flags) == 0) {
            return true;
        }
    }
    return false;
}

static const char *lower(struct site *site, const char *key)
{
    struct buffer text = {0};

    for (; *key != '\0'; key++) {
        buffer_append_char(&text, slice_lower(*key));
    }
    return json_string_value(site_keep_buffer(site, &text));
}

/* Gives the parameters that the generator itself sets or examines their usual spelling, so that no
 * other one passes its checks. */
static void respell_parameters(struct site *site, json_t *parameters)
{
    static const char *const known[] = {"ssl",
                                        "ssl_cert_file",
                                        "ssl_key_file",
                                        "port",
                                        "hba_file",
                                        "listen_addresses",
                                        "unix_socket_directories",
                                        NULL};
    const char *key;
    json_t *value;
    void *next;

    json_object_foreach_safe(parameters, next, key, value)
    {
        const char *usual = lower(site, key);

        if (strcmp(usual, key) != 0 && slice_is_one_of(slice_from_text(usual), known)) {
            (void)json_object_set(parameters, usual, value);
            (void)json_object_del(parameters, key);
        }
    }
}

/* Patroni falls back to its default if one of these limits is no number. */
static void warn_of_limits(struct site *site, const char *file, json_t *parameters)
{
    const char *key;
    json_t *value;

    json_object_foreach(parameters, key, value)
    {
        if (fnmatch("max_*", key, 0) == 0 && !json_is_integer(value) && !json_is_null(value) &&
            !decimal_parse(json_slice(value), INT_MAX, &(uint64_t){0})) {
            warn(site, file, key, "is not a number, so Patroni ignores it");
        }
    }
}

/* Removes the settings that Patroni would ignore in its file, and returns them in the same nesting.
 * A host's file cannot have any, because all members share the dynamic configuration. */
static json_t *take_dynamic(struct site *site, const char *file, json_t *settings, bool of_host)
{
    json_t *dynamic = site_keep(site, json_object()), *value;
    const char *key;
    void *next;

    for (size_t i = 0; i < ARRAY_COUNT(dynamic_groups); i++) {
        const struct dynamic_group *group = &dynamic_groups[i];
        json_t *section =
            group->section[0] == '\0' ? settings : site_lookup(settings, group->section);

        json_object_foreach_safe(section, next, key, value)
        {
            if (!is_dynamic(group, key)) {
                continue;
            }
            if (of_host) {
                warn(site, file, site_format(site, "%s%s", group->section, key),
                     "has no effect on a single host. Move it to the cluster's file");
            } else {
                (void)json_object_set(site_section(site, dynamic, group->section), lower(site, key),
                                      value);
            }
            (void)json_object_del(section, key);
        }
    }
    return dynamic;
}

static bool check_sections(struct site *site, const char *file, json_t *settings)
{
    const char *key;
    json_t *value;

    json_object_foreach(settings, key, value)
    {
        if (slice_is_one_of(slice_from_text(key), sections)) {
            if (!json_is_object(value)) {
                return site_error(site, "%s: %s must be a block", site_path(site, file), key);
            }
        } else if (!slice_is_one_of(slice_from_text(key), attributes)) {
            warn(site, file, key, "is unknown to Patroni 5 and earlier, which ignore it");
        }
    }
    return true;
}

static void warn_of_misleading(struct site *site, const char *file, const json_t *settings)
{
    for (size_t i = 0; i < ARRAY_COUNT(misleading); i++) {
        if (site_lookup(settings, misleading[i].path) != NULL ||
            site_lookup(site_lookup(settings, "bootstrap.dcs"), misleading[i].path) != NULL) {
            warn(site, file, misleading[i].path, misleading[i].remark);
        }
    }
}

/* Stores the file as an object with its "settings", and with those that belong into the "dynamic"
 * configuration but were written outside bootstrap.dcs. */
static bool read_file(struct site *site, const char *scope, const char *host)
{
    const char *file = site_local_patroni(site, scope, host);
    json_t *content;

    if (!site_read_text(site, file, &content)) {
        return false;
    }
    if (content == NULL) {
        return true;
    }
    json_t *settings = parse(site, file, json_slice(content));

    if (settings == NULL) {
        return false;
    }
    respell_parameters(site, site_lookup(settings, "postgresql.parameters"));
    respell_parameters(site, site_lookup(settings, "bootstrap.dcs.postgresql.parameters"));
    json_t *dynamic = take_dynamic(site, file, settings, host != NULL);

    warn_of_limits(site, file, site_lookup(dynamic, "postgresql.parameters"));
    if (host == NULL && json_object_get(settings, "name") != NULL) {
        warn(site, file, "name", "gives all members the same name. Move it to a host's file");
    }
    if (host != NULL && site_lookup(settings, "bootstrap.dcs") != NULL) {
        warn(site, file, "bootstrap.dcs",
             "counts only if this host creates the cluster. Move it to the cluster's file");
    }
    warn_of_misleading(site, file, settings);
    (void)json_object_set_new(site->local, file,
                              json_pack("{sO sO}", "settings", settings, "dynamic", dynamic));
    return check_sections(site, file, settings);
}

bool site_read_local_patroni(struct site *site, const char *scope)
{
    const json_t *cluster = json_object_get(site->clusters, scope);
    bool good = read_file(site, scope, NULL);
    const char *host;

    for (size_t i = 0; good && (host = site_item(cluster, "hosts", i)) != NULL; i++) {
        good = read_file(site, scope, host);
    }
    return good;
}

json_t *site_local_setting(struct site *site, const char *scope, const char *host, const char *path)
{
    const json_t *file = json_object_get(site->local, site_local_patroni(site, scope, host));

    return site_lookup(json_object_get(file, "settings"), path);
}

/* --- applying --- */

static bool apply_file(struct site *site, json_t *settings, const char *file)
{
    const json_t *local = json_object_get(site->local, file);
    const char *flaw = site_overlay(site, settings, json_object_get(local, "settings"));

    if (flaw == NULL) {
        flaw = site_overlay(site, site_section(site, settings, "bootstrap.dcs"),
                            json_object_get(local, "dynamic"));
    }
    return flaw == NULL ||
           site_error(site, "%s: %s must be a block or a list, like the value to which it is added",
                      site_path(site, file), flaw);
}

/* A block with any other name can only describe a method that creates replicas. */
static void note_unknown_blocks(struct site *site, const struct site_member *member)
{
    static const char *const blocks[] = {"authentication",
                                         "basebackup",
                                         "bin_name",
                                         "callbacks",
                                         "parameters",
                                         "parameters_primary",
                                         "parameters_replica",
                                         "parameters_standby_leader",
                                         "pg_rewind",
                                         "recovery_conf",
                                         NULL};
    json_t *section = json_object_get(member->settings, "postgresql"), *value;
    const char *key;

    json_object_foreach(section, key, value)
    {
        if (json_is_object(value) && !slice_is_one_of(slice_from_text(key), blocks) &&
            json_object_get(value, "command") == NULL &&
            !site_list_has(section, "create_replica_methods", key)) {
            site_note(site, site_format(site,
                                        "In the local settings of %s, postgresql.%s is unknown to "
                                        "Patroni, unless it is a method that creates replicas.",
                                        member->scope, key));
        }
    }
}

static void note_other_port(struct site *site, const struct site_member *member)
{
    const char *port = site_endpoint(site, member->settings, "postgresql.listen").port;

    if (port[0] != '\0' &&
        strcmp(port, site_endpoint(site, member->settings, "postgresql.connect_address").port) !=
            0) {
        site_note(site, site_format(site,
                                    "With the local settings of %s, PostgreSQL listens on another "
                                    "port than its clients use. Set the port in the description.",
                                    member->scope));
    }
}

bool site_apply_local_patroni(struct site *site, const struct site_member *member)
{
    const bool good =
        apply_file(site, member->settings, site_local_patroni(site, member->scope, NULL)) &&
        apply_file(site, member->settings, site_local_patroni(site, member->scope, member->name));

    note_unknown_blocks(site, member);
    note_other_port(site, member);
    return good;
}
