#ifndef SERVER_DAEMON_DAEMON_H
#define SERVER_DAEMON_DAEMON_H

/* The code that servers and client agents share: the event loop, signals, graceful shutdown,
 * metrics, local services and checks, and the HTTP endpoints. A struct daemon_role supplies the
 * behavior that differs between the two. */

#include <limits.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "kv/util/errmsg.h"
#include "kv/util/uuid.h"
#include "server/agent/agent.h"
#include "server/api/consul/migrate/admission.h"
#include "server/api/http/http.h"
#include "server/api/v1/v1.h"
#include "server/base/metrics.h"
#include "server/config/config.h"
#include "server/daemon/client_certificate.h"
#include "server/diagnostics/doctor/doctor_responder.h"
#include "server/gossip/events.h"
#include "server/gossip/membership.h"
#include "server/gossip/pool.h"
#include "server/net/handshake.h"
#include "server/net/pki/certificate_report.h"
#include "server/net/port.h"
#include "server/net/repair.h"

/* The callbacks that implement one of the two roles, server or client agent. Each callback receives
 * the role's struct as `context`. */
struct daemon_role {
    const char *name; /* "server" or "agent", for log messages */
    /* The size of the role's struct, which starts zeroed. Its first member is the struct daemon. */
    size_t context_bytes;
    /* `start` starts the role's components in dependency order and returns 0 on success. `stop` is
     * called at shutdown, and also if `start` fails. */
    int (*start)(void *context, struct errmsg *err);
    void (*stop)(void *context);
    /* Finds out whether the node may leave the cluster, and calls daemon_leave_decided later. May
     * be NULL if it always may. */
    void (*resign)(void *context);
    /* Begins a graceful shutdown. daemon->leaving says whether the node is leaving the cluster
     * permanently. The role must call daemon_drain once it has notified the other nodes. */
    void (*end)(void *context);
    /* Called when a member joins, fails, recovers, leaves or changes. */
    void (*on_member)(void *context, const struct member *member);
    /* Called when gossip reaches other members again after this node was cut off from them for
     * several seconds. May be NULL. */
    void (*on_back)(void *context);
    /* Applies the reloadable settings of `config`, which is borrowed for the call. Logs any
     * failure. */
    void (*reload)(void *context, const struct config *config);
    /* Called when this agent's tokens or certificates have changed. `redial` is true if the TLS
     * mode of outgoing connections to the servers has changed. */
    void (*on_credentials)(void *context, bool redial);
    /* Called at least once a second until shutdown begins. `elapsed_ms` is the time since the last
     * call. */
    void (*tick)(void *context, uint64_t elapsed_ms);
    /* Called when the fraction `ratio` of the packets from the IP address `ip` was lost during the
     * last `period_ms`. Returns true if it has recorded that. It is then not called for that peer
     * for JOURNAL_LOSS_REPEAT_MS. May be NULL. */
    bool (*on_loss)(void *context, const char *ip, double ratio, uint64_t period_ms);
    /* Writes this node's network coordinate (coordinate_of_self) to the catalog. A failure is
     * ignored, because a later update replaces the coordinate anyway. */
    void (*publish_coordinate)(void *context);
};

/* The network coordinate that this node last wrote to the catalog, and the schedule for updating
 * it. */
struct daemon_coordinate {
    struct gossip_coordinate value;
    /* when to check next whether the coordinate has moved; 0 before the first tick */
    uint64_t look_ms;
    uint64_t again_ms; /* when to report the coordinate even if it has not changed */
};

/* Maximum number of peers whose packet loss is reported at the same time. */
enum { DAEMON_LOSS_PEERS_MAX = 64 };

/* Stream repair, and the packet loss that it has measured. */
struct daemon_loss {
    struct repairs repairs;
    struct daemon_loss_peer {
        char ip[INET6_ADDRSTRLEN]; /* empty if the entry was never used */
        int metric;
        uint64_t arrived, lost; /* repair datagrams in the current period */
        double ratio;           /* fraction that was lost in the previous period */
        uint64_t lossy_ms;      /* when a period last had significant loss; 0 if never */
        uint64_t recorded_ms;   /* when daemon_role.on_loss last returned true; 0 if never */
    } peers[DAEMON_LOSS_PEERS_MAX];
    uint64_t period_ms; /* when the current period began */
    uint64_t warned_ms; /* when loss was last logged; 0 if never */
};

/* What auto_encrypt adds to the configured certificates, as PEM text. Each member may be empty. */
struct daemon_auto_encrypt {
    struct buffer certificate, key; /* what has been issued to this agent */
    struct buffer server_cas;       /* the servers' CAs, if this client agent has none configured */
    struct buffer agent_cas;        /* the CAs that sign agents' certificates */
    uint64_t ca_change_ms; /* on a server, the Unix time at which another of them signs, or 0 */
    bool verify_server_hostname;       /* The servers have this setting, so the agent adopts it. */
    bool rpc_has_file, https_has_file; /* The port has a cert_file, which takes precedence. */
    struct buffer ca_key; /* the key with which this server signs its own certificate */
    uint64_t renew_ms;    /* the Unix time at which this server signs a new one */
    struct errmsg error;  /* why the certificate cannot be renewed; empty if nothing has failed */
};

/* The statsd lines of one interval, kept while the receiver's name is being resolved. */
struct daemon_statsd {
    struct resolve *lookup; /* NULL if no lines are waiting */
    struct buffer lines;
};

/* What a server with leave_on_terminate has last found out about the site's intended size. */
struct daemon_size {
    bool unknown;         /* Neither MinQuorum nor any server's bootstrap_expect is set. */
    uint64_t intended;    /* the intended number of voters */
    uint64_t exceeded_ms; /* the Unix time since which there have been more voters, or 0 */
};

/* The state of a running agent. A component's pointer is NULL before the component starts and after
 * it stops. */
struct daemon {
    struct daemon_life *life; /* private to daemon.c */
    const struct daemon_role *role;
    uv_loop_t *loop;
    struct config *config;
    /* The recent stalls of the event loop, and the time of the last one by uv_hrtime. */
    uint64_t stall_count, stalled_ms;
    struct daemon_size size;
    bool restarted; /* An earlier process has used the data directory. */
    struct uuid node_id;
    char node_id_text[UUID_TEXT_BYTES + 1];
    struct uuid sequence_source; /* These two are the results of process_next_sequence. */
    uint64_t sequence_start;
    /* The limit on open files before this process raised it, or 0 if it is unknown. Child processes
     * get this original limit. */
    uint64_t open_files_before;
    struct metrics *metrics;
    char host_name[HOST_NAME_MAX + 1]; /* for the names of gauges; empty if they have none */
    struct membership *membership;
    struct admission admission; /* how gossip treats Consul servers */
    struct agent *agent;
    struct doubt *doubt; /* NULL if DNS or primary_asks_patroni is off */
    struct events *events;
    struct monitor *monitor; /* streams the log to HTTP clients */
    struct http_server *http;
    struct http_hosts hosts; /* the names that `http` accepts; owned */
    struct daemon_coordinate coordinate;
    struct daemon_files *files;     /* NULL unless a setting needs periodic work on files */
    struct daemon_watch *watches;   /* linked list of the configured watches */
    struct daemon_statsd statsd[2]; /* for the two config.statsd_addresses */
    struct trust trust;             /* authentication settings of the server port */
    struct daemon_loss loss;
    struct doctor_responder responder; /* Its loop is NULL unless it is running. */
    struct buffer unapplied; /* the keys whose change at the last reload needs a restart */
    bool reload_failed;
    struct daemon_installed *installed; /* NULL unless the host has generated files */
    struct http_tls https;
    struct tls_context *check_cas;     /* the CAs of check_ca_file; NULL until that is first set */
    struct handshake_queue handshakes; /* of HTTPS and the server port */
    struct daemon_auto_encrypt auto_encrypt;
    /* ACL tokens set through the API, as saved in acl-tokens.json; NULL if not loaded */
    json_t *tokens;
    /* the tokens of the configuration, before the API or acl-tokens.json has replaced any */
    char configured_tokens[ACL_USES][ACL_SECRET_BYTES_MAX + 1];
    struct certificate_report certificates;
    uint64_t certificates_due_ms; /* when to log certificate problems again */
    struct v1 v1; /* the state and the borrowed components that the /v1/ HTTP endpoints use */
    bool stopping;
    /* The previous address, if the host lacked it at the start. It is empty once the agent has
     * joined with another. */
    char lost_address[INET6_ADDRSTRLEN];
    bool behind_nat; /* advertise_addr was no address of this host at the start */
    bool leaving;    /* the node is leaving the cluster permanently */
    bool resigning;  /* The role's `resign` is in progress. */
    int held_signal; /* a signal to stop that has arrived meanwhile, or 0 */
    /* The configuration says to leave after this signal. A server does so only if it is surplus. */
    bool asked_to_leave;
    bool awaits_decision; /* A stopping server waits to learn that, and still needs its `tick`. */
};

/* Runs the process until SIGTERM or SIGINT. Takes ownership of `config`.
 *
 * Returns the exit status. As in Consul, the status is 0 if the node left the cluster (see
 * leave_on_terminate), and otherwise 1. It is EX_CONFIG if startup failed because of a conflict
 * with the service manager's sockets. */
int daemon_run(const struct daemon_role *role, struct config *config);
/* Runs the periodic work now if it is due soon. Call it when the event loop is awake anyway, to
 * save a wake-up. */
void daemon_tick(struct daemon *daemon);

/* Arranges for the event loop to stop when the HTTP requests in progress have finished, or after
 * five seconds at the latest. Does not block. `context` is the daemon. */
void daemon_drain(void *context);
/* Ends a request to leave the cluster. Begins the shutdown if `failure` is NULL, and otherwise
 * reports that text to the clients that have asked. `context` is the daemon. */
void daemon_leave_decided(void *context, const char *failure);

/* Rereads the configuration, as on SIGHUP, and applies the services, checks, log level, limits,
 * credentials, watches and the role's own settings. Returns 0 on success. On failure, logs the
 * error, keeps the previous configuration, and returns -1 with `err` set. `context` is the daemon.
 */
int daemon_reload(void *context, struct errmsg *err);

/* Announces through gossip that this server has become the leader. It cannot fail. */
void daemon_announce_leader(struct daemon *daemon);

/* Makes the TLS listeners accept client certificates that the CAs in the PEM text `cas` have
 * signed. Such a certificate never counts as a server's. Copies `cas`. Returns false if memory runs
 * out. `context` is the daemon. `change_ms` is stored as daemon_auto_encrypt.ca_change_ms. */
bool daemon_trust_agents(void *context, struct slice cas, uint64_t change_ms);
/* Uses the issued certificate for new connections on every port that has no cert_file. Copies
 * `issued`. Returns 0, or -1 with `err` set if the certificate cannot be used. */
int daemon_use_issued(struct daemon *daemon, const struct issued_certificate *issued,
                      struct errmsg *err);

/* --- components, in the order in which a role starts them --- */

/* Initializes daemon->v1 and the buffer for user events. Call it first, because gossip can deliver
 * events before the HTTP server runs. Returns 0, or -1 with `err` set. */
int daemon_start_events(struct daemon *daemon, struct errmsg *err);
/* Returns the identity that this node presents to other nodes. A client agent's server port is
 * 0. */
struct link_identity daemon_identity(const struct daemon *daemon);
/* Converts the gossip_lan or gossip_wan settings for the gossip core. */
struct gossip_timing daemon_gossip_timing(const struct config_gossip *settings);
/* Starts gossip. `cluster_id` is copied. A client agent passes NULL and learns the ID from the
 * servers. Returns 0, or an error code with `err` set. */
int daemon_start_membership(struct daemon *daemon, const struct uuid *cluster_id,
                            struct errmsg *err);
/* Starts the local services and checks. `catalog` is their interface to the cluster's catalog, and
 * the struct is copied. Returns 0, or an error code with `err` set. */
int daemon_start_agent(struct daemon *daemon, const struct agent_catalog *catalog,
                       struct errmsg *err);
/* Starts the HTTP server and the log monitor. The caller sets the role-specific fields of
 * `options`, and this function fills in the rest. Returns 0, or an error code with `err` set. */
int daemon_start_http(struct daemon *daemon, struct http_options *options, struct errmsg *err);

/* Stops gossip and frees its state. Does nothing if gossip was not started. */
void daemon_stop_membership(struct daemon *daemon);
/* Stops the local services and checks and frees their state. Does nothing if they were not
 * started. */
void daemon_stop_agent(struct daemon *daemon);
/* Ends the responses that stream the log, which would otherwise never finish. Does nothing if the
 * monitor is not running. */
void daemon_stop_monitor(struct daemon *daemon);
/* Ends all HTTP requests and frees the HTTP server and the user events. Call it before stopping the
 * store or any other component that requests use. */
void daemon_stop_http(struct daemon *daemon);

#endif
