#ifndef SERVER_CONFIG_CONFIG_H
#define SERVER_CONFIG_CONFIG_H

/* The agent's configuration. It accepts Consul's keys and flags and merges them in Consul's order:
 * files in the order given, the files of a directory in lexical order, and flags last. A later
 * value overrides an earlier one, but lists are concatenated.
 *
 * The table in config_keys.c marks each key as honoured, accepted without effect, or rejected with
 * a reason. An unknown key is an error that suggests the most similar known key.
 * docs/reference/configuration.md shows the same table, and a test keeps the two in sync. */

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "dns/dns.h"
#include "kv/util/errmsg.h"
#include "kv/util/uuid.h"
#include "server/base/cidr.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/rate.h"
#include "server/gossip/core/keyring.h"
#include "server/state/tables/acl.h"
#include "server/state/tables/autopilot.h"

enum {
    CONFIG_ADDRESSES_MAX = 64,   /* maximum entries in a list setting such as retry_join */
    CONFIG_FILES_MAX = 4096,     /* maximum configuration paths, and files per directory */
    CONFIG_HOST_BYTES_MAX = 253, /* maximum length of a host name (RFC 1035) */
};

enum { CONFIG_BACKUP_PATH_BYTES = 1024 };

/* The settings of the scheduled backups. */
struct config_backup {
    char directory[CONFIG_BACKUP_PATH_BYTES]; /* empty if backups are disabled */
    bool by_default;                          /* The directory is that of the systemd unit. */
    uint32_t interval_ms;
    uint32_t retain;
};

/* The settings that a reload applies. Services, checks and DNS have their own reload code. Any
 * other setting takes effect only after a restart. */
struct config_reloadable {
    /* enable_agent_tls_for_checks: health checks use the agent's TLS certificates */
    bool tls_for_checks;
    struct config_backup backup;
    enum log_level log_level;
    /* number of new Raft log entries that trigger a snapshot; default 16384 */
    uint64_t raft_snapshot_threshold;
    uint32_t raft_snapshot_interval_ms; /* how often to check if a snapshot is due; default 30 s */
    uint64_t raft_trailing_logs;        /* log entries retained after a snapshot; default 10240 */
    uint64_t kv_value_bytes_max;        /* limits.kv_max_value_size; default 512 KiB */
    uint64_t txn_request_bytes_max;     /* limits.txn_max_req_len, at least kv_max_value_size */
    /* limits.http_max_conns_per_client; default 200; UINT32_MAX means no limit */
    uint32_t http_conns_per_client_max;
    /* http_config.read_header_timeout, read_timeout, write_timeout, idle_timeout and
     * max_header_bytes; 0 selects the HTTP server's default */
    uint32_t http_header_ms, http_body_ms, http_write_ms, http_idle_ms, http_head_bytes_max;
    bool http_authenticate_first; /* http_config.authenticate_first, a Proconsul extension */
    /* limits.rpc_max_conns_per_client; default 100; 0 means no limit */
    uint32_t rpc_conns_per_client_max;
    /* limits.rpc_rate and limits.rpc_max_burst, which apply to all requests */
    struct rate rpc_rate;
    struct rate read_rate;  /* limits.request_limits.read_rate */
    struct rate write_rate; /* limits.request_limits.write_rate */
    /* true if requests beyond read_rate or write_rate are rejected, false if they are only
     * reported */
    bool request_limits_enforced;
    /* how long an agent delays syncing a check to the catalog if only its output changed; default 5
     * minutes */
    uint64_t check_update_interval_ms;
    /* check_output_max_size: the most output that is stored for a check; default 4096 */
    uint32_t check_output_bytes_max;
    bool discard_check_output;
    bool script_checks; /* enable_script_checks: clients may register script checks */
    /* whether configuration files may define script checks; implied by `script_checks` */
    bool local_script_checks;
    /* How long a node must stay failed before the sessions that depend on its serfHealth check are
     * invalidated. The default is 0. This is a Proconsul extension. */
    uint32_t session_check_grace_ms;
    /* If set, a node's graceful leave also ends those of its sessions that have a TTL but no health
     * checks. This is a Proconsul extension. */
    bool leave_ends_sessions;
};

/* Consul's gossip_lan or gossip_wan settings. All members of a pool should use the same values. The
 * defaults below are those of the LAN. */
struct config_gossip {
    uint32_t probe_interval_ms;  /* time between failure detection probes; default 1 s */
    uint32_t probe_timeout_ms;   /* time to wait for a probe's acknowledgement; default 0.5 s */
    uint32_t gossip_interval_ms; /* time between rounds of gossip messages; default 0.2 s */
    uint32_t gossip_nodes;       /* number of members that each round is sent to; default 3 */
    /* scales how long a member stays suspected before it is declared failed; default 4 */
    uint32_t suspicion_mult;
    uint32_t retransmit_mult; /* scales how often a gossip message is retransmitted; default 4 */
};

/* If bind_addr begins with this comment, the agent chooses its own address. A template follows as
 * a last resort. */
#define CONFIG_AUTOMATIC_ADDRESS "{{/* automatic */}}"

/* The addresses that a node publishes for each IP version. A member is NULL if it is not set. The
 * advertised address then stands in for it, if that has the same version. */
struct config_families {
    char *ipv4, *ipv6;
};

/* The settings of the WAN gossip pool, in which the servers of all datacenters meet. */
struct config_wan {
    char *bind_addr;                  /* serf_wan; defaults to bind_addr */
    char *advertise_addr;             /* advertise_addr_wan; defaults to advertise_addr */
    struct config_families advertise; /* advertise_addr_wan_ipv4 and advertise_addr_wan_ipv6 */
    char **join;                      /* from retry_join_wan and start_join_wan */
    size_t join_count;
    uint32_t retry_interval_ms;   /* retry_interval_wan; default 30 s */
    uint32_t retry_max;           /* retry_max_wan; 0 means no limit */
    uint32_t reconnect_timeout_s; /* reconnect_timeout_wan; default 72 hours */
    struct cidr_list allowed;     /* serf_wan_allowed_cidrs; empty allows all */
    struct config_gossip gossip;
};

/* The TLS settings of one port. Unset strings are NULL. */
struct config_tls {
    const char *ca_file, *ca_path, *cert_file, *key_file;
    const char *cipher_suites;
    bool only_1_3;
    bool verify_incoming, verify_outgoing, verify_server_hostname;
    bool automatic; /* The port has no cert_file, and uses the certificate from auto_encrypt. */
};

/* The auto_encrypt settings, with which servers issue the certificates of client agents. */
struct config_auto_encrypt {
    bool tls;                /* This client agent asks for a certificate. */
    bool allow_tls;          /* This server issues certificates. */
    const char *ca_key_file; /* the key with which this server signs its own certificate, or NULL */
    uint32_t lifetime_s;     /* how long they are valid; connect.ca_config.leaf_cert_ttl */
    char **dns_names, **ips; /* dns_san and ip_san: further names for this agent's certificate */
    size_t dns_name_count, ip_count;
};

struct config {
    struct config_reloadable reloadable;
    bool server;
    bool dev;
    bool bootstrap;
    uint32_t bootstrap_expect;
    uint8_t intended_voters; /* the setting bootstrap_expect, even if it is 1 */
    char *datacenter;        /* default "dc1" */
    /* The datacenter that owns the ACL policies, roles and global tokens. It defaults to
     * acl_datacenter, then to `datacenter`. */
    char *primary_datacenter;
    char *node_name; /* defaults to the host name */
    /* The configured node ID. If NULL, the ID comes from data_dir/node-id, which is generated at
     * the first start. */
    char *node_id;
    json_t *node_meta;    /* object of strings, or NULL */
    const char *data_dir; /* NULL with -dev */
    char *bind_addr;      /* default "0.0.0.0" */
    /* The agent must call config_set_bind_addr before it listens (CONFIG_AUTOMATIC_ADDRESS). Until
     * then, bind_addr has the result of the template, or "0.0.0.0" if there is none. */
    bool chooses_address;
    char *client_addr; /* one or more addresses separated by spaces; default "127.0.0.1" */
    /* The address that other agents use to reach this one. It defaults to bind_addr or, if that is
     * a wildcard, to the machine's private IPv4 address. */
    char *advertise_addr;
    struct config_families advertise; /* advertise_addr_ipv4 and advertise_addr_ipv6 */
    char **retry_join; /* addresses to join at startup, from retry_join, start_join and -join */
    size_t retry_join_count;
    uint32_t retry_interval_ms; /* time between join attempts; default 30 s */
    uint32_t retry_max;         /* maximum number of join attempts; 0 means retry forever */
    bool rejoin_after_leave;
    struct config_gossip gossip_lan;
    /* time after which a failed gossip member is forgotten; default 72 hours */
    uint32_t reconnect_timeout_s;
    /* advertise_reconnect_timeout: the same, as others apply it to this agent; 0 if not set */
    uint32_t advertised_reconnect_s;
    char *serf_lan;          /* the listen address for gossip; defaults to bind_addr */
    char **serf_lan_allowed; /* serf_lan_allowed_cidrs: allowed member networks; empty allows all */
    size_t serf_lan_allowed_count;
    struct cidr_list serf_lan_networks; /* the same list, parsed */
    struct config_wan wan;
    /* Whether responses about other datacenters contain WAN addresses in place of LAN addresses. */
    bool translate_wan_addrs;
    struct keyring_setting encrypt;
    bool encrypt_verify_incoming;
    bool encrypt_verify_outgoing;
    bool disable_coordinates;
    /* If set, gossip keys are not saved to disk, and the agent starts with only the `encrypt`
     * key. */
    bool disable_keyring_file;
    /* A port number of -1 means that the port is disabled. */
    int http_port;        /* default 8500 */
    int dns_port;         /* default 8600 */
    unsigned dns_threads; /* dns_config.threads, a Proconsul extension; default 1 */
    int server_port;      /* default 8300 */
    int serf_lan_port;    /* default 8301 */
    int serf_wan_port;    /* default 8302; only servers listen on it */
    char *http_address;   /* addresses.http; defaults to client_addr */
    char *dns_address;    /* addresses.dns; defaults to client_addr */
    /* unix_sockets: the owner of the socket files in addresses.http and addresses.https, or "" */
    const char *unix_socket_user, *unix_socket_group;
    int unix_socket_mode; /* their permissions, or -1 to apply the umask */
    /* performance.raft_multiplier, which scales Raft's timeouts; default 1 */
    uint32_t raft_multiplier;
    /* performance.rpc_hold_timeout: how long a request may wait for a leader; default 7 s */
    uint32_t rpc_hold_timeout_ms;
    /* performance.disk_stall_timeout, a Proconsul extension. If a sync of the Raft log takes longer
     * than this, the disk counts as stalled. 0 disables the check. */
    uint32_t disk_stall_timeout_ms;
    /* The autopilot settings for a new cluster. Once the cluster has stored autopilot settings,
     * those apply instead. */
    struct autopilot_config autopilot;
    uint64_t session_ttl_min_ns; /* the shortest TTL that a session may have; default 10 s */
    /* limits.state_max_size, a Proconsul extension: the maximum logical size of the state; 0 if it
     * follows from the memory and the volumes */
    uint64_t state_bytes_max;
    const char *pid_file;       /* NULL if not set */
    const char *log_file;       /* NULL if not set */
    const char *metrics_prefix; /* telemetry.metrics_prefix; default "consul" */
    char **metrics_filters;     /* telemetry.prefix_filter; each entry starts with '+' or '-' */
    size_t metrics_filter_count;
    bool metrics_filter_default;   /* telemetry.filter_default; default true */
    bool metrics_disable_hostname; /* telemetry.disable_hostname */
    /* telemetry.prometheus_retention_time; 0 disables the Prometheus format */
    int64_t prometheus_retention_ns;
    /* telemetry.statsd_address and telemetry.dogstatsd_addr; "" if not set */
    const char *statsd_addresses[2];
    const json_t *statsd_tags; /* telemetry.dogstatsd_tags, or NULL */
    bool disable_journal;      /* turns off the journal of cluster events; a Proconsul extension */
    /* Whether the instance that DNS and the API return as a Patroni cluster's primary is checked
     * against Patroni's leader lock (docs/reference/primary-name.md). This is a Proconsul
     * extension. */
    bool primary_follows_lock;
    /* The agent asks Patroni's REST API while the lock cannot tell who the primary is. This is a
     * Proconsul extension. */
    bool primary_asks_patroni;
    /* Patroni clusters may turn on early failover (docs/reference/fence.md). This is a
     * Proconsul extension. */
    bool allow_early_failover;
    uint32_t feature_level_max; /* The cluster's feature level must not rise above this one. */
    /* This server is in standby until `proconsul migrate` has switched the site from Consul. This
     * is a Proconsul extension. */
    bool takeover;
    char *ui_path;         /* URL path of the web UI, such as "/ui/"; NULL if the UI is disabled */
    bool http_unprintable; /* whether URL paths may contain unprintable characters */
    /* If set, SIGTERM makes the agent leave the cluster gracefully and exit with status 0.
     * Otherwise the agent exits with status 1, as in Consul. */
    bool leave_on_terminate;
    bool auto_reload; /* auto_reload_config: reload when a configuration or TLS file changes */
    /* server_rejoin_age_max: a server that was down for longer does not start; 0 means no limit */
    uint32_t rejoin_age_max_s;
    /* If set, the agent does not leave the cluster on SIGINT. The default is true on servers. */
    bool skip_leave_on_interrupt;
    struct acl_settings acl; /* ACL settings. The tokens in them can change at run time. */
    bool persistence_chosen; /* acl.enable_token_persistence is set, and not just a default */
    char **revoked_tokens;   /* accessor IDs that the leader revokes */
    size_t revoked_token_count;
    /* the TLS settings of the HTTPS port and the server port, as they were at startup */
    struct config_tls tls_https, tls_rpc;
    struct config_auto_encrypt auto_encrypt;
    /* server_name: the name that health checks over TLS expect in a certificate. If NULL, the host
     * in the check's address is used. */
    char *tls_server_name;
    const char *check_ca_file;   /* further CAs that checks trust, or NULL */
    int https_port;              /* default -1 */
    char *https_address;         /* addresses.https; defaults to client_addr */
    uint32_t https_handshake_ms; /* limits.https_handshake_timeout; default 5 s */
    /* http_config.allow_write_http_from: networks from which HTTP writes are allowed */
    struct cidr_list http_writers;
    /* http_config.allowed_hosts, a Proconsul extension: an array of host names, or NULL */
    const json_t *http_allowed_hosts;
    /* consul_agent_cidrs, a Proconsul extension: networks from which Consul agents may connect to
     * the server port */
    struct cidr_list consul_agents;
    /* rpc_allowed_cidrs, a Proconsul extension: if not empty, the only networks that may connect to
     * the server port */
    struct cidr_list rpc_allowed;
    /* http_config.block_endpoints: prefixes of the URL paths that are blocked */
    char **http_blocked_prefixes;
    size_t http_blocked_count;
    json_t *http_response_headers; /* http_config.response_headers, object or NULL */
    /* The domain, alt_domain and dns_config settings. The strings in `dns` are owned by other
     * fields of struct config. */
    struct dns_config dns;
    /* The next three fields own the strings in dns.domain, dns.alt_domain and dns.recursors. */
    char *dns_domain;
    char *dns_alt_domain;
    char *dns_recursors;
    /* An array of service definitions. Their keys are normalized to Consul's file spelling, such as
     * "enable_tag_override". */
    json_t *services;
    json_t *checks;                 /* array of check definitions, normalized like `services` */
    const json_t *watches;          /* the validated entries of the `watches` key, as an array */
    struct config_sources *sources; /* the original arguments and settings, used for reloads */
};

/* Builds a configuration from the command-line arguments after "agent" and from the files that they
 * name. The caller frees `*out` with config_free. Warnings, for example about keys without effect,
 * are logged. Returns 0, or -1 with the first problem and its location in `err`. */
int config_load(int argc, char **argv, struct config **out, struct errmsg *err);
/* Like config_load, but appends one line per problem to `problems`. If `opens_log` is set, the
 * configured log outputs are opened even when other settings are invalid. The caller frees the
 * result with config_free. An agent may be started with the result only if there were no problems.
 * Returns NULL if the flags or a configuration file could not be read. */
struct config *config_examine(int argc, char **argv, bool opens_log, struct buffer *problems);
/* Returns the "file:line:column" of the definition at `position` in `list`, which is "services" or
 * "checks". The string is borrowed from `config`, and is empty if the location is unknown. */
const char *config_origin(const struct config *config, const char *list, size_t position);
/* Returns -1 with a message in `err` if `path` is a file that an agent without -config-format would
 * skip because of its extension. Otherwise returns 0. */
int config_check_extension(const char *path, struct errmsg *err);
/* Reads the service definitions from a file or a directory, for registration through the API.
 * Returns a JSON array that the caller releases with json_decref, or NULL with a message in
 * `err`. */
json_t *config_read_services(const char *path, struct errmsg *err);
/* Loads a new configuration from the same arguments as `old`, which is not modified. Their `argv`
 * must still be valid. This implements SIGHUP. Ownership and errors are as in config_load. */
int config_reload(const struct config *old, struct config **out, struct errmsg *err);
/* Stores a copy of `ip` as bind_addr, and as the addresses that default to it. Call it only if
 * `chooses_address` is set. Returns 0, or -1 with a message in `err` if memory runs out. */
int config_set_bind_addr(struct config *config, const char *ip, struct errmsg *err);
/* Records node_name in data_dir, which must exist. A later start then knows whether blanks around
 * the name belong to it. Blocks, and returns 0 or an errno value. */
int config_save_node_name(const struct config *config);
/* Appends the path of each key that differs between `running` and `reloaded` and that a reload
 * does not apply. Each path is preceded by a space. Sets out->failed if memory runs out. */
void config_list_unapplied(const struct config *running, const struct config *reloaded,
                           struct buffer *out);
/* Adds the plain keys that have a reported name to `debug`, the object "DebugConfig" of
 * /v1/agent/self. The sections that these names refer to must exist. Returns 0, or -1 if memory
 * runs out. */
int config_report(const struct config *config, json_t *debug);
/* Appends the paths of the configuration files and directories and of the TLS files, each followed
 * by a NUL. Sets out->failed if memory runs out. */
void config_list_files(const struct config *config, struct buffer *out);
/* Frees a configuration. Accepts NULL. */
void config_free(struct config *config);
/* Prints one line of help for each flag. Write errors are ignored. */
void config_print_flags(FILE *out);
/* Splits a recursor of the form "name" or "name:port" into its host name and port. The default port
 * is 53. Returns false for an IP address or invalid text, and then the outputs are unspecified. */
bool config_recursor_split(const char *text, char host[CONFIG_HOST_BYTES_MAX + 1], uint16_t *port);

struct config_watch_type {
    const char *name;
    const char *parameter; /* the parameter that a watch of this type requires, or NULL */
    /* the parameters specific to this type, each surrounded by spaces, as in " service state " */
    const char *taken;
};
/* Returns the static description of a watch plan's type, for a plan such as {"type": "key", "key":
 * "a"}. Returns NULL with Consul's message in `err` if the type is unknown or the parameters are
 * wrong for it. */
const struct config_watch_type *config_watch_type(const json_t *plan, struct errmsg *err);

#endif
