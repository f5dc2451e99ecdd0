#ifndef SERVER_DAEMON_DAEMON_INTERNAL_H
#define SERVER_DAEMON_DAEMON_INTERNAL_H

/* Functions that the daemon's source files share. */

#include "server/daemon/daemon.h"

#define DAEMON_TLS_LOG "agent.tls"

/* Moves a member of the `loaded` configuration into the running one. `loaded` gets the old value,
 * which is therefore freed with it. */
#define DAEMON_ADOPT(daemon, loaded, member)                                                       \
    do {                                                                                           \
        __typeof__((loaded)->member) old_value = (daemon)->config->member;                         \
        (daemon)->config->member = (loaded)->member;                                               \
        (loaded)->member = old_value;                                                              \
    } while (0)

/* --- daemon_address.c --- */

/* Sets bind_addr if the configuration leaves it to the agent. Call it before any port is opened. It
 * can wait for the servers, as previous_address.h describes. Returns 0, or -1 with `err` set. */
int daemon_choose_address(struct daemon *daemon, struct errmsg *err);
/* Ends the event loop if the host has regained the agent's previous address, and the agent has not
 * joined with its present one. The service manager then restarts it. Call it about once a second.
 */
void daemon_address_tick(struct daemon *daemon);

/* --- daemon_http.c --- */

/* Applies the reloaded limits and TLS settings, and the host names of `config`, to the HTTP
 * server. */
void daemon_reload_http(struct daemon *daemon, const struct config *config);

/* --- daemon_events.c --- */

/* Creates the list of recent user events, which the caller frees with events_free. Event filters
 * are matched against this node's name and local services, so `daemon` must outlive the list.
 * Returns NULL when out of memory. */
struct events *daemon_events_new(struct daemon *daemon);
/* Handles a gossip event. This is the callback for membership_handlers.on_event. `event` is
 * borrowed for the call.
 * - A user event is added to the event list.
 * - A new-leader event makes the agent resync with the catalog.
 * - A change of the keys is passed to the WAN pool.
 * - A direct message goes to doctor.
 * - A query response goes to the keyring request that is waiting for it. */
void daemon_on_gossip(void *context, const struct gossip_event *event);

/* --- daemon_doctor.c --- */

/* Lets this agent take part in runs of doctor, and lets a server run them. Call it after
 * the role has started.
 * Returns 0, or -1 with `err` set. */
int daemon_start_doctor(struct daemon *daemon, struct errmsg *err);
/* Fails the requests that wait for a run of doctor, and abandons this agent's reports. Call it
 * before any other component stops. It is safe to call twice. */
void daemon_stop_doctor(struct daemon *daemon);
/* Updates daemon->size on a server with leave_on_terminate, and logs a warning when the size turns
 * out to be unknown. Call it about once a second. */
void daemon_size_watch(struct daemon *daemon);
/* Handles an untrusted gossip datagram of a run of doctor (enum doctor_message). */
void daemon_doctor_hear(struct daemon *daemon, struct slice sender, struct slice message);

/* --- daemon_metrics.c --- */

int daemon_metrics_start(struct daemon *daemon, struct errmsg *err);
/* Applies telemetry.prefix_filter. `config` gets the old list, and frees it. */
void daemon_metrics_reload(struct daemon *daemon, struct config *config);
/* Updates the gauges that describe the components. Called when a client requests metrics and before
 * an interval ends. All components must be running. `context` is the daemon. */
void daemon_metrics_read(void *context);
/* Ends the current metrics interval if it is due, and sends the interval's metrics to statsd. */
void daemon_metrics_tick(struct daemon *daemon, uint64_t now_ms);
/* Drops the metrics that have not been sent to statsd yet, and cancels their lookups. */
void daemon_metrics_stop(struct daemon *daemon);

/* --- daemon_coordinate.c --- */

void daemon_coordinate_tick(struct daemon *daemon, uint64_t now_ms);

/* --- daemon_security.c; functions that can fail return 0, or -1 with `err` set --- */

/* Reads the certificates and the persisted tokens. Call it before any component starts. */
int daemon_security_start(struct daemon *daemon, struct errmsg *err);
/* Makes the gossip encryption keys authenticate connections to the server port as well. Call it
 * after gossip has started. */
int daemon_security_use_keys(struct daemon *daemon, struct errmsg *err);
/* Logs which ports are unprotected or unencrypted, if any. */
void daemon_security_report(const struct daemon *daemon);

/* Certificates that have been read but are not in use yet. A reload first reads the certificates
 * and installs them only at the end. If the reload fails in between, the old certificates stay in
 * use. */
struct daemon_certificates {
    struct tls_context *https, *rpc; /* owned; NULL if the port has no TLS settings */
    struct tls_context *check_cas;   /* owned; the CAs of check_ca_file, or NULL */
    struct buffer ca_key;            /* the content of auto_encrypt.ca_key_file, or empty */
};
int daemon_certificates_read(const struct config *config, struct daemon_certificates *out,
                             struct errmsg *err);
void daemon_certificates_free(struct daemon_certificates *certificates);
/* Installs and takes ownership of the certificates, and applies the tokens and the verify_ settings
 * of `config`. Exchanges revoked_tokens with it. */
void daemon_security_reload(struct daemon *daemon, struct config *config,
                            const struct daemon_certificates *certificates);

/* Sets the ACL token that this agent uses for the purpose `use`, and saves it to disk if token
 * persistence is enabled. It is in effect even if that fails. This is the callback v1.set_token,
 * and `context` is the struct daemon. */
int daemon_set_token(void *context, enum acl_use use, struct slice secret, struct errmsg *err);
void daemon_security_stop(struct daemon *daemon);

/* --- daemon_tokens.c --- */

/* Replaces the tokens in daemon->config, which must be those of the files, with the saved ones that
 * still apply. Logs any problem, because local applications need the agent to start. */
void daemon_tokens_restore(struct daemon *daemon);
/* Saves a token for daemon_tokens_restore, unless persistence is off. An empty `secret` removes the
 * saved one. Waits for the disk. Returns 0, or -1 with `err` set. */
int daemon_tokens_save(struct daemon *daemon, enum acl_use use, struct slice secret,
                       struct errmsg *err);

/* --- daemon_auto_encrypt.c --- */

/* Reads auto_encrypt.ca_key_file, if it is set, into certificates->ca_key, and checks that it can
 * sign this server's certificate. Returns 0, or -1 with `err` set. */
int daemon_ca_key_read(const struct config *config, struct daemon_certificates *certificates,
                       struct errmsg *err);
/* Adds the certificates of auto_encrypt to the TLS contexts that have just been created from
 * `config`. Takes `ca_key`. Logs any failure. */
void daemon_auto_encrypt_take(struct daemon *daemon, const struct config *config,
                              struct buffer ca_key);
/* Renews the certificate that this server issues to itself, if that is due. */
void daemon_auto_encrypt_tick(struct daemon *daemon);
/* Returns true if this agent serves HTTPS with a certificate that the agents' CA has signed. */
bool daemon_uses_agent_ca(const struct daemon *daemon);
/* Frees daemon->auto_encrypt. */
void daemon_auto_encrypt_stop(struct daemon *daemon);

/* --- daemon_expiry.c --- */

/* Updates daemon->certificates and the gauges. Logs each problem when it arises, and then daily. */
void daemon_certificates_watch(struct daemon *daemon);

/* --- daemon_watch.c --- */

/* Replaces the watches with those in `config`, which is borrowed for the call. A running handler
 * gets 30 s to finish, and its watch starts again afterwards. If `config` is NULL, running handlers
 * get SIGTERM and no watches are started. */
void daemon_watches_set(struct daemon *daemon, const struct config *config);
/* Restarts the watches whose process has exited, and kills the handlers that outlast a reload. */
void daemon_watches_tick(struct daemon *daemon);
/* Adds a finding if the last run of any handler has failed. Borrows the arguments. */
void daemon_watches_inspect(const struct daemon *daemon, struct doctor_findings *findings);

/* --- daemon_files.c --- */

/* Applies server_rejoin_age_max and auto_reload_config. Call it once data_dir is locked. Returns 0,
 * or -1 with `err` set if this server was down for too long or memory runs out. */
int daemon_files_start(struct daemon *daemon, struct errmsg *err);
/* Watches the files that `config` names from now on. `config` is borrowed for the call. */
void daemon_files_reload(struct daemon *daemon, const struct config *config);
/* Starts the work that is due. It may lead to a reload. */
void daemon_files_tick(struct daemon *daemon, uint64_t now_ms);
/* Ends the periodic work. The event loop must run again to finish work in progress. */
void daemon_files_stop(struct daemon *daemon);

/* --- daemon_loss.c --- */

/* Initializes daemon->loss. Its `repairs` must be closed with repairs_close. */
void daemon_loss_init(struct daemon *daemon);
/* Enables stream repair for new connections. Call it once gossip is running. */
void daemon_loss_start(struct daemon *daemon);
/* Updates the metrics of packet loss, and logs a rate-limited warning. */
void daemon_loss_tick(struct daemon *daemon, uint64_t now_ms);

#endif
