/* Starts and stops the HTTP server, and connects its endpoints to the other components. */

#include <signal.h>
#include <string.h>
#include <unistd.h>

#include "kv/util/macros.h"
#include "server/base/monitor.h"
#include "server/daemon/daemon_internal.h"
#include "server/net/hosts_file.h"

void daemon_leave_decided(void *context, const char *failure)
{
    struct daemon *daemon = context;
    int signal_number = daemon->held_signal;

    daemon->resigning = false;
    daemon->held_signal = 0;
    /* A signal during the shutdown would end the process immediately. */
    if (daemon->stopping) {
        return;
    }
    if (failure == NULL) {
        daemon->leaving = true;
        signal_number = SIGTERM;
    } else {
        log_write(LOG_WARN, "agent", "refusing to leave the site: %s", failure);
        v1_left(&daemon->v1, failure);
    }
    if (signal_number != 0) {
        (void)kill(getpid(), signal_number); /* daemon_on_signal starts the shutdown. */
    }
}

static bool http_on_leave(void *context)
{
    struct daemon *daemon = context;

    if (daemon->leaving || daemon->resigning || daemon->stopping) {
        return daemon->leaving || daemon->resigning;
    }
    if (daemon->role->resign != NULL) {
        daemon->resigning = true;
        daemon->role->resign(daemon);
    } else {
        daemon_leave_decided(daemon, NULL);
    }
    return true;
}

int daemon_start_events(struct daemon *daemon, struct errmsg *err)
{
    const struct config *config = daemon->config;

    daemon->v1 = (struct v1){
        .loop = daemon->loop,
        .config = config,
        .node_id = daemon->node_id_text,
        .spool_dir = config->data_dir != NULL ? config->data_dir : "/tmp",
        .metrics = daemon->metrics,
        .trust = &daemon->trust,
        .certificates = &daemon->certificates,
        .context = daemon,
        .reload = daemon_reload,
        .set_token = daemon_set_token,
        .leave = http_on_leave,
        .read_metrics = daemon_metrics_read,
    };
    daemon->events = daemon_events_new(daemon);
    daemon->v1.events = daemon->events;
    return daemon->events != NULL ? 0 : errmsg_set(err, -1, "out of memory");
}

static struct http_limits http_limits(const struct config *config)
{
    return (struct http_limits){
        .client_conns_max = config->reloadable.http_conns_per_client_max,
        .requests = config->reloadable.rpc_rate,
        .reads = config->reloadable.read_rate,
        .writes = config->reloadable.write_rate,
        .enforced = config->reloadable.request_limits_enforced,
        .header_ms = config->reloadable.http_header_ms,
        .body_ms = config->reloadable.http_body_ms,
        .write_ms = config->reloadable.http_write_ms,
        .idle_ms = config->reloadable.http_idle_ms,
        .head_bytes_max = config->reloadable.http_head_bytes_max,
        .authenticate_first = config->reloadable.http_authenticate_first,
    };
}

/* Adds a name of /etc/hosts to the array `names` if it has a loopback address. Debian maps the
 * machine's fully qualified name to 127.0.1.1, and a client such as Patroni may be configured with
 * that name. */
static void hosts_add_loopback(void *names, struct slice address, struct slice name)
{
    if (slice_starts_with(address, SLICE_LITERAL("127.")) ||
        slice_equal(address, SLICE_LITERAL("::1"))) {
        (void)json_array_append_new(names, json_stringn(name.data, name.size));
    }
}

/* Replaces daemon->hosts. If memory runs out, names are missing and their requests are rejected. */
static void hosts_load(struct daemon *daemon, const struct config *reloaded)
{
    const struct config *config = daemon->config;
    const char *const domains[] = {"localhost", config->dns.domain, config->dns.alt_domain};
    json_t *own = json_array();
    char host[CONFIG_HOST_BYTES_MAX + 1] = "";

    (void)gethostname(host, sizeof(host) - 1);
    (void)json_array_append_new(own, json_string(host));
    (void)json_array_append_new(own, json_string(config->node_name));
    (void)json_array_append_new(own, json_string(config->tls_server_name));
    for (size_t i = 0; i < ARRAY_COUNT(domains); i++) {
        const size_t size = domains[i] == NULL ? 0 : strlen(domains[i]);

        if (size > 0) {
            (void)json_array_append_new(
                own, json_sprintf("*.%.*s", (int)size - (domains[i][size - 1] == '.'), domains[i]));
        }
    }
    hosts_file_read(hosts_add_loopback, own);
    json_decref(daemon->hosts.own);
    json_decref(daemon->hosts.allowed);
    daemon->hosts = (struct http_hosts){own, json_deep_copy(reloaded->http_allowed_hosts)};
}

int daemon_start_http(struct daemon *daemon, struct http_options *options, struct errmsg *err)
{
    const struct config *config = daemon->config;

    if (monitor_new(daemon->loop, &daemon->monitor) != 0) {
        return errmsg_set(err, -1, "out of memory");
    }
    daemon->v1.store = options->store;
    daemon->v1.consensus = options->consensus;
    daemon->v1.agent = daemon->agent;
    daemon->v1.monitor = daemon->monitor;

    options->loop = daemon->loop;
    options->addresses = config->http_address;
    options->unix_sockets = (struct unix_socket_access){
        config->unix_socket_user, config->unix_socket_group, config->unix_socket_mode};
    options->port = config->http_port;
    options->routes =
        v1_routes_with_ui(&daemon->v1, options->upstream != NULL ? v1_client_routes : v1_routes);
    options->home = config->ui_path;
    options->context = &daemon->v1;
    options->response_headers = config->http_response_headers;
    options->blocked_prefixes = (const char *const *)config->http_blocked_prefixes;
    options->blocked_count = config->http_blocked_count;
    options->unprintable = config->http_unprintable;
    options->datacenter = config->datacenter;
    options->translates = config->translate_wan_addrs;
    options->spool_dir = daemon->v1.spool_dir;
    options->node_name = config->node_name;
    options->sequence_source = daemon->sequence_source;
    options->sequence_start = daemon->sequence_start;
    options->acl = &config->acl;
    options->writers = config->http_writers.count > 0 ? &config->http_writers : NULL;
    options->tls = config->https_port > 0 ? &daemon->https : NULL;
    hosts_load(daemon, config);
    options->hosts = daemon->hosts;
    options->limits = http_limits(config);
    options->metrics = daemon->metrics;
    return http_server_new(options, &daemon->http, err);
}

void daemon_reload_http(struct daemon *daemon, const struct config *config)
{
    const struct http_limits limits = http_limits(daemon->config);

    if (daemon->http != NULL) {
        hosts_load(daemon, config);
        http_server_reload(daemon->http, &limits, &daemon->hosts);
    }
}

void daemon_stop_monitor(struct daemon *daemon)
{
    /* This delivers the last lines. A stream that breaks meanwhile still needs v1.monitor. */
    monitor_free(daemon->monitor);
    daemon->v1.monitor = NULL; /* Prevent new log streams. */
    daemon->monitor = NULL;
}

void daemon_stop_http(struct daemon *daemon)
{
    /* Freeing the HTTP server ends its read transaction, which must happen before the store is
     * closed. */
    http_server_free(daemon->http);
    daemon->http = NULL;
    json_decref(daemon->hosts.own);
    json_decref(daemon->hosts.allowed);
    daemon->hosts = (struct http_hosts){0};
    events_free(daemon->events);
    daemon->events = NULL;
}
