/* The HTTP client of the command line: connection settings, requests and table output. */

#include "server/cli/core/cli_client.h"

#include <arpa/inet.h>
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "kv/util/percent.h"
#include "kv/util/slice.h"
#include "server/base/file.h"
#include "server/base/hcl.h"
#include "server/base/json.h"
#include "server/base/json_flags.h"
#include "server/base/rune.h"
#include "server/base/text.h"
#include "server/cli/core/cli_exchange.h"
#include "server/net/address.h"
#include "server/net/http/http_writer.h"
#include "server/state/tables/site_token.h"

const struct cli_option cli_client_options[] = {
    {"http-addr", CLI_TEXT, "address",
     "Address of the agent (CONSUL_HTTP_ADDR). Use https:// or CONSUL_HTTP_SSL=true for TLS, or "
     "unix://PATH for a Unix socket. A URL may have a path. Default: 127.0.0.1:8500."},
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

#define HTTPS_ONLY_RESPONSE SLICE_LITERAL("Client sent an HTTP request to an HTTPS server")

/* If the last request was denied or filtered, the token that it needs. Otherwise NULL. */
static const char *client_needed_token;
static bool client_may_be_hidden; /* The last request had no token, and its listing was empty. */
/* If the last request failed because of the TLS settings, what to change. Otherwise NULL. */
static const char *client_tls_advice;
static int client_status; /* the result of cli_last_status */

/* --- connection settings --- */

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

static int client_find(const struct cli_call *call, struct cli_endpoint *out, struct errmsg *err)
{
    struct slice address = client_setting(call, "http-addr", "CONSUL_HTTP_ADDR");
    struct errmsg reason;
    bool secure = false;

    if (client_check_default(call, "namespace", err) != 0 ||
        client_check_default(call, "partition", err) != 0 ||
        !client_switch(call, "CONSUL_HTTP_SSL", &secure, err)) {
        return -1;
    }
    address = address.size == 0 ? SLICE_LITERAL("127.0.0.1:8500") : address;
    const char *scheme_end = memmem(address.data, address.size, "://", strlen("://"));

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

static int client_find_server(const struct cli_call *call, const struct cli_server *server,
                              struct cli_endpoint *out, struct errmsg *err)
{
    assert(server->ca_file != NULL && server->name != NULL);
    if (client_check_default(call, "namespace", err) != 0 ||
        client_check_default(call, "partition", err) != 0 ||
        client_split(server->address, "443", out, err) != 0) {
        return -1;
    }
    (void)snprintf(out->text, sizeof(out->text), "%s", server->address);
    if (!slice_copy_text(slice_from_text(server->name), out->server_name,
                         sizeof(out->server_name))) {
        return errmsg_set(err, -1, "the TLS server name is too long");
    }
    out->secure = out->own_authorities = true;
    (void)client_path(slice_from_text(server->ca_file), out->ca_file);
    return client_certificate(call, out, err);
}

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
 * is -token-file, -token, CONSUL_HTTP_TOKEN_FILE and CONSUL_HTTP_TOKEN. */
static int client_token(const struct cli_call *call, char *out, struct errmsg *err)
{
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

/* Returns the weakest token of a generated site (site_token.c) that permits the whole command. The
 * request that was denied decides, unless the command sends others that need more. */
static const char *client_token_for(const struct cli_call *call, const struct cli_request *request)
{
    static const struct {
        const char *command, *token;
    } commands[] = {
        {"event", "management.token"},
        {"keyring", "operator.token"},
        {"lock", "management.token, or a token with agent:read, session:write and key:write"},
        {"migrate", "management.token"},
        {"operator autopilot set-config", "operator.token"},
        {"operator patroni dismiss", "operator.token"},
        {"site", "management.token"},
        {"snapshot", "management.token"},
    };
    const struct slice path = slice_from_text(request->path);
    /* `maint` reads before it writes. */
    const bool reads = strcmp(request->method, "GET") == 0 &&
                       !(strcmp(call->name, "maint") == 0 &&
                         (cli_option_on(call, "enable") || cli_option_on(call, "disable")));

    for (size_t i = 0; i < ARRAY_COUNT(commands); i++) {
        if (slice_starts_with(slice_from_text(call->name), slice_from_text(commands[i].command))) {
            return commands[i].token;
        }
    }
    if (request->needs_management || slice_starts_with(path, SLICE_LITERAL("/v1/acl/")) ||
        slice_starts_with(path, SLICE_LITERAL("/v1/event/"))) {
        return "management.token";
    }
    if (slice_starts_with(path, SLICE_LITERAL("/v1/kv/")) ||
        slice_starts_with(path, SLICE_LITERAL("/v1/operator/explain/key/"))) {
        return reads ? "monitoring.token for Patroni's keys, or else management.token"
                     : "operator.token for Patroni's keys, or else management.token";
    }
    return reads ? "monitoring.token" : "operator.token";
}

json_t *cli_fetch_bootstrap_obstacle(const struct cli_call *call)
{
    const char *needed_token = client_needed_token;
    struct errmsg ignored;
    json_t *obstacle = cli_fetch(call, "/v1/status/bootstrap", &ignored);

    if (json_string_length(obstacle) > 0) {
        return obstacle;
    }
    json_decref(obstacle);
    client_needed_token = needed_token; /* The earlier request has failed because of its token. */
    return NULL;
}

int cli_last_status(void)
{
    return client_status;
}

void cli_suggest_remedy(bool failed)
{
    if (client_may_be_hidden) {
        (void)cli_fail("The result may be empty because this command has no ACL token.");
    } else if (!failed) {
        return;
    }
    if (client_tls_advice != NULL) {
        (void)cli_fail("%s", client_tls_advice);
    }
    if (client_needed_token != NULL) {
        (void)cli_fail("On a generated site, use -token-file with %s.\nThe tokens are in the site "
                       "directory. Root needs none for status, doctor, explain, members, catalog, "
                       "reload and leave.",
                       client_needed_token);
    }
}

bool cli_has_token(const struct cli_call *call)
{
    char token[CLI_TOKEN_BYTES_MAX] = "";

    return client_token(call, token, NULL) != 0 || token[0] != 0;
}

bool cli_uses_host_token(const struct cli_call *call)
{
    struct cli_endpoint endpoint = {0};
    char token[CLI_TOKEN_BYTES_MAX] = "";
    struct errmsg ignored;

    if (!cli_has_token(call) && client_find(call, &endpoint, &ignored) == 0 &&
        client_stays_local(call, &endpoint)) {
        client_host_token(token);
    }
    return token[0] != 0;
}

/* --- requests --- */

void cli_put_escaped(struct buffer *out, const char *text)
{
    percent_encode(out, slice_from_text(text), PERCENT_UNRESERVED);
}

void cli_put_key(struct buffer *out, const char *key)
{
    buffer_append_text(out, "/v1/kv/");
    http_path_escape(out, slice_from_text(key));
}

static void client_put_target(struct buffer *out, const struct cli_call *call, const char *method,
                              const char *path)
{
    const struct slice datacenter = client_setting(call, "datacenter", NULL);
    char mark = strchr(path, '?') != NULL ? '&' : '?';

    buffer_append_text(out, path);
    if (datacenter.size > 0) {
        buffer_printf(out, "%cdc=", mark);
        percent_encode(out, datacenter, PERCENT_UNRESERVED);
        mark = '&';
    }
    if (strcmp(method, "GET") == 0 && cli_option_on(call, "stale")) {
        buffer_printf(out, "%cstale=", mark);
    }
}

/* Formats an error like Go's url.Error, for example `Get "http://host/path": reason`. Returns
 * -1. */
static int client_fail(struct errmsg *err, const char *method, const struct cli_endpoint *endpoint,
                       const struct buffer *target, const char *what)
{
    struct buffer host = {0};
    char operation[16];

    /* Go writes the method with only its first letter in upper case. */
    (void)snprintf(operation, sizeof(operation), "%s", method);
    for (size_t i = 1; i < strlen(operation); i++) {
        operation[i] = slice_lower(operation[i]);
    }
    if (endpoint->local) {
        cli_put_escaped(&host, endpoint->text);
    } else {
        buffer_append_text(&host, endpoint->text);
    }
    (void)errmsg_set(err, -1, "%.9s \"%s://%.*s%.*s\": %.180s", operation,
                     endpoint->secure ? "https" : "http", host.size < 120 ? (int)host.size : 120,
                     host.data == NULL ? "" : host.data,
                     (int)(target->size < 100 ? target->size : 100), target->data, what);
    buffer_deinit(&host);
    return -1;
}

/* Appends a Basic authorization header if CONSUL_HTTP_AUTH ("user:password") is set. The header is
 * meant for a proxy in front of the agent. */
static void client_put_auth(struct buffer *out)
{
    const char *auth = getenv("CONSUL_HTTP_AUTH");
    struct buffer pair = {0};

    if (auth != NULL && auth[0] != 0) {
        /* A password can end with a blank, but not with the line end of a file from Windows. */
        buffer_printf(&pair, "%.*s%s", (int)strcspn(auth, "\r\n"), auth,
                      strchr(auth, ':') == NULL ? ":" : "");
        out->failed |= pair.failed;
        http_put_basic_authorization(out, buffer_slice(&pair));
    }
    buffer_deinit(&pair);
}

static void client_put_head(struct buffer *out, const struct cli_endpoint *endpoint,
                            const struct cli_request *request, const struct buffer *target,
                            const char *token)
{
    http_put_request_line(out, slice_from_text(request->method), buffer_slice(target));
    http_put_header_text(out, "Host", endpoint->local ? "localhost" : endpoint->text);
    if (token[0] != 0) {
        http_put_header_text(out, "X-Consul-Token", token);
    }
    client_put_auth(out);
    if (request->body_fd >= 0) {
        http_put_head_end_streamed(out, true);
    } else {
        http_put_head_end_sized(out, request->body.size);
    }
}

/* Formats Consul's error for a response whose status is not 200. Returns -1. */
static int client_fail_status(struct errmsg *err, const struct cli_response *response)
{
    const struct slice body = buffer_slice(&response->body);

    return errmsg_set(err, -1, "Unexpected response code: %d (%.*s)", response->status,
                      (int)(body.size < 400 ? body.size : 400), body.data);
}

/* Like client_fail_status, for a status 404 that a wrong address may have caused. */
static int client_fail_path(struct errmsg *err, const struct buffer *target,
                            const struct cli_response *response)
{
    const struct slice path = slice_before(buffer_slice(target), '?');
    const struct slice body = text_trim(slice_before(buffer_slice(&response->body), '\n'));

    return errmsg_set(err, -1,
                      "Unexpected response code: 404 (%.*s) for the path %.*s. " CLI_WRONG_PATH,
                      (int)(body.size < 200 ? body.size : 200), body.data,
                      (int)(path.size < 120 ? path.size : 120), path.data);
}

bool cli_found_nothing(const struct cli_response *response)
{
    return response->status == 404 && response->index != 0;
}

static int client_send(const struct cli_call *call, const struct cli_endpoint *endpoint,
                       const struct cli_request *request, const char *token,
                       struct cli_response *out, struct errmsg *err)
{
    struct errmsg reason = {""};
    struct buffer target = {0};
    struct buffer head = {0};
    int rc = 0;

    client_tls_advice = NULL;
    http_path_escape(&target, slice_from_text(endpoint->prefix));
    client_put_target(&target, call, request->method, request->path);
    client_put_head(&head, endpoint, request, &target, token);
    if (target.failed || head.failed) {
        rc = errmsg_set(err, -1, "out of memory");
    } else if (cli_exchange(buffer_slice(&head), request, out, &reason) != 0) {
        rc = client_fail(err, request->method, endpoint, &target, reason.text);
        /* With TLS 1.3, the rejection of a client certificate arrives after the handshake. */
        if (out->handshake_failed ||
            slice_starts_with(slice_from_text(reason.text), SLICE_LITERAL("tls: "))) {
            client_tls_advice = "TLS has failed. Check that this port serves HTTPS, and check "
                                "-ca-file, -tls-server-name and -client-cert.";
        }
    } else if (out->status == 400 && !endpoint->secure &&
               slice_starts_with(buffer_slice(&out->body), HTTPS_ONLY_RESPONSE)) {
        rc = client_fail_status(err, out);
        client_tls_advice = "This port serves HTTPS. Set CONSUL_HTTP_SSL=true, and set "
                            "CONSUL_CACERT to the file of the agent's CA.";
    } else if (out->status == 404 && !cli_found_nothing(out) &&
               (endpoint->prefix[0] != 0 ||
                slice_starts_with(slice_from_text(request->path), SLICE_LITERAL("/v1/kv/")))) {
        rc = client_fail_path(err, &target, out);
    } else if (out->status != 200) {
        rc = client_fail_status(err, out);
    }
    client_status = out->status;
    if (out->status == 0 && client_tls_advice == NULL) {
        client_status = CLI_NO_RESPONSE;
    }
    buffer_deinit(&target);
    buffer_deinit(&head);
    return rc;
}

bool cli_client_check(const struct cli_call *call, struct errmsg *err)
{
    struct cli_endpoint endpoint = {0};

    return client_find(call, &endpoint, err) == 0 && cli_exchange_prepare(&endpoint, err) == 0;
}

/* Chooses where the request goes, and copies its token to `token`. */
static int client_route(const struct cli_call *call, const struct cli_request *request,
                        struct cli_endpoint *endpoint, char *token, struct errmsg *err)
{
    if (request->server != NULL) {
        (void)snprintf(token, CLI_TOKEN_BYTES_MAX, "%s", request->server->token);
        return client_find_server(call, request->server, endpoint, err);
    }
    if (client_find(call, endpoint, err) != 0) {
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

static bool client_lists_nothing(const char *path, const struct cli_response *response)
{
    const struct slice body = buffer_slice(&response->body);

    if (cli_found_nothing(response)) {
        return strstr(path, "?recurse") != NULL || strstr(path, "?keys") != NULL;
    }
    return slice_starts_with(body, SLICE_LITERAL("[]")) ||
           slice_starts_with(body, SLICE_LITERAL("{}"));
}

int cli_send(const struct cli_call *call, const struct cli_request *request,
             struct cli_response *out, struct errmsg *err)
{
    struct cli_endpoint endpoint = {0};
    char token[CLI_TOKEN_BYTES_MAX] = "";
    struct cli_response unused = {0};
    int rc = -1;

    assert(request->path[0] == '/');
    out = out != NULL ? out : &unused;
    memset(out, 0, sizeof(*out));
    if (client_route(call, request, &endpoint, token, err) == 0 &&
        cli_exchange_prepare(&endpoint, err) == 0) {
        rc = client_send(call, &endpoint, request, token, out, err);
    }
    if (request->server != NULL) {
        client_tls_advice = NULL; /* It names options that do not apply. */
    }
    /* The agent does not report to a client without a token that it has filtered a listing. */
    client_may_be_hidden = token[0] == 0 && out->denies && !call->own_agent &&
                           client_lists_nothing(request->path, out);
    client_needed_token =
        out->status == 403 || client_may_be_hidden ? client_token_for(call, request) : NULL;
    buffer_deinit(&unused.body);
    return rc;
}

int cli_send_buffered(const struct cli_call *call, const char *method, const char *path,
                      struct slice body, struct cli_response *out, struct errmsg *err)
{
    const struct cli_request request = {
        .method = method, .path = path, .body = body, .body_fd = -1, .response_fd = -1};

    return cli_send(call, &request, out, err);
}

int cli_write(const struct cli_call *call, const char *method, struct buffer *path,
              struct slice body, struct errmsg *err)
{
    struct cli_response response = {0};
    int rc = -1;

    buffer_append_char(path, 0);
    if (path->failed) {
        (void)errmsg_set(err, -1, "out of memory");
    } else if (cli_send_buffered(call, method, path->data, body, &response, err) == 0) {
        rc = slice_starts_with(buffer_slice(&response.body), SLICE_LITERAL("true")) ? 1 : 0;
    }
    buffer_deinit(&response.body);
    buffer_deinit(path);
    return rc;
}

/* Appends the name of a member, with its quotes. Jansson rejects the whole response if a name has a
 * NUL, and any host can put one into the name of a gossip tag. */
static void client_put_name(struct buffer *out, struct slice name)
{
    while (name.size > 0) {
        if (slice_take_prefix(&name, SLICE_LITERAL("\\u0000"))) {
            buffer_append_text(out, "\\ufffd");
        } else if (slice_take_prefix(&name, SLICE_LITERAL("\\\\"))) {
            buffer_append_text(out, "\\\\");
        } else {
            buffer_append_char(out, name.data[0]);
            name = slice_from(name.data + 1, name.size - 1);
        }
    }
}

/* Copies a response, with the names of its members in a form that Jansson accepts. */
static void client_adapt_names(struct buffer *out, struct slice json)
{
    for (size_t at = 0; at < json.size;) {
        if (json.data[at] != '"') {
            buffer_append_char(out, json.data[at++]);
            continue;
        }
        const struct slice string = slice_from(json.data + at, json_string_end(json, at) - at);

        at += string.size;
        if (at < json.size && json.data[at] == ':') {
            client_put_name(out, string);
        } else {
            buffer_append_slice(out, string);
        }
    }
}

json_t *cli_parse_response(const char *path, struct slice response, struct errmsg *err)
{
    const bool list = slice_starts_with(text_trim(response), SLICE_LITERAL("["));
    struct buffer json = {0};

    /* No client chooses the name of a member in a response about keys. */
    if (slice_starts_with(slice_from_text(path), SLICE_LITERAL("/v1/kv/"))) {
        json_quote_flags(&json, response, list ? 2 : 1);
    } else {
        client_adapt_names(&json, response);
    }
    json_t *root = json_loadb(json.data, json.size, JSON_DECODE_ANY | JSON_ALLOW_NUL, NULL);

    if (root == NULL) {
        (void)errmsg_set(err, -1, "the response is not valid JSON");
    }
    buffer_deinit(&json);
    return root;
}

json_t *cli_fetch_next(const struct cli_call *call, const char *path, unsigned silence_s,
                       struct cli_response *response, struct errmsg *err)
{
    const struct cli_request request = {
        .method = "GET", .path = path, .body_fd = -1, .response_fd = -1, .silence_s = silence_s};
    json_t *root = NULL;

    if (cli_send(call, &request, response, err) == 0) {
        root = cli_parse_response(path, buffer_slice(&response->body), err);
    } else if (cli_found_nothing(response)) {
        root = json_array();
        err->text[0] = 0;
    }
    buffer_deinit(&response->body);
    return root;
}

json_t *cli_read(const struct cli_call *call, struct buffer *path, unsigned silence_s,
                 struct cli_response *response, struct errmsg *err)
{
    json_t *root = NULL;

    buffer_append_char(path, 0);
    if (path->failed) {
        (void)errmsg_set(err, -1, "out of memory");
    } else {
        root = cli_fetch_next(call, path->data, silence_s, response, err);
    }
    buffer_deinit(path);
    return root;
}

json_t *cli_read_or_fail(const struct cli_call *call, struct buffer *path, const char *what)
{
    struct errmsg err = {""};
    json_t *response = cli_read(call, path, 0, &(struct cli_response){0}, &err);

    if (response == NULL) {
        (void)cli_fail("%s: %s", what, err.text);
    }
    return response;
}

json_t *cli_fetch(const struct cli_call *call, const char *path, struct errmsg *err)
{
    struct cli_response response;

    return cli_fetch_next(call, path, 0, &response, err);
}

/* --- tables --- */

void cli_put_cell(struct buffer *table, const char *text)
{
    buffer_append(table, text, strlen(text) + 1);
}

static void table_print_json(const struct buffer *table, size_t columns)
{
    const char *heads[CLI_COLUMNS_MAX] = {0};
    struct buffer json = {0}, pretty = {0};
    size_t count = 0;

    json_open(&json, '[');
    for (const char *cell = table->data; cell < table->data + table->size;
         cell += strlen(cell) + 1, count++) {
        if (count < columns) {
            heads[count] = cell;
            continue;
        }
        if (count % columns == 0) {
            json_open(&json, '{');
        }
        json_member_text(&json, heads[count % columns], cell);
        buffer_append_text(&json, count % columns == columns - 1 ? "}" : "");
    }
    buffer_append_char(&json, ']');
    json_indent(&pretty, buffer_slice(&json));
    (void)cli_print_lines(buffer_slice(&pretty));
    buffer_deinit(&pretty);
    buffer_deinit(&json);
}

void cli_print_table(const struct cli_call *call, const struct buffer *table, size_t columns)
{
    int widths[CLI_COLUMNS_MAX] = {0};
    const char *const end = table->data + table->size;
    /* Scripts read a listing from a pipe, but a report is always for a person. */
    const bool exact = !isatty(STDOUT_FILENO) && !call->command->report;
    size_t column = 0;

    assert(columns > 0 && columns <= CLI_COLUMNS_MAX);
    if (cli_wants_json(call)) {
        table_print_json(table, columns);
        return;
    }
    for (const char *cell = table->data; cell < end; cell += strlen(cell) + 1) {
        const int width = (int)rune_count(slice_from_text(cell));

        widths[column] = width > widths[column] ? width : widths[column];
        column = (column + 1) % columns;
    }
    for (const char *cell = table->data; cell < end; cell += strlen(cell) + 1) {
        column = (column + 1) % columns;
        if (exact) {
            (void)fputs(cell, stdout);
        } else {
            cli_print_harmless(slice_from_text(cell));
        }
        if (column == 0) {
            (void)putchar('\n');
        } else {
            cli_printf("%*s", widths[column - 1] - (int)rune_count(slice_from_text(cell)) + 2, "");
        }
    }
}
