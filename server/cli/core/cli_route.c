/* Derives a request's address, TLS settings and token from the options, the environment and the
 * user's files. */

#include "server/cli/core/cli_route.h"

#include <arpa/inet.h>
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "server/base/file.h"
#include "server/base/hcl.h"
#include "server/base/json.h"
#include "server/base/rune.h"
#include "server/base/text.h"
#include "server/net/address.h"
#include "server/state/tables/site_token.h"

const struct cli_option cli_client_options[] = {
    {"http-addr", CLI_TEXT, "address",
     "Address of the agent (CONSUL_HTTP_ADDR). Use https:// or CONSUL_HTTP_SSL=true for TLS, or "
     "unix://PATH for a Unix socket. A URL may have a path. Of several addresses with commas "
     "between them, the first that accepts a connection is used. Default: 127.0.0.1:8500."},
    {"grant", CLI_TEXT, "path",
     "File from `site grant`, with the servers' addresses, the CA and a token (PROCONSUL_GRANT). "
     "Default: ~/.config/proconsul/grant.hcl, unless an address or a token is given."},
    {"token", CLI_TEXT, "value", "ACL token to send (CONSUL_HTTP_TOKEN)."},
    {"token-file", CLI_TEXT, "path", "File that contains the ACL token (CONSUL_HTTP_TOKEN_FILE)."},
    {"datacenter", CLI_TEXT, "name", "Datacenter to query. Default: the agent's datacenter."},
    {"namespace", CLI_TEXT, "name", "Accepts only \"default\". Proconsul has no namespaces."},
    {"partition", CLI_TEXT, "name", "Accepts only \"default\". Proconsul has no partitions."},
    {"stale", CLI_SWITCH, NULL,
     "Allows any server to respond, even without a leader. The data may be out of date."},
    {"ca-file", CLI_TEXT, "path", "PEM file of trusted CA certificates (CONSUL_CACERT)."},
    {"ca-path", CLI_TEXT, "path",
     "Directory of trusted CA certificates (CONSUL_CAPATH). Without -ca-file or -ca-path, the "
     "system's CAs are trusted."},
    {"client-cert", CLI_TEXT, "path", "Client certificate to present (CONSUL_CLIENT_CERT)."},
    {"client-key", CLI_TEXT, "path", "Private key of the client certificate (CONSUL_CLIENT_KEY)."},
    {"tls-server-name", CLI_TEXT, "name",
     "Name to expect in the agent's certificate (CONSUL_TLS_SERVER_NAME)."},
    {0},
};

enum { HOST_FILE_BYTES_MAX = 1024 * 1024 };

/* Returns the value of the command-line flag or, if the flag is not given, of the environment
 * variable, without the blanks around it. Either name may be NULL. */
static struct slice client_setting(const struct cli_call *call, const char *flag,
                                   const char *variable)
{
    const char *value = flag == NULL ? NULL : cli_option_text(call, flag);

    value = value == NULL && variable != NULL ? getenv(variable) : value;
    return value == NULL ? SLICE_EMPTY : text_trim(slice_from_text(value));
}

/* Copies a result of client_setting to `out`. Returns `out`, or NULL if the setting is empty. */
static const char *client_path(struct slice setting, char out[PATH_MAX + 1])
{
    /* A path that is cut here is still too long to be opened. */
    (void)snprintf(out, PATH_MAX + 1, "%.*s", (int)setting.size, setting.data);
    return setting.size > 0 ? out : NULL;
}

bool cli_take_word(struct slice *text, struct errmsg *err)
{
    if (text_read(text, err) != TEXT_OK) {
        return false;
    }
    const struct slice word = text_trim(*text);

    for (size_t at = 0; at < word.size;) {
        const size_t offset = (size_t)(word.data - text->data) + at;
        const uint32_t rune = rune_next(word, &at);

        if (rune == '\r' || rune == '\n') {
            return text_fail(*text, offset, "found a second line, which cannot be sent", err);
        }
        /* U+2000 to U+206F are Unicode's blanks, dashes and quotes. */
        if (rune < ' ' || (rune >= 0x7f && rune <= 0xa0) || (rune >= 0x2000 && rune <= 0x206f) ||
            rune == 0xfeff) {
            return text_fail(*text, offset, "a control or special character cannot be sent", err);
        }
    }
    *text = word;
    return true;
}

/* Sets `*value` if the environment variable is set. Consul takes an unclear value for false, which
 * turns TLS or its verification off, so it is refused here. An agent's watches ignore it. */
static bool client_switch(const struct cli_call *call, const char *variable, bool *value,
                          struct errmsg *err)
{
    const struct slice text = client_setting(call, NULL, variable);

    return call->own_agent || text.size == 0 || slice_parse_bool(text, value) ||
           errmsg_fail(err, "%s is %.*s, but must be true or false, without quotes", variable,
                       (int)text.size, text.data);
}

static int client_certificate(const struct cli_call *call, struct cli_endpoint *out,
                              struct errmsg *err)
{
    const char *certificate = client_path(client_setting(call, "client-cert", "CONSUL_CLIENT_CERT"),
                                          out->certificate_file);
    const char *key =
        client_path(client_setting(call, "client-key", "CONSUL_CLIENT_KEY"), out->key_file);

    if ((certificate == NULL) != (key == NULL)) {
        return errmsg_set(err, -1, "both client cert and client key must be provided");
    }
    return 0;
}

static int client_secure(const struct cli_call *call, bool secure, struct cli_endpoint *out,
                         struct errmsg *err)
{
    /* The environment must not add CAs to those that an option names. */
    const bool named =
        cli_option_text(call, "ca-file") != NULL || cli_option_text(call, "ca-path") != NULL;
    const struct slice name = client_setting(call, "tls-server-name", "CONSUL_TLS_SERVER_NAME");
    bool verify = !call->own_agent;

    if (!client_switch(call, "CONSUL_HTTP_SSL_VERIFY", &verify, err)) {
        return -1;
    }
    if (!slice_copy_text(name.size > 0 ? name : slice_from_text(out->host), out->server_name,
                         sizeof(out->server_name))) {
        return errmsg_set(err, -1, "the TLS server name is too long");
    }
    out->secure = secure;
    out->skip_verify = !verify;
    (void)client_path(client_setting(call, "ca-file", named ? NULL : "CONSUL_CACERT"),
                      out->ca_file);
    (void)client_path(client_setting(call, "ca-path", named ? NULL : "CONSUL_CAPATH"),
                      out->ca_directory);
    return client_certificate(call, out, err);
}

/* Parses "host", "host:port", "[v6]" or "[v6]:port" into `out->host` and `out->port`. */
static int client_split(const char *address, const char *default_port, struct cli_endpoint *out,
                        struct errmsg *err)
{
    struct slice host, port;

    if (!address_split(slice_from_text(address), &host, &port)) {
        /* address_split rejects some addresses, such as an IPv6 address without brackets. For
         * those, treat the text after the last colon, if any, as the port. A malformed host fails
         * later, in the name lookup. */
        const char *colon = strrchr(address, ':');

        host = slice_from(address, colon != NULL ? (size_t)(colon - address) : strlen(address));
        port = colon != NULL ? slice_from_text(colon + 1) : SLICE_EMPTY;
    }
    /* As in Go, an address without a host, such as ":8500", means localhost. */
    if (!slice_copy_text(host.size > 0 ? host : SLICE_LITERAL("localhost"), out->host,
                         sizeof(out->host))) {
        return errmsg_set(err, -1, "the address is too long: %.100s", address);
    }
    (void)snprintf(out->port, sizeof(out->port), "%s", port.size > 0 ? port.data : default_port);
    return 0;
}

/* Rejects an option of Consul Enterprise unless it selects the default. */
static int client_check_default(const struct cli_call *call, const char *flag, struct errmsg *err)
{
    const char *value = cli_option_text(call, flag);

    return value == NULL || strcmp(value, "default") == 0
               ? 0
               : errmsg_set(err, -1, "-%s=%.100s: %ss are a feature of Consul Enterprise", flag,
                            value, flag);
}

/* Stores an address from which its scheme was removed. If it had one, it is a URL, and can have the
 * path below which a reverse proxy serves the API. */
static int client_locate(struct slice address, bool url, bool secure, struct cli_endpoint *out,
                         struct errmsg *err)
{
    const struct slice authority = url && !out->local ? slice_before(address, '/') : address;
    struct slice prefix = slice_from(address.data + authority.size, address.size - authority.size);

    while (slice_take_suffix(&prefix, SLICE_LITERAL("/"))) {
    }
    if (!slice_copy_text(authority, out->text, sizeof(out->text)) ||
        !slice_copy_text(prefix, out->prefix, sizeof(out->prefix))) {
        return errmsg_set(err, -1, "the address is too long: %.100s", address.data);
    }
    return out->local ? 0 : client_split(out->text, secure ? "443" : "80", out, err);
}

static const char *client_scheme_end(struct slice address)
{
    return memmem(address.data, address.size, "://", strlen("://"));
}

/* Removes the first address from a list. A path may contain commas, so only an address with a
 * scheme can follow one. */
static struct slice client_take_address(struct slice *rest)
{
    struct slice first = slice_take_field(rest, ',');
    const char *scheme_end = client_scheme_end(first);
    const bool has_path =
        slice_starts_with(first, SLICE_LITERAL("unix://")) ||
        (scheme_end != NULL &&
         memchr(scheme_end + 3, '/', (size_t)(first.data + first.size - scheme_end - 3)) != NULL);

    while (has_path && rest->size > 0 && client_scheme_end(slice_before(*rest, ',')) == NULL) {
        first.size += 1 + slice_take_field(rest, ',').size;
    }
    return text_trim(first);
}

static int client_find_agent(const struct cli_call *call, size_t position, struct cli_endpoint *out,
                             struct errmsg *err)
{
    struct slice rest = client_setting(call, "http-addr", "CONSUL_HTTP_ADDR");
    struct slice address = SLICE_EMPTY;
    struct errmsg reason;
    bool secure = false;

    if (!client_switch(call, "CONSUL_HTTP_SSL", &secure, err)) {
        return -1;
    }
    rest = rest.size == 0 ? SLICE_LITERAL("127.0.0.1:8500") : rest;
    while (rest.size > 0) {
        const struct slice next = client_take_address(&rest);

        if (next.size == 0) {
            return errmsg_set(err, -1, "the list of addresses has an empty item");
        }
        /* The failure of one server must not make the command send its token without TLS. */
        if (out->address_count++ <= position) {
            secure = secure || slice_starts_with(next, SLICE_LITERAL("https://"));
            address = next;
        }
    }
    const char *scheme_end = client_scheme_end(address);

    if (scheme_end != NULL) {
        const struct slice scheme = slice_from(address.data, (size_t)(scheme_end - address.data));

        /* An agent passes "https+unix" to its watches if its socket requires TLS. */
        out->local = slice_equal(scheme, SLICE_LITERAL("unix")) ||
                     (call->own_agent && slice_equal(scheme, SLICE_LITERAL("https+unix")));
        /* An "http://" prefix does not override CONSUL_HTTP_SSL=true. */
        secure = secure || slice_starts_with(scheme, SLICE_LITERAL("https"));
        if (!out->local && !slice_equal(scheme, SLICE_LITERAL("https")) &&
            !slice_equal(scheme, SLICE_LITERAL("http"))) {
            return errmsg_set(err, -1, "Unknown protocol scheme: %.*s", (int)scheme.size,
                              scheme.data);
        }
        (void)slice_take_prefix(&address, slice_from(scheme.data, scheme.size + strlen("://")));
    }
    if (!out->local && !cli_take_word(&address, &reason)) {
        return errmsg_set(err, -1, "the agent's address:%s", reason.text);
    }
    if (client_locate(address, scheme_end != NULL, secure, out, err) != 0) {
        return -1;
    }
    return client_secure(call, secure, out, err);
}

/* Without server->ca_file, the caller provides the CAs. */
static int client_find_server(const struct cli_call *call, const struct cli_server *server,
                              struct cli_endpoint *out, struct errmsg *err)
{
    assert(server->name != NULL);
    if (client_split(server->address, "443", out, err) != 0) {
        return -1;
    }
    (void)snprintf(out->text, sizeof(out->text), "%s", server->address);
    if (!slice_copy_text(slice_from_text(server->name), out->server_name,
                         sizeof(out->server_name))) {
        return errmsg_set(err, -1, "the TLS server name is too long");
    }
    out->secure = out->own_authorities = true;
    if (server->ca_file != NULL) {
        (void)client_path(slice_from_text(server->ca_file), out->ca_file);
    }
    return client_certificate(call, out, err);
}

/* --- grants --- */

/* Returns true if the command's name begins with one of `names`, which end with NULL. */
static bool client_command_in(const struct cli_call *call, const char *const *names)
{
    while (*names != NULL &&
           !slice_starts_with(slice_from_text(call->name), slice_from_text(*names))) {
        names++;
    }
    return *names != NULL;
}

/* Such a command must not go to whichever agent happens to accept the connection. */
static bool client_changes_agent(const struct cli_call *call)
{
    return client_command_in(call, (const char *const[]){"acl set-agent-token", "join", "leave",
                                                         "maint", "reload", "services", NULL});
}

static bool client_names_token(const struct cli_call *call)
{
    return cli_option_text(call, "token") != NULL || cli_option_text(call, "token-file") != NULL;
}

/* Sets `*grant` to the grant that applies, or to NULL. A grant's token is used only together with
 * its addresses and its CA, so no other setting can send it elsewhere. */
static int client_grant(const struct cli_call *call, const struct cli_grant **grant,
                        struct errmsg *err)
{
    const bool has_address = cli_option_text(call, "http-addr") != NULL;
    const bool inherits_address = client_setting(call, NULL, "CONSUL_HTTP_ADDR").size > 0;
    const bool has_token = client_names_token(call) ||
                           client_setting(call, NULL, "CONSUL_HTTP_TOKEN").size > 0 ||
                           client_setting(call, NULL, "CONSUL_HTTP_TOKEN_FILE").size > 0;
    char path[PATH_MAX + 1];

    *grant = NULL;
    if (cli_option_text(call, "grant") != NULL) {
        if (has_address) {
            return errmsg_set(err, -1, "-grant and -http-addr exclude each other");
        }
    } else if (has_address || call->own_agent ||
               client_command_in(call, (const char *const[]){"migrate", "site", NULL})) {
        return 0; /* Those two commands need the management token. */
    } else if (inherits_address && client_setting(call, NULL, "PROCONSUL_GRANT").size > 0) {
        return errmsg_set(err, -1, "both PROCONSUL_GRANT and CONSUL_HTTP_ADDR are set. Unset one");
    }
    if (client_path(client_setting(call, "grant", "PROCONSUL_GRANT"), path) == NULL &&
        (inherits_address || has_token || client_changes_agent(call) || !cli_grant_find(path))) {
        return 0;
    }
    *grant = cli_grant_load(path, err);
    return *grant != NULL ? 0 : -1;
}

int cli_route_address(const struct cli_call *call, size_t position, struct cli_endpoint *out,
                      struct errmsg *err)
{
    const struct cli_grant *grant;
    int rc;

    memset(out, 0, sizeof(*out));
    if (client_check_default(call, "namespace", err) != 0 ||
        client_check_default(call, "partition", err) != 0 || client_grant(call, &grant, err) != 0) {
        return -1;
    }
    if (grant == NULL) {
        rc = client_find_agent(call, position, out, err);
    } else {
        const char *name = cli_option_text(call, "tls-server-name");
        const struct cli_server server = {
            .address = json_string_value(json_array_get(grant->addresses, position)),
            .name = name != NULL ? name : grant->server_name};

        out->grant = grant;
        out->address_count = json_array_size(grant->addresses);
        rc = client_find_server(call, &server, out, err);
    }
    if (rc == 0 && (grant != NULL || out->address_count > 1) && client_changes_agent(call)) {
        return errmsg_set(
            err, -1,
            "`%s` applies to one agent. Name it with -http-addr, in place of a grant or a list",
            call->name);
    }
    return rc;
}

/* --- tokens --- */

/* Copies the token in `text` to `out`. `source` names the text in a message. */
static int client_copy_token(struct slice text, const char *source, char *out, struct errmsg *err)
{
    struct errmsg reason;

    if (!cli_take_word(&text, &reason)) {
        return errmsg_set(err, -1, "Error loading token: %.200s:%s", source, reason.text);
    }
    if (!slice_copy_text(text, out, CLI_TOKEN_BYTES_MAX)) {
        return errmsg_set(err, -1, "Error loading token: %.200s is too long for a token", source);
    }
    return 0;
}

static int client_read_token(const char *path, char *out, struct errmsg *err)
{
    /* A command can send several requests, but a pipe gives its token only once. A file is read
     * each time, because its token may be replaced while a watch runs. */
    static struct buffer text;
    static bool piped;
    static int error;

    if (!piped) {
        const int fd = open(path, O_RDONLY | O_CLOEXEC);

        buffer_clear(&text);
        error = fd < 0 ? errno : file_read_fd(fd, HOST_FILE_BYTES_MAX, &text);
        if (fd >= 0) {
            piped = lseek(fd, 0, SEEK_CUR) < 0;
            (void)close(fd); /* The file was only read, so no data can be lost. */
        }
    }
    if (error != 0) {
        errno = error;
        return errmsg_set_errno(err, -1, "Error loading token file: open %.200s", path);
    }
    if (client_copy_token(buffer_slice(&text), path, out, err) != 0) {
        return -1;
    }
    /* The command would go on with another token, or with none. */
    return out[0] != 0 ? 0 : errmsg_set(err, -1, "Error loading token file: %.200s is empty", path);
}

/* Copies the ACL token to `out`, or an empty string if there is none. As in Consul 1.15, the order
 * is -token-file, -token, CONSUL_HTTP_TOKEN_FILE and CONSUL_HTTP_TOKEN. A grant precedes the last
 * two. */
static int client_token(const struct cli_call *call, char *out, struct errmsg *err)
{
    const struct cli_grant *grant;

    if (client_grant(call, &grant, err) != 0) {
        return -1;
    }
    if (grant != NULL && !client_names_token(call)) {
        return client_copy_token(slice_from_text(grant->token), "the grant's token", out, err);
    }
    const bool given = cli_option_text(call, "token") != NULL;
    const struct slice file =
        client_setting(call, "token-file", given ? NULL : "CONSUL_HTTP_TOKEN_FILE");
    char path[PATH_MAX + 1];

    if (client_path(file, path) != NULL) {
        return client_read_token(path, out, err);
    }
    return client_copy_token(client_setting(call, "token", "CONSUL_HTTP_TOKEN"),
                             given ? "-token" : "CONSUL_HTTP_TOKEN", out, err);
}

/* Returns true if the request goes to the local agent and stays in its datacenter. Another port on
 * the loopback interface could be a tunnel, or belong to any user. */
static bool client_stays_local(const struct cli_call *call, const struct cli_endpoint *endpoint)
{
    uint8_t ip[4];

    return cli_option_text(call, "datacenter") == NULL && strcmp(endpoint->port, "8500") == 0 &&
           endpoint->prefix[0] == 0 &&
           (strcmp(endpoint->host, "localhost") == 0 ||
            (inet_pton(AF_INET, endpoint->host, ip) == 1 && ip[0] == IN_LOOPBACKNET));
}

/* Returns true if the host's token permits the request. Any other request goes without it, because
 * the agent's default token may permit more. An agent's watches always use that default. */
static bool client_suits_host(const struct cli_call *call, const struct cli_request *request)
{
    static const char *const reads[] = {
        "/v1/agent/checks",    "/v1/agent/members",    "/v1/agent/services",
        "/v1/catalog/",        "/v1/coordinate/",      "/v1/health/",
        "/v1/operator/doctor", "/v1/operator/journal", "/v1/operator/status",
    };

    if (request->tokenless || call->own_agent) {
        return false;
    }
    for (size_t i = 0; i < ARRAY_COUNT(reads); i++) {
        if (strcmp(request->method, "GET") == 0 &&
            slice_starts_with(slice_from_text(request->path), slice_from_text(reads[i]))) {
            return true;
        }
    }
    return call->command->everyday || strcmp(request->path, "/v1/agent/leave") == 0;
}

/* Copies the host's site token to `out` if the user may read it. Any other agent token is ignored,
 * because it could be the management token. The agent's user may control the file, so a link to
 * another host's file is not followed, and a FIFO does not block the command. */
static void client_host_token(char *out)
{
    const char *directory = getenv("PROCONSUL_CONFIG_DIR");
    char path[PATH_MAX];
    struct buffer text = {0};

    (void)snprintf(path, sizeof(path), "%s/host.hcl",
                   directory != NULL ? directory : "/etc/proconsul.d");
    const int fd = open(path, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);

    if (fd < 0) {
        return;
    }
    if (file_read_fd(fd, HOST_FILE_BYTES_MAX, &text) == 0) {
        json_t *root = hcl_parse(buffer_slice(&text), NULL);
        const json_t *tokens = json_object_get(json_object_get(root, "acl"), "tokens");

        if (slice_starts_with(json_get_slice(tokens, "agent"), SITE_HOST_PREFIX)) {
            (void)snprintf(out, CLI_TOKEN_BYTES_MAX, "%s", json_get_text(tokens, "agent"));
        }
        json_decref(root);
    }
    (void)close(fd); /* The file was only read. */
    buffer_deinit(&text);
}

bool cli_has_token(const struct cli_call *call)
{
    char token[CLI_TOKEN_BYTES_MAX] = "";

    return client_token(call, token, NULL) != 0 || token[0] != 0;
}

bool cli_uses_host_token(const struct cli_call *call)
{
    struct cli_endpoint endpoint;
    char token[CLI_TOKEN_BYTES_MAX] = "";
    struct errmsg ignored;

    if (!cli_has_token(call) && cli_route_address(call, 0, &endpoint, &ignored) == 0 &&
        client_stays_local(call, &endpoint)) {
        client_host_token(token);
    }
    return token[0] != 0;
}

int cli_route(const struct cli_call *call, const struct cli_request *request, size_t position,
              struct cli_endpoint *endpoint, char *token, struct errmsg *err)
{
    token[0] = 0;
    if (request->server != NULL) {
        memset(endpoint, 0, sizeof(*endpoint));
        endpoint->address_count = 1;
        (void)snprintf(token, CLI_TOKEN_BYTES_MAX, "%s", request->server->token);
        return client_find_server(call, request->server, endpoint, err);
    }
    if (cli_route_address(call, position, endpoint, err) != 0) {
        return -1;
    }
    if (!request->tokenless && client_token(call, token, err) != 0) {
        return -1;
    }
    if (token[0] == 0 && client_suits_host(call, request) && client_stays_local(call, endpoint)) {
        client_host_token(token);
    }
    return 0;
}
