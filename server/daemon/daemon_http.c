/* The HTTP endpoints, and what they need of the other parts. */

#include <signal.h>
#include <unistd.h>

#include "server/base/monitor.h"
#include "server/daemon/daemon_internal.h"

static int http_on_reload(void *host, struct errmsg *err)
{
    return host_reload(host, err);
}

static void http_on_leave(void *context)
{
    struct host *host = context;

    if (!host->leaving && !host->stopping) { /* A second signal would end us at once. */
        host->leaving = true;
        (void)kill(getpid(), SIGTERM); /* Our own handler does the rest. */
    }
}

static void http_on_read_metrics(void *host)
{
    host_metrics_read(host);
}

int host_start_events(struct host *host, struct errmsg *err)
{
    const struct config *config = host->config;

    host->v1 = (struct v1){
        .loop = host->loop,
        .config = config,
        .node_id = host->node_id_text,
        .spool_dir = config->data_dir != NULL ? config->data_dir : "/tmp",
        .metrics = host->metrics,
        .host = host,
        .reload = http_on_reload,
        .set_token = host_set_token,
        .leave = http_on_leave,
        .read_metrics = http_on_read_metrics,
    };
    host->events = v1_events_new(&host->v1);
    host->v1.events = host->events;
    return host->events != NULL ? 0 : errmsg_set(err, -1, "out of memory");
}

static struct http_limits http_limits(const struct config *config)
{
    return (struct http_limits){
        .client_conns_max = config->reloadable.http_conns_per_client_max,
        .requests = config->reloadable.rpc_rate,
        .reads = config->reloadable.read_rate,
        .writes = config->reloadable.write_rate,
        .enforced = config->reloadable.request_limits_enforced,
    };
}

int host_start_http(struct host *host, struct http_options *options, struct errmsg *err)
{
    const struct config *config = host->config;

    if (monitor_new(host->loop, &host->monitor) != 0) {
        return errmsg_set(err, -1, "out of memory");
    }
    host->v1.store = options->store;
    host->v1.replica = options->replica;
    host->v1.agent = host->agent;
    host->v1.monitor = host->monitor;

    options->loop = host->loop;
    options->addresses = config->http_address != NULL ? config->http_address : config->client_addr;
    options->port = config->http_port;
    options->routes =
        v1_routes_with_ui(&host->v1, options->upstream != NULL ? v1_client_routes : v1_routes);
    options->home = config->ui_path;
    options->context = &host->v1;
    options->response_headers = config->http_response_headers;
    options->blocked_prefixes = (const char *const *)config->http_blocked_prefixes;
    options->blocked_count = config->http_blocked_count;
    options->unprintable = config->http_unprintable;
    options->datacenter = config->datacenter;
    options->spool_dir = host->v1.spool_dir;
    options->node_name = config->node_name;
    options->acl = &config->acl;
    options->writers = config->http_writers.count > 0 ? &config->http_writers : NULL;
    options->tls = config->https_port > 0 ? &host->https : NULL;
    options->limits = http_limits(config);
    options->metrics = host->metrics;
    return http_server_new(options, &host->http, err);
}

void host_reload_http(struct host *host)
{
    const struct http_limits limits = http_limits(host->config);

    if (host->http != NULL) {
        http_server_limit(host->http, &limits);
    }
}

void host_stop_monitor(struct host *host)
{
    host->v1.monitor = NULL; /* Nobody can begin to follow. */
    monitor_free(host->monitor);
    host->monitor = NULL;
}

void host_stop_http(struct host *host)
{
    if (host->http != NULL) {
        http_server_free(host->http); /* Ends its read transaction, before the store is closed. */
        host->http = NULL;
    }
    events_free(host->events);
    host->events = NULL;
}
