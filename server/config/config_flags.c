/* Parses the agent's flags with the syntax of Go's flag package. A flag has one or two dashes and
 * is written "-x v" or "-x=v". A boolean flag takes a value only in the "=" form. Parsing stops at
 * "--" or at the first argument without a dash. */

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"
#include "server/config/config_internal.h"
#include "server/gossip/discovery.h"

#define FLAG(name, path, help) {name, path, help}

const struct config_flag config_flag_table[] = {
    FLAG("advertise", "advertise_addr", "Address to advertise to the other agents."),
    FLAG("advertise-wan", "advertise_addr_wan", "Address to advertise to other datacenters."),
    FLAG("allow-write-http-from", "http_config.allow_write_http_from",
         "Network that may use HTTP write endpoints; may be repeated."),
    FLAG("alt-domain", "alt_domain", "Additional DNS domain."),
    FLAG("auto-reload-config", "auto_reload_config",
         "Reload when a configuration or TLS file changes."),
    FLAG("bind", "bind_addr", "Address to bind for communication with other hosts."),
    FLAG("bootstrap", "bootstrap", "Bootstrap a new site with only this server."),
    FLAG("bootstrap-expect", "bootstrap_expect",
         "Number of servers to wait for before bootstrapping."),
    FLAG("check_output_max_size", "check_output_max_size",
         "Maximum bytes of check output to store."),
    FLAG("client", "client_addr", "Addresses to bind for HTTP and DNS clients."),
    FLAG("config-dir", NULL, "Directory of *.json and *.hcl files to read; may be repeated."),
    FLAG("config-file", NULL, "JSON or HCL configuration file to read; may be repeated."),
    FLAG("config-format", NULL, "Read all files as json or hcl, regardless of extension."),
    FLAG("data-dir", "data_dir", "Directory in which the agent stores its state."),
    FLAG("datacenter", "datacenter", "Name of the datacenter."),
    FLAG("default-query-time", "default_query_time", "No effect."),
    FLAG("dev", NULL, "Run a single in-memory server on the loopback address."),
    FLAG("disable-host-node-id", "disable_host_node_id", "Always on: node IDs are random."),
    FLAG("disable-keyring-file", "disable_keyring_file",
         "Do not save gossip keys; use only the configured key."),
    FLAG("dns-port", "ports.dns", "Port for DNS."),
    FLAG("domain", "domain", "DNS domain to serve."),
    FLAG("enable-local-script-checks", "enable_local_script_checks",
         "Allow script checks defined in configuration files."),
    FLAG("enable-script-checks", "enable_script_checks",
         "Also allow script checks registered through the HTTP API."),
    FLAG("encrypt", "encrypt", "Gossip encryption key in base64; see the keygen command."),
    FLAG("grpc-port", "ports.grpc", "No effect."),
    FLAG("grpc-tls-port", "ports.grpc_tls", "No effect."),
    FLAG("hcl", NULL, "Configuration fragment in HCL; may be repeated."),
    FLAG("http-port", "ports.http", "Port for HTTP."),
    FLAG("https-port", "ports.https", "Port for HTTPS."),
    FLAG("join", "start_join", "Same as -retry-join."),
    FLAG("join-wan", "start_join_wan", "Same as -retry-join-wan."),
    FLAG("log-file", "log_file", "Also write the log to files with this path prefix."),
    FLAG("log-json", "log_json", "Log in JSON."),
    FLAG("log-level", "log_level", "Log level: trace, debug, info, warn or error."),
    FLAG("log-rotate-bytes", "log_rotate_bytes", "Start a new log file after this many bytes."),
    FLAG("log-rotate-duration", "log_rotate_duration",
         "Start a new log file after this time; 24h by default."),
    FLAG("log-rotate-max-files", "log_rotate_max_files",
         "Number of old log files to keep; 0 keeps all."),
    FLAG("max-query-time", "max_query_time", "No effect."),
    FLAG("node", "node_name", "Name of this node; the host name by default."),
    FLAG("node-id", "node_id", "ID of this node; generated at first start by default."),
    FLAG("node-meta", "node_meta", "Node metadata as key:value; may be repeated."),
    FLAG("non-voting-server", "non_voting_server", "No effect."),
    FLAG("pid-file", "pid_file", "File in which to store the process ID."),
    FLAG("primary-gateway", "primary_gateways", "No effect."),
    FLAG("protocol", "protocol", "No effect."),
    FLAG("raft-protocol", "raft_protocol", "No effect."),
    FLAG("read-replica", "read_replica", "No effect."),
    FLAG("recursor", "recursors", "Upstream DNS server for other domains; may be repeated."),
    FLAG("rejoin", "rejoin_after_leave", "Rejoin the site at startup even after a leave."),
    FLAG("retry-interval", "retry_interval", "Time between attempts to join."),
    FLAG("retry-interval-wan", "retry_interval_wan",
         "Time between attempts to join other datacenters."),
    FLAG("retry-join", "retry_join", "Address of an agent to join, with retries; may be repeated."),
    FLAG("retry-join-wan", "retry_join_wan",
         "Address of a server in another datacenter to join; may be repeated."),
    FLAG("retry-max", "retry_max", "Maximum number of join attempts; 0 retries forever."),
    FLAG("retry-max-wan", "retry_max_wan",
         "Log an error after this many attempts to join other datacenters."),
    FLAG("segment", "segment", "No effect."),
    FLAG("serf-lan-allowed-cidrs", "serf_lan_allowed_cidrs",
         "Network from which members may join; may be repeated."),
    FLAG("serf-lan-bind", "serf_lan", "Address to listen on for gossip."),
    FLAG("serf-lan-port", "ports.serf_lan", "Port for gossip."),
    FLAG("serf-wan-allowed-cidrs", "serf_wan_allowed_cidrs",
         "Network from which servers may join the WAN pool; may be repeated."),
    FLAG("serf-wan-bind", "serf_wan", "Address to listen on for WAN gossip."),
    FLAG("serf-wan-port", "ports.serf_wan", "Port for WAN gossip; -1 disables federation."),
    FLAG("server", "server", "Run as a server instead of a client agent."),
    FLAG("server-port", "ports.server", "Port for server RPC and Raft."),
    FLAG("syslog", "enable_syslog", "Also write the log to syslog."),
    FLAG("ui", "ui", "Serve the web UI at /ui/."),
    FLAG("ui-content-path", "ui_content_path", "Serve the web UI at this path instead of /ui/."),
    FLAG("ui-dir", "ui_dir", "No effect."),
};
const size_t config_flag_count = ARRAY_COUNT(config_flag_table);

static const struct config_flag *config_flag_find(struct slice name)
{
    for (size_t i = 0; i < config_flag_count; i++) {
        if (slice_equal(name, slice_from_text(config_flag_table[i].name))) {
            return &config_flag_table[i];
        }
    }
    return NULL;
}

/* Takes ownership of `value`, and stores it as the member `name` of `object`. Notes the different
 * value of an earlier flag that it replaces. */
static int config_flag_put(struct config_flags *flags, const struct config_flag *flag,
                           json_t *object, struct slice name, json_t *value)
{
    json_t *earlier = json_object_getn(object, name.data, name.size);

    if (earlier != NULL && !json_equal(earlier, value) &&
        json_array_append_new(flags->replaced, json_string(flag->path)) != 0) {
        json_decref(value);
        return -1;
    }
    return json_object_setn_new(object, name.data, name.size, value);
}

static int config_flag_store(struct config_flags *flags, const struct config_flag *flag,
                             json_t *value)
{
    return config_flag_put(flags, flag, flags->values, slice_from_text(flag->path), value);
}

static int config_flag_set_bool(struct config_flags *flags, const struct config_flag *flag,
                                const char *text, struct errmsg *err)
{
    bool value;

    if (!slice_parse_bool(slice_from_text(text), &value)) {
        return errmsg_set(err, -1,
                          "invalid boolean value \"%.100s\" for -%s: strconv.ParseBool: parsing "
                          "\"%.100s\": invalid syntax",
                          text, flag->name, text);
    }
    if (flag->path == NULL) { /* The only boolean flag without a configuration key is -dev. */
        flags->dev = value;
        return 0;
    }
    return config_flag_store(flags, flag, json_boolean(value));
}

static int config_flag_set_int(struct config_flags *flags, const struct config_flag *flag,
                               const char *text, struct errmsg *err)
{
    char *end;

    errno = 0;
    const long value = strtol(text, &end, 10);
    const bool digits = text[0] == '-' || text[0] == '+' || (text[0] >= '0' && text[0] <= '9');
    if (!digits || end == text || *end != '\0' || errno != 0) {
        return errmsg_set(err, -1,
                          "invalid value \"%.100s\" for flag -%s: strconv.Atoi: parsing "
                          "\"%.100s\": %s",
                          text, flag->name, text,
                          errno == ERANGE ? "value out of range" : "invalid syntax");
    }
    return config_flag_store(flags, flag, json_integer(value));
}

/* Adds a "key:value" argument to a map. As in Consul, the value is empty if there is no colon. */
static int config_flag_add_pair(struct config_flags *flags, const struct config_flag *flag,
                                const char *text)
{
    const char *colon = strchr(text, ':');
    const size_t key_size = colon != NULL ? (size_t)(colon - text) : strlen(text);
    json_t *map = json_object_get(flags->values, flag->path);

    if (map == NULL) {
        map = json_object();
        if (json_object_set_new(flags->values, flag->path, map) != 0) {
            return -1;
        }
    }
    return config_flag_put(flags, flag, map, slice_from(text, key_size),
                           json_string(colon != NULL ? colon + 1 : ""));
}

static int config_flag_add_string(struct config_flags *flags, const struct config_flag *flag,
                                  const char *text)
{
    json_t *list = json_object_get(flags->lists, flag->path);

    if (list == NULL) {
        list = json_array();
        if (json_object_set_new(flags->lists, flag->path, list) != 0) {
            return -1;
        }
    }
    return json_array_append_new(list, json_string(text));
}

/* Handles the flags that do not correspond to a configuration key. */
static int config_flag_set_own(struct config_flags *flags, const struct config_flag *flag,
                               const char *text, struct errmsg *err)
{
    if (strcmp(flag->name, "config-file") == 0 || strcmp(flag->name, "config-dir") == 0) {
        if (json_array_size(flags->files) >= CONFIG_FILES_MAX) {
            return errmsg_set(err, -1, "more than %d -config-file and -config-dir flags",
                              CONFIG_FILES_MAX);
        }
        return json_array_append_new(flags->files, json_string(text));
    }
    if (strcmp(flag->name, "config-format") == 0) {
        flags->format = strcmp(text, "json") == 0 ? CONFIG_JSON : CONFIG_HCL;
        return flags->format == CONFIG_JSON || strcmp(text, "hcl") == 0
                   ? 0
                   : errmsg_set(err, -1, "config: -config-format must be either 'hcl' or 'json'");
    }
    return json_array_append_new(flags->hcl, json_string(text));
}

static int config_flag_set(struct config_flags *flags, const struct config_flag *flag,
                           const char *text, struct errmsg *err)
{
    if (flag->path == NULL) {
        return config_flag_set_own(flags, flag, text, err);
    }
    switch (config_key_find(config_keys, config_key_count, flag->path)->kind) {
    case CONFIG_INT:
        return config_flag_set_int(flags, flag, text, err);
    case CONFIG_STRINGS:
        return config_flag_add_string(flags, flag, text);
    case CONFIG_MAP:
        return config_flag_add_pair(flags, flag, text);
    case CONFIG_BOOL:
    case CONFIG_NUMBER:
    case CONFIG_STRING:
    case CONFIG_DURATION:
    case CONFIG_SERVICE:
    case CONFIG_SERVICES:
    case CONFIG_CHECK:
    case CONFIG_CHECKS:
    case CONFIG_ANY:
        break;
    }
    return config_flag_store(flags, flag, json_string(text));
}

static bool config_flag_is_bool(const struct config_flag *flag)
{
    if (flag->path == NULL) {
        return strcmp(flag->name, "dev") == 0;
    }
    return config_key_find(config_keys, config_key_count, flag->path)->kind == CONFIG_BOOL;
}

/* Parses the flag at argv[*position] and advances `*position` past the flag and its value. */
static int config_flag_parse(int argc, char **argv, int *position, struct config_flags *flags,
                             struct errmsg *err)
{
    const char *argument = argv[(*position)++];
    const char *name = argument + (argument[1] == '-' ? 2 : 1);
    const char *equals = strchr(name, '=');
    const size_t name_size = equals != NULL ? (size_t)(equals - name) : strlen(name);

    if (name_size == 0 || name[0] == '-') {
        return errmsg_set(err, -1, "bad flag syntax: %.100s", argument);
    }
    const struct config_flag *flag = config_flag_find(slice_from(name, name_size));
    if (flag == NULL) {
        return errmsg_set(err, -1, "flag provided but not defined: -%.*s",
                          name_size < 100 ? (int)name_size : 100, name);
    }
    /* Set the error message in advance, because a failing jansson call does not set `err`. */
    (void)errmsg_set(err, -1, "-%s: out of memory, or a value that is not UTF-8", flag->name);
    if (config_flag_is_bool(flag)) {
        return config_flag_set_bool(flags, flag, equals != NULL ? equals + 1 : "true", err);
    }
    if (equals != NULL) {
        return config_flag_set(flags, flag, equals + 1, err);
    }
    if (*position >= argc) {
        return errmsg_set(err, -1, "flag needs an argument: -%s", flag->name);
    }
    return config_flag_set(flags, flag, argv[(*position)++], err);
}

int config_flags_parse(int argc, char **argv, struct config_flags *flags, struct errmsg *err)
{
    int position = 0;

    memset(flags, 0, sizeof(*flags));
    flags->lists = json_object();
    flags->values = json_object();
    flags->files = json_array();
    flags->hcl = json_array();
    flags->replaced = json_array();
    if (flags->lists == NULL || flags->values == NULL || flags->files == NULL ||
        flags->hcl == NULL || flags->replaced == NULL) {
        return errmsg_set(err, -1, "out of memory");
    }
    while (position < argc && argv[position][0] == '-' && argv[position][1] != '\0') {
        if (strcmp(argv[position], "--") == 0) {
            position++;
            break;
        }
        if (config_flag_parse(argc, argv, &position, flags, err) != 0) {
            return -1;
        }
    }
    if (position < argc) {
        /* The argument may be a part of a "provider=" entry that lacks its quotes. */
        const struct slice label = discovery_label(argv[position]);

        return errmsg_set(err, -1, "Unexpected extra arguments: [%.*s%s]", (int)label.size,
                          label.data, position + 1 < argc ? " ..." : "");
    }
    return 0;
}

void config_print_flags(FILE *out)
{
    for (size_t i = 0; i < config_flag_count; i++) {
        (void)fprintf(out, "  -%-28s %s\n", config_flag_table[i].name, config_flag_table[i].help);
    }
}

void config_flags_deinit(struct config_flags *flags)
{
    json_decref(flags->lists);
    json_decref(flags->values);
    json_decref(flags->files);
    json_decref(flags->hcl);
    json_decref(flags->replaced);
    memset(flags, 0, sizeof(*flags));
}
