#include "server/daemon/daemon.h"

#include <assert.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sysexits.h>
#include <unistd.h>

#include "server/base/duration.h"
#include "server/base/version.h"
#include "server/daemon/daemon_internal.h"
#include "server/daemon/process.h"
#include "server/net/activation.h"
#include "server/net/reload_socket.h"

enum {
    HOST_DRAIN_MS_MAX = 5000, /* how long an orderly stop waits for requests in flight */
    HOST_CLOSE_MS_MAX = 5000, /* and then for what they closed to call back */
    HOST_WATCHDOG_MS = 250,   /* how often the loop's stalls are measured on a server */
    HOST_SLOW_MS = 1000,      /* and on a client agent, which rather sleeps */
    HOST_STALL_MS_WARN = 500, /* a stall that is worth a line in the log */
    HOST_SETTLED_MS = 5000,   /* by then the start is over */
};

/* What only the life cycle needs: on host_run's stack. */
struct host_life {
    struct host *host;
    uv_loop_t loop;
    uv_signal_t on_term, on_int, on_hup;
    struct reload_socket reload_socket;
    uv_timer_t watchdog;
    uv_timer_t close_guard;
    uint64_t watchdog_ms;     /* how often it looks */
    uint64_t watchdog_due_ms; /* by uv_hrtime, not the loop's cached clock */
    uint64_t pulse_ms;        /* when the service manager is told next that the loop runs */
    uint64_t trim_ms;         /* when free memory is given back next */
    uint64_t stall_ms_max;    /* longest stall so far */
    uint64_t settled_ms;      /* when what the start alone has needed is dropped; 0: it was */
    int lock_fd;              /* data_dir/.lock, held while we run; -1 in -dev */
    int exit_status;
    bool handles_open;
    bool pid_file_written; /* else the one that is there is another process's */
    bool leave_requested;  /* it stops because /v1/agent/leave asked for it, not a signal */
};

static int host_prepare(struct host_life *life, struct errmsg *err)
{
    struct host *host = life->host;
    const char *dir = host->config->data_dir;

    if (dir != NULL &&
        (process_make_folder(dir, err) != 0 || process_lock_folder(dir, &life->lock_fd, err) != 0 ||
         (host->config->server && process_mark_folder(dir, err) != 0))) {
        return -1;
    }
    const int rc = process_choose_node_id(dir, host->config->node_id, host->config->server,
                                          &host->node_id, err);

    uuid_format(&host->node_id, host->node_id_text);
    return rc;
}

/* On standard output, in Consul's words, which scripts wait for. */
static void host_print_banner(const struct host *host)
{
    const struct config *config = host->config;

    printf("==> Starting Proconsul agent...\n"
           "           Version: '%s' (answers as Consul %s)\n"
           "           Node ID: '%s'\n"
           "         Node name: '%s'\n"
           "        Datacenter: '%s'\n"
           "            Server: %s (Bootstrap: %s)\n"
           "       Client Addr: [%s] (HTTP: %d, DNS: %d)\n"
           "      Cluster Addr: %s (RPC: %d, LAN: %d)\n\n"
           "==> Log data will now stream in as it occurs:\n\n",
           PROCONSUL_VERSION, PROCONSUL_CONSUL_VERSION, host->node_id_text, config->node_name,
           config->datacenter, config->server ? "true" : "false",
           config->bootstrap ? "true" : "false", config->client_addr, config->http_port,
           config->dns_port, config->advertise_addr, config->server_port, config->serf_lan_port);
    (void)fflush(stdout); /* A banner that cannot be printed is no reason not to serve. */
}

/* --- parts --- */

struct link_identity host_identity(const struct host *host)
{
    const struct config *config = host->config;
    struct link_identity self = {.id = host->node_id,
                                 .serf_port = (uint16_t)config->serf_lan_port,
                                 .server_port =
                                     (uint16_t)(config->server ? config->server_port : 0)};

    (void)snprintf(self.name, sizeof(self.name), "%s", config->node_name);
    (void)snprintf(self.datacenter, sizeof(self.datacenter), "%s", config->datacenter);
    (void)snprintf(self.address, sizeof(self.address), "%s", config->advertise_addr);
    return self;
}

static void host_on_member(void *context, const struct member *member)
{
    struct host *host = context;

    (void)member;
    if (host->agent != NULL) {
        agent_cluster_size(host->agent, membership_count(host->membership));
    }
    host->role->on_member(host->owner);
}

/* What the catalog has of its services may be long past. */
static void host_on_back(void *context)
{
    struct host *host = context;

    log_write(LOG_INFO, "agent", "the others are heard again, comparing all with the catalog");
    if (host->role->on_back != NULL) {
        host->role->on_back(host->owner);
    }
    if (host->agent != NULL) { /* Else it has yet to start, and begins so. */
        agent_settle(host->agent);
    }
}

/* As in Consul: the service manager starts a new attempt, or somebody looks. */
static void host_on_alone(void *context)
{
    const struct host *host = context;

    uv_stop(host->loop);
}

static void host_on_gossip(void *context, const struct gossip_event *event)
{
    struct host *host = context;

    v1_hear(&host->v1, event);
}

int host_start_membership(struct host *host, const struct uuid *cluster_id, struct errmsg *err)
{
    const struct config *config = host->config;
    const struct config_gossip *lan = &config->gossip_lan;
    struct membership_options options = {
        .loop = host->loop,
        .self = host_identity(host),
        .bind_addr = config->serf_lan,
        .join = (const char *const *)config->retry_join,
        .join_count = config->retry_join_count,
        .join_interval_ms = config->retry_interval_ms,
        .join_attempts_max = config->retry_max,
        .data_dir = config->data_dir,
        .rejoin_after_leave = config->rejoin_after_leave,
        .acls = config->acl.enabled,
        .bootstrap = config->bootstrap,
        .bootstrap_expect = config->bootstrap_expect,
        .timing = {.probe_interval_ms = lan->probe_interval_ms,
                   .probe_timeout_ms = lan->probe_timeout_ms,
                   .gossip_interval_ms = lan->gossip_interval_ms,
                   .gossip_nodes = lan->gossip_nodes,
                   .suspicion_mult = lan->suspicion_mult,
                   .retransmit_mult = lan->retransmit_mult},
        .forget_failed_s = config->reconnect_timeout_s,
        .encrypt = config->encrypt,
        .forget_keys = config->disable_keyring_file,
        .accept_plain = !config->encrypt_verify_incoming,
        .send_plain = !config->encrypt_verify_outgoing,
        .allowed = (const char *const *)config->serf_lan_allowed,
        .allowed_count = config->serf_lan_allowed_count,
        .on_change = host_on_member,
        .on_event = host_on_gossip,
        .on_back = host_on_back,
        .on_alone = host_on_alone,
        .host = host,
        .metrics = host->metrics,
    };

    if (cluster_id != NULL) {
        options.self.cluster_id = *cluster_id;
    }
    const int rc = membership_new(&options, &host->membership, err);
    host->v1.membership = host->membership;
    return rc != 0 ? rc : host_security_use_keys(host, err);
}

void host_stop_membership(struct host *host)
{
    membership_free(host->membership);
    host->membership = NULL;
}

static void host_on_settled(void *context)
{
    struct host *host = context;

    if (host->membership != NULL) { /* else a test's */
        membership_synced(host->membership);
    }
}

int host_start_agent(struct host *host, const struct agent_catalog *catalog, struct errmsg *err)
{
    const struct agent_options options = {
        .loop = host->loop,
        .config = host->config,
        .node_id = host->node_id_text,
        .open_files = host->open_files_before,
        .tls = host->config->tls_for_checks ? &host->trust.certified : NULL,
        .catalog = *catalog,
        .on_settled = host_on_settled,
        .host = host,
    };

    return agent_new(&options, &host->agent, err);
}

void host_stop_agent(struct host *host)
{
    if (host->agent != NULL) {
        host->v1.agent = NULL;
        agent_free(host->agent);
        host->agent = NULL;
    }
}

int host_reload(struct host *host, struct errmsg *err)
{
    struct host_certificates certificates;
    struct config *config;
    struct errmsg cause;

    log_write(LOG_INFO, "agent", "Reloading configuration...");
    if (config_reload(host->config, &config, err) != 0) {
        log_write(LOG_ERROR, "agent", "Reload failed, all stays as it was: %s", err->text);
        return -1;
    }
    if (host_certificates_read(config, &certificates, &cause) != 0) {
        (void)errmsg_set(err, -1, "Failed reloading tls configuration: %.400s", cause.text);
        log_write(LOG_ERROR, "agent", "Reload failed, all stays as it was: %s", err->text);
        config_free(config);
        return -1;
    }
    if (host->agent != NULL && agent_reload(host->agent, config, err) != 0) {
        log_write(LOG_ERROR, "agent", "Reload of services and checks failed: %s", err->text);
        host_certificates_free(&certificates);
        config_free(config);
        return -1;
    }
    log_level_set(config->reloadable.log_level);
    host_security_reload(host, config, &certificates);
    host->role->reload(host->owner, config);
    /* Others hold pointers into the configuration that we started with: it stays, and takes over
     * what can change. */
    json_t *services = host->config->services;
    json_t *checks = host->config->checks;
    host->config->services = config->services;
    host->config->checks = config->checks;
    host->config->reloadable = config->reloadable;
    host->config->dns.only_passing = config->dns.only_passing; /* The page asks for it. */
    host_reload_http(host);
    host_watches_set(host, host->stopping ? NULL : config);
    config->services = services;
    config->checks = checks;
    config_free(config);
    log_write(LOG_INFO, "agent",
              "Configuration reload complete: services, checks, DNS, log level, limits, snapshots, "
              "certificates, tokens, watches");
    return 0;
}

/* --- signals --- */

static void host_on_drained(void *context)
{
    struct host *host = context;

    uv_stop(host->loop);
}

void host_drain(struct host *host)
{
    /* They would hold the drain up: nothing else ends them. */
    host_stop_monitor(host);
    http_server_drain(host->http, HOST_DRAIN_MS_MAX, host_on_drained, host);
}

/* One that comes when the process is stopping already. */
static void host_stop_signalled(void *context)
{
    struct host_life *life = context;

    if (life->leave_requested) {
        /* The first from outside, the service manager's as a rule: `consul leave`, and once that
         * has its answer SIGTERM. */
        life->leave_requested = false;
        log_write(LOG_INFO, "agent", "leaving already; another signal ends the process at once");
        return;
    }
    log_write(LOG_WARN, "agent", "second signal, exiting at once");
    _exit(1); /* What was acknowledged is on disk already. */
}

static void host_on_signal(uv_signal_t *handle, int signal_number)
{
    struct host_life *life = handle->data;
    struct host *host = life->host;
    const struct config *config = host->config;
    const bool interrupt = signal_number == SIGINT;
    struct errmsg ignored;

    if (signal_number == SIGHUP) {
        log_write(LOG_INFO, "agent", "Caught: signal=hangup");
        (void)host_reload(host, &ignored); /* It was logged. */
        return;
    }
    log_write(LOG_INFO, "agent", "Caught: signal=%s", interrupt ? "interrupt" : "terminated");
    if (host->stopping) {
        host_stop_signalled(life);
        return;
    }
    const bool leave = host->leaving ||
                       (interrupt ? !config->skip_leave_on_interrupt : config->leave_on_terminate);
    /* Consul's statuses: 0 only for one that leaves. */
    life->exit_status = leave ? 0 : 1;
    log_write(LOG_INFO, "agent",
              leave ? "Gracefully shutting down agent..." : "Graceful shutdown disabled. Exiting");
    host->stopping = true;
    host_watches_set(host, NULL);
    process_notify("STOPPING=1");
    life->leave_requested = host->leaving;
    host->leaving = leave;
    host->role->end(host->owner);
}

/* --- the loop --- */

/* Due every life->watchdog_ms: as late as it comes, so long the loop was busy, or the process
 * stopped. */
static void host_on_watchdog(uv_timer_t *handle)
{
    struct host_life *life = handle->data;
    struct host *host = life->host;
    const uint64_t now_ms = uv_hrtime() / 1000000;
    const uint64_t late_ms = duration_since_ms(life->watchdog_due_ms, now_ms);

    if (late_ms > life->stall_ms_max) {
        life->stall_ms_max = late_ms;
    }
    if (late_ms > HOST_STALL_MS_WARN) {
        log_write(LOG_WARN, "agent", "the loop stalled: duration=%llums longest=%llums",
                  (unsigned long long)late_ms, (unsigned long long)life->stall_ms_max);
    }
    metrics_time_ns(host->metrics, METRIC_LOOP_STALL, late_ms * 1000000);
    metrics_gauge(host->metrics, METRIC_LOOP_STALL_MAX, (double)life->stall_ms_max);
    if (!host->stopping) {
        host->role->tick(host->owner, late_ms + life->watchdog_ms);
        host_metrics_tick(host, now_ms);
        host_coordinate_tick(host, now_ms);
        host_watches_tick(host);
        activation_tick();
    }
    if (now_ms >= life->pulse_ms) {
        life->pulse_ms = now_ms + process_pulse();
    }
    if (now_ms >= life->trim_ms) {
        life->trim_ms = now_ms + HOST_SETTLED_MS;
        process_tame_allocator(true);
        process_trim();
    }
    if (life->settled_ms != 0 && now_ms >= life->settled_ms) {
        life->settled_ms = 0;
        process_drop_start();
    }
    life->watchdog_due_ms = now_ms + life->watchdog_ms;
}

static int host_open_handles(struct host_life *life, struct errmsg *err)
{
    uv_signal_t *const signals[] = {&life->on_term, &life->on_int, &life->on_hup};
    const int numbers[] = {SIGTERM, SIGINT, SIGHUP};
    int rc = uv_loop_init(&life->loop);

    if (rc != 0) {
        return errmsg_set(err, -1, "cannot start the event loop: %s", uv_strerror(rc));
    }
    life->host->loop = &life->loop;
    life->handles_open = true;
    (void)uv_timer_init(&life->loop, &life->close_guard); /* cannot fail, nor can these */
    (void)uv_timer_init(&life->loop, &life->watchdog);
    life->close_guard.data = life;
    life->watchdog.data = life;
    life->watchdog_ms = life->host->config->server ? HOST_WATCHDOG_MS : HOST_SLOW_MS;
    life->watchdog_due_ms = uv_hrtime() / 1000000 + life->watchdog_ms;
    (void)uv_timer_start(&life->watchdog, host_on_watchdog, life->watchdog_ms, life->watchdog_ms);
    uv_unref((uv_handle_t *)&life->watchdog);
    for (size_t i = 0; i < 3; i++) {
        const int init_rc = uv_signal_init(&life->loop, signals[i]);

        assert(init_rc == 0); /* fails on broken loops only */
        signals[i]->data = life;
        rc = uv_signal_start(signals[i], host_on_signal, numbers[i]);
        if (rc != 0) {
            return errmsg_set(err, -1, "cannot catch signals: %s", uv_strerror(rc));
        }
        uv_unref((uv_handle_t *)signals[i]);
    }
    return 0;
}

static void host_on_close_guard(uv_timer_t *handle)
{
    const struct host_life *life = handle->data;

    log_write(LOG_ERROR, "agent", "parts of the %s did not close in %d ms", life->host->role->name,
              HOST_CLOSE_MS_MAX);
    uv_stop(handle->loop);
}

/* Runs the loop until all that the parts closed has called back, bounded. False: something has not,
 * and may still use its memory. */
static bool host_close_handles(struct host_life *life)
{
    if (!life->handles_open) {
        return true;
    }
    uv_close((uv_handle_t *)&life->on_term, NULL);
    uv_close((uv_handle_t *)&life->on_int, NULL);
    uv_close((uv_handle_t *)&life->on_hup, NULL);
    uv_close((uv_handle_t *)&life->watchdog, NULL);
    reload_socket_close(&life->reload_socket);
    (void)uv_timer_start(&life->close_guard, host_on_close_guard, HOST_CLOSE_MS_MAX, 0);
    uv_unref((uv_handle_t *)&life->close_guard);
    (void)uv_run(&life->loop, UV_RUN_DEFAULT);
    uv_close((uv_handle_t *)&life->close_guard, NULL);
    (void)uv_run(&life->loop, UV_RUN_NOWAIT);
    const int rc = uv_loop_close(&life->loop);
    if (rc != 0) {
        log_write(LOG_WARN, "agent", "the event loop was not empty at exit: %s", uv_strerror(rc));
    }
    return rc == 0;
}

/* --- life --- */

static int host_on_reload_request(void *context, struct errmsg *err)
{
    return host_reload(context, err);
}

static int host_open_reload_socket(struct host_life *life, struct errmsg *err)
{
    const char *path = getenv("PROCONSUL_RELOAD_SOCKET");

    if (path == NULL) {
        return 0;
    }
    life->reload_socket.reload = host_on_reload_request;
    life->reload_socket.context = life->host;
    return reload_socket_open(&life->reload_socket, &life->loop, path, err);
}

/* The cluster's ports are never taken from the service manager. */
static void host_note_cluster_ports(const struct config *config)
{
    activation_note_port("gossip", SOCK_STREAM, config->serf_lan, (uint16_t)config->serf_lan_port);
    activation_note_port("gossip", SOCK_DGRAM, config->serf_lan, (uint16_t)config->serf_lan_port);
    if (config->server) {
        activation_note_port("RPC", SOCK_STREAM, config->bind_addr, (uint16_t)config->server_port);
    }
}

static int host_start(struct host_life *life, struct errmsg *err)
{
    struct host *host = life->host;
    const struct config *config = host->config;

    if (activation_begin(err) != 0 || host_prepare(life, err) != 0 ||
        host_open_handles(life, err) != 0 || host_open_reload_socket(life, err) != 0) {
        return -1;
    }
    host_note_cluster_ports(config);
    if (!log_is_json()) {
        host_print_banner(host);
    }
    log_write(LOG_INFO, "agent", "Starting Proconsul: version=%s node=%s id=%s", PROCONSUL_VERSION,
              config->node_name, host->node_id_text);
    if (host_metrics_start(host, err) != 0 || host_security_start(host, err) != 0 ||
        host->role->start(host->owner, err) != 0) {
        return -1;
    }
    if (config->pid_file != NULL) {
        life->pid_file_written = process_write_pid_file(config->pid_file, err) == 0;
        if (!life->pid_file_written && config->server) {
            return -1;
        }
        if (!life->pid_file_written) { /* The host's programs need their agent all the same. */
            log_write(LOG_WARN, "agent", "%s", err->text);
        }
    }
    host_security_report(host);
    activation_end();
    host_watches_set(host, config);
    process_notify("READY=1");
    if (log_is_json()) {
        log_write(LOG_INFO, "agent", "Consul agent running!");
    } else {
        printf("==> Consul agent running!\n"); /* as Consul says it: scripts wait for this line */
    }
    (void)fflush(stdout);
    return 0;
}

int host_run(struct host *host, const struct host_role *role, void *owner, struct config *config)
{
    struct host_life life = {.host = host, .lock_fd = -1, .exit_status = 1};
    struct errmsg err = {""};

    host->role = role;
    host->owner = owner;
    host->config = config;
    log_level_set(config->reloadable.log_level);
    process_tame_allocator(false);
    process_reset_signals();
    host->open_files_before = process_raise_open_files();

    if (host_start(&life, &err) == 0) {
        life.watchdog_due_ms = uv_hrtime() / 1000000 + life.watchdog_ms;
        life.settled_ms = uv_hrtime() / 1000000 + HOST_SETTLED_MS;
        (void)uv_run(&life.loop, UV_RUN_DEFAULT);
        log_write(LOG_INFO, "agent", "Requesting shutdown");
    } else {
        if (activation_explain_failure(&err)) {
            life.exit_status = EX_CONFIG; /* The unit does not restart after this status. */
        }
        log_write(LOG_ERROR, "agent", "Error starting agent: error=\"%s\"", err.text);
        (void)fprintf(stderr, "==> %s\n", err.text);
    }

    const bool guarded = process_guard_start(host_stop_signalled, &life);
    host_watches_set(host, NULL);
    role->stop(owner);
    if (guarded) {
        process_guard_end();
    }
    const bool closed = host_close_handles(&life);
    if (life.pid_file_written) {
        (void)unlink(config->pid_file); /* an operator may have been faster */
    }
    log_write(LOG_INFO, "agent", "shutdown complete");
    log_write(LOG_INFO, "agent", "Exit code: code=%d", life.exit_status);
    if (life.lock_fd >= 0) {
        (void)close(life.lock_fd); /* gives up the lock */
    }
    if (!closed) {
        (void)fflush(stdout);
        _exit(life.exit_status); /* A worker hangs, on a disk or a name server: exit() waits. */
    }
    host_security_stop(host);
    metrics_free(host->metrics);
    config_free(config);
    return life.exit_status;
}
