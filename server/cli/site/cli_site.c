/* The table of the `site` commands, and the commands that need no running cluster. */

#include "server/cli/site/cli_site.h"

#include "kv/util/decimal.h"
#include "kv/util/macros.h"
#include "server/base/text.h"
#include "server/cli/site/site_internal.h"

enum { SITE_SERVERS_MAX = 7 }; /* maximum number of servers of a new site */

/* --- applying options to the description --- */

static size_t option_size(const json_t *options, const char *name)
{
    return json_array_size(json_object_get(options, name));
}

static bool option_is_repeated(const struct cli_call *call, const char *name)
{
    size_t position = 0;

    (void)cli_option_next(call, name, &position);
    return cli_option_next(call, name, &position) != NULL;
}

static bool cluster_options_check(struct site *site, const json_t *options)
{
    static const struct {
        const char *name;
        bool one_scope;
    } rows[] = {{"rest-port", true}, {"pg-data-dir", true}, {"pg-version", false},
                {"existing", false}, {"network", false},    {"early-failover", false}};
    const size_t scopes = option_size(options, "scope");

    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        if (option_size(options, rows[i].name) > 0 &&
            (scopes == 0 || (rows[i].one_scope && scopes > 1))) {
            return site_error(site, "-%s describes a cluster. Give %s -scope", rows[i].name,
                              rows[i].one_scope ? "exactly one" : "its");
        }
    }
    return true;
}

static bool options_check(struct site *site, const json_t *options)
{
    const struct cli_call *call = site->call;
    const size_t scopes = option_size(options, "scope"), apps = option_size(options, "app");

    if ((option_size(options, "database") > 0) != (scopes > 0)) {
        return site_error(site,
                          "Use -database together with -scope, the name of its Patroni cluster");
    }
    if ((scopes > 1 && option_is_repeated(call, "database")) ||
        (option_size(options, "uses") > 1 && option_is_repeated(call, "app"))) {
        return site_error(site, "It is ambiguous which hosts belong to which scope. Use one "
                                "command for each cluster, or edit " SITE_DESCRIPTION);
    }
    if (option_size(options, "port") + option_size(options, "dbname") > 0 &&
        (scopes != 1 || option_size(options, "port") > 1)) {
        return site_error(site, "-port and -dbname describe one cluster. Give exactly one -scope, "
                                "and at most one -port");
    }
    if (option_size(options, "service") > 0 && scopes + apps == 0) {
        return site_error(
            site, "-service applies to the hosts of -database and -app, but there are none");
    }
    if (option_size(options, "replica-port") > 0 && scopes != 1) {
        return site_error(site, "-replica-port applies to the hosts of -database. Give exactly one "
                                "-scope");
    }
    return option_size(options, "uses") == 0 || apps > 0 ||
           site_error(site, "-uses applies to the hosts of -app, but there are none");
}

/* Adds the values of an option to the list `key` of `block`. */
static void option_apply(const json_t *options, const char *option, json_t *block, const char *key)
{
    const char *item;

    for (size_t i = 0; (item = site_item(options, option, i)) != NULL; i++) {
        site_list_add(block, key, item);
    }
}

/* Gives a host new tokens, and keeps a copy of its files in replaced/NAME. */
static bool host_replace(struct site *site, const char *name)
{
    const struct slice prefix = slice_from_text(site_format(site, "hosts/%s/", name));
    json_t *checksum, *content;
    const char *file;

    if (json_object_get(site->hosts, name) == NULL) {
        return site_error(site, "The site has no host \"%s\"", name);
    }
    site_retire_tokens(site, name);
    json_object_foreach(site->checksums, file, checksum)
    {
        if (slice_starts_with(slice_from_text(file), prefix) &&
            site_read(site, file, true, &content)) {
            (void)json_object_set(site->extras,
                                  site_format(site, "replaced/%s/%s", name, file + prefix.size),
                                  content);
        }
    }
    return true;
}

/* Returns true if the command describes clusters, and the site has none of them. */
static bool scopes_are_new(const struct site *site, const json_t *options)
{
    const char *scope;

    for (size_t i = 0; (scope = site_item(options, "scope", i)) != NULL; i++) {
        if (json_object_get(site->clusters, scope) != NULL) {
            return false;
        }
    }
    return option_size(options, "scope") > 0;
}

/* Adds the hosts of an option, and reduces its values from "NAME[=ADDRESS]" to "NAME". `named` has
 * a list of the given addresses for each host that the command has named. */
static bool hosts_add(struct site *site, json_t *options, const char *option, json_t *named)
{
    const char *item;

    for (size_t i = 0; (item = site_item(options, option, i)) != NULL; i++) {
        const char *name = site_format(site, "%.*s", (int)strcspn(item, "="), item);
        const char *equals = strchr(item, '=');
        /* A new cluster can use the present hosts. An address suggests another machine. */
        const bool may_exist =
            equals == NULL && strcmp(option, "server") != 0 && scopes_are_new(site, options);

        if (strcmp(option, "replace") == 0) {
            if (!host_replace(site, name)) {
                return false;
            }
        } else if (!may_exist && json_object_get(site->hosts, name) != NULL &&
                   json_object_get(named, name) == NULL) {
            return site_error(
                site,
                "%s/hosts/%s already exists. To give that host more roles, edit " SITE_DESCRIPTION
                " or name it in -replace",
                site->dir, name);
        }
        json_t *host = site_child(site->hosts, name), *given = site_child(named, name);

        if (equals != NULL) {
            site_set(host, "address", equals + 1);
            site_list_add(given, "addresses", equals + 1);
        }
        if (site_item(given, "addresses", 1) != NULL) {
            return site_error(site, "%s has two addresses: %s", name,
                              site_list_join(site, given, "addresses", " and "));
        }
        if (strcmp(option, "server") == 0) {
            (void)json_object_set(host, "server", json_true());
        }
        (void)json_string_set_nocheck(json_array_get(json_object_get(options, option), i), name);
    }
    return true;
}

/* Sets an attribute of a cluster to `value` if the option was given. It never changes one. */
static bool attribute_apply(struct site *site, const char *scope, const char *option,
                            const char *key, json_t *value)
{
    json_t *cluster = json_object_get(site->clusters, scope);
    const json_t *known = json_object_get(cluster, key);

    (void)site_keep(site, value);
    if (cli_option(site->call, option) == NULL) {
        return true;
    }
    if (known != NULL && !json_equal(known, value)) {
        return site_error_at(site, cluster, key, "The cluster %s has another %s", scope, key);
    }
    return json_object_set(cluster, key, value) == 0;
}

static bool number_apply(struct site *site, const char *scope, const char *option, const char *key)
{
    const char *text = cli_option(site->call, option);
    uint64_t number = 0;

    /* cli_option_uint would take a leading zero for the mark of an octal number. */
    if (text != NULL && !decimal_parse(text_trim(slice_from_text(text)), INT32_MAX, &number)) {
        return site_error(site, "-%s needs a decimal number, but has \"%s\"", option, text);
    }
    return attribute_apply(site, scope, option, key, json_integer((json_int_t)number));
}

/* Makes `scope` a new cluster, and says what the command cannot check from this machine. */
static void patroni_configure(struct site *site, const char *scope)
{
    const char *description = site_path(site, SITE_DESCRIPTION);

    (void)json_object_set(json_object_get(site->clusters, scope), "configure_patroni", json_true());
    site_note(site, site_format(site,
                                "%s is a new cluster, with new passwords. If it already runs, "
                                "delete its configure_patroni and correct its rest_port in %s, and "
                                "run `proconsul site generate`.",
                                scope, description));
    if (cli_option(site->call, "pg-version") == NULL) {
        site_note(site,
                  site_format(site,
                              "%s gets its hosts' version of PostgreSQL from `site apply`. For "
                              "an installation by hand with another than %d, set pg_version in %s, "
                              "and run `proconsul site generate`.",
                              scope, SITE_DEFAULT_PG_VERSION, description));
    }
}

/* The option also takes the values of a switch, where true stands for the default delay. */
static bool delay_apply(struct site *site, const char *scope, bool is_new)
{
    const char *text = cli_option(site->call, "early-failover");
    const json_t *cluster = json_object_get(site->clusters, scope);
    bool on = false;

    if (text == NULL) {
        return true;
    }
    const bool is_switch = slice_parse_bool(slice_from_text(text), &on);

    if (!is_new && json_object_get(cluster, "early_failover") == NULL) {
        return (is_switch && !on) || site_error(site,
                                                "-early-failover applies only to a new cluster. "
                                                "For %s, follow docs/reference/fence.md",
                                                scope);
    }
    if (!is_switch) {
        return number_apply(site, scope, "early-failover", "early_failover");
    }
    return on || attribute_apply(site, scope, "early-failover", "early_failover", json_integer(0));
}

/* Applies the options that concern the complete configuration of Patroni. */
static bool patroni_apply(struct site *site, const char *scope, bool added)
{
    const struct cli_call *call = site->call;
    json_t *cluster = json_object_get(site->clusters, scope);

    if (added && !cli_option_on(call, "existing")) {
        patroni_configure(site, scope);
    }
    const bool configured = site_configures_patroni(cluster);

    if (!delay_apply(site, scope, added && configured)) {
        return false;
    }
    const char *directory = cli_option(call, "pg-data-dir");

    if (cli_option(call, "pg-version") == NULL && directory == NULL &&
        cli_option(call, "network") == NULL) {
        return true;
    }
    if (!configured) {
        return site_error(
            site,
            "-pg-version, -pg-data-dir and -network have no effect on %s, because Proconsul "
            "does not write the configuration of an existing cluster",
            scope);
    }
    /* Without the attributes, an earlier cluster has the default version and directory. */
    if (!added && cli_option(call, "pg-version") != NULL) {
        (void)json_object_update_missing_new(
            cluster, json_pack("{si}", "pg_version", SITE_DEFAULT_PG_VERSION));
    }
    if (!added && directory != NULL) {
        site_set(cluster, "pg_data_dir", site_pg_data_dir(site, scope));
    }
    return number_apply(site, scope, "pg-version", "pg_version") &&
           attribute_apply(site, scope, "pg-data-dir", "pg_data_dir",
                           json_string_nocheck(directory));
}

static bool clusters_add(struct site *site, const json_t *options)
{
    const json_t *before = site_keep(site, json_copy(site->clusters));
    const char *scope;

    for (size_t i = 0; (scope = site_item(options, "scope", i)) != NULL; i++) {
        json_t *cluster = site_child(site->clusters, scope);

        option_apply(options, "database", cluster, "hosts");
        option_apply(options, "dbname", cluster, "databases");
        option_apply(options, "network", cluster, "networks");
        if (!number_apply(site, scope, "port", "port") ||
            !number_apply(site, scope, "rest-port", "rest_port") ||
            !patroni_apply(site, scope, json_object_get(before, scope) == NULL)) {
            return false;
        }
    }
    for (size_t i = 0; (scope = site_item(options, "scope", i)) != NULL; i++) {
        if (json_object_get(before, scope) == NULL) {
            site_complete_cluster(site, scope);
        }
    }
    return true;
}

static bool coordinators_add(struct site *site, const json_t *options)
{
    const char *name;

    for (size_t i = 0; (name = site_item(options, "coordinator", i)) != NULL; i++) {
        json_t *host = json_object_get(site->hosts, name);

        if (!site_list_has(options, "database", name)) {
            return site_error(
                site, "-coordinator names %s, which is not among the hosts of -database", name);
        }
        (void)json_object_set(host, "coordinator", json_true());
        site_list_add(host, "services",
                      site_coordinator_service(site, site_item(options, "scope", 0)));
    }
    return true;
}

static bool options_apply(struct site *site)
{
    json_t *options = site_options(site), *named = site_keep(site, json_object());
    const char *name;

    if (!options_check(site, options) || !cluster_options_check(site, options) ||
        !hosts_add(site, options, "replace", named) || !hosts_add(site, options, "server", named) ||
        !hosts_add(site, options, "database", named) || !hosts_add(site, options, "app", named) ||
        !clusters_add(site, options) || !coordinators_add(site, options)) {
        return false;
    }
    /* Beside database hosts, an application host with the service could pose as a replica. */
    const char *providers = option_size(options, "database") > 0 ? "database" : "app";

    for (size_t i = 0; (name = site_item(options, providers, i)) != NULL; i++) {
        option_apply(options, "service", json_object_get(site->hosts, name), "services");
        option_apply(options, "replica-port", json_object_get(site->hosts, name), "replica_ports");
        if (option_size(options, "replica-port") > 0) {
            site_list_add(json_object_get(site->hosts, name), "services", SITE_REPLICA_SERVICE);
        }
    }
    for (size_t i = 0; (name = site_item(options, "app", i)) != NULL; i++) {
        json_t *host = json_object_get(site->hosts, name);

        option_apply(options, option_size(options, "uses") > 0 ? "uses" : "scope", host, "uses");
        if (json_object_get(host, "uses") == NULL) {
            site_use_all_clusters(site, host);
        }
    }
    return json_object_size(named) > 0 ||
           site_error(site, "Name at least one host with -server, -database or -app");
}

/* --- commands --- */

static void setting_apply(struct site *site, const char *option, const char *key)
{
    const char *value = cli_option(site->call, option);

    site_set(site->settings, key, value != NULL ? value : site_setting(site, key));
}

/* Reads the description that the operator has written for a new site. */
static bool create_from_description(struct site *site)
{
    json_t *options = site_options(site);

    (void)json_object_del(options, "dir");
    (void)json_object_del(options, "dry-run");
    if (!site_open(site)) {
        return false;
    }
    if (json_object_size(options) > 0 || !site_has_file(site, SITE_DESCRIPTION) ||
        site_has_file(site, SITE_SECRETS) || site_has_file(site, "site.hcl")) {
        return site_error(site,
                          "%s already exists. Use `site add` to add a host to that site, or choose "
                          "another directory with -dir",
                          site->dir);
    }
    return true;
}

static bool create_from_options(struct site *site)
{
    setting_apply(site, "datacenter", "datacenter");
    setting_apply(site, "namespace", "namespace");
    setting_apply(site, "config-dir", "config_dir");
    setting_apply(site, "data-dir", "data_dir");
    return options_apply(site);
}

static bool create(struct site *site)
{
    const bool described =
        site_has_file(site, ".") ? create_from_description(site) : create_from_options(site);
    const size_t count = site_server_count(site);

    if (described && (count % 2 == 0 || count > SITE_SERVERS_MAX)) {
        return site_error(site, "A new site needs 3, 5 or 7 servers, or 1 for a trial, but has %zu",
                          count);
    }
    /* The attribute's default is false, so that an existing site keeps its behavior. */
    if (json_object_get(site->settings, "authenticate_first") == NULL) {
        (void)json_object_set(site->settings, "authenticate_first", json_true());
    }
    return described && site_secrets_create(site) && site_commit(site);
}

static bool add(struct site *site)
{
    return options_apply(site) && site_commit(site);
}

/* Records the versions of -pg-version, which are "SCOPE=VERSION", in the clusters that name none.
 */
static bool versions_record(struct site *site)
{
    const json_t *options = site_options(site);
    json_t *recorded = site_keep(site, json_object());
    const char *item;

    for (size_t i = 0; (item = site_item(options, "pg-version", i)) != NULL; i++) {
        struct slice text = slice_from_text(item);
        const char *scope = site_trim(site, slice_take_field(&text, '='));
        json_t *cluster = json_object_get(site->clusters, scope);
        uint64_t number = 0;

        if (!site_configures_patroni(cluster) || !decimal_parse(text, INT32_MAX, &number)) {
            return site_error(site,
                              "-pg-version needs SCOPE=VERSION for a cluster with "
                              "configure_patroni, but has \"%s\"",
                              item);
        }
        const json_int_t version = (json_int_t)number;

        if (site_number(recorded, scope, version) != version) {
            return site_error(site,
                              "The hosts of %s have PostgreSQL %lld and %lld. Choose one with "
                              "pg_version in %s",
                              scope, site_number(recorded, scope, 0), version,
                              site_path(site, SITE_DESCRIPTION));
        }
        if (json_object_get(cluster, "pg_version") == NULL) {
            (void)json_object_set_new(cluster, "pg_version", json_integer(version));
            (void)json_object_set_new(recorded, scope, json_integer(version));
        }
    }
    return true;
}

static bool generate(struct site *site)
{
    return versions_record(site) && site_commit(site);
}

/* Replaces the keys of the named clusters, or of all that have a fence. */
static bool rotate_fence_keys(struct site *site)
{
    const struct cli_call *call = site->call;
    const char *scope;
    json_t *cluster;
    bool any = call->argc > 1;

    json_object_foreach(site->clusters, scope, cluster)
    {
        if (call->argc == 1 && site_is_fenced(cluster)) {
            site_new_fence_key(site, scope);
            any = true;
        }
    }
    for (int i = 1; i < call->argc; i++) {
        if (!site_is_fenced(json_object_get(site->clusters, call->argv[i]))) {
            return site_error(site, "The site has no cluster \"%s\" with fence = true",
                              call->argv[i]);
        }
        site_new_fence_key(site, call->argv[i]);
    }
    return any || site_error(site, "The site has no cluster with fence = true");
}

static bool rotate(struct site *site)
{
    const struct cli_call *call = site->call;
    const char *name;
    json_t *host;

    if (call->argc == 1 && strcmp(call->argv[0], "certificates") == 0) {
        return site_rotate_certificates(site) && site_commit(site);
    }
    if (cli_option_on(call, "finish")) {
        return site_error(site, "-finish applies only to `site rotate certificates`");
    }
    if (call->argc > 0 && strcmp(call->argv[0], "fence-key") == 0) {
        return rotate_fence_keys(site) && site_commit(site);
    }
    if (call->argc == 1 && strcmp(call->argv[0], "gossip-key") == 0) {
        site_new_gossip_key(site);
    } else if (call->argc == 0 || strcmp(call->argv[0], "tokens") != 0) {
        return site_error(site, "Name what to rotate: certificates, fence-key [SCOPE...], "
                                "gossip-key, or tokens [HOST...]");
    } else if (call->argc == 1) {
        json_object_foreach(site->hosts, name, host)
        {
            if (!host_replace(site, name)) {
                return false;
            }
        }
    }
    for (int i = 1; i < call->argc; i++) {
        if (!host_replace(site, call->argv[i])) {
            return false;
        }
    }
    return site_commit(site);
}

static int run(const struct cli_call *call)
{
    static const struct {
        const char *name;
        bool (*run)(struct site *site);
    } actions[] = {{"add", add},
                   {"apply", site_apply},
                   {"create", create},
                   {"generate", generate},
                   {"grant", site_grant},
                   {"reissue", site_reissue},
                   {"remove", site_remove},
                   {"revoke", site_revoke},
                   {"rotate", rotate},
                   {"status", site_status}};
    const char *dir = cli_option(call, "dir");
    struct site site;
    size_t i = 0;

    if (dir != NULL && dir[0] == '\0') {
        return cli_fail("-dir cannot be empty");
    }
    while (strcmp(actions[i].name, call->command->name) != 0) {
        i++;
    }
    site_init(&site, dir != NULL ? dir : "site");
    site.call = call;
    const bool good = (actions[i].run == create || site_load(&site)) && actions[i].run(&site);

    site_deinit(&site);
    return good ? 0 : cli_fail("%s", site.err.text);
}

/* clang-format off */
#define DIR_OPTION {"dir", CLI_TEXT, "path", "Directory of the site. Default: site."}
#define COMMON_OPTIONS \
    DIR_OPTION, \
    {"dry-run", CLI_SWITCH, NULL, "Show what would change, and change nothing."}, \
    {"overwrite", CLI_SWITCH, NULL, "Replace generated files that were edited, and save copies of them."}
#define ABOUT_CONNECTION \
    "Without a token, it sends the directory's management token to a server of the\n" \
    "description, over verified HTTPS, and ignores CONSUL_HTTP_ADDR."
#define REVOKE_OPTIONS \
    COMMON_OPTIONS, \
    {"force", CLI_SWITCH, NULL, "Revoke tokens that are in use, even if that demotes a Patroni primary."}, \
    {"offline", CLI_SWITCH, NULL, "Change only the site directory, and do not check what is in use."}
#define HOST_OPTIONS \
    COMMON_OPTIONS, \
    {"server", CLI_TEXT, "name=ip,...", "Servers."}, \
    {"database", CLI_TEXT, "name[=ip],...", "Hosts that run Patroni. Those of a new cluster need an address. A server can also be one."}, \
    {"scope", CLI_TEXT, "name,...", "Patroni clusters that each database host of this command belongs to."}, \
    {"port", CLI_TEXT, "port", "PostgreSQL's port in that cluster. Default: 5432, unless another cluster on its hosts may have it."}, \
    {"existing", CLI_SWITCH, NULL, "That cluster already runs, so write no complete configuration of Patroni for it."}, \
    {"pg-version", CLI_TEXT, "number", "PostgreSQL's major version in a new cluster, at least 14. Default: that of its hosts with `site apply`, and otherwise 15."}, \
    {"pg-data-dir", CLI_TEXT, "path", "PostgreSQL's data directory in a new cluster. Default: /var/lib/postgresql/SCOPE."}, \
    {"rest-port", CLI_TEXT, "port", "Port of Patroni's REST API. Default: 8008, or the next free one for a new cluster."}, \
    {"early-failover", CLI_OPTIONAL, "seconds", "Silence of the primary's host after which a new cluster fails over, or 0 for the whole ttl. Default: 19."}, \
    {"dbname", CLI_TEXT, "name,...", "Databases of that cluster, for PgBouncer. Default: the scope."}, \
    {"replica-port", CLI_TEXT, "port,...", "Ports under which the database hosts of this command define the service db-replica. Default: those of the cluster's other hosts."}, \
    {"coordinator", CLI_TEXT, "name,...", "With Citus, the database hosts of this command that belong to group 0."}, \
    {"app", CLI_TEXT, "name[=ip],...", "Application hosts. PostgreSQL admits them by their addresses."}, \
    {"uses", CLI_TEXT, "scope,...", "Clusters that the application hosts use. Default: those of -scope, or else all."}, \
    {"network", CLI_TEXT, "cidr,...", "Networks of further clients, which the clusters of -scope admit."}, \
    {"service", CLI_TEXT, "name,...", "Services that the database hosts of this command, or else its application hosts, may define in files."}
/* clang-format on */

static const struct cli_option add_options[] = {
    HOST_OPTIONS,
    {"replace", CLI_TEXT, "name[=ip],...",
     "Existing hosts that get new files and tokens. They keep their roles."},
    {0}};
static const struct cli_option apply_options[] = {
    COMMON_OPTIONS,
    {"ansible-dir", CLI_TEXT, "path",
     "Directory of the playbook and the role. Default: /usr/share/proconsul/ansible."},
    {"package", CLI_TEXT, "path",
     "Package for the hosts. Default: this version's in the current directory. Without one, the "
     "hosts keep their program."},
    {0}};
static const struct cli_option create_options[] = {
    HOST_OPTIONS,
    {"datacenter", CLI_TEXT, "name", "Name of the datacenter. Default: dc1."},
    {"namespace", CLI_TEXT, "path", "Patroni's namespace. Default: /service/."},
    {"config-dir", CLI_TEXT, "path",
     "Where the files will be installed on the hosts. Default: /etc/proconsul.d."},
    {"data-dir", CLI_TEXT, "path", "Data directory on the hosts. Default: /var/lib/proconsul."},
    {0}};
static const struct cli_option rotate_options[] = {
    COMMON_OPTIONS,
    {"finish", CLI_SWITCH, NULL,
     "Stop trusting the former database CA, once all hosts have the new certificates."},
    {0}};
static const struct cli_option generate_options[] = {
    COMMON_OPTIONS,
    {"installed", CLI_TEXT, "revision,...",
     "Revisions that the hosts have. Change nothing if this directory lacks one of them."},
    {"pg-version", CLI_TEXT, "scope=number,...",
     "PostgreSQL's versions on the hosts, which become the pg_version of a cluster without one."},
    {"restore", CLI_TEXT, "revision,...",
     "Revisions of another copy, which this directory replaces on purpose."},
    {0}};
static const struct cli_option grant_options[] = {
    DIR_OPTION,
    {"expires-ttl", CLI_DURATION, NULL,
     "Time after which the grant expires, such as 720h. Default: never."},
    {"output", CLI_TEXT, "path", "File to create. Default: grant-NAME.hcl."},
    {"revoke", CLI_SWITCH, NULL, "Revoke the grant of NAME, and write no file."},
    {"write", CLI_SWITCH, NULL,
     "Permit changes, including those that run commands on the database hosts."},
    {0}};
static const struct cli_option status_options[] = {DIR_OPTION, CLI_FORMAT, {0}};
static const struct cli_option remove_options[] = {REVOKE_OPTIONS, {0}};
static const struct cli_option revoke_options[] = {
    REVOKE_OPTIONS,
    {"unused", CLI_SWITCH, NULL, "Revoke the old tokens of all hosts of the description."},
    {0}};

const struct cli_command cli_site_commands[] = {
    {.name = "add",
     .synopsis = "Writes the files for more hosts of a site",
     .about = "The command adds the hosts to description.hcl, and generates the files again.\n"
              "The new tokens work at once.",
     .examples = "site add -database db3=10.0.0.13 -scope main",
     .options = add_options,
     .local = true,
     .run = run},
    {.name = "apply",
     .synopsis = "Makes the hosts agree with the site's description",
     .arguments = "[options] [-- ARGUMENTS]",
     .about =
         "The command runs Ansible, which installs the packages and files, starts new clusters\n"
         "and members, and checks the result. The arguments go to ansible-playbook.",
     .examples = "site apply -dry-run\nsite apply -- --user admin --ask-become-pass",
     .options = apply_options,
     .local = true,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .run = run},
    {.name = "create",
     .synopsis = "Writes the files for a new site with TLS, ACLs and backups",
     .about = "The command writes description.hcl, the secrets, and a directory for each host.\n"
              "Without options, it reads a description.hcl that you have written.",
     .examples = "site create -server s1=10.0.0.1,s2=10.0.0.2,s3=10.0.0.3",
     .options = create_options,
     .local = true,
     .run = run},
    {.name = "generate",
     .synopsis = "Updates the files of a site from its description",
     .about = "The command lists the hosts whose files have changed, and what each one needs.",
     .examples = "site generate -dry-run",
     .options = generate_options,
     .local = true,
     .run = run},
    {.name = "grant",
     .synopsis = "Writes a file with which a person's commands reach the site",
     .arguments = "[options] NAME",
     .about = "The file has all servers' addresses, the CA and a personal token. It is read-only\n"
              "without -write. See docs/reference/grants.md.\n" ABOUT_CONNECTION,
     .examples = "site grant -expires-ttl=720h oncall\nsite grant -revoke oncall",
     .options = grant_options,
     .arguments_max = 1,
     .run = run},
    {.name = "reissue",
     .synopsis = "Replaces the operator's or the monitoring token",
     .arguments = "[options] operator|monitoring",
     .about = "Check who uses the old token, because the command revokes it.\n" ABOUT_CONNECTION,
     .examples = "site reissue operator",
     .options = remove_options,
     .arguments_max = 1,
     .run = run},
    {.name = "remove",
     .synopsis = "Removes a host from a site permanently",
     .arguments = "[options] NAME",
     .about = "Check that the host will not return. The command revokes its tokens, and\n"
              "removes it from the voters, the catalog and the description.\n" ABOUT_CONNECTION,
     .examples = "site remove db3",
     .options = remove_options,
     .arguments_max = 1,
     .run = run},
    {.name = "revoke",
     .synopsis = "Revokes a token or a site key permanently",
     .arguments = "[options] NAME|ACCESSOR_ID",
     .about = "With the name of a host, the command revokes its old tokens. It refuses a token\n"
              "that is still in use.\n" ABOUT_CONNECTION,
     .examples = "site revoke db3",
     .options = revoke_options,
     .arguments_max = 1,
     .run = run},
    {.name = "rotate",
     .synopsis = "Writes new tokens, new keys, or new database certificates",
     .arguments = "[options] tokens [NAME...] | gossip-key | fence-key [SCOPE...] | certificates",
     .about = "Without a name, all hosts get new tokens. The old ones work until `site revoke`.\n"
              "New certificates come from a new CA. The former one is trusted until -finish.",
     .examples = "site rotate tokens db3",
     .options = rotate_options,
     .local = true,
     .arguments_max = CLI_ARGUMENTS_ANY,
     .run = run},
    {.name = "status",
     .synopsis = "Compares the site directory with the files in effect on the hosts",
     .about = "The exit status is 0 only if all hosts agree. See "
              "docs/reference/site-status.md.\n" ABOUT_CONNECTION,
     .examples = "site status",
     .options = status_options,
     .report = true,
     .run = run},
    {0},
};
