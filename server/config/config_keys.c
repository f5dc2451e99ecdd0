/* Lists every configuration key of Consul 1.8 to 1.22 and of Proconsul, and how it is treated.
 * tests/check_docs.py generates the table in docs/reference/configuration.md from this file. An
 * unsupported security setting must be CONFIG_REFUSED: ignoring it would leave a site exposed.
 *
 * A row with FIELD is a plain key: the row alone decides how its value gets into struct config. See
 * struct config_key for the columns. The config_build*.c files read all other supported keys. */

#include <assert.h>
#include <string.h>
#include <strings.h>

#include "kv/kv.h"
#include "kv/util/feature_level.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/config/config_internal.h"

/* A row omits the columns that do not apply to its key. */
#pragma GCC diagnostic ignored "-Wmissing-field-initializers"

/* Names the member of struct config that receives a plain key's value. A member of any other type
 * than these does not compile. */
#define FIELD(name)                                                                                \
    .field = {#name, offsetof(struct config, name), FIELD_TYPE(((struct config *)NULL)->name)}
#define FIELD_TYPE(member)                                                                         \
    _Generic(member,                                                                               \
        bool: CONFIG_FIELD_BOOL,                                                                   \
        uint32_t: CONFIG_FIELD_U32,                                                                \
        uint64_t: CONFIG_FIELD_U64,                                                                \
        int64_t: CONFIG_FIELD_I64,                                                                 \
        const char *: CONFIG_FIELD_TEXT)
#define RANGE(lowest, highest) .min = (lowest), .max = (highest)

/* Durations in a row are in nanoseconds, whatever the unit of the member is. */
#define MILLISECOND NS_PER_MS
#define SECOND NS_PER_S
#define MINUTE (60 * SECOND)
#define HOUR (60 * MINUTE)

enum {
    /* The largest allowed performance.raft_multiplier. */
    CONFIG_RAFT_MULTIPLIER_MAX = 10,
    CONFIG_KV_VALUE_BYTES_LIMIT = 32 * 1024 * 1024, /* largest allowed limits.kv_max_value_size */
    CONFIG_CHECK_OUTPUT_BYTES_LIMIT = 64 * 1024,    /* largest allowed check_output_max_size */
};

/* Explanations that many of the keys below share. */
static const char note_no_mesh[] = "Proconsul has no service mesh";
static const char note_enterprise[] = "this is a feature of Consul Enterprise";
static const char note_consul_internal[] = "this setting is internal to Consul";
static const char note_no_sink[] =
    "Circonus and statsite are not supported; use statsd or /v1/agent/metrics";
static const char note_check_types[] =
    "this check type is not supported; use an HTTP, TCP, UDP, gRPC, H2PING, TTL, script or alias "
    "check";
static const char note_no_auto_config[] = "auto_config is not supported";
static const char note_certificate_files[] =
    "a port without cert_file always uses the certificate of auto_encrypt";

const struct config_key config_keys[] = {
    {"server", CONFIG_BOOL, CONFIG_HONOURED},
    {"bootstrap", CONFIG_BOOL, CONFIG_HONOURED},
    {"bootstrap_expect", CONFIG_INT, CONFIG_HONOURED},
    {"datacenter", CONFIG_STRING, CONFIG_HONOURED},
    {"node_name", CONFIG_STRING, CONFIG_HONOURED},
    {"node_id", CONFIG_STRING, CONFIG_HONOURED},
    {"node_meta", CONFIG_MAP, CONFIG_HONOURED},
    {"data_dir", CONFIG_STRING, CONFIG_HONOURED},
    {"domain", CONFIG_STRING, CONFIG_HONOURED},
    {"alt_domain", CONFIG_STRING, CONFIG_HONOURED},
    {"recursors", CONFIG_STRINGS, CONFIG_HONOURED, .reloads = true},
    {"bind_addr", CONFIG_STRING, CONFIG_HONOURED},
    {"client_addr", CONFIG_STRING, CONFIG_HONOURED},
    {"advertise_addr", CONFIG_STRING, CONFIG_HONOURED},
    {"advertise_addr_ipv4", CONFIG_STRING, CONFIG_HONOURED},
    {"advertise_addr_ipv6", CONFIG_STRING, CONFIG_HONOURED},
    {"advertise_addr_wan", CONFIG_STRING, CONFIG_HONOURED},
    {"advertise_addr_wan_ipv4", CONFIG_STRING, CONFIG_HONOURED},
    {"advertise_addr_wan_ipv6", CONFIG_STRING, CONFIG_HONOURED},
    {"serf_lan", CONFIG_STRING, CONFIG_HONOURED},
    {"serf_wan", CONFIG_STRING, CONFIG_HONOURED},
    {"takeover", CONFIG_BOOL, CONFIG_HONOURED, FIELD(takeover)},
    {"consul_agent_cidrs", CONFIG_STRINGS, CONFIG_HONOURED, .reloads = true},
    {"rpc_allowed_cidrs", CONFIG_STRINGS, CONFIG_HONOURED, .reloads = true},
    {"serf_lan_allowed_cidrs", CONFIG_STRINGS, CONFIG_HONOURED},
    {"serf_wan_allowed_cidrs", CONFIG_STRINGS, CONFIG_HONOURED},
    {"addresses.http", CONFIG_STRING, CONFIG_HONOURED},
    {"addresses.dns", CONFIG_STRING, CONFIG_HONOURED},
    {"addresses.https", CONFIG_STRING, CONFIG_HONOURED},
    {"addresses.grpc", CONFIG_STRING, CONFIG_IGNORED, note_no_mesh},
    {"addresses.grpc_tls", CONFIG_STRING, CONFIG_IGNORED, note_no_mesh},
    {"ports.http", CONFIG_INT, CONFIG_HONOURED},
    {"ports.dns", CONFIG_INT, CONFIG_HONOURED},
    {"ports.server", CONFIG_INT, CONFIG_HONOURED},
    {"ports.serf_lan", CONFIG_INT, CONFIG_HONOURED},
    {"ports.serf_wan", CONFIG_INT, CONFIG_HONOURED},
    {"ports.https", CONFIG_INT, CONFIG_HONOURED},
    {"ports.grpc", CONFIG_INT, CONFIG_IGNORED, note_no_mesh},
    {"ports.grpc_tls", CONFIG_INT, CONFIG_IGNORED, note_no_mesh},
    {"ports.proxy_min_port", CONFIG_INT, CONFIG_IGNORED, note_no_mesh},
    {"ports.proxy_max_port", CONFIG_INT, CONFIG_IGNORED, note_no_mesh},
    {"ports.sidecar_min_port", CONFIG_INT, CONFIG_IGNORED, note_no_mesh},
    {"ports.sidecar_max_port", CONFIG_INT, CONFIG_IGNORED, note_no_mesh},
    {"ports.expose_min_port", CONFIG_INT, CONFIG_IGNORED, note_no_mesh},
    {"ports.expose_max_port", CONFIG_INT, CONFIG_IGNORED, note_no_mesh},
    {"retry_join", CONFIG_STRINGS, CONFIG_HONOURED},
    {"start_join", CONFIG_STRINGS, CONFIG_HONOURED},
    {"retry_interval", CONFIG_DURATION, CONFIG_HONOURED, FIELD(retry_interval_ms),
     .initial = 30 * SECOND, .reported = "RetryJoinIntervalLAN"},
    {"retry_max", CONFIG_INT, CONFIG_HONOURED, FIELD(retry_max), RANGE(0, UINT32_MAX)},
    {"retry_join_wan", CONFIG_STRINGS, CONFIG_HONOURED},
    {"start_join_wan", CONFIG_STRINGS, CONFIG_HONOURED},
    {"retry_interval_wan", CONFIG_DURATION, CONFIG_HONOURED, FIELD(wan.retry_interval_ms),
     .initial = 30 * SECOND, .reported = "RetryJoinIntervalWAN"},
    {"retry_max_wan", CONFIG_INT, CONFIG_HONOURED, FIELD(wan.retry_max), RANGE(0, UINT32_MAX)},
    {"rejoin_after_leave", CONFIG_BOOL, CONFIG_HONOURED, FIELD(rejoin_after_leave)},
    {"leave_on_terminate", CONFIG_BOOL, CONFIG_HONOURED, FIELD(leave_on_terminate),
     .reported = "LeaveOnTerm"},
    {"skip_leave_on_interrupt", CONFIG_BOOL, CONFIG_HONOURED},
    {"reconnect_timeout", CONFIG_DURATION, CONFIG_HONOURED, FIELD(reconnect_timeout_s),
     .initial = 72 * HOUR},
    {"reconnect_timeout_wan", CONFIG_DURATION, CONFIG_HONOURED, FIELD(wan.reconnect_timeout_s),
     .initial = 72 * HOUR},
    {"advertise_reconnect_timeout", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(advertised_reconnect_s)},
    {"tagged_addresses", CONFIG_MAP, CONFIG_IGNORED,
     "a node's tagged addresses come from advertise_addr and advertise_addr_wan"},
    {"translate_wan_addrs", CONFIG_BOOL, CONFIG_HONOURED, FIELD(translate_wan_addrs),
     .reported = "TranslateWANAddrs"},
    {"primary_datacenter", CONFIG_STRING, CONFIG_HONOURED},
    {"primary_gateways", CONFIG_STRINGS, CONFIG_IGNORED, note_no_mesh},
    {"primary_gateways_interval", CONFIG_DURATION, CONFIG_IGNORED, note_no_mesh},
    {"log_level", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"pid_file", CONFIG_STRING, CONFIG_HONOURED},
    {"log_file", CONFIG_STRING, CONFIG_HONOURED},
    {"log_json", CONFIG_BOOL, CONFIG_HONOURED},
    {"log_rotate_bytes", CONFIG_INT, CONFIG_HONOURED},
    {"log_rotate_duration", CONFIG_DURATION, CONFIG_HONOURED},
    {"log_rotate_max_files", CONFIG_INT, CONFIG_HONOURED},
    {"log_sublevels", CONFIG_MAP, CONFIG_IGNORED, "log_level applies to all modules"},
    {"enable_syslog", CONFIG_BOOL, CONFIG_HONOURED},
    {"syslog_facility", CONFIG_STRING, CONFIG_HONOURED},
    {"auto_reload_config", CONFIG_BOOL, CONFIG_HONOURED, FIELD(auto_reload)},
    {"enable_debug", CONFIG_BOOL, CONFIG_IGNORED, "Proconsul has no profiling endpoints"},
    {"disable_update_check", CONFIG_BOOL, CONFIG_ALWAYS, "Proconsul never checks for updates"},
    {"disable_anonymous_signature", CONFIG_BOOL, CONFIG_ALWAYS, "Proconsul never sends usage data"},
    {"disable_remote_exec", CONFIG_BOOL, CONFIG_ALWAYS, "Proconsul has no remote execution"},
    {"disable_host_node_id", CONFIG_BOOL, CONFIG_ALWAYS, "generated node IDs are always random"},
    {"disable_keyring_file", CONFIG_BOOL, CONFIG_HONOURED, FIELD(disable_keyring_file)},
    {"disable_coordinates", CONFIG_BOOL, CONFIG_HONOURED, FIELD(disable_coordinates)},
    {"disable_http_unprintable_char_filter", CONFIG_BOOL, CONFIG_HONOURED, FIELD(http_unprintable)},
    {"disable_kv_key_validation", CONFIG_BOOL, CONFIG_ALWAYS,
     "Proconsul does not restrict key names"},
    {"encrypt", CONFIG_STRING, CONFIG_HONOURED},
    {"encrypt_verify_incoming", CONFIG_BOOL, CONFIG_HONOURED, FIELD(encrypt_verify_incoming),
     .initial = true},
    {"encrypt_verify_outgoing", CONFIG_BOOL, CONFIG_HONOURED, FIELD(encrypt_verify_outgoing),
     .initial = true},
    {"performance.disk_stall_timeout", CONFIG_DURATION, CONFIG_HONOURED},
    {"performance.raft_multiplier", CONFIG_INT, CONFIG_HONOURED, FIELD(raft_multiplier),
     .initial = 1, RANGE(1, CONFIG_RAFT_MULTIPLIER_MAX)},
    {"performance.rpc_hold_timeout", CONFIG_DURATION, CONFIG_HONOURED, FIELD(rpc_hold_timeout_ms),
     .initial = 7 * SECOND, .reported = "RPCHoldTimeout"},
    {"performance.leave_drain_time", CONFIG_DURATION, CONFIG_IGNORED,
     "a graceful shutdown waits up to 5 s for requests in progress"},
    {"performance.grpc_keepalive_interval", CONFIG_DURATION, CONFIG_IGNORED, note_no_mesh},
    {"performance.grpc_keepalive_timeout", CONFIG_DURATION, CONFIG_IGNORED, note_no_mesh},
    {"session_ttl_min", CONFIG_DURATION, CONFIG_HONOURED, FIELD(session_ttl_min_ns),
     .initial = 10 * SECOND, .reported = "SessionTTLMin"},
    {"session_check_grace", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(reloadable.session_check_grace_ms), .reloads = true},
    {"disable_journal", CONFIG_BOOL, CONFIG_HONOURED, FIELD(disable_journal)},
    {"primary_follows_lock", CONFIG_BOOL, CONFIG_HONOURED, FIELD(primary_follows_lock),
     .initial = true},
    {"feature_level_max", CONFIG_INT, CONFIG_HONOURED, FIELD(feature_level_max),
     .initial = UINT8_MAX, RANGE(FEATURE_LEVEL_MIN, UINT8_MAX)},
    {"leave_ends_sessions", CONFIG_BOOL, CONFIG_HONOURED, FIELD(reloadable.leave_ends_sessions),
     .reloads = true},
    {"limits.kv_max_value_size", CONFIG_INT, CONFIG_HONOURED, FIELD(reloadable.kv_value_bytes_max),
     .initial = KV_VALUE_BYTES_MAX_DEFAULT, RANGE(1, CONFIG_KV_VALUE_BYTES_LIMIT), .reloads = true,
     .reported = "KVMaxValueSize"},
    {"limits.http_max_conns_per_client", CONFIG_INT, CONFIG_HONOURED, .reloads = true},
    {"limits.http_max_request_body_size", CONFIG_INT, CONFIG_IGNORED,
     "this limit is fixed; see docs/reference/limits.md"},
    {"limits.state_max_size", CONFIG_INT, CONFIG_HONOURED, FIELD(state_bytes_max),
     .initial = INT64_C(16) << 30, RANGE(1 << 20, INT64_C(1) << 46)},
    {"limits.txn_max_req_len", CONFIG_INT, CONFIG_HONOURED, FIELD(reloadable.txn_request_bytes_max),
     .initial = KV_VALUE_BYTES_MAX_DEFAULT, RANGE(1, CONFIG_KV_VALUE_BYTES_LIMIT), .reloads = true,
     .reported = "TxnMaxReqLen"},
    {"limits.rpc_max_burst", CONFIG_INT, CONFIG_HONOURED, .reloads = true},
    {"limits.rpc_max_conns_per_client", CONFIG_INT, CONFIG_HONOURED, .reloads = true},
    {"limits.rpc_rate", CONFIG_NUMBER, CONFIG_HONOURED, .reloads = true},
    {"limits.https_handshake_timeout", CONFIG_DURATION, CONFIG_HONOURED, FIELD(https_handshake_ms),
     .initial = 5 * SECOND, .reloads = true},
    {"limits.rpc_handshake_timeout", CONFIG_DURATION, CONFIG_IGNORED,
     "this limit is fixed; see docs/reference/limits.md"},
    {"limits.rpc_client_timeout", CONFIG_DURATION, CONFIG_IGNORED,
     "this limit is fixed; see docs/reference/limits.md"},
    {"limits.request_limits.mode", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"limits.request_limits.read_rate", CONFIG_NUMBER, CONFIG_HONOURED, .reloads = true},
    {"limits.request_limits.write_rate", CONFIG_NUMBER, CONFIG_HONOURED, .reloads = true},
    {"default_query_time", CONFIG_DURATION, CONFIG_IGNORED,
     "a blocking query waits 5 minutes by default and 10 minutes at most"},
    {"max_query_time", CONFIG_DURATION, CONFIG_IGNORED,
     "a blocking query waits 5 minutes by default and 10 minutes at most"},
    {"raft_protocol", CONFIG_INT, CONFIG_IGNORED, "Proconsul servers use their own protocol"},
    {"protocol", CONFIG_INT, CONFIG_IGNORED, "Proconsul servers use their own protocol"},
    {"raft_snapshot_threshold", CONFIG_INT, CONFIG_HONOURED,
     FIELD(reloadable.raft_snapshot_threshold), .initial = 16384, RANGE(1, INT64_MAX),
     .reloads = true},
    {"raft_trailing_logs", CONFIG_INT, CONFIG_HONOURED, FIELD(reloadable.raft_trailing_logs),
     .initial = 10240, RANGE(1, INT64_MAX), .reloads = true},
    {"raft_snapshot_interval", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(reloadable.raft_snapshot_interval_ms), .initial = 30 * SECOND, .reloads = true},
    {"raft_logstore", CONFIG_ANY, CONFIG_IGNORED, "Proconsul has its own Raft log format"},
    {"raft_boltdb", CONFIG_ANY, CONFIG_IGNORED, "Proconsul has its own Raft log format"},
    {"raft_prevote_disabled", CONFIG_BOOL, CONFIG_IGNORED, "pre-vote is always enabled"},
    {"autopilot.cleanup_dead_servers", CONFIG_BOOL, CONFIG_HONOURED,
     FIELD(autopilot.cleanup_dead_servers), .initial = true},
    {"autopilot.last_contact_threshold", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(autopilot.last_contact_threshold_ns), .initial = AUTOPILOT_LAST_CONTACT_NS},
    {"autopilot.server_stabilization_time", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(autopilot.server_stabilization_time_ns), .initial = AUTOPILOT_STABILIZATION_NS},
    {"autopilot.max_trailing_logs", CONFIG_INT, CONFIG_HONOURED, FIELD(autopilot.max_trailing_logs),
     .initial = AUTOPILOT_TRAILING_LOGS, RANGE(0, INT64_MAX)},
    {"autopilot.min_quorum", CONFIG_INT, CONFIG_HONOURED, FIELD(autopilot.min_quorum),
     RANGE(0, INT64_MAX)},
    {"autopilot.disable_upgrade_migration", CONFIG_BOOL, CONFIG_IGNORED, note_enterprise},
    {"autopilot.redundancy_zone_tag", CONFIG_STRING, CONFIG_IGNORED, note_enterprise},
    {"autopilot.upgrade_version_tag", CONFIG_STRING, CONFIG_IGNORED, note_enterprise},
    {"server_rejoin_age_max", CONFIG_DURATION, CONFIG_HONOURED, FIELD(rejoin_age_max_s)},
    {"service", CONFIG_SERVICE, CONFIG_HONOURED},
    {"services", CONFIG_SERVICES, CONFIG_HONOURED},
    {"check", CONFIG_CHECK, CONFIG_HONOURED},
    {"checks", CONFIG_CHECKS, CONFIG_HONOURED},
    {"check_update_interval", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(reloadable.check_update_interval_ms), .initial = 5 * MINUTE, .reloads = true,
     .reported = "CheckUpdateInterval"},
    {"check_output_max_size", CONFIG_INT, CONFIG_HONOURED, FIELD(reloadable.check_output_bytes_max),
     .initial = 4096, RANGE(1, CONFIG_CHECK_OUTPUT_BYTES_LIMIT), .reloads = true,
     .reported = "CheckOutputMaxSize"},
    {"discard_check_output", CONFIG_BOOL, CONFIG_HONOURED, FIELD(reloadable.discard_check_output),
     .reloads = true, .reported = "DiscardCheckOutput"},
    {"enable_script_checks", CONFIG_BOOL, CONFIG_HONOURED, FIELD(reloadable.script_checks),
     .reloads = true, .reported = "EnableRemoteScriptChecks"},
    {"enable_local_script_checks", CONFIG_BOOL, CONFIG_HONOURED,
     FIELD(reloadable.local_script_checks), .reloads = true, .reported = "EnableLocalScriptChecks"},
    {"enable_agent_tls_for_checks", CONFIG_BOOL, CONFIG_HONOURED, FIELD(tls_for_checks)},
    {"watches", CONFIG_ANY, CONFIG_HONOURED},
    {"dns_config.a_record_limit", CONFIG_INT, CONFIG_HONOURED, FIELD(dns.a_record_limit),
     RANGE(0, INT32_MAX), .reloads = true, .reported = "DNSARecordLimit"},
    {"dns_config.threads", CONFIG_INT, CONFIG_HONOURED, FIELD(dns_threads), .initial = 1,
     RANGE(1, DNS_THREADS_MAX)},
    {"dns_config.advertise_ra", CONFIG_BOOL, CONFIG_HONOURED, FIELD(dns.advertise_ra),
     .reloads = true},
    {"dns_config.disable_compression", CONFIG_BOOL, CONFIG_HONOURED, FIELD(dns.disable_compression),
     .reloads = true, .reported = "DNSDisableCompression"},
    {"dns_config.enable_additional_node_meta_txt", CONFIG_BOOL, CONFIG_HONOURED,
     FIELD(dns.node_meta_txt), .initial = true, .reloads = true, .reported = "DNSNodeMetaTXT"},
    {"dns_config.enable_truncate", CONFIG_BOOL, CONFIG_HONOURED, FIELD(dns.enable_truncate),
     .reloads = true, .reported = "DNSEnableTruncate"},
    {"dns_config.negative_ns", CONFIG_BOOL, CONFIG_HONOURED, FIELD(dns.negative_ns),
     .reloads = true},
    {"dns_config.node_ttl", CONFIG_DURATION, CONFIG_HONOURED, FIELD(dns.node_ttl_s),
     .reloads = true, .reported = "DNSNodeTTL"},
    {"dns_config.only_passing", CONFIG_BOOL, CONFIG_HONOURED, FIELD(dns.only_passing),
     .reloads = true, .reported = "DNSOnlyPassing"},
    {"dns_config.recursor_timeout", CONFIG_DURATION, CONFIG_HONOURED, .reloads = true},
    {"dns_config.service_ttl", CONFIG_MAP, CONFIG_HONOURED, .reloads = true},
    {"dns_config.soa.expire", CONFIG_INT, CONFIG_HONOURED, FIELD(dns.soa.expire_s),
     .initial = 86400, RANGE(0, UINT32_MAX), .reloads = true},
    {"dns_config.soa.min_ttl", CONFIG_INT, CONFIG_HONOURED, FIELD(dns.soa.min_ttl_s),
     RANGE(0, UINT32_MAX), .reloads = true},
    {"dns_config.soa.refresh", CONFIG_INT, CONFIG_HONOURED, FIELD(dns.soa.refresh_s),
     .initial = 3600, RANGE(0, UINT32_MAX), .reloads = true},
    {"dns_config.soa.retry", CONFIG_INT, CONFIG_HONOURED, FIELD(dns.soa.retry_s), .initial = 600,
     RANGE(0, UINT32_MAX), .reloads = true},
    {"dns_config.soa.use_query_name", CONFIG_BOOL, CONFIG_HONOURED, FIELD(dns.soa.use_query_name),
     .reloads = true},
    {"dns_config.udp_answer_limit", CONFIG_INT, CONFIG_HONOURED, FIELD(dns.udp_answer_limit),
     .initial = 3, RANGE(0, INT32_MAX), .reloads = true, .reported = "DNSUDPAnswerLimit"},
    {"dns_config.allow_stale", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"dns_config.max_stale", CONFIG_DURATION, CONFIG_HONOURED, .reloads = true},
    {"dns_config.use_cache", CONFIG_BOOL, CONFIG_IGNORED,
     "the agent always serves DNS from its local data"},
    {"dns_config.cache_max_age", CONFIG_DURATION, CONFIG_IGNORED,
     "the agent always serves DNS from its local data"},
    {"dns_config.recursor_strategy", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"dns_config.prefer_namespace", CONFIG_BOOL, CONFIG_IGNORED, note_enterprise},
    {"http_config.block_endpoints", CONFIG_STRINGS, CONFIG_HONOURED},
    {"http_config.response_headers", CONFIG_MAP, CONFIG_HONOURED},
    {"http_config.allow_write_http_from", CONFIG_STRINGS, CONFIG_HONOURED},
    {"http_config.allowed_hosts", CONFIG_STRINGS, CONFIG_HONOURED, .reloads = true},
    {"http_config.use_cache", CONFIG_BOOL, CONFIG_IGNORED, "HTTP responses are never cached"},
    {"http_config.read_header_timeout", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(reloadable.http_header_ms), .min = SECOND, .reloads = true},
    {"http_config.read_timeout", CONFIG_DURATION, CONFIG_HONOURED, FIELD(reloadable.http_body_ms),
     .min = SECOND, .reloads = true},
    {"http_config.write_timeout", CONFIG_DURATION, CONFIG_HONOURED, FIELD(reloadable.http_write_ms),
     .min = SECOND, .reloads = true},
    {"http_config.idle_timeout", CONFIG_DURATION, CONFIG_HONOURED, FIELD(reloadable.http_idle_ms),
     .min = SECOND, .reloads = true},
    {"http_config.max_header_bytes", CONFIG_INT, CONFIG_HONOURED, .reloads = true},
    {"discovery_max_stale", CONFIG_DURATION, CONFIG_IGNORED,
     "each request chooses its own consistency mode"},
    {"unix_sockets.group", CONFIG_STRING, CONFIG_HONOURED, FIELD(unix_socket_group)},
    {"unix_sockets.mode", CONFIG_STRING, CONFIG_HONOURED},
    {"unix_sockets.user", CONFIG_STRING, CONFIG_HONOURED, FIELD(unix_socket_user)},
    {"acl.enabled", CONFIG_BOOL, CONFIG_HONOURED},
    {"acl.default_policy", CONFIG_STRING, CONFIG_HONOURED},
    {"acl.down_policy", CONFIG_STRING, CONFIG_HONOURED},
    {"acl.tokens.master", CONFIG_STRING, CONFIG_HONOURED},
    {"acl.tokens.initial_management", CONFIG_STRING, CONFIG_HONOURED},
    {"acl.tokens.replication", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"acl.tokens.agent_master", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"acl.tokens.agent_recovery", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"acl.tokens.default", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"acl.tokens.agent", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"acl.tokens.config_file_service_registration", CONFIG_STRING, CONFIG_HONOURED,
     .reloads = true},
    {"acl.tokens.dns", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"acl.enable_token_replication", CONFIG_BOOL, CONFIG_HONOURED},
    {"acl.enable_key_list_policy", CONFIG_BOOL, CONFIG_HONOURED},
    {"acl.enable_token_persistence", CONFIG_BOOL, CONFIG_HONOURED, FIELD(acl.persist)},
    {"acl.msp_disable_bootstrap", CONFIG_BOOL, CONFIG_IGNORED, note_enterprise},
    {"acl.policy_ttl", CONFIG_DURATION, CONFIG_HONOURED},
    {"acl.role_ttl", CONFIG_DURATION, CONFIG_IGNORED,
     "the ACL cache uses the shorter of token_ttl and policy_ttl"},
    {"acl.token_ttl", CONFIG_DURATION, CONFIG_HONOURED},
    {"acl.disabled_ttl", CONFIG_DURATION, CONFIG_IGNORED,
     "the ACL cache uses the shorter of token_ttl and policy_ttl"},
    {"acl.tokens.managed_service_provider", CONFIG_ANY, CONFIG_IGNORED, note_enterprise},
    {"acl_datacenter", CONFIG_STRING, CONFIG_HONOURED},
    {"acl_agent_master_token", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"acl_agent_token", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"acl_default_policy", CONFIG_STRING, CONFIG_HONOURED},
    {"acl_down_policy", CONFIG_STRING, CONFIG_HONOURED},
    {"acl_master_token", CONFIG_STRING, CONFIG_HONOURED},
    {"acl_replication_token", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"acl_token", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"acl_ttl", CONFIG_DURATION, CONFIG_HONOURED},
    {"acl_disabled_ttl", CONFIG_DURATION, CONFIG_IGNORED,
     "the ACL cache uses the shorter of token_ttl and policy_ttl"},
    {"acl_enable_key_list_policy", CONFIG_BOOL, CONFIG_HONOURED},
    {"acl_enforce_version_8", CONFIG_BOOL, CONFIG_IGNORED, "all ACL rules are always enforced"},
    {"enable_acl_replication", CONFIG_BOOL, CONFIG_HONOURED},
    {"verify_incoming", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"verify_incoming_rpc", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"verify_incoming_https", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"verify_outgoing", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"verify_server_hostname", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"ca_file", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"ca_path", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"cert_file", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"key_file", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"server_name", CONFIG_STRING, CONFIG_HONOURED},
    {"tls_cipher_suites", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls_min_version", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls_prefer_server_cipher_suites", CONFIG_BOOL, CONFIG_IGNORED,
     "the agent offers only strong cipher suites"},
    {"tls.defaults.verify_incoming", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"tls.defaults.verify_outgoing", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"tls.defaults.verify_server_hostname", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"tls.defaults.ca_file", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.defaults.ca_path", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.defaults.cert_file", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.defaults.key_file", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.defaults.tls_cipher_suites", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.defaults.tls_min_version", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.defaults.use_auto_cert", CONFIG_BOOL, CONFIG_IGNORED, note_certificate_files},
    {"tls.internal_rpc.verify_incoming", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"tls.internal_rpc.verify_outgoing", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"tls.internal_rpc.verify_server_hostname", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"tls.internal_rpc.ca_file", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.internal_rpc.ca_path", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.internal_rpc.cert_file", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.internal_rpc.key_file", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.internal_rpc.tls_cipher_suites", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.internal_rpc.tls_min_version", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.internal_rpc.use_auto_cert", CONFIG_BOOL, CONFIG_IGNORED, note_certificate_files},
    {"tls.https.verify_incoming", CONFIG_BOOL, CONFIG_HONOURED, .reloads = true},
    {"tls.https.verify_outgoing", CONFIG_BOOL, CONFIG_IGNORED,
     "the HTTPS listener makes no outgoing connections"},
    {"tls.https.verify_server_hostname", CONFIG_BOOL, CONFIG_IGNORED,
     "the HTTPS listener makes no outgoing connections"},
    {"tls.https.ca_file", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.https.ca_path", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.https.cert_file", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.https.key_file", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.https.tls_cipher_suites", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.https.tls_min_version", CONFIG_STRING, CONFIG_HONOURED, .reloads = true},
    {"tls.https.use_auto_cert", CONFIG_BOOL, CONFIG_IGNORED, note_certificate_files},
    {"tls.grpc.verify_incoming", CONFIG_BOOL, CONFIG_IGNORED, note_no_mesh},
    {"tls.grpc.verify_outgoing", CONFIG_BOOL, CONFIG_IGNORED, note_no_mesh},
    {"tls.grpc.verify_server_hostname", CONFIG_BOOL, CONFIG_IGNORED, note_no_mesh},
    {"tls.grpc.ca_file", CONFIG_STRING, CONFIG_IGNORED, note_no_mesh},
    {"tls.grpc.ca_path", CONFIG_STRING, CONFIG_IGNORED, note_no_mesh},
    {"tls.grpc.cert_file", CONFIG_STRING, CONFIG_IGNORED, note_no_mesh},
    {"tls.grpc.key_file", CONFIG_STRING, CONFIG_IGNORED, note_no_mesh},
    {"tls.grpc.tls_cipher_suites", CONFIG_STRING, CONFIG_IGNORED, note_no_mesh},
    {"tls.grpc.tls_min_version", CONFIG_STRING, CONFIG_IGNORED, note_no_mesh},
    {"tls.grpc.use_auto_cert", CONFIG_BOOL, CONFIG_IGNORED, note_no_mesh},
    {"auto_encrypt.tls", CONFIG_BOOL, CONFIG_HONOURED, FIELD(auto_encrypt.tls)},
    {"auto_encrypt.allow_tls", CONFIG_BOOL, CONFIG_HONOURED, FIELD(auto_encrypt.allow_tls),
     .reported = "AutoEncryptAllowTLS"},
    {"auto_encrypt.dns_san", CONFIG_STRINGS, CONFIG_HONOURED},
    {"auto_encrypt.ip_san", CONFIG_STRINGS, CONFIG_HONOURED},
    {"auto_config.enabled", CONFIG_BOOL, CONFIG_REFUSED,
     "the agent reads its configuration only from files and flags; remove this key"},
    {"auto_config.intro_token", CONFIG_STRING, CONFIG_IGNORED, note_no_auto_config},
    {"auto_config.intro_token_file", CONFIG_STRING, CONFIG_IGNORED, note_no_auto_config},
    {"auto_config.server_addresses", CONFIG_STRINGS, CONFIG_IGNORED, note_no_auto_config},
    {"auto_config.dns_sans", CONFIG_STRINGS, CONFIG_IGNORED, note_no_auto_config},
    {"auto_config.ip_sans", CONFIG_STRINGS, CONFIG_IGNORED, note_no_auto_config},
    {"auto_config.authorization", CONFIG_ANY, CONFIG_IGNORED, note_no_auto_config},
    {"audit.enabled", CONFIG_BOOL, CONFIG_REFUSED, "Proconsul has no audit log; remove this key"},
    {"audit.rpc_enabled", CONFIG_BOOL, CONFIG_IGNORED, "Proconsul has no audit log"},
    {"audit.sink", CONFIG_ANY, CONFIG_IGNORED, "Proconsul has no audit log"},
    {"connect.enabled", CONFIG_BOOL, CONFIG_IGNORED, note_no_mesh},
    {"connect.enable_mesh_gateway_wan_federation", CONFIG_BOOL, CONFIG_IGNORED, note_no_mesh},
    {"connect.enable_serverless_plugin", CONFIG_BOOL, CONFIG_IGNORED, note_no_mesh},
    {"connect.ca_provider", CONFIG_STRING, CONFIG_IGNORED, note_no_mesh},
    /* Only leaf_cert_ttl is used, as the lifetime of the certificates of auto_encrypt. */
    {"connect.ca_config", CONFIG_ANY, CONFIG_HONOURED},
    {"connect.test_ca_leaf_root_change_spread", CONFIG_DURATION, CONFIG_IGNORED, note_no_mesh},
    {"config_entries", CONFIG_ANY, CONFIG_IGNORED, note_no_mesh},
    {"enable_central_service_config", CONFIG_BOOL, CONFIG_IGNORED, note_no_mesh},
    {"default_intention_policy", CONFIG_STRING, CONFIG_IGNORED, note_no_mesh},
    {"peering", CONFIG_ANY, CONFIG_IGNORED, note_no_mesh},
    {"xds", CONFIG_ANY, CONFIG_IGNORED, note_no_mesh},
    {"ui", CONFIG_BOOL, CONFIG_HONOURED},
    {"ui_dir", CONFIG_STRING, CONFIG_IGNORED, "the web UI is built into the program"},
    {"ui_content_path", CONFIG_STRING, CONFIG_HONOURED},
    {"ui_config.enabled", CONFIG_BOOL, CONFIG_HONOURED},
    {"ui_config.content_path", CONFIG_STRING, CONFIG_HONOURED},
    {"ui_config.dir", CONFIG_STRING, CONFIG_IGNORED, "the web UI is built into the program"},
    {"ui_config.metrics_provider", CONFIG_ANY, CONFIG_IGNORED, note_no_mesh},
    {"ui_config.metrics_provider_files", CONFIG_ANY, CONFIG_IGNORED, note_no_mesh},
    {"ui_config.metrics_provider_options_json", CONFIG_ANY, CONFIG_IGNORED, note_no_mesh},
    {"ui_config.metrics_proxy", CONFIG_ANY, CONFIG_IGNORED, note_no_mesh},
    {"ui_config.dashboard_url_templates", CONFIG_ANY, CONFIG_IGNORED, note_no_mesh},
    {"telemetry.circonus_api_app", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.circonus_api_token", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.circonus_api_url", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.circonus_broker_id", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.circonus_broker_select_tag", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.circonus_check_display_name", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.circonus_check_force_metric_activation", CONFIG_STRING, CONFIG_IGNORED,
     note_no_sink},
    {"telemetry.circonus_check_id", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.circonus_check_instance_id", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.circonus_check_search_tag", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.circonus_check_tags", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.circonus_submission_interval", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.circonus_submission_url", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.disable_hostname", CONFIG_BOOL, CONFIG_HONOURED},
    {"telemetry.dogstatsd_addr", CONFIG_STRING, CONFIG_HONOURED, FIELD(statsd_addresses[1])},
    {"telemetry.dogstatsd_tags", CONFIG_STRINGS, CONFIG_HONOURED},
    {"telemetry.filter_default", CONFIG_BOOL, CONFIG_HONOURED, FIELD(metrics_filter_default),
     .initial = true, .reported = "Telemetry.FilterDefault"},
    {"telemetry.prefix_filter", CONFIG_STRINGS, CONFIG_HONOURED},
    {"telemetry.metrics_prefix", CONFIG_STRING, CONFIG_HONOURED, FIELD(metrics_prefix),
     .initial_text = "consul", .reported = "Telemetry.MetricsPrefix"},
    {"telemetry.prometheus_retention_time", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(prometheus_retention_ns), .reported = "Telemetry.PrometheusRetentionTime"},
    {"telemetry.statsd_address", CONFIG_STRING, CONFIG_HONOURED, FIELD(statsd_addresses[0])},
    {"telemetry.statsite_address", CONFIG_STRING, CONFIG_IGNORED, note_no_sink},
    {"telemetry.disable_compat_1.9", CONFIG_BOOL, CONFIG_IGNORED,
     "Proconsul has no metrics of this kind"},
    {"telemetry.disable_per_tenancy_usage_metrics", CONFIG_BOOL, CONFIG_IGNORED,
     "Proconsul has no metrics of this kind"},
    {"telemetry.enable_host_metrics", CONFIG_BOOL, CONFIG_IGNORED,
     "Proconsul has no metrics of this kind"},
    {"telemetry.retry_failed_connection", CONFIG_BOOL, CONFIG_IGNORED,
     "the agent sends statsd datagrams without keeping a connection"},
    {"gossip_lan.gossip_nodes", CONFIG_INT, CONFIG_HONOURED, FIELD(gossip_lan.gossip_nodes),
     .initial = 3, RANGE(1, 16)},
    {"gossip_lan.suspicion_mult", CONFIG_INT, CONFIG_HONOURED, FIELD(gossip_lan.suspicion_mult),
     .initial = 4, RANGE(1, 100)},
    {"gossip_lan.retransmit_mult", CONFIG_INT, CONFIG_HONOURED, FIELD(gossip_lan.retransmit_mult),
     .initial = 4, RANGE(1, 100)},
    {"gossip_lan.gossip_interval", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(gossip_lan.gossip_interval_ms), .initial = 200 * MILLISECOND, .min = MILLISECOND},
    {"gossip_lan.probe_interval", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(gossip_lan.probe_interval_ms), .initial = SECOND, .min = MILLISECOND},
    {"gossip_lan.probe_timeout", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(gossip_lan.probe_timeout_ms), .initial = 500 * MILLISECOND, .min = MILLISECOND},
    {"gossip_wan.gossip_nodes", CONFIG_INT, CONFIG_HONOURED, FIELD(wan.gossip.gossip_nodes),
     .initial = 3, RANGE(1, 16)},
    {"gossip_wan.suspicion_mult", CONFIG_INT, CONFIG_HONOURED, FIELD(wan.gossip.suspicion_mult),
     .initial = 6, RANGE(1, 100)},
    {"gossip_wan.retransmit_mult", CONFIG_INT, CONFIG_HONOURED, FIELD(wan.gossip.retransmit_mult),
     .initial = 4, RANGE(1, 100)},
    {"gossip_wan.gossip_interval", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(wan.gossip.gossip_interval_ms), .initial = 500 * MILLISECOND, .min = MILLISECOND},
    {"gossip_wan.probe_interval", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(wan.gossip.probe_interval_ms), .initial = 5 * SECOND, .min = MILLISECOND},
    {"gossip_wan.probe_timeout", CONFIG_DURATION, CONFIG_HONOURED,
     FIELD(wan.gossip.probe_timeout_ms), .initial = 3 * SECOND, .min = MILLISECOND},
    {"ae_interval", CONFIG_DURATION, CONFIG_IGNORED, note_consul_internal},
    {"check_deregister_interval_min", CONFIG_DURATION, CONFIG_IGNORED, note_consul_internal},
    {"check_reap_interval", CONFIG_DURATION, CONFIG_IGNORED, note_consul_internal},
    {"sync_coordinate_interval_min", CONFIG_DURATION, CONFIG_IGNORED, note_consul_internal},
    {"sync_coordinate_rate_target", CONFIG_NUMBER, CONFIG_IGNORED, note_consul_internal},
    {"segment_limit", CONFIG_INT, CONFIG_IGNORED, note_consul_internal},
    {"segment_name_limit", CONFIG_INT, CONFIG_IGNORED, note_consul_internal},
    {"consul", CONFIG_ANY, CONFIG_IGNORED, note_consul_internal},
    {"cache", CONFIG_ANY, CONFIG_IGNORED, note_consul_internal},
    {"revision", CONFIG_STRING, CONFIG_IGNORED, note_consul_internal},
    {"version", CONFIG_STRING, CONFIG_IGNORED, note_consul_internal},
    {"version_prerelease", CONFIG_STRING, CONFIG_IGNORED, note_consul_internal},
    {"version_metadata", CONFIG_STRING, CONFIG_IGNORED, note_consul_internal},
    {"build_date", CONFIG_STRING, CONFIG_IGNORED, note_consul_internal},
    {"use_streaming_backend", CONFIG_BOOL, CONFIG_IGNORED,
     "Proconsul uses blocking queries instead of streaming"},
    {"rpc.enable_streaming", CONFIG_BOOL, CONFIG_IGNORED,
     "servers always serve the subscriptions of Consul agents"},
    {"cloud", CONFIG_ANY, CONFIG_IGNORED, "Proconsul does not connect to HashiCorp Cloud Platform"},
    {"reporting", CONFIG_ANY, CONFIG_IGNORED, "Proconsul never sends usage data"},
    {"locality", CONFIG_ANY, CONFIG_IGNORED, note_enterprise},
    {"experiments", CONFIG_STRINGS, CONFIG_IGNORED, note_consul_internal},
    {"license_path", CONFIG_STRING, CONFIG_IGNORED, "Proconsul needs no license key"},
    {"license_poll_base_time", CONFIG_DURATION, CONFIG_IGNORED, note_enterprise},
    {"license_poll_max_time", CONFIG_DURATION, CONFIG_IGNORED, note_enterprise},
    {"license_update_base_time", CONFIG_DURATION, CONFIG_IGNORED, note_enterprise},
    {"license_update_max_time", CONFIG_DURATION, CONFIG_IGNORED, note_enterprise},
    {"non_voting_server", CONFIG_BOOL, CONFIG_IGNORED, note_enterprise},
    {"read_replica", CONFIG_BOOL, CONFIG_IGNORED, note_enterprise},
    {"segment", CONFIG_STRING, CONFIG_IGNORED, note_enterprise},
    {"partition", CONFIG_STRING, CONFIG_IGNORED, note_enterprise},
    {"segments", CONFIG_ANY, CONFIG_IGNORED, note_enterprise},
    {"snapshot_agent", CONFIG_ANY, CONFIG_IGNORED,
     "this section configures Consul's separate snapshot agent"},
};
const size_t config_key_count = ARRAY_COUNT(config_keys);

const struct config_key config_service_keys[] = {
    {"id", CONFIG_STRING, CONFIG_HONOURED},
    {"name", CONFIG_STRING, CONFIG_HONOURED},
    {"tags", CONFIG_STRINGS, CONFIG_HONOURED},
    {"address", CONFIG_STRING, CONFIG_HONOURED},
    {"tagged_addresses", CONFIG_ANY, CONFIG_HONOURED},
    {"meta", CONFIG_MAP, CONFIG_HONOURED},
    {"port", CONFIG_INT, CONFIG_HONOURED},
    {"check", CONFIG_CHECK, CONFIG_HONOURED},
    {"checks", CONFIG_CHECKS, CONFIG_HONOURED},
    {"weights.passing", CONFIG_INT, CONFIG_HONOURED},
    {"weights.warning", CONFIG_INT, CONFIG_HONOURED},
    {"enable_tag_override", CONFIG_BOOL, CONFIG_HONOURED},
    {"kind", CONFIG_STRING, CONFIG_IGNORED, note_no_mesh},
    {"token", CONFIG_STRING, CONFIG_HONOURED},
    {"proxy", CONFIG_ANY, CONFIG_IGNORED, note_no_mesh},
    {"connect", CONFIG_ANY, CONFIG_IGNORED, note_no_mesh},
    {"socket_path", CONFIG_STRING, CONFIG_IGNORED, note_no_mesh},
    {"ports", CONFIG_ANY, CONFIG_REFUSED,
     "a service in a configuration file has one port; define one service for each port"},
    {"namespace", CONFIG_STRING, CONFIG_IGNORED, note_enterprise},
    {"partition", CONFIG_STRING, CONFIG_IGNORED, note_enterprise},
    {"locality", CONFIG_ANY, CONFIG_IGNORED, note_enterprise},
};
const size_t config_service_key_count = ARRAY_COUNT(config_service_keys);

const struct config_key config_check_keys[] = {
    {"id", CONFIG_STRING, CONFIG_HONOURED},
    {"check_id", CONFIG_STRING, CONFIG_HONOURED},
    {"name", CONFIG_STRING, CONFIG_HONOURED},
    {"notes", CONFIG_STRING, CONFIG_HONOURED},
    {"service_id", CONFIG_STRING, CONFIG_HONOURED},
    {"status", CONFIG_STRING, CONFIG_HONOURED},
    {"http", CONFIG_STRING, CONFIG_HONOURED},
    {"header", CONFIG_ANY, CONFIG_HONOURED},
    {"method", CONFIG_STRING, CONFIG_HONOURED},
    {"body", CONFIG_STRING, CONFIG_HONOURED},
    {"tcp", CONFIG_STRING, CONFIG_HONOURED},
    {"interval", CONFIG_DURATION, CONFIG_HONOURED},
    {"timeout", CONFIG_DURATION, CONFIG_HONOURED},
    {"ttl", CONFIG_DURATION, CONFIG_HONOURED},
    {"success_before_passing", CONFIG_INT, CONFIG_HONOURED},
    {"failures_before_critical", CONFIG_INT, CONFIG_HONOURED},
    {"deregister_critical_service_after", CONFIG_DURATION, CONFIG_HONOURED},
    {"tls_skip_verify", CONFIG_BOOL, CONFIG_HONOURED},
    {"output_max_size", CONFIG_INT, CONFIG_HONOURED},
    {"args", CONFIG_STRINGS, CONFIG_HONOURED},
    {"script_args", CONFIG_STRINGS, CONFIG_HONOURED},
    {"script", CONFIG_STRING, CONFIG_REFUSED, "list the program and its arguments in args instead"},
    {"docker_container_id", CONFIG_STRING, CONFIG_REFUSED, note_check_types},
    {"shell", CONFIG_STRING, CONFIG_REFUSED, note_check_types},
    {"grpc", CONFIG_STRING, CONFIG_HONOURED},
    {"udp", CONFIG_STRING, CONFIG_HONOURED},
    {"h2ping", CONFIG_STRING, CONFIG_HONOURED},
    {"os_service", CONFIG_STRING, CONFIG_REFUSED, note_check_types},
    {"alias_node", CONFIG_STRING, CONFIG_HONOURED},
    {"alias_service", CONFIG_STRING, CONFIG_HONOURED},
    {"grpc_use_tls", CONFIG_BOOL, CONFIG_HONOURED},
    {"h2ping_use_tls", CONFIG_BOOL, CONFIG_HONOURED},
    {"tcp_use_tls", CONFIG_BOOL, CONFIG_HONOURED},
    {"disable_redirects", CONFIG_BOOL, CONFIG_HONOURED},
    {"failures_before_warning", CONFIG_INT, CONFIG_HONOURED},
    {"tls_server_name", CONFIG_STRING, CONFIG_HONOURED},
    {"token", CONFIG_STRING, CONFIG_HONOURED},
    {"namespace", CONFIG_STRING, CONFIG_IGNORED, note_enterprise},
    {"partition", CONFIG_STRING, CONFIG_IGNORED, note_enterprise},
};
const size_t config_check_key_count = ARRAY_COUNT(config_check_keys);

const struct config_key *config_key_find(const struct config_key *keys, size_t count,
                                         const char *path)
{
    for (size_t i = 0; i < count; i++) {
        if (strcasecmp(keys[i].path, path) == 0) {
            return &keys[i];
        }
    }
    return NULL;
}

bool config_key_is_section(const struct config_key *keys, size_t count, const char *path)
{
    const size_t size = strlen(path);

    for (size_t i = 0; i < count; i++) {
        if (strncasecmp(keys[i].path, path, size) == 0 && keys[i].path[size] == '.') {
            return true;
        }
    }
    return false;
}

/* Returns the case-insensitive Levenshtein distance between the first 64 bytes of each text. */
static size_t config_key_distance(const char *a, const char *b)
{
    enum { CONFIG_KEY_COMPARED_BYTES = 64 };
    const size_t a_size = strnlen(a, CONFIG_KEY_COMPARED_BYTES);
    const size_t b_size = strnlen(b, CONFIG_KEY_COMPARED_BYTES);
    size_t row[CONFIG_KEY_COMPARED_BYTES + 1];

    for (size_t j = 0; j <= b_size; j++) {
        row[j] = j;
    }
    for (size_t i = 1; i <= a_size; i++) {
        size_t diagonal = row[0];

        row[0] = i;
        for (size_t j = 1; j <= b_size; j++) {
            const size_t above = row[j];
            size_t best = diagonal + (slice_lower(a[i - 1]) != slice_lower(b[j - 1]));

            best = above + 1 < best ? above + 1 : best;
            best = row[j - 1] + 1 < best ? row[j - 1] + 1 : best;
            diagonal = above;
            row[j] = best;
        }
    }
    return row[b_size];
}

const struct config_key *config_key_nearest(const struct config_key *keys, size_t count,
                                            const char *path)
{
    const struct config_key *nearest = &keys[0];
    size_t nearest_distance = SIZE_MAX;

    assert(count > 0);
    for (size_t i = 0; i < count; i++) {
        const size_t distance = config_key_distance(path, keys[i].path);

        if (distance < nearest_distance) {
            nearest_distance = distance;
            nearest = &keys[i];
        }
    }
    return nearest;
}
