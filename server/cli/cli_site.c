/* The `site` commands that issue tokens. They write the configuration of a secured site.
 *
 * Only `reissue` overwrites a file. If a command fails, it undoes all its changes. The hosts' own
 * directories are the only record of their roles. */

#include "server/cli/cli_site.h"

#include <arpa/inet.h>
#include <ctype.h>
#include <dirent.h>
#include <errno.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "server/base/file.h"
#include "server/base/hcl.h"
#include "server/base/json.h"
#include "server/base/random.h"
#include "server/cli/cli.h"
#include "server/net/pki/pki.h"
#include "server/state/patroni/patroni.h"

enum { SITE_FILE_BYTES_MAX = 1024 * 1024, SITE_GOSSIP_KEY_BYTES = 32, SITE_SERVERS_MAX = 7 };

/* The files of the site's directory that are copied to hosts. Only servers get the last two. */
enum site_file { FILE_COMMON, FILE_CA, FILE_SERVER, FILE_CA_KEY, SITE_FILES };
static const char *const file_names[SITE_FILES] = {"site.hcl", "ca.pem", "server.hcl",
                                                   "ca-key.pem"};

/* The state of one command. Functions that return bool print an error before they return false. */
struct site {
    const char *dir;
    struct site_host *hosts;
    size_t host_count, server_count;
    struct buffer scopes, services;          /* packed strings, from the options */
    char namespace[SITE_NAME_BYTES_MAX + 1]; /* without enclosing slashes */
    struct buffer files[SITE_FILES];
    char key[UUID_TEXT_BYTES + 1];
    struct buffer created; /* the paths that this command has created, each followed by a NUL */
    struct buffer report;  /* printed on success */
};

/* --- options --- */

static bool list_has(const struct buffer *list, struct slice name)
{
    return strings_contain(strings_from_packed(buffer_slice(list), 0), name);
}

static bool list_add(struct buffer *list, struct slice name)
{
    if (!list_has(list, name)) {
        strings_pack_add(list, name);
    }
    return !list->failed || cli_fail("Out of memory") == 0;
}

/* Checks that a name begins with a letter or digit, and otherwise has only these and `more`. */
static bool name_check(const char *what, struct slice name, const char *more, bool capitals)
{
    bool good = name.size > 0 && name.size <= SITE_NAME_BYTES_MAX;

    for (size_t i = 0; good && i < name.size; i++) {
        const unsigned char c = (unsigned char)name.data[i];

        good = islower(c) || isdigit(c) || (capitals && isupper(c)) ||
               (i > 0 && strchr(more, c) != NULL);
    }
    return good || cli_fail("Invalid %s \"%.*s\": use 1 to %d %sletters, digits or the "
                            "characters \"%s\", and begin with a letter or digit",
                            what, (int)name.size, name.data, SITE_NAME_BYTES_MAX,
                            capitals ? "" : "lower-case ", more) == 0;
}

static bool namespace_set(struct site *site, struct slice text)
{
    (void)slice_take_prefix(&text, SLICE_LITERAL("/"));
    while (slice_take_suffix(&text, SLICE_LITERAL("\n")) ||
           slice_take_suffix(&text, SLICE_LITERAL("/"))) {
    }
    return name_check("namespace", text, "-_./", true) &&
           slice_copy_text(text, site->namespace, sizeof(site->namespace)) &&
           (strstr(site->namespace, "//") == NULL ||
            cli_fail("Invalid namespace: remove the double slash") == 0);
}

static bool address_set(struct site_host *host, struct slice given)
{
    static const struct in6_addr unspecified;
    const int family = memchr(given.data, ':', given.size) != NULL ? AF_INET6 : AF_INET;
    struct in6_addr address = unspecified;
    char text[INET6_ADDRSTRLEN];

    if (!slice_copy_text(given, text, sizeof(text)) || inet_pton(family, text, &address) != 1 ||
        memcmp(&address, &unspecified, sizeof(address)) == 0 ||
        inet_ntop(family, &address, text, sizeof(text)) == NULL) {
        return cli_fail("Invalid address \"%.*s\" for %s: give the IP address at which the other "
                        "hosts reach it",
                        (int)given.size, given.data, host->name) == 0;
    }
    if (host->address[0] != '\0' && strcmp(host->address, text) != 0) {
        return cli_fail("%s has two addresses: %s and %s", host->name, host->address, text) == 0;
    }
    memcpy(host->address, text, sizeof(text));
    return true;
}

/* Returns the host for "NAME" or "NAME=ADDRESS", and adds it if it is new. Returns NULL after
 * printing an error. */
static struct site_host *host_parse(struct site *site, struct slice text)
{
    const char *equals = memchr(text.data, '=', text.size);
    const struct slice name =
        slice_from(text.data, equals == NULL ? text.size : (size_t)(equals - text.data));
    size_t i = 0;

    if (!name_check("host name", name, "-.", false)) {
        return NULL;
    }
    while (i < site->host_count && !slice_equal(name, slice_from_text(site->hosts[i].name))) {
        i++;
    }
    if (i == SITE_HOSTS_MAX) {
        (void)cli_fail("One command takes at most %d hosts", SITE_HOSTS_MAX);
        return NULL;
    }
    struct site_host *host = &site->hosts[i];

    site->host_count += i == site->host_count;
    (void)slice_copy_text(name, host->name, sizeof(host->name)); /* Its size has been checked. */
    return equals == NULL || address_set(host, slice_from(equals + 1, text.size - name.size - 1))
               ? host
               : NULL;
}

static bool take_server(struct site *site, struct slice text)
{
    struct site_host *host = host_parse(site, text);

    if (host != NULL && !host->server) {
        host->server = true;
        site->server_count++;
    }
    return host != NULL;
}

static bool take_database(struct site *site, struct slice text)
{
    struct site_host *host = host_parse(site, text);

    if (host != NULL) {
        host->database = true;
    }
    return host != NULL;
}

static bool take_application(struct site *site, struct slice text)
{
    struct site_host *host = host_parse(site, text);

    if (host != NULL) {
        host->application = true;
    }
    return host != NULL;
}

static bool take_replace(struct site *site, struct slice text)
{
    struct site_host *host = host_parse(site, text);

    if (host != NULL) {
        host->replace = true;
    }
    return host != NULL;
}

static bool take_scope(struct site *site, struct slice text)
{
    bool good = name_check("scope", text, "-_.", true) && list_add(&site->scopes, text);

    for (size_t i = 0; good && i < site->host_count; i++) {
        good = !site->hosts[i].database || list_add(&site->hosts[i].scopes, text);
    }
    return good;
}

/* In a command with both kinds of hosts, only the database hosts get the service. An application
 * host could otherwise pose as a replica. */
static bool take_service(struct site *site, struct slice text)
{
    bool good = name_check("service name", text, "-_.", false) && list_add(&site->services, text);

    for (size_t i = 0; good && i < site->host_count; i++) {
        struct site_host *host = &site->hosts[i];

        if (host->database || (host->application && site->scopes.size == 0)) {
            good = list_add(&host->services, text);
        }
    }
    return good;
}

/* Calls `take` for each item of an option that can be repeated and holds comma-separated lists. */
static bool option_visit(struct site *site, const struct cli_call *call, const char *option,
                         bool (*take)(struct site *, struct slice))
{
    const char *value;

    for (size_t position = 0; (value = cli_option_next(call, option, &position)) != NULL;) {
        do {
            const size_t size = strcspn(value, ",");

            if (!take(site, slice_from(value, size))) {
                return false;
            }
            value += size;
        } while (*value++ == ',');
    }
    return true;
}

static bool hosts_check(const struct site *site)
{
    bool databases = false, services = false;

    for (size_t i = 0; i < site->host_count; i++) {
        const struct site_host *host = &site->hosts[i];

        if (host->server && host->address[0] == '\0') {
            return cli_fail("The server %s needs an address, as in -server %s=10.0.0.1", host->name,
                            host->name) == 0;
        }
        databases = databases || host->database;
        services = services || host->database || host->application;
    }
    if (site->host_count == 0) {
        return cli_fail("Name at least one host with -server, -database or -app") == 0;
    }
    if (databases != (site->scopes.size > 0)) {
        return cli_fail("Use -database together with -scope, the name of its Patroni cluster") == 0;
    }
    if (list_has(&site->services, SLICE_LITERAL("consul")) ||
        strings_contain_nocase(strings_from_packed(buffer_slice(&site->scopes), 0),
                               SLICE_LITERAL("consul"))) {
        return cli_fail("The service \"consul\" belongs to the servers. Choose another name") == 0;
    }
    return services || site->services.size == 0 ||
           cli_fail("-service applies to the hosts of -database and -app, but there are none") == 0;
}

static const char *option_or(const struct cli_call *call, const char *name, const char *otherwise)
{
    return cli_option(call, name) != NULL ? cli_option(call, name) : otherwise;
}

static bool site_begin(struct site *site, const struct cli_call *call)
{
    site->dir = option_or(call, "dir", "site");
    site->hosts = calloc(SITE_HOSTS_MAX, sizeof(*site->hosts));
    if (site->hosts == NULL) {
        return cli_fail("Out of memory") == 0;
    }
    if (site->dir[0] == '\0') {
        return cli_fail("-dir cannot be empty") == 0;
    }
    return option_visit(site, call, "server", take_server) &&
           option_visit(site, call, "database", take_database) &&
           option_visit(site, call, "app", take_application) &&
           option_visit(site, call, "replace", take_replace) &&
           option_visit(site, call, "scope", take_scope) &&
           option_visit(site, call, "service", take_service) && hosts_check(site);
}

/* Moves the directory of a host between two directories of the site. Sets errno on failure. */
static bool host_move(const struct site *site, const char *name, const char *from, const char *to)
{
    char source[PATH_MAX], target[PATH_MAX];

    errno = ENAMETOOLONG;
    return snprintf(source, PATH_MAX, "%s/%s/%s", site->dir, from, name) < PATH_MAX &&
           snprintf(target, PATH_MAX, "%s/%s/%s", site->dir, to, name) < PATH_MAX &&
           rename(source, target) == 0;
}

static void host_deinit(struct site_host *host)
{
    buffer_deinit(&host->scopes);
    buffer_deinit(&host->services);
}

/* Prints the report, or undoes the changes of a failed command. Returns the exit status. */
static int site_end(struct site *site, bool good)
{
    if (good) {
        (void)printf("%.*s", (int)site->report.size, buffer_slice(&site->report).data);
    }
    for (size_t end = site->created.size; !good && end > 0;) {
        const char *previous = memrchr(site->created.data, '\0', end - 1);

        end = previous == NULL ? 0 : (size_t)(previous + 1 - site->created.data);
        (void)remove(site->created.data + end); /* A file may not have been created at all. */
    }
    for (size_t i = 0; i < site->host_count; i++) {
        struct site_host *host = &site->hosts[i];

        if (!good && host->moved && !host_move(site, host->name, "replaced", "hosts")) {
            (void)cli_fail("Cannot move %s/replaced/%s back: %s", site->dir, host->name,
                           strerror(errno));
        }
        host_deinit(host);
    }
    for (size_t i = 0; i < SITE_FILES; i++) {
        buffer_deinit(&site->files[i]);
    }
    buffer_deinit(&site->scopes);
    buffer_deinit(&site->services);
    buffer_deinit(&site->created);
    buffer_deinit(&site->report);
    free(site->hosts);
    return good ? 0 : 1;
}

/* --- files --- */

static bool path_join(char path[PATH_MAX], const char *directory, const char *name)
{
    return snprintf(path, PATH_MAX, "%s/%s", directory, name) < PATH_MAX ||
           cli_fail("The path of %s is too long", name) == 0;
}

static bool directory_create(struct site *site, const char *path, const char *if_exists)
{
    if (mkdir(path, 0700) != 0) {
        return (errno == EEXIST ? cli_fail("%s already exists. %s", path, if_exists)
                                : cli_fail("Cannot create %s: %s", path, strerror(errno))) == 0;
    }
    buffer_append(&site->created, path, strlen(path) + 1);
    return true;
}

static bool directory_sync(const char *path)
{
    const int error = file_sync_directory(path);

    return error == 0 || cli_fail("Cannot write %s: %s", path, strerror(error)) == 0;
}

static bool file_create(struct site *site, const char *directory, const char *name,
                        const struct buffer *content)
{
    char path[PATH_MAX];

    if (!path_join(path, directory, name)) {
        return false;
    }
    buffer_append(&site->created, path, strlen(path) + 1);
    const int error = content->failed ? ENOMEM : file_write_synced(path, buffer_slice(content));

    return error == 0 || cli_fail("Cannot write %s: %s", path, strerror(error)) == 0;
}

/* --- collisions --- */

/* Returns true if Patroni registers the cluster `scope` as `service`, or if memory runs out. */
static bool scope_has_service(struct slice scope, struct slice service)
{
    struct buffer derived = {0};

    patroni_service_name(&derived, scope);
    const bool same = derived.failed || slice_equal(buffer_slice(&derived), service);

    buffer_deinit(&derived);
    return same;
}

/* Checks that `host` can be given `service` without getting a name that belongs to `other`. `scope`
 * is the cluster for which Patroni registers the service, and is empty for one from -service. */
static bool service_check(const struct site_host *host, const struct site_host *other,
                          struct slice service, struct slice scope)
{
    struct reader scopes = reader_from(buffer_slice(&other->scopes));
    bool peers = host->scopes.size == 0 && other->scopes.size == 0;

    for (struct slice existing; strings_next(&scopes, &existing);) {
        if (!slice_equal(existing, scope) && scope_has_service(existing, service)) {
            return cli_fail("The service \"%.*s\" belongs to the Patroni cluster %.*s on %s. "
                            "Choose another name",
                            (int)service.size, service.data, (int)existing.size, existing.data,
                            other->name) == 0;
        }
        peers = peers || list_has(&host->scopes, existing);
    }
    if (list_has(&other->services, service) && (scope.size > 0 || !peers)) {
        return cli_fail("%s already has the service \"%.*s\", and %s would use it for another "
                        "purpose or Patroni cluster. Choose another name",
                        other->name, (int)service.size, service.data, host->name) == 0;
    }
    return true;
}

/* Checks the addresses, scopes and services that this command gives out against one host. */
static bool collisions_check(const struct site *site, const struct site_host *other)
{
    struct buffer service = {0};
    struct slice name;
    bool good = true;

    for (size_t i = 0; good && i < site->host_count; i++) {
        const struct site_host *host = &site->hosts[i];
        struct reader scopes = reader_from(buffer_slice(&site->scopes));
        struct reader services = reader_from(buffer_slice(&site->services));

        if (host->address[0] != '\0' && strcmp(host->address, other->address) == 0 &&
            strcmp(host->name, other->name) != 0) {
            good = cli_fail("%s and %s have the same address, %s", other->name, host->name,
                            host->address) == 0;
        }
        while (good && strings_next(&scopes, &name)) {
            buffer_clear(&service);
            patroni_service_name(&service, name);
            good = !host->database || service_check(host, other, buffer_slice(&service), name);
        }
        while (good && strings_next(&services, &name)) {
            good =
                !list_has(&host->services, name) || service_check(host, other, name, SLICE_EMPTY);
        }
    }
    buffer_deinit(&service);
    return good;
}

/* --- hosts --- */

static bool token_issue(const struct site *site, enum site_role role, const char *node,
                        struct slice names, struct site_token *out)
{
    char prefix[sizeof(site->namespace) + 1] = "";

    if (role != SITE_HOST && strcmp(site->namespace, SITE_DEFAULT_NAMESPACE) != 0) {
        (void)snprintf(prefix, sizeof(prefix), "%s/", site->namespace);
    }
    const struct site_grant grant = {.role = role,
                                     .node = slice_from_text(node),
                                     .names = names,
                                     .key_prefix = slice_from_text(prefix)};
    uint8_t nonce[SITE_TOKEN_NONCE_BYTES];

    random_bytes(nonce, sizeof(nonce));
    return site_token_sign(slice_from_text(site->key), &grant, nonce, out) ||
           cli_fail("The names of %s and its services do not fit in a token. Leave out some "
                    "services, and give those a token in their definitions",
                    node) == 0;
}

/* Writes PgBouncer's configuration for a cluster, unless the site already has it. */
static bool pgbouncer_write(struct site *site, struct slice scope)
{
    char name[sizeof("pgbouncer-.ini") + SITE_NAME_BYTES_MAX], path[PATH_MAX];
    struct buffer text = {0};

    (void)snprintf(name, sizeof(name), "pgbouncer-%.*s.ini", (int)scope.size, scope.data);
    site_put_pgbouncer(&text, scope);
    const bool good = path_join(path, site->dir, name) &&
                      (access(path, F_OK) == 0 || file_create(site, site->dir, name, &text));

    buffer_deinit(&text);
    return good;
}

/* Writes the settings of each Patroni instance on a host, and appends their token IDs to `ids`. */
static bool host_write_patroni(struct site *site, const struct site_host *host,
                               const char *directory, struct buffer *ids)
{
    struct reader scopes = reader_from(buffer_slice(&host->scopes));
    struct buffer text = {0};
    struct site_token token;
    struct slice scope;
    bool good = true;

    while (good && strings_next(&scopes, &scope)) {
        char name[sizeof("patroni-.yml") + SITE_NAME_BYTES_MAX];

        (void)snprintf(name, sizeof(name), "patroni-%.*s.yml", (int)scope.size, scope.data);
        good = token_issue(site, SITE_PATRONI, host->name, scope, &token);
        if (good) {
            buffer_clear(&text);
            site_put_patroni(&text, host, site->namespace, scope, &token);
            buffer_printf(ids, "%s\n", token.accessor);
            buffer_printf(&site->report, "    Patroni's settings are in %s/%s\n", directory, name);
            good = file_create(site, directory, name, &text) && pgbouncer_write(site, scope);
        }
    }
    buffer_deinit(&text);
    return good;
}

static bool host_token_issue(const struct site *site, const struct site_host *host,
                             struct site_token *out)
{
    struct reader services = reader_from(buffer_slice(&host->services));
    struct buffer names = {0};

    for (struct slice name; strings_next(&services, &name);) {
        buffer_printf(&names, "%s%.*s", names.size > 0 ? "," : "", (int)name.size, name.data);
    }
    const bool good = (!names.failed || cli_fail("Out of memory") == 0) &&
                      token_issue(site, SITE_HOST, host->name, buffer_slice(&names), out);

    buffer_deinit(&names);
    return good;
}

static bool host_write(struct site *site, const struct site_host *host, const char *hosts)
{
    struct buffer text = {0}, ids = {0};
    struct site_token token;
    char directory[PATH_MAX];

    if (!path_join(directory, hosts, host->name) || !host_token_issue(site, host, &token) ||
        !directory_create(site, directory,
                          "To give that host new tokens or more roles, name it in -replace.")) {
        return false;
    }
    site_put_host(&text, host, &token, buffer_slice(&site->files[FILE_COMMON]));
    buffer_printf(&ids, "%s\n", token.accessor);
    buffer_printf(&site->report, "==> Wrote %s\n", directory);
    bool good = file_create(site, directory, "host.hcl", &text);

    for (size_t i = 0; good && i < (host->server ? SITE_FILES : FILE_SERVER); i++) {
        good = file_create(site, directory, file_names[i], &site->files[i]);
    }
    good = good && host_write_patroni(site, host, directory, &ids) &&
           file_create(site, directory, "token-ids", &ids) && directory_sync(directory);
    buffer_deinit(&text);
    buffer_deinit(&ids);
    return good;
}

static bool hosts_write(struct site *site)
{
    char hosts[PATH_MAX];
    struct stat status;
    bool good = path_join(hosts, site->dir, "hosts") &&
                (stat(hosts, &status) == 0 || directory_create(site, hosts, ""));

    for (size_t i = 0; good && i < site->host_count; i++) {
        good = collisions_check(site, &site->hosts[i]) && host_write(site, &site->hosts[i], hosts);
    }
    buffer_append_text(&site->report, "Install the files of each directory on its host, and start "
                                      "the agent there. See docs/how-to/deploy.md.\n");
    return good && directory_sync(hosts) && directory_sync(site->dir);
}

/* --- site create --- */

/* Checks a path that is put between quotes in a configuration file, and has a suffix appended. */
static bool setting_check_path(const char *option, const char *path)
{
    const size_t size = strlen(path);
    bool good = path[0] == '/' && path[size - 1] != '/';

    for (size_t i = 0; good && i < size; i++) {
        good = (unsigned char)path[i] >= ' ' && strchr("\"\\$", path[i]) == NULL;
    }
    return good || cli_fail("-%s must be an absolute path without a final slash, and without the "
                            "characters \", \\ and $",
                            option) == 0;
}

static bool settings_check(const struct site_settings *settings)
{
    if (settings->server_count % 2 == 0 || settings->server_count > SITE_SERVERS_MAX) {
        return cli_fail("A new site needs 3, 5 or 7 servers, or 1 for a trial, but -server names "
                        "%zu",
                        settings->server_count) == 0;
    }
    return name_check("datacenter", slice_from_text(settings->datacenter), "-_", false) &&
           setting_check_path("config-dir", settings->config_dir) &&
           setting_check_path("data-dir", settings->data_dir);
}

static bool secret_write(struct site *site, const char *name, const char *secret)
{
    struct buffer line = {0};

    buffer_printf(&line, "%s\n", secret);
    const bool good = file_create(site, site->dir, name, &line);

    buffer_deinit(&line);
    return good;
}

/* Writes the configuration of the other programs, which has no secrets. */
static bool recipes_write(struct site *site, const struct site_settings *settings)
{
    struct buffer dnsmasq = {0}, prometheus = {0};

    site_put_dnsmasq(&dnsmasq);
    site_put_prometheus(&prometheus, settings);
    const bool good = file_create(site, site->dir, "dnsmasq.conf", &dnsmasq) &&
                      file_create(site, site->dir, "prometheus.yml", &prometheus);

    buffer_deinit(&dnsmasq);
    buffer_deinit(&prometheus);
    return good;
}

static bool site_write(struct site *site, const struct site_settings *settings)
{
    struct site_token operator, monitoring;
    const struct uuid drawn = random_uuid();
    char id[UUID_TEXT_BYTES + 1];
    struct errmsg err;

    uuid_format(&drawn, id);
    site_put_common(&site->files[FILE_COMMON], settings);
    site_put_server(&site->files[FILE_SERVER], settings);
    if (pki_site_ca_create(id, &site->files[FILE_CA], &site->files[FILE_CA_KEY], &err) != 0) {
        return cli_fail("Cannot create the CA: %s", err.text) == 0;
    }
    bool good = directory_create(site, site->dir,
                                 "Use `site add` to add a host to that site, or choose another "
                                 "directory with -dir.");

    for (size_t i = 0; good && i < SITE_FILES; i++) {
        good = file_create(site, site->dir, file_names[i], &site->files[i]);
    }
    buffer_printf(&site->report,
                  "==> Created %s. It holds all secrets of the site, so keep it in a safe place.\n",
                  site->dir);
    return good && recipes_write(site, settings) &&
           secret_write(site, "namespace", site->namespace) &&
           secret_write(site, "management.token", settings->management) &&
           token_issue(site, SITE_OPERATOR, "", SLICE_EMPTY, &operator) &&
           secret_write(site, "operator.token", operator.secret) &&
           token_issue(site, SITE_MONITORING, "", SLICE_EMPTY, &monitoring) &&
           secret_write(site, "monitoring.token", monitoring.secret);
}

static int site_create(const struct cli_call *call)
{
    const struct uuid drawn[] = {random_uuid(), random_uuid()};
    char management[UUID_TEXT_BYTES + 1], gossip_key[SITE_GOSSIP_KEY_BYTES];
    struct site site = {0};

    if (!site_begin(&site, call) ||
        !namespace_set(&site,
                       slice_from_text(option_or(call, "namespace", SITE_DEFAULT_NAMESPACE)))) {
        return site_end(&site, false);
    }
    site.hosts[0].alone = site.server_count == 1; /* The servers come first. */
    uuid_format(&drawn[0], management);
    uuid_format(&drawn[1], site.key);
    random_bytes(gossip_key, sizeof(gossip_key));
    const struct site_settings settings = {
        .datacenter = option_or(call, "datacenter", "dc1"),
        .config_dir = option_or(call, "config-dir", "/etc/proconsul.d"),
        .data_dir = option_or(call, "data-dir", "/var/lib/proconsul"),
        .management = management,
        .site_key = site.key,
        .gossip_key = slice_from(gossip_key, sizeof(gossip_key)),
        .hosts = site.hosts,
        .host_count = site.host_count,
        .server_count = site.server_count};

    return site_end(&site, settings_check(&settings) && site_write(&site, &settings) &&
                               hosts_write(&site));
}

/* --- site add --- */

/* Reads the files that the new hosts need. The CA's key may be kept elsewhere until a server is
 * added. */
static bool site_read(struct site *site)
{
    char path[PATH_MAX];

    for (size_t i = 0; i < (site->server_count > 0 ? SITE_FILES : FILE_CA_KEY); i++) {
        if (!path_join(path, site->dir, file_names[i])) {
            return false;
        }
        const int error = file_read(path, SITE_FILE_BYTES_MAX, &site->files[i]);

        if (error != 0) {
            return cli_fail("Cannot read %s: %s. Set -dir to the directory that `site create` "
                            "has written",
                            path, strerror(error)) == 0;
        }
    }
    return true;
}

static bool site_find_key(struct site *site)
{
    struct errmsg err = {"it must have one acl block, which sets tokens.site_key to a UUID"};
    json_t *root = hcl_parse(buffer_slice(&site->files[FILE_SERVER]), &err);
    const json_t *tokens = json_object_get(json_object_get(root, "acl"), "tokens");
    const struct slice key = json_slice(json_object_get(tokens, "site_key"));
    struct uuid parsed;
    const bool good =
        uuid_parse(key, &parsed) && slice_copy_text(key, site->key, sizeof(site->key));

    json_decref(root);
    return good ||
           cli_fail("Cannot use %s/%s: %s", site->dir, file_names[FILE_SERVER], err.text) == 0;
}

/* The directory of a site from version 0.5.0 has no file for the namespace. */
static bool namespace_read(struct site *site)
{
    struct buffer text = {0};
    char path[PATH_MAX];

    if (!path_join(path, site->dir, "namespace")) {
        return false;
    }
    const int error = file_read(path, SITE_FILE_BYTES_MAX, &text);

    if (error == ENOENT) {
        buffer_append_text(&text, SITE_DEFAULT_NAMESPACE);
    }
    const bool good = (error == 0 || error == ENOENT ||
                       cli_fail("Cannot read %s: %s", path, strerror(error)) == 0) &&
                      namespace_set(site, buffer_slice(&text));

    buffer_deinit(&text);
    return good;
}

/* Adds the services in the host.hcl at `path` to `host`, and the address if `host` has none. */
static bool host_read_settings(struct site_host *host, const char *path)
{
    struct buffer text = {0};
    struct errmsg err;
    const int error = file_read(path, SITE_FILE_BYTES_MAX, &text);
    json_t *root = error == 0 ? hcl_parse(buffer_slice(&text), &err) : NULL;
    const json_t *tokens = json_object_get(json_object_get(root, "acl"), "tokens");
    const struct slice address = json_get_slice(root, "bind_addr");
    char services[256], *rest = services;
    bool good = root != NULL ||
                cli_fail("Cannot read %s: %s", path, error != 0 ? strerror(error) : err.text) == 0;

    if (host->address[0] == '\0' && !slice_starts_with(address, SLICE_LITERAL("{{"))) {
        (void)slice_copy_text(address, host->address, sizeof(host->address));
    }
    host->alone = json_integer_value(json_object_get(root, "bootstrap_expect")) == 1;
    if (sscanf(json_get_text(tokens, "agent"), "site:host:%*[^:]:%255[^:]", services) == 1) {
        while (good && rest != NULL) {
            good = list_add(&host->services, slice_from_text(strsep(&rest, ",")));
        }
    }
    json_decref(root);
    buffer_deinit(&text);
    return good;
}

/* Adds the roles that a host's directory in `hosts` records to `host`. */
static bool host_read(struct site_host *host, const char *hosts)
{
    char directory[PATH_MAX], path[PATH_MAX];

    if (!path_join(directory, hosts, host->name) || !path_join(path, directory, "host.hcl")) {
        return false;
    }
    DIR *files = opendir(directory);
    bool good = true;

    if (files == NULL) {
        return (errno == ENOTDIR && !host->replace) ||
               cli_fail("Cannot read %s: %s", directory, strerror(errno)) == 0;
    }
    for (const struct dirent *file; good && (file = readdir(files)) != NULL;) {
        struct slice name = slice_from_text(file->d_name);

        host->server |= strcmp(file->d_name, file_names[FILE_SERVER]) == 0;
        if (slice_take_prefix(&name, SLICE_LITERAL("patroni-")) &&
            slice_take_suffix(&name, SLICE_LITERAL(".yml"))) {
            good = name_check("scope", name, "-_.", true) && list_add(&host->scopes, name);
        }
    }
    (void)closedir(files);
    return good && host_read_settings(host, path);
}

/* Takes over the roles of a host from -replace, and moves its old directory away. */
static bool host_replace(struct site *site, struct site_host *host, const char *hosts)
{
    char replaced[PATH_MAX];

    if (!host_read(host, hosts) || !path_join(replaced, site->dir, "replaced")) {
        return false;
    }
    site->server_count += host->server;
    (void)mkdir(replaced, 0700); /* If it is still missing, the move fails. */
    host->moved = host_move(site, host->name, "hosts", "replaced");
    if (!host->moved) {
        return cli_fail("Cannot move the old files to %s/%s: %s. If that directory exists, run "
                        "`site revoke` for the host first",
                        replaced, host->name, strerror(errno)) == 0;
    }
    buffer_printf(&site->report,
                  "==> Moved the old files to %s/%s. Their tokens work until `site revoke`.\n",
                  replaced, host->name);
    return directory_sync(replaced);
}

/* Compares the hosts of this command with those that the site already has. */
static bool hosts_read(struct site *site)
{
    char hosts[PATH_MAX];
    bool good = path_join(hosts, site->dir, "hosts");

    for (size_t i = 0; good && i < site->host_count; i++) {
        good = !site->hosts[i].replace || host_replace(site, &site->hosts[i], hosts);
    }
    DIR *entries = opendir(hosts);

    if (entries == NULL) {
        return good &&
               (errno == ENOENT || cli_fail("Cannot read %s: %s", hosts, strerror(errno)) == 0);
    }
    for (const struct dirent *entry; good && (entry = readdir(entries)) != NULL;) {
        struct site_host other = {0};

        if (entry->d_name[0] != '.' &&
            slice_copy_text(slice_from_text(entry->d_name), other.name, sizeof(other.name))) {
            good = host_read(&other, hosts) && collisions_check(site, &other);
        }
        host_deinit(&other);
    }
    (void)closedir(entries);
    return good;
}

/* Recognizes a server whose directory has been moved away by its address in retry_join. With the
 * files of a client agent, that host could not start. */
static bool clients_check(const struct site *site)
{
    for (size_t i = 0; i < site->host_count; i++) {
        const struct site_host *host = &site->hosts[i];

        if (!host->server &&
            site_lists_address(buffer_slice(&site->files[FILE_COMMON]), host->address)) {
            return cli_fail("%s/site.hcl lists %s as a server. Name %s in -server too, or remove "
                            "the address from retry_join",
                            site->dir, host->address, host->name) == 0;
        }
    }
    return true;
}

static int site_add(const struct cli_call *call)
{
    struct site site = {0};

    return site_end(&site, site_begin(&site, call) && hosts_read(&site) && site_read(&site) &&
                               site_find_key(&site) && namespace_read(&site) &&
                               clients_check(&site) && hosts_write(&site));
}

/* --- site reissue --- */

/* Revokes the token in the file at `path`. */
static bool token_file_revoke(const struct cli_call *call, const char *path)
{
    struct buffer text = {0};
    char id[UUID_TEXT_BYTES + 1] = "";
    const int error = file_read(path, SITE_FILE_BYTES_MAX, &text);
    const char *end = text.size == 0 ? NULL : memrchr(text.data, ':', text.size);

    /* The accessor ID precedes the signature. */
    if (end != NULL && end - text.data >= UUID_TEXT_BYTES) {
        memcpy(id, end - UUID_TEXT_BYTES, UUID_TEXT_BYTES);
    }
    buffer_deinit(&text);
    if (error == ENOENT) {
        (void)printf("==> %s does not exist, so no token is revoked.\n", path);
        return true;
    }
    if (!site_token_id_is_reserved(slice_from_text(id))) {
        return cli_fail("Cannot read a site token from %s. Repair or delete that file", path) == 0;
    }
    id[UUID_TEXT_BYTES] = '\n';
    return site_revoke_ids(call, slice_from(id, sizeof(id)), true) == 0;
}

static int site_reissue(const struct cli_call *call)
{
    const bool monitors = call->argc == 1 && strcmp(call->argv[0], "monitoring") == 0;
    const char *name = monitors ? "monitoring.token" : "operator.token";
    struct site site = {.dir = option_or(call, "dir", "site")};
    struct site_token token;
    char path[PATH_MAX];

    if (!monitors && (call->argc == 0 || strcmp(call->argv[0], "operator") != 0)) {
        return cli_misuse(call, "Name the token: operator or monitoring");
    }
    buffer_printf(&site.report, "==> Wrote %s/%s\n", site.dir, name);
    return site_end(&site, site_read(&site) && site_find_key(&site) && namespace_read(&site) &&
                               token_issue(&site, monitors ? SITE_MONITORING : SITE_OPERATOR, "",
                                           SLICE_EMPTY, &token) &&
                               path_join(path, site.dir, name) && token_file_revoke(call, path) &&
                               secret_write(&site, name, token.secret));
}

/* clang-format off */
#define HOST_OPTIONS \
    {"dir", CLI_TEXT, "path", "Directory of the site. Default: site."}, \
    {"server", CLI_TEXT, "name=ip,...", "Servers."}, \
    {"database", CLI_TEXT, "name[=ip],...", "Hosts that run Patroni. A server can also be one."}, \
    {"scope", CLI_TEXT, "name,...", "Patroni clusters that each database host of this command belongs to."}, \
    {"app", CLI_TEXT, "name[=ip],...", "Application hosts, which only look up names."}, \
    {"service", CLI_TEXT, "name,...", "Services that the database hosts of this command, or else its application hosts, may define in files."}
/* clang-format on */

static const struct cli_option add_options[] = {
    HOST_OPTIONS,
    {"replace", CLI_TEXT, "name[=ip],...",
     "Existing hosts that get new files and tokens. They keep their roles."},
    {0}};
static const struct cli_option create_options[] = {
    HOST_OPTIONS,
    {"datacenter", CLI_TEXT, "name", "Name of the datacenter. Default: dc1."},
    {"namespace", CLI_TEXT, "path", "Patroni's namespace. Default: /service/."},
    {"config-dir", CLI_TEXT, "path",
     "Where the files will be installed on the hosts. Default: /etc/proconsul.d."},
    {"data-dir", CLI_TEXT, "path", "Data directory on the hosts. Default: /var/lib/proconsul."},
    {0}};

static const struct cli_option revoke_options[] = {
    {"dir", CLI_TEXT, "path", "Directory of the site. Default: site."},
    {"force", CLI_SWITCH, NULL, "Revoke even if that demotes a Patroni primary."},
    {"offline", CLI_SWITCH, NULL,
     "Change only the site directory, and do not check for primaries."},
    {0}};

const struct cli_command cli_site_commands[] = {
    {.name = "add",
     .synopsis = "Writes the files for more hosts of a site",
     .arguments = "[options]",
     .about = "For a database host, the command also writes the settings for Patroni. The\n"
              "tokens work at once, and nothing changes on the other hosts.",
     .examples = "site add -database db3=10.0.0.13 -scope main",
     .options = add_options,
     .local = true,
     .run = site_add},
    {.name = "create",
     .synopsis = "Writes the files for a new site with TLS, ACLs and backups",
     .arguments = "[options]",
     .about = "The command writes one directory for each host. Install its files on that host,\n"
              "and start the agent. Existing files are never overwritten.",
     .examples = "site create -server s1=10.0.0.1,s2=10.0.0.2,s3=10.0.0.3",
     .options = create_options,
     .local = true,
     .run = site_create},
    {.name = "reissue",
     .synopsis = "Replaces the operator's or the monitoring token",
     .arguments = "[options] operator|monitoring",
     .about = "The command revokes the old token, and needs the management token for that.",
     .examples = "site reissue -token-file site/management.token operator",
     .options = revoke_options,
     .arguments_max = 1,
     .run = site_reissue},
    {.name = "remove",
     .synopsis = "Removes a host from a site permanently",
     .arguments = "[options] NAME",
     .about = "The command revokes the host's tokens, removes it from the catalog, and deletes\n"
              "its directory. It needs the management token.",
     .examples = "site remove -token-file site/management.token db3",
     .options = revoke_options,
     .arguments_max = 1,
     .run = site_remove},
    {.name = "revoke",
     .synopsis = "Revokes a token or a site key permanently",
     .arguments = "[options] NAME|ACCESSOR_ID",
     .about = "With the name of a host, the command revokes the old tokens in replaced/NAME,\n"
              "and deletes that directory. It needs the management token.",
     .examples = "site revoke -token-file site/management.token db3",
     .options = revoke_options,
     .arguments_max = 1,
     .run = site_revoke},
    {0},
};
