/* Sets up the process's metrics, updates the gauges that describe its components, and sends metrics
 * to statsd. */

#include <limits.h>
#include <malloc.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "server/base/monitor.h"
#include "server/base/usage.h"
#include "server/daemon/daemon_internal.h"
#include "server/net/address.h"

enum { STATSD_PORT = 8125, STATSD_PACKET_BYTES = 1400 };

static bool statsd_is_fed(const struct config *config)
{
    return config->statsd_addresses[0][0] != '\0' || config->statsd_addresses[1][0] != '\0';
}

int daemon_metrics_start(struct daemon *daemon, struct errmsg *err)
{
    const struct config *config = daemon->config;
    char hostname[HOST_NAME_MAX + 1] = "";
    struct metrics_options options = {
        .prefix = config->metrics_prefix,
        .node = config->node_name,
        .filter_default = config->metrics_filter_default,
        .filters = (const char *const *)config->metrics_filters,
        .filter_count = config->metrics_filter_count,
    };

    /* As in Consul, gauge names include the host name only if Prometheus or statsd is enabled. */
    if ((config->prometheus_retention_ns > 0 || statsd_is_fed(config)) &&
        !config->metrics_disable_hostname) {
        (void)gethostname(hostname, sizeof(hostname) - 1); /* On failure, the name stays empty. */
        options.hostname = hostname[0] == '\0' ? NULL : hostname;
    }
    if (metrics_new(&options, uv_hrtime() / 1000000, &daemon->metrics) != 0) {
        return errmsg_set(err, -1, "out of memory");
    }
    return 0;
}

static void metrics_read_runtime(struct metrics *metrics)
{
    const struct mallinfo2 heap = mallinfo2();
    struct usage usage;

    usage_read(&usage);
    metrics_gauge(metrics, METRIC_RUNTIME_ALLOC_BYTES, (double)(heap.uordblks + heap.hblkhd));
    metrics_gauge(metrics, METRIC_RUNTIME_SYS_BYTES, (double)(heap.arena + heap.hblkhd));
    metrics_gauge(metrics, METRIC_RUNTIME_OPEN_FILES, usage.open_fds);
    metrics_gauge(metrics, METRIC_RUNTIME_NUM_THREADS, usage.threads);
    metrics_gauge(metrics, METRIC_RUNTIME_RSS_BYTES, usage.resident_bytes);
    metrics_gauge(metrics, METRIC_RUNTIME_CPU_SECONDS, usage.cpu_seconds);
}

static void metrics_read_members(const struct daemon *daemon)
{
    size_t alive = 0, failed = 0;

    for (size_t i = 0; i < membership_count(daemon->membership); i++) {
        const enum member_status status = membership_at(daemon->membership, i)->status;

        alive += status == MEMBER_ALIVE ? 1 : 0;
        failed += status == MEMBER_FAILED ? 1 : 0;
    }
    metrics_gauge(daemon->metrics, METRIC_MEMBERS_ALIVE, (double)alive);
    metrics_gauge(daemon->metrics, METRIC_MEMBERS_FAILED, (double)failed);
}

void daemon_metrics_read(struct daemon *daemon)
{
    metrics_read_runtime(daemon->metrics);
    metrics_read_members(daemon);
    daemon_certificates_watch(daemon);
    daemon->role->read_metrics(daemon->context);
    http_server_metrics(daemon->http);
    if (daemon->agent != NULL) {
        metrics_gauge(daemon->metrics, METRIC_AGENT_CHECKS_UNREPORTED,
                      (double)agent_unreported_checks(daemon->agent));
    }
    metrics_gauge(daemon->metrics, METRIC_MONITOR_CLIENTS, (double)monitor_count(daemon->monitor));
}

/* --- statsd --- */

/* The statsd lines of one interval, kept while the receiver's name is being resolved. */
struct statsd_batch {
    uv_getaddrinfo_t resolve;
    struct daemon *daemon;
    struct buffer lines;
};

/* Sends the batch over UDP. As is usual with statsd, packets that cannot be sent are dropped. */
static void statsd_on_resolved(uv_getaddrinfo_t *resolve, int status, struct addrinfo *found)
{
    struct statsd_batch *batch = resolve->data;
    const struct addrinfo *to = found;

    while (to != NULL && to->ai_family != AF_INET && to->ai_next != NULL) {
        /* Prefer an IPv4 address, as Go does. If a name such as localhost resolved to ::1 and
         * statsd listened only on IPv4, the UDP packets would be lost without an error. */
        to = to->ai_next;
    }
    const int fd =
        to == NULL ? -1 : socket(to->ai_family, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    struct slice rest = buffer_slice(&batch->lines);
    const char *end;

    while (fd >= 0 &&
           (end = memrchr(rest.data, '\n',
                          rest.size < STATSD_PACKET_BYTES ? rest.size : STATSD_PACKET_BYTES)) !=
               NULL) {
        const size_t size = (size_t)(end + 1 - rest.data);

        (void)sendto(fd, rest.data, size, 0, to->ai_addr, to->ai_addrlen);
        rest = slice_from(end + 1, rest.size - size);
    }
    if (fd >= 0) {
        (void)close(fd);
    } else {
        log_write(LOG_WARN, "agent", "cannot send metrics to statsd: error=\"%s\"",
                  uv_strerror(status < 0 ? status : UV_EMFILE));
    }
    batch->daemon->statsd_batches--;
    uv_freeaddrinfo(found);
    buffer_deinit(&batch->lines);
    free(batch);
}

static void statsd_send(struct daemon *daemon, const char *address, const char *tags)
{
    const struct addrinfo hints = {.ai_socktype = SOCK_DGRAM};
    struct statsd_batch *batch = address[0] == '\0' ? NULL : calloc(1, sizeof(*batch));
    char name[CONFIG_HOST_BYTES_MAX + 1], service[8];
    uint16_t port;
    int rc = UV_EINVAL;

    if (batch == NULL) {
        return;
    }
    batch->daemon = daemon;
    batch->resolve.data = batch;
    daemon->statsd_batches++;
    metrics_put_statsd(daemon->metrics, tags, &batch->lines);
    if (address_parse(address, STATSD_PORT, name, sizeof(name), &port)) {
        (void)snprintf(service, sizeof(service), "%u", port);
        rc = uv_getaddrinfo(daemon->loop, &batch->resolve, statsd_on_resolved, name, service,
                            &hints);
    }
    if (rc != 0) {
        statsd_on_resolved(&batch->resolve, rc, NULL);
    }
}

static void statsd_feed(struct daemon *daemon)
{
    const struct config *config = daemon->config;
    struct buffer tags = {0};

    for (size_t i = 0; i < json_array_size(config->statsd_tags); i++) {
        buffer_printf(&tags, "%s%s", i > 0 ? "," : "",
                      json_string_value(json_array_get(config->statsd_tags, i)));
    }
    buffer_append_char(&tags, '\0');
    /* Drop this interval's metrics if the previous interval's are still waiting for the statsd
     * server's name to be resolved. */
    if (!tags.failed && daemon->statsd_batches == 0) {
        statsd_send(daemon, config->statsd_addresses[0], NULL);
        statsd_send(daemon, config->statsd_addresses[1], tags.data);
    }
    buffer_deinit(&tags);
}

void daemon_metrics_tick(struct daemon *daemon, uint64_t now_ms)
{
    if (!metrics_is_due(daemon->metrics, now_ms)) {
        return;
    }
    /* Update the gauges before the metrics interval ends. A client agent skips that work unless
     * statsd or a client that streams metrics will receive them. It still checks its certificates,
     * so that problems are logged. */
    if (daemon->config->server || statsd_is_fed(daemon->config) ||
        !LIST_EMPTY(&daemon->v1.metrics_streams)) {
        daemon_metrics_read(daemon);
    } else {
        daemon_certificates_watch(daemon);
    }
    metrics_turn(daemon->metrics, now_ms, (int64_t)time(NULL));
    v1_metrics_turned(&daemon->v1);
    statsd_feed(daemon);
}
