/* The `site` commands. They write the configuration of a secured site, and contact no agent.
 *
 * A command writes only into directories that it has created, so it cannot overwrite a file. If it
 * fails, it removes everything that it has written. */

#include "server/cli/cli_site.h"

#include <arpa/inet.h>
#include <errno.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "server/base/file.h"
#include "server/base/json.h"
#include "server/base/random.h"
#include "server/cli/cli.h"
#include "server/config/hcl.h"
#include "server/pki/pki.h"

#define LOWER_AND_DIGITS "abcdefghijklmnopqrstuvwxyz0123456789"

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
    struct buffer scopes;   /* packed strings */
    struct buffer services; /* separated by commas */
    struct buffer files[SITE_FILES];
    char key[UUID_TEXT_BYTES + 1];
    struct buffer created; /* the paths that this command has created, each followed by a NUL */
    struct buffer report;  /* printed on success */
};

/* --- options --- */

/* Checks that a name begins with a letter or digit, and otherwise has only these and `more`. */
static bool name_check(const char *what, struct slice name, const char *more)
{
    bool good = name.size > 0 && name.size <= SITE_NAME_BYTES_MAX;

    for (size_t i = 0; good && i < name.size; i++) {
        good = strchr(LOWER_AND_DIGITS, name.data[i]) != NULL ||
               (i > 0 && strchr(more, name.data[i]) != NULL);
    }
    return good || cli_fail("Invalid %s \"%.*s\": use 1 to %d lower-case letters, digits or the "
                            "characters \"%s\", and begin with a letter or digit",
                            what, (int)name.size, name.data, SITE_NAME_BYTES_MAX, more) == 0;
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

    if (!name_check("host name", name, "-.")) {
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

static bool take_scope(struct site *site, struct slice text)
{
    if (!strings_contain(strings_from_packed(buffer_slice(&site->scopes), 0), text)) {
        strings_pack_add(&site->scopes, text);
    }
    return name_check("scope", text, "-_.");
}

static bool take_service(struct site *site, struct slice text)
{
    buffer_append_text(&site->services, site->services.size > 0 ? "," : "");
    buffer_append_slice(&site->services, text);
    return name_check("service name", text, "-_.");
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
        for (size_t other = 0; host->address[0] != '\0' && other < i; other++) {
            if (strcmp(host->address, site->hosts[other].address) == 0) {
                return cli_fail("%s and %s have the same address, %s", site->hosts[other].name,
                                host->name, host->address) == 0;
            }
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
           option_visit(site, call, "scope", take_scope) &&
           option_visit(site, call, "service", take_service) &&
           (!(site->scopes.failed || site->services.failed) || cli_fail("Out of memory") == 0) &&
           hosts_check(site);
}

/* Prints the report, or removes what a failed command has created. Returns the exit status. */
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

/* --- hosts --- */

static bool token_issue(const struct site *site, enum site_role role, const char *node,
                        struct slice names, struct site_token *out)
{
    const struct site_grant grant = {.role = role, .node = slice_from_text(node), .names = names};
    uint8_t nonce[SITE_TOKEN_NONCE_BYTES];

    random_bytes(nonce, sizeof(nonce));
    return site_token_sign(slice_from_text(site->key), &grant, nonce, out) ||
           cli_fail("The names of %s and its services do not fit in a token. Leave out some "
                    "services, and give those a token in their definitions",
                    node) == 0;
}

/* Writes the settings of each Patroni instance on a host, and appends their token IDs to `ids`. */
static bool host_write_patroni(struct site *site, const struct site_host *host,
                               const char *directory, struct buffer *ids)
{
    struct reader scopes = reader_from(buffer_slice(&site->scopes));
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
            site_put_patroni(&text, host, scope, &token);
            buffer_printf(ids, "%s\n", token.accessor);
            buffer_printf(&site->report, "\n%.*s\n", (int)text.size, buffer_slice(&text).data);
            good = file_create(site, directory, name, &text);
        }
    }
    buffer_deinit(&text);
    return good;
}

static bool host_write(struct site *site, const struct site_host *host, const char *hosts,
                       bool alone)
{
    const bool registers = host->database || host->application;
    struct buffer text = {0}, ids = {0};
    struct site_token token;
    char directory[PATH_MAX];

    if (!path_join(directory, hosts, host->name) ||
        !token_issue(site, SITE_HOST, host->name,
                     registers ? buffer_slice(&site->services) : SLICE_EMPTY, &token) ||
        !directory_create(site, directory,
                          "To give this host new tokens, move that directory away first.")) {
        return false;
    }
    site_put_host(&text, host, &token, buffer_slice(&site->files[FILE_COMMON]),
                  alone && host->server);
    buffer_printf(&ids, "%s\n", token.accessor);
    buffer_printf(&site->report, "==> Wrote %s\n", directory);
    bool good = file_create(site, directory, "host.hcl", &text);

    for (size_t i = 0; good && i < (host->server ? SITE_FILES : FILE_SERVER); i++) {
        good = file_create(site, directory, file_names[i], &site->files[i]);
    }
    good = good && (!host->database || host_write_patroni(site, host, directory, &ids)) &&
           file_create(site, directory, "token-ids", &ids) && directory_sync(directory);
    buffer_deinit(&text);
    buffer_deinit(&ids);
    return good;
}

static bool hosts_write(struct site *site, bool creates)
{
    char hosts[PATH_MAX];
    struct stat status;
    bool good = path_join(hosts, site->dir, "hosts") &&
                (stat(hosts, &status) == 0 || directory_create(site, hosts, ""));

    for (size_t i = 0; good && i < site->host_count; i++) {
        good = host_write(site, &site->hosts[i], hosts, creates && site->server_count == 1);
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
    return name_check("datacenter", slice_from_text(settings->datacenter), "-_") &&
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
    return good && secret_write(site, "management.token", settings->management) &&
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

    if (!site_begin(&site, call)) {
        return site_end(&site, false);
    }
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
                               hosts_write(&site, true));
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

static int site_add(const struct cli_call *call)
{
    struct site site = {0};

    return site_end(&site, site_begin(&site, call) && site_read(&site) && site_find_key(&site) &&
                               hosts_write(&site, false));
}

/* clang-format off */
#define HOST_OPTIONS \
    {"dir", CLI_TEXT, "path", "Directory of the site. Default: site."}, \
    {"server", CLI_TEXT, "name=ip,...", "Servers."}, \
    {"database", CLI_TEXT, "name[=ip],...", "Hosts that run Patroni. A server can also be one."}, \
    {"scope", CLI_TEXT, "name,...", "Patroni clusters that each database host of this command belongs to."}, \
    {"app", CLI_TEXT, "name[=ip],...", "Application hosts, which only look up names."}, \
    {"service", CLI_TEXT, "name,...", "Services that the database and application hosts of this command may define in files."}
/* clang-format on */

static const struct cli_option add_options[] = {HOST_OPTIONS, {0}};
static const struct cli_option create_options[] = {
    HOST_OPTIONS,
    {"datacenter", CLI_TEXT, "name", "Name of the datacenter. Default: dc1."},
    {"config-dir", CLI_TEXT, "path",
     "Where the files will be installed on the hosts. Default: /etc/proconsul.d."},
    {"data-dir", CLI_TEXT, "path", "Data directory on the hosts. Default: /var/lib/proconsul."},
    {0}};

const struct cli_command cli_site_commands[] = {
    {.name = "add",
     .synopsis = "Writes the files for more hosts of a site",
     .arguments = "[options]",
     .about = "For a database host, the command also prints the settings for Patroni. The\n"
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
    {0},
};
