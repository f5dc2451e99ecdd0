#ifndef SERVER_CONFIG_CONFIG_H
#define SERVER_CONFIG_CONFIG_H

/* The configuration: Consul's keys and flags, from files, folders and the command line, merged in
 * Consul's order (files in the order given, folders in lexical order, flags last; later wins, lists
 * are joined). One table in config_keys.c says of every key: honoured, accepted without effect, or
 * refused with the reason; a key in no table is an error that names it and the nearest known one.
 * docs/reference/configuration.md shows the table; a test compares them. */

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "dns/dns.h"
#include "kv/errmsg.h"
#include "kv/uuid.h"
#include "server/base/cidr.h"
#include "server/base/duration.h"
#include "server/base/log.h"
#include "server/base/rate.h"
#include "server/state/acl.h"
#include "server/state/autopilot.h"

enum { CONFIG_ADDRESSES_MAX = 64, CONFIG_FILES_MAX = 4096, CONFIG_HOST_BYTES_MAX = 253 };

/* What a reload takes over. All else that a running server has read stays until it is started
 * again, but for services, checks and DNS, which have reloads of their own. */
struct config_reloadable {
    enum log_level log_level;
    uint64_t raft_snapshot_threshold;   /* entries since the last snapshot, 16384 */
    uint32_t raft_snapshot_interval_ms; /* between looks whether one is due, 30 s */
    uint64_t raft_trailing_logs;        /* entries kept before a snapshot, 10240 */
    uint64_t kv_value_bytes_max;        /* limits.kv_max_value_size, 512 KiB */
    uint64_t txn_request_bytes_max;     /* limits.txn_max_req_len, at least kv_max_value_size */
    uint32_t http_conns_per_client_max; /* http_max_conns_per_client, 200; UINT32_MAX: no limit */
    uint32_t rpc_conns_per_client_max;  /* rpc_max_conns_per_client, 100; 0: no limit */
    struct rate rpc_rate;               /* limits.rpc_rate, rpc_max_burst: all requests */
    struct rate read_rate;              /* limits.request_limits.read_rate */
    struct rate write_rate;             /* limits.request_limits.write_rate */
    bool request_limits_enforced;       /* mode is enforcing; else what exceeds is only told */
    uint64_t check_update_interval_ms;  /* 5 min */
    uint32_t check_output_bytes_max;    /* check_output_max_size, 4096 */
    bool discard_check_output;
    bool script_checks;       /* enable_script_checks: clients may register script checks */
    bool local_script_checks; /* or enable_local_script_checks: configuration files may */
    /* Ours: how long a node must have failed before that ends sessions; 0. */
    uint32_t session_check_grace_ms;
    bool leave_ends_sessions; /* ours: also those that live by their TTL alone */
};

/* Consul's gossip_lan; the same in all members. */
struct config_gossip {
    uint32_t probe_interval_ms;  /* 1 s */
    uint32_t probe_timeout_ms;   /* 0.5 s */
    uint32_t gossip_interval_ms; /* 0.2 s */
    uint32_t gossip_nodes;       /* 3 */
    uint32_t suspicion_mult;     /* 4 */
    uint32_t retransmit_mult;    /* 4 */
};

/* TLS on one port. What is not set is NULL. */
struct config_tls {
    char *ca_file, *ca_path, *cert_file, *key_file;
    char *cipher_suites;
    bool only_1_3;
    bool verify_incoming, verify_outgoing, verify_server_hostname;
};

struct config {
    struct config_reloadable reloadable;
    bool server;
    bool dev;
    bool bootstrap;
    uint32_t bootstrap_expect;
    char *datacenter;     /* "dc1" */
    char *node_name;      /* host name by default */
    char *node_id;        /* NULL: from data_dir/node-id, drawn at first start */
    json_t *node_meta;    /* object of strings, or NULL */
    char *data_dir;       /* NULL with -dev */
    char *bind_addr;      /* "0.0.0.0" */
    char *client_addr;    /* "127.0.0.1"; may hold several, blank-separated */
    char *advertise_addr; /* bind_addr if that is concrete, else the first private IPv4 address */
    char **retry_join;    /* start_join and -join too */
    size_t retry_join_count;
    uint32_t retry_interval_ms; /* 30 s */
    uint32_t retry_max;         /* 0: for ever */
    bool rejoin_after_leave;
    struct config_gossip gossip_lan;
    uint32_t reconnect_timeout_s; /* 72 h */
    char *serf_lan;               /* where gossip is listened for, "bind_addr" */
    char **serf_lan_allowed;      /* serf_lan_allowed_cidrs: networks of members; none: any */
    size_t serf_lan_allowed_count;
    char *encrypt; /* key of gossip in base64; NULL: none */
    bool encrypt_verify_incoming;
    bool encrypt_verify_outgoing;
    bool disable_coordinates;
    bool disable_keyring_file; /* only `encrypt` counts */
    /* -1: disabled */
    int http_port;                     /* 8500 */
    int dns_port;                      /* 8600 */
    unsigned dns_threads;              /* ours: dns_config.threads, 1 */
    int server_port;                   /* 8300 */
    int serf_lan_port;                 /* 8301 */
    int serf_wan_port;                 /* 8302: members?wan shows it; nothing listens there */
    char *http_address;                /* addresses.http, NULL: client_addr */
    char *dns_address;                 /* addresses.dns, NULL: client_addr */
    uint32_t raft_multiplier;          /* performance.raft_multiplier, 1 */
    uint32_t rpc_hold_timeout_ms;      /* performance.rpc_hold_timeout, 7 s */
    uint32_t disk_stall_timeout_ms;    /* ours: performance.disk_stall_timeout; 0: never */
    struct autopilot_config autopilot; /* what the cluster begins with; then it is its own */
    uint64_t session_ttl_min_ns;       /* 10 s */
    uint64_t state_bytes_max;          /* ours: limits.state_max_size; 16 GiB */
    char *pid_file;                    /* NULL: none */
    char *metrics_prefix;              /* telemetry.metrics_prefix, "consul" */
    char **metrics_filters;            /* telemetry.prefix_filter: each begins with '+' or '-' */
    size_t metrics_filter_count;
    bool metrics_filter_default;          /* telemetry.filter_default, true */
    bool metrics_disable_hostname;        /* telemetry.disable_hostname */
    int64_t prometheus_retention_ns;      /* telemetry.prometheus_retention_time; 0: not offered */
    const char *statsd_addresses[2];      /* telemetry.statsd_address, dogstatsd_addr; "": none */
    const json_t *statsd_tags;            /* telemetry.dogstatsd_tags, or NULL */
    bool disable_journal;                 /* ours */
    char *ui_path;                        /* of the page, between slashes; NULL: it is off */
    bool http_unprintable;                /* paths may hold bytes that nobody can print */
    bool leave_on_terminate;              /* SIGTERM leaves in order: status 0, else 1 (Consul's) */
    bool skip_leave_on_interrupt;         /* true on servers: SIGINT does not leave */
    struct acl_settings acl;              /* its tokens change while the process runs */
    struct config_tls tls_https, tls_rpc; /* as at the start */
    bool tls_for_checks;                  /* enable_agent_tls_for_checks */
    char *
        tls_server_name; /* server_name: what such checks expect; NULL: the host of their address */
    int https_port;      /* -1 */
    char *https_address; /* addresses.https, NULL: client_addr */
    uint32_t https_handshake_ms;    /* limits.https_handshake_timeout, 5 s */
    struct cidr_list http_writers;  /* http_config.allow_write_http_from */
    struct cidr_list consul_agents; /* ours: consul_agent_cidrs */
    struct cidr_list rpc_allowed;   /* ours: rpc_allowed_cidrs */
    char **http_blocked_prefixes;   /* http_config.block_endpoints */
    size_t http_blocked_count;
    json_t *http_response_headers; /* http_config.response_headers, object or NULL */
    struct dns_config dns; /* domain, alt_domain, dns_config; its strings are the config's */
    char *dns_domain;      /* owners of dns.domain, dns.alt_domain, dns.recursors */
    char *dns_alt_domain;
    char *dns_recursors;
    json_t *services;      /* array of service definitions; keys in Consul's file spelling ("name",
                              "enable_tag_override"), whatever case they were written in */
    json_t *checks;        /* array of check definitions, likewise */
    const json_t *watches; /* array of Consul's watch plans, checked */
    struct config_sources *sources; /* what it was read from, for SIGHUP */
};

/* Reads the arguments after "agent" (`argc`, `argv` without program and sub-command) and the files
 * that they name. On failure `err` has the first thing that is wrong, where, and what to do.
 * Warnings (keys without effect) are logged. */
int config_load(int argc, char **argv, struct config **out, struct errmsg *err);
/* The same, but appends a line for every problem. `opens_log`: the process logs as configured from
 * now on, even if something else is wrong. Returns owned, and fit to run only if there were no
 * problems; NULL: not all could be read. */
struct config *config_examine(int argc, char **argv, bool opens_log, struct buffer *problems);
/* "file:line:column" of a definition in config->services or ->checks, as `list` says. Borrowed. */
const char *config_origin(const struct config *config, const char *list, size_t position);
/* The definitions of services in a file or the files of a folder, as clients register them: an
 * owned list. NULL: `err` says what is wrong. */
json_t *config_read_services(const char *path, struct errmsg *err);
/* Reads the same sources again (SIGHUP). */
int config_reload(const struct config *old, struct config **out, struct errmsg *err);
void config_free(struct config *config);
/* Prints a line for each flag. */
void config_print_flags(FILE *out);
/* Of a recursor "name" or "name:port": the name, and the port, 53 without one. False for addresses,
 * and for what is neither; then both may be anything. */
bool config_recursor_split(const char *text, char host[CONFIG_HOST_BYTES_MAX + 1], uint16_t *port);

struct config_watch_type {
    const char *name;
    const char *parameter; /* that it needs; NULL: none */
    const char *taken;     /* the parameters that it may have, each between blanks */
};
/* The type of a watch plan, {"type": "key", "key": "a", ..}. NULL, with Consul's text: it has none,
 * or parameters that do not fit. */
const struct config_watch_type *config_watch_type(const json_t *plan, struct errmsg *err);

#endif
