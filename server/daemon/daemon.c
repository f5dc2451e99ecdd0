/* The life cycle of an agent process: startup, signals, configuration reloads and shutdown. */

#include "server/daemon/daemon.h"

#include <assert.h>
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sysexits.h>
#include <unistd.h>

#include "kv/util/units.h"
#include "server/base/data_format.h"
#include "server/base/duration.h"
#include "server/base/file.h"
#include "server/base/notify.h"
#include "server/base/version.h"
#include "server/daemon/daemon_installed.h"
#include "server/daemon/daemon_internal.h"
#include "server/daemon/daemon_scopes.h"
#include "server/daemon/process.h"
#include "server/net/activation.h"
#include "server/net/address.h"
#include "server/net/reload_socket.h"
#include "server/state/tables/site_token.h"

enum {
    DAEMON_DRAIN_MS_MAX = 5000, /* longest wait for HTTP requests in progress during shutdown */
    DAEMON_CLOSE_MS_MAX = 5000, /* longest wait for event loop handles to close during shutdown */
    /* A server checks for event loop stalls and does its periodic work at least this often. It
     * normally does so earlier, through daemon_tick, but not within half of this time. */
    DAEMON_WATCHDOG_MS = 400,
    /* The same for a client agent. The value slightly exceeds gossip's probe interval, so that the
     * work normally shares the probe's wake-up. */
    DAEMON_SLOW_MS = 1100,
    /* a warning is logged if the event loop stalls for longer than this */
    DAEMON_STALL_MS_WARN = 500,
    DAEMON_CALM_MS = 10 * 1000, /* This time without a stall ends a series of stalls. */
    /* This long after startup, the program pages that only startup needed are dropped from memory.
     * Free heap memory is also returned to the system at this interval. */
    DAEMON_TRIM_MS = 5000,
    /* How often a client agent repeats process_drop_start. Some code runs once but late: OpenSSL's
     * initialization for the first repair datagram alone maps 2 MiB. */
    DAEMON_DROP_MS = 60 * 1000,
};

/* State that only this file needs for startup and shutdown. It lives on the stack of daemon_run. */
struct daemon_life {
    struct daemon *daemon;
    uv_loop_t loop;
    uv_signal_t on_term, on_int, on_hup;
    uv_timer_t reload; /* runs between a SIGHUP and its reload */
    struct reload_socket reload_socket;
    uv_timer_t watchdog;
    uv_timer_t close_guard;
    uint64_t watchdog_ms;     /* interval of the watchdog timer */
    uint64_t watchdog_due_ms; /* when the timer should fire next, by uv_hrtime */
    uint64_t pulse_ms;        /* when to send the next keep-alive to the service manager */
    uint64_t trim_ms;         /* when to return free memory to the system next */
    uint64_t stall_ms_max;    /* longest stall of the event loop so far */
    /* when to drop the program pages that only startup needed; 0 for never again */
    uint64_t drop_pages_ms;
    struct agent_release *release; /* set between a signal and the shutdown that it has asked for */
    int lock_fd;                   /* holds the lock on data_dir/.lock; -1 with -dev */
    int exit_status;
    bool handles_open;
    bool pid_file_written; /* this process wrote the pid file, and so removes it at exit */
    bool leave_requested;  /* /v1/agent/leave started the shutdown, and no signal has followed */
};

static int daemon_prepare(struct daemon_life *life, struct errmsg *err)
{
    struct daemon *daemon = life->daemon;
    const char *dir = daemon->config->data_dir;

    if (dir != NULL && (process_make_directory(dir, err) != 0 ||
                        process_lock_directory(dir, &life->lock_fd, err) != 0)) {
        if (daemon->config->server || !file_is_disk_fault(errno)) {
            return -1;
        }
        log_write(LOG_ERROR, "agent", "starting although data_dir is not writable: %s", err->text);
    }
    if (dir != NULL && daemon->config->server && data_format_check(dir, err) != 0) {
        return -1;
    }
    /* The name comes first, because an ID without a name marks the directory of an earlier version.
     * A disk that fails here also fails below, where that is reported. */
    if (dir != NULL) {
        (void)config_save_node_name(daemon->config);
    }
    const int rc = process_choose_node_id(dir, daemon->config->node_id, daemon->config->server,
                                          &daemon->node_id, &daemon->restarted, err);

    uuid_format(&daemon->node_id, daemon->node_id_text);
    if (rc == 0) {
        process_next_sequence(dir, &daemon->node_id, &daemon->sequence_source,
                              &daemon->sequence_start);
    }
    return rc;
}

/* Prints the startup banner to standard output. It follows Consul's wording, because scripts wait
 * for it. */
static void daemon_print_banner(const struct daemon *daemon)
{
    const struct config *config = daemon->config;

    printf("==> Starting Proconsul agent...\n"
           "           Version: '%s' (answers as Consul %s)\n"
           "           Node ID: '%s'\n"
           "         Node name: '%s'\n"
           "        Datacenter: '%s'\n"
           "            Server: %s (Bootstrap: %s)\n"
           "       Client Addr: [%s] (HTTP: %d, DNS: %d)\n"
           "      Cluster Addr: %s (RPC: %d, LAN: %d)\n\n"
           "==> Log data will now stream in as it occurs:\n\n",
           PROCONSUL_VERSION, PROCONSUL_CONSUL_VERSION, daemon->node_id_text, config->node_name,
           config->datacenter, config->server ? "true" : "false",
           config->bootstrap ? "true" : "false", config->client_addr, config->http_port,
           config->dns_port, config->advertise_addr, config->server_port, config->serf_lan_port);
    (void)fflush(stdout); /* Failing to print the banner must not prevent startup. */
}

/* --- components --- */

struct link_identity daemon_identity(const struct daemon *daemon)
{
    const struct config *config = daemon->config;
    struct link_identity self = {.id = daemon->node_id,
                                 .serf_port = (uint16_t)config->serf_lan_port,
                                 .server_port =
                                     (uint16_t)(config->server ? config->server_port : 0)};

    (void)snprintf(self.name, sizeof(self.name), "%s", config->node_name);
    (void)snprintf(self.datacenter, sizeof(self.datacenter), "%s", config->datacenter);
    (void)snprintf(self.address, sizeof(self.address), "%s", config->advertise_addr);
    return self;
}

static void daemon_on_member(void *context, const struct member *member)
{
    struct daemon *daemon = context;

    if (daemon->agent != NULL) {
        agent_cluster_size(daemon->agent, membership_count(daemon->membership));
    }
    daemon->role->on_member(daemon, member);
}

static void daemon_on_gossip_tick(void *context)
{
    daemon_tick(context);
}

/* Called when gossip reaches other members again after this node was cut off. The catalog's records
 * of this node's services may have become out of date meanwhile, so the agent syncs them again. */
static void daemon_on_back(void *context)
{
    struct daemon *daemon = context;

    log_write(LOG_INFO, "agent", "gossip connectivity restored, resyncing with the catalog");
    if (daemon->role->on_back != NULL) {
        daemon->role->on_back(daemon);
    }
    /* If the local services and checks have not started yet, they sync when they start. */
    if (daemon->agent != NULL) {
        agent_resync(daemon->agent);
    }
}

/* Ends the event loop once the HTTP server has drained, or retry_join has used up its attempts. In
 * the second case Consul exits too, so that the service manager restarts it or an operator notices.
 */
static void daemon_end_loop(void *context)
{
    const struct daemon *daemon = context;

    uv_stop(daemon->loop);
}

struct gossip_timing daemon_gossip_timing(const struct config_gossip *settings)
{
    return (struct gossip_timing){.probe_interval_ms = settings->probe_interval_ms,
                                  .probe_timeout_ms = settings->probe_timeout_ms,
                                  .gossip_interval_ms = settings->gossip_interval_ms,
                                  .gossip_nodes = settings->gossip_nodes,
                                  .suspicion_mult = settings->suspicion_mult,
                                  .retransmit_mult = settings->retransmit_mult};
}

static_assert((int)CONFIG_ADDRESSES_MAX <= (int)MEMBERSHIP_JOINS_MAX, "gossip takes every entry");

int daemon_start_membership(struct daemon *daemon, const struct uuid *cluster_id,
                            struct errmsg *err)
{
    const struct config *config = daemon->config;
    struct membership_options options = {
        .loop = daemon->loop,
        .self = daemon_identity(daemon),
        .bind_addr = config->serf_lan,
        .join = (const char *const *)config->retry_join,
        .join_count = config->retry_join_count,
        .join_interval_ms = config->retry_interval_ms,
        .join_attempts_max = config->retry_max,
        .data_dir = config->data_dir,
        .rejoin_after_leave = config->rejoin_after_leave,
        .acls = config->acl.enabled,
        .tls = tls_context_has_certificate(daemon->trust.certified),
        .uses_agent_ca = daemon_uses_agent_ca(daemon),
        .token_id = site_token_accessor(acl_secret_for(&config->acl, ACL_USE_AGENT)),
        .hidden = config->takeover,
        .bootstrap = config->bootstrap,
        .bootstrap_expect = config->bootstrap_expect,
        .timing = daemon_gossip_timing(&config->gossip_lan),
        .forget_failed_s = config->reconnect_timeout_s,
        .advertised_reconnect_s = config->advertised_reconnect_s,
        .encrypt = config->encrypt,
        .forget_keys = config->disable_keyring_file,
        .accept_plain = !config->encrypt_verify_incoming,
        .send_plain = !config->encrypt_verify_outgoing,
        .allowed = config->serf_lan_networks,
        .policy = admission_start(&daemon->admission, daemon->loop),
        .handlers = {.on_change = daemon_on_member,
                     .on_event = daemon_on_gossip,
                     .on_back = daemon_on_back,
                     .on_tick = daemon_on_gossip_tick,
                     .on_alone = daemon_end_loop,
                     .scope_state = daemon_scope_state,
                     .context = daemon},
        .metrics = daemon->metrics,
    };

    daemon->behind_nat = address_is_foreign(config->advertise_addr);
    if (cluster_id != NULL) {
        options.self.cluster_id = *cluster_id;
    }
    const int rc = membership_new(&options, &daemon->membership, err);
    daemon->v1.membership = daemon->membership;
    if (rc != 0) {
        return rc;
    }
    daemon_loss_start(daemon);
    return daemon_security_use_keys(daemon, err);
}

void daemon_stop_membership(struct daemon *daemon)
{
    admission_stop(&daemon->admission);
    membership_free(daemon->membership);
    daemon->membership = NULL;
}

static void daemon_on_synced(void *context)
{
    struct daemon *daemon = context;

    if (daemon->membership != NULL) { /* Gossip is missing only in tests. */
        membership_set_synced(daemon->membership, true);
    }
}

static void daemon_on_unsynced(void *context)
{
    struct daemon *daemon = context;

    if (daemon->membership != NULL) { /* Gossip is missing only in tests. */
        membership_set_synced(daemon->membership, false);
    }
}

int daemon_start_agent(struct daemon *daemon, const struct agent_catalog *catalog,
                       struct errmsg *err)
{
    const struct agent_options options = {
        .loop = daemon->loop,
        .config = daemon->config,
        .node_id = daemon->node_id_text,
        .open_files = daemon->open_files_before,
        .tls = &daemon->trust.certified,
        .check_cas = &daemon->check_cas,
        .catalog = *catalog,
        .on_synced = daemon_on_synced,
        .on_unsynced = daemon_on_unsynced,
        .context = daemon,
    };

    return agent_new(&options, &daemon->agent, err);
}

void daemon_stop_agent(struct daemon *daemon)
{
    if (daemon->agent != NULL) {
        agent_free(daemon->agent); /* This wakes the waiting requests, which use v1.agent. */
        daemon->v1.agent = NULL;
        daemon->agent = NULL;
    }
}

static void daemon_report_unapplied(struct daemon *daemon, const struct config *config)
{
    struct buffer *keys = &daemon->unapplied;

    buffer_clear(keys);
    config_list_unapplied(daemon->config, config, keys);
    /* A reload cannot turn encryption on or off. */
    if ((daemon->config->encrypt.key.size == 0) != (config->encrypt.key.size == 0)) {
        buffer_append_text(keys, " encrypt");
    }
    if (keys->size > 0) {
        log_write(LOG_WARN, "agent",
                  "these changed config keys take effect only after a restart:%.*s",
                  (int)keys->size, keys->data);
        notify_send("STATUS=Some settings need a restart");
    } else {
        notify_send("STATUS=All settings are applied"); /* The Ansible role reads this text. */
    }
}

/* Moves the reloaded DNS settings that the status and the web UI read into the running
 * configuration. */
static void daemon_adopt_dns(struct daemon *daemon, struct config *loaded)
{
    struct dns_config *running = &daemon->config->dns;

    running->only_passing = loaded->dns.only_passing;
    running->resolve_host_names = loaded->dns.resolve_host_names;
    running->recursor_count = loaded->dns.recursor_count;
    memcpy(running->recursors, loaded->dns.recursors, sizeof(running->recursors));
    DAEMON_ADOPT(daemon, loaded, dns_recursors);
}

/* Takes node_meta from `config`, which gets the old value. */
static void daemon_reload_meta(struct daemon *daemon, struct config *config)
{
    DAEMON_ADOPT(daemon, config, node_meta);
    if (daemon->agent != NULL && config->node_meta != daemon->config->node_meta &&
        !json_equal(config->node_meta, daemon->config->node_meta)) {
        agent_catalog_changed(daemon->agent); /* The comparison sends the node again. */
    }
}

int daemon_reload(void *context, struct errmsg *err)
{
    struct daemon *daemon = context;
    struct daemon_certificates certificates;
    struct config *config;
    struct errmsg cause;

    /* Some of the components that a reload changes may have been freed already. */
    if (daemon->stopping) {
        (void)errmsg_set(err, -1, "the agent is stopping, and reads its files at the next start");
        log_write(LOG_INFO, "agent", "Not reloading: %s", err->text);
        return -1;
    }
    log_write(LOG_INFO, "agent", "Reloading configuration...");
    daemon->reload_failed = true;
    if (config_reload(daemon->config, &config, err) != 0) {
        log_write(LOG_ERROR, "agent", "Reload failed, keeping the previous configuration: %s",
                  err->text);
        return -1;
    }
    if (daemon_certificates_read(config, &certificates, &cause) != 0) {
        (void)errmsg_set(err, -1, "Failed reloading tls configuration: %.400s", cause.text);
        log_write(LOG_ERROR, "agent", "Reload failed, keeping the previous configuration: %s",
                  err->text);
        config_free(config);
        return -1;
    }
    if (daemon->agent != NULL && agent_reload(daemon->agent, config, err) != 0) {
        log_write(LOG_ERROR, "agent", "Reload of services and checks failed: %s", err->text);
        daemon_certificates_free(&certificates);
        config_free(config);
        return -1;
    }
    daemon->reload_failed = false;
    log_level_set(config->reloadable.log_level);
    daemon_security_reload(daemon, config, &certificates);
    if (daemon->membership != NULL) {
        membership_set_key(daemon->membership, &config->encrypt);
        membership_set_tls(daemon->membership,
                           tls_context_has_certificate(daemon->trust.certified));
        membership_set_uses_agent_ca(daemon->membership, daemon_uses_agent_ca(daemon));
    }
    daemon->role->reload(daemon, config);
    /* Other components hold pointers into daemon->config, so do not replace it. Move the reloadable
     * settings into it instead. */
    DAEMON_ADOPT(daemon, config, services);
    DAEMON_ADOPT(daemon, config, checks);
    daemon->config->reloadable = config->reloadable;
    daemon_adopt_dns(daemon, config);
    daemon_reload_meta(daemon, config);
    daemon_metrics_reload(daemon, config);
    daemon_reload_http(daemon, config);
    daemon_files_reload(daemon, config);
    daemon_watches_set(daemon, config);
    daemon_report_unapplied(daemon, config);
    daemon_installed_load(daemon, config);
    config_free(config);
    log_write(LOG_INFO, "agent",
              "Configuration reload complete: services, checks, DNS, log level, limits, snapshots, "
              "certificates, tokens, watches");
    return 0;
}

/* --- signals --- */

void daemon_drain(void *context)
{
    struct daemon *daemon = context;

    /* End the log streams first, because they never finish and would delay the drain. */
    daemon_stop_monitor(daemon);
    daemon_stop_doctor(daemon);
    http_server_drain(daemon->http, DAEMON_DRAIN_MS_MAX, daemon_end_loop, daemon);
    v1_left(&daemon->v1, daemon->leaving ? NULL : "a signal has stopped it first");
    /* End the blocking queries that the agent serves itself, such as /v1/event/list. */
    if (daemon->agent != NULL) {
        agent_wake_soon(daemon->agent);
    }
}

/* Handles a signal that arrives when shutdown is already in progress. */
static void daemon_stop_signalled(void *context)
{
    struct daemon_life *life = context;

    if (life->leave_requested) {
        /* `consul leave` started the shutdown, and this is the first signal from outside. A service
         * manager typically runs `consul leave` and then sends SIGTERM, so let the graceful
         * shutdown continue. */
        life->leave_requested = false;
        log_write(LOG_INFO, "agent",
                  "already leaving the site; send another signal to exit immediately");
        return;
    }
    log_write(LOG_WARN, "agent", "caught a second signal, exiting immediately");
    log_flush();
    /* Exiting without cleanup is safe, because every acknowledged write is already on disk. */
    _exit(1);
}

static void daemon_begin_shutdown(void *context)
{
    struct daemon_life *life = context;
    struct daemon *daemon = life->daemon;
    const bool leave = daemon->leaving || (daemon->asked_to_leave && !daemon->config->server);

    agent_release_stop(life->release);
    life->release = NULL;
    /* As in Consul, the exit status is 0 only if the node leaves the cluster. */
    life->exit_status = leave ? 0 : 1;
    log_write(LOG_INFO, "agent",
              leave ? "Gracefully shutting down agent..." : "Graceful shutdown disabled. Exiting");
    daemon->stopping = true;
    daemon_watches_set(daemon, NULL);
    life->leave_requested = daemon->leaving;
    daemon->leaving = leave;
    daemon->role->end(daemon);
}

static void daemon_on_reload_due(uv_timer_t *handle)
{
    const struct daemon_life *life = handle->data;
    struct errmsg ignored;

    (void)daemon_reload(life->daemon, &ignored); /* daemon_reload logs any error. */
}

static void daemon_on_signal(uv_signal_t *handle, int signal_number)
{
    struct daemon_life *life = handle->data;
    struct daemon *daemon = life->daemon;
    const struct config *config = daemon->config;
    const bool interrupt = signal_number == SIGINT;

    if (signal_number == SIGHUP) {
        log_write(LOG_INFO, "agent", "Caught: signal=hangup");
        /* libuv delivers all queued signals in one go. They share a reload, because one for each
         * would stall the event loop for as long as they arrive faster than a reload ends. */
        (void)uv_timer_start(&life->reload, daemon_on_reload_due, 0, 0);
        return;
    }
    log_write(LOG_INFO, "agent", "Caught: signal=%s", interrupt ? "interrupt" : "terminated");
    if (daemon->resigning && daemon->held_signal == 0) {
        daemon->held_signal = signal_number;
        log_write(LOG_INFO, "agent", "asking to leave the site; send another signal to stop now");
        return;
    }
    /* During the wait for Patroni, a request to leave sends a signal too. */
    if (daemon->stopping || (life->release != NULL && !daemon->leaving)) {
        daemon_stop_signalled(life);
        return;
    }
    daemon->asked_to_leave = config->leave_on_terminate;
    if (interrupt) {
        daemon->asked_to_leave = !config->skip_leave_on_interrupt;
    }
    if (daemon->agent != NULL) {
        agent_ignore_scripts(daemon->agent);
    }
    notify_send("STOPPING=1");
    if (!daemon->leaving) {
        life->release = agent_release_start(daemon->agent, daemon_begin_shutdown, life);
    }
    if (daemon->leaving || life->release == NULL) {
        daemon_begin_shutdown(life);
    }
}

/* --- the event loop --- */

/* Runs the periodic work every life->watchdog_ms. The timer's lateness shows how long the event
 * loop was blocked or the process was paused. */
static void daemon_on_watchdog(uv_timer_t *handle)
{
    struct daemon_life *life = handle->data;
    struct daemon *daemon = life->daemon;
    const uint64_t now_ms = uv_hrtime() / NS_PER_MS;
    const uint64_t late_ms = duration_since_ms(life->watchdog_due_ms, now_ms);

    life->stall_ms_max = max_u64(life->stall_ms_max, late_ms);
    if (late_ms > DAEMON_STALL_MS_WARN) {
        log_write(LOG_WARN, "agent", "the event loop stalled: duration=%llums longest=%llums",
                  (unsigned long long)late_ms, (unsigned long long)life->stall_ms_max);
        daemon->stall_count++;
        daemon->stalled_ms = now_ms;
    } else if (duration_since_ms(daemon->stalled_ms, now_ms) > DAEMON_CALM_MS) {
        daemon->stall_count = 0;
    }
    metrics_time_ns(daemon->metrics, METRIC_LOOP_STALL, late_ms * NS_PER_MS);
    metrics_gauge(daemon->metrics, METRIC_LOOP_STALL_MAX, (double)life->stall_ms_max);
    if (daemon->http != NULL) {
        http_server_tick(daemon->http, life->watchdog_ms);
    }
    if (!daemon->stopping || daemon->awaits_decision) {
        daemon->role->tick(daemon, now_ms + life->watchdog_ms - life->watchdog_due_ms);
    }
    if (!daemon->stopping) {
        daemon_address_tick(daemon);
        daemon_loss_tick(daemon, now_ms);
        daemon_auto_encrypt_tick(daemon);
        daemon_metrics_tick(daemon, now_ms);
        daemon_coordinate_tick(daemon, now_ms);
        daemon_watches_tick(daemon);
        daemon_size_watch(daemon);
        daemon_files_tick(daemon, now_ms);
        if (daemon->http != NULL) {
            http_server_check_follows(daemon->http);
        }
        activation_tick();
    }
    if (now_ms >= life->pulse_ms) {
        life->pulse_ms = now_ms + notify_pulse();
    }
    if (now_ms >= life->trim_ms) {
        life->trim_ms = now_ms + DAEMON_TRIM_MS;
        process_tame_allocator(true);
        process_trim(&life->loop);
    }
    if (life->drop_pages_ms != 0 && now_ms >= life->drop_pages_ms) {
        life->drop_pages_ms = daemon->config->server ? 0 : now_ms + DAEMON_DROP_MS;
        process_drop_start();
    }
    life->watchdog_due_ms = now_ms + life->watchdog_ms;
}

void daemon_tick(struct daemon *daemon)
{
    struct daemon_life *life = daemon->life;

    if (uv_is_active((uv_handle_t *)&life->watchdog) &&
        uv_timer_get_due_in(&life->watchdog) <= life->watchdog_ms / 2) {
        (void)uv_timer_start(&life->watchdog, daemon_on_watchdog, 0, life->watchdog_ms);
    }
}

static int daemon_open_handles(struct daemon_life *life, struct errmsg *err)
{
    uv_signal_t *const signals[] = {&life->on_term, &life->on_int, &life->on_hup};
    const int numbers[] = {SIGTERM, SIGINT, SIGHUP};
    int rc = uv_loop_init(&life->loop);

    if (rc != 0) {
        return errmsg_set(err, -1, "cannot start the event loop: %s", uv_strerror(rc));
    }
    life->daemon->loop = &life->loop;
    daemon_loss_init(life->daemon);
    handshake_queue_init(&life->daemon->handshakes, &life->loop);
    life->handles_open = true;
    (void)uv_timer_init(&life->loop, &life->close_guard); /* uv_timer_init cannot fail */
    (void)uv_timer_init(&life->loop, &life->watchdog);
    (void)uv_timer_init(&life->loop, &life->reload);
    life->close_guard.data = life;
    life->watchdog.data = life;
    life->reload.data = life;
    life->daemon->life = life;
    life->watchdog_ms = life->daemon->config->server ? DAEMON_WATCHDOG_MS : DAEMON_SLOW_MS;
    life->watchdog_due_ms = uv_hrtime() / NS_PER_MS + life->watchdog_ms;
    (void)uv_timer_start(&life->watchdog, daemon_on_watchdog, life->watchdog_ms, life->watchdog_ms);
    uv_unref((uv_handle_t *)&life->watchdog);
    for (size_t i = 0; i < 3; i++) {
        const int init_rc = uv_signal_init(&life->loop, signals[i]);

        assert(init_rc == 0); /* fails only if the event loop is broken */
        signals[i]->data = life;
        rc = uv_signal_start(signals[i], daemon_on_signal, numbers[i]);
        if (rc != 0) {
            return errmsg_set(err, -1, "cannot catch signals: %s", uv_strerror(rc));
        }
        uv_unref((uv_handle_t *)signals[i]);
    }
    return 0;
}

static void daemon_on_close_guard(uv_timer_t *handle)
{
    const struct daemon_life *life = handle->data;

    log_write(LOG_ERROR, "agent", "parts of the %s did not close in %d ms",
              life->daemon->role->name, DAEMON_CLOSE_MS_MAX);
    uv_stop(handle->loop);
}

/* Closes the daemon's handles and runs the event loop until all handles have closed, for at most
 * DAEMON_CLOSE_MS_MAX. Returns false if a libuv handle or request is still active. The caller must
 * then not free the memory that libuv may still use. */
static bool daemon_close_handles(struct daemon_life *life)
{
    if (!life->handles_open) {
        return true;
    }
    uv_close((uv_handle_t *)&life->on_term, NULL);
    if (life->leave_requested) {
        /* The service manager sends SIGTERM about now, because `leave` has just returned. Closing
         * the handle has restored the default action, which would replace the exit status. */
        (void)signal(SIGTERM, SIG_IGN);
    }
    uv_close((uv_handle_t *)&life->on_int, NULL);
    uv_close((uv_handle_t *)&life->on_hup, NULL);
    (void)signal(SIGHUP, SIG_IGN);
    uv_close((uv_handle_t *)&life->reload, NULL);
    uv_close((uv_handle_t *)&life->watchdog, NULL);
    daemon_metrics_stop(life->daemon);
    handshake_queue_close(&life->daemon->handshakes);
    repairs_close(&life->daemon->loss.repairs);
    reload_socket_close(&life->reload_socket);
    (void)uv_timer_start(&life->close_guard, daemon_on_close_guard, DAEMON_CLOSE_MS_MAX, 0);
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

/* --- life cycle --- */

static int daemon_open_reload_socket(struct daemon_life *life, struct errmsg *err)
{
    const char *path = getenv("PROCONSUL_RELOAD_SOCKET");

    if (path == NULL) {
        return 0;
    }
    life->reload_socket.reload = daemon_reload;
    life->reload_socket.context = life->daemon;
    return reload_socket_open(&life->reload_socket, &life->loop, path, err);
}

/* Tells the socket activation code which ports are used for gossip and RPC. The agent always binds
 * these ports itself and never takes them from the service manager. */
static void daemon_note_cluster_ports(const struct config *config)
{
    activation_note_port("gossip", SOCK_STREAM, config->serf_lan, (uint16_t)config->serf_lan_port);
    activation_note_port("gossip", SOCK_DGRAM, config->serf_lan, (uint16_t)config->serf_lan_port);
    if (config->server) {
        activation_note_port("RPC", SOCK_STREAM, config->bind_addr, (uint16_t)config->server_port);
    }
}

static int daemon_start(struct daemon_life *life, struct errmsg *err)
{
    struct daemon *daemon = life->daemon;
    const struct config *config = daemon->config;

    if (activation_begin(err) != 0 || daemon_prepare(life, err) != 0 ||
        daemon_files_start(daemon, err) != 0 || daemon_open_handles(life, err) != 0 ||
        daemon_choose_address(daemon, err) != 0 || daemon_open_reload_socket(life, err) != 0) {
        return -1;
    }
    daemon_note_cluster_ports(config);
    daemon_installed_load(daemon, config);
    if (!log_is_json()) {
        daemon_print_banner(daemon);
    }
    log_write(LOG_INFO, "agent", "Starting Proconsul: version=%s node=%s id=%s", PROCONSUL_VERSION,
              config->node_name, daemon->node_id_text);
    if (daemon_metrics_start(daemon, err) != 0 || daemon_security_start(daemon, err) != 0 ||
        daemon->role->start(daemon, err) != 0 || daemon_start_doctor(daemon, err) != 0) {
        return -1;
    }
    if (config->pid_file != NULL) {
        life->pid_file_written = process_write_pid_file(config->pid_file, err) == 0;
        if (!life->pid_file_written && config->server && !file_is_disk_fault(errno)) {
            return -1;
        }
        /* A wrong path stops a server, above. Otherwise the agent only warns and keeps running,
         * because local applications depend on it. */
        if (!life->pid_file_written) {
            log_write(LOG_WARN, "agent", "%s", err->text);
        }
    }
    daemon_security_report(daemon);
    activation_end();
    daemon_watches_set(daemon, config);
    notify_send("READY=1");
    log_flush();
    if (log_is_json()) {
        log_write(LOG_INFO, "agent", "Consul agent running!");
    } else {
        /* Consul prints this line, and scripts wait for it. */
        printf("==> Consul agent running!\n");
    }
    (void)fflush(stdout);
    return 0;
}

/* Gives the reason for a failed start to systemd, which shows it in `systemctl status`. The Ansible
 * role reads this text. A second line would be a further instruction to systemd. */
static void daemon_notify_failure(const struct errmsg *err)
{
    char status[sizeof(err->text) + sizeof("STATUS=Error starting agent: ")];

    (void)snprintf(status, sizeof(status), "STATUS=Error starting agent: %.*s",
                   (int)strcspn(err->text, "\n"), err->text);
    notify_send(status);
}

/* Stops all components. A server runs the event loop meanwhile, to wait for its worker threads. No
 * periodic work, reload or request may then begin, because it would use freed components. A signal
 * has arranged that already, but a failed start or an exit after retry_max has not. */
static void daemon_stop(struct daemon *daemon)
{
    daemon->stopping = true;
    daemon->awaits_decision = false;
    daemon_watches_set(daemon, NULL);
    daemon_files_stop(daemon);
    daemon_stop_doctor(daemon);
    daemon_installed_stop(daemon);
    if (daemon->http != NULL) {
        http_server_refuse_requests(daemon->http);
    }
    daemon->role->stop(daemon);
    buffer_deinit(&daemon->unapplied);
}

int daemon_run(const struct daemon_role *role, struct config *config)
{
    struct daemon *daemon = calloc(1, role->context_bytes);
    struct daemon_life life = {.daemon = daemon, .lock_fd = -1, .exit_status = 1};
    struct errmsg err = {""};

    if (daemon == NULL) {
        (void)fprintf(stderr, "==> out of memory\n");
        config_free(config);
        return 1;
    }
    daemon->role = role;
    daemon->config = config;
    log_level_set(config->reloadable.log_level);
    process_tame_allocator(false);
    process_reset_signals();
    if (config->server) {
        process_enlarge_pool();
    }
    daemon->open_files_before = process_raise_open_files();

    if (daemon_start(&life, &err) == 0) {
        life.watchdog_due_ms = uv_hrtime() / NS_PER_MS + life.watchdog_ms;
        life.drop_pages_ms = uv_hrtime() / NS_PER_MS + DAEMON_TRIM_MS;
        if (daemon->http != NULL) {
            http_server_tick(daemon->http, life.watchdog_ms);
        }
        /* A server now replays its log, which would need a system call for most allocations. */
        process_tame_allocator(daemon->config->server);
        (void)uv_run(&life.loop, UV_RUN_DEFAULT);
        log_write(LOG_INFO, "agent", "Requesting shutdown");
    } else {
        if (activation_explain_failure(&err)) {
            /* Startup failed because of a conflict with the sockets that systemd passed. The
             * systemd unit does not restart the agent after this exit status. */
            life.exit_status = EX_CONFIG;
        }
        log_write(LOG_ERROR, "agent", "Error starting agent: error=\"%s\"", err.text);
        log_flush();
        (void)fprintf(stderr, "==> %s\n", err.text);
        daemon_notify_failure(&err);
    }

    agent_release_stop(life.release); /* The loop may have ended for another reason. */
    life.release = NULL;
    const bool guarded = process_guard_start(daemon_stop_signalled, &life);
    daemon_stop(daemon);
    if (guarded) {
        process_guard_end();
    }
    const bool closed = daemon_close_handles(&life);
    if (life.pid_file_written) {
        (void)unlink(config->pid_file); /* The file may have been removed already. */
    }
    log_write(LOG_INFO, "agent", "shutdown complete");
    log_write(LOG_INFO, "agent", "Exit code: code=%d", life.exit_status);
    log_flush();
    if (life.lock_fd >= 0) {
        /* A child process that is just starting has a copy, which would keep the lock. */
        (void)flock(life.lock_fd, LOCK_UN);
        (void)close(life.lock_fd);
    }
    if (!closed) {
        (void)fflush(stdout);
        /* The event loop did not close, usually because a worker thread is stuck on a disk.
         * Use _exit(), because exit() would wait for that thread. */
        _exit(life.exit_status);
    }
    daemon_security_stop(daemon);
    metrics_free(daemon->metrics);
    config_free(config);
    free(daemon);
    return life.exit_status;
}
